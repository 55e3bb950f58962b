//! A directory as the store of a backup. It needs only a lock and a rename, so NFS and SMB work.
//!
//! Objects are flushed before the manifest that names them. Deletions are flushed too, because erased events must not come back.

use std::fs::{self, File};
use std::io::{self, IoSlice, Read, Seek};
use std::ops::Range;
use std::path::{Path, PathBuf};

use tercet_core::base::checksum::hash64;

use super::manifest::{MANIFEST_NAME, OBJECTS_NAME};
use super::names::parse_previous_name;
use super::released;
use super::store::{Listed, Listing, Store, StoreError, Tag, Versioned};
use crate::log::layout::LOCK_NAME;
use crate::log::{
    Disk, DiskError, DiskErrorKind, DiskFile, Identity, LOST_AND_FOUND, Lock, RealDisk, create_durably,
};

const MANIFEST_TEMPORARY: &str = "manifest.tmp";

/// Whether a subdirectory with this name belongs to the backup.
fn is_reserved(name: &str) -> bool {
    name == OBJECTS_NAME || parse_previous_name(name).is_some() || released::is_reserved(name)
}

/// Refuses a directory that an update of another backup would delete. Both the given path and the resolved path are checked, because a
/// symbolic link can lead into such a directory, or out of it.
pub(super) fn check_unowned(dir: &Path) -> Result<(), StoreError> {
    let find_owner = |path: &Path| {
        let owner = path.parent()?;
        let is_backup = || {
            owner.join(MANIFEST_NAME).is_file()
                || Identity::read(&RealDisk, owner).is_ok_and(|identity| identity.is_backup())
        };
        (is_reserved(path.file_name()?.to_str()?) && is_backup()).then(|| owner.to_owned())
    };
    let existing = dir.ancestors().find_map(|path| path.canonicalize().ok());
    let paths = [std::path::absolute(dir).ok(), existing];
    match paths.iter().flatten().flat_map(|path| path.ancestors()).find_map(find_owner) {
        Some(owner) => Err(StoreError::Unusable(format!(
            "{} belongs to the backup {}; use another directory. To delete a previous backup, update its owner with --prune",
            dir.display(),
            owner.display()
        ))),
        None => Ok(()),
    }
}

impl From<DiskError> for StoreError {
    fn from(error: DiskError) -> Self {
        match error.kind() {
            DiskErrorKind::Io => Self::Failed(error.to_string()),
            DiskErrorKind::Full => {
                Self::Failed(format!("{error}; free some space, or delete previous backups with --prune"))
            }
            _ => Self::Unusable(error.to_string()),
        }
    }
}

/// `None`: the file doesn't exist.
fn unless_missing<T>(
    operation: &'static str,
    path: &Path,
    result: io::Result<T>,
) -> Result<Option<T>, StoreError> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(|error| DiskError::new(operation, path, error).into()),
    }
}

pub struct DirectoryStore {
    dir: PathBuf,
}

impl DirectoryStore {
    /// # Errors
    /// The directory is a part of another backup.
    pub fn for_writing(dir: &Path) -> Result<Self, StoreError> {
        check_unowned(dir).map(|()| Self::for_reading(dir))
    }

    pub(super) fn for_reading(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// Readers share the lock. They need none if no command has ever made the file.
    pub(super) fn take_lock(&self, is_exclusive: bool) -> Result<Option<Lock>, StoreError> {
        match RealDisk.lock(&self.dir.join(LOCK_NAME), is_exclusive) {
            Err(error) if error.kind() == DiskErrorKind::NotFound && !is_exclusive => Ok(None),
            Err(error) if error.kind() == DiskErrorKind::Locked => Err(StoreError::Unusable(format!(
                "{} is in use by another backup or a restore; wait until that has ended",
                self.dir.display()
            ))),
            lock => Ok(Some(lock?)),
        }
    }

    /// Of other subdirectories than the backup's own, only the name is listed.
    fn list_below(&self, prefix: &str, listing: &mut Listing) -> Result<(), StoreError> {
        let dir = self.dir.join(prefix);
        for entry in unless_missing("list", &dir, fs::read_dir(&dir))?.into_iter().flatten() {
            let found = entry.and_then(|entry| Ok((entry.file_name(), entry.metadata()?)));
            let Some((name, metadata)) = unless_missing("list", &dir, found)? else { continue };
            let key = format!("{prefix}{}", name.to_string_lossy());
            if metadata.is_dir() && (!prefix.is_empty() || is_reserved(&key)) {
                self.list_below(&format!("{key}/"), listing)?;
            } else if ![LOCK_NAME, MANIFEST_TEMPORARY, LOST_AND_FOUND].contains(&&*key) {
                listing.insert(key, Listed { bytes: metadata.len(), tag: None });
            }
        }
        Ok(())
    }

    fn write_file(&self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        let file = RealDisk.recreate(&self.dir.join(name), 0)?;
        file.write_at(&[IoSlice::new(bytes)], 0)?;
        file.sync_data()?;
        // A backup would push the log of a node on the same machine out of the cache.
        file.drop_from_cache(0, bytes.len() as u64);
        Ok(())
    }
}

fn to_version(manifest: &[u8]) -> String {
    hash64(0, manifest).to_string()
}

impl Store for DirectoryStore {
    fn address(&self) -> &Path {
        &self.dir
    }

    fn lock(&self) -> Result<Option<Lock>, StoreError> {
        create_durably(&RealDisk, &self.dir.join(OBJECTS_NAME))?;
        self.take_lock(true)
    }

    fn list(&self, _count: usize) -> Result<Listing, StoreError> {
        let mut listing = Listing::new();
        self.list_below("", &mut listing).map(|()| listing)
    }

    fn read(&self, key: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, StoreError> {
        let path = self.dir.join(key);
        let Some(mut file) = unless_missing("open", &path, File::open(&path))? else { return Ok(None) };
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        let read = file
            .seek(io::SeekFrom::Start(range.start))
            .and_then(|_| file.take(range.end - range.start).read_to_end(&mut bytes));
        match read {
            // The object ends at a bad sector, so an update replaces it.
            Err(error) if error.raw_os_error() == Some(libc::EIO) => Ok(Some(bytes)),
            read => Ok(unless_missing("read", &path, read)?.map(|_| bytes)),
        }
    }

    fn write(&self, key: &str, bytes: &[u8]) -> Result<Option<Tag>, StoreError> {
        Ok(self.write_file(key, bytes).map(|()| None)?)
    }

    fn delete(&self, key: &str) -> Result<(), StoreError> {
        let path = self.dir.join(key);
        unless_missing("delete", &path, fs::remove_file(&path))?;
        if path.parent() == Some(&self.dir.join(OBJECTS_NAME)) {
            return Ok(());
        }
        // The directories of an adopted backup go with their last file.
        let mut parents = path.ancestors().skip(1);
        let kept = parents.find(|dir| *dir == self.dir || fs::remove_dir(dir).is_err());
        match RealDisk.sync_dir(kept.unwrap_or(&self.dir)) {
            // Another thread has removed it, and syncs its parent.
            Err(error) if error.kind() == DiskErrorKind::NotFound => Ok(()),
            synced => Ok(synced?),
        }
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(RealDisk.sync_dir(&self.dir.join(OBJECTS_NAME))?)
    }

    fn read_manifest(&self) -> Result<Option<Versioned>, StoreError> {
        let path = self.dir.join(MANIFEST_NAME);
        let bytes = unless_missing("read", &path, fs::read(&path))?;
        Ok(bytes.map(|bytes| Versioned { version: to_version(&bytes), bytes }))
    }

    /// The lock makes the comparison and the rename one step.
    fn replace_manifest(&self, bytes: &[u8], version: Option<&str>) -> Result<Option<String>, StoreError> {
        if self.read_manifest()?.map(|stored| stored.version).as_deref() != version {
            return Ok(None);
        }
        self.sync()?;
        self.write_file(MANIFEST_TEMPORARY, bytes)?;
        RealDisk.rename(&self.dir.join(MANIFEST_TEMPORARY), &self.dir.join(MANIFEST_NAME))?;
        RealDisk.sync_dir(&self.dir)?;
        Ok(Some(to_version(bytes)))
    }
}
