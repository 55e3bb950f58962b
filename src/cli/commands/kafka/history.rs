//! Notices when the cluster uses offsets again. Readers and groups would skip events, so the gateway must end.

use std::sync::OnceLock;

use signal_hook::iterator::Handle;

use crate::Error;
use crate::base::ids::ClusterId;

/// The cluster that this gateway has seen. All logins share it.
#[derive(Default)]
pub struct History {
    /// Of the first cluster that has answered.
    cluster_id: OnceLock<Option<ClusterId>>,
    problem: OnceLock<&'static str>,
    /// The main thread waits for these signals.
    signals: Option<Handle>,
}

impl History {
    /// A problem ends the wait for `signals`.
    pub fn new(signals: Handle) -> Self {
        Self { signals: Some(signals), ..Self::default() }
    }

    /// Compares the cluster and the end of its log with those that the gateway has seen. After one error, all calls fail.
    pub fn check(&self, cluster_id: Option<ClusterId>, log_end: u64, known_end: u64) -> Result<(), Error> {
        if *self.cluster_id.get_or_init(|| cluster_id) != cluster_id {
            let _ = self.problem.set("the nodes belong to another cluster now, for example after a restore");
        } else if log_end < known_end {
            let _ = self.problem.set("the cluster has lost events");
        }
        let Some(text) = self.problem() else { return Ok(()) };
        self.signals.iter().for_each(Handle::close);
        Err(Error::NotReady { text })
    }

    pub fn problem(&self) -> Option<String> {
        self.problem.get().map(|reason| format!("{reason}; start the gateway again, and restart its clients"))
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterId, History};

    #[test]
    fn shorter_log_fails_all_later_checks() {
        let (history, id) = (History::default(), Some(ClusterId(1)));
        assert!(history.check(id, 5, 5).is_ok() && history.problem().is_none());
        assert!(history.check(id, 4, 5).is_err());
        assert!(history.check(id, 9, 5).is_err(), "new events have the offsets of the lost ones");
        assert!(history.problem().unwrap().starts_with("the cluster has lost events;"));
    }
}
