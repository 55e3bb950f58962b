//! `tercet restore --until` and `--until-index`.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tercet::{Cluster, Event, StartAt};

use crate::cluster::{CommandOutput, TestCluster, run};

fn command(cluster: &TestCluster, words: &str) -> CommandOutput {
    run(&[&words.split(' ').collect::<Vec<_>>()[..], &["--servers", &cluster.servers()]].concat())
}

/// All that a restore must bring back.
fn describe(cluster: &TestCluster) -> Value {
    json!({
        "events": command(cluster, "subscribe --until-end --json").expect_code(0).json_lines(),
        "rows": command(cluster, "table export prices").expect_code(0).text(),
        "position": command(cluster, "consumer show mailer --json").expect_code(0).json()["position"].as_u64().expect("an offset"),
    })
}

/// Replaces the data directory of the only node, without starting it.
fn restore(cluster: &mut TestCluster, input: &str, until: [&str; 2]) -> CommandOutput {
    let node = &mut cluster.nodes[0];
    node.kill();
    let _ = fs::remove_dir_all(&node.data_dir);
    run(&["restore", "--input", input, "--config", node.config(), "--json", until[0], until[1]])
}

fn read_files(dir: &Path) -> Vec<(std::path::PathBuf, u32)> {
    let paths = fs::read_dir(dir).expect("a directory").map(|file| file.expect("a file").path());
    let read = |path: std::path::PathBuf| match path.is_dir() {
        true => read_files(&path),
        false => vec![(path.clone(), crc32fast::hash(&fs::read(path).expect("a file")))],
    };
    let mut files: Vec<_> = paths.flat_map(read).collect();
    files.sort();
    files
}

#[test]
fn used_directory_gets_a_warning() {
    let mut cluster = TestCluster::start(1);
    let mut publisher = super::tables::client(&cluster).anonymous_publisher().unwrap();
    publisher.publish(tercet::Event::new("t", "mistake").with_timestamp_unix_ns(1 << 62)).unwrap();
    let wanted = format!("@{:.6}", std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64());
    cluster.publish("later\n");
    let backup = cluster.path("backup").display().to_string();
    command(&cluster, &format!("backup --output {backup}")).expect_code(0);
    let restored = restore(&mut cluster, &backup, ["--until", &wanted]).expect_note("It leaves out 1 event");
    let caution = restored.json()["caution"].as_str().unwrap().to_owned();
    assert!(caution.contains("repeat later erasures") && caution.contains("'After a restore'"), "{caution}");
    cluster.nodes[0].start();
    cluster.publish("junk\n");
    cluster.nodes[0].stop();
    let again =
        run(&["restore", "--input", &backup, "--config", cluster.nodes[0].config(), "--until", &wanted]);
    let text = again.expect_code(0).expect_line("nothing is reset").text();
    assert!(
        text.lines().count() == 1 && text.ends_with(". Both clusters have the events up to offset 1\n"),
        "{text}"
    );
}

#[test]
fn backup_is_restored_to_an_index_offset_or_time() {
    let mut cluster = TestCluster::start(1);
    let mut points = Vec::new();
    for price in 1..=3 {
        cluster.publish("order\n");
        command(&cluster, &format!("table put prices EURUSD {price}")).expect_code(0);
        command(&cluster, "subscribe --consumer mailer --topic t --until-end").expect_code(0);
        let status = &cluster.wait_in_sync()[0];
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let time = format!("@{}.{:09}", now.as_secs(), now.subsec_nanos());
        points.push((
            status["last_index"].to_string(),
            status["last_offset"].to_string(),
            time,
            describe(&cluster),
        ));
    }
    // The outputs for an event share an entry.
    let mut consumer =
        Cluster::new(&cluster.servers()).unwrap().consumer("pair", StartAt::Offset(5), "t").unwrap();
    let waker = consumer.waker();
    consumer
        .run(|_, outputs| {
            outputs.send(Event::new("pairs", "one"))?;
            outputs.send(Event::new("pairs", "entry"))?;
            Ok(waker.wake()?)
        })
        .unwrap();
    drop(consumer);
    let backup = cluster.path("backup").display().to_string();
    command(&cluster, &format!("backup --output {backup}")).expect_code(0);
    let files = read_files(Path::new(&backup));

    // The consumer has moved only after the event of that offset.
    points[1].3["position"] = points[0].3["position"].clone();
    for (until, (.., expected)) in
        [["--until-index", &points[0].0], ["--until", &points[1].1], ["--until", &points[2].2]]
            .into_iter()
            .zip(&points)
    {
        assert!(!restore(&mut cluster, &backup, until).expect_code(0).stderr.contains("warning"));
        cluster.nodes[0].start();
        assert_eq!(describe(&cluster), *expected, "{until:?}");
    }
    let within = restore(&mut cluster, &backup, ["--until", "7"]).expect_code(0);
    assert_eq!(within.expect_note("It leaves out 2 events").json()["last_offset"], 6);
    let late = restore(&mut cluster, &backup, ["--until", "2200-01-01T00:00:00Z"]).expect_code(0);
    assert_eq!(late.expect_note("as the input does").json()["last_offset"], 8);
    for (until, line) in [
        (["--until", "9"], "ends before that point; the newest possible one is index "),
        (["--until-index", "999"], "ends before that point"),
        (["--until-index", "1"], "the oldest possible one is index 2 (offset 0, "),
        (["--until", "2020-01-01T00:00:00Z"], "the oldest possible one is index 2 "),
        (["--until", "yesterday"], "use an offset, or a time"),
    ] {
        restore(&mut cluster, &backup, until).expect_code(2).expect_line(line);
        assert!(!cluster.nodes[0].data_dir.exists(), "{until:?}");
    }
    let within = format!("{backup}/new/data");
    run(&["restore", "--input", &backup, "--config", cluster.nodes[0].config(), "--data-dir", &within])
        .expect_code(2)
        .expect_line("a restore never changes");
    assert_eq!(read_files(Path::new(&backup)), files);
}

#[test]
fn log_is_restored_up_to_its_damage() {
    let mut cluster = TestCluster::start(1);
    ["first\n", "damaged\n", "last\n"].into_iter().for_each(|line| cluster.publish(line));
    let backup = cluster.path("backup").display().to_string();
    command(&cluster, &format!("backup --output {backup}")).expect_code(0);
    for (path, _) in read_files(Path::new(&backup)) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(7).position(|found| found == b"damaged") {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
    let refused = restore(&mut cluster, &backup, ["--until", "3"]).expect_code(4).expect_line("(offset 1, ");
    let index = refused.stderr.trim().rsplit_once("--until-index ").expect("a way out").1;
    for until in [["--until-index", index], ["--until", "1"]] {
        restore(&mut cluster, &backup, until).expect_code(0);
        cluster.nodes[0].start();
        cluster.assert_events(b"first\n");
    }
}

#[test]
fn trimmed_log_reaches_back_to_its_older_checkpoint() {
    let mut cluster = TestCluster::start_trimmed();
    command(&cluster, "table put prices EURUSD 1").expect_code(0);
    command(&cluster, "subscribe --consumer mailer --topic other --until-end").expect_code(0);
    let index = cluster.wait_log_start()[0]["last_index"].to_string();
    let before = describe(&cluster);
    command(&cluster, "table put prices EURUSD 2").expect_code(0);
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let old = cluster.path("old").display().to_string();
    fs::rename(&cluster.nodes[0].data_dir, &old).unwrap();

    let oldest =
        &run(&["log", "verify", "--data-dir", &old, "--json"]).expect_code(0).json()["oldest_restore_point"];
    let first = oldest["index"].as_u64().unwrap();
    let line = format!(
        "the oldest possible one is index {first} (offset {}, {})",
        oldest["offset"],
        oldest["time"].as_str().unwrap()
    );
    restore(&mut cluster, &old, ["--until-index", &(first - 1).to_string()])
        .expect_code(2)
        .expect_line(&line);
    let restored = restore(&mut cluster, &old, ["--until-index", &first.to_string()]).expect_code(0).json();
    cluster.nodes[0].start();
    assert_eq!(restored["last_offset"], oldest["offset"]);
    let first_lost = oldest["offset"].as_u64().unwrap() + 1;
    cluster.nodes[0].wait_log(&format!("events from offset {first_lost} on may be lost"));
    restore(&mut cluster, &old, ["--until-index", &index]).expect_code(0);
    cluster.nodes[0].start();
    let after = describe(&cluster);
    assert_eq!((&after["rows"], &after["position"]), (&before["rows"], &before["position"]));
}

#[test]
fn acknowledged_events_of_a_killed_node_can_be_exported() {
    let mut cluster = TestCluster::start(1);
    let mut publisher = Cluster::new(&cluster.servers()).unwrap().publisher("last").unwrap();
    publisher.publish(Event::new("t", "order")).unwrap();
    // The node notes the commit on its disk only after some milliseconds.
    cluster.nodes[0].kill();
    let dir = cluster.nodes[0].data_dir.to_str().unwrap();
    assert_eq!(
        run(&["log", "export", "--uncommitted", "--data-dir", dir]).expect_code(0).json()["body"],
        "order"
    );
}

#[test]
fn restore_to_a_time_names_the_point_after_a_wrong_clock() {
    crate::needs::require(&["faketime"]);
    let mut cluster = TestCluster::start(1);
    cluster.publish("before\n");
    cluster.nodes[0].kill();
    cluster.nodes[0].start_with_wrong_clock("+1d");
    cluster.publish("wrong\n");
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    cluster.publish("after\n");
    let backup = cluster.path("backup").display().to_string();
    let last_index = &command(&cluster, &format!("backup --json --output {backup}")).json()["commit_index"];
    let time = format!("@{}", UNIX_EPOCH.elapsed().unwrap().as_secs() + 1);
    let refused = restore(&mut cluster, &backup, ["--until", &time]).expect_code(2);
    refused.expect_line(&format!("--until-index {last_index}"));
}

#[test]
fn damaged_checkpoint_is_named() {
    let mut cluster = TestCluster::start_with(1, super::archive::keep_briefly);
    cluster.publish("order\n");
    let node = &mut cluster.nodes[0];
    let second = node.data_dir.join("group-0/checkpoint-0");
    crate::cluster::wait_for("two checkpoints", || second.exists().then_some(()));
    node.stop();
    fs::write(&second, "damage").unwrap();
    let verified = run(&["log", "verify", "--data-dir", node.data_dir.to_str().unwrap()]).expect_code(0);
    assert!(!verified.expect_line("checkpoint-0 is damaged").text().contains("no damage"));
    node.start();
    node.wait_log("checkpoint-0 is damaged");
}

#[test]
fn wrong_clock_never_cuts_the_log_in_silence() {
    crate::needs::require(&["faketime"]);
    let now = || format!("@{:.6}", UNIX_EPOCH.elapsed().unwrap().as_secs_f64());
    let mut cluster = TestCluster::start(1);
    cluster.publish("before\n".repeat(10));
    cluster.nodes[0].kill();
    cluster.nodes[0].start_with_wrong_clock("+1d");
    cluster.publish("wrong\n");
    // A killed node may not have noted the commit, which gives a second warning.
    cluster.nodes[0].stop();
    let during = now();
    let [stopped, new] =
        [&cluster.nodes[0].data_dir, &cluster.path("new")].map(|dir| dir.display().to_string());
    run(&[
        "restore",
        "--input",
        &stopped,
        "--data-dir",
        &new,
        "--config",
        cluster.nodes[0].config(),
        "--until",
        &during,
    ])
    .expect_note("It leaves out 1 event");
    cluster.nodes[0].start();
    cluster.publish("after\n".repeat(1000));
    let after = now();
    let last = command(&cluster, "subscribe --from 1011 --count 1 --json").json();
    cluster.publish("mistake\n");
    let backup = cluster.path("backup").display().to_string();
    command(&cluster, &format!("backup --output {backup}")).expect_code(0);

    let refused = restore(&mut cluster, &backup, ["--until", &after]).expect_code(2);
    let refused = refused.expect_line("(offset 10, ").expect_line("(offset 1011, ");
    assert!(!cluster.nodes[0].data_dir.exists());
    let index = refused.stderr.rsplit_once("--until-index ").unwrap().1.split(';').next().unwrap();
    let restored = restore(&mut cluster, &backup, ["--until-index", index]).expect_code(0).json();
    assert_eq!(restored["last_offset"], 1011);
    assert_eq!(restored["last_written_unix_ns"].as_u64().unwrap(), last["written_unix_ns"]);
    restore(&mut cluster, &backup, ["--until", &during])
        .expect_code(0)
        .expect_note("It leaves out 1002 events");
}
