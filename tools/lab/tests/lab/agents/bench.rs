//! The batcher of node 1 in a cluster of three. The test plays the disk, the clients and the peers.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use tercet::agent::Agent;
use tercet::agent::batcher::{Batcher, BatcherLimits, BatcherSettings, RetentionSettings};
use tercet::agent::boot::boot;
use tercet::agent::rings::commands::{
    BatcherReply, BatcherRequest, ConnectionId, LinkState, LogCommand, LogEvent, PeerIdentity, PeerMessage,
    PeerMessageBody, PublishFrame, SenderCommand,
};
use tercet::agent::rings::control::Control;
use tercet::agent::rings::ring::WakeHandle;
use tercet::agent::rings::{
    ConductorRings, DeliveryNotice, DeliveryRings, DispatcherRings, LogWriterRings, ReaderRings,
    ReceiverRings, SenderRings, make_rings,
};
use tercet::base::clock::{Clock, NS_PER_MS};
use tercet::base::ids::{
    ClusterId, EntryId, Epoch, GroupId, Incarnation, LogIndex, NodeId, Offset, ProducerId, Sequence, StartId,
    Term,
};
use tercet::entry::{
    BatchAccumulator, BatchLimits, CLUSTER_VERSION_MAX, Configuration, Durability, Entry, EventParts, Member,
    ProducerRef, SealContext, encode_configuration, encode_event, encode_noop, encode_open_producer,
};
use tercet::log::{DiskProgress, Identity, LogOptions, Pin, StoredHardState, format};
use tercet::metrics::Counters;
use tercet::protocol::client::{ClientMessage, ServerMessage};
use tercet::protocol::frame::{Protocol, split_frame};
use tercet::protocol::peer::{CopyState, RepairMessage};
use tercet::raft::{AppendOutcome, Message, Role};
use tercet::settings::ElectionSettings;
use tercet_lab::sim::disk::{SimDisk, SimFile};

pub const CLIENT: ConnectionId = ConnectionId { slot: 3, generation: 1 };
/// More than the longest election timeout.
const ELECTION_NS: u64 = 250 * NS_PER_MS;

#[derive(Clone, Default)]
pub struct TestClock {
    pub mono_ns: Rc<Cell<u64>>,
    pub unix_ns: Rc<Cell<u64>>,
    /// Each reading moves the monotonic time by this much.
    pub step_ns: Rc<Cell<u64>>,
}

// SAFETY: a test runs all agents on its own thread, so no clock leaves that thread.
unsafe impl Send for TestClock {}

impl Clock for TestClock {
    fn now_ns(&self) -> u64 {
        self.mono_ns.replace(self.mono_ns.get() + self.step_ns.get())
    }

    fn unix_ns(&self) -> u64 {
        self.unix_ns.get()
    }
}

pub fn n(id: u16) -> NodeId {
    NodeId(id)
}

/// The start under which peers are known.
pub const START: StartId = StartId { count: 1, nonce: 1 };

pub const fn identity(incarnation: Incarnation, configuration_index: u64) -> PeerIdentity {
    PeerIdentity {
        incarnation,
        start: START,
        configuration_index: LogIndex(configuration_index),
        // So the leader appends no entry that raises the cluster version.
        protocol: Protocol::Previous,
        process_tag: 1,
    }
}

/// The incarnation under which a peer is pinned.
pub fn pinned(peer: u16) -> Incarnation {
    Incarnation(0x1000 + u128::from(peer))
}

pub fn id(term: u64, index: u64) -> EntryId {
    EntryId::new(Term(term), LogIndex(index))
}

pub fn data_dir() -> &'static Path {
    Path::new("/data")
}

pub fn options() -> LogOptions {
    LogOptions::for_tests(GroupId(0), 1 << 20)
}

pub fn context_after(last: Option<&Entry>, term: u64) -> SealContext {
    SealContext {
        term: Term(term),
        index: last.map_or(LogIndex(1), |last| last.index().next()),
        prev_chain: last.map_or(0, Entry::chain),
        base_offset: last.map_or(Offset(1), |last| last.header().next_offset()),
        log_time_ns: last.map_or(0, |last| last.header().log_time_ns + 1000),
        timestamp_unix_ns: 7,
    }
}

/// The nodes from 1 to `voters`.
pub fn configuration(voters: u16) -> Configuration {
    let voters = (1..=voters).map(|id| Member { node_id: n(id), incarnation: Incarnation(0) }).collect();
    Configuration {
        cluster_id: ClusterId(0xc1),
        cluster_version: 1,
        cluster_name: "test".to_owned(),
        durability: Durability::Disk,
        producers_window_ns: u64::MAX / 4,
        producers_max: 10,
        producers_names_max: 0,
        ids_max: 0,
        id_rules: Default::default(),
        archive: Default::default(),
        history: Default::default(),
        restore_rule: None,
        skips: Default::default(),
        voters,
        learners: Vec::new(),
        standbys: Default::default(),
        addresses: std::collections::BTreeMap::new(),
    }
}

/// The first entry: a configuration with three voters.
pub fn first_entry() -> Entry {
    encode_configuration(&context_after(None, 0), &configuration(3)).unwrap()
}

pub fn noop_after(last: &Entry, term: u64) -> Entry {
    encode_noop(&context_after(Some(last), term))
}

pub fn event(sequence: u64, body: &[u8]) -> Vec<u8> {
    let parts = EventParts {
        sequence: Sequence(sequence),
        timestamp_unix_ns: 5,
        priority: 0,
        topic: "t",
        attributes: &[],
        body,
    };
    let mut encoded = Vec::new();
    encode_event(&mut encoded, &parts).unwrap();
    encoded
}

/// The entry that opens producer 'p'. The producer's id is the entry's index.
pub fn open_after(last: &Entry, term: u64) -> Entry {
    encode_open_producer(&context_after(Some(last), term), "p").unwrap()
}

/// An entry with one event of producer 2, which [`open_after`] opens in the second entry.
pub fn batch_after(last: &Entry, term: u64, sequence: u64, body_bytes: usize) -> Entry {
    let mut batch =
        BatchAccumulator::new(BatchLimits { events_max: 64, bytes_max: 1 << 20, delay_max_ns: 1 });
    let producer = ProducerRef { id: ProducerId(2), epoch: Epoch(1), name: "p" };
    batch.push(0, producer, &event(sequence, &vec![b'x'; body_bytes])).unwrap();
    batch.seal(&context_after(Some(last), term))
}

pub fn formatted(seed: u64) -> SimDisk {
    formatted_with(seed, &first_entry())
}

pub fn formatted_with(seed: u64, first: &Entry) -> SimDisk {
    let disk = SimDisk::new(seed);
    let identity = Identity { cluster_id: ClusterId(0xc1), node_id: n(1), incarnation: Incarnation(0x1ca4) };
    format(&disk, data_dir(), identity, Some(first), &options()).unwrap();
    disk
}

/// A message of [`CLIENT`], as the dispatcher passes it on.
pub fn request(message: &ClientMessage<'_>) -> BatcherRequest {
    let mut frame = Vec::new();
    message.encode(GroupId(0), &mut frame);
    BatcherRequest::message(CLIENT, None, Protocol::Current, split_frame(&frame).unwrap().unwrap().0)
}

pub fn settings(identity: Identity, limits: BatcherLimits) -> BatcherSettings {
    BatcherSettings {
        cluster_id: identity.cluster_id,
        node_id: n(1),
        incarnation: identity.incarnation,
        batch: BatchLimits { events_max: 64, bytes_max: 24 << 10, delay_max_ns: NS_PER_MS },
        election: ElectionSettings::default(),
        retention: RetentionSettings::default(),
        producers_names_max: 4,
        cluster_version_max: CLUSTER_VERSION_MAX,
        listed: BTreeMap::new(),
        seed: 1,
        limits,
        version: "test",
    }
}

/// Node 1's batcher and the other ends of its rings.
pub struct Bench {
    /// The disk's progress.
    pub disk_progress: DiskProgress,
    pub batcher: Batcher,
    pub clock: TestClock,
    pub control: Control,
    pub counters: Counters,
    pub writer: LogWriterRings<SimFile>,
    pub dispatcher: DispatcherRings<()>,
    pub delivery: DeliveryRings<()>,
    pub conductor: ConductorRings<()>,
    pub senders: Vec<SenderRings<()>>,
    pub receivers: Vec<ReceiverRings<()>>,
    pub reader: ReaderRings<SimFile>,
    /// Commands for the log writer, without hard states.
    pub written: Vec<LogCommand>,
    /// The newest hard state for the log writer.
    pub hard_state: Option<StoredHardState>,
    /// Chain values of the entries that peers sent or the node appended.
    chains: BTreeMap<EntryId, u64>,
    /// Generation and last index of the log that the writer has received.
    pub handed: (u64, LogIndex),
}

impl Bench {
    /// Boots with both peers pinned.
    pub fn new(disk: &SimDisk, limits: BatcherLimits) -> Self {
        Self::with_pins(disk, limits, &[2, 3])
    }

    pub fn with_pins(disk: &SimDisk, limits: BatcherLimits, met: &[u16]) -> Self {
        let pin = |peer| Pin { incarnation: pinned(peer), start: START };
        let mut booted = boot(disk.clone(), data_dir(), options()).unwrap();
        booted.start.hard_state.pins = met.iter().map(|peer| (n(*peer), pin(*peer))).collect();
        let handed = (0, booted.start.restored.log.last_index());
        let counters = Counters::new();
        let control = Control::new();
        let rings = make_rings::<(), SimFile>(&[n(2), n(3)], |_| WakeHandle::none(), &counters);
        let clock = TestClock::default();
        clock.mono_ns.set(1_000_000);
        let settings = settings(booted.identity, limits);
        let disk_progress = booted.start.disk_progress.clone();
        let batcher = Batcher::new(
            settings,
            booted.start,
            Box::new(clock.clone()),
            rings.batcher,
            control.clone(),
            &counters,
        );
        let mut bench = Self {
            batcher,
            disk_progress,
            clock,
            control,
            counters,
            writer: rings.log_writer,
            dispatcher: rings.dispatcher,
            delivery: rings.delivery,
            conductor: rings.conductor,
            senders: rings.senders,
            receivers: rings.receivers,
            reader: rings.reader,
            written: Vec::new(),
            hard_state: None,
            chains: BTreeMap::new(),
            handed,
        };
        bench.turn();
        // The configuration that every start sends.
        while bench.conductor.from_batcher.pop().is_some() {}
        bench
    }

    pub fn fresh() -> Self {
        Self::new(&formatted(1), BatcherLimits::default())
    }

    /// Some turns of the batcher. Hard states are durable at once, entries after [`Self::flush`].
    pub fn turn(&mut self) {
        for _ in 0..4 {
            self.batcher.do_work(self.clock.now_ns(), &[]);
            self.take_commands();
        }
    }

    pub fn wait(&mut self, ns: u64) {
        let until_ns = self.clock.now_ns() + ns;
        while self.clock.now_ns() < until_ns {
            self.clock.mono_ns.set((self.clock.now_ns() + 5 * NS_PER_MS).min(until_ns));
            self.turn();
        }
    }

    fn take_commands(&mut self) {
        while let Some(command) = self.writer.from_batcher.pop() {
            match &command {
                LogCommand::HardState { write_id, state } => {
                    self.hard_state = Some(state.clone());
                    let event = LogEvent::HardStateFlushed { write_id: *write_id };
                    assert!(self.writer.to_batcher.push(event).is_ok());
                    continue;
                }
                LogCommand::Append(entry) => {
                    self.handed.1 = entry.index();
                    self.chains.insert(entry.id(), entry.chain());
                }
                LogCommand::TruncateFrom { first_removed, generation } => {
                    self.handed = (*generation, first_removed.prev());
                }
                LogCommand::Install(installation) => {
                    self.handed = (installation.generation, installation.order.id.index);
                }
                // Only some tests report this one as written.
                LogCommand::Checkpoint { .. }
                | LogCommand::LimitSegmentAge(_)
                | LogCommand::FreeSpace
                | LogCommand::EndSegment
                | LogCommand::Purge(_)
                | LogCommand::Reserve(_)
                | LogCommand::NoteReplacedLog(_) => {}
            }
            self.written.push(command);
        }
    }

    pub fn report(&mut self, generation: u64, index: u64) {
        let index = LogIndex(index);
        let event = LogEvent::Progress { generation, written: index, flushed: index };
        assert!(self.writer.to_batcher.push(event).is_ok());
        self.turn();
    }

    pub fn flush(&mut self) {
        let (generation, last) = self.handed;
        self.report(generation, last.0);
    }

    fn place(peer: u16) -> usize {
        usize::from(peer) - 2
    }

    /// Puts a peer's message into the ring, without a turn.
    pub fn post(&mut self, from: u16, message: Message, entries: Vec<Entry>) -> bool {
        self.post_as(from, pinned(from), message, entries)
    }

    /// Like [`Self::post`], from this incarnation of the peer.
    pub fn post_as(
        &mut self,
        from: u16,
        incarnation: Incarnation,
        message: Message,
        entries: Vec<Entry>,
    ) -> bool {
        let prev_chain = match &message {
            Message::Append { prev, .. } => self.chains.get(prev).copied(),
            _ => None,
        };
        let first = entries.first().map(|first| first.header().prev_chain);
        let prev_chain = first.or(prev_chain).unwrap_or_else(|| first_entry().chain());
        self.chains.extend(entries.iter().map(|entry| (entry.id(), entry.chain())));
        let received =
            PeerMessage { incarnation, body: PeerMessageBody::Raft { message, prev_chain, entries } };
        self.receivers[Self::place(from)].to_batcher.push(received).is_ok()
    }

    /// A peer in repair requests these entries. Returns the immediate answer, if no read of the log is needed.
    pub fn receive_fetch(&mut self, from: u16, first: u64, last: u64) -> Option<CopyState> {
        let first = LogIndex(first);
        let last = LogIndex(last);
        let body = PeerMessageBody::Repair {
            message: RepairMessage::Fetch { question: 7, first, last },
            entries: Vec::new(),
        };
        let received = PeerMessage { incarnation: pinned(from), body };
        assert!(self.receivers[Self::place(from)].to_batcher.push(received).is_ok());
        self.turn();
        let ring = &mut self.senders[Self::place(from)].from_batcher;
        std::iter::from_fn(|| ring.pop()).find_map(|command| match command {
            SenderCommand::Repair {
                message: RepairMessage::Fetched { question: 7, first: of, state, .. },
                ..
            } => (of == first).then_some(state),
            _ => None,
        })
    }

    pub fn receive(&mut self, from: u16, message: Message) {
        assert!(self.post(from, message, Vec::new()));
        self.turn();
    }

    /// Receives an `Append` with these entries after `prev`.
    pub fn receive_entries(&mut self, from: u16, term: u64, prev: EntryId, entries: &[Entry], commit: u64) {
        let message = Message::Append {
            term: Term(term),
            prev,
            entries: entries.iter().map(Entry::term).collect(),
            commit: LogIndex(commit),
            wants_reply: true,
        };
        assert!(self.post(from, message, entries.to_vec()));
        self.turn();
    }

    pub fn receive_acknowledgement(&mut self, from: u16, term: u64, stable: u64) {
        let outcome = AppendOutcome::Accepted { matched: LogIndex(stable), stable: LogIndex(stable) };
        self.receive(from, Message::AppendReply { term: Term(term), outcome });
    }

    /// Messages to a peer since the last call, without `Append`.
    pub fn messages_to(&mut self, peer: u16) -> Vec<Message> {
        let ring = &mut self.senders[Self::place(peer)].from_batcher;
        let said = std::iter::from_fn(|| ring.pop()).filter_map(|command| match command {
            SenderCommand::Message(message) => Some(message),
            SenderCommand::Append { .. }
            | SenderCommand::Report(_)
            | SenderCommand::Repair { .. }
            | SenderCommand::Checkpoint { .. }
            | SenderCommand::Disconnect => None,
        });
        said.collect()
    }

    /// Highest stable index that was acknowledged to a peer since the last call.
    pub fn acknowledged_to(&mut self, peer: u16) -> Option<u64> {
        let said = self.messages_to(peer);
        let stable = said.iter().filter_map(|message| match message {
            Message::AppendReply { outcome: AppendOutcome::Accepted { stable, .. }, .. }
            | Message::HeartbeatReply { stable, .. } => Some(stable.0),
            _ => None,
        });
        stable.max()
    }

    /// Committed entries sent to delivery since the last call.
    pub fn delivered(&mut self) -> Vec<Entry> {
        let ring = &mut self.delivery.from_batcher;
        let notices = std::iter::from_fn(|| ring.pop()).filter_map(|notice| match notice {
            DeliveryNotice::Committed(entry) => Some(entry),
            DeliveryNotice::Leadership { .. } | DeliveryNotice::CloseClients => None,
        });
        notices.collect()
    }

    /// Answers to clients since the last call, without returned buffers and changes of leader.
    pub fn replies(&mut self) -> Vec<BatcherReply> {
        let ring = &mut self.dispatcher.from_batcher;
        let replies = std::iter::from_fn(|| ring.pop())
            .filter(|reply| !matches!(reply, BatcherReply::Taken { .. } | BatcherReply::Leadership { .. }));
        replies.collect()
    }

    /// Elects this node with the votes of both peers. Its no-op is appended and not flushed.
    pub fn elect(&mut self) -> u64 {
        self.wait(ELECTION_NS);
        let term = self.batcher.raft().term().0 + 1;
        let last = EntryId::ZERO;
        self.receive(2, Message::PreVoteReply { term: Term(term), granted: true, last });
        self.receive(2, Message::VoteReply { term: Term(term), granted: true, last });
        assert_eq!(self.batcher.raft().role(), Role::Leader);
        assert_eq!(self.batcher.raft().term(), Term(term));
        term
    }

    pub fn open(&mut self, name: &str, is_anonymous: bool) {
        self.ask(&ClientMessage::OpenProducer { request_id: 1, name, is_anonymous });
    }

    /// A leader whose no-op is committed, with the open producer 'p' of [`CLIENT`].
    pub fn leader_with_producer(&mut self) -> (u64, ProducerId, Epoch) {
        let term = self.elect();
        self.settle(term);
        let (producer_id, epoch) = self.open_producer(term, "p");
        (term, producer_id, epoch)
    }

    pub fn open_producer(&mut self, term: u64, name: &str) -> (ProducerId, Epoch) {
        self.open(name, false);
        self.settle(term);
        let opened = self.answers().into_iter().find_map(|reply| match reply {
            ServerMessage::ProducerOpened(opened) => Some((opened.producer_id, opened.epoch)),
            _ => None,
        });
        opened.unwrap()
    }

    /// Flushes on this node and on peer 2, so that everything appended is committed.
    pub fn settle(&mut self, term: u64) {
        self.flush();
        let last = self.batcher.raft().last_id().index.0;
        self.receive_acknowledgement(2, term, last);
        assert_eq!(self.batcher.applied().index, LogIndex(last));
    }

    /// The decoded messages among the [`replies`](Self::replies).
    pub fn answers(&mut self) -> Vec<ServerMessage<'static>> {
        let frames = self.replies().into_iter().filter_map(|reply| match reply {
            BatcherReply::Message { connection, frame } => {
                assert_eq!(connection, CLIENT);
                Some(&*frame.leak())
            }
            BatcherReply::RequestError { request_id, code, text, .. } => {
                let mut frame = Vec::new();
                ServerMessage::RequestError { request_id, code, text: &text }
                    .encode(tercet::base::ids::GroupId(0), &mut frame);
                Some(&*frame.leak())
            }
            BatcherReply::Opened { opened, .. } | BatcherReply::Versioned { message: opened, .. } => {
                let mut frame = Vec::new();
                opened.encode(tercet::base::ids::GroupId(0), &mut frame);
                Some(&*frame.leak())
            }
            _ => None,
        });
        frames.map(|frame| ServerMessage::decode(split_frame(frame).unwrap().unwrap().0).unwrap()).collect()
    }

    pub fn ask(&mut self, message: &ClientMessage<'_>) {
        self.push(request(message));
    }

    pub fn push(&mut self, request: BatcherRequest) {
        assert!(self.dispatcher.to_batcher.push(request).is_ok());
        self.turn();
    }

    pub fn publish(&mut self, producer_id: ProducerId, epoch: Epoch, sequence: u64) {
        let events = event(sequence, b"body").into();
        let last_sequence = Sequence(sequence);
        let chunk = PublishFrame {
            id_bytes: None,
            is_transaction: false,
            rows: tercet::agent::rings::commands::Rows::None,
            connection: CLIENT,
            limited: None,
            producer_id,
            epoch,
            last_sequence,
            events,
            received_ns: 0,
        };
        self.push(BatcherRequest::Publish(chunk));
    }

    pub fn connect(&mut self, peer: u16) {
        assert!(
            self.senders[Self::place(peer)]
                .to_batcher
                .push(LinkState { connected: Some(identity(pinned(peer), 1)) })
                .is_ok()
        );
        self.turn();
    }
}
