//! The `work` requests: this program reports what it works on, and the leader replies what it should work on.
//!
//! The division of the partitions is only in the leader's memory. So each request repeats what this program holds, and a new leader
//! learns the division from these reports. A request also says whether the program is free, and which event it handles. So the leader
//! can let a free worker help a slow worker. [`Worker`] keeps these facts and the last reply; `engine/mod.rs` opens the assigned
//! partitions.
//!
//! A set of partitions is a `u64` with one bit for each partition. The *lease* is the time for which the last reply is valid.

use std::sync::Arc;
use std::time::Duration;

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::Offset;
use tercet_core::base::limits::STORED_FILTER_BYTES_MAX;
use tercet_core::protocol::client::{Assignment, ClientMessage, Work};

use super::lease::{Lease, WorkRequest};
use super::takeover::Takeover;
use crate::links::{LinkRef, Links};
use crate::system::System;

/// This bit is set in the id of each `work` request.
pub(super) const WORK_ID: u64 = 1 << 63;
/// A worker that has found no event counts as free for this long, unless one arrives.
const FREE_NS: u64 = 2 * NS_PER_S;
/// After an event it still counts as free for this long, so that many short events don't hide its spare time.
const BUSY_AFTER_NS: u64 = 20 * NS_PER_MS;

/// Another program that has partitions of this consumer.
pub(super) struct OtherProgram {
    pub address: String,
    pub started_unix_ns: u64,
}

/// Counts the occasions on which others may have changed the stored positions.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct ChangeCounts {
    /// How often the lease has changed from invalid to valid. While it was invalid, another program may have had the partitions.
    lease_renewals: u32,
    /// The leader's count of resets and deletions of this consumer.
    resets: u32,
}

pub(super) struct Worker {
    name: Arc<str>,
    is_shared: bool,
    /// The consumer is being created. So the leader knows that no worker has partitions from an earlier leader.
    is_new: bool,
    /// A random number by which the leader recognizes this program on each connection.
    id: u64,
    filter: Arc<str>,
    table: String,
    started_unix_ns: u64,
    lease: Lease,
    /// The partitions that this program is opening, has open, or still has to finish.
    held: u64,
    /// The partition of the event that the program handles now, as a set. For a batch, only its first event counts.
    running: u64,
    /// The event that the program handles, or has handled last. The leader measures how long the same offset is reported.
    offset: Offset,
    /// Until this time, requests report that the worker has nothing to do.
    free_until_ns: u64,
    /// Decides for how long the worker doesn't count as slow after it has got new partitions.
    takeover: Takeover,
    /// From the last reply: the end of the log.
    last_offset: Offset,
    /// From the last reply: a number that changes when somebody resets or deletes the consumer.
    resets: u32,
    /// The address and start of a program that has partitions, if this one has none.
    other: Option<OtherProgram>,
}

impl Worker {
    pub fn new(name: &str, filter: &str, is_shared: bool, is_new: bool, system: &dyn System) -> Self {
        Self {
            name: name.into(),
            is_shared,
            is_new,
            id: system.random(),
            filter: filter.into(),
            table: String::new(),
            resets: 0,
            started_unix_ns: system.unix_ns(),
            lease: Lease::default(),
            held: 0,
            running: 0,
            offset: Offset::ZERO,
            free_until_ns: 0,
            takeover: Takeover::default(),
            last_offset: Offset::ZERO,
            other: None,
        }
    }

    /// A worker with the same settings, a new id and no partitions. The program continues as that worker after it has released the
    /// consumer.
    pub fn successor(&self, system: &dyn System) -> Self {
        Self::new(&self.name, &self.filter, self.is_shared, self.is_new, system).with_table(&self.table)
    }

    pub fn with_table(self, table: &str) -> Self {
        Self { table: table.to_owned(), ..self }
    }

    /// The name of the table in which the consumer keeps its state. Empty: the consumer has no such table.
    pub fn table(&self) -> &str {
        &self.table
    }

    pub fn share_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub const fn filter(&self) -> &Arc<str> {
        &self.filter
    }

    pub const fn is_shared(&self) -> bool {
        self.is_shared
    }

    pub const fn lease(&self) -> &Lease {
        &self.lease
    }

    /// The end of the log at the last reply.
    pub const fn last_offset(&self) -> Offset {
        self.last_offset
    }

    /// If this program has no partitions: the address and start of one that has.
    pub const fn other(&self) -> Option<&OtherProgram> {
        self.other.as_ref()
    }

    pub const fn held(&self) -> u64 {
        self.held
    }

    pub const fn set_held(&mut self, held: u64) {
        self.held = held;
    }

    pub const fn set_running(&mut self, running: u64) {
        self.running = running;
    }

    /// All partitions have a position.
    pub const fn end_creation(&mut self) {
        self.is_new = false;
    }

    /// Notes a newly opened partition. Before the first event, its position is reported as the current event. So a program that never asks
    /// for an event can count as slow.
    pub fn note_opened(&mut self, position: Offset) {
        self.offset = if self.offset == Offset::ZERO { position } else { self.offset };
        self.expect_takeover();
    }

    /// Allows the next event more time, because the program may first reload the data that it keeps in memory.
    pub const fn expect_takeover(&mut self) {
        self.takeover.expect();
    }

    pub fn note_event(&mut self, offset: Offset, now_ns: u64) {
        self.offset = offset;
        self.free_until_ns = self.free_until_ns.min(now_ns + BUSY_AFTER_NS);
        self.takeover.note_event(now_ns);
    }

    /// The readers have no event for the program.
    pub fn note_free(&mut self, now_ns: u64) {
        self.free_until_ns = now_ns + FREE_NS;
        self.takeover.note_free(now_ns);
    }

    /// Another program has opened this partition.
    pub const fn note_lost(&mut self, partition: usize) {
        self.lease.forget(1 << partition);
        // The partition stays held while the program still handles its event.
        self.held &= self.running | !(1 << partition);
    }

    /// Ends the lease, because the connection is lost.
    pub const fn interrupt(&mut self) {
        self.lease.interrupt();
    }

    /// Whether the assigned partitions belong to this program now.
    pub const fn is_allowed(&self, now_ns: u64) -> bool {
        self.lease.is_valid(now_ns)
    }

    /// If this changes, another program or an operator may have changed the positions.
    pub const fn changes(&self) -> ChangeCounts {
        ChangeCounts { lease_renewals: self.lease.renewals(), resets: self.resets }
    }

    /// Sends a `work` request if one is due. `is_held`: the leader refuses this program's openings or outputs for now. That delay is not
    /// the worker's fault, so it must not count as slow.
    pub fn send(&mut self, is_held: bool, links: &mut Links, link: LinkRef) {
        let now_ns = links.now_ns();
        let assigned = self.lease.assigned();
        let held = self.held | self.lease.assigned();
        let Some(WorkRequest { id, can_wait }) = self.lease.next_request(held, now_ns) else { return };
        let Self { is_shared, is_new, id: worker, started_unix_ns, running, .. } = *self;
        let is_delay_excused = is_shared && (is_held || self.takeover.excuses(now_ns));
        // Offset zero reports no event, so the leader sees no slow event.
        let offset = if is_delay_excused { Offset::ZERO } else { self.offset };
        let request_id = WORK_ID | id;
        let name = &*self.name;
        let is_free = now_ns < self.free_until_ns;
        let work = Work {
            request_id,
            name,
            is_shared,
            is_new,
            filter_crc: crc32fast::hash(self.filter.as_bytes()),
            // The opening refuses a longer filter, with its reason.
            filter: if self.filter.len() <= STORED_FILTER_BYTES_MAX { &self.filter } else { "" },
            worker,
            started_unix_ns,
            assigned,
            held,
            running,
            offset,
            is_free,
            can_wait,
        };
        links.send(link, &ClientMessage::Work(work));
    }

    pub fn on_reply(&mut self, reply: &Assignment<'_>, now_ns: u64) {
        // A shared consumer has all 64 partitions, and any other consumer only partition 0.
        let all = if self.is_shared { u64::MAX } else { 1 };
        if self.lease.on_reply(reply.request_id & !WORK_ID, reply.partitions & all, now_ns) {
            self.last_offset = reply.last_offset;
            self.resets = reply.resets;
            self.other = (!reply.other.is_empty()).then(|| OtherProgram {
                address: reply.other.to_string(),
                started_unix_ns: reply.other_started_unix_ns,
            });
        }
    }

    /// The time until the leader counts as silent.
    pub fn until_silent(&self, now_ns: u64) -> Duration {
        let deadline_ns = self.lease.deadline_ns();
        deadline_ns.map_or(Duration::MAX, |at_ns| Duration::from_nanos(at_ns.saturating_sub(now_ns)))
    }
}
