//! The queue of unacknowledged events, compared with a simple model.

use std::assert_matches;
use std::collections::VecDeque;

use tercet_core::base::ids::{Offset, ProducerId, Sequence};
use tercet_core::base::prng::Prng;
use tercet_core::entry::{EntryError, EventParts, parse_event};
use tercet_core::protocol::client::{self, AckKind};

use super::AckRange;
use super::outbox::Outbox;
use crate::links::Credit;

const CREDIT: Credit = Credit { events: 40, bytes: 20_000, event_bytes_max: usize::MAX };

fn event(body: &[u8]) -> EventParts<'_> {
    EventParts { sequence: Sequence(1), timestamp_unix_ns: 1, priority: 0, topic: "t", attributes: &[], body }
}

fn run(first: u64, count: u32) -> client::AckRun {
    client::AckRun {
        producer_id: ProducerId(1),
        first_sequence: Sequence(first),
        first_offset: Offset(first + 1000),
        count,
        kind: AckKind::Written,
    }
}

/// Sequences in a frame. Checks that each body matches its sequence.
fn sequences(count: usize, mut bytes: &[u8]) -> Vec<u64> {
    let mut found = Vec::new();
    for _ in 0..count {
        let (event, used) = parse_event(bytes).unwrap();
        let expected = event.sequence.0.to_le_bytes();
        assert!(event.body.iter().zip(expected.iter().cycle()).all(|(a, b)| a == b));
        found.push(event.sequence.0);
        bytes = &bytes[used..];
    }
    assert!(bytes.is_empty());
    found
}

#[test]
fn random_losses_keep_events_in_order() {
    for seed in 1..=20 {
        let mut prng = Prng::new(seed);
        let mut outbox = Outbox::new(Sequence(1));
        let mut acks = VecDeque::new();
        let mut returned = 0u64;
        let mut pushed = 0u64;
        // Sent on the current connection and not acknowledged.
        let mut in_flight: VecDeque<u64> = VecDeque::new();
        let mut next_to_send = 1;
        for _ in 0..3000 {
            match prng.below(100) {
                0..45 => {
                    pushed += 1;
                    let size_limit = if prng.chance(20_000) { 60_000 } else { 900 };
                    let size = prng.below(size_limit) as usize;
                    let body: Vec<u8> = pushed.to_le_bytes().iter().copied().cycle().take(size).collect();
                    assert_eq!(outbox.push(&event(&body), usize::MAX), Ok(Sequence(pushed)));
                }
                45..70 => {
                    if let Some(frame) = outbox.take_frame(&CREDIT) {
                        for sequence in sequences(frame.count, outbox.events_of(&frame)) {
                            assert_eq!(sequence, next_to_send, "seed {seed}: sent in order");
                            next_to_send += 1;
                            in_flight.push_back(sequence);
                        }
                        assert!(in_flight.len() <= CREDIT.events);
                    }
                }
                70..97 if !in_flight.is_empty() => {
                    let count = prng.between(1, in_flight.len() as u64);
                    outbox.acknowledge(&run(in_flight[0], count as u32), Sequence(1)).unwrap();
                    in_flight.drain(..count as usize);
                    outbox.take_acknowledged(&mut acks);
                }
                97..100 => {
                    outbox.rewind();
                    in_flight.clear();
                    next_to_send = outbox.first().0;
                }
                _ => {}
            }
            assert_eq!(outbox.awaiting_ack(), in_flight.len(), "seed {seed}");
            for ack in acks.drain(..) {
                let ack: AckRange = ack;
                assert_eq!(ack.first_sequence.0, returned + 1, "seed {seed}: returned in order");
                assert_eq!(ack.first_offset.0, returned + 1001);
                returned += u64::from(ack.count);
            }
            assert_eq!(outbox.len() as u64, pushed - returned);
        }
        assert!(returned > 500, "seed {seed}: {returned}");
    }
}

#[test]
fn acknowledgements_are_returned_in_order() {
    let mut outbox = Outbox::new(Sequence(1));
    for _ in 0..6 {
        outbox.push(&event(b""), usize::MAX).unwrap();
    }
    assert_eq!(outbox.take_frame(&CREDIT).map(|frame| frame.count), Some(6));
    let mut acks = VecDeque::new();
    outbox.acknowledge(&run(4, 2), Sequence(1)).unwrap();
    outbox.acknowledge(&run(4, 2), Sequence(1)).unwrap();
    outbox.take_acknowledged(&mut acks);
    assert!(acks.is_empty());
    assert_eq!(outbox.awaiting_ack(), 4);
    outbox.acknowledge(&run(1, 3), Sequence(1)).unwrap();
    outbox.take_acknowledged(&mut acks);
    assert_eq!(acks.len(), 1, "one run, since sequences and offsets continue");
    assert_eq!((acks[0].first_sequence, acks[0].count), (Sequence(1), 5));
    // Repeated, and never sent.
    outbox.acknowledge(&run(1, 5), Sequence(1)).unwrap();
    assert!(outbox.acknowledge(&run(6, 2), Sequence(1)).is_err());
    assert!(outbox.acknowledge(&run(u64::MAX >> 2, u32::MAX), Sequence(1)).is_err());
}

#[test]
fn only_events_of_earlier_publishers_are_duplicates() {
    // The cluster expected sequence 3 when this publisher was opened.
    let expected = Sequence(3);
    let mut outbox = Outbox::new(Sequence(1));
    for _ in 0..4 {
        outbox.push(&event(b""), usize::MAX).unwrap();
    }
    outbox.take_frame(&CREDIT).unwrap();
    let duplicates = client::AckRun { kind: AckKind::Duplicate, ..run(1, 3) };
    outbox.acknowledge(&duplicates, expected).unwrap();
    outbox.acknowledge(&run(4, 1), expected).unwrap();
    let mut acks = VecDeque::new();
    outbox.take_acknowledged(&mut acks);
    let runs: Vec<_> = acks.iter().map(|ack| (ack.first_sequence.0, ack.count, ack.is_duplicate)).collect();
    assert_eq!(runs, [(1, 2, true), (3, 2, false)]);
}

#[test]
fn forgotten_acks_need_two_runs_at_most() {
    let mut outbox = Outbox::new(Sequence(1));
    for _ in 0..6 {
        outbox.push(&event(b""), usize::MAX).unwrap();
    }
    outbox.take_frame(&CREDIT).unwrap();
    for (sequence, kind) in (1..=6).zip([AckKind::DuplicateId, AckKind::Written].into_iter().cycle()) {
        outbox.acknowledge(&client::AckRun { kind, ..run(sequence, 1) }, Sequence(1)).unwrap();
    }
    let mut acks = VecDeque::new();
    outbox.take_acknowledged(&mut acks);
    assert_eq!(acks.iter().filter(|ack| ack.is_duplicate).count(), 3);
    super::outbox::forget_offsets(&mut acks);
    assert_eq!(
        acks.iter().map(|ack| (ack.count, ack.is_duplicate)).collect::<Vec<_>>(),
        [(1, true), (5, false)]
    );
}

#[test]
fn too_large_event_changes_nothing() {
    let mut outbox = Outbox::new(Sequence(5));
    assert_matches!(outbox.push(&event(&[0; 2000]), 1000), Err(EntryError::TooLarge { limit: 1000, .. }));
    assert!(outbox.is_empty());
    assert_eq!((outbox.len_bytes(), outbox.next_sequence()), (0, Sequence(5)));
}

#[test]
fn event_above_credit_is_sent_alone() {
    let mut outbox = Outbox::new(Sequence(1));
    outbox.push(&event(b"small"), usize::MAX).unwrap();
    outbox.push(&event(&2u64.to_le_bytes().repeat(10_000)), usize::MAX).unwrap();
    assert_eq!(outbox.take_frame(&CREDIT).map(|frame| frame.count), Some(1));
    assert!(outbox.take_frame(&CREDIT).is_none(), "no credit while the small one is in flight");
    outbox.acknowledge(&run(1, 1), Sequence(1)).unwrap();
    assert_eq!(outbox.take_frame(&CREDIT).map(|frame| frame.count), Some(1));
}

#[test]
fn parts_end_with_their_batch_and_within_the_credit() {
    const LARGE: Credit = Credit { bytes: 8 << 20, ..CREDIT };
    let mut outbox = Outbox::new(Sequence(1));
    let mut add = |count, is_complete: bool| {
        for number in 1..=count {
            outbox.is_within_batch = number < count || !is_complete;
            outbox.push(&event(b""), usize::MAX).unwrap();
        }
        Vec::from_iter(std::iter::from_fn(|| {
            outbox.take_frame(&LARGE).map(|frame| (frame.count, frame.is_part))
        }))
    };
    assert_eq!(add(3, false), [(3, true)]);
    assert_eq!(add(2, true), [(2, false)]);

    // A node that held all of the credit would wait for ever.
    let mut outbox = Outbox::new(Sequence(1));
    outbox.is_within_batch = true;
    let mut are_parts = Vec::new();
    for _ in 0..LARGE.events {
        outbox.push(&event(b""), usize::MAX).unwrap();
        are_parts.extend(outbox.take_frame(&LARGE).map(|frame| frame.is_part));
    }
    assert_eq!(are_parts, [&[true; LARGE.events - 1][..], &[false]].concat());
}
