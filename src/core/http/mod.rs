//! An HTTP/1.1 server with a thread for each connection. The node's monitoring port and `tercet web` use it.
//!
//! Threads are limited, so slow or idle clients could lock out all others. At the limit, a port does one of two things:
//!
//! A port with one request for each connection closes its oldest connection, because health checks can't wait.
//!
//! Any other port becomes *crowded*: idle connections close after about a second, and others after their next request. If all
//! connections stay busy, the new client gets the status 503.
//!
//! The server changes only its own connections. The function that is passed to `HttpServer::start` decides what a request does.

mod answer;
mod reader;
mod request;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::TcpKeepalive;

pub use self::answer::{Exchange, Stream};
pub use self::reader::Body;
use self::reader::{Head, Incoming, Reader};
pub use self::request::Request;
pub use self::request::{decode_path, decode_path_bytes};
use crate::net::{BindError, bind_listener};

/// After a failure to accept a connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);
/// How often the server checks whether it has to stop.
const STOP_CHECK: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// A new connection is refused if none has ended for this long.
const SPACE_TIMEOUT: Duration = Duration::from_secs(2);
const SPACE_CHECK: Duration = Duration::from_millis(5);
/// Limits of a process often count the whole stack of each thread.
const STACK_BYTES: usize = 256 << 10;
const TOO_MANY: Refusal =
    Refusal { status: "503 Service Unavailable", reason: "too many connections are open; try again" };

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub connections_max: usize,
    /// The server stops reading a head at this size. A head that the last read completes is accepted, so it can be longer by one read.
    pub head_bytes_max: usize,
    /// A client has this long to send the head of its request. It can pause this long while it sends the rest, or takes the answer.
    pub timeout: Duration,
    /// A connection without a request stays open for this long, unless others wait. `None`: a connection has one request, and a
    /// new connection can end it.
    pub idle_timeout: Option<Duration>,
}

/// An open port. It closes when this is dropped.
#[derive(Debug)]
pub struct HttpServer {
    port: Arc<Port>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Port {
    limits: Limits,
    /// The open connections, including refused connections. The oldest is first.
    open: Mutex<VecDeque<Arc<Connection>>>,
    /// A new connection waits for space.
    is_crowded: AtomicBool,
    is_stopping: AtomicBool,
}

#[derive(Debug)]
struct Connection {
    stream: Arc<TcpStream>,
    /// The head of a request has arrived, and the answer is not finished.
    has_request: AtomicBool,
    /// The connection only waits until its client has taken the refusal.
    is_refused: AtomicBool,
}

/// An error answer of the server itself. The connection closes afterwards.
#[derive(Clone, Copy)]
struct Refusal {
    /// For example `400 Bad Request`.
    status: &'static str,
    /// The body of the answer.
    reason: &'static str,
}

type Answer = dyn Fn(&mut Exchange) -> io::Result<()> + Send + Sync;

impl HttpServer {
    /// Calls `answer` for each request, in the thread of its connection. It must answer, or return an error, which closes the
    /// connection.
    pub fn start(
        listen: SocketAddr,
        limits: Limits,
        answer: impl Fn(&mut Exchange) -> io::Result<()> + Send + Sync + 'static,
    ) -> Result<Self, BindError> {
        let listener = TcpListener::from(OwnedFd::from(bind_listener(listen)?));
        let is_crowded = AtomicBool::new(false);
        let is_stopping = AtomicBool::new(false);
        let port = Arc::new(Port { limits, open: Mutex::default(), is_crowded, is_stopping });
        let own = Arc::clone(&port);
        let answer = Arc::new(answer) as Arc<Answer>;
        let thread = std::thread::Builder::new()
            .name("http".to_owned())
            .spawn(move || own.accept_all(&listener, &answer))
            .map_err(|source| BindError::Other { address: listen, source })?;
        Ok(Self { port, thread: Some(thread) })
    }

    /// Accepts no more requests, and waits until all are answered, at most until `deadline`.
    pub fn finish(mut self, deadline: Instant) {
        self.stop();
        loop {
            let mut is_idle = true;
            for connection in self.port.open.lock().iter() {
                if connection.has_request.load(Ordering::SeqCst) {
                    is_idle = false;
                } else {
                    let _ = connection.stream.shutdown(Shutdown::Both);
                }
            }
            if is_idle || Instant::now() >= deadline {
                return;
            }
            std::thread::sleep(SPACE_CHECK);
        }
    }

    fn stop(&mut self) {
        self.port.is_stopping.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Port {
    fn accept_all(self: &Arc<Self>, listener: &TcpListener, answer: &Arc<Answer>) {
        let mut full_since = None;
        while !self.is_stopping.load(Ordering::Relaxed) {
            match listener.accept() {
                Ok((stream, _)) => {
                    let has_space = self.wait_for_space(&mut full_since);
                    // An error ends only this connection: the client has gone, or the process has too many threads.
                    let _ = self.start_connection(stream, has_space, Arc::clone(answer));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_crowded.store(false, Ordering::Relaxed);
                    let _ = poll(&mut [PollFd::new(listener, PollFlags::IN)], Some(&STOP_CHECK));
                }
                // No file descriptor is free, for example. A crowded port closes its idle connections, which frees descriptors.
                Err(_) => {
                    self.is_crowded.store(true, Ordering::Relaxed);
                    std::thread::sleep(RETRY_INTERVAL);
                }
            }
        }
    }

    /// Waits until the port can serve one more connection. False: all connections stay busy, or the server stops. `full_since` lasts
    /// across calls, so that waiting clients share one `SPACE_TIMEOUT`.
    fn wait_for_space(&self, full_since: &mut Option<Instant>) -> bool {
        let limit = self.limits.connections_max;
        while !self.is_stopping.load(Ordering::Relaxed) {
            let mut open = self.open.lock();
            if self.limits.idle_timeout.is_none() && open.len() >= limit {
                // Health checks can't wait.
                let _ = open.pop_front().map(|oldest| oldest.stream.shutdown(Shutdown::Both));
            }
            let served = open.iter().filter(|it| !it.is_refused.load(Ordering::SeqCst)).count();
            // Refused connections need threads too, and may exceed the limit by a quarter.
            let can_start = open.len() <= limit + limit / 4;
            let has_idle = open.iter().any(|it| it.is_idle());
            drop(open);

            if can_start && served < limit {
                *full_since = None;
                return true;
            }
            // An idle connection will soon close, so the new client is refused only if no connection is idle.
            if can_start && !has_idle {
                let since = full_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= SPACE_TIMEOUT {
                    return false;
                }
            }
            self.is_crowded.store(true, Ordering::Relaxed);
            std::thread::sleep(SPACE_CHECK);
        }
        false
    }

    fn start_connection(
        self: &Arc<Self>,
        stream: TcpStream,
        has_space: bool,
        answer: Arc<Answer>,
    ) -> io::Result<()> {
        stream.set_nonblocking(false)?;
        stream.set_nodelay(true)?;
        // Finds clients whose machine has gone, also while they have nothing to send or to take.
        socket2::SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;

        let has_request = AtomicBool::new(false);
        let is_refused = AtomicBool::new(!has_space);
        let connection = Arc::new(Connection { stream: Arc::new(stream), has_request, is_refused });
        self.open.lock().push_back(Arc::clone(&connection));

        let port = Arc::clone(self);
        let own = Arc::clone(&connection);
        let serve = move || {
            // The client has gone, or was too slow.
            let _ = if has_space { port.serve(&own, &*answer) } else { port.refuse(&own, TOO_MANY) };
            port.remove(&own);
        };
        let thread = std::thread::Builder::new().name("http-request".to_owned()).stack_size(STACK_BYTES);
        if thread.spawn(serve).is_err() {
            self.remove(&connection);
            answer::refuse(&connection.stream, TOO_MANY)?;
        }
        Ok(())
    }

    fn remove(&self, connection: &Arc<Connection>) {
        self.open.lock().retain(|other| !Arc::ptr_eq(other, connection));
    }

    fn refuse(&self, connection: &Connection, refusal: Refusal) -> io::Result<()> {
        connection.is_refused.store(true, Ordering::SeqCst);
        answer::refuse(&connection.stream, refusal)?;
        answer::close(&connection.stream, &self.limits)
    }

    /// Answers the requests of a connection.
    fn serve(&self, connection: &Connection, answer: &Answer) -> io::Result<()> {
        let stream = &connection.stream;
        let limits = &self.limits;
        let incoming = Arc::new(Incoming::new(Reader::new(Arc::clone(stream))));
        let mut is_first = true;
        stream.set_write_timeout(Some(limits.timeout))?;
        loop {
            let head = incoming.next_request(limits, &self.is_crowded)?;
            connection.has_request.store(true, Ordering::SeqCst);
            let request = match head {
                Head::Complete(request) => request,
                Head::Invalid(refusal) => return self.refuse(connection, refusal),
                // Clients expect that an idle connection can close, but not a new one.
                Head::TooSlow { has_begun } if is_first || has_begun => {
                    return self.refuse(connection, TOO_MANY);
                }
                Head::TooSlow { .. } | Head::None => return Ok(()),
            };

            let is_last =
                limits.idle_timeout.is_none() || request.is_last || self.is_crowded.load(Ordering::Relaxed);
            let mut exchange = Exchange::new(request, Arc::clone(stream), Arc::clone(&incoming), is_last);
            answer(&mut exchange)?;
            if !exchange.is_reusable() {
                return answer::close(stream, limits);
            }
            if exchange.is_streamed() {
                stream.set_write_timeout(Some(limits.timeout))?;
            }
            connection.has_request.store(false, Ordering::SeqCst);
            is_first = false;
        }
    }
}

impl Connection {
    fn is_idle(&self) -> bool {
        !self.has_request.load(Ordering::SeqCst) && !self.is_refused.load(Ordering::SeqCst)
    }
}
