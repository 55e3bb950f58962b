//! Reads and conditions of tables are linearizable, each watcher has exactly the table, and the state of a consumer misses no
//! change. Only a correction changes that state from outside, and the consumer then sees it. No dead letter is retried twice. The final
//! log gives the order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use tercet::base::ids::{LogIndex, Offset};
use tercet::entry::{CORRECTION_ATTRIBUTE, DEAD_LETTER_ATTRIBUTE, Entry, EntryKind};
use tercet::{Change, Error, Row};

/// The table that programs write.
pub const ROWS: &str = "rows";
/// A consumer of those rows, and its table. That has a count for each key.
pub const STATE: &str = "state";
/// Other programs write this row of the state.
pub const LIMIT_KEY: &[u8] = b"k0|limit";
/// The consumer copies the limit into this row.
pub const SEEN_KEY: &[u8] = b"k0|seen";
/// A table that only takes space.
pub const FILLER: &str = "filler";

/// A call and its result.
#[derive(Debug)]
pub enum Request {
    Get(Vec<u8>, Option<Row>),
    /// A delete has no value. `if_offset` is zero for a key without a row.
    Write {
        key: Vec<u8>,
        value: Option<Vec<u8>>,
        if_offset: Option<u64>,
        result: Result<u64, Error>,
    },
    /// The prefix of a watcher, and all that it has returned. A list is the same, up to the mark.
    Watch(&'static [u8], Vec<Change>),
}

#[derive(Clone, Copy, Debug)]
pub struct Operation {
    started_ns: u64,
    /// Some program knew this event when the call began.
    known: u64,
}

/// The calls of all programs.
#[derive(Default)]
pub struct History {
    known: u64,
    /// Each call has the time of its end.
    calls: Vec<(Operation, Request, u64)>,
    /// The events that programs with `next` have finished.
    pub done: BTreeSet<Offset>,
    pub kafka: super::KafkaHistory,
    pub time: super::TimeHistory,
    pub transactions: super::transactions::TransactionHistory,
}

/// The changes of one table, by their offsets.
#[derive(Default)]
struct Changes(BTreeMap<u64, (Vec<u8>, Option<Vec<u8>>)>);

impl Changes {
    /// The offset of the key's row after the event at `offset`, or zero.
    fn version_at(&self, key: &[u8], offset: u64) -> u64 {
        let last = self.0.range(..=offset).rev().find(|(_, (found, _))| found == key);
        last.filter(|(_, (_, value))| value.is_some()).map_or(0, |(offset, _)| *offset)
    }

    fn versions_in<'a>(
        &'a self,
        key: &'a [u8],
        offsets: RangeInclusive<u64>,
    ) -> impl Iterator<Item = u64> + 'a {
        let (first, last) = offsets.into_inner();
        let later = self.0.range(first..=last.max(first)).filter(move |(_, (found, _))| found == key);
        let later = later.map(|(offset, (_, value))| value.as_ref().map_or(0, |_| *offset));
        std::iter::once(self.version_at(key, first)).chain(later)
    }

    fn has(&self, offset: u64, key: &[u8], value: Option<&[u8]>) -> bool {
        self.0.get(&offset).is_some_and(|(found, stored)| found == key && stored.as_deref() == value)
    }

    /// `during` has the offsets at which the call can have taken effect.
    fn allow(&self, request: &Request, during: RangeInclusive<u64>) -> bool {
        match request {
            Request::Get(key, row) => {
                let version = row.as_ref().map_or(0, |row| row.offset);
                row.as_ref().is_none_or(|row| self.has(row.offset, key, Some(&row.value)))
                    && self.versions_in(key, during).any(|found| found == version)
            }
            Request::Write { key, value, if_offset, result } => {
                // No two puts have the same value.
                let copies = self.0.iter().filter(|(_, (_, stored))| value.is_some() && stored == value);
                let copies: Vec<u64> = copies.map(|(offset, _)| *offset).collect();
                let holds =
                    |offset: &u64| if_offset.is_none_or(|wanted| self.version_at(key, offset - 1) == wanted);
                match result {
                    Ok(offset) => {
                        self.has(*offset, key, value.as_deref())
                            && during.contains(offset)
                            && holds(offset)
                            && copies.len() < 2
                    }
                    Err(Error::UnknownResult { .. }) => copies.len() < 2 && copies.iter().all(holds),
                    Err(Error::Conflict { .. }) => {
                        copies.is_empty()
                            && self.versions_in(key, during).any(|found| Some(found) != *if_offset)
                    }
                    Err(_) => copies.is_empty(),
                }
            }
            Request::Watch(prefix, changes) => self.allow_watch(prefix, changes, *during.start()),
        }
    }

    fn allow_watch(&self, prefix: &[u8], seen: &[Change], known: u64) -> bool {
        let mark = seen
            .iter()
            .find_map(|change| if let Change::CaughtUp { offset } = change { Some(*offset) } else { None });
        let Some(mark) = mark else { return true };
        let mut rows = BTreeMap::new();
        for (offset, (key, value)) in self.0.range(..=mark) {
            rows.insert(&key[..], (*offset, &key[..], value.as_deref()));
        }
        let rows = rows.into_values().filter(|(_, _, value)| value.is_some());
        let later =
            self.0.range(mark + 1..).map(|(offset, (key, value))| (*offset, &key[..], value.as_deref()));
        let is_wanted = |(_, key, _): &(u64, &[u8], _)| key.starts_with(prefix);
        let expected = rows
            .filter(is_wanted)
            .chain([(mark, &[][..], None)])
            .chain(later.filter(is_wanted))
            .take(seen.len());
        let seen = seen.iter().map(|change| match change {
            Change::Put(row) => (row.offset, &row.key[..], Some(&row.value[..])),
            Change::Delete { key, offset } => (*offset, &key[..], None),
            Change::CaughtUp { offset } => (*offset, &[][..], None),
        });
        mark >= known && seen.eq(expected)
    }
}

impl History {
    #[must_use]
    pub const fn begin(&self, now_ns: u64) -> Operation {
        Operation { started_ns: now_ns, known: self.known }
    }

    pub fn finish(&mut self, operation: Operation, request: Request, now_ns: u64) {
        if let Request::Get(_, Some(Row { offset, .. })) | Request::Write { result: Ok(offset), .. } = request
        {
            self.known = self.known.max(offset);
        }
        self.calls.push((operation, request, now_ns));
    }

    #[must_use]
    pub const fn has_rows(&self) -> bool {
        self.known > 0
    }

    /// How many calls were like this.
    pub fn count(&self, is_wanted: impl Fn(&Request) -> bool) -> u64 {
        self.calls.iter().filter(|(_, request, _)| is_wanted(request)).count() as u64
    }

    /// # Errors
    /// The first result that the log can't explain.
    pub fn check(&self, log: &[Entry]) -> Result<(), String> {
        let Some(begin) = log.iter().position(|entry| entry.header().kind == EntryKind::BeginTables) else {
            let written = self.count(|request| matches!(request, Request::Write { result: Ok(_), .. }));
            return if written == 0 {
                Ok(())
            } else {
                Err("rows were acknowledged, but the tables never began".to_owned())
            };
        };
        check_trims(&log[begin..])?;
        check_outside_changes(log)?;
        let changes = read_changes(&log[begin..])?;
        let written = self.calls.iter().filter_map(|(operation, request, _)| match request {
            Request::Write { result: Ok(offset), .. } => Some((operation.started_ns, *offset)),
            _ => None,
        });
        for (operation, request, ended_ns) in &self.calls {
            let later =
                written.clone().filter(|(started_ns, _)| started_ns > ended_ns).map(|(_, offset)| offset);
            let during = operation.known..=later.min().map_or(u64::MAX, |offset| offset - 1);
            if !changes.allow(request, during.clone()) {
                return Err(format!("no offset in {during:?} explains {request:?}")
                    .chars()
                    .take(600)
                    .collect());
            }
        }
        Ok(())
    }
}

/// Returns those of [`ROWS`], and checks that each count of [`STATE`] follows the one before.
fn read_changes(log: &[Entry]) -> Result<Changes, String> {
    let mut changes = Changes::default();
    let mut counts = BTreeMap::new();
    for (offset, event) in log.iter().filter_map(|entry| entry.events().ok()).flat_map(|events| events.iter())
    {
        let Some(row) = event
            .row()
            .filter(|row| [ROWS, STATE].contains(&row.table) && ![LIMIT_KEY, SEEN_KEY].contains(&row.key))
        else {
            continue;
        };
        if row.table == ROWS {
            changes.0.insert(offset.0, (row.key.to_vec(), row.value.map(<[u8]>::to_vec)));
            continue;
        }
        let count: &mut u64 = counts.entry(row.key).or_default();
        *count += 1;
        if row.value != Some(&count.to_le_bytes()) {
            return Err(format!("the state at offset {offset} is {:?}, not {count}", row.value));
        }
    }
    Ok(changes)
}

/// Checks the corrections of [`STATE`], and the retries of its consumer.
fn check_outside_changes(log: &[Entry]) -> Result<(), String> {
    let mut is_state = false;
    let mut limit = &[0; 8][..];
    let mut retried = BTreeSet::new();
    for entry in log {
        is_state |= entry.open_producer().is_ok_and(|open| open.binding.table == STATE);
        for (offset, event) in entry.events().iter().flat_map(|events| events.iter()) {
            if event
                .attributes
                .get(DEAD_LETTER_ATTRIBUTE)
                .is_some_and(|letter| event.topic == ROWS && !retried.insert(letter))
            {
                return Err(format!("the event at offset {offset} retries a dead letter a second time"));
            }
            let Some(row) = event.row().filter(|row| row.table == STATE) else { continue };
            let value = row.value.unwrap_or_default();
            match row.key {
                LIMIT_KEY if is_state && event.attributes.get(CORRECTION_ATTRIBUTE).is_none() => {
                    return Err(format!("another program has written the state at offset {offset}"));
                }
                LIMIT_KEY => limit = value,
                SEEN_KEY if value != limit => {
                    return Err(format!("the consumer has used an old limit at offset {offset}"));
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// `log` starts with the entry that begins the tables.
fn check_trims(log: &[Entry]) -> Result<(), String> {
    let id: u64 = log[0].index().0;
    let mut needed: LogIndex = log[0].index();
    for entry in log {
        if let Some((last, _)) =
            entry.view().state_part().ok().filter(|(part, _)| part.id.0 == id && part.is_last())
        {
            needed = needed.max(last.next_index);
        }
        if let Some(start) = entry.view().trim().ok().filter(|start| start.index > needed) {
            return Err(format!("the log starts at {}, but the tables need {needed}", start.index));
        }
    }
    Ok(())
}
