//! Decompresses the records of a batch, up to a limit.
//!
//! A small batch can expand to gigabytes, so the limit applies during the decompression.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::Read;

use ruzstd::decoding::StreamingDecoder;
use ruzstd::decoding::errors::FrameDecoderError;

use super::api::{Code, Refusal};
use super::fields::Reader;

/// Java and kafka-python put blocks of snappy into frames. Two versions of four bytes follow this.
const SNAPPY_FRAMES: &[u8] = b"\x82SNAPPY\0";

pub(super) fn decompress(codec: i16, bytes: &[u8], bytes_max: usize) -> Result<Cow<'_, [u8]>, Refusal> {
    let mut out = Output { bytes: Vec::new(), bytes_max };
    match codec {
        0 => return Ok(bytes.into()),
        1 => out.read(flate2::bufread::MultiGzDecoder::new(bytes))?,
        2 => out.read_snappy(bytes)?,
        3 => out.read(lz4_flex::frame::FrameDecoder::new(bytes))?,
        4 => out.read_zstd(bytes)?,
        _ => return Err(Code::InvalidRecord.because("unknown compression; use gzip, snappy, lz4 or zstd")),
    }
    Ok(out.bytes.into())
}

fn damaged(error: impl Display) -> Refusal {
    Code::InvalidRecord.because(format!("cannot decompress the batch: {error}; check the producer"))
}

struct Output {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Output {
    fn too_large(&self) -> Refusal {
        let mib = self.bytes_max >> 20;
        Code::MessageTooLarge.because(format!("the batch expands beyond {mib} MiB; send smaller batches"))
    }

    const fn space(&self) -> usize {
        self.bytes_max - self.bytes.len()
    }

    fn read(&mut self, mut decoder: impl Read) -> Result<(), Refusal> {
        decoder.by_ref().take(self.space() as u64).read_to_end(&mut self.bytes).map_err(damaged)?;
        let has_more = self.space() == 0 && decoder.read(&mut [0]).map_err(damaged)? > 0;
        if has_more { Err(self.too_large()) } else { Ok(()) }
    }

    fn read_zstd(&mut self, mut bytes: &[u8]) -> Result<(), Refusal> {
        while !bytes.is_empty() {
            // The decoder keeps a whole window in memory.
            match StreamingDecoder::new_with_max_window_size(&mut bytes, self.bytes_max as u64) {
                Ok(decoder) => self.read(decoder)?,
                Err(FrameDecoderError::WindowSizeTooBig { .. }) => return Err(self.too_large()),
                Err(error) => return Err(damaged(error)),
            }
        }
        Ok(())
    }

    fn read_snappy(&mut self, bytes: &[u8]) -> Result<(), Refusal> {
        let Some(frames) = bytes.strip_prefix(SNAPPY_FRAMES) else { return self.read_snappy_block(bytes) };
        let mut frames = Reader::new(frames);
        frames.take(8).map_err(damaged)?;
        while !frames.rest().is_empty() {
            self.read_snappy_block(frames.bytes().map_err(damaged)?)?;
        }
        Ok(())
    }

    fn read_snappy_block(&mut self, block: &[u8]) -> Result<(), Refusal> {
        let start = self.bytes.len();
        let declared = snap::raw::decompress_len(block).map_err(damaged)?;
        if declared > self.space() {
            return Err(self.too_large());
        }
        // In snappy, three bytes expand to at most 64, a factor below 22. So a false length is refused before memory is allocated.
        if declared / 22 > block.len() {
            return Err(damaged("a block is shorter than it declares"));
        }
        self.bytes.resize(start + declared, 0);
        snap::raw::Decoder::new().decompress(block, &mut self.bytes[start..]).map(drop).map_err(damaged)
    }
}
