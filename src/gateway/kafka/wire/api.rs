//! The kinds of requests with their versions, and the error codes.
//!
//! The gateway offers these versions to Kafka clients. Only versions without tagged fields are offered, except ApiVersions 3.

use std::borrow::Cow;
use std::ops::RangeInclusive;

macro_rules! apis {
    ($($name:ident = $key:literal, $versions:expr;)*) => {
        /// A kind of request. The names and numbers are Kafka's.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[allow(clippy::enum_variant_names, reason = "Kafka calls one request ApiVersions")]
        pub enum Api {
            $($name = $key,)*
        }

        impl Api {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The versions that are offered.
            pub const fn versions(self) -> RangeInclusive<i16> {
                match self {
                    $(Self::$name => $versions,)*
                }
            }
        }
    };
}

apis! {
    // If these began at 3, librdkafka 2.0 would not compress. Only batches of format 2 are accepted.
    Produce = 0, 0..=8;
    Fetch = 1, 4..=11;
    ListOffsets = 2, 1..=5;
    Metadata = 3, 0..=8;
    // Older releases of sarama send version 1, whatever is offered.
    OffsetCommit = 8, 1..=7;
    OffsetFetch = 9, 1..=5;
    FindCoordinator = 10, 0..=2;
    JoinGroup = 11, 0..=5;
    Heartbeat = 12, 0..=3;
    LeaveGroup = 13, 0..=3;
    SyncGroup = 14, 0..=3;
    DescribeGroups = 15, 0..=4;
    ListGroups = 16, 0..=2;
    SaslHandshake = 17, 0..=1;
    ApiVersions = 18, 0..=3;
    CreateTopics = 19, 2..=4;
    DeleteTopics = 20, 0..=3;
    InitProducerId = 22, 0..=1;
    DescribeConfigs = 32, 1..=3;
    AlterConfigs = 33, 0..=1;
    SaslAuthenticate = 36, 0..=1;
    CreatePartitions = 37, 0..=1;
    DeleteGroups = 42, 0..=1;
    IncrementalAlterConfigs = 44, 0..=0;
}

/// An error code. The names and numbers are Kafka's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Code {
    OffsetOutOfRange = 1,
    CorruptMessage = 2,
    UnknownTopicOrPartition = 3,
    /// Clients try again.
    LeaderNotAvailable = 5,
    /// Clients try again.
    NotLeader = 6,
    RequestTimedOut = 7,
    MessageTooLarge = 10,
    /// Clients try again.
    CoordinatorLoadInProgress = 14,
    NotCoordinator = 16,
    InvalidTopic = 17,
    IllegalGeneration = 22,
    InconsistentGroupProtocol = 23,
    InvalidGroupId = 24,
    UnknownMemberId = 25,
    InvalidSessionTimeout = 26,
    RebalanceInProgress = 27,
    TopicAuthorizationFailed = 29,
    GroupAuthorizationFailed = 30,
    InvalidTimestamp = 32,
    UnsupportedSaslMechanism = 33,
    IllegalSaslState = 34,
    UnsupportedVersion = 35,
    TopicAlreadyExists = 36,
    InvalidPartitions = 37,
    InvalidReplicationFactor = 38,
    InvalidConfig = 40,
    InvalidRequest = 42,
    PolicyViolation = 44,
    OutOfOrderSequenceNumber = 45,
    InvalidProducerEpoch = 47,
    TransactionalIdAuthorizationFailed = 53,
    SaslAuthenticationFailed = 58,
    NonEmptyGroup = 68,
    GroupIdNotFound = 69,
    TopicDeletionDisabled = 73,
    MemberIdRequired = 79,
    GroupMaxSizeReached = 81,
    FencedInstanceId = 82,
    InvalidRecord = 87,
}

/// An error for the client. Only some responses have a field for the text.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    pub code: Code,
    pub text: Cow<'static, str>,
}

impl Code {
    pub fn because(self, text: impl Into<Cow<'static, str>>) -> Refusal {
        Refusal { code: self, text: text.into() }
    }
}

impl Refusal {
    pub fn of_transactions() -> Self {
        Code::TransactionalIdAuthorizationFailed
            .because("the gateway has no Kafka transactions; remove transactional.id")
    }

    pub fn of_read_only() -> Self {
        Code::TopicAuthorizationFailed
            .because("this tercet kafka is read-only; start it with --allow-publish")
    }

    pub fn of_partition() -> Self {
        Code::UnknownTopicOrPartition.because("the topic has no such partition; ask for its metadata again")
    }

    pub fn of_topic_name() -> Self {
        Code::InvalidTopic.because(
            "bad topic; use 1 to 249 letters, digits, '.', '_' and '-', and not the prefix 'tercet.later.'",
        )
    }
}
