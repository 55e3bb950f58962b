//! Events and their acknowledgements.
//!
//! These are plain values. The publisher keeps consecutive acknowledgements as one [`AckRange`], so that they need little memory.
//!
//! The log stores a key and an id as attributes. An [`Event`] only borrows its attributes, so it keeps these two in fields. Code that reads
//! only the attributes would lose them. So the client checks and encodes only a [`FlatEvent`], which [`Event::flatten`] makes.

use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::entry::{EventParts, ID_ATTRIBUTE, KEY_ATTRIBUTE};

use crate::error::Error;

/// An event with a key or an id needs no allocation up to this number of attributes, including those two.
const STACK_ATTRIBUTES_MAX: usize = 8;

/// An event to publish.
///
/// ```
/// use tercet::Event;
///
/// let event = Event::new("orders", "2 cups").key("alice").id("o17");
/// assert_eq!(event.topic, "orders");
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Event<'a> {
    /// 1 to 255 bytes without spaces, control characters and `*`.
    pub topic: &'a str,
    /// Up to 1 MiB.
    pub body: &'a [u8],
    /// Names and values: at most 64, at most 32 KiB in total. Names have 1 to 255 bytes and no control characters, and may
    /// repeat. The key and the id count as attributes.
    pub attributes: &'a [(&'a str, &'a [u8])],
    /// Stored as the attribute `key`, and replaces all attributes with that name. A shared consumer handles the events of one key in order.
    pub key: Option<&'a [u8]>,
    /// Stored as the attribute `tercet.id`, and replaces all attributes with that name.
    ///
    /// An id has 1 to 255 bytes. If a recent event of any producer has the same topic and id,
    /// this one is not stored. It is a [duplicate](Ack::is_duplicate) if it has the same body, priority and attributes, apart from
    /// `traceparent` and `tracestate`. Otherwise it gets [`IdReused`](crate::Error::IdReused). If the event has the attribute
    /// `tercet.input`, a duplicate must share only that.
    ///
    /// The outputs of consumers and services keep their ids, but the cluster doesn't deduplicate them.
    pub id: Option<&'a [u8]>,
    /// Passed on to subscribers; Tercet doesn't use it.
    pub priority: u8,
    /// Nanoseconds since 1970. `None`: now.
    pub timestamp_unix_ns: Option<u64>,
}

impl<'a> Event<'a> {
    /// An event without attributes. The body is text or bytes.
    #[must_use]
    pub fn new(topic: &'a str, body: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self {
            topic,
            body: body.as_ref(),
            attributes: &[],
            key: None,
            id: None,
            priority: 0,
            timestamp_unix_ns: None,
        }
    }

    /// Sets the [key](field@Self::key), which is text or bytes.
    #[must_use]
    pub fn key(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self { key: Some(key.as_ref()), ..self }
    }

    /// Sets the [id](field@Self::id), which is text or bytes. The cluster then recognizes a repetition of the event.
    #[must_use]
    pub fn id(self, id: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self { id: Some(id.as_ref()), ..self }
    }

    /// Sets [`attributes`](Self::attributes). The event keeps its [key](field@Self::key) and its [id](field@Self::id).
    #[must_use]
    pub const fn with_attributes(self, attributes: &'a [(&'a str, &'a [u8])]) -> Self {
        Self { attributes, ..self }
    }

    /// Sets [`priority`](Self::priority).
    #[must_use]
    pub const fn with_priority(self, priority: u8) -> Self {
        Self { priority, ..self }
    }

    /// Sets [`timestamp_unix_ns`](Self::timestamp_unix_ns).
    #[must_use]
    pub const fn with_timestamp_unix_ns(self, timestamp_unix_ns: u64) -> Self {
        Self { timestamp_unix_ns: Some(timestamp_unix_ns), ..self }
    }

    /// Passes the event to `take`, with the key and the id as its first attributes.
    #[doc(hidden)]
    #[inline]
    pub fn flatten<T>(&self, take: impl FnOnce(&FlatEvent<'_>) -> T) -> T {
        // The pattern names each field, so a new field doesn't compile until it is handled here.
        let Self { topic, body, attributes, key, id, priority, timestamp_unix_ns } = *self;
        let flat = FlatEvent { topic, body, attributes, priority, timestamp_unix_ns };
        if key.is_none() && id.is_none() {
            take(&flat)
        } else {
            self.merge_attributes(|merged| take(&flat.with_attributes(merged)))
        }
    }

    /// This function isn't inlined, so that a plain event doesn't pay for the array.
    #[inline(never)]
    fn merge_attributes<T>(&self, take: impl FnOnce(&[(&str, &[u8])]) -> T) -> T {
        let own = [self.key.map(|key| (KEY_ATTRIBUTE, key)), self.id.map(|id| (ID_ATTRIBUTE, id))];
        let own = own.into_iter().flatten();
        let is_replaced = |name: &str| own.clone().any(|(own_name, _)| own_name == name);
        let kept = self.attributes.iter().copied().filter(|(name, _)| !is_replaced(name));
        let merged = own.clone().chain(kept);

        let count = merged.clone().count();
        if count > STACK_ATTRIBUTES_MAX {
            return take(&Vec::from_iter(merged));
        }
        let mut on_stack: [(&str, &[u8]); STACK_ATTRIBUTES_MAX] = Default::default();
        for (place, attribute) in on_stack.iter_mut().zip(merged) {
            *place = attribute;
        }
        take(&on_stack[..count])
    }
}

/// An [`Event`] whose attributes include its key and its id.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct FlatEvent<'a> {
    pub topic: &'a str,
    pub body: &'a [u8],
    pub attributes: &'a [(&'a str, &'a [u8])],
    pub priority: u8,
    pub timestamp_unix_ns: Option<u64>,
}

impl<'a> FlatEvent<'a> {
    pub(crate) const fn with_attributes(self, attributes: &'a [(&'a str, &'a [u8])]) -> Self {
        Self { attributes, ..self }
    }

    /// `now_unix_ns` is called only for an event without a timestamp.
    #[inline]
    pub fn to_parts(self, sequence: Sequence, now_unix_ns: impl FnOnce() -> u64) -> EventParts<'a> {
        EventParts {
            sequence,
            timestamp_unix_ns: self.timestamp_unix_ns.unwrap_or_else(now_unix_ns),
            priority: self.priority,
            topic: self.topic,
            attributes: self.attributes,
            body: self.body,
        }
    }
}

/// The cluster has written an event durably.
///
/// ```no_run
/// # use tercet::{Cluster, Event};
/// # let mut publisher = Cluster::new("127.0.0.1:9001")?.publisher("billing")?;
/// let ack = publisher.publish(Event::new("invoices", b"paid"))?;
/// match ack.offset {
///     Some(offset) => println!("event {} is at offset {offset}", ack.sequence),
///     None => println!("event {} was written long ago", ack.sequence),
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ack {
    /// The event's number within its producer, from 1.
    pub sequence: u64,
    /// Its offset in the log; for a duplicate, that of the first event. `None` for a duplicate whose offset the cluster has forgotten, and for old
    /// events if you call [`poll`](crate::Publisher::poll) for the first time after hundreds of thousands.
    pub offset: Option<u64>,
    /// The same event was stored earlier under this sequence or this id. Events that the publisher itself sends again, after a
    /// lost connection, are no duplicates. Those old events without an offset don't show that their id was known.
    pub is_duplicate: bool,
}

/// The reply of a service to a call. The call is durable, and the service has applied it once.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Reply {
    /// Up to 1 MiB. Empty if the service has given no reply.
    pub body: Vec<u8>,
    /// The call's number within its producer, from 1.
    pub sequence: u64,
    /// The call's offset in the log; for a duplicate, that of the first call. `None`: the call was sent again, and the cluster has
    /// forgotten its offset.
    pub offset: Option<u64>,
    /// The service has applied the same call earlier, under this id or this sequence, and this is its reply from then. Calls that the
    /// caller itself sends again, after a lost connection, are no duplicates.
    pub is_duplicate: bool,
}

/// The cluster has stored a [transaction](crate::Transaction) durably.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Committed {
    /// The offset of the first write. The others follow it without a gap. For a duplicate, it is the offset of the event with its id.
    pub offset: u64,
    /// The same transaction was stored earlier under this id, so this call has stored nothing.
    pub is_duplicate: bool,
}

/// Acknowledgements of consecutive events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct AckRange {
    pub(super) first_sequence: Sequence,
    pub(super) count: u32,
    /// Zero: not known.
    pub(super) first_offset: Offset,
    pub(super) is_duplicate: bool,
}

impl AckRange {
    pub(super) const fn last_sequence(&self) -> Sequence {
        self.first_sequence.plus(self.count as u64 - 1)
    }

    pub(super) fn ack(&self, n: u32) -> Ack {
        let n = u64::from(n);
        let is_known = self.first_offset != Offset::ZERO;
        Ack {
            sequence: self.first_sequence.0 + n,
            offset: is_known.then_some(self.first_offset.0 + n),
            is_duplicate: self.is_duplicate,
        }
    }

    pub(super) fn take_first(&mut self) -> Ack {
        let ack = self.ack(0);
        self.first_sequence = self.first_sequence.next();
        if self.first_offset != Offset::ZERO {
            self.first_offset = self.first_offset.next();
        }
        self.count -= 1;
        ack
    }
}

/// An error that the program has not got yet.
pub(super) struct Refusal {
    pub(super) sequence: Sequence,
    pub(super) error: Error,
}
