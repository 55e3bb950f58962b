//! Plans a reserve of disk space, so that an operator can still delete events when the disks are full.
//!
//! Each node has a [reserve](crate::log::ReservePlan). A node that can't keep all of it is *short*, and reports a full disk while its log
//! still has space. Unless a majority has its whole reserve, the leader takes no events. So it keeps leading, and can commit a trim or a
//! change of the rules. Then each archive borrows the reserve, to write its files again without the removed events.

use tercet_core::base::clock::NS_PER_S;

use crate::log::{Borrower, DiskErrorKind, ReservePlan};

/// The archive's part of the reserve holds its largest file, which is a merged one.
const MERGED_BYTES: u64 = 64 << 20;
const ARCHIVE_FILES_MAX: u64 = 8;
/// A loan ends this long after the archive has last lacked space. Then it has freed enough, or it borrows again.
const LOAN_NS: u64 = 10 * NS_PER_S;
/// The time between two attempts to complete the reserve.
const RETRY_NS: u64 = NS_PER_S;

/// What a node knows of its disk.
#[derive(Clone, Copy, Default)]
pub(super) struct Needs {
    pub has_rules: bool,
    pub archive_bytes: u64,
    pub segment_bytes: u64,
    /// A step of the archive has failed on a full disk since its last report.
    pub is_archive_full: bool,
    /// By writing its next files, the archive could delete larger ones, or allow a trim of the log.
    pub can_archive_free_space: bool,
    /// The log accepts no entries.
    pub is_log_full: bool,
    /// A peer has newer rules than this node, and has freed space under them.
    pub can_log_free_space: bool,
}

#[derive(Default)]
pub(super) struct Space {
    /// The last plan that the log writer has got.
    plan: Option<ReservePlan>,
    /// When the same plan is sent again, so that the log writer retries an incomplete reserve.
    retry_ns: u64,
    /// The archive may use the reserve until this time. Zero: it has no loan.
    loan_end_ns: u64,
    /// Why the reserve is not whole, as the log writer reported last.
    refusal: Option<DiskErrorKind>,
}

impl Space {
    pub const fn set_refusal(&mut self, refusal: Option<DiskErrorKind>) {
        self.refusal = refusal;
    }

    pub fn is_short(&self) -> bool {
        self.refusal == Some(DiskErrorKind::Full)
    }

    /// The plan that the log writer should get now.
    pub fn update_plan(&mut self, needs: &Needs, now_ns: u64) -> Option<ReservePlan> {
        let archive_files = needs.archive_bytes.min(MERGED_BYTES).div_ceil(needs.segment_bytes);
        // One file of the reserve is for the log, and the others are for the archive.
        let file_count = 1 + archive_files.min(ARCHIVE_FILES_MAX) as usize;
        let plan = match needs.has_rules {
            true => ReservePlan { file_count, borrower: self.choose_borrower(needs, now_ns) },
            false => ReservePlan { file_count: 1, borrower: None },
        };
        let is_retry_due = self.refusal.is_some() && !needs.is_log_full && now_ns >= self.retry_ns;
        let last_plan = self.plan.replace(plan);
        if last_plan == Some(plan) && !is_retry_due {
            return None;
        }
        self.retry_ns = now_ns + RETRY_NS;
        Some(plan)
    }

    fn choose_borrower(&mut self, needs: &Needs, now_ns: u64) -> Option<Borrower> {
        if !needs.can_archive_free_space {
            self.loan_end_ns = 0;
        } else if needs.is_archive_full {
            self.loan_end_ns = now_ns + LOAN_NS;
        }
        // The log comes first, because it must store the newer rules before the archive can free space under them.
        let has_log_borrowed = self.plan.is_some_and(|plan| plan.borrower == Some(Borrower::Log));
        if needs.can_log_free_space && (needs.is_log_full || has_log_borrowed) {
            return Some(Borrower::Log);
        }
        (now_ns < self.loan_end_ns).then_some(Borrower::Archive)
    }
}

/// The voters that the leader is connected to, and the leader itself.
#[derive(Clone, Copy, Default)]
pub(super) struct VoterDisks {
    pub whole_count: usize,
    pub short_count: usize,
}

impl VoterDisks {
    pub const fn add(&mut self, is_short: bool) {
        if is_short { self.short_count += 1 } else { self.whole_count += 1 }
    }

    /// Whether further events would take the last space of a node that each commit needs.
    pub const fn must_events_wait(&self, quorum: usize) -> bool {
        self.short_count > 0 && self.whole_count < quorum
    }
}

#[cfg(test)]
mod tests {
    use super::{Borrower, LOAN_NS, Needs, Space, VoterDisks};

    fn needs() -> Needs {
        Needs { has_rules: true, archive_bytes: 1 << 30, segment_bytes: 16 << 20, ..Needs::default() }
    }

    #[test]
    fn reserve_holds_a_segment_and_the_largest_file() {
        let count = |needs| Space::default().update_plan(&needs, 0).unwrap().file_count;
        assert_eq!(count(needs()), 5);
        assert_eq!(count(Needs { archive_bytes: 0, ..needs() }), 1);
        assert_eq!(count(Needs { has_rules: false, ..needs() }), 1);
    }

    #[test]
    fn reserve_is_lent_only_to_free_space() {
        let mut space = Space::default();
        let mut borrower = |needs: Needs, now_ns| {
            space.update_plan(&needs, now_ns);
            space.plan.unwrap().borrower
        };
        let full = Needs { is_archive_full: true, is_log_full: true, ..needs() };
        assert_eq!(borrower(full, 0), None);
        assert_eq!(borrower(Needs { can_archive_free_space: true, ..full }, 0), Some(Borrower::Archive));
        let working = Needs { can_archive_free_space: true, ..needs() };
        assert_eq!(borrower(working, LOAN_NS - 1), Some(Borrower::Archive));
        assert_eq!(borrower(working, LOAN_NS), None);
        let behind = Needs { can_log_free_space: true, ..needs() };
        assert_eq!(borrower(behind, LOAN_NS), None);
        assert_eq!(borrower(Needs { is_log_full: true, ..behind }, LOAN_NS), Some(Borrower::Log));
        assert_eq!(borrower(behind, LOAN_NS), Some(Borrower::Log), "until it has the rules");
        assert_eq!(borrower(needs(), LOAN_NS), None);
    }

    #[test]
    fn events_wait_only_without_a_majority_of_whole_reserves() {
        let must_wait =
            |whole_count, short_count| VoterDisks { whole_count, short_count }.must_events_wait(2);
        assert!(must_wait(1, 2) && must_wait(1, 1));
        assert!(!must_wait(2, 1) && !must_wait(1, 0));
    }
}
