//! The programs of `docs/KEYS.md`.

use std::process::Command;

use crate::cluster::{TestCluster, run, spawn_program};
use crate::files::code_block;
use crate::python::program;
use crate::reads::doors::Gateway;

const PAGE: &str = "docs/KEYS.md";

#[test]
fn commands_find_one_order() {
    let cluster = TestCluster::start(1);
    let script =
        format!("tercet() {{ {} \"$@\"; }}\n{}", env!("CARGO_BIN_EXE_tercet"), code_block(PAGE, "keys.sh"));
    let mut shell = Command::new("sh");
    let output = spawn_program(shell.args(["-ec", &script]).env("TERCET_SERVERS", cluster.servers())).wait();
    let text = output.expect_code(0).text();
    let events = Vec::from_iter(text.lines().filter(|line| line.starts_with('{')));
    assert_eq!(events, [r#"{"order":"o17","state":"new"}"#, r#"{"order":"o17","state":"paid"}"#]);
}

#[test]
fn trace_passes_http_python_a_timer_and_kafka() {
    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    crate::needs::require(&["kcat"]);
    let mut python = program("-c".as_ref());
    let cluster = TestCluster::start(1);
    let web = Gateway::start("web", &cluster);
    let kafka = Gateway::start("kafka", &cluster);
    python.arg(code_block(PAGE, "reminders.py")).env("TERCET_SERVERS", cluster.servers());
    let _consumer = spawn_program(&mut python);

    let agent = ureq::Agent::config_builder().proxy(None).build().new_agent();
    let request = agent.post(format!("http://{}/v1/events?topic=orders.new", web.address));
    request.header("traceparent", PARENT).header("tracestate", "shop=1").send("o17").expect("an answer");

    let mut kcat = Command::new("kcat");
    kcat.args(["-F", "/dev/null", "-b", &kafka.address, "-C", "-t", "reminders", "-c", "1", "-f", "%s %h"]);
    let record = spawn_program(kcat.args(["-o", "beginning"])).wait().expect_code(0).text();
    assert_eq!(record, format!("o17 traceparent={PARENT},tracestate=shop=1"));

    let attribute = format!("traceparent={}", &PARENT[3..35]);
    let found = run(&[
        "subscribe",
        "--servers",
        &cluster.servers(),
        "--attribute",
        &attribute,
        "--until-end",
        "--json",
    ]);
    let topics = Vec::from_iter(found.json_lines().into_iter().map(|mut event| event["topic"].take()));
    assert_eq!(topics, ["orders.new", "reminders"]);
}
