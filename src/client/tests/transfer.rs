//! Transferring leadership.

use std::time::Duration;

use tercet_core::protocol::client::TransferOutcome;

use super::fake::{FakeCluster, dead_address};
use crate::{Cluster, Error};

const SHORT: Duration = Duration::from_secs(1);

#[test]
fn transfer_is_confirmed_by_new_leader() {
    let cluster = FakeCluster::start(3);
    let mut client = cluster.client();
    client.servers = vec![cluster.addresses[1].into()];
    assert_eq!(client.transfer_leadership(3), Ok(2));
    assert_eq!(cluster.state().transfers, [(1, 3)], "only the leader gets the request");
    // It is the leader already.
    assert_eq!(cluster.client().transfer_leadership(3), Ok(2));
    assert_eq!(cluster.state().transfers.len(), 1);
}

#[test]
fn transfer_follows_the_leader() {
    let cluster = FakeCluster::start(3);
    // The hellos are outdated.
    cluster.state().hello_leader = Some((1, Some(1)));
    cluster.state().leader = Some(2);
    cluster.state().term = 2;
    assert_eq!(cluster.client().transfer_leadership(3), Ok(3));
    assert_eq!(cluster.state().transfers, [(1, 3), (2, 3)]);
}

#[test]
fn transfer_waits_for_an_election() {
    let cluster = FakeCluster::start(3);
    cluster.state().leader = None;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(100));
            cluster.elect(2, Some(0));
        });
        assert_eq!(cluster.client().transfer_leadership(3), Ok(3));
    });
}

#[test]
fn refused_transfer_is_an_error() {
    let cluster = FakeCluster::start(3);
    let node = 2;
    for (outcome, expected) in [
        (TransferOutcome::NotAVoter, Error::NotAVoter { node }),
        (TransferOutcome::TimedOut, Error::TransferTimedOut { node }),
        (TransferOutcome::InProgress, Error::TransferInProgress),
    ] {
        cluster.state().transfer = Some(outcome);
        let error = cluster.client().transfer_leadership(node).unwrap_err();
        assert_eq!((error.exit_code(), &error), (1, &expected), "{error}");
    }
    assert_eq!(cluster.state().transfers.len(), 3);
}

#[test]
fn transfer_needs_a_confirmation() {
    let cluster = FakeCluster::start(3);
    cluster.state().transfer = Some(TransferOutcome::Done);
    let error = cluster.client().with_timeout(SHORT).transfer_leadership(2).unwrap_err();
    assert_eq!(error.exit_code(), 3, "{error}");
    assert_eq!(cluster.state().leader, Some(1));
}

#[test]
fn transfer_fails_in_time_without_leader() {
    let unreachable = Cluster::at(&[dead_address()]).unwrap().with_timeout(SHORT);
    let error = unreachable.transfer_leadership(2).unwrap_err();
    assert!(matches!(error, Error::NoNodeReachable { .. }) && error.exit_code() == 3, "{error}");
    let cluster = FakeCluster::start(3);
    cluster.state().leader = None;
    let client = cluster.client().with_timeout(SHORT);
    let error = client.transfer_leadership(2).unwrap_err();
    assert!(matches!(error, Error::NoLeader { .. }) && error.exit_code() == 3, "{error}");
    // The leader doesn't answer, the other nodes do.
    cluster.state().leader = Some(1);
    cluster.state().frozen = vec![1];
    let error = client.transfer_leadership(2).unwrap_err();
    assert_eq!(error.exit_code(), 3, "{error}");
}
