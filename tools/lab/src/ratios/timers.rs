//! How late timers fire, and what they do through failovers.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant, SystemTime};

use tercet::{Due, Event, Publisher, StartAt};

use super::{Args, BODY, PAUSE, SAMPLES, Variant, median, print_row, start};
use crate::harness::cluster::{Cluster, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;
use crate::services::probe::age_ns;

const TOPIC: &str = "due";
const DELAY: Duration = Duration::from_millis(100);
const BURST: u32 = 500_000;
/// The time to set the timers of the burst.
const BURST_DELAY: Duration = Duration::from_secs(12);
/// These timers are due one after the other during the kills.
const TIMERS: u32 = 100_000;
const SPACING: Duration = Duration::from_micros(400);
const KILLS: u32 = 20;
const CANCELLERS: u32 = 16;
const LOCK_EXPIRY: Duration = Duration::from_secs(2);

fn join<T>(thread: std::thread::ScopedJoinHandle<'_, LabResult<T>>) -> LabResult<T> {
    thread.join().map_err(|_| LabError::Failed("a thread has panicked".to_owned()))?
}

fn sleep_until(time: Instant) {
    sleep(time.saturating_duration_since(Instant::now()));
}

/// The median microseconds of single publishes.
fn time_publishes(publisher: &mut Publisher, continues: impl Fn(usize) -> bool) -> LabResult<u64> {
    let mut times_us = Vec::new();
    while continues(times_us.len()) {
        sleep(PAUSE);
        let begun = Instant::now();
        publisher.publish(Event::new("load", &BODY))?;
        times_us.push(begun.elapsed().as_micros() as u64);
    }
    Ok(median(times_us))
}

pub(super) fn measure_timers(args: &Args, interrupt: &Interrupt) -> LabResult<()> {
    let mut results = <[Vec<u64>; 5]>::default();
    for _ in 0..args.runs {
        let cluster = start(args, Variant::Plain, interrupt)?;
        let mut publisher = cluster.client()?.publisher("load")?;
        let usual_us = time_publishes(&mut publisher, |count| count < SAMPLES)?;
        let late_us = measure_lateness(&cluster, &mut publisher)?;
        let [burst_ms, during_us, elections] = measure_burst(&cluster, &mut publisher)?;
        let values = [usual_us, late_us, during_us, burst_ms, elections];
        results.iter_mut().zip(values).for_each(|(result, value)| result.push(value));
    }
    let elections: u64 = results[4].iter().sum();
    let [usual_us, late_us, during_us, burst_ms, _] = results.map(median);
    print_row("publish", usual_us, "us", usual_us);
    print_row("lateness at 1,000/s", late_us, "us", usual_us);
    print_row("publish during the burst", during_us, "us", usual_us);
    println!("{BURST} timers for one moment take {burst_ms} ms; {elections} elections in all runs");
    Ok(())
}

/// The median microseconds from the time of a timer until a subscriber has its event.
fn measure_lateness(cluster: &Cluster, publisher: &mut Publisher) -> LabResult<u64> {
    let mut subscriber = cluster.client()?.subscribe(StartAt::Latest, TOPIC)?;
    let count = 4 * SAMPLES as u32;
    let first = SystemTime::now() + DELAY;
    for time in (0..count).map(|number| first + number * PAUSE) {
        let unix_ns = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
        publisher.send_later(Event::new(TOPIC, &BODY).with_timestamp_unix_ns(unix_ns), Due::at(time))?;
    }
    publisher.flush()?;
    let ages_us = (0..count).map(|_| Ok(subscriber.next(TIMEOUT)?.map_or(u64::MAX, |it| age_ns(&it) / 1000)));
    Ok(median(ages_us.collect::<LabResult<_>>()?))
}

/// The milliseconds until all have fired, the median microseconds of publishes meanwhile, and the number of elections.
fn measure_burst(cluster: &Cluster, publisher: &mut Publisher) -> LabResult<[u64; 3]> {
    let client = cluster.client()?;
    let (_, term) = cluster.leader(TIMEOUT)?;
    let due = Due::at(SystemTime::now() + BURST_DELAY);
    let begun = Instant::now() + BURST_DELAY;
    (0..BURST).try_for_each(|_| publisher.send_later(Event::new(TOPIC, "o17"), due.clone()).map(drop))?;
    publisher.flush()?;
    if Instant::now() > begun {
        return Err(LabError::Failed(format!("setting the timers took over {BURST_DELAY:?}")));
    }
    sleep_until(begun);
    let (burst_ms, during_us) = scope(|scope| {
        let watcher = scope.spawn(|| {
            let timers = client.timers();
            while !timers.list(TOPIC, 1)?.is_empty() {
                sleep(20 * PAUSE);
            }
            Ok(begun.elapsed().as_millis() as u64)
        });
        let during_us = time_publishes(publisher, |_| !watcher.is_finished())?;
        Ok::<_, LabError>((join(watcher)?, during_us))
    })?;
    Ok([burst_ms, during_us, cluster.leader(TIMEOUT)?.1 - term])
}

/// Each timer must fire once or be cancelled, and a lock must stay with its holder.
pub(super) fn check_failovers(args: &Args, interrupt: &Interrupt) -> LabResult<()> {
    let mut cluster = start(args, Variant::Plain, interrupt)?;
    for has_elections in [false, true] {
        let times_ms = (0..args.runs).map(|_| time_dead_lock(&cluster, has_elections));
        let longest_ms = times_ms.collect::<LabResult<Vec<_>>>()?.into_iter().max().unwrap_or(0);
        println!(
            "the lock of a dead holder is free after at most {longest_ms} ms; elections: {has_elections}"
        );
    }
    let client = cluster.client()?.with_timeout(TIMEOUT);
    let lock = client.table("locks")?.lock("held", LOCK_EXPIRY, TIMEOUT)?;
    let mut publisher = client.publisher("load")?;
    let first = Instant::now() + 2 * LOCK_EXPIRY;
    for number in 0..TIMERS {
        let delay = (first + number * SPACING).saturating_duration_since(Instant::now());
        let name = number.to_le_bytes();
        publisher.send_later(Event::new(TOPIC, &name), Due::after(delay).named(name))?;
    }
    publisher.flush()?;
    let cancelled = scope(|scope| {
        let client = &client;
        let threads =
            Vec::from_iter((0..CANCELLERS).map(|at| scope.spawn(move || cancel(client, at, first))));
        for kill in 0..KILLS {
            sleep_until(first + TIMERS / KILLS * kill * SPACING);
            let (leader, _) = cluster.leader(TIMEOUT)?;
            cluster.kill(leader)?;
            cluster.leader_among(&cluster.others(leader), TIMEOUT)?;
            cluster.restart(leader)?;
        }
        threads.into_iter().map(join).collect::<LabResult<Vec<_>>>()
    })?;
    let cancelled = cancelled.concat();
    let timers = client.timers();
    cluster.until("no timer waits", TIMEOUT, |_| Ok(timers.list(TOPIC, 1)?.is_empty().then_some(())))?;
    let mut ended = cancelled.clone();
    let mut events = client.subscribe(StartAt::Earliest, TOPIC)?;
    while let Some(event) = events.next(LOCK_EXPIRY)? {
        ended.extend(event.body.first_chunk().copied().map(u32::from_le_bytes));
    }
    ended.sort_unstable();
    let is_exact = ended.iter().copied().eq(0..TIMERS);
    let is_held = lock.is_some_and(|lock| lock.is_held());
    let text = format!(
        "{KILLS} kills: {} timers were cancelled, and {} fired; each one once: {is_exact}; the lock is held: {is_held}",
        cancelled.len(),
        ended.len() - cancelled.len()
    );
    if !is_exact || !is_held {
        return Err(LabError::Violation(text));
    }
    println!("{text}");
    Ok(())
}

/// Tries to cancel its part of the even timers in their last milliseconds. Returns those for which that was in time.
fn cancel(client: &tercet::Cluster, part: u32, first: Instant) -> LabResult<Vec<u32>> {
    let timers = client.timers();
    let mut cancelled = Vec::new();
    for number in (2 * part..TIMERS).step_by(2 * CANCELLERS as usize) {
        sleep_until(first + number * SPACING - number % 7 * PAUSE);
        cancelled.extend(timers.cancel(TOPIC, number.to_le_bytes())?.then_some(number));
    }
    Ok(cancelled)
}

/// The milliseconds from the last renewal of a holder until a waiting program has its lock.
fn time_dead_lock(cluster: &Cluster, has_elections: bool) -> LabResult<u64> {
    let client = cluster.client()?;
    let mut locks = client.table("locks")?;
    let begun = Instant::now();
    locks.put_expiring("dead", "holder", LOCK_EXPIRY)?;
    scope(|scope| {
        let waiter = scope.spawn(|| {
            let _lock = locks.lock("dead", LOCK_EXPIRY, Duration::MAX)?;
            Ok(begun.elapsed().as_millis() as u64)
        });
        for round in (1..).take_while(|_| has_elections && !waiter.is_finished()) {
            sleep_until(begun + round * 500 * PAUSE - 5 * PAUSE);
            client.transfer_leadership(cluster.others(cluster.leader(TIMEOUT)?.0)[0])?;
        }
        join(waiter)
    })
}
