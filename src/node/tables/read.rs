//! A client's read of the tables. It owns its bytes, because it travels from the batcher to the thread of the tables.

use std::sync::Arc;

use tercet_core::entry::TopicFilter;
use tercet_core::protocol::client::{ReadKind, TableRead};

use super::RowErasures;

/// A [`TableRead`] that outlives its frame.
#[derive(Debug)]
pub struct ClientRead {
    kind: ReadKind,
    table: String,
    key: Vec<u8>,
    after: Vec<u8>,
    bytes_max: u32,
    /// A list of tables or timers has only these topics.
    pub(super) readable: TopicFilter,
    /// The leader may not have deleted the rows of these erasures yet.
    pub erasures: Option<Arc<RowErasures>>,
}

impl ClientRead {
    pub fn new(request: TableRead<'_>, readable: TopicFilter) -> Self {
        let TableRead { kind, table, key, after, bytes_max } = request;
        Self {
            kind,
            table: table.to_owned(),
            key: key.to_vec(),
            after: after.to_vec(),
            bytes_max,
            readable,
            erasures: None,
        }
    }

    pub fn request(&self) -> TableRead<'_> {
        let Self { kind, table, key, after, bytes_max, .. } = self;
        TableRead { kind: *kind, table, key, after, bytes_max: *bytes_max }
    }
}
