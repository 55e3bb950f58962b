//! The groups that have members at this gateway. `group/` has the rules for one group; this file adds locks, waits and limits.
//!
//! JoinGroup and SyncGroup can't be answered before other members have sent their requests. Such a request blocks its thread, and
//! looks again after each change of the group. A silent member causes no change, so the thread also wakes at intervals.
//!
//! Members exist only in memory. If a group is removed here, its members get `UNKNOWN_MEMBER_ID` and rebalance. Their committed offsets are
//! in the cluster. This file writes nothing there; it only shares each group's [`Positions`] between threads.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tercet_client::Cluster;
use tercet_core::base::text::shown;

use super::account::Account;
use super::brokers::Brokers;
use super::group::{Group, GroupSize};
use super::positions::{GroupName, Positions};
use super::warnings::warn;
use crate::kafka::wire::response::{GroupDescription, Joined, Member};
use crate::kafka::wire::{Caller, Code, Join};

/// The limits for all groups together: their members, and the bytes of their subscriptions and assignments.
const MEMBERS_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 << 20;
/// A new member joins with its id within this time.
const PROMISED_FOR: Duration = Duration::from_secs(60);
const PROTOCOLS_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 255;
/// How often a waiting request looks for silent members.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// One thread at a time changes the positions of a group.
pub type SharedPositions = Arc<Mutex<Positions>>;

struct Entry {
    group: Group,
    /// The account of the member that has joined last. `offsets.rs` uses this account to move the group's positions on.
    account: Arc<Account>,
    positions: SharedPositions,
    /// Wakes the requests that wait for this group in `wait_for`.
    changed: Arc<Condvar>,
}

/// An id that a new member has got, but has not joined with yet.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PromisedId {
    group: GroupName,
    member_id: String,
}

/// A group that has members at this gateway.
pub struct ActiveGroup {
    pub name: GroupName,
    pub account: Arc<Account>,
    pub protocol_type: String,
}

pub struct GroupCounts {
    pub groups: usize,
    /// The members of all groups.
    pub members: usize,
}

pub struct Coordinator {
    groups: Mutex<BTreeMap<GroupName, Entry>>,
    /// The ids that new members have got, and until when they can join with them.
    promised: Mutex<BTreeMap<PromisedId, Duration>>,
    /// Only for the clock, waits and random numbers.
    cluster: Cluster,
}

impl Coordinator {
    pub fn new(cluster: Cluster) -> Self {
        Self { groups: Mutex::default(), promised: Mutex::default(), cluster }
    }

    /// Adds the caller to the group, and waits until all members have joined or timed out. A new member may first get only its id,
    /// with the generation -1. If that response is lost, the group doesn't wait for this member.
    pub fn join(
        &self,
        account: &Arc<Account>,
        name: &GroupName,
        join: &Join<'_>,
        client_id: &str,
        host: IpAddr,
    ) -> Result<Joined, Code> {
        let client_id = client_id[..client_id.floor_char_boundary(NAME_BYTES_MAX)].to_owned();
        let id = format!("{client_id}-{:016x}{:016x}", self.cluster.random(), self.cluster.random());
        let mut newcomer = Member { id, client_id, host: format!("/{host}"), ..Member::default() };
        let names = [join.protocol_type, join.caller.instance_id.unwrap_or_default()];
        if join.protocols.len() > PROTOCOLS_MAX || names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
            return Err(Code::InconsistentGroupProtocol);
        }

        let mut join = join.clone();
        if join.asks_for_id && join.caller.member_id.is_empty() && join.caller.instance_id.is_none() {
            return self.promise(name, newcomer.id);
        }
        let promised_id = PromisedId { group: name.clone(), member_id: join.caller.member_id.to_owned() };
        let was_promised = self.promised.lock().remove(&promised_id).is_some();
        if was_promised {
            // The group doesn't know this id yet, so the caller joins as a new member.
            newcomer.id = promised_id.member_id;
            join.caller.member_id = "";
        }
        let mut groups = self.groups.lock();
        let added = match groups.get(name) {
            Some(entry) => entry.group.growth_by_join(&join)?,
            None => Group::default().growth_by_join(&join)?,
        };
        check_space(&groups, name, added)?;
        let entry = groups.entry(name.clone()).or_insert_with(|| Entry {
            group: Group::default(),
            account: Arc::clone(account),
            positions: Arc::default(),
            changed: Arc::default(),
        });
        entry.account = Arc::clone(account);
        let joined = entry.group.join(&join, newcomer, self.cluster.now());
        entry.changed.notify_all();
        // A refused first member must not leave an empty group behind.
        if entry.group.is_empty() {
            groups.remove(name);
        }
        drop(groups);

        let member_id = &joined?;
        self.wait_for(name, |group, _| group.poll_join(&Caller { member_id, ..join.caller }))
    }

    /// Gives a new member its id, without adding the member to the group.
    fn promise(&self, name: &GroupName, member_id: String) -> Result<Joined, Code> {
        let mut promised = self.promised.lock();
        if promised.len() >= MEMBERS_MAX {
            return Err(Code::CoordinatorLoadInProgress);
        }
        let promised_id = PromisedId { group: name.clone(), member_id: member_id.clone() };
        promised.insert(promised_id, self.cluster.now() + PROMISED_FOR);
        Ok(Joined { generation: -1, member_id, ..Joined::default() })
    }

    /// Returns the caller's assignment. It waits until the group's leader has sent the `assignments` of all members.
    pub fn sync(
        &self,
        name: &GroupName,
        caller: &Caller<'_>,
        assignments: &[(&str, &[u8])],
    ) -> Result<Vec<u8>, Code> {
        let groups = self.groups.lock();
        let entry = groups.get(name).ok_or(Code::UnknownMemberId)?;
        check_space(&groups, name, entry.group.growth_by_sync(assignments))?;
        drop(groups);
        self.wait_for(name, |group, now| group.sync(caller, assignments, now))
    }

    pub fn heartbeat(&self, name: &GroupName, caller: &Caller<'_>) -> Result<(), Code> {
        self.wait_for(name, |group, now| group.heartbeat(caller, now).map(Some))
    }

    pub fn leave(&self, name: &GroupName, caller: &Caller<'_>) -> Result<(), Code> {
        self.wait_for(name, |group, now| group.leave(caller, now).map(Some))
    }

    pub fn check_commit(&self, name: &GroupName, caller: &Caller<'_>) -> Result<(), Code> {
        let now = self.cluster.now();
        match self.groups.lock().get_mut(name) {
            Some(entry) => entry.group.check_commit(caller, now),
            // An unknown group counts as empty, so only a caller that is no member may commit.
            None => Group::default().check_commit(caller, now),
        }
    }

    /// Repeats `step` after each change of the group, until it has a result.
    fn wait_for<T>(
        &self,
        name: &GroupName,
        mut step: impl FnMut(&mut Group, Duration) -> Result<Option<T>, Code>,
    ) -> Result<T, Code> {
        let mut groups = self.groups.lock();
        loop {
            let entry = groups.get_mut(name).ok_or(Code::UnknownMemberId)?;
            let now = self.cluster.now();
            let mut has_changed = entry.group.tick(now);
            let result = step(&mut entry.group, now).transpose();
            let changed = Arc::clone(&entry.changed);
            // `step` may have marked the last missing member as joined, which starts the next generation.
            has_changed |= entry.group.tick(now);
            if has_changed || result.is_some() {
                changed.notify_all();
            }
            if entry.group.is_empty() {
                groups.remove(name);
            }

            match result {
                Some(result) => return result,
                // The change may have produced the result, so retry without waiting.
                None if has_changed => {}
                None if self.cluster.has_threads() => drop(changed.wait_for(&mut groups, TICK_INTERVAL)),
                // The simulator has no other threads, and its time passes in `wait`.
                None => MutexGuard::unlocked(&mut groups, || self.cluster.wait(&mut [], TICK_INTERVAL))
                    .map_err(|_| Code::CoordinatorLoadInProgress)?,
            }
        }
    }

    /// `None`: the group has no members.
    pub fn positions(&self, name: &GroupName) -> Option<SharedPositions> {
        self.groups.lock().get(name).map(|entry| Arc::clone(&entry.positions))
    }

    /// Forgets the group, so its members must rebalance and read their offsets again. False: the group had no members.
    pub fn remove_members(&self, name: &GroupName) -> bool {
        self.groups.lock().remove(name).is_some()
    }

    pub fn remove_all(&self) {
        self.groups.lock().clear();
    }

    pub fn count(&self) -> GroupCounts {
        let groups = self.groups.lock();
        let members = groups.values().map(|entry| entry.group.size().members).sum();
        GroupCounts { groups: groups.len(), members }
    }

    pub fn describe(&self, name: &GroupName) -> Option<GroupDescription> {
        self.groups.lock().get(name).map(|entry| entry.group.describe())
    }

    pub fn list(&self) -> Vec<ActiveGroup> {
        let row = |(name, entry): (&GroupName, &Entry)| ActiveGroup {
            name: name.clone(),
            account: Arc::clone(&entry.account),
            protocol_type: entry.group.protocol_type.clone(),
        };
        self.groups.lock().iter().map(row).collect()
    }

    /// Removes silent members, and groups that have moved to another gateway.
    pub fn remove_stale(&self, brokers: &Brokers) {
        self.promised.lock().retain(|_, until| self.cluster.now() < *until);
        self.groups.lock().retain(|name, entry| {
            if entry.group.tick(self.cluster.now()) {
                entry.changed.notify_all();
            }
            !entry.group.is_empty() && brokers.is_own(name.id())
        });
    }
}

fn check_space(groups: &BTreeMap<GroupName, Entry>, name: &GroupName, added: GroupSize) -> Result<(), Code> {
    if added.members == 0 && added.bytes == 0 {
        return Ok(());
    }
    let mut total = added;
    for size in groups.values().map(|entry| entry.group.size()) {
        total.members += size.members;
        total.bytes += size.bytes;
    }
    if total.members <= MEMBERS_MAX && total.bytes <= BYTES_MAX {
        return Ok(());
    }
    warn(format_args!(
        "a member of group '{}' is refused: all groups would exceed {MEMBERS_MAX} members or 64 MiB; start more gateways",
        shown(name.id())
    ));
    Err(Code::GroupMaxSizeReached)
}

#[cfg(test)]
mod tests {
    use super::{Account, Arc, BYTES_MAX, Caller, Cluster, Code, Coordinator, GroupName, Join};
    use crate::kafka::gateway::reset_guard::ResetGuard;

    #[test]
    fn member_that_joins_again_counts_once() {
        // The coordinator opens no connection.
        let cluster = Cluster::new("127.0.0.1:1").unwrap();
        let account = Arc::new(Account::new(cluster.clone(), Arc::new(ResetGuard::new(|| ())), None));
        let coordinator = Coordinator::new(cluster);
        // One subscription and one assignment of this size fit, but nothing more.
        let large = vec![0; BYTES_MAX / 3 + 1];
        let join_and_sync = |group: &str, member_id: &str| {
            let name = GroupName::new("kafka/", group)?;
            let caller = Caller { group, generation: -1, member_id, instance_id: Some("static") };
            let join = Join {
                caller,
                session_timeout_ms: 600_000,
                rebalance_timeout_ms: 600_000,
                protocol_type: "other",
                protocols: vec![("range", &large[..])],
                asks_for_id: false,
            };
            let joined = coordinator.join(&account, &name, &join, "client", [127, 0, 0, 1].into())?;
            let caller = Caller { generation: joined.generation, member_id: &joined.member_id, ..caller };
            coordinator.sync(&name, &caller, &[(caller.member_id, &large[..])])?;
            Ok::<_, Code>(joined.member_id)
        };
        let id = join_and_sync("g", "").unwrap();
        assert_eq!(join_and_sync("g", &id).as_ref(), Ok(&id));
        assert_ne!(join_and_sync("g", "").unwrap(), id, "the member has restarted");
        assert_eq!(join_and_sync("other", ""), Err(Code::GroupMaxSizeReached));
    }
}
