//! Topics that clients create, and the limits of a fetch.

use tercet::kafka::wire::Api;

use super::Gateway;
use super::raw::{Client, batch, request};
use crate::cli::archive::{archive_orders, give_up, keep_briefly, tercet};
use crate::cluster::{TestCluster, run, unused_address};

fn names(client: &mut Client) -> Vec<String> {
    client.metadata(None, false).1.into_iter().map(|(name, _)| name).collect()
}

#[test]
fn created_topics_exist_at_all_gateways() {
    let cluster = TestCluster::start(1);
    let [first, second] = Gateway::start_two(&cluster);
    let (mut one, mut other) = (first.connect(), second.connect());
    assert_eq!(one.create("only-validated", "delete", true), Ok(()));
    assert_eq!(
        [one.create("state", "compact", false), other.create("state", "delete", false)],
        [Ok(()), Err(36)]
    );
    one.metadata(Some(&["automatic", "changelog__state"].map(str::to_owned)), true);
    assert!(one.metadata(Some(&["named".to_owned()]), false).1[0].1.is_ok());
    assert_eq!(names(&mut other), ["automatic", "state"]);
    assert_eq!(
        ["cleanup.policy", "retention.ms"].map(|name| other.setting("state", name)),
        ["compact", "-1"]
    );
}

#[test]
fn changelog_is_unknown_and_refused_with_retention() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(8 << 20));
    let gateway = Gateway::start(&cluster);
    let (mut client, topic) = (gateway.connect(), ["app-counts-changelog".to_owned()]);
    assert_eq!(client.metadata(Some(&topic), false).1[0].1, Err(3));
    assert_eq!(client.create(&topic[0], "compact", false), Err(40));
    assert_eq!(client.setting("t", "retention.bytes"), (8 << 20).to_string());
    assert_eq!(client.produce(&topic[0], &batch(&["a"])), Ok(1));
    assert!(client.metadata(Some(&topic), false).1[0].1.is_ok());
}

#[test]
fn compacted_topic_is_kept_for_ever() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    let start = || Gateway::start_at(&cluster, &unused_address(), &["--allow-publish", "--allow-keep"]);
    let (gateway, topic) = (start(), "app-changelog");
    let mut client = gateway.connect();
    assert_eq!(
        [topic, "app-repartition"].map(|name| client.create(name, "compact", false)),
        [Ok(()), Err(40)]
    );
    let offset = client.produce(topic, &batch(&["a"])).expect("a record");
    assert_eq!(client.create("mistyped", "Compact", false), Err(40));
    cluster.publish("later\n");
    cluster.wait_deleted(offset as u64 + 1);
    let later = start();
    for mut client in [client, later.connect()] {
        assert!(client.list_offset(topic, -2).is_ok_and(|earliest| earliest <= offset));
        assert_eq!(
            (client.list_offset(topic, 1), client.list_offset(topic, -1)),
            (Ok(offset), Ok(offset + 1))
        );
        assert_eq!(client.read(topic, offset as u64, 1), [(offset as u64, "a".to_owned())]);
        assert_eq!(client.setting(topic, "retention.ms"), "-1");
    }
}

#[test]
fn fetch_leaves_out_what_was_erased_after_the_last_one() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    let orders = archive_orders(&cluster, &["ada", "bob", "cyd"]);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    let one_record = request(Api::Fetch, 4, |w| {
        w.i32(-1).i32(10_000).i32(1).i32(1).i8(0);
        w.i32(1).string("orders.new").i32(1).i32(0).i64(1).i32(1)
    });
    client.send(&one_record);
    client.receive(|response| response.take(response.rest().len()).map(drop));
    tercet(&cluster, "topic erase orders.new --key bob --yes").expect_code(0);
    // This lets the gateway read the rules at once.
    gateway.connect().list_offset("orders.new", -1).expect("an offset");
    assert_eq!(client.read("orders.new", orders[0].0 + 1, 1), orders[2..]);
}

#[test]
fn time_after_a_loss_is_logged() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    let orders = ["first-key", "second-key"].map(|key| archive_orders(&cluster, &[key])).concat();
    give_up(&mut cluster, &["first-key"]);
    let gateway = Gateway::start(&cluster);
    assert_eq!(gateway.connect().list_offset("orders.new", 1), Ok(orders[1].0 as i64));
    gateway.wait_log("which were given up");
}

#[test]
fn topic_exists_although_the_tables_are_full() {
    let cluster = TestCluster::start_with(1, |settings| settings.tables.bytes_max = 1 << 20);
    let nodes = tercet::Cluster::new(&cluster.servers())
        .expect("addresses")
        .with_timeout(std::time::Duration::from_millis(300));
    let mut keys = 0..;
    crate::cluster::wait_for("full tables", || {
        let key = keys.next()?.to_string();
        let put = nodes.table("filler").and_then(|mut filler| filler.put(key, vec![0; 1 << 20]));
        matches!(put, Err(tercet::Error::TablesFull { .. })).then_some(())
    });
    let gateway = Gateway::start(&cluster);
    let (mut client, topic) = (gateway.connect(), ["app-changelog".to_owned()]);
    assert_eq!(client.create(&topic[0], "compact", false), Ok(()));
    assert!(client.metadata(Some(&topic), false).1[0].1.is_ok());
    gateway.wait_log("cannot use the table 'kafka/topics'");
}

/// The batches of a fetch from offset 1.
fn fetch(client: &mut Client, topic: &str, (bytes_min, bytes_max): (i32, i32)) -> Vec<u8> {
    client.send(&request(Api::Fetch, 4, |w| {
        w.i32(-1).i32(i32::MAX).i32(bytes_min).i32(bytes_max).i8(0);
        w.i32(1).string(topic).i32(1).i32(0).i64(1).i32(i32::MAX)
    }));
    client.receive(|r| Ok((r.take(8)?, r.string()?, r.take(30)?, r.bytes()?).3.to_vec()))
}

#[test]
fn only_the_first_record_exceeds_the_limit_of_a_fetch() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    assert_eq!(client.produce("t", &batch(&[vec![0; 2000], vec![0; 900_000]])), Ok(1));
    for bytes_max in [1, 100_000] {
        assert!((2000..2100).contains(&fetch(&mut client, "t", (0, bytes_max)).len()));
    }
    assert_eq!(fetch(&mut client, "empty", (0, 1)), b"");
}

#[test]
fn delete_of_a_row_is_a_null_value() {
    let cluster = TestCluster::start(1);
    let (gateway, servers) = (Gateway::start(&cluster), cluster.servers());
    run(&["table", "put", "--servers", &servers, "prices", "tea", ""]).expect_code(0);
    run(&["table", "delete", "--servers", &servers, "prices", "tea"]).expect_code(0);
    assert_eq!(gateway.kcat("-C -t prices -e -f %k,%S\\n", ""), "tea,0\ntea,-1\n");
}
