//! The position and the filter of a subscriber. They decide which entries and events it gets next.
//!
//! Matching changes nothing. The caller moves the position with [`Cursor::advance_to`].

use tercet_core::base::ids::Offset;
use tercet_core::entry::TopicFilter;
use tercet_core::entry::{
    AttributeFilter, EntryError, EntryHeader, EntryKind, EntryView, EventView, Events, KEY_ATTRIBUTE,
};

/// The next offset and the topic filter of a subscriber. Delivery and the reader use it to skip entries without matching events.
/// Delivery also selects single events with it, for clients that don't get whole entries.
///
/// The caller must pass only committed entries, in log order.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Cursor {
    next_offset: Offset,
    filter: TopicFilter,
    /// The attribute `key` of a matching event begins with this prefix. Empty: the key doesn't matter.
    key_prefix: Box<[u8]>,
    attribute: Option<AttributeFilter>,
}

impl Cursor {
    /// Creates a cursor that starts at `next_offset`. Offset 0 means 1, the first offset.
    pub fn new(next_offset: Offset, filter: TopicFilter) -> Self {
        Self { next_offset: next_offset.max(Offset(1)), filter, key_prefix: Box::default(), attribute: None }
    }

    #[must_use]
    pub fn with_key_prefix(self, prefix: &[u8]) -> Self {
        Self { key_prefix: prefix.into(), ..self }
    }

    #[must_use]
    pub fn with_attribute(self, attribute: Option<AttributeFilter>) -> Self {
        Self { attribute, ..self }
    }

    pub const fn next_offset(&self) -> Offset {
        self.next_offset
    }

    pub const fn filter(&self) -> &TopicFilter {
        &self.filter
    }

    pub const fn attribute(&self) -> Option<&AttributeFilter> {
        self.attribute.as_ref()
    }

    /// True if the entry contains no events, or only events before the cursor.
    pub fn can_skip(&self, header: &EntryHeader) -> bool {
        header.kind != EntryKind::Events || header.next_offset() <= self.next_offset
    }

    /// False if the entry has no matching event. For all topics, no event is checked, because nearly each one matches.
    pub fn wants(&self, entry: &EntryView<'_>) -> Result<bool, EntryError> {
        if self.can_skip(entry.header()) {
            return Ok(false);
        }
        if self.filter == TopicFilter::All && self.key_prefix.is_empty() && self.attribute.is_none() {
            return Ok(true);
        }
        Ok(self.matches(entry)?.next().is_some())
    }

    /// The matching events of the entry with their offsets, in order.
    pub fn matches<'c, 'e>(&'c self, entry: &EntryView<'e>) -> Result<Matches<'c, 'e>, EntryError> {
        let events = if self.can_skip(entry.header()) { None } else { Some(entry.events()?.iter()) };
        Ok(Matches { cursor: self, events })
    }

    /// Moves the cursor behind events that were delivered or skipped. It never moves back.
    pub fn advance_to(&mut self, offset: Offset) {
        self.next_offset = self.next_offset.max(offset);
    }
}

/// An iterator over the matching events of an entry.
#[derive(Clone, Debug)]
pub struct Matches<'c, 'e> {
    cursor: &'c Cursor,
    events: Option<Events<'e>>,
}

impl<'e> Iterator for Matches<'_, 'e> {
    type Item = (Offset, EventView<'e>);

    fn next(&mut self) -> Option<Self::Item> {
        let Self { cursor, events } = self;
        let wanted = |(offset, event): &(Offset, EventView<'_>)| {
            let prefix = &cursor.key_prefix;
            let has_key = || event.attributes.get(KEY_ATTRIBUTE).is_some_and(|key| key.starts_with(prefix));
            *offset >= cursor.next_offset
                && cursor.filter.selects(event.topic)
                && (prefix.is_empty() || has_key())
                && cursor.attribute.as_ref().is_none_or(|filter| filter.selects(event.attributes))
        };
        events.as_mut()?.find(wanted)
    }
}
