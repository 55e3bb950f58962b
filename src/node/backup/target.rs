//! The place to which a run writes: what it refuses, and what each new manifest has.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tercet_core::base::ids::{ClusterId, LogIndex};
use tercet_core::base::text::shown;

use super::claim::{Claim, StoredManifest, delete_garbage};
use super::error::BackupError;
use super::kept::{PreviousBackup, next_number};
use super::manifest::{Contents, MANIFEST_NAME, Manifest, ManifestHeader, Object, parse_run};
use super::names::{parse_previous_name, to_previous_name};
use super::old::OldBackup;
use super::released;
use super::store::{Listing, Store, StoreError};
use super::tree::Tree;
use super::uploads::Uploads;
use crate::lifecycle::random_incarnation;
use crate::log::layout::IDENTITY_NAME;
use crate::log::{Disk, Identity, Lock, RealDisk};

/// A message names at most so many files.
const NAMES_MAX: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// The store must be empty.
    Create,
    /// The store must have a backup. An empty directory can be a share that isn't mounted.
    Update,
    CreateOrUpdate,
}

/// A store that a run may use. Nothing is changed yet.
pub(super) struct Inspected {
    store: Arc<dyn Store>,
    stored: Option<StoredManifest>,
    /// Of a backup that has no manifest yet.
    released: Option<Identity>,
}

impl Inspected {
    pub fn inspect(store: Arc<dyn Store>, mode: Mode) -> Result<Self, StoreError> {
        let address = store.address();
        let refuse = |what: &str| Err(StoreError::Unusable(format!("{} {what}", address.display())));
        let stored = StoredManifest::read(&*store)?;
        let has_current = stored.as_ref().is_some_and(|stored| stored.manifest.current.is_some());
        let released = match has_current {
            true => None,
            // An update never replaces the data directory of a node.
            false => released::read_identity(&*store)?.filter(Identity::is_backup),
        };
        let has_backup = has_current || released.is_some();
        if has_backup && mode == Mode::Create {
            return refuse("is not empty, but has a backup; use --update, or another address");
        }
        if !has_backup && stored.is_none() {
            if mode == Mode::Update {
                return refuse("contains no backup; make the first one with --output");
            }
            if address.file_name().and_then(|name| parse_previous_name(name.to_str()?)).is_some() {
                return refuse("is the name of a previous backup; use another address");
            }
            let listing = store.list(NAMES_MAX)?;
            let names = BTreeSet::from_iter(listing.keys().filter_map(|key| key.split('/').next()));
            if !names.is_empty() {
                let names = Vec::from_iter(names.into_iter().take(NAMES_MAX)).join(", ");
                return refuse(&format!(
                    "is not empty (it contains {}), and has no {MANIFEST_NAME}; keep these files, and choose another address",
                    shown(&names)
                ));
            }
        }
        Ok(Self { store, stored, released })
    }

    pub fn claim(self, cluster_id: ClusterId) -> Result<Target, BackupError> {
        let Self { store, stored, released } = self;
        let (manifest, version) = stored.map(|stored| (stored.manifest, stored.version)).unzip();
        let of_backup =
            manifest.as_ref().filter(|it| it.current.is_some()).map(Manifest::identity).or(released);
        if of_backup.is_some_and(|identity| identity.cluster_id != cluster_id) {
            return Err(BackupError::BadDirectory(format!(
                "{} is a backup of another cluster; make a new one at another address, with --output",
                store.address().display()
            )));
        }
        let incarnation = of_backup.map_or_else(random_incarnation, |identity| Ok(identity.incarnation))?;
        let mut manifest = manifest.unwrap_or_else(|| Manifest::new(cluster_id, incarnation));
        manifest.header = ManifestHeader { cluster_id, incarnation, ..manifest.header };

        let lock = store.lock()?;
        let listing = store.list(usize::MAX)?;
        let mut keys = listing.keys().cloned().collect();
        // On a full disk, even the claim needs the space of killed runs. One of them can have committed before the lock was taken.
        if lock.is_some() && store.read_manifest()?.map(|stored| stored.version) == version {
            let _ = delete_garbage(&*store, &manifest, manifest.header.run, &mut keys);
        }
        let mut claim = Claim::take(Arc::clone(&store), manifest, version, keys, RealDisk.random())?;
        // This frees the space of killed runs. The last sweep reports an error.
        let _ = claim.sweep();
        let mut next = claim.manifest().clone();
        if released.is_some() {
            released::adopt(&mut next, &listing);
        }
        let uploads = Arc::new(Mutex::new(Uploads::new(Arc::clone(&store), claim.run())));
        Ok(Target { store, listing, claim, next, uploads, _lock: lock })
    }
}

pub(super) struct Target {
    store: Arc<dyn Store>,
    listing: Listing,
    claim: Claim,
    /// The manifest that the next commit writes. Until the first one, it has the old backup.
    next: Manifest,
    uploads: Arc<Mutex<Uploads>>,
    _lock: Option<Lock>,
}

impl Target {
    pub fn address(&self) -> &Path {
        self.store.address()
    }

    pub const fn identity(&self) -> Identity {
        self.next.identity()
    }

    pub const fn covered_index(&self) -> LogIndex {
        self.next.header.covered_index
    }

    pub fn uploaded_bytes(&self) -> u64 {
        self.uploads.lock().bytes
    }

    /// Call this once, before the first commit.
    pub fn check_old_backup(&mut self) -> Result<Option<OldBackup>, BackupError> {
        let old = OldBackup::check(&self.store, &self.next, &self.listing)?;
        for object in old.iter().flat_map(|old| old.intact.values()) {
            self.next.tags.extend(self.listing[&object.key].tag.map(|tag| (object.key.clone(), tag)));
            self.uploads.lock().stored.insert(object.checksum, object.clone());
        }
        Ok(old)
    }

    /// A backup without files.
    pub fn begin(&self) -> Arc<Tree> {
        let tree = Tree::new(Arc::clone(&self.store), self.next.header.cluster_id, Contents::default());
        Arc::new(tree.for_writing(Arc::clone(&self.uploads)))
    }

    /// From the next commit on, the old backup is a previous one.
    pub fn keep(&mut self, old: &OldBackup) -> Result<(), StoreError> {
        let mut contents = old.contents.clone();
        if old.is_adopted() {
            // With this file in its place, release 0.5 would take the previous backup for the current one.
            let identity = self.uploads.lock().add(self.identity().encode().to_vec())?;
            contents.files.insert(IDENTITY_NAME.to_owned(), vec![identity]);
        }
        self.next.previous.insert(next_number(&self.next, &self.listing), contents);
        let last_index = old.extent.map_or(LogIndex::ZERO, |extent| extent.last_index);
        self.next.header.covered_index = self.covered_index().max(last_index);
        Ok(())
    }

    /// Reads no object. `damaged` are the keys of those that are known to be damaged.
    pub fn list_previous(&self, damaged: &[String]) -> Vec<PreviousBackup> {
        let is_intact = |object: &Object| match self.listing.get(&object.key) {
            Some(listed) => listed.bytes == object.bytes && !damaged.contains(&object.key),
            None => parse_run(&object.key) == Some(self.claim.run()),
        };
        let describe = |(number, contents): (&u32, &Contents)| PreviousBackup {
            number: *number,
            address: self.address().join(to_previous_name(*number)),
            is_damaged: !contents.objects().all(is_intact),
        };
        self.next.previous.iter().map(describe).collect()
    }

    /// Deletes these previous backups. Call this while the run has no uncommitted object.
    pub fn prune(&mut self, pruned: &[PreviousBackup]) -> Result<(), StoreError> {
        self.next.previous.retain(|number, _| pruned.iter().all(|previous| previous.number != *number));
        self.claim.commit(self.next.clone())?;
        // The last sweep reports an error.
        let _ = self.sweep();
        Ok(())
    }

    /// From the next commit on, the changes of rules up to this entry keep no backup.
    pub const fn accept_changes(&mut self, last_index: LogIndex) {
        self.next.header.covered_index = last_index;
    }

    fn finish_uploads(&mut self) -> Result<(), StoreError> {
        let mut uploads = self.uploads.lock();
        let finished = uploads.wait_until(0);
        for (key, tag) in std::mem::take(&mut uploads.ended) {
            self.next.tags.extend(tag.map(|tag| (key.clone(), tag)));
            self.claim.add_keys([key]);
        }
        finished
    }

    /// Makes these contents the backup.
    pub fn commit(&mut self, contents: Contents) -> Result<(), StoreError> {
        self.finish_uploads()?;
        // The next sweep can delete these objects.
        self.uploads.lock().stored.clear();
        assert!(contents.objects().all(|object| self.claim.may_exist(&object.key)), "no object was deleted");
        self.next.current = Some(contents);
        self.next.adopted.retain(|key| self.claim.may_exist(key));
        self.claim.commit(self.next.clone())
    }

    /// Deletes all objects that the last commit lacks, also those of this run.
    pub fn sweep(&mut self) -> Result<(), StoreError> {
        // An object whose upload has failed is garbage too.
        let _ = self.finish_uploads();
        self.claim.sweep()
    }
}
