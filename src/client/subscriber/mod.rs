//! Reads committed events from one node at a time.
//!
//! Offsets are the same on all nodes, so a subscriber needs no leader, and can continue at any node. This file chooses the server,
//! waits, and moves to the next server after a failure. A node that is cut off still answers, so the subscriber also leaves a node that
//! knows no leader. `feed.rs` keeps the position and verifies the entries.
//!
//! A subscriber writes nothing to the cluster. It records how far it has read the outputs of this process's standby consumers
//! (`consumer/standby.rs`). An end time, or a start position that its node hasn't reached, needs an answer from the leader.

mod end;
mod excluded;
mod feed;
pub(super) mod filter;
mod leaderless;
pub(super) mod parse;
pub(super) mod position;

use std::fmt;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use self::excluded::Excluded;
use self::feed::Feed;
pub(super) use self::feed::KeptEvent;
pub use self::feed::StoredEvent;
use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::{COUNTER_MAX, Offset, ProducerId};
use tercet_core::entry::{AttributeFilter, Passing, Replay, Stored};
use tercet_core::protocol::client::{Purpose, SubscribeFrom};

use self::leaderless::{Leaderless, WARN_AFTER_S};
use super::cluster::Cluster;
use super::end::End;
use super::error::Error;
use super::error::warn::warn;
use super::links::{LinkRef, Links, Waker};
use super::system::ns;
use super::wait::{Client, sealed::Wait};
use crate::cluster::notice::Notice;
use crate::consumer::standby::OutputWatch;
use crate::subscriber::filter::Filter;
use crate::subscriber::position::Position;

/// Space for a few frames of entries.
const INBOX_BYTES: usize = 512 << 10;
/// While it is opened, a subscriber checks this often what it waits for.
const TURN_MAX: Duration = Duration::from_secs(1);
/// If a server hasn't answered after this time, the subscriber also tries the next one. It keeps both attempts, because the nodes may
/// only be busy with many clients.
const NEXT_SERVER_AFTER_NS: u64 = 250 * NS_PER_MS;

/// Where a subscription starts. As text, it is `earliest`, `latest`, an offset, or a [`Position`].
///
/// ```
/// use tercet::StartAt;
///
/// assert_eq!("latest".parse(), Ok(StartAt::Latest));
/// assert_eq!("17".parse(), Ok(StartAt::Offset(17)));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartAt {
    /// The oldest stored event of the reader's topics. The reader passes the events that were deleted or given up before it began.
    Earliest,
    /// The next event to be committed.
    Latest,
    /// This place, if it is in this cluster, and at most the place of the next event. If the node has not received the events
    /// before it yet, this waits for the leader.
    Position(Position),
    /// This offset, whatever cluster it is. The first event has 1, and 0 means the same. For a subscriber, it can be in the future.
    Offset(u64),
}

/// Receives committed events in order of their offsets.
///
/// It reads from one node, leader or follower, and continues at the next one of the [`Cluster`]'s list if that node fails or
/// has known no leader for a second. It leaves nothing out and repeats nothing. Every event's checksum is verified.
///
/// ```no_run
/// use std::time::Duration;
/// use tercet::{Cluster, StartAt};
///
/// let mut subscriber = Cluster::new("127.0.0.1:9001")?.subscribe(StartAt::Earliest, "invoices.*")?;
/// while let Some(event) = subscriber.next(Duration::from_secs(10))? {
///     println!("{}", event.offset);
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
///
/// To read only what is there now, give it an [end](Self::end_before).
///
/// A subscriber has no thread: it works only during calls. It needs no majority; without one there are no new events.
pub struct Subscriber {
    links: Links,
    feed: Feed,
    cluster: Cluster,
    /// The index of the chosen server in the cluster's list.
    server: usize,
    /// How often connections to this server had ended when it was chosen.
    closed_count: u32,
    /// When the server was chosen, in the time of [`Links::now_ns`].
    chosen_ns: u64,
    /// The timeout for a connection counts from here, in the time of `Links::active_ns`. Each turn with a subscription renews it.
    connected_ns: u64,
    end: End,
    /// It has no connection, and opens none.
    is_paused: bool,
    /// See [`Self::defer_questions`].
    defers_questions: bool,
    /// Records which outputs of this process's standby consumers were returned (`consumer/standby.rs`).
    outputs: OutputWatch,
    leaderless: Leaderless,
}

impl Subscriber {
    fn new(cluster: &Cluster, start: StartAt, filter: Filter) -> Result<Self, Error> {
        let mut expected = cluster.clone();
        if let StartAt::Position(position) = start {
            expected.cluster_id = Some(position.cluster_id);
        }
        let from = match start {
            StartAt::Earliest => SubscribeFrom::Earliest,
            StartAt::Latest => SubscribeFrom::Latest,
            StartAt::Offset(offset) | StartAt::Position(Position { offset, .. }) => {
                SubscribeFrom::Offset(Offset(offset.clamp(1, COUNTER_MAX)))
            }
        };
        // `false`: a subscriber reads only from the listed servers. It begins with the first.
        let mut links = Links::new(&expected, Purpose::Subscriber, INBOX_BYTES, false)?;
        links.connect_only_to(0);
        Ok(Self {
            cluster: cluster.clone(),
            server: 0,
            closed_count: links.closed_count(0),
            chosen_ns: links.now_ns(),
            connected_ns: links.active_ns(),
            links,
            feed: Feed::new(filter, from),
            end: End::NEVER,
            is_paused: false,
            defers_questions: false,
            outputs: OutputWatch::default(),
            leaderless: Leaderless::default(),
        })
    }

    /// A subscriber that begins with [`seek`](Self::seek).
    pub(super) fn paused(cluster: &Cluster, filter: Filter) -> Result<Self, Error> {
        let mut subscriber = Self::new(cluster, StartAt::Latest, filter)?;
        subscriber.links.tolerate_refusals();
        subscriber.pause();
        Ok(subscriber)
    }

    /// Ends the subscription. A wait still ends for a consumer's other connections (`Links::watch_other`).
    pub(super) fn pause(&mut self) {
        self.links.close_all();
        self.feed.unsubscribe();
        self.is_paused = true;
    }

    pub(super) const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Continues at another event. Doesn't wait.
    pub(super) fn seek(&mut self, offset: Offset) {
        self.pause();
        self.feed.position = Some(offset);
        self.is_paused = false;
        self.connected_ns = self.links.active_ns();
        self.use_server(self.server);
    }

    pub(super) const fn filter(&self) -> &Filter {
        &self.feed.filter
    }

    /// Whether no node has accepted the subscription yet.
    pub(super) const fn is_subscribing(&self) -> bool {
        !self.is_paused && !self.feed.is_subscribed
    }

    /// What the node has said of the stored events. `None`: it didn't start at the earliest event.
    #[doc(hidden)]
    pub const fn stored(&self) -> Option<&Stored> {
        self.feed.stored.as_ref()
    }

    /// The missing events that it still passes.
    #[doc(hidden)]
    #[must_use]
    pub fn passing(&self) -> Passing {
        self.feed.passing()
    }

    /// From its next subscription on, it passes these missing events.
    pub(super) const fn set_passing(&mut self, passing: Passing) {
        self.feed.passing = Some(passing);
    }

    /// Without `passing`, the earliest event is the first stored one, and other starts pass nothing.
    pub(super) fn open(
        cluster: &Cluster,
        start: StartAt,
        filter: Filter,
        passing: Option<Passing>,
    ) -> Result<Self, Error> {
        let mut subscriber = Self::new(cluster, start, filter)?;
        subscriber.feed.passing = passing;
        let mut notice = Notice::new(cluster, cluster.timeout);
        while subscriber.feed.position.is_none() {
            if subscriber.feed.link.is_none() {
                notice.give_when_due(|waited| subscriber.links.explain_no_connection(waited));
            }
            match (subscriber.turn(TURN_MAX), start) {
                (Err(Error::WrongCluster { server, .. }), StartAt::Position(position)) => {
                    let offset = position.offset;
                    let is_restored =
                        cluster.find_common_end(position.cluster_id)?.is_some_and(|end| offset <= end);
                    return match is_restored {
                        true => Self::open(
                            cluster,
                            StartAt::Offset(offset),
                            subscriber.feed.filter.clone(),
                            passing,
                        ),
                        false => Err(Error::WrongPosition { server, position }),
                    };
                }
                // The missing events come after the start, and may be beyond the caller's end. Otherwise `next` finds them again.
                (
                    Err(Error::Trimmed { asked, .. }),
                    StartAt::Offset(offset) | StartAt::Position(Position { offset, .. }),
                ) if asked > offset.max(1) => {}
                (turned, _) => turned?,
            }
        }
        subscriber.links.tolerate_refusals();
        if let StartAt::Position(position) = start {
            subscriber.check_end(cluster, position)?;
        }
        Ok(subscriber)
    }

    /// Refuses a position beyond the next event. The connected node may only be behind, so the leader decides.
    fn check_end(&self, cluster: &Cluster, position: Position) -> Result<(), Error> {
        if position.offset <= self.feed.last_offset.next().0 {
            return Ok(());
        }
        let last_offset = cluster.last_offset()?.unwrap_or(0);
        let is_beyond = position.offset > last_offset + 1;
        if is_beyond { Err(Error::BeyondEnd { position, last_offset }) } else { Ok(()) }
    }

    /// The next event that matches the filter. `None`: none has arrived within `timeout`, a [`Waker`] has ended the call, or the
    /// subscriber [has ended](Self::has_ended). The node may still be searching the log.
    ///
    /// # Errors
    /// No node of the list can be read in time, a node sent damaged data, or the events are deleted. Every call continues at
    /// [`position`](Self::position), at the next node if necessary. So you can call it again, except if the events are deleted
    /// ([`Trimmed`](Error::Trimmed)), or the cluster has lost some that were read ([`EventsLost`](Error::EventsLost)).
    pub fn next(&mut self, timeout: Duration) -> Result<Option<StoredEvent<'_>>, Error> {
        self.links.check_process()?;
        if !self.has_event_before_end()? && !self.wait_for_event(timeout)? {
            return Ok(None);
        }
        Ok(self
            .feed
            .take_event()
            .inspect(|event| self.outputs.note_event(self.links.cluster_id(), event.producer)))
    }

    /// Shows `take` the next event, without waiting, and returns its answer. If that is false, the event comes again.
    #[doc(hidden)]
    pub fn offer(&mut self, take: impl FnOnce(StoredEvent<'_>) -> bool) -> Result<Option<bool>, Error> {
        let has_event = self.has_event_before_end()? || self.wait_for_event(Duration::ZERO)?;
        Ok(if has_event { self.feed.offer_event(take) } else { None })
    }

    /// False: no event has arrived.
    fn wait_for_event(&mut self, timeout: Duration) -> Result<bool, Error> {
        if timeout.is_zero()
            && let Some(direct) = self.direct_link().and_then(|link| self.links.plan_direct_read(link))
        {
            if self.links.is_quiet(direct) {
                return Ok(false);
            }
            let read = self.links.read_directly(direct, &mut self.feed);
            if !self.has_ended() {
                read?;
            }
            return self.has_event_before_end();
        }

        let started_ns = self.links.now_ns();
        let waited = |links: &Links| Duration::from_nanos(links.now_ns() - started_ns);
        loop {
            self.resolve_end_time()?;
            if self.has_ended() {
                self.close_outputs();
                return Ok(false);
            }
            // An earlier call may have noticed a wake.
            let limit = if self.links.is_woken() { Duration::ZERO } else { timeout };
            let turned = self.turn(limit.saturating_sub(waited(&self.links)).min(self.until_end_time()));
            // An error after the end is ignored, because it concerns events that the caller doesn't want.
            if !self.has_ended() {
                turned?;
            }
            if self.has_event_before_end()? {
                return Ok(true);
            }
            if self.links.take_woken() || waited(&self.links) >= timeout {
                return Ok(false);
            }
        }
    }

    /// The connection, if only its messages are awaited.
    fn direct_link(&self) -> Option<LinkRef> {
        let is_reading = self.feed.is_subscribed
            && self.end.until_question().is_none()
            && !self.end.needs_check()
            && !self.has_ended();
        self.feed.link.filter(|link| is_reading && self.links.is_live(*link))
    }

    fn close_outputs(&mut self) {
        // Standby consumers of this process learn how far their outputs were read (`consumer/standby.rs`).
        self.outputs.close(self.position().offset, &self.feed.filter);
    }

    /// Moves to the next event. False: none has arrived.
    pub(super) fn has_event(&mut self) -> Result<bool, Error> {
        self.feed.has_event(&mut self.links)
    }

    /// Waits once for the network, even if an event is there.
    pub(super) fn receive(&mut self, limit: Duration) -> Result<(), Error> {
        let received =
            if self.is_paused { self.links.run_once(&mut self.feed, limit) } else { self.turn(limit) };
        // A consumer waits for its other connections too, and notices signals there.
        self.links.take_signalled();
        received
    }

    /// Like [`Wait::prepare_wait`], for a caller that can't take the next event yet.
    pub(super) fn prepare_wait_for_more(&mut self) -> Duration {
        self.links.prepare_wait_for_more().min(self.until_next_server())
    }

    /// A copy of the event that [`has_event`](Self::has_event) has found.
    pub(super) fn copy_event(&self) -> Option<KeptEvent> {
        self.feed.copy_event()
    }

    /// The event that [`has_event`](Self::has_event) has found.
    pub(super) fn event(&self) -> Option<StoredEvent<'_>> {
        self.feed.event()
    }

    /// Returns the event that `has_event` has found, and moves behind it.
    pub(super) fn take_event(&mut self) -> Option<StoredEvent<'_>> {
        self.feed.take_event()
    }

    /// Leaves out what a consumer with this name publishes, or has published. It gets that consumer's retries.
    pub(super) fn exclude_outputs(
        &mut self,
        name: &str,
        is_shared: bool,
        id: ProducerId,
        replays: Vec<Replay>,
    ) {
        let has_warned = self.feed.excluded.take().is_some_and(|old| old.has_warned);
        self.feed.excluded = Some(Excluded { name: name.to_owned(), is_shared, id, replays, has_warned });
    }

    /// It also gets the retries of all consumers. Call this before the first event.
    #[doc(hidden)]
    pub const fn include_all_retries(&mut self) {
        self.feed.gets_all_retries = true;
    }

    pub(super) const fn links(&self) -> &Links {
        &self.links
    }

    /// Whether the links that it watches had something since the last call.
    pub(super) const fn take_other_ready(&mut self) -> bool {
        self.links.take_other_ready()
    }

    /// The place of the next event: every event before it was returned or doesn't match the filter.
    #[must_use]
    pub fn position(&self) -> Position {
        let offset = self.feed.position.map_or(1, |position| position.0);
        Position { cluster_id: self.links.cluster_id().unwrap_or_default(), offset }
    }

    /// The offset of the last event that the node has committed, as it reported last. `None`: no event yet.
    #[must_use]
    pub fn last_offset(&self) -> Option<u64> {
        let last = self.feed.last_offset;
        (last != Offset::ZERO).then_some(last.0)
    }

    /// Whether the connection to its node uses [shared memory](crate::Cluster::with_spin). False: it uses TCP, or there is
    /// none. A lost connection is noticed only by a call that sends or receives.
    #[must_use]
    pub fn uses_shared_memory(&self) -> bool {
        self.feed.link.is_some_and(|link| self.links.uses_shared_memory(link))
    }

    /// Interrupts [`next`](Self::next) from another thread.
    #[must_use]
    pub fn waker(&self) -> Waker {
        self.links.waker()
    }

    /// Waits for the network once, passes the messages to the feed, and chooses the next server after a failure.
    fn turn(&mut self, timeout: Duration) -> Result<(), Error> {
        // A loss of events is final, because the next node may lack the terms that show it.
        self.feed.loss.clone().map_or(Ok(()), Err)?;
        let is_connected =
            self.feed.is_subscribed && self.feed.link.is_some_and(|link| self.links.is_live(link));
        let timeout = if is_connected { timeout } else { timeout.min(self.until_no_connection()) };
        let timeout = timeout.min(self.until_next_server());
        self.links.set_busy(self.feed.has_entries());
        let turned = self.links.run_once(&mut self.feed, timeout);

        // Leaving a node helps only if the next connection can reach another node.
        if self.cluster.servers.len() > 1 || self.links.may_have_balancer() {
            self.feed.leave_if_leaderless(&mut self.links);
        }
        self.choose_server();
        turned?;
        if let Some(link) = self.feed.link.filter(|_| self.feed.is_subscribed) {
            self.connected_ns = self.links.active_ns();
            self.warn_if_leaderless(link);
        } else if self.until_no_connection().is_zero() {
            self.connected_ns = self.links.active_ns();
            return Err(self.links.explain_no_connection(self.cluster.timeout));
        }
        self.feed.take_error(self.cluster.servers.len(), &self.links).map_or(Ok(()), Err)
    }

    fn warn_if_leaderless(&mut self, link: LinkRef) {
        // The report of a new leader can wait behind unread entries.
        let Some(knows_leader) =
            self.links.knows_leader(link).filter(|known| *known || !self.feed.has_entries())
        else {
            return;
        };
        if self.leaderless.note(knows_leader, self.links.now_ns()) {
            warn(format_args!(
                "a reader may get no new events, because its nodes have known no leader for {WARN_AFTER_S} s (now at {}); check \
                 `tercet status`, and list all members as servers",
                self.links.address_of(link)
            ));
        }
    }

    fn until_no_connection(&self) -> Duration {
        let deadline_ns = self.connected_ns.saturating_add(ns(self.cluster.timeout));
        Duration::from_nanos(deadline_ns.saturating_sub(self.links.active_ns()))
    }

    /// The time until another server is tried too.
    fn until_next_server(&self) -> Duration {
        if self.feed.link.is_some() || self.cluster.servers.len() == 1 || self.is_paused {
            return Duration::MAX;
        }
        let waited_ns = self.links.now_ns() - self.chosen_ns;
        Duration::from_nanos(NEXT_SERVER_AFTER_NS.saturating_sub(waited_ns))
    }

    fn choose_server(&mut self) {
        let is_lost = if let Some(link) = self.feed.link {
            // An earlier attempt may have succeeded.
            self.server = link.server();
            self.links.connect_only_to(self.server);
            !self.links.is_live(link)
        } else {
            // The attempt at this server has failed, or its host name has no address yet.
            self.links.closed_count(self.server) != self.closed_count
                || self.links.tried_address(self.server).is_none()
        };
        if is_lost || self.until_next_server().is_zero() {
            self.feed.link = None;
            self.use_server((self.server + 1) % self.cluster.servers.len());
        }
    }

    fn use_server(&mut self, server: usize) {
        self.server = server;
        self.closed_count = self.links.closed_count(server);
        self.chosen_ns = self.links.now_ns();
        self.links.connect_only_to(server);
    }
}

impl Cluster {
    /// Subscribes to the changes of a table's keys with this prefix. The subscriber can also return events with other keys.
    #[doc(hidden)]
    pub fn subscribe_to_changes(
        &self,
        from: StartAt,
        table: &str,
        prefix: &[u8],
    ) -> Result<Subscriber, Error> {
        let mut filter = Filter::parse(&[table])?;
        filter.key_prefix = Some(prefix.to_vec());
        Subscriber::open(self, from, filter, Some(Passing::NONE))
    }

    /// Subscribes to a topic, and passes lost events. It gets only the events that `attribute` selects.
    #[doc(hidden)]
    pub fn subscribe_to_selected(
        &self,
        offset: u64,
        topic: &str,
        attribute: Option<AttributeFilter>,
    ) -> Result<Subscriber, Error> {
        let mut filter = Filter::parse(&[topic])?;
        filter.attributes.extend(attribute);
        Subscriber::open(self, StartAt::Offset(offset), filter, Some(Passing::LOSSES))
    }

    /// Whether the log has events of this producer for `filter`, at `position` or later.
    pub(super) fn has_events_of(&self, producer: &str, position: u64, filter: Filter) -> Result<bool, Error> {
        let mut later = Subscriber::open(self, StartAt::Offset(position), filter, None)?;
        later.end_before(self.last_offset()?.unwrap_or(0) + 1);
        while !later.has_ended() {
            if later.next(Duration::MAX)?.is_some_and(|event| event.producer == producer) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.close_outputs();
    }
}

impl Client for Subscriber {}

impl Wait for Subscriber {
    fn prepare_wait(&mut self) -> Duration {
        if self.feed.has_entries() || self.links.is_woken() {
            return Duration::ZERO;
        }
        self.links.prepare_wait().min(self.until_next_server()).min(self.until_end_time())
    }

    fn finish_wait(&mut self) {
        self.links.finish_wait();
    }

    fn spin(&self) -> Duration {
        self.cluster.spin
    }

    fn set_timer(&mut self, after: Duration) -> Result<(), Error> {
        self.links.set_timer(after).map_err(Error::system("set a timer"))
    }
}

impl AsFd for Subscriber {
    /// Readable when the network has something for this client. Prefer [`wait`](crate::wait), which also knows its timers.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.links.as_fd()
    }
}

impl AsRawFd for Subscriber {
    /// The same as [`as_fd`](AsFd::as_fd).
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

impl fmt::Debug for Subscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subscriber('{}' at {})", self.feed.filter.text(), self.position())
    }
}
