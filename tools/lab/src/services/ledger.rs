//! A ledger. A transfer has the words `ORDER FROM TO AMOUNT`, and its receipt `ORDER BALANCE`. A call gets the receipt as its reply too.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::thread::sleep;
use std::time::Duration;

use tercet::{Event, Outputs, Service, StoredEvent};

pub const LEDGER: &str = "ledger";
pub const TRANSFERS: &str = "transfers";
pub const RECEIPTS: &str = "receipts";
pub const FIRST_BALANCE: u64 = 100;

#[derive(Clone, Copy, Debug)]
pub enum Defect {
    /// At a transfer that it can't read.
    Panics,
    /// At a transfer that it can't read.
    Aborts,
    AbortsInSave,
    /// At a query that it can't read.
    AbortsInQuery,
    /// It needs 8 s for a query that it can't read. Some copies take 4 s, and some closures 12 s.
    IsSlow,
}

#[derive(Default)]
pub struct Ledger {
    balances: BTreeMap<u64, u64>,
    defect: Option<Defect>,
}

impl Ledger {
    #[must_use]
    pub fn with_defect(defect: Defect) -> Self {
        Self { defect: Some(defect), ..Self::default() }
    }

    fn balance(&self, account: u64) -> u64 {
        self.balances.get(&account).copied().unwrap_or(FIRST_BALANCE)
    }
}

/// The first words of a text, as numbers.
#[must_use]
pub fn read_numbers<const COUNT: usize>(text: &[u8]) -> Option<[u64; COUNT]> {
    let words = text.split(|byte| *byte == b' ').take(COUNT);
    words.map(|word| str::from_utf8(word).ok()?.parse().ok()).collect::<Option<Vec<u64>>>()?.try_into().ok()
}

impl Service for Ledger {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        if event.topic != TRANSFERS {
            return Ok(());
        }
        let [order, from, to, amount] = match (read_numbers(event.body), self.defect) {
            (Some(numbers), _) => numbers,
            (None, Some(Defect::Panics)) => panic!("not a transfer"),
            (None, Some(Defect::Aborts)) => std::process::abort(),
            (None, _) => return Err("not a transfer".into()),
        };
        let left = self.balance(from).checked_sub(amount).ok_or("not enough money")?;
        self.balances.insert(from, left);
        self.balances.insert(to, self.balance(to) + amount);
        let receipt = format!("{order} {left}");
        outputs.reply(&receipt)?;
        Ok(outputs.send(Event::new(RECEIPTS, &receipt))?)
    }

    /// The balances of this many accounts, from 0 on.
    fn query(&self, request: &[u8]) -> Vec<u8> {
        match (read_numbers::<1>(request), self.defect) {
            (None, Some(Defect::AbortsInQuery)) => std::process::abort(),
            (None, Some(Defect::IsSlow)) => sleep(Duration::from_secs(8)),
            _ => {}
        }
        let [count] = read_numbers(request).unwrap_or_default();
        (0..count).map(|account| self.balance(account).to_string()).collect::<Vec<_>>().join(" ").into_bytes()
    }

    fn save(&self) -> Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send> {
        if matches!(self.defect, Some(Defect::AbortsInSave)) {
            return Box::new(|_| std::process::abort());
        }
        let balances = self.balances.clone();
        let draw = matches!(self.defect, Some(Defect::IsSlow)).then(|| self.balance(0) % 3);
        sleep(Duration::from_secs(if draw == Some(0) { 4 } else { 0 }));
        Box::new(move |out| {
            sleep(Duration::from_secs(if draw == Some(1) { 12 } else { 0 }));
            balances.iter().try_for_each(|(account, balance)| writeln!(out, "{account} {balance}"))
        })
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        for line in BufReader::new(state).lines() {
            let [account, balance] = read_numbers(line?.as_bytes()).ok_or("not a balance")?;
            self.balances.insert(account, balance);
        }
        Ok(())
    }
}
