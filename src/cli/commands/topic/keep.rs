//! `tercet topic keep` shows and changes the cluster's rules for kept topics. The archive keeps their events longer than the log does.
//!
//! A shorter rule, or `--stop`, deletes events for ever. So the command first counts these events (`shortening.rs`), and refuses the
//! change without `--yes`. A failed count doesn't prevent the change, because a shorter rule can be the way out of a full disk.
//!
//! `--accept-loss` gives up the archived events that no member has.
//!
//! A change of an existing rule also deletes the topic's row in the table `kafka/rules`. That row marks the rule as created for a Kafka
//! client. If the row stayed, a Kafka client that deletes the topic would stop the operator's rule.

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tercet_client::{ArchiveChange, ArchiveState, Cluster, Error};
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::shell::last_argument;
use tercet_core::base::text::{escape, shown};
use tercet_core::base::units::{counted, days_text, show_bytes};
use tercet_core::entry::{
    DEAD_LETTERS_PATTERN, FOREVER_NS, KEEP_RULES_MAX, KeepRule, Keeping, Span, is_keep_pattern,
};
use tercet_gateway::kafka::gateway::{disown_rule, read_wanted_ages};
use tercet_gateway::kafka::wire::is_valid_topic;
use tercet_ops::health::archive::{ArchiveList, count_missing};

use super::shortening::{Deleted, to_filter};
use crate::args::connect::ClusterOptions;
use crate::args::parse_delay;
use crate::terminal::exit::Failure;
use crate::terminal::output;

/// The longest wait for each answer about the events of a rule. A change doesn't depend on these answers, because the change
/// can be the way out of a fault.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Args)]
#[command(
    after_help = "Without a pattern, this shows the rules. EVENTS and SIZE count the events before the log's start, without \
compression.\nOf the rules that match a topic, the one with the longest age applies. A new rule includes the events that the log still has, and takes \
over those of the rules that it covers."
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
    /// Confirm that a shorter rule, or --stop, deletes events for ever. Without it, the command shows them
    #[arg(long)]
    yes: bool,
    /// DANGER: gives up the archived events that no node has. Use only as docs/playbooks/archive-has-gaps.md says
    #[arg(long, conflicts_with_all = ["pattern", "age"])]
    accept_loss: bool,
    #[command(flatten)]
    pub cluster: ClusterOptions,
}

impl KeepOptions {
    /// The age of the new rule. Zero stops the rule.
    fn age_ns(&self) -> u64 {
        match self.duration {
            Some(age) => age.as_nanos() as u64,
            None if self.forever => FOREVER_NS,
            None => 0,
        }
    }
}

fn parse_age(text: &str) -> Result<Duration, String> {
    let age = parse_delay(text).map_err(|advice| advice.replace("check its unit", "use --forever"))?;
    if age < Duration::from_secs(1) { Err("use at least 1s, or --stop".to_owned()) } else { Ok(age) }
}

pub fn describe_age(age_ns: u64) -> String {
    if age_ns == FOREVER_NS { "ever".to_owned() } else { days_text(age_ns) }
}

/// A restore replaces the operator's own rule for `*`. To stop the restore's rule would stop that rule too.
fn check_rule_before_restore(cluster: &Cluster) -> Result<(), Failure> {
    match cluster.leader_status()?.metrics.restore_rule_age_before_ns {
        0 => Ok(()),
        age_ns => Err(Failure::usage(format!(
            "before the restore, all topics were kept for {0}; first return to that rule, with `tercet topic keep '*' --for {0}`",
            days_text(age_ns)
        ))),
    }
}

pub fn run(cluster: &Cluster, options: &KeepOptions) -> Result<(), Failure> {
    if options.accept_loss {
        accept_loss(cluster)?;
    }
    let Some(pattern) = &options.pattern else { return list(cluster, options.cluster.json) };
    check_pattern(pattern)?;

    let age_ns = options.age_ns();
    let state = cluster.archive_state()?;
    let old = find_rule(&state, pattern);
    if options.stop && old.is_none() {
        return Err(Failure::usage(format!(
            "no rule has the pattern '{pattern}'; `tercet topic keep` shows all"
        )));
    }
    if options.stop && pattern == "*" {
        check_rule_before_restore(cluster)?;
    }
    // A process gives this warning about another system's syntax only once.
    if let Some(warning) = tercet_client::take_filter_warning(pattern).filter(|_| !options.stop) {
        output::print_stderr(format_args!("{warning}{}", guess_patterns(pattern)));
    }

    let counting = &cluster.clone().with_timeout(COUNT_TIMEOUT.min(cluster.timeout));
    let shortened = old.filter(|old| age_ns < old.keeping.age_ns);
    if let Some(old) = shortened {
        warn_of_kafka_topics(counting, &state, old, age_ns);
    }
    // This only counts, and deletes nothing. `None`: the change shortens no rule.
    let deleted = shortened.map(|old| Deleted::find(counting, &state, old, age_ns));
    // These stored events stay for now, and are deleted when they reach the new age.
    let younger = deleted.iter().flatten().find_map(Deleted::describe_younger);
    let description = deleted.as_ref().map(|deleted| match deleted {
        Ok(deleted) => deleted.describe(),
        Err(error) => format!("events that can't be counted now ({error})"),
    });
    if let Some((old, events)) = shortened.zip(description.as_ref()).filter(|_| !options.yes) {
        // The count leaves out the topics that this client has no permission to see.
        warn_if_limited(counting);
        let age = describe_age(old.keeping.age_ns);
        let younger = younger.map_or_else(String::new, |younger| format!(", and {younger}"));
        let line = format!(
            "'{pattern}' is kept for {age}, so this deletes {events}{younger}; to do that, add --yes"
        );
        // `BadName` shows this text unchanged, and counts as bad input.
        return Err(Error::BadName(line).into());
    }

    assert!(options.yes || shortened.is_none(), "a rule is shortened only with --yes");
    // The error is returned only after the events are printed, because a change without a reply may still be committed.
    let changed = cluster.change_archive(ArchiveChange::Keep { pattern, age_ns, may_delete: options.yes });
    let deletes_nothing = matches!(&deleted, Some(Ok(deleted)) if deleted.is_empty());
    if let Some(events) = description.filter(|_| !deletes_nothing) {
        match &changed {
            Ok(()) => output::print_stderr(format_args!("deleting {events}")),
            Err(error) => warn_if_undecided(error, &events),
        }
    }
    changed?;
    if old.is_some() {
        take_from_gateways(counting, pattern);
    }
    if let Some(younger) = younger {
        output::print_stderr(format_args!(
            "warning: this deletes {younger}. After downtime, a wrong clock or an upgrade from release 0.4, old events can stay as \
             long as ones that are written now. To delete them earlier, use `tercet topic erase`"
        ));
    }

    let after = cluster.archive_state()?;
    warn_of_other_rules(&state, &after, pattern, age_ns);
    let topics = (!options.stop).then(|| count_topics(counting, pattern)).flatten();
    let first_offset = find_rule(&after, pattern).map(|rule| rule.keeping.first_offset.0);
    if options.cluster.json {
        let deleted = deleted.map_or(Some(json!([])), |deleted| deleted.ok().as_ref().map(Deleted::to_json));
        let changed =
            json!({ "pattern": pattern, "first_offset": first_offset, "topics": topics, "deleted": deleted });
        return Ok(output::print_json(&changed)?);
    }
    Ok(output::print_stdout(format_args!("{}\n", describe_change(pattern, age_ns, first_offset, topics)))?)
}

fn check_pattern(pattern: &str) -> Result<(), Failure> {
    if !is_keep_pattern(pattern) {
        return Err(Failure::usage(format!(
            "bad pattern '{}': use a topic, a prefix that ends in '*', or '{DEAD_LETTERS_PATTERN}'",
            shown(pattern)
        )));
    }
    Ok(())
}

/// A gateway makes no rule for a topic that an operator's rule keeps. So shortening that rule can break a promise to a Kafka client, even
/// for a topic without events, which the count doesn't name.
fn warn_of_kafka_topics(cluster: &Cluster, state: &ArchiveState, old: &KeepRule, age_ns: u64) {
    let mut wanted = match read_wanted_ages(cluster) {
        Ok(wanted) => wanted,
        Err(error) => {
            return output::print_stderr(format_args!(
                "warning: cannot check whether Kafka clients rely on this rule: {error}"
            ));
        }
    };
    let mut remaining = state.rules.clone();
    remaining.rules.retain(|rule| rule.pattern != old.pattern);
    wanted.retain(|topic, wanted_ns| {
        old.matches(topic) && *wanted_ns > remaining.effective_age_ns(topic).unwrap_or(0).max(age_ns)
    });
    if !wanted.is_empty() {
        let topics = Vec::from_iter(wanted.keys().map(|topic| format!("'{topic}'"))).join(", ");
        output::print_stderr(format_args!(
            "warning: after this change, no rule keeps {topics} for as long as Kafka clients have asked. If they need that, give each \
             topic a rule that is long enough"
        ));
    }
}

/// After a change: warns if other rules, or the log's retention, give the change an unexpected effect.
fn warn_of_other_rules(before: &ArchiveState, after: &ArchiveState, pattern: &str, age_ns: u64) {
    warn_of_replaced_rules(before, after, pattern);
    let old = find_rule(before, pattern);
    let is_shortened = old.is_some_and(|old| age_ns < old.keeping.age_ns);
    if let Some(warning) = explain_longer_retention(after, pattern, age_ns, is_shortened) {
        output::print_stderr(format_args!("warning: {warning}"));
    }
}

/// At the limit of the rules, a new rule replaces each narrower rule whose age is the same or shorter.
fn warn_of_replaced_rules(before: &ArchiveState, after: &ArchiveState, pattern: &str) {
    let Some(new) = find_rule(after, pattern) else { return };
    let covered = before.rules.rules.iter().filter(|rule| !rule.is_remnant() && new.covers(&rule.pattern));
    let replaced = covered.filter(|rule| find_rule(after, &rule.pattern).is_none()).count() as u64;
    if replaced > 0 {
        output::print_stderr(format_args!(
            "warning: a cluster has at most {KEEP_RULES_MAX} rules, so this rule has replaced {}. If you shorten or stop this rule, \
             that applies to all its topics",
            counted(replaced, "narrower rule", "narrower rules")
        ));
    }
}

/// Deletes the topic's row in `kafka/rules`. The rule is the operator's now, so a Kafka client that deletes the topic must no longer stop
/// the rule. An error gives only a warning, because the rule is changed already.
fn take_from_gateways(cluster: &Cluster, pattern: &str) {
    if is_valid_topic(pattern)
        && let Err(error) = disown_rule(cluster, pattern)
    {
        output::print_stderr(format_args!(
            "warning: if a Kafka client has created this topic, deleting it can still stop its rule; run `tercet table delete kafka/rules {}` later: {error}",
            last_argument(pattern)
        ));
    }
}

/// A rule that was removed has no `first_offset`.
fn describe_change(pattern: &str, age_ns: u64, first_offset: Option<u64>, topics: Option<u64>) -> String {
    match (first_offset, topics) {
        (None, _) => format!("the rule for '{pattern}' is removed"),
        (Some(first), topics) => format!(
            "'{pattern}' is kept for {}, from offset {first} on; {}",
            describe_age(age_ns),
            topics.map_or_else(
                || "its topics can't be counted now".to_owned(),
                |count| format!("it matches {} now", counted(count, "topic", "topics"))
            )
        ),
    }
}

/// The active rule with exactly this pattern. A remnant doesn't count, because it was stopped.
fn find_rule<'a>(state: &'a ArchiveState, pattern: &str) -> Option<&'a KeepRule> {
    state.rules.rules.iter().find(|rule| rule.pattern == pattern && !rule.is_remnant())
}

/// The number of topics with events that a pattern matches.
fn count_topics(cluster: &Cluster, pattern: &str) -> Option<u64> {
    // This rule only serves to match topics, so all fields except the pattern are placeholders.
    let keeping = Keeping { age_ns: FOREVER_NS, first_offset: Offset(1), since: LogIndex::ZERO };
    let rule = KeepRule { pattern: pattern.to_owned(), keeping, raised: LogIndex::ZERO };
    let topics = cluster.topics(to_filter(pattern)).ok()?;
    Some(topics.iter().filter(|topic| rule.matches(&topic.name)).count() as u64)
}

/// A sentence with the patterns that a list or a regular expression stands for, or nothing.
fn guess_patterns(pattern: &str) -> String {
    let translate = |part: &str| {
        part.trim_start_matches('^').trim_end_matches('$').replace("\\..*", ".*").replace("\\.", ".")
    };
    let guesses: Vec<_> =
        pattern.split([',', '|']).map(translate).filter(|guess| is_keep_pattern(guess)).collect();
    if guesses.is_empty() || guesses == [pattern] {
        return String::new();
    }
    format!(". You probably mean '{}'", guesses.join("' and '"))
}

/// Lets the cluster give up the archived events that no member has. Prints the given-up offsets, also if a later request fails.
fn accept_loss(cluster: &Cluster) -> Result<(), Failure> {
    let before = cluster.archive_state()?;
    let mut state = before.clone();
    // A node reports only its first gaps. Further gaps appear when those are given up, so the request repeats until nothing changes.
    let outcome = loop {
        match cluster.change_archive(ArchiveChange::AcceptLoss {}).and_then(|()| cluster.archive_state()) {
            Ok(next) if next.rules.lost != state.rules.lost => state = next,
            ended => break ended,
        }
    };

    let lost = state.rules.lost.iter().flat_map(|span| span.without(before.rules.lost.iter().copied()));
    let lost: Vec<Span> = lost.collect();
    if let Some((first, last)) = lost.first().zip(lost.last()) {
        let offsets = counted(lost.iter().map(|span| span.count()).sum(), "offset", "offsets");
        let counting = &cluster.clone().with_timeout(COUNT_TIMEOUT.min(cluster.timeout));
        let events = match Deleted::find_lost(counting, &state, &lost) {
            Some(deleted) if deleted.is_empty() => "they had no kept event".to_owned(),
            Some(deleted) => format!("they had up to {}", deleted.describe()),
            None => "their topics and times are not known any more".to_owned(),
        };
        output::print_stderr(format_args!(
            "gave up {offsets} from {} to {}; {events}",
            first.first,
            last.next.prev()
        ));
    }
    Ok(outcome.map(drop)?)
}

/// Explains why events stay longer than `age_ns`: another rule or the log keeps them. The age 0 stands for `--stop`.
fn explain_longer_retention(
    state: &ArchiveState,
    pattern: &str,
    age_ns: u64,
    is_shortened: bool,
) -> Option<String> {
    const NO_RETENTION: &str =
        "the log keeps all its events until you set log.retention_age or log.retention_bytes";
    let longest = state
        .rules
        .rules
        .iter()
        .filter(|rule| rule.covers(pattern) && !rule.is_remnant())
        .max_by_key(|rule| rule.keeping.age_ns);
    let reason = match (longest.filter(|rule| rule.keeping.age_ns > age_ns), state.retention_age_ns) {
        (Some(rule), _) => format!(
            "the rule '{}' keeps these events for {}",
            rule.pattern,
            describe_age(rule.keeping.age_ns)
        ),
        _ if age_ns == 0 && !is_shortened => return None,
        // Retention was on earlier, so the rule can have an effect on the events that the archive has from that time.
        _ if !state.is_log_trimmed() && state.log_start > Offset(1) => return Some(NO_RETENTION.to_owned()),
        _ if !state.is_log_trimmed() => NO_RETENTION.to_owned(),
        _ if age_ns == 0 => return None,
        (_, Some(log_ns)) if log_ns >= age_ns => {
            format!("the log keeps events for {}", days_text(log_ns))
        }
        _ => return None,
    };
    Some(if is_shortened { reason } else { format!("this has no effect yet, because {reason}") })
}

fn list(cluster: &Cluster, is_json: bool) -> Result<(), Failure> {
    let list = ArchiveList::read(cluster)?;
    if let Some(warning) = list.warning {
        output::print_stderr(format_args!("warning: {warning}"));
    }
    if is_json {
        return Ok(output::print_json(&list.to_json())?);
    }
    let ArchiveState { rules, members, .. } = &list.state;
    let mut rows =
        vec![["PATTERN", "KEPT FOR", "FIRST OFFSET", "EVENTS", "SIZE"].map(str::to_owned).to_vec()];
    for (at, rule) in rules.rules.iter().enumerate() {
        let size = list.size_of(at).map(|size| [size.events.to_string(), show_bytes(size.bytes)]);
        let cells = [
            format!("{}{}", escape(&rule.pattern), if rule.is_remnant() { " (taken over)" } else { "" }),
            describe_age(list.effective_age_ns(rule)),
            rule.keeping.first_offset.to_string(),
        ];
        rows.push(
            cells.into_iter().chain(size.unwrap_or_else(|| ["unknown"; 2].map(str::to_owned))).collect(),
        );
    }

    let mut text = output::table(&rows);
    for member in members.iter().filter(|_| !rules.rules.is_empty()) {
        let node = member.node;
        let report = &member.report;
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

/// The nodes leave out the topics and consumers that a client may not see.
fn warn_if_limited(cluster: &Cluster) {
    let reason = match cluster.is_administrator() {
        Ok(true) => return,
        Ok(false) => "this client is no administrator".to_owned(),
        Err(error) => format!("cannot check the permissions of this client ({error})"),
    };
    output::print_stderr(format_args!(
        "warning: {reason}, so it may not see all events, copies and consumers"
    ));
}

/// A change can be committed although its reply is lost. The next run would then not show these events.
fn warn_if_undecided(error: &Error, events: &str) {
    if error.is_temporary() {
        output::print_stderr(format_args!("warning: the cluster may still delete {events}"));
    }
}
