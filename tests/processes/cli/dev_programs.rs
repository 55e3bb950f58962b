//! Programs with their own node: under systemd, and under `tercet dev`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tercet::host::node_process::kill_with_parent;
use tercet::{Node, Settings};

use super::demo::free_base_port;
use crate::applications::{build_examples, target};
use crate::cluster::{
    CommandOutput, LIMIT, Running, TestCluster, patient_timeouts, run, run_with, spawn, spawn_program,
    tercet, wait_for,
};

fn ledger() -> String {
    build_examples();
    target().join("examples/ledger").display().to_string()
}

/// Starts the program as systemd would. The returned function receives its next message.
fn start_as_unit(cluster: &TestCluster, program: &mut Command) -> (Running, impl Fn() -> String + use<>) {
    let path = cluster.path("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    let receive = move || {
        let mut bytes = [0; 64];
        let count = socket.recv(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes[..count]).into_owned()
    };
    (spawn_program(program.env("NOTIFY_SOCKET", &path)), receive)
}

#[test]
fn ledger_notifies_systemd() {
    let mut command = Command::new(ledger());
    let mut cluster = TestCluster::start(1);
    cluster.nodes[0].kill();
    command.args(["node", cluster.nodes[0].config()]).env("WATCHDOG_USEC", "300000");
    let (node, receive) = start_as_unit(&cluster, &mut command);
    let receive_state = || std::iter::repeat_with(&receive).find(|message| message != "WATCHDOG=1").unwrap();
    assert_eq!(receive_state(), "READY=1\nSTATUS=running");
    assert_eq!(receive(), "WATCHDOG=1");
    node.signal(Signal::TERM);
    assert_eq!(receive_state(), "STOPPING=1");
    node.wait().expect_code(0);
}

/// The test starts itself as the program, which sends a message of its own after its node has stopped.
#[test]
fn program_can_notify_systemd_itself() {
    const CONFIG: &str = "TEST_NODE_CONFIG";
    if let Ok(config) = std::env::var(CONFIG) {
        let node = Node::builder(Settings::from_file(config).unwrap()).notify_systemd(false).start().unwrap();
        assert!(node.wait_until_ready(LIMIT));
        node.stop().unwrap();
        let path = std::env::var("NOTIFY_SOCKET").unwrap();
        UnixDatagram::unbound().unwrap().send_to(b"STATUS=own", path).unwrap();
        return;
    }
    let mut cluster = TestCluster::start(1);
    cluster.nodes[0].kill();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "cli::dev_programs::program_can_notify_systemd_itself"]);
    command.env(CONFIG, cluster.nodes[0].config()).env("WATCHDOG_USEC", "3000");
    let (program, receive) = start_as_unit(&cluster, &mut command);
    program.wait().expect_code(0);
    assert_eq!(receive(), "STATUS=own");
}

struct Dev {
    child: Child,
    servers: String,
    _dir: tempfile::TempDir,
}

impl Dev {
    fn start(program: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut dev = tercet();
        dev.args(["dev", "--base-port", &free_base_port().to_string(), "--"]).args(program);
        dev.env("TMPDIR", dir.path()).envs(patient_timeouts()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = kill_with_parent(&mut dev).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let servers = line.strip_prefix("cluster is ready: ").expect(&line).split(' ').next().unwrap();
        Self { child, servers: servers.to_owned(), _dir: dir }
    }
}

fn list_children(pid: u32) -> Vec<String> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
    children.split_whitespace().map(str::to_owned).collect()
}

fn wait_for_end(pid: &str) {
    // A process without a parent can stay as a zombie.
    let has_ended =
        || fs::read_to_string(format!("/proc/{pid}/stat")).map_or(true, |stat| stat.contains(") Z "));
    wait_for("the end of a process", || has_ended().then_some(()));
}

#[test]
fn ledger_runs_under_dev() {
    let mut dev = Dev::start(&[&ledger(), "node", "{}"]);
    run_with(&["publish", "--servers", &dev.servers, "--topic", "transfers"], b"alice bob 20\n")
        .expect_code(0);
    let balance = run(&["query", "--servers", &dev.servers, "ledger", "alice"]).expect_code(0);
    assert_eq!(balance.text().trim(), "-20");
    run(&["status", "--servers", &dev.servers, "--check-service"]).expect_code(0);
    kill_process(Pid::from_child(&dev.child), Signal::INT).unwrap();
    assert_eq!(dev.child.wait().unwrap().code(), Some(0));
}

#[test]
fn killed_dev_leaves_no_program() {
    let mut dev = Dev::start(&["sh", "-c", "exec \"$0\" node {}", &ledger()]);
    let nodes = list_children(dev.child.id());
    assert_eq!(nodes.len(), 3);
    dev.child.kill().unwrap();
    dev.child.wait().unwrap();
    nodes.iter().for_each(|pid| wait_for_end(pid));
}

fn spawn_dev(program: &[&str]) -> Running {
    spawn(&[&["dev", "--nodes", "1", "--base-port", &free_base_port().to_string(), "--"], program].concat())
}

#[track_caller]
fn expect_last_line(output: &CommandOutput, end: &str) {
    assert!(output.stderr.trim_end().ends_with(end), "{}", output.stderr);
}

#[test]
fn dev_explains_a_wrong_command() {
    let fail = |program: &[&str]| spawn_dev(program).wait();
    fail(&["./missing", "{}"])
        .expect_code(2)
        .expect_line("cannot start './missing'")
        .expect_line("build the program");
    fail(&["/", "{}"]).expect_code(2).expect_line("cannot start '/'");
    fail(&["true", "node"]).expect_code(2).expect_line("write {} where the program expects");
    fail(&["true", "{}"])
        .expect_code(1)
        .expect_line("ended before it was ready (exit status: 0); it has printed nothing");
    let ended = fail(&["sh", "-c", "echo no such option; exit 4", "{}"]).expect_code(1);
    expect_last_line(
        &ended,
        "node 1 ended before it was ready (exit status: 4); its last line: no such option",
    );
}

#[test]
fn dev_ends_the_children_of_a_script() {
    let ended = spawn_dev(&["sh", "-c", "sleep 600 & echo $!", "{}"]).wait().expect_code(1);
    wait_for_end(ended.stderr.trim_end().rsplit(' ').next().unwrap());
}

const NEVER_READY: [&str; 4] = ["sh", "-c", "echo node is ready; exec sleep 600", "{}"];

#[test]
fn signal_ends_the_wait_for_a_program() {
    let dev = spawn_dev(&NEVER_READY);
    let node = wait_for("the program starts", || list_children(dev.pid()).pop());
    dev.signal(Signal::INT);
    expect_last_line(&dev.wait().expect_code(5), "interrupted before the nodes were ready");
    wait_for_end(&node);
}

/// `.ci/deep` runs this module, because it waits for a timeout.
mod deep {
    use super::{NEVER_READY, spawn_dev};

    #[test]
    fn dev_reports_a_program_without_a_node() {
        let ended = spawn_dev(&NEVER_READY).wait().expect_code(1);
        ended.expect_note("node 1 did not become ready in time; the program must start a node");
    }
}
