//! Nodes that speak the client protocol and share one log, with a setting for each failure.

mod consumers;
mod retention;

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tercet_core::base::ids::{
    ClusterId, Epoch, GroupId, Incarnation, LogIndex, NodeId, Offset, ProducerId, Sequence, Term,
};
use tercet_core::entry::Durability;
use tercet_core::protocol::client::{
    AckKind, AckRun, Assignment, ChangeKind, ChangeOutcome, ClientHelloAccept, ClientHelloReply,
    ClientMessage, CommitAnswer, EMPTY_PAGE, Entries, Leader, LeaderMembers, List, MemberAddress,
    MemberChange, MemberRow, MembersAnswer, NodeRole, ProducerOpened, Publish, PublishAck, PublishError,
    PublishErrorCode, QueryOutcome, RequestErrorCode, ServerMessage, StatusReply, Subscribe, SubscribeFrom,
    SubscriptionError, SubscriptionErrorCode, TransferOutcome, Work,
};
use tercet_core::protocol::frame::{HelloFlags, Protocol, split_frame};

use self::consumers::StoredConsumer;
use crate::Cluster;

const GROUP: GroupId = GroupId(0);
pub(super) const CLUSTER: ClusterId = ClusterId(77);
pub(super) const PRODUCER: ProducerId = ProducerId(9);
/// The size that the nodes announce for a checkpoint.
const CHECKPOINT_BYTES: u64 = 3;
/// The delay of the reply to a `work` request that can wait.
const WORK_DELAY: Duration = Duration::from_secs(1);

/// What the nodes share, and settings.
pub(super) struct State {
    pub cluster_id: ClusterId,
    /// The previous protocol works only for opening a producer.
    pub protocol: Protocol,
    pub term: u64,
    pub leader: Option<u16>,
    /// Term and leader in hellos, if they aren't the current ones.
    pub hello_leader: Option<(u64, Option<u16>)>,
    pub members: Vec<(u16, SocketAddr)>,
    /// Sequence and body of each event, in order of the log.
    pub log: Vec<(u64, Vec<u8>)>,
    /// The encoded events of all publishes and transactions, in order of arrival.
    pub received: Vec<u8>,
    pub expected: u64,
    pub epoch: u32,
    pub opens: usize,
    pub credit: (u32, u32),
    /// Only this number of events is acknowledged.
    pub ack_limit: usize,
    /// The leader ignores this publish frame (counted over all nodes).
    pub lose_frame: Option<usize>,
    pub frames: Vec<Vec<u64>>,
    /// Every publish is answered with this. An unknown producer is known once it is opened.
    pub refuse: Option<PublishErrorCode>,
    /// The acknowledgement of each transaction.
    pub transaction_runs: Vec<AckRun>,
    /// These nodes don't answer.
    pub frozen: Vec<u16>,
    /// Accepted connections: node, stream.
    streams: Vec<(u16, TcpStream)>,
    /// Acknowledgements held back by `ack_limit`: node, stream, run.
    held: Vec<(u16, TcpStream, AckRun)>,
    /// Entries for subscribers.
    pub entries: Vec<Vec<u8>>,
    /// The first offset of each entry, and the one after its last.
    pub offsets: Vec<(u64, u64)>,
    /// After how many entries each subscriber's connection is closed, the last one first.
    pub cut_after: Vec<usize>,
    /// The oldest event that is kept.
    pub first_offset: u64,
    /// Subscribers get all entries in one frame.
    pub one_frame: bool,
    /// The node and start of each subscription.
    pub subscribes: Vec<(u16, u64)>,
    /// The number and connection of each subscription.
    subscribers: Vec<(u32, TcpStream)>,
    pub credits: u64,
    /// The number of table reads. Each gets an empty answer.
    pub table_reads: usize,
    /// These nodes cannot read their logs.
    pub unreadable: Vec<u16>,
    /// These nodes answer no subscription, because their disks hang.
    pub hanging: Vec<u16>,
    /// The leader's answer to a transfer, which it then doesn't do.
    pub transfer: Option<TransferOutcome<'static>>,
    /// Transfer requests: the node that received it, and the node that should lead.
    pub transfers: Vec<(u16, u16)>,
    /// The members, as the leader reports them.
    pub rows: Vec<MemberRow<'static>>,
    /// The leader's answers to changes, in order. It then doesn't do them.
    pub change_script: Vec<ChangeOutcome<'static>>,
    /// The leader's refusals to delete producers, in order.
    pub delete_script: Vec<RequestErrorCode>,
    /// Requested changes, with the node that received them.
    pub changes: Vec<(u16, MemberChange)>,
    /// The answer to the next change is lost with its connection.
    pub lose_change: bool,
    /// The node of each accepted connection, in order.
    pub accepted: Vec<u16>,
    /// Addresses where no node is any more.
    left: Vec<SocketAddr>,
    /// These nodes have committed only this many entries.
    pub behind: Vec<(u16, usize)>,
    pub consumer: StoredConsumer,
    /// The leader sends these bytes of a checkpoint, one in each answer. Followers have no checkpoint.
    pub checkpoint: &'static [u8],
}

fn member_row(node: u16) -> MemberRow<'static> {
    MemberRow {
        node_id: NodeId(node),
        is_voter: true,
        incarnation: Incarnation(u128::from(node)),
        is_connected: true,
        is_caught_up: true,
        stable_index: LogIndex(100),
        new_incarnation: Incarnation(0),
        address: "".into(),
    }
}

fn leader_of(state: &State) -> Leader<'static> {
    Leader { term: Term(state.term), leader_id: state.leader.map(NodeId), address: "".into() }
}

/// Some nodes on loopback.
pub(super) struct FakeCluster {
    state: Arc<Mutex<State>>,
    pub addresses: Vec<SocketAddr>,
    stop: Arc<AtomicBool>,
}

impl FakeCluster {
    /// Nodes 1 to `count`; node 1 leads in term 1.
    pub(super) fn start(count: u16) -> Self {
        let listeners: Vec<TcpListener> =
            (0..count).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let addresses: Vec<SocketAddr> = listeners.iter().map(|l| l.local_addr().unwrap()).collect();
        let state = State {
            cluster_id: CLUSTER,
            term: 1,
            leader: Some(1),
            protocol: Protocol::Current,
            hello_leader: None,
            members: (1..=count).zip(addresses.iter().copied()).collect(),
            log: Vec::new(),
            received: Vec::new(),
            expected: 1,
            epoch: 0,
            opens: 0,
            credit: (16_384, 8 << 20),
            ack_limit: usize::MAX,
            lose_frame: None,
            frames: Vec::new(),
            refuse: None,
            transaction_runs: Vec::new(),
            frozen: Vec::new(),
            streams: Vec::new(),
            held: Vec::new(),
            entries: Vec::new(),
            offsets: Vec::new(),
            cut_after: Vec::new(),
            first_offset: 1,
            one_frame: false,
            subscribes: Vec::new(),
            subscribers: Vec::new(),
            credits: 0,
            table_reads: 0,
            unreadable: Vec::new(),
            hanging: Vec::new(),
            transfer: None,
            transfers: Vec::new(),
            rows: (1..=count).map(member_row).collect(),
            change_script: Vec::new(),
            delete_script: Vec::new(),
            changes: Vec::new(),
            lose_change: false,
            accepted: Vec::new(),
            left: Vec::new(),
            behind: Vec::new(),
            consumer: StoredConsumer::default(),
            checkpoint: &[],
        };
        let state = Arc::new(Mutex::new(state));
        let stop = Arc::new(AtomicBool::new(false));
        let cluster = Self { state, addresses, stop };
        for (node, listener) in (1..).zip(listeners) {
            cluster.listen(node, listener);
        }
        cluster
    }

    fn listen(&self, node: u16, listener: TcpListener) {
        let state = Arc::clone(&self.state);
        let stop = Arc::clone(&self.stop);
        std::thread::spawn(move || {
            let address = listener.local_addr().unwrap();
            while let Ok((stream, _)) = listener.accept() {
                if stop.load(Ordering::Relaxed) || state.lock().unwrap().left.contains(&address) {
                    return;
                }
                let state = Arc::clone(&state);
                std::thread::spawn(move || serve(node, &state, stream));
            }
        });
    }

    /// Moves a node to another address, or back to an earlier one. All nodes report it.
    pub(super) fn move_node(&mut self, node: u16, to: Option<SocketAddr>) {
        let place = usize::from(node) - 1;
        let listener = TcpListener::bind(to.unwrap_or(([127, 0, 0, 1], 0).into())).unwrap();
        let new = listener.local_addr().unwrap();
        let old = std::mem::replace(&mut self.addresses[place], new);
        let mut state = self.state();
        state.left.retain(|address| *address != new);
        state.left.push(old);
        state.members[place].1 = new;
        drop(state);
        // Its listener notices that, and is closed.
        while TcpStream::connect(old).is_ok() {}
        self.listen(node, listener);
        self.cut(node);
    }

    pub(super) fn client(&self) -> Cluster {
        let mut client = Cluster::at(&self.addresses).unwrap().with_timeout(Duration::from_secs(60));
        // These nodes can be slow on a busy machine.
        client.leader_silence_limit = Duration::from_secs(30);
        client
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Elects a leader, and notifies all clients. Keeps the first `keep` events of the log; by default those that can be
    /// acknowledged. Acknowledgements that were held back are never sent.
    pub(super) fn elect(&self, leader: u16, keep: Option<usize>) {
        self.elect_reported_by(leader, keep, &[1, 2, 3]);
    }

    /// Like [`FakeCluster::elect`], but only these nodes notify their clients.
    pub(super) fn elect_reported_by(&self, leader: u16, keep: Option<usize>, reporters: &[u16]) {
        let mut state = self.state();
        state.term += 1;
        state.leader = Some(leader);
        let keep = keep.unwrap_or(state.ack_limit);
        state.ack_limit = usize::MAX;
        state.held.clear();
        state.log.truncate(keep);
        state.expected = state.log.last().map_or(1, |(sequence, _)| sequence + 1);
        let notice = ServerMessage::LeaderUpdate(leader_of(&state));
        let mut bytes = Vec::new();
        notice.encode(GROUP, &mut bytes);
        for (_, stream) in state.streams.iter_mut().filter(|(node, _)| reporters.contains(node)) {
            let _ = stream.write_all(&bytes);
        }
    }

    /// All nodes report this term and leader. Nothing else changes.
    pub(super) fn announce(&self, term: u64, leader: Option<u16>) {
        let leader = Leader { term: Term(term), leader_id: leader.map(NodeId), address: "".into() };
        let notice = ServerMessage::LeaderUpdate(leader);
        for (_, stream) in &mut self.state().streams {
            send(stream, &notice);
        }
    }

    /// Closes every connection to a node.
    pub(super) fn cut(&self, node: u16) {
        let mut state = self.state();
        for (of, stream) in &state.streams {
            if *of == node {
                let _ = stream.shutdown(Shutdown::Both);
            }
        }
        state.streams.retain(|(of, _)| *of != node);
        state.held.retain(|(of, _, _)| *of != node);
    }

    /// Sends the acknowledgements that were held back.
    pub(super) fn release(&self) {
        let mut state = self.state();
        state.ack_limit = usize::MAX;
        for (_, mut stream, run) in std::mem::take(&mut state.held) {
            send_ack(&mut stream, &[run]);
        }
    }

    /// Sends one more entry to all subscribers.
    pub(super) fn deliver(&self, entry: usize) {
        let mut state = self.state();
        let bytes = state.entries[entry].clone();
        let last_offset = Offset(state.offsets[entry].1 - 1);
        let commit_index = LogIndex(entry as u64 + 1);
        for (subscription, stream) in &mut state.subscribers {
            let subscription = *subscription;
            let bytes = &bytes[..];
            let entries = Entries { subscription, commit_index, last_offset, entry_count: 1, bytes };
            send(stream, &ServerMessage::Entries(entries));
        }
    }

    /// Waits until the condition is true.
    pub(super) fn wait(&self, what: &str, condition: impl Fn(&State) -> bool) {
        let started = Instant::now();
        while !condition(&self.state()) {
            assert!(started.elapsed() < Duration::from_secs(60), "timeout: {what}");
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for FakeCluster {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for address in &self.addresses {
            let _ = TcpStream::connect(address);
        }
        for (_, stream) in &self.state().streams {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

fn send(stream: &mut TcpStream, message: &ServerMessage<'_>) {
    let mut bytes = Vec::new();
    message.encode(GROUP, &mut bytes);
    let _ = stream.write_all(&bytes);
}

fn send_ack(stream: &mut TcpStream, runs: &[AckRun]) {
    let ack = PublishAck { durability: Durability::Disk, runs: List::from_slice(runs) };
    send(stream, &ServerMessage::PublishAck(ack));
}

/// One connection, until it ends.
fn serve(node: u16, shared: &Arc<Mutex<State>>, mut stream: TcpStream) {
    stream.set_nodelay(true).unwrap();
    let mut bytes = Vec::new();
    let mut buffer = vec![0; 64 << 10];
    loop {
        while let Some((frame, consumed)) = split_frame(&bytes).expect("a client sends complete frames") {
            let protocol = shared.lock().unwrap().protocol;
            let message = protocol.decode_request(frame).expect("a client sends valid messages");
            if let ClientMessage::Work(Work { request_id, can_wait: true, .. }) = message {
                assign_later(node, shared, &stream, request_id);
            }
            let mut state = shared.lock().unwrap();
            if !state.frozen.contains(&node) {
                answer(node, &mut state, &mut stream, &message);
            }
            drop(state);
            bytes.drain(..consumed);
        }
        match stream.read(&mut buffer) {
            Ok(0) | Err(_) => return,
            Ok(count) => bytes.extend_from_slice(&buffer[..count]),
        }
    }
}

/// Each worker gets the consumer, as if the leader knew no other.
fn assign(state: &State, stream: &mut TcpStream, request_id: u64) {
    let assignment = Assignment {
        request_id,
        partitions: 1,
        last_offset: Offset(state.offsets.last().map_or(0, |(_, next)| next - 1)),
        resets: 0,
        reserved: false,
        other: "".into(),
        other_started_unix_ns: 0,
    };
    send(stream, &ServerMessage::Assignment(assignment));
}

fn assign_later(node: u16, shared: &Arc<Mutex<State>>, stream: &TcpStream, request_id: u64) {
    let shared = Arc::clone(shared);
    let mut stream = stream.try_clone().unwrap();
    std::thread::spawn(move || {
        std::thread::sleep(WORK_DELAY);
        let state = shared.lock().unwrap();
        if state.leader == Some(node) && !state.frozen.contains(&node) {
            assign(&state, &mut stream, request_id);
        }
    });
}

fn close(stream: &TcpStream) {
    let _ = stream.shutdown(Shutdown::Both);
}

const fn needs_leader(message: &ClientMessage<'_>) -> bool {
    use ClientMessage::{Advance, OpenConsumer, OpenProducer, Publish, Work};
    matches!(message, OpenProducer { .. } | Publish(_) | OpenConsumer { .. } | Advance(_) | Work(_))
}

fn answer(node: u16, state: &mut State, stream: &mut TcpStream, message: &ClientMessage<'_>) {
    let leads = state.leader == Some(node);
    let mut leader = leader_of(state);
    leader.leader_id = leader.leader_id.filter(|leader| leader.0 != node);
    match message {
        ClientMessage::Hello(_) => accept(node, state, stream),
        ClientMessage::Ping { request_id } => send(stream, &ServerMessage::Pong { request_id: *request_id }),
        _ if !leads && needs_leader(message) => send(stream, &ServerMessage::Redirect(leader)),
        ClientMessage::OpenConsumer { .. }
        | ClientMessage::DescribeConsumers { .. }
        | ClientMessage::FindWaiting { .. }
        | ClientMessage::GetBinding { .. }
        | ClientMessage::Advance(_) => {
            state.consumer.answer(message).iter().for_each(|answer| send(stream, answer));
        }
        ClientMessage::Work(work) if !work.can_wait => assign(state, stream, work.request_id),
        // `serve` delays the reply to this `work` request, and the other message has no reply.
        ClientMessage::Work(_) | ClientMessage::UseProducer { .. } | ClientMessage::AwaitAnswers { .. } => {}
        ClientMessage::AskArchive { request_id, question } => {
            let answer = Box::new(retention::answer(Offset(state.first_offset), question));
            send(stream, &ServerMessage::ArchiveReply { request_id: *request_id, answer });
        }
        ClientMessage::WindowEnd { request_id, .. } => {
            let offset = Offset(state.first_offset);
            send(stream, &ServerMessage::OffsetFound { request_id: *request_id, offset });
        }
        ClientMessage::Topics { request_id, .. } => {
            send(stream, &retention::list_no_topics(Offset(state.first_offset), *request_id))
        }
        ClientMessage::OpenProducer { request_id, .. } => open_producer(state, stream, *request_id),
        ClientMessage::Publish(publish) => take_publish(node, state, stream, publish),
        ClientMessage::PublishTogether { publish, .. } => {
            state.received.extend_from_slice(publish.bytes);
            let runs = List::from_slice(&state.transaction_runs);
            send(stream, &ServerMessage::PublishAck(PublishAck { durability: Durability::Disk, runs }));
        }
        ClientMessage::StatusQuery { request_id } => send_status(node, state, stream, *request_id),
        ClientMessage::CommitQuery { request_id, leader_required } => {
            let answer = if *leader_required && !leads {
                CommitAnswer::NotLeader(leader_of(state))
            } else {
                CommitAnswer::Committed {
                    commit_index: LogIndex(42),
                    last_offset: Offset(state.log.len() as u64),
                    from_leader: *leader_required,
                }
            };
            send(stream, &ServerMessage::CommitReply { request_id: *request_id, answer });
        }
        ClientMessage::Subscribe(subscribe) => {
            if !state.hanging.contains(&node) {
                take_subscribe(node, state, stream, subscribe);
            }
        }
        ClientMessage::SubscribeCredit { bytes, .. } => state.credits += u64::from(*bytes),
        ClientMessage::DeleteProducer { request_id, .. } => refuse_deletion(state, stream, *request_id),
        ClientMessage::Copy { request_id, from, .. } => send_copy(node, state, stream, *request_id, *from),
        ClientMessage::ReadTable { request_id, .. } => {
            state.table_reads += 1;
            let outcome = QueryOutcome::Answered { offset: Offset::ZERO, answer: EMPTY_PAGE };
            send(stream, &ServerMessage::QueryReply { request_id: *request_id, outcome });
        }
        _ => answer_about_members(node, state, stream, message),
    }
}

fn answer_about_members(node: u16, state: &mut State, stream: &mut TcpStream, message: &ClientMessage<'_>) {
    match message {
        ClientMessage::ListMembers { request_id } => {
            let answer = Box::new(list_members(node, state));
            send(stream, &ServerMessage::Members { request_id: *request_id, answer });
        }
        ClientMessage::ChangeMember { request_id, change } => {
            let outcome = change_member(node, state, *change);
            if state.lose_change {
                // The change is done, but its reply is lost.
                state.lose_change = false;
                return close(stream);
            }
            send(stream, &ServerMessage::ChangeMemberReply { request_id: *request_id, outcome });
        }
        ClientMessage::AddMember { request_id, node: added, .. } => {
            state.rows.push(MemberRow { is_voter: false, ..member_row(added.0) });
            let outcome = ChangeOutcome::Done;
            send(stream, &ServerMessage::ChangeMemberReply { request_id: *request_id, outcome });
        }
        ClientMessage::TransferLeadership { request_id, to } => {
            let outcome = transfer(node, state, *to);
            send(stream, &ServerMessage::TransferReply { request_id: *request_id, outcome });
        }
        _ => close(stream),
    }
}

fn send_copy(node: u16, state: &State, stream: &mut TcpStream, request_id: u64, from: u64) {
    let part = state.checkpoint.chunks(1).nth(from as usize);
    let bytes = part.filter(|_| state.leader == Some(node)).unwrap_or_default();
    send(stream, &ServerMessage::Copied { request_id, end: CHECKPOINT_BYTES, bytes });
}

fn open_producer(state: &mut State, stream: &mut TcpStream, request_id: u64) {
    state.epoch += 1;
    state.opens += 1;
    state.refuse = state.refuse.filter(|code| *code != PublishErrorCode::UnknownProducer);
    let epoch = Epoch(state.epoch);
    let next_sequence = Sequence(state.expected);
    let opened =
        ProducerOpened { request_id, producer_id: PRODUCER, epoch, next_sequence, marks: Vec::new() };
    let mut bytes = Vec::new();
    state.protocol.encode_reply(&ServerMessage::ProducerOpened(opened), GROUP, &mut bytes);
    let _ = stream.write_all(&bytes);
}

fn transfer(node: u16, state: &mut State, to: NodeId) -> TransferOutcome<'static> {
    state.transfers.push((node, to.0));
    match state.transfer {
        _ if state.leader != Some(node) => TransferOutcome::NotLeader(leader_of(state)),
        Some(ref outcome) => outcome.clone(),
        None => {
            state.term += 1;
            state.leader = Some(to.0);
            TransferOutcome::Done
        }
    }
}

/// Answers by the script. Without one, the request gets no answer.
fn refuse_deletion(state: &mut State, stream: &mut TcpStream, request_id: u64) {
    if state.delete_script.is_empty() {
        return;
    }
    let code = state.delete_script.remove(0);
    send(stream, &ServerMessage::RequestError { request_id, code, text: "refused" });
}

fn list_members(node: u16, state: &State) -> MembersAnswer<'static> {
    if state.leader != Some(node) {
        return MembersAnswer::NotLeader(leader_of(state));
    }
    MembersAnswer::Members(LeaderMembers {
        leader_id: NodeId(node),
        term: Term(state.term),
        configuration_index: LogIndex(1 + state.changes.len() as u64),
        is_committed: true,
        last_index: LogIndex(100),
        rows: state.rows.clone(),
    })
}

fn change_member(node: u16, state: &mut State, change: MemberChange) -> ChangeOutcome<'static> {
    state.changes.push((node, change));
    if state.leader != Some(node) {
        return ChangeOutcome::NotLeader(leader_of(state));
    }
    if !state.change_script.is_empty() {
        return state.change_script.remove(0);
    }
    let Some(row) = state.rows.iter_mut().find(|row| row.node_id == change.node) else {
        return ChangeOutcome::UnknownMember;
    };
    match change.kind {
        ChangeKind::Remove if change.node.0 == node => return ChangeOutcome::IsLeader,
        ChangeKind::Remove | ChangeKind::RemoveAnyway => state.rows.retain(|row| row.node_id != change.node),
        ChangeKind::Promote => row.is_voter = true,
        ChangeKind::EndStandby | ChangeKind::BeginStandby => {}
        ChangeKind::Replace => {
            row.is_voter = false;
            row.incarnation = change.incarnation;
            row.new_incarnation = Incarnation(0);
        }
    }
    ChangeOutcome::Done
}

fn accept(node: u16, state: &mut State, stream: &mut TcpStream) {
    let (term, leader) = state.hello_leader.unwrap_or((state.term, state.leader));
    let texts: Vec<(u16, String)> = state.members.iter().map(|(id, at)| (*id, at.to_string())).collect();
    let accept = ClientHelloAccept {
        protocol: state.protocol.version(),
        flags: HelloFlags::OURS,
        cluster_id: state.cluster_id,
        node_id: NodeId(node),
        leader_id: leader.map(NodeId),
        term: Term(term),
        durability: Durability::Disk,
        event_bytes_max: tercet_core::base::limits::EVENT_BYTES_MAX as u32,
        credit_events: state.credit.0,
        credit_bytes: state.credit.1,
        members: texts.iter().map(|(id, at)| MemberAddress { node_id: NodeId(*id), address: at }).collect(),
    };
    send(stream, &ServerMessage::HelloReply(ClientHelloReply::Accept(accept)));
    state.streams.push((node, stream.try_clone().unwrap()));
    state.accepted.push(node);
}

/// Writes events like a leader: with duplicates and gaps.
fn take_publish(node: u16, state: &mut State, stream: &mut TcpStream, publish: &Publish<'_>) {
    let events: Vec<_> = publish.events().map(|event| event.unwrap()).collect();
    state.received.extend_from_slice(publish.bytes);
    state.frames.push(events.iter().map(|event| event.sequence.0).collect());
    if state.lose_frame == Some(state.frames.len()) {
        return;
    }
    let mut runs: Vec<AckRun> = Vec::new();
    for (at, event) in events.iter().enumerate() {
        let sequence = event.sequence.0;
        let code = match state.refuse {
            Some(code) => Some(code),
            None if publish.epoch.0 < state.epoch => {
                Some(PublishErrorCode::Fenced { epoch: Epoch(state.epoch) })
            }
            None if sequence > state.expected => {
                Some(PublishErrorCode::SequenceGap { expected: Sequence(state.expected) })
            }
            None => None,
        };
        if let Some(code) = code {
            let sequence = event.sequence;
            let count = (events.len() - at) as u16;
            let error = PublishError { producer_id: PRODUCER, sequence, count, code, text: "refused" };
            send(stream, &ServerMessage::PublishError(error));
            break;
        }
        let known = state.log.iter().position(|(stored, _)| *stored == sequence);
        if known.is_none() {
            assert_eq!(sequence, state.expected);
            state.log.push((sequence, event.body.to_vec()));
            state.expected += 1;
        }
        let place = known.unwrap_or(state.log.len() - 1);
        let run = AckRun {
            producer_id: PRODUCER,
            first_sequence: event.sequence,
            first_offset: Offset(place as u64 + 1),
            count: 1,
            kind: if known.is_some() { AckKind::Duplicate } else { AckKind::Written },
        };
        if place >= state.ack_limit {
            state.held.push((node, stream.try_clone().unwrap(), run));
        } else {
            runs.push(run);
        }
    }
    if !runs.is_empty() {
        send_ack(stream, &runs);
    }
}

fn send_status(node: u16, state: &State, stream: &mut TcpStream, request_id: u64) {
    let leads = state.leader == Some(node);
    let status = StatusReply {
        request_id,
        node_id: NodeId(node),
        role: if leads { NodeRole::Leader } else { NodeRole::Follower },
        term: Term(state.term),
        leader_id: state.leader.map(NodeId),
        commit_index: LogIndex(5),
        last_index: LogIndex(6),
        flushed_index: LogIndex(5),
        first_offset: Offset(1),
        last_offset: Offset(3),
        log_checksum_index: LogIndex(5),
        log_checksum: 99,
        producers: 1,
        producers_checksum: 98,
        durability: Durability::Disk,
        uptime_ms: 12,
        version: "test",
        peers: Vec::new(),
        counters: vec![tercet_core::protocol::client::Counter { name: "batches".into(), value: 3 }],
    };
    send(stream, &ServerMessage::Status { status: Box::new(status), texts: Vec::new() });
}

/// Sends all entries from the one that contains the start.
fn take_subscribe(node: u16, state: &mut State, stream: &mut TcpStream, request: &Subscribe<'_>) {
    let behind = state.behind.iter().find(|(of, _)| *of == node);
    let committed = behind.map_or(state.entries.len(), |(_, entries)| *entries);
    let last = state.offsets[..committed].last().map_or(0, |(_, next)| next - 1);
    let start = match request.from {
        SubscribeFrom::Earliest => 1,
        SubscribeFrom::Latest => last + 1,
        SubscribeFrom::Offset(offset) => offset.0,
    };
    state.subscribes.push((node, start));
    let commit_index = LogIndex(committed as u64);
    let last_offset = Offset(last);
    let subscription = request.subscription;
    // A node that is behind has deleted less.
    let first_offset = Offset(state.first_offset - u64::from(behind.is_some()));
    if start < first_offset.0 {
        let code = SubscriptionErrorCode::BelowLogStart { first_offset };
        let error = SubscriptionError { subscription, code, text: "deleted" };
        return send(stream, &ServerMessage::SubscriptionError(error));
    }
    send(
        stream,
        &ServerMessage::Subscribed { subscription, start_offset: Offset(start), commit_index, last_offset },
    );
    if state.unreadable.contains(&node) {
        let code = SubscriptionErrorCode::ReadFailed;
        let error = SubscriptionError { subscription, code, text: "bad sector" };
        return send(stream, &ServerMessage::SubscriptionError(error));
    }
    let limit = state.cut_after.pop();
    let from = state.offsets.partition_point(|(_, next)| *next <= start).min(committed);
    let frames = match &state.entries[from..committed] {
        entries if state.one_frame => vec![entries.concat()],
        entries => entries.to_vec(),
    };
    let entry_count = if state.one_frame { (committed - from) as u32 } else { 1 };
    for (sent, bytes) in frames.iter().enumerate() {
        if limit == Some(sent) {
            let _ = stream.shutdown(Shutdown::Both);
            return;
        }
        let entries = Entries { subscription, commit_index, last_offset, entry_count, bytes };
        send(stream, &ServerMessage::Entries(entries));
    }
    send(stream, &ServerMessage::Progress { subscription, commit_index, last_offset });
    state.subscribers.push((subscription, stream.try_clone().unwrap()));
}

/// A server that sends these bytes to each client, and closes the connection.
pub(super) fn server_that_sends(bytes: Vec<u8>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            let _ = stream.write_all(&bytes);
            let mut hello = [0; 256];
            let _ = stream.read(&mut hello);
        }
    });
    address
}

/// An address that refuses connections.
pub(super) fn dead_address() -> SocketAddr {
    keep_dead("127.0.0.1:0".parse().unwrap())
}

/// The socket stays bound, so that no other test gets this port.
pub(super) fn keep_dead(address: SocketAddr) -> SocketAddr {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&address.into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    std::mem::forget(socket);
    address
}

/// An address that doesn't answer connection attempts, like a machine that is down.
pub(super) fn silent_address() -> SocketAddr {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    socket.bind(&any.into()).unwrap();
    socket.listen(0).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    std::mem::forget(socket);
    // When its queue is full, the system ignores further attempts.
    while let Ok(waiting) = TcpStream::connect_timeout(&address, Duration::from_millis(100)) {
        std::mem::forget(waiting);
    }
    address
}
