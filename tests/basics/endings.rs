//! A publisher that ends without `flush` still stores its events.

use std::time::Duration;

use tercet::Event;

use crate::cluster::TestCluster;
use crate::consumers::{client, read};

#[test]
fn dropped_publisher_waits_through_a_restart() {
    let mut cluster = TestCluster::start(1);
    let client = client(&cluster);
    let mut publisher = client.publisher("script").expect("a leader");
    cluster.nodes[0].kill();
    publisher.send(Event::new("jobs", "last")).expect("space");
    std::thread::scope(|scope| {
        scope.spawn(|| drop(publisher));
        std::thread::sleep(Duration::from_secs(2));
        cluster.nodes[0].start();
    });
    assert_eq!(read(&client, "jobs"), ["last"]);
}
