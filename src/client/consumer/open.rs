//! Opens a consumer: checks the name and the start.

use super::Consumer;
use super::background::Handle;
use super::engine::Engine;
use super::leader_queue::LeaderQueue;
use super::outputs::dead_letter_topic;
use super::readers::Readers;
use super::worker::Worker;
use crate::base::ids::Offset;
use crate::client::admin::Admin;
use crate::client::cluster::Cluster;
use crate::client::consumer::standby::Standby;
use crate::client::error::Error;
use crate::client::error::warn::warn;
use crate::client::subscriber::filter::Filter;
use crate::client::subscriber::{StartAt, Subscriber};
use crate::client::table::{State, Table};
use crate::entry::{PARTITIONS, validate_topic};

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
    cluster.retry("consumer", name, || open_once(cluster, (name, is_shared), start, &filter, table))
}

fn open_once(
    cluster: &Cluster,
    (name, is_shared): (&str, bool),
    wanted: StartAt,
    filter: &Filter,
    table: &str,
) -> Result<Consumer, Error> {
    let state = (!table.is_empty()).then(|| State::open(cluster, (name, is_shared), table)).transpose()?;
    let mut admin = Admin::new(cluster)?;
    let start = find_start(&mut admin, name, is_shared, wanted)?;
    if start == Some(wanted)
        && wanted != StartAt::Latest
        && state.as_ref().is_some_and(|(_, has_rows)| *has_rows)
    {
        warn(format_args!(
            "warning: the consumer '{name}' is new and reads old events, but its state '{table}' has rows already; if these include \
             those events, they count twice. Then use a new table, or start at the latest event"
        ));
    }
    // Before the name is opened. So if the start or the filter is refused, the name stays as it is.
    if let Some(StartAt::Offset(offset)) = start {
        cluster.check_offset(offset, (filter.text(), ""))?;
    }
    let mut list = vec![Subscriber::open(cluster, start.unwrap_or(StartAt::Latest), filter.clone())?];
    if start.is_none() {
        list[0].forget_passed();
    }
    let position = list[0].position();
    if start == Some(StartAt::Earliest) && position.offset > 1 {
        cluster.warn_of_deleted_rows(name, |other| other != table && filter.matches(other));
    }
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
    let (waker, mut readers) = (leader.waker(), Readers::new(list));
    let mut engine =
        Engine::new(leader, start.map(|_| Offset(position.offset)), state.map(|(state, _)| state));
    let standby =
        engine.wait_until_open(&mut readers, &mut admin, || Standby::add(position.cluster_id, name));
    // After an error, dropping the consumer stores what was opened.
    let mut consumer = Consumer {
        name: name.to_owned(),
        waker,
        engine: Handle::new(engine),
        readers,
        standby: None,
        keeps_thread: false,
    };
    consumer.standby = standby?;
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
    let positions = admin.positions_of(name)?;
    // An earlier worker has stored only some.
    let start = positions.iter().min().map_or(start, |first| StartAt::Offset(*first));
    Ok((positions.len() < PARTITIONS).then_some(start))
}
