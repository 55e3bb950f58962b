//! The requests of clients about the archive.
//!
//! The committed rules answer most questions; the others go to the reader, which has the files. A new leader may not have applied the
//! latest rules, so it answers only after it has committed an entry. Any node answers for the topics and events in its own files.
//!
//! A change (keep, erase, or accept a loss) makes new rules, which the leader appends in a configuration entry. The leader first seals the
//! open batch, so that its events come before the new rules.
//!
//! Questions change no state. `limited` has the permissions of a restricted client.

use std::sync::Arc;

use super::erasures::{self};
use super::redundancy;
use crate::agent::batcher::Batcher;
use crate::agent::batcher::context::Refusal;
use crate::agent::batcher::members::ConfigurationChange;
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{ArchiveAsker, ArchiveQuery, ArchiveTask, BatcherReply, ReplyTo};
use crate::archive::changes::{self, Keep};
use crate::archive::{Erased, list_selectors};
use crate::base::clock::{CLOCK_ERROR_NS_MAX, Clock};
use crate::base::ids::Offset;
use crate::base::limits::ENTRY_BYTES_MAX;
use crate::entry::{
    ArchiveRules, Configuration, Erasure, HIDING_SINCE, NEVER, Passing, Span, Stored, explain_loss,
};
use crate::protocol::archive::{
    ArchiveAnswer, ArchiveChange, ArchiveQuestion, ErasureHash, MemberArchive, StoredAnswer,
    TopicPermissions, join_selector,
};
use crate::protocol::client::{ChangeOutcome, RequestErrorCode, ServerMessage};
use crate::protocol::frame::Protocol;
use crate::protocol::peer::RetentionSettings;
use crate::stream::{StepQuestion, TopicFilter};

/// The rules answer some questions. For the others, the reader must look at the files.
enum Handled {
    Answer(ArchiveAnswer),
    Query(ArchiveQuery),
}

fn describe_permissions(limited: Option<&LimitedClient>, topic: &str) -> ArchiveAnswer {
    let permissions = TopicPermissions {
        may_read: limited.is_none_or(|client| client.may_read(topic)),
        may_publish: limited.is_none_or(|client| client.may_publish(topic)),
    };
    ArchiveAnswer::Permissions { permissions }
}

impl<C: Clock> Batcher<C> {
    pub(in super::super::super) fn ask_archive(
        &mut self,
        reply_to: ReplyTo,
        protocol: Protocol,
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
            ArchiveQuestion::State {} => Handled::Answer(self.describe_archive(client)),
            ArchiveQuestion::Rules { position } => Handled::Answer(self.copy_rules(position)),
            ArchiveQuestion::Start { filter, consumer, unix_ns } => {
                self.handle_start_question(self.choose_filter(filter, consumer, client), unix_ns)
            }
            ArchiveQuestion::Stored { filter, consumer, offset, unix_ns } => {
                // A consumer's start is checked with this question, so no consumer is placed among lost events.
                if let Some(skipped) = self.history().find_loss(offset) {
                    let text = explain_loss(offset, skipped);
                    let reply = protocol.answer_lost_start(reply_to.request_id, skipped, &text);
                    return self.cx.answer(reply_to.connection, &reply);
                }
                self.handle_stored_question(self.choose_filter(filter, consumer, client), offset, unix_ns)
            }
            ArchiveQuestion::Passing { consumer, partitions } => {
                let may_use = client.is_none_or(|client| client.may_use(consumer));
                let passing = if may_use { self.passing_of(consumer, partitions) } else { Passing::NONE };
                Handled::Answer(ArchiveAnswer::Passing { passing })
            }
            ArchiveQuestion::Erased { topic, offset, has_key, key } => {
                let erasures = &self.archiving.rules.erasures;
                let selectors = list_selectors(topic, offset, has_key.then_some(key));
                let is_erased =
                    erasures.iter().any(|it| offset < it.before && selectors.contains(&it.selector));
                Handled::Answer(ArchiveAnswer::Erased { is_erased })
            }
            ArchiveQuestion::Aged { age_ns } => {
                let log_time_ns = self.cx.log.log_time_ns(self.cx.now_ns).saturating_sub(age_ns);
                Handled::Query(ArchiveQuery::Older { log_time_ns })
            }
            ArchiveQuestion::ClockStep { unix_ns } => self.handle_clock_step_question(unix_ns),
            ArchiveQuestion::Permissions { topic } => Handled::Answer(describe_permissions(client, topic)),
            ArchiveQuestion::Consumers { topic, after } => {
                return self.publishing.list_consumers(reply_to, after, topic, client, &mut self.cx);
            }
            // No rule keeps an event of this span, so the reader needn't look.
            ArchiveQuestion::Topics { span, .. } if self.archiving.rules.first_offset() >= span.next => {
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
            _ => self.archive_filter_of(consumer),
        }
    }

    /// Finds the first offset from which a client with this filter misses nothing. If `unix_ns` isn't zero, the reader searches that time.
    fn handle_start_question(&self, filter: Option<&str>, unix_ns: u64) -> Handled {
        let log_start = self.retention.log_start().offset;
        let first = filter.map_or(NEVER, |filter| self.archiving.rules.find_start(filter, Offset::ZERO));
        let span = Span::new(first.min(log_start), log_start);
        if unix_ns == 0 || span.is_empty() {
            Handled::Answer(ArchiveAnswer::Start { offset: span.first, is_complete: span.first == Offset(1) })
        } else {
            Handled::Query(ArchiveQuery::Time { span, unix_ns })
        }
    }

    /// Finds a step of the wall clock that affects a read from this time. The producers' table records such steps. Only events from before
    /// that record need a search in the files.
    fn handle_clock_step_question(&self, unix_ns: u64) -> Handled {
        let first_stored = self.archiving.rules.first_offset().min(self.retention.log_start().offset);
        let future_ns = self.publishing.clock().unix_ns().saturating_add(CLOCK_ERROR_NS_MAX);
        let question = StepQuestion { unix_ns, future_ns, first_stored };
        let steps = self.publishing.producers().clock_steps();
        let last_readable = self.cx.log.readable().last_offset;
        let recorded = Span::new(steps.first_recorded().unwrap_or(last_readable), last_readable.next());
        match steps.find(question) {
            None if first_stored < recorded.first => {
                Handled::Query(ArchiveQuery::ClockStep { question, recorded })
            }
            step => Handled::Answer(step.into()),
        }
    }

    /// Finds the first stored event for this filter from `offset` on, or from `unix_ns` if that isn't zero. The answer also says which
    /// missing events the client would skip.
    fn handle_stored_question(&self, filter: Option<&str>, offset: Offset, unix_ns: u64) -> Handled {
        let rules = &self.archiving.rules;
        let offset = offset.max(Offset(1));
        let log_start = self.retention.log_start().offset;
        // A reader that has only skipped offsets before the log's start has missed nothing.
        let log_start =
            if self.history().pass_jumps(offset) < log_start { log_start } else { log_start.min(offset) };
        let in_log = offset.max(log_start);
        let can_pass = filter.is_some();
        let answer = match filter.filter(|filter| rules.keeps_any_from(filter) < log_start) {
            // The archive keeps nothing for this filter before the log's start, so only the log counts.
            None => StoredAnswer {
                stored: Stored { first: in_log, ..Stored::default() },
                can_pass,
                intact_from: in_log,
                has_deleted: offset < log_start,
            },
            Some(filter) if unix_ns > 0 => {
                return Handled::Query(ArchiveQuery::StoredSince {
                    filter: filter.to_owned(),
                    log_start,
                    unix_ns,
                });
            }
            Some(filter) => StoredAnswer {
                stored: rules.find_stored(filter, offset, log_start),
                can_pass,
                intact_from: rules.find_start(filter, offset).min(in_log),
                has_deleted: offset < rules.keeps_filter_from(filter).min(log_start),
            },
        };
        Handled::Answer(ArchiveAnswer::Stored { answer })
    }

    pub(super) fn send_answer(&mut self, reply_to: ReplyTo, answer: Result<ArchiveAnswer, String>) {
        let ReplyTo { connection, request_id } = reply_to;
        match answer.map(Box::new) {
            Ok(answer) => self.cx.answer(connection, &ServerMessage::ArchiveReply { request_id, answer }),
            Err(text) => self.cx.refuse(reply_to, RequestErrorCode::NotReady, &text),
        }
    }

    /// The largest retention settings of this node and the voters. Until all voters have sent theirs, these are only this node's settings.
    pub(super) fn cluster_retention(&self) -> RetentionSettings {
        let voters = self.voters_retention().into_iter().flatten();
        voters.fold(self.cx.settings.retention, |all, (_, one)| all.max(one))
    }

    fn describe_archive(&self, limited: Option<&LimitedClient>) -> ArchiveAnswer {
        let mut shown = ArchiveRules::clone(&self.archiving.rules).with_newest_erasures();
        if let Some(client) = limited.filter(|client| !client.may_read_all()) {
            shown.rules.retain(|rule| client.may_see(rule));
            shown.stops.clear();
            // With the hashes in the erasures, the client could verify guessed keys of topics that it may not read.
            shown.erasures.clear();
        }
        let mut rules = Vec::new();
        shown.encode(&mut rules);
        let describe =
            |node| MemberArchive { node, report: self.report_of(node).cloned().unwrap_or_default() };
        let retention = self.cluster_retention();
        ArchiveAnswer::State {
            log_start: self.retention.log_start().offset,
            retention_bytes: retention.bytes.unwrap_or(u64::MAX),
            retention_age_ns: retention.age_ns.unwrap_or(u64::MAX),
            members: self.cx.raft.membership().members().map(describe).collect(),
            rules,
        }
    }

    fn copy_rules(&self, position: u32) -> ArchiveAnswer {
        let mut all = Vec::new();
        self.archiving.rules.encode(&mut all);
        let rest = all.get(position as usize..).unwrap_or_default();
        let bytes = rest[..rest.len().min(ENTRY_BYTES_MAX)].to_vec();
        ArchiveAnswer::Rules { index: self.archiving.rules.index, is_last: bytes.len() == rest.len(), bytes }
    }

    /// An administrator changes the rules. The reply follows their commit.
    pub(in super::super::super) fn change_archive(&mut self, reply_to: ReplyTo, change: ArchiveChange<'_>) {
        // A new rule begins at the log's start, so that must not be moving.
        let is_steady = self.retention.trim_in_progress().is_none() && self.cx.has_applied_own_term();
        let checked = self.check_may_change().and(is_steady.then_some(()).ok_or(ChangeOutcome::NotReady));
        let next = match checked.map(|()| self.seal_before_rules()) {
            Ok(place) => match self.apply_change(change, place) {
                Ok(rules) => Ok(self
                    .with_requested_rules(rules, change, place)
                    .map(|next| ConfigurationChange { next, description: "have changed" })),
                Err(Refusal { code, text }) => return self.cx.refuse(reply_to, code, &text),
            },
            Err(outcome) => Err(outcome),
        };
        // The rules are part of the configuration, so this call appends them, and replies after the commit.
        self.change_members(reply_to, "the rules of the archive", next);
    }

    /// Like `with_rules`. A request for the pattern `*` makes that rule the operator's own, even if its age stays.
    fn with_requested_rules(
        &self,
        rules: ArchiveRules,
        change: ArchiveChange<'_>,
        place: changes::Place,
    ) -> Option<Configuration> {
        let next = self.with_rules(rules, place);
        let newest = self.members.configurations().newest();
        if newest.restore_rule.is_none() || !matches!(change, ArchiveChange::Keep { pattern: "*", .. }) {
            return next;
        }
        Some(Configuration { restore_rule: None, ..next.unwrap_or_else(|| newest.clone()) })
    }

    /// Returns a changed copy of the newest rules. This changes no state.
    fn apply_change(
        &self,
        change: ArchiveChange<'_>,
        place: changes::Place,
    ) -> Result<ArchiveRules, Refusal<RequestErrorCode>> {
        let mut next = self.copy_newest_rules();
        let changed = match change {
            ArchiveChange::Keep { pattern, age_ns, may_delete } => {
                changes::keep(&mut next, Keep { pattern, age_ns, may_delete }, place)
            }
            ArchiveChange::Erase { topic_crc, selector } => {
                let selector = join_selector(selector);
                let erasure = Erasure { topic_crc, selector, before: place.next_offset, since: place.index };
                let limits = &self.cx.settings.limits.erasures;
                let room = limits.records_max + if self.has_deletions() { limits.deletions_max } else { 0 };
                return self.add_erasure(next, erasure, room, place);
            }
            ArchiveChange::DeleteTopic { topic, before } => {
                return self.delete_topic(next, topic, before, place);
            }
            ArchiveChange::AcceptLoss {} => {
                let lost = self
                    .find_lost(&next, place)
                    .map_err(|text| Refusal { code: RequestErrorCode::NotReady, text })?;
                changes::give_up(&mut next, &lost, place)
            }
        };
        changed.map(|()| next).map_err(|text| Refusal { code: RequestErrorCode::BadFilter, text })
    }

    fn has_deletions(&self) -> bool {
        self.members.configurations().newest().cluster_version >= HIDING_SINCE
    }

    fn delete_topic(
        &self,
        next: ArchiveRules,
        topic: &str,
        before: Offset,
        place: changes::Place,
    ) -> Result<ArchiveRules, Refusal<RequestErrorCode>> {
        if !self.has_deletions() {
            let text = format!(
                "deleting a topic needs cluster version {HIDING_SINCE}; upgrade all nodes, and remove `cluster_version_max`"
            );
            return Err(Refusal { code: RequestErrorCode::NeedsUpgrade, text });
        }
        if before > place.next_offset {
            let text = format!("the log ends before offset {before}");
            return Err(Refusal { code: RequestErrorCode::BadFilter, text });
        }
        let ErasureHash { topic_crc, selector } = Erased::All.hash(topic);
        if next.erasures.iter().any(|older| older.selector == selector && older.before >= before) {
            return Ok(next);
        }
        let erasure = Erasure { topic_crc, selector, before, since: place.index };
        self.add_erasure(next, erasure, self.cx.settings.limits.erasures.deletions_max, place)
    }

    fn add_erasure(
        &self,
        mut next: ArchiveRules,
        erasure: Erasure,
        room: usize,
        place: changes::Place,
    ) -> Result<ArchiveRules, Refusal<RequestErrorCode>> {
        if self.needs_history() {
            // `age_archive` appends rules with a history, so a retry can succeed.
            let text = "the leader upgrades the rules of the archive".to_owned();
            return Err(Refusal { code: RequestErrorCode::NotReady, text });
        }
        let members = self.list_member_reports();
        let limits = &self.cx.settings.limits.erasures;
        erasures::drop_obsolete(&mut next, place.log_start, &members, limits);
        match erasures::add(&mut next, erasure, room, &members, limits) {
            Ok(()) => Ok(next),
            Err(obstacle) => {
                Err(Refusal { code: RequestErrorCode::NotReady, text: obstacle.explain(next.erasures.len()) })
            }
        }
    }

    /// The kept events that no member has. The error says why that isn't known yet.
    fn find_lost(&self, rules: &ArchiveRules, place: changes::Place) -> Result<Vec<Span>, String> {
        let last_loss = rules.history_or_worst_case().given_up;
        let mut reports = Vec::new();
        for node in self.cx.raft.membership().members() {
            // An older report can be full of the gaps that are given up already.
            let report = self.report_of(node).filter(|report| report.rules_index >= last_loss);
            let missing = || format!("node {node} has not reported its archive; start it, or remove it");
            reports.push(report.ok_or_else(missing)?);
        }
        Ok(redundancy::find_lost(Span::new(rules.first_offset(), place.log_start), &reports))
    }
}
