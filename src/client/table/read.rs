//! Reads rows from the nodes' tables.

use super::{Row, check_key};
use crate::base::ids::Offset;
use crate::client::admin::{Admin, Verdict};
use crate::client::cluster::Cluster;
use crate::client::due::DueTime;
use crate::client::error::Error;
use crate::protocol::client::{
    ClientMessage, Page, QueryOutcome, ReadKind, RequestErrorCode, RowDue, RowRef, ServerMessage, TableRead,
};

pub(super) struct RowReader {
    admin: Admin,
}

/// The rows of one or more answers.
pub(super) struct Pages {
    pub rows: Vec<Row>,
    /// The last event that the first answer includes, and the same for the last answer.
    pub offsets: (Offset, Offset),
    pub has_more: bool,
    /// The time and the offset of the last row. The next page of timers begins there.
    last_due: Vec<u8>,
}

impl RowReader {
    pub fn new(cluster: &Cluster) -> Result<Self, Error> {
        Ok(Self { admin: Admin::new(cluster)? })
    }

    /// The row, and the last event that the answer includes. That is at least `offset`, or all that was acknowledged before.
    pub fn get(
        &mut self,
        table: &str,
        key: &[u8],
        offset: Option<Offset>,
    ) -> Result<(Option<Row>, Offset), Error> {
        check_key(key)?;
        let mut page = self.read(TableRead::new(ReadKind::TimedRow, table, key), offset)?;
        Ok((page.rows.pop(), page.offsets.0))
    }

    pub fn has_rows(&mut self, table: &str) -> Result<bool, Error> {
        let read = TableRead { bytes_max: 1, ..TableRead::new(ReadKind::Page, table, &[]) };
        Ok(!self.read(read, None)?.rows.is_empty())
    }

    /// An event after which only this consumer has written the table, and the last committed event. A leader of release 0.3.1 always
    /// returns zero as the first one.
    pub fn find_other_write(&mut self, table: &str, consumer: &str) -> Result<(Offset, Offset), Error> {
        let page = self.read(TableRead::new(ReadKind::Owners, table, consumer.as_bytes()), None)?;
        Ok((Offset(page.rows.first().map_or(0, |row| row.offset)), page.offsets.0))
    }

    /// The first page is current, and each further one is at least as new as the one before. It stops when it has `rows_max`.
    pub(super) fn read_pages(&mut self, read: TableRead<'_>, rows_max: usize) -> Result<Pages, Error> {
        let mut all = self.read(read, None)?;
        while let Some(last) = all.rows.last().filter(|_| all.has_more && all.rows.len() < rows_max) {
            let after = if read.kind == ReadKind::Timers { &all.last_due } else { &last.key };
            let mut next = self.read(TableRead { after, ..read }, Some(all.offsets.1))?;
            all.rows.append(&mut next.rows);
            (all.offsets.1, all.has_more, all.last_due) = (next.offsets.1, next.has_more, next.last_due);
        }
        Ok(all)
    }

    pub(super) fn read(&mut self, read: TableRead<'_>, offset: Option<Offset>) -> Result<Pages, Error> {
        self.admin.links().check_process()?;
        let (is_current, offset) = (offset.is_none(), offset.unwrap_or_default());
        let request = |request_id, _| ClientMessage::ReadTable { request_id, is_current, offset, read };
        self.admin.ask(request, |answer| judge(answer, offset))
    }
}

fn judge(answer: &ServerMessage<'_>, wanted: Offset) -> Option<Verdict<Pages>> {
    let not_ready = |text: String| Verdict::Retry(Some(Error::NotReady { text }));
    Some(match *answer {
        ServerMessage::QueryReply { outcome, .. } => match outcome {
            QueryOutcome::Answered { offset, answer } => {
                let Page { rows, has_more, log_time_ns } = Page::decode(answer)?;
                let own = |(RowRef { offset, key, value }, due): (_, Option<RowDue<'_>>)| Row {
                    key: key.to_vec(),
                    value: value.to_vec(),
                    offset,
                    expiry: due.map(|due| DueTime::of_row(due.time, log_time_ns)),
                    delayed: due.map_or_else(Vec::new, |due| due.event.to_vec()),
                };
                let last_due = rows.last().and_then(|(row, due)| Some([due.as_ref()?.time.ns, row.offset]));
                Verdict::Done(Pages {
                    last_due: last_due.into_iter().flatten().flat_map(u64::to_le_bytes).collect(),
                    rows: rows.into_iter().map(own).collect(),
                    offsets: (offset, offset),
                    has_more,
                })
            }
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
        ServerMessage::RequestError { code: RequestErrorCode::NeedsUpgrade, text, .. } => {
            Verdict::Failed(Error::NeedsUpgrade { text: text.to_owned() })
        }
        _ => return None,
    })
}
