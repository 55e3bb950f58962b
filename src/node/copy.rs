//! Copies of a log: `tercet backup` writes one from a running cluster, and `tercet restore` makes a new cluster of it.
//!
//! A copy is a data directory that belongs to no node. So `tercet log` can read it, and `restore` also accepts the data
//! directory of a stopped node.
//!
//! The old cluster may have continued after the copy, so the same offset can mean different events in both. A restore therefore gives the
//! cluster a new id, which old nodes and clients refuse. It reads its input once to find the last entry, and again to copy the entries.
//! It never changes the input. The hard state is written last, so an interrupted copy can be recognized.
//!
//! The *point* of a restore is the last entry that it copies. A restore writes the log, the archive with its marks, and the topic lists of
//! the new directory. Before that, it deletes the files that an interrupted run of the same restore has left there. [`remove_copy`] deletes
//! an unfinished copy.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use super::archive_copy::{ArchiveNeeds, copy_archive};
use super::format::{NO_NODE, log_options, random_incarnation};
use super::restore_point::{Found, Point, PointSearch, Until};
use super::restore_rules::{ArchivePolicy, Input};
use super::service_needs::ServiceNeeds;
use super::{GROUP, NodeFailure};
use crate::archive::Marks;
use crate::base::checksum::fold64;
use crate::base::ids::{ClusterId, EntryId, Incarnation, LogIndex, NodeId, Offset, Term};
use crate::base::limits::SEGMENT_BYTES_MIN;
use crate::config::Settings;
use crate::entry::{Configuration, Entry, EntryKind, EntryView, LogBase, SealContext, encode_configuration};
use crate::log::hard_state::HardStateFile;
use crate::log::layout::{
    HARD_STATE_NAME, IDENTITY_NAME, IDENTITY_TEMPORARY, LOCK_NAME, belongs_to_archive, group_dir,
};
use crate::log::{
    self, Checkpoint, CheckpointRequest, Disk, DiskError, DiskErrorKind, Identity, IdentityError, LogError,
    LogOptions, LogStore, RealDisk, StoredHardState,
};
use crate::raft::TermRuns;

/// Bytes that are written before a flush.
const FLUSH_BYTES: usize = 8 << 20;

/// The subdirectory into which `tercet backup --update` moves the old backup, before the new one takes its place.
pub const REPLACED_NAME: &str = "update.old";

/// The directory to read: this one, or its subdirectory with the old backup if an update was killed while it exchanged the logs.
pub fn find_backup(dir: &Path) -> PathBuf {
    let replaced = dir.join(REPLACED_NAME);
    let is_moved = !group_dir(dir, GROUP).exists() && group_dir(&replaced, GROUP).exists();
    if is_moved { replaced } else { dir.to_owned() }
}

/// Writes a log into a new data directory.
pub struct LogCopy<D: Disk = RealDisk> {
    store: LogStore<D>,
    unflushed_bytes: usize,
    last: Option<Entry>,
}

impl<D: Disk + Clone> LogCopy<D> {
    /// A backup of this cluster. It starts with `first`. If that is not the cluster's first entry, it needs a checkpoint.
    ///
    /// # Errors
    /// The directory is not empty, or the disk fails.
    pub fn create(
        disk: D,
        dir: &Path,
        cluster_id: ClusterId,
        first: &Entry,
        checkpoint: Option<Checkpoint>,
    ) -> Result<Self, NodeFailure> {
        let identity = Identity { cluster_id, node_id: NO_NODE, incarnation: random_incarnation()? };
        Self::create_like(disk, dir, identity, first, checkpoint)
    }

    /// As [`create`](Self::create), but with the identity of an existing backup, whose log the copy is to replace.
    ///
    /// # Errors
    /// As for [`create`](Self::create).
    pub fn create_like(
        disk: D,
        dir: &Path,
        identity: Identity,
        first: &Entry,
        checkpoint: Option<Checkpoint>,
    ) -> Result<Self, NodeFailure> {
        // The segments have the smallest size, because filling a large one with zeros would slow down a node on the same disk.
        let options = LogOptions::new(GROUP, SEGMENT_BYTES_MIN).expect("the minimum is valid");
        Self::create_as(disk, dir, identity, options, first, checkpoint)
    }

    fn create_as(
        disk: D,
        dir: &Path,
        identity: Identity,
        options: LogOptions,
        first: &Entry,
        checkpoint: Option<Checkpoint>,
    ) -> Result<Self, NodeFailure> {
        log::format(&disk, dir, identity, None, &options)?;
        let (mut store, _) = LogStore::open(disk, dir, options, &mut |_, _| ())?;
        if let Some(checkpoint) = checkpoint.filter(|_| first.index() > LogIndex(1)) {
            let header = first.header();
            // The term of the entry before is not known. The first entry's term will do, because terms only must not fall.
            let base = LogBase {
                id: EntryId::new(header.term, header.index.prev()),
                chain: header.prev_chain,
                next_offset: header.base_offset,
                log_time_ns: header.log_time_ns,
            };
            if checkpoint.id.index < base.id.index {
                let what = "the checkpoint is older than the start of the log; try again";
                return Err(NodeFailure::Damaged(what.to_owned()));
            }
            let checkpoint = Checkpoint { cluster_id: identity.cluster_id, ..checkpoint };
            let image = checkpoint.encode().into();
            let id = checkpoint.id;
            let runs = TermRuns::after(base.id);
            let order = CheckpointRequest { image, id, log_start: base.log_start(), runs };
            // A store opens with generation 0, and an installation needs a higher one.
            store.install_checkpoint(&order, &base, 1)?;
        }
        Ok(Self { store, unflushed_bytes: 0, last: None })
    }

    /// Appends the next entry.
    ///
    /// # Errors
    /// It does not continue the log, or the disk fails.
    pub fn append(&mut self, entry: Entry) -> Result<(), NodeFailure> {
        let continues =
            |last: &Entry| entry.index() == last.index().next() && entry.header().prev_chain == last.chain();
        if !self.last.as_ref().is_none_or(continues) {
            let what = format!("the entry at index {} does not continue the log; try again", entry.index());
            return Err(NodeFailure::Damaged(what));
        }
        self.unflushed_bytes += entry.len_bytes();
        self.last = Some(entry.clone());
        self.store.append(entry)?;
        if self.unflushed_bytes >= FLUSH_BYTES {
            self.store.flush()?;
            self.unflushed_bytes = 0;
        }
        Ok(())
    }

    /// Makes everything durable. All entries count as committed.
    ///
    /// # Errors
    /// The disk fails.
    pub fn finish(mut self) -> Result<(), NodeFailure> {
        if let Some(last) = &self.last {
            self.store.flush()?;
            self.store.set_commit_hint(last.index());
            let state = StoredHardState { term: last.term(), ..StoredHardState::default() };
            self.store.write_hard_state(&state)?;
        }
        self.store.close()?;
        Ok(())
    }
}

/// Adds the topics of the deleted events to a copy that begins with `first`: the first offset of each part, and its rows.
///
/// # Errors
/// The disk fails.
pub fn add_deleted_topics(dir: &Path, first: &Entry, parts: &[(Offset, Vec<u8>)]) -> Result<(), NodeFailure> {
    Ok(log::write_deleted_lists(&RealDisk, &group_dir(dir, GROUP), first.header(), parts)
        .map_err(LogError::from)?)
}

/// Removes an unfinished copy. Other files in the directory stay.
///
/// # Errors
/// The disk fails.
pub fn remove_copy(dir: &Path) -> Result<(), NodeFailure> {
    let mut removed = std::fs::remove_dir_all(group_dir(dir, GROUP));
    for name in [HARD_STATE_NAME, IDENTITY_NAME, LOCK_NAME] {
        removed = removed.and(std::fs::remove_file(dir.join(name)));
    }
    removed.map_err(|error| {
        NodeFailure::Unusable(format!("cannot remove the unfinished copy in {}: {error}", dir.display()))
    })
}

/// A restored data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restored {
    /// The new cluster.
    pub cluster_id: ClusterId,
    /// The last entry that was restored. Both clusters have the events up to here.
    pub last: Point,
    /// The last restored entry with events. `None`: there is none, or retention has deleted it.
    pub last_events: Option<Point>,
    /// The time of the first entry after the wanted time.
    pub next_time: Option<SystemTime>,
    /// A clock jumped near the last entry.
    pub is_time_uncertain: bool,
    /// The cluster id also depends on rules or erasures that follow the last entry.
    pub has_later_rules: bool,
    /// The copy is damaged after the last restored entry.
    pub is_rest_damaged: bool,
    /// The copy has no later entries.
    pub is_whole: bool,
    /// The number of events in the copy after the last restored entry. Zero if the copy is damaged there.
    pub later_events: u64,
    /// A description of the torn tail of the copy, which no restore includes.
    pub torn_tail: Option<String>,
    /// The copy comes from a node and not from a backup, so it may lack acknowledged events.
    pub is_from_node: bool,
    /// The last entry that the input records as committed.
    pub committed: LogIndex,
    /// The directory was already restored.
    pub was_restored: bool,
    /// The node has run since an earlier call restored its directory.
    pub is_used: bool,
    /// An event next to the point, whose publisher's clock gives another point.
    pub misplaced_event: Option<Offset>,
    /// A standby node of the old cluster that is a voter beside the old voters.
    pub promoted: Option<NodeId>,
    /// Lines for the operator about the kept events that the restore deletes, gives up or brings back.
    pub archive_warnings: Vec<String>,
}

/// Makes the data directory of a node of a new cluster that begins with a copy. On all nodes, use the same entries and the
/// same list of nodes. The call can be repeated, also after it was interrupted or the node was used.
///
/// # Errors
/// The copy is damaged or can't end at `until`, the data directory is not empty, or the disk fails.
pub fn restore(
    settings: &Settings,
    input: &Path,
    until: Until,
    archive_policy: ArchivePolicy,
) -> Result<Restored, NodeFailure> {
    // The nearest directory that exists tells where the new one will be.
    let parent = std::path::absolute(&settings.data_dir)
        .ok()
        .and_then(|dir| dir.ancestors().find_map(|dir| dir.canonicalize().ok()));
    if parent.zip(input.canonicalize().ok()).is_some_and(|(parent, input)| parent.starts_with(input)) {
        return Err(NodeFailure::Unusable(format!(
            "a restore never changes {}, but the data directory is there; move its files into a subdirectory and restore from that, or choose another data directory",
            input.display()
        )));
    }
    let place = NewNode {
        disk: RealDisk,
        dir: &settings.data_dir,
        options: log_options(settings)?,
        node_id: settings.node_id,
        incarnation: random_incarnation()?,
        archive_policy,
    };
    let input = find_backup(input);
    let wanted = settings.first_configuration(settings.cluster_id());
    let mut restored = restore_to(place, &RealDisk, &input, until, wanted)?;

    // A mark shows that an archive file was not copied in by hand. `check_adoption` warns if the input has no marks at all.
    let marks_of = |dir: &Path| Marks::new(&RealDisk, &group_dir(dir, GROUP));
    let warnings = marks_of(&input).check();
    marks_of(&settings.data_dir).begin(|_| warnings.is_empty()).map_err(LogError::from)?;
    restored.archive_warnings.extend(warnings);
    restored.archive_warnings.extend(marks_of(&input).check_adoption());
    Ok(restored)
}

/// The new data directory, and the node that it is for.
pub struct NewNode<'a, D> {
    /// The disk of the directory.
    pub disk: D,
    /// The directory.
    pub dir: &'a Path,
    /// Options of its log.
    pub options: LogOptions,
    /// The node.
    pub node_id: NodeId,
    /// A random number that identifies the directory.
    pub incarnation: Incarnation,
    /// How the restore treats the kept events.
    pub archive_policy: ArchivePolicy,
}

/// [`restore`] for any disk. `wanted` is the configuration that a formatted cluster with these nodes would have.
///
/// The new cluster has an id of its own. After the copied entries comes a configuration with the nodes of `wanted`, without
/// their incarnations. It is identical on all nodes, like the first entry of a formatted directory, so a restored cluster
/// starts by the same rules (decision 0006).
///
/// # Errors
/// Like [`restore`].
pub fn restore_to<D: Disk + Clone>(
    place: NewNode<'_, D>,
    source: &D,
    input: &Path,
    until: Until,
    wanted: Configuration,
) -> Result<Restored, NodeFailure> {
    let (found, mut read) = find_point(source, input, &place.options, until)?;
    let Found { point, configuration, checkpoint, last_events, next_time, is_time_uncertain, .. } = found;
    let last = point.header;
    let log_start = read.archive.log_start(last.index);
    let has_tables = read.tables_since.is_some_and(|since| since <= last.index);
    let restored_input = Input {
        disk: source,
        dir: input,
        point: &point,
        configuration: &configuration,
        log_start,
        has_tables,
        policy: &place.archive_policy,
    };
    let newest = read.archive.open(source.clone(), input)?;
    let mut archive = restored_input.plan_archive(newest)?;
    let rules_hash = restored_input.hash_change(&archive.rules);
    let cluster_id = new_cluster_id(wanted.cluster_id, point.chain ^ rules_hash);
    let wanted = Configuration {
        archive: Arc::clone(&archive.rules),
        cluster_version: archive.cluster_version,
        ..wanted
    };
    let context = context_after(&point);
    let new_voters = || wanted.voters.iter().map(|voter| voter.node_id);
    // If the standby nodes take over alone, no old voter remains, and no node counts as promoted.
    let has_old_voter = new_voters().any(|node| configuration.is_voter(node));
    let promoted = new_voters().find(|node| has_old_voter && configuration.is_standby(*node));
    let first = encode_configuration(&context, &first_configuration(wanted, cluster_id, &configuration))
        .map_err(|error| NodeFailure::Unusable(format!("the settings cannot be used: {error}")))?;

    let was_restored = check_earlier_restore(&place, cluster_id, last.term)?;
    let is_used = was_restored && has_started(&place)?;
    let disk = place.disk.clone();
    let dir = place.dir;
    if !was_restored {
        let copy = copy_entries(place, source, input, cluster_id, checkpoint, first)?;
        if let Some(source) = &mut archive.source {
            copy_archive(source, &disk, dir, archive.rules, log_start)?;
        }
        copy.finish()?;
    }
    // The topic lists of deleted events follow the hard state. An earlier call may have been interrupted here, so they are copied again.
    if !is_used {
        log::copy_deleted_lists(source, &group_dir(input, GROUP), &disk, &group_dir(dir, GROUP), read.first)
            .map_err(LogError::from)?;
    }
    Ok(Restored {
        cluster_id,
        last: point,
        last_events,
        next_time,
        is_time_uncertain,
        has_later_rules: rules_hash != 0 && read.archive.rules().index > last.index,
        is_rest_damaged: read.last.is_none(),
        is_whole: read.last == Some(last.index),
        later_events: read.next_offset.0.saturating_sub(last.next_offset().0),
        torn_tail: read.torn_tail,
        is_from_node: read.is_from_node,
        committed: read.committed,
        was_restored,
        is_used,
        misplaced_event: found.misplaced_event,
        promoted,
        archive_warnings: archive.warnings,
    })
}

fn context_after(Point { header, chain }: &Point) -> SealContext {
    SealContext {
        term: header.term,
        index: header.index.next(),
        prev_chain: *chain,
        base_offset: header.next_offset(),
        log_time_ns: header.log_time_ns,
        timestamp_unix_ns: header.timestamp_unix_ns,
    }
}

/// What a restore has read of its input.
struct InputSummary {
    first: LogIndex,
    /// `None` if the log is damaged after the point.
    last: Option<LogIndex>,
    /// The offset after the last entry. Zero if the log is damaged after the point.
    next_offset: Offset,
    torn_tail: Option<String>,
    is_from_node: bool,
    committed: LogIndex,
    archive: ArchiveNeeds,
    /// The entry that begins the tables. Zero: the checkpoint already has tables, and that entry was not seen.
    tables_since: Option<LogIndex>,
}

/// Reads and verifies the whole input, and chooses the last entry to restore.
fn find_point<D: Disk>(
    source: &D,
    input: &Path,
    options: &LogOptions,
    until: Until,
) -> Result<(Found, InputSummary), NodeFailure> {
    let unusable = |what: &str| NodeFailure::Unusable(format!("{} {what}", input.display()));
    let explain = |error| match error {
        LogError::Identity(IdentityError::NotFormatted { .. }) => match source.list(input) {
            Ok(_) => unusable("contains no backup"),
            Err(error) => LogError::from(error).into(),
        },
        LogError::Disk(error) if error.kind() == DiskErrorKind::Locked => {
            unusable("is in use; stop the node first")
        }
        error => error.into(),
    };
    let is_from_node =
        Identity::read(source, input).map_err(|error| explain(error.into()))?.node_id != NO_NODE;

    let checkpoints = log::read_checkpoints(source, input, options).map_err(explain)?;
    let mut tables_since =
        ServiceNeeds::new(LogIndex::ZERO, checkpoints.last()).has_tables().then_some(LogIndex::ZERO);
    let mut archive = ArchiveNeeds::new(&checkpoints);
    let mut search = PointSearch::new(until, checkpoints);
    let mut first = None;
    // A damaged input has no report, so the commit hint comes from its intact entries.
    let mut committed = LogIndex::ZERO;
    let verified = log::verify(source, input, options, &mut |entry, commit_hint| {
        committed = commit_hint;
        search.note(entry);
        archive.note(entry);
        first.get_or_insert(entry.header().index);
        if entry.header().kind == EntryKind::BeginTables {
            tables_since = Some(entry.header().index);
        }
    });

    let next_offset = verified.as_ref().map_or(Offset::ZERO, |report| report.next_offset);
    let cut = verified.as_ref().ok().and_then(|report| report.recovery.cut.as_ref());
    let torn_tail = cut.map(ToString::to_string);
    let last = match (verified, search.newest()) {
        // A backup gets its hard state at the end.
        (Ok(report), _) if !is_from_node && report.hard_state.term < report.last.term => {
            return Err(unusable(
                "is incomplete, because `tercet backup` was interrupted; make a new backup",
            ));
        }
        (Ok(report), _) => Some(report.last.index),
        // The error lies after the point, so the restore doesn't need those entries.
        (Err(_), _) if search.is_decided() => None,
        (Err(damage @ (LogError::Corrupt(_) | LogError::MissingSegment { .. })), Some(intact)) => {
            return Err(NodeFailure::Damaged(format!(
                "{damage}. Use another copy, or give up the entries after {intact} with --until-index {}",
                intact.header.index
            )));
        }
        (Err(error), _) => return Err(explain(error)),
    };
    let found = search.finish().map_err(|why| unusable(&why.to_string()))?;
    Ok((
        found,
        InputSummary {
            first: first.unwrap_or_default(),
            last,
            next_offset,
            torn_tail,
            is_from_node,
            committed,
            archive,
            tables_since,
        },
    ))
}

fn has_started<D: Disk>(place: &NewNode<'_, D>) -> Result<bool, NodeFailure> {
    let (_, hard_state) = HardStateFile::open(&place.disk, &place.dir.join(HARD_STATE_NAME), false)?;
    Ok(hard_state.start.count > 0)
}

/// Whether an earlier call has restored the same copy, whose last entry has this term. Removes what an interrupted call has
/// copied.
fn check_earlier_restore<D: Disk>(
    place: &NewNode<'_, D>,
    cluster_id: ClusterId,
    last_term: Term,
) -> Result<bool, NodeFailure> {
    let disk = &place.disk;
    let dir = place.dir;
    let is_same = |found: Identity| (found.cluster_id, found.node_id) == (cluster_id, place.node_id);
    if !Identity::read(disk, dir).is_ok_and(is_same) {
        return Ok(false);
    }
    let (_, hard_state) = HardStateFile::open(disk, &dir.join(HARD_STATE_NAME), false)?;
    // The hard state is written last.
    if hard_state.start.count > 0 || hard_state.term >= last_term {
        return Ok(true);
    }

    let _lock = disk.lock(&dir.join(LOCK_NAME), true).map_err(LogError::from)?;
    let group_dir = group_dir(dir, place.options.group());
    remove_files(disk, &group_dir).map_err(LogError::from)?;
    // With this name, the directory looks like an unfinished `format`, whose remaining files the next `format` replaces.
    disk.rename(&dir.join(IDENTITY_NAME), &dir.join(IDENTITY_TEMPORARY)).map_err(LogError::from)?;
    Ok(false)
}

/// Removes all files of a log and its archive. The directories stay.
fn remove_files(disk: &impl Disk, dir: &Path) -> Result<(), DiskError> {
    for name in disk.list(dir)? {
        if belongs_to_archive(&name) {
            remove_files(disk, &dir.join(name))?;
        } else {
            disk.remove(&dir.join(name))?;
        }
    }
    Ok(())
}

/// Formats the new directory, and copies the entries before `last`. Then appends `last`, the new cluster's first configuration.
fn copy_entries<D: Disk + Clone>(
    place: NewNode<'_, D>,
    source: &D,
    input: &Path,
    cluster_id: ClusterId,
    mut checkpoint: Option<Checkpoint>,
    last: Entry,
) -> Result<LogCopy<D>, NodeFailure> {
    let NewNode { disk, dir, options, node_id, incarnation, .. } = place;
    let identity = Identity { cluster_id, node_id, incarnation };
    let mut copy = None::<LogCopy<D>>;
    let mut failure = None;
    let mut add = |view: &EntryView<'_>| -> Result<(), NodeFailure> {
        let entry = Entry::decode(view.bytes()).map_err(|error| NodeFailure::Damaged(error.to_string()))?;
        let copy = match &mut copy {
            Some(copy) => copy,
            None => {
                let checkpoint = checkpoint.take();
                copy.insert(LogCopy::create_as(disk.clone(), dir, identity, options, &entry, checkpoint)?)
            }
        };
        copy.append(entry)
    };

    let mut next = LogIndex::ZERO;
    let verified = log::verify(source, input, &options, &mut |entry, _| {
        if failure.is_none() && entry.header().index < last.index() {
            failure = add(entry).err();
            next = entry.header().index.next();
        }
    });
    if let Some(failure) = failure {
        return Err(failure);
    }
    // Damage after the restored point does no harm.
    if next < last.index() {
        verified?;
    }
    let mut copy = copy.ok_or_else(|| NodeFailure::Unusable("the log is empty".to_owned()))?;
    copy.append(last)?;
    Ok(copy)
}

/// Differs from the id of the old cluster, even if that had the same name and nodes.
fn new_cluster_id(wanted: ClusterId, last_chain: u64) -> ClusterId {
    let high = fold64((wanted.0 >> 64) as u64, last_chain);
    let low = fold64(wanted.0 as u64, high);
    ClusterId(u128::from(high) << 64 | u128::from(low))
}

/// The new cluster keeps the old limits for producers and ids, under which the copied entries were applied.
fn first_configuration(wanted: Configuration, cluster_id: ClusterId, old: &Configuration) -> Configuration {
    Configuration {
        cluster_id,
        producers_window_ns: old.producers_window_ns,
        producers_max: old.producers_max,
        producers_names_max: old.producers_names_max,
        ids_max: old.ids_max,
        ..wanted
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{ArchivePolicy, LogCopy, Until, encode_configuration, remove_copy, restore};
    use crate::base::ids::{NodeId, Term};
    use crate::config::{NodeAddresses, Settings};
    use crate::entry::SealContext;
    use crate::log::hard_state::HardStateFile;
    use crate::log::layout::HARD_STATE_NAME;
    use crate::log::{Disk, RealDisk, StoredHardState};

    /// Settings with `dir/new` as data directory, and a backup of two entries that only lacks its end.
    fn unfinished_backup(dir: &Path, name: &str) -> (Settings, LogCopy) {
        let at = "127.0.0.1:9001".parse::<crate::base::address::Address>().unwrap();
        let own = NodeAddresses { id: NodeId(1), client: at.clone(), peer: at };
        let settings = Settings::with_defaults("test", own.id, dir.join("new"), &[own]);
        let configuration = settings.first_configuration(settings.cluster_id());
        let first = encode_configuration(&SealContext::FIRST, &configuration).unwrap();
        let header = first.header();
        let context = SealContext {
            term: Term(1),
            index: header.index.next(),
            prev_chain: first.chain(),
            base_offset: header.base_offset,
            log_time_ns: header.log_time_ns,
            timestamp_unix_ns: header.timestamp_unix_ns,
        };
        let second = encode_configuration(&context, &configuration).unwrap();
        let mut copy =
            LogCopy::create(RealDisk, &dir.join(name), settings.cluster_id(), &first, None).unwrap();
        copy.append(first).unwrap();
        copy.append(second).unwrap();
        copy.store.flush().unwrap();
        (settings, copy)
    }

    #[test]
    fn restore_can_be_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let (settings, copy) = unfinished_backup(dir.path(), "copy");
        copy.finish().unwrap();
        let restore =
            || restore(&settings, &dir.path().join("copy"), Until::End, ArchivePolicy::default()).unwrap();
        let first = restore();
        let again = restore();
        assert_eq!((first.was_restored, again.was_restored), (false, true));
        // `restore` writes the final hard state and the marks last.
        let path = settings.data_dir.join(HARD_STATE_NAME);
        let unused = StoredHardState::default();
        std::fs::remove_file(&path).unwrap();
        HardStateFile::create(&RealDisk, &path, &unused).unwrap();
        std::fs::remove_dir(settings.data_dir.join("group-0/marks")).unwrap();
        std::fs::create_dir(settings.data_dir.join("group-0/archive")).unwrap();
        let left = settings.data_dir.join("group-0/archive/left");
        std::fs::write(&left, "").unwrap();
        assert_eq!(restore(), first, "after an interruption");
        assert!(!left.exists());
        assert!(restore().was_restored);
    }

    #[test]
    fn interrupted_backup_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for is_complete in [false, true] {
            let name = format!("copy-{is_complete}");
            let (settings, copy) = unfinished_backup(dir.path(), &name);
            let input = dir.path().join(name);
            if is_complete {
                copy.finish().unwrap();
            } else {
                drop(copy);
            }
            let restored = restore(&settings, &input, Until::End, ArchivePolicy::default())
                .map_err(|error| error.to_string());
            assert_eq!(restored.is_ok(), is_complete, "{restored:?}");
            assert!(restored.is_ok_and(|restored| !restored.is_from_node) || !is_complete);
            std::fs::write(input.join("notes"), "of the user").unwrap();
            remove_copy(&input).unwrap();
            let left = RealDisk.list(&input).unwrap();
            assert_eq!(left, ["notes"]);
        }
    }
}
