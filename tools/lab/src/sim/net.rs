//! The simulated network: streams between simulated hosts, with delay, loss, reordering, partitions and resets.
//!
//! Peer streams carry complete frames, and each frame may be lost or overtaken. That is harsher than TCP, but the
//! core must survive it. Client streams behave like TCP: bytes arrive in order, or the stream breaks. After a cut has
//! dropped bytes of a client stream, nothing more arrives on it until it breaks.
//!
//! Buffers are bounded, so writers get `WouldBlock` and short writes. Readiness is edge-triggered, like mio's.
//!
//! The trace hash covers everything that arrives. [`World::take_replies`] returns the replies between nodes at the
//! moment they are sent, for the invariants.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::hash::BuildHasher;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;

use foldhash::quality::FixedState;

use tercet::base::checksum::fold64;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::ClusterId;
use tercet::base::net::{Net, NetStream, Readiness, Token};
use tercet::base::prng::Prng;
use tercet::protocol::frame::{FRAME_HEADER_BYTES, FrameHeader, kind};

/// The number of a simulated machine: a node or a client.
pub type Host = u16;
/// An agent of a host; readiness is addressed to it.
pub type Owner = (Host, u32);

/// Rates of the network's faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetFaults {
    /// Least and greatest delay of a frame.
    pub delay_ns: (u64, u64),
    pub loss_per_million: u64,
    /// Rate of peer frames that take up to ten times as long, so that later ones overtake them.
    pub reorder_per_million: u64,
    pub duplicate_per_million: u64,
}

impl Default for NetFaults {
    fn default() -> Self {
        Self {
            delay_ns: (50_000, 500_000),
            loss_per_million: 0,
            reorder_per_million: 0,
            duplicate_per_million: 0,
        }
    }
}

/// Capacity of one direction of a stream: bytes in flight and unread bytes together.
const SOCKET_BYTES: usize = 64 << 10;
/// Checkpoint frames are duplicated at this multiple of the normal rate, because there are so few of them.
const RARE_COPIES: u64 = 20;
const LATE_COPY_MAX_NS: u64 = 2 * NS_PER_S;
/// The address of a load balancer, which chooses any node that listens.
pub const BALANCER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 1, 1)), 9000);
/// The Unix time at which a run begins.
pub const EPOCH_NS: u64 = 1_700_000_000 * NS_PER_S;
/// A stream breaks after a time in this range once a cut or a dead host has dropped its bytes.
const BREAK_AFTER_NS: (u64, u64) = (200 * NS_PER_MS, 3 * NS_PER_S);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetCounts {
    /// Frames (writes on client streams) sent.
    pub sent: u64,
    /// Frames and writes that took more than 5 ms.
    pub late: u64,
    pub lost: u64,
    pub reordered: u64,
    pub duplicated: u64,
    /// Frames and writes that a cut dropped.
    pub cut: u64,
    pub clogged: u64,
    /// Writes that failed because the buffer was full.
    pub blocked: u64,
    pub resets: u64,
}

struct Half {
    host: Host,
    owner: Option<(Owner, Token)>,
    /// After a split: the agent that writes.
    writer: Option<(Owner, Token)>,
    /// Arrived but not read yet.
    inbox: VecDeque<u8>,
    /// On peer streams: written bytes that are not a complete frame yet.
    partial: Vec<u8>,
    /// The other side has closed, and all its bytes have arrived.
    ended: bool,
    closed: bool,
    /// Bytes in flight to this side and in its inbox.
    pending_bytes: usize,
    /// Its last write found the buffer full.
    blocked: bool,
    /// Everything that it writes from now on is dropped.
    drops_writes: bool,
}

struct Pair {
    halves: [Half; 2],
    peer_port: bool,
    connected: bool,
    broken: bool,
    /// By side. Frames that must stay in order never arrive before this.
    last_arrival_ns: [u64; 2],
}

enum Arrival {
    Bytes(Vec<u8>),
    Connected,
    Refused,
    End,
    Reset,
}

pub struct SentReply {
    pub from: Host,
    pub to: Host,
    pub frame: Vec<u8>,
}

struct Listening {
    host: Host,
    owner: Option<(Owner, Token)>,
    backlog: VecDeque<u64>,
    peer_port: bool,
}

/// What a run has that can end a program.
#[derive(Clone, Copy, Default)]
pub struct Causes {
    pub has_many_names: bool,
    pub has_bad_disks: bool,
}

/// The network and the time of the simulation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WallClocks {
    Wrong,
    /// This node has the only wrong one.
    Right(Option<Host>),
}

pub struct World {
    now_ns: u64,
    prng: Prng,
    /// The cluster's id, once a publisher or subscriber has received it.
    pub cluster_id: Option<ClusterId>,
    /// The ids before each restore.
    pub former_ids: Vec<Option<ClusterId>>,
    pub faults: NetFaults,
    /// Additional delay of everything between nodes.
    pub peer_delay_ns: u64,
    /// A node at a second site, and the further delay between it and the other nodes.
    pub far_host: Option<(Host, u64)>,
    /// See [`SimNet::client_timeout_ns`].
    pub client_timeout_ns: u64,
    pub causes: Causes,
    pub wall_clocks: WallClocks,
    pub counts: NetCounts,
    pairs: BTreeMap<u64, Pair>,
    next_pair: u64,
    listeners: BTreeMap<SocketAddr, Listening>,
    /// In flight: (arrival, serial number) to (pair, receiving side, payload).
    in_flight: BTreeMap<(u64, u64), (u64, usize, Arrival)>,
    next_serial: u64,
    ready: BTreeMap<Owner, Vec<Readiness>>,
    cuts: Vec<(Host, Host)>,
    /// The first host gets no connection to the second one.
    pub blocked_dial: Option<(Host, Host)>,
    /// This client lists only this server. If that is [`BALANCER`], it reaches no other address.
    pub only_server: Option<(Host, SocketAddr)>,
    /// Frames from one host to another are held up until this time.
    clogs: BTreeMap<(Host, Host), u64>,
    trace: u64,
    replies: Vec<SentReply>,
}

pub type SharedWorld = Rc<RefCell<World>>;

impl World {
    #[must_use]
    pub fn new(prng: Prng) -> SharedWorld {
        Rc::new(RefCell::new(Self {
            now_ns: NS_PER_MS,
            prng,
            cluster_id: None,
            former_ids: Vec::new(),
            faults: NetFaults::default(),
            peer_delay_ns: 0,
            far_host: None,
            wall_clocks: WallClocks::Wrong,
            client_timeout_ns: 700 * NS_PER_MS,
            causes: Causes::default(),
            counts: NetCounts::default(),
            pairs: BTreeMap::new(),
            next_pair: 1,
            listeners: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            next_serial: 0,
            ready: BTreeMap::new(),
            cuts: Vec::new(),
            blocked_dial: None,
            only_server: None,
            clogs: BTreeMap::new(),
            trace: 0,
            replies: Vec::new(),
        }))
    }

    #[must_use]
    pub const fn now_ns(&self) -> u64 {
        self.now_ns
    }

    /// Moves time forward and delivers everything that has arrived by then.
    pub fn advance_to(&mut self, now_ns: u64) {
        assert!(now_ns >= self.now_ns, "simulated time moved backwards");
        self.now_ns = now_ns;
        while let Some(entry) = self.in_flight.first_entry() {
            if entry.key().0 > now_ns {
                break;
            }
            let (pair, side, what) = entry.remove();
            self.arrive(pair, side, what);
        }
    }

    /// The clients forget the cluster's id, because it is replaced by a restored one.
    pub fn replace_cluster(&mut self) {
        let former = self.cluster_id.take();
        self.former_ids.push(former);
    }

    /// Adds a decision made outside the network to the trace hash.
    pub fn fold_trace(&mut self, word: u64) {
        self.trace = fold64(self.trace, word);
    }

    #[must_use]
    pub const fn trace(&self) -> u64 {
        self.trace
    }

    pub fn take_replies(&mut self) -> Vec<SentReply> {
        std::mem::take(&mut self.replies)
    }

    #[must_use]
    pub fn next_arrival_ns(&self) -> Option<u64> {
        self.in_flight.keys().next().map(|(at, _)| *at)
    }

    pub fn take_ready(&mut self, owner: Owner) -> Vec<Readiness> {
        self.ready.remove(&owner).unwrap_or_default()
    }

    #[must_use]
    pub fn host_is_ready(&self, host: Host) -> bool {
        self.ready.range((host, 0)..=(host, u32::MAX)).next().is_some()
    }

    /// Cuts or restores one direction between two hosts. The other direction still works.
    pub fn set_cut(&mut self, from: Host, to: Host, cut: bool) {
        self.cuts.retain(|link| *link != (from, to));
        if cut {
            self.cuts.push((from, to));
        }
    }

    /// Holds up everything from one host to another until `until_ns`. It then arrives in order, and nothing is lost.
    pub fn clog(&mut self, from: Host, to: Host, until_ns: u64) {
        self.clogs.insert((from, to), until_ns);
    }

    /// Removes all cuts and delays. Frames that are held up already keep their arrival time.
    pub fn heal_all(&mut self) {
        self.cuts.clear();
        self.clogs.clear();
    }

    /// Removes the listeners and streams of a host that died. If only its process died (`silent` is false), the other
    /// ends see their streams break at once. If the machine died, they see it later.
    pub fn kill_host(&mut self, host: Host, silent: bool) {
        self.listeners.retain(|_, listening| listening.host != host);
        self.ready.retain(|owner, _| owner.0 != host);
        let touches = |pair: &Pair| pair.halves.iter().any(|half| half.host == host);
        let touched: Vec<u64> =
            self.pairs.iter().filter(|(_, pair)| touches(pair)).map(|(id, _)| *id).collect();
        for id in touched {
            if silent {
                self.silence_host(id, host);
            } else {
                self.reset(id);
            }
        }
    }

    fn silence_host(&mut self, id: u64, host: Host) {
        let Some(pair) = self.pairs.get_mut(&id) else { return };
        let mut others = Vec::new();
        for (side, half) in pair.halves.iter_mut().enumerate() {
            half.drops_writes = true;
            if half.host == host {
                half.closed = true;
                half.owner = None;
                half.writer = None;
            } else {
                others.push(side);
            }
        }
        for side in others {
            self.break_later(id, side);
        }
    }

    /// Breaks this side of the stream after a while, because the other side no longer replies.
    fn break_later(&mut self, id: u64, side: usize) {
        let after_ns = self.prng.between(BREAK_AFTER_NS.0, BREAK_AFTER_NS.1);
        self.next_serial += 1;
        self.in_flight.insert((self.now_ns + after_ns, self.next_serial), (id, side, Arrival::Reset));
    }

    /// Breaks a random stream. Returns false if there is none.
    pub fn reset_one(&mut self) -> bool {
        let candidates: Vec<u64> =
            self.pairs.iter().filter(|(_, pair)| pair.connected && !pair.broken).map(|(id, _)| *id).collect();
        if candidates.is_empty() {
            return false;
        }
        let pick = self.prng.below(candidates.len() as u64) as usize;
        self.reset(candidates[pick]);
        true
    }

    fn reset(&mut self, id: u64) {
        self.in_flight.retain(|_, (pair, _, _)| *pair != id);
        let Some(pair) = self.pairs.get_mut(&id) else { return };
        if !pair.broken {
            self.counts.resets += 1;
        }
        pair.broken = true;
        for side in 0..2 {
            self.signal(id, side, true, true);
        }
    }

    fn note_arrival(&mut self, id: u64, side: usize, what: &Arrival) {
        let word = match what {
            Arrival::Bytes(bytes) => FixedState::with_seed(1).hash_one(&bytes[..]),
            Arrival::Connected => 2,
            Arrival::Refused => 3,
            Arrival::End => 4,
            Arrival::Reset => 5,
        };
        self.trace = [self.now_ns, id * 2 + side as u64, word].into_iter().fold(self.trace, fold64);
    }

    fn signal(&mut self, id: u64, side: usize, readable: bool, writable: bool) {
        let Some(pair) = self.pairs.get(&id) else { return };
        let half = &pair.halves[side];
        let is_over = pair.broken || half.closed;
        if let Some((owner, token)) = half.owner {
            let closed = is_over || half.ended;
            self.ready.entry(owner).or_default().push(Readiness { token, readable, writable, closed });
        }
        if let Some((owner, token)) = half.writer.filter(|_| writable) {
            let event = Readiness { token, readable: false, writable, closed: is_over };
            self.ready.entry(owner).or_default().push(event);
        }
    }

    fn arrive(&mut self, id: u64, side: usize, what: Arrival) {
        self.note_arrival(id, side, &what);
        let Some(pair) = self.pairs.get_mut(&id) else { return };
        match what {
            Arrival::Bytes(_) if pair.broken || pair.halves[side].closed => {}
            Arrival::Bytes(bytes) => {
                pair.halves[side].inbox.extend(bytes);
                self.signal(id, side, true, false);
            }
            Arrival::End => {
                pair.halves[side].ended = true;
                self.signal(id, side, true, true);
            }
            Arrival::Connected => {
                pair.connected = true;
                self.signal(id, side, false, true);
            }
            Arrival::Refused => {
                pair.broken = true;
                self.signal(id, side, true, true);
            }
            Arrival::Reset => self.reset(id),
        }
    }

    fn is_cut(&self, from: Host, to: Host) -> bool {
        self.cuts.contains(&(from, to))
    }

    fn delay_ns(&mut self) -> u64 {
        let (least, most) = self.faults.delay_ns;
        self.prng.between(least, most.max(least))
    }

    /// Sends something to `side`. It arrives in order unless `overtakable` is true.
    fn send(&mut self, id: u64, side: usize, what: Arrival, overtakable: bool) {
        let mut at_ns = self.now_ns + self.delay_ns();
        self.counts.late += u64::from(at_ns - self.now_ns > 5 * NS_PER_MS);
        if let Some(pair) = self.pairs.get(&id) {
            at_ns += if pair.peer_port { self.peer_delay_ns } else { 0 };
            let way = (pair.halves[1 - side].host, pair.halves[side].host);
            let line = self.far_host.filter(|(far, _)| pair.peer_port && [way.0, way.1].contains(far));
            at_ns += line.map_or(0, |(_, delay_ns)| delay_ns);
            if let Some(until_ns) = self.clogs.get(&way).copied().filter(|until_ns| *until_ns > self.now_ns) {
                at_ns += until_ns - self.now_ns;
                self.counts.clogged += 1;
            }
        }
        if overtakable && self.prng.chance(self.faults.reorder_per_million) {
            self.counts.reordered += 1;
            at_ns += self.delay_ns() * self.prng.between(1, 10);
        } else if let Some(pair) = self.pairs.get_mut(&id) {
            at_ns = at_ns.max(pair.last_arrival_ns[side]);
            pair.last_arrival_ns[side] = at_ns;
        }
        if let (Arrival::Bytes(bytes), Some(pair)) = (&what, self.pairs.get_mut(&id)) {
            pair.halves[side].pending_bytes += bytes.len();
        }
        self.next_serial += 1;
        self.in_flight.insert((at_ns, self.next_serial), (id, side, what));
    }

    /// Delivers a copy so late that the entries it refers to may be trimmed. It doesn't count against the capacity.
    fn send_late_copy(&mut self, id: u64, side: usize, frame: Vec<u8>) {
        let at_ns = self.now_ns + self.prng.between(NS_PER_MS, LATE_COPY_MAX_NS);
        self.next_serial += 1;
        self.in_flight.insert((at_ns, self.next_serial), (id, side, Arrival::Bytes(frame)));
    }

    /// Where a connection of the balanced client ends. Nobody listens at the balancer's own address.
    fn balance(&mut self, address: SocketAddr) -> SocketAddr {
        let nodes = self.listeners.iter().filter(|(_, listening)| !listening.peer_port);
        let nodes = Vec::from_iter(nodes.map(|(address, _)| *address));
        if address != BALANCER || nodes.is_empty() {
            return BALANCER;
        }
        nodes[self.prng.below(nodes.len() as u64) as usize]
    }

    fn connect(&mut self, host: Host, address: SocketAddr) -> u64 {
        let address =
            if self.only_server == Some((host, BALANCER)) { self.balance(address) } else { address };
        let id = self.next_pair;
        self.next_pair += 1;
        let target = self.listeners.get(&address).map(|listening| (listening.host, listening.peer_port));
        let half = |host| Half {
            host,
            owner: None,
            writer: None,
            inbox: VecDeque::new(),
            partial: Vec::new(),
            ended: false,
            closed: false,
            pending_bytes: 0,
            blocked: false,
            drops_writes: false,
        };
        let (to, peer_port) = target.unwrap_or((host, false));
        self.pairs.insert(
            id,
            Pair {
                halves: [half(host), half(to)],
                peer_port,
                connected: false,
                broken: false,
                last_arrival_ns: [0; 2],
            },
        );
        if target.is_none() {
            self.send(id, 0, Arrival::Refused, false);
        } else if !self.is_cut(host, to) && !self.is_cut(to, host) && self.blocked_dial != Some((host, to)) {
            self.send(id, 0, Arrival::Connected, false);
            if let Some(listening) = self.listeners.get_mut(&address) {
                listening.backlog.push_back(id);
                if let Some((owner, token)) = listening.owner {
                    let event = Readiness { token, readable: true, writable: false, closed: false };
                    self.ready.entry(owner).or_default().push(event);
                }
            }
        }
        id
    }

    fn write(&mut self, id: u64, side: usize, bytes: &[u8]) -> io::Result<usize> {
        let Some(pair) = self.pairs.get_mut(&id) else { return Err(ErrorKind::BrokenPipe.into()) };
        let drops_writes = pair.halves[side].drops_writes;
        if pair.broken || pair.halves[side].closed || (pair.halves[1 - side].closed && !drops_writes) {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let room = SOCKET_BYTES.saturating_sub(pair.halves[1 - side].pending_bytes);
        if room == 0 {
            pair.halves[side].blocked = true;
            self.counts.blocked += 1;
            return Err(ErrorKind::WouldBlock.into());
        }
        let bytes = &bytes[..bytes.len().min(room)];
        let peer_port = pair.peer_port;
        let from = pair.halves[side].host;
        let to = pair.halves[1 - side].host;
        if drops_writes {
            pair.halves[1 - side].pending_bytes += bytes.len();
        } else if peer_port {
            pair.halves[side].partial.extend_from_slice(bytes);
            while let Some(frame) = self.take_frame(id, side) {
                self.send_frame(id, side, (from, to), frame);
            }
        } else {
            self.counts.sent += 1;
            if self.is_cut(from, to) {
                self.counts.cut += 1;
                if let Some(pair) = self.pairs.get_mut(&id) {
                    pair.halves[side].drops_writes = true;
                    pair.halves[1 - side].pending_bytes += bytes.len();
                }
                self.break_later(id, side);
            } else {
                self.send(id, 1 - side, Arrival::Bytes(bytes.to_vec()), false);
            }
        }
        Ok(bytes.len())
    }

    fn send_frame(&mut self, id: u64, side: usize, (from, to): (Host, Host), frame: Vec<u8>) {
        self.counts.sent += 1;
        let frame_kind = frame.get(4).copied().unwrap_or(0);
        let is_hello = matches!(frame_kind, kind::PEER_HELLO | kind::PEER_HELLO_REPLY);
        if matches!(frame_kind, kind::VOTE_REPLY | kind::APPEND_REPLY | kind::HEARTBEAT_REPLY) {
            self.replies.push(SentReply { from, to, frame: frame.clone() });
        }
        if self.is_cut(from, to) {
            self.counts.cut += 1;
            return;
        }
        if !is_hello && self.prng.chance(self.faults.loss_per_million) {
            self.counts.lost += 1;
            return;
        }
        let copies = if frame_kind == kind::CHECKPOINT { RARE_COPIES } else { 1 };
        if !is_hello && self.prng.chance(copies * self.faults.duplicate_per_million) {
            self.counts.duplicated += 1;
            if self.prng.chance(300_000) {
                self.send_late_copy(id, 1 - side, frame.clone());
            } else {
                self.send(id, 1 - side, Arrival::Bytes(frame.clone()), true);
            }
        }
        self.send(id, 1 - side, Arrival::Bytes(frame), !is_hello);
    }

    fn take_frame(&mut self, id: u64, side: usize) -> Option<Vec<u8>> {
        let partial = &mut self.pairs.get_mut(&id)?.halves[side].partial;
        if partial.len() < FRAME_HEADER_BYTES {
            return None;
        }
        let header =
            FrameHeader::decode(partial).ok().flatten().expect("an agent wrote an invalid frame header");
        let length = header.length_bytes as usize;
        (partial.len() >= length).then(|| partial.drain(..length).collect())
    }

    fn read(&mut self, id: u64, side: usize, out: &mut [u8]) -> io::Result<usize> {
        let Some(pair) = self.pairs.get_mut(&id) else { return Err(ErrorKind::ConnectionReset.into()) };
        let half = &mut pair.halves[side];
        if !half.inbox.is_empty() {
            let count = out.len().min(half.inbox.len());
            let (front, back) = half.inbox.as_slices();
            let of_front = count.min(front.len());
            out[..of_front].copy_from_slice(&front[..of_front]);
            out[of_front..count].copy_from_slice(&back[..count - of_front]);
            half.inbox.drain(..count);
            half.pending_bytes = half.pending_bytes.saturating_sub(count);
            let room = half.pending_bytes < SOCKET_BYTES / 2;
            let writer = &mut pair.halves[1 - side];
            if room && std::mem::take(&mut writer.blocked) {
                self.signal(id, 1 - side, false, true);
            }
            return Ok(count);
        }
        if pair.broken {
            return Err(ErrorKind::ConnectionReset.into());
        }
        if half.ended || half.closed { Ok(0) } else { Err(ErrorKind::WouldBlock.into()) }
    }

    fn close(&mut self, id: u64, side: usize) {
        let Some(pair) = self.pairs.get_mut(&id) else { return };
        if std::mem::replace(&mut pair.halves[side].closed, true) {
            return;
        }
        let both = pair.halves.iter().all(|half| half.closed);
        let over = pair.broken || pair.halves[side].drops_writes;
        let from = pair.halves[side].host;
        let to = pair.halves[1 - side].host;
        // The other handle of a split stream learns of the end.
        self.signal(id, side, true, true);
        if let Some(pair) = self.pairs.get_mut(&id) {
            pair.halves[side].owner = None;
            pair.halves[side].writer = None;
        }
        if both {
            self.pairs.remove(&id);
            self.in_flight.retain(|_, (pair, _, _)| *pair != id);
        } else if over {
            // The other side knows it, or its stream breaks by itself.
        } else if self.is_cut(from, to) {
            self.break_later(id, 1 - side);
        } else {
            self.send(id, 1 - side, Arrival::End, false);
        }
    }
}

/// A handle of one end of a stream. Dropping the last handle closes that end.
pub struct SimStream {
    world: SharedWorld,
    id: u64,
    side: usize,
    only_writes: bool,
    /// Counts the handles.
    handles: Rc<()>,
}

impl SimStream {
    fn new(world: &SharedWorld, id: u64, side: usize) -> Self {
        Self { world: Rc::clone(world), id, side, only_writes: false, handles: Rc::default() }
    }

    const fn owner_in<'a>(&self, pair: &'a mut Pair) -> &'a mut Option<(Owner, Token)> {
        let half = &mut pair.halves[self.side];
        if self.only_writes { &mut half.writer } else { &mut half.owner }
    }

    /// A node has accepted a publisher or subscriber that connected after `restores` restores. False if its id for the cluster
    /// is another one than clients have received, or that of a cluster before a restore.
    #[must_use]
    pub fn is_right_cluster(&self, id: ClusterId, restores: usize) -> bool {
        let mut world = self.world.borrow_mut();
        restores < world.former_ids.len()
            || (!world.former_ids.contains(&Some(id)) && *world.cluster_id.get_or_insert(id) == id)
    }
}

impl io::Read for SimStream {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.world.borrow_mut().read(self.id, self.side, out)
    }
}

impl io::Write for SimStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.world.borrow_mut().write(self.id, self.side, bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NetStream for SimStream {
    fn poll_connected(&mut self) -> io::Result<bool> {
        let world = self.world.borrow();
        match world.pairs.get(&self.id) {
            Some(pair) if !pair.broken => Ok(pair.connected),
            _ => Err(ErrorKind::ConnectionRefused.into()),
        }
    }

    fn peer_label(&self) -> String {
        format!("sim-{}", self.id)
    }

    fn split_writer(&mut self) -> io::Result<Self> {
        let mut writer = Self::new(&self.world, self.id, self.side);
        writer.only_writes = true;
        writer.handles = Rc::clone(&self.handles);
        Ok(writer)
    }

    fn shutdown(&mut self) {
        let mut world = self.world.borrow_mut();
        world.pairs.get_mut(&self.id).into_iter().for_each(|pair| *self.owner_in(pair) = None);
        world.close(self.id, self.side);
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        // The world is borrowed while it kills this host, and it closes the host's streams itself.
        if let Ok(mut world) = self.world.try_borrow_mut() {
            world.pairs.get_mut(&self.id).into_iter().for_each(|pair| *self.owner_in(pair) = None);
            if Rc::strong_count(&self.handles) == 1 {
                world.close(self.id, self.side);
            }
        }
    }
}

pub struct SimListener {
    address: SocketAddr,
}

pub struct SimNet {
    world: SharedWorld,
    owner: Owner,
}

impl SimNet {
    /// The cluster that publishers and subscribers expect, and the number of restores before it.
    #[must_use]
    pub fn expected_cluster(&self) -> (ClusterId, usize) {
        let world = self.world.borrow();
        (world.cluster_id.unwrap_or_default(), world.former_ids.len())
    }

    /// After this long without a reply a client tries another node.
    #[must_use]
    pub fn client_timeout_ns(&self) -> u64 {
        self.world.borrow().client_timeout_ns
    }

    #[must_use]
    pub const fn new(world: SharedWorld, owner: Owner) -> Self {
        Self { world, owner }
    }

    #[must_use]
    pub fn listen(&self, address: SocketAddr, peer_port: bool) -> SimListener {
        let listening = Listening { host: self.owner.0, owner: None, backlog: VecDeque::new(), peer_port };
        self.world.borrow_mut().listeners.insert(address, listening);
        SimListener { address }
    }
}

impl Net for SimNet {
    type Stream = SimStream;
    type Listener = SimListener;

    fn connect(&mut self, address: SocketAddr, _: Option<&str>) -> io::Result<SimStream> {
        let id = self.world.borrow_mut().connect(self.owner.0, address);
        Ok(SimStream::new(&self.world, id, 0))
    }

    fn accept(&mut self, listener: &mut SimListener) -> io::Result<(SimStream, SocketAddr)> {
        let mut world = self.world.borrow_mut();
        let waiting =
            world.listeners.get_mut(&listener.address).and_then(|listening| listening.backlog.pop_front());
        let id = waiting.ok_or_else(|| io::Error::from(ErrorKind::WouldBlock))?;
        drop(world);
        Ok((SimStream::new(&self.world, id, 1), listener.address))
    }

    fn register(&mut self, stream: &mut SimStream, token: Token) -> io::Result<()> {
        let mut world = self.world.borrow_mut();
        let Some(pair) = world.pairs.get_mut(&stream.id) else { return Err(ErrorKind::NotConnected.into()) };
        let connected = pair.connected || stream.side == 1;
        *stream.owner_in(pair) = Some((self.owner, token));
        let half = &pair.halves[stream.side];
        let readable = !half.inbox.is_empty() || half.ended || half.closed || pair.broken;
        let writable = connected || pair.broken;
        if readable || writable {
            world.signal(stream.id, stream.side, readable, writable);
        }
        Ok(())
    }

    fn deregister(&mut self, stream: &mut SimStream) -> io::Result<()> {
        let mut world = self.world.borrow_mut();
        if let Some(pair) = world.pairs.get_mut(&stream.id) {
            *stream.owner_in(pair) = None;
        }
        Ok(())
    }

    fn register_listener(&mut self, listener: &mut SimListener, token: Token) -> io::Result<()> {
        let mut world = self.world.borrow_mut();
        if let Some(listening) = world.listeners.get_mut(&listener.address) {
            listening.owner = Some((self.owner, token));
        }
        Ok(())
    }
}
