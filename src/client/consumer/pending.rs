//! Notes whether a consumer's position is stored, for the warning at the [end of the process](exit).
//!
//! The exit handler must not wait for the consumer's lock, so this is a separate atomic flag. `new` registers the flag with that handler.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::exit::{self, Unacknowledged};

pub(super) struct PendingPosition {
    name: String,
    is_pending: AtomicBool,
}

impl PendingPosition {
    pub fn new(name: &str) -> Arc<Self> {
        let position = Arc::new(Self { name: name.to_owned(), is_pending: AtomicBool::new(false) });
        exit::register(&position);
        position
    }

    pub fn set(&self, is_pending: bool) {
        self.is_pending.store(is_pending, Ordering::Relaxed);
    }
}

impl Unacknowledged for PendingPosition {
    fn describe(&self) -> Option<String> {
        self.is_pending.load(Ordering::Relaxed).then(|| describe_early_end(&self.name))
    }
}

pub(super) fn describe_early_end(name: &str) -> String {
    format!(
        "consumer '{name}' has ended before its position and its outputs were acknowledged, so its last events can come again"
    )
}
