//! Calls of a service, with real processes.

#![allow(clippy::unwrap_used)]

mod programs;

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsFd;
use std::time::Duration;

use serde_json::json;
use tercet::base::limits::REPLY_BYTES_MAX;
use tercet::{Caller, Cluster, Error, Event, Reply, StartAt};

pub use self::programs::start_desk;
use self::programs::{IN_FLIGHT_MAX, caller_command, read_replies};
use crate::certificates::Authority;
use crate::cluster::{
    CommandOutput, LIMIT, TestCluster, run, run_with, spawn_program, use_certificate, wait_for,
};

fn connect(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).unwrap().with_timeout(LIMIT)
}

fn open(client: &Cluster) -> Caller {
    client.anonymous_publisher().unwrap().into_caller("desk").unwrap()
}

fn text(reply: Result<Reply, Error>) -> String {
    String::from_utf8(reply.unwrap().body).unwrap()
}

fn poll_all(caller: &mut Caller) -> Vec<Result<Reply, Error>> {
    let mut results = Vec::new();
    while caller.in_flight() > 0 {
        results.extend(caller.poll(LIMIT).unwrap());
    }
    results
}

fn command(cluster: &TestCluster, words: &str) -> CommandOutput {
    run(&[&Vec::from_iter(words.split(' '))[..], &["--servers", &cluster.servers()]].concat())
}

#[test]
fn killed_callers_and_leaders_apply_each_call_once() {
    const NAMES: [&str; 2] = ["ids", "sequences"];
    let mut cluster = start_desk(3, |_| ());
    let files = NAMES.map(|name| cluster.path(name));
    let count = || files.each_ref().map(|file| read_replies(file).len());
    let wait_for_more = || {
        let before = count();
        wait_for("more replies", || {
            count().iter().zip(before).all(|(now, before)| *now > before + 500).then_some(())
        });
    };
    for _ in 0..5 {
        let callers = NAMES.map(|name| spawn_program(&mut caller_command(&cluster, name, usize::MAX)));
        wait_for_more();
        let leader = cluster.leader();
        cluster.nodes[leader].kill();
        cluster.nodes[leader].start();
        wait_for_more();
        // This kills them.
        drop(callers);
    }
    for (name, count) in NAMES.into_iter().zip(count()) {
        spawn_program(&mut caller_command(&cluster, name, count + IN_FLIGHT_MAX)).wait().expect_code(0);
    }

    let log = String::from_utf8(cluster.read(cluster.leader(), "orders")).unwrap();
    let places: BTreeMap<&str, usize> = log.lines().zip(1..).collect();
    let total: usize = count().iter().sum();
    assert!(total > 10_000);
    assert_eq!([log.lines().count(), places.len()], [total; 2]);
    assert_eq!(command(&cluster, "query desk").expect_code(0).text(), total.to_string());
    for (name, file) in NAMES.into_iter().zip(&files) {
        for (number, reply) in (1..).zip(read_replies(file)) {
            let order = format!("{name}-{number}");
            assert!(
                reply == format!("{} {order}", places[&*order]) || reply == "forgotten",
                "{order}: {reply}"
            );
        }
    }
}

#[test]
fn call_appends_one_entry() {
    let cluster = start_desk(1, |settings| settings.listen.shared_memory_bytes = Some(4 << 10));
    for spin in [Duration::ZERO, Duration::from_micros(5)] {
        let client = connect(&cluster).with_spin(spin);
        let mut caller = open(&client);
        let replies = Vec::from_iter((0..100).map(|_| caller.call(Event::new("orders", "tea")).unwrap()));
        assert_eq!(caller.uses_shared_memory(), !spin.is_zero());
        let mut events = client.subscribe(StartAt::Offset(replies[0].offset.unwrap()), "").unwrap();
        let mut indexes = Vec::new();
        for reply in replies {
            let event = events.next(LIMIT).unwrap().unwrap();
            assert_eq!(
                (Some(event.offset), format!("{} tea", event.offset)),
                (reply.offset, text(Ok(reply)))
            );
            indexes.push(event.index);
        }
        // The nodes add a few entries of their own, for example to compare their states.
        assert!(indexes[99] - indexes[0] < 110, "{indexes:?}");
    }
}

#[test]
fn large_replies_arrive_in_order() {
    let cluster = start_desk(1, |settings| settings.listen.shared_memory_bytes = Some(64 << 10));
    for spin in [Duration::ZERO, Duration::from_micros(5)] {
        let mut caller = open(&connect(&cluster).with_spin(spin));
        let sizes = Vec::from_iter((0..40).map(|less| REPLY_BYTES_MAX - less));
        for size in &sizes {
            caller.send(Event::new("bytes", &size.to_string())).unwrap();
        }
        assert!(poll_all(&mut caller).into_iter().map(|reply| reply.unwrap().body.len()).eq(sizes));
    }
}

#[test]
fn repeated_call_gets_the_same_reply_until_its_erasure() {
    let mut cluster = start_desk(1, |_| ());
    let order = |key: &str| format!("call desk {key}-order --topic orders --key {key} --id {key} --json");
    let reply = |text: &str, offset: u64, is_duplicate: bool| json!({ "reply": text, "offset": offset, "is_duplicate": is_duplicate });
    assert_eq!(command(&cluster, &order("ada")).json(), reply("1 ada-order", 1, false));
    assert_eq!(command(&cluster, &order("ben")).json(), reply("2 ben-order", 2, false));
    cluster.kill_and_restart();
    assert_eq!(command(&cluster, &order("ada")).json(), reply("1 ada-order", 1, true));

    command(&cluster, "topic erase orders --key ada --yes").expect_erased();
    command(&cluster, &order("ada")).expect_code(1).expect_line("the call was applied once");
    assert_eq!(command(&cluster, &order("ben")).json(), reply("2 ben-order", 2, true));
}

#[test]
fn slow_service_serves_no_erased_reply() {
    let cluster = start_desk(1, |_| ());
    let order = "call desk secret --topic orders --key ada --id ada";
    command(&cluster, order).expect_code(0);
    let file = cluster.path("continue");
    let client = connect(&cluster);
    client.anonymous_publisher().unwrap().publish(Event::new("wait", file.to_str().unwrap())).unwrap();
    command(&cluster, "topic erase orders --key ada --yes").expect_erased();
    let commit = || cluster.status()[0]["commit_index"].as_u64().unwrap();
    let before = commit();
    std::thread::scope(|scope| {
        let repeated = scope.spawn(|| command(&cluster, order));
        // One entry opens its producer, and the next one uses up its sequence.
        wait_for("the repetition", || (repeated.is_finished() || commit() >= before + 2).then_some(()));
        std::fs::write(&file, "").unwrap();
        repeated.join().unwrap().expect_code(1).expect_line("its reply is no longer stored");
    });
}

#[test]
fn erased_reply_leaves_a_quiet_cluster() {
    let cluster = start_desk(1, |settings| settings.log.retention_age_ns = Some(1_000_000_000));
    command(&cluster, "call desk secret --topic orders --key ada --id ada").expect_code(0);
    command(&cluster, "service snapshot").expect_code(0);
    command(&cluster, "topic erase orders --key ada --yes");
    let is_gone = || command(&cluster, "topic erase orders --key ada --json").json()["is_gone"] == true;
    wait_for("the last copy", || is_gone().then_some(()));
    let mut search = std::process::Command::new("grep");
    assert_eq!(
        search.args(["-r", "1 secret"]).arg(&cluster.nodes[0].data_dir).output().unwrap().status.code(),
        Some(1)
    );
}

#[test]
fn repeated_sequences_need_the_same_calls() {
    let cluster = start_desk(1, |_| ());
    let client = connect(&cluster);
    let repeat_from = |sequence| {
        let mut publisher = client.publisher("gw").unwrap();
        publisher.set_next_sequence(sequence);
        publisher.into_caller("desk").unwrap()
    };
    let mut caller = repeat_from(1);
    for body in ["tea", "milk"] {
        caller.call(Event::new("orders", body)).unwrap();
    }
    let other = repeat_from(2).call(Event::new("orders", "rum"));
    assert_matches!(other, Err(Error::SequenceReused { first: 2, .. }));

    // The second call has confirmed the first reply. Its attribute for that differs in this repetition.
    let mut caller = repeat_from(1);
    for body in ["tea", "milk", "sugar"] {
        caller.send(Event::new("orders", body)).unwrap();
    }
    let [first, second, third] = poll_all(&mut caller).try_into().unwrap();
    assert_matches!(first, Err(Error::ReplyForgotten { sequence: 1, offset: Some(1), .. }));
    assert!(second.as_ref().unwrap().is_duplicate);
    assert_eq!([text(second), text(third)], ["2 milk", "3 sugar"]);
}

#[test]
fn copy_of_a_call_is_no_call() {
    let cluster = start_desk(1, |_| ());
    let client = connect(&cluster);
    let mut caller = open(&client);
    let attributes = [("a", &b"1"[..]); 64];
    let too_many = caller.call(Event::new("orders", "").with_attributes(&attributes));
    assert_eq!(too_many.unwrap_err().to_string(), "bad call: it has more than 63 attributes");
    let copied = [("tercet.reply", &b"77"[..]), ("a", b"1")];
    caller.call(Event::new("orders", "").with_attributes(&copied)).unwrap();
    client.publisher("copier").unwrap().publish(Event::new("orders", "").with_attributes(&copied)).unwrap();
    let mut events = client.subscribe(StartAt::Earliest, "orders").unwrap();
    assert!(events.next(LIMIT).unwrap().unwrap().attributes().eq([("tercet.reply", &b"1"[..]), copied[1]]));
    assert!(events.next(LIMIT).unwrap().unwrap().attributes().eq([copied[1]]));
}

/// Opens a caller whose window holds this many calls, and which sends them at once.
fn open_with_window(client: &Cluster, calls: usize) -> Caller {
    let mut publisher = client.anonymous_publisher().unwrap();
    publisher.set_no_delay(true);
    let mut caller = publisher.into_caller("desk").unwrap();
    for _ in 0..calls {
        caller.send(Event::new("other", "")).unwrap();
    }
    assert_eq!(poll_all(&mut caller).len(), calls);
    caller
}

#[test]
fn slow_service_delays_no_publisher() {
    let cluster = start_desk(1, |_| ());
    let client = connect(&cluster);
    let mut caller = open_with_window(&client, 5000);
    let file = cluster.path("continue");
    caller.send(Event::new("wait", file.to_str().unwrap())).unwrap();
    for _ in 0..4999 {
        caller.send(Event::new("orders", "tea")).unwrap();
    }
    let mut publisher = client.publisher("plain").unwrap();
    for _ in 0..20_000 {
        publisher.send(Event::new("plain", "x")).unwrap();
    }
    publisher.close().unwrap();
    assert_eq!(caller.poll(Duration::ZERO).unwrap().count(), 0, "the service still waits");

    fs::write(file, "").unwrap();
    let replies = poll_all(&mut caller).into_iter().skip(1).map(text);
    assert!(replies.eq((1..5000).map(|number| format!("{number} tea"))));
}

#[test]
fn caller_that_does_not_read_delays_nobody() {
    let cluster = start_desk(1, |_| ());
    let client = connect(&cluster);
    let mut deaf = open_with_window(&client, 100);
    // From now on it has no thread that would read.
    deaf.as_fd();
    let file = cluster.path("continue");
    let first = deaf.send(Event::new("wait", file.to_str().unwrap())).unwrap();
    for _ in 0..99 {
        deaf.send(Event::new("bytes", &REPLY_BYTES_MAX.to_string())).unwrap();
    }
    wait_for("the calls", || (client.last_offset().unwrap() == Some(200)).then_some(()));
    fs::write(file, "").unwrap();
    client.publisher("plain").unwrap().publish(Event::new("orders", "plain")).unwrap();
    assert_eq!(text(open(&client).call(Event::new("orders", "tea"))), "2 tea");

    let results = poll_all(&mut deaf);
    assert_eq!(results.len(), 100);
    for (expected, result) in (first..).zip(results).skip(1) {
        match result {
            Ok(reply) => assert_eq!((reply.sequence, reply.body.len()), (expected, REPLY_BYTES_MAX)),
            Err(Error::ReplyForgotten { sequence, .. }) => assert_eq!(sequence, expected),
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn command_prints_replies_and_errors() {
    let cluster = start_desk(1, |_| ());
    let servers = cluster.servers();
    let from_input =
        |input: &[u8]| run_with(&["call", "desk", "-", "--topic", "orders", "--servers", &servers], input);
    assert_eq!(from_input(b"tea\n").expect_code(0).text(), "1 tea\n");
    assert_eq!(command(&cluster, "call desk 1 --topic bytes --json").json()["reply_base64"], "/w==");
    from_input(&vec![b'x'; (1 << 20) + 1]).expect_code(2).expect_line("the request is larger than");
    for (words, code, line) in [
        ("desk sold-out --topic fail", 1, "the service has rejected the call at offset 3: sold-out"),
        ("desk 1048577 --topic bytes", 1, "the reply has 1048577 bytes, the limit is 1048576"),
        ("a*b --topic orders", 2, "bad service name"),
        ("desk --topic a*b", 2, "bad --topic"),
        ("desk --topic orders --id=", 2, "bad id"),
        ("desk --topic orders --key=", 2, "bad key"),
    ] {
        command(&cluster, &format!("call {words}")).expect_code(code).expect_line(line);
    }
    // A node that has just started waits for the reports of other nodes first, so a warning can precede the error.
    command(&cluster, "call book --topic orders")
        .expect_code(1)
        .expect_note("the cluster has no service 'book'");
    assert_eq!(command(&cluster, "query desk").text(), "1");

    let file = cluster.path("continue");
    let unanswered = command(&cluster, &format!("call desk {} --topic wait --timeout 3s", file.display()));
    unanswered.expect_code(3).expect_note("the call may be applied or not; without --id");
}

#[test]
fn calls_need_a_service() {
    let plain = TestCluster::start(1);
    command(&plain, "call desk --topic orders")
        .expect_code(1)
        .expect_note("tercet: the cluster has no service 'desk'");
    assert_eq!(connect(&plain).last_offset().unwrap(), None);
}

#[test]
fn call_with_an_internal_topic_is_rejected() {
    let cluster = start_desk(1, |_| ());
    let called = open(&connect(&cluster)).call(Event::new("tercet.erasures", "tea"));
    assert_matches!(called, Err(Error::Rejected { .. }));
}

#[test]
fn calls_need_both_permissions() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let clients = "[admin]\nadmin = true\n[both]\npublish = ['orders']\nread = ['desk']\n\
                   [writer]\npublish = ['orders']\n[reader]\nread = ['desk']\n";
    fs::write(dir.path().join("clients.toml"), clients).unwrap();
    let act_as = |name| use_certificate(Some(authority.client(dir.path(), name)));
    act_as("admin");
    let cluster = start_desk(1, |settings| {
        settings.security.tls_cert = Some(authority.node(dir.path(), settings.node_id.0));
        settings.security.clients = Some(dir.path().join("clients.toml"));
    });
    for (name, missing) in [("writer", "may not read 'desk'"), ("reader", "may not publish")] {
        act_as(name);
        let refused = command(&cluster, "call desk tea --topic orders").expect_code(1).expect_line(missing);
        assert!(!refused.stderr.contains("applied or not"), "{refused:?}");
    }
    act_as("both");
    assert_eq!(command(&cluster, "call desk tea --topic orders --id 1").expect_code(0).text(), "1 tea");

    // The refusal leaves the node before the reply to the call before it.
    let client = connect(&cluster).with_tls_cert(authority.client(dir.path(), "both")).unwrap();
    for count in 2..20 {
        let mut caller = open(&client);
        for topic in ["orders", "forbidden", "orders"] {
            caller.send(Event::new(topic, "tea")).unwrap();
        }
        assert_eq!(Vec::from_iter(caller.poll(LIMIT).unwrap().map(text)), [format!("{count} tea")]);
        let refused = caller.poll(LIMIT).map(drop).unwrap_err();
        assert_matches!(refused, Error::Refused { .. });
    }
}
