//! Where a subscription starts, and whether the node accepts it.
//!
//! The log's start alone can't decide that. The archive may have older events, and the deleted events may not match the filter. If
//! the archive's rules leave this open, the subscription is added unconfirmed, and the reader's search decides.
//!
//! *Unconfirmed* means that the client has not got the reply `subscribed` yet. This file only adds to the caller's subscriptions and
//! output buffer, and to a counter. Archive rules with the index zero mean that the cluster has never had rules.

use tercet_core::base::ids::{GroupId, LogIndex, Offset};
use tercet_core::base::net::Net;
use tercet_core::entry::{AttributeFilter, LogHistory, Passing, Stored, TopicFilter, explain_loss};
use tercet_core::protocol::client::{
    ServerMessage, Subscribe, SubscribeFrom, SubscribeMode, SubscriptionError, SubscriptionErrorCode,
};

use super::Delivery;
use super::subscription::Subscription;
use crate::agent::rings::archive_rules::CommittedRules;
use crate::stream::Cursor;

pub(super) const BAD_FILTER: &str = "invalid filter: use a topic, or a prefix that ends with '*'";
const BELOW_LOG_START: &str = "retention has removed the next events of this subscription";

impl<N: Net> Delivery<N> {
    /// Whether the subscription starts after a lost event. The error then goes to `out`.
    pub(super) fn refuse_lost_start(&mut self, request: Subscribe<'_>, out: &mut Vec<u8>) -> bool {
        let group = self.clients.greeter().group();
        let history = self.follow_history();
        let SubscribeFrom::Offset(start) = request.from else { return false };
        encode_loss(history, request.subscription, start, group).map(|frame| out.extend(frame)).is_some()
    }

    /// Returns the answer, unless the reader must search deleted events first. A message before that answer goes to `out`.
    pub(super) fn subscribe(
        &self,
        subscriptions: &mut Vec<Subscription>,
        request: Subscribe<'_>,
        may_read_all: bool,
        out: &mut Vec<u8>,
        now_ns: u64,
    ) -> Option<ServerMessage<'static>> {
        let Subscribe { subscription: id, from, credit_bytes, filter, mode } = request;
        let refuse = |code, text| {
            Some(ServerMessage::SubscriptionError(SubscriptionError { subscription: id, code, text }))
        };
        if subscriptions.iter().any(|known| known.id == id) {
            let text = "this connection already has a subscription with this number";
            return refuse(SubscriptionErrorCode::DuplicateSubscription, text);
        }
        if subscriptions.len() >= self.limits.subscriptions_limit {
            let text = "too many subscriptions on this connection; open another one";
            return refuse(SubscriptionErrorCode::TooManySubscriptions, text);
        }
        let Some(filter) = TopicFilter::parse_list(filter) else {
            return refuse(SubscriptionErrorCode::BadFilter, BAD_FILTER);
        };

        let target = self.target(now_ns);
        let rules = &self.rings.archive_rules;
        let asked_passing = match mode {
            SubscribeMode::Stored { passing } | SubscribeMode::Selected { passing, .. } => Some(passing),
            SubscribeMode::Complete | SubscribeMode::Keys { .. } => None,
        };
        let mut passing = asked_passing.unwrap_or(Passing::NONE);
        let mut start = match from {
            SubscribeFrom::Earliest => first_complete_offset(rules, &filter, Offset::ZERO, target.log_start),
            SubscribeFrom::Latest => target.last_offset.next(),
            SubscribeFrom::Offset(offset) => offset.max(Offset(1)),
        };
        let mut first_offset =
            first_complete_offset(rules, &filter, self.history.pass_jumps(start), target.log_start);
        if from == SubscribeFrom::Earliest && asked_passing.is_some() {
            let stored = describe_stored(rules, &filter, target.log_start);
            start = stored.first;
            first_offset = stored.first;
            passing = stored.passing;
            ServerMessage::Stored { subscription: id, stored: Box::new(stored) }.encode(target.group, out);
        }

        let first_needed = self.history.pass_jumps(start);
        let may_pass = || !rules.get().passable_span(&filter.to_string(), first_needed, passing).is_empty();
        // The reader then checks the topic lists, which can show that no deleted event matches.
        let is_deleted = first_needed < first_offset && !may_pass();
        self.counters.subscriptions.increment();
        let key_prefix = if let SubscribeMode::Keys { prefix } = mode { Some(prefix) } else { None };
        let attribute = match mode {
            SubscribeMode::Selected { name, values, is_excluding, .. } => {
                Some(AttributeFilter { name: name.into(), values: values.into(), is_excluding })
            }
            _ => None,
        };
        let wants_some = key_prefix.is_some() || attribute.is_some();
        let cursor = Cursor::new(start, filter)
            .with_key_prefix(key_prefix.unwrap_or_default())
            .with_attribute(attribute);
        let mut subscription = Subscription::new(id, cursor, credit_bytes.into(), now_ns);
        subscription.pass_jumps(&self.history);
        // Whole entries also contain the events of other topics and keys.
        subscription.gets_entries = may_read_all && !wants_some;
        subscription.passing = passing;
        subscription.is_watcher = key_prefix.is_some();
        let answer = if is_deleted { None } else { subscription.confirm(&target) };
        subscriptions.push(subscription);
        answer
    }
}

/// The frame with the error for a client that has seen events which are lost. `None`: it has seen none.
///
/// The error must precede the terms. From those, a client of release 0.6 would learn of the loss, but not where to continue.
pub(super) fn encode_loss(
    history: &LogHistory,
    subscription: u32,
    start: Offset,
    group: GroupId,
) -> Option<Vec<u8>> {
    let skipped = history.find_loss(start)?;
    let code = SubscriptionErrorCode::Lost { skipped };
    let error = SubscriptionError { subscription, code, text: &explain_loss(start, skipped) };
    let mut frame = Vec::new();
    ServerMessage::SubscriptionError(error).encode(group, &mut frame);
    Some(frame)
}

/// The first offset from this one on at which the archive or the log has all events of a filter.
pub(super) fn first_complete_offset(
    rules: &CommittedRules,
    filter: &TopicFilter,
    offset: Offset,
    log_start: Offset,
) -> Offset {
    if offset >= log_start || rules.index() == LogIndex::ZERO {
        return offset.max(log_start);
    }
    rules.get().find_start(&filter.to_string(), offset).min(log_start)
}

fn describe_stored(rules: &CommittedRules, filter: &TopicFilter, log_start: Offset) -> Stored {
    if rules.index() == LogIndex::ZERO {
        return Stored { first: log_start, ..Stored::default() };
    }
    rules.get().find_stored(&filter.to_string(), Offset::ZERO, log_start)
}

pub(super) const fn below_log_start(subscription: u32, first_offset: Offset) -> ServerMessage<'static> {
    let code = SubscriptionErrorCode::BelowLogStart { first_offset };
    ServerMessage::SubscriptionError(SubscriptionError { subscription, code, text: BELOW_LOG_START })
}
