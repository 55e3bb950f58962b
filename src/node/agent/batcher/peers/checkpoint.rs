//! The checkpoint that is being sent to a peer (decision 0027).
//!
//! A checkpoint can be large, and heartbeats use the same ring. So only a few chunks are sent in a turn, and some slots stay free. The
//! Raft core learns when the last chunk has left.
//!
//! After the checkpoint, the peer also fetches the older entries that retention keeps. A slow peer can be overtaken by the next trim, and
//! would then begin again for ever. So this file counts such failures, and `batcher/send.rs` offers fewer entries after each.

use std::sync::Arc;

use tercet_core::base::ids::{EntryId, Incarnation, LogIndex, Term};
use tercet_core::entry::LogBase;

use super::Peers;
use crate::agent::rings::commands::SenderCommand;
use crate::log::CheckpointRequest;
use crate::protocol::peer::{CHECKPOINT_CHUNK_BYTES_MAX, CheckpointChunk};
use crate::raft::{Progress, Raft};

/// Chunks for one peer in one turn.
const CHUNKS_PER_TURN: usize = 4;
/// Slots of a sender's ring that chunks leave to other commands.
const SLOTS_KEPT: usize = 8;
/// The checkpoint that is being sent to one peer, and how the last one went.
#[derive(Debug, Default)]
pub struct CheckpointSender {
    outgoing: Option<Outgoing>,
    /// The last attempt. It is kept until the peer's log has reached the checkpoint.
    last: Option<Attempt>,
}

#[derive(Debug)]
struct Outgoing {
    image: Arc<Vec<u8>>,
    id: EntryId,
    /// The entry after which the peer's log starts.
    base: LogBase,
    /// The number of bytes of `image` that were sent.
    position: usize,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    base_index: LogIndex,
    /// The last entry that the checkpoint contains. The peer's log starts after `base_index`, which can be earlier.
    state_index: LogIndex,
    /// Attempts before this one in which the log's start has passed the peer.
    failures: u32,
    /// A reformatted peer starts with no failures.
    incarnation: Option<Incarnation>,
    /// The stream was closed during this attempt. A trim then doesn't show that the peer is slow, and counts as no failure.
    is_interrupted: bool,
}

impl CheckpointSender {
    /// How often the log's start, now at `log_start`, has passed the peer before it had fetched the log.
    pub fn failures(&self, incarnation: Option<Incarnation>, log_start: LogIndex) -> u32 {
        self.last.filter(|last| last.incarnation == incarnation).map_or(0, |last| {
            let is_passed = log_start > last.base_index.next() && !last.is_interrupted;
            last.failures + u32::from(is_passed)
        })
    }

    fn start(&mut self, outgoing: Outgoing, incarnation: Option<Incarnation>, failures: u32) {
        self.last = Some(Attempt {
            base_index: outgoing.base.id.index,
            state_index: outgoing.id.index,
            failures,
            incarnation,
            is_interrupted: false,
        });
        self.outgoing = Some(outgoing);
    }

    pub const fn is_sending(&self) -> bool {
        self.outgoing.is_some()
    }

    /// This node does not lead any more.
    pub fn stop(&mut self) {
        self.outgoing = None;
    }

    /// The stream to the peer was closed or replaced.
    pub fn interrupt(&mut self) {
        self.outgoing = None;
        if let Some(last) = &mut self.last {
            last.is_interrupted = true;
        }
    }

    /// The peer needs no checkpoint now, and its log is stable up to `stable`.
    fn finish(&mut self, stable: Option<LogIndex>) {
        self.outgoing = None;
        self.last.take_if(|last| stable.is_some_and(|stable| stable >= last.state_index));
    }

    /// The next part. With the last one comes the index after which the peer's log starts.
    fn next_chunk(&mut self, term: Term) -> Option<(SenderCommand, Option<LogIndex>)> {
        let outgoing = self.outgoing.as_mut()?;
        let Outgoing { id, base, position, .. } = *outgoing;
        let image = Arc::clone(&outgoing.image);
        let total = outgoing.image.len();
        let end = total.min(position + CHECKPOINT_CHUNK_BYTES_MAX);
        let total_bytes = total as u64;
        let at = position as u64;
        let chunk = CheckpointChunk { term, id, base, total_bytes, position: at };
        outgoing.position = end;
        let is_last = end == total;
        if is_last {
            self.outgoing = None;
        }
        Some((SenderCommand::Checkpoint { chunk, image, end }, is_last.then_some(base.id.index)))
    }
}

impl Peers {
    /// Whether the peer needs a checkpoint, because its next entry was trimmed. If not, this drops the checkpoint that was being sent.
    pub fn needs_checkpoint(&mut self, slot: usize, raft: &Raft) -> bool {
        let peer = &mut self.slots[slot];
        let is_needed = raft.needs_checkpoint(peer.id());
        if !is_needed {
            peer.checkpoint.finish(raft.progress(peer.id()).map(Progress::stable));
        }
        is_needed
    }

    pub fn start_checkpoint(
        &mut self,
        slot: usize,
        checkpoint: CheckpointRequest,
        base: LogBase,
        incarnation: Option<Incarnation>,
        failures: u32,
    ) {
        let outgoing = Outgoing { image: checkpoint.image, id: checkpoint.id, base, position: 0 };
        self.slots[slot].checkpoint.start(outgoing, incarnation, failures);
    }

    /// Sends the next parts.
    pub fn send_chunks(&mut self, slot: usize, raft: &mut Raft) {
        let peer = &mut self.slots[slot];
        for _ in 0..CHUNKS_PER_TURN {
            if peer.rings.to_sender.slots() <= SLOTS_KEPT {
                break;
            }
            let Some((command, sent)) = peer.checkpoint.next_chunk(raft.term()) else { break };
            let pushed = peer.rings.to_sender.push(command);
            assert!(pushed.is_ok(), "the ring has free slots");
            if let Some(base_index) = sent {
                raft.checkpoint_sent(peer.id(), base_index);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{EntryId, Incarnation, LogIndex, Offset, Term};
    use tercet_core::entry::LogBase;

    use super::{CheckpointSender, Outgoing};
    use crate::protocol::peer::CHECKPOINT_CHUNK_BYTES_MAX;

    const INCARNATION: Option<Incarnation> = Some(Incarnation(7));

    fn sender(base: u64, failures: u32) -> CheckpointSender {
        let at = |index| EntryId::new(Term(1), LogIndex(index));
        let base = LogBase { id: at(base), chain: 0, next_offset: Offset(1), log_time_ns: 0 };
        let image = vec![0; CHECKPOINT_CHUNK_BYTES_MAX + 1].into();
        let mut sender = CheckpointSender::default();
        sender.start(Outgoing { image, id: at(2000), base, position: 0 }, INCARNATION, failures);
        sender
    }

    #[test]
    fn only_a_log_start_that_has_moved_counts_as_failure() {
        let failures = |sender: &CheckpointSender, start| sender.failures(INCARNATION, LogIndex(start));
        assert_eq!(failures(&CheckpointSender::default(), 900), 0);
        let mut sent = sender(899, 2);
        assert_eq!(failures(&sent, 900), 2, "the log starts where it did");
        assert_eq!(failures(&sent, 901), 3);
        assert_eq!(sent.failures(Some(Incarnation(8)), LogIndex(901)), 0, "a reformatted data directory");
        sent.interrupt();
        assert_eq!(failures(&sent, 901), 2, "the stream was closed");
        assert_eq!(failures(&sender(2000, 2), 901), 2, "only the state was sent, and the reply was lost");
    }

    #[test]
    fn image_is_sent_in_parts_once() {
        let mut sender = sender(899, 0);
        assert!(matches!(sender.next_chunk(Term(1)), Some((_, None))));
        assert!(matches!(sender.next_chunk(Term(1)), Some((_, Some(LogIndex(899))))));
        assert!(sender.next_chunk(Term(1)).is_none());
        sender.finish(Some(LogIndex(1999)));
        assert!(sender.last.is_some(), "the peer has yet to reach the checkpoint");
        sender.finish(Some(LogIndex(2000)));
        assert!(sender.last.is_none());
    }
}
