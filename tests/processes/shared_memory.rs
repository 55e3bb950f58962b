//! Clients that use shared memory, with real nodes. `tests/clients` has the other languages, and forks.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tercet::base::prng::Prng;
use tercet::config::ThreadingMode;
use tercet::{Cluster, Durability, ErrorKind, Event, Node, Settings, StartAt, Subscriber};

use crate::certificates::Authority;
use crate::cluster::{
    LIMIT, TestCluster, http_get, run, signal_pid, spawn_program, tercet, unused_address, use_certificate,
    wait_for,
};
use crate::needs::{Skip, require, skip};

const RING_BYTES: usize = 4 << 10;
/// The name of the mappings in `/proc`.
const MAPPING: &str = "tercet-rings";
/// Set for [`publisher_program`].
const PROGRAM_SERVERS: &str = "TEST_PUBLISHER_SERVERS";

fn offer_rings(settings: &mut Settings) {
    settings.listen.shared_memory_bytes = Some(RING_BYTES);
    settings.log.durability = Durability::Memory;
}

fn spinning(servers: &str) -> Cluster {
    Cluster::new(servers).expect("addresses").with_timeout(LIMIT).with_spin(Duration::from_micros(5))
}

fn wait_for_rings(cluster: &TestCluster, count: u64) {
    let what = format!("{count} connections in shared memory");
    wait_for(&what, || (cluster.status()[0]["counters"]["clients_shared_memory"] == count).then_some(()));
}

fn next_body(subscriber: &mut Subscriber) -> Vec<u8> {
    subscriber.next(LIMIT).expect("a node").expect("an event").body.to_vec()
}

/// Sends an event through the node that is much larger than a ring. Returns whether the clients have used shared memory.
fn round_trip(client: &Cluster) -> bool {
    let mut subscriber = client.subscribe(StartAt::Latest, "t").expect("a node");
    let mut publisher = client.anonymous_publisher().expect("a leader");
    let body: Vec<u8> = (0..50_000u32).flat_map(u32::to_le_bytes).collect();
    publisher.publish(Event::new("t", &body)).expect("an acknowledgement");
    assert!(next_body(&mut subscriber) == body);
    assert_eq!(publisher.uses_shared_memory(), subscriber.uses_shared_memory());
    publisher.uses_shared_memory()
}

#[test]
fn both_ends_must_want_rings() {
    let without = TestCluster::start(1);
    assert!(!round_trip(&spinning(&without.servers())));
    for mode in [ThreadingMode::Shared, ThreadingMode::Dedicated] {
        let cluster = TestCluster::start_with(1, |settings| {
            offer_rings(settings);
            settings.threads.mode = mode;
        });
        assert!(round_trip(&spinning(&cluster.servers())));
        assert!(!round_trip(&spinning(&cluster.servers()).with_spin(Duration::ZERO)));
    }
}

#[test]
fn embedded_node_offers_rings() {
    let dir = tempfile::tempdir().unwrap();
    let client = unused_address();
    let read_settings = |size: &str| {
        Settings::from_toml(&format!(
            "cluster = 'test'\nnode_id = 1\ndata_dir = '{}/node'\nlisten.shared_memory = '{size}'\n\
             [[nodes]]\nid = 1\nclient = '{client}'\npeer = '{}'\n",
            dir.path().display(),
            unused_address()
        ))
    };
    for size in ["4095B", "5MiB"] {
        let error = read_settings(size).unwrap_err().to_string();
        assert!(error.contains("choose from 4KiB to 4MiB"), "{error}");
    }
    let node = Node::builder(read_settings("4MiB").unwrap()).format_if_new().start().unwrap();
    assert!(node.wait_until_ready(LIMIT));
    assert!(round_trip(&spinning(&client)));
}

#[test]
fn places_are_counted_and_limited() {
    let cluster = TestCluster::start_with(1, |settings| {
        offer_rings(settings);
        settings.http.listen = unused_address().parse().ok();
    });
    let client = spinning(&cluster.servers());
    let mut subscribers =
        Vec::from_iter((0..64).map(|_| client.subscribe(StartAt::Latest, "other").unwrap()));
    wait_for_rings(&cluster, 64);
    let status = run(&["status", "--servers", &cluster.servers()]).text();
    assert!(status.contains("connections in shared memory: 64 on node 1"), "{status}");
    let (_, metrics) = http_get(cluster.nodes[0].http.unwrap(), "/metrics").unwrap();
    assert!(
        metrics.lines().any(|line| line.starts_with("tercet_clients_shared_memory") && line.contains(" 64"))
    );

    assert!(!round_trip(&client));
    cluster.nodes[0].wait_log("all 64 places are taken");
    subscribers.truncate(60);
    wait_for_rings(&cluster, 60);
    assert!(round_trip(&client));
}

#[test]
fn certificates_and_permissions_apply() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let clients = dir.path().join("clients.toml");
    fs::write(&clients, "[admin]\nadmin = true\n[shop]\npublish = ['t']\nread = ['t']\n").unwrap();
    use_certificate(Some(authority.client(dir.path(), "admin")));
    let mut cluster = TestCluster::start_with(1, |settings| {
        offer_rings(settings);
        settings.security.tls_cert = Some(authority.node(dir.path(), 1));
        settings.security.clients = Some(clients.clone());
    });
    let named =
        |name| spinning(&cluster.servers()).with_tls_cert(authority.client(dir.path(), name)).unwrap();
    for refused in [spinning(&cluster.servers()), named("stranger")] {
        assert_eq!(refused.anonymous_publisher().unwrap_err().kind(), ErrorKind::Refused);
    }
    let shop = named("shop");
    assert!(round_trip(&shop));
    assert_eq!(shop.subscribe(StartAt::Earliest, "salaries").unwrap_err().kind(), ErrorKind::Refused);

    // This subscriber connects again, and stops its calls with an open invitation. Then it loses its permission.
    let mut idle = shop.subscribe(StartAt::Latest, "t").unwrap();
    cluster.kill_and_restart();
    let maps = format!("/proc/{}/maps", cluster.nodes[0].pid());
    let has_mapping = || fs::read_to_string(&maps).unwrap().contains(MAPPING);
    wait_for("an invitation", || {
        idle.next(Duration::ZERO).unwrap();
        has_mapping().then_some(())
    });
    fs::write(&clients, "[admin]\nadmin = true\n").unwrap();
    wait_for("a free place", || (!has_mapping()).then_some(()));
}

#[test]
fn client_behind_a_proxy_stays_on_tcp() {
    let cluster = TestCluster::start_with(1, offer_rings);
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = spinning(&proxy.local_addr().unwrap().to_string());
    let node = cluster.nodes[0].client;
    std::thread::spawn(move || {
        for inbound in proxy.incoming().take(20).flatten() {
            let outbound = TcpStream::connect(node).unwrap();
            for ends in [[&inbound, &outbound], [&outbound, &inbound]] {
                let [mut from, mut to] = ends.map(|end| end.try_clone().unwrap());
                std::thread::spawn(move || {
                    std::io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Both))
                });
            }
        }
    });
    cluster.publish("hello\n");
    let mut subscriber = client.subscribe(StartAt::Earliest, "").unwrap();
    assert_eq!(next_body(&mut subscriber), b"hello");
    assert!(!subscriber.uses_shared_memory());
}

#[test]
fn refused_system_calls_leave_clients_on_tcp() {
    require(&["strace"]);
    let cluster = TestCluster::start_with(1, offer_rings);
    let pid = cluster.nodes[0].pid().to_string();
    for call in ["memfd_create", "bind"] {
        let mut strace = Command::new("strace");
        strace.args(["-f", "-o/dev/null", &format!("--inject={call}:error=EPERM"), "-p", &pid]);
        let mut tracer = Program(strace.stderr(Stdio::piped()).spawn().unwrap());
        let first = BufReader::new(tracer.0.stderr.as_mut().unwrap()).lines().next().unwrap().unwrap();
        if !first.contains("attached") {
            return skip(Skip::NotPermitted, first);
        }
        assert!(!round_trip(&spinning(&cluster.servers())), "{call}");
    }
    cluster.nodes[0].wait_log("stays on TCP: Operation not permitted");
    assert!(round_trip(&spinning(&cluster.servers())));
}

#[test]
fn stalled_subscriber_delays_nobody() {
    let cluster = TestCluster::start_with(1, offer_rings);
    let client = spinning(&cluster.servers());
    let mut stalled = client.subscribe(StartAt::Earliest, "t").unwrap();
    let mut publisher = client.anonymous_publisher().unwrap();
    for number in 0..20_000u32 {
        publisher.send(Event::new("t", &number.to_le_bytes())).unwrap();
    }
    publisher.flush().unwrap();
    for number in 0..20_000u32 {
        assert_eq!(next_body(&mut stalled), number.to_le_bytes());
    }
    assert!(stalled.uses_shared_memory());
}

#[test]
fn consumer_sends_large_outputs_between_calls() {
    let cluster = TestCluster::start_with(1, offer_rings);
    cluster.publish("order\n");
    let client = spinning(&cluster.servers());
    let mut results = client.subscribe(StartAt::Earliest, "results").unwrap();
    let mut consumer = client.consumer("c", StartAt::Earliest, "t").unwrap();
    let (_, mut outputs) = consumer.begin(LIMIT).unwrap().unwrap();
    let body = vec![7; 1_000_000];
    outputs.send(Event::new("results", &body)).unwrap();
    // The call itself can send only one ring.
    cluster.nodes[0].signal(Signal::STOP);
    consumer.commit(outputs).unwrap();
    cluster.nodes[0].signal(Signal::CONT);
    assert!(next_body(&mut results) == body);
}

#[test]
fn armed_consumer_sends_large_outputs_between_calls() {
    let cluster = TestCluster::start_with(1, offer_rings);
    cluster.publish("order\n");
    let client = spinning(&cluster.servers());
    let mut results = client.subscribe(StartAt::Earliest, "results").unwrap();
    let mut consumer = client.consumer("c", StartAt::Earliest, "t").unwrap();
    tercet::arm(&mut consumer).unwrap();
    let (_, mut outputs) = consumer.begin(LIMIT).unwrap().unwrap();
    let body = vec![7; 1_000_000];
    outputs.send(Event::new("results", &body)).unwrap();
    cluster.nodes[0].signal(Signal::STOP);
    consumer.commit(outputs).unwrap();
    tercet::arm(&mut consumer).unwrap();
    cluster.nodes[0].signal(Signal::CONT);
    assert!(next_body(&mut results) == body);
    wait_for("a readable descriptor", || tercet::Readable::new(&consumer).is_ready().then_some(()));
}

#[test]
fn consumer_in_a_hung_event_loop_is_replaced() {
    let cluster = TestCluster::start_with(1, offer_rings);
    let client = spinning(&cluster.servers());
    let mut hung = client.consumer("c", StartAt::Earliest, "t").unwrap();
    tercet::arm(&mut hung).unwrap();
    assert!(hung.next(Duration::ZERO).unwrap().is_none());
    let mut standby = client.consumer("c", StartAt::Earliest, "t").unwrap();
    cluster.publish("order\n");
    assert_eq!(standby.next(LIMIT).unwrap().unwrap().body, b"order");
}

/// The event takes longer than the limit for a silent node.
#[test]
fn slow_publisher_gets_a_large_event_through() {
    let cluster = TestCluster::start_with(1, offer_rings);
    let mut publisher = spinning(&cluster.servers()).anonymous_publisher().unwrap();
    tercet::arm(&mut publisher).unwrap();
    publisher.send(Event::new("t", &vec![7; 1_000_000])).unwrap();
    wait_for("an acknowledgement", || publisher.poll(Duration::ZERO).unwrap().next());
}

#[test]
fn publisher_returns_to_rings_with_its_leader() {
    let mut cluster = TestCluster::start_with(3, |settings| {
        settings.listen.shared_memory_bytes = (settings.node_id.0 == 1).then_some(RING_BYTES);
    });
    let client = spinning(&cluster.servers());
    let mut publisher = client.publisher("orders").unwrap();
    let mut subscriber = client.subscribe(StartAt::Earliest, "t").unwrap();
    let mut numbers = 0..2000u32;
    let mut send = |publisher: &mut tercet::Publisher| {
        for number in numbers.by_ref().take(500) {
            publisher.send(Event::new("t", &number.to_le_bytes())).unwrap();
        }
    };
    for _ in 0..2 {
        wait_for("node 1 leads", || client.transfer_leadership(1).ok());
        publisher.publish(Event::new("other", "")).unwrap();
        assert!(publisher.uses_shared_memory());
        send(&mut publisher);
        cluster.nodes[0].kill();
        send(&mut publisher);
        publisher.flush().unwrap();
        assert!(!publisher.uses_shared_memory());
        cluster.nodes[0].start();
    }
    for number in 0..2000u32 {
        assert_eq!(next_body(&mut subscriber), number.to_le_bytes());
    }
    assert_eq!(client.last_offset().unwrap(), Some(2002));
}

#[test]
fn bench_never_shows_tcp_as_rings() {
    let bench = |cluster: &TestCluster| {
        let flags = "bench --spin --shared-memory --end-to-end --consumer --json --rate 100 --duration 200ms --warmup 10ms";
        spawn_program(tercet().args(flags.split(' ')).args(["--servers", &cluster.servers()])).wait()
    };
    let refused = bench(&TestCluster::start(1)).expect_code(2);
    assert!(refused.stderr.contains("got only TCP"), "{}", refused.stderr);
    let cluster = TestCluster::start_with(1, offer_rings);
    assert_eq!(bench(&cluster).json()["shared_memory"], true);
    assert!(cluster.status()[0]["counters"]["conductor_shared_memory"].as_u64() >= Some(2));

    // The subscriber and the publisher take the last places.
    wait_for_rings(&cluster, 0);
    let client = spinning(&cluster.servers());
    let _others = Vec::from_iter((0..62).map(|_| client.subscribe(StartAt::Latest, "other").unwrap()));
    let refused = bench(&cluster).expect_code(2);
    assert!(refused.stderr.contains("the consumer got only TCP"), "{}", refused.stderr);
}

/// Does nothing as a test. As a program, it publishes until it is killed.
#[test]
fn publisher_program() {
    let Ok(servers) = std::env::var(PROGRAM_SERVERS) else { return };
    let mut publisher = spinning(&servers).anonymous_publisher().unwrap();
    for _ in 0..100_000 {
        publisher.publish(Event::new("killed", &[7; 3 * RING_BYTES])).unwrap();
        println!("rings: {}", publisher.uses_shared_memory());
    }
}

/// It is killed when it is dropped.
struct Program(Child);

impl Program {
    fn start_publisher(cluster: &TestCluster) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.args(["--exact", "shared_memory::publisher_program", "--nocapture"]);
        command.env(PROGRAM_SERVERS, cluster.servers()).stdout(Stdio::piped());
        let mut program = Self(command.spawn().expect("the program starts"));
        let lines = BufReader::new(program.0.stdout.as_mut().expect("a pipe")).lines();
        assert!(lines.map_while(Result::ok).any(|line| line.ends_with("rings: true")));
        program
    }

    /// Stops the program, and writes into its shared memory.
    fn overwrite(&self, at: u64, bytes: &[u8]) {
        let pid = self.0.id();
        signal_pid(pid, Signal::STOP);
        wait_for("all threads have stopped", || {
            let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("a process").flatten();
            let mut states = threads.flat_map(|thread| fs::read_to_string(thread.path().join("stat")));
            states.all(|state| state.contains(") T ")).then_some(())
        });
        let maps = fs::read_to_string(format!("/proc/{pid}/maps")).expect("a process");
        let line = maps.lines().find(|line| line.contains(MAPPING)).expect("a mapping");
        let start = u64::from_str_radix(line.split('-').next().expect("a range"), 16).expect("an address");
        let memory = File::options().write(true).open(format!("/proc/{pid}/mem")).expect("a child's memory");
        memory.write_all_at(bytes, start + at).expect("a writable mapping");
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn nonsense_closes_only_its_connection() {
    /// The place of the client's `written`, as in NETWORK_PROTOCOL.md.
    const WRITTEN: u64 = 512;
    let cluster = TestCluster::start_with(1, offer_rings);
    let mut neighbour = spinning(&cluster.servers()).anonymous_publisher().unwrap();
    let mut prng = Prng::new(1);
    let everything: Vec<u8> = (0..1024 + 2 * RING_BYTES).map(|_| prng.below(256) as u8).collect();
    for (at, bytes) in [(WRITTEN, &[0; 8][..]), (WRITTEN, &[0xff; 8]), (0, &everything)] {
        let program = Program::start_publisher(&cluster);
        let warning = format!("(process {}, shared memory): ", program.0.id());
        program.overwrite(at, bytes);
        wait_for("the node's warning", || {
            neighbour.publish(Event::new("t", "")).unwrap();
            cluster.nodes[0].stderr().contains(&warning).then_some(())
        });
        wait_for_rings(&cluster, 1);
    }
    assert!(neighbour.uses_shared_memory());
}

/// The node's sockets, and its descriptors and mappings of shared memory.
fn count_resources(pid: u32) -> usize {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).expect("a process").flatten();
    let files = descriptors.flat_map(|it| fs::read_link(it.path())).map(|file| file.display().to_string());
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).expect("a process");
    files.filter(|file| file.starts_with("socket:") || file.contains(MAPPING)).count()
        + maps.matches(MAPPING).count()
}

fn kill_clients(count: usize) {
    let cluster = TestCluster::start_with(1, offer_rings);
    let pid = cluster.nodes[0].pid();
    let before = count_resources(pid);
    for _ in 0..count {
        drop(Program::start_publisher(&cluster));
    }
    wait_for_rings(&cluster, 0);
    wait_for("the earlier descriptors and mappings", || (count_resources(pid) <= before).then_some(()));
    let client = spinning(&cluster.servers());
    let mut subscriber = client.subscribe(StartAt::Earliest, "").expect("a node");
    for _ in 0..client.last_offset().expect("a leader").expect("events") {
        assert!(next_body(&mut subscriber) == [7; 3 * RING_BYTES], "half an event counts");
    }
}

#[test]
fn killed_clients_leave_nothing() {
    kill_clients(20);
}

/// Each way to wait gets this many round trips. Prints the longest one: a lost bell would wait for a timer.
fn wait_in_each_way(count: u32) {
    let cluster = TestCluster::start_with(1, |settings| {
        offer_rings(settings);
        settings.election.heartbeat_interval_ns = 500_000_000;
    });
    let client = spinning(&cluster.servers());
    let mut publisher = client.anonymous_publisher().expect("a leader");
    publisher.set_no_delay(true);
    let mut prng = Prng::new(1);
    let mut measure = |way: &str, topic: &str, receive: &mut dyn FnMut() -> Vec<u8>| {
        let mut longest = Duration::ZERO;
        for number in 0..count {
            let start = Instant::now();
            // Some events fill the rings.
            let body = number.to_le_bytes().repeat(if number % 64 == 0 { RING_BYTES } else { 1 });
            publisher.send(Event::new(topic, &body)).expect("a leader");
            let pause = Duration::from_nanos(prng.below(60_000));
            while start.elapsed() < pause {
                std::hint::spin_loop();
            }
            assert!(receive() == body, "{way}: event {number}");
            publisher.flush().expect("a leader");
            longest = longest.max(start.elapsed());
        }
        println!("{way}: the longest of {count} round trips took {longest:.1?}");
    };
    let poll =
        |subscriber: &mut Subscriber| Some(subscriber.next(Duration::ZERO).expect("a node")?.body.to_vec());

    let mut subscriber = client.subscribe(StartAt::Latest, "t").expect("a node");
    measure("next", "t", &mut || next_body(&mut subscriber));
    measure("wait", "t", &mut || loop {
        match poll(&mut subscriber) {
            Some(body) => return body,
            None => tercet::wait(&mut [&mut subscriber], LIMIT).expect("a poll"),
        }
    });
    // This event loop is edge-triggered, like Tokio's.
    let mut event_loop = mio::Poll::new().expect("a poll");
    let mut events = mio::Events::with_capacity(1);
    let mut source = mio::unix::SourceFd(&subscriber.as_raw_fd());
    event_loop
        .registry()
        .register(&mut source, mio::Token(0), mio::Interest::READABLE)
        .expect("a descriptor");
    measure("arm", "t", &mut || loop {
        if let Some(body) = poll(&mut subscriber) {
            return body;
        }
        if !tercet::arm(&mut subscriber).expect("a timer") {
            event_loop.poll(&mut events, Some(LIMIT)).expect("a poll");
        }
    });
    assert!(subscriber.uses_shared_memory());
    drop(subscriber);
    let mut consumer = client.consumer("c", StartAt::Latest, "jobs").expect("a leader");
    measure("consumer", "jobs", &mut || {
        consumer.next(LIMIT).expect("a node").expect("an event").body.to_vec()
    });
    assert!(consumer.uses_shared_memory() && publisher.uses_shared_memory());
}

#[test]
fn each_way_to_wait_gets_its_events() {
    wait_in_each_way(1000);
}

mod deep {
    #[test]
    fn thousand_killed_clients_leave_nothing() {
        super::kill_clients(1000);
    }

    #[test]
    fn million_round_trips_get_their_events() {
        super::wait_in_each_way(250_000);
    }
}
