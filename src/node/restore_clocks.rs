//! Finds out whether a wrong clock may have moved the point of `restore --until TIME`.
//!
//! An entry has the leader's wall clock, and the log's own time. The log's time never jumps, but it stands still between two terms. So the
//! clock that wrote one entry also says when another one was written. The point is uncertain if that puts an entry on the other side of
//! the wanted time. A single jump long before the point proves nothing, because it may have corrected the clock.
//!
//! A leader whose clock was wrong for its whole term looks like an outage. Only the timestamps of the publishers can show that.
//!
//! The *point* is the last entry that the restore includes. [`ClockCheck`] only collects evidence; it does no I/O and never moves the
//! point.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::base::clock::NS_PER_S;
use crate::base::ids::{Offset, Term};
use crate::entry::{DEAD_LETTER_ATTRIBUTE, EntryHeader, EntryView, LETTER_OFFSET_ATTRIBUTE};

/// The clocks of two leaders always differ a little.
const TOLERANCE_NS: i128 = NS_PER_S as i128;

/// The times of one entry.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    term: Term,
    unix_ns: i128,
    log_time_ns: i128,
}

impl Stamp {
    pub fn of(header: &EntryHeader) -> Self {
        Self {
            term: header.term,
            unix_ns: header.timestamp_unix_ns.into(),
            log_time_ns: header.log_time_ns.into(),
        }
    }

    /// When the other entry was written, by this entry's clock.
    const fn date(self, other: Self) -> i128 {
        self.unix_ns + other.log_time_ns - self.log_time_ns
    }
}

/// Gets all entries of a log, in order.
#[derive(Default)]
pub(super) struct ClockCheck {
    /// The Unix time of `--until`. `i128::MAX` if the restore doesn't end at a time.
    wanted_ns: i128,
    /// The last included entry.
    last: Option<Stamp>,
    /// The included entry whose clock was furthest ahead.
    fastest: Option<Stamp>,
    /// The highest time of an included entry.
    highest_ns: i128,
    /// The first excluded entry.
    next: Option<Stamp>,
    /// The leaders' clocks disagree about the entries around the point.
    has_contradiction: bool,
    /// The first events of the two entries around the point.
    included_event: Option<Witness>,
    excluded_event: Option<Witness>,
}

/// An event whose publisher's clock can be compared with the leader's.
#[derive(Clone, Copy)]
struct Witness {
    offset: Offset,
    /// By the publisher's clock.
    published_ns: i128,
    written_ns: i128,
}

impl ClockCheck {
    pub fn new(wanted: Option<SystemTime>) -> Self {
        let to_ns = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as i128;
        Self { wanted_ns: wanted.map_or(i128::MAX, to_ns), ..Self::default() }
    }

    /// Whether the clock of `witness` clearly moves this entry after the wanted time.
    fn dates_after(&self, witness: Stamp, entry: Stamp) -> bool {
        witness.date(entry) > self.wanted_ns.max(entry.unix_ns + TOLERANCE_NS)
    }

    fn dates_before(&self, witness: Stamp, entry: Stamp) -> bool {
        witness.date(entry) <= self.wanted_ns.min(entry.unix_ns - TOLERANCE_NS)
    }

    pub fn note_included(&mut self, entry: Stamp) {
        self.has_contradiction |= self.last.is_some_and(|last| self.dates_after(last, entry));
        self.last = Some(entry);
        self.highest_ns = self.highest_ns.max(entry.unix_ns);
        if self.fastest.is_none_or(|fastest| fastest.date(entry) < entry.unix_ns) {
            self.fastest = Some(entry);
        }
    }

    pub fn note_excluded(&mut self, entry: Stamp) {
        let next = *self.next.get_or_insert(entry);
        let went_back = entry.unix_ns + TOLERANCE_NS < next.unix_ns || self.dates_before(entry, next);
        let Some((last, fastest)) = self.last.zip(self.fastest) else { return };
        // Between two terms, an outage looks like a jump ahead. So only a jump within one term counts.
        let jumped_ahead = last.term == next.term && self.dates_before(last, next);
        // After an outage, no earlier entry shows that the clock was behind. Then a later entry of the same term is evidence enough.
        let is_suspect = entry.term == last.term || self.dates_after(fastest, last);
        let was_behind = is_suspect && self.dates_after(entry, last);
        self.has_contradiction |= went_back || jumped_ahead || was_behind;
    }

    pub fn note_events(&mut self, entry: &EntryView<'_>, is_included: bool) {
        let Ok(events) = entry.events() else { return };
        // A dead letter and its retry have the timestamp of an earlier event.
        let is_copy = |name| matches!(name, DEAD_LETTER_ATTRIBUTE | LETTER_OFFSET_ATTRIBUTE);
        let Some((offset, event)) =
            events.iter().find(|(_, event)| !event.attributes.iter().any(|(name, _)| is_copy(name)))
        else {
            return;
        };
        let written_ns = entry.header().timestamp_unix_ns.into();
        let witness = Witness { offset, published_ns: event.timestamp_unix_ns.into(), written_ns };
        if is_included {
            self.included_event = Some(witness);
        } else {
            self.excluded_event.get_or_insert(witness);
        }
    }

    /// An event next to the point whose publisher's clock would give another point than the leader's clock.
    pub fn misplaced_event(&self) -> Option<Offset> {
        let mut witnesses = self.included_event.into_iter().chain(self.excluded_event);
        let misplaced = witnesses.find(|event| {
            let is_on_other_side =
                (event.published_ns > self.wanted_ns) != (event.written_ns > self.wanted_ns);
            is_on_other_side && (event.published_ns - event.written_ns).abs() > TOLERANCE_NS
        });
        misplaced.or_else(|| self.find_skewed_witness()).map(|event| event.offset)
    }

    /// Entries without events, such as the reset of a consumer, have no publisher. If the events around them agree on an error of the
    /// leader's clock, it applies to them too.
    fn find_skewed_witness(&self) -> Option<Witness> {
        let before = self.included_event?;
        let after = self.excluded_event.unwrap_or(before);
        let skew_ns = before.published_ns - before.written_ns;
        let is_common = (after.published_ns - after.written_ns - skew_ns).abs() <= TOLERANCE_NS;
        let moves_point =
            self.last?.unix_ns + skew_ns > self.wanted_ns || self.next?.unix_ns + skew_ns <= self.wanted_ns;
        (is_common && skew_ns.abs() > TOLERANCE_NS && moves_point).then_some(before)
    }

    pub fn next_time(&self) -> Option<SystemTime> {
        self.next.map(|next| UNIX_EPOCH + Duration::from_nanos(next.unix_ns as u64))
    }

    /// Whether the clocks contradict each other, or the last included entry has a clearly earlier time than an entry before it.
    pub fn is_uncertain(&self) -> bool {
        self.has_contradiction || self.last.is_some_and(|last| last.unix_ns + TOLERANCE_NS < self.highest_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::{ClockCheck, Duration, NS_PER_S, Offset, Stamp, Term, UNIX_EPOCH, Witness};

    /// Each entry has a term, the wall clock and the log's time, in seconds. The wanted time is 100.
    fn is_uncertain(entries: &[[u64; 3]]) -> bool {
        let mut check = ClockCheck::new(Some(UNIX_EPOCH + Duration::from_secs(100)));
        for [term, unix_s, log_s] in entries {
            let stamp = Stamp {
                term: Term(*term),
                unix_ns: (unix_s * NS_PER_S).into(),
                log_time_ns: (log_s * NS_PER_S).into(),
            };
            if *unix_s <= 100 { check.note_included(stamp) } else { check.note_excluded(stamp) }
        }
        check.is_uncertain()
    }

    #[test]
    fn skew_of_events_applies_to_other_entries() {
        let to_ns = |seconds: u64| i128::from(seconds * NS_PER_S);
        let mut check = ClockCheck::new(Some(UNIX_EPOCH + Duration::from_secs(100)));
        check.note_included(Stamp { term: Term(1), unix_ns: to_ns(97), log_time_ns: 0 });
        for (published_s, misplaced) in [(93, None), (99, Some(Offset(2)))] {
            check.included_event =
                Some(Witness { offset: Offset(2), published_ns: to_ns(published_s), written_ns: to_ns(93) });
            assert_eq!(check.misplaced_event(), misplaced);
        }
    }

    #[test]
    fn outages_and_old_corrections_are_harmless() {
        assert!(!is_uncertain(&[[1, 90, 0], [1, 99, 9], [1, 105, 15]]));
        assert!(!is_uncertain(&[[1, 90, 0], [2, 200, 1], [3, 400, 2]]));
        assert!(!is_uncertain(&[[1, 50, 0], [1, 20, 1], [1, 99, 80], [1, 101, 82]]));
    }

    #[test]
    fn jump_over_the_wanted_time_is_noticed() {
        assert!(is_uncertain(&[[1, 95, 0], [1, 104, 1]]), "ahead");
        assert!(is_uncertain(&[[1, 95, 0], [2, 104, 1], [2, 106, 11]]), "ahead, and corrected later");
        assert!(is_uncertain(&[[1, 93, 0], [1, 96, 9], [1, 101, 14]]), "back in a quiet period");
        assert!(is_uncertain(&[[1, 80, 0], [2, 99, 1], [2, 101, 3], [2, 115, 7]]), "behind since a restart");
        assert!(
            is_uncertain(&[[1, 50, 0], [1, 20, 1], [1, 99, 80], [1, 101, 82], [1, 133, 83]]),
            "behind for long"
        );
    }
}
