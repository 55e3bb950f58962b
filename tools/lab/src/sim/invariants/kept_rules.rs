//! No change of the rules deletes an event whose topic another rule keeps for ever.

use super::{End, Invariant};
use tercet::entry::{ArchiveRules, FOREVER_NS};

/// The topics of the publishers.
const TOPICS: [&str; 5] = ["quakes", "flights", "t/a", "t/b", "t/rare"];

pub(super) struct KeptRules;

fn keeps_for_ever(rules: &ArchiveRules, topic: &str) -> bool {
    rules.rules.iter().any(|rule| rule.matches(topic) && rule.keeping.age_ns == FOREVER_NS)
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
        Ok(())
    }
}
