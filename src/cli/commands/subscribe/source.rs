//! Where the events come from.

use std::time::Duration;

use super::SubscribeOptions;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::interrupt::Interrupt;
use crate::cli::terminal::output::print_stderr;
use crate::{Cluster, Consumer, Error, StartAt, StoredEvent, Subscriber, Waker};

pub enum Source {
    Subscriber(Box<Subscriber>),
    Consumer(Box<Consumer>),
}

impl Source {
    /// Says so if `--from` has no effect, because the consumer is known.
    pub fn open(options: &SubscribeOptions, cluster: &Cluster, from: StartAt) -> Result<Self, Error> {
        let filters: Vec<&str> = options.topic.iter().map(String::as_str).collect();
        let Some(name) = &options.consumer else {
            let subscriber = cluster.subscribe_to(from, &filters)?;
            if options.json && from == StartAt::Earliest && subscriber.position().offset > 1 {
                warn_of_deleted_rows(cluster, &filters);
            }
            return Ok(Self::Subscriber(Box::new(subscriber)));
        };
        let ignored = options.from.as_ref().filter(|_| cluster.consumer_status(name).is_ok());
        let open = if options.share { Cluster::shared_consumer_of } else { Cluster::consumer_of };
        let consumer = open(cluster, name, from, &filters)?;
        if let Some((from, position)) = ignored.zip(consumer.position()) {
            tracing::info!(
                "consumer '{name}' continues at offset {position}: --from is only for new consumers. To start there, first use \
                 `tercet consumer reset {name} --to {from}`"
            );
        }
        Ok(Self::Consumer(Box::new(consumer)))
    }

    pub fn next(&mut self, timeout: Duration) -> Result<Option<StoredEvent<'_>>, Error> {
        match self {
            Self::Subscriber(subscriber) => subscriber.next(timeout),
            Self::Consumer(consumer) => consumer.next_open(timeout),
        }
    }

    /// A consumer's events before this offset are done.
    pub fn finish_before(&mut self, offset: u64) {
        if let Self::Consumer(consumer) = self {
            consumer.finish_before(offset);
        }
    }

    /// Stores a consumer's position.
    pub fn store(&mut self) -> Result<(), Error> {
        match self {
            Self::Subscriber(_) => Ok(()),
            Self::Consumer(consumer) => consumer.flush(),
        }
    }

    /// Stores a consumer's position at the end.
    pub fn close(&mut self, interrupt: &Interrupt) -> Result<(), Failure> {
        if let Self::Consumer(_) = self {
            // After a signal, the reader may not have taken everything.
            interrupt.check()?;
        }
        Ok(self.store()?)
    }

    pub fn waker(&self) -> Waker {
        match self {
            Self::Subscriber(subscriber) => subscriber.waker(),
            Self::Consumer(consumer) => consumer.waker(),
        }
    }

    /// The offset of the next event. Zero: a consumer stands by.
    pub fn position(&self) -> u64 {
        match self {
            Self::Subscriber(subscriber) => subscriber.position().offset,
            Self::Consumer(consumer) => consumer.position().unwrap_or(0),
        }
    }

    pub fn last_offset(&self) -> Option<u64> {
        match self {
            Self::Subscriber(subscriber) => subscriber.last_offset(),
            Self::Consumer(consumer) => consumer.last_offset(),
        }
    }
}

/// The events may be meant as a copy.
fn warn_of_deleted_rows(cluster: &Cluster, filters: &[&str]) {
    if let Some(name) = cluster.find_read_table(filters) {
        print_stderr(format_args!(
            "warning: the rows of the table '{name}' whose events retention has deleted are not printed; to copy a table, use \
             `tercet table export`"
        ));
    }
}
