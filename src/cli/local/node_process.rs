//! A node as a child process. `dev`, `demo` and `bench` use it, and so do the tests and `tercet-lab`.
//!
//! A thread reads the node's stderr, passes each line on, and notes the line `node is ready`. The node gets `--die-with-parent`, so a
//! killed parent leaves no node behind.
//!
//! [`NodeProcess`] starts, signals and kills only its own child. In this module, only [`append_to`] writes a file.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns a function that appends lines to a log file. Errors are ignored.
pub fn append_to(log: &Path) -> impl FnMut(&str) + Send + use<> {
    let file = File::options().create(true).append(true).open(log).ok();
    move |line| drop(file.as_ref().map(|mut file| writeln!(file, "{line}")))
}

#[derive(Default)]
struct Output {
    is_ready: bool,
    last_line: String,
}

struct Running {
    child: Child,
    stderr_reader: JoinHandle<()>,
}

/// Dropping this value kills the process. The default has no process.
#[derive(Default)]
pub struct NodeProcess {
    /// `None`: no process was started, or its end has been collected.
    running: Option<Running>,
    /// The thread that reads the node's stderr updates this value.
    output: Arc<Mutex<Output>>,
}

impl NodeProcess {
    /// `tercet` is the program, without a command. `on_line` gets the node's log.
    pub fn start(
        mut tercet: Command,
        config: &Path,
        flags: &[&str],
        mut on_line: impl FnMut(&str) + Send + 'static,
    ) -> io::Result<Self> {
        tercet.args(["node", "--die-with-parent"]).args(flags).arg("--config").arg(config);
        // Ctrl-C in a terminal must reach only this process, which then stops the nodes.
        let mut child = tercet
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let stderr = child.stderr.take().expect("stderr is a pipe");
        let output = Arc::<Mutex<Output>>::default();
        let shared = Arc::clone(&output);
        let stderr_reader = std::thread::spawn(move || {
            // Reads bytes, because a line that is not UTF-8 must not close the pipe.
            for line in BufReader::new(stderr).split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line).into_owned();
                on_line(&line);
                let mut output = shared.lock();
                output.is_ready |= line == "node is ready";
                output.last_line = line;
            }
        });
        Ok(Self { running: Some(Running { child, stderr_reader }), output })
    }

    /// # Errors
    /// How the process has ended, or `None` if the time is over.
    pub fn wait_ready(&mut self, deadline: Instant) -> Result<(), Option<ExitStatus>> {
        while !self.output.lock().is_ready {
            let end = self.take_exit_status();
            if end.is_some() || Instant::now() >= deadline {
                return Err(end);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    pub fn last_line(&self) -> String {
        self.output.lock().last_line.clone()
    }

    pub fn pid(&self) -> Option<u32> {
        self.running.as_ref().map(|running| running.child.id())
    }

    /// How the process has ended, if it has. Returned once, after the last line of its log.
    pub fn take_exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.running.as_mut()?.child.try_wait().ok()??;
        let ended = self.running.take()?;
        let _ = ended.stderr_reader.join();
        Some(status)
    }

    pub fn signal(&self, signal: Signal) {
        if let Some(Running { child, .. }) = &self.running {
            let _ = kill_process(Pid::from_child(child), signal);
        }
    }

    /// Whether no thread runs any more, after SIGSTOP.
    pub fn is_frozen(&self) -> bool {
        let tasks = self.pid().and_then(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok());
        let mut stats = tasks
            .into_iter()
            .flatten()
            .flatten()
            .flat_map(|task| fs::read_to_string(task.path().join("stat")));
        // The states are `T` for stopped, `t` for stopped by a debugger, and `Z` for ended.
        stats.all(|stat| stat.rsplit_once(") ").is_none_or(|(_, state)| state.starts_with(['T', 't', 'Z'])))
    }

    /// Sends SIGKILL and waits for the end.
    pub fn kill(&mut self) {
        if let Some(Running { mut child, .. }) = self.running.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// `None`: there is no process, or it was killed at the deadline.
    pub fn wait_exit(&mut self, deadline: Instant) -> Option<ExitStatus> {
        while self.running.is_some() && Instant::now() < deadline {
            if let Some(status) = self.take_exit_status() {
                return Some(status);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.kill();
        None
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.kill();
    }
}
