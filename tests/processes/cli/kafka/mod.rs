//! `tercet kafka`, with kcat and with a client that can make mistakes.

mod bad_input;
mod deletions;
mod groups;
mod kcat;
mod libraries;
mod limits;
mod logins;
mod partitions;
mod producers;
mod raw;
mod releases;
mod settings;
mod topics;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command};

use serde_json::Value;

use self::raw::Client;
use crate::cluster::{
    CommandOutput, Running, TestCluster, run, spawn_program, tercet, unused_address, wait_for,
};

const ALL_OPTIONS: [&str; 3] = ["--allow-publish", "--allow-keep", "--allow-delete"];

struct Gateway {
    address: String,
    arguments: Vec<String>,
    log: PathBuf,
    child: Child,
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("the gateway at {}:\n{}", self.address, self.stderr());
        }
    }
}

impl Gateway {
    fn start(cluster: &TestCluster) -> Self {
        Self::start_at(cluster, &unused_address(), &["--allow-publish"])
    }

    fn start_without_strict_topics(cluster: &TestCluster) -> Self {
        Self::start_at(cluster, &unused_address(), &["--allow-publish", "--strict-topics=false"])
    }

    fn start_with_all_options(cluster: &TestCluster) -> Self {
        Self::start_at(cluster, &unused_address(), &ALL_OPTIONS)
    }

    fn start_two(cluster: &TestCluster) -> [Self; 2] {
        let addresses = [unused_address(), unused_address()];
        let options = ["--allow-publish", "--gateways", &addresses.join(",")];
        let all = addresses.each_ref().map(|address| Self::start_at(cluster, address, &options));
        wait_for("gateways that agree", || (all[0].leaders() == all[1].leaders()).then_some(()));
        all
    }

    fn start_at(cluster: &TestCluster, address: &str, options: &[&str]) -> Self {
        let servers = cluster.servers();
        let arguments = [&["kafka", "--servers", &servers, "--listen", address], options].concat();
        let arguments: Vec<String> = arguments.into_iter().map(str::to_owned).collect();
        let log = cluster.path(&format!("kafka-{address}.log"));
        let gateway =
            Self { child: Self::launch(&arguments, &log), address: address.to_owned(), arguments, log };
        gateway.wait_log("kafka is ready: ");
        gateway
    }

    fn launch(arguments: &[String], log: &PathBuf) -> Child {
        tercet()
            .args(arguments)
            .stderr(File::create(log).expect("a file"))
            .spawn()
            .expect("the binary starts")
    }

    fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    fn restart(&mut self) {
        self.kill();
        self.child = Self::launch(&self.arguments, &self.log);
        self.wait_log("kafka is ready: ");
    }

    fn stderr(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    #[track_caller]
    fn wait_log(&self, text: &str) {
        wait_for(text, || self.stderr().contains(text).then_some(()));
    }

    fn connect(&self) -> Client {
        Client::connect(&self.address)
    }

    /// The port of the gateway for each of the topics `t0` to `t31`.
    fn leaders(&self) -> Vec<u16> {
        let mut client = self.connect();
        (0..32).map(|number| client.find_gateway(&format!("t{number}"))).collect()
    }

    /// A topic or group that this gateway serves, as long as the same ones run.
    fn own_name(&self) -> String {
        let is_own = |port: &u16| self.address.ends_with(&format!(":{port}"));
        format!("t{}", wait_for("a topic of this gateway", || self.leaders().iter().position(is_own)))
    }

    /// The most memory that it has used.
    fn peak_mib(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("a process");
        let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
        kib.expect("a size").parse::<u64>().expect("a number") >> 10
    }

    /// Arguments are separated by spaces.
    fn spawn_kcat(&self, arguments: &str) -> Running {
        crate::needs::require(&["kcat"]);
        spawn_program(
            Command::new("kcat").args(["-F", "/dev/null", "-b", &self.address]).args(arguments.split(' ')),
        )
    }

    fn try_kcat(&self, arguments: &str, input: &str) -> CommandOutput {
        let mut kcat = self.spawn_kcat(arguments);
        kcat.feed(input.as_bytes());
        kcat.wait()
    }

    #[track_caller]
    fn kcat(&self, arguments: &str, input: &str) -> String {
        self.try_kcat(arguments, input).expect_code(0).text()
    }
}

/// The events of a topic, as `tercet subscribe` shows them.
fn events(cluster: &TestCluster, topic: &str) -> Vec<Value> {
    let arguments = ["subscribe", "--servers", &cluster.servers(), "--topic", topic, "--until-end", "--json"];
    run(&arguments).expect_code(0).json_lines()
}

fn offsets(cluster: &TestCluster, topic: &str) -> Vec<u64> {
    events(cluster, topic).iter().map(|event| event["offset"].as_u64().expect("an offset")).collect()
}

fn bodies(cluster: &TestCluster, topic: &str) -> Vec<String> {
    events(cluster, topic).iter().map(|event| event["body"].as_str().expect("a text").to_owned()).collect()
}

fn with_short_retention(nodes: u16, slack_bytes: u64) -> TestCluster {
    TestCluster::start_with(nodes, |settings| {
        settings.log.retention_bytes = Some(8 << 20);
        settings.log.retention_slack_bytes = Some(slack_bytes);
    })
}

/// Publishes to another topic until retention has deleted this offset.
fn delete_up_to(cluster: &TestCluster, offset: u64) {
    wait_for("retention", || {
        cluster.publish([&[b'x'; 1_000_000][..], b"\n"].concat().repeat(4));
        cluster.status().iter().all(|node| node["first_offset"].as_u64() > Some(offset)).then_some(())
    });
}

#[test]
fn unsafe_or_unusable_addresses_are_refused() {
    for (options, line) in [
        (
            "--listen 0.0.0.0:9092",
            "other machines can reach 0.0.0.0:9092; add --logins and --listen-cert, or --allow-anonymous",
        ),
        ("--listen 0.0.0.0:9092 --logins a", "other machines can reach 0.0.0.0:9092"),
        (
            "--listen 0.0.0.0:9092 --allow-anonymous",
            "clients can't connect to 0.0.0.0:9092; add --advertise HOST:9092",
        ),
        ("--gateways 127.0.0.1:1,127.0.0.1:2", "--gateways lacks this gateway's address 127.0.0.1:9092"),
        ("--advertise host", "the port is missing"),
        ("--logins /missing", "cannot use /missing"),
        ("--listen-cert /missing", "cannot use /missing"),
    ] {
        let servers = unused_address();
        let arguments: Vec<&str> =
            ["kafka", "--servers", &servers].into_iter().chain(options.split(' ')).collect();
        run(&arguments).expect_code(2).expect_line(line);
    }
}

#[test]
fn gateway_ends_after_a_restore() {
    let mut cluster = TestCluster::start(1);
    let backup = cluster.path("backup").to_string_lossy().into_owned();
    run(&["backup", "--servers", &cluster.servers(), "--output", &backup]).expect_code(0);
    let mut gateway = Gateway::start(&cluster);
    assert_eq!(gateway.connect().produce("other", &raw::batch(&["1", "2"])), Ok(1));
    assert_eq!(gateway.connect().list_offset("t", -1), Ok(1));
    cluster.restore(&backup);
    cluster.publish("1\n2\n3\n");
    let ended = wait_for("its end", || {
        gateway.try_kcat("-Q -t t:0:-1 -m 1", "");
        gateway.child.try_wait().expect("a child")
    });
    assert_eq!(ended.code(), Some(1));
    gateway.wait_log("for example after a restore; start the gateway again");
    gateway.restart();
    assert_eq!(gateway.connect().read("t", 1, 3).len(), 3);
}

#[test]
fn readers_continue_after_a_jump() {
    let mut cluster = TestCluster::start(1);
    let first_new = super::jumps::lose_ten_events(&mut cluster);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    let new = Vec::from_iter((first_new..first_new + 15).map(|offset| (offset, "new".to_owned())));
    assert_eq!(client.read("t", 11, 15), new);
    assert_eq!(client.read("t", 21, 15), new);
    // A batch has 32 bits for the distance of each record.
    assert_eq!(client.read("t", 10, 16), [&[(10, "old".to_owned())], &new[..]].concat());
    assert_eq!(client.list_offset("t", -1), Ok(first_new as i64 + 15));
}

#[test]
fn gateway_is_read_only_and_needs_no_cluster() {
    let mut cluster = TestCluster::start(1);
    cluster.publish("one\n");
    cluster.nodes[0].kill();
    let http = unused_address();
    let get = |path: &str| {
        let mut stream = TcpStream::connect(&http).expect("a port");
        let mut answer = String::new();
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n")
            .and_then(|()| stream.read_to_string(&mut answer))
            .expect("an answer");
        answer
    };
    let mut gateway = Gateway::start_at(&cluster, &unused_address(), &["--http-listen", &http]);
    gateway.wait_log("(read-only; --allow-publish also accepts events)");
    let mut client = gateway.connect();
    assert_eq!(client.produce("t", &raw::batch(&["two"])), Err(29));
    assert_eq!(client.committed("group", "t"), Err(14), "never 'no offset'");
    assert_eq!(client.fetch("t", 1), Err(6));
    assert!(get("/readyz").contains(" 503 "));
    cluster.nodes[0].start();
    assert_eq!(client.read("t", 1, 1), [(1, "one".to_owned())]);
    assert!(get("/readyz").contains(" 200 "));
    assert!(get("/metrics").contains("\ntercet_kafka_fetched_records_total 1\n"));
    assert_eq!(client.commit("group", &(-1, String::new()), "t", 2), Ok(()));
    client.send(&raw::request(tercet::kafka::wire::Api::DeleteGroups, 0, |w| w.i32(1).string("group")));
    assert_eq!(client.receive(|r| Ok((r.take(8)?, r.string()?, r.i16()?).2)), 30);
    assert_eq!((client.committed("group", "t"), client.create("new", "delete", false)), (Ok(2), Err(29)));
    client.metadata(Some(&["new".to_owned()]), true);
    assert_eq!(client.metadata(None, false).1.len(), 1);
    crate::cluster::signal_pid(gateway.child.id(), rustix::process::Signal::TERM);
    assert_eq!(wait_for("its end", || gateway.child.try_wait().expect("a child")).code(), Some(0));
}
