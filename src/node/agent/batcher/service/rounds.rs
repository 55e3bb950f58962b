//! The leader's decisions about comparisons: when the nodes compare their states, who copies, and who saves.
//!
//! Each snapshot is a comparison. Nodes also compare after a service has started, regularly, and when a client asks. With `hash`, that
//! costs little. Without it, all nodes copy their states, and a `save` that crashes or hangs would stop all of them. So one follower tries
//! it first, in a *trial*.
//!
//! Calls wait while the leader's service hashes or copies. So the leader is *spared*, unless that takes no time, the followers can't decide
//! without it, or a client wants all nodes checked.

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{LogIndex, NodeId, Offset, Term};
use tercet_core::base::service::{Agreement, ServiceCondition};
use tercet_core::entry::Comparison;
use tercet_core::protocol::client::CompareRequest;

use super::space::{LogClaim, Space};
use super::verdict::Verdict;
use super::votes::{RoundResult, is_busy};
use super::{Services, View};
use crate::agent::service::replaces_outvoted;
use crate::protocol::peer::{ServiceReport, Vote};
use crate::stream::StoredService;

/// A regular comparison waits this many times as long as the last one took.
const REST_FACTOR: u64 = 100;
/// The same for a comparison that a client or a new service waits for.
const URGENT_REST_FACTOR: u64 = 2;
const REST_NS_MIN: u64 = 50 * NS_PER_MS;
/// The leader takes part in each comparison while the followers pause for less than this.
const LEADER_PAUSE_NS_MAX: u64 = NS_PER_MS;
/// A client's request ends this long after its last repetition.
const REQUEST_NS: u64 = NS_PER_S;

#[derive(Default)]
pub(super) struct RoundSchedule {
    /// The last `compare` entry that this node has appended.
    appended: Option<(Term, LogIndex)>,
    /// A service has started, and the last comparison without copies can't have judged it.
    needs_copies: bool,
    /// The followers have disagreed.
    needs_leader: bool,
    /// A client waits for a comparison that includes this event.
    comparison: Option<Request<Offset>>,
    snapshot: Option<Request<CompareRequest>>,
}

#[derive(Clone, Copy)]
struct Request<T> {
    wanted: T,
    end_ns: u64,
}

/// Why a client's request is not done.
pub enum NotDone {
    Waiting(&'static str),
    Failed(String),
}

impl Services {
    /// The comparison that the leader must append now. `other` is the claim of the tables.
    pub fn plan_round(&mut self, other: Option<LogClaim>, view: &View<'_>) -> Option<Comparison> {
        let now_ns = view.cx.now_ns;
        self.rounds.comparison.take_if(|request| now_ns >= request.end_ns);
        self.rounds.snapshot.take_if(|request| now_ns >= request.end_ns);
        let stored = view.stored().filter(|_| self.may_begin_round(view))?;
        let hashes = Comparison::of_hashes(stored.id);
        if let Some(saver) = self.rounds.snapshot.and_then(|request| request.wanted.trusted) {
            let is_due =
                now_ns >= self.saves.pause_end_ns && self.list_able(view).any(|(node, _)| node == saver);
            return is_due.then(|| {
                tracing::warn!(
                    "asking node {saver} to save the service's state, because an operator trusts it"
                );
                self.saves.pause_end_ns = now_ns + self.limits.save_pause_ns;
                Comparison { saver, is_trusted: true, ..hashes }
            });
        }
        let own = view.cx.settings.node_id;
        if self.has_new_service(view) {
            self.rounds.needs_copies = true;
            // A leader that has loaded a snapshot must be compared too.
            self.rounds.needs_leader |=
                self.vote_of(own, view).index == LogIndex::ZERO && stored.saved.first_part > LogIndex::ZERO;
            return Some(Comparison {
                except: if self.may_pause_leader(view) { Comparison::NOBODY } else { own },
                ..hashes
            });
        }
        if !self.has_able_majority(view) {
            return None;
        }

        let votes = || {
            self.list_able_voters(view).map(|node| self.vote_of(node, view)).filter(|vote| !vote.is_spared)
        };
        let has_hashes = votes().next().is_some() && votes().all(|vote| vote.hash.is_some());
        let tried = self.find_passed_trial(view);
        let may_copy = now_ns >= self.saves.pause_end_ns || tried.is_some();
        let reason = self.find_reason_to_store(&stored, other, view).filter(|_| may_copy);
        if reason.is_none() && tried.is_none() && !self.is_comparison_due(has_hashes, view) {
            return None;
        }
        let followers = self.list_able_voters(view).filter(|node| *node != own).count();
        let needs_leader = followers < self.collect_ballots(LogIndex::ZERO, view).quorum();
        let may_pause_leader = self.may_pause_leader(view);
        if (needs_leader && !may_pause_leader && reason.is_none()) || (!has_hashes && !may_copy) {
            return None;
        }
        if !has_hashes && tried.is_none() && followers > 0 {
            let is_follower = |node| node != own && view.cx.raft.membership().is_voter(node);
            return Some(Comparison {
                only: self.take_turn(is_follower, view)?,
                except: own,
                is_by_hash: false,
                ..hashes
            });
        }

        if !has_hashes {
            self.rounds.needs_copies = false;
            self.saves.pause_end_ns = 0;
        }
        self.rounds.needs_leader = false;
        let saver =
            reason.map_or(Some(Comparison::NOBODY), |reason| self.ask_to_save(tried, reason, view))?;
        let except = if needs_leader || may_pause_leader || saver == own { Comparison::NOBODY } else { own };
        Some(Comparison { saver, except, is_by_hash: has_hashes, ..hashes })
    }

    fn may_pause_leader(&self, view: &View<'_>) -> bool {
        let own = view.cx.settings.node_id;
        let of_followers =
            || self.list_able_voters(view).filter(|node| *node != own).map(|node| self.vote_of(node, view));
        let has_paused = |vote: &Vote| vote.index > LogIndex::ZERO && !vote.is_spared;
        let longest_ns = of_followers().filter(has_paused).map(|vote| vote.copy_ns).max();
        self.rounds.needs_leader
            || self.rounds.comparison.is_some()
            || self.is_disputed()
            // The same nodes would disagree again without the leader.
            || self.votes.agreement == Agreement::Split
            || longest_ns.is_some_and(|ns| ns < LEADER_PAUSE_NS_MAX)
    }

    /// Whether the replies have differed since the last result, and no majority has decided.
    fn is_disputed(&self) -> bool {
        let last = self.votes.last_result.as_ref().map_or(LogIndex::ZERO, |result| result.index);
        self.ticks.disputed > last && self.votes.agreement != Agreement::Split
    }

    pub const fn note_appended_round(&mut self, term: Term, index: LogIndex) {
        self.rounds.appended = Some((term, index));
    }

    fn may_begin_round(&mut self, view: &View<'_>) -> bool {
        let raft = &view.cx.raft;
        let applied = view.cx.log.applied().index;
        let is_in_flight =
            self.rounds.appended.is_some_and(|(term, index)| term == raft.term() && index > applied);
        let spared = self
            .votes
            .round
            .as_ref()
            .filter(|round| round.is_settled && round.comparison.except != Comparison::NOBODY);
        self.rounds.needs_leader |=
            spared.is_some_and(|round| self.collect_ballots(round.index, view).count() == Verdict::Split);
        raft.is_leader()
            && view.confirmed_commit().is_some()
            && !is_in_flight
            && self.votes.round.as_ref().is_none_or(|round| round.is_settled)
            && !self.reports_of_savers(view).any(is_busy)
    }

    fn list_able_voters<'a>(&'a self, view: &View<'a>) -> impl Iterator<Item = NodeId> {
        let membership = view.cx.raft.membership();
        self.list_able(view).map(|(node, _)| node).filter(|node| membership.is_voter(*node))
    }

    /// Stopped services count as missing. Otherwise a wrong leader could stop the others by an output, and then replace their states.
    fn has_able_majority(&self, view: &View<'_>) -> bool {
        self.list_able_voters(view).count() >= self.collect_ballots(LogIndex::ZERO, view).quorum()
    }

    /// Whether a service works that has not voted since its start, and won't vote in the last round.
    fn has_new_service(&self, view: &View<'_>) -> bool {
        let last_round = self.votes.round.as_ref().map_or(LogIndex::ZERO, |round| round.index);
        self.reports(view).any(|(node, report)| {
            report.condition.is_working()
                && report.index > last_round
                && !is_busy((node, report))
                && self.vote_report_of(node, view).is_some_and(|report| report.vote.index == LogIndex::ZERO)
        })
    }

    /// The follower that has just copied its state in a trial.
    fn find_passed_trial(&self, view: &View<'_>) -> Option<NodeId> {
        let round = self.votes.round.as_ref().filter(|round| round.comparison.is_trial())?;
        let vote = self.vote_of(round.comparison.only, view);
        let is_recent = view.cx.now_ns < round.progress_ns + 2 * self.limits.save_pause_ns;
        (vote.index == round.index && vote.bytes.is_some() && is_recent).then_some(round.comparison.only)
    }

    fn find_reason_to_store(
        &self,
        stored: &StoredService<'_>,
        other: Option<LogClaim>,
        view: &View<'_>,
    ) -> Option<&'static str> {
        let waits = |(_, report): (NodeId, &ServiceReport)| {
            report.condition == ServiceCondition::Outvoted && !replaces_outvoted(&stored.saved, report.index)
        };
        match () {
            // The snapshot would only fill the log.
            () if self.votes.agreement == Agreement::Split => None,
            // A node with another `hash` is outvoted again and again, which must not fill the log.
            () if self.reports(view).any(waits) && view.cx.now_ns >= self.saves.rest_end_ns => {
                Some("a node was outvoted")
            }
            () if self.rounds.snapshot.is_some() => Some("an operator has asked for it"),
            () => self.find_reason_to_save(stored, &Space::measure(self.log_claim(view)?, other, view), view),
        }
    }

    fn is_comparison_due(&self, has_hashes: bool, view: &View<'_>) -> bool {
        let Some(round) = &self.votes.round else { return true };
        let now_ns = view.cx.now_ns;
        let has_events = view.cx.log.applied().last_offset() > round.offset;
        let votes = self.collect_ballots(round.index, view).votes;
        let longest_ns = votes.iter().map(|(_, vote)| vote.total_ns).max().unwrap_or(0);
        let RoundSchedule { needs_copies, needs_leader, comparison, .. } = self.rounds;
        let rest_ns = match (needs_copies && !has_hashes)
            || needs_leader
            || comparison.is_some()
            || self.is_disputed()
        {
            true => longest_ns.saturating_mul(URGENT_REST_FACTOR).max(REST_NS_MIN),
            false if has_events => longest_ns.saturating_mul(REST_FACTOR).max(self.limits.compare_every_ns),
            false => return false,
        };
        now_ns >= round.progress_ns.saturating_add(rest_ns)
    }

    /// A client repeats its request until this returns the result.
    pub fn request_comparison(
        &mut self,
        wanted: CompareRequest,
        view: &View<'_>,
    ) -> Result<RoundResult, NotDone> {
        if !view.cx.has_applied_own_term() {
            return Err(NotDone::Waiting("there is no leader"));
        }
        if view.stored().is_none() {
            return Err(NotDone::Failed("the cluster has no service".to_owned()));
        }
        let end_ns = view.cx.now_ns + REQUEST_NS;
        if !wanted.stores() {
            let is_current = |result: &&RoundResult| {
                let is_last = self.votes.round.as_ref().is_some_and(|round| {
                    round.index == result.index
                        && round.is_settled
                        && !round.has_busy_voter
                        && round.comparison.except == Comparison::NOBODY
                });
                result.offset >= wanted.offset && is_last && !self.has_new_service(view)
            };
            if let Some(result) = self.votes.last_result.as_ref().filter(is_current) {
                self.rounds.comparison = None;
                return Ok(result.clone());
            }
            self.rounds.comparison = Some(Request { wanted: wanted.offset, end_ns });
        } else {
            let is_wanted = |result: &&RoundResult| {
                result.index > wanted.stored_index
                    && wanted.trusted.is_none_or(|node| result.trusted == Some(node))
            };
            if let Some(result) = self.votes.last_stored.as_ref().filter(is_wanted) {
                self.rounds.snapshot = None;
                return Ok(result.clone());
            }
            self.check_snapshot_request(&wanted, view).map_err(NotDone::Failed)?;
            self.rounds.snapshot = Some(Request { wanted, end_ns });
        }
        let is_able = wanted.trusted.is_some() || self.has_able_majority(view);
        Err(NotDone::Waiting(if is_able {
            "the nodes still copy or compare their states"
        } else {
            "the service works on no majority of the voters"
        }))
    }

    fn check_snapshot_request(&self, wanted: &CompareRequest, view: &View<'_>) -> Result<(), String> {
        match wanted.trusted {
            Some(trusted) if !self.list_able(view).any(|(node, _)| node == trusted) => Err(format!(
                "node {trusted} has no working service, or is a standby node; see `tercet status`"
            )),
            None if self.votes.agreement == Agreement::Split => {
                Err("no majority has the same state; start all nodes, or choose the right state with --trust"
                    .to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Ends the requests that a result has fulfilled. Otherwise the leader could begin another round before the client asks again.
    pub fn end_fulfilled_requests(&mut self) {
        let Self { votes, rounds, .. } = self;
        let is_last =
            |result: &&RoundResult| votes.round.as_ref().is_some_and(|round| round.index == result.index);
        let has_leader =
            votes.round.as_ref().is_some_and(|round| round.comparison.except == Comparison::NOBODY);
        if let Some(result) = votes.last_result.as_ref().filter(is_last).filter(|_| has_leader) {
            rounds.comparison.take_if(|request| result.offset >= request.wanted);
        }
        if let Some(result) = &votes.last_stored {
            rounds.snapshot.take_if(|request| result.index > request.wanted.stored_index);
        }
    }
}
