//! Runs the shell commands of a page as its reader would: one by one, in one directory, with a running cluster.
//!
//! A test names each command by a part of its text, so the page has the only copy. Tests run side by side, so addresses and paths such
//! as `/var/lib/tercet` are replaced.

use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::cluster::{TERCET, TestCluster, patient_timeouts, unused_address, wait_for};
use crate::files::{code_blocks, root};

/// Hosts, ports and paths of the pages. They can exist on a developer's machine, so no test may use them.
const REAL_PLACES: [&str; 9] =
    ["tercet-1:", "tercet-2:", "10.0.0.", ":8080", ":9001", ":9092", " /backup", " /etc/", " /var/lib/"];
/// Kills all processes of a command when its input closes. That also happens if the test is killed.
const WATCHDOG: &str = "exec 3<&0 < /dev/null; { read -u 3 || kill -KILL 0; } &";

#[derive(Default)]
struct Example {
    command: String,
    /// The lines that the page shows below the command.
    shown: String,
}

/// Whether Bash would run this text, and not wait for a further line.
fn is_complete(command: &str) -> bool {
    let check = Command::new("bash").args(["-n", "-c", command]).output().expect("Bash");
    check.status.success() && !command.ends_with("\\\n")
}

fn find_examples(page: &str) -> Vec<Example> {
    let mut examples = Vec::new();
    let mut command = String::new();
    for line in code_blocks(page, "sh").concat().split_inclusive('\n') {
        command.push_str(line);
        if is_complete(&command) {
            examples.push(Example { command: std::mem::take(&mut command), ..Example::default() });
        }
    }
    assert_eq!(command, "", "{page} has a syntax error");
    for line in code_blocks(page, "console").concat().split_inclusive('\n') {
        match line.strip_prefix("$ ") {
            Some(command) => examples.push(Example { command: command.to_owned(), ..Example::default() }),
            None => examples.last_mut().expect("a command").shown.push_str(line),
        }
    }
    examples
}

pub fn programs_dir() -> &'static Path {
    Path::new(TERCET[0]).parent().expect("a directory")
}

pub struct Terminal {
    unused: Vec<Example>,
    /// A text of the page, and the text that the test uses instead.
    replacements: Vec<(String, String)>,
    dir: tempfile::TempDir,
}

impl Terminal {
    pub fn open(page: &str, cluster: &TestCluster) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut terminal = Self { unused: find_examples(page), replacements: Vec::new(), dir };
        std::os::unix::fs::symlink(root().join("data"), terminal.path("data")).expect("a writable directory");
        terminal.write("variables", "");
        terminal.shell(&format!(
            "PATH='{}':$PATH TERCET_SERVERS={}",
            programs_dir().display(),
            cluster.servers()
        ));
        terminal.shell("mkdir backups");
        // With these options, curl prints the same as on a terminal.
        terminal.replace("curl ", "curl --no-progress-meter --no-buffer ");
        terminal.replace(" /backup/", format!(" {}/", terminal.path("backups").display()));
        terminal.replace("/var/lib/tercet", cluster.nodes[0].data_dir.display());
        terminal.replace("/etc/tercet/cluster.toml", cluster.nodes[0].config());
        terminal.replace("tercet-1:9001,tercet-2:9001,tercet-3:9001", cluster.servers());
        terminal
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("a writable directory");
    }

    /// Applies to all later examples and their shown output. A later replacement comes before an earlier one.
    pub fn replace(&mut self, of_page: &str, of_test: impl ToString) {
        self.replacements.insert(0, (of_page.to_owned(), of_test.to_string()));
    }

    /// Returns the free address that replaces an address of the page.
    pub fn replace_address(&mut self, of_page: &str) -> String {
        let address = unused_address();
        self.replace(of_page, &address);
        address
    }

    /// Inside a test, `cargo run` would compile the libraries again.
    pub fn use_built_examples(&mut self) {
        let dir = programs_dir().join("examples");
        assert!(dir.join("ledger").exists(), "this test needs the examples; run `cargo build --examples`");
        self.replace("cargo run --example ", format!("{}/", dir.display()));
        self.replace(" -- ", " ");
    }

    pub fn adapt(&self, text: &str) -> String {
        self.replacements
            .iter()
            .fold(text.to_owned(), |text, (of_page, of_test)| text.replace(of_page, of_test))
    }

    /// Starts the first unused command that contains this text. Blocks without output come first.
    #[track_caller]
    pub fn start(&mut self, part: &str) -> Job {
        let example = self.take(part);
        self.spawn(example, "")
    }

    /// Like [`start`](Self::start), but waits for the command's success.
    #[track_caller]
    pub fn run(&mut self, part: &str) -> Job {
        let example = self.take(part);
        self.complete(example)
    }

    /// Runs a command of the test, to prepare or check an example.
    #[track_caller]
    pub fn shell(&self, command: &str) -> Job {
        self.complete(Example { command: command.to_owned(), ..Example::default() })
    }

    /// Starts a command of the test.
    pub fn start_shell(&self, command: &str) -> Job {
        self.spawn(Example { command: command.to_owned(), ..Example::default() }, "")
    }

    /// Fails if the page has an unused command, unless the command contains one of these texts.
    #[track_caller]
    pub fn assert_all_used_except(&self, parts: &[&str]) {
        let commands = self.unused.iter().map(|example| &example.command);
        let untested =
            Vec::from_iter(commands.filter(|command| !parts.iter().any(|part| command.contains(part))));
        assert!(untested.is_empty(), "add these commands of the page to its test: {untested:#?}");
    }

    #[track_caller]
    fn take(&mut self, part: &str) -> Example {
        let position = self.unused.iter().position(|example| example.command.contains(part));
        let example = self.unused.remove(position.expect("the page has such a command"));
        Example { command: self.adapt(&example.command), shown: self.adapt(&example.shown) }
    }

    /// Later commands get the variables that this command sets.
    #[track_caller]
    fn complete(&self, example: Example) -> Job {
        let save = r#"trap 'export -p > "$TEST_DIR/new" && mv "$TEST_DIR"/{new,variables}' EXIT"#;
        let mut job = self.spawn(example, save).wait_for_end();
        let status = job.shell.wait().expect("a child");
        assert!(status.success(), "{status}");
        job
    }

    fn spawn(&self, example: Example, trap: &str) -> Job {
        let (code, _comment) = example.command.split_once("  # ").unwrap_or((&example.command, ""));
        for place in REAL_PLACES {
            assert!(!code.contains(place), "replace '{place}' in: {code}");
        }
        let output = tempfile::NamedTempFile::new().expect("a temporary file");
        let append = || File::options().append(true).open(&output).expect("a writable file");
        let script = format!("{WATCHDOG} source ./variables; set -o allexport; {trap}\n{}", example.command);
        let mut bash = Command::new("bash");
        bash.args(["-o", "errexit", "-o", "pipefail", "-c", &script]);
        bash.current_dir(&self.dir).env("TEST_DIR", self.dir.path());
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"TERCET_") {
                bash.env_remove(name);
            }
        }
        bash.envs(patient_timeouts());
        bash.stdin(Stdio::piped()).stdout(append()).stderr(append()).process_group(0);
        Job { shell: bash.spawn().expect("Bash"), example, output }
    }
}

/// A command that runs or has ended. Its output includes stderr.
pub struct Job {
    shell: Child,
    example: Example,
    output: tempfile::NamedTempFile,
}

impl Job {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).expect("a file")).into_owned()
    }

    #[track_caller]
    pub fn expect_text(&self, text: &str) {
        assert_eq!(self.text(), text);
    }

    #[track_caller]
    pub fn expect_part(&self, part: &str) -> &Self {
        assert!(self.text().contains(part), "the output lacks '{part}'");
        self
    }

    /// A page can't show whether a newline follows the last line.
    #[track_caller]
    pub fn expect_shown(&self) {
        assert_eq!(self.text().trim_end(), self.example.shown.trim_end());
    }

    /// Ignores the order of the lines, and the words with digits.
    #[track_caller]
    pub fn expect_shown_words(&self) {
        assert_eq!(mask_numbers(&self.text()), mask_numbers(&self.example.shown));
    }

    /// For a table whose rows depend on the timing or on a fault.
    #[track_caller]
    pub fn expect_shown_columns(&self) {
        let columns = |text: &str| mask_numbers(text.lines().next().expect("a table"));
        assert_eq!(columns(&self.text()), columns(&self.example.shown));
    }

    /// Accepts any exit code.
    #[track_caller]
    pub fn wait_for_end(mut self) -> Self {
        wait_for("the end of the command", || self.shell.try_wait().expect("a child"));
        self
    }

    #[track_caller]
    pub fn wait_for_part(self, part: &str) -> Self {
        wait_for(part, || self.text().contains(part).then_some(()));
        self
    }

    #[track_caller]
    pub fn wait_for_port(self, address: &str) -> Self {
        wait_for("an open port", || TcpStream::connect(address).ok());
        self
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("$ {}\n{}", self.example.command.trim_end(), self.text());
        }
        // This first closes the input, for the watchdog.
        let _ = self.shell.wait();
    }
}

fn mask_numbers(text: &str) -> Vec<String> {
    let mask_line = |line: &str| {
        let words =
            line.split_whitespace().map(|word| if word.contains(char::is_numeric) { "#" } else { word });
        Vec::from_iter(words).join(" ")
    };
    let mut lines = Vec::from_iter(text.lines().map(mask_line));
    lines.sort();
    lines
}
