//! A node reports that an erasure is done only when no file of its log has an earlier event, or a part of an earlier snapshot of the
//! tables. That includes the unused part of a segment.

use std::path::PathBuf;

use super::cluster::Cluster;
use super::node::SimNode;
use super::report::Violation;
use tercet::base::ids::Offset;
use tercet::base::service::ServiceKind;
use tercet::entry::{EntryHeader, EntryKind, EntryView};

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
    let report =
        node.serving()?.batcher.with_hidden_copies(reader.describe_archive(first_stored)?, reader.purged());
    trimmed().filter(|erasure| erasure.since <= report.clean_index).map(|erasure| erasure.before).max()
}

/// A file with an entry whose events or rows are from before this offset, and that entry.
fn find_old_entry(node: &SimNode, before: Offset) -> Option<(PathBuf, EntryHeader)> {
    let batcher = &node.serving()?.batcher;
    let tables = batcher.producers().stored(ServiceKind::Tables).map(|tables| tables.id);
    let is_old_part = |bytes: &[u8]| {
        let part = EntryView::parse(bytes).ok().and_then(|(entry, _)| Some(entry.state_part().ok()?.0));
        part.is_some_and(|part| Some(part.id) == tables && !part.is_last() && part.next_offset < before)
    };
    let is_of_log = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name == "spare" || name == "tail" || name.starts_with("seg-") || name.starts_with("free-")
    };
    node.disk.files().into_iter().filter(is_of_log).find_map(|path| {
        let bytes = node.disk.bytes(&path);
        let old = (0..bytes.len()).step_by(ALIGNMENT_BYTES).find_map(|position| {
            let header = EntryHeader::decode(&bytes[position..]).ok()?;
            let has_old_events = header.event_count > 0 && header.base_offset < before;
            let has_old_rows = header.kind == EntryKind::ServiceState && is_old_part(&bytes[position..]);
            (has_old_events || has_old_rows).then_some(header)
        })?;
        Some((path, old))
    })
}

impl Cluster {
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
            "node {} reports the erasure before offset {before} as done, but {} has the entry {}",
            node.id,
            path.display(),
            old.index
        );
        Err(Violation::new("erased events leave all files", what))
    }
}
