//! `tercet subscribe --confirm`: an event is done when a program has written a line.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::{CommandOutput, TERCET, TestCluster, run, run_with, tercet, wait_for};

/// A program that reads events and confirms them.
struct Reader {
    tercet: Child,
    events: BufReader<ChildStdout>,
}

impl Reader {
    fn start(servers: &str, more: &[&str]) -> Self {
        let mut command = tercet();
        command.args(["subscribe", "--consumer", "c", "--confirm", "--servers", servers]).args(more);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut tercet = command.spawn().expect("the binary starts");
        let events = BufReader::new(tercet.stdout.take().expect("a pipe"));
        Self { tercet, events }
    }

    fn expect_event(&mut self, event: &str) {
        let mut line = String::new();
        self.events.read_line(&mut line).expect("an event");
        assert_eq!(line, format!("{event}\n"));
    }

    fn write(&mut self, line: &str) {
        self.tercet.stdin.as_mut().expect("an open input").write_all(line.as_bytes()).expect("a reader");
    }

    fn end(mut self) -> CommandOutput {
        self.tercet.stdin = None;
        self.wait()
    }

    /// Keeps its input open.
    fn wait(mut self) -> CommandOutput {
        let _input = self.tercet.stdin.take();
        wait_for("the end of the command", || self.tercet.try_wait().expect("a child"));
        let ended = self.tercet.wait_with_output().expect("a child");
        let stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
        CommandOutput { code: ended.status.code(), stdout: ended.stdout, stderr }
    }
}

#[test]
fn only_confirmed_events_are_done() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    cluster.publish("1\n2\n3\n4\n5\n");
    let mut reader = Reader::start(&servers, &[]);
    reader.expect_event("1");
    reader.write("\n");
    reader.expect_event("2");
    reader.write("done\n");
    reader.expect_event("3");
    reader.write("not a whole line");
    reader.end().expect_code(1).expect_line("before the event at offset 3 was confirmed");

    let mut interrupted = Reader::start(&servers, &[]);
    interrupted.expect_event("3");
    interrupted.write("\n");
    interrupted.expect_event("4");
    kill_process(Pid::from_child(&interrupted.tercet), Signal::TERM).expect("a process");
    interrupted.wait().expect_code(5).expect_line("interrupted");

    let mut last = Reader::start(&servers, &["--until-end"]);
    for event in ["4", "5"] {
        last.expect_event(event);
        last.write("\n");
    }
    last.wait().expect_code(0);
    let shown = run(&["consumer", "show", "c", "--json", "--servers", &servers]).expect_code(0).json();
    assert_eq!(shown["position"], 6);
}

#[test]
fn lines_before_their_events_confirm_nothing() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    cluster.publish("1\n2\n3\n");
    let subscribe = ["subscribe", "--consumer", "c", "--confirm", "--servers", &servers];
    run_with(&subscribe, b"\n\n")
        .expect_code(2)
        .expect_line("had a line before the event at offset 1 was read");
    run(&subscribe).expect_code(1).expect_line("before the event at offset 1 was confirmed");
    // A file doesn't show that nobody has read the event.
    let lines = tempfile::tempfile().expect("a file");
    lines.write_all_at(b"\n\n\n", 0).expect("a disk");
    let file = tempfile::tempfile().expect("a file");
    let ended = tercet().args(subscribe).stdin(lines).stdout(file).status().expect("the binary starts");
    assert_eq!(ended.code(), Some(2));
    let mut chatty = Reader::start(&servers, &[]);
    chatty.expect_event("1");
    chatty.write("sending a mail\ndone\n");
    chatty.end().expect_code(2).expect_line("had a line before the event at offset 2 was read");
    run(&["subscribe", "--confirm", "--servers", &servers]).expect_code(2).expect_line("--consumer");
}

#[test]
fn second_program_stands_by_and_ends_after_a_reset() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    cluster.publish("1\n2\n3\n");
    let mut first = Reader::start(&servers, &["--count", "1"]);
    first.expect_event("1");
    let mut second = Reader::start(&servers, &[]);
    let show = || run(&["consumer", "show", "c", "--servers", &servers]).text();
    wait_for("the second program", || show().contains("stands by").then_some(()));
    first.write("\n");
    first.wait().expect_code(0);
    second.expect_event("2");
    run(&["consumer", "reset", "c", "--to", "1", "--servers", &servers]).expect_code(0);
    second.write("\n");
    let ended = second.wait().expect_code(1);
    assert!(ended.stderr.contains("was reset") && ended.stdout.is_empty(), "{}", ended.stderr);
}

#[test]
fn events_with_several_lines_need_json() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let client = tercet::Cluster::new(&servers).expect("addresses");
    let mut publisher = client.anonymous_publisher().expect("a leader");
    for body in ["1\r", "2\n3", "4\r5", "6"] {
        publisher.send(tercet::Event::new("t", body)).expect("a leader");
    }
    publisher.flush().expect("a leader");
    for (offset, json) in [(2, "2\\n3"), (3, "4\\r5")] {
        let mut reader = Reader::start(&servers, &[]);
        if offset == 2 {
            reader.expect_event("1\r");
            reader.write("\n");
        }
        let refused = reader.wait().expect_code(2).expect_line(&format!("offset {offset} has several lines"));
        assert!(refused.stderr.contains("use --json"), "{}", refused.stderr);
        let mut reader = Reader::start(&servers, &["--json", "--count", "1"]);
        let mut line = String::new();
        reader.events.read_line(&mut line).expect("an event");
        assert!(line.contains(&format!("\"body\":\"{json}\"")), "{line}");
        reader.write("\n");
        reader.wait().expect_code(0);
    }
    let mut last = Reader::start(&servers, &["--until-end"]);
    last.expect_event("6");
    last.write("\n");
    last.wait().expect_code(0);
}

/// The block of the reference in this language.
fn example(language: &str) -> String {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/REFERENCE.md")).expect("a page");
    let (_, section) = page.split_once("## Scripts that lose nothing\n").expect("the section");
    let (_, block) = section.split_once(&format!("```{language}\n")).expect("an example");
    block.split("```").next().expect("its end").replace("\"--confirm\"", "\"--confirm\", \"--until-end\"")
}

#[test]
fn documented_bash_scripts_return_the_exit_code() {
    let help = run(&["subscribe", "--help"]).expect_code(0).text();
    let (_, recipe) = help.split_once("In bash:").expect("an example");
    for script in [example("bash"), recipe.to_owned()] {
        let script = format!("tercet() {{ '{}' \"$@\"; }}\n{script}", TERCET.join("' '"));
        let mut command = Command::new("bash");
        command.args(["-c", &script]).env("TERCET_SERVERS", "no port").stderr(Stdio::null());
        assert_eq!(command.status().expect("a shell").code(), Some(2), "{script}");
    }
}

#[test]
fn documented_scripts_repeat_a_failed_event() {
    let cluster = TestCluster::start(1);
    cluster.publish("1\n2\n3\n");
    let dir = tempfile::tempdir().expect("a directory");
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").expect("a path"));
    let add_program = |name: &str, text: String| {
        let file = dir.path().join(name);
        fs::write(&file, format!("#!/bin/sh\n{text}\n")).expect("a file");
        fs::set_permissions(&file, Permissions::from_mode(0o755)).expect("a mode");
    };
    add_program("tercet", format!("exec '{}' \"$@\"", TERCET.join("' '")));
    // The second mail fails at first.
    add_program("send_mail", "echo \"$1\" >> mails; test \"$1\" != 2 || test -e fixed".to_owned());
    let python = "import subprocess\ndef send_mail(text): subprocess.run(['send_mail', text], check=True)\n";
    let bash = example("bash").replace("--confirm", "--confirm --until-end");
    for (shell, script) in [("bash", bash), ("python3", format!("{python}{}", example("python")))] {
        if Command::new(shell).arg("--version").output().is_err() {
            continue;
        }
        let run_script = || {
            let mut command = Command::new(shell);
            command.args(["-c", &script]).env("PATH", &path).env("TERCET_SERVERS", cluster.servers());
            command.current_dir(dir.path()).stderr(Stdio::null()).status().expect("a shell").code()
        };
        assert_eq!(run_script(), Some(1), "{shell}");
        fs::write(dir.path().join("fixed"), "").expect("a file");
        assert_eq!(run_script(), Some(0), "{shell}");
        assert_eq!(fs::read_to_string(dir.path().join("mails")).expect("mails"), "1\n2\n2\n3\n", "{shell}");
        ["fixed", "mails"].iter().for_each(|name| fs::remove_file(dir.path().join(name)).expect("a file"));
        run(&["consumer", "delete", "mailer", "--servers", &cluster.servers()]).expect_code(0);
    }
}
