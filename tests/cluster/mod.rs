//! Clusters of real node processes, on free ports and in temporary directories.
//!
//! The waits ask the nodes through the client library, because a process for each look would cost more than the nodes do.

#![allow(dead_code)] // Each test program uses its own part.

mod http;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, Instant};

use serde_json::Value;
use tercet::base::clock::NS_PER_S;
use tercet::base::ids::NodeId;
use tercet::config::{NodeAddresses, Settings, ThreadingMode};
use tercet::ops::health::report::node_to_json;
use tercet::ops::health::{ANSWER_TIMEOUT, Row};
use tercet::protocol::client::IdsChange;
use tercet::{Cluster, Event, NodeStatus};
pub use tercet_test_nodes::{LIMIT, TestNode, wait_for};
use tercet_test_nodes::{agreed_leader, are_in_sync, command_of};

#[allow(unused_imports)]
pub use self::http::{http_get, http_request};

/// A busy machine pauses nodes for longer than the default timeouts, and most tests expect no election. A leader that is
/// killed is still replaced at once. The lab's scenarios test the defaults.
pub const MISSED_HEARTBEATS: u32 = 16;
/// See [`MISSED_HEARTBEATS`].
pub const DISK_STALL_LIMIT_S: u64 = 10;

/// Program and arguments of the command under test: `tercet`, or `tercet-lab tercet` in the lab's tests.
pub const TERCET: &[&str] =
    match (option_env!("CARGO_BIN_EXE_tercet"), option_env!("CARGO_BIN_EXE_tercet-lab")) {
        (Some(tercet), _) => &[tercet],
        (None, Some(lab)) => &[lab, "tercet"],
        (None, None) => &[],
    };

thread_local! {
    static CERTIFICATE: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// From now on, the commands of this test use this certificate.
pub fn use_certificate(file: Option<PathBuf>) {
    CERTIFICATE.set(file);
}

/// The command under test, to which the caller adds arguments.
pub fn tercet() -> Command {
    handle_signals();
    let mut command = command_of(TERCET);
    command.envs(CERTIFICATE.with_borrow(Clone::clone).map(|file| ("TERCET_TLS_CERT", file)));
    command
}

/// A script's background jobs ignore SIGINT, and `nohup` ignores SIGHUP. With handlers here, child processes have the defaults.
fn handle_signals() {
    static HANDLER: Once = Once::new();
    HANDLER.call_once(|| {
        for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGHUP] {
            signal_hook::flag::register_conditional_default(signal, Arc::new(true.into()))
                .expect("a handler");
        }
    });
}

#[derive(Debug)]
pub struct CommandOutput {
    /// `None` if a signal ended it.
    pub code: Option<i32>,
    pub stdout: Vec<u8>,
    pub stderr: String,
}

impl CommandOutput {
    #[track_caller]
    pub fn expect_code(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "stdout: {}\nstderr: {}", self.text(), self.stderr);
        self
    }

    /// Asserts that stderr is one line that contains `part`.
    #[track_caller]
    pub fn expect_line(self, part: &str) -> Self {
        assert_eq!(self.stderr.lines().count(), 1, "{}", self.stderr);
        assert!(self.stderr.contains(part), "'{part}' is not in: {}", self.stderr);
        self
    }

    /// Asserts that one of the lines of stderr contains `part`.
    #[track_caller]
    pub fn expect_note(self, part: &str) -> Self {
        assert!(self.stderr.contains(part), "'{part}' is not in: {}", self.stderr);
        self
    }

    /// Asserts that an erasure is in force. On a log without retention, the command must also say that the bytes stay.
    #[track_caller]
    pub fn expect_erased(self) -> Self {
        let code =
            if self.stderr.contains("its bytes stay, because the log is never trimmed") { 7 } else { 0 };
        self.expect_code(code)
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.stdout)
            .unwrap_or_else(|error| panic!("{error} in: {}\nstderr: {}", self.text(), self.stderr))
    }

    /// Parses each line of stdout as a JSON value.
    #[track_caller]
    pub fn json_lines(&self) -> Vec<Value> {
        self.text().lines().map(|line| serde_json::from_str(line).expect("a JSON object a line")).collect()
    }
}

pub struct Running {
    child: Child,
    stdout: Receiver<Vec<u8>>,
    stderr: Receiver<Vec<u8>>,
}

fn drain(mut from: impl Read + Send + 'static) -> Receiver<Vec<u8>> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        let _ = from.read_to_end(&mut bytes);
        let _ = sender.send(bytes);
    });
    receiver
}

pub fn spawn(arguments: &[&str]) -> Running {
    spawn_program(tercet().args(arguments))
}

pub fn spawn_program(program: &mut Command) -> Running {
    let mut child = program
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let stdout = drain(child.stdout.take().expect("a pipe"));
    let stderr = drain(child.stderr.take().expect("a pipe"));
    Running { child, stdout, stderr }
}

impl Running {
    pub fn feed(&mut self, bytes: &[u8]) {
        let stdin = self.child.stdin.as_mut().expect("an open input");
        if let Err(error) = stdin.write_all(bytes).and_then(|()| stdin.flush()) {
            let code = wait_code(&mut self.child, LIMIT);
            let stderr = self.stderr.recv().unwrap_or_default();
            let stderr = String::from_utf8_lossy(&stderr);
            panic!("the command ended before it read its input ({error}; exit code {code:?}): {stderr}");
        }
    }

    pub fn end_input(&mut self) {
        self.child.stdin = None;
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: rustix::process::Signal) {
        signal_pid(self.pid(), signal);
    }

    pub fn wait(mut self) -> CommandOutput {
        self.end_input();
        self.wait_with_open_input()
    }

    pub fn wait_with_open_input(mut self) -> CommandOutput {
        let code = wait_code(&mut self.child, LIMIT).unwrap_or_else(|| {
            let _ = self.child.kill();
            let _ = self.child.wait();
            let stderr = self.stderr.recv().unwrap_or_default();
            panic!("the command did not end within {LIMIT:?}: {}", String::from_utf8_lossy(&stderr));
        });
        let stdout = self.stdout.recv().expect("its stdout");
        let stderr = self.stderr.recv().expect("its stderr");
        CommandOutput { code, stdout, stderr: String::from_utf8_lossy(&stderr).into_owned() }
    }
}

impl Drop for Running {
    /// Kills the command, if it still runs.
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub fn run(arguments: &[&str]) -> CommandOutput {
    spawn(arguments).wait()
}

/// Runs a command that starts its own nodes. They get the timeouts of a [`TestCluster`].
pub fn run_with_own_nodes(arguments: &[&str]) -> CommandOutput {
    spawn_program(tercet().args(arguments).envs(patient_timeouts())).wait()
}

/// The timeouts of a [`TestCluster`], as variables.
pub fn patient_timeouts() -> [(&'static str, String); 2] {
    [
        ("TERCET_ELECTION_MISSED_HEARTBEATS", MISSED_HEARTBEATS.to_string()),
        ("TERCET_ELECTION_DISK_STALL_LIMIT", format!("{DISK_STALL_LIMIT_S}s")),
    ]
}

pub fn run_with(arguments: &[&str], input: &[u8]) -> CommandOutput {
    let mut running = spawn(arguments);
    // The command may end before it reads everything.
    let _ = running.child.stdin.as_mut().expect("an open input").write_all(input);
    running.wait()
}

pub fn signal_pid(pid: u32, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_raw(pid as i32).expect("a process id");
    let _ = rustix::process::kill_process(pid, signal);
}

/// Returns the exit code (`Some(None)` after a signal), or `None` when the limit is over.
fn wait_code(child: &mut Child, limit: Duration) -> Option<Option<i32>> {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        if let Some(status) = child.try_wait().expect("a child") {
            return Some(status.code());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    None
}

/// Writes the settings file of a node into `dir`.
pub fn create_node(dir: &Path, settings: &Settings) -> TestNode {
    handle_signals();
    TestNode::create(dir, settings, TERCET, LIMIT).expect("a writable directory")
}

pub struct TestCluster {
    /// The first field, so that they are killed before their directory is deleted.
    pub nodes: Vec<TestNode>,
    dir: tempfile::TempDir,
}

fn free_address() -> SocketAddr {
    tercet::host::ports::free_addresses(1).expect("a free port")[0]
}

fn choose_addresses(id: u16) -> NodeAddresses {
    NodeAddresses { id: NodeId(id), client: free_address().into(), peer: free_address().into() }
}

/// A loopback address that refuses connections.
pub fn unused_address() -> String {
    free_address().to_string()
}

/// `.ci/deep` runs some tests again with `TEST_THREADING_MODE=dedicated`.
pub fn threading_mode() -> ThreadingMode {
    match std::env::var("TEST_THREADING_MODE").as_deref() {
        Err(_) | Ok("shared") => ThreadingMode::Shared,
        Ok("dedicated") => ThreadingMode::Dedicated,
        Ok(other) => panic!("TEST_THREADING_MODE is '{other}'; use 'shared' or 'dedicated'"),
    }
}

/// `.ci/deep` runs the cases of `tests/clients` again with `TEST_SHARED_MEMORY=plain` and `tls`.
pub fn shared_memory_mode() -> Option<String> {
    let mode = std::env::var("TEST_SHARED_MEMORY").ok()?;
    assert!(mode == "plain" || mode == "tls", "TEST_SHARED_MEMORY is '{mode}'; use 'plain' or 'tls'");
    Some(mode)
}

/// The clusters that have certificates only because of `TEST_SHARED_MEMORY`: their servers, and a certificate for clients.
static ADDED_CERTIFICATES: Mutex<BTreeMap<String, PathBuf>> = Mutex::new(BTreeMap::new());

pub fn added_certificate(servers: &str) -> Option<PathBuf> {
    let addresses = servers.split_once('@').map_or(servers, |(_cluster_id, addresses)| addresses);
    ADDED_CERTIFICATES.lock().expect("no panic").get(addresses).cloned()
}

fn configure_node(
    dir: &Path,
    id: NodeId,
    addresses: &[NodeAddresses],
    change: &impl Fn(&mut Settings),
) -> TestNode {
    let data_dir = dir.join(format!("node-{id}"));
    let mut settings = Settings::with_defaults("test", id, data_dir, addresses);
    settings.threads.mode = threading_mode();
    settings.log.segment_bytes = 8 << 20;
    settings.election.missed_heartbeats = MISSED_HEARTBEATS;
    settings.election.disk_stall_limit_ns = DISK_STALL_LIMIT_S * NS_PER_S;
    if let Some(mode) = shared_memory_mode() {
        settings.listen.shared_memory_bytes = Some(4 << 10);
        settings.security.tls_cert = (mode == "tls").then(|| dir.join(format!("added/node-{id}.pem")));
    }
    change(&mut settings);
    create_node(dir, &settings)
}

impl TestCluster {
    /// Formats and starts nodes, and waits until they have a leader.
    pub fn start(nodes: u16) -> Self {
        Self::start_on(nodes, |_| ())
    }

    /// Like [`TestCluster::start`], but calls `prepare` with each empty data directory before it is formatted.
    pub fn start_on(nodes: u16, prepare: impl FnMut(&Path)) -> Self {
        Self::start_as(nodes, prepare, |_| ())
    }

    /// Like [`TestCluster::start`], with settings changed by `change`.
    pub fn start_with(nodes: u16, change: impl Fn(&mut Settings)) -> Self {
        Self::start_as(nodes, |_| (), change)
    }

    /// Does what both of the above do.
    pub fn start_as(nodes: u16, mut prepare: impl FnMut(&Path), change: impl Fn(&mut Settings)) -> Self {
        let mut cluster = Self::in_dir(tempfile::tempdir().expect("a temporary directory"), nodes, change);
        for node in &cluster.nodes {
            fs::create_dir(&node.data_dir).expect("a writable directory");
            prepare(&node.data_dir);
            node.format().expect("a new data directory");
        }
        if shared_memory_mode().is_some() {
            cluster.add_certificates();
        }
        cluster.start_nodes();
        cluster.leader();
        cluster
    }

    /// Writes only the settings of the nodes. Their data directories are `node-1`, `node-2` and so on, in `dir`.
    pub fn in_dir(dir: tempfile::TempDir, nodes: u16, change: impl Fn(&mut Settings)) -> Self {
        let addresses = Vec::from_iter((1..=nodes).map(choose_addresses));
        let create = |own: &NodeAddresses| configure_node(dir.path(), own.id, &addresses, &change);
        let nodes = addresses.iter().map(create).collect();
        Self { nodes, dir }
    }

    fn start_nodes(&mut self) {
        self.nodes.iter_mut().for_each(TestNode::launch);
        self.nodes.iter_mut().for_each(TestNode::wait_ready);
    }

    /// Does nothing if the test has chosen other certificates, or none.
    fn add_certificates(&self) {
        let file = self.path("added/node-1.pem");
        if self.nodes[0].settings().expect("valid settings").security.tls_cert.as_ref() == Some(&file) {
            self.nodes[0].create_certificates(&self.path("added")).expect("certificates");
            ADDED_CERTIFICATES.lock().expect("no panic").insert(self.servers(), file.clone());
            use_certificate(Some(file));
        }
    }

    /// Starts a node that knows the first node and itself, and waits until the cluster has added it. Returns its position.
    pub fn add_node(&mut self) -> usize {
        self.add_node_with(|_| ())
    }

    /// Like [`TestCluster::add_node`], with settings changed by `change`.
    pub fn add_node_with(&mut self, change: impl Fn(&mut Settings)) -> usize {
        self.join(&change, &[])
    }

    /// Like [`TestCluster::add_node`], for a standby node.
    pub fn add_standby(&mut self) -> usize {
        self.join(&|_| (), &["--standby"])
    }

    fn join(&mut self, change: &impl Fn(&mut Settings), options: &[&str]) -> usize {
        let (mut node, _) = self.new_node(true, change);
        let certificate = CERTIFICATE.with_borrow(Clone::clone);
        let mut flags = options.to_vec();
        flags.extend(certificate.iter().flat_map(|file| ["--tls-cert", file.to_str().expect("UTF-8")]));
        node.join(&self.servers(), &flags).expect("a new member");
        node.wait_ready();
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// Formats and starts a node without `--join`, which belongs to a cluster of its own. Returns its position.
    pub fn add_stray(&mut self, knows_first: bool) -> usize {
        let (mut node, _) = self.new_node(knows_first, &|_| ());
        node.format().expect("a new data directory");
        node.start();
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    pub fn new_node(&self, knows_first: bool, change: &impl Fn(&mut Settings)) -> (TestNode, NodeAddresses) {
        let own = choose_addresses(self.nodes.iter().map(|node| node.id).max().expect("a node") + 1);
        let first = self.nodes[0].settings().expect("valid settings").own().clone();
        let listed: Vec<NodeAddresses> =
            knows_first.then_some(first).into_iter().chain([own.clone()]).collect();
        (configure_node(self.dir.path(), own.id, &listed, change), own)
    }

    /// Replaces all data directories by restored ones. Returns the output for the last node.
    pub fn restore(&mut self, copy: &str) -> Value {
        self.replace(&["restore", "--input", copy, "--json"]).json()
    }

    /// Like `restore`, from the directory of a killed node. It keeps the entries whose commit that node has not recorded.
    pub fn take_over(&mut self, dir: &str) -> Value {
        let last_index =
            run(&["log", "verify", "--data-dir", dir, "--json"]).json()["last_index"].to_string();
        self.replace(&["restore", "--input", dir, "--until-index", &last_index, "--json"]).json()
    }

    /// Starts a new cluster with the same settings at the same addresses.
    pub fn format_again(&mut self) {
        self.replace(&["format"]);
    }

    /// Replaces all data directories with this command. Returns its output for the last node.
    fn replace(&mut self, command: &[&str]) -> CommandOutput {
        let mut replaced = None;
        for node in &mut self.nodes {
            node.kill();
            fs::remove_dir_all(&node.data_dir).expect("a data directory");
            let arguments = [command, &["--config", node.config()]].concat();
            replaced = Some(run(&arguments).expect_code(0));
        }
        self.start_nodes();
        self.leader();
        replaced.expect("a node")
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn servers(&self) -> String {
        self.nodes.iter().map(|node| node.client.to_string()).collect::<Vec<_>>().join(",")
    }

    pub fn server(&self, position: usize) -> String {
        self.nodes[position].client.to_string()
    }

    /// A client of these nodes, with the certificate of this test's commands.
    fn client_at(&self, servers: &[SocketAddr]) -> Cluster {
        let client = Cluster::at(servers).expect("addresses").with_timeout(ANSWER_TIMEOUT);
        match CERTIFICATE.with_borrow(Clone::clone).or_else(|| added_certificate(&self.servers())) {
            Some(file) => client.with_tls_cert(file).expect("a certificate"),
            None => client,
        }
    }

    fn addresses_of(&self, is_chosen: impl Fn(&TestNode) -> bool) -> Vec<SocketAddr> {
        self.nodes.iter().filter(|node| is_chosen(node)).map(|node| node.client).collect()
    }

    fn ask(&self, servers: &[SocketAddr]) -> Vec<Row> {
        self.client_at(servers).status_by_name().expect("a socket")
    }

    /// Rows of `status --json`, in order of node ids. A node that is down has a row with an error.
    pub fn status(&self) -> Vec<Value> {
        self.ask(&self.addresses_of(|_| true)).iter().map(node_to_json).collect()
    }

    /// The id that clients see.
    pub fn id(&self) -> String {
        let client = self.client_at(&self.addresses_of(|_| true)).with_timeout(LIMIT);
        let subscriber = client.subscribe(tercet::StartAt::Latest, "").expect("a node");
        subscriber.position().cluster_id.to_string()
    }

    /// One node whose first events retention has deleted.
    pub fn start_trimmed() -> Self {
        let cluster = Self::start_with(1, |settings| {
            settings.log.retention_bytes = Some(8 << 20);
            settings.log.retention_slack_bytes = Some(0);
        });
        cluster.publish([&[b'x'; 1_000_000][..], b"\n"].concat().repeat(35));
        let client = cluster.client_at(&[cluster.nodes[0].client]).with_timeout(LIMIT);
        let mut publisher = client.publisher("ticks").expect("a leader");
        wait_for("retention", || {
            // The leader looks only when there is something to do.
            publisher.publish(Event::new("t", "tick")).expect("a leader");
            (cluster.status()[0]["first_offset"].as_u64() > Some(1)).then_some(())
        });
        cluster
    }

    /// Waits until retention has deleted the event at `offset` on all running nodes. A new leader first needs the settings of
    /// the others.
    pub fn wait_deleted(&self, offset: u64) {
        let running = self.addresses_of(|node| node.is_running() && !node.process.is_frozen());
        // A log without events has no first one.
        let is_deleted = |status: &NodeStatus| status.first_offset.is_none_or(|first| first > offset);
        wait_for("retention", || {
            self.ask(&running).iter().all(|(_, answer)| answer.as_ref().is_ok_and(is_deleted)).then_some(())
        });
    }

    /// Waits until a read of this event fails. After `wait_deleted`, a node can still serve the event until its trim is finished.
    pub fn wait_unreadable(&self, topic: &str, offset: u64) {
        self.wait_deleted(offset);
        let from = offset.to_string();
        let command =
            ["subscribe", "--servers", &self.servers(), "--topic", topic, "--from", &from, "--until-end"];
        wait_for("the end of the trim", || (run(&command).code == Some(1)).then_some(()));
    }

    /// Waits until all running nodes know the same leader, and returns its position in `nodes`.
    pub fn leader(&self) -> usize {
        // A frozen node would delay each look. A node without a process can have one that the test has started itself.
        let servers = self.addresses_of(|node| !node.is_running() || !node.process.is_frozen());
        let position = wait_for("a leader that all running nodes know", || {
            let answers = self.ask(&servers).into_iter().filter_map(|(_, answer)| answer.ok());
            let (leader, _) = agreed_leader(&Vec::from_iter(answers))?;
            self.nodes.iter().position(|node| node.id == leader)
        });
        // A new leader answers only when it has committed its first entry. Some tests want a leader that can't commit.
        let _ = self.client_at(&servers).last_offset();
        position
    }

    /// Waits until all nodes have committed the same log, and returns their statuses.
    pub fn wait_in_sync(&self) -> Vec<Value> {
        wait_for("the same committed log on all nodes", || {
            let rows = self.ask(&self.addresses_of(|_| true));
            let answers: Option<Vec<NodeStatus>> =
                rows.iter().map(|(_, row)| row.as_ref().ok().cloned()).collect();
            are_in_sync(&answers?).then(|| rows.iter().map(node_to_json).collect())
        })
    }

    /// Waits until the log start no longer moves. The leader applies retention every second, so 2.5 s without a change
    /// are enough.
    pub fn wait_log_start(&self) -> Vec<Value> {
        wait_for("a log start that no longer moves", || {
            let before = self.wait_in_sync();
            std::thread::sleep(Duration::from_millis(2500));
            let rows = self.wait_in_sync();
            let same = |(row, before): (&Value, &Value)| {
                row["last_index"] == before["last_index"] && row["first_offset"] == rows[0]["first_offset"]
            };
            rows.iter().zip(&before).all(same).then(|| rows.clone())
        })
    }

    /// Reads all events of a topic from one node.
    pub fn read(&self, position: usize, topic: &str) -> Vec<u8> {
        let ended = run(&["subscribe", "--servers", &self.server(position), "--topic", topic, "--until-end"]);
        assert_eq!(ended.stderr, "");
        ended.expect_code(0).stdout
    }

    /// Lets the cluster forget the ids that these topics have now.
    pub fn forget_ids(&self, pattern: &str) {
        let client = tercet::Cluster::new(&self.servers()).expect("addresses").with_timeout(LIMIT);
        client.change_ids(IdsChange::SetRule { pattern, age_ns: 1, reserve: 0 }).expect("a leader");
        client.change_ids(IdsChange::RemoveRule { pattern }).expect("a leader");
    }

    /// Publishes lines to the topic `t`.
    pub fn publish(&self, lines: impl AsRef<[u8]>) {
        let arguments = ["publish", "--servers", &self.servers(), "--topic", "t"];
        run_with(&arguments, lines.as_ref()).expect_code(0);
    }

    /// Checks that all nodes have the same log, and exactly these lines in the topic `t`.
    pub fn assert_events(&self, lines: &[u8]) {
        let rows = self.wait_in_sync();
        assert!(rows.iter().all(|row| row["log_checksum"] == rows[0]["log_checksum"]), "{rows:?}");
        for position in 0..self.nodes.len() {
            assert!(self.read(position, "t") == lines, "node {} has other events", position + 1);
        }
    }

    pub fn stop_and_verify(&mut self) {
        for node in &mut self.nodes {
            assert_eq!(node.stop(), Some(0), "node {}", node.id);
            let (code, said) = node.verify().expect("the binary starts");
            assert_eq!(code, Some(0), "node {}: {said}", node.id);
        }
    }

    pub fn kill_and_restart(&mut self) {
        self.nodes.iter_mut().for_each(TestNode::kill);
        self.start_nodes();
    }
}

pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a writable directory");
    for file in fs::read_dir(from).expect("a directory") {
        let file = file.expect("an entry");
        let path = file.path();
        let copy = to.join(file.file_name());
        if path.is_dir() {
            copy_dir(&path, &copy);
        } else {
            fs::copy(&path, &copy).expect("a writable directory");
        }
    }
}

/// Reads the lines `sequence offset` of an ack log, without an incomplete last line. A missing file counts as empty.
pub fn read_ack_log(path: &Path) -> Vec<(u64, u64)> {
    let text = fs::read_to_string(path).unwrap_or_default();
    let pair = |line: &str| {
        let (sequence, offset) = line.split_once(' ').expect("two numbers");
        (sequence.parse().expect("a number"), offset.parse().expect("a number"))
    };
    let complete = text.rsplit_once('\n').map_or("", |(complete, _)| complete);
    complete.lines().map(pair).collect()
}
