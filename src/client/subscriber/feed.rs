//! The subscription: its position, what was verified, and the entries that wait for the caller.
//!
//! Invariant: every event below `position` was returned, doesn't match the filter, or is missing and may be passed. No event from there
//! on was returned. So a new subscription from `position`, at any node, leaves nothing out and repeats nothing.
//!
//! A node sends frames with whole entries, or with *runs* of selected events. The feed keeps one frame, and the caller borrows events
//! from it. The node gets new credit only for finished frames, so a slow caller needs no growing buffer.
//!
//! If one node can't continue at `position`, another node may have the events. So most such errors wait until the others were tried.
//!
//! *Credit* is the number of bytes that the node may send ahead. Calls that get `&mut Links` can subscribe, send credit, and close the
//! connection. They change nothing that the cluster stores.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{
    AttributeFilter, AttributesView, EntryKind, EntryView, EventView, Passing, RETRY_SUFFIX, Stored,
    next_checked, raw_events,
};
use tercet_core::protocol::client::{
    ClientHelloAccept, ClientMessage, Entries, EventRun, Events, ServerMessage, Subscribe, SubscribeFrom,
    SubscribeMode, SubscriptionError, SubscriptionErrorCode,
};

use super::excluded::{Excluded, Origin, is_withheld};
use crate::error::Error;
use crate::links::{Flow, Handler, LinkRef, Links};
use crate::subscriber::filter::Filter;

/// Entry bytes that the node can send before the caller takes them.
const CREDIT_BYTES: u32 = 4 << 20;
/// After this silence the client leaves a node. It sends a ping after half of it.
const SILENCE_LIMIT_NS: u64 = 1_000_000_000;
/// A node that knows no leader for this long may be disconnected from the others, and then it has nothing new. Elections
/// take a small part of this time.
const LEADERLESS_LIMIT_NS: u64 = 1_000_000_000;
/// If a node can't continue a subscription, the client waits this long for those that are slow or restart.
const OTHER_NODES_NS: u64 = 2_000_000_000;
/// Behind a load balancer, this many connections must be unable to continue, because each can reach another node.
const BALANCER_ATTEMPTS: usize = 6;

/// A committed event, borrowed from its [`Subscriber`](crate::Subscriber). To keep it or pass it to another thread, copy the parts that you need,
/// for example `event.body.to_vec()`.
///
/// ```no_run
/// # use std::time::Duration;
/// # use tercet::{Cluster, StartAt};
/// # let mut subscriber = Cluster::new("127.0.0.1:9001")?.subscribe(StartAt::Earliest, "")?;
/// if let Some(event) = subscriber.next(Duration::from_secs(1))? {
///     println!("{} {}: {}", event.offset, event.topic, String::from_utf8_lossy(event.body));
///     for (name, value) in event.attributes() {
///         println!("  {name}: {} bytes", value.len());
///     }
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct StoredEvent<'a> {
    /// Its number among all events, from 1. The same on every node. Offsets jump forward after a restore.
    pub offset: u64,
    /// Index of the log entry that contains it.
    pub index: u64,
    /// Its topic.
    pub topic: &'a str,
    /// The name of its producer.
    pub producer: &'a str,
    /// Its number within its producer, from 1.
    pub sequence: u64,
    /// The producer's clock, in nanoseconds since 1970.
    pub timestamp_unix_ns: u64,
    /// The leader's clock when it wrote the event.
    pub written_unix_ns: u64,
    /// The producer's priority.
    pub priority: u8,
    /// Its body.
    pub body: &'a [u8],
    #[doc(hidden)]
    pub attributes: AttributesView<'a>,
}

impl<'a> StoredEvent<'a> {
    #[doc(hidden)]
    #[inline]
    pub const fn from_view(
        event: &EventView<'a>,
        producer: &'a str,
        offset: u64,
        index: u64,
        written_unix_ns: u64,
    ) -> Self {
        let EventView { topic, timestamp_unix_ns, priority, body, attributes, .. } = *event;
        let sequence = event.sequence.0;
        Self {
            offset,
            index,
            topic,
            producer,
            sequence,
            timestamp_unix_ns,
            written_unix_ns,
            priority,
            body,
            attributes,
        }
    }

    /// Names and values, in the producer's order.
    pub fn attributes(&self) -> impl Iterator<Item = (&'a str, &'a [u8])> + use<'a> {
        self.attributes.iter()
    }
}

/// The last entry whose events were all taken.
#[derive(Clone, Copy, Debug)]
struct Taken {
    index: LogIndex,
    /// The checksum that the next entry must name as `prev_chain`. Runs have none, and use zero.
    chain: u64,
}

/// The entry whose events are being returned.
#[derive(Clone)]
struct Current {
    entry: Taken,
    written_unix_ns: u64,
    next_offset: Offset,
    /// Where in the frame its next event starts, and where the last one ends.
    at: usize,
    end: usize,
    producers: Vec<Box<str>>,
}

impl Current {
    fn origin(&self) -> Origin<'_> {
        Origin { index: self.entry.index, offset: self.next_offset, producers: &self.producers }
    }

    fn stored<'a>(&'a self, event: EventView<'a>, offset: Offset) -> StoredEvent<'a> {
        let producer = self.origin().producer(&event);
        StoredEvent::from_view(&event, producer, offset.0, self.entry.index.0, self.written_unix_ns)
    }
}

/// An event that outlives its frame.
#[derive(Clone)]
pub(crate) struct KeptEvent {
    entry: Current,
    encoded: Vec<u8>,
}

impl KeptEvent {
    pub(crate) const fn bytes(&self) -> usize {
        self.encoded.len()
    }

    pub(crate) fn event(&self) -> Option<StoredEvent<'_>> {
        next_checked(&self.encoded).map(|(event, _)| self.entry.stored(event, self.entry.next_offset))
    }
}

/// The subscription has been at this position, on this connection, since this time.
struct Stall {
    link: LinkRef,
    position: Option<Offset>,
    since_ns: u64,
}

/// A subscription, across connections.
pub(super) struct Feed {
    pub(super) filter: Filter,
    /// A consumer, for which its outputs don't match.
    pub(super) excluded: Option<Excluded>,
    /// The reader gets the retries of all consumers, because it searches for the copies of an event.
    pub(super) gets_all_retries: bool,
    /// The current entry has a producer of retries, so each event needs a check.
    may_have_retries: bool,
    /// Where the first connection starts.
    from: SubscribeFrom,
    /// The missing events that the subscription skips without an error. `None`: `stored` decides.
    pub(super) passing: Option<Passing>,
    /// For a start at the earliest event: which events are stored, as the first node has reported it.
    pub(super) stored: Option<Stored>,
    /// The next offset, once the first node has reported it.
    pub(super) position: Option<Offset>,
    /// Offset of the last event that the node has committed.
    pub(super) last_offset: Offset,
    /// The connection of this subscription.
    pub(super) link: Option<LinkRef>,
    /// The number of the current subscription. It grows each time, so late messages of earlier subscriptions are recognized.
    subscription: u32,
    /// The node has accepted this subscription.
    pub(super) is_subscribed: bool,
    /// Taken bytes that were not returned as credit yet.
    owed_bytes: u32,
    credit_bytes: u32,
    /// The entry that the next entry must follow. `None` after a jump or a run, where that can't be checked.
    last: Option<Taken>,
    /// Set if `position` follows events that the cluster has lost. This error is final.
    pub(super) loss: Option<Error>,
    /// The next entry can start before `position`: it is the first one, or a part of it was taken.
    may_start_before: bool,
    /// The entries of one frame, or runs of events, and where the next one starts.
    frame: Vec<u8>,
    has_runs: bool,
    entry_at: usize,
    current: Option<Current>,
    /// The node that sent the frame.
    source: SocketAddr,
    /// The servers that couldn't continue at `position`, each with the time of its first answer.
    unable: BTreeMap<usize, u64>,
    /// The number of their answers.
    unable_count: usize,
    /// The latest error of such a server.
    error: Option<Error>,
    /// While the node knows no leader: where the subscription is, and since when.
    stall: Option<Stall>,
}

impl Feed {
    pub(super) fn new(filter: Filter, from: SubscribeFrom) -> Self {
        Self {
            filter,
            excluded: None,
            gets_all_retries: false,
            may_have_retries: false,
            from,
            passing: None,
            stored: None,
            position: None,
            last_offset: Offset::ZERO,
            link: None,
            subscription: 0,
            is_subscribed: false,
            owed_bytes: 0,
            credit_bytes: CREDIT_BYTES,
            last: None,
            loss: None,
            may_start_before: true,
            frame: Vec::new(),
            has_runs: false,
            entry_at: 0,
            current: None,
            source: SocketAddr::from(([0, 0, 0, 0], 0)),
            unable: BTreeMap::new(),
            unable_count: 0,
            error: None,
            stall: None,
        }
    }

    /// Leaves a node that has known no leader for too long, once it has no more events or sends none. Its disk may hang.
    pub(super) fn leave_if_leaderless(&mut self, links: &mut Links) {
        let Some(link) = self.link.filter(|link| links.leaderless_ns(*link) > 0) else { return };
        let position = self.position;
        let now_ns = links.now_ns();
        self.stall
            .take_if(|stall| stall.link != link || stall.position != position || !self.frame.is_empty());
        let stall = self.stall.get_or_insert(Stall { link, position, since_ns: now_ns });

        let is_stuck = now_ns >= stall.since_ns + LEADERLESS_LIMIT_NS;
        let has_all = self.position.is_some_and(|next| next > self.last_offset);
        if (has_all || is_stuck) && links.leaderless_ns(link) >= LEADERLESS_LIMIT_NS {
            if !has_all {
                self.unable.entry(link.server()).or_insert(now_ns);
            }
            links.disconnect(link, "it knows no leader");
        }
    }

    /// The missing events that it still passes.
    pub(super) fn passing(&self) -> Passing {
        let of_node = self.stored.as_ref().map(|stored| stored.passing);
        let is_ahead = |passing: &Passing| self.position.is_none_or(|position| position < passing.before);
        self.passing.or(of_node).filter(is_ahead).unwrap_or(Passing::NONE)
    }

    fn subscribe(&mut self, links: &mut Links, link: LinkRef) {
        self.subscription = self.subscription.wrapping_add(1);
        self.drop_frame();
        self.owed_bytes = 0;
        self.may_start_before = true;
        self.is_subscribed = false;
        if self.position.is_none() {
            self.stored = None;
        }

        let from = self.position.map_or(self.from, SubscribeFrom::Offset);
        let asks_for_stored = from == SubscribeFrom::Earliest && self.passing.is_none();
        let passing = self.passing();
        // An empty prefix is sent too, because this mode also makes the node stop a watcher at erased changes.
        let mode = if let Some(prefix) = &self.filter.key_prefix {
            SubscribeMode::Keys { prefix }
        } else if let Some(AttributeFilter { name, values, is_excluding }) = self.filter.attributes.first() {
            SubscribeMode::Selected { passing, name, values, is_excluding: *is_excluding }
        } else if asks_for_stored || !passing.is_none() {
            SubscribeMode::Stored { passing }
        } else {
            SubscribeMode::Complete
        };
        let request = Subscribe {
            subscription: self.subscription,
            from,
            credit_bytes: self.credit_bytes,
            filter: self.filter.text(),
            mode,
        };
        links.send(link, &ClientMessage::Subscribe(request));
        links.set_silence_limit(link, Some(SILENCE_LIMIT_NS));
    }

    /// The connection is closed, and the next one may begin anywhere.
    pub(super) fn unsubscribe(&mut self) {
        self.drop_frame();
        self.link = None;
        self.is_subscribed = false;
        self.last = None;
        self.error = None;
        self.unable.clear();
    }

    fn drop_frame(&mut self) {
        self.frame.clear();
        // The next large frame arrives in a buffer of its own, so both would need memory.
        if self.frame.capacity() > super::INBOX_BYTES {
            self.frame = Vec::new();
        }
        self.entry_at = 0;
        self.current = None;
    }

    fn next_offset(&self) -> Offset {
        self.position.unwrap_or(Offset(1))
    }

    /// Whether entries wait for the caller.
    pub(super) const fn has_entries(&self) -> bool {
        !self.frame.is_empty()
    }

    /// Moves to the next event that matches. False: no such event has arrived.
    ///
    /// # Errors
    /// The node has sent damaged entries. Its connection is closed.
    pub(super) fn has_event(&mut self, links: &mut Links) -> Result<bool, Error> {
        loop {
            if let Some(current) = &mut self.current {
                // Most subscribers need only the topic here, so the rest of an event is not decoded.
                for (raw, bytes) in raw_events(&self.frame[current.at..current.end]) {
                    if current.next_offset >= self.position.unwrap_or(Offset(1)) {
                        let is_excluded =
                            self.excluded.as_mut().is_some_and(|excluded| {
                                excluded.covers(bytes, current.origin(), &self.filter)
                            }) || (self.may_have_retries
                                && is_withheld(bytes, current.origin(), self.excluded.as_ref()));
                        if self.filter.selects(raw, bytes) && !is_excluded {
                            // The node may have left out entries before it.
                            self.position = Some(current.next_offset);
                            return Ok(true);
                        }
                        self.position = Some(current.next_offset.next());
                    }
                    current.next_offset = current.next_offset.next();
                    current.at += raw.event_bytes();
                }
                // After runs, the node may have more events of the same entry.
                self.last = (!self.has_runs).then_some(current.entry);
                self.may_start_before = false;
                self.current = None;
            }

            if self.entry_at == self.frame.len() {
                self.finish_frame(links);
                return Ok(false);
            }
            let next = if self.has_runs { self.next_run() } else { self.next_entry() };
            if let Err(error) = next {
                if let Some(link) = self.link {
                    links.disconnect(link, &error.to_string());
                }
                self.drop_frame();
                return Err(error);
            }
            let mut producers = self.current.iter().flat_map(|current| &current.producers);
            self.may_have_retries =
                !self.gets_all_retries && producers.any(|name| name.ends_with(RETRY_SUFFIX));
        }
    }

    /// The event that [`has_event`](Self::has_event) has found.
    pub(super) fn event(&self) -> Option<StoredEvent<'_>> {
        let current = self.current.as_ref()?;
        let (event, _) = next_checked(&self.frame[current.at..current.end])?;
        Some(current.stored(event, current.next_offset))
    }

    pub(super) fn copy_event(&self) -> Option<KeptEvent> {
        let current = self.current.as_ref()?;
        let (event, _) = next_checked(&self.frame[current.at..current.end])?;
        let entry = Current { producers: vec![current.origin().producer(&event).into()], ..*current };
        Some(KeptEvent { entry, encoded: event.encoded.to_vec() })
    }

    /// Returns the event that `has_event` has found, and moves behind it.
    pub(super) fn take_event(&mut self) -> Option<StoredEvent<'_>> {
        let current = self.current.as_mut()?;
        let (event, _) = next_checked(&self.frame[current.at..current.end])?;
        let offset = current.next_offset;
        current.next_offset = offset.next();
        current.at += event.encoded.len();
        self.position = Some(offset.next());
        Some(current.stored(event, offset))
    }

    /// Like `take_event`, but moves only if `take` returns true.
    pub(super) fn offer_event(&mut self, take: impl FnOnce(StoredEvent<'_>) -> bool) -> Option<bool> {
        let current = self.current.as_mut()?;
        let (event, _) = next_checked(&self.frame[current.at..current.end])?;
        let offset = current.next_offset;
        let bytes = event.encoded.len();
        let is_taken = take(current.stored(event, offset));
        if is_taken {
            current.next_offset = offset.next();
            current.at += bytes;
            self.position = Some(offset.next());
        }
        Some(is_taken)
    }

    fn finish_frame(&mut self, links: &mut Links) {
        if let Some(link) = self.link.filter(|_| self.has_entries()) {
            self.unable.clear();
            links.reset_pauses(link);
            self.owed_bytes = self.owed_bytes.saturating_add(self.frame.len() as u32);
            // Credit goes back a quarter at a time, so that small frames don't each need a message.
            if self.owed_bytes >= self.credit_bytes / 4 {
                let subscription = self.subscription;
                let bytes = std::mem::take(&mut self.owed_bytes);
                links.send(link, &ClientMessage::SubscribeCredit { subscription, bytes });
            }
        }
        self.drop_frame();
    }

    /// Verifies the next entry of the frame.
    fn next_entry(&mut self) -> Result<(), Error> {
        let server = self.source;
        let offset = self.next_offset();
        let corrupt = |text: String| Error::Corrupt { server, offset: offset.0, text };
        let (entry, bytes) =
            EntryView::parse(&self.frame[self.entry_at..]).map_err(|error| corrupt(error.to_string()))?;
        self.check_order(&entry, offset).map_err(|wrong| match wrong {
            Some(text) => corrupt(text),
            None => Error::OffsetGap { server, expected: offset.0, found: entry.header().base_offset.0 },
        })?;

        let header = *entry.header();
        let mut current = Current {
            entry: Taken { index: header.index, chain: entry.chain() },
            written_unix_ns: header.timestamp_unix_ns,
            next_offset: header.base_offset,
            at: 0,
            end: 0,
            producers: Vec::new(),
        };
        if header.kind == EntryKind::Events {
            let events = entry.events().map_err(|error| corrupt(error.to_string()))?;
            let place = self.frame.subslice_range(events.encoded()).expect("the entry is in the frame");
            current.at = place.start;
            current.end = place.end;
            current.producers = events.producers().iter().map(|producer| producer.name.into()).collect();
        }
        self.current = Some(current);
        self.entry_at += bytes;
        Ok(())
    }

    /// Checks the next run of events. The node has left out those that this client may not read, or doesn't want.
    fn next_run(&mut self) -> Result<(), Error> {
        let server = self.source;
        let offset = self.next_offset().0;
        let corrupt = |text: String| Error::Corrupt { server, offset, text };
        let (run, bytes) =
            EventRun::parse(&self.frame[self.entry_at..]).map_err(|error| corrupt(error.to_string()))?;
        if run.first_offset.0 < offset {
            return Err(Error::OffsetGap { server, expected: offset, found: run.first_offset.0 });
        }
        self.entry_at += bytes;
        self.current = Some(Current {
            entry: Taken { index: run.index, chain: 0 },
            written_unix_ns: run.written_unix_ns,
            next_offset: run.first_offset,
            at: self.entry_at - run.events.len(),
            end: self.entry_at,
            // All events of a run have the same producer.
            producers: vec![run.producer.into()],
        });
        Ok(())
    }

    /// The entry continues the log: it is later than the last one, chained to it if it is the very next, and no offset is
    /// repeated. (The node leaves out batches without a match.) `Err(None)`: offsets are repeated.
    fn check_order(&self, entry: &EntryView<'_>, expected: Offset) -> Result<(), Option<String>> {
        let header = entry.header();
        if let Some(last) = self.last {
            if header.index <= last.index {
                return Err(Some(format!("entry {} follows entry {}", header.index, last.index)));
            }
            if header.index == last.index.next() && header.prev_chain != last.chain {
                return Err(Some(format!("entry {} does not continue the entry before it", header.index)));
            }
        }
        let starts_early = header.base_offset < expected && !self.may_start_before;
        let is_repeated = header.event_count > 0 && header.next_offset() <= expected;
        if starts_early || is_repeated { Err(None) } else { Ok(()) }
    }

    /// The node has examined everything up to `last_offset`, and has sent what matches.
    fn on_progress(&mut self, links: &Links, link: LinkRef, last_offset: Offset) {
        // While a node reads old entries, it has committed more than it reports here.
        self.last_offset = self.last_offset.max(last_offset);
        let next = last_offset.next();
        let has_moved = self.position.is_some_and(|position| position < next);
        if has_moved {
            self.position = Some(next);
        }
        // A node that is cut off accepts a subscription at its end. That must not hide what the other nodes have answered.
        let can_continue = has_moved || links.leaderless_ns(link) == 0;
        if can_continue && last_offset > Offset::ZERO && self.position <= Some(next) {
            self.unable.clear();
        }
    }

    fn on_error(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        error: &SubscriptionError<'_>,
    ) -> Result<(), Error> {
        let requested = if let SubscribeFrom::Offset(offset) = self.from { Some(offset) } else { None };
        let offset = self.position.or(requested).unwrap_or(Offset(1)).0;
        let server = links.address_of(link);
        links.disconnect(link, error.text);
        match error.code {
            SubscriptionErrorCode::BelowLogStart { first_offset } => {
                let error = Error::Trimmed { asked: offset, first_offset: first_offset.0 };
                // Another node may have the topic lists which show that no deleted event matches.
                self.note_unable(links, link, error);
            }
            SubscriptionErrorCode::Lost { skipped } => {
                let error = Error::events_lost(Offset(offset), skipped);
                self.loss = Some(error.clone());
                return Err(error);
            }
            SubscriptionErrorCode::BadFilter => return Err(Filter::error(self.filter.text())),
            SubscriptionErrorCode::ReadFailed => {
                let text = error.text.to_owned();
                self.note_unable(links, link, Error::ReadFailed { server, offset, text });
            }
            SubscriptionErrorCode::NotAllowed => {
                return Err(Error::Refused { server, text: error.text.to_owned() });
            }
            // The connection was closed above, so the subscriber continues at the next server.
            SubscriptionErrorCode::Draining
            | SubscriptionErrorCode::TooManySubscriptions
            | SubscriptionErrorCode::DuplicateSubscription
            | SubscriptionErrorCode::UnknownSubscription => {}
        }
        Ok(())
    }

    fn note_unable(&mut self, links: &Links, link: LinkRef, error: Error) {
        self.unable_count = if self.unable.is_empty() { 1 } else { self.unable_count + 1 };
        self.unable.entry(link.server()).or_insert_with(|| links.now_ns());
        self.error = Some(error);
    }

    /// The latest error, once no server is left to try, or the others have not answered for a while.
    pub(super) fn take_error(&mut self, servers: usize, links: &Links) -> Option<Error> {
        let error = self.error.take()?;
        let may_reach_others = links.may_have_balancer() && self.unable_count < BALANCER_ATTEMPTS;
        let has_tried_all = self.unable.len() >= servers && !may_reach_others;
        let is_late = |since_ns: &u64| links.now_ns() >= since_ns + OTHER_NODES_NS;
        (has_tried_all || self.unable.values().any(is_late)).then_some(error)
    }

    /// Takes a frame. One at a time: the next one waits in the connection's buffer.
    fn on_frame(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        last_offset: Offset,
        bytes: &[u8],
        has_runs: bool,
    ) -> Flow {
        if self.has_entries() {
            return Flow::Keep;
        }
        if bytes.is_empty() {
            links.disconnect(link, "it sent a frame without entries");
        }
        self.last_offset = last_offset;
        self.source = links.address_of(link);
        self.has_runs = has_runs;
        self.frame.extend_from_slice(bytes);
        Flow::Next
    }
}

impl Handler for Feed {
    fn on_connected(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        _accept: &ClientHelloAccept<'_>,
    ) -> Result<(), Error> {
        if self.link.is_some_and(|first| links.is_live(first)) {
            links.disconnect(link, "another node has answered first");
            return Ok(());
        }
        self.link = Some(link);
        self.subscribe(links, link);
        Ok(())
    }

    fn on_message(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        message: &ServerMessage<'_>,
    ) -> Result<Flow, Error> {
        let is_own = |subscription: u32| subscription == self.subscription && self.link == Some(link);
        match message {
            ServerMessage::Subscribed { subscription, start_offset, last_offset, .. }
                if is_own(*subscription) =>
            {
                self.position.get_or_insert((*start_offset).max(Offset(1)));
                self.last_offset = *last_offset;
                self.is_subscribed = true;
            }
            ServerMessage::Entries(entries) if is_own(entries.subscription) && self.position.is_some() => {
                return Ok(self.on_frame(links, link, entries.last_offset, entries.bytes, false));
            }
            ServerMessage::Events(events) if is_own(events.subscription) && self.position.is_some() => {
                return Ok(self.on_frame(links, link, events.last_offset, events.bytes, true));
            }
            // These messages concern later events than those that wait for the caller.
            ServerMessage::Progress { .. } | ServerMessage::SubscriptionError(_) if self.has_entries() => {
                return Ok(Flow::Keep);
            }
            ServerMessage::Progress { subscription, last_offset, .. } if is_own(*subscription) => {
                self.on_progress(links, link, *last_offset);
            }
            ServerMessage::Stored { subscription, stored } if is_own(*subscription) => {
                self.stored = Some(Stored::clone(stored));
            }
            ServerMessage::SubscriptionError(error) if is_own(error.subscription) => {
                self.on_error(links, link, error)?;
            }
            // These late messages belong to the subscription before a jump.
            ServerMessage::Subscribed { subscription, .. }
            | ServerMessage::Progress { subscription, .. }
            | ServerMessage::Entries(Entries { subscription, .. })
            | ServerMessage::Events(Events { subscription, .. })
            | ServerMessage::SubscriptionError(SubscriptionError { subscription, .. })
                if *subscription < self.subscription => {}
            _ => links.disconnect(link, "it sent an unexpected message"),
        }
        Ok(Flow::Next)
    }
}
