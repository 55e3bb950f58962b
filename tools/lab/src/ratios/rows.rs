//! What tables cost.

use std::time::{Duration, Instant};

use tercet::metrics::names;
use tercet::{Change, Event, Publisher, StartAt, Transaction};

use super::{Args, BODY, PAUSE, RATE_TIME, SAMPLES, Variant, median, print_row, start};
use crate::harness::cluster::{Cluster, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;

const KEYS: u64 = 100_000;
const TABLE: &str = "rows";
/// The first key of the second rows of transactions.
const OTHER_KEYS: u64 = KEYS / 2;
/// The leader logs this when it requests a snapshot.
const SAVE_LINE: &str = "to save the";

/// Each run of `keys` numbers has each key once, in no order.
fn key_of(number: u64, keys: u64) -> [u8; 8] {
    let mut rest = number * 7919 % keys;
    let mut key = [b'0'; 8];
    for digit in key.iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

fn put_rows(publisher: &mut Publisher, keys: u64) -> LabResult<()> {
    (0..keys).try_for_each(|number| publisher.put(TABLE, key_of(number, keys), BODY).map(drop))?;
    Ok(publisher.flush()?)
}

fn wait_until_applied(cluster: &Cluster) -> LabResult<()> {
    let last = cluster.client()?.last_offset()?.unwrap_or(0);
    for server in cluster.servers() {
        cluster.client_at(&[server])?.table(TABLE)?.get_at("?", last)?;
    }
    Ok(())
}

fn time_us<T>(work: impl FnOnce() -> Result<T, tercet::Error>) -> LabResult<(T, u64)> {
    std::thread::sleep(PAUSE);
    let begun = Instant::now();
    Ok((work()?, begun.elapsed().as_micros() as u64))
}

pub(super) fn measure_rows(args: &Args, interrupt: &Interrupt) -> LabResult<()> {
    let (mut rates, mut consumed, mut times_us) = <([Vec<u64>; 2], [Vec<u64>; 2], [Vec<u64>; 3])>::default();
    for _ in 0..args.runs {
        for has_rows in [false, true] {
            let cluster = start(args, Variant::Plain, interrupt)?;
            rates[usize::from(has_rows)].push(measure_rate(&cluster, has_rows)?);
            let cluster = {
                drop(cluster);
                start(args, Variant::Plain, interrupt)?
            };
            consumed[usize::from(has_rows)].push(measure_consumer(&cluster, has_rows)?);
        }
        let client = start(args, Variant::Plain, interrupt)?;
        let mut publisher = client.client()?.publisher("load")?;
        let mut table = client.client()?.table(TABLE)?;
        put_rows(&mut publisher, KEYS)?;
        for key in (0..SAMPLES as u64).map(|number| key_of(number, KEYS)) {
            times_us[0].push(time_us(|| publisher.publish(Event::new("load", &BODY)))?.1);
            let (row, get_us) = time_us(|| table.get(key))?;
            times_us[1].push(get_us);
            times_us[2].push(time_us(|| table.put_if(key, BODY, row.map(|row| row.offset)))?.1);
        }
    }
    let print = |names: &[&str], values: &[u64], unit| {
        names.iter().zip(values).for_each(|(name, value)| print_row(name, *value, unit, values[0]));
    };
    print(&["plain events", "rows, until applied"], &rates.map(median), "events/s");
    print(&["consumer with an output", "consumer with a put"], &consumed.map(median), "events/s");
    print(&["publish", "get", "conditional put"], &times_us.map(median), "us");
    Ok(())
}

/// A conditional put, and a transaction with two conditions and three events, in alternating calls.
pub(super) fn measure_transactions(args: &Args, interrupt: &Interrupt) -> LabResult<()> {
    let mut puts_us = Vec::new();
    let mut transactions_us = Vec::new();
    for _ in 0..args.runs {
        let cluster = start(args, Variant::Plain, interrupt)?;
        let client = cluster.client()?;
        let mut table = client.table(TABLE)?;
        let transactions = client.transactions();
        put_rows(&mut client.publisher("load")?, KEYS)?;
        for number in 0..SAMPLES as u64 {
            let key = key_of(number, KEYS);
            let version = table.get(key)?.map(|row| row.offset);
            puts_us.push(time_us(|| table.put_if(key, BODY, version))?.1);

            let mut write = Transaction::new();
            write.send(Event::new("load", &BODY));
            for key in [key, key_of(OTHER_KEYS + number, KEYS)] {
                write.require(TABLE, key, table.get(key)?.map(|row| row.offset));
                write.put(TABLE, key, BODY);
            }
            transactions_us.push(time_us(|| transactions.commit(&write))?.1);
        }
    }
    let put_us = median(puts_us);
    print_row("conditional put", put_us, "us", put_us);
    print_row("transaction", median(transactions_us), "us", put_us);
    Ok(())
}

fn measure_rate(cluster: &Cluster, has_rows: bool) -> LabResult<u64> {
    let mut publisher = cluster.client()?.publisher("load")?;
    let mut send = |is_due: &dyn Fn(u64) -> bool| {
        let sent = (0..).take_while(|sent| is_due(*sent)).try_fold(0, |_, number| {
            match has_rows {
                true => publisher.put(TABLE, key_of(number, KEYS), BODY),
                false => publisher.send(Event::new("load", &BODY)),
            }
            .map(|_| number + 1)
        })?;
        publisher.flush()?;
        if has_rows {
            wait_until_applied(cluster)?;
        }
        Ok::<u64, LabError>(sent)
    };
    send(&|sent| sent < KEYS)?;
    let begun = Instant::now();
    let sent = send(&|sent| sent % 1024 > 0 || begun.elapsed() < RATE_TIME)?;
    Ok((sent as f64 / begun.elapsed().as_secs_f64()) as u64)
}

/// The first round shows each key to the consumer, and doesn't count.
fn measure_consumer(cluster: &Cluster, has_state: bool) -> LabResult<u64> {
    const ROUNDS: u64 = 3;
    let client = cluster.client()?;
    let mut publisher = client.publisher("load")?;
    for number in 0..(ROUNDS + 1) * KEYS {
        publisher.send(Event::new("orders", &key_of(number, KEYS)))?;
    }
    publisher.flush()?;
    let mut consumer = match has_state {
        true => client.table(TABLE)?.consumer("totals", StartAt::Earliest, &["orders"])?,
        false => client.consumer("totals", StartAt::Earliest, "orders")?,
    };
    let mut handle = |count| {
        for _ in 0..count {
            let (order, mut outputs) = consumer
                .begin(TIMEOUT)?
                .ok_or_else(|| LabError::Failed("the consumer got no event".to_owned()))?;
            match has_state {
                true => outputs.get(TABLE, order.body).and_then(|_| outputs.put(TABLE, order.body, BODY))?,
                false => outputs.send(Event::new("fills", &BODY))?,
            }
            consumer.commit(outputs)?;
        }
        Ok::<_, LabError>(consumer.flush()?)
    };
    handle(KEYS)?;
    let begun = Instant::now();
    handle(ROUNDS * KEYS)?;
    Ok(((ROUNDS * KEYS) as f64 / begun.elapsed().as_secs_f64()) as u64)
}

pub(super) fn measure_many(args: &Args, interrupt: &Interrupt) -> LabResult<()> {
    let mut results = [Vec::new(), Vec::new()];
    for _ in 0..args.runs {
        for (keys, results) in [KEYS, 10 * KEYS].into_iter().zip(&mut results) {
            results.push(measure_table(&mut start(args, Variant::Plain, interrupt)?, keys)?);
        }
    }
    let rows = [
        ("more memory", "KiB"),
        ("watch, until its mark", "ms"),
        ("longer start", "ms"),
        ("publish", "us"),
        ("publish during a save", "us"),
    ];
    for (at, (name, unit)) in rows.into_iter().enumerate() {
        let [few, many] = results.each_ref().map(|runs| median(runs.iter().map(|run| run[at]).collect()));
        print_row(&format!("{name}: 100,000"), few, unit, few);
        print_row(&format!("{name}: 1 million"), many, unit, few);
    }
    Ok(())
}

/// The most of any node, without the mapped log.
fn memory_kib(cluster: &Cluster) -> u64 {
    let read = |pid| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status
            .lines()
            .find_map(|line| line.strip_prefix("RssAnon:")?.trim_end_matches("kB").trim().parse().ok())
    };
    cluster.nodes.iter().filter_map(|node| read(node.pid()?)).max().unwrap_or(0)
}

fn time_start_ms(cluster: &mut Cluster) -> LabResult<u64> {
    let follower = cluster.others(cluster.leader(TIMEOUT)?.0)[0];
    cluster.terminate(follower)?;
    let begun = Instant::now();
    cluster.restart(follower)?;
    Ok(begun.elapsed().as_millis() as u64)
}

fn measure_table(cluster: &mut Cluster, keys: u64) -> LabResult<[u64; 5]> {
    let client = cluster.client()?;
    let empty_start_ms = time_start_ms(cluster)?;
    let mut publisher = client.publisher("load")?;
    let empty_kib = memory_kib(cluster);
    put_rows(&mut publisher, keys)?;
    wait_until_applied(cluster)?;
    let saves = || cluster.nodes.iter().map(|node| node.count_in_log(SAVE_LINE)).sum::<usize>();
    let saved_offset = || {
        let counters = cluster.statuses(&[1])?.remove(0).counters;
        Ok::<_, LabError>(
            counters.iter().find(|(name, _)| name == names::TABLES_SAVED_OFFSET).map_or(0, |it| it.1),
        )
    };
    // The log grows until a save with all rows begins.
    let saves_before = saves();
    while saves() == saves_before {
        publisher.publish(Event::new("load", &vec![0; 1 << 20]))?;
    }
    let mut times_us = [Vec::new(), Vec::new()];
    while times_us[1].len() % 64 > 0 || times_us[1].is_empty() || saved_offset()? < keys {
        times_us[1].push(time_us(|| publisher.publish(Event::new("load", &BODY)))?.1);
    }
    for _ in 0..SAMPLES {
        times_us[0].push(time_us(|| publisher.publish(Event::new("load", &BODY)))?.1);
    }
    let more_kib = memory_kib(cluster).saturating_sub(empty_kib);
    let begun = Instant::now();
    let mut watcher = client.table(TABLE)?.watch("")?;
    while !matches!(watcher.next(Duration::MAX)?, Some(Change::CaughtUp { .. })) {}
    let watch_ms = begun.elapsed().as_millis() as u64;
    let [usual_us, saving_us] = times_us.map(median);
    Ok([more_kib, watch_ms, time_start_ms(cluster)?.saturating_sub(empty_start_ms), usual_us, saving_us])
}
