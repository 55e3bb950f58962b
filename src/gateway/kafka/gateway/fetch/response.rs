//! The size of a response to Fetch, and its share of the gateway's memory budget.

use crate::budget::Share;

/// Only a single record makes a response larger.
pub(super) const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// This much of each response needs no share of the gateway's memory budget, so readers continue when the budget is used up.
const RESPONSE_BYTES_FREE: usize = 64 << 10;

/// The records that are collected so far.
pub(super) struct Response {
    pub share: Share,
    pub records: u64,
    pub bytes: usize,
    bytes_max: usize,
}

impl Response {
    pub const fn new(share: Share, bytes_max: usize) -> Self {
        Self { share, records: 0, bytes: 0, bytes_max }
    }

    /// Tries to grow the share to the response's size. True: a large first record still exceeds the share by far. The subscriber's buffer
    /// then holds a second copy of that record.
    pub fn has_overdrawn(&mut self) -> bool {
        self.share.grow_to(self.bytes.saturating_sub(RESPONSE_BYTES_FREE));
        self.bytes > self.share.bytes() + 4 * RESPONSE_BYTES_FREE
    }

    /// Whether `added` more bytes fit into the request's limit and the budget. It grows the share if necessary.
    pub fn has_space(&mut self, added: usize) -> bool {
        let bytes = self.bytes + added;
        if bytes <= self.bytes_max && bytes > RESPONSE_BYTES_FREE + self.share.bytes() {
            self.share.grow_to(bytes);
        }
        bytes <= self.bytes_max.min(RESPONSE_BYTES_FREE + self.share.bytes())
    }
}
