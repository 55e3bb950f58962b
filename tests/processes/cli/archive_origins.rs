//! Archive files that somebody has copied from another cluster.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use tercet::archive::FileName;

use super::archive::{archive_files, archive_orders, client, keep_briefly, publish_orders, tercet};
use super::archive_backups::{restart_with, wait_archived};
use super::archive_upgrades::unpack_node;
use crate::cluster::{TestCluster, copy_dir, run, wait_for};

const WARNING: &str = "of unknown origin";

fn start_with_orders(keys: &[&str]) -> TestCluster {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    archive_orders(&cluster, keys);
    wait_archived(&client(&cluster));
    cluster
}

fn copy_foreign_files(to: &Path) {
    let mut other = start_with_orders(&["cyd", "dan"]);
    other.nodes[0].stop();
    for name in ["group-0/archive", "group-0/marks"] {
        copy_dir(&other.nodes[0].data_dir.join(name), &to.join(name));
    }
}

fn verify_warns(dir: &Path) -> bool {
    run(&["log", "verify", "--data-dir", dir.to_str().expect("UTF-8")]).stderr.contains(WARNING)
}

fn backup_warns(cluster: &TestCluster, option: &str, dir: &Path) -> bool {
    tercet(cluster, &format!("backup {option} {}", dir.display())).expect_code(0).stderr.contains(WARNING)
}

fn read_orders(cluster: &TestCluster) -> String {
    tercet(cluster, "subscribe --topic orders.new --until-end").expect_code(0).text()
}

fn status_warns(cluster: &TestCluster) -> bool {
    tercet(cluster, "status").text().contains(WARNING)
}

#[test]
fn unknown_origin_follows_the_events() {
    let mut cluster = start_with_orders(&["ada", "bob"]);
    assert!(!status_warns(&cluster));
    cluster.nodes[0].stop();
    let data_dir = cluster.nodes[0].data_dir.clone();
    fs::remove_dir_all(data_dir.join("group-0/marks")).unwrap();
    fs::create_dir(data_dir.join("group-0/marks")).unwrap();
    cluster.nodes[0].start();

    let erase = "topic erase orders.new --key ada --json";
    tercet(&cluster, &format!("{erase} --yes")).expect_code(0);
    wait_for("the new file", || (tercet(&cluster, erase).json()["is_gone"] == true).then_some(()));
    assert!(status_warns(&cluster));

    let backup = cluster.path("backup");
    assert!(backup_warns(&cluster, "--output", &backup));
    cluster.nodes[0].stop();
    fs::remove_dir_all(&data_dir).unwrap();
    let restored =
        run(&["restore", "--input", backup.to_str().unwrap(), "--config", cluster.nodes[0].config()]);
    assert!(restored.expect_code(0).stderr.contains(WARNING));
    assert!(verify_warns(&data_dir));

    fs::remove_dir_all(data_dir.join("group-0/marks")).unwrap();
    cluster.nodes[0].start();
    cluster.nodes[0].wait_log("has no record of where its files come from");
    assert!(!backup_warns(&cluster, "--output", &cluster.path("confirmed")));
}

#[test]
fn foreign_files_in_a_backup_are_noticed() {
    let cluster = start_with_orders(&["ada", "bob"]);
    let backup = cluster.path("backup");
    assert!(!backup_warns(&cluster, "--output", &backup));
    assert!(!backup_warns(&cluster, "--update", &backup));
    assert!(!verify_warns(&backup));
    copy_foreign_files(&backup);
    assert!(verify_warns(&backup));
    fs::remove_dir_all(backup.join("group-0/marks")).unwrap();
    assert!(verify_warns(&backup));
}

#[test]
fn foreign_files_displace_no_own_event() {
    let mut cluster = start_with_orders(&["ada"]);
    let backup = cluster.path("backup");
    assert!(!backup_warns(&cluster, "--output", &backup));
    copy_foreign_files(&cluster.nodes[0].data_dir);
    wait_for("the added files", || status_warns(&cluster).then_some(()));
    cluster.nodes[0].wait_log("They can have erased events");
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    archive_orders(&cluster, &["bob"]);
    assert_eq!(read_orders(&cluster), "order of ada\norder of bob\n");
    assert!(!backup_warns(&cluster, "--update", &backup));
}

#[test]
fn foreign_files_in_a_gap_undo_no_erasure_and_no_backup() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    publish_orders(&cluster, &["cyd", "bob"]);
    let backup = cluster.path("backup");
    assert!(!backup_warns(&cluster, "--output", &backup));
    tercet(&cluster, "topic erase orders.new --key cyd --yes").expect_code(0);
    restart_with(&mut cluster, keep_briefly);
    wait_archived(&client(&cluster));
    let clean_index = client(&cluster).archive_state().unwrap().rules.index;
    cluster.nodes[0].stop();

    let archive = cluster.nodes[0].data_dir.join("group-0/archive");
    fs::remove_dir_all(&archive).unwrap();
    copy_foreign_files(&cluster.nodes[0].data_dir);
    for path in archive_files(&cluster.nodes[0].data_dir) {
        let mut name = FileName::parse(path.file_name().unwrap().to_str().unwrap()).unwrap();
        name.clean_index = clean_index;
        name.header.oldest_rules = clean_index;
        name.header.proof_index.0 = 0;
        fs::rename(path, archive.join(name.to_string())).unwrap();
    }
    cluster.nodes[0].start();
    assert_eq!(read_orders(&cluster), "order of dan\n");
    assert!(backup_warns(&cluster, "--update", &backup));
    assert!(backup.join("previous-1").exists());
}

#[test]
fn files_of_a_backup_replace_damaged_ones() {
    let mut cluster = start_with_orders(&["ada"]);
    let backup = cluster.path("backup");
    assert!(!backup_warns(&cluster, "--output", &backup));
    cluster.nodes[0].stop();
    let archive = cluster.nodes[0].data_dir.join("group-0/archive");
    for file in fs::read_dir(&archive).unwrap() {
        fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    copy_dir(&backup.join("group-0/archive"), &archive);
    cluster.nodes[0].start();
    archive_orders(&cluster, &["bob"]);
    assert_eq!(read_orders(&cluster), "order of ada\norder of bob\n");
}

#[test]
fn first_start_adopts_no_file_of_a_later_version() {
    let mut cluster = unpack_node("one-order-c8fbfd8f", |_| ());
    copy_foreign_files(&cluster.nodes[0].data_dir);
    fs::remove_dir_all(cluster.nodes[0].data_dir.join("group-0/marks")).unwrap();
    cluster.nodes[0].start();
    cluster.nodes[0].wait_log(WARNING);
}

#[test]
fn copied_rules_are_ignored_on_a_node_and_noticed_in_a_backup() {
    let mut cluster = start_with_orders(&["ada", "bob"]);
    let other = start_with_orders(&["ada", "bob"]);
    tercet(&other, "topic erase orders.new --key ada --yes").expect_code(0);
    for cluster in [&cluster, &other] {
        assert!(!backup_warns(cluster, "--output", &cluster.path("backup")));
    }
    cluster.nodes[0].stop();
    let data_dir = &cluster.nodes[0].data_dir;
    let rules = "group-0/archive/rules";
    fs::copy(other.path("backup").join(rules), data_dir.join(rules)).unwrap();
    let input = cluster.path("backup");
    fs::copy(input.join(rules), other.path("backup").join(rules)).unwrap();
    assert!(verify_warns(&other.path("backup")));
    run(&[
        "log",
        "import-archive",
        "--input",
        input.to_str().unwrap(),
        "--data-dir",
        data_dir.to_str().unwrap(),
    ])
    .expect_code(0);
    cluster.nodes[0].start();
    assert_eq!(read_orders(&cluster), "order of ada\norder of bob\n");
}

#[test]
fn foreign_times_hide_no_own_event() {
    let mut cluster = start_with_orders(&["ada", "bob"]);
    let replaced = archive_files(&cluster.nodes[0].data_dir);
    archive_orders(&cluster, &["eve"]);
    let since = SystemTime::now();
    let wanted = archive_orders(&cluster, &["fay"]);
    wait_archived(&client(&cluster));
    cluster.nodes[0].stop();
    replaced.iter().try_for_each(fs::remove_file).unwrap();
    copy_foreign_files(&cluster.nodes[0].data_dir);
    cluster.nodes[0].start();
    assert_eq!(client(&cluster).offset_since_in(&["orders.*"], since).unwrap(), wanted[0].0);
}

#[test]
fn removal_warns_if_other_copies_have_an_unknown_origin() {
    let cluster = TestCluster::start_with(3, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    tercet(&cluster, "transfer --to 1").expect_code(0);
    copy_foreign_files(&cluster.nodes[0].data_dir);
    wait_for("the added files", || status_warns(&cluster).then_some(()));
    assert!(tercet(&cluster, "member remove --node 3").expect_code(0).stderr.contains(WARNING));
}
