//! The leader's service is visible, doesn't pause for queries, and gives no wrong replies for long.

use super::agreement::quiet;
use super::{Event, Nodes, Ordering, Program, wait_for};

#[test]
fn status_names_a_slow_event() {
    let nodes = Nodes::start(1, "");
    nodes.publish(&["slow"]);
    nodes.wait_for_note(" ms at offset 1");
    assert!(nodes.status(0)["service"]["slowest_ms"].as_u64().unwrap() >= 300);
}

#[test]
fn calls_pass_a_query_that_hangs() {
    let nodes = Nodes::start(3, "");
    nodes.client().transfer_leadership(1).unwrap();
    let mut caller = nodes.client().publisher("desk").unwrap().into_caller("sum").unwrap();
    std::thread::scope(|scope| {
        let query = scope.spawn(|| nodes.client().service("sum").unwrap().query("hang", None));
        wait_for("the query", || (nodes.count(|it| &it.begun_queries) == 1).then_some(()));
        let on_leader = nodes.programs[0].begun_queries.load(Ordering::Relaxed);
        let reply = (on_leader == 0).then(|| caller.call(Event::new("in", "5")).unwrap().body);
        nodes.programs.iter().for_each(|program| program.answers.store(true, Ordering::Relaxed));
        assert_eq!(reply.expect("the leader has got the query"), b"5");
        assert_eq!(query.join().unwrap().unwrap(), [0xff]);
    });
}

#[test]
fn leader_with_wrong_replies_is_outvoted() {
    let nodes = Nodes::start_programs("", |_| Program { has_hash: true, ..quiet() });
    let wrong = nodes.leader();
    nodes.programs[wrong].error.store(1, Ordering::Relaxed);
    let mut caller = nodes.client().publisher("desk").unwrap().into_caller("sum").unwrap();
    // Its state is right, so only the replies show the defect.
    wait_for("a right reply", || (caller.call(Event::new("in", "0")).unwrap().body == b"0").then_some(()));
    wait_for("the verdict", || (nodes.status(wrong)["service"]["was_outvoted"] == true).then_some(()));
    wait_for("another leader", || (nodes.leader() != wrong).then_some(()));
}
