//! What operators watch: values for `tercet status` and `/metrics` that no other agent or counter has.
//!
//! Other threads can't read the batcher's state, so it is copied into counters, usually every 10 ms. The same schedule starts the work of
//! each second: the reports to the peers, and the ticks of the archive and of the topic lists. This file also remembers the leader's
//! commit index, from which other parts learn whether this node has caught up.
//!
//! Each update also decides whether publishers wait for disk space, and notifies the dispatcher of a member that doesn't support workers.
//! The round trips of heartbeats are measured here, and stored in `peers/`.

use crate::agent::batcher::{Batcher, Peer};
use crate::agent::counter_set::counter_set;
use crate::agent::rings::commands::DialError;
use crate::base::clock::{Clock, NS_PER_MS, NS_PER_S};
use crate::base::ids::{LogIndex, Term};
use crate::metrics::{ConsumerGauges, Counters, names};
use crate::protocol::peer::{DiskSpace, Report};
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
counter_set!(GaugeCounters {
    term = "term",
    // 0 while there is no leader.
    leader_id = "leader_id",
    is_leader = "is_leader",
    leaderless_ms = "leaderless_ms",
    // The election timeout, without jitter.
    election_timeout_us = names::ELECTION_TIMEOUT_US,
    commit_index = "commit_index",
    // Committed entries that this node lacks, as far as its leader has told.
    missing_entries = names::MISSING_ENTRIES,
    is_caught_up = "is_caught_up",
    // 1 while the disk finishes no writes, or refuses them.
    is_disk_stalled = names::IS_DISK_STALLED,
    producers = names::PRODUCERS,
    producers_active = names::PRODUCERS_ACTIVE,
    // Those that are deleted when a new name needs their place: active ones, and expired ones.
    producers_unused = names::PRODUCERS_UNUSED,
    producers_unneeded = names::PRODUCERS_UNNEEDED,
    producers_max = names::PRODUCERS_MAX,
    // 0: no limit.
    producers_names_max = names::PRODUCERS_NAMES_MAX,
    // Remembered ids of events, and the age of the newest one that this process has forgotten, or 0.
    ids = names::IDS,
    ids_max = names::IDS_MAX,
    ids_remembered_ms = names::IDS_REMEMBERED_MS,
    // Of the fullest reserve, or of the space for the topics without a rule.
    ids_used_percent = names::IDS_USED_PERCENT,
    clients = names::CLIENTS,
    clients_previous_protocol = names::CLIENTS_PREVIOUS_PROTOCOL,
    clients_shared_memory = names::CLIENTS_SHARED_MEMORY,
    // As leader: the longest time behind and the most attempts of a consumer.
    consumer_behind_ms = names::CONSUMER_BEHIND_MS,
    consumer_attempts = names::CONSUMER_ATTEMPTS,
    // As leader: consumers that fail again and again, or whose unread events were deleted. Those in the metrics count.
    consumers_failing = names::CONSUMERS_FAILING,
    consumers_deleted_unread = names::CONSUMERS_DELETED_UNREAD,
    // How often the gauges were updated: a sign of life.
    updates = "gauge_updates",
});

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
    fn round_trip_ns(&self, message: &Message, now_ns: u64) -> Option<u64> {
        let SentHeartbeat { term, round, sent_ns } = self.heartbeat;
        let is_reply = matches!(*message, Message::HeartbeatReply { term: in_term, round: to, .. }
            if (in_term, to) == (term, round) && round > 0);
        is_reply.then(|| now_ns.saturating_sub(sent_ns))
    }
}

impl<C: Clock> Batcher<C> {
    pub(in super::super) fn note_received(&mut self, slot: usize, message: &Message) {
        if let Message::Append { term, commit, .. } = *message {
            self.gauges.leader_commit = (term, commit);
        }
        if let Some(round_trip_ns) = self.gauges.round_trip_ns(message, self.cx.now_ns) {
            self.peers.note_round_trip(slot, round_trip_ns);
        }
    }

    /// Sends this node's clock, its retention settings, its disk space and whether it has subscribers to all peers.
    fn send_periodic_reports(&mut self) {
        let unix_ns = self.publishing.clock().unix_ns();
        self.cx.disk_space = read_disk_space(&self.cx.registry);
        for slot in 0..self.peers.len() {
            self.peers.report(slot, Report::ClockTime { unix_ns }, &self.cx);
            self.send_retention(slot);
            self.send_standby_report(slot);
            self.send_disk_space(slot);
            // This makes the next turn repeat the report about subscribers.
            self.peers.forget_report(slot);
        }
    }

    pub(in super::super) fn update_gauges(&mut self) {
        if self.cx.now_ns >= self.gauges.next_update_ns {
            self.update_gauges_now();
            if self.cx.now_ns >= self.gauges.next_clock_ns {
                self.gauges.next_clock_ns = self.cx.now_ns + CLOCK_EVERY_NS;
                self.send_periodic_reports();
                self.tick_archive();
                self.tick_list_copies();
                self.update_consumer_gauges();
            }
        }
    }

    fn update_consumer_gauges(&mut self) {
        if self.cx.raft.is_leader() && self.cx.now_ns < self.gauges.next_consumers_ns {
            return;
        }
        let mut late = self.find_late_consumers();
        self.add_waiting_times(&mut late);
        self.gauges.next_consumers_ns = self.cx.now_ns + late.len() as u64 * NS_PER_S / CONSUMERS_PER_S;
        let counters = &self.gauges.counters;
        let count = |is_counted: fn(&&ConsumerGauges) -> bool| late.iter().filter(is_counted).count() as u64;
        counters.consumer_behind_ms.set(late.iter().map(|consumer| consumer.behind_ms).max().unwrap_or(0));
        counters
            .consumer_attempts
            .set(late.iter().map(|consumer| consumer.attempts).max().unwrap_or(0).into());
        counters.consumers_failing.set(count(|consumer| consumer.attempts >= FAILING_ATTEMPTS));
        counters.consumers_deleted_unread.set(count(|consumer| consumer.deleted_unread > 0));
        self.cx.registry.set_consumers(late);
    }

    /// The commit index of the current leader, if it has sent one.
    pub(in super::super) fn known_commit(&self) -> Option<LogIndex> {
        let raft = &self.cx.raft;
        match self.gauges.leader_commit {
            _ if raft.is_leader() => Some(self.cx.log.applied().index),
            (term, commit) if term == raft.term() && raft.leader().is_some() => Some(commit),
            _ => None,
        }
    }

    /// Sets the gauges. It also decides whether publishers wait for disk space.
    pub(in super::super) fn update_gauges_now(&mut self) {
        self.gauges.next_update_ns = self.cx.now_ns + UPDATE_EVERY_NS;
        self.check_disks_of_voters();
        let term = self.cx.raft.term();
        let leader = self.cx.raft.leader();
        let applied = self.cx.log.applied().index;
        let missing = self.known_commit().map(|commit| commit.0.saturating_sub(applied.0));
        let is_leader = self.cx.raft.is_leader();
        let gauges = &mut self.gauges;
        // Without a leader, or before its first append, the lag is unknown. The last value then stays.
        gauges.is_caught_up = missing.map_or(gauges.is_caught_up, |missing| missing <= LAG_ENTRIES_MAX);
        gauges.leaderless_since_ns =
            if leader.is_some() { None } else { gauges.leaderless_since_ns.or(Some(self.cx.now_ns)) };
        let leaderless_ns = gauges.leaderless_since_ns.map_or(0, |since_ns| self.cx.now_ns - since_ns);

        let counters = &gauges.counters;
        counters.term.set(term.0);
        counters.leader_id.set(leader.map_or(0, |leader| leader.0.into()));
        counters.is_leader.set(is_leader.into());
        counters.leaderless_ms.set(leaderless_ns / NS_PER_MS);
        counters.election_timeout_us.set(self.cx.settings.election.election_timeout_ns() / 1_000);
        counters.commit_index.set(applied.0);
        counters.missing_entries.set(missing.unwrap_or(0));
        counters.is_caught_up.set(gauges.is_caught_up.into());
        counters.is_disk_stalled.set(self.disk_watch.is_stalled().into());
        let active_max = self.publishing.producers().active_max();
        let names_max = self.publishing.producers().names_max();
        counters.producers.set(self.publishing.producers().count() as u64);
        counters.producers_active.set(self.publishing.producers().active_count() as u64);
        let dispensable = self.publishing.producers().dispensable_counts();
        counters.producers_unused.set(dispensable.active as u64);
        counters.producers_unneeded.set(dispensable.expired as u64);
        counters.producers_max.set(active_max.into());
        counters.producers_names_max.set(names_max.into());
        counters.clients.set(self.cx.rings.clients.open() as u64);
        counters.clients_previous_protocol.set(self.cx.rings.clients.with_previous_protocol() as u64);
        counters.clients_shared_memory.set(self.cx.rings.clients.in_shared_memory() as u64);
        counters.updates.increment();
        self.update_id_gauges();
        self.update_standby_gauges();
        (0..self.peers.len()).for_each(|slot| self.update_peer_gauges(slot));
    }

    pub(in super::super) fn update_id_gauges(&self) {
        let usage = self.publishing.producers().id_usage();
        // Zero means that no id was forgotten, so the age is rounded up.
        let age_ms = |at_ns| self.cx.log.log_time_ns(self.cx.now_ns).saturating_sub(at_ns) / NS_PER_MS + 1;
        self.gauges.counters.ids.set(usage.count() as u64);
        self.gauges.counters.ids_used_percent.set(usage.used_percent());
        self.gauges.counters.ids_max.set(self.publishing.producers().ids_max().into());
        self.gauges.counters.ids_remembered_ms.set(usage.newest_forgotten_ns().map_or(0, age_ms));
    }

    fn update_peer_gauges(&self, slot: usize) {
        let Peer { gauges, last_message_ns, linked_ns, dial_error, .. } = &self.peers[slot];
        let id = self.peers[slot].id();
        gauges.is_member.set(self.cx.raft.membership().contains(id).into());
        gauges.dial_error.set(dial_error.map_or(0, DialError::code));
        let silent_ns = self.cx.now_ns.saturating_sub(*last_message_ns.max(linked_ns));
        let is_connected = self.members.is_linked(&self.peers[slot]) && silent_ns < SILENCE_NS_MAX;
        gauges.is_connected.set(is_connected.into());
        // Until a peer answers a new leader, nobody knows what it has.
        let progress =
            self.cx.raft.progress(id).filter(|peer| is_connected && peer.matched() > LogIndex::ZERO);
        let lag =
            progress.map_or(0, |progress| self.cx.log.last().index.0.saturating_sub(progress.stable().0));
        gauges.lag_entries.set(lag);
    }
}

/// Reads the free space from the counters, in whole segments. The supervisor measures the disk, because that call can hang.
fn read_disk_space(counters: &Counters) -> Option<DiskSpace> {
    counters.value(names::DISK_SIZE_BYTES).filter(|bytes| *bytes > 0)?;
    let segment_bytes = counters.value(names::SEGMENT_BYTES)?;
    let new = counters.value(names::DISK_FREE_BYTES)?.checked_div(segment_bytes)?;
    Some(DiskSpace {
        free_bytes: (new + counters.value(names::SPARE_SEGMENTS)?) * segment_bytes,
        segment_bytes,
    })
}
