//! Finds the start offset for a client that wants all stored events from a time on, and which of those events are missing.
//!
//! A *lost* span has events that no node had, and that an operator has given up. Their times are unknown. So the answer names a lost
//! span unless an event after that span is older than the requested time.
//!
//! The search writes no file. It needs `&mut Archive` to cache open files and to note damage.

use std::sync::Arc;

use tercet_core::base::ids::Offset;
use tercet_core::entry::{Span, Stored};
use tercet_core::protocol::archive::{ArchiveAnswer, StoredAnswer};

use crate::archive::{Archive, ArchiveError, FoundTime};
use crate::log::Disk;

/// The log begins at `log_start`, and has no event from before that time.
pub(super) fn find_stored_since<D: Disk>(
    archive: &mut Archive<D>,
    filter: &str,
    log_start: Offset,
    unix_ns: u64,
) -> Result<ArchiveAnswer, ArchiveError> {
    let rules = Arc::clone(archive.rules());
    let archived = Span::new(rules.keeps_any_from(filter).min(log_start), log_start);
    // All events before this offset are older than `unix_ns`, whether they are stored or not.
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
