//! `tercet-lab operations` does with a cluster under load what operators do: it upgrades, adds, removes and moves nodes,
//! and takes a backup.
//!
//! Each node has a host name and its own network namespace. At the end all events are read back from every node, the backup
//! is restored, and all files are verified.

mod previous;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use tercet::backup::Input;
use tercet::base::ids::LogIndex;
use tercet::base::limits::SEGMENT_BYTES_MIN;
use tercet::config::Settings;
use tercet::entry::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN};
use tercet::host::comparison::Comparison;
use tercet::lifecycle::GROUP;
use tercet::log::{self, LogOptions};
use tercet::{Cluster as Client, Event, StartAt};

use crate::harness::cluster::{Cluster, Plan, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;
use crate::harness::load::{Load, LoadPlan};
use crate::harness::namespaces::{self, CLIENT_PORT, Entered, Namespaces, host_name};
use crate::harness::{arguments, check};
use crate::services::WITH_LEDGER;
use crate::services::ledger::LEDGER;

use self::previous::{PreviousClients, check_backup_is_refused, check_commands};

const FIRST_NODES: u16 = 3;
const ALL_NODES: u16 = 5;
const TOPIC: &str = "operations";
const CONSUMED_EVENTS: i64 = 10_000;

/// Upgrades, adds, removes and moves nodes under load, and prints how long clients waited.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The program `tercet` of the previous release. The cluster starts with it, is upgraded, downgraded, and upgraded again,
    /// then with a service.
    /// Clients of that release run meanwhile
    #[arg(long, value_name = "FILE")]
    previous: Option<PathBuf>,
    /// Events per second
    #[arg(long, default_value_t = 5_000.0, value_parser = arguments::rate)]
    rate: f64,
    /// Size of an event's body
    #[arg(long, default_value = "128", value_parser = arguments::size)]
    size: usize,
}

/// Runs the tool.
///
/// # Errors
/// An operation failed, or this system does not allow network namespaces.
pub fn run(args: &Args) -> LabResult<ExitCode> {
    let own: Vec<String> = std::env::args().skip(1).collect();
    match namespaces::enter(&own)? {
        Entered::Inside => {}
        Entered::Ended(status) => return Ok(ExitCode::from(status.code().map_or(1, |code| code as u8))),
        Entered::Refused(reason) => {
            return Err(LabError::Environment(format!(
                "this user can't create network namespaces: {reason}"
            )));
        }
    }
    let interrupt = Interrupt::install()?;
    let hosts = Namespaces::create(ALL_NODES)?;
    hosts.write_names()?;
    let lab = std::env::current_exe()?;
    let mut plan = Plan::new(lab.clone());
    plan.nodes = FIRST_NODES;
    plan.has_host_names = true;
    let current = vec![lab.into_os_string(), "tercet".into()];
    if let Some(previous) = &args.previous {
        plan.program = vec![previous.clone().into_os_string()];
    }
    let cluster = Cluster::start_on(&plan, &hosts, &interrupt)?;
    plan.program.clone_from(&current);
    let servers: Vec<String> = (1..=ALL_NODES).map(|id| format!("{}:{CLIENT_PORT}", host_name(id))).collect();
    let load = Load::start(LoadPlan {
        cluster: Client::new(&servers.join(","))?,
        producer: "load".to_owned(),
        topic: TOPIC.to_owned(),
        rate: args.rate,
        size: args.size,
    })?;
    let mut operator = Operator { args, plan, hosts, cluster, load, interrupt, checks: 0 };
    match operator.run_all() {
        Ok(()) => operator.check_events(),
        Err(error) => {
            eprintln!("tercet-lab: the cluster's files are kept in {}", operator.cluster.keep().display());
            Err(error)
        }
    }
}

struct Operator<'a> {
    args: &'a Args,
    /// For nodes that start or are added from now on.
    plan: Plan,
    hosts: Namespaces,
    cluster: Cluster,
    load: Load,
    interrupt: Interrupt,
    /// How often the commands were checked. Each check uses its own names.
    checks: u32,
}

impl Operator<'_> {
    fn run_all(&mut self) -> LabResult<()> {
        println!("{:<34} {:>7} {:>9} {:>9}", "", "s", "p99 ms", "max ms");
        self.step("nothing", |_| {
            std::thread::sleep(Duration::from_secs(5));
            Ok(())
        })?;
        let clients = self.args.previous.as_deref().map(|previous| self.upgrade(previous)).transpose()?;
        let program = self.plan.program.clone();
        self.step("restart each node", |all| all.restart_each(&program, |_| ()))?;
        // Clients of the previous release go on meanwhile.
        self.step("run consumers", |all| all.run_consumer(false).and_then(|()| all.run_consumer(true)))?;
        for id in FIRST_NODES + 1..=ALL_NODES {
            self.step(&format!("add node {id}"), |all| all.cluster.add_node(&all.plan, &all.hosts, id))?;
        }
        self.step("back up", |all| all.back_up())?;
        if let Some(clients) = clients {
            let events = clients.finish(&self.cluster)?;
            println!("clients of the previous release published and read {events} events meanwhile");
        }
        for id in 1..=ALL_NODES - FIRST_NODES {
            self.step(&format!("remove node {id}"), |all| all.remove(id))?;
        }
        self.step("move all nodes at once", Self::move_all)
    }

    /// Upgrades, downgrades and upgrades again. Returns the clients of the previous release, which still run.
    fn upgrade(&mut self, previous: &Path) -> LabResult<PreviousClients> {
        let older = vec![previous.into()];
        let newer = self.plan.program.clone();
        // A cluster that uses new formats can't be downgraded.
        let hold = |settings: &mut Settings| settings.cluster_version_max = CLUSTER_VERSION_MIN;
        let release = |settings: &mut Settings| settings.cluster_version_max = CLUSTER_VERSION_MAX;
        let clients = PreviousClients::start(previous, &self.cluster)?;
        self.step("upgrade", |all| all.replace_each(previous, &newer, hold, CLUSTER_VERSION_MIN))?;
        self.step("run consumers", |all| all.run_consumer(false).and_then(|()| all.run_consumer(true)))?;
        self.step("downgrade", |all| all.replace_each(previous, &older, release, CLUSTER_VERSION_MIN))?;
        self.plan.program[1] = WITH_LEDGER.into();
        let newer = self.plan.program.clone();
        self.step("upgrade again, with a service", |all| {
            all.replace_each(previous, &newer, release, CLUSTER_VERSION_MAX)?;
            all.cluster.client()?.service(LEDGER)?.query("1", None)?;
            check_backup_is_refused(previous, &all.cluster)
        })?;
        Ok(clients)
    }

    /// Gives each node this program. The clients of both releases must work in each mixed cluster, and the cluster version must change
    /// to `last_version` only with the last node.
    fn replace_each(
        &mut self,
        previous: &Path,
        program: &[OsString],
        change: impl Fn(&mut Settings),
        last_version: u32,
    ) -> LabResult<()> {
        let ids = self.cluster.ids();
        for id in &ids {
            self.restart(*id, program, &change)?;
            let version = if ids.last() == Some(id) { last_version } else { CLUSTER_VERSION_MIN };
            self.cluster.until(&format!("all nodes have cluster version {version}"), TIMEOUT, |cluster| {
                let counters = cluster.statuses(&ids)?.into_iter().flat_map(|status| status.counters);
                let versions = counters.filter(|(name, _)| name == "cluster_version");
                Ok((versions.filter(|(_, value)| *value == u64::from(version)).count() == ids.len())
                    .then_some(()))
            })?;
            // Each release leads in some of the mixed clusters.
            self.cluster.client()?.transfer_leadership(ids[0])?;
            let own = vec![std::env::current_exe()?.into_os_string(), "tercet".into()];
            for client in [vec![previous.into()], own] {
                self.checks += 1;
                check_commands(&client, &self.cluster, &format!("check-{}", self.checks))?;
            }
        }
        Ok(())
    }

    /// Does one operation, waits until the cluster and the load have caught up, and prints how long clients waited.
    fn step(&mut self, name: &str, operation: impl FnOnce(&mut Self) -> LabResult<()>) -> LabResult<()> {
        let from = self.load.now_ns();
        let begun = Instant::now();
        operation(self).map_err(|error| LabError::Failed(format!("{name}: {error}")))?;
        let took = begun.elapsed();
        self.cluster.wait_caught_up(TIMEOUT)?;
        self.cluster.check_alive()?;
        let sent = self.load.sent();
        self.cluster.until("all events are acknowledged", TIMEOUT, |_| {
            self.load.check()?;
            Ok((self.load.acked() >= sent).then_some(()))
        })?;
        let [p99, max] = self.load.latencies(from, [0.99, 1.0]).map(|ns| ns as f64 / 1e6);
        println!("{name:<34} {:>7.1} {p99:>9.1} {max:>9.1}", took.as_secs_f64());
        Ok(())
    }

    /// Restarts one node after the other, with this program and changed settings.
    fn restart_each(&mut self, program: &[OsString], change: impl Fn(&mut Settings)) -> LabResult<()> {
        self.cluster.ids().into_iter().try_for_each(|id| self.restart(id, program, &change))
    }

    fn restart(&mut self, id: u16, program: &[OsString], change: impl Fn(&mut Settings)) -> LabResult<()> {
        self.stop(id)?;
        let node = self.cluster.node_mut(id);
        node.program = program.to_vec();
        node.change_settings(change)?;
        self.cluster.restart(id)?;
        self.cluster.wait_caught_up(TIMEOUT).map(drop)
    }

    /// Publishes a result for each of some events.
    fn run_consumer(&self, is_shared: bool) -> LabResult<()> {
        let client = self.cluster.client()?;
        let consumer = match is_shared {
            true => client.shared_consumer("workers", StartAt::Earliest, TOPIC)?,
            false => client.consumer("consumer", StartAt::Earliest, TOPIC)?,
        };
        let mut consumer = consumer.with_attempts(0);
        let mut left = CONSUMED_EVENTS;
        let waker = consumer.waker();
        consumer.run(|event, outputs| {
            outputs.send(Event::new("results", event.body))?;
            left -= 1;
            if left == 0 { Ok(waker.wake()?) } else { Ok(()) }
        })?;
        Ok(consumer.flush()?)
    }

    fn stop(&mut self, id: u16) -> LabResult<()> {
        match self.cluster.terminate(id)? {
            Some(0) => Ok(()),
            code => Err(LabError::Violation(format!("node {id} ended with {code:?} after SIGTERM"))),
        }
    }

    fn remove(&mut self, id: u16) -> LabResult<()> {
        self.cluster.client()?.remove_member(id)?;
        self.stop(id)?;
        self.cluster.nodes.retain(|node| node.id != id);
        Ok(())
    }

    fn back_up(&self) -> LabResult<()> {
        let servers = self.cluster.list_servers();
        let output = self.cluster.dir().join("backup");
        let output = output.to_string_lossy();
        Ok(self.cluster.nodes[0].run(&["backup", "--servers", &servers, "--output", &output])?)
    }

    /// All nodes get other IP addresses. Their names and settings stay the same.
    fn move_all(&mut self) -> LabResult<()> {
        let ids = self.cluster.ids();
        for id in &ids {
            self.stop(*id)?;
        }
        self.hosts.move_all()?;
        for (id, client, peer) in self.hosts.addresses() {
            if ids.contains(&id) {
                let node = self.cluster.node_mut(id);
                node.direct = client;
                node.client = client;
                node.peer = peer;
            }
        }
        self.cluster.launch_all()
    }

    /// Compares the events on every node with the acknowledgements, and verifies all files.
    fn check_events(mut self) -> LabResult<ExitCode> {
        let (history, sent) = self.load.finish(TIMEOUT)?;
        let statuses = self.cluster.settled(TIMEOUT)?;
        let (offsets, wrong) = history.offsets(sent);
        let mut errors = wrong + history.duplicates_unexplained;
        errors += statuses.iter().filter(|row| row.log_checksum != statuses[0].log_checksum).count() as u64;
        for node in &self.cluster.nodes {
            let mut comparison = Comparison::new(&offsets, self.args.size);
            let end = statuses[0].last_offset.unwrap_or(0);
            check::read(node.direct, TOPIC, end, &self.interrupt, |event| {
                comparison.check_event(event.offset, event.sequence, event.body);
            })?;
            errors += comparison.finish().sum();
        }
        for id in self.cluster.ids() {
            let code = self.cluster.terminate(id)?;
            let (verified, said) = self.cluster.node(id).verify()?;
            if (code, verified) != (Some(0), Some(0)) {
                eprintln!("node {id} ended with {code:?}; `tercet log verify` found: {said}");
                errors += 1;
            }
        }
        check_backup(&self.cluster)?;
        println!("{sent} events, {errors} errors");
        if errors == 0 {
            return Ok(ExitCode::SUCCESS);
        }
        eprintln!("tercet-lab: the cluster's files are kept in {}", self.cluster.keep().display());
        Ok(ExitCode::from(4))
    }
}

/// Restores the backup. At its last index, the copy, the restored log and a stopped node must have the same checksum.
fn check_backup(cluster: &Cluster) -> LabResult<()> {
    let node = &cluster.nodes[0];
    let dir = cluster.dir();
    let copy = dir.join("backup");
    let restored = dir.join("restored");
    let [input, output, config] = [&copy, &restored, &node.config].map(|path| path.to_string_lossy());
    let id = node.id.to_string();
    let arguments =
        ["restore", "--input", &input, "--data-dir", &output, "--config", &config, "--node-id", &id];
    node.run(&arguments)?;
    let (last, checksum) = checksum_at(&copy, None)?;
    println!("the backup ends at index {last} with checksum {checksum:016x}");
    for log in [&restored, &node.data_dir] {
        let found = checksum_at(log, Some(last))?.1;
        if found != checksum {
            let what = format!("{} has checksum {found:016x} at index {last}", log.display());
            return Err(LabError::Violation(what));
        }
    }
    Ok(())
}

/// The checksum of a log at this index, or at its end.
fn checksum_at(data_dir: &Path, index: Option<LogIndex>) -> LabResult<(LogIndex, u64)> {
    let options = LogOptions::new(GROUP, SEGMENT_BYTES_MIN).expect("the minimum is valid");
    let input = Input::open_directory(data_dir).map_err(|error| LabError::Violation(error.to_string()))?;
    let mut found = (LogIndex::ZERO, 0);
    let report = log::verify(&input.disk, &input.dir, &options, &mut |entry, _| {
        if index.is_none_or(|index| entry.header().index <= index) {
            found = (entry.header().index, entry.chain());
        }
    });
    report.map_err(|error| LabError::Violation(format!("{}: {error}", data_dir.display())))?;
    Ok(found)
}
