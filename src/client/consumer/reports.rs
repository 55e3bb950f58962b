//! Warnings about events that fail, and about other programs. A long outage doesn't flood the log.
//!
//! [`Reports`] only logs, and remembers what it has logged. It decides nothing about retries.

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::Offset;

use super::readers::Found;
use super::worker::{OtherProgram, Worker};
use crate::error::warn::warn;

/// At most one failed attempt is reported in this time.
const INTERVAL_NS: u64 = 60 * NS_PER_S;

#[derive(Default)]
pub(super) struct Reports {
    /// The earliest time for the next warning about a failed event.
    next_ns: u64,
    /// The earliest time for the next warning about a failed batch.
    next_batch_ns: u64,
    /// One bit for each partition whose failure was logged, and whose recovery was not.
    failing: u64,
    /// The warning that this program waits for another program was logged.
    is_standing_by: bool,
}

impl Reports {
    pub fn on_failure(
        &mut self,
        now_ns: u64,
        consumer: &str,
        Found { partition, offset, .. }: Found,
        error: &str,
    ) {
        if now_ns >= self.next_ns {
            self.next_ns = now_ns + INTERVAL_NS;
            self.failing |= 1 << partition;
            warn(format_args!("consumer '{consumer}' failed at offset {offset}, and will retry: {error}"));
        }
    }

    pub fn on_failed_batch(&mut self, now_ns: u64, consumer: &str, Found { offset, .. }: Found, error: &str) {
        if now_ns >= self.next_batch_ns {
            self.next_batch_ns = now_ns + INTERVAL_NS;
            warn(format_args!(
                "consumer '{consumer}' failed at the batch from offset {offset}, and searches for its bad event: {error}"
            ));
        }
    }

    pub const fn on_dead_letter(&mut self, found: Found) {
        self.failing |= 1 << found.partition;
    }

    pub fn on_success(&mut self, consumer: &str, Found { partition, offset, .. }: Found) {
        if self.failing & 1 << partition != 0 {
            self.failing &= !(1 << partition);
            tracing::info!(
                "consumer '{consumer}' works again: it has processed the event at offset {offset}"
            );
        }
    }

    pub fn on_standby(&mut self, worker: &Worker) {
        let Some(OtherProgram { address, started_unix_ns }) = worker.other().filter(|_| !worker.is_shared())
        else {
            return;
        };
        if !self.is_standing_by {
            self.is_standing_by = true;
            let minutes = started_unix_ns / NS_PER_S / 60;
            let name = worker.name();
            let hour = minutes / 60 % 24;
            let minute = minutes % 60;
            warn(format_args!(
                "another program uses consumer '{name}' since {hour:02}:{minute:02} UTC ({address}); waiting until it ends"
            ));
        }
    }

    pub fn on_takeover(&mut self, consumer: &str, position: Offset) {
        if self.is_standing_by {
            self.is_standing_by = false;
            warn(format_args!("this program continues consumer '{consumer}' at offset {position}"));
        }
    }
}
