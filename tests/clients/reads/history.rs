//! Makes a history on a real node, and reports each change to the model.
//!
//! The node keeps its log for a second. Each round publishes events, changes something, and waits until the log is empty. At the end,
//! the node restarts with a long retention. So reads find events in the archive and in the log, and nothing changes during a read.
//!
//! The seed decides the steps. The node decides offsets, times, and where its files end; the model takes these as facts.

use std::assert_matches;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use tercet::base::clock::NS_PER_S;
use tercet::client::ArchiveState;
use tercet::{Cluster, Due, Error, Publisher, StartAt, Subscriber, Transaction};

use super::choices::{
    Choices, DELAYED_TOPIC, FAILING_CONSUMERS, FILTER_PARTS, KEYS, PARTITIONS, PATTERNS, TABLE, TOPICS,
};
use super::model::{ALL, Event, Fate, Model, Reader, Start, selects};
use crate::cluster::{LIMIT, TestCluster, run, wait_for};
use crate::driver::Driver;

/// Each question costs a connection, and many histories wait at once.
const POLL_PAUSE: Duration = Duration::from_millis(200);
const PARTITION: &str = "kafka.partition";
/// A byte in the first block of an archive file.
const DAMAGED_BYTE: usize = 128;

/// A consumer that was opened during the history, and has read nothing.
pub struct StoppedConsumer {
    pub name: String,
    pub reader: Reader,
}

/// The clients that write the history. A restart of the node replaces them.
struct Writers {
    publisher: Publisher,
    /// It gets each event at once, also those that the node itself writes.
    witness: Subscriber,
}

impl Writers {
    fn open(client: &Cluster, next_offset: u64) -> Self {
        let witness =
            client.subscribe_to(StartAt::Offset(next_offset), &[ALL, "tercet.later.*"]).expect("a node");
        Self { publisher: client.anonymous_publisher().expect("a leader"), witness }
    }
}

pub struct History {
    writers: Writers,
    pub cluster: TestCluster,
    pub client: Cluster,
    pub model: Model,
    pub stopped: Vec<StoppedConsumer>,
    choices: Choices,
    /// For the report of a failure.
    steps: Vec<String>,
}

impl History {
    pub fn start(choices: Choices) -> Self {
        let cluster = TestCluster::start_with(1, |settings| {
            settings.log.retention_age_ns = Some(NS_PER_S);
            settings.log.recycles_segments = false;
            // A single node needs no heartbeats, and they would cost most of a history's CPU time.
            settings.election.heartbeat_interval_ns = NS_PER_S / 2;
        });
        let client = new_client(&cluster);
        let model = Model::new(FILTER_PARTS);
        let writers = Writers::open(&client, model.next_offset());
        Self { writers, cluster, client, model, stopped: Vec::new(), choices, steps: Vec::new() }
    }

    /// The driver opens the consumers.
    pub fn make(&mut self, has_merge: bool, driver: &mut Driver) {
        self.keep();
        self.keep();
        let rounds = self.choices.between(3..6);
        let merge_round = self.choices.between(0..rounds);
        for round in 0..rounds {
            if has_merge && round == merge_round {
                self.publish_until_merged();
            }
            self.fill_log(driver);
            self.wait_until_trimmed();
            for _ in 0..self.choices.between(0..3) {
                self.change_archive(driver);
            }
        }
        // The log is then trimmed in the middle of a history's last steps, or not at all.
        if self.choices.is_one_in(2) {
            self.fill_log(driver);
        }
        self.stop_retention();
        if !self.choices.is_one_in(4) {
            self.fill_log(driver);
        }
    }

    /// Steps that are possible while the log has events.
    fn fill_log(&mut self, driver: &mut Driver) {
        self.publish_some();
        for _ in 0..self.choices.between(1..4) {
            match self.choices.between(0..11) {
                0 => self.delay_event(),
                1 | 2 => self.reject_event(driver),
                3 | 4 => self.stop_consumer(driver, Start::Offset(self.model.next_offset())),
                5 | 6 => self.keep(),
                7 => self.stop_rule(),
                8 => self.restore(),
                _ => self.erase(),
            }
            self.publish_some();
        }
    }

    /// Steps that need an empty log, because the model must know the log's start.
    fn change_archive(&mut self, driver: &mut Driver) {
        match self.choices.between(0..10) {
            0..4 => self.lose_file(),
            4 => self.expire_rule(),
            5 => self.stop_rule(),
            6 => self.keep(),
            7 => self.erase(),
            _ => self.stop_consumer(driver, Start::Earliest),
        }
    }

    fn note(&mut self, step: &str) {
        self.steps.push(format!("before offset {}: {step}", self.model.next_offset()));
    }

    /// Runs a command that must succeed. Its arguments are separated by spaces.
    fn command(&mut self, command: &str) -> Value {
        self.note(command);
        let line =
            format!("{command} --json --timeout {}s --servers {}", LIMIT.as_secs(), self.cluster.servers());
        run(&Vec::from_iter(line.split(' '))).expect_erased().json()
    }

    #[track_caller]
    fn wait_for_state(&self, what: &str, is_reached: impl Fn(&ArchiveState) -> bool) -> ArchiveState {
        let started = Instant::now();
        loop {
            let state = self.client.archive_state().expect("a leader");
            if is_reached(&state) {
                return state;
            }
            assert!(started.elapsed() < LIMIT, "not within {LIMIT:?}: {what}; {state:?}");
            std::thread::sleep(POLL_PAUSE);
        }
    }

    /// Adds the witness's next event to the model.
    fn observe_event(&mut self) -> &Event {
        let event = self.writers.witness.next(LIMIT).expect("a new event").expect("an event in time");
        assert_eq!(event.offset, self.model.next_offset());
        let to_text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
        let original = event.attributes().find(|(name, _)| *name == "tercet.offset");
        let partition = event.attributes().find(|(name, _)| *name == PARTITION);
        self.model.events.push(Event {
            partition: partition.and_then(|(_, digits)| to_text(digits)?.parse().ok()).unwrap_or(0),
            offset: event.offset,
            topic: event.topic.to_owned(),
            key: event.attributes().find(|(name, _)| *name == "key").and_then(|(_, key)| to_text(key)),
            body: to_text(event.body),
            written_ns: event.written_unix_ns,
            fate: Fate::InLog,
            is_erased: false,
            original: original.and_then(|(_, digits)| to_text(digits)?.parse().ok()),
        });
        self.model.events.last().expect("the new event")
    }

    fn observe_all(&mut self) {
        let last_offset = self.client.last_offset().expect("a leader").unwrap_or(0);
        while self.model.next_offset() <= last_offset {
            self.observe_event();
        }
    }

    /// Gives each topic its partitions. The gateway then writes events of its own, so only Kafka's readers can follow.
    pub fn divide_topics(&self) {
        let mut created = self.client.table("kafka/topics").expect("a leader");
        for topic in FILTER_PARTS.iter().filter(|part| !part.contains('*')) {
            created.put(topic, format!(r#"{{"tercet.partitions":"{PARTITIONS}"}}"#)).expect("a leader");
        }
    }

    /// Publishes an event for each topic. They can share an entry, and so their time.
    pub fn publish(&mut self, topics: &[&str]) {
        for (offset, topic) in (self.model.next_offset()..).zip(topics) {
            let body = format!("event-{offset}");
            let partition = (offset % PARTITIONS).to_string();
            let attributes = [("key", self.choices.pick(KEYS).as_bytes()), (PARTITION, partition.as_bytes())];
            let event = tercet::Event::new(topic, &body).with_attributes(&attributes);
            self.writers.publisher.send(event).expect("a leader");
        }
        self.writers.publisher.flush().expect("a leader");
        for topic in topics {
            assert_eq!(self.observe_event().topic, *topic);
        }
    }

    fn publish_some(&mut self) {
        for _ in 0..self.choices.between(1..4) {
            let count = self.choices.between(1..4);
            let topics = Vec::from_iter((0..count).map(|_| self.choices.pick(TOPICS)));
            if self.choices.is_one_in(4) {
                self.commit(&topics);
            } else {
                self.publish(&topics);
            }
        }
    }

    /// Stores an event for each topic in one transaction, perhaps with a row. Its conflict and its duplicate must leave no event.
    fn commit(&mut self, topics: &[&str]) {
        let mut topics = topics.to_vec();
        if self.choices.is_one_in(2) {
            topics.insert(self.choices.between(0..topics.len() as u64 + 1) as usize, TABLE);
        }
        self.note(&format!("commit a transaction of {topics:?}"));
        let first_offset = self.model.next_offset();
        let last_put = self.model.events.iter().rfind(|event| event.topic == TABLE);
        let mut write = Transaction::new();
        write.id(format!("transaction-{first_offset}"));
        write.require(TABLE, "row", last_put.map(|event| event.offset));
        for (offset, topic) in (first_offset..).zip(&topics) {
            let body = format!("event-{offset}");
            let attributes = [("key", self.choices.pick(KEYS).as_bytes())];
            if *topic == TABLE {
                write.put(TABLE, "row", &body);
            } else {
                write.send(tercet::Event::new(topic, &body).with_attributes(&attributes));
            }
        }

        let transactions = self.client.transactions();
        let mut outdated = write.clone();
        outdated.require(TABLE, "absent", Some(1));
        let refused = transactions.commit(&outdated);
        assert_matches!(refused, Err(Error::Conflict { .. }));
        for is_duplicate in [false, true] {
            let committed = transactions.commit(&write).expect("a leader");
            assert_eq!((committed.offset, committed.is_duplicate), (first_offset, is_duplicate));
        }
        for topic in topics {
            assert_eq!(self.observe_event().topic, topic);
        }
    }

    /// Each segment becomes a file, and 16 files are merged.
    fn publish_until_merged(&mut self) {
        self.note("publish until files are merged");
        let mut files_max = 0;
        wait_for("a merge", || {
            let topic = self.choices.pick(TOPICS);
            self.publish(&[topic]);
            std::thread::sleep(2 * POLL_PAUSE);
            let files = self.client.archive_state().expect("a leader").members[0].report.files;
            files_max = files_max.max(files);
            (files + 8 < files_max).then_some(())
        });
    }

    fn delay_event(&mut self) {
        self.note("delay an event");
        let event = tercet::Event::new(DELAYED_TOPIC, "delayed");
        self.writers.publisher.publish_later(event, Due::after(Duration::from_millis(30))).expect("a leader");
        while self.observe_event().topic != DELAYED_TOPIC {}
        self.observe_all();
    }

    fn reject_event(&mut self, driver: &mut Driver) {
        let name = self.choices.pick(FAILING_CONSUMERS);
        let topic = self.choices.pick(TOPICS);
        self.note(&format!("the consumer {name} rejects an event"));
        driver.ok("consumer", [name, "latest", topic, "1"]);
        self.publish(&[topic]);
        driver.event("begin");
        driver.ok("reject", ["bad"]);
        driver.ok("flush_consumer", [""; 0]);
        driver.ok("close_reader", [""; 0]);
        assert_eq!(self.observe_event().topic, format!("{name}.dead-letter"));
        self.client.delete_consumer(name).expect("a consumer");
    }

    fn stop_consumer(&mut self, driver: &mut Driver, start: Start) {
        let name = format!("stopped-{}", self.stopped.len());
        let filter = self.choices.consumer_filter(&self.model);
        self.note(&format!("open and stop the consumer {name} of {filter:?} at {start:?}"));
        let start_text = if start == Start::Earliest { "earliest" } else { "latest" };
        driver.ok("reader", [&[&name, "", start_text, ""], &filter[..]].concat());
        driver.ok("flush_consumer", [""; 0]);
        driver.ok("close_reader", [""; 0]);
        let opened = self.model.start(&Reader::new(filter), start);
        self.stopped.push(StoppedConsumer { name, reader: opened.continue_at(opened.next) });
    }

    fn keep(&mut self) {
        let pattern = self.choices.pick(PATTERNS);
        self.keep_pattern(pattern);
    }

    fn keep_pattern(&mut self, pattern: &'static str) {
        let age = self.choices.pick(&["--forever", "--for 30d"]);
        let rule = self.command(&format!("topic keep {pattern} {age} --yes"));
        // The log may have been trimmed meanwhile. If the rule begins earlier, another one has kept the same events.
        self.model.trim(rule["first_offset"].as_u64().expect("an offset"));
        self.model.rules.insert(pattern);
    }

    fn pick_rule(&mut self) -> &'static str {
        self.choices.pick(&Vec::from_iter(self.model.rules.iter().copied()))
    }

    fn stop_rule(&mut self) {
        if self.model.rules.len() > 1 {
            let pattern = self.pick_rule();
            self.command(&format!("topic keep {pattern} --stop --yes"));
            self.model.stop(pattern);
        }
    }

    /// Shortens a rule until all archived events are too old for it.
    fn expire_rule(&mut self) {
        let pattern = self.pick_rule();
        let archived =
            Vec::from_iter(self.model.events.iter().filter(|it| it.is_stored()).map(|it| it.offset));
        self.command(&format!("topic keep {pattern} --for 1s --yes"));
        self.model.expire(pattern);
        let is_overruled = self.model.rules.iter().any(|other| *other != pattern && selects(other, pattern));
        let expired = self.model.events.iter().filter(|it| archived.contains(&it.offset) && !it.is_stored());
        self.wait_for_state("the deletion of old events", |ArchiveState { rules, .. }| {
            let own_start =
                rules.rules.iter().find(|it| it.pattern == pattern).map(|it| it.keeping.first_offset.0);
            let has_aged = is_overruled || own_start > archived.last().copied();
            has_aged && expired.clone().all(|it| rules.keeps_topic_from(&it.topic).0 > it.offset)
        });
        self.command(&format!("topic keep {pattern} --forever"));
    }

    /// A stored event of a kept topic. No trim can delete it meanwhile.
    fn pick_kept_event(&mut self) -> Option<Event> {
        let is_kept = |event: &Event| self.model.rules.iter().any(|rule| selects(rule, &event.topic));
        let is_timer_or_row = |event: &Event| event.topic.ends_with(DELAYED_TOPIC) || event.topic == TABLE;
        let kept =
            self.model.events.iter().filter(|it| it.is_stored() && is_kept(it) && !is_timer_or_row(it));
        let kept = Vec::from_iter(kept);
        (!kept.is_empty()).then(|| self.choices.pick(&kept).clone())
    }

    fn erase(&mut self) {
        let Some(Event { offset, topic, key, .. }) = self.pick_kept_event() else { return };
        match (self.choices.between(0..5), &key) {
            (0..=2, Some(text)) => {
                self.command(&format!("topic erase {topic} --key {text} --yes"));
                self.model.erase(|event| event.topic == topic && event.key == key);
            }
            (4, _) => {
                self.command(&format!("topic erase {topic} --all --yes"));
                self.model.erase(|event| event.topic == topic);
            }
            _ => {
                self.command(&format!("topic erase {topic} --offset {offset} --yes"));
                self.model.erase(|event| event.offset == offset);
            }
        }
    }

    fn wait_until_trimmed(&mut self) {
        let next_offset = self.model.next_offset();
        let state = self.wait_for_state("an empty log", |state| state.log_start.0 >= next_offset);
        assert_eq!(state.log_start.0, next_offset, "the model knows each event");
        self.model.trim(next_offset);
        self.note("the log is empty");
    }

    /// Until then, the files of a trimmed log can still serve readers and repairs.
    fn wait_until_segments_are_deleted(&self) -> ArchiveState {
        self.wait_for_state("the deletion of the trimmed segments", |state| {
            let report = &state.members[0].report;
            report.first_stored >= state.log_start && report.count_missing() == 0
        })
    }

    fn start_node(&mut self) {
        self.cluster.nodes[0].start();
        self.writers = Writers::open(&self.client, self.model.next_offset());
    }

    /// Loses some events in a restore. The jump is short, because the model has an item for each offset.
    fn restore(&mut self) {
        let first_lost = self.model.next_offset();
        let backup = self.cluster.path(&format!("backup-{first_lost}")).display().to_string();
        self.command(&format!("backup --output {backup}"));
        self.cluster.publish("lost\nlost\n");
        let next_offset = first_lost + self.choices.between(2..6);
        self.note(&format!("restore, and jump to {next_offset}"));
        let node = &mut self.cluster.nodes[0];
        node.kill();
        fs::remove_dir_all(&node.data_dir).expect("a data directory");
        let next_text = next_offset.to_string();
        run(&["restore", "--input", &backup, "--next-offset", &next_text, "--config", node.config()])
            .expect_code(0);
        // A running client refuses the conditions of transactions in another cluster.
        self.client = new_client(&self.cluster);
        self.start_node();
        self.model.jump_to(next_offset);

        // The restore has added the rule for all topics.
        let had_rule = self.model.rules.contains(ALL);
        self.keep_pattern(ALL);
        if !had_rule && !self.choices.is_one_in(4) {
            self.command(&format!("topic keep {ALL} --stop --yes"));
            self.model.stop(ALL);
        }
    }

    /// Damages or deletes the file with an event, and accepts that loss.
    fn lose_file(&mut self) {
        let Some(Event { offset, .. }) = self.pick_kept_event() else { return };
        let is_deleted = self.choices.is_one_in(2);
        self.wait_until_segments_are_deleted();
        self.cluster.nodes[0].kill();
        let damaged = damage_files(&self.cluster.nodes[0].data_dir, offset, is_deleted);
        self.note(&format!("lose the files of {damaged:?}"));
        self.start_node();
        self.wait_for_state("a gap", |state| {
            state.members[0].report.gaps.iter().any(|gap| (gap.first.0..gap.next.0).contains(&offset))
        });
        let list = self.command("topic keep --accept-loss");
        for span in list["lost"].as_array().expect("a list") {
            let number = |name: &str| span[name].as_u64().expect("an offset");
            let span = number("first_offset")..number("last_offset") + 1;
            let is_proven =
                |offset: u64| self.model.is_lost(offset) || damaged.iter().any(|it| it.contains(&offset));
            assert!(span.clone().all(is_proven), "intact events are given up: {span:?}");
            self.model.give_up(span);
        }
        assert!(self.model.is_lost(offset), "offset {offset} is not given up: {list}");
    }

    fn stop_retention(&mut self) {
        let node = &mut self.cluster.nodes[0];
        node.kill();
        // Without any retention, erasures would be refused.
        node.configure(|settings| settings.log.retention_age_ns = Some(86_400 * NS_PER_S));
        self.start_node();
        let log_start = self.wait_until_segments_are_deleted().log_start.0;
        self.model.trim(log_start);
        self.note(&format!("stop retention; the log starts at {log_start}"));
    }
}

fn new_client(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).expect("an address").with_timeout(LIMIT)
}

/// Returns the offsets of each file that it has damaged. During a rewrite, two files have the same event.
fn damage_files(data_dir: &Path, offset: u64, is_deleted: bool) -> Vec<Range<u64>> {
    let mut damaged = Vec::new();
    for file in fs::read_dir(data_dir.join("group-0/archive")).expect("an archive") {
        let file = file.expect("a file");
        let name = file.file_name().to_string_lossy().into_owned();
        let mut numbers = name.split('-').map_while(|digits| u64::from_str_radix(digits, 16).ok());
        let span = numbers.next().zip(numbers.next()).map(|(first, next)| first..next);
        let Some(span) = span.filter(|span| span.contains(&offset)) else { continue };
        if is_deleted {
            fs::remove_file(file.path()).expect("a writable directory");
        } else {
            let mut bytes = fs::read(file.path()).expect("a file");
            bytes[DAMAGED_BYTE] ^= 1;
            fs::write(file.path(), bytes).expect("a writable file");
        }
        damaged.push(span);
    }
    damaged
}

/// Times and the ends of files differ from run to run, so a failure needs the facts of its own run.
impl Drop for History {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let describe = |Event { offset, topic, written_ns, fate, is_erased, .. }: &Event| {
            format!("{offset:4} {written_ns} {topic} {fate:?}{}", if *is_erased { ", erased" } else { "" })
        };
        let events = Vec::from_iter(self.model.events.iter().map(describe));
        eprintln!("the history:\n{}\nits events:\n{}", self.steps.join("\n"), events.join("\n"));
    }
}
