//! Tables are filled, copied and emptied.

use serde_json::json;
use tercet::base::prng::Prng;

use super::tables::{client, printed, table};
use crate::cluster::{CommandOutput, TestCluster, run, run_with, wait_for};

/// `words` are separated by spaces.
fn feed(cluster: &TestCluster, words: &str, input: impl AsRef<[u8]>) -> CommandOutput {
    let servers = cluster.servers();
    let words = Vec::from_iter(words.split(' ').chain(["--servers", &servers, "--timeout", "60s"]));
    run_with(&words, input.as_ref())
}

fn prices(count: u32) -> String {
    (1..=count).map(|line| format!("{{\"symbol\":\"s{line}\",\"price\":{line}}}\n")).collect()
}

const IMPORT: &str = "publish --topic t --producer p --key symbol --rows";

#[test]
fn repeated_import_compares_all_rows() {
    let cluster = TestCluster::start(1);
    assert!(feed(&cluster, IMPORT, prices(3000)).expect_code(0).text().ends_with("; 3000 different keys\n"));
    feed(&cluster, IMPORT, prices(3000)).expect_code(0).expect_line("duplicates are not put again");
    let changed = prices(3001).replace(":1501}", ":7}");
    feed(&cluster, IMPORT, changed).expect_code(2).expect_line("line 1501 is not the event");
    table(&cluster, "get t s3001").expect_code(1);
}

#[test]
fn rows_after_deleted_events_are_compared() {
    let cluster = TestCluster::start_trimmed();
    let first = feed(&cluster, &format!("{IMPORT} --json"), prices(1200)).json()["last_offset"].as_u64();
    wait_for("retention", || {
        cluster.publish([&[b'x'; 1_000_000][..], b"\n"].concat());
        (cluster.status()[0]["first_offset"].as_u64() > first).then_some(())
    });
    feed(&cluster, IMPORT, prices(3000)).expect_code(0);
    let changed = feed(&cluster, IMPORT, prices(3000).replace(":1501}", ":7}")).expect_code(2);
    assert!(changed.stderr.contains("line 1501 is not the event"), "{changed:?}");
    let events =
        run(&["subscribe", "--topic", "t", "--json", "--until-end", "--servers", &cluster.servers()]);
    let events = events.expect_line("tercet table export").stdout;
    feed(&cluster, "publish --input-format json --topic copy", events)
        .expect_code(0)
        .expect_line("tercet table export");
    let export = printed(&cluster, "export t");
    assert_eq!(feed(&cluster, "table import copy --json", export).expect_code(0).json()["keys"], 3000);
}

#[test]
fn corrected_options_are_no_duplicates() {
    let cluster = TestCluster::start(1);
    for (first, second) in [
        ("a --producer a --key symbol", "a --producer a --key symbol --rows"),
        ("b --producer b --key price --rows", "b --producer b --key symbol --rows"),
        ("e --producer e --key symbol --rows", "e --producer e --key symbol"),
        ("c --producer c", "c --producer c --key symbol"),
        ("d --id price --key symbol", "d --id price --key symbol --rows"),
    ] {
        feed(&cluster, &format!("publish --topic {first}"), prices(3)).expect_code(0);
        let refused = feed(&cluster, &format!("publish --topic {second}"), prices(3));
        refused.expect_code(2).expect_line("other options for keys, ids, rows");
    }
    let long = prices(1) + &"x".repeat(1 << 21);
    feed(&cluster, IMPORT, long).expect_code(2).expect_line("` into the same command, without --input");
}

#[test]
fn unusable_input_is_named_or_skipped() {
    let cluster = TestCluster::start(1);
    for command in [IMPORT, "table import t --skip-bad-keys"] {
        feed(&cluster, command, "[\n  {\"symbol\": 1}\n]\n").expect_code(2).expect_line("line 1 ");
        feed(&cluster, command, "symbol,price\r\na,1\r\n")
            .expect_code(2)
            .expect_line("expected value at column 1");
    }
    let lines = format!("{}{{}}\n{{\"symbol\":null}}\n{}", prices(2), prices(3));
    feed(&cluster, IMPORT, &lines).expect_code(2).expect_line("use --skip-bad-keys");
    let result = feed(&cluster, &format!("{IMPORT} --skip-bad-keys --json"), &lines).expect_code(0).json();
    assert_eq!([&result["acknowledged"], &result["keys"], &result["skipped"]], [5, 3, 2]);
    let text = feed(&cluster, &format!("{IMPORT} --skip-bad-keys"), &lines).expect_code(0).text();
    assert!(text.contains("skipped 2 lines, first because line 3"), "{text}");
    let wrong_field = feed(&cluster, "publish --topic t --key name --rows --skip-bad-keys", &lines);
    wrong_field.expect_code(2).expect_line("all lines were skipped");
    feed(&cluster, "table import t", prices(1)).expect_code(2).expect_line("use `tercet publish --rows");
    let rows = "{\"key\":\"\",\"value\":\"1\"}\n{\"key\":\"k\",\"value\":\"1\"}\n";
    feed(&cluster, "table import t", rows).expect_code(2).expect_line("line 1 has no valid key");
    let result = feed(&cluster, "table import t --skip-bad-keys --json", rows).json();
    assert_eq!(result, json!({ "lines": 1, "duplicates": 0, "keys": 1, "skipped": 1, "complete": true }));
}

#[test]
fn export_and_import_keep_any_bytes() {
    let from = TestCluster::start(1);
    let to = TestCluster::start(1);
    let mut prng = Prng::new(1);
    let mut publisher = client(&from).publisher("p").expect("a leader");
    for _ in 0..5000 {
        // Half of them are UTF-8.
        let mut draw = |least| {
            let bytes = prng.between(least, 20);
            let limit = 128 << prng.below(2);
            Vec::from_iter((0..bytes).map(|_| prng.below(limit) as u8))
        };
        publisher.put("t", draw(1), draw(0)).expect("a valid row");
    }
    publisher.put("t", [1; 1024], vec![1; 1 << 20]).and_then(|_| publisher.flush()).expect("a leader");
    let export = printed(&from, "export t");
    let list = |cluster, name| {
        let rows = client(cluster).table(name).and_then(|mut table| table.list("")).expect("a leader");
        Vec::from_iter(rows.into_iter().map(|row| (row.key, row.value)))
    };
    for _ in 0..2 {
        feed(&to, "table import copy", &export).expect_code(0);
        assert!(list(&to, "copy") == list(&from, "t"));
    }
    table(&from, "export typo").expect_code(1).expect_line("the table 'typo' has no such rows");
    feed(&to, "table import copy", "").expect_code(2).expect_line("the input is empty");
}

#[test]
fn many_deletes_need_a_confirmation() {
    let cluster = TestCluster::start(1);
    feed(&cluster, IMPORT, prices(30)).expect_code(0);
    table(&cluster, "drop t").expect_code(2).expect_line("add --yes");
    table(&cluster, "delete t --prefix s1").expect_code(2).expect_line("add --yes");
    table(&cluster, "delete t --prefix= --yes").expect_code(2).expect_line("the prefix is empty");
    assert_eq!(printed(&cluster, "delete t --prefix s1 --yes"), "deleted 11 rows of 't'\n");
    assert_eq!(table(&cluster, "drop t --yes --json").json(), json!({ "deleted": 19 }));
    assert_eq!(printed(&cluster, "list t"), "");
    feed(&cluster, IMPORT, prices(30)).expect_code(0).expect_line("duplicates are not put again");
}

/// `.ci/deep` runs this module, because it waits for timers of the node.
mod deep {
    use super::{TestCluster, client, printed, wait_for};

    #[test]
    fn drop_of_full_tables_frees_disk_and_memory() {
        const ROWS: usize = 60_000;
        let cluster = TestCluster::start_with(1, |settings| {
            settings.log.retention_bytes = Some(8 << 20);
            settings.tables.bytes_max = ROWS as u64 * 1100;
            settings.log.recycles_segments = false;
        });
        let mut publisher = client(&cluster).publisher("p").expect("a leader");
        // The last row fills the tables.
        for key in 1..ROWS * 98 / 100 {
            publisher.put("t", key.to_string(), [0; 1000]).expect("a row");
        }
        publisher.put("t", "large", vec![0; 1 << 20]).and_then(|_| publisher.flush()).expect("a leader");
        let node = || cluster.status().remove(0);
        wait_for("full tables", || {
            let tables = node()["tables"].take();
            (tables["bytes"].as_u64() >= Some(ROWS as u64 * 1100)).then_some(())
        });
        let resident_kib = || {
            let status =
                std::fs::read_to_string(format!("/proc/{}/status", cluster.nodes[0].pid())).expect("a node");
            let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("a field");
            line.trim_end_matches("kB").trim().parse::<u64>().expect("a number")
        };
        let full_kib = resident_kib();
        printed(&cluster, "drop t --yes");
        wait_for("a small log", || {
            (node()["counters"]["log_writer_log_bytes"].as_u64() <= Some(32 << 20)).then_some(())
        });
        wait_for("free memory", || (resident_kib() + (40 << 10) < full_kib).then_some(()));
    }
}
