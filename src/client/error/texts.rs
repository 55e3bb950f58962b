//! The parts of error messages that depend on their values.

use tercet_core::base::document::Document;
use tercet_core::base::ids::Offset;
use tercet_core::base::text::shown;
use tercet_core::base::units::counted;
use tercet_core::entry::{Span, explain_loss};

use super::Error;

#[doc(hidden)]
pub fn describe_reused_id(id: &[u8], offset: Option<u64>) -> String {
    let place = offset.map_or_else(String::new, |offset| format!(", at offset {offset}"));
    format!("id '{}' belongs to another event{place}", shown(id))
}

#[doc(hidden)]
pub fn describe_reused_sequences(first: u64, last: u64, obstacle: Option<&str>) -> String {
    let sequences =
        if first == last { format!("sequence {first}") } else { format!("the sequences {first} to {last}") };
    match obstacle {
        None if first == last => format!("the producer has used {sequences} for another event"),
        None => format!("the producer has used some of {sequences} for other events"),
        Some(obstacle) => {
            format!("the producer has used {sequences}, and the stored events can't be compared ({obstacle})")
        }
    }
}

pub(super) fn describe_loss(offset: u64, skipped: Option<&std::ops::Range<u64>>) -> String {
    match skipped {
        Some(skipped) => explain_loss(Offset(offset), Span::new(Offset(skipped.start), Offset(skipped.end))),
        None => format!(
            "the cluster has lost events that this reader had passed (it was at offset {offset}); open it again, as in {}",
            Document("playbooks/power-failed-in-a-memory-cluster.md")
        ),
    }
}

/// The middle of the message. Without topic lists, another node may know more.
pub(super) fn describe_deleted(events: u64, filter: &str, matching: Option<u64>) -> String {
    let all = counted(events, "event was", "events were");
    match matching {
        _ if matches!(filter, "" | "*") => {
            format!("{} deleted unread;", counted(matching.unwrap_or(events), "event was", "events were"))
        }
        Some(1) => format!("1 event of '{filter}' was deleted unread;"),
        Some(events) => format!("up to {events} events of '{filter}' were deleted unread;"),
        None => {
            format!("{all} deleted unread, perhaps some of '{filter}'; use the addresses of all nodes, or")
        }
    }
}

pub(super) fn events(count: usize) -> String {
    counted(count as u64, "event", "events")
}

/// The part of a table's call that can be too large.
pub const ROW_VALUE: &str = "the value";

pub const TRANSACTION: &str = "the transaction";

pub(super) fn advise_to_split(what: &str) -> &'static str {
    match what {
        ROW_VALUE => "split it into several rows",
        TRANSACTION => "use fewer or smaller writes",
        _ => "split the event",
    }
}

pub(super) fn explain_unknown_consumer(name: &str, is_deleted: bool) -> String {
    if is_deleted {
        format!("consumer '{name}' was deleted; open it again to begin a new one")
    } else {
        format!(
            "no consumer is called '{}'; `tercet consumer list` shows all that this client may use",
            shown(name)
        )
    }
}

pub(super) fn explain_not_acknowledged(sequence: u64, reason: &Error) -> String {
    if matches!(reason, Error::Interrupted | Error::System { .. }) || reason.is_temporary() {
        format!(
            "event {sequence} is not acknowledged, and can be lost if this process ends now; don't publish it again, but call \
             `flush` until it succeeds: {reason}"
        )
    } else {
        format!("event {sequence} is not acknowledged, and may be written or not: {reason}")
    }
}

pub(super) fn describe_place(offset: Option<u64>) -> String {
    offset.map(|offset| format!(" at offset {offset}")).unwrap_or_default()
}
