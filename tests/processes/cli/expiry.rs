//! Nodes that have to refuse new clients.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use rcgen::date_time_ymd;

use super::monitoring::metric;
use super::security::Files;
use crate::cluster::{TestCluster, http_get, run, spawn, unused_address, use_certificate, wait_for};

const EXPIRED: &str = "refuses new clients: its certificate is not valid now";
const NO_CLIENTS: &str = "refuses new clients: its clients file names nobody";

const BILLING: &str = "[billing]\nadmin = true\n";

/// Each node has a clients file of its own. The commands of this test get the certificate of `client`.
fn start(files: &Files, nodes: u16, clients: &str, client: PathBuf) -> TestCluster {
    use_certificate(Some(client));
    TestCluster::start_with(nodes, |settings| {
        files.secure(settings);
        let file = files.path().join(format!("clients-{}.toml", settings.node_id));
        fs::write(&file, clients).expect("a file");
        settings.security.clients = Some(file);
        settings.http.listen = Some(unused_address().parse().expect("an address"));
    })
}

fn wait_ready(cluster: &TestCluster, position: usize, reason: &str) {
    let expected = if reason.is_empty() { (200, "ok\n".to_owned()) } else { (503, format!("{reason}\n")) };
    // A node that was just started has not opened its port yet.
    let http = cluster.nodes[position].http.expect("an address");
    wait_for("/readyz", || http_get(http, "/readyz").ok().filter(|answer| *answer == expected));
}

/// Installs certificates for these nodes that end soon, and waits until they have ended.
fn expire(files: &Files, cluster: &TestCluster, positions: &[usize]) {
    // Enough time for the nodes to read them.
    let end = SystemTime::now() + Duration::from_secs(4);
    let end = end.duration_since(SystemTime::UNIX_EPOCH).expect("a time after 1970");
    for position in positions {
        let id = cluster.nodes[*position].id;
        let names = [&format!("node-{id}.tercet.internal")[..], "node.tercet.internal"];
        files.authority.issue_with(files.path(), &format!("node-{id}.pem"), &names, |params| {
            params.not_after = date_time_ymd(1970, 1, 1) + end;
        });
    }
    positions.iter().for_each(|position| wait_ready(cluster, *position, EXPIRED));
}

#[test]
fn leader_with_expired_certificate_is_replaced() {
    let files = Files::new();
    let cluster = start(&files, 3, BILLING, files.client("billing"));
    let leader = cluster.leader();
    expire(&files, &cluster, &[leader]);
    let http = cluster.nodes[leader].http.expect("an address");
    wait_for("another leader", || (metric(http, "tercet_is_leader") == 0.0).then_some(()));
    cluster.publish("a\n");
    assert_eq!(metric(http, "tercet_refuses_clients"), 1.0);
    let log = cluster.nodes[leader].wait_log(".pem has expired");
    let own = files.path().join(format!("node-{}.pem", cluster.nodes[leader].id));
    let cause = format!("the certificate in {} has expired", own.display());
    assert_eq!(log.matches(&cause).count(), 1, "{log}");
    assert!(log.contains("because new clients can't use this node: its certificate expires within a minute"));

    // It declines.
    let ended =
        run(&["transfer", "--servers", &cluster.servers(), "--to", &cluster.nodes[leader].id.to_string()]);
    assert_ne!(ended.code, Some(0), "{ended:?}");
    assert_eq!(metric(http, "tercet_is_leader"), 0.0);

    files.authority.node(files.path(), cluster.nodes[leader].id);
    wait_ready(&cluster, leader, "");
    cluster.assert_events(b"a\n");
}

#[test]
fn expired_cluster_serves_open_connections() {
    let files = Files::new();
    let mut cluster = start(&files, 3, BILLING, files.client("billing"));
    let servers = cluster.servers();
    let mut publisher = spawn(&["publish", "--topic", "t", "--servers", &servers]);
    publisher.feed(b"1\n");
    cluster.leader();
    expire(&files, &cluster, &[0, 1, 2]);
    let is_leader = |position: &usize| {
        metric(cluster.nodes[*position].http.expect("an address"), "tercet_is_leader") > 0.0
    };
    let leader = wait_for("a leader", || (0..3).find(is_leader));
    let events = || {
        let http = cluster.nodes[leader].http.expect("an address");
        metric(http, "tercet_committed_events_total")
    };
    let before = events();
    publisher.feed(b"2\n");
    wait_for("the event", || (events() > before).then_some(()));
    wait_for("the refusal of new clients", || {
        let refused = run(&["status", "--servers", &servers]);
        (refused.text() + &refused.stderr).contains("has a certificate that has expired").then_some(())
    });

    // Each leader asks each of the others at most once a minute.
    assert!(cluster.nodes.iter().all(|node| node.stderr().matches("asking node ").count() <= 2));

    // One of them restarts, and can't connect to the others until they have new files.
    let follower = &mut cluster.nodes[(leader + 1) % 3];
    follower.kill();
    follower.launch();
    wait_for("its warning", || follower.stderr().contains("has expired").then_some(()));
    for node in &cluster.nodes {
        files.authority.node(files.path(), node.id);
    }
    (0..3).for_each(|position| wait_ready(&cluster, position, ""));
    publisher.feed(b"3\n");
    publisher.wait().expect_code(0);
    cluster.assert_events(b"1\n2\n3\n");
}

#[test]
fn leader_without_clients_is_replaced() {
    let files = Files::new();
    let cluster = start(&files, 3, BILLING, files.client("billing"));
    let leader = cluster.leader();
    let http = cluster.nodes[leader].http.expect("an address");
    let file = files.path().join(format!("clients-{}.toml", cluster.nodes[leader].id));
    let mut publisher = spawn(&["publish", "--topic", "t", "--servers", &cluster.servers()]);
    publisher.feed(b"1\n");
    fs::write(&file, "").expect("a file");
    wait_for("another leader", || (metric(http, "tercet_is_leader") == 0.0).then_some(()));
    wait_ready(&cluster, leader, NO_CLIENTS);
    publisher.feed(b"2\n");
    publisher.wait().expect_code(0);
    fs::write(&file, BILLING).expect("a file");
    wait_ready(&cluster, leader, "");
    cluster.assert_events(b"1\n2\n");
}

#[test]
fn new_cluster_without_clients_is_ready() {
    let files = Files::new();
    let names = ["node-1.tercet.internal", "node.tercet.internal"];
    let admin = files.authority.issue(files.path(), "admin.pem", &names);
    let cluster = start(&files, 1, "", admin.clone());
    wait_ready(&cluster, 0, "");
    use_certificate(Some(files.client("billing")));
    run(&["status", "--servers", &cluster.servers()]).expect_code(3);
    wait_ready(&cluster, 0, NO_CLIENTS);
    use_certificate(Some(admin));
    let status = run(&["status", "--servers", &cluster.servers()]).expect_code(0).text();
    assert!(status.contains(NO_CLIENTS), "{status}");
}
