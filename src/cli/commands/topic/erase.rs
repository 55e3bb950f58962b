//! `tercet topic erase`.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::Args;
use serde_json::json;

use crate::archive::Erased;
use crate::base::ids::Offset;
use crate::base::units::{days_text, size_text};
use crate::cli::args::connect::ClusterOptions;
use crate::cli::terminal::exit::{FAILED, Failure};
use crate::cli::terminal::output;
use crate::client::{ArchiveChange, ArchiveState};
use crate::entry::{Erasure, KEY_ATTRIBUTE, validate_topic};
use crate::{Cluster, Error, StartAt};

#[derive(Args)]
#[command(
    after_help = "The archive forgets the events at once, and the log when it is trimmed. Without --yes, the command changes nothing, \
and shows whether the last copy is gone.\nBackups, rows of tables, dead letters and waiting timers stay; see docs/RETENTION.md."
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

fn parse_base64(text: &str) -> Result<OsString, String> {
    data_encoding::BASE64.decode(text.as_bytes()).map(OsString::from_vec).map_err(|error| error.to_string())
}

pub fn run(cluster: &Cluster, options: &EraseOptions) -> Result<(), Failure> {
    let EraseOptions { topic, key, key_base64, offset, yes, .. } = options;
    validate_topic(topic)
        .map_err(|error| Failure::usage(format!("bad topic: {error}; name one topic, without '*'")))?;
    let key = key.as_ref().or(key_base64.as_ref()).map(|key| Erased::Key(key.as_bytes()));
    let erased = key.or(offset.map(|offset| Erased::Offset(Offset(offset)))).unwrap_or(Erased::All);
    let (hash, mut state) = (erased.hash(topic), cluster.archive_state()?);
    if !state.is_log_trimmed() {
        let text = "the log is never trimmed, so it would keep these events; first set log.retention_age or log.retention_bytes";
        return Err(Failure::new(FAILED, text));
    }
    let find = |state: &ArchiveState| state.rules.erasures.iter().find(|it| it.selector == hash.1).copied();
    let has_events = may_have_events(cluster, topic, erased, find(&state).map(|erasure| erasure.before))?;
    match (find(&state), has_events, yes) {
        (_, true, true) => {
            cluster.change_archive(ArchiveChange::erase(hash))?;
            state = cluster.archive_state()?;
        }
        (None, true, false) => {
            return Err(Failure::usage(format!(
                "this deletes events of '{topic}' for ever; to do that, add --yes"
            )));
        }
        (None, false, true) => {
            return Err(Failure::new(
                FAILED,
                format!("'{topic}' has no such event; check the topic, and its key or offset"),
            ));
        }
        _ => {}
    }
    let (erasure, has_later_events) = (find(&state), has_events && !yes);
    let holders = erasure.map(|erasure| find_holders(&state, &erasure)).unwrap_or_default();
    if options.cluster.json {
        return Ok(output::print_json(&json!({
            "before_offset": erasure.map(|erasure| erasure.before.0),
            "is_gone": holders.is_empty(),
            "nodes_with_copies": holders,
            "has_later_events": has_later_events,
        }))?);
    }
    let line = match erasure {
        None => format!("the cluster has no such event of '{topic}'"),
        Some(Erasure { before, .. }) if holders.is_empty() => format!(
            "the events before offset {before} are erased from all logs and archives. A backup or a table's row can still have a copy"
        ),
        Some(erasure) => {
            format!(
                "the events before offset {} are being erased. {}",
                erasure.before,
                explain_wait(&state, &erasure, &holders)
            )
        }
    };
    let later = if has_later_events { ". Later events stay; --yes would erase them too" } else { "" };
    Ok(output::print_stdout(format_args!("{line}{later}\n"))?)
}

/// Whether a reader can get a matching event, from this offset on or at all. That is assumed if it can't read all.
fn may_have_events(
    cluster: &Cluster,
    topic: &str,
    erased: Erased<'_>,
    first: Option<Offset>,
) -> Result<bool, Error> {
    let end = cluster.last_offset()?.unwrap_or(0) + 1;
    let search = || {
        let mut subscriber = cluster.subscribe(StartAt::Earliest, topic)?;
        let (first, end) = match erased {
            Erased::Offset(offset) => (first.max(Some(offset)), end.min(offset.0.saturating_add(1))),
            _ => (first, end),
        };
        if let Some(first) = first.filter(|first| first.0 > subscriber.position().offset) {
            subscriber = cluster.subscribe(StartAt::Offset(first.0), topic)?;
        }
        subscriber.end_before(end);
        while let Some(event) = subscriber.next(cluster.timeout)? {
            if !matches!(erased, Erased::Key(key) if event.attributes.get(KEY_ATTRIBUTE) != Some(key)) {
                return Ok(true);
            }
        }
        Ok(!subscriber.has_ended())
    };
    match search() {
        Err(Error::Trimmed { .. } | Error::ReadFailed { .. }) => Ok(true),
        found => found,
    }
}

/// The members that may have a copy.
fn find_holders(state: &ArchiveState, erasure: &Erasure) -> Vec<u16> {
    let members = state.members.iter();
    let holders =
        members.filter(|it| it.report.first_stored < erasure.before || it.report.clean_index < erasure.since);
    holders.map(|member| member.node.0).collect()
}

fn explain_wait(state: &ArchiveState, erasure: &Erasure, holders: &[u16]) -> String {
    let limits = [
        state
            .retention_age_ns
            .map(|age_ns| format!("within about {} of the erasure", days_text(age_ns.saturating_mul(3)))),
        state.retention_bytes.map(|bytes| format!("when it has grown by about {}", size_text(bytes))),
    ];
    let wait = if state.log_start < erasure.before {
        format!(
            "The log has them until it is trimmed: {}",
            Vec::from_iter(limits.into_iter().flatten()).join(", or ")
        )
    } else {
        format!("The nodes {holders:?} have not reported yet that their copies are gone")
    };
    format!("{wait}. Run this command without --yes to see whether the last copy is gone")
}
