use tercet_core::base::ids::{LogIndex, NodeId, Offset, Term};
use tercet_core::entry::{Entry, SealContext, encode_noop};

use super::plan::{IndexRange, Inquiry, Missing, Verdict};
use crate::protocol::peer::CopyState;

const OTHERS: [NodeId; 2] = [NodeId(2), NodeId(3)];

/// Entries from index `first` on that continue `chain`. Another `salt` gives another log.
fn log_from(first: u64, count: u64, mut chain: u64, salt: u64) -> Vec<Entry> {
    let next = |index| {
        let entry = encode_noop(&SealContext {
            term: Term(1),
            index: LogIndex(index),
            prev_chain: chain,
            base_offset: Offset(1),
            log_time_ns: salt,
            timestamp_unix_ns: 0,
        });
        chain = entry.chain();
        entry
    };
    (first..first + count).map(next).collect()
}

/// A log whose entries 5 to 8 are lost.
fn lost() -> (Vec<Entry>, Missing) {
    let log = log_from(5, 4, 77, 0);
    let missing =
        Missing { first: LogIndex(5), last: LogIndex(8), chain_before: 77, chain_last: log[3].chain() };
    (log, missing)
}

fn inquiry(missing: Missing) -> Inquiry {
    Inquiry::new(missing, &OTHERS, 2)
}

fn answer(inquiry: &mut Inquiry, peer: u16, first: u64, last: u64, state: CopyState) {
    let taken = inquiry.add_answer(
        NodeId(peer),
        IndexRange { first: LogIndex(first), last: LogIndex(last) },
        state,
        Vec::new(),
    );
    assert_eq!(taken, state != CopyState::Unsure);
}

fn send_entries(inquiry: &mut Inquiry, peer: u16, entries: &[Entry]) {
    let first = entries[0].index();
    let last = entries[entries.len() - 1].index();
    assert!(inquiry.add_answer(NodeId(peer), IndexRange { first, last }, CopyState::Held, entries.to_vec()));
}

#[test]
fn one_intact_peer_is_enough() {
    let (log, missing) = lost();
    let mut inquiry = inquiry(missing);
    assert_eq!(inquiry.question(NodeId(2)), Some(IndexRange { first: LogIndex(5), last: LogIndex(8) }));
    send_entries(&mut inquiry, 2, &log[..3]);
    assert_eq!(inquiry.verdict(false), Verdict::Wait);
    assert_eq!(inquiry.question(NodeId(2)), Some(IndexRange { first: LogIndex(8), last: LogIndex(8) }));
    send_entries(&mut inquiry, 2, &log[3..]);
    assert_eq!(inquiry.question(NodeId(2)), None);
    assert_eq!(inquiry.verdict(true), Verdict::Solved(log), "one complete answer is enough");
}

#[test]
fn damaged_peers_complete_each_other() {
    let (log, missing) = lost();
    let mut inquiry = inquiry(missing);
    answer(&mut inquiry, 2, 5, 6, CopyState::Damaged);
    send_entries(&mut inquiry, 2, &log[2..]);
    send_entries(&mut inquiry, 3, &log[..2]);
    answer(&mut inquiry, 3, 7, 8, CopyState::Damaged);
    assert_eq!(inquiry.verdict(false), Verdict::Solved(log));
}

#[test]
fn copies_of_another_log_are_ignored() {
    let (log, missing) = lost();
    let mut inquiry = inquiry(missing);
    send_entries(&mut inquiry, 2, &log_from(5, 4, 77, 1));
    assert_eq!(inquiry.verdict(false), Verdict::Wait, "node 3 may have the right ones");
    send_entries(&mut inquiry, 3, &log);
    assert_eq!(inquiry.verdict(false), Verdict::Solved(log));
}

#[test]
fn pitfall_63_entry_damaged_everywhere_is_reported() {
    let (log, missing) = lost();
    let mut inquiry = inquiry(missing);
    send_entries(&mut inquiry, 2, &log[..2]);
    answer(&mut inquiry, 2, 7, 8, CopyState::Damaged);
    answer(&mut inquiry, 3, 5, 7, CopyState::Damaged);
    assert_eq!(inquiry.verdict(false), Verdict::Wait);
    send_entries(&mut inquiry, 3, &log[3..]);
    assert_eq!(inquiry.verdict(true), Verdict::Wait, "the run can still be widened");
    assert_eq!(inquiry.verdict(false), Verdict::Unrecoverable(LogIndex(7)));
}

#[test]
fn possibly_committed_entry_is_never_cut() {
    let (_, missing) = lost();
    let mut inquiry = inquiry(missing);
    answer(&mut inquiry, 2, 5, 8, CopyState::Absent);
    answer(&mut inquiry, 3, 5, 8, CopyState::Unsure);
    assert_eq!(inquiry.verdict(false), Verdict::Wait);
    assert_eq!(
        inquiry.question(NodeId(3)),
        Some(IndexRange { first: LogIndex(5), last: LogIndex(8) }),
        "an unsure node must be asked again"
    );
    answer(&mut inquiry, 3, 5, 8, CopyState::Damaged);
    assert_eq!(inquiry.verdict(false), Verdict::Unrecoverable(LogIndex(5)));
}

#[test]
fn uncommitted_entries_are_cut() {
    let (log, missing) = lost();
    let mut nobody = inquiry(missing);
    answer(&mut nobody, 2, 5, 8, CopyState::Absent);
    answer(&mut nobody, 3, 5, 8, CopyState::Absent);
    assert_eq!(nobody.verdict(false), Verdict::Cut(Vec::new()));

    let mut some = inquiry(missing);
    send_entries(&mut some, 2, &log[..2]);
    answer(&mut some, 2, 7, 8, CopyState::Absent);
    answer(&mut some, 3, 5, 8, CopyState::Absent);
    assert_eq!(some.verdict(false), Verdict::Cut(log[..2].to_vec()));

    let other = log_from(5, 4, 77, 1);
    let mut overtaken = inquiry(missing);
    send_entries(&mut overtaken, 2, &other);
    send_entries(&mut overtaken, 3, &other);
    assert_eq!(overtaken.verdict(false), Verdict::Cut(other), "a later leader has replaced the entries");
}

#[test]
fn contradicting_copies_cause_a_retry() {
    let (log, missing) = lost();
    let mut inquiry = inquiry(missing);
    send_entries(&mut inquiry, 2, &log_from(5, 4, 77, 1));
    send_entries(&mut inquiry, 3, &log[..2]);
    answer(&mut inquiry, 3, 7, 8, CopyState::Absent);
    assert_eq!(inquiry.verdict(false), Verdict::Retry);
}

#[test]
fn uncertain_copies_cause_a_retry() {
    let (_, missing) = lost();
    let mut inquiry = inquiry(missing);
    // Node 2 held the lost entry too. Node 3's entry may be the same or another one.
    send_entries(&mut inquiry, 3, &log_from(5, 1, 77, 1));
    answer(&mut inquiry, 3, 6, 8, CopyState::Absent);
    answer(&mut inquiry, 2, 5, 5, CopyState::Damaged);
    answer(&mut inquiry, 2, 6, 8, CopyState::Absent);
    assert_eq!(inquiry.verdict(false), Verdict::Retry);
}

#[test]
fn five_nodes_keep_possibly_committed_entries() {
    let (_, missing) = lost();
    let others = [NodeId(2), NodeId(3), NodeId(4), NodeId(5)];
    for damaged in 0..=4 {
        let mut inquiry = Inquiry::new(missing, &others, 3);
        for (place, peer) in others.iter().enumerate() {
            let state = if place < damaged { CopyState::Damaged } else { CopyState::Absent };
            answer(&mut inquiry, peer.0, 5, 8, state);
        }
        let expected =
            if damaged < 2 { Verdict::Cut(Vec::new()) } else { Verdict::Unrecoverable(LogIndex(5)) };
        assert_eq!(inquiry.verdict(false), expected, "{damaged} damaged copies elsewhere");
    }
}

#[test]
fn answers_to_other_questions_are_ignored() {
    let (log, missing) = lost();
    let mut inquiry = inquiry(missing);
    for (first, last) in [(4, 8), (6, 8), (5, 9)] {
        let range = IndexRange { first: LogIndex(first), last: LogIndex(last) };
        assert!(!inquiry.add_answer(NodeId(2), range, CopyState::Damaged, Vec::new()));
    }
    assert!(
        !inquiry.add_answer(
            NodeId(9),
            IndexRange { first: LogIndex(5), last: LogIndex(8) },
            CopyState::Held,
            log
        ),
        "an unknown node"
    );
    assert_eq!(inquiry.question(NodeId(2)), Some(IndexRange { first: LogIndex(5), last: LogIndex(8) }));
}

#[test]
fn entry_trimmed_elsewhere_is_not_cut() {
    let (log, missing) = lost();
    let mut inquiry = inquiry(missing);
    answer(&mut inquiry, 2, 5, 6, CopyState::Trimmed);
    assert_eq!(
        inquiry.question(NodeId(2)),
        Some(IndexRange { first: LogIndex(7), last: LogIndex(8) }),
        "the rest is still there"
    );
    send_entries(&mut inquiry, 2, &log[2..]);
    assert_eq!(inquiry.verdict(false), Verdict::Wait, "node 3 may have the beginning");
    answer(&mut inquiry, 3, 5, 8, CopyState::Absent);
    assert_eq!(inquiry.verdict(true), Verdict::Wait, "a wider run may show another log");
    assert_eq!(inquiry.verdict(false), Verdict::Trimmed);
    // An intact copy still counts.
    let mut inquiry = super::plan::Inquiry::new(missing, &OTHERS, 2);
    answer(&mut inquiry, 2, 5, 8, CopyState::Trimmed);
    send_entries(&mut inquiry, 3, &log);
    assert_eq!(inquiry.verdict(false), Verdict::Solved(log));
}

/// Found by the simulator: two nodes in repair waited for each other for ever, for an entry that all others had trimmed.
#[test]
fn unsure_peer_does_not_block_repair() {
    let (_, missing) = lost();
    let mut trimmed = inquiry(missing);
    answer(&mut trimmed, 2, 5, 8, CopyState::Trimmed);
    let mut questions = 0;
    while trimmed.verdict(true) == Verdict::Wait {
        answer(&mut trimmed, 3, 5, 8, CopyState::Unsure);
        questions += 1;
        assert!(questions < 1_000);
    }
    assert_eq!(trimmed.verdict(true), Verdict::Trimmed);
    assert!(questions > 10, "the node may know the answer a moment later");
    // If no node has trimmed the entry, it may be uncommitted. Then this node must wait for the answer.
    let mut damaged = inquiry(missing);
    answer(&mut damaged, 2, 5, 8, CopyState::Absent);
    (0..1_000).for_each(|_| answer(&mut damaged, 3, 5, 8, CopyState::Unsure));
    assert_eq!(damaged.verdict(false), Verdict::Wait);
}
