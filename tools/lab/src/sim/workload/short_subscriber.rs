//! A client of one node with short subscriptions of all kinds on one connection. It often disconnects while the node
//! still reads its log for one of them, and then comes back with others.

use std::sync::Arc;

use super::link::Link;
use super::publisher::KEYS;
use super::{Delivered, Fact, SubscriptionStart, TopicsCounted, event_hash, hash_topics, parse_filter};
use crate::sim::net::SimNet;
use crate::sim::node::client_address;
use crate::sim::report::Violation;
use tercet::archive::{Archived, visit_runs};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{NodeId, Offset};
use tercet::base::prng::Prng;
use tercet::entry::{AttributeFilter, EntryView, KEY_ATTRIBUTE, LogHistory, Passing, TopicRow};
use tercet::protocol::client::{
    ClientHelloReply, ClientMessage, Entries, Events, Purpose, ServerMessage, Subscribe, SubscribeFrom,
    SubscribeMode, SubscriptionError, SubscriptionErrorCode,
};

const CREDIT_BYTES_MAX: u64 = 48 << 10;
/// Every connection uses the same numbers, so that late replies for an earlier subscription are noticed.
const FIRST_NUMBER: u32 = 7;
const SUBSCRIPTIONS_MAX: u64 = 4;
const FILTERS: [&str; 9] = ["", "quakes", "flights", "t/*", "t/a", "q*", "t/rare", "unused", "q* t/rare"];

enum Step {
    Continue,
    Subscribe,
    Leave,
    Fail(String),
}

struct ShortSubscription {
    number: u32,
    subscription_id: u64,
    from: SubscribeFrom,
    filter: &'static str,
    key: Option<&'static str>,
    credit_bytes: u32,
    /// Credit that is used and not yet returned to the node.
    used_bytes: u32,
    /// The last offset that this connection had received when it sent the request.
    received: Offset,
    /// Zero until the subscription has begun.
    start: Offset,
    /// All matching events before this offset have arrived.
    next_offset: Offset,
}

pub struct ShortSubscriber {
    node: NodeId,
    net: SimNet,
    prng: Prng,
    link: Option<Link>,
    subscriptions: Vec<ShortSubscription>,
    subscribed: u64,
    /// The last offset that this connection has received.
    received: Offset,
    last_received: Offset,
    /// The newest one that any node has committed.
    pub history: Arc<LogHistory>,
    deadline_ns: u64,
    /// Most subscriptions from an offset want one key.
    reads_by_key: bool,
}

impl ShortSubscriber {
    #[must_use]
    pub fn new(node: NodeId, net: SimNet, prng: Prng) -> Self {
        Self {
            node,
            net,
            prng,
            link: None,
            subscriptions: Vec::new(),
            subscribed: 0,
            received: Offset::ZERO,
            last_received: Offset::ZERO,
            history: Arc::default(),
            deadline_ns: 200 * NS_PER_MS,
            reads_by_key: false,
        }
    }

    #[must_use]
    pub fn with_keys(self, reads_by_key: bool) -> Self {
        Self { reads_by_key, ..self }
    }

    #[must_use]
    pub const fn next_due_ns(&self) -> u64 {
        self.deadline_ns
    }

    /// Handles received events, and connects or disconnects if that is due.
    ///
    /// # Errors
    /// The node sent an invalid message or entry, or one that doesn't fit the request.
    pub fn turn(&mut self, now_ns: u64, facts: &mut Vec<Fact>) -> Result<(), Violation> {
        let is_due = now_ns >= self.deadline_ns;
        if self.link.is_none() {
            if is_due {
                self.come(now_ns);
            }
            return Ok(());
        }
        let mut leave = !self.link.as_mut().is_some_and(Link::pump);
        while let Some(mut link) = self.link.take() {
            let step = link.next(|message| self.take(&message, facts));
            self.link = Some(link);
            match step {
                Ok(Some(Step::Continue)) => {}
                Ok(Some(Step::Subscribe)) => {
                    for _ in 0..self.prng.between(1, 3) {
                        self.subscribe();
                    }
                    if self.prng.chance(200_000) {
                        self.ask_for_topics();
                    }
                }
                Ok(Some(Step::Leave)) => leave = true,
                Ok(Some(Step::Fail(what))) | Err(what) => {
                    return Err(Violation::new("nodes send valid messages", what));
                }
                Ok(None) => break,
            }
        }
        if leave || is_due {
            self.link = None;
            self.deadline_ns = now_ns + self.prng.below(3) * self.prng.below(20 * NS_PER_MS);
            return Ok(());
        }
        // This connection has received events, so a subscription from `Latest` must begin after them.
        if self.received > Offset::ZERO && self.prng.chance(20_000) {
            self.subscribe();
        }
        self.return_credit();
        if let Some(link) = &mut self.link {
            link.pump();
        }
        Ok(())
    }

    fn come(&mut self, now_ns: u64) {
        self.subscriptions.clear();
        self.received = Offset::ZERO;
        self.link = Link::dial(&mut self.net, client_address(self.node), Purpose::Subscriber);
        let most_ns = [20, 100, 600][self.prng.below(3) as usize] * NS_PER_MS;
        self.deadline_ns = now_ns + self.prng.between(NS_PER_MS, most_ns);
    }

    /// The offset of an event, or one shortly after the log's end, or one at the start of a jump.
    fn choose_offset(&mut self) -> Offset {
        const MARGIN: u64 = 20;
        let jumps = &self.history.jumps;
        let part = if jumps.is_empty() { 0 } else { self.prng.below(jumps.len() as u64 + 1) as usize };
        let first = part.checked_sub(1).map_or(Offset(1), |earlier| jumps[earlier].next);
        let last = jumps.get(part).map_or(self.last_received, |jump| jump.first.min(self.last_received));
        first.plus(self.prng.below(last.next().since(first) + MARGIN))
    }

    fn subscribe(&mut self) {
        if self.subscriptions.len() as u64 >= SUBSCRIPTIONS_MAX {
            return;
        }
        let from = match self.prng.below(4) {
            0 => SubscribeFrom::Latest,
            1 => SubscribeFrom::Earliest,
            _ => SubscribeFrom::Offset(self.choose_offset()),
        };
        // Numbers of ended subscriptions are used again.
        let free =
            |number: &u32| self.subscriptions.iter().all(|subscription| subscription.number != *number);
        let number = (FIRST_NUMBER..).find(free).unwrap_or(FIRST_NUMBER);
        self.subscribed += 1;
        let has_key = self.reads_by_key && from != SubscribeFrom::Earliest && self.prng.chance(800_000);
        let key = has_key.then(|| KEYS[self.prng.below(KEYS.len() as u64) as usize]);
        let attribute =
            key.map(|key| AttributeFilter::new(KEY_ATTRIBUTE, [key.as_bytes()].into_iter(), false));
        let subscription = ShortSubscription {
            key,
            number,
            subscription_id: (u64::from(self.node.0) << 40) | self.subscribed,
            from,
            filter: FILTERS[self.prng.below(FILTERS.len() as u64) as usize],
            credit_bytes: self.prng.between(1 << 10, CREDIT_BYTES_MAX) as u32,
            used_bytes: 0,
            received: self.received,
            start: Offset::ZERO,
            next_offset: Offset::ZERO,
        };
        let request = Subscribe {
            mode: attribute.as_ref().map_or(
                SubscribeMode::Complete,
                |AttributeFilter { name, values, .. }| SubscribeMode::Selected {
                    passing: Passing::NONE,
                    name,
                    values,
                    is_excluding: false,
                },
            ),
            subscription: number,
            from,
            credit_bytes: subscription.credit_bytes,
            filter: subscription.filter,
        };
        if let Some(link) = &mut self.link {
            link.send(&ClientMessage::Subscribe(request));
        }
        self.subscriptions.push(subscription);
    }

    /// The request's id contains the filter, and whether it begins at the log's start.
    fn ask_for_topics(&mut self) {
        let request_id = self.prng.below(2 * FILTERS.len() as u64);
        let offset = Offset(request_id % 2 * self.choose_offset().min(self.last_received.next()).0);
        let filter = FILTERS[request_id as usize / 2];
        self.link
            .iter_mut()
            .for_each(|link| link.send(&ClientMessage::Topics { request_id, offset, filter }));
    }

    fn return_credit(&mut self) {
        let Some(link) = &mut self.link else { return };
        for subscription in &mut self.subscriptions {
            if subscription.used_bytes > subscription.credit_bytes / 2 {
                let bytes = std::mem::take(&mut subscription.used_bytes);
                link.send(&ClientMessage::SubscribeCredit { subscription: subscription.number, bytes });
            }
        }
    }

    fn take(&mut self, message: &ServerMessage<'_>, facts: &mut Vec<Fact>) -> Step {
        let taken = match message {
            ServerMessage::HelloReply(ClientHelloReply::Accept(_)) => return Step::Subscribe,
            ServerMessage::HelloReply(ClientHelloReply::Refuse { .. }) | ServerMessage::Goodbye { .. } => {
                return Step::Leave;
            }
            ServerMessage::SubscriptionError(error) => self.ended(error),
            ServerMessage::Subscribed { subscription, start_offset, last_offset, .. } => {
                self.began(*subscription, *start_offset, *last_offset, facts)
            }
            ServerMessage::TopicRows { request_id, first_offset: first, next_offset: next, bytes } => {
                TopicRow::parse_all(bytes).map_err(|error| error.to_string()).map(|rows| {
                    let filter = FILTERS[*request_id as usize / 2];
                    let first = *first;
                    let next = *next;
                    let events = rows.iter().map(|(_, row)| row.events).sum();
                    let hash = (request_id % 2 == 0).then(|| hash_topics(rows.into_iter()));
                    facts.push(Fact::TopicsCounted(TopicsCounted { filter, first, next, events, hash }));
                })
            }
            ServerMessage::Entries(entries) => self.take_entries(entries, facts),
            ServerMessage::Events(events) => self.take_archived(events, facts),
            ServerMessage::Progress { subscription, last_offset, .. } => {
                self.subscription(*subscription).map(|subscription| {
                    subscription.next_offset = subscription.next_offset.max(last_offset.next());
                    facts.push(Fact::SubscriptionProgress {
                        subscription_id: subscription.subscription_id,
                        offset: *last_offset,
                    });
                })
            }
            _ => Ok(()),
        };
        taken.map_or_else(Step::Fail, |()| Step::Continue)
    }

    fn subscription(&mut self, number: u32) -> Result<&mut ShortSubscription, String> {
        let found = self.subscriptions.iter_mut().find(|subscription| subscription.number == number);
        found.ok_or_else(|| {
            format!("node {} sent a message for subscription {number}, which is not open", self.node)
        })
    }

    fn ended(&mut self, error: &SubscriptionError<'_>) -> Result<(), String> {
        let history = Arc::clone(&self.history);
        let subscription = self.subscription(error.subscription)?;
        let next_offset = match subscription.from {
            SubscribeFrom::Offset(offset) => subscription.next_offset.max(offset),
            _ => subscription.next_offset,
        };
        let may_be = match error.code {
            SubscriptionErrorCode::BelowLogStart { first_offset } => {
                next_offset > Offset::ZERO && first_offset > next_offset
            }
            SubscriptionErrorCode::Lost { skipped } => history.find_loss(next_offset) == Some(skipped),
            SubscriptionErrorCode::ReadFailed | SubscriptionErrorCode::Draining => true,
            _ => false,
        };
        let number = error.subscription;
        self.subscriptions.retain(|subscription| subscription.number != number);
        if may_be { Ok(()) } else { Err(format!("unexpected {error:?} at offset {next_offset}")) }
    }

    fn began(
        &mut self,
        number: u32,
        start: Offset,
        last_offset: Offset,
        facts: &mut Vec<Fact>,
    ) -> Result<(), String> {
        let subscription = self.subscription(number)?;
        subscription.start = start;
        subscription.next_offset = start;
        let ShortSubscription { subscription_id, from, filter, key, received, .. } = *subscription;
        facts.push(Fact::SubscriptionBegan(SubscriptionStart {
            passing: Passing::NONE,
            key,
            subscription_id,
            from,
            filter,
            start,
            last_offset,
            received,
        }));
        Ok(())
    }

    fn take_entries(&mut self, entries: &Entries<'_>, facts: &mut Vec<Fact>) -> Result<(), String> {
        self.subscription(entries.subscription)?.used_bytes += entries.bytes.len() as u32;
        for entry in entries.iter() {
            let entry = entry.map_err(|error| error.to_string())?;
            if entry.header().index > entries.commit_index {
                return Err(format!(
                    "the node sent entry {} with commit index {}",
                    entry.header().index,
                    entries.commit_index
                ));
            }
            self.take_entry(entries.subscription, &entry, facts)?;
        }
        Ok(())
    }

    fn take_archived(&mut self, events: &Events<'_>, facts: &mut Vec<Fact>) -> Result<(), String> {
        let subscription = self.subscription(events.subscription)?;
        subscription.used_bytes += events.bytes.len() as u32;
        let subscription_id = subscription.subscription_id;
        let visited = visit_runs(events.bytes, |Archived { offset, .. }| {
            subscription.next_offset = offset.next();
            facts.push(Fact::SubscriptionEvent { subscription_id, offset });
            facts.push(Fact::SubscriptionProgress { subscription_id, offset });
        });
        visited.map_err(|error| error.to_string())
    }

    fn take_entry(
        &mut self,
        number: u32,
        entry: &EntryView<'_>,
        facts: &mut Vec<Fact>,
    ) -> Result<(), String> {
        let node = self.node;
        let header = entry.header();
        let history = Arc::clone(&self.history);
        let subscription = self.subscription(number)?;
        if history.find_loss(subscription.start).is_some_and(|skipped| header.base_offset >= skipped.next) {
            return Err(format!("node {node} serves a start at {}, after lost events", subscription.start));
        }
        // Entries are sent complete, so the first one may begin before the requested offset. Later ones may not.
        if header.base_offset < subscription.next_offset && subscription.next_offset != subscription.start {
            return Err(format!(
                "node {node} sent offset {} where {} was expected",
                header.base_offset, subscription.next_offset
            ));
        }
        let filter = parse_filter(subscription.filter);
        let events = entry.events().map_err(|error| error.to_string())?;
        for (offset, event) in &events {
            let producer = events.producers().get(event.producer_slot).ok_or("an event has no producer")?;
            let hash = event_hash(producer.name, event.sequence, event.body);
            facts.push(Fact::Delivered(Delivered {
                node,
                index: header.index,
                offset,
                expected: offset,
                hash,
                is_input: super::is_input(producer.name, event.topic),
            }));
            if offset >= subscription.start && filter.selects(event.topic) {
                facts.push(Fact::SubscriptionEvent { subscription_id: subscription.subscription_id, offset });
            }
        }
        let last_offset = header.next_offset().prev();
        subscription.next_offset = subscription.next_offset.max(last_offset.next());
        facts.push(Fact::SubscriptionProgress {
            subscription_id: subscription.subscription_id,
            offset: last_offset,
        });
        self.received = self.received.max(last_offset);
        self.last_received = self.last_received.max(last_offset);
        Ok(())
    }
}
