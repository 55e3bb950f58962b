//! DeleteTopics.
//!
//! No entry of the log can do all its steps. So the first step hides the records, and the last one removes the created topic. After a
//! failure in between, the same request finishes the others.

use std::time::Duration;

use super::lookup::Lookup;
use super::retention::stop_own_rule;
use super::{Answers, changed_meanwhile, unknown_topic};
use crate::client::Error;
use crate::kafka::gateway::account::Account;
use crate::kafka::gateway::deletions::Deletion;
use crate::kafka::gateway::ends::UPDATE_INTERVAL;
use crate::kafka::gateway::positions::GroupName;
use crate::kafka::gateway::{Gateway, producers};
use crate::kafka::wire::{Code, Refusal};

/// `accepted` is when the client's connection began.
pub fn delete<'r>(
    gateway: &Gateway,
    account: &Account,
    topics: &[&'r str],
    accepted: Duration,
) -> Vec<(&'r str, Result<(), Refusal>)> {
    // The client may have repeated its request at another gateway, and filled a new topic.
    let check_age = || match gateway.is_from_the_past(accepted) {
        true => Err(Error::NotReady { text: "this gateway has paused; try again".to_owned() }),
        false => Ok(()),
    };
    let mut answers = Answers::new("delete");
    let answer =
        |topic: &&'r str| (*topic, answers.answer(topic, || delete_one(gateway, account, topic, &check_age)));
    let results: Vec<_> = topics.iter().map(answer).collect();
    if results.iter().any(|(_, result)| result.is_ok()) {
        // After this time, the next fetch at any gateway updates its watermarks. The topics are deleted even if the wait fails.
        let _ = account.cluster.wait(&mut [], UPDATE_INTERVAL);
    }
    results
}

fn delete_one(
    gateway: &Gateway,
    account: &Account,
    topic: &str,
    check_age: &impl Fn() -> Result<(), Error>,
) -> Result<(), Refusal> {
    if !gateway.allows_delete {
        return Err(Code::TopicDeletionDisabled
            .because("this tercet kafka deletes no topics; start it with --allow-delete"));
    }
    account.check_administrator()?;
    let _changing = gateway.lock_topics()?;
    let lookup = Lookup::new(account, &[topic])?;
    let log_end = account.ends.watermarks().log_end;
    let created = lookup.find_created(topic)?;
    let exists = created.is_some() || lookup.exists(topic)? == Some(true);
    check_age()?;
    let deletion = match exists {
        true => Deletion::store(&account.cluster, topic, log_end)?,
        false => lookup.find_deletion(topic).ok_or_else(unknown_topic)?,
    };
    if exists {
        tracing::info!(
            "the topic '{topic}' is deleted, so Kafka clients get no record before offset {}",
            deletion.start
        );
    }
    delete_positions(account, topic, deletion, check_age)?;
    delete_producers(account, topic, check_age)?;
    stop_own_rule(account, topic, deletion, check_age)?;
    match created.and_then(|created| created.version) {
        Some(version) if !account.created.remove(topic, version)? => Err(changed_meanwhile()),
        _ if exists => Ok(()),
        _ => Err(unknown_topic()),
    }
}

/// The prefixes of the accounts that can have this producer or consumer: `kafka/`, or `CERTIFICATE/kafka/`.
fn find_prefixes(name: &str) -> impl Iterator<Item = &str> {
    let prefixes = name.match_indices('/').take(2).map(|(at, _)| &name[..=at]);
    prefixes.filter(|prefix| *prefix == "kafka/" || prefix.ends_with("/kafka/"))
}

fn delete_positions(
    account: &Account,
    topic: &str,
    deletion: Deletion,
    check_age: impl Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    for consumer in account.with_store(topic, |store| store.list(""))? {
        let name = &consumer.name;
        let find_partition = |prefix| GroupName::of_consumer(prefix, name)?.partition_of(name);
        let is_of_topic =
            find_prefixes(name).filter_map(find_partition).any(|partition| partition.topic == topic);
        if is_of_topic && consumer.position <= Some(deletion.offset) {
            check_age()?;
            account.with_store(topic, |store| store.delete(name))?;
        }
    }
    Ok(())
}

/// Afterwards each of them can begin at sequence 0, or continue.
fn delete_producers(
    account: &Account,
    topic: &str,
    check_age: impl Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    for producer in account.cluster.producers()? {
        let name = &producer.name;
        if producer.is_anonymous
            && find_prefixes(name).any(|prefix| producers::is_of_topic(prefix, name, topic))
        {
            check_age()?;
            match account.cluster.delete_producer(name) {
                Ok(_) | Err(Error::UnknownProducer { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}
