//! Where the events come from.

use std::time::Duration;

use super::SubscribeOptions;
use crate::base::ids::Offset;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::interrupt::Interrupt;
use crate::cli::terminal::output::print_stderr;
use crate::entry::KeepRule;
use crate::{Cluster, Consumer, Error, StartAt, StoredEvent, Subscriber, Waker};

const RULES_TIMEOUT: Duration = Duration::from_millis(300);

pub enum Source {
    Subscriber(Box<Subscriber>),
    Consumer(Box<Consumer>),
}

impl Source {
    /// Says so if `--from` has no effect, because the consumer is known.
    pub fn open(options: &SubscribeOptions, cluster: &Cluster, from: StartAt) -> Result<Self, Error> {
        let filters: Vec<&str> = options.topic.iter().map(String::as_str).collect();
        warn_of_skipped_archive(cluster, &filters, from, options.consumer.as_deref());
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
    let is_kept =
        |name: &String| cluster.archive_state().is_ok_and(|it| it.rules.keeps_topic_from(name).0 == 1);
    if let Some(name) = cluster.find_read_table(filters).filter(|name| !is_kept(name)) {
        print_stderr(format_args!(
            "warning: the rows of the table '{name}' whose events retention has deleted are not printed; to copy a table, use \
             `tercet table export`"
        ));
    }
}

/// A reader starts only where all its filters are kept, although the archive can have older events for some.
fn warn_of_skipped_archive(cluster: &Cluster, filters: &[&str], from: StartAt, consumer: Option<&str>) {
    // A reader needs no leader, so it doesn't wait for one.
    let quick = cluster.clone().with_timeout(RULES_TIMEOUT);
    let Some(state) = (from != StartAt::Latest).then(|| quick.archive_state().ok()).flatten() else { return };
    let is_read = |rule: &&KeepRule| {
        let covers = |filter: &&str| {
            KeepRule { pattern: (*filter).to_owned(), ..KeepRule::clone(rule) }.covers(&rule.pattern)
        };
        filters.is_empty() || filters.iter().any(|filter| rule.covers(filter) || covers(filter))
    };
    let Some(oldest) = state.rules.rules.iter().filter(is_read).min_by_key(|rule| rule.keeping.first_offset)
    else {
        return;
    };
    let position = consumer.and_then(|name| quick.consumer_status(name).ok()?.position);
    let asked = position.unwrap_or(if let StartAt::Offset(offset) = from { offset } else { 0 });
    let start = state.rules.find_start(&filters.join(" "), Offset(asked)).min(state.log_start);
    let first = oldest.keeping.first_offset.max(Offset(asked));
    if first < start {
        print_stderr(format_args!(
            "warning: '{}' is kept from offset {first} on, but not all events of this reader's topics are kept before offset {start}. \
             To get the older ones, read that topic alone with --from {first}",
            oldest.pattern
        ));
    }
}
