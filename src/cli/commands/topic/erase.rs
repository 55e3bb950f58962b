//! `tercet topic erase` shows what an erasure removes, erases it, or reports whether its bytes are gone. `ops::erase` does the work.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use serde_json::json;
use tercet_client::{ArchiveState, Cluster, Error, Event};
use tercet_core::base::ids::Offset;
use tercet_core::base::text::shown;
use tercet_core::base::units::{counted, days_text, size_text, utc_text};
use tercet_core::entry::{ERASURES_TOPIC, Erasure, validate_topic};
use tercet_core::protocol::erased::Erased;
use tercet_ops::erase::{self, Found, Rows, TRIM_ADVICE, Target};

use super::shared::{list_names, to_time};
use crate::args::connect::ClusterOptions;
use crate::args::parse_base64;
use crate::terminal::exit::{BYTES_STAY, FAILED, Failure, UNAVAILABLE};
use crate::terminal::output;

/// A retry must not bring an erased event back. But a user who erases a faulty import expects that a second import stores it again.
const STAY_DUPLICATES: &str =
    "To publish erased events again, use new ids and new sequences; otherwise they can count as duplicates";

#[derive(Args)]
#[command(
    after_help = "After exit code 0, no reader gets the events, their dead letters, rows or timers. Their bytes go when the log is trimmed. Until then, readers get the deletes of rows, with their keys. On a log without retention, the exit code is 7.\n\
Without --yes, the command changes nothing. It shows the events, or whether their bytes are gone. See docs/RETENTION.md."
)]
#[command(group = clap::ArgGroup::new("events").required(true))]
pub struct EraseOptions {
    /// One topic
    topic: String,
    /// Erase its events with this key
    #[arg(long, group = "events", allow_hyphen_values = true)]
    key: Option<OsString>,
    /// The same for a key in Base64
    #[arg(long, group = "events", value_name = "KEY", value_parser = parse_base64)]
    key_base64: Option<OsString>,
    /// Erase its event at this offset
    #[arg(long, group = "events")]
    offset: Option<u64>,
    /// Erase all its events. Later ones stay
    #[arg(long, group = "events")]
    all: bool,
    /// Confirm that this deletes events for ever
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub cluster: ClusterOptions,
}

pub fn run(cluster: &Cluster, options: &EraseOptions) -> Result<(), Failure> {
    let EraseOptions { topic, key, key_base64, offset, yes, .. } = options;
    validate_topic(topic)
        .map_err(|error| Failure::usage(format!("bad topic: {error}; name one topic, without '*'")))?;
    let key = key.as_ref().or(key_base64.as_ref()).map(|key| Erased::Key(key.as_bytes()));
    let erased = key.or(offset.map(|offset| Erased::Offset(Offset(offset)))).unwrap_or(Erased::All);
    let target = Target { topic, erased };
    if !cluster.is_administrator()? {
        let line =
            "only an administrator sees all copies of an event, and may erase it; use such a certificate";
        return Err(Failure::new(FAILED, line));
    }

    let state = cluster.archive_state()?;
    let is_repeated = target.find_erasure(&state).is_some();
    let found = Found::search(cluster, target)?;
    if !yes {
        if !is_repeated && !found.is_empty() {
            let events = describe(&found, topic);
            return Err(Failure::usage(format!(
                "this deletes {events}, for ever; to do that, add --yes. {STAY_DUPLICATES}"
            )));
        }
        return report(cluster, options, target, &found);
    }

    let may_have_copies = erase::may_have_hidden_copies(&state);
    if !found.is_empty() {
        output::print_stderr(format_args!("erasing {}. {STAY_DUPLICATES}", describe(&found, topic)));
    }
    if is_repeated || may_have_copies || !found.is_empty() {
        erase::erase(cluster, target, found.linked.clone())?;
        follow_with_event(cluster, target)?;
    }
    if found.is_empty() && !is_repeated {
        return Err(explain_no_event(topic, may_have_copies));
    }
    check_hidden(cluster, target, &found)?;
    report(cluster, options, target, &found)?;
    state.is_log_trimmed().ok_or_else(|| {
        Failure::new(
            BYTES_STAY,
            format!(
                "the erasure is in force, but its bytes stay, because the log is never trimmed; {TRIM_ADVICE}"
            ),
        )
    })
}

fn explain_no_event(topic: &str, may_have_copies: bool) -> Failure {
    let mut line = format!("'{topic}' has no such event; check the topic, and its key or offset");
    if may_have_copies {
        line += ". If one was deleted or erased before, its last copies are being erased";
    }
    Failure::new(FAILED, line)
}

/// Fails unless no reader can get the data.
fn check_hidden(cluster: &Cluster, target: Target<'_>, found: &Found) -> Result<(), Failure> {
    let missing = erase::wait_for_members(cluster, target)?;
    let obstacle = if !missing.is_empty() {
        format!(
            "the nodes {missing:?} have not applied it, and can still serve the events; start them, or remove them"
        )
    } else if let Some(error) = found.unreadable.as_ref().filter(|_| target.needs_links()) {
        format!("the search for copies has failed ({error})")
    } else {
        return Ok(());
    };
    Err(Failure::new(
        UNAVAILABLE,
        format!("the erasure is in force, but {obstacle}. Then repeat this command"),
    ))
}

fn list_timer_names(rows: &Rows) -> impl ExactSizeIterator<Item = String> {
    rows.timers.iter().map(|timer| String::from_utf8_lossy(&timer.key).into_owned())
}

fn describe(found: &Found, topic: &str) -> String {
    let quote = |name: &str| format!("'{}'", shown(name));
    let mut text = format!("{} of '{topic}'", counted(found.events, "event", "events"));
    if let Some((first, last)) = found.written_unix_ns {
        text += &format!(", written from {} to {}", utc_text(to_time(first)), utc_text(to_time(last)));
    }
    let Rows { rows, timers } = &found.rows;
    let letters: usize = found.dead_letters.values().map(|offsets| offsets.len()).sum();
    let keys = list_names(rows.iter().map(|row| quote(&String::from_utf8_lossy(&row.key))));
    let names = list_names(list_timer_names(&found.rows).map(|name| quote(&name)));
    let letter_topics = list_names(found.dead_letters.keys().map(|topic| quote(topic)));
    let copies = [
        (rows.len() as u64, "current row", "current rows", format!(" ({keys})")),
        (timers.len() as u64, "waiting timer", "waiting timers", format!(" ({names})")),
        (found.timer_events, "event of timers", "events of timers", String::new()),
        (letters as u64, "dead letter", "dead letters", format!(" in {letter_topics}")),
    ];
    for (count, one, many, details) in copies.iter().filter(|(count, ..)| *count > 0) {
        text += &format!(", {}{details}", counted(*count, one, many));
    }
    if let Some(error) = &found.unreadable {
        text += &format!(", and any later ones, where the count has failed ({error})");
    }
    if !found.unread_by.is_empty() {
        text += &format!(
            ", also for consumers that have not read them ({})",
            list_names(found.unread_by.iter().map(|name| quote(name)))
        );
    }
    text
}

fn report(
    cluster: &Cluster,
    options: &EraseOptions,
    target: Target<'_>,
    found: &Found,
) -> Result<(), Failure> {
    let topic = &options.topic;
    let state = &cluster.archive_state()?;
    let erasure = target.find_erasure(state);
    let holders = erase::list_holders(state, erasure);
    let has_later_events = !options.yes && !found.is_empty();

    if options.cluster.json {
        let letters =
            found.dead_letters.iter().map(|(topic, offsets)| json!({ "topic": topic, "offsets": offsets }));
        return Ok(output::print_json(&json!({
            "before_offset": erasure.map(|erasure| erasure.before.0),
            "is_gone": holders.is_empty(),
            "nodes_with_copies": holders,
            "has_later_events": has_later_events,
            "events": found.events,
            "first_written_unix_ms": found.written_unix_ns.map(|(first, _)| first / 1_000_000),
            "last_written_unix_ms": found.written_unix_ns.map(|(_, last)| last / 1_000_000),
            "timer_rows": found.timer_events,
            "unread_by": found.unread_by,
            "waiting_timers": Vec::from_iter(list_timer_names(&found.rows)),
            "fired_offset": found.fired_at.map(|offset| offset.0),
            "dead_letters": Vec::from_iter(letters),
            "retried_offsets": found.retries,
            "has_table_row": !found.rows.rows.is_empty(),
        }))?);
    }

    let mut line = match erasure {
        None if holders.is_empty() => format!("the cluster has no such event of '{topic}'"),
        None => format!(
            "readers get no such event of '{topic}', but if one was deleted or erased, files of the nodes {holders:?} can still have \
             it. To make sure, add --yes"
        ),
        Some(Erasure { before, .. }) if holders.is_empty() => format!(
            "the matching events before offset {before} are erased from all logs and archives. A backup or a removed node can still have a \
             copy, and so can each program, service or cluster that has read them"
        ),
        Some(erasure) => {
            format!(
                "the matching events before offset {} are erased. {}",
                erasure.before,
                explain_wait(state, &erasure, &holders)
            )
        }
    };
    if has_later_events {
        line += &format!(". --yes would also erase {}", describe(found, topic));
    }
    Ok(output::print_stdout(format_args!("{line}\n"))?)
}

fn explain_wait(state: &ArchiveState, erasure: &Erasure, holders: &[u16]) -> String {
    if !state.is_log_trimmed() {
        return format!("Their bytes stay, because the log is never trimmed; {TRIM_ADVICE}");
    }
    let limits = [
        state
            .retention_age_ns
            .map(|age_ns| format!("within about {} of the erasure", days_text(age_ns.saturating_mul(3)))),
        state.retention_bytes.map(|bytes| format!("when it has grown by about {}", size_text(bytes))),
    ];
    let wait = if state.log_start < erasure.before {
        format!(
            "Their bytes stay in the log until it is trimmed: {}. A node or a consumer that is behind can delay that, within the slack of the \
             retention",
            Vec::from_iter(limits.into_iter().flatten()).join(", or ")
        )
    } else {
        format!("The nodes {holders:?} have not reported yet that the bytes are gone")
    };
    format!("{wait}. Run this command without --yes to see whether they are gone")
}

/// A service's snapshots can have erased replies, and retention deletes a snapshot only together with a later event. In a quiet cluster,
/// the erasure would thus never be complete.
fn follow_with_event(cluster: &Cluster, target: Target<'_>) -> Result<(), Error> {
    if cluster.leader_status()?.metrics.service_saved_at > 0
        && let Some(erasure) = target.find_erasure(&cluster.archive_state()?)
        && cluster.last_offset()? < Some(erasure.before.0)
    {
        cluster.anonymous_publisher()?.publish(Event::new(ERASURES_TOPIC, ""))?;
    }
    Ok(())
}
