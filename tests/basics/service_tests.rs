//! `ServiceTest` finds wrong services, accepts right ones, and follows the rules of a real node.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::io::Read;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tercet::base::limits::{BATCH_EVENTS_MAX, QUERY_BYTES_MAX};
use tercet::{
    Cluster, Due, Durability, Event, Node, Outputs, Service, ServiceOutput, ServiceTest, Settings, StartAt,
    StoredEvent, WriteState,
};

use crate::cluster::{LIMIT, TestCluster, unused_address};
use crate::consumers::{client, publish};
use crate::files::{code_block, root};

const START_S: u64 = 1_577_836_800;

#[derive(Clone, Copy, PartialEq)]
enum Mistake {
    None,
    NotSaved,
    NotLoaded,
    LoadFails,
    LoadPanics,
    SharedClosure,
    MapOrder,
    Clock,
    Address,
}

type Counts = HashMap<String, u64>;

/// Counts words. Its snapshots have the order of a `HashMap`, which is no mistake.
struct Words {
    mistake: Mistake,
    counts: Arc<Mutex<Counts>>,
    total: u64,
}

impl Service for Words {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        let word = str::from_utf8(event.body)?;
        let mut counts = self.counts.lock().expect("no panic");
        *counts.entry(word.to_owned()).or_default() += 1;
        self.total += 1;
        let body = match self.mistake {
            Mistake::MapOrder => format!("{counts:?}"),
            Mistake::Clock => format!("{:?}", SystemTime::now()),
            Mistake::Address => return Err(format!("bad total at {:p}", &self.total).into()),
            _ => counts[word].to_string(),
        };
        Ok(outputs.send(Event::new("counts", &body))?)
    }

    fn query(&self, _: &[u8]) -> Vec<u8> {
        self.total.to_string().into_bytes()
    }

    fn save(&self) -> WriteState {
        let total = if self.mistake == Mistake::NotSaved { 0 } else { self.total };
        let counts = match self.mistake {
            Mistake::SharedClosure => Arc::clone(&self.counts),
            _ => Arc::new(Mutex::new(self.counts.lock().expect("no panic").clone())),
        };
        Box::new(move |out| Ok(serde_json::to_writer(out, &(total, &*counts))?))
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        let (total, counts): (u64, Counts) = serde_json::from_reader(state)?;
        self.counts.lock().expect("no panic").extend(counts);
        match self.mistake {
            Mistake::NotLoaded => {}
            Mistake::LoadFails => return Err("no total".into()),
            Mistake::LoadPanics => panic!("no total"),
            _ => self.total = total,
        }
        Ok(())
    }
}

fn count_words(create: impl Fn() -> Words, events: usize) {
    ServiceTest::run("words", create, |words| {
        for number in 0..events {
            words.publish(Event::new("words", &format!("w{}", number % 20)));
        }
        assert_eq!(words.query("total"), events.to_string().as_bytes());
    });
}

#[track_caller]
fn assert_fails<T>(test: impl FnOnce() -> T, parts: &[&str]) {
    let Err(panic) = catch_unwind(AssertUnwindSafe(test)) else { panic!("no failure with {parts:?}") };
    let text = panic.downcast_ref::<String>().expect("a text");
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

#[track_caller]
fn assert_found(mistake: Mistake, events: usize, parts: &[&str]) {
    assert_fails(|| count_words(|| Words { mistake, counts: Arc::default(), total: 0 }, events), parts);
}

#[test]
fn forgotten_field_is_found() {
    let line = "after a restart from a snapshot at offset 2, the query 'total' returns '0' instead of '1'; check `save` and `load`";
    assert_found(Mistake::NotSaved, 1, &[line]);
    assert_found(Mistake::NotLoaded, 1, &[line]);
}

#[test]
fn failing_load_is_found() {
    assert_found(Mistake::LoadFails, 1, &["`load` fails: no total; check `save` and `load`"]);
    assert_found(Mistake::LoadPanics, 1, &["`load` panics; check `save` and `load`"]);
}

#[test]
fn closure_with_shared_state_is_found() {
    let parts =
        ["the event 'w0' of 'words' at offset 1", "'2' instead of '1'", "the closure of `save` reads state"];
    assert_found(Mistake::SharedClosure, 1, &parts);
}

#[test]
fn nondeterminism_is_found() {
    assert_found(Mistake::MapOrder, 20, &["the body '{", "not deterministic"]);
    assert_found(Mistake::Clock, 20, &["the body 'SystemTime", "not deterministic"]);
    assert_found(Mistake::Address, 1, &["the error 'bad total at 0x", "not deterministic"]);
}

/// Returns how many services the test has created.
fn count_in_shared_map(events: usize) -> usize {
    let shared = Arc::<Mutex<Counts>>::default();
    let created = Cell::new(0);
    let create = || {
        assert_eq!(Arc::strong_count(&shared), 1, "the earlier service was dropped");
        created.set(created.get() + 1);
        *shared.lock().expect("no panic") = Counts::new();
        Words { mistake: Mistake::None, counts: Arc::clone(&shared), total: 0 }
    };
    count_words(create, events);
    created.get()
}

#[test]
fn service_with_shared_map_passes() {
    assert_eq!(count_in_shared_map(100), count_in_shared_map(0) + 100);
}

#[test]
fn long_test_has_limited_restarts() {
    assert_eq!(count_in_shared_map(1700), count_in_shared_map(0) + 1000);
}

/// Reports each event that it gets, and does what the topic says. Bodies are numbers, and times are milliseconds.
#[derive(Default)]
struct Script(BTreeMap<String, u64>);

impl Service for Script {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        let StoredEvent { topic, offset, producer, sequence, body, .. } = event;
        let count = self.0.entry(topic.to_owned()).or_default();
        *count += 1;
        outputs.send(Event::new("seen", &format!("{topic} {count} {offset} {producer} {sequence}")))?;
        let number: u64 = if body.is_empty() { 0 } else { str::from_utf8(body)?.parse()? };
        let time = Duration::from_millis(number);
        let time_of_day = UNIX_EPOCH + Duration::from_secs(START_S) + time;
        match topic {
            "after" => outputs.send_later(Event::new("due", body), Due::after(time).named(body))?,
            "at" => outputs.send_later(Event::new("due", body), Due::at(time_of_day).named(body))?,
            "cancel" => outputs.cancel("due", body)?,
            "cancel-later" => outputs.send_later(Event::new("cancel", body), Due::after(time))?,
            "tick" => outputs.send_later(Event::new("tick", body), Due::after(time))?,
            "expire" => outputs.put_expiring("rows", body, "", time)?,
            "put" => (0..number).try_for_each(|key| outputs.put("rows", key.to_string(), ""))?,
            "stamp" => outputs.send(Event::new("stamps", &event.timestamp_unix_ns.to_string()))?,
            _ => {}
        }
        Ok(())
    }

    /// The answer is longer than the request.
    fn query(&self, request: &[u8]) -> Vec<u8> {
        [request, format!("{:?}", self.0).as_bytes()].concat()
    }

    fn save(&self) -> WriteState {
        let copy = self.0.clone();
        Box::new(move |out| Ok(serde_json::to_writer(out, &copy)?))
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        self.0 = serde_json::from_reader(state)?;
        Ok(())
    }
}

fn run_script<T>(test: impl FnOnce(&mut ServiceTest<Script>) -> T) -> T {
    ServiceTest::run("script", Script::default, test)
}

/// The times at which the service gets events, since the start of the test.
fn advance_ms(script: &mut ServiceTest<Script>, ms: u64) -> Vec<u64> {
    let seen = script.advance(Duration::from_millis(ms)).into_iter().filter(|output| output.topic == "seen");
    seen.map(|output| output.timestamp_unix_ns / 1_000_000 - START_S * 1000).collect()
}

#[test]
fn timers_fire_at_their_own_times() {
    run_script(|script| {
        for (topic, ms) in [("after", "30"), ("at", "20"), ("tick", "25"), ("after", "40"), ("cancel", "40")]
        {
            script.publish(Event::new(topic, ms));
        }
        assert!(advance_ms(script, 19).is_empty());
        assert_eq!(advance_ms(script, 31), [20, 25, 30, 50]);
        script.publish(Event::new("at", "1"));
        assert_eq!(advance_ms(script, 0), [50]);
        assert_eq!(script.publish(Event::new("stamp", ""))[1].body, b"1577836800050000000");
    });
}

#[test]
fn cancel_at_the_due_time_is_too_late() {
    run_script(|script| {
        script.publish(Event::new("cancel-later", "5"));
        script.publish(Event::new("after", "5"));
        assert_eq!(advance_ms(script, 5), [5, 5]);
    });
}

#[test]
fn endless_timer_fails_the_test() {
    let test = |script: &mut ServiceTest<Script>| {
        script.publish(Event::new("tick", "0"));
        script.advance(Duration::from_secs(1));
    };
    assert_fails(|| run_script(test), &["give the timer a delay"]);
}

#[test]
fn bad_input_fails_the_test() {
    assert_fails(|| ServiceTest::run("a b", Script::default, |_| ()), &["bad service name"]);
    assert_fails(|| run_script(|script| script.publish(Event::new("a b", ""))), &["bad topic"]);
    let empty_id = Event::new("a", "").with_attributes(&[("tercet.id", b"")]);
    assert_fails(|| run_script(|script| script.publish(empty_id)), &["bad id"]);
    assert_fails(|| run_script(|script| script.advance(Duration::MAX)), &["use a shorter time"]);
    assert_fails(|| run_script(|script| script.query(vec![0; QUERY_BYTES_MAX])), &["the answer has"]);
    assert_fails(|| run_script(|script| script.query(vec![0; QUERY_BYTES_MAX + 1])), &["the request has"]);
}

/// With another text, a service would stop at the dead letters that release 0.4.0 has written.
#[test]
fn service_keeps_its_error_for_too_many_outputs() {
    let outputs = run_script(|script| script.publish(Event::new("put", &BATCH_EVENTS_MAX.to_string())));
    let text =
        "the outputs for the event at offset 1 exceed 64 events or 1 MiB; publish fewer or smaller events";
    assert!(outputs[0].attributes.contains(&("tercet.error".to_owned(), text.into())), "{outputs:?}");
}

#[test]
fn consumer_learns_that_rows_and_timers_count() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["a"]);
    let mut consumer = client.consumer("c", StartAt::Earliest, "jobs").expect("a leader");
    let (_, mut outputs) = consumer.begin(LIMIT).expect("a leader").expect("a job");
    (0..BATCH_EVENTS_MAX).try_for_each(|key| outputs.put("rows", key.to_string(), "")).expect("they fit");
    let error = outputs.cancel("due", "a").expect_err("one too many").to_string();
    assert!(error.contains("each put, delete, timer and cancel counts"), "{error}");
}

fn start_node(dir: &std::path::Path, client: &str) -> Node {
    let text = format!(
        "cluster = 'test'\nnode_id = 1\ndata_dir = '{}/node'\n[[nodes]]\nid = 1\nclient = '{client}'\npeer = '{}'\n",
        dir.display(),
        unused_address()
    );
    let mut settings = Settings::from_toml(&text).expect("valid settings");
    settings.log.durability = Durability::Memory;
    let node =
        Node::builder(settings).format_if_new().service("script", Script::default).start().expect("a node");
    assert!(node.wait_until_ready(LIMIT));
    node
}

fn assert_same(real: StoredEvent<'_>, tested: &ServiceOutput) {
    assert_eq!((real.offset, real.topic, real.body), (tested.offset, &*tested.topic, &*tested.body));
    let attributes = tested.attributes.iter().map(|(name, value)| (name.as_str(), value.as_slice()));
    assert_eq!(real.attributes().collect::<Vec<_>>(), attributes.collect::<Vec<_>>());
}

/// Each input waits for the outputs and short timers of the input before it. So even the offsets must be equal.
#[test]
fn real_node_has_the_same_outputs() {
    const INPUTS: [(&str, &str); 10] = [
        ("put", "2"),
        ("after", "1"),
        ("after", "9000000"),
        ("after", "soon"),
        ("at", "0"),
        ("cancel", "9000000"),
        ("expire", "0"),
        ("put", "64"),
        ("seen", ""),
        ("other", "7"),
    ];
    let dir = tempfile::tempdir().expect("a temporary directory");
    let address = unused_address();
    let _node = start_node(dir.path(), &address);
    let cluster = Cluster::new(&address).expect("an address");
    let mut publisher = cluster.publisher("service-test").expect("a leader");
    let mut log = cluster.subscribe(StartAt::Earliest, "").expect("a node");
    run_script(|script| {
        for (number, (topic, body)) in (0..1000).zip(INPUTS.iter().cycle()) {
            let id = (number % 950).to_string();
            let attributes = [("tercet.id", id.as_bytes())];
            let event = Event::new(topic, body).with_attributes(&attributes);
            let ack = publisher.publish(event).expect("a leader");
            let mut outputs = script.publish(event);
            assert_eq!(outputs.is_empty(), ack.is_duplicate);
            outputs.extend(script.advance(Duration::from_millis(1)));
            while !outputs.is_empty() {
                let real = log.next(LIMIT).expect("a node").expect("an output");
                if real.producer == "script" {
                    assert_same(real, &outputs.remove(0));
                }
            }
        }
        let answer = cluster.service("script").and_then(|mut service| service.query("", None));
        assert_eq!(answer.expect("an answer"), script.query(""));
    });
}

#[test]
fn page_shows_the_tested_ledger() {
    let example = std::fs::read_to_string(root().join("tools/examples/ledger.rs")).expect("a file");
    for name in ["ledger", "ledger test"] {
        assert!(example.contains(&code_block("docs/SERVICES.md", name)), "{name}");
    }
}
