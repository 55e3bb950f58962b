//! Remembers at which event a process has ended. An abort or a stack overflow in the program would otherwise end all nodes at the
//! same event, again after each restart. A second marker in the same file does that for saves, and a third has the last event
//! that the service has ever applied.
//!
//! The service writes an event's offset into a mapped file before it calls the program, and clears the offset afterwards. An offset that is
//! still there at the next start counts as an *end*: the process has died at that event. After three ends at one event, the node starts
//! with its service stopped.

use std::fs::OpenOptions;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use memmap2::{MmapMut, MmapOptions};
use tercet_core::base::ids::{COUNTER_MAX, Offset, ProducerId, Sequence};

/// After this many ends at one event, the next start leaves the service stopped. A single end can be a coincidence.
pub(super) const ENDS_MAX: u64 = 3;
/// The numbers in the file: the event that is being applied or zero, the event of the last end, the ends at that event, and
/// the sequence of the next output.
const CURRENT: usize = 0;
const LAST: usize = 1;
const ENDS: usize = 2;
const NEXT_OUTPUT: usize = 3;
const BYTES: usize = 32;

/// A file that is mapped into memory, so writing costs no system call. The page cache keeps it when the process dies. By
/// default there is no file.
#[derive(Default)]
pub struct Marker(Option<MmapMut>);

/// The markers of a file.
#[derive(Default)]
pub struct Markers {
    pub events: Marker,
    pub saves: Marker,
    pub furthest: Furthest,
}

/// The last event that a service has applied on this node, in any start. Its results may have left the node, so nobody may skip it.
#[derive(Default)]
pub struct Furthest(Marker);

impl Furthest {
    const SERVICE: usize = 0;
    const OFFSET: usize = 1;

    pub(super) fn get(&self, service: ProducerId) -> Offset {
        Offset(if self.0.get(Self::SERVICE) == service.0 { self.0.get(Self::OFFSET) } else { 0 })
    }

    /// For a start that doesn't know its service yet.
    pub(super) fn get_any(&self) -> Offset {
        Offset(self.0.get(Self::OFFSET))
    }

    pub(super) fn set(&mut self, service: ProducerId, offset: Offset) {
        self.0.put(Self::OFFSET, offset.0);
        self.0.put(Self::SERVICE, service.0);
    }
}

impl Marker {
    /// Opens or creates the file. The caller must have the lock of the data directory.
    pub fn open(path: &Path) -> io::Result<Markers> {
        let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        if file.read_exact(&mut [0; 3 * BYTES]).is_err() {
            crate::log::give_to_owner(&file, path);
            // Real bytes, because a write into a hole of a mapped file can't report a full disk.
            file.write_all_at(&[0; 3 * BYTES], 0)?;
        }
        // SAFETY: the lock keeps other nodes away from the file, and nothing shortens it. All bytes are valid numbers.
        let map = |start: usize| unsafe { MmapOptions::new().offset(start as u64).len(BYTES).map_mut(&file) };
        Ok(Markers {
            events: Self(Some(map(0)?)),
            saves: Self(Some(map(BYTES)?)),
            furthest: Furthest(Self(Some(map(2 * BYTES)?))),
        })
    }

    /// Call this once for each start. Returns the event at which the process has ended too often, and its first output. The next start tries again.
    pub(super) fn count_ends(&mut self) -> Option<(Offset, Sequence)> {
        let current = Some(self.get(CURRENT)).filter(|offset| (1..=COUNTER_MAX).contains(offset))?;
        let before = if current == self.get(LAST) { self.get(ENDS) } else { 0 };
        let ends = before.min(ENDS_MAX - 1) + 1;
        self.put(LAST, current);
        self.put(ENDS, ends);
        self.clear();
        (ends == ENDS_MAX).then(|| (Offset(current), Sequence(self.get(NEXT_OUTPUT))))
    }

    /// The program's code is about to run at this event. `next_output` is zero unless it applies the event.
    pub(super) fn set(&mut self, offset: Offset, next_output: Sequence) {
        self.put(NEXT_OUTPUT, next_output.0);
        self.put(CURRENT, offset.0);
    }

    pub(super) fn clear(&mut self) {
        self.put(CURRENT, 0);
    }

    /// The next end counts as the first one.
    pub(super) fn reset(&mut self) {
        self.clear();
        self.put(LAST, 0);
    }

    fn get(&self, place: usize) -> u64 {
        let bytes = self.0.as_ref().and_then(|map| map[8 * place..].first_chunk());
        bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }

    fn put(&mut self, place: usize, value: u64) {
        if let Some(map) = &mut self.0 {
            map[8 * place..][..8].copy_from_slice(&value.to_le_bytes());
            // The store must not move behind the program's code.
            std::hint::black_box(map);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Marker, Markers, Offset, Sequence};

    #[test]
    fn only_repeated_ends_at_one_event_count() {
        let dir = tempfile::tempdir().unwrap();
        let run_until = |offset| {
            let Markers { events: mut marker, .. } = Marker::open(&dir.path().join("marker")).unwrap();
            let deadly = marker.count_ends();
            marker.set(if deadly.is_some() { Offset::ZERO } else { Offset(offset) }, Sequence(1));
            deadly.map_or(0, |(offset, _)| offset.0)
        };
        assert_eq!([0, 0, 0, 0, 5, 5, 6, 5, 7].map(run_until), [0; 9]);
        assert_eq!([7, 7, 7, 7, 7, 0, 0].map(run_until), [0, 0, 7, 0, 7, 0, 0]);
    }

    #[test]
    fn finished_save_resets_the_count() {
        let dir = tempfile::tempdir().unwrap();
        let run = |is_finished| {
            let Markers { mut events, mut saves, .. } = Marker::open(&dir.path().join("marker")).unwrap();
            assert_eq!(events.count_ends(), None);
            let is_deadly = saves.count_ends().is_some();
            if is_finished {
                saves.reset();
            }
            saves.set(Offset(1), Sequence(1));
            is_deadly
        };
        assert_eq!(
            [false, false, true, false, false, false].map(run),
            [false, false, false, false, false, true]
        );
    }
}
