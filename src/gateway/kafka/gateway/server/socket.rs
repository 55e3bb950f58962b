//! The socket of a client, with or without TLS. Reads never wait, and writes do.
//!
//! Between requests, the connection's thread must also collect the acknowledgements of its publishers, so it can't wait in a read.
//! The first byte decides about TLS, because other gateways check this port without TLS.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{RecvFlags, recv};
use rustls::{ServerConfig, ServerConnection};
use socket2::{SockRef, TcpKeepalive};
use tercet_core::net::{BindError, CredentialsError, bind_listener, read_server_config};

/// A write fails if the client reads nothing for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);
/// The first byte of a connection with TLS. A request that begins with it would be too large.
const TLS_HANDSHAKE: u8 = 0x16;

/// Opens a port whose `accept` waits.
pub fn listen(address: SocketAddr) -> Result<TcpListener, BindError> {
    let listener = TcpListener::from(OwnedFd::from(bind_listener(address)?));
    listener.set_nonblocking(false).map_err(|source| BindError::Other { address, source })?;
    Ok(listener)
}

/// The key and the certificate with which a port uses TLS.
#[derive(Clone, Debug)]
pub struct ListenCert(Arc<ServerConfig>);

impl ListenCert {
    pub fn read(file: &Path) -> Result<Self, CredentialsError> {
        read_server_config(file).map(|config| Self(Arc::new(config)))
    }
}

#[derive(Debug)]
pub struct Socket {
    stream: TcpStream,
    /// Until the first byte shows whether the client uses TLS.
    cert: Option<ListenCert>,
    tls: Option<Box<ServerConnection>>,
}

struct WithoutWaiting<'a>(&'a TcpStream);

impl Read for WithoutWaiting<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let (count, _) = recv(self.0, into, RecvFlags::DONTWAIT)?;
        Ok(count)
    }
}

impl Socket {
    /// With a certificate, the client can use TLS. The caller decides what it may do without.
    pub fn new(stream: TcpStream, cert: Option<ListenCert>) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
        SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
        Ok(Self { stream, cert, tls: None })
    }

    pub const fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    pub fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return self.stream.write_all(bytes) };
        while !bytes.is_empty() {
            match tls.writer().write(bytes)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => bytes = &bytes[written..],
            }
            flush(tls, &self.stream)?;
        }
        Ok(())
    }

    fn detect_tls(&mut self) -> io::Result<()> {
        let Some(ListenCert(config)) = &self.cert else { return Ok(()) };
        let mut first = [0];
        recv(&self.stream, &mut first, RecvFlags::DONTWAIT | RecvFlags::PEEK)?;
        if first == [TLS_HANDSHAKE] {
            self.tls = Some(Box::new(ServerConnection::new(Arc::clone(config)).map_err(io::Error::other)?));
        }
        self.cert = None;
        Ok(())
    }
}

fn flush(tls: &mut ServerConnection, mut stream: &TcpStream) -> io::Result<()> {
    while tls.wants_write() {
        // `WouldBlock` would look like a read without bytes.
        tls.write_tls(&mut stream).map_err(io::Error::other)?;
    }
    Ok(())
}

impl Read for Socket {
    /// Errors of TLS have the kind `InvalidData`.
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.detect_tls()?;
        let Some(tls) = &mut self.tls else { return WithoutWaiting(&self.stream).read(into) };
        loop {
            match tls.reader().read(into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
            if tls.read_tls(&mut WithoutWaiting(&self.stream))? == 0 {
                return Ok(0);
            }
            // The flush comes before the error, so that the client gets the TLS alert.
            let processed = tls.process_new_packets();
            flush(tls, &self.stream)?;
            processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}
