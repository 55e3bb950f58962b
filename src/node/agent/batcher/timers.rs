//! How a timer fires: exactly once, and never early.
//!
//! A timer must outlive its leader and the log's retention. So it is a row of the tables, with a due time. A delayed event waits in the
//! table `tercet.later.TOPIC`; a lock or any other row that expires takes the same way, without an event.
//!
//! 1. The client publishes a put with its time in an attribute (`src/client/due_time.rs`, `src/core/entry/row_time.rs`).
//! 2. The tables of each node keep such rows in the order of their times, and report the earliest time (`src/node/tables/due_index.rs`).
//! 3. The leader compares that time with its two clocks (this file). A duration counts in log time. A time of day needs the wall clocks
//!    of a majority, so one wrong clock fires nothing.
//! 4. The leader asks its tables for the due rows. They answer when they have applied all events that the leader had taken by then.
//! 5. The leader skips the rows that a client has changed since the question. For each other row that is due, it appends the delete
//!    and the delayed event in one entry (`publishing/expiries.rs`).
//!
//! If an election loses that entry, the row still exists, and the next leader finds it. If the entry is committed, the row is gone.
//! The tables can't write the delete themselves: they lag behind the log, so they could delete a lock that was just renewed.

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::NodeId;
use tercet_core::base::service::ServiceKind::Tables;
use tercet_core::entry::ClockTimes;
use tercet_core::protocol::client::RequestErrorCode;

use super::context::Refusal;
use super::peers::PeerClock;
use super::{Batcher, Peer};
use crate::agent::rings::commands::{PublishFrame, Rows};
use crate::agent::service::{Question, Sweep};

/// The answer takes up to one commit, so it also has the rows that can become due meanwhile.
const LOOKAHEAD_NS: u64 = 10 * NS_PER_MS;
/// Peers send their clocks every second.
const CLOCK_AGE_NS_MAX: u64 = 3 * NS_PER_S;
/// A restart of all nodes forgets the log time since the last entry. So the log rests at most this long while a row waits for that time.
const QUIET_NS_MAX: u64 = 10 * NS_PER_S;

/// The latest time that at least `quorum` of these clocks have reached.
fn majority_time_ns(mut clocks_ns: Vec<u64>, quorum: usize) -> Option<u64> {
    clocks_ns.sort_unstable();
    clocks_ns.into_iter().nth_back(quorum - 1)
}

impl Batcher {
    /// As leader: the earliest due time in log time, and the earliest in wall-clock time.
    fn first_due(&self) -> ClockTimes {
        let tables = &self.services[Tables as usize];
        if tables.is_used() && self.cx.raft.is_leader() { tables.first_due() } else { ClockTimes::NONE }
    }

    /// Estimates a node's wall clock from its last report and the time since. `None`: the node has not sent its clock recently.
    fn read_wall_clock(&self, node: NodeId) -> Option<u64> {
        if node == self.cx.settings.node_id {
            return Some(self.publishing.clock().unix_ns());
        }
        let PeerClock { unix_ns, received_ns } = self.peers.find(node)?.clock?;
        let age_ns = self.cx.now_ns.saturating_sub(received_ns);
        (age_ns <= CLOCK_AGE_NS_MAX).then(|| unix_ns.saturating_add(age_ns))
    }

    /// `missing_ns` stands for each voter whose clock is not known.
    fn read_majority_clock(&self, missing_ns: Option<u64>) -> Option<u64> {
        let membership = self.cx.raft.membership();
        let clocks_ns =
            membership.voters().iter().filter_map(|node| self.read_wall_clock(*node).or(missing_ns));
        majority_time_ns(clocks_ns.collect(), membership.quorum())
    }

    /// Fires the timers of the tables' last answer, then asks again or sets the next deadline. Call this before the requests of publishers,
    /// which could take all capacity.
    pub(super) fn expire_rows(&mut self) -> usize {
        self.next_due_ns = None;
        let first_due = self.first_due();
        if self.follow_sweep().is_none()
            && first_due == ClockTimes::NONE
            && !self.publishing.awaits_due_rows()
        {
            return 0;
        }
        let now = ClockTimes {
            log_ns: Some(self.cx.log.log_time_ns(self.cx.now_ns)),
            unix_ns: first_due.unix_ns.and_then(|_| self.read_majority_clock(None)),
        };
        for reply in self.services[Tables as usize].take_due_rows() {
            self.publishing.note_due_rows(reply.number, reply.answer);
        }
        let work = self.publishing.expire_rows(now, &mut self.cx);
        let waits_ns = first_due.iter().filter_map(|due| Some(due.ns.saturating_sub(now.get(due.clock)?)));
        let wait_ns = if self.follow_sweep().is_some() { Some(0) } else { waits_ns.min() };
        match wait_ns {
            Some(0) => self.ask_due_rows(now.plus(LOOKAHEAD_NS)),
            // Other deadlines come within a heartbeat, so a long wait doesn't miss a change of a clock.
            Some(wait_ns) => self.next_due_ns = Some(self.cx.now_ns.saturating_add(wait_ns)),
            // No row waits, or the wall clocks of a majority are not known.
            None => {}
        }
        work
    }

    /// As leader: the search for erased rows, while there can be some.
    pub(super) fn follow_sweep(&mut self) -> Option<&Sweep> {
        let has_tables = self.cx.raft.is_leader() && self.services[Tables as usize].is_used();
        has_tables
            .then(|| self.publishing.follow_sweep(&self.members.configurations().newest().archive))
            .flatten()
    }

    fn ask_due_rows(&mut self, until: ClockTimes) {
        if self.publishing.awaits_due_rows() {
            return;
        }
        let sweep = self.follow_sweep().cloned();
        let Self { services, publishing, cx, .. } = self;
        let tables = &mut services[Tables as usize];
        let question = Question::DueRows { until, timestamp_unix_ns: publishing.clock().unix_ns(), sweep };
        publishing.ask_due_rows(|number, last| tables.ask_due_rows(number, last, question, cx), cx);
    }

    /// As leader: for how long the next row has been due. It is negative while that row waits.
    pub fn measure_lateness_ns(&self) -> Option<i128> {
        // Missing clocks count as far ahead, so a clock that holds timers back doesn't hide the delay.
        const AHEAD_NS: u64 = u64::MAX;
        let first_due = self.first_due();
        let majority_ns = first_due.unix_ns.and_then(|_| self.read_majority_clock(Some(AHEAD_NS)));
        let now = ClockTimes {
            log_ns: Some(self.cx.log.log_time_ns(self.cx.now_ns)),
            unix_ns: majority_ns
                .filter(|ns| *ns < AHEAD_NS)
                .or_else(|| Some(self.publishing.clock().unix_ns())),
        };
        first_due.iter().filter_map(|due| now.lateness_ns(due)).max()
    }

    /// Whether the log needs an entry that only moves its time on.
    pub(super) fn needs_time_for_rows(&self) -> bool {
        let quiet_ns = self.cx.log.quiet_ns(self.cx.now_ns);
        // A peer that has connected since the last entry may have restarted. It then knows only that entry's time, and needs a newer entry.
        let is_new = |peer: &Peer| peer.link.is_some() && peer.linked_ns + quiet_ns > self.cx.now_ns;
        (quiet_ns > QUIET_NS_MAX || self.peers.iter().any(is_new))
            && self.first_due().log_ns.is_some()
            && self.publishing.has_capacity(&self.cx)
    }

    /// Why this leader refuses the due times of a frame.
    pub(super) fn obstacle_to_times(&mut self, frame: &PublishFrame) -> Option<Refusal<RequestErrorCode>> {
        if frame.rows != Rows::Timed || !self.cx.raft.is_leader() {
            return None;
        }
        // A delay counts from its entry, and the request may have arrived during a pause after this turn began.
        self.cx.now_ns = self.publishing.clock().now_ns().max(self.cx.now_ns);
        let rows = self.publishing.list_timed_rows(frame);
        let invalid = rows.iter().find_map(|(event, row)| self.publishing.check_timed_row(event, row).err());
        invalid.map(|text| Refusal { code: RequestErrorCode::NotAllowed, text })
    }
}

#[cfg(test)]
mod tests {
    use super::majority_time_ns;

    #[test]
    fn one_wrong_clock_decides_nothing() {
        let clocks: [&[u64]; 4] = [&[900, 10, 11], &[0, 11, 10], &[900, 10], &[900]];
        assert_eq!(clocks.map(|it| majority_time_ns(it.to_vec(), 2)), [Some(11), Some(10), Some(10), None]);
    }
}
