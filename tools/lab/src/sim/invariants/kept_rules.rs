//! No change of the rules deletes an event whose topic another rule keeps for ever, or that is too young in log time.

use std::sync::Arc;

use super::{End, Invariant};
use tercet::entry::{ArchiveRules, Entry, FOREVER_NS};

/// The topics of the publishers.
const TOPICS: [&str; 5] = ["quakes", "flights", "t/a", "t/b", "t/rare"];

pub(super) struct KeptRules;

fn keeps_for_ever(rules: &ArchiveRules, topic: &str) -> bool {
    rules.rules.iter().any(|rule| rule.matches(topic) && rule.keeping.age_ns == FOREVER_NS)
}

fn check_ages(log: &[Entry]) -> Result<(), String> {
    let mut old = Arc::<ArchiveRules>::default();
    for entry in log {
        let Ok(new) = entry.view().configuration().map(|configuration| configuration.archive) else {
            continue;
        };
        for topic in TOPICS {
            let first = new.keeps_topic_from(topic);
            let Some(age_ns) = new.effective_age_ns(topic).filter(|_| first > old.keeps_topic_from(topic))
            else {
                continue;
            };
            let last_deleted = &log[log.partition_point(|entry| entry.header().base_offset < first) - 1];
            let reached_ns = entry.header().log_time_ns - last_deleted.header().log_time_ns;
            if reached_ns < age_ns {
                return Err(format!(
                    "the rules of index {} delete '{topic}' after {reached_ns} of {age_ns} ns",
                    new.index
                ));
            }
        }
        old = new;
    }
    Ok(())
}

impl Invariant for KeptRules {
    fn name(&self) -> &'static str {
        "an event stays while a rule covers it"
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let configurations = end.log().iter().filter_map(|entry| entry.view().configuration().ok());
        let all: Vec<_> = configurations.map(|configuration| configuration.archive).collect();
        for (old, new) in all.iter().zip(all.iter().skip(1)) {
            for topic in TOPICS.into_iter().filter(|topic| keeps_for_ever(new, topic)) {
                let before = old.keeps_topic_from(topic);
                let after = new.keeps_topic_from(topic);
                if after > before {
                    let index = new.index;
                    return Err(format!(
                        "the rules of index {index} keep '{topic}' for ever, but from {after} and not from {before}"
                    ));
                }
            }
        }
        check_ages(end.log())
    }
}
