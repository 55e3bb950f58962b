//! The streams from which the program loads a state, and into which it saves one.
//!
//! A snapshot is stored in the log, cut into parts. One buffer for all parts would need as much memory as the state again. So
//! [`StateReader`] fetches parts while the program reads, and [`StateWriter`] blocks the saving thread until the batcher takes
//! parts.
//!
//! [`Saver`] starts that thread. It sets a marker in a file during each snapshot, to detect snapshots that crash the process. Only the
//! batcher puts the parts into the log. For a comparison, the same bytes also go into a checksum.

use std::hash::Hasher;
use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;
use std::sync::mpsc::{Sender, SyncSender};

use parking_lot::Mutex;
use tercet_core::base::ids::{LogIndex, Offset, Sequence};
use tercet_core::entry::{Entry, STATE_PART_BYTES_MAX, StatePart};
use twox_hash::XxHash3_64;

use super::feed::{Cursor, Feed};
use super::marker::ENDS_MAX;
use super::rings::{SavePiece, Wanted};
use super::{End, Machine, Marker, RunSave, ServiceLimits, WriteState, guard, shorten};
use crate::agent::rings::control::Control;
use crate::agent::rings::ring::WakeHandle;
use crate::stream::SavedState;

/// The part of a snapshot that the program is reading.
struct CurrentPart {
    entry: Entry,
    unread_bytes: usize,
}

/// Reads a saved state from the log.
pub(super) struct StateReader<'a> {
    feed: &'a mut Feed,
    control: &'a Control,
    wait: &'a mut dyn FnMut(),
    cursor: Cursor,
    /// The log up to here has all parts.
    valid_at: LogIndex,
    state_bytes: u64,
    /// The header of the first part. Later parts of the same snapshot differ from it only in `position`.
    first: Option<StatePart>,
    current: Option<CurrentPart>,
    /// Where the next part begins.
    position: u64,
    /// The program may ignore an error, so it is kept here.
    failure: Option<End>,
}

impl<'a> StateReader<'a> {
    pub(super) fn new(
        feed: &'a mut Feed,
        saved: SavedState,
        valid_at: LogIndex,
        control: &'a Control,
        wait: &'a mut dyn FnMut(),
    ) -> Self {
        let cursor = Cursor::new(Wanted::StateParts, saved.first_part);
        let state_bytes = saved.bytes;
        let first = None;
        let current = None;
        let failure = None;
        Self { feed, control, wait, cursor, valid_at, state_bytes, first, current, position: 0, failure }
    }

    /// The first part, or why the state could not be read.
    pub(super) fn finish(mut self) -> Result<StatePart, End> {
        match (self.failure.take(), self.first) {
            (Some(failure), _) => Err(failure),
            (None, Some(first)) => Ok(first),
            // The program has read nothing.
            (None, None) => self.read_part(),
        }
    }

    /// Continues with the next part. Repeated parts, and those of other saves, are left out.
    fn read_part(&mut self) -> Result<StatePart, End> {
        loop {
            if self.control.is_stopped() {
                return Err(End::Interrupted);
            }
            self.feed.take_replies(&mut [&mut self.cursor])?;
            let Some(entry) = self.feed.next_entry(&mut self.cursor) else {
                if self.cursor.next_index() > self.valid_at {
                    let text = format!(
                        "the saved state lacks its bytes from {} on; restore a backup",
                        self.position
                    );
                    return Err(End::Defect(text));
                }
                (self.wait)();
                continue;
            };
            let Ok((part, bytes)) = entry.view().state_part() else { continue };
            let first = *self.first.get_or_insert(part);
            let count = bytes.len();
            if part == (StatePart { position: self.position, ..first }) {
                self.position += count as u64;
                self.current = Some(CurrentPart { entry, unread_bytes: count });
                return Ok(first);
            }
        }
    }
}

impl Read for StateReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(CurrentPart { entry, unread_bytes: left @ 1.. }) = &mut self.current {
                // The bytes of a part are the end of the body.
                let body = entry.view().body();
                let count = buffer.len().min(*left);
                buffer[..count].copy_from_slice(&body[body.len() - *left..][..count]);
                *left -= count;
                return Ok(count);
            }
            if self.failure.is_some() {
                return Err(io::Error::other("the node can't read the rest of the state"));
            }
            if self.position >= self.state_bytes {
                return Ok(0);
            }
            self.failure = self.read_part().err();
        }
    }
}

/// Where the copy of a state goes.
#[derive(Default)]
pub(super) struct Destinations {
    pub log: Option<SyncSender<SavePiece>>,
    /// The encoded replies, which precede the program's bytes in the log.
    pub replies: Vec<u8>,
    /// Gets the checksum of the program's bytes.
    pub result: Option<Sender<Result<u64, String>>>,
}

/// Starts the closures that write states.
pub(super) struct Saver {
    run: RunSave,
    wake_batcher: WakeHandle,
    limits: ServiceLimits,
    last_request: u64,
    /// The crash marker, which is set during a snapshot. The writing closure has a clone of the `Arc`, which `is_writing` detects.
    marker: Arc<Mutex<Marker>>,
    /// How often saves have ended the node or the service's process. At the limit, there is no save until the node's next start.
    ends: u64,
}

impl Saver {
    pub(super) fn new(
        run: RunSave,
        mut marker: Marker,
        wake_batcher: WakeHandle,
        limits: ServiceLimits,
    ) -> Self {
        let ends = marker.count_ends().map_or(0, |_| ENDS_MAX);
        Self { run, wake_batcher, limits, last_request: 0, marker: Arc::new(Mutex::new(marker)), ends }
    }

    /// Stores the request's number, and returns whether the request is new. Later assignments can repeat a request.
    pub(super) const fn accept(&mut self, request: u64) -> bool {
        let is_new = request != self.last_request;
        self.last_request = request;
        is_new
    }

    pub(super) const fn note_end_of_process(&mut self) {
        self.ends += 1;
    }

    pub(super) const fn forget_ends(&mut self) {
        self.ends = 0;
    }

    /// Whether the closure of a save runs.
    pub(super) fn is_writing(&self) -> bool {
        Arc::strong_count(&self.marker) > 1
    }

    /// Copies the state and starts writing it, or sends the error. A snapshot changes no state, so the service continues either way.
    pub(super) fn start(&mut self, machine: &mut Machine, destinations: Destinations) {
        let log = destinations.log.clone();
        let result = destinations.result.clone();
        // Closures that hang must not fill the memory with copies.
        let started = match self.is_writing() {
            false => self.try_start(machine, destinations).inspect_err(|_| self.marker.lock().clear()),
            true => Err("the closure of an earlier save still runs".to_owned()),
        };
        if let Err(text) = started {
            let _ = log.map(|log| log.try_send(SavePiece::End(Err(text.clone()))));
            let _ = result.map(|result| result.send(Err(text)));
        }
    }

    fn try_start(&mut self, machine: &mut Machine, destinations: Destinations) -> Result<(), String> {
        if self.ends >= ENDS_MAX {
            return Err("the process ended three times during a save".to_owned());
        }
        // The marker counts crashes at the same offset. A constant offset makes it count the crashes of all snapshots together.
        self.marker.lock().set(Offset(1), Sequence::ZERO);
        let write = guard(|| machine.save()).flatten().map_err(|text| shorten(&text))?;
        self.forget_ends();
        let wake = self.wake_batcher.clone();
        let part_bytes = self.limits.part_bytes;
        let Destinations { log, replies, result } = destinations;
        let log = log.map(|sender| StateWriter { sender, wake, part: Vec::new(), part_bytes });
        let marker = Arc::clone(&self.marker);
        let started = (self.run)(Box::new(move || {
            let mut copy = StateCopy { log, checksum: result.is_some().then(XxHash3_64::default) };
            let written = copy.write_state(&replies, write);
            marker.lock().reset();
            // The next comparison can follow as soon as this one has its result.
            drop(marker);
            let copied = copy.finish(written);
            let _ = result.map(|result| result.send(copied));
        }));
        started.map_err(|error| format!("cannot start a thread: {error}"))
    }
}

/// Passes a state to all of its destinations.
struct StateCopy {
    log: Option<StateWriter>,
    checksum: Option<XxHash3_64>,
}

impl StateCopy {
    fn write_state(&mut self, replies: &[u8], write: WriteState) -> Result<(), String> {
        let written = guard(|| {
            self.store(replies)?;
            let mut buffered = BufWriter::with_capacity(STATE_PART_BYTES_MAX, self);
            write(&mut buffered)?;
            buffered.flush()
        });
        written?.map_err(|error| shorten(&error.to_string()))
    }

    fn store(&mut self, bytes: &[u8]) -> io::Result<()> {
        let sent = self.log.as_mut().map_or(Ok(()), |log| log.write_all(bytes));
        if sent.is_err() && self.checksum.is_some() {
            // The batcher has given up the snapshot, but the comparison still needs this node's vote.
            self.log = None;
            return Ok(());
        }
        sent
    }

    fn finish(self, written: Result<(), String>) -> Result<u64, String> {
        self.log.into_iter().for_each(|log| log.finish(written.clone()));
        written.map(|()| self.checksum.unwrap_or_default().finish())
    }
}

impl Write for StateCopy {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.checksum.iter_mut().for_each(|checksum| Hasher::write(checksum, bytes));
        self.store(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Cuts a state into parts. It waits while the batcher has enough of them.
struct StateWriter {
    sender: SyncSender<SavePiece>,
    wake: WakeHandle,
    part: Vec<u8>,
    part_bytes: usize,
}

impl StateWriter {
    fn send(&self, piece: SavePiece) -> io::Result<()> {
        self.sender.send(piece).map_err(|_| io::Error::other("the node has given up this save"))?;
        self.wake.notify();
        Ok(())
    }

    fn send_part(&mut self) -> io::Result<()> {
        let part = std::mem::take(&mut self.part);
        self.send(SavePiece::Bytes(part))
    }

    /// Sends the last part, even for an empty state, and the result. Sending fails only if the batcher has given up this snapshot.
    fn finish(mut self, written: Result<(), String>) {
        if written.is_ok() {
            let _ = self.send_part();
        }
        let _ = self.send(SavePiece::End(written));
    }
}

impl Write for StateWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == self.part_bytes && !bytes.is_empty() {
            self.send_part()?;
        }
        let space = self.part_bytes - self.part.len();
        self.part.reserve_exact(space);
        let count = bytes.len().min(space);
        self.part.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
