//! The log of a backup: *parts* with consecutive entries, each in one object.
//!
//! A part is a sealed segment whose number is its first index. So it fits into each later backup that has these entries. The manifest
//! repeats its first 12 KiB in a few fields. Therefore a reader opens the log without a request, and an update reuses a part without
//! reading it.

use tercet_core::base::ids::{ClusterId, LogIndex, Offset, Term};
use tercet_core::base::layout::layout;

use crate::lifecycle::GROUP;
use crate::log::layout::{SegmentHeader, Slot, encode_head};

layout! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct PartHeader {
        /// Its first entry.
        pub base_index: LogIndex, from 1;
        /// The first event at or after that entry.
        pub base_offset: Offset;
        /// The chain value of the entry before it.
        pub base_chain: u64;
        /// The term of that entry. In the first part, it can be the term of `base_index`.
        pub base_term: Term;
        pub last_index: LogIndex;
        pub last_chain: u64;
        pub last_term: Term;
        /// Its last configuration entry, or 0.
        pub last_configuration: LogIndex;
        /// Its last trim entry, or 0.
        pub last_trim: LogIndex;
    }
}

impl PartHeader {
    pub(super) const fn to_segment(self, cluster_id: ClusterId, segment_bytes: u64) -> SegmentHeader {
        let Self { base_index, base_offset, base_chain, base_term, .. } = self;
        SegmentHeader {
            group: GROUP,
            recycled: false,
            cluster_id,
            seq: base_index.0,
            generation: 0,
            base_index,
            base_offset,
            base_chain,
            base_term,
            segment_bytes,
        }
    }

    /// The bytes before the entries. Only the last segment of a log is not sealed.
    pub(super) fn encode_head(self, cluster_id: ClusterId, segment_bytes: u64, is_sealed: bool) -> Vec<u8> {
        let slot = Slot {
            number: 1,
            flushed_index: self.last_index,
            end_position: segment_bytes,
            chain: self.last_chain,
            commit_hint: self.last_index,
            next_seq: is_sealed.then_some(self.last_index.next().0),
            clean: true,
        };
        encode_head(&self.to_segment(cluster_id, segment_bytes), &slot)
    }
}
