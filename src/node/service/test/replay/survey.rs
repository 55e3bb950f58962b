//! Finds the places in a log at which the service and the tables can begin. Does no I/O.

use std::error::Error;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use tercet_core::base::ids::{LogIndex, Offset, ProducerId, Sequence};
use tercet_core::base::service::ServiceKind;
use tercet_core::base::text::shown;
use tercet_core::entry::{
    ArchiveRules, COMPARISONS_SINCE, EntryError, EntryKind, EntryView, LogStart, Proof, Skips, StatePart,
};

use super::error::ReplayError;
use crate::log::Checkpoint;
use crate::stream::Producers;

/// A state from which the service or the tables can continue.
#[derive(Clone, Copy)]
pub(super) struct Start {
    pub id: ProducerId,
    /// The first entry and the first event that the state doesn't contain.
    pub next: LogStart,
    pub next_output: Sequence,
    pub proof: Proof,
    /// The last part of the snapshot, which names the first part and the size. `None`: the state is empty.
    pub snapshot: Option<StatePart>,
}

impl Start {
    const fn empty(id: ProducerId, next: LogStart, proof: Proof) -> Self {
        Self { id, next, next_output: Sequence(1), proof, snapshot: None }
    }
}

/// What a replay applies.
pub(super) struct Plan {
    pub start: Start,
    /// The first event after the range.
    pub end: Offset,
    /// The log has all outputs of the events before this one, because a snapshot follows them.
    pub complete_before: Offset,
}

/// How to get the tables as they were at the end of the range.
pub(super) enum TablesPlan {
    Empty,
    From(Start),
    /// The log has them only from this event on, if at all.
    Missing(Option<Offset>),
}

/// A configuration and the cluster version that it has set.
#[derive(Clone, Copy)]
struct Version {
    index: LogIndex,
    number: u32,
}

pub(super) struct Survey {
    first: LogIndex,
    /// The offset after the last entry.
    end: Offset,
    /// A service that was added again has another id.
    services: Vec<(ProducerId, String)>,
    tables: Option<ProducerId>,
    /// In the order of the log. Each has all later entries.
    starts: Vec<Start>,
    version: Option<Version>,
    /// The checkpoint's service and its proof, if it has no snapshot yet.
    unsaved: Option<(ProducerId, Proof)>,
    /// The newest erasures.
    pub rules: Arc<ArchiveRules>,
    /// Those of each configuration. A skip comes after its event.
    pub skips: Vec<Skips>,
}

impl Survey {
    /// For a log that begins at `first`.
    pub fn new(first: LogIndex, checkpoint: Option<&Checkpoint>) -> Result<Self, Box<dyn Error>> {
        let mut survey = Self {
            first,
            end: Offset(1),
            services: Vec::new(),
            tables: None,
            starts: Vec::new(),
            version: None,
            unsaved: None,
            rules: Arc::default(),
            skips: Vec::new(),
        };
        let Some(checkpoint) = checkpoint else { return Ok(survey) };
        let configuration = checkpoint.configuration()?;
        let producers = Producers::decode_state(&checkpoint.producers, &configuration)?;
        survey.version =
            Some(Version { index: checkpoint.configuration.index(), number: configuration.cluster_version });
        survey.skips.push(configuration.skips);
        survey.tables = producers.stored(ServiceKind::Tables).map(|tables| tables.id);
        if let Some(service) = producers.service() {
            survey.services.push((service.id, service.name.to_owned()));
            survey.unsaved =
                (service.saved.first_part == LogIndex::ZERO).then_some((service.id, service.proof));
        }
        Ok(survey)
    }

    /// Call this for each entry of the log, in order.
    pub fn note(&mut self, entry: &EntryView<'_>) -> Result<(), EntryError> {
        let header = entry.header();
        let id = ProducerId(header.index.0);
        self.end = header.next_offset();
        if header.kind == EntryKind::Configuration {
            let configuration = entry.configuration()?;
            self.version = Some(Version { index: header.index, number: configuration.cluster_version });
            self.skips.push(configuration.skips);
            self.skips.dedup();
        } else if header.kind == EntryKind::BeginTables && self.tables.is_none_or(|known| known == id) {
            self.tables = Some(id);
            self.add(Start::empty(
                id,
                LogStart { index: header.index, offset: header.base_offset },
                Proof::NotCompared,
            ));
        } else if header.kind == EntryKind::OpenProducer {
            let open = entry.open_producer()?;
            self.services.extend(open.service.map(|_| (id, open.name.to_owned())));
            if let Some((next, proof)) = open.service.zip(self.find_first_proof(id)) {
                self.add(Start::empty(id, next, proof));
            }
        } else if header.kind == EntryKind::ServiceState
            && let (last, bytes) = entry.state_part()?
            && last.is_last()
        {
            let next = LogStart { index: last.next_index, offset: last.next_offset };
            let proof = Proof::from_bytes(bytes).expect("decoding has checked the proof");
            self.add(Start { id: last.id, next, next_output: last.next_output, proof, snapshot: Some(last) });
        }
        Ok(())
    }

    /// The proof of a new service's empty state, which decides the limits of its first events. It follows from the cluster version at
    /// its entry. `None`: retention has deleted the configuration before that entry, so the replay needs a snapshot.
    fn find_first_proof(&self, id: ProducerId) -> Option<Proof> {
        match self.version? {
            Version { number, .. } if number < COMPARISONS_SINCE => Some(Proof::NotCompared),
            Version { index, .. } if index.0 < id.0 => Some(Proof::Agreed),
            Version { .. } => self.unsaved.filter(|(unsaved, _)| *unsaved == id).map(|(_, proof)| proof),
        }
    }

    /// Like a node, it ignores a snapshot that is completed after a newer one.
    fn add(&mut self, start: Start) {
        let newest = self.starts_of(start.id).next_back();
        if start.next.index >= self.first && newest.is_none_or(|newest| newest.next.index < start.next.index)
        {
            self.starts.push(start);
        }
    }

    fn starts_of(&self, id: ProducerId) -> impl DoubleEndedIterator<Item = Start> + '_ {
        self.starts.iter().copied().filter(move |start| start.id == id)
    }

    fn find_service(&self, name: &str) -> Result<ProducerId, ReplayError> {
        let named = self.services.iter().filter(|(_, stored)| stored == name).map(|(id, _)| *id).max();
        named.ok_or_else(|| {
            ReplayError::Unusable(match self.services.iter().max() {
                Some((_, other)) => format!("the log has the service '{other}', not '{}'", shown(name)),
                None => "the log has no service".to_owned(),
            })
        })
    }

    pub fn plan(&self, name: &str, range: &impl RangeBounds<u64>) -> Result<Plan, ReplayError> {
        let id = self.find_service(name)?;
        // Offsets begin at 1.
        let first = match range.start_bound() {
            Bound::Included(first) => Some(Offset(*first.max(&1))),
            Bound::Excluded(before) => Some(Offset(before.saturating_add(1))),
            Bound::Unbounded => None,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => Offset(last.saturating_add(1)),
            Bound::Excluded(end) => Offset(*end.max(&1)),
            Bound::Unbounded => self.end,
        };
        if first.unwrap_or(end).max(end) > self.end {
            return Err(ReplayError::TooNew { last: self.end.prev().0 });
        }
        if let Some(first) = first.filter(|first| *first > end) {
            return Err(ReplayError::Unusable(format!("the range begins at offset {first}, after its end")));
        }

        let Some((oldest, newest)) = self.starts_of(id).next().zip(self.starts_of(id).next_back()) else {
            let what =
                "the log has neither the first events of the service nor a snapshot; use another source";
            return Err(ReplayError::Unusable(what.to_owned()));
        };
        let start = match first {
            Some(first) => self.starts_of(id).rfind(|start| start.next.offset <= first),
            None => Some(oldest).filter(|oldest| oldest.next.offset <= end),
        };
        let start = start.ok_or(ReplayError::TooOld { earliest: oldest.next.offset.0 })?;
        Ok(Plan { start, end, complete_before: newest.next.offset })
    }

    /// Each plan ends where the next one starts.
    pub fn plan_each_start(&self, name: &str) -> Result<Vec<Plan>, ReplayError> {
        let whole = self.plan(name, &..)?;
        let starts = || self.starts_of(whole.start.id);
        let ends = starts().skip(1).map(|start| start.next.offset).chain([whole.end]);
        Ok(starts().zip(ends).map(|(start, end)| Plan { start, end, ..whole }).collect())
    }

    pub fn plan_tables(&self, end: Offset) -> TablesPlan {
        let Some(id) = self.tables else { return TablesPlan::Empty };
        match (self.starts_of(id).rfind(|start| start.next.offset <= end), self.starts_of(id).next()) {
            (Some(start), _) => TablesPlan::From(start),
            (None, Some(Start { snapshot: None, .. })) => TablesPlan::Empty,
            (None, oldest) => TablesPlan::Missing(oldest.map(|oldest| oldest.next.offset)),
        }
    }
}
