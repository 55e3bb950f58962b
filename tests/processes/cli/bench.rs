//! `tercet bench` with a cluster of its own, and the files that it writes.

use std::assert_matches;
use std::fs;

use crate::cluster::{
    DISK_STALL_LIMIT_S, Running, TestCluster, run, run_with_own_nodes, spawn_program, tercet, wait_for,
};
use crate::needs::{Skip, skip};
use rustix::process::Signal;
use serde_json::{Value, json};
use tercet::host::cores::{join_cores, parse_cores};
use tercet::host::processes::{listener, own_cores};
use tercet::settings::{IdleStrategy, Settings};

fn bench(arguments: &[&str], dir: &std::path::Path) -> Value {
    let output = dir.to_str().expect("a UTF-8 path");
    let common = ["bench", "--size", "100", "--output", output, "--json"];
    let ended = run_with_own_nodes(&[&common[..], arguments].concat());
    // A busy machine may miss the rate. Then the command reports it and returns 1.
    assert_matches!(ended.code, Some(0 | 1), "{ended:?}");
    let printed = ended.json();
    let written = fs::read(dir.join("result.json")).expect("a result");
    let written: Value = serde_json::from_slice(&written).expect("JSON");
    assert_eq!(written, printed);
    printed
}

#[test]
fn bench_kills_its_own_leader_and_writes_a_report() {
    let dir = tempfile::tempdir().unwrap();
    let load = ["--rate", "250", "--duration", "2s", "--warmup", "200ms"];
    let result = bench(&[&load[..], &["--end-to-end", "--kill-leader"]].concat(), dir.path());
    assert_eq!((&result["events"], &result["errors"]), (&json!(500), &json!(0)));
    assert_eq!(result["end_to_end"]["events"], 500, "the subscriber has each event once");
    assert_eq!(result["nodes"].as_array().unwrap().len(), 3, "also the killed node");
    let kill = &result["leader_kill"];
    assert!(kill["node_id"].is_u64() && kill["outage_ms"].is_number(), "{kill}");
    assert!(result["limits"]["flush_p50_us"].as_f64().unwrap() > 0.0);
    let mean = |stage: &str| result["stages"][stage]["mean_us"].as_f64().unwrap();
    let sum: f64 = ["receive", "batch", "network", "flush", "acknowledge"].map(mean).iter().sum();
    // Both sides are accurate to 3 %.
    assert!((sum / mean("total") - 1.0).abs() < 0.07, "the stages add up: {}", result["stages"]);

    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
    assert!(read("latency.hgrm").contains("Total count    =          500]"));
    let intervals = read("latency.hlog");
    let intervals: Vec<&str> = intervals.lines().filter(|line| !line.starts_with('#')).collect();
    let delivered = intervals.iter().filter(|line| line.starts_with("Tag=end-to-end,")).count();
    assert!(intervals.len() == 4 && delivered == 2, "{intervals:?}");
    let page = read("report.html");
    assert!(page.contains("Where the time went") && page.contains("The slowest events"), "{page}");
    assert!(page.contains("<svg") && page.contains(&format!("node {} restarted", kill["node_id"])), "{page}");
    assert!(!page.contains("<script") && !page.contains("http"), "the page is complete and has no scripts");

    let dir = dir.path().to_str().unwrap();
    let table = run(&["bench", "compare", dir, dir]).expect_code(0).text();
    assert!(table.contains("+0.0 %") && table.contains("too short to judge"), "{table}");
}

#[test]
fn bench_uses_each_feature_for_its_share() {
    let cluster = crate::cluster::TestCluster::start(1);
    let tercet = |line: &str| {
        let servers = cluster.servers();
        run(&Vec::from_iter(line.split(' ').chain(["--servers", &servers])))
    };
    let load = "bench --json --size 16 --rate 2000 --duration 1s --warmup 0s --random-bodies --consumer";
    let load = format!("{load} --ids 50 --rows 20 --kept 30 --timers 10");
    tercet(&format!("{load}0")).expect_code(2).expect_line("over 100 percent");
    tercet(&format!("{load} --end-to-end")).expect_code(2).expect_line("events that timers delay");
    tercet(&load).expect_code(2).expect_line("tercet topic keep bench.kept");
    tercet("topic keep bench.kept --for 1h").expect_code(0);
    let ended = tercet(&load);
    let result = ended.json();
    assert_eq!((&result["errors"], &result["features"]["kept_pct"]), (&json!(0), &json!(30.0)));

    let read = tercet("subscribe --until-end --json --topic * --topic tercet.later.*").text();
    let events: Vec<Value> = read.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let is_sent = |event: &&Value| event["producer"] != "tercet*timers";
    let sent: Vec<String> = events.iter().filter(is_sent).map(Value::to_string).collect();
    for (text, percent) in [("tercet.id", 50), ("bench.rows", 20), ("bench.kept", 30), ("bench.timers", 10)] {
        let found = 100 * sent.iter().filter(|event| event.contains(text)).count() / sent.len();
        assert!(found.abs_diff(percent) <= 7, "{found} % have {text}");
    }
    let bodies = tercet("subscribe --until-end --topic bench").stdout;
    assert_ne!(bodies[..16], bodies[17..33]);
    assert_eq!(tercet("consumer list --json").json()["consumers"], json!([]));
}

#[test]
fn ladder_has_a_step_for_each_tenth_of_the_maximum() {
    let dir = tempfile::tempdir().unwrap();
    let result = bench(&["--rate", "ladder", "--duration", "200ms", "--warmup", "100ms"], dir.path());
    let steps = result["steps"].as_array().unwrap();
    let names: Vec<&str> = steps.iter().map(|step| step["step"].as_str().unwrap()).collect();
    assert_eq!(names, ["max", "10%", "20%", "30%", "40%", "50%", "60%", "70%", "80%", "90%"]);
    assert!(steps[1..].is_sorted_by_key(|step| step["offered_per_s"].as_f64().unwrap()));
}

/// The arguments for a single node and a polling load.
const SPIN: &str = "bench --spin --nodes 1 --durability memory --json";

fn start(arguments: &str, variables: &[(&str, &str)]) -> Running {
    let mut command = tercet();
    command.args(arguments.split(' ')).env_remove("TERCET_THREADS_MODE").env_remove("TERCET_THREADS_IDLE");
    command.env("TERCET_ELECTION_DISK_STALL_LIMIT", format!("{DISK_STALL_LIMIT_S}s"));
    spawn_program(command.envs(variables.iter().copied()))
}

/// A core for the node, if another one remains for the load.
fn find_node_core() -> Option<usize> {
    let cores = own_cores();
    if cores.len() < 2 {
        skip(Skip::OneCore, "the node and the load need a core each");
        return None;
    }
    cores.last().copied()
}

/// The name of each thread of a process, and the cores that it may use.
fn list_threads(pid: u32) -> Vec<(String, Vec<usize>)> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("a process").flatten();
    let threads = tasks.flat_map(|task| fs::read_to_string(task.path().join("status"))).map(|status| {
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).expect("a field").trim();
        (field("Name:").to_owned(), parse_cores(field("Cpus_allowed_list:")).expect("cores").0)
    });
    threads.collect()
}

#[test]
fn spinning_bench_records_its_options() {
    let Some(core) = find_node_core() else { return };
    let dir = tempfile::tempdir().unwrap();
    let output = dir.path().display();
    let load = "--rate 1000 --duration 300ms --warmup 100ms --connections 2 --end-to-end";
    let result = start(&format!("{SPIN} --node-cores {core} {load} --output {output}"), &[]).wait().json();
    assert_eq!([&result["events"], &result["end_to_end"]["events"], &result["errors"]], [300, 300, 0]);
    let options = json!({
        "spin": true,
        "shared_memory": false,
        "call": false,
        "window": null,
        "features": null,
        "nodes": 1,
        "durability": "memory",
        "node_cores": [core],
        "node_threads": { "mode": "shared", "idle": "spin", "pinned_cores": [core] },
    });
    let flags = format!("--spin --nodes 1 --durability memory --node-cores {core} (threads: shared, spin)");
    assert!(fs::read_to_string(dir.path().join("report.html")).unwrap().contains(&flags));

    let mut old = result;
    for field in ["spin", "shared_memory", "window", "node_cores", "node_threads"] {
        old.as_object_mut().unwrap().remove(field).unwrap();
    }
    fs::write(dir.path().join("old.json"), old.to_string()).unwrap();
    let compare = format!("bench compare {output}/old.json {output}");
    let compared = start(&compare, &[]).wait().expect_code(0);
    assert!(compared.stderr.contains("the results differ in spin: false and true"), "{compared:?}");
    let shown = format!("before: --nodes 1 --durability memory\nafter:  {flags}\n");
    assert!(compared.text().ends_with(&shown), "{}", compared.text());
    assert_eq!(start(&format!("{compare} --json"), &[]).wait().json()["options"]["after"], options);
}

#[test]
fn bench_measures_replies() {
    let load = "--call --rate max --size 64 --duration 300ms --warmup 0s";
    let sleeping = start(&format!("bench --nodes 1 {load}"), &[]).wait().expect_code(0).text();
    assert!(sleeping.contains("\nreply "), "{sleeping}");
    let cluster = TestCluster::start(1);
    let without_service = start(&format!("bench --servers {} {load}", cluster.servers()), &[]).wait();
    assert!(without_service.expect_code(1).stderr.contains("the cluster has no service 'bench.echo'"));
    start("bench --call --timers 5", &[]).wait().expect_code(2).expect_line("--call");
    if find_node_core().is_some() {
        let result = start(&format!("{SPIN} --shared-memory {load}"), &[]).wait().expect_code(0).json();
        assert!(result["call"] == true && result["events"].as_u64() > Some(0), "{result}");
    }
}

#[test]
fn window_of_one_sends_events_in_turn() {
    if find_node_core().is_none() {
        return;
    }
    // The variables win over --spin, and sleeping threads need no cores of their own.
    let variables = [("TERCET_THREADS_MODE", "dedicated"), ("TERCET_THREADS_IDLE", "park")];
    let load = "--rate max --window 1 --duration 500ms --warmup 0s";
    let result = start(&format!("{SPIN} {load}"), &variables).wait().expect_code(0).json();
    assert_eq!(result["window"], 1);
    assert_eq!(result["node_threads"], json!({ "mode": "dedicated", "idle": "park", "pinned_cores": [] }));
    let [events, p50_us, max_us] =
        ["events", "p50_us", "max_us"].map(|field| result[field].as_f64().unwrap());
    // Half of the events take at least the median, and their times don't overlap.
    assert!(events / 2.0 * p50_us <= 1.01 * (500_000.0 + max_us), "{result}");
}

#[test]
fn node_and_load_stay_on_their_cores() {
    let Some(core) = find_node_core() else { return };
    let dir = tempfile::tempdir().unwrap();
    let arguments = format!("{SPIN} --node-cores {core} --rate 100 --warmup 1h");
    let bench = start(&arguments, &[("TMPDIR", dir.path().to_str().unwrap())]);
    let settings = wait_for("the node's settings", || {
        let own = fs::read_dir(dir.path()).ok()?.next()?.ok()?.path();
        own.join("node-1.log").exists().then(|| Settings::from_file(own.join("node-1.toml")).unwrap())
    });
    assert_eq!((&settings.threads.cores[..], settings.threads.idle), (&[core][..], IdleStrategy::Spin));
    let server = settings.nodes[0].client.to_listen();
    wait_for("the node", || listener(server));
    run(&["subscribe", "--servers", &server.to_string(), "--count", "2"]).expect_code(0);

    let node = list_threads(listener(server).unwrap());
    assert!(node.len() > 1 && node.iter().all(|(_, cores)| *cores == [core]), "{node:?}");
    let load = list_threads(bench.pid());
    assert!(load.iter().all(|(name, cores)| !cores.contains(&core) && name != "publisher"), "{load:?}");
    bench.signal(Signal::INT);
    let ended = bench.wait().expect_code(5);
    assert!(ended.stderr.contains("before the end of the measurement"), "{ended:?}");
}

#[test]
fn spinning_without_enough_cores_is_refused() {
    let cores = own_cores();
    let one = cores[0];
    let all = join_cores(&cores);
    for (arguments, mode, expected) in [
        (
            format!("bench --spin --node-cores {one}"),
            "auto",
            "to spin: the nodes need 3, but --node-cores has 1",
        ),
        (
            format!("{SPIN} --node-cores {one}"),
            "dedicated",
            "to spin: the nodes need 4, but --node-cores has 1",
        ),
        (format!("{SPIN} --node-cores {all}"), "shared", "leaves no core for the load"),
    ] {
        start(&arguments, &[("TERCET_THREADS_MODE", mode)]).wait().expect_code(2).expect_line(expected);
    }
}
