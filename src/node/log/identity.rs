//! Identity of a data directory (rule 13), and `format`.
//!
//! A node with a reformatted data directory has forgotten its votes and entries, but has the same node id. So each `format` stores a new
//! random *incarnation*, by which the peers notice the change.
//!
//! `format` writes `identity.tmp` first and renames it to `identity` last. So a directory with only `identity.tmp` contains an unfinished
//! `format`. The next `format` replaces its hard state and first segment, and deletes no other file.

use std::io::IoSlice;
use std::path::{Path, PathBuf};

use tercet_core::base::bytes::ByteReader;
use tercet_core::base::ids::{ClusterId, Incarnation, LogIndex, NodeId, Offset};
use tercet_core::base::layout::{LayoutError, layout};
use tercet_core::base::limits::NODE_ID_MAX;
use tercet_core::entry::Entry;

use super::LogOptions;
use super::disk::{Disk, DiskError, DiskErrorKind, DiskFile};
use super::error::{IdentityError, REPLACE_NODE};
use super::hard_state::{HardStateFile, StoredHardState};
use super::layout::{
    ADDRESSES_NAME, ENTRIES_POSITION, HARD_STATE_NAME, IDENTITY_NAME, IDENTITY_TEMPORARY, LOCK_NAME, Slot,
    belongs_to_archive, encode_head, group_dir, segment_name,
};
use super::scanner::Tail;
use super::zeros::fill_with_zeros;

/// The version of the data directory's format.
pub const FORMAT_VERSION: u32 = 1;
/// `mkfs` creates this directory, so a new mount point contains it.
pub const LOST_AND_FOUND: &str = "lost+found";

layout! {
    /// The cluster, node and incarnation of a data directory.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Identity [magic b"TERCIDN\0", version FORMAT_VERSION] {
        pub node_id: NodeId, from 1, reserved 2;
        /// Follows from the cluster's name, token and node ids. A restored cluster gets another one.
        pub cluster_id: ClusterId;
        /// A random id that each `format` creates.
        pub incarnation: Incarnation, reserved 12;
    }
}

fn explain_files(names: &[String]) -> String {
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let found = names.join(", ");
    if has(HARD_STATE_NAME) && !has(IDENTITY_NAME) {
        return format!(
            "contains the log of a node ({found}), but its file `{IDENTITY_NAME}` is missing; {REPLACE_NODE}"
        );
    }
    format!("is not empty (it contains {found}); keep these files, and choose another directory")
}

impl Identity {
    /// A backup has an id that no node can use.
    pub const fn is_backup(&self) -> bool {
        self.node_id.0 > NODE_ID_MAX
    }

    fn decode(bytes: &[u8], file: &Path) -> Result<Self, IdentityError> {
        let read = Self::parse(&mut ByteReader::new(bytes));
        let file = file.to_owned();
        match (read, bytes.len()) {
            (Ok(identity), Self::BYTES) => Ok(identity),
            (Err(LayoutError::UnknownVersion(version)), Self::BYTES) => {
                Err(IdentityError::UnknownVersion { file, version })
            }
            _ => Err(IdentityError::Corrupt { file }),
        }
    }

    /// Reads the identity of a data directory.
    pub fn read<D: Disk>(disk: &D, data_dir: &Path) -> Result<Self, IdentityError> {
        let file = data_dir.join(IDENTITY_NAME);
        match disk.read_file(&file, 4096) {
            Ok(bytes) => Self::decode(&bytes, &file),
            Err(error) if error.kind() == DiskErrorKind::NotFound => {
                Err(IdentityError::NotFormatted { dir: data_dir.to_owned() })
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Why `format` refused a directory or failed.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error("{} {}", dir.display(), explain_files(names))]
    NotEmpty { dir: PathBuf, names: Vec<String> },
    /// An interrupted call has begun to fill the directory for another cluster.
    #[error(
        "{} contains an unfinished `tercet restore`, or a `tercet format` with other settings: repeat that command, or move its \
         files away",
        dir.display()
    )]
    OtherUnfinished { dir: PathBuf },
    /// The given entry cannot be the first one of a log.
    #[error("the first entry must have index 1, offset 1 and no previous chain")]
    FirstEntry,
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Formats a new or empty data directory. Writes the log with `first_entry`, an empty hard state and the identity, and
/// makes them durable. `first_entry` is the configuration, with the same bytes on every node. After a crash the call
/// can be repeated. Without `first_entry` the log is empty.
///
/// A directory that was formatted for the same node with the same first entry, and never used, stays as it is. Then the
/// returned identity has the incarnation of that earlier call.
pub fn format<D: Disk>(
    disk: &D,
    data_dir: &Path,
    identity: Identity,
    first_entry: Option<&Entry>,
    options: &LogOptions,
) -> Result<Identity, FormatError> {
    if let Some(header) = first_entry.map(Entry::header)
        && (header.index != LogIndex(1) || header.base_offset != Offset(1) || header.prev_chain != 0)
    {
        return Err(FormatError::FirstEntry);
    }
    let entry = first_entry.map_or(&[][..], Entry::bytes);
    create_durably(disk, data_dir)?;
    let group_dir = group_dir(data_dir, options.group());
    if let Some(found) = find_formatted(disk, data_dir, &group_dir, identity, entry) {
        // The earlier call may have been killed before this sync.
        sync_names(disk, data_dir)?;
        return Ok(found);
    }

    // A mount point can't be moved, so a node that is restored or replaced keeps its old files in a subdirectory. For a new cluster or
    // a backup, such a subdirectory means that the path lacks its last part.
    let may_have_old = first_entry.is_none() && identity.node_id.0 <= NODE_ID_MAX;
    // The first check keeps the lock file out of a refused directory. The second one runs under the lock.
    find_unfinished(disk, data_dir, &group_dir, may_have_old)?;
    let _lock = disk.lock(&data_dir.join(LOCK_NAME), true)?;
    let unfinished = find_unfinished(disk, data_dir, &group_dir, may_have_old)?;
    let temporary = data_dir.join(IDENTITY_TEMPORARY);
    // A node that was to begin with a backup must not begin with an empty log.
    let begun =
        disk.read_file(&temporary, 4096).ok().and_then(|bytes| Identity::decode(&bytes, &temporary).ok());
    if begun.is_some_and(|begun| begun.cluster_id != identity.cluster_id) {
        return Err(FormatError::OtherUnfinished { dir: data_dir.to_owned() });
    }

    write_identity(disk, &temporary, &identity)?;
    disk.sync_dir(data_dir)?;
    for path in unfinished {
        disk.remove(&path)?;
    }
    disk.create_dir_all(&group_dir)?;
    let chain = first_entry.map_or(0, Entry::chain);
    write_first_segment(disk, &group_dir, identity, entry, chain, options)?;
    HardStateFile::create(disk, &data_dir.join(HARD_STATE_NAME), &unused_hard_state())?;
    // All other files must be durable before the identity gets its name.
    disk.sync_dir(data_dir)?;
    disk.rename(&temporary, &data_dir.join(IDENTITY_NAME))?;
    sync_names(disk, data_dir)?;
    Ok(identity)
}

/// Creates the data directory and its parents. Each new name needs a sync of the directory that contains it.
pub fn create_durably<D: Disk>(disk: &D, data_dir: &Path) -> Result<(), DiskError> {
    let mut parents = Vec::new();
    for dir in data_dir.ancestors() {
        if dir.as_os_str().is_empty() || disk.exists(dir)? {
            break;
        }
        parents.push(parent_of(dir));
    }
    disk.create_dir_all(data_dir)?;
    parents.into_iter().try_for_each(|parent| disk.sync_dir(parent))
}

fn parent_of(dir: &Path) -> &Path {
    match dir.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        parent => parent.unwrap_or(dir),
    }
}

/// Makes the names in the data directory durable, and the directory's own name.
fn sync_names<D: Disk>(disk: &D, data_dir: &Path) -> Result<(), DiskError> {
    disk.sync_dir(data_dir)?;
    disk.sync_dir(parent_of(data_dir))
}

/// The hard state before the first start. Each start changes it before it writes anything else.
fn unused_hard_state() -> StoredHardState {
    StoredHardState { closed: true, ..StoredHardState::default() }
}

/// Returns the identity of a directory that was formatted for the same node and first entry, and never used.
fn find_formatted<D: Disk>(
    disk: &D,
    data_dir: &Path,
    group_dir: &Path,
    wanted: Identity,
    entry: &[u8],
) -> Option<Identity> {
    let found = Identity::read(disk, data_dir).ok()?;
    let (_, hard_state) = HardStateFile::open(disk, &data_dir.join(HARD_STATE_NAME), false).ok()?;
    // After the entry, or in an empty log, there are zeros.
    let wanted_bytes = [entry, &[0; 8]].concat();
    let mut bytes = vec![0; wanted_bytes.len()];
    let segment = disk.open(&group_dir.join(segment_name(1)), false).ok()?;
    segment.read_at(&mut bytes, ENTRIES_POSITION).ok()?;
    let is_wanted = Identity { incarnation: wanted.incarnation, ..found } == wanted;
    (is_wanted && hard_state == unused_hard_state() && bytes == wanted_bytes).then_some(found)
}

/// Lists the files of an unfinished `format`, which the next one replaces. Without `identity.tmp` there are none.
fn find_unfinished<D: Disk>(
    disk: &D,
    data_dir: &Path,
    group_dir: &Path,
    may_have_old: bool,
) -> Result<Vec<PathBuf>, FormatError> {
    let is_unfinished = disk.exists(&data_dir.join(IDENTITY_TEMPORARY))?;
    let mut unfinished = Vec::new();
    let mut others = Vec::new();
    for name in disk.list(data_dir)? {
        let path = data_dir.join(&name);
        match name.as_str() {
            LOST_AND_FOUND | LOCK_NAME | IDENTITY_TEMPORARY | ADDRESSES_NAME => {}
            HARD_STATE_NAME if is_unfinished => unfinished.push(path),
            _ if is_unfinished && path == group_dir => {
                // An interrupted restore leaves the directories of its archive.
                for name in disk.list(group_dir)?.into_iter().filter(|name| !belongs_to_archive(name)) {
                    let is_first = name == segment_name(1);
                    if is_first { unfinished.push(path.join(name)) } else { others.push(name) }
                }
            }
            _ if may_have_old && (name.starts_with("old") || has_node_files(disk, &path)) => {}
            _ => others.push(name),
        }
    }
    if others.is_empty() {
        return Ok(unfinished);
    }
    // A few names are enough for the error message.
    others.truncate(5);
    Err(FormatError::NotEmpty { dir: data_dir.to_owned(), names: others })
}

/// Whether this is a data directory or a backup, also a damaged one.
fn has_node_files<D: Disk>(disk: &D, dir: &Path) -> bool {
    [IDENTITY_NAME, IDENTITY_TEMPORARY, HARD_STATE_NAME]
        .iter()
        .any(|name| matches!(disk.exists(&dir.join(name)), Ok(true)))
}

fn write_identity<D: Disk>(disk: &D, path: &Path, identity: &Identity) -> Result<(), DiskError> {
    let bytes = identity.encode();
    // An existing file is overwritten and never removed, because it marks the other files as unfinished.
    let file =
        if disk.exists(path)? { disk.open(path, true)? } else { disk.create(path, bytes.len() as u64)? };
    file.write_at(&[IoSlice::new(&bytes)], 0)?;
    file.sync_data()
}

fn write_first_segment<D: Disk>(
    disk: &D,
    group_dir: &Path,
    identity: Identity,
    entry: &[u8],
    chain: u64,
    options: &LogOptions,
) -> Result<(), DiskError> {
    let header = Tail::START.next_segment(1, identity.cluster_id, options);
    let end_position = ENTRIES_POSITION + entry.len() as u64;
    let slot = Slot {
        flushed_index: LogIndex(u64::from(!entry.is_empty())),
        end_position,
        chain,
        clean: true,
        ..Slot::fresh(&header, LogIndex::ZERO)
    };
    let file = disk.create(&group_dir.join(segment_name(1)), options.segment_bytes())?;
    let head = encode_head(&header, &slot);
    file.write_at(&[IoSlice::new(&head), IoSlice::new(entry)], 0)?;
    // Without the zeros, the first write to each block would make its sync wait for the file system's journal, and so for data of other
    // processes.
    fill_with_zeros(&file, end_position, options.segment_bytes())?;
    file.sync_data()?;
    disk.sync_dir(group_dir)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::path::Path;

    use tercet_core::base::checksum::crc32;
    use tercet_core::base::ids::{ClusterId, Incarnation, NodeId};

    use super::{Identity, IdentityError};

    const IDENTITY_BYTES: usize = 64;

    #[test]
    fn identity_has_one_encoding() {
        let identity = Identity { cluster_id: ClusterId(7), node_id: NodeId(1), incarnation: Incarnation(9) };
        let read = |bytes: &[u8]| Identity::decode(bytes, Path::new("identity"));
        let bytes = identity.encode();
        assert_eq!(read(&bytes).unwrap(), identity);
        for at in [14, 15, 48, 59] {
            let mut bytes = bytes;
            bytes[at] = 1;
            let crc = crc32(&bytes[..IDENTITY_BYTES - 4]).to_le_bytes();
            bytes[IDENTITY_BYTES - 4..].copy_from_slice(&crc);
            assert_matches!(read(&bytes), Err(IdentityError::Corrupt { .. }), "reserved byte {at}");
        }
        for bytes in [&bytes[..IDENTITY_BYTES - 1], &[&bytes[..], &[0]].concat()] {
            assert_matches!(read(bytes), Err(IdentityError::Corrupt { .. }), "{} bytes", bytes.len());
        }
    }
}
