//! The load of the demo: an open loop that records every acknowledgement, and the gaps between them.
//!
//! Events are due on a fixed schedule, and their latency counts from that time. A load that waited for each acknowledgement would send
//! nothing during the failover, and so hide the outage.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tercet_client::{Ack, Error, Event, Publisher};
use tercet_core::base::pace::Pace;
use tercet_core::metrics::LatencyRecorder;
use tercet_node::host::ack_gaps::AckGaps;
use tercet_node::host::comparison::make_body;

use crate::terminal::interrupt::Interrupt;

pub const TOPIC: &str = "load";
pub const PRODUCER: &str = "demo-load";
/// The longest poll. Signals end it early.
const WAIT: Duration = Duration::from_millis(50);
/// The longest wait for the last acknowledgements.
const DRAIN: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub rate: f64,
    pub size: usize,
    pub duration: Duration,
}

pub struct LoadResult {
    /// The acknowledged offset of each sequence, from 1. `None`: not acknowledged.
    pub offsets: Vec<Option<u64>>,
    /// Latency of the events acknowledged before the kill.
    pub before: LatencyRecorder,
    pub all: LatencyRecorder,
    pub gaps: AckGaps,
    /// The publisher's error that has ended the load early.
    pub failure: Option<Error>,
}

impl LoadResult {
    pub fn acknowledged(&self) -> u64 {
        self.offsets.iter().flatten().count() as u64
    }
}

/// Publishes the load from `start` on and waits for all acknowledgements. The caller sets `killed` when it kills the
/// leader.
pub fn run(
    publisher: &mut Publisher,
    plan: &Plan,
    start: Instant,
    killed: &AtomicBool,
    interrupt: &Interrupt,
) -> LoadResult {
    let pace = Pace::new(plan.rate);
    let total = pace.due_before(plan.duration.as_nanos() as u64);
    let mut result = LoadResult {
        offsets: vec![None; total as usize],
        before: LatencyRecorder::new(),
        all: LatencyRecorder::new(),
        gaps: AckGaps::default(),
        failure: None,
    };

    std::thread::sleep(start.saturating_duration_since(Instant::now()));
    let mut scratch = Vec::new();
    let mut sent_count = 0;
    while !interrupt.is_set() && start.elapsed() < plan.duration + DRAIN {
        let due = pace.due_before(start.elapsed().as_nanos() as u64).min(total);
        let sent = send(publisher, plan, &mut sent_count, due, &mut scratch);
        // If due events are unsent, the publisher is full, and the load must wait for acknowledgements.
        let wait = if sent_count < due { WAIT } else { pace.until(sent_count, start.elapsed()).min(WAIT) };
        let polled = sent.and_then(|()| {
            let acks = publisher.poll(wait)?;
            let now = start.elapsed();
            let killed = killed.load(Ordering::SeqCst);
            for ack in acks {
                result.gaps.record_ack(now);
                record_ack(&mut result, &ack, &pace, now, killed);
            }
            Ok(())
        });
        if let Err(error) = polled {
            result.failure = Some(error);
            break;
        }
        if sent_count == total && publisher.in_flight() == 0 {
            break;
        }
    }
    result
}

/// Sends events until `sent_count` reaches `due`, or the publisher accepts no more.
fn send(
    publisher: &mut Publisher,
    plan: &Plan,
    sent_count: &mut u64,
    due: u64,
    scratch: &mut Vec<u8>,
) -> Result<(), Error> {
    while *sent_count < due {
        make_body(*sent_count + 1, plan.size, scratch);
        if publisher.try_send(Event::new(TOPIC, scratch))?.is_none() {
            break;
        }
        *sent_count += 1;
    }
    Ok(())
}

fn record_ack(result: &mut LoadResult, ack: &Ack, pace: &Pace, now: Duration, killed: bool) {
    if let Some(known) = result.offsets.get_mut((ack.sequence - 1) as usize) {
        *known = ack.offset;
    }
    let latency = now.saturating_sub(Duration::from_nanos(pace.due_ns(ack.sequence - 1)));
    let latency_ns = latency.as_nanos() as u64;
    result.all.record_ns(latency_ns);
    if !killed {
        result.before.record_ns(latency_ns);
    }
}
