//! Files for later segments: the next one, which is called `spare`, and trimmed ones.
//!
//! The first write to a block is several times slower than an overwrite, and on ext4 it needs a journal write. So trimmed
//! files are recycled. A new one is filled with zeros in advance, in small slices. That doubles the bytes for the disk, so it
//! pauses while the log grows fast. A partly filled spare can be used too, because its space is allocated.
//!
//! A `memory` cluster writes no zeros. No entry waits for its flushes, but entries would wait for each slice.
//!
//! [`Spares`] creates, fills, renames and deletes these files. It also owns the *reserve*: files that hold space for a full disk
//! (`reserve.rs`). A *refusal* is an error that may pass: a full disk, too many open files, or a missing permission.

use std::path::{Path, PathBuf};

use tercet_core::base::clock::NS_PER_S;

use super::disk::{Disk, DiskError, DiskErrorKind, DiskFile};
use super::error::LogError;
use super::files::Files;
use super::growth::Growth;
use super::layout::{HEADER_BYTES, HeaderFound, SPARE_NAME, SegmentHeader, free_name, parse_free_name};
use super::reserve::{Reserve, ReservePlan};
use super::zeros::{PREPARE_SLICE_BYTES, write_zeros};

/// Maximum number of trimmed files kept for recycling. Under full load, segments are started faster than trimmed for a while.
/// If their files were deleted, the next burst would have to create them again.
pub const FREE_FILES_MAX: usize = 8;
/// Delay before the log retries to create a file after a refusal.
const REFUSAL_RETRY_NS: u64 = NS_PER_S;

/// The file for the next segment.
pub(super) struct Spare<F> {
    pub file: F,
    /// The file needs no zeros before this position.
    filled_bytes: u64,
    /// The file needs no more zeros and no sync.
    is_complete: bool,
    /// The file held an older segment, so it needs no zeros.
    pub is_recycled: bool,
}

/// The system refused to create the next segment.
#[derive(Clone, Copy)]
pub(super) struct Refusal {
    pub kind: DiskErrorKind,
    pub is_size_limit: bool,
    /// Set by the next call of [`Spares::plan_retry`].
    retry_ns: Option<u64>,
}

pub(super) struct Spares<F> {
    spare: Option<Spare<F>>,
    /// The files of trimmed segments that wait to be recycled.
    free: Vec<PathBuf>,
    /// While this is set, the preparation of the spare file pauses.
    refusal: Option<Refusal>,
    /// A warning has named the refusal. No further warning follows until a file was created.
    is_reported: bool,
    growth: Growth,
    reserve: Reserve,
    /// A file of the reserve was renamed to `spare`, and the directory is not synced yet.
    has_unsynced_name: bool,
}

impl<F: DiskFile> Spares<F> {
    pub fn new(slow_bytes_per_s: u64) -> Self {
        let growth = Growth::new(slow_bytes_per_s);
        Self {
            spare: None,
            free: Vec::new(),
            refusal: None,
            is_reported: false,
            growth,
            reserve: Reserve::default(),
            has_unsynced_name: false,
        }
    }

    pub fn note_growth(&mut self, bytes: u64, is_disk_quick: bool, now_ns: u64) {
        self.growth.add(bytes, is_disk_quick, now_ns);
    }

    /// While the preparation pauses for a log that grows fast: when it continues, if no more entries follow.
    pub fn paused_until_ns(&self) -> Option<u64> {
        self.growth.fast_until_ns().filter(|_| self.spare.as_ref().is_some_and(|spare| !spare.is_complete))
    }

    pub const fn peek(&self) -> Option<&Spare<F>> {
        self.spare.as_ref()
    }

    /// Takes a file for a new segment, which is called `spare`.
    pub fn take<D: Disk<File = F>>(&mut self, files: &mut Files<D>) -> Result<Spare<F>, LogError> {
        let spare = self.spare.take().map_or_else(|| self.create(files), Ok);
        let spare = spare.map_err(|error| files.fail(error))?;
        self.sync_name(files)?;
        Ok(spare)
    }

    /// After a power loss, a file with entries must not be back in the reserve.
    fn sync_name<D: Disk>(&mut self, files: &mut Files<D>) -> Result<(), LogError> {
        if std::mem::take(&mut self.has_unsynced_name) {
            files.note_sync(files.directory().sync())?;
        }
        Ok(())
    }

    /// Makes the file `spare`: from a trimmed file if one waits, or else as a new file. On a full disk, it takes a file of the reserve.
    fn create<D: Disk<File = F>>(&mut self, files: &Files<D>) -> Result<Spare<F>, DiskError> {
        let path = files.path(SPARE_NAME);
        let len = files.options().segment_bytes();
        let Some(free) = self.free.last() else {
            let file = match files.disk().create(&path, len) {
                Err(error) if error.kind() == DiskErrorKind::Full => {
                    let file = self.reserve.give_to_log(files, &path)?.ok_or(error)?;
                    self.has_unsynced_name = true;
                    file
                }
                created => created?,
            };
            let filled_bytes = if files.is_memory() { len } else { 0 };
            return Ok(Spare { file, filled_bytes, is_complete: files.is_memory(), is_recycled: false });
        };
        // A file that cannot be opened stays in the list.
        let mut file = files.disk().open(free, true)?;
        files.disk().rename(free, &path)?;
        file.set_path(&path);
        self.free.pop();
        Ok(Spare { file, filled_bytes: len, is_complete: true, is_recycled: true })
    }

    /// Whether the next file would be late, if this many bytes of the active segment are `used`.
    pub fn is_late(&self, used: u64, capacity: u64) -> bool {
        let ready = match &self.spare {
            Some(spare) if spare.is_complete => return false,
            Some(spare) => spare.filled_bytes,
            None => 0,
        };
        // The spare should be complete when three quarters of the active segment are used.
        self.refusal.is_none()
            && self.paused_until_ns().is_none()
            && ready.saturating_mul(3) < used.saturating_mul(4).min(capacity.saturating_mul(3))
    }

    /// Creates the next file, or fills one slice of it. Returns `true` if more remains. A refused file only pauses this,
    /// and so does a log that grows fast.
    pub fn prepare_slice<D: Disk<File = F>>(&mut self, files: &mut Files<D>) -> Result<bool, LogError> {
        if self.refusal.is_some() || self.paused_until_ns().is_some() {
            return Ok(false);
        }
        let len = files.options().segment_bytes();
        let prepared = match &mut self.spare {
            Some(spare) if spare.filled_bytes == len => {
                if !spare.is_complete {
                    spare.is_complete = true;
                    files.note_sync(spare.file.sync_data())?;
                }
                return Ok(false);
            }
            Some(Spare { file, filled_bytes, .. }) => {
                let slice = PREPARE_SLICE_BYTES.min(len - *filled_bytes);
                write_zeros(file, *filled_bytes, slice).inspect(|()| *filled_bytes += slice).map(|()| true)
            }
            // Space that becomes free belongs to the reserve, or to the archive that has borrowed it.
            None if self.free.is_empty() && self.reserve.is_short() => {
                Err(DiskError::new("create", &files.path(SPARE_NAME), rustix::io::Errno::NOSPC.into()))
            }
            None => self.create(files).map(|spare| !self.spare.insert(spare).is_complete),
        };
        self.sync_name(files)?;
        match prepared {
            Ok(has_more) => {
                self.is_reported = false;
                Ok(has_more)
            }
            Err(error) if error.kind().is_refusal() => {
                self.refusal = Some(Refusal {
                    kind: error.kind(),
                    is_size_limit: error.is_size_limit(),
                    retry_ns: None,
                });
                if !self.is_reported {
                    self.is_reported = true;
                    tracing::warn!("{error}; the log accepts entries until its current segment is full");
                }
                Ok(false)
            }
            Err(error) => Err(files.fail_sync(error)),
        }
    }

    pub const fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    /// When to retry after a refusal.
    pub fn plan_retry(&mut self, now_ns: u64) -> Option<u64> {
        self.refusal.as_mut().map(|refusal| *refusal.retry_ns.get_or_insert(now_ns + REFUSAL_RETRY_NS))
    }

    pub fn retry_if_due(&mut self, now_ns: u64) {
        self.refusal.take_if(|refusal| refusal.retry_ns.is_some_and(|at_ns| now_ns >= at_ns));
    }

    /// The number of files that can become segments.
    pub fn count(&self) -> usize {
        self.free.len() + usize::from(self.spare.is_some())
    }

    /// Whether the log can expect to get a file for its next segment.
    pub fn is_file_available(&self) -> bool {
        self.count() > 0 || (self.refusal.is_none() && !self.reserve.is_short())
    }

    pub const fn reserve(&self) -> &Reserve {
        &self.reserve
    }

    /// Creates or deletes files of the reserve. It is more important than files that wait to be recycled.
    pub fn plan_reserve<D: Disk>(&mut self, files: &Files<D>, plan: ReservePlan) -> Result<(), DiskError> {
        self.reserve.follow(files, plan)?;
        while self.reserve.is_short()
            && plan.borrower.is_none()
            && let Some(path) = self.free.pop()
        {
            files.disk().remove(&path)?;
            self.reserve.follow(files, plan)?;
        }
        Ok(())
    }

    /// Deletes the spare file if it has old entries. Returns the files that waited to be recycled, which the caller must delete.
    pub fn give_up_recycled<D: Disk>(&mut self, files: &Files<D>) -> Result<Vec<PathBuf>, DiskError> {
        if self.spare.as_ref().is_some_and(|spare| spare.is_recycled) {
            // The next spare needs its name.
            files.remove_if_present(&files.path(SPARE_NAME))?;
            self.spare = None;
        }
        Ok(std::mem::take(&mut self.free))
    }

    /// Deletes a trimmed file, or else the spare file. While the reserve is short, the last file stays: the log needs it to append a change
    /// of the archive's rules.
    pub fn free_disk_space<D: Disk<File = F>>(&mut self, files: &Files<D>) -> Result<(), DiskError> {
        if self.reserve.is_short() && self.count() <= 1 {
            return Ok(());
        }
        self.delete_one(files).map(drop)
    }

    /// Deletes a file of the reserve, or else any spare file, even the last. Returns whether a file was deleted.
    pub fn give_to_checkpoint<D: Disk<File = F>>(&mut self, files: &Files<D>) -> Result<bool, DiskError> {
        Ok(self.reserve.give_to_checkpoint(files)? || self.delete_one(files)?)
    }

    fn delete_one<D: Disk<File = F>>(&mut self, files: &Files<D>) -> Result<bool, DiskError> {
        let path = self.free.pop().or_else(|| self.spare.take().map(|_| files.path(SPARE_NAME)));
        path.map_or(Ok(false), |path| files.disk().remove(&path).map(|()| true))
    }

    const fn wants_more<D: Disk>(&self, files: &Files<D>) -> bool {
        self.free.len() < FREE_FILES_MAX && files.options().recycle
    }

    /// Keeps or deletes a file that has left the log. `recycle` is the number of its segment if it may be kept.
    pub fn release<D: Disk>(
        &mut self,
        files: &Files<D>,
        path: &Path,
        recycle: Option<u64>,
    ) -> Result<(), DiskError> {
        if let Some(seq) = recycle.filter(|_| self.wants_more(files)) {
            let free = files.path(&free_name(seq));
            files.disk().rename(path, &free)?;
            self.free.push(free);
            return Ok(());
        }
        files.remove_if_present(path)
    }

    /// Keeps or deletes the trimmed files that the last process did not recycle.
    pub fn collect<D: Disk>(&mut self, files: &Files<D>) -> Result<(), DiskError> {
        let names = files.list()?;
        self.reserve.collect(files, &names)?;
        for name in names {
            let Some(seq) = parse_free_name(&name) else { continue };
            let path = files.path(&name);
            if self.wants_more(files) && is_trimmed_segment(files, &path, seq)? {
                self.free.push(path);
            } else {
                files.disk().remove(&path)?;
            }
        }
        Ok(())
    }
}

/// Renames of recycled files are not synced one by one. So after a crash, one file may have two names: this one, and the name
/// of a newer segment in the log. Then its header is that of the newer segment.
fn is_trimmed_segment<D: Disk>(files: &Files<D>, path: &Path, seq: u64) -> Result<bool, DiskError> {
    let file = files.disk().open(path, false)?;
    let mut head = [0; HEADER_BYTES];
    // An unreadable file is not worth keeping.
    let is_read = file.read_at(&mut head, 0).is_ok();
    let is_its_own = matches!(SegmentHeader::decode(&head), HeaderFound::Good(header) if header.seq == seq);
    Ok(is_read && is_its_own && file.len_bytes()? == files.options().segment_bytes())
}
