//! An order book that answers its callers, as in `docs/ORDER_BOOK.md`.
//!
//! `book node FILE` runs a node with these settings, and `book serve` runs the book beside a node. `book gateway SERVERS NAME` sends each
//! line of its input as a request, and prints the replies. `book replay DIRECTORY` checks this build against a backup, and prints the book.

use std::collections::{BTreeSet, HashMap};
use std::error::Error;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use tercet::{
    Change, Cluster, Event, Node, Outputs, Service, ServiceTest, Settings, StoredEvent, WriteState,
};

/// One event can fill or cancel all orders. With this limit, its outputs stay below 64 MiB.
const ORDERS_MAX: usize = 100_000;
/// A gateway that crashes loses its orders after this time.
const SESSION_EXPIRY: Duration = Duration::from_secs(10);
const USAGE: &str = "expected: buy|sell QUANTITY at PRICE, or cancel ORDER";

#[derive(Clone, Copy)]
enum Side {
    Buy,
    Sell,
}

/// An order in the book. Its number is the offset of its request.
#[derive(Clone)]
struct Order {
    gateway: String,
    side: Side,
    price: u32,
    open: u32,
}

/// The place of an order in its queue: the best price comes first, and then the oldest order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    rank: i64,
    number: u64,
}

fn parse_number<T: FromStr>(word: &str) -> Result<T, &'static str> {
    word.parse().ok().filter(|_| !word.starts_with('+')).ok_or(USAGE)
}

impl Order {
    fn parse(gateway: String, side: &str, quantity: &str, price: &str) -> Result<Self, &'static str> {
        let side = if side == "buy" { Side::Buy } else { Side::Sell };
        Ok(Self { gateway, side, price: parse_number(price)?, open: parse_number(quantity)? })
    }

    fn place(&self, number: u64) -> Place {
        let rank = match self.side {
            Side::Buy => -i64::from(self.price),
            Side::Sell => i64::from(self.price),
        };
        Place { rank, number }
    }

    const fn accepts(&self, price: u32) -> bool {
        match self.side {
            Side::Buy => price <= self.price,
            Side::Sell => price >= self.price,
        }
    }
}

/// Matches the orders for one symbol by price, and then by time.
#[derive(Clone, Default)]
pub struct Book {
    /// The gateways that hold their lock.
    sessions: BTreeSet<String>,
    orders: HashMap<u64, Order>,
    bids: BTreeSet<Place>,
    asks: BTreeSet<Place>,
}

impl Book {
    fn handle_request(
        &mut self,
        event: StoredEvent<'_>,
        outputs: &mut Outputs,
    ) -> Result<(), Box<dyn Error>> {
        let gateway = event.producer.to_owned();
        if !self.sessions.contains(&gateway) {
            return Err(format!("'{gateway}' has no session; take its lock in the table 'sessions'").into());
        }
        let request = String::from_utf8_lossy(event.body);
        let words: Vec<&str> = request.split_ascii_whitespace().collect();
        let reply = match words[..] {
            [side @ ("buy" | "sell"), quantity, "at", price] => {
                self.match_order(event.offset, Order::parse(gateway, side, quantity, price)?, outputs)?
            }
            ["cancel", number] => {
                let number = parse_number(number)?;
                if self.orders.get(&number).is_none_or(|order| order.gateway != gateway) {
                    return Err(format!("'{gateway}' has no open order {number}").into());
                }
                self.cancel(number, outputs)?;
                format!("order {number}: cancelled")
            }
            _ => return Err(USAGE.into()),
        };
        Ok(outputs.reply(reply)?)
    }

    /// Publishes a fill for each order that it trades with, and leaves the rest in the book. Returns the reply.
    fn match_order(
        &mut self,
        number: u64,
        mut order: Order,
        outputs: &mut Outputs,
    ) -> Result<String, Box<dyn Error>> {
        // All checks come first, because an error does not undo changes.
        if order.open == 0 {
            return Err("the quantity must be at least 1".into());
        }
        if self.orders.len() >= ORDERS_MAX && self.find_maker(&order).is_none() {
            return Err("the book is full".into());
        }
        let quantity = order.open;
        while order.open > 0
            && let Some(maker_number) = self.find_maker(&order)
        {
            let maker = self.orders.get_mut(&maker_number).expect("each place has its order");
            let traded = order.open.min(maker.open);
            order.open -= traded;
            maker.open -= traded;
            let fill = format!("orders {number} and {maker_number}: {traded} at {}", maker.price);
            outputs.send(Event::new("fills", &fill))?;
            if maker.open == 0 {
                self.remove(maker_number);
            }
        }
        let reply = format!("order {number}: filled {}, open {}", quantity - order.open, order.open);
        if order.open > 0 {
            self.insert(number, order);
        }
        Ok(reply)
    }

    /// The best order of the other side, if its price is good enough.
    fn find_maker(&self, order: &Order) -> Option<u64> {
        let best = match order.side {
            Side::Buy => self.asks.first()?,
            Side::Sell => self.bids.first()?,
        };
        order.accepts(self.orders[&best.number].price).then_some(best.number)
    }

    const fn queue_of(&mut self, side: Side) -> &mut BTreeSet<Place> {
        match side {
            Side::Buy => &mut self.bids,
            Side::Sell => &mut self.asks,
        }
    }

    fn insert(&mut self, number: u64, order: Order) {
        self.queue_of(order.side).insert(order.place(number));
        self.orders.insert(number, order);
    }

    /// The whole state. The queues follow from the orders.
    fn list_lines(&self) -> impl Iterator<Item = String> {
        let orders = self.orders.iter().map(|(number, order)| describe_order(*number, order));
        self.sessions.iter().map(|gateway| format!("session {gateway}\n")).chain(orders)
    }

    fn remove(&mut self, number: u64) {
        if let Some(order) = self.orders.remove(&number) {
            self.queue_of(order.side).remove(&order.place(number));
        }
    }

    fn cancel(&mut self, number: u64, outputs: &mut Outputs) -> Result<(), tercet::Error> {
        self.remove(number);
        outputs.send(Event::new("cancels", &format!("order {number}")))
    }

    fn end_session(&mut self, gateway: &str, outputs: &mut Outputs) -> Result<(), tercet::Error> {
        self.sessions.remove(gateway);
        // The queues give each node the same order of outputs. The `HashMap` would not.
        let numbers = self.bids.iter().chain(&self.asks).map(|place| place.number);
        let own: Vec<u64> = numbers.filter(|number| self.orders[number].gateway == gateway).collect();
        own.into_iter().try_for_each(|number| self.cancel(number, outputs))
    }
}

fn describe_order(number: u64, order: &Order) -> String {
    let side = match order.side {
        Side::Buy => "buy",
        Side::Sell => "sell",
    };
    format!("order {number} of {}: {side} {} at {}\n", order.gateway, order.open, order.price)
}

impl Service for Book {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        match (event.topic, event.change()) {
            ("orders", _) => self.handle_request(event, outputs)?,
            // The saved state has one word for each name.
            ("sessions", Some(Change::Put(row))) if row.key.iter().all(u8::is_ascii_graphic) => {
                self.sessions.insert(String::from_utf8(row.key)?);
            }
            ("sessions", Some(Change::Delete { key, .. })) => {
                self.end_session(&String::from_utf8_lossy(&key), outputs)?
            }
            _ => {}
        }
        Ok(())
    }

    /// The ten best orders of each side.
    fn query(&self, _request: &[u8]) -> Vec<u8> {
        let best = self.bids.iter().take(10).chain(self.asks.iter().take(10));
        best.flat_map(|place| describe_order(place.number, &self.orders[&place.number]).into_bytes())
            .collect()
    }

    fn hash(&self) -> Option<u64> {
        // A sum doesn't depend on the order of the `HashMap`.
        Some(self.list_lines().map(|line| hash_line(&line)).fold(0, u64::wrapping_add))
    }

    fn save(&self) -> WriteState {
        let copy = self.clone();
        Box::new(move |out| copy.list_lines().try_for_each(|line| out.write_all(line.as_bytes())))
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        for line in BufReader::new(state).lines() {
            match Vec::from_iter(line?.split(' '))[..] {
                ["session", gateway] => drop(self.sessions.insert(gateway.to_owned())),
                ["order", number, "of", gateway, side, quantity, "at", price] => {
                    let gateway = gateway.strip_suffix(':').ok_or("no colon")?.to_owned();
                    self.insert(parse_number(number)?, Order::parse(gateway, side, quantity, price)?);
                }
                _ => return Err("this is not the state of a book".into()),
            }
        }
        Ok(())
    }
}

/// FNV-1a, which has the same values in each build and language.
fn hash_line(line: &str) -> u64 {
    line.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

/// Sends each line as a request, and prints its reply. The book cancels the gateway's orders when this ends.
pub fn run_gateway(
    cluster: &Cluster,
    name: &str,
    requests: impl BufRead,
    mut out: impl Write,
) -> Result<(), Box<dyn Error>> {
    // The caller comes first: it fences an earlier gateway with this name, whose late orders would otherwise enter the new session.
    let mut caller = cluster.publisher(name)?.into_caller("book")?;
    let session = cluster.table("sessions")?.lock(name, SESSION_EXPIRY, 2 * SESSION_EXPIRY)?;
    let session = session.ok_or("another gateway has this name")?;
    for request in requests.lines() {
        match caller.call(Event::new("orders", &request?)) {
            Ok(reply) => writeln!(out, "{}", String::from_utf8(reply.body)?)?,
            Err(tercet::Error::Rejected { text, .. }) => writeln!(out, "rejected: {text}")?,
            Err(error) => return Err(error.into()),
        }
        if !session.is_held() {
            break;
        }
    }
    Ok(session.release()?)
}

fn run_node(file: &str) -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    Ok(Node::builder(Settings::from_file(file)?).format_if_new().service("book", Book::default).run()?)
}

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("book: {error}");
    ExitCode::FAILURE
}

fn run() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [command, file] if command == "node" => run_node(file),
        [command] if command == "serve" => Ok(tercet::serve(Book::default())?),
        [command, servers, name] if command == "gateway" => {
            run_gateway(&Cluster::new(servers)?, name, io::stdin().lock(), io::stdout())
        }
        [command, directory] if command == "replay" => {
            let mut book = ServiceTest::replay("book", Book::default, directory, ..)?;
            Ok(io::stdout().write_all(&book.query(""))?)
        }
        _ => {
            Err("usage: book node FILE, book serve, book gateway SERVERS NAME, or book replay DIRECTORY"
                .into())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tercet::{Error, Event, ServiceTest};

    use super::Book;

    #[test]
    fn orders_trade_by_price_and_then_by_time() -> Result<(), Error> {
        ServiceTest::run("book", Book::default, |book| {
            book.put("sessions", "service-test", "");
            for order in ["sell 5 at 102", "sell 5 at 101", "sell 5 at 101", "sell 5 at 103"] {
                book.call(Event::new("orders", order))?;
            }
            let reply = book.call(Event::new("orders", "buy 17 at 102"))?;
            assert_eq!(reply.body, b"order 6: filled 15, open 2");
            let fills: Vec<_> =
                reply.outputs.iter().map(|fill| String::from_utf8_lossy(&fill.body)).collect();
            assert_eq!(
                fills,
                ["orders 6 and 3: 5 at 101", "orders 6 and 4: 5 at 101", "orders 6 and 2: 5 at 102"]
            );

            assert_eq!(book.call(Event::new("orders", "sell 1 at 1"))?.body, b"order 10: filled 1, open 0");
            assert_eq!(book.call(Event::new("orders", "cancel 5"))?.body, b"order 5: cancelled");
            for bad in ["cancel 5", "buy 0 at 101", "buy -1 at 101", "hold"] {
                assert_matches!(book.call(Event::new("orders", bad)), Err(Error::Rejected { .. }), "{bad}");
            }
            assert_eq!(book.query(""), b"order 6 of service-test: buy 1 at 102\n");
            Ok(())
        })
    }

    #[test]
    fn end_of_a_session_cancels_its_orders() -> Result<(), Error> {
        ServiceTest::run("book", Book::default, |book| {
            book.put("sessions", "service-test", "");
            book.call(Event::new("orders", "sell 5 at 102"))?;
            book.call(Event::new("orders", "buy 5 at 101"))?;
            let cancels = book.delete("sessions", "service-test");
            assert_eq!(Vec::from_iter(cancels.iter().map(|cancel| &cancel.body)), [b"order 3", b"order 2"]);
            assert_matches!(book.call(Event::new("orders", "buy 5 at 101")), Err(Error::Rejected { .. }));
            assert_eq!(book.query(""), b"");
            Ok(())
        })
    }
}
