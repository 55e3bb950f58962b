//! Opens what a command reads: a backup, one of its previous backups, or a data directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::claim::StoredManifest;
use super::directory::DirectoryStore;
use super::disk::BackupDisk;
use super::manifest::{MANIFEST_NAME, Manifest};
use super::names::{parse_previous_name, to_previous_name};
use super::released;
use super::store::{Store, StoreError};
use super::tree::Tree;
use crate::log::Lock;

/// A data directory on its disk. Call [`BackupDisk::check`] after reading.
pub struct Input {
    pub disk: BackupDisk,
    pub dir: PathBuf,
}

/// The address of the store, and the number of a previous backup in it.
fn split_address(address: &Path) -> (&Path, Option<u32>) {
    let number = address.file_name().and_then(|name| parse_previous_name(name.to_str()?));
    (address.parent().filter(|_| number.is_some()).unwrap_or(address), number)
}

impl Input {
    /// The directory of a node. Nothing is read yet.
    pub fn of_node(dir: &Path) -> Self {
        Self { disk: BackupDisk::Real, dir: dir.to_owned() }
    }

    /// An update can't change the backup while the result exists.
    ///
    /// # Errors
    /// The backup is in use or unfinished, or its manifest is damaged.
    pub fn open_directory(dir: &Path) -> Result<Self, StoreError> {
        let (store_dir, previous) = split_address(dir);
        let plain = Self::of_node(&released::find_backup(dir));
        if !store_dir.join(MANIFEST_NAME).exists() {
            return Ok(plain);
        }
        let store = Arc::new(DirectoryStore::for_reading(store_dir));
        let lock = store.take_lock(false)?;
        match Self::open(store, dir, previous, lock) {
            // It is a link to a backup elsewhere.
            Err(_) if previous.is_some() && dir.is_symlink() => Ok(plain),
            opened => opened,
        }
    }

    /// `connect` gets the address of the store.
    ///
    /// # Errors
    /// The store fails, or has no such backup.
    pub fn open_store(
        address: &Path,
        connect: impl FnOnce(&Path) -> Result<Arc<dyn Store>, StoreError>,
    ) -> Result<Self, StoreError> {
        let (of_store, previous) = split_address(address);
        Self::open(connect(of_store)?, address, previous, None)
    }

    fn open(
        store: Arc<dyn Store>,
        address: &Path,
        previous: Option<u32>,
        lock: Option<Lock>,
    ) -> Result<Self, StoreError> {
        let refuse = |what: &str| StoreError::Unusable(format!("{} {what}", store.address().display()));
        let mut manifest = match StoredManifest::read(&*store)?.map(|stored| stored.manifest) {
            Some(manifest) if manifest.current.is_some() => manifest,
            claimed => {
                let identity = released::read_identity(&*store)?.ok_or_else(|| match claimed {
                    Some(_) => refuse(
                        "is incomplete, because `tercet backup` runs or was interrupted; let it finish",
                    ),
                    None => refuse("contains no backup; check the address"),
                })?;
                let mut manifest = Manifest::new(identity.cluster_id, identity.incarnation);
                released::adopt(&mut manifest, &store.list(usize::MAX)?);
                manifest
            }
        };
        let contents = match previous {
            None => manifest.current.take().expect("it was found or adopted"),
            Some(number) => manifest.previous.remove(&number).ok_or_else(|| {
                refuse(&format!("has no {}; an update lists the previous backups", to_previous_name(number)))
            })?,
        };
        let tree = Tree::new(store, manifest.header.cluster_id, contents).for_reading(address, lock);
        Ok(Self { disk: BackupDisk::Stored(Arc::new(tree)), dir: address.to_owned() })
    }
}
