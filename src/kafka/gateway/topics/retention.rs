//! How long the cluster keeps a topic, and the rules that the gateway adds for that.
//!
//! A rule doesn't say who has made it. So a table has a row for each rule of CreateTopics, with its first index and its age. If an
//! operator changes the rule, the two differ, and the deletion of the topic leaves the rule alone.

use std::time::Duration;

use super::settings;
use crate::base::clock::NS_PER_MS;
use crate::client::{ArchiveChange, Error};
use crate::entry::{ArchiveRules, FOREVER_NS};
use crate::kafka::gateway::account::{Account, Needs, unless_refused};
use crate::kafka::gateway::created::{TopicSettings, has_no_conflict};
use crate::kafka::gateway::deletions::Deletion;
use crate::kafka::gateway::facts::{Facts, SETTINGS_AGE_MAX};
use crate::kafka::gateway::log::{shown, warn};

/// Unlike the table of topics, no login needs to write it.
const TABLE: &str = "kafka/rules";
/// The topics of one request share a status of the nodes.
const FACTS_AGE_MAX: Duration = Duration::from_millis(100);

/// What applies to one topic.
#[derive(Clone, Copy)]
pub struct Retention {
    log: Facts,
    /// The longest age of its rules.
    pub rule_ns: Option<u64>,
    /// False: the login may not see its rules.
    pub is_known: bool,
}

impl Retention {
    pub fn read(account: &Account, topic: &str) -> Result<Self, Error> {
        let log = account.facts.get_current(FACTS_AGE_MAX)?;
        let rule_ns = unless_refused(account.with_rights(topic, Needs::Publish, |acting| {
            acting.ends.check_readable(topic)?;
            Ok(read_rules(acting)?.find_age_ns(topic))
        }))?;
        Ok(Self { log, rule_ns: rule_ns.flatten(), is_known: rule_ns.is_some() || log.keeps_everything() })
    }

    /// The size of the log at which records can go earlier.
    pub fn bytes(self) -> Option<u64> {
        self.log.retention_bytes.filter(|_| self.rule_ns.is_none())
    }

    pub fn age_ns(self) -> u64 {
        let log_ns = self.log.retention_ms.map_or(FOREVER_NS, |ms| ms.saturating_mul(NS_PER_MS));
        match self.rule_ns {
            Some(rule_ns) if self.log.retention_bytes.is_some() => rule_ns,
            // A rule never deletes earlier than the log.
            rule_ns => log_ns.max(rule_ns.unwrap_or(0)),
        }
    }

    pub fn meets(self, settings: &TopicSettings) -> bool {
        settings::find_wanted_age_ns(settings).is_none_or(|age_ns| self.keeps_for(age_ns))
    }

    pub fn keeps_for(self, age_ns: u64) -> bool {
        self.bytes().is_none() && self.age_ns() >= age_ns
    }
}

/// Streams deletes the records of such a topic itself when it has read them, so it gets no rule.
pub fn is_repartition(topic: &str) -> bool {
    topic.ends_with("-repartition")
}

fn read_rules(account: &Account) -> Result<ArchiveRules, Error> {
    match account.cluster.archive_state() {
        Err(Error::NeedsUpgrade { .. }) => Ok(ArchiveRules::default()),
        state => Ok(state?.rules),
    }
}

/// The value of the row for the rule with exactly this name.
fn identify(rules: &ArchiveRules, topic: &str) -> Option<String> {
    let rule = rules.rules.iter().find(|rule| rule.pattern == topic && !rule.is_remnant())?;
    Some(format!("{} {}", rule.keeping.since, rule.keeping.age_ns))
}

/// The offset of the topic's row, if that describes this rule.
fn find_own(account: &Account, topic: &str, identity: &str) -> Result<Option<u64>, Error> {
    let row = account.cluster.table(TABLE)?.get(topic)?;
    Ok(row.filter(|row| row.value == identity.as_bytes()).map(|row| row.offset))
}

/// A request that keeps a topic for at least some time. It never shortens a rule.
#[derive(Clone, Copy)]
pub struct Keep<'a> {
    pub topic: &'a str,
    pub age_ns: u64,
    pub is_creation: bool,
    pub only_validates: bool,
}

impl Keep<'_> {
    pub fn apply(self, account: &Account) -> Result<(), Error> {
        account.with_rights(self.topic, Needs::Publish, |acting| self.apply_as(acting))
    }

    fn apply_as(self, acting: &Account) -> Result<(), Error> {
        let Self { topic, age_ns, .. } = self;
        let rules = read_rules(acting)?;
        if rules.find_age_ns(topic) >= Some(age_ns) {
            return Ok(());
        }
        acting.check_administrator()?;
        if self.only_validates {
            return Ok(());
        }
        let is_own = match identify(&rules, topic) {
            Some(identity) => find_own(acting, topic, &identity)?.is_some(),
            None => self.is_creation,
        };
        acting.cluster.change_archive(ArchiveChange::Keep { pattern: topic, age_ns, may_delete: false })?;
        // A retry would find the rule, and take it for that of an operator too.
        if is_own && let Err(error) = self.note_as_own(acting) {
            warn(format_args!(
                "the rule for '{}' will stay if a client deletes that topic: {error}",
                shown(topic)
            ));
        }
        Ok(())
    }

    fn note_as_own(self, acting: &Account) -> Result<(), Error> {
        let rules = read_rules(acting)?;
        let is_unchanged = rules.find_age_ns(self.topic) == Some(self.age_ns);
        match identify(&rules, self.topic).filter(|_| is_unchanged) {
            Some(identity) => acting.cluster.table(TABLE)?.put(self.topic, identity).map(drop),
            None => Ok(()),
        }
    }
}

/// Stops the rule that CreateTopics has made for a topic that is deleted now. `check_age` fails if the request may be outdated.
pub fn stop_own_rule(
    account: &Account,
    topic: &str,
    deletion: Deletion,
    check_age: impl Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    let mut table = account.cluster.table(TABLE)?;
    let row = table.get(topic)?.filter(|row| row.offset < deletion.offset);
    match identify(&read_rules(account)?, topic) {
        Some(identity) if row.as_ref().is_some_and(|row| row.value == identity.as_bytes()) => {
            check_age()?;
            account.cluster.change_archive(ArchiveChange::Keep {
                pattern: topic,
                age_ns: 0,
                may_delete: true,
            })?;
            tracing::info!("the rule for the deleted topic '{topic}' is stopped");
        }
        Some(_) => warn(format_args!(
            "the rule for the deleted topic '{topic}' stays, because it may be an operator's; to free its space, use `tercet topic keep --stop`"
        )),
        None => {}
    }
    row.map_or(Ok(()), |row| has_no_conflict(table.delete_if(topic, row.offset)).map(drop))
}

/// An operator can turn on retention, or stop a rule, long after a client was promised compaction.
pub fn warn_of_unkept_topics(account: &Account) -> Result<(), Error> {
    if account.facts.get(SETTINGS_AGE_MAX).is_none_or(|facts| facts.keeps_everything()) {
        return Ok(());
    }
    let created = account.created.list()?;
    let rules = read_rules(account)?;
    for (topic, settings) in &created {
        if !settings::is_compacted(settings)
            || rules.find_age_ns(topic) >= settings::find_wanted_age_ns(settings)
        {
            continue;
        }
        let retention = Retention::read(account, topic)?;
        if retention.is_known && !retention.meets(settings) {
            warn(format_args!(
                "retention can delete the last records of the compacted topic '{topic}'; run `tercet topic keep {topic} --forever`"
            ));
        }
    }
    Ok(())
}
