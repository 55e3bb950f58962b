//! Encodes the blocks of the archive as LZ4, and doesn't search for repeats in events that have few.
//!
//! Such a search costs CPU time and saves nothing, for example if the events are encrypted. These blocks are stored as plain LZ4 literals,
//! so readers need no second format.

use std::io::IoSlice;

/// Compression is worth its time if it saves at least one of this many bytes.
const SAVING_MIN: usize = 8;
/// After a block that saves less, this many are stored without a search, unless a sample of the block compresses well.
const SKIPPED_BLOCKS: u32 = 15;
const SAMPLE_BYTES: usize = 8 << 10;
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
        let sample_bytes = runs.len().min(SAMPLE_BYTES);
        let sample = &runs[(runs.len() - sample_bytes) / 2..][..sample_bytes];
        if self.blocks_to_skip > 0 && !is_worth_compression(sample, self.compress(sample)) {
            self.blocks_to_skip -= 1;
            encode_literal_count(runs.len(), &mut self.buffer);
            return [IoSlice::new(&self.buffer), IoSlice::new(runs)];
        }
        let bytes = self.compress(runs);
        self.blocks_to_skip = if is_worth_compression(runs, bytes) { 0 } else { SKIPPED_BLOCKS };
        [IoSlice::new(&self.buffer[..bytes]), IoSlice::new(&[])]
    }

    /// Returns the number of bytes in the buffer.
    fn compress(&mut self, input: &[u8]) -> usize {
        self.buffer.resize(lz4_flex::block::get_maximum_output_size(input.len()), 0);
        lz4_flex::block::compress_into(input, &mut self.buffer).expect("the buffer has the maximum size")
    }
}

const fn is_worth_compression(input: &[u8], compressed_bytes: usize) -> bool {
    compressed_bytes <= input.len() - input.len() / SAVING_MIN
}

/// The start of a block that has only literals.
fn encode_literal_count(count: usize, out: &mut Vec<u8>) {
    out.clear();
    // The upper four bits of LZ4's first byte count the literals. The lower four are for a match, and this block has none.
    out.push((count.min(LITERALS_IN_TOKEN) as u8) << 4);
    if let Some(rest) = count.checked_sub(LITERALS_IN_TOKEN) {
        out.resize(1 + rest / 255, 255);
        out.push((rest % 255) as u8);
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::prng::Prng;

    use super::{Compressor, SAMPLE_BYTES, SKIPPED_BLOCKS};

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
    fn compression_pauses_only_while_samples_are_random() {
        let mut random = vec![0; 2 * SAMPLE_BYTES];
        Prng::new(1).fill(&mut random);
        let mut compressor = Compressor::default();
        encode(&mut compressor, &random);
        assert!(encode(&mut compressor, &vec![0; random.len()]) < 200);
        encode(&mut compressor, &random);
        // No sample shows these repeats.
        let repeated = random.repeat(4);
        let skipped = (0..20).take_while(|_| encode(&mut compressor, &repeated) > repeated.len()).count();
        assert_eq!(skipped, SKIPPED_BLOCKS as usize);
    }
}
