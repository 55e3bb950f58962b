//! Checks the protocols between threads in every order of steps. It compiles the files of `src/` that contain them a
//! second time, with the atomics of a model checker (loom) in place of `base::sync`, and a ring in place of `rtrb`, which has no
//! switch for loom. So it checks the code that ships.
//!
//! `mutations.rs` checks that the models can fail: it changes one step of a file at a time, which it finds by the text of its
//! line, and some model must notice.
//!
//! # Rules for these files
//!
//! * Use atomics only from `base::sync`.
//! * Use only paths to `crate::base`, to files that are included too, and to other crates.
//! * Put unit tests beside the file, because this program would run them outside a model.
//!
//! # Alternatives
//!
//! * `--cfg loom` for the whole crate needs a second build of everything, and most of the library cannot run under loom.
//! * A Cargo feature that changes the type of an atomic could break any build that enables it.
//! * shuttle never returns stale values, so it would not find a missing fence.

#![allow(clippy::unwrap_used)]

mod bells;
mod checker;
mod litmus;
mod logs;
mod mutations;
mod ring_model;
mod small;
mod sync_model;
mod takeovers;
mod wakes;

// `src/node/agent/rings/ring.rs` imports `rtrb`. Here this is the model's ring.
extern crate self as rtrb;
// The included sources of the node name this crate too.
extern crate self as tercet_core;
use ring_model::{Consumer, Producer, PushError, RingBuffer};

#[allow(dead_code)]
#[path = "../../../../src/core/base/clock.rs"]
mod clock;
#[allow(dead_code)]
#[path = "../../../../src/node/agent/rings/control.rs"]
mod control;
#[path = "../../../../src/node/log/disk_progress.rs"]
mod disk_progress;
#[allow(dead_code)]
#[path = "../../../../src/node/agent/rings/gauge.rs"]
mod gauge;
#[path = "../../../../src/node/log/hold.rs"]
mod hold;
#[allow(dead_code)]
#[path = "../../../../src/core/base/ids.rs"]
mod ids;
#[path = "../../../../src/node/agent/rings/local_flag.rs"]
mod local_flag;
#[path = "../../../../src/core/net/shared_memory/positions.rs"]
mod positions;
#[allow(dead_code)]
#[path = "../../../../src/node/log/published.rs"]
mod published;
#[allow(dead_code)]
#[path = "../../../../src/node/agent/rings/ring.rs"]
mod ring;
#[allow(dead_code)]
#[path = "../../../../src/node/runtime/takeover.rs"]
mod takeover;
#[allow(dead_code)]
#[path = "../../../../src/core/base/tls.rs"]
mod tls;
#[allow(dead_code)]
#[path = "../../../../src/node/agent/rings/wake.rs"]
mod wake;

/// Replaces `crate::agent` for `takeover.rs`.
mod agent {
    pub(crate) mod rings {
        pub(crate) use crate::wake;
    }
}

/// Replaces `crate::base` for the checked files.
mod base {
    pub(crate) use crate::clock;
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

/// Replaces `crate::log` for `control.rs`.
mod log {
    pub(crate) use tercet::log::Borrower;
}
