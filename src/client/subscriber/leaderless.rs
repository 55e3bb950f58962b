//! A node that was removed or is cut off still answers, but gets no new events. Its subscriber would take that for a quiet log.
//!
//! So the subscriber warns if its nodes know no leader for long. This file only measures that time; `mod.rs` logs the warning.

use tercet_core::base::clock::NS_PER_S;

/// Much longer than an election.
pub(super) const WARN_AFTER_S: u64 = 10;

/// For how long each node that a subscriber has tried has known no leader.
#[derive(Default)]
pub(super) struct Leaderless {
    since_ns: Option<u64>,
    has_warned: bool,
}

impl Leaderless {
    /// True: the subscriber must warn now. That happens once, until a node knows a leader again.
    pub(super) fn note(&mut self, knows_leader: bool, now_ns: u64) -> bool {
        if knows_leader {
            *self = Self::default();
            return false;
        }
        let since_ns = *self.since_ns.get_or_insert(now_ns);
        let is_due = !self.has_warned && now_ns >= since_ns + WARN_AFTER_S * NS_PER_S;
        self.has_warned |= is_due;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::{Leaderless, NS_PER_S};

    #[test]
    fn each_long_outage_warns_once() {
        let mut leaderless = Leaderless::default();
        let has_leader = |second| [5, 30].contains(&second);
        let warnings = (0..60).filter(|second| leaderless.note(has_leader(*second), second * NS_PER_S));
        assert_eq!(Vec::from_iter(warnings), [16, 41]);
    }
}
