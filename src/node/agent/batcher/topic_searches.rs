//! Lets the reader search for the events that decide whether a consumer can change its topics (`publishing/topic_changes.rs`).

use tercet_core::base::ids::Offset;
use tercet_core::entry::{Passing, TopicFilter};
use tercet_core::protocol::client::Waiting;

use super::Batcher;
use super::publishing::{ChangedEvents, TopicChange};
use crate::agent::rings::commands::{SearchPurpose, SearchedConsumer, WaitingSearch};

impl Batcher {
    pub(super) fn search_for_topic_change(&mut self) {
        let Some(change) = self.publishing.topic_changes.take_wanted() else { return };
        let [old, new] = [&change.old_filter, &change.new_filter]
            .map(|text| TopicFilter::parse_list(text).expect("the opening has checked both filters"));
        let (_, view) = self.status_with_view();
        // The first search is for added topics, and the second one for dropped topics.
        let names = [change.consumer.as_str(); 2].into_iter();
        let mut search = view.plan_search(SearchPurpose::Metrics, names, view.cx.log.applied().next_offset);
        let [added, dropped] = &mut search.consumers[..] else { unreachable!("it has two names") };
        narrow_search(added, &new, &old);
        narrow_search(dropped, &old, &new);
        // A deleted event of a dropped topic is no reason to keep that topic.
        let stored = self.retention.find_all_stored(&dropped.filter.to_string());
        dropped.positions.fill(stored.first);
        dropped.passing = stored.passing;
        let TopicChange { old_filter, new_filter, .. } = change;
        self.continue_topic_search(WaitingSearch {
            purpose: SearchPurpose::TopicChange { old_filter, new_filter },
            ..search
        });
    }

    /// Sends an unfinished search to the reader, or records its result.
    pub(super) fn continue_topic_search(&mut self, mut search: WaitingSearch) {
        let is_unfinished = search.consumers.iter().any(|consumer| consumer.result == Waiting::Searching);
        if is_unfinished && self.cx.raft.is_leader() {
            match self.cx.rings.searches.sender.push(search) {
                Ok(()) => return,
                Err(unsent) => search = unsent,
            }
        }
        let WaitingSearch {
            purpose: SearchPurpose::TopicChange { old_filter, new_filter },
            consumers,
            end,
            ..
        } = search
        else {
            unreachable!("the caller has looked at the purpose");
        };
        let added = &consumers[0];
        let stored = self.retention.find_all_stored(&added.filter.to_string());
        let is_deleted =
            added.result == Waiting::Unknown && (added.next < stored.first || !stored.passing.is_none());
        let added = if is_deleted { Some(Some(added.next)) } else { find_first(added) };
        let found = added.zip(find_first(&consumers[1]));
        let found = found.map(|(added, dropped)| ChangedEvents { added, is_deleted, dropped, end });
        let change = TopicChange { consumer: consumers[0].name.clone(), old_filter, new_filter };
        self.publishing.topic_changes.finish(change, found, self.cx.now_ns);
    }
}

/// Makes it a search of the whole log for the first event that `wanted` selects, and `other` doesn't.
fn narrow_search(consumer: &mut SearchedConsumer, wanted: &TopicFilter, other: &TopicFilter) {
    let parts = Vec::from_iter(wanted.parts().iter().filter(|part| !other.selects_all_of(part)).cloned());
    if parts.is_empty() {
        consumer.result = Waiting::Nothing;
        return;
    }
    consumer.filter = TopicFilter::any_of(parts);
    consumer.except = Some(other.clone());
    consumer.positions = vec![Offset(1); consumer.positions.len().max(1)];
    consumer.passing = Passing::NONE;
    consumer.result = Waiting::Searching;
}

/// `None`: the search has no result. `Some(None)`: there is no such event.
const fn find_first(consumer: &SearchedConsumer) -> Option<Option<Offset>> {
    match consumer.result {
        Waiting::Nothing => Some(None),
        Waiting::Since { .. } => Some(Some(consumer.next)),
        Waiting::Searching | Waiting::Unknown => None,
    }
}
