//! Services in embedded nodes, with the public API.

#![allow(clippy::unwrap_used)]

mod agreement;
mod followers;
mod leader;
mod outside;
mod results;
mod threads;

use std::error::Error as StdError;
use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde_json::Value;
use tercet::{Cluster, Error, Event, Node, Outputs, Service, Settings, StartAt, StoredEvent, WriteState};

use crate::cluster::{
    CommandOutput, DISK_STALL_LIMIT_S, LIMIT, MISSED_HEARTBEATS, run, spawn, unused_address, wait_for,
};

/// The saves of all programs with unstable bytes.
static SAVES: AtomicU64 = AtomicU64::new(0);

/// How the program of one node behaves, and what it has done.
#[derive(Default)]
struct Program {
    panics: AtomicBool,
    hangs: AtomicBool,
    /// It runs in its own process, which the event `crash` ends.
    is_outside: bool,
    /// It puts each sum into the table `sums`.
    has_rows: bool,
    save_defect: OnceLock<SaveDefect>,
    /// It is added to each output.
    error: AtomicU64,
    /// It expects the outputs of an earlier service.
    ignores_others: bool,
    applied: AtomicU64,
    /// The queries `hang` wait while this is false.
    answers: AtomicBool,
    begun_queries: AtomicU64,
    saves: AtomicU64,
    /// It has no outputs, which would show a wrong state.
    is_quiet: bool,
    /// It ignores events with this body.
    ignored: Option<&'static str>,
    has_hash: bool,
    /// Each snapshot has other bytes.
    has_unstable_bytes: bool,
    /// Its snapshots begin with `+`, which each program can load.
    has_new_format: bool,
    /// It sends each output this many times more.
    copies: u64,
    version: Option<&'static str>,
}

#[derive(Clone, Copy)]
enum SaveDefect {
    Panics,
    ClosureFails,
    ClosureHangs,
    Hangs,
    /// No program can load the state.
    OtherFormat,
}

/// Adds the numbers in the topic `in`, and sends each sum to `out`.
struct Sum {
    sum: u64,
    program: Arc<Program>,
}

impl Service for Sum {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn StdError>> {
        if self.program.ignores_others && event.topic != "in" {
            return Ok(());
        }
        assert_eq!(event.topic, "in", "a service doesn't get its own outputs");
        assert!(!self.program.panics.load(Ordering::Relaxed), "index out of bounds");
        while self.program.hangs.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(10));
        }
        match event.body {
            b"crash" if self.program.is_outside => std::process::exit(9),
            b"slow" => std::thread::sleep(Duration::from_millis(300)),
            _ => {}
        }
        self.program.applied.fetch_add(1, Ordering::Relaxed);
        if self.program.ignored.is_some_and(|ignored| ignored.as_bytes() == event.body) {
            return Ok(());
        }
        self.sum += str::from_utf8(event.body)?.parse::<u64>()?;
        let shown = self.sum + self.program.error.load(Ordering::Relaxed);
        outputs.reply(shown.to_string())?;
        if self.program.has_rows {
            outputs.put("sums", "all", shown.to_string())?;
        }
        if self.program.is_quiet {
            return Ok(());
        }
        for _ in 0..self.program.copies {
            outputs.send(Event::new("out", &shown.to_string()))?;
        }
        Ok(outputs.send(Event::new("out", &shown.to_string()))?)
    }

    fn query(&self, request: &[u8]) -> Vec<u8> {
        match request {
            b"panic" => panic!("no such account"),
            b"hang" => {
                self.program.begun_queries.fetch_add(1, Ordering::Relaxed);
                while !self.program.answers.load(Ordering::Relaxed) {
                    std::thread::sleep(Duration::from_millis(10));
                }
                vec![0xff]
            }
            b"pid" => std::process::id().to_string().into_bytes(),
            b"large" => vec![0; 2 << 20],
            _ => self.sum.to_string().into_bytes(),
        }
    }

    fn hash(&self) -> Option<u64> {
        self.program.has_hash.then_some(self.sum)
    }

    /// The state has several parts.
    fn save(&self) -> WriteState {
        let sum = self.sum;
        self.program.saves.fetch_add(1, Ordering::Relaxed);
        let more_zeros =
            if self.program.has_unstable_bytes { SAVES.fetch_add(1, Ordering::Relaxed) } else { 0 };
        let sign = if self.program.has_new_format { "+" } else { "" };
        match self.program.save_defect.get() {
            None => {
                Box::new(move |out| write!(out, "{sign}{}{sum}", "0".repeat((3 << 20) + more_zeros as usize)))
            }
            Some(SaveDefect::Panics) => panic!("no copy"),
            Some(SaveDefect::ClosureFails) => Box::new(|_| Err(io::Error::other("no encoder"))),
            Some(SaveDefect::OtherFormat) => Box::new(move |out| write!(out, "sum={sum}")),
            Some(SaveDefect::Hangs) => loop {
                std::thread::park();
            },
            Some(SaveDefect::ClosureHangs) => Box::new(|_| {
                loop {
                    std::thread::park();
                }
            }),
        }
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn StdError>> {
        self.sum = io::read_to_string(state)?.parse()?;
        Ok(())
    }
}

struct Nodes {
    running: Vec<Option<Node>>,
    programs: Vec<Arc<Program>>,
    servers: Vec<String>,
    dir: tempfile::TempDir,
}

impl Nodes {
    /// `settings` are more lines for each file. No node is started.
    fn new(count: usize, settings: &str) -> Self {
        let servers: Vec<String> = (0..count).map(|_| unused_address()).collect();
        let list = |(id, client)| {
            format!("[[nodes]]\nid = {id}\nclient = '{client}'\npeer = '{}'\n", unused_address())
        };
        let listed: String = (1..).zip(&servers).map(list).collect();
        let (running, programs) = (0..count).map(|_| (None, Arc::default())).unzip();
        let nodes = Self { running, programs, servers, dir: tempfile::tempdir().unwrap() };
        for at in 0..count {
            let own =
                format!("cluster = 'sums'\nnode_id = {}\ndata_dir = {:?}\n", at + 1, nodes.data_dir(at));
            let common = format!(
                "threads.mode = 'shared'\nlog.segment_bytes = '8MiB'\n\
                 election.missed_heartbeats = {MISSED_HEARTBEATS}\nelection.disk_stall_limit = '{DISK_STALL_LIMIT_S}s'\n"
            );
            fs::write(nodes.config(at), format!("{own}{common}{settings}\n{listed}")).unwrap();
        }
        nodes
    }

    fn start(count: usize, settings: &str) -> Self {
        let mut nodes = Self::new(count, settings);
        (0..count).for_each(|at| nodes.start_as(at, Some("sum")));
        nodes.wait_for_comparison();
        nodes
    }

    /// Waits until all services run, and have compared their states after their start.
    fn wait_for_comparison(&self) {
        wait_for("a comparison", || {
            let checked = self.command(&["status", "--check-service"]);
            let is_compared = |at| self.status(at)["service"]["agreement"] != "unknown";
            (checked.code == Some(0) && (0..self.servers.len()).all(is_compared)).then_some(())
        });
    }

    fn config(&self, at: usize) -> String {
        self.dir.path().join(format!("{at}.toml")).to_str().unwrap().to_owned()
    }

    fn data_dir(&self, at: usize) -> PathBuf {
        self.dir.path().join(at.to_string())
    }

    /// Starts or restarts a node, with a correct program. `name` is that of its service.
    fn start_as(&mut self, at: usize, name: Option<&str>) {
        self.start_program(at, name, Program::default());
    }

    fn start_program(&mut self, at: usize, name: Option<&str>, program: Program) {
        self.stop(at);
        self.programs[at] = Arc::new(program);
        let start = || {
            let program = Arc::clone(&self.programs[at]);
            let mut builder = Node::builder(Settings::from_file(self.config(at)).unwrap()).format_if_new();
            if let Some(name) = name {
                builder = builder.service(name, move || Sum { sum: 0, program: Arc::clone(&program) });
            }
            if let Some(version) = self.programs[at].version {
                builder = builder.service_version(version);
            }
            match builder.start() {
                // A child process of another test can have a copy of the old listener until its `exec`.
                Err(error) if error.to_string().contains("port in use") => None,
                started => Some(started.unwrap()),
            }
        };
        self.running[at] = Some(wait_for("a free port", start));
    }

    fn stop(&mut self, at: usize) {
        self.running[at].take().into_iter().for_each(|node| node.stop().unwrap());
    }

    fn client(&self) -> Cluster {
        Cluster::new(&self.servers.join(",")).unwrap().with_timeout(LIMIT)
    }

    fn status(&self, at: usize) -> Value {
        let status = run(&["status", "--json", "--servers", &self.servers[at]]).json();
        status["nodes"]
            .as_array()
            .unwrap()
            .iter()
            .find(|row| row["node_id"] == at + 1)
            .cloned()
            .unwrap_or_default()
    }

    /// Returns the service's problem.
    fn wait_for_service(&self, at: usize, condition: &str) -> String {
        let service = wait_for(condition, || {
            Some(self.status(at)["service"].clone()).filter(|service| service["condition"] == condition)
        });
        service["problem"].as_str().unwrap_or_default().to_owned()
    }

    fn count(&self, counter: fn(&Program) -> &AtomicU64) -> u64 {
        self.programs.iter().map(|program| counter(program).load(Ordering::Relaxed)).sum()
    }

    fn command(&self, words: &[&str]) -> CommandOutput {
        run(&[words, &["--servers", &self.servers.join(",")]].concat())
    }

    fn wait_for_note(&self, note: &str) {
        wait_for(note, || self.command(&["status"]).text().contains(note).then_some(()));
    }

    fn leader(&self) -> usize {
        wait_for("a leader", || (0..self.servers.len()).find(|at| self.status(*at)["role"] == "leader"))
    }

    /// Returns the offset of the last event.
    fn publish(&self, bodies: &[&str]) -> Option<u64> {
        let mut publisher = self.client().anonymous_publisher().unwrap();
        bodies.iter().map(|body| publisher.publish(Event::new("in", body)).unwrap().offset).max()?
    }

    fn ask(&self, at: usize, request: &str, offset: Option<u64>) -> Result<String, Error> {
        let mut service = Cluster::new(&self.servers[at])?.with_timeout(LIMIT).service("sum")?;
        service.query(request, offset).map(|answer| String::from_utf8(answer).unwrap())
    }

    /// The first `count` outputs from this offset on.
    fn read_outputs(&self, from: u64, count: usize) -> Vec<String> {
        let mut subscriber = self.client().subscribe(StartAt::Offset(from), "").unwrap();
        let mut outputs = Vec::new();
        while outputs.len() < count {
            let event = subscriber.next(LIMIT).unwrap().expect("an event");
            if event.producer == "sum" {
                let body = str::from_utf8(event.body).unwrap();
                outputs.push(format!("{} {} {body}", event.sequence, event.topic));
            }
        }
        outputs
    }
}

#[test]
fn outputs_are_written_once_despite_restarts() {
    let mut nodes = Nodes::start(3, "");
    nodes.publish(&["1", "2"]);
    nodes.start_as(nodes.leader(), Some("sum"));
    nodes.publish(&["x", "4"]);
    (0..3).for_each(|at| nodes.stop(at));
    (0..3).for_each(|at| nodes.start_as(at, Some("sum")));
    let offset = nodes.publish(&["8"]);
    let expected = ["1 out 1", "2 out 3", "3 sum.dead-letter x", "4 out 7", "5 out 15"];
    assert_eq!(nodes.read_outputs(1, 5), expected);
    for at in 0..3 {
        assert_eq!([offset, None].map(|offset| nodes.ask(at, "", offset).unwrap()), ["15", "15"]);
    }
    assert_eq!(nodes.client().last_offset().unwrap(), Some(10));
}

#[test]
fn corrected_program_continues_after_a_panic() {
    let mut nodes = Nodes::start(1, "");
    nodes.publish(&["1"]);
    nodes.read_outputs(1, 1);
    nodes.programs[0].panics.store(true, Ordering::Relaxed);
    nodes.publish(&["2"]);
    let text = "the service stopped at offset 3 on node 1: index out of bounds; correct the program and restart it, or use `tercet service skip`";
    assert_eq!(nodes.wait_for_service(0, "stopped"), text);
    assert_eq!(nodes.ask(0, "", None).unwrap_err().to_string(), text);
    nodes.publish(&["4"]);
    nodes.start_as(0, Some("sum"));
    assert!(nodes.running[0].as_ref().unwrap().wait_until_ready(LIMIT));
    assert_eq!(nodes.programs[0].applied.load(Ordering::Relaxed), 3, "it was ready too early");
    assert_eq!(nodes.read_outputs(1, 3), ["1 out 1", "2 out 3", "3 out 7"]);
}

#[test]
fn leader_whose_service_hangs_is_replaced() {
    let mut nodes = Nodes::start(3, "");
    let hanging = nodes.leader();
    nodes.programs[hanging].hangs.store(true, Ordering::Relaxed);
    let offset = nodes.publish(&["1", "2"]);
    assert_eq!(nodes.read_outputs(1, 2), ["1 out 1", "2 out 3"]);
    assert_eq!(nodes.client().service("sum").unwrap().query("", offset).unwrap(), b"3");

    let alone = Cluster::new(&nodes.servers[hanging]).unwrap().with_timeout(Duration::from_secs(1));
    let text = format!(
        "the service on node {} has applied offset 0, not 2, after 1s; `tercet status` says why",
        hanging + 1
    );
    wait_for(&text, || {
        (alone.service("sum").unwrap().query("", Some(2)).unwrap_err().to_string() == text).then_some(())
    });
    nodes.stop(hanging);
    nodes.programs[hanging].hangs.store(false, Ordering::Relaxed);
}

#[test]
fn service_with_other_outputs_stops() {
    let mut nodes = Nodes::start(3, "");
    let follower = (nodes.leader() + 1) % 3;
    nodes.programs[follower].error.store(1, Ordering::Relaxed);
    nodes.publish(&["1"]);
    let text = "output 1 differs from the log at offset 2: the service is not deterministic, or nodes run different versions";
    assert_eq!(nodes.wait_for_service(follower, "stopped"), text);
    assert_eq!(nodes.client().service("sum").unwrap().query("", None).unwrap(), b"1");

    wait_for("a later state", || (nodes.status(follower)["service"]["saved_offset"] == 2).then_some(()));
    nodes.start_as(follower, Some("sum"));
    assert_eq!(nodes.ask(follower, "", Some(2)).unwrap(), "1");
    assert_eq!(nodes.programs[follower].applied.load(Ordering::Relaxed), 0);
}

#[test]
fn saved_state_replaces_the_deleted_events() {
    let mut nodes = Nodes::start(1, "log.retention_age = '1s'");
    nodes.publish(&["1", "2"]);
    let is_done = |status: &Value| status["first_offset"] == 0 && status["service"]["saved_offset"] == 4;
    wait_for("a log without events", || Some(nodes.status(0)).filter(is_done));
    assert!(nodes.status(0)["service"]["saved_bytes"].as_u64() > Some(3 << 20));
    nodes.start_as(0, Some("sum"));
    assert_eq!(nodes.ask(0, "", None).unwrap(), "3");

    let backup = nodes.dir.path().join("backup").to_str().unwrap().to_owned();
    run(&["backup", "--servers", &nodes.servers[0], "--output", &backup]).expect_code(0);
    nodes.stop(0);
    fs::remove_dir_all(nodes.data_dir(0)).unwrap();
    run(&["restore", "--input", &backup, "--config", &nodes.config(0)]).expect_code(0);
    nodes.start_as(0, Some("sum"));
    assert_eq!(nodes.ask(0, "", nodes.publish(&["4"])).unwrap(), "7");
    assert_eq!(nodes.programs[0].applied.load(Ordering::Relaxed), 1);
}

#[test]
fn status_shows_a_failed_save() {
    let defects = [(SaveDefect::ClosureFails, "no encoder"), (SaveDefect::Panics, "no copy")];
    let clusters = defects.map(|(defect, reason)| {
        let mut nodes = Nodes::new(1, "log.retention_age = '1s'");
        nodes.start_as(0, Some("sum"));
        nodes.programs[0].save_defect.get_or_init(|| defect);
        nodes.wait_for_service(0, "running");
        nodes.publish(&["1"]);
        (nodes, format!("cannot save the service's state: {reason}"))
    });
    for (nodes, problem) in clusters {
        let status = || run(&["status", "--servers", &nodes.servers[0]]).text();
        wait_for(&problem, || status().contains(&problem).then_some(()));
        nodes.command(&["status", "--check-service"]).expect_code(1);
        assert_eq!(nodes.ask(0, "", nodes.publish(&["2"])).unwrap(), "3");
    }
}

#[test]
fn hanging_query_holds_up_only_one_node() {
    let nodes = Nodes::start(3, "");
    // It is asked first.
    nodes.client().transfer_leadership(1).unwrap();
    std::thread::scope(|scope| {
        let query = scope.spawn(|| nodes.command(&["query", "sum", "hang", "--json", "--timeout", "120s"]));
        wait_for("the query", || (nodes.count(|it| &it.begun_queries) > 0).then_some(()));
        let held = nodes.programs.iter().position(|it| it.begun_queries.load(Ordering::Relaxed) > 0).unwrap();
        assert_eq!(nodes.command(&["query", "sum"]).expect_code(0).text(), "0");
        nodes.wait_for_note("the service is busy");
        nodes.publish(&["1"]);
        assert_eq!(nodes.read_outputs(1, 1), ["1 out 1"]);
        wait_for("the output", || (nodes.status(held)["last_offset"] == 2).then_some(()));
        nodes
            .command(&["status", "--check-service"])
            .expect_code(1)
            .expect_line("the service is 2 events behind");
        assert_eq!(nodes.command(&["query", "sum", "", "--offset", "1"]).expect_code(0).text(), "1");
        nodes.programs.iter().for_each(|program| program.answers.store(true, Ordering::Relaxed));
        assert_eq!(
            query.join().unwrap().expect_code(0).json(),
            serde_json::json!({ "answer_base64": "/w==", "offset": 0 })
        );
    });
    assert_eq!(nodes.count(|it| &it.begun_queries), 1);
    wait_for("working services", || {
        (nodes.command(&["status", "--check-service"]).code == Some(0)).then_some(())
    });
}

#[test]
fn hanging_save_holds_up_only_one_node() {
    let clusters = [SaveDefect::Hangs, SaveDefect::ClosureHangs].map(|defect| {
        let nodes = Nodes::start(3, "log.retention_age = '1s'");
        nodes.programs.iter().for_each(|program| assert!(program.save_defect.set(defect).is_ok()));
        nodes.programs.iter().for_each(|program| program.saves.store(0, Ordering::Relaxed));
        nodes.publish(&["1"]);
        nodes
    });
    for nodes in &clusters {
        let saving_ms = |at| nodes.status(at)["service"]["saving_ms"].as_u64();
        wait_for("a long save", || (0..3).any(|at| saving_ms(at) > Some(11_000)).then_some(()));
        nodes.wait_for_note("has been saving the service's state for");
        let other = (0..3).find(|at| saving_ms(*at) == Some(0) && *at != nodes.leader()).unwrap();
        nodes.client().transfer_leadership(other as u16 + 1).unwrap();
        nodes.publish(&["2"]);
        assert_eq!(nodes.read_outputs(1, 2), ["1 out 1", "2 out 3"]);
        assert_eq!(nodes.count(|it| &it.saves), 1);
    }
}

#[test]
fn build_with_one_more_output_stops() {
    let mut nodes = Nodes::start(1, "");
    nodes.publish(&["1"]);
    nodes.read_outputs(1, 1);
    nodes.start_program(0, Some("sum"), Program { copies: 1, ..Program::default() });
    let problem = nodes.wait_for_service(0, "stopped");
    assert!(problem.starts_with("output 2 differs from the log at offset 2"), "{problem}");
    nodes.command(&["status"]).expect_code(0);
    nodes
        .command(&["status", "--check-service"])
        .expect_code(1)
        .expect_line("node 1: the service has stopped");
}

#[test]
fn status_shows_outputs_that_wait() {
    let mut nodes = Nodes::start(3, "");
    let leader = nodes.leader();
    let [last, other] = [1, 2].map(|step| (leader + step) % 3);
    [leader, other].into_iter().for_each(|at| nodes.programs[at].panics.store(true, Ordering::Relaxed));
    nodes.programs[last].hangs.store(true, Ordering::Relaxed);
    let offset = nodes.publish(&["1"]);
    wait_for("the commit", || (nodes.status(last)["last_offset"].as_u64() == offset).then_some(()));
    [leader, other].into_iter().for_each(|at| nodes.stop(at));
    nodes.programs[last].hangs.store(false, Ordering::Relaxed);
    nodes.wait_for_note("outputs of the service have waited for");
    nodes.start_as(other, Some("sum"));
    assert_eq!(nodes.read_outputs(1, 1), ["1 out 1"]);
    wait_for("no wait", || (nodes.status(last)["service"]["outputs_waiting_ms"] == 0).then_some(()));
}

#[test]
fn failed_load_makes_a_working_node_save_once() {
    let mut nodes = Nodes::new(3, "log.retention_age = '1s'");
    let program = || Program { has_hash: true, ..Program::default() };
    (0..3).for_each(|at| nodes.start_program(at, Some("sum"), program()));
    nodes.wait_for_comparison();
    nodes.client().transfer_leadership(3).unwrap();
    nodes.programs[0].save_defect.get_or_init(|| SaveDefect::OtherFormat);
    nodes.publish(&["5"]);
    wait_for("the state of node 1", || (nodes.status(0)["service"]["saved_bytes"] == 16 + 5).then_some(()));
    nodes.start_program(0, Some("sum"), program());
    assert!(nodes.wait_for_service(0, "stopped").contains("cannot load the saved state"));
    nodes.wait_for_note("the service has stopped; a later state is saved");
    assert_eq!(nodes.status(0)["service"]["has_later_state"], true);
    nodes.start_program(0, Some("sum"), program());
    assert_eq!(nodes.ask(0, "", None).unwrap(), "5");
    assert_eq!(nodes.count(|it| &it.saves), 1);
}

#[test]
fn dead_letter_of_a_new_service_is_retried_once() {
    let mut nodes = Nodes::start(1, "");
    nodes.publish(&["x"]);
    nodes.read_outputs(1, 1);
    nodes.start_as(0, None);
    nodes.command(&["consumer", "delete", "sum"]).expect_code(0);
    nodes.start_program(0, Some("sum"), Program { ignores_others: true, ..Program::default() });
    assert_eq!(nodes.read_outputs(1, 2), ["1 sum.dead-letter x"; 2]);
    nodes.start_as(0, None);
    let retry = |more: &[&str]| {
        nodes.command(&[&["consumer", "retry", "sum", "--json"], more].concat()).expect_code(0).json()
    };
    assert_eq!(
        retry(&[]),
        serde_json::json!({ "name": "sum", "published": 1, "published_before": 0, "replayed": 0 })
    );
    for more in [&[][..], &["--offset", "2"], &["--offset", "3"]] {
        assert_eq!(
            retry(more),
            serde_json::json!({ "name": "sum", "published": 0, "published_before": 1, "replayed": 0 })
        );
    }
}

#[test]
fn service_stays_while_a_node_is_missing() {
    let mut nodes = Nodes::start(3, "");
    (0..3).for_each(|at| nodes.stop(at));
    (0..2).for_each(|at| nodes.start_as(at, None));
    let delete = || {
        run(&["consumer", "delete", "sum", "--timeout", "60s", "--servers", &nodes.servers[..2].join(",")])
    };
    delete().expect_line("node 3 does not answer");
}

#[test]
fn failed_queries_leave_the_service_running() {
    let nodes = Nodes::start(1, "");
    let misnamed = nodes.client().service("sums").unwrap().query("", None).unwrap_err();
    let [panicked, large, long] =
        ["panic", "large", &"x".repeat(2 << 20)].map(|request| nodes.ask(0, request, None).unwrap_err());
    for (error, part) in
        [(misnamed, "is not 'sums'"), (panicked, "no such account"), (large, "2097152"), (long, "2097152")]
    {
        assert!(error.to_string().contains(part) && !error.is_temporary(), "{error}");
    }
    assert_eq!(nodes.ask(0, "", nodes.publish(&["5"])).unwrap(), "5");
}

#[test]
fn http_asks_the_service() {
    let nodes = Nodes::start(1, "");
    let address = unused_address();
    let _web = spawn(&["web", "--servers", &nodes.servers[0], "--listen", &address]);
    let agent = ureq::Agent::config_builder().proxy(None).http_status_as_error(false).build().new_agent();
    let post =
        |path: &str, body: &[u8]| agent.post(format!("http://{address}/v1/services/{path}")).send(body);
    nodes.publish(&["7"]);
    nodes.read_outputs(1, 1);
    let mut answer = wait_for("the server", || post("s%75m/query?offset=2", b"").ok());
    assert_eq!(answer.headers()["tercet-offset"], "2");
    assert_eq!(answer.body_mut().read_to_string().unwrap(), "7");
    for (path, body, status) in [
        ("sum/query", "", 200),
        ("sum/query", "panic", 400),
        ("sums/query", "", 400),
        ("sum/query?offset=x", "", 400),
        ("sum", "", 404),
    ] {
        assert_eq!(post(path, body.as_bytes()).unwrap().status(), status, "{path} {body}");
    }
}

#[test]
fn name_belongs_to_the_service_until_deleted() {
    let mut nodes = Nodes::start(1, "");
    let client = nodes.client();
    let server = nodes.servers[0].clone();
    for error in
        [client.publisher("sum").unwrap_err(), client.consumer("sum", StartAt::Earliest, "in").unwrap_err()]
    {
        assert!(error.to_string().contains("service"), "{error}");
    }
    assert!(run(&["consumer", "list", "--servers", &server]).expect_code(0).text().contains("sum"));
    let delete = || run(&["consumer", "delete", "sum", "--servers", &server]);
    delete()
        .expect_code(2)
        .expect_line("cannot delete the consumer 'sum': it is a service, and node 1 runs it");

    nodes.start_as(0, Some("sums"));
    let text = "node 1 runs the service 'sums', but the cluster has 'sum'; use one name on all nodes";
    assert_eq!(nodes.wait_for_service(0, "refused"), text);
    delete().expect_code(0);
    nodes.wait_for_service(0, "running");
}
