//! The thread `sync` of a `memory` cluster. It waits for the disk, so that the log writer and the reader need not.
//!
//! The reader passes it the syncs of the log and of the archive. If no other thread can take a sync, the reader runs that sync itself.

use std::sync::Arc;

use tercet_core::base::net::Readiness;
use tercet_core::metrics::Counter;

use crate::agent::Agent;
use crate::agent::rings::ring::{RingReceiver, WakeHandle, ring};
use crate::log::SyncTask;

/// The capacity of the ring. The log has only one sync in progress, but the ring can still hold syncs that the log writer has run itself.
const TASKS_MAX: usize = 64;

struct Syncer {
    tasks: RingReceiver<Arc<SyncTask>>,
}

impl Agent for Syncer {
    fn name(&self) -> &'static str {
        "sync"
    }

    fn do_work(&mut self, _now_ns: u64, _readiness: &[Readiness]) -> usize {
        self.tasks.pop().map_or(0, |task| {
            task.run();
            1
        })
    }
}

/// Returns the function with which the reader passes a sync on, and the agent that runs it. Without a thread for that agent, only
/// the archive has syncs, a few for each segment. Each of those gets a thread of its own.
pub(super) fn create_syncer(
    wake: WakeHandle,
    has_thread: bool,
) -> (impl FnMut(Arc<SyncTask>) + Send, impl Agent + Send) {
    let (mut sender, tasks) = ring(TASKS_MAX, wake, Counter::detached());
    let pass_on = move |task: Arc<SyncTask>| {
        let copy = Arc::clone(&task);
        let is_passed = match has_thread {
            true => sender.push(copy).is_ok(),
            false => {
                std::thread::Builder::new().name("sync".to_owned()).spawn(move || _ = copy.run()).is_ok()
            }
        };
        if !is_passed {
            task.run();
        }
    };
    (pass_on, Syncer { tasks })
}
