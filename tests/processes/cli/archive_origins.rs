//! Archive files that somebody has copied from another cluster.

use std::fs;
use std::path::{Path, PathBuf};

use super::archive::{archive_files, archive_orders, client, keep_briefly, tercet};
use super::archive_backups::{back_up, restore, wait_archived};
use super::archive_upgrades::unpack_node;
use crate::cluster::{CommandOutput, TestCluster, run};

const ADVICE: &str = "tercet log import-archive";

fn start_with_orders(keys: &[&str]) -> TestCluster {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    archive_orders(&cluster, keys);
    wait_archived(&client(&cluster));
    cluster
}

fn copy_data_dir(cluster: &mut TestCluster) -> PathBuf {
    cluster.nodes[0].stop();
    let copy = cluster.path("copy");
    crate::cluster::copy_dir(&cluster.nodes[0].data_dir, &copy);
    copy
}

/// Returns the copies.
fn copy_files(from: &Path, to: &Path) -> Vec<PathBuf> {
    let copy = |file: PathBuf| {
        let copy = to.join("group-0/archive").join(file.file_name().expect("a name"));
        fs::copy(file, &copy).expect("a writable directory");
        copy
    };
    archive_files(from).into_iter().map(copy).collect()
}

fn copy_foreign_files(to: &Path) -> Vec<PathBuf> {
    let mut other = start_with_orders(&["cyd", "dan"]);
    other.nodes[0].stop();
    copy_files(&other.nodes[0].data_dir, to)
}

fn run_log(command: &str, dir: &Path) -> CommandOutput {
    run(&["log", command, "--data-dir", dir.to_str().expect("UTF-8")])
}

fn read_orders(cluster: &TestCluster) -> String {
    tercet(cluster, "subscribe --topic orders.new --until-end").expect_code(0).text()
}

/// The node refuses to start until the copies are gone.
fn assert_refused(cluster: &mut TestCluster, copies: &[PathBuf]) {
    run(&["node", "--config", cluster.nodes[0].config()]).expect_code(2).expect_line(ADVICE);
    for command in ["verify", "export"] {
        run_log(command, &cluster.nodes[0].data_dir).expect_code(2).expect_line(ADVICE);
    }
    copies.iter().try_for_each(fs::remove_file).expect("the node deletes no foreign file");
    cluster.nodes[0].start();
}

#[test]
fn node_refuses_foreign_files() {
    let mut cluster = start_with_orders(&["ada", "bob"]);
    cluster.nodes[0].stop();
    let copies = copy_foreign_files(&cluster.nodes[0].data_dir);
    assert_refused(&mut cluster, &copies);
    assert_eq!(read_orders(&cluster), "order of ada\norder of bob\n");
}

#[test]
fn restore_refuses_foreign_files() {
    let mut cluster = start_with_orders(&["ada"]);
    let input = copy_data_dir(&mut cluster);
    copy_foreign_files(&input);
    run_log("verify", &input).expect_code(2).expect_line(ADVICE);
    restore(&mut cluster, &input, &[]).expect_code(2).expect_line(ADVICE);
}

#[test]
fn restore_keeps_the_id_of_the_history() {
    let mut cluster = start_with_orders(&["ada"]);
    let backup = back_up(&cluster);
    let old = copy_data_dir(&mut cluster);
    restore(&mut cluster, &backup, &[]).expect_code(0);
    copy_files(&old, &cluster.nodes[0].data_dir);
    cluster.nodes[0].start();
    archive_orders(&cluster, &["bob"]);
    assert_eq!(read_orders(&cluster), "order of ada\norder of bob\n");
}

#[test]
fn marks_of_release_0_5_count_once() {
    let mut cluster = unpack_node("clock-step-69504cb5", keep_briefly);
    let data_dir = cluster.nodes[0].data_dir.clone();
    let other = unpack_node("archived-order-c8fbfd8f", |_| ());
    let copies = copy_files(&other.nodes[0].data_dir, &data_dir);
    assert_refused(&mut cluster, &copies);
    assert_eq!(read_orders(&cluster), "order of ada\norder of wrong\norder of bob\n");
    assert!(!data_dir.join("group-0/marks").exists());
}

#[test]
fn copied_rules_are_ignored_on_a_node() {
    let mut cluster = start_with_orders(&["ada", "bob"]);
    let other = start_with_orders(&["ada", "bob"]);
    tercet(&other, "topic erase orders.new --key ada --yes").expect_erased();
    let input = back_up(&cluster);
    cluster.nodes[0].stop();
    let data_dir = cluster.nodes[0].data_dir.to_str().unwrap();
    let rules = "group-0/archive/rules";
    let of_other = back_up(&other);
    let files = super::backup_updates::read_manifest(&of_other).current.unwrap().files;
    fs::copy(of_other.join(&files[rules][0].key), Path::new(data_dir).join(rules)).unwrap();
    run(&["log", "import-archive", "--input", input.to_str().unwrap(), "--data-dir", data_dir])
        .expect_code(0);
    cluster.nodes[0].start();
    assert_eq!(read_orders(&cluster), "order of ada\norder of bob\n");
}
