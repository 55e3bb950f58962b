//! The programs of `docs/REQUEST_AND_REPLY.md`, in both languages.
//!
//! A driver runs the recipe's caller in a process that a test can kill. Its threads take lines `ID BODY` from stdin, and repeat each
//! request after a timeout. They append a line `ID RESULT` for each attempt to a file.

#[allow(dead_code)]
#[path = "../../tools/examples/request_reply.rs"]
mod recipe;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tercet::{Cluster, StartAt};

use crate::cluster::{Running, TestCluster, run, spawn_program, wait_for};
use crate::files::{code_block, root};
use crate::python::program;

const PAGE: &str = "docs/REQUEST_AND_REPLY.md";
const ROLE: &str = "TERCET_TEST_ROLE";
const TIMEOUT: &str = "Timeout";
const PATIENT_MS: u64 = 600_000;

#[derive(Clone, Copy)]
enum Language {
    Python,
    Rust,
}

/// The other tests also start this test as their program in Rust.
#[test]
fn page_shows_the_rust_program() {
    let cluster = || Cluster::new(&variable("TERCET_SERVERS")).expect("addresses");
    match std::env::var(ROLE).as_deref() {
        Ok("desk") => recipe::run_desk(cluster()).expect("it runs until it is killed"),
        Ok(_) => drive(&cluster()),
        Err(_) => {
            let trim = |text: &str| text.lines().map(str::trim).collect::<String>();
            let example = trim(include_str!("../../tools/examples/request_reply.rs"));
            assert!(example.contains(&trim(&code_block(PAGE, "call"))));
        }
    }
}

fn variable(name: &str) -> String {
    std::env::var(name).expect("the test has set it")
}

fn drive(cluster: &Cluster) {
    let timeout = Duration::from_millis(variable("TIMEOUT_MS").parse().expect("a number"));
    let caller = wait_for("a leader", || recipe::Caller::open(cluster.clone(), timeout).ok());
    let results = File::options().append(true).open(variable("RESULTS")).expect("a file");
    let read_line = || std::io::stdin().lines().next().map(|line| line.expect("a text"));
    let call = |line: String| {
        let (id, body) = line.split_once(' ').expect("two fields");
        let mut result = TIMEOUT.to_owned();
        while result == TIMEOUT {
            result = match caller.request(id, body.as_bytes()) {
                Ok(reply) => String::from_utf8(reply).expect("a text"),
                Err(recipe::CallError::Failed(reason)) => format!("Failed({reason})"),
                Err(error) => format!("{error:?}"),
            };
            (&results).write_all(format!("{id} {result}\n").as_bytes()).expect("a writable file");
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| std::iter::from_fn(read_line).for_each(call));
        }
    });
}

fn write_programs(nodes: &TestCluster) {
    for name in ["desk.py", "caller.py", "order.py"] {
        fs::write(nodes.path(name), code_block(PAGE, name)).expect("a writable directory");
    }
}

fn rust_program(role: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args(["--exact", "requests::page_shows_the_rust_program", "--nocapture"]).env(ROLE, role);
    command
}

fn start_desk(nodes: &TestCluster, language: Language) -> Running {
    let mut command = match language {
        Language::Python => program(&nodes.path("desk.py")),
        Language::Rust => rust_program("desk"),
    };
    spawn_program(command.env("TERCET_SERVERS", nodes.servers()))
}

struct Driver {
    process: Running,
    file: PathBuf,
    sent: usize,
}

impl Driver {
    fn start(nodes: &TestCluster, language: Language, timeout_ms: u64) -> Self {
        let file = tempfile::NamedTempFile::new_in(nodes.path("")).expect("a writable directory");
        let file = file.into_temp_path().keep().expect("a file");
        let mut command = match language {
            Language::Python => program(&root().join("tests/clients/request_driver.py")),
            Language::Rust => rust_program("caller"),
        };
        command.env("TERCET_SERVERS", nodes.servers()).env("PYTHONPATH", nodes.path(""));
        command.env("RESULTS", &file).env("TIMEOUT_MS", timeout_ms.to_string());
        Self { process: spawn_program(&mut command), file, sent: 0 }
    }

    fn send(&mut self, line: &str) {
        self.process.feed(format!("{line}\n").as_bytes());
        self.sent += 1;
    }

    fn lines(&self) -> Vec<String> {
        let text = fs::read_to_string(&self.file).expect("a file");
        text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect()
    }

    fn wait_timeout(&self, id: &str) {
        wait_for("a timeout", || self.lines().contains(&format!("{id} {TIMEOUT}")).then_some(()));
    }

    fn wait_results(&self, count: usize) -> Vec<String> {
        wait_for("the results", || {
            let mut lines = self.lines();
            lines.retain(|line| !line.ends_with(TIMEOUT));
            (lines.len() >= count).then_some(lines)
        })
    }

    fn wait_all(&self) -> Vec<String> {
        self.wait_results(self.sent)
    }

    #[track_caller]
    fn expect(&mut self, line: &str, part: &str) -> String {
        self.send(line);
        let result = self.wait_all().pop().expect("a result");
        assert!(result.contains(part), "{result}");
        result
    }
}

/// Checks that the log has one request and one answer for each id, and that the callers have returned exactly these answers.
fn assert_logged(nodes: &TestCluster, mut results: Vec<String>, count: usize) {
    let client = Cluster::new(&nodes.servers()).expect("addresses");
    let mut events = client.subscribe(StartAt::Earliest, "").expect("a node");
    events.end_before(client.last_offset().expect("a leader").expect("events") + 1);
    let mut open = BTreeMap::new();
    let mut logged = Vec::new();
    while let Some(event) = events.next(Duration::MAX).expect("a node") {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let attributes: BTreeMap<_, _> =
            event.attributes().map(|(name, value)| (name, text(value))).collect();
        let mut take_id = |name| open.remove(&attributes[name]).expect("one answer for each request");
        match event.topic {
            "replies" => logged.push(format!("{} {}", take_id("request"), text(event.body))),
            "desk.dead-letter" => {
                logged.push(format!("{} Failed({})", take_id("tercet.offset"), attributes["tercet.error"]))
            }
            _ => drop(open.insert(event.offset.to_string(), attributes["tercet.id"].clone())),
        }
    }
    assert!(open.is_empty(), "no answer: {open:?}");
    logged.sort();
    results.sort();
    results.dedup();
    assert_eq!(results.iter().zip(&logged).find(|(result, logged)| result != logged), None);
    assert_eq!([results.len(), logged.len()], [count; 2]);
}

fn check_recipe(language: Language) {
    let nodes = TestCluster::start(1);
    write_programs(&nodes);
    let mut hasty = Driver::start(&nodes, language, 300);
    // This caller doesn't repeat by itself, so it must not miss a reply.
    let mut patient = Driver::start(&nodes, language, PATIENT_MS);
    hasty.send("o17 20");
    hasty.wait_timeout("o17");
    let _desk = start_desk(&nodes, language);
    let reply = patient.expect("o17 20", "o17 accepted 20 at ");
    assert_eq!(hasty.wait_all(), [reply.as_str()]);

    let failure = patient.expect("bad ", "expected a quantity");
    patient.expect("bad ", &failure);
    (0..100).for_each(|number| patient.send(&format!("{0} {0}", number / 2)));
    assert_logged(&nodes, patient.wait_all(), 52);

    patient.expect("o17 21", "IdReused");
    patient.expect(" 21", "bad id");
    run(&["consumer", "retry", "desk", "--servers", &nodes.servers()]).expect_code(0);
    let letters =
        ["subscribe", "--servers", &nodes.servers(), "--topic", "desk.dead-letter", "--count", "2", "--json"];
    assert!(run(&letters).expect_code(0).text().contains("the caller was told"));
    patient.process.wait().expect_code(0);

    let mut order = program(&nodes.path("order.py"));
    let printed = spawn_program(order.args(["o17", "20"]).env("TERCET_SERVERS", nodes.servers())).wait();
    assert_eq!(format!("o17 {}", printed.expect_code(0).text().trim()), reply);
}

#[test]
fn python_caller_gets_each_answer() {
    check_recipe(Language::Python);
}

#[test]
fn rust_caller_gets_each_answer() {
    check_recipe(Language::Rust);
}

mod deep {
    use super::{
        Driver, Language, PATIENT_MS, TestCluster, assert_logged, start_desk, wait_for, write_programs,
    };

    const LANGUAGES: [Language; 2] = [Language::Python, Language::Rust];
    const ROUNDS: usize = 20;
    const PER_ROUND: usize = 500;

    /// In each round, one caller sends the requests, and the caller in the other language repeats all of them.
    #[test]
    fn kills_leave_one_reply_for_each_request() {
        let mut nodes = TestCluster::start(3);
        write_programs(&nodes);
        let mut desks = LANGUAGES.map(|language| start_desk(&nodes, language));
        let mut callers = LANGUAGES.map(|language| Driver::start(&nodes, language, 2000));
        let mut results = Vec::new();
        for round in 0..ROUNDS {
            let first = round % 2;
            let leader = nodes.leader();
            let to_line =
                |id: usize| if id.is_multiple_of(100) { format!("{id} bad") } else { format!("{id} {id}") };
            let lines: Vec<_> = (round * PER_ROUND..(round + 1) * PER_ROUND).map(to_line).collect();
            let before = callers[first].sent;
            lines.iter().for_each(|line| callers[first].send(line));
            callers[first].wait_results(before + PER_ROUND / 10);
            lines.iter().for_each(|line| callers[1 - first].send(line));
            // Dropping a process kills it.
            match round % 3 {
                0 => {
                    nodes.nodes[leader].kill();
                    nodes.nodes[leader].start();
                }
                1 => desks[first] = start_desk(&nodes, LANGUAGES[first]),
                _ => {
                    results.extend(callers[first].wait_results(0));
                    callers[first] = Driver::start(&nodes, LANGUAGES[first], 2000);
                    lines.iter().for_each(|line| callers[first].send(line));
                }
            }
            results.extend(callers.iter().flat_map(Driver::wait_all));
        }
        assert_logged(&nodes, results, ROUNDS * PER_ROUND);
    }

    #[test]
    fn outage_is_a_timeout() {
        let mut nodes = TestCluster::start(1);
        write_programs(&nodes);
        let _desk = start_desk(&nodes, Language::Rust);
        for (id, language) in ["a", "b"].into_iter().zip(LANGUAGES) {
            let mut caller = Driver::start(&nodes, language, 500);
            caller.expect("first 1", "accepted 1");
            nodes.nodes[0].kill();
            caller.send(&format!("{id} 2"));
            caller.wait_timeout(id);
            nodes.nodes[0].start();
            assert!(caller.wait_all()[1].contains("accepted 2"));
        }
        assert_eq!(nodes.read(0, "requests"), b"1\n2\n2\n");
    }

    #[test]
    fn deleted_request_is_an_error() {
        let nodes = TestCluster::start_with(1, |settings| {
            settings.log.retention_bytes = Some(8 << 20);
            settings.log.retention_slack_bytes = Some(0);
        });
        write_programs(&nodes);
        let _desk = start_desk(&nodes, Language::Rust);
        Driver::start(&nodes, Language::Rust, PATIENT_MS).expect("o17 20", "accepted");
        nodes.publish([&[b'x'; 1_000_000][..], b"\n"].concat().repeat(35));
        nodes.wait_deleted(2);
        for language in LANGUAGES {
            Driver::start(&nodes, language, PATIENT_MS).expect("o17 20", "is no longer kept");
        }
    }

    /// In another cluster, the same offset is another request.
    #[test]
    fn replaced_cluster_ends_waiting_calls() {
        let mut nodes = TestCluster::start(1);
        write_programs(&nodes);
        let mut callers = LANGUAGES.map(|language| Driver::start(&nodes, language, 2000));
        callers[0].send("a 1");
        callers[1].send("b 1");
        wait_for("both requests", || (nodes.read(0, "requests") == b"1\n1\n").then_some(()));
        nodes.format_again();
        for result in callers.iter().flat_map(Driver::wait_all) {
            assert!(result.contains("another cluster"), "{result}");
        }
    }
}
