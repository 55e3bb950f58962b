//! The requests of clients about the archive. `retention/` has the answers, and the next rules.
//!
//! A new leader may not have applied the latest rules, so it answers only after it has committed an entry. Any node answers for the topics
//! and events in its own files.

use std::sync::Arc;

use tercet_core::entry::{Passing, TopicFilter};
use tercet_core::protocol::archive::{ArchiveAnswer, ArchiveChange, ArchiveQuestion};
use tercet_core::protocol::client::{ChangeOutcome, RequestErrorCode, ServerMessage};

use super::Batcher;
use super::context::Refusal;
use super::members::ConfigurationChange;
use super::retention::{Handled, Readers, describe_permissions};
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{ArchiveAsker, ArchiveQuery, ArchiveTask, BatcherReply, ReplyTo};

impl Batcher {
    pub(super) const fn readers(&self) -> Readers<'_> {
        self.retention.readers(self.publishing.producers())
    }

    pub(super) fn ask_archive(
        &mut self,
        reply_to: ReplyTo,
        question: ArchiveQuestion<'_>,
        limited: Option<Arc<LimitedClient>>,
    ) {
        let needs_leader =
            !matches!(question, ArchiveQuestion::Topics { .. } | ArchiveQuestion::Events { .. });
        if needs_leader && !self.cx.raft.is_leader() {
            return self.cx.reply(BatcherReply::NotLeader { connection: reply_to.connection });
        }
        if needs_leader && !self.cx.has_applied_own_term() {
            return self
                .send_answer(reply_to, Err("the new leader has not committed an entry yet".to_owned()));
        }
        let client = limited.as_deref();
        let handled = match question {
            ArchiveQuestion::State {} => {
                Handled::Answer(self.retention.describe_archive(client, &self.facts()))
            }
            ArchiveQuestion::Rules { position } => Handled::Answer(self.retention.copy_rules(position)),
            ArchiveQuestion::Start { filter, consumer, unix_ns } => self.retention.handle_start_question(
                self.choose_filter(filter, consumer, client),
                unix_ns,
                self.find_search_start(unix_ns),
            ),
            ArchiveQuestion::Stored { filter, consumer, offset, unix_ns } => {
                // A consumer's start is checked with this question, so no consumer is placed among lost events.
                if let Some(skipped) = self.retention.history().find_loss(offset) {
                    return self.send_answer(reply_to, Ok(ArchiveAnswer::Lost { skipped }));
                }
                let filter = self.choose_filter(filter, consumer, client);
                self.retention.handle_stored_question(filter, offset, unix_ns)
            }
            ArchiveQuestion::Passing { consumer, partitions } => {
                let may_use = client.is_none_or(|client| client.may_use(consumer));
                let passing =
                    if may_use { self.readers().passing_of(consumer, partitions) } else { Passing::NONE };
                Handled::Answer(ArchiveAnswer::Passing { passing })
            }
            ArchiveQuestion::Aged { age_ns } => {
                let log_time_ns = self.cx.log.log_time_ns(self.cx.now_ns).saturating_sub(age_ns);
                Handled::Query(ArchiveQuery::Older { log_time_ns })
            }
            ArchiveQuestion::ClockStep { unix_ns } => {
                let own_unix_ns = self.publishing.clock().unix_ns();
                self.retention.handle_clock_step_question(unix_ns, own_unix_ns, &self.facts())
            }
            ArchiveQuestion::Origin { cluster_id } => Handled::Answer(ArchiveAnswer::Origin {
                end: self.retention.history().find_end_of(cluster_id),
            }),
            ArchiveQuestion::Permissions { topic } => Handled::Answer(describe_permissions(client, topic)),
            ArchiveQuestion::Consumers { topic, after } => {
                return self.publishing.list_consumers(reply_to, after, topic, client, &mut self.cx);
            }
            // No rule keeps an event of this span, so the reader needn't look.
            ArchiveQuestion::Topics { span, .. } if self.retention.rules().first_offset() >= span.next => {
                Handled::Answer(ArchiveAnswer::Topics { next_offset: span.next, rows: Vec::new() })
            }
            ArchiveQuestion::Topics { filter, span } => match TopicFilter::parse_list(filter) {
                Some(filter) => Handled::Query(ArchiveQuery::Topics { filter, limited, span }),
                None => {
                    return self.cx.refuse(reply_to, RequestErrorCode::BadFilter, "the filter is not valid");
                }
            },
            ArchiveQuestion::Events { request } => Handled::Query(ArchiveQuery::Events(request)),
        };
        match handled {
            Handled::Answer(answer) => self.send_answer(reply_to, Ok(answer)),
            Handled::Query(query) => {
                let task = ArchiveTask::Ask(ArchiveAsker::Client(reply_to), query);
                if self.cx.rings.archive.sender.push(task).is_err() {
                    self.send_answer(reply_to, Err("the node reads its archive for others".to_owned()));
                }
            }
        }
    }

    /// The filter of a question, or that of its consumer. `None`: that reader gets nothing from the archive.
    fn choose_filter<'a>(
        &'a self,
        filter: &'a str,
        consumer: &str,
        limited: Option<&LimitedClient>,
    ) -> Option<&'a str> {
        match consumer {
            "" => Some(filter),
            _ if limited.is_some_and(|client| !client.may_use(consumer)) => None,
            _ => self.readers().find_filter(consumer),
        }
    }

    pub(super) fn send_answer(&mut self, reply_to: ReplyTo, answer: Result<ArchiveAnswer, String>) {
        let ReplyTo { connection, request_id } = reply_to;
        match answer.map(Box::new) {
            Ok(answer) => self.cx.answer(connection, &ServerMessage::ArchiveReply { request_id, answer }),
            Err(text) => self.cx.refuse(reply_to, RequestErrorCode::NotReady, &text),
        }
    }

    /// An administrator changes the rules. The reply follows their commit.
    pub(super) fn change_archive(&mut self, reply_to: ReplyTo, change: ArchiveChange<'_>) {
        // A new rule begins at the log's start, so that must not be moving.
        let is_steady =
            self.retention.boundaries.trim_in_progress().is_none() && self.cx.has_applied_own_term();
        let checked = self.check_may_change().and(is_steady.ok_or(ChangeOutcome::NotReady));
        let next = match checked.map(|()| self.seal_before_rules()) {
            Ok(place) => match self.retention.change_rules(change, place, &self.facts()) {
                Ok(next) => Ok(next.map(|next| ConfigurationChange { next, description: "have changed" })),
                Err(Refusal { code, text }) => return self.cx.refuse(reply_to, code, &text),
            },
            Err(outcome) => Err(outcome),
        };
        // The rules are part of the configuration, so this call appends them, and replies after the commit.
        self.change_members(reply_to, "the rules of the archive", next);
    }
}
