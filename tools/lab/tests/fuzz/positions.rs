//! The positions in shared memory, while the other process writes any number into them.

use std::sync::atomic::Ordering;

use tercet::net::shared_memory::positions::{Positions, Side, Sides};

const RING_BYTES: u64 = 100;
/// A step has its kind, and a number.
const STEP_BYTES: usize = 1 + size_of::<u64>();

pub fn seed() -> Vec<u8> {
    let steps: [(u8, u64); 9] =
        [(0, 80), (8, 50), (9, 120), (1, 60), (10, 0), (9, 70), (0, 150), (4, 7), (8, 200)];
    steps.into_iter().flat_map(|(kind, number)| [&[kind][..], &number.to_le_bytes()].concat()).collect()
}

/// Regions follow each other, fit into the ring, and agree with the position that the other side has shown.
pub fn run(bytes: &[u8]) {
    let sides = Sides { own: &Side::default(), other: &Side::default() };
    let numbers =
        [sides.other, sides.own].map(|side| [&side.written, &side.read, &side.wants_bell, &side.wants_space]);
    let positions = Positions::new(RING_BYTES as usize);
    let mut read = 0;
    let mut written = 0;
    let mut freed = 0;
    for step in bytes.as_chunks::<STEP_BYTES>().0 {
        let number = u64::from_le_bytes(step[1..].try_into().unwrap());
        match usize::from(step[0] % 11) {
            place @ 0..8 => numbers.as_flattened()[place].0.store(number, Ordering::Relaxed),
            8 => {
                let shown = sides.other.written.0.load(Ordering::Relaxed);
                let unread = shown.checked_sub(read).filter(|unread| *unread <= RING_BYTES);
                let region = positions.begin_read(sides, number as usize).ok();
                assert_eq!(region.map(|region| region.bytes as u64), unread.map(|unread| unread.min(number)));
                let Some(region) = region else { continue };
                assert_eq!(region.position, read);
                read += region.bytes as u64;
                let _ = positions.end_read(sides, region);
            }
            9 => {
                let shown = sides.other.read.0.load(Ordering::Relaxed);
                if shown <= written {
                    freed = shown.max(freed);
                }
                let Ok(region) = positions.begin_write(sides, number as usize) else { continue };
                assert_eq!(region.position, written);
                written += region.bytes as u64;
                assert!(region.bytes as u64 <= number && written <= freed + RING_BYTES);
                let _ = positions.end_write(sides, region);
            }
            _ => {
                positions.take_changes(sides);
                assert!(!positions.take_changes(sides).has_new_bytes, "a change is reported once");
            }
        }
    }
}
