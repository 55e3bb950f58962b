//! Decides where a read starts and ends, and fails if it would lack events.
//!
//! The library, the commands, HTTP and the clients in other languages each have a way to say 'from 9 o'clock until now'. The offsets
//! depend on retention, the archive and the leader's clock, so separate computations would differ in rare cases. Each interface
//! therefore only fills in a [`Read`], calls [`Cluster::open_read`], and shows the warnings in its own way.
//!
//! Opening a read asks the nodes and subscribes. In this folder, only `reset.rs` changes what the cluster stores.

mod reset;
mod start;

use std::time::{SystemTime, UNIX_EPOCH};

pub use self::reset::{Reset, ResetTo};
use tercet_core::entry::{KEY_ATTRIBUTE, Passing};

use self::start::explain_losses;
use super::admin::archive::Reader;
use super::cluster::Cluster;
use super::end::End;
use super::error::Error;
use super::error::warn::log_warnings;
use super::subscriber::filter::Filter;
use super::subscriber::{StartAt, Subscriber};

/// Where a read starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadFrom {
    /// A place in the log.
    At(StartAt),
    /// The first event that was written at this time or later. `UNIX_EPOCH` stands for the earliest stored event.
    Time(SystemTime),
    /// The reader passes exactly these missing events, for example because it continues an earlier read.
    #[doc(hidden)]
    Passing(StartAt, Passing),
}

/// Whether a read ends with the events that exist at its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogEnd {
    /// It also gets later events.
    #[default]
    Follow,
    /// Only the leader knows that end, so without a leader the read fails.
    OfLeader,
}

/// A read ends at the first of these.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Until {
    /// The first offset that isn't read.
    pub offset: Option<u64>,
    /// No event that was written at this time or later is read.
    pub time: Option<SystemTime>,
    /// The end of the log.
    pub log_end: LogEnd,
}

/// What a user wants to read.
#[derive(Clone, Copy, Debug)]
pub struct Read<'a> {
    /// As for [`Cluster::subscribe_to`].
    pub filters: &'a [&'a str],
    /// The names and values of attributes that each event must have, such as its key.
    pub attributes: &'a [(&'a str, &'a [u8])],
    /// Where it starts.
    pub from: ReadFrom,
    /// Where it ends.
    pub until: Until,
}

impl<'a> Read<'a> {
    /// A read without an end.
    #[must_use]
    pub fn new(filters: &'a [&'a str], from: ReadFrom) -> Self {
        Self { filters, attributes: &[], from, until: Until::default() }
    }
}

/// A read that has begun.
#[derive(Debug)]
pub struct Reading {
    /// The subscriber, which stops at the end of the read.
    pub subscriber: Subscriber,
    /// Lines for the user, without the word 'warning'.
    pub warnings: Vec<String>,
}

impl Reading {
    #[doc(hidden)]
    pub const fn new(subscriber: Subscriber, warnings: Vec<String>) -> Self {
        Self { subscriber, warnings }
    }

    /// Logs the warnings.
    #[must_use]
    pub fn into_subscriber(self) -> Subscriber {
        log_warnings(&self.warnings);
        self.subscriber
    }
}

/// The warning for a start beyond the next event. The log may end there, or the node may be behind.
#[doc(hidden)]
pub fn explain_start_beyond_end(start: u64, last: u64) -> String {
    format!(
        "the next event to print is {start}, but the last one known to be committed is {last}; `tercet status` shows what each \
         node knows"
    )
}

/// A node that is cut off doesn't know the latest event.
fn explain_stale_latest(subscriber: &Subscriber) -> Option<String> {
    let leader = subscriber.links().leader();
    leader.is_none().then(|| {
        format!(
            "the node has no leader, so the read starts after its own last event, at offset {}; it can get events that were \
             published before now",
            subscriber.position().offset
        )
    })
}

impl Cluster {
    /// Subscribes to committed events at the first node that answers. `filter` is a topic, or a prefix that ends in
    /// `*`; an empty one selects everything.
    ///
    /// # Errors
    /// The filter is not allowed, deleted events from that offset on may have matched it, or no node answers in time.
    pub fn subscribe(&self, from: StartAt, filter: &str) -> Result<Subscriber, Error> {
        self.subscribe_to(from, &[filter])
    }

    /// Like [`subscribe`](Self::subscribe), for the events that match any of 1 to 32 filters, in the order of the log.
    ///
    /// ```no_run
    /// # let cluster = tercet::Cluster::new("127.0.0.1:9001")?;
    /// let subscriber = cluster.subscribe_to(tercet::StartAt::Earliest, &["fills", "orders.*"])?;
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for `subscribe`.
    pub fn subscribe_to(&self, from: StartAt, filters: &[&str]) -> Result<Subscriber, Error> {
        Ok(self.open_read(&Read::new(filters, ReadFrom::At(from)))?.into_subscriber())
    }

    /// Like [`subscribe_to`](Self::subscribe_to), for the events whose attribute `key` has exactly this value. The node finds them without
    /// reading the whole log.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # let cluster = tercet::Cluster::new("127.0.0.1:9001")?;
    /// let mut order = cluster.subscribe_by_key(tercet::StartAt::Earliest, &["orders.*"], "order-1001")?;
    /// order.end_before(cluster.last_offset()?.unwrap_or(0) + 1);
    /// while let Some(event) = order.next(Duration::MAX)? {
    ///     println!("{} {}", event.offset, event.topic);
    /// }
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// # Errors
    /// The key is empty, or longer than an event allows. And those of `subscribe`.
    pub fn subscribe_by_key(
        &self,
        from: StartAt,
        filters: &[&str],
        key: impl AsRef<[u8]>,
    ) -> Result<Subscriber, Error> {
        let attributes = &[(KEY_ATTRIBUTE, key.as_ref())];
        Ok(self.open_read(&Read { attributes, ..Read::new(filters, ReadFrom::At(from)) })?.into_subscriber())
    }

    /// Starts at the oldest event from which on none of this filter is missing. Unlike `earliest`, that can skip stored events.
    #[doc(hidden)]
    pub fn subscribe_after_gaps(&self, filter: &str) -> Result<Subscriber, Error> {
        let from = ReadFrom::Passing(StartAt::Earliest, Passing::NONE);
        Ok(self.open_read(&Read::new(&[filter], from))?.subscriber)
    }

    /// Begins a read, for the library, the commands and the clients in other languages.
    ///
    /// # Errors
    /// As for [`subscribe_to`](Self::subscribe_to). A time, and the end of the log, need a leader.
    #[doc(hidden)]
    pub fn open_read(&self, read: &Read<'_>) -> Result<Reading, Error> {
        let mut filter = Filter::parse(read.filters)?;
        read.attributes.iter().try_for_each(|(name, value)| filter.require(name, value))?;
        let mut warnings = Vec::new();
        // Before the subscription, because the end is the last event at the time of this call.
        let end = self.resolve_read_end(&read.until)?;
        let mut reading = self.open_start(&filter, read.from)?;
        if let (ReadFrom::At(StartAt::Offset(offset)), Some(last)) = (read.from, end.committed_last())
            && offset > last + 1
        {
            warnings.push(explain_start_beyond_end(offset, last));
        }
        *reading.subscriber.end_mut() = end;
        reading.warnings.splice(..0, warnings);
        Ok(reading)
    }

    /// Computes where a read ends. A consumer has no end, so a caller that wants an end checks the result itself.
    #[doc(hidden)]
    pub fn resolve_read_end(&self, until: &Until) -> Result<End, Error> {
        let mut end = End::NEVER;
        match until.log_end {
            LogEnd::Follow => {}
            LogEnd::OfLeader => end.limit_to_committed(self.last_offset()?.unwrap_or(0)),
        }
        until.offset.into_iter().for_each(|offset| end.limit_to_offset(offset));
        if let Some(time) = until.time {
            // The read fails before its first event if the clock has gone back already.
            self.check_clocks_at(time, u64::MAX)?;
            end.limit_to_time(time);
        }
        Ok(end)
    }

    /// The start of [`open_read`](Self::open_read).
    pub(super) fn open_start(&self, filter: &Filter, from: ReadFrom) -> Result<Reading, Error> {
        let open = |start, passing| Subscriber::open(self, start, filter.clone(), passing);
        match from {
            ReadFrom::At(start) => {
                let subscriber = open(start, None)?;
                let warning = match start {
                    StartAt::Earliest => subscriber.stored().and_then(|stored| explain_losses(&stored.lost)),
                    StartAt::Latest => explain_stale_latest(&subscriber),
                    StartAt::Offset(_) | StartAt::Position(_) => None,
                };
                Ok(Reading::new(subscriber, Vec::from_iter(warning)))
            }
            ReadFrom::Passing(start, passing) => Ok(Reading::new(open(start, Some(passing))?, Vec::new())),
            ReadFrom::Time(time) if time == UNIX_EPOCH => {
                self.open_start(filter, ReadFrom::At(StartAt::Earliest))
            }
            ReadFrom::Time(time) => {
                let mut warnings = Vec::new();
                let offset = self.find_offset_since(Reader::Filter(filter.text()), time, &mut warnings)?;
                Ok(Reading::new(open(StartAt::Offset(offset), Some(Passing::NONE))?, warnings))
            }
        }
    }
}
