//! Transactions: conditions and writes that the leader decides as a whole (decision 0035).
//!
//! A [`Transaction`] is plain data. It can't keep encoded events, because a due time counts only for the producer that it names, and the
//! pool chooses the producer. So `commit` checks everything first, and each publisher that it tries encodes the writes for itself.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::base::limits::{
    ATTRIBUTES_COUNT_MAX, CONDITIONS_MAX, EVENT_BYTES_MAX, ID_BYTES_MAX, WRITES_MAX,
};
use tercet_core::entry::{
    ID_ATTRIBUTE, RowChange, SUM_ATTRIBUTE, Signature, WRITES_ATTRIBUTE, checked_events, encode_event,
    sum_input,
};
use tercet_core::protocol::client::{Condition, check_guarded};

use super::pool::TablePool;
use super::write::Write;
use super::{check_key, check_table_name, version_of};
use crate::cluster::Cluster;
use crate::due_time::{Due, DueTime, Timing, refuse_direct_write};
use crate::error::{Error, TRANSACTION};
use crate::publisher::event::{Committed, Event, FlatEvent};

type OwnedAttributes = Vec<(String, Vec<u8>)>;

/// Events, rows and timers that are stored together or not at all, and only if all conditions hold.
///
/// ```no_run
/// use tercet::{Cluster, Error, Event, Transaction};
///
/// let cluster = Cluster::new("127.0.0.1:9001")?;
/// let transactions = cluster.transactions();
/// let account = cluster.table("accounts")?.get("alice")?.ok_or("no account")?;
///
/// let mut write = Transaction::new();
/// write.id("o17");
/// write.require("accounts", "alice", Some(account.offset));
/// write.send(Event::new("orders.new", "buy 10"));
/// write.put("accounts", "alice", "900");
/// match transactions.commit(&write) {
///     Err(Error::Conflict { .. }) => println!("the account has changed"),
///     result => println!("stored at offset {}", result?.offset),
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// It has up to 16 conditions, and 1 to 1,024 writes with about 1 MiB in total. It writes each row or timer at most once.
/// Building it never fails: [`Transactions::commit`] reports bad input.
#[derive(Clone, Debug, Default)]
pub struct Transaction {
    #[doc(hidden)]
    pub id: Option<Vec<u8>>,
    /// The sum of [`input`](Self::input).
    input_sum: Option<u64>,
    pub(crate) conditions: Vec<Condition>,
    writes: Vec<OwnedWrite>,
    /// The first mistake that was found while the transaction was built.
    error: Option<Error>,
}

/// An [`Event`] that owns its parts.
#[derive(Clone, Debug)]
struct OwnedWrite {
    topic: String,
    body: Vec<u8>,
    attributes: OwnedAttributes,
    priority: u8,
    timestamp_unix_ns: Option<u64>,
    timing: OwnedTiming,
}

#[derive(Clone, Debug)]
enum OwnedTiming {
    Now,
    Expiring(DueTime),
    Later(Due),
}

impl OwnedWrite {
    fn borrow_attributes(&self) -> Vec<(&str, &[u8])> {
        self.attributes.iter().map(|(name, value)| (name.as_str(), value.as_slice())).collect()
    }

    fn find_id(&self) -> Option<&[u8]> {
        self.attributes.iter().find(|(name, _)| name == ID_ATTRIBUTE).map(|(_, id)| id.as_slice())
    }

    const fn timing(&self) -> Timing<'_> {
        match &self.timing {
            OwnedTiming::Now => Timing::Now,
            OwnedTiming::Expiring(time) => Timing::Expiring(*time),
            OwnedTiming::Later(due) => Timing::Later(due),
        }
    }
}

impl Transaction {
    /// A transaction without conditions and writes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes the transaction safe to repeat, also from another program. The id has 1 to 255 bytes.
    ///
    /// If a recent transaction has this id, or a recent event in the topic of a write, nothing is stored. With the same writes, in any
    /// order, the result is a [duplicate](Committed::is_duplicate). Other writes get [`IdReused`](Error::IdReused). The conditions don't
    /// count, and a conflict leaves the id unused.
    pub fn id(&mut self, id: impl AsRef<[u8]>) {
        self.id = Some(id.as_ref().to_vec());
    }

    /// Names what the writes were computed from, such as the customer's request. A repetition of the [id](Self::id) must then have the same
    /// input, and can have other writes. Use this if the writes depend on rows that the first transaction has changed.
    pub fn input(&mut self, input: impl AsRef<[u8]>) {
        self.input_sum = Some(sum_input(input.as_ref()));
    }

    /// Adds the condition that the key's row has exactly this offset, right before the transaction. `None`: that the key has no row.
    pub fn require(&mut self, table: &str, key: impl AsRef<[u8]>, offset: Option<u64>) {
        // Other systems use zero for a missing row. As a conflict, it would make the usual loop retry for ever.
        if offset == Some(0) {
            let text = "bad transaction: no row has the offset 0; to require that a key has no row, use None, or null in JSON";
            self.error.get_or_insert(Error::BadName(text.to_owned()));
        }
        let version = offset.map_or(Offset::ZERO, version_of);
        self.conditions.push(Condition { table: table.to_owned(), key: key.as_ref().to_vec(), version });
    }

    /// Adds an event.
    pub fn send(&mut self, event: Event<'_>) {
        self.write(Write::Send(event, Timing::Now));
    }

    /// Adds an event that readers get when it is [due](Due).
    pub fn send_later(&mut self, event: Event<'_>, due: Due) {
        self.write(Write::Send(event, Timing::Later(&due)));
    }

    #[doc(hidden)]
    pub fn write(&mut self, write: Write<'_>) {
        if let Err(error) = write.with_event(|event, timing| self.add(event, timing)) {
            self.error.get_or_insert(error);
        }
    }

    /// Cancels the [timer](Due::named) with this name. It is no error if there is none, or if it has fired.
    pub fn cancel(&mut self, topic: &str, name: impl AsRef<[u8]>) {
        self.write(Write::Cancel { topic, name: name.as_ref() });
    }

    /// Puts a row into a [table](crate::Table).
    pub fn put(&mut self, table: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.write(Write::Put { table, key: key.as_ref(), value: value.as_ref(), expiry: None });
    }

    /// Like [`put`](Self::put), for a row that [expires](crate::Table::put_expiring).
    pub fn put_expiring(
        &mut self,
        table: &str,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<DueTime>,
    ) {
        self.write(Write::Put {
            table,
            key: key.as_ref(),
            value: value.as_ref(),
            expiry: Some(expiry.into()),
        });
    }

    /// Deletes a row. It is no error if the key has none.
    pub fn delete(&mut self, table: &str, key: impl AsRef<[u8]>) {
        self.write(Write::Delete { table, key: key.as_ref() });
    }

    fn add(&mut self, event: FlatEvent<'_>, timing: Timing<'_>) {
        let timing = match timing {
            Timing::Now => OwnedTiming::Now,
            Timing::Expiring(time) | Timing::ExpiringUnchecked(time) => OwnedTiming::Expiring(time),
            Timing::Later(due) => OwnedTiming::Later(due.clone()),
        };
        let attributes = event.attributes.iter().map(|(name, value)| ((*name).to_owned(), value.to_vec()));
        self.writes.push(OwnedWrite {
            topic: event.topic.to_owned(),
            body: event.body.to_vec(),
            attributes: attributes.collect(),
            priority: event.priority,
            timestamp_unix_ns: event.timestamp_unix_ns,
            timing,
        });
    }

    /// Gives each write the trace, unless the writes would then be too large.
    #[doc(hidden)]
    pub fn add_trace(&mut self, trace: &tercet_core::entry::Trace) {
        let traced = trace.list_forms().find_map(|form| self.list_attributes_with(&form));
        self.writes
            .iter_mut()
            .zip(traced.into_iter().flatten())
            .for_each(|(write, attributes)| write.attributes = attributes);
    }

    /// The attributes of each write with this trace. `None`: the writes would be too large.
    fn list_attributes_with(&self, trace: &tercet_core::entry::Trace) -> Option<Vec<OwnedAttributes>> {
        // Committing adds a header and some attributes to each write.
        const OVERHEAD_BYTES: usize = 512;
        let mut traced = Vec::new();
        let mut bytes = 0;
        for write in &self.writes {
            let mut attributes = write.borrow_attributes();
            trace.add_to(&mut attributes);
            let name_bytes = if let OwnedTiming::Later(Due { name: Some(name), .. }) = &write.timing {
                name.len()
            } else {
                0
            };
            bytes += OVERHEAD_BYTES + 2 * write.topic.len() + write.body.len() + name_bytes;
            bytes += attributes.iter().map(|(name, value)| 3 + name.len() + value.len()).sum::<usize>();
            if bytes > EVENT_BYTES_MAX {
                return None;
            }
            traced.push(Vec::from_iter(
                attributes.iter().map(|(name, value)| ((*name).to_owned(), value.to_vec())),
            ));
        }
        Some(traced)
    }

    /// Passes the writes to `take` as a publisher gets them: the first has the id, and those without a timestamp have `now_unix_ns`.
    #[doc(hidden)]
    pub fn with_events<T>(&self, now_unix_ns: u64, take: impl FnOnce(&[(Event<'_>, Timing<'_>)]) -> T) -> T {
        let count = self.writes.len().to_string();
        let mut attributes: Vec<_> = self.writes.iter().map(OwnedWrite::borrow_attributes).collect();
        if let Some(id) = &self.id
            && self.writes.first().is_some_and(|first| first.find_id().is_none())
        {
            attributes[0].push((ID_ATTRIBUTE, id));
        }
        for of_write in &mut attributes {
            // A copy of a stored event can have the count and the sum of another transaction.
            of_write.retain(|(name, _)| ![WRITES_ATTRIBUTE, SUM_ATTRIBUTE].contains(name));
            if self.writes.len() > 1 {
                of_write.push((WRITES_ATTRIBUTE, count.as_bytes()));
            }
        }
        let events = self.writes.iter().zip(&attributes).map(|(write, attributes)| {
            let event = Event::new(&write.topic, &write.body)
                .with_attributes(attributes)
                .with_priority(write.priority)
                .with_timestamp_unix_ns(write.timestamp_unix_ns.unwrap_or(now_unix_ns));
            (event, write.timing())
        });
        take(&Vec::from_iter(events))
    }

    fn has_id(&self) -> bool {
        self.id.is_some() || self.writes.first().and_then(OwnedWrite::find_id).is_some()
    }

    /// Checks everything but the contents of the writes.
    fn check(&self) -> Result<(), Error> {
        self.error.clone().map_or(Ok(()), Err)?;
        for condition in &self.conditions {
            check_table_name(&condition.table)?;
            check_key(&condition.key)?;
        }
        let writes = self.writes.len();
        let conditions = self.conditions.len();
        let id_of_first = self.writes.first().and_then(OwnedWrite::find_id);
        let id = self.id.as_deref().or(id_of_first);
        let problem = if !(1..=WRITES_MAX).contains(&writes) {
            format!("it has {writes} events, rows and timers; use 1 to {WRITES_MAX}")
        } else if conditions > CONDITIONS_MAX {
            format!("it has {conditions} conditions; use at most {CONDITIONS_MAX}")
        } else if let Some(id) = id.filter(|id| !(1..=ID_BYTES_MAX).contains(&id.len())) {
            format!("its id has {} bytes; use 1 to {ID_BYTES_MAX}", id.len())
        } else if id.is_none() && self.input_sum.is_some() {
            "it has an input, but no id".to_owned()
        } else if id_of_first.is_some() && id_of_first != id {
            format!("its first event has another id; leave out the attribute `{ID_ATTRIBUTE}`")
        } else if self.writes[1..].iter().any(|write| write.find_id().is_some()) {
            format!("a later event has the attribute `{ID_ATTRIBUTE}`; give the id to the transaction")
        } else {
            return Ok(());
        };
        Err(Error::BadName(format!("bad transaction: {problem}")))
    }
}

/// Passes the events to `take`. The first one gets the transaction's sum, if there is one.
pub(crate) fn with_sum<T>(
    events: &[(Event<'_>, Timing<'_>)],
    sum: Option<u64>,
    producer: &str,
    take: impl FnOnce(&[(Event<'_>, Timing<'_>)]) -> T,
) -> T {
    let Some(sum) = sum else { return take(events) };
    let value = Signature::of(producer).sign(format_args!("{sum:016x}"));
    let attributes = [events[0].0.attributes, &[(SUM_ATTRIBUTE, value.as_bytes())]].concat();
    let mut events = events.to_vec();
    events[0].0.attributes = &attributes;
    take(&events)
}

struct Checked {
    /// The tables that the transaction writes, each once.
    tables: Vec<String>,
    /// The sum of its writes, which depends neither on their order nor on the producer.
    sum: u64,
}

/// Checks that any publisher can encode the events into one entry, and that the conditions guard them.
fn check_events(
    events: &[(Event<'_>, Timing<'_>)],
    conditions: &[Condition],
    now_unix_ns: u64,
) -> Result<Checked, Error> {
    let mut tables = Vec::new();
    let mut rows = BTreeSet::new();
    let mut encoded = Vec::new();
    for (place, (event, timing)) in (0..).zip(events) {
        // A publisher names a timer by two numbers.
        let longest_name = || format!("{0}-{0}", u64::MAX - place);
        let check = |event: FlatEvent<'_>| {
            let row = RowChange::find(event.topic, event.attributes.iter().copied(), event.body);
            refuse_direct_write(event.topic, row.as_ref())?;
            if let Some(row) = row {
                check_table_name(row.table)?;
                check_key(row.key)?;
                // The second write doesn't build on the first. So a transfer from an account to itself would create money.
                if !rows.insert((row.table.to_owned(), row.key.to_vec())) {
                    return Err(Error::BadName(format!(
                        "bad transaction: it writes '{}' of '{}' twice; write each row or timer once",
                        row.key.escape_ascii(),
                        row.table
                    )));
                }
                tables.push(row.table.to_owned());
            }
            if event.attributes.len() > ATTRIBUTES_COUNT_MAX {
                return Err(Error::BadName(format!(
                    "bad transaction: a write has {} attributes, including those that the library adds; the limit is \
                     {ATTRIBUTES_COUNT_MAX}, so remove {}",
                    event.attributes.len(),
                    event.attributes.len() - ATTRIBUTES_COUNT_MAX
                )));
            }
            Ok(encode_event(&mut encoded, &event.to_parts(Sequence(1), || now_unix_ns))?)
        };
        event.flatten(|event| timing.apply(*event, "", now_unix_ns, longest_name, check))?;
    }
    if encoded.len() > EVENT_BYTES_MAX {
        return Err(Error::EventTooLarge { what: TRANSACTION, bytes: encoded.len(), limit: EVENT_BYTES_MAX });
    }
    check_guarded(conditions, &encoded)
        .map_err(|problem| Error::BadName(format!("bad transaction: {problem}")))?;
    tables.sort_unstable();
    tables.dedup();
    let sums = checked_events(&encoded).map(|event| event.content().sum(Signature::of("")));
    Ok(Checked { tables, sum: sums.fold(0, u64::wrapping_add) })
}

/// Commits [transactions](Transaction), from any number of threads. This value shares its connections with the open
/// [tables](crate::Table). They close when their last user is dropped, so reuse the value for many calls.
#[derive(Clone)]
pub struct Transactions(Arc<TablePool>);

impl Cluster {
    /// Access to transactions. No connection is opened before the first call.
    #[must_use]
    pub fn transactions(&self) -> Transactions {
        Transactions(TablePool::of(self))
    }
}

impl Transactions {
    /// Stores all writes in one entry if all conditions hold, and waits until they are durable.
    ///
    /// # Errors
    /// After [`UnknownResult`](Error::UnknownResult), all writes are stored or none. Repeat the transaction if it has an
    /// [id](Transaction::id), or read a row that it writes. Through this [`Cluster`], both first make sure that it can't arrive later.
    ///
    /// After any other error, this call has stored nothing: a [`Conflict`](Error::Conflict), a [reused id](Error::IdReused), bad input,
    /// a missing permission, [full](Error::TablesFull) tables, or no leader in time.
    pub fn commit(&self, transaction: &Transaction) -> Result<Committed, Error> {
        transaction.check()?;
        let now_unix_ns = self.0.cluster.system.unix_ns();
        transaction.with_events(now_unix_ns, |events| {
            // The check needs only the size of the sum's attribute.
            let placeholder = transaction.has_id().then_some(0);
            let check = |events: &[(Event<'_>, Timing<'_>)]| {
                check_events(events, &transaction.conditions, now_unix_ns)
            };
            let Checked { tables, sum } = with_sum(events, placeholder, "", check)?;
            let sum = placeholder.map(|_| transaction.input_sum.unwrap_or(sum));
            // An earlier transaction without a result may have no table in common with this one, but must not follow it.
            self.0.settle_all()?;
            self.0.write(&tables, |publisher| {
                publisher.publish_together(events, &transaction.conditions, sum)
            })?
        })
    }
}

impl fmt::Debug for Transactions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transactions")
    }
}
