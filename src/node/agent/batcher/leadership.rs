//! Who leads: notifying clients of a new leader, explaining why the old one was lost, and passing leadership on.
//!
//! This file connects the Raft core with `leader_watch.rs`, `disk_watch.rs` and `transfer.rs`. It changes which leader is announced to
//! clients, and starts and finishes transfers. Starting a transfer seals the open batch. The file also chooses the length of the core's
//! timeouts, and probes whether a replaced leader is alive.

use std::collections::BTreeMap;

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::{NodeId, Term};
use tercet_core::protocol::client::{ServerMessage, TransferOutcome};

use super::Batcher;
use super::election::leader_watch::{LossCause, NO_LEADER_AFTER_NS};
use super::election::raft_timeouts::Patience;
use super::election::transfer::Step;
use super::peers::Peer;
use super::service::Services;
use crate::agent::rings::DeliveryNotice;
use crate::agent::rings::commands::{BatcherReply, DialError, ReplyTo};
use crate::raft::{Message, Progress, Role};

/// Clients learn only the result of an election that ends within this time. A message to each of them would delay the votes.
const ELECTION_NS_USUAL: u64 = 50 * NS_PER_MS;

impl Batcher {
    /// Chooses the length of the timeouts that the Raft core sets next.
    pub(super) fn patience(&self) -> Patience {
        let term = self.cx.raft.term();
        if self.cx.raft.is_leader() && self.cx.raft.term_at(self.cx.raft.commit_index()) != Some(term) {
            // This leader has committed nothing in its term yet. Its first replies need a round trip, and some also a flush.
            return Patience::Longest;
        }
        match self.cx.raft.leader() {
            Some(_) if self.leader_watch.is_backing_off() => Patience::Raised,
            Some(_) => Patience::Normal,
            None => Patience::Electing(self.leader_watch.elections_since_leader(term)),
        }
    }

    /// The core has another leader, no leader, or another term. Clients of every node are notified.
    pub(super) fn announce_leader(&mut self, term: Term, leader: Option<NodeId>) {
        // The gauges are updated first, because the following log messages show the role and the term.
        self.update_gauges_now();
        self.services.iter_mut().for_each(Services::update_soon);
        let leads = leader.map(|leader| (leader, term));
        let newest = self.leader_watch.newest();
        if leads == newest {
            self.leader_watch.keep_leader();
        } else {
            if let Some((old, old_term)) = newest.filter(|_| self.leader_watch.lost_ns().is_none()) {
                let cause = self.explain_loss(old, old_term, term);
                self.leader_watch.note_loss(cause, self.cx.now_ns);
            }
            if let Some(new) = leads
                && let Some((old, old_term)) = self.leader_watch.replace(new, &self.cx)
            {
                // The old leader sends a follower only its clock. It always refuses a pre-vote in its own term, and that
                // changes nothing, but the reply shows that it is alive.
                self.send_message(old, Message::PreVote { term: old_term, last: self.cx.raft.last_id() });
            }
        }
        let (_, before) = std::mem::replace(&mut self.cx.announced_leader, (term, leader));
        // A new leader, and the end of this node's own leadership, are announced at once. Otherwise the election gets time to finish.
        if leader.is_some() || before == Some(self.cx.settings.node_id) {
            self.notify_clients();
        } else {
            self.announcement_due_ns.get_or_insert(self.cx.now_ns + ELECTION_NS_USUAL);
        }
    }

    fn notify_clients(&mut self) {
        let (term, leader) = self.cx.announced_leader;
        self.announcement_due_ns = None;
        self.cx.reply(BatcherReply::Leadership { term, leader });
        self.notify_subscribers();
    }

    /// Subscribers leave a node that knows no leader. While a follower's disk has stalled, it soon gets no new entries, so they
    /// must leave it too.
    pub(super) fn notify_subscribers(&mut self) {
        let (term, leader) = self.cx.announced_leader;
        let leader = leader.filter(|_| self.cx.raft.is_leader() || !self.disk_watch.is_stalled());
        // If the ring is full, subscribers learn of the leader by the next change, or by their own query.
        let _ = self.cx.rings.to_delivery.push(DeliveryNotice::Leadership { term, leader });
    }

    /// Notifies clients and the log if there is no leader for a while.
    pub(super) fn watch_leadership(&mut self) {
        if self.announcement_due_ns.is_some_and(|due_ns| due_ns <= self.cx.now_ns) {
            self.notify_clients();
        }
        self.leader_watch.end_backoff(&self.cx);
        // A node that is refused, is rolled back, or waits for the voters of a new cluster logs that reason instead.
        let is_expected = self.cx.raft.leader().is_some() || self.members.is_kept_out(&self.cx.raft);
        if self.leader_watch.is_report_due(is_expected, self.cx.now_ns) {
            if self.is_standby() {
                // A standby node warns only once, because a broken WAN link is one problem, however long it lasts.
                self.leader_watch.report_at(u64::MAX);
            }
            tracing::warn!("no leader: {}", self.describe_reachable_voters());
        }
    }

    /// Why `leader` does not lead any more, as this node sees it, and whether it may be alive. The core is in `term` now.
    fn explain_loss(&mut self, leader: NodeId, led_term: Term, term: Term) -> LossCause {
        if leader == self.cx.settings.node_id {
            self.explain_own_loss(led_term == term)
        } else {
            self.explain_loss_of(leader)
        }
    }

    fn explain_own_loss(&mut self, is_same_term: bool) -> LossCause {
        let own = self.cx.settings.node_id;
        if let Some(reason) = self.disk_watch.describe_stall() {
            return LossCause::certain(reason);
        }
        if self.transfer.is_started() {
            return LossCause::certain("leadership transfer".to_owned());
        }
        if !self.cx.raft.membership().is_voter(own) {
            return LossCause::certain(format!("node {own} is no longer a voter"));
        }
        let voters = self.peers.iter().filter(|peer| self.is_voter(peer));
        let connected = voters.filter(|peer| self.members.is_linked(peer));
        let may_be_alive = connected.count() + 1 >= self.cx.raft.membership().quorum();
        // No newer term has replaced this leader, so it has stepped down by itself.
        if is_same_term {
            self.leader_watch.report_at(self.cx.now_ns);
            return LossCause { reason: "lost quorum".to_owned(), may_be_alive };
        }
        let reason = self.leader_watch.last_pause_ns(self.cx.now_ns).map_or_else(
            || format!("the other voters missed the heartbeats of node {own}"),
            |length_ns| format!("node {own} did not run for {} ms", length_ns / NS_PER_MS),
        );
        LossCause { reason, may_be_alive }
    }

    fn explain_loss_of(&self, leader: NodeId) -> LossCause {
        let Some(peer) = self.peers.find(leader) else {
            return LossCause::certain(format!("node {leader} was removed"));
        };
        let silent_ns = self.cx.now_ns.saturating_sub(peer.last_message_ns);
        if peer.link.is_none() && peer.dial_error.is_some_and(DialError::is_connection_refused) {
            LossCause::certain(format!("node {leader} is down"))
        } else if silent_ns >= self.cx.settings.election.election_timeout_ns()
            // This node's own timer has fired. Not each message of the leader restarts it.
            || self.cx.raft.is_leader_suspected()
        {
            let reason = format!("no heartbeat for {} ms", silent_ns / NS_PER_MS);
            LossCause { reason, may_be_alive: self.members.is_linked(peer) }
        } else if self.cx.raft.role() == Role::Candidate {
            LossCause::certain("leadership transfer".to_owned())
        } else {
            let reason = format!(
                "the other voters elected a new leader while node {leader} was still running, probably a leadership transfer"
            );
            LossCause::certain(reason)
        }
    }

    fn is_voter(&self, peer: &Peer) -> bool {
        self.cx.raft.membership().is_voter(peer.id())
    }

    /// Such as `1 of 3 voters reachable (2, 3: connection refused)`. A problem of this node's own disk comes first.
    fn describe_reachable_voters(&self) -> String {
        // Without a leader, voters exchange requests several times a second. Right after the loss a shorter time counts: a
        // leader has just found the others silent.
        let lost_ns = self.leader_watch.lost_ns().unwrap_or(0);
        let timeout_ns = self.cx.settings.election.election_timeout_ns();
        let recent_ns =
            self.cx.now_ns.saturating_sub(lost_ns).min(NO_LEADER_AFTER_NS).max(timeout_ns * 4 / 5);
        // With a stalled disk this node does not campaign, so it gets no answers.
        let own_disk = self.disk_watch.describe_stall();
        let mut problems: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for peer in self.peers.iter().filter(|peer| self.is_voter(peer)) {
            let problem = if !self.members.is_linked(peer) {
                peer.dial_error.map_or_else(|| "not connected".to_owned(), |error| error.to_string())
            } else if own_disk.is_none() && self.cx.now_ns.saturating_sub(peer.last_message_ns) > recent_ns {
                let hint = if peer.last_message_ns == 0 {
                    "; if this node is moved or copied, they know another address"
                } else {
                    ""
                };
                format!("no answer{hint}")
            } else {
                continue;
            };
            problems.entry(problem).or_default().push(peer.id().to_string());
        }
        let voters = self.cx.raft.membership().voters().len();
        let reachable = voters - problems.values().map(Vec::len).sum::<usize>();
        let problems: Vec<String> =
            problems.iter().map(|(problem, nodes)| format!("{}: {problem}", nodes.join(", "))).collect();
        let problems =
            if problems.is_empty() { String::new() } else { format!(" ({})", problems.join("; ")) };
        let own_disk = own_disk.map_or_else(String::new, |reason| format!("{reason} on this node; "));
        format!("{own_disk}{reachable} of {voters} voters reachable{problems}")
    }

    /// A client requests that node `target` becomes the leader.
    pub(super) fn transfer(&mut self, reply_to: ReplyTo, target: NodeId) {
        let outcome = if !self.cx.raft.is_leader() {
            TransferOutcome::NotLeader(self.cx.other_leader())
        } else if !self.cx.raft.membership().is_voter(target) {
            TransferOutcome::NotAVoter
        } else if target == self.cx.settings.node_id {
            TransferOutcome::Done
        } else if self.transfer.is_requested() {
            TransferOutcome::InProgress
        } else {
            return self.transfer.request(target, Some(reply_to), self.cx.now_ns);
        };
        let ReplyTo { connection, request_id } = reply_to;
        self.cx.answer(connection, &ServerMessage::TransferReply { request_id, outcome });
    }

    /// Starts or finishes the requested transfer.
    pub(super) fn advance_transfer(&mut self) {
        if self.cx.control.is_draining() && self.transfer.begin_last() {
            // The node stops. Its last transfer replaces any other request, and prefers a voter whose services work.
            self.transfer.finish(TransferOutcome::TimedOut, &mut self.cx);
            let working = self.working_successors();
            let stable = |node: &NodeId| self.cx.raft.progress(*node).map(Progress::stable);
            let with_service = working.into_iter().max_by_key(stable);
            if let Some(target) = with_service.or_else(|| self.cx.raft.best_successor()) {
                self.transfer.request(target, None, self.cx.now_ns);
            }
        }
        // A leader that refuses new clients still serves its open connections. So it continues to lead if the other voters decline.
        match self.cx.control.client_refusal().filter(|_| self.cx.raft.is_leader()) {
            Some(refusal) => {
                if let Some(target) = self.transfer.request_for_clients(&self.cx.raft, self.cx.now_ns) {
                    tracing::warn!(
                        "asking node {target} to lead, because new clients can't use this node: {refusal}"
                    );
                }
            }
            None => self.transfer.forget_refusals(),
        }
        // The Raft core ends a running transfer by its own timeout.
        if self.cx.raft.is_transferring() {
            return;
        }
        match self.transfer.next_step(&self.cx.raft, self.cx.log.last().index, self.cx.now_ns) {
            Step::Wait => {}
            Step::Start => {
                // The core accepts no proposals during the transfer.
                self.publishing.seal_batch(&mut self.cx);
                self.cx.counters.transfers_begun.increment();
                if !self.transfer.start(&mut self.cx.raft, &mut self.raft_timeouts, &self.peers) {
                    self.transfer.finish(TransferOutcome::TimedOut, &mut self.cx);
                }
            }
            Step::Finish(outcome) => self.transfer.finish(outcome, &mut self.cx),
            Step::GiveUp => {
                let outcome = TransferOutcome::NotLeader(self.cx.other_leader());
                self.transfer.finish(outcome, &mut self.cx);
            }
        }
    }
}
