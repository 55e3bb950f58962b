//! Reads and stores the positions of many consumers, without subscriptions.
//!
//! A [`Consumer`](crate::Consumer) for each name would need its own connections and thread. [`PositionStore`] sends the same requests
//! for all names through one queue, many at a time. It can create, advance, reset and delete consumers.
//!
//! `tercet kafka` and `tercet consumer retry` use the store. It can also list producers, and read the permissions for a topic.

use std::time::Duration;

use tercet_core::base::ids::Offset;
use tercet_core::entry::Passing;
use tercet_core::protocol::archive::TopicPermissions;
use tercet_core::protocol::client::{
    Advance, AdvanceOutcome, ClientMessage, ConsumerOpened, Opening, Purpose, RequestErrorCode,
    ServerMessage, Suspects,
};

use crate::admin::consumers::{ConsumerPage, ConsumerStatus};
use crate::admin::members::Producer;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::links::{LinkRef, Links};
use crate::requests::queue::{Answer, Queue, Requests};
use crate::requests::single::{Requester, Verdict, judge_consumer_error};

const INBOX_BYTES: usize = 32 << 10;
/// The maximum number of changes in flight.
const WINDOW: usize = 128;

/// A consumer that this program has opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub struct OpenedConsumer(ConsumerOpened);

impl OpenedConsumer {
    /// Zero: none is stored.
    pub const fn position(&self) -> u64 {
        self.0.position.0
    }

    /// Whether nobody has opened or reset it since.
    pub const fn is_current(&self, status: &ConsumerStatus) -> bool {
        self.0.epoch.0 == status.epoch
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub enum PositionChange {
    /// Creates the consumer if necessary, and fences other programs.
    Open { name: String, filter: String },
    /// Stores a position that is not lower.
    Advance(OpenedConsumer, u64),
    /// Stores any position.
    Reset { name: String, to: u64 },
}

#[doc(hidden)]
pub struct PositionStore {
    control: Requester,
    queue: Queue<Changes>,
}

impl PositionStore {
    /// Opens no connection yet. After an error, make a new one.
    pub fn new(cluster: &Cluster) -> Result<Self, Error> {
        let links = Links::new(cluster, Purpose::Publisher, INBOX_BYTES, true)?;
        Ok(Self { control: Requester::new(cluster)?, queue: Queue::new(cluster, links, Changes::default()) })
    }

    /// The consumers whose names continue this prefix. It includes each position that was stored before this call.
    pub fn list(&mut self, prefix: &str) -> Result<Vec<ConsumerStatus>, Error> {
        // A new leader may not have applied the stored positions yet, so this first waits for its commit index.
        self.control.committed()?;
        let mut all = Vec::new();
        let mut after = prefix.to_owned();
        loop {
            let ConsumerPage { consumers, next } = self.control.describe_consumers(&after, false)?;
            all.extend(consumers.into_iter().filter(|consumer| consumer.name.starts_with(prefix)));
            if next.is_empty() || !next.starts_with(prefix) {
                return Ok(all);
            }
            after = next;
        }
    }

    /// Some of the producers with names after this one, sorted by name. Empty: there are no more. With `is_confirmed`, it includes
    /// each producer that was opened before this call.
    pub fn list_producers(&mut self, after: &str, is_confirmed: bool) -> Result<Vec<Producer>, Error> {
        if is_confirmed {
            self.control.committed()?;
        }
        self.control.list_producers(after)
    }

    pub fn fetch_permissions(&mut self, topic: &str) -> Result<TopicPermissions, Error> {
        self.control.fetch_permissions(topic)
    }

    pub fn delete(&mut self, name: &str) -> Result<(), Error> {
        self.control.delete_consumer(name)
    }

    /// Waits until all are committed, and returns each consumer as it is then. `None`: another program has opened, reset or deleted
    /// it.
    pub fn change(&mut self, changes: &[PositionChange]) -> Result<Vec<Option<OpenedConsumer>>, Error> {
        let mut results = Vec::with_capacity(changes.len());
        for window in changes.chunks(WINDOW) {
            let requests = self.queue.for_adding();
            // Each window has new request ids, so a late answer can't be taken for a current one.
            requests.first_id += WINDOW as u64;
            requests.open = window.iter().cloned().map(Some).collect();
            requests.results = vec![None; window.len()];
            requests.is_sent = false;
            while self.queue.has_work() {
                self.queue.wait(Duration::MAX)?;
            }
            results.append(&mut self.queue.requests.results);
        }
        Ok(results)
    }
}

#[derive(Default)]
struct Changes {
    /// The request id of the first change in `open`.
    first_id: u64,
    /// The changes of the current window. `None`: the change is answered, and its result is at the same index of `results`.
    open: Vec<Option<PositionChange>>,
    results: Vec<Option<OpenedConsumer>>,
    /// The unanswered changes were sent on the current connection.
    is_sent: bool,
}

impl Requests for Changes {
    fn is_empty(&self) -> bool {
        self.open.iter().all(Option::is_none)
    }

    fn waiting_events(&self) -> usize {
        self.open.iter().flatten().count()
    }

    fn expects_answer(&self) -> bool {
        self.is_sent && !self.is_empty()
    }

    fn send(&mut self, links: &mut Links, link: LinkRef) {
        if self.is_sent {
            return;
        }
        for (request_id, change) in (self.first_id..).zip(&self.open) {
            let message = match change {
                None => continue,
                Some(PositionChange::Open { name, filter }) => ClientMessage::OpenConsumer {
                    request_id,
                    name,
                    opening: Opening::Continue { filter, table: "" },
                },
                Some(PositionChange::Reset { name, to }) => {
                    let opening = Opening::Reset { position: Offset(*to), passing: Passing::NONE };
                    ClientMessage::OpenConsumer { request_id, name, opening }
                }
                Some(PositionChange::Advance(OpenedConsumer(opened), to)) => {
                    ClientMessage::Advance(Advance {
                        request_id,
                        producer_id: opened.producer_id,
                        epoch: opened.epoch,
                        next_sequence: opened.next_sequence,
                        position: Offset(*to),
                        attempts: 0,
                        is_outage: false,
                        suspects: Suspects::None,
                        event_count: 0,
                        bytes: &[],
                    })
                }
            };
            links.send(link, &message);
        }
        links.flush(link);
        self.is_sent = true;
    }

    fn rewind(&mut self) {
        self.is_sent = false;
    }

    fn on_answer<'a>(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        message: &ServerMessage<'a>,
    ) -> Result<Answer<'a>, Error> {
        let (ServerMessage::ConsumerOpened(ConsumerOpened { request_id, .. })
        | ServerMessage::Advanced { request_id, .. }
        | ServerMessage::RequestError { request_id, .. }) = *message
        else {
            return Ok(Answer::Unexpected);
        };
        let place = request_id.wrapping_sub(self.first_id) as usize;
        let Some(Some(change)) = self.open.get(place) else { return Ok(Answer::Nothing) };
        self.results[place] = match (message, change) {
            (ServerMessage::ConsumerOpened(opened), _) => Some(OpenedConsumer(*opened)),
            (
                ServerMessage::Advanced { outcome, .. },
                PositionChange::Advance(OpenedConsumer(opened), to),
            ) => {
                let is_done = matches!(outcome, AdvanceOutcome::Done { .. });
                is_done.then_some(OpenedConsumer(ConsumerOpened { position: Offset(*to), ..*opened }))
            }
            (ServerMessage::RequestError { code: RequestErrorCode::UnknownConsumer, .. }, _) => None,
            (ServerMessage::RequestError { code: RequestErrorCode::NotAllowed, text, .. }, _) => {
                return Err(Error::Refused { server: links.address_of(link), text: (*text).to_owned() });
            }
            (ServerMessage::RequestError { text, .. }, _) => {
                let name = if let PositionChange::Open { name, .. } = change { name } else { "" };
                return match judge_consumer_error::<()>(name, message) {
                    Some(Verdict::Failed(error)) => Err(error),
                    _ => Ok(Answer::NotReady(text)),
                };
            }
            _ => return Ok(Answer::Unexpected),
        };
        self.open[place] = None;
        Ok(Answer::Progress)
    }
}
