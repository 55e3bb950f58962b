//! Decides whether a program may open a consumer with other topics than the stored ones.
//!
//! The position must not pass an event that the consumer's program asks for. Comparing the filters alone would refuse the harmless return
//! to an older program, and accept a topic whose first events the consumer has already passed. So the events decide:
//!
//! * A program can add a topic that has no event before the position, not even a deleted one.
//! * It can drop a topic that has no stored event at all.
//!
//! The reader searches for the first such events. Meanwhile the opening is refused for now, and the client repeats it. The partitions of a
//! shared consumer use one search.

use std::collections::BTreeMap;

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::Offset;

/// A result serves the openings that follow within this time.
const RESULT_NS: u64 = 2 * NS_PER_S;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TopicChange {
    pub consumer: String,
    pub old_filter: String,
    pub new_filter: String,
}

/// The first events before `end` that only one of the two filters selects.
#[derive(Clone, Copy, Debug)]
pub struct ChangedEvents {
    pub added: Option<Offset>,
    /// Retention has deleted the event `added`. If its topic list is gone too, it may have another topic.
    pub is_deleted: bool,
    pub dropped: Option<Offset>,
    pub end: Offset,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Judgement {
    Harmless,
    Searching,
    /// The position is after this event of an added topic.
    HasPassed(Offset),
    HasPassedDeleted(Offset),
    /// This event belongs to a dropped topic.
    Drops(Offset),
}

enum Check {
    Wanted,
    Searching,
    Done { found: ChangedEvents, until_ns: u64 },
}

#[derive(Default)]
pub struct TopicChanges(BTreeMap<TopicChange, Check>);

impl TopicChanges {
    /// `position` is at least the position that the opening would get.
    pub(super) fn judge(&mut self, change: TopicChange, position: Offset, now_ns: u64) -> Judgement {
        self.0.retain(|_, check| !matches!(check, Check::Done { until_ns, .. } if *until_ns <= now_ns));
        let check = self.0.entry(change).or_insert(Check::Wanted);
        let Check::Done { found, .. } = *check else { return Judgement::Searching };
        match found {
            ChangedEvents { added: Some(offset), is_deleted: true, .. } if offset < position => {
                Judgement::HasPassedDeleted(offset)
            }
            ChangedEvents { added: Some(offset), .. } if offset < position => Judgement::HasPassed(offset),
            ChangedEvents { dropped: Some(offset), .. } => Judgement::Drops(offset),
            ChangedEvents { end, .. } if position <= end => Judgement::Harmless,
            _ => {
                *check = Check::Wanted;
                Judgement::Searching
            }
        }
    }

    /// The caller must search for the events of this change, and then call [`Self::finish`].
    pub fn take_wanted(&mut self) -> Option<TopicChange> {
        let (change, check) = self.0.iter_mut().find(|(_, check)| matches!(check, Check::Wanted))?;
        *check = Check::Searching;
        Some(change.clone())
    }

    /// Without a result, the next opening starts another search.
    pub fn finish(&mut self, change: TopicChange, found: Option<ChangedEvents>, now_ns: u64) {
        match found {
            Some(found) => self.0.insert(change, Check::Done { found, until_ns: now_ns + RESULT_NS }),
            None => self.0.remove(&change),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::{ChangedEvents, Judgement, Offset, RESULT_NS, TopicChange, TopicChanges};

    fn change() -> TopicChange {
        TopicChange { consumer: "sums".into(), old_filter: "sales".into(), new_filter: "refunds".into() }
    }

    fn judge(added: Option<u64>, dropped: Option<u64>, position: u64, now_ns: u64) -> Judgement {
        let mut changes = TopicChanges::default();
        assert_eq!(changes.judge(change(), Offset(position), 0), Judgement::Searching);
        assert_eq!([changes.take_wanted(), changes.take_wanted()], [Some(change()), None]);
        let found = ChangedEvents {
            added: added.map(Offset),
            is_deleted: false,
            dropped: dropped.map(Offset),
            end: Offset(10),
        };
        changes.finish(change(), Some(found), 0);
        changes.judge(change(), Offset(position), now_ns)
    }

    #[test]
    fn events_decide_on_other_topics() {
        assert_eq!(judge(None, None, 10, 0), Judgement::Harmless);
        assert_eq!(judge(Some(5), None, 5, 0), Judgement::Harmless);
        assert_eq!(judge(Some(5), None, 6, 0), Judgement::HasPassed(Offset(5)));
        assert_eq!(judge(None, Some(9), 1, 0), Judgement::Drops(Offset(9)));
    }

    #[test]
    fn old_result_allows_nothing() {
        assert_eq!(judge(None, None, 11, 0), Judgement::Searching);
        assert_eq!(judge(None, None, 10, RESULT_NS), Judgement::Searching);
    }
}
