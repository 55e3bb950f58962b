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
use tercet::base::ids::NodeId;
use tercet::entry::{Entry, LATER_PREFIX, REPLY_ATTRIBUTE};
use tercet::service::{ReplayError, plan_service, replay_from_each_snapshot};
use tercet::{Due, Event, Outputs, Service, StoredEvent};

/// Consumers leave its outputs alone, as those of other consumers.
pub const SERVICE: &str = "counter";
const ACCOUNTS: u64 = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServiceKind {
    /// Equal states have equal bytes.
    Sorted,
    /// Each instance saves the accounts in another order, and has `hash`.
    Hashed,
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
    wrong: Mutex<Option<WrongNode>>,
}

/// A node whose service doesn't count one event. No output shows that.
#[derive(Debug)]
struct WrongNode {
    id: NodeId,
    has_skipped: bool,
    /// Its last state.
    offset: u64,
    state: u64,
}

impl ServiceRecord {
    /// The first offset at which two services had different states.
    pub fn difference(&self) -> Option<String> {
        self.difference.lock().clone()
    }

    pub fn skip_next_event(&self, id: NodeId) {
        *self.wrong.lock() = Some(WrongNode { id, has_skipped: false, offset: 0, state: 0 });
    }

    pub fn is_wrong(&self, node: NodeId) -> bool {
        self.wrong.lock().as_ref().is_some_and(|wrong| wrong.id == node)
    }

    /// Whether the wrong node has the state of the others. `None`: that is not known yet.
    pub fn is_wrong_node_right(&self) -> Option<bool> {
        let wrong = self.wrong.lock();
        let wrong = wrong.as_ref().filter(|wrong| wrong.has_skipped)?;
        self.states.lock().get(&wrong.offset).map(|state| *state == wrong.state)
    }

    /// Whether this node skips the event that it applies now.
    fn take_skip(&self, node: Option<NodeId>) -> bool {
        let mut wrong = self.wrong.lock();
        wrong
            .as_mut()
            .is_some_and(|wrong| Some(wrong.id) == node && !std::mem::replace(&mut wrong.has_skipped, true))
    }

    fn note(&self, node: Option<NodeId>, offset: u64, state: u64) {
        if let Some(wrong) = self.wrong.lock().as_mut().filter(|wrong| Some(wrong.id) == node) {
            *wrong = WrongNode { offset, state, ..*wrong };
            return;
        }
        if *self.states.lock().entry(offset).or_insert(state) != state {
            self.difference
                .lock()
                .get_or_insert(format!("two services had different states at offset {offset}"));
        }
    }
}

/// `node` is `None` for the reference of an invariant.
pub fn plan_counter(kind: ServiceKind, record: Arc<ServiceRecord>, node: Option<NodeId>) -> ServicePlan {
    plan_service(SERVICE, move || Counter::new(kind, Arc::clone(&record), node))
}

/// Replays a run's log as a user would, from each of its snapshots.
pub fn replay_counter(log: &[Entry]) -> Result<(), ReplayError> {
    replay_from_each_snapshot(SERVICE, || Counter::new(ServiceKind::Sorted, Arc::default(), None), log)
}

/// The beginning of the reply to a call.
#[must_use]
pub fn reply_prefix(offset: u64, sequence: u64) -> String {
    format!("{offset} {sequence} ")
}

struct Counter {
    balances: BTreeMap<u64, u64>,
    offset: u64,
    /// The hash of all balances.
    hash: u64,
    /// No output depends on this count.
    events: u64,
    kind: ServiceKind,
    key: u64,
    node: Option<NodeId>,
    record: Arc<ServiceRecord>,
}

impl Counter {
    fn new(kind: ServiceKind, record: Arc<ServiceRecord>, node: Option<NodeId>) -> Self {
        // Each `HashMap` has a random key. Here that comes from a count, so that runs can be repeated.
        let key = record.created.fetch_add(1, Ordering::Relaxed);
        Self { balances: BTreeMap::new(), offset: 0, hash: 0, events: 0, kind, key, node, record }
    }

    fn set(&mut self, account: u64, balance: u64) {
        let before = self.balances.insert(account, balance);
        self.hash ^= before.map_or(0, |before| fold64(account, before)) ^ fold64(account, balance);
    }

    fn note_state(&self) {
        self.record.note(self.node, self.offset, fold64(self.hash, self.events));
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
        self.events += u64::from(!self.record.take_skip(self.node));
        self.note_state();
        outputs.reply(format!("{}{:x}", reply_prefix(event.offset, event.sequence), self.hash))?;
        let count = if is_consumer(event.producer) { 0 } else { [0, 0, 0, 0, 0, 1, 1, 3][draw as usize % 8] };
        // These outputs need two entries, so an election can come between them.
        let count = if draw % 256 == 7 && event.attributes().any(|(name, _)| name == REPLY_ATTRIBUTE) {
            1100
        } else {
            count
        };
        for number in 0..count {
            let first = if self.kind == ServiceKind::HashMap { self.first_in_hash_map(self.key) } else { 0 };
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
        [self.hash, self.offset, self.events].map(u64::to_le_bytes).concat()
    }

    fn hash(&self) -> Option<u64> {
        (self.kind == ServiceKind::Hashed).then(|| fold64(self.hash, self.events))
    }

    fn save(&self) -> Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send> {
        self.record.saves.fetch_add(1, Ordering::Relaxed);
        let offset = self.offset;
        let events = self.events;
        let mut balances = Vec::from_iter(self.balances.clone());
        if self.kind == ServiceKind::Hashed {
            balances.sort_by_key(|(account, _)| hash64(self.key, &account.to_le_bytes()));
        }
        Box::new(move |out| {
            writeln!(out, "{offset}\n{events}")?;
            balances.iter().try_for_each(|(account, balance)| writeln!(out, "{account} {balance}"))
        })
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        let text = io::read_to_string(state)?;
        let mut lines = text.lines();
        self.offset = lines.next().ok_or("no offset")?.parse()?;
        self.events = lines.next().ok_or("no count")?.parse()?;
        for line in lines {
            let (account, balance) = line.split_once(' ').ok_or("no balance")?;
            self.set(account.parse()?, balance.parse()?);
        }
        self.note_state();
        self.record.loaded.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
