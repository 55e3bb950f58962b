//! Requests that list and change the members, list and delete producers, and set how many event ids the cluster remembers.
//!
//! Each request names the result, not the change. So it can be repeated after a lost reply, at a new leader, or by running
//! the whole command again.
//!
//! A new node lacks the log, so as a voter it could hold up commits. It therefore joins as a learner. The client polls the leader until
//! the learner has caught up, and then asks for its promotion.
//!
//! In requests and answers, `Incarnation(0)` means that no data directory is named.

use std::time::{Duration, Instant};

use tercet_core::base::address::{Address, AddressError};
use tercet_core::base::ids::{ClusterId, Incarnation, NodeId};
use tercet_core::protocol::client::{
    ChangeKind, ChangeOutcome, ClientMessage, LeaderMembers, MemberChange, MemberRow, MembersAnswer,
    NodeRole, ProducerRow, RequestErrorCode, ServerMessage,
};

use crate::admin::status::{NodeStatus, StandbyProgress};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::error::warn::GivenWarnings;
use crate::producer_name::check_name;
use crate::requests::single::{Requester, Verdict};

/// A learner that is disconnected for this long gives way to another incarnation that tries to connect. Longer than the
/// pause between two connection attempts, so that two directories of one node don't alternate.
const ABSENCE_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node may take to describe its data directory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The only entry of a newly formatted log.
const FIRST_INDEX: u64 = 1;

/// A member of the cluster, as the leader knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Member {
    /// The node.
    pub node_id: u16,
    /// Whether it votes. Otherwise it is a learner.
    pub is_voter: bool,
    /// Its data directory. `None`: it hasn't connected yet.
    pub incarnation: Option<Incarnation>,
    /// Whether it is connected to the leader.
    pub is_connected: bool,
    /// Whether it lacks only a few entries.
    pub is_caught_up: bool,
    /// Index of its last entry that counts for the quorum.
    pub stable_index: u64,
    /// Number of entries that it lacks.
    pub missing_entries: u64,
    /// Another data directory with which the node has tried to connect within the last seconds.
    pub new_incarnation: Option<Incarnation>,
    /// Its client address.
    pub address: Option<String>,
    /// Whether it is a [standby node](Cluster::add_standby).
    pub is_standby: bool,
    /// How far a standby node is. `None` for other members, and until it has reported to the leader.
    pub standby_progress: Option<StandbyProgress>,
}

/// The members of the cluster, as the leader knows them.
///
/// ```no_run
/// # use tercet::Cluster;
/// let members = Cluster::new("127.0.0.1:9001")?.members()?;
/// for member in members.members.iter().filter(|member| !member.is_connected) {
///     println!("node {} is down", member.node_id);
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Members {
    /// The leader.
    pub leader_id: u16,
    /// Its term.
    pub term: u64,
    /// Index of the current configuration.
    pub configuration_index: u64,
    /// Whether that configuration is committed.
    pub is_committed: bool,
    /// Index of the leader's last entry.
    pub last_index: u64,
    /// All members, sorted by id.
    pub members: Vec<Member>,
}

impl Members {
    /// One member.
    #[must_use]
    pub fn member(&self, node_id: u16) -> Option<&Member> {
        self.members.iter().find(|member| member.node_id == node_id)
    }
}

/// Progress of [`Cluster::add_member`](crate::Cluster::add_member),
/// [`Cluster::replace_member`](crate::Cluster::replace_member) and
/// [`Cluster::promote_member`](crate::Cluster::promote_member).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberStep {
    /// The node hasn't tried to connect with a reformatted data directory yet.
    WaitingForNode,
    /// The cluster has accepted this incarnation as a learner.
    Accepted(Incarnation),
    /// The cluster has added the node as a learner.
    Added,
    /// The learner receives the log.
    CatchingUp {
        /// Number of entries that it lacks.
        missing_entries: u64,
        /// Whether it is connected to the leader.
        is_connected: bool,
    },
    /// The node is a voter.
    Promoted,
}

/// A producer that the cluster remembers.
///
/// ```no_run
/// # use tercet::Cluster;
/// for producer in Cluster::new("127.0.0.1:9001")?.producers()? {
///     println!("{}: next sequence {}", producer.name, producer.next_sequence);
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Producer {
    /// Its name.
    pub name: String,
    /// Its number in the log.
    pub id: u64,
    /// The next sequence that the cluster expects.
    pub next_sequence: u64,
    /// Time since its last event, in the time of the log.
    pub idle: Duration,
    /// Whether the cluster still remembers the offsets of its events.
    pub is_active: bool,
    /// Whether its publisher deletes it.
    pub is_anonymous: bool,
}

impl Cluster {
    /// The members, as the leader knows them.
    ///
    /// # Errors
    /// There is no leader in time.
    pub fn members(&self) -> Result<Members, Error> {
        Requester::new(self)?.members()
    }

    /// Adds a node as a learner, and makes it a voter once it has caught up. Other nodes and clients reach it at these
    /// addresses (`host:port`). Prepare its data directory with `tercet format --join`. Can be repeated after an error: it
    /// continues where it stopped. For a member, it changes the addresses. A standby node stays one.
    ///
    /// # Errors
    /// The cluster is full, or the new node doesn't connect or catch up.
    pub fn add_member(
        &self,
        node: u16,
        client: &str,
        peer: &str,
        on_step: impl FnMut(MemberStep),
    ) -> Result<Members, Error> {
        self.add(node, client, peer, false, on_step)
    }

    /// Like [`add_member`](Self::add_member), but the node stays a learner: a *standby node*, usually at a second site. Nothing
    /// waits for it, and the other nodes send no clients to it. If the first site is lost, `tercet restore` makes a new cluster
    /// of its data directory. Returns once it has caught up.
    ///
    /// # Errors
    /// Like `add_member`; or the node is a voter.
    pub fn add_standby(
        &self,
        node: u16,
        client: &str,
        peer: &str,
        on_step: impl FnMut(MemberStep),
    ) -> Result<Members, Error> {
        self.add(node, client, peer, true, on_step)
    }

    fn add(
        &self,
        node: u16,
        client: &str,
        peer: &str,
        is_standby: bool,
        mut on_step: impl FnMut(MemberStep),
    ) -> Result<Members, Error> {
        let mut requester = Requester::new(self)?;
        let node = NodeId(node);
        for address in [client, peer] {
            let invalid = |text: String| Error::BadAddress { address: address.to_owned(), text };
            let parsed: Address =
                address.parse().map_err(|error: AddressError| invalid(error.to_string()))?;
            if !parsed.can_be_reached() || client == peer {
                return Err(invalid(
                    "clients and nodes need an address each to which they can connect".to_owned(),
                ));
            }
        }

        let members = requester.members()?;
        let known = members.member(node.0);
        if known.is_some_and(|member| !member.is_connected && member.new_incarnation.is_some()) {
            return Err(Error::MemberReformatted { node: node.0 });
        }
        let has_address =
            |member: &&Member| member.address.as_deref() == Some(client) && member.node_id != node.0;
        if let Some(other) = members.members.iter().find(has_address) {
            let text = format!("node {} has it already", other.node_id);
            return Err(Error::BadAddress { address: client.to_owned(), text });
        }
        requester.check_cluster(node.0, client)?;

        let is_new = known.is_none();
        let is_voter = known.is_some_and(|member| member.is_voter);
        requester.ask(
            |request_id, _| ClientMessage::AddMember { request_id, node, client, peer, is_standby },
            |answer| judge_answer(node, Incarnation(0), answer),
        )?;
        if is_voter {
            // Only its addresses have changed.
            return requester.members();
        }
        if is_new {
            on_step(MemberStep::Added);
        }
        requester.finish_joining(node, &mut on_step)
    }

    /// Removes a node. If it leads, another one takes over first. Stop the node afterwards.
    ///
    /// # Errors
    /// Too few of the other voters are reachable, or they lack archived events that it has.
    pub fn remove_member(&self, node: u16) -> Result<Members, Error> {
        self.remove_with(node, ChangeKind::Remove)
    }

    /// Like `remove_member`, even if the other voters lack archived events that this node has.
    #[doc(hidden)]
    pub fn remove_member_anyway(&self, node: u16) -> Result<Members, Error> {
        self.remove_with(node, ChangeKind::RemoveAnyway)
    }

    fn remove_with(&self, node: u16, kind: ChangeKind) -> Result<Members, Error> {
        let mut requester = Requester::new(self)?;
        let node = NodeId(node);
        let started = Instant::now();
        if requester.members()?.member(node.0).is_none() {
            return Err(Error::UnknownMember { node: node.0 });
        }
        loop {
            match requester.change(MemberChange { kind, node, incarnation: Incarnation(0) }) {
                Err(Error::MemberLeads { .. }) if started.elapsed() < requester.timeout => {}
                Err(error) => return Err(error),
                Ok(()) => return requester.members(),
            }

            // A leader doesn't remove itself, so another voter must lead first.
            let members = requester.members()?;
            let can_lead = |member: &&Member| {
                member.node_id != node.0 && member.is_voter && member.is_connected && member.is_caught_up
            };
            let successor = members.members.iter().find(can_lead);
            let successor = successor.ok_or(Error::NoQuorumWithout { node: node.0 })?;
            requester.transfer_leadership(NodeId(successor.node_id))?;
        }
    }

    /// Lets a node with a reformatted data directory take the place of its lost predecessor, and makes it a voter once
    /// it has caught up. `incarnation` selects one `tercet format` of the node; `None` selects the one that tries to
    /// connect. A standby node stays one. Can be repeated after an error: it continues where it stopped.
    ///
    /// # Errors
    /// The node is unknown, is the leader, or still works with its old directory; or it doesn't connect or catch up.
    pub fn replace_member(
        &self,
        node: u16,
        incarnation: Option<Incarnation>,
        mut on_step: impl FnMut(MemberStep),
    ) -> Result<Members, Error> {
        // Without a given incarnation it prefers the learner that an interrupted call has left and that is connected; then the
        // incarnation that the leader has refused lately; then the learner again.
        let mut requester = Requester::new(self)?;
        let node = NodeId(node);
        // The timeout restarts if the node comes back with another incarnation.
        let mut started = Instant::now();
        loop {
            let chosen = match incarnation {
                Some(given) => given,
                None => requester.wait_for_incarnation(node, started, &mut on_step)?,
            };
            match requester.change(MemberChange { kind: ChangeKind::Replace, node, incarnation: chosen }) {
                Ok(()) => {
                    on_step(MemberStep::Accepted(chosen));
                    let replaceable = incarnation.is_none().then_some(chosen);
                    if let Some(members) = requester.catch_up(node, replaceable, &mut on_step)? {
                        return Ok(members);
                    }
                    started = Instant::now();
                }
                // The node is still starting, or it tried to connect to another leader.
                Err(Error::IncarnationNotSeen { .. }) if started.elapsed() < requester.timeout => {
                    on_step(MemberStep::WaitingForNode);
                    std::thread::sleep(POLL_INTERVAL);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Makes a learner or a standby node a voter once it has caught up.
    ///
    /// # Errors
    /// The node is unknown, or it doesn't catch up. A standby node then stays one, unless the leader has failed too.
    pub fn promote_member(&self, node: u16, mut on_step: impl FnMut(MemberStep)) -> Result<Members, Error> {
        let mut requester = Requester::new(self)?;
        let node = NodeId(node);
        let members = requester.finish_joining(node, &mut on_step)?;
        if members.member(node.0).is_some_and(|member| member.is_voter) {
            return Ok(members);
        }
        // The standby role ends only now, so a node that doesn't catch up keeps that role.
        let change = |kind| MemberChange { kind, node, incarnation: Incarnation(0) };
        requester.change(change(ChangeKind::EndStandby))?;
        requester.finish_joining(node, &mut on_step).inspect_err(|_| {
            // Without a leader, this fails too. The first error tells the user to try again.
            let _ = Requester::new(self)
                .and_then(|mut requester| requester.change(change(ChangeKind::BeginStandby)));
        })
    }

    /// All producers that the cluster remembers and this client may use, sorted by name.
    ///
    /// # Errors
    /// There is no leader in time.
    pub fn producers(&self) -> Result<Vec<Producer>, Error> {
        let mut requester = Requester::new(self)?;
        let mut all: Vec<Producer> = Vec::new();
        loop {
            // A space sorts before each name.
            let page = requester.list_producers(all.last().map_or(" ", |last| &last.name))?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// Tries a request that only an administrator may send.
    #[doc(hidden)]
    pub fn is_administrator(&self) -> Result<bool, Error> {
        // Only a client with a certificate has limited permissions.
        if self.credentials.is_none() {
            return Ok(true);
        }
        match Requester::new(self)?.list_producers("") {
            Err(Error::Refused { .. }) => Ok(false),
            listed => listed.map(|_| true),
        }
    }

    /// Makes the cluster forget a producer, and returns what was known of it. The next event of this name has sequence 1. So an
    /// application that [continues after a crash](crate::Publisher#after-a-crash-of-your-application) publishes everything again.
    ///
    /// # Errors
    /// No producer has this name, or there is no leader in time.
    pub fn delete_producer(&self, name: &str) -> Result<Producer, Error> {
        check_name(name)?;
        let deleted = Requester::new(self)?.ask(
            |request_id, _| ClientMessage::DeleteProducer { request_id, name },
            |answer| match answer {
                ServerMessage::RequestError { code, text, .. } => {
                    let error = Error::NotDeleted { name: name.to_owned(), text: (*text).to_owned() };
                    let is_ready = *code != RequestErrorCode::NotReady;
                    Some(if is_ready { Verdict::Failed(error) } else { Verdict::Retry(Some(error)) })
                }
                answer => producers_in(answer).map(Verdict::Done),
            },
        )?;
        deleted.into_iter().next().ok_or_else(|| Error::UnknownProducer { name: name.to_owned() })
    }
}

impl Requester {
    pub(crate) fn list_producers(&mut self, after: &str) -> Result<Vec<Producer>, Error> {
        self.ask(
            |request_id, _| ClientMessage::ListProducers { request_id, after },
            |answer| match answer {
                ServerMessage::RequestError { code: RequestErrorCode::NotReady, text, .. } => {
                    Some(Verdict::Retry(Some(Error::NotReady { text: (*text).to_owned() })))
                }
                answer => producers_in(answer).map(Verdict::Done),
            },
        )
    }

    pub(crate) fn members(&mut self) -> Result<Members, Error> {
        let mut members = self.ask(
            |request_id, _| ClientMessage::ListMembers { request_id },
            |answer| match answer {
                ServerMessage::Members { answer, .. } => match &**answer {
                    MembersAnswer::Members(members) => Some(Verdict::Done(Members::from(members))),
                    MembersAnswer::NotLeader(_) => Some(Verdict::Retry(None)),
                },
                _ => None,
            },
        )?;
        // The list doesn't show which learners are standby nodes, but the leader's status does.
        if members.members.iter().any(|member| !member.is_voter) {
            for (node, progress) in self.leader_status()?.standbys() {
                for member in
                    members.members.iter_mut().filter(|member| member.node_id == node && !member.is_voter)
                {
                    member.is_standby = true;
                    member.standby_progress = progress;
                }
            }
        }
        Ok(members)
    }

    pub(super) fn leader_status(&mut self) -> Result<NodeStatus, Error> {
        let formatted_id = self.cluster_id().unwrap_or(ClusterId(0));
        self.ask(
            |request_id, _| ClientMessage::StatusQuery { request_id },
            |answer| match answer {
                ServerMessage::Status { status, texts } if status.role == NodeRole::Leader => {
                    Some(Verdict::Done(NodeStatus::of(formatted_id, status, texts)))
                }
                ServerMessage::Status { .. } => Some(Verdict::Retry(None)),
                _ => None,
            },
        )
    }

    /// Waits until the learner has caught up, and promotes it unless it is a standby node.
    fn finish_joining(
        &mut self,
        node: NodeId,
        on_step: &mut impl FnMut(MemberStep),
    ) -> Result<Members, Error> {
        loop {
            if let Some(members) = self.catch_up(node, None, on_step)? {
                return Ok(members);
            }
        }
    }

    /// Waits until a learner has caught up, and makes it a voter unless it is a standby node. `None`: `replaceable` is
    /// disconnected, and the node tries to connect with another incarnation.
    fn catch_up(
        &mut self,
        node: NodeId,
        replaceable: Option<Incarnation>,
        on_step: &mut impl FnMut(MemberStep),
    ) -> Result<Option<Members>, Error> {
        let mut progressed = Instant::now();
        let mut connected = Instant::now();
        // This is the highest term and stable index so far. So a new leader also counts as progress.
        let mut furthest = None;
        loop {
            let members = self.members()?;
            let member = members.member(node.0).ok_or(Error::UnknownMember { node: node.0 })?;
            if member.is_voter && members.is_committed {
                on_step(MemberStep::Promoted);
                return Ok(Some(members));
            }
            // A standby node is ready after its first report, which shows that it knows its role.
            if member.is_caught_up && member.standby_progress.is_some() && members.is_committed {
                return Ok(Some(members));
            }

            // The node may have been reformatted once more. Then the caller starts again with the newer incarnation.
            if member.is_connected {
                connected = Instant::now();
            }
            let is_same = replaceable.is_some() && member.incarnation == replaceable && !member.is_voter;
            let another = member.new_incarnation.filter(|new| Some(*new) != replaceable);
            let is_absent = connected.elapsed() > ABSENCE_MAX.min(self.timeout / 4);
            if is_same && another.is_some() && is_absent {
                return Ok(None);
            }

            // A long log needs a long time, so the timeout counts from the last progress.
            let reached = Some((members.term, member.stable_index));
            if reached > furthest {
                furthest = reached;
                progressed = Instant::now();
                let missing_entries = member.missing_entries;
                let is_connected = member.is_connected;
                on_step(MemberStep::CatchingUp { missing_entries, is_connected });
            }

            // A voter gets here only while the configuration is uncommitted. Repeating its promotion is safe.
            if (member.is_caught_up && !member.is_standby) || member.is_voter {
                let incarnation = Incarnation(0);
                match self.change(MemberChange { kind: ChangeKind::Promote, node, incarnation }) {
                    Ok(()) => continue,
                    // It fell behind again, or a new leader doesn't know its progress yet.
                    Err(Error::NotCaughtUp { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            if progressed.elapsed() >= self.timeout {
                return Err(Error::NotCaughtUp { node: node.0 });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until the leader knows a data directory of this node that can replace the lost one.
    fn wait_for_incarnation(
        &mut self,
        node: NodeId,
        started: Instant,
        on_step: &mut impl FnMut(MemberStep),
    ) -> Result<Incarnation, Error> {
        let node = node.0;
        let mut is_first = true;
        loop {
            let members = self.members()?;
            let member = members.member(node).ok_or(Error::UnknownMember { node })?;
            let learner = member.incarnation.filter(|_| !member.is_voter);
            // While the learner is connected, the other incarnation is the old directory.
            let connected = learner.filter(|_| member.is_connected);
            let is_first = std::mem::take(&mut is_first);
            // The check opens a connection, so it runs only in the first round, and when a new incarnation appears.
            if learner.is_none() && !member.is_connected && (is_first || member.new_incarnation.is_some()) {
                self.check_directory(member)?;
            }
            if let Some(incarnation) = connected.or(member.new_incarnation).or(learner) {
                return Ok(incarnation);
            }
            if members.leader_id == node {
                return Err(Error::MemberLeads { node });
            }
            if started.elapsed() >= self.timeout {
                let is_connected = member.is_connected;
                return Err(if is_connected {
                    Error::MemberWorks { node }
                } else {
                    Error::NoNewIncarnation { node }
                });
            }
            on_step(MemberStep::WaitingForNode);
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Refuses a node whose data directory was used before, here or in another cluster: its events would be lost. The cluster
    /// doesn't remember replaced directories, so this asks the node itself, if its address is known and it answers.
    fn check_directory(&mut self, member: &Member) -> Result<(), Error> {
        let status = self.check_cluster(member.node_id, member.address.as_deref().unwrap_or_default())?;
        match status {
            Some(status) if member.new_incarnation.is_some() && status.last_index > FIRST_INDEX => {
                let text = format!("was used before (its log ends at index {})", status.last_index);
                Err(Error::UsedDirectory { node: member.node_id, text })
            }
            None if member.new_incarnation.is_some() => {
                let unchecked = format!(
                    "node {} doesn't answer at its client address, so its data directory is not checked; if that was used before, \
                     its events can be replaced",
                    member.node_id
                );
                static UNCHECKED_NODES: GivenWarnings = GivenWarnings::new();
                UNCHECKED_NODES.warn_once(unchecked);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Refuses a node that belongs to another cluster. Returns its status if it answers.
    fn check_cluster(&mut self, node: u16, address: &str) -> Result<Option<NodeStatus>, Error> {
        // Without a usable address, the node can't be asked, so it counts as not answering.
        let Ok(mut cluster) = Cluster::new(address) else { return Ok(None) };
        cluster.credentials.clone_from(&self.cluster.credentials);
        let answers = cluster.with_timeout(STATUS_TIMEOUT).status()?.into_iter();
        // The address can belong to another node by now.
        let status = answers.filter_map(|(_, answer)| answer.ok()).find(|status| status.node_id == node);
        let Some(status) = status else { return Ok(None) };
        // Clusters with equal settings have the same id in their data directories, and differ once they have started.
        let has_started = status.cluster_id != status.formatted_id;
        if self.cluster_id().is_some_and(|own| own != status.formatted_id)
            || (has_started && status.cluster_id != self.leader_status()?.cluster_id)
        {
            let text = format!("belongs to another cluster ({})", status.cluster_id);
            return Err(Error::UsedDirectory { node, text });
        }
        Ok(Some(status))
    }

    fn change(&mut self, change: MemberChange) -> Result<(), Error> {
        self.ask(
            |request_id, _| ClientMessage::ChangeMember { request_id, change },
            |answer| judge_answer(change.node, change.incarnation, answer),
        )
    }
}

/// Judges the answer to a change of the configuration that concerns no member.
pub(super) fn judge_rule_change(answer: &ServerMessage<'_>) -> Option<Verdict<()>> {
    match *answer {
        ServerMessage::ChangeMemberReply { outcome: ChangeOutcome::NoQuorum, .. } => {
            Some(Verdict::Retry(None))
        }
        ServerMessage::RequestError {
            code: tercet_core::protocol::client::RequestErrorCode::BadFilter,
            text,
            ..
        } => Some(Verdict::Failed(Error::BadName(text.to_owned()))),
        // The node and the incarnation are placeholders.
        _ => judge_answer(NodeId(0), Incarnation(0), answer),
    }
}

fn judge_answer(node: NodeId, incarnation: Incarnation, answer: &ServerMessage<'_>) -> Option<Verdict<()>> {
    match answer {
        ServerMessage::ChangeMemberReply { outcome, .. } => Some(judge_change(node, incarnation, outcome)),
        ServerMessage::RequestError { code: RequestErrorCode::NotReady, text, .. } => {
            Some(Verdict::Retry(Some(Error::NotReady { text: (*text).to_owned() })))
        }
        _ => None,
    }
}

fn judge_change(node: NodeId, incarnation: Incarnation, outcome: &ChangeOutcome<'_>) -> Verdict<()> {
    let node = node.0;
    Verdict::Failed(match outcome {
        ChangeOutcome::Done => return Verdict::Done(()),
        ChangeOutcome::NotLeader(_) | ChangeOutcome::NotReady => return Verdict::Retry(None),
        // A new leader may not be connected to all members yet.
        ChangeOutcome::NoQuorum => return Verdict::Retry(Some(Error::NoQuorumWithout { node })),
        ChangeOutcome::InProgress => return Verdict::Retry(Some(Error::ChangeInProgress)),
        ChangeOutcome::UnknownMember => Error::UnknownMember { node },
        ChangeOutcome::IsLeader => Error::MemberLeads { node },
        ChangeOutcome::NoNewIncarnation => match known(incarnation) {
            Some(given) => Error::IncarnationNotSeen { node, incarnation: Box::new(given) },
            None => Error::NoNewIncarnation { node },
        },
        ChangeOutcome::StillConnected => Error::MemberWorks { node },
        ChangeOutcome::NotCaughtUp => Error::NotCaughtUp { node },
        ChangeOutcome::TooManyMembers => Error::TooManyMembers,
        ChangeOutcome::IsVoter => Error::MemberVotes { node },
    })
}

fn producers_in(answer: &ServerMessage<'_>) -> Option<Vec<Producer>> {
    match answer {
        ServerMessage::Producers { producers, .. } => Some(producers.iter().map(Producer::from).collect()),
        _ => None,
    }
}

fn known(incarnation: Incarnation) -> Option<Incarnation> {
    (incarnation != Incarnation(0)).then_some(incarnation)
}

impl From<&LeaderMembers<'_>> for Members {
    fn from(members: &LeaderMembers<'_>) -> Self {
        let last_index = members.last_index;
        let member = |row: &MemberRow<'_>| Member {
            node_id: row.node_id.0,
            is_voter: row.is_voter,
            incarnation: known(row.incarnation),
            is_connected: row.is_connected,
            is_caught_up: row.is_caught_up,
            stable_index: row.stable_index.0,
            missing_entries: last_index.0.saturating_sub(row.stable_index.0),
            new_incarnation: known(row.new_incarnation),
            address: (!row.address.is_empty()).then(|| row.address.to_string()),
            is_standby: false,
            standby_progress: None,
        };
        Self {
            leader_id: members.leader_id.0,
            term: members.term.0,
            configuration_index: members.configuration_index.0,
            is_committed: members.is_committed,
            last_index: last_index.0,
            members: members.rows.iter().map(member).collect(),
        }
    }
}

impl From<&ProducerRow<'_>> for Producer {
    fn from(row: &ProducerRow<'_>) -> Self {
        Self {
            name: row.name.to_string(),
            id: row.producer_id.0,
            next_sequence: row.next_sequence.0,
            idle: Duration::from_nanos(row.idle_ns),
            is_active: row.is_active,
            is_anonymous: row.is_anonymous,
        }
    }
}
