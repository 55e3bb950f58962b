//! DeleteTopics.
//!
//! A deletion has six steps. It erases the topic's events, deletes its producers, and stores the new start offset (`deletions.rs`). It
//! deletes the positions of groups with the gaps of the partitions. Then it stops the archive rule that a client has made (`rules.rs`),
//! and removes the topic's row (`created.rs`).
//!
//! No entry of the log can do all steps. The row stays until the last step, so a request that has failed can be repeated.

use tercet_client::{ConsumerStatus, Error};

use super::erased::{erase, find_rows};
use super::lookup::Lookup;
use super::rules::stop_own_rule;
use super::{Change, changed_meanwhile, unknown_topic};
use crate::kafka::gateway::account::Account;
use crate::kafka::gateway::deletions::Deletion;
use crate::kafka::gateway::ends::AGE_MAX;
use crate::kafka::gateway::gaps::Gaps;
use crate::kafka::gateway::positions::GroupName;
use crate::kafka::gateway::warnings::warn;
use crate::kafka::gateway::{Gateway, producers};
use crate::kafka::wire::response::TopicResult;
use crate::kafka::wire::{Code, Refusal};

impl Change<'_> {
    pub fn delete_topics<'r>(self, topics: &[&'r str]) -> Vec<TopicResult<'r>> {
        let Self { gateway, account, accepted, .. } = self;
        // If this process was suspended (`pauses.rs`), the client may have repeated its request at another gateway, and filled a new
        // topic. So the steps check for a pause before they delete.
        let check_age = || match gateway.predates_pause(accepted) {
            true => Err(Error::not_ready("this gateway has paused; try again".to_owned())),
            false => Ok(()),
        };
        let results =
            self.answer_each("delete", topics.iter().map(|topic| (*topic, *topic)), |topic, has_written| {
                delete_one(gateway, account, topic, &check_age, has_written)
            });
        let deleted =
            Vec::from_iter(results.iter().filter(|topic| topic.result.is_ok()).map(|topic| topic.name));
        if !deleted.is_empty()
            && let Err(error) = wait_for_gateways(account, &deleted)
        {
            warn(format_args!("cannot check that the deleted topics have no new records: {error}"));
        }
        results
    }
}

/// Waits until the caches of all gateways are too old to hide the deletions. Warns if producers have written to a topic meanwhile.
fn wait_for_gateways(account: &Account, deleted: &[&str]) -> Result<(), Error> {
    account.cluster.wait(&mut [], AGE_MAX)?;
    account.ends.update(deleted)?;
    for topic in deleted.iter().filter(|topic| account.ends.watermarks().has_counted_events(topic)) {
        warn(format_args!(
            "the deleted topic '{topic}' has new records, so it exists again, without its settings; stop its producers, and delete it again"
        ));
    }
    Ok(())
}

fn delete_one(
    gateway: &Gateway,
    account: &Account,
    topic: &str,
    check_age: &impl Fn() -> Result<(), Error>,
    has_written: &mut bool,
) -> Result<(), Refusal> {
    if !gateway.allows_delete {
        return Err(Code::TopicDeletionDisabled
            .because("this tercet kafka deletes no topics; start it with --allow-delete"));
    }
    account.check_administrator()?;
    let _changing = gateway.lock_topics()?;
    let lookup = Lookup::new(account, &[topic])?;
    let created = account.read_created(topic)?;
    if created.is_none()
        && list_positions(account, topic)?.is_empty()
        && lookup.has_events(topic)? != Some(true)
    {
        return if *has_written { Ok(()) } else { Err(unknown_topic()) };
    }
    if let Some(reason) = find_rows(&account.cluster.tables()?, topic) {
        return Err(Code::PolicyViolation.because(reason));
    }
    let mut erase_all = || {
        let start = account.cluster.last_offset()?.unwrap_or(0) + 1;
        check_age()?;
        *has_written = true;
        erase(&account.cluster, topic, start).map(|()| start)
    };
    // The nodes can refuse an erasure, so one comes before all other changes.
    let mut start = erase_all().map_err(|error| match error {
        Error::NeedsUpgrade { text, .. } => Code::PolicyViolation.because(text),
        error => error.into(),
    })?;
    // Clients of deleted producers send their open batches again. The first copies must be before `start`.
    if delete_producers(account, topic, check_age)? {
        start = erase_all()?;
    }
    let deletion = Deletion::store(&account.cluster, topic, start)?;
    assert!(deletion.start >= start, "a deletion hides all records from before its request");
    tracing::info!("the topic '{topic}' is deleted, so its events before offset {start} are erased");
    // A position beyond the deletion's row belongs to a new topic with the same name, and stays.
    for consumer in list_positions(account, topic)?.iter().filter(|it| it.position <= Some(deletion.offset)) {
        check_age()?;
        account.with_store(topic, |store| store.delete(&consumer.name))?;
    }
    Gaps::delete(&account.cluster, topic)?;
    stop_own_rule(account, topic, deletion, check_age)?;
    match created.and_then(|created| created.version) {
        Some(version) if !account.created.remove(topic, version)? => Err(changed_meanwhile()),
        _ => Ok(()),
    }
}

/// The prefixes of the accounts that can have this producer or consumer: `kafka/`, or `CERTIFICATE/kafka/`.
fn account_prefixes(name: &str) -> impl Iterator<Item = &str> {
    let prefixes = name.match_indices('/').take(2).map(|(at, _)| &name[..=at]);
    prefixes.filter(|prefix| *prefix == "kafka/" || prefix.ends_with("/kafka/"))
}

/// The consumers of all groups at this topic, of all logins.
fn list_positions(account: &Account, topic: &str) -> Result<Vec<ConsumerStatus>, Error> {
    let mut consumers = account.with_store(topic, |store| store.list(""))?;
    consumers.retain(|ConsumerStatus { name, .. }| {
        let find_partition = |prefix| GroupName::of_consumer(prefix, name)?.partition_of(name);
        account_prefixes(name).filter_map(find_partition).any(|partition| partition.topic == topic)
    });
    Ok(consumers)
}

/// Deletes the topic's idempotent producers. Afterwards each client can begin at sequence 0, or continue. Returns whether there were any.
fn delete_producers(
    account: &Account,
    topic: &str,
    check_age: impl Fn() -> Result<(), Error>,
) -> Result<bool, Error> {
    let mut has_found = false;
    for producer in account.cluster.producers()? {
        let name = &producer.name;
        // Gateways open their producers with the flag `is_anonymous`, although these producers have names.
        if producer.is_anonymous
            && account_prefixes(name).any(|prefix| producers::is_of_topic(prefix, name, topic))
        {
            check_age()?;
            has_found = true;
            match account.cluster.delete_producer(name) {
                Ok(_) | Err(Error::UnknownProducer { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(has_found)
}
