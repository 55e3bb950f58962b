//! Notices when the cluster uses offsets again. Readers and groups would skip events, so the gateway must end.
//!
//! The signs are another cluster id, for example after a restore, or a log that has become shorter. `ends.rs` calls the guard when it
//! updates the high watermarks. The guard remembers the first problem in memory, and calls `on_problem`. That wakes `tercet kafka`, which
//! exits with the problem as its error.

use std::sync::OnceLock;

use tercet_client::Error;
use tercet_core::base::ids::ClusterId;

/// The cluster that this gateway has seen. All logins share it.
pub struct ResetGuard {
    /// The id of the first cluster that has answered.
    cluster_id: OnceLock<Option<ClusterId>>,
    problem: OnceLock<&'static str>,
    on_problem: Box<dyn Fn() + Send + Sync>,
}

impl ResetGuard {
    pub fn new(on_problem: impl Fn() + Send + Sync + 'static) -> Self {
        Self { cluster_id: OnceLock::new(), problem: OnceLock::new(), on_problem: Box::new(on_problem) }
    }

    /// Compares the cluster and the end of its log with those that the gateway has seen. After one error, all calls fail.
    pub fn check(&self, cluster_id: Option<ClusterId>, log_end: u64, known_end: u64) -> Result<(), Error> {
        if *self.cluster_id.get_or_init(|| cluster_id) != cluster_id {
            let _ = self.problem.set("the nodes belong to another cluster now, for example after a restore");
        } else if log_end < known_end {
            let _ = self.problem.set("the cluster has lost events");
        }
        let Some(text) = self.problem() else { return Ok(()) };
        (self.on_problem)();
        Err(Error::not_ready(text))
    }

    pub fn problem(&self) -> Option<String> {
        self.problem.get().map(|reason| format!("{reason}; start the gateway again, and restart its clients"))
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterId, ResetGuard};

    #[test]
    fn shorter_log_fails_all_later_checks() {
        let guard = ResetGuard::new(|| ());
        let id = Some(ClusterId(1));
        assert!(guard.check(id, 5, 5).is_ok() && guard.problem().is_none());
        assert!(guard.check(id, 4, 5).is_err());
        assert!(guard.check(id, 9, 5).is_err(), "new events have the offsets of the lost ones");
        assert!(guard.problem().unwrap().starts_with("the cluster has lost events;"));
    }
}
