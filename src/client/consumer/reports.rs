//! Warnings about events that fail. A long outage doesn't flood the log.

use crate::base::clock::NS_PER_S;
use crate::base::ids::Offset;
use crate::client::warn::warn;

/// At most one failed attempt is reported in this time.
const INTERVAL_NS: u64 = 60 * NS_PER_S;

#[derive(Default)]
pub(super) struct Reports {
    next_ns: u64,
    next_batch_ns: u64,
    /// The partitions for which a failure was reported, and its end was not.
    troubled: u64,
}

impl Reports {
    pub fn on_failure(&mut self, now_ns: u64, consumer: &str, partition: usize, offset: u64, error: &str) {
        if now_ns >= self.next_ns {
            (self.next_ns, self.troubled) = (now_ns + INTERVAL_NS, self.troubled | 1 << partition);
            warn(format_args!("consumer '{consumer}' failed at offset {offset}, and will retry: {error}"));
        }
    }

    pub fn on_failed_batch(&mut self, now_ns: u64, consumer: &str, places: &[(usize, Offset)], error: &str) {
        if let Some((_, first)) = places.first().filter(|_| now_ns >= self.next_batch_ns) {
            self.next_batch_ns = now_ns + INTERVAL_NS;
            warn(format_args!(
                "consumer '{consumer}' failed at the batch from offset {first}, and will retry its events one by one: {error}"
            ));
        }
    }

    /// A rejected event is no trouble.
    pub fn on_dead_letter(
        &mut self,
        consumer: &str,
        partition: usize,
        offset: u64,
        error: &str,
        is_rejected: bool,
    ) {
        self.troubled |= u64::from(!is_rejected) << partition;
        warn(format_args!(
            "consumer '{consumer}' gave up the event at offset {offset}; it is in '{consumer}.dead-letter': {error}"
        ));
    }

    pub fn on_success(&mut self, consumer: &str, partition: usize, offset: u64) {
        if self.troubled & 1 << partition != 0 {
            self.troubled &= !(1 << partition);
            warn(format_args!(
                "consumer '{consumer}' works again: it has processed the event at offset {offset}"
            ));
        }
    }
}
