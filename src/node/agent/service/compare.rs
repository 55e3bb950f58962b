//! The service's part in a comparison of the states.
//!
//! Outputs show only some differences between nodes. So at a `compare` entry, each service *votes* with a checksum of its state: its `hash`,
//! or that of its saved bytes. The batchers exchange and count the votes. A service that is *outvoted* drops its state, and waits for the
//! majority's snapshot.
//!
//! Two small `HashMap`s can have the same order by chance, and would then outvote a right node. So a service first tests whether it saves
//! one state as the same bytes each time. If it doesn't, its later votes say so, and bytes no longer decide. A new build can have another
//! format, so the service also tests whether it saves the majority's snapshot as the bytes that it has loaded.

use std::io::Write;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel, sync_channel};

use tercet_core::base::checksum::fold64;
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{Comparison, Entry, Proof, StatePart};

use super::own_snapshots::{Checksum, OwnSnapshotHeader};
use super::replies::StoredReplies;
use super::rings::{Outvote, ServiceAssignment, ServiceEvent, StartedSave};
use super::snapshot::{Copied, Destinations};
use super::{End, Machine, Running, ServiceRunner, defect, guard};
use crate::protocol::peer::Vote;
use crate::stream::SavedState;

/// The test for stable bytes loads a small state this often. Two keys then keep their order by chance once in a million times.
const TESTS_MAX: usize = 20;
/// A large state is loaded less often, so that all loads have about this size.
const TESTED_BYTES: usize = 1 << 30;

/// Whether a service that was outvoted at this entry can continue with this snapshot. An unproven one of that entry may be its own.
pub fn replaces_outvoted(saved: &SavedState, proof: Proof, index: LogIndex) -> bool {
    saved.next_index > if proof == Proof::Agreed { index } else { index.next() }
}

/// A vote that waits for the checksum of the bytes.
struct OpenVote {
    vote: Vote,
    /// Covers the number of outputs, and the replies.
    seed: u64,
    started_ns: u64,
    /// The first step after the copy has measured its time.
    is_timed: bool,
    copied: Receiver<Copied>,
}

#[derive(Default)]
pub(super) struct Voting {
    open: Option<OpenVote>,
    last_index: LogIndex,
    /// The last outvote was by bytes.
    pub(super) was_by_bytes: bool,
    /// The first event after the snapshot that the service has loaded after an outvote.
    pub(super) repaired_at: Option<Offset>,
    tested: LogIndex,
    /// The last comparison that has outvoted this service, or seemed to.
    handled: LogIndex,
}

impl Voting {
    pub(super) const fn is_open(&self) -> bool {
        self.open.is_some()
    }
}

impl ServiceRunner {
    /// The service has applied all entries before this `compare` entry.
    pub(super) fn compare(&mut self, running: &Running, entry: &Entry, comparison: &Comparison) {
        let Some(ServiceAssignment { saved, proof, compares_after, .. }) = self.assignment else { return };
        let next_index = entry.index().next();
        // A node that has missed this comparison still needs its own snapshot of it.
        let needs_file = proof == Proof::Unproven && saved.next_index == next_index;
        if entry.index() <= compares_after && !needs_file {
            return;
        }
        let Running { id, next_offset, .. } = *running;
        let next_output = self.kept.next_output();
        let seed = fold64(running.replies.sum(), next_output.0);
        self.marker.set(next_offset);
        let hash = guard(|| running.machine.hash()).ok().flatten().map(|hash| fold64(seed, hash));
        self.marker.clear();
        let vote = Vote { index: entry.index(), hash, ..Vote::default() };
        if self.voting.is_open() || !(needs_file || comparison.is_copied_by(self.node)) {
            return self.cast(vote);
        }

        let (result, copied) = channel();
        let mut destinations = Destinations { result: Some(result), ..Destinations::default() };
        // The batcher is notified first, because `save` may hang. Then no other node must be asked to save.
        self.events.push(ServiceEvent::Copying);
        if comparison.saver == self.node && !needs_file {
            let first_part = LogIndex::ZERO;
            let part =
                StatePart { id, save: 0, next_index, next_offset, next_output, position: 0, first_part };
            let (sender, pieces) = sync_channel(self.limits.parts_ahead);
            self.events.push(ServiceEvent::Saving(StartedSave { part, pieces, proof: None }));
            destinations.log = Some(sender);
        }
        if comparison.is_stored() {
            destinations.replies = running.replies.encode();
        }
        if comparison.is_stored() && !comparison.is_by_hash {
            let chain = entry.chain();
            let header =
                OwnSnapshotHeader { id, next_index, chain, next_offset, next_output, is_reference: false };
            destinations.file = Some((Arc::clone(&self.own.files), header));
            self.own.add(next_index);
            self.rings.progress.set_oldest_file(self.own.oldest());
        }
        self.events.flush(&mut self.rings.events);
        self.voting.open = Some(OpenVote { vote, seed, started_ns: self.now_ns, is_timed: false, copied });
        self.saver.start(&running.machine, destinations);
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
        let Copied { checksum, file } = match open.copied.try_recv() {
            Ok(copied) => copied,
            Err(TryRecvError::Empty) => return 0,
            Err(TryRecvError::Disconnected) => Copied::failed("its thread has ended".to_owned()),
        };
        let bytes = checksum.as_ref().ok().map(|checksum| fold64(open.seed, *checksum));
        let vote = Vote { bytes, total_ns: waited_ns, ..open.vote };
        self.voting.open = None;
        let not_saved = checksum
            .err()
            .map(|text| format!("cannot save the service's state: {text}; the log grows until a save works"));
        let not_kept =
            file.err().map(|error| format!("cannot write this node's own snapshot of the service: {error}"));
        let problem = not_saved.or(not_kept).inspect(|text| tracing::error!("{text}"));
        if problem.is_some() {
            self.own.remove_if(|index| index == vote.index.next());
        }
        self.events.push(ServiceEvent::Copied { problem });
        self.cast(vote);
        self.prune_own_snapshots();
        1
    }

    /// Tests the bytes if the batcher asks for that. Drops a state that is outvoted, or that a trusted snapshot replaces.
    pub(super) fn follow_comparisons(&mut self) -> Result<(), End> {
        let Some(assignment) = &self.assignment else { return Ok(()) };
        let Some(running) = &self.running else { return Ok(()) };
        let ServiceAssignment { saved, proof, outvote, test_at, .. } = *assignment;
        let next_offset = running.next_offset;
        if let Some(index) = running.distrusted_at.filter(|index| replaces_outvoted(&saved, proof, *index)) {
            self.voting.was_by_bytes = false;
            return Err(End::Outvoted { index, is_by_operator: true });
        }
        if std::mem::replace(&mut self.voting.tested, test_at) < test_at {
            self.test_own_bytes()?;
        }
        let Some(Outvote { index, is_by_bytes }) =
            outvote.filter(|outvote| outvote.index > self.voting.handled)
        else {
            return Ok(());
        };
        self.voting.handled = index;
        self.voting.was_by_bytes = is_by_bytes;
        if is_by_bytes && !self.test_own_bytes()? {
            return Ok(());
        }
        if self.voting.repaired_at == Some(next_offset) {
            let reason = "it differs from the majority right after it has loaded their snapshot, so `load` or `hash` is wrong";
            return Err(defect(self.plan.kind, self.node, next_offset, reason));
        }
        tracing::error!(
            "the service was outvoted: a majority has another state, which it loads now; run the same deterministic program on all nodes"
        );
        Err(End::Outvoted { index, is_by_operator: false })
    }

    /// Reports and returns whether the service's bytes are stable.
    fn test_own_bytes(&mut self) -> Result<bool, End> {
        let mut running = self.running.take().expect("only a running service is tested");
        self.marker.set(running.next_offset);
        let tested = guard(|| self.test_bytes(running.machine)).flatten();
        let reason = |text| format!("cannot save and load its state: {text}");
        let (machine, is_stable) =
            tested.map_err(|text| defect(self.plan.kind, self.node, running.next_offset, &reason(text)))?;
        running.machine = machine;
        self.running = Some(running);
        self.events.push(ServiceEvent::BytesTested { is_stable });
        Ok(is_stable)
    }

    /// Returns a machine with the same state, and whether each machine has saved that state as the same bytes.
    fn test_bytes(&self, mut machine: Machine) -> Result<(Machine, bool), String> {
        let save = |machine: &Machine| {
            let mut bytes = Vec::new();
            machine.save()(&mut bytes).map(|()| bytes).map_err(|error| error.to_string())
        };
        let first = save(&machine)?;
        for _ in 0..(TESTED_BYTES / first.len().max(1)).clamp(1, TESTS_MAX) {
            // `create` may empty a state that all machines share.
            drop(machine);
            machine = (self.plan.create)();
            machine.load(&mut &first[..])?;
            if save(&machine)? != first {
                return Ok((machine, false));
            }
        }
        Ok((machine, true))
    }

    /// After an outvote by bytes. `loaded` is the checksum of the snapshot that the machine has just loaded.
    pub(super) fn test_format(&mut self, machine: &Machine, replies: &StoredReplies, loaded: u64) {
        let mut saved = Checksum::default();
        let written = guard(|| saved.write_all(&replies.encode()).and_then(|()| machine.save()(&mut saved)));
        if written.is_ok_and(|written| written.is_ok()) && saved.value() != loaded {
            tracing::info!(
                "the service has another snapshot format than the majority, so their bytes can't be compared"
            );
            self.events.push(ServiceEvent::BytesTested { is_stable: false });
        }
    }

    pub(super) fn prune_own_snapshots(&mut self) {
        // The closure of a save may still be writing a file.
        let Some(ServiceAssignment { saved, proof, log_start, .. }) =
            self.assignment.filter(|_| !self.voting.is_open())
        else {
            return;
        };
        // A later snapshot needs a majority of running services. So the others have passed the event at which this one has stopped.
        let is_overtaken = self.has_defect && saved.next_index > self.rings.progress.get().next_index;
        // A corrected program continues from its own file, because an unproven snapshot may be wrong.
        let keeps_files = self.has_panicked && proof == Proof::Unproven;
        if (is_overtaken && !keeps_files) || self.outvoted_at.is_some() {
            self.own.remove_if(|_| true);
        }
        self.own.prune(saved.next_index, log_start);
        self.rings.progress.set_oldest_file(self.own.oldest());
    }
}
