//! Keeps a backup valid while commands are killed, or run at the same time.
//!
//! A bucket has no lock. So a run first *claims* the manifest: it raises the number there with a conditional write. Its *commit* is another
//! conditional write, which fails if a later run has claimed the manifest meanwhile. So a new manifest only has objects of the manifest
//! before it, and of its own run.
//!
//! Therefore an object is garbage for ever if it is not from a later run, and a manifest of this or a later run lacks it. Only such objects
//! are deleted.

use std::collections::BTreeSet;
use std::sync::Arc;

use tercet_core::base::layout::LayoutError;

use super::manifest::{MANIFEST_NAME, Manifest, parse_run};
use super::store::{Store, StoreError, Versioned, request_each};

/// A manifest, as a store has it.
pub(super) struct StoredManifest {
    pub manifest: Manifest,
    pub version: String,
}

impl StoredManifest {
    pub fn read(store: &dyn Store) -> Result<Option<Self>, StoreError> {
        let Some(Versioned { bytes, version }) = store.read_manifest()? else { return Ok(None) };
        let path = store.address().join(MANIFEST_NAME);
        match Manifest::decode(&bytes) {
            Ok(manifest) => Ok(Some(Self { manifest, version })),
            Err(LayoutError::UnknownVersion(_)) => Err(StoreError::Unusable(format!(
                "{} is from a later release of Tercet; upgrade this program",
                path.display()
            ))),
            Err(_) => Err(StoreError::Damaged(format!(
                "{} is damaged, or not from Tercet; use another backup, or make a new one at another address",
                path.display()
            ))),
        }
    }
}

pub(super) struct Claim {
    store: Arc<dyn Store>,
    run: u64,
    /// Of this run, or of a later one. `None`: a write has failed, and can still take effect.
    known: Option<Manifest>,
    /// Of this run's last write.
    version: Option<String>,
    /// The objects that may exist.
    keys: BTreeSet<String>,
}

impl Claim {
    /// `manifest` is the stored one with this version, or else a new one. `keys` were listed after it was read.
    pub fn take(
        store: Arc<dyn Store>,
        mut manifest: Manifest,
        version: Option<String>,
        keys: BTreeSet<String>,
        nonce: u64,
    ) -> Result<Self, StoreError> {
        manifest.header.run += 1;
        manifest.header.nonce = nonce;
        let bytes = manifest.encode();
        let mut claim = Self { store, run: manifest.header.run, known: None, version, keys };
        claim.commit(manifest)?;
        // Some servers accept the conditions without checking them.
        for wrong_version in [None, Some("\"00000000000000000000000000000000\"")] {
            if claim.store.replace_manifest(&bytes, wrong_version)?.is_some() {
                return Err(StoreError::Unusable(format!(
                    "the server of {} ignores conditional writes, so two commands could damage the backup; upgrade the server, or \
                     back up into a directory",
                    claim.store.address().display()
                )));
            }
        }
        Ok(claim)
    }

    pub const fn run(&self) -> u64 {
        self.run
    }

    /// The manifest that this run has written last. Call this only before the first error.
    pub const fn manifest(&self) -> &Manifest {
        self.known.as_ref().expect("no write has failed")
    }

    /// Lets a later sweep delete these objects of this run.
    pub fn add_keys(&mut self, keys: impl IntoIterator<Item = String>) {
        self.keys.extend(keys);
    }

    /// All objects of this manifest must be stored.
    pub fn commit(&mut self, manifest: Manifest) -> Result<(), StoreError> {
        assert_eq!(manifest.header.run, self.run, "a run writes only its own number");
        let bytes = manifest.encode();
        self.known = None;
        let mut version = self.store.replace_manifest(&bytes, self.version.as_deref())?;
        if version.is_none() {
            // The condition also fails for the retry of a write whose answer was lost.
            match StoredManifest::read(&*self.store)? {
                Some(stored) if stored.manifest.encode() == bytes => version = Some(stored.version),
                stored => {
                    self.known = stored.map(|it| it.manifest).filter(|it| it.header.run > self.run);
                    return Err(StoreError::Failed(format!(
                        "another `tercet backup` has begun to update {}, so this one ends; the backup is valid. Run one at a time",
                        self.store.address().display()
                    )));
                }
            }
        }
        self.version = version;
        self.known = Some(manifest);
        Ok(())
    }

    /// Deletes the garbage. That includes the objects of this run that it has not committed.
    pub fn sweep(&mut self) -> Result<(), StoreError> {
        let Some(manifest) = &self.known else { return Ok(()) };
        delete_garbage(&*self.store, manifest, self.run, &mut self.keys)
    }

    pub fn may_exist(&self, key: &str) -> bool {
        self.keys.contains(key)
    }
}

/// Deletes the objects among `keys` that the manifest lacks. No run up to `last_run` may be able to commit them.
pub(super) fn delete_garbage(
    store: &dyn Store,
    manifest: &Manifest,
    last_run: u64,
    keys: &mut BTreeSet<String>,
) -> Result<(), StoreError> {
    assert!(
        last_run <= manifest.header.run,
        "only the manifest of the same or a later run proves that an object is garbage"
    );
    let used = manifest.list_keys();
    let is_deletable =
        |key: &String| parse_run(key).is_some_and(|run| run <= last_run) || manifest.adopted.contains(key);
    let garbage =
        Vec::from_iter(keys.iter().filter(|key| is_deletable(key) && !used.contains(&***key)).cloned());
    request_each(&garbage, |key| store.delete(key))?;
    for key in &garbage {
        keys.remove(key);
    }
    store.sync()
}

#[cfg(test)]
#[path = "claim_tests.rs"]
mod tests;
