//! `chaos --ledger`: the nodes run a ledger, with retention.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use serde_json::json;

use super::orders::{ACCOUNTS, Orders, Reference, send_order};
use super::phases::{Phases, Run};
use super::{Args, plan};
use crate::harness::cluster::{Cluster, Plan};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;
use crate::services::ledger::LEDGER;
use crate::services::{WITH_LEDGER, WITH_SLOW_LEDGER};

/// The reader needs some of the log after a fault.
const RETENTION_BYTES: u64 = 64 << 20;
const SLOW_QUERY_PAUSE: Duration = Duration::from_secs(10);

pub(super) fn run(args: &Args, lab: PathBuf, seed: u64, interrupt: &Interrupt) -> LabResult<ExitCode> {
    let mut plan = Plan { retention_bytes: Some(RETENTION_BYTES), ..plan(args, lab) };
    plan.program[1] = if args.slow { WITH_SLOW_LEDGER } else { WITH_LEDGER }.into();
    let mut run = Run::start(args, plan, seed, interrupt)?;
    let reference = run.keep_after_error(Run::run_ledger)?;
    let faults = run.injector.counts.values().sum::<u64>();
    let orders = reference.offsets.len();
    let outputs = reference.outputs;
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
    fn run_ledger(&mut self) -> LabResult<Reference> {
        let reference = self.with_orders(Reference::new(), Self::change_members)?;
        self.restore_ledger(&reference)?;
        self.with_orders(reference, Self::inject_faults)
    }

    /// Sends orders during `work`. Then compares the log and all balances with the reference.
    fn with_orders(&mut self, reference: Reference, work: Phases<Self>) -> LabResult<Reference> {
        let orders =
            Orders::start(&self.cluster.client()?, reference, self.args.rate, self.args.size as usize)?;
        let mut ledger = self.cluster.client()?.service(LEDGER)?;
        let (working, ended) = channel::<()>();
        let is_slow = self.args.slow;
        let asker = std::thread::spawn(move || {
            while is_slow && ended.recv_timeout(SLOW_QUERY_PAUSE) == Err(RecvTimeoutError::Timeout) {
                // A fault can end it.
                let _ = ledger.query("slow", Some(0));
            }
        });
        work(self, &|| orders.has_failed())?;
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

    /// The restored cluster knows the last order of the backup. It doesn't know the next one, which the old cluster has stored.
    fn restore_ledger(&mut self, reference: &Reference) -> LabResult<()> {
        let next = reference.offsets.len() as u64;
        let size = self.args.size as usize;
        let is_duplicate = |cluster: &Cluster, order| {
            let mut publisher = cluster.client()?.publisher("probe")?;
            send_order(&mut publisher, order, size)?;
            publisher.flush()?;
            Ok::<_, LabError>(publisher.poll(Duration::ZERO)?.all(|ack| ack.is_duplicate))
        };
        let backup = self.back_up()?;
        let was_known = is_duplicate(&self.cluster, next)?;
        self.restore(&backup)?;
        if was_known || !is_duplicate(&self.cluster, next - 1)? {
            return Err(LabError::Violation(
                "the restored cluster doesn't know the ids of the backup".to_owned(),
            ));
        }
        // The next phase begins with that next order, and checks that one publisher is the first.
        Ok(())
    }
}
