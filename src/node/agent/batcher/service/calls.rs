//! Decides whether the leader takes calls, and whether a follower may reply too.
//!
//! Callers rely on the leader's service. So a call that it can't answer is refused before it enters the log, and the caller repeats it. That
//! may be at another leader, because a leader without a working service transfers its leadership.

use tercet_core::base::service::ServiceCondition;
use tercet_core::base::text::shown;
use tercet_core::entry::Proof;
use tercet_core::protocol::client::PublishErrorCode::{self, NoService, ServiceNotReady};

use super::orders::explain_incomplete_log;
use super::{Services, View};
use crate::agent::batcher::context::Refusal;
use crate::agent::batcher::peers::Peer;

impl Services {
    /// The name of this follower's service, if it has the leader's version. Otherwise its replies could contradict the outputs in the log.
    pub fn find_replying(&self, leader: &Peer) -> Option<&str> {
        let local = self.local.as_ref().filter(|_| self.report.condition == ServiceCondition::Running)?;
        (leader.service_version == Some(local.version_checksum)).then_some(&local.name)
    }

    pub fn obstacle_to_calls(&mut self, name: &str, view: &View<'_>) -> Option<Refusal<PublishErrorCode>> {
        let node = view.cx.settings.node_id;
        let stored = view.stored().filter(|stored| stored.name == name);
        // A service of release 0.5 replies only from its first comparison on.
        let is_extended =
            stored.is_some_and(|stored| stored.proof != Proof::NotCompared || self.votes.round.is_some());
        if is_extended && self.report.condition.has_state() {
            return None;
        }

        let begins = self
            .reports(view)
            .any(|(_, report)| report.condition == ServiceCondition::Waiting && report.name == name);
        let is_starting = view.cx.started_ns + super::REPORT_EVERY_NS > view.cx.now_ns;
        let (code, text) = match stored {
            _ if !view.cx.has_applied_own_term() => {
                (ServiceNotReady, "the new leader has not committed an entry yet".to_owned())
            }
            None if begins && explain_incomplete_log(view).is_some() => (
                ServiceNotReady,
                format!(
                    "the service waits for `tercet service begin {}`; `tercet status` says why",
                    shown(name)
                ),
            ),
            None if begins || is_starting => (ServiceNotReady, "the service is about to begin".to_owned()),
            None => (
                NoService,
                format!("the cluster has no service '{}'; `tercet status` shows its service", shown(name)),
            ),
            Some(_) => {
                self.has_refused_calls = true;
                let condition = self.report.condition.name().replace('_', " ");
                (
                    ServiceNotReady,
                    format!(
                        "the service on node {node} can't reply now (condition: {condition}); see `tercet status`"
                    ),
                )
            }
        };
        Some(Refusal { code, text })
    }
}
