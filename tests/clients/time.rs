//! The programs of `docs/TIME.md`, with shorter times.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tercet::{Cluster, Event, StartAt};

use crate::cluster::{LIMIT, Running, TestCluster, spawn_program};
use crate::files::code_block;
use crate::python::program;

/// Starts a program of the page, after it has replaced one text.
fn start(nodes: &TestCluster, name: &str, [shown, used]: [&str; 2]) -> Running {
    let (file, text) = (nodes.path(name), code_block("docs/TIME.md", name));
    assert!(text.contains(shown), "{name}");
    fs::write(&file, text.replace(shown, used)).expect("a writable directory");
    let dir = file.parent().unwrap_or(Path::new("."));
    spawn_program(program(&file).env("TERCET_SERVERS", nodes.servers()).current_dir(dir))
}

/// The topics and bodies of the first events that match.
fn take(client: &Cluster, filters: &[&str], count: usize) -> Vec<String> {
    let mut subscriber = client.subscribe_to(StartAt::Earliest, filters).expect("a node");
    let mut next = || {
        let event = subscriber.next(LIMIT).expect("a node").expect("the program publishes it");
        format!("{} {}", event.topic, String::from_utf8_lossy(event.body))
    };
    (0..count).map(|_| next()).collect()
}

#[test]
fn recipes_for_time_work() {
    let nodes = TestCluster::start(1);
    let client = Cluster::new(&nodes.servers()).expect("addresses");
    let report = start(&nodes, "report.py", ["expire=10", "expire=600"]).wait().expect_code(0).text();
    assert!(report.ends_with("writing page 2 with token 1\n"), "{report}");
    let sessions = start(&nodes, "sessions.py", ["1800", "1"]).wait().expect_code(0).text();
    assert!(sessions.ends_with("\nb'c0ffee' has timed out\n"), "{sessions}");

    let mut publisher = client.publisher("shop").expect("a leader");
    for (topic, body) in [
        ("orders.new", "1"),
        ("orders.new", "2"),
        ("orders.fill", "1"),
        ("payments", "bad"),
        ("payments", "good"),
        ("minutes", "0"),
    ] {
        publisher
            .publish(Event::new(topic, body).with_attributes(&[("key", body.as_bytes())]))
            .expect("a leader");
    }
    fs::write(nodes.path("charge"), "#!/bin/sh\ntee -a calls | grep -q good\n")
        .expect("a writable directory");
    fs::set_permissions(nodes.path("charge"), fs::Permissions::from_mode(0o755)).expect("its own file");
    let _running = [
        start(&nodes, "orders.py", ["after=30", "after=0"]),
        start(&nodes, "payments.py", ["[1, 10, 60]", "[0.001, 0.01, 0.06]"]),
        start(&nodes, "minutes.py", ["PERIOD = 60", "PERIOD = 1"]),
    ];
    let results = BTreeSet::from_iter(take(&client, &["filled", "expired"], 2));
    assert_eq!(Vec::from_iter(results), ["expired 2", "filled 1"]);
    assert_eq!(take(&client, &["paid", "payer.dead-letter"], 2), ["paid good", "payer.dead-letter bad"]);
    assert_eq!(fs::read_to_string(nodes.path("calls")).expect("a file"), "badgoodbadbadbad");
    assert!(take(&client, &["reports"], 3).is_sorted_by(|one, other| one < other));
}

/// `.ci/deep` runs this module, because each test takes over a minute.
mod deep {
    use std::collections::BTreeMap;
    use std::thread::{scope, sleep};
    use std::time::Duration;

    use rustix::process::Signal;

    use super::{Cluster, Event, LIMIT, Running, TestCluster, fs, program, spawn_program, start, take};
    use crate::cluster::wait_for;

    const ORDERS: usize = 2000;
    const FAULTS: usize = 50;
    const PAUSE: Duration = Duration::from_millis(600);

    /// It reads the clock before it asks, so it has had the lock at each time that it writes down.
    const HOLDER: &str = r#"
import contextlib, os, time, tercet
locks, out = tercet.Cluster(retry_forever=True).table("locks"), os.open("held", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
while True:
    with contextlib.suppress(tercet.Conflict), locks.lock("job", expire=1) as lock:
        for _ in range(20):
            now = time.monotonic_ns()
            if lock.is_held:
                os.write(out, f"{now} {lock.token}\n".encode())
            time.sleep(0.005)
"#;

    fn start_nodes() -> TestCluster {
        TestCluster::start_with(3, |settings| settings.log.retention_age_ns = Some(10_000_000_000))
    }

    /// Kills and freezes leaders and programs in turns.
    fn inject_faults(
        nodes: &mut TestCluster,
        programs: &mut [Running],
        start: impl Fn(&TestCluster) -> Running,
    ) {
        for fault in 0..FAULTS {
            let (leader, at) = (nodes.leader(), fault / 4 % programs.len());
            let freeze = |signal: &dyn Fn(Signal)| {
                signal(Signal::STOP);
                sleep(3 * PAUSE);
                signal(Signal::CONT);
            };
            match fault % 4 {
                0 => {
                    nodes.nodes[leader].kill();
                    nodes.nodes[leader].start();
                }
                1 => {
                    programs[at].signal(Signal::KILL);
                    programs[at] = start(nodes);
                }
                2 => freeze(&|signal| nodes.nodes[leader].signal(signal)),
                _ => freeze(&|signal| programs[at].signal(signal)),
            }
            sleep(PAUSE);
        }
    }

    #[test]
    fn orders_are_filled_or_expire_through_faults() {
        let mut nodes = start_nodes();
        let client = Cluster::new(&nodes.servers()).expect("addresses").with_timeout(LIMIT);
        let start = |nodes: &TestCluster| start(nodes, "orders.py", ["after=30", "after=1"]);
        let mut workers = [(); 3].map(|()| start(&nodes));
        wait_for("the consumer", || client.consumers().ok().filter(|found| !found.is_empty()));
        let results = scope(|scope| {
            let results = scope.spawn(|| take(&client, &["filled", "expired"], ORDERS));
            scope.spawn(|| {
                let mut shop = client.publisher("shop").expect("a leader");
                // Fills come from half a second before to half a second after the expiry.
                let fills = |step| {
                    (20..60)
                        .filter_map(move |lag| usize::checked_sub(step, lag).filter(|it| 20 + it % 40 == lag))
                };
                for step in 0..ORDERS + 60 {
                    for (topic, order) in
                        [("orders.new", step)].into_iter().chain(fills(step).map(|it| ("orders.fill", it)))
                    {
                        let key = order.to_string();
                        if order < ORDERS {
                            shop.send(Event::new(topic, "").with_attributes(&[("key", key.as_bytes())]))
                                .expect("a leader");
                        }
                    }
                    sleep(Duration::from_millis(35));
                }
                shop.flush().expect("a leader");
            });
            inject_faults(&mut nodes, &mut workers, start);
            results.join().expect("no panic")
        });
        let by_order: BTreeMap<_, _> =
            results.iter().filter_map(|it| it.split_once(' ')).map(|(a, b)| (b, a)).collect();
        let filled = by_order.values().filter(|result| **result == "filled").count();
        println!("{filled} of {} orders were filled", by_order.len());
        assert!(by_order.len() == ORDERS && (1..ORDERS).contains(&filled));
        wait_for("no row and no timer", || client.tables().ok().filter(Vec::is_empty));
    }

    #[test]
    fn one_of_eight_programs_has_the_lock() {
        let mut nodes = start_nodes();
        fs::write(nodes.path("holder.py"), HOLDER).expect("a writable directory");
        let start = |nodes: &TestCluster| {
            let mut holder = program(&nodes.path("holder.py"));
            spawn_program(holder.env("TERCET_SERVERS", nodes.servers()).current_dir(nodes.path("")))
        };
        let mut holders = [(); 8].map(|()| start(&nodes));
        inject_faults(&mut nodes, &mut holders, start);
        let text = fs::read_to_string(nodes.path("held")).expect("a file");
        let parse = |(time, token): (&str, &str)| Some((time.parse().ok()?, token.parse().ok()?));
        let by_time: BTreeMap<u64, u64> =
            text.lines().filter_map(|line| parse(line.split_once(' ')?)).collect();
        let mut tokens = Vec::from_iter(by_time.into_values());
        tokens.dedup();
        println!("{} holders", tokens.len());
        assert!(tokens.is_sorted() && tokens.len() > FAULTS, "{tokens:?}");
    }
}
