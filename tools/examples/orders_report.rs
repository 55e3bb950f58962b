//! Keeps the totals of each product: `TERCET_SERVERS=127.0.0.1:9001 cargo run --example orders_report -- totals`
//!
//! The last event of a product in the topic `totals` has its current totals. To calculate all of them again, for example after a
//! change of this program, start it with a new name, such as `totals-2`.

use std::collections::HashMap;
use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tercet::{Cluster, Event, Reject, StartAt};

#[derive(Deserialize)]
struct Order {
    product: String,
    cents: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Total {
    product: String,
    orders: u64,
    cents: u64,
}

fn main() -> Result<(), Box<dyn Error>> {
    let name = std::env::args().nth(1).ok_or("usage: orders_report NAME")?;
    let cluster = Cluster::new(&std::env::var("TERCET_SERVERS")?)?.with_timeout(Duration::from_secs(10));

    let mut payments = cluster.consumer(&name, StartAt::Earliest, "orders.paid")?;
    let mut totals = HashMap::new();

    let (waker, mut signals) = (payments.waker(), Signals::new([SIGTERM, SIGINT])?);
    std::thread::spawn(move || signals.forever().next().map(|_| waker.wake()));
    loop {
        let ended = payments.run(|event, outputs| {
            if outputs.is_takeover() {
                totals = read_totals(&cluster, &name)?;
            }
            let order: Order =
                serde_json::from_slice(event.body).map_err(|error| Reject::new(error.to_string()))?;
            let mut total = totals.get(&order.product).cloned().unwrap_or_default();
            total.product.clone_from(&order.product);
            total.orders += 1;
            total.cents += order.cents;
            outputs.send(Event::new(&name, &serde_json::to_vec(&total)?))?;
            totals.insert(order.product, total); // last, because the steps before can fail
            Ok(())
        });
        match ended {
            Err(error) if error.is_temporary() => eprintln!("orders_report: {error}"),
            ended => return Ok(ended?),
        }
    }
}

/// The last totals of each product.
fn read_totals(cluster: &Cluster, topic: &str) -> Result<HashMap<String, Total>, Box<dyn Error>> {
    let mut totals = HashMap::new();
    let mut events = cluster.subscribe(StartAt::Earliest, topic)?;
    events.end_before(cluster.last_offset()?.unwrap_or(0) + 1);
    while let Some(event) = events.next(Duration::MAX)? {
        match serde_json::from_slice::<Total>(event.body) {
            Ok(total) => drop(totals.insert(total.product.clone(), total)),
            // The log keeps it, so an error would end each later start too.
            Err(error) => {
                eprintln!("orders_report: ignored the event at offset {}: {error}", event.offset)
            }
        }
    }
    Ok(totals)
}
