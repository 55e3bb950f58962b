//! Events with ids are stored once, whoever publishes them.

use tercet::{Ack, Cluster, Error, Event, Publisher};

use super::permissions;
use crate::cluster::{CommandOutput, LIMIT, TestCluster, run, run_with, use_certificate};

fn client(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT)
}

fn try_publish(publisher: &mut Publisher, topic: &str, id: &str) -> Result<Ack, Error> {
    publisher.publish(Event::new(topic, id).with_attributes(&[("tercet.id", id.as_bytes())]))
}

/// The offset, and whether it is a duplicate.
fn publish(publisher: &mut Publisher, topic: &str, id: &str) -> (u64, bool) {
    let ack = try_publish(publisher, topic, id).expect("a leader");
    (ack.offset.expect("an offset"), ack.is_duplicate)
}

fn publish_lines(cluster: &TestCluster, lines: &str) -> CommandOutput {
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--id", "id", "--json"];
    run_with(&arguments, lines.as_bytes())
}

#[test]
fn id_counts_for_all_producers() {
    let mut cluster = TestCluster::start(3);
    let [mut first, mut second] = ["a", "b"].map(|name| client(&cluster).publisher(name).expect("a leader"));
    assert_eq!(publish(&mut first, "t", "1"), (1, false));
    assert_eq!(publish(&mut second, "t", "1"), (1, true));
    assert_eq!(publish(&mut second, "t", "2"), (2, false));
    assert_eq!(publish(&mut second, "other", "2"), (3, false));
    cluster.kill_and_restart();
    assert_eq!(publish(&mut first, "t", "2"), (2, true));
    assert_eq!(publish(&mut first, "t", "1"), (1, true));
    assert_eq!(client(&cluster).publisher("a").expect("a leader").next_sequence(), 4);
    cluster.assert_events(b"1\n2\n");
}

#[test]
fn only_the_exact_attribute_is_an_id() {
    let cluster = TestCluster::start(1);
    let mut publisher = client(&cluster).publisher("a").expect("a leader");
    for id in [String::new(), "x".repeat(256)] {
        let error = try_publish(&mut publisher, "t", &id).expect_err("a bad id");
        assert!(error.to_string().contains("bytes; use 1 to 255"), "{error}");
    }
    assert_eq!(publish(&mut publisher, "t", &"x".repeat(255)), (1, false));
    for name in ["tercet.ids", "tercet.ids", "id", "id"] {
        let ack = publisher.publish(Event::new("t", "").with_attributes(&[(name, b"1")]));
        assert!(!ack.expect("a leader").is_duplicate);
    }
}

#[test]
fn restored_cluster_knows_the_backups_ids() {
    let mut cluster = TestCluster::start(1);
    let open = |cluster: &TestCluster| client(cluster).anonymous_publisher().expect("a leader");
    publish(&mut open(&cluster), "t", "before");
    let backup = cluster.path("backup").to_string_lossy().into_owned();
    run(&["backup", "--servers", &cluster.servers(), "--output", &backup]).expect_code(0);
    publish(&mut open(&cluster), "t", "after");
    cluster.restore(&backup);
    assert_eq!(publish(&mut open(&cluster), "t", "before"), (1, true));
    assert!(!publish(&mut open(&cluster), "t", "after").1);
}

#[test]
fn client_cannot_suppress_the_events_of_another() {
    let dir = tempfile::tempdir().expect("a directory");
    let clients = "[shop]\npublish = ['t']\nread = ['t']\n[rival]\npublish = ['t']\n";
    let cluster = permissions::start(dir.path(), &["shop", "rival"], clients);
    let open = |name: &str| {
        let client = client(&cluster).with_tls_cert(dir.path().join(format!("{name}.pem")));
        client.and_then(|client| client.publisher(name)).expect("a leader")
    };
    for id in ["42", "shop/42"] {
        let error = try_publish(&mut open("rival"), "t", id).expect_err("a foreign id").to_string();
        assert!(
            error.contains(&format!("'rival' may not use the id '{id}'; begin it with 'rival/'")),
            "{error}"
        );
    }
    assert_eq!(publish(&mut open("rival"), "t", "rival/42"), (1, false));
    use_certificate(Some(dir.path().join("shop.pem")));
    assert_eq!(publish_lines(&cluster, "{\"id\":42}\n").expect_code(0).json()["duplicates"], 0);
    assert_eq!(publish(&mut open("shop"), "t", "shop/42"), (2, true));
}

#[test]
fn ids_need_their_cluster_version() {
    let cluster = TestCluster::start_with(1, |settings| settings.cluster_version_max = 4);
    let refused = publish_lines(&cluster, "{\"id\":1}\n").expect_code(1);
    assert!(
        refused
            .stderr
            .contains("event ids need cluster version 5, which node 1 does not support; upgrade it"),
        "{refused:?}"
    );
    cluster.assert_events(b"");
}

#[test]
fn publish_compares_lines_with_known_ids() {
    let cluster = TestCluster::start(1);
    let [one, two] = ["{\"id\":\"evt_1\"}\n", "{\"id\":2}\n"];
    assert_eq!(publish_lines(&cluster, &[one, one].concat()).expect_code(0).json()["duplicates"], 1);
    assert_eq!(publish_lines(&cluster, &[two, one].concat()).expect_code(0).json()["duplicates"], 1);
    let others = [two, "{\"id\":\"evt_1\",\"cents\":5}\n", one, "{\"id\":2,\"cents\":5}\n"];
    let refused = publish_lines(&cluster, &others.concat()).expect_code(2);
    let refused = refused.expect_line("line 2: id 'evt_1' belongs to another event, at offset 1");
    assert!(
        refused.stderr.contains("these lines: 4.") || !refused.stderr.contains("up to line 4"),
        "{refused:?}"
    );
    let late = publish_lines(&cluster, &[&one.repeat(1500), others[3], one].concat());
    late.expect_code(2).expect_line("line 1501: id '2' belongs to another event");
    publish_lines(&cluster, "{}\n").expect_code(2).expect_line("line 1 has no valid id");
    cluster.assert_events([one, two].concat().as_bytes());
}

#[test]
fn repeated_file_shows_the_same_conflict() {
    let cluster = TestCluster::start(1);
    publish_lines(&cluster, "{\"id\":1}\n").expect_code(0);
    let arguments =
        ["publish", "--servers", &cluster.servers(), "--topic", "t", "--id", "id", "--producer", "p"];
    for _ in 0..2 {
        run_with(&arguments, b"{\"id\":2}\n{\"id\":1}\n{\"id\":1,\"cents\":5}\n")
            .expect_code(2)
            .expect_line("line 3: id '1' belongs to another event, at offset 1. Such a line is not stored, but uses up")
            .expect_line("--producer 'p' --first-sequence 4");
    }
}

#[test]
fn new_line_with_a_used_sequence_is_reported() {
    let cluster = TestCluster::start(1);
    publish_lines(&cluster, "{\"id\":1}\n").expect_code(0);
    let servers = cluster.servers();
    let publish = |producer, lines: &str| {
        let arguments =
            ["publish", "--servers", &servers, "--topic", "t", "--id", "id", "--producer", producer];
        run_with(&arguments, lines.as_bytes())
    };
    // The search ends at a later event of the producer, or at the end of the log.
    for (producer, rest) in [("p", "{\"id\":2}\n"), ("q", "")] {
        publish(producer, &format!("{{\"id\":1,\"cents\":5}}\n{rest}")).expect_code(2);
        let corrected = publish(producer, &format!("{{\"id\":3,\"cents\":5}}\n{rest}"));
        corrected.expect_code(2).expect_line("line 1 is not in the log").expect_line("--first-sequence 2");
    }
    cluster.assert_events(b"{\"id\":1}\n{\"id\":2}\n");
}

#[test]
fn file_with_forgotten_ids_can_be_repeated() {
    let cluster = TestCluster::start_with(1, |settings| {
        (settings.producers.max, settings.producers.names_max) = (100, 100);
    });
    let lines: String = (0..1000).map(|line| format!("{{\"id\":{}}}\n", line / 2)).collect();
    let arguments = [
        "publish",
        "--servers",
        &cluster.servers(),
        "--topic",
        "t",
        "--id",
        "id",
        "--producer",
        "p",
        "--json",
    ];
    // If a slow node makes the command send again, the forgotten ids don't count as duplicates. So the log decides.
    run_with(&arguments, lines.as_bytes()).expect_code(0);
    assert_eq!(run_with(&arguments, lines.as_bytes()).expect_code(0).json()["duplicates"], 1000);
    cluster.assert_events(lines.split_inclusive('\n').step_by(2).collect::<String>().as_bytes());
}

#[test]
fn import_warns_of_a_small_table() {
    let cluster = TestCluster::start_with(1, |settings| {
        (settings.producers.max, settings.producers.names_max) = (100, 100);
    });
    let lines: String = (0..1000).map(|id| format!("{{\"id\":{id}}}\n")).collect();
    publish_lines(&cluster, &lines).expect_code(0).expect_line("for imports, use --producer instead of --id");
}
