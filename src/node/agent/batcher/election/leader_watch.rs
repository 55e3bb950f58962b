//! Logging each leader change once, with its reason. When elections repeatedly replace leaders that are alive, this node
//! waits longer before it gives up a silent leader (decision 0004).
//!
//! A short timeout makes failover fast, but then each pause of a processor causes an election. So the timeout is raised only after
//! evidence: a *false election*, whose replaced leader turns out to be alive. This file changes only [`LeaderWatch`] and counters;
//! `raft_timeouts.rs` computes the timeouts.
//!
//! `leadership.rs` also asks the watch when to warn of a missing leader, and whether a pause of this node explains a lost leadership.

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{NodeId, Term};

use crate::agent::batcher::context::Context;

/// How long a node has no leader before it logs that, and how often it repeats it.
pub const NO_LEADER_AFTER_NS: u64 = NS_PER_S;
const NO_LEADER_EVERY_NS: u64 = 60 * NS_PER_S;
/// Two false elections within this time raise the timeout for silent leaders.
const FALSE_ELECTIONS_WINDOW_NS: u64 = 30 * NS_PER_S;
/// The timeout stays raised until there was no false election for this long.
const BACKOFF_NS: u64 = 600 * NS_PER_S;

/// Why a leader does not lead any more, as this node sees it.
pub struct LossCause {
    /// The text for the log.
    pub reason: String,
    /// The leader was silent, or had no quorum, but was still connected. So the election may have been needless.
    pub may_be_alive: bool,
}

impl LossCause {
    /// A cause after which the election never counts as a false one.
    pub const fn certain(reason: String) -> Self {
        Self { reason, may_be_alive: false }
    }
}

/// How this node lost its leader, or its own leadership.
#[derive(Debug)]
struct Loss {
    at_ns: u64,
    reason: String,
    /// The leader was silent, or had no quorum, but was still connected.
    may_be_alive: bool,
    /// The lost leader has sent a message since the loss.
    is_alive: bool,
}

#[derive(Clone, Copy, Debug)]
struct ReplacedLeader {
    node: NodeId,
    lost_ns: u64,
}

/// A time in which this node did not run.
#[derive(Clone, Copy, Debug)]
struct Pause {
    end_ns: u64,
    length_ns: u64,
}

/// Elections that replaced a leader that was alive.
#[derive(Debug, Default)]
struct FalseElections {
    last_ns: Option<u64>,
    backoff_until_ns: Option<u64>,
}

impl FalseElections {
    /// Records a false election. The second within [`FALSE_ELECTIONS_WINDOW_NS`] starts the back-off, and later ones extend it.
    fn add(&mut self, at_ns: u64) {
        let is_recent = |last_ns: u64| at_ns.saturating_sub(last_ns) <= FALSE_ELECTIONS_WINDOW_NS;
        if self.backoff_until_ns.is_some() || self.last_ns.is_some_and(is_recent) {
            self.backoff_until_ns = Some(at_ns + BACKOFF_NS);
        }
        self.last_ns = Some(at_ns);
    }
}

/// Recent leaders and false elections. A restart forgets them.
#[derive(Debug, Default)]
pub struct LeaderWatch {
    /// The last known leader and its term.
    newest: Option<(NodeId, Term)>,
    /// The term in which this process started.
    first_term: Term,
    /// How the last known leader was lost. `None` while it leads.
    loss: Option<Loss>,
    /// A replaced leader that may be alive, and when it was lost. It has sent no message since.
    replaced: Option<ReplacedLeader>,
    /// When to log that there is no leader. `None` while there is one.
    next_report_ns: Option<u64>,
    last_pause: Option<Pause>,
    false_elections: FalseElections,
}

impl LeaderWatch {
    /// This node did not run for `length_ns`.
    pub const fn note_pause(&mut self, now_ns: u64, length_ns: u64) {
        self.last_pause = Some(Pause { end_ns: now_ns, length_ns });
    }

    pub const fn start(&mut self, term: Term) {
        self.first_term = term;
    }

    /// Whether this node waits longer than usual for a silent leader.
    pub const fn is_backing_off(&self) -> bool {
        self.false_elections.backoff_until_ns.is_some()
    }

    /// Stops counting the loss of `peer` as a possible false election, because its next message may come from a new process.
    pub fn connection_changed(&mut self, peer: NodeId) {
        self.replaced = self.replaced.filter(|replaced| replaced.node != peer);
        if let (Some((leader, _)), Some(loss)) = (self.newest, &mut self.loss)
            && leader == peer
        {
            loss.may_be_alive = false;
        }
    }

    /// How many elections there were since the last leader. The core is in `term`.
    pub fn elections_since_leader(&self, term: Term) -> u64 {
        let led = self.newest.map_or(self.first_term, |(_, term)| term);
        term.0.saturating_sub(led.0)
    }

    /// The last known leader and its term.
    pub const fn newest(&self) -> Option<(NodeId, Term)> {
        self.newest
    }

    /// When the last known leader was lost. `None` while it leads.
    pub fn lost_ns(&self) -> Option<u64> {
        self.loss.as_ref().map(|loss| loss.at_ns)
    }

    /// How long this node did not run, if that was lately.
    pub fn last_pause_ns(&self, now_ns: u64) -> Option<u64> {
        let pause = self.last_pause.filter(|pause| now_ns.saturating_sub(pause.end_ns) < NS_PER_S);
        pause.map(|pause| pause.length_ns)
    }

    pub fn note_loss(&mut self, cause: LossCause, now_ns: u64) {
        let LossCause { reason, may_be_alive } = cause;
        self.loss = Some(Loss { at_ns: now_ns, reason, may_be_alive, is_alive: false });
    }

    /// The leader was silent for a moment, and no other was elected.
    pub fn keep_leader(&mut self) {
        self.loss = None;
    }

    /// Records and logs a new leader or term. Returns the old leader if the caller must probe whether it is alive.
    pub fn replace(&mut self, new: (NodeId, Term), cx: &Context) -> Option<(NodeId, Term)> {
        cx.counters.leader_changes.increment();
        let (leader, term) = new;
        let old = self.newest.replace(new);
        let loss = self.loss.take();
        let Some(((old, old_term), loss)) = old.zip(loss) else {
            tracing::info!("node {leader} is the leader (term {term})");
            return None;
        };
        let reason = loss.reason;
        if old == leader {
            tracing::info!("node {leader} is the leader again (term {term}): {reason}");
        } else {
            tracing::info!("leader changed from node {old} to node {leader} (term {term}): {reason}");
        }
        self.replaced = loss.may_be_alive.then_some(ReplacedLeader { node: old, lost_ns: loss.at_ns });
        if loss.is_alive || old == leader || old == cx.settings.node_id {
            self.note_alive(old, cx);
            return None;
        }
        loss.may_be_alive.then_some((old, old_term))
    }

    pub fn note_message(&mut self, peer: NodeId, cx: &Context) {
        if self.newest.is_some_and(|(leader, _)| leader == peer)
            && let Some(loss) = &mut self.loss
        {
            loss.is_alive = true;
        }
        self.note_alive(peer, cx);
    }

    /// `node` is alive. If it was replaced for its silence, that was a false election.
    fn note_alive(&mut self, node: NodeId, cx: &Context) {
        let Some(replaced) = self.replaced.take_if(|replaced| replaced.node == node) else {
            return;
        };
        cx.counters.false_elections.increment();
        let was_backing_off = self.is_backing_off();
        self.false_elections.add(replaced.lost_ns);
        if !was_backing_off && self.is_backing_off() {
            let raised_ms = cx.settings.election.raised_detection_ns().unwrap_or(0) / NS_PER_MS;
            cx.counters.raised_detection_ms.set(raised_ms);
            if raised_ms > 0 {
                tracing::warn!(
                    "2 elections within 30 s replaced a leader that was alive; a silent leader is now given up after up to \
                     {raised_ms} ms. Are processors paused or overloaded?"
                );
            }
        }
    }

    /// Restores the normal timeout once there was no false election for [`BACKOFF_NS`].
    pub fn end_backoff(&mut self, cx: &Context) {
        let until_ns = &mut self.false_elections.backoff_until_ns;
        if until_ns.take_if(|until_ns| *until_ns <= cx.now_ns).is_some() {
            cx.counters.raised_detection_ms.set(0);
            tracing::info!(
                "no false election for 10 minutes; a silent leader is given up as early as before"
            );
        }
    }

    /// Whether to log now that there is no leader. `is_expected` suppresses the warning: a leader exists, or another warning applies.
    pub fn is_report_due(&mut self, is_expected: bool, now_ns: u64) -> bool {
        if is_expected {
            self.next_report_ns = None;
            return false;
        }
        let report_ns = *self.next_report_ns.get_or_insert(now_ns + NO_LEADER_AFTER_NS);
        let is_due = report_ns <= now_ns;
        if is_due {
            self.next_report_ns = Some(now_ns + NO_LEADER_EVERY_NS);
        }
        is_due
    }

    pub const fn report_at(&mut self, at_ns: u64) {
        self.next_report_ns = Some(at_ns);
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::clock::NS_PER_S;

    use super::{BACKOFF_NS, FalseElections};

    #[test]
    fn second_false_election_within_30_s_starts_backoff() {
        let mut elections = FalseElections::default();
        for at_s in [100, 131, 162] {
            elections.add(at_s * NS_PER_S);
            assert_eq!(elections.backoff_until_ns, None, "{at_s}");
        }
        elections.add(192 * NS_PER_S);
        assert_eq!(elections.backoff_until_ns, Some(192 * NS_PER_S + BACKOFF_NS));
        // One more extends it.
        elections.add(500 * NS_PER_S);
        assert_eq!(elections.backoff_until_ns, Some(500 * NS_PER_S + BACKOFF_NS));
    }
}
