//! The steps of the demo, in order.
//!
//! Each step adds its checks to the report. A failed check doesn't end the demo, but an error does. The steps change only the demo's
//! own cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tercet_client::{Cluster, NodeStatus};
use tercet_core::base::ids::{LogIndex, NodeId};
use tercet_core::entry::Durability;
use tercet_node::config::Sources;
use tercet_node::host::comparison::{Comparison, Faults};
use tercet_ops::health::checksum_text;
use tercet_ops::import::engine::{self, Job, Progress};
use tercet_ops::import::input::Input;
use tercet_ops::import::tally::Tally;

use super::checks;
use super::load::{self, LoadResult};
use super::report::Report;
use crate::events::import::Ended;
use crate::local::cluster::NodeProcesses;
use crate::local::verify::check;
use crate::terminal::exit::{FAILED, Failure};
use crate::terminal::interrupt::Interrupt;

/// A week of real earthquakes, see `data/README.md`.
const EARTHQUAKES: &[u8] = include_bytes!("../../../../data/earthquakes.ndjson");
const QUAKES_TOPIC: &str = "quakes";
const QUAKES_PRODUCER: &str = "usgs";
const NODES: u16 = 3;
/// The load's events per second.
const RATE: f64 = 5_000.0;
/// The bytes in each body of the load.
const SIZE: usize = 256;
/// The longest wait in any step. Normally each takes much less.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
const STEPS: usize = 7;

pub struct Demo<'a> {
    cluster: NodeProcesses,
    servers: Vec<SocketAddr>,
    load: load::Plan,
    interrupt: &'a Interrupt,
    report: &'a mut Report,
    /// The number of the current step, from 1.
    step: usize,
}

struct LeaderKill {
    victim: NodeId,
    /// The time since the start of the load.
    at: Duration,
    /// The time from the restart until the node was ready.
    restart: Duration,
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

impl<'a> Demo<'a> {
    pub fn start(
        dir: &Path,
        load_for: Duration,
        interrupt: &'a Interrupt,
        report: &'a mut Report,
    ) -> Result<Self, Failure> {
        let begun = Instant::now();
        print_step(1, "starting three nodes");
        let cluster = NodeProcesses::start_quiet("demo", dir, Sources::default())?;
        let servers = cluster.addresses();
        report.add_json_field("startup_ms", ms(begun.elapsed()));
        report.add_json_field("durability", Durability::Disk.as_str());
        let load = load::Plan { rate: RATE, size: SIZE, duration: load_for };
        Ok(Self { cluster, servers, load, interrupt, report, step: 1 })
    }

    pub fn run(mut self) -> Result<(), Failure> {
        let end = self.publish_earthquakes()?;
        self.read_back(end)?;
        self.publish_again(end)?;
        let (load_result, kill) = self.load_and_kill()?;
        let statuses = self.compare_logs(&load_result)?;
        self.compare_events(&load_result, &kill, statuses[0].last_offset.unwrap_or(0))?;
        self.stop_and_verify(&statuses[0])
    }

    fn begin_step(&mut self, what: &str) -> Result<(), Failure> {
        self.interrupt.check()?;
        self.step += 1;
        print_step(self.step, what);
        Ok(())
    }

    fn client(&self) -> Result<Cluster, Failure> {
        Ok(Cluster::at(&self.servers)?.with_timeout(STEP_TIMEOUT))
    }

    fn publish(&self) -> Result<Tally, Failure> {
        let mut publisher = self.client()?.publisher(QUAKES_PRODUCER)?;
        // Each call sends the same sequence numbers, so the cluster must recognize the events of the second call as duplicates.
        publisher.set_next_sequence(1);
        let waker = publisher.waker();
        let input = Input::spawn(EARTHQUAKES, false, move || {
            // If this fails, the next poll finds the lines.
            let _ = waker.wake();
        });
        let job = Job { topic: QUAKES_TOPIC, ..Job::default() };
        let mut is_interrupted = |_: Progress, _: &tercet_client::Publisher| self.interrupt.is_set();
        let engine::Report { tally, lines, outcome } =
            engine::run(&mut publisher, input, job, &mut is_interrupted);
        let ended = Ended {
            topic: QUAKES_TOPIC,
            producer: Some(QUAKES_PRODUCER),
            publisher: &publisher,
            tally: &tally,
            lines: &lines,
        };
        let outcome = outcome.map_err(|stop| ended.explain(stop));
        outcome.map(|()| tally)
    }

    /// Returns the offset of the last earthquake.
    fn publish_earthquakes(&mut self) -> Result<u64, Failure> {
        self.begin_step("publishing a week of real earthquakes")?;
        let lines = EARTHQUAKES.split_inclusive(|byte| *byte == b'\n').count() as u64;
        let tally = self.publish()?;
        self.report.add_json_field("published", tally.to_json());
        self.report.add_check(
            "published",
            tally.acknowledged == lines && tally.duplicates == 0,
            format!(
                "{} of {lines} earthquakes acknowledged in {:.0} ms, on the disks of a majority",
                tally.acknowledged,
                ms(tally.elapsed())
            ),
        );
        Ok(tally.last_offset.unwrap_or(0))
    }

    fn read_back(&mut self, end: u64) -> Result<(), Failure> {
        self.begin_step("reading them back from each node")?;
        let mut identical = 0;
        for server in self.servers.clone() {
            let mut read = Vec::with_capacity(EARTHQUAKES.len());
            checks::read_events(server, QUAKES_TOPIC, end, self.interrupt, |event| {
                read.extend_from_slice(event.body);
                read.push(b'\n');
            })?;
            identical += u16::from(read == EARTHQUAKES);
        }
        self.report.add_check(
            "read_back_identical",
            identical == NODES,
            format!("events read from {identical} of {NODES} nodes are identical to the input"),
        );
        Ok(())
    }

    fn publish_again(&mut self, end: u64) -> Result<(), Failure> {
        self.begin_step("publishing the same events again")?;
        let tally = self.publish()?;
        let statuses = checks::wait_until_equal(&self.servers, end, self.interrupt)?;
        let unmoved = statuses.iter().all(|status| status.last_offset == Some(end));
        self.report.add_json_field("published_again", tally.to_json());
        self.report.add_check(
            "published_again_adds_nothing",
            tally.duplicates == tally.published && tally.acknowledged == tally.published && unmoved,
            format!(
                "published again: {} of {} events ignored as duplicates, last offset is still {}",
                tally.duplicates,
                tally.published,
                statuses.iter().map(|status| status.last_offset).max().flatten().unwrap_or(0)
            ),
        );
        Ok(())
    }

    fn load_and_kill(&mut self) -> Result<(LoadResult, LeaderKill), Failure> {
        self.begin_step("killing the leader (kill -9) under load and restarting it")?;
        let mut publisher = self.client()?.publisher(load::PRODUCER)?;
        self.interrupt.add_waker(publisher.waker());
        let plan = self.load;
        let interrupt = self.interrupt;
        let killed = AtomicBool::new(false);
        let start = Instant::now() + Duration::from_millis(20);

        let (load_result, kill) = std::thread::scope(|scope| {
            let load = scope.spawn(|| load::run(&mut publisher, &plan, start, &killed, interrupt));
            // The main thread must start the node, because a node is killed when the thread that started it ends.
            let kill = self.kill_and_restart(start, &killed);
            (load.join(), kill)
        });
        let load_result = load_result.map_err(|_| Failure::new(FAILED, "the load thread panicked"))?;
        let kill = kill?;
        self.interrupt.check()?;
        if let Some(error) = load_result.failure {
            return Err(error.into());
        }
        Ok((load_result, kill))
    }

    /// Kills the leader after 40 % of the load's duration, and restarts it after 70 %. So the failover and the node's return both happen
    /// under load.
    fn kill_and_restart(&mut self, start: Instant, killed: &AtomicBool) -> Result<LeaderKill, Failure> {
        let pause = |until: Duration| {
            while start.elapsed() < until {
                self.interrupt.check()?;
                std::thread::sleep(Duration::from_millis(5).min(until.saturating_sub(start.elapsed())));
            }
            Ok::<(), Failure>(())
        };
        pause(self.load.duration.mul_f64(0.4))?;
        let node = self.cluster.leader()?;
        let victim = node.id;
        let at = start.elapsed();
        killed.store(true, Ordering::SeqCst);
        node.process.kill();
        pause(self.load.duration.mul_f64(0.7))?;
        let restarted = Instant::now();
        node.start()?;
        node.wait_ready(restarted + STEP_TIMEOUT)?;
        Ok(LeaderKill { victim, at, restart: restarted.elapsed() })
    }

    fn compare_logs(&mut self, load_result: &LoadResult) -> Result<Vec<NodeStatus>, Failure> {
        self.begin_step("comparing the three logs")?;
        let last = load_result.offsets.iter().flatten().copied().max().unwrap_or(0);
        let begun = Instant::now();
        let statuses = checks::wait_until_equal(&self.servers, last, self.interrupt)?;
        let sums = |status: &NodeStatus| (status.log_checksum, status.producers_checksum);
        let equal = statuses.iter().all(|status| sums(status) == sums(&statuses[0]));
        let first = &statuses[0];
        self.report.add_json_field("caught_up_ms", ms(begun.elapsed()));
        self.report.add_json_field("log_checksum", checksum_text(first.log_checksum));
        self.report.add_json_field("log_checksum_index", first.log_checksum_index);
        self.report.add_json_field("producers_checksum", checksum_text(first.producers_checksum));
        let text = format!(
            "all three logs are identical: checksum {} over {} entries, producers checksum {}",
            checksum_text(first.log_checksum),
            first.log_checksum_index,
            checksum_text(first.producers_checksum)
        );
        let differ = || {
            let each = |status: &NodeStatus| format!("node {}: {:?}", status.node_id, sums(status));
            format!("the logs differ: {}", statuses.iter().map(each).collect::<Vec<_>>().join(", "))
        };
        self.report.add_check("logs_identical", equal, if equal { text } else { differ() });
        Ok(statuses)
    }

    fn compare_events(
        &mut self,
        load_result: &LoadResult,
        kill: &LeaderKill,
        end: u64,
    ) -> Result<(), Failure> {
        self.interrupt.check()?;
        let mut faults = Vec::new();
        for server in self.servers.clone() {
            let mut comparison = Comparison::new(&load_result.offsets, self.load.size);
            checks::read_events(server, load::TOPIC, end, self.interrupt, |event| {
                comparison.check_event(event.offset, event.sequence, event.body);
            })?;
            faults.push(comparison.finish());
        }
        self.report_load(load_result, kill);
        let sum = |of: fn(&Faults) -> u64| faults.iter().map(of).sum::<u64>();
        let lost = sum(|f| f.lost);
        let doubled = sum(|f| f.doubled);
        let misplaced = sum(|f| f.misplaced);
        let damaged = sum(|f| f.damaged);
        for (name, count) in
            [("lost", lost), ("doubled", doubled), ("misplaced", misplaced), ("damaged", damaged)]
        {
            self.report.add_json_field(name, count);
        }
        self.report.add_check(
            "acknowledged_stand_once_in_order",
            faults.iter().all(|faults| faults.sum() == 0),
            format!(
                "acknowledged events on all nodes: {lost} lost, {doubled} duplicated, {misplaced} out of order, {damaged} \
                 damaged"
            ),
        );
        Ok(())
    }

    fn report_load(&mut self, load_result: &LoadResult, kill: &LeaderKill) {
        let sent = load_result.offsets.len() as u64;
        let acknowledged = load_result.acknowledged();
        let outage = load_result.gaps.longest(kill.at, Duration::MAX);
        let slowest = Duration::from_nanos(load_result.all.max_ns());
        self.report.add_json_field("rate_per_s", self.load.rate);
        self.report.add_json_field("size", self.load.size);
        self.report.add_json_field("sent", sent);
        self.report.add_json_field("acknowledged", acknowledged);
        self.report.add_json_field("killed_node", kill.victim.0);
        self.report.add_json_field("outage_ms", ms(outage));
        self.report.add_json_field("slowest_event_ms", ms(slowest));
        self.report.add_json_field("restart_ms", ms(kill.restart));
        self.report.add_latency("before the kill", load_result.before.summary());
        self.report.add_latency("whole load", load_result.all.summary());
        self.report.add_check(
            "load_acknowledged",
            acknowledged == sent,
            format!(
                "{acknowledged} of {sent} events acknowledged at {:.0}/s. Leader (node {}) killed after {:.1} s: no \
                 acknowledgements for {:.0} ms, slowest event {:.0} ms, node ready {:.0} ms after its restart",
                self.load.rate,
                kill.victim,
                kill.at.as_secs_f64(),
                ms(outage),
                ms(slowest),
                ms(kill.restart)
            ),
        );
    }

    fn stop_and_verify(&mut self, status: &NodeStatus) -> Result<(), Failure> {
        self.begin_step("stopping the nodes and verifying their files")?;
        let begun = Instant::now();
        let clean = self.cluster.stop(STEP_TIMEOUT);
        self.report.add_json_field("stop_ms", ms(begun.elapsed()));
        self.report.add_check(
            "stopped_cleanly",
            clean,
            format!("all nodes stopped cleanly in {:.0} ms", ms(begun.elapsed())),
        );

        let index = status.log_checksum_index;
        let checksum = status.log_checksum;
        let mut good = 0;
        let mut entries = 0;
        let mut found = Vec::new();
        for node in &self.cluster.nodes {
            let mut at_index = None;
            let checked =
                check(&tercet_node::backup::Input::of_node(&node.data_dir), &mut |entry, _: LogIndex| {
                    if entry.header().index.0 == index {
                        at_index = Some(entry.chain());
                    }
                });
            match checked {
                Ok(report) => {
                    entries = entries.max(report.recovery.entries);
                    // After a clean stop, the files have no torn tail to cut, and have the checksum that the running node has reported.
                    let whole = report.recovery.cut.is_none() && at_index == Some(checksum);
                    good += u16::from(whole);
                    if !whole {
                        found.push(format!(
                            "; node {}: the files differ from the log of the running node",
                            node.id
                        ));
                    }
                }
                Err(error) => found.push(format!("; {}", error.into_failure(&node.data_dir).line)),
            }
        }
        self.report.add_check(
            "files_verified",
            good == NODES,
            format!(
                "files of {good} of {NODES} nodes verified: {entries} entries, no damage, same checksum{}",
                found.concat()
            ),
        );
        Ok(())
    }
}

fn print_step(step: usize, what: &str) {
    crate::terminal::output::print_stderr(format_args!("[{step}/{STEPS}] {what}"));
}
