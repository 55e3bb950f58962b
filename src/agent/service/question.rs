//! The batcher's questions for a service or the tables, and their answers.

use crate::base::ids::Offset;
use crate::entry::{ClockTimes, RowChange, RowTime, checked_events};
use crate::protocol::client::{ReadKind, TableRead};
use crate::stream::TopicFilter;

pub enum Question {
    /// A client queries a program's service. All other questions are for the tables.
    Program { request_id: u64, request: Vec<u8> },
    /// A client reads the tables. It needs the log time to compute when rows expire.
    Read { request_id: u64, read: Box<ClientRead>, log_time_ns: u64 },
    /// The leader checks the condition of a write.
    Version { table: String, key: Vec<u8> },
    /// The leader looks for the rows that are due by these times. Their deletes get this timestamp.
    DueRows { until: ClockTimes, timestamp_unix_ns: u64 },
}

pub enum Answer {
    /// The encoded reply for a client.
    Frame(Vec<u8>),
    /// The offset of the row, or zero if the key has none.
    Version(Offset),
    /// The row that has been due longest comes first.
    DueRows(Vec<Expiry>),
}

/// A row that is due, or will be soon.
pub struct Expiry {
    pub time: RowTime,
    /// The encoded delete, and then the delayed event if the row has one. The leader sets their sequences.
    pub events: Vec<u8>,
}

impl Expiry {
    pub fn row(&self) -> RowChange<'_> {
        checked_events(&self.events).next().and_then(|delete| delete.row()).expect("it begins with a delete")
    }
}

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
