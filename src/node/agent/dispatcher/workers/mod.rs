//! The programs that use the consumers' names, and the replies to their `work` requests. Only the leader's dispatcher knows them.
//!
//! Copies of a program must agree on who handles which partition. Storing that in the log would need a commit for each start and
//! end of a worker. So the division is only in memory: each worker reports its partitions, and the reply says which it should have.
//! A new leader learns the division from these reports.
//!
//! Safety doesn't depend on this module. A worker opens each partition that it gets, and the cluster then refuses the earlier
//! worker.

mod division;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::Offset;
use tercet_core::entry::{consumer_of, split_partition};
use tercet_core::protocol::client::{Assignment, WORKER_SILENCE_NS, WORKERS_MAX, Work, WorkerRow};

use self::division::{Division, Offer, Report};
use crate::agent::rings::commands::ConnectionId;
use crate::agent::rings::control::CommitTail;

/// The interval in which the times of workers are checked. It lets many checks share one wake-up.
const TICK_NS: u64 = 100 * NS_PER_MS;
/// A reply without a change is sent at the first tick after this time.
const REPLY_AFTER_NS: u64 = NS_PER_S - TICK_NS;
/// A worker with an older event gets help.
const LATE_NS: u64 = NS_PER_S;

/// Identifies the programs of one consumer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    name: String,
    is_shared: bool,
}

/// A worker of the group with this key.
struct GroupMember {
    key: Key,
    id: u64,
}

/// The last committed offset at one tick.
struct OffsetSample {
    at_ns: u64,
    offset: u64,
}

/// The connection and the last request of one worker.
struct Program {
    connection: ConnectionId,
    address: String,
    /// Its last request, without its texts.
    work: Work<'static>,
    received_ns: u64,
    /// The request `work` has got its reply.
    is_answered: bool,
    /// When the worker first reported its current event.
    running_since_ns: u64,
}

/// The programs of one consumer.
struct Group {
    division: Division,
    /// The key is the worker's random id, which stays the same when the worker reconnects.
    programs: BTreeMap<u64, Program>,
    /// How often the consumer was reset or deleted. Workers notice a reset by a change of this number.
    resets: u32,
}

pub struct Workers {
    groups: BTreeMap<Key, Group>,
    /// The worker on each connection.
    connections: BTreeMap<ConnectionId, GroupMember>,
    /// Until this time, workers may still use partitions that an earlier leader has given them.
    unknown_until_ns: u64,
    commit_tail: CommitTail,
    /// The last committed offset at each tick of the last second.
    offsets: VecDeque<OffsetSample>,
    /// The time of the next tick.
    tick_ns: u64,
    /// Replies that the dispatcher must send.
    replies: Vec<(ConnectionId, Assignment<'static>)>,
}

impl Workers {
    pub const fn new(commit_tail: CommitTail) -> Self {
        Self {
            groups: BTreeMap::new(),
            connections: BTreeMap::new(),
            unknown_until_ns: 0,
            commit_tail,
            offsets: VecDeque::new(),
            tick_ns: 0,
            replies: Vec::new(),
        }
    }

    /// Forgets everything, because this node begins or ends to divide the work. Returns the connections of the workers.
    pub fn restart(&mut self, now_ns: u64) -> Vec<ConnectionId> {
        let new =
            Self { unknown_until_ns: now_ns + WORKER_SILENCE_NS, ..Self::new(self.commit_tail.clone()) };
        std::mem::replace(self, new).connections.into_keys().collect()
    }

    /// Takes a request. `address` is called for a new worker.
    pub fn report(
        &mut self,
        connection: ConnectionId,
        work: &Work<'_>,
        address: impl FnOnce() -> String,
        now_ns: u64,
    ) {
        let key = Key { name: work.name.to_owned(), is_shared: work.is_shared };
        let known = self.groups.get(&key).and_then(|group| group.programs.get(&work.worker));
        if known.is_some_and(|it| it.connection != connection && it.work.request_id > work.request_id) {
            // The network has delayed this request, and the worker has left that connection.
            return;
        }
        if self.connections.get(&connection).is_none_or(|known| known.key != key || known.id != work.worker) {
            self.close(connection, now_ns);
            self.connections.insert(connection, GroupMember { key: key.clone(), id: work.worker });
        }

        // Offset zero means that the worker must not count as late.
        let is_late = !work.is_free && (1..=self.last_offset_before(now_ns)).contains(&work.offset.0);
        // Each bit is a partition: a shared consumer has 64, and any other consumer has one.
        let all = if work.is_shared { u64::MAX } else { 1 };
        let new = || Group {
            division: Division::new(all, self.unknown_until_ns),
            programs: BTreeMap::new(),
            resets: 0,
        };
        let group = self.groups.entry(key).or_insert_with(new);
        if work.is_new {
            group.division.mark_new();
        }
        let Work { assigned, held, running, is_free, filter_crc, started_unix_ns, .. } = *work;
        let report = Report {
            assigned,
            held,
            running,
            is_free,
            late_at: is_late.then_some(work.offset.0),
            filter_crc,
            started_unix_ns,
        };
        group.division.report(work.worker, report, work.filter, now_ns);

        let known = group.programs.remove(&work.worker).filter(|known| known.connection == connection);
        // After a worker takes over a partition, it first reports its event with offset zero. The real offset is then no new event.
        let is_same = |it: &&Program| {
            it.work.running == work.running && [work.offset, Offset::ZERO].contains(&it.work.offset)
        };
        let same_event = known.as_ref().filter(is_same);
        let program = Program {
            connection,
            running_since_ns: same_event.map_or(now_ns, |known| known.running_since_ns),
            address: known.map_or_else(address, |known| known.address),
            work: Work { name: "", filter: "", ..*work },
            received_ns: now_ns,
            is_answered: false,
        };
        group.programs.insert(work.worker, program);
        group.answer(now_ns, &self.commit_tail, &mut self.replies);
    }

    /// Whether the worker on this connection may open this name now. If the network has delayed its request, another one can have
    /// the partition.
    pub fn may_open(&self, connection: ConnectionId, name: &str) -> bool {
        let Some(GroupMember { key, id }) = self.connections.get(&connection) else { return false };
        let consumer = consumer_of(name);
        let partition = split_partition(name).map_or(0, |parts| parts.partition);
        let is_granted = |group: &Group| {
            group.programs.get(id).is_some_and(|program| program.connection == connection)
                && group.division.granted(*id) & 1 << partition != 0
        };
        // The division restricts only the worker's own consumer.
        key.name != consumer || self.groups.get(key).is_some_and(is_granted)
    }

    /// The last event that is over a second old, or zero.
    fn last_offset_before(&self, now_ns: u64) -> u64 {
        let old = self.offsets.iter().take_while(|sample| sample.at_ns + LATE_NS <= now_ns);
        old.last().map_or(0, |sample| sample.offset)
    }

    pub fn close(&mut self, connection: ConnectionId, now_ns: u64) {
        let Some(GroupMember { key, id }) = self.connections.remove(&connection) else { return };
        // The worker may have another connection by now.
        if let Some(group) = self.groups.get_mut(&key)
            && group.programs.get(&id).is_some_and(|program| program.connection == connection)
        {
            group.programs.remove(&id);
            group.division.close(id, now_ns);
            group.answer(now_ns, &self.commit_tail, &mut self.replies);
        }
    }

    /// Counts a reset or deletion of this consumer, for the next replies. Idle workers store no position, so they would not notice it
    /// otherwise.
    pub fn note_reset(&mut self, name: &str) {
        // A shared consumer is deleted under its own name, so the name doesn't show the kind.
        for is_shared in [false, true] {
            let key = Key { name: consumer_of(name).to_owned(), is_shared };
            if let Some(group) = self.groups.get_mut(&key) {
                group.resets = group.resets.wrapping_add(1);
            }
        }
    }

    pub fn next_deadline_ns(&self) -> Option<u64> {
        (!self.groups.is_empty()).then_some(self.tick_ns)
    }

    /// Removes silent workers, updates the divisions, and queues the replies that are due. `is_unread` says whether backpressure delays the
    /// requests of a connection. Such a worker doesn't count as silent.
    pub fn tick(&mut self, now_ns: u64, mut is_unread: impl FnMut(ConnectionId) -> bool) {
        if self.next_deadline_ns().is_none_or(|due_ns| now_ns < due_ns) {
            return;
        }
        self.tick_ns = now_ns + TICK_NS;
        while self.offsets.get(1).is_some_and(|sample| sample.at_ns + LATE_NS <= now_ns) {
            self.offsets.pop_front();
        }
        self.offsets.push_back(OffsetSample { at_ns: now_ns, offset: self.commit_tail.last_offset() });
        self.groups.retain(|_, group| {
            group.programs.retain(|id, program| {
                let is_gone =
                    now_ns >= program.received_ns + WORKER_SILENCE_NS && !is_unread(program.connection);
                if is_gone {
                    group.division.expire(*id);
                }
                !is_gone
            });
            group.division.update(now_ns);
            group.answer(now_ns, &self.commit_tail, &mut self.replies);
            !group.division.is_unused(now_ns)
        });
    }

    pub fn take_replies(&mut self) -> Vec<(ConnectionId, Assignment<'static>)> {
        std::mem::take(&mut self.replies)
    }

    /// The workers of a consumer: first those with partitions, and the oldest first.
    pub fn list(&self, name: &str, now_ns: u64) -> Vec<WorkerRow<'static>> {
        let groups = [false, true]
            .into_iter()
            .filter_map(|is_shared| self.groups.get(&Key { name: name.to_owned(), is_shared }));
        let row = |Program { work, address, running_since_ns, .. }: &Program| WorkerRow {
            address: address.clone().into(),
            started_unix_ns: work.started_unix_ns,
            partitions: work.held,
            offset: if work.running == 0 { Offset::ZERO } else { work.offset },
            running_ns: if work.running == 0 { 0 } else { now_ns - running_since_ns },
        };
        let mut rows: Vec<_> = groups.flat_map(|group| group.programs.values()).map(row).collect();
        rows.sort_by_key(|row| (row.partitions == 0, row.started_unix_ns));
        rows.truncate(WORKERS_MAX);
        rows
    }
}

impl Group {
    /// Queues the reply for each worker that can't wait, whose partitions have changed, or that has waited for `REPLY_AFTER_NS`.
    fn answer(
        &mut self,
        now_ns: u64,
        commit_tail: &CommitTail,
        replies: &mut Vec<(ConnectionId, Assignment<'static>)>,
    ) {
        let is_due = |Offer { id, partitions }: &Offer| {
            self.programs.get(id).is_some_and(|Program { work, received_ns, is_answered, .. }| {
                !is_answered
                    && (!work.can_wait
                        || *partitions != work.assigned
                        || now_ns >= received_ns + REPLY_AFTER_NS)
            })
        };
        let due: Vec<_> = self.division.offers().filter(is_due).collect();
        for Offer { id, partitions } in due {
            self.division.note_offer(id, partitions);
            // A program without partitions learns which other program has some.
            let mut offers = self.division.offers().filter(|offer| offer.partitions != 0);
            let other = if partitions == 0 {
                offers.next().and_then(|offer| self.programs.get(&offer.id))
            } else {
                None
            };
            let (other, other_started_unix_ns) = other.map_or_else(Default::default, |other| {
                (other.address.clone().into(), other.work.started_unix_ns)
            });
            let resets = self.resets;

            let Some(program) = self.programs.get_mut(&id) else { continue };
            program.is_answered = true;
            let request_id = program.work.request_id;
            let last_offset = Offset(commit_tail.last_offset());
            let reply = Assignment {
                request_id,
                partitions,
                last_offset,
                resets,
                reserved: false,
                other,
                other_started_unix_ns,
            };
            replies.push((program.connection, reply));
        }
    }
}
