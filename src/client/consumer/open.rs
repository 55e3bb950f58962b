//! Opens a consumer: checks the name and the start, and waits for the leader's first assignment.

use std::time::Duration;

use super::background::Handle;
use super::batch::Collection;
use super::engine::Engine;
use super::leader_queue::LeaderQueue;
use super::outputs::dead_letter_topic;
use super::partitions::State;
use super::readers::Readers;
use super::reports::Reports;
use super::state::State as ConsumerState;
use super::worker::Worker;
use super::{Consumer, LockedConsumer};
use crate::base::ids::Offset;
use crate::client::admin::Admin;
use crate::client::cluster::Cluster;
use crate::client::error::Error;
use crate::client::filter::Filter;
use crate::client::queue::TURN_MAX;
use crate::client::standby::Standby;
use crate::client::subscriber::{StartAt, Subscriber};
use crate::client::table::Table;
use crate::client::warn::warn;
use crate::entry::{PARTITIONS, validate_topic};

/// So often a worker asks whether another one has stored the start of a new consumer.
const CREATION_INTERVAL: Duration = Duration::from_millis(20);

impl Cluster {
    /// Opens a consumer: a reader whose position the cluster stores. A new one starts at `start`, a known one continues where it
    /// stopped. `filter` is a topic, or a prefix that ends in `*`; an empty one selects everything.
    ///
    /// If another program uses the name, this one *stands by*: the call returns, but it gets no events until the other one has gone.
    ///
    /// Names have 1 to 243 bytes without spaces, control characters and `*`. They count towards `producers.names_max` (a setting
    /// of the nodes), and a publisher can't use the same name.
    ///
    /// # Errors
    /// The name or the filter is not allowed, a node is too old for consumers, unread events were deleted, the log doesn't have the
    /// offset where a new consumer starts, or there is no leader in time.
    pub fn consumer(&self, name: &str, start: StartAt, filter: &str) -> Result<Consumer, Error> {
        self.consumer_of(name, start, &[filter])
    }

    /// Like [`consumer`](Self::consumer), but all programs with this name share the events, and take over from each other.
    ///
    /// Each event belongs to one of 64 partitions, and each partition to one program at a time. Events with the same value of the
    /// attribute `key` are in the same partition, so they are handled one after the other, in order. Events without it have no order.
    /// All programs must use the same filter. A shared consumer counts as 64 names.
    ///
    /// ```no_run
    /// # use tercet::{Cluster, Event, StartAt};
    /// # fn send_mail(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
    /// # let cluster = Cluster::new("127.0.0.1:9001")?;
    /// let attributes = [("key", "alice".as_bytes())];
    /// cluster.publisher("shop")?.publish(Event::new("orders.new", "tea").with_attributes(&attributes))?;
    ///
    /// // Start as many copies as you like.
    /// let mut orders = cluster.shared_consumer("mailer", StartAt::Earliest, "orders.*")?;
    /// orders.run(|order, _| Ok(send_mail(order.body)?))?;
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// # Errors
    /// The same. Also if a consumer that isn't shared has this name, or a node has a release without shared consumers.
    pub fn shared_consumer(&self, name: &str, start: StartAt, filter: &str) -> Result<Consumer, Error> {
        self.shared_consumer_of(name, start, &[filter])
    }

    /// Like [`consumer`](Self::consumer), with [several filters](Self::subscribe_to).
    ///
    /// # Errors
    /// The same.
    pub fn consumer_of(&self, name: &str, start: StartAt, filters: &[&str]) -> Result<Consumer, Error> {
        open(self, (name, false), start, filters, "")
    }

    /// Like [`shared_consumer`](Self::shared_consumer), with [several filters](Self::subscribe_to).
    ///
    /// # Errors
    /// The same.
    pub fn shared_consumer_of(
        &self,
        name: &str,
        start: StartAt,
        filters: &[&str],
    ) -> Result<Consumer, Error> {
        open(self, (name, true), start, filters, "")
    }
}

impl Table {
    /// Like [`Cluster::consumer_of`], for a consumer whose state is this table. It alone may write it. [`Outputs::get`](crate::Outputs::get)
    /// reads it, and rows that it puts are written together with its position.
    ///
    /// ```no_run
    /// use tercet::{Cluster, StartAt};
    ///
    /// let visits = Cluster::new("127.0.0.1:9001")?.table("visits")?;
    /// visits.consumer("counter", StartAt::Earliest, &["pages"])?.run(|page, outputs| {
    ///     let count: u64 = outputs.get("visits", page.body)?.map_or(Ok(0), |count| String::from_utf8_lossy(&count).parse())?;
    ///     Ok(outputs.put("visits", page.body, (count + 1).to_string())?)
    /// })?;
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for `consumer_of`.
    pub fn consumer(&self, name: &str, start: StartAt, filters: &[&str]) -> Result<Consumer, Error> {
        open(self.cluster(), (name, false), start, filters, self.name())
    }

    /// The same for [`Cluster::shared_consumer_of`]. Each key that an event uses must be the event's own key, or that and `|` and
    /// anything. So each row belongs to one partition.
    ///
    /// # Errors
    /// As for `shared_consumer_of`.
    pub fn shared_consumer(&self, name: &str, start: StartAt, filters: &[&str]) -> Result<Consumer, Error> {
        open(self.cluster(), (name, true), start, filters, self.name())
    }
}

/// The name is also a part of a topic.
pub(in super::super) fn check_name(name: &str) -> Result<(), Error> {
    if let Some((consumer, _)) = name.rsplit_once('*').filter(|(_, number)| number.parse::<u32>().is_ok()) {
        return Err(Error::BadName(format!(
            "bad consumer name '{}': use '{}'. Its partitions 0 to 63 can only be shown and reset one by one",
            name.escape_debug(),
            consumer.escape_debug()
        )));
    }
    let is_valid = !name.is_empty() && validate_topic(&dead_letter_topic(name)).is_ok();
    is_valid.then_some(()).ok_or_else(|| {
        Error::BadName(format!(
            "bad consumer name '{}': use 1 to 243 bytes without spaces, control characters and '*'",
            name.escape_debug()
        ))
    })
}

/// `table` has its state, or is empty.
fn open(
    cluster: &Cluster,
    (name, is_shared): (&str, bool),
    start: StartAt,
    filters: &[&str],
    table: &str,
) -> Result<Consumer, Error> {
    check_name(name)?;
    let filter = Filter::parse(filters)?;
    if filter.names(&dead_letter_topic(name)) {
        warn(format_args!(
            "consumer '{name}' doesn't receive its own dead letters; use another name to read them"
        ));
    }
    let state = (!table.is_empty()).then(|| ConsumerState::open(cluster, name, table)).transpose()?;
    let mut admin = Admin::new(cluster)?;
    let start = find_start(&mut admin, name, is_shared, start)?;
    // Before the name is opened. So if the start or the filter is refused, the name stays as it is.
    if let Some(StartAt::Offset(offset)) = start {
        cluster.check_offset(offset)?;
    }
    let mut list = vec![Subscriber::open(cluster, start.unwrap_or(StartAt::Latest), filter.clone())?];
    if start.is_none() {
        list[0].forget_passed();
    }
    let position = list[0].position();
    let expected = Cluster { cluster_id: Some(position.cluster_id), ..cluster.clone() };
    if is_shared {
        list.push(Subscriber::paused(&expected, filter.clone())?);
        list[0].links().watch_other(list[1].links())?;
        list.iter_mut().for_each(|reader| reader.exclude_outputs(name, None));
    }
    let worker =
        Worker::new(name, filter.text(), is_shared, start.is_some(), &*cluster.system).with_table(table);
    let leader = LeaderQueue::new(cluster, &expected, worker)?;
    list[0].links().watch_other(leader.links())?;
    let mut consumer = Consumer {
        name: name.to_owned(),
        waker: leader.waker(),
        engine: Handle::new(Engine::new(leader, start.map(|_| Offset(position.offset)))),
        readers: Readers::new(list),
        attempt: None,
        returned_last: None,
        collection: Collection::default(),
        standby: None,
        keeps_thread: false,
        reports: Reports::default(),
        state,
    };
    let mut call = consumer.call()?;
    call.wait_for_assignment()?;
    if is_shared && start.is_some() {
        call.wait_for_creation(&mut admin)?;
    }
    call.wait_for_subscription()?;
    call.engine.finish_opening();
    let stands_by = !is_shared && call.engine.partitions().all_in(State::Open) == 0;
    // A table is never an old state.
    let standby = (stands_by && table.is_empty()).then(|| Standby::add(position.cluster_id, name));
    standby.iter().for_each(|standby| call.engine.report_takeover_to(standby));
    drop(call);
    consumer.standby = standby;
    consumer.engine.start_thread();
    Ok(consumer)
}

/// Where partitions without a position begin. `None`: all have one.
fn find_start(
    admin: &mut Admin,
    name: &str,
    is_shared: bool,
    start: StartAt,
) -> Result<Option<StartAt>, Error> {
    let position = admin.position_of(name)?;
    if !is_shared {
        return Ok(position.is_none().then_some(start));
    }
    if let Some(position) = position {
        return Err(Error::BadName(format!(
            "'{name}' is not a shared consumer; choose another name, and start it at offset {position}"
        )));
    }
    let positions = stored_positions(admin, name)?;
    // An earlier worker has stored only some.
    let start = positions.iter().min().map_or(start, |first| StartAt::Offset(*first));
    Ok((positions.len() < PARTITIONS).then_some(start))
}

fn stored_positions(admin: &mut Admin, name: &str) -> Result<Vec<u64>, Error> {
    Ok(admin.partitions_of(name)?.iter().filter_map(|partition| partition.position).collect())
}

impl LockedConsumer<'_> {
    /// Waits until the assigned partitions are open, or another program is known to have some.
    fn wait_for_assignment(&mut self) -> Result<(), Error> {
        let deadline = self.engine.leader().deadline_after(self.engine.leader().cluster().timeout);
        loop {
            self.engine.follow()?;
            let left = self.engine.leader().until(deadline);
            // A new leader knows only after a while that there is no other program.
            let is_decided = self.engine.partitions().all_in(State::Open) != 0
                || self.engine.worker().other().is_some()
                || left.is_zero();
            let leader = self.engine.leader_mut();
            if !leader.is_allowed() {
                leader.check_allowed(Duration::MAX)?;
            } else if is_decided && leader.is_idle() {
                return Ok(());
            }
            let until_decided = Some(left).filter(|left| !left.is_zero()).unwrap_or(TURN_MAX);
            leader.wait_for_answers(until_decided.min(leader.until_not_allowed()))?;
        }
    }

    /// Waits until all partitions have a position, whoever has them. If some began later, they would lack events.
    fn wait_for_creation(&mut self, admin: &mut Admin) -> Result<(), Error> {
        let deadline = self.engine.leader().deadline_after(self.engine.leader().cluster().timeout);
        let name = self.engine.worker().name().to_owned();
        while stored_positions(admin, &name)?.len() < PARTITIONS {
            if self.engine.leader().until(deadline).is_zero() {
                let text = format!("another worker has not stored where consumer '{name}' starts; try again");
                return Err(Error::NotReady { text });
            }
            self.engine.leader_mut().turn(CREATION_INTERVAL)?;
            self.engine.follow()?;
        }
        self.engine.forget_start();
        Ok(())
    }

    /// So deleted events are an error of this call already.
    fn wait_for_subscription(&mut self) -> Result<(), Error> {
        self.arrange();
        while self.readers.front().is_subscribing() {
            if let Err(error) = self.readers.front_mut().receive(TURN_MAX) {
                self.explain_gap(error, Duration::MAX)?;
                self.readers.pause(self.engine.partitions_mut());
            }
        }
        Ok(())
    }
}
