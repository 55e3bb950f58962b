//! Encodes and decodes events outside their entries, because the archive keeps only some events of an entry.
//!
//! A *run* has up to 64 consecutive events of one entry and one producer, which share a header. The message `events` has the same format.

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::limits::BATCH_EVENTS_MAX;
use tercet_core::entry::{EntryError, EntryView, EventView, TopicRow, checked_events};
use tercet_core::protocol::client::EventRun;

/// An event with all that a reader gets of its entry.
#[derive(Clone, Copy, Debug)]
pub struct Archived<'a> {
    pub index: LogIndex,
    pub written_unix_ns: u64,
    pub offset: Offset,
    pub producer: &'a str,
    pub event: EventView<'a>,
}

impl Archived<'_> {
    pub(super) const fn to_row(self) -> TopicRow {
        let Self { offset, written_unix_ns, .. } = self;
        TopicRow {
            events: 1,
            first_offset: offset,
            last_offset: offset,
            last_written_unix_ns: written_unix_ns,
        }
    }
}

/// Passes the events of a checked entry to `take`, if `is_wanted` holds.
pub fn visit_entry<'a>(
    entry: &EntryView<'a>,
    mut is_wanted: impl FnMut(Offset, &EventView<'_>) -> bool,
    mut take: impl FnMut(Archived<'a>),
) {
    let Ok(events) = entry.events() else { return };
    let index = entry.header().index;
    let written_unix_ns = entry.header().timestamp_unix_ns;
    for (offset, event) in events.iter().filter(|(offset, event)| is_wanted(*offset, event)) {
        let producer = events.producers().get(event.producer_slot).map_or("", |producer| producer.name);
        take(Archived { index, written_unix_ns, offset, producer, event });
    }
}

/// Passes the events of encoded runs to `take`.
///
/// # Errors
/// A run is damaged.
pub fn visit_runs<'a>(mut runs: &'a [u8], mut take: impl FnMut(Archived<'a>)) -> Result<(), EntryError> {
    while !runs.is_empty() {
        let (EventRun { index, written_unix_ns, first_offset, producer, events }, bytes) =
            EventRun::parse(runs)?;
        for (number, event) in (0..).zip(checked_events(events)) {
            take(Archived { index, written_unix_ns, offset: first_offset.plus(number), producer, event });
        }
        runs = &runs[bytes..];
    }
    Ok(())
}

/// The run that the next event may continue.
#[derive(Clone, Copy)]
struct OpenRun {
    index: LogIndex,
    first_offset: Offset,
    next_offset: Offset,
    /// Where its events begin in the bytes.
    events_at: usize,
}

#[derive(Default)]
pub struct RunWriter {
    bytes: Vec<u8>,
    last: Option<OpenRun>,
    producer: String,
}

impl RunWriter {
    pub const fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn push(&mut self, Archived { index, written_unix_ns, offset, producer, event }: Archived<'_>) {
        let is_continued = |last: &OpenRun| {
            let has_space = offset < last.first_offset.plus(BATCH_EVENTS_MAX as u64);
            last.index == index && last.next_offset == offset && self.producer == producer && has_space
        };
        let open = self.last.filter(is_continued).unwrap_or_else(|| {
            let run = EventRun { index, written_unix_ns, first_offset: offset, producer, events: &[] };
            run.encode(&mut self.bytes);
            producer.clone_into(&mut self.producer);
            OpenRun { index, first_offset: offset, next_offset: offset, events_at: self.bytes.len() }
        });
        let at = open.events_at;
        self.bytes.extend_from_slice(event.encoded);
        // The length of the events is the last field before them.
        let length = (self.bytes.len() - at) as u32;
        self.bytes[at - 4..at].copy_from_slice(&length.to_le_bytes());
        self.last = Some(OpenRun { next_offset: offset.next(), ..open });
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Removes all runs, and keeps the allocated memory.
    pub(super) fn clear(&mut self) {
        self.last = None;
        self.bytes.clear();
    }

    pub fn take(&mut self) -> Vec<u8> {
        self.last = None;
        std::mem::take(&mut self.bytes)
    }
}
