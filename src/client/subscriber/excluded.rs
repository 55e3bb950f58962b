//! Leaves out the events that a consumer must not get: its own outputs, and the rows of timers.
//!
//! Otherwise a consumer whose filter matches its outputs would process them for ever. A program may expect some of these events, so
//! the reader warns of those.

use super::feed::Current;
use super::filter::Filter;
use crate::base::ids::ProducerId;
use crate::client::error::warn::warn;
use crate::entry::{DEAD_LETTER_SUFFIX, EventView, next_checked, split_partition};

/// A consumer that must not get its own outputs.
pub(super) struct Excluded {
    pub name: String,
    pub is_shared: bool,
    /// For a shared consumer, the id of one of its partitions.
    pub id: ProducerId,
    pub warned: SkipWarnings,
}

/// The warnings about skipped outputs that a reader has given.
#[derive(Default)]
pub(super) struct SkipWarnings {
    /// The filter names each of these topics, so there are few.
    topics: Vec<String>,
    has_older_producer: bool,
}

impl Excluded {
    /// Whether the consumer must not get the first event of `bytes`, which are the rest of the current entry.
    pub fn covers(&mut self, bytes: &[u8], current: &Current, filter: &Filter) -> bool {
        let (event, rest) = next_checked(bytes).expect("the bytes begin with a checked event");
        if event.is_timer_row() && !filter.names_timers(event.topic) {
            return true;
        }
        let producer = current.producer(&event);
        let is_own = match self.is_shared {
            true => split_partition(producer).is_some_and(|parts| parts.consumer == self.name),
            false => self.name == producer && current.is_output(self.id, &event, rest),
        };
        if is_own {
            self.warn_of_skip(&event, current, filter);
        }
        is_own
    }

    fn warn_of_skip(&mut self, output: &EventView<'_>, current: &Current, filter: &Filter) {
        let Self { name, id, warned, .. } = self;
        let topic = output.topic;
        if current.is_older_than(*id) {
            // A publisher that copies the attributes of outputs writes the same bytes as a consumer.
            if !warned.has_older_producer && filter.matches(topic) {
                warned.has_older_producer = true;
                warn(format_args!(
                    "warning: consumer '{name}' skips events that an earlier consumer or publisher with its name has written, from \
                     offset {} on, because they look like its outputs; to get them, use another name",
                    current.next_offset
                ));
            }
        } else if !warned.topics.iter().any(|known| known == topic) && may_expect_output(output, filter) {
            warned.topics.push(topic.to_owned());
            warn(format_args!(
                "warning: consumer '{name}' reads the topic '{topic}', but skips the events that it has sent there itself; if the \
                 consumer should get them, use `send_later`"
            ));
        }
    }
}

/// Whether the program may wait for its own output, for example as a retry. A prefix often covers outputs without that intent. A row
/// has its effect without a reader, and dead letters have their own warning.
fn may_expect_output(output: &EventView<'_>, filter: &Filter) -> bool {
    filter.names(output.topic) && output.row().is_none() && !output.topic.ends_with(DEAD_LETTER_SUFFIX)
}
