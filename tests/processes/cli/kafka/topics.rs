//! Topics that clients create, and the limits of a fetch.

use tercet::kafka::wire::Api;

use super::Gateway;
use super::raw::{Client, batch, create_request, request};
use crate::cli::archive::{archive_orders, damage, give_up, keep_briefly, tercet};
use crate::cluster::{TestCluster, run, wait_for};

#[test]
fn created_topics_exist_at_all_gateways() {
    let cluster = TestCluster::start(1);
    let [first, second] = Gateway::start_two(&cluster);
    let mut one = first.connect();
    let mut other = second.connect();
    assert_eq!(one.create("only-validated", "delete", true), Ok(()));
    assert_eq!(
        [one.create("state", "compact", false), other.create("state", "delete", false)],
        [Ok(()), Err(36)]
    );
    one.metadata(Some(&["automatic", "changelog__state"].map(str::to_owned)), true);
    assert_eq!(one.look_up("named"), Err(3));
    assert_eq!(other.list_topics(), ["automatic", "state"]);
    assert_eq!(
        ["cleanup.policy", "retention.ms"].map(|name| other.setting("state", name)),
        ["compact", "-1"]
    );
}

#[test]
fn changelog_is_unknown_and_refused_with_retention() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(8 << 20));
    let gateway = Gateway::start_without_strict_topics(&cluster);
    let mut client = gateway.connect();
    let topic = ["app-counts-changelog".to_owned()];
    assert_eq!(client.metadata(Some(&topic), false).1[0].1, Err(3));
    assert_eq!(client.create(&topic[0], "compact", false), Err(44));
    assert_eq!(client.setting("t", "retention.bytes"), (8 << 20).to_string());
    assert_eq!(client.produce(&topic[0], &batch(&["a"])), Ok(1));
    assert!(client.metadata(Some(&topic), false).1[0].1.is_ok());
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
    tercet(&cluster, "topic erase orders.new --key bob --yes").expect_erased();
    assert_eq!(client.read("orders.new", orders[0].0 + 1, 1), orders[2..]);
}

#[test]
fn erased_records_of_the_log_are_not_fetched() {
    let cluster = TestCluster::start(1);
    let orders = crate::cli::archive::publish_orders(&cluster, &["ada", "bob", "cyd"]);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    assert_eq!(client.read("orders.new", 1, 3), orders);
    for key in ["ada", "cyd"] {
        tercet(&cluster, &format!("topic erase orders.new --key {key} --yes")).expect_erased();
    }
    assert_eq!(client.read("orders.new", 1, 1), orders[1..2]);
    assert_eq!(client.fetch("orders.new", orders[1].0 + 1).expect("an answer").0, []);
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
fn creation_fails_while_the_tables_are_full() {
    let cluster = TestCluster::start_with(1, |settings| settings.tables.bytes_max = 1 << 20);
    let nodes = tercet::Cluster::new(&cluster.servers())
        .expect("addresses")
        .with_timeout(std::time::Duration::from_millis(300));
    let mut keys = 0..;
    wait_for("full tables", || {
        let key = keys.next()?.to_string();
        let put = nodes.table("filler").and_then(|mut filler| filler.put(key, vec![0; 1 << 20]));
        matches!(put, Err(tercet::Error::TablesFull { .. })).then_some(())
    });
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    assert_eq!((client.create("new", "delete", false), client.look_up("new")), (Err(44), Err(3)));
    gateway.kcat("-P -t automatic", "record\n");
    assert_eq!(client.list_topics(), ["automatic", "filler"]);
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
    let gateway = Gateway::start(&cluster);
    let servers = cluster.servers();
    run(&["table", "put", "--servers", &servers, "prices", "tea", ""]).expect_code(0);
    run(&["table", "delete", "--servers", &servers, "prices", "tea"]).expect_code(0);
    assert_eq!(gateway.kcat("-C -t prices -e -f %k,%S\\n", ""), "tea,0\ntea,-1\n");
}

#[test]
fn strict_topic_is_unknown_until_created() {
    let cluster = TestCluster::start(1);
    cluster.publish("native\n");
    let gateway = Gateway::start_with_all_options(&cluster);
    let mut client = gateway.connect();
    let names = ["t", "created", "automatic"];
    assert_eq!(names.map(|name| client.look_up(name)), [Ok(()), Err(3), Err(3)]);
    assert_eq!(client.alter("created", 0, ["retention.ms", "-1"]), Err(3));
    assert_eq!(client.create("created", "compact", false), Ok(()));
    client.metadata(Some(&["automatic".to_owned()]), true);
    assert_eq!(names.map(|name| client.look_up(name)), [Ok(()); 3]);
    assert_eq!(client.metadata(Some(&["app-changelog".to_owned()]), true).1[0].1, Err(3));
}

#[test]
fn outage_gives_errors_to_retry() {
    let mut cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    assert_eq!(client.fetch("t", 1), Ok((vec![], 1)));
    assert_eq!((client.create_divided("known", 2), client.look_up("known")), (Ok(()), Ok(())));
    cluster.nodes[0].kill();
    let mut creator = gateway.connect();
    creator.send(&create_request("new", 1));
    let mut lister = gateway.connect();
    lister.send(&request(Api::Metadata, 1, |w| w.i32(-1)));
    assert_eq!(client.look_up("app-changelog"), Err(5));
    assert_eq!(client.fetch("t", 1), Err(6), "it can't know the end");
    assert_eq!(client.partitions("known"), Ok(vec![5, 5]));
    assert!(lister.is_closed());
    cluster.nodes[0].start();
    assert_eq!(creator.changed(), Ok(()));
    let first_answer =
        wait_for("an answer", || Some(client.look_up("app-changelog")).filter(|it| *it != Err(5)));
    assert_eq!(first_answer, Err(3));
    let shown = gateway.kcat("-L -t app-changelog -X allow.auto.create.topics=false", "");
    assert!(shown.contains("Unknown topic"), "{shown}");
}

#[test]
fn gap_hides_no_other_archived_topic() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep * --forever").expect_code(0);
    cluster.publish("whole\n");
    cluster.wait_deleted(1);
    archive_orders(&cluster, &["lost-key"]);
    // Until its segment is removed, the node can repair the gap.
    let before_later_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    cluster.publish("later\n");
    cluster.wait_deleted(4);
    cluster.nodes[0].kill();
    damage(&cluster.nodes[0].data_dir, "lost-key");
    cluster.nodes[0].start();
    cluster.nodes[0].wait_log("gets them from its log or from another node");
    let gateway = Gateway::start_with_all_options(&cluster);
    let check_whole_topic = || {
        assert!(gateway.kcat("-L -m 30", "").contains("topic \"t\""));
        assert_eq!(gateway.kcat("-C -t t -o s@1 -c 1", ""), "whole\n");
        assert_eq!(gateway.connect().list_offset("t", before_later_ms), Ok(4));
    };
    check_whole_topic();
    let mut client = gateway.connect();
    assert_eq!(client.look_up("orders.new"), Err(5));
    tercet(&cluster, "topic keep --accept-loss").expect_code(0);
    wait_for("a final answer", || (client.look_up("orders.new") == Err(3)).then_some(()));
    check_whole_topic();
}

#[test]
fn group_continues_after_its_node_is_replaced() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    let mut gateway = Gateway::start(&cluster);
    assert_eq!(gateway.connect().produce("quiet", &batch(&["read"])), Ok(1));
    assert_eq!(gateway.connect().commit("g", &(-1, String::new()), "quiet", 2), Ok(()));
    gateway.kill();
    let consume = "subscribe --consumer native --topic quiet --until-end";
    tercet(&cluster, consume).expect_code(0);
    for offset in [2, 3] {
        cluster.publish("other\n");
        cluster.wait_deleted(offset);
    }
    cluster.add_node_with(|settings| settings.log.retention_age_ns = None);
    tercet(&cluster, "member remove --node 1").expect_code(0);
    cluster.nodes[0].kill();
    let gateway = Gateway::start(&cluster);
    gateway.kcat("-P -t quiet", "a\nb\nc\n");
    assert_eq!(gateway.kcat("-G g -e -X auto.offset.reset=latest quiet", ""), "a\nb\nc\n");
    assert_eq!(tercet(&cluster, consume).expect_code(0).text(), "a\nb\nc\n");
}

#[test]
fn erased_topic_does_not_exist() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    archive_orders(&cluster, &["ada", "bob"]);
    let gateway = Gateway::start_with_all_options(&cluster);
    let mut client = gateway.connect();
    for key in ["bob", "ada"] {
        assert_eq!(client.look_up("orders.new"), Ok(()));
        tercet(&cluster, &format!("topic erase orders.new --key {key} --yes")).expect_erased();
    }
    assert!(!client.list_topics().contains(&"orders.new".to_owned()));
    assert_eq!(client.look_up("orders.new"), Err(3));
}

#[test]
fn latest_offset_does_not_fall_after_an_erasure() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    let orders = archive_orders(&cluster, &["ada", "bob"]);
    let mut gateway = Gateway::start(&cluster);
    let latest = gateway.connect().list_offset("orders.new", -1);
    assert_eq!(latest, Ok(orders[1].0 as i64 + 1));
    tercet(&cluster, "topic erase orders.new --key bob --yes").expect_erased();
    gateway.restart();
    assert!(gateway.connect().list_offset("orders.new", -1).unwrap() >= latest.unwrap());
    assert_eq!(gateway.kcat("-C -t orders.new -e", "").lines().count(), 1);
}
