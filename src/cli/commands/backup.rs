//! The arguments and the output of `tercet backup` and `tercet restore`. `tercet_node::backup` does their work.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use serde_json::json;
use tercet_client::Cluster;
use tercet_core::base::document::Document;
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::shell::shell_word;
use tercet_core::base::text::shown;
use tercet_core::base::units::{counted, days_text, show_bytes};
use tercet_core::entry::{DEAD_LETTERS_PATTERN, FOREVER_NS, is_keep_pattern};
use tercet_node::backup::{
    self, Backup, BackupDisk, BackupError, DirectoryStore, Mode, Progress, RestorePlan, Restored, RulesPlan,
    Source, Until,
};
use tercet_node::config::Settings;
use tercet_node::s3;
use tercet_ops::forms::place::parse_time;
use tercet_ops::health::checksum_text;

use crate::args::connect::{self, TlsOptions};
use crate::args::node::{NodeOptions, check_new_dir, explain_bad_dir_name};
use crate::args::parse_timeout;
use crate::terminal::exit::{Failure, Outcome};
use crate::terminal::interrupt::{GRACE, Interrupt};
use crate::terminal::output::{self, print_stderr};

#[derive(Args)]
pub struct BackupOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Make a new backup in this new or empty directory, or at s3://BUCKET/PATH
    #[arg(long, value_name = "ADDRESS", required_unless_present_any = ["update", "prune"])]
    pub output: Option<PathBuf>,
    /// Copy what is new into this backup, which stays valid meanwhile. At s3://BUCKET/PATH, this also makes the first backup
    #[arg(long, value_name = "ADDRESS", conflicts_with = "output")]
    pub update: Option<PathBuf>,
    /// Delete the previous backups that earlier updates have kept. An update keeps one if a rule for kept topics was stopped or shortened
    #[arg(long, requires = "update", conflicts_with = "output")]
    pub prune: bool,
    /// Give up if no node, or the server for S3, answers for this long
    #[arg(long, default_value = "30s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub struct RestoreOptions {
    /// The backup: a directory or s3://BUCKET/PATH. If a majority of the nodes is lost: the data directory of a stopped node or standby node
    #[arg(long)]
    pub input: PathBuf,
    /// End the log with the entry of this offset, or with the last one up to this time. `tercet log verify` prints the oldest possible point
    #[arg(long, value_name = "OFFSET|TIME", allow_hyphen_values = true, value_parser = parse_until)]
    pub until: Option<Until>,
    /// End the log with the entry that has this index. Needed if the input ends with entries that may be uncommitted
    #[arg(long, value_name = "INDEX", conflicts_with = "until")]
    pub until_index: Option<u64>,
    /// Use the rules for kept topics, and the erasures, of the point where the log ends. Events that were erased later come back.
    /// Default: the newest ones of the input
    #[arg(long)]
    pub rules_at_point: bool,
    /// Keep these topics for ever, also after you have stopped the restore's rule for '*'. Can be repeated
    #[arg(long, value_name = "PATTERN", value_parser = parse_keep_pattern)]
    pub keep: Vec<String>,
    /// The offset of the first new event. It must be above each offset of the old cluster. Default: the microseconds since 1970
    #[arg(long, value_name = "OFFSET")]
    pub next_offset: Option<u64>,
    #[command(flatten)]
    pub node: NodeOptions,
    /// DANGER: gives up the kept events that the archive of the input lacks. Use only if no other copy has them
    #[arg(long)]
    pub accept_loss: bool,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

fn parse_until(text: &str) -> Result<Until, String> {
    match text.parse() {
        Ok(offset) => Ok(Until::Offset(Offset(offset))),
        Err(_) => parse_time(text).map(Until::Time).map_err(|advice| {
            advice.unwrap_or_else(|| {
                "use an offset, or a time such as 2026-12-17T06:00:00Z or @1797487200".to_owned()
            })
        }),
    }
}

fn parse_keep_pattern(text: &str) -> Result<String, String> {
    let advice = || format!("use a topic, a prefix that ends in '*', or '{DEAD_LETTERS_PATTERN}'");
    is_keep_pattern(text).then(|| text.to_owned()).ok_or_else(advice)
}

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A message names at most this many patterns.
const PATTERNS_MAX: usize = 8;
/// The user of the Debian package, and the directory of its settings.
const SERVICE_USER: &str = "tercet";
const SERVICE_SETTINGS: &str = "/etc/tercet";

pub fn run_backup(options: &BackupOptions) -> Outcome {
    let dir = options.output.as_ref().or(options.update.as_ref()).expect("one is required");
    let (store, update) = if s3::is_address(dir) {
        (s3::connect(dir, options.timeout)?, Mode::CreateOrUpdate)
    } else {
        check_new_dir(dir)?;
        (Arc::new(DirectoryStore::for_writing(dir)?) as _, Mode::Update)
    };
    let mode = if options.update.is_some() { update } else { Mode::Create };
    let interrupt = Interrupt::install(GRACE)?;
    let cluster = &connect::cluster(&options.servers, &options.tls, "tercet backup", options.timeout)?;
    let mut display = ProgressDisplay::new();
    let on_progress = &mut |progress: Progress<'_>| {
        display.show(progress);
        if interrupt.is_set() { Err(BackupError::Interrupted) } else { Ok(()) }
    };
    let backup = backup::back_up(Source { cluster, on_progress }, store, mode, options.prune)?;
    drop(display);
    print_notes(&backup);
    warn_of_missing_lists(cluster, backup.lists_start);

    let index = backup.last.index;
    let last_offset = backup.last.next_offset().prev();
    if options.json {
        output::print_json(&json!({
            "commit_index": index.0,
            "last_offset": last_offset.0,
            "log_checksum": checksum_text(backup.last.chain()),
            "bytes": backup.bytes,
            "previous_backups": Vec::from_iter(backup.previous.iter().map(|previous| previous.address.display().to_string())),
        }))?;
    } else {
        output::print_stdout(format_args!(
            "copied the log up to index {index} (offset {last_offset}) to {}; {} were new\n",
            dir.display(),
            show_bytes(backup.bytes)
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// A bar on a terminal, and a line from time to time elsewhere.
struct ProgressDisplay {
    bar: ProgressBar,
    last_line: Instant,
}

impl ProgressDisplay {
    fn new() -> Self {
        let style = ProgressStyle::with_template("copying the {msg} {wide_bar} {percent}%");
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr())
            .with_style(style.expect("the template is valid"))
            .with_finish(ProgressFinish::AndClear);
        Self { bar, last_line: Instant::now() }
    }

    fn show(&mut self, progress: Progress<'_>) {
        let (part, unit, first, copied, end) = match progress {
            Progress::Log { first, copied, end } => ("log", "index", first.0, copied.0, end.0),
            Progress::Archive { first, copied, end } => ("archive", "offset", first.0, copied.0, end.0),
            Progress::Pruned(address) => {
                return self.bar.suspend(|| {
                    print_stderr(format_args!("deleted the previous backup {}", address.display()))
                });
            }
            Progress::Restart => {
                let line = "retention has deleted entries that were not copied yet; starting again";
                return self.bar.suspend(|| print_stderr(line));
            }
        };
        if !self.bar.is_hidden() {
            self.bar.update(|state| {
                state.set_len(end.saturating_sub(first));
                state.set_pos(copied.saturating_sub(first));
            });
            self.bar.set_message(part);
        } else if self.last_line.elapsed() >= PROGRESS_INTERVAL {
            self.last_line = Instant::now();
            print_stderr(format_args!("copied the {part} up to {unit} {copied} of {end}"));
        }
    }
}

fn print_notes(backup: &Backup) {
    if let [first, more @ ..] = &backup.repaired[..] {
        let more = if more.is_empty() { String::new() } else { format!(" (and {} more)", more.len()) };
        print_stderr(format_args!(
            "warning: in the old backup, {first}{more}; the new one is complete. Check the storage"
        ));
    }
    if backup.has_erased_events {
        print_stderr(
            "note: the log of this backup can have erased events. Update it when `tercet topic erase` reports that they are gone",
        );
    }
    for previous in &backup.previous {
        let damage =
            if previous.is_damaged { ", but is damaged; `tercet log verify` shows where" } else { "" };
        print_stderr(format_args!(
            "warning: the previous backup stays in {}{damage}. It can have the last copy of events, because a rule was stopped or \
             shortened, events were given up, or its history could not be checked. It can also hold erased events. To delete that \
             backup, add --prune",
            previous.address.display()
        ));
    }
}

/// Warns if a consumer's position is before `first_known`, where the backup's topic lists begin. After a restore, no node could tell
/// whether the deleted events had topics of that consumer.
fn warn_of_missing_lists(cluster: &Cluster, first_known: Offset) {
    if first_known <= Offset(1) {
        return;
    }
    let affected = match cluster.consumers() {
        Ok(consumers) => consumers
            .into_iter()
            .find(|consumer| consumer.deleted_unread > 0 && consumer.position < Some(first_known.0))
            .map(|consumer| format!("consumer '{}' needs", shown(&consumer.name))),
        Err(_) => Some("consumers can need".to_owned()),
    };
    if let Some(affected) = affected {
        print_stderr(format_args!(
            "warning: no node that answered has the topic lists before offset {first_known}, so {affected} a reset after a restore; \
             list the oldest node in --servers"
        ));
    }
}

pub fn run_restore(options: &RestoreOptions) -> Outcome {
    let settings = crate::args::node::settings(&options.node)?;
    check_new_dir(&settings.data_dir)?;
    if let Some(mistake) = explain_bad_dir_name(&options.input)
        .filter(|_| !options.input.exists() && !s3::is_address(&options.input))
    {
        return Err(Failure::usage(mistake));
    }
    let choices = backup::RestoreOptions {
        until: options
            .until
            .or(options.until_index.map(|index| Until::Index(LogIndex(index))))
            .unwrap_or(Until::End),
        uses_rules_at_point: options.rules_at_point,
        kept_patterns: options.keep.iter().cloned().collect(),
        accepts_loss: options.accept_loss,
        next_offset: options.next_offset.map(Offset),
        version_max: settings.cluster_version_max,
    };
    let wanted = settings.first_configuration(settings.cluster_id());
    let input = s3::open_input(&options.input)?;
    let plan = backup::plan_restore(&input.disk, &input.dir, wanted, &choices);
    input.disk.check()?;
    let mut plan = plan?;
    let wait = plan.wait_for_clock(UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64)?;
    if !wait.is_zero() {
        print_stderr(format_args!(
            "waiting {} s, until the clock has passed the old offsets",
            wait.as_secs() + 1
        ));
        std::thread::sleep(wait);
    }

    let restored = backup::restore(&mut plan, &settings)?;
    if restored == Restored::EarlierAndUsed {
        print_stderr(
            "warning: the node has run since its restore, so nothing is reset, and its later events stay. To go back to the backup, \
             restore into an empty directory",
        );
    } else {
        describe_log(&plan, options)
            .into_iter()
            .chain(describe_rules(&plan.rules, options))
            .for_each(print_stderr);
    }
    warn_of_owner(&options.node.config, &settings.data_dir);
    print_result(&plan, restored, &settings, options.json)
}

/// The lines of the plan about the end of the log, and the members.
fn describe_log(plan: &RestorePlan<BackupDisk>, options: &RestoreOptions) -> Vec<String> {
    let input = options.input.display();
    let last = plan.last;
    let mut lines = vec![match plan.left_out {
        Some(next) => format!(
            "the log ends at {last}. It leaves out {} of the input, from the entry at {next} on",
            counted(plan.left_out_events, "event", "events")
        ),
        None => format!("the log ends at {last}, as the input does"),
    }];
    if plan.is_from_node && plan.left_out.is_none() {
        lines.push(format!(
            "warning: {input} is not a backup, and events that only other nodes had are lost. Of all remaining directories, use the one \
             whose last entry has the highest term, and among these the highest index. Here it is index {} of term {}. Use the same \
             directory for all nodes",
            last.header.index, last.header.term
        ));
    }
    if plan.is_from_node && last.header.index > plan.committed {
        let committed = plan.committed;
        lines.push(format!(
            "the entries after index {committed} are kept, although the old cluster may have committed others"
        ));
    }
    lines.extend(plan.damage.as_ref().map(|damage| {
        format!(
            "warning: {input} {damage}. The new cluster lacks all events after offset {}, and can lack later erasures and rules for \
             kept topics. Use an intact copy if you have one",
            last.last_offset()
        )
    }));
    lines.extend(plan.promoted.map(|node| {
        format!(
            "warning: node {node} was a standby node. The settings list it, so it is a voter now, and the new cluster waits for it. To \
             keep it a standby node, restore into an empty directory without it in the settings, and add it again"
        )
    }));
    lines
}

/// The lines of the plan about kept and erased events.
fn describe_rules(rules: &RulesPlan, options: &RestoreOptions) -> Vec<String> {
    let input = options.input.display();
    let mut later = Vec::new();
    if !rules.changed_later.is_empty() {
        let patterns =
            rules.changed_later.iter().take(PATTERNS_MAX).map(|pattern| format!("'{}'", shown(pattern)));
        let more = if rules.changed_later.len() > PATTERNS_MAX { " and more" } else { "" };
        later.push(format!("the rules for {}{more} have changed", Vec::from_iter(patterns).join(", ")));
    } else if rules.was_shortened_later {
        later.push("a rule was stopped or shortened".to_owned());
    }
    later.extend(rules.has_later_erasures.then(|| "events were erased".to_owned()));

    let choice = match options.rules_at_point {
        true => "The new cluster lacks these changes, so repeat those that were right",
        false => {
            "That applies to the new cluster too. To undo it, restore into an empty directory with --rules-at-point"
        }
    };
    let mut lines = Vec::from_iter(
        (!later.is_empty()).then(|| format!("after that point, {}. {choice}", later.join(", and "))),
    );
    if rules.can_have_erased_rows {
        lines
            .push("warning: the new cluster deletes the erased rows again, and these deletes have their keys, so repeat the later erasures".to_owned());
    }
    lines.extend(rules.incomplete.iter().map(|(pattern, first)| {
        format!(
            "warning: {input} has already deleted archived events of '{}', so the new cluster keeps them only from offset {first} on. \
             For earlier ones, use an older backup",
            shown(pattern)
        )
    }));
    let describe_gap = |gap: &tercet_core::entry::Span| {
        format!("gave up the kept events from offset {} to {}", gap.first, gap.next.prev())
    };
    lines.extend(rules.given_up.iter().map(describe_gap));
    if rules.age_of_all_ns < FOREVER_NS && !options.keep.iter().any(|pattern| pattern == "*") {
        let option = match rules.age_of_all_ns {
            0 => "--stop".to_owned(),
            age_ns => format!("--for {}", days_text(age_ns)),
        };
        lines.push(format!(
            "the new cluster keeps all topics for ever, until you run `tercet topic keep '*' {option}`"
        ));
    }
    lines
}

fn warn_of_owner(config: &Path, data_dir: &Path) {
    let is_for_service = std::path::absolute(config).is_ok_and(|config| config.starts_with(SERVICE_SETTINGS));
    if let Ok(uid) = data_dir.metadata().map(|metadata| metadata.uid())
        && is_for_service
        && find_service_uid().is_some_and(|service_uid| service_uid != uid)
    {
        let dir = data_dir.display();
        print_stderr(format_args!(
            "warning: {dir} belongs to the user with id {uid}. If the node runs as {SERVICE_USER}, run `chown -R {SERVICE_USER}: {}`",
            shell_word(&dir)
        ));
    }
}

fn find_service_uid() -> Option<u32> {
    let users = std::fs::read_to_string("/etc/passwd").ok()?;
    users.lines().find_map(|line| match Vec::from_iter(line.split(':'))[..] {
        [SERVICE_USER, _, uid, ..] => uid.parse().ok(),
        _ => None,
    })
}

fn print_result(
    plan: &RestorePlan<BackupDisk>,
    restored: Restored,
    settings: &Settings,
    is_json: bool,
) -> Outcome {
    let offset = plan.last.last_offset();
    let cluster_id = plan.configuration.cluster_id;
    let playbook = Document("playbooks/back-up-and-restore.md");
    let caution = format!("you must repeat later erasures and rules; see 'After a restore' in {playbook}");
    if is_json {
        output::print_json(&json!({
            "cluster_id": cluster_id.to_string(),
            "node_id": settings.node_id.0,
            "last_index": plan.last.header.index.0,
            "last_offset": offset.0,
            "last_written_unix_ns": plan.last_events.map(|point| point.header.timestamp_unix_ns),
            "offsets_jump": true,
            "caution": caution,
        }))?;
        return Ok(ExitCode::SUCCESS);
    }
    let dir = settings.data_dir.display();
    let action = if restored == Restored::Now {
        format!("restored {dir}")
    } else {
        format!("{dir} was already restored")
    };
    let end = match plan.last_events {
        Some(point) => format!("Its last event is from {}", point.exact_time_text()),
        None if offset == Offset::ZERO => "It has no events".to_owned(),
        None => format!(
            "Its last event is older than the retention, and its log ends at {}",
            plan.last.exact_time_text()
        ),
    };
    // Scripts expect one line, with this beginning and this last sentence.
    output::print_stdout(format_args!(
        "{action} for node {} of the new cluster {cluster_id}. {end}. Caution: {caution}. Both clusters have the events up to offset \
         {offset}\n",
        settings.node_id
    ))?;
    Ok(ExitCode::SUCCESS)
}
