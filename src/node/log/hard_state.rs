//! Hard state: the state that Raft must never lose (figure 2 of the paper: current_term, voted_for). It also holds the
//! unconfirmed tail (rule 11), the pinned incarnations of the peers (rule 13), and the boot id and flags that reveal an
//! unclean stop (rule 6).
//!
//! A crash can tear a write. With a single copy, the node would then forget its vote, and could vote twice in one term.
//!
//! The file has two blocks of 4 KiB with one slot each. The intact slot with the higher number is used. A write first
//! goes to the block that may not be durable yet, and is synced before the call returns. Then it is copied into the
//! other block; that copy is synced later. So a vote waits for one sync, and a torn write loses only state that was
//! never sent.
//!
//! A *start* identifies one start of a node by a count and a random number. A *pin* is the incarnation and the latest start that this
//! node has accepted from a peer. With the pins, peers notice a data directory that was reformatted, or replaced by an older copy.
//!
//! This module changes only that file. Besides `create` and `write`, [`note_possible_cache_loss`] can change the stored state. Opening
//! the file for writing can rewrite a slot with the same bytes.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::Path;

use tercet_core::base::bytes::{ByteReader, ByteWriter};
use tercet_core::base::checksum::hash64;
use tercet_core::base::ids::{COUNTER_MAX, EntryId, Incarnation, LogIndex, NodeId, StartId, Term};
use tercet_core::base::layout::{LayoutError, layout};
use tercet_core::base::limits::NODES_MAX;
use tercet_core::entry::Member;

use super::disk::{Disk, DiskError, DiskErrorKind, DiskFile};
use super::error::{LogError, REPLACE_NODE};
use crate::raft::is_unknown_tail;

/// The version that is written. Versions 1 and 2 can be read: version 2 has no starts, version 1 has no flags either. A
/// record of version 1 counts as closed.
pub const HARD_STATE_VERSION: u32 = 3;
const VERSION_WITHOUT_STARTS: u32 = 2;
const VERSION_WITHOUT_FLAGS: u32 = 1;
const FLAG_CLOSED: u8 = 1;
const FLAG_START_SEEN: u8 = 2;
const FLAG_ROLLED_BACK: u8 = 4;
const SLOT_BYTES: usize = HardStateSlot::BYTES;
const BLOCK_BYTES: u64 = 4096;
/// A write stores the state in both slots, and each slot gets a new number.
pub const NUMBERS_PER_WRITE: u64 = 2;
const PINS_BYTES: usize = StoredStart::BYTES + NODES_MAX * (Member::BYTES + StoredStart::BYTES);

layout! {
    pub(super) struct HardStateSlot [magic b"TERCHST\0"] {
        /// 3 is written. Version 2 has no starts, and version 1 has no flags either.
        version: u32, from VERSION_WITHOUT_FLAGS, to HARD_STATE_VERSION;
        pin_count: u32, to NODES_MAX;
        /// Counts the slots written.
        number: u64, to COUNTER_MAX;
        /// The latest term seen.
        term: Term;
        /// Who got the vote in it; 0: nobody.
        voted_for: u16;
        /// 1: the node was stopped cleanly; 2: a peer has seen its latest start; 4: a peer has found that the data directory is an
        /// older copy.
        flags: u8, reserved 5;
        /// Term of the unconfirmed tail, the last entry that this node may have acknowledged and lost; 0: none.
        unconfirmed_term: Term;
        /// Its index; 0: none.
        unconfirmed_index: LogIndex;
        /// Of the operating system's boot id, and of the mount; 0: none.
        boot_id_hash: u64;
        /// This node's latest start, then the pins in the order of their node ids, then zeros.
        pins: [u8; PINS_BYTES], reserved 148;
    }
}

layout! {
    pub(super) struct StoredStart {
        /// Starts of the node so far.
        count: u64;
        /// A random number of the latest one.
        nonce: u64;
    }
}

/// What a node stores about a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Pin {
    /// The peer's accepted incarnation.
    pub incarnation: Incarnation,
    /// The latest start of the peer that this node has seen.
    pub start: StartId,
}

/// The contents of the hard state file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredHardState {
    pub term: Term,
    /// The candidate that received this node's vote in that term.
    pub voted_for: Option<NodeId>,
    /// The last entry that this log may once have had after its current end (rule 11).
    pub unconfirmed_tail: Option<EntryId>,
    /// Incarnation and start of each peer; at most [`NODES_MAX`].
    pub pins: BTreeMap<NodeId, Pin>,
    /// [`boot_id_hash`] at the time of the write; zero if unknown.
    pub boot_id_hash: u64,
    /// The log was flushed and closed, and nothing was written since.
    pub closed: bool,
    /// This node's latest start.
    pub start: StartId,
    /// A peer has accepted the latest start. Until then a restart keeps the same start id. Otherwise a directory that
    /// was rolled back could count up to a start that its peers accept.
    pub start_seen: bool,
    /// A peer remembers a later start of this node than this directory does. So the node has lost entries and votes.
    pub rolled_back: bool,
}

/// The result of decoding one slot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SlotFound {
    /// Intact, with its number.
    Good(u64, StoredHardState),
    /// Intact, but written by a newer build.
    UnknownVersion(u32),
    Damaged,
}

/// Notes that the disk has failed before the node ran, perhaps during the flush of what the last process had only written. Then
/// the cache may have lost that data. So unless that process closed the log, the next start must count as the one after a power loss.
pub fn note_possible_cache_loss<D: Disk>(disk: &D, file: &Path, error: &LogError) {
    if matches!(error, LogError::Disk(error) if !error.kind().is_refusal())
        && let Ok((mut file, stored)) = HardStateFile::open(disk, file, true)
        && !stored.closed
    {
        // If this fails too, nothing more can be done.
        // A hash of zero matches no boot id, so the next start assumes a reboot.
        let _ = file.write(&StoredHardState { boot_id_hash: 0, ..stored });
    }
}

/// Hash of the operating system's boot id and the [mount](super::Disk::mount_number); zero without a boot id.
pub fn boot_id_hash(boot_id: Option<&str>, mount: u64) -> u64 {
    boot_id.map_or(0, |text| hash64(mount, text.as_bytes()).max(1))
}

impl StoredHardState {
    /// Whether written but unflushed data may be lost: the last process did not close the log, and since then the machine was
    /// rebooted, or the file system mounted again. An unknown boot id counts as a reboot.
    pub fn may_have_lost_cache(&self, boot_id: Option<&str>, mount: u64) -> bool {
        // Releases up to 0.2 don't store the mount.
        let known = [mount, 0].map(|mount| boot_id_hash(boot_id, mount));
        !self.closed && (boot_id.is_none() || !known.contains(&self.boot_id_hash))
    }

    /// Whether this node may have lost acknowledged entries, and doesn't know up to which index. A torn tail with a known end doesn't
    /// count.
    pub fn is_recovering(&self) -> bool {
        self.unconfirmed_tail.is_some_and(is_unknown_tail)
    }

    /// Encodes one slot.
    ///
    /// # Panics
    /// With more than [`NODES_MAX`] pins.
    pub fn encode(&self, number: u64) -> Vec<u8> {
        self.encode_as(number, HARD_STATE_VERSION).to_vec()
    }

    /// A whole file with this state in both slots.
    pub fn encode_file(&self) -> Vec<u8> {
        let mut bytes = self.encode(NUMBERS_PER_WRITE);
        bytes.resize(BLOCK_BYTES as usize, 0);
        bytes.extend(self.encode(NUMBERS_PER_WRITE - 1));
        bytes
    }

    fn encode_as(&self, number: u64, version: u32) -> [u8; SLOT_BYTES] {
        assert!(self.pins.len() <= NODES_MAX, "at most {NODES_MAX} pins");
        let unconfirmed = self.unconfirmed_tail.unwrap_or(EntryId::ZERO);
        let start_bytes = if version > VERSION_WITHOUT_STARTS { StoredStart::BYTES } else { 0 };
        let encode_start = |StartId { count, nonce }| StoredStart { count, nonce }.encode();
        let mut pins = Vec::with_capacity(PINS_BYTES);
        pins.put(&encode_start(self.start)[..start_bytes]);
        for (&node_id, &Pin { incarnation, start }) in &self.pins {
            pins.put(&Member { node_id, incarnation }.encode());
            pins.put(&encode_start(start)[..start_bytes]);
        }
        let slot = HardStateSlot {
            version,
            pin_count: self.pins.len() as u32,
            number,
            term: self.term,
            voted_for: NodeId::to_wire(self.voted_for),
            flags: self.flags(version),
            unconfirmed_term: unconfirmed.term,
            unconfirmed_index: unconfirmed.index,
            boot_id_hash: self.boot_id_hash,
            pins: std::array::from_fn(|at| pins.get(at).copied().unwrap_or(0)),
        };
        slot.encode()
    }

    fn flags(&self, version: u32) -> u8 {
        let flag = |is_set: bool, bit: u8, since: u32| if is_set && version >= since { bit } else { 0 };
        flag(self.closed, FLAG_CLOSED, VERSION_WITHOUT_FLAGS + 1)
            | flag(self.start_seen, FLAG_START_SEEN, VERSION_WITHOUT_STARTS + 1)
            | flag(self.rolled_back, FLAG_ROLLED_BACK, VERSION_WITHOUT_STARTS + 1)
    }

    /// Decodes one slot. Accepts any input.
    pub fn decode(bytes: &[u8]) -> SlotFound {
        let read = HardStateSlot::parse(&mut ByteReader::new(bytes));
        match read.and_then(|slot| Ok((Self::of_slot(&slot)?, slot))) {
            // Each state has exactly one encoding: pins in order without duplicates, and no unknown flags.
            Ok((state, slot)) if bytes.starts_with(&state.encode_as(slot.number, slot.version)) => {
                SlotFound::Good(slot.number, state)
            }
            Err(LayoutError::UnknownVersion(version)) => SlotFound::UnknownVersion(version),
            Ok(_) | Err(_) => SlotFound::Damaged,
        }
    }

    fn of_slot(slot: &HardStateSlot) -> Result<Self, LayoutError> {
        let mut reader = ByteReader::new(&slot.pins);
        let read_start = |reader: &mut ByteReader<'_>| match slot.version > VERSION_WITHOUT_STARTS {
            true => StoredStart::parse(reader).map(|StoredStart { count, nonce }| StartId { count, nonce }),
            false => Ok(StartId::default()),
        };
        let start = read_start(&mut reader)?;
        let mut pins = BTreeMap::new();
        for _ in 0..slot.pin_count {
            let Member { node_id, incarnation } = Member::parse(&mut reader)?;
            pins.insert(node_id, Pin { incarnation, start: read_start(&mut reader)? });
        }
        let unconfirmed = EntryId::new(slot.unconfirmed_term, slot.unconfirmed_index);
        Ok(Self {
            term: slot.term,
            voted_for: NodeId::from_wire(slot.voted_for),
            unconfirmed_tail: (unconfirmed.index != LogIndex::ZERO).then_some(unconfirmed),
            pins,
            boot_id_hash: slot.boot_id_hash,
            closed: slot.version == VERSION_WITHOUT_FLAGS || slot.flags & FLAG_CLOSED != 0,
            start,
            start_seen: slot.flags & FLAG_START_SEEN != 0,
            rolled_back: slot.flags & FLAG_ROLLED_BACK != 0,
        })
    }
}

/// The newest intact slot.
#[derive(PartialEq, Eq, Debug)]
pub struct ChosenSlot {
    pub number: u64,
    pub state: StoredHardState,
}

/// Chooses the slot to use:
///
/// | even | odd | verdict |
/// |---|---|---|
/// | good | good | the higher number |
/// | good | damaged | the good one |
/// | damaged | good | the good one |
/// | damaged | damaged | refuse to start: the node could vote twice |
/// | unknown version | any | refuse to start, change nothing |
/// | any | unknown version | refuse to start, change nothing |
pub fn choose_slot(even: SlotFound, odd: SlotFound) -> Result<ChosenSlot, String> {
    match (even, odd) {
        (SlotFound::UnknownVersion(version), _) | (_, SlotFound::UnknownVersion(version)) => {
            Err(format!("a newer build wrote this hard state (version {version}); use that build"))
        }
        (SlotFound::Good(even_number, even), SlotFound::Good(odd_number, odd)) => {
            let state = if even_number > odd_number { even } else { odd };
            Ok(ChosenSlot { number: even_number.max(odd_number), state })
        }
        (SlotFound::Good(number, state), SlotFound::Damaged)
        | (SlotFound::Damaged, SlotFound::Good(number, state)) => Ok(ChosenSlot { number, state }),
        (SlotFound::Damaged, SlotFound::Damaged) => {
            Err(format!("both copies are damaged, so the node could vote twice; {REPLACE_NODE}"))
        }
    }
}

#[derive(Debug)]
pub struct HardStateFile<F> {
    file: F,
    number: u64,
    /// The block (0 or 1) that is known to be durable. It is written only after the other one was synced.
    durable: u64,
    /// The other block holds a copy that was not synced yet.
    copy_unsynced: bool,
}

impl<F: DiskFile> HardStateFile<F> {
    /// Creates and syncs the file. The caller must sync the directory.
    pub fn create<D: Disk<File = F>>(
        disk: &D,
        path: &Path,
        state: &StoredHardState,
    ) -> Result<Self, DiskError> {
        let file = disk.create(path, 2 * BLOCK_BYTES)?;
        let mut hard_state = Self { file, number: 0, durable: 0, copy_unsynced: false };
        // Both slots are written, so that one damaged slot loses nothing.
        hard_state.write(state)?;
        hard_state.sync_copy()?;
        Ok(hard_state)
    }

    /// Opens the file and reads the slot to use. With `write`, that slot is durable on return. The last process may have
    /// died between write and sync. Or its sync has failed, and the slot is only in the cache.
    pub fn open<D: Disk<File = F>>(
        disk: &D,
        path: &Path,
        write: bool,
    ) -> Result<(Self, StoredHardState), LogError> {
        let file = match disk.open(path, write) {
            Err(error) if error.kind() == DiskErrorKind::NotFound => {
                let what = format!("missing, so the node could vote twice; {REPLACE_NODE}");
                return Err(LogError::HardState { file: path.to_owned(), what });
            }
            opened => opened?,
        };

        let mut slots = [[0; SLOT_BYTES]; 2];
        for (block, bytes) in slots.iter_mut().enumerate() {
            file.read_at(bytes, block as u64 * BLOCK_BYTES)?;
        }
        let [even, odd] = slots.map(|bytes| StoredHardState::decode(&bytes));
        let is_copied =
            matches!((&even, &odd), (SlotFound::Good(_, even), SlotFound::Good(_, odd)) if even == odd);
        let number_in_odd = if let SlotFound::Good(number, _) = &odd { Some(*number) } else { None };
        let is_one_damaged = (even == SlotFound::Damaged) != (odd == SlotFound::Damaged);
        if write && is_one_damaged {
            tracing::warn!(
                "one of the two copies in {} is damaged; the node uses the other one. Check the disk",
                path.display()
            );
        }

        let chosen = choose_slot(even, odd);
        let ChosenSlot { number, state } =
            chosen.map_err(|what| LogError::HardState { file: path.to_owned(), what })?;
        let newest = usize::from(number_in_odd == Some(number));
        // A state is copied only after it is durable. So if both blocks have the same state, the block with the lower number is durable.
        let durable = if is_copied { 1 - newest } else { newest };
        if write && !is_copied {
            // After a failed sync, only a new write makes the kernel store the page. The bytes are the same, so a crash cannot damage them.
            file.write_at(&[IoSlice::new(&slots[newest])], newest as u64 * BLOCK_BYTES)?;
            file.sync_data()?;
        }
        Ok((Self { file, number, durable: durable as u64, copy_unsynced: false }, state))
    }

    /// Number of the newest copy. Each write adds [`NUMBERS_PER_WRITE`].
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Makes the state durable in one block, then writes a copy into the other without syncing it.
    ///
    /// # Errors
    /// Final: the caller must stop.
    pub fn write(&mut self, state: &StoredHardState) -> Result<(), DiskError> {
        let fresh = 1 - self.durable;
        self.put(fresh, state)?;
        self.file.sync_data()?;
        self.durable = fresh;
        // If a crash tears this copy, the block that was just synced remains.
        self.put(1 - fresh, state)?;
        self.copy_unsynced = true;
        Ok(())
    }

    fn put(&mut self, block: u64, state: &StoredHardState) -> Result<(), DiskError> {
        self.number += 1;
        self.file.write_at(&[IoSlice::new(&state.encode(self.number))], block * BLOCK_BYTES)
    }

    /// Syncs the copy if necessary. Called when the log is idle.
    ///
    /// # Errors
    /// Final: the caller must stop.
    pub fn sync_copy(&mut self) -> Result<(), DiskError> {
        if std::mem::take(&mut self.copy_unsynced) {
            self.file.sync_data()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::IoSlice;
    use std::path::Path;
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

    use tercet_core::base::checksum::crc32;
    use tercet_core::base::ids::{EntryId, Incarnation, LogIndex, NodeId, StartId, Term};

    use super::{BLOCK_BYTES, HardStateFile, Pin, SlotFound, StoredHardState, boot_id_hash, choose_slot};
    use crate::log::disk::{DiskError, DiskFile, Mapping};

    const CRC_AT: usize = 508;

    fn sample() -> StoredHardState {
        StoredHardState {
            term: Term(9),
            voted_for: Some(NodeId(2)),
            unconfirmed_tail: Some(EntryId::new(Term(8), LogIndex(77))),
            pins: (1..=7).map(pin).collect::<BTreeMap<_, _>>(),
            boot_id_hash: 5,
            closed: true,
            start: StartId { count: 6, nonce: 61 },
            start_seen: true,
            rolled_back: true,
        }
    }

    fn pin(node: u16) -> (NodeId, Pin) {
        let start = StartId { count: u64::from(node), nonce: 10 * u64::from(node) };
        (NodeId(node), Pin { incarnation: Incarnation(u128::from(node) << 100), start })
    }

    #[test]
    fn slot_decodes_and_detects_bit_flips() {
        let bytes = sample().encode(4);
        assert_eq!(StoredHardState::decode(&bytes), SlotFound::Good(4, sample()));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(StoredHardState::decode(&flipped), SlotFound::Damaged, "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert_eq!(StoredHardState::decode(&bytes[..len]), SlotFound::Damaged);
        }
    }

    #[test]
    fn hard_state_has_one_encoding() {
        let decode_changed = |change: &dyn Fn(&mut [u8])| {
            let mut bytes = sample().encode(4);
            change(&mut bytes);
            let crc = crc32(&bytes[..CRC_AT]).to_le_bytes();
            bytes[CRC_AT..].copy_from_slice(&crc);
            StoredHardState::decode(&bytes)
        };
        assert_eq!(decode_changed(&|_| ()), SlotFound::Good(4, sample()));
        for at in [35, 39, 82, 87, 360, 507] {
            assert_eq!(decode_changed(&|bytes| bytes[at] = 1), SlotFound::Damaged, "reserved byte {at}");
        }
        assert_eq!(decode_changed(&|bytes| bytes[80] = 2), SlotFound::Damaged, "node 2 is pinned twice");
        assert_eq!(decode_changed(&|bytes| bytes[80] = 0), SlotFound::Damaged, "node 0 is invalid");
        assert_eq!(decode_changed(&|bytes| bytes[80] = 9), SlotFound::Damaged, "pins are not in order");
        assert_eq!(
            decode_changed(&|bytes| bytes[48..56].fill(0)),
            SlotFound::Damaged,
            "unconfirmed tail with a term but no index"
        );
    }

    #[test]
    fn older_versions_are_readable() {
        let decoded = |version: u32, state: &StoredHardState| {
            let found = StoredHardState::decode(&state.encode_as(4, version));
            let SlotFound::Good(4, state) = found else { panic!("version {version}: {found:?}") };
            state
        };
        let open = StoredHardState { closed: false, ..sample() };
        let without_starts = |state: &StoredHardState| StoredHardState {
            start: StartId::default(),
            start_seen: false,
            rolled_back: false,
            pins: state
                .pins
                .iter()
                .map(|(node, pin)| (*node, Pin { start: StartId::default(), ..*pin }))
                .collect(),
            ..state.clone()
        };
        assert_eq!(decoded(3, &open), open);
        assert_eq!(decoded(2, &open), without_starts(&open));
        assert_eq!(decoded(1, &open), without_starts(&sample()), "version 1 counts as closed");
    }

    #[test]
    fn cache_is_lost_only_after_unclean_reboot() {
        let is_lost = |before: &str, mount: u64, closed: bool, now: Option<&str>| {
            let boot_id_hash = boot_id_hash(Some(before), mount);
            StoredHardState { boot_id_hash, closed, ..sample() }.may_have_lost_cache(now, 7)
        };
        assert!(is_lost("other", 7, false, Some("this")));
        assert!(!is_lost("this", 7, false, Some("this")), "only the process died");
        assert!(is_lost("this", 6, false, Some("this")), "mounted again");
        assert!(!is_lost("this", 0, false, Some("this")), "unknown mount");
        assert!(!is_lost("other", 6, true, Some("this")), "closed before the reboot");
        assert!(is_lost("this", 7, false, None), "unknown boot id");
        assert!(!is_lost("this", 7, true, None));
    }

    #[test]
    fn intact_slot_with_higher_number_wins() {
        let good = |number| SlotFound::Good(number, StoredHardState { term: Term(number), ..sample() });
        let chosen = |even, odd| choose_slot(even, odd).map(|slot| (slot.number, slot.state.term.0));
        assert_eq!(chosen(good(4), good(3)), Ok((4, 4)));
        assert_eq!(chosen(good(4), good(5)), Ok((5, 5)));
        assert_eq!(chosen(good(4), SlotFound::Damaged), Ok((4, 4)));
        assert_eq!(chosen(SlotFound::Damaged, good(5)), Ok((5, 5)));
        assert!(chosen(SlotFound::Damaged, SlotFound::Damaged).is_err());
        assert!(chosen(SlotFound::UnknownVersion(3), good(5)).is_err());
        assert!(chosen(good(4), SlotFound::UnknownVersion(3)).is_err());
    }

    /// Checks the order of writes and syncs. A crash may tear the block that is being written, so the other block must
    /// be durable then.
    #[derive(Default)]
    struct Watched {
        dirty: [AtomicBool; 2],
        writes: AtomicU32,
    }

    impl DiskFile for Watched {
        fn write_at(&self, _parts: &[IoSlice<'_>], position: u64) -> Result<(), DiskError> {
            let block = (position / BLOCK_BYTES) as usize;
            assert!(
                !self.dirty[1 - block].load(Ordering::Relaxed),
                "block {block} is written while the other one is not durable"
            );
            self.dirty[block].store(true, Ordering::Relaxed);
            self.writes.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }

        fn read_at(&self, _buf: &mut [u8], _position: u64) -> Result<usize, DiskError> {
            Ok(0)
        }

        fn sync_data(&self) -> Result<(), DiskError> {
            self.dirty.iter().for_each(|dirty| dirty.store(false, Ordering::Relaxed));
            Ok(())
        }

        fn start_writeback(&self, _position: u64, _len: u64) {}

        fn len_bytes(&self) -> Result<u64, DiskError> {
            Ok(2 * BLOCK_BYTES)
        }

        fn resize(&self, _len: u64) -> Result<(), DiskError> {
            unreachable!("the file has a fixed size")
        }

        fn map(&self) -> Result<Option<Mapping>, DiskError> {
            Ok(None)
        }

        fn path(&self) -> &Path {
            Path::new("hard_state")
        }

        fn set_path(&mut self, _path: &Path) {}
    }

    #[test]
    fn one_block_is_always_durable() {
        let file = Watched::default();
        let mut hard_state = HardStateFile { file, number: 7, durable: 1, copy_unsynced: false };
        for round in 0..9 {
            hard_state.write(&sample()).unwrap();
            assert!(
                !hard_state.file.dirty[hard_state.durable as usize].load(Ordering::Relaxed),
                "durable on return"
            );
            if round % 3 == 2 {
                hard_state.sync_copy().unwrap();
                assert!(
                    hard_state.file.dirty.iter().all(|dirty| !dirty.load(Ordering::Relaxed)),
                    "sync_copy makes the copy durable"
                );
            }
        }
        assert_eq!((hard_state.number, hard_state.file.writes.load(Ordering::Relaxed)), (7 + 18, 18));
    }
}
