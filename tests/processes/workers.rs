//! Several programs with one consumer's name, and real nodes: standby, shared consumers, and their commands.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as StdError;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::json;
use tercet::{Cluster, Consumer, ConsumerStatus, Error, Event, Outputs, StartAt, StoredEvent, Waker};

use crate::cluster::{CommandOutput, LIMIT, TestCluster, run, run_with, wait_for};

const SHORT: Duration = Duration::from_millis(100);

fn start(nodes: u16) -> (TestCluster, Cluster) {
    let cluster = TestCluster::start(nodes);
    let client = Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT);
    (cluster, client)
}

/// Publishes the bodies `KEY NUMBER`, for 200 keys.
fn publish(client: &Cluster, numbers: std::ops::Range<u32>) {
    let mut publisher = client.anonymous_publisher().expect("a leader");
    for number in numbers {
        let key = (number % 200).to_string();
        let body = format!("{key} {number}");
        let attributes = [("key", key.as_bytes())];
        publisher.send(Event::new("jobs", &body).with_attributes(&attributes)).expect("a leader");
    }
    publisher.close().expect("a leader");
}

fn text(event: &StoredEvent<'_>) -> String {
    String::from_utf8_lossy(event.body).into_owned()
}

/// Waits until each job has one result. They must have the order of their key.
fn check_results(client: &Cluster, jobs: u32) {
    let mut results = client.subscribe(StartAt::Earliest, "results").expect("a node");
    let mut next: BTreeMap<u32, u32> = BTreeMap::new();
    for _ in 0..jobs {
        let result = text(&results.next(LIMIT).expect("a node").expect("a result for each job"));
        let (key, number) = result.split_once(' ').expect("two parts");
        let [key, number] = [key, number].map(|part| part.parse::<u32>().expect("a number"));
        assert_eq!(next.insert(key, number + 200).unwrap_or(key), number);
    }
    assert_eq!(results.next(SHORT).expect("a node").as_ref().map(text), None);
}

fn share(client: &Cluster) -> Consumer {
    client.shared_consumer("mailer", StartAt::Earliest, "jobs").expect("a leader")
}

/// A program in a thread. It copies each job to the results, if its function succeeds.
struct Worker(Waker, JoinHandle<Result<usize, Error>>);

impl Worker {
    fn start(
        mut consumer: Consumer,
        mut work: impl FnMut(&str) -> Result<(), Box<dyn StdError>> + Send + 'static,
    ) -> Self {
        let waker = consumer.waker();
        let mut count = 0;
        let thread = std::thread::spawn(move || {
            let ended = consumer.run(|job, outputs: &mut Outputs| {
                work(&text(&job))?;
                count += 1;
                Ok(outputs.send(Event::new("results", job.body))?)
            });
            ended.map(|()| count)
        });
        Self(waker, thread)
    }

    /// Returns how many jobs it has done.
    fn stop(self) -> usize {
        self.0.wake().expect("a waker");
        self.1.join().expect("no panic").expect("a leader")
    }
}

/// The number of partitions of each worker.
fn counts(client: &Cluster) -> Vec<usize> {
    client.consumer_workers("mailer").expect("a leader").iter().map(|it| it.partitions.len()).collect()
}

#[test]
fn standby_waits_for_a_slow_event_and_then_continues() {
    let (mut cluster, client) = start(3);
    publish(&client, 0..3);
    let open = || client.consumer("mailer", StartAt::Earliest, "jobs").expect("a leader");
    let mut first = open();
    let mut second = open();
    let (_, outputs) = first.begin(LIMIT).expect("a leader").expect("a job");
    let leader = cluster.leader();
    cluster.nodes[leader].stop();
    // Longer than a program can be silent.
    assert_eq!(second.next(Duration::from_secs(4)), Ok(None));
    let workers = client.consumer_workers("mailer").expect("a leader");
    let shown: Vec<_> =
        workers.iter().map(|it| (it.partitions.len(), it.event.map(|(offset, _)| offset))).collect();
    assert_eq!(shown, [(1, Some(1)), (0, None)]);
    first.commit(outputs).expect("its own event");
    drop(first);
    for expected in [(2, true), (3, false)] {
        let (job, outputs) = second.begin(LIMIT).expect("a leader").expect("a job");
        assert_eq!((job.offset, outputs.is_takeover()), expected);
        second.commit(outputs).expect("its own event");
    }
}

/// The node leaves out entries of other topics, so the reader jumps.
#[test]
fn outputs_have_the_position_behind_their_event() {
    let (_cluster, client) = start(1);
    let mut publisher = client.publisher("shop").expect("a leader");
    for topic in ["other", "other", "jobs"] {
        publisher.publish(Event::new(topic, "")).expect("a leader");
    }
    let mut worker = share(&client);
    let (_, mut outputs) = worker.begin(LIMIT).expect("a leader").expect("a job");
    outputs.send(Event::new("results", "")).expect("a valid event");
    worker.commit(outputs).and_then(|()| worker.flush()).expect("a leader");
    let mut results = client.subscribe(StartAt::Earliest, "results").expect("a node");
    let result = results.next(LIMIT).expect("a node").expect("a result");
    assert!(result.attributes().eq([("tercet.position", &b"4"[..])]));
}

#[test]
fn frozen_program_loses_its_event_and_stands_by() {
    let (_cluster, client) = start(1);
    publish(&client, 0..400);
    let open = || client.consumer("mailer", StartAt::Earliest, "jobs").expect("a leader");
    let mut frozen = open();
    let (_, mut outputs) = frozen.begin(LIMIT).expect("a leader").expect("a job");
    // Now it has no thread.
    tercet::wait(&mut [&mut frozen], Duration::ZERO).expect("a poll");
    let second = Worker::start(open(), |_| Ok(()));
    check_results(&client, 400);
    assert_eq!(second.stop(), 400);
    outputs.send(Event::new("results", "0 0")).expect("a valid event");
    frozen.commit(outputs).expect("its outputs are only dropped");
    publish(&client, 400..401);
    let (job, outputs) = frozen.begin(LIMIT).expect("a leader").expect("a job");
    assert_eq!((text(&job), outputs.is_takeover()), ("0 400".to_owned(), true));
    // Its thread is back, so the next slow event isn't repeated.
    tercet::wait(&mut [&mut frozen], Duration::ZERO).expect("a poll");
    assert_eq!(open().next(Duration::from_secs(4)), Ok(None));
    check_results(&client, 400);
}

#[test]
fn workers_come_and_go_and_repeat_nothing() {
    let (mut cluster, client) = start(3);
    let running = Arc::new(Mutex::new(BTreeSet::new()));
    let start_worker = || {
        let running = Arc::clone(&running);
        Worker::start(share(&client), move |job| {
            let key = job.split(' ').next().map(str::to_owned);
            assert!(running.lock().expect("no panic").insert(key.clone()), "two workers have {key:?}");
            std::thread::sleep(Duration::from_micros(300));
            running.lock().expect("no panic").remove(&key);
            Ok(())
        })
    };
    let mut workers: Vec<_> = (0..4).map(|_| start_worker()).collect();
    wait_for("equal parts", || (counts(&client) == [16; 4]).then_some(()));
    let mut done = Vec::new();
    for round in 0..6 {
        publish(&client, round * 1000..(round + 1) * 1000);
        if round == 3 {
            let follower = &cluster.nodes[(cluster.leader() + 1) % 3];
            client.transfer_leadership(follower.id).expect("a leader");
        }
        done.push(workers.remove(0).stop());
        workers.push(start_worker());
    }
    check_results(&client, 6000);
    done.extend(workers.into_iter().map(Worker::stop));
    assert!(done.iter().sum::<usize>() == 6000 && done.iter().all(|count| *count < 4000), "{done:?}");
    cluster.stop_and_verify();
}

#[test]
fn slow_and_failing_events_hold_up_only_their_partitions() {
    let (_cluster, client) = start(1);
    let is_healed = Arc::new(AtomicBool::new(false));
    let start_worker = || {
        let is_healed = Arc::clone(&is_healed);
        Worker::start(share(&client).with_attempts(0), move |job| match job {
            "7 7" => {
                wait_for("the end of the trouble", || is_healed.load(Ordering::Relaxed).then_some(Ok(())))
            }
            "8 8" if !is_healed.load(Ordering::Relaxed) => Err("the database is down".into()),
            _ => Ok(()),
        })
    };
    let workers = [start_worker(), start_worker()];
    // Results come between the jobs, and move their offsets.
    publish(&client, 0..1);
    check_results(&client, 1);
    publish(&client, 1..2000);
    let mut jobs = client.subscribe(StartAt::Earliest, "jobs").expect("a node");
    let [.., slow, failing] = [(); 9].map(|()| jobs.next(LIMIT).expect("a node").expect("a job").offset);
    let late = || {
        let status = |partition| client.consumer_status(&format!("mailer*{partition}")).expect("a partition");
        (0..64)
            .map(status)
            .filter_map(|it| it.position)
            .filter(|position| *position <= 2000)
            .collect::<BTreeSet<_>>()
    };
    wait_for("all other partitions", || (late() == [slow, failing].into()).then_some(()));
    let is_repeating = |whole: &ConsumerStatus| whole.attempts > 1;
    let whole = wait_for("a second attempt", || client.consumer_status("mailer").ok().filter(is_repeating));
    assert!(whole.is_shared && whole.position == Some(slow), "{whole:?}");
    is_healed.store(true, Ordering::Relaxed);
    check_results(&client, 2000);
    assert_eq!(workers.map(Worker::stop).iter().sum::<usize>(), 2000);
}

#[test]
fn event_that_kills_workers_is_the_only_dead_letter() {
    let (_cluster, client) = start(1);
    publish(&client, 0..20);
    let has_crashed = |_: &usize| {
        let mut consumer = client.shared_consumer("mailer", StartAt::Earliest, "*").expect("a leader");
        let waker = consumer.waker();
        let run = std::panic::AssertUnwindSafe(move || {
            consumer.run(|job, _| {
                assert_eq!(job.topic, "jobs", "it doesn't get its own dead letter");
                assert_ne!(job.offset, 10, "a crash");
                if job.offset == 20 { Ok(waker.wake()?) } else { Ok(()) }
            })
        });
        std::panic::catch_unwind(run).is_err()
    };
    assert!((5..20).contains(&(0..20).take_while(has_crashed).count()));
    let mut last = client.shared_consumer("mailer", StartAt::Earliest, "*").expect("a leader");
    assert_eq!((last.next(SHORT), client.last_offset()), (Ok(None), Ok(Some(21))));
    let mut letters = client.subscribe(StartAt::Earliest, "mailer.dead-letter").expect("a node");
    assert_eq!(letters.next(LIMIT).expect("a node").as_ref().map(text).as_deref(), Some("9 9"));
}

#[test]
fn workers_that_start_together_agree_on_the_start() {
    let (_cluster, client) = start(1);
    publish(&client, 9000..9100);
    let workers = std::thread::scope(|scope| {
        let open = || client.shared_consumer("mailer", StartAt::Latest, "jobs").expect("a leader");
        let threads = [(); 6].map(|()| scope.spawn(move || Worker::start(open(), |_| Ok(()))));
        threads.map(|thread| thread.join().expect("a worker"))
    });
    publish(&client, 0..1000);
    check_results(&client, 1000);
    assert_eq!(workers.map(Worker::stop).iter().sum::<usize>(), 1000);
}

#[test]
fn deleted_consumer_stays_deleted() {
    let (_cluster, client) = start(1);
    let kinds = [Cluster::consumer, Cluster::shared_consumer];
    for (open, is_known) in kinds.into_iter().flat_map(|open| [(open, true), (open, false)]) {
        // Otherwise both programs create the consumer at the same time.
        if is_known {
            open(&client, "mailer", StartAt::Earliest, "jobs").expect("a leader");
        }
        let workers = std::thread::scope(|scope| {
            let threads =
                [(); 2].map(|()| scope.spawn(|| open(&client, "mailer", StartAt::Earliest, "jobs")));
            threads.map(|thread| thread.join().unwrap().expect("a leader"))
        });
        wait_for("all parts", || matches!(counts(&client)[..], [1, 0] | [32, 32]).then_some(()));
        client.delete_consumer("mailer").expect("a leader");
        for mut worker in workers {
            assert_matches!(worker.next(LIMIT), Err(Error::UnknownConsumer { .. }));
        }
        assert_eq!(client.consumers(), Ok(Vec::new()));
    }
}

#[test]
fn worker_needs_the_topics_of_all_partitions() {
    let (cluster, client) = start(1);
    let open = |filters: &[&str]| client.shared_consumer_of("mailer", StartAt::Latest, filters).map(drop);
    assert_eq!([open(&["jobs"]), open(&["jobs", "mails"])], [Ok(()), Ok(())]);
    run_with(&["publish", "--servers", &cluster.servers(), "--topic", "jobs"], b"1\n").expect_code(0);
    let error = open(&["mails"]).expect_err("it lacks a topic").to_string();
    assert!(error.contains("`tercet consumer reset mailer --topic mails`"), "{error}");
    run(&["consumer", "reset", "mailer", "--topic", "mails", "--servers", &cluster.servers()]).expect_code(0);
    assert_eq!(open(&["mails"]), Ok(()));
}

#[test]
fn commands_treat_the_partitions_as_one() {
    let (cluster, client) = start(1);
    let servers = cluster.servers();
    let command = |command: &str| -> CommandOutput {
        run(&command.split(' ').chain(["--servers", &servers]).collect::<Vec<_>>())
    };
    let publish = |lines: &str| {
        run_with(&["publish", "--servers", &servers, "--topic", "jobs", "--key", "id"], lines.as_bytes())
    };
    publish("{\"id\":7}\n{\"id\":\"alice\"}\n{\"ID\":1}\n")
        .expect_code(2)
        .expect_line("a text or a 64-bit integer in the field `id`");
    let events = command("subscribe --consumer mailer --topic jobs --share --count 2 --json")
        .expect_code(0)
        .json_lines();
    assert_eq!(events[0]["attributes"], json!([["key", {"text": "7"}]]));
    let listed = command("consumer list --json").expect_code(0).json();
    let [row] = &listed["consumers"].as_array().expect("a list")[..] else { panic!("{listed}") };
    assert_eq!(
        [&row["name"], &row["position"], &row["is_shared"]],
        [&json!("mailer"), &json!(3), &json!(true)]
    );

    let mut worker = share(&client);
    wait_for("its report", || (counts(&client) == [64]).then_some(()));
    assert!(command("consumer show mailer").expect_code(0).text().ends_with(" 0-63\n\nit reads 'jobs'\n"));
    command("consumer reset mailer --to 2").expect_code(0);
    let error = worker.next(LIMIT).expect_err("it notices that without an event");
    publish("{\"id\":8}\n").expect_code(0);
    assert_eq!(error.to_string(), "consumer 'mailer' was reset; open it again");
    drop(worker);
    // The partition of the key 7.
    command("consumer reset mailer*2 --to earliest").expect_code(0);
    assert_eq!(
        command("subscribe --consumer mailer --share --count 3").expect_code(0).text().lines().count(),
        3
    );

    command("subscribe --consumer mailer").expect_code(2).expect_line("it is a shared consumer");
    command("consumer delete mailer*2").expect_code(2);
    command("consumer delete mailer").expect_code(0);
    assert_eq!(client.consumers(), Ok(Vec::new()));
    command("subscribe --consumer mailer --count 1").expect_code(0);
    let refusal = "'mailer' is not a shared consumer; choose another name, and start it at offset 2. The new consumer gets the outputs of \
                   'mailer' as events";
    command("subscribe --consumer mailer --share").expect_code(2).expect_line(refusal);
}
