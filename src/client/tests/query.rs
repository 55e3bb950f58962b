//! Status and last offset.

use std::time::Duration;

use tercet_core::base::address::Address;
use tercet_core::base::ids::{ClusterId, GroupId};
use tercet_core::protocol::client::{NodeRole, ServerMessage};

use super::fake::{FakeCluster, dead_address, server_that_sends, silent_address};
use super::{FOREVER, wait_for_end};
use crate::cluster::Server;
use crate::{Cluster, Error};

const SHORT: Duration = Duration::from_secs(1);

#[test]
fn each_server_has_a_status_or_error() {
    let cluster = FakeCluster::start(2);
    let servers =
        [cluster.addresses[1], dead_address(), cluster.addresses[0], server_that_sends(vec![1; 40])];
    let mut client = Cluster::at(&servers).unwrap();
    // If it waited for the unreachable nodes, it would never return.
    client.connect_timeout = FOREVER;
    client.timeout = FOREVER;
    let answers = wait_for_end(move || client.status()).unwrap();
    assert_eq!(answers.iter().map(|(server, _)| *server).collect::<Vec<_>>(), servers);
    let follower = answers[0].1.as_ref().unwrap();
    assert_eq!((follower.node_id, follower.role, follower.version.as_str()), (2, NodeRole::Follower, "test"));
    assert_eq!(follower.counters, [("batches".to_owned(), 3)]);
    assert_eq!(answers[2].1.as_ref().unwrap().role, NodeRole::Leader);
    let error = answers[1].1.as_ref().unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }) && error.exit_code() == 3, "{error}");
    let error = answers[3].1.as_ref().unwrap_err();
    assert!(matches!(error, Error::WrongPort { .. }) && error.exit_code() == 2, "{error}");
}

#[test]
fn status_tries_all_addresses_of_a_name() {
    let cluster = FakeCluster::start(1);
    let address: Address = format!("node:{}", cluster.addresses[0].port()).parse().unwrap();
    let mut client = Cluster::at(&cluster.addresses).unwrap().with_timeout(SHORT * 10);
    client.connect_timeout = SHORT * 6;
    // The second one belongs to a machine that is down, and the system's connection attempt takes minutes.
    let known = vec![dead_address(), silent_address(), cluster.addresses[0]];
    client.servers = vec![Server { address, known }];
    client.look_up = |_| Err(std::io::ErrorKind::NotFound.into());
    let answers = client.status().unwrap();
    assert_eq!(answers[0].1.as_ref().unwrap().node_id, 1);
    assert_eq!(answers[0].0, cluster.addresses[0], "the address that answered");
}

#[test]
fn nodes_of_other_clusters_are_errors() {
    let cluster = FakeCluster::start(2);
    let foreign = [FakeCluster::start(1), FakeCluster::start(1)];
    for (other, id) in foreign.iter().zip([1, 200]) {
        other.state().cluster_id = ClusterId(id);
    }
    let [one, other] = foreign.each_ref().map(|cluster| cluster.addresses[0]);
    let servers = [one, cluster.addresses[0], other, cluster.addresses[1]];
    let mut client = Cluster::at(&servers).unwrap();
    client.connect_timeout = SHORT * 10;
    let answers = client.status().unwrap();
    let is_foreign = answers.iter().map(|(_, answer)| matches!(answer, Err(Error::WrongCluster { .. })));
    assert_eq!(is_foreign.collect::<Vec<_>>(), [true, false, true, false]);
    assert!(answers[1].1.is_ok() && answers[3].1.is_ok());
}

/// Like a node before its first election, the fake doesn't name the whole id on a control connection.
#[test]
fn unconfirmed_cluster_id_is_not_accepted() {
    let cluster = FakeCluster::start(1);
    let servers = format!("{}@{}", cluster.state().cluster_id, cluster.addresses[0]);
    let client = Cluster::new(&servers).unwrap().with_timeout(SHORT);
    // On a busy machine, the time can be over before the handshake.
    let mut errors = (0..100).map(|_| client.last_offset().unwrap_err().to_string());
    assert!(errors.any(|error| error.contains("can't confirm the cluster id")));
}

#[test]
fn silent_node_is_an_error_in_time() {
    let cluster = FakeCluster::start(1);
    cluster.state().frozen = vec![1];
    let mut client = cluster.client().with_timeout(SHORT);
    // Only the shorter timeout can end the call.
    client.connect_timeout = FOREVER;
    let answers = wait_for_end(move || client.status()).unwrap();
    let error = answers[0].1.as_ref().unwrap_err();
    assert_eq!(error.exit_code(), 3, "{error}");
}

#[test]
fn last_offset_is_found_from_one_follower() {
    let cluster = FakeCluster::start(3);
    let mut client = cluster.client();
    client.servers = vec![cluster.addresses[2].into()];
    assert_eq!(client.last_offset(), Ok(None));
    cluster.state().log = vec![(1, Vec::new()); 5];
    // The hellos are outdated: the follower's answer names the leader.
    cluster.state().hello_leader = Some((1, Some(3)));
    cluster.state().leader = Some(2);
    assert_eq!(client.last_offset(), Ok(Some(5)));
}

#[test]
fn last_offset_waits_for_an_election() {
    let cluster = FakeCluster::start(3);
    cluster.state().leader = None;
    let error = cluster.client().with_timeout(SHORT).last_offset().unwrap_err();
    assert!(matches!(error, Error::NoLeader { .. }) && error.exit_code() == 3, "{error}");
    let error = Cluster::at(&[dead_address()]).unwrap().with_timeout(SHORT).last_offset().unwrap_err();
    assert!(matches!(error, Error::NoNodeReachable { .. }) && error.exit_code() == 3, "{error}");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(100));
            cluster.elect(2, Some(0));
        });
        assert_eq!(cluster.client().last_offset(), Ok(None));
    });
}

#[test]
fn member_at_the_address_of_another_cluster_is_skipped() {
    let cluster = FakeCluster::start(1);
    let foreign = FakeCluster::start(1);
    foreign.state().cluster_id = ClusterId(200);
    cluster.state().members = vec![(2, foreign.addresses[0])];
    cluster.state().leader = None;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(100));
            cluster.elect(1, Some(0));
        });
        assert_eq!(cluster.client().last_offset(), Ok(None));
    });
}

#[test]
fn answer_of_another_group_is_refused() {
    let mut answer = Vec::new();
    ServerMessage::Pong { request_id: 0 }.encode(GroupId(3), &mut answer);
    let answers = Cluster::at(&[server_that_sends(answer)]).unwrap().status().unwrap();
    let error = answers[0].1.as_ref().unwrap_err();
    assert!(error.to_string().contains("group 3"), "{error}");
}
