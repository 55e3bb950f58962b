//! Checks the protocols between threads in every order of steps. It compiles the files of `src/` that contain them a
//! second time, with the atomics of a model checker (loom) in place of `base::sync`. `docs/TESTING_STRATEGY.md`,
//! 'Threads', has the rules for these files.
//!
//! `threads/mutations.rs` checks that the models can fail: it changes one step of a file at a time, and some model must
//! notice.

#![allow(clippy::unwrap_used)]

mod checker;
mod litmus;
mod logs;
mod mutations;
mod ring_model;
mod small;
mod sync_model;
mod wakes;

// `src/agent/ring.rs` imports `rtrb`. Here this is the model's ring.
extern crate self as rtrb;
use ring_model::{Consumer, Producer, PushError, RingBuffer};

#[allow(dead_code)]
#[path = "../../../../src/agent/control.rs"]
mod control;
#[path = "../../../../src/log/disk_progress.rs"]
mod disk_progress;
#[path = "../../../../src/agent/gauge.rs"]
mod gauge;
#[path = "../../../../src/log/hold.rs"]
mod hold;
#[allow(dead_code)]
#[path = "../../../../src/base/ids.rs"]
mod ids;
#[allow(dead_code)]
#[path = "../../../../src/log/published.rs"]
mod published;
#[allow(dead_code)]
#[path = "../../../../src/agent/ring.rs"]
mod ring;
#[allow(dead_code)]
#[path = "../../../../src/base/tls.rs"]
mod tls;
#[allow(dead_code)]
#[path = "../../../../src/agent/wake.rs"]
mod wake;

/// Replaces `crate::base` for the checked files.
mod base {
    pub(crate) use crate::ids;
    pub(crate) use crate::sync_model as sync;
    pub(crate) use crate::tls;
}

/// Replaces `crate::metrics` for `ring.rs`. The counter belongs to no protocol.
mod metrics {
    #[derive(Default)]
    pub struct Counter(std::cell::Cell<u64>);

    impl Counter {
        pub fn increment(&self) {
            self.0.set(self.0.get() + 1);
        }

        pub fn get(&self) -> u64 {
            self.0.get()
        }
    }
}
