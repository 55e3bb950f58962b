//! Both ends of a connection in one process.

use std::io::{ErrorKind, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::fs::{self, FallocateFlags, MemfdFlags};
use socket2::{Domain, Socket, Type};

use super::invitation::{address_of, send_file};
use super::system::Mapping;
use crate::base::net::{Invitation, Net, NetStream, Readiness, Token};
use crate::base::prng::Prng;
use crate::net::{MioStream, Poller, bind_listener};

/// No power of two, and no multiple of a page.
const RING_BYTES: usize = 5000;
const LIMIT: Duration = Duration::from_secs(60);

struct End {
    poller: Poller,
    stream: MioStream,
}

impl End {
    fn new(poller: Poller, mut stream: MioStream) -> Self {
        poller.create_network(0).unwrap().register(&mut stream, Token(0)).unwrap();
        Self { poller, stream }
    }

    /// Fails if a wake-up is lost.
    fn wait_for(&mut self, is_wanted: fn(&Readiness) -> bool) {
        loop {
            let mut events = Vec::new();
            self.poller.wait(LIMIT, &mut |_, readiness| events.push(readiness)).unwrap();
            self.poller.cancel_bells();
            assert!(!events.is_empty(), "no event");
            if events.iter().any(is_wanted) {
                return;
            }
        }
    }

    fn send(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            match self.stream.write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.wait_for(|event| event.writable),
                count => bytes = &bytes[count.unwrap()..],
            }
        }
    }

    /// Returns fewer bytes only at the end of the stream.
    fn receive(&mut self, wanted: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        while let Err(error) = (&mut self.stream).take((wanted - bytes.len()) as u64).read_to_end(&mut bytes)
        {
            assert_eq!(error.kind(), ErrorKind::WouldBlock);
            self.wait_for(|event| event.readable);
        }
        bytes
    }
}

struct Pair {
    node: End,
    client: End,
    invitation: Invitation,
}

impl Pair {
    fn invite() -> Self {
        let mut listener = bind_listener((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let mut poller = Poller::new(8).unwrap();
        let mut net = poller.create_network(0).unwrap();
        net.register_listener(&mut listener, Token(1)).unwrap();
        let connected = net.connect(listener.local_addr().unwrap(), None).unwrap();
        poller.wait(LIMIT, &mut |_, _| {}).unwrap();
        let mut node = End::new(poller, net.accept(&mut listener).unwrap().0);
        let invitation = node.stream.invite(RING_BYTES).unwrap();
        Self { node, client: End::new(Poller::new(8).unwrap(), connected), invitation }
    }

    fn move_client(&mut self) {
        self.client.stream.accept_invitation(self.invitation).unwrap();
        assert!(!self.node.stream.poll_invitation().unwrap());
        assert!(self.client.stream.poll_invitation().unwrap());
    }

    fn connect() -> Self {
        let mut pair = Self::invite();
        pair.move_client();
        assert!(pair.node.stream.poll_invitation().unwrap());
        pair
    }

    fn assert_tcp_works(mut self) {
        self.client.send(b"ping");
        while let Ok(has_moved) = self.node.stream.poll_invitation() {
            assert!(!has_moved);
            self.node.wait_for(|event| event.readable);
        }
        assert_eq!(self.node.receive(4), b"ping");
        assert!(!self.node.stream.uses_shared_memory() && !self.client.stream.uses_shared_memory());
    }
}

fn unix_socket() -> Socket {
    Socket::new(Domain::UNIX, Type::STREAM, None).unwrap()
}

#[test]
fn sleeping_ends_exchange_any_sizes() {
    let Pair { mut node, mut client, .. } = Pair::connect();
    let mut prng = Prng::new(1);
    let bytes: Vec<u8> = (0..3 * RING_BYTES).map(|_| prng.below(256) as u8).collect();
    let sizes: Vec<usize> = (0..2000).map(|_| prng.between(1, bytes.len() as u64) as usize).collect();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for size in &sizes {
                let received = node.receive(*size);
                node.send(&received);
            }
        });
        for size in &sizes {
            client.send(&bytes[..*size]);
            assert!(client.receive(*size) == bytes[..*size]);
        }
    });
}

#[test]
fn end_comes_after_the_last_bytes() {
    let mut pair = Pair::invite();
    pair.move_client();
    pair.client.send(b"goodbye");
    pair.client.stream.shutdown();
    // The poll reports the end before the node has the channel.
    pair.node.wait_for(|event| event.closed);
    assert!(pair.node.stream.poll_invitation().unwrap());
    assert_eq!(pair.node.receive(100), b"goodbye");
    assert_eq!(pair.node.stream.write(b"late").unwrap_err().kind(), ErrorKind::BrokenPipe);
}

#[test]
fn next_poll_reports_waiting_bytes() {
    let Pair { mut node, mut client, .. } = Pair::connect();
    client.send(b"early");
    node.poller.look(&mut |_, _| {}).unwrap();
    node.poller.create_network(0).unwrap().deregister(&mut node.stream).unwrap();
    End::new(Poller::new(8).unwrap(), node.stream).wait_for(|event| event.readable);
}

#[test]
fn busy_ring_starves_no_socket() {
    let Pair { mut node, mut client, .. } = Pair::connect();
    let waker = mio::Waker::new(node.poller.registry(), mio::Token(9)).unwrap();
    waker.wake().unwrap();
    let mut tokens = Vec::new();
    for _ in 0..2 {
        client.send(b"more");
        node.poller.look(&mut |_, readiness| tokens.push(readiness.token.0)).unwrap();
    }
    assert_eq!(tokens, [0, 9, 0]);
}

#[test]
fn stranger_gets_no_memory() {
    let mut pair = Pair::invite();
    let mut stranger = unix_socket();
    stranger.connect(&address_of(&pair.invitation).unwrap()).unwrap();
    stranger.write_all(&pair.invitation.name.to_le_bytes()).unwrap();
    assert!(pair.node.stream.poll_invitation().is_err());
    assert_eq!(stranger.read(&mut [0; 16]).unwrap(), 0);
    pair.assert_tcp_works();
}

/// Behind a tunnel, the node's socket is on another machine. Here its name is free, or a stranger has it.
#[test]
fn tunnel_with_the_same_port_stays_on_tcp() {
    let mut pair = Pair::invite();
    let elsewhere = Invitation { name: !pair.invitation.name, ..pair.invitation };
    assert!(pair.client.stream.accept_invitation(elsewhere).is_err());

    let false_listener = unix_socket();
    false_listener.bind(&address_of(&elsewhere).unwrap()).unwrap();
    false_listener.listen(1).unwrap();
    pair.client.stream.accept_invitation(elsewhere).unwrap();
    let (accepted, _) = false_listener.accept().unwrap();
    send_file(&accepted, elsewhere.client_secret, &Mapping::create(RING_BYTES).unwrap().1).unwrap();
    assert!(pair.client.stream.poll_invitation().is_err());
    pair.assert_tcp_works();
}

#[test]
fn client_refuses_unsealed_or_odd_memory() {
    let unsealed = fs::memfd_create("test", MemfdFlags::CLOEXEC).unwrap();
    fs::ftruncate(&unsealed, 1 << 20).unwrap();
    for file in [unsealed, Mapping::create(0).unwrap().1, Mapping::create(1 << 30).unwrap().1] {
        assert!(Mapping::open(file.as_fd()).is_err());
    }
}

#[test]
fn client_cannot_take_pages_away() {
    let (node, file) = Mapping::create(RING_BYTES).unwrap();
    Mapping::open(file.as_fd()).unwrap().copy_in(0, &[1; RING_BYTES]);
    assert!(fs::ftruncate(&file, 0).is_err());
    fs::fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, 1 << 20).unwrap();
    let mut bytes = [1; RING_BYTES];
    node.copy_out(0, &mut bytes);
    assert!(bytes == [0; RING_BYTES]);
}
