//! The history of a log: its id, the places where its offsets jump, and the clusters from which it was restored.
//!
//! A restored cluster, or one that has accepted a loss, lacks events that readers may have seen. If it used their offsets again, a stored
//! offset would name another event. So its first leader *jumps*: it continues at the microseconds since 1970, which the lost events have
//! not reached. A fixed step would not do, because one backup can be restored twice.
//!
//! The history is a part of the configuration, so checkpoints and backups have it. A jump is a configuration entry whose header takes
//! the skipped offsets. So the offsets of all entries stay contiguous.

use super::archive::Span;
use super::error::EntryError;
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::checksum::fold64;
use crate::base::ids::{ClusterId, LogIndex, Offset};
use crate::base::layout::layout;

/// The first cluster version whose offsets can jump.
pub const JUMPS_SINCE: u32 = 10;
/// The first cluster version that records the clusters from which it was restored.
pub const ORIGINS_SINCE: u32 = 11;
/// Beyond this number, the oldest of them is forgotten.
const ORIGINS_MAX: usize = 16;
/// Beyond this number, the oldest jump is forgotten.
pub const JUMPS_MAX: usize = 256;
/// The highest offset that an operator can choose. JavaScript has exact integers up to twice this number.
pub const CHOSEN_OFFSET_MAX: u64 = 1 << 52;
/// The length of a jump if the leader's clock is behind the offsets. The lost events can't have been so many.
const STEP_WITHOUT_CLOCK: u64 = 1 << 40;

layout! {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct Jump {
        /// The configuration entry that has jumped.
        pub index: LogIndex, from 1;
        /// The first skipped offset. Lost events can have had the offsets from here on.
        pub first: Offset, from 1;
        /// The offset of the next event.
        pub next: Offset, from 1;
    }
}

impl Jump {
    pub const fn span(self) -> Span {
        Span::new(self.first, self.next)
    }
}

layout! {
    /// A cluster from which this one was restored, also through other restores.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct Origin {
        /// Its id for clients.
        pub cluster_id: ClusterId;
        /// Both clusters have the same events before this offset.
        pub end: Offset, from 1;
    }
}

layout! {
    /// The jumps follow, the oldest one first.
    pub(super) struct LogHistoryHeader {
        /// A restored cluster keeps it. The files of the archive have it too.
        id: u64, from 1;
        /// The index of the archive's rules before cluster version 10. Only files from these rules, or earlier ones, lack the id.
        rules_before: LogIndex;
        jump_count: u16, to JUMPS_MAX;
    }
}

/// The default is the history of a cluster before version 10.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct LogHistory {
    /// Zero before cluster version 10.
    pub id: u64,
    /// The index of the archive's rules when the history got its id.
    pub rules_before: LogIndex,
    /// Ascending.
    pub jumps: Vec<Jump>,
    /// The oldest one first.
    pub origins: Vec<Origin>,
}

/// The offset that a jump at this time would reach.
pub const fn offset_at_time(unix_ns: u64) -> Offset {
    Offset(unix_ns / 1_000)
}

impl LogHistory {
    /// The history of a cluster that reaches version 10. A restore of an older backup derives the same id.
    pub fn begin(cluster_id: ClusterId, rules_before: LogIndex) -> Self {
        let id = fold64((cluster_id.0 >> 64) as u64, cluster_id.0 as u64).max(1);
        Self { id, rules_before, jumps: Vec::new(), origins: Vec::new() }
    }

    /// Adds a jump to the offset of this time, for the entry at `index`. The log continues at `first` so far.
    pub fn jump_to_time(&mut self, index: LogIndex, first: Offset, unix_ns: u64) {
        let next = Some(offset_at_time(unix_ns)).filter(|next| *next > first);
        self.add(Jump { index, first, next: next.unwrap_or(first.plus(STEP_WITHOUT_CLOCK)) });
    }

    pub fn add(&mut self, jump: Jump) {
        assert!(self.last_jump_end() <= jump.first && jump.first < jump.next, "offsets jump forward");
        if self.jumps.len() == JUMPS_MAX {
            self.jumps.remove(0);
        }
        self.jumps.push(jump);
    }

    /// The log is restored from this cluster, up to the offset `end`.
    pub fn add_origin(&mut self, origin: Origin) {
        if self.origins.len() == ORIGINS_MAX {
            self.origins.remove(0);
        }
        self.origins.iter_mut().for_each(|earlier| earlier.end = earlier.end.min(origin.end));
        self.origins.push(origin);
    }

    /// The offset before which that cluster has the same events as this one. Zero: it is no origin.
    pub fn find_end_of(&self, cluster_id: ClusterId) -> Offset {
        self.origins
            .iter()
            .find(|origin| origin.cluster_id == cluster_id)
            .map_or(Offset::ZERO, |origin| origin.end)
    }

    /// The offset after the newest jump. Zero: there was none.
    pub fn last_jump_end(&self) -> Offset {
        self.jumps.last().map_or(Offset::ZERO, |jump| jump.next)
    }

    /// The jump of the entry with this index, if this is the history as of that entry.
    pub fn jump_at(&self, index: LogIndex) -> Option<Jump> {
        self.jumps.last().copied().filter(|jump| jump.index == index)
    }

    /// The jumps that end after this offset.
    pub fn jumps_after(&self, offset: Offset) -> &[Jump] {
        &self.jumps[self.jumps.partition_point(|jump| jump.next <= offset)..]
    }

    /// Whether a jump ends at this offset.
    pub fn is_jump_end(&self, offset: Offset) -> bool {
        offset <= self.last_jump_end() && self.jumps.binary_search_by_key(&offset, |jump| jump.next).is_ok()
    }

    /// Whether [`last_jump_end`](Self::last_jump_end) can have been this offset.
    pub fn had_last_jump_end(&self, offset: Offset) -> bool {
        let may_be_forgotten = self.jumps.len() == JUMPS_MAX && offset <= self.jumps[0].first;
        offset == Offset::ZERO || may_be_forgotten || self.is_jump_end(offset)
    }

    /// The skipped offsets in which a reader is. `None` also at the first of them, because that reader has seen no lost event.
    pub fn find_loss(&self, position: Offset) -> Option<Span> {
        self.jumps_after(position).first().filter(|jump| jump.first < position).map(|jump| jump.span())
    }

    /// Moves a reader's position over the jumps that begin there.
    pub fn pass_jumps(&self, position: Offset) -> Offset {
        let jumps = self.jumps_after(position).iter();
        jumps.fold(position, |position, jump| if jump.first == position { jump.next } else { position })
    }

    /// The number of offsets in a span that no jump has skipped.
    pub fn count_events(&self, span: Span) -> u64 {
        let skipped = self.jumps_after(span.first).iter().map(|jump| jump.span().clip(span).count());
        span.count() - skipped.sum::<u64>()
    }

    pub(super) fn check(&self) -> Result<(), EntryError> {
        let is_valid = self.jumps.len() <= JUMPS_MAX
            && self.origins.len() <= ORIGINS_MAX
            && self.jumps.iter().all(|jump| jump.first < jump.next)
            && self.jumps.is_sorted_by(|one, later| one.index < later.index && one.next <= later.first);
        is_valid.ok_or(EntryError::Malformed("the jumps of the offsets"))
    }

    pub(super) fn encode(&self, cluster_version: u32, out: &mut Vec<u8>) {
        let Self { id, rules_before, ref jumps, ref origins } = *self;
        out.put(&LogHistoryHeader { id, rules_before, jump_count: jumps.len() as u16 }.encode());
        out.extend(jumps.iter().flat_map(Jump::encode));
        if cluster_version >= ORIGINS_SINCE {
            out.put_u8(origins.len() as u8);
            out.extend(origins.iter().flat_map(Origin::encode));
        }
    }

    pub(super) fn parse(reader: &mut ByteReader<'_>, cluster_version: u32) -> Result<Self, EntryError> {
        let LogHistoryHeader { id, rules_before, jump_count } = LogHistoryHeader::parse(reader)?;
        let jumps = (0..jump_count).map(|_| Jump::parse(reader)).collect::<Result<_, _>>()?;
        let origin_count = if cluster_version >= ORIGINS_SINCE { reader.u8()? } else { 0 };
        let origins = (0..origin_count).map(|_| Origin::parse(reader)).collect::<Result<_, _>>()?;
        Ok(Self { id, rules_before, jumps, origins })
    }
}

/// Says why a reader can't continue at this position, and where it can. The text fits into an error of the protocol.
pub fn explain_loss(position: Offset, skipped: Span) -> String {
    format!(
        "offset {position} follows events that a restore or --accept-loss has lost. Those before offset {} remain, and new events begin \
         at offset {}; continue there",
        skipped.first, skipped.next
    )
}

#[cfg(test)]
mod tests {
    use super::{JUMPS_MAX, LogHistory, LogIndex, Offset, STEP_WITHOUT_CLOCK, Span};

    fn span(first: u64, next: u64) -> Span {
        Span::new(Offset(first), Offset(next))
    }

    /// Events have the offsets 1 to 10, 200 to 204, and from 300 on.
    fn history() -> LogHistory {
        let mut history = LogHistory::default();
        for (index, first, next) in [(5, 11, 100), (6, 100, 200), (9, 205, 300)] {
            history.jump_to_time(LogIndex(index), Offset(first), next * 1_000);
        }
        history
    }

    #[test]
    fn only_a_reader_of_lost_events_is_refused() {
        let history = history();
        let losses = [10, 11, 12, 99, 100, 200, 205, 206, 300].map(|at| history.find_loss(Offset(at)));
        let first = Some(span(11, 100));
        assert_eq!(losses, [None, None, first, first, None, None, None, Some(span(205, 300)), None]);
        let passed = [10, 11, 100, 200, 205].map(|at| history.pass_jumps(Offset(at)).0);
        assert_eq!(passed, [10, 200, 200, 200, 300]);
        assert_eq!([99, 100, 200, 201].map(|at| history.is_jump_end(Offset(at))), [false, true, true, false]);
    }

    #[test]
    fn counts_leave_out_skipped_offsets() {
        let counts = [span(1, 302), span(11, 200), span(50, 203), span(9, 3)];
        assert_eq!(counts.map(|span| history().count_events(span)), [17, 0, 3, 0]);
    }

    #[test]
    fn offsets_jump_forward_also_if_the_clock_is_behind() {
        let mut history = history();
        history.jump_to_time(LogIndex(20), Offset(400), 400_000);
        assert_eq!(history.last_jump_end(), Offset(400 + STEP_WITHOUT_CLOCK));
    }

    #[test]
    fn full_history_forgets_its_oldest_jump() {
        let mut history = LogHistory::default();
        for index in 1..=JUMPS_MAX as u64 + 1 {
            history.jump_to_time(LogIndex(index), Offset(10 * index), (10 * index + 5) * 1_000);
        }
        assert_eq!((history.jumps.len(), history.jumps[0].index), (JUMPS_MAX, LogIndex(2)));
        assert_eq!(history.check(), Ok(()));
    }
}
