//! Decides whether the hello of a peer or a client is accepted, and words the refusal. The conductor's state doesn't change here.
//!
//! A node id is not enough to accept a peer: a node with a reformatted data directory has forgotten its votes and entries. So the
//! peer must also have the incarnation that the configuration names, or else the *pinned* one, which connected first.
//!
//! `Incarnation(0)` in a configuration means that the log names no incarnation for that member yet.

use tercet_core::base::ids::{ClusterId, Incarnation, LogIndex, NodeId};
use tercet_core::base::limits::PREVIOUS_RELEASE;
use tercet_core::base::tls::Certificate;
use tercet_core::entry::Member;
use tercet_core::protocol::client::{ClientHello, Purpose};
use tercet_core::protocol::frame::{Protocol, RefuseCode, ReleaseGap, TEXT_BYTES_MAX, negotiate};

use super::ConductorSettings;
use crate::agent::batcher::{Pins, recovery_advice};
use crate::agent::rings::commands::PeerIdentity;
use crate::protocol::peer::{KnownPeer, PeerExpectation, PeerHello};

/// Why a connection is refused. The other end gets both parts.
pub(super) struct Refusal {
    pub code: RefuseCode,
    pub text: String,
}

impl Refusal {
    pub const fn new(code: RefuseCode, text: String) -> Self {
        Self { code, text }
    }
}

/// The facts for the reply to an accepted client.
#[derive(Clone, Copy)]
pub(super) struct Accepted {
    pub cluster_id: ClusterId,
    pub protocol: Protocol,
}

/// Checks a peer's hello, and returns its identity. `can_reply` says that this node knows the peer's address.
pub(super) fn check_peer(
    settings: &ConductorSettings,
    pins: &Pins,
    can_reply: bool,
    hello: &PeerHello,
) -> Result<PeerIdentity, Refusal> {
    let expectation = PeerExpectation {
        offer: settings.offer(),
        cluster_id: settings.cluster_id,
        node_id: settings.node_id,
        group: settings.group,
        durability: settings.durability,
        cluster_version: settings.configuration.cluster_version,
    };
    let known = known_peer(settings, pins, hello.from);
    let known = match known {
        // This node could not reply to a peer whose address is unknown.
        _ if !can_reply => KnownPeer::Unknown,
        // Expecting the peer's own incarnation lets a possible leader pass the check of incarnations.
        _ if may_lead(settings, hello.from, hello.incarnation, hello.configuration_index, known) => {
            KnownPeer::Pinned(hello.incarnation)
        }
        known => known,
    };
    expectation.check(hello, known).map(|protocol| PeerIdentity::of(hello, protocol)).map_err(|code| {
        let text = refusal_text(settings, hello, code);
        debug_assert!(text.len() <= TEXT_BYTES_MAX, "the end of this text would be lost: {text}");
        Refusal::new(code, text)
    })
}

/// The peer's accepted incarnation: the one in the configuration, or else the one that connected first.
pub(super) fn known_peer(settings: &ConductorSettings, pins: &Pins, peer: NodeId) -> KnownPeer {
    let configuration = &settings.configuration;
    match configuration.member(peer).map(|member| member.incarnation) {
        None => KnownPeer::Unknown,
        // If the peer was removed and added again, the conductor's pin may be outdated. So the batcher decides.
        Some(Incarnation(0)) if !configuration.is_voter(peer) => KnownPeer::Unpinned,
        Some(Incarnation(0)) => {
            pins.get(&peer).map_or(KnownPeer::Unpinned, |pin| KnownPeer::Pinned(pin.incarnation))
        }
        Some(named) => KnownPeer::Pinned(named),
    }
}

/// Whether a peer that is not accepted may still be the leader. Then it is connected, and the batcher ignores its other
/// messages. There are two cases:
///
/// - It knows a later configuration, which may have added it or replaced its incarnation. A newly formatted data directory
///   knows at most the first configuration, so it never passes.
/// - Only an uncommitted configuration has removed it.
pub(super) fn may_lead(
    settings: &ConductorSettings,
    peer: NodeId,
    incarnation: Incarnation,
    configuration_index: LogIndex,
    known: KnownPeer,
) -> bool {
    let is_accepted = match known {
        KnownPeer::Unknown => false,
        KnownPeer::Unpinned => true,
        KnownPeer::Pinned(pinned) => pinned == incarnation,
    };
    let is_it = |member: &Member| member.node_id == peer && member.incarnation == incarnation;
    let is_committed = settings.committed.iter().any(is_it);
    !is_accepted && (configuration_index > settings.configuration_index || is_committed)
}

fn refusal_text(settings: &ConductorSettings, hello: &PeerHello, code: RefuseCode) -> String {
    let node = settings.node_id;
    let from = hello.from;
    match code {
        RefuseCode::WrongCluster => format!(
            "nodes {node} and {from} belong to different clusters; a node joins a cluster with `tercet format --join`; \
             after a restore, all nodes need the same backup, options and list of nodes"
        ),
        RefuseCode::WrongNode => {
            format!(
                "this is node {node}, and the connection was meant for node {}; check the `nodes` list",
                hello.to
            )
        }
        RefuseCode::UnknownGroup => format!("node {node} does not serve this group"),
        RefuseCode::UnknownMember => format!("node {from} is not a member of this cluster"),
        RefuseCode::IncarnationMismatch => format!(
            "node {from} has another data directory; {}",
            recovery_advice(&settings.configuration, from)
        ),
        RefuseCode::DurabilityMismatch => format!(
            "the cluster's durability is '{0}'; set log.durability to '{0}' on node {from}",
            settings.durability.as_str()
        ),
        RefuseCode::ClusterVersionMismatch => {
            let version = settings.configuration.cluster_version.max(hello.cluster_version);
            let old = if hello.cluster_version < version { from } else { node };
            format!(
                "the cluster uses version {version}, which node {old} does not support; upgrade that node, or remove \
                 cluster_version_max from its settings"
            )
        }
        RefuseCode::ProtocolRange => {
            let gap =
                negotiate(settings.offer(), hello.offer).expect_err("the check has found no common protocol");
            describe_gap(settings, from, gap)
        }
        _ => "refused; try again later".to_owned(),
    }
}

/// Says which of two nodes without a common protocol the operator must upgrade.
pub(super) fn describe_gap(settings: &ConductorSettings, peer: NodeId, gap: ReleaseGap) -> String {
    const ADVICE: &str = "upgrade it, or remove cluster_version_max from its settings";
    match gap {
        ReleaseGap::TooOld => format!("node {peer} is older than release {PREVIOUS_RELEASE}; {ADVICE}"),
        ReleaseGap::TooNew => {
            format!("node {} is too old for the release of node {peer}; {ADVICE}", settings.node_id)
        }
    }
}

/// Only the incarnation in the configuration, or else the pinned one, is accepted (PITFALLS 48).
pub(super) fn check_incarnation(
    settings: &ConductorSettings,
    pins: &Pins,
    peer: NodeId,
    identity: PeerIdentity,
) -> Result<(), Refusal> {
    let known = known_peer(settings, pins, peer);
    let incarnation = identity.incarnation;
    match known {
        _ if may_lead(settings, peer, incarnation, identity.configuration_index, known) => Ok(()),
        KnownPeer::Pinned(known) if known != incarnation => {
            let text = format!(
                "node {peer}'s data directory was reformatted (incarnation {incarnation}, expected {known}); {}",
                recovery_advice(&settings.configuration, peer)
            );
            Err(Refusal::new(RefuseCode::IncarnationMismatch, text))
        }
        KnownPeer::Unknown => Err(Refusal::new(
            RefuseCode::UnknownMember,
            format!("node {peer} is not a member of this cluster"),
        )),
        _ => Ok(()),
    }
}

pub(super) fn rollback_refusal(peer: NodeId) -> Refusal {
    let text =
        format!("node {peer}'s data directory was rolled back: it is older than at the last connection");
    Refusal::new(RefuseCode::RolledBack, text)
}

/// Checks that the certificate allows the purpose.
pub(super) fn check_permission(
    settings: &ConductorSettings,
    certificate: Option<&Certificate>,
    hello: &ClientHello<'_>,
) -> Result<(), Refusal> {
    let refuse = |text: String| Refusal::new(RefuseCode::ProtocolRange, text);
    match settings.access.check_client(certificate).map_err(refuse)? {
        Some(limited) => limited.check_purpose(hello.purpose).map_err(refuse),
        None => Ok(()),
    }
}

/// Returns the cluster's id for the reply. Control connections get the id in the data directory, which all nodes know at any
/// time, and which `tercet format --join` needs.
pub(super) fn check_client(
    settings: &ConductorSettings,
    id_for_clients: Option<ClusterId>,
    hello: &ClientHello<'_>,
) -> Result<Accepted, Refusal> {
    // This comes first, so that an unsupported client doesn't retry after a transient refusal.
    let protocol = negotiate(settings.offer(), hello.offer).map_err(|gap| {
        let text = match gap {
            ReleaseGap::TooOld => format!("this client is older than release {PREVIOUS_RELEASE}; upgrade it"),
            ReleaseGap::TooNew => "this node is too old for this client; upgrade the nodes, and remove cluster_version_max from their settings".to_owned(),
        };
        Refusal::new(RefuseCode::ProtocolRange, text)
    })?;
    let own = match hello.purpose {
        Purpose::Control => settings.cluster_id,
        Purpose::Publisher | Purpose::Subscriber => {
            // A removed node gets no further entries, so its clients would wait for ever.
            let is_member = settings.committed.iter().any(|member| member.node_id == settings.node_id);
            id_for_clients.filter(|_| is_member).ok_or_else(|| {
                let text = "this node does not serve clients, which is normal before its first election; if this lasts, `tercet status` shows why";
                Refusal::new(RefuseCode::NotReady, text.to_owned())
            })?
        }
    };
    // With id zero, the client accepts any cluster.
    if hello.cluster_id != ClusterId(0) && hello.cluster_id != own {
        return Err(Refusal::new(RefuseCode::WrongCluster, format!("this node belongs to cluster {own}")));
    }
    Ok(Accepted { cluster_id: own, protocol })
}
