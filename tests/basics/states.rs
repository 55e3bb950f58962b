//! Consumers with a state: full tables, batches, and events that can't use it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tercet::{Cluster, Consumer, Error, Event, Outputs, StartAt};

use crate::cluster::{LIMIT, TestCluster, run, wait_for};
use crate::consumers::{client, publish, read};

pub fn open(client: &Cluster) -> Consumer {
    let totals = client.table("totals").expect("a name");
    totals.consumer("adder", StartAt::Earliest, &["jobs"]).expect("a leader")
}

/// Adds a letter to the row, and returns the length before.
pub fn add(outputs: &mut Outputs, key: &[u8]) -> Result<usize, Error> {
    let value = outputs.get("totals", key)?.unwrap_or_default();
    outputs.put("totals", key, [&value[..], b"x"].concat()).map(|()| value.len())
}

pub fn total(client: &Cluster, key: &str) -> usize {
    let row = client.table("totals").and_then(|mut totals| totals.get(key)).expect("a leader");
    row.map_or(0, |row| row.value.len())
}

#[test]
fn full_tables_cause_no_takeover_and_no_dead_letter() {
    let cluster = TestCluster::start_with(1, |settings| settings.tables.bytes_max = 1 << 20);
    let client = client(&cluster);
    let mut filler = client.table("filler").expect("a name");
    filler.put("k", vec![0; 1 << 20]).expect("a leader");
    let mut keys = 0..;
    wait_for("full tables", || {
        let mut filler = client.clone().with_timeout(Duration::from_millis(300)).table("filler").ok()?;
        matches!(filler.put(keys.next()?.to_string(), ""), Err(Error::TablesFull { .. })).then_some(())
    });
    publish(&client, "p", "jobs", &["a"; 200]);
    // Programs that end at the error, and are started again.
    for _ in 0..7 {
        let mut consumer = wait_for("a consumer", || {
            let totals = client.clone().with_timeout(Duration::from_millis(300)).table("totals").ok()?;
            totals.consumer("adder", StartAt::Earliest, &["jobs"]).ok()
        });
        let (job, mut outputs) = wait_for("a job", || {
            consumer.begin(LIMIT).ok()?.map(|(job, outputs)| (job.body.to_vec(), outputs))
        });
        outputs.put("totals", job, "lost").and_then(|()| consumer.commit(outputs)).expect("a row");
        wait_for("a refusal", || matches!(consumer.flush(), Err(Error::TablesFull { .. })).then_some(()));
    }
    let epoch = || client.consumer_status("adder").expect("a leader").epoch;
    let stops = AtomicBool::new(false);
    let consumers = [open(&client), open(&client)];
    std::thread::scope(|scope| {
        for mut consumer in consumers {
            let stops = &stops;
            scope.spawn(move || {
                while !stops.load(Ordering::Relaxed) {
                    if let Some((job, mut outputs)) =
                        consumer.begin(Duration::from_millis(50)).expect("a leader")
                    {
                        add(&mut outputs, job.body).and_then(|_| consumer.commit(outputs)).expect("a leader");
                    }
                }
            });
        }
        let before = epoch();
        std::thread::sleep(Duration::from_secs(2));
        filler.delete("k").expect("a leader");
        wait_for("all jobs", || (total(&client, "a") == 200).then_some(()));
        let after = epoch();
        stops.store(true, Ordering::Relaxed);
        assert_eq!(after, before);
    });
    assert_eq!(read(&client, "adder.dead-letter"), [""; 0]);
    run(&["status", "--check-tables", "--servers", &cluster.servers()]).expect_code(0);
    let servers = format!("{},127.0.0.1:1", cluster.servers());
    let checked = run(&["status", "--check-tables", "--servers", &servers]).expect_code(1);
    assert!(checked.stderr.contains("the tables are not ready on all nodes"), "{}", checked.stderr);
}

#[test]
fn event_of_a_batch_sees_only_earlier_puts() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["a", "b", "a", "a"]);
    let mut consumer = open(&client);
    let mut batch = consumer.begin_batch(4, LIMIT, LIMIT).expect("a leader").expect("a batch");
    assert_eq!(add(batch.outputs(2).expect("a place"), b"a"), Ok(0));
    let error = add(batch.outputs(0).expect("a place"), b"a").expect_err("it is too late");
    assert!(error.to_string().contains("one event after the other"), "{error}");
    consumer.commit_batch(batch).expect("a failed attempt");
    let mut batch = consumer.begin_batch(4, LIMIT, LIMIT).expect("a leader").expect("the batch again");
    let seen: Result<Vec<_>, _> = batch.iter_mut().map(|(job, outputs)| add(outputs, job.body)).collect();
    assert_eq!(seen, Ok(vec![0, 0, 1, 2]));
    consumer.commit_batch(batch).and_then(|()| consumer.flush()).expect("a leader");
    assert_eq!([total(&client, "a"), total(&client, "b")], [3, 1]);
}

#[test]
fn rows_can_expire_only_while_their_table_is_no_state() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let servers = cluster.servers();
    let put = || run(&["table", "put", "totals", "a", "x", "--expire", "1h", "--servers", &servers]);
    client.table("totals").and_then(|mut totals| totals.put("a", "x")).expect("a leader");
    drop(open(&client));
    let refused = put().expect_code(2).stderr;
    assert!(refused.contains("can't expire, because it is the state of the consumer 'adder'"), "{refused}");
    run(&["consumer", "delete", "adder", "--force", "--servers", &servers]).expect_code(0);
    put().expect_code(0);
    let opened =
        client.table("totals").and_then(|totals| totals.consumer("adder", StartAt::Earliest, &["jobs"]));
    assert!(opened.is_err_and(|error| error.to_string().contains("expire")));
}

#[test]
fn event_that_can_never_pass_is_rejected_at_once() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let mut publisher = client.publisher("p").expect("a leader");
    let jobs =
        [("auth0|123", "bar"), ("", "none"), ("a", "long"), ("a", "large"), ("a", "many"), ("a", "good")];
    for (key, body) in jobs {
        let attributes = [("key", key.as_bytes())];
        let attributes = if key.is_empty() { &[][..] } else { &attributes };
        publisher.publish(Event::new("jobs", body).with_attributes(attributes)).expect("a leader");
    }
    let totals = client.table("totals").expect("a name");
    let mut consumer = totals.shared_consumer("adder", StartAt::Earliest, &["jobs"]).expect("a leader");
    for _ in jobs {
        let (job, mut outputs) = consumer.begin(LIMIT).expect("a leader").expect("a job");
        let used = match job.body {
            b"bar" => add(&mut outputs, b"auth0|123").map(drop),
            b"long" => add(&mut outputs, &[b'a'; 1025]).map(drop),
            b"large" => outputs.send(Event::new("results", &vec![0; 2 << 20])),
            b"many" => (0..1025).try_for_each(|_| outputs.send(Event::new("results", ""))),
            _ => add(&mut outputs, b"a").map(drop),
        };
        // Other languages return only the text.
        match used {
            Ok(()) => consumer.commit(outputs),
            Err(error) => consumer.fail(format!("cannot add: {error}")),
        }
        .expect("a leader");
    }
    consumer.flush().expect("a leader");
    let mut letters = read(&client, "adder.dead-letter");
    letters.sort();
    assert_eq!((letters.join(" "), total(&client, "a")), ("bar large long many none".to_owned(), 1));
}

#[test]
fn clients_that_retry_forever_wait_through_an_outage() {
    let mut cluster = TestCluster::start(1);
    let client = client(&cluster).with_timeout(Duration::from_millis(100)).with_retry_forever(true);
    let mut consumer = open(&client);
    let mut publisher = client.publisher("p").expect("a leader");
    let shared = client.publisher("shared").expect("a leader").into_shared();
    cluster.nodes[0].kill();
    assert_eq!(consumer.next(Duration::from_millis(300)), Ok(None));
    assert!(client.table("t").and_then(|mut table| table.put("k", "v")).is_err_and(|it| it.is_temporary()));
    let waker = consumer.waker();
    let job = Event::new("jobs", "a");
    std::thread::scope(|scope| {
        scope.spawn(|| publisher.publish(job).expect("no error"));
        scope.spawn(|| shared.publish(job).expect("no error"));
        scope.spawn(|| client.publisher("late").and_then(|mut late| late.publish(job)).expect("no error"));
        scope.spawn(|| {
            let ended = consumer.run(|job, outputs| match add(outputs, job.body)? {
                2 => Ok(waker.wake()?),
                _ => Ok(()),
            });
            ended.and_then(|()| consumer.flush()).expect("no error");
        });
        std::thread::sleep(Duration::from_millis(500));
        cluster.nodes[0].start();
    });
    assert_eq!(total(&client.with_timeout(LIMIT), "a"), 3);
}

#[test]
fn dead_letter_keeps_the_attributes_that_fit() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let attributes = [("large", &[0; 32_700][..]), ("key", b"alice"), ("small", b"1")];
    let mut publisher = client.publisher("p").expect("a leader");
    publisher.publish(Event::new("jobs", "1").with_attributes(&attributes)).expect("a leader");
    let mut consumer = open(&client);
    consumer.begin(LIMIT).expect("a leader").expect("a job");
    consumer.fail(tercet::Reject::new("no")).and_then(|()| consumer.flush()).expect("a leader");
    let mut letters = client.subscribe(StartAt::Earliest, "adder.dead-letter").expect("a node");
    let letter = letters.next(LIMIT).expect("a node").expect("a letter");
    let error = ("tercet.error", &b"[attributes that did not fit: 1] no"[..]);
    assert!(letter.attributes().skip(3).eq([error, attributes[1], attributes[2]]));
}

#[test]
fn flush_does_not_wait_for_ever_after_a_waker() {
    let mut cluster = TestCluster::start(1);
    publish(&client(&cluster), "p", "jobs", &["1"]);
    let mut consumer =
        open(&client(&cluster).with_timeout(Duration::from_millis(500)).with_retry_forever(true));
    consumer.next(LIMIT).expect("a leader").expect("a job");
    cluster.nodes[0].kill();
    consumer.waker().wake().expect("a descriptor");
    assert!(consumer.flush().is_err_and(|error| error.is_temporary()));
}
