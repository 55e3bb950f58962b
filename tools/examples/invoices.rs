//! Numbers an invoice for each paid order, without gaps: `TERCET_SERVERS=127.0.0.1:9001 cargo run --example invoices`
//!
//! Start two copies. One works, and the other one stands by.

use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tercet::{Cluster, Event, Reject, StartAt};

#[derive(Deserialize)]
struct Order {
    id: String,
    cents: u64,
}

#[derive(Serialize, Deserialize)]
struct Invoice {
    number: u64,
    id: String,
    cents: u64,
}

fn main() -> Result<(), Box<dyn Error>> {
    let cluster = Cluster::new(&std::env::var("TERCET_SERVERS")?)?.with_timeout(Duration::from_secs(10));
    let mut payments = cluster.consumer("invoices", StartAt::Earliest, "orders.paid")?;
    let mut last_number = 0;

    let waker = payments.waker();
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    std::thread::spawn(move || signals.forever().next().map(|_| waker.wake()));
    loop {
        let ended = payments.run(|event, outputs| {
            if outputs.is_takeover() {
                last_number = read_last_number(&cluster)?; // another copy may have written invoices
            }
            let Order { id, cents } =
                serde_json::from_slice(event.body).map_err(|error| Reject::new(error.to_string()))?;
            let invoice = Invoice { number: last_number + 1, id, cents };
            outputs.send(Event::new("invoices", &serde_json::to_vec(&invoice)?))?;
            last_number = invoice.number; // last, because the steps before can fail
            Ok(())
        });
        match ended {
            Err(error) if error.is_temporary() => eprintln!("invoices: {error}"),
            ended => return Ok(ended?),
        }
    }
}

fn read_last_number(cluster: &Cluster) -> Result<u64, Box<dyn Error>> {
    let mut last_number = 0;
    let mut invoices = cluster.subscribe(StartAt::Earliest, "invoices")?;
    invoices.end_before(cluster.last_offset()?.unwrap_or(0) + 1);
    while let Some(event) = invoices.next(Duration::MAX)? {
        match serde_json::from_slice::<Invoice>(event.body) {
            Ok(invoice) => last_number = invoice.number,
            // The log keeps it, so an error would stop each later copy too.
            Err(error) => eprintln!("invoices: ignored the event at offset {}: {error}", event.offset),
        }
    }
    Ok(last_number)
}
