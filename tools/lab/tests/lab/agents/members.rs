//! Which incarnation of a peer counts, and changes of members.

use std::assert_matches;

use tercet::agent::batcher::BatcherLimits;
use tercet::agent::rings::commands::{
    BatcherRequest, ConductorNotice, ConductorRequest, Contact, Exclusion, LinkState, PeerIdentity,
    SenderCommand,
};
use tercet::base::ids::{ClusterId, Epoch, Incarnation, LogIndex, ProducerId, Term};
use tercet::entry::{CLUSTER_VERSION_FIRST, CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN, Entry, Member};
use tercet::protocol::client::{
    ChangeKind, ChangeOutcome, ClientMessage, CopyKind, Leader, LeaderMembers, MemberChange, MembersAnswer,
    ServerMessage,
};
use tercet::protocol::frame::Protocol;
use tercet::raft::{AppendOutcome, Message};

use super::bench::{Bench, first_entry, formatted, id, identity, n, noop_after, pinned, request};

const NEW: Incarnation = Incarnation(0x99);
const FORMATTED: ClusterId = ClusterId(0xc1);

fn ask(bench: &mut Bench, request_id: u64, kind: ChangeKind, incarnation: Incarnation) {
    let change = MemberChange { kind, node: n(3), incarnation };
    bench.ask(&ClientMessage::ChangeMember { request_id, change });
}

fn answers(bench: &mut Bench) -> Vec<(u64, ChangeOutcome<'static>)> {
    let changed = bench.answers().into_iter().filter_map(|answer| match answer {
        ServerMessage::ChangeMemberReply { request_id, outcome } => Some((request_id, outcome)),
        _ => None,
    });
    changed.collect()
}

fn list(bench: &mut Bench) -> LeaderMembers<'static> {
    bench.ask(&ClientMessage::ListMembers { request_id: 9 });
    let [ServerMessage::Members { answer, .. }] = &bench.answers()[..] else { panic!("one answer") };
    let MembersAnswer::Members(members) = &**answer else { panic!("a leader") };
    members.clone()
}

/// The last list of members that the conductor received.
fn members_sent(bench: &mut Bench) -> Option<Vec<Member>> {
    let notices = std::iter::from_fn(|| bench.conductor.from_batcher.pop());
    let members = notices.filter_map(|notice| match notice {
        ConductorNotice::Configuration { configuration, .. } => {
            Some(configuration.members().copied().collect())
        }
        ConductorNotice::Decided(..) => None,
    });
    members.last()
}

/// The id of the newest configuration that the conductor received, and the id for clients.
fn ids_sent(bench: &mut Bench) -> Option<(ClusterId, Option<ClusterId>)> {
    let notices = std::iter::from_fn(|| bench.conductor.from_batcher.pop());
    let ids = notices.filter_map(|notice| match notice {
        ConductorNotice::Configuration { configuration, id_for_clients, .. } => {
            Some((configuration.cluster_id, id_for_clients))
        }
        ConductorNotice::Decided(..) => None,
    });
    ids.last()
}

fn was_disconnected(bench: &mut Bench, place: usize) -> bool {
    let commands = std::iter::from_fn(|| bench.senders[place].from_batcher.pop());
    commands.filter(|command| matches!(command, SenderCommand::Disconnect)).count() > 0
}

fn disconnect(bench: &mut Bench, place: usize) {
    assert!(bench.senders[place].to_batcher.push(LinkState { connected: None }).is_ok());
    bench.turn();
}

/// Receives an acknowledgement from this incarnation of node 3.
fn node_3_accepts(bench: &mut Bench, incarnation: Incarnation, term: u64, stable: u64) {
    let outcome = AppendOutcome::Accepted { matched: LogIndex(stable), stable: LogIndex(stable) };
    let message = Message::AppendReply { term: Term(term), outcome };
    assert!(bench.post_as(3, incarnation, message, Vec::new()));
    bench.turn();
}

/// This incarnation of node 3 tries to connect and is refused.
fn is_refused(bench: &mut Bench, incarnation: Incarnation) {
    let refused = ConductorRequest::Refused { peer: n(3), incarnation };
    assert!(bench.conductor.to_batcher.push(refused).is_ok());
    bench.turn();
}

fn leader() -> (Bench, u64) {
    let mut bench = Bench::fresh();
    bench.connect(2);
    bench.connect(3);
    let term = bench.elect();
    bench.settle(term);
    // The leader has received messages of both within the timeout.
    node_3_accepts(&mut bench, pinned(3), term, 1);
    members_sent(&mut bench);
    (bench, term)
}

fn open(bench: &mut Bench, term: u64) -> (ProducerId, Epoch) {
    bench.open_producer(term, "p")
}

fn member(node: u16, incarnation: Incarnation) -> Member {
    Member { node_id: n(node), incarnation }
}

#[test]
fn pitfall_48_other_incarnations_acknowledge_nothing() {
    let (mut bench, term) = leader();
    let (producer, epoch) = open(&mut bench, term);
    bench.publish(producer, epoch, 1);
    bench.flush();
    let last = bench.batcher.raft().last_id().index;
    node_3_accepts(&mut bench, NEW, term, last.0);
    assert!(bench.batcher.applied().index < last, "another incarnation must not count for the quorum");
    node_3_accepts(&mut bench, pinned(3), term, last.0);
    assert_eq!(bench.batcher.applied().index, last);
}

/// Connects both peers with these protocols, and elects this node.
pub fn elect_with(protocols: [Protocol; 2]) -> (Bench, u64) {
    let mut bench = Bench::fresh();
    for (place, protocol) in protocols.into_iter().enumerate() {
        let connected = Some(PeerIdentity { protocol, ..identity(pinned(place as u16 + 2), 1) });
        assert!(bench.senders[place].to_batcher.push(LinkState { connected }).is_ok());
    }
    bench.turn();
    let term = bench.elect();
    (bench, term)
}

#[test]
fn clients_get_a_random_id_once_it_is_committed() {
    let (mut bench, term) = elect_with([Protocol::Current; 2]);
    let (id, for_clients) = ids_sent(&mut bench).unwrap();
    assert!(id != FORMATTED && id.0 >> 64 == FORMATTED.0 >> 64, "{id}");
    assert_eq!(for_clients, None, "another leader could still choose another one");
    bench.settle(term);
    assert_eq!(ids_sent(&mut bench), Some((id, Some(id))));
    let client = "127.0.0.1:9";
    let peer = "127.0.0.1:10";
    bench.ask(&ClientMessage::AddMember { request_id: 1, node: n(2), client, peer, is_standby: false });
    bench.settle(term);
    assert_eq!(answers(&mut bench), [(1, ChangeOutcome::Done)]);
    assert_eq!(ids_sent(&mut bench), Some((id, Some(id))), "later configurations keep it");
}

#[test]
fn only_the_newest_version_waits_for_all_members() {
    let version = |bench: &Bench| bench.batcher.configurations().newest().cluster_version;
    let mut alone = Bench::fresh();
    assert_eq!(version(&alone), CLUSTER_VERSION_FIRST);
    alone.elect();
    assert_eq!(version(&alone), CLUSTER_VERSION_MIN, "no member is connected");
    assert_eq!(alone.batcher.configurations().index(), LogIndex(2), "the first entry of the term");
    let (mut mixed, term) = elect_with([Protocol::Current, Protocol::Previous]);
    mixed.settle(term);
    assert_eq!(version(&mixed), CLUSTER_VERSION_MIN);
    let connected = Some(PeerIdentity { protocol: Protocol::Current, ..identity(pinned(3), 1) });
    assert!(mixed.senders[1].to_batcher.push(LinkState { connected }).is_ok());
    mixed.turn();
    mixed.settle(term);
    assert_eq!(version(&mixed), CLUSTER_VERSION_MAX);
}

#[test]
fn previous_release_copies_only_its_own_version() {
    for (protocol, is_refused) in [(Protocol::Previous, false), (Protocol::Current, true)] {
        let (mut bench, term) = elect_with([protocol; 2]);
        bench.settle(term);
        let mut copy = request(&ClientMessage::Copy { request_id: 1, what: CopyKind::Log, from: 1000 });
        let BatcherRequest::Message { protocol, .. } = &mut copy else { panic!("a message") };
        *protocol = Protocol::Previous;
        assert!(bench.dispatcher.control_to_batcher.push(copy).is_ok());
        bench.turn();
        let answers = bench.answers();
        assert_eq!(matches!(answers[..], [ServerMessage::RequestError { .. }]), is_refused, "{answers:?}");
        assert_eq!(answers.len(), 1);
    }
}

#[test]
fn replacement_is_in_force_before_its_commit() {
    let (mut bench, term) = leader();
    // The pinned incarnation is connected, so it cannot be replaced, and no newcomer is listed.
    ask(&mut bench, 1, ChangeKind::Replace, Incarnation(0));
    is_refused(&mut bench, NEW);
    for incarnation in [Incarnation(0), NEW, Incarnation(0x9b)] {
        ask(&mut bench, 2, ChangeKind::Replace, incarnation);
    }
    let refusals = [1, 2, 2, 2].map(|request_id| (request_id, ChangeOutcome::StillConnected));
    assert_eq!(answers(&mut bench), refusals);
    assert_eq!(list(&mut bench).rows[2].new_incarnation, Incarnation(0));
    assert!(members_sent(&mut bench).is_none() && !was_disconnected(&mut bench, 1));
    disconnect(&mut bench, 1);
    assert_eq!(list(&mut bench).rows[2].new_incarnation, NEW);
    ask(&mut bench, 2, ChangeKind::Replace, Incarnation(0));
    // The change is in force at once: the conductor knows it.
    let named = [member(1, Incarnation(0x1ca4)), member(2, pinned(2)), member(3, NEW)];
    assert_eq!(members_sent(&mut bench), Some(named.to_vec()), "the first change adds all incarnations");
    bench.connect(3);
    assert!(!was_disconnected(&mut bench, 1), "until the change is committed, the old incarnation may lead");
    bench.flush();
    let last = bench.batcher.raft().last_id().index;
    node_3_accepts(&mut bench, pinned(3), term, last.0);
    node_3_accepts(&mut bench, NEW, term, last.0);
    assert!(
        bench.batcher.applied().index < last,
        "neither the old incarnation nor a learner counts for the commit"
    );
    assert_eq!(answers(&mut bench), [], "the change is not committed yet");
    // Only one change at a time. A repeated request waits for the same commit.
    ask(&mut bench, 3, ChangeKind::Replace, Incarnation(0x9a));
    assert_eq!(answers(&mut bench), [(3, ChangeOutcome::InProgress)]);
    ask(&mut bench, 4, ChangeKind::Replace, NEW);
    bench.receive_acknowledgement(2, term, last.0);
    assert_eq!(bench.batcher.applied().index, last);
    assert_eq!(answers(&mut bench), [(2, ChangeOutcome::Done), (4, ChangeOutcome::Done)]);
    assert!(
        was_disconnected(&mut bench, 1) && !was_disconnected(&mut bench, 0),
        "only the old incarnation's stream is closed"
    );
    ask(&mut bench, 5, ChangeKind::Replace, NEW);
    assert_eq!(answers(&mut bench), [(5, ChangeOutcome::Done)], "the change is already in force");
    // Another replacement. The state of the replaced incarnation is forgotten.
    disconnect(&mut bench, 1);
    is_refused(&mut bench, Incarnation(0x9a));
    ask(&mut bench, 6, ChangeKind::Replace, Incarnation(0x9a));
    bench.settle(term);
    ask(&mut bench, 7, ChangeKind::Promote, Incarnation(0));
    assert_eq!(answers(&mut bench), [(6, ChangeOutcome::Done), (7, ChangeOutcome::NotCaughtUp)]);
    let row = &list(&mut bench).rows[2];
    assert_eq!(
        (row.is_voter, row.incarnation, row.new_incarnation),
        (false, Incarnation(0x9a), Incarnation(0))
    );
    is_refused(&mut bench, NEW);
    assert_eq!(list(&mut bench).rows[2].new_incarnation, NEW);
    let last = bench.batcher.raft().last_id().index.0;
    node_3_accepts(&mut bench, NEW, term, last);
    ask(&mut bench, 8, ChangeKind::Promote, Incarnation(0));
    assert_eq!(
        answers(&mut bench),
        [(8, ChangeOutcome::NotCaughtUp)],
        "the acknowledgement is another incarnation's"
    );
    node_3_accepts(&mut bench, Incarnation(0x9a), term, last);
    ask(&mut bench, 9, ChangeKind::Promote, Incarnation(0));
    bench.settle(term);
    assert_eq!(answers(&mut bench), [(9, ChangeOutcome::Done)]);
    assert!(list(&mut bench).rows[2].is_voter);
}

/// The pinned node may only be paused. It is not replaced by an incarnation that does not exist or has not connected
/// recently.
#[test]
fn only_a_connecting_incarnation_replaces_a_node() {
    let (mut bench, term) = leader();
    disconnect(&mut bench, 1);
    let asked = |bench: &mut Bench, incarnation| {
        ask(bench, 1, ChangeKind::Replace, incarnation);
        answers(bench)
    };
    assert_eq!(asked(&mut bench, NEW), [(1, ChangeOutcome::NoNewIncarnation)]);
    assert_eq!(asked(&mut bench, Incarnation(0)), [(1, ChangeOutcome::NoNewIncarnation)]);
    is_refused(&mut bench, NEW);
    assert_eq!(
        asked(&mut bench, Incarnation(0x9b)),
        [(1, ChangeOutcome::NoNewIncarnation)],
        "another incarnation"
    );
    let (producer, epoch) = open(&mut bench, term);
    for sequence in 1..=80 {
        bench.wait(50_000_000);
        bench.publish(producer, epoch, sequence);
        bench.settle(term);
    }
    assert_eq!(
        asked(&mut bench, NEW),
        [(1, ChangeOutcome::NoNewIncarnation)],
        "that incarnation no longer tries to connect"
    );
    assert!(members_sent(&mut bench).is_none(), "the members must not change");
    // A peer that was accepted because it knows a later configuration is a candidate too.
    let ahead = identity(NEW, 7);
    assert!(bench.senders[1].to_batcher.push(LinkState { connected: Some(ahead) }).is_ok());
    bench.turn();
    assert_eq!(list(&mut bench).rows[2].new_incarnation, NEW);
    let behind = identity(Incarnation(0x9d), 1);
    assert!(bench.senders[1].to_batcher.push(LinkState { connected: Some(behind) }).is_ok());
    bench.turn();
    assert_eq!(
        list(&mut bench).rows[2].new_incarnation,
        Incarnation(0),
        "an old incarnation is no candidate"
    );
    assert!(bench.senders[1].to_batcher.push(LinkState { connected: Some(ahead) }).is_ok());
    is_refused(&mut bench, Incarnation(0x9c));
    assert_eq!(list(&mut bench).rows[2].new_incarnation, Incarnation(0x9c));
    ask(&mut bench, 2, ChangeKind::Replace, NEW);
    bench.settle(term);
    assert_eq!(answers(&mut bench), [(2, ChangeOutcome::Done)]);
}

/// A reformatted node in an existing cluster does not wait for a new cluster to start.
#[test]
fn refused_node_counts_refusing_peers() {
    let mut bench = Bench::with_pins(&formatted(1), BatcherLimits::default(), &[]);
    let counted = |bench: &Bench| {
        let of = |name: &str| bench.counters.value(name).unwrap();
        (of("batcher_refused_by"), of("batcher_voters_unmet"))
    };
    assert_eq!(counted(&bench), (0, 2));
    let refused_by = |bench: &mut Bench, peer| {
        assert!(
            bench
                .conductor
                .to_batcher
                .push(ConductorRequest::RefusedBy { peer: n(peer), reason: Exclusion::OtherIncarnation })
                .is_ok()
        );
        bench.turn();
    };
    refused_by(&mut bench, 2);
    refused_by(&mut bench, 3);
    refused_by(&mut bench, 3);
    assert_eq!(counted(&bench), (2, 2));
    bench.wait(5_000_000_000);
    assert_eq!(counted(&bench).0, 2, "the refusals must be remembered");
    // Node 2 accepts the dial. Then a leader sends entries.
    bench.connect(2);
    assert_eq!(counted(&bench).0, 1);
    bench.receive_entries(2, 1, first_entry().id(), &[noop_after(&first_entry(), 1)], 1);
    assert_eq!(counted(&bench).0, 0);
    let mut met = Bench::fresh();
    assert_eq!(counted(&met), (0, 0));
    refused_by(&mut met, 3);
    assert_eq!(counted(&met), (1, 0), "an old incarnation is refused");
    met.connect(3);
    assert_eq!(counted(&met), (0, 0));
}

#[test]
fn truncated_change_is_reverted() {
    let (mut bench, term) = leader();
    disconnect(&mut bench, 1);
    is_refused(&mut bench, NEW);
    ask(&mut bench, 1, ChangeKind::Replace, NEW);
    bench.flush();
    let last = bench.batcher.raft().last_id();
    assert!(members_sent(&mut bench).is_some_and(|members| members.contains(&member(3, NEW))));
    // Node 2 leads the next term without that entry and replaces it.
    let kept: Entry = bench
        .delivered()
        .pop()
        .filter(|entry| entry.index().next() == last.index)
        .expect("the entry before is committed");
    let entry = noop_after(&kept, term + 1);
    bench.receive_entries(2, term + 1, kept.id(), &[entry], kept.index().0);
    let leader = Leader { term: Term(term), ..Leader::default() };
    assert_eq!(answers(&mut bench), [(1, ChangeOutcome::NotLeader(leader))]);
    let members = members_sent(&mut bench).expect("the conductor must get the old members");
    let named = [member(1, Incarnation(0x1ca4)), member(2, pinned(2)), member(3, pinned(3))];
    assert_eq!(members, named, "the old configuration is back in force");
    // The pinned incarnation counts again: with its vote, this node becomes leader.
    bench.flush();
    bench.wait(500_000_000);
    let next = bench.batcher.raft().term().0 + 1;
    let id = tercet::base::ids::EntryId::ZERO;
    for message in [
        Message::PreVoteReply { term: Term(next), granted: true, last: id },
        Message::VoteReply { term: Term(next), granted: true, last: id },
    ] {
        assert!(bench.post_as(3, pinned(3), message, Vec::new()));
        bench.turn();
    }
    assert_eq!(bench.batcher.raft().role(), tercet::raft::Role::Leader);
}

#[test]
fn follower_refuses_changes_of_members() {
    let mut bench = Bench::new(&formatted(1), BatcherLimits::default());
    ask(&mut bench, 1, ChangeKind::Replace, NEW);
    ask(&mut bench, 2, ChangeKind::Promote, Incarnation(0));
    let refusal = |id| (id, ChangeOutcome::NotLeader(Leader::default()));
    let refusals = [refusal(1), refusal(2)];
    assert_eq!(answers(&mut bench), refusals);
    bench.ask(&ClientMessage::ListMembers { request_id: 3 });
    let [ServerMessage::Members { answer, .. }] = &bench.answers()[..] else { panic!("one answer") };
    assert_matches!(**answer, MembersAnswer::NotLeader(_));
    assert_eq!(bench.batcher.raft().last_id(), first_entry().id());
}

/// The log contains no incarnations, and node 3 never connected. A node with its id may be a reformatted one.
#[test]
fn pitfall_48_node_without_all_contacts_refuses_votes() {
    let mut bench = Bench::with_pins(&formatted(1), BatcherLimits::default(), &[2]);
    let first = first_entry().id();
    let grants = |bench: &mut Bench, from: u16, as_disk, term: u64, last| {
        for message in [Message::PreVote { term: Term(term), last }, Message::Vote { term: Term(term), last }]
        {
            assert!(bench.post_as(from, as_disk, message, Vec::new()));
            bench.turn();
        }
        let said = bench.messages_to(from);
        let pre = said.iter().any(|said| matches!(said, Message::PreVoteReply { granted: true, .. }));
        let vote = said.iter().any(|said| matches!(said, Message::VoteReply { granted: true, .. }));
        (pre, vote)
    };
    bench.wait(3_000_000_000);
    assert_eq!(
        (bench.messages_to(2), bench.batcher.raft().term()),
        (vec![], Term(0)),
        "the node must not campaign"
    );
    assert_eq!(grants(&mut bench, 2, pinned(2), 1, first), (false, false));
    // A longer log contains the voters' incarnations, so its owner gets the vote.
    let further = tercet::base::ids::EntryId::new(Term(1), LogIndex(2));
    bench.wait(1_000_000_000);
    assert_eq!(grants(&mut bench, 3, NEW, 3, further), (true, true));
    assert_eq!(grants(&mut bench, 3, NEW, 5, first), (false, false));
    // Both peers have connected. Now this node may become the first leader, and its first entry contains the
    // incarnations.
    let identity = identity(pinned(3), 1);
    let contact = Contact { peer: n(3), identity, has_accepted: true, has_rival: false };
    assert!(bench.conductor.to_batcher.push(ConductorRequest::Contact(contact)).is_ok());
    bench.turn();
    bench.wait(1_000_000_000);
    assert_eq!(grants(&mut bench, 2, pinned(2), 7, first), (true, true));
    bench.connect(2);
    // Several elections had no winner, so the node waits longer before it campaigns.
    bench.wait(3_200_000_000);
    let term = bench.elect();
    bench.settle(term);
    let opening = bench.delivered().pop().unwrap();
    let named = [member(1, Incarnation(0x1ca4)), member(2, pinned(2)), member(3, pinned(3))];
    assert_eq!((opening.index(), opening.configuration().unwrap().voters), (LogIndex(2), named.to_vec()));
}

/// While there is a learner, a node with an unconfirmed tail needs its reply. The learner may not know that node yet.
#[test]
fn tail_query_from_newer_configuration_is_answered() {
    let mut bench = Bench::with_pins(&formatted(1), BatcherLimits::default(), &[]);
    assert!(bench.senders[0].to_batcher.push(LinkState { connected: Some(identity(NEW, 7)) }).is_ok());
    bench.wait(1_000_000_000);
    assert!(bench.post_as(2, NEW, Message::TailQuery { term: Term(4), tail: id(3, 9) }, Vec::new()));
    bench.turn();
    bench.flush();
    let last = first_entry().id();
    assert_eq!(bench.messages_to(2), [Message::TailReply { term: Term(4), tail: last, last }]);
}

/// The log of a node that is behind may contain incarnations that were replaced since. Only the replacements can send
/// the missing entries.
#[test]
fn leader_with_newer_configuration_is_followed() {
    let mut bench = Bench::fresh();
    // The log contains all three incarnations, with the pinned one of node 2.
    let term = bench.elect();
    bench.settle(term);
    let named = bench.delivered().pop().unwrap();
    bench.wait(2_000_000_000);
    assert_ne!(bench.batcher.raft().role(), tercet::raft::Role::Leader, "the peers do not answer");
    let ahead = identity(NEW, 7);
    assert!(bench.senders[0].to_batcher.push(LinkState { connected: Some(ahead) }).is_ok());
    bench.turn();
    assert!(!was_disconnected(&mut bench, 0), "the peer knows a later configuration");
    let say = |bench: &mut Bench, message, entries: Vec<Entry>| {
        assert!(bench.post_as(2, NEW, message, entries));
        bench.turn();
        bench.messages_to(2)
    };
    bench.wait(400_000_000);
    bench.messages_to(2);
    let vote_for = |index: u64| Message::Vote {
        term: Term(9),
        last: tercet::base::ids::EntryId::new(Term(8), LogIndex(index)),
    };
    assert_eq!(say(&mut bench, vote_for(2), Vec::new()), [], "that log cannot contain a later configuration");
    assert!(bench.batcher.raft().term() < Term(9));
    say(&mut bench, vote_for(9), Vec::new());
    assert_eq!(bench.batcher.raft().term(), Term(9), "that log may contain a later configuration");
    assert_eq!(bench.batcher.raft().hard_state().voted_for, Some(tercet::base::ids::NodeId(2)));
    let entry = noop_after(&named, 9);
    let message = Message::Append {
        term: Term(9),
        prev: named.id(),
        entries: vec![Term(9)],
        commit: LogIndex(1),
        wants_reply: true,
    };
    let said = say(&mut bench, message, vec![entry]);
    assert!(said.iter().any(|said| matches!(said, Message::AppendReply { .. })), "{said:?}");
    assert_eq!(bench.batcher.raft().last_id().index, LogIndex(3));
    // A peer that knows no later configuration is an old incarnation.
    let old = identity(Incarnation(0x98), 1);
    for connected in [None, Some(old)] {
        assert!(bench.senders[0].to_batcher.push(LinkState { connected }).is_ok());
        bench.turn();
    }
    assert!(was_disconnected(&mut bench, 0));
}
