//! The ack receiver over the system's network: how it notices the end of a peer's stream.

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};
use std::time::{Duration, Instant};

use mio::{Events, Poll};
use tercet::agent::Agent;
use tercet::agent::ack_receiver::AckReceiver;
use tercet::agent::rings::commands::{Direction, LinkClosed, NewPeer, PeerIdentity};
use tercet::agent::rings::ring::WakeHandle;
use tercet::agent::rings::{NodeRings, make_rings};
use tercet::base::ids::{GroupId, Incarnation, LogIndex, Term};
use tercet::base::net::Net;
use tercet::metrics::Counters;
use tercet::net::{MioNet, MioStream};
use tercet::protocol::peer::encode_message;
use tercet::raft::Message;
use tercet_lab::sim::disk::SimFile;

use super::bench::{identity, n};

const LIMIT: Duration = Duration::from_secs(60);
const PEER: PeerIdentity = identity(Incarnation(7), 1);

/// A killed leader's last messages and the end of its stream may arrive as one edge-triggered event. The receiver
/// must notice both, or the followers wait for the election timer. It must forward the messages first.
#[test]
fn last_messages_arrive_before_the_end() {
    for words in [1, 200] {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut poll = Poll::new().unwrap();
        let registry = |poll: &Poll| poll.registry().try_clone().unwrap();
        let counters = Counters::new();
        let mut rings: NodeRings<MioStream, SimFile> = make_rings(&[n(2)], |_| WakeHandle::none(), &counters);
        let ends = rings.receivers.remove(0);
        let mut receiver = AckReceiver::new(MioNet::new(registry(&poll), 0), GroupId(0), ends, &counters);
        let stream = MioNet::new(registry(&poll), 1).connect(listener.local_addr().unwrap(), None).unwrap();
        let mut peer = listener.accept().unwrap().0;
        assert!(
            rings.conductor.peers[0]
                .to_receiver
                .push(Some(NewPeer {
                    stream,
                    leftover: Vec::new(),
                    identity: PEER,
                    direction: Direction::Forward
                }))
                .is_ok()
        );

        let mut events = Events::with_capacity(16);
        let deadline = Instant::now() + LIMIT;
        let mut turn = |poll: &mut Poll| {
            assert!(Instant::now() < deadline, "the receiver did not notice the end");
            poll.poll(&mut events, Some(Duration::from_millis(5))).unwrap();
            let readiness: Vec<_> = events.iter().map(|event| MioNet::readiness(event).readiness).collect();
            let mut work = receiver.do_work(0, &readiness);
            while work > 0 {
                work = receiver.do_work(0, &[]);
            }
            readiness
        };
        // The receiver has found the stream empty.
        while !turn(&mut poll).is_empty() {}

        let mut bytes = Vec::new();
        for round in 1..=words {
            let beat = Message::Heartbeat { term: Term(1), commit: LogIndex(0), round };
            encode_message(GroupId(0), &beat, &mut bytes);
        }
        peer.write_all(&bytes).unwrap();
        drop(peer);
        // Both have probably arrived after this. If not, they cause two events, which must work as well.
        std::thread::sleep(Duration::from_millis(50));
        let mut received = 0;
        let told = loop {
            turn(&mut poll);
            received += std::iter::from_fn(|| rings.batcher.peers[0].from_receiver.pop()).count() as u64;
            if let Some(told) = rings.conductor.peers[0].from_receiver.pop() {
                break told;
            }
        };
        assert_eq!(told, LinkClosed::Inbound { stream_count: 1 });
        assert_eq!(received, words, "all messages must arrive");
    }
}
