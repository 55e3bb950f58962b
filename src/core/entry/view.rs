//! A decoded entry that borrows its bytes.
//!
//! `parse` verifies the checksums without a copy. The body is decoded only on request, by the method for its kind.

use std::sync::Arc;

use super::advance::PositionsView;
use super::archive::Span;
use super::configuration::Configuration;
use super::error::EntryError;
use super::events::{EventsView, Summary};
use super::header::{EntryHeader, EntryKind, check_trailer};
use super::open_producer::{OpenProducer, decode_deleted};
use super::service_state::{Comparison, StatePart};
use super::trim::LogStart;
use crate::base::checksum::crc32;
use crate::base::ids::ProducerId;

/// An undamaged entry in borrowed bytes.
///
/// Checksums, sizes, padding and trailer were checked. The contents are checked by the methods that decode them, such
/// as [`EntryView::events`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct EntryView<'a> {
    header: EntryHeader,
    bytes: &'a [u8],
    /// The contents are known to be valid, so [`EntryView::events`] skips its checks.
    pub(super) is_checked: bool,
    /// Known facts about the events. Only the view of an owned `Entry` has any.
    summary: Summary,
}

impl<'a> EntryView<'a> {
    /// Decodes the entry at the start of `bytes`. Returns it and its size.
    pub fn parse(bytes: &'a [u8]) -> Result<(Self, usize), EntryError> {
        let header = EntryHeader::decode(bytes)?;
        Self::parse_with_header(header, bytes)
    }

    /// Like [`EntryView::parse`], with the header already decoded.
    pub(super) fn parse_with_header(
        header: EntryHeader,
        bytes: &'a [u8],
    ) -> Result<(Self, usize), EntryError> {
        let total = header.total_bytes as usize;
        let Some(bytes) = bytes.get(..total) else {
            return Err(EntryError::Truncated { needed: total, left: bytes.len() });
        };
        let body_end = header.end_of_body();
        let covered = &bytes[EntryHeader::BYTES..body_end];
        let computed = crc32(covered);
        if computed != header.body_crc {
            return Err(EntryError::BodyCrc { stored: header.body_crc, computed });
        }
        if covered[header.body_bytes as usize..].iter().any(|&byte| byte != 0) {
            return Err(EntryError::Malformed("padding is not zero"));
        }
        check_trailer(&header, &bytes[body_end..])?;
        Ok((Self { header, bytes, is_checked: false, summary: Summary::default() }, total))
    }

    pub(super) const fn assume_checked(header: EntryHeader, bytes: &'a [u8], summary: Summary) -> Self {
        Self { header, bytes, is_checked: true, summary }
    }

    pub const fn header(&self) -> &EntryHeader {
        &self.header
    }

    /// The body without its padding.
    pub fn body(&self) -> &'a [u8] {
        &self.bytes[EntryHeader::BYTES..EntryHeader::BYTES + self.header.body_bytes as usize]
    }

    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    pub const fn chain(&self) -> u64 {
        self.header.chain()
    }

    /// Decodes and checks the batch in an entry of kind [`EntryKind::Events`].
    pub fn events(&self) -> Result<EventsView<'a>, EntryError> {
        self.expect(EntryKind::Events)?;
        let base_offset = self.header.base_offset;
        let event_count = self.header.event_count;
        if self.is_checked
            && let Some(events) =
                EventsView::assume_checked(base_offset, event_count, self.body(), self.summary)
        {
            return Ok(events);
        }
        EventsView::parse(base_offset, event_count, self.body())
    }

    /// False if it is known that no event has a key.
    pub fn may_have_keys(&self) -> bool {
        self.header.kind == EntryKind::Events && !self.summary.has_no_keys
    }

    /// Decodes the configuration in an entry of kind [`EntryKind::Configuration`]. Of the erasures, it may have only the newest ones.
    pub fn configuration(&self) -> Result<Configuration, EntryError> {
        self.expect(EntryKind::Configuration)?;
        let configuration = Configuration::decode_body(self.header.version, self.body())
            .map_err(|error| error.as_malformed("a configuration ends early"))?;
        let in_header = Span::new(self.header.base_offset, self.header.next_offset());
        let jump = configuration.history.jump_at(self.header.index);
        let agrees = jump.map_or(in_header.is_empty(), |jump| jump.span() == in_header);
        agrees
            .then_some(configuration)
            .ok_or(EntryError::Malformed("a configuration has another jump than its header"))
    }

    /// The configuration with all erasures. `previous` is the whole configuration before this entry, if the log has one.
    pub fn configuration_after(&self, previous: Option<&Configuration>) -> Result<Configuration, EntryError> {
        let mut configuration = self.configuration()?;
        let previous = previous.map(|previous| Arc::clone(&previous.archive)).unwrap_or_default();
        Arc::make_mut(&mut configuration.archive).inherit(&previous)?;
        Ok(configuration)
    }

    /// Decodes the contents of an entry of kind [`EntryKind::OpenProducer`].
    pub fn open_producer(&self) -> Result<OpenProducer<'a>, EntryError> {
        self.expect(EntryKind::OpenProducer)?;
        OpenProducer::decode_body(self.body()).map_err(|error| error.as_malformed("open_producer ends early"))
    }

    /// The id in an entry of kind [`EntryKind::DeleteProducer`].
    pub fn deleted_producer(&self) -> Result<ProducerId, EntryError> {
        self.expect(EntryKind::DeleteProducer)?;
        decode_deleted(self.body()).map_err(|error| error.as_malformed("delete_producer ends early"))
    }

    /// The positions in an entry of kind [`EntryKind::Advance`].
    pub fn positions(&self) -> Result<PositionsView<'a>, EntryError> {
        self.expect(EntryKind::Advance)?;
        PositionsView::parse(self.header.version, self.body())
    }

    /// The new log start in an entry of kind [`EntryKind::Trim`].
    pub fn trim(&self) -> Result<LogStart, EntryError> {
        self.expect(EntryKind::Trim)?;
        let log_start =
            LogStart::decode_body(self.body()).map_err(|error| error.as_malformed("trim ends early"))?;
        if log_start.fits(self.header.index, self.header.base_offset) {
            Ok(log_start)
        } else {
            Err(EntryError::Malformed("trim goes beyond its own entry"))
        }
    }

    /// The part in an entry of kind [`EntryKind::ServiceState`], and its bytes.
    pub fn state_part(&self) -> Result<(StatePart, &'a [u8]), EntryError> {
        self.expect(EntryKind::ServiceState)?;
        let (part, bytes) = StatePart::decode_body(self.body())
            .map_err(|error| error.as_malformed("service_state ends early"))?;
        let fits = part.fits(self.header.index, self.header.base_offset);
        fits.then_some((part, bytes)).ok_or(EntryError::Malformed("a state goes beyond its own entry"))
    }

    /// The contents of an entry of kind [`EntryKind::Compare`].
    pub fn comparison(&self) -> Result<Comparison, EntryError> {
        self.expect(EntryKind::Compare)?;
        Comparison::decode_body(self.body()).map_err(|error| error.as_malformed("compare ends early"))
    }

    /// Checks the contents of an entry of any kind.
    pub fn check_contents(&self) -> Result<(), EntryError> {
        match self.header.kind {
            EntryKind::Noop | EntryKind::BeginTables | EntryKind::Tick => Ok(()),
            EntryKind::Events => self.events().map(|_| ()),
            EntryKind::Configuration => self.configuration().map(|_| ()),
            EntryKind::OpenProducer => self.open_producer().map(|_| ()),
            EntryKind::Trim => self.trim().map(|_| ()),
            EntryKind::ServiceState => self.state_part().map(|_| ()),
            EntryKind::Compare => self.comparison().map(|_| ()),
            EntryKind::Advance => self.positions().map(|_| ()),
            EntryKind::DeleteProducer => self.deleted_producer().map(|_| ()),
        }
    }

    /// Runs [`EntryView::check_contents`], and returns a view whose events are not checked again.
    pub fn checked(self) -> Result<Self, EntryError> {
        self.check_contents().map(|()| Self { is_checked: true, ..self })
    }

    fn expect(&self, kind: EntryKind) -> Result<(), EntryError> {
        if self.header.kind == kind { Ok(()) } else { Err(EntryError::WrongKind) }
    }
}

impl std::fmt::Debug for EntryView<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EntryView").field("header", &self.header).finish_non_exhaustive()
    }
}
