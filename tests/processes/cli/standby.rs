//! Standby nodes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};
use tercet::base::clock::NS_PER_S;
use tercet::base::ids::{ClusterId, GroupId};
use tercet::protocol::client::{ClientHello, ClientHelloReply, ClientMessage, Purpose, ServerMessage};
use tercet::protocol::frame::{ProtocolOffer, split_frame};

use crate::cluster::{CommandOutput, TestCluster, http_get, run, unused_address, wait_for};

fn member(cluster: &TestCluster, words: &[&str]) -> CommandOutput {
    run(&[&["member"], words, &["--servers", &cluster.server(0)]].concat())
}

fn row(cluster: &TestCluster, place: usize) -> Value {
    member(cluster, &["list", "--json"]).expect_code(0).json()["members"][place].clone()
}

fn notes(status: &Value) -> Vec<&str> {
    status["problems"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|problem| problem["note"].as_str())
        .collect()
}

/// The nodes that a server names in its hello.
fn members_for_clients(server: &str) -> Vec<u16> {
    let offer = ProtocolOffer::OURS;
    let purpose = Purpose::Publisher;
    let mut bytes = Vec::new();
    ClientMessage::Hello(ClientHello { offer, purpose, cluster_id: ClusterId(0), name: "near" })
        .encode(GroupId(0), &mut bytes);
    let mut stream = TcpStream::connect(server).expect("a node");
    stream.write_all(&bytes).expect("a node");
    bytes.clear();
    loop {
        if let Some((frame, _)) = split_frame(&bytes).expect("a frame") {
            let Ok(ServerMessage::HelloReply(ClientHelloReply::Accept(accept))) =
                ServerMessage::decode(frame)
            else {
                panic!("the node has refused the hello");
            };
            return accept.members.iter().map(|member| member.node_id.0).collect();
        }
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("an open stream");
        bytes.extend(byte);
    }
}

#[test]
fn standby_node_reads_and_shows_its_lag() {
    let mut cluster =
        TestCluster::start_with(1, |settings| settings.http.listen = unused_address().parse().ok());
    let far = cluster.add_standby();
    cluster.publish("a\nb\n");
    assert_eq!(cluster.read(far, "t"), b"a\nb\n");
    assert_eq!(cluster.status()[far]["role"], "standby");
    let even = json!({ "events_behind": 0, "behind_ms": 0.0, "restorable": true });
    wait_for("no lag", || (row(&cluster, far)["progress"] == even).then_some(()));
    assert!(member(&cluster, &["list"]).text().contains("\n2     standby  0 ms behind "));

    assert_eq!(members_for_clients(&cluster.server(0)), [1]);

    cluster.nodes[far].kill();
    cluster.publish("c\nd\ne\n");
    let status = wait_for("a problem", || {
        let status = run(&["status", "--servers", &cluster.server(0), "--json"]).expect_code(0).json();
        (status["standbys"][0]["connected"] == false).then_some(status)
    });
    assert_eq!(notes(&status), ["no connection to standby node 2"]);
    let progress = &status["standbys"][0]["progress"];
    assert!(progress["events_behind"] == 3 && progress["behind_ms"].as_f64() > Some(0.0), "{progress}");
    let (_, metrics) = http_get(cluster.nodes[0].http.unwrap(), "/metrics").unwrap();
    assert!(metrics.contains("tercet_standby_behind_events{peer=\"2\"} 3"), "{metrics}");
    cluster.nodes[far].start();
    cluster.assert_events(b"a\nb\nc\nd\ne\n");

    cluster.nodes[0].signal(Signal::STOP);
    let status = wait_for("no leader", || {
        let ended = run(&["status", "--servers", &cluster.server(far), "--json"]);
        Some(ended.json()).filter(|status| status["nodes"][0]["leader_id"].is_null())
    });
    assert_eq!(notes(&status), ["this standby node has no leader"]);
}

#[test]
fn only_promote_gives_a_standby_node_a_vote() {
    let mut cluster = TestCluster::start(1);
    let far = cluster.add_standby();
    let own = cluster.nodes[far].addresses();
    let add = ["add", "--node", "2", "--client", &own[0], "--peer", &own[1]];
    assert_eq!(member(&cluster, &add).expect_code(0).text(), "node 2 is a standby node, and has caught up\n");
    run(&["transfer", "--to", "2", "--servers", &cluster.server(0)]).expect_code(1);

    cluster.nodes[far].kill();
    member(&cluster, &["promote", "--node", "2", "--timeout", "300ms"]).expect_code(3);
    std::fs::remove_dir_all(&cluster.nodes[far].data_dir).unwrap();
    run(&["format", "--join", "--config", cluster.nodes[far].config()]).expect_code(0);
    cluster.nodes[far].start();
    assert_eq!(
        member(&cluster, &["replace", "--node", "2", "--json"]).expect_code(0).json()["role"],
        "standby"
    );
    assert_eq!(row(&cluster, far)["role"], "standby");

    member(&cluster, &["promote", "--node", "2"]).expect_code(0);
    assert_eq!(
        (&row(&cluster, far)["role"], &row(&cluster, far)["progress"]),
        (&json!("voter"), &Value::Null)
    );
    member(&cluster, &[&add[..], &["--standby"]].concat()).expect_code(1).expect_line("node 2 is a voter");
}

#[test]
fn impossible_standby_node_changes_nothing() {
    let add = |cluster: &TestCluster, id: u16, timeout| {
        let client = unused_address();
        let peer = unused_address();
        let id = id.to_string();
        member(
            cluster,
            &["add", "--standby", "--node", &id, "--client", &client, "--peer", &peer, "--timeout", timeout],
        )
    };
    let count = |cluster: &TestCluster| {
        member(cluster, &["list", "--json"]).json()["members"].as_array().map(Vec::len)
    };
    let full = TestCluster::start(1);
    for id in 2..=7 {
        // These nodes don't run.
        wait_for("a member", || {
            (add(&full, id, "100ms").code == Some(3) && count(&full) == Some(id.into())).then_some(())
        });
    }
    add(&full, 8, "30s").expect_code(1).expect_line("already has 7 members");
    assert_eq!(count(&full), Some(7));
    full.publish("a\n");
    let status = run(&["status", "--servers", &full.server(0), "--json"]).expect_code(0).json();
    assert_eq!(status["standbys"][5], json!({ "node_id": 7, "connected": false, "progress": null }));
}

#[test]
fn failed_promotion_leaves_a_standby_node() {
    let mut cluster = TestCluster::start(1);
    let far = cluster.add_standby();
    // For a moment, the leader takes it for a node that has caught up.
    cluster.nodes[far].signal(Signal::STOP);
    member(&cluster, &["promote", "--node", "2", "--timeout", "2s"]).expect_code(3);
    assert_eq!(row(&cluster, far)["role"], "standby");
}

#[test]
fn new_cluster_with_the_same_settings_does_not_erase_a_standby_node() {
    let mut cluster = TestCluster::start_trimmed();
    let far = cluster.add_standby();
    cluster.publish("precious\n");
    cluster.wait_in_sync();
    let mut standby = cluster.nodes.remove(far);
    standby.stop();
    cluster.format_again();
    cluster.publish([&[b'x'; 1_000_000][..], b"\n"].concat().repeat(35));
    (0..100).for_each(|_| cluster.publish("tick\n"));
    cluster.wait_deleted(1);
    let own = standby.addresses();
    let add = |client: &str| {
        member(
            &cluster,
            &["add", "--standby", "--node", "2", "--client", client, "--peer", &own[1], "--timeout", "2s"],
        )
    };
    standby.start();
    add(&own[0]).expect_code(1).expect_line("belongs to another cluster");
    // At this address, the command can't ask the node.
    add(&unused_address()).expect_code(3);
    assert_eq!(standby.wait_end(), Some(4), "{}", standby.stderr());
    let events = run(&["log", "export", "--uncommitted", "--data-dir", standby.data_dir.to_str().unwrap()]);
    assert!(events.expect_code(0).text().contains("precious"));
}

#[test]
fn restore_warns_if_a_standby_node_gets_a_vote() {
    let mut cluster = TestCluster::start(1);
    let far = cluster.add_standby();
    let backup = cluster.path("backup").display().to_string();
    let dir = cluster.path("new").display().to_string();
    run(&["backup", "--output", &backup, "--servers", &cluster.server(0)]).expect_code(0);
    run(&["restore", "--input", &backup, "--config", cluster.nodes[far].config(), "--data-dir", &dir])
        .expect_code(0)
        .expect_note("node 2 was a standby node");
}

/// A killed standby node may not have recorded its last commits.
#[test]
fn standby_node_takes_over_at_its_committed_index() {
    let mut cluster = TestCluster::start(1);
    let old_config = cluster.nodes[0].config().to_owned();
    let far = cluster.add_standby();
    cluster.publish("a\n");
    cluster.publish("b\n");
    assert_eq!(cluster.read(far, "t"), b"a\nb\n");
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    let input = cluster.nodes[far].data_dir.display().to_string();
    let verified = run(&["log", "verify", "--data-dir", &input]).expect_code(0).text();
    let (_, rest) = verified.split_once("committed up to ").expect("an index");
    let committed = rest.lines().next().expect("a line");

    std::fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
    let restored =
        run(&["restore", "--input", &input, "--until-index", committed, "--config", &old_config, "--json"])
            .expect_code(0);
    let count = restored.json()["last_offset"].as_u64().expect("an offset") as usize;
    assert!(!restored.stderr.contains("are kept, although"), "{restored:?}");
    assert!(
        count == 2 || restored.stderr.contains(&format!("It leaves out {} event", 2 - count)),
        "{restored:?}"
    );
    cluster.nodes[0].start();
    assert_eq!(cluster.read(0, "t"), b"a\nb\n"[..2 * count]);
}

/// A standby node and a consumer are away. Only one voter has the slack in its settings, because the largest value applies.
fn outlast_retention(retention_s: u64, outage: Duration) {
    let mut cluster = TestCluster::start_with(3, |settings| {
        settings.log.retention_age_ns = Some(retention_s * NS_PER_S);
        settings.log.retention_slack_age_ns = (settings.node_id.0 == 3).then_some(600 * NS_PER_S);
    });
    let voters = cluster.servers();
    run(&["transfer", "--servers", &voters, "--to", "1"]).expect_code(0);
    let standby = cluster.add_standby();
    let consume = || {
        run(&["subscribe", "--servers", &voters, "--consumer", "mailer", "--until-end"]).expect_code(0).text()
    };
    consume();
    cluster.nodes[standby].stop();
    let started = Instant::now();
    let mut lines = String::new();
    while started.elapsed() < outage {
        let line = format!("{}\n", lines.len());
        cluster.publish(&line);
        lines += &line;
        std::thread::sleep(Duration::from_millis(300));
    }
    cluster.nodes[standby].start();
    assert_eq!(cluster.read(standby, "t"), lines.as_bytes());
    assert_eq!(consume(), lines);
    cluster.wait_deleted(lines.lines().count() as u64);
}

#[test]
fn slack_age_outlasts_short_retention() {
    outlast_retention(1, Duration::from_secs(5));
}

#[test]
fn backup_from_a_new_node_warns_of_missing_lists() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(NS_PER_S));
    run(&[
        "subscribe",
        "--servers",
        &cluster.servers(),
        "--consumer",
        "rare",
        "--topic",
        "rare",
        "--until-end",
    ])
    .expect_code(0);
    cluster.publish("other\n");
    cluster.wait_deleted(1);
    // While a segment exists, the node can make its list again.
    let group = cluster.nodes[0].data_dir.join("group-0");
    crate::cluster::wait_for("the removal of its segment", || {
        let mut files = std::fs::read_dir(&group).expect("a directory").flatten();
        let has_event = |bytes: Vec<u8>| bytes.windows(5).any(|part| part == b"other");
        let is_stored = files.any(|file| {
            file.file_name().to_string_lossy().starts_with("seg-")
                && std::fs::read(file.path()).is_ok_and(has_event)
        });
        (!is_stored).then_some(())
    });
    cluster.nodes[0].stop();
    std::fs::remove_dir_all(group.join("topics")).expect("the lists");
    cluster.nodes[0].start();
    let new = cluster.add_node();
    let server = cluster.server(new);
    run(&["member", "remove", "--servers", &cluster.servers(), "--node", "1"])
        .expect_code(0)
        .expect_line("consumers such as 'rare' can stop");
    cluster.nodes[0].kill();
    let backup =
        run(&["backup", "--servers", &server, "--output", &cluster.path("backup").display().to_string()]);
    backup.expect_code(0).expect_line("consumer 'rare' needs a reset after a restore");
}

#[test]
fn new_node_gets_what_the_slack_holds() {
    let mut cluster = TestCluster::start_with(1, |settings| {
        settings.log.retention_age_ns = Some(NS_PER_S);
        settings.log.retention_slack_age_ns = Some(600 * NS_PER_S);
    });
    cluster.publish("deleted\n");
    cluster.wait_deleted(1);
    run(&["subscribe", "--servers", &cluster.servers(), "--consumer", "mailer", "--until-end"])
        .expect_code(0);
    cluster.publish("unread\n");
    std::thread::sleep(Duration::from_secs(3));
    let standby = cluster.add_standby();
    assert_eq!(cluster.read(standby, "t"), b"unread\n");
}

mod deep {
    #[test]
    fn slack_age_outlasts_two_minutes() {
        super::outlast_retention(3, super::Duration::from_secs(120));
    }
}
