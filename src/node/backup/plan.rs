//! Plans a restore: reads the whole input, chooses the last entry to copy (the *point*), and derives the new cluster's first configuration.
//!
//! The plan depends only on the input and the options, so all nodes get the same one. It writes no file.
//!
//! The old cluster may have continued after the point. So the new cluster has an id of its own, which old nodes and clients refuse. Its
//! first leader jumps over the offsets of the lost events.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tercet_core::base::checksum::fold64;
use tercet_core::base::ids::{ClusterId, LogIndex, NodeId, Offset};
use tercet_core::base::limits::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN, ENTRY_BYTES_MAX};
use tercet_core::base::units::counted;
use tercet_core::entry::{
    CHOSEN_OFFSET_MAX, Configuration, ERASURES_MAX, Entry, EntryKind, FOREVER_NS, Jump, ORIGINS_SINCE,
    Origin, RestoreRule, SealContext, encode_configuration, offset_at_time,
};

use super::archive::{ArchiveNeeds, check_origins};
use super::new_log::read_options;
use super::options::RestoreOptions;
use super::point::{Found, Point, PointSearch, Until};
use super::rules::{Input, RulesPlan};
use super::service_needs::ServiceNeeds;
use crate::archive::Archive;
use crate::lifecycle::NodeFailure;
use crate::log::{self, Checkpoint, Disk, DiskErrorKind, Identity, IdentityError, LogError};

/// The longest wait until the clock has passed the input's offsets.
const CLOCK_WAIT_MAX: Duration = Duration::from_secs(60);

pub struct RestorePlan<D: Disk> {
    /// The last entry that is restored. Both clusters have the events up to here.
    pub last: Point,
    /// The last restored entry with events. `None`: there is none, or retention has deleted it.
    pub last_events: Option<Point>,
    /// The first entry of the input that is not restored.
    pub left_out: Option<Point>,
    /// The events of the input that are not restored, as far as they can be read.
    pub left_out_events: u64,
    /// The input is the directory of a node, which can lack acknowledged events.
    pub is_from_node: bool,
    /// The last entry that the input records as committed.
    pub committed: LogIndex,
    /// Describes the damage after the point, which can hide later rules and erasures.
    pub damage: Option<String>,
    /// A standby node of the old cluster that is a voter beside the old voters.
    pub promoted: Option<NodeId>,
    pub rules: RulesPlan,
    /// The first configuration of the new cluster, which follows the point.
    pub configuration: Configuration,
    pub(super) first_entry: Entry,
    pub(super) disk: D,
    pub(super) dir: PathBuf,
    pub(super) checkpoint: Option<Checkpoint>,
    /// The input's archive, under the chosen rules. `None`: it has no rules that apply.
    pub(super) archive: Option<Archive<D>>,
    pub(super) first_index: LogIndex,
    /// The start of the log at the point.
    pub(super) log_start: Offset,
    /// The offset after all that the input is known to have used.
    input_end: Offset,
}

impl<D: Disk> RestorePlan<D> {
    /// How long to wait until a jump to the clock's offset passes all offsets of the input. The times of its entries don't matter.
    ///
    /// # Errors
    /// That would take more than a minute.
    pub fn wait_for_clock(&self, unix_ns: u64) -> Result<Duration, NodeFailure> {
        let needs_clock = self.first_entry.header().skipped_offsets == 0;
        let wait = Duration::from_micros(self.input_end.next().since(offset_at_time(unix_ns)));
        if !needs_clock || wait <= CLOCK_WAIT_MAX {
            return Ok(if needs_clock { wait } else { Duration::ZERO });
        }
        Err(NodeFailure::Unusable(format!(
            "new offsets begin at the microseconds since 1970, here {}, but {} has used them up to {}. Correct the clock of this \
             machine. If it is right, use --next-offset on all nodes, with a number above each offset of the old cluster",
            offset_at_time(unix_ns),
            self.dir.display(),
            self.input_end.prev()
        )))
    }
}

/// Plans the restore of a backup, or of the directory of a stopped node. `wanted` is the configuration that a formatted cluster with the new
/// nodes would have.
///
/// # Errors
/// The input is damaged, or can't end where the options say. Or it ends with uncommitted entries, and the options name no index.
pub fn plan_restore<D: Disk + Clone>(
    disk: &D,
    dir: &Path,
    wanted: Configuration,
    options: &RestoreOptions,
) -> Result<RestorePlan<D>, NodeFailure> {
    let (found, mut read) = read_input(disk, dir, options.until)?;
    let Found { point, configuration: old, checkpoint, last_events, left_out, left_out_events } = found;
    let index = point.header.index;
    // Without events, the uncommitted entries have no offsets that the old cluster could have given to other events.
    let needs_choice = read.is_from_node && index > read.committed && read.uncommitted_events > 0;
    if needs_choice && !matches!(options.until, Until::Index(_)) {
        return Err(ask_about_uncommitted(dir, &read, &point));
    }
    if old.cluster_version > options.version_max.max(CLUSTER_VERSION_MIN) {
        return Err(NodeFailure::Unusable(format!(
            "{} has cluster version {}, but `cluster_version_max` is {}; remove that setting, or use a backup from before the upgrade",
            dir.display(),
            old.cluster_version,
            options.version_max
        )));
    }
    check_origins(disk, dir, read.archive.history())?;

    let log_start = read.archive.log_start(index);
    let has_tables = read.tables_since.is_some_and(|since| since <= index);
    let input = Input { disk, dir, point: &point, at_point: &old.archive, log_start, has_tables, options };
    let chosen = input.choose_rules(read.archive.open(disk.clone(), dir)?)?;

    let new_voters = || wanted.voters.iter().map(|voter| voter.node_id);
    // If the standby nodes take over alone, no old voter remains, and no node counts as promoted.
    let has_old_voter = new_voters().any(|node| old.is_voter(node));
    let promoted = new_voters().find(|node| has_old_voter && old.is_standby(*node));

    let mut configuration = continue_configuration(old.clone(), wanted, options.version_max);
    configuration.archive = Arc::new(chosen.rules);
    // The rule of an earlier restore can still be in force. It is not the operator's own rule.
    let earlier =
        if options.uses_rules_at_point { configuration.restore_rule } else { read.archive.restore_rule() };
    let added = (chosen.plan.age_of_all_ns < FOREVER_NS)
        .then_some(RestoreRule { age_before_ns: chosen.plan.age_of_all_ns });
    let has_restore_rule = !options.kept_patterns.contains("*");
    configuration.restore_rule = added.or(earlier).filter(|_| has_restore_rule);
    if let Some(next) = options.next_offset {
        add_jump(&mut configuration, &point, next, read.end)?;
    }
    if configuration.cluster_version >= ORIGINS_SINCE {
        let origin = Origin { cluster_id: old.cluster_id, end: point.header.next_offset() };
        Arc::make_mut(&mut configuration.history).add_origin(origin);
    }
    let first_entry = seal_with_new_id(&mut configuration, &old, &point)?;
    Ok(RestorePlan {
        last: point,
        last_events,
        left_out,
        left_out_events,
        is_from_node: read.is_from_node,
        committed: read.committed,
        damage: read.damage,
        promoted,
        rules: chosen.plan,
        configuration,
        first_entry,
        disk: disk.clone(),
        dir: dir.to_owned(),
        checkpoint,
        archive: chosen.source,
        first_index: read.first,
        log_start,
        input_end: read.end,
    })
}

fn ask_about_uncommitted(dir: &Path, read: &InputSummary, point: &Point) -> NodeFailure {
    let last = point.header.index;
    let committed = read.committed;
    let events = counted(read.uncommitted_events, "event", "events");
    NodeFailure::Unusable(format!(
        "{} does not show that its entries after index {committed} were committed; they have {events}. To keep them, use --until-index \
         {last}: no event of this node is lost, but the old cluster may have had other events at their offsets. To leave them out, use \
         --until-index {committed}: no offset names two events, but these are lost, even if they were acknowledged",
        dir.display()
    ))
}

/// The new cluster keeps the old history, and the limits for producers and ids, under which the copied entries were applied. Its members
/// have no incarnations, so it starts like a formatted cluster (decision 0006).
fn continue_configuration(mut old: Configuration, wanted: Configuration, version_max: u32) -> Configuration {
    old.raise_version(version_max.clamp(CLUSTER_VERSION_MIN, CLUSTER_VERSION_MAX));
    let Configuration { cluster_id, cluster_name, durability, voters, learners, standbys, addresses, .. } =
        wanted;
    Configuration { cluster_id, cluster_name, durability, voters, learners, standbys, addresses, ..old }
}

fn add_jump(
    configuration: &mut Configuration,
    point: &Point,
    next: Offset,
    input_end: Offset,
) -> Result<(), NodeFailure> {
    if !(input_end.next().0..=CHOSEN_OFFSET_MAX).contains(&next.0) {
        let what = format!(
            "bad --next-offset {next}: use a number from {} to {CHOSEN_OFFSET_MAX}",
            input_end.next()
        );
        return Err(NodeFailure::Unusable(what));
    }
    let jump = Jump { index: point.header.index.next(), first: point.header.next_offset(), next };
    Arc::make_mut(&mut configuration.history).add(jump);
    Ok(())
}

/// Gives the configuration an id that depends on the whole log and on the configuration itself, and encodes it. So nodes that have restored
/// other entries, or have used other options, don't form one cluster.
fn seal_with_new_id(
    configuration: &mut Configuration,
    previous: &Configuration,
    Point { header, chain }: &Point,
) -> Result<Entry, NodeFailure> {
    let context = SealContext {
        term: header.term,
        index: header.index.next(),
        prev_chain: *chain,
        base_offset: header.next_offset(),
        log_time_ns: header.log_time_ns,
        timestamp_unix_ns: header.timestamp_unix_ns,
    };
    let encode = |configuration: &Configuration| {
        let entry = encode_configuration(&context, &configuration.shorten_after(previous))
            .map_err(|error| NodeFailure::Unusable(format!("the settings cannot be used: {error}")))?;
        if entry.len_bytes() > ENTRY_BYTES_MAX {
            return Err(NodeFailure::Unusable(format!(
                "more than {ERASURES_MAX} erasures follow the restored point; use a later point, or an earlier backup"
            )));
        }
        Ok(entry)
    };
    let wanted = configuration.cluster_id.0;
    let high = fold64((wanted >> 64) as u64, encode(configuration)?.chain());
    configuration.cluster_id = ClusterId(u128::from(high) << 64 | u128::from(fold64(wanted as u64, high)));
    encode(configuration)
}

/// What a restore has read of its input.
struct InputSummary {
    first: LogIndex,
    /// The offset after the last entry that can be read, or after a later checkpoint.
    end: Offset,
    is_from_node: bool,
    committed: LogIndex,
    /// Up to the point.
    uncommitted_events: u64,
    damage: Option<String>,
    archive: ArchiveNeeds,
    /// The entry that begins the tables. Zero: the checkpoint already has tables, and that entry was not seen.
    tables_since: Option<LogIndex>,
}

/// Reads and verifies the whole input, and chooses the last entry to restore.
fn read_input<D: Disk>(disk: &D, dir: &Path, until: Until) -> Result<(Found, InputSummary), NodeFailure> {
    let unusable = |what: &str| NodeFailure::Unusable(format!("{} {what}", dir.display()));
    let explain = |error| match error {
        LogError::Identity(IdentityError::NotFormatted { .. }) => match disk.list(dir) {
            Ok(_) => unusable("contains no backup"),
            Err(error) => error.into(),
        },
        LogError::Disk(error) if error.kind() == DiskErrorKind::Locked => {
            unusable("is in use; stop the node first")
        }
        error => error.into(),
    };
    let identity = Identity::read(disk, dir).map_err(|error| explain(error.into()))?;
    let checkpoints = log::read_checkpoints(disk, dir, &read_options()).map_err(explain)?;
    let mut read = InputSummary {
        first: LogIndex::ZERO,
        end: checkpoints.last().map_or(Offset(1), |checkpoint| checkpoint.next_offset),
        is_from_node: !identity.is_backup(),
        committed: LogIndex::ZERO,
        uncommitted_events: 0,
        damage: None,
        archive: ArchiveNeeds::new(&checkpoints),
        tables_since: ServiceNeeds::new(LogIndex::ZERO, checkpoints.last())
            .has_tables()
            .then_some(LogIndex::ZERO),
    };
    let mut search = PointSearch::new(until, checkpoints);
    let verified = log::verify(disk, dir, &read_options(), &mut |entry, commit_hint| {
        let header = entry.header();
        search.note(entry);
        read.archive.note(entry);
        read.first = if read.first == LogIndex::ZERO { header.index } else { read.first };
        read.end = read.end.max(header.next_offset());
        // The first entry of a log counts as committed.
        read.committed = commit_hint.max(LogIndex(1));
        if header.index > commit_hint && !search.is_past() {
            read.uncommitted_events += u64::from(header.event_count);
        }
        if header.kind == EntryKind::BeginTables {
            read.tables_since = Some(header.index);
        }
    });

    read.damage = match (verified, search.newest()) {
        // A backup gets its hard state at the end.
        (Ok(report), _) if identity.is_backup() && report.hard_state.term < report.last.term => {
            return Err(unusable(
                "is incomplete, because `tercet backup` was interrupted; make a new backup",
            ));
        }
        (Ok(report), _) => report.recovery.cut.map(|cut| format!("has a torn tail ({cut})")),
        // The error lies after the point, so the restore doesn't need those entries.
        (Err(_), _) if search.is_decided() => Some("is damaged after the restored point".to_owned()),
        (Err(damage @ (LogError::Corrupt(_) | LogError::MissingSegment { .. })), Some(intact)) => {
            return Err(NodeFailure::Damaged(format!(
                "{damage}. Use another copy, or give up the entries after {intact} with --until-index {}",
                intact.header.index
            )));
        }
        (Err(damage @ LogError::Corrupt(_)), None) => {
            return Err(NodeFailure::Damaged(format!("{damage}. Use another copy")));
        }
        (Err(error), _) => return Err(explain(error)),
    };
    Ok((search.finish().map_err(|why| unusable(&why.to_string()))?, read))
}
