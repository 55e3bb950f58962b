//! Accepts orders over HTTP: `TERCET_SERVERS=127.0.0.1:9001 cargo run --example orders_web -- 127.0.0.1:8080`
//!
//! ```text
//! POST /orders {"id": "c7-1", "product": "tea", "cents": 300}    202: stored. 503 or no answer: send the same order again
//! GET /orders/c7-1                                               accepted, paid or declined
//! ```
//!
//! Any number of copies can run at the same time.

use std::collections::HashMap;
use std::error::Error;
use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};
use tercet::{Cluster, Event, SharedPublisher, StartAt, StoredEvent};
use tiny_http::{Method, Request, Response, Server};

const THREADS: usize = 8;
const BODY_BYTES_MAX: u64 = 10_000;

#[derive(Serialize, Deserialize)]
struct Order {
    /// Chosen by the customer, who repeats a request with the same id.
    id: String,
    product: String,
    cents: u64,
}

struct Service {
    publisher: SharedPublisher,
    /// The state of each order, by its id.
    states: Mutex<HashMap<String, String>>,
}

fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let address = std::env::args().nth(1).ok_or("usage: orders_web ADDRESS")?;
    let cluster = Cluster::new(&std::env::var("TERCET_SERVERS")?)?.with_timeout(Duration::from_secs(10));
    let publisher = cluster.anonymous_publisher()?.into_shared();
    let service = Service { publisher, states: Mutex::default() };

    // The states of all earlier orders, before the first request.
    let end = cluster.last_offset()?.unwrap_or(0);
    let mut events = cluster.subscribe(StartAt::Earliest, "orders.*")?;
    while events.position().offset <= end {
        events.next(Duration::from_secs(1))?.iter().for_each(|event| service.update(event));
    }

    let ends = Arc::new(AtomicBool::new(false));
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(&ends))?;
    }
    let server = Server::http(address)?;
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| server.incoming_requests().for_each(|request| service.answer(request)));
        }
        while !ends.load(Ordering::Relaxed) {
            match events.next(Duration::from_millis(100)) {
                Ok(event) => event.iter().for_each(|event| service.update(event)),
                Err(error) if error.is_temporary() => eprintln!("orders_web: {error}"),
                Err(error) => exit(&error),
            }
        }
        // Each thread answers its last request.
        (0..THREADS).for_each(|_| server.unblock());
    });
    Ok(())
}

/// For errors that don't end by themselves. Whatever restarts the program opens new connections.
fn exit(error: &tercet::Error) -> ! {
    eprintln!("orders_web: {error}");
    std::process::exit(1)
}

impl Service {
    fn states(&self) -> MutexGuard<'_, HashMap<String, String>> {
        self.states.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, event: &StoredEvent<'_>) {
        let Ok(order) = serde_json::from_slice::<Order>(event.body) else { return };
        match event.topic {
            "orders.new" => drop(self.states().entry(order.id).or_insert_with(|| "accepted".to_owned())),
            topic => drop(self.states().insert(order.id, topic.replace("orders.", ""))),
        }
    }

    fn answer(&self, mut request: Request) {
        let (status, text) = match (request.method(), request.url().strip_prefix("/orders")) {
            (Method::Post, Some("")) => self.accept(&mut request),
            (Method::Get, Some(id)) => match self.states().get(id.trim_start_matches('/')) {
                Some(state) => (200, state.clone()),
                None => (404, "there is no such order".to_owned()),
            },
            _ => (404, "use POST /orders or GET /orders/ID".to_owned()),
        };
        // If this fails, the customer asks again.
        let _ = request.respond(Response::from_string(text).with_status_code(status));
    }

    fn accept(&self, request: &mut Request) -> (u16, String) {
        let order: Order = match serde_json::from_reader(request.as_reader().take(BODY_BYTES_MAX)) {
            Ok(order) => order,
            Err(error) => return (400, format!("this is no order: {error}")),
        };
        if order.id.is_empty() || !order.id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return (400, "an id has letters, digits and hyphens".to_owned());
        }
        let body = json!(order).to_string();
        // Answer 202 only after this: until then, the order is only in the memory of this process.
        match self.publisher.publish(Event::new("orders.new", &body).key(&order.id)) {
            Ok(_) => (202, "accepted".to_owned()),
            Err(error) if error.is_temporary() => {
                eprintln!("orders_web: order {}: {error}", order.id);
                (503, format!("send order {} again", order.id))
            }
            Err(error) => exit(&error),
        }
    }
}
