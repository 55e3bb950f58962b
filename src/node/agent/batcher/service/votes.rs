//! Each node's part in a comparison of the states: it sends its vote to all others, and counts theirs.
//!
//! A *round* is a `compare` entry with its votes. Every node counts for itself, so a wrong leader decides nothing. A node finds that it is
//! outvoted, and the saver finds whether its snapshot may become valid. `rounds.rs` decides when the leader begins a round.

use tercet_core::base::ids::{LogIndex, NodeId, Offset};
use tercet_core::base::service::{Agreement, ServiceCondition};
use tercet_core::entry::{Comparison, Entry, Proof};

use super::verdict::{Ballots, Verdict};
use super::{REPORT_EVERY_NS, Services, View};
use crate::agent::batcher::context::Context;
use crate::agent::batcher::peers::Peers;
use crate::protocol::peer::{Report, ServiceReport, Vote, VoteReport};

/// The newest comparison that this node has applied.
pub(super) struct Round {
    pub index: LogIndex,
    /// The last event before it.
    pub offset: Offset,
    pub comparison: Comparison,
    /// When a vote last arrived, or a voter came closer to the entry.
    pub progress_ns: u64,
    progress: Progress,
    /// Neither a vote nor a reaction to the votes is expected.
    pub is_settled: bool,
    /// A voter still copies its state, or has yet to drop an outvoted one. That can take longer than the round waits.
    pub has_busy_voter: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Progress {
    votes: usize,
    /// The sum of the positions of the voters that have yet to vote.
    positions: u64,
}

/// The result of a round, for clients.
#[derive(Clone)]
pub struct RoundResult {
    pub index: LogIndex,
    pub offset: Offset,
    pub trusted: Option<NodeId>,
    /// Empty: there was no majority.
    pub agreed: Vec<NodeId>,
}

#[derive(Default)]
pub(super) struct Votes {
    pub round: Option<Round>,
    own: Vote,
    sent: Option<VoteReport>,
    next_report_ns: u64,
    pub log_end_at_start: LogIndex,
    /// The last `compare` or `tick` entry at which a majority has differed from this node.
    pub outvoted_at: LogIndex,
    /// Until then, the status shows that this node was outvoted.
    pub alarm_end_ns: u64,
    pub agreement: Agreement,
    pub last_result: Option<RoundResult>,
    /// The last round whose snapshot has become valid.
    pub last_stored: Option<RoundResult>,
}

impl Votes {
    pub(super) fn begin_round(&mut self, entry: &Entry, comparison: Comparison, now_ns: u64) {
        let offset = entry.header().next_offset().prev();
        let progress = Progress::default();
        self.round = Some(Round {
            index: entry.index(),
            offset,
            comparison,
            progress_ns: now_ns,
            progress,
            is_settled: false,
            has_busy_voter: false,
        });
    }

    /// The service votes only at later entries.
    pub(super) fn compares_after(&self) -> LogIndex {
        self.round.as_ref().map_or(LogIndex::ZERO, |round| round.index.prev())
    }

    pub(super) const fn cast(&mut self, vote: Vote) {
        self.own = vote;
    }

    pub(super) const fn report_soon(&mut self) {
        self.next_report_ns = 0;
    }
}

/// Whether the node copies its state, or writes it to the log.
pub(super) fn is_busy((node, report): (NodeId, &ServiceReport)) -> bool {
    report.saver == Some(node)
}

impl Services {
    fn own_vote_report(&self) -> VoteReport {
        use ServiceCondition::{LacksState, None, Refused};
        VoteReport {
            abstains: matches!(self.report.condition, None | Refused | LacksState),
            vote: self.votes.own,
        }
    }

    /// The node's last report. It stays valid while the node is down, because a vote is about a fixed entry.
    pub(super) fn vote_report_of(&self, node: NodeId, view: &View<'_>) -> Option<VoteReport> {
        if node == view.cx.settings.node_id {
            Some(self.own_vote_report())
        } else {
            view.peers.find(node)?.vote
        }
    }

    pub(super) fn vote_of(&self, node: NodeId, view: &View<'_>) -> Vote {
        self.vote_report_of(node, view).unwrap_or_default().vote
    }

    pub(super) fn collect_ballots(&self, index: LogIndex, view: &View<'_>) -> Ballots {
        let mut ballots = Ballots { votes: Vec::new(), voters: 0 };
        for node in view.cx.raft.membership().voters() {
            let VoteReport { abstains, vote } = self.vote_report_of(*node, view).unwrap_or_default();
            ballots.voters += usize::from(!abstains);
            ballots.votes.extend((!abstains && vote.index == index).then_some((*node, vote)));
        }
        ballots
    }

    pub(super) fn send_vote(&mut self, peers: &mut Peers, cx: &Context) {
        let report = self.own_vote_report();
        if self.votes.sent.replace(report) != Some(report) || cx.now_ns >= self.votes.next_report_ns {
            self.votes.next_report_ns = cx.now_ns + REPORT_EVERY_NS;
            (0..peers.len()).for_each(|slot| peers.report(slot, Report::Vote(Box::new(report)), cx));
        }
    }

    /// A peer's vote has arrived.
    pub const fn count_soon(&mut self) {
        self.next_update_ns = 0;
    }

    /// Counts the votes of the newest round, and draws this node's conclusions.
    pub fn count_votes(&mut self, view: &View<'_>) {
        let stored = view.stored();
        let Some(mut round) =
            self.votes.round.take().filter(|round| stored.is_some_and(|it| it.id == round.comparison.id))
        else {
            return;
        };
        let ballots = self.collect_ballots(round.index, view);
        let verdict = match ballots.count() {
            verdict @ Verdict::Majority(_) => verdict,
            // The next round includes the leader.
            _ if round.comparison.except != Comparison::NOBODY => Verdict::Open,
            verdict => verdict,
        };
        self.watch_round(&mut round, &ballots, verdict, view);
        let is_valid = stored.is_some_and(|stored| stored.saved.next_index == round.index.next());
        self.judge_own_state(&round, verdict);
        self.judge_own_save(&round, verdict, view);
        if round.is_settled {
            self.note_result(&round, &ballots, verdict, is_valid);
        }
        self.votes.round = Some(round);
    }

    fn watch_round(&self, round: &mut Round, ballots: &Ballots, verdict: Verdict, view: &View<'_>) {
        let now_ns = view.cx.now_ns;
        let is_awaited = |(node, report): &(NodeId, &ServiceReport)| {
            let vote = self.vote_of(*node, view);
            // Only a service that has started meanwhile passes the entry without a vote. A report can overtake the vote.
            let has_earlier_vote = vote.index > LogIndex::ZERO && vote.index < round.index;
            let will_vote = has_earlier_vote || report.index <= round.index || is_busy((*node, report));
            // A node that differs drops its state, and with it the vote.
            let must_react =
                matches!(verdict, Verdict::Majority(checksum) if checksum.matches(&vote) == Some(false));
            report.condition.has_state()
                && view.cx.raft.membership().is_voter(*node)
                && if vote.index == round.index {
                    must_react && !round.comparison.is_trusted
                } else {
                    will_vote
                }
        };
        let awaited = || self.reports(view).filter(is_awaited);
        let positions =
            awaited().fold(0, |sum: u64, (_, report)| sum.wrapping_add(report.index.min(round.index).0));
        let progress = Progress { votes: ballots.votes.len(), positions };
        if std::mem::replace(&mut round.progress, progress) != progress {
            round.progress_ns = now_ns;
        }
        // A copy can take long. Without a majority, the round must wait for it.
        let waits_for_copy = !matches!(verdict, Verdict::Majority(_)) && awaited().any(is_busy);
        let is_overdue = now_ns >= round.progress_ns + self.limits.save_pause_ns && !waits_for_copy;
        round.has_busy_voter =
            awaited().any(|voter| is_busy(voter) || self.vote_of(voter.0, view).index == round.index);
        round.is_settled = awaited().next().is_none() || is_overdue;
    }

    fn judge_own_state(&mut self, round: &Round, verdict: Verdict) {
        let index = round.index;
        let own = self.votes.own;
        match verdict {
            // The service itself finds that a trusted snapshot replaces its state.
            _ if own.index != index || round.comparison.is_trusted => {}
            Verdict::Majority(checksum) if checksum.matches(&own) == Some(false) => {
                self.votes.outvoted_at = self.votes.outvoted_at.max(index);
            }
            _ => {}
        }
    }

    /// Lets this node's snapshot become valid, or gives it up.
    fn judge_own_save(&mut self, round: &Round, verdict: Verdict, view: &View<'_>) {
        let own = self.votes.own;
        let has_voted = own.index == round.index;
        let proof = match verdict {
            _ if round.comparison.is_trusted => Some(Proof::Agreed),
            Verdict::Majority(checksum) if has_voted && checksum.matches(&own) == Some(true) => {
                Some(Proof::Agreed)
            }
            _ => None,
        };
        let Some(local) = &mut self.local else { return };
        let Some(save) = local.save.as_mut().filter(|save| save.proof.is_none()) else { return };
        if save.next_index() == round.index.next() && proof.is_some() {
            save.proof = proof;
        } else if save.next_index() != round.index.next() || (round.is_settled && has_voted) {
            let node = view.cx.settings.node_id;
            tracing::warn!(
                "no majority has confirmed the service's state on node {node}, so its snapshot doesn't count"
            );
            local.save = None;
        }
    }

    fn note_result(&mut self, round: &Round, ballots: &Ballots, verdict: Verdict, is_valid: bool) {
        let Round { index, offset, comparison, .. } = *round;
        let trusted = comparison.is_trusted.then_some(comparison.saver);
        let (agreement, agreed) = match verdict {
            _ if comparison.is_trusted => (is_valid.then_some(Agreement::Unknown), Vec::from_iter(trusted)),
            Verdict::Majority(checksum) => (Some(Agreement::Majority), ballots.list_agreeing(checksum)),
            Verdict::Split => (Some(Agreement::Split), Vec::new()),
            Verdict::Open => (None, Vec::new()),
        };
        let result = RoundResult { index, offset, trusted, agreed };
        let votes = &mut self.votes;
        // Votes vanish when nodes restart, which must not change a result.
        let is_new = |last: &Option<RoundResult>| {
            last.as_ref().is_none_or(|last| last.index < index || last.agreed.len() < result.agreed.len())
        };
        if is_valid && is_new(&votes.last_stored) {
            votes.last_stored =
                votes.last_result.clone().filter(|_| !is_new(&votes.last_result)).or(Some(result.clone()));
        }
        if let Some(agreement) = agreement.filter(|_| is_new(&votes.last_result)) {
            votes.agreement = agreement;
            votes.last_result = Some(result);
        }
    }
}
