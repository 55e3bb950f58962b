//! What erasures do to the files of nodes and backups.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use tercet::{Cluster, Due, Event};

use super::archive::keep_briefly;
use crate::cluster::{CommandOutput, LIMIT, TestCluster, run, wait_for};

fn tercet(cluster: &TestCluster, command: &str) -> CommandOutput {
    let servers = cluster.servers();
    run(&Vec::from_iter(command.split(' ').chain(["--servers", &servers]))).expect_code(0)
}

fn client(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT)
}

/// Returns the offset of the order, or of its timer.
fn publish_order(cluster: &TestCluster, key: &str, due: Option<Due>) -> u64 {
    let mut publisher = client(cluster).publisher("shop").expect("a leader");
    let body = format!("order of {key}");
    let attributes = [("key", key.as_bytes())];
    let order = Event::new("orders", &body).with_attributes(&attributes);
    let ack = match due {
        Some(due) => publisher.publish_later(order, due),
        None => publisher.publish(order),
    };
    ack.expect("an order").offset.expect("a new event")
}

fn show_erasure(cluster: &TestCluster, key: &str) -> Value {
    tercet(cluster, &format!("topic erase orders --key {key} --json")).json()
}

fn wait_gone(cluster: &TestCluster, key: &str) {
    wait_for("the last copy", || (show_erasure(cluster, key)["is_gone"] == true).then_some(()));
}

/// The inodes of the archive's files with the order of this key. Compression leaves the first use of a text as it is.
fn find_files(dir: &Path, key: &str) -> BTreeSet<u64> {
    let has_key = |file: &PathBuf| {
        fs::read(file).is_ok_and(|bytes| bytes.windows(key.len()).any(|part| part == key.as_bytes()))
    };
    let files = super::archive::archive_files(dir).into_iter();
    files.filter(has_key).flat_map(|file| file.metadata()).map(|file| file.ino()).collect()
}

#[test]
fn erasure_takes_the_timer_and_leaves_other_files() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep * --forever");
    cluster.wait_deleted(publish_order(&cluster, "kept-key", None));
    let timer =
        publish_order(&cluster, "late-key", Some(Due::after(Duration::from_millis(1)).named("late-key")));
    // The delete of the timer and the delayed event follow.
    cluster.wait_deleted(timer + 2);
    let backup = cluster.path("backup");
    tercet(&cluster, &format!("backup --output {}", backup.display()));
    let dirs = [&cluster.nodes[0].data_dir, &backup];
    let kept_files = dirs.map(|dir| find_files(dir, "kept-key"));
    assert!(dirs.iter().all(|dir| !find_files(dir, "late-key").is_empty()));

    tercet(&cluster, "topic erase orders --key late-key --yes");
    wait_gone(&cluster, "late-key");
    tercet(&cluster, &format!("backup --update {}", backup.display()));
    assert!(dirs.iter().all(|dir| find_files(dir, "late-key").is_empty()));
    assert_eq!(dirs.map(|dir| find_files(dir, "kept-key")), kept_files);
    let all = tercet(&cluster, "subscribe --from 1 --until-end").text();
    assert_eq!(all.trim_end(), "order of kept-key");
}

#[test]
fn erasure_waits_for_a_stopped_node() {
    let mut cluster = TestCluster::start_with(3, keep_briefly);
    tercet(&cluster, "topic keep orders --forever");
    let offset = publish_order(&cluster, "first-key", None);
    publish_order(&cluster, "second-key", None);
    cluster.wait_deleted(offset + 1);
    cluster.nodes[2].kill();
    for key in ["first-key", "second-key"] {
        super::archive::tercet(&cluster, &format!("topic erase orders --key {key} --yes --timeout 2s"))
            .expect_code(3);
    }
    // Now no rule keeps an event from before the erasures.
    tercet(&cluster, "topic keep orders --stop --yes");
    wait_for("two clean nodes", || {
        (show_erasure(&cluster, "first-key")["nodes_with_copies"] == json!([3])).then_some(())
    });
    cluster.nodes[2].start();
    wait_gone(&cluster, "first-key");
    assert!(cluster.nodes.iter().all(|node| find_files(&node.data_dir, "first-key").is_empty()));
}

/// `.ci/deep` runs this module, because each erasure writes up to 590 KB to each log.
mod deep {
    use std::collections::BTreeMap;
    use std::time::Instant;

    use tercet::base::prng::Prng;
    use tercet::entry::ERASURES_MAX;
    use tercet::protocol::archive::ArchiveChange;
    use tercet::protocol::erased::Erased;

    use super::{
        Cluster, Duration, Event, MetadataExt, Path, TestCluster, client, find_files, fs, keep_briefly,
        publish_order, run, tercet, wait_gone,
    };

    fn erase(nodes: &Cluster, key: &str) {
        nodes
            .change_archive(ArchiveChange::erase(Erased::Key(key.as_bytes()).hash("orders")))
            .expect("a leader");
    }

    /// The size of each file of the archive, by its inode.
    fn list_sizes(dir: &Path) -> BTreeMap<u64, u64> {
        let files = fs::read_dir(dir.join("group-0/archive")).expect("an archive").flatten();
        files.flat_map(|file| file.metadata()).map(|file| (file.ino(), file.len())).collect()
    }

    /// `TEST_ARCHIVE_MIB` sets the size.
    #[test]
    fn erasures_leave_a_large_archive_alone() {
        const FILE_BYTES: u64 = 64 << 20;
        let mib = std::env::var("TEST_ARCHIVE_MIB").map_or(512, |text| text.parse().unwrap());
        let cluster = TestCluster::start_with(1, |settings| {
            settings.log.segment_bytes = FILE_BYTES;
            settings.log.retention_bytes = Some(2 * FILE_BYTES);
        });
        tercet(&cluster, "topic keep orders --forever");
        publish_order(&cluster, "rare-key", None);
        let nodes = client(&cluster);
        let mut publisher = nodes.publisher("bulk").unwrap();
        let mut prng = Prng::new(1);
        let mut body = vec![0; 256 << 10];
        for number in 0..4 * mib {
            prng.fill(&mut body);
            let key = format!("key-{number}");
            publisher
                .publish(Event::new("orders", &body).with_attributes(&[("key", key.as_bytes())]))
                .unwrap();
        }
        cluster.wait_deleted(4 * (mib - 256));
        let before = list_sizes(&cluster.nodes[0].data_dir);
        erase(&nodes, "rare-key");
        // The node searches all files, so this takes as long as the archive is large.
        let is_clean = |_| {
            std::thread::sleep(Duration::from_millis(200));
            let state = nodes.archive_state().unwrap();
            state.members.iter().any(|member| member.report.clean_index >= state.rules.index)
        };
        assert!((0..mib).any(is_clean), "the erasure doesn't finish");
        let after = list_sizes(&cluster.nodes[0].data_dir);
        let rewritten = before.keys().filter(|inode| !after.contains_key(inode)).count();
        println!("{rewritten} of {} files are rewritten", before.len());
        assert_eq!(rewritten, 1);

        let started = Instant::now();
        let (mut node, own) = cluster.new_node(true, &|_| ());
        run(&["format", "--join", "--config", node.config()]).expect_code(0);
        node.start();
        // The command waits for the copy.
        let add = format!(
            "member add --standby --node 2 --client {} --peer {} --servers {}",
            own.client,
            own.peer,
            cluster.servers()
        );
        let _adding = crate::cluster::spawn(&Vec::from_iter(add.split(' ')));
        let is_copied_after_erasure = |number: &u64| {
            erase(&nodes, &format!("key-{}", prng.below(4 * mib)));
            std::thread::sleep(Duration::from_secs(number + 1).saturating_sub(started.elapsed()));
            let state = nodes.archive_state().unwrap();
            // A node that has not reported yet has no gaps either.
            let new = state.members.get(1).filter(|member| member.report.rules_index.0 > 0);
            new.is_some_and(|member| member.report.find_gap(state.rules.first_offset()) >= state.log_start)
        };
        let erasures = (0..600).find(is_copied_after_erasure).expect("the new node finishes its copy");
        println!("the copy has taken {:?}, beside {erasures} erasures", started.elapsed());
        assert!(list_sizes(&node.data_dir).values().sum::<u64>() > (mib / 3) << 20);
    }

    #[test]
    fn fifty_thousand_erasures_under_an_endless_rule() {
        let mut cluster = TestCluster::start_with(3, keep_briefly);
        tercet(&cluster, "topic keep orders --forever");
        for key in ["kept-key", "first-key", "last-key"] {
            cluster.wait_deleted(publish_order(&cluster, key, None));
        }
        let backup = cluster.path("backup");
        tercet(&cluster, &format!("backup --output {}", backup.display()));
        tercet(&cluster, "topic erase orders --key first-key --yes");
        let nodes = client(&cluster);
        for number in 0..50_000 {
            erase(&nodes, &number.to_string());
        }
        tercet(&cluster, "topic erase orders --key last-key --yes");
        wait_gone(&cluster, "last-key");
        assert_eq!(nodes.archive_state().unwrap().rules.erasures.len(), ERASURES_MAX);

        // No node refuses its own files, and the backup refuses its old ones.
        cluster.kill_and_restart();
        let read = "subscribe --topic orders --from 1 --until-end";
        assert_eq!(tercet(&cluster, read).text(), "order of kept-key\n");
        tercet(&cluster, &format!("backup --update {}", backup.display()));
        assert!(find_files(&backup, "first-key").is_empty());
        cluster.restore(&backup.display().to_string());
        assert_eq!(tercet(&cluster, read).text(), "order of kept-key\n");
    }
}
