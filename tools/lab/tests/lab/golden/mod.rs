//! Raft explained by examples. Each file in `tests/lab/golden/` has commands for a few nodes, and below each command the
//! output of `tercet::raft`. A test fails if the output differs.
//!
//! After a deliberate change of Raft, `TERCET_WRITE_GOLDEN=1 cargo test --test lab golden` writes the new output. Read the
//! difference before you commit it. The expectations (`> expect …`) and the safety properties of the Raft paper must
//! hold in any case. `tests/lab/golden/commands.rs` lists the commands.

mod commands;
mod expect;
mod log;
mod script;
mod show;
mod words;
mod world;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use script::Part;
use world::World;

const BEFORE: usize = 30;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lab/golden")
}

/// Runs the commands of a file and returns its text with the new output.
fn play(name: &str, text: &str) -> Result<String, String> {
    let parts = script::parse(text).map_err(|error| format!("{name}: {error}"))?;
    let mut world = World::default();
    let mut outputs = Vec::new();
    for (at, part) in parts.iter().enumerate() {
        let Part::Step(step) = part else { continue };
        let done = catch_unwind(AssertUnwindSafe(|| commands::run(&mut world, &step.command)));
        match done.unwrap_or_else(|panic| Err(panic_words(&*panic))) {
            Ok(lines) => outputs.push(lines),
            Err(error) => {
                outputs.push(std::mem::take(&mut world.out));
                let before = script::write(&parts[..=at], &outputs);
                let before: Vec<&str> = before.lines().rev().take(BEFORE).collect();
                let before = before.into_iter().rev().collect::<Vec<_>>().join("\n");
                let place = format!("tests/lab/golden/{name}.txt:{}: > {}", step.line, step.command);
                return Err(format!("{before}\n\n{place}\n{error}"));
            }
        }
    }
    Ok(script::write(&parts, &outputs))
}

fn panic_words(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned()
}

fn check(name: &str) {
    let path = folder().join(format!("{name}.txt"));
    let recorded = std::fs::read_to_string(&path).expect("the scenario is readable");
    let now = play(name, &recorded).unwrap_or_else(|error| panic!("{error}"));
    if std::env::var_os("TERCET_WRITE_GOLDEN").is_some() {
        // The rename is atomic: other tests read the file at the same time.
        let fresh = path.with_extension("new");
        std::fs::write(&fresh, now).expect("the scenario is writable");
        std::fs::rename(&fresh, &path).expect("the scenario is writable");
    } else if let Some(difference) = script::difference(&recorded, &now) {
        panic!(
            "tests/lab/golden/{name}.txt: the output of Raft differs ('-' recorded, '+' new):\n{difference}\n\
             To accept the new output: TERCET_WRITE_GOLDEN=1 cargo test --test lab golden"
        );
    }
}

/// Defines a test for each file.
macro_rules! scenarios {
    ($($name:ident,)*) => {
        $(
            #[test]
            fn $name() {
                check(stringify!($name));
            }
        )*

        const SCENARIOS: &[&str] = &[$(stringify!($name),)*];
    };
}

scenarios! {
    replies_wait_for_the_disk,
    truncation_reverts_membership_change,
    follower_installs_checkpoint,
    leader_restores_damaged_entry,
    damaged_entry_was_not_committed,
    old_leader_truncates_its_log,
    hint_replaces_election_timeout,
    figure_8,
    first_election,
    leader_commits_before_its_own_flush,
    leader_crashes_before_the_flush,
    voter_is_replaced,
    duplicate_and_reordered_messages,
    partial_partition,
    pre_vote_keeps_a_healthy_leader,
    linearizable_read_in_new_term,
    slow_follower_delays_no_other,
    split_vote,
    leadership_transfer,
    failed_leadership_transfer,
}

#[test]
fn every_scenario_is_run_and_explained() {
    let of = |entry: std::io::Result<std::fs::DirEntry>| {
        let name = entry.unwrap().file_name().into_string().unwrap();
        name.strip_suffix(".txt").map(str::to_owned)
    };
    let there: BTreeSet<String> = std::fs::read_dir(folder()).unwrap().filter_map(of).collect();
    let played: BTreeSet<String> = SCENARIOS.iter().map(|name| (*name).to_owned()).collect();
    assert_eq!(there, played);
    for name in SCENARIOS {
        let text = std::fs::read_to_string(folder().join(format!("{name}.txt"))).unwrap();
        let parts = script::parse(&text).unwrap();
        let lines = |is: fn(&Part) -> bool| parts.iter().filter(|part| is(part)).count();
        let prose = lines(|part| matches!(part, Part::Prose(line) if !line.is_empty()));
        let expectations =
            lines(|part| matches!(part, Part::Step(step) if step.command.starts_with("expect ")));
        assert!(text.starts_with("# ") && prose >= 5, "{name} needs a title and an explanation");
        assert!(expectations >= 2, "{name} needs `expect` commands");
    }
}

#[test]
fn difference_is_shown_with_its_line() {
    let story = "# A story\n\n> nodes 3\n> quietly elect n1\n> show state\n";
    let recorded = play("story", story).unwrap();
    assert_eq!(script::difference(&recorded, &play("story", &recorded).unwrap()), None);
    let altered = recorded.replace("n2 follower of n1", "n2 follower of n3");
    let shown = script::difference(&altered, &recorded).unwrap();
    let lines: Vec<&str> = shown.lines().filter(|line| !line.contains("   ")).collect();
    assert!(lines.is_empty() && shown.contains(" - ") && shown.contains(" + "), "{shown}");
    assert_eq!(script::difference("a\nb\nc\n", "a\nc\n"), Some("   1   a\n   2 - b\n   3   c".to_owned()));
}

#[test]
fn errors_name_the_line() {
    let after = |commands: &str| play("story", &format!("# A story\n> nodes 3\n{commands}\n"));
    let error = |commands: &str| after(commands).unwrap_err();
    assert!(error("> expect n1 leader").contains("story.txt:3: > expect n1 leader"));
    assert!(error("> expect n1 leader").contains("expected 'leader', is 'follower'"));
    assert!(error("> quietly elect n1\n> expect n1 term 3").contains("expected '3', is '2'"));
    for broken in ["> dance n1", "> deliver n1->n2", "> elect 1", "> crash n9", "> restart n1", "> cut"] {
        assert!(error(broken).contains(broken), "{broken}");
    }
    assert!(play("story", "# A story\n    output of nothing\n").is_err());
    // A panic in Raft is also reported with its line.
    assert!(error("> trim n1 9").contains("only committed"));
}
