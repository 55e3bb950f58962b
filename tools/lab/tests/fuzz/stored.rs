//! Decoders of files: entries, events, segment headers, hard state, identity, checkpoints.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;

use tercet::base::checksum::crc32;
use tercet::base::ids::{
    COUNTER_MAX, ClusterId, EntryId, GroupId, Incarnation, LogIndex, NodeId, Offset, StartId, Term,
};
use tercet::base::limits::{ENTRY_BYTES_MAX, NODES_MAX};
use tercet::entry::{
    BatchAccumulator, BatchLimits, ENTRY_BYTES_MIN, Entry, EntryHeader, EntryKind, EntryView, EventParts,
    EventView, Probe, SealContext, TRAILER_BYTES, encode_advance, encode_comparison, encode_configuration,
    encode_delete_producer, encode_event, encode_noop, encode_open_producer, encode_state_part, encode_trim,
    parse_event, probe,
};
use tercet::log::hard_state::{ChosenSlot, HARD_STATE_VERSION, SlotFound, choose_slot};
use tercet::log::layout::{HeaderFound, IDENTITY_NAME, SegmentHeader, Slot};
use tercet::log::recovery_rules::{decide_header, decide_slots};
use tercet::log::{Checkpoint, Disk, Identity, Pin, StoredCheckpoint, StoredHardState, format};
use tercet::stream::Producers;
use tercet_lab::sim::disk::SimDisk;

use crate::alloc::with_memory_limit;
use crate::checksums::{self, FORMS, Form, read_u32, read_u64, write_crc};
use crate::fixture;

/// Memory limit for a configuration with seven members, and its empty list of origins.
const CONFIGURATION_BYTES_MAX: usize = 1024 + size_of::<Vec<tercet::entry::Origin>>();
/// Memory limit for a hard state with seven pins.
const HARD_STATE_BYTES_MAX: usize = 1024;

/// Entries, as in a segment or in the tail of a frame.
pub fn entry(bytes: &[u8]) {
    for form in FORMS {
        let mut bytes = bytes.to_vec();
        checksums::fix_entries(&mut bytes, form);
        check_entry(&bytes);
    }
}

fn check_entry(bytes: &[u8]) {
    let header = with_memory_limit("an entry's header", 0, || EntryHeader::decode(bytes));
    let found = with_memory_limit("a probe", 0, || probe(bytes));
    match found {
        Probe::Intact(view) => assert_eq!(header.as_ref(), Ok(view.header())),
        Probe::Partial(read) | Probe::DamagedBody(read, _) => assert_eq!(header, Ok(read)),
        Probe::DamagedHeader(_) | Probe::Unsupported(_) => assert!(header.is_err()),
        Probe::Zero => assert!(bytes.iter().take(8).all(|&byte| byte == 0)),
    }
    let Probe::Intact(view) = found else {
        assert!(EntryView::parse(bytes).is_err());
        return;
    };
    let len = view.bytes().len();
    assert!((ENTRY_BYTES_MIN..=ENTRY_BYTES_MAX).contains(&len) && view.bytes() == &bytes[..len]);
    let limit = len + CONFIGURATION_BYTES_MAX;
    match with_memory_limit("an entry", limit, || Entry::decode(view.bytes())) {
        Ok(entry) => {
            assert_eq!((entry.bytes(), entry.header()), (view.bytes(), view.header()));
            check_encoding(&view);
        }
        Err(error) => assert_eq!(view.check_contents(), Err(error)),
    }
}

/// Encodes the contents of a valid entry again and compares the bytes.
pub fn check_encoding(view: &EntryView<'_>) {
    if view.check_contents().is_err() {
        return;
    }
    let header = view.header();
    let context = SealContext {
        term: header.term,
        index: header.index,
        prev_chain: header.prev_chain,
        base_offset: header.base_offset,
        log_time_ns: header.log_time_ns,
        timestamp_unix_ns: header.timestamp_unix_ns,
    };
    let again = match header.kind {
        EntryKind::Noop => encode_noop(&context),
        EntryKind::Configuration => encode_configuration(&context, &view.configuration().unwrap()).unwrap(),
        EntryKind::OpenProducer => encode_open_producer(&context, view.open_producer().unwrap()).unwrap(),
        EntryKind::BeginTables => tercet::entry::encode_begin_tables(&context),
        EntryKind::DeleteProducer => encode_delete_producer(&context, view.deleted_producer().unwrap()),
        EntryKind::Tick => tercet::entry::encode_tick(&context),
        EntryKind::Compare => encode_comparison(&context, &view.comparison().expect("checked")),
        EntryKind::Trim => encode_trim(&context, view.trim().unwrap()),
        EntryKind::ServiceState => {
            let (part, bytes) = view.state_part().expect("checked");
            encode_state_part(&context, &part, bytes)
        }
        EntryKind::Advance => {
            let positions: Vec<_> = view.positions().unwrap().items().collect();
            encode_advance(&context, &positions)
        }
        EntryKind::Events => match seal_batch_again(view, &context) {
            Some(entry) => entry,
            None => return,
        },
    };
    assert!(again.bytes() == view.bytes(), "{:?} has one encoding", header.id());
}

/// Seals a batch again. Returns `None` if its producers are not in the order of their first events. That is valid, but
/// this code never writes it.
fn seal_batch_again(view: &EntryView<'_>, context: &SealContext) -> Option<Entry> {
    let events = view.events().unwrap();
    let limits = BatchLimits { bytes_max: ENTRY_BYTES_MAX, ..BatchLimits::default() };
    let mut batch = BatchAccumulator::new(limits);
    let mut known = 0;
    let mut offset = events.base_offset();
    for (at, event) in &events {
        assert_eq!(at, offset);
        offset = offset.next();
        check_event_encoding(&event);
        if event.producer_slot > known {
            return None;
        }
        known = known.max(event.producer_slot + 1);
        let producer = events.producers().get(event.producer_slot).unwrap();
        batch.push(0, producer, event.encoded).unwrap();
    }
    assert_eq!(usize::from(known), events.producers().len());
    Some(batch.seal(context))
}

fn check_event_encoding(event: &EventView<'_>) {
    let attributes: Vec<_> = event.attributes.iter().collect();
    let parts = EventParts {
        sequence: event.sequence,
        timestamp_unix_ns: event.timestamp_unix_ns,
        priority: event.priority,
        topic: event.topic,
        attributes: &attributes,
        body: event.body,
    };
    let mut again = Vec::new();
    encode_event(&mut again, &parts).unwrap();
    // The batch sets the producer slot.
    again[24..26].copy_from_slice(&event.producer_slot.to_le_bytes());
    assert!(again == event.encoded, "{parts:?} has one encoding");
}

/// Version and kind of an entry. The first byte of the input selects one.
const FORMS_OF_ENTRIES: [(u8, u8); 8] = [(1, 1), (1, 2), (1, 3), (1, 4), (1, 5), (2, 3), (1, 9), (1, 7)];

/// The body of an entry with a valid header. The first two bytes set the form and the number of events.
pub fn entry_body(bytes: &[u8]) {
    let Some((&[form, events], body)) = bytes.split_first_chunk::<2>() else { return };
    let body_end = EntryHeader::BYTES + body.len().next_multiple_of(8);
    let mut entry = vec![0; body_end + TRAILER_BYTES];
    entry[..4].copy_from_slice(b"TCE1");
    (entry[4], entry[5]) = FORMS_OF_ENTRIES[usize::from(form) % FORMS_OF_ENTRIES.len()];
    let total = entry.len() as u32;
    entry[8..12].copy_from_slice(&total.to_le_bytes());
    entry[12..16].copy_from_slice(&(body.len() as u32).to_le_bytes());
    entry[24] = 9;
    entry[40] = 100;
    entry[64] = if entry[5] == EntryKind::Events.code() { events } else { 0 };
    entry[EntryHeader::BYTES..EntryHeader::BYTES + body.len()].copy_from_slice(body);
    checksums::fix_entries(&mut entry, Form::Summed);
    check_entry(&entry);
}

/// An event, as in publish frames.
pub fn event(bytes: &[u8]) {
    if let Ok((event, consumed)) = with_memory_limit("an event", 0, || parse_event(bytes)) {
        assert!(event.encoded == &bytes[..consumed]);
        check_event_encoding(&event);
    }
}

/// The start of a segment file: header (96 bytes) and two watermark slots (64 bytes each).
pub fn segment_head(bytes: &[u8]) {
    let mut bytes = bytes.to_vec();
    bytes.resize(224, 0);
    check_segment_head_values(&bytes);
    for form in [Form::Raw, Form::Summed] {
        if form == Form::Summed {
            write_crc(&mut bytes[..96], 92);
            write_crc(&mut bytes[96..160], 60);
            write_crc(&mut bytes[160..], 60);
        }
        let (header, slots) = bytes.split_at(96);
        let found = with_memory_limit("a segment's header", 0, || SegmentHeader::decode(header));
        if let HeaderFound::Good(read) = found {
            assert!(read.encode() == header, "{read:?} has one encoding");
            let _ = decide_header(found, read.seq, read_u64(header, 80), read.cluster_id, read.group);
        }
        let slots = [&slots[..64], &slots[64..]].map(|slot| (slot, Slot::decode(slot)));
        for (bytes, read) in slots.iter().filter_map(|(bytes, read)| read.map(|read| (bytes, read))) {
            assert!(read.encode() == **bytes, "{read:?} has one encoding");
        }
        let _ = decide_slots(slots[0].1, slots[1].1);
    }
}

fn counter(bytes: &[u8], at: usize) -> u64 {
    read_u64(bytes, at) % (COUNTER_MAX + 1)
}

/// Encodes arbitrary values and decodes them again.
fn check_segment_head_values(bytes: &[u8]) {
    let header = SegmentHeader {
        cluster_id: ClusterId(u128::from(read_u64(bytes, 16)) << 64 | u128::from(read_u64(bytes, 24))),
        group: GroupId(read_u64(bytes, 12) as u16),
        seq: counter(bytes, 32),
        generation: read_u64(bytes, 40),
        base_index: LogIndex(counter(bytes, 48).max(1)),
        base_offset: Offset(counter(bytes, 56)),
        base_chain: read_u64(bytes, 64),
        base_term: Term(counter(bytes, 72)),
        segment_bytes: read_u64(bytes, 80).max(12_288),
        recycled: bytes[14] & 1 != 0,
    };
    assert_eq!(SegmentHeader::decode(&header.encode()), HeaderFound::Good(header));
    let slot = Slot {
        number: counter(bytes, 104),
        flushed_index: LogIndex(counter(bytes, 112)),
        end_position: read_u64(bytes, 120),
        chain: read_u64(bytes, 128),
        commit_hint: LogIndex(counter(bytes, 136)),
        next_seq: (bytes[100] & 1 != 0).then(|| counter(bytes, 144).max(1)),
        clean: bytes[100] & 2 != 0,
    };
    assert_eq!(Slot::decode(&slot.encode()), Some(slot));
}

pub fn hard_state(bytes: &[u8]) {
    let mut bytes = bytes.to_vec();
    check_hard_state_values(&bytes);
    for form in [Form::Raw, Form::Summed] {
        if form == Form::Summed {
            bytes.resize(512, 0);
            write_crc(&mut bytes, 508);
        }
        let found =
            with_memory_limit("a hard state", HARD_STATE_BYTES_MAX, || StoredHardState::decode(&bytes));
        if let SlotFound::Good(number, state) = &found {
            let is_current = bytes[8..12] == HARD_STATE_VERSION.to_le_bytes();
            assert!(!is_current || state.encode(*number) == bytes[..512], "{state:?} has one encoding");
            assert_eq!(
                choose_slot(found.clone(), SlotFound::Damaged),
                Ok(ChosenSlot { number: *number, state: state.clone() })
            );
        }
        let _ = choose_slot(found, SlotFound::Damaged);
    }
}

fn check_hard_state_values(bytes: &[u8]) {
    let unconfirmed = EntryId::new(Term(counter(bytes, 40)), LogIndex(counter(bytes, 48)));
    let pins = bytes.get(80..).unwrap_or_default().as_chunks::<40>().0.iter().take(NODES_MAX);
    let pins = pins.map(|pin| {
        let node = NodeId((read_u64(pin, 0) as u16).max(1));
        let incarnation = Incarnation(u128::from(read_u64(pin, 8)) << 64 | u128::from(read_u64(pin, 16)));
        (node, Pin { incarnation, start: StartId { count: read_u64(pin, 24), nonce: read_u64(pin, 32) } })
    });
    let has_flag = |flag: u8| bytes.get(34).is_some_and(|flags| flags & flag == flag);
    let state = StoredHardState {
        term: Term(counter(bytes, 24)),
        voted_for: NodeId::from_wire(read_u64(bytes, 32) as u16),
        unconfirmed_tail: Some(unconfirmed).filter(|unconfirmed| unconfirmed.index > LogIndex::ZERO),
        pins: pins.collect::<BTreeMap<_, _>>(),
        boot_id_hash: read_u64(bytes, 56),
        closed: has_flag(1),
        start: StartId { count: read_u64(bytes, 64), nonce: read_u64(bytes, 72) },
        start_seen: has_flag(2),
        rolled_back: has_flag(4),
    };
    let number = counter(bytes, 16);
    assert_eq!(StoredHardState::decode(&state.encode(number)), SlotFound::Good(number, state));
}

pub fn identity(bytes: &[u8]) {
    let dir = Path::new("/data");
    let file = dir.join(IDENTITY_NAME);
    for form in [Form::Raw, Form::Summed] {
        let mut bytes = bytes.to_vec();
        if form == Form::Summed {
            bytes.resize(64, 0);
            write_crc(&mut bytes, 60);
        }
        let disk = SimDisk::new(1);
        disk.create_dir_all(dir).unwrap();
        disk.create(&file, bytes.len() as u64).unwrap();
        disk.poke(&file, 0, &bytes);
        if let Ok(identity) = Identity::read(&disk, dir) {
            assert!(identity_bytes(identity) == bytes, "{identity:?} has one encoding");
        }
    }
}

pub fn identity_bytes(identity: Identity) -> Vec<u8> {
    static FIRST: OnceLock<Entry> = OnceLock::new();
    let disk = SimDisk::new(1);
    let first = FIRST.get_or_init(fixture::first_entry);
    format(&disk, fixture::dir(), identity, Some(first), &fixture::options(16 << 10)).unwrap();
    disk.bytes(&fixture::dir().join(IDENTITY_NAME))
}

/// The image of a checkpoint, as in files and frames.
pub fn checkpoint(bytes: &[u8]) {
    let mut bytes = bytes.to_vec();
    for form in [Form::Raw, Form::Summed] {
        if form == Form::Summed {
            bytes.resize(bytes.len().max(IMAGE_BYTES_MIN), 0);
            sum_image(&mut bytes);
        }
        let memory = bytes.len() + CONFIGURATION_BYTES_MAX;
        let Ok(read) = with_memory_limit("a checkpoint", memory, || Checkpoint::decode(&bytes)) else {
            continue;
        };
        assert!(read.encode() == bytes, "the checkpoint at {} has one encoding", read.id);
        // A decoded producer needs more memory than its encoding.
        let memory = 64 * read.producers.len() + (64 << 10);
        let configuration = read.configuration().unwrap();
        let state = with_memory_limit("producers", memory, || {
            Producers::decode_state(&read.producers, &configuration)
        });
        if let Ok(producers) = state {
            let mut again = Vec::new();
            producers.encode_state(&mut again);
            assert!(again == read.producers, "a table has one encoding");
        }
    }
}

const IMAGE_BYTES_MIN: usize = 96;

fn sum_image(image: &mut [u8]) {
    let configuration = (read_u32(image, 72) as usize).min(image.len() - 96);
    let producers = image.len() - 96 - configuration;
    image[72..76].copy_from_slice(&(configuration as u32).to_le_bytes());
    image[80..88].copy_from_slice(&(producers as u64).to_le_bytes());
    checksums::fix_entries(&mut image[96..96 + configuration], Form::Summed);
    let crc = crc32(&image[96..]).to_le_bytes();
    image[88..92].copy_from_slice(&crc);
    write_crc(image, 92);
}

/// The file of a checkpoint: log start and terms of this node's log, then the image.
pub fn checkpoint_file(bytes: &[u8]) {
    const HEADER: usize = 168;
    let mut bytes = bytes.to_vec();
    for form in [Form::Raw, Form::Summed] {
        if form == Form::Summed {
            bytes.resize(bytes.len().max(HEADER + IMAGE_BYTES_MIN), 0);
            let runs_max = (bytes.len() - HEADER - IMAGE_BYTES_MIN) / 16;
            let runs = (read_u32(&bytes, 12) as usize).min(runs_max);
            let image = HEADER + 16 * runs;
            sum_image(&mut bytes[image..]);
            let image_bytes = (bytes.len() - image) as u64;
            bytes[12..16].copy_from_slice(&(runs as u32).to_le_bytes());
            bytes[48..56].copy_from_slice(&image_bytes.to_le_bytes());
            write_crc(&mut bytes[56..152], 92);
            let crc = crc32(&bytes[HEADER..image]).to_le_bytes();
            bytes[156..160].copy_from_slice(&crc);
            write_crc(&mut bytes, 164);
        }
        let memory = 3 * bytes.len() + CONFIGURATION_BYTES_MAX;
        let read = with_memory_limit("a checkpoint's file", memory, || StoredCheckpoint::decode(&bytes));
        let Ok(read) = read else { continue };
        assert!(
            read.encode() == bytes,
            "the file of the checkpoint at {} has one encoding",
            read.checkpoint.id
        );
    }
}
