//! Creates the state machine, and loads the log's snapshot into it.

use std::io::Read;

use tercet_core::base::ids::{LogIndex, Offset, Sequence};
use tercet_core::entry::Proof;
use tercet_core::protocol::child::Rules;

use super::feed::Cursor;
use super::replies::StoredReplies;
use super::restart::Activity;
use super::rings::{Phase, ServiceAssignment, ServiceEvent, Wanted};
use super::snapshot::StateReader;
use super::{End, Machine, Running, ServiceRunner, defect, guard, replaces_outvoted, shorten};

/// The rules of a service without a snapshot.
pub const fn first_rules(proof: Proof) -> Rules {
    if matches!(proof, Proof::NotCompared) { Rules::WithoutCalls } else { Rules::WithCalls }
}

/// Loads a snapshot of any format.
pub fn load_state(
    proof: Proof,
    state: &mut dyn Read,
    load: impl FnOnce(&mut dyn Read) -> Result<(), String>,
) -> Result<(StoredReplies, Rules), String> {
    let head = match proof {
        Proof::NotCompared => (StoredReplies::default(), Rules::WithoutCalls),
        Proof::Agreed | Proof::Unproven => StoredReplies::read(state).map_err(|error| error.to_string())?,
    };
    guard(|| load(state)).flatten().map_err(|text| shorten(&text))?;
    Ok(head)
}

impl ServiceRunner {
    /// The assignment, if the log has all that the service needs to begin.
    pub(super) fn startable_assignment(&self) -> Option<&ServiceAssignment> {
        self.assignment.as_ref().filter(|ServiceAssignment { saved, log_start, .. }| {
            !self.is_stopped
                && saved.next_index >= self.log_start.max(*log_start)
                && self.outvoted_at.is_none_or(|index| replaces_outvoted(saved, index))
        })
    }

    pub(super) fn begin(&mut self, wait: &mut dyn FnMut()) -> Result<usize, End> {
        let is_due =
            |it: &&ServiceAssignment| self.feed.is_readable(it.valid_at) && self.restarts.is_due(self.now_ns);
        let Some(&ServiceAssignment { id, saved, proof, next_offset, valid_at, .. }) =
            self.startable_assignment().filter(is_due)
        else {
            return Ok(0);
        };
        self.voting.repaired_at = self.outvoted_at.take().map(|_| next_offset);
        if self.voting.repaired_at.is_some() {
            // Verdicts from before the snapshot concern the dropped state.
            self.voting.handled = self.voting.handled.max(saved.next_index.prev());
        }
        self.rings.progress.set(Phase::Loading, saved.next_index, Offset::ZERO);
        self.marker.set(next_offset, Sequence::ZERO);
        let kind = self.plan.kind;
        let node = self.node;
        let defect = |text: String| defect(kind, node, next_offset, &text);
        let interrupt = self.make_interrupt();
        let mut machine = guard(|| (self.plan.create)(interrupt)).flatten().map_err(defect)?;
        self.check_process(&mut machine, Activity::Loading(next_offset))?;
        if let Machine::Program(program) = &machine
            && let Some(version) = program.version()
        {
            self.events.push(ServiceEvent::Version(version.to_owned()));
        }

        let mut next_output = Sequence(1);
        let mut head = (StoredReplies::default(), first_rules(proof));
        if saved.first_part > LogIndex::ZERO {
            let mut state = StateReader::new(&mut self.feed, saved, valid_at, &self.control, wait);
            let loaded = load_state(proof, &mut state, |state| machine.load(state));
            next_output = state.finish()?.next_output;
            self.check_process(&mut machine, Activity::Loading(next_offset))?;
            head = loaded.map_err(|text| defect(format!("cannot load the saved state: {text}")))?;
            tracing::info!("the {} has loaded its state at offset {}", kind.noun(), next_offset.prev());
        }

        let (replies, rules) = head;
        self.kept.restart(next_output);
        self.rings.progress.set_next_output(next_output);
        self.rings.progress.set_answered_output(Sequence::ZERO);
        self.running = Some(Running {
            machine,
            id,
            entries: Cursor::new(Wanted::Inputs, saved.next_index),
            unfinished: None,
            outputs: Cursor::new(Wanted::Outputs(id), saved.next_index),
            next_offset,
            rules,
            replies,
            distrusted_at: None,
        });
        Ok(1)
    }
}
