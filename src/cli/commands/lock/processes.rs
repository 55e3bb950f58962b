//! Finds and ends the processes of a command. A process group would miss those that have left it, so this follows their parents.
//!
//! The caller is a subreaper (`adopt_orphans`): it becomes the parent of orphans, so each process of the command stays its descendant
//! in `/proc`. Processes can fork during the search. So they first get SIGSTOP, then the real signal, and then SIGCONT.
//!
//! The *guard* is the process between `tercet lock` and its command (`guard.rs`).

use std::ffi::{CStr, c_int};
use std::time::{Duration, Instant};
use std::{fmt, fs, io};

use rustix::io::Errno;
use rustix::process::{self, Pid, WaitOptions};
use tercet_client::system::boot_ns;
use tercet_core::base::text::escape;

pub const GUARD_NAME: &CStr = c"lock-guard";
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A killed process needs time to free its memory.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// `kill_descendants` gives up after this many searches that have killed nothing. One search is not enough, because it can miss a process
/// whose parent ends meanwhile.
const SEARCHES_WITHOUT_KILL_MAX: usize = 20;

pub struct Process {
    pub pid: Pid,
    parent: Pid,
    name: String,
}

impl Process {
    fn read(entry: &fs::DirEntry) -> Option<Self> {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The name is in parentheses, and can contain anything.
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
        let parent = Pid::from_raw(fields.split_whitespace().nth(1)?.parse().ok()?)?;
        Some(Self { pid, parent, name: escape(name.as_bytes()) })
    }
}

pub fn describe(processes: &[Process]) -> String {
    let names =
        Vec::from_iter(processes.iter().map(|it| format!("{} ({})", it.pid.as_raw_nonzero(), it.name)));
    match &names[..] {
        [] => "a process".to_owned(),
        [name] => format!("process {name}"),
        names => format!("processes {}", names.join(", ")),
    }
}

/// The processes that run after SIGKILL. The list is empty if `/proc` hides them.
pub struct Survivors {
    processes: Vec<Process>,
}

impl fmt::Display for Survivors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.processes.len() {
            ..=1 => write!(f, "{} of the command still runs; end it", describe(&self.processes))?,
            _ => write!(f, "{} of the command still run; end them", describe(&self.processes))?,
        }
        write!(f, ". If the command changes its user, run `tercet lock` as that user")
    }
}

/// Checks that `/proc` shows this process under its own id. Otherwise the search would miss the command's children, and they would run
/// on without the lock.
pub fn check_proc() -> Result<(), &'static str> {
    match fs::read_link("/proc/self") {
        Ok(id) if id.as_os_str() == std::process::id().to_string().as_str() => Ok(()),
        _ => Err(
            "/proc is missing or belongs to another PID namespace; mount it, for example with `unshare --mount-proc`",
        ),
    }
}

/// From now on, a process whose parent has ended stays a descendant of this one.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(process::set_child_subreaper(Some(process::getpid()))?)
}

/// Sends a signal to each process. Returns the processes that did not get it, because they belong to another user.
pub fn send_to_all<'a>(pids: impl Iterator<Item = &'a Pid>, number: c_int) -> Vec<Pid> {
    pids.copied().filter(|pid| !send_signal(*pid, number)).collect()
}

/// False: the process belongs to another user.
fn send_signal(pid: Pid, number: c_int) -> bool {
    // SAFETY: the call takes no memory, and the id is that of one process.
    let result = unsafe { libc::kill(pid.as_raw_nonzero().get(), number) };
    result == 0 || io::Error::last_os_error().kind() != io::ErrorKind::PermissionDenied
}

/// Reads this file in `/proc` for each thread of a process. Threads that end meanwhile are left out.
fn read_of_threads(pid: Pid, file: &str) -> impl Iterator<Item = Vec<u8>> {
    let threads =
        fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).into_iter().flatten().flatten();
    threads.flat_map(move |thread| fs::read(thread.path().join(file)))
}

pub fn list_children(parent: Pid) -> Vec<Pid> {
    // A search of all processes is the last resort: a short step of a script can end meanwhile, and Bash then ignores SIGINT.
    if fs::metadata("/proc/thread-self/children").is_err() {
        return find_descendants().iter().filter(|it| it.parent == parent).map(|it| it.pid).collect();
    }
    let ids = Vec::from_iter(read_of_threads(parent, "children").flatten());
    String::from_utf8_lossy(&ids)
        .split_whitespace()
        .filter_map(|id| Pid::from_raw(id.parse().ok()?))
        .collect()
}

/// The states of a process's threads, as `ps` shows them.
fn read_states(pid: Pid) -> Vec<u8> {
    let state = |stat: Vec<u8>| stat.rsplit(|byte| *byte == b')').next()?.get(1).copied();
    read_of_threads(pid, "stat").filter_map(state).collect()
}

pub fn is_stopped(pid: Pid) -> bool {
    read_states(pid).contains(&b'T')
}

pub fn is_zombie(pid: Pid) -> bool {
    read_states(pid) == b"Z"
}

/// Whether all threads sleep (`S`) or have ended (`Z`). A signal wakes a process, so an idle process has handled its signals.
pub fn is_idle(pid: Pid) -> bool {
    read_states(pid).iter().all(|state| b"SZ".contains(state))
}

pub fn has_child(pid: Pid) -> bool {
    list_children(process::getpid()).contains(&pid)
}

/// Stops the wanted descendants of `root`, and returns them with parents first.
///
/// All processes must have their signal before any process runs again.
/// Otherwise the reader of a pipe can succeed, because its writer has died.
fn stop_below(root: Pid, is_wanted: impl Fn(Pid) -> bool) -> Vec<Pid> {
    let mut tree = vec![root];
    // A process can finish a `fork` after its SIGSTOP was sent. The second pass finds that child.
    for _ in 0..2 {
        let mut next = 0;
        while let Some(parent) = tree.get(next).copied() {
            let mut children = list_children(parent);
            children.retain(|child| !tree.contains(child) && is_wanted(*child));
            send_to_all(children.iter(), libc::SIGSTOP);
            tree.extend(children);
            next += 1;
        }
    }
    tree.split_off(1)
}

fn stop_descendants() -> Vec<Process> {
    stop_below(process::getpid(), |_| true);
    find_descendants()
}

/// Sends SIGTERM to the descendants, except nested guards and their commands. Returns the processes that have got it.
pub fn terminate_descendants() -> Vec<Process> {
    let mut descendants = stop_descendants();
    let stopped = Vec::from_iter(descendants.iter().map(|it| it.pid));
    // A nested `tercet lock` passes the signal on to its own command.
    let mut nested = Vec::new();
    for Process { pid, parent, name } in &descendants {
        let is_nested_guard = || name.as_bytes() == GUARD_NAME.to_bytes() && *parent != process::getpid();
        if nested.contains(parent) || is_nested_guard() {
            nested.push(*pid);
        }
    }
    descendants.retain(|it| !nested.contains(&it.pid) && send_signal(it.pid, libc::SIGTERM));
    send_to_all(stopped.iter().rev(), libc::SIGCONT);
    descendants
}

/// Sends SIGTERM to all descendants, and waits for their end. At the boot time `kill_ns`, the remaining processes get SIGKILL.
pub fn end_descendants(kill_ns: u64) -> Result<(), Survivors> {
    // The command of a nested `tercet lock` is included, because its own guard may have no time to pass the signal on.
    let all = Vec::from_iter(stop_descendants().iter().map(|it| it.pid));
    send_to_all(all.iter(), libc::SIGTERM);
    send_to_all(all.iter().rev(), libc::SIGCONT);
    while has_children() && boot_ns() < kill_ns {
        std::thread::sleep(POLL_INTERVAL);
    }
    kill_descendants()
}

pub fn kill_descendants() -> Result<(), Survivors> {
    let started = Instant::now();
    let mut searches_without_kill = 0;
    // A process can start another one between the search and the signal.
    while has_children() {
        let descendants = stop_descendants();
        let killed = descendants.iter().filter(|it| send_signal(it.pid, libc::SIGKILL)).count();
        searches_without_kill += usize::from(killed == 0);
        std::thread::sleep(POLL_INTERVAL);
        let is_hopeless =
            searches_without_kill >= SEARCHES_WITHOUT_KILL_MAX || started.elapsed() > KILL_TIMEOUT;
        if is_hopeless && has_children() {
            return Err(Survivors { processes: descendants });
        }
    }
    Ok(())
}

/// Whether this process has a child that has not ended. It reaps the ended children, and discards their exit statuses.
pub fn has_children() -> bool {
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            result => return !matches!(result, Err(Errno::CHILD)),
        }
    }
}

/// Stops and returns the command and the descendants that share its process group. The guard of a nested `tercet lock` has another
/// group, so its command is left out.
pub fn stop_job(command: Pid) -> Vec<Pid> {
    let group = process_group_of(command);
    send_signal(command, libc::SIGSTOP);
    [vec![command], stop_below(command, |pid| process_group_of(pid) == group)].concat()
}

/// Zero: the process group belongs to another PID namespace. Negative: the process no longer exists.
pub fn process_group_of(pid: Pid) -> libc::pid_t {
    // SAFETY: the call takes no memory.
    unsafe { libc::getpgid(pid.as_raw_nonzero().get()) }
}

/// Parents come before their children.
pub fn find_descendants() -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut others = Vec::from_iter(entries.filter_map(|entry| Process::read(&entry)));
    let mut found = Vec::new();
    let mut parents = vec![process::getpid()];
    while let Some(parent) = parents.pop() {
        for child in others.extract_if(.., |other| other.parent == parent) {
            parents.push(child.pid);
            found.push(child);
        }
    }
    found
}
