//! `tercet topic erase` deletes events before their time, and reports whether their last copy is gone.
//!
//! Entries of the log never change. So the command adds an erasure to the cluster's rules: the archives drop the events, and the log
//! has them until it is trimmed. An erasure doesn't reach dead letters, rows of tables or waiting timers. A plain report of success
//! would therefore mislead, and the command has these steps:
//!
//! 1. It counts the events, and warns of their copies and of consumers that have not read them (`copies.rs`).
//! 2. With `--yes`, it stores the erasure. If a snapshot of the tables may have such an event, it also stores a note that the erasure
//!    is incomplete.
//! 3. It reports which members may still have a copy.
//!
//! Only `Target::erase` changes the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;

use super::copies::{
    EventsToErase, Retried, Target, find_consumers_before, list_all, list_names, warn_if_limited,
    warn_if_undecided,
};
use crate::archive::{Erased, incomplete};
use crate::base::ids::Offset;
use crate::base::units::{counted, days_text, size_text};
use crate::cli::args::connect::ClusterOptions;
use crate::cli::health::counter;
use crate::cli::terminal::exit::{FAILED, Failure};
use crate::cli::terminal::output;
use crate::client::{ArchiveChange, ArchiveReport, ArchiveState};
use crate::entry::{Erasure, Span, validate_topic};
use crate::metrics::names;
use crate::{Cluster, Error};

/// The longest wait for each answer about consumers and other copies. The erasure doesn't depend on them.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A retry must not bring an erased event back. But a user who erases a faulty import expects that a second import stores it again.
const STAY_DUPLICATES: &str =
    "To publish erased events again, use new ids and new sequences; otherwise they can count as duplicates";

#[derive(Args)]
#[command(
    after_help = "Each archive hides the events when its node gets the erasure. The log has them until it is trimmed. Without --yes, the command changes nothing. \
It shows the events, or whether their last copy is gone.\nBackups, rows of tables, dead letters and waiting timers stay; see docs/RETENTION.md."
)]
#[command(group = clap::ArgGroup::new("events").required(true))]
pub struct EraseOptions {
    /// One topic
    topic: String,
    /// Erase its events with this key
    #[arg(long, group = "events", allow_hyphen_values = true)]
    key: Option<OsString>,
    /// The same for a key in Base64
    #[arg(long, group = "events", value_name = "KEY", value_parser = parse_base64)]
    key_base64: Option<OsString>,
    /// Erase its event at this offset
    #[arg(long, group = "events")]
    offset: Option<u64>,
    /// Erase all its events. Later ones stay
    #[arg(long, group = "events")]
    all: bool,
    /// Confirm that this deletes events for ever
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub cluster: ClusterOptions,
}

fn parse_base64(text: &str) -> Result<OsString, String> {
    data_encoding::BASE64.decode(text.as_bytes()).map(OsString::from_vec).map_err(|error| error.to_string())
}

/// The consumers that an erasure affects, and the copies that it leaves. Each gives a warning.
#[derive(Default)]
struct Affected {
    /// The consumers that may not have read all erased events.
    unread_by: BTreeSet<String>,
    rows: Rows,
    /// The offsets of the dead letters that contain an erased event, by the letters' topics.
    dead_letters: BTreeMap<String, Vec<u64>>,
    /// The copies that `tercet consumer retry` has published.
    retried: Retried,
    /// The cluster's service has a snapshot, so its state may have data of the events.
    has_service: bool,
    /// If the user has named the offset of a timer: the offset of the event that this timer has published.
    fired_at: Option<u64>,
    /// If the row of a delayed event is unknown: the offsets of the rows of timers with the same body.
    similar_rows: Vec<u64>,
    /// The warning for a topic of timers or dead letters, whose events also exist in other topics.
    other_topics: Option<String>,
}

/// The current rows and waiting timers that contain an event to erase. The nodes write them into each further snapshot.
#[derive(Default)]
struct Rows {
    /// The names of the waiting timers.
    timers: Vec<String>,
    has_table_row: bool,
    /// A search has failed, so the command must assume that a row or a timer exists.
    has_search_failed: bool,
}

/// Returns the result of a search. If the search has failed, it warns and returns an empty result.
fn default_with_warning<T: Default>(what: &str, found: Result<T, Error>) -> T {
    found.unwrap_or_else(|error| {
        output::print_stderr(format_args!("warning: cannot find {what}: {error}"));
        T::default()
    })
}

fn quote(name: impl AsRef<str>) -> String {
    format!("'{}'", name.as_ref().escape_debug())
}

impl Rows {
    fn find(cluster: &Cluster, target: Target<'_>, to_erase: &EventsToErase) -> Self {
        let cluster = &cluster.clone().with_timeout(SEARCH_TIMEOUT.min(cluster.timeout));
        let timers = target.find_timers(cluster, to_erase);
        let has_table_row = target.has_table_row(cluster);
        Self {
            has_search_failed: timers.is_err() || has_table_row.is_err(),
            timers: default_with_warning("waiting timers with such an event", timers),
            has_table_row: default_with_warning("a table's row with such an event", has_table_row),
        }
    }

    const fn may_exist(&self) -> bool {
        self.has_table_row || self.has_search_failed || !self.timers.is_empty()
    }

    fn warn(&self) {
        if !self.timers.is_empty() {
            output::print_stderr(format_args!(
                "warning: these timers wait with such an event; use `tercet timer cancel`, and then erase again with --yes: {}",
                list_names(self.timers.iter().map(quote))
            ));
        }
        if self.has_table_row {
            output::print_stderr(
                "warning: this topic is a table, and such an event is still its row; use `tercet table delete`, and then erase again with --yes",
            );
        }
    }
}

impl Affected {
    fn find(cluster: &Cluster, target: Target<'_>, to_erase: &EventsToErase) -> Self {
        let cluster = &cluster.clone().with_timeout(SEARCH_TIMEOUT.min(cluster.timeout));
        let dead_letters = default_with_warning(
            "dead letters with such an event",
            target.find_dead_letters(cluster, to_erase),
        );
        Self {
            rows: Rows::find(cluster, target, to_erase),
            unread_by: default_with_warning(
                "the consumers of these events",
                to_erase.find_unread_by(cluster, target.topic),
            ),
            retried: default_with_warning(
                "retried copies of the event",
                target.find_retried(cluster, &dead_letters),
            ),
            dead_letters,
            fired_at: to_erase.fired_at,
            similar_rows: to_erase.similar_rows.clone(),
            other_topics: to_erase.explain_other_topics(target.topic),
            has_service: default_with_warning(
                "the cluster's service",
                cluster.leader_status().map(|status| counter(&status, names::SERVICE_SAVED_AT) > 0),
            ),
        }
    }

    /// An erasure takes all events up to its own place in the log, also those that were written after they were counted.
    fn add_late_events(
        &mut self,
        cluster: &Cluster,
        target: Target<'_>,
        late: Span,
        to_erase: &mut EventsToErase,
    ) {
        let what = "the events that were written while this command ran, which are erased too";
        let count = default_with_warning(what, target.count_late_events(cluster, late, to_erase));
        if count > 0 {
            output::print_stderr(format_args!(
                "warning: this also erases {} written while the command ran",
                counted(count, "event that was", "events that were")
            ));
            let unread_by =
                default_with_warning("their consumers", to_erase.find_unread_by(cluster, target.topic));
            let later = Self { unread_by: &unread_by - &self.unread_by, ..Self::default() };
            later.warn();
            self.unread_by.extend(unread_by);
        }
    }

    fn warn(&self) {
        if !self.unread_by.is_empty() {
            output::print_stderr(format_args!(
                "warning: a consumer that holds such an event can still make a dead letter of it, so erase again with --yes when it has \
                 passed the event. These consumers may not have read all of the events, and get no error for erased ones: {}",
                list_names(self.unread_by.iter().map(quote))
            ));
        }
        self.rows.warn();
        if let Some(offset) = self.fired_at {
            output::print_stderr(format_args!(
                "warning: this is the offset of a timer, which has published its event at offset {offset}; erase that offset too"
            ));
        }
        if !self.similar_rows.is_empty() {
            output::print_stderr(format_args!(
                "warning: a timer has published this event, but its row is not known. These rows have the same body, and stay until \
                 you erase them in 'tercet.later.TOPIC': offsets {}",
                list_all(&self.similar_rows)
            ));
        }
        for (topic, offsets) in &self.dead_letters {
            output::print_stderr(format_args!(
                "warning: {} has dead letters with such an event, which stay until you erase them there: offsets {}",
                quote(topic),
                list_names(offsets.iter().map(u64::to_string))
            ));
        }
        if let Some(warning) = &self.other_topics {
            output::print_stderr(format_args!("warning: {warning}"));
        }
        if self.has_service {
            output::print_stderr(
                "warning: the state of the cluster's service, and its snapshots, can have data of such an event; see docs/RETENTION.md",
            );
        }
        self.warn_of_retries();
    }

    fn warn_of_retries(&self) {
        if !self.retried.timer_rows.is_empty() {
            output::print_stderr(format_args!(
                "warning: `tercet consumer retry` has copied rows of timers, which can contain this event; check the offsets {} in \
                 the topic of its timers, which begins with tercet.later.",
                list_names(self.retried.timer_rows.iter().map(u64::to_string))
            ));
        }
        if !self.retried.untraced.is_empty() {
            output::print_stderr(format_args!(
                "warning: the event is not stored, so any later event from `tercet consumer retry` may be its copy; check the offsets {}",
                list_names(self.retried.untraced.iter().map(u64::to_string))
            ));
        }
        if !self.retried.copies.is_empty() {
            output::print_stderr(format_args!(
                "warning: `tercet consumer retry` has published copies of this event, or of one with equal contents. Check them, because they stay \
                 until you erase them: offsets {}",
                list_names(self.retried.copies.iter().map(u64::to_string))
            ));
        }
    }
}

impl Target<'_> {
    /// The cluster's stored erasure for this target. It covers the matching events before its offset `before`.
    fn find_erasure(&self, state: &ArchiveState) -> Option<Erasure> {
        let selector = self.erased.hash(self.topic).selector;
        let erasure = state.rules.erasures.iter().find(|erasure| erasure.selector == selector).copied();
        // An offset names one event. An erasure from before that event says nothing about it.
        erasure.filter(|erasure| !matches!(self.erased, Erased::Offset(offset) if offset >= erasure.before))
    }

    /// The row of an event that is named by its offset needs an erasure of its own, which release 0.4 has not made.
    fn is_timer_row_erased(&self, row: Offset, state: &ArchiveState) -> bool {
        match (self.erased, self.timer_table()) {
            (Erased::Offset(_), Some(table)) => {
                Target { topic: &table, erased: Erased::Offset(row) }.find_erasure(state).is_some()
            }
            _ => self.find_erasure(state).is_some_and(|erasure| row < erasure.before),
        }
    }

    /// Stores the erasure in the cluster, and returns the state afterwards. It can update `affected.rows` with a second search.
    fn erase(
        &self,
        cluster: &Cluster,
        to_erase: &EventsToErase,
        affected: &mut Affected,
    ) -> Result<ArchiveState, Error> {
        // The nodes find a timer's row by its key, but not by the offset of its event. This erasure comes first, so it ends first.
        if let Some(table) = self.timer_table().filter(|_| matches!(self.erased, Erased::Offset(_))) {
            for row in &to_erase.timer_rows {
                cluster.change_archive(ArchiveChange::erase(Erased::Offset(Offset(*row)).hash(&table)))?;
            }
        }
        let hash = self.erased.hash(self.topic);
        // Whether a snapshot of the tables may keep an erased event. If a row may exist, waiting for a snapshot would not help.
        let may_be_saved = affected.rows.may_exist() || !wait_for_snapshot(cluster)?;
        cluster.change_archive(ArchiveChange::erase(hash))?;
        if !affected.rows.may_exist() {
            // The erasure also takes a row or a timer that was written after the first search.
            affected.rows = Rows::find(cluster, *self, to_erase);
            affected.rows.warn();
        }

        // The note keeps later runs from reporting that the last copy is gone.
        let may_leave_copies = may_be_saved || !to_erase.similar_rows.is_empty() || affected.rows.may_exist();
        if may_leave_copies {
            // The note is stored as a further erasure, of a topic that has no events.
            cluster.change_archive(ArchiveChange::erase(incomplete::hash_note(hash.selector)))?;
        }
        cluster.archive_state()
    }

    /// Refuses to erase the offset of a waiting timer. Its event would get another offset, and retention soon deletes the only link between
    /// both offsets.
    fn refuse_waiting_timer(&self, rows: &Rows) -> Result<(), Failure> {
        let Erased::Offset(offset) = self.erased else { return Ok(()) };
        let Some(timer) = rows.timers.first() else { return Ok(()) };
        let what = format!(
            "offset {offset} is the timer '{}', whose event will get another offset; use `tercet timer cancel`, and then erase again",
            timer.escape_debug()
        );
        Err(Failure::new(FAILED, what))
    }
}

/// A running snapshot of the tables can have a row or a timer that is deleted by now. An erasure covers the whole snapshot only if the
/// snapshot has ended, and an event has followed it. This waits for both, and returns false after a timeout.
fn wait_for_snapshot(cluster: &Cluster) -> Result<bool, Error> {
    let started = Instant::now();
    while counter(&cluster.leader_status()?, names::TABLES_HAS_LATE_PARTS) > 0 {
        if started.elapsed() >= SEARCH_TIMEOUT {
            output::print_stderr(
                "warning: a snapshot of the tables can have a deleted row or timer with such an event. Erase again with --yes when \
                 that snapshot has ended, and any event has followed it",
            );
            return Ok(false);
        }
        std::thread::sleep(SNAPSHOT_CHECK_INTERVAL);
    }
    Ok(true)
}

pub fn run(cluster: &Cluster, options: &EraseOptions) -> Result<(), Failure> {
    let EraseOptions { topic, key, key_base64, offset, yes, .. } = options;
    validate_topic(topic)
        .map_err(|error| Failure::usage(format!("bad topic: {error}; name one topic, without '*'")))?;
    let key = key.as_ref().or(key_base64.as_ref()).map(|key| Erased::Key(key.as_bytes()));
    let erased = key.or(offset.map(|offset| Erased::Offset(Offset(offset)))).unwrap_or(Erased::All);
    let target = Target { topic, erased };

    let mut state = cluster.archive_state()?;
    if !state.is_log_trimmed() {
        let text = "the log is never trimmed, so it would keep these events; first set log.retention_age or log.retention_bytes";
        return Err(Failure::new(FAILED, text));
    }
    if !yes {
        warn_if_limited(cluster);
    }

    // Events before the end of an earlier erasure are not counted again.
    let earlier = target.find_erasure(&state);
    // Events from this offset on are written while the command runs, and the count can miss them.
    let counted_end = Offset(cluster.last_offset()?.unwrap_or(0) + 1);
    let mut to_erase = target.find_events(cluster, earlier.map_or(Offset::ZERO, |erasure| erasure.before))?;
    let mut affected = Affected::find(cluster, target, &to_erase);
    // Rows that are erased already are dropped only now, because the search for their dead letters and timers needs them.
    to_erase.timer_rows.retain(|row| !target.is_timer_row_erased(Offset(*row), &state));
    target.refuse_waiting_timer(&affected.rows)?;
    if let Some(earlier) = earlier {
        // The erased events may be hidden by now, so each consumer that is before the erasure counts.
        let end = offset.map_or(earlier.before, |offset| Offset(offset).next());
        affected.unread_by.extend(default_with_warning(
            "the consumers of these events",
            find_consumers_before(cluster, topic, end),
        ));
    }
    affected.warn();

    // Files can have copies that no reader gets, such as a snapshot with a timer that is cancelled by now.
    let may_have_copies = earlier.is_some() || !list_nodes_with_copies(&state, None).is_empty();
    if *yes && (to_erase.may_exist() || may_have_copies) {
        let erased = target.erase(cluster, &to_erase, &mut affected);
        state = erased.inspect_err(|error| warn_if_undecided(error, &to_erase.describe(topic)))?;
        let late =
            Span::new(counted_end, target.find_erasure(&state).map_or(counted_end, |erasure| erasure.before));
        affected.add_late_events(cluster, target, late, &mut to_erase);
    }

    // Without `--yes`, a first erasure is refused here. After an earlier erasure, the command reports its progress instead.
    match (earlier, to_erase.may_exist(), yes) {
        (_, true, true) => {
            output::print_stderr(format_args!("erasing {}. {STAY_DUPLICATES}", to_erase.describe(topic)));
        }
        (Some(_), false, true) => {
            output::print_stderr(format_args!(
                "'{topic}' has no further such event. If the first erasure found none either, check the topic, and its key or offset"
            ));
        }
        (None, true, false) => {
            let events = to_erase.describe(topic);
            return Err(Failure::usage(format!(
                "this deletes {events}, for ever; to do that, add --yes. {STAY_DUPLICATES}"
            )));
        }
        (None, false, true) if affected.rows.may_exist() => {
            let line = format!(
                "'{topic}' has no such event, but can have such a row or timer; remove that, and erase again"
            );
            return Err(Failure::new(FAILED, line));
        }
        (None, false, true) => {
            return Err(explain_no_event(topic, offset.is_some(), may_have_copies));
        }
        _ => {}
    }
    report(cluster, options, &state, target, &to_erase, &affected)
}

fn explain_no_event(topic: &str, has_offset: bool, may_have_copies: bool) -> Failure {
    let mut line = format!("'{topic}' has no such event; check the topic, and its key or offset");
    if has_offset {
        line += ". A delayed event has a later offset than its publisher has got";
    }
    if may_have_copies {
        line += ". If retention has deleted one, its last copies are being erased";
    }
    Failure::new(FAILED, line)
}

/// Whether a snapshot that follows this erasure can have one of its events.
fn is_incomplete(cluster: &Cluster, state: &ArchiveState, erasure: &Erasure) -> Result<bool, Error> {
    if incomplete::is_incomplete(&state.rules, erasure) {
        return Ok(true);
    }
    // Release 0.4 has stored no note. `unchecked` is the index of its last erasure.
    if erasure.since > state.rules.history_or_worst_case().unchecked {
        return Ok(false);
    }
    // Without a note, any finished or running snapshot of the tables may have an erased event.
    let status = cluster.leader_status()?;
    Ok(counter(&status, names::TABLES_SAVED_OFFSET) > 0 || counter(&status, names::TABLES_HAS_LATE_PARTS) > 0)
}

fn report(
    cluster: &Cluster,
    options: &EraseOptions,
    state: &ArchiveState,
    target: Target<'_>,
    to_erase: &EventsToErase,
    affected: &Affected,
) -> Result<(), Failure> {
    let topic = &options.topic;
    // Without `--yes`, counted events get here only if an earlier erasure exists, and doesn't cover them.
    let has_later_events = to_erase.may_exist() && !options.yes;
    let erasure = target.find_erasure(state);
    // An erasure by offset is incomplete while the row in which its event has waited as a timer is not erased.
    let has_earlier_row = has_later_events && options.offset.is_some() && !to_erase.timer_rows.is_empty();
    let is_incomplete =
        has_earlier_row || erasure.map_or(Ok(false), |erasure| is_incomplete(cluster, state, &erasure))?;
    // Snapshots are stored in the log, so each member has a copy of an event that a snapshot contains.
    let holders = match is_incomplete || affected.rows.may_exist() {
        true => Vec::from_iter(state.members.iter().map(|member| member.node.0)),
        false => list_nodes_with_copies(state, erasure),
    };
    if let Some(erasure) = erasure.filter(|_| holders.is_empty() && options.offset.is_none()) {
        note_later_deletions(&erasure, state);
    }

    if options.cluster.json {
        let to_ms = |unix_ns: u64| (to_erase.count > 0).then_some(unix_ns / 1_000_000);
        let letters = affected
            .dead_letters
            .iter()
            .map(|(topic, offsets)| json!({ "topic": topic, "offsets": offsets }));
        return Ok(output::print_json(&json!({
            "before_offset": erasure.map(|erasure| erasure.before.0),
            "is_gone": holders.is_empty(),
            "nodes_with_copies": holders,
            "has_later_events": has_later_events,
            "events": to_erase.count,
            "first_written_unix_ms": to_ms(to_erase.first_unix_ns),
            "last_written_unix_ms": to_ms(to_erase.last_unix_ns),
            "timer_rows": to_erase.timer_rows.len(),
            "unread_by": affected.unread_by,
            "waiting_timers": affected.rows.timers,
            "fired_offset": affected.fired_at,
            "dead_letters": Vec::from_iter(letters),
            "retried_offsets": affected.retried.copies,
            "has_table_row": affected.rows.has_table_row,
        }))?);
    }

    let mut line = match erasure {
        None if holders.is_empty() => format!("the cluster has no such event of '{topic}'"),
        None => format!(
            "readers get no such event of '{topic}', but if retention has deleted one, files of the nodes {holders:?} can still have \
             it. To make sure, add --yes"
        ),
        Some(Erasure { before, .. }) if is_incomplete || affected.rows.may_exist() => format!(
            "the events before offset {before} are being erased, but snapshots can have one as a row or a timer. When no such \
             row or timer is left, and any event has followed the last snapshot, repeat this command with --yes"
        ),
        Some(Erasure { before, .. }) if holders.is_empty() => format!(
            "the matching events before offset {before} are erased from all logs and archives. A backup or a removed node can still have a \
             copy, and so can each program or cluster that has read them"
        ),
        Some(erasure) => {
            let wait = explain_wait(state, &erasure, &holders);
            format!(
                "the events before offset {} are being erased, and readers may still get them. {wait}",
                erasure.before
            )
        }
    };
    if has_later_events {
        line += &format!(". Later events stay; --yes would also erase {}", to_erase.describe(topic));
    }
    Ok(output::print_stdout(format_args!("{line}\n"))?)
}

/// A key can have been used again, and the command sees only stored events.
fn note_later_deletions(erasure: &Erasure, state: &ArchiveState) {
    if state.log_start > erasure.before {
        output::print_stderr(format_args!(
            "note: the erasure ends before offset {}. If a later event matched, files can have it after its retention; then erase \
             again with --yes",
            erasure.before
        ));
    }
}

/// The members that may have a copy. A member that has not reported counts.
fn list_nodes_with_copies(state: &ArchiveState, erasure: Option<Erasure>) -> Vec<u16> {
    // A member has no copy if its log files begin after the erased events, and all its archive files reflect the erasure.
    let is_clean = |report: &ArchiveReport, erasure: &Erasure| {
        report.first_stored >= erasure.before && report.clean_index >= erasure.since
    };
    let holders = state.members.iter().filter(|member| match &erasure {
        Some(erasure) => !is_clean(&member.report, erasure),
        // Snapshots and recycled files can have an event that retention has deleted. Only its own erasure rules that out.
        None => state.log_start > Offset(1),
    });
    holders.map(|member| member.node.0).collect()
}

fn explain_wait(state: &ArchiveState, erasure: &Erasure, holders: &[u16]) -> String {
    let limits = [
        state
            .retention_age_ns
            .map(|age_ns| format!("within about {} of the erasure", days_text(age_ns.saturating_mul(3)))),
        state.retention_bytes.map(|bytes| format!("when it has grown by about {}", size_text(bytes))),
    ];
    let wait = if state.log_start < erasure.before {
        format!(
            "The log can have them until it is trimmed: {}. A node or a consumer that is behind can delay that, within the slack of the \
             retention",
            Vec::from_iter(limits.into_iter().flatten()).join(", or ")
        )
    } else {
        format!("The nodes {holders:?} have not reported yet that their copies are gone")
    };
    format!("{wait}. Run this command without --yes to see whether the last copy is gone")
}
