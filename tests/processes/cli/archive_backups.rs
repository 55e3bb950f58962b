//! Backups and retries of dead letters beside the rules and erasures of the archive.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tercet::config::Settings;
use tercet::{Cluster, Event};

use super::archive::keep_briefly;
use super::archive_upgrades::start_old_data;
use super::backup_updates::{list_archive_objects, remove_archive};
use super::consumers::{create_scores, list_retried, reject};
use crate::certificates::Authority;
use crate::cluster::{
    CommandOutput, LIMIT, TERCET, TestCluster, copy_dir, run, spawn_program, use_certificate, wait_for,
};

pub const HOUR_NS: u64 = 3600 * 1_000_000_000;

pub fn tercet(cluster: &TestCluster, command: &str) -> CommandOutput {
    run(&[&command.split(' ').collect::<Vec<_>>()[..], &["--servers", &cluster.servers()]].concat())
}

pub fn client(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT)
}

/// Publishes an event for each key, with the key as its body. Returns the last offset.
pub fn publish(client: &Cluster, topic: &str, keys: &[&str]) -> u64 {
    let mut publisher = client.anonymous_publisher().expect("a leader");
    let mut last = 0;
    for key in keys {
        let attributes = [("key", key.as_bytes())];
        let ack = publisher.publish(Event::new(topic, key).with_attributes(&attributes));
        last = ack.expect("a leader").offset.expect("a new event");
    }
    last
}

/// Waits until the log has deleted all events so far, and its files too.
pub fn wait_archived(client: &Cluster) {
    let last = client.last_offset().expect("a leader").expect("an event");
    wait_for("retention", || {
        (client.archive_state().ok()?.members[0].report.first_stored.0 > last).then_some(())
    });
}

pub fn restart_with(cluster: &mut TestCluster, change: impl Fn(&mut Settings)) {
    let node = &mut cluster.nodes[0];
    node.kill();
    node.configure(change);
    node.start();
}

pub fn read(cluster: &TestCluster, topic: &str) -> String {
    tercet(cluster, &format!("subscribe --topic {topic} --until-end")).expect_code(0).text()
}

fn export(dir: &Path) -> Vec<Value> {
    let lines = run(&["log", "export", "--data-dir", &dir.display().to_string()]).expect_code(0).json_lines();
    lines.iter().map(|line| line["body"].clone()).collect()
}

fn update(cluster: &TestCluster, flags: &str) -> CommandOutput {
    tercet(cluster, &format!("backup --json --update {}{flags}", cluster.path("backup").display()))
        .expect_code(0)
}

pub fn back_up(cluster: &TestCluster) -> PathBuf {
    let backup = cluster.path("backup");
    tercet(cluster, &format!("backup --output {}", backup.display())).expect_code(0);
    backup
}

/// Replaces the data directory of the only node, which stays stopped.
pub fn restore(cluster: &mut TestCluster, input: &Path, flags: &[&str]) -> CommandOutput {
    let node = &mut cluster.nodes[0];
    node.kill();
    if node.data_dir.exists() {
        fs::remove_dir_all(&node.data_dir).expect("a data directory");
    }
    run(&[&["restore", "--input", &input.display().to_string(), "--config", node.config()], flags].concat())
}

#[track_caller]
pub fn assert_says(output: &CommandOutput, parts: &[&str]) {
    for part in parts {
        assert!(output.stderr.contains(part), "no {part:?} in {output:?}");
    }
}

#[test]
fn erased_retry_is_not_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let clients = "[admin]\nadmin = true\n[clerk]\nread = ['pay', 'scores.dead-letter']\npublish = ['pay']\n\
                   producers = ['scores', 'scores/retry']\n";
    fs::write(dir.path().join("clients.toml"), clients).unwrap();
    let [admin, clerk] = ["admin", "clerk"].map(|name| authority.client(dir.path(), name));
    use_certificate(Some(admin.clone()));
    let cluster = TestCluster::start_with(1, |settings| {
        keep_briefly(settings);
        settings.security.tls_cert = Some(authority.node(dir.path(), settings.node_id.0));
        settings.security.clients = Some(dir.path().join("clients.toml"));
    });
    let client = client(&cluster).with_tls_cert(&admin).unwrap();
    tercet(&cluster, "topic keep * --forever").expect_code(0);
    publish(&client, "pay", &["ada", "bob", "cyd"]);
    reject(&client, "pay", 3);
    let retry = |flags: &str| {
        use_certificate(Some(clerk.clone()));
        let retried = tercet(&cluster, &format!("consumer retry scores --json{flags}")).expect_code(0).json();
        use_certificate(Some(admin.clone()));
        retried
    };
    let result = |now, before| json!({ "name": "scores", "published": now, "published_before": before, "replayed": 0 });
    assert_eq!(retry(" --offset 5"), result(1, 0));
    tercet(&cluster, "topic erase pay --key bob --yes").expect_erased();
    wait_archived(&client);

    for (now, before) in [(2, 0), (0, 2)] {
        let retried = retry("");
        assert_eq!([&retried["published"], &retried["published_before"]], [now, before]);
    }
    assert_eq!(list_retried(&cluster, "body"), json!(["ada", "cyd"]));

    // The clerk gets the rules without their erasures.
    publish(&client, "pay", &["dan", "eve"]);
    // The two copies fail again too.
    reject(&client, "pay", 4);
    tercet(&cluster, "topic erase scores.dead-letter --key dan --yes").expect_erased();
    tercet(&cluster, "topic erase pay --key eve --yes").expect_erased();
    let retried = retry("");
    assert_eq!(retried["published"], 2);
    assert!(!cluster.nodes[0].stderr().contains("refused"), "{}", cluster.nodes[0].stderr());
    for (certificate, code) in [(&clerk, 1), (&admin, 0)] {
        use_certificate(Some(certificate.clone()));
        tercet(&cluster, "topic erase pay --key bob").expect_code(code);
    }
}

#[test]
fn unrecorded_retry_that_was_erased_is_doubtful() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    let client = client(&cluster);
    tercet(&cluster, "topic keep * --forever").expect_code(0);
    publish(&client, "pay", &["ada", "bob"]);
    reject(&client, "pay", 2);
    // Release 0.4 publishes them like this.
    let mut old = client.publisher("scores/retry").unwrap();
    for (letter, key) in [("3", "ada"), ("4", "bob")] {
        let attributes = [("tercet.dead_letter", letter.as_bytes()), ("key", key.as_bytes())];
        old.publish(Event::new("pay", key).with_attributes(&attributes)).unwrap();
    }
    tercet(&cluster, "topic erase pay --offset 6 --yes").expect_erased();
    wait_archived(&client);

    for _ in 0..2 {
        let retried = tercet(&cluster, "consumer retry scores").expect_code(1);
        assert_eq!(retried.text(), "dead letters of consumer 'scores': 0 published again now, 1 before\n");
        retried.expect_line("1 dead letter from offset 4 on, which an earlier release may have published");
    }
    let single = tercet(&cluster, "consumer retry scores --offset 4 --json").expect_code(0);
    assert_eq!(single.json()["published"], 1);
    assert_eq!(tercet(&cluster, "consumer retry scores").expect_code(0).stderr, "");
    assert_eq!(list_retried(&cluster, "body"), json!(["ada", "bob"]));
}

#[test]
fn retry_passes_a_loss_between_its_letters() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep * --forever").expect_code(0);
    create_scores(&cluster);
    for key in ["ada", "lost-order", "cyd"] {
        let attributes = [("tercet.topic", &b"pay"[..])];
        let letter = Event::new("scores.dead-letter", key).with_attributes(&attributes);
        client(&cluster).anonymous_publisher().unwrap().publish(letter).unwrap();
        wait_archived(&client(&cluster));
    }
    let backup = back_up(&cluster);
    for file in list_archive_objects(&backup) {
        if String::from_utf8_lossy(&fs::read(&file).unwrap()).contains("lost-order") {
            fs::remove_file(file).unwrap();
        }
    }
    restore(&mut cluster, &backup, &["--accept-loss"]).expect_code(0).expect_note("from offset 2 to 2");
    cluster.nodes[0].start();
    let retried = tercet(&cluster, "consumer retry scores --json").expect_code(0).json();
    assert_eq!(retried["published"], 2);
    assert!(retried["warnings"].to_string().contains("were given up"), "{retried}");
    assert_eq!(list_retried(&cluster, "body"), json!(["ada", "cyd"]));
}

#[test]
fn update_keeps_the_backup_of_a_stopped_rule() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    let client = client(&cluster);
    for topic in ["orders", "fills", "quotes"] {
        tercet(&cluster, &format!("topic keep {topic} --for 30d")).expect_code(0);
        publish(&client, topic, &[topic, topic]);
    }
    wait_archived(&client);
    let backup = back_up(&cluster);
    let previous = [1, 2, 3].map(|number| backup.join(format!("previous-{number}")));

    tercet(&cluster, "topic keep orders --stop --yes").expect_code(0);
    for _ in 0..2 {
        let updated = update(&cluster, "");
        assert_eq!(updated.json()["previous_backups"], json!(previous[..1]));
        assert_says(&updated, &["a rule was stopped or shortened", "erased events"]);
    }
    tercet(&cluster, "topic keep fills --stop --yes").expect_code(0);
    tercet(&cluster, "topic keep fills --for 30d").expect_code(0);
    assert_eq!(
        update(&cluster, "").json()["previous_backups"],
        json!(previous[..2]),
        "the rule looks the same"
    );
    tercet(&cluster, "topic keep quotes --for 29d --yes").expect_code(0);
    assert_eq!(update(&cluster, "").json()["previous_backups"], json!(previous));
    assert_eq!(export(&backup), ["quotes"; 2]);

    let saved = cluster.path("saved");
    copy_dir(&backup, &saved);
    let pruned = update(&cluster, " --prune");
    assert_says(&pruned, &["deleted the previous backup"]);
    run(&["log", "export", "--data-dir", previous[0].to_str().unwrap()])
        .expect_code(2)
        .expect_line("has no previous-1");
    assert_eq!(update(&cluster, "").stderr, "");
    cluster.restore(&saved.join("previous-1").display().to_string());
    assert_eq!(read(&cluster, "orders"), "orders\norders\n");
}

#[test]
fn ageing_and_wider_rules_keep_no_backup() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    let client = client(&cluster);
    tercet(&cluster, "topic keep orders.new --forever").expect_code(0);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    tercet(&cluster, "topic keep quotes --for 2s").expect_code(0);
    publish(&client, "orders.new", &["ada", "bob"]);
    let quote = publish(&client, "quotes", &["old"]);
    let backup = back_up(&cluster);
    tercet(&cluster, "topic keep orders.new --stop --yes").expect_code(0);
    tercet(&cluster, "topic erase orders.new --key bob --yes").expect_erased();
    wait_archived(&client);
    wait_for("ageing", || {
        (client.archive_state().ok()?.rules.keeps_topic_from("quotes").0 > quote).then_some(())
    });
    assert_eq!(update(&cluster, "").stderr, "");
    assert_eq!(export(&backup), ["ada"]);
}

#[test]
fn update_notes_erased_events_until_its_log_loses_them() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(HOUR_NS));
    publish(&client(&cluster), "mail", &["ada", "bob"]);
    let backup = back_up(&cluster);
    tercet(&cluster, "topic erase mail --key bob --yes").expect_erased();
    update(&cluster, "").expect_line("the log of this backup can have erased events");
    assert_eq!(export(&backup), ["ada"]);

    cluster.nodes[0].kill();
    let settings = fs::read_to_string(cluster.nodes[0].config()).unwrap();
    let shorten = |line| if str::starts_with(line, "retention_age") { "retention_age = '1s'" } else { line };
    fs::write(cluster.nodes[0].config(), Vec::from_iter(settings.lines().map(shorten)).join("\n")).unwrap();
    cluster.nodes[0].start();
    wait_archived(&client(&cluster));
    assert_eq!(update(&cluster, "").stderr, "");
    assert_eq!(export(&backup), [""; 0]);
}

#[test]
fn update_keeps_the_backup_from_before_a_stopped_rule() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    publish(&client(&cluster), "late", &["ada"]);
    let backup = back_up(&cluster);
    tercet(&cluster, "topic keep late --forever").expect_code(0);
    tercet(&cluster, "topic keep late --stop --yes").expect_code(0);
    let updated = update(&cluster, "").expect_line("the previous backup stays");
    assert_eq!(updated.json()["previous_backups"], json!([backup.join("previous-1")]));
    let nested = format!("backup --update {}/previous-1/", backup.display());
    tercet(&cluster, &nested).expect_code(2).expect_line("belongs to the backup");
    let inside = format!("backup --output {}/update/monday", backup.display());
    tercet(&cluster, &inside).expect_code(2).expect_line("belongs to the backup");
}

#[test]
fn update_keeps_the_backup_of_events_that_were_given_up() {
    let mut cluster = TestCluster::start_with(1, |settings| {
        keep_briefly(settings);
        settings.log.retention_age_ns = Some(3_000_000_000);
    });
    publish(&client(&cluster), "late", &["lost-order"]);
    let backup = back_up(&cluster);
    tercet(&cluster, "topic keep late --forever").expect_code(0);
    wait_archived(&client(&cluster));
    super::archive::give_up(&mut cluster, &["lost-order"]);
    update(&cluster, "").expect_line("the previous backup stays");
    assert_eq!(export(&backup.join("previous-1")), ["lost-order"]);
}

#[test]
fn update_keeps_the_backup_from_before_a_shortened_rule() {
    let cluster = TestCluster::start_with(1, |settings| {
        keep_briefly(settings);
        settings.log.retention_age_ns = Some(3_000_000_000);
    });
    let client = client(&cluster);
    let last = publish(&client, "late", &["ada"]);
    let backup = back_up(&cluster);
    tercet(&cluster, "topic keep late --forever").expect_code(0);
    tercet(&cluster, "topic keep late --for 1s --yes").expect_code(0);
    wait_for("ageing", || {
        (client.archive_state().ok()?.rules.keeps_topic_from("late").0 > last).then_some(())
    });
    let updated = update(&cluster, "");
    assert_eq!(updated.json()["previous_backups"], json!([backup.join("previous-1")]));
    assert_eq!(export(&backup.join("previous-1")), ["ada"]);
}

#[test]
fn shortening_is_noticed_when_the_rule_has_its_age_again() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    let client = client(&cluster);
    tercet(&cluster, "topic keep orders --for 30d").expect_code(0);
    let order = publish(&client, "orders", &["ada"]);
    wait_archived(&client);
    let backup = back_up(&cluster);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    tercet(&cluster, "topic keep orders --for 30d --yes").expect_code(0);
    update(&cluster, "").expect_line("a rule was stopped or shortened");

    let point = publish(&client, "other", &["bob"]).to_string();
    tercet(&cluster, "topic keep orders --stop --yes").expect_code(0);
    tercet(&cluster, "topic keep orders --for 30d").expect_code(0);
    cluster.nodes[0].stop();
    let old = cluster.path("old");
    copy_dir(&cluster.nodes[0].data_dir, &old);
    let restored = restore(&mut cluster, &old, &["--until", &point]).expect_code(0);
    assert_says(&restored, &["after that point, a rule was stopped or shortened"]);

    remove_archive(&backup);
    let exported = run(&["log", "export", "--data-dir", &backup.display().to_string()]).expect_code(4);
    assert_says(&exported, &[&format!("lacks the kept events from offset {order}")]);
}

#[test]
fn export_warns_before_head_ends_it() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    let order = publish(&client(&cluster), "orders", &["ada"]);
    wait_archived(&client(&cluster));
    restart_with(&mut cluster, |settings| settings.log.retention_age_ns = Some(HOUR_NS));
    // The output doesn't fit into the pipe, so `head` ends the export early.
    cluster.publish(format!("first\n{}\n", "x".repeat(900_000)));
    let backup = back_up(&cluster);
    let first_line = |flags: &[&str]| {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#""$@" 2>&1 | head -n 1"#, "sh"]).args(TERCET);
        shell.args(["log", "export", "--data-dir"]).arg(&backup).args(flags);
        spawn_program(&mut shell).wait().text()
    };
    assert!(first_line(&["--from", "1"]).starts_with("tercet: retention has deleted the events before"));

    remove_archive(&backup);
    let warning = format!("warning: the output lacks the kept events from offset {order} to {order}\n");
    assert_eq!(first_line(&[]), warning);
}

/// Makes a backup after `write`, and then starts the only node from a copy of the time before `write`.
fn back_up_and_roll_back(cluster: &mut TestCluster, write: impl Fn(&Cluster)) -> PathBuf {
    let data_dir = cluster.nodes[0].data_dir.clone();
    let older = cluster.path("older");
    cluster.nodes[0].kill();
    copy_dir(&data_dir, &older);
    cluster.nodes[0].start();
    write(&client(cluster));
    let backup = back_up(cluster);
    cluster.nodes[0].kill();
    fs::remove_dir_all(&data_dir).expect("a data directory");
    fs::rename(&older, &data_dir).expect("its copy");
    cluster.nodes[0].start();
    backup
}

fn assert_update_is_refused(cluster: &TestCluster, difference: &str) {
    let command = format!("backup --update {}", cluster.path("backup").display());
    tercet(cluster, &command).expect_code(1).expect_line(&format!("because the cluster {difference}"));
}

/// Writes more entries than the backup has, and waits until the log has deleted them.
fn pass_the_backup(cluster: &TestCluster) {
    publish(&client(cluster), "other", &["filler"; 40]);
    wait_archived(&client(cluster));
}

#[test]
fn update_refuses_another_log() {
    let mut cluster = TestCluster::start(1);
    let backup = back_up_and_roll_back(&mut cluster, |client| {
        publish(client, "orders", &["ada", "bob"]);
    });
    assert_update_is_refused(&cluster, "lacks its entry");
    publish(&client(&cluster), "orders", &["cyd"; 9]);
    assert_update_is_refused(&cluster, "has another entry");
    assert_eq!(export(&backup), ["ada", "bob"]);
}

#[test]
fn update_refuses_another_history_without_rules() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    let write_and_trim = |client: &Cluster, count| {
        let last = publish(client, "other", &vec!["filler"; count]);
        wait_for("retention", || (client.archive_state().ok()?.log_start.0 > last).then_some(()));
    };
    back_up_and_roll_back(&mut cluster, |client| write_and_trim(client, 1));
    write_and_trim(&client(&cluster), 300);
    assert_update_is_refused(&cluster, "has another entry");

    fs::remove_dir_all(cluster.path("backup")).unwrap();
    back_up(&cluster);
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    write_and_trim(&client(&cluster), 1);
    let stderr = update(&cluster, "").stderr;
    assert!(!stderr.contains("warning"), "a restart keeps the history: {stderr}");
}

#[test]
fn import_takes_only_the_same_history() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    let lost = back_up_and_roll_back(&mut cluster, |client| {
        publish(client, "orders", &["ada"]);
        wait_archived(client);
    });
    publish(&client(&cluster), "orders", &["bob"]);
    pass_the_backup(&cluster);
    let same = cluster.path("same");
    tercet(&cluster, &format!("backup --output {}", same.display())).expect_code(0);
    let other_cluster = TestCluster::start(1);
    let foreign = back_up(&other_cluster);

    cluster.nodes[0].stop();
    let data_dir = cluster.nodes[0].data_dir.clone();
    fs::remove_dir_all(data_dir.join("group-0/archive")).unwrap();
    let import = |input: &Path| {
        run(&[
            "log",
            "import-archive",
            "--input",
            input.to_str().unwrap(),
            "--data-dir",
            data_dir.to_str().unwrap(),
        ])
    };
    import(&foreign).expect_code(1).expect_line("is not imported");
    import(&lost).expect_code(1).expect_line("has lost");
    assert_eq!(import(&same).expect_code(0).stderr, "");
    cluster.nodes[0].start();
    assert_eq!(tercet(&cluster, "subscribe --topic orders --count 1").expect_code(0).text(), "bob\n");
}

#[test]
fn import_takes_events_from_the_log_of_a_backup() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(HOUR_NS));
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    publish(&client(&cluster), "orders", &["ada", "bob", "cyd"]);
    let backup = back_up(&cluster).display().to_string();
    publish(&client(&cluster), "orders", &["dan"]);
    tercet(&cluster, "topic erase orders --key bob --yes").expect_erased();
    restart_with(&mut cluster, keep_briefly);
    wait_archived(&client(&cluster));
    cluster.nodes[0].stop();
    let data_dir = cluster.nodes[0].data_dir.clone();
    fs::remove_dir_all(data_dir.join("group-0/archive")).unwrap();
    let imported =
        run(&["log", "import-archive", "--input", &backup, "--data-dir", data_dir.to_str().unwrap()]);
    imported.expect_code(1).expect_line("still lacks the offsets 4 to 4");
    cluster.nodes[0].start();
    assert_eq!(tercet(&cluster, "subscribe --topic orders --count 2").expect_code(0).text(), "ada\ncyd\n");
}

#[test]
fn second_update_keeps_the_last_events_of_a_stopped_rule() {
    let cluster = TestCluster::start_with(1, keep_for_an_hour);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    publish(&client(&cluster), "orders", &["ada"]);
    back_up(&cluster);
    publish(&client(&cluster), "orders", &["bob"]);
    tercet(&cluster, "topic keep orders --stop --yes").expect_code(0);
    assert_updates_keep_the_orders(cluster);
}

#[test]
fn second_update_keeps_the_events_of_a_rule_stopped_in_version_8() {
    assert_updates_keep_the_orders(start_old_data("stopped-rule-c8fbfd8f", keep_for_an_hour));
}

fn keep_for_an_hour(settings: &mut Settings) {
    settings.log.retention_age_ns = Some(HOUR_NS);
}

fn assert_updates_keep_the_orders(mut cluster: TestCluster) {
    update(&cluster, "");
    restart_with(&mut cluster, keep_briefly);
    for _ in 0..2 {
        pass_the_backup(&cluster);
        assert_eq!(update(&cluster, "").json()["previous_backups"].as_array().expect("a list").len(), 2);
    }
    assert_eq!(export(&cluster.path("backup/previous-2")), ["ada", "bob"]);
}

#[test]
fn erasure_from_before_the_upgrade_must_be_repeated() {
    let cluster = start_old_data("erasure-c8fbfd8f", keep_briefly);
    let is_gone = || {
        publish(&client(&cluster), "other", &["filler"]);
        let erased = tercet(&cluster, "topic erase users --key ada --json");
        erased.code == Some(0) && erased.json()["is_gone"] == true
    };
    wait_for("the upgrade", || {
        (tercet(&cluster, "topic erase users --key ada --yes").code == Some(0)).then_some(())
    });
    wait_for("a complete erasure", || is_gone().then_some(()));
    assert!(!super::archive::has_text(&cluster.nodes[0].data_dir, "secret"));
}

#[test]
fn update_refuses_a_cluster_without_the_last_kept_event() {
    for is_archived in [false, true] {
        let mut cluster = TestCluster::start_with(1, |settings| {
            keep_briefly(settings);
            settings.log.retention_age_ns = Some(2_000_000_000);
        });
        tercet(&cluster, "topic keep orders --forever").expect_code(0);
        let backup = back_up_and_roll_back(&mut cluster, |client| {
            publish(client, "orders", &["ada"]);
            if is_archived {
                wait_archived(client);
            }
        });
        pass_the_backup(&cluster);
        assert_update_is_refused(&cluster, "has another entry");
        assert_eq!(export(&backup), ["ada"]);
    }
}

#[test]
fn update_refuses_kept_events_that_the_backup_would_hide() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    publish(&client(&cluster), "orders", &["ada"]);
    wait_archived(&client(&cluster));
    back_up_and_roll_back(&mut cluster, |client| {
        publish(client, "prices", &["1.08", "1.09"]);
        wait_archived(client);
    });
    publish(&client(&cluster), "orders", &["bob"]);
    pass_the_backup(&cluster);
    assert_update_is_refused(&cluster, "has another entry");
}
