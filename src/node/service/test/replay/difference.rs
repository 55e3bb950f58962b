//! Finds the event that has caused a difference, and describes both without erased events.
//!
//! The log has the outputs in order, but not their events. If a build lacks an output, the comparison fails only at its next one, which
//! belongs to a later event. So all events since the last equal output are *suspects*. By default, an output has its event's time, which
//! narrows them down to one entry.

use std::sync::Arc;

use tercet_core::base::ids::{LogIndex, Offset, ProducerId};
use tercet_core::entry::{ArchiveRules, EventView, LogStart};

use super::error::{Difference, ReplayError};
use super::source::{StoredLog, decode_events, list_with_producers};
use crate::archive::KeepFilter;
use crate::service::test::describe::{contrast_outputs, describe_event};
use crate::service::test::output::ServiceOutput;

/// Two outputs with the same sequence, of which one can be missing.
pub(super) struct Mismatch<'a> {
    pub computed: Option<EventView<'a>>,
    pub stored: Option<(Offset, EventView<'a>)>,
    /// The event of the last equal output, or the start of the replay.
    pub first_suspect: LogStart,
    /// The last event that the service has got.
    pub last_suspect: Offset,
}

/// Events that can have caused the difference.
struct Suspects {
    first: Offset,
    last: ServiceOutput,
}

impl Suspects {
    fn add(suspects: &mut Option<Self>, event: &ServiceOutput) {
        let first = suspects.as_ref().map_or(Offset(event.offset), |known| known.first);
        *suspects = Some(Self { first, last: event.clone() });
    }
}

impl Mismatch<'_> {
    /// Reads the suspects again, so that the replay needn't keep events.
    pub fn explain(
        &self,
        log: &StoredLog,
        id: ProducerId,
        rules: &Arc<ArchiveRules>,
    ) -> Result<Difference, ReplayError> {
        let mut erasures = KeepFilter::new(Arc::clone(rules));
        // The rules have dropped the erasures up to this entry, so any earlier event can be erased.
        let forgotten = rules.history_or_worst_case().forgotten;
        let mut is_erased = |index: LogIndex, offset, event: &EventView<'_>| {
            index < forgotten || erasures.covers(offset, event)
        };
        let stored_unix_ns = self.stored.map(|(_, stored)| stored.timestamp_unix_ns);

        let output_offset = self.stored.map_or(self.last_suspect.next(), |(offset, _)| offset);
        let mut outputs = self.computed.into_iter().chain(self.stored.map(|(_, stored)| stored));
        let mut has_erased =
            outputs.any(|output| is_erased(self.first_suspect.index, output_offset, &output));

        // If the build has an output too many, the stored one belongs to an event after the suspects, and can quote that.
        let quotable = self.first_suspect.offset..output_offset;
        let mut all = None;
        let mut with_same_time = None;
        let mut entries = log.entries_from(self.first_suspect.index);
        while let Some(entry) = entries.read_next()?.filter(|entry| entry.header().base_offset < quotable.end)
        {
            let Some(events) = decode_events(&entry)? else { continue };
            for (offset, producer, event) in list_with_producers(&events) {
                if producer.id == id || event.is_timer_row() || !quotable.contains(&offset) {
                    continue;
                }
                has_erased |= is_erased(entry.index(), offset, &event);
                if offset <= self.last_suspect {
                    let event = ServiceOutput::copy(offset.0, &event);
                    Suspects::add(&mut all, &event);
                    if Some(entry.header().timestamp_unix_ns) == stored_unix_ns {
                        Suspects::add(&mut with_same_time, &event);
                    }
                }
            }
        }

        let suspects = with_same_time.or(all).ok_or_else(|| {
            ReplayError::Unusable(format!(
                "the log has an output at offset {output_offset}, but no event before it"
            ))
        })?;
        Ok(self.describe(suspects, has_erased))
    }

    fn describe(&self, Suspects { first, last: event }: Suspects, is_erased: bool) -> Difference {
        let offset = event.offset;
        let mut text = if is_erased {
            format!("the event at offset {offset} has other outputs than the log; an erasure hides them")
        } else {
            let contrast = contrast_outputs(self.computed, self.stored.map(|(_, stored)| stored));
            format!("{} has as output {contrast}", describe_event(&event.topic, &event.body, offset))
        };
        if let Some((stored_offset, _)) = self.stored {
            text += &format!(" (stored at offset {stored_offset})");
        }
        if self.stored.is_some() && first.0 < offset {
            text += &format!("; if an output is missing, its event can be as early as offset {first}");
        }

        let shown = |output: ServiceOutput| (!is_erased).then_some(output);
        Difference {
            offset,
            first_offset: if self.stored.is_some() { first.0 } else { offset },
            event: shown(event),
            computed: self.computed.and_then(|computed| shown(ServiceOutput::copy(0, &computed))),
            stored: self.stored.and_then(|(offset, stored)| shown(ServiceOutput::copy(offset.0, &stored))),
            is_erased,
            text,
        }
    }
}
