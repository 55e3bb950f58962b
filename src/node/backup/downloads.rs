//! Reads objects in few large requests, although the readers of a log or an archive ask for small ranges.
//!
//! A *window* is a range of an object in memory. A read that continues a window gets a large one. The log's next parts are requested
//! ahead. Nothing is verified here, because all files have checksums of their own.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::claim::StoredManifest;
use super::manifest::{OBJECT_BYTES, Object};
use super::store::{Store, StoreError};

/// So many parts of the log are loaded at once.
pub(super) const PREFETCHED_MAX: usize = 3;
/// This is enough for two readers at different places of the log.
const WINDOWS_MAX: usize = 2 * PREFETCHED_MAX;
const WINDOW_BYTES_MIN: u64 = 16 << 10;

#[derive(Clone)]
pub(super) enum ReadFailure {
    /// The object is missing or too short.
    Damaged(String),
    /// This says nothing of the object.
    Store(StoreError),
}

struct Window {
    key: String,
    range: Range<u64>,
    bytes: OnceLock<Result<Vec<u8>, ReadFailure>>,
}

impl Window {
    /// Waits if another thread is loading it.
    fn load(&self, store: &dyn Store) -> &Result<Vec<u8>, ReadFailure> {
        self.bytes.get_or_init(|| match store.read(&self.key, self.range.clone()) {
            Ok(Some(bytes)) => Ok(bytes),
            Ok(None) => Err(explain_absence(store, &self.key)),
            Err(error) => Err(ReadFailure::Store(error)),
        })
    }
}

/// In a bucket, an update can delete an object while a command reads the backup. That is no damage.
fn explain_absence(store: &dyn Store, key: &str) -> ReadFailure {
    let address = store.address();
    match StoredManifest::read(store) {
        Ok(Some(stored))
            if stored.manifest.current.is_some() && !stored.manifest.list_keys().contains(key) =>
        {
            ReadFailure::Store(StoreError::Failed(format!(
                "another command has updated {} while this one read it; repeat this command",
                address.display()
            )))
        }
        Ok(_) => ReadFailure::Damaged(format!("the object {} is missing", address.join(key).display())),
        Err(error) => ReadFailure::Store(error),
    }
}

pub(super) struct Downloads {
    store: Arc<dyn Store>,
    /// The window that was used last comes first.
    windows: Mutex<VecDeque<Arc<Window>>>,
}

impl Downloads {
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self { store, windows: Mutex::default() }
    }

    /// The window with this position, and whether it is new. A new one has at least `bytes`, as far as the object goes.
    fn find_window(&self, object: &Object, position: u64, bytes: u64) -> (Arc<Window>, bool) {
        let mut windows = self.windows.lock();
        let has_position =
            |window: &Arc<Window>| window.key == object.key && window.range.contains(&position);
        let known = windows.iter().position(has_position).and_then(|place| windows.remove(place));
        let is_new = known.is_none();
        let window = known.unwrap_or_else(|| {
            let continues =
                windows.iter().any(|window| window.key == object.key && window.range.end == position);
            let bytes = if continues { u64::MAX } else { bytes };
            let end =
                position + bytes.clamp(WINDOW_BYTES_MIN, OBJECT_BYTES as u64).min(object.bytes - position);
            Arc::new(Window { key: object.key.clone(), range: position..end, bytes: OnceLock::new() })
        });
        windows.truncate(WINDOWS_MAX - 1);
        windows.push_front(Arc::clone(&window));
        (window, is_new)
    }

    /// Begins to load an object that will be read soon.
    pub fn prefetch(&self, object: &Object) {
        if let (window, true) = self.find_window(object, 0, object.bytes) {
            let store = Arc::clone(&self.store);
            // Without the thread, the read itself loads the window.
            let _ = std::thread::Builder::new().spawn(move || window.load(&*store).is_ok());
        }
    }

    /// Reads at least one byte. The position must be in the object.
    pub fn read(&self, object: &Object, position: u64, buffer: &mut [u8]) -> Result<usize, ReadFailure> {
        let (window, _) = self.find_window(object, position, buffer.len() as u64);
        let bytes = window.load(&*self.store).as_ref().map_err(Clone::clone)?;
        let rest = bytes.get((position - window.range.start) as usize..).filter(|rest| !rest.is_empty());
        let rest = rest.ok_or_else(|| {
            let address = self.store.address().join(&object.key);
            ReadFailure::Damaged(format!("the object {} is too short", address.display()))
        })?;
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }
}
