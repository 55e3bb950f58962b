//! The committed offsets of a group are the positions of the consumers `kafka/GROUP/TOPIC`.
//!
//! If a group is at the end of a topic, its position moves on with the log. Otherwise a quiet topic would hold retention back.

use std::collections::HashMap;
use std::fmt::Write;

use super::account::Account;
use crate::client::{OpenedConsumer, PositionChange, PositionStore};
use crate::kafka::{Code, is_valid_topic};
use crate::{ConsumerStatus, Error};

/// Longest name of a consumer.
const NAME_BYTES_MAX: usize = 243;

/// Logins with different certificates have different groups.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct GroupName {
    id: String,
    /// The beginning of the names of its consumers.
    prefix: String,
}

impl GroupName {
    pub fn new(account_prefix: &str, id: &str) -> Result<Self, Code> {
        let mut prefix = account_prefix.to_owned();
        for character in id.chars() {
            if character.is_whitespace() || character.is_control() || matches!(character, '*' | '%') {
                for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                    let _ = write!(prefix, "%{byte:02X}");
                }
            } else {
                prefix.push(character);
            }
        }
        prefix.push('/');
        let is_valid = !id.is_empty() && prefix.len() < NAME_BYTES_MAX;
        is_valid.then(|| Self { id: id.to_owned(), prefix }).ok_or(Code::InvalidGroupId)
    }

    /// The group to which a consumer belongs.
    pub fn of_consumer(account_prefix: &str, consumer: &str) -> Option<Self> {
        let (escaped, _) = consumer.strip_prefix(account_prefix)?.rsplit_once('/')?;
        let mut parts = escaped.split('%');
        let mut id = parts.next()?.as_bytes().to_vec();
        for part in parts {
            let (digits, rest) = part.split_at_checked(2)?;
            id.push(u8::from_str_radix(digits, 16).ok()?);
            id.extend_from_slice(rest.as_bytes());
        }
        Self::new(account_prefix, str::from_utf8(&id).ok()?)
            .ok()
            .filter(|name| name.topic_of(consumer).is_some())
    }

    /// As the clients write it.
    pub fn id(&self) -> &str {
        &self.id
    }

    pub fn belongs_to(&self, account: &Account) -> bool {
        Self::new(&account.prefix, &self.id).as_ref() == Ok(self)
    }

    pub fn consumer(&self, topic: &str) -> Result<String, Code> {
        Some(format!("{}{topic}", self.prefix))
            .filter(|name| name.len() <= NAME_BYTES_MAX)
            .ok_or(Code::InvalidGroupId)
    }

    fn topic_of<'a>(&self, consumer: &'a str) -> Option<&'a str> {
        consumer.strip_prefix(&self.prefix).filter(|topic| is_valid_topic(topic))
    }

    /// Its consumers, by topic.
    pub fn list(&self, store: &mut PositionStore) -> Result<HashMap<String, ConsumerStatus>, Error> {
        let all = store.list(&self.prefix)?.into_iter();
        Ok(all.filter_map(|consumer| Some((self.topic_of(&consumer.name)?.to_owned(), consumer))).collect())
    }
}

#[derive(Clone, Copy)]
struct Stored {
    consumer: OpenedConsumer,
    /// The topic has no event from this offset up to the position.
    committed: u64,
}

/// The consumers of a group that this gateway has opened, by topic. Each call returns false if another program has opened, reset or
/// deleted one of them.
#[derive(Default)]
pub struct Positions(HashMap<String, Stored>);

impl Positions {
    pub fn topics(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Whether `status` shows no change by another program.
    pub fn is_current(&self, topic: &str, status: Option<&ConsumerStatus>) -> bool {
        self.0.get(topic).is_none_or(|stored| status.is_some_and(|status| stored.consumer.is_current(status)))
    }

    /// Notes where the members continue, and returns it.
    pub fn hand_out(&mut self, topic: &str, topic_end: u64) -> Option<u64> {
        let stored = self.0.get_mut(topic).filter(|stored| stored.consumer.position() > 0)?;
        let offset = stored.consumer.position().min(topic_end);
        stored.committed = stored.committed.min(offset);
        Some(offset)
    }

    /// Opens those that are not open yet. From then on, a commit notices a reset by another program.
    pub fn open(
        &mut self,
        store: &mut PositionStore,
        name: &GroupName,
        topics: &[&str],
    ) -> Result<bool, Error> {
        let open = |topic: &str| PositionChange::Open {
            name: format!("{}{topic}", name.prefix),
            filter: topic.to_owned(),
        };
        let new = topics.iter().filter(|topic| !self.0.contains_key(**topic));
        let changes = new.map(|topic| (*topic, open(topic), None)).collect();
        self.apply(store, changes)
    }

    /// `skip_quiet` says how far a topic has no event from an offset on.
    pub fn commit(
        &mut self,
        store: &mut PositionStore,
        name: &GroupName,
        offsets: &HashMap<&str, u64>,
        skip_quiet: impl Fn(&str, u64) -> Option<u64>,
    ) -> Result<bool, Error> {
        if !self.open(store, name, &offsets.keys().copied().collect::<Vec<_>>())? {
            return Ok(false);
        }
        let (mut advances, mut resets) = (Vec::new(), Vec::new());
        for (&topic, &offset) in offsets {
            let Stored { consumer, committed } = self.0[topic];
            let to = skip_quiet(topic, offset).unwrap_or(offset);
            let is_reset = to < consumer.position() && offset < committed;
            // A reset alone would not notice that of an operator.
            let advance = PositionChange::Advance(consumer, to.max(consumer.position()));
            advances.push((topic, advance, Some(if is_reset { committed } else { offset })));
            if is_reset {
                resets.push((
                    topic,
                    PositionChange::Reset { name: format!("{}{topic}", name.prefix), to },
                    Some(offset),
                ));
            }
        }
        Ok(self.apply(store, advances)? && self.apply(store, resets)?)
    }

    /// Moves on the positions that are at the end of their topics.
    pub fn advance_quiet(
        &mut self,
        store: &mut PositionStore,
        name: &GroupName,
        skip_quiet: impl Fn(&str, u64) -> Option<u64>,
    ) -> Result<bool, Error> {
        // Idle members don't commit, so nothing else would notice a reset.
        let (all, listed) = (self.0.clone(), name.list(store)?);
        if !all.keys().all(|topic| self.is_current(topic, listed.get(topic))) {
            return Ok(false);
        }
        let advances = all.iter().filter_map(|(topic, &Stored { consumer, committed })| {
            let position = Some(consumer.position()).filter(|position| *position > 0)?;
            let to = skip_quiet(topic, position).filter(|to| *to > position)?;
            Some((topic.as_str(), PositionChange::Advance(consumer, to), Some(committed)))
        });
        self.apply(store, advances.collect())
    }

    pub fn delete(&mut self, store: &mut PositionStore, name: &GroupName, topic: &str) -> Result<(), Error> {
        self.0.remove(topic);
        store.delete(&format!("{}{topic}", name.prefix))
    }

    /// Each change has its topic, and what is committed afterwards. `None`: the position.
    fn apply(
        &mut self,
        store: &mut PositionStore,
        all: Vec<(&str, PositionChange, Option<u64>)>,
    ) -> Result<bool, Error> {
        let results = store.change(&all.iter().map(|(_, change, _)| change.clone()).collect::<Vec<_>>())?;
        for ((topic, _, committed), result) in all.into_iter().zip(results) {
            let Some(consumer) = result else { return Ok(false) };
            self.0.insert(
                topic.to_owned(),
                Stored { consumer, committed: committed.unwrap_or(consumer.position()) },
            );
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::{Code, GroupName};
    use crate::entry::validate_topic;

    #[test]
    fn any_group_has_a_valid_consumer() {
        for id in ["mailer", "a b", "a/b", "100%", "%20", "a*7", "ü\u{a0}\n"] {
            let name = GroupName::new("kafka/", id).unwrap();
            let consumer = name.consumer("orders").unwrap();
            assert_eq!(validate_topic(&consumer), Ok(()), "{consumer}");
            assert_eq!(GroupName::of_consumer("kafka/", &consumer), Some(name));
        }
        assert_eq!(GroupName::new("kafka/", "a b").unwrap().consumer("t").unwrap(), "kafka/a%20b/t");
    }

    #[test]
    fn other_consumers_belong_to_no_group() {
        for consumer in
            ["mailer", "kafka/a", "kafka//t", "kafka/%4/t", "kafka/%41/t", "kafka/a/t*1", "b/kafka/a/t"]
        {
            assert_eq!(GroupName::of_consumer("kafka/", consumer), None, "{consumer}");
        }
        assert_eq!(GroupName::new("kafka/", "a").unwrap().topic_of("kafka/a/b/t"), None);
    }

    #[test]
    fn long_names_are_refused() {
        assert_eq!(GroupName::new("kafka/", &" ".repeat(100)), Err(Code::InvalidGroupId));
        assert_eq!(
            GroupName::new("kafka/", "a").unwrap().consumer(&"t".repeat(249)),
            Err(Code::InvalidGroupId)
        );
    }
}
