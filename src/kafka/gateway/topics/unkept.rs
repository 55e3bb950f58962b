//! Warns of topics whose records retention can delete earlier than their clients expect. It also warns if clients write to a deleted topic,
//! which then has no settings.
//!
//! A check at the creation is not enough, because operators can change retention and rules later. So this check runs periodically. It
//! writes nothing to the cluster. In memory, it can refresh the account's cached facts, and it clears the account's list of written topics.

use std::collections::BTreeMap;

use super::retention::{Retention, is_repartition, read_rules};
use super::settings;
use crate::base::units::counted;
use crate::client::{Cluster, Error};
use crate::entry::FOREVER_NS;
use crate::kafka::gateway::Gateway;
use crate::kafka::gateway::account::{Account, unless_refused};
use crate::kafka::gateway::created::{CreatedTopics, TopicSettings, is_lasting, is_state};
use crate::kafka::gateway::deletions::Deletions;
use crate::kafka::gateway::facts::{Facts, SETTINGS_AGE_MAX};
use crate::kafka::gateway::warnings::warn;

/// A warning names this many topics.
const NAMED_MAX: usize = 20;

/// An operator can turn on retention, or stop a rule, long after a client has created its topic.
pub fn warn_of_unkept_topics(gateway: &Gateway, account: &Account) -> Result<(), Error> {
    let Some(facts) = account.facts.get(SETTINGS_AGE_MAX).filter(|facts| !facts.keeps_everything()) else {
        return Ok(());
    };
    let mut created = BTreeMap::new();
    // The first account that can read the table of topics supplies the list.
    for acting in account.gateway_and_own() {
        match acting.created.list() {
            Err(error) if is_lasting(&error) => continue,
            listed => created.extend(listed?),
        }
        break;
    }
    created.extend(
        account.created.unstored.lock().iter().map(|(topic, it)| (topic.clone(), it.settings.clone())),
    );

    let written = account.created.written.lock().clone();
    // With `--strict-topics` or `--allow-delete`, the gateway refuses batches for deleted topics, so it needs no warning.
    if !gateway.has_unknown_topics() {
        let has_no_settings = |topic: &&String| created.get(*topic).is_none_or(TopicSettings::is_empty);
        warn_of_revived_topics(account, written.iter().filter(has_no_settings))?;
    }

    // The state topics of stream processors must be kept for ever, unless their settings name an age.
    let states = written.iter().filter(|topic| is_state(topic));
    let mut wanted: BTreeMap<_, _> = states.map(|topic| (topic, FOREVER_NS)).collect();
    wanted.extend(created.iter().filter_map(|(topic, it)| Some((topic, settings::wanted_age_ns(it)?))));
    for acting in account.gateway_and_own() {
        wanted = warn_of_short_rules(acting, facts, wanted)?;
    }
    if let Some(topic) = wanted.keys().find(|topic| written.contains(**topic)) {
        warn(format_args!(
            "cannot check that topics such as '{topic}' are kept as long as clients want; give this gateway a --tls-cert that may read them"
        ));
    }
    account.created.written.lock().retain(|topic| !written.contains(topic));
    Ok(())
}

/// The age for which clients want each created topic to be kept, if its settings name one.
pub fn read_wanted_ages(cluster: &Cluster) -> Result<BTreeMap<String, u64>, Error> {
    let created = CreatedTopics::new(cluster).list()?;
    let needs_rule = created.into_iter().filter(|(topic, _)| !is_repartition(topic));
    Ok(needs_rule.filter_map(|(topic, it)| Some((topic, settings::wanted_age_ns(&it)?))).collect())
}

fn warn_of_revived_topics<'a>(
    account: &Account,
    without_settings: impl Iterator<Item = &'a String>,
) -> Result<(), Error> {
    let mut topics = Vec::from_iter(without_settings);
    if topics.is_empty() {
        return Ok(());
    }
    let read = |acting: &Account| unless_refused(Deletions::read(&acting.cluster)).transpose();
    let deletions = account.gateway_and_own().find_map(read).transpose()?.unwrap_or_default();
    topics.retain(|topic| deletions.find(topic).is_some());
    if let Some(topic) = topics.first() {
        warn(format_args!(
            "clients have written {} without settings, such as '{topic}'; give all gateways --strict-topics",
            counted(topics.len() as u64, "deleted topic", "deleted topics")
        ));
    }
    Ok(())
}

/// The age that clients want for each topic.
type WantedAges<'a> = BTreeMap<&'a String, u64>;

/// Returns the topics that this account can't check.
fn warn_of_short_rules<'a>(
    acting: &Account,
    facts: Facts,
    wanted: WantedAges<'a>,
) -> Result<WantedAges<'a>, Error> {
    if wanted.is_empty() {
        return Ok(wanted);
    }
    let rules = unless_refused(read_rules(acting))?.unwrap_or_default();
    let mut unkept = Vec::new();
    let mut unchecked = WantedAges::new();
    for (topic, age_ns) in wanted {
        if Retention::new(facts, rules.effective_age_ns(topic)).keeps_for(age_ns) || is_repartition(topic) {
            continue;
        }
        // A limited certificate sees only the rules of the topics that it may read.
        if unless_refused(acting.ends.check_readable(topic))?.is_some() {
            unkept.push(topic.as_str());
        } else {
            unchecked.insert(topic, age_ns);
        }
    }
    if !unkept.is_empty() {
        warn(format_args!(
            "retention can delete records that clients want to keep, in {}: {}; use `tercet topic keep`",
            counted(unkept.len() as u64, "topic", "topics"),
            unkept[..unkept.len().min(NAMED_MAX)].join(", ")
        ));
    }
    Ok(unchecked)
}
