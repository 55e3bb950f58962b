//! Answers the questions of clients about the archive. The committed rules answer most; the others go to the reader, which has the files.
//!
//! `limited` has the permissions of a restricted client.

use tercet_core::base::clock::CLOCK_ERROR_NS_MAX;
use tercet_core::base::ids::Offset;
use tercet_core::base::limits::ENTRY_BYTES_MAX;
use tercet_core::entry::{ArchiveRules, NEVER, Span, Stored};
use tercet_core::protocol::archive::{ArchiveAnswer, MemberArchive, StoredAnswer, TopicPermissions};

use super::Retention;
use super::facts::Facts;
use super::trims::join_settings;
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{ArchiveQuery, answer_clock_step};
use crate::stream::StepQuestion;

/// The rules answer some questions. For the others, the reader must look at the files.
pub enum Handled {
    Answer(ArchiveAnswer),
    Query(ArchiveQuery),
}

pub fn describe_permissions(limited: Option<&LimitedClient>, topic: &str) -> ArchiveAnswer {
    let permissions = TopicPermissions {
        may_read: limited.is_none_or(|client| client.may_read(topic)),
        may_publish: limited.is_none_or(|client| client.may_publish(topic)),
    };
    ArchiveAnswer::Permissions { permissions }
}

impl Retention {
    /// Finds the first offset from which a client with this filter misses nothing. If `unix_ns` isn't zero, the reader searches that time,
    /// from `search_start` on.
    pub fn handle_start_question(&self, filter: Option<&str>, unix_ns: u64, search_start: Offset) -> Handled {
        let log_start = self.log_start().offset;
        let first = filter.map_or(NEVER, |filter| self.archives.rules.find_start(filter, Offset::ZERO));
        let span = Span::new(first.max(search_start).min(log_start), log_start);
        if unix_ns == 0 || span.is_empty() {
            Handled::Answer(ArchiveAnswer::Start { offset: span.first, is_complete: span.first == Offset(1) })
        } else {
            Handled::Query(ArchiveQuery::Time { span, unix_ns })
        }
    }

    /// Finds a step of the wall clock that affects a read from this time. The producers' table records such steps. Only events from before
    /// that record need a search in the files.
    pub fn handle_clock_step_question(&self, unix_ns: u64, own_unix_ns: u64, facts: &Facts<'_>) -> Handled {
        let first_stored = self.archives.rules.first_offset().min(self.log_start().offset);
        let future_ns = own_unix_ns.saturating_add(CLOCK_ERROR_NS_MAX);
        let question = StepQuestion { unix_ns, future_ns, first_stored };
        let steps = facts.producers.clock_steps();
        let last_readable = facts.log.readable().last_offset;
        let recorded = Span::new(steps.first_recorded().unwrap_or(last_readable), last_readable.next());
        match steps.find_after_start(question) {
            None if first_stored < recorded.first => {
                Handled::Query(ArchiveQuery::ClockStep { question, recorded })
            }
            step => Handled::Answer(answer_clock_step(step)),
        }
    }

    /// Finds the first stored event for this filter from `offset` on, or from `unix_ns` if that isn't zero. The answer also says which
    /// missing events the client would skip.
    pub fn handle_stored_question(&self, filter: Option<&str>, offset: Offset, unix_ns: u64) -> Handled {
        let rules = &self.archives.rules;
        let offset = offset.max(Offset(1));
        let log_start = self.log_start().offset;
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

    /// Where the stored events of this filter begin, and which missing events follow.
    pub fn find_all_stored(&self, filter: &str) -> Stored {
        let rules = &self.archives.rules;
        let log_start = self.log_start().offset;
        match rules.keeps_any_from(filter) < log_start {
            true => rules.find_stored(filter, Offset(1), log_start),
            false => Stored { first: log_start.max(Offset(1)), ..Stored::default() },
        }
    }

    pub fn describe_archive(&self, limited: Option<&LimitedClient>, facts: &Facts<'_>) -> ArchiveAnswer {
        let mut shown = ArchiveRules::clone(&self.archives.rules).with_newest_erasures();
        if let Some(client) = limited.filter(|client| !client.may_read_all()) {
            shown.rules.retain(|rule| client.may_see(rule));
            shown.stops.clear();
            // With the hashes in the erasures, the client could verify guessed keys of topics that it may not read.
            shown.erasures.clear();
        }
        let mut rules = Vec::new();
        shown.encode(&mut rules);
        let describe =
            |node| MemberArchive { node, report: self.report_of(node, facts).cloned().unwrap_or_default() };
        let retention = join_settings(facts);
        ArchiveAnswer::State {
            log_start: self.log_start().offset,
            retention_bytes: retention.bytes.unwrap_or(u64::MAX),
            retention_age_ns: retention.age_ns.unwrap_or(u64::MAX),
            members: facts.raft.membership().members().map(describe).collect(),
            rules,
        }
    }

    pub fn copy_rules(&self, position: u32) -> ArchiveAnswer {
        let mut all = Vec::new();
        self.archives.rules.encode(&mut all);
        let rest = all.get(position as usize..).unwrap_or_default();
        let bytes = rest[..rest.len().min(ENTRY_BYTES_MAX)].to_vec();
        ArchiveAnswer::Rules { index: self.archives.rules.index, is_last: bytes.len() == rest.len(), bytes }
    }
}
