//! Readers that receive all events during the faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet::host::comparison::make_body;
use tercet::{Cluster, StartAt, StoredEvent, Subscriber};

use super::TOPIC;
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;

const WAIT: Duration = Duration::from_millis(50);
/// Limit of the errors that a reader records.
const ERRORS_MAX: usize = 20;

/// The events that a reader received, in order, and the errors that it noticed.
#[derive(Clone, Debug, Default)]
pub struct Received {
    /// Offset `n` is at place `n - 1`, if there is no gap.
    pub events: Vec<Seen>,
    /// Gaps, repeated events, wrong bodies and client errors.
    pub errors: Vec<String>,
}

impl Received {
    /// Checks and records the next event.
    pub fn take(&mut self, event: &StoredEvent<'_>, size: usize, scratch: &mut Vec<u8>) {
        let expected = self.events.len() as u64 + 1;
        if event.offset != expected {
            self.record_error(format!("offset {} arrived where {expected} was expected", event.offset));
        }
        make_body(event.sequence, size, scratch);
        if event.topic == TOPIC && scratch != event.body {
            self.record_error(format!("wrong body at offset {}", event.offset));
        }
        let writer = writer_number(event.producer);
        self.events.push(Seen { offset: event.offset, writer, sequence: event.sequence });
    }

    fn record_error(&mut self, what: String) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(what);
        }
    }
}

pub struct Reader {
    received: Arc<Mutex<Received>>,
    position: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Reader {
    /// Subscribes to all events from the beginning.
    ///
    /// # Errors
    /// Those of [`Cluster::subscribe`].
    pub fn start(cluster: &Cluster, size: usize) -> LabResult<Self> {
        let subscriber = cluster.subscribe(StartAt::Earliest, "")?;
        let received = Arc::default();
        let position = Arc::default();
        let stop = Arc::default();
        let work = Work {
            subscriber,
            size,
            received: Arc::clone(&received),
            position: Arc::clone(&position),
            stop: Arc::clone(&stop),
        };
        let thread = std::thread::Builder::new().name("reader".to_owned()).spawn(move || work.run())?;
        Ok(Self { received, position, stop, thread })
    }

    /// Waits until the reader has received everything up to `end`, and returns it.
    ///
    /// # Errors
    /// This takes longer than `limit`, or the run is interrupted.
    pub fn finish(self, end: u64, limit: Duration, interrupt: &Interrupt) -> LabResult<Received> {
        let deadline = Instant::now() + limit;
        while self.position.load(Ordering::Acquire) <= end && !self.thread.is_finished() {
            interrupt.check()?;
            if Instant::now() >= deadline {
                let at = self.position.load(Ordering::Acquire);
                return Err(LabError::Failed(format!(
                    "a reader expects offset {at} after {limit:?}; the log ends at {end}"
                )));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        self.stop.store(true, Ordering::Release);
        let broke = self.thread.join().is_err();
        if broke {
            return Err(LabError::Failed("the thread of a reader panicked".to_owned()));
        }
        Ok(std::mem::take(&mut *self.received.lock()))
    }
}

struct Work {
    subscriber: Subscriber,
    size: usize,
    received: Arc<Mutex<Received>>,
    position: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
}

impl Work {
    fn run(mut self) {
        let mut scratch = Vec::new();
        while !self.stop.load(Ordering::Acquire) {
            let next = self.subscriber.next(WAIT).map(|event| {
                if let Some(event) = event {
                    self.received.lock().take(&event, self.size, &mut scratch);
                }
            });
            self.position.store(self.subscriber.position().offset, Ordering::Release);
            match next {
                // The faults can cause these errors.
                Ok(_) => {}
                Err(error) if error.is_temporary() => {}
                Err(error) => {
                    self.received.lock().record_error(error.to_string());
                    return;
                }
            }
        }
    }
}

/// Stands for a producer that is no writer of this run.
pub const UNKNOWN_WRITER: u16 = u16::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seen {
    pub offset: u64,
    pub writer: u16,
    pub sequence: u64,
}

pub fn writer_number(name: &str) -> u16 {
    name.strip_prefix("chaos-").and_then(|number| number.parse().ok()).unwrap_or(UNKNOWN_WRITER)
}
