//! The `work` requests: this program reports what it works on, and the leader replies what it should work on.

use std::time::{Duration, SystemTime};

use super::lease::Lease;
use crate::base::clock::NS_PER_S;
use crate::base::ids::Offset;
use crate::client::admin::unix_ns;
use crate::client::cluster::random_u64;
use crate::client::links::{LinkRef, Links};
use crate::client::notice::warn;
use crate::protocol::client::{Assignment, ClientMessage, Work};
use crate::protocol::frame::FEATURE_WORKERS;

/// Marks the ids of these requests.
pub(super) const WORK_ID: u64 = 1 << 63;
/// After a refusal, the program asks so often whether all nodes are upgraded.
const RETRY_NS: u64 = NS_PER_S;

pub(super) struct Worker {
    pub name: String,
    pub is_shared: bool,
    /// The consumer may lack positions.
    pub is_new: bool,
    id: u64,
    filter_crc: u32,
    /// The program knows that another one has another filter.
    has_warned: bool,
    started_unix_ns: u64,
    pub lease: Lease,
    /// The partitions that are open, or whose event the program has.
    pub held: u64,
    pub running: u64,
    pub offset: Offset,
    /// Until then, it counts as a worker with nothing to do.
    pub free_until_ns: u64,
    /// Why the leader divides no work, and when to ask again.
    pub refusal: Option<(String, u64)>,
    /// From the last reply: the end of the log,
    pub last_offset: Offset,
    /// a number that changes with each reset,
    pub resets: u32,
    /// and the address and start of a program that has partitions, if this one has none.
    pub other: Option<(String, u64)>,
}

impl Worker {
    pub fn new(name: &str, filter: &str, is_shared: bool, is_new: bool) -> Self {
        Self {
            name: name.to_owned(),
            is_shared,
            is_new,
            id: random_u64(),
            filter_crc: crc32fast::hash(if filter.is_empty() { b"*" } else { filter.as_bytes() }),
            has_warned: false,
            resets: 0,
            started_unix_ns: unix_ns(SystemTime::now()),
            lease: Lease::default(),
            held: 0,
            running: 0,
            offset: Offset::ZERO,
            free_until_ns: 0,
            refusal: None,
            last_offset: Offset::ZERO,
            other: None,
        }
    }

    /// Whether the assigned partitions belong to this program now.
    pub const fn is_allowed(&self, now_ns: u64) -> bool {
        if self.refusal.is_some() { !self.is_shared } else { self.lease.is_valid(now_ns) }
    }

    /// If this changes, another program or an operator may have changed the positions.
    pub const fn changes(&self) -> (u32, u32) {
        (self.lease.renewals(), self.resets)
    }

    /// Sends a request if one is due.
    pub fn send(&mut self, links: &mut Links, link: LinkRef) {
        let now_ns = links.now_ns();
        if self.refusal.as_ref().is_some_and(|(_, retry_ns)| now_ns < *retry_ns) {
            return;
        }
        if links.credit_of(link).features & FEATURE_WORKERS == 0 {
            if let Some(node) = links.node_of(link) {
                self.on_refusal(
                    &format!("shared consumers need a newer release on node {node}; upgrade it"),
                    now_ns,
                );
            }
            return;
        }
        let (assigned, held) = (self.lease.assigned(), self.held | self.lease.assigned());
        let Some((id, can_wait)) = self.lease.next_request(held, now_ns) else { return };
        let Self { is_shared, is_new, filter_crc, id: worker, started_unix_ns, running, offset, .. } = *self;
        let (request_id, name, is_free) = (WORK_ID | id, &*self.name, now_ns < self.free_until_ns);
        let work = Work {
            request_id,
            name,
            is_shared,
            is_new,
            filter_crc,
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
        let all = if self.is_shared { u64::MAX } else { 1 };
        if self.lease.on_reply(reply.request_id & !WORK_ID, reply.partitions & all, now_ns) {
            if reply.filters_differ && !std::mem::replace(&mut self.has_warned, true) {
                warn(format_args!(
                    "the programs of consumer '{}' have different filters, so each one skips events that only others want; use one \
                     filter, or two names",
                    self.name
                ));
            }
            (self.refusal, self.last_offset, self.resets) = (None, reply.last_offset, reply.resets);
            self.other =
                (!reply.other.is_empty()).then(|| (reply.other.to_string(), reply.other_started_unix_ns));
        }
    }

    /// A node has an older release. Then each program takes the consumer from the one before.
    pub fn on_refusal(&mut self, text: &str, now_ns: u64) {
        self.lease.take_unasked(u64::from(!self.is_shared));
        self.refusal = Some((text.to_owned(), now_ns + RETRY_NS));
    }

    /// The time until the leader counts as silent.
    pub fn until_silent(&self, now_ns: u64) -> Duration {
        let deadline_ns = self.lease.deadline_ns();
        deadline_ns.map_or(Duration::MAX, |at_ns| Duration::from_nanos(at_ns.saturating_sub(now_ns)))
    }

    /// The time until a refused request is repeated. If that is over, it waits for a connection.
    pub fn until_retry(&self, now_ns: u64) -> Duration {
        let retry_ns = self.refusal.as_ref().map(|(_, retry_ns)| *retry_ns).filter(|at_ns| *at_ns > now_ns);
        retry_ns.map_or(Duration::MAX, |at_ns| Duration::from_nanos(at_ns - now_ns))
    }
}
