//! Request and reply, as in `docs/RECIPES.md`. It needs the variable `TERCET_SERVERS`.
//!
//! `request_reply desk` answers requests. `request_reply call ID QUANTITY` sends one, and prints its reply.

use std::collections::HashMap;
use std::error::Error;
use std::panic::catch_unwind;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tercet::{
    Cluster, Due, Event, Outputs, Reject, Row, SharedPublisher, StartAt, StoredEvent, Subscriber, Table,
};

const REQUESTS: &str = "requests";
const REPLIES: &str = "replies";
const DONE: &str = "desk.done";
const FORGET: &str = "desk.forget";
/// The row `expiry` of this table has the highest expiry of all deleted ids.
const FORGOTTEN: &str = "desk.forgotten";
/// A caller can fetch its reply for this long after the expiry.
pub const GRACE: Duration = Duration::from_secs(300);
const REPLY_BYTES_MAX: usize = 1_000_000;

/// Gets the id and the body of a request, and returns the reply.
pub type Execute = fn(&str, &[u8]) -> Result<String, Box<dyn Error>>;

fn attribute<'a>(event: &StoredEvent<'a>, wanted: &str) -> &'a [u8] {
    event.attributes().find_map(|(name, value)| (name == wanted).then_some(value)).unwrap_or_default()
}

/// `parse` alone would also accept a sign.
fn parse_digits(text: &str, digits_max: usize) -> Option<u32> {
    let is_plain = text.len() <= digits_max && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_plain)
}

/// Returns the expiry, in Unix seconds.
fn check_request(id: &str, body: &[u8]) -> Result<u64, &'static str> {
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
    Ok(expiry.into())
}

/// Ids that expire up to the mark may have been deleted. `row` is that of [`FORGOTTEN`].
fn parse_mark(row: Option<&Row>) -> u64 {
    // If the row is not a number, any id may have been deleted.
    row.map_or(0, |row| String::from_utf8_lossy(&row.value).parse().unwrap_or(u64::MAX))
}

/// The row of a reply begins with these bytes, so that a caller notices a reused id.
fn quote_request(body: &[u8]) -> Vec<u8> {
    [format!("{}:", body.len()).as_bytes(), body].concat()
}

/// Your work. [`Reject`] refuses the request for good. After another error or a panic, the worker retries later.
pub fn execute(_id: &str, body: &[u8]) -> Result<String, Box<dyn Error>> {
    let Some(quantity) = parse_digits(&String::from_utf8_lossy(body), 9) else {
        return Err(Reject::new("expected a quantity").into());
    };
    Ok(format!("accepted {quantity} at {}", UNIX_EPOCH.elapsed()?.as_nanos()))
}

struct Desk {
    forgotten: Table,
    /// Covers all ids that were deleted in this worker's partitions. `None`: it must be read.
    mark: Option<u64>,
    execute: Execute,
}

impl Desk {
    fn handle(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        if outputs.is_takeover() {
            self.mark = None;
        }
        let id = &*String::from_utf8_lossy(attribute(&event, "key"));
        let expiry = check_request(id, event.body).map_err(Reject::new)?;
        if event.topic == FORGET {
            return Ok(self.forget(&event, id, expiry, outputs)?);
        }
        if outputs.get(DONE, id)?.is_some() {
            return Ok(());
        }
        // The reads can wait through an outage, so the clock is read after them.
        if expiry <= self.load_mark()? || seconds_left(&event, expiry) == 0 {
            return Err(Reject::new("the id has expired; look for the result in your own records").into());
        }

        // Rows of a state can't expire, so a timer deletes the id. This call can fail, so it comes before the work.
        let end = UNIX_EPOCH + Duration::from_secs(expiry) + GRACE;
        outputs.send_later(Event::new(FORGET, "").key(id), Due::at(end).named(id))?;
        let execute = self.execute;
        let outcome = match catch_unwind(|| execute(id, event.body)).unwrap_or_else(|_| Err("panic".into())) {
            Ok(reply) => format!("+{reply}"),
            Err(refusal) if refusal.is::<Reject>() => format!("-{refusal}"),
            Err(error) => {
                eprintln!("request '{id}' has failed, and will be retried: {error}");
                return Ok(retry_later(&event, id, expiry, outputs)?);
            }
        };
        let mut reply = [quote_request(event.body), outcome.into_bytes()].concat();
        if reply.len() > REPLY_BYTES_MAX {
            eprintln!("the reply to '{id}' is too large, so its caller gets Forgotten");
            reply.clear();
        }
        outputs.put_expiring(REPLIES, id, reply, end)?;
        outputs.put(DONE, id, "")?;
        Ok(())
    }

    fn load_mark(&mut self) -> Result<u64, tercet::Error> {
        let mark = match self.mark {
            Some(mark) => mark,
            None => parse_mark(self.forgotten.get("expiry")?.as_ref()),
        };
        Ok(*self.mark.insert(mark))
    }

    fn forget(
        &mut self,
        event: &StoredEvent<'_>,
        id: &str,
        expiry: u64,
        outputs: &mut Outputs,
    ) -> Result<(), tercet::Error> {
        if seconds_left(event, expiry) > 0 {
            return outputs.send_later(Event::new(FORGET, "").key(id), Due::after(GRACE).named(id));
        }
        // The mark rises before the id is deleted, so no clock can make the request look new.
        while self.mark.is_none_or(|mark| mark < expiry) {
            let row = self.forgotten.get("expiry")?;
            if *self.mark.insert(parse_mark(row.as_ref())) < expiry {
                match self.forgotten.put_if("expiry", expiry.to_string(), row.map(|row| row.offset)) {
                    Ok(_) | Err(tercet::Error::Conflict { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        outputs.delete(DONE, id)
    }
}

/// The event's time alone is not enough, because an event can wait for long.
fn seconds_left(event: &StoredEvent<'_>, expiry: u64) -> u64 {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().max(Duration::from_nanos(event.written_unix_ns));
    expiry.saturating_sub(now.as_secs())
}

/// A retry of the consumer would hold up later requests. The timer has a name, so a caller's repetitions add no timers.
fn retry_later(
    event: &StoredEvent<'_>,
    id: &str,
    expiry: u64,
    outputs: &mut Outputs,
) -> Result<(), tercet::Error> {
    let last_pause = parse_digits(&String::from_utf8_lossy(attribute(event, "pause")), 9);
    let pause = (2 * u64::from(last_pause.unwrap_or(0))).min(seconds_left(event, expiry)).max(1);
    let pause_text = pause.to_string();
    let attributes = [("pause", pause_text.as_bytes())];
    let due = Due::after(Duration::from_secs(pause)).named(id);
    outputs.send_later(Event::new(REQUESTS, event.body).key(id).with_attributes(&attributes), due)
}

/// Answers requests. Any number of copies can run.
pub fn run_desk(cluster: Cluster, execute: Execute) -> Result<(), tercet::Error> {
    let cluster = cluster.with_retry_forever(true);
    let mut desk = Desk { forgotten: cluster.table(FORGOTTEN)?, mark: None, execute };
    let mut requests =
        cluster.table(DONE)?.shared_consumer("desk", StartAt::Earliest, &[REQUESTS, FORGET])?;
    requests.run(|event, outputs| desk.handle(event, outputs))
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
        let has_expired = UNIX_EPOCH + Duration::from_secs(expiry) <= SystemTime::now();
        if has_expired || expiry <= parse_mark(self.cluster.table(FORGOTTEN)?.get("expiry")?.as_ref()) {
            return Err(CallError::Forgotten);
        }
        self.publisher.publish(Event::new(REQUESTS, body).key(id))?;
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
                for call in
                    waiting.calls.values().filter(|call| call.id.as_bytes() == attribute(&reply, "key"))
                {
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
        [command] if command == "desk" => run_desk(cluster, execute)?,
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
