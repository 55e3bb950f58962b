//! Writes to the customer at each step of an order: `TERCET_SERVERS=127.0.0.1:9001 cargo run --example mailer`
//!
//! Start as many copies as you like. They share the orders, and the mails for one order keep their order.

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

#[derive(Serialize)]
struct Mail<'a> {
    id: String,
    cents: u64,
    subject: &'a str,
}

fn main() -> Result<(), Box<dyn Error>> {
    let cluster = Cluster::new(&std::env::var("TERCET_SERVERS")?)?.with_timeout(Duration::from_secs(10));
    let mut orders = cluster.shared_consumer("mailer", StartAt::Earliest, "orders.*")?;

    let waker = orders.waker();
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    std::thread::spawn(move || signals.forever().next().map(|_| waker.wake()));
    loop {
        let ended = orders.run(|event, outputs| {
            let Order { id, cents } =
                serde_json::from_slice(event.body).map_err(|error| Reject::new(error.to_string()))?;
            let mail = Mail { id, cents, subject: event.topic };
            send_mail(&mail); // after a crash, this can happen twice
            outputs.send(Event::new("mails", &serde_json::to_vec(&mail)?))?;
            Ok(())
        });
        match ended {
            Err(error) if error.is_temporary() => eprintln!("mailer: {error}"),
            ended => return Ok(ended?),
        }
    }
}

/// Takes the place of a mail server.
fn send_mail(mail: &Mail<'_>) {
    eprintln!("mailer: order {}: {}", mail.id, mail.subject);
}
