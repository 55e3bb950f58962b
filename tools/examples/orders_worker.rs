//! Charges each order once, through a payment provider:
//! `TERCET_SERVERS=127.0.0.1:9001 cargo run --example orders_worker -- http://127.0.0.1:8081/charges`
//!
//! If you start several copies, one works and the others stand by.

use std::collections::HashSet;
use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tercet::{Cluster, Event, Reject, StartAt};
use ureq::Agent;

#[derive(Serialize, Deserialize)]
struct Order {
    id: String,
    cents: u64,
}

fn main() -> Result<(), Box<dyn Error>> {
    let provider = std::env::args().nth(1).ok_or("usage: orders_worker URL")?;
    let config = Agent::config_builder().timeout_global(Some(Duration::from_secs(10)));
    let agent: Agent = config.http_status_as_error(false).build().into();
    let cluster = Cluster::new(&std::env::var("TERCET_SERVERS")?)?.with_timeout(Duration::from_secs(10));

    let mut orders = cluster.consumer("orders-worker", StartAt::Earliest, "orders.new")?;
    let mut done = HashSet::new();

    let waker = orders.waker();
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    std::thread::spawn(move || signals.forever().next().map(|_| waker.wake()));
    loop {
        let ended = orders.run(|event, outputs| {
            if outputs.is_takeover() {
                done = read_done(&cluster)?; // the results of earlier copies
            }
            let order: Order =
                serde_json::from_slice(event.body).map_err(|error| Reject::new(error.to_string()))?;
            if done.contains(&order.id) {
                return Ok(()); // the customer has sent it twice
            }
            let is_paid = charge(&agent, &provider, &order)?;
            let topic = if is_paid { "orders.paid" } else { "orders.declined" };
            outputs.send(Event::new(topic, event.body).key(&order.id))?;
            done.insert(order.id); // last, because the steps before can fail
            Ok(())
        });
        match ended {
            Err(error) if error.is_temporary() => eprintln!("orders_worker: {error}"),
            ended => return Ok(ended?),
        }
    }
}

/// The ids of all orders that have a result.
fn read_done(cluster: &Cluster) -> Result<HashSet<String>, Box<dyn Error>> {
    let mut done = HashSet::new();
    let mut results = cluster.subscribe_to(StartAt::Earliest, &["orders.paid", "orders.declined"])?;
    results.end_before(cluster.last_offset()?.unwrap_or(0) + 1);
    while let Some(event) = results.next(Duration::MAX)? {
        match serde_json::from_slice::<Order>(event.body) {
            Ok(order) => drop(done.insert(order.id)),
            // The log keeps it, so an error would end each later start too.
            Err(error) => {
                eprintln!("orders_worker: ignored the event at offset {}: {error}", event.offset)
            }
        }
    }
    Ok(done)
}

/// Returns whether the customer has paid.
fn charge(agent: &Agent, provider: &str, order: &Order) -> Result<bool, Box<dyn Error>> {
    // After an error or a crash, the same order comes again. By its id, the provider knows that it is the same payment.
    let request = agent.post(provider).header("Idempotency-Key", &order.id).content_type("application/json");
    let answer = request.send(&serde_json::to_string(order)?)?;
    match answer.status().as_u16() {
        200 => Ok(true),
        402 => Ok(false),
        400 => Err(Reject::new("the payment provider doesn't understand this order").into()),
        status => Err(format!("the payment provider answers with status {status}").into()),
    }
}
