//! Nodes in repair and nodes with an unconfirmed tail (rule 11): how they answer each other.

use tercet::agent::Agent;
use tercet::agent::batcher::BatcherLimits;
use tercet::agent::repair::{RepairAgent, RepairSettings};
use tercet::agent::rings::commands::{LinkState, PeerMessage, PeerMessageBody, SenderCommand};
use tercet::agent::rings::control::Control;
use tercet::agent::rings::ring::WakeHandle;
use tercet::agent::rings::{NodeRings, ReceiverRings, SenderRings, make_rings};
use tercet::base::ids::{EntryId, Incarnation, LogIndex, NodeId, Term};
use tercet::entry::{Durability, Entry};
use tercet::log::layout::{ENTRIES_POSITION, HARD_STATE_NAME};
use tercet::log::{LogRepair, LogStore, Pin, StoredHardState};
use tercet::metrics::Counters;
use tercet::protocol::peer::{CopyState, RepairMessage};
use tercet::raft::{Message, unknown_tail};
use tercet_lab::sim::disk::{SimDisk, SimFile};

use super::batcher::with_unconfirmed_tail;
use super::bench::{Bench, START, batch_after, data_dir, first_entry, formatted, identity, options};

const PEER: NodeId = NodeId(2);
const PINNED: Incarnation = Incarnation(22);

/// A disk with entries of term 3, the first of which is damaged, and these entries.
fn damaged() -> (SimDisk, Vec<Entry>) {
    let disk = formatted(9);
    let mut store = LogStore::open(disk.clone(), data_dir(), options(), &mut |_, _| ()).unwrap().0;
    store.write_hard_state(&StoredHardState { term: Term(3), ..StoredHardState::default() }).unwrap();
    let mut log = vec![first_entry()];
    for sequence in 1..=4 {
        let entry = batch_after(log.last().unwrap(), 3, sequence, 100);
        store.append(entry.clone()).unwrap();
        log.push(entry);
    }
    store.flush().unwrap();
    store.close().unwrap();
    drop(store);
    let segment = data_dir().join("group-0").join(tercet::log::layout::segment_name(1));
    disk.flip_bit(&segment, ENTRIES_POSITION + first_entry().len_bytes() as u64 + 90, 1);
    (disk, log.split_off(1))
}

struct Harness {
    disk: SimDisk,
    /// The log from the damaged entry on.
    lost: Vec<Entry>,
    repair: RepairAgent<SimDisk>,
    senders: Vec<SenderRings<()>>,
    receivers: Vec<ReceiverRings<()>>,
}

impl Harness {
    fn new() -> Self {
        let (disk, lost) = damaged();
        let log = LogRepair::open(disk.clone(), data_dir(), options()).unwrap();
        assert_eq!(log.runs().len(), 1);
        let counters = Counters::new();
        let control = Control::new();
        let rings: NodeRings<(), SimFile> = make_rings(&[PEER], |_| WakeHandle::none(), &counters);
        let NodeRings { batcher: ends, senders, receivers, .. } = rings;
        let settings = RepairSettings {
            node_id: NodeId(1),
            quorum: 2,
            pins: [(PEER, Pin { incarnation: PINNED, start: START })].into(),
            term: Term(3),
            durability: Durability::Disk,
            version: "test",
        };
        let repair = RepairAgent::new(settings, log, ends, control, &counters);
        Self { disk, lost, repair, senders, receivers }
    }

    /// The answers to a tail query of this incarnation in `term`, about an entry of `claimed_term`.
    fn ask(&mut self, incarnation: Incarnation, term: u64, claimed_term: u64) -> Vec<Message> {
        let tail = EntryId::new(Term(claimed_term), LogIndex(9));
        let message = Message::TailQuery { term: Term(term), tail };
        let body = PeerMessageBody::Raft { message, prev_chain: 0, entries: Vec::new() };
        assert!(self.receivers[0].to_batcher.push(PeerMessage { incarnation, body }).is_ok());
        self.repair.do_work(1_000_000, &[]);
        let mut answers = Vec::new();
        while let Some(command) = self.senders[0].from_batcher.pop() {
            if let SenderCommand::Message(message) = command {
                answers.push(message);
            }
        }
        answers
    }

    /// Runs a turn at this time. Returns the questions about damaged entries.
    fn questions(&mut self, now_ns: u64) -> Vec<(u64, LogIndex, LogIndex)> {
        self.repair.do_work(now_ns, &[]);
        let ring = &mut self.senders[0].from_batcher;
        let asked = std::iter::from_fn(|| ring.pop()).filter_map(|command| match command {
            SenderCommand::Repair { message: RepairMessage::Fetch { question, first, last }, .. } => {
                Some((question, first, last))
            }
            _ => None,
        });
        asked.collect()
    }

    fn says_absent(&mut self, question: u64, (first, last): (LogIndex, LogIndex)) {
        self.says(RepairMessage::Fetched { question, first, last, state: CopyState::Absent }, Vec::new());
    }

    fn says(&mut self, message: RepairMessage, entries: Vec<Entry>) {
        let body = PeerMessageBody::Repair { message, entries };
        assert!(self.receivers[0].to_batcher.push(PeerMessage { incarnation: PINNED, body }).is_ok());
    }

    fn connect(&mut self) {
        let identity = identity(PINNED, 1);
        assert!(self.senders[0].to_batcher.push(LinkState { connected: Some(identity) }).is_ok());
    }

    fn stored_term(&self) -> Term {
        // The hard state after a crash now.
        let copy = self.disk.snapshot(1);
        copy.restart();
        let bytes = copy.bytes(&data_dir().join(HARD_STATE_NAME));
        let slots = [0, 4096].map(|at| StoredHardState::decode(&bytes[at..at + 512]));
        let terms = slots.into_iter().filter_map(|slot| match slot {
            tercet::log::hard_state::SlotFound::Good(_, state) => Some(state.term),
            _ => None,
        });
        terms.max().unwrap()
    }
}

#[test]
fn node_in_repair_answers_later_tail_queries() {
    let mut harness = Harness::new();
    let answer = Message::TailReply { term: Term(6), tail: unknown_tail(Term(3)), last: EntryId::default() };
    assert!(answer.is_well_formed());
    assert_eq!(harness.ask(PINNED, 6, 5), vec![answer.clone()]);
    assert_eq!(harness.stored_term(), Term(6), "the new term must be durable");
    assert_eq!(harness.ask(PINNED, 6, 5), vec![answer], "a repeated question gets the same answer");
}

#[test]
fn possibly_lost_entries_are_not_denied() {
    let mut harness = Harness::new();
    assert_eq!(harness.ask(PINNED, 6, 3), Vec::new(), "the lost entries are of term 3");
    assert_eq!(harness.stored_term(), Term(3));
    assert_eq!(harness.ask(Incarnation(99), 6, 5), Vec::new(), "another incarnation gets no answer");
}

#[test]
fn only_entries_after_unconfirmed_tail_are_denied() {
    let (disk, tail) = with_unconfirmed_tail();
    let mut bench = Bench::new(&disk, BatcherLimits::default());
    assert_eq!((bench.batcher.raft().unconfirmed_tail(), tail.index), (Some(tail), LogIndex(5)));
    bench.connect(2);
    assert_eq!(bench.receive_fetch(2, 5, 8), Some(CopyState::Unsure), "it may have acknowledged entry 5");
    assert_eq!(bench.receive_fetch(2, 6, 8), Some(CopyState::Absent), "it has acknowledged no later entry");
    assert_eq!(bench.receive_fetch(2, 4, 8), None, "the entry must be read from the log");
}

/// Node 3 answers that it has no copy, then receives the entry. The leader that sent it is killed before writing it,
/// and then answers the same. Both answers together would remove an acknowledged entry.
#[test]
fn pitfall_63_cut_needs_two_rounds_of_answers() {
    let mut harness = Harness::new();
    harness.connect();
    let [(question, first, last)] = harness.questions(1_000_000)[..] else { panic!("one question") };
    assert_eq!((first, last), (LogIndex(2), LogIndex(2)));
    harness.says_absent(question, (first, last));
    // The next entries may belong to another log, so the run is widened.
    let mut asked: Vec<_> = (1..3).flat_map(|turn| harness.questions(turn * 300_000_000)).collect();
    let (first_question, _, last) = asked.pop().unwrap();
    assert_eq!(last, LogIndex(5));
    harness.says_absent(first_question, (first, last));
    asked = (3..5).flat_map(|turn| harness.questions(turn * 300_000_000)).collect();
    // An answer to the first question, which was sent twice.
    harness.says_absent(first_question, (first, last));
    asked.extend((5..7).flat_map(|turn| harness.questions(turn * 300_000_000)).collect::<Vec<_>>());
    assert!(harness.repair.requested_index().is_some(), "the log must not be truncated yet");
    let (second_question, ..) = asked[0];
    assert!(asked.iter().all(|again| *again == (second_question, first, last)), "{asked:?}");
    assert_ne!(second_question, first_question);
    let lost = harness.lost.clone();
    let message = RepairMessage::Fetched { question: second_question, first, last, state: CopyState::Held };
    harness.says(message, lost);
    (7..9).for_each(|turn| drop(harness.questions(turn * 300_000_000)));
    assert_eq!(harness.repair.requested_index(), None, "the log must be repaired");
    let repair = harness.repair;
    let disk = harness.disk;
    drop(repair);
    let (_, recovered) = LogStore::open(disk, data_dir(), options(), &mut |_, _| ()).unwrap();
    assert_eq!(recovered.last.index, LogIndex(5));

    let mut harness = Harness::new();
    harness.connect();
    for turn in 1..9 {
        for (question, first, last) in harness.questions(turn * 300_000_000) {
            harness.says_absent(question, (first, last));
        }
    }
    assert_eq!(harness.repair.requested_index(), None, "the second round must truncate the log");
}
