//! The parts that both handshakes share: protocol versions, flags and refusal codes.
//!
//! A rolling upgrade mixes two releases, and an unknown message closes the connection. So a release speaks its own protocol and that of
//! the previous release, and refuses all others. Both ends offer their versions, and use the newest common one.

use super::{Field, Fields, ProtocolError, wire_enum};
use crate::base::bytes::ByteWriter;
use crate::base::clock::NS_PER_S;
use crate::base::limits::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN};

/// Largest frame that a node accepts before the handshake is done.
pub const HELLO_FRAME_BYTES_MAX: usize = 4096;
/// Longest time from the start of a connection to the end of its handshake.
pub const HANDSHAKE_TIMEOUT_NS: u64 = 2 * NS_PER_S;
/// Longest text for people in a message. Longer texts are shortened.
pub const TEXT_BYTES_MAX: usize = 200;
/// The same for the error of a request or a publish. It has space for a command with a consumer's longest filter.
pub const ERROR_TEXT_BYTES_MAX: usize = 4096;

/// The protocol of a connection. Its version is the cluster version of its release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u16)]
pub enum Protocol {
    /// `protocol/previous.rs` has the messages that differ.
    Previous = CLUSTER_VERSION_MIN as u16,
    Current = CLUSTER_VERSION_MAX as u16,
}

impl Protocol {
    /// The number on the wire.
    pub const fn version(self) -> u16 {
        self as u16
    }

    /// The newest cluster version that a node with this protocol supports.
    pub const fn cluster_version(self) -> u32 {
        self as u32
    }
}

const WANTS_STARTS: u64 = 1 << 28;
const WANTS_SHARED_MEMORY: u64 = 1 << 30;
const PROCESS_TAG_SHIFT: u32 = 48;

/// The eight bytes after the protocol versions, in a hello and in its reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HelloFlags {
    /// Only in a client's hello: it wants `starts` before the reply.
    pub wants_starts: bool,
    /// Only in a client's hello: it wants an `invitation` to shared memory before the reply.
    pub wants_shared_memory: bool,
    /// Only between nodes: a random number of the sender's process.
    pub process_tag: u16,
    /// All other bits, which a receiver ignores. Release 0.6 sets the bits 0 to 27, and 29.
    pub unknown_bits: u64,
}

impl HelloFlags {
    /// The flags of this build, without a request or a tag.
    pub const OURS: Self =
        Self { wants_starts: false, wants_shared_memory: false, process_tag: 0, unknown_bits: 0 };

    pub const fn from_bits(bits: u64) -> Self {
        Self {
            wants_starts: bits & WANTS_STARTS != 0,
            wants_shared_memory: bits & WANTS_SHARED_MEMORY != 0,
            process_tag: (bits >> PROCESS_TAG_SHIFT) as u16,
            unknown_bits: bits & !(WANTS_STARTS | WANTS_SHARED_MEMORY | u64::MAX << PROCESS_TAG_SHIFT),
        }
    }
}

impl Field<'_> for HelloFlags {
    fn put(&self, out: &mut impl ByteWriter) {
        let starts = if self.wants_starts { WANTS_STARTS } else { 0 };
        let shared_memory = if self.wants_shared_memory { WANTS_SHARED_MEMORY } else { 0 };
        let tag = u64::from(self.process_tag) << PROCESS_TAG_SHIFT;
        out.put_u64(self.unknown_bits | starts | shared_memory | tag);
    }

    fn read(f: &mut Fields<'_>, name: &'static str) -> Result<Self, ProtocolError> {
        f.u64(name).map(Self::from_bits)
    }
}

/// The protocol versions that one end supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProtocolOffer {
    pub protocol_min: u16,
    pub protocol_max: u16,
    pub flags: HelloFlags,
}

impl ProtocolOffer {
    /// All versions of this build.
    pub const OURS: Self = Self::up_to(Protocol::Current);

    pub const fn up_to(newest: Protocol) -> Self {
        Self {
            protocol_min: Protocol::Previous.version(),
            protocol_max: newest.version(),
            flags: HelloFlags::OURS,
        }
    }

    /// The choice in the reply to a hello. The receiver checks it like an offer.
    pub const fn chosen(protocol: u16, flags: HelloFlags) -> Self {
        Self { protocol_min: protocol, protocol_max: protocol, flags }
    }

    const fn contains(self, protocol: Protocol) -> bool {
        self.protocol_min <= protocol.version() && protocol.version() <= self.protocol_max
    }
}

impl Field<'_> for ProtocolOffer {
    fn put(&self, out: &mut impl ByteWriter) {
        out.put_u16(self.protocol_min);
        out.put_u16(self.protocol_max);
        self.flags.put(out);
    }

    fn read(f: &mut Fields<'_>, _: &'static str) -> Result<Self, ProtocolError> {
        let protocol_min = f.u16("protocol_min")?;
        let protocol_max = f.u16("protocol_max")?;
        if protocol_min > protocol_max {
            return Err(f.bad_field("protocol_max", u64::from(protocol_max)));
        }
        Ok(Self { protocol_min, protocol_max, flags: HelloFlags::read(f, "flags")? })
    }
}

/// Why two ends have no common protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReleaseGap {
    /// The other end is older than the previous release. A node of that release that is held at an older cluster version looks the same.
    TooOld,
    /// This end is too old for the other one.
    TooNew,
}

/// Finds the newest common protocol (rule 16).
///
/// # Errors
/// There is none.
pub fn negotiate(ours: ProtocolOffer, theirs: ProtocolOffer) -> Result<Protocol, ReleaseGap> {
    let is_common = |protocol: &Protocol| ours.contains(*protocol) && theirs.contains(*protocol);
    let gap = if theirs.protocol_min > ours.protocol_max { ReleaseGap::TooNew } else { ReleaseGap::TooOld };
    [Protocol::Current, Protocol::Previous].into_iter().find(is_common).ok_or(gap)
}

wire_enum! {
    /// The reason why a node refused a handshake. It closes the connection afterwards.
    RefuseCode {
        /// The other end belongs to another cluster, for example because an address was reused (PITFALLS 47).
        WrongCluster = 1,
        /// The connecting node expected another node at this address.
        WrongNode = 2,
        /// The connecting node has another incarnation than the accepted one: its data directory was reformatted
        /// (PITFALLS 48).
        IncarnationMismatch = 3,
        /// The two nodes are configured with different durabilities.
        DurabilityMismatch = 4,
        /// The two ends have no common protocol version.
        ProtocolRange = 5,
        /// The connecting node isn't a member of the cluster.
        UnknownMember = 6,
        /// The hello can't be decoded.
        Malformed = 7,
        /// The cluster uses a version that one of the two nodes doesn't support.
        ClusterVersionMismatch = 8,
        /// The node doesn't have this Raft group.
        UnknownGroup = 9,
        /// The node has too many connections.
        TooManyConnections = 10,
        /// The node is shutting down.
        Draining = 11,
        /// The node is still starting, or is no member of its cluster, or not yet.
        NotReady = 12,
        /// The connecting node's data directory is older than at its last connection: it was restored from a copy.
        RolledBack = 13,
        /// The connecting node's data directory is a copy, and the original runs.
        Copy = 14,
    }
}

impl RefuseCode {
    /// Whether a later attempt may succeed without a change of the configuration.
    pub const fn is_transient(self) -> bool {
        matches!(self, Self::TooManyConnections | Self::Draining | Self::NotReady)
    }
}
