//! The recipe for request and reply in `docs/RECIPES.md`, in both languages.
//!
//! A driver runs the recipe's caller in a process that a test can kill. Its threads take lines `ID BODY` from stdin, and repeat each
//! request after a timeout. They append a line `ID RESULT` for each attempt to a file.

#[allow(dead_code)]
#[path = "../../tools/examples/request_reply.rs"]
mod recipe;

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tercet::{Cluster, StartAt};

use crate::cluster::{Running, TestCluster, spawn_program, wait_for};
use crate::files::{code_block, root};
use crate::python::program;

const PAGE: &str = "docs/RECIPES.md";
const ROLE: &str = "TERCET_TEST_ROLE";
const TIMEOUT: &str = "Timeout";
/// The drivers add it to each id without an expiry.
const EXPIRY: &str = "@4294967295";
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
        Ok("desk") => recipe::run_desk(cluster(), recipe::execute).expect("it runs until it is killed"),
        Ok("broken desk") => {
            recipe::run_desk(cluster(), execute_with_bugs).expect("it runs until it is killed")
        }
        Ok(_) => drive(&cluster()),
        Err(_) => {
            let trim = |text: &str| text.lines().map(str::trim).collect::<String>();
            let example = trim(include_str!("../../tools/examples/request_reply.rs"));
            assert!(example.contains(&trim(&code_block(PAGE, "call"))));
        }
    }
}

#[test]
fn page_shows_the_python_program() {
    assert!(include_str!("../../tools/examples/recipes/order.py").contains(&code_block(PAGE, "order.py")));
}

/// Like `BROKEN_DESK`.
fn execute_with_bugs(id: &str, body: &[u8]) -> Result<String, Box<dyn std::error::Error>> {
    match body {
        b"0" => Err("a bug".into()),
        b"00" => panic!("a bug"),
        _ => recipe::execute(id, body),
    }
}

/// A worker whose `execute` fails at the quantity 0.
const BROKEN_DESK: &str = "
import desk
execute = desk.execute
desk.execute = lambda id, body: 1 / int(body) and execute(id, body)
desk.main()
";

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
        let whole_id = if id.contains('@') { id.to_owned() } else { format!("{id}{EXPIRY}") };
        let mut result = TIMEOUT.to_owned();
        while result == TIMEOUT {
            result = match caller.request(&whole_id, body.as_bytes()) {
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
        let example = root().join("tools/examples/recipes").join(name);
        fs::copy(example, nodes.path(name)).expect("a writable directory");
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
        command.env("EXPIRY", EXPIRY).env("RESULTS", &file).env("TIMEOUT_MS", timeout_ms.to_string());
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

/// Checks that the log has one answer for each id, and that the callers have returned exactly these answers.
fn assert_logged(nodes: &TestCluster, mut results: Vec<String>, count: usize) {
    let client = Cluster::new(&nodes.servers()).expect("addresses");
    let mut events = client.subscribe(StartAt::Earliest, "replies").expect("a node");
    events.end_before(client.last_offset().expect("a leader").expect("events") + 1);
    let mut logged = Vec::new();
    while let Some(event) = events.next(Duration::MAX).expect("a node") {
        if event.is_expiry() {
            continue;
        }
        let (_, key) = event.attributes().find(|(name, _)| *name == "key").expect("a row");
        let id = String::from_utf8_lossy(key).replace(EXPIRY, "");
        let row = String::from_utf8_lossy(event.body);
        let (length, rest) = row.split_once(':').expect("a request");
        logged.push(match rest[length.parse().expect("a number")..].split_at(1) {
            ("+", reply) => format!("{id} {reply}"),
            (_, reason) => format!("{id} Failed({reason})"),
        });
    }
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
    for id in ["a|b", "a@", "a@+5", "a@4294967296"] {
        patient.expect(&format!("{id} 1"), "bad id");
    }
    for (id, quantity) in ["-5", "+5", "1_0", "5\t", "1000000000"].iter().enumerate() {
        patient.expect(&format!("q{id} {quantity}"), "expected a quantity");
    }
    patient.expect(&format!("large {}", "1".repeat(65_537)), "over 64 KiB");
    patient.expect("old@1 1", "Forgotten");
    patient.process.wait().expect_code(0);

    let mut order = program(&nodes.path("order.py"));
    let printed =
        spawn_program(order.args([&format!("o17{EXPIRY}"), "20"]).env("TERCET_SERVERS", nodes.servers()))
            .wait();
    assert_eq!(format!("o17 {}", printed.expect_code(0).text().trim()), reply);
}

#[test]
fn python_caller_gets_each_answer() {
    check_recipe(Language::Python);
}

mod deep {
    use std::time::UNIX_EPOCH;

    use rustix::process::Signal;
    use tercet::{DueTime, Event, Settings};

    use super::{
        BROKEN_DESK, Cluster, Driver, Duration, EXPIRY, Language, PATIENT_MS, Running, StartAt, TestCluster,
        assert_logged, check_recipe, fs, program, recipe, rust_program, spawn_program, start_desk, wait_for,
        write_programs,
    };
    use crate::cluster::{LIMIT, run};
    use crate::needs::require;

    const LANGUAGES: [Language; 2] = [Language::Python, Language::Rust];
    const ROUNDS: usize = 20;
    const PER_ROUND: usize = 500;

    #[test]
    fn rust_caller_gets_each_answer() {
        check_recipe(Language::Rust);
    }

    /// Publishes without a caller's checks.
    fn publish(client: &Cluster, topic: &str, id: &str, body: &str) -> u64 {
        let mut publisher = client.anonymous_publisher().expect("a leader");
        let ack = publisher.publish(Event::new(topic, body).with_attributes(&[("key", id.as_bytes())]));
        ack.expect("a leader").offset.expect("a recent event")
    }

    /// Returns the error of the event's dead letter. The earlier events of this id are then handled.
    fn publish_rejected(client: &Cluster, id: &str, body: &str) -> String {
        let offset = publish(client, "requests", id, body);
        let mut letters = client.subscribe(StartAt::Offset(offset), "desk.dead-letter").expect("a node");
        loop {
            let letter = letters.next(LIMIT).expect("a node").expect("a dead letter");
            let text = |wanted| {
                let (_, value) = letter.attributes().find(|(name, _)| *name == wanted).expect("an attribute");
                String::from_utf8_lossy(value).into_owned()
            };
            if text("tercet.offset") == offset.to_string() {
                return text("tercet.error");
            }
        }
    }

    #[test]
    fn no_command_executes_an_id_twice() {
        for language in LANGUAGES {
            let nodes = TestCluster::start(1);
            write_programs(&nodes);
            let client = Cluster::new(&nodes.servers()).expect("addresses");
            let mut desk = start_desk(&nodes, language);
            let mut caller = Driver::start(&nodes, language, PATIENT_MS);
            let results = vec![caller.expect("a 1", "accepted"), caller.expect("b x", "Failed")];
            for command in [&["reset", "--to", "earliest", "--force"][..], &["delete", "--force"], &["retry"]]
            {
                drop(desk);
                run(&[&["consumer"], command, &["desk", "--servers", &nodes.servers()]].concat())
                    .expect_code(0);
                desk = start_desk(&nodes, language);
                for id in ["a", "b"].map(|name| format!("{name}{EXPIRY}")) {
                    // The id has not expired, so its row must stay.
                    publish(&client, "desk.forget", &id, "");
                    publish(&client, "requests", &id, "1");
                    assert!(publish_rejected(&client, &id, &"1".repeat(65_537)).contains("over 64 KiB"));
                }
                assert_logged(&nodes, results.clone(), 2);
            }
            let mut replies = client.table("replies").expect("a name");
            replies.delete(format!("a{EXPIRY}")).expect("a leader");
            caller.expect("a 1", "Forgotten");
        }
    }

    #[test]
    fn removed_id_is_not_executed_again() {
        for language in LANGUAGES {
            let nodes = TestCluster::start(1);
            write_programs(&nodes);
            let client = Cluster::new(&nodes.servers()).expect("addresses");
            let table = |name| client.table(name).expect("a name");
            table("desk.done").put("old@1", "").expect("a leader");
            table("replies").put("old@1", "1:1+accepted").expect("a leader");
            let _desk = start_desk(&nodes, language);
            let mut caller = Driver::start(&nodes, language, PATIENT_MS);
            caller.expect("old@1 1", "accepted");
            publish(&client, "desk.forget", "old@1", "");
            assert!(publish_rejected(&client, "old@1", "1").contains("has expired"));
            caller.expect("old@1 1", "Forgotten");
            caller.expect("new 1", "accepted");
            for name in ["desk.done", "tercet.later.desk.forget"] {
                assert_eq!(table(name).list("").expect("a leader").len(), 1, "{name}");
            }
            assert!(table("replies").list("new").expect("a leader")[0].expiry.is_some());
        }
    }

    fn unix_seconds() -> u64 {
        UNIX_EPOCH.elapsed().expect("a clock").as_secs()
    }

    fn count_rows(client: &Cluster, table: &str) -> usize {
        client.table(table).and_then(|mut table| table.list("")).expect("a leader").len()
    }

    /// Restarts the node with a clock that is ahead, and waits until all ids are deleted.
    fn skip_time(nodes: &mut TestCluster, client: &Cluster, time: Duration) {
        require(&["faketime"]);
        nodes.nodes[0].kill();
        nodes.nodes[0].start_with_wrong_clock(&format!("+{}", time.as_secs()));
        wait_for("only the mark is left", || {
            let tables = client.tables().expect("a leader");
            tables.iter().all(|table| table.name == "desk.forgotten").then_some(())
        });
    }

    /// Each request of a sample takes its space for a known time. So the sample shows the size of the tables at any rate.
    #[test]
    fn default_tables_hold_100_requests_a_second() {
        const RATE: u64 = 100;
        const SAMPLE: u64 = 300;
        let lifetime = Duration::from_secs(600);
        for language in LANGUAGES {
            let mut nodes = TestCluster::start(1);
            write_programs(&nodes);
            let client = Cluster::new(&nodes.servers()).expect("addresses");
            let _desk = start_desk(&nodes, language);
            let mut caller = Driver::start(&nodes, language, PATIENT_MS);
            let expiry = unix_seconds() + lifetime.as_secs();
            // The names are as long as a UUID.
            (0..SAMPLE).for_each(|number| caller.send(&format!("{number:036}@{expiry} {number:01500}")));
            assert_logged(&nodes, caller.wait_all(), SAMPLE as usize);

            let end = UNIX_EPOCH + Duration::from_secs(expiry) + recipe::GRACE;
            let replies = client.table("replies").and_then(|mut table| table.list("")).expect("a leader");
            assert!(replies.iter().all(|row| row.expiry == Some(DueTime::At(end))));
            let bytes: u64 = client.tables().expect("a leader").iter().map(|table| table.bytes).sum();
            let kept = lifetime + recipe::GRACE;
            let needed = bytes / SAMPLE * RATE * kept.as_secs();
            let limit = Settings::from_file(nodes.nodes[0].config()).expect("settings").tables.bytes_max;
            // `tercet status` warns from 80 % on.
            assert!(needed < limit * 8 / 10, "{needed} of {limit} bytes");
            skip_time(&mut nodes, &client, kept);
        }
    }

    /// The node's clock is an hour ahead, so the id is deleted. Then all clocks show a time before its expiry again.
    #[test]
    fn wrong_clock_executes_no_id_twice() {
        for language in LANGUAGES {
            let mut nodes = TestCluster::start(1);
            write_programs(&nodes);
            let client = Cluster::new(&nodes.servers()).expect("addresses");
            let desk = start_desk(&nodes, language);
            let expiry = unix_seconds() + 600;
            let id = format!("a@{expiry}");
            let first = Driver::start(&nodes, language, PATIENT_MS).expect(&format!("{id} 1"), "accepted");
            // Another worker deletes the id, so the first worker must read the mark again.
            desk.signal(Signal::STOP);
            let other = start_desk(&nodes, language);
            skip_time(&mut nodes, &client, Duration::from_secs(3600));
            drop(other);
            desk.signal(Signal::CONT);
            nodes.nodes[0].kill();
            nodes.nodes[0].start();

            assert!(publish_rejected(&client, &id, "1").contains("has expired"));
            let mut caller = Driver::start(&nodes, language, PATIENT_MS);
            caller.expect(&format!("{id} 1"), "Forgotten");
            let later = caller.expect(&format!("b@{} 1", expiry + 1), "accepted");
            assert_logged(&nodes, vec![first, later], 2);
        }
    }

    fn start_broken_desk(nodes: &TestCluster, language: Language) -> Running {
        fs::write(nodes.path("broken.py"), BROKEN_DESK).expect("a writable directory");
        let mut command = match language {
            Language::Python => program(&nodes.path("broken.py")),
            Language::Rust => rust_program("broken desk"),
        };
        spawn_program(command.env("TERCET_SERVERS", nodes.servers()))
    }

    /// The failing requests never expire, so a request that waited behind one would never get its reply.
    #[test]
    fn failing_requests_hold_up_no_others() {
        for language in LANGUAGES {
            let nodes = TestCluster::start(1);
            write_programs(&nodes);
            let client = Cluster::new(&nodes.servers()).expect("addresses");
            let broken = start_broken_desk(&nodes, language);
            // Each request comes twice, as after a timeout.
            for number in (0..20).chain(0..20) {
                publish(&client, "requests", &format!("bug{number}{EXPIRY}"), ["0", "00"][number % 2]);
            }
            let mut caller = Driver::start(&nodes, language, PATIENT_MS);
            (0..200).for_each(|number| caller.send(&format!("{number} 1")));
            assert_logged(&nodes, caller.wait_all(), 200);
            assert!(count_rows(&client, "tercet.later.requests") <= 20);
            assert_eq!(nodes.read(0, "desk.dead-letter"), b"");

            // A corrected worker answers the requests, although no caller repeats them.
            drop(broken);
            let _desk = start_desk(&nodes, language);
            wait_for("all replies", || (count_rows(&client, "replies") == 220).then_some(()));
        }
    }

    #[test]
    fn unexpected_error_is_no_refusal() {
        for language in LANGUAGES {
            let nodes = TestCluster::start(1);
            write_programs(&nodes);
            let _desk = start_broken_desk(&nodes, language);
            let mut caller = Driver::start(&nodes, language, PATIENT_MS);
            caller.expect("first 1", "accepted");
            let id = format!("a@{}", unix_seconds() + 3);
            let client = Cluster::new(&nodes.servers()).expect("addresses");
            let offset = publish(&client, "requests", &id, "0");
            let mut letters = client.subscribe(StartAt::Offset(offset), "desk.dead-letter").expect("a node");
            let letter = letters.next(LIMIT).expect("a node").expect("a dead letter");
            assert!(letter.attributes().any(|(_, value)| value.starts_with(b"the id has expired")));
            caller.expect(&format!("{id} 0"), "Forgotten");
        }
    }

    /// The last read ends after the expiry.
    const SLOW_READ: &str = r#"
import time, unittest.mock, desk, tercet
expiry = int(time.time()) + 2
event = unittest.mock.Mock(key=b"a@%d" % expiry, body=b"1", topic="requests", written_ns=0)
outputs = unittest.mock.Mock(get=lambda *_: None)
forgotten = unittest.mock.Mock(get=lambda *_: time.sleep(2))
unittest.TestCase().assertRaisesRegex(tercet.Reject, "has expired", desk.Desk(forgotten).handle, event, outputs)
"#;

    #[test]
    fn request_can_expire_during_an_outage() {
        let nodes = TestCluster::start(1);
        write_programs(&nodes);
        fs::write(nodes.path("slow.py"), SLOW_READ).expect("a writable directory");
        spawn_program(&mut program(&nodes.path("slow.py"))).wait().expect_code(0);
    }

    #[test]
    fn too_large_reply_ends_its_request() {
        let nodes = TestCluster::start(1);
        write_programs(&nodes);
        let large = "import desk\ndesk.execute = lambda id, body: bytes(1_100_000)\ndesk.main()";
        fs::write(nodes.path("large.py"), large).expect("a writable directory");
        let _desk = spawn_program(program(&nodes.path("large.py")).env("TERCET_SERVERS", nodes.servers()));
        for language in LANGUAGES {
            Driver::start(&nodes, language, PATIENT_MS).expect("o17 1", "Forgotten");
        }
    }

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
        let mut results = Vec::new();
        for (id, language) in ["a", "b"].into_iter().zip(LANGUAGES) {
            let mut caller = Driver::start(&nodes, language, 500);
            caller.expect("first 1", "accepted 1");
            nodes.nodes[0].kill();
            caller.send(&format!("{id} 2"));
            caller.wait_timeout(id);
            nodes.nodes[0].start();
            assert!(caller.wait_all()[1].contains("accepted 2"));
            results.extend(caller.wait_all());
        }
        assert_logged(&nodes, results, 3);
    }

    #[test]
    fn reply_outlasts_retention() {
        let nodes = TestCluster::start_with(1, |settings| {
            settings.log.retention_bytes = Some(8 << 20);
            settings.log.retention_slack_bytes = Some(0);
        });
        write_programs(&nodes);
        let _desk = start_desk(&nodes, Language::Rust);
        let reply = Driver::start(&nodes, Language::Rust, PATIENT_MS).expect("o17 20", "accepted");
        nodes.publish([&[b'x'; 1_000_000][..], b"\n"].concat().repeat(35));
        nodes.wait_deleted(2);
        for language in LANGUAGES {
            Driver::start(&nodes, language, PATIENT_MS).expect("o17 20", &reply);
        }
    }

    /// Another cluster doesn't know which ids were executed.
    #[test]
    fn replaced_cluster_ends_waiting_calls() {
        let mut nodes = TestCluster::start(1);
        write_programs(&nodes);
        let mut callers = LANGUAGES.map(|language| Driver::start(&nodes, language, 2000));
        callers[0].send("a 1");
        callers[1].send("b 2");
        wait_for("both requests", || {
            b"12".iter().all(|body| nodes.read(0, "requests").contains(body)).then_some(())
        });
        nodes.format_again();
        for result in callers.iter().flat_map(Driver::wait_all) {
            assert!(result.contains("another cluster"), "{result}");
        }
    }
}
