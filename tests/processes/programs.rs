//! Programs as users write them, with real nodes: a web handler, a trickle of events, a fork, a signal, and the examples.

use std::assert_matches;
use std::ffi::c_int;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::process::{Signal, getpid, kill_process};
use tercet::config::Settings;
use tercet::{Cluster, Error, ErrorKind, Event, StartAt, Subscriber};

use crate::cluster::{LIMIT, TestCluster, unused_address, wait_for};
use crate::files::root;

// SAFETY: the signatures are those of POSIX.
unsafe extern "C" {
    fn fork() -> c_int;
    fn waitpid(child: c_int, status: *mut c_int, options: c_int) -> c_int;
    fn _exit(status: c_int) -> !;
    fn signal(signal: c_int, handler: extern "C" fn(c_int)) -> usize;
}

/// Runs the current test again, alone in a new process, because a signal or a fork would disturb other tests. Returns true in
/// that process.
fn is_alone() -> bool {
    const ALONE: &str = "TERCET_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return true;
    }
    let mut test = Command::new(std::env::current_exe().expect("this program"));
    test.args(["--exact", std::thread::current().name().expect("the name of the test")]).env(ALONE, "1");
    let output = test.output().expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
    false
}

fn client(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT)
}

/// The bodies of all events so far.
fn read_all(cluster: &Cluster) -> Vec<String> {
    let end = cluster.last_offset().expect("a leader").unwrap_or(0);
    let mut subscriber = cluster.subscribe(StartAt::Earliest, "").expect("a node");
    let mut found = Vec::new();
    while subscriber.position().offset <= end {
        if let Some(event) = subscriber.next(LIMIT).expect("a node") {
            found.push(String::from_utf8_lossy(event.body).into_owned());
        }
    }
    found
}

#[test]
fn web_handler_survives_a_killed_leader() {
    const EVENTS: usize = 200;
    let mut cluster = TestCluster::start(3);
    let client = client(&cluster);
    let leader = cluster.leader();
    let published = AtomicUsize::new(0);
    let publisher = client.publisher("web").expect("a leader").into_shared();
    std::thread::scope(|scope| {
        for thread in 0..8 {
            let publisher = publisher.clone();
            let published = &published;
            scope.spawn(move || {
                for n in 0..EVENTS {
                    publisher.publish(Event::new("t", &format!("{thread} {n}"))).expect("a leader");
                    published.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        wait_for("some events", || (published.load(Ordering::Relaxed) > EVENTS).then_some(()));
        cluster.nodes[leader].kill();
    });
    let found = read_all(&client);
    assert_eq!(found.len(), 8 * EVENTS);
    for thread in 0..8 {
        let own = found.iter().filter(|body| body.starts_with(&format!("{thread} ")));
        assert!(own.eq((0..EVENTS).map(|n| format!("{thread} {n}")).collect::<Vec<_>>().iter()));
    }
}

/// Milliseconds from each event's timestamp until it arrives, sorted.
fn delays(subscriber: &mut Subscriber, count: usize) -> Vec<f64> {
    let mut delays: Vec<f64> = (0..count)
        .map(|_| {
            let event =
                subscriber.next(LIMIT).expect("a node").expect("each event arrives without another call");
            let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_nanos() as f64;
            (now - event.timestamp_unix_ns as f64) / 1e6
        })
        .collect();
    delays.sort_by(f64::total_cmp);
    delays
}

#[test]
fn trickled_events_arrive_without_further_calls() {
    const EVENTS: usize = 200;
    let cluster = TestCluster::start(3);
    let client = client(&cluster);
    let mut subscriber = client.subscribe(StartAt::Latest, "").expect("a node");
    let mut publisher = client.publisher("trickle").expect("a leader");
    for waits in [true, false, true, false] {
        let found = std::thread::scope(|scope| {
            let reader = scope.spawn(|| delays(&mut subscriber, EVENTS));
            for n in 0..EVENTS {
                // Some events follow while the one before is in flight.
                std::thread::sleep(Duration::from_micros(n as u64 % 10 * 700));
                let event = Event::new("t", "x");
                if waits { drop(publisher.publish(event)) } else { drop(publisher.send(event)) }
            }
            reader.join().expect("all events")
        });
        let what = if waits { "publish" } else { "send" };
        println!("{what}: median {:.2} ms, 90 % {:.2} ms", found[EVENTS / 2], found[EVENTS * 9 / 10]);
    }
}

#[test]
fn program_forks_under_load() {
    const EVENTS: usize = 20_000;
    if !is_alone() {
        return;
    }
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let mut publisher = client.anonymous_publisher().expect("a leader");
    for n in 0..EVENTS {
        publisher.send(Event::new("t", &n.to_string())).expect("a leader");
        if n % 1000 == 0 {
            // SAFETY: the child only uses and drops its copy of the publisher, and ends without running any code of the parent.
            unsafe {
                let child = fork();
                if child == 0 {
                    let mut copy = std::ptr::read(&raw const publisher);
                    let error = copy.send(Event::new("t", "child")).err();
                    drop(copy);
                    _exit(c_int::from(error != Some(Error::Forked)));
                }
                let mut status = 0;
                assert_eq!((waitpid(child, &raw mut status, 0), status), (child, 0));
            }
        }
    }
    publisher.close().expect("the parent's producer still exists");
    assert!(read_all(&client).into_iter().eq((0..EVENTS).map(|n| n.to_string())));
}

/// A program that crashes again and again, while leaders die. Each attempt publishes something else.
#[test]
fn restarted_consumer_publishes_the_results_of_one_attempt() {
    const EVENTS: u64 = 1000;
    let count = |order: u64, start: u64| 1 + (order + start) % 3;
    let mut cluster = TestCluster::start(3);
    let client = client(&cluster);
    let mut publisher = client.publisher("shop").expect("a leader");
    for order in 1..=EVENTS {
        publisher.send(Event::new("orders", &order.to_string())).expect("a leader");
    }
    publisher.flush().expect("a leader");
    let mut starts = 0;
    loop {
        starts += 1;
        let consumer = client.consumer("scores", StartAt::Earliest, "orders").expect("a leader");
        let mut consumer = consumer.with_attempts(0);
        let mut handled = 0;
        // The consumer is dropped by the panic, so it stores nothing at the end.
        let ended = std::panic::catch_unwind(AssertUnwindSafe(move || {
            let waker = consumer.waker();
            consumer.run(|order, outputs| {
                let number: u64 = std::str::from_utf8(order.body)?.parse()?;
                for part in 0..count(number, starts) {
                    outputs.send(Event::new("results", &format!("{number} {starts} {part}")))?;
                }
                handled += 1;
                assert!(handled < 150, "a crash");
                if number == EVENTS { Ok(waker.wake()?) } else { Ok(()) }
            })
        }));
        if starts % 3 == 0 {
            let leader = cluster.leader();
            cluster.nodes[leader].kill();
            cluster.nodes[leader].start();
        }
        if let Ok(ended) = ended {
            ended.expect("a leader");
            break;
        }
    }
    let found = read_all(&client);
    let mut results = found.iter().skip(EVENTS as usize);
    for order in 1..=EVENTS {
        let first = results.next().expect("results for each order");
        let start = first.split(' ').nth(1).and_then(|start| start.parse().ok()).expect("a number");
        assert_eq!(*first, format!("{order} {start} 0"));
        for part in 1..count(order, start) {
            assert_eq!(results.next(), Some(&format!("{order} {start} {part}")));
        }
    }
    assert_eq!(results.next(), None);
}

/// Stops a node, and starts it with its current settings file.
fn restart(cluster: &mut TestCluster, position: usize) {
    assert_eq!(cluster.nodes[position].stop(), Some(0));
    cluster.nodes[position].start();
    cluster.leader();
}

/// Gives one node another address, as the playbook `move-nodes` says.
fn move_node(cluster: &mut TestCluster, position: usize) {
    let client: SocketAddr = unused_address().parse().expect("an address");
    let peer: SocketAddr = unused_address().parse().expect("an address");
    let id = cluster.nodes[position].id;
    for node in &cluster.nodes {
        let mut settings = Settings::from_file(&node.config).expect("valid settings");
        let moved = settings.nodes.iter_mut().find(|listed| listed.id.0 == id).expect("each node is listed");
        moved.client = client.into();
        moved.peer = peer.into();
        std::fs::write(&node.config, settings.render()).expect("a writable directory");
    }
    restart(cluster, (position + 1) % 3);
    assert_eq!(cluster.nodes[position].stop(), Some(0));
    cluster.nodes[position].client = client;
    cluster.nodes[position].start();
    restart(cluster, (position + 2) % 3);
    cluster.wait_in_sync();
}

/// The bodies of all events until the last one, which is empty.
fn read_until_empty(mut subscriber: Subscriber) -> Vec<String> {
    let mut found = Vec::new();
    loop {
        let event = subscriber.next(LIMIT).expect("a node").expect("an event");
        if event.body.is_empty() {
            return found;
        }
        found.push(String::from_utf8_lossy(event.body).into_owned());
    }
}

#[test]
fn programs_continue_while_all_nodes_move() {
    let mut cluster = TestCluster::start(3);
    let client = client(&cluster);
    let is_over = AtomicBool::new(false);
    let one_node = Cluster::new(&cluster.server(1)).expect("an address").with_timeout(LIMIT);
    let listed = cluster.servers();
    let mut publisher = client.publisher("shop").expect("a leader");
    let subscribers =
        [&client, &one_node].map(|from| from.subscribe(StartAt::Earliest, "orders").expect("a node"));
    let mut consumer = client.consumer("scores", StartAt::Earliest, "orders").expect("a leader");
    std::thread::scope(|scope| {
        let published = scope.spawn(|| {
            let mut sent = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                sent.push(sent.len().to_string());
                publisher.publish(Event::new("orders", &sent[sent.len() - 1])).expect("a leader");
                std::thread::sleep(Duration::from_millis(5));
            }
            publisher.publish(Event::new("orders", "")).expect("a leader");
            sent
        });
        let read = subscribers.map(|subscriber| scope.spawn(|| read_until_empty(subscriber)));
        let consumed = scope.spawn(|| {
            let waker = consumer.waker();
            let mut found = Vec::new();
            let ended = consumer.run(|order, _| {
                if order.body.is_empty() {
                    return Ok(waker.wake()?);
                }
                found.push(String::from_utf8_lossy(order.body).into_owned());
                Ok(())
            });
            ended.expect("a leader");
            found
        });
        for position in 0..3 {
            move_node(&mut cluster, position);
        }
        is_over.store(true, Ordering::Relaxed);
        let sent = published.join().expect("all events are acknowledged");
        for found in read.into_iter().chain([consumed]) {
            assert!(found.join().expect("all events arrive") == sent);
        }
    });
    assert!(cluster.nodes.iter().all(|node| !listed.contains(&node.client.to_string())), "all have moved");
    assert!(client.last_offset().expect("the program knows the new addresses").is_some());
    let new = Cluster::new(&listed).expect("addresses").with_timeout(Duration::from_millis(500));
    assert_eq!(new.last_offset().map_err(|error| error.kind()), Err(ErrorKind::Unavailable), "a new program");
}

static STOPS: AtomicBool = AtomicBool::new(false);

extern "C" fn stop(_signal: c_int) {
    STOPS.store(true, Ordering::Relaxed);
}

#[test]
fn signal_ends_calls_without_a_leader() {
    if !is_alone() {
        return;
    }
    let mut cluster = TestCluster::start(3);
    let client = client(&cluster).with_timeout(Duration::MAX).with_check(|| !STOPS.load(Ordering::Relaxed));
    let mut publisher = client.publisher("p").expect("a leader");
    for node in &mut cluster.nodes[..2] {
        node.kill();
    }
    // SAFETY: the handler only changes an atomic flag.
    unsafe { signal(Signal::USR1.as_raw(), stop) };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(500));
            kill_process(getpid(), Signal::USR1).expect("this process");
        });
        let error = publisher.publish(Event::new("t", "")).expect_err("there is no majority");
        assert_eq!(error.kind(), ErrorKind::NotAcknowledged, "{error}");
    });
    assert_eq!(client.publisher("other").err(), Some(Error::Interrupted));
    let started = Instant::now();
    assert_matches!(publisher.close(), Err(Error::NotFlushed { waiting: 1, .. }));
    assert!(started.elapsed() < LIMIT);
}

#[test]
fn readme_shows_the_tested_program() {
    let read = |path: &str| std::fs::read_to_string(root().join(path)).expect("a file");
    let program = read("tools/examples/programs/src/bin/readme.rs");
    assert!(read("README.md").contains(&format!("```rust\n{program}```\n")));
}

#[test]
fn tokio_guide_shows_the_tested_program() {
    let read = |path: &str| std::fs::read_to_string(root().join(path)).expect("a file");
    let program = read("tools/examples/programs/src/bin/with_tokio.rs");
    let (_comment, code) = program.split_once("\n\n").expect("a comment at the top");
    let page = read("docs/TOKIO.md");
    let blocks: Vec<&str> = page.split("```").filter_map(|block| block.strip_prefix("rust\n")).collect();
    assert_eq!(blocks.join("\n"), code);
}

/// `.ci/deep` runs this module, because it compiles the client again.
mod deep {
    use super::{Command, TestCluster, root};

    /// The package is not in the workspace. It depends on this crate like the programs of users.
    fn build_examples() {
        let built = Command::new(env!("CARGO"))
            .args(["build", "--locked", "--manifest-path"])
            .arg(root().join("tools/examples/programs/Cargo.toml"))
            .arg("--target-dir")
            .arg(root().join("target/programs"))
            .output()
            .expect("cargo starts");
        assert!(
            built.status.success(),
            "tools/examples/programs can't be built. This test needs the crates in its lock file, from cargo's registry or its cache:\n{}",
            String::from_utf8_lossy(&built.stderr)
        );
    }

    #[test]
    fn examples_work() {
        build_examples();
        let cluster = TestCluster::start(3);
        let run = |program: &str| {
            let path = root().join("target/programs/debug").join(program);
            let output =
                Command::new(path).env("TERCET_SERVERS", cluster.servers()).output().expect("it starts");
            assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        assert_eq!(run("readme"), "offset Some(1)\n1: 2 bytes\n");
        let lines = run("with_tokio");
        for line in ["1000 events acknowledged", "1000 events received"] {
            assert!(lines.lines().any(|found| found == line), "{lines}");
        }
    }
}
