//! Opens a data directory: recovers the log and rebuilds from it the state that the batcher starts with. The
//! simulator runs the same code over its simulated disk.
//!
//! The log alone doesn't say whether the node may vote as before. After a power failure in a `memory` cluster, it can look intact
//! and still lack acknowledged entries. So a start also compares the hard state with the machine's boot id and mount. It writes the
//! resulting hard state, with the id of this start, before the node sends any message.
//!
//! Only entries up to the stored commit hint are applied. The batcher gets later entries unapplied, because a leader may replace
//! them.
//!
//! A *start* is a count and a random nonce. Peers remember the latest start, and so detect a directory that was *rolled back* to an
//! older copy. Besides writing the hard state, opening can cut off a torn tail, and lower the commit hints after an accepted loss.

use std::path::Path;

use tercet_core::base::ids::{EntryId, LogIndex, StartId, TERMS_SKIPPED, Term};
use tercet_core::entry::{
    Configuration, Durability, Entry, EntryKind, EntryView, LogStart, SealContext, WholeConfiguration,
    encode_configuration,
};

use super::batcher::{BatcherStart, LogPosition, Own, RecentChains, WriteTimes, memberships_of};
use crate::log::hard_state::boot_id_hash;
use crate::log::{
    Checkpoint, Disk, DiskProgress, Identity, LogError, LogOptions, LogStore, REPLACE_NODE, Recovered,
    RecoveryVisitor, StoredCheckpoint, StoredHardState, read_configuration,
};
use crate::raft::{HardState, InForce, Restored, unknown_tail};
use crate::stream::Producers;

/// An opened data directory.
pub struct Booted<D: Disk> {
    /// The directory's owner.
    pub identity: Identity,
    /// The log, ready for appending.
    pub store: LogStore<D>,
    pub start: BatcherStart,
    /// Describes the torn tail that was removed, if there was one.
    pub cut: Option<String>,
    /// The unconfirmed tail that was discarded with `accept_loss`.
    pub discarded_tail: Option<EntryId>,
    /// The random number of this process. If the process has made a new start id, this is also the nonce of that id.
    pub nonce: u64,
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Stored state is contradictory: something was lost or damaged.
    #[error("{0}")]
    Damaged(String),
    /// The log contains something that this build cannot use.
    #[error("{0}")]
    Unusable(String),
}

/// After an accepted rollback, starts jump this far ahead. The node may have used some of them and forgotten it.
const STARTS_SKIPPED: u64 = 1 << 32;

/// Rebuilds the batcher's state. Recovery passes every entry once, in order.
struct Rebuild {
    producers: Producers,
    /// The committed configuration and all later configurations. `None` until recovery has passed the first.
    configurations: Option<InForce<Configuration>>,
    /// The entry of the committed configuration. The first one counts as committed.
    configuration_entry: Option<WholeConfiguration>,
    /// The latest start of the log that a committed trim entry names.
    log_start: LogStart,
    /// The last entry that was applied.
    applied: LogPosition,
    /// The entries after the commit hint, which are not applied.
    suffix: Vec<Entry>,
    chains: RecentChains,
    write_times: WriteTimes,
    /// The last entry that the checkpoint covers, if the log does not reach it yet.
    ahead: Option<LogPosition>,
    /// The first error. A visitor can't return errors, so `boot_with` reports this error after recovery.
    failure: Option<String>,
}

impl Rebuild {
    fn new() -> Self {
        Self {
            producers: Producers::new(),
            configurations: None,
            configuration_entry: None,
            log_start: LogStart::START,
            applied: LogPosition::START,
            suffix: Vec::new(),
            chains: RecentChains::default(),
            write_times: WriteTimes::default(),
            ahead: None,
            failure: None,
        }
    }

    /// Adds the configuration at `index`. A checkpoint's configuration may be older than the start of the log.
    fn configure(&mut self, index: LogIndex, configuration: Configuration, commit_hint: LogIndex) {
        match &mut self.configurations {
            None => self.configurations = Some(InForce::new(index, configuration)),
            Some(configurations) => {
                configurations.push(index, configuration);
                configurations.committed(commit_hint);
            }
        }
    }

    fn configuration_entry(&mut self, entry: &EntryView<'_>, commit_hint: LogIndex) {
        let header = entry.header();
        let previous = self.configurations.as_ref().map(InForce::newest);
        match WholeConfiguration::read(entry, previous) {
            Ok(whole) => {
                self.configure(header.index, whole.configuration.clone(), commit_hint);
                if header.index <= commit_hint || self.configuration_entry.is_none() {
                    self.configuration_entry = Some(whole);
                }
            }
            Err(error) => self.fail(format!("the configuration at {}: {error}", header.id())),
        }
    }

    fn fail(&mut self, what: String) {
        self.failure.get_or_insert(what);
    }
}

impl RecoveryVisitor for Rebuild {
    /// Loads the producers and the configuration from a checkpoint. Recovery then passes the entries after the checkpoint. If the log
    /// doesn't reach the checkpoint yet, recovery passes the log's older entries instead.
    fn checkpoint(&mut self, stored: &StoredCheckpoint) {
        let checkpoint = &stored.checkpoint;
        let configuration = match checkpoint.configuration() {
            Ok(configuration) => configuration,
            Err(error) => return self.fail(format!("the checkpoint at {}: {error}", checkpoint.id)),
        };
        match Producers::decode_state(&checkpoint.producers, &configuration) {
            Ok(producers) if producers.applied_index() == checkpoint.id.index => {
                self.producers = producers;
                let index = checkpoint.configuration.index();
                self.configurations = Some(InForce::new(index, configuration.clone()));
            }
            Ok(_) => self
                .fail(format!("the checkpoint at {}: its producers belong to another index", checkpoint.id)),
            Err(error) => self.fail(format!("the checkpoint at {}: {error}", checkpoint.id)),
        }
        self.configuration_entry =
            Some(WholeConfiguration { header: *checkpoint.configuration.header(), configuration });
        let Checkpoint { id, chain, next_offset, .. } = *checkpoint;
        self.applied = LogPosition { index: id.index, chain, next_offset };
        if stored.is_ahead {
            self.ahead = Some(self.applied);
            let begins = &stored.first_segment;
            self.applied = LogPosition {
                index: begins.base_index.prev(),
                chain: begins.base_chain,
                next_offset: begins.base_offset,
            };
        }
        self.chains.push(self.applied.index, self.applied.chain);
    }

    fn chain(&mut self, index: LogIndex, chain: u64) {
        self.chains.push(index, chain);
    }

    /// Applies committed entries. Entries after the commit hint wait until a leader confirms them.
    fn entry(&mut self, entry: &EntryView<'_>, commit_hint: LogIndex) {
        // Applying entries after a failed one would give a wrong state.
        if self.failure.is_some() {
            return;
        }
        let header = entry.header();
        // The checkpoint already contains the effects of such an entry, so applying the entry would repeat them.
        let is_in_state = self.ahead.is_some_and(|ahead| header.index <= ahead.index);
        if header.kind == EntryKind::Configuration && !is_in_state {
            self.configuration_entry(entry, commit_hint);
        }
        if header.index > commit_hint {
            match Entry::decode(entry.bytes()) {
                Ok(entry) => self.suffix.push(entry),
                Err(error) => self.fail(format!("the entry at {}: {error}", header.id())),
            }
            return;
        }
        if !is_in_state && let Err(error) = self.producers.apply(entry) {
            self.fail(format!("the entry at {}: {error}", header.id()));
        }
        // Only a trim entry names a log start. For other kinds, `trim` returns an error.
        if let Ok(log_start) = entry.trim() {
            self.log_start = self.log_start.max(log_start);
        }
        self.write_times.note_entry(header);
        self.applied =
            LogPosition { index: header.index, chain: entry.chain(), next_offset: header.next_offset() };
    }
}

/// Locks and recovers the directory and rebuilds the batcher's state.
///
/// # Errors
/// [`BootError`]. Recovery may already have repaired parts of the directory.
pub fn boot<D: Disk + Clone>(disk: D, data_dir: &Path, options: LogOptions) -> Result<Booted<D>, BootError> {
    boot_with(disk, data_dir, options, false, None)
}

/// Like [`boot`]. With `accept_loss`, an operator accepts that entries which this node acknowledged may be lost, so
/// the node starts without an unconfirmed tail.
///
/// - `memory` cluster: the machine went down without a clean stop (rule 6, decision 0008).
/// - `disk` cluster: the torn tail shows an entry that the other nodes cannot confirm (rule 11, decision 0008).
///
/// A node that joins an existing cluster starts without entries. Until it receives the cluster's configuration, it uses
/// `joining`.
///
/// # Errors
/// As [`boot`]. It also fails if there is no loss to accept.
pub fn boot_with<D: Disk + Clone>(
    disk: D,
    data_dir: &Path,
    options: LogOptions,
    accept_loss: bool,
    joining: Option<&Configuration>,
) -> Result<Booted<D>, BootError> {
    let boot_id = disk.boot_id();
    let mount = disk.mount_number(data_dir);
    let nonce = disk.random();
    let mut rebuild = Rebuild::new();
    let (mut store, mut recovered) = open_log_for_start(disk, data_dir, options, accept_loss, &mut rebuild)?;
    let unusable = |what: &str| BootError::Unusable(format!("{}: {what}", data_dir.display()));
    if let Some(failure) = rebuild.failure {
        return Err(unusable(&failure));
    }

    if let Some(joining) = joining.filter(|_| recovered.last.index == LogIndex::ZERO) {
        if joining.voters.is_empty() {
            return Err(unusable(
                "it is for a node that joins a cluster; add another node of the cluster to [[nodes]]",
            ));
        }
        let entry = encode_configuration(&SealContext::FIRST, joining);
        let header = *entry.map_err(|error| unusable(&error.to_string()))?.header();
        rebuild.configuration_entry = Some(WholeConfiguration { header, configuration: joining.clone() });
        // The index is zero, because no entry of the log contains this configuration.
        rebuild.configurations = Some(InForce::new(LogIndex::ZERO, joining.clone()));
    }
    let configurations = rebuild
        .configurations
        .take()
        .ok_or_else(|| unusable("the first entry of the log is not a configuration"))?;
    check_term(&recovered, data_dir)?;

    // A node that joins a restored cluster first receives the configurations of the old one, whose durability can differ.
    let newest = configurations.newest();
    let is_of_old_cluster = !newest.cluster_id.has_same_origin(recovered.identity.cluster_id);
    let durability = joining.filter(|_| is_of_old_cluster).unwrap_or(newest).durability;
    if accept_loss && durability == Durability::Memory {
        // This precedes the write of the hard state, so that a crash between the two leaves the node recovering.
        store.lower_commit_hints()?;
    } else if accept_loss && recovered.unconfirmed_tail.is_none() && !recovered.hard_state.rolled_back {
        return Err(BootError::Unusable(
            "--accept-loss has nothing to accept: this node has lost no acknowledged entries. Start it without the option"
                .to_owned(),
        ));
    }

    // A rolled-back node doesn't know which entries it has lost, and a `memory` node doesn't know which entries the leader will replace.
    let is_loss_unknown = recovered.hard_state.rolled_back || durability == Durability::Memory;
    let unknown = is_loss_unknown.then(|| unknown_tail(recovered.hard_state.term));
    let discarded_tail = recovered.unconfirmed_tail.or(unknown).filter(|_| accept_loss);
    let mut stored = hard_state_for_start(&recovered, durability, boot_id.as_deref(), mount, accept_loss);
    stored.start = next_start(&recovered.hard_state, nonce, accept_loss && is_loss_unknown);
    // No peer has accepted a new start id yet.
    stored.start_seen &= stored.start == recovered.hard_state.start;
    if stored != recovered.hard_state {
        store.write_hard_state(&stored)?;
        recovered.unconfirmed_tail = stored.unconfirmed_tail;
        recovered.hard_state = stored;
    }

    for file in &recovered.report.damaged_checkpoints {
        tracing::warn!(
            "the checkpoint {} is damaged; the node starts without it. Check the disk",
            file.display()
        );
    }
    let cut = recovered.report.cut.as_ref().map(ToString::to_string);
    let identity = recovered.identity;
    let start =
        build_batcher_start(recovered, rebuild, configurations, durability, store.disk_progress(), nonce)
            .map_err(|what| unusable(&what))?;
    Ok(Booted { identity, store, start, cut, discarded_tail, nonce })
}

/// Refuses a hard state that is older than the log.
fn check_term(recovered: &Recovered, data_dir: &Path) -> Result<(), BootError> {
    if recovered.hard_state.term < recovered.last.term {
        // The hard state is always flushed before the entries of its term. So its newest copy is lost, and this node
        // may have voted without remembering it. Or it was never written: `tercet restore` does that last.
        let advice = if recovered.hard_state.start.count == 0 {
            "If you have just restored this directory, `tercet restore` was interrupted: repeat it. Otherwise the hard state is damaged"
        } else {
            "The newest hard state is damaged, and this node may have cast a vote that it does not remember"
        };
        return Err(BootError::Damaged(format!(
            "{}: hard_state is at term {}, but the log at term {}. {advice}: {REPLACE_NODE}",
            data_dir.display(),
            recovered.hard_state.term,
            recovered.last.term
        )));
    }
    Ok(())
}

/// Opens the log. With an accepted loss, a node of a `memory` cluster forgets its commit position: the others may
/// continue with a shorter log, and it must follow them. A node of a `disk` cluster keeps its log and its commit
/// position.
fn open_log_for_start<D: Disk + Clone>(
    disk: D,
    data_dir: &Path,
    options: LogOptions,
    accept_loss: bool,
    rebuild: &mut Rebuild,
) -> Result<(LogStore<D>, Recovered), LogError> {
    if accept_loss && !is_disk_cluster(&disk, data_dir, &options) {
        LogStore::open_ignoring_commits(disk, data_dir, options, rebuild)
    } else {
        LogStore::open_from_checkpoint(disk, data_dir, options, rebuild)
    }
}

/// Only the log shows which kind of cluster this is. Changes nothing.
fn is_disk_cluster<D: Disk>(disk: &D, data_dir: &Path, options: &LogOptions) -> bool {
    read_configuration(disk, data_dir, options).is_some_and(|newest| newest.durability == Durability::Disk)
}

/// The hard state to store before this node sends anything: running (`closed` is false), with the boot id of now. In
/// a `memory` cluster, a node whose machine restarted without a clean stop, or whose file system was mounted again, no
/// longer knows which entries it acknowledged (rule 6).
fn hard_state_for_start(
    recovered: &Recovered,
    durability: Durability,
    boot_id: Option<&str>,
    mount: u64,
    accept_loss: bool,
) -> StoredHardState {
    let before = &recovered.hard_state;
    let boot_id_hash = boot_id_hash(boot_id, mount);
    let mut stored = StoredHardState { boot_id_hash, closed: false, ..before.clone() };
    if durability == Durability::Memory && may_have_lost_cache(recovered, boot_id, mount, accept_loss) {
        let unconfirmed = recovered.unconfirmed_tail.map_or(Term::ZERO, |unconfirmed| unconfirmed.term);
        stored.unconfirmed_tail = Some(unknown_tail(before.term.max(unconfirmed)));
    }
    if accept_loss {
        // The next leader jumps because of this term. A node without a tail needs it too: its directory can be an older copy.
        let tail = stored.unconfirmed_tail.take().or(recovered.unconfirmed_tail);
        stored.term = tail.map_or(before.term, |tail| tail.term.max(before.term)).plus(TERMS_SKIPPED);
        stored.voted_for = None;
        stored.rolled_back = false;
    }
    stored
}

/// Whether entries that were only in the page cache may be lost. The record of the log's end in `/dev/shm` decides (`has_cache`). Without
/// that record, the boot id and the mount decide.
fn may_have_lost_cache(recovered: &Recovered, boot_id: Option<&str>, mount: u64, accept_loss: bool) -> bool {
    let before = &recovered.hard_state;
    if let Some(has_cache) = recovered.has_cache {
        return !before.closed && !has_cache;
    }
    let may_be_lost = before.may_have_lost_cache(boot_id, mount);
    if may_be_lost && !accept_loss {
        tracing::warn!(
            "the last process did not stop cleanly, and /dev/shm has no record of the end of its log. If the machine has run since \
             then, and the file system was unmounted without an error, no event is lost. The playbook 'Power failed in a memory \
             cluster' says how to check this"
        );
    }
    may_be_lost
}

/// The id of this start. The count grows only after a peer has accepted the last start. So a rolled-back directory
/// keeps using a start that its peers do not know, however often it restarts.
///
/// If the operator accepts that the directory may be an older copy, the count jumps beyond every start that the peers may remember.
fn next_start(before: &StoredHardState, nonce: u64, accepts_rollback: bool) -> StartId {
    let StoredHardState { start, start_seen, rolled_back, .. } = *before;
    if accepts_rollback {
        StartId { count: start.count + STARTS_SKIPPED, nonce }
    } else if start.count == 0 || (start_seen && !rolled_back) {
        StartId { count: start.count + 1, nonce }
    } else {
        start
    }
}

fn build_batcher_start(
    recovered: Recovered,
    rebuild: Rebuild,
    configurations: InForce<Configuration>,
    durability: Durability,
    disk_progress: DiskProgress,
    random: u64,
) -> Result<BatcherStart, String> {
    let hard_state = HardState {
        term: recovered.hard_state.term,
        voted_for: recovered.hard_state.voted_for,
        unconfirmed_tail: recovered.unconfirmed_tail,
    };
    let Identity { node_id, incarnation, .. } = recovered.identity;
    let has_other_leader = hard_state.has_other_leader(node_id, recovered.last.term);
    let own = Own { id: node_id, incarnation, contacted: Vec::new(), has_other_leader };
    let memberships =
        memberships_of(&configurations, &own).map_err(|error| format!("the configuration: {error}"))?;

    // A trim that was applied before the stop is in force, even if its segments are still on the disk.
    let log_start = recovered.log_start.max(rebuild.log_start);
    let mut write_times = rebuild.write_times;
    write_times.add_older(&recovered.segment_starts);
    let mut runs = recovered.runs;
    runs.trim_prefix(log_start.index.prev());
    Ok(BatcherStart {
        restored: Restored { hard_state, memberships, log: runs, commit_hint: recovered.commit_hint },
        configurations,
        durability,
        hard_state: recovered.hard_state,
        committed_configuration: rebuild
            .configuration_entry
            .ok_or("the log does not begin with a configuration")?,
        log_start,
        needs_checkpoint: log_start > recovered.log_start || recovered.lacks_checkpoint_copy,
        boundaries: recovered.segment_starts,
        producers: rebuild.producers,
        // Where the log reaches the checkpoint, recovery has already compared the two.
        ahead: rebuild.ahead.filter(|ahead| ahead.index > rebuild.applied.index),
        applied: rebuild.applied,
        suffix: rebuild.suffix,
        chains: rebuild.chains,
        write_times,
        last_log_time_ns: recovered.last_log_time_ns,
        disk_progress,
        random,
    })
}
