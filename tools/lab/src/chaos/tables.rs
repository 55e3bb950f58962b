//! `chaos --tables`: clients add to one counter by conditions, and workers keep the positions of many accounts.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use serde_json::json;
use tercet::base::clock::NS_PER_S;
use tercet::base::prng::Prng;
use tercet::{Cluster, Error, Event, StartAt};

use super::phases::{Phases, Run};
use super::{Args, plan};
use crate::harness::cluster::Plan;
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;
use crate::services::ledger::read_numbers;

const ACCOUNTS: u64 = 100_000;
const ADDERS: usize = 8;
const WORKERS: u64 = 4;
const POSITIONS: &str = "positions";
/// The name of the table, and the key.
const COUNTER: &str = "counter";
/// Faults can follow each other for long.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(120);
/// Some faults last longer, so some results are unknown.
const ADDER_TIMEOUT: Duration = Duration::from_millis(500);
const SECONDS_AHEAD_MAX: usize = 2;
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
struct Totals {
    orders: AtomicU64,
    added: AtomicU64,
    unknown: AtomicU64,
    conflicts: AtomicU64,
}

/// The account and the amount. Some accounts are busy, so workers also use what they remember.
const fn order_of(order: u64) -> (u64, u64) {
    (if order.is_multiple_of(3) { order % 301 } else { order / 3 * 2 + order % 3 } % ACCOUNTS, order % 97 + 1)
}

fn number_of(value: Option<&[u8]>) -> u64 {
    value.and_then(read_numbers).map_or(0, |[number]| number)
}

pub(super) fn run(args: &Args, lab: PathBuf, seed: u64, interrupt: &Interrupt) -> LabResult<ExitCode> {
    let plan = Plan { retention_age_ns: Some(10 * NS_PER_S), ..plan(args, lab) };
    let mut run = Run::start(args, plan, seed, interrupt)?;
    let totals = Totals::default();
    let (rows, counter) = run.keep_after_error(|run| {
        run.with_clients(&totals, Run::change_members)?;
        let backup = run.back_up()?;
        run.restore(&backup)?;
        run.check_tables(&totals)?;
        run.with_clients(&totals, Run::inject_faults)
    })?;
    let faults = run.injector.counts.values().sum::<u64>();
    let [orders, added, unknown, conflicts] =
        [totals.orders, totals.added, totals.unknown, totals.conflicts].map(AtomicU64::into_inner);
    let status = run.cluster.statuses(&[1])?.remove(0);
    let first_offset = status.first_offset.unwrap_or(status.last_offset.unwrap_or(0) + 1);
    if args.json {
        let result = json!({
            "seed": seed, "faults_injected": faults, "orders": orders, "positions": rows, "counter": counter,
            "acknowledged": added, "unknown": unknown, "conflicts": conflicts, "first_offset": first_offset,
        });
        println!("{result}");
    } else {
        println!("seed {seed}: {faults} faults; the log starts at offset {first_offset}");
        println!(
            "the counter is {counter}: {added} additions were acknowledged, {unknown} unknown, {conflicts} conflicts"
        );
        println!("all nodes have the right {rows} positions from {orders} orders");
    }
    Ok(ExitCode::SUCCESS)
}

impl Run<'_> {
    /// Runs the clients during `work`, and then checks the tables.
    fn with_clients(&mut self, totals: &Totals, work: Phases<Self>) -> LabResult<(usize, u64)> {
        let client = &self.cluster.client()?.with_timeout(CLIENT_TIMEOUT);
        let args = self.args;
        let has_ended = &AtomicBool::new(false);
        let is_checked = &AtomicBool::new(false);
        // Otherwise retention could delete the first orders before the consumer exists.
        drop(client.table(POSITIONS)?.shared_consumer("risk", StartAt::Earliest, &["orders"])?);
        std::thread::scope(|scope| {
            let mut writers = vec![scope.spawn(move || send_orders(client, args, totals, has_ended))];
            writers
                .extend((0..ADDERS).map(|_| scope.spawn(move || add_to_counter(client, totals, has_ended))));
            let workers: Vec<_> = (0..WORKERS)
                .map(|worker| scope.spawn(move || keep_positions(client, worker, is_checked)))
                .collect();
            let worked = work(self, &|| writers.iter().chain(&workers).any(|thread| thread.is_finished()));
            let join = |threads: Vec<std::thread::ScopedJoinHandle<'_, Result<(), Error>>>| {
                let failed = |_| LabError::Failed("a client has panicked".to_owned());
                threads.into_iter().try_for_each(|thread| Ok::<_, LabError>(thread.join().map_err(failed)??))
            };
            has_ended.store(true, Relaxed);
            let checked = worked.and(join(writers)).and_then(|()| self.check_tables(totals));
            is_checked.store(true, Relaxed);
            join(workers).and(checked)
        })
    }

    /// Waits for the workers. Returns the number of positions, and the counter.
    fn check_tables(&mut self, totals: &Totals) -> LabResult<(usize, u64)> {
        let mut expected = BTreeMap::new();
        for (account, amount) in (0..totals.orders.load(Relaxed)).map(order_of) {
            *expected.entry(account.to_string().into_bytes()).or_insert(0) += amount;
        }
        let client = self.cluster.client()?.with_timeout(CLIENT_TIMEOUT);
        let mut positions = client.table(POSITIONS)?;
        let mut last_progress = (0, Instant::now());
        let offset = loop {
            let (rows, offset) = positions.list_with_offset(b"")?;
            let found: BTreeMap<_, _> =
                rows.into_iter().map(|row| (row.key, number_of(Some(&row.value)))).collect();
            if found == expected {
                break offset;
            } else if offset > last_progress.0 {
                last_progress = (offset, Instant::now());
            } else if last_progress.1.elapsed() > CLIENT_TIMEOUT / 4 {
                let wrong =
                    expected.iter().filter(|(key, position)| found.get(*key) != Some(position)).count();
                return Err(LabError::Violation(format!(
                    "{wrong} of {} positions are wrong",
                    expected.len()
                )));
            }
            std::thread::sleep(10 * PAUSE);
        };
        for node in &self.cluster.nodes {
            let mut own =
                self.cluster.client_at(&[node.direct])?.with_timeout(CLIENT_TIMEOUT).table(POSITIONS)?;
            for (key, position) in &expected {
                if number_of(own.get_at(key, offset)?.map(|row| row.value).as_deref()) != *position {
                    return Err(LabError::Violation(format!("node {} has a wrong position", node.id)));
                }
            }
        }
        let counter = number_of(client.table(COUNTER)?.get(COUNTER)?.map(|row| row.value).as_deref());
        let added = totals.added.load(Relaxed);
        let unknown = totals.unknown.load(Relaxed);
        if !(added..=added + unknown).contains(&counter) {
            return Err(LabError::Violation(format!(
                "the counter is {counter}, but {added} additions were acknowledged, and {unknown} are unknown"
            )));
        }
        self.cluster.check_alive().map(|()| (expected.len(), counter))
    }
}

/// Sends the orders of each second at once. It waits for workers that are behind, because retention would soon pass them.
fn send_orders(client: &Cluster, args: &Args, totals: &Totals, has_ended: &AtomicBool) -> Result<(), Error> {
    let mut publisher = client.publisher("shop")?;
    let mut ends = VecDeque::from([0; SECONDS_AHEAD_MAX]);
    while !has_ended.load(Relaxed) {
        let begun = Instant::now();
        let first = totals.orders.fetch_add(args.rate.into(), Relaxed);
        for (account, amount) in (first..first + u64::from(args.rate)).map(order_of) {
            let key = account.to_string();
            let body = format!("{:1$}", format!("{amount} "), args.size as usize);
            publisher.send(Event::new("orders", &body).with_attributes(&[("key", key.as_bytes())]))?;
        }
        publisher.flush()?;
        ends.push_back(publisher.poll(Duration::ZERO)?.filter_map(|ack| ack.offset).max().unwrap_or(0));
        let due = ends.pop_front();
        while !has_ended.load(Relaxed) && client.consumer_status("risk")?.position.max(Some(0)) < due {
            std::thread::sleep(5 * PAUSE);
        }
        std::thread::sleep(Duration::from_secs(1).saturating_sub(begun.elapsed()));
    }
    Ok(())
}

fn add_to_counter(client: &Cluster, totals: &Totals, has_ended: &AtomicBool) -> Result<(), Error> {
    let mut table = client.clone().with_timeout(ADDER_TIMEOUT).table(COUNTER)?;
    while !has_ended.load(Relaxed) {
        let added = table.get(COUNTER).and_then(|row| {
            let next = number_of(row.as_ref().map(|row| &row.value[..])) + 1;
            table.put_if(COUNTER, next.to_string(), row.map(|row| row.offset))
        });
        match added {
            Ok(_) => totals.added.fetch_add(1, Relaxed),
            Err(Error::Conflict { .. }) => totals.conflicts.fetch_add(1, Relaxed),
            Err(Error::UnknownResult { .. }) => totals.unknown.fetch_add(1, Relaxed),
            Err(error) if error.is_temporary() => continue,
            Err(error) => return Err(error),
        };
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// It ends its consumer now and then, so that the others take over.
fn keep_positions(client: &Cluster, worker: u64, has_ended: &AtomicBool) -> Result<(), Error> {
    let table = client.table(POSITIONS)?;
    let mut prng = Prng::new(worker);
    while !has_ended.load(Relaxed) {
        let mut consumer = table.shared_consumer("risk", StartAt::Earliest, &["orders"])?;
        let end = Instant::now() + Duration::from_secs(5 + prng.below(60));
        while Instant::now() < end && !has_ended.load(Relaxed) {
            let handled = consumer.begin(PAUSE).and_then(|begun| {
                let Some((order, mut outputs)) = begun else { return Ok(None) };
                let key = order.attributes().find(|(name, _)| *name == "key").map_or(&[][..], |(_, key)| key);
                // The consumer notices an error of the cluster itself, and repeats the event.
                if let Ok(position) = outputs.get(POSITIONS, key) {
                    let position = number_of(position.as_deref()) + number_of(Some(order.body));
                    outputs.put(POSITIONS, key, position.to_string())?;
                }
                Ok(Some(outputs))
            });
            match handled.and_then(|outputs| outputs.map_or(Ok(()), |outputs| consumer.commit(outputs))) {
                Err(error) if !error.is_temporary() => return Err(error),
                _ => {}
            }
        }
    }
    Ok(())
}
