//! Everything about a run that is decided before it begins.
//!
//! Each part draws from its own generator, which is made from the seed and the name of the part. So a new draw changes no
//! other part.

use std::sync::Arc;
use tercet::agent::service::ServiceLimits;

use super::faults::fault;
use super::faults::focus::Focus;
use super::faults::plan::FaultPlan;
use super::net::Causes;
use super::node::{CLUSTER, Shape};
use super::program::Kind;
use super::workload::{PublisherPlan, ServiceKind};
use tercet::agent::batcher::{BatcherLimits, RetentionSettings};
use tercet::agent::delivery::DeliveryLimits;
use tercet::agent::dispatcher::DispatcherLimits;
use tercet::archive::{ArchiveLimits, ErasureLimits};
use tercet::base::checksum::hash64;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::NodeId;
use tercet::base::limits::WRITES_MAX;
use tercet::base::prng::Prng;
use tercet::entry::{BatchLimits, Durability, PARTITIONS};
use tercet::log::ListLimits;
use tercet::settings::ElectionSettings;

/// With these limits, the rules soon forget erasures.
pub(super) const FEW_ERASURES: ErasureLimits =
    ErasureLimits { records_max: 3, deletions_max: 4, recent: 0, lag: 2 };

/// Something that a run has or not.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// One, four or five nodes, and not three.
    OtherSize,
    /// Fewer nodes begin the cluster. The operator adds and removes others.
    MemberChanges,
    /// One more node is a standby node. If the cluster is restored, then from that node.
    Standby,
    /// The nodes start with the cluster version and the protocol of the previous release.
    Upgrades,
    /// The durability is `memory`.
    Memory,
    /// Producers expire soon, and the log keeps their names.
    Names,
    /// Clients soon reach their share of the node's memory.
    SmallShares,
    /// Short subscriptions, and linearizable reads.
    Readers,
    /// A publisher of the real client.
    Library,
    Consumers,
    Workers,
    Service,
    Ids,
    /// Programs that use tables. The run also has a service.
    Tables,
    /// Rows expire, programs delay events and take a lock. All wall clocks except one are right. The run also has a service.
    Timers,
    /// Programs commit transactions. The run also has a service.
    Transactions,
    /// A program changes the rules of the archive, and others read old events.
    Archive,
    /// Two gateways for Kafka, with producers and groups.
    Kafka,
    /// Nodes are asked to stop, and not killed. After a disk error, their file system is read-only.
    CleanStops,
    SlowDisks,
    SlowLinks,
    /// One sequence of faults replaces the random ones.
    Focus,
    /// After the faults, a minority stays faulty.
    FaultyMinority,
    /// After the faults, the disk of a leader hangs while it has to read.
    ReadingLeader,
    /// After the faults, the nodes refuse new clients.
    RefusedClients,
    /// After the faults, the cluster is restored from its backup.
    Restore,
}

impl Feature {
    /// Each feature, and how many of a million runs have it, unless their profile decides that.
    pub const RATES: &[(Self, u64)] = &[
        (Self::OtherSize, 400_000),
        (Self::MemberChanges, 200_000),
        (Self::Standby, 150_000),
        (Self::Upgrades, 300_000),
        (Self::Memory, 200_000),
        (Self::Names, 500_000),
        (Self::SmallShares, 35_000),
        (Self::Readers, 1_000_000),
        (Self::Library, 150_000),
        (Self::Consumers, 200_000),
        (Self::Workers, 125_000),
        (Self::Service, 100_000),
        (Self::Ids, 100_000),
        (Self::Tables, 50_000),
        (Self::Timers, 50_000),
        (Self::Transactions, 50_000),
        (Self::Archive, 100_000),
        (Self::Kafka, 50_000),
        (Self::CleanStops, 100_000),
        (Self::SlowDisks, 90_000),
        (Self::SlowLinks, 170_000),
        (Self::Focus, 30_000),
        (Self::FaultyMinority, 400_000),
        (Self::ReadingLeader, 1_000_000),
        (Self::RefusedClients, 60_000),
        (Self::Restore, 125_000),
    ];
}

/// The generator of one part of a run.
#[must_use]
pub fn generator(seed: u64, part: &str) -> Prng {
    Prng::new(hash64(seed, part.as_bytes()))
}

/// Whether the consumer that uses `next` is a shared one.
pub(super) fn is_reader_shared(seed: u64) -> bool {
    generator(seed, "reader").chance(200_000)
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub features: Vec<Feature>,
    pub shape: Shape,
    pub publishers: Vec<PublisherPlan>,
    pub workers: WorkersPlan,
    /// The program of [`Feature::Library`].
    pub library: Kind,
    /// `None`: there are no random faults.
    pub faults: Option<FaultPlan>,
    /// Simulated time with random faults.
    pub faults_ns: u64,
}

impl Plan {
    /// Draws a run with exactly these features. `nodes` replaces the drawn number.
    #[must_use]
    pub fn draw(seed: u64, features: &[Feature], nodes: Option<u16>) -> Self {
        let has = |feature| features.contains(&feature);
        let mut shape = draw_shape(&mut generator(seed, "shape"));
        let drawn =
            if has(Feature::OtherSize) { [5, 5, 1, 4][generator(seed, "size").below(4) as usize] } else { 3 };
        shape.nodes = nodes.unwrap_or(drawn);
        shape.founders = shape.nodes;
        shape.retention = draw_retention(&mut generator(seed, "retention"), shape.segment_bytes);
        for (feature, _) in Feature::RATES.iter().filter(|(feature, _)| has(*feature)) {
            add_feature(&mut shape, *feature, &mut generator(seed, &format!("settings of {feature:?}")));
        }
        if has(Feature::SlowLinks) {
            // A node copies one block of an archive in each round trip. With smaller blocks, a copy would take minutes.
            shape.archive.block_bytes = shape.archive.block_bytes.max(16 << 10);
        }
        shape.names_max += if has(Feature::Workers) { PARTITIONS as u32 } else { 0 };
        shape.names_max +=
            if has(Feature::Consumers) && is_reader_shared(seed) { PARTITIONS as u32 } else { 0 };
        let publishers = draw_publishers(&mut generator(seed, "publishers"), &shape);
        let mut faults = FaultPlan::draw(&mut generator(seed, "rates of faults"));
        faults.stops_nodes = has(Feature::CleanStops);
        if has(Feature::Timers) {
            // A lock allows for clocks that differ by a tenth.
            faults.drift_max = faults.drift_max.min(50_000);
        }
        let features = features.to_vec();
        let faults_ns = 6 * NS_PER_S;
        let workers = WorkersPlan::draw(&mut generator(seed, "kind of workers"));
        let library = Kind::Publisher;
        let mut plan =
            Self { seed, features, shape, publishers, workers, library, faults: Some(faults), faults_ns };
        if has(Feature::Focus) && nodes.is_none() {
            plan.focus_on(Focus::ALL[plan.generator("focus").below(Focus::ALL.len() as u64) as usize]);
        }
        plan
    }

    /// Removes all random faults and the small limits. A script or a test injects its own faults.
    pub fn calm(&mut self) {
        self.faults = None;
        self.shape = Shape {
            segment_bytes: 512 << 10,
            batch: BatchLimits { events_max: 64, ..self.shape.batch },
            batcher: BatcherLimits { service: self.shape.batcher.service, ..BatcherLimits::default() },
            delivery: DeliveryLimits::default(),
            lists: ListLimits::default(),
            election: ElectionSettings::default(),
            retention: [RetentionSettings::default(); 2],
            remembers_names: true,
            ..self.shape.clone()
        };
        let publisher = PublisherPlan {
            window: 50,
            has_keys: false,
            frame_events: 8,
            pause_ns: 5 * NS_PER_MS,
            twice_per_million: 0,
            again_per_million: 0,
            idle_per_million: 0,
            idle_ns: 0,
            unused_names_per_million: 0,
            is_anonymous: false,
            nodes: self.shape.nodes,
        };
        self.publishers = vec![publisher; 2];
    }

    /// `is_enabled` says whether the run has a random fault.
    pub(super) fn causes(&self, is_enabled: impl Fn(&'static str) -> bool) -> Causes {
        use fault::{
            BIT_ROT, DISK_ERROR, FILES_REFUSED, LOST_WRITE, MISDIRECTED_WRITE, READ_ERROR, TAIL_ROT,
        };
        let damage =
            [BIT_ROT, DISK_ERROR, FILES_REFUSED, LOST_WRITE, MISDIRECTED_WRITE, READ_ERROR, TAIL_ROT];
        let adds_names =
            |publisher: &PublisherPlan| publisher.unused_names_per_million > 0 || publisher.is_anonymous;
        Causes {
            has_many_names: self.publishers.iter().any(adds_names),
            // Any node can lack a part of the archive for a while.
            has_bad_disks: self.has(Feature::Archive)
                || (self.faults.is_some() && damage.into_iter().any(is_enabled)),
        }
    }

    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    #[must_use]
    pub fn generator(&self, part: &str) -> Prng {
        generator(self.seed, part)
    }
}

fn add_feature(shape: &mut Shape, feature: Feature, prng: &mut Prng) {
    match feature {
        Feature::MemberChanges => {
            shape.founders = if shape.nodes > 3 && prng.chance(500_000) { 3 } else { 1 };
        }
        Feature::Standby => {
            shape.nodes += 1;
            shape.standby = Some(NodeId(shape.nodes));
        }
        Feature::Upgrades => shape.has_upgrades = true,
        Feature::Memory => shape.durability = Durability::Memory,
        // Publishers cannot continue after their producer expires, unless the log keeps the producers' names.
        Feature::Names => {
            shape.remembers_names = true;
            shape.producers_window_ns = prng.between(100, 1500) * NS_PER_MS;
        }
        Feature::SmallShares => {
            shape.dispatcher.shared_bytes_min = 1 << 10;
            shape.delivery.turn_bytes = 1;
        }
        Feature::Service => add_service(shape, prng),
        // The number of names is also the size of the table of ids.
        Feature::Ids => {
            shape.batcher.checkpoint_bytes_limit = 2 << 10;
            shape.names_max = 50;
        }
        Feature::Tables => {
            // Each table's publisher has a name, and so has each partition. A few rows reach the smallest limit.
            shape.names_max = 1000;
            shape.batcher.tables_bytes_max = [3_300, u64::MAX, u64::MAX][prng.below(3) as usize];
        }
        // Timers that never fire, and the rows of transactions, would keep small tables full.
        Feature::Timers | Feature::Transactions => {
            shape.names_max = 1000;
            shape.batcher.tables_bytes_max = u64::MAX;
        }
        Feature::Archive => {
            shape.archive = ArchiveLimits {
                copied_bytes: ArchiveLimits::default().copied_bytes,
                block_bytes: prng.between(1 << 10, 16 << 10) as usize,
                rows_bytes: [100, 1 << 20, 1 << 20][prng.below(3) as usize],
                merge_count: prng.between(2, 6) as usize,
                merged_bytes: prng.between(32 << 10, 512 << 10),
                step_bytes: prng.between(8 << 10, 256 << 10),
                scrub_pause_ns: NS_PER_S,
                erasures: if prng.chance(250_000) { FEW_ERASURES } else { ErasureLimits::default() },
            };
            shape.batcher.erasures = shape.archive.erasures;
            // The first pattern is wider than another rule can be, and the second one is narrower.
            shape.kept_by_restore = if prng.chance(500_000) { &["q*", "t/a"] } else { &[] };
            // So small a directory can end a file with each entry. With the usual pause, hundreds of them would take minutes.
            if shape.archive.rows_bytes == 100 {
                shape.lists.pause_ns = NS_PER_MS;
            }
        }
        // Each epoch has a name. If it expired, its last batches could be stored twice.
        Feature::Kafka => {
            shape.names_max = 1000;
            shape.producers_window_ns = 3600 * NS_PER_S;
        }
        // With less in flight, or smaller segments, a follower that is behind would need minutes.
        Feature::SlowDisks => {
            shape.segment_bytes = 512 << 10;
            shape.batcher.unsettled_bytes_limit = prng.between(256 << 10, 512 << 10);
        }
        _ => {}
    }
}

/// About half of the runs have retention, with small limits. In some of them the nodes have different limits.
fn draw_retention(prng: &mut Prng, segment_bytes: u64) -> [RetentionSettings; 2] {
    let first = draw_limits(prng, segment_bytes);
    [first, if prng.chance(300_000) { draw_limits(prng, segment_bytes) } else { first }]
}

fn draw_limits(prng: &mut Prng, segment_bytes: u64) -> RetentionSettings {
    let bytes = prng.chance(400_000).then(|| prng.below(3) * segment_bytes);
    let age_ns = prng.chance(200_000).then(|| prng.between(100, 3000) * NS_PER_MS);
    RetentionSettings { bytes, age_ns, slack_bytes: prng.below(3) * segment_bytes, slack_age_ns: None }
}

/// Three nodes without features and without retention.
fn draw_shape(prng: &mut Prng) -> Shape {
    Shape {
        cluster_id: CLUSTER,
        nodes: 3,
        founders: 3,
        standby: None,
        has_upgrades: false,
        durability: Durability::Disk,
        segment_bytes: [64 << 10, 128 << 10, 512 << 10][prng.below(3) as usize],
        batch: BatchLimits {
            events_max: Some(prng.between(1, 64) as usize).filter(|max| *max <= 48).unwrap_or(WRITES_MAX),
            bytes_max: 24 << 10,
            delay_max_ns: NS_PER_MS,
        },
        batcher: BatcherLimits {
            peer_messages_limit: prng.between(1, 64) as usize,
            requests_limit: prng.between(1, 64) as usize,
            unsettled_bytes_limit: prng.between(16 << 10, 512 << 10),
            waiters_limit: prng.between(64, 512) as usize,
            hot_tail_bytes_limit: prng.between(4 << 10, 128 << 10),
            append_bytes_limit: prng.between(1 << 10, 64 << 10) as usize,
            ..BatcherLimits::default()
        },
        delivery: DeliveryLimits {
            window_bytes_limit: prng.between(1 << 10, 64 << 10) as usize,
            outbox_bytes_limit: prng.between(4 << 10, 64 << 10) as usize,
            frame_bytes_limit: prng.between(1 << 10, 32 << 10) as usize,
            cold_read_bytes: prng.between(1 << 10, 64 << 10) as usize,
            ..DeliveryLimits::default()
        },
        lists: ListLimits {
            list_bytes: [180, 1 << 20][prng.below(2) as usize],
            deleted_bytes: prng.between(4 << 10, 256 << 10),
            step_bytes: prng.between(8 << 10, 256 << 10),
            key_part_bytes: 2 << 10,
            ..ListLimits::default()
        },
        archive: ArchiveLimits::default(),
        kept_by_restore: &[],
        dispatcher: DispatcherLimits::default(),
        service: None,
        interleaved: prng.chance(500_000),
        passes_until_pause: u64::MAX,
        election: ElectionSettings {
            disk_stall_limit_ns: prng.between(50, 500) * NS_PER_MS,
            ..ElectionSettings::default()
        },
        retention: [RetentionSettings::default(); 2],
        remembers_names: false,
        // More than the named publishers of a run, so that unused names fill the rest.
        names_max: 16,
        producers_window_ns: 3600 * NS_PER_S,
    }
}

fn draw_publishers(prng: &mut Prng, shape: &Shape) -> Vec<PublisherPlan> {
    let count = prng.between(1, 4);
    (0..count)
        .map(|_| PublisherPlan {
            window: prng.between(1, 200),
            frame_events: prng.between(1, 24),
            pause_ns: prng.between(1, 30) * NS_PER_MS,
            twice_per_million: [0, 20_000, 200_000][prng.below(3) as usize],
            again_per_million: [0, 0, 50_000][prng.below(3) as usize],
            idle_per_million: [0, 5_000, 50_000][prng.below(3) as usize],
            idle_ns: prng.between(1, 3) * shape.producers_window_ns.min(NS_PER_S),
            unused_names_per_million: [0, 0, 500_000][prng.below(3) as usize],
            is_anonymous: prng.chance(250_000),
            has_keys: false,
            nodes: shape.nodes,
        })
        .collect()
}

/// The limits are small, so that runs reach them.
fn add_service(shape: &mut Shape, prng: &mut Prng) {
    shape.names_max = shape.names_max.max(17);
    shape.batcher.service = ServiceLimits {
        entries_bytes: prng.between(1 << 10, 256 << 10),
        read_bytes: prng.between(4 << 10, 64 << 10),
        kept_bytes: [2 << 10, 64 << 10, 64 << 20][prng.below(3) as usize],
        part_bytes: prng.between(32, 512) as usize,
        // The closure runs on the same thread, so it must never wait.
        parts_ahead: 4096,
        growth_bytes_min: [16 << 10, 128 << 10, 1 << 20][prng.below(3) as usize],
        save_pause_ns: prng.between(1500, 3000) * NS_PER_MS,
        compare_every_ns: prng.between(500, 5000) * NS_PER_MS,
        tick_every_ns: 500 * NS_PER_MS,
    };
    let kind = [ServiceKind::Sorted, ServiceKind::Hashed][prng.below(2) as usize];
    shape.service = Some((kind, Arc::default()));
}

#[derive(Clone, Copy, Debug)]
pub struct WorkersPlan {
    pub is_shared: bool,
    pub hosts: usize,
    /// The time in which a program loads its state at a takeover. If it does, no other event is slow.
    pub takeover_ms: u64,
    /// Some events kill the programs. No other event fails.
    pub has_poison: bool,
}

impl WorkersPlan {
    pub fn draw(prng: &mut Prng) -> Self {
        Self {
            is_shared: prng.chance(800_000),
            hosts: prng.between(2, 4) as usize,
            takeover_ms: 0,
            has_poison: false,
        }
    }
}
