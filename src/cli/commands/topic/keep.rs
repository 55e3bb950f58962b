//! `tercet topic keep`.

use std::time::Duration;

use clap::Args;

use crate::Cluster;
use crate::base::units::show_bytes;
use crate::base::units::{counted, days_text};
use crate::cli::args::connect::ClusterOptions;
use crate::cli::args::parse_delay;
use crate::cli::health::archive::{ArchiveList, count_missing};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::output;
use crate::client::{ArchiveChange, ArchiveState};
use crate::entry::{DEAD_LETTERS_PATTERN, FOREVER_NS, NEVER, is_keep_pattern};

#[derive(Args)]
#[command(
    after_help = "Without a pattern, this shows the rules. EVENTS and SIZE count the events before the log's start, without \
compression.\nOf the rules that match a topic, the longest applies. A new rule includes the events that the log still has."
)]
pub struct KeepOptions {
    /// A topic, a prefix that ends in *, or *.dead-letter. Put it in quotes, such as 'orders.*'
    #[arg(requires = "age")]
    pattern: Option<String>,
    /// Keep its events for this long, such as 2600d
    #[arg(long = "for", value_name = "DURATION", group = "age", requires = "pattern", allow_hyphen_values = true, value_parser = parse_age)]
    duration: Option<Duration>,
    /// Never delete its events
    #[arg(long, group = "age", requires = "pattern")]
    forever: bool,
    /// Remove the rule
    #[arg(long, group = "age", requires = "pattern")]
    stop: bool,
    /// Confirm that a shorter rule, or --stop, deletes events for ever
    #[arg(long)]
    yes: bool,
    /// DANGER: gives up the archived events that no node has. Use only as docs/playbooks/archive-has-gaps.md says
    #[arg(long, conflicts_with_all = ["pattern", "age"])]
    accept_loss: bool,
    #[command(flatten)]
    pub cluster: ClusterOptions,
}

fn parse_age(text: &str) -> Result<Duration, String> {
    let age = parse_delay(text).map_err(|advice| advice.replace("check its unit", "use --forever"))?;
    if age < Duration::from_secs(1) { Err("use at least 1s, or --stop".to_owned()) } else { Ok(age) }
}

pub fn describe_age(age_ns: u64) -> String {
    if age_ns == FOREVER_NS { "ever".to_owned() } else { days_text(age_ns) }
}

pub fn run(cluster: &Cluster, options: &KeepOptions) -> Result<(), Failure> {
    if options.accept_loss {
        cluster.change_archive(ArchiveChange::AcceptLoss {})?;
    }
    let Some(pattern) = &options.pattern else { return list(cluster, options.cluster.json) };
    if !is_keep_pattern(pattern) {
        return Err(Failure::usage(format!(
            "bad pattern '{}': use a topic, a prefix that ends in '*', or '{DEAD_LETTERS_PATTERN}'",
            pattern.escape_debug()
        )));
    }
    let age_ns =
        options.duration.map_or(if options.forever { FOREVER_NS } else { 0 }, |age| age.as_nanos() as u64);
    let old = cluster.archive_state()?.rules.rules.into_iter().find(|rule| rule.pattern == *pattern);
    if options.stop && old.is_none() {
        return Err(Failure::usage(format!(
            "no rule has the pattern '{pattern}'; `tercet topic keep` shows all"
        )));
    }
    cluster.change_archive(ArchiveChange::Keep { pattern, age_ns, may_delete: options.yes })?;
    let state = cluster.archive_state()?;
    let kept_from = state.rules.keeps_filter_from(pattern);
    let loss =
        old.filter(|old| kept_from != NEVER && old.keeping.first_offset < kept_from).filter(|_| options.stop);
    let loss = loss.map(|_| {
        format!("the events before offset {kept_from} are deleted, because the wider rule begins there")
    });
    loss.or_else(|| find_warning(&state, pattern, age_ns))
        .into_iter()
        .for_each(|it| output::print_stderr(format_args!("warning: {it}")));
    let first_offset = state
        .rules
        .rules
        .iter()
        .find(|rule| rule.pattern == *pattern)
        .map(|rule| rule.keeping.first_offset.0);
    Ok(match first_offset {
        _ if options.cluster.json => {
            output::print_json(&serde_json::json!({ "pattern": pattern, "first_offset": first_offset }))
        }
        Some(first) => output::print_stdout(format_args!(
            "'{pattern}' is kept for {}, from offset {first} on\n",
            describe_age(age_ns)
        )),
        None => output::print_stdout(format_args!("the rule for '{pattern}' is removed\n")),
    }?)
}

/// Why events stay longer than this rule says.
fn find_warning(state: &ArchiveState, pattern: &str, age_ns: u64) -> Option<String> {
    let longest =
        state.rules.rules.iter().filter(|rule| rule.covers(pattern)).max_by_key(|rule| rule.keeping.age_ns);
    let reason = match (longest.filter(|rule| rule.keeping.age_ns > age_ns), state.retention_age_ns) {
        (Some(rule), _) => format!(
            "the rule '{}' keeps these events for {}",
            rule.pattern,
            describe_age(rule.keeping.age_ns)
        ),
        _ if age_ns == 0 => return None,
        _ if !state.is_log_trimmed() => {
            "the log keeps all events; set log.retention_age or log.retention_bytes".to_owned()
        }
        (_, Some(log_ns)) if log_ns >= age_ns => {
            format!("the log keeps events for {}", days_text(log_ns))
        }
        _ => return None,
    };
    Some(format!("this has no effect yet, because {reason}"))
}

fn list(cluster: &Cluster, is_json: bool) -> Result<(), Failure> {
    let list = ArchiveList::read(cluster)?;
    if is_json {
        return Ok(output::print_json(&list.to_json())?);
    }
    let ArchiveState { rules, members, .. } = &list.state;
    let mut rows =
        vec![["PATTERN", "KEPT FOR", "FIRST OFFSET", "EVENTS", "SIZE"].map(str::to_owned).to_vec()];
    for (at, rule) in rules.rules.iter().enumerate() {
        let size = list.size_of(at).map(|(events, bytes)| [events.to_string(), show_bytes(bytes)]);
        let cells = [
            rule.pattern.escape_debug().to_string(),
            describe_age(rule.keeping.age_ns),
            rule.keeping.first_offset.to_string(),
        ];
        rows.push(
            cells.into_iter().chain(size.unwrap_or_else(|| ["unknown"; 2].map(str::to_owned))).collect(),
        );
    }
    let mut text = output::table(&rows);
    for member in members.iter().filter(|_| !rules.rules.is_empty()) {
        let (node, report) = (member.node, &member.report);
        let files = format!("{} with {}", counted(report.files, "file", "files"), show_bytes(report.bytes));
        text += &match count_missing(report) {
            None => format!("node {node}: no report\n"),
            Some(0) => format!("node {node}: {files}\n"),
            Some(missing) => {
                let missing = counted(missing, "offset", "offsets");
                format!("node {node}: {files}; it lacks {missing}, from {} on\n", report.gaps[0].first)
            }
        };
    }
    rules
        .lost
        .iter()
        .for_each(|lost| text += &format!("given up: the offsets {} to {}\n", lost.first, lost.next.prev()));
    Ok(output::print_stdout(text)?)
}
