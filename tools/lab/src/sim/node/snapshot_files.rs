//! The own snapshots of a simulated node's service. A finished file survives each crash.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read, Write};
use std::sync::Arc;

use parking_lot::Mutex;

use tercet::agent::service::SnapshotFiles;
use tercet::base::ids::LogIndex;

#[derive(Default, Debug)]
pub struct MemoryFiles {
    finished: Mutex<BTreeMap<LogIndex, Vec<u8>>>,
    unfinished: Arc<Mutex<Vec<u8>>>,
}

struct Unfinished(Arc<Mutex<Vec<u8>>>);

impl Write for Unfinished {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SnapshotFiles for MemoryFiles {
    fn list(&self) -> io::Result<Vec<LogIndex>> {
        Ok(self.finished.lock().keys().copied().collect())
    }

    fn open(&self, next_index: LogIndex) -> io::Result<(Box<dyn Read>, u64)> {
        let bytes = self.finished.lock().get(&next_index).cloned().ok_or(io::ErrorKind::NotFound)?;
        let size = bytes.len() as u64;
        Ok((Box::new(Cursor::new(bytes)), size))
    }

    fn create(&self) -> io::Result<Box<dyn Write + Send>> {
        self.unfinished.lock().clear();
        Ok(Box::new(Unfinished(Arc::clone(&self.unfinished))))
    }

    fn finish(&self, next_index: Option<LogIndex>) -> io::Result<()> {
        let bytes = std::mem::take(&mut *self.unfinished.lock());
        self.finished.lock().extend(next_index.map(|index| (index, bytes)));
        Ok(())
    }

    fn remove(&self, next_index: LogIndex) -> io::Result<()> {
        self.finished.lock().remove(&next_index);
        Ok(())
    }
}
