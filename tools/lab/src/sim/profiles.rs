//! Profiles: named sets of features and faults. Random faults reach some states only once in thousands of runs, and a profile
//! reaches them in a few. Each injected bug names a profile that finds it.

use super::adjustments::{NO_HISTORY, delete_soon, publish_little, use_small_segments};
use super::archive_scenarios::ARCHIVE_SCENARIOS;
use super::balancer::BALANCED;
use super::copies::COPIES;
use super::coverage::rare;
use super::faults::{Focus, fault};
use super::plan::Feature;
pub use super::profile::Profile;
use super::round_trips::ROUND_TRIPS;
use super::scenarios::SCENARIOS;
use super::standby::STANDBY;
use super::topic_scenarios::TOPIC_SCENARIOS;
use tercet::agent::batcher::RetentionSettings;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};

const GENERAL: &[Profile] = &[
    Profile::DEFAULT,
    Profile::PLAIN,
    Profile {
        name: "applications",
        about: "like 'default', but always with consumers, workers, a service and ids",
        features: &[Feature::Consumers, Feature::Workers, Feature::Service, Feature::Ids],
        adjust: publish_little,
        reaches: &[rare::WORKERS_DONE, rare::CONSUMER_CONTINUED, "duplicate_id", "service_state_saved"],
        ..Profile::DEFAULT
    },
];

const CONSENSUS: &[Profile] = &[
    Profile {
        name: "elections",
        about: "nodes die after their votes, and the network loses and delays messages",
        faults: &[
            fault::DEATH_AFTER_VOTE,
            fault::POWER_LOSS,
            fault::WEATHER,
            fault::CLOG,
            fault::PARTITION_FULL,
        ],
        adjust: publish_little,
        reaches: &[fault::DEATH_AFTER_VOTE, "leadership_lost"],
        ..Profile::PLAIN
    },
    Profile {
        name: "deposed-leaders",
        about: "each new leader is soon cut off, with entries that no majority has",
        features: &[Feature::Readers],
        adjust: |plan| {
            plan.focus_on(Focus::DeposedLeaders);
            let nodes = [3, 5][plan.generator("size").below(2) as usize];
            plan.shape.nodes = nodes;
            plan.shape.founders = nodes;
            plan.faults_ns = 4 * NS_PER_S;
            publish_little(plan);
        },
        reaches: &["conflict_truncation"],
        ..Profile::PLAIN
    },
    Profile {
        name: "checkpoints",
        about: "a leader is cut off, and the next one deletes its own entries at the same places",
        adjust: |plan| plan.focus_on(Focus::Checkpoints),
        reaches: &[rare::INSTALL_IN_CONFLICT, "checkpoint_installed"],
        ..Profile::PLAIN
    },
    Profile {
        name: "corners",
        about: "only a node that goes down connects a minority to the newest entries",
        faults: &[fault::CORNERED, fault::TAIL_ROT, fault::LATE_REPORTS],
        adjust: publish_little,
        reaches: &[fault::CORNERED, "claimed_tail"],
        ..Profile::PLAIN
    },
    Profile {
        name: "slow",
        about: "votes and entries wait for slow disks and links",
        features: &[Feature::SlowDisks, Feature::SlowLinks],
        faults: &[fault::POWER_LOSS_ALL, fault::TRANSFER, fault::CLOG],
        adjust: publish_little,
        reaches: &[fault::SLOW_DISKS, fault::SLOW_LINKS],
        ..Profile::PLAIN
    },
    Profile {
        name: "network",
        about: "messages are lost, late and repeated, and no node restarts",
        features: &[Feature::Readers],
        faults: &[fault::WEATHER, fault::STREAM_RESET],
        adjust: |plan| {
            publish_little(plan);
            plan.faults.iter_mut().for_each(|faults| faults.loss_max = 300_000);
        },
        reaches: &[fault::LOST, fault::DUPLICATED, fault::REORDERED],
        ..Profile::PLAIN
    },
    Profile {
        name: "members",
        about: "one node begins the cluster; members come and go while leaders are cut off",
        features: &[Feature::MemberChanges],
        faults: &[fault::PARTITION_FULL, fault::CLOG, fault::TRANSFER, fault::KILL],
        adjust: publish_little,
        reaches: &[rare::MEMBER_ADDED, rare::MEMBER_REMOVED, fault::FOUNDER_LOST],
        ..Profile::PLAIN
    },
    Profile {
        name: "lost-disks",
        about: "disks are replaced by empty ones",
        faults: &[fault::DISK_LOST, fault::PARTITION_FULL, fault::KILL],
        adjust: publish_little,
        reaches: &[rare::MEMBER_REPLACED, rare::MEMBER_PROMOTED],
        ..Profile::PLAIN
    },
    Profile {
        name: "upgrades",
        about: "the nodes are upgraded one by one",
        features: &[Feature::Upgrades],
        faults: &[fault::UPGRADE, fault::TRANSFER],
        adjust: publish_little,
        reaches: &[fault::UPGRADE, rare::TRANSFER_WON],
        ..Profile::PLAIN
    },
    Profile {
        name: "rollbacks",
        about: "a disk is rolled back, and all other nodes restart before they connect to that node",
        adjust: |plan| {
            plan.focus_on(Focus::Rollbacks);
            publish_little(plan);
        },
        reaches: &["rollback_noticed"],
        ..Profile::PLAIN
    },
    Profile {
        name: "restore",
        about: "all disks are lost, and a new cluster begins with the backup",
        features: &[Feature::Restore],
        adjust: |plan| {
            use_small_segments(plan);
            plan.shape.retention = [RetentionSettings::default(); 2];
            plan.faults_ns = 2 * NS_PER_S;
        },
        reaches: &[rare::RESTORED],
        ..Profile::PLAIN
    },
];

const STORAGE: &[Profile] = &[
    Profile {
        name: "power",
        about: "the power fails during disk operations, and segments are recycled",
        faults: &[fault::POWER_LOSS_MID_WRITE],
        adjust: delete_soon,
        reaches: &["torn_tail_cut", rare::RECYCLED],
        ..Profile::PLAIN
    },
    Profile {
        name: "disk-errors",
        about: "a flush fails, and the power fails soon after the restart",
        faults: &[fault::DISK_ERROR, fault::POWER_LOSS_MID_WRITE],
        reaches: &[fault::DISK_ERROR],
        ..Profile::PLAIN
    },
    Profile {
        name: "full-disks",
        about: "disks are full, or refuse new files",
        faults: &[fault::DISK_FULL, fault::FILES_REFUSED],
        adjust: use_small_segments,
        reaches: &["disk_full_noticed"],
        ..Profile::PLAIN
    },
    Profile {
        name: "full-beside-trims",
        about: "disks are full while several trims share a checkpoint",
        faults: &[fault::DISK_FULL],
        adjust: |plan| {
            delete_soon(plan);
            plan.shape.batcher.checkpoint_bytes_limit = 128;
        },
        reaches: &["disk_full_noticed"],
        ..Profile::PLAIN
    },
    Profile {
        name: "damage",
        about: "durable bytes are damaged",
        features: &[Feature::Readers],
        faults: &[fault::BIT_ROT, fault::LOST_WRITE, fault::MISDIRECTED_WRITE, fault::READ_ERROR],
        adjust: use_small_segments,
        reaches: &["entry_mended", "damage_found_while_serving"],
        ..Profile::PLAIN
    },
    Profile {
        name: "clean-stops",
        about: "the first entries after a clean stop are damaged",
        adjust: |plan| {
            plan.focus_on(Focus::CleanStops);
            publish_little(plan);
        },
        reaches: &[fault::CLEAN_STOP, "claimed_tail"],
        ..Profile::PLAIN
    },
    Profile {
        name: "memory",
        about: "nodes of a `memory` cluster are killed, and lose their page cache",
        features: &[Feature::Memory],
        faults: &[fault::KILL, fault::POWER_LOSS, fault::POWER_LOSS_MID_WRITE, fault::STALLED_DISK],
        adjust: use_small_segments,
        reaches: &["in_doubt", fault::NEW_MOUNT],
        ..Profile::PLAIN
    },
    Profile {
        name: "promises",
        about: "followers of a `memory` cluster commit and answer before their leader, among kills and slow disks",
        features: &[Feature::Memory, Feature::Library, Feature::Readers, Feature::Service],
        faults: &[
            fault::KILL,
            fault::PARTITION_FULL,
            fault::WEATHER,
            fault::CLOG,
            fault::STALLED_DISK,
            fault::TRANSFER,
        ],
        adjust: |plan| {
            plan.publishers.iter_mut().for_each(|publisher| publisher.pause_ns = 200 * NS_PER_MS);
            // Some calls have outputs that fill a whole entry.
            plan.shape.segment_bytes = plan.shape.segment_bytes.max(512 << 10);
            if plan.generator("caller").chance(500_000) {
                plan.library = super::program::Kind::Caller;
            }
        },
        reaches: &["follower_answered"],
        ..Profile::PLAIN
    },
    Profile {
        name: "remounts",
        about: "file systems of a `memory` cluster become read-only, and are mounted again",
        features: &[Feature::Memory, Feature::CleanStops],
        faults: &[fault::DISK_ERROR],
        adjust: publish_little,
        reaches: &["mounted_again"],
        ..Profile::PLAIN
    },
    Profile {
        name: "new-segments",
        about: "in a `memory` cluster, the power fails when a segment begins that could not be prepared",
        adjust: |plan| plan.focus_on(Focus::NewSegments),
        reaches: &[fault::FILES_REFUSED, fault::POWER_LOSS_MID_WRITE],
        ..Profile::PLAIN
    },
    Profile {
        name: "retention",
        about: "nodes restart with different limits, and fall behind the start of the log",
        faults: &[fault::KILL, fault::TRANSFER],
        adjust: |plan| {
            delete_soon(plan);
            let mut prng = plan.generator("limits of retention");
            let by_age = RetentionSettings {
                bytes: None,
                age_ns: Some(500 * NS_PER_MS),
                slack_bytes: 0,
                slack_age_ns: None,
            };
            let other = [by_age, RetentionSettings { bytes: Some(256 << 10), ..NO_HISTORY }, NO_HISTORY];
            plan.shape.retention = [0, 1].map(|_| other[prng.below(3) as usize]);
        },
        reaches: &["trim", "checkpoint_installed"],
        ..Profile::PLAIN
    },
    Profile {
        name: "archive",
        about: "topics are kept, age and are erased, with other features and all faults; then the cluster is restored",
        features: &[Feature::Archive, Feature::Restore],
        has_other_features: true,
        adjust: delete_soon,
        reaches: &["archive_written", "trim", rare::RESTORED],
        ..Profile::PLAIN
    },
    Profile {
        name: "archive-files",
        about: "the power fails while archives are written, and their files and disks are lost",
        features: &[Feature::Archive, Feature::Readers, Feature::Consumers],
        faults: &[fault::POWER_LOSS_MID_WRITE, fault::ARCHIVE_FILE, fault::DISK_LOST, fault::TRANSFER],
        adjust: delete_soon,
        reaches: &["archive_written", "archive_damage_found", fault::POWER_LOSS_MID_WRITE],
        ..Profile::PLAIN
    },
    Profile {
        name: "keys",
        about: "clients read by key, in the log and in the archive, while nodes crash and lose their filters",
        features: &[Feature::Archive, Feature::Readers],
        faults: &[fault::KILL, fault::POWER_LOSS_MID_WRITE, fault::ARCHIVE_FILE, fault::TRANSFER],
        adjust: |plan| plan.publishers.iter_mut().for_each(|publisher| publisher.has_keys = true),
        reaches: &["key_filter_skipped_parts", "archive_written"],
        ..Profile::PLAIN
    },
    Profile {
        name: "changing-rules",
        about: "one node without faults has time for many changes of the rules, and for readers that pause meanwhile",
        features: &[Feature::Archive],
        adjust: |plan| {
            delete_soon(plan);
            publish_little(plan);
            plan.shape.nodes = 1;
            plan.shape.founders = 1;
            // With a file for every ten events, so long a run would leave more than a thousand files to merge.
            plan.shape.archive.rows_bytes = 1 << 20;
        },
        script: Some(|cluster| cluster.run_for(20_000 * NS_PER_MS)),
        reaches: &["archive_written", "trim"],
        ..Profile::PLAIN
    },
    Profile {
        name: "mapped-tail",
        about: "events of a `memory` cluster are erased, and its nodes are killed with entries in their mapped tails",
        features: &[Feature::Memory, Feature::Archive],
        faults: &[fault::KILL],
        adjust: delete_soon,
        reaches: &["archive_written"],
        ..Profile::PLAIN
    },
    Profile {
        name: "erasures",
        about: "events are erased all the time while nodes go down, and the rules remember only three erasures",
        features: &[Feature::Archive],
        faults: &[fault::KILL, fault::POWER_LOSS_MID_WRITE],
        adjust: |plan| {
            delete_soon(plan);
            plan.shape.archive.erasures = super::plan::FEW_ERASURES;
            plan.shape.batcher.erasures = super::plan::FEW_ERASURES;
        },
        reaches: &["archive_written", rare::ERASURE_FORGOTTEN],
        ..Profile::PLAIN
    },
    Profile {
        name: "topic-lists",
        about: "topic lists are damaged while subscribers read old events",
        features: &[Feature::Readers],
        faults: &[fault::TOPIC_LIST, fault::KILL],
        adjust: use_small_segments,
        reaches: &["topic_list_written", "topic_list_unusable"],
        ..Profile::PLAIN
    },
];

const CLIENTS: &[Profile] = &[
    Profile {
        name: "names",
        about: "producers expire, and unused names fill their table",
        features: &[Feature::Names],
        faults: &[fault::STREAM_RESET, fault::TRANSFER],
        adjust: |plan| {
            publish_little(plan);
            for publisher in &mut plan.publishers {
                publisher.idle_per_million = 50_000;
                publisher.unused_names_per_million = 500_000;
            }
        },
        reaches: &["name_forgotten"],
        ..Profile::PLAIN
    },
    Profile {
        name: "limited-clients",
        about: "clients reach their share of memory; then the nodes refuse new ones",
        features: &[Feature::SmallShares, Feature::RefusedClients, Feature::Readers],
        adjust: |plan| plan.faults_ns = NS_PER_S,
        reaches: &[rare::CLIENTS_REFUSED],
        ..Profile::PLAIN
    },
    Profile {
        name: "library",
        about: "a program publishes with the real client, and crashes",
        features: &[Feature::Library],
        adjust: |plan| plan.publishers.truncate(1),
        reaches: &[rare::LIBRARY_ACKNOWLEDGED],
        ..Profile::PLAIN
    },
    Profile {
        name: "consumers",
        about: "programs of consumers crash and replace each other",
        features: &[Feature::Consumers],
        adjust: use_small_segments,
        reaches: &[rare::CONSUMER_CONTINUED],
        ..Profile::PLAIN
    },
    Profile {
        name: "workers",
        about: "workers share a consumer; they join, leave, crash and freeze",
        features: &[Feature::Workers],
        adjust: |plan| {
            publish_little(plan);
            plan.faults_ns = 2 * NS_PER_S;
            plan.shape.retention = [RetentionSettings::default(); 2];
        },
        reaches: &[rare::WORKERS_DONE],
        ..Profile::PLAIN
    },
    Profile {
        name: "calls",
        about: "the real client calls a service while leaders change and nodes restart from snapshots",
        features: &[Feature::Service, Feature::Library],
        faults: &[fault::KILL, fault::TRANSFER, fault::POWER_LOSS_ALL],
        adjust: |plan| {
            plan.library = super::program::Kind::Caller;
            // Some calls have outputs that fill a whole entry.
            plan.shape.segment_bytes = plan.shape.segment_bytes.max(512 << 10);
            plan.shape.batcher.service.growth_bytes_min = 16 << 10;
        },
        reaches: &[rare::LIBRARY_ACKNOWLEDGED, "service_state_loaded"],
        ..Profile::PLAIN
    },
    Profile {
        name: "service",
        about: "a service saves its state while leaders change, disks are lost and retention deletes",
        features: &[Feature::Service],
        faults: &[fault::KILL, fault::TRANSFER, fault::DISK_LOST, fault::POWER_LOSS_ALL],
        adjust: |plan| {
            delete_soon(plan);
            let limits = &mut plan.shape.batcher.service;
            limits.growth_bytes_min = limits.growth_bytes_min.min(128 << 10);
            limits.part_bytes = 32;
        },
        reaches: &["service_state_saved", "service_state_loaded", "service_part_sent_again"],
        ..Profile::PLAIN
    },
    Profile {
        name: "tables",
        about: "programs and a service use tables, with other features and all faults; then the cluster is restored",
        features: &[Feature::Tables, Feature::Restore],
        has_other_features: true,
        adjust: publish_little,
        reaches: &["conflict", "condition_asked_again", "put_refused", "watcher_caught_up", rare::RESTORED],
        ..Profile::PLAIN
    },
    Profile {
        name: "rows",
        about: "tables save their state while leaders change, disks are lost and retention deletes",
        features: &[Feature::Tables],
        faults: &[fault::KILL, fault::TRANSFER, fault::DISK_LOST, fault::PARTITION_FULL, fault::STREAM_RESET],
        adjust: |plan| {
            delete_soon(plan);
            plan.publishers.truncate(1);
            plan.shape.batcher.service.growth_bytes_min =
                [16 << 10, 256 << 10][plan.generator("saves").below(2) as usize];
        },
        reaches: &["tables_state_saved", "trim", "write_unknown"],
        ..Profile::PLAIN
    },
    Profile {
        name: "transactions",
        about: "programs commit and repeat transactions on a few rows, while leaders change and connections break",
        features: &[Feature::Transactions],
        faults: &[fault::KILL, fault::TRANSFER, fault::PARTITION_FULL, fault::STREAM_RESET],
        adjust: publish_little,
        reaches: &["conflict", "condition_asked_again", "transaction_repeated", "row_expired"],
        ..Profile::PLAIN
    },
    Profile {
        name: "timers",
        about: "rows expire, events are delayed and programs take a lock, with other features and all faults; then the cluster is restored",
        features: &[Feature::Timers, Feature::Restore],
        has_other_features: true,
        adjust: publish_little,
        reaches: &["row_expired", "lock_passed_on", rare::RESTORED],
        ..Profile::PLAIN
    },
    Profile {
        name: "saved-timers",
        about: "tables with timers save their state while leaders change, and one wall clock is wrong",
        features: &[Feature::Timers],
        faults: &[fault::KILL, fault::TRANSFER, fault::PARTITION_FULL, fault::STREAM_RESET],
        adjust: |plan| {
            delete_soon(plan);
            plan.publishers.truncate(1);
            plan.shape.batcher.service.growth_bytes_min = 16 << 10;
        },
        reaches: &["row_expired", "tables_state_saved", "trim"],
        ..Profile::PLAIN
    },
    Profile {
        name: "deleted-timers",
        about: "retention overtakes a consumer of all topics, and deletes events and rows of timers",
        features: &[Feature::Timers, Feature::Consumers],
        faults: &[fault::KILL, fault::STREAM_RESET],
        adjust: |plan| {
            delete_soon(plan);
            plan.publishers.truncate(1);
            plan.shape.batcher.service.growth_bytes_min = 16 << 10;
        },
        reaches: &["row_expired", "trim"],
        ..Profile::PLAIN
    },
    Profile {
        name: "kafka",
        about: "gateways for Kafka freeze and crash, with all faults of the nodes and short retention",
        features: &[Feature::Kafka],
        adjust: |plan| {
            delete_soon(plan);
            publish_little(plan);
            plan.faults_ns *= 2;
        },
        reaches: &["kafka_batch_refused", "trim"],
        ..Profile::PLAIN
    },
    Profile {
        name: "kafka-retention",
        about: "only the gateways for Kafka have faults, so nodes can prove what retention has deleted",
        features: &[Feature::Kafka],
        adjust: |plan| {
            delete_soon(plan);
            publish_little(plan);
            // The proof needs each topic list, and a node has none for a segment that is deleted as soon as it ends.
            plan.shape.retention = [RetentionSettings { bytes: Some(1), ..NO_HISTORY }; 2];
        },
        script: Some(|cluster| {
            cluster.history.borrow_mut().kafka.has_all_lists = true;
            cluster.run_for(20_000 * NS_PER_MS)
        }),
        reaches: &["kafka_batch_refused", "kafka_gap_passed"],
        ..Profile::PLAIN
    },
    Profile {
        name: "ids",
        about: "events have ids, also while a checkpoint is encoded, and nodes restart from checkpoints",
        features: &[Feature::Ids],
        faults: &[fault::KILL, fault::TRANSFER, fault::PARTITION_FULL],
        adjust: |plan| {
            delete_soon(plan);
            plan.shape.passes_until_pause = 5;
            // Several trims share a checkpoint.
            plan.shape.batcher.checkpoint_bytes_limit = 1 << 10;
        },
        reaches: &["duplicate_id", "checkpoint"],
        ..Profile::PLAIN
    },
];

impl Profile {
    /// All profiles and scenarios.
    pub fn all() -> impl Iterator<Item = &'static Self> {
        [
            GENERAL,
            CONSENSUS,
            STORAGE,
            CLIENTS,
            SCENARIOS,
            ROUND_TRIPS,
            STANDBY,
            COPIES,
            BALANCED,
            ARCHIVE_SCENARIOS,
            TOPIC_SCENARIOS,
        ]
        .into_iter()
        .flatten()
    }

    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        Self::all().find(|profile| profile.name == name)
    }
}
