//! What a program says at its end, and warnings that nobody would see otherwise. Each program is a process of its own.

use std::assert_matches;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use super::fake::FakeCluster;
use super::publisher::{TIMEOUT, publish_range};
use crate::error::warn::warn;
use crate::subscriber::filter::Filter;
use crate::{Error, Event, SharedPublisher};

const ENDING: &str = "TERCET_TEST_ENDING";

/// Runs [`program`], and returns the lines of the library on stderr.
fn run(ending: &str) -> Vec<String> {
    let (_, module) = module_path!().split_once("::").unwrap();
    let mut program = Command::new(std::env::current_exe().unwrap());
    program.args(["--exact", "--nocapture", &format!("{module}::program")]).env(ENDING, ending);
    let output = program.output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.success(), ending != "panic", "{stderr}");
    stderr
        .lines()
        .filter(|line| line.contains("tercet: ") || line.contains("WARN"))
        .map(str::to_owned)
        .collect()
}

#[test]
fn program() {
    static SHARED: OnceLock<SharedPublisher> = OnceLock::new();
    let Ok(ending) = std::env::var(ENDING) else { return };
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 2;
    let client = cluster.client().with_timeout(Duration::from_millis(200));
    let mut publisher = client.publisher("web").unwrap();
    publish_range(&mut publisher, 1, 5);
    while publisher.in_flight() > 3 {
        publisher.poll(TIMEOUT).unwrap().count();
    }
    match &*ending {
        "drop" => drop(publisher),
        "panic" => panic!("the publisher is dropped"),
        "exit" => std::process::exit(0),
        "static" => drop(SHARED.set(publisher.into_shared())),
        "thread" => drop(std::thread::spawn(move || (std::thread::sleep(TIMEOUT), publisher))),
        "close" => assert_matches!(publisher.close(), Err(Error::NotFlushed { waiting: 3, .. })),
        "flush" => {
            cluster.release();
            publisher.flush().unwrap();
            std::process::exit(0);
        }
        "consumer" | "consumer exits" | "consumer flushes" | "reset" | "reset without outputs" => {
            drop(publisher.close());
            let cluster = super::consumer::start(1);
            let mut consumer = super::consumer::open(&cluster).unwrap();
            let (_, mut outputs) = consumer.begin(TIMEOUT).unwrap().unwrap();
            if !ending.ends_with("without outputs") {
                outputs.send(Event::new("mails", "hello")).unwrap();
            }
            if ending.starts_with("reset") {
                cluster.state().consumer.is_reset = true;
                cluster.state().consumer.epoch += 1;
            } else if ending != "consumer flushes" {
                cluster.state().consumer.answer_limit = 0;
            }
            // The refusal can arrive during this call.
            if let Err(error) = consumer.commit(outputs) {
                warn(error);
            }
            if ending == "consumer flushes" {
                consumer.flush().unwrap();
            }
            if matches!(&*ending, "consumer exits" | "consumer flushes") {
                std::process::exit(0);
            }
        }
        "refusal" | "refusal and exit" => {
            drop(publisher.close());
            end_after_refusal(ending.ends_with("exit"));
        }
        "filters" => {
            drop(publisher.close());
            for filter in ["a,b", "orders.*", "orders.>", "a,b"] {
                Filter::parse(&[filter]).unwrap();
            }
        }
        "tracing" => {
            tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
            warn("something");
            drop(publisher);
        }
        _ => panic!("{ending}"),
    }
}

/// Ends a consumer after the cluster has refused its output.
fn end_after_refusal(exits: bool) {
    let cluster = super::consumer::start(1);
    let mut consumer = super::consumer::open(&cluster).unwrap();
    let (_, mut outputs) = consumer.begin(TIMEOUT).unwrap().unwrap();
    outputs.send(Event::new("mails", "hello")).unwrap();
    cluster.state().consumer.allows_outputs = false;
    let refused = consumer.commit(outputs).and_then(|()| consumer.flush());
    assert_matches!(refused, Err(Error::Refused { .. }));
    if exits {
        std::process::exit(0);
    }
}

#[test]
fn program_says_which_events_it_loses() {
    let loss = "tercet: publisher 'web' has ended, but 3 events from sequence 3 on were not acknowledged, and are lost unless \
                they were already written; ";
    for ending in ["drop", "panic", "exit", "static", "thread"] {
        let lines = run(ending);
        assert!(lines.len() == 1 && lines[0].starts_with(loss), "{ending}: {lines:?}");
    }
    for ending in ["close", "flush"] {
        assert_eq!(run(ending), [""; 0], "{ending}: the program knows it");
    }
}

#[test]
fn subscriber_of_the_program_gets_the_warnings() {
    let lines = run("tracing");
    assert!(lines.len() == 2 && lines.iter().all(|line| line.contains("WARN")), "{lines:?}");
    assert!(lines[0].ends_with("something") && lines[1].contains("3 events"), "{lines:?}");
}

#[test]
fn foreign_filter_is_reported_once() {
    let lines = run("filters");
    assert!(lines.len() == 2 && lines[0].contains("'a,b'") && lines[1].contains("'orders.>'"), "{lines:?}");
}

#[test]
fn consumer_warns_of_refused_outputs() {
    for ending in ["refusal", "refusal and exit"] {
        let lines = run(ending);
        let warnings = lines.iter().filter(|line| line.contains("consumer 'mailer' has ended"));
        assert_eq!(warnings.count(), 1, "{ending}: {lines:?}");
    }
}

#[test]
fn consumer_warns_of_an_unacknowledged_position() {
    for ending in ["consumer", "consumer exits"] {
        let lines = run(ending);
        let warnings = lines.iter().filter(|line| line.contains("'mailer' has ended before its position"));
        assert_eq!(warnings.count(), 1, "{ending}: {lines:?}");
    }
    assert_eq!(run("consumer flushes"), [""; 0]);
    for ending in ["reset", "reset without outputs"] {
        let lines = run(ending);
        assert!(lines.iter().any(|line| line.contains("reset")), "{ending}: {lines:?}");
    }
}
