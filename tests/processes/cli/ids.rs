//! Events with ids are stored once, whoever publishes them.

use std::assert_matches;
use std::time::Duration;

use tercet::{Ack, Cluster, Error, Event, Publisher};

use super::permissions;
use crate::cluster::{CommandOutput, LIMIT, TestCluster, run, run_with, use_certificate, wait_for};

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
    let error = try_publish(&mut open("shop"), "t", "shop/42").expect_err("another body");
    assert_matches!(error, Error::IdReused { offset: Some(2), .. });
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
            .expect_line("`tail -n +4` into the same command, without --input, and with `--first-sequence 4 ");
    }
}

#[test]
fn advice_after_an_early_end_passes_no_conflict() {
    let cluster = TestCluster::start(1);
    publish_lines(&cluster, "{\"id\":2}\n{\"id\":4}\n").expect_code(0);
    let servers = cluster.servers();
    let publish_from = |first: u64, more: &[&str]| {
        let lines = String::from_iter((first..=5).map(|id| format!("{{\"id\":{id},\"cents\":5}}\n")));
        let arguments = ["publish", "--servers", &servers, "--topic", "t", "--id", "id", "--producer", "p"];
        run_with(
            &[&arguments[..], &["--first-sequence", &first.to_string()], more].concat(),
            lines.as_bytes(),
        )
    };
    let stderr = publish_from(1, &["--ack-log", "/dev/full"]).stderr;
    // The first acknowledgement can end the run before the refusal arrives.
    let stops_at_conflict = stderr.contains("line 2: id '2'") || stderr.contains("from line 2 on");
    assert!(stops_at_conflict && stderr.contains("Another run replaces the ack log"), "{stderr}");

    publish_from(1, &["--keep-first"]).expect_code(0);
    publish_from(1, &[]).expect_code(2).expect_line("line 2: id '2'").expect_line("these lines: 4.");
    publish_from(3, &[]).expect_code(2).expect_line("line 2: id '4'").expect_line("--first-sequence 6 ");
    publish_from(5, &[]).expect_code(0);
}

#[test]
fn deleted_event_is_still_compared() {
    let cluster = TestCluster::start_trimmed();
    let first = publish_lines(&cluster, "{\"id\":1}\n").expect_code(0).json()["last_offset"].as_u64();
    wait_for("retention", || {
        cluster.publish([&[b'x'; 1_000_000][..], b"\n"].concat());
        (cluster.status()[0]["first_offset"].as_u64() > first).then_some(())
    });
    assert_eq!(publish_lines(&cluster, "{\"id\":1}\n").expect_code(0).json()["duplicates"], 1);
    publish_lines(&cluster, "{\"id\":1,\"cents\":5}\n")
        .expect_code(2)
        .expect_line("line 1: id '1' belongs to another");
}

#[test]
fn advice_for_a_missing_row_keeps_the_producer_and_newer_rows() {
    let cluster = TestCluster::start(1);
    let line = "{\"id\":1}\n";
    publish_lines(&cluster, line).expect_code(0);
    let put =
        format!("publish --topic t --id id --key id --rows --producer p --servers {}", cluster.servers());
    run_with(&Vec::from_iter(put.split(' ')), line.as_bytes())
        .expect_code(2)
        .expect_line("`tail -n +2` into the same command")
        .expect_line("--first-sequence 2 ")
        .expect_line("leave out a line if a later line has put or deleted its key");
}

#[test]
fn other_id_makes_another_event() {
    let cluster = TestCluster::start(1);
    let publish = |options: &str| {
        let command = format!("publish --topic t --servers {} {options}", cluster.servers());
        run_with(&Vec::from_iter(command.split(' ')), b"{\"a\":1,\"b\":2}\n")
    };
    publish("--producer p").expect_code(0);
    publish("--producer p --id a").expect_code(2).expect_line("other options for keys, ids");
    publish("--producer q --id a").expect_code(0);
    assert_eq!(publish("--producer q --id a").expect_code(0).stderr, "");
    publish("--producer q --id b").expect_code(2).expect_line("line 1 is not the event");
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
    for (producer, rest) in [("p", "{\"id\":2}\n"), ("q", "")] {
        publish(producer, &format!("{{\"id\":1,\"cents\":5}}\n{rest}")).expect_code(2);
        let corrected = publish(producer, &format!("{{\"id\":3,\"cents\":5}}\n{rest}"));
        corrected.expect_code(2).expect_line("line 1 is not the event").expect_line("--first-sequence next");
    }
    cluster.assert_events(b"{\"id\":1}\n{\"id\":2}\n");
}

#[test]
fn file_with_forgotten_ids_can_be_repeated() {
    let cluster = TestCluster::start(1);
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
    run_with(&arguments, lines.as_bytes()).expect_code(0);
    cluster.forget_ids("t");
    assert_eq!(run_with(&arguments, lines.as_bytes()).expect_code(0).json()["duplicates"], 1000);
    cluster.assert_events(lines.split_inclusive('\n').step_by(2).collect::<String>().as_bytes());
}

fn numbered(ids: impl IntoIterator<Item = u64>) -> String {
    ids.into_iter().map(|id| format!("{{\"id\":{id}}}\n")).collect()
}

fn count_duplicates(cluster: &TestCluster, ids: impl IntoIterator<Item = u64>) -> u64 {
    publish_lines(cluster, &numbered(ids)).expect_code(0).json()["duplicates"].as_u64().expect("a number")
}

fn run_ids(cluster: &TestCluster, options: &str) -> CommandOutput {
    run(&Vec::from_iter(format!("ids --servers {} {options}", cluster.servers()).split_whitespace()))
}

#[test]
fn large_import_can_be_repeated() {
    let mut cluster = TestCluster::start(1);
    assert_eq!(count_duplicates(&cluster, 0..110_000), 0);
    cluster.kill_and_restart();
    assert_eq!(count_duplicates(&cluster, 0..110_000), 110_000);
    run_ids(&cluster, "--max 1000").expect_code(2).expect_line("--topic");
}

#[test]
fn only_large_topics_are_refused_near_the_total() {
    let cluster = TestCluster::start(1);
    run_ids(&cluster, "--total 40000").expect_code(0);
    let mut publisher =
        client(&cluster).with_timeout(Duration::from_secs(1)).anonymous_publisher().expect("a leader");
    assert_eq!(count_duplicates(&cluster, 0..38_000), 0);
    let error = try_publish(&mut publisher, "t", "new").expect_err("no space").to_string();
    assert!(error.contains("the topic 't' has 38000 ids") && error.contains("can last at most"), "{error}");
    assert!(error.contains("To give it more memory, run `tercet ids --total 80000`"), "{error}");
    let mut other = client(&cluster).anonymous_publisher().expect("a leader");
    assert_eq!(publish(&mut other, "payments", "1"), (38_001, false));

    let advice =
        error.split("`tercet ids ").nth(2).and_then(|rest| rest.split('`').next()).expect("a command");
    run_ids(&cluster, &advice.replace('\'', "")).expect_code(0);
    wait_for("space", || publisher.flush().ok());
    assert_eq!(publish(&mut other, "payments", "1"), (38_001, true));
}

#[test]
fn upgrade_keeps_the_limit_of_a_busy_topic() {
    let mut cluster = TestCluster::start_with(1, |settings| {
        settings.producers.max = 100;
        settings.producers.names_max = 100;
        settings.cluster_version_max = 10;
    });
    assert_eq!([count_duplicates(&cluster, 0..300), count_duplicates(&cluster, 200..300)], [0, 100]);
    publish(&mut client(&cluster).anonymous_publisher().expect("a leader"), "quiet", "1");
    super::archive_backups::restart_with(&mut cluster, |settings| settings.cluster_version_max = 11);
    let rules = wait_for("a rule", || {
        Some(run_ids(&cluster, "--json").expect_code(0).json()["rules"].take())
            .filter(|rules| rules[0].is_object())
    });
    assert_eq!(rules, serde_json::json!([{ "pattern": "t", "for_ms": 0, "ids": 100, "ids_max": 100 }]));
    assert_eq!([count_duplicates(&cluster, 300..600), count_duplicates(&cluster, 500..600)], [0, 100]);
    run_ids(&cluster, "--topic t --remove").expect_code(0);
    assert_eq!([count_duplicates(&cluster, 600..900), count_duplicates(&cluster, 600..900)], [0, 300]);
}

#[test]
fn copy_has_both_events_of_an_id() {
    let cluster = TestCluster::start(1);
    count_duplicates(&cluster, [1]);
    cluster.forget_ids("t");
    assert_eq!(count_duplicates(&cluster, [1]), 0);
    let servers = cluster.servers();
    let read = |topic| {
        run(&["subscribe", "--until-end", "--json", "--topic", topic, "--servers", &servers]).expect_code(0)
    };
    for (topic, options, count, attribute) in
        [("copy", &[][..], 2, "copied.id"), ("once", &["--keep-ids"], 1, "tercet.id")]
    {
        let arguments = ["publish", "--input-format", "json", "--topic", topic, "--servers", &servers];
        run_with(&[&arguments, options].concat(), read("t").text().as_bytes()).expect_code(0);
        let names =
            Vec::from_iter(read(topic).json_lines().iter().map(|event| event["attributes"][0][0].clone()));
        assert_eq!(names, vec![attribute; count]);
    }
}

#[test]
fn used_sequence_is_reported_without_the_log() {
    let cluster = TestCluster::start_trimmed();
    publish_lines(&cluster, "{\"id\":1}\n").expect_code(0);
    let servers = cluster.servers();
    let publish = |lines: &str| {
        let arguments = ["publish", "--servers", &servers, "--topic", "t", "--id", "id", "--producer", "p"];
        run_with(&arguments, lines.as_bytes())
    };
    publish("{\"id\":1,\"cents\":5}\n").expect_code(2).expect_line("with --keep-first");
    publish("{\"id\":2,\"cents\":5}\n").expect_code(2).expect_line("line 1 is not the event");
    // The id is forgotten, but its line is still not stored.
    cluster.forget_ids("t");
    publish("{\"id\":1,\"cents\":5}\n").expect_code(2).expect_line("id '1' belongs to another event");
    publish("{\"id\":2,\"cents\":5}\n").expect_code(2).expect_line("line 1 is not the event");
}

#[test]
fn first_event_of_an_id_can_be_kept() {
    let cluster = TestCluster::start(1);
    let lines =
        "{\"id\":1,\"n\":1}\n{\"id\":1,\"n\":2}\n{\"id\":2}\n{\"id\":2}\n{\"id\":1,\"n\":3}\n{\"id\":3}\n";
    let servers = cluster.servers();
    let arguments =
        ["publish", "--servers", &servers, "--topic", "t", "--id", "id", "--keep-first", "--producer", "p"];
    let summary = run_with(&arguments, lines.as_bytes()).expect_code(0).text();
    assert!(
        summary.contains("3 of them duplicates (2 that differ from the first event with their id)"),
        "{summary}"
    );
    let again = run_with(&[&arguments[..], &["--json"]].concat(), lines.as_bytes()).expect_code(0).json();
    assert_eq!([&again["duplicates"], &again["id_conflicts"]], [6, 2]);
    run_with(&arguments, lines.replace("}\n", "}\r\n").as_bytes())
        .expect_code(2)
        .expect_line("Other line ends");
    cluster.assert_events(b"{\"id\":1,\"n\":1}\n{\"id\":2}\n{\"id\":3}\n");
}

#[test]
fn repeated_file_shows_a_late_conflict() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let lines = numbered(1..2000) + "{\"id\":7,\"n\":2}\n" + &numbered(2000..3000);
    let arguments =
        ["publish", "--servers", &servers, "--topic", "t", "--id", "id", "--producer", "p", "--json"];
    for _ in 0..2 {
        run_with(&arguments, lines.as_bytes()).expect_code(2).expect_line("line 2000: id '7'");
    }
    let kept = run_with(&[&arguments[..], &["--keep-first"]].concat(), lines.as_bytes());
    assert_eq!(kept.expect_code(0).json()["id_conflicts"], 1);
}

#[test]
fn ids_are_found_in_ordinary_exports() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let arguments = [
        "publish",
        "--servers",
        &servers,
        "--topic",
        "t",
        "--id",
        "_id.$oid",
        "--key",
        "n",
        "--producer",
        "p",
    ];
    let events = "{\"_id\":{\"$oid\":\"a\"},\"n\":1.0,\"x\":1e999}\n{\"_id\":{\"$oid\":\"b\"},\"n\":1,\"x\":\"\\ud83d\"}\n";
    let lines = events.replace('\n', "\n\r\n\n");
    run_with(&arguments, lines.as_bytes()).expect_code(0);
    let bad = run_with(&arguments, (lines + "{\"_id\":{\"$oid\":\"c\"},\"n\":1.5}\n").as_bytes());
    bad.expect_code(2)
        .expect_line("line 7 has no valid key")
        .expect_line("line 7 is the first")
        .expect_line("--first-sequence 3");
    let stored = run(&["subscribe", "--until-end", "--json", "--servers", &servers]).json_lines();
    assert!(stored.iter().all(|event| event["attributes"][0][1]["text"] == "1"), "{stored:?}");
    cluster.assert_events(events.as_bytes());
}

#[test]
fn full_rule_refuses_only_its_new_ids() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let ids =
        |options: &str| run(&Vec::from_iter(format!("ids --servers {servers} {options}").split_whitespace()));
    ids("--topic pay.* --max 2").expect_code(2).expect_line("give it a time");
    ids("--topic pay.* --for 7d --max 4000000").expect_code(2).expect_line("leave none for other topics");
    ids("--topic pay.* --for 7d --max 2").expect_code(0);
    let open =
        || client(&cluster).with_timeout(Duration::from_secs(1)).anonymous_publisher().expect("a leader");
    let mut publisher = client(&cluster).anonymous_publisher().expect("a leader");
    assert_eq!(
        [publish(&mut publisher, "pay.eu", "1"), publish(&mut publisher, "pay.us", "2")],
        [(1, false), (2, false)]
    );

    let mut refused = open();
    let error = try_publish(&mut refused, "pay.eu", "3").expect_err("a full rule");
    assert!(
        error.is_temporary() && error.to_string().contains("`tercet ids --topic 'pay.*' --max N`"),
        "{error}"
    );
    assert_eq!(
        [publish(&mut publisher, "pay.eu", "1"), publish(&mut publisher, "t", "3")],
        [(1, true), (3, false)]
    );
    let shown = ids("").expect_code(0).text();
    let rows = Vec::from_iter(shown.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")));
    assert_eq!(rows[1..4], ["pay.* 2 2 7d (rule)", "t 1 3999998 1h", "ids in the table: 3 of 4000000"]);
    wait_for("a finding", || {
        run(&["status", "--servers", &servers]).text().contains("use 100 % of their space").then_some(())
    });

    // Only the leader's no-ops move the time on.
    ids("--topic pay.* --for 3s").expect_code(0);
    wait_for("space", || refused.flush().ok());
    ids("--topic pay.* --remove").expect_code(0);
    ids("--topic pay.* --remove").expect_code(2).expect_line("has no rule");
}

#[test]
fn refused_event_leaves_a_shared_publisher_usable() {
    let cluster = TestCluster::start(1);
    let shared = client(&cluster).publisher("web").expect("a leader").into_shared();
    let order = |body| Event::new("t", body).with_attributes(&[("tercet.id", b"1001")]);
    shared.publish(order("ann")).expect("a leader");
    std::thread::scope(|scope| {
        scope.spawn(|| (0..200).for_each(|_| shared.flush().expect("the refusals belong to `publish`")));
        for _ in 0..200 {
            assert_matches!(shared.publish(order("ben")), Err(Error::IdReused { offset: Some(1), .. }));
        }
    });
    let sequence = shared.send(order("ben")).expect("a leader");
    assert_eq!(shared.publish(Event::new("t", "next")).expect("a leader").offset, Some(2));
    assert_matches!(shared.close(), Err(Error::IdReused { sequence: refused, .. }) if refused == sequence);
}

#[test]
fn refusal_outlasts_its_id() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let publish = |first: &str, lines: &str| {
        let arguments = ["publish", "--servers", &servers, "--topic", "t", "--id", "id", "--producer", "p"];
        run_with(&[&arguments[..], &["--first-sequence", first]].concat(), lines.as_bytes()).expect_code(2)
    };
    let first = "{\"id\":0}\n{\"id\":0}\n{\"id\":0,\"cents\":5}\n";
    publish("1", first).expect_line("line 3: id '0'");
    // These duplicates make the cluster forget the producer's first offsets.
    publish("4", &(numbered((2..200).map(|line| line / 2)) + "{\"id\":99,\"cents\":5}\n"));
    cluster.forget_ids("t");
    publish("1", first).expect_line("line 3: id '0'");
}
