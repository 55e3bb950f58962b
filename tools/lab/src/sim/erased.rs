//! A node reports that an erasure is done only when no file of its log has an earlier event, also not in the unused part of a segment.
//! From then on, no file with a dead letter of such an event is recycled.

use std::path::PathBuf;

use super::cluster::Cluster;
use super::node::SimNode;
use super::report::Violation;
use tercet::base::ids::Offset;
use tercet::entry::{EntryHeader, EntryView};

/// Entries begin at multiples of this.
const ALIGNMENT_BYTES: usize = 8;

/// The node says that it has no erased event before this offset. `None`: it can't say more than `known`.
fn find_erased_before(node: &SimNode, known: Offset) -> Option<Offset> {
    let reader = &node.serving()?.reader;
    let erasures = &reader.archive().rules().erasures;
    let first_stored = reader.first_stored();
    let trimmed = || erasures.iter().filter(|erasure| erasure.before <= first_stored);
    // A report takes long, and most turns need none.
    trimmed().find(|erasure| erasure.before > known)?;
    let report = reader.describe_archive(first_stored)?;
    trimmed().filter(|erasure| erasure.since <= report.clean_index).map(|erasure| erasure.before).max()
}

/// A file with an entry whose events begin before this offset, and that entry.
fn find_old_entry(node: &SimNode, before: Offset) -> Option<(PathBuf, EntryHeader)> {
    let is_of_log = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name == "spare" || name.starts_with("seg-") || name.starts_with("free-")
    };
    node.disk.files().into_iter().filter(is_of_log).find_map(|path| {
        let bytes = node.disk.bytes(&path);
        let positions = (0..bytes.len()).step_by(ALIGNMENT_BYTES);
        let mut headers = positions.filter_map(|position| EntryHeader::decode(&bytes[position..]).ok());
        let old = headers.find(|header| header.event_count > 0 && header.base_offset < before)?;
        Some((path, old))
    })
}

/// A file that waits to be recycled, with a dead letter of an event before this offset.
fn find_recycled_letter(node: &SimNode, before: Offset) -> Option<PathBuf> {
    let is_waiting = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name == "spare" || name.starts_with("free-")
    };
    let find_copied = |bytes: &[u8]| EntryView::parse(bytes).ok()?.0.events().ok()?.find_oldest_copied();
    node.disk.files().into_iter().filter(is_waiting).find(|path| {
        let bytes = node.disk.bytes(path);
        let positions = (0..bytes.len()).step_by(ALIGNMENT_BYTES);
        positions.filter_map(|position| find_copied(&bytes[position..])).any(|offset| offset < before)
    })
}

impl Cluster {
    /// Checks a node whenever files have left its log.
    pub(super) fn check_late_letters(&mut self, place: usize) -> Result<(), Violation> {
        let node = &mut self.nodes[place];
        let released = node.serving().filter(|serving| !serving.writer.store().has_removed_files());
        let Some(first_stored) = released.map(|serving| serving.reader.first_stored()) else { return Ok(()) };
        if std::mem::replace(&mut node.checked_letters, first_stored) == first_stored {
            return Ok(());
        }
        let before = find_erased_before(node, Offset::ZERO);
        let Some(path) = before.and_then(|before| find_recycled_letter(node, before)) else { return Ok(()) };
        let what = format!("{} of node {} has the dead letter of an erased event", path.display(), node.id);
        Err(Violation::new("erased events leave all files", what))
    }

    /// Checks a node after one of its turns.
    pub(super) fn check_erased_events(&mut self, place: usize) -> Result<(), Violation> {
        let node = &mut self.nodes[place];
        let Some(before) =
            find_erased_before(node, node.checked_erasures).filter(|before| *before > node.checked_erasures)
        else {
            return Ok(());
        };
        node.checked_erasures = before;
        let Some((path, old)) = find_old_entry(node, before) else { return Ok(()) };
        let what = format!(
            "node {} reports the erasure before offset {before} as done, but {} has the event {}",
            node.id,
            path.display(),
            old.base_offset
        );
        Err(Violation::new("erased events leave all files", what))
    }
}
