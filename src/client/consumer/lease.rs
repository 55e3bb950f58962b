//! The partitions that the leader has assigned to this program, and for how long it may rely on that (decision 0020).
//!
//! The leader gives the partitions of a silent program to others, and a program that is frozen or cut off doesn't learn of that. So an
//! assignment ends by itself, before the leader's limit. Counting only from the reply would fail, because a frozen program reads its
//! reply late. So the time also counts from the request. This file reads no clock and sends nothing.
//!
//! A `work` request is the program's heartbeat, and its reply is the assignment. Sets of partitions have one bit for each partition.

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::protocol::client::WORKER_SILENCE_NS;

/// No event starts later than this after the last reply.
const AFTER_REPLY_NS: u64 = 2 * NS_PER_S;
/// No event starts later than this after the request. The margin is for clocks of different speeds.
const AFTER_REQUEST_NS: u64 = WORKER_SILENCE_NS - 100 * NS_PER_MS;

/// The `work` request that waits for its reply.
#[derive(Clone, Copy, Debug)]
struct Sent {
    id: u64,
    at_ns: u64,
    /// The partitions that the request has reported. If they change, a new request replaces this one.
    held: u64,
}

/// A `work` request that is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct WorkRequest {
    pub id: u64,
    /// The leader may delay its reply.
    pub can_wait: bool,
}

/// Decides when to send `work`, and whether events may start.
#[derive(Default, Debug)]
pub(super) struct Lease {
    /// The partitions of the last reply. They stay here after the lease has ended.
    assigned: u64,
    sent: Option<Sent>,
    last_id: u64,
    valid_until_ns: u64,
    /// The last request was answered, so the next reply can wait.
    can_wait: bool,
    renewals: u32,
}

impl Lease {
    pub const fn assigned(&self) -> u64 {
        self.assigned
    }

    pub const fn is_valid(&self, now_ns: u64) -> bool {
        now_ns < self.valid_until_ns
    }

    /// How often the lease has changed from invalid to valid. In between, another program may have had the partitions.
    pub const fn renewals(&self) -> u32 {
        self.renewals
    }

    /// When the leader counts as silent.
    pub fn deadline_ns(&self) -> Option<u64> {
        self.sent.map(|sent| sent.at_ns + WORKER_SILENCE_NS)
    }

    /// The request to send now. `held` contains the assigned partitions.
    pub fn next_request(&mut self, held: u64, now_ns: u64) -> Option<WorkRequest> {
        if self.sent.is_some_and(|sent| sent.held == held) {
            return None;
        }
        self.last_id += 1;
        self.sent = Some(Sent { id: self.last_id, at_ns: now_ns, held });
        let can_wait = self.can_wait && self.is_valid(now_ns);
        self.can_wait = false;
        Some(WorkRequest { id: self.last_id, can_wait })
    }

    /// Takes the assignment and extends the lease. False: the reply is for an earlier request, and is ignored, because the leader may have
    /// given these partitions to others since.
    pub fn on_reply(&mut self, id: u64, partitions: u64, now_ns: u64) -> bool {
        let Some(sent) = self.sent.take_if(|sent| sent.id == id) else { return false };
        self.renewals += u32::from(!self.is_valid(now_ns));
        self.valid_until_ns = (now_ns + AFTER_REPLY_NS).min(sent.at_ns + AFTER_REQUEST_NS);
        self.assigned = partitions;
        self.can_wait = true;
        true
    }

    /// Ends the lease at once, because the leader takes a lost connection as the end of the worker.
    pub const fn interrupt(&mut self) {
        self.sent = None;
        self.valid_until_ns = 0;
        self.can_wait = false;
    }

    /// Another program has opened these partitions, so the leader must assign them again.
    pub const fn forget(&mut self, partitions: u64) {
        self.assigned &= !partitions;
        self.sent = None;
        self.can_wait = false;
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::clock::NS_PER_MS;

    use super::{Lease, WorkRequest};

    const fn ms(ms: u64) -> u64 {
        ms * NS_PER_MS
    }

    #[test]
    fn late_reply_starts_no_event() {
        let mut lease = Lease::default();
        assert_eq!(lease.next_request(0, 0), Some(WorkRequest { id: 1, can_wait: false }));
        assert_eq!(lease.next_request(0, 0), None);
        assert!(lease.on_reply(1, 6, ms(10)) && lease.is_valid(ms(2009)) && !lease.is_valid(ms(2010)));
        assert_eq!(lease.next_request(6, ms(10)), Some(WorkRequest { id: 2, can_wait: true }));
        // The program was frozen.
        assert!(lease.on_reply(2, 6, ms(3000)) && !lease.is_valid(ms(3000)));
        assert_eq!(lease.next_request(6, ms(3000)), Some(WorkRequest { id: 3, can_wait: false }));
        assert!(lease.on_reply(3, 6, ms(3001)) && lease.is_valid(ms(3001)) && lease.renewals() > 1);
        lease.interrupt();
        assert_eq!((lease.is_valid(ms(3001)), lease.assigned()), (false, 6));
    }

    #[test]
    fn only_the_last_request_counts() {
        let mut lease = Lease::default();
        lease.next_request(3, 0);
        assert_eq!(lease.next_request(1, 0), Some(WorkRequest { id: 2, can_wait: false }));
        assert!(!lease.on_reply(1, 3, 0) && lease.on_reply(2, 1, 0));
        assert_eq!(lease.assigned(), 1);
    }
}
