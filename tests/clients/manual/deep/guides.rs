//! The commands of the README and the guides.

use super::terminal::{Terminal, programs_dir};
use crate::cluster::{TestCluster, unused_address, wait_for};
use crate::files::{code_block, code_blocks, find_block, root};
use crate::install::installed;
use crate::needs::{Skip, require, skip};

#[test]
fn readme() {
    let cluster = TestCluster::start(3);
    let mut terminal = Terminal::open("README.md", &cluster);
    for position in 0..3 {
        terminal.replace(&format!("127.0.0.1:{}", 9001 + position), cluster.server(position));
    }
    terminal.run("export TERCET_SERVERS");
    terminal.run("tercet publish").expect_part(" 0 of them duplicates").expect_shown_words();
    terminal.run("tercet publish").expect_part("1707 of them duplicates").expect_shown_words();
    terminal.run("tercet subscribe").expect_shown();
    terminal.run("tercet topic list").expect_part("1707").expect_shown_words();
    terminal.run("tercet status").expect_part("1-1707").expect_shown_columns();

    terminal.replace("--rate 65000", "--rate 500");
    terminal.replace("--duration 15s", "--duration 1s");
    terminal.start("tercet bench").wait_for_end().expect_part("p99");
    assert!(terminal.path("results/report.html").exists());

    terminal.replace("../tercet", root().display());
    terminal.shell("CARGO_NET_OFFLINE=true; cargo init --name shop --vcs none");
    terminal.run("cargo add").expect_part("+ tls");
    // The tests of these commands use free ports, and need no release build.
    terminal.assert_all_used_except(&["-- demo", "cargo test", "export PATH", "tercet dev"]);
}

#[test]
fn shop() {
    require(&["curl", "python3"]);
    let cluster = TestCluster::start(1);
    let mut terminal = Terminal::open("docs/BUILD_AN_APPLICATION.md", &cluster);
    terminal.use_built_examples();
    let web = terminal.replace_address("127.0.0.1:8080");
    let provider = terminal.replace_address("127.0.0.1:8081");
    let (host, port) = provider.split_once(':').expect("a port");
    terminal.replace(r#""127.0.0.1", 8081"#, format!(r#""{host}", {port}"#));
    let _provider = terminal.start("python3").wait_for_port(&provider);
    let _web = terminal.start("orders_web").wait_for_port(&web);
    let _workers = ["orders_worker", "orders_report", "mailer", "invoices"].map(|name| terminal.start(name));

    terminal.run("curl --data").expect_shown();
    terminal.start_shell("tercet table watch totals").wait_for_part("tea");
    wait_for("the payment", || {
        terminal.shell(&format!("curl {web}/orders/c7-1")).text().contains("paid").then_some(())
    });
    terminal.run("/orders/c7-1").expect_shown();
    terminal.run("tercet table get").expect_shown();
    terminal.run("tercet ids").expect_part("payments");
    terminal.assert_all_used_except(&["cargo build", "--id event_id"]);
}

#[test]
fn tables() {
    let cluster = TestCluster::start(1);
    let other = TestCluster::start(1);
    let mut terminal = Terminal::open("docs/TABLES.md", &cluster);
    for command in ["put prices EURUSD 1.0842", "get prices", "put prices EURUSD 1.0843"] {
        terminal.run(command).expect_shown();
    }
    terminal.start("watch prices").wait_for_part("caught_up").expect_shown();

    terminal.write("prices.ndjson", "{\"symbol\":\"USDJPY\"}\n");
    terminal.run("--rows");
    terminal.replace("other-cluster:9001", other.servers());
    terminal.run("pipefail");
    terminal.run("table export");
    terminal
        .shell(&format!("tercet table get prices USDJPY --servers {}", other.servers()))
        .expect_part("symbol");
    let count_rows = "tercet table export prices 2> /dev/null | wc -l";
    terminal.run("table delete prices");
    terminal.shell(count_rows).expect_text("1\n");
    terminal.run("table drop");
    terminal.shell("tercet table get prices USDJPY || echo exit code $?").expect_part("exit code 1");

    terminal.run("put limits");
    terminal.start("watch limits").wait_for_part("caught_up").expect_part("5000");
    // `processes` runs these scripts.
    terminal.assert_all_used_except(&["counters", "token"]);
}

#[test]
fn transactions() {
    let cluster = TestCluster::start(1);
    let terminal = Terminal::open("docs/TRANSACTIONS.md", &cluster);
    terminal.shell(&code_block("docs/TRANSACTIONS.md", "account.sh")).expect_text("1\n");
}

#[test]
fn time() {
    let cluster = TestCluster::start(1);
    let mut terminal = Terminal::open("docs/TIME.md", &cluster);
    terminal.run("table put quotes");
    terminal.write("write-report.sh", "#!/bin/sh\necho token $TERCET_LOCK_TOKEN");
    terminal.shell("chmod +x write-report.sh");
    terminal.run("tercet lock").expect_part("token ");
    // The timers must still wait on a slow machine, and in later years.
    terminal.replace("30s", "30m");
    terminal.replace("2027-", "2100-");
    for command in ["echo o16", "echo o17", "echo close"] {
        terminal.run(command);
    }
    terminal.run("timer list").expect_part("o17").expect_part("market");
    terminal.run("timer cancel");
    assert!(!terminal.shell("tercet timer list").text().contains("o17"));
    // The tests of the recipes run these commands.
    terminal.assert_all_used_except(&["tercet topic keep"]);
}

#[test]
fn retention() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    let mut terminal = Terminal::open("docs/RETENTION.md", &cluster);
    for pattern in ["'orders.*'", "fills", "'*.dead-letter'"] {
        terminal.run(&format!("topic keep {pattern}"));
        terminal.shell("tercet topic keep").expect_part(pattern.trim_matches('\''));
    }
    terminal.shell(r#"echo '{"by":"customer-17"}' | tercet publish --topic orders.new --key by"#);
    terminal.shell("echo 1.0842 | tercet publish --topic prices");
    terminal.start("tercet subscribe").wait_for_part("1.0842").expect_part("customer-17");
    terminal.start("topic erase").wait_for_part("this deletes 1 event");
    // The event is still in the log.
    terminal.run("topic erase").expect_part("Their bytes stay");
    terminal.run("topic erase").expect_part("Their bytes stay");
    terminal.assert_all_used_except(&[]);
}

#[test]
fn services() {
    const PAGE: &str = "docs/SERVICES.md";
    let cluster = TestCluster::start(1);
    let mut terminal = Terminal::open(PAGE, &cluster);
    terminal.use_built_examples();
    let address = terminal.replace_address("127.0.0.1:9001");
    terminal.replace_address("127.0.0.1:9101");
    terminal.write("node.toml", &terminal.adapt(&find_block(PAGE, "toml", "cluster =")));
    let _node = terminal.start("--example ledger").wait_for_port(&address);
    terminal.run("tercet publish");
    terminal.run("tercet query").expect_text("-20");
    terminal.shell(&format!("tercet subscribe --servers {address} --topic balances --count 2"));
    terminal.run("tercet subscribe").expect_text("alice -20\nbob 20\n");
    terminal.assert_all_used_except(&[]);
}

#[test]
fn order_book() {
    let cluster = TestCluster::start(1);
    let mut terminal = Terminal::open("docs/ORDER_BOOK.md", &cluster);
    terminal.replace("target/debug/", format!("{}/", programs_dir().display()));
    let address = unused_address();
    let node = format!("[[nodes]]\nid = 1\nclient = '{address}'\npeer = '{}'\n", unused_address());
    terminal.write("node.toml", &format!("cluster = 'book'\nnode_id = 1\ndata_dir = 'book'\n{node}"));
    let _node = terminal
        .start_shell(&terminal.adapt("target/debug/examples/book node node.toml"))
        .wait_for_port(&address);
    terminal.shell(&format!("TERCET_SERVERS={address}"));
    terminal.shell("until tercet query book; do sleep 0.1; done");
    terminal.run("book gateway").expect_shown_words();
    terminal.run("tercet subscribe").expect_shown_words();
    terminal.run("tercet backup");
    terminal.run("book replay").expect_text("");
    terminal.assert_all_used_except(&["cargo build", "tercet dev"]);
}

#[test]
fn request_and_reply() {
    let cluster = TestCluster::start(1);
    let mut terminal = Terminal::open("docs/RECIPES.md", &cluster);
    terminal.use_built_examples();
    let python = crate::python::program("desk.py".as_ref());
    terminal.replace("python ", format!("{} ", python.get_program().display()));
    for name in ["desk.py", "caller.py", "order.py"] {
        let example = root().join("tools/examples/recipes").join(name);
        let program = std::fs::read_to_string(example).expect("a file");
        terminal.write(name, &program.replace("timeout=5", "timeout=50"));
    }
    let desk = terminal.start("desk.py");
    terminal.run("id=");
    let first = terminal.run("order.py");
    first.expect_shown_words();
    terminal.run("order.py").expect_text(&first.text());
    drop(desk);
    let _desk = terminal.start("-- desk");
    // The new worker must execute a new request. The caller in Python waits longer for the takeover.
    terminal.shell("id=new-$id");
    let second = terminal.shell(&terminal.adapt("python order.py $id 20"));
    assert_ne!(second.text(), first.text());
    terminal.run("-- call").expect_text(&second.text());
    terminal.assert_all_used_except(&[]);
}

#[test]
fn c_and_cpp() {
    const PAGE: &str = "docs/C_AND_CPP.md";
    let cluster = TestCluster::start(1);
    let mut terminal = Terminal::open(PAGE, &cluster);
    terminal.replace("=DIR", format!("={}", installed().display()));
    terminal.write("rates.cpp", &code_block(PAGE, "rates.cpp"));
    terminal.run("export PKG_CONFIG_PATH");
    terminal.run("c++ -std");
    terminal.run("./rates").expect_text("1: 1.0842\n");
    terminal.run("c++ -static");
    terminal.shell("LD_LIBRARY_PATH= ./rates").expect_part("2: 1.0842\n");
    // `installed` runs CMake, with another prefix.
    terminal.assert_all_used_except(&["cmake "]);
}

#[test]
fn measurements() {
    if std::thread::available_parallelism().is_ok_and(|cores| cores.get() < 2) {
        return skip(Skip::OneCore, "a node and its client spin");
    }
    let cluster = TestCluster::start(1);
    for page in ["docs/LOW_LATENCY.md", "docs/PERFORMANCE_TARGETS.md"] {
        let mut terminal = Terminal::open(page, &cluster);
        terminal.replace("--spin", "--spin --warmup 100ms --duration 1s");
        for _ in code_blocks(page, "sh").concat().matches("--spin") {
            // On a busy machine, the command reports its figures, and then fails.
            terminal.start("--spin").wait_for_end().expect_part("p99");
        }
        terminal.assert_all_used_except(&["cargo build", "perf/targets"]);
    }
}

#[test]
fn doctor() {
    let mut cluster = TestCluster::start(1);
    cluster.nodes[0].stop();
    Terminal::open("docs/DEPLOYMENT_GUIDE.md", &cluster)
        .start("tercet doctor")
        .wait_for_end()
        .expect_part("flush");
}
