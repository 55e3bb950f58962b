//! An open-loop publisher on its own thread, with a history of its acknowledgements.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet::host::comparison::make_body;
use tercet::{Cluster, Error, Event, Publisher, Waker};

use super::error::{LabError, LabResult};
use tercet::base::pace::Pace;

/// Longest wait of the loop. A due event or an acknowledgement ends it early.
const WAIT: Duration = Duration::from_millis(20);
/// Shortest wait for the next due event, so that events leave in groups at high rates.
const GATHER: Duration = Duration::from_micros(100);

#[derive(Clone, Debug)]
pub struct LoadPlan {
    pub cluster: Cluster,
    /// A producer name that is not in use yet.
    pub producer: String,
    pub topic: String,
    pub rate: f64,
    pub size: usize,
}

/// Acknowledgements that arrived together, for consecutive sequences and offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AckRun {
    pub first_sequence: u64,
    pub count: u32,
    /// Zero if the events were already written and their offsets are unknown.
    pub first_offset: u64,
    /// Time of arrival, in nanoseconds since the start.
    pub at_ns: u64,
}

/// The acknowledgements of a load. Event `n` (sequence `n`, from 1) was due at `pace.due_ns(n - 1)`.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The acknowledgements, in the order of their arrival.
    pub runs: Vec<AckRun>,
    /// Events acknowledged as duplicates although the producer is new.
    pub duplicates_unexplained: u64,
}

impl History {
    fn add(&mut self, sequence: u64, offset: u64, at_ns: u64) {
        if let Some(run) = self.runs.last_mut() {
            let count = u64::from(run.count);
            let next_offset = if run.first_offset == 0 { 0 } else { run.first_offset + count };
            let next = (run.first_sequence + count, next_offset, run.at_ns);
            if next == (sequence, offset, at_ns) {
                run.count += 1;
                return;
            }
        }
        self.runs.push(AckRun { first_sequence: sequence, count: 1, first_offset: offset, at_ns });
    }

    /// The greatest latency of the acknowledged events that were due in `from_ns..=to_ns`, measured from the due
    /// time.
    #[must_use]
    pub fn slowest_ns(&self, pace: &Pace, from_ns: u64, to_ns: u64) -> u64 {
        let first = pace.due_before(from_ns) + 1;
        let end = pace.due_before(to_ns) + 1;
        let begin = self.runs.partition_point(|run| run.first_sequence + u64::from(run.count) <= first);
        let within = self.runs[begin..].iter().take_while(|run| run.first_sequence < end);
        // Of events that were acknowledged together, the first has the greatest latency.
        let waited = |run: &AckRun| {
            let earliest = run.first_sequence.max(first);
            run.at_ns.saturating_sub(pace.due_ns(earliest - 1))
        };
        within.map(waited).max().unwrap_or(0)
    }

    fn latencies(&self, pace: &Pace, from_ns: u64) -> Vec<u64> {
        let first = pace.due_before(from_ns) + 1;
        let begin = self.runs.partition_point(|run| run.first_sequence + u64::from(run.count) <= first);
        let sequences =
            |run: &AckRun| run.first_sequence.max(first)..run.first_sequence + u64::from(run.count);
        let latency = |run: &AckRun, sequence| run.at_ns.saturating_sub(pace.due_ns(sequence - 1));
        self.runs[begin..].iter().flat_map(|run| sequences(run).map(|each| latency(run, each))).collect()
    }

    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.runs.iter().map(|run| run.first_sequence + u64::from(run.count) - 1).max().unwrap_or(0)
    }

    /// The offsets of sequences 1 to `events` (zero: unknown), and the number of events without exactly one
    /// acknowledgement.
    #[must_use]
    pub fn offsets(&self, events: u64) -> (Vec<Option<u64>>, u64) {
        let mut offsets = vec![None; events as usize];
        let mut wrong = 0;
        for run in &self.runs {
            for n in 0..u64::from(run.count) {
                let offset = if run.first_offset == 0 { 0 } else { run.first_offset + n };
                let place = (run.first_sequence + n) as usize;
                match offsets.get_mut(place.wrapping_sub(1)) {
                    Some(known @ None) => *known = Some(offset),
                    _ => wrong += 1,
                }
            }
        }
        wrong += offsets.iter().filter(|offset| offset.is_none()).count() as u64;
        (offsets, wrong)
    }
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// The remaining acknowledgements are not needed.
    abandoned: AtomicBool,
    /// Events passed to the publisher.
    sent: AtomicU64,
    /// All events up to this sequence are acknowledged.
    acked: AtomicU64,
    history: Mutex<History>,
    failure: Mutex<Option<Error>>,
}

/// A running load. Dropping it stops it without waiting for acknowledgements.
pub struct Load {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    waker: Waker,
    start: Instant,
    pace: Pace,
}

/// The result of [`Load::conclude`].
pub struct Concluded {
    pub history: History,
    pub sent: u64,
    /// The reason if events are unacknowledged although they should be.
    pub failure: Option<LabError>,
}

impl Load {
    /// Opens the producer and starts to publish.
    ///
    /// # Errors
    /// Those of [`Publisher::open`].
    pub fn start(plan: LoadPlan) -> LabResult<Self> {
        let publisher = plan.cluster.publisher(&plan.producer)?;
        let shared = Arc::new(Shared::default());
        let waker = publisher.waker();
        let pace = Pace::new(plan.rate);
        let start = Instant::now() + Duration::from_millis(5);
        let worker = Worker { publisher, plan, pace, start, shared: Arc::clone(&shared) };
        let thread = std::thread::Builder::new().name("load".to_owned()).spawn(move || worker.run())?;
        Ok(Self { shared, thread: Some(thread), waker, start, pace })
    }

    /// Nanoseconds since the start.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    #[must_use]
    pub const fn pace(&self) -> &Pace {
        &self.pace
    }

    #[must_use]
    pub fn acked(&self) -> u64 {
        self.shared.acked.load(Ordering::Acquire)
    }

    #[must_use]
    pub fn sent(&self) -> u64 {
        self.shared.sent.load(Ordering::Acquire)
    }

    /// How long the oldest unacknowledged event has been due; zero if there is none.
    #[must_use]
    pub fn lag(&self) -> Duration {
        Duration::from_nanos(self.now_ns().saturating_sub(self.pace.due_ns(self.acked())))
    }

    /// See [`History::slowest_ns`].
    #[must_use]
    pub fn slowest_ns(&self, from_ns: u64, to_ns: u64) -> u64 {
        self.shared.history.lock().slowest_ns(&self.pace, from_ns, to_ns)
    }

    /// Quantiles of the latency of all events that were due since then and are acknowledged. Zero if there are none.
    #[must_use]
    pub fn latencies<const N: usize>(&self, from_ns: u64, quantiles: [f64; N]) -> [u64; N] {
        let mut all = self.shared.history.lock().latencies(&self.pace, from_ns);
        all.sort_unstable();
        quantiles.map(|quantile| {
            let place = (all.len().saturating_sub(1) as f64 * quantile) as usize;
            all.get(place).copied().unwrap_or(0)
        })
    }

    /// # Errors
    /// The error of the publisher, once it has failed.
    pub fn check(&self) -> LabResult<()> {
        self.shared.failure.lock().clone().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Stops new events and waits until all are acknowledged. Returns the history and the number of events sent.
    ///
    /// # Errors
    /// The publisher failed, or acknowledgements are missing after `limit`.
    pub fn finish(mut self, limit: Duration) -> LabResult<(History, u64)> {
        self.shared.stop.store(true, Ordering::Release);
        let _ = self.waker.wake();
        let deadline = Instant::now() + limit;
        loop {
            self.check()?;
            if self.thread.as_ref().is_none_or(JoinHandle::is_finished) {
                break;
            }
            if Instant::now() >= deadline {
                let left = self.sent() - self.acked();
                return Err(LabError::Failed(format!(
                    "{left} events were not acknowledged within {limit:?}"
                )));
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let broke = self.thread.take().is_some_and(|thread| thread.join().is_err());
        if broke {
            return Err(LabError::Failed("the thread of the load panicked".to_owned()));
        }
        self.check()?;
        let history = std::mem::take(&mut *self.shared.history.lock());
        Ok((history, self.sent()))
    }

    /// Like [`Load::finish`], but also returns the history if acknowledgements are missing. Without a `limit` it does
    /// not wait, and missing acknowledgements are no failure.
    ///
    /// # Errors
    /// The thread of the load panicked.
    pub fn conclude(mut self, limit: Option<Duration>) -> LabResult<Concluded> {
        self.shared.abandoned.store(limit.is_none(), Ordering::Release);
        self.shared.stop.store(true, Ordering::Release);
        let _ = self.waker.wake();
        let deadline = limit.map(|limit| Instant::now() + limit);
        let mut failure = None;
        while failure.is_none() && self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                let left = self.sent() - self.acked();
                failure = Some(LabError::Failed(format!("{left} events were not acknowledged in time")));
                self.shared.abandoned.store(true, Ordering::Release);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            return Err(LabError::Failed("the thread of the load panicked".to_owned()));
        }
        let history = std::mem::take(&mut *self.shared.history.lock());
        if limit.is_some() {
            failure = self.check().err().or(failure);
        }
        Ok(Concluded { history, sent: self.sent(), failure })
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Release);
        let _ = self.waker.wake();
    }
}

struct Worker {
    publisher: Publisher,
    plan: LoadPlan,
    pace: Pace,
    start: Instant,
    shared: Arc<Shared>,
}

impl Worker {
    fn run(mut self) {
        if let Err(error) = self.turn_until_done() {
            *self.shared.failure.lock() = Some(error);
        }
    }

    fn turn_until_done(&mut self) -> Result<(), Error> {
        let mut sent = 0;
        let mut scratch = Vec::new();
        std::thread::sleep(self.start.saturating_duration_since(Instant::now()));
        loop {
            let stopping = self.shared.stop.load(Ordering::Acquire);
            let over = stopping && (self.publisher.in_flight() == 0 || self.is_abandoned());
            if over {
                return Ok(());
            }
            let due = self.pace.due_before(self.start.elapsed().as_nanos() as u64);
            while sent < due && !stopping {
                make_body(sent + 1, self.plan.size, &mut scratch);
                if self.publisher.try_send(Event::new(&self.plan.topic, &scratch))?.is_none() {
                    break;
                }
                sent += 1;
                self.shared.sent.store(sent, Ordering::Release);
            }
            let full = sent < due || stopping;
            let wait =
                if full { WAIT } else { self.pace.until(sent, self.start.elapsed()).clamp(GATHER, WAIT) };
            self.poll(wait)?;
        }
    }

    fn is_abandoned(&self) -> bool {
        // The count is 1 after the owner has dropped the load.
        self.shared.abandoned.load(Ordering::Acquire) || Arc::strong_count(&self.shared) == 1
    }

    fn poll(&mut self, wait: Duration) -> Result<(), Error> {
        let acks = self.publisher.poll(wait)?;
        let at_ns = self.start.elapsed().as_nanos() as u64;
        let mut history = self.shared.history.lock();
        let mut last = None;
        for ack in acks {
            history.duplicates_unexplained += u64::from(ack.is_duplicate);
            history.add(ack.sequence, ack.offset.unwrap_or(0), at_ns);
            last = Some(ack.sequence);
        }
        drop(history);
        if let Some(last) = last {
            self.shared.acked.store(last, Ordering::Release);
        }
        Ok(())
    }
}
