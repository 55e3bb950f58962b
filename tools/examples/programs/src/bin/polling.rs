use std::time::Duration;

use tercet::{Cluster, Event, StartAt};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::new(&std::env::var("TERCET_SERVERS")?)?.with_spin(Duration::from_micros(200));
    let mut orders = cluster.subscribe(StartAt::Earliest, "orders")?;
    let mut fills = cluster.anonymous_publisher()?;
    fills.set_no_delay(true);
    tercet::arm(&mut fills)?; // From now on, the publisher has no thread.
    loop {
        if let Some(order) = orders.next(Duration::ZERO)? {
            fills.send(Event::new("fills", order.body))?;
        }
        for ack in fills.poll(Duration::ZERO)? {
            println!("fill {} is durable", ack.sequence);
        }
    }
}
