//! The matcher of `docs/RECIPES.md`.

use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use tercet::base::limits::BATCH_EVENTS_MAX;
use tercet::{Cluster, Event, Publisher, Row, StartAt, Subscriber};

use crate::cluster::{LIMIT, Running, TestCluster, run, spawn_program, wait_for};
use crate::files::code_block;
use crate::python::program;

const PAGE: &str = "docs/RECIPES.md";
const MATCHER: &str = include_str!("../../tools/examples/recipes/matcher.py");
const KEY: &[(&str, &[u8])] = &[("key", b"ACME")];

struct Venue {
    client: Cluster,
    publisher: Publisher,
    results: Subscriber,
    nodes: TestCluster,
}

impl Venue {
    fn rewind(&self) {
        run(&[
            "consumer",
            "reset",
            "matcher",
            "--to",
            "earliest",
            "--force",
            "--servers",
            &self.nodes.servers(),
        ])
        .expect_code(0);
    }

    fn open(nodes: u16) -> Self {
        let nodes = TestCluster::start(nodes);
        fs::write(nodes.path("matcher.py"), MATCHER).expect("a writable directory");
        fs::write(nodes.path("trade.py"), code_block(PAGE, "trade.py")).expect("a writable directory");
        let client = Cluster::new(&nodes.servers()).expect("addresses").with_timeout(LIMIT);
        let publisher = client.publisher("trader").expect("a leader");
        let results = client
            .subscribe_to(StartAt::Earliest, &["matcher.results", "matcher.dead-letter"])
            .expect("a node");
        Self { client, publisher, results, nodes }
    }

    fn start(&self, name: &str) -> Running {
        spawn_program(program(&self.nodes.path(name)).env("TERCET_SERVERS", self.nodes.servers()))
    }

    /// Returns the numbers of the orders.
    fn send_orders(&mut self, orders: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u64> {
        for order in orders {
            self.publisher.send(Event::new("book.order", &order).with_attributes(KEY)).expect("a leader");
        }
        self.publisher.flush().expect("a leader");
        self.publisher
            .poll(Duration::ZERO)
            .expect("a leader")
            .map(|ack| ack.offset.expect("a recent event"))
            .collect()
    }

    /// For a dead letter, it is the error.
    fn next_result(&mut self) -> Value {
        let event = self.results.next(LIMIT).expect("a node").expect("a result");
        match event.attributes().find(|(name, _)| *name == "tercet.error") {
            Some((_, error)) => String::from_utf8_lossy(error).into(),
            None => serde_json::from_slice(event.body).expect("JSON"),
        }
    }

    fn ask(&mut self, topic: &str, body: &str) -> Value {
        self.publisher.publish(Event::new(topic, body).with_attributes(KEY)).expect("a leader");
        self.next_result()
    }

    #[track_caller]
    fn expect_letter(&mut self, part: &str) {
        let result = self.next_result();
        assert!(result.as_str().is_some_and(|error| error.contains(part)), "{result}");
    }

    #[track_caller]
    fn expect_resting(&mut self, orders: &[u64]) {
        for order in orders {
            assert_eq!(self.next_result(), json!({"order": order, "fills": [], "open": 1}));
        }
    }

    /// The rows and the timers, without the offset of the last event.
    fn state(&self) -> [Vec<(Vec<u8>, Value)>; 2] {
        ["matcher.books", "tercet.later.matcher.due"].map(|name| {
            let rows = self.client.table(name).and_then(|mut table| table.list("")).expect("a leader");
            rows.into_iter()
                .map(|Row { key, value, offset, .. }| {
                    if key != b"ACME" {
                        return (key, json!(offset));
                    }
                    let head: Value = serde_json::from_slice(&value).expect("JSON");
                    (key, json!([head["buy"], head["sell"]]))
                })
                .collect()
        })
    }

    #[track_caller]
    fn expect_refusal(&mut self, order: &str, reason: &str) {
        let before = self.state();
        assert_eq!(self.ask("book.order", order)["refused"], reason);
        assert_eq!(self.state(), before);
    }

    fn count_fills(&mut self, order: &str) -> usize {
        self.ask("book.order", order)["fills"].as_array().expect("no refusal").len()
    }
}

#[test]
fn orders_trade_once() {
    let mut venue = Venue::open(1);
    let matcher = venue.start("matcher.py");
    assert_eq!(venue.start("trade.py").wait().expect_code(0).text(), code_block(PAGE, "output"));
    assert_eq!(venue.next_result()["order"], 1);
    assert_eq!(venue.next_result()["order"], 6);
    assert_eq!(venue.count_fills("buy 1 at 100 for 600"), 0);
    let best_bid = json!([{"maker": 6, "price": 102, "quantity": 1}]);
    assert_eq!(venue.ask("book.order", "sell 1 at 99 for 600")["fills"], best_bid);
    assert_eq!(venue.ask("book.cancel", "buy 102 6"), json!({"cancelled": 6}));
    assert_eq!(venue.ask("book.cancel", "buy 102 6")["not_cancelled"], 6);

    let before = venue.state();
    drop(matcher);
    venue.rewind();
    let _matcher = venue.start("matcher.py");
    (0..6).for_each(|_| venue.expect_letter("the book is newer"));
    run(&["consumer", "retry", "matcher", "--servers", &venue.nodes.servers()]).expect_code(0);
    (0..6).for_each(|_| venue.expect_letter("could act twice"));

    for _ in venue.send_orders([&b""[..], b"buy 0 at 1 for 1", b"buy 1 at -1 for 1", b"\xff"]) {
        venue.expect_letter("expected: buy|sell");
    }
    venue.publisher.publish(Event::new("book.order", "buy 1 at 1 for 1")).expect("a leader");
    venue.expect_letter("expected a symbol");
    assert_eq!(venue.state(), before);
}

mod deep {
    use super::{
        BATCH_EVENTS_MAX, Cluster, Event, KEY, LIMIT, MATCHER, TestCluster, UNIX_EPOCH, Value, Venue, fs,
        json, program, spawn_program, wait_for,
    };

    /// Dies when it has computed all outputs of a buy order.
    const DYING: &str = "
import os, matcher
handle = matcher.handle
def handle_and_die(event, outputs):
    handle(event, outputs)
    if event.body.startswith(b'buy'):
        os.kill(os.getpid(), 9)
matcher.handle = handle_and_die
matcher.main()
";

    #[test]
    fn thousand_fills_survive_kills() {
        let mut venue = Venue::open(3);
        fs::write(venue.nodes.path("dying.py"), DYING).expect("a writable directory");
        let prices: Vec<u64> = (0..1000).map(|number| 100 + number * 7 % 50).collect();
        for deaths in [1, 2, 10] {
            let leader = venue.nodes.leader();
            let makers = venue.send_orders(prices.iter().map(|price| format!("sell 1 at {price} for 9999")));
            let matcher = venue.start("matcher.py");
            venue.expect_resting(&makers[..100]);
            venue.nodes.nodes[leader].kill();
            venue.expect_resting(&makers[100..500]);
            drop(matcher);
            venue.nodes.nodes[leader].start();

            let taker = venue.send_orders(["buy 1000 at 200 for 9999"])[0];
            for _ in 0..deaths {
                let ended = venue.start("dying.py").wait();
                assert_eq!(ended.code, None, "{}", ended.stderr);
            }
            let leader = venue.nodes.leader();
            let _matchers = [venue.start("matcher.py"), venue.start("matcher.py")];
            venue.expect_resting(&makers[500..]);
            venue.nodes.nodes[leader].kill();
            venue.nodes.nodes[leader].start();

            let mut by_priority: Vec<_> = prices.iter().zip(makers).collect();
            by_priority.sort_unstable();
            let to_fill = |(price, maker)| json!({"maker": maker, "price": price, "quantity": 1});
            let fills: Vec<Value> = by_priority.into_iter().map(to_fill).collect();
            assert_eq!(venue.next_result(), json!({"order": taker, "fills": fills, "open": 0}));
            let [rows, _] = venue.state();
            assert_eq!(rows.len(), 1, "no level is left");
        }
        let _matcher = venue.start("matcher.py");
        assert_eq!(venue.count_fills("buy 1 at 200 for 9999"), 0);
    }

    #[test]
    fn order_over_the_outputs_changes_nothing() {
        const REASON: &str = "too many price levels; split the order";
        let levels = BATCH_EVENTS_MAX - 2;
        let mut venue = Venue::open(1);
        let _matcher = venue.start("matcher.py");
        let makers = venue.send_orders((1..=2 * levels).map(|price| format!("sell 1 at {price} for 9999")));
        venue.expect_resting(&makers);
        venue.expect_refusal("buy 999 at 999 for 9999", REASON);
        venue.expect_refusal(&format!("buy {} at 999 for 9999", levels + 1), REASON);
        // The rest of an order needs a level and a timer.
        venue.expect_refusal(&format!("buy 999 at {} for 9999", levels - 1), REASON);
        assert_eq!(venue.count_fills(&format!("buy 999 at {} for 9999", levels - 2)), levels - 2);
        assert_eq!(venue.count_fills(&format!("buy {levels} at 999 for 9999")), levels);
    }

    #[test]
    fn order_over_the_bytes_changes_nothing() {
        let mut venue = Venue::open(1);
        // Placing this many orders would take too long. Each level is as large as a row may be.
        let mut books = venue.client.table("matcher.books").expect("a name");
        let maker = |order| format!(r#"{{"order": {order}, "open": 1, "until_ns": 9000000000000000000}}"#);
        for price in 1..=6 {
            let makers: Vec<_> = (0..3968).map(|number| maker(100_000 * price + number)).collect();
            books.put(format!("ACME|sell|{price}"), format!("[{}]", makers.join(", "))).expect("a leader");
        }
        books.put("ACME", r#"{"offset": 0, "buy": [], "sell": [1, 2, 3, 4, 5, 6]}"#).expect("a leader");
        let _matcher = venue.start("matcher.py");
        venue.expect_refusal("sell 1 at 1 for 9999", "the book is full at this price; try again later");
        venue.expect_refusal("buy 23000 at 6 for 9999", "too many fills; split the order");
        assert_eq!(venue.ask("book.cancel", "sell 6 600000"), json!({"cancelled": 600_000}));
        assert_eq!(venue.count_fills("buy 19840 at 6 for 9999"), 19_840);
    }

    #[test]
    fn refusal_has_one_result() {
        let mut venue = Venue::open(1);
        let matcher = venue.start("matcher.py");
        let makers =
            venue.send_orders((1..=BATCH_EVENTS_MAX).map(|price| format!("sell 1 at {price} for 9999")));
        venue.expect_resting(&makers);
        venue.expect_refusal("buy 999 at 999 for 9999", "too many price levels; split the order");
        drop(matcher);
        venue.rewind();
        let _matcher = venue.start("matcher.py");
        (0..=makers.len()).for_each(|_| venue.expect_letter("the book is newer"));
    }

    #[test]
    fn another_name_leaves_the_matcher_alone() {
        let mut venue = Venue::open(1);
        let _matcher = venue.start("matcher.py");
        assert_eq!(venue.count_fills("sell 5 at 1 for 9999"), 0);
        assert_eq!(venue.count_fills("buy 1 at 1 for 9999"), 1);
        let state = venue.state();
        let results = venue.nodes.read(0, "matcher.results");
        let copy = MATCHER.replace(r#"NAME = "matcher""#, r#"NAME = "other""#);
        fs::write(venue.nodes.path("other.py"), copy).expect("a writable directory");
        let _other = venue.start("other.py");
        wait_for("the same results", || (venue.nodes.read(0, "other.results") == results).then_some(()));
        assert_eq!(venue.nodes.read(0, "matcher.results"), results);
        assert_eq!(venue.state(), state);
    }

    #[test]
    fn new_matcher_refuses_deleted_orders() {
        let nodes = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(8 << 20));
        let client = Cluster::new(&nodes.servers()).expect("addresses").with_timeout(LIMIT);
        let order = Event::new("book.order", "sell 5 at 1 for 9999").with_attributes(KEY);
        client.publisher("trader").and_then(|mut trader| trader.publish(order)).expect("a leader");
        nodes.publish([&[b'x'; 1_000_000][..], b"\n"].concat().repeat(35));
        nodes.wait_deleted(2);
        let file = nodes.path("matcher.py");
        fs::write(&file, MATCHER).expect("a writable directory");
        let output = spawn_program(program(&file).env("TERCET_SERVERS", nodes.servers())).wait();
        assert!(output.expect_code(1).stderr.contains("NotFound"));
    }

    #[test]
    fn expired_orders_wait_for_their_timers() {
        let mut venue = Venue::open(1);
        let expired =
            venue.send_orders((1..=BATCH_EVENTS_MAX).map(|price| format!("sell 1 at {price} for 1")));
        let now_ms = || UNIX_EPOCH.elapsed().expect("a clock").as_millis();
        let end_ms = now_ms() + 1000;
        wait_for("the end of their lifetime", || (now_ms() > end_ms).then_some(()));
        let valid = venue.send_orders(["sell 1 at 99 for 9999", "buy 1 at 99 for 9999"]);
        let cancel = format!("sell 1 {}", expired[0]);
        venue.publisher.publish(Event::new("book.cancel", &cancel).with_attributes(KEY)).expect("a leader");
        let _matcher = venue.start("matcher.py");
        venue.expect_resting(&expired);
        venue.expect_resting(&valid[..1]);
        assert_eq!(venue.next_result()["fills"], json!([{"maker": valid[0], "price": 99, "quantity": 1}]));
        assert_eq!(venue.next_result()["not_cancelled"], expired[0]);
        let mut reported: Vec<_> =
            expired.iter().map(|_| venue.next_result()["expired"][0].as_u64().expect("an order")).collect();
        reported.sort_unstable();
        assert_eq!(reported, expired);
    }
}
