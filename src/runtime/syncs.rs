//! The thread `sync` of a `memory` cluster. It waits for the disk, so that the log writer and the reader need not.

use std::sync::Arc;

use crate::agent::Agent;
use crate::agent::ring::{RingReceiver, WakeHandle, ring};
use crate::base::net::Readiness;
use crate::log::SyncTask;
use crate::metrics::Counter;

/// Only one sync is in progress. The others in the ring are those that the log writer has done itself.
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

/// Returns the function with which the reader passes a sync on, and the agent that runs it.
pub(super) fn create_syncer(wake: WakeHandle) -> (impl FnMut(Arc<SyncTask>) + Send, impl Agent + Send) {
    let (mut sender, tasks) = ring(TASKS_MAX, wake, Counter::detached());
    let pass_on = move |task: Arc<SyncTask>| {
        if let Err(task) = sender.push(task) {
            task.run();
        }
    };
    (pass_on, Syncer { tasks })
}
