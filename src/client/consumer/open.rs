//! Opens a consumer: checks the name, chooses the start, and creates the readers, the engine and the thread.
//!
//! The caller's start counts only for partitions without a stored position. The subscription comes before the name is opened, so a
//! start or a filter that the cluster refuses leaves no consumer behind.
//!
//! Opening changes the cluster: it creates a new consumer and stores its start, and increases the epoch of each assigned partition.

use tercet_core::base::ids::Offset;
use tercet_core::entry::{PARTITIONS, Passing};
use tercet_core::protocol::client::Opening;

use super::Consumer;
use super::background::Handle;
use super::driver::Driver;
use super::engine::Engine;
use super::leader_queue::LeaderQueue;
use super::outputs::dead_letter_topic;
use super::partitions::{BEHIND, FRONT};
use super::readers::Readers;
use super::worker::Worker;
use crate::admin::archive::Reader;
use crate::cluster::Cluster;
use crate::consumer::standby::Standby;
use crate::error::Error;
use crate::error::warn::warn;
use crate::producer_name::check_consumer_name;
use crate::read::{Read, ReadFrom};
use crate::requests::single::Requester;
use crate::subscriber::filter::Filter;
use crate::subscriber::{StartAt, Subscriber};
use crate::table::{State, Table};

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
    /// The name or the filter is not allowed, the consumer would skip events of an added or a dropped topic, it has a state, unread events were deleted, the log doesn't have the
    /// offset where a new consumer starts, or there is no leader in time.
    pub fn consumer(&self, name: &str, start: StartAt, filter: &str) -> Result<Consumer, Error> {
        self.consumer_of(name, start, &[filter])
    }

    /// Like [`consumer`](Self::consumer), but all programs with this name share the events, and take over from each other.
    ///
    /// Each event belongs to one of 64 partitions, and each partition to one program at a time. Events with the same value of the
    /// attribute `key` are in the same partition, so they are handled one after the other, in order. Events without it have no order.
    /// If their filters differ, only the programs with the most topics, or else the newest filter, get events. A shared consumer counts as 64 names.
    ///
    /// ```no_run
    /// # use tercet::{Cluster, Event, StartAt};
    /// # fn send_mail(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
    /// # let cluster = Cluster::new("127.0.0.1:9001")?;
    /// cluster.publisher("shop")?.publish(Event::new("orders.new", "tea").key("alice"))?;
    ///
    /// // Start as many copies as you like.
    /// let mut orders = cluster.shared_consumer("mailer", StartAt::Earliest, "orders.*")?;
    /// orders.run(|order, _| Ok(send_mail(order.body)?))?;
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for `consumer`. Also if a consumer that isn't shared has this name, or a node has a release without shared consumers.
    pub fn shared_consumer(&self, name: &str, start: StartAt, filter: &str) -> Result<Consumer, Error> {
        self.shared_consumer_of(name, start, &[filter])
    }

    /// Like [`consumer`](Self::consumer), with [several filters](Self::subscribe_to).
    ///
    /// # Errors
    /// As for `consumer`.
    pub fn consumer_of(&self, name: &str, start: StartAt, filters: &[&str]) -> Result<Consumer, Error> {
        self.open_consumer(name, false, &Read::new(filters, ReadFrom::At(start)))
    }

    /// Like [`shared_consumer`](Self::shared_consumer), with [several filters](Self::subscribe_to).
    ///
    /// # Errors
    /// As for `shared_consumer`.
    pub fn shared_consumer_of(
        &self,
        name: &str,
        start: StartAt,
        filters: &[&str],
    ) -> Result<Consumer, Error> {
        self.open_consumer(name, true, &Read::new(filters, ReadFrom::At(start)))
    }

    /// Opens a consumer, for the library, the commands and the clients in other languages.
    /// A new consumer starts as [`open_read`](Self::open_read) does. A consumer has no end.
    ///
    /// # Errors
    /// As for [`shared_consumer`](Self::shared_consumer).
    #[doc(hidden)]
    pub fn open_consumer(&self, name: &str, is_shared: bool, read: &Read<'_>) -> Result<Consumer, Error> {
        open(self, &Wanted { name, is_shared, read, table: "" })
    }
}

impl Table {
    /// Like [`Cluster::consumer_of`], for a consumer whose state is this table. The cluster refuses other writers. [`Outputs::get`](crate::Outputs::get)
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
        self.open_consumer(name, false, &Read::new(filters, ReadFrom::At(start)))
    }

    /// Like [`Cluster::shared_consumer_of`], with this table as the state. Each key that an event uses must be the event's own key, or that
    /// and `|` and anything. So each row belongs to one partition.
    ///
    /// # Errors
    /// As for `shared_consumer_of`.
    pub fn shared_consumer(&self, name: &str, start: StartAt, filters: &[&str]) -> Result<Consumer, Error> {
        self.open_consumer(name, true, &Read::new(filters, ReadFrom::At(start)))
    }

    /// Like [`Cluster::open_consumer`], with this table as the state.
    ///
    /// # Errors
    /// As for `shared_consumer_of`.
    #[doc(hidden)]
    pub fn open_consumer(&self, name: &str, is_shared: bool, read: &Read<'_>) -> Result<Consumer, Error> {
        open(self.cluster(), &Wanted { name, is_shared, read, table: self.name() })
    }
}

/// The consumer that a program asks for.
struct Wanted<'a> {
    name: &'a str,
    is_shared: bool,
    read: &'a Read<'a>,
    /// The table with its state, or empty.
    table: &'a str,
}

fn open(cluster: &Cluster, wanted: &Wanted<'_>) -> Result<Consumer, Error> {
    let name = wanted.name;
    check_consumer_name(name)?;
    assert!(wanted.read.attributes.is_empty(), "a consumer's position would skip the other events");
    let filter = Filter::parse(wanted.read.filters)?;
    if filter.names(&dead_letter_topic(name)) {
        return Err(Error::BadName(format!(
            "consumer '{name}' doesn't receive its own dead letters; use another name to read them"
        )));
    }
    cluster.retry("consumer", name, || open_once(cluster, wanted, &filter))
}

/// A subscription at the start of a new consumer.
struct Begun {
    subscriber: Subscriber,
    /// The leader has stored the start. Otherwise each partition stores it when it is opened.
    is_stored: bool,
}

/// Subscribes where the partitions without a position begin, and lets the leader store that start.
///
/// `None`: another program has created the consumer meanwhile, with another start.
fn begin_new(
    cluster: &Cluster,
    requester: &mut Requester,
    wanted: &Wanted<'_>,
    filter: &Filter,
    from: ReadFrom,
) -> Result<Option<Begun>, Error> {
    // This runs before the name is opened. So if the start or the filter is refused, the name stays as it is.
    if let ReadFrom::At(StartAt::Offset(offset)) = from {
        cluster.check_offset(offset, Reader::Filter(filter.text()))?;
    }
    // A node's own end of the log can lack events that are acknowledged.
    let from = match from {
        ReadFrom::At(StartAt::Latest) => {
            ReadFrom::At(StartAt::Offset(cluster.last_offset()?.unwrap_or(0) + 1))
        }
        other => other,
    };
    let subscriber = cluster.open_start(filter, from)?.into_subscriber();
    let position = Offset(subscriber.position().offset);
    let passing = subscriber.passing();
    // Before that offset, the consumer gets only the kept tables.
    let first_complete = position.max(passing.before);
    if from == ReadFrom::At(StartAt::Earliest) && first_complete > Offset(1) {
        cluster.check_rows_are_stored(wanted.name, filter, wanted.table)?;
    }

    // A single position needs no agreement: the program that gets the name stores its start.
    if !wanted.is_shared && passing.is_none() {
        return Ok(Some(Begun { subscriber, is_stored: false }));
    }
    let opening = Opening::Create {
        position,
        passing,
        is_shared: wanted.is_shared,
        filter: filter.text(),
        table: wanted.table,
    };
    let stored = requester.open_consumer(wanted.name, opening)?;
    // This subscription must not pass events that were deleted after another program's start.
    let is_own = stored.position == position && requester.fetch_passing(wanted.name, u64::MAX)? == passing;
    Ok(is_own.then_some(Begun { subscriber, is_stored: true }))
}

fn open_once(cluster: &Cluster, wanted: &Wanted<'_>, filter: &Filter) -> Result<Consumer, Error> {
    let Wanted { name, is_shared, table, .. } = *wanted;
    let state = (!table.is_empty()).then(|| State::open(cluster, is_shared, table)).transpose()?;
    let mut requester = Requester::new(cluster)?;
    let start = choose_start(&mut requester, name, is_shared, wanted.read.from)?;
    if start.is_some() && state.is_some() {
        cluster.check_new_state(table)?;
    }

    let begun = match start {
        Some(from) => begin_new(cluster, &mut requester, wanted, filter, from)?,
        None => None,
    };
    let start = start.filter(|_| begun.is_some());
    let must_store_start = begun.as_ref().is_some_and(|begun| !begun.is_stored);
    let mut list = vec![match begun {
        Some(begun) => begun.subscriber,
        // For a known consumer, this subscription only checks the filter and finds the cluster's id.
        None => Subscriber::open(cluster, StartAt::Latest, filter.clone(), None)?,
    }];
    let position = list[FRONT].position();

    let expected = Cluster { cluster_id: Some(position.cluster_id), ..cluster.clone() };
    if is_shared {
        // The second reader serves partitions that are far behind. With `watch_other`, a wait for the first reader covers it too.
        list.push(Subscriber::paused(&expected, filter.clone())?);
        list[FRONT].links().watch_other(list[BEHIND].links())?;
    }
    let worker =
        Worker::new(name, filter.text(), is_shared, start.is_some(), &*cluster.system).with_table(table);
    let unstored_start = must_store_start.then_some(Offset(position.offset));
    let leader = LeaderQueue::new(cluster, &expected, Engine::new(worker, unstored_start, state))?;
    list[FRONT].links().watch_other(leader.links())?;

    let waker = leader.waker();
    let mut readers = Readers::new(list);
    let mut driver = Driver::new(leader);
    let standby =
        driver.wait_until_open(&mut readers, &mut requester, || Standby::add(position.cluster_id, name));
    // After an error, dropping the consumer stores what was opened.
    let mut consumer = Consumer {
        name: name.to_owned(),
        waker,
        driver: Handle::new(driver),
        readers,
        standby: None,
        keeps_thread: false,
        is_new: start == Some(wanted.read.from),
    };
    consumer.standby = standby?;
    // Another program may have opened the name first.
    consumer.is_new &= is_shared || consumer.position() == Some(position.offset);
    consumer.driver.start_thread();
    Ok(consumer)
}

/// Where partitions without a position begin. `None`: all have one.
fn choose_start(
    requester: &mut Requester,
    name: &str,
    is_shared: bool,
    start: ReadFrom,
) -> Result<Option<ReadFrom>, Error> {
    let position = requester.position_of(name)?;
    if !is_shared {
        return Ok(position.is_none().then_some(start));
    }
    if let Some(position) = position {
        return Err(Error::BadName(format!(
            "'{name}' is not a shared consumer; choose another name, and start it at offset {position}. The new consumer gets the \
             outputs of '{name}' as events, so leave their topics out of its filter"
        )));
    }
    let positions = requester.positions_of(name)?;
    if positions.len() >= PARTITIONS {
        return Ok(None);
    }
    let Some(&lowest) = positions.iter().min() else { return Ok(Some(start)) };
    // After an unfinished creation, the other partitions must not begin later. But the rest of a deleted consumer looks the same.
    warn(format_args!(
        "warning: only {} of the {PARTITIONS} partitions of consumer '{name}' have a position, so the others begin at offset {lowest}. \
         That is right if it is new. If it was being deleted, stop its workers, and reset or delete it",
        positions.len()
    ));
    let first = StartAt::Offset(lowest);
    // `u64::MAX` has the bits of all 64 partitions.
    Ok(Some(match requester.fetch_passing(name, u64::MAX)? {
        Passing::NONE => ReadFrom::At(first),
        passing => ReadFrom::Passing(first, passing),
    }))
}
