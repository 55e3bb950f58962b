//! A service's results are right under default settings: for rejected calls, for reads after a reply, and on an incomplete log.

use super::agreement::quiet;
use super::{Error, Event, Nodes, Program};

#[test]
fn rejected_call_has_no_dead_letter() {
    let nodes = Nodes::start(1, "");
    let mut caller = nodes.client().publisher("desk").unwrap().into_caller("sum").unwrap();
    std::assert_matches!(caller.call(Event::new("in", "x")), Err(Error::Rejected { .. }));
    nodes.publish(&["y"]);
    assert_eq!(nodes.read_outputs(1, 1), ["1 sum.dead-letter y"]);
}

#[test]
fn get_after_a_reply_sees_its_row() {
    let nodes = Nodes::start_programs("", |_| Program { has_rows: true, ..quiet() });
    let mut caller = nodes.client().publisher("desk").unwrap().into_caller("sum").unwrap();
    let mut sums = nodes.client().table("sums").unwrap();
    for _ in 0..100 {
        let reply = caller.call(Event::new("in", "1")).unwrap();
        assert_eq!(sums.get("all").unwrap().map(|row| row.value), Some(reply.body));
    }
}

#[test]
fn service_waits_for_an_order_after_an_erasure() {
    let mut nodes = Nodes::new(1, "");
    nodes.start_as(0, None);
    let mut publisher = nodes.client().publisher("shop").unwrap();
    publisher.publish(Event::new("in", "100").key("alice")).unwrap();
    nodes.command(&["topic", "erase", "in", "--key", "alice", "--yes"]).expect_code(7);

    nodes.start_as(0, Some("sum"));
    nodes.wait_for_note("tercet service begin");
    nodes
        .command(&["service", "begin", "other", "--from", "now"])
        .expect_line("no node runs the service 'other'");
    nodes.command(&["service", "begin", "sum", "--from", "earliest"]).expect_line("use --from now");
    let begun = nodes.command(&["service", "begin", "sum", "--from", "now", "--json"]).expect_code(0);
    assert_eq!(begun.json()["first_offset"], 2);
    let offset = nodes.publish(&["1"]);
    assert_eq!(nodes.ask(0, "", offset).unwrap(), "1");
    nodes.take_snapshot(&[]);
    nodes.command(&["service", "begin", "sum", "--from", "now"]).expect_line("has begun already");
}
