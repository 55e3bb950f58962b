//! The batcher's questions for a service or the tables, and their answers.
//!
//! The state belongs to the service's thread, so the batcher can't read it directly. No question changes that state.

use crate::base::ids::Offset;
use crate::entry::ClockTimes;
use crate::tables::{ClientRead, Expiry};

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
