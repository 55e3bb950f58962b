//! No row or timer outlives an erasure that covers it, and no such timer fires. The leader deletes no other row before its time.

use std::collections::{BTreeMap, HashSet};

use super::{End, Invariant};
use tercet::base::ids::Offset;
use tercet::entry::{EXPIRED_ATTRIBUTE, Erasure, TIMERS_PRODUCER, key_of_timer, target_topic};
use tercet::protocol::erased::list_selectors;

/// The current version of a row.
struct Row {
    offset: Offset,
    /// Those of all erasures that can cover it.
    selectors: Vec<[u8; 16]>,
}

impl Row {
    fn is_erased(&self, erasures: &HashSet<Erasure>) -> bool {
        erasures
            .iter()
            .any(|erasure| self.offset < erasure.before && self.selectors.contains(&erasure.selector))
    }
}

pub(super) struct ErasedRows;

impl Invariant for ErasedRows {
    fn name(&self) -> &'static str {
        "no row or timer outlives an erasure"
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let mut erasures = HashSet::new();
        let mut rows = BTreeMap::<_, Row>::new();
        for entry in end.log() {
            erasures.extend(entry.configuration().iter().flat_map(|it| it.archive.erasures.iter().copied()));
            let Ok(events) = entry.events() else { continue };
            for (offset, event) in &events {
                let Some(change) = event.row() else { continue };
                let old = rows.remove(&(change.table, change.key));
                if change.value.is_some() {
                    let of_timer =
                        target_topic(change.table).map(|topic| (topic, key_of_timer(event.attributes)));
                    let (topic, key) = of_timer.unwrap_or((change.table, Some(change.key)));
                    rows.insert(
                        (change.table, change.key),
                        Row { offset, selectors: list_selectors(topic, offset, key) },
                    );
                } else if events
                    .producers()
                    .get(event.producer_slot)
                    .is_some_and(|it| it.name == TIMERS_PRODUCER)
                {
                    let is_due = event.attributes.get(EXPIRED_ATTRIBUTE).is_some();
                    match (is_due, old.is_some_and(|old| old.is_erased(&erasures))) {
                        (true, true) => return Err(format!("an erased timer fires at offset {offset}")),
                        (false, false) => {
                            return Err(format!("the delete at offset {offset} has no erased row"));
                        }
                        _ => {}
                    }
                }
            }
        }
        match rows.values().find(|row| row.is_erased(&erasures) && !end.are_tables_lost) {
            Some(row) => Err(format!("the erased row of offset {} still exists", row.offset)),
            None => Ok(()),
        }
    }
}
