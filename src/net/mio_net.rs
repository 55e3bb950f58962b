//! The operating system's network.

use std::io::{self, IoSlice, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use mio::event::Event;
use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry};
use rustix::io::Errno;
use socket2::{SockRef, TcpKeepalive};

use super::close_order::raise_stream;
use super::tls::{Credentials, Session};
use super::unsignalled::Unsignalled;
use crate::base::net::{Net, NetStream, Readiness, Token};
use crate::base::tls::Certificate;

/// An idle connection is probed after this time. A machine that answers none of the probes is gone.
const PROBE_AFTER: Duration = Duration::from_secs(60);
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const PROBES_MAX: u32 = 3;

/// How often a refused stream is read in one turn.
const DISCARDS_MAX: usize = 16;

const _: () = assert!(usize::BITS == 64, "a poll token holds an agent's slot and its token");

/// One agent's access to the network.
///
/// Sockets are registered with the poll of the agent's thread. Their poll token is `agent_slot << 32 | token`, so the
/// runner can pass events to the right agent. To move a stream to another agent, deregister it here and register it
/// there.
#[derive(Debug)]
pub struct MioNet {
    registry: Registry,
    agent_slot: u32,
    credentials: Option<SharedCredentials>,
}

/// Credentials that can change. New connections use the newest.
#[derive(Clone, Debug)]
pub struct SharedCredentials(Arc<Mutex<Credentials>>);

impl SharedCredentials {
    /// Shares these.
    #[must_use]
    pub fn new(credentials: Credentials) -> Self {
        Self(Arc::new(Mutex::new(credentials)))
    }

    /// The newest ones.
    #[must_use]
    pub fn get(&self) -> Credentials {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces them.
    pub fn set(&self, credentials: Credentials) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = credentials;
    }
}

impl MioNet {
    /// Network access for the agent in slot `agent_slot` of a runner. `registry` belongs to the runner's poll.
    pub const fn new(registry: Registry, agent_slot: u32) -> Self {
        Self { registry, agent_slot, credentials: None }
    }

    /// Makes it possible to connect with TLS. Accepted streams use it if the other end does.
    pub fn set_credentials(&mut self, credentials: Option<SharedCredentials>) {
        self.credentials = credentials;
    }

    /// Combines an agent's slot and token into a poll token.
    pub const fn poll_token(agent_slot: u32, token: Token) -> mio::Token {
        mio::Token(((agent_slot as usize) << 32) | token.0 as usize)
    }

    /// Splits a poll token into the agent's slot and token.
    pub const fn split_token(token: mio::Token) -> (u32, Token) {
        ((token.0 >> 32) as u32, Token(token.0 as u32))
    }

    /// Converts a poll event. Errors and the end of a stream count as readable and writable, because the next read or
    /// write returns the details.
    pub fn readiness(event: &Event) -> (u32, Readiness) {
        let (agent_slot, token) = Self::split_token(event.token());
        let failed = event.is_error();
        let closed = event.is_read_closed() || failed;
        let readable = event.is_readable() || closed;
        let writable = event.is_writable() || event.is_write_closed() || failed;
        (agent_slot, Readiness { token, readable, writable, closed })
    }

    fn token(&self, token: Token) -> mio::Token {
        Self::poll_token(self.agent_slot, token)
    }
}

impl Net for MioNet {
    type Stream = MioStream;
    type Listener = TcpListener;

    fn connect(&mut self, address: SocketAddr, name: Option<&str>) -> io::Result<MioStream> {
        let tls = match (name, &self.credentials) {
            (Some(name), Some(credentials)) => Some(Box::new(credentials.get().connect(name)?)),
            (Some(_), None) => return Err(io::ErrorKind::Unsupported.into()),
            (None, _) => None,
        };
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(MioStream { stream, address, tls })
    }

    fn accept(&mut self, listener: &mut TcpListener) -> io::Result<(MioStream, SocketAddr)> {
        loop {
            match listener.accept() {
                // set_nodelay only fails if the connection is already closed, so skip it.
                Ok((stream, address)) if stream.set_nodelay(true).is_ok() => {
                    let tls = match &self.credentials {
                        Some(credentials) => Some(Box::new(credentials.get().accept()?)),
                        None => None,
                    };
                    return Ok((MioStream { stream, address, tls }, address));
                }
                Ok(_) => {}
                Err(error) if is_of_one_connection(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn register(&mut self, stream: &mut MioStream, token: Token) -> io::Result<()> {
        let token = self.token(token);
        self.registry.register(&mut stream.stream, token, Interest::READABLE | Interest::WRITABLE)
    }

    fn deregister(&mut self, stream: &mut MioStream) -> io::Result<()> {
        self.registry.deregister(&mut stream.stream)
    }

    fn register_listener(&mut self, listener: &mut TcpListener, token: Token) -> io::Result<()> {
        let token = self.token(token);
        self.registry.register(listener, token, Interest::READABLE)
    }
}

/// Whether an error of `accept` concerns only one connection or was a signal, and the listener still works. Linux also
/// returns errors that are already pending on the new socket.
fn is_of_one_connection(error: &io::Error) -> bool {
    const ERRORS: &[Errno] = &[
        Errno::INTR,
        Errno::CONNABORTED,
        Errno::PERM,
        Errno::PROTO,
        Errno::NOPROTOOPT,
        Errno::OPNOTSUPP,
        Errno::NETDOWN,
        Errno::NETUNREACH,
        #[cfg(target_os = "linux")]
        Errno::NONET,
        Errno::HOSTDOWN,
        Errno::HOSTUNREACH,
    ];
    Errno::from_io_error(error).is_some_and(|errno| ERRORS.contains(&errno))
}

/// A non-blocking TCP stream with `TCP_NODELAY`, and possibly with TLS.
#[derive(Debug)]
pub struct MioStream {
    stream: TcpStream,
    address: SocketAddr,
    tls: Option<Box<Session>>,
}

impl NetStream for MioStream {
    fn poll_connected(&mut self) -> io::Result<bool> {
        if let Some(error) = self.stream.take_error()? {
            return Err(error);
        }
        match self.stream.peer_addr() {
            Ok(_) => self.tls.as_mut().map_or(Ok(true), |tls| tls.continue_handshake(&mut self.stream)),
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn peer_label(&self) -> String {
        match self.certificate() {
            Some(Certificate { names, fingerprint, .. }) => {
                let name = names.first().map_or("no name", String::as_str);
                format!("{} ({name}, {fingerprint})", self.address)
            }
            None => self.address.to_string(),
        }
    }

    fn certificate(&self) -> Option<&Certificate> {
        self.tls.as_ref()?.certificate()
    }

    fn descriptor(&self) -> usize {
        self.stream.as_raw_fd() as usize
    }

    #[cfg(target_os = "linux")]
    fn set_send_timeout(&mut self, limit: Duration) {
        // TCP_USER_TIMEOUT covers unacknowledged data and a closed receive window.
        if let Err(error) = SockRef::from(&self.stream).set_tcp_user_timeout(Some(limit)) {
            tracing::warn!("cannot set TCP_USER_TIMEOUT for {}: {error}", self.address);
        }
    }

    fn keep_alive(&mut self) {
        let probes =
            TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_INTERVAL).with_retries(PROBES_MAX);
        if let Err(error) = SockRef::from(&self.stream).set_tcp_keepalive(&probes) {
            tracing::warn!("cannot set SO_KEEPALIVE for {}: {error}", self.address);
        }
        // There are no probes while sent data is not acknowledged.
        self.set_send_timeout(PROBE_AFTER + PROBES_MAX * PROBE_INTERVAL);
    }

    fn close_first(&mut self) {
        if let Some(raised) = raise_stream(&self.stream) {
            self.stream = raised.into();
        }
    }

    fn is_closed_after_refusal(&mut self) -> bool {
        // Reads the socket, because a session that failed decrypts nothing.
        for _ in 0..DISCARDS_MAX {
            match self.stream.read(&mut [0; 4096]) {
                Ok(0) => return true,
                Ok(_) => {}
                Err(error) => return error.kind() != io::ErrorKind::WouldBlock,
            }
        }
        false
    }

    fn shutdown(&mut self) {
        // The connection may already be closed. Dropping the stream closes the descriptor.
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

impl Read for MioStream {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if let Some(tls) = &mut self.tls {
            if tls.is_used(&self.stream)? {
                return tls.read(&mut self.stream, out);
            }
            self.tls = None;
        }
        self.stream.read(out)
    }
}

impl Write for MioStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => tls.write(&mut self.stream, slices),
            None => Unsignalled(&self.stream).write_vectored(slices),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::TcpListener;
    use std::time::Duration;

    use mio::net::TcpStream;
    use rustix::io::Errno;
    use socket2::SockRef;

    use super::{MioStream, PROBE_AFTER, PROBE_INTERVAL, PROBES_MAX, is_of_one_connection};
    use crate::base::net::NetStream;

    #[test]
    fn accept_continues_after_errors_of_one_connection() {
        let is_skipped = |errno: Errno| is_of_one_connection(&io::Error::from(errno));
        assert!(
            [Errno::CONNABORTED, Errno::NETDOWN, Errno::HOSTUNREACH, Errno::PROTO]
                .into_iter()
                .all(is_skipped)
        );
        assert!(![Errno::AGAIN, Errno::MFILE, Errno::NOBUFS, Errno::INVAL].into_iter().any(is_skipped));
    }

    #[test]
    fn kept_alive_connection_is_probed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut stream = MioStream { stream: TcpStream::connect(address).unwrap(), address, tls: None };
        stream.keep_alive();
        let socket = SockRef::from(&stream.stream);
        assert!(socket.keepalive().unwrap());
        let probes = (
            socket.tcp_keepalive_time().unwrap(),
            socket.tcp_keepalive_interval().unwrap(),
            socket.tcp_keepalive_retries().unwrap(),
        );
        assert_eq!(probes, (PROBE_AFTER, PROBE_INTERVAL, PROBES_MAX));
        #[cfg(target_os = "linux")]
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(90)));
    }
}
