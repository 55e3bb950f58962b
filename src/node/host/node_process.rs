//! A node as a child process. `dev`, `demo` and `bench` use it, and so do the tests and `tercet-lab`.
//!
//! The process can be any program with a node, so this module relies on no flag and no log line. Like systemd, it waits for `READY=1` on
//! a socket. The kernel kills the process when its parent ends, so a killed parent leaves no node behind. A thread passes on each line
//! that the process prints.
//!
//! [`NodeProcess`] starts, signals and kills only its own child, and the process group of that child. In this module, only [`append_to`]
//! writes a file.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, getpid, getppid, kill_process, kill_process_group, set_parent_process_death_signal,
};

use crate::lifecycle::notify::{NOTIFY_SOCKET, REPAIRING, WATCHDOG_USEC};

pub const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns a function that appends lines to a log file. Errors are ignored.
pub fn append_to(log: &Path) -> impl FnMut(&str) + Send + use<> {
    let file = File::options().create(true).append(true).open(log).ok();
    move |line| drop(file.as_ref().map(|mut file| writeln!(file, "{line}")))
}

/// Adds the arguments of `tercet node` to `tercet`, which is the program without a command.
pub fn node_command(mut tercet: Command, config: &Path, flags: &[&str]) -> Command {
    tercet.arg("node").args(flags).arg("--config").arg(config);
    tercet
}

/// Lets the kernel kill the command's process when the thread that has started it ends.
pub fn kill_with_parent(command: &mut Command) -> &mut Command {
    let parent = getpid();
    let arm = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // If the parent has ended before that call, no signal comes.
        if getppid() == Some(parent) { Ok(()) } else { Err(Errno::SRCH.into()) }
    };
    // SAFETY: between `fork` and `exec`, the closure makes two system calls. It allocates nothing and takes no lock.
    unsafe { command.pre_exec(arm) }
}

/// Binds a socket for the notifications of the command's process, and gives the command its address.
fn bind_notify_socket(command: &mut Command, file: Option<&Path>) -> io::Result<UnixDatagram> {
    let socket = if let Some(file) = file {
        command.env(NOTIFY_SOCKET, file);
        UnixDatagram::bind(file)?
    } else {
        // An abstract name needs no directory with a short path, and leaves no file behind.
        let name = format!("tercet-{:016x}", RandomState::new().hash_one(std::process::id()));
        command.env(NOTIFY_SOCKET, format!("@{name}"));
        UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?)?
    };
    command.env_remove(WATCHDOG_USEC);
    socket.set_nonblocking(true)?;
    Ok(socket)
}

struct Running {
    child: Child,
    notify_socket: UnixDatagram,
    output_reader: JoinHandle<()>,
}

impl Running {
    /// Also ends the processes that a script has started. They would keep the node's ports, and the pipe of its output.
    fn kill_group(&self) {
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
    }
}

/// Dropping this value kills the process. The default has no process.
#[derive(Default)]
pub struct NodeProcess {
    /// `None`: no process was started, or its end has been collected.
    running: Option<Running>,
    is_ready: bool,
    /// The thread that reads the node's output updates this value.
    last_line: Arc<Mutex<String>>,
}

impl NodeProcess {
    /// Starts `command`, which runs a node. `on_line` gets the lines of its stdout and stderr.
    ///
    /// A command that enters another network namespace needs `notify_file`, an unused path for a socket.
    pub fn start(
        mut command: Command,
        notify_file: Option<&Path>,
        mut on_line: impl FnMut(&str) + Send + 'static,
    ) -> io::Result<Self> {
        let notify_socket = bind_notify_socket(&mut command, notify_file)?;
        let (output, writer) = io::pipe()?;
        // Ctrl-C in a terminal must reach only this process, which then stops the nodes.
        let child = kill_with_parent(&mut command)
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .spawn()?;
        let last_line = Arc::<Mutex<String>>::default();
        let shared = Arc::clone(&last_line);
        let output_reader = std::thread::spawn(move || {
            // Reads bytes, because a line that is not UTF-8 must not close the pipe.
            for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line).into_owned();
                on_line(&line);
                *shared.lock() = line;
            }
        });
        Ok(Self {
            running: Some(Running { child, notify_socket, output_reader }),
            is_ready: false,
            last_line,
        })
    }

    /// Waits until the node accepts connections. Unlike systemd, this call also waits for the end of a repair.
    ///
    /// # Errors
    /// How the process has ended, or `None` if the time is over.
    pub fn wait_ready(&mut self, deadline: Instant) -> Result<(), Option<ExitStatus>> {
        loop {
            self.read_notifications();
            if self.is_ready {
                return Ok(());
            }
            let end = self.take_exit_status();
            if end.is_some() || Instant::now() >= deadline {
                return Err(end);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn read_notifications(&mut self) {
        let Some(Running { notify_socket, .. }) = &self.running else { return };
        let mut bytes = [0; 4096];
        while let Ok(count) = notify_socket.recv(&mut bytes) {
            let message = String::from_utf8_lossy(&bytes[..count]);
            self.is_ready |= message != REPAIRING && message.lines().any(|line| line == "READY=1");
        }
    }

    pub fn last_line(&self) -> String {
        self.last_line.lock().clone()
    }

    pub fn pid(&self) -> Option<u32> {
        self.running.as_ref().map(|running| running.child.id())
    }

    /// How the process has ended, if it has. Returned once, after the last line of its log.
    pub fn take_exit_status(&mut self) -> Option<ExitStatus> {
        // A program that sends its own notifications could block at a full socket.
        self.read_notifications();
        let status = self.running.as_mut()?.child.try_wait().ok()??;
        let ended = self.running.take()?;
        ended.kill_group();
        let _ = ended.output_reader.join();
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
        if let Some(mut running) = self.running.take() {
            running.kill_group();
            // The process may have left its group.
            let _ = running.child.kill();
            let _ = running.child.wait();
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
