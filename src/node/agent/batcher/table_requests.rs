//! Connects the tables with requests of clients: reads, rows, their conditions, and transactions.
//!
//! A read with an offset goes to this node's tables, which answer when they have applied that event. A read of the current value first
//! waits until a quorum has confirmed the leader. Rows are checked here, and then published like other events; their conditions wait in
//! `publishing/rows.rs`. The batcher itself lists the consumers that use a table as their state.
//!
//! This file has no state of its own. It replies to clients, and queues questions for the tables. Through `publishing`, it appends rows
//! whose conditions hold. Checking a row with a due time advances `cx.now_ns`.

use tercet_core::base::ids::Offset;
use tercet_core::base::limits::{EVENT_BYTES_MAX, ID_BYTES_MAX, KEY_BYTES_MAX, QUERY_BYTES_MAX, WRITES_MAX};
use tercet_core::base::service::ServiceKind::Tables;
use tercet_core::entry::{ID_ATTRIBUTE, check_key, checked_events, consumer_of, validate_topic};
use tercet_core::protocol::client::{
    Condition, EMPTY_PAGE, Owner, PublishErrorCode, QueryOutcome, ReadKind, ServerMessage, TableRead,
    check_guarded, encode_list,
};

use super::context::Refusal;
use super::publishing::Query;
use super::{Batcher, Publishing};
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{IdLengths, PublishFrame, ReplyTo, Rows};
use crate::agent::service::Question;
use crate::tables::ClientRead;

/// Checks the rules that only transactions have.
fn check_transaction(events: &[u8], conditions: &[Condition]) -> Result<(), String> {
    let count = checked_events(events).count();
    let bytes = events.len();
    if count > WRITES_MAX || bytes > EVENT_BYTES_MAX {
        return Err(format!(
            "a transaction has {count} events and {bytes} bytes; use at most {WRITES_MAX} and {EVENT_BYTES_MAX}"
        ));
    }
    if checked_events(events).skip(1).any(|event| event.attributes.get(ID_ATTRIBUTE).is_some()) {
        return Err("only the first event of a transaction can have an id".to_owned());
    }
    conditions.iter().try_for_each(|condition| {
        validate_topic(&condition.table).map_err(|error| format!("bad table in a condition: {error}"))?;
        check_key(&condition.key)
    })?;
    check_guarded(conditions, events).map_err(|problem| format!("bad transaction: {problem}"))
}

/// Why a leader refuses a frame whose ids have these lengths.
fn obstacle_to_ids(IdLengths { least, most }: IdLengths) -> Option<Refusal<PublishErrorCode>> {
    let refusal = || Refusal {
        code: PublishErrorCode::Malformed,
        text: format!("an id must have 1 to {ID_BYTES_MAX} bytes"),
    };
    (least == 0 || most > ID_BYTES_MAX).then(refusal)
}

impl Batcher {
    /// Why this leader refuses the ids or the rows of a frame.
    pub(super) fn obstacle_to_events(&mut self, frame: &PublishFrame) -> Option<Refusal<PublishErrorCode>> {
        frame.id_bytes.and_then(obstacle_to_ids).or_else(|| self.obstacle_to_rows(frame))
    }

    /// Why this leader refuses the rows of a frame.
    fn obstacle_to_rows(&mut self, frame: &PublishFrame) -> Option<Refusal<PublishErrorCode>> {
        match frame.rows {
            Rows::None | Rows::Valid => None,
            Rows::BadKey => Some(Refusal {
                code: PublishErrorCode::Malformed,
                text: format!("a row needs the attribute `key` with 1 to {KEY_BYTES_MAX} bytes"),
            }),
            Rows::Timed => {
                let Refusal { text, .. } = self.obstacle_to_times(frame)?;
                Some(Refusal { code: PublishErrorCode::BadTime, text })
            }
        }
    }

    pub(super) fn take_condition(&mut self, frame: PublishFrame, if_offset: Offset) {
        let is_valid = frame.rows != Rows::None && frame.id_bytes.is_none();
        let invalid = || Refusal {
            code: PublishErrorCode::Malformed,
            text: "only a row without an id can have a condition".to_owned(),
        };
        match self.obstacle_to_rows(&frame).or_else(|| (!is_valid).then(invalid)) {
            Some(Refusal { code, text }) => Publishing::refuse_frame(frame, code, text, &mut self.cx),
            None => self.publishing.take_condition(frame, if_offset, &mut self.cx),
        }
    }

    /// Why this leader refuses a transaction, whatever its rows' versions are.
    pub(super) fn obstacle_to_transaction(
        &mut self,
        frame: &PublishFrame,
        conditions: &[Condition],
    ) -> Option<Refusal<PublishErrorCode>> {
        if let Err(text) = check_transaction(&frame.events, conditions) {
            return Some(Refusal { code: PublishErrorCode::Malformed, text });
        }
        if self.publishing.retries_erased_event(frame) {
            let text = "the event of a dead letter was erased meanwhile; repeat the command".to_owned();
            return Some(Refusal { code: PublishErrorCode::NotAllowed, text });
        }
        self.obstacle_to_events(frame)
    }

    /// Passes questions and answers between the conditions and the tables.
    pub(super) fn check_conditions(&mut self) -> usize {
        let Self { services, publishing, cx, .. } = self;
        let tables = &mut services[Tables as usize];
        tables.take_verdicts().for_each(|reply| publishing.note_verdict(reply.number, reply.answer));
        let work = publishing.finish_conditions(cx);
        if publishing.producers().stored(Tables).is_some() {
            publishing
                .ask_conditions(|number, last, question| tables.ask_verdict(number, last, question, cx));
        }
        work
    }

    /// Starts a read. Without an offset, the answer includes all events that were acknowledged before the request.
    pub(super) fn read_table(
        &mut self,
        reply_to: ReplyTo,
        offset: Option<Offset>,
        read: TableRead<'_>,
        limited: Option<&LimitedClient>,
    ) {
        if read.kind == ReadKind::Owners {
            return self.list_owners(reply_to, &read, limited);
        }
        // A list of tables or timers must show a restricted client only the topics that it may read.
        let lister = limited.filter(|_| matches!(read.kind, ReadKind::Tables | ReadKind::Timers));
        let read =
            Box::new(ClientRead::new(read, lister.map(LimitedClient::readable_topics).unwrap_or_default()));
        match offset {
            Some(offset) => self.query_tables(reply_to, offset, read),
            None => self.publishing.ask_quorum(reply_to, Query::Tables(read), &mut self.cx),
        }
    }

    /// Continues a read of the current value, after a quorum has confirmed this leader.
    pub(super) fn read_current_table(&mut self, reply_to: ReplyTo, read: Box<ClientRead>) {
        self.query_tables(reply_to, self.cx.log.applied().last_offset(), read);
    }

    fn query_tables(&mut self, reply_to: ReplyTo, offset: Offset, mut read: Box<ClientRead>) {
        read.erasures = self.follow_sweep().map(|sweep| std::sync::Arc::clone(&sweep.erasures));
        let producers = self.publishing.producers();
        if let Some(stored) = producers.stored(Tables) {
            let log_time_ns = self.cx.log.log_time_ns(self.cx.now_ns);
            let question = Question::Read { request_id: reply_to.request_id, read, log_time_ns };
            let tables = &mut self.services[Tables as usize];
            return tables.query(reply_to, stored.name, offset, question, producers, &mut self.cx);
        }
        // The tables haven't begun, so there are no rows, and the batcher answers itself.
        let applied = self.cx.log.applied().last_offset();
        // Rows from before the cluster version with tables never count, so a reader of the log must start after them.
        let outcome = match offset <= applied && producers.may_have_tables() && !self.publishing.is_ahead() {
            true => QueryOutcome::Answered { offset: applied, answer: EMPTY_PAGE },
            false => QueryOutcome::NotYet { offset: applied },
        };
        self.cx.answer(
            reply_to.connection,
            &ServerMessage::QueryReply { request_id: reply_to.request_id, outcome },
        );
    }

    /// Replies with the *owners*: the consumers that use `read.table` as their state, and have the name `read.key`. An empty table or key
    /// matches all.
    fn list_owners(&mut self, reply_to: ReplyTo, read: &TableRead<'_>, limited: Option<&LimitedClient>) {
        let producers = self.publishing.producers();
        let name = str::from_utf8(read.key).unwrap_or_default();
        // `consumers_after` excludes its argument. So the search starts at the name without its last character, and finds the name and its
        // partitions.
        let prefix = &name[..name.floor_char_boundary(name.len().saturating_sub(1))];
        let consumers = producers.consumers_after(prefix).take_while(|known| known.name.starts_with(prefix));
        let mut owners: Vec<_> = consumers
            .filter_map(|known| Some((consumer_of(known.name), producers.state_of(known.id)?)))
            .collect();
        owners.dedup();
        owners.retain(|(name, table)| {
            (read.table.is_empty() || read.table == *table)
                && (read.key.is_empty() || read.key == name.as_bytes())
                && limited.is_none_or(|client| client.may_read(table))
        });
        let owners = Vec::from_iter(
            owners
                .into_iter()
                .map(|(consumer, table)| Owner { consumer: consumer.to_owned(), table: table.to_owned() }),
        );
        let answer = &encode_list(owners, QUERY_BYTES_MAX);
        let offset = self.cx.log.applied().last_offset();
        let outcome = QueryOutcome::Answered { offset, answer };
        self.cx.answer(
            reply_to.connection,
            &ServerMessage::QueryReply { request_id: reply_to.request_id, outcome },
        );
    }
}
