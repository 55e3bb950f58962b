//! The service, as the batcher sees it. Every node takes part, also one without a service of its own: it may lead.
//!
//! | file | work |
//! |---|---|
//! | `local.rs` | feeds this node's service, and finds out its condition |
//! | `queries.rs` | queries that wait for it |
//! | `save.rs` | sends the parts of a state to the leader |
//! | `leading.rs` | as leader: opens the service, chooses who saves, and passes leadership to a working service |

mod leading;
mod local;
mod queries;
mod save;

use std::collections::VecDeque;

use self::leading::{SaveSchedule, TransferSchedule};
use self::local::LocalService;
use super::context::Context;
use super::members::Members;
use super::peers::Peers;
use super::retention::Retention;
use crate::agent::access::LimitedClient;
use crate::agent::commands::{ReplyTo, SenderCommand};
use crate::agent::counter_set::counter_set;
use crate::agent::service::{BatcherServiceRings, ServiceLimits};
use crate::base::clock::{NS_PER_MS, NS_PER_S};
use crate::base::ids::{COUNTER_MAX, LogIndex, NodeId, Offset};
use crate::base::service::ServiceCondition;
use crate::entry::{Entry, EntryKind, StatePart};
use crate::metrics::{Counters, names, split_text};
use crate::protocol::client::{QueryOutcome, ServerMessage};
use crate::protocol::frame::FEATURE_CLUSTER_VERSION_4;
use crate::protocol::peer::{Report, ServiceReport};
use crate::stream::{Producers, StoredService};

/// The condition is checked at most so often, and at least every five of these.
const UPDATE_EVERY_NS: u64 = 10 * NS_PER_MS;
const REPORT_EVERY_NS: u64 = NS_PER_S;
/// An older report of a peer doesn't count.
const REPORT_AGE_NS_MAX: u64 = 3 * REPORT_EVERY_NS;
/// The leader drops further parts. The saver sends them again.
const PARTS_MAX: usize = 128;

counter_set!(ServiceCounters {
    condition = names::SERVICE_CONDITION,
    offset = names::SERVICE_OFFSET,
    // 1 until the service has applied what was committed at the start.
    is_starting = names::SERVICE_IS_STARTING,
    // The last valid state. The first entry that it doesn't contain is 0 if the cluster has no service.
    saved_at = names::SERVICE_SAVED_AT,
    saved_offset = names::SERVICE_SAVED_OFFSET,
    saved_bytes = names::SERVICE_SAVED_BYTES,
    // 1 if the service has stopped, and would get past that with the saved state.
    has_later_state = names::SERVICE_HAS_LATER_STATE,
    // 0 unless this node saves.
    saving_ms = names::SERVICE_SAVING_MS,
    outputs_waiting_ms = names::SERVICE_OUTPUTS_WAITING_MS,
    states_saved = "service_states_saved",
    parts_sent_again = "service_parts_sent_again",
    transfers = "service_transfers",
});

/// The other parts of the batcher, which the service can read but not change.
pub struct View<'a> {
    pub cx: &'a Context,
    pub producers: &'a Producers,
    pub members: &'a Members,
    pub peers: &'a Peers,
    pub retention: &'a Retention,
    /// The last entry that this node knows to be committed, if it has a leader.
    pub known_commit: Option<LogIndex>,
}

impl View<'_> {
    fn lacks_state(&self) -> bool {
        service_start(self.producers, self.retention) < self.retention.log_start().index
    }

    /// The last committed entry, if the current leader has confirmed it.
    fn confirmed_commit(&self) -> Option<LogIndex> {
        let applied = self.cx.log.applied().index;
        let is_current = self.cx.raft.term_at(applied) == Some(self.cx.raft.term());
        self.known_commit.filter(|_| is_current).map(|commit| commit.max(applied))
    }
}

/// The log must keep this entry and all later ones for the service.
pub fn service_start(producers: &Producers, retention: &Retention) -> LogIndex {
    match (producers.service(), producers.find_service()) {
        (stored, Some(newest)) if stored.is_none_or(|stored| stored.id != newest.id) => {
            retention.log_start().index
        }
        (stored, _) => stored.map_or(LogIndex(COUNTER_MAX), |stored| stored.saved.next_index),
    }
}

pub struct Services {
    limits: ServiceLimits,
    local: Option<LocalService>,
    /// What this node reports, and when it repeats that.
    report: ServiceReport,
    next_report_ns: u64,
    next_update_ns: u64,
    saves: SaveSchedule,
    transfers: TransferSchedule,
    /// As leader: parts that wait for capacity.
    parts: VecDeque<(StatePart, Vec<u8>)>,
    counters: ServiceCounters,
}

impl Services {
    pub fn new(limits: ServiceLimits, counters: &Counters) -> Self {
        Self {
            limits,
            local: None,
            report: ServiceReport::default(),
            next_report_ns: 0,
            next_update_ns: 0,
            saves: SaveSchedule::default(),
            transfers: TransferSchedule::default(),
            parts: VecDeque::new(),
            counters: ServiceCounters::new(counters),
        }
    }

    pub fn deadline_ns(&self) -> Option<u64> {
        let update_ns = self.next_update_ns + 4 * UPDATE_EVERY_NS;
        let save = self.local.as_ref()?.save.as_ref();
        Some(save.and_then(save::Save::deadline_ns).map_or(update_ns, |save_ns| save_ns.min(update_ns)))
    }

    /// The entry was applied.
    pub fn note_applied(&mut self, entry: &Entry, now_ns: u64) {
        let is_part = entry.header().kind == EntryKind::ServiceState;
        let part = is_part.then(|| entry.view().state_part().ok()).flatten().map(|(part, _)| part);
        self.saves.note_applied(entry, part.as_ref(), now_ns + self.limits.save_pause_ns);
        if part.is_some_and(|part| part.is_last()) {
            self.counters.states_saved.increment();
            self.update_soon();
        }
        if let Some(local) = &mut self.local {
            local.note_applied(entry, part.as_ref(), self.limits.entries_bytes, now_ns);
        }
    }

    /// Call this after the commit position is published, because the service reads the entries that it didn't get.
    pub fn wake(&self) {
        self.local.iter().for_each(LocalService::wake);
    }

    /// The leader or a connection has changed.
    pub const fn update_soon(&mut self) {
        (self.next_update_ns, self.next_report_ns) = (0, 0);
    }

    /// A part for this node as leader.
    pub fn receive_part(&mut self, part: StatePart, bytes: Vec<u8>) {
        if self.parts.len() < PARTS_MAX {
            self.parts.push_back((part, bytes));
        }
    }

    /// The name and the problem of this node's service, for a status. They can show what events contain.
    pub fn texts(&self, limited: Option<&LimitedClient>) -> Vec<(String, u64)> {
        let is_visible = |local: &&LocalService| limited.is_none_or(|client| client.may_read(&local.name));
        let Some(local) = self.local.as_ref().filter(is_visible) else { return Vec::new() };
        let problem = local.problem.as_ref().or(local.save_problem.as_ref());
        let problem = problem.into_iter().flat_map(|text| split_text(names::SERVICE_PROBLEM, text));
        split_text(names::SERVICE_NAME, &local.name).into_iter().chain(problem).collect()
    }

    /// Gives this node a service. `at_start` is the last entry that is known to be committed.
    pub fn set_local(&mut self, name: String, rings: BatcherServiceRings, at_start: LogIndex) {
        self.local = Some(LocalService::new(name, rings, at_start));
        self.counters.is_starting.set(1);
    }

    /// The condition of this node's service, and its problem.
    pub fn report(&self) -> (&ServiceReport, Option<&str>) {
        (&self.report, self.local.as_ref().and_then(|local| local.problem.as_deref()))
    }

    /// Whether it is time to check the condition again.
    pub const fn begin_update(&mut self, now_ns: u64) -> bool {
        let is_due = now_ns >= self.next_update_ns;
        if is_due {
            self.next_update_ns = now_ns + UPDATE_EVERY_NS;
        }
        is_due
    }

    /// Returns the first event that no node's service has applied.
    pub fn finish_update(&mut self, view: &View<'_>) -> Offset {
        self.send_assignment(view);
        let (stored, counters) = (view.producers.service(), &self.counters);
        counters.saved_at.set(stored.map_or(0, |stored| stored.saved.next_index.0));
        let stored = stored.filter(|stored| stored.saved.first_part > LogIndex::ZERO);
        counters.saved_offset.set(stored.map_or(0, |stored| stored.next_offset.prev().0));
        counters.saved_bytes.set(stored.map_or(0, |stored| stored.saved.bytes));
        self.reports(view).map(|(_, report)| report.offset).max().unwrap_or_default().next()
    }

    pub fn send_report(&mut self, report: ServiceReport, peers: &mut Peers, cx: &Context) {
        let Self { report: last, next_report_ns, .. } = self;
        let is_news =
            (last.condition, last.saver, last.request) != (report.condition, report.saver, report.request);
        if is_news || (cx.now_ns >= *next_report_ns && report != ServiceReport::default()) {
            *next_report_ns = cx.now_ns + REPORT_EVERY_NS;
            for slot in 0..peers.len() {
                let command = SenderCommand::Report(Report::Service(Box::new(report.clone())));
                peers.send_if_supported(slot, FEATURE_CLUSTER_VERSION_4, command, cx);
            }
        }
        *last = report;
    }

    /// This node and the connected members, as far as they run a service.
    fn reports<'a>(&'a self, view: &View<'a>) -> impl Iterator<Item = (NodeId, &'a ServiceReport)> {
        let View { cx, peers, members, .. } = *view;
        let peers = peers.iter().filter(|peer| members.is_linked(peer)).filter_map(|peer| {
            let (report, received_ns) = peer.service.as_ref()?;
            (cx.now_ns < received_ns + REPORT_AGE_NS_MAX).then_some((peer.id(), &**report))
        });
        let all = std::iter::once((cx.settings.node_id, &self.report)).chain(peers);
        all.filter(|(_, report)| report.condition != ServiceCondition::None)
    }

    /// The first entry that the slowest working service needs.
    pub fn first_needed(&self, view: &View<'_>) -> Option<LogIndex> {
        use ServiceCondition::{Behind, Loading, Paused, Running};
        let reports = self.reports(view).map(|(_, report)| report);
        let working =
            reports.filter(|report| matches!(report.condition, Loading | Running | Paused | Behind));
        working.map(|report| report.index).filter(|index| *index > LogIndex::ZERO).min()
    }

    /// Why the consumer with this name can't be deleted: its service would begin again.
    pub fn obstacle_to_deletion(&self, name: &str, view: &View<'_>) -> Option<String> {
        view.producers.find_service().filter(|service| service.name == name)?;
        let runs =
            |report: &ServiceReport| report.name == name && report.condition != ServiceCondition::LacksState;
        if let Some((node, _)) = self.reports(view).find(|(_, report)| runs(report)) {
            return Some(format!(
                "it is a service, and node {node} runs it; first restart all nodes without it"
            ));
        }
        let raft = &view.cx.raft;
        let is_linked = |node| view.peers.find(node).is_some_and(|peer| view.members.is_linked(peer));
        let answers = |node| node == raft.id() || (is_linked(node) && raft.was_heard_lately(node));
        let node = raft.membership().members().find(|node| !answers(*node))?;
        Some(format!(
            "it is a service, and node {node} does not answer; first start that node without it, or remove the node"
        ))
    }

    pub fn query(
        &mut self,
        reply_to: ReplyTo,
        (name, offset, request): (&str, Offset, &[u8]),
        producers: &Producers,
        cx: &mut Context,
    ) {
        let node = cx.settings.node_id;
        let is_misnamed = producers.service().is_some_and(|stored| stored.name != name);
        let text = match &mut self.local {
            _ if is_misnamed => {
                format!("the cluster's service is not '{name}'; `tercet status` shows its name")
            }
            None => format!("node {node} runs no service; ask a node that runs '{name}'"),
            Some(local) if local.name != name => {
                format!("node {node} runs another service than '{name}'; `tercet status` shows its name")
            }
            Some(local) => match local.query(reply_to, offset, request, cx) {
                Ok(()) => return,
                Err(text) => text,
            },
        };
        let (request_id, text) = (reply_to.request_id, &text[..]);
        let outcome =
            if is_misnamed { QueryOutcome::Failed { text } } else { QueryOutcome::Unavailable { text } };
        cx.answer(reply_to.connection, &ServerMessage::QueryReply { request_id, outcome });
    }
}

/// Whether this service has stopped before the saved state. If it could not load a state, it has stopped at that one.
fn has_later_state(report: &ServiceReport, stored: &StoredService<'_>) -> bool {
    report.condition == ServiceCondition::Stopped
        && stored.next_offset > report.offset.next()
        && stored.saved.next_index > report.index
}
