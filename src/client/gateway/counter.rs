//! Gives the Kafka gateway the last offset of each topic, in the log and in the archive. It also fetches the offset for a time, and the
//! archive's rules and gaps, and checks the permission to read. It changes nothing in the cluster.
//!
//! The gateway asks often, so the connections stay open, and each count continues at an offset. Earlier counts can be wrong after a
//! reconnect, so [`TopicCounter::has_reconnected`] reports that.

use tercet_core::base::ids::{ClusterId, Offset};
use tercet_core::entry::{ArchiveRules, ArchivedTopic, Span};
use tercet_core::protocol::client::{ClientMessage, Purpose};

use crate::admin::write_times::judge_offset;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::links::{LinkRef, Links};
use crate::requests::single::Requester;
use crate::subscriber::StartAt;

/// The topics of a part of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub struct CountedPart {
    /// Later than requested if the node knows nothing of deleted events.
    pub first_offset: u64,
    pub next_offset: u64,
    /// The last offset of each topic that this client may read.
    pub last_offsets: Vec<(String, u64)>,
}

#[doc(hidden)]
pub struct TopicCounter {
    /// Asks the leader for the end of the log, times, permissions and the archive.
    control: Requester,
    /// Counts the log's topics, which needs a subscriber's connection.
    reader: Requester,
    /// The connection that `control` has used last.
    control_link: Option<LinkRef>,
    /// The connection that `reader` has used last.
    reader_link: Option<LinkRef>,
    /// A node closes the connections of a client whose permissions change. So other topics may be left out from now on. Or the
    /// cluster has lost events meanwhile. It is true at the start, and only the caller clears it.
    pub has_reconnected: bool,
}

impl TopicCounter {
    /// Opens no connection yet.
    pub fn new(cluster: &Cluster) -> Result<Self, Error> {
        let control = Requester::new(cluster)?;
        let reader = Requester::with_purpose(cluster, Purpose::Subscriber)?;
        Ok(Self { control, reader, control_link: None, reader_link: None, has_reconnected: true })
    }

    /// The offset of the next event. The leader confirms it with a majority.
    pub fn log_end(&mut self) -> Result<u64, Error> {
        let last_offset = self.control.committed()?.last_offset;
        self.note_links();
        Ok(last_offset.next().0)
    }

    /// `None` before the first answer.
    pub fn cluster_id(&mut self) -> Option<ClusterId> {
        self.control.links().cluster_id()
    }

    /// The first event that was written at this time or later, or the next one. Doesn't wait for a future time.
    pub fn offset_at(&mut self, unix_ns: u64) -> Result<u64, Error> {
        self.control.ask(
            |request_id, _| ClientMessage::OffsetAt { request_id, unix_ns },
            |answer| judge_offset(answer, |offset| offset),
        )
    }

    /// The rules of the archive that concern this client.
    pub fn read_rules(&mut self) -> Result<ArchiveRules, Error> {
        Ok(self.control.archive_state()?.rules)
    }

    /// The kept events that the leader's archive lacks, as far as it has reported them.
    pub fn fetch_archive_gaps(&mut self) -> Result<Vec<Span>, Error> {
        let members = self.control.archive_state()?.members;
        let leader = self.control.links().leader();
        let own = members.into_iter().find(|member| Some(member.node) == leader);
        Ok(own.map_or_else(Vec::new, |member| member.report.gaps))
    }

    /// The last archived event of each matching topic in this span. A gap in it is an error.
    pub fn count_archived(&mut self, filter: &str, span: Span) -> Result<Vec<(String, u64)>, Error> {
        let rows = self.control.count_archived(filter, span)?.rows.into_iter();
        Ok(rows.map(|(topic, ArchivedTopic { row, .. })| (topic.into(), row.last_offset.0)).collect())
    }

    /// Counts from a committed event on. Zero: from the oldest one that is kept.
    pub fn count(&mut self, offset: u64) -> Result<CountedPart, Error> {
        let part = self.reader.read_topics("", Offset(offset))?;
        self.note_links();
        let last_offsets = part.rows.into_iter().map(|(topic, row)| (topic, row.last_offset.0)).collect();
        Ok(CountedPart { first_offset: part.first_offset.0, next_offset: part.next_offset.0, last_offsets })
    }

    /// Fails unless the counts include this topic. Each node has its own clients file, so only the nodes that count can say.
    pub fn check_counted(&mut self, cluster: &Cluster, topic: &str) -> Result<(), Error> {
        let permissions = self.control.fetch_permissions(topic)?;
        self.note_links();
        let Some(control) = self.control_link.filter(|_| !self.has_reconnected) else {
            return Err(Error::NotReady {
                text: "the connection to the leader has changed; try again".to_owned(),
            });
        };
        let leader = self.control.links().address_of(control);
        if !permissions.may_read {
            let text =
                format!("it may not read '{topic}' at the leader; give all nodes the same clients file");
            return Err(Error::Refused { server: leader, text });
        }
        let counting = self.reader_link.map_or(leader, |link| self.reader.links().address_of(link));
        if counting != leader {
            let mut at_node = cluster.clone();
            at_node.servers = Cluster::at(&[counting])?.servers;
            // The subscription only tests the permission at the counting node, and is dropped at once.
            at_node.subscribe(StartAt::Latest, topic)?;
        }
        Ok(())
    }

    /// Remembers the current connections, and sets `has_reconnected` if one of them has changed.
    fn note_links(&mut self) {
        let to_leader = |links: &Links| links.leader().and_then(|leader| links.of_node(leader));
        let control = self.control.links();
        let reader = self.reader.links();
        let control_link = to_leader(control);
        let reader_link = reader.only_server().or(to_leader(reader));

        self.has_reconnected |= self.control_link.is_some() && self.control_link != control_link;
        self.has_reconnected |= self.reader_link.is_some() && self.reader_link != reader_link;
        self.control_link = control_link;
        self.reader_link = reader_link;
    }
}
