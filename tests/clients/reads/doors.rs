//! The ways to read: libraries, the command, HTTP and Kafka. Each door only translates a read, and reports what it has got.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::NamedTempFile;

use super::model::{End, Start, Target};
use crate::cluster::{LIMIT, TestCluster, run, spawn_program, tercet, unused_address, wait_for};
use crate::driver::{self, Answer, Driver};

/// The number of `ErrorKind::NotFound`.
const NOT_FOUND: u8 = 7;
const GIVEN_UP: &str = "given up";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Door {
    Rust,
    C,
    Cpp,
    Python,
    Command,
    Http,
    Kafka,
}

impl Door {
    pub const ALL: [Self; 7] =
        [Self::Rust, Self::C, Self::Cpp, Self::Python, Self::Command, Self::Http, Self::Kafka];
    pub const OF_CONSUMERS: [Self; 5] = [Self::Rust, Self::C, Self::Cpp, Self::Python, Self::Command];
    pub const OF_RESETS: [Self; 2] = [Self::Python, Self::Command];

    /// The smallest step of its times.
    pub const fn time_unit_ns(self) -> u64 {
        match self {
            Self::Python => 1000,
            Self::Kafka => 1_000_000,
            _ => 1,
        }
    }
}

#[derive(Debug)]
pub struct Read<'a> {
    pub door: Door,
    pub consumer: Option<&'a str>,
    pub filter: &'a [&'static str],
    pub key: Option<&'static str>,
    /// Only for Kafka.
    pub partition: u64,
    pub start: Start,
    /// A consumer of a library has no end. So this is the offset after one of its events, and the test stops there.
    pub end: End,
}

pub struct Received {
    pub offset: u64,
    /// `None`: it is not UTF-8.
    pub body: Option<String>,
}

impl Received {
    fn from_json(line: &Value) -> Self {
        let offset = line["offset"].as_u64().expect("an offset");
        Self { offset, body: line["body"].as_str().map(str::to_owned) }
    }
}

#[derive(Default, Debug)]
pub struct Warnings {
    /// The number of those about events that were given up.
    pub given_up: usize,
    pub others: usize,
    /// For the report of a failure.
    pub text: String,
}

impl Warnings {
    fn from_log(text: &str) -> Self {
        let warnings = text.lines().filter(|line| line.contains("warning"));
        // These are for users who want all rows of a table.
        let warnings = warnings.filter(|line| !line.contains("whose events retention has deleted"));
        let given_up = warnings.clone().filter(|line| line.contains(GIVEN_UP)).count();
        Self { given_up, others: warnings.count() - given_up, text: text.to_owned() }
    }
}

#[derive(Debug)]
pub enum Failure {
    /// The door reports that events are missing.
    Missing(String),
    /// The model never predicts this.
    Other(String),
}

impl Failure {
    pub fn text(&self) -> &str {
        let (Self::Missing(text) | Self::Other(text)) = self;
        text.trim_end()
    }
}

#[derive(Default)]
pub struct Outcome {
    pub events: Vec<Received>,
    pub failure: Option<Failure>,
    pub warnings: Warnings,
}

/// A driver, and what it writes to stderr.
struct Library {
    driver: Driver,
    log: NamedTempFile,
}

impl Library {
    fn start(start: driver::Start) -> Self {
        let log = NamedTempFile::new().expect("a temporary file");
        Self { driver: Driver::spawn(start().stderr(log.reopen().expect("a file"))), log }
    }

    /// The warnings since the last call.
    fn take_warnings(&mut self) -> Warnings {
        Warnings::from_log(&io::read_to_string(&mut self.log).expect("a text"))
    }

    fn read(&mut self, read: &Read<'_>) -> Outcome {
        self.take_warnings();
        let start = start_field(read.start);
        let end = match read.end {
            _ if read.consumer.is_some() => String::new(),
            End::OfLog => "end".to_owned(),
            End::Offset(offset) => offset.to_string(),
            End::Time(time_ns) => format!("@{time_ns}"),
        };
        let fields =
            [&[read.consumer.unwrap_or_default(), read.key.unwrap_or_default(), &start, &end], read.filter]
                .concat();
        let opened = to_result(self.driver.call("reader", fields));
        let mut outcome = Outcome::default();
        let result = opened.and_then(|_| self.take_events(read, &mut outcome.events));
        self.driver.ok("close_reader", [""; 0]);
        outcome.failure = result.err();
        outcome.warnings = self.take_warnings();
        outcome
    }

    fn take_events(&mut self, read: &Read<'_>, events: &mut Vec<Received>) -> Result<(), Failure> {
        let is_consumer = read.consumer.is_some();
        let result = loop {
            let started = Instant::now();
            let event = match self
                .driver
                .call(if is_consumer { "begin" } else { "next" }, [LIMIT.as_millis().to_string()])
            {
                Answer::Event(event) => event,
                Answer::None if !is_consumer && started.elapsed() < LIMIT => break Ok(()),
                answer => break to_result(answer).map(drop),
            };
            events.push(Received { offset: event.offset, body: String::from_utf8(event.body).ok() });
            if is_consumer {
                to_result(self.driver.call("commit", [""; 0]))?;
                if matches!(read.end, End::Offset(end) if event.offset + 1 >= end) {
                    break Ok(());
                }
            }
        };
        if !is_consumer {
            return result;
        }
        let flushed = to_result(self.driver.call("flush_consumer", [""; 0]));
        result.and(flushed.map(drop))
    }
}

fn to_result(answer: Answer) -> Result<Vec<String>, Failure> {
    match answer {
        Answer::Ok(fields) => Ok(fields),
        Answer::Error(NOT_FOUND, text) => Err(Failure::Missing(text)),
        Answer::None => Err(Failure::Other(format!("the read has not ended within {LIMIT:?}"))),
        answer => Err(Failure::Other(format!("{answer:?}"))),
    }
}

/// The start as a driver takes it.
fn start_field(start: Start) -> String {
    match start {
        Start::Earliest => "earliest".to_owned(),
        Start::Offset(offset) => offset.to_string(),
        Start::Time(time_ns) => format!("@{time_ns}"),
    }
}

/// The start as the command and HTTP take it.
fn start_text(start: Start) -> String {
    match start {
        Start::Time(time_ns) => time_text(time_ns),
        start => start_field(start),
    }
}

fn time_text(time_ns: u64) -> String {
    format!("@{}.{:09}", time_ns / 1_000_000_000, time_ns % 1_000_000_000)
}

pub fn start_c() -> Command {
    static DRIVER: LazyLock<PathBuf> = LazyLock::new(|| crate::cpp::compile("cc", "-std=c11", "driver.c"));
    Command::new(&*DRIVER)
}

/// The drivers. They serve one history after the other, because their starts would cost more than the reads.
pub struct Libraries {
    rust: Library,
    c: Library,
    cpp: Library,
    python: Library,
}

impl Libraries {
    pub fn start() -> Self {
        Self {
            rust: Library::start(crate::start_rust),
            c: Library::start(start_c),
            cpp: Library::start(crate::cpp::start),
            python: Library::start(crate::python::start),
        }
    }

    pub fn connect(&mut self, cluster: &TestCluster) {
        for library in [&mut self.rust, &mut self.c, &mut self.cpp, &mut self.python] {
            library.driver.ok("cluster", [&cluster.servers(), &LIMIT.as_millis().to_string(), ""]);
        }
    }

    pub const fn rust_driver(&mut self) -> &mut Driver {
        &mut self.rust.driver
    }
}

/// `tercet web` or `tercet kafka`.
pub struct Gateway {
    pub address: String,
    log: PathBuf,
    child: Child,
}

impl Gateway {
    pub fn start(command: &str, cluster: &TestCluster) -> Self {
        let address = unused_address();
        let log = cluster.path(&format!("{command}.log"));
        let mut program = tercet();
        program.args([command, "--servers", &cluster.servers(), "--listen", &address]);
        program.arg(if command == "web" { "--allow-publish" } else { "--strict-topics=false" });
        let child = program.stderr(File::create(&log).expect("a file")).spawn().expect("the binary starts");
        let gateway = Self { address, log, child };
        wait_for("a gateway", || read_log(&gateway.log).contains(" is ready: ").then_some(()));
        gateway
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn read_log(file: &Path) -> String {
    fs::read_to_string(file).expect("a log")
}

/// All doors of one cluster.
pub struct Doors<'a> {
    libraries: &'a mut Libraries,
    servers: String,
    web: Gateway,
    kafka: Gateway,
}

impl<'a> Doors<'a> {
    pub fn open(libraries: &'a mut Libraries, cluster: &TestCluster) -> Self {
        let web = Gateway::start("web", cluster);
        let kafka = Gateway::start("kafka", cluster);
        Self { libraries, servers: cluster.servers(), web, kafka }
    }

    pub fn read(&mut self, read: &Read<'_>) -> Outcome {
        match read.door {
            Door::Rust => self.libraries.rust.read(read),
            Door::C => self.libraries.c.read(read),
            Door::Cpp => self.libraries.cpp.read(read),
            Door::Python => self.libraries.python.read(read),
            Door::Command => self.read_with_command(read),
            Door::Http => self.read_with_http(read),
            Door::Kafka => self.read_with_kafka(read),
        }
    }

    /// The outcome has no events.
    pub fn reset(&mut self, door: Door, consumer: &str, to: Target) -> Outcome {
        let to = match to {
            Target::Start(start) if door == Door::Command => start_text(start),
            Target::Start(start) => start_field(start),
            Target::Rewind => "earliest --force".to_owned(),
            Target::Next => "next".to_owned(),
        };
        if door == Door::Command {
            return self.run(&format!("consumer reset {consumer} --timeout {}s --to {to}", LIMIT.as_secs()));
        }
        let python = &mut self.libraries.python;
        let failure = to_result(python.driver.call("reset", [consumer, &to])).err();
        Outcome { events: Vec::new(), failure, warnings: python.take_warnings() }
    }

    /// The arguments are separated by spaces.
    fn run(&self, command: &str) -> Outcome {
        let line = format!("{command} --json --servers {}", self.servers);
        let output = run(&Vec::from_iter(line.split(' ')));
        let events = output
            .json_lines()
            .iter()
            .filter(|line| line["topic"].is_string())
            .map(Received::from_json)
            .collect();
        let warnings = Warnings::from_log(&output.stderr);
        let failure = match output.code {
            Some(0) => None,
            Some(1) => Some(Failure::Missing(output.stderr)),
            code => Some(Failure::Other(format!("exit code {code:?}: {}", output.stderr))),
        };
        Outcome { events, failure, warnings }
    }

    fn read_with_command(&self, read: &Read<'_>) -> Outcome {
        let mut words = vec![format!("subscribe --from {}", start_text(read.start))];
        words.extend(read.consumer.map(|name| format!("--consumer {name}")));
        words.extend(read.key.map(|key| format!("--key {key}")));
        words.extend(read.filter.iter().map(|part| format!("--topic {part}")));
        words.push(match read.end {
            End::OfLog => "--until-end".to_owned(),
            End::Offset(offset) => format!("--until-offset {offset}"),
            End::Time(time_ns) => format!("--until-time {}", time_text(time_ns)),
        });
        self.run(&words.join(" "))
    }

    fn read_with_http(&self, read: &Read<'_>) -> Outcome {
        let mut query = vec![format!("from={}", start_text(read.start))];
        query.extend(read.key.map(|key| format!("key={key}")));
        query.extend(read.filter.iter().map(|part| format!("topic={part}")));
        query.extend(match read.end {
            End::OfLog => None,
            End::Offset(offset) => Some(format!("until_offset={offset}")),
            End::Time(time_ns) => Some(format!("until_time={}", time_text(time_ns))),
        });
        let config = ureq::Agent::config_builder().proxy(None).timeout_global(Some(LIMIT));
        let agent = config.http_status_as_error(false).build().new_agent();
        let url = format!("http://{}/v1/events?{}", self.web.address, query.join("&"));
        let response = agent.get(url).call().expect("an answer");

        let headers = response.headers();
        let texts = headers.get_all("Tercet-Warning").iter().map(|text| text.to_str().expect("ASCII"));
        let text = Vec::from_iter(texts).join("\n");
        let given_up = text.matches(GIVEN_UP).count();
        let warnings = Warnings { given_up, others: text.lines().count() - given_up, text };
        let mut outcome = Outcome { warnings, ..Outcome::default() };
        let mut lines = BufReader::new(response.into_body().into_reader()).lines();
        outcome.failure = lines.find_map(|line| {
            match line.map(|line| serde_json::from_str::<Value>(&line).expect("JSON")) {
                Ok(line) if line["kind"] == "NotFound" => Some(Failure::Missing(line.to_string())),
                Ok(line) if line["error"].is_string() => Some(Failure::Other(line.to_string())),
                Ok(line) => {
                    outcome.events.push(Received::from_json(&line));
                    None
                }
                Err(error) => Some(Failure::Other(error.to_string())),
            }
        });
        outcome
    }

    /// kcat reads one topic up to its high watermark.
    fn read_with_kafka(&self, read: &Read<'_>) -> Outcome {
        crate::needs::require(&["kcat"]);
        let start = match read.start {
            Start::Earliest => "beginning".to_owned(),
            Start::Offset(offset) => offset.to_string(),
            Start::Time(time_ns) => format!("s@{}", time_ns / 1_000_000),
        };
        let mut kcat = Command::new("kcat");
        kcat.args([
            "-F",
            "/dev/null",
            "-b",
            &self.kafka.address,
            "-C",
            "-e",
            "-t",
            read.filter[0],
            "-p",
            &read.partition.to_string(),
        ]);
        kcat.args(["-o", &start, "-f", "%o %s\n", "-m", &LIMIT.as_secs().to_string()]);
        kcat.args(["-X", "auto.offset.reset=error", "-X", "fetch.wait.max.ms=20"]);
        let output = spawn_program(&mut kcat).wait();
        let parse = |line: &str| {
            let (offset, body) = line.split_once(' ').expect("two fields");
            Received { offset: offset.parse().expect("an offset"), body: Some(body.to_owned()) }
        };
        let events = output.text().lines().map(parse).collect();
        let failure = match output.code {
            Some(0) => None,
            _ if output.stderr.contains("Offset out of range") => Some(Failure::Missing(output.stderr)),
            _ => Some(Failure::Other(output.stderr)),
        };
        Outcome { events, failure, warnings: Warnings::default() }
    }

    /// The gateway doesn't repeat a warning for each client, and another thread writes its log. So this waits for an expected one.
    pub fn find_kafka_warnings(&self, is_expected: bool) -> Warnings {
        let started = Instant::now();
        loop {
            let text = read_log(&self.kafka.log);
            let has_warned = text.contains(GIVEN_UP);
            if has_warned || !is_expected || started.elapsed() > LIMIT {
                return Warnings { given_up: has_warned.into(), others: 0, text };
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}
