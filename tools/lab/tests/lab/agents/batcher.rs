//! The batcher between the core, the disk, clients and peers.

use std::assert_matches;

use tercet::agent::Agent;
use tercet::agent::batcher::BatcherLimits;
use tercet::agent::boot::boot_with;
use tercet::agent::rings::commands::{
    BatcherReply, ConductorNotice, ConductorRequest, Contact, ContactVerdict, LogCommand, LogEvent,
    SenderCommand,
};
use tercet::agent::rings::control::Fatal;
use tercet::base::clock::{Clock, NS_PER_MS, NS_PER_S};
use tercet::base::ids::{EntryId, Epoch, Incarnation, LogIndex, Offset, ProducerId, Sequence, Term};
use tercet::entry::{Entry, LogStart, SealContext, encode_noop};
use tercet::log::layout::{ENTRIES_POSITION, segment_name};
use tercet::log::{LogStore, SegmentStart, StoredHardState};
use tercet::protocol::client::{AckKind, ClientMessage, ServerMessage};
use tercet::raft::{Message, Role};
use tercet_lab::sim::disk::SimDisk;

use super::bench::{
    Bench, batch_after, context_after, data_dir, first_entry, formatted, id, identity, n, noop_after,
    open_after, options, request,
};

fn heartbeat(term: u64, commit: u64, round: u64) -> Message {
    Message::Heartbeat { term: Term(term), commit: LogIndex(commit), round }
}

fn acknowledged(replies: &[BatcherReply]) -> Vec<(Sequence, Offset)> {
    let runs = replies.iter().filter_map(|reply| match reply {
        BatcherReply::Ack { run, .. } => Some((run.first_sequence, run.first_offset)),
        _ => None,
    });
    runs.collect()
}

/// Advances the clock while both peers answer all heartbeats, with entries stable up to `stable`. Returns the other
/// messages to them.
fn run_with_replies(bench: &mut Bench, ns: u64, stable: u64) -> Vec<Message> {
    run_with_stable_indexes(bench, ns, [stable; 2])
}

/// Like [`run_with_replies`], with a stable index for each peer.
fn run_with_stable_indexes(bench: &mut Bench, ns: u64, stable: [u64; 2]) -> Vec<Message> {
    let mut told = Vec::new();
    for _ in 0..ns / (10 * NS_PER_MS) {
        bench.wait(10 * NS_PER_MS);
        for (peer, stable) in [2, 3].into_iter().zip(stable) {
            for message in bench.messages_to(peer) {
                let Message::Heartbeat { term, round, .. } = message else {
                    told.push(message);
                    continue;
                };
                let stable = LogIndex(stable);
                bench.receive(peer, Message::HeartbeatReply { term, round, matched: stable, stable });
            }
        }
    }
    told
}

/// A leader with `count` entries of one event each that are not flushed here. Everything before them is stable on all
/// nodes. Returns the term and the index of the first of them.
fn leader_that_waits_for_flushes(count: u64) -> (Bench, u64, u64) {
    let mut bench = Bench::fresh();
    let (term, producer, epoch) = bench.leader_with_producer();
    bench.connect(2);
    bench.connect(3);
    let settled = bench.batcher.raft().last_id().index.0;
    run_with_replies(&mut bench, 100 * NS_PER_MS, settled);
    for sequence in 1..=count {
        bench.publish(producer, epoch, sequence);
        // While an entry is in flight, the next batch waits for a millisecond.
        bench.wait(2 * NS_PER_MS);
    }
    assert_eq!(bench.batcher.raft().last_id().index.0, settled + count);
    (bench, term, settled + 1)
}

fn leader_that_waits_for_its_disk() -> (Bench, u64) {
    let (bench, term, _) = leader_that_waits_for_flushes(1);
    (bench, term)
}

#[test]
fn pitfall_10b_dead_leaders_last_heartbeat_delays_nothing() {
    let mut bench = Bench::fresh();
    bench.connect(2);
    bench.connect(3);
    bench.receive(2, heartbeat(1, 1, 1));
    bench.messages_to(3);
    // Both arrive in the same turn: the leader's last heartbeat and the notice that it is down.
    assert!(bench.post(2, heartbeat(1, 1, 2), Vec::new()));
    assert!(bench.conductor.to_batcher.push(ConductorRequest::PeerDown(n(2))).is_ok());
    bench.turn();
    assert_eq!(bench.batcher.raft().leader(), None);
    bench.wait(20 * NS_PER_MS);
    assert!(bench.messages_to(3).iter().any(|said| matches!(said, Message::PreVote { .. })));
}

#[test]
fn paused_node_listens_before_it_campaigns() {
    let mut bench = Bench::fresh();
    bench.connect(2);
    bench.connect(3);
    bench.receive(2, heartbeat(1, 1, 1));
    let asks =
        |bench: &mut Bench| bench.messages_to(3).iter().any(|said| matches!(said, Message::PreVote { .. }));
    assert!(!asks(&mut bench));
    // The node was paused for a second. The leader's messages of that time have not arrived yet.
    bench.clock.mono_ns.set(bench.clock.now_ns() + NS_PER_S);
    bench.turn();
    bench.wait(100 * NS_PER_MS);
    assert!(!asks(&mut bench), "its own pause says nothing about the leader");
    bench.wait(150 * NS_PER_MS);
    assert!(asks(&mut bench), "the leader is silent");
}

#[test]
fn pitfall_12_leader_with_hanging_disk_transfers_leadership() {
    let (mut bench, term) = leader_that_waits_for_its_disk();
    let last = bench.batcher.raft().last_id().index.0;
    // Twice the limit.
    let told = run_with_replies(&mut bench, NS_PER_S, last);
    assert_eq!(bench.batcher.applied().index, LogIndex(last), "the other nodes commit without this disk");
    assert_ne!(bench.batcher.raft().role(), Role::Leader);
    assert!(told.contains(&Message::TimeoutNow { term: Term(term) }), "{told:?}");
}

/// Otherwise the cluster would stand still for as long as the disk hangs.
#[test]
fn pitfall_12_hanging_disk_that_blocks_commits_ends_leadership() {
    let (mut bench, _) = leader_that_waits_for_its_disk();
    let last = bench.batcher.raft().last_id().index.0;
    // One peer has everything. The other one lacks the last entry.
    run_with_stable_indexes(&mut bench, NS_PER_S, [last, last - 1]);
    assert_eq!(bench.batcher.applied().index, LogIndex(last - 1));
    assert_ne!(bench.batcher.raft().role(), Role::Leader);
}

#[test]
fn pitfall_12_peers_earlier_progress_causes_no_election() {
    let (mut bench, term, first) = leader_that_waits_for_flushes(2);
    // Peer 2 has flushed the first event and hangs with the second.
    assert_eq!(run_with_stable_indexes(&mut bench, 3 * NS_PER_S, [first, first - 1]), []);
    let raft = bench.batcher.raft();
    assert_eq!((raft.role(), raft.term()), (Role::Leader, Term(term)));
    // Peer 2's disk works again.
    run_with_stable_indexes(&mut bench, NS_PER_S, [first + 1, first - 1]);
    assert_ne!(bench.batcher.raft().role(), Role::Leader);
}

#[test]
fn slow_disk_does_not_end_leadership() {
    let (mut bench, term) = leader_that_waits_for_its_disk();
    let last = bench.batcher.raft().last_id().index.0;
    // A new segment on a slow disk: one sync after the other, and no progress to report before the last.
    for _ in 0..12 {
        assert_eq!(run_with_replies(&mut bench, 200 * NS_PER_MS, last), []);
        bench.disk_progress.record_step();
    }
    assert_eq!(bench.batcher.applied().index, LogIndex(last), "the other nodes continue to commit");
    bench.flush();
    let raft = bench.batcher.raft();
    assert_eq!((raft.role(), raft.term()), (Role::Leader, Term(term)));
}

#[test]
fn pitfall_12_disks_hanging_together_cause_no_election() {
    let (mut bench, term) = leader_that_waits_for_its_disk();
    let last = bench.batcher.raft().last_id().index.0;
    assert_eq!(run_with_replies(&mut bench, 3 * NS_PER_S, last - 1), [], "no disk makes progress");
    assert_eq!(bench.batcher.raft().role(), Role::Leader);
    // The peers' disks work again a little earlier.
    assert_eq!(run_with_replies(&mut bench, 100 * NS_PER_MS, last), []);
    assert_eq!(bench.batcher.applied().index, LogIndex(last));
    bench.flush();
    assert_eq!(run_with_replies(&mut bench, NS_PER_S, last), []);
    let raft = bench.batcher.raft();
    assert_eq!((raft.role(), raft.term()), (Role::Leader, Term(term)));
}

#[test]
fn pitfall_26_acknowledgement_waits_for_the_commit() {
    let mut bench = Bench::fresh();
    let (term, producer, epoch) = bench.leader_with_producer();
    bench.publish(producer, epoch, 1);
    assert!(bench.replies().is_empty(), "appended");
    bench.flush();
    assert!(bench.replies().is_empty(), "only this node has flushed it");
    let last = bench.batcher.raft().last_id().index.0;
    bench.receive_acknowledgement(2, term, last);
    assert_eq!(acknowledged(&bench.replies()), [(Sequence(1), Offset(1))]);
    // The second event is in flight when a newer term starts.
    bench.publish(producer, epoch, 2);
    bench.flush();
    bench.receive(2, heartbeat(term + 1, last, 1));
    let replies = bench.replies();
    assert!(matches!(replies[..], [BatcherReply::NotLeader { .. }]), "the client must ask the next leader");
    // The event may still be committed. Then the next leader answers the client.
    let in_flight = bench.batcher.raft().last_id();
    bench.receive_entries(2, term + 1, in_flight, &[], in_flight.index.0);
    assert_eq!(bench.batcher.applied().index, in_flight.index);
    assert!(bench.replies().is_empty());
}

#[test]
fn pitfall_26_duplicate_waits_for_the_commit() {
    let mut bench = Bench::fresh();
    let (term, producer, epoch) = bench.leader_with_producer();
    bench.publish(producer, epoch, 1);
    bench.publish(producer, epoch, 1);
    bench.flush();
    assert!(bench.replies().is_empty());
    let last = bench.batcher.raft().last_id().index.0;
    bench.receive_acknowledgement(3, term, last);
    let replies = bench.replies();
    assert_eq!(acknowledged(&replies), [(Sequence(1), Offset(1)); 2]);
    let kinds = replies.iter().filter_map(|reply| match reply {
        BatcherReply::Ack { run, .. } => Some(run.kind),
        _ => None,
    });
    assert!(kinds.eq([AckKind::Written, AckKind::Duplicate]));
}

#[test]
fn pitfall_28_flush_report_before_truncation_is_ignored() {
    let first = first_entry();
    let old = noop_after(&first, 2);
    let old = [old.clone(), noop_after(&old, 2)];
    let new = noop_after(&first, 3);
    let new = [new.clone(), noop_after(&new, 3)];
    let mut bench = Bench::fresh();
    bench.receive_entries(2, 2, id(0, 1), &old, 1);
    bench.receive_entries(3, 3, id(0, 1), &new, 3);
    assert!(bench.written.iter().any(|c| matches!(c, LogCommand::TruncateFrom { generation: 1, .. })));
    assert_eq!(bench.batcher.applied().index, LogIndex(3));
    bench.messages_to(3);
    // The flush of the old entries 2 and 3 is reported only now.
    bench.report(0, 3);
    assert!(
        bench.acknowledged_to(3).is_none_or(|stable| stable == 1),
        "the new entries are not on this disk yet"
    );
    assert_eq!(bench.delivery.commit_tail.readable_index(), 1, "the file still holds the old entries");
    assert_eq!(bench.batcher.raft().stable_index(), LogIndex(1));
    bench.report(1, 3);
    assert_eq!(bench.acknowledged_to(3), Some(3));
    assert_eq!(bench.delivery.commit_tail.readable_index(), 3);
}

/// The readable end is an entry and the last event up to there.
#[test]
fn pitfall_29_readable_end_follows_the_file() {
    let open = open_after(&first_entry(), 2);
    let one = batch_after(&open, 2, 1, 10);
    let two = batch_after(&one, 2, 2, 10);
    let mut bench = Bench::fresh();
    bench.receive_entries(2, 2, id(0, 1), &[open, one, two], 4);
    let tail = bench.delivery.commit_tail.clone();
    let readable = || (tail.readable_index(), tail.readable_offset());
    assert_eq!((tail.commit_index(), tail.last_offset(), readable()), (4, 2, (1, 0)));
    bench.report(0, 3);
    assert_eq!(readable(), (3, 1));
    bench.report(0, 4);
    assert_eq!(readable(), (4, 2));
}

/// Rule 16. Earlier, the node tried to apply that entry for ever.
#[test]
fn unknown_committed_entry_stops_the_node() {
    let noop = noop_after(&first_entry(), 2);
    let of_a_stranger = batch_after(&noop, 2, 1, 10);
    let after = noop_after(&of_a_stranger, 2);
    let mut bench = Bench::fresh();
    bench.receive_entries(2, 2, id(0, 1), &[noop, of_a_stranger, after], 4);
    let Some(Fatal::Unknown(reason)) = bench.control.fatal() else { panic!("the node must stop") };
    assert!(reason.contains("cannot apply the entry at"), "{reason}");
    assert_eq!(bench.batcher.applied().index, LogIndex(2));
    bench.flush();
    bench.wait(NS_PER_S);
    assert_eq!(bench.batcher.applied().index, LogIndex(2), "the node must apply nothing more");
    assert_eq!(bench.delivery.commit_tail.commit_index(), 0, "that turn must publish nothing");
    let said = bench.messages_to(3);
    assert!(said.is_empty(), "the node must not campaign: {said:?}");
}

/// The log rejects an entry that the core has already counted. Earlier, the node panicked.
#[test]
fn entry_with_wrong_chain_stops_the_node() {
    // As if the leader had another first entry.
    let stray = noop_after(&noop_after(&first_entry(), 0), 2);
    let context = SealContext { index: LogIndex(2), ..context_after(Some(&stray), 2) };
    let strange = encode_noop(&context);
    let mut bench = Bench::fresh();
    bench.messages_to(2);
    bench.receive_entries(2, 2, id(0, 1), std::slice::from_ref(&strange), 2);
    let Some(Fatal::Divergence(reason)) = bench.control.fatal() else { panic!("the node must stop") };
    assert!(reason.contains("the first entries of nodes 1 and 2 differ"), "{reason}");
    assert_eq!(bench.batcher.applied().index, LogIndex(0));
    assert!(!bench.written.iter().any(|command| matches!(command, LogCommand::Append(_))));
    bench.wait(NS_PER_S);
    assert_eq!((bench.batcher.applied().index, bench.acknowledged_to(2)), (LogIndex(0), None));
}

#[test]
fn pitfall_29_subscribers_get_only_committed_entries() {
    let first = first_entry();
    let old = noop_after(&first, 2);
    let new = noop_after(&first, 3);
    let mut bench = Bench::fresh();
    bench.receive_entries(2, 2, id(0, 1), std::slice::from_ref(&old), 1);
    bench.flush();
    let tail = &bench.delivery.commit_tail;
    assert_eq!((tail.commit_index(), tail.last_offset(), tail.readable_index()), (1, 0, 1));
    let shown = bench.delivered();
    assert!(
        shown.iter().all(|entry| entry.index() == LogIndex(1)),
        "the entry is flushed here, but not committed"
    );
    bench.receive_entries(3, 3, id(0, 1), std::slice::from_ref(&new), 1);
    assert!(bench.delivered().iter().all(|entry| entry.index() == LogIndex(1)));
    bench.receive_entries(3, 3, new.id(), &[], 2);
    let shown: Vec<Entry> = bench.delivered().into_iter().filter(|e| e.index() > LogIndex(1)).collect();
    assert_eq!(shown, [new]);
}

#[test]
fn pitfall_39_unfinished_checkpoint_delays_no_heartbeat() {
    let mut bench = Bench::fresh();
    let (term, producer, epoch) = bench.leader_with_producer();
    bench.connect(2);
    bench.connect(3);
    let settled = bench.batcher.raft().last_id().index.0;
    run_with_replies(&mut bench, 100 * NS_PER_MS, settled);
    let log_start = LogStart { index: LogIndex(2), offset: Offset(1) };
    let begun =
        |at: u64| LogEvent::SegmentStarted(SegmentStart { log_start, bytes_before: at, log_time_ns: at });
    for at in 0..10 {
        // The log writer starts segments and never finishes a checkpoint.
        assert!(bench.writer.to_batcher.push(begun(at)).is_ok());
        bench.publish(producer, epoch, at + 1);
        let last = bench.batcher.raft().last_id().index.0;
        bench.report(0, last);
        run_with_replies(&mut bench, 100 * NS_PER_MS, last);
        assert_eq!(bench.batcher.applied().index, LogIndex(last), "commits must continue");
    }
    assert_eq!(bench.batcher.raft().term(), Term(term));
    assert_eq!(bench.batcher.raft().role(), Role::Leader, "the leader must keep sending heartbeats");
    let ordered = bench.written.iter().filter(|command| matches!(command, LogCommand::Checkpoint { .. }));
    assert_eq!(ordered.count(), 1, "one checkpoint at a time");
    assert!(bench.writer.to_batcher.push(LogEvent::CheckpointWritten).is_ok());
    run_with_replies(&mut bench, 20 * NS_PER_MS, settled);
    let ordered = bench.written.iter().filter(|command| matches!(command, LogCommand::Checkpoint { .. }));
    assert_eq!(ordered.count(), 2, "the next checkpoint follows");
}

#[test]
fn pitfall_46_clock_jump_changes_only_displayed_time() {
    const YEAR_NS: u64 = 365 * 24 * 3600 * NS_PER_S;
    let mut bench = Bench::fresh();
    bench.clock.unix_ns.set(50 * YEAR_NS);
    let (term, producer, epoch) = bench.leader_with_producer();
    let mut entries = Vec::new();
    for (sequence, unix_ns) in [(1, 50 * YEAR_NS), (2, 51 * YEAR_NS), (3, YEAR_NS)] {
        bench.clock.unix_ns.set(unix_ns);
        bench.wait(10 * NS_PER_MS);
        bench.publish(producer, epoch, sequence);
        bench.settle(term);
        match bench.written.last() {
            Some(LogCommand::Append(entry)) => entries.push(entry.clone()),
            _ => panic!("no entry was appended"),
        }
    }
    let shown: Vec<u64> = entries.iter().map(|entry| entry.header().timestamp_unix_ns).collect();
    assert_eq!(shown, [50 * YEAR_NS, 51 * YEAR_NS, YEAR_NS]);
    let elapsed_ns = entries.windows(2).map(|w| w[1].header().log_time_ns - w[0].header().log_time_ns);
    assert_eq!(elapsed_ns.collect::<Vec<_>>(), [10 * NS_PER_MS; 2], "log time follows the monotonic clock");
    assert_eq!((bench.batcher.raft().role(), bench.batcher.raft().term()), (Role::Leader, Term(term)));
    assert_eq!(acknowledged(&bench.replies()).len(), 3);
}

#[test]
fn pitfall_48_only_the_pinned_incarnation_is_accepted() {
    let mut bench = Bench::with_pins(&formatted(1), BatcherLimits::default(), &[]);
    let contact = |incarnation, configuration_index, has_accepted| {
        let identity = identity(Incarnation(incarnation), configuration_index);
        Contact { peer: n(2), identity, has_accepted, has_rival: false }
    };
    let post = |bench: &mut Bench, contact| {
        assert!(bench.conductor.to_batcher.push(ConductorRequest::Contact(contact)).is_ok());
        // One duty cycle. The writer has not flushed anything by its end.
        bench.batcher.do_work(bench.clock.now_ns(), &[]);
        bench.conductor.from_batcher.pop()
    };
    let decided = |contact, verdict| Some(ConductorNotice::Decided(contact, verdict));
    let dialled = contact(6, 1, false);
    let later = contact(6, 2, true);
    assert_eq!(
        post(&mut bench, dialled),
        decided(dialled, ContactVerdict::Accepted),
        "the peer may expect another incarnation"
    );
    assert_eq!(
        post(&mut bench, later),
        decided(later, ContactVerdict::Accepted),
        "its log may contain another incarnation"
    );
    let first = contact(5, 1, true);
    let other = contact(6, 1, true);
    assert_eq!(post(&mut bench, first), None, "the pin is not durable yet");
    assert_eq!(post(&mut bench, other), decided(other, ContactVerdict::Refused), "another incarnation");
    bench.turn();
    assert_eq!(bench.conductor.from_batcher.pop(), decided(first, ContactVerdict::Known), "durable");
    assert_eq!(post(&mut bench, first), decided(first, ContactVerdict::Known));
    for contact in [dialled, other] {
        assert_eq!(post(&mut bench, contact), decided(contact, ContactVerdict::Refused));
    }
}

#[test]
fn pitfall_49_stuck_peer_delays_no_other() {
    let mut bench = Bench::fresh();
    let (term, producer, epoch) = bench.leader_with_producer();
    bench.connect(2);
    bench.connect(3);
    bench.messages_to(2);
    // The ring to node 3 is never emptied. Heartbeats alone fill it.
    let mut reached = 0;
    for sequence in 1..=1_500 {
        bench.wait(50 * NS_PER_MS);
        bench.publish(producer, epoch, sequence);
        bench.flush();
        let last = bench.batcher.raft().last_id().index.0;
        bench.receive_acknowledgement(2, term, last);
        while let Some(command) = bench.senders[0].from_batcher.pop() {
            if let SenderCommand::Append { entries, .. } = command {
                reached += entries.len();
            }
        }
        assert_eq!(bench.batcher.applied().index, LogIndex(last), "event {sequence}");
        assert_eq!(acknowledged(&bench.replies()).len(), 1, "event {sequence}");
    }
    assert!(bench.senders[1].from_batcher.peek().is_some());
    assert!(reached > 1_000, "{reached} entries were sent to node 2");
}

#[test]
fn pitfall_53_follower_limits_unflushed_entries() {
    let limit = 8 << 10;
    let limits = BatcherLimits { unsettled_bytes_limit: limit, ..BatcherLimits::default() };
    let mut bench = Bench::new(&formatted(1), limits);
    let mut last = first_entry();
    let mut sent = 0;
    for sequence in 1..=20 {
        let entry = batch_after(&last, 2, sequence, 2_000);
        let message = Message::Append {
            term: Term(2),
            prev: last.id(),
            entries: vec![Term(2)],
            commit: LogIndex(1),
            wants_reply: false,
        };
        assert!(bench.post(2, message, vec![entry.clone()]));
        sent += entry.len_bytes() as u64;
        last = entry;
    }
    bench.turn();
    let owed = |bench: &Bench| -> u64 {
        let entries = bench.written.iter().filter_map(|command| match command {
            LogCommand::Append(entry) => Some(entry.len_bytes() as u64),
            _ => None,
        });
        entries.sum()
    };
    assert!(owed(&bench) >= limit && owed(&bench) < limit + 4_000, "{} of {sent} bytes", owed(&bench));
    for _ in 0..20 {
        bench.flush();
    }
    assert_eq!(owed(&bench), sent, "the rest must arrive once the disk has caught up");
}

#[test]
fn status_is_answered_while_events_wait() {
    let limits = BatcherLimits { unsettled_bytes_limit: 100, ..BatcherLimits::default() };
    let mut bench = Bench::new(&formatted(1), limits);
    let (_, producer, epoch) = bench.leader_with_producer();
    let free = bench.dispatcher.to_batcher.slots();
    (1..=3).for_each(|sequence| bench.publish(producer, epoch, sequence));
    assert!(bench.dispatcher.to_batcher.slots() < free, "nothing is committed, so events wait");
    let status = request(&ClientMessage::StatusQuery { request_id: 7 });
    assert!(bench.dispatcher.control_to_batcher.push(status).is_ok());
    bench.turn();
    assert_matches!(bench.answers()[..], [ServerMessage::Status { .. }]);
}

#[test]
fn follower_with_stuck_disk_redirects_publishers() {
    let limits = BatcherLimits { unsettled_bytes_limit: 100, ..BatcherLimits::default() };
    let mut bench = Bench::new(&formatted(1), limits);
    let entry = batch_after(&first_entry(), 2, 1, 2_000);
    bench.receive_entries(2, 2, first_entry().id(), &[entry], 1);
    bench.publish(ProducerId(2), Epoch(1), 1);
    assert!(matches!(bench.replies()[..], [BatcherReply::NotLeader { .. }]));
}

/// A duplicate of an uncommitted event appends nothing, but its answer has to wait.
#[test]
fn pitfall_53_waiting_answers_are_limited() {
    let limits = BatcherLimits { waiters_limit: 40, ..BatcherLimits::default() };
    let mut bench = Bench::new(&formatted(1), limits);
    let (term, producer, epoch) = bench.leader_with_producer();
    for _ in 0..40 {
        bench.publish(producer, epoch, 1);
    }
    assert_eq!(bench.batcher.holdings().waiters_count, 40);
    for _ in 0..10 {
        bench.publish(producer, epoch, 1);
    }
    assert_eq!(bench.batcher.holdings().waiters_count, 40, "the others must wait in the ring");
    bench.flush();
    let last = bench.batcher.raft().last_id().index.0;
    bench.receive_acknowledgement(2, term, last);
    bench.turn();
    assert_eq!(acknowledged(&bench.replies()).len(), 50, "all must be answered after the commit");
}

#[test]
fn pitfall_54_draining_leader_finishes_events_in_flight() {
    let mut bench = Bench::fresh();
    let (term, producer, epoch) = bench.leader_with_producer();
    bench.publish(producer, epoch, 1);
    bench.control.drain();
    bench.publish(producer, epoch, 2);
    assert!(matches!(bench.replies()[..], [BatcherReply::NotLeader { .. }]), "only the new event is refused");
    bench.flush();
    assert!(!bench.control.is_drained(), "event 1 is not committed yet");
    let last = bench.batcher.raft().last_id().index.0;
    bench.receive_acknowledgement(2, term, last);
    assert_eq!(acknowledged(&bench.replies()), [(Sequence(1), Offset(1))]);
    bench.turn();
    assert!(!bench.control.is_drained(), "the leadership transfer is not finished");
    let last = bench.batcher.raft().last_id();
    assert!(bench.post(2, Message::Vote { term: Term(term + 1), last }, Vec::new()));
    bench.turn();
    assert!(bench.control.is_drained(), "another node has taken over");
}

/// A disk whose last entry (index 5, term 1) is damaged above the watermark. Its header is intact.
pub fn with_unconfirmed_tail() -> (SimDisk, EntryId) {
    let disk = formatted(9);
    let mut store = LogStore::open(disk.clone(), data_dir(), options(), &mut |_, _| ()).unwrap().0;
    store.write_hard_state(&StoredHardState { term: Term(1), ..StoredHardState::default() }).unwrap();
    let mut log = vec![first_entry()];
    for sequence in 1..=4 {
        let entry = batch_after(log.last().unwrap(), 1, sequence, 500);
        store.append(entry.clone()).unwrap();
        store.flush().unwrap();
        log.push(entry);
    }
    drop(store);
    disk.kill();
    let position: u64 = log[..4].iter().map(|entry| entry.len_bytes() as u64).sum();
    let segment = data_dir().join("group-0").join(segment_name(1));
    disk.flip_bit(&segment, ENTRIES_POSITION + position + 200, 3);
    (disk, log[4].id())
}

#[test]
fn pitfall_60_unconfirmed_tail_restricts_votes() {
    let (disk, tail) = with_unconfirmed_tail();
    let mut bench = Bench::new(&disk, BatcherLimits::default());
    assert_eq!(bench.batcher.raft().unconfirmed_tail(), Some(tail));
    assert_eq!(bench.batcher.raft().last_id(), id(1, 4));
    let mut votes = |term: u64, last: EntryId| {
        bench.receive(2, Message::Vote { term: Term(term), last });
        let said = bench.messages_to(2);
        let granted = said.iter().filter_map(|message| match message {
            Message::VoteReply { granted, .. } => Some(*granted),
            _ => None,
        });
        granted.collect::<Vec<_>>()
    };
    assert_eq!(votes(3, id(1, 4)), [false], "it may have acknowledged entry 5");
    assert_eq!(votes(4, tail), [true]);
}

#[test]
fn pitfall_60_unconfirmed_tail_prevents_campaigns() {
    let (disk, _) = with_unconfirmed_tail();
    let mut bench = Bench::new(&disk, BatcherLimits::default());
    bench.wait(2 * NS_PER_S);
    assert_eq!((bench.batcher.raft().role(), bench.batcher.raft().term()), (Role::Follower, Term(1)));
    let said = bench.messages_to(2);
    assert!(!said.is_empty() && said.iter().all(|m| matches!(m, Message::TailQuery { .. })), "{said:?}");
}

#[test]
fn pitfall_60_operator_can_discard_unconfirmed_tail() {
    let (disk, tail) = with_unconfirmed_tail();
    let told = boot_with(disk.clone(), data_dir(), options(), true, None).unwrap();
    assert_eq!(told.discarded_tail, Some(tail));
    assert!(told.cut.is_some(), "the report must still mention the torn tail");
    assert_eq!(told.start.restored.hard_state.unconfirmed_tail, None);
    let last = told.start.restored.log.last_id();
    let commit_hint = told.start.restored.commit_hint;
    drop(told);
    disk.restart();
    let again = boot_with(disk.clone(), data_dir(), options(), false, None).unwrap();
    assert_eq!((again.discarded_tail, again.start.restored.hard_state.unconfirmed_tail), (None, None));
    assert_eq!(again.start.restored.log.last_id(), last);
    assert_eq!(again.start.restored.commit_hint, commit_hint, "the node must keep its commit position");
    drop(again);
    disk.restart();
    let Err(refused) = boot_with(disk.clone(), data_dir(), options(), true, None).map(drop) else {
        panic!("there is no loss to accept")
    };
    assert!(refused.to_string().contains("nothing to accept"), "{refused}");
    disk.restart();
    let unchanged = boot_with(disk, data_dir(), options(), false, None).unwrap();
    assert_eq!(unchanged.start.restored.commit_hint, commit_hint, "a refused option must change nothing");
}
