//! The example of `docs/ORDER_BOOK.md` with a real node.

use std::error::Error;
use std::time::Duration;

use tercet::{Event, ServiceTest};

use crate::book::{Book, run_gateway};
use crate::cluster::LIMIT;
use crate::files::{code_blocks, root};
use crate::service_node::ServiceNode;

fn trade(node: &ServiceNode, gateway: &str, requests: &str) -> Result<String, Box<dyn Error>> {
    let mut replies = Vec::new();
    run_gateway(&node.client(), gateway, requests.as_bytes(), &mut replies)?;
    Ok(String::from_utf8(replies)?)
}

#[test]
fn gateway_that_ends_loses_only_its_orders() -> Result<(), Box<dyn Error>> {
    let node = ServiceNode::start::<Book>("book", "");
    let cluster = node.client();
    let mut other = cluster.publisher("gw-2")?.into_caller("book")?;
    cluster.table("sessions")?.put("gw-2", "")?;
    let kept = other.call(Event::new("orders", "sell 5 at 101"))?;
    assert_eq!(kept.body, b"order 2: filled 0, open 5");

    let replies = trade(&node, "gw-1", "buy 2 at 102\nbuy 4 at 100\ncancel 2\n")?;
    let (numbers, results): (Vec<_>, Vec<_>) =
        replies.lines().filter_map(|line| line.split_once(": ")).unzip();
    assert_eq!(results, ["filled 2, open 0", "filled 0, open 4", "'gw-1' has no open order 2"]);
    assert_eq!(node.read("cancels", 1, 1), [numbers[1]]);
    assert_eq!(cluster.service("book")?.query("", None)?, b"order 2 of gw-2: sell 3 at 101\n");
    Ok(())
}

#[test]
fn gateway_that_crashes_loses_its_orders() -> Result<(), Box<dyn Error>> {
    let node = ServiceNode::start::<Book>("book", "");
    let cluster = node.client();
    let mut caller = cluster.publisher("gw-1")?.into_caller("book")?;
    let mut sessions = cluster.table("sessions")?;
    sessions.put_expiring("gw-1", "", LIMIT)?;
    caller.call(Event::new("orders", "sell 5 at 101"))?;
    // This is the last renewal of its lock.
    sessions.put_expiring("gw-1", "", Duration::from_millis(1))?;
    assert_eq!(node.read("cancels", 1, 1), ["order 2"]);

    let late = caller.call(Event::new("orders", "sell 5 at 101")).expect_err("no session");
    assert!(late.to_string().contains("'gw-1' has no session"), "{late}");
    assert!(trade(&node, "gw-1", "buy 5 at 101")?.ends_with(": filled 0, open 5\n"));
    Ok(())
}

#[test]
fn order_with_1000_fills_is_replayed() -> Result<(), Box<dyn Error>> {
    let node = ServiceNode::start::<Book>("book", "");
    let cluster = node.client();
    let mut caller = cluster.publisher("service-test")?.into_caller("book")?;
    cluster.table("sessions")?.put("service-test", "")?;
    for _ in 0..1000 {
        caller.send(Event::new("orders", "sell 1 at 101"))?;
    }
    assert_eq!(
        caller.call(Event::new("orders", "buy 1005 at 101"))?.body,
        b"order 1002: filled 1000, open 5"
    );
    assert_eq!(node.read("fills", 1, 1000)[999], "orders 1002 and 1001: 1 at 101");
    let backup = node.back_up("backup");

    let mut book = ServiceTest::replay("book", Book::default, &backup, ..)?;
    assert_eq!(book.query(""), b"order 1002 of service-test: buy 5 at 101\n");

    let mut book = ServiceTest::replay("book", Book::default, &backup, ..1002)?;
    let reply = book.call(Event::new("orders", "buy 3 at 101"))?;
    assert_eq!(reply.body, b"order 1002: filled 3, open 0");
    Ok(())
}

#[test]
fn page_shows_tested_code() {
    let read = |path| std::fs::read_to_string(root().join(path)).expect("a file");
    // The formatter moves only these characters.
    let squeeze = |code: &str| code.replace([' ', '\n', ','], "");
    let tested = squeeze(&(read("tools/examples/book.rs") + &read("tests/basics/order_book.rs")));
    let blocks = code_blocks("docs/ORDER_BOOK.md", "rust");
    assert!(!blocks.is_empty());
    blocks.iter().for_each(|block| assert!(tested.contains(&squeeze(block)), "{block}"));
}
