//! Formats the result of `tercet log verify`, as text for people or as JSON for scripts. It reads no files and prints nothing.

use std::fmt::Write;
use std::path::Path;

use serde_json::{Value, json};
use tercet_core::base::ids::EntryId;
use tercet_core::base::limits::NODE_ID_MAX;
use tercet_node::backup::{NoPoint, Point};
use tercet_ops::health::checksum_text;

use super::{LogError, LostRun, VerifyReport};
use crate::local::verify::CheckError;

fn id_json(id: EntryId) -> Value {
    json!({ "term": id.term.0, "index": id.index.0 })
}

pub fn point_to_json(point: &Point) -> Value {
    json!({ "index": point.header.index.0, "offset": point.last_offset().0, "time": point.time_text() })
}

/// `events` counts all that were ever written.
pub fn to_json(report: &VerifyReport, events: u64) -> Value {
    let segments: Vec<Value> = report
        .segments
        .iter()
        .map(|segment| {
            json!({
                "file": segment.file.display().to_string(),
                "number": segment.seq,
                "first_index": segment.base_index.0,
                "last_index": segment.last_index.0,
                "end_position": segment.end_position,
                "sealed": segment.sealed,
            })
        })
        .collect();
    let torn_tail = report.recovery.cut.as_ref().map(|cut| {
        json!({
            "file": cut.file.display().to_string(),
            "position": cut.position,
            "last_index": cut.last.index.0,
            "claimed": cut.unconfirmed.map(id_json),
            "found": format!("{:?}", cut.found),
        })
    });
    json!({
        "ok": true,
        "node_id": report.identity.node_id.0,
        "cluster_id": report.identity.cluster_id.to_string(),
        "incarnation": report.identity.incarnation.to_string(),
        "term": report.hard_state.term.0,
        "voted_for": report.hard_state.voted_for.map(|node| node.0),
        "claimed_tail": report.hard_state.unconfirmed_tail.map(id_json),
        "entries": report.recovery.entries,
        "events": events,
        "bytes": report.recovery.bytes,
        "last_index": report.last.index.0,
        "last_term": report.last.term.0,
        "log_checksum": checksum_text(report.last_chain),
        "watermark": report.recovery.watermark.0,
        "commit_hint": report.commit_hint.0,
        "damaged_slots": report.recovery.damaged_slots,
        "torn_tail": torn_tail,
        "segments": segments,
    })
}

/// The output of `log verify --json` for a damaged directory. `lost`: all ranges of unreadable entries.
pub fn error_to_json(error: &CheckError, lost: &[LostRun]) -> Value {
    let mut object = first_error_to_json(error);
    if !lost.is_empty() {
        object["lost"] = lost.iter().map(lost_to_json).collect();
    }
    object
}

fn lost_to_json(run: &LostRun) -> Value {
    json!({
        "file": run.file.display().to_string(),
        "position": run.position,
        "first_index": run.first.0,
        "last_index": run.last.0,
        "error": run.what,
    })
}

/// One line for each range of unreadable entries.
pub fn lost_to_text(lost: &[LostRun]) -> String {
    lost.iter().map(|run| format!("lost: {run}\n")).collect()
}

fn first_error_to_json(error: &CheckError) -> Value {
    match error {
        CheckError::Store(error) => json!({ "ok": false, "error": error.to_string() }),
        CheckError::Contents { index, what } => {
            json!({ "ok": false, "error": what, "first_index": index.0, "last_index": index.0 })
        }
        CheckError::Log(LogError::Corrupt(damage)) => json!({
            "ok": false,
            "error": damage.what,
            "file": damage.file.display().to_string(),
            "position": damage.position,
            "first_index": damage.first.0,
            "last_index": damage.last.map(|last| last.0),
        }),
        CheckError::Log(error) => json!({ "ok": false, "error": error.to_string() }),
    }
}

pub fn to_text(
    data_dir: &Path,
    report: &VerifyReport,
    events: u64,
    oldest: &Result<Point, NoPoint>,
) -> String {
    let mut out = String::new();
    // Writing to a String cannot fail.
    let _ = write_text(&mut out, data_dir, report, events);
    out + &match oldest {
        Ok(point) => format!("  can be restored to any point from {point} on\n"),
        Err(why) => format!("  cannot be restored: it {why}\n"),
    }
}

fn write_text(out: &mut String, data_dir: &Path, report: &VerifyReport, events: u64) -> std::fmt::Result {
    let recovery = &report.recovery;
    let last = report.last;
    let owner = match report.identity.node_id.0 {
        node @ ..=NODE_ID_MAX => format!("node {node}"),
        _ => "backup".to_owned(),
    };
    let verdict = if recovery.damaged_checkpoints.is_empty() { "no damage" } else { "the log is intact" };
    writeln!(out, "{}: {owner} of cluster {}: {verdict}", data_dir.display(), report.identity.cluster_id)?;
    writeln!(
        out,
        "  {} entries in {} segments ({:.1} MiB), {events} events, last: {last}",
        recovery.entries,
        recovery.segments,
        recovery.bytes as f64 / f64::from(1 << 20),
    )?;
    writeln!(
        out,
        "  log checksum {} at index {}; known to be durable up to {}, committed up to {}",
        checksum_text(report.last_chain),
        last.index,
        recovery.watermark,
        report.commit_hint
    )?;
    match report.hard_state.unconfirmed_tail {
        Some(_) if report.hard_state.is_recovering() => {
            writeln!(
                out,
                "  recovering: may have lost its newest entries when its machine stopped (durability 'memory')"
            )?;
        }
        Some(tail) => {
            writeln!(out, "  unconfirmed tail: the node may have acknowledged {tail}, which its log lacks")?
        }
        None => {}
    }
    if recovery.damaged_slots > 0 {
        writeln!(out, "  {} damaged watermark slots; their copies are intact", recovery.damaged_slots)?;
    }
    if let Some(cut) = &recovery.cut {
        writeln!(out, "  torn tail above the watermark: {cut}; the next start removes it")?;
    }
    Ok(())
}
