//! `tercet lock`, and the lock of the library.

use std::assert_matches;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tercet::Error;

use super::tables::{client, printed};
use crate::cluster::{
    CommandOutput, LIMIT, Running, TestCluster, signal_pid, spawn_program, tercet, wait_for,
};
use crate::needs::{Skip, require, skip};

/// `$0` of the script is the file `out` beside the nodes.
fn lock(cluster: &TestCluster, options: &[&str], script: &str) -> Running {
    let servers = cluster.servers();
    let file = cluster.path("out").display().to_string();
    let first = ["lock", "job", "--servers", &servers, "--timeout", "60s"];
    spawn_program(tercet().args(first).args(options).args(["--", "sh", "-c", script, &file]).process_group(0))
}

/// Starts a command with a child that ignores SIGTERM. Returns the id of that child too.
fn start_stubborn(cluster: &TestCluster, expiry: &str) -> (Running, String) {
    let _ = fs::remove_file(cluster.path("out"));
    let script = "trap '' TERM; setsid sleep 600 & echo $! > $0; wait";
    let running = lock(cluster, &["--expire", expiry], script);
    (running, wait_started(cluster))
}

fn wait_started(cluster: &TestCluster) -> String {
    wait_for("the command", || {
        fs::read_to_string(cluster.path("out")).ok()?.strip_suffix('\n').map(str::to_owned)
    })
}

fn wait_ended(pid: &str) {
    let stat = Path::new("/proc").join(pid).join("stat");
    wait_for("the end of the command", || {
        (!fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z "))).then_some(())
    });
}

/// `tercet lock` waits only a second for its release, and a busy node can need longer. The command has printed its token.
fn delete_if_unreleased(cluster: &TestCluster, ended: &CommandOutput) {
    if ended.stderr.contains("is not confirmed") {
        let token = ended.text().trim().parse().expect("a token");
        let deleted = client(cluster).table("locks").expect("a name").delete_if("job", token);
        assert_matches!(deleted, Ok(_) | Err(Error::Conflict { .. }));
    }
}

#[test]
fn commands_take_turns_with_rising_tokens() {
    let cluster = TestCluster::start(1);
    let script = "echo $TERCET_LOCK_TOKEN | tee -a $0; sleep 0.05; echo $TERCET_LOCK_TOKEN >> $0; exit 7";
    std::thread::scope(|scope| {
        for _ in 0..4 {
            // Without a release, the next command would wait for an hour.
            let running = lock(&cluster, &["--expire", "1h"], script);
            scope.spawn(|| delete_if_unreleased(&cluster, &running.wait().expect_code(7)));
        }
    });
    let lines = fs::read_to_string(cluster.path("out")).expect("a file");
    let mut tokens: Vec<u64> = lines.lines().map(|line| line.parse().expect("a token")).collect();
    assert!(tokens.is_sorted(), "{tokens:?}");
    tokens.dedup();
    assert_eq!((tokens.len(), printed(&cluster, "list locks")), (4, String::new()));
}

#[test]
fn ended_pipeline_never_succeeds() {
    let cluster = TestCluster::start(1);
    let script = "sleep 600 | (echo started > $0; read line; echo committed > $0); true";
    for _ in 0..10 {
        let running = lock(&cluster, &[], script);
        wait_started(&cluster);
        running.signal(Signal::TERM);
        running.wait().expect_code(143);
        assert_eq!(wait_started(&cluster), "started");
        fs::remove_file(cluster.path("out")).expect("a file");
    }
}

#[test]
fn later_signal_ends_the_step_at_once() {
    let cluster = TestCluster::start(1);
    let running =
        lock(&cluster, &["--expire", "1h"], "trap : HUP; kill -HUP 0; sleep 1; sleep 600 & echo > $0; wait");
    wait_started(&cluster);
    running.signal(Signal::TERM);
    let stderr = running.wait().expect_code(143).stderr;
    assert!(stderr.contains("sent SIGTERM"), "{stderr}");
}

#[test]
fn sigint_after_the_command_ends_the_script() {
    let cluster = TestCluster::start(1);
    // The step gets SIGTERM only when `tercet lock` knows of the command's end.
    let script = "trap : INT; kill -INT 0; sleep 0.5; \
                  (trap 'echo > $0' TERM; kill -9 $$; until [ -e $0.done ]; do sleep 0.05; done) & wait";
    let running = lock(&cluster, &["--expire", "1h"], script);
    wait_started(&cluster);
    running.signal(Signal::PIPE);
    running.signal(Signal::INT);
    fs::write(cluster.path("out.done"), "").expect("a writable directory");
    let ended = running.wait();
    assert_eq!(ended.code, None);
}

#[test]
fn taken_lock_runs_no_command() {
    let cluster = TestCluster::start(1);
    let mut locks = client(&cluster).table("locks").expect("a name");
    let held = locks.lock("job", 10 * LIMIT, Duration::ZERO).expect("a leader").expect("a free lock");
    lock(&cluster, &["--wait", "0"], "echo ran").wait().expect_code(1).expect_line("another program has");
    assert!(locks.lock("job", LIMIT, Duration::from_millis(10)).expect("a leader").is_none());
    assert_matches!(locks.lock("job", Duration::from_millis(99), LIMIT), Err(Error::BadName(_)));
    let waiting = lock(&cluster, &[], "echo ran");
    assert!(held.is_held() && held.release().is_ok() && !held.is_held());
    assert_eq!(waiting.wait().expect_code(0).text(), "ran\n");
}

#[test]
fn command_ends_with_its_lock() {
    let cluster = TestCluster::start(1);
    for signal in [Signal::KILL, Signal::STOP] {
        let (running, pid) = start_stubborn(&cluster, "2s");
        running.signal(signal);
        wait_ended(&pid);
        running.signal(Signal::KILL);
    }
    let (running, pid) = start_stubborn(&cluster, "2s");
    printed(&cluster, "put locks job thief");
    running.wait().expect_code(3);
    wait_ended(&pid);
    assert_eq!(printed(&cluster, "get locks job"), "thief");
}

#[test]
fn signals_leave_no_process_of_the_command() {
    let cluster = TestCluster::start(1);
    let script = "setsid sleep 600 & echo $! > $0; wait";
    for (signal, is_for_group) in [(Signal::TERM, false), (Signal::KILL, true)] {
        let _ = fs::remove_file(cluster.path("out"));
        let running = lock(&cluster, &["--expire", "2s"], script);
        let pid = wait_started(&cluster);
        if is_for_group {
            let group = Pid::from_raw(running.pid() as i32).expect("a process");
            kill_process_group(group, signal).expect("its own group");
        } else {
            running.signal(signal);
        }
        wait_ended(&pid);
    }
}

#[test]
fn step_of_a_stopped_script_can_clean_up() {
    let cluster = TestCluster::start(1);
    let step = "trap 'sleep 1; echo saved; exit' TERM; echo > $0; while :; do sleep 0.05; done";
    let running = lock(&cluster, &[], &format!("trap 'exit 0' TERM; ({step}) & wait"));
    wait_started(&cluster);
    running.signal(Signal::TERM);
    let ended = running.wait().expect_code(0);
    assert_eq!(ended.text(), "saved\n");
    assert!(ended.stderr.contains("warning: sent SIGTERM to process"), "{}", ended.stderr);
}

#[test]
fn it_does_what_flock_and_timeout_do() {
    require(&["python3", "flock", "timeout", "setsid"]);
    let cluster = TestCluster::start(1);
    let mut cases = Command::new("python3");
    cases.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/cli/lock_cases.py"));
    cases.arg(tercet().get_program()).env("TERCET_SERVERS", cluster.servers()).current_dir(cluster.path(""));
    cases.env("NODE_PID", cluster.nodes[0].pid().to_string());
    // The script limits the time of each case, so this needs no limit for all of them.
    let ended = cases.output().expect("python3 starts");
    let printed = [ended.stdout, ended.stderr].concat();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&printed));
}

/// Runs `tercet lock` through another program, whose words are separated by spaces.
fn lock_through(cluster: &TestCluster, program: &str, expiry: &str, script: &str) -> Running {
    let mut command = Command::new("env");
    command.args(program.split(' ')).arg(tercet().get_program());
    command.args(["lock", "job", "--timeout", "60s", "--expire", expiry, "--", "sh", "-c", script]);
    spawn_program(command.env("TERCET_SERVERS", cluster.servers()).current_dir(cluster.path("")))
}

#[test]
fn process_of_another_user_is_named() {
    require(&["setpriv"]);
    let probe =
        spawn_program(Command::new("setpriv").args(["--bounding-set", "-kill", "--reuid", "65534", "true"]))
            .wait();
    if probe.code != Some(0) {
        return skip(Skip::NotPermitted, probe.stderr);
    }
    let cluster = TestCluster::start(1);
    let script = "exec setpriv --reuid 65534 sh -c 'echo $$; exec sleep 600' >out 2>/dev/null";
    let running = lock_through(&cluster, "setpriv --bounding-set -kill --inh-caps -kill", "3s", script);
    let pid = wait_started(&cluster);
    printed(&cluster, "put locks job thief");
    let stderr = running.wait().expect_code(3).stderr;
    signal_pid(pid.parse().expect("a number"), Signal::KILL);
    assert!(
        stderr.contains(&format!("but process {pid} (")) && !stderr.contains("ended the command"),
        "{stderr}"
    );
}

#[test]
fn slow_writes_end_the_attempt() {
    require(&["strace"]);
    let cluster = TestCluster::start(1);
    let slow = "strace -f -o /dev/null -e inject=sendto,sendmsg,writev:delay_enter=60000";
    let refused = lock_through(&cluster, slow, "100ms", "echo ran").wait().expect_code(3);
    assert_eq!(refused.expect_line("use a longer expiry than 100ms").text(), "");
}

#[test]
fn release_reports_a_deleted_row() {
    let cluster = TestCluster::start(1);
    let mut locks = client(&cluster).table("locks").expect("a name");
    let held = locks.lock("job", 10 * LIMIT, LIMIT).expect("a leader").expect("a free lock");
    locks.delete("job").expect("a leader");
    // The release waits only a second for the cluster, and the next call has its result.
    wait_for("the loss", || matches!(held.release(), Err(Error::LockLost { .. })).then_some(()));
}

#[test]
fn copy_of_its_row_revives_no_lock() {
    let cluster = TestCluster::start(1);
    let mut locks = client(&cluster).table("locks").expect("a name");
    let held = locks.lock("job", 10 * LIMIT, LIMIT).expect("a leader").expect("a free lock");
    let row = locks.get("job").expect("a leader").expect("the lock's row");
    locks.delete("job").and_then(|_| locks.put("job", row.value)).expect("a leader");
    wait_for("the loss", || matches!(held.release(), Err(Error::LockLost { .. })).then_some(()));
}

#[test]
fn outage_is_no_busy_lock() {
    let mut cluster = TestCluster::start(2);
    printed(&cluster, "put locks job other");
    let mut locks = client(&cluster).with_timeout(Duration::from_secs(5)).table("locks").expect("a name");
    let waiter = std::thread::spawn(move || locks.lock("job", LIMIT, Duration::from_secs(4)));
    std::thread::sleep(Duration::from_millis(500));
    cluster.nodes[1].kill();
    let has_ended_before = waiter.is_finished();
    assert!(waiter.join().expect("no panic").is_err() || has_ended_before);
}

#[test]
fn unconfirmed_release_gets_a_warning() {
    let mut cluster = TestCluster::start(1);
    let running = lock(&cluster, &["--expire", "1h"], "echo > $0; cat");
    wait_started(&cluster);
    cluster.nodes[0].kill();
    let stderr = running.wait().expect_code(0).stderr;
    assert!(stderr.contains("is not confirmed, so it can stay taken"), "{stderr}");
}

#[test]
fn holder_learns_of_a_loss_without_the_cluster() {
    let mut cluster = TestCluster::start(1);
    let mut locks = client(&cluster).table("locks").expect("a name");
    let held = locks.lock("job", Duration::from_secs(1), LIMIT).expect("a leader").expect("a free lock");
    cluster.nodes[0].kill();
    assert!(held.wait_until_lost(LIMIT));
    cluster.nodes[0].start();
    assert_matches!(held.release(), Err(Error::LockLost { .. }));
    let next = locks.lock("job", LIMIT, LIMIT).expect("a leader").expect("it has expired");
    assert!(next.token() > held.token() && !held.is_held());
}
