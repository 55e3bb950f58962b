//! The entries at which a restored log can end, and the one that the user has asked for.
//!
//! A log that was never trimmed can end anywhere. Any other needs a checkpoint, and can't end before it, because the state contains
//! the entries up to there. The log must also contain the snapshots that its service and its tables need at that point.
//!
//! [`PointSearch`] gets each entry once, and does no I/O. A restore uses it to find its last entry, and `tercet log verify` to find the
//! oldest possible point.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{LogIndex, Offset, Term};
use tercet_core::base::units::utc_text;
use tercet_core::entry::{Configuration, EntryHeader, EntryKind, EntryView};

use super::service_needs::ServiceNeeds;
use crate::log::Checkpoint;

/// Where a restored log ends: after the last whole entry up to here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    End,
    Index(LogIndex),
    Offset(Offset),
    /// By the clock of the leaders.
    Time(SystemTime),
}

impl Until {
    fn includes(self, point: &Point) -> bool {
        match self {
            Self::End => true,
            Self::Index(index) => point.header.index <= index,
            Self::Offset(offset) => point.last_offset() <= offset,
            Self::Time(time) => point.time() <= time,
        }
    }
}

/// The end of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Point {
    pub header: EntryHeader,
    pub chain: u64,
}

impl Point {
    /// Zero if there was no event yet.
    pub fn last_offset(&self) -> Offset {
        self.header.next_offset().prev()
    }

    pub fn time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_nanos(self.header.timestamp_unix_ns)
    }

    pub fn exact_time_text(&self) -> String {
        utc_text(self.time()).replace('Z', &format!(".{:09}Z", self.header.timestamp_unix_ns % NS_PER_S))
    }

    /// Rounded up to a second, so that a restore to this time includes the entry.
    pub fn time_text(&self) -> String {
        utc_text(UNIX_EPOCH + Duration::from_secs(self.header.timestamp_unix_ns.div_ceil(NS_PER_S)))
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "index {} (offset {}, {})", self.header.index, self.last_offset(), self.time_text())
    }
}

/// Why a log can't be restored. Each text follows the name of the directory.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NoPoint {
    #[error("contains no complete log")]
    Empty,
    #[error(
        "has a checkpoint at index {checkpoint}, but its log ends at {last}; let its node catch up, or use a backup or the \
         directory of another node"
    )]
    Ahead { checkpoint: LogIndex, last: LogIndex },
    #[error(
        "lacks the state of the service or of the tables; use a backup, or the directory of another node"
    )]
    LacksState,
    #[error("does not reach back to that point; the oldest possible one is {0}")]
    TooOld(Box<Point>),
    #[error("ends before that point; the newest possible one is {0}")]
    TooNew(Box<Point>),
    #[error(
        "reaches that time twice, because a leader's clock was wrong: after {first}, and after {last}. Entries between them have \
         later times. Choose with --until-index {} or --until-index {}; `tercet log dump --json` shows the entries",
        first.header.index,
        last.header.index
    )]
    Ambiguous { first: Box<Point>, last: Box<Point> },
    #[error(
        "begins after that time, but a leader's clock was wrong, and {last} precedes it. To end there, use --until-index {}",
        last.header.index
    )]
    OnlyLater { last: Box<Point> },
}

/// What a restore needs besides the entries.
pub struct Found {
    pub point: Point,
    /// The configuration in force at the point.
    pub configuration: Configuration,
    /// `None` if the log was never trimmed.
    pub checkpoint: Option<Checkpoint>,
    /// The last entry with events up to the point. `None`: there is none, or retention has deleted it.
    pub last_events: Option<Point>,
    /// The first entry after the point, and the number of events from there on.
    pub left_out: Option<Point>,
    pub left_out_events: u64,
}

#[derive(Clone, Copy)]
struct Candidate {
    point: Point,
    /// Whether the log can end at this point.
    can_end: bool,
}

/// Gets all entries of a log, in order.
pub struct PointSearch {
    until: Until,
    /// The input's checkpoints, the older one first. The first entry reduces them to the checkpoint that a restore uses, if any.
    checkpoints: Vec<Checkpoint>,
    /// Which entries the service and the tables need to rebuild their state. `None` before the first entry.
    needs: Option<ServiceNeeds>,
    /// The log can end here and at each later entry.
    oldest: Option<Point>,
    last: Option<Point>,
    /// The last entry that `until` includes.
    chosen: Option<Candidate>,
    /// The last entry that follows an excluded one, but whose time is not after the wanted time. A wrong clock causes this.
    later_point: Option<Point>,
    /// The last included entry that has events.
    last_events: Option<Point>,
    left_out: Option<Point>,
    left_out_events: u64,
    /// The last configuration among the included entries that follow the checkpoint.
    configuration: Option<Configuration>,
}

impl PointSearch {
    pub fn new(until: Until, checkpoints: Vec<Checkpoint>) -> Self {
        Self {
            until,
            checkpoints,
            needs: None,
            oldest: None,
            last: None,
            chosen: None,
            later_point: None,
            last_events: None,
            left_out: None,
            left_out_events: 0,
            configuration: None,
        }
    }

    pub fn note(&mut self, entry: &EntryView<'_>) {
        let point = Point { header: *entry.header(), chain: entry.chain() };
        let index = point.header.index;
        let checkpoints = &mut self.checkpoints;
        let needs = self.needs.get_or_insert_with(|| {
            // The oldest checkpoint that the log continues allows the most points. An untrimmed log needs none.
            checkpoints.retain(|checkpoint| index > LogIndex(1) && checkpoint.id.index.next() >= index);
            checkpoints.truncate(1);
            ServiceNeeds::new(index, checkpoints.first())
        });
        needs.note(entry);
        let is_complete =
            needs.are_met() && checkpoints.iter().all(|checkpoint| checkpoint.id.index <= index);
        // `tercet format` has written the entry of term 0, without a time.
        let is_possible = is_complete && point.header.term > Term::ZERO;
        self.oldest = self.oldest.or(Some(point)).filter(|_| is_possible);
        self.last = Some(point);

        if !self.is_past() && !self.is_exact() && self.until.includes(&point) {
            // A log that has only the entry of term 0 can still be restored as a whole.
            let can_end = is_possible || (is_complete && self.until == Until::End);
            self.chosen = Some(Candidate { point, can_end });
            let checkpoint = self.checkpoints.first();
            if point.header.kind == EntryKind::Configuration
                && checkpoint.is_none_or(|it| it.id.index < index)
            {
                let previous = self.configuration.take().or_else(|| checkpoint?.configuration().ok());
                self.configuration = entry.configuration_after(previous.as_ref()).ok();
            }
            if point.header.event_count > 0 {
                self.last_events = Some(point);
            }
        } else {
            self.left_out.get_or_insert(point);
            self.left_out_events += u64::from(point.header.event_count);
            if matches!(self.until, Until::Time(_)) && self.until.includes(&point) && is_possible {
                self.later_point = Some(point);
            }
        }
    }

    /// Whether the chosen entry ends exactly at the wanted index or offset. An entry without events keeps the offset, but can reset a
    /// consumer. So the first entry that reaches an offset counts.
    fn is_exact(&self) -> bool {
        let Some(Candidate { point, can_end: true }) = self.chosen else { return false };
        self.until == Until::Offset(point.last_offset()) || self.until == Until::Index(point.header.index)
    }

    /// Whether an entry was left out. Later ones are too, even if a wrong clock has given them an earlier time.
    pub(super) const fn is_past(&self) -> bool {
        self.left_out.is_some()
    }

    /// Whether later entries can't change the result, so that their damage does no harm.
    pub fn is_decided(&self) -> bool {
        (self.is_past() || self.is_exact()) && self.later_point.is_none()
    }

    /// The last entry so far, if the log can end there.
    pub fn newest(&self) -> Option<Point> {
        self.oldest.and(self.last)
    }

    /// The oldest entry such that the log can end there and at each later entry.
    pub fn oldest(&self) -> Result<Point, NoPoint> {
        let last = self.last.filter(|last| last.header.term > Term::ZERO).ok_or(NoPoint::Empty)?.header.index;
        self.oldest.ok_or(match self.checkpoints.first().map(|checkpoint| checkpoint.id.index) {
            Some(checkpoint) if checkpoint > last => NoPoint::Ahead { checkpoint, last },
            _ => NoPoint::LacksState,
        })
    }

    /// A time after the last entry is no error, because the cluster may have been quiet.
    pub fn finish(mut self) -> Result<Found, NoPoint> {
        if let Some(last) = self.later_point.map(Box::new) {
            return Err(match self.chosen {
                Some(Candidate { point, can_end: true }) => {
                    NoPoint::Ambiguous { first: Box::new(point), last }
                }
                _ => NoPoint::OnlyLater { last },
            });
        }
        let Some(Candidate { point, can_end: true }) = self.chosen else {
            return Err(NoPoint::TooOld(Box::new(self.oldest()?)));
        };
        let is_missing = match self.until {
            Until::Index(index) => point.header.index < index,
            // An offset inside the next entry is no error: the restore ends before that entry.
            Until::Offset(offset) => point.last_offset() < offset && !self.is_past(),
            Until::End | Until::Time(_) => false,
        };
        if is_missing {
            return Err(NoPoint::TooNew(Box::new(point)));
        }

        let checkpoint = self.checkpoints.pop();
        let configuration = self.configuration.or_else(|| checkpoint.as_ref()?.configuration().ok());
        Ok(Found {
            point,
            configuration: configuration.ok_or(NoPoint::Empty)?,
            checkpoint,
            last_events: self.last_events,
            left_out: self.left_out,
            left_out_events: self.left_out_events,
        })
    }
}
