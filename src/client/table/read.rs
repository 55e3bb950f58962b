//! Reads rows from the nodes' tables. It also lists the tables, and their *owners*: the consumers that keep their state in them.
//!
//! Each answer names the last event that it includes. A long list needs several answers, and different nodes can give them. So each
//! further request asks for at least the offset of the page before. `watch.rs` brings the pages to one offset.
//!
//! With the offset `None`, an answer includes all acknowledged writes. The calls only read; they need `&mut` for the connections.

use std::time::Duration;

use tercet_core::base::ids::Offset;
use tercet_core::protocol::client::{
    ClientMessage, DuePlace, ListPage, Page, QueryOutcome, ReadKind, RequestErrorCode, RowDue, RowRef,
    ServerMessage, TableRead, TableSize,
};

use super::{Row, check_key};
use crate::cluster::Cluster;
use crate::due_time::DueTime;
use crate::error::Error;
use crate::requests::single::{Requester, Verdict};

pub(super) struct RowReader {
    pub requester: Requester,
}

/// The rows of one or more answers.
pub(super) struct Pages {
    pub rows: Vec<Row>,
    /// The last event that the first answer includes.
    pub first_applied: Offset,
    /// The last event that the last answer includes.
    pub last_applied: Offset,
    pub has_more: bool,
    /// The next page of timers begins after this row.
    last_due: DuePlace,
    /// The durations of the rows count from this time.
    log_time_ns: u64,
}

impl Pages {
    /// The answer includes the event at `applied`.
    fn decode(answer: &[u8], applied: Offset) -> Option<Self> {
        let Page { rows, has_more, log_time_ns } = Page::decode(answer)?;
        let own = |(RowRef { offset, key, value }, due): (_, Option<RowDue<'_>>)| Row {
            key: key.to_vec(),
            value: value.to_vec(),
            offset,
            expiry: due.map(|due| DueTime::of_row(due.time, log_time_ns)),
            delayed: due.map_or_else(Vec::new, |due| due.event.to_vec()),
        };
        let last_due = match rows.last() {
            Some((row, Some(due))) => DuePlace { ns: due.time.ns, offset: row.offset },
            _ => DuePlace::START,
        };
        Some(Self {
            rows: rows.into_iter().map(own).collect(),
            first_applied: applied,
            last_applied: applied,
            has_more,
            last_due,
            log_time_ns,
        })
    }

    /// Lets the durations count from a later time, so that rows of different pages compare.
    fn count_from(&mut self, log_time_ns: u64) {
        let passed = Duration::from_nanos(log_time_ns - self.log_time_ns);
        for row in &mut self.rows {
            if let Some(DueTime::After(left)) = &mut row.expiry {
                *left = left.saturating_sub(passed).max(crate::due_time::LEFT_MIN);
            }
        }
        self.log_time_ns = log_time_ns;
    }

    fn append(mut self, mut next: Self) -> Self {
        self.rows.append(&mut next.rows);
        Self { rows: self.rows, first_applied: self.first_applied, ..next }
    }
}

impl RowReader {
    pub fn new(cluster: &Cluster) -> Result<Self, Error> {
        Ok(Self { requester: Requester::new(cluster)? })
    }

    /// The row, and the last event that the answer includes. That is at least `offset`, or all that was acknowledged before.
    pub fn get(
        &mut self,
        table: &str,
        key: &[u8],
        offset: Option<Offset>,
    ) -> Result<(Option<Row>, Offset), Error> {
        check_key(key)?;
        let mut page = self.read(TableRead::new(ReadKind::Row, table, key), offset)?;
        Ok((page.rows.pop(), page.first_applied))
    }

    pub fn has_rows(&mut self, table: &str) -> Result<bool, Error> {
        // The smallest page is enough, because only the first row matters.
        let read = TableRead { bytes_max: 1, ..TableRead::new(ReadKind::Page, table, &[]) };
        Ok(!self.read(read, None)?.rows.is_empty())
    }

    /// All consumers that have a state.
    pub fn list_owners(&mut self) -> Result<ListPage<tercet_core::protocol::client::Owner>, Error> {
        self.ask(TableRead::new(ReadKind::Owners, "", &[]), None, |answer, _| ListPage::decode(answer))
    }

    pub fn list_tables(&mut self) -> Result<Vec<TableSize>, Error> {
        let mut tables: Vec<TableSize> = Vec::new();
        let mut offset = None;
        loop {
            let after = tables.last().map_or("", |table| &table.name).as_bytes();
            let read = TableRead { after, ..TableRead::new(ReadKind::Tables, "", &[]) };
            let (mut list, applied) =
                self.ask(read, offset, |answer, applied| Some((ListPage::decode(answer)?, applied)))?;
            tables.append(&mut list.items);
            if !list.has_more {
                return Ok(tables);
            }
            offset = Some(applied);
        }
    }

    /// The first page is current, and each further one is at least as new as the one before. It stops when it has `rows_max`.
    pub(super) fn read_pages(&mut self, read: TableRead<'_>, rows_max: usize) -> Result<Pages, Error> {
        let mut pages = vec![self.read(read, None)?];
        let mut rows = pages[0].rows.len();
        while let Some(page) = pages.last().filter(|page| page.has_more && rows < rows_max)
            && let Some(last) = page.rows.last()
        {
            let after = if read.kind == ReadKind::Timers { &page.last_due.encode() } else { &last.key };
            let next = self.read(TableRead { after, ..read }, Some(page.last_applied))?;
            rows += next.rows.len();
            pages.push(next);
        }
        let latest_ns = pages.iter().map(|page| page.log_time_ns).max().unwrap_or(0);
        pages.iter_mut().for_each(|page| page.count_from(latest_ns));
        Ok(pages.into_iter().reduce(Pages::append).expect("it has read the first page"))
    }

    pub(super) fn read(&mut self, read: TableRead<'_>, offset: Option<Offset>) -> Result<Pages, Error> {
        self.ask(read, offset, Pages::decode)
    }

    fn ask<T>(&mut self, read: TableRead<'_>, offset: Option<Offset>, decode: Decode<T>) -> Result<T, Error> {
        self.requester.links().check_process()?;
        let is_current = offset.is_none();
        let offset = offset.unwrap_or_default();
        let request = |request_id, _| ClientMessage::ReadTable { request_id, is_current, offset, read };
        self.requester.ask(request, |answer| judge(answer, offset, decode))
    }
}

/// It gets an answer, and the last event that the answer includes.
type Decode<T> = fn(&[u8], Offset) -> Option<T>;

fn judge<T>(answer: &ServerMessage<'_>, wanted: Offset, decode: Decode<T>) -> Option<Verdict<T>> {
    let not_ready = |text: String| Verdict::Retry(Some(Error::NotReady { text }));
    Some(match *answer {
        ServerMessage::QueryReply { outcome, .. } => match outcome {
            QueryOutcome::Answered { offset, answer } => Verdict::Done(decode(answer, offset)?),
            QueryOutcome::NotYet { offset } if offset < wanted => not_ready(format!(
                "the tables have applied offset {offset}, not {wanted}; check the offset, and `tercet status`"
            )),
            QueryOutcome::NotYet { .. } => {
                not_ready("the tables are busy or behind; see `tercet status`".to_owned())
            }
            QueryOutcome::Unavailable { text } | QueryOutcome::Failed { text } => not_ready(text.to_owned()),
        },
        ServerMessage::RequestError { code: RequestErrorCode::NotReady, text, .. } => {
            not_ready(text.to_owned())
        }
        _ => return None,
    })
}
