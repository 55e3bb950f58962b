//! The next rules of the archive, after a request or as events age. A request can also give up events that no member has (an accepted
//! loss). Each error is a line for the client.
//!
//! The promise is that an event stays while any rule covers its topic and its age. A rule that was added later doesn't have the older
//! events of its topics, so it can't keep them by itself. Therefore a rule that deletes first leaves a remnant for the events that
//! another rule covers. A remnant goes when nothing covers it, or when a covering rule has all its events.
//!
//! These functions change only the caller's copy of the rules, and delete no files. The leader then appends that copy to the log.
//!
//! The rules that these functions get have a *history*: the indexes of the last changes that removed events. A rule's `raised` is the index
//! at which its first offset last moved forward. The age `REMNANT_NS` marks a remnant, so each other rule has a greater one.

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::text::shown;
use tercet_core::base::units::days_text;
use tercet_core::entry::{
    ArchiveRules, DEAD_LETTERS_PATTERN, FOREVER_NS, KEEP_RULES_MAX, KeepRule, Keeping, REMNANT_NS, Span,
    is_keep_pattern,
};

/// The log before the entry with the next rules.
#[derive(Clone, Copy)]
pub struct Place {
    /// The index that the entry with the next rules will get.
    pub index: LogIndex,
    pub log_start: Offset,
    pub next_offset: Offset,
}

/// A request to add, change or stop a rule.
#[derive(Clone, Copy)]
pub struct Keep<'a> {
    pub pattern: &'a str,
    /// Zero stops the rule.
    pub age_ns: u64,
    /// The operator has confirmed with `--yes` that a shorter age may delete events.
    pub may_delete: bool,
}

fn find_rule(rules: &ArchiveRules, pattern: &str) -> Result<usize, usize> {
    rules.rules.binary_search_by(|rule| rule.pattern.as_str().cmp(pattern))
}

/// Adds, changes or stops a rule. After an error, `next` may be partly changed, and the caller must drop it.
pub fn keep(next: &mut ArchiveRules, request: Keep<'_>, place: Place) -> Result<(), String> {
    let Keep { pattern, age_ns, may_delete } = request;
    if !is_keep_pattern(pattern) {
        return Err(format!(
            "bad pattern '{}': use a topic, a prefix that ends in '*', or '{DEAD_LETTERS_PATTERN}'",
            shown(pattern)
        ));
    }
    let known = find_rule(next, pattern).map(|at| &next.rules[at]).ok().filter(|rule| !rule.is_remnant());
    let old_age_ns = known.map_or(0, |rule| rule.keeping.age_ns);
    if age_ns < old_age_ns && !may_delete {
        let age = if old_age_ns == FOREVER_NS { "ever".to_owned() } else { days_text(old_age_ns) };
        return Err(format!("'{pattern}' is kept for {age}, so this deletes events; to do that, add --yes"));
    }
    // A requested age must not look like that of a remnant.
    let own_age_ns = age_ns.max(REMNANT_NS + 1);
    let applied_age_ns = next.effective_age_ns(pattern);
    match find_rule(next, pattern) {
        Ok(at) if age_ns == 0 => next.rules[at].keeping.age_ns = REMNANT_NS,
        Ok(at) => next.rules[at].keeping.age_ns = own_age_ns,
        Err(_) if age_ns == 0 => {}
        Err(at) => next.rules.insert(at, make_rule(next, pattern, own_age_ns, place)),
    }
    // After a restore there can be one rule too many, which must not prevent changes of the others.
    let is_added = old_age_ns == 0 && age_ns > 0;
    if is_added && count_own_rules(next) > KEEP_RULES_MAX {
        // Beyond the limit, the new rule replaces the narrower rules that it makes redundant.
        take_over(next, pattern, own_age_ns);
    }
    drop_remnants(next, place.index);
    if next.effective_age_ns(pattern) < applied_age_ns {
        next.history.iter_mut().for_each(|history| history.shortened = place.index);
    }
    if is_added && count_own_rules(next) > KEEP_RULES_MAX {
        return Err(format!(
            "there are {KEEP_RULES_MAX} rules already; add a prefix that ends in '*' and has at least their age, which replaces some"
        ));
    }
    check_limits(next, "rules and remnants of stopped rules; stop some that no other rule covers")
}

/// Keeps the topics of a pattern for ever. A restore calls this before any node runs. After an error, drop `next`.
///
/// Unlike [`keep`], this replaces no narrower rule, because the operator needs those when this rule ends. So the rule for `*` can be one
/// too many.
///
/// # Errors
/// There are too many rules.
pub fn keep_forever(next: &mut ArchiveRules, pattern: &str, place: Place) -> Result<(), String> {
    assert!(is_keep_pattern(pattern), "the command has checked the pattern");
    match find_rule(next, pattern) {
        Ok(at) => next.rules[at].keeping.age_ns = FOREVER_NS,
        Err(at) => next.rules.insert(at, make_rule(next, pattern, FOREVER_NS, place)),
    }
    drop_remnants(next, place.index);
    let others = next.rules.iter().filter(|rule| !rule.is_remnant() && rule.pattern != "*");
    if others.count() > KEEP_RULES_MAX {
        return Err(format!("there are {KEEP_RULES_MAX} rules already; use only patterns that have a rule"));
    }
    check_limits(next, "rules")
}

/// Lets each rule begin at the log's start at the latest, as in a running cluster. A restored rule can be newer than the restored log.
pub fn cover_log(next: &mut ArchiveRules, log_start: Offset) {
    for rule in &mut next.rules {
        rule.keeping.first_offset = rule.keeping.first_offset.min(log_start);
    }
}

fn count_own_rules(rules: &ArchiveRules) -> usize {
    rules.rules.iter().filter(|rule| !rule.is_remnant()).count()
}

fn check_limits(rules: &ArchiveRules, what: &str) -> Result<(), String> {
    if rules.is_within_limits() { Ok(()) } else { Err(format!("the cluster can't store more {what}")) }
}

/// A new rule begins at the log's start, or where a wider one does, which has archived its events already.
fn make_rule(rules: &ArchiveRules, pattern: &str, age_ns: u64, place: Place) -> KeepRule {
    let wider = rules.rules.iter().filter(|rule| rule.covers(pattern));
    let oldest = wider.min_by_key(|rule| rule.keeping.first_offset);
    let pattern = pattern.to_owned();
    match oldest.filter(|rule| rule.keeping.first_offset <= place.log_start) {
        Some(wider) => {
            KeepRule { pattern, keeping: Keeping { age_ns, ..wider.keeping }, raised: wider.raised }
        }
        None => {
            let keeping = Keeping { age_ns, first_offset: place.log_start, since: place.index };
            KeepRule { pattern, keeping, raised: LogIndex::ZERO }
        }
    }
}

/// Makes remnants of the rules that add nothing to the one with this pattern and age.
fn take_over(rules: &mut ArchiveRules, pattern: &str, age_ns: u64) {
    let Ok(at) = find_rule(rules, pattern) else { return };
    let wider = rules.rules[at].clone();
    for rule in &mut rules.rules {
        if rule.pattern != pattern && wider.covers(&rule.pattern) && rule.keeping.age_ns <= age_ns {
            rule.keeping.age_ns = REMNANT_NS;
        }
    }
}

/// This rule is about to delete the events that are older than `age_ns`. Leaves remnants for those that it shares with a longer rule.
fn leave_intersections(rules: &mut ArchiveRules, deleting: &KeepRule, age_ns: u64) {
    let lacks_events = |other: &&KeepRule| {
        !other.is_remnant()
            && other.keeping.age_ns > age_ns
            && other.keeping.first_offset > deleting.keeping.first_offset
    };
    let others = rules.rules.iter().filter(lacks_events);
    let patterns: Vec<_> = others.filter_map(|other| deleting.intersect(other)).collect();
    for pattern in patterns {
        let keeping = Keeping { age_ns: REMNANT_NS, ..deleting.keeping };
        let remnant = KeepRule { pattern, keeping, raised: deleting.raised };
        match find_rule(rules, &remnant.pattern) {
            Ok(at) if rules.rules[at].keeping.first_offset <= keeping.first_offset => {}
            Ok(at) => rules.rules[at] = remnant,
            Err(at) => rules.rules.insert(at, remnant),
        }
    }
}

/// Whether a rule with an age of its own covers this pattern.
fn has_own_rule(rules: &ArchiveRules, pattern: &str) -> bool {
    rules.rules.iter().any(|rule| !rule.is_remnant() && rule.covers(pattern))
}

/// Removes the remnants that aren't needed. `index` is that of the next rules.
fn drop_remnants(next: &mut ArchiveRules, index: LogIndex) {
    let uncovered = next.rules.iter().filter(|rule| rule.is_remnant() && !has_own_rule(next, &rule.pattern));
    // Uncovered remnants are removed first, so that the next loop leaves no events to one of them.
    for remnant in Vec::from_iter(uncovered.cloned()) {
        next.rules.retain(|rule| rule.pattern != remnant.pattern);
        // The age 0 means that the remnant deletes all its events.
        leave_intersections(next, &remnant, 0);
        next.note_stop(remnant.pattern, index);
    }
    for at in (0..next.rules.len()).rev() {
        if !next.rules[at].is_remnant() {
            continue;
        }
        let remnant = next.rules.remove(at);
        let has_its_events = |rule: &&mut KeepRule| {
            rule.covers(&remnant.pattern) && rule.keeping.first_offset <= remnant.keeping.first_offset
        };
        match next.rules.iter_mut().find(has_its_events) {
            // Readers must still notice what the remnant has deleted.
            Some(heir) => heir.raised = heir.raised.max(remnant.raised),
            None => next.rules.insert(at, remnant),
        }
    }
}

/// Gives up these spans, which no member has. After an error, drop `next`.
pub fn give_up(next: &mut ArchiveRules, lost: &[Span], place: Place) -> Result<(), String> {
    assert!(lost.iter().all(|span| span.next <= place.log_start), "the log has its own events");
    if !lost.is_empty() {
        next.give_up(lost);
        next.history.iter_mut().for_each(|history| history.given_up = place.index);
    }
    check_limits(next, "lost spans; restore a backup, or shorten the rules to drop the oldest ones")
}

/// Moves the first offset of each rule to its offset in `aged`, before which events are too old, but never beyond the log's start.
pub fn age(next: &mut ArchiveRules, aged: &[Offset], place: Place) {
    assert_eq!(aged.len(), next.rules.len(), "the offsets are those of these rules");
    let mut deleting = Vec::new();
    for (rule, aged) in next.rules.iter_mut().zip(aged) {
        let first_offset = place.log_start.min(*aged);
        if first_offset > rule.keeping.first_offset {
            deleting.push(rule.clone());
            rule.keeping.first_offset = first_offset;
            rule.raised = place.index;
        }
    }
    for rule in deleting {
        let age_ns = next.effective_age_ns(&rule.pattern).expect("a rule covers itself");
        leave_intersections(next, &rule, age_ns);
    }
    drop_remnants(next, place.index);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, proptest};
    use tercet_core::entry::{History, NEVER};

    use super::{
        ArchiveRules, FOREVER_NS, KEEP_RULES_MAX, Keep, LogIndex, Offset, Place, age, count_own_rules,
        cover_log, keep, keep_forever,
    };

    const fn place(index: u64) -> Place {
        Place { index: LogIndex(index), log_start: Offset(10 * index), next_offset: Offset(10 * index + 5) }
    }

    /// The first change has the index 1.
    fn change(changes: &[(&str, u64)]) -> ArchiveRules {
        let mut rules = ArchiveRules { history: Some(History::default()), ..ArchiveRules::default() };
        for (index, &(pattern, age_ns)) in (1..).zip(changes) {
            keep(&mut rules, Keep { pattern, age_ns, may_delete: true }, place(index)).unwrap();
        }
        rules
    }

    fn firsts(rules: &ArchiveRules) -> Vec<(&str, u64)> {
        rules.rules.iter().map(|rule| (&*rule.pattern, rule.keeping.first_offset.0)).collect()
    }

    #[test]
    fn narrower_rule_inherits_archived_events() {
        let mut rules = change(&[("orders.*", 5), ("orders.new", FOREVER_NS), ("o*", 7)]);
        assert_eq!(firsts(&rules), [("o*", 30), ("orders.*", 10), ("orders.new", 10)]);
        assert_eq!(rules.rules[2].keeping.since, LogIndex(1));
        assert_eq!(
            ["orders.*", "orders.new"].map(|it| rules.effective_age_ns(it)),
            [Some(7), Some(FOREVER_NS)]
        );
        age(&mut rules, &[Offset(20), Offset(99), Offset(0)], place(4));
        assert_eq!(firsts(&rules), [("o*", 30), ("orders.*", 40), ("orders.new", 10)]);
        assert_eq!(Vec::from_iter(rules.rules.iter().map(|rule| rule.raised.0)), [0, 4, 0]);
    }

    #[test]
    fn restored_rules_cover_the_log_and_are_not_replaced() {
        let patterns = Vec::from_iter((0..KEEP_RULES_MAX).map(|number| format!("t{number:04}")));
        let mut rules = change(&Vec::from_iter(patterns.iter().map(|pattern| (pattern.as_str(), 5))));
        assert!(keep_forever(&mut rules.clone(), "new", place(2)).is_err());
        let mut restored = rules.clone();
        keep_forever(&mut restored, "*", place(2)).unwrap();
        assert_eq!(count_own_rules(&restored), KEEP_RULES_MAX + 1);
        cover_log(&mut rules, place(2).log_start);
        keep_forever(&mut rules, "t0002", place(2)).unwrap();
        assert_eq!(firsts(&rules)[..4], [("t0000", 10), ("t0001", 20), ("t0002", 20), ("t0003", 20)]);
        assert_eq!(rules.effective_age_ns("t0002"), Some(FOREVER_NS));
    }

    #[test]
    fn wider_rule_takes_over_archived_events() {
        let changes = [("orders.new", FOREVER_NS), ("orders.*", 50), ("orders.new", 0), ("orders.*", 0)];
        let mut rules = change(&changes[..3]);
        assert_eq!(rules.keeps_topic_from("orders.new"), Offset(10));
        assert_eq!(rules.effective_age_ns("orders.new"), Some(50));
        assert_eq!(rules.stops, [], "nothing was deleted");
        assert_eq!([2, 3].map(|index| rules.was_shortened_after(LogIndex(index))), [true, false]);
        age(&mut rules, &[Offset(20), Offset(20)], place(4));
        assert_eq!(firsts(&rules), [("orders.*", 20)]);
        assert_eq!(rules.rules[0].raised, LogIndex(4));

        let stopped = change(&changes);
        assert_eq!(stopped.first_offset(), NEVER);
        assert_eq!(Vec::from_iter(stopped.stops.iter().map(|stop| stop.index.0)), [4, 4]);
    }

    #[test]
    fn overlapping_rule_takes_over_the_common_topics() {
        let changes = [("*.dead-letter", 5), ("pay.*", FOREVER_NS), ("*.dead-letter", 0)];
        let mut aged = change(&changes[..2]);
        age(&mut aged, &[Offset(30), Offset(0)], place(3));
        for rules in [aged, change(&changes)] {
            assert_eq!(rules.keeps_topic_from("pay.dead-letter"), Offset(10));
            assert_eq!(rules.effective_age_ns("pay.*.dead-letter"), Some(FOREVER_NS));
            assert!(rules.keeps_topic_from("mail.dead-letter") >= Offset(30));
        }
    }

    #[test]
    fn remnant_leaves_the_common_topics_too() {
        let rules = change(&[("pay.*", 9), ("p*", 9), ("pay.*", 0), ("*.dead-letter", 9), ("p*", 0)]);
        assert_eq!(
            ["pay.dead-letter", "pay.new"].map(|topic| rules.keeps_topic_from(topic)),
            [Offset(10), NEVER]
        );
    }

    const PATTERNS: [&str; 8] =
        ["*", "p*", "pay.*", "pay.eu.*", "pay.eu.dead-letter", "pay.new", "*.dead-letter", "mail.*"];
    const TOPICS: [&str; 7] = [
        "pay.new",
        "pay.eu.new",
        "pay.dead-letter",
        "pay.eu.dead-letter",
        "p.dead-letter",
        "mail.dead-letter",
        "z",
    ];

    /// The longest age that users have given this topic.
    fn longest_own_age(rules: &ArchiveRules, topic: &str) -> Option<u64> {
        let own = rules.rules.iter().filter(|rule| !rule.is_remnant() && rule.matches(topic));
        own.map(|rule| rule.keeping.age_ns).max()
    }

    proptest! {
        #![proptest_config(proptest::test_runner::Config { cases: 3000, ..crate::seeded::seeded() })]

        /// Here an age is a number of offsets.
        #[test]
        fn pitfall_79_event_stays_while_any_rule_covers_it(
            changes in prop::collection::vec(
                (prop::sample::select(&PATTERNS[..]), prop::sample::select(&[0, 0, 25, 60, FOREVER_NS][..])),
                1..16,
            ),
        ) {
            let mut rules = change(&[]);
            let mut promised = [NEVER; TOPICS.len()];
            for (index, (pattern, age_ns)) in (1..).zip(changes) {
                let place = place(index);
                let to_offset = |age: u64| Offset(place.log_start.0.saturating_sub(age));
                keep(&mut rules, Keep { pattern, age_ns, may_delete: true }, place).unwrap();
                let ages = rules.rules.iter().map(|rule| rules.effective_age_ns(&rule.pattern).unwrap());
                let aged = Vec::from_iter(ages.map(to_offset));
                age(&mut rules, &aged, place);
                for (topic, first) in TOPICS.iter().zip(&mut promised) {
                    let age = longest_own_age(&rules, topic);
                    *first = age.map_or(NEVER, |age| place.log_start.min(*first).max(to_offset(age)));
                    let kept_from = rules.keeps_topic_from(topic);
                    assert!(kept_from <= *first, "{topic} is not kept from {first} in {:?}", firsts(&rules));
                    assert_eq!(kept_from == NEVER, age.is_none(), "{topic} in {:?}", firsts(&rules));
                }
            }
        }
    }

    #[test]
    fn prefix_replaces_rules_at_the_limit() {
        let patterns = Vec::from_iter((0..KEEP_RULES_MAX).map(|number| number.to_string()));
        let full = change(&Vec::from_iter(patterns.iter().map(|pattern| (&**pattern, 9))));
        let try_keep = |pattern, age_ns| {
            let mut rules = full.clone();
            keep(&mut rules, Keep { pattern, age_ns, may_delete: false }, place(9999)).map(|()| rules)
        };
        for (pattern, age_ns, reason) in [
            ("a*b", 9, "bad pattern"),
            ("7", 8, "--yes"),
            ("7", 0, "--yes"),
            ("new", 9, "1024"),
            ("7*", 8, "1024"),
        ] {
            assert!(try_keep(pattern, age_ns).unwrap_err().contains(reason));
        }
        let joined = try_keep("7*", 9).unwrap();
        assert_eq!(count_own_rules(&joined), KEEP_RULES_MAX + 1 - 111);
        assert_eq!(joined.keeps_topic_from("77"), full.keeps_topic_from("77"));
    }
}
