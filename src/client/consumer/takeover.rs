//! Decides for how long a worker doesn't count as slow after it has taken over partitions.
//!
//! The leader moves partitions from slow workers to free workers. But a program may load its state at the first event after a takeover, and
//! must then catch up. If that counted as slow, each new worker would lose the partitions again. [`Takeover`] only keeps the times;
//! `worker.rs` leaves the current event out of its reports meanwhile.

use tercet_core::base::clock::NS_PER_S;

/// The first event may take this long, or twice as long as at the last takeover. After that, the program may hang.
const FIRST_EVENT_NS: u64 = 4 * NS_PER_S;
/// The program then has this many times as long to catch up. That is enough if it is usually busy for 80 % of the time.
const CATCH_UP_FACTOR: u64 = 4;
/// Meanwhile, only an event that takes this long is slow.
const EVENT_NS: u64 = NS_PER_S;

#[derive(Default, Debug)]
pub(super) struct Takeover {
    /// The next event is the first after a takeover.
    is_next: bool,
    /// When the first event began, until it ends.
    started_ns: Option<u64>,
    /// How long the first event took at the last takeover.
    duration_ns: u64,
    catch_up_until_ns: u64,
    /// Until this time, the current event doesn't count as slow.
    excused_until_ns: u64,
}

impl Takeover {
    /// The next event is the first after a takeover.
    pub const fn expect(&mut self) {
        self.is_next = true;
    }

    pub fn note_event(&mut self, now_ns: u64) {
        self.end_first_event(now_ns);
        self.excused_until_ns = if std::mem::take(&mut self.is_next) {
            self.started_ns = Some(now_ns);
            now_ns + FIRST_EVENT_NS.max(2 * self.duration_ns)
        } else {
            self.catch_up_until_ns.min(now_ns + EVENT_NS)
        };
    }

    /// The program has caught up.
    pub fn note_free(&mut self, now_ns: u64) {
        self.end_first_event(now_ns);
        self.catch_up_until_ns = 0;
        self.excused_until_ns = 0;
    }

    fn end_first_event(&mut self, now_ns: u64) {
        if let Some(started_ns) = self.started_ns.take() {
            self.duration_ns = now_ns.saturating_sub(started_ns);
            self.catch_up_until_ns = self.catch_up_until_ns.max(now_ns + CATCH_UP_FACTOR * self.duration_ns);
        }
    }

    /// Whether the program's event doesn't count as slow, however old it is.
    pub const fn excuses(&self, now_ns: u64) -> bool {
        now_ns < self.excused_until_ns
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::clock::NS_PER_S;

    use super::Takeover;

    /// Begins an event, and returns for how many seconds it is excused.
    fn begin(takeover: &mut Takeover, is_first: bool, at_s: u64) -> usize {
        if is_first {
            takeover.expect();
        }
        takeover.note_event(at_s * NS_PER_S);
        (at_s..).take_while(|now_s| takeover.excuses(now_s * NS_PER_S)).count()
    }

    #[test]
    fn slow_takeover_is_excused_until_the_program_has_caught_up() {
        let takeover = &mut Takeover::default();
        assert_eq!((begin(takeover, true, 0), begin(takeover, false, 0)), (4, 0), "it has no state");
        assert_eq!(begin(takeover, true, 10), 4);
        assert_eq!([20, 59, 60].map(|at_s| begin(takeover, false, at_s)), [1, 1, 0]);
        assert_eq!(begin(takeover, true, 100), 20, "the last one took 10 s");
        takeover.note_free(110 * NS_PER_S);
        assert_eq!(begin(takeover, false, 111), 0);
    }
}
