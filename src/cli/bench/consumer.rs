//! The consumer of `--consumer`. It reads the events of the load, and stores its position as a program would.
//!
//! So the measurement includes the work that a consumer causes. This file creates a consumer `bench-…` in the measured cluster, and deletes
//! it after the load.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tercet_client::{Cluster, Consumer, StartAt};

use super::args::BenchOptions;
use super::target::check_transport;
use crate::terminal::exit::{FAILED, Failure};

/// The longest wait for an event. Then the consumer checks whether the load has ended.
const WAIT: Duration = Duration::from_millis(20);
/// After the load, the consumer gets this long for the last events.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

pub struct LoadConsumer {
    cluster: Cluster,
    name: String,
    consumer: Consumer,
    wants_shared_memory: bool,
}

impl LoadConsumer {
    pub fn open(cluster: &Cluster, options: &BenchOptions, unique: u128) -> Result<Self, Failure> {
        let name = format!("bench-{unique:x}");
        let consumer = cluster.consumer_of(&name, StartAt::Latest, &options.mix.list_topics())?;
        Ok(Self { cluster: cluster.clone(), name, consumer, wants_shared_memory: options.shared_memory })
    }

    /// Reads until the load has ended, and then deletes the consumer.
    pub fn run(mut self, has_load_ended: &AtomicBool) -> Result<(), Failure> {
        let read = self.read(has_load_ended);
        let Self { cluster, name, consumer, wants_shared_memory } = self;
        let uses_shared_memory = consumer.uses_shared_memory();
        drop(consumer);

        // A consumer that is left behind would delay retention, so it is deleted even after a failed read.
        let deleted = cluster.delete_consumer(&name).map_err(|error| {
            let advice = format!("it delays retention until you run `tercet consumer delete {name}`");
            Failure::new(FAILED, format!("cannot delete the consumer: {error}; {advice}"))
        });
        deleted?;
        read?;
        check_transport(wants_shared_memory, "the consumer", uses_shared_memory)
    }

    fn read(&mut self, has_load_ended: &AtomicBool) -> Result<(), Failure> {
        while !has_load_ended.load(Ordering::Relaxed) {
            self.consumer.next(WAIT)?;
        }
        let last = self.cluster.last_offset()?.unwrap_or(0);
        let ended = Instant::now();
        while self.consumer.position() <= Some(last) {
            if ended.elapsed() >= CATCH_UP_MAX {
                return Err(Failure::new(FAILED, "the consumer has not kept up; lower --rate"));
            }
            self.consumer.next(WAIT)?;
        }
        Ok(())
    }
}
