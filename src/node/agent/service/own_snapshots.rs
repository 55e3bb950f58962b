//! A node's own snapshots of the service, in files beside the log.
//!
//! Nothing can prove that two states with different bytes are equal. If no majority has equal bytes, the snapshot in the log may thus be
//! that of a wrong node. So each node keeps its own copy, and restarts from that. Such a file is never sent, repaired or backed up: without
//! it, the node loads the log's snapshot.
//!
//! Before its first copy, a node has a *reference* instead. That names the snapshot in the log from which its state has begun.
//!
//! A file counts once the log has a valid snapshot that is at least as new, because the outputs before it are then in the log. A node keeps
//! the newest file that counts, and the newest one that doesn't yet.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::hash::Hasher;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;

use tercet_core::base::bytes::ByteReader;
use tercet_core::base::ids::{LogIndex, Offset, ProducerId, Sequence};
use tercet_core::base::layout::layout;
use twox_hash::XxHash3_64;

use crate::stream::SavedState;

const CHECKSUM_BYTES: u64 = 8;

layout! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct OwnSnapshotHeader {
        /// The service's producer id.
        pub id: ProducerId, from 1;
        /// The first entry that the state doesn't contain.
        pub next_index: LogIndex, from 1;
        /// The chain value of the entry before it. It differs in each other log.
        pub chain: u64;
        pub next_offset: Offset, from 1;
        pub next_output: Sequence, from 1;
        /// 1: a `SavedState` follows in place of the state. It names a snapshot in the log, or the empty state.
        pub is_reference: bool;
    }
}

/// The files, each named by the first entry that its state doesn't contain. The simulator keeps them in memory.
pub trait SnapshotFiles: Send + Sync {
    /// Also removes an unfinished file.
    fn list(&self) -> io::Result<Vec<LogIndex>>;

    /// Returns the file and its size.
    fn open(&self, next_index: LogIndex) -> io::Result<(Box<dyn Read>, u64)>;

    /// The file is unfinished until [`Self::finish`].
    fn create(&self) -> io::Result<Box<dyn Write + Send>>;

    /// Makes the unfinished file durable under this name. Without a name, removes it.
    fn finish(&self, next_index: Option<LogIndex>) -> io::Result<()>;

    fn remove(&self, next_index: LogIndex) -> io::Result<()>;
}

/// A directory that exists from its first file on.
pub struct SnapshotDirectory(pub PathBuf);

impl SnapshotDirectory {
    pub fn remove_all(&self) -> io::Result<()> {
        self.list()?.into_iter().try_for_each(|index| self.remove(index))
    }

    fn path(&self, next_index: Option<LogIndex>) -> PathBuf {
        self.0.join(next_index.map_or_else(|| "unfinished".to_owned(), |index| index.to_string()))
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.0)?.sync_all()
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

impl SnapshotFiles for SnapshotDirectory {
    fn list(&self) -> io::Result<Vec<LogIndex>> {
        if !self.0.try_exists()? {
            return Ok(Vec::new());
        }
        self.finish(None)?;
        let files = fs::read_dir(&self.0)?.collect::<io::Result<Vec<_>>>()?;
        Ok(files.iter().filter_map(|file| file.file_name().to_str()?.parse().ok().map(LogIndex)).collect())
    }

    fn open(&self, next_index: LogIndex) -> io::Result<(Box<dyn Read>, u64)> {
        let file = File::open(self.path(Some(next_index)))?;
        let bytes = file.metadata()?.len();
        Ok((Box::new(BufReader::with_capacity(64 << 10, file)), bytes))
    }

    fn create(&self) -> io::Result<Box<dyn Write + Send>> {
        if !self.0.try_exists()? {
            DirBuilder::new().mode(0o700).create(&self.0)?;
            crate::log::give_to_owner(&File::open(&self.0)?, &self.0);
            File::open(self.0.join(".."))?.sync_all()?;
        }
        let path = self.path(None);
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        crate::log::give_to_owner(&file, &path);
        Ok(Box::new(file))
    }

    fn finish(&self, next_index: Option<LogIndex>) -> io::Result<()> {
        let unfinished = self.path(None);
        if next_index.is_none() {
            return ignore_missing(fs::remove_file(unfinished));
        }
        File::open(&unfinished)?.sync_data()?;
        fs::rename(unfinished, self.path(next_index))?;
        self.sync()
    }

    fn remove(&self, next_index: LogIndex) -> io::Result<()> {
        ignore_missing(fs::remove_file(self.path(Some(next_index))))?;
        self.sync()
    }
}

/// Computes the checksum of the bytes that it gets.
#[derive(Default)]
pub(super) struct Checksum(XxHash3_64);

impl Checksum {
    pub(super) fn value(&self) -> u64 {
        self.0.finish()
    }
}

impl Write for Checksum {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Hasher::write(&mut self.0, bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A file that is being written: the header, the snapshot, and the checksum of both.
pub(super) struct NewFile {
    files: Arc<dyn SnapshotFiles>,
    next_index: LogIndex,
    /// After an error, the state is still needed for the comparison, so the error waits for [`Self::finish`].
    file: io::Result<Box<dyn Write + Send>>,
    checksum: Checksum,
}

impl NewFile {
    pub(super) fn create(files: Arc<dyn SnapshotFiles>, header: OwnSnapshotHeader) -> Self {
        let mut new = Self {
            file: files.create(),
            files,
            next_index: header.next_index,
            checksum: Checksum::default(),
        };
        new.add(&header.encode());
        new
    }

    pub(super) fn add(&mut self, bytes: &[u8]) {
        Hasher::write(&mut self.checksum.0, bytes);
        if let Some(error) = self.file.as_mut().ok().and_then(|file| file.write_all(bytes).err()) {
            // The log may need the space, so the file doesn't wait for the end.
            let _ = self.files.finish(None);
            self.file = Err(error);
        }
    }

    pub(super) fn finish(mut self, is_complete: bool) -> io::Result<()> {
        self.add(&self.checksum.value().to_le_bytes());
        self.file?;
        self.files.finish(is_complete.then_some(self.next_index))
    }
}

/// Where the bytes of a state are.
pub(super) enum State {
    InFile(Box<dyn Read>),
    InLog(SavedState),
}

/// The files that this node has.
pub(super) struct OwnSnapshots {
    pub(super) files: Arc<dyn SnapshotFiles>,
    /// Ascending.
    known: Vec<LogIndex>,
}

impl OwnSnapshots {
    pub(super) fn list(files: Arc<dyn SnapshotFiles>) -> io::Result<Self> {
        let mut known = files.list()?;
        known.sort_unstable();
        Ok(Self { files, known })
    }

    pub(super) fn without_files(files: Arc<dyn SnapshotFiles>) -> Self {
        Self { files, known: Vec::new() }
    }

    pub(super) fn oldest(&self) -> Option<LogIndex> {
        self.known.first().copied()
    }

    /// Call this before the file is written.
    pub(super) fn add(&mut self, next_index: LogIndex) {
        if let Err(place) = self.known.binary_search(&next_index) {
            self.known.insert(place, next_index);
        }
    }

    pub(super) fn write_reference(&mut self, header: OwnSnapshotHeader, saved: SavedState) -> io::Result<()> {
        assert!(
            header.is_reference && header.next_index == saved.next_index,
            "the header is that of `saved`"
        );
        self.add(saved.next_index);
        let mut file = NewFile::create(Arc::clone(&self.files), header);
        file.add(&saved.encode());
        file.finish(true).inspect_err(|_| self.remove_if(|index| index == saved.next_index))
    }

    /// The newest file that counts, if the log's snapshot lacks the entries from `valid` on.
    pub(super) fn find_valid(&self, valid: LogIndex) -> Option<LogIndex> {
        self.known.iter().copied().rfind(|index| *index <= valid)
    }

    /// Removes the files that no start can use.
    pub(super) fn prune(&mut self, valid: LogIndex, log_start: LogIndex) {
        let needed = [self.find_valid(valid), self.known.last().copied()];
        self.remove_if(|index| index < log_start || !needed.contains(&Some(index)));
    }

    /// A file that can't be removed stays known, so that no erasure counts as complete.
    pub(super) fn remove_if(&mut self, is_removed: impl Fn(LogIndex) -> bool) {
        self.known.retain(|index| !is_removed(*index) || self.files.remove(*index).is_err());
    }

    /// Verifies a file. Returns its header, and the state in it.
    pub(super) fn open(&self, next_index: LogIndex) -> io::Result<(OwnSnapshotHeader, State)> {
        let damaged = || io::Error::other("its checksum is wrong");
        let (mut file, bytes) = self.files.open(next_index)?;
        let covered_bytes = bytes.checked_sub(CHECKSUM_BYTES).ok_or_else(damaged)?;
        let mut checksum = Checksum::default();
        io::copy(&mut file.by_ref().take(covered_bytes), &mut checksum)?;
        let mut stored = [0; CHECKSUM_BYTES as usize];
        file.read_exact(&mut stored)?;
        if u64::from_le_bytes(stored) != checksum.value() {
            return Err(damaged());
        }

        let (file, _) = self.files.open(next_index)?;
        let mut file = file.take(covered_bytes);
        let mut header = [0; OwnSnapshotHeader::BYTES];
        file.read_exact(&mut header)?;
        let header = OwnSnapshotHeader::parse(&mut ByteReader::new(&header)).map_err(|_| damaged())?;
        if !header.is_reference {
            return Ok((header, State::InFile(Box::new(file))));
        }
        let mut saved = [0; SavedState::BYTES];
        file.read_exact(&mut saved)?;
        Ok((header, State::InLog(SavedState::parse(&mut ByteReader::new(&saved)).map_err(|_| damaged())?)))
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Arc, LogIndex, NewFile, Offset, OwnSnapshotHeader, OwnSnapshots, ProducerId, Sequence,
        SnapshotDirectory, State, fs, io,
    };

    #[test]
    fn only_needed_and_intact_files_are_used() {
        let dir = tempfile::tempdir().unwrap();
        let files = Arc::new(SnapshotDirectory(dir.path().join("snapshots")));
        for (index, is_complete) in [(10, true), (20, true), (30, true), (40, true), (50, false)] {
            let next_index = LogIndex(index);
            let header = OwnSnapshotHeader {
                id: ProducerId(2),
                next_index,
                chain: 7,
                next_offset: Offset(1),
                next_output: Sequence(1),
                is_reference: false,
            };
            let mut file = NewFile::create(files.clone(), header);
            file.add(b"state");
            file.finish(is_complete).unwrap();
        }
        let mut own = OwnSnapshots::list(files.clone()).unwrap();
        own.prune(LogIndex(25), LogIndex(1));
        assert_eq!(OwnSnapshots::list(files.clone()).unwrap().known, [LogIndex(20), LogIndex(40)]);
        let (header, State::InFile(state)) = own.open(own.find_valid(LogIndex(39)).unwrap()).unwrap() else {
            panic!("the file has a state");
        };
        assert_eq!((header.next_index.0, io::read_to_string(state).unwrap()), (20, "state".to_owned()));

        let path = files.path(Some(LogIndex(40)));
        let bytes = fs::read(&path).unwrap();
        fs::write(path, &bytes[..bytes.len() - 1]).unwrap();
        assert!(own.open(LogIndex(40)).is_err());
        own.prune(LogIndex(25), LogIndex(21));
        assert_eq!(own.oldest(), Some(LogIndex(40)));
    }
}
