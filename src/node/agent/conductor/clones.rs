//! Keeps copies of a peer's data directory out: a cloned machine, or a volume that was restored into staging.
//!
//! A copy has the node's id, incarnation and certificate, and its start looks like a restart. So its hello proves nothing. But it
//! lacks the node's address. Therefore a new start counts only once it has answered this node's own dial, and until then nobody reads
//! its stream. Asking whether the original is alive would not be enough: either node can be restarting at that moment.
//!
//! While this node's dial is connected, all other starts of the peer are refused. This file remembers them, so that each copy is
//! reported once, and a restart is not reported as a copy.
//!
//! A clone of a running machine has even the memory of the process. Only the source address of its connection differs. Behind NAT
//! not even that does, and the only sign is that the two keep replacing each other's stream.
//!
//! A *start* is the id that a data directory stores for a run of its node. A *tag* is a random number of one process. *Rivals* are two
//! processes with the same incarnation. This file keeps only notes in memory; `handshake.rs` refuses the connections.

use std::collections::VecDeque;
use std::net::IpAddr;

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::StartId;

use crate::agent::connections::access::PeerConnection;
use crate::agent::rings::commands::PeerIdentity;
use crate::log::Pin;

/// A start that dials for this long while another start stays connected is a copy.
/// A stream to a dead machine breaks sooner: a node sends something every second, and waits 3 s for the acknowledgement.
const COPY_AFTER_NS: u64 = 5 * NS_PER_S;
/// A process notices a closed stream and dials again within this time. A send timeout takes longer.
const REDIAL_NS: u64 = 5 * NS_PER_S / 2;
/// Replacements that last this long are not old dials from the listen queue of a node that was frozen.
const CONTEST_NS: u64 = NS_PER_S / 2;
/// Older refused starts are forgotten, and reported again if they return.
const RIVALS_MAX: usize = 64;

/// One process of a peer. A start that no peer has accepted is used again, so a copy can have the start of its original.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Process {
    pub pin: Pin,
    pub tag: u16,
}

/// The tag of a process: the low 16 bits of its random number. It is never zero.
pub(super) fn to_tag(nonce: u64) -> u16 {
    (nonce as u16).max(1)
}

impl Process {
    /// Whether the process may have created its start id, instead of reading that id from the data directory. The tag of such a process
    /// matches the start's nonce.
    pub fn may_own_start(self) -> bool {
        self.tag == to_tag(self.pin.start.nonce)
    }

    pub const fn of(identity: PeerIdentity) -> Self {
        Self { pin: identity.pin(), tag: identity.process_tag }
    }
}

/// Whether two processes use the same data directory, or copies of it.
pub(super) fn are_rivals(connected: Option<Process>, new: Process) -> bool {
    connected.is_some_and(|connected| connected.pin.incarnation == new.pin.incarnation && connected != new)
}

/// The conductor's notes about a stream that it has passed to a peer sender or an ack receiver.
#[derive(Default)]
pub(super) struct OpenStream {
    pub connection: PeerConnection,
    /// The process at its other end, and its address.
    pub process: Process,
    pub label: String,
    pub ip: Option<IpAddr>,
}

/// A process, and the IP address that its stream has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Source {
    pub process: Process,
    pub ip: IpAddr,
}

/// One process connects from a second IP address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SecondSource {
    pub first: IpAddr,
    pub second: IpAddr,
    /// The second address belongs to a clone, because the process still has both its streams at the first address. If this is false, either
    /// address can belong to a clone, or the route has changed.
    pub is_clone: bool,
}

impl OpenStream {
    pub fn source(&self) -> Option<Source> {
        self.ip.map(|ip| Source { process: self.process, ip })
    }
}

/// The latest series of new streams, each of which has replaced an open one from the same process.
#[derive(Default)]
pub(super) struct Replacements {
    first_ns: u64,
    /// The series ends at this time, unless it continues.
    end_ns: u64,
}

impl Replacements {
    /// Returns whether two processes seem to compete for the stream.
    pub const fn add(&mut self, now_ns: u64) -> bool {
        if now_ns >= self.end_ns {
            self.first_ns = now_ns;
        }
        self.end_ns = now_ns + REDIAL_NS;
        now_ns >= self.first_ns + CONTEST_NS
    }
}

/// What is known of a start that dials while another one is connected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Rivalry {
    /// The connected start may have lost its power or its network.
    Undecided,
    /// The connected start has just stayed alive for long enough, so the dialling start is a copy.
    NewCopy,
    KnownCopy,
}

struct Rival {
    start: StartId,
    first_dial_ns: u64,
    is_copy: bool,
}

/// The refused starts of one peer.
#[derive(Default)]
pub(super) struct Rivals(VecDeque<Rival>);

impl Rivals {
    /// Records a dial of this start. The start counts as a copy if it still dials `COPY_AFTER_NS` after its first dial.
    pub fn judge(&mut self, start: StartId, now_ns: u64) -> Rivalry {
        let Some(rival) = self.0.iter_mut().find(|rival| rival.start == start) else {
            if self.0.len() == RIVALS_MAX {
                self.0.pop_front();
            }
            self.0.push_back(Rival { start, first_dial_ns: now_ns, is_copy: false });
            return Rivalry::Undecided;
        };
        if rival.is_copy {
            return Rivalry::KnownCopy;
        }
        rival.is_copy = now_ns >= rival.first_dial_ns + COPY_AFTER_NS;
        if rival.is_copy { Rivalry::NewCopy } else { Rivalry::Undecided }
    }

    /// The stream to the connected start has broken, so an undecided rival may be a normal restart.
    pub fn forget_undecided(&mut self) {
        self.0.retain(|rival| rival.is_copy);
    }
}

#[cfg(test)]
mod tests {
    use super::{CONTEST_NS, COPY_AFTER_NS, REDIAL_NS, Replacements, Rivalry, Rivals, StartId};

    #[test]
    fn only_lasting_replacements_show_a_clone() {
        let mut replacements = Replacements::default();
        let times = [0, 1, CONTEST_NS - 1, CONTEST_NS, CONTEST_NS + REDIAL_NS];
        assert_eq!(times.map(|now_ns| replacements.add(now_ns)), [false, false, false, true, false]);
    }

    #[test]
    fn copy_is_reported_once_and_a_restart_never() {
        let [copy, restart] = [1, 2].map(|nonce| StartId { count: 2, nonce });
        let mut rivals = Rivals::default();
        assert_eq!(rivals.judge(copy, 0), Rivalry::Undecided);
        assert_eq!(rivals.judge(copy, COPY_AFTER_NS - 1), Rivalry::Undecided);
        assert_eq!(rivals.judge(copy, COPY_AFTER_NS), Rivalry::NewCopy);
        assert_eq!(rivals.judge(restart, COPY_AFTER_NS), Rivalry::Undecided);
        rivals.forget_undecided();
        assert_eq!(rivals.judge(restart, 2 * COPY_AFTER_NS), Rivalry::Undecided);
        assert_eq!(rivals.judge(copy, 2 * COPY_AFTER_NS), Rivalry::KnownCopy);
    }
}
