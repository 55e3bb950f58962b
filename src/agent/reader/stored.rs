//! Finds where a reader starts who wants all stored events from a time on.
//!
//! A span that was given up has no times any more. It counts as a part of the time window unless an event after it is older than the
//! window.

use std::sync::Arc;

use crate::archive::{Archive, ArchiveError, FoundTime};
use crate::base::ids::Offset;
use crate::entry::{Span, Stored};
use crate::log::Disk;
use crate::protocol::archive::{ArchiveAnswer, StoredAnswer};

/// The log begins at `log_start`, and has no event from before that time.
pub(super) fn find_stored_since<D: Disk>(
    archive: &mut Archive<D>,
    filter: &str,
    log_start: Offset,
    unix_ns: u64,
) -> Result<ArchiveAnswer, ArchiveError> {
    let rules = Arc::clone(archive.rules());
    let archived = Span::new(rules.keeps_any_from(filter).min(log_start), log_start);
    // No event before this offset belongs to the window, whether it is stored or not.
    let mut older_before = Offset(1);
    let mut first = archived.first;
    for intact in archived.without(rules.lost.iter().copied()) {
        let FoundTime { offset: found, has_earlier } = archive.find_time(intact, unix_ns)?;
        first = found;
        if has_earlier {
            older_before = found;
        }
        if found < intact.next {
            break;
        }
    }
    let lost = rules.find_stored(filter, older_before, log_start).lost;
    let stored = Stored { lost, ..rules.find_stored(filter, first, log_start) };
    let answer = StoredAnswer {
        intact_from: rules.find_start(filter, stored.first).min(log_start),
        has_deleted: older_before < rules.keeps_filter_from(filter).min(log_start),
        can_pass: true,
        stored,
    };
    Ok(ArchiveAnswer::Stored { answer })
}
