//! Services that run on the node's own thread.

use super::{Nodes, Ordering};

const ON_NODE: &str = "threads.idle = 'spin'\nthreads.service = 'node'";

#[test]
fn service_that_hangs_on_the_nodes_thread_stops_no_event() {
    let mut nodes = Nodes::start(1, ON_NODE);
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
