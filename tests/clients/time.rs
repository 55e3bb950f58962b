//! The programs of `docs/TIME.md` and `tools/examples/timers`, with shorter times.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use tercet::{Cluster, Event, StartAt};

use crate::cluster::{LIMIT, Running, TestCluster, run, spawn_program, tercet, wait_for};
use crate::files::{code_block, root};
use crate::python::program;

fn read_program(name: &str) -> String {
    if name == "report.py" {
        return code_block("docs/TIME.md", name);
    }
    fs::read_to_string(root().join("tools/examples/timers").join(name)).expect("an example")
}

/// A program with one text replaced.
fn prepare(nodes: &TestCluster, name: &str, [shown, used]: [&str; 2]) -> Command {
    let file = nodes.path(name);
    let text = read_program(name);
    assert!(text.contains(shown), "{name}");
    fs::write(&file, text.replace(shown, used)).expect("a writable directory");
    program(&file)
}

fn spawn_beside(nodes: &TestCluster, command: &mut Command) -> Running {
    spawn_program(command.env("TERCET_SERVERS", nodes.servers()).current_dir(nodes.path("")))
}

fn start(nodes: &TestCluster, name: &str, replacement: [&str; 2]) -> Running {
    spawn_beside(nodes, &mut prepare(nodes, name, replacement))
}

fn write_script(file: &Path, text: &str) {
    fs::write(file, format!("#!/bin/sh\n{text}\n")).expect("a writable directory");
    fs::set_permissions(file, fs::Permissions::from_mode(0o755)).expect("its own file");
}

/// The body is also the key. Returns the offset.
fn publish(client: &Cluster, topic: &str, body: &str) -> u64 {
    let mut publisher = client.anonymous_publisher().expect("a leader");
    let ack = publisher.publish(Event::new(topic, body).with_attributes(&[("key", body.as_bytes())]));
    ack.expect("a leader").offset.expect("a new event")
}

/// One node that deletes events after a second, except those of these topics.
fn start_forgetful(kept: &[&str]) -> (TestCluster, Cluster) {
    let nodes = TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(1_000_000_000));
    for topic in kept {
        run(&["topic", "keep", topic, "--forever", "--servers", &nodes.servers()]).expect_code(0);
    }
    let client = Cluster::new(&nodes.servers()).expect("addresses").with_timeout(LIMIT);
    (nodes, client)
}

/// Waits until all timers have fired, and retention has deleted their events from the log.
fn outlast_retention(nodes: &TestCluster, client: &Cluster) {
    wait_for("the timers", || client.timers().list("*", 1).ok().filter(Vec::is_empty));
    nodes.wait_deleted(publish(client, "other", "last"));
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

    publish(&client, "payments", "bad");
    publish(&client, "payments", "good");
    publish(&client, "orders.new", "1");
    publish(&client, "orders.fill", "1");
    write_script(&nodes.path("charge"), "tee -a calls | grep -q good");
    let _running = [
        start(&nodes, "orders.py", ["LIFETIME = 30", "LIFETIME = 600"]),
        start(&nodes, "payments.py", ["[1, 10, 60]", "[0.001, 0.01, 0.06]"]),
        start(&nodes, "minutes.py", ["PERIOD = 60", "PERIOD = 1"]),
    ];
    assert_eq!(take(&client, &["filled", "expired"], 1), ["filled 1"]);
    assert_eq!(take(&client, &["paid", "payer.dead-letter"], 2), ["paid good", "payer.dead-letter bad"]);
    assert_eq!(fs::read_to_string(nodes.path("calls")).expect("a file"), "badgoodbadbadbad");
    let mut letters = client.subscribe(StartAt::Earliest, "payer.dead-letter").expect("a node");
    let letter = letters.next(LIMIT).expect("a node").expect("a dead letter");
    assert!(letter.attributes().any(|attribute| attribute == ("key", b"bad")), "each retry keeps the key");
    assert!(take(&client, &["reports"], 3).is_sorted_by(|one, other| one < other));
}

#[test]
fn recipes_are_right_after_an_outage() {
    let (nodes, client) = start_forgetful(&["filled", "expired", "paid", "reports", "tercet.later.*"]);
    let keep = code_block("docs/TIME.md", "keep.sh").replace("tercet ", "\"$0\" ");
    spawn_beside(&nodes, Command::new("sh").args(["-ec", &keep]).arg(tercet().get_program()))
        .wait()
        .expect_code(0);
    write_script(&nodes.path("charge"), "test -e bank");
    let start_workers = || {
        [
            start(&nodes, "orders.py", ["LIFETIME = 30", "LIFETIME = 1"]),
            start(&nodes, "payments.py", ["[1, 10, 60]", "[1] * 600"]),
            start(&nodes, "minutes.py", ["PERIOD = 60", "PERIOD = 1"]),
        ]
    };
    let workers = start_workers();
    publish(&client, "payments", "retried");
    take(&client, &["tercet.later.payments"], 1);
    take(&client, &["tercet.later.minutes"], 1);
    publish(&client, "orders.new", "seen");
    take(&client, &["tercet.later.orders.due"], 1);
    drop(workers);

    publish(&client, "orders.new", "late");
    outlast_retention(&nodes, &client);
    publish(&client, "orders.fill", "late");
    spawn_beside(&nodes, tercet().args("table put open-orders skipped 1 --force".split(' ')))
        .wait()
        .expect_code(0);
    fs::write(nodes.path("bank"), "").expect("a writable directory");
    let mut reports = client.subscribe_to(StartAt::Latest, &["reports"]).expect("a node");
    let _workers = start_workers();
    let results = BTreeSet::from_iter(take(&client, &["filled", "expired", "paid"], 4));
    assert_eq!(Vec::from_iter(results), ["expired late", "expired seen", "expired skipped", "paid retried"]);
    assert!(reports.next(LIMIT).expect("a node").is_some());
}

#[test]
fn job_continues_after_its_event_is_deleted() {
    let (nodes, client) = start_forgetful(&["reports"]);
    let start_worker = || start(&nodes, "minutes.py", ["PERIOD = 60", "PERIOD = 1"]);
    let command = |words: &str| spawn_beside(&nodes, tercet().args(words.split(' '))).wait().expect_code(0);
    command("subscribe --consumer reporter --topic minutes --until-end");
    command("consumer reset reporter --state last-report");
    publish(&client, "minutes", "0");
    outlast_retention(&nodes, &client);
    assert!(start_worker().wait().expect_code(1).stderr.contains("--to next"));
    outlast_retention(&nodes, &client);
    command("table put last-report minute 9999999999 --force");
    command("consumer reset reporter --to next");
    // A busy machine must not cause a second outage.
    command("topic keep minutes --forever");
    let mut reports = client.subscribe_to(StartAt::Latest, &["reports"]).expect("a node");
    let _worker = start_worker();
    for _ in 0..2 {
        assert!(reports.next(LIMIT).expect("a node").is_some());
    }
    // The chain also ends while its program runs.
    let cancel = || client.timers().cancel("minutes", "report").expect("a leader");
    crate::cluster::wait_for("the next timer", || cancel().then_some(()));
    let mut reports = client.subscribe_to(StartAt::Latest, &["reports"]).expect("a node");
    assert!(reports.next(LIMIT).expect("a node").is_some());
}

#[test]
fn daily_job_succeeds_once() {
    let (nodes, client) = start_forgetful(&[]);
    write_script(&nodes.path("backup"), "echo run >>runs; test $(wc -l <runs) != 1");
    let run_on_machines = |count: usize, now: &str| {
        let daily = prepare(&nodes, "daily.py", ["time.time()", now]);
        let mut locked = tercet();
        locked
            .args(["lock", "backup", "--timeout", "60s", "--"])
            .arg(daily.get_program())
            .args(daily.get_args());
        let machines = Vec::from_iter((0..count).map(|_| spawn_beside(&nodes, &mut locked)));
        let failures = machines.into_iter().map(Running::wait).filter(|ended| ended.code != Some(0)).count();
        (failures, fs::read_to_string(nodes.path("runs")).expect("a file").lines().count())
    };
    assert_eq!(run_on_machines(3, "90000"), (1, 2), "the second machine repeats the failed job");
    outlast_retention(&nodes, &client);
    assert_eq!(run_on_machines(1, "99000"), (0, 2));
    assert_eq!(run_on_machines(2, "900000"), (0, 3));
    assert_eq!(run_on_machines(1, "200000"), (1, 3), "a clock that was wrong once is reported");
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
            let leader = nodes.leader();
            let at = fault / 4 % programs.len();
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
        let start = |nodes: &TestCluster| start(nodes, "orders.py", ["LIFETIME = 30", "LIFETIME = 1"]);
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
