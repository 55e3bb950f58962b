//! Every entry that a node regards as committed is flushed on a quorum of voters. No node acknowledges more as stable
//! than its own disk has flushed (PITFALLS 14, 15, 17). Only for clusters in which stable means flushed.

use std::collections::BTreeMap;

use super::{Invariant, Reply, View, last_agreed};
use tercet::base::ids::{Incarnation, LogIndex, NodeId, Term};
use tercet::entry::Configuration;
use tercet::raft::{AppendOutcome, Message, TermRuns};

/// The entries that a disk has flushed.
struct Held {
    /// The last flushed index that is still valid in `log`.
    flushed: LogIndex,
    log: TermRuns,
    term: Term,
    /// Truncations that the log writer may not have carried out yet, each with the last index that it keeps. After
    /// that index the disk may have flushed an entry that the core has replaced (PITFALLS 28).
    cuts: Vec<(u64, LogIndex)>,
    /// `flushed` and `log` from before a start that found flushed entries damaged. Their acknowledgement may still be in
    /// flight. It counts as long as the unconfirmed tail protects them (rule 11).
    torn: Option<(LogIndex, TermRuns)>,
}

impl Held {
    fn note(&mut self, view: &View<'_>) {
        let log = view.raft.log();
        let torn = self
            .torn
            .take()
            .or_else(|| (view.flushed < self.flushed).then(|| (self.flushed, self.log.clone())));
        self.torn = view
            .raft
            .unconfirmed_tail()
            .zip(torn)
            .map(|(tail, (flushed, log))| (flushed.min(tail.index), log));
        let seen = self.cuts.last().map_or(view.flushed_generation, |cut| cut.0);
        if view.raft.log_generation() > seen {
            self.cuts.push((view.raft.log_generation(), last_agreed(&self.log, log)));
        }
        self.cuts.retain(|(generation, _)| *generation > view.flushed_generation);
        let left = self.cuts.iter().map(|(_, left)| *left).min();
        self.flushed = left.map_or(view.flushed, |left| left.min(view.flushed));
        self.term = view.raft.term();
        if self.log != *log {
            self.log = log.clone();
        }
    }

    fn contains(&self, index: LogIndex, term: Option<Term>) -> bool {
        let is_in = |flushed: LogIndex, log: &TermRuns| flushed >= index && log.term_at(index) == term;
        is_in(self.flushed, &self.log)
            || self.torn.as_ref().is_some_and(|(flushed, log)| is_in(*flushed, log))
    }
}

#[derive(Default)]
pub(super) struct QuorumStable {
    /// By node and incarnation, with the disks of nodes that are down and lost disks. An acknowledgement in flight
    /// was still true when its disk was lost, and the adversary makes sure that this does no harm.
    held: BTreeMap<(NodeId, Incarnation), Held>,
    /// Every configuration that was ever in force, by the index of its entry. The entry that replaces a truncated one
    /// also replaces its configuration here.
    configurations: BTreeMap<LogIndex, Configuration>,
    checked: LogIndex,
}

impl QuorumStable {
    fn note(&mut self, view: &View<'_>) {
        let disk = (view.node, view.incarnation);
        let log = view.raft.log();
        let term = view.raft.term();
        let new = || Held { flushed: view.flushed, log: log.clone(), term, cuts: Vec::new(), torn: None };
        let held = self.held.entry(disk).or_insert_with(new);
        if view.flushed_generation == view.raft.log_generation() {
            // A restart counts truncations from zero.
            held.cuts.clear();
        }
        held.note(view);
        let index = view.configurations.index();
        let newest = view.configurations.newest();
        if self.configurations.get(&index) != Some(newest) {
            self.configurations.insert(index, newest.clone());
        }
    }

    /// Number of voters whose disks have flushed the entry at the commit index.
    fn holders(&self, configuration: &Configuration, view: &View<'_>) -> usize {
        let commit = view.raft.commit_index();
        let term = view.raft.term_at(commit);
        let holds = |node: NodeId, named: Incarnation| {
            self.held.iter().any(|((of, incarnation), held)| {
                *of == node
                    && (named == Incarnation(0) || named == *incarnation)
                    && held.contains(commit, term)
            })
        };
        configuration.voters.iter().filter(|voter| holds(voter.node_id, voter.incarnation)).count()
    }

    fn describe(&self) -> String {
        let state = self.held.iter().map(|((node, _), held)| format!("{node}: {}", held.flushed));
        state.collect::<Vec<_>>().join(", ")
    }
}

impl Invariant for QuorumStable {
    fn name(&self) -> &'static str {
        "committed entries are stable on a quorum"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        self.note(view);
        let commit = view.raft.commit_index();
        if commit <= self.checked.max(LogIndex(1)) {
            return Ok(());
        }
        // A leader counts by the configuration in force, which may be newer than the entry. Another node may be the
        // first one seen with this commit index, with an older or newer configuration. So any configuration since the
        // entry is accepted, and also the one in force here: a truncated configuration may still be listed at a later
        // index.
        let in_force = view.configurations.newest();
        let of_entry = self.configurations.range(..=commit).next_back();
        let later = self.configurations.range(commit.next()..);
        let possible = of_entry.into_iter().chain(later).map(|(_, known)| known).chain([in_force]);
        let has_quorum = |known: &Configuration| self.holders(known, view) > known.voters.len() / 2;
        if !possible.clone().any(has_quorum) {
            let best = possible.map(|known| self.holders(known, view)).max().unwrap_or(0);
            return Err(format!(
                "node {} has committed index {commit} of term {:?}, which only {best} voters have flushed (flushed index by node: {})",
                view.node,
                view.raft.term_at(commit),
                self.describe()
            ));
        }
        self.checked = commit;
        Ok(())
    }

    fn note_restored(&mut self) {
        // Every node begins with the new configuration, so it is committed like the first entry of a new cluster.
        self.checked = self.checked.next();
    }

    fn begin_after(&mut self, terms: &[Term]) {
        self.checked = LogIndex(terms.len() as u64).next();
    }

    fn check_reply(&mut self, reply: &Reply<'_>) -> Result<(), String> {
        let (term, stable) = match reply.message {
            Message::AppendReply { term, outcome: AppendOutcome::Accepted { stable, .. } }
            | Message::HeartbeatReply { term, stable, .. } => (*term, *stable),
            _ => return Ok(()),
        };
        // Entries acknowledged in an older term may be truncated since. Entries up to the log's base are in a
        // checkpoint.
        let held = self.held.get(&(reply.from, reply.incarnation));
        let held = held.filter(|held| held.term == term && stable > held.log.base().index);
        let flushed = held.map_or(reply.flushed, |held| held.flushed.min(reply.flushed));
        if stable > flushed {
            return Err(format!(
                "node {} acknowledged index {stable} as stable, but its disk has flushed only {flushed}",
                reply.from
            ));
        }
        Ok(())
    }
}
