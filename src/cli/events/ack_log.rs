//! `publish --ack-log`: writes a line `sequence offset` at most 5 ms after each acknowledgement.
//!
//! The file shows other programs which events are stored, while the command still runs. Lines are buffered, to avoid a system call for each
//! event. [`AckLog::create`] truncates an existing file, and nothing syncs it to the disk. The offset 0 means that the offset is unknown.

use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tercet_client::Ack;
use tercet_core::base::files::sync_parent;

use crate::terminal::exit::{FAILED, Failure};

/// The longest time that a line waits in the buffer. The rest of the 5 ms is for the poll before it.
const FLUSH_AFTER: Duration = Duration::from_millis(1);
/// The buffer is also written when it reaches this size.
const PENDING_BYTES_MAX: usize = 64 << 10;

struct OpenFile {
    file: File,
    /// For error messages.
    path: PathBuf,
}

/// The device and the inode of a regular file.
fn identify_file(path: &Path) -> Option<(u64, u64)> {
    let file = path.metadata().ok().filter(Metadata::is_file)?;
    Some((file.dev(), file.ino()))
}

/// The acknowledgement log. Does nothing if no file is given.
#[derive(Default)]
pub struct AckLog {
    file: Option<OpenFile>,
    /// Complete lines only, so that readers of the file never see a part of a line.
    pending: Vec<u8>,
    /// When the first line since the last `flush` was added.
    unwritten_since: Option<Instant>,
    /// A write error that `flush` has not returned yet. Until then, further lines are dropped.
    failure: Option<io::Error>,
}

impl AckLog {
    /// `input` is the value of `--input`.
    pub fn create(path: Option<&Path>, input: &Path) -> Result<Self, Failure> {
        let input = identify_file(if input == Path::new("-") { Path::new("/dev/stdin") } else { input });
        let open = |path: &Path| {
            if input.is_some() && identify_file(path) == input {
                return Err(Failure::usage("--ack-log would overwrite the input; choose another file"));
            }
            let file = File::create(path).map_err(|error| {
                Failure::usage(format!("cannot create the ack log {}: {error}", path.display()))
            })?;
            Ok::<_, Failure>(OpenFile { file, path: path.to_owned() })
        };
        let file = path.map(open).transpose()?;
        Ok(Self { file, ..Self::default() })
    }

    /// Adds an acknowledgement. [`AckLog::flush_due`] returns write errors.
    pub fn record(&mut self, ack: &Ack, now: Instant) {
        if self.file.is_none() {
            return;
        }
        self.unwritten_since.get_or_insert(now);
        // Writing to a Vec cannot fail.
        let _ = writeln!(self.pending, "{} {}", ack.sequence, ack.offset.unwrap_or(0));
        if self.pending.len() >= PENDING_BYTES_MAX {
            self.write();
        }
    }

    /// The time until [`AckLog::flush_due`] must be called.
    pub fn time_to_flush(&self) -> Option<Duration> {
        self.unwritten_since.map(|since| FLUSH_AFTER.saturating_sub(since.elapsed()))
    }

    /// Writes the buffer if its oldest line is old enough.
    pub fn flush_due(&mut self) -> Result<(), Failure> {
        match self.time_to_flush() {
            Some(Duration::ZERO) => self.flush(),
            _ => Ok(()),
        }
    }

    /// Writes the buffer, and makes a regular file durable.
    pub fn finish(&mut self) -> Result<(), Failure> {
        self.write();
        if let Some(OpenFile { file, path }) = &self.file
            && self.failure.is_none()
            && identify_file(path).is_some()
        {
            // The path can be a link, such as `/dev/stdout`.
            self.failure = file.sync_all().and_then(|()| sync_parent(&path.canonicalize()?)).err();
        }
        self.flush()
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.unwritten_since = None;
        self.write();
        match (self.failure.take(), &self.file) {
            (Some(error), Some(OpenFile { path, .. })) => {
                let line =
                    format!("cannot write the ack log {}: {error}. It lacks the last lines", path.display());
                Err(Failure::new(FAILED, line))
            }
            _ => Ok(()),
        }
    }

    fn write(&mut self) {
        if let Some(OpenFile { file, .. }) = &mut self.file
            && self.failure.is_none()
            && let Err(error) = file.write_all(&self.pending)
        {
            self.failure = Some(error);
        }
        self.pending.clear();
    }
}
