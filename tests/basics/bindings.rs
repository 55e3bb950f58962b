//! A consumer's state has exactly the events before its position, whatever other programs try.

use std::time::Duration;

use tercet::{Cluster, Consumer, Error, ErrorKind, Event, StartAt};

use crate::cluster::{CommandOutput, LIMIT, TestCluster, run};
use crate::consumers::{client, publish};
use crate::states::{add, open, total};

/// Runs `tercet` with these words.
pub fn command(cluster: &TestCluster, words: &str) -> CommandOutput {
    run(&[&Vec::from_iter(words.split(' '))[..], &["--servers", &cluster.servers()]].concat())
}

/// Adds the consumer's events to the row `a`, until it has stored that it is at the end of the log.
fn catch_up(client: &Cluster, consumer: &mut Consumer) {
    let end = client.last_offset().expect("a leader");
    while client.consumer_status("adder").expect("a leader").position <= end {
        if let Some((_, mut outputs)) = consumer.begin(Duration::from_millis(20)).expect("a leader") {
            add(&mut outputs, b"a").and_then(|_| consumer.commit(outputs)).expect("a leader");
        }
        consumer.flush().expect("a leader");
    }
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Error>, reason: &str) {
    let error = result.err().expect("a refusal");
    assert!(error.to_string().contains(reason) && !error.is_temporary(), "{error}");
}

#[test]
fn only_the_consumer_writes_its_state() {
    let cluster = TestCluster::start(3);
    let client = client(&cluster);
    let mut totals = client.table("totals").expect("a name");
    totals.put("a", "xx").expect("a table can be filled before the first start");
    publish(&client, "p", "jobs", &["1"]);
    catch_up(&client, &mut open(&client));
    // The next leader has seen neither the opening nor a request of the consumer.
    let next = &cluster.nodes[(cluster.leader() + 1) % 3];
    client.transfer_leadership(next.id).expect("a healthy cluster");

    let reason = "is the state of the consumer 'adder'";
    let row = totals.get("a").expect("a leader").expect("a row");
    assert_refused(totals.put_if("a", "", Some(row.offset)), reason);
    assert_refused(totals.put("b", ""), reason);
    assert_refused(totals.delete("a"), reason);
    let mut publisher = client.publisher("p").expect("a leader");
    publisher.put("other", "a", "x").and_then(|_| publisher.put("totals", "a", "")).expect("rows");
    assert_refused(publisher.flush(), reason);
    for write in ["put totals a 1", "delete totals a", "drop totals --yes"] {
        command(&cluster, &format!("table {write}")).expect_code(1).expect_line("--force");
    }

    let mut other = client.consumer("other", StartAt::Earliest, "jobs").expect("a leader");
    let (_, mut outputs) = other.begin(LIMIT).expect("a leader").expect("a job");
    outputs.put("totals", "a", "").expect("a row");
    assert_refused(other.commit(outputs).and_then(|()| other.flush()), reason);
    assert_eq!([total(&client, "a"), total(&client, "b")], [3, 0]);
}

#[test]
fn running_consumer_overwrites_no_correction() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["1"]);
    let mut consumer = open(&client);
    catch_up(&client, &mut consumer);
    publish(&client, "p", "jobs", &["2"]);
    let (_, mut outputs) = consumer.begin(LIMIT).expect("a leader").expect("a job");
    assert_eq!(add(&mut outputs, b"a"), Ok(1));
    command(&cluster, &format!("table put totals a {} --force", "x".repeat(1001))).expect_code(0);
    assert_refused(consumer.commit(outputs).and_then(|()| consumer.flush()), "its state was corrected");
    drop(consumer);
    catch_up(&client, &mut open(&client));
    assert_eq!(total(&client, "a"), 1002);
}

#[test]
fn other_programs_cannot_move_the_position() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let totals = client.table("totals").expect("a name");
    let open_with = |name, topics: &[&str]| totals.consumer(name, StartAt::Earliest, topics);
    publish(&client, "p", "jobs", &["1"; 5]);
    catch_up(&client, &mut open_with("adder", &["jobs", "refunds"]).expect("a leader"));
    publish(&client, "p", "refunds", &["1"; 5]);

    command(&cluster, "subscribe --consumer adder --until-end")
        .expect_code(1)
        .expect_line("the state 'totals'");
    assert_refused(client.consumer("adder", StartAt::Earliest, "*"), "has the state 'totals'");
    assert_refused(open_with("adder", &["jobs"]), "consumer reset adder --topic jobs");
    assert_refused(open_with("second", &["jobs"]), "is the state of the consumer 'adder'");
    assert_refused(client.reset_consumer("adder", StartAt::Earliest), "count twice");
    assert_refused(client.delete_consumer("adder"), "twice");
    assert_eq!(
        client.consumer_status("second").map_err(|error| error.kind()).err(),
        Some(ErrorKind::NotFound)
    );
    catch_up(&client, &mut open_with("adder", &["jobs", "refunds", "more"]).expect("it can add a topic"));
    assert_eq!(total(&client, "a"), 10);

    // These are the steps of the manual.
    command(&cluster, "consumer reset adder --topic jobs").expect_code(0);
    command(&cluster, "table drop totals --force --yes").expect_code(0);
    command(&cluster, "consumer reset adder --to earliest").expect_code(0);
    catch_up(&client, &mut open(&client));
    assert_eq!(total(&client, "a"), 5);
    command(&cluster, "consumer reset adder --to earliest --force").expect_code(0);
    catch_up(&client, &mut open(&client));
    assert_eq!(total(&client, "a"), 10);
}

#[test]
fn command_reads_the_stored_topics() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let open = || client.consumer("mailer", StartAt::Earliest, "jobs");
    drop(open().expect("a leader"));
    let mut publisher = client.publisher("p").expect("a leader");
    for topic in ["other", "jobs"] {
        publisher.publish(Event::new(topic, topic)).expect("a leader");
    }
    assert_eq!(command(&cluster, "subscribe --consumer mailer --until-end").expect_code(0).text(), "jobs\n");
    drop(open().expect("the command has not widened its topics"));

    let with_state = || client.table("sent")?.consumer("mailer", StartAt::Earliest, &["jobs"]);
    assert_refused(with_state(), "consumer reset mailer --state sent");
    command(&cluster, "consumer reset mailer --state sent").expect_code(0);
    drop(with_state().expect("a leader"));
    let long = Vec::from_iter((0..30).map(|number| format!("{number:030}")));
    let long = Vec::from_iter(long.iter().map(String::as_str));
    assert_refused(
        client.table("t").and_then(|table| table.consumer("long", StartAt::Earliest, &long)),
        "800",
    );
}
