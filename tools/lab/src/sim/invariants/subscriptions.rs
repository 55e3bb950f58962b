//! A subscription gets every matching event once, in order and without a gap, up to the position that the node
//! reports as complete. One that passes missing events gets those that the rules kept when it began.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use super::archive::is_erased;
use super::{End, Invariant};
use crate::sim::workload::{SubscriptionStart, parse_filter};
use tercet::base::ids::Offset;
use tercet::entry::{ArchiveRules, EntryKind, KEY_ATTRIBUTE, Passing};
use tercet::protocol::client::SubscribeFrom;

/// The events of one subscription.
struct Subscription {
    filter: &'static str,
    key: Option<&'static str>,
    start: Offset,
    passing: Passing,
    /// The node has reported that all matching events up to this offset were sent.
    through: Offset,
    got: Vec<Offset>,
}

impl Subscription {
    /// Whether it had to get this matching event. `all_rules` are those of the whole log.
    fn needs(&self, offset: Offset, topic: &str, all_rules: &[Arc<ArchiveRules>]) -> bool {
        let was_kept = || {
            let rules = all_rules.iter().find(|rules| rules.index == self.passing.rules_index);
            rules.is_some_and(|it| {
                it.rules.iter().any(|rule| rule.matches(topic) && rule.keeping.first_offset <= offset)
            })
        };
        // The files of the log can still have a deleted event.
        offset >= self.passing.before || self.got.binary_search(&offset).is_ok() || was_kept()
    }
}

#[derive(Default)]
pub(super) struct Subscriptions {
    subscriptions: BTreeMap<u64, Subscription>,
}

impl Subscriptions {
    fn subscription(&mut self, subscription_id: u64) -> Result<&mut Subscription, String> {
        self.subscriptions
            .get_mut(&subscription_id)
            .ok_or_else(|| format!("event for subscription {subscription_id:x}, which has not begun"))
    }
}

impl Invariant for Subscriptions {
    fn name(&self) -> &'static str {
        "subscriptions get every event"
    }

    fn check_subscription_start(&mut self, beginning: &SubscriptionStart) -> Result<(), String> {
        let SubscriptionStart { subscription_id, from, filter, key, start, last_offset, received, passing } =
            *beginning;
        let is_right = match from {
            SubscribeFrom::Latest => start == last_offset.next() && start > received,
            SubscribeFrom::Earliest => start >= Offset(1) && start <= last_offset.next(),
            SubscribeFrom::Offset(offset) => start == offset,
        };
        if !is_right {
            return Err(format!(
                "a subscription from {from:?} began at {start}; the log ends at {last_offset}, and the client had received {received}"
            ));
        }
        self.subscriptions.insert(
            subscription_id,
            Subscription { filter, key, start, passing, through: start.prev(), got: Vec::new() },
        );
        Ok(())
    }

    fn check_subscription_event(&mut self, subscription_id: u64, offset: Offset) -> Result<(), String> {
        let subscription = self.subscription(subscription_id)?;
        if offset <= subscription.through {
            return Err(format!(
                "offset {offset} arrived after the node had reported everything up to {} as sent",
                subscription.through
            ));
        }
        if subscription.got.last().is_some_and(|last| *last >= offset) {
            return Err(format!("offset {offset} arrived twice or out of order"));
        }
        subscription.got.push(offset);
        Ok(())
    }

    fn note_subscription_progress(&mut self, subscription_id: u64, offset: Offset) -> Result<(), String> {
        let subscription = self.subscription(subscription_id)?;
        subscription.through = subscription.through.max(offset);
        Ok(())
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let mut wanted: BTreeMap<_, Vec<(Offset, &str)>> = BTreeMap::new();
        for subscription in self.subscriptions.values() {
            wanted.entry((subscription.filter, subscription.key)).or_default();
        }
        // Readers may get an erased event until each node knows the erasure.
        let configurations = end.log().iter().filter(|entry| entry.header().kind == EntryKind::Configuration);
        let rules = configurations.filter_map(|entry| entry.view().configuration().ok()).map(|it| it.archive);
        let all_rules: Vec<_> = rules.collect();
        let erasures =
            Vec::from_iter(all_rules.iter().flat_map(|rules| rules.erasures.clone()).collect::<HashSet<_>>());
        let events =
            end.log().iter().filter(|_| !erasures.is_empty()).filter_map(|entry| entry.events().ok());
        let mut erased = BTreeSet::new();
        for events in events {
            erased.extend(events.iter().filter(|(at, it)| is_erased(&erasures, it, *at)).map(|(at, _)| at));
        }
        self.subscriptions.values_mut().for_each(|it| it.got.retain(|offset| !erased.contains(offset)));
        for ((text, key), offsets) in &mut wanted {
            let filter = parse_filter(text);
            for entry in end.log() {
                let Ok(events) = entry.events() else { continue };
                offsets.extend(
                    events
                        .iter()
                        .filter(|(_, event)| filter.selects(event.topic))
                        .filter(|(_, event)| {
                            key.is_none_or(|key| event.attributes.get(KEY_ATTRIBUTE) == Some(key.as_bytes()))
                        })
                        .map(|(offset, event)| (offset, event.topic)),
                );
            }
            offsets.retain(|(offset, _)| !erased.contains(offset));
        }
        for (number, subscription) in &self.subscriptions {
            let offsets = &wanted[&(subscription.filter, subscription.key)];
            let first = offsets.partition_point(|(offset, _)| *offset < subscription.start);
            let end = offsets.partition_point(|(offset, _)| *offset <= subscription.through).max(first);
            let needed = offsets[first..end]
                .iter()
                .filter(|(offset, topic)| subscription.needs(*offset, topic, &all_rules));
            let due: Vec<_> = needed.map(|(offset, _)| *offset).collect();
            if due != subscription.got {
                let place = due.iter().zip(&subscription.got).take_while(|(due, got)| due == got).count();
                return Err(format!(
                    "subscription {number:x} to '{}' from {}: the node reported everything up to {} as sent, but {:?} arrived where {:?} was expected",
                    subscription.filter,
                    subscription.start,
                    subscription.through,
                    subscription.got.get(place),
                    due.get(place)
                ));
            }
        }
        Ok(())
    }
}
