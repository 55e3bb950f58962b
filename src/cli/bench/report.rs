//! The results of all measurements, and the machine that they come from.
//!
//! A latency alone doesn't show whether the cluster or the machine is slow. So if a node runs here, the report first measures a flush and
//! a round trip, and relates the result to them. This file formats the report as text and as JSON.
//!
//! To measure the disk, [`Report::begin`] writes and flushes a temporary file beside the nodes' data. Nothing else here writes a file. A
//! *ladder* is a run at the maximum rate, followed by runs at 10 % to 90 % of that rate.

use std::fmt::Write;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tercet_node::host::machine::{self, Environment, Limits};
use tercet_ops::forms::show;

use super::run::{QUANTILES, Run};
use super::setup::{Setup, describe_options};
use super::target::Target;
use crate::terminal::exit::Failure;
use crate::terminal::output;

/// How this program was built. `tools/packages/build-pgo` sets the variable.
const BUILD: &str = match option_env!("TERCET_BUILT_WITH_PGO") {
    Some(_) => "release with PGO",
    None if cfg!(debug_assertions) => "debug",
    None => "release",
};

pub struct Report {
    /// One measurement, or the steps of a ladder: first the maximum, then lower rates.
    pub runs: Vec<Run>,
    /// `disk` or `memory`, or `unknown` if no node answered.
    pub durability: &'static str,
    /// The number of members, including those that did not answer.
    pub nodes: usize,
    /// Nodes on this machine. Unknown if not every node answered.
    pub local_nodes: Option<usize>,
    pub version: String,
    pub environment: Environment,
    pub setup: Setup,
    /// The file system of the nodes' data, if they are on this machine.
    pub file_system: Option<String>,
    /// The speed of this machine's disk and network. `None` if no node's data is found here, or the measurement has failed.
    pub limits: Option<Limits>,
    pub started_unix_s: u64,
}

impl Report {
    /// Describes the machine and measures its limits. The caller must add a run before it formats the report.
    pub fn begin(target: &Target, environment: Environment, setup: Setup) -> Result<Self, Failure> {
        let (nodes, status) = target.nodes()?;
        let data_dir = target.data_dir(&nodes);
        let members = status.as_ref().map_or(nodes.len(), |status| status.peers.len() + 1);
        let is_complete = nodes.len() >= members;
        if !is_complete {
            output::print_stderr(format_args!(
                "warning: only {} of {members} nodes answered, so the CPU time and memory of the others are missing. \
                 List all nodes in --servers",
                nodes.len()
            ));
        }
        Ok(Self {
            runs: Vec::new(),
            durability: status.as_ref().map_or("unknown", |status| status.durability.as_str()),
            nodes: members,
            local_nodes: is_complete.then(|| nodes.iter().filter(|node| node.pid.is_some()).count()),
            version: status.map_or_else(String::new, |status| status.version),
            environment,
            setup,
            file_system: data_dir.as_deref().and_then(machine::file_system),
            // Without the limits, the result only lacks the comparison.
            limits: data_dir.and_then(|dir| Limits::measure(&dir).ok()),
            started_unix_s: SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs()),
        })
    }

    pub fn is_ladder(&self) -> bool {
        self.runs.len() > 1
    }

    /// The most important run: of a ladder, the highest rate below the maximum with a valid result. If there is none, the
    /// lowest rate, so that the ladder is not valid either.
    pub fn headline(&self) -> &Run {
        let valid = self.runs.iter().skip(1).rfind(|run| run.check_validity().is_ok());
        valid.or(self.runs.get(1)).unwrap_or(&self.runs[0])
    }

    /// The lowest latency that this machine allows: a round trip to the leader, another to a follower if there is one, and a flush. With
    /// `durability = "memory"`, the flush doesn't count.
    pub fn necessary_ns(&self) -> Option<u64> {
        let limits = self.limits.as_ref()?;
        let flush_ns = if self.durability == "disk" { limits.flush.p50_ns } else { 0 };
        let round_trips = if self.nodes == 1 { 1 } else { 2 };
        Some(flush_ns + round_trips * limits.round_trip.p50_ns)
    }

    /// The median latency, divided by the time for the necessary steps.
    pub fn latency_ratio(&self, run: &Run) -> Option<f64> {
        Some(run.latency.total.quantile_ns(0.5) as f64 / self.necessary_ns()? as f64)
    }

    /// The part of the disk's bandwidth that the events of all nodes on this machine take, in percent.
    pub fn disk_pct(&self, run: &Run) -> Option<f64> {
        let bytes_per_s = run.achieved() * run.size as f64 * self.local_nodes? as f64;
        Some(bytes_per_s * 100.0 / self.limits.as_ref()?.disk_bytes_per_s)
    }

    pub fn to_json(&self) -> Value {
        let us = |ns: u64| ns as f64 / 1e3;
        let headline = self.headline();
        let limits = self.limits.as_ref().map(|limits| {
            json!({
                "round_trip_p50_us": us(limits.round_trip.p50_ns),
                "round_trip_p99_us": us(limits.round_trip.p99_ns),
                "flush_p50_us": us(limits.flush.p50_ns),
                "flush_p99_us": us(limits.flush.p99_ns),
                "disk_bytes_per_s": limits.disk_bytes_per_s,
                "latency_ratio": self.latency_ratio(headline),
                "disk_pct": self.disk_pct(headline),
            })
        });

        let mut object = headline.to_json();
        object.insert("durability".to_owned(), self.durability.into());
        object.insert("version".to_owned(), self.version.clone().into());
        object.insert("started_unix_s".to_owned(), self.started_unix_s.into());
        object.insert("limits".to_owned(), limits.into());
        self.setup.record(&mut object);
        let environment = json!({
            "cpu": self.environment.cpu,
            "cores": self.environment.cores,
            "kernel": self.environment.kernel,
            "file_system": self.file_system,
            "nodes": self.nodes,
            "build": BUILD,
        });
        object.insert("environment".to_owned(), environment);
        if self.is_ladder() {
            let steps = self.runs.iter().map(|run| {
                let mut step = run.to_json();
                step.insert("step".to_owned(), run.label.clone().into());
                Value::Object(step)
            });
            object.insert("steps".to_owned(), steps.collect());
        }
        Value::Object(object)
    }

    pub fn to_text(&self) -> String {
        let mut out = String::new();
        // Writing to a String cannot fail.
        let _ = self.write_text(&mut out);
        out
    }

    fn write_text(&self, out: &mut String) -> std::fmt::Result {
        if self.is_ladder() {
            writeln!(out, "{}\nstep {}:", output::table(&self.steps()), self.headline().label)?;
        }
        let run = self.headline();
        let interval = run.send_interval.map(|interval| show::time(interval.as_nanos() as f64));
        let interval = interval.map(|interval| format!(", a send every {interval}")).unwrap_or_default();
        let (kind, offered) = match run.rate {
            Some(_) => ("open loop", format!("offered {:.0}/s, ", run.offered())),
            None => ("closed window", String::new()),
        };
        let transport = if self.setup.shared_memory { " in shared memory" } else { "" };
        writeln!(
            out,
            "{} events of {} B in {:.1} s, connections: {}{transport}, {kind}{interval}, acknowledged = {}",
            run.latency.total.count(),
            run.size,
            run.duration.as_secs_f64(),
            run.connections,
            self.durability
        )?;
        writeln!(
            out,
            "{offered}achieved {:.0}/s, missed {}, errors {}",
            run.achieved(),
            run.missed(),
            run.failures
        )?;
        out.push_str(&output::table(&latencies(run)));

        writeln!(out, "generator: {:.2} s of CPU{}", run.costs.own_cpu_s, run.describe_lateness())?;
        writeln!(out, "options: {}", describe_options(&self.to_json()))?;
        if let Some(stolen_pct) = run.costs.stolen_pct {
            writeln!(out, "machine: {stolen_pct:.1} % of CPU time taken by other virtual machines (steal)")?;
        }

        if let Some(limits) = &self.limits {
            writeln!(
                out,
                "limits: round trip {}, flush {}, disk {} MB/s",
                show::time(limits.round_trip.p50_ns as f64),
                show::time(limits.flush.p50_ns as f64),
                show::number(limits.disk_bytes_per_s / 1e6)
            )?;
        }
        if let Some(kill) = &run.kill {
            let at = kill.at.as_secs_f64();
            let outage = show::time(kill.outage.as_nanos() as f64);
            writeln!(out, "leader (node {}) killed after {at:.1} s: outage {outage}", kill.node_id)?;
        }
        for node in &run.costs.nodes {
            writeln!(
                out,
                "node {}: {:.2} s of CPU, {}",
                node.node_id,
                node.usage.cpu_s,
                node.describe_memory()
            )?;
        }
        writeln!(out, "\n{}", self.explain())?;
        run.describe_pauses().map_or(Ok(()), |pauses| writeln!(out, "{pauses}"))
    }

    /// The steps of a ladder as a table.
    pub fn steps(&self) -> Vec<Vec<String>> {
        let mut head = vec!["STEP".to_owned(), "OFFERED".to_owned(), "ACHIEVED".to_owned()];
        head.extend(QUANTILES.iter().map(|quantile| quantile.name.to_owned()));
        head.push("RESULT".to_owned());
        let mut rows = vec![head];
        for run in &self.runs {
            let per_second = |rate| format!("{}/s", show::count(rate));
            let offered = if run.rate.is_some() { per_second(run.offered()) } else { "-".to_owned() };
            let mut row = vec![run.label.clone(), offered, per_second(run.achieved())];
            row.extend(quantiles(&run.latency));
            // The table shows only the text before the colon, without the details.
            let problem = run.check_validity().err().unwrap_or_else(|| "valid".to_owned());
            row.push(problem.split(':').next().unwrap_or_default().to_owned());
            rows.push(row);
        }
        rows
    }

    /// The result in plain words.
    pub fn explain(&self) -> String {
        let run = self.headline();
        if let Err(why) = run.check_validity() {
            return format!("This result is not valid: {why}.");
        }
        let latency = run.latency.total.summary();
        let place = match self.durability {
            "disk" if self.nodes == 1 => "on the disk of the node",
            _ if self.nodes == 1 => "in the memory of the node",
            "disk" => "on the disks of a majority of the nodes",
            _ => "in the memory of a majority of the nodes",
        };
        let mut text = String::new();
        if self.is_ladder() {
            let max = show::count(self.runs[0].achieved());
            text = format!("The maximum was {max} events of {} bytes per second. ", run.size);
        }
        // Writing to a String cannot fail.
        let _ = write!(
            text,
            "At {} events per second, half of the events were stored {place} within {}, and 99 % within {}.",
            show::count(run.achieved()),
            show::time(latency.p50_ns as f64),
            show::time(latency.p99_ns as f64)
        );
        if let Some(kill) = &run.kill {
            let _ = write!(
                text,
                " When the leader was killed, no event was acknowledged for {}; then the other nodes continued.",
                show::time(kill.outage.as_nanos() as f64)
            );
        }
        if self.durability == "disk" && self.file_system.as_deref() == Some("tmpfs") {
            text.push_str(" These nodes keep their data in memory (tmpfs). On a disk they are slower.");
        }
        text
    }
}

fn quantiles(latency: &super::timeline::Timeline) -> [String; 6] {
    let latency = latency.total.summary();
    QUANTILES.map(|quantile| show::time((quantile.value_ns)(&latency) as f64))
}

/// The quantiles of a run as a table.
pub fn latencies(run: &Run) -> Vec<Vec<String>> {
    let mut head = vec!["LATENCY TO".to_owned()];
    head.extend(QUANTILES.iter().map(|quantile| quantile.name.to_owned()));
    let mut rows = vec![head];
    let delivered = run.end_to_end.as_ref().map(|delivery| ("subscriber", &delivery.latency));
    for (name, latency) in std::iter::once((run.awaited, &run.latency)).chain(delivered) {
        let mut row = vec![name.to_owned()];
        row.extend(quantiles(latency));
        rows.push(row);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::super::run::tests::run;
    use super::{Environment, Report, Run, Setup};

    fn ladder(valid: [bool; 3]) -> Report {
        let steps = valid.into_iter().zip(["10%", "20%", "30%"]).map(|(is_valid, label)| Run {
            label: label.to_owned(),
            unacknowledged: if is_valid { 0 } else { 5_000 },
            ..run()
        });
        Report {
            runs: std::iter::once(Run { rate: None, ..run() }).chain(steps).collect(),
            durability: "disk",
            nodes: 3,
            local_nodes: Some(3),
            version: String::new(),
            environment: Environment::read(),
            setup: Setup::default(),
            file_system: None,
            limits: None,
            started_unix_s: 0,
        }
    }

    #[test]
    fn ladder_needs_a_valid_step_below_the_maximum() {
        let report = ladder([true, true, false]);
        assert_eq!((report.headline().label.as_str(), report.headline().check_validity()), ("20%", Ok(())));
        let report = ladder([false; 3]);
        assert!(report.headline().check_validity().is_err());
        assert!(report.to_text().contains("This result is not valid: the rate was missed"));
    }
}
