//! The body of a configuration entry: the members and the settings that all nodes of a cluster must share.
//!
//! These values are in the log, and not in settings files, so that all nodes change them at the same entry. The *cluster version*
//! says which features the log may contain. The *entry version* is the format of this body. From cluster version 10 on, both are the
//! same number. A build halts at an entry version that it doesn't know, so it never applies the log with the wrong rules
//! (decisions 0003 and 0006).
//!
//! Older configurations have the lowest entry version that fits them. Entry version 1 has no `producers_names_max`; it counts as zero.
//! Entries have version 3 in cluster version 2, and version 4 from cluster version 3 on. They have 5 with `ids_max`, 6 with standby
//! nodes, 7 with an archive, or 8 if its rules have a history.
//!
//! This file checks, encodes and decodes a configuration as a value. A changed copy has no effect until the leader appends it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::archive::ArchiveRules;
use super::error::EntryError;
use super::header::{
    ENTRY_VERSION, ENTRY_VERSION_ADDRESSES, ENTRY_VERSION_ARCHIVE, ENTRY_VERSION_CONSUMERS,
    ENTRY_VERSION_HISTORY, ENTRY_VERSION_IDS, ENTRY_VERSION_NAMES, ENTRY_VERSION_OF_CLUSTER,
    ENTRY_VERSION_STANDBYS,
};
use super::id_rules::IdRules;
use super::log_history::{JUMPS_SINCE, LogHistory, ORIGINS_SINCE};
use super::names::{decode_name, validate_name};
use super::skips::{SKIPS_SINCE, Skips};
use crate::base::address::Address;
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::durability::Durability;
use crate::base::ids::{COUNTER_MAX, ClusterId, Incarnation, LogIndex, NodeId, Offset};
use crate::base::layout::layout;
use crate::base::limits::{CLUSTER_VERSION_MAX, IDS_MAX, NODES_MAX};

/// The first cluster version whose configurations contain addresses.
const ADDRESSES_SINCE: u32 = 2;
/// The first cluster version with consumers.
const CONSUMERS_SINCE: u32 = 3;
/// The first cluster version with ids of events.
pub const IDS_SINCE: u32 = 5;
/// The first cluster version in which ids have their own limit, and a table that is half as large again.
pub const IDS_MAX_SINCE: u32 = 6;
/// The first cluster version with tables.
pub const TABLES_SINCE: u32 = 7;
/// The first cluster version with standby nodes.
const STANDBYS_SINCE: u32 = 8;
/// The first cluster version that keeps topics in an archive.
pub const ARCHIVE_SINCE: u32 = 8;
/// The first cluster version in which the rules of the archive have a history, and a consumer can pass missing events.
pub const HISTORY_SINCE: u32 = 9;
/// The first cluster version in which ids and named publishers have checksums, and ids last for a time.
pub const SUMS_SINCE: u32 = 10;
/// The first cluster version in which no count shortens the time of an id.
pub const ID_TIMES_SINCE: u32 = 11;

layout! {
    pub(super) struct ConfigurationHeader {
        /// The first leader of a new cluster makes the second half random.
        cluster_id: ClusterId;
        /// The formats that the log may contain.
        cluster_version: u32;
        /// When an entry is stable on a node. 1: `disk`, after fdatasync; 2: `memory`, after the write to the page cache.
        durability: Durability;
        voter_count: u8, from 1, to NODES_MAX;
        learner_count: u8, to NODES_MAX, reserved 1;
        /// A producer expires if it is idle for longer, in log time.
        producers_window_ns: u64;
        /// Most active producers.
        producers_max: u32;
        cluster_name_bytes: u8, from 1, reserved 3;
    }
}

layout! {
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
    pub struct Member {
        pub node_id: NodeId, from 1, reserved 6;
        /// The accepted incarnation of its data directory. 0: peers accept and pin the first one that connects.
        pub incarnation: Incarnation;
    }
}

/// Where others reach a member.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct MemberAddresses {
    pub client: Address,
    pub peer: Address,
}

/// The configuration of a cluster. Only the log defines the voters (rule 13).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Configuration {
    /// The id of the cluster. From the first leader on, it is the id for clients (decision 0006).
    pub cluster_id: ClusterId,
    /// The formats that the log may contain. The leader raises it once all members support the next one (decision 0006).
    pub cluster_version: u32,
    /// The name of the cluster, 1 to 255 bytes. Only displayed.
    pub cluster_name: String,
    /// When an entry counts as stable on a node.
    pub durability: Durability,
    /// A producer that is idle for longer than this (in log time) expires. At most `COUNTER_MAX`.
    pub producers_window_ns: u64,
    /// The maximum number of active producers.
    pub producers_max: u32,
    /// Most producers that the cluster remembers, active or expired. Zero: it forgets a producer that expires.
    pub producers_names_max: u32,
    /// In cluster version 10, a topic without a rule keeps at most this many ids of events. Before it, all topics share them. Later
    /// versions ignore this. Zero: `producers_names_max`.
    pub ids_max: u32,
    /// The default before cluster version 10.
    pub id_rules: IdRules,
    /// Nodes that vote, in ascending order of their ids. At least one.
    pub voters: Vec<Member>,
    /// Nodes that receive the log but don't vote, in ascending order. At most seven nodes together with the voters.
    pub learners: Vec<Member>,
    /// The learners that stay learners, and for which nothing waits (decision 0031).
    pub standbys: BTreeSet<NodeId>,
    /// The known addresses of members. Empty before cluster version 2. The settings file of a node wins over them.
    pub addresses: BTreeMap<NodeId, MemberAddresses>,
    /// Which events the nodes keep after the log has deleted them (decision 0033).
    pub archive: Arc<ArchiveRules>,
    /// Empty before cluster version 10.
    pub history: Arc<LogHistory>,
    /// Set while the rule for `*` is the one that a restore has added. `None` before cluster version 10.
    pub restore_rule: Option<RestoreRule>,
    /// Empty before cluster version 11.
    pub skips: Skips,
}

layout! {
    /// A restore keeps all topics for ever, because its backup can lack newer rules.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct RestoreRule {
        /// The age of the rule for `*` before the restore. 0: there was no such rule.
        pub age_before_ns: u64;
    }
}

impl Configuration {
    /// The cluster id that clients get. `formatted` is the id in this node's data directory. `None`: the cluster has had no leader
    /// yet, or this configuration belongs to another cluster. A node that joins a restored cluster first receives the configurations
    /// of the old one.
    pub fn id_for_clients(&self, formatted: ClusterId) -> Option<ClusterId> {
        Some(self.cluster_id).filter(|id| self.has_started() && id.has_same_origin(formatted))
    }

    /// Raises the cluster version to at least this one.
    pub fn raise_version(&mut self, version: u32) {
        if self.cluster_version < JUMPS_SINCE && version >= JUMPS_SINCE {
            self.history = Arc::new(LogHistory::begin(self.cluster_id, self.archive.index));
        }
        self.cluster_version = self.cluster_version.max(version);
    }

    /// This configuration as an entry stores it after the `previous` one.
    pub fn shorten_after(&self, previous: &Self) -> Self {
        let mut short = self.clone();
        if self.entry_version() >= ENTRY_VERSION_OF_CLUSTER {
            short.archive = Arc::new(self.archive.shorten_after(&previous.archive));
        }
        short
    }

    /// Checks the rules that every stored configuration follows.
    pub fn check(&self) -> Result<(), EntryError> {
        validate_name(&self.cluster_name)?;
        if self.cluster_version > CLUSTER_VERSION_MAX {
            return Err(EntryError::OutOfRange("cluster_version"));
        }
        if self.producers_window_ns > COUNTER_MAX {
            return Err(EntryError::OutOfRange("producers_window_ns"));
        }
        let ids_allowed = if self.cluster_version >= IDS_MAX_SINCE { IDS_MAX } else { 0 };
        if self.ids_max > ids_allowed {
            return Err(EntryError::OutOfRange("ids_max"));
        }

        if self.voters.is_empty() {
            return Err(EntryError::Malformed("a configuration has no voter"));
        }
        if self.voters.len() + self.learners.len() > NODES_MAX {
            return Err(EntryError::Malformed("a configuration has more than seven nodes"));
        }
        for members in [&self.voters, &self.learners] {
            if members.iter().any(|member| member.node_id.0 == 0) {
                return Err(EntryError::Malformed("a node id is zero"));
            }
            if !members.is_sorted_by(|one, next| one.node_id < next.node_id) {
                return Err(EntryError::Malformed("node ids are not strictly ascending"));
            }
        }
        let votes = |learner: &Member| self.voters.iter().any(|voter| voter.node_id == learner.node_id);
        if self.learners.iter().any(votes) {
            return Err(EntryError::Malformed("a node is both voter and learner"));
        }

        if !self.standbys.is_empty() && self.cluster_version < STANDBYS_SINCE {
            return Err(EntryError::Malformed("this cluster version has no standby nodes"));
        }
        if self.standbys.iter().any(|node| self.member(*node).is_none() || self.is_voter(*node)) {
            return Err(EntryError::Malformed("a standby node is no learner"));
        }
        if !self.addresses.is_empty() && self.cluster_version < ADDRESSES_SINCE {
            return Err(EntryError::Malformed("this cluster version has no addresses"));
        }
        if self.addresses.keys().any(|node| self.member(*node).is_none()) {
            return Err(EntryError::Malformed("an address of no member"));
        }
        if self.archive.index > LogIndex::ZERO && self.cluster_version < ARCHIVE_SINCE {
            return Err(EntryError::Malformed("this cluster version has no archive"));
        }
        if self.archive.history.is_some() && self.cluster_version < HISTORY_SINCE {
            return Err(EntryError::Malformed("the rules of this cluster version have no history"));
        }
        let is_empty = *self.history == LogHistory::default() && self.restore_rule.is_none();
        let fits_version = if self.cluster_version < JUMPS_SINCE { is_empty } else { self.history.id != 0 };
        if !fits_version || (self.cluster_version < ORIGINS_SINCE && !self.history.origins.is_empty()) {
            return Err(EntryError::Malformed("the history does not fit the cluster version"));
        }
        if self.cluster_version < SUMS_SINCE && self.id_rules != IdRules::default() {
            return Err(EntryError::Malformed("this cluster version has no rules for ids"));
        }
        if self.cluster_version < ID_TIMES_SINCE && self.id_rules.rules.iter().any(|it| it.age_ns.is_none()) {
            return Err(EntryError::Malformed("a rule for ids has no time"));
        }
        if self.cluster_version < SKIPS_SINCE && !self.skips.is_empty() {
            return Err(EntryError::Malformed("this cluster version has no skips"));
        }
        self.id_rules.check()?;
        self.history.check()?;
        self.archive.check()
    }

    /// Voters, then learners.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.voters.iter().chain(&self.learners)
    }

    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members().find(|member| member.node_id == node)
    }

    /// Whether the cluster has had a leader. The first leader writes the members' incarnations into the configuration (decision 0006).
    pub fn has_started(&self) -> bool {
        self.members().any(|member| member.incarnation != Incarnation(0))
    }

    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.iter().any(|voter| voter.node_id == node)
    }

    pub fn is_standby(&self, node: NodeId) -> bool {
        self.standbys.contains(&node)
    }

    /// A copy in which `member` is a voter or a learner. Replaces the existing member with the same id. A standby node stays one
    /// unless it becomes a voter.
    pub fn with_member(&self, member: Member, is_voter: bool) -> Self {
        let mut changed = self.clone();
        for members in [&mut changed.voters, &mut changed.learners] {
            members.retain(|known| known.node_id != member.node_id);
        }
        let members = if is_voter { &mut changed.voters } else { &mut changed.learners };
        members.push(member);
        members.sort_unstable();
        if is_voter {
            changed.standbys.remove(&member.node_id);
        }
        changed
    }

    pub fn without_member(&self, node: NodeId) -> Self {
        let mut changed = self.clone();
        for members in [&mut changed.voters, &mut changed.learners] {
            members.retain(|member| member.node_id != node);
        }
        changed.standbys.remove(&node);
        changed.addresses.remove(&node);
        changed
    }

    /// The format version that this configuration needs.
    pub(super) fn entry_version(&self) -> u8 {
        match self.producers_names_max {
            _ if self.cluster_version >= ENTRY_VERSION_OF_CLUSTER.into() => self.cluster_version as u8,
            _ if self.archive.history.is_some() => ENTRY_VERSION_HISTORY,
            _ if self.archive.index > LogIndex::ZERO => ENTRY_VERSION_ARCHIVE,
            _ if !self.standbys.is_empty() => ENTRY_VERSION_STANDBYS,
            _ if self.ids_max > 0 => ENTRY_VERSION_IDS,
            _ if self.cluster_version >= CONSUMERS_SINCE => ENTRY_VERSION_CONSUMERS,
            _ if self.cluster_version >= ADDRESSES_SINCE => ENTRY_VERSION_ADDRESSES,
            0 => ENTRY_VERSION,
            _ => ENTRY_VERSION_NAMES,
        }
    }

    /// The size of the encoded body without addresses and rules, at most.
    pub(super) fn body_bytes(&self) -> usize {
        // The 9 bytes are `producers_names_max`, `ids_max` and the bits of the standby nodes.
        ConfigurationHeader::BYTES + Member::BYTES * self.members().count() + self.cluster_name.len() + 9
    }

    pub(super) fn encode_body(&self, out: &mut Vec<u8>) {
        assert!(self.check().is_ok(), "only a valid configuration can be encoded");
        let header = ConfigurationHeader {
            cluster_id: self.cluster_id,
            cluster_version: self.cluster_version,
            durability: self.durability,
            voter_count: self.voters.len() as u8,
            learner_count: self.learners.len() as u8,
            producers_window_ns: self.producers_window_ns,
            producers_max: self.producers_max,
            cluster_name_bytes: self.cluster_name.len() as u8,
        };
        out.put(&header.encode());
        out.extend(self.members().flat_map(Member::encode));
        out.put(self.cluster_name.as_bytes());

        if self.entry_version() >= ENTRY_VERSION_NAMES {
            out.put_u32(self.producers_names_max);
        }
        if self.entry_version() >= ENTRY_VERSION_IDS {
            out.put_u32(self.ids_max);
        }
        if self.entry_version() >= ENTRY_VERSION_STANDBYS {
            // One bit for each learner says whether it is a standby node.
            let bits =
                self.learners.iter().enumerate().filter(|(_, learner)| self.is_standby(learner.node_id));
            out.put_u8(bits.map(|(at, _)| 1 << at).sum());
        }
        if self.entry_version() >= ENTRY_VERSION_ARCHIVE {
            self.archive.encode(out);
        }
        if self.entry_version() >= ENTRY_VERSION_OF_CLUSTER {
            out.put_u16(self.archive.inherited);
            out.put_u64(self.archive.older_before.0);
            self.history.encode(self.cluster_version, out);
            out.put_u8(self.restore_rule.is_some().into());
            out.extend(self.restore_rule.iter().flat_map(RestoreRule::encode));
            self.id_rules.encode(out);
        }
        if self.cluster_version >= SKIPS_SINCE {
            self.skips.encode(out);
        }
        if self.entry_version() >= ENTRY_VERSION_ADDRESSES {
            for member in self.members() {
                let addresses = self.addresses.get(&member.node_id);
                put_address(out, addresses.map(|addresses| &addresses.client));
                put_address(out, addresses.map(|addresses| &addresses.peer));
            }
        }
    }

    pub(super) fn decode_body(version: u8, body: &[u8]) -> Result<Self, EntryError> {
        let mut reader = ByteReader::new(body);
        let header = ConfigurationHeader::parse(&mut reader)?;
        let members = (0..header.voter_count + header.learner_count).map(|_| Member::parse(&mut reader));
        let mut members = members.collect::<Result<Vec<_>, _>>()?;
        let cluster_name = decode_name(reader.take(usize::from(header.cluster_name_bytes))?)?.to_owned();
        let producers_names_max = if version == ENTRY_VERSION { 0 } else { reader.u32()? };
        let ids_max = if version >= ENTRY_VERSION_IDS { reader.u32()? } else { 0 };
        let standby_bits = if version >= ENTRY_VERSION_STANDBYS { reader.u8()? } else { 0 };
        // Bit n stands for learner n, so no higher bit may be set.
        if standby_bits >> header.learner_count != 0 {
            return Err(EntryError::Malformed("a standby node is no learner"));
        }
        let archive =
            (version >= ENTRY_VERSION_ARCHIVE).then(|| ArchiveRules::parse(&mut reader)).transpose()?;
        let has_history = version >= ENTRY_VERSION_OF_CLUSTER;
        let inherited = if has_history { reader.u16()? } else { 0 };
        let older_before = Offset(if has_history { reader.u64()? } else { 0 });
        let history =
            has_history.then(|| LogHistory::parse(&mut reader, header.cluster_version)).transpose()?;
        let restore_rule = match has_history.then(|| reader.u8()).transpose()? {
            None | Some(0) => None,
            Some(1) => Some(RestoreRule::parse(&mut reader)?),
            Some(_) => return Err(EntryError::OutOfRange("has_restore_rule")),
        };
        let id_rules = has_history.then(|| IdRules::parse(&mut reader)).transpose()?;
        let skips = (u32::from(version) >= SKIPS_SINCE).then(|| Skips::parse(&mut reader)).transpose()?;

        let mut addresses = BTreeMap::new();
        if version >= ENTRY_VERSION_ADDRESSES {
            for member in &members {
                match (read_address(&mut reader)?, read_address(&mut reader)?) {
                    (Some(client), Some(peer)) => {
                        addresses.insert(member.node_id, MemberAddresses { client, peer });
                    }
                    (None, None) => {}
                    _ => return Err(EntryError::Malformed("a member has only one address")),
                }
            }
        }
        if reader.left() != 0 {
            return Err(EntryError::Malformed("bytes follow the last field of a configuration"));
        }

        let learners = members.split_off(usize::from(header.voter_count));
        members.shrink_to_fit();
        let standbys = learners.iter().enumerate().filter(|(at, _)| standby_bits >> at & 1 == 1);
        let standbys = standbys.map(|(_, learner)| learner.node_id).collect();
        let configuration = Self {
            cluster_id: header.cluster_id,
            cluster_version: header.cluster_version,
            cluster_name,
            durability: header.durability,
            producers_window_ns: header.producers_window_ns,
            producers_max: header.producers_max,
            producers_names_max,
            ids_max,
            id_rules: id_rules.unwrap_or_default(),
            voters: members,
            learners,
            standbys,
            addresses,
            archive: Arc::new(ArchiveRules { inherited, older_before, ..archive.unwrap_or_default() }),
            history: Arc::new(history.unwrap_or_default()),
            restore_rule,
            skips: skips.unwrap_or_default(),
        };
        if configuration.entry_version() != version {
            return Err(EntryError::Malformed("the entry's version does not fit its configuration"));
        }
        configuration.check()?;
        Ok(configuration)
    }
}

/// Appends an address as text, after its length. An unknown address has the length zero.
fn put_address(out: &mut Vec<u8>, address: Option<&Address>) {
    let text = address.map(ToString::to_string).unwrap_or_default();
    out.put_u16(text.len() as u16);
    out.put(text.as_bytes());
}

fn read_address(reader: &mut ByteReader<'_>) -> Result<Option<Address>, EntryError> {
    const INVALID: EntryError = EntryError::Malformed("an invalid address");
    let bytes = usize::from(reader.u16()?);
    let text = std::str::from_utf8(reader.take(bytes)?).map_err(|_| INVALID)?;
    if text.is_empty() {
        return Ok(None);
    }
    let address: Address = text.parse().map_err(|_| INVALID)?;
    // Refuse other spellings of the address, so that equal configurations have equal bytes.
    if address.to_string() == text { Ok(Some(address)) } else { Err(INVALID) }
}
