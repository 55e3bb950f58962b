//! Stores the new objects of a run, on other threads, while the run continues to read from the cluster.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::thread::JoinHandle;

use super::manifest::{OBJECT_BYTES, Object, extend_checksum, to_key};
use super::store::{REQUESTS_MAX, Store, StoreError, Tag};

struct Upload {
    key: String,
    thread: JoinHandle<Result<Option<Tag>, StoreError>>,
}

pub(super) struct Uploads {
    store: Arc<dyn Store>,
    run: u64,
    count: u64,
    running: VecDeque<Upload>,
    /// Intact objects of the old backup, by their checksums. Equal bytes need no upload.
    pub stored: BTreeMap<u64, Object>,
    /// The objects whose upload has ended or failed, until the caller takes them.
    pub ended: BTreeMap<String, Option<Tag>>,
    pub bytes: u64,
}

impl Uploads {
    pub fn new(store: Arc<dyn Store>, run: u64) -> Self {
        let running = VecDeque::new();
        Self { store, run, count: 0, running, stored: BTreeMap::new(), ended: BTreeMap::new(), bytes: 0 }
    }

    /// An error can be that of an earlier object.
    pub fn add(&mut self, bytes: Vec<u8>) -> Result<Object, StoreError> {
        assert!(bytes.len() <= OBJECT_BYTES, "one request stores an object");
        let checksum = extend_checksum(0, &bytes);
        let size = bytes.len() as u64;
        if let Some(same) = self.stored.get(&checksum).filter(|object| object.bytes == size) {
            return Ok(same.clone());
        }
        self.wait_until(REQUESTS_MAX - 1)?;
        self.count += 1;
        self.bytes += size;
        let key = to_key(self.run, self.count);
        let object = Object { key: key.clone(), bytes: size, checksum };
        let store = Arc::clone(&self.store);
        let thread = std::thread::Builder::new().spawn(move || store.write(&key, &bytes));
        let thread = thread.map_err(|error| StoreError::Failed(format!("cannot start a thread: {error}")))?;
        self.running.push_back(Upload { key: object.key.clone(), thread });
        Ok(object)
    }

    /// Waits until at most so many uploads run, also after an error.
    pub fn wait_until(&mut self, running_max: usize) -> Result<(), StoreError> {
        let mut result = Ok(());
        for Upload { key, thread } in self.running.drain(..self.running.len().saturating_sub(running_max)) {
            let written = thread.join().expect("a request doesn't panic");
            self.ended.insert(key, written.clone().ok().flatten());
            result = result.and(written.map(drop));
        }
        result
    }
}
