//! What retention knows of the node and its peers. The batcher gathers these facts for each call.

use tercet_core::base::ids::{LogIndex, NodeId};
use tercet_core::entry::Configuration;

use super::voter_settings::VoterLink;
use crate::agent::batcher::log_tail::LogTail;
use crate::agent::batcher::peers::{PeerArchive, PeerRetention};
use crate::archive::ErasureLimits;
use crate::protocol::peer::{DiskSpace, RetentionSettings};
use crate::raft::Raft;
use crate::stream::Producers;

pub struct Facts<'a> {
    pub node: NodeId,
    pub now_ns: u64,
    /// When this node started.
    pub started_ns: u64,
    pub own_settings: RetentionSettings,
    pub erasure_limits: &'a ErasureLimits,
    pub raft: &'a Raft,
    pub log: &'a LogTail,
    pub producers: &'a Producers,
    /// The configuration in force, which may not be committed.
    pub newest: &'a Configuration,
    pub peers: Vec<PeerFacts<'a>>,
}

impl<'a> Facts<'a> {
    pub fn find_linked(&self, node: NodeId) -> Option<&PeerFacts<'a>> {
        self.peers.iter().find(|peer| peer.id == node && peer.link.is_some())
    }

    pub fn log_time_ns(&self) -> u64 {
        self.log.log_time_ns(self.now_ns)
    }
}

/// The last reports of a peer.
pub struct PeerFacts<'a> {
    pub id: NodeId,
    /// `None` unless this node is connected to the incarnation that the cluster accepts.
    pub link: Option<VoterLink>,
    pub settings: Option<PeerRetention>,
    pub archive: Option<&'a PeerArchive>,
    pub disk_space: Option<DiskSpace>,
}

/// The first entries that the service and the tables need.
#[derive(Clone, Copy)]
pub struct ServiceNeeds {
    /// Their snapshots need this entry, so no trim may pass it.
    pub saved: LogIndex,
    /// The slowest one that works on any node. It only delays a trim.
    pub running: Option<LogIndex>,
}
