//! Data directories that were rolled back to an older copy: the starts that nodes and peers store, and entries that
//! differ only in their chain values.

use tercet::agent::Agent;
use tercet::agent::batcher::BatcherLimits;
use tercet::agent::boot::boot_with;
use tercet::agent::rings::commands::{
    ConductorNotice, ConductorRequest, Contact, ContactVerdict, PeerIdentity,
};
use tercet::agent::rings::control::Fatal;
use tercet::base::clock::{Clock, NS_PER_S};
use tercet::base::ids::{LogIndex, StartId, Term};
use tercet::entry::{SealContext, encode_noop};
use tercet::log::{LogStore, StoredHardState};
use tercet::raft::{Message, Role};
use tercet_lab::sim::disk::SimDisk;

use super::bench::{
    Bench, START, context_after, data_dir, first_entry, formatted, id, identity, n, noop_after, options,
    pinned,
};

/// The id of the start when a node boots from this disk.
fn start(disk: &SimDisk, accept_loss: bool) -> StartId {
    let start =
        boot_with(disk.clone(), data_dir(), options(), accept_loss, None).unwrap().start.hard_state.start;
    disk.restart();
    start
}

fn change(disk: &SimDisk, change: impl Fn(&mut StoredHardState)) {
    let (mut store, recovered) = LogStore::open(disk.clone(), data_dir(), options(), &mut |_, _| ()).unwrap();
    let mut state = recovered.hard_state;
    change(&mut state);
    store.write_hard_state(&state).unwrap();
    drop(store);
    disk.restart();
}

#[test]
fn start_count_grows_after_a_peer_accepts() {
    let disk = formatted(1);
    let first = start(&disk, false);
    assert_eq!((first.count, start(&disk, false)), (1, first), "no peer has accepted this start");
    change(&disk, |state| state.start_seen = true);
    let second = start(&disk, false);
    assert_eq!((second.count, start(&disk, false)), (2, second));
    assert_ne!(first.nonce, second.nonce);
    // However often a rolled-back node restarts, its peers know a later start.
    change(&disk, |state| {
        state.start_seen = true;
        state.rolled_back = true;
        state.term = Term(7);
    });
    assert_eq!([start(&disk, false), start(&disk, false)], [second; 2]);
    let accepted = start(&disk, true);
    assert!(accepted.count > 1 << 32, "{accepted:?}");
    let state = boot_with(disk, data_dir(), options(), false, None).unwrap().start.hard_state;
    assert!(
        !state.rolled_back && state.term > Term(1_000_000),
        "the term must be later than any possible vote: {state:?}"
    );
}

#[test]
fn new_start_of_a_peer_is_durable_before_the_peer_counts() {
    let mut bench = Bench::new(&formatted(1), BatcherLimits::default());
    let contact = |count, nonce| {
        let mut identity = identity(pinned(2), 1);
        identity.start = StartId { count, nonce };
        Contact { peer: n(2), identity, has_accepted: true, has_rival: false }
    };
    let post = |bench: &mut Bench, contact| {
        assert!(bench.conductor.to_batcher.push(ConductorRequest::Contact(contact)).is_ok());
        // One duty cycle. The writer has not flushed anything by its end.
        bench.batcher.do_work(bench.clock.now_ns(), &[]);
        bench.conductor.from_batcher.pop()
    };
    let decided = |contact, verdict| Some(ConductorNotice::Decided(contact, verdict));
    let known = contact(START.count, START.nonce);
    let next = contact(5, 50);
    assert_eq!(post(&mut bench, known), decided(known, ContactVerdict::Known));
    assert_eq!(post(&mut bench, next), None, "the start is not durable yet");
    bench.turn();
    assert_eq!(
        bench.conductor.from_batcher.pop(),
        decided(next, ContactVerdict::Known),
        "the pin is durable"
    );
    for old in [known, contact(4, 50), contact(5, 51)] {
        assert_eq!(post(&mut bench, old), decided(old, ContactVerdict::RolledBack));
    }
    assert_eq!(post(&mut bench, next), decided(next, ContactVerdict::Known));
}

/// An operator starts a copy of a running node's directory on another machine.
#[test]
fn pitfall_82_copy_does_not_replace_a_live_node() {
    let mut bench = Bench::new(&formatted(1), BatcherLimits::default());
    let original =
        Contact { peer: n(2), identity: identity(pinned(2), 1), has_accepted: false, has_rival: false };
    let verdict = |bench: &mut Bench, contact| {
        assert!(bench.conductor.to_batcher.push(ConductorRequest::Contact(contact)).is_ok());
        bench.turn();
        match bench.conductor.from_batcher.pop() {
            Some(ConductorNotice::Decided(_, verdict)) => verdict,
            _ => panic!("no verdict"),
        }
    };
    let start = StartId { count: START.count + 1, nonce: 7 };
    let copy = Contact { identity: PeerIdentity { start, ..original.identity }, ..original };
    assert_eq!(verdict(&mut bench, copy), ContactVerdict::Accepted, "the conductor holds its stream back");
    let at_its_address = Contact { has_accepted: true, has_rival: true, ..copy };
    bench.connect(2);
    bench.receive(2, Message::Heartbeat { term: Term(1), commit: LogIndex(1), round: 1 });
    bench.wait(NS_PER_S);
    assert_eq!(verdict(&mut bench, at_its_address), ContactVerdict::Copy);
    assert_eq!(verdict(&mut bench, original), ContactVerdict::Known, "the node itself stays connected");
    bench.wait(2 * NS_PER_S);
    assert_eq!(verdict(&mut bench, at_its_address), ContactVerdict::Known, "the node itself is silent");
    assert_eq!(verdict(&mut bench, original), ContactVerdict::RolledBack, "the first start counts");
}

/// A forgotten vote let two candidates win the same term.
#[test]
fn second_leader_in_a_term_stops_the_node() {
    let mut bench = Bench::fresh();
    let heartbeat = |term| Message::Heartbeat { term: Term(term), commit: LogIndex(1), round: 1 };
    bench.receive(2, heartbeat(3));
    bench.receive(3, heartbeat(2));
    assert_eq!(bench.control.fatal(), None, "a leader of an older term is harmless");
    bench.receive(3, heartbeat(3));
    let Some(Fatal::Divergence(reason)) = bench.control.fatal() else { panic!("the node must stop") };
    assert!(reason.contains("nodes 2 and 3 both lead in term 3"), "{reason}");
}

#[test]
fn rolled_back_node_stays_silent() {
    let disk = formatted(1);
    let mut bench = Bench::new(&disk, BatcherLimits::default());
    assert!(bench.conductor.to_batcher.push(ConductorRequest::RolledBack).is_ok());
    bench.turn();
    let is_silent = |bench: &mut Bench| {
        bench.connect(2);
        bench.wait(2 * NS_PER_S);
        assert_eq!((bench.messages_to(2), bench.batcher.raft().role()), (vec![], Role::Follower));
    };
    is_silent(&mut bench);
    assert!(bench.hard_state.as_ref().is_some_and(|state| state.rolled_back), "the rollback must be durable");
    drop(bench);
    disk.restart();
    change(&disk, |state| state.rolled_back = true);
    is_silent(&mut Bench::new(&disk, BatcherLimits::default()));
}

/// A forgotten vote gave one term two leaders. Both wrote entries with the same index and term, and the follower has
/// committed one of them.
#[test]
fn entries_with_different_chains_stop_the_node() {
    let first = first_entry();
    let context = context_after(Some(&first), 2);
    let own = encode_noop(&context);
    let other = encode_noop(&SealContext { timestamp_unix_ns: 77, ..context });
    assert_eq!((own.id(), own.chain() == other.chain()), (other.id(), false));
    for is_committed in [false, true] {
        for with_entry in [false, true] {
            let mut bench = Bench::fresh();
            bench.receive_entries(
                2,
                2,
                id(0, 1),
                std::slice::from_ref(&own),
                if is_committed { 2 } else { 1 },
            );
            bench.flush();
            let written = bench.written.len();
            let next = noop_after(&other, 2);
            if with_entry {
                bench.receive_entries(2, 2, id(0, 1), &[other.clone(), next], 1);
            } else {
                bench.receive_entries(2, 2, other.id(), &[next], 1);
            }
            let Some(Fatal::Divergence(reason)) = bench.control.fatal() else { panic!("the node must stop") };
            assert!(reason.contains("different entries with index 2 and term 2"), "{reason}");
            assert!(bench.written[written..].is_empty(), "the log must not change");
            assert_eq!(bench.batcher.raft().last_id().index, LogIndex(2));
        }
    }
}
