//! A node with a small service, in the process of the test.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read, Write};

use tercet::{Node, Outputs, Service, Settings, StoredEvent};

use crate::cluster::{LIMIT, unused_address};

/// Applies events such as `alice bob 20`. The reply is the new balance of the first account. A query names an account, and gets its
/// balance. The reply to an event in the topic `twice` is its body, two times.
#[derive(Default)]
struct Ledger(BTreeMap<String, i64>);

impl Service for Ledger {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        if event.topic == "transfers" {
            let parts: Vec<&str> = str::from_utf8(event.body)?.split(' ').collect();
            let [from, to, amount] = parts[..] else { return Err("not a transfer".into()) };
            let amount: i64 = amount.parse()?;
            *self.0.entry(from.to_owned()).or_default() -= amount;
            *self.0.entry(to.to_owned()).or_default() += amount;
            outputs.reply(self.0[from].to_string())?;
        } else if event.topic == "twice" {
            outputs.reply(event.body.repeat(2))?;
        }
        Ok(())
    }

    /// Returns the request itself if it names no account.
    fn query(&self, request: &[u8]) -> Vec<u8> {
        let balance = self.0.get(&*String::from_utf8_lossy(request));
        balance.map_or_else(|| request.to_vec(), |balance| balance.to_string().into_bytes())
    }

    fn save(&self) -> Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send> {
        let balances = self.0.clone();
        Box::new(move |out| Ok(serde_json::to_writer(out, &balances)?))
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        self.0 = serde_json::from_reader(state)?;
        Ok(())
    }
}

/// A cluster of one node, which runs the service `ledger`.
pub struct LedgerNode {
    pub servers: String,
    /// Before the directory, so that the node stops first.
    _node: Node,
    _dir: tempfile::TempDir,
}

impl LedgerNode {
    pub fn start() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let client = unused_address();
        let peer = unused_address();
        let text = format!(
            "cluster = 'test'\nnode_id = 1\ndata_dir = '{}/node'\n[[nodes]]\nid = 1\nclient = '{client}'\npeer = '{peer}'\n",
            dir.path().display()
        );
        let builder = Node::builder(Settings::from_toml(&text).expect("valid settings"));
        let node = builder.format_if_new().service("ledger", Ledger::default).start().expect("a node");
        assert!(node.wait_until_ready(LIMIT));
        Self { servers: client, _node: node, _dir: dir }
    }
}
