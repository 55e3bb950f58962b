//! The clients of `chaos --ledger`. Three publishers send each order, and a reader compares the log with a reference.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tercet::base::checksum::fold64;
use tercet::entry::ID_ATTRIBUTE;
use tercet::{Ack, Cluster, Event, Publisher, StartAt, StoredEvent};

use crate::harness::error::{LabError, LabResult};
use crate::services::ledger::{FIRST_BALANCE, LEDGER, RECEIPTS, TRANSFERS, read_numbers};

pub const ACCOUNTS: u64 = 20_000;
const PUBLISHERS: usize = 3;
/// No publisher is further ahead of another one, so that the cluster still knows the ids.
const LEAD_MAX: u64 = 10_000;
/// Faults can follow each other for long.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(120);

/// From, to, and the amount.
fn transfer_of(order: u64) -> [u64; 3] {
    let draw = fold64(fold64(1, order), order) >> 8;
    [draw % ACCOUNTS, (draw >> 20) % ACCOUNTS, (draw >> 40) % FIRST_BALANCE]
}

/// Sends an order, and waits only for space in the window.
pub fn send_order(publisher: &mut Publisher, order: u64, size: usize) -> LabResult<()> {
    let [from, to, amount] = transfer_of(order);
    let id = order.to_string();
    let body = format!("{:size$}", format!("{order} {from} {to} {amount} "));
    publisher.send(Event::new(TRANSFERS, &body).with_attributes(&[(ID_ATTRIBUTE, id.as_bytes())]))?;
    Ok(())
}

/// What the log must contain, from the events so far.
#[derive(Clone)]
pub struct Reference {
    pub balances: Vec<u64>,
    /// The offset of each order.
    pub offsets: Vec<u64>,
    /// The order, and the balance in its receipt. `None`: a dead letter.
    expected: VecDeque<(u64, Option<u64>)>,
    pub outputs: u64,
    pub next_offset: u64,
}

impl Reference {
    pub fn new() -> Self {
        let balances = vec![FIRST_BALANCE; ACCOUNTS as usize];
        Self { balances, offsets: Vec::new(), expected: VecDeque::new(), outputs: 0, next_offset: 1 }
    }

    fn add(&mut self, event: &StoredEvent<'_>) -> Result<(), String> {
        self.next_offset = event.offset + 1;
        let [order, second] = read_numbers(event.body).ok_or("it has a wrong body")?;
        if event.producer == LEDGER {
            self.outputs += 1;
            let found = (event.sequence, Some((order, (event.topic == RECEIPTS).then_some(second))));
            let expected = (self.outputs, self.expected.pop_front());
            return (found == expected).ok_or(format!("the output is {found:?}, not {expected:?}"));
        }
        // Each publisher sends the orders in turn, so their first copies are in turn too.
        if order != self.offsets.len() as u64 {
            return Err(format!("order {order} is stored after {} orders", self.offsets.len()));
        }
        self.offsets.push(event.offset);
        let [from, to, amount] = transfer_of(order);
        let left = self.balances[from as usize].checked_sub(amount);
        if let Some(left) = left {
            self.balances[from as usize] = left;
            self.balances[to as usize] += amount;
        }
        self.expected.push_back((order, left));
        Ok(())
    }
}

/// What the threads share: the orders that each publisher has acknowledgements for, and where the orders end.
struct Progress {
    acknowledged: [AtomicU64; PUBLISHERS],
    end: AtomicU64,
}

pub struct Orders {
    first: u64,
    progress: Arc<Progress>,
    publishers: Vec<JoinHandle<LabResult<Vec<Ack>>>>,
    reader: JoinHandle<LabResult<Reference>>,
}

impl Orders {
    /// Continues after the orders of `reference`.
    pub fn start(cluster: &Cluster, reference: Reference, rate: u32, size: usize) -> LabResult<Self> {
        let cluster = cluster.clone().with_timeout(CLIENT_TIMEOUT);
        let first = reference.offsets.len() as u64;
        let progress = Arc::new(Progress {
            acknowledged: [first; PUBLISHERS].map(AtomicU64::new),
            end: u64::MAX.into(),
        });
        let publish = |place: usize| {
            let publisher = cluster.publisher(&format!("shop-{place}"))?;
            let progress = Arc::clone(&progress);
            Ok(std::thread::spawn(move || publish(publisher, place, &progress, rate, size)))
        };
        let publishers = (0..PUBLISHERS).map(publish).collect::<LabResult<_>>()?;
        let shared = Arc::clone(&progress);
        let reader = std::thread::spawn(move || read(&cluster, reference, &shared));
        Ok(Self { first, progress, publishers, reader })
    }

    pub fn has_failed(&self) -> bool {
        self.reader.is_finished() || self.publishers.iter().any(JoinHandle::is_finished)
    }

    /// Ends the orders. Each must be stored once, and exactly one publisher must have learned that it was the first.
    pub fn finish(self) -> LabResult<Reference> {
        let furthest = self.progress.acknowledged.iter().map(|count| count.load(Ordering::Relaxed)).max();
        self.progress.end.store(furthest.unwrap_or(0) + LEAD_MAX + 1, Ordering::Relaxed);
        let panicked = |_| LabError::Failed("a client has panicked".to_owned());
        let acks = self.publishers.into_iter().map(|publisher| publisher.join().map_err(panicked)?);
        let acks: Vec<Vec<Ack>> = acks.collect::<LabResult<_>>()?;
        let reference = self.reader.join().map_err(panicked)??;
        for (at, offset) in reference.offsets[self.first as usize..].iter().enumerate() {
            let acks: Vec<Ack> = acks.iter().map(|acks| acks[at]).collect();
            let firsts = acks.iter().filter(|ack| !ack.is_duplicate).count();
            if firsts != 1 || acks.iter().any(|ack| ack.offset != Some(*offset)) {
                return Err(LabError::Violation(format!(
                    "the order at offset {offset} was acknowledged as {acks:?}"
                )));
            }
        }
        Ok(reference)
    }
}

fn publish(
    mut publisher: Publisher,
    place: usize,
    progress: &Progress,
    rate: u32,
    size: usize,
) -> LabResult<Vec<Ack>> {
    let first = progress.acknowledged[place].load(Ordering::Relaxed);
    let begun = Instant::now();
    let mut acks = Vec::new();
    let mut next = first;
    loop {
        let end = progress.end.load(Ordering::Relaxed);
        let slowest =
            progress.acknowledged.iter().map(|count| count.load(Ordering::Relaxed)).min().unwrap_or(0);
        let due = if end == u64::MAX {
            first + (begun.elapsed().as_secs_f64() * f64::from(rate)) as u64
        } else {
            end
        };
        while next < due.min(slowest + LEAD_MAX) {
            send_order(&mut publisher, next, size)?;
            next += 1;
        }
        acks.extend(publisher.poll(Duration::from_millis(5))?);
        progress.acknowledged[place].store(first + acks.len() as u64, Ordering::Relaxed);
        if first + acks.len() as u64 >= end {
            return Ok(acks);
        }
    }
}

fn read(cluster: &Cluster, mut reference: Reference, progress: &Progress) -> LabResult<Reference> {
    let mut subscriber = cluster.subscribe(StartAt::Offset(reference.next_offset), "")?;
    let mut last_event = Instant::now();
    while (reference.offsets.len() as u64) < progress.end.load(Ordering::Relaxed)
        || !reference.expected.is_empty()
    {
        if let Some(event) = subscriber.next(Duration::from_millis(100))? {
            reference
                .add(&event)
                .map_err(|what| LabError::Violation(format!("offset {}: {what}", event.offset)))?;
            last_event = Instant::now();
        } else if last_event.elapsed() > CLIENT_TIMEOUT {
            return Err(LabError::Violation(format!("{} outputs are not written", reference.expected.len())));
        }
    }
    Ok(reference)
}
