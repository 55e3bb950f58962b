//! Clients of the previous release, as its users run them. They keep their connections while the nodes are upgraded.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::harness::cluster::{Cluster, TIMEOUT};
use crate::harness::error::{LabError, LabResult};

const TOPIC: &str = "previous";
const PAUSE: Duration = Duration::from_millis(1);

/// `tercet publish` and `tercet subscribe`. Dropping them ends all.
pub struct PreviousClients {
    publisher: Child,
    /// Each one with the file of what it has printed. The second one is a consumer.
    subscribers: Vec<(Child, PathBuf)>,
    is_over: Arc<AtomicBool>,
    /// Writes lines into the publisher's input, and returns them.
    writer: Option<JoinHandle<io::Result<String>>>,
}

impl Drop for PreviousClients {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for client in self.subscribers.iter_mut().map(|(child, _)| child).chain([&mut self.publisher]) {
            let _ = client.kill();
            let _ = client.wait();
        }
    }
}

impl PreviousClients {
    pub fn start(program: &Path, cluster: &Cluster) -> LabResult<Self> {
        let servers = cluster.list_servers();
        let client = |command: &str| {
            let mut client = Command::new(program);
            client.args([command, "--servers", &servers, "--topic", TOPIC]);
            client
        };
        let mut subscribers = Vec::new();
        for flags in [&[][..], &["--consumer", TOPIC]] {
            let output = cluster.dir().join(format!("previous-subscriber-{}", subscribers.len()));
            let child = client("subscribe")
                .args(flags)
                .stdin(Stdio::null())
                .stdout(File::create(&output)?)
                .spawn()?;
            subscribers.push((child, output));
        }
        let mut publisher = client("publish").stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
        let mut input = publisher.stdin.take().expect("a pipe");
        let is_over = Arc::new(AtomicBool::new(false));
        let is_ended = Arc::clone(&is_over);
        let writer = std::thread::spawn(move || {
            let mut lines = String::new();
            for number in 0.. {
                if is_ended.load(Ordering::Relaxed) {
                    break;
                }
                let line = format!("event {number}\n");
                input.write_all(line.as_bytes())?;
                lines.push_str(&line);
                std::thread::sleep(PAUSE);
            }
            Ok(lines)
        });
        Ok(Self { publisher, subscribers, is_over, writer: Some(writer) })
    }

    /// Ends the input. Every event must be acknowledged, and read once and in order. Returns their number.
    pub fn finish(mut self, cluster: &Cluster) -> LabResult<usize> {
        self.is_over.store(true, Ordering::Relaxed);
        let status =
            cluster.until("the old publisher ends", TIMEOUT, |_| Ok(self.publisher.try_wait()?))?;
        if !status.success() {
            return Err(LabError::Violation(format!("`publish` of the previous release: {status}")));
        }
        let lines = self.writer.take().map(JoinHandle::join).expect("finished once");
        let lines = lines.map_err(|_| LabError::Failed("the writer panicked".to_owned()))??;
        for (subscriber, output) in &mut self.subscribers {
            let read = cluster.until("the old subscriber has read all events", TIMEOUT, |_| {
                if let Some(status) = subscriber.try_wait()? {
                    return Err(LabError::Violation(format!(
                        "`subscribe` of the previous release: {status}"
                    )));
                }
                let read = fs::read_to_string(&*output)?;
                Ok((read.len() >= lines.len()).then_some(read))
            })?;
            if read != lines {
                return Err(LabError::Violation("the old subscriber has read other events".to_owned()));
            }
        }
        Ok(lines.lines().count())
    }
}

fn run(program: &[OsString], cluster: &Cluster, command: &str, input: &str) -> io::Result<Output> {
    let mut child = Command::new(&program[0])
        .args(&program[1..])
        .args(command.split(' '))
        .env("TERCET_SERVERS", cluster.list_servers())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    child.stdin.take().expect("a pipe").write_all(input.as_bytes())?;
    child.wait_with_output()
}

/// Runs commands whose messages differ between the two protocols. `name` must be new.
pub fn check_commands(program: &[OsString], cluster: &Cluster, name: &str) -> LabResult<()> {
    // The command, its input, and what it must print. `None` accepts any output.
    let commands = [
        ("publish --topic NAME", "one\ntwo\n", None),
        ("publish --topic NAME --producer NAME-producer", "three\n", None),
        ("subscribe --topic NAME --until-end", "", Some("one\ntwo\nthree\n")),
        ("subscribe --topic NAME --consumer NAME --count 2", "", Some("one\ntwo\n")),
        ("subscribe --topic NAME --consumer NAME --count 1", "", Some("three\n")),
        ("consumer reset NAME --to earliest", "", None),
        ("subscribe --topic NAME --consumer NAME --count 1", "", Some("one\n")),
        ("table put NAME.rows key value", "", None),
        ("table get NAME.rows key", "", Some("value")),
    ];
    for (command, input, expected) in commands {
        let command = command.replace("NAME", name);
        let output = run(program, cluster, &command, input)?;
        if !output.status.success() || expected.is_some_and(|expected| output.stdout != expected.as_bytes()) {
            return Err(LabError::Violation(format!("`{command}` of {program:?}: {output:?}")));
        }
    }
    Ok(())
}

/// The previous release can't check the entries of the new cluster version. It must end without a retry, say what to do, and not report a damaged log.
pub fn check_backup_is_refused(program: &Path, cluster: &Cluster) -> LabResult<()> {
    let command = format!("backup --output {}", cluster.dir().join("refused").display());
    let output = run(&[program.into()], cluster, &command, "")?;
    let asks_for_upgrade =
        String::from_utf8_lossy(&output.stderr).contains("upgrade `tercet` on this machine");
    if output.status.code() != Some(1) || !asks_for_upgrade {
        return Err(LabError::Violation(format!("`backup` of the previous release: {output:?}")));
    }
    Ok(())
}
