//! The writes of a transaction are in one entry or in none, its conditions held right before them, and its caller got the true result.
//! Each write names its call in an attribute, so the final log shows what each call has stored.

use std::collections::BTreeMap;
use std::ops::Range;

use tercet::base::ids::LogIndex;
use tercet::entry::{Entry, ID_ATTRIBUTE};
use tercet::{Committed, Error};

/// The table that transactions write.
pub const ACCOUNTS: &str = "accounts";
/// The topic of their other events.
pub const TRANSFERS: &str = "transfers";
/// Its value is the call's place in [`TransactionHistory::calls`], in decimal digits. A duplicate can have another value of it.
pub const CALL_ATTRIBUTE: &str = "tracestate";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Write {
    Event,
    Put { key: u8 },
    PutExpiring { key: u8, ms: u64 },
    Delete { key: u8 },
}

#[derive(Clone, Debug)]
pub struct Call {
    pub id: Option<String>,
    /// The required version of each key, in the order of the request.
    pub conditions: Vec<(u8, Option<u64>)>,
    /// The conditions held after the event at this offset.
    pub read_at: u64,
    pub writes: Vec<Write>,
    /// The body of its events and rows.
    pub value: u64,
    /// `None`: the program has crashed, or still waits.
    pub end: Option<CallEnd>,
}

impl Call {
    fn has_writes_of(&self, other: &Self) -> bool {
        let sorted = |call: &Self| {
            let with_value =
                |write: &Write| (*write, (!matches!(write, Write::Delete { .. })).then_some(call.value));
            let mut writes = Vec::from_iter(call.writes.iter().map(with_value));
            writes.sort_unstable();
            writes
        };
        sorted(self) == sorted(other)
    }
}

#[derive(Clone, Debug)]
pub struct CallEnd {
    pub result: Result<Committed, Error>,
    /// The first call that began after this one had ended.
    pub next_call: usize,
}

#[derive(Default)]
pub struct TransactionHistory {
    /// In the order of their starts.
    pub calls: Vec<Call>,
}

struct StoredWrite {
    index: LogIndex,
    offset: u64,
}

/// The parts of the final log that concern transactions.
#[derive(Default)]
struct Stored {
    writes_by_call: BTreeMap<usize, Vec<StoredWrite>>,
    /// For each key, the offsets of its changes, and its version after each.
    versions: BTreeMap<u8, BTreeMap<u64, Option<u64>>>,
    /// The ids of all events, by offset.
    ids: BTreeMap<u64, Vec<u8>>,
    /// No configuration forgets an id before this many others have followed it.
    remembered_ids: usize,
    /// The calls by the offsets of their first writes.
    calls: BTreeMap<u64, usize>,
}

impl Stored {
    fn read(log: &[Entry]) -> Self {
        let configurations = log.iter().filter_map(|entry| entry.configuration().ok());
        let limits = configurations.map(|it| {
            (if it.ids_max > 0 { it.ids_max } else { it.producers_names_max })
                .min(it.id_rules.unreserved() / 4)
        });
        let least_limit = limits.filter(|limit| *limit > 0).min().unwrap_or(0);
        let mut stored = Self { remembered_ids: least_limit as usize / 2, ..Self::default() };
        for entry in log {
            let Ok(events) = entry.events() else { continue };
            for (offset, event) in &events {
                let offset = offset.0;
                stored.ids.extend(event.attributes.get(ID_ATTRIBUTE).map(|id| (offset, id.to_vec())));
                if let Some(row) = event.row().filter(|row| row.table == ACCOUNTS) {
                    stored.versions.entry(row.key[0]).or_default().insert(offset, row.value.map(|_| offset));
                }
                // A dead letter has the attributes of its event.
                let call = event
                    .attributes
                    .get(CALL_ATTRIBUTE)
                    .filter(|_| [ACCOUNTS, TRANSFERS].contains(&event.topic));
                if let Some(call) = call.and_then(|call| str::from_utf8(call).ok()?.parse().ok()) {
                    stored
                        .writes_by_call
                        .entry(call)
                        .or_default()
                        .push(StoredWrite { index: entry.index(), offset });
                }
            }
        }
        stored.calls = stored.writes_by_call.iter().map(|(call, writes)| (writes[0].offset, *call)).collect();
        stored
    }

    fn holds_after(&self, call: &Call, offset: u64) -> bool {
        let version_of = |key: &u8| *self.versions.get(key)?.range(..=offset).next_back()?.1;
        call.conditions.iter().all(|(key, version)| version_of(key) == *version)
    }

    fn has_id(&self, call: &Call, offsets: Range<u64>) -> bool {
        call.id.as_ref().is_some_and(|id| self.ids.range(offsets).any(|(_, found)| found == id.as_bytes()))
    }

    /// Returns the offset of the first write, if the call has stored any.
    fn check_writes(&self, number: usize, call: &Call) -> Result<Option<u64>, &'static str> {
        let Some(writes) = self.writes_by_call.get(&number) else { return Ok(None) };
        let first = &writes[0];
        let are_together = writes
            .iter()
            .zip(first.offset..)
            .all(|(it, offset)| it.index == first.index && it.offset == offset);
        if writes.len() != call.writes.len() || !are_together {
            return Err("its writes are not stored once and together");
        }
        if !self.holds_after(call, first.offset - 1) {
            return Err("it is stored although a condition did not hold");
        }
        let recent = self.ids.range(..first.offset).rev().take(self.remembered_ids);
        if call.id.as_ref().is_some_and(|id| recent.into_iter().any(|(_, found)| found == id.as_bytes())) {
            return Err("its id is stored twice");
        }
        Ok(Some(first.offset))
    }

    fn check_conflict(&self, call: &Call, next_call: usize) -> Result<(), &'static str> {
        let later = self.writes_by_call.range(next_call..).map(|(_, writes)| writes[0].offset);
        let during = call.read_at..later.min().unwrap_or(u64::MAX).max(call.read_at);
        let changes = self.versions.values().flat_map(|changes| changes.range(during.clone()));
        let broken_at =
            changes.map(|(offset, _)| *offset).filter(|offset| !self.holds_after(call, *offset)).min();
        let broken_at = broken_at.ok_or("it got a conflict although its conditions held")?;
        let is_remembered = self.ids.range(during).count() < self.remembered_ids;
        if is_remembered && self.has_id(call, call.read_at..broken_at + 1) {
            return Err("it got a conflict although its id was stored before");
        }
        Ok(())
    }

    fn check_call(&self, number: usize, calls: &[Call]) -> Result<(), &'static str> {
        let call = &calls[number];
        // `None`: no transaction with this id is there.
        let differs_at = |offset: u64| {
            let first = &calls[*self.calls.get(&offset).filter(|_| self.has_id(call, offset..offset + 1))?];
            Some(!call.has_writes_of(first))
        };
        let first_offset = self.check_writes(number, call)?;
        let Some(end) = &call.end else { return Ok(()) };
        let expected = match end.result {
            Ok(Committed { offset, is_duplicate: false, .. }) => Some(offset),
            Ok(Committed { offset, .. }) if differs_at(offset) == Some(false) => None,
            Ok(_) => return Err("it is no duplicate of that event"),
            Err(Error::IdReused { offset: Some(offset), .. }) if differs_at(offset) != Some(true) => {
                return Err("it is refused although it repeats that transaction");
            }
            Err(Error::UnknownResult { .. }) => first_offset,
            Err(Error::Conflict { .. }) => self.check_conflict(call, end.next_call).map(|()| None)?,
            Err(_) => None,
        };
        if first_offset == expected { Ok(()) } else { Err("its result contradicts the log") }
    }
}

impl TransactionHistory {
    /// How many calls had such a result.
    pub fn count(&self, is_wanted: impl Fn(&Result<Committed, Error>) -> bool) -> u64 {
        self.calls.iter().filter_map(|call| call.end.as_ref()).filter(|end| is_wanted(&end.result)).count()
            as u64
    }

    /// # Errors
    /// The first call that the log can't explain.
    pub fn check(&self, log: &[Entry]) -> Result<(), String> {
        if self.calls.is_empty() {
            return Ok(());
        }
        let stored = Stored::read(log);
        self.calls.iter().enumerate().try_for_each(|(number, call)| {
            stored.check_call(number, &self.calls).map_err(|what| format!("call {number}: {what}: {call:?}"))
        })
    }
}
