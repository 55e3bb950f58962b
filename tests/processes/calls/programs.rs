//! The programs of these tests: a node with a service, and a caller that can be killed. This test program runs both.

use std::error::Error as StdError;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use tercet::log::RealDisk;
use tercet::{Cluster, Error, Event, Outputs, Service, Settings, StoredEvent, WriteState};

use crate::cluster::{LIMIT, TestCluster, wait_for};

/// The arguments of the program, with spaces between them.
const ARGUMENTS: &str = "TERCET_TEST_PROGRAM";
const TEST: [&str; 3] = ["--exact", "calls::programs::program", "--nocapture"];
/// The most calls whose replies a caller has not recorded.
pub const IN_FLIGHT_MAX: usize = 32;

/// Counts the events of the topic `orders`, and replies with that number and the body. Other topics make it misbehave.
#[derive(Default)]
struct Desk(u64);

impl Service for Desk {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn StdError>> {
        let text = String::from_utf8_lossy(event.body);
        match event.topic {
            "orders" => {
                self.0 += 1;
                outputs.reply(format!("{} {text}", self.0))?;
            }
            "bytes" => outputs.reply(vec![0xff; text.parse()?])?,
            "wait" => wait_for("the file", || Path::new(&*text).exists().then_some(())),
            "fail" => return Err(text.into()),
            _ => {}
        }
        Ok(())
    }

    fn query(&self, _: &[u8]) -> Vec<u8> {
        self.0.to_string().into_bytes()
    }

    fn save(&self) -> WriteState {
        let count = self.0;
        Box::new(move |out| write!(out, "{count}"))
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn StdError>> {
        self.0 = io::read_to_string(state)?.parse()?;
        Ok(())
    }
}

/// Does nothing as a test.
#[test]
fn program() {
    let Ok(arguments) = std::env::var(ARGUMENTS) else { return };
    if let ["caller", servers, name, file, last] = Vec::from_iter(arguments.split(' '))[..] {
        return record_replies(servers, name, Path::new(file), last.parse().unwrap());
    }
    let arguments = ["tercet"].into_iter().chain(arguments.split(' ')).map(Into::into);
    let code = tercet::cli::run_on(&RealDisk, |node| node.service("desk", Desk::default), arguments);
    assert_eq!(code, std::process::ExitCode::SUCCESS);
}

/// Starts nodes with the service `desk`.
pub fn start_desk(nodes: u16, change: impl Fn(&mut Settings)) -> TestCluster {
    static NODE: LazyLock<[&str; 4]> = LazyLock::new(|| {
        let program = std::env::current_exe().unwrap().display().to_string();
        ["sh", "-c", format!("{ARGUMENTS}=\"$*\" exec \"$0\" {}", TEST.join(" ")).leak(), program.leak()]
    });
    let mut cluster = TestCluster::in_dir(tempfile::tempdir().unwrap(), nodes, change);
    for node in &mut cluster.nodes {
        node.format().unwrap();
        node.program = &*NODE;
        node.start();
    }
    cluster.leader();
    cluster
}

/// The program of [`record_replies`].
pub fn caller_command(cluster: &TestCluster, name: &str, last: usize) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    let arguments = format!("caller {} {name} {} {last}", cluster.servers(), cluster.path(name).display());
    command.args(TEST).env(ARGUMENTS, arguments);
    command
}

pub fn read_replies(file: &Path) -> Vec<String> {
    fs::read_to_string(file).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Sends the orders `NAME-1` to `NAME-LAST`, and appends a line to the file for each reply. It continues after the last line. The caller
/// `ids` repeats its calls with ids, and each other one with sequences.
fn record_replies(servers: &str, name: &str, file: &Path, last: usize) {
    let cluster = Cluster::new(servers).unwrap().with_timeout(LIMIT);
    let mut next = read_replies(file).len() + 1;
    let mut publisher = cluster.publisher(name).unwrap();
    let first_new = publisher.next_sequence();
    if name != "ids" {
        publisher.set_next_sequence(next as u64);
    }
    let mut caller = publisher.into_caller("desk").unwrap();
    let mut file = File::options().create(true).append(true).open(file).unwrap();
    while next <= last || caller.in_flight() > 0 {
        while next <= last && caller.in_flight() < IN_FLIGHT_MAX {
            let body = format!("{name}-{next}");
            let id = [("tercet.id", body.as_bytes())];
            caller
                .send(Event::new("orders", &body).with_attributes(if name == "ids" { &id } else { &[] }))
                .unwrap();
            next += 1;
        }
        for result in caller.poll(Duration::from_millis(100)).unwrap() {
            let line = match result {
                Ok(reply) => String::from_utf8(reply.body).unwrap(),
                // The killed program had got this reply, and had confirmed it with a later call.
                Err(Error::ReplyForgotten { sequence, .. }) if sequence < first_new => "forgotten".to_owned(),
                Err(error) => panic!("{error}"),
            };
            file.write_all(format!("{line}\n").as_bytes()).unwrap();
        }
    }
}
