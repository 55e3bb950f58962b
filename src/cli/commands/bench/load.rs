//! One measurement: the load, the subscriber, and what happens to the nodes meanwhile.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::args::BenchOptions;
use super::delivery::Reader;
use super::generator::{Generator, Measured, Plan};
use super::run::{Costs, LeaderKill, NodeCost, Run};
use super::target::{NO_PROGRESS_TIMEOUT, Node, Target};
use crate::base::prng::Prng;
use crate::cli::health::ANSWER_TIMEOUT;
use crate::cli::health::stages::Stages;
use crate::cli::local::pace::Pace;
use crate::cli::local::processes::{self, Interrupts, MachineTicks, Usage};
use crate::cli::terminal::exit::{FAILED, Failure, INTERRUPTED};
use crate::cli::terminal::interrupt::Interrupt;
use crate::cli::terminal::output;
use crate::{Cluster, Publisher};

const START_DELAY: Duration = Duration::from_millis(50);
/// A killed leader is restarted after this part of the measurement.
const RESTART_AFTER: f64 = 0.2;
/// The time in which the last acknowledgements of a dead leader arrive.
const LAST_ACKS: Duration = Duration::from_millis(2);

/// Measures with this many events per second, or with as many as possible.
pub fn measure(
    target: &mut Target,
    options: &BenchOptions,
    rate: Option<f64>,
    interrupt: &Interrupt,
) -> Result<Run, Failure> {
    let (nodes, status) = target.nodes()?;
    let leader = status.and_then(|status| status.leader_id);
    let reader = options.end_to_end.then(|| Reader::open(target, &nodes, leader, interrupt)).transpose()?;
    let publishers = open_all(&target.cluster, options.connections, interrupt)?;
    let plan = Plan {
        start: Instant::now() + START_DELAY,
        start_unix_ns: (SystemTime::now() + START_DELAY)
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| since.as_nanos() as u64),
        shift: Duration::ZERO,
        warmup: options.warmup,
        duration: options.duration,
        drain: NO_PROGRESS_TIMEOUT,
        pace: rate.map(|rate| Pace::new(rate / f64::from(options.connections))),
        send_interval: options.send_interval,
    };
    let last_offset = AtomicU64::new(u64::MAX);
    let (measured, delivery, watched) = std::thread::scope(|scope| {
        let reader = reader.map(|reader| scope.spawn(|| reader.run(plan, &last_offset, interrupt)));
        let generators: Vec<_> = generators(publishers, options.size, plan, interrupt)
            .map(|generator| scope.spawn(move || generator.run()))
            .collect();
        // The main thread must restart a node, because a node is killed when the thread that started it ends.
        let watched = watch(target, &nodes, &plan, options.kill_leader, interrupt);
        let measured: Vec<Measured> =
            generators.into_iter().filter_map(|thread| thread.join().ok()).collect();
        let end = measured.iter().map(|measured| measured.last_offset).max();
        last_offset.store(end.unwrap_or(0), Ordering::Relaxed);
        (measured, reader.map(|reader| reader.join()), watched)
    });
    if interrupt.is_set() {
        return Err(Failure::new(INTERRUPTED, "interrupted before the end of the measurement"));
    }
    let panicked = |_| Failure::new(FAILED, "the subscriber's thread panicked");
    let end_to_end = delivery.map(|joined| joined.map_err(panicked)).transpose()?.transpose()?;
    let (costs, kill, stages) = watched?;
    if measured.len() < usize::from(options.connections) {
        return Err(Failure::new(FAILED, "a generator thread panicked"));
    }
    for error in measured.iter().filter_map(|measured| measured.failure.as_ref()) {
        output::print_stderr(format_args!("tercet: a connection failed: {error}"));
    }
    let kill = kill.map(|kill| {
        let (from, to) = (plan.warmup + kill.at, plan.warmup + kill.ended + LAST_ACKS);
        let outage = measured.iter().map(|one| one.gaps.longest(from, to)).max().unwrap_or_default();
        LeaderKill { outage, ..kill }
    });
    let started = Duration::from_nanos(plan.start_unix_ns) + plan.warmup;
    Ok(Run { started, end_to_end, kill, stages, ..Run::new(options, rate, &measured, costs) })
}

fn open_all(cluster: &Cluster, connections: u16, interrupt: &Interrupt) -> Result<Vec<Publisher>, Failure> {
    let mut publishers = Vec::new();
    for _ in 0..connections {
        interrupt.check()?;
        let publisher = cluster.anonymous_publisher()?;
        interrupt.add_waker(publisher.waker());
        publishers.push(publisher);
    }
    Ok(publishers)
}

fn generators(
    publishers: Vec<Publisher>,
    size: u64,
    plan: Plan,
    interrupt: &Interrupt,
) -> impl Iterator<Item = Generator<'_>> {
    let mut body = vec![0; size as usize];
    // Random bytes do not compress. The fixed seed makes all runs equal.
    Prng::new(1).fill(&mut body);
    let connections = publishers.len() as u32;
    let interval = plan.pace.map_or(Duration::ZERO, |pace| Duration::from_nanos(pace.due_ns(1)));
    (0u32..).zip(publishers).map(move |(place, publisher)| {
        let shift = (interval * place / connections).min(Duration::from_secs(1));
        Generator::new(publisher, body.clone(), Plan { shift, ..plan }, interrupt)
    })
}

/// Reads the nodes' resource usage and stages before and after the measurement, and kills the leader in the middle if
/// requested.
fn watch(
    target: &mut Target,
    nodes: &[Node],
    plan: &Plan,
    kill_leader: bool,
    interrupt: &Interrupt,
) -> Result<(Costs, Option<LeaderKill>, Option<Stages>), Failure> {
    let cluster = target.cluster.clone().with_timeout(ANSWER_TIMEOUT);
    sleep_until(plan.start + plan.warmup, interrupt);
    let latency_before = cluster.latency().ok();
    let (before, own_before, machine_before) = (usages(nodes), own_cpu_s(), MachineTicks::now());
    let (throttled_before, interrupts_before) = (processes::throttled_time(), Interrupts::now());
    let (mut kill, mut restart) = (None, None);
    if kill_leader && !interrupt.is_set() {
        let half = plan.duration / 2;
        sleep_until(plan.start + plan.warmup + half, interrupt);
        let measured = |at: Instant| at.saturating_duration_since(plan.start + plan.warmup);
        let (node_id, at, ended_usage) = target.kill_leader()?;
        let ended = Instant::now();
        sleep_until(plan.start + plan.warmup + half + plan.duration.mul_f64(RESTART_AFTER), interrupt);
        let restarted = Instant::now();
        restart = Some(Restart { node_id, ended_usage, pid: target.restart(node_id)? });
        kill = Some(LeaderKill {
            node_id,
            at: measured(at),
            ended: measured(ended),
            restarted: measured(restarted),
            outage: Duration::ZERO,
        });
    }
    sleep_until(plan.start + plan.end(), interrupt);
    let costs = nodes.iter().zip(before).filter_map(|(node, before)| cost(node, before?, restart.as_ref()));
    let nodes = costs.collect();
    let (own_after, machine_after) = (own_cpu_s(), MachineTicks::now());
    let stolen_pct = machine_before.zip(machine_after).map(|(before, after)| after.stolen_pct_since(&before));
    let throttled =
        processes::throttled_time().zip(throttled_before).map(|(after, before)| after.saturating_sub(before));
    let interrupt_core = Interrupts::now().busiest_core_since(&interrupts_before);
    let (own_cpu_s, own_cores) = (own_after - own_before, processes::own_cores());
    // Without an answer, the result only lacks the stages.
    let latency = cluster.latency().ok();
    let stages = latency.map(|after| Stages::between(latency_before.as_ref(), after, plan.duration));
    Ok((Costs { nodes, own_cpu_s, own_cores, interrupt_core, stolen_pct, throttled }, kill, stages))
}

/// A killed node has a new process.
struct Restart {
    node_id: u16,
    /// The usage of the old process until the kill.
    ended_usage: Usage,
    pid: Option<u32>,
}

/// What a node has used since `before`.
fn cost(node: &Node, before: Usage, restart: Option<&Restart>) -> Option<NodeCost> {
    let restart = restart.filter(|restart| restart.node_id == node.id);
    let ended = restart.map(|restart| restart.ended_usage).unwrap_or_default();
    let now = processes::usage(restart.map_or(node.pid, |restart| restart.pid)?)?;
    let usage = Usage {
        cpu_s: ended.cpu_s + now.cpu_s - before.cpu_s,
        rss_peak_bytes: ended.rss_peak_bytes.max(now.rss_peak_bytes),
        ..now
    };
    Some(NodeCost { node_id: node.id, usage })
}

fn usages(nodes: &[Node]) -> Vec<Option<Usage>> {
    nodes.iter().map(|node| processes::usage(node.pid?)).collect()
}

fn own_cpu_s() -> f64 {
    processes::usage(std::process::id()).map_or(0.0, |usage| usage.cpu_s)
}

fn sleep_until(then: Instant, interrupt: &Interrupt) {
    while !interrupt.is_set() {
        let left = then.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return;
        }
        std::thread::sleep(left.min(Duration::from_millis(100)));
    }
}

#[cfg(test)]
mod tests {
    use super::{Node, Restart, Usage, cost};

    #[test]
    fn restarted_node_has_the_cost_of_both_processes() {
        let node = Node { id: 2, server: "127.0.0.1:9002".parse().unwrap(), pid: None };
        let usage = |cpu_s| Usage { cpu_s, rss_peak_bytes: u64::MAX, ..Usage::default() };
        let restart = Restart { node_id: 2, ended_usage: usage(500.0), pid: Some(std::process::id()) };
        let found = cost(&node, usage(100.0), Some(&restart)).unwrap().usage;
        assert!(found.cpu_s >= 400.0 && found.rss_peak_bytes == u64::MAX);
        assert!(cost(&node, usage(100.0), Some(&Restart { node_id: 3, ..restart })).is_none());
    }
}
