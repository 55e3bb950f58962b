//! The peer sender with a peer that reads nothing: over the system's network and over a pipe.

use std::net::{Ipv4Addr, TcpListener};
use std::time::{Duration, Instant};

use mio::{Events, Poll};
use tercet::agent::Agent;
use tercet::agent::peer_sender::PeerSender;
use tercet::agent::rings::commands::{
    Direction, LinkClosed, LinkState, NewPeer, PeerIdentity, SenderCommand,
};
use tercet::agent::rings::ring::WakeHandle;
use tercet::agent::rings::{NodeRings, make_rings};
use tercet::base::ids::{GroupId, Incarnation, LogIndex, Term};
use tercet::base::net::Net;
use tercet::metrics::Counters;
use tercet::net::{MioNet, MioStream};
use tercet_lab::sim::disk::SimFile;

use super::bench::{batch_after, first_entry, id, identity, n};
use super::pipe::{PipeNet, PipeStream, pipe};

const LIMIT: Duration = Duration::from_secs(60);
const PEER: PeerIdentity = identity(Incarnation(7), 1);

#[test]
fn pitfall_49_stuck_peer_is_disconnected() {
    // The peer accepts through its backlog and never reads. To the sender, this looks like a network that drops
    // everything.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let mut poll = Poll::new().unwrap();
    let registry = |poll: &Poll| poll.registry().try_clone().unwrap();
    let counters = Counters::new();
    let mut rings: NodeRings<MioStream, SimFile> = make_rings(&[n(2)], |_| WakeHandle::none(), &counters);
    let ends = rings.senders.remove(0);
    let mut sender = PeerSender::new(MioNet::new(registry(&poll), 0), GroupId(0), ends, &counters);
    let stream = MioNet::new(registry(&poll), 1).connect(listener.local_addr().unwrap(), None).unwrap();
    assert!(
        rings.conductor.peers[0]
            .to_sender
            .push(Some(NewPeer {
                stream,
                leftover: Vec::new(),
                identity: PEER,
                direction: Direction::Forward
            }))
            .is_ok()
    );

    let entry = batch_after(&first_entry(), 2, 1, 100_000);
    let peer = &mut rings.batcher.peers[0];
    let deadline = Instant::now() + LIMIT;
    let mut events = Events::with_capacity(16);
    let mut states = Vec::new();
    while states.last() != Some(&LinkState { connected: None }) {
        assert!(Instant::now() < deadline, "the stream is still open: {states:?}");
        // This is more than any socket buffers. The batcher would keep the commands that the ring does not take.
        let command = SenderCommand::Append {
            term: Term(2),
            prev: id(0, 1),
            prev_chain: first_entry().chain(),
            commit: LogIndex(1),
            wants_reply: false,
            entries: vec![entry.clone()],
        };
        let _ = peer.to_sender.push(command);
        poll.poll(&mut events, Some(Duration::from_millis(5))).unwrap();
        let readiness: Vec<_> = events.iter().map(|event| MioNet::readiness(event).readiness).collect();
        sender.do_work(0, &readiness);
        states.extend(std::iter::from_fn(|| peer.from_sender.pop()));
    }
    assert_eq!(states[0], LinkState { connected: Some(PEER) });
    sender.do_work(0, &[]);
    let told = rings.conductor.peers[0].from_sender.pop();
    assert_eq!(told, Some(LinkClosed::Outbound(n(2))), "the conductor must dial again");
}

/// Rule 4: while the peer reads nothing, the sender takes only as many commands as its outbox may hold. The others
/// stay in the bounded ring.
#[test]
fn data_for_a_stuck_peer_is_limited() {
    const BODY_BYTES: usize = 100_000;
    // The sender's limit. The last frame may exceed it.
    const OUTBOX_BYTES: usize = 1 << 20;
    let counters = Counters::new();
    let mut rings: NodeRings<PipeStream, SimFile> = make_rings(&[n(2)], |_| WakeHandle::none(), &counters);
    let mut sender = PeerSender::new(PipeNet, GroupId(0), rings.senders.remove(0), &counters);
    let (stream, end) = pipe(0);
    let new = NewPeer { stream, leftover: Vec::new(), identity: PEER, direction: Direction::Forward };
    assert!(rings.conductor.peers[0].to_sender.push(Some(new)).is_ok());
    sender.do_work(0, &[]);

    let entry = batch_after(&first_entry(), 2, 1, BODY_BYTES);
    let peer = &mut rings.batcher.peers[0];
    let mut pushed = 0;
    // More than the ring and the outbox hold.
    for _ in 0..10_000 {
        let command = SenderCommand::Append {
            term: Term(2),
            prev: id(0, 1),
            prev_chain: first_entry().chain(),
            commit: LogIndex(1),
            wants_reply: false,
            entries: vec![entry.clone()],
        };
        pushed += usize::from(peer.to_sender.push(command).is_ok());
        sender.do_work(0, &[]);
    }
    assert!(pushed < 10_000, "the ring must be full in the end");
    let (_, taken) =
        counters.snapshot().into_iter().find(|(name, _)| name == "peer_sender_frames_sent.2").unwrap();
    assert!(taken as usize <= OUTBOX_BYTES / BODY_BYTES + 1, "{taken} frames wait for a socket");
    assert!(end.take().is_empty());

    let mut arrived = 0;
    for _ in 0..10_000 {
        let readiness = end.add_capacity(BODY_BYTES);
        sender.do_work(0, &[readiness]);
        arrived += end.take().len();
    }
    assert!(arrived >= pushed * BODY_BYTES, "{arrived} bytes of {pushed} frames");
}
