//! Writes the answer to a request: as a whole, or as a [`Stream`] of unknown length.
//!
//! A client must not take a broken answer for a complete answer. So a stream gets its end mark only from `finish`. A client that is
//! still sending can lose its answer when the socket closes, so `close` first reads and discards the rest.

use std::io::{self, IoSlice, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use socket2::SockRef;

use super::reader::{Body, Incoming};
use super::request::Request;
use super::{Limits, Refusal};

/// After the answer, the connection stays open until the client is silent for this long.
const LINGER: Duration = Duration::from_secs(1);
/// Enough for the headers of most answers.
const HEADERS_BYTES: usize = 512;
const CHUNK_BYTES: usize = 64 << 10;
/// The size of a chunk with eight digits, and the end of that line.
const CHUNK_HEAD: usize = 10;

/// A request that waits for its answer.
#[derive(Debug)]
pub struct Exchange {
    pub request: Request,
    stream: Arc<TcpStream>,
    incoming: Arc<Incoming>,
    /// The added header lines of the answer, each with its line end.
    headers: String,
    /// Scripts of another origin can read all headers.
    pub exposes_headers: bool,
    /// The connection closes after this answer.
    is_last: bool,
    /// The head of the answer was made, so no other answer is possible.
    has_started: bool,
    /// The whole answer was written to the socket.
    is_answered: bool,
    is_streamed: bool,
}

impl Exchange {
    pub(super) fn new(
        request: Request,
        stream: Arc<TcpStream>,
        incoming: Arc<Incoming>,
        is_last: bool,
    ) -> Self {
        Self {
            request,
            stream,
            incoming,
            headers: String::with_capacity(HEADERS_BYTES),
            exposes_headers: false,
            is_last,
            has_started: false,
            is_answered: false,
            is_streamed: false,
        }
    }

    /// The body of the request. If it is not read to its end, the connection closes after the answer.
    #[must_use]
    pub fn body(&self) -> Body {
        Body { incoming: Arc::clone(&self.incoming) }
    }

    /// Adds a header to the answer. The value must be one line.
    pub fn add_header(&mut self, name: &str, value: &str) {
        let has_line_end = value.bytes().fold(false, |has_any, byte| has_any | matches!(byte, b'\r' | b'\n'));
        let value = if has_line_end { &value.replace(['\r', '\n'], " ") } else { value };
        self.headers.extend([name, ": ", value, "\r\n"]);
    }

    /// Answers with `status`, such as `200 OK`, and a body of this type. For `HEAD` and 304, only its length is sent.
    ///
    /// # Errors
    /// The client has gone, or an answer has begun before.
    pub fn answer(&mut self, status: &str, content_type: &str, body: &[u8]) -> io::Result<()> {
        if self.has_started {
            return Err(io::Error::other("the answer has begun already"));
        }
        let framing = format!("Content-Length: {}\r\n", body.len());
        let has_body = self.request.method != "HEAD" && !status.starts_with("304");
        let head = self.head(status, content_type, &framing);
        let mut parts =
            &mut [IoSlice::new(head.as_bytes()), IoSlice::new(if has_body { body } else { &[] })][..];
        while !parts.is_empty() {
            let count = retry_on_intr(|| send_parts(&self.stream, parts))?;
            IoSlice::advance_slices(&mut parts, count);
        }
        self.is_answered = true;
        Ok(())
    }

    /// Begins an answer whose length is unknown. The reader can take as long as it wants.
    pub fn start_stream(&mut self, content_type: &str) -> io::Result<Stream<'_>> {
        self.is_streamed = true;
        self.stream.set_write_timeout(None)?;
        let is_chunked = self.request.is_http_1_1;
        if !is_chunked {
            self.is_last = true;
            // HTTP/1.0 has no end mark. So until the answer is finished, the system resets the connection when it closes, also
            // when this process is killed.
            SockRef::from(&*self.stream).set_linger(Some(Duration::ZERO))?;
        }
        // Otherwise, nginx holds the parts back.
        self.add_header("X-Accel-Buffering", "no");
        let framing = if is_chunked { "Transfer-Encoding: chunked\r\n" } else { "" };
        let head = self.head("200 OK", content_type, framing);
        (&*self.stream).write_all(head.as_bytes())?;
        let buffer = vec![0; CHUNK_HEAD];
        Ok(Stream { exchange: self, buffer, is_chunked })
    }

    fn head(&mut self, status: &str, content_type: &str, framing: &str) -> String {
        self.has_started = true;
        // The unread rest of a body would be taken for the next request.
        self.is_last |= !self.incoming.is_complete.load(Ordering::SeqCst);
        let end = if self.is_last { "Connection: close\r\n" } else { "" };
        self.add_header("Date", &date());
        if self.exposes_headers {
            let names =
                Vec::from_iter(self.headers.lines().filter_map(|line| line.split(':').next())).join(", ");
            self.add_header("Access-Control-Expose-Headers", &names);
        }
        ["HTTP/1.1 ", status, "\r\nContent-Type: ", content_type, "\r\n", framing, &self.headers, end, "\r\n"]
            .concat()
    }

    /// Whether the client has closed the connection.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        let mut polled = [PollFd::new(&self.stream, PollFlags::RDHUP)];
        poll(&mut polled, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// Whether the answer has removed the socket's timeout for writes.
    pub(super) const fn is_streamed(&self) -> bool {
        self.is_streamed
    }

    /// Whether the client can send another request.
    pub(super) const fn is_reusable(&self) -> bool {
        self.is_answered && !self.is_last
    }
}

/// The body of an answer, in parts. [`flush`](Write::flush) sends what is there.
#[derive(Debug)]
pub struct Stream<'a> {
    exchange: &'a mut Exchange,
    /// `CHUNK_HEAD` bytes that are reserved for the chunk's size, and then the unsent part of the body.
    buffer: Vec<u8>,
    is_chunked: bool,
}

impl Stream<'_> {
    /// Sends the rest and ends the answer. Without this call, the client sees that the answer is incomplete.
    pub fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        if !self.is_chunked {
            SockRef::from(&*self.exchange.stream).set_linger(None)?;
        } else if self.exchange.request.method != "HEAD" {
            (&*self.exchange.stream).write_all(b"0\r\n\r\n")?;
        }
        self.exchange.is_answered = true;
        Ok(())
    }

    /// Whether the client has closed the connection.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.exchange.is_abandoned()
    }
}

impl Drop for Stream<'_> {
    /// Waits briefly until an unfinished answer is sent. A TCP reset discards what the system has not sent yet, such as the reason
    /// for the end.
    fn drop(&mut self) {
        let stream = &*self.exchange.stream;
        // With this, a socket is writable only if everything is sent.
        if !self.exchange.is_answered && SockRef::from(stream).set_tcp_notsent_lowat(1).is_ok() {
            let limit = Timespec::try_from(LINGER).ok();
            let _ = poll(&mut [PollFd::new(stream, PollFlags::OUT)], limit.as_ref());
        }
    }
}

impl Write for Stream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        let count = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        let size = self.buffer.len() - CHUNK_HEAD;
        if size > 0 && self.exchange.request.method != "HEAD" {
            if self.is_chunked {
                self.buffer[..CHUNK_HEAD].copy_from_slice(format!("{size:08x}\r\n").as_bytes());
                self.buffer.extend_from_slice(b"\r\n");
                (&*self.exchange.stream).write_all(&self.buffer)?;
            } else {
                (&*self.exchange.stream).write_all(&self.buffer[CHUNK_HEAD..])?;
            }
        }
        self.buffer.truncate(CHUNK_HEAD);
        Ok(())
    }
}

/// Unlike `write_vectored`, this raises no SIGPIPE in a program that embeds a node.
fn send_parts(stream: &TcpStream, parts: &[IoSlice<'_>]) -> rustix::io::Result<usize> {
    sendmsg(stream, parts, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL)
}

fn date() -> String {
    httpdate::fmt_http_date(SystemTime::now().max(SystemTime::UNIX_EPOCH))
}

/// Answers a request that isn't read.
pub(super) fn refuse(mut stream: &TcpStream, Refusal { status, reason }: Refusal) -> io::Result<()> {
    let length = reason.len() + 1;
    let date = date();
    let answer = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {length}\r\nDate: {date}\r\n\
         Connection: close\r\n\r\n{reason}\n"
    );
    stream.write_all(answer.as_bytes())?;
    stream.shutdown(Shutdown::Write)
}

/// Closes a connection whose client may still be sending. Without the wait, it could lose the answer.
pub(super) fn close(mut stream: &TcpStream, limits: &Limits) -> io::Result<()> {
    stream.shutdown(Shutdown::Write)?;
    // Many clients send the whole body before they read. A port with one request for each connection takes no bodies.
    let limit = if limits.idle_timeout.is_some() { limits.timeout } else { LINGER };
    let deadline = Instant::now() + limit;
    let mut unused = [0; 4096];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break;
        }
        stream.set_read_timeout(Some(left.min(LINGER)))?;
        if stream.read(&mut unused)? == 0 {
            break;
        }
    }
    stream.shutdown(Shutdown::Both)
}
