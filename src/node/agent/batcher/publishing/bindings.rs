//! Decides which program may open a consumer, and which resets and deletions are safe.
//!
//! A consumer's state must have exactly the events before its position. A program with other topics, or without the state, could move the
//! position past events that the state never gets. A rewind would add events twice. So the leader refuses both, unless the request
//! says that an operator wants it: `Rebind` and `Rewind`. `topic_changes.rs` judges the topics, and `states.rs` protects the rows.

use tercet_core::base::ids::Offset;
use tercet_core::base::limits::STORED_FILTER_BYTES_MAX;
use tercet_core::base::shell::shell_word;
use tercet_core::entry::{
    Binding, OpenProducer, Passing, TopicFilter, consumer_of, encode_open_producer, validate_topic,
};
use tercet_core::protocol::client::{ConsumerBinding, Opening, RequestErrorCode, ServerMessage};

use super::topic_changes::{Judgement, TopicChange};
use super::{Publishing, accepts_events};
use crate::agent::batcher::context::{Context, Refusal};
use crate::agent::rings::commands::{BatcherReply, ReplyTo};

fn explain_other_state(consumer: &str, stored: &str, new: &str) -> String {
    let describe =
        |table: &str| if table.is_empty() { "no state".to_owned() } else { format!("the state '{table}'") };
    format!(
        "consumer '{consumer}' has {}, but this program has {}, so a table would lack events; use another name, or `tercet consumer \
         reset {} --state {}`",
        describe(stored),
        describe(new),
        shell_word(consumer),
        shell_word(new)
    )
}

fn explain_judgement(judgement: Judgement, change: &TopicChange) -> Result<(), Refusal<RequestErrorCode>> {
    let TopicChange { consumer, old_filter, new_filter } = change;
    let options =
        String::from_iter(new_filter.split(' ').map(|part| format!(" --topic {}", shell_word(part))));
    let reset = format!("`tercet consumer reset {}{options}`", shell_word(consumer));
    let (code, problem) = match judgement {
        Judgement::Harmless => return Ok(()),
        Judgement::Searching => (
            RequestErrorCode::NotReady,
            "the leader still searches the events of the other topics".to_owned(),
        ),
        Judgement::HasPassed(offset) => (
            RequestErrorCode::NotAllowed,
            format!(
                "it has passed events of the added topics, first at offset {offset}; to get them, use another name. To skip them, run {reset}"
            ),
        ),
        Judgement::HasPassedDeleted(offset) => (
            RequestErrorCode::NotAllowed,
            format!(
                "it can lack events of the added topics, which retention has deleted from offset {offset} on. To skip them, run {reset}"
            ),
        ),
        Judgement::Drops(offset) => (
            RequestErrorCode::NotAllowed,
            format!(
                "it would skip events of the dropped topics, such as that at offset {offset}; use another name, or run {reset}"
            ),
        ),
    };
    Err(Refusal {
        code,
        text: format!(
            "consumer '{consumer}' reads '{old_filter}', and this program '{new_filter}': {problem}"
        ),
    })
}

fn check_binding(binding: Binding<&str>) -> Result<(), String> {
    let bytes = binding.text_bytes();
    if bytes > STORED_FILTER_BYTES_MAX {
        return Err(format!(
            "a consumer's topics and state have {bytes} bytes; use at most {STORED_FILTER_BYTES_MAX}, for example with a prefix"
        ));
    }
    let is_valid = TopicFilter::parse_list(binding.filter).is_some()
        && (binding.table.is_empty() || validate_topic(binding.table).is_ok());
    is_valid.ok_or_else(|| "a consumer's topics or state are not valid".to_owned())
}

impl Publishing {
    pub fn take_opening(&mut self, reply_to: ReplyTo, name: &str, opening: Opening<'_>, cx: &mut Context) {
        if !accepts_events(cx) {
            return cx.reply(BatcherReply::NotLeader { connection: reply_to.connection });
        }
        let bind = |filter, table| Binding {
            filter: if str::is_empty(filter) { "*" } else { filter },
            table,
            is_protected: true,
            takes_retries: true,
        };
        let reset = |position, passing| OpenProducer { consumer: Some(position), passing, ..name.into() };
        let taken = match opening {
            Opening::Reset { position: Offset::ZERO, .. }
            | Opening::Rewind { position: Offset::ZERO, .. }
            | Opening::Create { position: Offset::ZERO, .. } => {
                return cx.refuse(reply_to, RequestErrorCode::BadFilter, "a position must be at least 1");
            }
            Opening::Continue { filter, table } => {
                let binding = bind(filter, table);
                // In the entry, offset zero keeps the stored position.
                let open = OpenProducer { binding, ..reset(Offset::ZERO, Passing::NONE) };
                self.check_program(name, binding).map(|()| {
                    match self.check_topics(name, binding.filter, cx) {
                        Ok(()) => self.open_consumer(reply_to, open, cx),
                        Err(Refusal { code, text }) => cx.refuse(reply_to, code, &text),
                    }
                })
            }
            Opening::Create { position, passing, is_shared, filter, table } => {
                let binding = bind(filter, table);
                let open = OpenProducer { binding, ..reset(position, passing) };
                let first = self.list_partitions(name).into_iter().next();
                let checked = self.check_program(first.as_ref().map_or(name, |(first, _)| first), binding);
                checked.map(|()| self.create_consumer(reply_to, open, is_shared, cx))
            }
            // The previous leader's last entries can have a later position.
            Opening::Reset { .. } if !cx.has_applied_own_term() && self.has_state(name) => {
                return cx.refuse(
                    reply_to,
                    RequestErrorCode::NotReady,
                    "the new leader has not committed an entry yet",
                );
            }
            Opening::Reset { position, passing } => self
                .check_reset(name, position)
                .map(|()| self.open_consumer(reply_to, reset(position, passing), cx)),
            Opening::Rewind { position, passing } => {
                return self.open_consumer(reply_to, reset(position, passing), cx);
            }
            Opening::Rebind { filter, table } => {
                let binding = bind(filter, table);
                self.check_new_binding(name, binding).map(|()| self.rebind(reply_to, name, binding, cx))
            }
        };
        if let Err(text) = taken {
            cx.refuse(reply_to, RequestErrorCode::NotAllowed, &text);
        }
    }

    fn has_state(&self, name: &str) -> bool {
        self.producers.find(name).is_some_and(|known| self.producers.state_of(known.id).is_some())
    }

    fn check_new_binding(&mut self, name: &str, binding: Binding<&str>) -> Result<(), String> {
        check_binding(binding)?;
        self.states.update(&self.producers);
        match self.states.owners_of(binding.table).find(|owner| *owner != consumer_of(name)) {
            None => Ok(()),
            Some(owner) => Err(format!(
                "the table '{}' is the state of the consumer '{owner}', so events would count twice; use another table, or \
                 `tercet consumer delete {} --force`",
                binding.table,
                shell_word(owner)
            )),
        }
    }

    fn check_program(&mut self, name: &str, binding: Binding<&str>) -> Result<(), String> {
        self.check_new_binding(name, binding)?;
        let stored = self.producers.find(name).map(|known| self.producers.binding_of(known.id));
        match stored.filter(|stored| stored.is_protected && stored.table != binding.table) {
            Some(stored) => Err(explain_other_state(consumer_of(name), stored.table, binding.table)),
            None => Ok(()),
        }
    }

    fn check_topics(
        &mut self,
        name: &str,
        filter: &str,
        cx: &Context,
    ) -> Result<(), Refusal<RequestErrorCode>> {
        let Some(known) = self.producers.find(name) else { return Ok(()) };
        let stored = self.producers.binding_of(known.id);
        let filters = TopicFilter::parse_list(stored.filter).zip(TopicFilter::parse_list(filter));
        let differ =
            filters.is_some_and(|(old, new)| !(old.selects_all_of(&new) && new.selects_all_of(&old)));
        if !stored.is_protected || !differ {
            return Ok(());
        }
        let change = TopicChange {
            consumer: consumer_of(name).to_owned(),
            old_filter: stored.filter.to_owned(),
            new_filter: filter.to_owned(),
        };
        let position =
            known.consumer.unwrap_or_default().position.max(self.programs.requested_position_of(known.id));
        let judgement = match position {
            // An uncommitted reset, or an entry of the previous leader, can have a later position.
            _ if !cx.has_applied_own_term() || self.producers.is_changing(known.id) => Judgement::Searching,
            Offset::ZERO => Judgement::Harmless,
            _ => self.topic_changes.judge(change.clone(), position, cx.now_ns),
        };
        explain_judgement(judgement, &change)
    }

    fn check_reset(&self, name: &str, position: Offset) -> Result<(), String> {
        let Some(known) = self.producers.find(name) else { return Ok(()) };
        let Some(table) = self.producers.state_of(known.id) else { return Ok(()) };
        // A position counts from its request on, because the rows that came with it can't be taken back.
        let reached = known.consumer.unwrap_or_default().position.max(self.programs.position_of(known.id));
        if position >= reached {
            return Ok(());
        }
        Err(format!(
            "consumer '{name}' is at offset {reached}, so its state '{table}' would count events twice; add --force to `tercet consumer \
             reset`, or first drop that table with --force"
        ))
    }

    /// Why the consumer must not be deleted. A client that wants it anyway first takes its state away.
    pub(super) fn obstacle_to_deletion(&self, name: &str) -> Option<String> {
        let table = self.list_partitions(name).into_iter().find_map(|(_, id)| self.producers.state_of(id))?;
        Some(format!(
            "consumer '{name}' has the state '{table}', in which a new consumer would count events twice; add --force to `tercet \
             consumer delete`, or first drop that table with --force"
        ))
    }

    /// Opens all partitions with this binding, and replies after the commit of the last one.
    fn rebind(&mut self, reply_to: ReplyTo, consumer: &str, binding: Binding<&str>, cx: &mut Context) {
        let partitions = self.list_partitions(consumer);
        // The check for a reset also refuses an unknown name.
        let name = partitions.first().map_or(consumer, |(name, _)| name);
        if let Err(refusal) =
            self.check_consumer(OpenProducer { consumer: Some(Offset(1)), ..name.into() }, cx)
        {
            return cx.refuse(reply_to, refusal.code, &refusal.text);
        }
        let mut last_index = None;
        for (name, id) in partitions {
            // The operator's client doesn't show what the consumer's program can do.
            let binding = Binding { takes_retries: self.producers.binding_of(id).takes_retries, ..binding };
            let open = OpenProducer { consumer: Some(Offset::ZERO), binding, ..name[..].into() };
            last_index = self.append_request(cx, |context| {
                encode_open_producer(context, open).expect("the name is valid")
            });
        }
        self.reply_after_openings(reply_to, last_index, cx);
    }

    pub fn describe_binding(&self, reply_to: ReplyTo, name: &str, cx: &mut Context) {
        let ReplyTo { connection, request_id } = reply_to;
        if !cx.raft.is_leader() {
            return cx.reply(BatcherReply::NotLeader { connection });
        }
        let names = self.list_partitions(consumer_of(name));
        let partitions = Vec::from_iter(names.iter().filter_map(|(name, _)| self.producers.find(name)));
        let Some(first) = partitions.first() else {
            return cx.refuse(reply_to, RequestErrorCode::UnknownConsumer, "no consumer has this name");
        };
        let Binding { filter, table, .. } = self.producers.binding_of(first.id);
        let takes_retries = first.is_service
            || partitions.iter().all(|known| self.producers.binding_of(known.id).takes_retries);
        let replays = partitions.iter().map(|known| known.consumer.unwrap_or_default().replay).collect();
        let binding =
            Box::new(ConsumerBinding { filter: filter.into(), table: table.into(), takes_retries, replays });
        cx.answer(connection, &ServerMessage::Binding { request_id, binding });
    }
}
