//! Connects the due times of rows with the leader's clocks (decision 0032).

use super::{Batcher, Peer};
use crate::agent::commands::{PublishFrame, Rows};
use crate::agent::service::DueQuestion;
use crate::base::clock::{Clock, NS_PER_MS, NS_PER_S};
use crate::base::service::ServiceKind::Tables;
use crate::entry::{DueClock, TIMES_SINCE};
use crate::protocol::client::RequestErrorCode;

/// The answer takes up to one commit, so it also has the rows that can become due meanwhile.
const LOOKAHEAD_NS: u64 = 10 * NS_PER_MS;
/// Peers send their clocks every second.
const CLOCK_AGE_NS_MAX: u64 = 3 * NS_PER_S;
/// A restart of all nodes forgets the log time since the last entry. So the log rests at most this long while a row waits for that time.
const QUIET_NS_MAX: u64 = 10 * NS_PER_S;

/// The latest time that at least `quorum` of these clocks have reached.
fn find_majority_time(mut clocks_ns: Vec<u64>, quorum: usize) -> Option<u64> {
    clocks_ns.sort_unstable();
    clocks_ns.into_iter().nth_back(quorum - 1)
}

impl<C: Clock> Batcher<C> {
    /// As leader: the earliest due time of each clock.
    fn first_due_ns(&self) -> [Option<u64>; 2] {
        let tables = &self.services[Tables as usize];
        if tables.is_used() && self.cx.raft.is_leader() { tables.first_due_ns() } else { [None; 2] }
    }

    /// The time of each clock on which a row waits. One wrong wall clock changes nothing. `missing_ns` stands for each voter whose
    /// clock is not known.
    fn read_due_clocks(
        &self,
        [_, first_unix_ns]: [Option<u64>; 2],
        missing_ns: Option<u64>,
    ) -> [Option<u64>; 2] {
        let (membership, now_ns) = (self.cx.raft.membership(), self.cx.now_ns);
        let read = |node| {
            if node == self.cx.settings.node_id {
                return Some(self.publishing.clock().unix_ns());
            }
            let (unix_ns, received_ns) = self.peers.find(node)?.clock?;
            let age_ns = now_ns.saturating_sub(received_ns);
            (age_ns <= CLOCK_AGE_NS_MAX).then(|| unix_ns.saturating_add(age_ns))
        };
        let clocks_ns = || membership.voters().iter().filter_map(|node| read(*node).or(missing_ns)).collect();
        let unix_ns = first_unix_ns.and_then(|_| find_majority_time(clocks_ns(), membership.quorum()));
        [Some(self.cx.log.log_time_ns(now_ns)), unix_ns]
    }

    /// Call this before the requests of publishers, which could take all capacity.
    pub(super) fn expire_rows(&mut self) -> usize {
        self.next_due_ns = None;
        let first_ns = self.first_due_ns();
        if first_ns == [None; 2] && !self.publishing.awaits_due_rows() {
            return 0;
        }
        let now_ns = self.read_due_clocks(first_ns, None);
        let Self { services, publishing, cx, .. } = self;
        let tables = &mut services[Tables as usize];
        tables.take_due_rows().for_each(|(number, page)| publishing.note_due_rows(number, page));
        let work = publishing.expire_rows(now_ns, cx);
        let waits =
            first_ns.iter().zip(now_ns).filter_map(|(first, now)| Some((*first)?.saturating_sub(now?)));
        match waits.min().filter(|_| publishing.producers().may_have_times()) {
            Some(0) => {
                let question = DueQuestion {
                    now_ns: now_ns.map(|now_ns| now_ns?.checked_add(LOOKAHEAD_NS)),
                    timestamp_unix_ns: publishing.clock().unix_ns(),
                };
                publishing.ask_due_rows(|number, last| tables.ask_due_rows(number, last, question, cx), cx);
            }
            // Other deadlines come within a heartbeat, so a long wait doesn't miss a change of a clock.
            wait_ns => self.next_due_ns = wait_ns.map(|wait_ns| cx.now_ns.saturating_add(wait_ns)),
        }
        work
    }

    /// As leader: for how long the next row has been due. It is negative while that row waits. The voters whose clocks are missing
    /// count as ahead, so a clock that holds timers back doesn't hide that.
    pub fn measure_lateness_ns(&self) -> Option<i128> {
        let first_ns = self.first_due_ns();
        let is_known = |now_ns: &u64| *now_ns < u64::MAX;
        let now_ns = self
            .read_due_clocks(first_ns, Some(u64::MAX))
            .map(|now_ns| now_ns.filter(is_known).unwrap_or_else(|| self.publishing.clock().unix_ns()));
        first_ns
            .iter()
            .zip(now_ns)
            .filter_map(|(first, now)| Some(i128::from(now) - i128::from((*first)?)))
            .max()
    }

    /// Whether the log needs an entry that only moves its time on.
    pub(super) fn needs_time_for_rows(&self) -> bool {
        let quiet_ns = self.cx.log.quiet_ns(self.cx.now_ns);
        // A node that has just started knows only the time of the last entry.
        let is_new = |peer: &Peer| peer.link.is_some() && peer.linked_ns + quiet_ns > self.cx.now_ns;
        (quiet_ns > QUIET_NS_MAX || self.peers.iter().any(is_new))
            && self.first_due_ns()[DueClock::Log as usize].is_some()
            && self.publishing.has_capacity(&self.cx)
    }

    /// Why this leader refuses the due times of a frame.
    pub(super) fn obstacle_to_times(&mut self, frame: &PublishFrame) -> Option<(RequestErrorCode, String)> {
        if frame.rows != Rows::Timed || !self.cx.raft.is_leader() {
            return None;
        }
        // A delay counts from its entry, and the request may have arrived during a pause after this turn began.
        self.cx.now_ns = self.publishing.clock().now_ns().max(self.cx.now_ns);
        let rows = self.publishing.find_timed_rows(frame);
        let old = self.members.obstacle_to("timers", TIMES_SINCE, &self.peers, &self.cx);
        let invalid = rows.iter().find_map(|(event, row)| self.publishing.check_timed_row(event, row).err());
        old.filter(|_| !rows.is_empty()).or(invalid.map(|text| (RequestErrorCode::NotAllowed, text)))
    }
}

#[cfg(test)]
mod tests {
    use super::find_majority_time;

    #[test]
    fn one_wrong_clock_decides_nothing() {
        let clocks: [&[u64]; 4] = [&[900, 10, 11], &[0, 11, 10], &[900, 10], &[900]];
        assert_eq!(clocks.map(|it| find_majority_time(it.to_vec(), 2)), [Some(11), Some(10), Some(10), None]);
    }
}
