//! Short reads and writes for the snapshots of a test.
//!
//! A node stores a snapshot in parts, and one `read` or `write` ends at the end of a part. The state of a test rarely fills a part. So
//! here each call moves only half of its bytes. Single bytes would find the same mistakes, but make large states slow.

use std::io::{self, Read, Write};

pub(super) struct ShortWriter<'a>(pub &'a mut Vec<u8>);

impl Write for ShortWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(&bytes[..bytes.len().div_ceil(2)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct ShortReader<'a> {
    pub unread: &'a [u8],
}

impl Read for ShortReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = buffer.len().min(self.unread.len()).div_ceil(2);
        self.unread.read(&mut buffer[..count])
    }
}
