//! The consumer of `--consumer`. It reads the events of the load, and stores its position as a program would.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use super::mix::Mix;
use crate::cli::terminal::exit::{FAILED, Failure};
use crate::cli::terminal::output::print_stderr;
use crate::{Cluster, Consumer, Error, StartAt};

/// The longest wait for an event. Then it checks whether the load has ended.
const WAIT: Duration = Duration::from_millis(20);
const LAG_MAX: Duration = Duration::from_secs(1);

pub struct LoadConsumer {
    cluster: Cluster,
    name: String,
    consumer: Consumer,
}

impl LoadConsumer {
    pub fn open(cluster: &Cluster, mix: Mix, unique: u128) -> Result<Self, Failure> {
        let name = format!("bench-{unique:x}");
        let consumer = cluster.consumer_of(&name, StartAt::Latest, &mix.list_topics())?;
        Ok(Self { cluster: cluster.clone(), name, consumer })
    }

    /// Reads until the load has ended, and then deletes the consumer.
    pub fn run(mut self, has_load_ended: &AtomicBool) -> Result<(), Failure> {
        let read = self.read(has_load_ended);
        let Self { cluster, name, consumer } = self;
        drop(consumer);
        let deleted = cluster.delete_consumer(&name).map_err(|error| {
            let advice = format!("it delays retention until you run `tercet consumer delete {name}`");
            Failure::new(FAILED, format!("cannot delete the consumer: {error}; {advice}"))
        });
        deleted?;
        Ok(read?)
    }

    fn read(&mut self, has_load_ended: &AtomicBool) -> Result<(), Error> {
        let mut last_written_ns = None;
        while !has_load_ended.load(Ordering::Relaxed) {
            last_written_ns = self.consumer.next(WAIT)?.map(|event| event.written_unix_ns);
        }
        let lag = last_written_ns.and_then(|ns| (UNIX_EPOCH + Duration::from_nanos(ns)).elapsed().ok());
        if let Some(lag) = lag.filter(|lag| *lag > LAG_MAX) {
            print_stderr(format_args!(
                "warning: the consumer was {lag:.1?} behind at the end, so it has read only a part of the load"
            ));
        }
        Ok(())
    }
}
