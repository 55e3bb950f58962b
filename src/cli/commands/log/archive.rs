//! Reads the archive of a data directory, which has the events of kept topics from before the log's start.
//!
//! `tercet log verify` reports its damage and gaps. `tercet log export` prints its events before the events of the log.
//!
//! No call here writes a file. Opening and reading change only the `ArchiveNeeds` and the archive in memory, where damaged parts then
//! count as gaps. `ArchiveNeeds` has the rules for kept topics and the log's start, as the log records them.

use std::io::Write;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde_json::{Value, json};
use tercet_core::base::ids::{COUNTER_MAX, LogIndex, Offset};
use tercet_core::base::units::{counted, show_bytes};
use tercet_core::entry::{NEVER, Span};
use tercet_node::backup::{
    ArchiveNeeds, Input, check_origins, find_damage, gaps_before, read_options, visit_archive,
};
use tercet_node::lifecycle::NodeFailure;
use tercet_node::log::{VerifyReport, read_checkpoints, read_first_offset};

use super::check_hard_state;
use super::export::Export;
use crate::local::verify::check;
use crate::terminal::exit::Failure;
use crate::terminal::output::print_stderr;

pub(super) struct Checked {
    files: u64,
    bytes: u64,
    damage: Vec<String>,
    /// The kept events before the log's start that the archive lacks.
    gaps: Vec<Span>,
}

fn warn_of_losses(lost: &[Span], wanted: Span) {
    for Span { first, next } in lost.iter().filter(|lost| !lost.clip(wanted).is_empty()) {
        print_stderr(format_args!(
            "warning: the archived events from offset {first} to {} are lost, and were given up with --accept-loss; \
             this copy may still have some",
            next.prev()
        ));
    }
}

fn warn_of_gap(Span { first, next }: Span) {
    print_stderr(format_args!(
        "warning: the output lacks the kept events from offset {first} to {}",
        next.prev()
    ));
}

fn check_gaps(gaps: &[Span]) -> Result<(), Failure> {
    let Some(Span { first, next }) = gaps.first() else { return Ok(()) };
    let advice = "A node copies them from the others when it runs; see docs/playbooks/archive-has-gaps.md";
    let text = format!(
        "the archive lacks the kept events from offset {first} to {}, or they are damaged. {advice}",
        next.prev()
    );
    Err(NodeFailure::Damaged(text).into())
}

impl Checked {
    /// `None`: the cluster has never had rules.
    pub(super) fn read(
        needs: &mut ArchiveNeeds,
        Input { disk, dir: data_dir }: &Input,
    ) -> Result<Option<Self>, Failure> {
        check_origins(disk, data_dir, needs.history())?;
        let Some(mut archive) = needs.open(disk.clone(), data_dir)? else { return Ok(None) };
        warn_of_losses(&archive.rules().lost, Span::new(Offset::ZERO, NEVER));
        let damage = find_damage(&mut archive)?;
        let files = archive.file_count();
        let bytes = archive.size_bytes();
        Ok(Some(Self {
            files,
            bytes,
            damage,
            // With the highest index, all trims in the log count.
            gaps: gaps_before(&archive, needs.log_start(LogIndex(COUNTER_MAX))),
        }))
    }

    pub(super) fn to_json(&self) -> Value {
        let gaps = self
            .gaps
            .iter()
            .map(|gap| json!({ "first_offset": gap.first.0, "last_offset": gap.next.prev().0 }));
        json!({ "files": self.files, "bytes": self.bytes, "damage": self.damage, "gaps": gaps.collect::<Value>() })
    }

    /// Inserts the archive's report after the second line of `text`, the log's report. If the archive has damage or gaps, it also corrects
    /// the verdict in the first line.
    pub(super) fn add_to(&self, text: &str) -> String {
        let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
        if self.check().is_err() {
            lines[0] = lines[0].replace("no damage", "only the log is intact");
        }
        let summary =
            format!("  archive: {} ({})", counted(self.files, "file", "files"), show_bytes(self.bytes));
        let at = lines.len().min(2);
        lines.splice(
            at..at,
            std::iter::once(summary).chain(self.damage.iter().map(|what| format!("  {what}"))),
        );
        lines.join("\n") + "\n"
    }

    pub(super) fn check(&self) -> Result<(), Failure> {
        check_gaps(&self.gaps)?;
        let explain = |what| NodeFailure::Damaged(format!("{what}. A node repairs that when it runs")).into();
        self.damage.first().map(explain).map_or(Ok(()), Err)
    }
}

/// Prints the archived events that precede the files of the log, and gives `export` the erasures for the events of the log. Before the
/// first event, `on_log_start` gets the first offset of an intact log.
///
/// It reads the whole log first. An erasure follows its events, and damage can hide that erasure.
pub(super) fn export(
    input: &Input,
    offsets: &RangeInclusive<u64>,
    export: &mut Export<impl Write>,
    on_log_start: impl FnOnce(Offset),
) -> Result<(), Failure> {
    let Input { disk, dir: data_dir } = input;
    let mut needs = ArchiveNeeds::new(&read_checkpoints(disk, data_dir, &read_options()).unwrap_or_default());
    let checked = check(input, &mut |entry, _| needs.note(entry))
        .and_then(|report| check_hard_state(data_dir, report))
        .map_err(|error| error.into_failure(data_dir));
    disk.check()?;
    match &checked {
        Ok(VerifyReport { recovery, .. }) => {
            if let Some(cut) = &recovery.cut {
                export.note_flaw(format_args!("torn tail above the watermark: {cut}"));
            }
        }
        Err(failure) => export.note_flaw(&failure.line),
    }
    // Opening can find newer rules. If it fails, those of the log still apply.
    let opened = needs.open(disk.clone(), data_dir).and_then(|archive| match archive {
        Some(_) if checked.is_ok() => check_origins(disk, data_dir, needs.history()).map(|()| archive),
        _ => Ok(archive),
    });
    export.apply_erasures_of(Arc::clone(needs.rules()));
    let Some(mut archive) = opened.inspect_err(|failure| export.note_flaw(failure))? else { return Ok(()) };
    if needs.first_stored == Offset::ZERO {
        // No entry shows where the log begins, so all archived events are wanted. A checkpoint can show that more belong there.
        let archive_end = archive.gaps().last().map_or(Offset::ZERO, |gap| gap.first);
        let log_start = read_first_offset(disk, data_dir, &read_options()).unwrap_or_default();
        needs.first_stored = archive_end.max(log_start);
    }
    if checked.is_ok() {
        on_log_start(needs.first_stored);
    }

    let span =
        Span::new(Offset(*offsets.start()), Offset(offsets.end().saturating_add(1)).min(needs.first_stored));
    warn_of_losses(&archive.rules().lost, span);
    visit_archive(&mut archive, span, |archived| export.print(archived), warn_of_gap)
        .inspect_err(|failure| export.note_flaw(failure))?;
    check_gaps(&Vec::from_iter(
        gaps_before(&archive, span.next).into_iter().filter(|gap| gap.next > span.first),
    ))
}
