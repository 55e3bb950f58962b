//! Follows `docs/TUTORIAL.md` like a reader, once in each language.
//!
//! A copy of the programs could pass while the page is wrong, so everything comes from the page. A code block after a comment is
//! saved under the name in that comment. The commands of `console` blocks go to one Bash, and must print what the page shows.
//!
//! There are two differences from a reader. The nodes get free ports and longer timeouts. And the `sh` blocks, which make release
//! builds, are not run: the test uses its own `tercet` and Python package.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use crate::cluster::{
    DISK_STALL_LIMIT_S, LIMIT, MISSED_HEARTBEATS, Running, TERCET, spawn_program, unused_address,
};
use crate::files::root;

/// The sections with these headings are only for readers of that language.
const LANGUAGES: [&str; 2] = ["Python", "Rust"];
const NODES: usize = 3;
const BUILD_LIMIT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Bash in an empty directory.
struct Terminal {
    bash: Running,
    dir: TempDir,
}

struct Answer {
    is_success: bool,
    /// Both stdout and stderr.
    text: String,
}

impl Terminal {
    /// Commands find `tercet` and `tool` before other programs with these names.
    fn open(tool: &Path) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut path = std::env::var("PATH").expect("a PATH");
        for program in [tool, Path::new(TERCET[0])] {
            path = format!("{}:{path}", program.parent().expect("a directory").display());
        }
        let mut bash = Command::new("bash");
        bash.args(["-o", "pipefail"]).current_dir(&dir).process_group(0);
        bash.env("PATH", path).env("repository", root());
        bash.env_remove("CARGO_TARGET_DIR").env_remove("TERCET_TLS_CERT");
        bash.env("TERCET_ELECTION_MISSED_HEARTBEATS", MISSED_HEARTBEATS.to_string());
        bash.env("TERCET_ELECTION_DISK_STALL_LIMIT", format!("{DISK_STALL_LIMIT_S}s"));
        Self { bash: spawn_program(&mut bash), dir }
    }

    fn run(&mut self, command: &str) -> Answer {
        // Without `disown`, Bash would report a killed job in the output of a later command.
        let line = format!("{{ {command}\n}} < /dev/null > .output 2>&1; echo $? > .code; disown -a\n");
        fs::write(self.dir.path().join(".code"), "").expect("a writable directory");
        self.bash.feed(line.as_bytes());

        let read = |name| fs::read_to_string(self.dir.path().join(name)).expect("a file");
        let deadline = Instant::now() + if command.starts_with("cargo ") { BUILD_LIMIT } else { LIMIT };
        while read(".code").is_empty() {
            assert!(Instant::now() < deadline, "`{command}` does not end:\n{}", read(".output"));
            std::thread::sleep(POLL_INTERVAL);
        }
        Answer { is_success: read(".code") == "0\n", text: read(".output") }
    }

    fn check(&mut self, command: &str, shown: &str) {
        // Any node can lead, and the page says to repeat this command until the nodes are ready.
        let is_status = command == "tercet status";
        let deadline = Instant::now() + LIMIT;
        loop {
            let Answer { is_success, text } = self.run(command);
            let is_as_shown = if is_status {
                sorted_roles(&text) == sorted_roles(shown)
            } else {
                matches_page(&text, shown)
            };
            if is_success && is_as_shown {
                return;
            }
            let may_repeat = is_status && Instant::now() < deadline;
            assert!(
                may_repeat,
                "`{command}` (success: {is_success}) prints:\n{text}the page shows:\n{shown}"
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Terminal {
    /// Ends the background jobs too.
    fn drop(&mut self) {
        let group = Pid::from_raw(self.bash.pid() as i32).expect("a process id");
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// The notes below the table depend on the machine, and on which node has counted the dead letter.
fn sorted_roles(status: &str) -> Vec<&str> {
    let table = status.lines().take(1 + NODES);
    let mut roles: Vec<&str> = table.filter_map(|row| row.split_whitespace().nth(2)).collect();
    roles.sort_unstable();
    roles
}

/// On the page, `…` stands for the rest of a line.
fn matches_page(printed: &str, shown: &str) -> bool {
    let is_same = |(printed, shown): (&str, &str)| match shown.strip_suffix('…') {
        Some(start) => printed.starts_with(start),
        None => printed == shown,
    };
    printed.lines().count() == shown.lines().count() && printed.lines().zip(shown.lines()).all(is_same)
}

/// The page with free ports, and without the sections of the other language.
fn read_page(language: &str) -> String {
    let mut page = fs::read_to_string(root().join("docs/TUTORIAL.md")).expect("the page");
    for port in [9001, 9002, 9003, 9101, 9102, 9103] {
        page = page.replace(&format!("127.0.0.1:{port}"), &unused_address());
    }
    let is_wanted = |section: &&str| {
        let heading = section.lines().next().expect("a heading").trim_start_matches(['#', ' ']);
        heading == language || !LANGUAGES.contains(&heading)
    };
    page.split("\n##").filter(is_wanted).collect()
}

fn follow_page(language: &str, tool: &Path) {
    let page = read_page(language);
    let mut terminal = Terminal::open(tool);
    let mut commands = 0;
    let mut parts = page.split("```");
    while let (Some(prose), Some(block)) = (parts.next(), parts.next()) {
        let (kind, code) = block.split_once('\n').expect("a kind of block");
        match kind {
            "sh" | "text" => {}
            "console" => {
                for step in block.split("\n$ ").skip(1) {
                    let (command, shown) = step.split_once('\n').unwrap_or((step, ""));
                    terminal.check(command, shown);
                    commands += 1;
                }
            }
            _ => {
                let (before, comment) = prose.rsplit_once("<!-- ").expect("a comment with the file's name");
                let name = comment.trim_end_matches(" -->\n");
                assert!(before.contains(&format!("`{name}`")), "the text must name {name} too");
                fs::write(terminal.dir.path().join(name), code).expect("the file's directory exists");
            }
        }
    }
    assert_eq!(commands, page.matches("\n$ ").count(), "each command was run");
    assert!(terminal.dir.path().join("results.log").exists(), "the last step was reached");
}

/// `.ci/deep` runs this module, because the last step takes seconds, and the programs in Rust compile the client again.
mod deep {
    use super::{Path, follow_page};

    #[test]
    fn tutorial_works_in_python() {
        let python = crate::python::program(Path::new(""));
        follow_page("Python", Path::new(python.get_program()));
    }

    #[test]
    fn tutorial_works_in_rust() {
        follow_page("Rust", Path::new(env!("CARGO")));
    }
}
