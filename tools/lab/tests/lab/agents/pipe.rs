//! A network for one agent. The test holds the other ends and limits how many bytes each socket takes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::rc::Rc;

use tercet::base::net::{Net, NetStream, Readiness, Token};

#[derive(Default)]
struct Wire {
    to_agent: VecDeque<u8>,
    from_agent: Vec<u8>,
    /// How many more bytes the socket takes from the agent.
    capacity: usize,
    is_ended: bool,
    /// The agent has closed the connection.
    is_shut_down: bool,
    token: Option<Token>,
}

pub struct PipeStream(Rc<RefCell<Wire>>);

pub struct PipeEnd(Rc<RefCell<Wire>>);

pub fn pipe(capacity: usize) -> (PipeStream, PipeEnd) {
    let wire = Rc::new(RefCell::new(Wire { capacity, ..Wire::default() }));
    (PipeStream(wire.clone()), PipeEnd(wire))
}

impl PipeEnd {
    fn readiness(&self) -> Readiness {
        let wire = self.0.borrow();
        let token = wire.token.unwrap();
        Readiness { token, readable: true, writable: wire.capacity > 0, closed: wire.is_ended }
    }

    /// Sends bytes to the agent. Returns the readiness event.
    pub fn send(&self, bytes: &[u8]) -> Readiness {
        self.0.borrow_mut().to_agent.extend(bytes);
        self.readiness()
    }

    /// Closes the connection. Returns the readiness event.
    pub fn end(&self) -> Readiness {
        self.0.borrow_mut().is_ended = true;
        self.readiness()
    }

    /// Lets the socket take more bytes. Returns the readiness event.
    pub fn add_capacity(&self, bytes: usize) -> Readiness {
        let mut wire = self.0.borrow_mut();
        wire.capacity = wire.capacity.saturating_add(bytes);
        drop(wire);
        self.readiness()
    }

    pub fn is_accepted(&self) -> bool {
        self.0.borrow().token.is_some()
    }

    pub fn is_shut_down(&self) -> bool {
        self.0.borrow().is_shut_down
    }

    pub fn take(&self) -> Vec<u8> {
        std::mem::take(&mut self.0.borrow_mut().from_agent)
    }
}

impl Read for PipeStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut wire = self.0.borrow_mut();
        if wire.to_agent.is_empty() && !wire.is_ended {
            return Err(ErrorKind::WouldBlock.into());
        }
        wire.to_agent.read(into)
    }
}

impl Write for PipeStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut wire = self.0.borrow_mut();
        let count = bytes.len().min(wire.capacity);
        if count == 0 {
            return Err(ErrorKind::WouldBlock.into());
        }
        wire.capacity -= count;
        wire.from_agent.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NetStream for PipeStream {
    fn poll_connected(&mut self) -> io::Result<bool> {
        Ok(true)
    }

    fn peer_label(&self) -> String {
        "a pipe".to_owned()
    }

    fn shutdown(&mut self) {
        self.0.borrow_mut().is_shut_down = true;
    }
}

/// Connections that wait to be accepted.
pub type Backlog = Rc<RefCell<VecDeque<PipeStream>>>;

/// Opens no connections. The test sends them through the agent's ring, or through a backlog.
pub struct PipeNet;

impl Net for PipeNet {
    type Stream = PipeStream;
    type Listener = Backlog;

    fn connect(&mut self, _: SocketAddr, _: Option<&str>) -> io::Result<PipeStream> {
        Err(ErrorKind::Unsupported.into())
    }

    fn accept(&mut self, backlog: &mut Backlog) -> io::Result<(PipeStream, SocketAddr)> {
        let stream = backlog.borrow_mut().pop_front().ok_or(ErrorKind::WouldBlock)?;
        Ok((stream, SocketAddr::from(([127, 0, 0, 1], 1))))
    }

    fn register(&mut self, stream: &mut PipeStream, token: Token) -> io::Result<()> {
        stream.0.borrow_mut().token = Some(token);
        Ok(())
    }

    fn deregister(&mut self, _: &mut PipeStream) -> io::Result<()> {
        Ok(())
    }

    fn register_listener(&mut self, _: &mut Backlog, _: Token) -> io::Result<()> {
        Ok(())
    }
}
