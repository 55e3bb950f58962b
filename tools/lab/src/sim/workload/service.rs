//! The service of simulated nodes: accounts that the publishers' events change.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::is_consumer;
use super::{ALARMS, REMINDERS};
use crate::sim::invariants::ROWS;
use tercet::agent::service::ServicePlan;
use tercet::base::checksum::{fold64, hash64};
use tercet::entry::LATER_PREFIX;
use tercet::service::plan_service;
use tercet::{Due, Event, Outputs, Service, StoredEvent};

/// Consumers leave its outputs alone, as those of other consumers.
pub const SERVICE: &str = "counter";
const ACCOUNTS: u64 = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServiceKind {
    Correct,
    /// Its outputs depend on the order of a `HashMap`.
    HashMap,
}

/// What the services of all nodes have done.
#[derive(Default, Debug)]
pub struct ServiceRecord {
    /// A hash of the state after each event.
    states: Mutex<BTreeMap<u64, u64>>,
    difference: Mutex<Option<String>>,
    created: AtomicU64,
    pub loaded: AtomicU64,
    /// Calls of `save`.
    pub saves: AtomicU64,
    /// Their closures wait, and no service hangs in another way.
    pub holds_saves: AtomicBool,
}

impl ServiceRecord {
    /// The first offset at which two services had different states.
    pub fn difference(&self) -> Option<String> {
        self.difference.lock().clone()
    }

    fn note(&self, offset: u64, state: u64) {
        if *self.states.lock().entry(offset).or_insert(state) != state {
            self.difference
                .lock()
                .get_or_insert(format!("two services had different states at offset {offset}"));
        }
    }
}

pub fn plan_counter(kind: ServiceKind, record: Arc<ServiceRecord>) -> ServicePlan {
    plan_service(SERVICE, move || {
        // Each `HashMap` has a random key. Here that comes from a count, so that runs can be repeated.
        let key = (kind == ServiceKind::HashMap).then(|| record.created.fetch_add(1, Ordering::Relaxed));
        Counter { balances: BTreeMap::new(), offset: 0, hash: 0, key, record: Arc::clone(&record) }
    })
}

struct Counter {
    balances: BTreeMap<u64, u64>,
    offset: u64,
    /// The hash of all balances.
    hash: u64,
    key: Option<u64>,
    record: Arc<ServiceRecord>,
}

impl Counter {
    fn set(&mut self, account: u64, balance: u64) {
        let before = self.balances.insert(account, balance);
        self.hash ^= before.map_or(0, |before| fold64(account, before)) ^ fold64(account, balance);
    }

    fn first_in_hash_map(&self, key: u64) -> u64 {
        let mut map = HashMap::with_hasher(BuildHasherDefault::<DefaultHasher>::new());
        map.extend(self.balances.keys().map(|account| ((key, *account), *account)));
        map.into_values().next().unwrap_or_default()
    }
}

impl Service for Counter {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        let draw = fold64(hash64(event.offset, event.body), self.offset);
        let account = (draw >> 8) % ACCOUNTS;
        let balance = fold64(self.balances.get(&account).copied().unwrap_or_default(), draw);
        self.set(account, balance);
        self.offset = event.offset;
        self.record.note(event.offset, self.hash);
        let count = if is_consumer(event.producer) { 0 } else { [0, 0, 0, 0, 0, 1, 1, 3][draw as usize % 8] };
        for number in 0..count {
            let first = self.key.map_or(0, |key| self.first_in_hash_map(key));
            outputs.send(Event::new("balances", &format!("{number} {first} {:x}", self.hash)))?;
        }
        // It competes with the conditions of programs.
        if event.topic == ROWS && draw.is_multiple_of(4) {
            outputs.put(ROWS, "k0", format!("for {}", event.offset))?;
        }
        assert!(!event.topic.starts_with(LATER_PREFIX), "a service gets no event that waits");
        let due = Due::after(Duration::from_millis(account));
        let name = [draw as u8 % 4];
        match draw % 16 {
            0 if event.topic == ALARMS => outputs.send_later(Event::new(REMINDERS, event.body), due)?,
            1 if event.topic == ALARMS => {
                outputs.send_later(Event::new(REMINDERS, event.body), due.named(name))?
            }
            2 if event.topic == ALARMS => outputs.cancel(REMINDERS, name)?,
            _ => {}
        }
        if count > 0 && account == 0 { Err("this account is closed".into()) } else { Ok(()) }
    }

    fn query(&self, _request: &[u8]) -> Vec<u8> {
        self.hash.to_le_bytes().to_vec()
    }

    fn save(&self) -> Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send> {
        self.record.saves.fetch_add(1, Ordering::Relaxed);
        let offset = self.offset;
        let balances = self.balances.clone();
        Box::new(move |out| {
            writeln!(out, "{offset}")?;
            balances.iter().try_for_each(|(account, balance)| writeln!(out, "{account} {balance}"))
        })
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        let text = io::read_to_string(state)?;
        let mut lines = text.lines();
        self.offset = lines.next().ok_or("no offset")?.parse()?;
        for line in lines {
            let (account, balance) = line.split_once(' ').ok_or("no balance")?;
            self.set(account.parse()?, balance.parse()?);
        }
        self.record.note(self.offset, self.hash);
        self.record.loaded.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
