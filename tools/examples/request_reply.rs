//! Request and reply, as in `docs/REQUEST_AND_REPLY.md`. It needs the variable `TERCET_SERVERS`.
//!
//! `request_reply desk` answers requests. `request_reply call ID QUANTITY` sends one, and prints its reply.

use std::collections::HashMap;
use std::error::Error;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant, UNIX_EPOCH};

use tercet::{Cluster, Event, Outputs, Reject, SharedPublisher, StartAt, StoredEvent, Subscriber};

const REQUESTS: &str = "requests";
const REPLIES: &str = "replies";
const DEAD_LETTERS: &str = "desk.dead-letter";

fn attribute<'a>(event: &StoredEvent<'a>, wanted: &str) -> Option<&'a [u8]> {
    event.attributes().find_map(|(name, value)| (name == wanted).then_some(value))
}

fn handle(request: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
    if attribute(&request, "tercet.dead_letter").is_some() {
        return Err(Reject::new("the caller was told that this request failed; send a new one").into());
    }
    let Ok(quantity) = String::from_utf8_lossy(request.body).parse::<u32>() else {
        return Err(Reject::new("expected a quantity").into());
    };
    let reply = format!("accepted {quantity} at {}", UNIX_EPOCH.elapsed()?.as_nanos());
    let offset = request.offset.to_string();
    outputs.send(Event::new(REPLIES, &reply).with_attributes(&[("request", offset.as_bytes())]))?;
    Ok(())
}

/// Answers requests. Any number of copies can run.
pub fn run_desk(cluster: Cluster) -> Result<(), tercet::Error> {
    cluster.with_retry_forever(true).shared_consumer("desk", StartAt::Earliest, REQUESTS)?.run(handle)
}

/// Why a request has no reply.
#[derive(Clone, Debug)]
pub enum CallError {
    /// The request may still be executed. Repeat it with the same id.
    Timeout,
    /// The request is a dead letter, with this error.
    Failed(String),
    /// The id belongs to a request with another body.
    IdReused,
    /// The request was stored earlier, but the cluster can't find it.
    Forgotten,
    /// The request may be executed or not.
    Cluster(tercet::Error),
}

impl From<tercet::Error> for CallError {
    fn from(error: tercet::Error) -> Self {
        if error.is_temporary() { Self::Timeout } else { Self::Cluster(error) }
    }
}

#[derive(Clone)]
struct Reply {
    /// The offset of the request.
    request: u64,
    result: Result<Vec<u8>, CallError>,
}

impl Reply {
    /// `None`: the event answers no request.
    fn parse(event: &StoredEvent<'_>) -> Option<Self> {
        let text = |name| attribute(event, name).map(String::from_utf8_lossy);
        match event.topic {
            REPLIES => {
                Some(Self { request: text("request")?.parse().ok()?, result: Ok(event.body.to_vec()) })
            }
            DEAD_LETTERS => Some(Self {
                request: text("tercet.offset")?.parse().ok()?,
                result: Err(CallError::Failed(text("tercet.error")?.into_owned())),
            }),
            _ => None,
        }
    }
}

struct Call {
    /// A reply can overtake the acknowledgement. So a call gets all replies until it knows its offset.
    request: Option<u64>,
    inbox: Sender<Reply>,
}

#[derive(Default)]
struct Waiting {
    calls: HashMap<ThreadId, Call>,
    /// The error that has ended the subscriber.
    failure: Option<CallError>,
}

/// Sends the requests of any number of threads, and reads their replies with one subscriber.
pub struct Caller {
    cluster: Cluster,
    publisher: SharedPublisher,
    timeout: Duration,
    waiting: Arc<Mutex<Waiting>>,
}

impl Caller {
    /// Open it once, and keep it.
    pub fn open(cluster: Cluster, timeout: Duration) -> Result<Self, tercet::Error> {
        let cluster = cluster.with_timeout(timeout).with_retry_forever(false);
        let publisher = cluster.anonymous_publisher()?.into_shared();
        let replies = cluster.subscribe_to(StartAt::Latest, &[REPLIES, DEAD_LETTERS])?;
        let waiting = Arc::default();
        let shared = Arc::downgrade(&waiting);
        thread::spawn(move || read_replies(replies, &shared));
        Ok(Self { cluster, publisher, timeout, waiting })
    }

    /// Returns the reply. A repetition with the same id returns the same reply.
    pub fn request(&self, id: &str, body: &[u8]) -> Result<Vec<u8>, CallError> {
        let (inbox, replies) = channel();
        self.lock().calls.insert(thread::current().id(), Call { request: None, inbox });
        let result = self.publish_and_wait(id, body, &replies);
        self.lock().calls.remove(&thread::current().id());
        result
    }

    fn publish_and_wait(
        &self,
        id: &str,
        body: &[u8],
        replies: &Receiver<Reply>,
    ) -> Result<Vec<u8>, CallError> {
        let deadline = Instant::now() + self.timeout;
        self.check_subscriber()?;
        let attributes = [("tercet.id", id.as_bytes())];
        let ack = self.publisher.publish(Event::new(REQUESTS, body).with_attributes(&attributes))?;
        let offset = ack.offset.ok_or(CallError::Forgotten)?;
        self.lock().calls.entry(thread::current().id()).and_modify(|call| call.request = Some(offset));
        if ack.is_duplicate {
            return self.read_stored_reply(offset, body, deadline);
        }
        while let Ok(reply) = replies.recv_timeout(time_left(deadline)?) {
            if reply.request == offset {
                return reply.result;
            }
        }
        self.check_subscriber()?;
        Err(CallError::Timeout)
    }

    /// The common subscriber may have passed the reply, so this reads the log from the request on.
    fn read_stored_reply(&self, offset: u64, body: &[u8], deadline: Instant) -> Result<Vec<u8>, CallError> {
        let mut events =
            self.cluster.subscribe_to(StartAt::Offset(offset), &[REQUESTS, REPLIES, DEAD_LETTERS])?;
        let original = events.next(time_left(deadline)?)?.ok_or(CallError::Timeout)?;
        if original.offset != offset {
            return Err(CallError::Forgotten);
        }
        if original.body != body {
            return Err(CallError::IdReused);
        }
        while let Some(event) = events.next(time_left(deadline)?)? {
            if let Some(reply) = Reply::parse(&event).filter(|reply| reply.request == offset) {
                return reply.result;
            }
        }
        Err(CallError::Timeout)
    }

    fn check_subscriber(&self) -> Result<(), CallError> {
        self.lock().failure.clone().map_or(Ok(()), Err)
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("no thread panics with the lock")
    }
}

fn time_left(deadline: Instant) -> Result<Duration, CallError> {
    deadline.checked_duration_since(Instant::now()).ok_or(CallError::Timeout)
}

/// Passes replies to their calls, until the caller is dropped.
fn read_replies(mut replies: Subscriber, waiting: &Weak<Mutex<Waiting>>) {
    loop {
        let next = replies.next(Duration::from_secs(1));
        let Some(waiting) = waiting.upgrade() else { return };
        let mut waiting = waiting.lock().expect("no thread panics with the lock");
        match next.map(|event| event.as_ref().and_then(Reply::parse)) {
            Ok(Some(reply)) => {
                for call in waiting.calls.values() {
                    if call.request.is_none_or(|request| request == reply.request) {
                        call.inbox.send(reply.clone()).expect("a call keeps its inbox while it waits");
                    }
                }
            }
            Ok(None) => {}
            Err(error) if error.is_temporary() => eprintln!("cannot read replies: {error}"),
            Err(error) => {
                waiting.failure = Some(CallError::Cluster(error));
                // Closing the inboxes wakes the calls.
                waiting.calls.clear();
                return;
            }
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let cluster = Cluster::new(&std::env::var("TERCET_SERVERS")?)?;
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [command] if command == "desk" => run_desk(cluster)?,
        [command, id, quantity] if command == "call" => {
            let caller = Caller::open(cluster, Duration::from_secs(5))?;
            match caller.request(id, quantity.as_bytes()) {
                Ok(reply) => println!("{}", String::from_utf8_lossy(&reply)),
                Err(CallError::Timeout) => return Err("no reply yet; repeat with the same id".into()),
                Err(CallError::Failed(reason)) => return Err(reason.into()),
                Err(CallError::IdReused) => return Err("another request has this id; use a new id".into()),
                Err(CallError::Forgotten) => return Err("stored too long ago; don't repeat it".into()),
                Err(CallError::Cluster(error)) => return Err(error.into()),
            }
        }
        _ => return Err("usage: request_reply desk, or request_reply call ID QUANTITY".into()),
    }
    Ok(())
}
