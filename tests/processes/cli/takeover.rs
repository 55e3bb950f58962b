//! Restores on real installations, and the mistakes of their operators. `second_site` has the whole drill.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

use tercet::config::Settings;

use crate::cluster::{CommandOutput, TestCluster, run, run_with, spawn_program, tercet};
use crate::needs::{Skip, skip};

fn command(cluster: &TestCluster, words: &str, input: &[u8]) -> CommandOutput {
    run_with(&[&Vec::from_iter(words.split(' '))[..], &["--servers", &cluster.servers()]].concat(), input)
}

fn restore(input: &Path, config: &str, options: &[&str]) -> CommandOutput {
    run(&[&["restore", "--input", input.to_str().expect("UTF-8"), "--config", config], options].concat())
}

#[test]
fn old_files_stay_in_a_subdirectory() {
    let mut cluster = TestCluster::start(3);
    cluster.publish("order\n");
    cluster.wait_in_sync();
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    let moved = cluster.path("moved");
    let alone = cluster.path("alone.toml");
    let node = &mut cluster.nodes[0];
    let old = node.data_dir.join("before");
    fs::rename(&node.data_dir, &moved).unwrap();
    fs::create_dir(&node.data_dir).unwrap();
    fs::rename(moved, &old).unwrap();
    run(&["format", "--config", node.config()]).expect_code(2).expect_line("is not empty");

    let mut settings = Settings::from_file(&node.config).unwrap();
    settings.nodes.truncate(1);
    fs::write(&alone, settings.render()).unwrap();
    let last_index =
        run(&["log", "verify", "--data-dir", old.to_str().unwrap(), "--json"]).json()["last_index"]
            .to_string();
    let restored = restore(&old, alone.to_str().unwrap(), &["--until-index", &last_index]).expect_code(0);
    assert!(restored.text().contains("Its last event is from 2"));
    // The operator forgets the new settings.
    node.start();
    node.wait_log("the settings list nodes that are no members of this cluster: 2, 3");
    assert_eq!(cluster.read(0, "t"), b"order\n");
    run(&["log", "verify", "--data-dir", old.to_str().unwrap()]).expect_code(0);
}

#[test]
fn uncommitted_entries_need_a_choice() {
    let mut cluster = TestCluster::start_with(2, |settings| settings.election.missed_heartbeats = 100);
    cluster.publish("first\n");
    cluster.publish("second\n");
    let leader = cluster.leader();
    let client = tercet::Cluster::new(&cluster.server(leader)).unwrap();
    let mut publisher = client.with_timeout(std::time::Duration::from_secs(2)).anonymous_publisher().unwrap();
    cluster.nodes[1 - leader].signal(rustix::process::Signal::STOP);
    assert!(publisher.publish(tercet::Event::new("t", "uncommitted")).is_err());
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    let node = &cluster.nodes[leader];
    let restore_to = |name: &str, point: &[&str]| {
        let new = cluster.path(name);
        restore(
            &node.data_dir,
            node.config(),
            &[&["--json", "--data-dir", new.to_str().unwrap()], point].concat(),
        )
    };
    restore_to("early", &["--until", "1"]).expect_code(0);
    restore_to("refused", &["--until", "3"]).expect_code(2).expect_line("To keep them");
    let refused = restore_to("refused", &[]).expect_code(2);
    assert!(!cluster.path("refused").exists());
    let choices = Vec::from_iter(
        refused.stderr.split("--until-index ").skip(1).map(|rest| rest.split(':').next().unwrap()),
    );
    let kept = restore_to("end", &["--until-index", choices[0]]).expect_code(0);
    assert_eq!(kept.expect_note("are kept, although").json()["last_offset"], 3);

    let restored = restore_to("committed", &["--until-index", choices[1]]).expect_code(0);
    // The log records a commit after a delay, so it may not show the commit of the second event.
    let left_out = 3 - restored.json()["last_offset"].as_u64().expect("an offset");
    assert!((1..=2).contains(&left_out), "{restored:?}");
    restored.expect_note(&format!("It leaves out {left_out} event"));
}

#[test]
fn restore_to_a_point_names_later_damage() {
    let mut cluster = TestCluster::start(1);
    cluster.publish("kept\n");
    let index = cluster.wait_in_sync()[0]["last_index"].to_string();
    let time = format!("@{:.6}", std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64());
    cluster.publish("intact\n");
    cluster.publish("damaged\n");
    cluster.nodes[0].stop();
    let node = &cluster.nodes[0];
    let segment = node.data_dir.join("group-0/seg-0000000000000001.log");
    let mut bytes = fs::read(&segment).unwrap();
    let position = bytes.windows(7).position(|part| part == b"damaged").expect("the event");
    bytes[position] ^= 1;
    fs::write(segment, bytes).unwrap();

    for (number, point) in
        [["--until-index", &index], ["--until", "1"], ["--until", &time]].iter().enumerate()
    {
        let new = cluster.path(&format!("new-{number}"));
        let options = ["--data-dir", new.to_str().unwrap(), point[0], point[1]];
        let restored = restore(&node.data_dir, node.config(), &options).expect_code(0);
        restored.expect_note("lacks all events after offset 1, and can lack later erasures and rules");
    }
}

#[test]
fn root_restores_for_the_owner_of_the_input() {
    const SERVICE_USER: u32 = 10_001;
    let mut cluster = TestCluster::start(1);
    cluster.nodes[0].stop();
    let node = &cluster.nodes[0];
    if let Err(error) = chown(node.data_dir.join("identity"), Some(SERVICE_USER), None) {
        return skip(Skip::NotPermitted, error);
    }
    let new = cluster.path("new/data");
    restore(&node.data_dir, node.config(), &["--data-dir", new.to_str().unwrap()]).expect_code(0);
    let owner = |path: &str| new.join(path).metadata().unwrap().uid();
    for path in ["..", ".", "lock", "hard_state", "group-0", "group-0/seg-0000000000000001.log"] {
        assert_eq!(owner(path), SERVICE_USER, "{path}");
    }
    assert_eq!(owner("../.."), 0);
}

#[test]
fn later_erasure_explains_another_cluster_id() {
    let mut cluster = TestCluster::start_with(3, |settings| settings.log.retention_bytes = Some(1 << 30));
    command(&cluster, "topic keep t --forever", b"").expect_code(0);
    cluster.publish("secret\n");
    let index = cluster.wait_in_sync()[2]["last_index"].to_string();
    cluster.nodes[2].stop();
    command(&cluster, "topic erase t --all --yes --timeout 2s", b"").expect_code(3);
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    let restore_as = |source: usize, target: usize| {
        let dir = cluster.path(&format!("new-{source}-{target}"));
        let options = ["--until-index", &index, "--json", "--data-dir", dir.to_str().unwrap()];
        restore(&cluster.nodes[source].data_dir, cluster.nodes[target].config(), &options).expect_code(0)
    };
    let newest = restore_as(0, 0).expect_note("after that point, events were erased");
    assert_ne!(restore_as(2, 2).json()["cluster_id"], newest.json()["cluster_id"]);
    assert_eq!(restore_as(0, 2).json()["cluster_id"], newest.json()["cluster_id"], "the remedy");
}

#[test]
fn copied_row_keeps_its_expiry() {
    let cluster = TestCluster::start(1);
    command(&cluster, "table put sessions alice 1 --expire 1w", b"").expect_code(0);
    let expiry = || {
        let mut sessions =
            tercet::Cluster::new(&cluster.servers()).and_then(|client| client.table("sessions")).unwrap();
        sessions.get("alice").unwrap().unwrap().expiry
    };
    let lines = command(&cluster, "subscribe --topic sessions --until-end --json", b"").expect_code(0).json();
    command(&cluster, "publish --input-format json", lines.to_string().as_bytes()).expect_code(0);
    let written = std::time::Duration::from_nanos(lines["written_unix_ns"].as_u64().unwrap());
    assert_eq!(
        expiry(),
        Some(tercet::DueTime::At(
            std::time::UNIX_EPOCH + written + std::time::Duration::from_secs(7 * 24 * 3600)
        ))
    );
}

#[test]
fn duplicate_cannot_add_a_due_time() {
    let cluster = TestCluster::start(1);
    let line = b"{\"id\":17}\n";
    for (topic, options) in [("a", "--id id"), ("b", "--producer b")] {
        command(&cluster, &format!("publish --topic {topic} --after 1h --name n {options}"), line)
            .expect_code(0);
        command(&cluster, &format!("publish --topic {topic} --after 1h --name n {options}"), line)
            .expect_code(0);
    }
    let put = "publish --id id --rows --key id --topic d";
    command(&cluster, put, line).expect_code(0);
    command(&cluster, &format!("{put} --expire 1h"), line)
        .expect_code(2)
        .expect_line("rows and times, make another event");
}

#[test]
fn backup_to_another_machine_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    for (output, cause) in [
        ("gs://backups/tercet", "is not on this machine"),
        ("vault:/backups", "is not on this machine"),
        ("nas:backups/tercet", "is not on this machine"),
        ("nas1:31-12-2026", "is not on this machine"),
        (r"\\nas\backups", "is not on this machine"),
        ("-", "needs a directory"),
    ] {
        let arguments = ["backup", "--servers", &crate::cluster::unused_address(), "--output", output];
        spawn_program(tercet().args(arguments).current_dir(dir.path()))
            .wait()
            .expect_code(2)
            .expect_line(cause);
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    let cluster = TestCluster::start(1);
    let arguments = ["backup", "--servers", &cluster.servers(), "--output", "nas-01:22"];
    let unclear = spawn_program(tercet().args(arguments).current_dir(dir.path())).wait().expect_code(0);
    assert!(unclear.stderr.contains("'nas-01:22' is below the current directory"), "{}", unclear.stderr);
}
