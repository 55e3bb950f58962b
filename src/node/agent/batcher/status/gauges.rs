//! What operators watch: values for `tercet status` and `/metrics` that no other agent or counter has.
//!
//! Other threads can't read the batcher's state, so it is copied into counters, usually every 10 ms.
//! This file also remembers the leader's commit index, from which other parts learn whether this node has caught up.

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{LogIndex, Term};
use tercet_core::base::status::NodeMetrics;
use tercet_core::metrics::{ConsumerGauges, Counters};

use super::lag::View;
use crate::agent::batcher::context::Context;
use crate::agent::batcher::peers::Peer;
use crate::agent::counters::GaugeCounters;
use crate::agent::rings::commands::DialError;
use crate::protocol::peer::DiskSpace;
use crate::raft::Message;

/// The gauges change at most this often. Heartbeats keep them from being much older.
const UPDATE_EVERY_NS: u64 = 10 * NS_PER_MS;
/// A node that lacks fewer committed entries has caught up. Under load, a few hundred are always on their way.
const LAG_ENTRIES_MAX: u64 = 1000;

/// How often each node sends its clock to each peer. So they also notice when a connection is dead.
const CLOCK_EVERY_NS: u64 = NS_PER_S;
/// A peer that sends clocks is shown as disconnected after this much silence.
const SILENCE_NS_MAX: u64 = 3 * CLOCK_EVERY_NS;
/// On average, at most this many consumers are looked up per second. In a large table, each can take microseconds.
const CONSUMERS_PER_S: u64 = 10;
/// From this many attempts on, a consumer fails again and again.
const FAILING_ATTEMPTS: u32 = 3;

#[derive(Clone, Copy, Debug)]
struct SentHeartbeat {
    term: Term,
    round: u64,
    sent_ns: u64,
}

/// The gauges, and what they are computed from.
#[derive(Debug)]
pub struct Gauges {
    counters: GaugeCounters,
    next_update_ns: u64,
    /// When the work of each second is due next.
    next_clock_ns: u64,
    /// When a leader next looks up the late consumers. The pause grows with their number.
    next_consumers_ns: u64,
    /// Since when this node knows no leader.
    leaderless_since_ns: Option<u64>,
    /// The leader's commit index, from its last append.
    leader_commit: (Term, LogIndex),
    is_caught_up: bool,
    /// As leader: the number of the last heartbeat, and when it was sent.
    heartbeat: SentHeartbeat,
}

impl Gauges {
    pub fn new(counters: &Counters) -> Self {
        Self {
            counters: GaugeCounters::new(counters),
            next_update_ns: 0,
            next_clock_ns: 0,
            next_consumers_ns: 0,
            leaderless_since_ns: None,
            leader_commit: (Term::ZERO, LogIndex::ZERO),
            is_caught_up: false,
            heartbeat: SentHeartbeat { term: Term::ZERO, round: 0, sent_ns: 0 },
        }
    }

    pub fn note_sent(&mut self, message: &Message, now_ns: u64) {
        if let Message::Heartbeat { term, round, .. } = *message
            && (self.heartbeat.term != term || self.heartbeat.round != round)
        {
            self.heartbeat = SentHeartbeat { term, round, sent_ns: now_ns };
        }
    }

    /// How long ago the heartbeat was sent to which `message` replies. `None` for other messages and older heartbeats.
    pub fn round_trip_ns(&self, message: &Message, now_ns: u64) -> Option<u64> {
        let SentHeartbeat { term, round, sent_ns } = self.heartbeat;
        let is_reply = matches!(*message, Message::HeartbeatReply { term: in_term, round: to, .. }
            if (in_term, to) == (term, round) && round > 0);
        is_reply.then(|| now_ns.saturating_sub(sent_ns))
    }

    pub const fn note_received(&mut self, message: &Message) {
        if let Message::Append { term, commit, .. } = *message {
            self.leader_commit = (term, commit);
        }
    }

    /// The commit index of the current leader, if it has sent one.
    pub fn known_commit(&self, cx: &Context) -> Option<LogIndex> {
        let raft = &cx.raft;
        match self.leader_commit {
            _ if raft.is_leader() => Some(cx.log.applied().index),
            (term, commit) if term == raft.term() && raft.leader().is_some() => Some(commit),
            _ => None,
        }
    }

    pub const fn is_update_due(&self, now_ns: u64) -> bool {
        now_ns >= self.next_update_ns
    }

    /// Whether the work of each second is due. It then counts as done.
    pub const fn start_second(&mut self, now_ns: u64) -> bool {
        let is_due = now_ns >= self.next_clock_ns;
        if is_due {
            self.next_clock_ns = now_ns + CLOCK_EVERY_NS;
        }
        is_due
    }

    pub fn are_consumers_due(&self, cx: &Context) -> bool {
        !cx.raft.is_leader() || cx.now_ns >= self.next_consumers_ns
    }

    pub fn show_consumers(&mut self, late: Vec<ConsumerGauges>, cx: &Context) {
        self.next_consumers_ns = cx.now_ns + late.len() as u64 * NS_PER_S / CONSUMERS_PER_S;
        let counters = &self.counters;
        let count = |is_counted: fn(&&ConsumerGauges) -> bool| late.iter().filter(is_counted).count() as u64;
        counters.consumer_behind_ms.set(late.iter().map(|consumer| consumer.behind_ms).max().unwrap_or(0));
        counters
            .consumer_attempts
            .set(late.iter().map(|consumer| consumer.attempts).max().unwrap_or(0).into());
        counters.consumers_failing.set(count(|consumer| consumer.attempts >= FAILING_ATTEMPTS));
        counters.consumers_deleted_unread.set(count(|consumer| consumer.deleted_unread > 0));
        cx.registry.set_consumers(late);
    }

    pub fn update(&mut self, is_disk_stalled: bool, view: &View<'_>) {
        self.next_update_ns = view.cx.now_ns + UPDATE_EVERY_NS;
        let term = view.cx.raft.term();
        let leader = view.cx.raft.leader();
        let applied = view.cx.log.applied().index;
        let missing = self.known_commit(view.cx).map(|commit| commit.0.saturating_sub(applied.0));
        let is_leader = view.cx.raft.is_leader();
        // Without a leader, or before its first append, the lag is unknown. The last value then stays.
        self.is_caught_up = missing.map_or(self.is_caught_up, |missing| missing <= LAG_ENTRIES_MAX);
        self.leaderless_since_ns =
            if leader.is_some() { None } else { self.leaderless_since_ns.or(Some(view.cx.now_ns)) };
        let leaderless_ns = self.leaderless_since_ns.map_or(0, |since_ns| view.cx.now_ns - since_ns);

        let counters = &self.counters;
        counters.term.set(term.0);
        counters.leader_id.set(leader.map_or(0, |leader| leader.0.into()));
        counters.is_leader.set(is_leader.into());
        counters.leaderless_ms.set(leaderless_ns / NS_PER_MS);
        counters.election_timeout_us.set(view.cx.settings.election.election_timeout_ns() / 1_000);
        counters.commit_index.set(applied.0);
        counters.missing_entries.set(missing.unwrap_or(0));
        counters.is_caught_up.set(self.is_caught_up.into());
        counters.is_disk_stalled.set(is_disk_stalled.into());
        let active_max = view.producers.active_max();
        let names_max = view.producers.names_max();
        counters.producers.set(view.producers.count() as u64);
        counters.producers_active.set(view.producers.active_count() as u64);
        let dispensable = view.producers.dispensable_counts();
        counters.producers_unused.set(dispensable.active as u64);
        counters.producers_unneeded.set(dispensable.expired as u64);
        counters.producers_max.set(active_max.into());
        counters.producers_names_max.set(names_max.into());
        counters.clients.set(view.cx.rings.clients.open() as u64);
        counters.clients_previous_protocol.set(view.cx.rings.clients.with_previous_protocol() as u64);
        counters.clients_shared_memory.set(view.cx.rings.clients.in_shared_memory() as u64);
        counters.gauge_updates.increment();
        self.update_ids(view);
        view.peers.iter().for_each(|peer| update_peer_gauges(peer, view));
    }

    pub fn update_ids(&self, view: &View<'_>) {
        let usage = view.producers.id_usage();
        // Zero means that no id was forgotten, so the age is rounded up.
        let age_ms = |at_ns| view.cx.log.log_time_ns(view.cx.now_ns).saturating_sub(at_ns) / NS_PER_MS + 1;
        self.counters.ids.set(usage.count() as u64);
        self.counters.ids_used_percent.set(usage.used_percent());
        self.counters.ids_max.set(view.producers.ids_max().into());
        self.counters.ids_remembered_ms.set(usage.newest_forgotten_ns().map_or(0, age_ms));
    }
}

fn update_peer_gauges(peer: &Peer, view: &View<'_>) {
    let Peer { gauges, last_message_ns, linked_ns, dial_error, .. } = peer;
    let id = peer.id();
    let counters = &gauges.counters;
    counters.is_member.set(view.cx.raft.membership().contains(id).into());
    counters.dial_error.set(dial_error.map_or(0, DialError::code));
    let silent_ns = view.cx.now_ns.saturating_sub(*last_message_ns.max(linked_ns));
    let is_connected = view.members.is_linked(peer) && silent_ns < SILENCE_NS_MAX;
    counters.is_connected.set(is_connected.into());
    // Until a peer answers a new leader, nobody knows what it has.
    let progress = view.cx.raft.progress(id).filter(|peer| is_connected && peer.matched() > LogIndex::ZERO);
    let lag = progress.map_or(0, |progress| view.cx.log.last().index.0.saturating_sub(progress.stable().0));
    counters.lag_entries.set(lag);
}

/// Reads the free space from the counters, in whole segments. The supervisor measures the disk, because that call can hang.
pub fn read_disk_space(counters: &Counters) -> Option<DiskSpace> {
    let NodeMetrics { disk_size_bytes, disk_free_bytes, segment_bytes, spare_segments, .. } =
        counters.metrics();
    if disk_size_bytes == 0 {
        return None;
    }
    let new_segments = disk_free_bytes.checked_div(segment_bytes)?;
    Some(DiskSpace { free_bytes: (new_segments + spare_segments) * segment_bytes, segment_bytes })
}
