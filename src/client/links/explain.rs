//! Builds the error of a call that found no connection or no leader, from the last failure of each connection. It changes nothing.

use std::time::Duration;

use super::link::Link;
use super::{Links, REFUSED};
use crate::error::Error;

impl Links {
    pub(crate) fn describe(&self) -> String {
        let mut texts = Vec::new();
        // A load balancer has several links.
        for text in self.servers().map(|link| link.listed().to_string()) {
            if !texts.contains(&text) {
                texts.push(text);
            }
        }
        texts.join(", ")
    }

    pub(crate) fn describe_failure(&self) -> String {
        self.last_failure.clone().unwrap_or_else(|| "no answer yet".to_owned())
    }

    /// Why the latest connection to this address has ended.
    pub(crate) fn failure_at(&self, slot: usize) -> Option<Error> {
        let link = self.links.get(slot).filter(|link| !link.last_failure.is_empty())?;
        let server = link.address;
        let text = link.last_failure.clone();
        if let Some(text) = link.permanent_refusal() {
            return Some(Error::Refused { server, text: text.to_owned() });
        }
        Some(if link.has_tls_failed {
            Error::Tls { server, text }
        } else if link.is_wrong_port {
            Error::WrongPort { server, text }
        } else {
            Error::Unreachable { server, text }
        })
    }

    /// The error of a call that had no connection for its whole timeout.
    pub(crate) fn explain_no_connection(&self, waited: Duration) -> Error {
        // If all listed servers belong to another cluster, waiting longer would not help, so the error is not temporary.
        let is_foreign = |link: &&Link| matches!(link.refusal, Some(Error::WrongCluster { .. }));
        let foreign: Vec<&Link> = self.links.iter().take(self.policy.given).filter(is_foreign).collect();
        if foreign.len() == self.policy.given
            && let Some(error) = foreign.first().and_then(|link| link.refusal.clone())
        {
            return error;
        }
        let refusal = |link: &Link| {
            let for_now = link.last_failure.strip_prefix(REFUSED);
            Some((link.address, for_now.or_else(|| link.permanent_refusal())?.to_owned()))
        };
        match self.servers().find_map(refusal) {
            Some((server, text)) => Error::NotAccepted { server, waited, text },
            None => {
                let servers = self.describe();
                let last = self.describe_failure();
                Error::NoNodeReachable { servers, waited, last }
            }
        }
    }

    /// The error of a call that found no leader.
    pub(crate) fn explain_no_leader(&self, waited: Duration) -> Error {
        let leader = self.leader();
        let lost = self.links.iter().find(|link| link.node == leader && !link.is_ready());
        let last = match leader.zip(lost) {
            Some((leader, link)) if link.permanent_refusal().is_some() => {
                format!("node {leader} leads, but {}", link.last_failure)
            }
            Some((leader, link)) => format!(
                "node {leader} leads at {}, which is not reachable from here ({}); check that a majority of the nodes \
                 runs, and list addresses that work from here",
                link.latest_address(),
                if link.last_failure.is_empty() { "no answer" } else { &link.last_failure }
            ),
            None => format!(
                "{}; check that a majority of the nodes runs, and their problems in `tercet status`",
                self.last_failure.as_deref().unwrap_or("the nodes know none")
            ),
        };
        Error::NoLeader { waited, last }
    }
}
