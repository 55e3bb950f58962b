//! The course of `chaos --ledger` and `--tables`. Between random faults, all nodes are killed at once, one is replaced, one is
//! added, and the cluster is restored from a backup.

use std::fs;
use std::time::Duration;

use tercet::Error;
use tercet::base::limits::SEGMENT_BYTES_MIN;
use tercet::base::prng::Prng;

use super::faults::Injector;
use super::{Args, CALM_MAX, NODES};
use crate::harness::cluster::{Cluster, Node, Plan, TIMEOUT};
use crate::harness::error::LabResult;
use crate::harness::interrupt::Interrupt;

/// The faults are divided into this many phases.
const PHASES: u32 = 5;

/// One or more phases. The closure says whether a client has failed; that one reports its error at the end.
pub(super) type Phases<R> = fn(&mut R, &dyn Fn() -> bool) -> LabResult<()>;

pub(super) struct Run<'a> {
    pub args: &'a Args,
    pub cluster: Cluster,
    pub injector: Injector,
    pub interrupt: &'a Interrupt,
    /// Proxies exist from the start. So this node is removed first, and added later.
    spare: Option<Node>,
}

impl<'a> Run<'a> {
    pub fn start(args: &'a Args, plan: Plan, seed: u64, interrupt: &'a Interrupt) -> LabResult<Self> {
        let plan = Plan { nodes: NODES + 1, segment_bytes: Some(SEGMENT_BYTES_MIN), ..plan };
        let mut cluster = Cluster::start(&plan, interrupt)?;
        // On a busy machine, the leader may not have heard from the other voters lately.
        cluster.until("the spare node is removed", TIMEOUT, |cluster| {
            match cluster.client()?.remove_member(NODES + 1) {
                Err(Error::NoQuorumWithout { .. }) => Ok(None),
                removed => Ok(Some(removed?)),
            }
        })?;
        cluster.kill(NODES + 1)?;
        let injector = Injector::new(Prng::new(seed), args.calm.unwrap_or(CALM_MAX));
        Ok(Self { args, spare: cluster.nodes.pop(), cluster, injector, interrupt })
    }

    pub fn keep_after_error<T>(&mut self, work: impl FnOnce(&mut Self) -> LabResult<T>) -> LabResult<T> {
        work(self).inspect_err(|_| {
            eprintln!("tercet-lab: the cluster's files are kept in {}", self.cluster.keep().display())
        })
    }

    /// All phases before the restore.
    pub fn change_members(&mut self, has_failed: &dyn Fn() -> bool) -> LabResult<()> {
        self.inject_faults(has_failed)?;
        self.cluster.ids().into_iter().try_for_each(|id| self.cluster.kill(id))?;
        self.injector.heal(&mut self.cluster)?;
        self.inject_faults(has_failed)?;
        self.format_again(1)?;
        self.cluster.client()?.replace_member(1, None, |_| ())?;
        self.inject_faults(has_failed)?;
        self.cluster.nodes.extend(self.spare.take());
        self.format_again(NODES + 1)?;
        let Node { id, direct, peer, .. } = self.cluster.node(NODES + 1);
        self.cluster.client()?.add_member(*id, &direct.to_string(), &peer.to_string(), |_| ())?;
        self.inject_faults(has_failed)
    }

    pub fn inject_faults(&mut self, has_failed: &dyn Fn() -> bool) -> LabResult<()> {
        let length = if has_failed() { Duration::ZERO } else { self.args.duration / PHASES };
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

    /// Returns the directory of the backup.
    pub fn back_up(&self) -> LabResult<String> {
        let backup = self.cluster.dir().join("backup").to_string_lossy().into_owned();
        let server = self.cluster.nodes[0].direct.to_string();
        let mut arguments = vec!["backup", "--servers", &server, "--output", &backup];
        let certificate = self.cluster.certificate.as_ref().map(|path| path.to_string_lossy().into_owned());
        arguments.extend(certificate.iter().flat_map(|path| ["--tls-cert", path]));
        self.cluster.nodes[0].run(&arguments)?;
        Ok(backup)
    }

    pub fn restore(&mut self, backup: &str) -> LabResult<()> {
        self.cluster.ids().into_iter().try_for_each(|id| self.cluster.kill(id))?;
        for node in &self.cluster.nodes {
            fs::remove_dir_all(&node.data_dir)?;
            node.run(&["restore", "--input", backup, "--config", &node.config.to_string_lossy()])?;
        }
        self.injector.heal(&mut self.cluster)
    }
}
