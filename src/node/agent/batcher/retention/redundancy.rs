//! Computes from the members' reports how many copies of archived events exist.
//!
//! An archive can have gaps, for example after damage, so one end offset for each node would not be enough. Each report lists its gaps.
//! From them follows how far the log may be trimmed, which events are lost, and whether a member may be removed.

use tercet_core::base::ids::Offset;
use tercet_core::entry::{NEVER, Span};
use tercet_core::protocol::archive::ArchiveReport;

/// The parts of a span that fewer than `count` of these archives have.
fn find_under_replicated(span: Span, reports: &[&ArchiveReport], count: usize) -> Vec<Span> {
    // The number of copies changes only where a gap begins or ends. So one offset decides for each part between these ends.
    let gaps = reports.iter().flat_map(|report| &report.gaps);
    let mut ends: Vec<_> =
        gaps.flat_map(|gap| [gap.first, gap.next]).filter(|end| span.contains(*end)).collect();
    ends.extend([span.first, span.next]);
    ends.sort_unstable();
    ends.dedup();
    let is_common =
        |part: &Span| reports.iter().filter(|it| it.find_gap(part.first) > part.first).count() >= count;
    span.without(ends.windows(2).map(|ends| Span::new(ends[0], ends[1])).filter(is_common))
}

/// The log may begin at this offset: the leader and a majority of the voters have archived the kept events from `first` up to there.
pub(super) fn compute_trim_bound(
    first: Offset,
    own: &ArchiveReport,
    voters: &[&ArchiveReport],
    quorum: usize,
) -> Offset {
    let rare = find_under_replicated(Span::new(first, NEVER), voters, quorum);
    let bound = rare.first().map_or(NEVER, |rare| rare.first).min(own.find_gap(own.log_start));
    let has_first = |report: &&&ArchiveReport| report.find_gap(first) > first;
    assert!(
        bound <= first || voters.iter().filter(has_first).count() >= quorum,
        "a majority has what is trimmed"
    );
    bound
}

/// The parts of a span that are proven to be in none of these archives, and in none of their logs.
pub(super) fn find_lost(span: Span, reports: &[&ArchiveReport]) -> Vec<Span> {
    // A member can still archive what its log has.
    let ends = reports.iter().flat_map(|report| [report.first_stored, report.exact_gaps_end()]);
    let known = Span::new(span.first, ends.fold(span.next, Offset::min));
    if known.is_empty() {
        return Vec::new();
    }
    let lost = find_under_replicated(known, reports, 1);
    for report in reports {
        let is_lacking = |span: &Span| span.without(report.gaps.iter().copied()).is_empty();
        assert!(lost.iter().all(is_lacking), "no member has an event that is given up");
    }
    lost
}

/// The first part of a span that a leaving member may have, and that no majority of the remaining voters has.
pub(super) fn find_needed_copy(
    span: Span,
    leaving: Option<&ArchiveReport>,
    remaining: &[&ArchiveReport],
    quorum: usize,
) -> Option<Span> {
    let lacking = leaving.map_or(&[][..], |report| &report.gaps);
    find_under_replicated(span, remaining, quorum)
        .into_iter()
        .find_map(|rare| rare.without(lacking.iter().copied()).first().copied())
}

#[cfg(test)]
mod tests {
    use tercet_core::protocol::archive::GAPS_MAX;

    use super::{ArchiveReport, NEVER, Offset, Span, compute_trim_bound, find_lost, find_needed_copy};

    /// The last number is where its archive ends.
    fn report(ends: &[u64]) -> ArchiveReport {
        let ends: Vec<_> = ends.iter().copied().map(Offset).chain([NEVER]).collect();
        let gaps = ends.chunks(2).map(|gap| Span::new(gap[0], gap[1])).collect();
        ArchiveReport { log_start: Offset(10), gaps, ..ArchiveReport::default() }
    }

    #[test]
    fn pitfall_77_trim_waits_for_a_majority_and_the_leader() {
        let own = report(&[2, 5, 50]);
        let behind = report(&[20]);
        let late = report(&[1, 15, 90]);
        let bound = |own, voters: &[_]| compute_trim_bound(Offset(10), own, voters, 2).0;
        assert_eq!(
            [bound(&own, &[&own]), bound(&own, &[&own, &late]), bound(&own, &[&own, &behind])],
            [10, 10, 20]
        );
        assert_eq!([bound(&own, &[&own, &behind, &late]), bound(&behind, &[&own, &behind, &late])], [50, 20]);
    }

    #[test]
    fn only_proven_gaps_are_lost() {
        let span = |first, next| Span::new(Offset(first), Offset(next));
        let with_log = |ends: &[u64]| ArchiveReport { first_stored: Offset(900), ..report(ends) };
        let lost = |reports: &[&ArchiveReport]| find_lost(span(1, 1000), reports);
        assert_eq!(lost(&[&with_log(&[3, 9, 800]), &with_log(&[5, 20, 850])]), [span(5, 9), span(850, 900)]);
        let ends = Vec::from_iter((1..2 * GAPS_MAX as u64).map(|number| 10 * number));
        let full = with_log(&ends);
        assert_eq!(lost(&[&full]), full.gaps[..GAPS_MAX - 1], "the last gap of a full report joins others");
    }

    #[test]
    fn member_stays_while_its_copy_is_needed() {
        let whole = report(&[50]);
        let new = report(&[1, 8, 50]);
        let damaged = report(&[3, 4, 50]);
        let span = |first, next| Span::new(Offset(first), Offset(next));
        let needed = |leaving, remaining: &[_]| find_needed_copy(span(1, 10), leaving, remaining, 2);
        assert_eq!(needed(Some(&whole), &[&whole, &whole, &new]), None);
        assert_eq!(needed(None, &[&whole, &damaged, &new]), Some(span(3, 4)));
        assert_eq!(needed(Some(&new), &[&whole, &damaged]), None);
        assert_eq!(needed(Some(&new), &[&whole]), Some(span(8, 10)));
    }
}
