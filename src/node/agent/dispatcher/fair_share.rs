//! Shares the log between publishers. An event is committed after all earlier ones, so an import with megabytes in flight
//! would delay everybody else.
//!
//! While several clients publish, their uncommitted bytes together have a limit: what the cluster commits in some
//! milliseconds. At the limit, a client may continue only if it has less than an equal part.
//!
//! This file only counts bytes, in [`FairShare`] and in each client's [`Uncommitted`]. The dispatcher stops reading a client at its
//! limit.

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};

/// The limit is what the cluster commits in this time at its highest rate.
const SHARED_NS: u64 = 3 * NS_PER_MS;
/// A client's part is at least `limit_min` divided by this number, about a full frame. An import always gets a frame, so with smaller parts
/// it would get more than a client that sends single events.
const PARTS_MAX: u64 = 8;
/// The highest rate and the shortest commit are forgotten after one to two of these periods.
const PERIOD_NS: u64 = 10 * NS_PER_S;
/// Time between two updates of the limit.
const UPDATE_EVERY_NS: u64 = 100 * NS_PER_MS;
/// A client counts as a publisher for this long after its last event.
const ACTIVE_NS: u64 = NS_PER_S;
/// If nothing is committed for this long, there is no limit. Otherwise the node would not read the pings of its clients, and
/// they would leave it.
const STALL_NS: u64 = 250 * NS_PER_MS;

/// The uncommitted events of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Uncommitted {
    pub events: u64,
    bytes: u64,
    /// When the client last sent events.
    published_ns: Option<u64>,
}

impl Uncommitted {
    fn is_active(&self, now_ns: u64) -> bool {
        self.published_ns.is_some_and(|at_ns| now_ns.saturating_sub(at_ns) < ACTIVE_NS)
    }
}

/// The best measurements of one period.
#[derive(Clone, Copy, Debug)]
struct PeriodBest {
    /// In bytes per second.
    highest_rate: u64,
    shortest_commit_ns: u64,
}

impl PeriodBest {
    const NONE: Self = Self { highest_rate: 0, shortest_commit_ns: u64::MAX };
}

#[derive(Debug)]
pub(super) struct FairShare {
    limit_min: u64,
    /// The limit of `bytes`. It follows the commit rate, but never falls below `limit_min`.
    limit: u64,
    /// Uncommitted bytes of all clients.
    bytes: u64,
    /// The number of clients that have sent events within `ACTIVE_NS`.
    publishers: u64,
    /// When something was last committed, or began to wait.
    progress_ns: u64,
    /// Since when `committed_bytes` are counted.
    updated_ns: u64,
    committed_bytes: u64,
    current: PeriodBest,
    previous: PeriodBest,
    /// The number of the period that `current` describes.
    period: u64,
}

impl FairShare {
    pub const fn new(limit_min: u64) -> Self {
        Self {
            limit_min,
            limit: limit_min,
            bytes: 0,
            publishers: 0,
            progress_ns: 0,
            updated_ns: 0,
            committed_bytes: 0,
            current: PeriodBest::NONE,
            previous: PeriodBest::NONE,
            period: 0,
        }
    }

    /// `client` has sent events.
    pub fn add(&mut self, client: &mut Uncommitted, events: u64, bytes: u64, now_ns: u64) {
        if !client.is_active(now_ns) {
            self.publishers += 1;
        }
        if self.bytes == 0 {
            self.progress_ns = now_ns;
        }
        client.published_ns = Some(now_ns);
        client.events += events;
        client.bytes += bytes;
        self.bytes += bytes;
    }

    /// Some events of `client` are committed or refused.
    pub fn release(&mut self, client: &mut Uncommitted, events: u64, now_ns: u64) {
        // Their average size is exact enough, and needs no list of events.
        let bytes = match client.events.saturating_sub(events) {
            0 => client.bytes,
            _ => (u128::from(client.bytes) * u128::from(events) / u128::from(client.events)) as u64,
        };
        client.events = client.events.saturating_sub(events);
        client.bytes -= bytes;
        self.bytes -= bytes;
        self.committed_bytes += bytes;
        self.progress_ns = now_ns;
    }

    /// An event was committed after this time.
    pub fn note_commit(&mut self, took_ns: u64) {
        self.current.shortest_commit_ns = self.current.shortest_commit_ns.min(took_ns);
    }

    /// Whether `client` has to wait for a commit before it sends more.
    pub fn is_full(&self, client: &Uncommitted, now_ns: u64) -> bool {
        self.publishers > 1
            && self.bytes >= self.limit
            && client.bytes >= (self.limit / self.publishers).max(self.limit_min / PARTS_MAX)
            && now_ns < self.stall_ns()
    }

    /// The number of clients that have sent events lately.
    pub const fn publishers(&self) -> u64 {
        self.publishers
    }

    /// When the limit ends if nothing is committed.
    pub const fn stall_ns(&self) -> u64 {
        self.progress_ns + STALL_NS
    }

    pub const fn is_update_due(&self, now_ns: u64) -> bool {
        now_ns >= self.updated_ns + UPDATE_EVERY_NS
    }

    /// Counts the publishers, and adapts the limit to the rate.
    pub fn update<'c>(&mut self, clients: impl Iterator<Item = &'c Uncommitted>, now_ns: u64) {
        self.start_period(now_ns);
        self.publishers = clients.filter(|client| client.is_active(now_ns)).count() as u64;
        let elapsed_ns = u128::from((now_ns - self.updated_ns).max(1));
        let rate = u128::from(self.committed_bytes) * u128::from(NS_PER_S) / elapsed_ns;
        self.current.highest_rate = self.current.highest_rate.max(rate as u64);
        self.updated_ns = now_ns;
        self.committed_bytes = 0;

        // The limit covers at least twice the shortest commit. With a fixed time, a slow disk would lower its own limit again and again.
        let shortest_ns = self.current.shortest_commit_ns.min(self.previous.shortest_commit_ns);
        let shared_ns = if shortest_ns == u64::MAX { SHARED_NS } else { SHARED_NS.max(2 * shortest_ns) };
        let rate = self.current.highest_rate.max(self.previous.highest_rate);
        let limit = u128::from(rate) * u128::from(shared_ns) / u128::from(NS_PER_S);
        self.limit = self.limit_min.max(limit as u64);
    }

    fn start_period(&mut self, now_ns: u64) {
        let period = now_ns / PERIOD_NS;
        if period > self.period {
            let is_next = period == self.period + 1;
            self.previous = if is_next { self.current } else { PeriodBest::NONE };
            self.current = PeriodBest::NONE;
            self.period = period;
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::clock::NS_PER_MS;

    use super::{ACTIVE_NS, FairShare, PERIOD_NS, STALL_NS, UPDATE_EVERY_NS, Uncommitted};

    const MIN: u64 = 1000;

    fn clients<const N: usize>(shares: &mut FairShare, bytes: [u64; N]) -> [Uncommitted; N] {
        bytes.map(|bytes| {
            let mut client = Uncommitted::default();
            shares.add(&mut client, 10, bytes, 0);
            client
        })
    }

    #[test]
    fn only_clients_below_an_equal_part_continue_at_the_limit() {
        let mut shares = FairShare::new(MIN);
        let [import, mut small] = clients(&mut shares, [900, 90]);
        assert!(!shares.is_full(&import, 0), "the limit isn't reached");
        shares.add(&mut small, 1, 10, 0);
        assert_eq!([import, small].map(|client| shares.is_full(&client, 0)), [true, false]);
        shares.release(&mut small, 1, 0);
        assert!(!shares.is_full(&import, 0));
    }

    #[test]
    fn many_imports_leave_a_useful_part() {
        let mut shares = FairShare::new(MIN);
        let imports = clients(&mut shares, [MIN / 8; 100]);
        let [small] = clients(&mut shares, [MIN / 8 - 1]);
        assert_eq!([imports[0], small].map(|client| shares.is_full(&client, 0)), [true, false]);
    }

    #[test]
    fn single_publisher_has_no_limit() {
        let mut shares = FairShare::new(MIN);
        let [import, other] = clients(&mut shares, [1 << 30, 1]);
        assert!(shares.is_full(&import, 0));
        let mut import = import;
        let now_ns = ACTIVE_NS;
        shares.add(&mut import, 1, 1, now_ns);
        shares.update([&import, &other].into_iter(), now_ns);
        assert!(!shares.is_full(&import, now_ns), "the other one sends nothing any more");
    }

    #[test]
    fn released_bytes_add_up() {
        let mut shares = FairShare::new(MIN);
        let [mut one, mut other] = clients(&mut shares, [1001, 70]);
        (0..9).for_each(|_| shares.release(&mut one, 1, 0));
        assert!((90..=120).contains(&one.bytes), "{} bytes for the last of ten events", one.bytes);
        shares.release(&mut one, 1, 0);
        shares.release(&mut other, u64::MAX, 0);
        assert_eq!((one.events, one.bytes, other.events, shares.bytes), (0, 0, 0, 0));
        shares.release(&mut other, 1, 0);
        assert_eq!(shares.bytes, 0, "answers after the connection was redirected");
    }

    #[test]
    fn limit_ends_while_nothing_is_committed() {
        let mut shares = FairShare::new(MIN);
        let [import, _] = clients(&mut shares, [MIN, 1]);
        assert!(shares.is_full(&import, STALL_NS - 1));
        assert!(!shares.is_full(&import, STALL_NS));
    }

    #[test]
    fn limit_follows_the_highest_rate_and_slow_commits() {
        let mut shares = FairShare::new(MIN);
        let mut commit = |bytes, took_ns, now_ns| {
            let [mut client] = clients(&mut shares, [bytes]);
            shares.release(&mut client, 10, now_ns);
            shares.note_commit(took_ns);
            shares.update([].into_iter(), now_ns);
            shares.limit
        };
        // 100 MB/s for 3 ms.
        assert_eq!(commit(10_000_000, NS_PER_MS, UPDATE_EVERY_NS), 300_000);
        assert_eq!(commit(1, 9 * NS_PER_MS, 2 * UPDATE_EVERY_NS), 300_000);
        assert_eq!(commit(1, 9 * NS_PER_MS, PERIOD_NS), 300_000);
        assert_eq!(commit(10_000_000, 9 * NS_PER_MS, PERIOD_NS + UPDATE_EVERY_NS), 300_000);
        // Now only the slow commits are known: 100 MB/s for 18 ms.
        assert_eq!(commit(1, 9 * NS_PER_MS, 2 * PERIOD_NS), 1_800_000);
        assert_eq!(commit(1, 9 * NS_PER_MS, 4 * PERIOD_NS), MIN);
    }
}
