//! Readers get all that is stored, also beside deleted and lost events. The model in `tests/clients` checks this for all doors.

use std::assert_matches;
use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Barrier};
use std::time::{Duration, SystemTime};

use tercet::base::ids::{ClusterId, GroupId, Offset};
use tercet::entry::Passing;
use tercet::protocol::client::{ClientHello, ClientMessage, Opening, Purpose};
use tercet::protocol::frame::ProtocolOffer;
use tercet::{Cluster, Error, Event, Read, ReadFrom, StartAt, Subscriber};

use super::archive::{archive_orders, client, give_up, keep_briefly, publish_orders, tercet, to_order};
use crate::cluster::{CommandOutput, LIMIT, TestCluster, wait_for};

const MIXED: &str = "--topic orders.* --topic prices";

fn start_keeping() -> TestCluster {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    cluster
}

fn read(cluster: &TestCluster, options: &str) -> CommandOutput {
    tercet(cluster, &format!("subscribe --until-end --json {options}"))
}

fn list_orders(output: &CommandOutput) -> Vec<(u64, String)> {
    output.json_lines().iter().map(to_order).collect()
}

fn read_offsets(mut subscriber: Subscriber) -> Result<Vec<u64>, Error> {
    let mut offsets = Vec::new();
    while !subscriber.has_ended() {
        offsets.extend(subscriber.next(LIMIT)?.map(|event| event.offset));
    }
    Ok(offsets)
}

fn reset(cluster: &TestCluster, name: &str, to: &str) -> CommandOutput {
    tercet(cluster, &format!("consumer reset {name} --to {to} --json"))
}

#[test]
fn old_time_window_has_its_end() {
    let cluster = start_keeping();
    let nodes = client(&cluster);
    publish_orders(&cluster, &["ada"]);
    let from = SystemTime::now();
    let orders = publish_orders(&cluster, &["bob", "cyd"]);
    let until = SystemTime::now();
    archive_orders(&cluster, &["dan", "eve"]);
    let start = nodes.offset_since_in(&["orders.*"], from).unwrap();
    let mut window = nodes.subscribe(StartAt::Offset(start), "orders.*").unwrap();
    window.end_before_time(until);
    assert_eq!(read_offsets(window), Ok(vec![orders[0].0, orders[1].0]));

    let [from, until] = [from, until].map(|time| time.duration_since(SystemTime::UNIX_EPOCH).unwrap());
    let to_text = |time: Duration| format!("@{}.{:09}", time.as_secs(), time.subsec_nanos());
    let window = format!("subscribe --json {MIXED} --from {} --until-time {}", to_text(from), to_text(until));
    tercet(&cluster, &window).expect_code(1).expect_line("retention has deleted events since");
    let kept = tercet(&cluster, &window.replace(" --topic prices", "")).expect_code(0);
    assert_eq!(list_orders(&kept), orders);
}

#[test]
fn mixed_reader_gets_all_stored_events() {
    let cluster = start_keeping();
    let mut orders = publish_orders(&cluster, &["ada"]);
    tercet(&cluster, &format!("subscribe --consumer stopped {MIXED} --count 1")).expect_code(0);
    orders.extend(archive_orders(&cluster, &["bob", "cyd"]));

    for filter in [MIXED, "--topic *", "--consumer all"] {
        let all = read(&cluster, filter).expect_code(0);
        assert_eq!((list_orders(&all), &*all.stderr), (orders.clone(), ""), "{filter}");
    }
    read(&cluster, &format!("{MIXED} --from 1")).expect_code(1);

    // A new consumer passes the deleted prices also after its own restart, and after that of the node.
    let first =
        tercet(&cluster, &format!("subscribe --json --consumer new {MIXED} --count 1")).expect_code(0);
    assert_eq!(list_orders(&first), orders[..1]);
    reset(&cluster, "new", "earliest").expect_code(0);
    tercet(&cluster, &format!("subscribe --json --consumer new {MIXED} --count 1")).expect_code(0);
    let mut cluster = cluster;
    cluster.kill_and_restart();
    assert_eq!(client(&cluster).consumer_status("new").unwrap().deleted_unread, 0);
    assert_eq!(list_orders(&read(&cluster, &format!("--consumer new {MIXED}")).expect_code(0)), orders[1..]);
    let shared = tercet(&cluster, &format!("subscribe --json --consumer shared --share {MIXED} --count 3"));
    let mut divided = list_orders(&shared.expect_code(0));
    divided.sort();
    assert_eq!(divided, orders);

    let stopped = format!("--consumer stopped {MIXED}");
    read(&cluster, &stopped).expect_code(1).expect_line("--to next");
    reset(&cluster, "stopped", "earliest").expect_code(1).expect_line("--to next").expect_line("--force");
    let positions =
        [0; 2].map(|_| reset(&cluster, "stopped", "next").expect_code(0).json()["position"].clone());
    assert_eq!(positions, [orders[0].0 + 1; 2], "the same command again repeats nothing either");
    assert_eq!(list_orders(&read(&cluster, &stopped).expect_code(0)), orders[1..]);
    reset(&cluster, "stopped", &orders[2].0.to_string()).expect_code(0);
    assert_eq!(list_orders(&read(&cluster, &stopped).expect_code(0)), orders[2..]);
}

#[test]
fn consumer_stops_at_events_deleted_after_its_start() {
    let cluster = start_keeping();
    tercet(&cluster, "topic keep prices --forever").expect_code(0);
    archive_orders(&cluster, &["ada", "bob"]);
    let consumer = format!("--consumer late {MIXED} --topic quotes");
    tercet(&cluster, &format!("subscribe {consumer} --count 1")).expect_code(0);
    tercet(&cluster, "topic keep prices --stop --yes").expect_code(0);
    assert!(client(&cluster).consumer_status("late").unwrap().deleted_unread > 0);
    assert_eq!(read(&cluster, &consumer).expect_code(1).expect_line("--to next").text(), "");
}

#[test]
fn second_creator_of_a_consumer_passes_nothing_more() {
    let cluster = start_keeping();
    archive_orders(&cluster, &["ada"]);
    let open = |nodes: Cluster| nodes.consumer_of("twins", StartAt::Earliest, &["orders.*", "prices"]);

    // Each connection runs the check. The first one has found no consumer, and the second one subscribes.
    let pause = Arc::new(Barrier::new(2));
    let pause_of_check = Arc::clone(&pause);
    let checks = AtomicU32::new(0);
    let paused = client(&cluster).with_timeout(LIMIT).with_check(move || {
        if checks.fetch_add(1, Ordering::Relaxed) == 1 {
            pause_of_check.wait();
            pause_of_check.wait();
        }
        true
    });
    let second = std::thread::spawn(move || open(paused));
    pause.wait();
    drop(open(client(&cluster)).unwrap());
    let ack = client(&cluster).publisher("feed").unwrap().publish(Event::new("prices", "new")).unwrap();
    let price = ack.offset.expect("a new event");
    archive_orders(&cluster, &["bob"]);
    pause.wait();

    let mut second = second.join().unwrap().unwrap();
    let reached = loop {
        match second.next(LIMIT).map(|event| event.expect("an event").offset) {
            Ok(offset) if offset < price => {}
            reached => break reached,
        }
    };
    // The files of the log can still have the price.
    assert!(reached == Ok(price) || matches!(reached, Err(Error::DeletedUnread { .. })), "{reached:?}");
}

#[test]
fn workers_create_a_mixed_consumer_together() {
    let cluster = start_keeping();
    archive_orders(&cluster, &["ada"]);
    let workers = Vec::from_iter((0..8).map(|_| {
        let nodes = client(&cluster);
        std::thread::sleep(Duration::from_millis(5));
        std::thread::spawn(move || {
            nodes.shared_consumer_of("team", StartAt::Earliest, &["orders.*", "prices"]).map(drop)
        })
    }));
    for worker in workers {
        assert_eq!(worker.join().unwrap(), Ok(()));
    }
}

#[test]
fn one_start_wins_for_all_partitions() {
    let cluster = start_keeping();
    publish_orders(&cluster, &["ada"]);
    let between = SystemTime::now();
    archive_orders(&cluster, &["bob"]);
    // The first two filters have missing events to pass.
    let cases: [(&str, &[&str], ReadFrom); 4] = [
        ("a", &["*"], ReadFrom::At(StartAt::Latest)),
        ("b", &["orders.*", "prices"], ReadFrom::At(StartAt::Latest)),
        ("c", &["orders.*"], ReadFrom::Time(between)),
        ("d", &["orders.*"], ReadFrom::At(StartAt::Latest)),
    ];
    for (name, filters, later) in cases {
        let workers = [ReadFrom::At(StartAt::Earliest), later].map(|from| {
            let nodes = client(&cluster);
            std::thread::spawn(move || nodes.open_consumer(name, true, &Read::new(filters, from)).map(drop))
        });
        assert_eq!(workers.map(|worker| worker.join().unwrap()), [Ok(()), Ok(())]);
        let nodes = client(&cluster);
        let position_of = |partition| nodes.consumer_status(&format!("{name}*{partition}")).unwrap().position;
        let positions = Vec::from_iter((0..64).map(position_of));
        assert_eq!(positions, [positions[0]; 64]);
    }
}

#[test]
fn interrupted_creation_keeps_its_start() {
    let cluster = TestCluster::start_with(1, |_| {});
    publish_orders(&cluster, &["ada", "bob", "cyd"]);
    let nodes = client(&cluster);
    let create = |name: &str, position: u64, is_shared: bool, last_name: &str| {
        let position = Offset(position);
        let passing = Passing::NONE;
        let opening = Opening::Create { position, passing, is_shared, filter: "*", table: "" };
        let request = ClientMessage::OpenConsumer { request_id: 1, name, opening };
        let _stream = send_request(&cluster, &request);
        wait_for("a position", || nodes.consumer_status(last_name).ok()?.position)
    };

    // A failover has kept only the first entry.
    assert_eq!(create("team*0", 2, false, "team*0"), 2);
    assert_eq!(create("team", 3, true, "team*63"), 2);
    let late = tercet(&cluster, "subscribe --json --consumer team --share --from 1 --count 2");
    let late = late.expect_code(0).expect_line("--from is only for new consumers");
    assert!(list_orders(&late).iter().all(|(offset, _)| *offset >= 2));

    // A restore can end within a deletion.
    create("rest*63", 3, false, "rest*63");
    let worker = tercet(&cluster, "subscribe --consumer rest --share --count 1");
    worker.expect_code(0).expect_line("only 1 of the 64 partitions");
}

/// Otherwise a second worker that starts at the same time would warn that the consumer has run without its state.
#[test]
fn creation_stores_the_state() {
    let cluster = TestCluster::start(1);
    let opening = Opening::Create {
        position: Offset(1),
        passing: Passing::NONE,
        is_shared: true,
        filter: "*",
        table: "totals",
    };
    let request = ClientMessage::OpenConsumer { request_id: 1, name: "team", opening };
    let _stream = send_request(&cluster, &request);
    wait_for("a position", || client(&cluster).consumer_status("team*63").ok()?.position);
    let shown = tercet(&cluster, "consumer show team").expect_code(0).text();
    assert!(shown.contains("its state is the table 'totals'"), "{shown}");
}

#[test]
fn refused_creation_leaves_no_partition() {
    let cluster = TestCluster::start_with(1, |settings| {
        settings.producers.max = 40;
        settings.producers.names_max = 40;
    });
    let nodes = client(&cluster);
    let open = |name| nodes.shared_consumer(name, StartAt::Latest, "").map(drop).unwrap_err();
    assert_matches!(open("large"), Error::TooManyProducers { .. });
    nodes.publisher("taken*30").unwrap().publish(Event::new("orders", "tea")).unwrap();
    assert!(open("taken").to_string().contains("'taken*30'"));
    assert_eq!(nodes.consumers().unwrap().len(), 0);
}

#[test]
fn one_request_deletes_all_partitions() {
    let cluster = TestCluster::start_with(1, |_| {});
    let nodes = client(&cluster);
    drop(nodes.shared_consumer("team", StartAt::Latest, "").unwrap());
    let request = ClientMessage::DeleteConsumer { request_id: 1, name: "team" };
    let _stream = send_request(&cluster, &request);
    wait_for("a deleted partition", || nodes.consumer_status("team*0").err());
    assert_eq!(nodes.consumers().unwrap().len(), 0);
}

#[test]
fn reset_moves_only_the_stopped_partitions() {
    let cluster = start_keeping();
    archive_orders(&cluster, &["ada"]);
    let next = "subscribe --json --consumer shared --share --topic orders.* --count 1";
    tercet(&cluster, next).expect_code(0);
    reset(&cluster, "shared*3", "1").expect_code(0);
    tercet(&cluster, "topic keep orders.* --stop --yes").expect_code(0);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    archive_orders(&cluster, &["bob"]);
    let end = reset(&cluster, "shared*7", "latest").expect_code(0).json()["position"].as_u64();
    reset(&cluster, "shared", "next").expect_code(0);
    let position_of = |name| client(&cluster).consumer_status(name).unwrap().position;
    assert_eq!([position_of("shared*3"), position_of("shared*7")], [Some(3), end]);
}

#[test]
fn reset_without_an_archive_leaves_the_other_partitions() {
    let cluster = TestCluster::start_with(1, |settings| {
        settings.log.retention_bytes = Some(8 << 20);
        settings.log.retention_slack_bytes = Some(0);
    });
    publish_orders(&cluster, &["ada"]);
    let consumers = [("filtered", "--topic orders.*"), ("unfiltered", "")];
    for (name, filter) in consumers {
        tercet(&cluster, &format!("subscribe --json --consumer {name} --share {filter} --count 1"))
            .expect_code(0);
    }
    cluster.publish([&[b'x'; 1_000_000][..], b"\n"].concat().repeat(30));
    cluster.wait_deleted(3);
    let end = client(&cluster).last_offset().unwrap().unwrap() + 1;
    for (name, _) in consumers {
        let partition = format!("{name}*7");
        reset(&cluster, &partition, "latest").expect_code(0);
        reset(&cluster, name, "next").expect_code(0);
        assert_eq!(client(&cluster).consumer_status(&partition).unwrap().position, Some(end), "{name}");
        reset(&cluster, name, "earliest").expect_code(0);
        assert!(client(&cluster).consumer_status(&partition).unwrap().position < Some(end), "{name}");
    }
}

#[test]
fn consumer_in_the_archive_is_behind_after_a_restart() {
    let mut cluster = start_keeping();
    publish_orders(&cluster, &["ada", "bob"]);
    tercet(&cluster, "subscribe --consumer mailer --topic orders.* --count 1").expect_code(0);
    archive_orders(&cluster, &["cyd"]);
    cluster.kill_and_restart();
    // The time is unknown until the node has loaded its archive.
    let status = wait_for("a known time", || {
        let status = client(&cluster).consumer_status("mailer").unwrap();
        status.time_waiting.is_some().then_some(status)
    });
    assert!(status.time_waiting > Some(std::time::Duration::ZERO), "{status:?}");
    assert!(status.time_behind >= status.time_waiting, "{status:?}");
}

#[test]
fn readers_continue_between_losses() {
    let mut cluster = start_keeping();
    let keys = ["first-key", "second-key", "third-key", "fourth-key", "fifth-key"];
    let orders = keys.map(|key| archive_orders(&cluster, &[key])).concat();
    tercet(&cluster, "subscribe --consumer mailer --topic orders.* --count 1").expect_code(0);
    give_up(&mut cluster, &["second-key", "fourth-key"]);

    let all = read(&cluster, "--topic orders.*").expect_code(0).expect_line("given up");
    assert_eq!(list_orders(&all), [0, 2, 4].map(|at| orders[at].clone()));
    let first_lost = tercet(&cluster, "topic keep --json").json()["lost"][0]["first_offset"].take();
    let before_loss = format!("subscribe --topic orders.* --from 1 --until-offset {first_lost}");
    assert_eq!(tercet(&cluster, &before_loss).expect_code(0).text(), "order of first-key\n");

    let mailer = "--consumer mailer --topic orders.*";
    reset(&cluster, "mailer", &orders[1].0.to_string()).expect_code(1);
    reset(&cluster, "mailer", &orders[2].0.to_string()).expect_code(0);
    assert_eq!(list_orders(&read(&cluster, mailer).expect_code(1)), orders[2..3]);
    for _ in 0..2 {
        reset(&cluster, "mailer", "next").expect_code(0);
    }
    assert_eq!(list_orders(&read(&cluster, mailer).expect_code(0)), orders[4..]);

    let erase = "topic erase orders.new --key first-key --json";
    assert_eq!(tercet(&cluster, &format!("{erase} --yes")).expect_erased().json()["events"], 1);
    wait_for("the last copy", || (tercet(&cluster, erase).json()["is_gone"] == true).then_some(()));
    assert_eq!(read(&cluster, "--topic orders.* --from 1").text(), "");
}

#[test]
fn readers_of_all_topics_report_a_first_loss() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep * --forever").expect_code(0);
    let orders = ["first-key", "second-key"].map(|key| archive_orders(&cluster, &[key])).concat();
    give_up(&mut cluster, &["first-key"]);
    let all = read(&cluster, "--consumer all").expect_code(0).expect_line("were given up");
    assert!(list_orders(&all).contains(&orders[1]));
    reset(&cluster, "all", "earliest").expect_code(0).expect_line("were given up");
}

#[test]
fn read_of_all_topics_ends_after_erased_events() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep * --forever").expect_code(0);
    let orders = archive_orders(&cluster, &["ada"]);
    tercet(&cluster, "topic erase prices --all --yes").expect_erased();
    assert_eq!(list_orders(&read(&cluster, "").expect_code(0)), orders);
}

#[test]
fn read_of_all_topics_continues_after_erased_events() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep * --forever").expect_code(0);
    archive_orders(&cluster, &["ada"]);
    for topic in client(&cluster).topics("").unwrap() {
        tercet(&cluster, &format!("topic erase {} --all --yes", topic.name)).expect_code(0);
    }
    let orders = publish_orders(&cluster, &["bob"]);
    let first = client(&cluster)
        .subscribe(StartAt::Earliest, "")
        .unwrap()
        .next(LIMIT)
        .map(|it| it.map(|it| it.offset));
    assert_eq!(first, Ok(Some(orders[0].0)));
}

fn send_request(cluster: &TestCluster, request: &ClientMessage<'_>) -> TcpStream {
    let offer = ProtocolOffer::OURS;
    let hello = ClientHello { offer, purpose: Purpose::Control, cluster_id: ClusterId(0), name: "test" };
    let mut frames = Vec::new();
    ClientMessage::Hello(hello).encode(GroupId(0), &mut frames);
    request.encode(GroupId(0), &mut frames);
    let mut stream = TcpStream::connect(cluster.server(0)).expect("a node");
    stream.write_all(&frames).expect("a node");
    stream
}

#[test]
fn only_damaged_blocks_are_given_up() {
    const LOST: usize = 70;
    let mut cluster = start_keeping();
    // A random name can share digits with a key. Compression would then hide that key from `give_up`.
    let mut publisher = client(&cluster).publisher("shop").unwrap();
    let keys = Vec::from_iter(
        (0..2 * LOST).map(|number| format!("<{:x}>", 0x1b3d_5f79_2ace_u64 * (number as u64 + 1))),
    );
    for key in &keys {
        // Each event fills a block. With zeros, the end of the key could repeat a number of the header.
        publisher.send(Event::new("orders.new", &[key.as_bytes(), &[b'.'; 140_000]].concat())).unwrap();
    }
    publisher.flush().unwrap();
    cluster.wait_deleted(keys.len() as u64);
    give_up(&mut cluster, &Vec::from_iter(keys.iter().step_by(2).map(String::as_str)));
    let mut intact = client(&cluster).subscribe(StartAt::Earliest, "orders.*").unwrap();
    intact.end_before(keys.len() as u64 + 1);
    assert_eq!(read_offsets(intact), Ok(Vec::from_iter((1..=LOST as u64).map(|number| 2 * number))));
}

#[test]
fn shorter_rule_warns_of_old_events_that_stay() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    archive_with_wrong_clock(&mut cluster, "-1d");
    archive_orders(&cluster, &["ada"]);
    let shorten =
        |age| tercet(&cluster, &format!("topic keep orders.* --for {age} --yes")).expect_code(0).stderr;
    tercet(&cluster, "topic keep orders.* --for 1h").expect_code(2).expect_line("and 2 stored events later");
    assert!(shorten("1h").contains("old events can stay as long as"));
}

#[test]
fn attempts_of_an_erased_event_give_up_no_other() {
    for count in [1, 3] {
        let cluster = TestCluster::start_with(1, keep_briefly);
        tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
        archive_orders(&cluster, &["poison", "good"]);
        let open = |attempts| {
            client(&cluster).consumer("payer", StartAt::Earliest, "orders.*").unwrap().with_attempts(attempts)
        };
        let mut failing = open(10);
        for _ in 0..count {
            failing.begin(LIMIT).unwrap().unwrap();
            failing.fail("no money").unwrap();
        }
        failing.flush().unwrap();
        drop(failing);
        tercet(&cluster, "topic erase orders.new --key poison --yes").expect_erased();
        assert_eq!(open(count).begin(LIMIT).unwrap().unwrap().0.body, b"order of good");
    }
}

#[test]
fn backup_without_segments_still_exports_its_archive() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    archive_orders(&cluster, &["ada"]);
    let backup = cluster.path("backup");
    tercet(&cluster, &format!("backup --output {}", backup.display())).expect_code(0);
    super::backup_updates::list_log_objects(&backup)
        .iter()
        .for_each(|part| std::fs::remove_file(part).unwrap());
    let run = |command| crate::cluster::run(&["log", command, "--data-dir", backup.to_str().unwrap()]);
    run("verify").expect_code(4);
    let exported = run("export").expect_code(4);
    assert!(exported.text().contains("order of ada"));
    assert!(exported.stderr.starts_with("warning: the output can lack events"), "{exported:?}");
}

#[test]
fn empty_key_is_no_row() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    tercet(&cluster, "table put users ada admin").expect_code(0);
    assert_eq!(tercet(&cluster, "topic erase users --key= --json").expect_code(0).json()["is_gone"], true);
}

#[test]
fn passing_partition_hides_no_stopped_one() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    archive_orders(&cluster, &["ada"]);
    tercet(&cluster, "subscribe --consumer both --share --topic orders.* --topic prices --count 1")
        .expect_code(0);
    client(&cluster).anonymous_publisher().unwrap().publish(tercet::Event::new("prices", "3")).unwrap();
    archive_orders(&cluster, &["bob"]);
    tercet(&cluster, "consumer reset both*0 --to 1").expect_code(0);
    assert!(client(&cluster).consumers().unwrap()[0].deleted_unread > 0);
}

/// Archives an order with a wrong time. The node then has the right clock again.
pub fn archive_with_wrong_clock(cluster: &mut TestCluster, error: &str) {
    crate::needs::require(&["faketime"]);
    cluster.nodes[0].kill();
    cluster.nodes[0].start_with_wrong_clock(error);
    archive_orders(cluster, &["wrong"]);
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
}

pub fn format_now() -> String {
    let now = std::time::UNIX_EPOCH.elapsed().expect("a later time");
    format!("@{}.{:09}", now.as_secs(), now.subsec_nanos())
}

#[test]
fn event_from_the_past_in_the_log_hides_no_archive() {
    crate::needs::require(&["faketime"]);
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    let from = format_now();
    archive_orders(&cluster, &["ada"]);
    cluster.nodes[0].kill();
    cluster.nodes[0].start_with_wrong_clock("-1d");
    cluster.publish(b"wrong\n");
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    let read = tercet(&cluster, &format!("subscribe --topic orders.* --from {from} --until-end"));
    assert_eq!(read.expect_code(1).expect_line("at offset 3, the times of events go back").text(), "");
}

#[test]
fn time_window_fails_if_a_clock_went_back() {
    let mut cluster = start_keeping();
    let before = format_now();
    archive_orders(&cluster, &["ada"]);
    archive_with_wrong_clock(&mut cluster, "+1h");
    archive_orders(&cluster, &["bob"]);
    let within = format_now();
    // The step is in a checkpoint by now.
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    assert_errors_of_clock(&cluster, &before, &within, true);
}

/// `within` is a time that a wrong clock had passed earlier. `before` is from before that clock. `is_future`: the cluster knows that the
/// wrong time has still not come.
pub fn assert_errors_of_clock(cluster: &TestCluster, before: &str, within: &str, is_future: bool) {
    for (window, fails) in [
        (format!("--from {before} --until-end"), false),
        (format!("--from {within} --until-end"), !is_future),
        (format!("--from earliest --until-time {before}"), false),
        (format!("--from earliest --until-time {within}"), true),
    ] {
        let read = tercet(cluster, &format!("subscribe --topic orders.* {window}")).expect_code(fails.into());
        assert_eq!(read.stderr.contains("a leader's clock was wrong"), fails, "{window}: {}", read.stderr);
    }
}

#[test]
fn time_before_a_wrong_clock_divides_the_events_exactly() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    archive_orders(&cluster, &["ada"]);
    let time = format_now();
    archive_with_wrong_clock(&mut cluster, "+1h");
    archive_orders(&cluster, &["bob"]);
    let read = |window: String| {
        tercet(&cluster, &format!("subscribe --topic orders.* {window}")).expect_code(0).text()
    };
    assert_eq!(read(format!("--until-time {time}")), "order of ada\n");
    assert_eq!(read(format!("--from {time} --until-end")), "order of wrong\norder of bob\n");
}

#[test]
fn id_is_compared_with_its_archived_event() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    let publish = |cents: u32| {
        let lines = format!("{{\"id\":\"a\"}}\n{{\"id\":\"b\",\"cents\":{cents}}}\n{{\"id\":\"c\"}}\n");
        let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "orders", "--id", "id"];
        crate::cluster::run_with(&arguments, lines.as_bytes())
    };
    publish(300).expect_code(0);
    cluster.wait_deleted(3);
    assert!(!publish(300).expect_code(0).stderr.contains("cannot compare"));
    publish(400).expect_code(2);
    tercet(&cluster, "topic erase orders --offset 1 --yes").expect_erased();
    publish(400).expect_code(2);
}
