//! Collects the chunks of a leader's checkpoint.

use std::sync::Arc;

use tercet_core::base::ids::NodeId;

use crate::log::checkpoint::CHECKPOINT_BYTES_MAX;
use crate::protocol::peer::CheckpointChunk;

/// Collects the parts of a checkpoint.
#[derive(Default)]
pub struct CheckpointReceiver {
    /// The sender, and the first part.
    first: Option<(NodeId, CheckpointChunk)>,
    bytes: Vec<u8>,
}

impl CheckpointReceiver {
    /// Adds a part. Returns the image once it is complete.
    pub fn add(&mut self, from: NodeId, chunk: CheckpointChunk, bytes: &[u8]) -> Option<Arc<Vec<u8>>> {
        if chunk.position == 0 && chunk.total_bytes <= CHECKPOINT_BYTES_MAX {
            *self = Self { first: Some((from, chunk)), ..Self::default() };
        }
        let is_next = self.first.is_some_and(|(peer, first)| {
            let next = CheckpointChunk { position: self.bytes.len() as u64, ..first };
            (peer, next) == (from, chunk)
        });
        if !is_next {
            // Part of another checkpoint, or a part is missing. The sender will restart from the first one.
            *self = Self::default();
            return None;
        }
        // Memory grows only with what has arrived, not with the declared length.
        self.bytes.extend_from_slice(bytes);
        let is_complete = self.bytes.len() as u64 == chunk.total_bytes;
        is_complete.then(|| std::mem::take(self).bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{EntryId, LogIndex, NodeId, Offset, Term};
    use tercet_core::entry::LogBase;

    use super::CheckpointReceiver;
    use crate::protocol::peer::CheckpointChunk;

    fn chunk(id: u64, position: u64) -> CheckpointChunk {
        let id = EntryId::new(Term(1), LogIndex(id));
        let base = LogBase { id, chain: 0, next_offset: Offset(1), log_time_ns: 0 };
        CheckpointChunk { term: Term(1), id, base, total_bytes: 6, position }
    }

    #[test]
    fn image_is_complete_only_without_gaps_and_from_one_sender() {
        let mut receiver = CheckpointReceiver::default();
        let mut add = |from, id, position| {
            let image = receiver.add(NodeId(from), chunk(id, position), &[position as u8; 2]);
            image.map(|image| image.to_vec())
        };
        assert_eq!([add(1, 9, 0), add(1, 9, 2)], [None, None]);
        assert_eq!(add(1, 9, 4), Some(vec![0, 0, 2, 2, 4, 4]));
        assert_eq!([add(1, 9, 0), add(1, 9, 4), add(1, 9, 2)], [None, None, None]);
        assert_eq!([add(1, 9, 0), add(2, 9, 2), add(1, 9, 4)], [None, None, None]);
        assert_eq!([add(1, 9, 0), add(1, 8, 2), add(1, 9, 4)], [None, None, None]);
        assert_eq!([add(2, 9, 0), add(2, 9, 2)], [None, None]);
        assert!(add(2, 9, 4).is_some());
    }
}
