//! Stdin, stdout and stderr can be pipes in non-blocking mode, sockets, or /dev/null.

use std::fs::OpenOptions;
use std::io::{PipeReader, PipeWriter, Read, Write, pipe};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use rustix::io::ioctl_fionbio;
use rustix::pipe::fcntl_setpipe_size;
use rustix::process::Signal;

use crate::cluster::{TestCluster, run, signal_pid, tercet, wait_for};

/// Most commands reach their input and output in this time. Otherwise a test proves less, but never fails.
const START_TIME: Duration = Duration::from_millis(300);

/// A pipe that is full, and doesn't block. Also returns how many bytes it has.
fn fill_pipe() -> (PipeReader, PipeWriter, usize) {
    fill_pipe_of(64 << 10)
}

/// Like [`fill_pipe`], with a capacity in bytes.
fn fill_pipe_of(capacity: usize) -> (PipeReader, PipeWriter, usize) {
    let (reader, mut writer) = pipe().expect("a pipe");
    fcntl_setpipe_size(&writer, capacity).expect("a capacity");
    ioctl_fionbio(&writer, true).expect("a mode");
    let mut filled = 0;
    while let Ok(written) = writer.write(&[b'-'; 4096]) {
        filled += written;
    }
    (reader, writer, filled)
}

/// Runs a command whose stdout is full at first. Returns what it prints.
fn run_with_full_stdout(arguments: &[&str]) -> Vec<u8> {
    let (mut reader, writer, filled) = fill_pipe();
    let mut child = tercet().args(arguments).stdout(writer).spawn().expect("the binary starts");
    std::thread::sleep(START_TIME);
    let mut printed = Vec::new();
    reader.read_to_end(&mut printed).expect("an output");
    assert_eq!(child.wait().expect("a child").code(), Some(0), "{arguments:?}");
    printed.split_off(filled)
}

#[test]
fn non_blocking_pipes_are_awaited() {
    let mut cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let lines = "an event of about fifty bytes, as logs often have them\n".repeat(5000);
    cluster.publish(&lines);
    let (reader, mut writer) = pipe().expect("a pipe");
    ioctl_fionbio(&reader, true).expect("a mode");
    let publish = ["publish", "--servers", &servers, "--topic", "slow"];
    let mut child =
        tercet().args(publish).stdin(reader).stdout(Stdio::null()).spawn().expect("the binary starts");
    std::thread::sleep(START_TIME);
    writer.write_all(b"late\n").expect("a reader");
    drop(writer);
    assert_eq!(child.wait().expect("a child").code(), Some(0));

    let all = lines + "late\n";
    let subscribe = ["subscribe", "--until-end", "--servers", &servers];
    assert!(run_with_full_stdout(&subscribe) == all.as_bytes());
    assert!(run_with_full_stdout(&[&subscribe[..], &["--consumer", "c"]].concat()) == all.as_bytes());
    assert!(run_with_full_stdout(&["consumer", "list", "--servers", &servers]).starts_with(b"NAME"));
    cluster.nodes[0].stop();
    let data_dir = cluster.nodes[0].data_dir.display().to_string();
    for command in ["export", "dump"] {
        let arguments = ["log", command, "--data-dir", &data_dir];
        assert!(run_with_full_stdout(&arguments) == run(&arguments).stdout, "{command}");
    }
}

#[test]
fn command_awaits_a_full_stderr() {
    let verify = ["log", "verify", "--data-dir", "missing"];
    for is_non_blocking in [false, true] {
        let (mut reader, writer, filled) = fill_pipe();
        ioctl_fionbio(&writer, is_non_blocking).expect("a mode");
        let child = tercet().args(verify).stderr(writer).spawn();
        std::thread::sleep(4 * START_TIME);
        let mut printed = String::new();
        reader.read_to_string(&mut printed).expect("an output");
        assert_eq!(child.expect("the binary starts").wait().expect("a child").code(), Some(2));
        assert!(printed[filled..].starts_with("tercet: missing does not exist"), "{}", &printed[filled..]);
    }
}

#[test]
fn interrupted_consumer_does_not_wait_for_stderr() {
    let cluster = TestCluster::start(1);
    cluster.publish(format!("{:150}\n", "x").repeat(3000));
    let (_unread, stderr, _) = fill_pipe();
    ioctl_fionbio(&stderr, false).expect("a mode");
    let (mut events, stdout) = pipe().expect("a pipe");
    let subscribe = ["subscribe", "--consumer", "c", "--servers", &cluster.servers()];
    let child = tercet().args(subscribe).stdout(stdout).stderr(stderr).spawn();
    let mut child = child.expect("the binary starts");
    events.read_exact(&mut [0]).expect("an event");
    std::thread::sleep(START_TIME);
    signal_pid(child.id(), Signal::TERM);
    assert_eq!(wait_for("its end", || child.try_wait().expect("a child")).code(), Some(5));
}

#[test]
fn failed_server_does_not_wait_for_stderr() {
    let (_reader, writer, _) = fill_pipe();
    let arguments = ["node", "--config", "missing.toml"];
    let mut node = tercet().args(arguments).stderr(writer).spawn().expect("a child");
    assert_eq!(wait_for("its end", || node.try_wait().expect("a child")).code(), Some(2));
}

#[test]
fn events_in_a_socket_are_not_done() {
    let cluster = TestCluster::start(1);
    cluster.publish("1\n2\n3\n");
    let subscribe = ["subscribe", "--consumer", "c", "--until-end", "--servers", &cluster.servers()];
    let (mut reader, stdout) = UnixStream::pair().expect("two sockets");
    let mut child =
        tercet().args(subscribe).stdout(OwnedFd::from(stdout)).spawn().expect("the binary starts");
    reader.read_exact(&mut [0; 2]).expect("a line");
    drop(reader);
    assert_eq!(child.wait().expect("a child").code(), Some(0));

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let remote = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
    let refused = tercet().args(subscribe).stdout(OwnedFd::from(remote)).stderr(Stdio::piped()).spawn();
    let refused = refused.expect("the binary starts").wait_with_output().expect("a child");
    let reason = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(1) && reason.contains("a network connection"), "{reason}");
    assert_eq!(run(&subscribe).expect_code(0).text(), "1\n2\n3\n");
}

/// Python's `subprocess.DEVNULL` is open for reading and writing, like what Rust opens for a closed stdout.
#[test]
fn unwanted_events_can_go_to_dev_null() {
    let cluster = TestCluster::start(1);
    cluster.publish("1\n");
    let subscribe = ["subscribe", "--consumer", "c", "--until-end", "--servers", &cluster.servers()];
    let null = OpenOptions::new().read(true).write(true).open("/dev/null").expect("a device");
    assert_eq!(tercet().args(subscribe).stdout(null).status().expect("the binary starts").code(), Some(0));
    assert_eq!(run(&subscribe).expect_code(0).text(), "");
}
