//! Decodes requests. They borrow from the received bytes, and lack the fields that the gateway ignores.
//!
//! The order of the fields, and the versions that have them, are those of Kafka's protocol. Decoding changes only the `Reader`.
//!
//! A [`Header`] also encodes the beginning of a response, or of a request for the gateway's own checks.

use super::api::{Api, Refusal};
use super::fields::{Malformed, Reader, Writer};
use super::{PARTITIONS_MAX, is_valid_topic};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header<'a> {
    pub key: i16,
    pub version: i16,
    pub correlation_id: i32,
    pub client_id: &'a str,
}

/// Why a request can't be answered. The text continues 'the client sent'.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestError {
    #[error("a malformed request: {0}; check that it is a Kafka client")]
    Malformed(#[from] Malformed),
    #[error("a request with the key {0}, which is not offered; turn off the feature that needs it")]
    UnknownKey(i16),
    #[error(
        "{api:?} {version}, but only {} to {} are offered; {}",
        api.versions().start(),
        api.versions().end(),
        if (*api, *version) == (Api::Fetch, 12) {
            "if it is librdkafka 2.6.0, upgrade it"
        } else {
            "set its version of Kafka to 2.1"
        }
    )]
    UnknownVersion { api: Api, version: i16 },
}

/// A request's or response's part for one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Partition<S, T> {
    pub topic: S,
    pub index: i32,
    pub value: T,
}

/// The key of all that the gateway knows about a partition.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PartitionId {
    pub topic: String,
    pub index: i32,
}

impl PartitionId {
    /// The partition whose producers and consumers have this end of their names.
    pub fn of_name(name: &str) -> Option<Self> {
        let (topic, index) = name.split_once(':').unwrap_or((name, "0"));
        let id = Self { topic: topic.to_owned(), index: index.parse().ok()? };
        (is_valid_topic(topic) && (0..PARTITIONS_MAX).contains(&id.index) && id.name() == name).then_some(id)
    }

    /// The end of the names of its producers and consumers: `TOPIC` for partition 0, and `TOPIC:n` for the others.
    pub fn name(&self) -> String {
        match self.index {
            0 => self.topic.clone(),
            index => format!("{}:{index}", self.topic),
        }
    }
}

impl<'a, T> Partition<&'a str, T> {
    pub fn id(&self) -> PartitionId {
        PartitionId { topic: self.topic.to_owned(), index: self.index }
    }

    pub const fn with<U>(&self, value: U) -> Partition<&'a str, U> {
        Partition { topic: self.topic, index: self.index, value }
    }

    /// Whether any topic can have this name and this partition.
    pub fn check(&self) -> Result<(), Refusal> {
        match self.index {
            _ if !is_valid_topic(self.topic) => Err(Refusal::of_topic_name()),
            0..PARTITIONS_MAX => Ok(()),
            _ => Err(Refusal::of_partition()),
        }
    }
}

type Partitions<'a, T> = Vec<Partition<&'a str, T>>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Produce<'a> {
    pub is_transactional: bool,
    /// False with `acks=0`.
    pub wants_response: bool,
    /// A repeated batch has the same timestamps. kafkajs takes new ones, and uses versions below 8.
    pub repeats_timestamps: bool,
    pub batches: Partitions<'a, &'a [u8]>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fetch<'a> {
    pub wait_ms: i32,
    pub bytes_min: i32,
    pub bytes_max: i32,
    /// The client hides control batches from its program. kafka-python 2.0 and kafka-go don't, and they use versions below 11.
    pub takes_empty_batches: bool,
    pub partitions: Partitions<'a, FetchFrom>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchFrom {
    pub offset: i64,
    pub bytes_max: i32,
}

/// The member of a group that sends a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller<'a> {
    pub group: &'a str,
    /// Negative: the caller is no member, or its request (JoinGroup, LeaveGroup) has no generation.
    pub generation: i32,
    pub member_id: &'a str,
    /// The `group.instance.id` of a static member, which stays the same when the member restarts.
    pub instance_id: Option<&'a str>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Join<'a> {
    pub caller: Caller<'a>,
    pub session_timeout_ms: i32,
    pub rebalance_timeout_ms: i32,
    pub protocol_type: &'a str,
    /// Names and metadata. The preferred one comes first.
    pub protocols: Vec<(&'a str, &'a [u8])>,
    /// A new member first asks for its id, and then joins again with that id.
    pub asks_for_id: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewTopic<'a> {
    pub name: &'a str,
    /// -1 stands for the default, as in the next field.
    pub partitions: i32,
    pub replicas: i16,
    pub configs: Vec<(&'a str, &'a str)>,
}

/// The number of partitions that CreatePartitions asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewCount<'a> {
    pub topic: &'a str,
    pub partitions: i32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigQuery<'a> {
    pub resource_type: i8,
    pub name: &'a str,
    /// Empty: all.
    pub keys: Vec<&'a str>,
}

/// The changes of one topic or broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigChanges<'a> {
    pub resource_type: i8,
    pub name: &'a str,
    /// False: the settings that the request doesn't name get their defaults.
    pub is_incremental: bool,
    pub changes: Vec<ConfigChange<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConfigChange<'a> {
    pub name: &'a str,
    pub operation: Operation,
    pub value: &'a str,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    Set,
    Delete,
    /// Adds to a list.
    Append,
    /// Removes from a list.
    Subtract,
    Unknown,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request<'a> {
    ApiVersions,
    SaslHandshake {
        mechanism: &'a str,
    },
    SaslAuthenticate {
        token: &'a [u8],
    },
    /// `None`: all topics.
    Metadata {
        topics: Option<Vec<&'a str>>,
        creates_topics: bool,
    },
    CreateTopics {
        topics: Vec<NewTopic<'a>>,
        timeout_ms: i32,
        only_validates: bool,
    },
    CreatePartitions {
        counts: Vec<NewCount<'a>>,
        timeout_ms: i32,
        only_validates: bool,
    },
    DeleteTopics {
        topics: Vec<&'a str>,
        timeout_ms: i32,
    },
    DescribeConfigs(Vec<ConfigQuery<'a>>),
    /// Also stands for IncrementalAlterConfigs.
    AlterConfigs {
        resources: Vec<ConfigChanges<'a>>,
        only_validates: bool,
    },
    InitProducerId {
        is_transactional: bool,
    },
    Produce(Produce<'a>),
    Fetch(Fetch<'a>),
    /// With times in milliseconds; -1 is the latest offset, and -2 the earliest.
    ListOffsets(Partitions<'a, i64>),
    FindCoordinator {
        group: &'a str,
        is_transactional: bool,
    },
    JoinGroup(Join<'a>),
    /// The list has the assignment of each member.
    SyncGroup(Caller<'a>, Vec<(&'a str, &'a [u8])>),
    Heartbeat(Caller<'a>),
    LeaveGroup(Vec<Caller<'a>>),
    OffsetCommit(Caller<'a>, Partitions<'a, i64>),
    /// `None`: all that have an offset.
    OffsetFetch {
        group: &'a str,
        partitions: Option<Partitions<'a, ()>>,
    },
    ListGroups,
    DescribeGroups(Vec<&'a str>),
    DeleteGroups(Vec<&'a str>),
}

impl<'a> Header<'a> {
    pub fn decode(r: &mut Reader<'a>) -> Result<Self, Malformed> {
        Ok(Self { key: r.i16()?, version: r.i16()?, correlation_id: r.i32()?, client_id: r.string()? })
    }

    /// The beginning of this request.
    pub fn begin_request(&self) -> Writer {
        let mut w = Writer::new(self.version);
        w.i16(self.key).i16(self.version).i32(self.correlation_id).string(self.client_id);
        w
    }

    /// The beginning of its response.
    pub fn begin_response(&self) -> Writer {
        let mut w = Writer::new(self.version);
        w.i32(self.correlation_id);
        w
    }
}

impl<'a> Request<'a> {
    /// Decodes what follows the header.
    pub fn decode(header: &Header<'_>, r: &mut Reader<'a>) -> Result<Self, RequestError> {
        let api = Api::ALL.iter().find(|api| **api as i16 == header.key);
        let api = *api.ok_or(RequestError::UnknownKey(header.key))?;
        let version = header.version;
        // Clients begin with their newest version of ApiVersions, and learn the others from its response.
        if api != Api::ApiVersions && !api.versions().contains(&version) {
            return Err(RequestError::UnknownVersion { api, version });
        }
        Ok(match api {
            Api::ApiVersions => Self::ApiVersions,
            Api::SaslHandshake => Self::SaslHandshake { mechanism: r.string()? },
            Api::SaslAuthenticate => Self::SaslAuthenticate { token: r.bytes()? },
            Api::Metadata => Self::Metadata {
                // In version 0, an empty list asks for all topics.
                topics: r.nullable_array(Reader::string)?.filter(|all| version > 0 || !all.is_empty()),
                creates_topics: version < 4 || r.i8()? != 0,
            },
            Api::CreateTopics => Self::CreateTopics {
                topics: r.array(read_new_topic)?,
                timeout_ms: r.i32()?,
                only_validates: r.i8()? != 0,
            },
            Api::CreatePartitions => Self::CreatePartitions {
                counts: r.array(read_new_count)?,
                timeout_ms: r.i32()?,
                only_validates: r.i8()? != 0,
            },
            Api::DescribeConfigs => Self::DescribeConfigs(r.array(|r| {
                Ok(ConfigQuery { resource_type: r.i8()?, name: r.string()?, keys: r.array(Reader::string)? })
            })?),
            Api::DeleteTopics => {
                Self::DeleteTopics { topics: r.array(Reader::string)?, timeout_ms: r.i32()? }
            }
            Api::AlterConfigs | Api::IncrementalAlterConfigs => Self::AlterConfigs {
                resources: r.array(|r| read_config_changes(r, api == Api::IncrementalAlterConfigs))?,
                only_validates: r.i8()? != 0,
            },
            Api::InitProducerId => Self::InitProducerId { is_transactional: !r.string()?.is_empty() },
            Api::Produce => Self::Produce(read_produce(r, version)?),
            Api::Fetch => Self::Fetch(read_fetch(r, version)?),
            Api::ListOffsets => {
                // Skips the replica id (4 bytes) and the isolation level (1), and in each partition the leader's epoch (4).
                r.take(if version >= 2 { 5 } else { 4 })?;
                let time = |r: &mut Reader<'a>| r.skip_if(version >= 4, 4).and_then(|()| r.i64());
                Self::ListOffsets(read_partitions(r, time)?.unwrap_or_default())
            }
            Api::FindCoordinator => {
                Self::FindCoordinator { group: r.string()?, is_transactional: version >= 1 && r.i8()? != 0 }
            }
            Api::JoinGroup => Self::JoinGroup(read_join(r, version)?),
            Api::SyncGroup => Self::SyncGroup(read_caller(r, version >= 3)?, r.array(read_named_bytes)?),
            Api::Heartbeat => Self::Heartbeat(read_caller(r, version >= 3)?),
            Api::LeaveGroup => {
                let group = r.string()?;
                let member = |r: &mut Reader<'a>| read_member(r, group, -1, version >= 3);
                Self::LeaveGroup(if version >= 3 { r.array(member)? } else { vec![member(r)?] })
            }
            Api::OffsetCommit => read_offset_commit(r, version)?,
            Api::OffsetFetch => {
                Self::OffsetFetch { group: r.string()?, partitions: read_partitions(r, |_| Ok(()))? }
            }
            Api::ListGroups => Self::ListGroups,
            Api::DescribeGroups => Self::DescribeGroups(r.array(Reader::string)?),
            Api::DeleteGroups => Self::DeleteGroups(r.array(Reader::string)?),
        })
    }
}

/// An array of topics, each with an array of partitions.
fn read_partitions<'a, T>(
    r: &mut Reader<'a>,
    mut value: impl FnMut(&mut Reader<'a>) -> Result<T, Malformed>,
) -> Result<Option<Partitions<'a, T>>, Malformed> {
    let mut all = Vec::new();
    let topics = r.nullable_array(|r| {
        let topic = r.string()?;
        all.append(&mut r.array(|r| Ok(Partition { topic, index: r.i32()?, value: value(r)? }))?);
        Ok(())
    })?;
    Ok(topics.map(|_| all))
}

fn read_produce<'a>(r: &mut Reader<'a>, version: i16) -> Result<Produce<'a>, Malformed> {
    let is_transactional = version >= 3 && !r.string()?.is_empty();
    let acks = r.i16()?;
    let _timeout_ms = r.i32()?;
    let batches = read_partitions(r, Reader::bytes)?.unwrap_or_default();
    Ok(Produce { is_transactional, wants_response: acks != 0, repeats_timestamps: version >= 8, batches })
}

fn read_fetch<'a>(r: &mut Reader<'a>, version: i16) -> Result<Fetch<'a>, Malformed> {
    let _replica = r.i32()?;
    let wait_ms = r.i32()?;
    let bytes_min = r.i32()?;
    let bytes_max = r.i32()?;
    let _isolation = r.i8()?;
    // Skips the id and the epoch of the fetch session.
    r.skip_if(version >= 7, 8)?;
    let partitions = read_partitions(r, |r| {
        // Skips the leader's epoch before the offset, and the start of a follower's log after it.
        r.skip_if(version >= 9, 4)?;
        let offset = r.i64()?;
        r.skip_if(version >= 5, 8)?;
        Ok(FetchFrom { offset, bytes_max: r.i32()? })
    })?;
    let partitions = partitions.unwrap_or_default();
    Ok(Fetch { wait_ms, bytes_min, bytes_max, takes_empty_batches: version >= 11, partitions })
}

fn read_new_topic<'a>(r: &mut Reader<'a>) -> Result<NewTopic<'a>, Malformed> {
    let name = r.string()?;
    let partitions = r.i32()?;
    let replicas = r.i16()?;
    // In place of these numbers, a client can name the brokers of each partition. Each node has all partitions anyway.
    let assigned = r.array(|r| r.i32().and_then(|_| r.array(Reader::i32)).map(drop))?;
    Ok(NewTopic {
        name,
        partitions: if assigned.is_empty() { partitions } else { assigned.len() as i32 },
        replicas: if assigned.is_empty() { replicas } else { -1 },
        configs: r.array(|r| Ok((r.string()?, r.string()?)))?,
    })
}

fn read_new_count<'a>(r: &mut Reader<'a>) -> Result<NewCount<'a>, Malformed> {
    let count = NewCount { topic: r.string()?, partitions: r.i32()? };
    let _brokers = r.nullable_array(|r| r.array(Reader::i32).map(drop))?;
    Ok(count)
}

fn read_config_changes<'a>(r: &mut Reader<'a>, is_incremental: bool) -> Result<ConfigChanges<'a>, Malformed> {
    let read_change = |r: &mut Reader<'a>| {
        let name = r.string()?;
        let number = if is_incremental { r.i8()? } else { 0 };
        let value = r.nullable_string()?;
        let operation = match (number, value) {
            (0, None) | (1, _) => Operation::Delete,
            (0, _) => Operation::Set,
            (2, _) => Operation::Append,
            (3, _) => Operation::Subtract,
            _ => Operation::Unknown,
        };
        Ok(ConfigChange { name, operation, value: value.unwrap_or_default() })
    };
    Ok(ConfigChanges {
        resource_type: r.i8()?,
        name: r.string()?,
        is_incremental,
        changes: r.array(read_change)?,
    })
}

fn read_named_bytes<'a>(r: &mut Reader<'a>) -> Result<(&'a str, &'a [u8]), Malformed> {
    Ok((r.string()?, r.bytes()?))
}

fn read_caller<'a>(r: &mut Reader<'a>, has_instance: bool) -> Result<Caller<'a>, Malformed> {
    let group = r.string()?;
    let generation = r.i32()?;
    read_member(r, group, generation, has_instance)
}

fn read_member<'a>(
    r: &mut Reader<'a>,
    group: &'a str,
    generation: i32,
    has_instance: bool,
) -> Result<Caller<'a>, Malformed> {
    let member_id = r.string()?;
    let instance_id = if has_instance { r.nullable_string()?.filter(|id| !id.is_empty()) } else { None };
    Ok(Caller { group, generation, member_id, instance_id })
}

fn read_join<'a>(r: &mut Reader<'a>, version: i16) -> Result<Join<'a>, Malformed> {
    let group = r.string()?;
    let session_timeout_ms = r.i32()?;
    Ok(Join {
        session_timeout_ms,
        rebalance_timeout_ms: if version >= 1 { r.i32()? } else { session_timeout_ms },
        caller: read_member(r, group, -1, version >= 5)?,
        protocol_type: r.string()?,
        protocols: r.array(read_named_bytes)?,
        asks_for_id: version >= 4,
    })
}

fn read_offset_commit<'a>(r: &mut Reader<'a>, version: i16) -> Result<Request<'a>, Malformed> {
    let caller = read_caller(r, version >= 7)?;
    // The time of retention.
    r.skip_if((2..=4).contains(&version), 8)?;
    let offsets = read_partitions(r, |r| {
        let offset = r.i64()?;
        // Skips the commit's timestamp, the leader's epoch, and the client's metadata.
        r.skip_if(version == 1, 8)?;
        r.skip_if(version >= 6, 4)?;
        r.nullable_string().map(|_| offset)
    })?;
    Ok(Request::OffsetCommit(caller, offsets.unwrap_or_default()))
}
