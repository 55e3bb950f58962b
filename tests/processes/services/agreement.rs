//! Nodes whose services have different states, or different bytes for the same state.

use serde_json::json;

use super::{LIMIT, Nodes, Ordering, Program, fs, wait_for};

pub(super) fn quiet() -> Program {
    Program { is_quiet: true, ..Program::default() }
}

impl Nodes {
    pub(super) fn start_programs(settings: &str, program: impl Fn(usize) -> Program) -> Self {
        let mut nodes = Self::new(3, settings);
        (0..3).for_each(|at| nodes.start_program(at, Some("sum"), program(at)));
        nodes.wait_for_comparison();
        nodes
    }

    pub(super) fn list_sums(&self, offset: Option<u64>) -> [String; 3] {
        [0, 1, 2].map(|at| self.ask(at, "", offset).unwrap())
    }

    /// An outvoted node refuses queries until it has the majority's state.
    pub(super) fn wait_for_sums(&self, offset: Option<u64>, sum: &str) {
        wait_for(sum, || {
            (0..3).all(|at| self.ask(at, "", offset).is_ok_and(|found| found == sum)).then_some(())
        });
    }

    fn restart_in_turn(&mut self, program: impl Fn(usize) -> Program) {
        for at in 0..3 {
            self.start_program(at, Some("sum"), program(at));
            self.wait_for_service(at, "running");
        }
    }

    pub(super) fn take_snapshot(&self, words: &[&str]) -> serde_json::Value {
        self.command(&[&["service", "snapshot", "--json", "--timeout", "120s"], words].concat())
            .expect_code(0)
            .json()
    }
}

#[test]
fn wrong_node_gets_the_majoritys_state() {
    std::thread::scope(|scope| {
        for (has_hash, leader) in [(false, 1), (false, 2), (true, 2), (true, 3)] {
            scope.spawn(move || outvote_node_2(has_hash, leader));
        }
    });
}

fn outvote_node_2(has_hash: bool, leader: u16) {
    let mut nodes =
        Nodes::start_programs("", |at| Program { has_hash, ignored: (at == 1).then_some("100"), ..quiet() });
    nodes.client().transfer_leadership(leader).unwrap();
    let offset = nodes.publish(&["100"]);
    nodes
        .command(&["status", "--check-service"])
        .expect_code(1)
        .expect_line("node 2: the service was outvoted");
    nodes.wait_for_sums(offset, "100");
    assert_eq!(nodes.status(1)["service"]["was_outvoted"], true);
    nodes.restart_in_turn(|_| Program { has_hash, ..quiet() });
    assert_eq!(nodes.list_sums(offset), ["100"; 3]);
    nodes.wait_for_comparison();
}

#[test]
fn missing_voter_loads_no_wrong_state() {
    let mut nodes =
        Nodes::start_programs("", |at| Program { ignored: (at == 1).then_some("100"), ..quiet() });
    nodes.client().transfer_leadership(1).unwrap();
    nodes.programs[2].panics.store(true, Ordering::Relaxed);
    let offset = nodes.publish(&["100"]);
    nodes.wait_for_service(2, "stopped");
    nodes.wait_for_note("no majority has the same state");
    assert_eq!(nodes.status(0)["service"]["saved_offset"], 0);
    nodes.start_program(2, Some("sum"), quiet());
    nodes.wait_for_sums(offset, "100");
}

#[test]
fn trusted_state_reaches_a_node_that_was_down() {
    let mut nodes =
        Nodes::start_programs("", |at| Program { ignored: (at == 1).then_some("100"), ..quiet() });
    let offset = nodes.publish(&["100"]);
    nodes.stop(1);
    nodes.take_snapshot(&["--trust", "1", "--yes"]);
    nodes.start_program(1, Some("sum"), quiet());
    nodes.wait_for_sums(offset, "100");
    assert_eq!(nodes.status(1)["service"]["was_outvoted"], false);
}

#[test]
fn unstable_bytes_need_a_hash() {
    let unstable = || Program { has_unstable_bytes: true, ..quiet() };
    let mut nodes = Nodes::new(3, "");
    (0..3).for_each(|at| nodes.start_program(at, Some("sum"), unstable()));
    nodes.publish(&["100"]);
    nodes.wait_for_note("no majority has the same state");
    nodes.command(&["status", "--check-service"]).expect_code(1);
    assert_eq!(nodes.status(0)["service"]["saved_offset"], 0);

    nodes.restart_in_turn(|_| Program { has_hash: true, ..unstable() });
    nodes.wait_for_comparison();
    assert_eq!(nodes.take_snapshot(&[])["offset"], 1);
}

/// They can have erased data.
#[test]
fn node_without_service_removes_the_files_of_release_0_6() {
    let mut nodes = Nodes::start(1, "");
    let files = nodes.data_dir(0).join("snapshots");
    nodes.stop(0);
    fs::create_dir(&files).unwrap();
    fs::write(files.join("unfinished"), "alice 20").unwrap();
    nodes.start_as(0, None);
    assert!(!files.exists());
}

#[test]
fn stopped_majority_waits_for_the_operator() {
    let mut nodes = Nodes::start(3, "");
    let wrong = nodes.leader();
    let others = [1, 2].map(|step| (wrong + step) % 3);
    nodes.programs[wrong].error.store(1, Ordering::Relaxed);
    nodes.publish(&["1"]);
    others.iter().for_each(|at| drop(nodes.wait_for_service(*at, "stopped")));
    let refused = nodes.command(&["service", "snapshot", "--timeout", "2s"]);
    refused.expect_code(3).expect_line("the service works on no majority of the voters");
    assert_eq!(nodes.status(wrong)["service"]["saved_offset"], 0);

    let trusted = (wrong + 1).to_string();
    nodes.command(&["service", "snapshot", "--trust", &trusted]).expect_code(2).expect_line("add --yes");
    let stopped = (others[0] + 1).to_string();
    nodes
        .command(&["service", "snapshot", "--trust", &stopped, "--yes"])
        .expect_line("has no working service");
    assert_eq!(nodes.leader(), wrong, "a refusal changes nothing");
    assert_eq!(
        nodes.take_snapshot(&["--trust", &trusted, "--yes"]),
        json!({ "offset": 2, "agreed": [wrong + 1] })
    );
    others.iter().for_each(|at| nodes.start_as(*at, Some("sum")));
    assert_eq!(nodes.list_sums(Some(2)), ["1"; 3]);
}

#[test]
fn three_states_need_a_trusted_node() {
    let ignored = [None, Some("1"), Some("2")];
    let nodes = Nodes::start_programs("", |at| Program { has_hash: true, ignored: ignored[at], ..quiet() });
    let offset = nodes.publish(&["1", "2"]);
    nodes
        .command(&["status", "--check-service"])
        .expect_code(1)
        .expect_line("no majority has the same state");
    nodes.command(&["service", "snapshot"]).expect_line("choose the right state with --trust");
    assert_eq!(nodes.list_sums(offset), ["3", "2", "1"]);
    nodes.take_snapshot(&["--trust", "1", "--yes"]);
    nodes.wait_for_sums(offset, "3");
    nodes.wait_for_comparison();
}

#[test]
fn new_snapshot_format_passes_a_rolling_upgrade() {
    let hashed = || Program { has_hash: true, ..quiet() };
    let mut nodes = Nodes::start_programs("", |_| hashed());
    let offset = nodes.publish(&["5"]);
    for at in 0..3 {
        nodes.start_program(at, Some("sum"), Program { has_new_format: true, ..hashed() });
        nodes.wait_for_comparison();
        assert_eq!(nodes.list_sums(offset), ["5"; 3]);
    }
    wait_for("comparable states", || (nodes.take_snapshot(&[])["agreed"] == json!([1, 2, 3])).then_some(()));
}

#[test]
fn one_event_has_thousands_of_outputs() {
    let mut nodes = Nodes::start_programs("", |_| Program { copies: 2999, ..Program::default() });
    nodes.publish(&["1"]);
    nodes.start_program(nodes.leader(), Some("sum"), Program { copies: 2999, ..Program::default() });
    let expected: Vec<_> = (1..=3000).map(|sequence| format!("{sequence} out 1")).collect();
    assert_eq!(nodes.read_outputs(1, 3000), expected);
    nodes.wait_for_comparison();
    assert_eq!(nodes.client().with_timeout(LIMIT).last_offset().unwrap(), Some(3001));
}

#[test]
fn status_shows_the_build() {
    let nodes = Nodes::start(1, "");
    let version = nodes.status(0)["service"]["version"].as_str().unwrap().to_owned();
    assert_eq!(version.len(), 12, "{version}");
    nodes.wait_for_note(&format!(", version {version}"));
}
