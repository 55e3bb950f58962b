//! The service's part in a comparison of the states.
//!
//! Outputs show only some differences between nodes. So at a `compare` entry, each service *votes* with a checksum of its state: its `hash`,
//! or that of its saved bytes. At a `tick`, it reports only the checksum of its replies, which needs no call of the program. The batchers
//! exchange and count both. A service that is *outvoted* drops its state, and waits for the majority's snapshot.

use std::sync::mpsc::{Receiver, TryRecvError, channel, sync_channel};

use tercet_core::base::checksum::fold64;
use tercet_core::base::ids::{LogIndex, Offset, Sequence};
use tercet_core::entry::{Comparison, Entry, StatePart};

use super::restart::Activity;
use super::rings::{ServiceEvent, StartedSave};
use super::snapshot::Destinations;
use super::timing::Work;
use super::{End, Running, ServiceRunner, defect, guard};
use crate::protocol::peer::{TickSum, Vote};
use crate::stream::SavedState;

/// Whether a service that was outvoted at this entry can continue with this snapshot.
pub fn replaces_outvoted(saved: &SavedState, index: LogIndex) -> bool {
    saved.next_index > index
}

/// A vote that waits for the time of its pause, and perhaps for the checksum of the bytes.
struct OpenVote {
    vote: Vote,
    /// Covers the number of outputs, and the replies.
    seed: u64,
    started_ns: u64,
    /// The first step after the pause has measured its time.
    is_timed: bool,
    copied: Option<Receiver<Result<u64, String>>>,
}

#[derive(Default)]
pub(super) struct Voting {
    open: Option<OpenVote>,
    last_index: LogIndex,
    /// The last comparison at which the program was called. If that has ended its process, the next one must pass the entry.
    tried: LogIndex,
    /// The first event after the snapshot that the service has loaded after an outvote.
    pub(super) repaired_at: Option<Offset>,
    /// The last entry at which this service was outvoted.
    pub(super) handled: LogIndex,
}

impl Voting {
    pub(super) const fn is_open(&self) -> bool {
        self.open.is_some()
    }
}

impl ServiceRunner {
    fn sum_results(&self, running: &Running) -> u64 {
        fold64(running.replies.sum(), self.kept.next_output().0)
    }

    pub(super) fn report_tick(&mut self, running: &Running, index: LogIndex) {
        // Nobody waits for the ticks of a replay.
        if self.assignment.is_some_and(|assignment| index > assignment.log_end_at_start) {
            self.events.push(ServiceEvent::Ticked(TickSum { index, sum: self.sum_results(running) }));
        }
    }

    /// The service has applied all entries before this `compare` entry.
    pub(super) fn compare(
        &mut self,
        running: &mut Running,
        entry: &Entry,
        comparison: &Comparison,
    ) -> Result<(), End> {
        let index = entry.index();
        if self
            .assignment
            .is_none_or(|it| index <= it.compares_after.max(it.log_end_at_start).max(self.voting.tried))
        {
            return Ok(());
        }
        if comparison.except == self.node {
            self.cast(Vote { index, is_spared: true, ..Vote::default() });
            return Ok(());
        }
        self.voting.tried = index;
        self.timing.note(Work::Pause);
        let seed = self.sum_results(running);
        self.marker.set(running.next_offset, Sequence::ZERO);
        let hash = guard(|| running.machine.hash()).flatten();
        self.marker.clear();
        self.check_process(&mut running.machine, Activity::Hashing)?;
        let vote =
            Vote { index, hash: hash.ok().flatten().map(|hash| fold64(seed, hash)), ..Vote::default() };
        if self.voting.open.as_ref().is_some_and(|open| open.copied.is_some()) {
            self.cast(vote);
            return Ok(());
        }
        let copied = comparison.is_copied_by(self.node).then(|| self.copy_state(running, index, comparison));
        self.voting.open = Some(OpenVote { vote, seed, started_ns: self.now_ns, is_timed: false, copied });
        self.check_process(&mut running.machine, Activity::Saving)
    }

    fn copy_state(
        &mut self,
        running: &mut Running,
        index: LogIndex,
        comparison: &Comparison,
    ) -> Receiver<Result<u64, String>> {
        let (result, copied) = channel();
        let mut destinations = Destinations { result: Some(result), ..Destinations::default() };
        // The batcher is notified first, because `save` may hang. Then no other node must be asked to save.
        self.events.push(ServiceEvent::Copying);
        if comparison.saver == self.node {
            let part = StatePart {
                id: running.id,
                save: 0,
                next_index: index.next(),
                next_offset: running.next_offset,
                next_output: self.kept.next_output(),
                position: 0,
                first_part: LogIndex::ZERO,
            };
            let (sender, pieces) = sync_channel(self.limits.parts_ahead);
            self.events.push(ServiceEvent::Saving(StartedSave { part, pieces, proof: None }));
            destinations.log = Some(sender);
            destinations.replies = running.replies.encode(running.rules);
        }
        self.events.flush(&mut self.rings.events);
        self.saver.start(&mut running.machine, destinations);
        copied
    }

    fn cast(&mut self, vote: Vote) {
        if vote.index >= self.voting.last_index {
            self.voting.last_index = vote.index;
            self.events.push(ServiceEvent::Voted(vote));
        }
    }

    /// Casts the open vote, if its checksum is ready. Call this at the beginning of a step.
    pub(super) fn finish_vote(&mut self) -> usize {
        let Some(open) = &mut self.voting.open else { return 0 };
        let waited_ns = self.now_ns - open.started_ns;
        if !std::mem::replace(&mut open.is_timed, true) {
            open.vote.copy_ns = waited_ns;
        }
        let checksum = match open.copied.as_ref().map(Receiver::try_recv) {
            None => None,
            Some(Ok(checksum)) => Some(checksum),
            Some(Err(TryRecvError::Empty)) => return 0,
            Some(Err(TryRecvError::Disconnected)) => Some(Err("its thread has ended".to_owned())),
        };
        let mut vote = Vote { total_ns: waited_ns, ..open.vote };
        if let Some(checksum) = checksum {
            vote.bytes = checksum.as_ref().ok().map(|checksum| fold64(open.seed, *checksum));
            let problem = checksum
                .err()
                .map(|text| {
                    format!("cannot save the service's state: {text}; the log grows until a save works")
                })
                .inspect(|text| tracing::error!("{text}"));
            self.events.push(ServiceEvent::Copied { problem });
        }
        self.voting.open = None;
        // A state that was dropped meanwhile must not be judged.
        if self.running.is_some() {
            self.cast(vote);
        }
        1
    }

    /// Drops a state that is outvoted, or that a trusted snapshot replaces.
    pub(super) fn follow_comparisons(&mut self) -> Result<(), End> {
        let Some(assignment) = &self.assignment else { return Ok(()) };
        let Some(running) = &self.running else { return Ok(()) };
        let next_offset = running.next_offset;
        if let Some(index) =
            running.distrusted_at.filter(|index| replaces_outvoted(&assignment.saved, *index))
        {
            return Err(End::Outvoted { index, is_by_operator: true });
        }
        let index = assignment.outvoted_at;
        if index <= self.voting.handled {
            return Ok(());
        }
        self.voting.handled = index;
        if self.voting.repaired_at == Some(next_offset) {
            let reason = "it differs from the majority right after it has loaded their snapshot, so `load` is wrong, or equal states have \
                          another `hash` or other bytes";
            return Err(defect(self.plan.kind, self.node, next_offset, reason));
        }
        tracing::error!(
            "the service was outvoted: a majority has another state, which it loads now; run the same deterministic program on all nodes"
        );
        Err(End::Outvoted { index, is_by_operator: false })
    }
}
