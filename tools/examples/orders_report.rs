//! Keeps the totals of each product: `TERCET_SERVERS=127.0.0.1:9001 cargo run --example orders_report -- totals`
//!
//! The table `totals` has a row for each product. To calculate all of them again, for example after a change of this program,
//! start it with a new name, such as `totals-2`.

use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tercet::{Cluster, Reject, StartAt};

#[derive(Deserialize)]
struct Order {
    product: String,
    cents: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Total {
    orders: u64,
    cents: u64,
}

fn main() -> Result<(), Box<dyn Error>> {
    let name = std::env::args().nth(1).ok_or("usage: orders_report NAME")?;
    let cluster = Cluster::new(&std::env::var("TERCET_SERVERS")?)?.with_timeout(Duration::from_secs(10));

    let mut payments = cluster.table(&name)?.consumer(&name, StartAt::Earliest, &["orders.paid"])?;

    let waker = payments.waker();
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    std::thread::spawn(move || signals.forever().next().map(|_| waker.wake()));
    loop {
        let ended = payments.run(|event, outputs| {
            let order: Order =
                serde_json::from_slice(event.body).map_err(|error| Reject::new(error.to_string()))?;
            let mut total = match outputs.get(&name, &order.product)? {
                Some(value) => serde_json::from_slice(&value)?,
                None => Total::default(),
            };
            total.orders += 1;
            total.cents += order.cents;
            outputs.put(&name, &order.product, serde_json::to_vec(&total)?)?;
            Ok(())
        });
        match ended {
            Err(error) if error.is_temporary() => eprintln!("orders_report: {error}"),
            ended => return Ok(ended?),
        }
    }
}
