//! The replies of followers in a `memory` cluster (decision 0036).

use super::{Event, Nodes, Program, run, wait_for};

/// Two of three nodes run, so each commit needs the follower. Returns the follower's place too.
fn start() -> (Nodes, usize) {
    let mut nodes = Nodes::start(3, "log.durability = 'memory'");
    let leader = nodes.leader();
    nodes.stop((leader + 2) % 3);
    (nodes, (leader + 1) % 3)
}

fn count_answers(nodes: &Nodes, at: usize) -> u64 {
    nodes.status(at)["counters"]["batcher_events_answered_as_follower"].as_u64().unwrap()
}

#[test]
fn reads_see_a_call_that_a_follower_has_answered() {
    let (nodes, follower) = start();
    let cluster = nodes.client();
    let mut caller = cluster.anonymous_caller("sum").unwrap();
    let mut service = cluster.service("sum").unwrap();
    let mut sum = 0;
    wait_for("20 answers of the follower", || {
        for _ in 0..10 {
            let reply = caller.call(Event::new("in", "1")).unwrap();
            sum += 1;
            assert!(cluster.last_offset().unwrap() >= reply.offset);
            assert_eq!(service.query("", None).unwrap(), sum.to_string().as_bytes());
        }
        (count_answers(&nodes, follower) >= 20).then_some(())
    });
    let read = ["subscribe", "--topic", "in", "--from", "earliest", "--until-end"];
    let lines = run(&[&read[..], &["--servers", &nodes.servers[follower]]].concat()).expect_code(0).text();
    assert_eq!(lines.lines().count(), sum);
}

#[test]
fn follower_with_another_version_leaves_calls_to_the_leader() {
    let (mut nodes, _) = start();
    let third = nodes.running.iter().position(Option::is_none).unwrap();
    nodes.start_program(third, Some("sum"), Program { version: Some("2"), ..Program::default() });
    nodes.wait_for_service(third, "running");
    let leader = nodes.leader();
    let follower = (0..3).find(|at| ![leader, third].contains(at)).unwrap();
    nodes.stop(follower);
    let mut caller = nodes.client().anonymous_caller("sum").unwrap();
    for _ in 0..200 {
        caller.call(Event::new("in", "1")).unwrap();
    }
    assert_eq!([leader, third].map(|at| count_answers(&nodes, at)), [0, 0]);
}
