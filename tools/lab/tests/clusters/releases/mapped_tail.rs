//! A spinning node of a `memory` cluster that was killed while only its mapped tail had the last acknowledged events.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tercet::Event;
use tercet::config::{Settings, ThreadingMode};
use tercet::entry::Durability;
use tercet::settings::IdleStrategy;
use tercet_test_nodes::packed::{list_releases, pack, pack_dir, unpack};

use super::steps::client;
use crate::cluster::{TestCluster, copy_dir, run, wait_for};

fn keep_in_memory(settings: &mut Settings) {
    settings.log.durability = Durability::Memory;
}

fn count_events(data_dir: &Path) -> u64 {
    let verify = ["log", "verify", "--data-dir", data_dir.to_str().unwrap(), "--json"];
    run(&verify).expect_code(0).json()["events"].as_u64().unwrap()
}

/// Publishes the numbers from 1 on, and kills the node meanwhile. Returns the number of acknowledged events.
fn kill_under_load(cluster: &mut TestCluster) -> u64 {
    let mut publisher = client(cluster).with_timeout(Duration::from_secs(1)).publisher("counter").unwrap();
    let acknowledged = AtomicU64::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let is_stored = |number: &u64| publisher.publish(Event::new("t", &number.to_string())).is_ok();
            (1..).take_while(is_stored).for_each(|number| acknowledged.store(number, Ordering::Relaxed));
        });
        wait_for("some events", || (acknowledged.load(Ordering::Relaxed) > 0).then_some(()));
        cluster.nodes[0].kill();
    });
    acknowledged.into_inner()
}

/// `None`: the node had written its segment before it was killed.
fn try_pack_tail() -> Option<Vec<u8>> {
    let mut cluster = TestCluster::start_with(1, |settings| {
        keep_in_memory(settings);
        settings.threads.mode = ThreadingMode::Shared;
        settings.threads.idle = IdleStrategy::Spin;
    });
    wait_for("the mapped tail", || cluster.nodes[0].data_dir.join("group-0/tail").exists().then_some(()));
    let acknowledged = kill_under_load(&mut cluster);
    let mut packed = Vec::new();
    pack_dir(&cluster.path(""), "node-1", &mut packed);
    pack("acknowledged", acknowledged.to_string().as_bytes(), &mut packed);

    let without_tail = cluster.path("without-tail");
    copy_dir(&cluster.nodes[0].data_dir, &without_tail);
    fs::remove_file(without_tail.join("group-0/tail")).unwrap();
    // A clean stop removes the node's record in `/dev/shm`, which other machines lack too.
    cluster.nodes[0].start();
    cluster.stop_and_verify();
    (count_events(&without_tail) < acknowledged).then_some(packed)
}

#[test]
fn released_mapped_tail_is_recovered() {
    let pack_tail = || wait_for("a kill before the write of the segment", try_pack_tail);
    for release in list_releases("tests/releases/mapped-tail", pack_tail) {
        println!("{}", release.display());
        let dir = tempfile::tempdir().unwrap();
        unpack(&release, dir.path());
        let mut cluster = TestCluster::in_dir(dir, 1, keep_in_memory);
        let acknowledged: u64 = fs::read_to_string(cluster.path("acknowledged")).unwrap().parse().unwrap();
        let stored = count_events(&cluster.nodes[0].data_dir);
        assert!(stored >= acknowledged, "{stored} of {acknowledged}");

        // In a copy of its directory, the node can't know that its machine has kept its power.
        cluster.nodes[0].launch_with(&["--accept-loss"]);
        cluster.nodes[0].wait_ready();
        cluster.leader();
        cluster.assert_events(String::from_iter((1..=stored).map(|number| format!("{number}\n"))).as_bytes());
        cluster.stop_and_verify();
    }
}
