//! Creates the state machine, and loads a snapshot into it.
//!
//! That is the log's snapshot, unless no majority has agreed on it. Then the node's own file comes first, so that a wrong node can't
//! overwrite the states of the others.

use std::io::{self, Read, Write};

use tercet_core::base::ids::{LogIndex, Offset, Sequence};
use tercet_core::entry::Proof;

use super::feed::Cursor;
use super::own_snapshots::{Checksum, OwnSnapshotHeader, State};
use super::replies::StoredReplies;
use super::rings::{Phase, ServiceAssignment, Wanted};
use super::snapshot::StateReader;
use super::{End, Running, ServiceRunner, defect, guard, replaces_outvoted, shorten};

/// Where a loaded state continues.
#[derive(Clone, Copy)]
struct Start {
    next_index: LogIndex,
    next_offset: Offset,
    next_output: Sequence,
}

/// Computes the checksum of a snapshot while it is read.
struct Checked<R> {
    state: R,
    checksum: Option<Checksum>,
}

impl<R: Read> Checked<R> {
    fn finish_checksum(&mut self) -> Option<u64> {
        let checksum = self.checksum.as_mut()?;
        io::copy(&mut self.state, checksum).ok().map(|_| checksum.value())
    }
}

impl<R: Read> Read for Checked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.state.read(buffer)?;
        self.checksum.iter_mut().try_for_each(|checksum| checksum.write_all(&buffer[..count]))?;
        Ok(count)
    }
}

/// Loads a snapshot of either format.
pub fn load_state(
    proof: Proof,
    state: &mut dyn Read,
    load: impl FnOnce(&mut dyn Read) -> Result<(), String>,
) -> Result<StoredReplies, String> {
    let replies = match proof {
        Proof::NotCompared => StoredReplies::default(),
        Proof::Agreed | Proof::Unproven => StoredReplies::read(state).map_err(|error| error.to_string())?,
    };
    guard(|| load(state)).flatten().map_err(|text| shorten(&text))?;
    Ok(replies)
}

impl ServiceRunner {
    /// The assignment, if the log has all that the service needs to begin.
    pub(super) fn startable_assignment(&self) -> Option<ServiceAssignment> {
        self.assignment.filter(|ServiceAssignment { saved, proof, log_start, .. }| {
            !self.is_stopped
                && !self.is_awaiting_commit()
                && saved.next_index >= self.log_start.max(*log_start)
                && self.outvoted_at.is_none_or(|index| replaces_outvoted(saved, *proof, index))
        })
    }

    /// A node removes a file once a later one counts. After a restart, it may not know that yet. It must not load the state of another node
    /// in place of the removed file.
    pub(super) fn is_awaiting_commit(&self) -> bool {
        self.assignment.is_some_and(|ServiceAssignment { saved, proof, is_confirmed, .. }| {
            let has_only_later_files = self.own.oldest().is_some_and(|oldest| oldest > saved.next_index);
            proof == Proof::Unproven && has_only_later_files && !is_confirmed
        })
    }

    pub(super) fn begin(&mut self, wait: &mut dyn FnMut()) -> Result<usize, End> {
        let Some(assignment) =
            self.startable_assignment().filter(|assignment| self.feed.is_readable(assignment.valid_at))
        else {
            return Ok(0);
        };
        let ServiceAssignment { id, saved, proof, next_offset, .. } = assignment;
        let (mut start, state) = match self.open_own_snapshot(&assignment, wait)? {
            Some((OwnSnapshotHeader { next_index, next_offset, next_output, .. }, state)) => {
                (Start { next_index, next_offset, next_output }, state)
            }
            None => (
                Start { next_index: saved.next_index, next_offset, next_output: Sequence(1) },
                State::InLog(saved),
            ),
        };
        let was_outvoted = self.outvoted_at.take().is_some();
        let tests_format = was_outvoted && self.voting.was_by_bytes;
        self.voting.repaired_at = was_outvoted.then_some(start.next_offset);
        self.rings.progress.set(Phase::Loading, start.next_index, Offset::ZERO);
        self.marker.set(start.next_offset);
        let noun = self.plan.kind.noun();
        let offset = start.next_offset.prev();
        let kind = self.plan.kind;
        let node = self.node;
        let defect = |text: String| defect(kind, node, offset.next(), &text);
        let not_loaded = |text| defect(format!("cannot load the saved state: {text}"));
        let mut machine = guard(|| (self.plan.create)()).map_err(defect)?;
        let needs_reference = proof != Proof::NotCompared
            && self.own.find_valid(saved.next_index).is_none()
            && guard(|| machine.hash()).is_ok_and(|hash| hash.is_none());
        let mut replies = StoredReplies::default();
        match state {
            State::InFile(mut state) => {
                replies = load_state(proof, &mut state, |state| machine.load(state)).map_err(not_loaded)?;
                tracing::info!("the {noun} has loaded this node's own snapshot at offset {offset}");
            }
            State::InLog(saved) if saved.first_part > LogIndex::ZERO => {
                let state = StateReader::new(&mut self.feed, saved, assignment.valid_at, &self.control, wait);
                let mut state = Checked { state, checksum: tests_format.then(Checksum::default) };
                let loaded = load_state(proof, &mut state, |state| machine.load(state));
                let checksum = state.finish_checksum();
                start.next_output = state.state.finish()?.next_output;
                replies = loaded.map_err(not_loaded)?;
                checksum.into_iter().for_each(|checksum| self.test_format(&machine, &replies, checksum));
                tracing::info!("the {noun} has loaded its state at offset {offset}");
            }
            State::InLog(_) => {}
        }
        if needs_reference {
            self.write_reference(&assignment, start, wait)?;
        }

        self.kept.restart(start.next_output);
        self.running = Some(Running {
            machine,
            id,
            entries: Cursor::new(Wanted::Inputs, start.next_index),
            unfinished: None,
            outputs: Cursor::new(Wanted::Outputs(id), start.next_index),
            next_offset: start.next_offset,
            is_extended: proof != Proof::NotCompared,
            replies,
            distrusted_at: None,
        });
        Ok(1)
    }

    /// Without the reference, a restart before the node's first copy could load the unproven state of another node.
    fn write_reference(
        &mut self,
        assignment: &ServiceAssignment,
        Start { next_index, next_offset, next_output }: Start,
        wait: &mut dyn FnMut(),
    ) -> Result<(), End> {
        let chain = self.read_chain_before(next_index, wait)?;
        let header = OwnSnapshotHeader {
            id: assignment.id,
            next_index,
            chain,
            next_offset,
            next_output,
            is_reference: true,
        };
        if let Err(error) = self.own.write_reference(header, assignment.saved) {
            tracing::error!("cannot write this node's own snapshot of the service: {error}");
        }
        self.rings.progress.set_oldest_file(self.own.oldest());
        Ok(())
    }

    /// `None`: the service starts from the log's snapshot.
    fn open_own_snapshot(
        &mut self,
        assignment: &ServiceAssignment,
        wait: &mut dyn FnMut(),
    ) -> Result<Option<(OwnSnapshotHeader, State)>, End> {
        let log_start = self.log_start.max(assignment.log_start);
        while let Some(index) = self.own.find_valid(assignment.saved.next_index)
            && assignment.proof == Proof::Unproven
            && self.outvoted_at.is_none()
            && index >= log_start
        {
            let chain = self.read_chain_before(index, wait)?;
            let reason = match self.own.open(index) {
                Ok((header, state)) if (header.id, header.chain) == (assignment.id, chain) => {
                    return Ok(Some((header, state)));
                }
                Ok(_) => "it belongs to another log".to_owned(),
                Err(error) => error.to_string(),
            };
            tracing::warn!("cannot use this node's own snapshot {index} of the service: {reason}");
            self.own.remove_if(|other| other == index);
            if self.own.find_valid(assignment.saved.next_index) == Some(index) {
                break;
            }
        }
        Ok(None)
    }

    fn read_chain_before(&mut self, index: LogIndex, wait: &mut dyn FnMut()) -> Result<u64, End> {
        let mut cursor = Cursor::new(Wanted::All, index);
        loop {
            if self.control.is_stopped() {
                return Err(End::Interrupted);
            }
            self.feed.take_replies(&mut [&mut cursor])?;
            match self.feed.next_entry(&mut cursor) {
                Some(entry) => return Ok(entry.header().prev_chain),
                None => wait(),
            }
        }
    }
}
