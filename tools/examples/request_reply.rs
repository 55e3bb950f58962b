//! Request and reply, as in `docs/REQUEST_AND_REPLY.md`. It needs the variable `TERCET_SERVERS`.
//!
//! `request_reply desk` answers requests. `request_reply call ID QUANTITY` sends one, and prints its reply.

use std::collections::HashMap;
use std::error::Error;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tercet::{
    Cluster, Due, Event, Outputs, Reject, SharedPublisher, StartAt, StoredEvent, Subscriber, Table,
};

const REQUESTS: &str = "requests";
const REPLIES: &str = "replies";
const DONE: &str = "desk.done";
const FORGET: &str = "desk.forget";
/// Rows outlast their id by this time, because clocks differ.
const MARGIN: Duration = Duration::from_secs(86_400);
const REPLY_BYTES_MAX: usize = 1_000_000;

fn key_of<'a>(event: &StoredEvent<'a>) -> &'a [u8] {
    event.attributes().find_map(|(name, value)| (name == "key").then_some(value)).unwrap_or_default()
}

/// `parse` alone would also accept a sign.
fn parse_digits(text: &str, digits_max: usize) -> Option<u32> {
    let is_plain = text.len() <= digits_max && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_plain)
}

/// Returns the expiry.
fn check_request(id: &str, body: &[u8]) -> Result<SystemTime, &'static str> {
    const BAD_ID: &str = "bad id: use NAME@UNIX_SECONDS, with 1 to 200 of A-Z a-z 0-9 _ . / - as the name";
    let (name, expiry) = id.split_once('@').ok_or(BAD_ID)?;
    let expiry = parse_digits(expiry, 10).ok_or(BAD_ID)?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_./-".contains(&byte);
    if !(1..=200).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(BAD_ID);
    }
    if body.len() > 65_536 {
        return Err("the request has over 64 KiB; send less");
    }
    Ok(UNIX_EPOCH + Duration::from_secs(expiry.into()))
}

/// The row of a reply begins with these bytes, so that a caller notices a reused id.
fn quote_request(body: &[u8]) -> Vec<u8> {
    [format!("{}:", body.len()).as_bytes(), body].concat()
}

/// Your work. [`Reject`] refuses the request for good. After another error, the worker retries.
fn execute(_id: &str, body: &[u8]) -> Result<String, Box<dyn Error>> {
    let Some(quantity) = parse_digits(&String::from_utf8_lossy(body), 9) else {
        return Err(Reject::new("expected a quantity").into());
    };
    Ok(format!("accepted {quantity} at {}", UNIX_EPOCH.elapsed()?.as_nanos()))
}

fn handle(event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
    let id = &*String::from_utf8_lossy(key_of(&event));
    let expiry = check_request(id, event.body).map_err(Reject::new)?;
    // This call can wait through an outage, so the clock is read after it.
    let is_done = outputs.get(DONE, id)?.is_some();
    // The event's time alone is not enough: after a reset of the consumer, an expired request would look valid again.
    let now = SystemTime::now().max(UNIX_EPOCH + Duration::from_nanos(event.written_unix_ns));
    if event.topic == FORGET {
        if now < expiry {
            return Err(Reject::new("the id has not expired, so its row stays; retry later").into());
        }
        outputs.delete(DONE, id)?;
        return Ok(());
    }
    if is_done {
        return Ok(());
    }
    let Ok(time_left) = expiry.duration_since(now) else {
        return Err(Reject::new("the id has expired; look for the result in your own records").into());
    };

    let outcome = match execute(id, event.body) {
        Ok(reply) => format!("+{reply}"),
        Err(refusal) if refusal.is::<Reject>() => format!("-{refusal}"),
        Err(error) => return Err(error),
    };
    let mut reply = [quote_request(event.body), outcome.into_bytes()].concat();
    if reply.len() > REPLY_BYTES_MAX {
        eprintln!("the reply to '{id}' is too large, so its caller gets Forgotten");
        reply.clear();
    }
    outputs.put_expiring(REPLIES, id, reply, time_left + MARGIN)?;
    // Rows of a state can't expire, so a timer deletes this one.
    outputs.put(DONE, id, "")?;
    let key = [("key", id.as_bytes())];
    outputs.send_later(Event::new(FORGET, "").with_attributes(&key), Due::after(time_left + MARGIN))?;
    Ok(())
}

/// Answers requests. Any number of copies can run.
pub fn run_desk(cluster: Cluster) -> Result<(), tercet::Error> {
    let done = cluster.with_retry_forever(true).table(DONE)?;
    // The expiry limits the attempts.
    done.shared_consumer("desk", StartAt::Earliest, &[REQUESTS, FORGET])?.with_attempts(0).run(handle)
}

/// Why a request has no reply.
#[derive(Clone, Debug)]
pub enum CallError {
    /// The request may still be executed. Repeat it with the same id.
    Timeout,
    /// The worker has refused the request, for this reason.
    Failed(String),
    /// The id belongs to a request with another body.
    IdReused,
    /// The id has expired, or its reply was deleted. The request may have been executed.
    Forgotten,
    /// Nothing was sent, for this reason.
    BadRequest(&'static str),
    /// The request may be executed or not.
    Cluster(tercet::Error),
}

impl From<tercet::Error> for CallError {
    fn from(error: tercet::Error) -> Self {
        if error.is_temporary() { Self::Timeout } else { Self::Cluster(error) }
    }
}

fn parse_reply(row: &[u8], body: &[u8]) -> Result<Vec<u8>, CallError> {
    match row.strip_prefix(quote_request(body).as_slice()) {
        Some([b'+', reply @ ..]) => Ok(reply.to_vec()),
        Some([b'-', reason @ ..]) => Err(CallError::Failed(String::from_utf8_lossy(reason).into_owned())),
        _ if row.is_empty() => Err(CallError::Forgotten),
        _ => Err(CallError::IdReused),
    }
}

struct Call {
    id: String,
    inbox: Sender<Vec<u8>>,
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
    /// While one table is open, the tables of all calls share their connections.
    _open_table: Table,
    publisher: SharedPublisher,
    timeout: Duration,
    waiting: Arc<Mutex<Waiting>>,
}

impl Caller {
    /// Open it once, and keep it.
    pub fn open(cluster: Cluster, timeout: Duration) -> Result<Self, tercet::Error> {
        let cluster = cluster.with_timeout(timeout).with_retry_forever(false);
        let publisher = cluster.anonymous_publisher()?.into_shared();
        let done = cluster.table(DONE)?;
        let replies = cluster.subscribe(StartAt::Latest, REPLIES)?;
        let waiting = Arc::default();
        let shared = Arc::downgrade(&waiting);
        thread::spawn(move || read_replies(replies, &shared));
        Ok(Self { cluster, _open_table: done, publisher, timeout, waiting })
    }

    /// Returns the reply. A repetition with the same id returns the same reply.
    pub fn request(&self, id: &str, body: &[u8]) -> Result<Vec<u8>, CallError> {
        let (inbox, replies) = channel();
        // The call listens before it reads the tables, so it can't miss the reply.
        self.lock().calls.insert(thread::current().id(), Call { id: id.to_owned(), inbox });
        let row = self.fetch_reply(id, body, &replies);
        self.lock().calls.remove(&thread::current().id());
        parse_reply(&row?, body)
    }

    /// Returns no bytes for a deleted row.
    fn fetch_reply(&self, id: &str, body: &[u8], replies: &Receiver<Vec<u8>>) -> Result<Vec<u8>, CallError> {
        let start = Instant::now();
        let expiry = check_request(id, body).map_err(CallError::BadRequest)?;
        self.check_subscriber()?;
        if self.cluster.table(DONE)?.get(id)?.is_some() {
            return Ok(self.cluster.table(REPLIES)?.get(id)?.map(|row| row.value).unwrap_or_default());
        }
        if expiry <= SystemTime::now() {
            return Err(CallError::Forgotten);
        }
        self.publisher.publish(Event::new(REQUESTS, body).with_attributes(&[("key", id.as_bytes())]))?;
        if let Ok(row) = replies.recv_timeout(self.timeout.saturating_sub(start.elapsed())) {
            return Ok(row);
        }
        self.check_subscriber()?;
        Err(CallError::Timeout)
    }

    fn check_subscriber(&self) -> Result<(), CallError> {
        self.lock().failure.clone().map_or(Ok(()), Err)
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("no thread panics with the lock")
    }
}

/// Passes replies to their calls, until the caller is dropped.
fn read_replies(mut replies: Subscriber, waiting: &Weak<Mutex<Waiting>>) {
    loop {
        let next = replies.next(Duration::from_secs(1));
        let Some(waiting) = waiting.upgrade() else { return };
        let mut waiting = waiting.lock().expect("no thread panics with the lock");
        match next {
            Ok(Some(reply)) => {
                for call in waiting.calls.values().filter(|call| call.id.as_bytes() == key_of(&reply)) {
                    call.inbox.send(reply.body.to_vec()).expect("a call keeps its inbox while it waits");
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
                Err(CallError::Forgotten) => return Err("expired or deleted; check your own records".into()),
                Err(CallError::BadRequest(reason)) => return Err(reason.into()),
                Err(CallError::Cluster(error)) => return Err(error.into()),
            }
        }
        _ => return Err("usage: request_reply desk, or request_reply call ID QUANTITY".into()),
    }
    Ok(())
}
