//! The backup that an update replaces: where its log ends, and which of its objects are intact.
//!
//! An object is intact if the store reports its size and its tag. Any other is read, and compared with its checksum. So an update reads a
//! whole directory, but nothing of a bucket, unless somebody has copied the backup there.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use tercet_core::base::ids::{Incarnation, LogIndex, Offset};
use tercet_core::entry::LogHistory;

use super::disk::BackupDisk;
use super::error::BackupError;
use super::manifest::{Contents, LogPart, Manifest, OBJECT_BYTES, Object, extend_checksum};
use super::names::log_of;
use super::new_log::read_options;
use super::store::{Listing, Store, StoreError, request_each};
use super::tree::Tree;
use crate::archive::{ARCHIVE_NAME, Origins};
use crate::log::{self, DiskError};

/// A smaller last part is written again with the new entries, so that frequent updates don't leave many objects.
const PART_BYTES_MIN: u64 = 1 << 20;

/// The first and the last entry of a log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub first_index: LogIndex,
    pub first_offset: Offset,
    pub last_index: LogIndex,
    pub last_chain: u64,
}

pub(super) struct OldBackup {
    pub disk: BackupDisk,
    pub dir: PathBuf,
    pub contents: Contents,
    incarnation: Incarnation,
    /// `None`: it is of release 0.5 or earlier, and its log is damaged.
    pub extent: Option<Extent>,
    /// By their keys, and with their checksums.
    pub intact: BTreeMap<String, Object>,
    /// The keys of the objects that are missing or damaged.
    pub damaged: Vec<String>,
}

/// Returns the object with its checksum, if it is intact.
fn check_object(
    store: &dyn Store,
    manifest: &Manifest,
    listing: &Listing,
    object: &Object,
) -> Result<Option<Object>, StoreError> {
    let Some(listed) = listing.get(&object.key).filter(|listed| listed.bytes == object.bytes) else {
        return Ok(None);
    };
    if object.checksum != 0 && listed.tag.is_some_and(|tag| manifest.tags.get(&object.key) == Some(&tag)) {
        return Ok(Some(object.clone()));
    }
    let mut checksum = 0;
    for start in (0..object.bytes).step_by(OBJECT_BYTES) {
        let range = start..object.bytes.min(start + OBJECT_BYTES as u64);
        let Some(bytes) = store.read(&object.key, range)? else { return Ok(None) };
        checksum = extend_checksum(checksum, &bytes);
    }
    Ok([0, checksum].contains(&object.checksum).then(|| Object { checksum, ..object.clone() }))
}

impl OldBackup {
    /// `None`: the manifest has no backup.
    pub fn check(
        store: &Arc<dyn Store>,
        manifest: &Manifest,
        listing: &Listing,
    ) -> Result<Option<Self>, BackupError> {
        let Some(contents) = manifest.current.clone() else { return Ok(None) };
        let tree = Tree::new(Arc::clone(store), manifest.header.cluster_id, contents.clone());
        let mut old = Self {
            disk: BackupDisk::Stored(Arc::new(tree)),
            dir: store.address().to_owned(),
            contents,
            incarnation: manifest.header.incarnation,
            extent: None,
            intact: BTreeMap::new(),
            damaged: Vec::new(),
        };
        old.extent = old.read_extent();
        old.disk.check()?;

        // The segments of an adopted backup are of no use.
        let is_useful = |object: &&Object| !old.is_adopted() || object.key.contains(ARCHIVE_NAME);
        let objects = Vec::from_iter(old.contents.objects().filter(is_useful).cloned());
        let checked = request_each(&objects, |object| check_object(&**store, manifest, listing, object))?;
        for (object, intact) in objects.into_iter().zip(checked) {
            match intact {
                Some(intact) => drop(old.intact.insert(object.key, intact)),
                None => old.damaged.push(object.key),
            }
        }
        Ok(Some(old))
    }

    /// Whether it is of release 0.5 or earlier. Then no checksum has shown that its archive is intact.
    pub const fn is_adopted(&self) -> bool {
        self.contents.log.is_empty()
    }

    fn read_extent(&self) -> Option<Extent> {
        if let Some((first, last)) = self.contents.log.first().zip(self.contents.log.last()) {
            return Some(Extent {
                first_index: first.header.base_index,
                first_offset: first.header.base_offset,
                last_index: last.header.last_index,
                last_chain: last.header.last_chain,
            });
        }
        let mut extent = None::<Extent>;
        let read = log::read_entries(&self.disk, &self.dir, &read_options(), &mut |entry, _| {
            let header = entry.header();
            extent = Some(Extent {
                first_index: extent.map_or(header.index, |extent| extent.first_index),
                first_offset: extent.map_or(header.base_offset, |extent| extent.first_offset),
                last_index: header.index,
                last_chain: entry.chain(),
            });
        });
        read.ok().and(extent)
    }

    /// The parts that a log from `first` on can use, by their first entries.
    pub fn list_parts(&self, first: LogIndex) -> BTreeMap<LogIndex, &LogPart> {
        let parts = match self.contents.log.split_last() {
            Some((last, earlier)) if last.object.bytes < PART_BYTES_MIN => earlier,
            _ => &self.contents.log,
        };
        let is_usable =
            |part: &&LogPart| part.header.base_index >= first && self.intact.contains_key(&part.object.key);
        parts.iter().filter(is_usable).map(|part| (part.header.base_index, part)).collect()
    }

    /// Gives a new backup the intact files of the archive, unless they are foreign, or from rules after this index.
    pub fn share_archive(&self, new: &Tree, rules: LogIndex, history: &LogHistory) -> Result<(), DiskError> {
        let origins = Origins::read(&self.disk, &log_of(&self.dir), self.incarnation, history)?;
        for file in origins.own.iter().filter(|file| file.header.newest_rules <= rules) {
            let name = format!("{}/{ARCHIVE_NAME}/{file}", log_of("".as_ref()).display());
            let objects = self.contents.files.get(&name).into_iter().flatten();
            if let Some(intact) = objects.map(|object| self.intact.get(&object.key).cloned()).collect() {
                new.insert(name, intact);
            }
        }
        Ok(())
    }
}
