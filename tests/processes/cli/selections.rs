//! Which events `subscribe` prints: several filters, an end, and a time whose events are deleted.

use crate::cluster::{TestCluster, run, run_with};

/// Publishes each name to the topic with this name.
pub fn publish_names(cluster: &TestCluster, topics: &[&str]) {
    for topic in topics {
        run_with(&["publish", "--servers", &cluster.servers(), "--topic", topic], topic.as_bytes())
            .expect_code(0);
    }
}

/// A cluster that has deleted its first event, and keeps its last one, in the topic `kept`. Returns a time between both.
pub fn start_trimmed() -> (TestCluster, String) {
    let cluster = TestCluster::start_trimmed();
    let time = format!("@{:.9}", std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_secs_f64());
    publish_names(&cluster, &["kept"]);
    (cluster, time)
}

#[test]
fn several_topics_are_read_in_order() {
    let cluster = TestCluster::start(1);
    publish_names(&cluster, &["b.1", "c", "a", "b.2"]);
    let server = cluster.server(0);
    let command =
        ["subscribe", "--servers", &server, "--topic", "a", "--topic", "b.*", "--until-offset", "4"];
    assert_eq!(run(&command).expect_code(0).text(), "b.1\na\n");
}

#[test]
fn deleted_start_time_is_an_error() {
    let (cluster, kept) = start_trimmed();
    let subscribe = |from: &str, more: &[&str]| {
        let command = [
            "subscribe",
            "--servers",
            &cluster.servers(),
            "--topic",
            "kept",
            "--topic",
            "t",
            "--until-end",
            "--from",
            from,
        ];
        run(&[&command[..], more].concat())
    };
    let deleted = "2020-01-01T00:00:00Z";
    for more in [&[][..], &["--consumer", "c"]] {
        let reason = format!("retention has deleted events since {deleted}");
        assert_eq!(subscribe(deleted, more).expect_code(1).expect_line(&reason).text(), "");
        let ended = subscribe(&kept, more).expect_code(0);
        assert_eq!((ended.text().as_str(), ended.stderr.as_str()), ("kept\n", ""));
    }
    // No event of this topic is deleted.
    publish_names(&cluster, &["new"]);
    let new =
        ["subscribe", "--servers", &cluster.servers(), "--topic", "new", "--until-end", "--from", deleted];
    assert_eq!(run(&new).expect_code(0).text(), "new\n");
    // It has a position now.
    subscribe(deleted, &["--consumer", "c"]).expect_code(0);
}
