//! Clients of the previous release, as its users run them. They keep their connections while the nodes are upgraded.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use tercet::StartAt;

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
    pub fn start(program: &Path, cluster: &Cluster, has_consumers: bool) -> LabResult<Self> {
        let servers: Vec<String> = cluster.servers().iter().map(ToString::to_string).collect();
        let client = |command: &str| {
            let mut client = Command::new(program);
            client.args([command, "--servers", &servers.join(","), "--topic", TOPIC]);
            client
        };
        let mut subscribers = Vec::new();
        for flags in [&[][..], &["--consumer", TOPIC]].into_iter().take(1 + usize::from(has_consumers)) {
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

/// For `program`, rows are ordinary events. If it `can_retry` dead letters, that changes no table.
pub fn check_rows(program: &Path, cluster: &Cluster, can_retry: bool) -> LabResult<()> {
    const NAME: &str = "prices";
    let servers: Vec<String> = cluster.servers().iter().map(ToString::to_string).collect();
    let run = |arguments: &[&str]| {
        let mut command = Command::new(program);
        command.args(arguments).args(["--servers", &servers.join(",")]).stderr(Stdio::inherit()).output()
    };
    let client = cluster.client()?;
    let mut table = client.table(NAME)?;
    table.put("key", "old")?;
    let mut consumer = client.consumer(NAME, StartAt::Earliest, NAME)?.with_attempts(1);
    consumer.begin(TIMEOUT)?;
    consumer.fail("a test of dead letters").and_then(|()| consumer.flush())?;
    drop(consumer);
    let offset = table.put("key", "new")?;
    if can_retry {
        run(&["consumer", "retry", NAME])?;
    }
    let read =
        String::from_utf8_lossy(&run(&["subscribe", "--topic", NAME, "--until-end"])?.stdout).into_owned();
    let row = table.get("key")?;
    let expected = if can_retry { "old\nnew\nold\n" } else { "old\nnew\n" };
    if read != expected || row.as_ref().map(|row| row.offset) != Some(offset) {
        return Err(LabError::Violation(format!(
            "the previous release has read {read:?}, and the row is {row:?}"
        )));
    }
    Ok(())
}
