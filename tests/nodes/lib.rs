//! Formats, starts, adds, stops and verifies real nodes, for `tests/cluster` and for the lab's harness.
//!
//! It is a crate of its own, so that `cargo test` needn't compile the lab. The calls here return errors, and [`TestNode`] adds
//! calls that panic.

#![allow(missing_docs)]

pub mod packed;
mod test_node;

use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::process::Signal;
use tercet_client::NodeStatus;
use tercet_core::protocol::client::NodeRole;
use tercet_node::config::Settings;
use tercet_node::host::node_process::{NodeProcess, append_to, node_command};

pub use self::test_node::{LIMIT, TestNode, wait_for};

/// A node's files and its process. Dropping it kills the process.
pub struct Node<Program> {
    pub id: u16,
    /// The address for clients: the node's proxy, if there is one.
    pub client: SocketAddr,
    /// The address where the node listens for clients.
    pub direct: SocketAddr,
    /// The address where the node listens for other nodes.
    pub peer: SocketAddr,
    /// The address for health checks and metrics, if the settings have one.
    pub http: Option<SocketAddr>,
    pub data_dir: PathBuf,
    /// Its settings file.
    pub config: PathBuf,
    /// A file for the output of all its starts.
    pub log: Option<PathBuf>,
    /// The program `tercet` with its first arguments. Like the next two fields, it applies from the next start.
    pub program: Program,
    /// A command that starts the program, for example in a namespace.
    pub prefix: Vec<OsString>,
    pub variables: Vec<(&'static str, OsString)>,
    pub process: NodeProcess,
    /// The longest wait for the process.
    timeout: Duration,
    /// The output since the last start.
    lines: Arc<Mutex<Vec<String>>>,
}

/// The command of a program with its first arguments. It inherits no variable that names a cluster.
pub fn command_of(program: &[impl AsRef<OsStr>]) -> Command {
    let mut command = Command::new(&program[0]);
    command.args(&program[1..]);
    command.env_remove("TERCET_SERVERS").env_remove("TERCET_CONFIG").env_remove("TERCET_TLS_CERT");
    command
}

impl<Word: AsRef<OsStr>, Program: Deref<Target = [Word]>> Node<Program> {
    /// Writes the settings file into `dir`.
    pub fn create(dir: &Path, settings: &Settings, program: Program, timeout: Duration) -> io::Result<Self> {
        let config = dir.join(format!("node-{}.toml", settings.node_id));
        fs::write(&config, settings.render())?;
        Ok(Self {
            id: settings.node_id.0,
            client: settings.own().client.to_listen(),
            direct: settings.own().client.to_listen(),
            peer: settings.own().peer.to_listen(),
            http: settings.http.listen,
            data_dir: settings.data_dir.clone(),
            config,
            log: None,
            program,
            prefix: Vec::new(),
            variables: Vec::new(),
            process: NodeProcess::default(),
            timeout,
            lines: Arc::default(),
        })
    }

    pub fn settings(&self) -> io::Result<Settings> {
        Settings::from_file(&self.config).map_err(io::Error::other)
    }

    /// Changes the settings. They apply from the next start.
    pub fn change_settings(&self, change: impl FnOnce(&mut Settings)) -> io::Result<()> {
        let mut settings = self.settings()?;
        change(&mut settings);
        fs::write(&self.config, settings.render())
    }

    pub fn set_prefix(&mut self, words: &[&str]) {
        self.prefix = words.iter().map(OsString::from).collect();
    }

    /// Formats the data directory for a new cluster.
    pub fn format(&self) -> io::Result<()> {
        tercet_node::lifecycle::format(&self.settings()?).map(drop).map_err(io::Error::other)
    }

    /// Writes certificates for all nodes of its settings into `dir`.
    pub fn create_certificates(&self, dir: &Path) -> io::Result<()> {
        self.run(&["certs", "--config", &self.config.to_string_lossy(), "--output", &dir.to_string_lossy()])
    }

    /// Formats and starts the node, and waits until the cluster at `servers` has added it. `flags` are for `tercet member add`.
    pub fn join(&mut self, servers: &str, flags: &[&str]) -> io::Result<()> {
        self.run(&["format", "--join", "--config", &self.config.to_string_lossy()])?;
        self.try_launch(&[])?;
        self.try_wait_ready(|| io::Result::Ok(()))?;
        let own = self.settings()?.own().clone();
        let [id, client, peer] = [own.id.to_string(), own.client.to_string(), own.peer.to_string()];
        let add =
            ["member", "add", "--servers", servers, "--node", &id, "--client", &client, "--peer", &peer];
        self.run(&[&add, flags].concat())
    }

    /// Starts `tercet node` with these flags, and does not wait.
    pub fn try_launch(&mut self, flags: &[&str]) -> io::Result<()> {
        let prefix = self.prefix.iter().map(OsString::as_os_str);
        let words: Vec<&OsStr> = prefix.chain(self.program.iter().map(Word::as_ref)).collect();
        let mut command = node_command(command_of(&words), &self.config, flags);
        command.envs(self.variables.iter().cloned());
        // A prefix can put the node into another network namespace.
        let notify_file = (!self.prefix.is_empty()).then(|| self.config.with_extension("notify"));
        if let Some(stale) = notify_file.as_ref().filter(|file| file.exists()) {
            fs::remove_file(stale)?;
        }
        self.lines = Arc::default();
        let lines = Arc::clone(&self.lines);
        let mut append_to_log = self.log.as_deref().map(append_to);
        self.process = NodeProcess::start(command, notify_file.as_deref(), move |line| {
            if let Some(append) = &mut append_to_log {
                append(line);
            }
            lines.lock().expect("no panic").push(line.to_owned());
        })?;
        Ok(())
    }

    /// Waits until the node accepts connections. An error of `check_interrupt` ends the wait.
    pub fn try_wait_ready<E: From<io::Error>>(
        &mut self,
        check_interrupt: impl Fn() -> Result<(), E>,
    ) -> Result<(), E> {
        let deadline = Instant::now() + self.timeout;
        while let Err(end) = self.process.wait_ready(Instant::now() + Duration::from_millis(50)) {
            check_interrupt()?;
            if let Some(status) = end {
                return Err(self.failure(&format!("ended before it was ready ({status})")).into());
            }
            if Instant::now() >= deadline {
                return Err(self.failure(&format!("is not ready after {:?}", self.timeout)).into());
            }
        }
        Ok(())
    }

    /// Waits until the node ends. Returns its exit code, or `None` if a signal ended it.
    pub fn try_wait_end(&mut self) -> io::Result<Option<i32>> {
        let end = self.process.wait_exit(Instant::now() + self.timeout);
        Ok(end.ok_or_else(|| self.failure(&format!("did not end within {:?}", self.timeout)))?.code())
    }

    fn failure(&self, what: &str) -> io::Error {
        io::Error::other(format!("node {} {what}; its last log line: {}", self.id, self.process.last_line()))
    }

    /// Sends SIGKILL and waits for the end.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Sends SIGSTOP and waits until every thread is stopped.
    pub fn freeze(&self) {
        self.process.signal(Signal::STOP);
        let deadline = Instant::now() + self.timeout;
        while !self.process.is_frozen() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_micros(200));
        }
    }

    pub fn resume(&self) {
        self.process.signal(Signal::CONT);
    }

    /// Whether the node has a process, which may be frozen.
    pub fn is_running(&self) -> bool {
        self.process.pid().is_some()
    }

    /// The output since the last start.
    pub fn stderr(&self) -> String {
        self.lines.lock().expect("no panic").join("\n")
    }

    /// The output of all starts, if the node has a file for it.
    pub fn read_log(&self) -> String {
        self.log.as_ref().and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default()
    }

    pub fn count_in_log(&self, text: &str) -> usize {
        self.read_log().matches(text).count()
    }

    /// Runs `tercet log verify` for a stopped node. Returns its exit code (0 intact, 4 damaged) and its messages.
    pub fn verify(&self) -> io::Result<(Option<i32>, String)> {
        self.run_for_code(&["log", "verify", "--data-dir", &self.data_dir.to_string_lossy()])
    }

    /// Runs the node's program with these arguments, which must succeed.
    pub fn run(&self, arguments: &[&str]) -> io::Result<()> {
        match self.run_for_code(arguments)? {
            (Some(0), _) => Ok(()),
            (_, said) => Err(io::Error::other(format!("tercet {}: {said}", arguments.join(" ")))),
        }
    }

    fn run_for_code(&self, arguments: &[&str]) -> io::Result<(Option<i32>, String)> {
        let output = command_of(&self.program).args(arguments).stdin(Stdio::null()).output()?;
        Ok((output.status.code(), String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}

/// A rare failure needs the logs of its own run.
impl<Program> Drop for Node<Program> {
    fn drop(&mut self) {
        if let (true, Ok(lines)) = (std::thread::panicking(), self.lines.lock()) {
            let last = &lines[lines.len().saturating_sub(20)..];
            eprintln!("last lines of node {}:\n{}", self.id, last.join("\n"));
        }
    }
}

/// The leader and its term, if all these nodes name both, and the leader is among them.
pub fn agreed_leader(rows: &[NodeStatus]) -> Option<(u16, u64)> {
    let first = rows.first()?;
    let leader = first.leader_id?;
    let agree = rows.iter().all(|row| row.leader_id == Some(leader) && row.term == first.term);
    let leads = rows.iter().any(|row| row.node_id == leader && row.role == NodeRole::Leader);
    (agree && leads).then_some((leader, first.term))
}

/// Whether these nodes have committed their complete logs at the same index, and have its checksum.
pub fn are_in_sync(rows: &[NodeStatus]) -> bool {
    let indexes = |row: &NodeStatus| [row.last_index, row.commit_index, row.log_checksum_index];
    rows.iter().all(|row| indexes(row) == [rows[0].last_index; 3])
}
