//! `ServiceTest::replay` with the logs of a real node.

#![allow(clippy::unwrap_used)]

use std::assert_matches;
use std::cell::Cell;
use std::error::Error;
use std::fs;
use std::io::Read;
use std::ops::RangeBounds;
use std::path::Path;
use std::time::Duration;

use tercet::backup::read_options;
use tercet::base::limits::{BATCH_EVENTS_MAX, WRITES_MAX};
use tercet::lifecycle::GROUP;
use tercet::log::layout::{TAIL_NAME, group_dir};
use tercet::log::{RealDisk, read_entries, read_last_entry};
use tercet::{
    Difference, Due, Event, Outputs, ReplayError, ReplaySource, Service, ServiceOutput, ServiceTest, StartAt,
    StoredEvent, WriteState,
};
use tercet_test_nodes::packed::unpack;

use crate::cluster::{LIMIT, copy_dir, run, wait_for};
use crate::service_node::ServiceNode;
use crate::service_script::Script;

const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Change {
    None,
    OtherOutput,
    MoreOutputs,
    NoOutput,
    Panics,
}

/// A build of [`Script`] that changes the event at one offset.
struct Build<'a> {
    script: Script,
    change: Change,
    offset: u64,
    first_applied: &'a Cell<Option<u64>>,
}

impl Service for Build<'_> {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        self.first_applied.set(self.first_applied.get().or(Some(event.offset)));
        match if event.offset == self.offset { self.change } else { Change::None } {
            Change::None => self.script.apply(event, outputs),
            Change::OtherOutput => Ok(outputs.send(Event::new("seen", event.body))?),
            Change::MoreOutputs => {
                self.script.apply(event, outputs)?;
                Ok(outputs.send(Event::new("more", event.body))?)
            }
            Change::NoOutput => Ok(()),
            Change::Panics => panic!("a bug"),
        }
    }

    fn query(&self, request: &[u8]) -> Vec<u8> {
        self.script.query(request)
    }

    fn save(&self) -> WriteState {
        self.script.save()
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        self.script.load(state)
    }
}

/// Gets its events, but has no outputs.
#[derive(Default)]
struct Silent;

impl Service for Silent {
    fn apply(&mut self, _: StoredEvent<'_>, _: &mut Outputs) -> Result<(), Box<dyn Error>> {
        Ok(())
    }

    fn query(&self, _: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    fn save(&self) -> WriteState {
        Box::new(|out| out.write_all(b"no JSON"))
    }

    fn load(&mut self, _: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        Ok(())
    }
}

fn start(settings: &str) -> ServiceNode {
    ServiceNode::start::<Script>("script", settings)
}

/// Returns the event's offset when an output has followed it.
fn publish(node: &ServiceNode, topic: &str, body: &str) -> u64 {
    let offset =
        node.client().publisher("p").unwrap().publish(Event::new(topic, body)).unwrap().offset.unwrap();
    node.read("", offset, 2);
    offset
}

fn take_snapshot(node: &ServiceNode) {
    node.command(&["service", "snapshot"]).expect_code(0);
}

fn replay<'a>(
    source: impl Into<ReplaySource<'a>>,
    range: impl RangeBounds<u64>,
) -> Result<ServiceTest<Script>, ReplayError> {
    ServiceTest::replay("script", Script::default, source, range)
}

fn state_of(mut test: ServiceTest<Script>) -> String {
    String::from_utf8(test.query("")).unwrap()
}

fn replay_build(
    node: &ServiceNode,
    change: Change,
    offset: u64,
    range: impl RangeBounds<u64>,
) -> ReplayError {
    let first_applied = &Cell::new(None);
    let create = || Build { script: Script::default(), change, offset, first_applied };
    ServiceTest::replay("script", create, &node.client(), range).unwrap_err()
}

fn expect_difference(error: ReplayError) -> Difference {
    let ReplayError::Difference(difference) = error else { panic!("{error}") };
    *difference
}

fn list_topics(outputs: &[ServiceOutput]) -> Vec<String> {
    let topic =
        |output: &ServiceOutput| String::from_utf8_lossy(&output.body).split(' ').next().unwrap().to_owned();
    outputs.iter().filter(|output| output.topic == "seen").map(topic).collect()
}

#[test]
fn each_source_gives_the_state_of_the_node() {
    let mut node = start("");
    // These have outputs with times, a dead letter, 1,000 outputs, and outputs in three entries.
    let many = (2 * WRITES_MAX).to_string();
    for (topic, body) in
        [("stamp", ""), ("put", "x"), ("put", "999"), ("put", &many), ("expire", "1"), ("after", "1")]
    {
        publish(&node, topic, body);
    }
    let cluster = node.client();
    let ask = || String::from_utf8(cluster.service("script").unwrap().query("", None).unwrap()).unwrap();
    let state = wait_for("both timers", || {
        Some(ask()).filter(|state| state.contains("due") && state.contains("rows"))
    });

    assert_eq!(state_of(replay(&cluster, ..).unwrap()), state);
    assert_eq!(state_of(replay(&node.back_up("backup"), ..).unwrap()), state);
    node.stop();
    assert_eq!(state_of(replay(&node.path("node"), ..).unwrap()), state);
}

#[test]
fn mapped_tail_is_replayed() {
    let mut node = start("");
    publish(&node, "first", "");
    node.stop();
    let killed = node.path("killed");
    copy_dir(&node.path("node"), &killed);
    node.restart::<Script>("");
    publish(&node, "second", "");
    node.stop();
    assert_eq!(state_of(replay(&killed, ..).unwrap()), r#"{"first": 1}"#);

    // A spinning node leaves this file if it is killed before it writes its segment.
    let last = read_last_entry(&RealDisk, &killed, &read_options()).unwrap().id.index;
    let mut tail = Vec::new();
    read_entries(&RealDisk, &node.path("node"), &read_options(), &mut |entry, _| {
        tail.extend(if entry.header().index > last { entry.bytes() } else { &[] });
    })
    .unwrap();
    fs::write(group_dir(&killed, GROUP).join(TAIL_NAME), tail).unwrap();
    assert_eq!(state_of(replay(&killed, ..).unwrap()), r#"{"first": 1, "second": 1}"#);
}

#[test]
fn restored_log_is_replayed_across_its_jump() {
    let mut node = start("");
    publish(&node, "old", "");
    let [backup, config] =
        [node.back_up("backup"), node.path("node.toml")].map(|path| path.display().to_string());
    node.stop();
    fs::remove_dir_all(node.path("node")).unwrap();
    run(&["restore", "--input", &backup, "--config", &config]).expect_code(0);
    node.restart::<Script>("");
    let new = publish(&node, "new", "");

    let cluster = node.client();
    assert_eq!(state_of(replay(&cluster, ..new - 5).unwrap()), r#"{"old": 1}"#);
    assert_eq!(state_of(replay(&cluster, ..).unwrap()), r#"{"new": 1, "old": 1}"#);
    assert_eq!(expect_difference(replay_build(&node, Change::NoOutput, new, ..)).offset, new);
}

#[test]
fn range_begins_at_the_last_snapshot_before_it() {
    let node = start("");
    let mut rounds = Vec::new();
    for round in 0..3 {
        // Long topics give the later snapshots several parts.
        let mut publisher = node.client().publisher("filler").unwrap();
        let first = publish(&node, "first", "");
        for number in 0..300 {
            publisher.publish(Event::new(&format!("{round}-{number:0>200}"), "")).unwrap();
        }
        rounds.push(first..=publish(&node, "last", ""));
        take_snapshot(&node);
    }
    let cluster = node.client();
    let backup = node.back_up("backup");
    for source in [ReplaySource::from(&cluster), ReplaySource::from(&backup)] {
        for round in &rounds {
            let first_applied = &Cell::new(None);
            let create =
                || Build { script: Script::default(), change: Change::None, offset: 0, first_applied };
            let mut test =
                ServiceTest::replay("script", create, source, round.start() + 5..=*round.end()).unwrap();
            assert_eq!(first_applied.get(), Some(*round.start()));
            assert_eq!(test.query(""), replay(source, ..=*round.end()).unwrap().query(""));
        }
        let end = cluster.last_offset().unwrap().unwrap() + 1;
        assert_eq!(
            replay(source, end..).unwrap().query(""),
            cluster.service("script").unwrap().query("", None).unwrap()
        );
    }
}

#[test]
fn test_continues_with_the_waiting_timers() {
    let node = start("");
    publish(&node, "after", "1");
    node.read("due", 1, 1);
    let mut publisher = node.client().publisher("other").unwrap();
    publisher.publish_later(Event::new("foreign", ""), Due::after(2 * HOUR)).unwrap();
    let set = publish(&node, "after", "3600000");
    let cancelled = publish(&node, "cancel", "3600000");
    let cluster = node.client();

    // The timer of the last event lies after the range.
    let mut test = replay(&cluster, ..=set).unwrap();
    assert_eq!(test.advance(HOUR - Duration::from_secs(1)), []);
    assert_eq!(list_topics(&test.advance(Duration::from_secs(1))), ["due"]);
    assert_eq!(list_topics(&test.advance(HOUR)), ["foreign"]);
    for mut test in [replay(&cluster, ..set).unwrap(), replay(&cluster, ..=cancelled).unwrap()] {
        assert_eq!(list_topics(&test.advance(2 * HOUR)), ["foreign"]);
    }

    let mut log = cluster.subscribe(StartAt::Offset(set), "").unwrap();
    let written_unix_ns = log.next(LIMIT).unwrap().unwrap().written_unix_ns;
    let mut test = replay(&cluster, ..=set).unwrap();
    let reply = test.call(Event::new("reply", "2")).unwrap();
    assert_eq!((&*reply.body, reply.offset), (&b"rr"[..], cancelled));
    assert_eq!(reply.outputs[0].timestamp_unix_ns, written_unix_ns);
}

#[test]
fn other_build_is_reported_at_its_event() {
    let node = start("");
    let offsets =
        [("a", "1"), ("put", "2"), ("b", "3"), ("c", "4")].map(|(topic, body)| publish(&node, topic, body));
    for change in [Change::OtherOutput, Change::MoreOutputs, Change::NoOutput] {
        for offset in offsets {
            for last in [offset, offsets[3]] {
                let difference = expect_difference(replay_build(&node, change, offset, ..=last));
                assert_eq!(
                    (difference.first_offset, difference.offset),
                    (offset, offset),
                    "{change:?}: {difference}"
                );
            }
        }
    }

    let difference = expect_difference(replay_build(&node, Change::OtherOutput, 1, ..));
    let text = "the event '1' of 'a' at offset 1 has as output the body '1' instead of 'a 1 1 p 1' in 'seen' (stored at offset 2)";
    assert_eq!(difference.to_string(), text);
    let bodies = [difference.event, difference.computed, difference.stored].map(|event| event.unwrap().body);
    assert_eq!(bodies, [&b"1"[..], b"1", b"a 1 1 p 1"]);
    assert_eq!(replay_build(&node, Change::Panics, 3, ..).to_string(), "the service panics at offset 3");
}

#[test]
fn missing_output_in_a_batch_names_its_suspects() {
    let node = start("");
    publish(&node, "before", "");
    let mut transaction = tercet::Transaction::new();
    (0..5).for_each(|_| transaction.send(Event::new("a", "")));
    node.client().transactions().commit(&transaction).unwrap();
    node.read("seen", 1, 6);

    assert_eq!(expect_difference(replay_build(&node, Change::OtherOutput, 5, ..)).offset, 5);
    let difference = expect_difference(replay_build(&node, Change::NoOutput, 5, ..));
    assert_eq!((difference.first_offset, difference.offset), (4, 6));
    assert!(difference.to_string().ends_with("its event can be as early as offset 4"), "{difference}");
}

#[test]
fn missing_output_after_the_range_is_found() {
    let mut node = ServiceNode::start::<Silent>("script", "");
    for _ in 0..3 {
        node.client().publisher("p").unwrap().publish(Event::new("a", "")).unwrap();
    }
    // This service writes its outputs after all three events.
    node.restart::<Script>("");
    node.read("seen", 1, 3);
    assert_eq!(expect_difference(replay_build(&node, Change::NoOutput, 2, ..=2)).offset, 2);
    assert_eq!(state_of(replay(&node.client(), ..=2).unwrap()), r#"{"a": 2}"#);
}

#[test]
fn unwritten_outputs_differ_only_before_a_snapshot() {
    let node = ServiceNode::start::<Silent>("script", "");
    node.client().publisher("p").unwrap().publish(Event::new("after", "5")).unwrap();
    let mut test = replay(&node.client(), ..).unwrap();
    assert_eq!(list_topics(&test.advance(HOUR)), ["due"]);

    take_snapshot(&node);
    let difference = expect_difference(replay(&node.client(), ..).unwrap_err());
    assert_eq!((difference.offset, difference.stored), (1, None));
    let error = replay(&node.client(), 2..).unwrap_err().to_string();
    assert!(error.starts_with("cannot load the snapshot at offset 1: expected"), "{error}");
}

#[test]
fn erased_event_is_applied_but_not_shown() {
    let mut node = start("");
    let erased = publish(&node, "secret", "4711");
    publish(&node, "other", "");
    let other = publish(&node, "other", "4712");
    node.command(&["topic", "erase", "secret", "--all", "--yes"]).expect_erased();
    assert!(replay_build(&node, Change::OtherOutput, other, ..).to_string().contains("4712"));

    let check = |source: ReplaySource<'_>| {
        assert_eq!(state_of(replay(source, ..).unwrap()), r#"{"other": 2, "secret": 1}"#);
        for change in [Change::OtherOutput, Change::MoreOutputs, Change::NoOutput] {
            let first_applied = &Cell::new(None);
            let create = || Build { script: Script::default(), change, offset: erased, first_applied };
            let difference =
                expect_difference(ServiceTest::replay("script", create, source, ..).unwrap_err());
            assert!(difference.is_erased && difference.offset == erased);
            assert!(!difference.to_string().contains("4711"), "{difference}");
            assert_eq!([difference.event, difference.computed, difference.stored], [None, None, None]);
        }
    };
    check((&node.client()).into());
    check((&node.back_up("backup")).into());
    node.stop();
    check((&node.path("node")).into());
}

#[test]
fn output_of_a_later_erased_event_is_not_shown() {
    let node = start("");
    let mut transaction = tercet::Transaction::new();
    transaction.send(Event::new("other", ""));
    transaction.send(Event::new("secret", ""));
    node.client().transactions().commit(&transaction).unwrap();
    node.read("seen", 1, 2);
    node.command(&["topic", "erase", "secret", "--all", "--yes"]).expect_erased();
    let difference = expect_difference(replay_build(&node, Change::MoreOutputs, 1, ..));
    assert!(difference.offset == 1 && !format!("{difference:?}").contains("secret"), "{difference}");
}

/// Release 0.6 has written the data at cluster version 9. It has one event `put` with the body `64`, and the dead letter.
#[test]
fn old_dead_letter_for_65_outputs_is_replayed() {
    let mut node = start("");
    node.stop();
    fs::remove_dir_all(node.path("node")).unwrap();
    unpack(Path::new("tests/basics/old_data/65-outputs-version-9.gz"), &node.path(""));
    let count = BATCH_EVENTS_MAX.to_string();
    let old = 1;
    let mut test = replay(&node.path("node"), ..).unwrap();
    assert_eq!(test.publish(Event::new("put", &count)).len(), BATCH_EVENTS_MAX + 1);

    node.restart::<Script>("");
    let mut letters = node.client().subscribe(StartAt::Earliest, "script.dead-letter").unwrap();
    let letter = letters.next(LIMIT).unwrap().unwrap();
    // With another text, a service would stop at the dead letters of releases 0.4 and 0.5.
    let text =
        "the outputs for the event at offset 1 exceed 64 events or 1 MiB; publish fewer or smaller events";
    assert!(letter.attributes().any(|attribute| attribute == ("tercet.error", text.as_bytes())));
    take_snapshot(&node);
    let new = publish(&node, "put", &count);
    node.read("rows", new, BATCH_EVENTS_MAX);
    for first in [old, new] {
        assert_eq!(state_of(replay(&node.client(), first..).unwrap()), r#"{"put": 2}"#);
    }
}

#[test]
fn trimmed_log_is_replayed_from_its_snapshots() {
    let mut node = start("log.retention_age = '1s'");
    let set = 1;
    node.client().publisher("p").unwrap().publish(Event::new("after", "3600000")).unwrap();
    let is_trimmed = |status: &serde_json::Value| status["first_offset"] == 0 && status["last_offset"] == 3;
    wait_for("a log without events", || Some(node.status()).filter(is_trimmed));
    node.restart::<Script>("");
    let new = publish(&node, "new", "");

    let cluster = node.client();
    let backup = node.back_up("backup");
    for source in [ReplaySource::from(&cluster), ReplaySource::from(&backup)] {
        let mut test = replay(source, ..).unwrap();
        assert_eq!(list_topics(&test.advance(HOUR)), ["due"]);
        assert_eq!(state_of(test), r#"{"after": 1, "due": 1, "new": 1}"#);
        for error in [replay(source, set..), replay(source, ..=set)].map(Result::unwrap_err) {
            assert_matches!(error, ReplayError::TooOld { earliest, .. } if earliest == new);
            assert!(error.to_string().contains(&format!("from offset {new} on")), "{error}");
        }
    }
}

#[test]
#[allow(clippy::reversed_empty_ranges)]
fn bad_ranges_and_sources_are_errors() {
    let node = start("");
    publish(&node, "a", "");
    let cluster = node.client();
    let backup = node.back_up("backup");
    assert_eq!(state_of(replay(&backup, 0..0).unwrap()), "{}");
    let other = ServiceTest::replay("book", Script::default, &cluster, ..);
    for (result, text) in [
        (replay(&cluster, ..=3), "the range is too new: this log ends at offset 2"),
        (replay(&backup, 4..), "the range is too new: this log ends at offset 2"),
        (replay(&backup, ..=u64::MAX), "the range is too new: this log ends at offset 2"),
        (replay(&backup, 2..1), "the range begins at offset 2, after its end"),
        (other, "the log has the service 'script', not 'book'"),
        (replay(&node.path("node"), ..), "is in use; stop the node, or replay from its cluster"),
        (replay(&node.path("nothing"), ..), "is neither a backup nor a data directory"),
    ] {
        let error = result.unwrap_err();
        assert!(error.to_string().ends_with(text), "{error}");
    }

    let files = fs::read_dir(backup.join("objects")).unwrap().map(|file| file.unwrap().path());
    let segment = files.max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(9).position(|bytes| bytes == b"a 1 1 p 1").unwrap();
    bytes[at] ^= 1;
    fs::write(segment, bytes).unwrap();
    assert!(replay(&backup, ..).unwrap_err().to_string().contains("is damaged"));
}
