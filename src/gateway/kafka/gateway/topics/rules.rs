//! Adds and stops the rules of the archive, which keep a topic's events for a given age. Deleting a topic must stop only a rule that
//! a Kafka client has made (an *own* rule), and never an operator's.
//!
//! A rule doesn't say who has made it. So a table has a row for each rule of CreateTopics, and `tercet topic keep` deletes that row.
//! But release 0.4 has left such rows, and a restore can bring one back. So the row has the rule's first index and its age. A rule
//! that differs may be an operator's, and stays.
//!
//! A topic that asks for a retention gets its rule even if the log keeps it for long enough today, because an operator can shorten that.
//!
//! `Keep::apply`, `keep_earlier_topics` and `stop_own_rule` change the cluster's rules and the table. `disown_rule` only deletes a row.

use std::collections::BTreeMap;

use tercet_client::{ArchiveChange, Cluster, Error};
use tercet_core::base::text::shown;
use tercet_core::base::units::days_text;
use tercet_core::entry::{ArchiveRules, FOREVER_NS};

use super::retention::{Retention, read_rules};
use super::settings;
use crate::kafka::gateway::Gateway;
use crate::kafka::gateway::account::{Account, Needs, unless_refused};
use crate::kafka::gateway::created::{CreatedTopics, TopicSettings, has_no_conflict};
use crate::kafka::gateway::deletions::Deletion;
use crate::kafka::gateway::warnings::warn;
use crate::kafka::wire::{Code, Refusal};

/// The table with a row for each own rule. Only administrators change rules, so ordinary logins need no permission for this table.
const TABLE: &str = "kafka/rules";

/// The value of the row for the rule with exactly this name.
fn identify(rules: &ArchiveRules, topic: &str) -> Option<String> {
    let rule = rules.rules.iter().find(|rule| rule.pattern == topic && !rule.is_remnant())?;
    Some(format!("{} {}", rule.keeping.since, rule.keeping.age_ns))
}

/// The offset of the topic's row, if that describes this rule.
fn read_own_row_offset(account: &Account, topic: &str, identity: &str) -> Result<Option<u64>, Error> {
    let row = account.cluster.table(TABLE)?.get(topic)?;
    Ok(row.filter(|row| row.value == identity.as_bytes()).map(|row| row.offset))
}

/// A request that keeps a topic for as long as its settings ask. It never shortens a rule.
#[derive(Clone, Copy)]
pub struct Keep<'a> {
    pub topic: &'a str,
    pub settings: &'a TopicSettings,
    /// The request is CreateTopics. Only then does a new rule count as own.
    pub is_creation: bool,
    pub only_validates: bool,
}

impl Keep<'_> {
    /// `retention` is what applies to the topic now.
    pub fn apply(self, gateway: &Gateway, account: &Account, retention: Retention) -> Result<(), Refusal> {
        let Some(age_ns) = settings::rule_age_ns(self.topic, self.settings) else { return Ok(()) };
        let refuse = |reason: &str| {
            Err(Code::PolicyViolation.because(format!("{reason}, or use `tercet topic keep`")))
        };
        if !gateway.allows_keep && !retention.keeps_for(age_ns) {
            return refuse(
                "the log deletes records sooner than the topic asks; start this tercet kafka with --allow-keep",
            );
        }
        match account.with_rights(self.topic, Needs::Publish, |acting| self.apply_as(acting, age_ns)) {
            Err(Error::Refused { .. }) => refuse(
                "its retention needs a rule; give this tercet kafka the --tls-cert of an administrator",
            ),
            // The cluster has too many rules, and says what to do.
            Err(Error::BadName(text)) => Err(Code::PolicyViolation.because(text)),
            applied => Ok(applied?),
        }
    }

    fn apply_as(self, acting: &Account, age_ns: u64) -> Result<(), Error> {
        let topic = self.topic;
        let rules = read_rules(acting)?;
        if rules.effective_age_ns(topic) >= Some(age_ns) {
            return Ok(());
        }
        acting.check_administrator()?;
        if self.only_validates {
            return Ok(());
        }
        let is_own = match identify(&rules, topic) {
            Some(identity) => read_own_row_offset(acting, topic, &identity)?.is_some(),
            None => self.is_creation,
        };
        assert!(age_ns > 0, "a request to keep a topic never stops its rule");
        let change = ArchiveChange::Keep { pattern: topic, age_ns, may_delete: false };
        match acting.cluster.change_archive(change) {
            // Another gateway or an operator was faster.
            Err(Error::BadName(_)) if read_rules(acting)?.effective_age_ns(topic) >= Some(age_ns) => {
                return Ok(());
            }
            changed => changed?,
        }
        let age = if age_ns == FOREVER_NS { "ever".to_owned() } else { days_text(age_ns) };
        tracing::info!("a client has asked to keep the topic '{topic}' for {age}, and a rule does that now");
        // A failure is only logged. A retry would not help: it would find the rule, and return without writing the row.
        if is_own && let Err(error) = self.note_as_own(acting, age_ns) {
            warn(format_args!(
                "the rule for '{}' will stay if a client deletes that topic: {error}",
                shown(topic)
            ));
        }
        Ok(())
    }

    fn note_as_own(self, acting: &Account, age_ns: u64) -> Result<(), Error> {
        let rules = read_rules(acting)?;
        let is_unchanged = rules.effective_age_ns(self.topic) == Some(age_ns);
        match identify(&rules, self.topic).filter(|_| is_unchanged) {
            Some(identity) => acting.cluster.table(TABLE)?.put(self.topic, identity).map(drop),
            None => Ok(()),
        }
    }
}

/// Adds the rules that gateways of release 0.5 have left out. It then writes each topic's row again, so that this happens only once, and
/// brings back no rule that an operator stops later.
pub fn keep_earlier_topics(gateway: &Gateway, account: &Account) -> Result<(), Refusal> {
    let mut result = Ok(());
    for (topic, created) in unless_refused(account.created.list())?.unwrap_or_default() {
        let Some(created) = created.ok().filter(|created| created.may_lack_rule) else { continue };
        let settings = &created.settings;
        if settings::rule_age_ns(&topic, settings).is_none() {
            continue;
        }
        let _changing = gateway.lock_topics()?;
        let rules = read_rules(account)?;
        let is_operators =
            rules.effective_age_ns(&topic).is_some() || rules.stops.iter().any(|it| it.matches(&topic));
        if !is_operators && account.created.read(&topic)?.as_ref() == Some(&created) {
            let keep = Keep { topic: &topic, settings, is_creation: true, only_validates: false };
            if let Err(refusal) = keep.apply(gateway, account, Retention::read(account, &topic)?) {
                result = result.and(Err(refusal.code.because(format!("'{topic}': {refusal}"))));
                continue;
            }
        }
        account.created.replace(&topic, &created)?;
    }
    result
}

/// The age for which clients want each created topic to be kept, if its settings name one.
pub fn read_wanted_ages(cluster: &Cluster) -> Result<BTreeMap<String, u64>, Error> {
    let mut ages = BTreeMap::new();
    for (topic, created) in CreatedTopics::new(cluster).list()? {
        ages.extend(settings::rule_age_ns(&topic, &created?.settings).map(|age_ns| (topic, age_ns)));
    }
    Ok(ages)
}

/// Stops the rule that CreateTopics has made for a topic that is deleted now. `check_age` fails if the request may be outdated.
pub fn stop_own_rule(
    account: &Account,
    topic: &str,
    deletion: Deletion,
    check_age: impl Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    let mut table = account.cluster.table(TABLE)?;
    // A row from after the deletion belongs to a new topic with the same name.
    let row = table.get(topic)?.filter(|row| row.offset < deletion.offset);
    match identify(&read_rules(account)?, topic) {
        Some(identity) if row.as_ref().is_some_and(|row| row.value == identity.as_bytes()) => {
            check_age()?;
            account.cluster.change_archive(ArchiveChange::Keep {
                pattern: topic,
                // The age 0 stops the rule.
                age_ns: 0,
                may_delete: true,
            })?;
        }
        Some(_) => warn(format_args!(
            "the rule for the deleted topic '{topic}' stays, because it may be an operator's; to free its space, use `tercet topic keep --stop`"
        )),
        None => {}
    }
    // A conflict is no error: another request has replaced or deleted the row meanwhile.
    row.map_or(Ok(()), |row| has_no_conflict(table.delete_if(topic, row.offset)).map(drop))
}

/// An operator has set or stopped this rule. From now on, a rule with this name stays if a client deletes the topic.
pub fn disown_rule(cluster: &Cluster, topic: &str) -> Result<(), Error> {
    let mut table = cluster.table(TABLE)?;
    match table.get(topic)? {
        Some(_) => table.delete(topic).map(drop),
        None => Ok(()),
    }
}
