//! Reads the log of a directory or of a cluster, at several places at once.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use tercet_client::{Cluster, LogSource};
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{Entry, EntryKind, EventView, EventsView, ProducerRef, StatePart};

use super::error::ReplayError;
use super::survey::Survey;
use crate::backup::{ArchiveNeeds, BackupDisk, Input, read_checkpoint, read_options};
use crate::log::{self, Checkpoint, DiskErrorKind, IdentityError, LogError, StoppedLog};

/// The log for [`ServiceTest::replay`](crate::service::ServiceTest::replay). A reference to a path or to a [`Cluster`] converts into it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum ReplaySource<'a> {
    /// A backup, or the data directory of a stopped node. A node's log can end with events that were never committed.
    Directory(&'a Path),
    /// The log that is committed now. With permissions, the client must be an administrator.
    Cluster(&'a Cluster),
}

impl<'a> From<&'a Path> for ReplaySource<'a> {
    fn from(directory: &'a Path) -> Self {
        Self::Directory(directory)
    }
}

impl<'a> From<&'a PathBuf> for ReplaySource<'a> {
    fn from(directory: &'a PathBuf) -> Self {
        Self::Directory(directory)
    }
}

impl<'a> From<&'a str> for ReplaySource<'a> {
    fn from(directory: &'a str) -> Self {
        Self::Directory(Path::new(directory))
    }
}

impl<'a> From<&'a String> for ReplaySource<'a> {
    fn from(directory: &'a String) -> Self {
        Self::Directory(Path::new(directory))
    }
}

impl<'a> From<&'a Cluster> for ReplaySource<'a> {
    fn from(cluster: &'a Cluster) -> Self {
        Self::Cluster(cluster)
    }
}

enum Reader {
    Directory(Box<StoppedLog<BackupDisk>>),
    Cluster(Box<LogSource>),
    /// All entries from the first on.
    Memory(Vec<Entry>),
}

pub(super) struct StoredLog {
    reader: RefCell<Reader>,
    last: LogIndex,
}

impl StoredLog {
    /// Reads the whole log once.
    pub fn open(source: ReplaySource<'_>) -> Result<(Self, Survey), ReplayError> {
        match source {
            ReplaySource::Directory(dir) => Self::open_directory(
                &Input::open_directory(dir).map_err(|error| ReplayError::Unusable(error.to_string()))?,
            ),
            ReplaySource::Cluster(cluster) => Self::open_cluster(cluster),
        }
    }

    /// For a log without a trim.
    pub fn from_entries(entries: &[Entry]) -> Result<(Self, Survey), ReplayError> {
        let last = LogIndex(entries.len() as u64);
        let log = Self { last, reader: RefCell::new(Reader::Memory(entries.to_vec())) };
        let survey = log.survey(None, |_| ())?;
        Ok((log, survey))
    }

    fn open_directory(Input { disk, dir }: &Input) -> Result<(Self, Survey), ReplayError> {
        let unusable = |what: &str| ReplayError::Unusable(format!("{} {what}", dir.display()));
        let explain = |error| match error {
            LogError::Identity(IdentityError::NotFormatted { .. }) => {
                unusable("is neither a backup nor a data directory")
            }
            LogError::Disk(error) if error.kind() == DiskErrorKind::Locked => {
                unusable("is in use; stop the node, or replay from its cluster")
            }
            error => unreadable(error),
        };
        let stopped = StoppedLog::open(disk, dir, &read_options()).map_err(explain)?;
        if stopped.is_interrupted_backup {
            return Err(unusable(
                "is incomplete, because `tercet backup` was interrupted; make a new backup",
            ));
        }
        let checkpoints = log::read_checkpoints(disk, dir, &read_options()).map_err(explain)?;
        let log = Self { last: stopped.last, reader: RefCell::new(Reader::Directory(Box::new(stopped))) };
        let mut archive = ArchiveNeeds::new(&checkpoints);
        let mut survey = log.survey(checkpoints.last(), |entry| archive.note(&entry.view()))?;
        archive.note_backup_rules(disk, dir).map_err(unreadable)?;
        survey.rules = archive.rules().clone();
        Ok((log, survey))
    }

    fn open_cluster(cluster: &Cluster) -> Result<(Self, Survey), ReplayError> {
        let mut source = cluster.log_source()?;
        let mut last = source.commit_index()?;
        let rules = source.read_rules()?;
        source.choose_longest_log(last)?;
        let first = source.read_log(LogIndex(1))?[0].index();
        // Snapshots have only the id of their service. If retention has deleted the entry with its name, the checkpoint has that.
        let checkpoint = (first > LogIndex(1)).then(|| read_checkpoint(&mut source, first)).transpose()?;
        if checkpoint.is_some() {
            // The log must reach the snapshot that has allowed the trim.
            last = source.commit_index()?;
        }
        let log = Self { last, reader: RefCell::new(Reader::Cluster(Box::new(source))) };
        let mut survey = log.survey(checkpoint.as_ref(), |_| ())?;
        survey.rules = rules.into();
        Ok((log, survey))
    }

    fn survey(
        &self,
        checkpoint: Option<&Checkpoint>,
        mut visit: impl FnMut(&Entry),
    ) -> Result<Survey, ReplayError> {
        let fetched = self.read(LogIndex(1))?;
        let first =
            fetched.first().ok_or_else(|| ReplayError::Unusable("the log is empty".to_owned()))?.index();
        let mut entries = Entries { log: self, next: first, fetched: fetched.into() };
        let mut survey = Survey::new(first, checkpoint).map_err(unreadable)?;
        while let Some(entry) = entries.read_next()? {
            survey.note(&entry.view()).map_err(unreadable)?;
            visit(&entry);
        }
        Ok(survey)
    }

    fn read(&self, first: LogIndex) -> Result<Vec<Entry>, ReplayError> {
        match &mut *self.reader.borrow_mut() {
            Reader::Directory(stopped) => stopped.read(first).map_err(unreadable),
            Reader::Cluster(source) => Ok(source.read_log(first)?),
            Reader::Memory(entries) => Ok(entries[first.0 as usize - 1..].iter().take(64).cloned().collect()),
        }
    }

    pub fn entries_from(&self, first: LogIndex) -> Entries<'_> {
        Entries { log: self, next: first, fetched: VecDeque::new() }
    }

    /// Passes the bytes of the snapshot with this last part to `load`. An error of the log takes precedence over the result, because `load` may ignore it.
    pub fn load_snapshot<T>(
        &self,
        last: StatePart,
        load: impl FnOnce(&mut dyn Read) -> T,
    ) -> Result<T, ReplayError> {
        let mut reader = SnapshotReader {
            entries: self.entries_from(last.first_part),
            last,
            position: 0,
            unread: io::Cursor::default(),
            failure: None,
        };
        let loaded = load(&mut reader);
        reader.failure.map_or(Ok(loaded), Err)
    }
}

fn unreadable(error: impl Display) -> ReplayError {
    ReplayError::Unusable(format!("cannot read the log: {error}"))
}

/// `None`: the entry is of another kind.
pub(super) fn decode_events(entry: &Entry) -> Result<Option<EventsView<'_>>, ReplayError> {
    (entry.header().kind == EntryKind::Events).then(|| entry.events()).transpose().map_err(unreadable)
}

pub(super) fn list_with_producers<'a>(
    events: &EventsView<'a>,
) -> impl Iterator<Item = (Offset, ProducerRef<'a>, EventView<'a>)> {
    events.iter().map(|(offset, event)| {
        let producer = events.producers().get(event.producer_slot);
        (offset, producer.expect("an entry contains the producers of its events"), event)
    })
}

/// A place in the log.
pub(super) struct Entries<'a> {
    log: &'a StoredLog,
    next: LogIndex,
    fetched: VecDeque<Entry>,
}

impl Entries<'_> {
    /// `None` at the end of the log.
    pub fn read_next(&mut self) -> Result<Option<Entry>, ReplayError> {
        if self.next > self.log.last {
            return Ok(None);
        }
        if self.fetched.is_empty() {
            self.fetched = self.log.read(self.next)?.into();
        }
        let entry = self.fetched.pop_front().filter(|entry| entry.index() == self.next).ok_or_else(|| {
            let advice = "begin the range later, or replay from a backup";
            ReplayError::Unusable(format!(
                "retention has deleted entry {} during the replay; {advice}",
                self.next
            ))
        })?;
        self.next = self.next.next();
        Ok(Some(entry))
    }
}

struct SnapshotReader<'a> {
    entries: Entries<'a>,
    last: StatePart,
    /// Where the next part begins.
    position: u64,
    unread: io::Cursor<Vec<u8>>,
    failure: Option<ReplayError>,
}

impl SnapshotReader<'_> {
    /// Repeated parts, and those of other snapshots, are left out.
    fn read_part(&mut self) -> Result<(), ReplayError> {
        let wanted = StatePart { position: self.position, first_part: LogIndex::ZERO, ..self.last };
        while let Some(entry) = self.entries.read_next()? {
            if let Some((_, bytes)) = entry.view().state_part().ok().filter(|(part, _)| *part == wanted) {
                self.position += bytes.len() as u64;
                self.unread = io::Cursor::new(bytes.to_vec());
                return Ok(());
            }
        }
        Err(unreadable(format!("a snapshot lacks its bytes from {} on", self.position)))
    }
}

impl Read for SnapshotReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.failure.is_some() {
                return Err(io::Error::other("the replay can't read the rest of the snapshot"));
            }
            let count = self.unread.read(buffer)?;
            if count > 0 || buffer.is_empty() || self.position >= self.last.position {
                return Ok(count);
            }
            self.failure = self.read_part().err();
        }
    }
}
