//! A save of this node's service. The parts go to the leader, and are sent again until this node's log has them in order.
//!
//! A [`Save`] writes one snapshot to the log. Sent at once, the snapshot would delay later events. So it is a background job
//! with a [`Pace`], whose step is a burst of parts. A last part makes the snapshot valid. It is sent when
//! all other parts, and all outputs before the snapshot, are committed, and the comparison has a result.
//!
//! This file changes only [`Save`]; `local.rs` sends the parts.

use std::collections::VecDeque;
use std::sync::mpsc::Receiver;

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{LogIndex, NodeId, Term};
use tercet_core::base::service::ServiceKind;
use tercet_core::entry::{Entry, Proof, StatePart};

use crate::agent::pace::{Deadline, Pace};
use crate::agent::service::{SavePiece, StartedSave};
use crate::stream::StoredService;

/// Most parts that are sent and not in the log.
const WINDOW: usize = 32;
/// This many parts are sent together. A pause follows, so that most events wait for no part.
const BURST: usize = 4;
const PAUSE_NS_MAX: u64 = 20 * NS_PER_MS;
const RESEND_NS: u64 = NS_PER_S;
/// If the outputs before a snapshot are missing for this long, the leader's service may never compute them.
const OUTPUTS_WAIT_NS: u64 = 20 * NS_PER_S;

/// One part of a snapshot: its description, and its bytes of the state.
#[derive(Clone)]
pub(super) struct SnapshotPart {
    pub part: StatePart,
    pub bytes: Vec<u8>,
}

/// Parts to send now.
#[derive(Default)]
pub(super) struct DueParts {
    pub parts: Vec<SnapshotPart>,
    /// How many of these parts were sent before.
    pub repeated: u64,
}

pub(super) struct Save {
    kind: ServiceKind,
    /// The description that the next part gets. Its `position` counts the bytes of the earlier parts.
    next: StatePart,
    /// `None`: the last part waits for the result of the comparison.
    pub(super) proof: Option<Proof>,
    /// The bytes of the state, as the program writes them. `None`: all pieces were taken.
    pieces: Option<Receiver<SavePiece>>,
    /// The parts that were sent, and that this node hasn't applied yet, the oldest first.
    unconfirmed: VecDeque<SnapshotPart>,
    /// The index of the entry with the first part. It is zero until that entry is applied.
    first_part: LogIndex,
    /// The leader that has got the unconfirmed parts. They are sent again if the leader or the term changes, or at `resend_ns`.
    leader: Option<(NodeId, Term)>,
    resend_ns: u64,
    part_bytes: usize,
    /// The parts of the present burst that aren't sent yet.
    burst_parts: usize,
    /// The other entries that were applied during the save.
    log_bytes: u64,
    pub(super) pace: Pace,
    /// Since when parts are unconfirmed.
    busy_since_ns: u64,
    /// Since when the last part waits for outputs.
    waiting_since_ns: Option<u64>,
    pub(super) started_ns: u64,
    /// Why the program has failed.
    pub(super) problem: Option<String>,
}

impl Save {
    pub(super) fn new(
        kind: ServiceKind,
        StartedSave { part, pieces, proof }: StartedSave,
        part_bytes: usize,
        started_ns: u64,
    ) -> Self {
        Self {
            kind,
            next: part,
            proof,
            pieces: Some(pieces),
            unconfirmed: VecDeque::new(),
            first_part: LogIndex::ZERO,
            leader: None,
            resend_ns: 0,
            part_bytes,
            burst_parts: 0,
            log_bytes: 0,
            pace: Pace::new(Deadline::SNAPSHOT_WITH_LITTLE_SPACE),
            busy_since_ns: 0,
            waiting_since_ns: None,
            started_ns,
            problem: None,
        }
    }

    /// The first entry that the state doesn't contain.
    pub(super) const fn next_index(&self) -> LogIndex {
        self.next.next_index
    }

    pub(super) fn deadline_ns(&self) -> Option<u64> {
        let is_pausing = self.pieces.is_some() && self.unconfirmed.is_empty() && self.burst_parts == 0;
        (is_pausing && self.leader.is_some()).then_some(self.pace.next_check_ns())
    }

    /// The entry is committed, with this part if it has one. False: the save is over.
    pub(super) fn note_applied(&mut self, entry: &Entry, part: Option<&StatePart>, now_ns: u64) -> bool {
        let Some(part) = part else {
            self.log_bytes += entry.len_bytes() as u64;
            return true;
        };
        if part.save != self.next.save {
            // The part is of another snapshot. The snapshot that begins later in the log continues. So this one ends only if it has begun,
            // and the part is the other's first.
            return part.position > 0 || self.first_part == LogIndex::ZERO;
        }
        if self.unconfirmed.pop_front_if(|oldest| oldest.part == *part).is_some() {
            if self.first_part == LogIndex::ZERO {
                self.first_part = entry.index();
            }
            self.resend_ns = now_ns + RESEND_NS;
            if self.unconfirmed.is_empty() {
                // The pause is twice as long as the burst took, so parts are in flight for about a third of the time.
                self.pace.pause_until(now_ns + (2 * (now_ns - self.busy_since_ns)).min(PAUSE_NS_MAX));
            }
        }
        !part.is_last()
    }

    /// Returns the parts to send now.
    ///
    /// `None`: the snapshot has failed, its service is deleted, or the log has one that is at least as new.
    pub(super) fn take_due(
        &mut self,
        stored: Option<StoredService<'_>>,
        leader: Option<(NodeId, Term)>,
        now_ns: u64,
    ) -> Option<DueParts> {
        let stored = stored
            .filter(|stored| stored.id == self.next.id && stored.saved.next_index < self.next.next_index)?;
        let is_lost = std::mem::replace(&mut self.leader, leader) != leader || now_ns >= self.resend_ns;
        if leader.is_none() {
            return Some(DueParts::default());
        }

        let sent = self.unconfirmed.len();
        if sent == 0 {
            self.busy_since_ns = now_ns;
        }
        self.take_pieces(now_ns)?;
        // If all nodes restart with this state, nobody computes the outputs before it again.
        let has_outputs = stored.next_output >= self.next.next_output;
        if !has_outputs
            && self.pieces.is_none()
            && now_ns >= *self.waiting_since_ns.get_or_insert(now_ns) + OUTPUTS_WAIT_NS
        {
            tracing::error!(
                "a snapshot has failed, because the log lacks outputs that this node's service has computed"
            );
            return None;
        }
        if self.pieces.is_none()
            && self.unconfirmed.is_empty()
            && has_outputs
            && let Some(proof) = self.proof
        {
            let part = StatePart { first_part: self.first_part, ..self.next };
            self.unconfirmed.push_back(SnapshotPart { part, bytes: proof.to_bytes() });
        }

        if is_lost || sent == 0 {
            self.resend_ns = now_ns + RESEND_NS;
        }
        let first = if is_lost { 0 } else { sent };
        Some(DueParts {
            parts: self.unconfirmed.range(first..).cloned().collect(),
            repeated: (sent - first) as u64,
        })
    }

    /// Whether a part may be sent now. Begins the next burst, if that is due.
    fn has_burst(&mut self, now_ns: u64) -> bool {
        if self.burst_parts == 0 && self.pace.is_due(self.log_bytes, now_ns) {
            self.burst_parts = BURST;
            // The commit of the burst sets the pause.
            self.pace.finish_step((BURST * self.part_bytes) as u64, now_ns + RESEND_NS);
        }
        self.burst_parts > 0
    }

    /// `None`: the program has failed.
    fn take_pieces(&mut self, now_ns: u64) -> Option<()> {
        while self.unconfirmed.len() < WINDOW
            && self.has_burst(now_ns)
            && let Some(piece) = self.pieces.as_ref().and_then(|pieces| pieces.try_recv().ok())
        {
            match piece {
                SavePiece::Bytes(bytes) => {
                    let part = self.next;
                    self.next.position += bytes.len() as u64;
                    self.burst_parts -= 1;
                    self.unconfirmed.push_back(SnapshotPart { part, bytes });
                }
                SavePiece::End(Ok(())) => self.pieces = None,
                SavePiece::End(Err(text)) => {
                    let problem = format!(
                        "cannot save the {}'s state: {text}; the log grows until a save works",
                        self.kind.noun()
                    );
                    tracing::error!("{problem}");
                    self.problem = Some(problem);
                    return None;
                }
            }
        }
        Some(())
    }
}
