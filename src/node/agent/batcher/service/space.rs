//! The disk space that a save needs, and the space that it lets retention free.
//!
//! A snapshot first makes the log larger on every node, and only then allows a trim. A leader that waited for a full disk could
//! never save again. So these functions compare the snapshot's size with the free space of the voters. They change no state.
//!
//! A *save* writes a snapshot. There are two kinds of service, the program's and the tables, and their snapshots share the same disks.

use tercet_core::base::ids::LogIndex;
use tercet_core::base::service::ServiceKind;

use super::{Services, View};
use crate::agent::pace::Deadline;
use crate::protocol::peer::DiskSpace;

/// Unless space is short, saves take one byte of the log for this many others.
pub(super) const GROWTH_FACTOR: u64 = 4;
/// The factor for the tables while all disks have plenty of space. A start passes other events much faster than it applies rows.
const TABLES_GROWTH_FACTOR: u64 = 16;

/// The part of the log that a service keeps, and the size of the state that would release it.
#[derive(Clone, Copy)]
pub struct LogClaim {
    first: LogIndex,
    pub(super) state_bytes: u64,
    kind: ServiceKind,
}

pub(super) struct Space {
    own: LogClaim,
    /// The claim of the other kind of service.
    other: Option<LogClaim>,
    /// The bytes that stay in the log only for this service.
    freed_bytes: u64,
    /// The disks of the connected voters. `None`: the voter has not reported its disk yet.
    disks: Vec<Option<DiskSpace>>,
}

impl Services {
    /// `None`: the cluster has no such service.
    pub fn log_claim(&self, view: &View<'_>) -> Option<LogClaim> {
        let saved = view.stored()?.saved;
        Some(LogClaim {
            first: saved.next_index,
            state_bytes: self.estimate_state_bytes().unwrap_or(saved.bytes),
            kind: self.kind,
        })
    }
}

impl Space {
    pub fn measure(own: LogClaim, other: Option<LogClaim>, view: &View<'_>) -> Self {
        let View { cx, peers, members, boundaries, .. } = *view;
        let voters =
            peers.iter().filter(|peer| cx.raft.membership().is_voter(peer.id()) && members.is_linked(peer));
        let disks = voters.map(|peer| peer.disk_space).chain([cx.disk_space]).collect();
        let freed_bytes = boundaries.count_unneeded_bytes(own.first, cx.log.log_time_ns(cx.now_ns));
        Self { own, other, freed_bytes, disks }
    }

    /// The log may grow by this many times the size of a snapshot before the next one.
    pub fn choose_factor(&self) -> u64 {
        if self.own.kind == ServiceKind::Tables && self.has_plenty() {
            TABLES_GROWTH_FACTOR
        } else {
            GROWTH_FACTOR
        }
    }

    fn has_plenty(&self) -> bool {
        let plenty_bytes = self.own.state_bytes.saturating_mul(GROWTH_FACTOR * TABLES_GROWTH_FACTOR);
        self.disks.iter().all(|disk| disk.is_some_and(|disk| disk.free_bytes >= plenty_bytes))
    }

    pub fn is_worth_a_save(&self) -> bool {
        self.freed_bytes > self.own.state_bytes.saturating_mul(self.choose_factor())
    }

    fn is_short(&self, disk: &DiskSpace) -> bool {
        let both_bytes = self.own.state_bytes + self.other.map_or(0, |other| other.state_bytes);
        disk.free_bytes < both_bytes.saturating_mul(GROWTH_FACTOR)
    }

    /// A slower save delays other entries less, but the log is trimmed later. So each disk must be known to have space for that.
    pub fn choose_deadline(&self) -> Deadline {
        let has_space = self.disks.iter().all(|disk| disk.is_some_and(|disk| !self.is_short(&disk)));
        if !has_space {
            Deadline::SNAPSHOT_WITH_LITTLE_SPACE
        } else if self.has_plenty() {
            Deadline::SNAPSHOT_WITH_PLENTY_OF_SPACE
        } else {
            Deadline::SNAPSHOT
        }
    }

    /// Whether the next regular saves may not fit any more, while this one fits everywhere and frees more than it takes.
    pub fn needs_early_save(&self) -> bool {
        let bytes = self.own.state_bytes;
        // Other entries arrive during the save.
        let fits = |disk: &Option<DiskSpace>| disk.is_some_and(|disk| disk.free_bytes >= bytes + bytes / 4);
        // The log is trimmed up to the older claim, so that service saves first.
        let is_oldest = self.other.is_none_or(|other| self.own.first <= other.first);
        is_oldest
            && self.freed_bytes > bytes
            && self.disks.iter().flatten().any(|disk| self.is_short(disk))
            && self.disks.iter().all(fits)
    }

    /// Whether the snapshot exceeds the free space of most disks. Such a snapshot would never end, and leave no space for deletes.
    pub fn would_fill_majority(&self) -> bool {
        let is_filled =
            |disk: &&DiskSpace| disk.free_bytes.saturating_add(disk.segment_bytes) < self.own.state_bytes;
        2 * self.disks.iter().flatten().filter(is_filled).count() > self.disks.len()
    }
}

#[cfg(test)]
mod tests {
    use super::{Deadline, DiskSpace, LogClaim, LogIndex, ServiceKind, Space};

    /// The state has 100 bytes.
    fn space(freed_bytes: u64, free: [u64; 3]) -> Space {
        let disks = free.map(|free_bytes| Some(DiskSpace { free_bytes, segment_bytes: 10 })).to_vec();
        Space {
            own: LogClaim { first: LogIndex(5), state_bytes: 100, kind: ServiceKind::Tables },
            other: None,
            freed_bytes,
            disks,
        }
    }

    #[test]
    fn pitfall_74_early_save_fits_everywhere_and_frees_space() {
        assert!(space(101, [399, 125, 1000]).needs_early_save());
        assert!(!space(100, [399, 125, 1000]).needs_early_save());
        assert!(!space(101, [399, 124, 1000]).needs_early_save());
        assert!(!space(101, [400, 400, 1000]).needs_early_save());
        let mut old_node = space(101, [399; 3]);
        old_node.disks[0] = None;
        assert!(!old_node.needs_early_save());
    }

    #[test]
    fn tables_save_rarely_while_disks_have_plenty() {
        assert!(space(401, [6400, 6399, 6400]).is_worth_a_save());
        assert!(!space(1600, [6400; 3]).is_worth_a_save());
        assert!(space(1601, [6400; 3]).is_worth_a_save());
        let mut of_program = space(401, [6400; 3]);
        of_program.own.kind = ServiceKind::Program;
        assert!(of_program.is_worth_a_save());
    }

    #[test]
    fn save_hurries_if_a_disk_may_be_short() {
        assert_eq!(space(0, [6400; 3]).choose_deadline(), Deadline::SNAPSHOT_WITH_PLENTY_OF_SPACE);
        assert_eq!(space(0, [400; 3]).choose_deadline(), Deadline::SNAPSHOT);
        assert_eq!(space(0, [400, 399, 400]).choose_deadline(), Deadline::SNAPSHOT_WITH_LITTLE_SPACE);
        let unknown = Space { disks: vec![None], ..space(0, [400; 3]) };
        assert_eq!(unknown.choose_deadline(), Deadline::SNAPSHOT_WITH_LITTLE_SPACE);
    }

    #[test]
    fn older_claim_saves_first() {
        let beside = |first| {
            let other =
                Some(LogClaim { first: LogIndex(first), state_bytes: 50, kind: ServiceKind::Program });
            Space { other, ..space(101, [599; 3]) }.needs_early_save()
        };
        assert_eq!([beside(4), beside(5)], [false, true]);
    }

    #[test]
    fn one_full_disk_prevents_no_regular_save() {
        assert!(!space(0, [0, 90, 90]).would_fill_majority());
        assert!(space(0, [0, 89, 90]).would_fill_majority());
    }
}
