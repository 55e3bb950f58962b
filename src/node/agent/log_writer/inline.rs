//! Writes of the thread `node`, which saves two wake-ups by not passing entries to `log-writer` (decision 0024).
//!
//! The other agents of `node` wait meanwhile, so these writes leave all other work to the next turn of `log-writer`. If the store has a
//! mapped tail, they only copy the entries. The segment gets them when the tail is full, or in the next turn of `log-writer`.

use tercet_core::base::clock::Clock;
use tercet_core::entry::Durability;

use super::{IDLE_AFTER_NS, LogWriter};
use crate::agent::Agent;
use crate::agent::rings::commands::{LogCommand, LogEvent};
use crate::log::{Disk, LogError};

impl<D: Disk, C: Clock> LogWriter<D, C> {
    /// Whether the batcher's thread should call [`Self::write_inline`]: an entry waits, and one quick write stores it.
    /// `bytes_max` limits writes without a flush.
    pub fn can_write_inline(&self, bytes_max: usize, now_ns: u64) -> bool {
        let count = self.rings.from_batcher.len();
        let is_quick = match (self.rings.from_batcher.peek(), self.durability) {
            (Some(LogCommand::Append(entry)), _) if self.store.needs_roll(entry) => false,
            // A leader usually must not wait for a flush, because its followers can commit the entry without it.
            (Some(LogCommand::Append(_)), Durability::Disk) => {
                count == 1 && self.rings.commit_tail.is_disk_awaited() && !self.store.has_background_work()
            }
            (Some(LogCommand::Append(entry)), Durability::Memory) => count * entry.len_bytes() <= bytes_max,
            _ => false,
        };
        is_quick
            && !self.failed
            && !self.is_sync_late(now_ns)
            && self.waiting.is_empty()
            && self.retry_at_ns.is_none()
            && self.are_writes_quick()
    }

    /// Makes the next entries stable and reports them. Returns whether a turn is due now.
    pub fn write_inline(&mut self, bytes_max: usize, now_ns: u64) -> bool {
        self.counters.inline_writes.increment();
        self.plan_idle_work(now_ns, IDLE_AFTER_NS);
        if let Err(error) = self.take_entries(bytes_max, now_ns).and_then(|()| self.copy_or_write()) {
            self.handle_error(&error, now_ns);
            return true;
        }
        self.is_background_due = self.durability == Durability::Memory;
        !self.rings.from_batcher.is_empty() || self.is_stalled() || self.store.has_next_step()
    }

    /// Takes entries until another command or a new segment would follow.
    fn take_entries(&mut self, bytes_max: usize, now_ns: u64) -> Result<(), LogError> {
        let mut bytes = 0;
        while bytes < bytes_max
            && matches!(self.rings.from_batcher.peek(), Some(LogCommand::Append(next)) if !self.store.needs_roll(next))
            && let Some(LogCommand::Append(entry)) = self.rings.from_batcher.pop()
        {
            bytes += entry.len_bytes();
            self.store.append(entry)?;
        }
        self.count_bytes(bytes, now_ns);
        Ok(())
    }

    fn copy_or_write(&mut self) -> Result<(), LogError> {
        // The report must not pass earlier ones that wait for space in the ring.
        if !self.is_stalled()
            && let Some(last) = self.store.copy_to_tail()?
            && self
                .rings
                .to_batcher
                .push(LogEvent::InTail { generation: self.store.generation(), last })
                .is_ok()
        {
            self.counters.tail_copies.increment();
            return Ok(());
        }
        self.write()
    }
}
