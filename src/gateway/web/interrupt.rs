//! Ends uploads and answers with events when the server stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// All clones share one flag.
#[derive(Clone, Default)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    pub fn set(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}
