//! DeleteTopics.

use tercet::kafka::wire::Api;
use tercet::protocol::archive::ArchiveChange;

use super::raw::{batch, request, stamped};
use super::{Gateway, bodies, offsets};
use crate::cli::archive::{client, keep_briefly, tercet};
use crate::cluster::{TestCluster, run_with, wait_for};

#[test]
fn deleted_topic_is_empty_at_all_gateways() {
    let cluster = TestCluster::start(1);
    let deleting = Gateway::start_with_all_options(&cluster);
    let mut other = Gateway::start(&cluster);
    let mut admin = deleting.connect();
    let mut user = other.connect();
    assert_eq!(user.produce("t", &stamped(0, &["old", "unread"])), Ok(1));
    assert_eq!(user.produce("t2", &stamped(0, &["stays"])), Ok(3));
    let tool = (-1, String::new());
    assert_eq!(["t", "t2"].map(|topic| user.commit("g", &tool, topic, 2)), [Ok(()); 2]);

    assert_eq!([user.delete("t"), admin.delete("t"), admin.delete("t")], [Err(73), Ok(()), Err(3)]);
    assert_eq!([admin.look_up("t"), admin.commit("g", &tool, "t", 2)], [Err(3); 2]);
    assert_eq!(user.list_topics(), ["t2"]);
    assert_eq!(["t", "t2"].map(|topic| user.committed("g", topic)), [Ok(-1), Ok(2)]);
    assert_eq!(admin.create("t", "delete", false), Ok(()));
    assert_eq!([-2, -1, 1].map(|time| user.list_offset("t", time)), [Ok(4), Ok(4), Ok(-1)]);

    let offset = user.produce("t", &stamped(0, &["old", "unread"])).expect("a new producer");
    other.restart();
    let mut user = other.connect();
    assert_eq!(user.list_offset("t", 1), Ok(offset));
    assert_eq!(user.read("t", 2, 1)[0], (offset as u64, "old".to_owned()));
    assert_eq!(offsets(&cluster, "t"), [offset as u64, offset as u64 + 1], "no reader gets the old records");
}

#[test]
fn deletion_of_release_0_5_is_erased_up_to_its_start() {
    let cluster = TestCluster::start(1);
    cluster.publish("old\nerased\n");
    tercet(&cluster, "table put prices tea 3").expect_code(0);
    tercet(&cluster, "table put kafka/deleted-topics prices 4").expect_code(0);
    tercet(&cluster, "table put kafka/deleted-topics t 3").expect_code(0);
    cluster.publish("new\n");
    tercet(&cluster, "topic erase t --offset 2 --yes").expect_erased();
    tercet(&cluster, "table put other secret 1").expect_code(0);
    tercet(&cluster, "topic erase other --key secret --yes").expect_erased();
    let _gateway = Gateway::start_with_all_options(&cluster);
    wait_for("the erasure", || (bodies(&cluster, "t") == ["new"]).then_some(()));
    assert_eq!(bodies(&cluster, "other"), [""], "an erasure with a later end hides all but the delete");
    assert_eq!(bodies(&cluster, "prices"), ["3"], "a table keeps its changes");
}

#[test]
fn row_of_a_deletion_goes_with_the_old_records() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    let mut gateway = Gateway::start_with_all_options(&cluster);
    tercet(&cluster, "topic keep t* --for 1h").expect_code(0);
    cluster.publish("old\n");
    let other = Gateway::start(&cluster);
    assert_eq!(other.connect().create_divided("u", 3), Ok(()));
    assert_eq!(other.connect().partitions("u"), Ok(vec![0; 3]));
    assert_eq!(["t", "u"].map(|topic| gateway.connect().delete(topic)), [Ok(()); 2]);
    assert_eq!(gateway.connect().create_divided("u", 2), Ok(()));
    let mut rows = client(&cluster).table("kafka/deleted-topics").unwrap();
    wait_for("no row", || rows.list("").unwrap().is_empty().then_some(()));
    assert_eq!(other.connect().produce("u:2", &batch(&["a"])), Err(3), "the old count is forgotten");
    assert_eq!(gateway.connect().look_up("t"), Err(3));
    gateway.restart();
    assert_eq!(gateway.connect().look_up("t"), Err(3));
    assert_eq!(bodies(&cluster, "t"), [""; 0]);
}

#[test]
fn member_continues_in_the_new_topic() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start_with_all_options(&cluster);
    let mut client = gateway.connect();
    assert_eq!(client.produce("t", &batch(&["read", "unread"])), Ok(1));
    let member = client.join("g");
    assert_eq!(client.commit("g", &member, "t", 2), Ok(()));
    assert_eq!(client.delete("t"), Ok(()));
    assert_eq!(client.produce("t", &batch(&["early"])), Err(3));
    assert_eq!(client.create("t", "delete", false), Ok(()));
    assert_eq!(client.produce("t", &batch(&["new"])), Ok(5));
    assert_eq!(client.commit("g", &member, "t", 2), Ok(()));
    assert_eq!(client.committed("g", "t"), Ok(3));
    tercet(&cluster, "consumer reset kafka/g/t --to earliest").expect_code(0);
    assert_eq!(client.commit("g", &member, "t", 5), Err(25), "a reset is noticed");
}

#[test]
fn deletion_stops_only_its_own_rule() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start_with_all_options(&cluster);
    let mut admin = gateway.connect();
    tercet(&cluster, "topic keep earlier --for 10s").expect_code(0);
    let topics = ["earlier", "later", "lengthened", "own", "replaced", "same"];
    assert_eq!(topics.map(|topic| admin.create_with(topic, ["retention.ms", "60000"], false)), [Ok(()); 6]);
    assert_eq!(admin.alter("lengthened", 0, ["retention.ms", "-1"]), Ok(()));
    // Release 0.4 has stopped rules like this, and left their rows.
    client(&cluster)
        .change_archive(ArchiveChange::Keep { pattern: "replaced", age_ns: 0, may_delete: true })
        .unwrap();
    for change in ["later --forever", "replaced --for 60s", "same --for 60s"] {
        tercet(&cluster, &format!("topic keep {change}")).expect_code(0);
    }
    assert_eq!(topics.map(|topic| admin.delete(topic)), [Ok(()); 6]);
    let rules = client(&cluster).archive_state().unwrap().rules.rules;
    assert_eq!(
        Vec::from_iter(rules.iter().map(|rule| &*rule.pattern)),
        ["earlier", "later", "replaced", "same"]
    );
}

#[test]
fn topic_with_timers_or_rows_is_not_deleted() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start_with_all_options(&cluster);
    cluster.publish("old\n");
    run_with(&["publish", "--servers", &cluster.servers(), "--topic", "t", "--after", "1h"], b"later\n")
        .expect_code(0);
    tercet(&cluster, "table put prices tea 3").expect_code(0);
    let mut admin = gateway.connect();
    assert_eq!(["t", "prices"].map(|topic| admin.delete(topic)), [Err(44); 2]);
    assert_eq!(admin.read("t", 1, 1), [(1, "old".to_owned())]);
    tercet(&cluster, "table delete prices tea").expect_code(0);
    assert_eq!(admin.delete("prices"), Ok(()));
}

#[test]
fn waiting_fetch_returns_no_deleted_record() {
    const BYTES_MIN: i32 = 10_000;
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start_with_all_options(&cluster);
    let mut admin = gateway.connect();
    let mut reader = gateway.connect();
    assert_eq!(admin.produce("t", &batch(&["old"])), Ok(1));
    reader.send(&request(Api::Fetch, 4, |w| {
        w.i32(-1).i32(i32::MAX).i32(BYTES_MIN).i32(i32::MAX).i8(0);
        w.i32(1).string("t").i32(1).i32(0).i64(1).i32(i32::MAX)
    }));
    // This gives the waiting request time to take the record too.
    admin.read("t", 1, 1);
    assert_eq!(admin.delete("t"), Ok(()));
    cluster.publish("x".repeat(BYTES_MIN as usize));
    let offsets =
        reader.fetched().remove(0).map(|(records, _)| Vec::from_iter(records.iter().map(|it| it.0)));
    assert!(offsets == Err(6) || offsets == Ok(vec![3]), "{offsets:?}");
}

#[test]
fn no_gateway_writes_to_a_deleted_topic() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    let deleting = Gateway::start_with_all_options(&cluster);
    let others = [Gateway::start(&cluster), Gateway::start_without_strict_topics(&cluster)];
    tercet(&cluster, "topic keep t* --for 1h").expect_code(0);
    cluster.publish("old\n");
    cluster.wait_deleted(1);
    assert_eq!(deleting.connect().delete("t"), Ok(()));
    assert_eq!(others.each_ref().map(|other| other.connect().produce("t", &batch(&["new"]))), [Err(3); 2]);
}

mod deep {
    use std::time::Instant;

    use tercet::Event;

    use super::{Api, Gateway, TestCluster, client, request, tercet};

    #[test]
    fn twenty_thousand_deletions_leave_room_for_erasures() {
        const TOPICS: usize = 20_000;
        const IN_A_REQUEST: usize = 100;
        let mut cluster = TestCluster::start(1);
        let gateway = Gateway::start_with_all_options(&cluster);
        let mut admin = gateway.connect();
        let mut publisher = client(&cluster).publisher("filler").unwrap();
        publisher.publish(Event::new("stays", "kept")).unwrap();
        let topics = Vec::from_iter((0..TOPICS).map(|number| format!("temporary-{number}")));
        for (place, some) in topics.chunks(IN_A_REQUEST).enumerate() {
            for topic in some {
                publisher.publish(Event::new(topic, "deleted")).unwrap();
            }
            let started = Instant::now();
            admin.send(&request(Api::DeleteTopics, 1, |w| {
                some.iter().fold(w.i32(IN_A_REQUEST as i32), |w, topic| w.string(topic)).i32(60_000)
            }));
            assert_eq!(admin.changed(), Ok(()));
            if place % 20 == 0 {
                println!(
                    "{:?} for a deletion after {}",
                    started.elapsed() / IN_A_REQUEST as u32,
                    place * IN_A_REQUEST
                );
            }
        }
        drop(gateway);
        publisher.publish(Event::new("stays", "secret").with_attributes(&[("key", b"ada")])).unwrap();
        tercet(&cluster, "topic erase stays --key ada --yes").expect_erased();

        let read = "subscribe --topic temporary-* --topic stays --until-end";
        assert_eq!(tercet(&cluster, read).text(), "kept\n");
        cluster.kill_and_restart();
        assert_eq!(tercet(&cluster, read).text(), "kept\n");
        let backup = cluster.path("backup").display().to_string();
        tercet(&cluster, &format!("backup --output {backup}")).expect_code(0);
        cluster.restore(&backup);
        assert_eq!(tercet(&cluster, read).text(), "kept\n");
    }
}
