//! The members of one group, with Kafka's classic protocol. It has no clock: times are durations since any start.
//!
//! ```text
//! Stable ── a member joins, leaves or is silent ─▶ Joining ── all have joined ─▶ Syncing ── the leader assigns ─▶ Stable
//! ```
//!
//! The members divide the topics themselves: one member is the *leader*, and computes the assignments of all. The group only
//! collects the subscriptions and passes the assignments on. Each rebalance starts a new *generation*, which fences older requests.
//!
//! No function here waits or does I/O. If a result is `None`, `coordinator.rs` waits and calls again.

#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::kafka::wire::response::{self, GroupDescription, Joined};
use crate::kafka::wire::{Caller, Code, Join, Reader};

const SESSION_TIMEOUTS_MS: RangeInclusive<i32> = 1000..=30 * 60 * 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    /// No rebalance is in progress. A group without members is stable too.
    #[default]
    Stable,
    /// Members that have not joined at this time are removed.
    Joining(Duration),
    /// The group waits for the leader's assignments. At this time, members that have not sent SyncGroup are removed.
    Syncing(Duration),
}

#[derive(Debug)]
struct Member {
    /// The fields for responses, without `metadata`.
    shown: response::Member,
    /// The name of each protocol that the member supports, with its metadata.
    protocols: Vec<(String, Vec<u8>)>,
    session_timeout: Duration,
    rebalance_timeout: Duration,
    last_seen: Duration,
    /// The member's request waits for the end of this phase. The member can't send heartbeats meanwhile, so it doesn't time out.
    is_waiting: bool,
    /// The member's id before a restart that has caused no rebalance. `poll_join` names this id as the leader.
    earlier_id: Option<String>,
}

impl Member {
    /// The topics in the member's subscription. The rest of a subscription has partitions and a generation, which a restart
    /// changes.
    fn topics(&self, protocol: &str) -> Option<Vec<&str>> {
        let mut r = Reader::new(self.metadata(protocol)?);
        let mut topics = r.i16().and_then(|_version| r.array(Reader::string)).ok()?;
        topics.sort_unstable();
        Some(topics)
    }

    fn protocols_bytes(&self) -> usize {
        self.protocols.iter().map(|(name, metadata)| name.len() + metadata.len()).sum()
    }

    fn metadata(&self, protocol: &str) -> Option<&Vec<u8>> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, metadata)| metadata)
    }

    fn describe(&self, protocol: &str) -> response::Member {
        response::Member {
            metadata: self.metadata(protocol).cloned().unwrap_or_default(),
            ..self.shown.clone()
        }
    }
}

/// The amounts that count towards the coordinator's limits.
#[derive(Clone, Copy)]
pub struct GroupSize {
    pub members: usize,
    /// The size of the members' subscriptions and assignments.
    pub bytes: usize,
}

#[derive(Default, Debug)]
pub struct Group {
    phase: Phase,
    generation: i32,
    /// The kind of group, for example `consumer`. All members must name the same kind.
    pub protocol_type: String,
    /// The assignment strategy of this generation: the leader's first protocol that all members support.
    protocol: String,
    /// The first member is the leader.
    members: Vec<Member>,
}

impl Group {
    pub const fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn size(&self) -> GroupSize {
        let bytes = |member: &Member| member.protocols_bytes() + member.shown.assignment.len();
        GroupSize { members: self.members.len(), bytes: self.members.iter().map(bytes).sum() }
    }

    /// How much the group grows at most with this join. A member that joins again replaces its earlier subscription.
    pub fn growth_by_join(&self, join: &Join<'_>) -> Result<GroupSize, Code> {
        let bytes = join.protocols.iter().map(|(name, metadata)| name.len() + metadata.len()).sum();
        let Some(place) = self.find_joining(&join.caller)? else {
            return Ok(GroupSize { members: 1, bytes });
        };
        Ok(GroupSize { members: 0, bytes: bytes.saturating_sub(self.members[place].protocols_bytes()) })
    }

    /// How much the group grows at most with these assignments, which replace the earlier assignments.
    pub fn growth_by_sync(&self, assignments: &[(&str, &[u8])]) -> GroupSize {
        let new: usize = assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        let old = self.members.iter().map(|member| member.shown.assignment.len()).sum();
        GroupSize { members: 0, bytes: new.saturating_sub(old) }
    }

    /// The place of a member that joins again. `None`: the caller is new.
    fn find_joining(&self, caller: &Caller<'_>) -> Result<Option<usize>, Code> {
        match caller.member_id {
            // A static member keeps its instance id across a restart. It gets its old place, but a new member id.
            "" => Ok(caller.instance_id.and_then(|id| self.find_instance(id))),
            _ => self.find(caller).map(Some),
        }
    }

    /// Adds or replaces a member, and starts a rebalance if necessary. Returns the member's id, which for a new member is `newcomer.id`.
    pub fn join(
        &mut self,
        join: &Join<'_>,
        newcomer: response::Member,
        now: Duration,
    ) -> Result<String, Code> {
        if !SESSION_TIMEOUTS_MS.contains(&join.session_timeout_ms) {
            return Err(Code::InvalidSessionTimeout);
        }
        let caller = &join.caller;
        let place = self.find_joining(caller)?;
        let id = if caller.member_id.is_empty() { newcomer.id.clone() } else { caller.member_id.to_owned() };

        let others =
            || self.members.iter().enumerate().filter(|(at, _)| Some(*at) != place).map(|(_, other)| other);
        let is_common = |(name, _): &(&str, &[u8])| others().all(|other| other.metadata(name).is_some());
        let has_other_type = others().count() > 0 && join.protocol_type != self.protocol_type;
        if has_other_type || !join.protocols.iter().any(is_common) {
            return Err(Code::InconsistentGroupProtocol);
        }

        let duration = |ms: i32| Duration::from_millis(ms.max(0).unsigned_abs().into());
        let mut member = Member {
            shown: response::Member {
                id: id.clone(),
                instance_id: caller.instance_id.map(str::to_owned),
                ..newcomer
            },
            protocols: join
                .protocols
                .iter()
                .map(|(name, metadata)| ((*name).to_owned(), metadata.to_vec()))
                .collect(),
            session_timeout: duration(join.session_timeout_ms),
            rebalance_timeout: duration(join.rebalance_timeout_ms),
            last_seen: now,
            is_waiting: false,
            earlier_id: None,
        };

        if let Some(place) = place.filter(|place| self.keeps_assignment(*place, &member, join.protocol_type))
        {
            let earlier = &mut self.members[place];
            member.shown.assignment = std::mem::take(&mut earlier.shown.assignment);
            member.earlier_id = Some(std::mem::take(&mut earlier.shown.id)).filter(|earlier| *earlier != id);
            *earlier = member;
            return Ok(id);
        }

        join.protocol_type.clone_into(&mut self.protocol_type);
        let place = place.unwrap_or(self.members.len());
        // This replaces a known member, or appends a new member.
        self.members.splice(place..self.members.len().min(place + 1), [member]);
        self.rebalance(now);
        self.members[place].is_waiting = true;
        self.tick(now);
        Ok(id)
    }

    /// Whether a member that joins again needs no rebalance. The leader joins again to cause a rebalance, unless it has restarted.
    fn keeps_assignment(&self, place: usize, member: &Member, protocol_type: &str) -> bool {
        let earlier = &self.members[place];
        let protocol = &self.protocol;
        let is_same = earlier.protocols == member.protocols;
        if self.phase != Phase::Stable || protocol_type != self.protocol_type {
            return false;
        }
        if earlier.shown.id == member.shown.id {
            return place > 0 && is_same;
        }
        // A static member has restarted. Only the subscriptions of the type `consumer` have a known format.
        let topics = member.topics(protocol).filter(|_| protocol_type == "consumer");
        is_same || (topics.is_some() && topics == earlier.topics(protocol))
    }

    /// The response to a join. `None`: other members are missing.
    pub fn poll_join(&mut self, caller: &Caller<'_>) -> Result<Option<Joined>, Code> {
        let place = self.find(caller)?;
        if let Phase::Joining(_) = self.phase {
            // Another rebalance may have begun before the member's thread woke. The waiting request counts for that rebalance too.
            self.members[place].is_waiting = true;
            return Ok(None);
        }
        // A leader that has restarted must not assign again, so it doesn't learn that it leads.
        let earlier_id =
            self.members[0].earlier_id.as_ref().filter(|_| place == 0 && self.phase == Phase::Stable);
        let members = self
            .members
            .iter()
            .filter(|_| place == 0 && earlier_id.is_none())
            .map(|member| member.describe(&self.protocol));
        Ok(Some(Joined {
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader_id: earlier_id.unwrap_or(&self.members[0].shown.id).clone(),
            member_id: caller.member_id.to_owned(),
            members: members.collect(),
        }))
    }

    /// The member's assignment. `None`: the leader has not sent it yet, so call this again.
    pub fn sync(
        &mut self,
        caller: &Caller<'_>,
        assignments: &[(&str, &[u8])],
        now: Duration,
    ) -> Result<Option<Vec<u8>>, Code> {
        let place = self.note_request(caller, now)?;
        match self.phase {
            Phase::Joining(_) => return Err(Code::RebalanceInProgress),
            Phase::Syncing(_) if place > 0 => {
                self.members[place].is_waiting = true;
                return Ok(None);
            }
            // The caller is the leader, whose assignments end the rebalance.
            Phase::Syncing(_) => {
                for member in &mut self.members {
                    let found = assignments.iter().find(|(id, _)| *id == member.shown.id);
                    member.shown.assignment =
                        found.map_or_else(Vec::new, |(_, assignment)| assignment.to_vec());
                }
                self.begin(Phase::Stable, now);
            }
            Phase::Stable => {}
        }
        Ok(Some(self.members[place].shown.assignment.clone()))
    }

    pub fn heartbeat(&mut self, caller: &Caller<'_>, now: Duration) -> Result<(), Code> {
        self.note_request(caller, now)?;
        if let Phase::Joining(_) = self.phase { Err(Code::RebalanceInProgress) } else { Ok(()) }
    }

    /// Whether the caller may commit offsets. A caller that is no member may commit only while the group is empty.
    pub fn check_commit(&mut self, caller: &Caller<'_>, now: Duration) -> Result<(), Code> {
        if caller.generation < 0 && self.is_empty() {
            return Ok(());
        }
        self.note_request(caller, now)?;
        // During `Joining`, members still have their old assignments, and may commit what they have read.
        if let Phase::Syncing(_) = self.phase { Err(Code::RebalanceInProgress) } else { Ok(()) }
    }

    pub fn leave(&mut self, caller: &Caller<'_>, now: Duration) -> Result<(), Code> {
        // Tools name only the instance.
        let by_instance =
            caller.instance_id.filter(|_| caller.member_id.is_empty()).and_then(|id| self.find_instance(id));
        let place = by_instance.map_or_else(|| self.find(caller), Ok)?;
        self.members.remove(place);
        self.rebalance(now);
        self.tick(now);
        Ok(())
    }

    /// Removes silent members, and ends the joining if it is complete. True: something has changed.
    pub fn tick(&mut self, now: Duration) -> bool {
        let is_late =
            matches!(self.phase, Phase::Joining(deadline) | Phase::Syncing(deadline) if now >= deadline);
        let members_before = self.members.len();
        let phase_before = self.phase;
        self.members.retain(|member| {
            member.is_waiting || !(is_late || now >= member.last_seen + member.session_timeout)
        });
        if self.members.len() < members_before {
            self.rebalance(now);
        }
        if matches!(self.phase, Phase::Joining(_)) && self.members.iter().all(|member| member.is_waiting) {
            self.begin_generation(now);
        }
        self.members.len() != members_before || self.phase != phase_before
    }

    pub fn describe(&self) -> GroupDescription {
        GroupDescription {
            state: match self.phase {
                _ if self.is_empty() => "Empty",
                Phase::Stable => "Stable",
                Phase::Joining(_) => "PreparingRebalance",
                Phase::Syncing(_) => "CompletingRebalance",
            },
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            members: self.members.iter().map(|member| member.describe(&self.protocol)).collect(),
        }
    }

    fn find_instance(&self, id: &str) -> Option<usize> {
        self.members.iter().position(|member| member.shown.instance_id.as_deref() == Some(id))
    }

    /// The caller's place among the members. The caller is fenced if another member has taken over its instance id.
    fn find(&self, caller: &Caller<'_>) -> Result<usize, Code> {
        let place = self.members.iter().position(|member| member.shown.id == caller.member_id);
        match caller.instance_id.and_then(|id| self.find_instance(id)) {
            Some(instance) if Some(instance) != place => Err(Code::FencedInstanceId),
            _ => place.ok_or(Code::UnknownMemberId),
        }
    }

    /// Checks the caller's id and generation, and renews its session. Returns its place among the members.
    fn note_request(&mut self, caller: &Caller<'_>, now: Duration) -> Result<usize, Code> {
        let place = self.find(caller)?;
        if caller.generation != self.generation {
            return Err(Code::IllegalGeneration);
        }
        self.members[place].last_seen = now;
        Ok(place)
    }

    fn deadline(&self, now: Duration) -> Duration {
        let timeouts = self.members.iter().map(|member| member.rebalance_timeout.max(member.session_timeout));
        now + timeouts.max().unwrap_or_default()
    }

    fn rebalance(&mut self, now: Duration) {
        if !matches!(self.phase, Phase::Joining(_)) {
            self.begin(Phase::Joining(self.deadline(now)), now);
        }
    }

    fn begin_generation(&mut self, now: Duration) {
        let Some(leader) = self.members.first() else { return self.begin(Phase::Stable, now) };
        let is_common = |name: &&String| self.members.iter().all(|member| member.metadata(name).is_some());
        self.protocol =
            leader.protocols.iter().map(|(name, _)| name).find(is_common).cloned().unwrap_or_default();
        // An overflow restarts from 1, because a negative generation stands for a caller that is no member.
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.begin(Phase::Syncing(self.deadline(now)), now);
    }

    /// Enters `phase`, and renews the sessions of the members that have waited, because they could send no heartbeats.
    fn begin(&mut self, phase: Phase, now: Duration) {
        self.phase = phase;
        for member in self.members.iter_mut().filter(|member| member.is_waiting) {
            member.is_waiting = false;
            member.last_seen = now;
        }
    }
}
