//! Publishes an order once, however often you run it:
//! `TERCET_SERVERS=127.0.0.1:9001 cargo run --example order_once -- alice 8e03 "2 cups"`

use std::error::Error;

use tercet::{Cluster, Event};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [customer, key, body] = &arguments[..] else {
        return Err("usage: order_once CUSTOMER KEY ORDER".into());
    };
    let mut publisher = Cluster::new(&std::env::var("TERCET_SERVERS")?)?.anonymous_publisher()?;

    let id = format!("shop/{customer}/{key}"); // the browser has chosen the key
    let ack = publisher.publish(Event::new("orders", body).id(&id))?;
    // The same order again: nothing is stored, `is_duplicate` is true, and `offset` is that of the first event.

    let when = if ack.is_duplicate { "earlier" } else { "now" };
    println!("stored {when}, at offset {}", ack.offset.unwrap_or_default());
    Ok(publisher.close()?)
}
