//! Writes events to a socket directly from the publisher's buffers, which saves a copy of each event.
//!
//! Bytes that the socket doesn't accept go to the link's queue. A failed write closes the connection; the publisher still has the events.

use std::io::IoSlice;

use tercet_core::protocol::client::{Publish, PublishKind};
use tercet_core::protocol::frame::Checksum;

use super::{GROUP, LinkRef, Links};

/// Most frames in one call of [`Links::publish`].
pub(crate) const PUBLISHES_MAX: usize = 32;

impl Links {
    /// Sends frames at once. It copies only the bytes that the socket doesn't accept.
    pub(crate) fn publish<'e>(
        &mut self,
        link: LinkRef,
        frames: impl ExactSizeIterator<Item = (PublishKind<'e>, Publish<'e>)> + Clone,
    ) {
        if !self.is_live(link) {
            return;
        }
        let count = frames.len();
        let found = &mut self.links[link.slot];
        let Some(stream) = &mut found.stream else { return };
        self.heads.clear();
        let checksum = Checksum::of_connection(stream.uses_shared_memory());
        frames.clone().for_each(|(kind, frame)| frame.encode_head(kind, GROUP, checksum, &mut self.heads));
        // All frame headers have the same length.
        let heads = self.heads.chunks(self.heads.len() / count);
        // Filling the long array would take a noticeable part of a small write.
        let parts: &mut [[IoSlice<'_>; 2]] = if count == 1 {
            &mut [[IoSlice::new(&[]); 2]]
        } else {
            &mut [[IoSlice::new(&[]); 2]; PUBLISHES_MAX]
        };
        for (part, (head, (_, frame))) in parts.iter_mut().zip(heads.zip(frames)) {
            *part = [head, frame.bytes].map(IoSlice::new);
        }
        match found.out.flush_with(stream, parts[..count].as_flattened_mut()) {
            Ok(outcome) => found.writable = !outcome.blocked,
            Err(error) => self.fail(link.slot, error.to_string()),
        }
    }
}
