//! Health checks and metrics, for the HTTP port.
//!
//! The port must also answer during recovery, and while a thread hangs. So it asks no agent. The node stores its phase and its counters in
//! a [`Monitor`], which the HTTP threads only read. `tercet node` reads it too, for example to add the role and the term to its log lines.

mod families;
mod host;
mod http;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use parking_lot::Mutex;

use self::families::render_text;
pub use self::families::{FAMILIES, Family, render};
pub(super) use self::host::HostGauges;
pub(super) use self::http::start as start_http;
use tercet_core::base::tls::ClientRefusal;
use tercet_core::base::units::counted;
use tercet_core::metrics::Counters;

/// A node can be without a leader for this long and still be ready. An election takes much less.
const LEADERLESS_MS_MAX: u64 = 5_000;

/// What the node is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Phase {
    /// It reads its log.
    #[default]
    Starting,
    /// A flush has failed for lack of space.
    DiskFull,
    /// It fetches damaged entries from other nodes.
    Repairing,
    Running,
    Stopping,
}

/// The role and the term of a node, for its log lines.
#[derive(Clone, Copy, Debug)]
pub struct RaftStatus {
    pub is_leader: bool,
    pub term: u64,
}

#[derive(Clone, Debug, Default)]
struct State {
    phase: Phase,
    counters: Counters,
}

/// What the HTTP port can report. Clones share it.
#[derive(Clone, Debug)]
pub struct Monitor {
    state: Arc<Mutex<State>>,
    is_stuck: Arc<AtomicBool>,
    pub(super) started: SystemTime,
}

impl Monitor {
    pub(super) fn new() -> Self {
        Self { state: Arc::default(), is_stuck: Arc::default(), started: SystemTime::now() }
    }

    /// The node is in this phase now. Each start of its threads has new counters.
    pub(super) fn set(&self, phase: Phase, counters: Counters) {
        *self.state.lock() = State { phase, counters };
    }

    pub(super) fn set_stopping(&self) {
        self.state.lock().phase = Phase::Stopping;
    }

    pub(super) fn set_stuck(&self, is_stuck: bool) {
        self.is_stuck.store(is_stuck, Ordering::Relaxed);
    }

    /// Whether the node's threads work. It is no problem if they only wait for a disk or for other nodes.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        !self.is_stuck.load(Ordering::Relaxed)
    }

    /// Whether the node fetches damaged entries from other nodes, before it takes part in the cluster.
    #[must_use]
    pub fn is_repairing(&self) -> bool {
        self.state.lock().phase == Phase::Repairing
    }

    /// Whether the node leads, and its term. `None` before it has started.
    #[must_use]
    pub fn leadership(&self) -> Option<RaftStatus> {
        let metrics = self.counters().metrics();
        Some(RaftStatus { is_leader: metrics.is_leader, term: metrics.term? })
    }

    pub(super) fn counters(&self) -> Counters {
        self.state.lock().counters.clone()
    }

    /// Whether this node accepts new clients, has caught up, knows a leader and can write to its disk. Otherwise the reason.
    /// Problems of other nodes don't count.
    pub(super) fn check_ready(&self) -> Result<(), String> {
        let State { phase, counters } = self.state.lock().clone();
        let metrics = counters.metrics();
        // The refusal comes first, because an invalid certificate can be the reason why there is no leader.
        if phase == Phase::Running
            && let Some(refusal) = ClientRefusal::from_code(metrics.client_refusal)
        {
            return Err(format!("refuses new clients: {refusal}"));
        }
        let problem = match phase {
            Phase::Starting => "starting: reading the log".to_owned(),
            Phase::DiskFull => "disk full; the node starts again when there is space".to_owned(),
            Phase::Stopping => "shutting down".to_owned(),
            Phase::Repairing => "repairing damaged log entries".to_owned(),
            Phase::Running if metrics.is_rolled_back || metrics.refused_by > 0 => {
                "excluded from the cluster; `tercet status` says why".to_owned()
            }
            Phase::Running if metrics.other_cluster > 0 => {
                "belongs to another cluster than its other nodes; `tercet status` says what to do".to_owned()
            }
            Phase::Running if metrics.voters_unmet > 0 => {
                "waiting for the other nodes of a new cluster".to_owned()
            }
            Phase::Running if metrics.is_disk_stalled => "the disk accepts no writes".to_owned(),
            Phase::Running if metrics.leaderless_ms >= LEADERLESS_MS_MAX => {
                format!("no leader for {} s", metrics.leaderless_ms / 1_000)
            }
            Phase::Running if !metrics.is_caught_up => match metrics.missing_entries {
                0 => "waiting for a leader".to_owned(),
                missing => {
                    format!("catching up: {} missing", counted(missing, "entry is", "entries are"))
                }
            },
            Phase::Running if metrics.tables_is_starting => {
                format!("the tables are starting: they have applied offset {}", metrics.tables_offset)
            }
            Phase::Running if metrics.service_is_starting => {
                format!("the service is starting: it has applied offset {}", metrics.service_offset)
            }
            Phase::Running => return Ok(()),
        };
        Err(problem)
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::metrics::Counters;

    use super::{Monitor, Phase};

    #[test]
    fn node_is_ready_once_it_has_caught_up() {
        let monitor = Monitor::new();
        assert_eq!(monitor.check_ready(), Err("starting: reading the log".to_owned()));
        let counters = Counters::new();
        monitor.set(Phase::Running, counters.clone());
        assert_eq!(monitor.check_ready(), Err("waiting for a leader".to_owned()));
        let missing = counters.register("missing_entries");
        let caught_up = counters.register("is_caught_up");
        missing.set(2_000);
        assert_eq!(monitor.check_ready(), Err("catching up: 2000 entries are missing".to_owned()));
        caught_up.set(1);
        assert_eq!(monitor.check_ready(), Ok(()));
        let leaderless = counters.register("leaderless_ms");
        leaderless.set(4_999);
        assert_eq!(monitor.check_ready(), Ok(()), "an election is under way");
        leaderless.set(5_000);
        assert_eq!(monitor.check_ready(), Err("no leader for 5 s".to_owned()));
        counters.register("client_refusal").set(1);
        let refusal = "refuses new clients: its certificate is not valid now";
        assert_eq!(monitor.check_ready(), Err(refusal.to_owned()), "it can be why there is no leader");
        monitor.set_stopping();
        assert_eq!(monitor.check_ready(), Err("shutting down".to_owned()));
    }
}
