//! A consumer's position passes no event that its program asks for, whatever its earlier versions have read.

use std::time::Duration;

use tercet::{Consumer, Error, Event, StartAt};

use super::archive::{client, keep_briefly, tercet};
use super::archive_backups::{publish, wait_archived};
use super::archive_reads::format_now;
use crate::cluster::{LIMIT, TestCluster, wait_for};

/// Runs a version of the consumer `sums` to the end of the log. Returns the bodies that it gets.
fn catch_up(cluster: &TestCluster, topics: &str) -> Result<String, String> {
    let options = String::from_iter(topics.split(' ').map(|topic| format!(" --topic {topic}")));
    let ended = tercet(cluster, &format!("subscribe --consumer sums --until-end{options}"));
    if ended.code == Some(0) { Ok(ended.text().replace('\n', " ")) } else { Err(ended.stderr) }
}

fn next_body(consumer: &mut Consumer) -> Result<Option<String>, Error> {
    let event = consumer.next(Duration::from_millis(20))?;
    Ok(event.map(|event| String::from_utf8_lossy(event.body).into_owned()))
}

#[test]
fn added_topic_with_passed_events_needs_a_reset() {
    let cluster = TestCluster::start(1);
    let nodes = client(&cluster);
    publish(&nodes, "refunds", &["r1"]);
    publish(&nodes, "sales", &["s1"]);
    assert_eq!(catch_up(&cluster, "sales").as_deref(), Ok("s1 "));
    publish(&nodes, "refunds", &["r2"]);

    let error = catch_up(&cluster, "sales refunds").expect_err("it has passed r1");
    assert!(error.contains("first at offset 1"), "{error}");
    let advice = error.split("`tercet ").nth(1).and_then(|rest| rest.split('`').next()).expect("a command");
    tercet(&cluster, advice).expect_code(0).expect_line("skips the events of 'refunds' from offset 1 to 2");
    assert_eq!(catch_up(&cluster, "sales refunds").as_deref(), Ok("r2 "));
    assert!(catch_up(&cluster, "sales").is_err_and(|error| error.contains("events of the dropped topics")));
}

#[test]
fn archived_and_deleted_events_of_an_added_topic_count() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep refunds --forever").expect_code(0);
    let nodes = client(&cluster);
    publish(&nodes, "refunds", &["r1"]);
    publish(&nodes, "prices", &["p1"]);
    assert_eq!(catch_up(&cluster, "sales").as_deref(), Ok(""));
    wait_archived(&nodes);
    assert!(catch_up(&cluster, "sales refunds").is_err_and(|error| error.contains("first at offset 1")));
    assert!(
        catch_up(&cluster, "sales prices").is_err_and(|error| error.contains("deleted from offset 2 on"))
    );
    assert_eq!(catch_up(&cluster, "sales returns").as_deref(), Ok(""));
    let reset = tercet(&cluster, "consumer reset sums --topic sales --topic prices");
    reset.expect_code(0).expect_line("skips the events of 'prices' from offset 2");
}

#[test]
fn versions_take_turns_while_their_topic_is_empty() {
    let cluster = TestCluster::start(1);
    let nodes = client(&cluster);
    for (topics, body) in [("sales", "s1"), ("sales refunds", "s2"), ("sales", "s3")] {
        publish(&nodes, "sales", &[body]);
        assert_eq!(catch_up(&cluster, topics), Ok(format!("{body} ")));
    }
    publish(&nodes, "refunds", &["r1"]);
    assert_eq!(catch_up(&cluster, "sales refunds").as_deref(), Ok("r1 "));
}

#[test]
fn rolling_update_misses_no_event_of_the_new_topic() {
    let cluster = TestCluster::start(1);
    let nodes = client(&cluster);
    for name in ["single", "shared"] {
        let refunds = &format!("{name}.refunds");
        let open = |topics: &[&str]| match name {
            "shared" => nodes.shared_consumer_of(name, StartAt::Latest, topics),
            _ => nodes.consumer_of(name, StartAt::Latest, topics),
        };
        let mut old = open(&["sales"]).expect("a leader");
        publish(&nodes, "sales", &["s1"]);
        wait_for("the first sale", || next_body(&mut old).expect("a leader"));
        old.flush().expect("a leader");

        let mut new = open(&["sales", refunds]).expect("a leader");
        publish(&nodes, "sales", &["s2"]);
        wait_for("the new program", || {
            // The old program may still get this sale, and loses its place when the new one opens.
            if next_body(&mut old).is_ok_and(|body| body.is_some()) && old.flush().is_ok() {
                publish(&nodes, "sales", &["s2"]);
            }
            next_body(&mut new).expect("a leader")
        });
        publish(&nodes, refunds, &["a", "b", "c", "d"]);
        let mut bodies = Vec::new();
        wait_for("all refunds", || {
            assert!(!matches!(next_body(&mut old), Ok(Some(_))));
            bodies.extend(next_body(&mut new).expect("a leader").filter(|body| body != "s2"));
            (bodies.len() == 4).then_some(())
        });
    }
}

#[test]
fn output_to_a_named_topic_is_an_error() {
    let cluster = TestCluster::start(1);
    let nodes = client(&cluster);
    publish(&nodes, "jobs", &["1"]);
    let mut consumer = nodes.consumer_of("worker", StartAt::Earliest, &["jobs", "steps.*"]).unwrap();
    let (_, mut outputs) = consumer.begin(LIMIT).unwrap().unwrap();
    outputs.send(Event::new("steps.done", "")).expect("a prefix can cover outputs");
    let error = outputs.send(Event::new("jobs", "2")).unwrap_err().to_string();
    assert!(error.contains("would never get its own output; send it with `send_later`"), "{error}");
}

#[test]
fn new_consumer_of_a_trimmed_table_is_refused() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    let nodes = client(&cluster);
    let mut limits = nodes.table("limits").unwrap();
    cluster.wait_unreadable("limits", limits.put("ada", "5").unwrap());
    let error = nodes.consumer("checker", StartAt::Earliest, "limits").expect_err("no row").to_string();
    assert!(error.contains("such as 'ada'") && error.contains("`watch` the table"), "{error}");
    nodes.consumer("other", StartAt::Earliest, "orders").expect("it reads no table");
    nodes.consumer("late", StartAt::Latest, "limits").expect("it wants only changes");
    tercet(&cluster, "consumer reset late --to earliest").expect_code(1).expect_line("`watch` the table");
    limits.delete("ada").unwrap();
    nodes.consumer("checker", StartAt::Earliest, "limits").expect("no row is missing");
}

#[test]
fn reset_by_time_ignores_deleted_events_of_other_topics() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    assert_eq!(catch_up(&cluster, "sales").as_deref(), Ok(""));
    let time = format_now();
    cluster.wait_unreadable("prices", publish(&client(&cluster), "prices", &["p1"]));
    tercet(&cluster, &format!("consumer reset sums --to {time}")).expect_code(0);
}
