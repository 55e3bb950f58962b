//! The commands of the playbooks. `tools/packages` and the test program `processes` run those that need whole machines.

use std::fs;

use tercet::{Cluster, Reject, StartAt};

use super::terminal::Terminal;
use crate::cluster::{TestCluster, http_get, unused_address, wait_for};
use crate::files::{find_block, root};
use crate::needs::require;

fn open(playbook: &str, cluster: &TestCluster) -> Terminal {
    Terminal::open(&format!("docs/playbooks/{playbook}.md"), cluster)
}

#[test]
fn add_and_remove_nodes() {
    let cluster = TestCluster::start(3);
    let mut terminal = open("add-and-remove-nodes", &cluster);
    let (mut node, addresses) = cluster.new_node(true, &|_| ());
    terminal.replace("/etc/tercet/cluster.toml", node.config());
    terminal.replace("tercet-4:9001", addresses.client);
    terminal.replace("tercet-4:9101", addresses.peer);
    terminal.run("tercet format");
    node.start();
    terminal.run("member add");
    terminal.run("member remove").expect_shown();
    terminal.assert_all_used_except(&[]);
}

#[test]
fn back_up_and_restore() {
    const PAGE: &str = "docs/playbooks/back-up-and-restore.md";
    let mut cluster = TestCluster::start(1);
    let mut terminal = Terminal::open(PAGE, &cluster);
    terminal.shell("tercet backup --output backups/billing");
    cluster.publish("good\n");
    terminal.replace("2026-12-21T09:30:00Z", terminal.shell("date --utc +%FT%T.%NZ").text().trim());
    cluster.publish("bad\n".repeat(1706));
    terminal.run("backup --output /backup/billing-").expect_part("offset 1707").expect_shown_words();
    terminal.run("backup --update").expect_part("offset 1707");
    terminal.replace("0 2 * * * backup ", "");
    terminal.replace("--tls-cert /etc/tercet/backup.pem", "");
    terminal.shell(&terminal.adapt(&find_block(PAGE, "text", "0 2 * * *")));
    terminal.run("log export");
    terminal.shell("wc -l < events.ndjson").expect_text("4\n");

    cluster.nodes[0].stop();
    terminal.run("mkdir old");
    terminal.run("--until").expect_part("up to offset 1\n");
    terminal.run("old-discarded");
    terminal.run("-21 --config").expect_part("up to offset 1707").expect_shown_words();
    cluster.nodes[0].start();
    terminal.run("topic keep orders").expect_part("is kept for 2600d, from offset 1 on");
    terminal.run("topic keep '*' --stop");
    terminal.replace("bb5f7824241862a832c5311ad1cd53b8", cluster.id());
    terminal.replace("10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001", cluster.servers());
    terminal.shell(&terminal.adapt(&find_block(PAGE, "text", "TERCET_SERVERS=")));
    terminal.shell("tercet subscribe --until-end | wc -l").expect_text("1707\n");
    // `.ci/deep backups` runs the commands for S3 against a real server.
    terminal.assert_all_used_except(&["kubectl", "s3://"]);
}

#[test]
fn lost_quorum() {
    require(&["rsync"]);
    let mut cluster = TestCluster::start(3);
    cluster.publish("survives\n");
    cluster.wait_in_sync();
    for node in &mut cluster.nodes {
        node.stop();
    }
    let mut source = open("lost-quorum", &cluster);
    source.run("log verify").expect_shown_words();
    open("back-up-and-restore", &cluster).run("mkdir old");
    for node in &cluster.nodes[1..] {
        fs::remove_dir_all(&node.data_dir).expect("a data directory");
        fs::create_dir(&node.data_dir).expect("a writable directory");
        let mut terminal = open("lost-quorum", &cluster);
        terminal.replace("tercet-2:/var/lib/tercet", node.data_dir.display());
        terminal.run("rsync");
        terminal.replace("/var/lib/tercet", node.data_dir.display());
        terminal.replace("/etc/tercet/cluster.toml --node-id 1", node.config());
        terminal.run("tercet restore");
    }
    source.shell(&source.adapt("mv -T /var/lib/tercet/old /var/lib/tercet/old-newest"));
    source.run("tercet restore");
    for node in &mut cluster.nodes {
        node.start();
    }
    cluster.assert_events(b"survives\n");
    source.assert_all_used_except(&["rsync"]);
}

/// One node whose first event, an order, is only in the archive.
fn start_with_archive() -> TestCluster {
    let cluster = TestCluster::start_with(1, |settings| {
        settings.log.retention_bytes = Some(8 << 20);
        settings.log.retention_slack_bytes = Some(0);
    });
    let mut terminal = Terminal::open("docs/RETENTION.md", &cluster);
    terminal.run("topic keep 'orders.*'");
    terminal.shell("echo tea | tercet publish --topic orders.old");
    cluster.publish(("x".repeat(1_000_000) + "\n").repeat(35));
    cluster.wait_deleted(1);
    cluster.wait_log_start();
    cluster
}

#[test]
fn archive_has_gaps() {
    let mut cluster = start_with_archive();
    let mut terminal = open("archive-has-gaps", &cluster);
    let lose_archive = terminal.adapt("rm /var/lib/tercet/group-0/archive/*");
    terminal.shell("tercet backup --output DIR");
    cluster.nodes[0].stop();
    terminal.shell(&lose_archive);
    terminal.run("import-archive");
    cluster.nodes[0].start();
    assert_eq!(cluster.read(0, "orders.old"), b"tea\n");

    cluster.nodes[0].stop();
    terminal.shell(&lose_archive);
    cluster.nodes[0].start();
    wait_for("the gap", || terminal.shell("tercet topic keep").text().contains("it lacks").then_some(()));
    terminal.run("topic keep\n").expect_shown_columns();
    terminal.run("--accept-loss");
    terminal.shell("tercet topic keep").expect_part("given up: the offsets 1 to");
    terminal.assert_all_used_except(&[]);
}

#[test]
fn disk_full() {
    let cluster = start_with_archive();
    let mut terminal = open("disk-full", &cluster);
    terminal.run("--for 90d");
    terminal.shell("tercet topic keep").expect_part("90d");
    let is_readable = |terminal: &Terminal| {
        terminal
            .shell("tercet subscribe --topic orders.old --until-end")
            .text()
            .lines()
            .any(|line| line == "tea")
    };
    assert!(is_readable(&terminal));
    terminal.run("topic erase");
    assert!(!is_readable(&terminal));
    terminal.run("--stop");
    assert!(!terminal.shell("tercet topic keep").text().contains("90d"));
    terminal.assert_all_used_except(&[]);
}

#[test]
fn dead_letters() {
    require(&["jq"]);
    let cluster = TestCluster::start(1);
    cluster.publish("3 teapots\n");
    let client = Cluster::new(&cluster.servers()).expect("addresses");
    let mut consumer = client.consumer("scores", StartAt::Earliest, "t").expect("a leader");
    let waker = consumer.waker();
    let ended = consumer.run(|_, _| {
        waker.wake()?;
        Err(Reject::new("no such product").into())
    });
    ended.expect("a leader");
    drop(consumer);

    let mut terminal = open("dead-letters", &cluster);
    terminal.run("uniq").expect_part("1 scores.dead-letter");
    terminal.run("--offset 2").expect_part("1 published again");
    terminal.replace("POSITION", 2);
    terminal.replace("TOPIC", "t");
    terminal.replace("NAME", "scores");
    // The retry and its record have the offsets 3 to 5.
    cluster.publish("6\n7\n8\n");
    terminal.run("POSITION").expect_part(r#""offset":6,"#);
    terminal.run("consumer reset");
    terminal.shell("tercet subscribe --consumer scores --topic t --until-end").expect_text("8\n");
    // `processes` compares the output of these commands.
    terminal.assert_all_used_except(&["--topic scores.dead-letter", "consumer retry scores\n"]);
}

#[test]
fn inspection() {
    require(&["jq", "ss"]);
    let cluster = TestCluster::start(3);
    let mut terminal = open("debug", &cluster);
    terminal.run("export TERCET_SERVERS");
    terminal.run("tercet status").expect_part("leader");
    for (file, word) in [("status.json", "leader_id"), ("top.txt", "leader"), ("settings.txt", "data_dir")] {
        terminal.run(file);
        terminal.shell(&format!("cat {file}")).expect_part(word);
    }
    terminal.assert_all_used_except(&[]);

    let mut upgrade = open("upgrade", &cluster);
    upgrade.run("downgrade_possible").expect_part("[3,11,false]");
    upgrade.shell("tercet status --json | jq '.nodes[].version'").expect_part(env!("CARGO_PKG_VERSION"));

    let client = Cluster::new(&cluster.server(0)).expect("an address");
    let _subscriber = client.subscribe(StartAt::Latest, "").expect("a node");
    let mut terminal = open("too-many-clients", &cluster);
    terminal.replace("9001", cluster.nodes[0].client.port());
    terminal.run("ss -").expect_part(" 127.0.0.1\n");
    terminal.assert_all_used_except(&[]);
}

#[test]
fn monitor() {
    const PAGE: &str = "docs/playbooks/monitor.md";
    require(&["curl", "openssl", "promtool"]);
    let http = unused_address();
    let cluster = TestCluster::start_with(1, |settings| settings.http.listen = http.parse().ok());
    cluster.publish("ready\n");
    let mut terminal = Terminal::open(PAGE, &cluster);
    terminal.replace("tercet-1:9201", &http);
    terminal.run("/readyz").expect_shown();

    let rules = root().join("tools/monitoring/tercet-alerts.yaml");
    fs::copy(rules, terminal.path("tercet-alerts.yaml")).expect("a writable directory");
    // Debian's build lacks the discovery of pods, so only their labels are checked.
    let pods = find_block(PAGE, "yaml", "kubernetes_sd_configs");
    let (_discovery, labels) = pods.split_once("role: pod\n").expect("a role");
    terminal.write("prometheus.yaml", &(find_block(PAGE, "yaml", "static_configs") + labels));
    terminal.shell("promtool check config prometheus.yaml").expect_part("rules found");

    let address = unused_address();
    terminal.replace("LIST", format!("{} --listen {address}", cluster.servers()));
    terminal.run("openssl rand");
    let _web = terminal.start("tercet web").wait_for_port(&address);
    assert_eq!(http_get(address.parse().expect("an address"), "/v1/events").expect("an answer").0, 401);
    terminal.shell(&format!("curl --user :$(cat token) {address}/v1/events")).expect_part("ready");
    terminal.assert_all_used_except(&[]);
}

#[test]
fn rehearsal_at_the_second_site() {
    let mut cluster = TestCluster::start(3);
    let (mut rehearsal, _) =
        cluster.new_node(false, &|settings| settings.data_dir.set_file_name("rehearsal"));
    let mut terminal = open("second-site", &cluster);
    // The standby node has the same id, so its settings would replace this file.
    fs::rename(&rehearsal.config, terminal.path("rehearsal.toml")).expect("a writable directory");
    rehearsal.config = terminal.path("rehearsal.toml");
    let standby = cluster.add_standby();
    cluster.publish("copied\n");
    cluster.wait_in_sync();
    terminal.run("member list\n").expect_part("standby node 4: ").expect_shown_columns();

    cluster.nodes[standby].stop();
    terminal.replace("/var/lib/tercet", cluster.nodes[standby].data_dir.display());
    terminal.run("rehearsal.toml");
    cluster.nodes[standby].start();
    rehearsal.start();
    terminal
        .shell(&format!("tercet subscribe --servers {} --count 1", rehearsal.client))
        .expect_part("copied\n");
}
