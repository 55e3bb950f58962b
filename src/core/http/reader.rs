//! Reads requests and their bodies from a connection.
//!
//! One read from the socket can bring a head, a body and the next request. So all share the buffer of one `Reader`, which knows how
//! much of the current body is left. A body is passed on in parts, as the handler reads it. Reads are repeated after `EINTR`, because
//! a read with a timeout fails after each signal, also after SIGCONT.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::io::{read, retry_on_intr};

use super::request::{Framing, ParsedHead, Request, parse};
use super::{Limits, Refusal};

pub(super) const READ_BYTES: usize = 16 << 10;
/// The size of a chunk with its extensions, or a line of the trailer.
const CHUNK_LINE_BYTES_MAX: usize = 4 << 10;
const TRAILER_LINES_MAX: usize = 64;
/// While others wait for a connection, a client has this long for the head of a request.
const CROWDED_TIMEOUT: Duration = Duration::from_secs(1);
/// How long `has_body` waits for a body that no header has announced.
const BODY_DELAY: Duration = Duration::from_millis(100);
const NO_LENGTH: Refusal =
    Refusal { status: "411 Length Required", reason: "the body has no length; send Content-Length" };

const fn bad_request(reason: &'static str) -> Head {
    Head::Invalid(Refusal { status: "400 Bad Request", reason })
}

/// The result of waiting for the head of a request.
pub(super) enum Head {
    Complete(Request),
    Invalid(Refusal),
    /// The head has not arrived within `CROWDED_TIMEOUT`, while other clients wait for a connection.
    TooSlow {
        has_begun: bool,
    },
    /// The client has closed the connection, or was silent.
    None,
}

/// The client's requests. A body can be read in another thread than the one that answers.
#[derive(Debug)]
pub struct Incoming {
    reader: Mutex<Reader>,
    /// The body was read to its end.
    pub is_complete: AtomicBool,
}

#[derive(Debug)]
pub struct Reader {
    stream: Arc<TcpStream>,
    buffer: Vec<u8>,
    /// The first unread byte of `buffer`.
    start: usize,
    rest: Rest,
    /// The client waits for `100 Continue` before it sends the body, and has not got that answer yet.
    expects_continue: bool,
    /// How long the client may pause in the body. `None`: for ever.
    body_timeout: Option<Duration>,
    /// The socket's current timeout. Setting it again would cost a system call for each read.
    socket_timeout: Option<Duration>,
}

/// The unread part of the body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rest {
    /// This many bytes are left. Zero also marks the end of a chunked body.
    Bytes(u64),
    /// The size of the next chunk follows.
    ChunkSize,
    /// This many bytes of the current chunk are left, and then its line end.
    Chunk(u64),
}

impl Incoming {
    pub const fn new(reader: Reader) -> Self {
        Self { reader: Mutex::new(reader), is_complete: AtomicBool::new(true) }
    }

    pub(super) fn next_request(&self, limits: &Limits, is_crowded: &AtomicBool) -> io::Result<Head> {
        let mut reader = self.reader.lock();
        let read = reader.next_request(limits, is_crowded);
        self.is_complete.store(reader.rest == Rest::Bytes(0), Ordering::SeqCst);
        read
    }
}

impl Reader {
    pub const fn new(stream: Arc<TcpStream>) -> Self {
        Self {
            stream,
            buffer: Vec::new(),
            start: 0,
            rest: Rest::Bytes(0),
            expects_continue: false,
            body_timeout: None,
            socket_timeout: None,
        }
    }

    fn next_request(&mut self, limits: &Limits, is_crowded: &AtomicBool) -> io::Result<Head> {
        let mut since = Instant::now();
        let mut has_begun = self.start < self.buffer.len();
        loop {
            let received = &self.buffer[self.start..];
            match if received.is_empty() { Ok(None) } else { parse(received) } {
                Ok(Some(ParsedHead { request, framing, length })) => {
                    self.start += length;
                    return self.start_body(request, framing, limits);
                }
                Ok(None) if received.len() < limits.head_bytes_max => {}
                Ok(None) => return Ok(bad_request("the head of the request is too long")),
                Err(reason) => return Ok(bad_request(reason)),
            }

            let timeout = limits.idle_timeout.filter(|_| !has_begun).unwrap_or(limits.timeout);
            if since.elapsed() >= timeout {
                return Ok(Head::None);
            }
            if since.elapsed() >= CROWDED_TIMEOUT && is_crowded.load(Ordering::Relaxed) {
                return Ok(Head::TooSlow { has_begun });
            }
            // The wait is short, so that the loop notices when other clients begin to wait for a connection.
            match self.fill_within(timeout.min(CROWDED_TIMEOUT))? {
                Some(0) => return Ok(Head::None),
                Some(_) if !has_begun => {
                    since = Instant::now();
                    has_begun = true;
                }
                _ => {}
            }
        }
    }

    fn start_body(&mut self, request: Request, framing: Framing, limits: &Limits) -> io::Result<Head> {
        self.rest = match framing {
            // In HTTP, a request without a length has no body. If the client sends a body anyway, it must not be dropped in silence.
            Framing::None if matches!(&*request.method, "POST" | "PUT") && self.has_body(&request)? => {
                return Ok(Head::Invalid(NO_LENGTH));
            }
            Framing::None => Rest::Bytes(0),
            Framing::Length(length) => Rest::Bytes(length),
            Framing::Chunks => Rest::ChunkSize,
        };
        self.expects_continue = request.expects_continue();
        self.body_timeout = Some(limits.timeout);
        Ok(Head::Complete(request))
    }

    /// Whether bytes follow the head that can't be the next request.
    fn has_body(&mut self, request: &Request) -> io::Result<bool> {
        if (request.is_last || request.header("content-type").is_some()) && self.start == self.buffer.len() {
            self.fill_within(BODY_DELAY)?;
        }
        // Old clients send one more line end.
        let rest = self.buffer[self.start..].trim_ascii();
        Ok(!rest.is_empty() && (request.is_last || !matches!(parse(&self.buffer[self.start..]), Ok(Some(_)))))
    }

    /// `None`: the client was silent.
    fn fill_within(&mut self, timeout: Duration) -> io::Result<Option<usize>> {
        match self.fill(Some(timeout)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            read => read.map(Some),
        }
    }

    /// Receives more bytes. Zero: the client has closed the connection.
    fn fill(&mut self, timeout: Option<Duration>) -> io::Result<usize> {
        self.set_socket_timeout(timeout)?;
        self.buffer.drain(..self.start);
        self.start = 0;
        self.buffer.reserve_exact(READ_BYTES);
        Ok(retry_on_intr(|| read(&*self.stream, spare_capacity(&mut self.buffer)))?)
    }

    fn set_socket_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        if self.socket_timeout != timeout {
            self.stream.set_read_timeout(timeout)?;
            self.socket_timeout = timeout;
        }
        Ok(())
    }

    /// A part of the body. Zero: its end.
    fn read_body(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if std::mem::take(&mut self.expects_continue) {
            (&*self.stream).write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        loop {
            match self.rest {
                Rest::Bytes(0) => return Ok(0),
                Rest::Bytes(left) => {
                    let count = self.read_some(into, left)?;
                    self.rest = Rest::Bytes(left - count as u64);
                    return Ok(count);
                }
                Rest::ChunkSize => self.rest = self.read_chunk_size()?,
                Rest::Chunk(0) => {
                    if !self.read_line()?.is_empty() {
                        return Err(invalid("a chunk is longer than its size"));
                    }
                    self.rest = Rest::ChunkSize;
                }
                Rest::Chunk(left) => {
                    let count = self.read_some(into, left)?;
                    self.rest = Rest::Chunk(left - count as u64);
                    return Ok(count);
                }
            }
        }
    }

    fn read_some(&mut self, into: &mut [u8], left: u64) -> io::Result<usize> {
        let limit = into.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        let received = &self.buffer[self.start..];
        let count = if received.is_empty() {
            self.set_socket_timeout(self.body_timeout)?;
            retry_on_intr(|| read(&*self.stream, &mut into[..limit]))?
        } else {
            let count = limit.min(received.len());
            into[..count].copy_from_slice(&received[..count]);
            self.start += count;
            count
        };
        if count == 0 && limit > 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the body is incomplete"));
        }
        Ok(count)
    }

    fn read_chunk_size(&mut self) -> io::Result<Rest> {
        let line = self.read_line()?;
        let digits = line.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii_end();
        // A sign is no digit, but `from_str_radix` takes it.
        let is_number = digits.iter().all(u8::is_ascii_hexdigit);
        let size = std::str::from_utf8(digits).ok().and_then(|digits| u64::from_str_radix(digits, 16).ok());
        match size.filter(|_| is_number) {
            None => return Err(invalid("bad size of a chunk")),
            Some(0) => {}
            Some(size) => return Ok(Rest::Chunk(size)),
        }
        // The size 0 ends the body. The trailer's lines follow up to an empty line, and are ignored.
        for _ in 0..TRAILER_LINES_MAX {
            if self.read_line()?.is_empty() {
                return Ok(Rest::Bytes(0));
            }
        }
        Err(invalid("the trailer is too long"))
    }

    /// A line, without its end.
    fn read_line(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let received = &self.buffer[self.start..];
            if let Some(end) = received.iter().position(|byte| *byte == b'\n') {
                let line = received[..end].strip_suffix(b"\r").map(<[u8]>::to_vec);
                self.start += end + 1;
                return line.ok_or_else(|| invalid("a line of a chunk has no CR at its end"));
            }
            if received.len() > CHUNK_LINE_BYTES_MAX {
                return Err(invalid("the size of a chunk is too long"));
            }
            if self.fill(self.body_timeout)? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the body is incomplete"));
            }
        }
    }
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// The body of a request. The first read sends `100 Continue` if the client waits for that.
#[derive(Debug)]
pub struct Body {
    pub(super) incoming: Arc<Incoming>,
}

impl Body {
    /// The client can pause for this long. `None`: for ever.
    pub fn set_timeout(&self, timeout: Option<Duration>) {
        self.incoming.reader.lock().body_timeout = timeout;
    }
}

impl Read for Body {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut reader = self.incoming.reader.lock();
        let read = reader.read_body(into);
        self.incoming.is_complete.store(reader.rest == Rest::Bytes(0), Ordering::SeqCst);
        read.map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                io::Error::new(io::ErrorKind::TimedOut, "the client was silent for too long")
            }
            _ => error,
        })
    }
}
