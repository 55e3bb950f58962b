//! What an update of a directory copies, repairs and deletes.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tercet::Event;
use tercet::backup::{MANIFEST_NAME, Manifest};
use tercet::base::prng::Prng;

use super::archive::{has_text, keep_briefly};
use super::archive_backups::{back_up, client, publish, restore, tercet, wait_archived};
use super::archive_upgrades::start_old_data;
use crate::cluster::{TERCET, TestCluster, copy_dir, run, spawn_program, wait_for};
use crate::needs::{Skip, require, skip};

const MIB: u64 = 1 << 20;

pub fn read_manifest(backup: &Path) -> Manifest {
    Manifest::decode(&fs::read(backup.join(MANIFEST_NAME)).expect("a backup")).expect("a manifest")
}

/// The objects of the archive's files, in the order of their events.
pub fn list_archive_objects(backup: &Path) -> Vec<PathBuf> {
    let files = read_manifest(backup).current.expect("a finished backup").files;
    let of_archive = files.iter().filter(|(name, _)| name.contains("archive/") && !name.ends_with("/rules"));
    of_archive.flat_map(|(_, objects)| objects).map(|object| backup.join(&object.key)).collect()
}

pub fn remove_archive(backup: &Path) {
    list_archive_objects(backup).iter().for_each(|object| fs::remove_file(object).expect("an object"));
}

pub fn list_log_objects(backup: &Path) -> Vec<PathBuf> {
    let log = read_manifest(backup).current.expect("a finished backup").log;
    log.iter().map(|part| backup.join(&part.object.key)).collect()
}

#[track_caller]
fn assert_no_garbage(backup: &Path) {
    let names = fs::read_dir(backup.join("objects")).unwrap().map(|entry| entry.unwrap().file_name());
    let stored = BTreeSet::from_iter(names.map(|name| format!("objects/{}", name.display())));
    let manifest = read_manifest(backup);
    let keys = manifest.list_keys().into_iter().filter(|key| key.starts_with("objects/"));
    assert!(stored.iter().eq(keys), "{stored:?}");
}

/// Events that no compression shrinks, of a quarter MiB each. Each fourth one has the key `fourth`.
pub fn publish_noise(cluster: &TestCluster, mebibytes: u64) {
    let mut publisher = client(cluster).anonymous_publisher().unwrap();
    let mut random = Prng::new(mebibytes);
    let mut body = vec![0; MIB as usize / 4];
    for number in 0..4 * mebibytes {
        random.fill(&mut body);
        let key = if number % 4 == 0 { "fourth" } else { "other" };
        publisher.send(Event::new("noise", &body).with_attributes(&[("key", key.as_bytes())])).unwrap();
    }
    publisher.flush().unwrap();
}

fn update(cluster: &TestCluster, backup: &Path) -> Value {
    let updated =
        tercet(cluster, &format!("backup --json --update {}", backup.display())).expect_code(0).json();
    let verified =
        run(&["log", "verify", "--json", "--data-dir", backup.to_str().unwrap()]).expect_code(0).json();
    assert_eq!(verified["last_index"], updated["commit_index"]);
    assert_no_garbage(backup);
    updated
}

#[test]
fn update_copies_only_new_and_damaged_parts() {
    let mut cluster = TestCluster::start(1);
    publish_noise(&cluster, 28);
    let backup = back_up(&cluster);
    let parts = list_log_objects(&backup);
    assert_eq!(parts.len(), 4);
    assert_eq!(update(&cluster, &backup)["bytes"], 0);
    for key in ["ada", "bob"] {
        publish(&client(&cluster), "orders", &[key]);
        assert!(update(&cluster, &backup)["bytes"].as_u64().unwrap() < MIB / 16);
        assert_eq!(list_log_objects(&backup).len(), 5, "a small last part is replaced");
    }

    let damaged_bytes: u64 = parts[1..3].iter().map(|part| fs::metadata(part).unwrap().len()).sum();
    let mut bytes = fs::read(&parts[1]).unwrap();
    bytes[MIB as usize] ^= 1;
    fs::write(&parts[1], bytes).unwrap();
    fs::remove_file(&parts[2]).unwrap();
    let verify = || run(&["log", "verify", "--data-dir", backup.to_str().unwrap()]);
    verify().expect_code(4).expect_line(parts[1].to_str().unwrap());
    let repaired = tercet(&cluster, &format!("backup --json --update {}", backup.display())).expect_code(0);
    assert_eq!(repaired.json()["bytes"], damaged_bytes);
    repaired.expect_line("was missing or damaged (and 1 more)");
    verify().expect_code(0);

    fs::remove_file(&parts[3]).unwrap();
    restore(&mut cluster, &backup, &[])
        .expect_code(4)
        .expect_line(&format!("{} is missing", parts[3].display()));
    assert!(!cluster.nodes[0].data_dir.exists());
}

#[test]
fn update_rewrites_the_part_at_the_start_of_the_log() {
    let mut cluster = TestCluster::start_with(1, |settings| {
        settings.log.retention_bytes = Some(40 * MIB);
        settings.log.retention_slack_bytes = Some(0);
    });
    publish(&client(&cluster), "mail", &["expired-mail"]);
    publish(&client(&cluster), "orders", &["ada"]);
    publish_noise(&cluster, 3);
    let backup = back_up(&cluster);
    publish_noise(&cluster, 22);
    // Later updates don't read the part with this rule.
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    publish_noise(&cluster, 4);
    update(&cluster, &backup);
    let before = list_log_objects(&backup);
    assert!(has_text(&backup, "expired-mail"));
    publish_noise(&cluster, 26);
    wait_for("retention", || {
        cluster.publish("tick\n");
        (client(&cluster).archive_state().ok()?.members[0].report.first_stored.0 > 2).then_some(())
    });
    for _ in 0..2 {
        update(&cluster, &backup);
        assert!(!has_text(&backup, "expired-mail") && before.last().unwrap().exists());
    }
    cluster.restore(backup.to_str().unwrap());
    assert_eq!(tercet(&cluster, "subscribe --topic orders --until-end").text(), "ada\n");
}

#[test]
fn erasure_and_prune_need_little_free_space() {
    let cluster = TestCluster::start_with(1, |settings| {
        keep_briefly(settings);
        settings.log.segment_bytes = 64 * MIB;
    });
    tercet(&cluster, "topic keep noise --forever").expect_code(0);
    publish_noise(&cluster, 120);
    wait_archived(&client(&cluster));
    let backup = back_up(&cluster);
    let measure = || {
        let objects = fs::read_dir(backup.join("objects")).unwrap();
        objects.filter_map(|object| object.ok()?.metadata().ok()).map(|metadata| metadata.len()).sum::<u64>()
    };
    tercet(&cluster, "topic keep noise --for 30d --yes").expect_code(0);
    assert_eq!(update(&cluster, &backup)["previous_backups"].as_array().unwrap().len(), 1);
    let before = measure();
    tercet(&cluster, "topic erase noise --key fourth --yes").expect_erased();
    let prune = format!("backup --prune --update {}", backup.display());
    let peak = std::thread::scope(|scope| {
        let updating = scope.spawn(|| tercet(&cluster, &prune).expect_code(0));
        std::iter::repeat_with(measure).take_while(|_| !updating.is_finished()).max().unwrap_or(before)
    });
    assert!(peak < before + 32 * MIB, "{peak} after {before}");
    assert!(measure() < 92 * MIB);
    assert!(update(&cluster, &backup)["bytes"].as_u64().unwrap() < MIB);
}

#[test]
fn adopted_backup_that_stays_is_hidden_from_old_releases() {
    let cluster = start_old_data("stopped-rule-c8fbfd8f", keep_briefly);
    let backup = cluster.path("backup");
    let previous = backup.join("previous-1");
    assert_eq!(update(&cluster, &backup)["previous_backups"][0], previous.to_str().unwrap());
    assert!(!backup.join("identity").exists());
    run(&["log", "verify", "--data-dir", previous.to_str().unwrap()]).expect_code(0);

    fs::remove_file(backup.join("hard_state")).unwrap();
    let again = format!("backup --update {}", backup.display());
    tercet(&cluster, &again).expect_code(0).expect_note("previous-1, but is damaged");
    tercet(&cluster, &format!("{again} --prune")).expect_code(0);
    let names = fs::read_dir(&backup).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(BTreeSet::from_iter(names).iter().eq(["lock", "manifest", "objects"]));
}

#[test]
fn prune_keeps_the_last_copy_of_an_unseen_change() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep fills --forever").expect_code(0);
    publish(&client(&cluster), "fills", &["fill"]);
    wait_archived(&client(&cluster));
    let backup = back_up(&cluster);
    tercet(&cluster, "topic keep fills --stop --yes").expect_code(0);
    let prune = format!("backup --prune --update {}", backup.display());
    tercet(&cluster, &prune).expect_code(0).expect_line("the previous backup stays");
    let exported = run(&["log", "export", "--data-dir", backup.join("previous-1").to_str().unwrap()]);
    assert_eq!(exported.json()["body"], "fill");

    tercet(&cluster, &prune).expect_code(0).expect_note("deleted the previous backup");
    assert_eq!(update(&cluster, &backup)["previous_backups"].as_array().unwrap().len(), 0);
}

#[test]
fn only_a_backup_of_this_cluster_is_updated() {
    let mut cluster = TestCluster::start(1);
    let refuse = |cluster: &TestCluster, option: &str, dir: &Path, cause: &str| {
        tercet(cluster, &format!("backup {option} {}", dir.display())).expect_code(2).expect_line(cause);
    };
    let unmounted = cluster.path("unmounted");
    fs::create_dir(&unmounted).unwrap();
    refuse(&cluster, "--update", &unmounted, "contains no backup");
    assert_eq!(fs::read_dir(&unmounted).unwrap().count(), 0);
    refuse(&cluster, "--update", &cluster.nodes[0].data_dir, "contains no backup");
    refuse(&cluster, "--output", &cluster.nodes[0].data_dir, "is not empty");

    let backup = back_up(&cluster);
    refuse(&cluster, "--output", &backup, "use --update");
    refuse(&cluster, "--output", &backup.join("objects/inner"), "belongs to the backup");
    fs::write(backup.join("notes"), "of the user").unwrap();
    fs::write(backup.join("objects/1-999"), "of a killed run").unwrap();
    update(&cluster, &backup);
    assert!(backup.join("notes").exists());

    let manifest = fs::read(backup.join(MANIFEST_NAME)).unwrap();
    cluster.restore(backup.to_str().unwrap());
    refuse(&cluster, "--update", &backup, "another cluster");
    assert_eq!(fs::read(backup.join(MANIFEST_NAME)).unwrap(), manifest);
    fs::write(backup.join(MANIFEST_NAME), &manifest[1..]).unwrap();
    tercet(&cluster, &format!("backup --update {}", backup.display()))
        .expect_code(4)
        .expect_line("is damaged");
}

#[test]
fn update_survives_a_fault_at_each_rename_and_deletion() {
    require(&["strace"]);
    if !Command::new("strace").args(["-o", "/dev/null", "true"]).status().unwrap().success() {
        return skip(Skip::NotPermitted, "strace can't trace a process");
    }
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    publish(&client(&cluster), "orders", &["ada"]);
    wait_archived(&client(&cluster));
    let backup = back_up(&cluster);
    let dir = backup.display().to_string();
    let original = cluster.path("original");
    copy_dir(&backup, &original);
    publish(&client(&cluster), "orders", &["bob"]);
    wait_archived(&client(&cluster));

    for (call, when) in [("rename", 1), ("rename", 2), ("unlink", 1)] {
        for fault in ["error=EIO:signal=KILL", "error=EIO"] {
            fs::remove_dir_all(&backup).unwrap();
            copy_dir(&original, &backup);
            let mut strace = Command::new("strace");
            strace.args(["-f", "-o", "/dev/null", "-e", &format!("inject=/^{call}:{fault}:when={when}")]);
            strace.args(TERCET).args(["backup", "--update", &dir, "--servers", &cluster.servers()]);
            assert_ne!(spawn_program(&mut strace).wait().code, Some(0), "{call} {when}, {fault}");
            let exported = run(&["log", "export", "--data-dir", &dir]).expect_code(0).json_lines();
            assert_eq!(exported.len(), if call == "unlink" { 2 } else { 1 }, "{call} {when}, {fault}");
            update(&cluster, &backup);
        }
    }
}
