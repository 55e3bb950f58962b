//! Metadata: which topics exist, with their partitions and their gateway.
//!
//! A program that gets 'it exists' never asks for compaction, and retention then deletes its state. One that gets too few partitions misses
//! records. So nothing here is guessed. A request can create the topics that it names, and so write to the cluster.

use std::time::Duration;

use tercet_client::Error;

use super::Answers;
use super::lookup::Lookup;
use crate::kafka::gateway::Gateway;
use crate::kafka::gateway::account::{Account, Needs, TIMEOUT};
use crate::kafka::gateway::created::{Created, is_changelog, is_lasting, is_state};
use crate::kafka::gateway::warnings::warn;
use crate::kafka::wire::response::{Layout, Metadata, TopicMetadata};
use crate::kafka::wire::{Code, Refusal};

/// A topic's name, and its number of partitions.
type Counted = (String, Result<i32, Refusal>);

/// Answers Metadata. `topics` is `None` for all topics. That list has no field for an error, so an error closes the connection.
pub fn metadata<'a>(
    gateway: &'a Gateway,
    account: &Account,
    topics: Option<&[&str]>,
    creates_topics: bool,
) -> Result<Metadata<'a>, Error> {
    let found = match topics {
        None => list_all(gateway, account)?,
        Some(topics) => check_names(gateway, account, topics, creates_topics),
    };
    let describe = |(name, count): Counted| {
        let layout = match count.map_err(|refusal| refusal.code) {
            Ok(partitions) => {
                account.note_partitions(&name, partitions);
                Ok(Layout { partitions, leader: Some(gateway.brokers.choose(&name).id) })
            }
            // Without its partitions, a group would rebalance to nothing.
            Err(Code::RequestTimedOut) => {
                let known = account.counts.get_last(&name).ok_or(Code::LeaderNotAvailable);
                known.map(|partitions| Layout { partitions, leader: None })
            }
            Err(code) => Err(code),
        };
        TopicMetadata { name, layout }
    };
    Ok(Metadata {
        topics: found.into_iter().map(describe).collect(),
        // The cluster's id doesn't change, so facts of any age will do.
        cluster_id: account.facts.get(Duration::MAX).map(|facts| facts.cluster_id.to_string()),
        // Any gateway can act as the controller. A fixed name makes all gateways choose the same.
        controller: gateway.brokers.choose("").id,
        // Tools name no topic and ask each listed gateway, so they get only the gateways that are up. Producers and readers get all
        // gateways, because some never return to a gateway that was left out.
        brokers: match topics {
            Some([_, ..]) => gateway.brokers.all.iter().collect(),
            _ => gateway.brokers.up().collect(),
        },
    })
}

fn list_all(gateway: &Gateway, account: &Account) -> Result<Vec<Counted>, Error> {
    let lookup = Lookup::new(account, &[])?;
    let (mut all, without_row) = match lookup.list_created() {
        Err(error @ Error::Refused { .. }) => {
            warn(format_args!("cannot list the created topics: {error}"));
            (Default::default(), if gateway.has_strict_topics { Err(error) } else { Ok(Created::default()) })
        }
        listed => (listed?, Ok(Created::default())),
    };
    for topic in lookup.list_written(|topic| all.contains_key(topic))? {
        all.entry(topic).or_insert_with(|| without_row.clone());
    }
    let count = |(topic, created): (String, Result<Created, Error>)| {
        (topic, created.map(|created| created.partitions).map_err(Refusal::from))
    };
    Ok(all.into_iter().map(count).collect())
}

/// Checks the topics of a request, and creates them if allowed. If that takes too long, later requests create the rest.
fn check_names(gateway: &Gateway, account: &Account, topics: &[&str], creates_topics: bool) -> Vec<Counted> {
    let deadline = account.cluster.now() + TIMEOUT;
    let mut answers = Answers::new("look up");
    let mut lookup = None;
    let mut count = |topic: &str| {
        if let Some(created) = gateway.read_created(account, topic)? {
            return Ok(created.partitions);
        }
        // Stream processors ask for compaction only when they create their state topics themselves. So a missing changelog must look
        // unknown, and Metadata creates no state topic.
        let creates = creates_topics && gateway.allows_publish && !is_state(topic);
        if creates && account.cluster.now() >= deadline {
            return Err(Code::RequestTimedOut.because("the request has too many new topics; repeat it"));
        }
        if creates && account.is_allowed(topic, Needs::Publish)? {
            return Ok(create_automatically(account, topic)?);
        }
        let lookup = lookup.get_or_insert_with(|| Lookup::new(account, topics)).clone()?;
        lookup.check_written(gateway, topic, is_changelog(topic) && !creates_topics).map(|()| 1)
    };
    topics.iter().map(|topic| ((*topic).to_owned(), answers.answer(topic, || count(topic)))).collect()
}

/// Creates a topic with one partition and no settings. Returns its number of partitions, because another request can be faster.
fn create_automatically(account: &Account, topic: &str) -> Result<i32, Error> {
    match account
        .with_rights(topic, Needs::Publish, |acting| acting.created.replace(topic, &Created::default()))
    {
        Ok(true) => Ok(1),
        Ok(false) => Ok(account.read_created(topic)?.unwrap_or_default().partitions),
        // Such a topic needs no row: it exists from its first record on.
        Err(error) if is_lasting(&error) => Ok(1),
        Err(error) => Err(error),
    }
}
