//! Data that the gateways of released programs have left. Each offset that a client has stored keeps its meaning.
//!
//! `TERCET_WRITE_RELEASE=1 .ci/check processes releases::` adds the file of this version to `old_data/kafka`. It has one node,
//! a backup, and the offsets that the producers got. Files of earlier releases never change.
//!
//! | topic | history |
//! |---|---|
//! | `orders` | three partitions, kept for ever. The archive has its first records |
//! | `clicks` | two partitions without a rule. Retention has deleted its first records, and only the stored gaps show that partition 1 was quiet |
//! | `drafts` | was deleted with its group's offset, and created again |
//! | `trash` | was deleted |

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;
use tercet::config::Settings;
use tercet_test_nodes::packed::{list_releases, pack, pack_dir, unpack};

use super::raw::{Client, batch, stamped};
use super::{Gateway, bodies};
use crate::cli::archive::{client, keep_briefly, tercet};
use crate::cli::archive_backups::restart_with;
use crate::cluster::{TestCluster, wait_for};

const GROUP: &str = "mailer";
const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
const OFFSET_OUT_OF_RANGE: i16 = 1;

/// The offset of each record, by its value.
type Offsets = BTreeMap<String, u64>;

fn keep_log(settings: &mut Settings) {
    settings.log.retention_bytes = Some(1 << 30);
    settings.log.retention_age_ns = None;
    settings.log.recycles_segments = false;
}

fn produce(user: &mut Client, offsets: &mut Offsets, records: &[(&str, &str)]) {
    for (partition, value) in records {
        let offset = user.produce(partition, &batch(&[value])).expect("an offset");
        offsets.insert((*value).to_owned(), offset as u64);
    }
}

fn commit_after(user: &mut Client, partition: &str, offset: u64) {
    assert_eq!(user.commit(GROUP, &(-1, String::new()), partition, offset as i64 + 1), Ok(()));
}

/// A gateway scans the topics at its start.
fn scan_gaps(cluster: &TestCluster, gateway: &mut Gateway, offset: u64) {
    gateway.restart();
    let mut gaps = client(cluster).table("kafka/gaps").unwrap();
    wait_for("a scan", || {
        let row: Value = serde_json::from_slice(&gaps.get("clicks").ok()??.value).unwrap();
        (row["until"].as_u64() > Some(offset)).then_some(())
    });
}

fn pack_kafka() -> Vec<u8> {
    let mut cluster = TestCluster::start_with(1, keep_log);
    let mut gateway = Gateway::start_with_all_options(&cluster);
    let user = &mut gateway.connect();
    let mut offsets = Offsets::new();
    assert_eq!(user.create_with("orders", ["retention.ms", "-1"], false), Ok(()));
    assert_eq!([user.raise("orders", 3), user.create_divided("clicks", 2)], [Ok(()); 2]);
    produce(user, &mut offsets, &[("clicks:1", "read click"), ("orders:0", "a"), ("orders:1", "b")]);
    produce(user, &mut offsets, &[("orders:1", "c"), ("orders:0", "d"), ("clicks:0", "unread click")]);
    commit_after(user, "orders:1", offsets["b"]);
    commit_after(user, "clicks:1", offsets["read click"]);
    scan_gaps(&cluster, &mut gateway, offsets["unread click"]);
    gateway.kill();
    let backup = cluster.path("backup").display().to_string();
    tercet(&cluster, &format!("backup --output {backup}")).expect_code(0);
    restart_with(&mut cluster, keep_briefly);
    cluster.wait_unreadable("clicks", offsets["unread click"]);
    restart_with(&mut cluster, keep_log);

    gateway.restart();
    let user = &mut gateway.connect();
    produce(user, &mut offsets, &[("orders:1", "e"), ("clicks:0", "new click"), ("orders:0", "f")]);
    offsets.insert("once".to_owned(), user.produce("orders:2", &stamped(0, &["once"])).unwrap() as u64);
    commit_after(user, "orders:0", offsets["d"]);
    assert_eq!(["drafts", "trash"].map(|topic| user.create_divided(topic, 2)), [Ok(()); 2]);
    produce(user, &mut offsets, &[("drafts:1", "old draft"), ("trash:0", "trash")]);
    commit_after(user, "drafts:1", offsets["old draft"]);
    assert_eq!([user.delete("drafts"), user.delete("trash"), user.create_divided("drafts", 2)], [Ok(()); 3]);
    produce(user, &mut offsets, &[("drafts:1", "new draft")]);
    scan_gaps(&cluster, &mut gateway, offsets["new click"]);
    gateway.kill();
    tercet(&cluster, &format!("backup --update {backup}")).expect_code(0);
    cluster.stop_and_verify();

    let mut packed = Vec::new();
    pack("offsets", &serde_json::to_vec(&offsets).unwrap(), &mut packed);
    for name in ["node-1", "backup"] {
        pack_dir(&cluster.path(""), name, &mut packed);
    }
    packed
}

fn assert_continued(cluster: &TestCluster, offsets: &Offsets) {
    let gateway = Gateway::start_with_all_options(cluster);
    let user = &mut gateway.connect();
    let records = |values: &[&str]| Vec::from_iter(values.iter().map(|it| (offsets[*it], (*it).to_owned())));
    assert_eq!(user.list_topics(), ["clicks", "drafts", "orders"]);
    assert_eq!(user.partitions("orders"), Ok(vec![0; 3]));
    assert_eq!(user.setting("orders", "retention.ms"), "-1");
    assert_eq!(user.read("orders:0", offsets["a"], 3), records(&["a", "d", "f"]));
    assert_eq!(user.read("orders:1", offsets["b"], 3), records(&["b", "c", "e"]));
    for (partition, unread) in [("orders:0", &["f"][..]), ("orders:1", &["c", "e"])] {
        let committed = user.committed(GROUP, partition).unwrap() as u64;
        assert_eq!(user.read(partition, committed, unread.len()), records(unread));
    }
    assert_eq!(user.produce("orders:2", &stamped(0, &["once"])), Ok(offsets["once"] as i64));

    assert_eq!(user.look_up("trash"), Err(UNKNOWN_TOPIC_OR_PARTITION));
    assert_eq!(bodies(cluster, "trash"), [""; 0]);
    assert_eq!(bodies(cluster, "drafts"), ["new draft"]);
    assert_eq!(user.committed(GROUP, "drafts:1"), Ok(-1));

    let deleted = wait_for("an error", || user.fetch("clicks:0", offsets["unread click"]).err());
    assert_eq!(deleted, OFFSET_OUT_OF_RANGE);
    let next = user.produce("clicks:1", &batch(&["next"])).unwrap() as u64;
    let committed = user.committed(GROUP, "clicks:1").unwrap() as u64;
    for quiet_offset in [offsets["read click"] + 1, committed] {
        assert_eq!(user.read("clicks:1", quiet_offset, 1), [(next, "next".to_owned())]);
    }
}

#[test]
fn released_partitions_and_groups_are_continued() {
    for release in list_releases("tests/processes/cli/old_data/kafka", pack_kafka) {
        println!("{}", release.display());
        let dir = tempfile::tempdir().unwrap();
        unpack(&release, dir.path());
        let mut cluster = TestCluster::in_dir(dir, 1, keep_log);
        let offsets = serde_json::from_slice(&fs::read(cluster.path("offsets")).unwrap()).unwrap();
        cluster.nodes[0].start();
        cluster.leader();
        assert_continued(&cluster, &offsets);

        cluster.restore(cluster.path("backup").to_str().unwrap());
        assert_continued(&cluster, &offsets);
    }
}
