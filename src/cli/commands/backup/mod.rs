//! `tercet backup` copies a running cluster. `tercet restore` makes the data directory of a new cluster from such a copy.
//!
//! Copying the files of a node would need a stopped node, which may be behind. So a backup reads committed entries through a client
//! connection, and writes them into a data directory that belongs to no node. `tercet log` reads a backup like any other data
//! directory.
//!
//! Retention continues during the copy. If the log is trimmed, the backup also needs a checkpoint, the topic lists of the deleted
//! events, and the archive. If retention overtakes the copy, the command deletes the copy and starts again.
//!
//! `crate::node::restore` does the work of a restore; this file checks the arguments and prints the warnings. Both commands change only
//! local files.

mod archive;
mod files;
mod history;
mod owner;
mod previous;
mod update;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use serde_json::json;

use self::history::HistoryCheck;
use self::update::OldBackup;
use crate::Cluster;
use crate::base::ids::{LogIndex, Offset};
use crate::base::units::counted;
use crate::cli::args::connect::{self, TlsOptions};
use crate::cli::args::node::{NodeOptions, check_new_dir, explain_bad_dir_name};
use crate::cli::args::parse_timeout;
use crate::cli::events::place::parse_time;
use crate::cli::health::checksum_text;
use crate::cli::local::origins::warn_of_copied_files;
use crate::cli::terminal::exit::{FAILED, Failure, Outcome, UNAVAILABLE};
use crate::cli::terminal::interrupt::{GRACE, Interrupt};
use crate::cli::terminal::output;
use crate::client::LogSource;
use crate::config::Settings;
use crate::entry::{DEAD_LETTERS_PATTERN, Entry, is_keep_pattern};
use crate::log::{Checkpoint, RealDisk};
use crate::node::{
    ArchiveNeeds, ArchivePolicy, LogCopy, Restored, Until, add_deleted_topics, find_backup, remove_copy,
    restore,
};

#[derive(Args)]
pub struct BackupOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// New or empty directory for the copy
    #[arg(long, required_unless_present_any = ["update", "prune"])]
    pub output: Option<PathBuf>,
    /// Replace the backup in this directory. Of the archive, it copies only what is new. The old backup stays valid until then
    #[arg(long, value_name = "DIR", conflicts_with = "output")]
    pub update: Option<PathBuf>,
    /// After the update, delete the previous backups in DIR. An update keeps one if a rule for kept topics was stopped or shortened
    #[arg(long, requires = "update", conflicts_with = "output")]
    pub prune: bool,
    /// Give up if no node answers for this long
    #[arg(long, default_value = "30s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub struct RestoreOptions {
    /// Directory of the backup. If a majority of the nodes is lost: the data directory of a stopped node or standby node
    #[arg(long)]
    pub input: PathBuf,
    /// End the log with the entry of this offset, or with the last one up to this time. `tercet log verify` prints the oldest possible point
    #[arg(long, value_name = "OFFSET|TIME", allow_hyphen_values = true, value_parser = parse_until)]
    pub until: Option<Until>,
    /// End the log with the entry that has this index
    #[arg(long, value_name = "INDEX", conflicts_with = "until")]
    pub until_index: Option<u64>,
    /// Use the rules for kept topics, and the erasures, of the point where the log ends. Events that were erased later come back.
    /// Default: the newest ones of the input
    #[arg(long)]
    pub rules_at_point: bool,
    /// Keep these topics for ever, from the new cluster's start on. Use it for each rule that has changed since the backup. Can be repeated
    #[arg(long, value_name = "PATTERN", value_parser = parse_keep_pattern)]
    pub keep: Vec<String>,
    #[command(flatten)]
    pub node: NodeOptions,
    /// DANGER: gives up the kept events that the archive of the input lacks. Use only if no other copy has them
    #[arg(long)]
    pub accept_loss: bool,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

fn parse_until(text: &str) -> Result<Until, String> {
    match text.parse() {
        Ok(offset) => Ok(Until::Offset(Offset(offset))),
        Err(_) => parse_time(text).map(Until::Time).map_err(|advice| {
            advice.unwrap_or_else(|| {
                "use an offset, or a time such as 2026-12-17T06:00:00Z or @1797487200".to_owned()
            })
        }),
    }
}

fn parse_keep_pattern(text: &str) -> Result<String, String> {
    let advice = || format!("use a topic, a prefix that ends in '*', or '{DEAD_LETTERS_PATTERN}'");
    is_keep_pattern(text).then(|| text.to_owned()).ok_or_else(advice)
}

/// Each restore prints this text. An offset doesn't name its cluster, so no later request can get such a warning.
const CAUTION: &str = "offsets, row versions and fencing tokens will be used again, and erased events can return. If `tercet topic \
    keep` or a Kafka client has changed a rule since the backup, the restore needs --keep, or events can be deleted. Before you start \
    the nodes, read 'After a restore' in docs/playbooks/back-up-and-restore.md";

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// If retention overtakes the copy, the backup starts again. It makes this many attempts, and further attempts until the timeout.
const ATTEMPTS_MIN: usize = 3;
const CHECKPOINT_ATTEMPTS_MAX: usize = 20;
const CHECKPOINT_PAUSE: Duration = Duration::from_millis(250);
/// The timeout for the status and the topic lists of single nodes. It is short, because the backup doesn't need each node's answer.
const LISTS_TIMEOUT: Duration = Duration::from_secs(1);

struct Copied {
    last: Entry,
    /// The size of the entries and archived events that the nodes have sent.
    bytes: u64,
}

#[derive(Clone, Copy)]
struct Destination<'a> {
    /// The directory of the new copy.
    dir: &'a Path,
    /// The backup that the new copy will replace.
    old: Option<&'a OldBackup>,
}

pub fn run_backup(options: &BackupOptions) -> Outcome {
    let dir = options.output.as_ref().or(options.update.as_ref()).expect("one is required");
    check_new_dir(dir)?;
    update::check_unowned(dir)?;
    // `open` locks the old backup, and finishes or reverts a killed update.
    let old = options.update.as_deref().map(OldBackup::open).transpose()?;
    let destination =
        Destination { dir: old.as_ref().map_or(dir.as_path(), OldBackup::new_dir), old: old.as_ref() };
    let interrupt = Interrupt::install(GRACE)?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet backup", options.timeout)?;
    let mut source = cluster.log_source()?;

    let started = Instant::now();
    for _ in (0..).take_while(|attempt| *attempt < ATTEMPTS_MIN || started.elapsed() < options.timeout) {
        if let Some(copied) = copy_log(&cluster, &mut source, destination, &interrupt)? {
            let mut previous = Vec::new();
            if let Some(old) = &old {
                old.replace()?;
                // With `--prune`, `review` deletes the previous backups.
                previous = previous::review(dir, options.prune)?;
            }
            warn_of_copied_files(dir);
            return report(options, dir, &copied, &previous);
        }
        output::print_stderr("retention has deleted entries that were not copied yet; starting again");
    }
    let what =
        "retention deletes the log faster than it is copied; raise log.retention_bytes or log.retention_age";
    Err(Failure::new(FAILED, what))
}

/// Copies the log up to the current commit index. `None`: retention was faster. Leaves no incomplete copy.
fn copy_log(
    cluster: &Cluster,
    source: &mut LogSource,
    destination: Destination<'_>,
    interrupt: &Interrupt,
) -> Result<Option<Copied>, Failure> {
    let Destination { dir, old } = destination;
    assert!(
        old.is_none_or(|old| dir == old.new_dir()),
        "an update must write to its own subdirectory, because a failed copy is deleted"
    );

    let mut end = source.commit_index()?;
    // The answer has at least one entry. If the log is trimmed, the answer begins at the log's start.
    let entries = source.read_log(LogIndex(1))?;
    let mut checkpoint = None;
    if entries[0].index() > LogIndex(1) {
        let read = read_checkpoint(source, entries[0].index())?;
        // The copy must reach the checkpoint. It must also include the service's snapshot that has allowed the trim, so the commit
        // index is read again.
        end = source.commit_index()?.max(read.id.index);
        checkpoint = Some(read);
    }

    let cluster_id = source.cluster_id().expect("a node has answered");
    let first_offset = entries[0].header().base_offset;
    let topics = read_deleted_topics(cluster, first_offset);
    // `needs` collects the rules for kept topics and the log's start, which decide what the archive must contain.
    let mut needs = ArchiveNeeds::new(checkpoint.as_slice());

    // An update must come from the cluster of the old backup, and continue its history.
    let identity = old.map(|old| old.check_cluster(cluster_id)).transpose()?;
    let mut history = old.map(|old| old.begin_history_check(end)).transpose()?;
    if let (Some(history), Some(checkpoint)) = (&mut history, &checkpoint) {
        history.compare_terms(&entries[0], checkpoint);
    }

    let mut copy = match identity {
        Some(identity) => LogCopy::create_like(RealDisk, dir, identity, &entries[0], checkpoint)?,
        None => LogCopy::create(RealDisk, dir, cluster_id, &entries[0], checkpoint)?,
    };

    // These steps are in a closure, so that each failure reaches the removal of the incomplete copy.
    let complete = || {
        add_deleted_topics(dir, &entries[0], &topics)?;
        let append = |entry: &Entry| {
            history.iter_mut().try_for_each(|history| history.check_entry(entry))?;
            needs.note(&entry.view());
            Ok(copy.append(entry.clone())?)
        };
        let Some(mut copied) = copy_entries(append, entries, end, source, interrupt)? else {
            return Ok(None);
        };
        copied.bytes += archive::copy(cluster, &mut needs, destination, history.as_ref(), source, interrupt)?;
        history.iter().try_for_each(HistoryCheck::conclude)?;
        copy.finish()?;
        warn_of_longer_logs(cluster, first_offset, end);
        warn_of_missing_lists(cluster, topics.first().map_or(first_offset, |(offset, _)| *offset));
        Ok(Some(copied))
    };
    let copied = complete();
    if !matches!(copied, Ok(Some(_))) {
        remove_copy(dir)?;
    }
    copied
}

/// The log of a node that has joined recently can begin later than the others.
fn warn_of_longer_logs(cluster: &Cluster, first_offset: Offset, end: LogIndex) {
    if first_offset <= Offset(1) {
        return;
    }
    let answers = cluster.clone().with_timeout(LISTS_TIMEOUT).status_by_name().unwrap_or_default();
    let starts = answers.into_iter().filter_map(|(server, status)| {
        // A node that is behind may not have applied the last trim.
        let status = status.ok().filter(|status| status.commit_index >= end.0)?;
        Some((status.first_offset?, server))
    });
    if let Some((offset, server)) = starts.min().filter(|(offset, _)| *offset < first_offset.0) {
        output::print_stderr(format_args!(
            "warning: the copied log begins at offset {first_offset}, but that of {server} at {offset}; for the earlier events, \
             run the command again with --servers {server}"
        ));
    }
}

/// Warns if a consumer's position is before `first_known`, where the backup's topic lists begin. After a restore, no node could tell
/// whether the deleted events had topics of that consumer.
fn warn_of_missing_lists(cluster: &Cluster, first_known: Offset) {
    if first_known <= Offset(1) {
        return;
    }
    let affected = match cluster.consumers() {
        Ok(consumers) => consumers
            .into_iter()
            .find(|consumer| consumer.deleted_unread > 0 && consumer.position < Some(first_known.0))
            .map(|consumer| format!("consumer '{}' needs", consumer.name.escape_debug())),
        Err(_) => Some("consumers can need".to_owned()),
    };
    if let Some(affected) = affected {
        output::print_stderr(format_args!(
            "warning: no node that answered has the topic lists before offset {first_known}, so {affected} a reset after a restore; \
             list the oldest node in --servers"
        ));
    }
}

/// Reads the topic lists of the events before `end`, each with its first offset. With these lists, a consumer of a rare topic continues
/// after a restore. Errors are ignored, because `warn_of_missing_lists` reports their effect.
fn read_deleted_topics(cluster: &Cluster, end: Offset) -> Vec<(Offset, Vec<u8>)> {
    let start = |parts: &[(Offset, Vec<u8>)]| parts.first().map_or(end, |(offset, _)| *offset);
    // A node that has joined later can lack older lists. So the answer that begins earliest is used.
    let single = cluster.servers.iter().map(|server| {
        let mut single = cluster.clone().with_timeout(LISTS_TIMEOUT);
        single.servers = vec![server.clone()];
        single
    });
    let mut best = Vec::new();
    for cluster in std::iter::once(cluster.clone()).chain(single) {
        if start(&best) > Offset(1)
            && let Ok(parts) = cluster.read_deleted_topics(end)
            && start(&parts) < start(&best)
        {
            best = parts;
        }
    }
    best
}

/// Passes `entries`, and all later entries up to `end`, to `append`. `None`: retention has deleted the next entry.
fn copy_entries(
    mut append: impl FnMut(&Entry) -> Result<(), Failure>,
    mut entries: Vec<Entry>,
    end: LogIndex,
    source: &mut LogSource,
    interrupt: &Interrupt,
) -> Result<Option<Copied>, Failure> {
    let mut next = entries[0].index();
    let mut bytes = 0;
    let mut reported = Instant::now();
    loop {
        for entry in entries {
            if entry.index() != next {
                return Ok(None);
            }
            bytes += entry.len_bytes() as u64;
            append(&entry)?;
            if next == end {
                return Ok(Some(Copied { last: entry, bytes }));
            }
            next = next.next();
        }
        interrupt.check()?;
        if reported.elapsed() >= PROGRESS_INTERVAL {
            reported = Instant::now();
            output::print_stderr(format_args!("copied up to index {} of {end}", next.prev()));
        }
        entries = source.read_log(next)?;
    }
}

fn report(options: &BackupOptions, dir: &Path, copied: &Copied, previous: &[PathBuf]) -> Outcome {
    let index = copied.last.index();
    let last_offset = copied.last.header().next_offset().prev();
    if options.json {
        output::print_json(&json!({
            "commit_index": index.0,
            "last_offset": last_offset.0,
            "log_checksum": checksum_text(copied.last.chain()),
            "bytes": copied.bytes,
            "previous_backups": Vec::from_iter(previous.iter().map(|dir| dir.display().to_string())),
        }))?;
    } else {
        output::print_stdout(format_args!(
            "copied the log up to index {index} (offset {last_offset}) to {}\n",
            dir.display()
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads a checkpoint that leaves no gap before the log, which starts at `first`.
fn read_checkpoint(source: &mut LogSource, first: LogIndex) -> Result<Checkpoint, Failure> {
    for _ in 0..CHECKPOINT_ATTEMPTS_MAX {
        match Checkpoint::decode(&source.read_checkpoint()?) {
            Ok(checkpoint) if checkpoint.id.index.next() >= first => return Ok(checkpoint),
            // The checkpoint comes from a node that is behind. Or a node has failed, so the parts come from different nodes.
            _ => std::thread::sleep(CHECKPOINT_PAUSE),
        }
    }
    Err(Failure::new(UNAVAILABLE, "no node sent a state that reaches the log; try again"))
}

pub fn run_restore(options: &RestoreOptions) -> Outcome {
    let settings = crate::cli::args::node::settings(&options.node)?;
    check_new_dir(&settings.data_dir)?;
    update::check_unowned(&settings.data_dir)?;
    let index = options.until_index.map(|index| Until::Index(LogIndex(index)));
    let until = options.until.or(index).unwrap_or(Until::End);
    let policy = ArchivePolicy {
        accepts_loss: options.accept_loss,
        uses_rules_at_point: options.rules_at_point,
        kept_patterns: options.keep.iter().cloned().collect(),
    };
    if let Some(mistake) = explain_bad_dir_name(&options.input).filter(|_| !options.input.exists()) {
        return Err(Failure::usage(mistake));
    }

    // The restore creates these directories, so they must be listed first.
    let new_parents = owner::list_missing_parents(&settings.data_dir);
    let restored = restore(&settings, &options.input, until, policy)?;
    owner::copy_owner(&find_backup(&options.input), &options.node.config, &settings.data_dir, &new_parents)?;

    let warnings = [
        explain_uncommitted(&restored, until, &options.input),
        explain_unexpected_end(&restored, until, &options.input),
        explain_damage(&restored, &options.input),
    ];
    for warning in warnings.iter().flatten().chain(&restored.archive_warnings) {
        output::print_stderr(format_args!("warning: {warning}"));
    }
    if restored.has_later_rules && restored.is_from_node && settings.nodes.len() > 1 {
        output::print_stderr(format_args!(
            "warning: {} has erasures or rules for kept topics from after that point. A directory without them gives another cluster \
             id. If the ids differ, copy the directory with the newest log to all machines, and restore from it",
            options.input.display()
        ));
    }
    if let Some(node) = restored.promoted {
        output::print_stderr(format_args!(
            "warning: node {node} was a standby node. The settings list it, so it is a voter now, and the new cluster waits for it. \
             To keep it a standby node, restore into an empty directory without it in the settings, and add it again"
        ));
    }
    print_restored(&restored, &settings, options.json)
}

fn print_restored(restored: &Restored, settings: &Settings, is_json: bool) -> Outcome {
    let offset = restored.last.last_offset();
    let dir = settings.data_dir.display();
    if is_json {
        output::print_json(&json!({
            "cluster_id": restored.cluster_id.to_string(),
            "node_id": settings.node_id.0,
            "last_index": restored.last.header.index.0,
            "last_offset": offset.0,
            "last_written_unix_ns": restored.last_events.map(|point| point.header.timestamp_unix_ns),
            "caution": CAUTION,
        }))?;
    } else {
        let end = match restored.last_events {
            Some(point) => format!("Its last event is from {}", point.exact_time_text()),
            None if offset == Offset::ZERO => "It has no events".to_owned(),
            None => format!(
                "Its last event is older than the retention, and its log ends at {}",
                restored.last.exact_time_text()
            ),
        };
        // Scripts expect one line, with this beginning and this last sentence.
        output::print_stdout(format_args!(
            "{} for node {} of the new cluster {}. {end}. Caution: {CAUTION}. Both clusters have the events up to offset {offset}\n",
            if restored.was_restored {
                format!("{dir} was already restored")
            } else {
                format!("restored {dir}")
            },
            settings.node_id,
            restored.cluster_id
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Warns if the restore ends at an entry that may be uncommitted. A later leader can have replaced such entries with acknowledged ones.
fn explain_uncommitted(restored: &Restored, until: Until, input: &Path) -> Option<String> {
    let last = restored.last.header.index;
    let committed = restored.committed;
    let input = input.display();
    if !restored.is_from_node || last < committed {
        return None;
    }
    if last > committed {
        return Some(format!(
            "{input} does not show that entry {last} was committed, so the old cluster can have other events at the end. Before you \
             start the nodes, choose whether to keep the entries after index {committed}; see 'Restore uncommitted entries' in \
             docs/playbooks/back-up-and-restore.md"
        ));
    }
    // The next entry has ended the restore, because its time is too late. So that entry must be committed too.
    (matches!(until, Until::Time(_)) && !restored.is_whole).then(|| {
        format!(
            "{input} does not show that entry {} was committed, so the old cluster can have more events before that time. If other \
             directories remain, use the one whose last entry has the highest term",
            last.next()
        )
    })
}

/// Warns if the end of the input can't be read. A restore takes its rules and erasures from the whole input, even after the point.
fn explain_damage(restored: &Restored, input: &Path) -> Option<String> {
    let damage = match &restored.torn_tail {
        Some(torn_tail) => format!("has a torn tail ({torn_tail})"),
        None if restored.is_rest_damaged => "is damaged after the restored point".to_owned(),
        None => return None,
    };
    Some(format!(
        "{} {damage}. The new cluster lacks all events after offset {}, and can lack later erasures and rules for kept topics. Use an \
         intact copy if you have one",
        input.display(),
        restored.last.last_offset()
    ))
}

/// Why the new cluster can have fewer events than the user expects.
fn explain_unexpected_end(restored: &Restored, until: Until, input: &Path) -> Option<String> {
    let last = restored.last;
    let input = input.display();
    match until {
        _ if restored.is_used => Some(
            "the node has run since its restore, so nothing is reset, and its later events stay. To go back to the backup, restore \
             into an empty directory".to_owned(),
        ),
        Until::End if restored.is_from_node => Some(format!(
            "{input} is not a backup, and events that only other nodes had are lost. Of all remaining directories, use the one \
             whose last entry has the highest term, and among these the highest index. Here it is index {} of term {}. Use \
             the same directory for all nodes",
            last.header.index, last.header.term
        )),
        // After a failure, operators choose an index to get equal or committed logs. An index doesn't show how many events that costs.
        // If the input is damaged, the number is unknown, and `explain_damage` warns.
        Until::Index(_) if restored.is_from_node && restored.later_events > 0 => Some(format!(
            "--until-index leaves out {} of {input}, which may have been acknowledged. To lose no event, restore into an empty \
             directory with a higher index",
            counted(restored.later_events, "event", "events")
        )),
        Until::Offset(offset) if last.last_offset() < offset => Some(format!(
            "the entry with offset {offset} also has later events, so the log ends before it, at offset {}. To include that entry, \
             restore into an empty directory with --until-index {}",
            last.last_offset(),
            last.header.index.next()
        )),
        Until::Offset(offset) if last.header.event_count == 0 && offset > Offset::ZERO => Some(format!(
            "{input} does not reach back to the entry of offset {offset}, so the log ends at {last}. It has no later event, but it \
             includes the changes of rules, erasures and consumers until then. To undo those, use an older backup"
        )),
        Until::Time(_) if restored.is_time_uncertain || restored.next_time > Some(SystemTime::now()) => {
            Some(format!(
                "the log ends at {last}, but a leader's clock was wrong there. So it can have later events, or lack earlier ones. Check \
             with `tercet log dump --json`; for another end, restore into an empty directory with --until-index"
            ))
        }
        Until::Time(time) if restored.is_whole && last.time() < time => Some(format!(
            "{input} ends before that time, at {last}. If the cluster wrote more events until then, they are missing"
        )),
        _ => restored.misplaced_event.map(|offset| {
            format!(
                "the log ends at {last}, by the leader's clock. The publisher's timestamp of offset {offset} gives another end; if \
                 the leader's clock was wrong, restore into an empty directory with --until OFFSET"
            )
        }),
    }
}
