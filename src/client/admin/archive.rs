//! Requests that read the state of the archive, change its rules, and place consumers before missing events. The request for a client's
//! permissions is here too, because it uses the same message.
//!
//! The archive stores the events of *kept* topics after retention has deleted them from the log. So before the log's start, a reader
//! can find some of its events and lack others. A reader *passes* missing events if it skips them without an error. The leader knows
//! the rules, so it says where a reader can start, and which events the reader passes (decision 0033).
//!
//! Only `change_archive` changes the cluster. The other calls only read; they need `&mut` for the connections.

use tercet_core::base::bytes::ByteReader;
use tercet_core::base::ids::{ClusterId, Offset};
use tercet_core::entry::{ArchiveRules, ArchivedTopics, FOREVER_NS, Passing, Span};
use tercet_core::protocol::archive::{
    ArchiveAnswer, ArchiveChange, ArchiveQuestion, MemberArchive, StoredAnswer, TopicPermissions,
};
use tercet_core::protocol::client::{ClientMessage, RequestErrorCode, ServerMessage};

use super::members::judge_rule_change;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::requests::single::{Pending, Requester, Verdict};

/// A change of the rules makes their copy begin again.
const RULE_PARTS_MAX: usize = 200;

/// The archive as the leader knows it.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct ArchiveState {
    pub rules: ArchiveRules,
    pub log_start: Offset,
    /// The log's limits of size and age. `None`: the log has no such limit.
    pub retention_bytes: Option<u64>,
    pub retention_age_ns: Option<u64>,
    pub members: Vec<MemberArchive>,
}

impl ArchiveState {
    pub const fn is_log_trimmed(&self) -> bool {
        self.retention_bytes.is_some() || self.retention_age_ns.is_some()
    }

    /// How long the events of a kept topic stay at least. A rule never deletes them earlier than the log does.
    pub fn effective_age_ns(&self, topic: &str) -> Option<u64> {
        let of_log_ns = match self.retention_bytes {
            // With a size limit, the log can delete an event at any age.
            Some(_) => 0,
            None => self.retention_age_ns.unwrap_or(FOREVER_NS),
        };
        self.rules.effective_age_ns(topic).map(|age_ns| age_ns.max(of_log_ns))
    }
}

/// Where a reader that passes no missing events starts for a time.
#[derive(Clone, Copy)]
pub(crate) struct ArchiveStart {
    pub offset: u64,
    /// The archive has all of the reader's events from that time on.
    pub is_complete: bool,
}

/// The reader that a question is about. Its filter decides which events count.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reader<'a> {
    Filter(&'a str),
    /// The name of a consumer. The leader knows the consumer's filter.
    Consumer(&'a str),
}

impl<'a> Reader<'a> {
    const fn filter(self) -> &'a str {
        if let Self::Filter(filter) = self { filter } else { "" }
    }

    const fn consumer(self) -> &'a str {
        if let Self::Consumer(name) = self { name } else { "" }
    }
}

impl Requester {
    /// This client's permissions for the topic, at the leader.
    pub(crate) fn fetch_permissions(&mut self, topic: &str) -> Result<TopicPermissions, Error> {
        self.ask_archive(ArchiveQuestion::Permissions { topic }, |answer| match answer {
            ArchiveAnswer::Permissions { permissions } => Some(Verdict::Done(*permissions)),
            _ => None,
        })
    }

    pub(crate) fn ask_archive<T>(
        &mut self,
        question: ArchiveQuestion<'_>,
        judge: impl Fn(&ArchiveAnswer) -> Option<Verdict<T>>,
    ) -> Result<T, Error> {
        self.ask(
            |request_id, _| ClientMessage::AskArchive { request_id, question },
            |answer| match answer {
                ServerMessage::ArchiveReply { answer, .. } => judge(answer),
                ServerMessage::RequestError { code: RequestErrorCode::NotReady, text, .. } => {
                    Some(Verdict::Retry(Some(Error::NotReady {
                        text: format!("{text}; check `tercet status`"),
                    })))
                }
                _ => None,
            },
        )
    }

    pub(crate) fn archive_state(&mut self) -> Result<ArchiveState, Error> {
        self.ask_archive(ArchiveQuestion::State {}, |answer| {
            let ArchiveAnswer::State { log_start, retention_bytes, retention_age_ns, members, rules } =
                answer
            else {
                return None;
            };
            // On the wire, `u64::MAX` means that there is no limit.
            let limit = |value: &u64| Some(*value).filter(|value| *value != u64::MAX);
            Some(Verdict::Done(ArchiveState {
                rules: ArchiveRules::parse(&mut ByteReader::new(rules)).ok()?,
                log_start: *log_start,
                retention_bytes: limit(retention_bytes),
                retention_age_ns: limit(retention_age_ns),
                members: members.clone(),
            }))
        })
    }

    /// The rules with all erasures.
    pub(crate) fn fetch_whole_rules(&mut self) -> Result<ArchiveRules, Error> {
        let mut all = Vec::new();
        let mut first_index = None;
        for _ in 0..RULE_PARTS_MAX {
            let question = ArchiveQuestion::Rules { position: all.len() as u32 };
            let (index, is_last, bytes) = self.ask_archive(question, |answer| match answer {
                ArchiveAnswer::Rules { index, is_last, bytes } => {
                    Some(Verdict::Done((*index, *is_last, bytes.clone())))
                }
                _ => None,
            })?;
            all.extend(bytes);
            if *first_index.get_or_insert(index) != index {
                all.clear();
                first_index = None;
            } else if is_last {
                let rules = ArchiveRules::parse(&mut ByteReader::new(&all));
                return rules.map_err(|error| Error::BadCopy { text: error.to_string() });
            }
        }
        Err(Error::NotReady { text: "the rules of the archive change all the time; try again".to_owned() })
    }

    /// Searches for a reader's first event from a time on.
    pub(crate) fn find_in_archive(
        &mut self,
        reader: Reader<'_>,
        unix_ns: u64,
    ) -> Result<ArchiveStart, Error> {
        let question =
            ArchiveQuestion::Start { filter: reader.filter(), consumer: reader.consumer(), unix_ns };
        self.ask_archive(question, |answer| match answer {
            ArchiveAnswer::Start { offset, is_complete } => {
                Some(Verdict::Done(ArchiveStart { offset: offset.0, is_complete: *is_complete }))
            }
            _ => None,
        })
    }

    /// A reader's stored events from an offset or a time on.
    pub(crate) fn fetch_stored(
        &mut self,
        reader: Reader<'_>,
        offset: Offset,
        unix_ns: u64,
    ) -> Result<StoredAnswer, Error> {
        let question =
            ArchiveQuestion::Stored { filter: reader.filter(), consumer: reader.consumer(), offset, unix_ns };
        self.ask_archive(question, |answer| match answer {
            ArchiveAnswer::Stored { answer } => Some(Verdict::Done(answer.clone())),
            ArchiveAnswer::Lost { skipped } => Some(Verdict::Failed(Error::events_lost(offset, *skipped))),
            _ => None,
        })
    }

    /// The missing events that a consumer may skip. For a shared consumer, `partitions` has one bit for each partition that is read.
    pub(crate) fn fetch_passing(&mut self, consumer: &str, partitions: u64) -> Result<Passing, Error> {
        self.ask_archive(ArchiveQuestion::Passing { consumer, partitions }, |answer| match answer {
            ArchiveAnswer::Passing { passing } => Some(Verdict::Done(*passing)),
            _ => None,
        })
    }

    /// Like `fetch_passing`, but never waits. `None`: the answer has not arrived, so call this again.
    pub(crate) fn poll_passing(
        &mut self,
        pending: &mut Pending,
        consumer: &str,
        partitions: u64,
    ) -> Result<Option<Passing>, Error> {
        let question = ArchiveQuestion::Passing { consumer, partitions };
        self.poll(
            pending,
            |request_id, _| ClientMessage::AskArchive { request_id, question },
            |answer| match answer {
                ServerMessage::ArchiveReply { answer, .. } => match **answer {
                    ArchiveAnswer::Passing { passing } => Some(Verdict::Done(passing)),
                    _ => None,
                },
                ServerMessage::RequestError { code: RequestErrorCode::NotReady, .. } => {
                    Some(Verdict::Retry(None))
                }
                _ => None,
            },
        )
    }

    /// The matching topics of the archived events in this span.
    pub(crate) fn count_archived(&mut self, filter: &str, mut span: Span) -> Result<ArchivedTopics, Error> {
        let mut topics = ArchivedTopics::default();
        while !span.is_empty() {
            let (next_offset, rows) =
                self.ask_archive(ArchiveQuestion::Topics { filter, span }, |answer| match answer {
                    ArchiveAnswer::Topics { next_offset, rows } if *next_offset > span.first => {
                        ArchivedTopics::visit(rows, |_, _, _| ()).ok()?;
                        Some(Verdict::Done((*next_offset, rows.clone())))
                    }
                    _ => None,
                })?;
            // This can't fail, because the first `visit` has parsed the same rows.
            let _ = ArchivedTopics::visit(&rows, |topic, row, bytes| topics.add(topic, row, bytes));
            span.first = next_offset;
        }
        Ok(topics)
    }
}

/// For the commands, the gateways and the simulator.
#[doc(hidden)]
impl Cluster {
    pub fn archive_state(&self) -> Result<ArchiveState, Error> {
        Requester::new(self)?.archive_state()
    }

    /// The offset before which the archived events are at least this old.
    pub fn find_aged(&self, age_ns: u64) -> Result<Offset, Error> {
        Requester::new(self)?.ask_archive(ArchiveQuestion::Aged { age_ns }, |answer| match answer {
            ArchiveAnswer::Aged { before } => Some(Verdict::Done(*before)),
            _ => None,
        })
    }

    pub fn count_archived(&self, filter: &str, end: Offset) -> Result<ArchivedTopics, Error> {
        Requester::new(self)?.count_archived(filter, Span::new(Offset(1), end))
    }

    /// If this cluster was restored from that one, the offset before which both have the same events.
    pub(crate) fn find_common_end(&self, cluster_id: ClusterId) -> Result<Option<u64>, Error> {
        let found =
            Requester::new(self)?.ask_archive(
                ArchiveQuestion::Origin { cluster_id },
                |answer| match *answer {
                    ArchiveAnswer::Origin { end } => {
                        Some(Verdict::Done((end > Offset::ZERO).then_some(end.0)))
                    }
                    _ => None,
                },
            );
        if matches!(found, Err(Error::NeedsUpgrade { .. })) { Ok(None) } else { found }
    }

    /// Returns when the change is committed. [`Error::BadName`]: the leader has refused it.
    pub fn change_archive(&self, change: ArchiveChange<'_>) -> Result<(), Error> {
        Requester::new(self)?
            .ask(|request_id, _| ClientMessage::ChangeArchive { request_id, change }, judge_rule_change)
    }
}
