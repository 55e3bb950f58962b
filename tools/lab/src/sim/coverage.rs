//! Counts rare states that matter. Seeds in which such a state never occurs have not tested it, and `tercet-lab sim`
//! reports that.

use std::collections::BTreeMap;
use std::path::Path;

use super::disk::SimDisk;
use super::node::{DATA_DIR, Shape, SimNode};
use tercet::base::ids::{EntryId, LogIndex, NodeId, Term};
use tercet::log;
use tercet::log::recovery_rules::{Found, Standing};
use tercet::raft::Role;

/// Names of the rare states in reports.
pub mod rare {
    /// Entries of older terms are flushed on a quorum but not committed, and a node without them could be elected
    /// (Raft paper, figure 8 c). A leader that commits by counting copies would lose them.
    pub const FIGURE_8: &str = "figure_8_shape";
    /// A checkpoint was installed over a log suffix that contradicts the leader's log.
    pub const INSTALL_IN_CONFLICT: &str = "installed_over_conflict";
    /// During a transfer, a node other than its target became leader.
    pub const TRANSFER_RACE: &str = "transfer_race";
    /// During a transfer, its target became leader.
    pub const TRANSFER_WON: &str = "transfer_won";
    /// A leader committed an entry before its own disk had flushed it.
    pub const COMMITTED_UNFLUSHED: &str = "committed_before_own_flush";
    /// Commits waited for disks and in queues, and the leader sealed no batch early.
    pub const COMMITS_QUEUED: &str = "commits_queued";
    /// A reformatted node joined again as a learner.
    pub const MEMBER_REPLACED: &str = "member_replaced";
    /// That learner became a voter.
    pub const MEMBER_PROMOTED: &str = "member_promoted";
    /// The operator added a node.
    pub const MEMBER_ADDED: &str = "member_added";
    /// The operator removed a node.
    pub const MEMBER_REMOVED: &str = "member_removed";
    /// The operator gave up an unconfirmed tail that only a lost disk could confirm. Too rare to be required.
    pub const LOSS_ACCEPTED: &str = "loss_accepted";
    /// Faults stayed on a minority, and the other nodes converged without it.
    pub const MINORITY_ILL: &str = "minority_stayed_ill";
    /// Faults stayed on a minority, but the other nodes needed it.
    pub const MINORITY_NEEDED: &str = "minority_needed";
    /// All disks were lost, and a new cluster began with the backup.
    pub const RESTORED: &str = "cluster_restored";
    pub const RECYCLED: &str = "segment_recycled";
    /// A consumer's name was opened again, and continues at a stored position.
    pub const CONSUMER_CONTINUED: &str = "consumer_continued";
    /// The real client has got an acknowledgement.
    pub const LIBRARY_ACKNOWLEDGED: &str = "library_acknowledged";
    /// Workers have shared a consumer during faults of their own, and have handled all events.
    pub const WORKERS_DONE: &str = "workers_done";

    /// The leader refused new clients and was replaced. Then all nodes refused them, and the new leader went on.
    pub const CLIENTS_REFUSED: &str = "clients_refused";
    /// The disk of a leader stalled while it had to read entries for its followers.
    pub const READING_LEADER_STALLED: &str = "reading_leader_stalled";

    // Each of these has a scenario, which describes it.
    pub const UNMET_FOUNDER_JOINED: &str = "unmet_founder_joined";
    pub const TORN_ENTRY_COMMITTED: &str = "torn_entry_committed";
    pub const EMPTY_LEARNER_ASKED: &str = "empty_learner_asked";
    pub const LED_AFTER_TRUNCATION: &str = "led_after_truncation";
    pub const CHANGE_TRUNCATED: &str = "change_truncated";
    pub const BUSY_WORKER_LOST_LEADER: &str = "busy_worker_lost_leader";
    pub const PARTITIONS_SETTLED: &str = "partitions_settled";
    pub const WAITED_FOR_TABLES: &str = "waited_for_tables";
    pub const HANGING_LEADER_REPLACED: &str = "hanging_leader_replaced";
    pub const SAVED_FOR_SPACE: &str = "saved_for_space";
    pub const POISON_GIVEN_UP: &str = "poison_given_up";
    pub const OPEN_DELAYED: &str = "open_delayed";
    pub const STOPPED_AHEAD: &str = "stopped_ahead";
    pub const FROZEN_WORKER_RETURNED: &str = "frozen_worker_returned";
    pub const LIMITED_BY_DISK: &str = "limited_by_disk";
    pub const DEPOSED_LEADER_REFUSED: &str = "deposed_leader_refused";
    pub const LEARNER_ADDED_AGAIN: &str = "learner_added_again";
    pub const LED_WITH_SECOND_DISK: &str = "led_with_second_disk";
    pub const TERM_LOST: &str = "term_lost";
    pub const REPORT_LOST: &str = "report_lost";

    /// All states that must occur with the default profile. One row of recovery's table is left out: `row_durable_no_room` needs a forged
    /// watermark, so `tests/lab/log/recovery_rules.rs` covers it.
    pub const ALL: &[&str] = &[
        FIGURE_8,
        INSTALL_IN_CONFLICT,
        TRANSFER_RACE,
        TRANSFER_WON,
        COMMITTED_UNFLUSHED,
        MEMBER_REPLACED,
        MEMBER_PROMOTED,
        MEMBER_ADDED,
        MEMBER_REMOVED,
        MINORITY_ILL,
        RESTORED,
        RECYCLED,
        CONSUMER_CONTINUED,
        LIBRARY_ACKNOWLEDGED,
        WORKERS_DONE,
        "duplicate_id",
        "service_state_saved",
        "service_state_loaded",
        "service_part_sent_again",
        CLIENTS_REFUSED,
        "conflict_truncation",
        "torn_tail_cut",
        "claimed_tail",
        "in_doubt",
        "mounted_again",
        "started_ahead",
        "started_to_mend",
        "damage_found_while_serving",
        "head_rebuilt",
        "disk_given_up",
        "entry_mended",
        "mending_answer",
        "trim",
        "single_entry",
        "checkpoint",
        "checkpoint_installed",
        "checkpoint_reached",
        "duplicate",
        "duplicate_of_appended",
        "duplicate_of_gathering",
        "name_forgotten",
        "leadership_lost",
        "self_suspicion",
        "false_election",
        "cold_read",
        "topic_list_written",
        "topic_list_unusable",
        "deleted_events_skipped",
        "handshake_timed_out",
        "disk_stall_noticed",
        "disk_full_noticed",
        "rollback_noticed",
        "row_durable_stale",
        "row_durable_damaged_body",
        "row_durable_damaged_header",
        "row_durable_zeros",
        "row_durable_unreadable",
        "row_unproven_damaged_body",
        "row_unproven_damaged_header",
        "row_unproven_hole",
        "row_unproven_blank",
        "row_unproven_leftover",
        "row_unproven_no_room",
        "row_unproven_stale",
        "row_unproven_unreadable",
    ];
}

/// Name of a row of recovery's table; `None` if the entry is accepted or needs another version of the software.
const fn row_name(standing: Standing, found: Found) -> Option<&'static str> {
    Some(match (standing, found) {
        (_, Found::Whole | Found::Unsupported) => return None,
        (Standing::Durable, Found::Stale) => "row_durable_stale",
        (Standing::Durable, Found::DamagedBody) => "row_durable_damaged_body",
        (Standing::Durable, Found::DamagedHeader) => "row_durable_damaged_header",
        (Standing::Durable, Found::Hole | Found::Blank | Found::Leftover) => "row_durable_zeros",
        (Standing::Durable, Found::EndOfFile) => "row_durable_no_room",
        (Standing::Durable, Found::Unreadable) => "row_durable_unreadable",
        (Standing::Unproven, Found::Stale) => "row_unproven_stale",
        (Standing::Unproven, Found::DamagedBody) => "row_unproven_damaged_body",
        (Standing::Unproven, Found::DamagedHeader) => "row_unproven_damaged_header",
        (Standing::Unproven, Found::Hole) => "row_unproven_hole",
        (Standing::Unproven, Found::Blank) => "row_unproven_blank",
        (Standing::Unproven, Found::Leftover) => "row_unproven_leftover",
        (Standing::Unproven, Found::EndOfFile) => "row_unproven_no_room",
        (Standing::Unproven, Found::Unreadable) => "row_unproven_unreadable",
    })
}

/// The row of recovery's table that ends the recovery of this disk.
#[must_use]
pub fn recovery_row(disk: &SimDisk, shape: &Shape) -> Option<&'static str> {
    let copy = disk.snapshot(0);
    let (standing, found) = log::find_last_row(&copy, Path::new(DATA_DIR), &shape.log_options())?;
    row_name(standing, found)
}

/// The node as it was after its previous turn.
#[derive(Clone, Copy)]
struct Before {
    start_count: u64,
    last: EntryId,
    commit: LogIndex,
    installed: u64,
}

/// Counts rare states by looking at the nodes after each turn.
#[derive(Default)]
pub struct Coverage {
    counts: BTreeMap<&'static str, u64>,
    before: BTreeMap<NodeId, Before>,
    /// The last term of each leader in which figure 8 was counted, so that a term counts once.
    figure_8: BTreeMap<NodeId, Term>,
    unflushed: BTreeMap<NodeId, Term>,
    /// Target of the transfer that the leader of a term has begun.
    transfers: BTreeMap<Term, NodeId>,
}

impl Coverage {
    #[must_use]
    pub const fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.counts
    }

    pub fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_insert(0) += 1;
    }

    pub fn observe(&mut self, nodes: &[SimNode], place: usize) {
        let node = &nodes[place];
        let (Some(running), Some(serving)) = (&node.running, node.serving()) else { return };
        let raft = serving.batcher.raft();
        let installed = running.counters.value("batcher_checkpoints_installed").unwrap_or(0);
        let now = Before {
            start_count: node.start_count,
            last: raft.last_id(),
            commit: raft.commit_index(),
            installed,
        };
        if let Some(before) = self.before.insert(node.id, now)
            && before.start_count == node.start_count
            && before.installed < installed
            && before.last.index > before.commit
            && contradicts(nodes, before.last)
        {
            self.count(rare::INSTALL_IN_CONFLICT);
        }
        if raft.role() == Role::Leader {
            self.observe_leader(nodes, place);
        }
    }

    fn observe_leader(&mut self, nodes: &[SimNode], place: usize) {
        let node = &nodes[place];
        let Some(serving) = node.serving() else { return };
        let raft = serving.batcher.raft();
        let term = raft.term();
        match raft.transfer_target() {
            Some(target) => drop(self.transfers.insert(term, target)),
            // The transfer was given up, so the next election has nothing to do with it.
            None => drop(self.transfers.remove(&term)),
        }
        if let Some((began_in, target)) = self.transfers.first_key_value().map(|(term, to)| (*term, *to))
            && began_in < term
        {
            self.transfers.remove(&began_in);
            self.count(if target == node.id { rare::TRANSFER_WON } else { rare::TRANSFER_RACE });
        }
        let flushed = serving.writer.store().flushed_index();
        if raft.commit_index() > flushed && self.unflushed.insert(node.id, term) != Some(term) {
            self.count(rare::COMMITTED_UNFLUSHED);
        }
        if self.figure_8.get(&node.id) != Some(&term) && has_shape_of_figure_8(nodes, place) {
            self.figure_8.insert(node.id, term);
            self.count(rare::FIGURE_8);
        }
    }
}

/// Whether the newest leader's log lacks this entry.
fn contradicts(nodes: &[SimNode], last: EntryId) -> bool {
    let leaders = nodes.iter().filter_map(SimNode::serving).map(|serving| serving.batcher.raft());
    let newest = leaders.filter(|raft| raft.role() == Role::Leader).max_by_key(|raft| raft.term());
    newest.is_some_and(|leader| !leader.log().contains(last))
}

/// Whether this leader's last entry of an older term is flushed on a quorum but not committed, and a voter without it
/// could be elected.
fn has_shape_of_figure_8(nodes: &[SimNode], place: usize) -> bool {
    let Some(leader) = nodes[place].serving() else { return false };
    let raft = leader.batcher.raft();
    let (term, commit) = (raft.term(), raft.commit_index());
    let mut index = raft.last_id().index;
    while index > commit && raft.term_at(index) == Some(term) {
        index = index.prev();
    }
    if index <= commit {
        return false;
    }
    let held = raft.term_at(index);
    let holds = |node: &&SimNode| {
        node.serving().is_some_and(|serving| {
            serving.writer.store().flushed_index() >= index && serving.batcher.raft().term_at(index) == held
        })
    };
    let voters = raft.membership().voters();
    let entry = held.map(|held| EntryId::new(held, index));
    let could_take_it_away = |node: &SimNode| {
        let Some(serving) = node.serving() else { return false };
        let log = serving.batcher.raft();
        voters.contains(&node.id)
            && log.last_id().term > entry.map_or(term, |entry| entry.term)
            && entry.is_some_and(|entry| !log.log().contains(entry))
    };
    nodes.iter().any(could_take_it_away)
        && nodes.iter().filter(|node| voters.contains(&node.id)).filter(holds).count() > voters.len() / 2
}
