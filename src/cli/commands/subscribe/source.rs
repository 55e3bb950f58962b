//! The source of the events of `tercet subscribe`: a subscriber, or with `--consumer` a consumer.
//!
//! Only a consumer has a position in the cluster. For a subscriber, the calls that store a position do nothing.
//!
//! An event must not count as done before it is printed. So `next` doesn't move the position; `finish_before` does. The consumer stores
//! that position by itself from time to time, and `store` waits until the cluster has it.

use std::time::Duration;

use tercet_client::{
    Cluster, Consumer, End, Error, LogEnd, Read, ReadFrom, Reading, StartAt, StoredEvent, Subscriber, Until,
    Waker,
};
use tercet_core::base::shell::reset_command;

use super::SubscribeOptions;
use crate::terminal::exit::Failure;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::print_stderr;

pub enum Source {
    Subscriber(Box<Subscriber>),
    Consumer(Box<Consumer>),
}

impl Source {
    /// Also returns the end of the read. Prints the warnings, and says so if `--from` has no effect, because the consumer is known.
    pub fn open(
        options: &SubscribeOptions,
        cluster: &Cluster,
        from: ReadFrom,
    ) -> Result<(Self, End), Failure> {
        let stored = options.consumer.as_ref().map(|name| cluster.find_binding(name)).transpose()?.flatten();
        // The leader would accept this as the first opening after an upgrade, and forget the state.
        if let Some((name, stored)) =
            options.consumer.as_ref().zip(stored.as_ref().filter(|it| !it.table.is_empty()))
        {
            let table = &stored.table;
            let text = format!(
                "consumer '{name}' has the state '{table}', which would lack the printed events; use --from instead of --consumer"
            );
            return Err(Error::needs_choice(text).into());
        }
        let filters = match &options.topic[..] {
            [] => stored.as_ref().map_or("*", |stored| &stored.filter).split(' ').collect(),
            topics => Vec::from_iter(topics.iter().map(String::as_str)),
        };
        let log_end = if options.until_end { LogEnd::OfLeader } else { LogEnd::Follow };
        let until = Until { offset: options.until_offset, time: options.until_time, log_end };
        let attributes = &options.list_attributes();
        let read = Read { filters: &filters, attributes, from, until };
        let advise = |error| advise_on_end(error, options.until_end);
        let Some(name) = &options.consumer else {
            let Reading { mut subscriber, warnings, .. } = cluster.open_read(&read).map_err(advise)?;
            print_warnings(&warnings);
            // The read gets every event from this offset on. Above 1, earlier events may be missing.
            let first_complete = subscriber.position().offset.max(subscriber.passing().before.0);
            if options.json
                && attributes.is_empty()
                && from == ReadFrom::At(StartAt::Earliest)
                && first_complete > 1
            {
                warn_of_deleted_rows(cluster, &filters);
            }
            // The subscriber no longer stops by itself. The caller checks the end, in the same way as for a consumer.
            let end = subscriber.take_end();
            return Ok((Self::Subscriber(Box::new(subscriber)), end));
        };

        let end = cluster.resolve_read_end(&until)?;
        let consumer = cluster.open_consumer(name, options.share, &read)?;
        if let Some(from) = options.from.as_ref().filter(|_| !consumer.is_new()) {
            let place = match consumer.position() {
                Some(position) => format!("offset {position}"),
                None => "its stored position".to_owned(),
            };
            tracing::info!(
                "consumer '{name}' continues at {place}: --from is only for new consumers. To start there, first use `{}`",
                reset_command(name, from)
            );
        }
        Ok((Self::Consumer(Box::new(consumer)), end))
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
            // After a signal, the program that reads stdout may lack events. So this returns an error.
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

fn advise_on_end(error: Error, needs_end: bool) -> Failure {
    let lacks_leader = needs_end && matches!(error, Error::NoLeader { .. });
    let mut failure = Failure::from(error);
    if lacks_leader {
        failure.line += ". Only a leader knows the end of the log; to read what a node has, use --until-offset in place of --until-end";
    }
    failure
}

/// The user may want to copy a table, but the log lacks the rows whose events retention has deleted.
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

fn print_warnings(warnings: &[String]) {
    warnings.iter().for_each(|warning| print_stderr(format_args!("warning: {warning}")));
}
