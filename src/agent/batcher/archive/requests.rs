//! The requests of clients about the archive.

use std::sync::Arc;

use super::{changes, copies};
use crate::agent::access::LimitedClient;
use crate::agent::batcher::Batcher;
use crate::agent::commands::{ArchiveAsker, ArchiveQuery, ArchiveTask, BatcherReply, ReplyTo};
use crate::base::clock::Clock;
use crate::base::ids::Offset;
use crate::entry::{ARCHIVE_SINCE, ArchiveRules, NEVER, Span};
use crate::protocol::archive::{ArchiveAnswer, ArchiveChange, ArchiveQuestion, MemberArchive};
use crate::protocol::client::{ChangeOutcome, RequestErrorCode, ServerMessage};
use crate::stream::TopicFilter;

type Refusal = (RequestErrorCode, String);

impl<C: Clock> Batcher<C> {
    pub(in super::super) fn ask_archive(
        &mut self,
        reply_to: ReplyTo,
        question: ArchiveQuestion<'_>,
        limited: Option<Arc<LimitedClient>>,
    ) {
        let (rules, log_start) = (&self.archiving.rules, self.retention.log_start().offset);
        let query = match question {
            ArchiveQuestion::State {} | ArchiveQuestion::Start { .. } if !self.cx.raft.is_leader() => {
                return self.cx.reply(BatcherReply::NotLeader { connection: reply_to.connection });
            }
            ArchiveQuestion::State {} | ArchiveQuestion::Start { .. } if !self.has_current_rules() => {
                return self
                    .send_answer(reply_to, Err("the new leader has not committed an entry yet".to_owned()));
            }
            ArchiveQuestion::State {} => {
                return self.send_answer(reply_to, Ok(self.describe_archive(limited.as_deref())));
            }
            ArchiveQuestion::Start { filter, consumer, unix_ns } => {
                let first = match consumer {
                    "" => rules.find_start(filter, Offset::ZERO),
                    _ if limited.is_some_and(|client| !client.may_use(consumer)) => NEVER,
                    _ => self.find_archive_start(consumer, Offset::ZERO),
                };
                let span = Span::new(first.min(log_start), log_start);
                if unix_ns == 0 || span.is_empty() {
                    let answer =
                        ArchiveAnswer::Start { offset: span.first, is_complete: span.first == Offset(1) };
                    return self.send_answer(reply_to, Ok(answer));
                }
                ArchiveQuery::Time { span, unix_ns }
            }
            ArchiveQuestion::Topics { span, .. } if rules.first_offset() >= span.next => {
                return self.send_answer(
                    reply_to,
                    Ok(ArchiveAnswer::Topics { next_offset: span.next, rows: Vec::new() }),
                );
            }
            ArchiveQuestion::Topics { filter, span } => match TopicFilter::parse_list(filter) {
                Some(filter) => ArchiveQuery::Topics { filter, limited, span },
                None => {
                    return self.cx.refuse(reply_to, RequestErrorCode::BadFilter, "the filter is not valid");
                }
            },
            ArchiveQuestion::Events { request } => ArchiveQuery::Events(request),
        };
        if self.cx.rings.archive.0.push(ArchiveTask::Ask(ArchiveAsker::Client(reply_to), query)).is_err() {
            self.send_answer(reply_to, Err("the node reads its archive for others".to_owned()));
        }
    }

    fn has_current_rules(&self) -> bool {
        let raft = &self.cx.raft;
        raft.is_leader() && raft.term_at(self.cx.log.applied().index) == Some(raft.term())
    }

    pub(super) fn send_answer(&mut self, reply_to: ReplyTo, answer: Result<ArchiveAnswer, String>) {
        let ReplyTo { connection, request_id } = reply_to;
        match answer.map(Box::new) {
            Ok(answer) => self.cx.answer(connection, &ServerMessage::ArchiveReply { request_id, answer }),
            Err(text) => self.cx.refuse(reply_to, RequestErrorCode::NotReady, &text),
        }
    }

    fn describe_archive(&self, limited: Option<&LimitedClient>) -> ArchiveAnswer {
        let (mut shown, mut rules) = (ArchiveRules::clone(&self.archiving.rules), Vec::new());
        if let Some(client) = limited.filter(|client| !client.may_read_all()) {
            shown.rules.retain(|rule| client.may_see(rule));
            shown.erasures.clear();
        }
        shown.encode(&mut rules);
        let describe =
            |node| MemberArchive { node, report: self.report_of(node).cloned().unwrap_or_default() };
        // Until each voter has sent its settings, none are in force.
        let own = self.cx.settings.retention;
        let retention = self.voters_retention().into_iter().flatten().fold(own, |all, (_, one)| all.max(one));
        ArchiveAnswer::State {
            log_start: self.retention.log_start().offset,
            retention_bytes: retention.bytes.unwrap_or(u64::MAX),
            retention_age_ns: retention.age_ns.unwrap_or(u64::MAX),
            members: self.cx.raft.membership().members().map(describe).collect(),
            rules,
        }
    }

    /// An administrator changes the rules. The reply follows their commit.
    pub(in super::super) fn change_archive(&mut self, reply_to: ReplyTo, change: ArchiveChange<'_>) {
        let obstacle = self.members.obstacle_to("kept topics", ARCHIVE_SINCE, &self.peers, &self.cx);
        if let Some((code, text)) = obstacle.filter(|_| self.cx.raft.is_leader()) {
            return self.cx.refuse(reply_to, code, &text);
        }
        // A new rule begins at the log's start, so that must not be moving.
        let is_steady = self.retention.trim_in_progress().is_none() && self.has_current_rules();
        let checked = self.check_may_change().and(is_steady.then_some(()).ok_or(ChangeOutcome::NotReady));
        let next = match checked.map(|()| self.find_place()) {
            Ok(place) => match self.apply_change(change, place) {
                Ok(rules) => Ok(self.with_rules(rules, place).map(|next| (next, "have changed"))),
                Err((code, text)) => return self.cx.refuse(reply_to, code, &text),
            },
            Err(outcome) => Err(outcome),
        };
        self.change_members(reply_to, "the rules of the archive", next);
    }

    fn apply_change(
        &self,
        change: ArchiveChange<'_>,
        place: changes::Place,
    ) -> Result<ArchiveRules, Refusal> {
        let mut next = ArchiveRules::clone(&self.members.configurations().newest().archive);
        let changed = match change {
            ArchiveChange::Keep { pattern, age_ns, may_delete } => {
                changes::keep(&mut next, (pattern, age_ns, may_delete), place)
            }
            ArchiveChange::Erase { topic_crc, selector: [low, high] } => changes::erase(
                &mut next,
                topic_crc,
                (u128::from(high) << 64 | u128::from(low)).to_le_bytes(),
                place,
            ),
            ArchiveChange::AcceptLoss {} => {
                let members = || self.cx.raft.membership().members();
                if let Some(node) = members().find(|node| self.report_of(*node).is_none()) {
                    let text = format!("node {node} has not reported its archive; start it, or remove it");
                    return Err((RequestErrorCode::NotReady, text));
                }
                let reports = self.reports_of(members());
                // A member can still archive what its log has.
                let stored =
                    reports.iter().map(|report| report.first_stored).fold(place.log_start, Offset::min);
                let lost = copies::find_rare(Span::new(next.first_offset().min(stored), stored), &reports, 1);
                next.give_up(&lost);
                Ok(())
            }
        };
        changed.map(|()| next).map_err(|text| (RequestErrorCode::BadFilter, text))
    }
}
