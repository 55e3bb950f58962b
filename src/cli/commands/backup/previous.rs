//! Previous backups that an update keeps.
//!
//! An update applies the cluster's rules for kept topics to the backup. After a mistaken `tercet topic keep --stop`, it would delete
//! the last copy of the kept events. So if anything but their age or an erasure removes events, the previous backup stays in a
//! subdirectory `previous-N`, until `--prune`.
//!
//! A backup that was made after a rule was shortened can still have events that this change removes later. The update that removes them
//! keeps that backup too, unless an older `previous-N` reaches these events, or `--prune` has accepted their removal.
//!
//! To decide, this file reads the stored events of the previous backup, and applies the rules of both backups to each event. It moves
//! and deletes whole previous backups, and writes the file `pruned`. Opening and comparing the backups writes nothing.
//!
//! A *previous backup* is either the backup that this update replaces, or a `previous-N` that an update has kept.
//!
//! A *stop* removes a rule, and a *shortening* lowers the time for which a rule keeps events. *Given-up* offsets are those whose loss
//! an operator has accepted with `--accept-loss`. An archive file is *of unknown origin* if it may come from another cluster or
//! history.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use super::files::{delete_backup, lock, move_durably};
use crate::archive::{ARCHIVE_NAME, FileName, KeepFilter, Marks};
use crate::base::ids::{GroupId, LogIndex, Offset};
use crate::cli::terminal::exit::{FAILED, Failure};
use crate::cli::terminal::output::print_stderr;
use crate::entry::{ArchiveRules, Erasure, STOPS_MAX, Stop};
use crate::log::layout::{IDENTITY_NAME, group_dir};
use crate::log::{self, Disk, LogError, RealDisk};
use crate::node::{
    ArchiveNeeds, EventSummary, KeptEvent, NodeFailure, find_shortened, first_kept_offset, list_names,
    log_options, read_first_stored, visit_stored,
};

const PREFIX: &str = "previous-";
/// This file has the backup's last index at the last `--prune` that has deleted something.
const PRUNED_NAME: &str = "pruned";
/// This machine's clock can be behind the leader's. So an event counts as expired this fraction (1/16) of its rule's age early.
const AGE_TOLERANCE_PARTS: u64 = 16;

/// The rules under which the archive of a backup is complete.
fn read_rules(dir: &Path) -> Result<Arc<ArchiveRules>, NodeFailure> {
    let has_archive =
        RealDisk.exists(&group_dir(dir, GroupId(0)).join(ARCHIVE_NAME)).map_err(LogError::from)?;
    match ArchiveNeeds::default().open(RealDisk, dir)? {
        Some(archive) => Ok(Arc::clone(archive.rules())),
        None if has_archive => Err(NodeFailure::Damaged(format!("{} has lost its rules", dir.display()))),
        None => Ok(Arc::default()),
    }
}

/// The rules of the newest previous backup whose rules are older than `rules`.
fn find_earlier_rules(dir: &Path, rules: &ArchiveRules) -> Option<Arc<ArchiveRules>> {
    let paths = list_numbers(dir).ok()?.into_iter().map(|number| dir.join(format!("{PREFIX}{number}")));
    paths.filter_map(|path| read_rules(&path).ok()).rfind(|earlier| earlier.index < rules.index)
}

/// The stops and shortenings that can remove events of a previous backup, although they happened before it was made.
/// `old` are the rules of that backup.
///
/// Release 0.4 records no stops, and later releases record only the latest stops. So this also compares all earlier rules that it
/// finds.
fn find_known_changes(previous: &Path, old: &ArchiveRules) -> Vec<Stop> {
    let mut changes = Vec::new();
    let mut before = previous.parent().and_then(|dir| find_earlier_rules(dir, old)).unwrap_or_default();
    let mut compare = |next: Arc<ArchiveRules>| {
        if next.index > before.index {
            let to_stop = |pattern: &str| Stop { pattern: pattern.to_owned(), index: next.index };
            changes.extend(find_shortened(&before, &next).into_iter().map(to_stop));
            before = next;
        }
    };
    let mut log_start = None;
    // If the log is damaged, the entries before the damage still count. The update replaces that log, and warns of the damage.
    let _ = log::read_entries(&RealDisk, previous, &log_options(), &mut |entry, _| {
        log_start.get_or_insert(entry.header().index);
        entry.configuration().into_iter().for_each(|configuration| compare(configuration.archive));
    });
    compare(Arc::new(old.clone()));
    // A full list may have dropped older stops. Their patterns are unknown, so they count as one stop for all topics.
    let has_dropped_stops = old.stops.len() == STOPS_MAX;
    let dropped = old
        .history
        .filter(|_| has_dropped_stops)
        .map(|it| Stop { pattern: "*".to_owned(), index: it.stopped });
    changes.extend(old.stops.iter().cloned().chain(dropped).filter(|stop| Some(stop.index) > log_start));
    changes
}

fn read_last_index(dir: &Path) -> Result<LogIndex, NodeFailure> {
    let last = log::read_last_entry(&RealDisk, dir, &log_options())?.id;
    Ok(last.index)
}

/// The last index of the newest previous backup in `dir`. Zero: there is no previous backup, or the newest is unreadable.
fn read_end_of_previous(dir: &Path) -> LogIndex {
    let newest = list_numbers(dir).ok().and_then(|mut numbers| numbers.pop());
    newest.and_then(|number| read_last_index(&dir.join(format!("{PREFIX}{number}"))).ok()).unwrap_or_default()
}

/// The index up to which the user has accepted the changes of the rules, with `--prune`. Zero: no such index is recorded.
fn read_pruned_index(dir: &Path) -> LogIndex {
    let text = fs::read_to_string(dir.join(PRUNED_NAME)).unwrap_or_default();
    LogIndex(text.trim().parse().unwrap_or(0))
}

/// The events that the rules of a new backup remove from a previous backup, apart from erasures.
struct Removals {
    /// A rule was stopped or shortened, even if a later change has restored the rule's earlier age.
    was_shortened: bool,
    /// The patterns of the stopped or shortened rules, as far as they are known.
    shortened: BTreeSet<String>,
    /// The removed events. They can include events that have only reached their age.
    events: EventSummary,
    /// Some of the events were given up, or the previous rules would still keep them. If the rules don't record their past changes,
    /// only such events show a shortening.
    has_lost_events: bool,
    /// The index of the last removed event that precedes a stop or shortening in the previous backup's own rules. Zero: there is no
    /// such event.
    last_before_change: LogIndex,
}

impl Removals {
    fn find(previous: &Path, new: &ArchiveRules) -> Result<Self, NodeFailure> {
        let old = read_rules(previous)?;
        // The log of the previous backup can have the events of a rule that was added and stopped since.
        let stopped =
            new.stops.iter().filter(|stop| stop.index > old.index).map(|stop| stop.pattern.as_str());
        let shortened: BTreeSet<_> =
            find_shortened(&old, new).into_iter().chain(stopped).map(str::to_owned).collect();
        let was_shortened = new.was_shortened_after(old.index) || !shortened.is_empty();
        let mut removals = Self {
            was_shortened,
            shortened,
            events: EventSummary::default(),
            has_lost_events: false,
            last_before_change: LogIndex::ZERO,
        };

        // Collect the changes that can remove events: given-up offsets, rules that now keep from a later offset, added rules and stops.
        let new_losses: Vec<_> =
            new.lost.iter().flat_map(|lost| lost.without(old.lost.iter().copied())).collect();
        let raised = old.rules.iter().filter_map(|rule| {
            Some(first_kept_offset(new, &rule.pattern)).filter(|first| *first > rule.keeping.first_offset)
        });
        // These rules have kept events that are only in the log of the previous backup.
        let added = Vec::from_iter(new.rules.iter().filter(|rule| rule.keeping.since > old.index));
        let mut stops =
            if old.index > LogIndex::ZERO { find_known_changes(previous, &old) } else { Vec::new() };
        let last_shortening = old.history.map_or(LogIndex::ZERO, |history| history.shortened);
        // This is the last stop or shortening before the previous backup was made, so it is computed before the new stops are added.
        let changed_at = stops.iter().map(|stop| stop.index).fold(last_shortening, LogIndex::max);
        stops.extend(new.stops.iter().filter(|stop| stop.index > old.index).cloned());
        // Whether a rule that `old` doesn't list may have kept the event: an added rule, or a rule that was stopped after the event.
        let was_kept_later = |topic: &str, index: LogIndex| {
            added.iter().any(|rule| rule.matches(topic))
                || stops.iter().any(|stop| index < stop.index && stop.matches(topic))
        };

        // These changes remove no event from `end` on, so the backup is read only up to there.
        let ends = raised.chain(added.iter().map(|rule| rule.keeping.first_offset));
        let ends = ends.chain(stops.iter().map(|stop| first_kept_offset(new, &stop.pattern)));
        let Some(end) = ends.chain(new_losses.iter().map(|lost| lost.next)).max() else {
            return Ok(removals);
        };

        let now_ns = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
        let is_given_up = |offset: Offset| new_losses.iter().any(|lost| lost.contains(offset));
        // Whether the old rules would still keep the event. Then its age doesn't explain its removal.
        let is_young = |kept: &KeptEvent<'_>| {
            let age_ns = old.effective_age_ns(kept.event.topic).unwrap_or(0);
            now_ns.saturating_sub(kept.written_unix_ns) < age_ns - age_ns / AGE_TOLERANCE_PARTS
        };
        let mut old_keep_filter = KeepFilter::new(Arc::clone(&old));
        visit_stored(&RealDisk, previous, &old, end, |stored| {
            let KeptEvent { offset, event, .. } = stored;
            let is_removed = *offset < new.keeps_topic_from(event.topic) || is_given_up(*offset);
            // `LogIndex::ZERO` says that no erasure was checked yet, so the filter applies all erasures.
            let was_kept = old_keep_filter.keeps(*offset, event, LogIndex::ZERO)
                || (was_kept_later(event.topic, stored.index) && !old_keep_filter.is_erased(*offset, event));
            if is_removed && was_kept {
                removals.events.add(stored);
                if stored.index < changed_at {
                    removals.last_before_change = stored.index;
                }
                removals.has_lost_events =
                    removals.has_lost_events || is_given_up(*offset) || is_young(stored);
            }
        })?;
        Ok(removals)
    }
}

/// Whether the backup in `dir` has archive files of unknown origin that the previous backup lacks. These files can have wrong events at
/// offsets where the previous backup has the right events.
fn has_new_unknown_files(previous: &Path, dir: &Path) -> bool {
    let list = |dir| Marks::new(&RealDisk, &group_dir(dir, GroupId(0))).find_unmarked();
    // After an error the answer is true, so that the previous backup stays.
    let Ok(old) = list(previous) else { return true };
    let Ok(new) = list(dir) else { return true };
    // The block directory inside an archive file has the checksums of all blocks, so its checksum changes with the events.
    let to_content = |file: &FileName| (file.header.span(), file.header.directory_crc);
    let known = BTreeSet::from_iter(old.iter().map(to_content));
    new.iter().any(|file| !known.contains(&to_content(file)))
}

/// Whether the backup in `dir` lacks events of `previous`, or will lack them, for another reason than their age or an erasure. If an
/// earlier `--prune` has accepted the removal, this prints the events and returns false.
pub(super) fn must_keep(previous: &Path, dir: &Path) -> bool {
    // If damage hides the answer, the previous backup stays. The warning then names the damage.
    let Ok(removals) = read_rules(dir).and_then(|rules| Removals::find(previous, &rules)) else {
        return true;
    };
    if removals.was_shortened || removals.has_lost_events || has_new_unknown_files(previous, dir) {
        return true;
    }

    // The remaining removals come from an earlier change. The newest `previous-N` may have these events already.
    if removals.last_before_change <= read_end_of_previous(dir) {
        return false;
    }
    let is_accepted = removals.last_before_change <= read_pruned_index(dir);
    if is_accepted {
        print_stderr(format_args!("the current rules don't keep {}", removals.events));
    }
    !is_accepted
}

/// The erased events that `previous` has, and that the new backup in `dir` lacks.
fn find_erased(previous: &Path, dir: &Path) -> Result<EventSummary, NodeFailure> {
    let old = read_rules(previous)?;
    let new = read_rules(dir)?;
    let mut erased = EventSummary::default();
    if new.erasures.is_empty() {
        return Ok(erased);
    }
    // A log has all its events, whether they are erased or not.
    let old_log_start = read_first_stored(&RealDisk, previous)?;
    let new_log_start = read_first_stored(&RealDisk, dir)?;
    // The previous backup can have an erased event if the erasure is newer than its rules, or if the event is in its log.
    let may_match = |erasure: &&Erasure| erasure.since > old.index || erasure.before > old_log_start;
    if let Some(end) = new.erasures.iter().filter(may_match).map(|erasure| erasure.before).max() {
        let keep_filter = KeepFilter::new(new);
        visit_stored(&RealDisk, previous, &old, end.min(new_log_start), |stored| {
            if keep_filter.is_erased(stored.offset, &stored.event) {
                erased.add(stored);
            }
        })?;
    }
    Ok(erased)
}

/// Shows the erased events whose last copy goes with the previous backup.
pub(super) fn show_erased(previous: &Path, dir: &Path) {
    match find_erased(previous, dir) {
        Ok(erased) if erased.is_empty() => {}
        Ok(erased) => print_stderr(format_args!("erasing from the backup {erased}")),
        Err(error) => {
            print_stderr(format_args!("warning: cannot count the erased events of the old backup: {error}"))
        }
    }
}

/// The numbers of the previous backups in `dir`, in order.
fn list_numbers(dir: &Path) -> io::Result<Vec<u32>> {
    let names = RealDisk.list(dir).map_err(|error| io::Error::other(error.to_string()))?;
    let parse = |name: &String| {
        let number: u32 = name.strip_prefix(PREFIX)?.parse().ok()?;
        (*name == format!("{PREFIX}{number}")).then_some(number)
    };
    let mut numbers: Vec<_> = names.iter().filter_map(parse).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Whether this is the name of a previous backup.
pub(super) fn is_name(name: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|digits| digits.parse::<u32>().is_ok())
}

/// Renames the backup `previous` to `previous-N` in `dir`, with the next number.
pub(super) fn keep(previous: &Path, dir: &Path) -> io::Result<()> {
    let number = list_numbers(dir)?.last().map_or(1, |last| last.saturating_add(1));
    move_durably(previous, &dir.join(format!("{PREFIX}{number}")))
}

/// Says what only this previous backup keeps.
fn describe(previous: &Path, rules: &ArchiveRules) -> String {
    let removals = match Removals::find(previous, rules) {
        Ok(removals) => removals,
        Err(error) => return format!("Its events can't be compared with the rules: {error}"),
    };
    let events = match removals.events.is_empty() {
        true if removals.shortened.is_empty() && !removals.was_shortened => {
            "The rules still keep all its kept events".to_owned()
        }
        true => "So far, that has deleted none of its kept events".to_owned(),
        false => format!("That backup has events that the cluster's rules don't keep: {}", removals.events),
    };
    match removals.shortened.is_empty() {
        true if removals.was_shortened => {
            format!(
                "A rule was stopped or shortened since that backup, or release 0.4 has not recorded what changed. {events}"
            )
        }
        true => events,
        false => {
            let patterns = list_names(removals.shortened.iter().map(String::as_str));
            format!("A rule for {patterns} was stopped or shortened since that backup. {events}")
        }
    }
}

/// Like [`describe`], with the erased events whose last copy is in the previous backup.
fn describe_with_erased(previous: &Path, dir: &Path, rules: &ArchiveRules) -> String {
    let erased = match find_erased(previous, dir) {
        Ok(erased) if erased.is_empty() => String::new(),
        Ok(erased) => format!(". It has the last copy of erased events: {erased}"),
        Err(error) => format!(". Its erased events can't be counted: {error}"),
    };
    let origin = if has_new_unknown_files(previous, dir) {
        "The update has events of unknown origin, which may differ from its own. "
    } else {
        ""
    };
    format!("{origin}{}{erased}", describe(previous, rules))
}

/// Warns of each previous backup in `dir`, and returns the whole backups that stay. With `prunes`, it deletes all previous backups instead,
/// and writes the file `pruned`.
pub(super) fn review(dir: &Path, prunes: bool) -> Result<Vec<PathBuf>, Failure> {
    let explain = |error: io::Error| {
        Failure::new(
            FAILED,
            format!("{} is updated, but its previous backups remain: {error}", dir.display()),
        )
    };
    let rules = read_rules(dir)?;
    let mut kept = Vec::new();
    for number in list_numbers(dir).map_err(explain)? {
        let previous = dir.join(format!("{PREFIX}{number}"));
        // A killed `--prune` leaves a directory without an identity file.
        if !previous.join(IDENTITY_NAME).try_exists().map_err(explain)? && !prunes {
            print_stderr(format_args!(
                "warning: {} is no whole backup, but can hold erased events. To delete it, add --prune",
                previous.display()
            ));
            continue;
        }
        let contents = describe_with_erased(&previous, dir, &rules);
        if prunes {
            // This fails without waiting if a restore is reading the backup. NFS can't delete an open file, so the lock ends at once.
            drop(lock(&previous)?);
            delete_backup(&previous).map_err(explain)?;
            print_stderr(format_args!("deleted the previous backup {}. {contents}", previous.display()));
            fs::write(dir.join(PRUNED_NAME), format!("{}\n", read_last_index(dir)?)).map_err(explain)?;
        } else {
            print_stderr(format_args!(
                "warning: the previous backup stays in {}. {contents}. It can also hold erased events. To delete that backup, add --prune",
                previous.display()
            ));
            kept.push(previous);
        }
    }
    Ok(kept)
}
