//! The places where the times of events go backward.
//!
//! A search by time assumes that the times in the log don't decrease. They do decrease if a leader's clock was ahead and was
//! corrected, or if it was behind. Nobody can tell afterwards which of the two times was right. So the cluster remembers each step
//! back, and a reader whose start or end lies within one gets an error. The exception is a step from a time that is still in the future.
//! That time was the wrong one, so the search begins after the step.
//!
//! The steps are in memory, beside the producers' table, and checkpoints store them. Only applied entries add steps.

use tercet_core::base::bytes::{ByteReader, ByteWriter};
use tercet_core::base::ids::Offset;
use tercet_core::base::layout::{LayoutError, layout};

/// Beyond this number, the two oldest steps are merged. Readers then get more errors than needed, but never fewer.
const STEPS_MAX: usize = 32;

layout! {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct ClockStep {
        /// The event whose time is earlier than that of the event before it.
        pub offset: Offset, from 1;
        /// The time of the event before it.
        pub from_unix_ns: u64;
        /// Its own time.
        pub to_unix_ns: u64;
    }
}

impl ClockStep {
    /// Whether an event of this time or later stands before an event of an earlier time.
    const fn covers(&self, unix_ns: u64) -> bool {
        self.to_unix_ns < unix_ns && unix_ns <= self.from_unix_ns
    }

    /// Merges two steps into one step that covers the times of both.
    fn join(&self, later: &Self) -> Self {
        Self {
            offset: later.offset,
            from_unix_ns: self.from_unix_ns.max(later.from_unix_ns),
            to_unix_ns: self.to_unix_ns.min(later.to_unix_ns),
        }
    }
}

/// Asks for a step that affects a read which starts or ends at `unix_ns`.
#[derive(Clone, Copy, Debug)]
pub struct StepQuestion {
    pub unix_ns: u64,
    /// A later time than this is still in the future, so it comes from a wrong clock.
    pub future_ns: u64,
    /// The first event in the archive or the log.
    pub first_stored: Offset,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct ClockSteps {
    /// The first event under cluster version 9, or zero. Earlier steps are not recorded.
    first_offset: Offset,
    /// The time of the last event.
    last_unix_ns: u64,
    /// Ascending by offset.
    steps: Vec<ClockStep>,
}

impl ClockSteps {
    /// Records an applied batch with the first event `first` and the leader's time `unix_ns`. Adds a step if the time went backward.
    pub fn note_events(&mut self, first: Offset, unix_ns: u64) {
        if self.first_offset == Offset::ZERO {
            self.first_offset = first;
        }
        if unix_ns < self.last_unix_ns {
            self.steps.push(ClockStep {
                offset: first,
                from_unix_ns: self.last_unix_ns,
                to_unix_ns: unix_ns,
            });
        }
        self.last_unix_ns = unix_ns;
        if self.steps.len() > STEPS_MAX {
            let oldest = self.steps.remove(0);
            self.steps[0] = oldest.join(&self.steps[0]);
        }
    }

    /// `None`: no event was recorded yet.
    pub fn first_recorded(&self) -> Option<Offset> {
        Some(self.first_offset).filter(|first| *first > Offset::ZERO)
    }

    /// The steps that put events on the wrong side of this time.
    pub fn steps_covering(&self, unix_ns: u64) -> impl Iterator<Item = ClockStep> {
        self.steps.iter().copied().filter(move |step| step.covers(unix_ns))
    }

    /// The last step that affects a reader.
    pub fn find(&self, question: StepQuestion) -> Option<ClockStep> {
        // If the step begins at a future time, the events before the step had the wrong time. Once they are deleted, the remaining events
        // are in order.
        let is_over =
            |step: &ClockStep| step.from_unix_ns > question.future_ns && step.offset <= question.first_stored;
        self.steps_covering(question.unix_ns).filter(|step| !is_over(step)).last()
    }

    /// The first event that a search for this time may find. The events before it have earlier times, or times that are still in the
    /// future.
    pub fn find_search_start(&self, unix_ns: u64, future_ns: u64) -> Offset {
        // A merged step can hide steps between right times.
        let unmerged = &self.steps[usize::from(self.steps.len() == STEPS_MAX)..];
        let is_from_future =
            |step: &&ClockStep| step.covers(unix_ns) && (unix_ns..step.from_unix_ns).contains(&future_ns);
        unmerged.iter().rfind(is_from_future).map_or(Offset::ZERO, |step| step.offset)
    }

    /// Like [`Self::find`], but steps that the search passes come last. The client accepts such a step if its offset is after it.
    pub fn find_after_start(&self, question: StepQuestion) -> Option<ClockStep> {
        let start = self.find_search_start(question.unix_ns, question.future_ns);
        let is_skipped = |step: &ClockStep| {
            step.from_unix_ns > question.future_ns && step.offset <= start.max(question.first_stored)
        };
        self.steps_covering(question.unix_ns)
            .filter(|step| !is_skipped(step))
            .last()
            .or_else(|| self.find(question))
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.first_offset.0);
        out.put_u64(self.last_unix_ns);
        out.put_u8(self.steps.len() as u8);
        self.steps.iter().for_each(|step| out.put(&step.encode()));
    }

    pub(super) fn parse(reader: &mut ByteReader<'_>) -> Result<Self, LayoutError> {
        let first_offset = Offset(reader.u64()?);
        let last_unix_ns = reader.u64()?;
        let count = usize::from(reader.u8()?);
        if count > STEPS_MAX {
            return Err(LayoutError::OutOfRange("the number of clock steps"));
        }
        let steps = (0..count).map(|_| ClockStep::parse(reader)).collect::<Result<_, _>>()?;
        Ok(Self { first_offset, last_unix_ns, steps })
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::prng::Prng;

    use super::{ByteReader, ClockSteps, Offset, STEPS_MAX};

    #[test]
    fn step_covers_each_time_that_is_out_of_order() {
        let mut random = Prng::new(3);
        for count in [1, 5, 20, 400] {
            let times = Vec::from_iter((0..count).map(|event| 3 * event + random.below(12)));
            let mut steps = ClockSteps::default();
            (1..).zip(&times).for_each(|(offset, time)| steps.note_events(Offset(offset), *time));
            for time in 0..3 * count + 20 {
                let is_in_order = times.is_sorted_by_key(|written| *written >= time);
                let is_covered = steps.steps_covering(time).next().is_some();
                assert!(is_in_order || is_covered, "{time} in {times:?}");
                assert!(!is_in_order || !is_covered || steps.steps.len() == STEPS_MAX, "{time} in {times:?}");
            }
            let mut bytes = Vec::new();
            steps.encode(&mut bytes);
            assert_eq!(ClockSteps::parse(&mut ByteReader::new(&bytes)), Ok(steps));
        }
    }
}
