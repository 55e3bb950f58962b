//! The atomics and the lock for code that several threads share.
//!
//! `tools/lab/tests/threads` compiles such files a second time, under a model checker that replaces this module. So they
//! must take all their atomics from here and import nothing else that synchronizes threads.

pub use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
pub use std::sync::{Arc, Mutex};
