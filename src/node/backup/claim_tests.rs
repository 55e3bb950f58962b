//! Runs meet in a store in memory, at each request. They are killed, lose answers, and their writes arrive late.

use std::assert_matches;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tercet_core::base::checksum::{hash64, mix64};
use tercet_core::base::ids::{ClusterId, Incarnation};

use super::{Claim, StoredManifest};
use crate::backup::manifest::{Contents, Manifest, Object, to_key};
use crate::backup::store::{Listed, Listing, Store, StoreError, Tag, Versioned};
use crate::log::Lock;

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Vec<u8>>,
    manifest: Option<Vec<u8>>,
    /// Conditional writes that are still on their way.
    late: Vec<(Vec<u8>, Option<String>)>,
    random: u64,
    /// How many runs wait in a request for the present one.
    depth: u32,
    has_faults: bool,
    ignores_conditions: bool,
    commits: u32,
}

fn to_version(bytes: &[u8]) -> String {
    hash64(0, bytes).to_string()
}

impl State {
    fn draw(&mut self) -> u64 {
        self.random = mix64(self.random.wrapping_add(1));
        self.random
    }

    fn has_fault(&mut self, one_in: u64) -> bool {
        self.has_faults && self.draw().is_multiple_of(one_in)
    }

    fn replace(&mut self, bytes: &[u8], version: Option<&str>) -> Option<String> {
        let is_met = self.manifest.as_deref().map(to_version).as_deref() == version;
        (is_met || self.ignores_conditions).then(|| to_version(self.manifest.insert(bytes.to_vec())))
    }

    fn assert_valid(&self) {
        let Some(bytes) = &self.manifest else { return };
        for key in Manifest::decode(bytes).unwrap().list_keys() {
            assert!(self.objects.contains_key(key), "the backup has lost {key}");
        }
    }
}

#[derive(Clone, Default)]
struct Memory(Arc<Mutex<State>>);

impl Memory {
    /// Other runs and late writes can come before the request, and the request can fail.
    fn request<T>(&self, request: impl FnOnce(&mut State) -> T) -> Result<T, StoreError> {
        let mut state = self.0.lock();
        if state.depth < 2 && state.has_fault(12) {
            state.depth += 1;
            drop(state);
            let _ = run(self);
            state = self.0.lock();
            state.depth -= 1;
        }
        if state.has_fault(6)
            && let Some((bytes, version)) = state.late.pop()
        {
            state.replace(&bytes, version.as_deref());
        }
        let result = (!state.has_fault(30)).then(|| request(&mut state));
        state.assert_valid();
        result.ok_or_else(|| StoreError::Unavailable("the connection is lost".to_owned()))
    }
}

impl Store for Memory {
    fn address(&self) -> &Path {
        Path::new("memory")
    }

    fn lock(&self) -> Result<Option<Lock>, StoreError> {
        Ok(None)
    }

    fn list(&self, _: usize) -> Result<Listing, StoreError> {
        self.request(|state| {
            state.objects.keys().map(|key| (key.clone(), Listed { bytes: 0, tag: None })).collect()
        })
    }

    fn read(&self, key: &str, _: Range<u64>) -> Result<Option<Vec<u8>>, StoreError> {
        self.request(|state| state.objects.get(key).cloned())
    }

    fn write(&self, key: &str, bytes: &[u8]) -> Result<Option<Tag>, StoreError> {
        self.request(|state| {
            assert_eq!(state.objects.insert(key.to_owned(), bytes.to_vec()), None, "{key} is used twice");
            None
        })
    }

    /// Deletions run on several threads, so they draw no random number.
    fn delete(&self, key: &str) -> Result<(), StoreError> {
        let mut state = self.0.lock();
        state.objects.remove(key);
        state.assert_valid();
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.request(|_| ())
    }

    fn read_manifest(&self) -> Result<Option<Versioned>, StoreError> {
        self.request(|state| {
            state.manifest.clone().map(|bytes| Versioned { version: to_version(&bytes), bytes })
        })
    }

    fn replace_manifest(&self, bytes: &[u8], version: Option<&str>) -> Result<Option<String>, StoreError> {
        let mut state = self.0.lock();
        if state.has_fault(12) {
            state.late.push((bytes.to_vec(), version.map(str::to_owned)));
            return Err(StoreError::Unavailable("no answer".to_owned()));
        }
        let is_retried = state.has_fault(4);
        drop(state);
        if is_retried {
            self.request(|state| state.replace(bytes, version))?;
        }
        self.request(|state| state.replace(bytes, version))
    }
}

/// Replaces one of three files, twice.
fn run(store: &Memory) -> Result<(), StoreError> {
    let (manifest, version) = match StoredManifest::read(store)? {
        Some(StoredManifest { manifest, version }) => (manifest, Some(version)),
        None => (Manifest::new(ClusterId(1), Incarnation(1)), None),
    };
    let keys = store.list(usize::MAX)?.into_keys().collect();
    let nonce = store.0.lock().draw();
    let mut claim = Claim::take(Arc::new(store.clone()), manifest, version, keys, nonce)?;
    let updated = (1..=2).try_for_each(|number| {
        claim.sweep()?;
        let object = Object { key: to_key(claim.run(), number), bytes: 0, checksum: 0 };
        claim.add_keys([object.key.clone()]);
        store.write(&object.key, &[])?;
        let mut manifest = claim.manifest().clone();
        let name = (store.0.lock().draw() % 3).to_string();
        manifest.current.get_or_insert_with(Contents::default).files.insert(name, vec![object]);
        claim.commit(manifest)?;
        store.0.lock().commits += 1;
        Ok(())
    });
    let is_killed = store.0.lock().has_fault(4);
    if is_killed { updated } else { claim.sweep().and(updated) }
}

#[test]
fn backup_stays_valid_and_garbage_goes() {
    let mut commits = 0;
    let seeds = crate::seeded::count_seeds(200);
    for seed in 0..seeds {
        let store = Memory::default();
        *store.0.lock() = State { random: seed, has_faults: true, ..State::default() };
        for _ in 0..10 {
            let _ = run(&store);
        }
        commits += store.0.lock().commits;
        store.0.lock().has_faults = false;
        run(&store).unwrap();
        let manifest = StoredManifest::read(&store).unwrap().unwrap().manifest;
        assert!(store.0.lock().objects.keys().eq(manifest.list_keys()), "seed {seed}");
    }
    assert!(u64::from(commits) > 5 * seeds, "{commits}");
}

#[test]
fn server_that_ignores_conditions_is_refused() {
    let store = Memory::default();
    store.0.lock().ignores_conditions = true;
    assert_matches!(run(&store), Err(StoreError::Unusable(_)));
    assert!(store.0.lock().objects.is_empty());
}
