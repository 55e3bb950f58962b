//! `tercet-lab monitor` injects the usual faults into a real cluster, one after the other, and measures how long it takes until
//! `tercet status` names each of them and its playbook. With `--alerts`, a real Prometheus must fire the alert too.

mod faults;
pub mod prometheus;

use std::process::{ExitCode, Stdio};
use std::time::{Duration, Instant};

use tercet::Cluster as Client;
use tercet_test_nodes::command_of;

use self::faults::{FAULTS, Fault};
use self::prometheus::Prometheus;
use crate::harness::cluster::{Cluster, Node, Plan, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;
use crate::harness::load::{Load, LoadPlan};
use crate::harness::power::enter_private_mounts;

/// Small enough to be filled quickly.
const DISK_BYTES: u64 = 256 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Injects faults, and checks that `tercet status` names each.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Also check the alerts in tools/monitoring, with their times shortened. Needs the program `prometheus`
    #[arg(long)]
    alerts: bool,
    /// Only faults whose name contains this text
    #[arg(long, default_value = "")]
    fault: String,
    /// Events per second
    #[arg(long, default_value_t = 2_000.0, value_parser = crate::harness::arguments::rate)]
    rate: f64,
}

/// The cluster, and the node that gets the faults.
struct Lab {
    cluster: Cluster,
    load: Load,
    victim: u16,
}

/// Runs the tool.
///
/// # Errors
/// A fault was not reported in time, or cannot be injected.
pub fn run(args: &Args) -> LabResult<ExitCode> {
    // Without root, the fault that needs a disk of its own is skipped.
    let has_disks = enter_private_mounts().is_ok();
    let interrupt = Interrupt::install()?;
    let mut plan = Plan::new(std::env::current_exe()?);
    plan.proxied = true;
    plan.has_faulty_disks = true;
    plan.has_http = true;
    plan.lossy_disk_bytes = has_disks.then_some(DISK_BYTES);
    plan.segment_bytes = Some(8 << 20);
    let cluster = Cluster::start(&plan, &interrupt)?;
    let prometheus = if args.alerts { Some(Prometheus::start(&cluster)?) } else { None };
    let load = Load::start(LoadPlan {
        cluster: Client::at(&cluster.servers())?,
        producer: "load".to_owned(),
        topic: "load".to_owned(),
        rate: args.rate,
        size: 128,
    })?;
    let mut lab = Lab { cluster, load, victim: 0 };
    if let Some(prometheus) = &prometheus {
        lab.restart_each_node(prometheus, &interrupt)?;
    }
    println!("{:<20} {:>8} {:>8}  status", "fault", "status s", "alert s");
    let is_chosen =
        |fault: &&Fault| fault.name.contains(&args.fault) && (args.alerts || !fault.note.is_empty());
    let mut results = Vec::new();
    for fault in FAULTS.iter().filter(is_chosen) {
        interrupt.check()?;
        results.push(lab.check(fault, prometheus.as_ref(), &interrupt)?);
    }
    drop(lab.load);
    if results.contains(&Some(false)) {
        return Ok(ExitCode::from(4));
    }
    if results.contains(&None) {
        return Err(LabError::Environment(
            "not all faults were injected; add what the table names".to_owned(),
        ));
    }
    Ok(ExitCode::SUCCESS)
}

impl Lab {
    fn victim(&self) -> &Node {
        self.cluster.node(self.victim)
    }

    fn restart_victim(&mut self) -> LabResult<()> {
        self.cluster.terminate(self.victim)?;
        self.cluster.restart(self.victim)
    }

    /// Injects a fault and waits until it is reported. False if that takes too long; `None` if this machine can't inject it.
    fn check(
        &mut self,
        fault: &Fault,
        prometheus: Option<&Prometheus>,
        interrupt: &Interrupt,
    ) -> LabResult<Option<bool>> {
        let (leader, _) = self.cluster.wait_caught_up(TIMEOUT)?;
        self.victim = self.cluster.others(leader)[0];
        // Another fault may not be over.
        let started = Instant::now();
        let is_reported = |lab: &Self| -> LabResult<bool> {
            let firing = prometheus.map_or(Ok(Vec::new()), Prometheus::firing)?;
            let is_named = !fault.note.is_empty() && lab.find_in_status(fault)?.is_some();
            Ok(is_named || firing.iter().any(|alert| fault.alerts.contains(&alert.as_str())))
        };
        while started.elapsed() < 2 * TIMEOUT && is_reported(self)? {
            interrupt.check()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        let Some(heal) = (fault.inject)(self)? else {
            println!("{:<20} {:>8} {:>8}  skipped: this machine lacks {}", fault.name, "", "", fault.needs);
            return Ok(None);
        };
        let injected = Instant::now();
        let mut named = None;
        let mut fired = None;
        if fault.note.is_empty() {
            named = Some((Duration::ZERO, String::new()));
        }
        while injected.elapsed() < TIMEOUT && (named.is_none() || (fired.is_none() && prometheus.is_some())) {
            interrupt.check()?;
            if named.is_none() {
                named = self.find_in_status(fault)?.map(|line| (injected.elapsed(), line));
            }
            if let Some(prometheus) = prometheus {
                let firing = prometheus.firing()?;
                let is_firing = |alert: &&str| firing.iter().any(|name| name == alert);
                if fired.is_none() && fault.alerts.iter().all(is_firing) {
                    fired = Some(injected.elapsed());
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let seconds = |time: Option<Duration>| {
            time.map_or_else(|| "never".to_owned(), |time| format!("{:.1}", time.as_secs_f64()))
        };
        let alert = if prometheus.is_some() { seconds(fired) } else { String::new() };
        let is_named = named.is_some();
        let (time, line) = named.map_or((None, String::new()), |(time, line)| (Some(time), line));
        println!("{:<20} {:>8} {alert:>8}  {line}", fault.name, seconds(time));
        heal(self)?;
        Ok(Some(is_named && (prometheus.is_none() || fired.is_some())))
    }

    /// The line of `tercet status` that names the fault and its playbook.
    fn find_in_status(&self, fault: &Fault) -> LabResult<Option<String>> {
        let mut command = command_of(&self.victim().program);
        command.args(["status", "--servers", &self.cluster.list_servers()]);
        let output = command.stdin(Stdio::null()).output()?;
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        let names_it = |line: &&str| line.contains(fault.note) && line.contains(fault.playbook);
        Ok(text.lines().find(names_it).map(str::to_owned))
    }

    /// Restarts all nodes, one after the other. No alert may fire.
    fn restart_each_node(&mut self, prometheus: &Prometheus, interrupt: &Interrupt) -> LabResult<()> {
        prometheus.wait_for_targets(interrupt)?;
        let started = Instant::now();
        for id in self.cluster.ids() {
            self.cluster.terminate(id)?;
            self.cluster.restart(id)?;
            self.cluster.wait_caught_up(TIMEOUT)?;
        }
        // Rates need a few samples.
        std::thread::sleep(Duration::from_secs(5));
        prometheus.check_dashboard()?;
        let fired = prometheus.fired_since(started)?;
        if fired.is_empty() {
            println!("all nodes restarted, one after the other: no alert");
            return Ok(());
        }
        Err(LabError::Violation(format!("a restart of each node caused alerts: {}", fired.join(", "))))
    }
}
