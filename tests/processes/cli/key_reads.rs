//! Reading by key, and the filters that let a node skip most of its log. `tests/clients/reads` compares all doors with a model.

use std::fs;
use std::path::PathBuf;

use tercet::{Event, StartAt};

use super::archive::{client, keep_briefly, tercet};
use crate::cluster::{LIMIT, TestCluster, run, wait_for};

const EVENTS: u64 = 30_000;
/// Every event with this distance has the key `wanted`.
const DISTANCE: u64 = 7000;

fn start_with_small_segments(change: fn(&mut tercet::config::Settings)) -> TestCluster {
    TestCluster::start_with(1, |settings| {
        settings.log.segment_bytes = 8 << 20;
        change(settings);
    })
}

/// Publishes 30 MB. The body of each event begins with its offset.
fn publish_orders(cluster: &TestCluster, has_keys: bool) {
    let mut publisher = client(cluster).anonymous_publisher().expect("a leader");
    for offset in 1..=EVENTS {
        let key = if offset % DISTANCE == 0 { "wanted".to_owned() } else { format!("wanted-{offset}") };
        let attributes = [("key", key.as_bytes())];
        let body = format!("{offset:<1000}");
        let event = Event::new("orders", &body).with_attributes(&attributes[..usize::from(has_keys)]);
        publisher.send(event).expect("a leader");
    }
    publisher.flush().expect("a leader");
}

fn read_wanted(cluster: &TestCluster, options: &str) -> Vec<u64> {
    let output = tercet(cluster, &format!("subscribe --key wanted --topic orders --until-end {options}"));
    output.expect_code(0).text().split_whitespace().map(|offset| offset.parse().expect("a number")).collect()
}

fn read_counter(cluster: &TestCluster, name: &str) -> u64 {
    cluster.status()[0]["counters"][name].as_u64().expect("a counter")
}

fn list_filters(cluster: &TestCluster, kind: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(cluster.nodes[0].data_dir.join("group-0/keys")).into_iter().flatten().flatten();
    files
        .filter(|file| file.file_name().to_string_lossy().starts_with(kind))
        .map(|file| file.path())
        .collect()
}

fn wait_for_filters(cluster: &TestCluster, kind: &str, count: usize) -> Vec<PathBuf> {
    wait_for("the filters", || Some(list_filters(cluster, kind)).filter(|files| files.len() == count))
}

#[test]
fn damaged_filters_only_slow_a_read_down() {
    let mut cluster = start_with_small_segments(|_| {});
    publish_orders(&cluster, true);
    let filters = wait_for_filters(&cluster, "log", 3);
    let sizes = Vec::from_iter(filters.iter().map(|file| fs::metadata(file).unwrap().len()));
    assert!(sizes.iter().all(|bytes| (16_000..24_000).contains(bytes)), "{sizes:?}");
    assert_eq!(read_wanted(&cluster, ""), [7000, 14_000, 21_000, 28_000]);
    assert_eq!(read_wanted(&cluster, "--from 7001 --until-offset 28000"), [14_000, 21_000]);
    assert!(read_counter(&cluster, "reader_key_skips") >= 3);

    cluster.nodes[0].stop();
    fs::write(&filters[0], vec![0; sizes[0] as usize]).unwrap();
    fs::copy(&filters[2], &filters[1]).unwrap();
    fs::remove_file(&filters[2]).unwrap();
    cluster.nodes[0].start();
    assert_eq!(read_wanted(&cluster, ""), [7000, 14_000, 21_000, 28_000]);
    wait_for("new filters", || (read_counter(&cluster, "reader_key_filters_written") == 3).then_some(()));
    assert_eq!(read_counter(&cluster, "reader_key_filters_damaged"), 2);
    assert_eq!(read_wanted(&cluster, ""), [7000, 14_000, 21_000, 28_000]);
}

#[test]
fn filters_move_into_the_archive() {
    let mut cluster = start_with_small_segments(keep_briefly);
    tercet(&cluster, "topic keep orders --for 1d").expect_code(0);
    publish_orders(&cluster, true);
    cluster.wait_deleted(EVENTS);
    let count_archived = |cluster: &TestCluster| {
        let before = read_counter(cluster, "reader_archive_reads");
        assert_eq!(read_wanted(cluster, ""), [7000, 14_000, 21_000, 28_000]);
        read_counter(cluster, "reader_archive_reads") - before
    };
    // A scan reads 120 blocks, and a part has four.
    assert!(count_archived(&cluster) <= 24);
    let first_log_filter = format!("log-{:016x}", 1);
    wait_for_filters(&cluster, &first_log_filter, 0);

    cluster.nodes[0].stop();
    fs::remove_dir_all(cluster.nodes[0].data_dir.join("group-0/keys")).unwrap();
    cluster.nodes[0].start();
    wait_for("new filters", || (count_archived(&cluster) <= 24).then_some(()));
    tercet(&cluster, "topic erase orders --key wanted --yes").expect_erased();
    assert_eq!(read_wanted(&cluster, ""), [0; 0]);
    tercet(&cluster, "topic erase orders --all --yes").expect_erased();
    wait_for_filters(&cluster, "archive", 0);
}

#[test]
fn plain_events_need_no_filter() {
    let cluster = start_with_small_segments(|_| {});
    publish_orders(&cluster, false);
    for file in wait_for_filters(&cluster, "log", 3) {
        assert!(fs::metadata(file).unwrap().len() < 1024);
    }
    assert_eq!(read_wanted(&cluster, ""), [0; 0]);
}

#[test]
fn reader_follows_a_binary_key() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let key = [&[0xff; 20_000][..], b"\0"].concat();
    let mut subscriber = client.subscribe_by_key(StartAt::Latest, &["*"], &key).unwrap();
    let mut publisher = client.anonymous_publisher().unwrap();
    let keys = [&key[..20_000], &key, b"other"];
    for (first, second) in keys.into_iter().zip([&b""[..], b"", &key[..10_000]]) {
        publisher.publish(Event::new("t", "").with_attributes(&[("key", first), ("key", second)])).unwrap();
    }
    subscriber.end_before(4);
    assert_eq!(subscriber.next(LIMIT).unwrap().map(|event| event.offset), Some(2));
    assert!(subscriber.next(LIMIT).unwrap().is_none() && subscriber.has_ended());
}

#[test]
fn bad_searches_name_their_field() {
    let cluster = TestCluster::start(1);
    let long = "k".repeat(40_000);
    for (options, text) in [
        (&["--key", &long][..], "bad key: it has 40000 bytes"),
        (&["--key", ""], "bad key: it has 0 bytes"),
        (&["--key", "a", "--consumer", "c"], "--key"),
        (&["--attribute", "a=b", "--consumer", "c"], "--attribute"),
        (&["--attribute", "a"], "NAME=VALUE"),
        (&["--attribute", "=a"], "bad attribute ''"),
    ] {
        let output = run(&[&["subscribe", "--servers", &cluster.servers()], options].concat()).expect_code(2);
        assert!(output.stderr.contains(text), "{}", output.stderr);
    }
}
