//! The batcher's questions for a service or the tables, and their answers.
//!
//! The state belongs to the service's thread, so the batcher can't read it directly. No question changes that state.

use std::sync::Arc;

use tercet_core::entry::ClockTimes;
use tercet_core::protocol::client::Condition;

use crate::tables::{ClientRead, Expiry, RowErasures, SweepPlace};

pub enum Question {
    /// A client queries a program's service. All other questions are for the tables.
    Program { request_id: u64, request: Vec<u8> },
    /// A client reads the tables. It needs the log time to compute when rows expire.
    Read { request_id: u64, read: Box<ClientRead>, log_time_ns: u64 },
    /// The leader checks the conditions of a write.
    Conditions(Arc<[Condition]>),
    /// The leader looks for the rows that are due by these times. Their deletes get this timestamp.
    DueRows { until: ClockTimes, timestamp_unix_ns: u64, sweep: Option<Sweep> },
}

/// The leader also looks for erased rows.
#[derive(Clone)]
pub struct Sweep {
    pub erasures: Arc<RowErasures>,
    pub after: SweepPlace,
}

pub struct DueRows {
    /// The row that has been due longest comes first, and erased rows last.
    pub expiries: Vec<Expiry>,
    /// Where the sweep continues. `None`: it is complete, or there is none.
    pub swept_to: Option<SweepPlace>,
}

pub enum Answer {
    /// The encoded reply for a client.
    Frame(Vec<u8>),
    /// Whether all conditions hold.
    Verdict(bool),
    DueRows(DueRows),
}
