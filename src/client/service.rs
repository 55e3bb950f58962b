//! Sends queries to the service that runs in each node.
//!
//! Any node can answer, but its service can be behind. So each query names an offset that the answer must include, and the client
//! remembers the offset of the last answer.
//!
//! Retrying at the next node after each lost connection would let one bad query end all nodes. So a ping goes before the query. If its
//! pong has arrived, the service may have begun the query, and a lost connection is an error of the call.

use std::fmt;
use std::time::{Duration, Instant};

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{COUNTER_MAX, NodeId, Offset};
use tercet_core::base::limits::QUERY_BYTES_MAX;
use tercet_core::base::text::shown;
use tercet_core::protocol::client::{ClientMessage, QueryOutcome, RequestErrorCode, ServerMessage};

use super::cluster::Cluster;
use super::error::Error;
use super::links::{Flow, Handler, LinkRef, Links, SentRequest};
use super::producer_name::check_consumer_name;
use crate::requests::question::Question;
use crate::requests::single::Requester;

/// Pause before the next node is asked.
const RETRY_NS: u64 = 10 * NS_PER_MS;
/// After this silence the client leaves a node. It sends a ping after half of it.
const SILENCE_LIMIT_NS: u64 = NS_PER_S;
/// A node begins a query within this time, or returns it.
const QUICK: Duration = Duration::from_millis(250);
/// A query waits this long for followers that are behind or busy.
const FOLLOWERS_WAIT: Duration = Duration::from_secs(3);

/// Asks the service that runs in the nodes. It keeps its connections, so open it once.
///
/// ```no_run
/// use tercet::{Cluster, Event};
///
/// let cluster = Cluster::new("10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001")?;
/// let mut ledger = cluster.service("ledger")?;
/// let ack = cluster.publisher("bank")?.publish(Event::new("transfers", "alice bob 20"))?;
/// let balance = ledger.query(b"alice", ack.offset)?;
/// # Ok::<(), tercet::Error>(())
/// ```
pub struct ServiceClient {
    requester: Requester,
    name: String,
    /// The server that is asked first.
    server: usize,
    /// The last event that an answer has included.
    seen: Offset,
}

impl Cluster {
    /// A client for the service with this name. It connects at its first query.
    ///
    /// # Errors
    /// The name is not valid.
    pub fn service(&self, name: &str) -> Result<ServiceClient, Error> {
        check_service_name(name)?;
        Ok(ServiceClient {
            requester: Requester::new(self)?,
            name: name.to_owned(),
            server: 0,
            seen: Offset::ZERO,
        })
    }
}

/// A service is a consumer that runs in the nodes.
#[doc(hidden)]
pub fn check_service_name(name: &str) -> Result<(), Error> {
    check_consumer_name(name).map_err(|_| {
        Error::BadName(format!(
            "bad service name '{}': use 1 to 243 bytes without spaces, control characters and '*'",
            shown(name)
        ))
    })
}

impl ServiceClient {
    /// Returns the service's answer, once it has applied the event at `offset`. It may have applied later ones.
    ///
    /// With `None`, the answer includes everything that was acknowledged before this call. That needs a leader, and one more round
    /// trip. No answer is older than an earlier one of this client.
    ///
    /// Any listed node can answer, and followers come first, because calls wait while the leader answers. If a service is
    /// behind, busy or has stopped, the client asks the next one. A query that a
    /// service may have begun goes to no other node, because it could hold up or end that one too.
    ///
    /// # Errors
    /// No listed node has answered within the cluster's [timeout](Cluster::with_timeout), or all have refused. Or the request or
    /// the answer has more than 1 MiB, or the service has panicked at it. Or the node has failed during the query; that error
    /// is temporary.
    pub fn query(&mut self, request: impl AsRef<[u8]>, offset: Option<u64>) -> Result<Vec<u8>, Error> {
        let request = request.as_ref();
        let started = Instant::now();
        let timeout = self.requester.timeout;
        self.requester.links().check_process()?;
        if request.len() > QUERY_BYTES_MAX {
            let text = format!("the query has {} bytes, the limit is {QUERY_BYTES_MAX}", request.len());
            return Err(Error::QueryFailed { text });
        }
        let offset = match offset {
            Some(offset) => Offset(offset.min(COUNTER_MAX)),
            None => self.requester.committed()?.last_offset,
        };

        let mut round = Round {
            name: &self.name,
            offset: offset.max(self.seen),
            request,
            server: &mut self.server,
            sent: None,
            has_arrived: false,
            sent_at: started,
            leader_from: started + FOLLOWERS_WAIT.min(timeout / 2),
            not_before_ns: 0,
            refusals: Vec::new(),
            behind: None,
            result: None,
        };
        let links = self.requester.links();
        let result = round.ask(links, || timeout.saturating_sub(started.elapsed()))?;
        let Reply { offset, answer } =
            result.unwrap_or_else(|| Err(round.explain_timeout(links, timeout)))?;
        self.seen = offset;
        Ok(answer)
    }

    /// The last event that an answer has included.
    #[doc(hidden)]
    pub const fn last_offset(&self) -> u64 {
        self.seen.0
    }
}

impl fmt::Debug for ServiceClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceClient").field("name", &self.name).finish_non_exhaustive()
    }
}

struct Reply {
    /// The last event that the answer includes.
    offset: Offset,
    answer: Vec<u8>,
}

struct Refusal {
    server: usize,
    error: Error,
}

/// The last event that the service of a node has applied. The furthest service sorts last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NodeProgress {
    applied: Offset,
    node: NodeId,
}

/// One query, until it is settled.
struct Round<'a> {
    name: &'a str,
    /// The answer must include this event.
    offset: Offset,
    request: &'a [u8],
    /// The index of the server to ask next. It belongs to the client, so the next query starts there too.
    server: &'a mut usize,
    /// The connection and id of the request that waits for its answer.
    sent: Option<SentRequest>,
    /// The node has got that request, so its service may have begun it.
    has_arrived: bool,
    sent_at: Instant,
    /// Until then, the leader gets the query only if no follower can.
    leader_from: Instant,
    /// The end of the pause before the next node is asked.
    not_before_ns: u64,
    /// The servers whose services answer no queries.
    refusals: Vec<Refusal>,
    /// The node whose service is furthest, and its last event.
    behind: Option<NodeProgress>,
    result: Option<Result<Reply, Error>>,
}

impl Question for Round<'_> {
    type Answer = Result<Reply, Error>;
    const PAUSE: Duration = Duration::from_nanos(RETRY_NS);

    fn take_answer(&mut self, _: &Links) -> Option<Self::Answer> {
        self.result.take()
    }

    fn send(&mut self, links: &mut Links) {
        let is_waiting = self.sent.is_some_and(|sent| links.is_live(sent.link));
        if is_waiting || links.now_ns() < self.not_before_ns || self.result.is_some() {
            return;
        }
        // The connection ended after the pong. The query may have ended the node, so no other node gets it.
        if let Some(SentRequest { link, .. }) = self.sent.filter(|_| self.has_arrived) {
            *self.server = link.server() + 1;
            let text = format!(
                "the connection to {} ended during the query; ask again, unless the query has ended that node",
                links.address_of(link)
            );
            self.result = Some(Err(Error::NotReady { text }));
            return;
        }

        // Other members stand in only while no listed one is connected.
        let may_use_all = !links.is_connecting() && links.ready().all(|link| !links.is_listed(link));
        let has_refused =
            |link: &LinkRef| self.refusals.iter().any(|refusal| refusal.server == link.server());
        let usable =
            links.ready().filter(|link| (may_use_all || links.is_listed(*link)) && !has_refused(link));
        // Calls wait while the leader's service runs a query.
        let spares_leader = Instant::now() < self.leader_from;
        let is_spared = |link: &LinkRef| spares_leader && links.node_of(*link) == links.leader();
        // This takes the first usable server from `self.server` on, and wraps around at the end of the list.
        let Some(link) =
            usable.min_by_key(|link| (is_spared(link), link.server() < *self.server, link.server()))
        else {
            if !links.is_connecting() && self.behind.is_none() {
                self.result = self.refusals.first().map(|refusal| Err(refusal.error.clone()));
            }
            return;
        };
        if is_spared(&link) && links.is_connecting() && self.sent_at.elapsed() < QUICK {
            return;
        }
        *self.server = link.server();

        let request_id = links.next_request_id();
        let Self { name, offset, request, .. } = &*self;
        // The pong shows that the node had not failed before the query.
        links.send(link, &ClientMessage::Ping { request_id });
        links.send(link, &ClientMessage::Query { request_id, name, offset: *offset, request });
        links.flush(link);
        links.set_silence_limit(link, Some(SILENCE_LIMIT_NS));
        self.sent = Some(SentRequest { link, request_id });
        self.has_arrived = false;
        self.sent_at = Instant::now();
    }
}

impl Round<'_> {
    fn take_outcome(&mut self, links: &Links, link: LinkRef, outcome: QueryOutcome<'_>) {
        match outcome {
            QueryOutcome::Answered { offset, answer } => {
                self.result = Some(Ok(Reply { offset, answer: answer.to_vec() }))
            }
            QueryOutcome::Failed { text } => {
                self.result = Some(Err(Error::QueryFailed { text: text.to_owned() }))
            }
            QueryOutcome::Unavailable { text } => {
                let error = Error::NotReady { text: text.to_owned() };
                self.refusals.push(Refusal { server: link.server(), error });
            }
            QueryOutcome::NotYet { offset } => {
                let progress = links.node_of(link).map(|node| NodeProgress { applied: offset, node });
                self.behind = self.behind.max(progress);
                *self.server = link.server() + 1;
                self.not_before_ns = links.now_ns() + RETRY_NS;
            }
        }
    }

    fn explain_timeout(&mut self, links: &Links, waited: Duration) -> Error {
        let sent = self.sent.filter(|sent| links.is_live(sent.link));
        *self.server += 1;
        // A query that was not returned within twice `QUICK` is running, so earlier answers don't explain the timeout.
        let behind = self.behind.filter(|_| sent.is_none() || self.sent_at.elapsed() < 2 * QUICK);
        match (behind, self.refusals.pop(), sent) {
            (Some(NodeProgress { applied, node }), ..) if applied < self.offset => Error::NotReady {
                text: format!(
                    "the service on node {node} has applied offset {applied}, not {}, after {waited:?}; `tercet status` says why",
                    self.offset
                ),
            },
            (Some(NodeProgress { node, .. }), ..) => Error::NotReady {
                text: format!("the service on node {node} is still busy after {waited:?}; ask another node"),
            },
            (None, _, Some(SentRequest { link, .. })) if self.has_arrived => Error::NotReady {
                text: format!(
                    "the service on node {} has the query, but no answer after {waited:?}; asking again can hold up another node",
                    links.node_of(link).unwrap_or(NodeId(0))
                ),
            },
            (None, _, Some(SentRequest { link, .. })) => {
                Error::NoAnswer { server: links.address_of(link), waited }
            }
            (None, Some(refusal), None) => refusal.error,
            (None, None, None) => links.explain_no_connection(waited),
        }
    }
}

impl Handler for Round<'_> {
    fn on_notice(&mut self, link: LinkRef, notice: &ServerMessage<'_>) {
        match (self.sent, notice) {
            (Some(sent), ServerMessage::Pong { request_id }) => {
                self.has_arrived |= sent == SentRequest { link, request_id: *request_id };
            }
            // A quick goodbye shows a normal stop that the query has not held up. So another node may get the query.
            (Some(sent), _) if sent.link == link && self.sent_at.elapsed() < QUICK => {
                self.has_arrived = false
            }
            _ => {}
        }
    }

    fn on_message(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        message: &ServerMessage<'_>,
    ) -> Result<Flow, Error> {
        let (id, outcome) = match *message {
            ServerMessage::QueryReply { request_id, outcome } => (request_id, outcome),
            ServerMessage::RequestError { code: RequestErrorCode::NotAllowed, text, .. } => {
                return Err(Error::Refused { server: links.address_of(link), text: text.to_owned() });
            }
            ServerMessage::RequestError { request_id, text, .. } => {
                (request_id, QueryOutcome::Unavailable { text })
            }
            // An answer to an earlier request.
            _ => return Ok(Flow::Next),
        };
        if self.sent == Some(SentRequest { link, request_id: id }) {
            self.sent = None;
            links.set_silence_limit(link, None);
            self.take_outcome(links, link, outcome);
        }
        Ok(Flow::Next)
    }
}
