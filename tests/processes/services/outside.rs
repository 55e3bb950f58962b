//! Services in their own process.

use std::process::{Command, Stdio};

use rustix::process::Signal;

use super::agreement::quiet;
use super::{Arc, Event, Nodes, Ordering, Program, Sum, fs, run, wait_for};
use crate::cluster::signal_pid;

/// With these arguments, this test program is the service. The last one selects no test.
const AS_CHILD: [&str; 4] = ["--exact", "services::outside::child_needs_a_node", "--nocapture", "as-child"];

fn child_command() -> Vec<String> {
    let program = std::env::current_exe().unwrap().to_str().unwrap().to_owned();
    [program].into_iter().chain(AS_CHILD.map(str::to_owned)).collect()
}

fn start_with(count: usize, command: &[impl std::fmt::Debug]) -> Nodes {
    let mut nodes = Nodes::new(count, &format!("[[services]]\nname = 'sum'\ncommand = {command:?}"));
    (0..count).for_each(|at| nodes.start_as(at, None));
    nodes
}

fn find_child(nodes: &Nodes, at: usize) -> u32 {
    wait_for("a child", || nodes.ask(at, "pid", None).ok()).parse().unwrap()
}

#[test]
fn child_needs_a_node() {
    if std::env::args().any(|argument| argument == "as-child") {
        let program = Arc::new(Program { is_outside: true, ..Program::default() });
        return tercet::serve_version(Sum { sum: 0, program }, "1.0").unwrap();
    }
    let command = child_command();
    let output = Command::new(&command[0]).args(&command[1..]).stdin(Stdio::null()).output().unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("no node has started this service"),
        "{output:?}"
    );
}

#[test]
fn killed_child_continues_from_the_snapshot() {
    let nodes = start_with(3, &child_command());
    nodes.wait_for_comparison();
    nodes.wait_for_note(", version 1.0");
    let mut caller = nodes.client().publisher("desk").unwrap().into_caller("sum").unwrap();
    for round in 1..=4 {
        if round == 3 {
            nodes.take_snapshot(&[]);
        }
        signal_pid(find_child(&nodes, round % 3), Signal::KILL);
        assert_eq!(caller.call(Event::new("in", "1")).unwrap().body, round.to_string().as_bytes());
    }
    assert_eq!(nodes.read_outputs(1, 4), ["1 out 1", "2 out 2", "3 out 3", "4 out 4"]);
    nodes.wait_for_sums(None, "4");
    nodes.wait_for_comparison();
}

#[test]
fn event_that_ends_the_children_is_skipped() {
    let mut nodes = start_with(3, &child_command());
    nodes.wait_for_comparison();
    nodes.publish(&["1"]);
    nodes.read_outputs(1, 1);
    nodes
        .command(&["service", "skip", "sum", "1", "--yes"])
        .expect_line("must have stopped or hang at offset 1");
    nodes.publish(&["crash", "2"]);
    for at in 0..3 {
        let problem = nodes.wait_for_service(at, "stopped");
        assert!(
            problem.contains("offset 3") && problem.contains("ended there three times (exit status: 9)"),
            "{problem}"
        );
    }
    nodes.command(&["consumer", "reset", "sum", "--to", "next"]).expect_line("'sum' is a service");
    nodes.command(&["service", "skip", "sum", "3"]).expect_code(2).expect_line("add --yes");
    nodes.command(&["service", "skip", "sum", "3", "--yes"]).expect_code(0);
    assert_eq!(nodes.read_outputs(1, 3), ["1 out 1", "2 sum.dead-letter crash", "3 out 3"]);

    (0..3).for_each(|at| nodes.stop(at));
    let directory = nodes.data_dir(0);
    let command = child_command();
    let words = ["service", "replay", "sum", directory.to_str().unwrap(), "--"];
    let replayed = run(&Vec::from_iter(words.into_iter().chain(command.iter().map(String::as_str))));
    assert!(replayed.expect_code(0).text().contains("from offset 1 to "));
    (0..3).for_each(|at| nodes.start_as(at, None));
    nodes.wait_for_sums(None, "3");
}

#[test]
fn event_that_stops_a_service_in_the_node_is_skipped() {
    let nodes = Nodes::start(1, "");
    nodes.programs[0].panics.store(true, Ordering::Relaxed);
    nodes.publish(&["1"]);
    nodes.wait_for_service(0, "stopped");
    nodes.programs[0].panics.store(false, Ordering::Relaxed);
    nodes.command(&["service", "skip", "sum", "1", "--yes"]).expect_code(0);
    nodes.publish(&["2"]);
    assert_eq!(nodes.read_outputs(1, 2), ["1 sum.dead-letter 1", "2 out 2"]);
}

#[test]
fn event_that_was_answered_is_not_skipped() {
    let mut nodes = Nodes::new(1, "");
    nodes.start_program(0, Some("sum"), quiet());
    let mut caller = nodes.client().publisher("desk").unwrap().into_caller("sum").unwrap();
    assert_eq!(caller.call(Event::new("in", "1")).unwrap().body, b"1");
    nodes.start_program(0, Some("sum"), Program { panics: true.into(), ..quiet() });
    nodes.wait_for_service(0, "stopped");
    nodes.command(&["service", "skip", "sum", "1", "--yes"]).expect_line("has applied offset 1 before");
}

#[test]
fn restart_runs_a_new_child_and_a_stop_ends_it() {
    let mut nodes = start_with(1, &child_command());
    let first = find_child(&nodes, 0);
    nodes.command(&["service", "restart", "other", "--node", "1"]).expect_line("other");
    nodes.command(&["service", "restart", "sum", "--node", "9"]).expect_line("node 9 is no member");
    nodes.command(&["service", "restart", "sum", "--node", "1"]).expect_code(0);
    let second = wait_for("another child", || Some(find_child(&nodes, 0)).filter(|pid| *pid != first));
    nodes.stop(0);
    assert!([first, second].iter().all(|pid| !fs::exists(format!("/proc/{pid}")).unwrap()));
}

#[test]
fn bad_program_stops_only_the_service() {
    let cases = [
        (&["/does/not/exist"][..], "cannot start '/does/not/exist'"),
        (&["true"], "ended three times while it started"),
    ];
    for (command, expected) in cases {
        let nodes = start_with(1, command);
        let problem = nodes.wait_for_service(0, "stopped");
        assert!(problem.contains(expected), "{problem}");
        assert_eq!(nodes.publish(&["1"]), Some(1));
    }
}
