//! Whether the tables take puts now. `service/` decides that, and publishing refuses the rows.

use tercet_core::entry::{EventView, checked_events};
use tercet_core::protocol::client::PublishErrorCode;

use crate::agent::batcher::context::Refusal;
use crate::tables::Tables;

#[derive(Default)]
pub struct Puts {
    refusal: Option<Refusal<PublishErrorCode>>,
    /// A recent copy of the rows, while this leader's tables are full. A put that makes no row larger is still accepted.
    /// The copy is a little old, but no row can pass its size there, so the limit holds. Asking the tables for each put would stop a
    /// publisher's stream.
    full_rows: Option<Box<Tables>>,
}

impl Puts {
    pub fn update(&mut self, refusal: Option<Refusal<PublishErrorCode>>, is_full: bool) {
        self.refusal = refusal;
        self.full_rows.take_if(|_| !is_full);
    }

    pub fn set_full_rows(&mut self, rows: Box<Tables>) {
        self.full_rows = Some(rows);
    }

    pub(super) const fn refusal(&self) -> Option<&Refusal<PublishErrorCode>> {
        self.refusal.as_ref()
    }

    /// Why the tables don't take these encoded events now.
    pub(super) fn find_refusal(&self, events: &[u8]) -> Option<&Refusal<PublishErrorCode>> {
        let refusal = self.refusal()?;
        let full = self.full_rows.as_ref().filter(|_| refusal.code == PublishErrorCode::TablesFull);
        let is_refused = |event: EventView<'_>| match full {
            Some(full) => full.is_grown_by(&event),
            None => event.row().is_some_and(|row| row.value.is_some()),
        };
        checked_events(events).any(is_refused).then_some(refusal)
    }
}
