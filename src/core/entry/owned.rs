//! An entry that owns its bytes.
//!
//! The same entry goes to the disk, to peers and to subscribers. So its contents are checked once, and all users share one
//! buffer.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use super::configuration::Configuration;
use super::error::EntryError;
use super::event::{EventView, next_checked};
use super::events::{EventsView, RowPlace, Summary};
use super::header::EntryHeader;
use super::open_producer::OpenProducer;
use super::view::EntryView;
use crate::base::ids::{EntryId, LogIndex, Offset, Term};
use crate::base::prefetch::{prefetch, prefetch_shared};

/// Enough for the topic and the key of most rows.
const ROW_PREFETCH_BYTES: u32 = 128;

/// An immutable encoded entry with valid contents. Cloning it only increments a reference count.
#[derive(Clone)]
pub struct Entry {
    inner: Arc<Inner>,
}

struct Inner {
    header: EntryHeader,
    bytes: Vec<u8>,
    /// Facts about the events, computed once so that later users need not read each event.
    summary: Summary,
    rows: Vec<RowPlace>,
    chain: u64,
}

impl AsRef<[u8]> for Entry {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

impl Entry {
    /// Decodes exactly one entry, checks its contents and copies its bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, EntryError> {
        let (view, consumed) = EntryView::parse(bytes)?;
        if consumed != bytes.len() {
            return Err(EntryError::TrailingBytes(bytes.len() - consumed));
        }
        Ok(Self::copy_of(&view.checked()?))
    }

    /// # Panics
    /// If the view is not [checked](EntryView::checked).
    pub fn copy_of(view: &EntryView<'_>) -> Self {
        assert!(view.is_checked, "an entry has valid contents");
        Self::assume_checked(*view.header(), view.bytes().to_vec())
    }

    /// Decodes entries that follow each other without a gap.
    pub fn decode_all(mut bytes: &[u8]) -> Result<Vec<Self>, EntryError> {
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            let (view, consumed) = EntryView::parse(bytes)?;
            entries.push(Self::decode(view.bytes())?);
            bytes = &bytes[consumed..];
        }
        Ok(entries)
    }

    pub(super) fn assume_checked(header: EntryHeader, bytes: Vec<u8>) -> Self {
        assert!(bytes.len() == header.total_bytes as usize, "the header must have the entry's size");
        let events = EntryView::assume_checked(header, &bytes, Summary::default()).events();
        // The contents are valid, so an error only means that this kind of entry has no events.
        let mut rows = Vec::new();
        let summary = events.map(|events| events.summarize(&mut rows)).unwrap_or_default();
        Self { inner: Arc::new(Inner { chain: header.chain(), header, bytes, summary, rows }) }
    }

    pub fn header(&self) -> &EntryHeader {
        &self.inner.header
    }

    pub fn id(&self) -> EntryId {
        self.inner.header.id()
    }

    pub fn index(&self) -> LogIndex {
        self.inner.header.index
    }

    pub fn term(&self) -> Term {
        self.inner.header.term
    }

    /// The complete encoded entry.
    pub fn bytes(&self) -> &[u8] {
        &self.inner.bytes
    }

    pub fn len_bytes(&self) -> usize {
        self.inner.bytes.len()
    }

    pub fn chain(&self) -> u64 {
        self.inner.chain
    }

    /// The size of the events that put or delete rows.
    pub fn row_bytes(&self) -> u32 {
        self.inner.rows.iter().map(|row| row.bytes).sum()
    }

    /// The events that put or delete rows. This reads no other event.
    pub fn rows(&self) -> impl Iterator<Item = (Offset, EventView<'_>)> + Clone {
        let events = self.events().map_or(&[][..], |events| events.encoded());
        let base_offset = self.header().base_offset;
        self.inner.rows.iter().map(move |&RowPlace { number, at, .. }| {
            let (event, _) = next_checked(&events[at as usize..]).expect("a row is a whole event");
            (base_offset.plus(number.into()), event)
        })
    }

    /// Starts to load the beginning of each row. It has usually left the CPU cache when the tables apply it.
    pub fn prefetch_rows(&self) {
        let events = self.events().map_or(&[][..], |events| events.encoded());
        for row in &self.inner.rows {
            prefetch(&events[row.at as usize..][..row.bytes.min(ROW_PREFETCH_BYTES) as usize]);
        }
    }

    /// Call this after the oldest entry of a queue was dropped. The next ones are in no CPU cache, and new entries will get their memory.
    pub fn prefetch_oldest(entries: &VecDeque<Self>) {
        // The address of an entry's bytes is known only after an earlier call has loaded that entry.
        if let (Some(near), Some(far)) = (entries.get(1), entries.get(3)) {
            prefetch_shared(&far.inner);
            prefetch(near.bytes());
        }
    }

    /// A borrowed view, without checking again.
    pub fn view(&self) -> EntryView<'_> {
        EntryView::assume_checked(self.inner.header, &self.inner.bytes, self.inner.summary)
    }

    /// The events; see [`EntryView::events`].
    pub fn events(&self) -> Result<EventsView<'_>, EntryError> {
        self.view().events()
    }

    /// The configuration; see [`EntryView::configuration`].
    pub fn configuration(&self) -> Result<Configuration, EntryError> {
        self.view().configuration()
    }

    /// The opened producer; see [`EntryView::open_producer`].
    pub fn open_producer(&self) -> Result<OpenProducer<'_>, EntryError> {
        self.view().open_producer()
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner) || self.inner.bytes == other.inner.bytes
    }
}

impl Eq for Entry {}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = self.header();
        write!(
            f,
            "Entry({:?} {:?}, {} events, {} bytes)",
            header.id(),
            header.kind,
            header.event_count,
            self.len_bytes()
        )
    }
}
