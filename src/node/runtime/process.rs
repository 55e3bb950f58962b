//! Starts the process of a service, and kills it.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, getpid, getppid, kill_process_group, set_parent_process_death_signal};
use rustix::thread::{sched_getaffinity, sched_setaffinity};
use tercet_core::base::service::ServiceKind;
use tercet_core::base::text::shown;
use tercet_core::net::shared_memory::Pipe;

use crate::agent::service::child::{Child, ChildSettings, Process};
use crate::agent::service::{Interrupt, Machine, ServicePlan};
use crate::settings::{IdleStrategy, ServiceCommand, Settings};

/// A process has ended this long after its connection, at the latest.
const EXIT_WAIT: Duration = Duration::from_secs(1);
/// A process has this long to exit after the node has closed its connection.
const CLEAN_EXIT_WAIT: Duration = Duration::from_millis(100);
/// If memory runs out, the kernel should end the service, and not the node.
const OOM_SCORE: &str = "500";

/// The service of a node's `[[services]]`.
pub fn plan_process(service: &ServiceCommand, settings: &Settings) -> ServicePlan {
    let ServiceCommand { name, command } = service.clone();
    let spins = settings.threads.idle == IdleStrategy::Spin && settings.threads.service.is_some();
    let state_bytes_max = settings.limits.service_state_bytes_max;
    let create = move |interrupt| {
        let child =
            start_process(&command, ChildSettings { name: &name, spins, state_bytes_max }, interrupt)?;
        Ok(Machine::Program(Box::new(child)))
    };
    ServicePlan {
        kind: ServiceKind::Program,
        name: service.name.clone(),
        version: String::new(),
        create: Arc::new(create),
    }
}

/// The process dies with the calling thread.
pub fn start_process(
    command: &[String],
    settings: ChildSettings<'_>,
    interrupt: Interrupt,
) -> Result<Child, String> {
    let (program, arguments) = command.split_first().ok_or("the service has no command")?;
    let spawn = || {
        let (pipe, input) = Pipe::offer()?;
        let mut command = Command::new(program);
        // In its own group, the child doesn't get the terminal's Ctrl-C, and so works until the node has stopped.
        command.args(arguments).stdin(Stdio::from(input)).process_group(0);
        for name in ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"] {
            command.env_remove(name);
        }
        let node = getpid();
        // This thread may be pinned, but the main thread has all cores that no thread spins on.
        let cores = sched_getaffinity(Some(node))?;
        let prepare = move || {
            set_parent_process_death_signal(Some(Signal::KILL))?;
            sched_setaffinity(None, &cores)?;
            if getppid() == Some(node) { Ok(()) } else { Err(io::ErrorKind::NotConnected.into()) }
        };
        // SAFETY: `prepare` only makes system calls. It takes no lock, and allocates nothing.
        let process = unsafe { command.pre_exec(prepare) }.spawn()?;
        Ok::<_, io::Error>((pipe, process))
    };
    let (pipe, process) = spawn().map_err(|error| format!("cannot start '{}': {error}", shown(program)))?;
    // Without the right to change the score, the child keeps that of the node.
    let _ = std::fs::write(format!("/proc/{}/oom_score_adj", process.id()), OOM_SCORE);
    Ok(Child::connect(Box::new(pipe), Box::new(OwnProcess(process)), settings, interrupt))
}

struct OwnProcess(std::process::Child);

impl Process for OwnProcess {
    fn find_exit(&mut self, is_expected: bool) -> Option<String> {
        self.wait_for_exit(if is_expected { EXIT_WAIT } else { Duration::ZERO })
    }
}

impl OwnProcess {
    fn wait_for_exit(&mut self, limit: Duration) -> Option<String> {
        let started = Instant::now();
        loop {
            match self.0.try_wait() {
                Ok(None) if started.elapsed() < limit => std::thread::sleep(Duration::from_millis(1)),
                Ok(status) => return status.map(|status| status.to_string()),
                Err(error) => return Some(error.to_string()),
            }
        }
    }
}

impl Drop for OwnProcess {
    fn drop(&mut self) {
        self.wait_for_exit(CLEAN_EXIT_WAIT);
        // The command can be a script that has started the program. These calls fail only if the processes have ended.
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
