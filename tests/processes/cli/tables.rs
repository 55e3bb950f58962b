//! Tables with real nodes: the commands, their limits and permissions, and what survives.

use std::assert_matches;
use std::time::Duration;

use serde_json::json;
use tercet::{Change, Cluster, Error, Event, StartAt};

use super::permissions;
use crate::cluster::{CommandOutput, LIMIT, TestCluster, run, run_with, use_certificate, wait_for};
use crate::cluster::{TERCET, spawn_program};
use crate::needs::require;

pub(super) fn client(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT)
}

/// `words` are separated by spaces.
pub(super) fn table(cluster: &TestCluster, words: &str) -> CommandOutput {
    let servers = cluster.servers();
    let timeout: &[&str] = if words.contains("--timeout") { &[] } else { &["--timeout", "60s"] };
    run(&[&["table"], &words.split(' ').collect::<Vec<_>>()[..], &["--servers", &servers], timeout].concat())
}

pub(super) fn printed(cluster: &TestCluster, words: &str) -> String {
    table(cluster, words).expect_code(0).text()
}

#[test]
fn commands_write_and_read_rows() {
    let mut cluster = TestCluster::start(3);
    table(&cluster, "get prices EURUSD").expect_code(1).expect_line("has no key 'EURUSD'");
    assert_eq!(printed(&cluster, "put prices EURUSD 1.08 --if-absent"), "1\n");
    table(&cluster, "put prices EURUSD 9 --if-absent").expect_code(1).expect_line("already has the key");
    table(&cluster, "put prices EURUSD 9 --if-offset 0").expect_code(1).expect_line("has another offset");
    assert_eq!(printed(&cluster, "put prices EURUSD -1.09 --if-offset 1"), "2\n");
    table(&cluster, "delete prices EURUSD --if-offset 1").expect_code(1);
    assert_eq!(printed(&cluster, "put prices USDJPY 150"), "3\n");
    cluster.kill_and_restart();
    assert_eq!(printed(&cluster, "get prices EURUSD"), "-1.09");
    assert_eq!(printed(&cluster, "list prices"), "EURUSD\t-1.09\t2\nUSDJPY\t150\t3\n");
    assert_eq!(
        table(&cluster, "list prices --prefix US --json").json(),
        json!({ "offset": 3, "rows": [{ "key": "USDJPY", "value": "150", "offset": 3 }] })
    );
    assert_eq!(printed(&cluster, "delete prices EURUSD --if-offset 2"), "4\n");
    assert_eq!(table(&cluster, "list --json").json()["tables"][0]["rows"], 1);
    table(&cluster, "get prices EURUSD --offset 4").expect_code(1);
}

#[test]
fn thread_begins_with_the_first_row() {
    let mut cluster = TestCluster::start(1);
    let file = cluster.nodes[0].data_dir.join("tables");
    cluster.publish("plain\n");
    table(&cluster, "get t k").expect_code(1);
    cluster.nodes[0].stop();
    assert!(!file.exists(), "the thread makes this file");
    cluster.nodes[0].start();
    printed(&cluster, "put t k v");
    wait_for("the thread", || file.exists().then_some(()));
}

#[test]
fn any_bytes_are_a_key_and_a_value() {
    let cluster = TestCluster::start(1);
    let mut odd = client(&cluster).table("odd").expect("a name");
    let largest_key = vec![b'z'; 1024];
    let largest_value = vec![7; 1 << 20];
    odd.put(b"a/%20 \0<b>\t\\\xff", b"two\nlines").expect("a leader");
    odd.put(&largest_key, &largest_value).expect("a leader");
    assert_eq!(printed(&cluster, "list odd --prefix a"), "a/%20 \\0<b>\\t\\\\\\xff\ttwo\\nlines\t1\n");
    let row = json!({ "key_base64": "YS8lMjAgADxiPglc/w==", "value": "two\nlines", "offset": 1 });
    assert_eq!(table(&cluster, "list odd --prefix a --json").json()["rows"][0], row);
    assert_eq!(odd.get(&largest_key).expect("a leader").expect("a row").value, largest_value);
    assert_eq!(odd.list("").expect("a leader")[1].value, largest_value);
}

#[test]
fn bad_rows_store_nothing() {
    let cluster = TestCluster::start(1);
    let long = "k".repeat(1025);
    table(&cluster, &format!("put t {long} v"))
        .expect_code(2)
        .expect_line("it has 1025 bytes; use 1 to 1024");
    table(&cluster, "put t  v").expect_code(2).expect_line("it has 0 bytes");
    table(&cluster, "put t* k v").expect_code(2).expect_line("bad table name");
    table(&cluster, &format!("watch t --prefix {long}")).expect_code(2).expect_line("bad prefix");
    let publish = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--key", "k", "--rows"];
    for line in [json!({}), json!({ "k": "" }), json!({ "k": long })] {
        run_with(&publish, format!("{line}\n").as_bytes()).expect_code(2).expect_line("the field `k`");
    }
    cluster.assert_events(b"");
    run_with(&publish, b"{\"k\":1,\"v\":1}\n{\"k\":1,\"v\":2}\n").expect_code(0);
    assert_eq!(printed(&cluster, "get t 1"), r#"{"k":1,"v":2}"#);
}

#[test]
fn permissions_apply_to_each_table() {
    let dir = tempfile::tempdir().expect("a directory");
    let clients = "[shop]\npublish = ['own', 'inbox']\nread = ['own']\n";
    let cluster = permissions::start(dir.path(), &["shop"], clients);
    printed(&cluster, "put secret k v");
    use_certificate(Some(dir.path().join("shop.pem")));
    printed(&cluster, "put own k v --if-absent");
    printed(&cluster, "put inbox k v");
    for words in
        ["get secret k", "list secret", "watch secret", "put secret k w", "put inbox k w --if-offset 3"]
    {
        let output = table(&cluster, words);
        assert!(output.code != Some(0) && output.stdout.is_empty(), "{words}");
        assert!(output.code == Some(2) || !(words.contains("get") || words.contains("--if")), "{words}");
        output.expect_line("may not");
    }
    assert_eq!(table(&cluster, "list --json").json()["tables"].as_array().map(Vec::len), Some(1));
    use_certificate(Some(dir.path().join("admin.pem")));
    assert_eq!(cluster.status()[0]["last_offset"], 3);
}

#[test]
fn pitfall_74_full_tables_refuse_only_growth() {
    let cluster = TestCluster::start_with(1, |settings| settings.tables.bytes_max = 2000);
    let mut rows = client(&cluster).table("t").expect("a name");
    rows.put("large", [0; 1000]).expect("a leader");
    let has_note =
        || run(&["status", "--servers", &cluster.servers()]).text().contains("the tables are full");
    wait_for("full tables", || has_note().then_some(()));
    // The leader compares the size with the limit at intervals.
    let refused = wait_for("a refusal", || {
        Some(table(&cluster, "put t large2 v --timeout 1s")).filter(|it| it.code != Some(0))
    });
    refused.expect_code(3).expect_line("tables.bytes_max is 2000; delete rows");
    cluster.publish("plain\n");
    let offset = rows.put("large", [1; 1000]).expect("the same size");
    rows.put_if("large", [2; 999], Some(offset)).expect("a smaller size");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| client(&cluster).table("t")?.put("small", "v"));
        rows.delete("large").expect("a leader");
        waiting.join().expect("no panic").expect("space");
    });
    assert_eq!(printed(&cluster, "get t small"), "v");
}

#[test]
fn rows_outlive_their_events() {
    let mut cluster = TestCluster::start_trimmed();
    let mut rows = client(&cluster).table("t").expect("a name");
    let offset = rows.put("old", "1").expect("a leader");
    rows.put("gone", "1").and_then(|_| rows.delete("gone")).expect("a leader");
    wait_for("retention", || {
        cluster.publish([&[b'x'; 1_000_000][..], b"\n"].concat());
        (cluster.status()[0]["first_offset"].as_u64() > Some(offset + 2)).then_some(())
    });
    cluster.kill_and_restart();
    let expected = format!("old\t1\t{offset}\n");
    assert_eq!(printed(&cluster, "list t"), expected);
    let backup = cluster.path("backup").to_string_lossy().into_owned();
    run(&["backup", "--servers", &cluster.servers(), "--output", &backup]).expect_code(0);
    cluster.restore(&backup);
    let mut rows = client(&cluster).table("t").expect("a name");
    let mut watcher = rows.watch("").expect("a leader");
    let deleted = rows.delete_if("old", offset).expect("the same version");
    let mut next = || wait_for("a change", || watcher.next(Duration::from_secs(1)).expect("a node"));
    assert_matches!(next(), Change::Put(row) if row.offset == offset);
    assert_matches!(next(), Change::CaughtUp { offset } if offset < deleted);
    assert_eq!(next(), Change::Delete { key: b"old".to_vec(), offset: deleted });
}

#[test]
fn watch_ends_with_its_reader() {
    let cluster = TestCluster::start(1);
    printed(&cluster, "put t k v");
    let script = r#""$@" | head -n 2"#;
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", script, "sh"]).args(TERCET);
    shell.args(["table", "watch", "t", "--json", "--servers", &cluster.servers()]);
    let lines = spawn_program(&mut shell).wait().expect_code(0).json_lines();
    let put = json!({ "change": "put", "key": "k", "value": "v", "offset": 1 });
    assert_eq!(lines, [put, json!({ "change": "caught_up", "offset": 1 })]);
}

#[test]
fn dead_letters_change_no_table() {
    let cluster = TestCluster::start(1);
    printed(&cluster, "put t k old");
    let mut consumer =
        client(&cluster).consumer("c", StartAt::Earliest, "t").expect("a leader").with_attempts(1);
    consumer.begin(LIMIT).expect("a node").expect("the row");
    consumer.fail("no").and_then(|()| consumer.flush()).expect("a leader");
    drop(consumer);
    printed(&cluster, "put t k new");
    run(&["consumer", "retry", "c", "--servers", &cluster.servers()]).expect_code(0);
    cluster.assert_events(b"old\nnew\n");
    assert_eq!(printed(&cluster, "get t k"), "new");
    let mut consumer = client(&cluster).consumer("c", StartAt::Earliest, "t").expect("a leader");
    let changes = [(); 2].map(|()| consumer.next(LIMIT).expect("a leader").and_then(|event| event.change()));
    assert_matches!(&changes[1], Some(tercet::Change::Put(row)) if row.value == b"old", "{changes:?}");
}

#[test]
fn commands_protect_a_consumers_state() {
    let cluster = TestCluster::start(1);
    client(&cluster)
        .publisher("shop")
        .and_then(|it| it.into_shared().publish(Event::new("orders", "1")))
        .expect("a leader");
    let totals = client(&cluster).table("totals").expect("a name");
    let mut consumer = totals.consumer("sums", StartAt::Earliest, &["orders"]).expect("a leader");
    let (_, mut outputs) = consumer.begin(LIMIT).expect("a node").expect("the order");
    outputs.put("totals", "k", "lost").expect("a row");
    assert_matches!(outputs.get("other", "k"), Err(Error::BadName(_)));
    consumer.commit(outputs).expect("a failed attempt");
    let (_, mut outputs) = consumer.begin(LIMIT).expect("a node").expect("the order again");
    assert_eq!(outputs.get("totals", "k").expect("a leader"), None);
    outputs.put("totals", "k", "1").expect("a row");
    assert_eq!(outputs.get("totals", "k").expect("its own put"), Some(b"1".to_vec()));
    consumer.commit(outputs).and_then(|()| consumer.flush()).expect("a leader");
    drop(consumer);
    let shown = run(&["consumer", "show", "sums", "--servers", &cluster.servers()]).expect_code(0).text();
    assert!(shown.ends_with("; its state is the table 'totals'\n"), "{shown}");
    let list = table(&cluster, "list --json").json();
    assert_eq!((&list["tables"][0]["state_of"], &list["bytes_max"]), (&json!(["sums"]), &json!(256 << 20)));
    let import = ["publish", "--topic", "totals", "--key", "k", "--rows", "--servers", &cluster.servers()];
    run_with(&import, br#"{"k":1}"#).expect_code(1).expect_line("the state of the consumer 'sums'");
    let rows = table(&cluster, "export totals").stdout;
    let import = ["table", "import", "totals", "--servers", &cluster.servers()];
    assert!(run_with(&import, &rows).expect_code(1).stderr.contains("--force"));
    run_with(&[&import[..], &["--force"]].concat(), &rows).expect_code(0);
    let delete = ["consumer", "delete", "sums", "--servers", &cluster.servers()];
    run(&delete).expect_code(1).expect_line("--force");
    run(&[&delete[..], &["--force"]].concat()).expect_code(0);
    assert_eq!(printed(&cluster, "get totals k"), "1");
    table(&cluster, "delete totals k").expect_code(0);
}

#[test]
fn recipes_work_and_report_failures() {
    require(&["jq"]);
    let cluster = TestCluster::start(1);
    let start = |title: &str| {
        let (_, recipe) = include_str!("../../../docs/TABLES.md").split_once(title).expect("a recipe");
        let script =
            recipe.split("```").nth(1).and_then(|block| block.strip_prefix("sh\n")).expect("a script");
        let script = format!("tercet() {{ \"$PROGRAM\" \"$@\" --timeout 60s; }}\n{script}");
        let mut shell = std::process::Command::new("sh");
        spawn_program(
            shell.args(["-c", &script]).env("PROGRAM", TERCET[0]).env("TERCET_SERVERS", cluster.servers()),
        )
    };
    [(); 4].map(|()| start("### A counter")).into_iter().for_each(|adder| drop(adder.wait().expect_code(0)));
    assert_eq!(printed(&cluster, "get counters visits"), "4");
    printed(&cluster, "put counters visits many");
    assert_ne!(start("### A counter").wait().code, Some(0));
    assert_eq!(printed(&cluster, "get counters visits"), "many");
    assert!(start("### A lock").wait().expect_code(0).text().contains("with token 6"));
    printed(&cluster, "put locks report other --if-absent");
    assert_eq!(start("### A lock").wait().expect_code(1).text(), "");
}

#[test]
fn text_like_the_help_option_is_refused() {
    let cluster = TestCluster::start(1);
    for words in [
        "put t k -host",
        "put locks -hK3x me --if-absent",
        "put t k -h",
        "get t --help",
        "delete t -h",
        "get -h -h",
    ] {
        assert_eq!(table(&cluster, words).expect_code(2).expect_line("was taken for an option").text(), "");
    }
    run(&["query", "ledger", "-hi"]).expect_code(2);
    table(&cluster, "list t --prefix -h").expect_code(2);
    assert!(run(&["table", "put", "-h"]).expect_code(0).text().contains("Usage"));
    run(&["table", "put", "--servers", &cluster.servers(), "--", "t", "-h", "-host db1"]).expect_code(0);
    table(&cluster, "put t dash - --literal").expect_code(0);
    assert_eq!(printed(&cluster, "list t"), "-h\t-host db1\t1\ndash\t-\t2\n");
}

#[test]
fn too_many_producers_are_no_conflict() {
    let cluster = TestCluster::start_with(1, |settings| {
        settings.producers.max = 1;
        settings.producers.names_max = 1;
    });
    let mut only = client(&cluster).publisher("p").expect("a leader");
    only.publish(Event::new("plain", "")).expect("a leader");
    table(&cluster, "put locks a me --if-absent").expect_code(3).expect_line("too many producers");
}

fn counter(cluster: &TestCluster, name: &str) -> u64 {
    cluster.status()[0]["counters"][name].as_u64().expect("a counter")
}

#[test]
fn tables_share_their_connections() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let before = counter(&cluster, "dispatcher_clients_accepted");
    let mut tables = Vec::from_iter((0..5000).map(|name| client.table(&name.to_string()).expect("a name")));
    for table in tables.iter_mut().step_by(50) {
        table.put("k", "v").and_then(|_| table.get("k")).expect("a leader");
    }
    // The command has connected too. A busy machine can cause a reconnection.
    let accepted = counter(&cluster, "dispatcher_clients_accepted") - before;
    assert!((3..=10).contains(&accepted), "{accepted}");
}

#[test]
fn connections_close_after_a_burst() {
    let cluster = TestCluster::start(1);
    let files = || std::fs::read_dir(format!("/proc/{}/fd", cluster.nodes[0].pid())).expect("a node").count();
    let client = client(&cluster);
    let barrier = std::sync::Barrier::new(32);
    let mut kept = client.table("t").expect("a name");
    kept.put("k", "v").expect("a leader");
    let before = files();
    std::thread::scope(|scope| {
        for _ in 0..32 {
            scope.spawn(|| {
                barrier.wait();
                client.table("t").and_then(|mut table| table.put("k", "v")).expect("a leader");
            });
        }
    });
    wait_for("closed connections", || (files() <= before + 6).then_some(()));
}

#[test]
fn refused_write_delays_no_other_table() {
    let cluster = TestCluster::start_with(1, |settings| settings.tables.bytes_max = 2000);
    let hurried = client(&cluster).with_timeout(Duration::from_millis(300));
    let client = client(&cluster);
    let mut full = client.table("full").expect("a name");
    let mut prices = client.table("prices").expect("a name");
    prices.put("k", [0; 1000]).expect("a leader");
    let mut keys = 0..;
    wait_for("full tables", || hurried.table("full").ok()?.put(keys.next()?.to_string(), "").err());
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| full.put("waits", ""));
        for price in 1..=100 {
            prices.put("k", [price; 1000]).expect("no growth");
        }
        assert!(!waiting.is_finished());
        prices.clear().expect("a leader");
        waiting.join().expect("no panic").expect("space");
    });
}

#[test]
fn watcher_receives_only_its_keys() {
    let cluster = TestCluster::start(1);
    let mut rows = client(&cluster).table("t").expect("a name");
    rows.put("first", "").expect("a leader");
    let mut watcher = rows.watch("EUR").expect("a leader");
    let offsets = ["USD", "EUR1"].map(|key| rows.put(key, "1").expect("a leader"));
    let mut next = || wait_for("a change", || watcher.next(Duration::from_secs(1)).expect("a node"));
    assert_matches!([next(), next()], [Change::CaughtUp { .. }, Change::Put(row)] if row.offset == offsets[1]);
    // Whole entries would also have the other keys.
    assert_eq!(counter(&cluster, "delivery_entries_delivered"), 0);
}

/// `.ci/deep` runs this module, because it waits for timeouts.
mod deep {
    use super::{TestCluster, printed, wait_for};
    use crate::cluster::spawn;

    #[test]
    fn watch_outlasts_an_outage() {
        let mut cluster = TestCluster::start(1);
        printed(&cluster, "put t k 1");
        let servers = cluster.servers();
        let watch = |more: &[&str]| spawn(&[&["table", "watch", "t", "--servers", &servers], more].concat());
        let patient = watch(&[]);
        let limited = watch(&["--timeout", "8s"]);
        let subscriptions = |cluster: &TestCluster, count| {
            wait_for("watchers", || {
                (super::counter(cluster, "delivery_subscriptions") >= count).then_some(())
            });
        };
        subscriptions(&cluster, 2);
        cluster.nodes[0].stop();
        limited.wait().expect_code(3);
        cluster.nodes[0].start();
        subscriptions(&cluster, 1);
        patient.signal(rustix::process::Signal::INT);
        let stderr = patient.wait().expect_code(5).stderr;
        assert!(stderr.contains("the watch continues when a node answers"), "{stderr}");
    }
}
