//! Single blocking requests to the cluster, such as a change of members or the read of a row.
//!
//! The leader can change while a request waits, and an answer can be lost. So [`Requester::ask`] repeats the request until an answer
//! settles it, or the timeout ends. Each caller supplies two functions: one builds the message, and one turns an answer into a
//! [`Verdict`]. A request can arrive twice, so it must be safe to repeat. Requests whose order matters use `queue.rs` instead.
//!
//! An [`Requester`] itself changes only its connections, and what it knows of the nodes. The message decides whether the cluster changes.

use std::time::Duration;

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::{ClusterId, NodeId};
use tercet_core::base::text::shown;
use tercet_core::protocol::archive::ArchiveQuestion;
use tercet_core::protocol::client::{
    ChangeOutcome, ClientHelloAccept, ClientMessage, CommitAnswer, Leader, MembersAnswer, Purpose,
    RequestErrorCode, ServerMessage, ServiceOrder, TransferOutcome,
};

use crate::cluster::Cluster;
use crate::cluster::notice::Notice;
use crate::error::Error;
use crate::links::{Flow, Handler, LinkRef, Links, SentRequest};
use crate::requests::question::Question;

const INBOX_BYTES: usize = 32 << 10;
/// The pause before a request is repeated.
const RETRY_NS: u64 = 20 * NS_PER_MS;

/// What an answer means.
pub(crate) enum Verdict<T> {
    Done(T),
    Failed(Error),
    /// Repeat the request after a pause. If the time is over first, the call returns this error.
    Retry(Option<Error>),
    /// Another node leads.
    LeaderIs(NodeId),
}

/// A connection to the leader. Calls block.
pub(crate) struct Requester {
    pub(crate) links: Links,
    pub(crate) cluster: Cluster,
    pub(crate) timeout: Duration,
    /// Each request goes to the node that its retry would go to. For the copy of a backup, that is the leader.
    pub(crate) starts_as_retry: bool,
    /// The node whose status is wanted, and which a backup copies first.
    pub(crate) chosen_node: Option<NodeId>,
}

impl Requester {
    pub(crate) fn new(cluster: &Cluster) -> Result<Self, Error> {
        Self::with_purpose(cluster, Purpose::Control)
    }

    /// The purpose decides which messages the nodes accept on its connections, for example those of a publisher.
    pub(crate) fn with_purpose(cluster: &Cluster, purpose: Purpose) -> Result<Self, Error> {
        // `true`: connect to all members, because the leader may not be in the user's list.
        let links = Links::new(&cluster.for_control(), purpose, INBOX_BYTES, true)?;
        Ok(Self {
            links,
            cluster: cluster.clone(),
            timeout: cluster.timeout,
            starts_as_retry: false,
            chosen_node: None,
        })
    }

    pub(crate) const fn links(&mut self) -> &mut Links {
        &mut self.links
    }

    pub(crate) fn into_links(self) -> Links {
        self.links
    }

    /// The cluster, once a node has answered.
    pub(crate) const fn cluster_id(&self) -> Option<ClusterId> {
        self.links.cluster_id()
    }

    /// Sends a request to the leader until `judge` settles it. `request` gets the request's id and the leader. `judge` returns
    /// `None` for a message that is no answer to this request.
    pub(crate) fn ask<'a, T>(
        &mut self,
        request: impl Fn(u64, NodeId) -> ClientMessage<'a>,
        judge: impl Fn(&ServerMessage<'_>) -> Option<Verdict<T>>,
    ) -> Result<T, Error> {
        let links = &mut self.links;
        let timeout = self.timeout;
        let started = self.cluster.start_stopwatch();
        let mut round = Round::new(&self.cluster, timeout, request, judge);
        round.is_repeated = self.starts_as_retry;
        round.chosen_node = self.chosen_node;
        if let Some(result) = round.ask(links, || timeout.saturating_sub(started.elapsed()))? {
            return result;
        }

        let waiting_link = round.sent.map(|sent| sent.link).filter(|link| links.is_live(*link));
        Err(match (round.last_error.take(), waiting_link) {
            (Some(error), _) => error,
            (None, Some(link)) => Error::NoAnswer { server: links.address_of(link), waited: timeout },
            (None, None) => explain_no_answer(links, &self.cluster, timeout),
        })
    }

    /// Like [`ask`](Self::ask), but never waits. `None`: call it again with the same arguments.
    pub(crate) fn poll<'a, T>(
        &mut self,
        pending: &mut Pending,
        request: impl Fn(u64, NodeId) -> ClientMessage<'a>,
        judge: impl Fn(&ServerMessage<'_>) -> Option<Verdict<T>>,
    ) -> Result<Option<T>, Error> {
        let mut round = Round::new(&self.cluster, self.timeout, request, judge);
        round.sent = pending.sent;
        round.not_before_ns = pending.not_before_ns;
        round.step(&mut self.links);
        self.links.run_once(&mut round, Duration::ZERO)?;
        *pending = Pending { sent: round.sent, not_before_ns: round.not_before_ns };
        round.result.transpose()
    }
}

/// What a request remembers between two calls of [`Requester::poll`].
#[derive(Default)]
pub(crate) struct Pending {
    sent: Option<SentRequest>,
    not_before_ns: u64,
}

/// One request, until it is settled.
struct Round<'c, R, J, T> {
    cluster: &'c Cluster,
    /// Logs once why the call waits.
    notice: Notice,
    request: R,
    judge: J,
    /// The connection and id of the request that waits for its answer.
    sent: Option<SentRequest>,
    /// An answer has caused a retry, so `choose_link` may choose another node.
    is_repeated: bool,
    /// See [`Requester::chosen_node`].
    chosen_node: Option<NodeId>,
    /// The end of the pause before the retry.
    not_before_ns: u64,
    /// The latest reason for a retry. The call returns this error at its timeout.
    last_error: Option<Error>,
    result: Option<Result<T, Error>>,
}

impl<'c, 'm, R, J, T> Round<'c, R, J, T>
where
    R: Fn(u64, NodeId) -> ClientMessage<'m>,
    J: Fn(&ServerMessage<'_>) -> Option<Verdict<T>>,
{
    fn new(cluster: &'c Cluster, timeout: Duration, request: R, judge: J) -> Self {
        Self {
            cluster,
            notice: Notice::new(cluster, timeout),
            request,
            judge,
            sent: None,
            is_repeated: false,
            chosen_node: None,
            not_before_ns: 0,
            last_error: None,
            result: None,
        }
    }

    /// Sends the request, unless it waits for an answer, a pause or a connection.
    fn step(&mut self, links: &mut Links) {
        let is_waiting = self.sent.is_some_and(|sent| links.is_live(sent.link));
        if is_waiting || links.now_ns() < self.not_before_ns || self.result.is_some() {
            return;
        }

        // Node zero means that no leader is known. Then `choose_link` allows only table reads that any node can answer.
        let leader = links.leader().unwrap_or(NodeId(0));
        let request_id = links.next_request_id();
        let message = (self.request)(request_id, leader);
        let Some(link) = self.choose_link(links, &message) else { return };
        if let Err(error) = links.check_known(link, &message) {
            self.result = Some(Err(error));
            return;
        }
        links.send(link, &message);
        links.flush(link);
        self.sent = Some(SentRequest { link, request_id });
    }

    fn choose_link(&self, links: &Links, message: &ClientMessage<'_>) -> Option<LinkRef> {
        let leader = links.leader();
        let to_leader = leader.and_then(|leader| links.of_node(leader));
        let to_chosen = self.chosen_node.and_then(|node| links.of_node(node));
        match message {
            // Any node can answer. After the only listed node, or the leader, each one gets its turn.
            ClientMessage::ReadTable { is_current: false, request_id, .. } => {
                let turn = *request_id as usize % links.ready().count().max(1);
                let first = links.only_server().or(to_leader).filter(|_| !self.is_repeated);
                first.or_else(|| links.ready().nth(turn))
            }
            ClientMessage::OrderService { order: ServiceOrder::Restart { node }, .. } => links.of_node(*node),
            _ if leader.is_none() => None,
            // A backup first asks a follower, to spare the leader. A follower can be behind or removed, so a retry asks the leader.
            ClientMessage::Copy { .. } if !self.is_repeated => to_chosen
                .or_else(|| links.ready().find(|ready| links.node_of(*ready) != leader))
                .or(to_leader),
            ClientMessage::StatusQuery { .. } if self.chosen_node.is_some() => to_chosen,
            ClientMessage::AskArchive { question: ArchiveQuestion::Events { .. }, .. }
                if !self.is_repeated =>
            {
                links.ready().find(|ready| links.node_of(*ready) != leader).or(to_leader)
            }
            // A node can have a gap in its archive, so the retries go to each node in turn.
            ClientMessage::AskArchive {
                question: ArchiveQuestion::Events { .. } | ArchiveQuestion::Topics { .. },
                request_id,
            } if self.is_repeated => links.ready().nth(*request_id as usize % links.ready().count().max(1)),
            // Logs can start at different events, so the answer should not depend on which node is fastest.
            ClientMessage::Topics { .. } if !self.is_repeated => links.only_server().or(to_leader),
            // Every node can report who leads.
            ClientMessage::StatusQuery { .. } => to_leader.or_else(|| links.ready().next()),
            _ => to_leader,
        }
    }

    fn retry_later(&mut self, links: &Links) {
        self.sent = None;
        self.is_repeated = true;
        self.not_before_ns = links.now_ns().saturating_add(RETRY_NS);
    }

    fn on_answer(&mut self, links: &mut Links, link: LinkRef, answer: &ServerMessage<'_>) {
        if let Some(leader) = other_leader(answer) {
            links.note_refusal(link, leader);
            return self.retry_later(links);
        }
        // A status from an earlier term can name a leader that was replaced since.
        if let ServerMessage::Status { status, .. } = answer {
            if status.term < links.leader_term() {
                return self.retry_later(links);
            }
            let term = status.term;
            let leader_id = status.leader_id;
            links.note_leader(link, &Leader { term, leader_id, address: "".into() });
        }

        match (self.judge)(answer) {
            Some(Verdict::Done(value)) => self.result = Some(Ok(value)),
            Some(Verdict::Failed(error)) => self.result = Some(Err(error)),
            Some(Verdict::Retry(error)) => {
                self.last_error = error.or(self.last_error.take());
                self.retry_later(links);
            }
            Some(Verdict::LeaderIs(leader)) => {
                links.note_refusal(link, &Leader { leader_id: Some(leader), ..Leader::default() });
                self.retry_later(links);
            }
            None => match answer {
                ServerMessage::RequestError { code: RequestErrorCode::NotAllowed, text, .. } => {
                    let server = links.address_of(link);
                    let text = (*text).to_owned();
                    self.result = Some(Err(Error::Refused { server, text }));
                }
                ServerMessage::RequestError { code: RequestErrorCode::NeedsUpgrade, text, .. } => {
                    self.result = Some(Err(Error::NeedsUpgrade { text: (*text).to_owned() }));
                }
                ServerMessage::RequestError { text, .. } => links.disconnect(link, text),
                _ => links.disconnect(link, "it sent an unexpected answer"),
            },
        }
    }
}

/// Decides whether an error of a consumer's request is final or retried. `None`: the caller must handle this message.
pub(crate) fn judge_consumer_error<T>(name: &str, answer: &ServerMessage<'_>) -> Option<Verdict<T>> {
    let ServerMessage::RequestError { code, text, .. } = answer else { return None };
    let name = name.to_owned();
    let text = (*text).to_owned();
    let bad_name = || Error::BadName(format!("bad consumer name '{}': {text}", shown(&name)));
    Some(match code {
        RequestErrorCode::NotReady => Verdict::Retry(Some(Error::NotReady { text })),
        RequestErrorCode::NeedsUpgrade => Verdict::Failed(Error::NeedsUpgrade { text }),
        RequestErrorCode::UnknownConsumer => {
            Verdict::Failed(Error::UnknownConsumer { name, is_deleted: false })
        }
        RequestErrorCode::TooManyProducers => Verdict::Failed(Error::TooManyProducers { text }),
        RequestErrorCode::BadProducerName | RequestErrorCode::OtherKindOfName => Verdict::Failed(bad_name()),
        RequestErrorCode::WrongPurpose
        | RequestErrorCode::NotAllowed
        | RequestErrorCode::StorageFailed
        | RequestErrorCode::BadFilter
        | RequestErrorCode::StorageFull => return None,
    })
}

/// The error if no node has got the request.
fn explain_no_answer(links: &Links, cluster: &Cluster, waited: Duration) -> Error {
    let error = match links.ready().next() {
        Some(_) => links.explain_no_leader(waited),
        None => links.explain_no_connection(waited),
    };
    cluster.explain(error, waited)
}

impl<'m, R, J, T> Question for Round<'_, R, J, T>
where
    R: Fn(u64, NodeId) -> ClientMessage<'m>,
    J: Fn(&ServerMessage<'_>) -> Option<Verdict<T>>,
{
    type Answer = Result<T, Error>;
    const PAUSE: Duration = Duration::from_nanos(RETRY_NS);

    fn send(&mut self, links: &mut Links) {
        if self.sent.is_none() && self.last_error.is_none() {
            self.notice.give_when_due(|waited| explain_no_answer(links, self.cluster, waited));
        }
        self.step(links);
    }

    fn take_answer(&mut self, _: &Links) -> Option<Self::Answer> {
        self.result.take()
    }
}

impl<'m, R, J, T> Handler for Round<'_, R, J, T>
where
    R: Fn(u64, NodeId) -> ClientMessage<'m>,
    J: Fn(&ServerMessage<'_>) -> Option<Verdict<T>>,
{
    fn on_connected(
        &mut self,
        links: &mut Links,
        _link: LinkRef,
        _accept: &ClientHelloAccept<'_>,
    ) -> Result<(), Error> {
        self.step(links);
        Ok(())
    }

    fn on_new_leader(&mut self) {
        self.sent = None;
        self.not_before_ns = 0;
    }

    fn on_message(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        message: &ServerMessage<'_>,
    ) -> Result<Flow, Error> {
        let is_sent = |request_id| self.sent == Some(SentRequest { link, request_id });
        match message {
            // A redirect has no request id.
            ServerMessage::Redirect(_) => self.on_answer(links, link, message),
            _ => match request_id_of(message) {
                Some(id) if is_sent(id) => self.on_answer(links, link, message),
                // An answer to an earlier request.
                Some(_) => {}
                None => links.disconnect(link, "it sent an unexpected message"),
            },
        }
        self.step(links);
        Ok(Flow::Next)
    }
}

/// The request that a message answers.
const fn request_id_of(message: &ServerMessage<'_>) -> Option<u64> {
    match message {
        ServerMessage::Members { request_id, .. }
        | ServerMessage::ChangeMemberReply { request_id, .. }
        | ServerMessage::Producers { request_id, .. }
        | ServerMessage::CommitReply { request_id, .. }
        | ServerMessage::TransferReply { request_id, .. }
        | ServerMessage::Copied { request_id, .. }
        | ServerMessage::Consumers { request_id, .. }
        | ServerMessage::OffsetFound { request_id, .. }
        | ServerMessage::StatesCompared { request_id, .. }
        | ServerMessage::NotYet { request_id, .. }
        | ServerMessage::ConsumerDetails { request_id, .. }
        | ServerMessage::Workers { request_id, .. }
        | ServerMessage::Binding { request_id, .. }
        | ServerMessage::TopicRows { request_id, .. }
        | ServerMessage::ArchiveReply { request_id, .. }
        | ServerMessage::QueryReply { request_id, .. }
        | ServerMessage::Terms { request_id, .. }
        | ServerMessage::Waiting { request_id, .. }
        | ServerMessage::RequestError { request_id, .. } => Some(*request_id),
        ServerMessage::ConsumerOpened(opened) => Some(opened.request_id),
        ServerMessage::Status { status, .. } => Some(status.request_id),
        ServerMessage::Ids(ids) => Some(ids.request_id),
        ServerMessage::Latency(latency) => Some(latency.request_id),
        ServerMessage::HelloReply(_)
        | ServerMessage::Pong { .. }
        | ServerMessage::Redirect(_)
        | ServerMessage::LeaderUpdate(_)
        | ServerMessage::Goodbye { .. }
        | ServerMessage::ProducerOpened(_)
        | ServerMessage::Replies(_)
        | ServerMessage::PublishAck(_)
        | ServerMessage::Advanced { .. }
        | ServerMessage::Assignment(_)
        | ServerMessage::PublishError(_)
        | ServerMessage::Subscribed { .. }
        | ServerMessage::Starts { .. }
        | ServerMessage::Invitation(_)
        | ServerMessage::Stored { .. }
        | ServerMessage::Entries(_)
        | ServerMessage::Events(_)
        | ServerMessage::Progress { .. }
        | ServerMessage::SubscriptionError(_) => None,
    }
}

/// The leader, if the message says that the node doesn't lead.
fn other_leader<'m, 'a>(answer: &'m ServerMessage<'a>) -> Option<&'m Leader<'a>> {
    match answer {
        ServerMessage::Redirect(leader)
        | ServerMessage::ChangeMemberReply { outcome: ChangeOutcome::NotLeader(leader), .. }
        | ServerMessage::TransferReply { outcome: TransferOutcome::NotLeader(leader), .. } => Some(leader),
        // An overloaded leader also answers `NotLeader`, so the answer counts only if it names a leader.
        ServerMessage::CommitReply { answer: CommitAnswer::NotLeader(leader), .. } => {
            Some(leader).filter(|leader| leader.leader_id.is_some())
        }
        ServerMessage::Members { answer, .. } => match &**answer {
            MembersAnswer::NotLeader(leader) => Some(leader),
            MembersAnswer::Members(_) => None,
        },
        _ => None,
    }
}
