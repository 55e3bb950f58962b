//! Copies of data directories that run beside the cluster.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use tercet::config::Settings;

use super::security::Files;
use crate::cluster::{
    TestCluster, TestNode, create_node, run, run_with, spawn, spawn_program, unused_address, use_certificate,
    wait_for,
};

#[derive(Clone, Copy)]
enum Kind {
    /// The machine of one node.
    Clone,
    /// The volumes of all nodes. Each copy finds the next one, and still has the original's address for the third.
    Staging,
}

/// Copies the directories of running nodes. `round` chooses the cloned one.
fn make_copies(cluster: &TestCluster, kind: Kind, round: usize) -> Vec<TestNode> {
    let dir = cluster.path("copies");
    std::fs::create_dir(&dir).expect("a new directory");
    let addresses = [(); 3].map(|()| [unused_address(), unused_address()]);
    let copy = |place: usize| {
        let node = &cluster.nodes[place];
        let mut settings = Settings::from_file(&node.config).expect("valid settings");
        settings.data_dir = dir.join(node.id.to_string());
        node.signal(Signal::STOP);
        let copied =
            spawn_program(Command::new("cp").arg("-a").args([&node.data_dir, &settings.data_dir])).wait();
        node.signal(Signal::CONT);
        copied.expect_code(0);
        let next = matches!(kind, Kind::Staging).then_some((place + 1) % 3);
        for moved in next.into_iter().chain([place]) {
            settings.nodes[moved].client = addresses[moved][0].parse().expect("an address");
            settings.nodes[moved].peer = addresses[moved][1].parse().expect("an address");
        }
        create_node(&dir, &settings)
    };
    (0..3).filter(|place| matches!(kind, Kind::Staging) || *place == round % 3).map(copy).collect()
}

/// A copy of node 3 that reaches no real node, and so accepts clients.
fn make_isolated_copy(cluster: &TestCluster) -> TestNode {
    let copy = make_copies(cluster, Kind::Clone, 2).remove(0);
    let mut settings = Settings::from_file(&copy.config).expect("valid settings");
    for node in &mut settings.nodes[..2] {
        node.peer = unused_address().parse().expect("an address");
    }
    std::fs::write(&copy.config, settings.render()).expect("a writable file");
    copy
}

/// Publishes numbered lines during `work`, and returns them.
fn with_load(servers: &str, work: impl FnOnce()) -> String {
    let mut publisher = spawn(&["publish", "--servers", servers, "--topic", "t"]);
    let is_done = AtomicBool::new(false);
    let mut lines = String::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for burst in (0..2000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let new: String = (0..50).map(|line| format!("{burst}.{line}\n")).collect();
                publisher.feed(new.as_bytes());
                lines += &new;
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        work();
        is_done.store(true, Ordering::Relaxed);
    });
    publisher.wait().expect_code(0);
    lines
}

/// One field of each node's status. On a busy machine, a node can answer too late.
fn wait_for_field(cluster: &TestCluster, name: &str) -> Vec<serde_json::Value> {
    wait_for("the status of all nodes", || {
        let values = Vec::from_iter(cluster.status().iter().map(|row| row[name].clone()));
        values.iter().all(|value| !value.is_null()).then_some(values)
    })
}

/// Odd rounds have certificates.
fn run_beside_copies(kind: Kind, round: usize) {
    let files = (round % 2 == 1).then(Files::new);
    use_certificate(files.as_ref().map(|files| files.client("billing")));
    let mut cluster = TestCluster::start_with(3, |settings| {
        // Only a copy may cause an election, and no pause of the machine.
        settings.election.missed_heartbeats = 60;
        files.iter().for_each(|files| files.secure(settings));
    });
    cluster.wait_in_sync();
    let mut copies = make_copies(&cluster, kind, round);
    let lines = with_load(&cluster.servers(), || {
        let terms = wait_for_field(&cluster, "term");
        copies.iter_mut().for_each(TestNode::start);
        for copy in &copies {
            copy.wait_log(&format!("this is a copy of node {}, which runs at", copy.id));
            let status = || run(&["status", "--servers", &copy.client.to_string()]).text();
            wait_for("the copy's status", || status().contains("a copy of a node that runs").then_some(()));
            let warning = "a copy of this node runs elsewhere";
            assert_eq!(cluster.nodes[usize::from(copy.id) - 1].wait_log(warning).matches(warning).count(), 1);
        }
        // The copies dial twice a second, also while a real node is down.
        let follower = (cluster.leader() + 1 + round / 6 % 2) % 3;
        cluster.nodes[follower].kill();
        std::thread::sleep(Duration::from_millis(700));
        cluster.nodes[follower].start();
        wait_for("the restarted node", || cluster.status()[follower]["leader_id"].as_u64());
        assert_eq!(wait_for_field(&cluster, "term"), terms, "an election");
    });
    cluster.assert_events(lines.as_bytes());
    assert_eq!(wait_for_field(&cluster, "rolled_back"), [false; 3]);
}

#[test]
fn clone_displaces_no_node() {
    run_beside_copies(Kind::Clone, 0);
}

#[test]
fn staging_with_certificates_displaces_no_node() {
    run_beside_copies(Kind::Staging, 1);
}

#[test]
fn copy_with_the_same_start_is_refused() {
    let mut cluster = TestCluster::start(3);
    cluster.wait_in_sync();
    cluster.nodes.iter_mut().for_each(TestNode::kill);
    cluster.nodes[2].start();
    let mut copy = make_copies(&cluster, Kind::Clone, 2).remove(0);
    copy.start();
    cluster.nodes[..2].iter_mut().for_each(TestNode::start);
    copy.wait_log("this is a copy of node 3");
    cluster.publish("real\n");
    cluster.assert_events(b"real\n");
}

#[test]
fn client_of_a_copy_never_reaches_the_cluster() {
    let cluster = TestCluster::start(3);
    cluster.wait_in_sync();
    let mut copy = make_copies(&cluster, Kind::Clone, 2).remove(0);
    copy.start();
    let address = copy.client.to_string();
    run_with(&["publish", "--servers", &address, "--topic", "t", "--timeout", "2s"], b"test\n")
        .expect_code(3);
    run(&["topic", "keep", "t", "--forever", "--servers", &address, "--timeout", "2s"]).expect_code(3);
    let status = run(&["status", "--servers", &format!("{},{address}", cluster.servers())]).text();
    assert!(status.contains("two processes answer as node 3"), "{status}");
    cluster.assert_events(b"");
}

#[test]
fn client_of_a_stopped_copy_stays_away_too() {
    let cluster = TestCluster::start(3);
    cluster.wait_in_sync();
    let mut copy = make_isolated_copy(&cluster);
    copy.start();
    let mut publisher =
        spawn(&["publish", "--servers", &copy.client.to_string(), "--topic", "t", "--timeout", "4s"]);
    publisher.feed(b"test\n");
    std::thread::sleep(Duration::from_secs(1));
    copy.kill();
    publisher.wait().expect_code(3);
    cluster.assert_events(b"");
}

#[test]
fn client_warns_if_it_cannot_tell_a_copy() {
    let mut cluster = TestCluster::start(3);
    cluster.wait_in_sync();
    // The copy serves clients only if its files say that the first election is over.
    cluster.nodes[2].stop();
    cluster.nodes[2].start();
    cluster.wait_in_sync();
    let mut copy = make_copies(&cluster, Kind::Clone, 2).remove(0);
    cluster.nodes[2].stop();
    cluster.publish("real\n");
    // The real nodes reply to its dials.
    copy.start();
    copy.wait_log("no answer");
    let address = copy.client.to_string();
    let listed = run(&["consumer", "list", "--servers", &address]).expect_code(0);
    assert!(listed.stderr.contains("it may have changed sides"), "{}", listed.stderr);
    assert_eq!(run(&["consumer", "list", "--servers", &cluster.server(0)]).expect_code(0).stderr, "");
    let read = run(&["subscribe", "--servers", &address, "--from", "latest", "--until-offset", "1"]);
    assert!(read.stderr.contains("starts after its own last event, at offset 1"), "{}", read.stderr);
}

#[test]
fn subscriber_warns_at_a_listed_copy() {
    let mut cluster = TestCluster::start(3);
    cluster.publish("real\n");
    cluster.wait_in_sync();
    let mut copy = make_copies(&cluster, Kind::Clone, 2).remove(0);
    let out = cluster.path("out");
    let script =
        format!("exec \"$0\" subscribe --servers {},{} >\"$1\" 2>&1", cluster.server(2), copy.client);
    let _subscriber = spawn_program(
        Command::new("sh").args(["-c", &script]).arg(crate::cluster::tercet().get_program()).arg(&out),
    );
    let wait_output =
        |text| wait_for(text, || std::fs::read_to_string(&out).ok()?.contains(text).then_some(()));
    wait_output("real");
    cluster.nodes[2].kill();
    copy.start();
    wait_output("it may have changed sides");
}

#[test]
fn commands_stay_out_of_a_cluster_with_equal_settings() {
    let mut cluster = TestCluster::start(3);
    cluster.publish("old\n");
    cluster.wait_in_sync();
    let mut old = make_isolated_copy(&cluster);
    cluster.format_again();
    cluster.publish("new\n");
    cluster.nodes[2].stop();
    old.start();
    run(&["consumer", "list", "--servers", &old.client.to_string(), "--timeout", "2s"]).expect_code(3);
}

#[test]
fn later_clients_of_staging_stay_away() {
    let mut cluster = TestCluster::start(3);
    cluster.wait_in_sync();
    let mut copies = make_copies(&cluster, Kind::Staging, 0);
    // The copies find only each other, but the first one reports the originals' addresses for clients.
    let all = Vec::from_iter(copies.iter().map(|copy| Settings::from_file(&copy.config).unwrap()));
    for (place, copy) in copies.iter_mut().enumerate() {
        let mut settings = Settings::from_file(&copy.config).unwrap();
        for other in (0..3).filter(|other| *other != place) {
            settings.nodes[other].peer = all[other].nodes[other].peer.clone();
            settings.nodes[other].client = cluster.server(other).parse().unwrap();
        }
        std::fs::write(&copy.config, settings.render()).unwrap();
        copy.start();
    }
    let servers = Vec::from_iter(copies.iter().map(|copy| copy.client.to_string())).join(",");
    run(&["transfer", "--servers", &servers, "--to", "1", "--timeout", "60s"]).expect_code(0);
    let staging = tercet::Cluster::new(&copies[0].client.to_string()).unwrap();
    let publish =
        |client: &tercet::Cluster| client.anonymous_publisher()?.publish(tercet::Event::new("t", "test"));
    publish(&staging).unwrap();
    cluster.nodes[0].stop();
    copies.iter_mut().for_each(TestNode::kill);
    assert!(publish(&staging.with_timeout(Duration::from_secs(2))).is_err());
    assert_eq!(cluster.read(1, "t"), b"");
}

#[test]
fn used_directory_is_refused_with_certificates_too() {
    let files = Files::new();
    use_certificate(Some(files.client("billing")));
    let [cluster, other] =
        [1, 2].map(|nodes| TestCluster::start_with(nodes, |settings| files.secure(settings)));
    let [client, peer] = other.nodes[1].addresses();
    run(&[
        "member",
        "add",
        "--servers",
        &cluster.servers(),
        "--node",
        "2",
        "--client",
        &client,
        "--peer",
        &peer,
    ])
    .expect_code(1)
    .expect_line("belongs to another cluster");
}

#[test]
fn copy_of_an_only_voter_stops_accepting_events() {
    let mut cluster = TestCluster::start(1);
    cluster.add_standby();
    cluster.wait_in_sync();
    let mut copy = make_copies(&cluster, Kind::Clone, 0).remove(0);
    cluster.nodes[1].signal(Signal::STOP);
    copy.start();
    let client = tercet::Cluster::new(&copy.client.to_string()).unwrap();
    wait_for("the copy's election", || client.last_offset().ok());
    let mut early = client.with_timeout(Duration::from_secs(3)).anonymous_publisher().unwrap();
    cluster.nodes[1].signal(Signal::CONT);
    copy.wait_log("this node takes no part: its data directory is a copy");
    assert!(early.publish(tercet::Event::new("t", "test")).is_err());
    let publish = ["publish", "--servers", &copy.client.to_string(), "--topic", "t", "--timeout", "1s"];
    cluster.nodes[1].stop();
    run_with(&publish, b"test\n").expect_code(3);
    let backup = format!("backup --output {} --timeout 1s", cluster.path("backup").display());
    for words in ["table get t k --timeout 1s", "topic keep t --forever --timeout 1s", &backup, "status"] {
        let mut command = crate::cluster::tercet();
        command.args(words.split(' ')).env("TERCET_SERVERS", copy.client.to_string());
        let refused = spawn_program(&mut command).wait().expect_code(3);
        assert!(refused.stderr.contains("may run on a copy"), "{words}: {}", refused.stderr);
    }
    cluster.publish("real\n");
}

#[test]
fn copies_of_a_majority_accept_no_events() {
    let cluster = TestCluster::start(3);
    cluster.wait_in_sync();
    let mut copies = make_copies(&cluster, Kind::Staging, 0);
    // The first two find each other, and the real third node.
    let mut second = Settings::from_file(&copies[1].config).unwrap();
    second.nodes = Settings::from_file(&copies[0].config).unwrap().nodes;
    std::fs::write(&copies[1].config, second.render()).unwrap();
    copies[..2].iter_mut().for_each(TestNode::start);
    copies[0].wait_log("is the leader");
    copies[..2].iter().for_each(|copy| drop(copy.wait_log("node 3 refuses this node")));
    let servers = format!("{},{}", copies[0].client, copies[1].client);
    run_with(&["publish", "--servers", &servers, "--topic", "t", "--timeout", "1s"], b"test\n")
        .expect_code(3);
}

#[test]
fn status_tells_a_single_node_from_its_copy() {
    let cluster = TestCluster::start(1);
    let mut copy = make_copies(&cluster, Kind::Clone, 0).remove(0);
    copy.start();
    let status = run(&["status", "--servers", &format!("{},{}", cluster.servers(), copy.client)]).text();
    assert!(
        status.contains("two processes answer as node 1") && !status.contains("second cluster"),
        "{status}"
    );
}

#[test]
fn client_of_a_single_copy_warns_at_the_original() {
    let cluster = TestCluster::start(1);
    cluster.publish("old\n");
    let mut copy = make_copies(&cluster, Kind::Clone, 0).remove(0);
    let mut settings = Settings::from_file(&copy.config).unwrap();
    settings.listen.client = Some(copy.client);
    settings.nodes[0].client = cluster.server(0).parse().unwrap();
    std::fs::write(&copy.config, settings.render()).unwrap();
    copy.start();
    let address = copy.client.to_string();
    let mut publisher = spawn(&["publish", "--servers", &address, "--topic", "t"]);
    publisher.feed(b"test\n");
    run(&["subscribe", "--servers", &address, "--count", "2"]).expect_code(0);
    copy.kill();
    publisher.feed(b"another test\n");
    let stderr = publisher.wait().stderr;
    assert!(stderr.contains("it may have changed sides"), "{stderr}");
}

mod deep {
    use super::{Kind, run_beside_copies};

    const ROUNDS: usize = 50;
    /// The rounds mostly wait.
    const THREADS: usize = 3;

    fn repeat(kind: Kind) {
        std::thread::scope(|scope| {
            for first in 0..THREADS {
                scope.spawn(move || {
                    (first..ROUNDS).step_by(THREADS).for_each(|round| run_beside_copies(kind, round))
                });
            }
        });
    }

    #[test]
    fn fifty_clones_displace_no_node() {
        repeat(Kind::Clone);
    }

    #[test]
    fn fifty_staging_copies_displace_no_node() {
        repeat(Kind::Staging);
    }
}
