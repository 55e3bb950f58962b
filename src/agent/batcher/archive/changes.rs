//! The next rules of the archive, after a request or as events age. Each error is a line for the client.

use crate::base::ids::{LogIndex, Offset};
use crate::base::units::days_text;
use crate::entry::{
    ArchiveRules, DEAD_LETTERS_PATTERN, ERASURES_MAX, Erasure, FOREVER_NS, KEEP_RULES_MAX, KeepRule, Keeping,
    is_keep_pattern,
};

/// The log before the entry with the next rules.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// The index of that entry.
    pub index: LogIndex,
    pub log_start: Offset,
    pub next_offset: Offset,
}

/// The age zero removes the rule.
pub(super) fn keep(
    next: &mut ArchiveRules,
    (pattern, age_ns, may_delete): (&str, u64, bool),
    place: Place,
) -> Result<(), String> {
    if !is_keep_pattern(pattern) {
        return Err(format!(
            "bad pattern '{}': use a topic, a prefix that ends in '*', or '{DEAD_LETTERS_PATTERN}'",
            pattern.escape_debug()
        ));
    }
    match next.rules.binary_search_by(|rule| rule.pattern.as_str().cmp(pattern)) {
        Ok(at) if age_ns < next.rules[at].keeping.age_ns && !may_delete => {
            let age = match next.rules[at].keeping.age_ns {
                FOREVER_NS => "ever".to_owned(),
                age_ns => days_text(age_ns),
            };
            return Err(format!(
                "'{pattern}' is kept for {age}, so this deletes events; to do that, add --yes"
            ));
        }
        Ok(at) if age_ns == 0 => drop(next.rules.remove(at)),
        Ok(at) => next.rules[at].keeping.age_ns = age_ns,
        Err(_) if age_ns == 0 => {}
        Err(_) if next.rules.len() == KEEP_RULES_MAX => {
            return Err(format!(
                "there are {KEEP_RULES_MAX} rules already; join some with a prefix that ends in '*'"
            ));
        }
        Err(at) => {
            // It also keeps what a wider rule has archived.
            let wider = next.rules.iter().filter(|rule| rule.covers(pattern)).map(|rule| rule.keeping);
            let new = Keeping { age_ns, first_offset: place.log_start, since: place.index };
            let oldest = wider.chain([new]).min_by_key(|keeping| keeping.first_offset).unwrap_or(new);
            next.rules.insert(
                at,
                KeepRule {
                    pattern: pattern.to_owned(),
                    keeping: Keeping { age_ns, ..oldest },
                    raised: LogIndex::ZERO,
                },
            );
        }
    }
    Ok(())
}

pub(super) fn erase(
    next: &mut ArchiveRules,
    topic_crc: u32,
    selector: [u8; 16],
    place: Place,
) -> Result<(), String> {
    next.erasures.retain(|erasure| erasure.selector != selector);
    next.drop_obsolete(place.log_start);
    if next.erasures.len() == ERASURES_MAX {
        return Err(format!(
            "the cluster remembers {ERASURES_MAX} erasures already, each until no rule keeps an earlier event; shorten the rule with \
             the oldest events"
        ));
    }
    next.erasures.push(Erasure { topic_crc, selector, before: place.next_offset, since: place.index });
    Ok(())
}

/// `aged` has, for each rule, the offset before which its events are too old. A rule loses no event that the log has.
pub(super) fn age(next: &mut ArchiveRules, aged: &[Offset], log_start: Offset) {
    for (rule, aged) in next.rules.iter_mut().zip(aged) {
        rule.keeping.first_offset = rule.keeping.first_offset.max(log_start.min(*aged));
    }
}

#[cfg(test)]
mod tests {
    use super::{ArchiveRules, FOREVER_NS, KEEP_RULES_MAX, LogIndex, Offset, Place, age, erase, keep};

    const fn place(index: u64) -> Place {
        Place { index: LogIndex(index), log_start: Offset(10 * index), next_offset: Offset(10 * index + 5) }
    }

    #[test]
    fn narrower_rule_inherits_archived_events() {
        let mut rules = ArchiveRules::default();
        for (index, pattern, age_ns) in [(1, "orders.*", 5), (2, "orders.new", FOREVER_NS), (3, "o*", 7)] {
            keep(&mut rules, (pattern, age_ns, false), place(index)).unwrap();
        }
        let firsts = |rules: &ArchiveRules| {
            Vec::from_iter(rules.rules.iter().map(|it| (it.keeping.first_offset.0, it.keeping.since.0)))
        };
        assert_eq!(firsts(&rules), [(30, 3), (10, 1), (10, 1)]);
        assert_eq!(["orders.*", "orders.new"].map(|it| rules.find_age_ns(it)), [Some(7), Some(FOREVER_NS)]);
        age(&mut rules, &[Offset(20), Offset(99), Offset(0)], Offset(40));
        assert_eq!(firsts(&rules), [(30, 3), (40, 1), (10, 1)]);
    }

    #[test]
    fn refused_changes_change_nothing() {
        let mut rules = ArchiveRules::default();
        (0..KEEP_RULES_MAX)
            .for_each(|number| keep(&mut rules, (&number.to_string(), 9, false), place(1)).unwrap());
        let before = rules.clone();
        for (pattern, age_ns, reason) in
            [("a*b", 9, "bad pattern"), ("7", 8, "--yes"), ("7", 0, "--yes"), ("new", 9, "1024 rules")]
        {
            assert!(keep(&mut rules, (pattern, age_ns, false), place(2)).unwrap_err().contains(reason));
        }
        assert_eq!(rules, before);
    }

    #[test]
    fn erasure_stays_while_earlier_events_are_kept() {
        let mut rules = ArchiveRules::default();
        keep(&mut rules, ("t", 9, false), place(1)).unwrap();
        [(1, 2), (2, 3), (1, 4)]
            .into_iter()
            .for_each(|(key, index)| erase(&mut rules, 0, [key; 16], place(index)).unwrap());
        for (aged, befores) in [(34, vec![35, 45]), (35, vec![45])] {
            age(&mut rules, &[Offset(aged)], Offset(90));
            rules.drop_obsolete(Offset(90));
            assert_eq!(Vec::from_iter(rules.erasures.iter().map(|it| it.before.0)), befores);
        }
    }
}
