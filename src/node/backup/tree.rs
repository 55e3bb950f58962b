//! The files of one backup, as the manifest lists them or as a run is making them.
//!
//! The readers of a log and an archive take a failed read for damage. But if the store fails, the backup can be intact, and nobody may give
//! up its events. So the first such failure is kept, all later calls fail too, and each command asks for it before it uses a result.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tercet_core::base::ids::{ClusterId, LogIndex};

use super::downloads::{Downloads, PREFETCHED_MAX, ReadFailure};
use super::manifest::{Contents, LogPart, Object};
use super::names::log_of;
use super::store::{Store, StoreError};
use super::uploads::Uploads;
use crate::log::Lock;
use crate::log::layout::{ENTRIES_POSITION, parse_segment_name, segment_name};

/// What a path names.
#[derive(Clone)]
pub(super) enum Node {
    /// The place of a part in the log.
    Segment(usize),
    File(Vec<Object>),
}

#[derive(Default)]
struct Files {
    by_path: BTreeMap<String, Vec<Object>>,
    removed_bytes: u64,
}

pub struct Tree {
    /// All paths begin with this.
    root: PathBuf,
    store: Arc<dyn Store>,
    cluster_id: ClusterId,
    log: Vec<LogPart>,
    files: Mutex<Files>,
    downloads: Downloads,
    /// `None`: the backup is only read.
    uploads: Option<Arc<Mutex<Uploads>>>,
    failure: OnceLock<StoreError>,
    _lock: Mutex<Option<Lock>>,
}

impl Tree {
    pub(super) fn new(store: Arc<dyn Store>, cluster_id: ClusterId, contents: Contents) -> Self {
        Self {
            root: store.address().to_owned(),
            downloads: Downloads::new(Arc::clone(&store)),
            store,
            cluster_id,
            log: contents.log,
            files: Mutex::new(Files { by_path: contents.files, removed_bytes: 0 }),
            uploads: None,
            failure: OnceLock::new(),
            _lock: Mutex::default(),
        }
    }

    pub(super) fn for_reading(self, root: &Path, lock: Option<Lock>) -> Self {
        Self { root: root.to_owned(), _lock: Mutex::new(lock), ..self }
    }

    pub(super) fn for_writing(self, uploads: Arc<Mutex<Uploads>>) -> Self {
        Self { uploads: Some(uploads), ..self }
    }

    pub(super) const fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// Returns the first failure of the store.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    fn fail(&self, error: StoreError) -> StoreError {
        self.failure.get_or_init(|| error).clone()
    }

    /// The path within the backup.
    pub(super) fn to_name(&self, path: &Path) -> io::Result<String> {
        let name = path.strip_prefix(&self.root).ok().and_then(Path::to_str);
        name.map(str::to_owned).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn find(&self, name: &str) -> Option<Node> {
        let file = self.files.lock().by_path.get(name).cloned();
        file.map(Node::File).or_else(|| {
            let in_log = Path::new(name).strip_prefix(log_of(Path::new(""))).ok()?;
            let first = LogIndex(parse_segment_name(in_log.to_str()?)?);
            self.log.binary_search_by_key(&first, |part| part.header.base_index).ok().map(Node::Segment)
        })
    }

    /// The sorted names in a directory. A directory exists only while it has a file.
    pub(super) fn list(&self, dir: &str) -> Vec<String> {
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        let files = self.files.lock();
        let below = files.by_path.range(prefix.clone()..).map_while(|(path, _)| path.strip_prefix(&prefix));
        let mut names = Vec::from_iter(below.filter_map(|rest| rest.split('/').next()).map(str::to_owned));
        let log_dir = log_of(Path::new(""));
        if Path::new(dir) == log_dir {
            names.extend(self.log.iter().map(|part| segment_name(part.header.base_index.0)));
        }
        names.sort_unstable();
        names.dedup();
        names
    }

    pub(super) fn count_bytes(&self, node: &Node) -> u64 {
        self.list_objects(node).iter().map(|object| object.bytes).fold(0, u64::saturating_add)
    }

    fn list_objects<'a>(&'a self, node: &'a Node) -> &'a [Object] {
        match node {
            Node::Segment(place) => std::slice::from_ref(&self.log[*place].object),
            Node::File(objects) => objects,
        }
    }

    /// The path for messages: that of the object, if there is only one.
    pub(super) fn find_address(&self, node: &Node) -> Option<PathBuf> {
        let [object] = self.list_objects(node) else { return None };
        Some(self.store.address().join(&object.key))
    }

    /// Reads some bytes. Zero: the file has ended.
    pub(super) fn read(&self, node: &Node, mut position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.check().and_then(|()| self.wait_for_uploads()).map_err(to_io_error)?;
        if let Node::Segment(place) = *node {
            let LogPart { header, object } = &self.log[place];
            if position < ENTRIES_POSITION {
                let head = header.encode_head(self.cluster_id, object.bytes, place + 1 < self.log.len());
                return io::Read::read(&mut &head[position as usize..], buffer);
            }
            self.log[place..]
                .iter()
                .take(PREFETCHED_MAX)
                .for_each(|part| self.downloads.prefetch(&part.object));
        }
        for object in self.list_objects(node) {
            if position < object.bytes {
                return self.downloads.read(object, position, buffer).map_err(|failure| match failure {
                    ReadFailure::Damaged(what) => io::Error::other(what),
                    ReadFailure::Store(error) => to_io_error(self.fail(error)),
                });
            }
            position -= object.bytes;
        }
        Ok(0)
    }

    pub(super) const fn is_writable(&self) -> bool {
        self.uploads.is_some()
    }

    pub(super) fn upload(&self, bytes: Vec<u8>) -> Result<Object, StoreError> {
        self.check()?;
        let uploads = self.uploads.as_ref().expect("only a run writes");
        uploads.lock().add(bytes).map_err(|error| self.fail(error))
    }

    pub(super) fn wait_for_uploads(&self) -> Result<(), StoreError> {
        let Some(uploads) = &self.uploads else { return Ok(()) };
        uploads.lock().wait_until(0).map_err(|error| self.fail(error))
    }

    pub(super) fn insert(&self, name: String, objects: Vec<Object>) {
        self.files.lock().by_path.insert(name, objects);
    }

    pub(super) fn rename(&self, from: &str, to: String) -> io::Result<()> {
        let mut files = self.files.lock();
        let objects = files.by_path.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.by_path.insert(to, objects);
        Ok(())
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        let mut files = self.files.lock();
        let objects = files.by_path.remove(name).ok_or(io::ErrorKind::NotFound)?;
        files.removed_bytes += objects.iter().map(|object| object.bytes).sum::<u64>();
        Ok(())
    }

    /// The size of all files that were removed so far.
    pub(super) fn removed_bytes(&self) -> u64 {
        self.files.lock().removed_bytes
    }

    pub(super) fn copy_files(&self) -> BTreeMap<String, Vec<Object>> {
        self.files.lock().by_path.clone()
    }
}

/// The archive takes this kind for no damage.
pub(super) fn to_io_error(error: StoreError) -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, error)
}
