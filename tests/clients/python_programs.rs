//! Programs in Python: those of `docs/PYTHON.md` and `tools/examples/python`, and one for what the table can't show.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use tercet::{Cluster, Event, StartAt, Subscriber};

use crate::cluster::{
    CommandOutput, LIMIT, Running, TestCluster, http_get, spawn_program, unused_address, wait_for,
};
use crate::files::{code_block, files, root};
use crate::install::target;
use crate::ledger::LedgerNode;
use crate::python::program;

const PAGE: &str = "docs/PYTHON.md";
const EXAMPLES: &str = "tools/examples/python";

/// A program is either a file that the page links to, or a block of the page.
fn read_program(name: &str) -> String {
    let file = root().join(EXAMPLES).join(name);
    if file.exists() { fs::read_to_string(file).expect("a text file") } else { code_block(PAGE, name) }
}

#[test]
fn exit_during_logging_loses_no_warning() {
    let cluster = TestCluster::start(1);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("exits.py");
    // The filter stands for a signal handler that runs while Python logs.
    let text = "import logging, sys, tercet\n\
                logging.getLogger('tercet').addFilter(lambda _: sys.exit(0))\n\
                tercet.Cluster().subscribe('orders.>')\n";
    fs::write(&file, text).expect("a writable directory");
    let output = program(&file).env("TERCET_SERVERS", cluster.servers()).output().expect("it starts");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("tercet: ") && stderr.contains("'orders.>'"), "{stderr}");
}

#[test]
fn consumers_warn_of_mistakes() {
    let mut program = program(&root().join("tests/clients/warnings_of_consumers.py"));
    program.env("TEST_TERCET", env!("CARGO_BIN_EXE_tercet"));
    let cluster = TestCluster::start(1);
    let output = program.env("TERCET_SERVERS", cluster.servers()).output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn caught_errors_store_nothing() {
    let mut program = program(&root().join("tests/clients/caught_errors.py"));
    let cluster = TestCluster::start(1);
    spawn_program(program.env("TERCET_SERVERS", cluster.servers())).wait().expect_code(0);
}

#[test]
fn programs_end_without_a_crash_or_a_loss() {
    let mut program = program(&root().join("tests/clients/endings.py"));
    let cluster = TestCluster::start(1);
    program.env("TERCET_SERVERS", cluster.servers()).env("NODE_PID", cluster.nodes[0].pid().to_string());
    spawn_program(&mut program).wait().expect_code(0);
}

#[test]
fn edges_of_python() {
    run_edges("tests/clients/edges.py");
}

#[test]
fn edges_of_asyncio() {
    run_edges("tests/clients/edges_asyncio.py");
}

fn run_edges(file: &str) {
    let mut program = program(&root().join(file));
    program.env("PYTHONDONTWRITEBYTECODE", "1");
    let cluster = TestCluster::start(1);
    let ledger = LedgerNode::start();
    let trimmed = TestCluster::start_trimmed();
    program.env("TERCET_SERVERS", cluster.servers()).env("NOBODY", unused_address());
    program.env("TRIMMED", trimmed.servers());
    program.env("NODE_PID", cluster.nodes[0].pid().to_string()).env("LEDGER", &ledger.servers);
    let output = program.output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Runs the programs of the page with one cluster.
struct Page {
    /// CI checks the types of the programs there.
    dir: PathBuf,
    nodes: TestCluster,
    client: Cluster,
}

impl Page {
    fn open() -> Self {
        // Installs the package, which creates the parent of `dir`.
        program(Path::new(""));
        let nodes = TestCluster::start(1);
        let client = Cluster::new(&nodes.servers()).expect("addresses");
        let dir = target().join("python/programs");
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir(&dir).expect("a writable directory");
        Self { dir, nodes, client }
    }

    fn start(&self, name: &str) -> Running {
        self.start_with(name, &self.nodes.servers())
    }

    fn start_with(&self, name: &str, servers: &str) -> Running {
        let file = self.dir.join(name);
        fs::write(&file, read_program(name)).expect("a writable directory");
        let mut program: Command = program(&file);
        spawn_program(program.env("TERCET_SERVERS", servers).current_dir(&self.dir))
    }

    #[track_caller]
    fn run(&self, name: &str) -> CommandOutput {
        let output = self.start(name).wait().expect_code(0);
        assert_eq!(output.stderr, "");
        output
    }

    /// The worker answers while its consumer waits.
    fn check_gevent(&self) {
        fs::write(self.dir.join("shop.py"), read_program("shop.py")).expect("a writable directory");
        let mut gunicorn = program(Path::new("-m"));
        let address = unused_address();
        gunicorn
            .args(["gunicorn", "--worker-class", "gevent", "--bind", &address, "shop:app"])
            .current_dir(&self.dir);
        // It would create a socket in the home directory.
        gunicorn.arg("--no-control-socket").env("PYTHONDONTWRITEBYTECODE", "1");
        let running = spawn_program(gunicorn.env("TERCET_SERVERS", self.nodes.servers()));
        for order in ["1", "2"] {
            self.publish("orders.new", order);
            let answer = || http_get(address.parse().expect("an address"), "/").ok();
            wait_for("the order", || {
                answer().filter(|(_, text)| text.contains(order) && !text.contains("00"))
            });
        }
        running.signal(Signal::TERM);
        running.wait().expect_code(0);
    }

    fn check_tables(&self) {
        assert_eq!(self.run("prices.py").text(), "put b'EURUSD' b'1.0843'\n");
        assert!(self.run("account.py").text().starts_with("stored at offset "));
        let _running = self.start("risk.py");
        let mut publisher = self.client.publisher("trader").expect("a leader");
        for quantity in ["700", "400", "-50"] {
            let order = Event::new("orders", quantity).with_attributes(&[("key", b"alice")]);
            publisher.publish(order).expect("a leader");
        }
        self.expect("positions", "650");
    }

    fn count_files(&self, prefix: &str) -> usize {
        let files =
            fs::read_dir(&self.dir).expect("a directory").map(|file| file.expect("an entry").file_name());
        files.filter(|name| name.as_encoded_bytes().starts_with(prefix.as_bytes())).count()
    }

    fn publish(&self, topic: &str, body: &str) {
        let mut publisher = self.client.anonymous_publisher().expect("a leader");
        publisher.publish(Event::new(topic, body)).expect("a leader");
    }

    fn read(&self, topic: &str) -> Subscriber {
        self.client.subscribe(StartAt::Earliest, topic).expect("a node")
    }

    /// Waits for an event of the topic.
    #[track_caller]
    fn expect(&self, topic: &str, body: &str) {
        let mut subscriber = self.read(topic);
        while subscriber.next(LIMIT).expect("a node").expect("the program publishes it").body
            != body.as_bytes()
        {}
    }
}

#[test]
fn programs_of_the_page_for_python_work() {
    let page = Page::open();
    let shown = fs::read_to_string(root().join(PAGE)).expect("the page");
    let (_, output) = shown.split_once("$ python signals.py\n").expect("the first output");
    assert_eq!(page.run("signals.py").text(), output.split("```").next().expect("an end"));
    page.run("threads.py");
    page.expect("requests", "99");
    page.run("processes.py");
    page.expect("results", "8: 7992");
    page.run("desk.py");
    page.expect("notes", "hold");
    page.check_tables();
    let ledger = LedgerNode::start();
    for expected in ["b'20'\nb'-20'\n", "already stored\nb'20'\nb'-20'\n"] {
        assert_eq!(page.start_with("transfer.py", &ledger.servers).wait().expect_code(0).text(), expected);
    }
    let replies = page.start_with("teller.py", &ledger.servers).wait().expect_code(0).text();
    assert_eq!(replies, "b'-20'\nb'-21'\nb'-23'\n");

    for (program, amount) in [("limits.py", "1000001"), ("service.py", "1000002")] {
        let running = page.start(program);
        page.publish("orders.new", "1000000");
        page.publish("orders.new", amount);
        page.expect("alarms", amount);
        running.signal(Signal::TERM);
        running.wait().expect_code(0);
    }
    assert!(page.run("watch.py").text().contains("leader\nlimits is "));
    let running = page.start("batches.py");
    page.expect("stored", "1000002");
    running.signal(Signal::TERM);
    running.wait().expect_code(0);
    fs::remove_file(page.dir.join("events.db")).expect("its database");
    page.check_gevent();
    let running = page.start("archive.py");
    wait_for("both alarms", || (page.count_files("alarm-") == 2).then_some(()));
    running.signal(Signal::INT);
    assert!(running.wait().stderr.ends_with("KeyboardInterrupt\n"));
    let programs = shown.matches("```python\n").count() + files(&root().join(EXAMPLES), "py").len();
    assert_eq!(page.count_files(""), 2 + programs, "each program was run");
}
