//! Encodes the blocks of the archive as LZ4, and doesn't search for repeats in events that have few.

use std::io::IoSlice;

/// Compression is worth its time if it saves at least one of this many bytes.
const SAVING_MIN: usize = 8;
/// After a block that saves less, this many are stored without a search.
const SKIPPED_BLOCKS: u32 = 15;
/// LZ4 counts this many literals in its first byte, and then 255 in each further one.
const LITERALS_IN_TOKEN: usize = 15;

#[derive(Default)]
pub(super) struct Compressor {
    blocks_to_skip: u32,
    buffer: Vec<u8>,
}

impl Compressor {
    /// The two parts together are one LZ4 block.
    pub fn encode<'a>(&'a mut self, runs: &'a [u8]) -> [IoSlice<'a>; 2] {
        if self.blocks_to_skip > 0 {
            self.blocks_to_skip -= 1;
            encode_literal_count(runs.len(), &mut self.buffer);
            return [IoSlice::new(&self.buffer), IoSlice::new(runs)];
        }
        self.buffer.resize(lz4_flex::block::get_maximum_output_size(runs.len()), 0);
        let bytes =
            lz4_flex::block::compress_into(runs, &mut self.buffer).expect("the buffer has the maximum size");
        if bytes > runs.len() - runs.len() / SAVING_MIN {
            self.blocks_to_skip = SKIPPED_BLOCKS;
        }
        [IoSlice::new(&self.buffer[..bytes]), IoSlice::new(&[])]
    }
}

/// The start of a block that has only literals.
fn encode_literal_count(count: usize, out: &mut Vec<u8>) {
    out.clear();
    out.push((count.min(LITERALS_IN_TOKEN) as u8) << 4);
    if let Some(rest) = count.checked_sub(LITERALS_IN_TOKEN) {
        out.resize(1 + rest / 255, 255);
        out.push((rest % 255) as u8);
    }
}

#[cfg(test)]
mod tests {
    use super::{Compressor, SKIPPED_BLOCKS};
    use crate::base::prng::Prng;

    fn encode(compressor: &mut Compressor, runs: &[u8]) -> usize {
        let stored = compressor.encode(runs).map(|part| part.to_vec()).concat();
        assert_eq!(lz4_flex::block::decompress(&stored, runs.len()).unwrap(), runs);
        stored.len()
    }

    #[test]
    fn skipped_blocks_are_valid_lz4() {
        let mut random = vec![0; 800];
        Prng::new(1).fill(&mut random);
        let mut compressor = Compressor::default();
        for bytes in 1..=random.len() {
            compressor.blocks_to_skip = 1;
            assert!(encode(&mut compressor, &random[..bytes]) > bytes);
        }
    }

    #[test]
    fn compression_pauses_after_random_bytes() {
        let (zeros, mut random) = (vec![0; 4096], vec![0; 4096]);
        Prng::new(1).fill(&mut random);
        let mut compressor = Compressor::default();
        assert!((0..20).all(|_| encode(&mut compressor, &zeros) < 100));
        encode(&mut compressor, &random);
        let skipped = (0..20).take_while(|_| encode(&mut compressor, &zeros) > zeros.len()).count();
        assert_eq!(skipped, SKIPPED_BLOCKS as usize);
    }
}
