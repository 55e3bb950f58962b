//! How the two ends of a TCP connection get the same memory.
//!
//! ```text
//! node ── TCP: the name of a new Unix socket, and two secrets ──▶ client
//! node ◀─ Unix socket: the client's secret ────────────────────── client
//! node ── Unix socket: the node's secret, and the memory ───────▶ client
//! node ◀─ Unix socket: one byte; from here on, only the rings ─── client
//! ```
//!
//! Each user of a machine can connect to an abstract socket, or open one with any free name. The secrets prove that both processes
//! are the ends of the TCP connection. The socket takes only one connection, so a stranger gets one guess.
//!
//! TCP can't carry the file descriptor of the memory, but a Unix socket can. An `Exchange` opens that socket, registers it with the
//! stream's poll, and maps the memory. Afterwards the socket is the *doorbell*: one byte on it (a *bell*) wakes the other process.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

use mio::Interest;
use rustix::net::{
    self, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, SocketFlags,
};
use rustix::rand::{GetRandomFlags, getrandom};
use socket2::{Domain, SockAddr, Socket, Type};

use super::channel::Channel;
use super::system::{Mapping, refuse_descriptors};
use super::watch::Registration;
use crate::base::net::Invitation;

const SECRET_BYTES: usize = size_of::<u128>();
/// Each unread bell takes about 1 KiB of this buffer.
const DOORBELL_BUFFER_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    NodeAwaitsConnection,
    NodeAwaitsSecret,
    NodeAwaitsConfirmation,
    ClientAwaitsMemory,
    Done,
}

/// One side of the steps above.
pub(in super::super) struct Exchange {
    invitation: Invitation,
    stage: Stage,
    /// The node's listener, and then the connected socket.
    socket: Socket,
    /// The node has the mapping from the start, and the client once the memory has arrived.
    mapping: Option<Mapping>,
    /// The node's memory, until it is sent.
    file: Option<OwnedFd>,
}

impl Exchange {
    /// Begins the node's side.
    pub fn offer(ring_bytes: usize, client_port: u16, poll: &Registration) -> io::Result<Self> {
        let (mapping, file) = Mapping::create(ring_bytes)?;
        let invitation = Invitation {
            client_port,
            name: random_u128()?,
            client_secret: random_u128()?,
            node_secret: random_u128()?,
        };
        let socket = open_socket()?;
        refuse_descriptors(&socket);
        socket.bind(&address_of(&invitation)?)?;
        socket.listen(1)?;
        poll.add_socket(&socket, Interest::READABLE)?;
        let stage = Stage::NodeAwaitsConnection;
        Ok(Self { invitation, stage, socket, mapping: Some(mapping), file: Some(file) })
    }

    /// Begins the client's side.
    pub fn accept(invitation: Invitation, poll: &Registration) -> io::Result<Self> {
        let socket = open_socket()?;
        socket.set_send_buffer_size(DOORBELL_BUFFER_BYTES)?;
        socket.connect(&address_of(&invitation)?)?;
        net::send(&socket, &invitation.client_secret.to_le_bytes(), SendFlags::NOSIGNAL)?;
        poll.add_socket(&socket, Interest::READABLE)?;
        Ok(Self { invitation, stage: Stage::ClientAwaitsMemory, socket, mapping: None, file: None })
    }

    pub const fn invitation(&self) -> Invitation {
        self.invitation
    }

    pub const fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Takes all steps that are possible now. True: this side is done.
    pub fn advance(&mut self, poll: &Registration) -> io::Result<bool> {
        loop {
            let next = match self.stage {
                Stage::NodeAwaitsConnection => self.accept_connection(poll),
                Stage::NodeAwaitsSecret => self.send_memory(),
                Stage::NodeAwaitsConfirmation => self.receive_confirmation(),
                Stage::ClientAwaitsMemory => self.receive_memory(),
                Stage::Done => return Ok(true),
            };
            match next {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                next => self.stage = next?,
            }
        }
    }

    pub fn into_channel(self) -> Channel {
        assert!(self.stage == Stage::Done, "only a process that knows the secret gets the stream");
        Channel::new(self.mapping.expect("each side has mapped the memory by now"), self.socket)
    }

    fn accept_connection(&mut self, poll: &Registration) -> io::Result<Stage> {
        let accepted = net::accept_with(&self.socket, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)?;
        poll.remove_socket(&self.socket)?;
        self.socket = accepted.into();
        self.socket.set_send_buffer_size(DOORBELL_BUFFER_BYTES)?;
        poll.add_socket(&self.socket, Interest::READABLE)?;
        Ok(Stage::NodeAwaitsSecret)
    }

    fn send_memory(&mut self) -> io::Result<Stage> {
        let mut secret = [0; SECRET_BYTES];
        let (count, _) = net::recv(&self.socket, &mut secret, RecvFlags::empty())?;
        check_secret(&secret[..count], self.invitation.client_secret)?;
        let file = self.file.take().ok_or(ErrorKind::NotConnected)?;
        send_file(&self.socket, self.invitation.node_secret, &file)?;
        Ok(Stage::NodeAwaitsConfirmation)
    }

    fn receive_confirmation(&self) -> io::Result<Stage> {
        match net::recv(&self.socket, &mut [0], RecvFlags::empty())? {
            (0, _) => Err(io::Error::other("the client could not map the memory")),
            _ => Ok(Stage::Done),
        }
    }

    fn receive_memory(&mut self) -> io::Result<Stage> {
        let file = receive_file(&self.socket, self.invitation.node_secret)?;
        self.mapping = Some(Mapping::open(file.as_fd())?);
        net::send(&self.socket, &[0], SendFlags::NOSIGNAL)?;
        Ok(Stage::Done)
    }
}

pub(super) fn send_file(socket: impl AsFd, secret: u128, file: &OwnedFd) -> io::Result<()> {
    let files = [file.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    net::sendmsg(socket, &[IoSlice::new(&secret.to_le_bytes())], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

pub(super) fn receive_file(socket: impl AsFd, expected: u128) -> io::Result<OwnedFd> {
    let mut secret = [0; SECRET_BYTES];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received =
        net::recvmsg(socket, &mut [IoSliceMut::new(&mut secret)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    check_secret(&secret[..received.bytes], expected)?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    file.ok_or_else(|| io::Error::other("the descriptor of the memory has not arrived"))
}

fn check_secret(received: &[u8], expected: u128) -> io::Result<()> {
    if received != expected.to_le_bytes() {
        return Err(io::Error::other("the process at the Unix socket has not sent the secret"));
    }
    Ok(())
}

fn open_socket() -> io::Result<Socket> {
    Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)
}

/// The leading zero makes the address abstract: it has no file, and ends with its socket.
pub(super) fn address_of(invitation: &Invitation) -> io::Result<SockAddr> {
    SockAddr::unix(format!("\0tercet-{:032x}", invitation.name))
}

fn random_u128() -> io::Result<u128> {
    let mut bytes = [0; SECRET_BYTES];
    getrandom(&mut bytes, GetRandomFlags::NONBLOCK)?;
    Ok(u128::from_le_bytes(bytes))
}
