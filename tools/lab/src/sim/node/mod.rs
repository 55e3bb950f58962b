//! One simulated node: the real agents over the simulated network, disk and clock, invoked by hand.
//!
//! A *run* invokes all agents except the log writer and the reader until none of them finds work. Those two have
//! their own threads in a real node. Here they have their own turns, each after a drawn disk delay, so that replies
//! can arrive between append and flush. The log writer's reports are delayed further. The batcher may then learn of a
//! flush after it has truncated the flushed entries, and a node can die in between.
//!
//! [`SimNode::start`] decides by the same rules as `node/` whether a damaged disk must be repaired first.

mod assemble;
pub(super) mod clock;
mod counted;
mod running;
mod service;
pub(super) mod shape;
mod site;

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

pub use clock::LocalClock;
pub use running::{Core, Running, Serving};
pub use shape::{CLUSTER, DATA_DIR, GROUP, Shape, client_address, peer_address};

use super::coverage::{rare, recovery::recovery_row};
use super::disk::SimDisk;
use super::net::{Host, Owner, SharedWorld};
use super::report::Violation;
use counted::COUNTED;
use site::Site;
use tercet::agent::Agent;
use tercet::agent::batcher::RetentionSettings;
use tercet::agent::boot::{BootError, boot_with};
use tercet::agent::rings::control::Fatal;
use tercet::backup::{NewNode, RestoreOptions, RestorePlan, Until, plan_restore, restore_to};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::{Incarnation, LogIndex, NodeId, Offset, StartId, Term};
use tercet::base::prng::Prng;
use tercet::base::tls::ClientRefusal;
use tercet::entry::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN, Entry, Member};
use tercet::lifecycle::NodeFailure;
use tercet::log::layout::{HEADER_BYTES, HeaderFound, SegmentHeader};
use tercet::log::{self, Identity, LogError, LogRepair, LogStore, StoredHardState};
use tercet::raft::is_unknown_tail;

/// Small, so that some writes of the thread `node` leave entries for the log writer.
const INLINE_BYTES_MAX: usize = 16 << 10;

/// How a node went down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Crash {
    /// The process died. Its writes stay in the page cache.
    Killed,
    /// The process was asked to stop.
    Stopped,
    /// The machine lost power. Unflushed writes are kept, lost or torn.
    PowerLost,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Alive,
    /// A planned disk fault ended the node.
    DiskFailed,
    /// The agents must be restarted, because damage was found or has been repaired.
    Restart,
    /// The node cannot repair its disk, for this reason.
    RepairFailed(String),
}

pub struct SimNode {
    pub id: NodeId,
    pub disk: SimDisk,
    /// A rolled-back disk gets a new one here, which its files don't have, so that the invariants ignore the node.
    pub incarnation: Incarnation,
    /// An earlier copy of the disk, for a rollback.
    pub copy: Option<SimDisk>,
    /// If this node runs on a copy of a disk: itself, and the nodes whose copies it dials in place of the originals.
    pub known_copies: Vec<NodeId>,
    pub format_count: u32,
    /// The newest cluster version that its build supports.
    pub cluster_version_max: u32,
    pub running: Option<Running>,
    pub start_count: u64,
    /// What its data directory says of this start.
    pub start_id: StartId,
    /// The process before it had the same id, because it ended before it learned that a peer had accepted that id.
    repeats_start_id: bool,
    pub retention: RetentionSettings,
    /// The monotonic clock, which restarts after each power loss.
    pub clock: LocalClock,
    /// It lost its page cache and has not recovered the lost entries yet; see [`SimNode::is_recovering`].
    lost_cache: bool,
    /// Its file system was unmounted and mounted again, and has lost nothing.
    has_new_mount: bool,
    /// The process is stopped until then.
    pub paused_until_ns: u64,
    /// The disk stalls until then.
    pub stalled_until_ns: u64,
    /// The disk has space again then, and files can be opened.
    pub space_at_ns: Option<u64>,
    pub restart_at_ns: Option<u64>,
    pub rare: BTreeMap<&'static str, u64>,
    /// Least and greatest delay of the log writer and the reader.
    pub disk_delay_ns: (u64, u64),
    /// Each flush takes this long during the whole run, and blocks the disk.
    pub flush_ns: u64,
    /// Greatest additional delay of the log writer's reports.
    pub report_delay_ns: u64,
    writer_due_ns: Option<u64>,
    reader_due_ns: Option<u64>,
    reports_due_ns: Option<u64>,
    /// Due time of the reader's next reply.
    replies_due_ns: Option<u64>,
    /// The damage that this process found last.
    last_damage: Option<String>,
    pub repair_start_ns: Option<u64>,
    /// The last start of the agents was for a repair.
    has_repaired: bool,
    /// It was repaired since it last took part, in this process or an earlier one.
    was_repairing: bool,
    /// Its last start came after a repair, or was told to accept the loss of an unconfirmed tail.
    pub started_after_repair: bool,
    /// Damage was found while it took part, so the next start reads the complete log.
    needs_full_read: bool,
    pub serves_since_ns: u64,
    /// The next start gives up the unconfirmed tail, as `--accept-loss` does.
    pub accept_loss: bool,
    /// Since its last start, its files were checked for the erasures up to this offset.
    pub checked_erasures: Offset,
    /// All entries that the log writer ever received, by chain value, even after retention has deleted them.
    pub appended: BTreeMap<u64, Entry>,
    /// How often a file of its archive was damaged.
    pub archive_damage: u64,
    /// Something was sent to a ring, or a deadline has passed, since the last run.
    has_new_work: bool,
    world: SharedWorld,
    prng: Prng,
}

/// Formats a disk for a new cluster, or to join the existing one.
fn format_disk(id: NodeId, shape: &Shape, prng: &mut Prng, joins: bool) -> (SimDisk, Incarnation) {
    let disk = SimDisk::new(prng.next_u64());
    let incarnation = Incarnation(u128::from(prng.next_u64() | 1));
    let identity = Identity { cluster_id: shape.cluster_id, node_id: id, incarnation };
    let first = (!joins).then(|| shape.first_entry());
    log::format(&disk, Path::new(DATA_DIR), identity, first.as_ref(), &shape.log_options())
        .expect("formatting a disk without faults failed");
    (disk, incarnation)
}

impl SimNode {
    /// Formats a node without starting it.
    #[must_use]
    pub fn format(id: NodeId, shape: &Shape, world: &SharedWorld, mut prng: Prng) -> Self {
        let (disk, incarnation) = format_disk(id, shape, &mut prng, id.0 > shape.founders);
        let clock = LocalClock::new(world.borrow().now_ns(), prng.between(1, 1000) * NS_PER_S);
        Self {
            id,
            disk,
            incarnation,
            copy: None,
            known_copies: Vec::new(),
            format_count: 1,
            cluster_version_max: if shape.has_upgrades { CLUSTER_VERSION_MIN } else { CLUSTER_VERSION_MAX },
            running: None,
            start_count: 0,
            start_id: StartId::default(),
            repeats_start_id: false,
            retention: RetentionSettings::default(),
            clock,
            lost_cache: false,
            has_new_mount: false,
            paused_until_ns: 0,
            stalled_until_ns: 0,
            space_at_ns: None,
            restart_at_ns: None,
            rare: BTreeMap::new(),
            disk_delay_ns: (20_000, 2 * NS_PER_MS),
            flush_ns: 0,
            report_delay_ns: 0,
            writer_due_ns: None,
            reader_due_ns: None,
            reports_due_ns: None,
            replies_due_ns: None,
            last_damage: None,
            repair_start_ns: None,
            has_repaired: false,
            was_repairing: false,
            started_after_repair: false,
            needs_full_read: false,
            serves_since_ns: 0,
            accept_loss: false,
            checked_erasures: Offset::ZERO,
            archive_damage: 0,
            appended: BTreeMap::from([(shape.first_entry().chain(), shape.first_entry())]),
            has_new_work: false,
            world: Rc::clone(world),
            prng,
        }
    }

    #[must_use]
    pub fn host(&self) -> Host {
        site::find_host(self.id, &self.known_copies)
    }

    /// Another machine with a snapshot of this node's disk. It starts at once.
    #[must_use]
    pub fn make_copy(&self, shape: &Shape, seed: u64) -> Self {
        let mut copy = Self::format(self.id, shape, &self.world, Prng::new(seed));
        copy.disk = self.disk.snapshot(seed);
        copy.incarnation = self.incarnation;
        copy.known_copies = vec![self.id];
        copy.restart_at_ns = Some(self.world.borrow().now_ns());
        copy
    }

    /// The agents of a node that takes part; `None` if it is down or in repair.
    #[must_use]
    pub fn serving(&self) -> Option<&Serving> {
        self.running.as_ref().and_then(Running::serving)
    }

    /// As `lifecycle/security.rs` does. A restart ends it.
    pub fn set_client_refusal(&self, refusal: Option<ClientRefusal>) {
        if let Some(running) = &self.running {
            running.control.set_client_refusal(refusal);
            running.due.set(None);
        }
    }

    /// Whether it runs, and its archive has all kept events before the log's start, and no removed one.
    #[must_use]
    pub fn has_whole_archive(&self) -> bool {
        let Some(serving) = self.serving() else { return false };
        let rules = serving.batcher.archive_rules();
        let log_start = serving.batcher.log_start_offset();
        let report = || serving.reader.archive().report(log_start, log_start);
        rules.index == LogIndex::ZERO
            || report().is_some_and(|report| report.clean_index == rules.index && report.count_missing() == 0)
    }

    /// Whether a connection that names this start must lead to the current process, and not to one that has ended.
    #[must_use]
    pub fn is_identified_by(&self, start: Option<StartId>) -> bool {
        start == Some(self.start_id) && !self.repeats_start_id
    }

    /// Whether it runs only to repair its disk.
    #[must_use]
    pub fn is_repairing(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.serving().is_none())
    }

    /// Recovers the disk and starts the agents, or starts a repair if the disk needs it.
    ///
    /// # Errors
    /// The disk cannot be opened, and a repair is not possible.
    pub fn start(&mut self, shape: &Shape) -> Result<(), BootError> {
        assert!(self.running.is_none(), "the node is already running");
        self.start_count += 1;
        self.checked_erasures = Offset::ZERO;
        self.restart_at_ns = None;
        self.paused_until_ns = 0;
        // A supervisor restarts a process that cannot open its files until it can.
        self.disk.refuse_files(None);
        if let Some(row) = recovery_row(&self.disk, shape) {
            self.count_rare(row, 1);
        }
        let seed = self.prng.next_u64();
        let world = Rc::clone(&self.world);
        let clock = self.clock.clone();
        let identity = Identity::read(&self.disk, Path::new(DATA_DIR)).map_err(LogError::from)?;
        let id = self.id;
        let incarnation = identity.incarnation;
        let cluster_version_max = self.cluster_version_max;
        self.retention = shape.retention[self.prng.below(2) as usize];
        let site = Site {
            id,
            incarnation,
            seed,
            shape,
            world: &world,
            clock: &clock,
            cluster_version_max,
            retention: self.retention,
            known_copies: self.known_copies.clone(),
        };
        let own = Member { node_id: id, incarnation: Incarnation(0) };
        let joining = shape.first_configuration().with_member(own, false);
        // A cluster of one node has nobody to join.
        let joining = Some(&joining).filter(|joining| !joining.voters.is_empty());
        let options = shape.log_options();
        let options = if self.needs_full_read { options.with_full_read() } else { options };
        match boot_with(self.disk.clone(), Path::new(DATA_DIR), options, self.accept_loss, joining) {
            Ok(booted) => {
                self.note_start(&booted);
                self.running = Some(site.assemble_serving(booted));
            }
            Err(error) => {
                let repair = self.open_repair(error, shape)?;
                match repair {
                    Some(repair) => self.running = Some(site.assemble_repair(repair)),
                    None => return self.start(shape),
                }
            }
        }
        self.has_new_work = true;
        let now_ns = self.world.borrow().now_ns();
        self.repair_start_ns = self.is_repairing().then_some(now_ns);
        self.serves_since_ns = now_ns;
        self.writer_due_ns = Some(now_ns);
        self.reader_due_ns = Some(now_ns);
        Ok(())
    }

    fn note_start(&mut self, booted: &tercet::agent::boot::Booted<SimDisk>) {
        self.repeats_start_id = self.start_id == booted.start.hard_state.start;
        self.start_id = booted.start.hard_state.start;
        let unconfirmed = booted.start.restored.hard_state.unconfirmed_tail;
        self.count_rare("torn_tail_cut", u64::from(booted.cut.is_some()));
        self.count_rare("claimed_tail", u64::from(unconfirmed.is_some()));
        self.count_rare("in_doubt", u64::from(unconfirmed.is_some_and(is_unknown_tail)));
        self.count_rare("started_ahead", u64::from(booted.start.ahead.is_some()));
        let has_lost_nothing =
            std::mem::take(&mut self.has_new_mount) && booted.cut.is_none() && !self.was_repairing;
        assert!(!has_lost_nothing || !unconfirmed.is_some_and(is_unknown_tail), "an unmount loses nothing");
        self.started_after_repair = std::mem::take(&mut self.was_repairing) || self.accept_loss;
        self.needs_full_read = false;
        self.accept_loss = false;
        if std::mem::take(&mut self.has_repaired) {
            // The repair worked. The same damage at a later time is new damage.
            self.last_damage = None;
        }
    }

    /// Opens a damaged data directory for repair, if other nodes can repair it. Returns `None` if the header of a
    /// file was rebuilt; the caller then tries to start again.
    fn open_repair(
        &mut self,
        error: BootError,
        shape: &Shape,
    ) -> Result<Option<LogRepair<SimDisk>>, BootError> {
        if !matches!(error, BootError::Log(LogError::Corrupt(_) | LogError::MissingSegment { .. })) {
            // A failed flush may have dropped cached entries.
            self.lost_cache = true;
            return Err(error);
        }
        let repair = match LogRepair::open(self.disk.clone(), Path::new(DATA_DIR), shape.log_options()) {
            Ok(repair) => repair,
            Err(LogError::Corrupt(_) | LogError::MissingSegment { .. }) => return Err(error),
            Err(other) => return Err(other.into()),
        };
        let first = repair.runs().first().map(ToString::to_string);
        let rebuilt = repair.rebuilt().first().map(|file| file.display().to_string());
        self.count_rare("head_rebuilt", repair.rebuilt().len() as u64);
        if first.is_none() && rebuilt.is_some() && rebuilt != self.last_damage {
            self.last_damage = rebuilt;
            return Ok(None);
        }
        if first.is_none() || first == self.last_damage || shape.nodes < 2 {
            return Err(error);
        }
        self.count_rare("started_to_mend", 1);
        self.last_damage = first;
        self.has_repaired = true;
        self.was_repairing = true;
        Ok(Some(repair))
    }

    /// Whether it may have lost entries that it acknowledged.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        match self.serving() {
            Some(serving) => serving.batcher.raft().unconfirmed_tail().is_some(),
            None => self.lost_cache,
        }
    }

    /// Until then it reads no old entries. In a `memory` cluster it finishes no flush either, but continues writing.
    pub const fn stall_reader(&mut self, until_ns: u64) {
        self.reader_due_ns = Some(until_ns);
    }

    pub fn hang_service(&mut self, kind: tercet::base::service::ServiceKind, until_ns: u64) {
        if let Some(Running { core: Core::Serving(serving), .. }) = &mut self.running {
            serving.services[kind as usize].iter_mut().for_each(|service| service.hang_until(until_ns));
        }
    }

    /// The damage that this process found last.
    #[must_use]
    pub fn last_damage(&self) -> Option<&str> {
        self.last_damage.as_deref()
    }

    /// The index of its unconfirmed tail, if it has waited for a leader for longer than `timeout_ns`.
    #[must_use]
    pub fn find_stuck_tail(&self, now_ns: u64, timeout_ns: u64) -> Option<LogIndex> {
        let raft = self.serving()?.batcher.raft();
        let waits = raft.leader().is_none() && self.serves_since_ns + timeout_ns < now_ns;
        raft.unconfirmed_tail().filter(|_| waits).map(|unconfirmed| unconfirmed.index)
    }

    /// During a repair: the first entry that it asks the other nodes for.
    #[must_use]
    pub fn requested_index(&self) -> Option<LogIndex> {
        self.running.as_ref().and_then(Running::requested_index)
    }

    /// Ends the node at once. Its agents and sockets are gone, and also its unsynced writes if the power was lost.
    pub fn crash(&mut self, crash: Crash) {
        self.collect_rare_states();
        if crash == Crash::Stopped
            && let Some(serving) = self.running.as_mut().and_then(Running::serving_mut)
        {
            serving.writer.on_close();
        }
        let has_failed = self.running.as_ref().is_some_and(|running| running.control.fatal().is_some());
        self.has_new_mount = false;
        self.lost_cache = crash == Crash::PowerLost || self.is_recovering() || has_failed;
        self.count_rare("mounted_again", u64::from(crash != Crash::PowerLost && self.disk.has_given_up()));
        self.world.borrow_mut().kill_host(self.host(), crash == Crash::PowerLost);
        self.running = None;
        self.writer_due_ns = None;
        self.reader_due_ns = None;
        self.reports_due_ns = None;
        self.replies_due_ns = None;
        self.has_new_work = false;
        self.repair_start_ns = None;
        // The next process doesn't know this.
        self.last_damage = None;
        self.has_repaired = false;
        self.needs_full_read = false;
        match crash {
            Crash::PowerLost => {
                let now_ns = self.world.borrow().now_ns();
                self.clock = LocalClock::new(now_ns, self.prng.between(1, 1000) * NS_PER_S);
                self.disk.restart();
            }
            Crash::Killed | Crash::Stopped => self.disk.kill(),
        }
    }

    /// Unmounts the file system of a killed node, and mounts it again.
    pub fn mount_again(&mut self) {
        self.disk.mount_again();
        self.has_new_mount = !self.lost_cache;
    }

    /// The next start runs a build that supports the newest cluster version.
    pub const fn upgrade(&mut self) {
        self.cluster_version_max = CLUSTER_VERSION_MAX;
    }

    /// Replaces the disk by an empty one, formatted with the same node id.
    pub fn replace_disk(&mut self, shape: &Shape) {
        self.crash(Crash::PowerLost);
        // The first entry of a restored cluster is not the one of a formatted directory.
        let joins = shape.cluster_id != CLUSTER
            || (shape.changes_members()
                && (shape.founders == 1 || self.id.0 > shape.founders || self.prng.chance(500_000)));
        (self.disk, self.incarnation) = format_disk(self.id, shape, &mut self.prng, joins);
        self.format_count += 1;
        self.copy = None;
        self.lost_cache = false;
        self.was_repairing = false;
        self.space_at_ns = None;
    }

    /// Adds the log's first entry to an empty log, as if the node had died after a leader of `term` sent it.
    pub fn receive_first_entry(&mut self, shape: &Shape, term: Term) -> Result<(), LogError> {
        let (mut store, recovered) =
            LogStore::open(self.disk.clone(), Path::new(DATA_DIR), shape.log_options(), &mut |_, _| {})?;
        store.write_hard_state(&StoredHardState { term, ..recovered.hard_state })?;
        store.append(shape.first_entry())?;
        store.flush()?;
        drop(store);
        self.disk.kill();
        Ok(())
    }

    /// Replaces the disk by one with the data directory of a new cluster, which begins with the copy.
    ///
    /// # Errors
    /// The copy is not valid.
    pub fn restore(
        &mut self,
        copy: &SimDisk,
        until: Until,
        shape: &Shape,
    ) -> Result<RestorePlan<SimDisk>, NodeFailure> {
        self.replace_disk(shape);
        self.disk = SimDisk::new(self.prng.next_u64());
        let dir = Path::new(DATA_DIR);
        let options = shape.log_options();
        let kept_patterns = shape.kept_by_restore.iter().map(ToString::to_string).collect();
        let choices = RestoreOptions { until, kept_patterns, ..RestoreOptions::default() };
        let mut restored = plan_restore(copy, dir, shape.first_configuration(), &choices)?;
        let node = NewNode {
            disk: self.disk.clone(),
            dir,
            options,
            node_id: self.id,
            incarnation: self.incarnation,
        };
        restore_to(&mut restored, &node)?;
        // Retention may delete the new configuration later.
        log::verify(&self.disk, dir, &options, &mut |entry, _| {
            if entry.header().index > restored.last.header.index {
                let entry = Entry::decode(entry.bytes()).expect("it was just written");
                self.appended.insert(entry.chain(), entry);
            }
        })?;
        self.format_count = 1;
        self.restart_at_ns = Some(self.world.borrow().now_ns() + self.prng.below(500 * NS_PER_MS));
        Ok(restored)
    }

    /// Replaces the disk by its earlier copy.
    pub fn roll_back_disk(&mut self) {
        let Some(copy) = self.copy.take() else { return };
        self.crash(Crash::PowerLost);
        self.disk = copy;
        self.incarnation = Incarnation(u128::from(self.prng.next_u64() | 1));
        self.lost_cache = false;
        self.was_repairing = false;
        self.space_at_ns = None;
    }

    /// Whether its peers have told it that its disk was rolled back.
    #[must_use]
    pub fn has_noticed_rollback(&self) -> bool {
        self.serving().is_some_and(|serving| serving.batcher.raft().is_halted())
    }

    pub fn close(&mut self) {
        self.collect_rare_states();
        if let Some(mut running) = self.running.take() {
            if let Some(serving) = running.serving_mut() {
                serving.writer.on_close();
                serving.batcher.on_close();
            }
            self.world.borrow_mut().kill_host(self.host(), false);
            drop(running);
            self.disk.kill();
        }
        self.writer_due_ns = None;
        self.reader_due_ns = None;
        self.reports_due_ns = None;
        self.replies_due_ns = None;
        self.has_new_work = false;
    }

    pub fn count_rare(&mut self, name: &'static str, count: u64) {
        *self.rare.entry(name).or_insert(0) += count;
    }

    /// Adds the counters of a process that ends to the rare states.
    fn collect_rare_states(&mut self) {
        let Some(running) = &self.running else { return };
        // Installing a checkpoint also starts a new generation of the log.
        let generations = running.serving().map_or(0, |serving| serving.batcher.raft().log_generation());
        let installed = running.counters.value("batcher_checkpoints_installed").unwrap_or(0);
        let truncations = generations.saturating_sub(installed);
        let counted = COUNTED.map(|(name, counter)| (name, running.counters.value(counter).unwrap_or(0)));
        self.count_rare("conflict_truncation", truncations);
        let heads = self.disk.files().into_iter().map(|file| self.disk.peek(&file, 0, HEADER_BYTES));
        let is_recycled = |head: &Vec<u8>| matches!(SegmentHeader::decode(head), HeaderFound::Good(header) if header.recycled);
        let recycled = heads.filter(is_recycled).count() as u64;
        self.count_rare(rare::RECYCLED, recycled);
        for (name, count) in counted {
            self.count_rare(name, count);
        }
    }

    /// When the node next needs a turn without outside events.
    #[must_use]
    pub fn next_due_ns(&self, now_ns: u64) -> Option<u64> {
        let Some(running) = &self.running else { return self.restart_at_ns };
        if now_ns < self.paused_until_ns {
            return Some(self.paused_until_ns);
        }
        let (own, is_stalled) = running.find_due();
        let own = own.map(|at| self.clock.world_when(at));
        let service = running.serving().and_then(|serving| {
            serving.services.iter().flatten().filter_map(service::SimService::due_ns).min()
        });
        let disk =
            [self.writer_due_ns, self.reader_due_ns, self.reports_due_ns, self.replies_due_ns, service]
                .into_iter()
                .flatten();
        // While the disk stalls, the deadlines of its agents wait. The other agents go on.
        let disk = disk.map(|at| at.max(self.stalled_until_ns));
        let again = is_stalled.then_some(now_ns + NS_PER_MS);
        let has_new_work = self.has_new_work.then_some(now_ns);
        let own = own.map(|at| self.skip_stalled_deadline(running, at, now_ns));
        disk.chain(own).chain(again).chain(has_new_work).chain(self.space_at_ns).min()
    }

    /// Without this, a deadline of the log writer or the reader that passes during a disk stall would stop the time.
    fn skip_stalled_deadline(&self, running: &Running, at_ns: u64, now_ns: u64) -> u64 {
        if now_ns >= self.stalled_until_ns || at_ns > now_ns {
            return at_ns;
        }
        let others = running.agents().filter_map(Agent::next_deadline_ns).min();
        others.map_or(self.stalled_until_ns, |at| self.clock.world_when(at).min(self.stalled_until_ns))
    }

    /// Names the agents whose deadlines have passed, for messages.
    #[must_use]
    pub fn describe_due(&self, now_ns: u64) -> String {
        let Some(running) = &self.running else { return format!("down, start {}", self.start_count) };
        let own_ns = self.clock.at(now_ns);
        let due = running.agents().filter(|agent| agent.next_deadline_ns().is_some_and(|at| at <= own_ns));
        let names: Vec<&str> = due.map(Agent::name).collect();
        format!("{names:?}, log writer {:?}, reader {:?}", self.writer_due_ns, self.reader_due_ns)
    }

    /// Runs everything that is due until no agent finds work.
    ///
    /// # Errors
    /// A livelock, or a fatal error that no planned fault explains.
    pub fn run(&mut self, now_ns: u64, shape: &Shape) -> Result<Outcome, Violation> {
        if self.space_at_ns.is_some_and(|at| at <= now_ns) {
            self.space_at_ns = None;
            self.disk.set_capacity(u64::MAX);
            self.disk.refuse_files(None);
        }
        match &self.running {
            Some(running) if now_ns >= self.paused_until_ns => running.due.set(None),
            _ => return Ok(Outcome::Alive),
        }
        let delay_ns = self.prng.between(self.disk_delay_ns.0, self.disk_delay_ns.1);
        if now_ns >= self.stalled_until_ns {
            self.run_disk(now_ns, delay_ns);
            self.deliver_reply(now_ns, delay_ns);
        }
        let host = self.host();
        let Some(running) = &mut self.running else { return Ok(Outcome::Alive) };
        if running.control.fatal().is_none() {
            let passes =
                running.run_agents((host, now_ns), &self.clock, &self.world, shape, &mut self.prng)?;
            self.has_new_work = passes == shape.passes_until_pause;
            if self.has_new_work {
                self.paused_until_ns = now_ns + NS_PER_MS;
            }
            if passes > 1 {
                self.writer_due_ns.get_or_insert(now_ns + delay_ns);
                self.reader_due_ns.get_or_insert(now_ns + delay_ns);
            }
            self.run_service(now_ns, delay_ns);
        }
        self.outcome()
    }

    /// The service may need the reader, so it waits while the disk stalls.
    fn run_service(&mut self, now_ns: u64, delay_ns: u64) {
        let Some(serving) = self.running.as_mut().and_then(Running::serving_mut) else { return };
        for service in serving.services.iter_mut().flatten() {
            if now_ns < self.stalled_until_ns {
                service.note_wake(now_ns);
            } else if service.run(now_ns, &self.clock, (&mut serving.reader, &mut serving.writer)) {
                self.has_new_work = true;
                self.reader_due_ns.get_or_insert(now_ns + delay_ns);
            }
        }
    }

    fn run_disk(&mut self, now_ns: u64, delay_ns: u64) {
        let own_ns = self.clock.at(now_ns);
        let Some(serving) = self.running.as_mut().and_then(Running::serving_mut) else {
            self.writer_due_ns = None;
            self.reader_due_ns = None;
            self.reports_due_ns = None;
            self.replies_due_ns = None;
            return;
        };
        let is_due = |at: Option<u64>, deadline: Option<u64>| {
            at.is_some_and(|at| at <= now_ns) || deadline.is_some_and(|at| at <= own_ns)
        };
        if self.flush_ns > 0 && self.reports_due_ns.take_if(|at| *at <= now_ns).is_some() {
            // Before the next flush, whose reports are not due.
            let all = serving.forward_reports();
            self.reports_due_ns = (!all).then_some(now_ns + NS_PER_MS);
        }
        if is_due(self.writer_due_ns, serving.writer.next_deadline_ns()) {
            serving.forward_commands(&mut self.appended);
            let syncs = self.disk.syncs();
            // As the thread `node` does, unless it is busy.
            let work =
                if serving.writer.can_write_inline(INLINE_BYTES_MAX, own_ns) && self.prng.chance(750_000) {
                    serving.writer.write_inline(INLINE_BYTES_MAX, own_ns);
                    1
                } else {
                    serving.writer.do_work(own_ns, &[])
                };
            let flushes_ns = (self.disk.syncs() - syncs) * self.flush_ns;
            self.stalled_until_ns = self.stalled_until_ns.max(now_ns + flushes_ns);
            self.writer_due_ns = (work > 0).then_some(now_ns + delay_ns);
            if serving.writer.store().is_syncing() {
                // In a `memory` cluster, the reader syncs.
                self.reader_due_ns.get_or_insert(now_ns + delay_ns + self.flush_ns);
            }
            let late_ns = if self.prng.chance(500_000) { 0 } else { self.prng.below(delay_ns + 1) };
            let late_ns = late_ns + self.prng.below(self.report_delay_ns + 1) + flushes_ns;
            self.reports_due_ns.get_or_insert(now_ns + late_ns);
        }
        if self.reports_due_ns.is_some_and(|at| at <= now_ns) {
            let all = serving.forward_reports();
            self.reports_due_ns = (!all).then_some(now_ns + NS_PER_MS);
        }
        if is_due(self.reader_due_ns, serving.reader.next_deadline_ns()) {
            let work = serving.reader.do_work(own_ns, &[]);
            self.reader_due_ns = (work > 0).then_some(now_ns + delay_ns);
            if serving.writer.store().is_syncing() {
                self.writer_due_ns = Some(now_ns);
            }
            self.replies_due_ns.get_or_insert(now_ns);
        }
    }

    /// Delivers at most one reply of the reader.
    fn deliver_reply(&mut self, now_ns: u64, delay_ns: u64) {
        // Reads fail once the power is lost, but a real machine could not send that error.
        if self.replies_due_ns.is_none_or(|at| at > now_ns) || self.disk.is_down() {
            return;
        }
        let Some(serving) = self.running.as_mut().and_then(Running::serving_mut) else {
            self.replies_due_ns = None;
            return;
        };
        let all = serving.forward_reply();
        self.replies_due_ns = (!all).then_some(now_ns + delay_ns);
    }

    /// Turns the agents' results into an outcome, by the same rules as `node/` in a real process.
    fn outcome(&mut self) -> Result<Outcome, Violation> {
        let Some(running) = &self.running else { return Ok(Outcome::Alive) };
        match running.control.fatal() {
            // The power was lost while the reader wrote a topic list.
            None if self.disk.is_down() => return Ok(Outcome::DiskFailed),
            None => {}
            Some(Fatal::Disk(_) | Fatal::DiskFull(_)) => return Ok(Outcome::DiskFailed),
            Some(Fatal::Divergence(text)) if running.serving().is_none() => {
                return Ok(Outcome::RepairFailed(text));
            }
            Some(fatal) => {
                return Err(Violation::new(
                    "nodes keep running",
                    format!("node {}: {}", self.id, fatal.line()),
                ));
            }
        }
        if running.serving().is_none() {
            return Ok(if running.control.is_stopped() { Outcome::Restart } else { Outcome::Alive });
        }
        match running.control.damage() {
            None => Ok(Outcome::Alive),
            found if found == self.last_damage => {
                // The next start read the complete log, so it should have found and repaired this damage.
                let what = found.unwrap_or_default();
                let what =
                    format!("node {}: {what}; found again after a start that read the complete log", self.id);
                Err(Violation::new("damage is repaired", what))
            }
            found => {
                self.last_damage = found;
                self.needs_full_read = true;
                self.count_rare("damage_found_while_serving", 1);
                Ok(Outcome::Restart)
            }
        }
    }
}

/// The address for the readiness of a client.
#[must_use]
pub const fn client_owner(host: Host) -> Owner {
    (host, 0)
}
