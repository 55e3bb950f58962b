//! A client's read of the tables. It owns its bytes, because it travels from the batcher to the thread of the tables.

use tercet_core::entry::TopicFilter;
use tercet_core::protocol::client::{ReadKind, TableRead};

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
}

impl ClientRead {
    pub fn new(request: TableRead<'_>, readable: TopicFilter) -> Self {
        let TableRead { kind, table, key, after, bytes_max } = request;
        Self { kind, table: table.to_owned(), key: key.to_vec(), after: after.to_vec(), bytes_max, readable }
    }

    pub fn request(&self) -> TableRead<'_> {
        let Self { kind, table, key, after, bytes_max, .. } = self;
        TableRead { kind: *kind, table, key, after, bytes_max: *bytes_max }
    }
}
