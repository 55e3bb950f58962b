//! A node with a ledger, as in `docs/SERVICES.md`.
//!
//! `ledger node FILE` runs a node with these settings. `ledger balance SERVERS ACCOUNT` prints a balance.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::ExitCode;

use tercet::{Cluster, Event, Node, Outputs, Service, Settings, StoredEvent};

#[derive(Default)]
struct Ledger {
    balances: BTreeMap<String, i64>,
}

impl Service for Ledger {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        if event.topic != "transfers" {
            return Ok(());
        }
        // Check the event before changing a balance, because an error does not undo such changes.
        let words: Vec<&str> = str::from_utf8(event.body)?.split_whitespace().collect();
        let [from, to, amount] = words[..] else { return Err("expected: FROM TO AMOUNT".into()) };
        let amount = i64::from(amount.parse::<u32>()?);
        for (account, change) in [(from, -amount), (to, amount)] {
            let balance = self.balances.entry(account.to_owned()).or_default();
            *balance += change;
            outputs.send(Event::new("balances", &format!("{account} {balance}")))?;
        }
        Ok(outputs.reply(self.balances[from].to_string())?)
    }

    fn query(&self, account: &[u8]) -> Vec<u8> {
        let balance = self.balances.get(&*String::from_utf8_lossy(account));
        balance.unwrap_or(&0).to_string().into_bytes()
    }

    fn save(&self) -> Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send> {
        let copy = self.balances.clone();
        Box::new(move |out| {
            copy.iter().try_for_each(|(account, balance)| writeln!(out, "{account} {balance}"))
        })
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        for line in BufReader::new(state).lines() {
            let line = line?;
            let (account, balance) = line.split_once(' ').ok_or("a line has no balance")?;
            self.balances.insert(account.to_owned(), balance.parse()?);
        }
        Ok(())
    }
}

fn run_node(file: &str) -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let node = Node::builder(Settings::from_file(file)?).format_if_new();
    Ok(node.service("ledger", Ledger::default).service_version("1.0").run()?)
}

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("ledger: {error}");
    ExitCode::FAILURE
}

fn run() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [command, file] if command == "node" => run_node(file),
        [command, servers, account] if command == "balance" => {
            let balance = Cluster::new(servers)?.service("ledger")?.query(account, None)?;
            println!("{}", String::from_utf8(balance)?);
            Ok(())
        }
        _ => Err("usage: ledger node FILE, or ledger balance SERVERS ACCOUNT".into()),
    }
}

#[test]
fn transfers_change_both_balances() {
    tercet::ServiceTest::run("ledger", Ledger::default, |ledger| {
        let reply = ledger.call(Event::new("transfers", "alice bob 20")).expect("a valid transfer");
        assert_eq!(reply.body, b"-20");
        assert_eq!(reply.outputs[1].body, b"bob 20");

        let outputs = ledger.publish(Event::new("transfers", "bob alice much"));
        assert_eq!(outputs[0].topic, "ledger.dead-letter");

        assert_eq!(ledger.query("alice"), b"-20");
        assert_eq!(ledger.query("bob"), b"20");
    });
}
