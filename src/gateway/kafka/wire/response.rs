//! Encodes responses. Each function continues what [`Header::begin_response`](super::Header::begin_response) has begun.
//!
//! The functions write the fields in the order of Kafka's protocol, and send nothing. The number in `since` and `throttle_since` is
//! the first version with that field. Only `fetch` changes its partitions: it moves their batches out, to avoid a copy.

use super::api::{Api, Code, Refusal};
use super::fields::Writer;
use super::request::{Caller, ConfigChanges, ConfigQuery, Partition};

/// The value of fields that list what a client may do.
const OPERATIONS_UNKNOWN: i32 = i32::MIN;
/// Without a leader's epoch, clients don't check whether the log was truncated.
const NO_EPOCH: i32 = -1;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Broker {
    pub id: i32,
    pub host: String,
    pub port: u16,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Fetched {
    pub high_watermark: u64,
    pub log_start: u64,
    pub batches: Vec<u8>,
}

/// The result of a search for an offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Found {
    pub offset: Option<u64>,
    pub timestamp_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Member {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub metadata: Vec<u8>,
    pub assignment: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Joined {
    pub generation: i32,
    pub protocol: String,
    pub leader_id: String,
    pub member_id: String,
    /// Only the leader gets them.
    pub members: Vec<Member>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupDescription {
    pub state: &'static str,
    pub protocol_type: String,
    pub protocol: String,
    pub members: Vec<Member>,
}

impl Writer {
    /// Clients are never throttled.
    fn throttle_since(&mut self, version: i16) -> &mut Self {
        self.since(version, |w| w.i32(0))
    }

    fn code(&mut self, code: Option<Code>) -> &mut Self {
        self.i16(code.map_or(0, |code| code as i16))
    }

    fn code_of<T>(&mut self, result: &Result<T, Refusal>) -> &mut Self {
        self.code(result.as_ref().err().map(|refusal| refusal.code))
    }

    fn text_of<T>(&mut self, result: &Result<T, Refusal>) -> &mut Self {
        self.nullable_string(result.as_ref().err().map(|refusal| &*refusal.text))
    }

    fn offset(&mut self, offset: Option<u64>) -> &mut Self {
        self.i64(offset.map_or(-1, u64::cast_signed))
    }

    fn broker(&mut self, broker: &Broker) -> &mut Self {
        self.i32(broker.id).string(&broker.host).i32(broker.port.into())
    }

    fn empty_array(&mut self) -> &mut Self {
        self.i32(0)
    }

    /// An array of topics, each with an array of partitions.
    fn partitions<S: AsRef<str>, T>(
        &mut self,
        all: &mut [Partition<S, T>],
        mut write: impl for<'w> FnMut(&'w mut Self, &mut T) -> &'w mut Self,
    ) -> &mut Self {
        let topics: Vec<_> =
            all.chunk_by_mut(|one, next| one.topic.as_ref() == next.topic.as_ref()).collect();
        self.array(topics, |w, partitions| {
            w.string(partitions[0].topic.as_ref());
            w.array(partitions, |w, partition| write(w.i32(partition.index), &mut partition.value))
        })
    }
}

pub fn api_versions(w: &mut Writer) {
    let is_offered = Api::ApiVersions.versions().contains(&w.version);
    // A client with an unknown version gets the error in the format of version 0, which every client can read.
    w.version = if is_offered { w.version } else { 0 };
    w.code((!is_offered).then_some(Code::UnsupportedVersion));
    // Version 3 has a short count, and the number of tagged fields after each item and at the end.
    if w.version >= 3 {
        w.i8(Api::ALL.len() as i8 + 1)
    } else {
        w.i32(Api::ALL.len() as i32)
    };
    for api in Api::ALL {
        w.i16(*api as i16).i16(*api.versions().start()).i16(*api.versions().end()).since(3, |w| w.i8(0));
    }
    w.throttle_since(1).since(3, |w| w.i8(0));
}

pub fn sasl_handshake(w: &mut Writer, error: Option<Code>, mechanisms: &[&str]) {
    w.code(error).array(mechanisms, |w, name| w.string(name));
}

pub fn sasl_authenticate(w: &mut Writer, result: &Result<(), Refusal>) {
    // The session never expires.
    w.code_of(result).text_of(result).bytes(&[]).since(1, |w| w.i64(0));
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Metadata<'a> {
    pub brokers: Vec<&'a Broker>,
    pub cluster_id: Option<String>,
    pub controller: i32,
    pub topics: Vec<TopicMetadata>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicMetadata {
    pub name: String,
    pub layout: Result<Layout, Code>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Layout {
    pub partitions: i32,
    /// The id of the broker that serves all partitions. `None`: clients must ask again.
    pub leader: Option<i32>,
}

pub fn metadata(w: &mut Writer, Metadata { brokers, cluster_id, controller, topics }: &Metadata<'_>) {
    w.throttle_since(3).array(brokers, |w, broker| w.broker(broker).since(1, |w| w.nullable_string(None)));
    w.since(2, |w| w.nullable_string(cluster_id.as_deref())).since(1, |w| w.i32(*controller));
    w.array(topics, |w, TopicMetadata { name, layout }| {
        // The zero says that the topic is not internal.
        w.code(layout.err()).string(name).since(1, |w| w.i8(0));
        let Layout { partitions, leader } = layout.unwrap_or(Layout { partitions: 0, leader: None });
        w.array(0..partitions, |w, index| {
            w.code(leader.is_none().then_some(Code::LeaderNotAvailable)).i32(index).i32(leader.unwrap_or(-1));
            w.since(7, |w| w.i32(NO_EPOCH));
            // The replicas: all, those in sync, and those that are offline.
            w.array(leader, Writer::i32).array(leader, Writer::i32).since(5, Writer::empty_array)
        });
        w.since(8, |w| w.i32(OPERATIONS_UNKNOWN))
    });
    w.since(8, |w| w.i32(OPERATIONS_UNKNOWN));
}

/// The answer for one topic of CreateTopics, CreatePartitions or DeleteTopics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicResult<'a> {
    pub name: &'a str,
    pub result: Result<(), Refusal>,
}

/// Also answers CreatePartitions.
pub fn create_topics(w: &mut Writer, topics: &[TopicResult<'_>]) {
    w.throttle_since(0)
        .array(topics, |w, TopicResult { name, result }| w.string(name).code_of(result).text_of(result));
}

pub fn delete_topics(w: &mut Writer, topics: &[TopicResult<'_>]) {
    w.throttle_since(1).array(topics, |w, TopicResult { name, result }| w.string(name).code_of(result));
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    pub name: &'static str,
    pub value: String,
    pub is_read_only: bool,
    /// No client has set it for this topic.
    pub is_default: bool,
}

pub type Configs = Result<Vec<Config>, Refusal>;

pub fn describe_configs(w: &mut Writer, results: &[(&ConfigQuery<'_>, Configs)]) {
    const DYNAMIC_TOPIC_CONFIG: i8 = 1;
    const DEFAULT_CONFIG: i8 = 5;
    w.throttle_since(0).array(results, |w, (query, configs)| {
        w.code_of(configs).text_of(configs).i8(query.resource_type).string(query.name);
        w.array(configs.as_deref().unwrap_or_default(), |w, config| {
            let source = if config.is_default { DEFAULT_CONFIG } else { DYNAMIC_TOPIC_CONFIG };
            w.string(config.name).string(&config.value).i8(config.is_read_only.into()).i8(source);
            // It is no secret, and has no synonyms, type or documentation.
            w.i8(0).empty_array().since(3, |w| w.i8(0).nullable_string(None))
        })
    });
}

pub fn alter_configs(w: &mut Writer, results: &[(&ConfigChanges<'_>, Result<(), Refusal>)]) {
    w.throttle_since(0).array(results, |w, (resource, result)| {
        w.code_of(result).text_of(result).i8(resource.resource_type).string(resource.name)
    });
}

pub fn init_producer_id(w: &mut Writer, id: Result<i64, Code>) {
    // The last field is the epoch, which is 0 for a new producer id.
    w.throttle_since(0).code(id.err()).i64(id.unwrap_or(-1)).i16(id.map_or(-1, |_| 0));
}

/// The first offset of a batch. `None`: its offsets are not consecutive, or it is a duplicate whose offsets are forgotten.
pub type Produced = Result<Option<u64>, Refusal>;

pub fn produce(w: &mut Writer, batches: &mut [Partition<String, Produced>]) {
    w.partitions(batches, |w, result| {
        w.code_of(result).offset(result.as_ref().ok().copied().flatten());
        // The broker's time, the start of the log, and errors of single records.
        w.since(2, |w| w.i64(-1)).since(5, |w| w.i64(-1)).since(8, |w| w.empty_array().text_of(result))
    });
    w.throttle_since(1);
}

pub fn fetch(w: &mut Writer, partitions: &mut [Partition<&str, Result<Fetched, Code>>]) {
    // There is no fetch session.
    w.throttle_since(1).since(7, |w| w.code(None).i32(0));
    w.partitions(partitions, |w, result| {
        let fetched = result.as_ref().ok();
        let end = fetched.map(|it| it.high_watermark);
        let start = fetched.map(|it| it.log_start);
        // Without transactions, the last stable offset equals the high watermark.
        w.code(result.as_ref().err().copied()).offset(end).offset(end).since(5, |w| w.offset(start));
        // There are no aborted transactions, and no preferred replica.
        w.empty_array().since(11, |w| w.i32(-1));
        w.owned_bytes(result.as_mut().map(|it| std::mem::take(&mut it.batches)).unwrap_or_default())
    });
}

pub fn list_offsets(w: &mut Writer, partitions: &mut [Partition<&str, Result<Found, Code>>]) {
    w.throttle_since(2).partitions(partitions, |w, result| {
        let found = result.unwrap_or_default();
        w.code(result.err()).offset(found.timestamp_ms).offset(found.offset).since(4, |w| w.i32(NO_EPOCH))
    });
}

pub fn find_coordinator(w: &mut Writer, result: &Result<&Broker, Refusal>) {
    let none = Broker { id: -1, host: String::new(), port: 0 };
    w.throttle_since(1).code_of(result).since(1, |w| w.text_of(result));
    w.broker(result.as_deref().unwrap_or(&none));
}

/// A result without a generation gives a new member its id.
pub fn join_group(w: &mut Writer, result: Result<Joined, Code>) {
    let code = result.as_ref().map(|joined| (joined.generation < 0).then_some(Code::MemberIdRequired));
    w.throttle_since(2).code(code.unwrap_or_else(|code| Some(*code)));
    let joined = result.unwrap_or_else(|_| Joined { generation: -1, ..Joined::default() });
    w.i32(joined.generation).string(&joined.protocol).string(&joined.leader_id).string(&joined.member_id);
    w.array(joined.members, |w, member| {
        w.string(&member.id).since(5, |w| w.nullable_string(member.instance_id.as_deref()));
        w.owned_bytes(member.metadata)
    });
}

pub fn sync_group(w: &mut Writer, assignment: Result<Vec<u8>, Code>) {
    w.throttle_since(1).code(assignment.as_ref().err().copied()).owned_bytes(assignment.unwrap_or_default());
}

pub fn heartbeat(w: &mut Writer, result: Result<(), Code>) {
    w.throttle_since(1).code(result.err());
}

pub fn leave_group(w: &mut Writer, members: &[(Caller<'_>, Result<(), Code>)]) {
    // From version 3 on, each member has its own code, and only `NotCoordinator` fails the whole request.
    let is_single = w.version < 3;
    let mut errors = members.iter().filter_map(|(_, result)| result.err());
    w.throttle_since(1).code(errors.find(|code| is_single || *code == Code::NotCoordinator));
    w.since(3, |w| {
        w.array(members, |w, (member, result)| {
            w.string(member.member_id).nullable_string(member.instance_id).code(result.err())
        })
    });
}

pub fn offset_commit(w: &mut Writer, partitions: &mut [Partition<&str, Result<(), Code>>]) {
    w.throttle_since(3).partitions(partitions, |w, result| w.code(result.err()));
}

/// The offset that a group has committed, if any.
pub type Committed = Result<Option<u64>, Code>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupOffsets {
    /// The error of the whole request.
    pub error: Option<Code>,
    pub partitions: Vec<Partition<String, Committed>>,
}

pub fn offset_fetch(w: &mut Writer, GroupOffsets { error, partitions }: &mut GroupOffsets) {
    w.throttle_since(3).partitions(partitions, |w, result| {
        w.offset(result.ok().flatten()).since(5, |w| w.i32(NO_EPOCH)).string("").code(result.err())
    });
    w.since(2, |w| w.code(*error));
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedGroup {
    pub id: String,
    pub protocol_type: String,
}

pub fn list_groups(w: &mut Writer, groups: Result<Vec<ListedGroup>, Code>) {
    w.throttle_since(1).code(groups.as_ref().err().copied());
    w.array(groups.unwrap_or_default(), |w, group| w.string(&group.id).string(&group.protocol_type));
}

pub fn describe_groups(w: &mut Writer, groups: Vec<(&str, Result<GroupDescription, Code>)>) {
    w.throttle_since(1).array(groups, |w, (name, result)| {
        w.code(result.as_ref().err().copied());
        let group = result.unwrap_or_default();
        w.string(name).string(group.state).string(&group.protocol_type).string(&group.protocol);
        w.array(group.members, |w, member| {
            w.string(&member.id).since(4, |w| w.nullable_string(member.instance_id.as_deref()));
            w.string(&member.client_id).string(&member.host);
            w.owned_bytes(member.metadata).owned_bytes(member.assignment)
        });
        w.since(3, |w| w.i32(OPERATIONS_UNKNOWN))
    });
}

pub fn delete_groups(w: &mut Writer, groups: &[(&str, Result<(), Code>)]) {
    w.throttle_since(0).array(groups, |w, (name, result)| w.string(name).code(result.err()));
}
