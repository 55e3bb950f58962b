//! Names of the faults in reports.

pub const POWER_LOSS: &str = "power_loss";
pub const POWER_LOSS_ALL: &str = "power_loss_of_all";
pub const KILL: &str = "kill";
/// A machine loses power during a disk operation.
pub const POWER_LOSS_MID_WRITE: &str = "power_loss_mid_write";
/// A write or a flush fails, and the node stops.
pub const DISK_ERROR: &str = "disk_error";
/// A node dies right after it granted its vote.
pub const DEATH_AFTER_VOTE: &str = "death_after_vote";
pub const RESTART: &str = "restart";
/// The file system of a killed node is unmounted and mounted again.
pub const NEW_MOUNT: &str = "new_mount";
/// A process is stopped for a while.
pub const PAUSE: &str = "pause";
pub const CLOCK_DRIFT: &str = "clock_drift";
pub const SLOW_DISK: &str = "slow_disk";
/// A disk finishes its operations in time but reports them late.
pub const LATE_REPORTS: &str = "late_reports";
/// A disk finishes no operation for a while.
pub const STALLED_DISK: &str = "stalled_disk";
pub const DISK_FULL: &str = "disk_full";
/// A node cannot open files for a while.
pub const FILES_REFUSED: &str = "files_refused";
/// Durable bits flip.
pub const BIT_ROT: &str = "bit_rot";
/// Bits flip in the body of an entry that is flushed but still above the watermark. Its header stays intact.
pub const TAIL_ROT: &str = "tail_rot";
/// A page has its old contents again: the disk lost a write.
pub const LOST_WRITE: &str = "lost_write";
/// A page has the contents of another page.
pub const MISDIRECTED_WRITE: &str = "misdirected_write";
pub const READ_ERROR: &str = "read_error";
/// A topic list is deleted, damaged, or replaced by one of another log with the same offsets.
pub const TOPIC_LIST: &str = "topic_list_damaged";
/// A file of the archive is deleted or damaged.
pub const ARCHIVE_FILE: &str = "archive_damaged";
/// A disk is replaced by an empty one.
pub const DISK_LOST: &str = "disk_lost";
/// The disk of the node that began the cluster is replaced. It joins again, and dies when its log has only the first
/// entry, which names this node alone.
pub const FOUNDER_LOST: &str = "founder_lost";
/// A disk is replaced by an earlier copy of itself.
pub const ROLLED_BACK: &str = "disk_rolled_back";
/// One node is cut off from all others.
pub const PARTITION_FULL: &str = "partition_full";
/// Two nodes are cut off from each other.
pub const PARTITION_PARTIAL: &str = "partition_partial";
/// Everything that one node sends to another is lost.
pub const PARTITION_ONE_WAY: &str = "partition_one_way";
/// Everything that one node sends to another is delayed by up to five seconds.
pub const CLOG: &str = "clog";
/// The rates of lost, late, reordered and duplicated frames change.
pub const WEATHER: &str = "network_weather";
/// A minority falls behind; then an up-to-date node goes down and the other up-to-date nodes are cut off.
pub const CORNERED: &str = "quorum_cornered";
pub const STREAM_RESET: &str = "stream_reset";
/// A node restarts with a build that supports the next cluster version.
pub const UPGRADE: &str = "node_upgraded";
/// The operator asks for a leadership transfer.
pub const TRANSFER: &str = "transfer_asked";
/// One of the storage faults damaged the hard state.
pub const HARD_STATE_HIT: &str = "hard_state_damaged";
/// One of the storage faults damaged a checkpoint.
pub const CHECKPOINT_HIT: &str = "checkpoint_damaged";
/// Frames that took more than 5 ms.
pub const LATE: &str = "frame_late";
pub const LOST: &str = "frame_lost";
pub const REORDERED: &str = "frame_reordered";
pub const DUPLICATED: &str = "frame_duplicated";
/// Frames that a cut dropped.
pub const CUT: &str = "frame_cut";
/// Frames that were held up.
pub const CLOGGED: &str = "frame_clogged";

pub const INJECTED: &[&str] = &[
    POWER_LOSS,
    POWER_LOSS_ALL,
    KILL,
    POWER_LOSS_MID_WRITE,
    DISK_ERROR,
    DEATH_AFTER_VOTE,
    PAUSE,
    CLOCK_DRIFT,
    SLOW_DISK,
    LATE_REPORTS,
    STALLED_DISK,
    DISK_FULL,
    FILES_REFUSED,
    BIT_ROT,
    TAIL_ROT,
    LOST_WRITE,
    MISDIRECTED_WRITE,
    READ_ERROR,
    TOPIC_LIST,
    ARCHIVE_FILE,
    DISK_LOST,
    FOUNDER_LOST,
    ROLLED_BACK,
    PARTITION_FULL,
    PARTITION_PARTIAL,
    PARTITION_ONE_WAY,
    CLOG,
    CORNERED,
    WEATHER,
    STREAM_RESET,
    UPGRADE,
    TRANSFER,
];
/// Some disks are slow during the whole run.
pub const SLOW_DISKS: &str = "disks_always_slow";
/// The network is slow during the whole run.
pub const SLOW_LINKS: &str = "links_always_slow";
/// Nodes are asked to stop, and not killed.
pub const CLEAN_STOP: &str = "clean_stop";

/// Faults that a run has or not.
pub const CONSTANT: &[&str] = &[SLOW_DISKS, SLOW_LINKS, CLEAN_STOP];
/// Storage faults that hit small files. They are rarer than all others.
pub const DAMAGED_FILES: &[&str] = &[HARD_STATE_HIT, CHECKPOINT_HIT];
/// Consequences of the injected faults.
pub const CONSEQUENCES: &[&str] = &[RESTART, NEW_MOUNT, LATE, LOST, REORDERED, DUPLICATED, CUT, CLOGGED];

/// All faults that a run can be made to have.
pub fn all() -> impl Iterator<Item = &'static str> {
    [INJECTED, CONSTANT, DAMAGED_FILES, CONSEQUENCES].into_iter().flatten().copied()
}
