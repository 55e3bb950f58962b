//! A log in memory, for the tests.

use tercet_core::base::ids::{
    ClusterId, Epoch, Incarnation, LogIndex, NodeId, Offset, ProducerId, Sequence, Term,
};
use tercet_core::entry::{
    BatchAccumulator, BatchLimits, Configuration, ConsumerPosition, Durability, Entry, EventParts, Member,
    OpenProducer, POSITION_ATTRIBUTE, ProducerRef, SealContext, encode_advance, encode_configuration,
    encode_delete_producer, encode_event, encode_noop, encode_open_producer,
};

use super::{Admit, Producers};

pub(super) const SECOND: u64 = 1_000_000_000;
/// This name belongs to a consumer. Its output with sequence `n` stores the position `10 * n`.
pub(super) const CONSUMER: &str = "consumer";

/// An event: producer, epoch, name, sequence.
pub(super) type Written<'a> = (ProducerId, u32, &'a str, u64);

/// A log whose newest entries can be truncated.
#[derive(Clone)]
pub(super) struct TestLog {
    pub(super) entries: Vec<Entry>,
    pub(super) log_time_ns: u64,
    /// The leader's wall clock. It must have no effect.
    pub(super) unix_ns: u64,
    /// The limit of producer names in new configurations.
    pub(super) names_max: u32,
}

impl TestLog {
    /// Creates a log with a configuration entry.
    pub(super) fn new(window_ns: u64, producers_max: u32) -> Self {
        Self::remembering(0, window_ns, producers_max)
    }

    /// Like [`TestLog::new`], but keeps up to `names_max` names, also expired ones.
    pub(super) fn remembering(names_max: u32, window_ns: u64, producers_max: u32) -> Self {
        let mut log = Self { entries: Vec::new(), log_time_ns: 0, unix_ns: 0, names_max };
        log.configure(window_ns, producers_max);
        log
    }

    pub(super) fn last_index(&self) -> LogIndex {
        LogIndex(self.entries.len() as u64)
    }

    pub(super) fn next_offset(&self) -> Offset {
        self.entries.last().map_or(Offset(1), |entry| entry.header().next_offset())
    }

    fn context(&self) -> SealContext {
        SealContext {
            term: Term(1),
            index: self.last_index().next(),
            prev_chain: self.entries.last().map_or(0, Entry::chain),
            base_offset: self.next_offset(),
            log_time_ns: self.log_time_ns,
            timestamp_unix_ns: self.unix_ns,
        }
    }

    fn add(&mut self, entry: Entry) -> Entry {
        self.entries.push(entry.clone());
        entry
    }

    pub(super) fn configure(&mut self, window_ns: u64, producers_max: u32) -> Entry {
        let configuration = Configuration {
            ids_max: 0,
            id_rules: Default::default(),
            archive: Default::default(),
            history: Default::default(),
            restore_rule: None,
            skips: Default::default(),
            cluster_id: ClusterId(7),
            cluster_version: 1,
            cluster_name: "test".to_owned(),
            durability: Durability::Disk,
            producers_window_ns: window_ns,
            producers_max,
            producers_names_max: self.names_max,
            voters: vec![Member { node_id: NodeId(1), incarnation: Incarnation::default() }],
            learners: Vec::new(),
            standbys: Default::default(),
            addresses: std::collections::BTreeMap::new(),
        };
        let entry = encode_configuration(&self.context(), &configuration).unwrap();
        self.add(entry)
    }

    pub(super) fn noop(&mut self) -> Entry {
        let entry = encode_noop(&self.context());
        self.add(entry)
    }

    pub(super) fn open(&mut self, name: &str) -> Entry {
        let entry = encode_open_producer(&self.context(), name).unwrap();
        self.add(entry)
    }

    pub(super) fn open_anonymous(&mut self, name: &str) -> Entry {
        let open = OpenProducer {
            name,
            is_anonymous: true,
            consumer: None,
            binding: tercet_core::entry::Binding::NONE,
            passing: Default::default(),
            service: None,
        };
        let entry = encode_open_producer(&self.context(), open).unwrap();
        self.add(entry)
    }

    /// Opens [`CONSUMER`], or resets it to a position.
    pub(super) fn open_consumer(&mut self, reset_to: u64) -> Entry {
        let entry = encode_open_producer(&self.context(), consumer(reset_to)).unwrap();
        self.add(entry)
    }

    pub(super) fn advance(&mut self, id: ProducerId, epoch: u32, position: u64, attempts: u32) -> Entry {
        let to = ConsumerPosition { id, epoch: Epoch(epoch), position: Offset(position), attempts };
        let entry = encode_advance(&self.context(), &[to.into()]);
        self.add(entry)
    }

    pub(super) fn delete(&mut self, id: ProducerId) -> Entry {
        let entry = encode_delete_producer(&self.context(), id);
        self.add(entry)
    }

    pub(super) fn batch(&mut self, events: &[Written<'_>]) -> Entry {
        self.batch_on(events, |_| "topic")
    }

    /// Appends a batch. `topic_of` returns the topic of the event at a position.
    pub(super) fn batch_on<'t>(
        &mut self,
        events: &[Written<'_>],
        topic_of: impl Fn(usize) -> &'t str,
    ) -> Entry {
        let mut batch = BatchAccumulator::new(BatchLimits::default());
        for (at, (id, epoch, name, sequence)) in events.iter().enumerate() {
            let position = (10 * sequence).to_string();
            let attributes = [(POSITION_ATTRIBUTE, position.as_bytes())];
            let parts = EventParts {
                sequence: Sequence(*sequence),
                timestamp_unix_ns: 0,
                priority: 0,
                topic: topic_of(at),
                attributes: if *name == CONSUMER { &attributes } else { &[] },
                body: b"body",
            };
            let mut encoded = Vec::new();
            encode_event(&mut encoded, &parts).unwrap();
            batch.push(0, ProducerRef { id: *id, epoch: Epoch(*epoch), name }, &encoded).unwrap();
        }
        let entry = batch.seal(&self.context());
        self.add(entry)
    }

    pub(super) fn truncate(&mut self, index: LogIndex) {
        self.entries.truncate(index.0 as usize);
        self.log_time_ns =
            self.log_time_ns.max(self.entries.last().map_or(0, |entry| entry.header().log_time_ns));
    }

    /// The state of a node that applied all entries up to `index`.
    pub(super) fn applied_up_to(&self, index: LogIndex) -> Producers {
        let mut producers = Producers::new();
        for entry in &self.entries[..index.0 as usize] {
            producers.apply(&entry.view()).unwrap();
        }
        producers
    }

    /// The state of a leader with commit index `index`.
    pub(super) fn leader_at(&self, index: LogIndex) -> Producers {
        let mut producers = self.applied_up_to(index);
        for entry in &self.entries[index.0 as usize..] {
            producers.note_appended(&entry.view()).unwrap();
        }
        producers
    }
}

pub(super) const fn consumer(reset_to: u64) -> OpenProducer<'static> {
    OpenProducer {
        name: CONSUMER,
        is_anonymous: false,
        consumer: Some(Offset(reset_to)),
        binding: tercet_core::entry::Binding::NONE,
        passing: tercet_core::entry::Passing::NONE,
        service: None,
    }
}

/// `classify` with plain numbers, for publishers and consumers.
pub(super) fn classify(producers: &Producers, id: ProducerId, epoch: u32, sequence: u64) -> Admit {
    let epoch = Epoch(epoch);
    let sequence = Sequence(sequence);
    match producers.classify(id, epoch, sequence) {
        Admit::UnknownProducer => producers.classify_output(id, epoch, sequence),
        of_publisher => of_publisher,
    }
}
