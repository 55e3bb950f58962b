//! Dials peers, with backoff, and notices when a peer's process is down. A [`Dial`] has the conductor's state for one peer.
//!
//! Waiting for the election timeout would make each failover slow. But a closed connection alone can be a fault of the network. So
//! the batcher is notified only when both streams have closed and the peer's machine has refused a new dial.
//!
//! This file changes the dials, opens sockets, and begins their handshakes. It also updates the shared cache of the peers' IP addresses,
//! which the supervisor writes to the disk. `clones.rs` explains the fields that detect a copy of a peer.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tercet_core::base::address::Address;
use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::NodeId;
use tercet_core::base::net::Net;
use tercet_core::base::prng::Prng;
use tercet_core::base::tls::{TlsError, node_name};
use tercet_core::net::{ADDRESS_CHECK_NS, Resolver, look_up};

use super::clones::{OpenStream, Process, Replacements, Rivals, SecondSource, Source};
use super::handshake::Handshake;
use super::stage::Stage;
use super::{Conductor, ConductorSettings, RecentWarnings};
use crate::agent::connections::access::Access;
use crate::agent::rings::commands::{ConductorRequest, DialError};
use crate::log::{Hosts, KnownAddresses};

const BACKOFF_MIN_NS: u64 = 2 * NS_PER_MS;
const BACKOFF_MAX_NS: u64 = 500 * NS_PER_MS;
/// How often to check whether the lookup of a host name has ended.
const LOOKUP_CHECK_NS: u64 = 2 * NS_PER_MS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Waiting {
        until_ns: u64,
    },
    /// A handshake is in progress. For a host name, `check_ns` is the next time to check that the name still has this address.
    Dialling {
        address: SocketAddr,
        check_ns: Option<u64>,
    },
    Connected,
}

pub(super) struct Dial {
    pub(super) peer: NodeId,
    /// Nodes that are no members are dialled only while they are connected to this one: they know a later configuration.
    pub(super) is_member: bool,
    resolver: Resolver,
    state: State,
    /// The longest wait after the next failure. Each failure doubles this time.
    backoff_ns: u64,
    warnings: RecentWarnings,
    /// The warnings since the last connection, if one end is a standby node.
    outage_warnings: RecentWarnings,
    evidence: Evidence,
    /// The peer doesn't use TLS, so the next attempt is without it.
    is_plaintext: bool,
    /// The open streams from the peer and to it.
    inbound: Option<OpenStream>,
    outbound: Option<OpenStream>,
    /// Until this time, an inbound stream of the peer waits for this node's dial. So even a node that is no member is dialled.
    awaited_until_ns: u64,
    pub(super) rivals: Rivals,
    pub(super) replacements: Replacements,
    /// The source of the last inbound stream. It stays when that stream closes.
    last_source: Option<Source>,
    /// The IP address of the last dial.
    dialled_ip: Option<IpAddr>,
    /// The number of streams that the ack receiver was given.
    inbound_count: u64,
    /// The last process that has answered at the peer's address.
    pub(super) answered: Option<Process>,
}

/// Signs that a peer's process is down. It is down if three things are true: the outbound stream closed, a later dial
/// was refused, and the peer's own stream closed. Any one alone may be caused by the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Evidence {
    /// The outbound stream closed, and no new one is open.
    lost: bool,
    /// A dial after that was refused: the host answers, but no process listens.
    refused: bool,
    /// The stream that the peer dialled is open.
    inbound: bool,
}

fn resolver(address: &Address, known: &KnownAddresses) -> Resolver {
    Resolver::new(address.clone(), known.of(address), look_up).with_lookup_first()
}

impl Dial {
    pub(super) fn new(peer: NodeId, address: &Address, known: &KnownAddresses) -> Self {
        Self {
            peer,
            is_member: true,
            resolver: resolver(address, known),
            state: State::Waiting { until_ns: 0 },
            backoff_ns: BACKOFF_MIN_NS,
            warnings: RecentWarnings::default(),
            outage_warnings: RecentWarnings::default(),
            evidence: Evidence { lost: false, refused: false, inbound: false },
            is_plaintext: false,
            inbound: None,
            outbound: None,
            awaited_until_ns: 0,
            rivals: Rivals::default(),
            replacements: Replacements::default(),
            last_source: None,
            dialled_ip: None,
            inbound_count: 0,
            answered: None,
        }
    }

    pub(super) fn set_address(&mut self, address: &Address, known: &KnownAddresses) {
        if self.resolver.address() != address {
            self.resolver = resolver(address, known);
        }
    }

    pub(super) const fn address(&self) -> &Address {
        self.resolver.address()
    }

    /// The process whose messages this node reads.
    pub(super) fn inbound_process(&self) -> Option<Process> {
        self.inbound.as_ref().map(|stream| stream.process)
    }

    /// The process that has answered at the peer's address.
    pub(super) fn outbound_process(&self) -> Option<Process> {
        self.outbound.as_ref().map(|stream| stream.process)
    }

    /// Whether both streams are open, to one process at one IP address. A clone of a running machine differs only in that address.
    pub(super) fn has_one_source(&self) -> bool {
        let both = self.inbound.as_ref().zip(self.outbound.as_ref());
        both.is_some_and(|(inbound, outbound)| {
            inbound.process == outbound.process && inbound.ip == outbound.ip
        })
    }

    /// Returns both IP addresses if this process has opened its last inbound stream from another address.
    pub(super) fn check_source(&self, process: Process, ip: IpAddr) -> Option<SecondSource> {
        let first = self.last_source.filter(|last| last.process == process && last.ip != ip)?;
        let answers_at_first = self.outbound.as_ref().and_then(OpenStream::source) == Some(first);
        Some(SecondSource {
            first: first.ip,
            second: ip,
            is_clone: answers_at_first && self.inbound.is_some(),
        })
    }

    /// The source of the open inbound stream, if this node dials another IP address. A clone looks like that while its original is frozen.
    fn other_source(&self) -> Option<IpAddr> {
        let dialled = self.dialled_ip?;
        // `check_source` reports a second address of a process that has answered before.
        let inbound = self.inbound.as_ref().filter(|inbound| self.answered != Some(inbound.process))?;
        inbound.ip.filter(|ip| *ip != dialled)
    }

    /// The IP address of the process that has answered. The peer's host name may resolve to another address by now.
    pub(super) fn outbound_label(&self) -> &str {
        self.outbound.as_ref().map_or("", |stream| &stream.label)
    }

    /// The peer has dialled this node, so it runs. Its stream can wait for this node's dial until `deadline_ns`.
    pub(super) fn hurry(&mut self, now_ns: u64, deadline_ns: u64) {
        self.awaited_until_ns = deadline_ns;
        if let State::Waiting { until_ns } = &mut self.state {
            *until_ns = now_ns.min(*until_ns);
        }
    }

    pub(super) fn inbound_opened(&mut self, stream: OpenStream) {
        self.evidence.inbound = true;
        self.last_source = stream.source();
        self.inbound = Some(stream);
        self.inbound_count += 1;
    }

    /// Ignores a report about an earlier stream. Otherwise a node that joins would never dial its leader.
    pub(super) fn inbound_closed(&mut self, stream_count: u64) {
        if stream_count == self.inbound_count {
            self.evidence.inbound = false;
            self.inbound = None;
        }
    }

    /// Whether the stream from the peer must close, because the node no longer accepts the peer's CA.
    pub(super) fn is_inbound_forbidden(&self, access: &Access) -> bool {
        self.inbound.as_ref().is_some_and(|stream| !access.allows_peer(&stream.connection, self.peer))
    }

    /// Whether the stream to the peer must close, because the node no longer accepts the peer's CA.
    pub(super) fn is_outbound_forbidden(&self, access: &Access) -> bool {
        self.outbound.as_ref().is_some_and(|stream| !access.allows_peer(&stream.connection, self.peer))
    }

    /// Notes that no process listens at the peer's address. This counts as evidence only after an outbound stream has closed.
    pub(super) const fn dial_was_refused(&mut self) {
        self.evidence.refused = self.evidence.lost;
    }

    /// True once for each loss, if the peer's process is certainly down.
    pub(super) const fn take_down_report(&mut self) -> bool {
        let Evidence { lost, refused, inbound } = self.evidence;
        let gone = lost && refused && !inbound;
        if gone {
            self.evidence.lost = false;
        }
        gone
    }

    /// The time of the next dial, or of the next check of a dial's address.
    pub(super) const fn due_ns(&self) -> Option<u64> {
        match self.state {
            State::Waiting { until_ns } if self.is_member || self.evidence.inbound => Some(until_ns),
            State::Waiting { until_ns } if until_ns < self.awaited_until_ns => Some(until_ns),
            State::Dialling { check_ns, .. } => check_ns,
            State::Waiting { .. } | State::Connected => None,
        }
    }

    pub(super) const fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting { .. })
    }

    /// An open stream closed: dial at once.
    pub(super) fn lost(&mut self, now_ns: u64) {
        self.outbound = None;
        self.rivals.forget_undecided();
        // The address is from an earlier process, so the next dial must look the host name up again.
        if self.resolver.is_old() {
            self.resolver.note_failure();
        }
        self.backoff_ns = BACKOFF_MIN_NS;
        self.state = State::Waiting { until_ns: now_ns };
        self.evidence.lost = true;
        self.evidence.refused = false;
    }

    pub(super) fn connected(&mut self, stream: OpenStream) {
        self.answered = Some(stream.process);
        self.outbound = Some(stream);
        self.outage_warnings = RecentWarnings::default();
        self.backoff_ns = BACKOFF_MIN_NS;
        self.state = State::Connected;
        self.evidence.lost = false;
        self.evidence.refused = false;
    }

    /// The dial failed: wait, longer each time. Jitter keeps the nodes from dialling in step.
    pub(super) fn failed(&mut self, now_ns: u64, prng: &mut Prng) {
        self.resolver.note_failure();
        let wait_ns = self.backoff_ns / 2 + prng.below(self.backoff_ns / 2 + 1);
        self.state = State::Waiting { until_ns: now_ns + wait_ns };
        self.backoff_ns = (self.backoff_ns * 2).min(BACKOFF_MAX_NS);
    }

    /// The peer refused, and only an operator can fix the reason. So wait the longest time.
    pub(super) const fn refused(&mut self, now_ns: u64) {
        self.resolver.note_failure();
        self.backoff_ns = BACKOFF_MAX_NS;
        self.state = State::Waiting { until_ns: now_ns + BACKOFF_MAX_NS };
    }
}

impl<N: Net> Conductor<N> {
    pub(super) fn dial_due(&mut self) -> usize {
        let mut work = 0;
        for place in 0..self.dials.len() {
            let dial = &mut self.dials[place];
            if dial.due_ns().is_none_or(|due| due > self.now_ns) {
                continue;
            }
            if let State::Dialling { address, .. } = dial.state {
                work += self.check_address(place, address);
                continue;
            }

            let peer = dial.peer;
            // There is no address while the lookup of the host name runs.
            let Some(address) = dial.resolver.next_address() else {
                dial.state = State::Waiting { until_ns: self.now_ns + LOOKUP_CHECK_NS };
                continue;
            };
            work += 1;
            self.keep_addresses();
            let dial = &mut self.dials[place];
            let address = match address {
                Ok(address) => {
                    if dial.resolver.is_old() {
                        let name = dial.resolver.address();
                        let text =
                            format!("DNS does not know {name} now; trying its last address, {address}");
                        if dial.warnings.should_log(&text, self.now_ns) {
                            tracing::warn!("{text}");
                        }
                    }
                    address
                }
                Err(error) => {
                    dial.failed(self.now_ns, &mut self.prng);
                    let text = format!("{}: {error}", DialError::UnknownName);
                    self.warn_dial_failed(peer, DialError::UnknownName, &text);
                    continue;
                }
            };

            self.counters.dials.increment();
            dial.dialled_ip = Some(address.ip());
            let uses_tls = self.settings.access.is_secure() && !std::mem::take(&mut dial.is_plaintext);
            let name = uses_tls.then(|| node_name(peer));
            match self.net.connect(address, name.as_deref()) {
                Ok(stream) => {
                    let has_name = matches!(dial.address(), Address::Name { .. });
                    let check_ns = has_name.then_some(self.now_ns + ADDRESS_CHECK_NS);
                    dial.state = State::Dialling { address, check_ns };
                    let deadline_ns = self.now_ns + self.settings.handshake_timeout_ns;
                    self.begin(Handshake::new(stream, Stage::Connecting { peer }, deadline_ns));
                }
                Err(error) => {
                    dial.failed(self.now_ns, &mut self.prng);
                    self.note_dial_error(peer, &error);
                }
            }
        }
        work
    }

    /// Gives up a dial if the peer's name has another address by now. A pod's old address often answers nothing until the timeout.
    fn check_address(&mut self, place: usize, address: SocketAddr) -> usize {
        let dial = &mut self.dials[place];
        let is_connecting = |handshake: &&mut Option<Handshake<N::Stream>>| matches!(handshake, Some(Handshake { stage: Stage::Connecting { peer }, has_sent: false, .. }) if *peer == dial.peer);
        let attempt = self.handshakes.iter_mut().find(is_connecting);
        let check_ns = attempt.is_some().then_some(self.now_ns + ADDRESS_CHECK_NS);
        dial.state = State::Dialling { address, check_ns };
        let Some(outdated) = attempt.filter(|_| dial.resolver.has_left(address)).and_then(Option::take)
        else {
            return 0;
        };
        dial.backoff_ns = BACKOFF_MIN_NS;
        self.close(outdated)
    }

    /// Records the IP addresses of the peers' host names, for a restart while DNS is down.
    fn keep_addresses(&self) {
        let mut hosts = Hosts::new();
        for resolver in self.dials.iter().map(|dial| &dial.resolver) {
            if let Address::Name { host, .. } = resolver.address()
                && !resolver.known().is_empty()
            {
                hosts.insert(host.clone(), resolver.known().iter().map(SocketAddr::ip).collect());
            }
        }
        self.settings.known_addresses.set(hosts);
    }

    /// Reports a failed dial, and records a refused connection as evidence that the peer is down. If the peer has no TLS and plaintext is
    /// allowed, this schedules a dial without TLS instead.
    pub(super) fn note_dial_error(&mut self, peer: NodeId, error: &io::Error) {
        let is_tls = TlsError::of(error).is_some();
        let error_kind = if is_tls { DialError::Tls } else { DialError::Io(error.kind()) };
        if error_kind.is_connection_refused()
            && let Some(dial) = self.dial_of(peer)
        {
            dial.dial_was_refused();
        }
        let text = match TlsError::of(error) {
            Some(TlsError::NotTls) if self.settings.access.allows_plaintext() => {
                let now_ns = self.now_ns;
                if let Some(dial) = self.dial_of(peer) {
                    dial.is_plaintext = true;
                    dial.state = State::Waiting { until_ns: now_ns };
                }
                return;
            }
            Some(reason @ TlsError::NotTls) => {
                format!("it {reason}; set security.tls_cert there, or security.allow_plaintext here")
            }
            Some(reason @ TlsError::OtherCa { .. }) => {
                format!("it {reason}; use certificates of one CA on all nodes")
            }
            Some(reason) => format!("it {reason}"),
            None => error.to_string(),
        };
        self.warn_dial_failed(peer, error_kind, &text);
    }

    /// Notifies the batcher of a failed dial, and logs each reason at most once a minute. The WAN link to a standby node can be broken for
    /// long, so there each reason is logged only once for each outage.
    pub(super) fn warn_dial_failed(&mut self, peer: NodeId, error: DialError, text: &str) {
        // A full ring may drop this report, because the next failed dial repeats it.
        let _ = self.rings.to_batcher.push(ConductorRequest::DialFailed { peer, error });
        let ConductorSettings { configuration, node_id, .. } = &self.settings;
        let is_far = configuration.is_standby(peer) || configuration.is_standby(*node_id);
        let now_ns = self.now_ns;
        let Some(dial) = self.dial_of(peer) else { return };
        let text = &match dial.other_source() {
            Some(ip) => {
                format!(
                    "{text}; but node {peer} is connected from {ip}. If that address belongs to a clone of the node, stop the clone"
                )
            }
            None => text.to_owned(),
        };
        let should_log = if is_far {
            // With a constant time, a warning never expires.
            dial.outage_warnings.should_log(text, 0)
        } else {
            dial.warnings.should_log(text, now_ns)
        };
        if should_log {
            tracing::warn!("cannot connect to node {peer} at {}: {text}", dial.resolver.address());
        }
    }

    pub(super) fn report_down_peers(&mut self) -> usize {
        let mut work = 0;
        for dial in &mut self.dials {
            if dial.take_down_report() {
                work += 1;
                // A full ring may drop this report, because the election timeout also detects a dead leader.
                let _ = self.rings.to_batcher.push(ConductorRequest::PeerDown(dial.peer));
            }
        }
        work
    }

    pub(super) fn dial_of(&mut self, peer: NodeId) -> Option<&mut Dial> {
        self.dials.iter_mut().find(|dial| dial.peer == peer)
    }

    pub(super) fn dial_failed(&mut self, peer: NodeId) {
        let now_ns = self.now_ns;
        if let Some(place) = self.dials.iter().position(|dial| dial.peer == peer) {
            self.dials[place].failed(now_ns, &mut self.prng);
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::NodeId;
    use tercet_core::base::prng::Prng;

    use super::{BACKOFF_MAX_NS, Dial, OpenStream};
    use crate::log::KnownAddresses;

    fn dial() -> Dial {
        Dial::new(NodeId(2), &"127.0.0.1:1".parse().expect("address"), &KnownAddresses::default())
    }

    #[test]
    fn backoff_grows_and_resets_on_loss() {
        let mut dial = dial();
        let mut prng = Prng::new(1);
        let mut longest = 0;
        for _ in 0..20 {
            dial.failed(1_000, &mut prng);
            longest = longest.max(dial.due_ns().expect("waits") - 1_000);
        }
        assert!(longest <= BACKOFF_MAX_NS && longest > BACKOFF_MAX_NS / 2);
        dial.connected(OpenStream::default());
        assert_eq!(dial.due_ns(), None);
        dial.lost(5);
        assert_eq!(dial.due_ns(), Some(5));
    }

    #[test]
    fn late_report_does_not_close_the_next_stream() {
        let mut dial = dial();
        dial.is_member = false;
        dial.inbound_opened(OpenStream::default());
        dial.inbound_closed(0);
        assert_eq!(dial.due_ns(), Some(0), "the peer waits for replies");
        dial.inbound_closed(1);
        assert_eq!(dial.due_ns(), None);
    }

    #[test]
    fn peer_is_down_after_both_streams_close() {
        let fresh = || {
            let mut dial = dial();
            dial.connected(OpenStream::default());
            dial.inbound_opened(OpenStream::default());
            dial
        };
        let lost = 1;
        let refused = 2;
        let inbound_closed = 4;
        for seen in 0..8 {
            let mut dial = fresh();
            if seen & lost != 0 {
                dial.lost(0);
            }
            if seen & refused != 0 {
                dial.dial_was_refused();
            }
            if seen & inbound_closed != 0 {
                dial.inbound_closed(1);
            }
            assert_eq!(dial.take_down_report(), seen == 7, "{seen:03b}");
            assert!(!dial.take_down_report(), "reported once");
        }
        let mut dial = fresh();
        dial.dial_was_refused();
        dial.lost(0);
        dial.inbound_closed(1);
        assert!(!dial.take_down_report(), "a refusal from before the loss proves nothing");
        dial.dial_was_refused();
        dial.connected(OpenStream::default());
        assert!(!dial.take_down_report(), "it listens again");
    }
}
