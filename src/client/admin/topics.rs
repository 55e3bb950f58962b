//! Counts the events of each topic, in the log and in the archive. It changes nothing in the cluster.
//!
//! A node answers for one part of the log at a time, and the client adds the parts. Nodes can also know the topics of deleted events.
//! Errors of consumers and backups use those counts.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tercet_core::base::ids::Offset;
use tercet_core::entry::{ArchivedTopic, Span, TopicCounts, TopicRow};
use tercet_core::protocol::client::{ClientMessage, Purpose, RequestErrorCode, ServerMessage};

use crate::StartAt;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::requests::single::{Requester, Verdict};
use crate::subscriber::filter::Filter;

/// The events of a topic that the log and the archive keep.
///
/// ```no_run
/// for topic in tercet::Cluster::new("127.0.0.1:9001")?.topics("orders.*")? {
///     println!("{}: {} events", topic.name, topic.events);
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TopicStatus {
    /// The topic.
    pub name: String,
    /// Number of its events.
    pub events: u64,
    /// Offset of the first one.
    pub first_offset: u64,
    /// Offset of the last one.
    pub last_offset: u64,
    /// When the leader wrote the last one, by its clock.
    pub last_written: SystemTime,
    /// Bytes of those that only the archive has, before compression.
    pub archived_bytes: u64,
}

impl Cluster {
    /// The topics that match `filter` and have events, ordered by name. `filter` is a topic, or a prefix that ends
    /// in `*`; an empty one selects everything. Topics that this client may not read are left out. A warning says so,
    /// unless the filter selects everything.
    ///
    /// The leader counts them, or the listed node if there is only one.
    /// It counts every event that was acknowledged before this call, and may count later ones. The whole result is in memory,
    /// so use a filter if there are millions.
    ///
    /// # Errors
    /// The filter is not valid, it names topics that this client may not read, or there is no leader in time. `*` lists the topics that
    /// the client may read.
    pub fn topics(&self, filter: &str) -> Result<Vec<TopicStatus>, Error> {
        self.check_listing(&Filter::parse(&[filter])?, |filter| self.may_count(filter))?;
        let end = Offset(self.last_offset()?.unwrap_or(0)).next();
        // Offset zero asks for the oldest event in the log.
        let (counts, log_start) = self.count_topics(filter, Offset::ZERO, end)?;
        let mut topics = self.count_archived(filter, log_start)?;
        counts.into_rows().into_iter().for_each(|(topic, row)| topics.add(&topic, row, 0));
        let to_status =
            |(name, ArchivedTopic { row, bytes: archived_bytes }): (Box<str>, ArchivedTopic)| TopicStatus {
                archived_bytes,
                name: name.into(),
                events: row.events,
                first_offset: row.first_offset.0,
                last_offset: row.last_offset.0,
                last_written: UNIX_EPOCH + Duration::from_nanos(row.last_written_unix_ns),
            };
        Ok(topics.rows.into_iter().map(to_status).collect())
    }

    /// Whether the leader and the counting node both let this client read the whole filter. Each node has its own clients file.
    fn may_count(&self, filter: &str) -> Result<bool, Error> {
        let at_leader = Requester::new(self)?.may_read(filter)?;
        if !at_leader || self.servers.len() > 1 {
            return Ok(at_leader);
        }
        // The one listed node counts. A follower answers no questions about permissions, so a subscription tests them.
        let is_refused = matches!(self.subscribe(StartAt::Latest, filter), Err(Error::Refused { .. }));
        Ok(!is_refused)
    }

    /// Fails if the filter of a list names topics that this client may not read. The nodes leave these topics out without an error, so the
    /// user would take them for empty.
    pub(crate) fn check_listing(
        &self,
        filter: &Filter,
        may_read: impl FnOnce(&str) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let Some(client) = self.certificate_name.as_ref().filter(|_| !filter.matches_all()) else {
            return Ok(());
        };
        let filter = filter.text();
        if may_read(filter)? {
            return Ok(());
        }
        let text = format!(
            "'{client}' may not read all of '{filter}'; use '*' to list what it may read, or change the clients file of the nodes"
        );
        Err(Error::NotAllowed { text })
    }

    /// Whether this client may read all topics. False also if the request fails.
    #[doc(hidden)]
    pub fn may_read_all(&self) -> bool {
        Requester::new(self).is_ok_and(|mut requester| requester.may_read_all())
    }

    /// At most this many deleted events from `offset` up to `log_start` have matched the filter. `None`: the node can't say.
    pub(crate) fn count_deleted(&self, filter: &str, offset: Offset, log_start: Offset) -> Option<u64> {
        let rows = self.list_deleted(filter, Span::new(offset, log_start))?;
        let events = rows.iter().fold(0, |sum: u64, (_, row)| sum.saturating_add(row.events));
        Some(events.min(log_start.0 - offset.0))
    }

    /// The matching topics of the deleted events in a span. A row can include later events. `None`: the node can't say.
    #[doc(hidden)]
    pub fn list_deleted(&self, filter: &str, span: Span) -> Option<Vec<(Box<str>, TopicRow)>> {
        let (counts, first) = self.count_topics(filter, span.first, span.next).ok()?;
        (first == span.first).then(|| counts.into_rows())
    }

    /// When the event before `log_start` was written. `None`: the node has no topic list for it.
    pub(crate) fn time_of_last_deleted(&self, log_start: u64) -> Option<u64> {
        let last = Offset(log_start).prev();
        let (counts, _) = self.count_topics("", last, last.next()).ok()?;
        let mut rows = counts.into_rows().into_iter();
        rows.find(|(_, row)| row.last_offset == last).map(|(_, row)| row.last_written_unix_ns)
    }

    /// Counts from `offset` until at least `end`. If deleted events can't be counted, the count begins after them. Also returns the offset
    /// at which the count begins.
    fn count_topics(
        &self,
        filter: &str,
        offset: Offset,
        end: Offset,
    ) -> Result<(TopicCounts, Offset), Error> {
        let mut requester = Requester::with_purpose(self, Purpose::Subscriber)?;
        let mut counts = TopicCounts::default();
        let mut first = offset;
        let mut offset = offset;
        while offset < end {
            let TopicPart { first_offset, next_offset, rows } = requester.read_topics(filter, offset)?;
            // The node has skipped deleted events. The count restarts behind them, so that it has no gap.
            if first_offset != offset {
                counts = TopicCounts::default();
                first = first_offset;
            }
            rows.into_iter().for_each(|(topic, row)| counts.add_row(&topic, row));
            offset = next_offset;
        }
        Ok((counts, first))
    }
}

/// The topics of a part of the log.
pub(crate) struct TopicPart {
    pub first_offset: Offset,
    /// The offset after the last event of this part.
    pub next_offset: Offset,
    pub rows: Vec<(String, TopicRow)>,
}

impl Requester {
    /// False also if the request fails.
    pub(super) fn may_read_all(&mut self) -> bool {
        self.cluster.certificate_name.is_none() || matches!(self.may_read("*"), Ok(true))
    }

    /// Whether the leader lets this client read all topics of the filter.
    pub(crate) fn may_read(&mut self, filter: &str) -> Result<bool, Error> {
        // The leader takes `orders.*` for a topic. Only a permission for the whole prefix matches that topic.
        Ok(self.fetch_permissions(filter)?.may_read)
    }

    /// The part begins after `offset` if the node knows nothing of that deleted event.
    pub(crate) fn read_topics(&mut self, filter: &str, offset: Offset) -> Result<TopicPart, Error> {
        let not_ready = |text: &str| {
            let text = format!("cannot count the topics: {text}; try again, and check `tercet status`");
            Verdict::Retry(Some(Error::NotReady { text }))
        };
        self.ask(
            |request_id, _| ClientMessage::Topics { request_id, offset, filter },
            |answer| match *answer {
                ServerMessage::TopicRows { next_offset, .. } if next_offset <= offset => {
                    Some(not_ready("the node has not read or stored the next events"))
                }
                ServerMessage::TopicRows { first_offset, next_offset, bytes, .. } => {
                    let rows = TopicRow::parse_all(bytes).ok()?.into_iter();
                    let rows: Vec<_> = rows.map(|(topic, row)| (topic.to_owned(), row)).collect();
                    Some(Verdict::Done(TopicPart { first_offset, next_offset, rows }))
                }
                ServerMessage::RequestError { code: RequestErrorCode::NotReady, text, .. } => {
                    Some(not_ready(text))
                }
                _ => None,
            },
        )
    }
}

impl Cluster {
    /// The topics of the deleted events before `end`, as far back as the node knows them: the first offset of each part, and its
    /// encoded rows.
    #[doc(hidden)]
    pub fn read_deleted_topics(&self, end: Offset) -> Result<Vec<(Offset, Vec<u8>)>, Error> {
        let mut requester = Requester::with_purpose(self, Purpose::Subscriber)?;
        // A node knows the topics without gaps from some event on, so a binary search finds that event.
        let mut unknown = Offset::ZERO;
        let mut offset = end;
        while unknown.next() < offset {
            // The first probe is offset 1, which ends the search at once if the node knows all topics.
            let middle =
                if unknown == Offset::ZERO { Offset(1) } else { Offset(unknown.0.midpoint(offset.0)) };
            if requester.read_topics("", middle)?.first_offset == middle {
                offset = middle;
            } else {
                unknown = middle;
            }
        }

        let mut parts = Vec::new();
        while offset < end {
            let TopicPart { first_offset, next_offset, rows } = requester.read_topics("", offset)?;
            // The node no longer knows this part. The parts must have no gap, so none is returned.
            if first_offset != offset {
                return Ok(Vec::new());
            }
            // A row that reaches beyond this part keeps its whole count. A needless error is better for a consumer than a missed event.
            let mut counts = TopicCounts::default();
            let last = next_offset.min(end).prev();
            for (topic, row) in rows.into_iter().filter(|(_, row)| row.first_offset <= last) {
                let first_offset = row.first_offset.max(offset);
                let last_offset = row.last_offset.min(last);
                counts.add_row(&topic, TopicRow { first_offset, last_offset, ..row });
            }
            parts.push((offset, counts.encode()));
            offset = next_offset;
        }
        Ok(parts)
    }
}
