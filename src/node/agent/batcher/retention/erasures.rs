//! Adds the record of an erasure to the rules, and decides which records can go.
//!
//! A record makes each node remove the events from its files, and keeps them out of later copies. So it stays until every member has
//! reported that it is clean. A member that is down has no report, and may have the events.
//!
//! Even then, old backups need the record for as long as a rule keeps an earlier event, which can be for ever. So at the limit, the
//! oldest record goes, and the rules store its index instead. Files that are not known to be clean up to that index are refused.
//!
//! On a log without retention, no record can go. Programs delete topics all the time, so these have a lower limit than other erasures.
//!
//! A member is *clean* of an erasure when neither its log files nor its archive have the events. The index of the dropped record is
//! `history.forgotten`; zero means none.

use tercet_core::base::ids::{LogIndex, NodeId, Offset};
use tercet_core::entry::{ArchiveRules, Erasure};
use tercet_core::protocol::archive::ArchiveReport;

use crate::archive::ErasureLimits;

#[derive(Clone, Copy)]
pub(super) struct Member<'a> {
    pub node: NodeId,
    /// `None`: the leader has no recent report of this member.
    pub report: Option<&'a ArchiveReport>,
}

impl Member<'_> {
    fn is_clean_of(&self, erasure: &Erasure) -> bool {
        self.report.is_some_and(|report| report.is_clean_of(erasure))
    }
}

/// Why the rules have no room for another record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Obstacle {
    /// The leader has no recent report of this member.
    Silent(NodeId),
    /// The member's log files still have events from before the oldest erasure.
    InLog(NodeId),
    /// The member has not checked its archive yet, or would forget the check in a restart.
    InArchive(NodeId),
}

impl Obstacle {
    /// A line for the client.
    pub fn explain(self, records: usize) -> String {
        let reason = match self {
            Self::Silent(node) => format!(
                "node {node} has not reported that it is clean of the oldest one; start it, or remove it"
            ),
            Self::InLog(node) => format!(
                "the log of node {node} still has the events of the oldest one; set a retention, or wait until the log is trimmed"
            ),
            Self::InArchive(node) => {
                format!("node {node} is still checking its archive for the oldest ones; try again later")
            }
        };
        format!("the cluster remembers {records} erasures already, and {reason}")
    }
}

/// Drops the records that concern no kept event, and of which all members are clean. The log begins at `log_start`.
pub(super) fn drop_obsolete(
    rules: &mut ArchiveRules,
    log_start: Offset,
    members: &[Member<'_>],
    limits: &ErasureLimits,
) {
    assert!(!members.is_empty(), "the leader is a member");
    let first_stored = rules.first_offset().min(log_start);
    let is_obsolete = |erasure: &&Erasure| {
        erasure.before <= first_stored && members.iter().all(|member| member.is_clean_of(erasure))
    };
    // The newest records always stay, so that users can ask whether the last copy is gone.
    let older = &rules.erasures[..rules.erasures.len().saturating_sub(limits.recent)];
    // An entry inherits the newest records, so only the oldest ones can go.
    let count = older.iter().take_while(is_obsolete).count();
    rules.erasures.drain(..count);
}

/// Adds the record, which replaces an older one with the same selector. The rules then have at most `room`
/// records, or no more than before. The caller must drop the obsolete records first. After an error, `rules` are unchanged.
pub(super) fn add(
    rules: &mut ArchiveRules,
    erasure: Erasure,
    room: usize,
    members: &[Member<'_>],
    limits: &ErasureLimits,
) -> Result<(), Obstacle> {
    assert!(erasure.since > rules.index, "the record belongs to the next rules");
    let count = rules.erasures.len();
    let highest = rules.newest_erasure().map_or(Offset::ZERO, |newest| newest.before);
    match rules.erasures.iter().position(|older| older.selector == erasure.selector) {
        Some(place) => {
            let older = rules.erasures.remove(place);
            assert!(older.before <= erasure.before, "the new record erases all that the older one does");
        }
        None if count < limits.records_max => {}
        None => match forget_oldest(rules, members, limits) {
            // A second record goes too, so that a long list shrinks again.
            Ok(()) if count > limits.records_max => drop(forget_oldest(rules, members, limits)),
            Err(obstacle) if count >= room => return Err(obstacle),
            Ok(()) | Err(_) => {}
        },
    }
    rules.erasures.push(erasure);
    rules.older_before = if highest > erasure.before { highest } else { Offset::ZERO };
    assert!(
        rules.erasures.len() <= room.max(count).max(limits.records_max),
        "the rules stay within their limit"
    );
    Ok(())
}

fn forget_oldest(
    rules: &mut ArchiveRules,
    members: &[Member<'_>],
    limits: &ErasureLimits,
) -> Result<(), Obstacle> {
    let history = rules.history.as_mut().expect("a leader changes only rules with a history");
    let oldest = rules.erasures[0];
    // In a restart, a member can forget that it is clean of its last `lag` erasures. So it must be that far ahead of the oldest record, or
    // it would then refuse its own files.
    let needed_index = rules.erasures[limits.lag].since;
    // `lag` is a limit only under rules with a history. So before the first record goes, each member must use the newest rules.
    let needed_rules = if history.forgotten == LogIndex::ZERO { rules.index } else { LogIndex::ZERO };
    for Member { node, report } in members.iter().copied() {
        let report = report.ok_or(Obstacle::Silent(node))?;
        if report.first_stored < oldest.before {
            return Err(Obstacle::InLog(node));
        }
        if report.clean_index < needed_index || report.rules_index < needed_rules {
            return Err(Obstacle::InArchive(node));
        }
    }
    assert!(members.iter().all(|member| member.is_clean_of(&oldest)), "no member is forgotten");
    history.forgotten = history.forgotten.max(oldest.since);
    rules.erasures.remove(0);
    Ok(())
}

#[cfg(test)]
mod tests {
    use tercet_core::entry::{FOREVER_NS, History, KeepRule, Keeping};

    use super::{
        ArchiveReport, ArchiveRules, Erasure, ErasureLimits, LogIndex, Member, NodeId, Obstacle, Offset, add,
        drop_obsolete,
    };

    const LIMITS: ErasureLimits = ErasureLimits { records_max: 5, deletions_max: 0, recent: 2, lag: 2 };

    /// The record with this index erases the events before ten times that offset.
    fn erasure(index: u64) -> Erasure {
        let selector = u128::from(index).to_le_bytes();
        Erasure { topic_crc: 0, selector, before: Offset(10 * index), since: LogIndex(index) }
    }

    fn full_rules() -> ArchiveRules {
        let erasures = (1..=5).map(erasure).collect();
        ArchiveRules {
            index: LogIndex(5),
            erasures,
            history: Some(History::default()),
            ..ArchiveRules::default()
        }
    }

    fn report(first_stored: u64, clean_index: u64) -> ArchiveReport {
        ArchiveReport {
            rules_index: LogIndex(5),
            first_stored: Offset(first_stored),
            clean_index: LogIndex(clean_index),
            ..ArchiveReport::default()
        }
    }

    fn members<'a>(first: &'a ArchiveReport, second: Option<&'a ArchiveReport>) -> [Member<'a>; 2] {
        [Member { node: NodeId(1), report: Some(first) }, Member { node: NodeId(2), report: second }]
    }

    fn indexes(rules: &ArchiveRules) -> Vec<u64> {
        rules.erasures.iter().map(|erasure| erasure.since.0).collect()
    }

    #[test]
    fn record_stays_until_all_members_are_clean() {
        let clean = report(99, 5);
        for (second, remaining) in [
            (None, vec![1, 2, 3, 4, 5]),
            (Some(report(19, 5)), vec![2, 3, 4, 5]),
            (Some(report(99, 2)), vec![3, 4, 5]),
            (Some(report(99, 5)), vec![4, 5]),
        ] {
            let mut rules = full_rules();
            drop_obsolete(&mut rules, Offset(99), &members(&clean, second.as_ref()), &LIMITS);
            assert_eq!(indexes(&rules), remaining);
            assert_eq!(rules.history, Some(History::default()));
        }
    }

    #[test]
    fn record_stays_while_earlier_events_are_kept() {
        let clean = report(99, 5);
        let keeping = Keeping { age_ns: FOREVER_NS, first_offset: Offset(19), since: LogIndex(1) };
        let rule = KeepRule { pattern: "t".to_owned(), keeping, raised: LogIndex::ZERO };
        let mut rules = ArchiveRules { rules: vec![rule], ..full_rules() };
        drop_obsolete(&mut rules, Offset(99), &members(&clean, Some(&clean)), &LIMITS);
        assert_eq!(indexes(&rules), [2, 3, 4, 5]);
    }

    #[test]
    fn oldest_record_goes_at_the_limit() {
        let clean = report(10, 3);
        let mut rules = full_rules();
        add(&mut rules, erasure(6), 5, &members(&clean, Some(&clean)), &LIMITS).unwrap();
        assert_eq!(indexes(&rules), [2, 3, 4, 5, 6]);
        assert_eq!(rules.history.unwrap().forgotten, LogIndex(1));
    }

    #[test]
    fn list_grows_while_no_record_can_go_and_then_shrinks() {
        let mut rules = full_rules();
        let mut add = |index, room, report: ArchiveReport| {
            add(&mut rules, erasure(index), room, &members(&report, Some(&report)), &LIMITS)
                .map(|()| indexes(&rules))
        };
        assert_eq!(add(6, 6, report(1, 5)), Ok(vec![1, 2, 3, 4, 5, 6]));
        assert_eq!(add(7, 6, report(1, 5)), Err(Obstacle::InLog(NodeId(1))));
        assert_eq!(add(7, 7, report(1, 5)), Ok(vec![1, 2, 3, 4, 5, 6, 7]));
        assert_eq!(add(8, 6, report(99, 7)), Ok(vec![3, 4, 5, 6, 7, 8]));
    }

    #[test]
    fn early_end_hides_no_older_erasure() {
        let mut rules = ArchiveRules { erasures: vec![erasure(5)], ..full_rules() };
        for (index, before, highest) in [(6, 7, 50), (7, 9, 50), (8, 80, 80)] {
            add(&mut rules, Erasure { before: Offset(before), ..erasure(index) }, 5, &[], &LIMITS).unwrap();
            assert_eq!(rules.newest_erasure().unwrap().before, Offset(highest));
        }
    }

    #[test]
    fn repeated_erasure_needs_no_room() {
        let mut rules = full_rules();
        let again = Erasure { selector: erasure(2).selector, ..erasure(6) };
        add(&mut rules, again, 5, &members(&report(0, 0), None), &LIMITS).unwrap();
        assert_eq!(indexes(&rules), [1, 3, 4, 5, 6]);
    }

    #[test]
    fn refusal_names_the_node() {
        let clean = report(99, 5);
        let node = NodeId(2);
        for (second, obstacle) in [
            (None, Obstacle::Silent(node)),
            (Some(report(9, 5)), Obstacle::InLog(node)),
            (Some(report(99, 2)), Obstacle::InArchive(node)),
            (Some(ArchiveReport { rules_index: LogIndex(4), ..report(99, 4) }), Obstacle::InArchive(node)),
        ] {
            let mut rules = full_rules();
            assert_eq!(
                add(&mut rules, erasure(6), 5, &members(&clean, second.as_ref()), &LIMITS),
                Err(obstacle)
            );
            assert_eq!(rules, full_rules());
            assert!(obstacle.explain(5).contains("node 2"));
        }
    }
}
