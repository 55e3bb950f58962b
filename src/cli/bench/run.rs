//! The result of one measurement, and whether it is valid.
//!
//! Latencies alone can mislead: they understate those of events that were never acknowledged, and they include the delays of a busy generator.
//! So [`Run::check_validity`] refuses a run that has missed its rate, lost a connection, or sent its events late.
//!
//! This file only computes and formats; `load.rs` measures.

use std::time::Duration;

use serde_json::{Map, Value, json};
use tercet_core::metrics::{LatencyRecorder, LatencySummary};
use tercet_node::host::processes::Usage;
use tercet_ops::forms::show;
use tercet_ops::health::slowest;
use tercet_ops::health::stages::Stages;

use super::args::BenchOptions;
use super::delivery::Delivery;
use super::generator::Measured;
use super::timeline::Timeline;

/// The largest share of missed events in a valid run.
const MISSED_MAX: f64 = 0.01;
/// The generator may send events late by this time (p99), or by the measured latency divided by [`LATE_PART`], whichever is more. If it is
/// later, the result shows the speed of this machine instead of the cluster's. The delay is part of the latency, so the
/// reported latency is never too small.
const LATE_MAX: Duration = Duration::from_millis(1);
/// See [`LATE_MAX`].
const LATE_PART: u64 = 2;
/// A machine that pauses for a smaller part of the time does not explain the p99.
const PAUSED_PCT_MIN: f64 = 1.0;

/// A quantile that the results show.
pub struct Quantile {
    /// The field in the JSON output.
    pub field: &'static str,
    /// The name in tables.
    pub name: &'static str,
    pub value_ns: fn(&LatencySummary) -> u64,
}

pub const QUANTILES: [Quantile; 6] = [
    Quantile { field: "p50_us", name: "p50", value_ns: |latency| latency.p50_ns },
    Quantile { field: "p90_us", name: "p90", value_ns: |latency| latency.p90_ns },
    Quantile { field: "p99_us", name: "p99", value_ns: |latency| latency.p99_ns },
    Quantile { field: "p999_us", name: "p99.9", value_ns: |latency| latency.p999_ns },
    Quantile { field: "p9999_us", name: "p99.99", value_ns: |latency| latency.p9999_ns },
    Quantile { field: "max_us", name: "max", value_ns: |latency| latency.max_ns },
];

pub struct NodeCost {
    pub node_id: u16,
    /// The CPU time during the measurement, and the memory at its end.
    pub usage: Usage,
}

impl NodeCost {
    pub fn describe_memory(&self) -> String {
        let mib = |bytes| bytes as f64 / f64::from(1 << 20);
        let anonymous = mib(self.usage.anonymous_bytes);
        let mapped = mib(self.usage.mapped_bytes);
        format!("{anonymous:.0} MiB of memory, and {mapped:.0} MiB of mapped files in the system's cache")
    }

    fn to_json(&self) -> Value {
        json!({
            "node_id": self.node_id,
            "cpu_s": self.usage.cpu_s,
            "rss_peak_bytes": self.usage.rss_peak_bytes,
            "anonymous_bytes": self.usage.anonymous_bytes,
            "mapped_bytes": self.usage.mapped_bytes,
        })
    }
}

/// Resource usage during the measurement.
pub struct Costs {
    pub nodes: Vec<NodeCost>,
    /// The CPU time of this program, which generates the load.
    pub own_cpu_s: f64,
    /// The cores on which this program may run.
    pub own_cores: Vec<usize>,
    /// The core that has handled most interrupts of devices, if known. Each flush wakes it, wherever the nodes run.
    pub interrupt_core: Option<usize>,
    /// Share of CPU time that the hypervisor gave to other virtual machines, if known. A high value makes the result
    /// useless.
    pub stolen_pct: Option<f64>,
    /// How long a CPU limit has stopped this program, if known.
    pub throttled: Option<Duration>,
}

/// The kill of the leader. `at`, `ended` and `restarted` count from the start of the measurement.
pub struct LeaderKill {
    pub node_id: u16,
    pub at: Duration,
    /// When its process had ended.
    pub ended: Duration,
    pub restarted: Duration,
    /// The time without acknowledgements that began at the kill.
    pub outage: Duration,
}

pub struct Run {
    /// The step of `--rate ladder`, for example `10%`. Otherwise empty.
    pub label: String,
    /// The start of the measurement, since 1970.
    pub started: Duration,
    /// Events per second. `None`: as many as possible, in a closed loop.
    pub rate: Option<f64>,
    pub size: u64,
    pub duration: Duration,
    pub connections: u16,
    /// The fixed time between two sends of a connection. `None`: after a send, it waits at most 1 ms for an acknowledgement, unless it
    /// spins.
    pub send_interval: Option<Duration>,
    /// The load must not share a core with the nodes, so the report doesn't advise `taskset`.
    pub needs_own_core: bool,
    /// The end of the latency: `acknowledgement` or `reply`.
    pub awaited: &'static str,
    pub latency: Timeline,
    /// The generator has sent 99 % of the events at most this long after their planned time.
    pub late_p99_ns: u64,
    /// The events that were due during the measurement. In a closed loop, this equals `sent`.
    pub scheduled: u64,
    /// The scheduled events that were sent.
    pub sent: u64,
    /// The acknowledgements that arrived during the measurement.
    pub acknowledged: u64,
    /// The events that were still in flight after the wait for the last acknowledgements.
    pub unacknowledged: u64,
    /// The connections that ended with an error.
    pub failures: u64,
    /// Connections that should use shared memory, but ended on TCP.
    pub fallbacks: u64,
    pub costs: Costs,
    pub end_to_end: Option<Delivery>,
    pub kill: Option<LeaderKill>,
    /// How long the events spent in each stage at the leader. `None` if the leader did not answer.
    pub stages: Option<Stages>,
}

impl Run {
    /// Sums the results of all connections. The callers then set `label`, `started`, `end_to_end`, `kill` and `stages`.
    pub fn new(options: &BenchOptions, rate: Option<f64>, measured: &[Measured], costs: Costs) -> Self {
        let mut latency = Timeline::new(options.duration);
        let mut lateness = LatencyRecorder::new();
        for one in measured {
            latency.merge(&one.latency);
            latency.merge(&one.missed);
            lateness.merge(&one.lateness);
        }
        let sum = |of: fn(&Measured) -> u64| measured.iter().map(of).sum();
        Self {
            label: String::new(),
            started: Duration::ZERO,
            rate,
            size: options.size,
            duration: options.duration,
            connections: options.connections,
            send_interval: options.send_interval,
            needs_own_core: options.spin || options.node_cores.is_some(),
            awaited: if options.call { "reply" } else { "acknowledgement" },
            latency,
            late_p99_ns: lateness.quantile_ns(0.99),
            scheduled: sum(|one| one.scheduled),
            sent: sum(|one| one.sent),
            acknowledged: sum(|one| one.acknowledged),
            unacknowledged: sum(|one| one.unacknowledged),
            failures: sum(|one| u64::from(one.failure.is_some())),
            fallbacks: if options.shared_memory { sum(|one| u64::from(!one.uses_shared_memory)) } else { 0 },
            costs,
            end_to_end: None,
            kill: None,
            stages: None,
        }
    }

    /// Events per second that were due.
    pub fn offered(&self) -> f64 {
        self.per_second(self.scheduled)
    }

    /// Events per second that were acknowledged.
    pub fn achieved(&self) -> f64 {
        self.per_second(self.acknowledged)
    }

    fn per_second(&self, count: u64) -> f64 {
        count as f64 / self.duration.as_secs_f64()
    }

    /// Measured events that were not sent in time, and events that were never acknowledged.
    pub fn missed(&self) -> u64 {
        self.scheduled.saturating_sub(self.sent) + self.unacknowledged
    }

    /// The end of the report's line about the generator. Empty for a closed loop, where no event can be late.
    pub fn describe_lateness(&self) -> String {
        let late = show::time(self.late_p99_ns as f64);
        self.rate.map(|_| format!(", 99 % of the events sent at most {late} late")).unwrap_or_default()
    }

    /// If a CPU limit or the hypervisor has made the generator late, returns the cause and advice.
    pub fn describe_pauses(&self) -> Option<String> {
        if self.late_p99_ns <= LATE_MAX.as_nanos() as u64 {
            return None;
        }
        let Costs { own_cores, interrupt_core, stolen_pct, throttled, .. } = &self.costs;
        let throttled = throttled.unwrap_or_default();
        let own_core = own_cores.first().copied();
        // The advice is to run everything on `core`. Against steal, that is the core of the disk's interrupts, which is awake anyway.
        // Interrupts don't count against a cgroup's limit, so there any allowed core will do.
        let (cause, core) = if throttled >= self.duration.mul_f64(PAUSED_PCT_MIN / 100.0) {
            let time = show::time(throttled.as_nanos() as f64);
            (format!("the CPU limit of its cgroup stopped it for {time}"), own_core)
        } else {
            let stolen_pct = stolen_pct.filter(|pct| *pct >= PAUSED_PCT_MIN)?;
            (format!("the host took {stolen_pct:.1} % of the CPU time (steal)"), interrupt_core.or(own_core))
        };

        // `taskset` can't help if the program runs only on that core already, or if the load needs its own core.
        let advice = match core.filter(|core| *own_cores != [*core] && !self.needs_own_core) {
            Some(core) if Some(core) == *interrupt_core => {
                format!("on the core that handles the disk, with `taskset -c {core}`, or ")
            }
            Some(core) => format!("on one core with `taskset -c {core}`, or "),
            None => String::new(),
        };
        Some(format!(
            "This machine paused the load: {cause}. Measure {advice}on real machines with --servers."
        ))
    }

    pub fn check_validity(&self) -> Result<(), String> {
        let latency = self.latency.total.summary();
        if self.failures > 0 {
            return Err(format!("{} of {} connections failed", self.failures, self.connections));
        }
        if self.fallbacks > 0 {
            return Err(format!("{} of {} connections left shared memory", self.fallbacks, self.connections));
        }
        if self.acknowledged == 0 {
            return Err("no event was acknowledged".to_owned());
        }

        let missed = self.missed() as f64 / self.scheduled.max(1) as f64;
        if missed > MISSED_MAX {
            return Err(format!(
                "the rate was missed: {:.1} % of the events were not sent or acknowledged in time",
                missed * 100.0
            ));
        }

        // A closed loop has no schedule, so it can't be too slow or late. It fails the check above only by unacknowledged events.
        let Some(rate) = self.rate else { return Ok(()) };
        let achieved = self.achieved();
        if achieved < rate * (1.0 - MISSED_MAX) {
            return Err(format!(
                "the rate was missed: {achieved:.0} of {rate:.0} events per second were acknowledged"
            ));
        }
        let limit_ns = (LATE_MAX.as_nanos() as u64).max(latency.p99_ns / LATE_PART);
        if self.late_p99_ns > limit_ns {
            return Err(format!(
                "this machine was too busy: 1 % of the events were sent over {} late",
                show::time(self.late_p99_ns as f64)
            ));
        }
        Ok(())
    }

    pub fn to_json(&self) -> Map<String, Value> {
        let mut object = latency_json(&self.latency.total.summary());
        let end_to_end = self.end_to_end.as_ref().map(|delivery| {
            let mut object = latency_json(&delivery.latency.total.summary());
            object.insert("node_id".to_owned(), delivery.node_id.into());
            object.insert("seconds".to_owned(), seconds_json(&delivery.latency));
            object
        });
        let kill = self.kill.as_ref().map(|kill| {
            json!({
                "node_id": kill.node_id,
                "at_s": kill.at.as_secs_f64(),
                "restarted_at_s": kill.restarted.as_secs_f64(),
                "outage_ms": kill.outage.as_secs_f64() * 1e3,
            })
        });

        let more = json!({
            "rate": self.rate,
            "offered_per_s": self.offered(),
            "achieved_per_s": self.achieved(),
            "missed": self.missed(),
            "errors": self.failures,
            "problem": self.check_validity().err(),
            "generator_late_p99_us": us(self.late_p99_ns),
            "generator_cpu_s": self.costs.own_cpu_s,
            "stolen_pct": self.costs.stolen_pct,
            "throttled_s": self.costs.throttled.map(|time| time.as_secs_f64()),
            "interrupt_core": self.costs.interrupt_core,
            "send_interval_us": self.send_interval.map(|interval| us(interval.as_nanos() as u64)),
            "size": self.size,
            "connections": self.connections,
            "duration_s": self.duration.as_secs_f64(),
            "nodes": self.costs.nodes.iter().map(NodeCost::to_json).collect::<Vec<_>>(),
            "end_to_end": end_to_end,
            "leader_kill": kill,
            "seconds": seconds_json(&self.latency),
            "slots": {
                "started_unix_s": self.started.as_secs_f64(),
                "duration_s": self.latency.slot.as_secs_f64(),
                "p99_us": self.latency.by_slot().map(|slot| us(slot.quantile_ns(0.99))).collect::<Vec<_>>(),
            },
            "stages": self.stages.as_ref().map(Stages::to_json),
            "slowest": self.stages.as_ref().map(|stages| slowest::to_json(&stages.slowest)),
        });
        if let Value::Object(more) = more {
            object.extend(more);
        }
        object
    }
}

fn us(ns: u64) -> f64 {
    ns as f64 / 1e3
}

fn seconds_json(latency: &Timeline) -> Value {
    latency.by_second().map(|second| latency_json(&second.summary())).collect()
}

fn latency_json(latency: &LatencySummary) -> Map<String, Value> {
    let quantiles =
        QUANTILES.map(|Quantile { field, value_ns, .. }| (field.to_owned(), us(value_ns(latency)).into()));
    let mut object = Map::from_iter(quantiles);
    object.insert("events".to_owned(), latency.count.into());
    object
}

#[cfg(test)]
pub mod tests {
    use super::{Costs, Duration, Run, Timeline};

    const DURATION: Duration = Duration::from_secs(10);

    pub fn run() -> Run {
        let mut latency = Timeline::new(DURATION);
        latency.record(Duration::ZERO, Duration::from_millis(5));
        Run {
            label: String::new(),
            started: Duration::from_secs(1_000),
            rate: Some(1_000.0),
            size: 512,
            duration: DURATION,
            connections: 1,
            send_interval: None,
            needs_own_core: false,
            awaited: "acknowledgement",
            latency,
            late_p99_ns: 100_000,
            scheduled: 10_000,
            sent: 10_000,
            acknowledged: 10_000,
            unacknowledged: 0,
            failures: 0,
            fallbacks: 0,
            costs: Costs {
                nodes: Vec::new(),
                own_cpu_s: 0.1,
                own_cores: vec![0, 1],
                interrupt_core: None,
                stolen_pct: Some(2.5),
                throttled: None,
            },
            end_to_end: None,
            kill: None,
            stages: None,
        }
    }

    #[test]
    fn invalid_results_are_reported() {
        assert_eq!(run().check_validity(), Ok(()));
        assert_eq!(Run { acknowledged: 9_901, ..run() }.check_validity(), Ok(()));
        assert_eq!(Run { late_p99_ns: 2_400_000, ..run() }.check_validity(), Ok(()), "under half of the p99");
        let broken = [
            (Run { acknowledged: 9_899, ..run() }, "rate was missed"),
            (Run { sent: 9_800, ..run() }, "rate was missed"),
            (Run { unacknowledged: 101, ..run() }, "rate was missed"),
            (Run { late_p99_ns: 2_600_000, ..run() }, "this machine was too busy"),
            (Run { fallbacks: 1, ..run() }, "left shared memory"),
            (Run { failures: 1, ..run() }, "connections failed"),
            (Run { acknowledged: 0, ..run() }, "no event was acknowledged"),
        ];
        for (run, expected) in broken {
            let why = run.check_validity().unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
    }

    #[test]
    fn machine_is_named_only_if_it_paused_the_load() {
        let describe = |late_p99_ns, stolen_pct, throttled_ms| {
            let throttled = Some(Duration::from_millis(throttled_ms));
            let costs = Costs { stolen_pct: Some(stolen_pct), throttled, ..run().costs };
            Run { late_p99_ns, costs, ..run() }.describe_pauses()
        };
        assert!(describe(9_000_000, 14.0, 0).unwrap().contains("took 14.0 % of the CPU time"));
        assert!(describe(9_000_000, 14.0, 800).unwrap().contains("cgroup stopped it for 800"));
        assert_eq!(describe(900_000, 14.0, 800), None, "the load was in time");
        assert_eq!(describe(9_000_000, 0.3, 20), None, "the machine was only busy");
    }

    #[test]
    fn advice_names_only_a_core_that_helps() {
        let advise = |own_cores: &[usize], interrupt_core, throttled_ms| {
            let own_cores = own_cores.to_vec();
            let throttled = Some(Duration::from_millis(throttled_ms));
            let costs = Costs { own_cores, interrupt_core, throttled, ..run().costs };
            let line = Run { late_p99_ns: 9_000_000, costs, ..run() }.describe_pauses().unwrap();
            assert!(line.ends_with("on real machines with --servers."), "{line}");
            line.split('`').nth(1).map(str::to_owned)
        };
        assert_eq!(advise(&[0, 1], Some(1), 0).unwrap(), "taskset -c 1");
        assert_eq!(advise(&[0], Some(1), 0).unwrap(), "taskset -c 1", "the disk keeps a second core awake");
        assert_eq!(advise(&[2, 3], None, 0).unwrap(), "taskset -c 2");
        assert_eq!(
            advise(&[2, 3], Some(1), 800).unwrap(),
            "taskset -c 2",
            "a cgroup doesn't pay for interrupts"
        );
        assert_eq!(
            [advise(&[1], Some(1), 0), advise(&[0], None, 0), advise(&[0], Some(1), 800)],
            [None, None, None]
        );
    }

    #[test]
    fn closed_loop_cannot_miss_its_rate() {
        let free = Run { rate: None, acknowledged: 1, late_p99_ns: u64::MAX, ..run() };
        assert_eq!(free.check_validity(), Ok(()));
    }

    #[test]
    fn json_has_the_documented_fields() {
        let json = run().to_json();
        let documented =
            "offered_per_s achieved_per_s missed errors p50_us p90_us p99_us p999_us p9999_us max_us";
        for field in documented.split(' ').chain(["generator_late_p99_us"]) {
            assert!(json[field].is_number(), "{field}");
        }
        assert_eq!(json["p50_us"], 5_000.0);
        assert_eq!(json["seconds"].as_array().unwrap().len(), 10);
        assert!(json["nodes"].is_array());
        assert_eq!(json["stolen_pct"], 2.5);
    }
}
