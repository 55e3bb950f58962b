//! The Rust fragments of the manual that are in no example program. This file has a copy of each, and runs it.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read, Write};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tercet::{Cluster, Due, Event, Node, Outputs, Service, ServiceTest, Settings, StoredEvent};

use crate::cluster::unused_address;
use crate::files::{code_blocks, find_block, rust_files};

#[derive(Default)]
struct Ledger {
    balances: Arc<RwLock<BTreeMap<String, i64>>>,
}

impl Service for Ledger {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        let id = "o17";
        match event.topic {
            "orders.new" => {
                outputs.send_later(
                    Event::new("orders.expired", id),
                    Due::after(Duration::from_secs(30)).named(id),
                )?;
            }
            "orders.fill" => {
                outputs.cancel("orders.expired", id)?;
            }
            topic => *self.balances.write().expect("no panic").entry(topic.to_owned()).or_default() += 1,
        }
        Ok(())
    }

    /// The number of events in each other topic.
    fn query(&self, _: &[u8]) -> Vec<u8> {
        serde_json::to_vec(&*self.balances.read().expect("no panic")).expect("text keys")
    }

    fn save(&self) -> Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send> {
        let state = self.query(b"");
        Box::new(move |out| out.write_all(&state))
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        *self.balances.write().expect("no panic") = serde_json::from_reader(state)?;
        Ok(())
    }
}

#[test]
fn only_an_open_order_expires() {
    ServiceTest::run("ledger", Ledger::default, |ledger| {
        ledger.publish(Event::new("orders.new", ""));
        ledger.advance(Duration::from_secs(30));
        ledger.publish(Event::new("orders.new", ""));
        ledger.publish(Event::new("orders.fill", ""));
        ledger.advance(Duration::from_secs(30));
        assert_eq!(ledger.query(""), br#"{"orders.expired":1}"#);
    });
}

#[test]
fn program_shares_the_state_of_its_service() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let servers = unused_address();
    let file = dir.path().join("node.toml");
    let text = find_block("docs/SERVICES.md", "toml", "cluster =")
        .replace("127.0.0.1:9001", &servers)
        .replace("127.0.0.1:9101", &unused_address())
        .replace("ledger-data", &dir.path().join("data").to_string_lossy());
    std::fs::write(&file, text)?;
    let settings = Settings::from_file(&file)?;
    let node = Node::builder(settings).format_if_new().service("ledger", Ledger::default).start()?;
    node.stop()?;

    let settings = Settings::from_file(&file)?;
    let balances = Arc::<RwLock<BTreeMap<String, i64>>>::default();
    let shared = Arc::clone(&balances);
    let create = move || {
        *shared.write().unwrap_or_else(PoisonError::into_inner) = BTreeMap::new();
        Ledger { balances: Arc::clone(&shared) }
    };
    let node = Node::builder(settings).service("ledger", create).start()?;

    let cluster = Cluster::new(&servers)?.with_retry_forever(true);
    let mut publisher = cluster.publisher("bank")?;
    let ack = publisher.publish(Event::new("transfers", "alice bob 20"))?;
    let mut ledger = cluster.service("ledger")?;
    ledger.query("alice", ack.offset)?; // includes this transfer
    ledger.query("alice", None)?; // includes everything that was acknowledged before this call
    assert_eq!(balances.read().expect("no panic")["transfers"], 1);

    let mut caller = cluster.publisher("gw-1")?.into_caller("ledger")?;
    let reply = caller.call(Event::new("transfers", "alice bob 20"))?;
    assert_eq!(reply.offset, Some(2));
    let mut ledger = ServiceTest::replay("ledger", Ledger::default, &cluster, ..)?;
    assert_eq!(ledger.query(""), br#"{"transfers":2}"#);
    node.stop()?;
    Ok(())
}

#[test]
fn each_line_of_the_pages_is_compiled() {
    // The formatter moves only these characters.
    let squeeze = |code: &str| code.replace([' ', '\n', ','], "");
    let sources = rust_files(&["tests/clients/manual", "tools/examples"]);
    let compiled = String::from_iter(sources.iter().map(|source| squeeze(&source.text)));
    let blocks = [
        code_blocks("docs/SERVICES.md", "rust").concat().replace(r#""node.toml""#, "&file"),
        code_blocks("docs/TIME.md", "rust").concat(),
        find_block("docs/BUILD_AN_APPLICATION.md", "rust,ignore", "with_retry_forever"),
    ];
    for line in blocks.concat().lines() {
        assert!(compiled.contains(&squeeze(line)), "no test or example has this line: {line}");
    }
}
