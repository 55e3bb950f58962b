//! `chaos --ledger`: the nodes run a ledger, with retention. Between random faults, all nodes are killed at once, one is replaced,
//! one is added, and the cluster is restored from a backup.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use serde_json::json;
use tercet::base::limits::SEGMENT_BYTES_MIN;
use tercet::base::prng::Prng;

use super::faults::Injector;
use super::orders::{ACCOUNTS, Orders, Reference, send_order};
use super::{Args, CALM_MAX, NODES, plan};
use crate::harness::cluster::{Cluster, Node, Plan, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;
use crate::services::ledger::LEDGER;
use crate::services::{WITH_LEDGER, WITH_SLOW_LEDGER};

/// The reader needs some of the log after a fault.
const RETENTION_BYTES: u64 = 64 << 20;
/// The faults are divided into so many phases.
const PHASES: u32 = 5;
const SLOW_QUERY_PAUSE: Duration = Duration::from_secs(10);

struct Run<'a> {
    args: &'a Args,
    cluster: Cluster,
    injector: Injector,
    interrupt: &'a Interrupt,
}

pub(super) fn run(args: &Args, lab: PathBuf, seed: u64, interrupt: &Interrupt) -> LabResult<ExitCode> {
    let (segment_bytes, retention_bytes) = (Some(SEGMENT_BYTES_MIN), Some(RETENTION_BYTES));
    // Proxies exist from the start. So the last node is removed first, and added later.
    let mut plan = Plan { nodes: NODES + 1, segment_bytes, retention_bytes, ..plan(args, lab) };
    plan.program[1] = if args.slow { WITH_SLOW_LEDGER } else { WITH_LEDGER }.into();
    let injector = Injector::new(Prng::new(seed), args.calm.unwrap_or(CALM_MAX));
    let mut run = Run { args, cluster: Cluster::start(&plan, interrupt)?, injector, interrupt };
    let reference = run.run_phases().inspect_err(|_| {
        eprintln!("tercet-lab: the cluster's files are kept in {}", run.cluster.keep().display());
    })?;
    let (faults, orders, outputs) =
        (run.injector.counts.values().sum::<u64>(), reference.offsets.len(), reference.outputs);
    let [saved, loaded] = ["to save the service's state", "has loaded its state"]
        .map(|line| run.cluster.nodes.iter().map(|node| node.count_in_log(line)).sum::<usize>());
    let statuses = run.cluster.statuses(&run.cluster.ids())?;
    let first_offset =
        statuses.iter().map(|status| status.first_offset.unwrap_or(reference.next_offset)).min().unwrap_or(0);
    if orders as u64 * u64::from(args.size) > 16 * RETENTION_BYTES && first_offset < reference.next_offset / 2
    {
        return Err(LabError::Violation(format!(
            "the log is not trimmed: it starts at offset {first_offset}"
        )));
    }
    if args.json {
        println!(
            "{}",
            json!({ "seed": seed, "faults_injected": faults, "orders": orders, "saves": saved, "loads": loaded, "first_offset": first_offset })
        );
    } else {
        println!(
            "seed {seed}: {faults} faults; {saved} saves were requested, and {loaded} states were loaded"
        );
        println!(
            "{orders} orders are stored once; {outputs} outputs and the balances of all nodes equal the reference; the log starts at offset {first_offset} of {}",
            reference.next_offset - 1
        );
    }
    Ok(ExitCode::SUCCESS)
}

impl Run<'_> {
    fn run_phases(&mut self) -> LabResult<Reference> {
        self.cluster.client()?.remove_member(NODES + 1)?;
        self.cluster.kill(NODES + 1)?;
        let mut spare = self.cluster.nodes.pop();
        let reference = self.with_orders(Reference::new(), |run, orders| {
            run.inject_faults(orders)?;
            run.cluster.ids().into_iter().try_for_each(|id| run.cluster.kill(id))?;
            run.injector.heal(&mut run.cluster)?;
            run.inject_faults(orders)?;
            run.format_again(1)?;
            run.cluster.client()?.replace_member(1, None, |_| ())?;
            run.inject_faults(orders)?;
            run.cluster.nodes.extend(spare.take());
            run.format_again(NODES + 1)?;
            let Node { id, direct, peer, .. } = run.cluster.node(NODES + 1);
            run.cluster.client()?.add_member(*id, &direct.to_string(), &peer.to_string(), |_| ())?;
            run.inject_faults(orders)
        })?;
        self.restore(&reference)?;
        self.with_orders(reference, Self::inject_faults)
    }

    /// Sends orders during `work`. Then compares the log and all balances with the reference.
    fn with_orders(
        &mut self,
        reference: Reference,
        work: impl FnOnce(&mut Self, &Orders) -> LabResult<()>,
    ) -> LabResult<Reference> {
        let orders =
            Orders::start(&self.cluster.client()?, reference, self.args.rate, self.args.size as usize)?;
        let (mut ledger, (working, ended)) = (self.cluster.client()?.service(LEDGER)?, channel::<()>());
        let is_slow = self.args.slow;
        let asker = std::thread::spawn(move || {
            while is_slow && ended.recv_timeout(SLOW_QUERY_PAUSE) == Err(RecvTimeoutError::Timeout) {
                // A fault can end it.
                let _ = ledger.query("slow", Some(0));
            }
        });
        work(self, &orders)?;
        drop(working);
        asker.join().map_err(|_| LabError::Failed("a client has panicked".to_owned()))?;
        let reference = orders.finish()?;
        let expected: Vec<String> = reference.balances.iter().map(u64::to_string).collect();
        for node in &self.cluster.nodes {
            let mut ledger = self.cluster.client_at(&[node.client])?.service(LEDGER)?;
            if ledger.query(ACCOUNTS.to_string(), Some(reference.next_offset - 1))?
                != expected.join(" ").as_bytes()
            {
                return Err(LabError::Violation(format!(
                    "the balances of node {} differ from the reference",
                    node.id
                )));
            }
        }
        self.cluster.check_alive()?;
        Ok(reference)
    }

    /// A client that has failed reports its error at the end.
    fn inject_faults(&mut self, orders: &Orders) -> LabResult<()> {
        let length = if orders.has_failed() { Duration::ZERO } else { self.args.duration / PHASES };
        self.injector.inject_faults(&mut self.cluster, &[], length, self.interrupt)?;
        self.cluster.wait_caught_up(TIMEOUT).map(drop)
    }

    /// Starts a node with an empty data directory.
    fn format_again(&mut self, id: u16) -> LabResult<()> {
        self.cluster.kill(id)?;
        let node = self.cluster.node(id);
        fs::remove_dir_all(&node.data_dir)?;
        node.run(&["format", "--join", "--config", &node.config.to_string_lossy()])?;
        self.cluster.restart(id)
    }

    /// The restored cluster knows the last order of the backup. It doesn't know the next one, which the old cluster has stored.
    fn restore(&mut self, reference: &Reference) -> LabResult<()> {
        let (next, size) = (reference.offsets.len() as u64, self.args.size as usize);
        let is_duplicate = |cluster: &Cluster, order| {
            let mut publisher = cluster.client()?.publisher("probe")?;
            send_order(&mut publisher, order, size)?;
            publisher.flush()?;
            Ok::<_, LabError>(publisher.poll(Duration::ZERO)?.all(|ack| ack.is_duplicate))
        };
        let (backup, server) = (self.cluster.dir().join("backup"), self.cluster.nodes[0].direct.to_string());
        let backup = backup.to_string_lossy();
        let mut arguments = vec!["backup", "--servers", &server, "--output", &backup];
        let certificate = self.cluster.certificate.as_ref().map(|path| path.to_string_lossy().into_owned());
        arguments.extend(certificate.iter().flat_map(|path| ["--tls-cert", path]));
        self.cluster.nodes[0].run(&arguments)?;
        let was_known = is_duplicate(&self.cluster, next)?;
        self.cluster.ids().into_iter().try_for_each(|id| self.cluster.kill(id))?;
        for node in &self.cluster.nodes {
            fs::remove_dir_all(&node.data_dir)?;
            node.run(&["restore", "--input", &backup, "--config", &node.config.to_string_lossy()])?;
        }
        self.injector.heal(&mut self.cluster)?;
        if was_known || !is_duplicate(&self.cluster, next - 1)? {
            return Err(LabError::Violation(
                "the restored cluster doesn't know the ids of the backup".to_owned(),
            ));
        }
        // The next phase begins with that next order, and checks that one publisher is the first.
        Ok(())
    }
}
