//! Services that run on the node's own thread.

use super::{Nodes, Ordering};

#[test]
fn service_that_hangs_on_a_spinning_thread_stops_no_event() {
    hang_on_the_nodes_thread("spin");
}

#[test]
fn service_that_hangs_on_a_sleeping_thread_stops_no_event() {
    hang_on_the_nodes_thread("park");
}

fn hang_on_the_nodes_thread(idle: &str) {
    let mut nodes = Nodes::start(1, &format!("threads.idle = '{idle}'\nthreads.service = 'node'"));
    nodes.publish(&["1"]);
    assert_eq!(nodes.read_outputs(1, 1), ["1 out 1"]);
    nodes.command(&["service", "snapshot"]).expect_code(0);
    nodes.programs[0].hangs.store(true, Ordering::Relaxed);
    nodes.publish(&["2"]);
    assert_eq!(nodes.publish(&["4", "8"]), Some(5));
    nodes.wait_for_note("the service is 3 events behind");
    nodes.programs[0].hangs.store(false, Ordering::Relaxed);
    assert_eq!(nodes.read_outputs(3, 3), ["2 out 3", "3 out 7", "4 out 15"]);

    nodes.start_as(0, Some("sum"));
    assert_eq!(nodes.ask(0, "", Some(5)).unwrap(), "15");
    assert_eq!(nodes.count(|it| &it.applied), 3);
    nodes.programs[0].hangs.store(true, Ordering::Relaxed);
    nodes.publish(&["1"]);
    nodes.stop(0);
    nodes.programs[0].hangs.store(false, Ordering::Relaxed);
}
