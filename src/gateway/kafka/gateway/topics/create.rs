//! CreateTopics and CreatePartitions.
//!
//! The log needs no creation of a topic, but Kafka programs list their topics, and rely on their settings and partitions. So a creation adds
//! a rule of the archive for the wanted retention (`rules.rs`), and then writes a row to the table of topics (`created.rs`).

use super::lookup::Lookup;
use super::retention::Retention;
use super::rules::Keep;
use super::{Change, changed_meanwhile, settings};
use crate::kafka::gateway::account::Needs;
use crate::kafka::gateway::created::{Created, TopicSettings};
use crate::kafka::gateway::gaps;
use crate::kafka::wire::response::TopicResult;
use crate::kafka::wire::{Code, NewCount, NewTopic, PARTITIONS_MAX, Refusal};

/// Kafka's number for the broker's default.
const DEFAULT: i32 = -1;

impl Change<'_> {
    pub fn create_topics<'r>(self, topics: &[NewTopic<'r>]) -> Vec<TopicResult<'r>> {
        let named = topics.iter().map(|new| (new.name, new));
        self.answer_each("create", named, |new, has_written| self.create_topic(new, has_written))
    }

    pub fn create_partitions<'r>(self, counts: &[NewCount<'r>]) -> Vec<TopicResult<'r>> {
        let named = counts.iter().map(|count| (count.topic, *count));
        self.answer_each("add partitions to", named, |count, has_written| {
            self.raise_count(*count, has_written)
        })
    }

    fn create_topic(self, new: &NewTopic<'_>, has_written: &mut bool) -> Result<(), Refusal> {
        let Self { gateway, account, only_validates, .. } = self;
        let topic = new.name;
        let settings: TopicSettings =
            new.configs.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        let partitions = if new.partitions == DEFAULT { 1 } else { new.partitions };
        let exists = || Code::TopicAlreadyExists.because("the topic exists already");
        self.check_may_publish(topic)?;
        let _changing = gateway.lock_topics()?;
        match account.read_created(topic)? {
            Some(old) if *has_written && old.partitions == partitions && old.settings == settings => {
                return Ok(());
            }
            Some(_) => return Err(exists()),
            None if Lookup::new(account, &[topic])?.has_events(topic)? == Some(true) => return Err(exists()),
            None => {}
        }

        if new.replicas < 1 && i32::from(new.replicas) != DEFAULT {
            return Err(
                Code::InvalidReplicationFactor.because("bad replication factor; use at least 1, or -1")
            );
        }
        self.check_count(partitions)?;
        // The rule comes before the row. Otherwise a crash between them would leave a topic that exists, and never gets its rule.
        if !settings.is_empty() {
            let retention = Retention::read(account, topic)?;
            settings::check(&TopicSettings::new(), &settings, retention.bytes())?;
            Keep { topic, settings: &settings, is_creation: true, only_validates }
                .apply(gateway, account, retention)?;
        }
        let is_written = self.write(topic, &Created::new(settings, partitions), has_written)?;
        is_written.ok_or_else(exists)
    }

    fn raise_count(
        self,
        NewCount { topic, partitions }: NewCount<'_>,
        has_written: &mut bool,
    ) -> Result<(), Refusal> {
        self.check_may_publish(topic)?;
        let _changing = self.gateway.lock_topics()?;
        let old = self.gateway.read_existing(self.account, topic)?;
        if *has_written && partitions == old.partitions {
            return Ok(());
        }
        if partitions <= old.partitions {
            let text = format!("the topic has {} partitions already; ask for more", old.partitions);
            return Err(Code::InvalidPartitions.because(text));
        }
        self.check_count(partitions)?;
        self.write(topic, &old.raised_to(partitions), has_written)?.ok_or_else(changed_meanwhile)
    }

    fn check_may_publish(self, topic: &str) -> Result<(), Refusal> {
        if !self.gateway.allows_publish {
            return Err(Refusal::of_read_only());
        }
        if !self.account.is_allowed(topic, Needs::Publish)? {
            return Err(Code::TopicAuthorizationFailed
                .because("this login may not publish it; change the clients file of the nodes"));
        }
        Ok(())
    }

    fn check_count(self, partitions: i32) -> Result<(), Refusal> {
        match partitions {
            1 => Ok(()),
            2..=PARTITIONS_MAX if self.gateway.has_strict_topics => {
                gaps::check_may_store(self.account).and_then(|()| self.gateway.brokers.check_partitions())
            }
            // Clients would see the topic with one partition before its creation, and begin with that.
            2..=PARTITIONS_MAX => Err(Code::PolicyViolation.because(
                "partitions need strict topics; start this tercet kafka without --strict-topics=false",
            )),
            _ => Err(Code::InvalidPartitions
                .because(format!("bad number of partitions; use 1 to {PARTITIONS_MAX}"))),
        }
    }

    /// False: the row has another version.
    fn write(self, topic: &str, row: &Created, has_written: &mut bool) -> Result<bool, Refusal> {
        if self.only_validates {
            return Ok(true);
        }
        *has_written = true;
        Ok(self.account.with_rights(topic, Needs::Publish, |acting| acting.created.replace(topic, row))?)
    }
}
