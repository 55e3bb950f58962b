//! Each expiry names the current version of its row, is not early, and shares its entry with its delayed event. At the end, no due
//! row is left. One program at a time believes that it holds the lock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::End;
use crate::sim::net::EPOCH_NS;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::Offset;
use tercet::entry::{
    DueClock, EXPIRED_ATTRIBUTE, EntryHeader, EventView, LATER_PREFIX, RowChange, RowTime, TIMERS_PRODUCER,
};

/// No run lasts this long, so a timer that is this far ahead must never fire.
pub const FAR_NS: u64 = 30 * 24 * 3600 * NS_PER_S;
/// The leader continues the clock of a peer for 3 s with its own one, which can be 5 % too fast.
const DRIFT_NS_MAX: u64 = 160 * NS_PER_MS;

/// What programs know of timers and of the lock.
#[derive(Default)]
pub struct TimeHistory {
    /// The acknowledged puts with a time.
    timers: BTreeSet<u64>,
    /// The highest token, and until when its program believes that it holds the lock.
    holder: (u64, u64),
    pub holders: u64,
}

/// The rows that have a time, by table and key.
type Rows<'a> = BTreeMap<(&'a str, &'a [u8]), (Offset, RowTime, EventView<'a>)>;

impl TimeHistory {
    pub fn note_timer(&mut self, offset: u64) {
        self.timers.insert(offset);
    }

    /// A program believes that it holds the lock during this time, which begins now.
    ///
    /// # Errors
    /// Another one believes that too, or has had a higher token.
    pub fn note_holder(&mut self, token: u64, during: Range<u64>) -> Result<(), String> {
        let (highest, until_ns) = self.holder;
        if token != highest && during.is_empty() {
            return Ok(());
        }
        if token < highest || (token > highest && during.start < until_ns) {
            return Err(format!(
                "token {token} holds it at {} ns, but token {highest} until {until_ns} ns",
                during.start
            ));
        }
        self.holder = (token, during.end);
        self.holders += u64::from(token > highest);
        Ok(())
    }

    /// # Errors
    /// The first event that breaks a promise.
    pub fn check(&self, end: &End) -> Result<(), String> {
        let mut rows = Rows::new();
        let mut unseen = self.timers.clone();
        for (entry, events) in
            end.log().iter().filter_map(|entry| Some((entry.header(), entry.events().ok()?)))
        {
            let mut all = events.iter();
            while let Some((offset, event)) = all.next() {
                let producer =
                    events.producers().get(event.producer_slot).ok_or("an event has no producer")?.name;
                let row = event.row();
                let old = row.and_then(|row| rows.remove(&(row.table, row.key)));
                // `erased_rows.rs` checks the leader's other deletes.
                if producer == TIMERS_PRODUCER
                    && row.is_some()
                    && event.attributes.get(EXPIRED_ATTRIBUTE).is_none()
                {
                    continue;
                } else if producer == TIMERS_PRODUCER {
                    check_expiry(entry, &event, old, || all.next().map(|(_, next)| next))
                        .map_err(|what| format!("the leader's event at offset {offset} {what}"))?;
                } else if let Some((RowChange { table, key, .. }, mut time)) =
                    row.zip(row.and_then(|row| row.time_of(producer)))
                {
                    time.ns += if time.clock == DueClock::Log { entry.log_time_ns } else { 0 };
                    rows.insert((table, key), (offset, time, event));
                    unseen.remove(&offset.0);
                }
            }
        }
        let left = rows.values().find(|(_, time, _)| !is_far(*time) && !end.are_tables_lost);
        match (unseen.first(), left) {
            (Some(offset), _) => Err(format!("the acknowledged row at offset {offset} has no time")),
            (_, Some((offset, time, _))) => {
                Err(format!("the row at offset {offset} has never expired: {time:?}"))
            }
            _ => Ok(()),
        }
    }
}

const fn is_far(time: RowTime) -> bool {
    time.ns >= EPOCH_NS + FAR_NS
}

/// `next` returns the next event of the entry.
fn check_expiry<'a>(
    entry: &EntryHeader,
    delete: &EventView<'a>,
    old: Option<(Offset, RowTime, EventView<'a>)>,
    next: impl FnOnce() -> Option<EventView<'a>>,
) -> Result<(), String> {
    let (offset, time, row) = old.filter(|_| delete.body.is_empty()).ok_or("deletes no row with a time")?;
    if delete.attributes.get(EXPIRED_ATTRIBUTE) != Some(offset.to_string().as_bytes()) {
        return Err(format!("doesn't name the current version of its row, {offset}"));
    }
    // The time of an entry is that of its leader, whose clock can be the wrong one. No right clock is before the run's start.
    let has_true_time = (EPOCH_NS..EPOCH_NS + FAR_NS / 1000).contains(&entry.timestamp_unix_ns);
    let is_early = match time.clock {
        DueClock::Log => entry.log_time_ns < time.ns,
        DueClock::Unix => is_far(time) || (has_true_time && entry.timestamp_unix_ns + DRIFT_NS_MAX < time.ns),
    };
    if is_early {
        return Err(format!("is early: {time:?}"));
    }
    let Some(topic) = row.topic.strip_prefix(LATER_PREFIX) else { return Ok(()) };
    // The client puts the three attributes of the row first. Only a consumer's position can precede them.
    let given = row.attributes.iter().filter(|(name, _)| *name != "tercet.position").skip(3);
    let is_same = |event: EventView<'a>| {
        (event.topic, event.body, event.timestamp_unix_ns) == (topic, row.body, row.timestamp_unix_ns)
            && event.attributes.iter().eq(given)
    };
    next().is_some_and(is_same).ok_or_else(|| "is not followed by its event in the same entry".to_owned())
}
