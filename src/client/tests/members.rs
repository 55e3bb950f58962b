//! Changing members.

use std::assert_matches;
use std::time::Duration;

use tercet_core::base::ids::{Incarnation, LogIndex, NodeId};
use tercet_core::protocol::client::{ChangeKind, ChangeOutcome, MemberChange, RequestErrorCode};

use super::fake::{FakeCluster, dead_address};
use crate::{Cluster, Error, MemberStep};

const TIMEOUT: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_secs(1);
const NODE: u16 = 3;
const NEW: Incarnation = Incarnation(77);

const fn replace(incarnation: Incarnation) -> MemberChange {
    MemberChange { kind: ChangeKind::Replace, node: NodeId(NODE), incarnation }
}

const PROMOTE: MemberChange =
    MemberChange { kind: ChangeKind::Promote, node: NodeId(NODE), incarnation: Incarnation(0) };

fn client(cluster: &FakeCluster, timeout: Duration) -> Cluster {
    cluster.client().with_timeout(timeout)
}

#[test]
fn replacement_is_accepted_and_promoted() {
    let cluster = FakeCluster::start(3);
    cluster.state().rows[2].new_incarnation = NEW;
    let mut steps = Vec::new();
    let members = client(&cluster, TIMEOUT).replace_member(NODE, None, |step| steps.push(step)).unwrap();
    let member = members.member(NODE).unwrap();
    assert_eq!((member.is_voter, member.incarnation, member.new_incarnation), (true, Some(NEW), None));
    assert_eq!(cluster.state().changes, [(1, replace(NEW)), (1, PROMOTE)]);
    let catching_up = MemberStep::CatchingUp { missing_entries: 0, is_connected: true };
    assert_eq!(steps, [MemberStep::Accepted(NEW), catching_up, MemberStep::Promoted]);
    // No other incarnation has connected, so nothing changes.
    let again = || client(&cluster, SHORT).replace_member(NODE, None, |_| ()).unwrap_err();
    let error = again();
    assert_eq!((error.exit_code(), error), (3, Error::MemberWorks { node: NODE }));
    cluster.state().rows[2].is_connected = false;
    let error = again();
    assert_eq!((error.exit_code(), error), (3, Error::NoNewIncarnation { node: NODE }));
    assert_eq!(cluster.state().changes.len(), 2);
}

#[test]
fn member_is_added_and_the_leader_removed() {
    let cluster = FakeCluster::start(3);
    let add = |client_address: &str| {
        let mut steps = Vec::new();
        let on_step = |step| steps.push(step);
        let added = client(&cluster, TIMEOUT).add_member(4, client_address, "node-4:9101", on_step);
        added.map(|members| (members.member(4).is_some_and(|member| member.is_voter), steps))
    };
    assert_matches!(add("node-4"), Err(Error::BadAddress { .. }));
    assert_matches!(add("0.0.0.0:9001"), Err(Error::BadAddress { .. }), "nobody can connect to it");
    let (is_voter, steps) = add("node-4:9001").unwrap();
    assert!(is_voter && steps.starts_with(&[MemberStep::Added]), "{steps:?}");
    assert_eq!(add("node-4:9002").unwrap(), (true, vec![]), "only its address changes");
    cluster.state().rows[1].address = "node-2:9001".into();
    assert_matches!(add("node-2:9001"), Err(Error::BadAddress { .. }), "node 2 has it");
    // Node 1 leads, so another one takes over first.
    let members = client(&cluster, TIMEOUT).remove_member(1).unwrap();
    assert!(members.member(1).is_none() && members.leader_id == 2, "{members:?}");
    assert_eq!(cluster.state().transfers, [(1, 2)]);
}

#[test]
fn interrupted_replacement_continues() {
    let cluster = FakeCluster::start(3);
    {
        let row = &mut cluster.state().rows[2];
        row.is_voter = false;
        row.incarnation = NEW;
    }
    client(&cluster, TIMEOUT).replace_member(NODE, None, |_| ()).unwrap();
    assert_eq!(cluster.state().changes, [(1, replace(NEW)), (1, PROMOTE)]);
}

#[test]
fn newer_incarnation_replaces_disconnected_learner() {
    const OLD: Incarnation = Incarnation(55);
    let cluster = FakeCluster::start(3);
    {
        let row = &mut cluster.state().rows[2];
        row.is_voter = false;
        row.incarnation = OLD;
        row.is_connected = false;
        row.is_caught_up = false;
    }
    let on_step = |step: MemberStep| {
        let row = &mut cluster.state().rows[2];
        match step {
            MemberStep::Accepted(OLD) => row.new_incarnation = NEW,
            MemberStep::Accepted(_) => {
                row.is_connected = true;
                row.is_caught_up = true;
            }
            _ => {}
        }
    };
    client(&cluster, Duration::from_secs(4)).replace_member(NODE, None, on_step).unwrap();
    assert_eq!(cluster.state().changes, [(1, replace(OLD)), (1, replace(NEW)), (1, PROMOTE)]);
    // A given incarnation isn't replaced by another one.
    {
        let row = &mut cluster.state().rows[2];
        row.is_voter = false;
        row.incarnation = OLD;
        row.new_incarnation = NEW;
        row.is_connected = false;
        row.is_caught_up = false;
    }
    let error = client(&cluster, SHORT)
        .replace_member(NODE, Some(OLD), |_| cluster.state().rows[2].new_incarnation = NEW);
    assert_eq!(error.unwrap_err(), Error::NotCaughtUp { node: NODE });
}

#[test]
fn lost_reply_is_requested_again() {
    let cluster = FakeCluster::start(3);
    cluster.state().rows[2].new_incarnation = NEW;
    cluster.state().lose_change = true;
    // The hellos are outdated, so a follower gets the first request.
    cluster.state().hello_leader = Some((1, Some(1)));
    cluster.state().leader = Some(2);
    cluster.state().term = 2;
    client(&cluster, TIMEOUT).replace_member(NODE, None, |_| ()).unwrap();
    assert_eq!(cluster.state().changes, [(2, replace(NEW)), (2, replace(NEW)), (2, PROMOTE)]);
}

#[test]
fn temporary_refusals_are_retried() {
    let cluster = FakeCluster::start(3);
    cluster.state().rows[2].new_incarnation = NEW;
    cluster.state().change_script =
        vec![ChangeOutcome::NotReady, ChangeOutcome::NoQuorum, ChangeOutcome::InProgress];
    client(&cluster, TIMEOUT).replace_member(NODE, None, |_| ()).unwrap();
    assert_eq!(cluster.state().changes.len(), 5);
    for (outcome, expected, code) in [
        (ChangeOutcome::UnknownMember, Error::UnknownMember { node: NODE }, 1),
        (ChangeOutcome::IsLeader, Error::MemberLeads { node: NODE }, 1),
        (ChangeOutcome::StillConnected, Error::MemberWorks { node: NODE }, 3),
    ] {
        cluster.state().change_script = vec![outcome];
        let error = client(&cluster, TIMEOUT).replace_member(NODE, Some(NEW), |_| ()).unwrap_err();
        assert_eq!((error.exit_code(), &error), (code, &expected), "{error}");
    }
    cluster.state().change_script = vec![ChangeOutcome::NoQuorum; 1000];
    let error = client(&cluster, SHORT).replace_member(NODE, Some(NEW), |_| ()).unwrap_err();
    assert_eq!((error.exit_code(), error), (3, Error::NoQuorumWithout { node: NODE }));
    let error = client(&cluster, TIMEOUT).promote_member(9, |_| ()).unwrap_err();
    assert_eq!(error, Error::UnknownMember { node: 9 });
    let error = client(&cluster, TIMEOUT).replace_member(1, None, |_| ()).unwrap_err();
    assert_eq!(error, Error::MemberLeads { node: 1 });
}

#[test]
fn replacement_waits_for_given_incarnation() {
    let cluster = FakeCluster::start(3);
    cluster.state().change_script = vec![ChangeOutcome::NoNewIncarnation; 2];
    let mut steps = Vec::new();
    client(&cluster, TIMEOUT).replace_member(NODE, Some(NEW), |step| steps.push(step)).unwrap();
    assert_eq!(
        steps[..3],
        [MemberStep::WaitingForNode, MemberStep::WaitingForNode, MemberStep::Accepted(NEW)]
    );
    assert_eq!(cluster.state().changes[..3], [(1, replace(NEW)); 3]);
    cluster.state().change_script = vec![ChangeOutcome::NoNewIncarnation; 1000];
    let error = client(&cluster, SHORT).replace_member(NODE, Some(NEW), |_| ()).unwrap_err();
    let expected = Error::IncarnationNotSeen { node: NODE, incarnation: Box::new(NEW) };
    assert_eq!((error.exit_code(), &error), (3, &expected));
    // The new incarnation has stopped before it was accepted.
    cluster.state().rows[2].is_connected = false;
    cluster.state().rows[2].new_incarnation = NEW;
    cluster.state().change_script = vec![ChangeOutcome::NoNewIncarnation];
    client(&cluster, TIMEOUT).replace_member(NODE, None, |_| ()).unwrap();
}

#[test]
fn progress_extends_the_timeout() {
    let cluster = FakeCluster::start(3);
    {
        let row = &mut cluster.state().rows[2];
        row.is_voter = false;
        row.is_caught_up = false;
        row.stable_index = LogIndex(1);
    }
    let error = client(&cluster, SHORT).promote_member(NODE, |_| ()).unwrap_err();
    assert_eq!((error.exit_code(), error), (3, Error::NotCaughtUp { node: NODE }));
    assert_eq!(cluster.state().changes, [], "a learner without the log isn't promoted");
    // Some entries arrive every 50 ms, for longer than the timeout.
    let mut missing = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for index in 2..=40 {
                std::thread::sleep(Duration::from_millis(50));
                cluster.state().rows[2].stable_index = LogIndex(index);
            }
            cluster.state().rows[2].is_caught_up = true;
        });
        let on_step = |step| match step {
            MemberStep::CatchingUp { missing_entries: count, .. } => missing.push(count),
            MemberStep::Promoted => missing.push(0),
            step => panic!("{step:?}"),
        };
        client(&cluster, Duration::from_millis(1500)).promote_member(NODE, on_step).unwrap();
    });
    assert_eq!(missing.last(), Some(&0));
    assert!(missing.is_sorted_by(|a, b| a > b), "{missing:?}");
}

#[test]
fn deletion_is_retried_while_the_leader_is_not_ready() {
    let cluster = FakeCluster::start(3);
    cluster.state().delete_script = vec![RequestErrorCode::NotReady, RequestErrorCode::StorageFailed];
    let error = client(&cluster, TIMEOUT).delete_producer("p").unwrap_err();
    assert_matches!(error, Error::NotDeleted { .. });
    assert!(cluster.state().delete_script.is_empty(), "the first refusal was not final");
}

#[test]
fn missing_leader_is_an_error() {
    let unreachable = Cluster::at(&[dead_address()]).unwrap().with_timeout(SHORT);
    assert_matches!(unreachable.members(), Err(Error::NoNodeReachable { .. }));
    let cluster = FakeCluster::start(3);
    cluster.state().leader = None;
    assert_matches!(client(&cluster, SHORT).members(), Err(Error::NoLeader { .. }));
    cluster.state().leader = Some(1);
    cluster.state().frozen = vec![1];
    let error = client(&cluster, SHORT).members().unwrap_err();
    assert_eq!(error.exit_code(), 3, "{error}");
}
