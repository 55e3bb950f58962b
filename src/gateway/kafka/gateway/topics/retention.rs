//! How long the cluster keeps a topic.
//!
//! Kafka has a retention for each topic. Tercet has limits for the whole log, and rules of the archive that keep some topics for
//! longer. `Retention` combines both, so that they can be compared with a topic's settings. It changes nothing in the cluster.
//!
//! Nodes can have different limits, and the largest ones of the connected voters apply. When those nodes are down, smaller limits take
//! over. So only the smallest can be promised. Reading can refresh the account's cached status, and log a warning.

use std::time::Duration;

use tercet_client::Error;
use tercet_core::base::clock::NS_PER_MS;
use tercet_core::entry::{ArchiveRules, FOREVER_NS};

use super::settings;
use crate::kafka::gateway::account::{Account, Needs, unless_refused};
use crate::kafka::gateway::created::TopicSettings;
use crate::kafka::gateway::facts::Facts;

/// The topics of one request share a status of the nodes.
const FACTS_AGE_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
struct LogLimits {
    age_ns: u64,
    bytes: Option<u64>,
}

impl LogLimits {
    fn of(facts: Facts) -> Self {
        let age_ns = facts.retention_ms.map_or(FOREVER_NS, |ms| ms.saturating_mul(NS_PER_MS));
        Self { age_ns, bytes: facts.retention_bytes }
    }
}

/// What applies to one topic.
#[derive(Clone, Copy)]
pub struct Retention {
    /// The lowest limits of the nodes, which apply while the others are down.
    log: LogLimits,
    /// The limits that apply now.
    log_now: LogLimits,
    /// The longest age of the rules that keep this topic. `None`: no such rule is known.
    pub rule_ns: Option<u64>,
    /// False: the login may not see its rules.
    pub is_known: bool,
}

impl Retention {
    pub fn read(account: &Account, topic: &str) -> Result<Self, Error> {
        let facts = account.facts.get_current(FACTS_AGE_MAX)?;
        let state = unless_refused(account.with_rights(topic, Needs::Publish, |acting| {
            acting.ends.check_readable(topic)?;
            acting.cluster.archive_state()
        }))?;
        let mut retention = Self::new(facts, None);
        retention.is_known = state.is_some() || facts.keeps_everything();
        if !retention.is_known {
            account.warn_of_unreadable(topic, "it can't check whether a rule keeps that topic")?;
        }
        if let Some(state) = state {
            retention.rule_ns = state.rules.effective_age_ns(topic);
            retention.log_now = LogLimits {
                age_ns: state.retention_age_ns.unwrap_or(FOREVER_NS),
                bytes: state.retention_bytes,
            };
        }
        Ok(retention)
    }

    fn new(facts: Facts, rule_ns: Option<u64>) -> Self {
        Self { log: LogLimits::of(facts), log_now: LogLimits::of(facts), rule_ns, is_known: true }
    }

    /// What applies at the moment. If the settings of the nodes differ, that is more than can be promised.
    pub const fn now(self) -> Self {
        Self { log: self.log_now, ..self }
    }

    /// The size of the log at which records are deleted whatever their age. `None`: there is no such limit, or a rule keeps the topic.
    pub fn bytes(self) -> Option<u64> {
        self.log.bytes.filter(|_| self.rule_ns.is_none())
    }

    /// Kafka has no setting for 'this age, or until the log has its size, whichever is later'. That case gives the rule's age.
    pub fn age_ns(self) -> u64 {
        match self.rule_ns {
            Some(rule_ns) if self.log.bytes.is_some() => rule_ns,
            // A rule never deletes earlier than the log.
            rule_ns => self.log.age_ns.max(rule_ns.unwrap_or(0)),
        }
    }

    /// Whether the topic has a rule without which the log could delete its records earlier.
    pub fn needs_rule(self) -> bool {
        self.rule_ns.is_some_and(|rule_ns| !Self { rule_ns: None, ..self }.keeps_for(rule_ns))
    }

    pub fn meets(self, settings: &TopicSettings) -> bool {
        settings::wanted_age_ns(settings).is_none_or(|age_ns| self.keeps_for(age_ns))
    }

    pub fn keeps_for(self, age_ns: u64) -> bool {
        self.bytes().is_none() && self.age_ns() >= age_ns
    }
}

pub fn read_rules(account: &Account) -> Result<ArchiveRules, Error> {
    Ok(account.cluster.archive_state()?.rules)
}
