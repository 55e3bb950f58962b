//! Keeps new copies of erased events out of the log.
//!
//! A consumer can hold an event while it is erased, and give it up afterwards. An erasure covers only earlier offsets, so that dead letter
//! would be readable, and would outlast the trim. The leader can't drop it, because it has a sequence and carries the position. So it
//! stores a *blank* letter, which has nothing of the event. A retry of an erased event is refused.

use std::sync::Arc;

use tercet_core::entry::{DEAD_LETTER_SUFFIX, RETRY_SUFFIX, checked_events};

use super::Publishing;
use crate::agent::rings::commands::PublishFrame;
use crate::archive::KeepFilter;

impl Publishing {
    /// `None`: there are no erasures.
    fn follow_erasures(&mut self) -> Option<&KeepFilter> {
        self.rules.newest_erasure()?;
        if !Arc::ptr_eq(self.erasures.rules(), &self.rules) {
            self.erasures = KeepFilter::new(Arc::clone(&self.rules));
        }
        Some(&self.erasures)
    }

    /// The outputs with blank letters in place of those of erased events. `None`: nothing is erased.
    pub(super) fn blank_erased_letters(&mut self, outputs: &[u8]) -> Option<Vec<u8>> {
        let erasures = self.follow_erasures()?;
        let mut blanked = Vec::with_capacity(outputs.len());
        for output in checked_events(outputs) {
            if output.topic.ends_with(DEAD_LETTER_SUFFIX) && erasures.is_letter_of_erased(&output) {
                output.encode_blank_letter(&mut blanked);
            } else {
                blanked.extend(output.encoded);
            }
        }
        Some(blanked)
    }

    pub fn retries_erased_event(&mut self, frame: &PublishFrame) -> bool {
        let is_erased = |erasures: &KeepFilter| {
            checked_events(&frame.events).any(|event| erasures.is_retry_of_erased(&event))
        };
        self.rules.newest_erasure().is_some()
            && self.producers.name_of(frame.producer_id).is_some_and(|name| name.ends_with(RETRY_SUFFIX))
            && self.follow_erasures().is_some_and(is_erased)
    }
}
