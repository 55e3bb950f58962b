//! The groups that have members at this gateway. Requests that wait for other members block their thread.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::account::Account;
use super::brokers::Brokers;
use super::group::Group;
use super::log::{shown, warn};
use super::positions::{GroupName, Positions};
use crate::client::Cluster;
use crate::kafka::wire::response::{GroupDescription, Joined, Member};
use crate::kafka::wire::{Caller, Code, Join};

/// The members of all groups, and the bytes of their subscriptions and assignments.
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
    /// The account of the member that has joined last.
    account: Arc<Account>,
    positions: SharedPositions,
    changed: Arc<Condvar>,
}

pub struct Coordinator {
    groups: Mutex<BTreeMap<GroupName, Entry>>,
    /// The ids that new members have got, and until when they can join with them.
    promised: Mutex<BTreeMap<(GroupName, String), Duration>>,
    /// Only for its time.
    cluster: Cluster,
}

impl Coordinator {
    pub fn new(cluster: Cluster) -> Self {
        Self { groups: Mutex::default(), promised: Mutex::default(), cluster }
    }

    /// A result without a generation has only the member's id. If its response is lost, the group waits for nobody.
    pub fn join(
        &self,
        account: &Arc<Account>,
        name: &GroupName,
        join: &Join<'_>,
        (client_id, host): (&str, IpAddr),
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
        if self.promised.lock().remove(&(name.clone(), join.caller.member_id.to_owned())).is_some() {
            std::mem::take(&mut join.caller.member_id).clone_into(&mut newcomer.id);
        }
        let mut groups = self.groups.lock();
        let bytes = join.protocols.iter().map(|(name, metadata)| name.len() + metadata.len()).sum();
        check_space(&groups, name, (join.caller.member_id.is_empty().into(), bytes))?;
        let entry = groups.entry(name.clone()).or_insert_with(|| {
            let (group, positions, changed) = Default::default();
            Entry { group, account: Arc::clone(account), positions, changed }
        });
        entry.account = Arc::clone(account);
        let joined = entry.group.join(&join, newcomer, self.cluster.now());
        entry.changed.notify_all();
        if entry.group.is_empty() {
            groups.remove(name);
        }
        drop(groups);
        let member_id = &joined?;
        self.wait_for(name, |group, _| group.poll_join(&Caller { member_id, ..join.caller }))
    }

    fn promise(&self, name: &GroupName, member_id: String) -> Result<Joined, Code> {
        let mut promised = self.promised.lock();
        if promised.len() >= MEMBERS_MAX {
            return Err(Code::CoordinatorLoadInProgress);
        }
        promised.insert((name.clone(), member_id.clone()), self.cluster.now() + PROMISED_FOR);
        Ok(Joined { generation: -1, member_id, ..Joined::default() })
    }

    pub fn sync(
        &self,
        name: &GroupName,
        caller: &Caller<'_>,
        assignments: &[(&str, &[u8])],
    ) -> Result<Vec<u8>, Code> {
        check_space(&self.groups.lock(), name, (0, assignments.iter().map(|(_, bytes)| bytes.len()).sum()))?;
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
            let has_changed = entry.group.tick(now);
            let result = step(&mut entry.group, now).transpose();
            let changed = Arc::clone(&entry.changed);
            let has_changed = entry.group.tick(now) || has_changed;
            if has_changed || result.is_some() {
                changed.notify_all();
            }
            if entry.group.is_empty() {
                groups.remove(name);
            }
            match result {
                Some(result) => return result,
                None if has_changed => {}
                None if self.cluster.has_threads() => drop(changed.wait_for(&mut groups, TICK_INTERVAL)),
                None => MutexGuard::unlocked(&mut groups, || self.cluster.wait(&mut [], TICK_INTERVAL))
                    .map_err(|_| Code::CoordinatorLoadInProgress)?,
            }
        }
    }

    /// `None`: the group has no members.
    pub fn positions(&self, name: &GroupName) -> Option<SharedPositions> {
        self.groups.lock().get(name).map(|entry| Arc::clone(&entry.positions))
    }

    /// The members rebalance, and read the positions. False: there are none.
    pub fn remove_members(&self, name: &GroupName) -> bool {
        self.groups.lock().remove(name).is_some()
    }

    pub fn remove_all(&self) {
        self.groups.lock().clear();
    }

    /// The numbers of groups and of their members.
    pub fn count(&self) -> (usize, usize) {
        let groups = self.groups.lock();
        (groups.len(), groups.values().map(|entry| entry.group.size().0).sum())
    }

    pub fn describe(&self, name: &GroupName) -> Option<GroupDescription> {
        self.groups.lock().get(name).map(|entry| entry.group.describe())
    }

    /// All groups, with their accounts and types of protocol.
    pub fn list(&self) -> Vec<(GroupName, Arc<Account>, String)> {
        let row = |(name, entry): (&GroupName, &Entry)| {
            (name.clone(), Arc::clone(&entry.account), entry.group.protocol_type.clone())
        };
        self.groups.lock().iter().map(row).collect()
    }

    /// Removes silent members, and groups that have moved to another gateway.
    pub fn tidy(&self, brokers: &Brokers) {
        self.promised.lock().retain(|_, until| self.cluster.now() < *until);
        self.groups.lock().retain(|name, entry| {
            if entry.group.tick(self.cluster.now()) {
                entry.changed.notify_all();
            }
            !entry.group.is_empty() && brokers.is_own(name.id())
        });
    }
}

fn check_space(
    groups: &BTreeMap<GroupName, Entry>,
    name: &GroupName,
    added: (usize, usize),
) -> Result<(), Code> {
    if added == (0, 0) {
        return Ok(());
    }
    let sizes = groups.values().map(|entry| entry.group.size());
    let (members, bytes) = sizes.fold(added, |sum, size| (sum.0 + size.0, sum.1 + size.1));
    if members <= MEMBERS_MAX && bytes <= BYTES_MAX {
        return Ok(());
    }
    warn(format_args!(
        "a member of group '{}' is refused: all groups would exceed {MEMBERS_MAX} members or 64 MiB; start more gateways",
        shown(name.id())
    ));
    Err(Code::GroupMaxSizeReached)
}
