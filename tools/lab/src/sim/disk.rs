//! A simulated disk that loses unsynced writes in a crash, like a real one.
//!
//! It keeps the *written* bytes (which a read sees, like the page cache) apart from the *durable* ones (which survive
//! a crash). A crash keeps, loses or tears unsynced writes in units of 512 B. It keeps or loses each unsynced
//! creation, rename and removal. Creating a directory is durable at once.
//!
//! Faults are planned by the number of the operation that they hit, so a test can crash at every step of a procedure.
//! After a failed sync the pages count as clean although the device never got them, as on Linux. When the next process
//! starts, each of them is still in the cache or not.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::io::Errno;

use tercet::base::prng::Prng;
use tercet::log::disk::{Directory, Disk, DiskError, DiskFile, Lock, Mapping};

use super::inode::{BLANK, Inode, PAGE_BYTES, page_of, set_page};
use super::names::{NameChange, Names, Node};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The operation fails with EIO. The pages of a failed sync count as clean but are not durable.
    Io,
    /// The file system becomes read-only. The next process finds it mounted again, without its unsynced changes.
    ReadOnly,
    Full,
    /// The machine stops. The seed decides whether the operation takes effect. All further ones fail until
    /// [`SimDisk::restart`].
    Crash,
}

#[derive(Debug)]
struct State {
    prng: Prng,
    inodes: Vec<Inode>,
    names: Names,
    durable_names: Names,
    unsynced_names: Vec<NameChange>,
    locks: BTreeSet<PathBuf>,
    /// Restarts of the process so far. Handles from before the last one are invalid.
    process: u64,
    boot: u64,
    mount: u64,
    /// Inode of the [file in memory](Disk::open_in_memory).
    memory: Option<usize>,
    operations: u64,
    syncs: u64,
    plan: BTreeMap<u64, Fault>,
    /// The machine loses power after the next rename and the sync of its directory.
    crashes_after_rename: bool,
    down: bool,
    read_errors: Vec<(PathBuf, Range<u64>)>,
    capacity_bytes: u64,
    read_only: bool,
    /// See [`Fault::ReadOnly`].
    has_given_up: bool,
    /// Creating and opening files fails with this error.
    refuses_files: Option<Errno>,
    /// No file can be created in this directory.
    blocked_dir: Option<PathBuf>,
}

/// The simulated disk. Clones share it.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
pub struct SimFile {
    state: Arc<Mutex<State>>,
    inode: usize,
    process: u64,
    path: PathBuf,
    writable: bool,
}

fn failure(operation: &'static str, path: &Path, errno: Errno) -> DiskError {
    DiskError::new(operation, path, errno.into())
}

/// The result of [`State::begin_change`].
enum Pass {
    Go,
    /// The operation takes effect, but the caller sees a crash.
    GoThenCrash,
}

impl State {
    fn check_power(&self, operation: &'static str, path: &Path) -> Result<(), DiskError> {
        if self.down { Err(failure(operation, path, Errno::IO)) } else { Ok(()) }
    }

    /// Counts a changing operation and applies the fault that is planned for it.
    fn begin_change(&mut self, operation: &'static str, path: &Path) -> Result<Pass, DiskError> {
        self.check_power(operation, path)?;
        self.operations += 1;
        match self.plan.remove(&self.operations) {
            _ if self.read_only || self.has_given_up => Err(failure(operation, path, Errno::ROFS)),
            None => Ok(Pass::Go),
            Some(Fault::Io) => Err(failure(operation, path, Errno::IO)),
            Some(Fault::Full) => Err(failure(operation, path, Errno::NOSPC)),
            Some(Fault::ReadOnly) => {
                self.has_given_up = true;
                Err(failure(operation, path, Errno::ROFS))
            }
            Some(Fault::Crash) => {
                self.down = true;
                if self.prng.chance(500_000) {
                    Ok(Pass::GoThenCrash)
                } else {
                    Err(failure(operation, path, Errno::IO))
                }
            }
        }
    }

    fn check_can_open(&self, operation: &'static str, path: &Path) -> Result<(), DiskError> {
        self.check_power(operation, path)?;
        self.refuses_files.map_or(Ok(()), |errno| Err(failure(operation, path, errno)))
    }

    fn file(&self, operation: &'static str, path: &Path) -> Result<usize, DiskError> {
        match self.names.get(path) {
            Some(Node::File(inode)) => Ok(*inode),
            _ => Err(failure(operation, path, Errno::NOENT)),
        }
    }

    fn sync_dir(&mut self, dir: &Path) -> Result<(), DiskError> {
        let pass = self.begin_change("sync directory", dir)?;
        let changes = std::mem::take(&mut self.unsynced_names);
        for change in changes {
            if change.dir() == Some(dir) {
                change.apply(&mut self.durable_names);
            } else {
                self.unsynced_names.push(change);
            }
        }
        finish(&pass, "sync directory", dir)
    }

    fn allocated_bytes(&self) -> u64 {
        let files = self.names.iter().filter_map(|(_, node)| match node {
            Node::File(inode) => Some(self.inodes[*inode].len),
            Node::Dir => None,
        });
        files.sum()
    }

    fn crash(&mut self) {
        // Everything is lost, everything is kept, or each sector and name is drawn.
        let keep_per_million = [0, 1_000_000, 500_000, 900_000, 100_000][self.prng.below(5) as usize];
        let whole_pages = self.prng.chance(300_000);
        for change in std::mem::take(&mut self.unsynced_names) {
            if self.prng.chance(keep_per_million) {
                change.apply(&mut self.durable_names);
            }
        }
        self.names = self.durable_names.clone();
        let Self { inodes, prng, .. } = self;
        for inode in inodes {
            inode.crash(prng, keep_per_million, whole_pages);
        }
        self.mount += 1;
        self.has_given_up = false;
        self.start_process();
    }

    fn start_process(&mut self) {
        let Self { inodes, prng, .. } = self;
        inodes.iter_mut().for_each(|inode| inode.drop_clean_pages(prng));
        self.process += 1;
        self.down = false;
        self.locks.clear();
    }
}

fn finish(pass: &Pass, operation: &'static str, path: &Path) -> Result<(), DiskError> {
    match pass {
        Pass::Go => Ok(()),
        Pass::GoThenCrash => Err(failure(operation, path, Errno::IO)),
    }
}

impl SimDisk {
    /// An empty disk. Equal seeds and equal operations give equal crashes.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let state = State {
            prng: Prng::new(seed),
            inodes: Vec::new(),
            names: Names::default(),
            durable_names: Names::default(),
            unsynced_names: Vec::new(),
            locks: BTreeSet::new(),
            process: 0,
            boot: 0,
            mount: 1,
            memory: None,
            operations: 0,
            syncs: 0,
            plan: BTreeMap::new(),
            crashes_after_rename: false,
            down: false,
            read_errors: Vec::new(),
            capacity_bytes: u64::MAX,
            read_only: false,
            has_given_up: false,
            refuses_files: None,
            blocked_dir: None,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// An independent copy of the disk as it is now. It draws its random numbers from `seed`.
    #[must_use]
    pub fn snapshot(&self, seed: u64) -> Self {
        let state = self.state.lock();
        let copy = State {
            prng: Prng::new(seed),
            inodes: state.inodes.clone(),
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            unsynced_names: state.unsynced_names.clone(),
            locks: BTreeSet::new(),
            plan: BTreeMap::new(),
            crashes_after_rename: false,
            read_errors: state.read_errors.clone(),
            refuses_files: None,
            blocked_dir: None,
            ..*state
        };
        Self { state: Arc::new(Mutex::new(copy)) }
    }

    /// Simulates a power loss: unsynced changes are kept, lost or torn. Handles and locks end.
    pub fn restart(&self) {
        let mut state = self.state.lock();
        state.crash();
        state.boot += 1;
        state.memory = None;
    }

    /// Simulates the death of the process: everything written stays, except after [`Fault::ReadOnly`]. Handles and locks end.
    pub fn kill(&self) {
        let mut state = self.state.lock();
        if !state.has_given_up {
            state.start_process();
            return;
        }
        state.crash();
        // A new container has another file in memory.
        state.memory = state.memory.filter(|_| state.mount.is_multiple_of(2));
    }

    /// Simulates an unmount, which writes everything to the device, and a new mount. No process may use the disk.
    pub fn mount_again(&self) {
        let mut state = self.state.lock();
        for inode in &mut state.inodes {
            inode.sync();
            inode.written = inode.durable.clone();
        }
        state.unsynced_names.clear();
        state.durable_names = state.names.clone();
        state.mount += 1;
    }

    /// Whether the next [`SimDisk::kill`] loses unsynced changes.
    #[must_use]
    pub fn has_given_up(&self) -> bool {
        self.state.lock().has_given_up
    }

    /// Number of changing operations so far: create, write, sync, rename, remove, directory sync.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.state.lock().operations
    }

    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.state.lock().syncs
    }

    /// Whether a planned crash has happened and the machine was not restarted since.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.state.lock().down
    }

    /// Plans `fault` for the `nth` changing operation from now; 1 is the next one.
    pub fn plan(&self, nth: u64, fault: Fault) {
        let mut state = self.state.lock();
        let at = state.operations + nth;
        state.plan.insert(at, fault);
    }

    /// Plans a crash for the moment when the next new name is durable, for example the name of a new segment.
    pub fn crash_after_rename(&self) {
        self.state.lock().crashes_after_rename = true;
    }

    /// Whether a planned fault has not happened yet.
    #[must_use]
    pub fn has_plan(&self) -> bool {
        let state = self.state.lock();
        state.crashes_after_rename || !state.plan.is_empty()
    }

    /// Removes all planned faults and other errors.
    pub fn heal(&self) {
        let mut state = self.state.lock();
        state.plan.clear();
        state.crashes_after_rename = false;
        state.read_errors.clear();
        state.read_only = false;
        state.capacity_bytes = u64::MAX;
        state.refuses_files = None;
        state.blocked_dir = None;
    }

    /// Makes reads fail with EIO if they touch this range of the file.
    pub fn fail_reads(&self, path: &Path, range: Range<u64>) {
        self.state.lock().read_errors.push((path.to_owned(), range));
    }

    /// Sets the total size of all files beyond which a creation fails with ENOSPC.
    pub fn set_capacity(&self, bytes: u64) {
        self.state.lock().capacity_bytes = bytes;
    }

    /// Makes creating and opening files fail with this error, for example `EMFILE`. `None` ends that.
    pub fn refuse_files(&self, errno: Option<Errno>) {
        self.state.lock().refuses_files = errno;
    }

    /// Makes the creation of files in this directory fail with EACCES.
    pub fn block_dir(&self, dir: &Path) {
        self.state.lock().blocked_dir = Some(dir.to_owned());
    }

    /// Makes every change fail with EROFS.
    pub fn set_read_only(&self, read_only: bool) {
        self.state.lock().read_only = read_only;
    }

    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        let state = self.state.lock();
        state
            .names
            .iter()
            .filter(|(_, node)| matches!(node, Node::File(_)))
            .map(|(path, _)| path.to_owned())
            .collect()
    }

    /// The number of files and directories.
    #[must_use]
    pub fn count_names(&self) -> usize {
        self.state.lock().names.iter().len()
    }

    /// The files that each power loss would leave as they are.
    #[must_use]
    pub fn durable_files(&self) -> Vec<PathBuf> {
        let state = self.state.lock();
        let is_durable = |(path, node): &(&Path, &Node)| match (node, state.durable_names.get(path)) {
            (Node::File(inode), Some(Node::File(durable))) => {
                [inode, durable].iter().all(|inode| state.inodes[**inode].dirty.is_empty())
            }
            _ => false,
        };
        state.names.iter().filter(is_durable).map(|(path, _)| path.to_owned()).collect()
    }

    /// The earlier names of the files that were renamed since the last sync of their directory. A power loss can bring these back.
    #[must_use]
    pub fn durable_old_names(&self) -> Vec<PathBuf> {
        let state = self.state.lock();
        let find_old_name = |change: &NameChange| {
            let NameChange::Renamed(from, to, inode) = change else { return None };
            let file = Some(&Node::File(*inode));
            let is_durable = state.durable_names.get(from) == file && state.inodes[*inode].dirty.is_empty();
            (is_durable && state.names.get(to) == file).then(|| from.clone())
        };
        state.unsynced_names.iter().filter_map(find_old_name).collect()
    }

    /// The contents of a file as a read would see them; empty if there is no such file.
    #[must_use]
    pub fn bytes(&self, path: &Path) -> Vec<u8> {
        let state = self.state.lock();
        let Some(Node::File(inode)) = state.names.get(path) else { return Vec::new() };
        let inode = &state.inodes[*inode];
        let mut bytes = vec![0; inode.len as usize];
        inode.read(0, &mut bytes);
        bytes
    }

    /// Overwrites bytes durably without counting an operation.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn poke(&self, path: &Path, position: u64, bytes: &[u8]) {
        let mut state = self.state.lock();
        let inode = state.file("find", path).expect("no such file");
        let inode = &mut state.inodes[inode];
        inode.write(position, bytes, true);
        inode.sync();
    }

    /// Corrupts bytes on the device and in the page cache. Other unsynced writes stay unsynced.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn corrupt(&self, path: &Path, position: u64, bytes: &[u8]) {
        let mut state = self.state.lock();
        let inode = state.file("find", path).expect("no such file");
        let inode = &mut state.inodes[inode];
        for (place, byte) in bytes.iter().enumerate() {
            let at = position as usize + place;
            for pages in [&mut inode.written, &mut inode.durable] {
                let mut page = *page_of(pages, at / PAGE_BYTES);
                page[at % PAGE_BYTES] = *byte;
                set_page(pages, at / PAGE_BYTES, (page != BLANK).then(|| Arc::new(page)));
            }
        }
    }

    /// The page at this position before its first sync under the file's present name.
    #[must_use]
    pub fn page_before(&self, path: &Path, position: u64) -> Option<Vec<u8>> {
        let state = self.state.lock();
        let Some(Node::File(inode)) = state.names.get(path) else { return None };
        let page = state.inodes[*inode].before.get(&(position as usize / PAGE_BYTES))?;
        Some(page.as_deref().unwrap_or(&BLANK).to_vec())
    }

    /// Up to `len` bytes of a file as a read would see them.
    #[must_use]
    pub fn peek(&self, path: &Path, position: u64, len: usize) -> Vec<u8> {
        let state = self.state.lock();
        let Some(Node::File(inode)) = state.names.get(path) else { return Vec::new() };
        let mut bytes = vec![0; len];
        let count = state.inodes[*inode].read(position, &mut bytes);
        bytes.truncate(count);
        bytes
    }

    /// Adds a second name to a file, like a rename that became durable only in part.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn link(&self, path: &Path, also: &Path) {
        let mut state = self.state.lock();
        let inode = state.file("find", path).expect("no such file");
        let named = NameChange::Created(also.to_owned(), inode);
        named.apply(&mut state.names);
        named.apply(&mut state.durable_names);
    }

    #[must_use]
    pub fn is_dirty(&self, path: &Path) -> bool {
        let state = self.state.lock();
        let Some(Node::File(inode)) = state.names.get(path) else { return false };
        !state.inodes[*inode].dirty.is_empty()
    }

    #[must_use]
    pub fn has_read_errors(&self, path: &Path) -> bool {
        self.state.lock().read_errors.iter().any(|(bad, _)| bad == path)
    }

    #[must_use]
    pub fn allocated_bytes(&self) -> u64 {
        self.state.lock().allocated_bytes()
    }

    /// Flips one bit durably.
    ///
    /// # Panics
    /// If the file has no such byte.
    pub fn flip_bit(&self, path: &Path, position: u64, bit: u8) {
        let byte = self.bytes(path)[position as usize];
        self.poke(path, position, &[byte ^ (1 << (bit % 8))]);
    }

    /// Creates a file durably without counting an operation.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        let mut state = self.state.lock();
        let inode = Node::File(state.inodes.len());
        state.inodes.push(Inode::default());
        state.names.insert(path, inode);
        state.durable_names.insert(path, inode);
        drop(state);
        self.poke(path, 0, bytes);
    }

    /// A disk that is only good for listing these files. It is built much faster than with [`put`](Self::put).
    #[must_use]
    pub fn with_empty_files(paths: impl Iterator<Item = PathBuf>) -> Self {
        let disk = Self::new(0);
        let mut state = disk.state.lock();
        state.names = paths.map(|path| (path, Node::File(state.inodes.len()))).collect();
        state.inodes.push(Inode::default());
        drop(state);
        disk
    }

    /// Removes a file durably without counting an operation.
    pub fn remove_durably(&self, path: &Path) {
        let mut state = self.state.lock();
        state.names.remove(path);
        state.durable_names.remove(path);
    }
}

impl SimFile {
    fn enter(&self, state: &State, operation: &'static str) -> Result<(), DiskError> {
        state.check_power(operation, &self.path)?;
        if state.process == self.process { Ok(()) } else { Err(failure(operation, &self.path, Errno::BADF)) }
    }
}

impl DiskFile for SimFile {
    fn write_at(&self, parts: &[IoSlice<'_>], position: u64) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        self.enter(&state, "write")?;
        if !self.writable {
            return Err(failure("write", &self.path, Errno::BADF));
        }
        let is_in_memory = state.memory == Some(self.inode);
        let pass = if is_in_memory { Pass::Go } else { state.begin_change("write", &self.path)? };
        let end = position + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        // A drive remaps a bad sector when it is written.
        state.read_errors.retain(|(path, bad)| *path != self.path || bad.start < position || bad.end > end);
        let mut position = position;
        for part in parts {
            state.inodes[self.inode].write(position, part, true);
            position += part.len() as u64;
        }
        if is_in_memory {
            state.inodes[self.inode].sync();
        }
        finish(&pass, "write", &self.path)
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> Result<usize, DiskError> {
        let state = self.state.lock();
        self.enter(&state, "read")?;
        let wanted = position..position + buf.len() as u64;
        let hit = |(path, bad): &(PathBuf, Range<u64>)| {
            *path == self.path && bad.start < wanted.end && wanted.start < bad.end
        };
        if state.read_errors.iter().any(hit) {
            return Err(failure("read", &self.path, Errno::IO));
        }
        Ok(state.inodes[self.inode].read(position, buf))
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        self.enter(&state, "sync")?;
        let pass = match state.begin_change("sync", &self.path) {
            Ok(pass) => pass,
            Err(error) => {
                // As on Linux, the pages are now clean, so a second sync would succeed. After a crash, `crash`
                // decides about them.
                if !state.down {
                    state.inodes[self.inode].dirty.clear();
                }
                return Err(error);
            }
        };
        state.syncs += 1;
        state.inodes[self.inode].sync();
        finish(&pass, "sync", &self.path)
    }

    fn start_writeback(&self, _position: u64, _len: u64) {}

    fn len_bytes(&self) -> Result<u64, DiskError> {
        let state = self.state.lock();
        self.enter(&state, "stat")?;
        Ok(state.inodes[self.inode].len)
    }

    fn resize(&self, len: u64) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        self.enter(&state, "resize")?;
        let pass = state.begin_change("resize", &self.path)?;
        let added = len.saturating_sub(state.inodes[self.inode].len);
        if added > 0 && state.allocated_bytes().saturating_add(added) > state.capacity_bytes {
            return Err(failure("allocate space for", &self.path, Errno::NOSPC));
        }
        state.inodes[self.inode].len = len;
        finish(&pass, "resize", &self.path)
    }

    fn map(&self) -> Result<Option<Mapping>, DiskError> {
        Ok(None)
    }

    fn path(&self) -> &Path {
        &self.path
    }

    fn set_path(&mut self, path: &Path) {
        path.clone_into(&mut self.path);
    }
}

struct HeldLock {
    state: Arc<Mutex<State>>,
    path: PathBuf,
    process: u64,
}

impl Drop for HeldLock {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if state.process == self.process {
            state.locks.remove(&self.path);
        }
    }
}

impl SimDisk {
    fn handle(&self, state: &State, inode: usize, path: &Path, writable: bool) -> SimFile {
        let path = path.to_owned();
        let process = state.process;
        SimFile { state: Arc::clone(&self.state), inode, process, path, writable }
    }
}

impl Disk for SimDisk {
    type File = SimFile;
    const IS_SIMULATED: bool = true;

    fn create(&self, path: &Path, len: u64) -> Result<SimFile, DiskError> {
        let mut state = self.state.lock();
        state.check_can_open("create", path)?;
        if state.blocked_dir.as_ref().is_some_and(|dir| path.starts_with(dir)) {
            return Err(failure("create", path, Errno::ACCESS));
        }
        let pass = state.begin_change("create", path)?;
        if state.names.contains(path) {
            return Err(failure("create", path, Errno::EXIST));
        }
        if state.allocated_bytes().saturating_add(len) > state.capacity_bytes {
            return Err(failure("allocate space for", path, Errno::NOSPC));
        }
        let inode = state.inodes.len();
        state.inodes.push(Inode { len, ..Inode::default() });
        let change = NameChange::Created(path.to_owned(), inode);
        change.apply(&mut state.names);
        state.unsynced_names.push(change);
        finish(&pass, "create", path)?;
        Ok(self.handle(&state, inode, path, true))
    }

    fn open(&self, path: &Path, write: bool) -> Result<SimFile, DiskError> {
        let state = self.state.lock();
        state.check_can_open("open", path)?;
        let inode = state.file("open", path)?;
        if write && state.read_only {
            return Err(failure("open", path, Errno::ROFS));
        }
        Ok(self.handle(&state, inode, path, write))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        let pass = state.begin_change("rename", from)?;
        if std::mem::take(&mut state.crashes_after_rename) {
            let after_sync = state.operations + 2;
            state.plan.insert(after_sync, Fault::Crash);
        }
        let inode = state.file("rename", from)?;
        state.inodes[inode].before.clear();
        let change = NameChange::Renamed(from.to_owned(), to.to_owned(), inode);
        state.read_errors.retain(|(path, _)| path != from && path != to);
        change.apply(&mut state.names);
        state.unsynced_names.push(change);
        finish(&pass, "rename", from)
    }

    fn link_if_possible(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        let pass = state.begin_change("link", from)?;
        let change = NameChange::Created(to.to_owned(), state.file("link", from)?);
        change.apply(&mut state.names);
        state.unsynced_names.push(change);
        finish(&pass, "link", from)
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        let pass = state.begin_change("remove", path)?;
        state.file("remove", path)?;
        let change = NameChange::Removed(path.to_owned());
        state.read_errors.retain(|(bad, _)| bad != path);
        change.apply(&mut state.names);
        state.unsynced_names.push(change);
        finish(&pass, "remove", path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        let state = self.state.lock();
        state.check_power("list", dir)?;
        if state.names.get(dir) != Some(&Node::Dir) {
            return Err(failure("list", dir, Errno::NOENT));
        }
        let inside = state.names.iter().map(|(path, _)| path).filter(|path| path.parent() == Some(dir));
        Ok(inside
            .filter_map(|path| path.file_name())
            .map(|name| name.to_string_lossy().into_owned())
            .collect())
    }

    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        state.begin_change("create directory", dir)?;
        for path in dir.ancestors().filter(|path| !path.as_os_str().is_empty()) {
            state.names.insert(path, Node::Dir);
            state.durable_names.insert(path, Node::Dir);
        }
        Ok(())
    }

    fn open_dir(&self, dir: &Path) -> Result<Directory, DiskError> {
        self.state.lock().check_can_open("open directory", dir)?;
        let disk = self.clone();
        let dir = dir.to_owned();
        Ok(Directory::new(move || disk.state.lock().sync_dir(&dir)))
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        let state = self.state.lock();
        state.check_power("look for", path)?;
        Ok(state.names.contains(path))
    }

    fn lock(&self, path: &Path, create: bool) -> Result<Lock, DiskError> {
        let mut state = self.state.lock();
        state.check_power("lock", path)?;
        if !state.names.contains(path) {
            if !create {
                return Err(failure("open", path, Errno::NOENT));
            }
            if state.read_only {
                return Err(failure("open", path, Errno::ROFS));
            }
            let inode = state.inodes.len();
            state.inodes.push(Inode::default());
            let change = NameChange::Created(path.to_owned(), inode);
            change.apply(&mut state.names);
            state.unsynced_names.push(change);
        }
        if !state.locks.insert(path.to_owned()) {
            return Err(failure("lock", path, Errno::AGAIN));
        }
        let path = path.to_owned();
        let process = state.process;
        Ok(Lock::new(HeldLock { state: Arc::clone(&self.state), path, process }))
    }

    fn boot_id(&self) -> Option<String> {
        Some(format!("simulated-boot-{}", self.state.lock().boot))
    }

    fn mount_number(&self, _dir: &Path) -> u64 {
        self.state.lock().mount
    }

    fn open_in_memory(&self, name: &str, create: bool) -> Option<SimFile> {
        let mut state = self.state.lock();
        if state.memory.is_none() && create {
            state.memory = Some(state.inodes.len());
            state.inodes.push(Inode::default());
        }
        state.memory.map(|inode| self.handle(&state, inode, Path::new(name), true))
    }

    fn random(&self) -> u64 {
        self.state.lock().prng.next_u64()
    }
}
