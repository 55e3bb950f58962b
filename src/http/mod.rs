//! An HTTP/1.1 server with a thread for each connection. The node's monitoring port and `tercet web` use it.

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
use self::reader::{Incoming, Reader};
pub use self::request::Request;
#[cfg(feature = "cli")]
pub use self::request::decode_path;
use crate::net::{BindError, bind_listener};

/// After a failure to accept a connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);
/// How often the server checks whether it has to stop.
const STOP_CHECK: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub connections_max: usize,
    pub head_bytes_max: usize,
    /// A client has so long to send the head of its request. It can pause so long while it sends the rest, or takes the answer.
    pub timeout: Duration,
    /// A connection without a request stays open for so long. `None`: a connection has one request, and a new connection can
    /// end it.
    pub idle_timeout: Option<Duration>,
}

/// An open port. It closes when this is dropped.
#[derive(Debug)]
pub struct HttpServer {
    is_stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    open: Open,
}

#[derive(Debug)]
struct Connection {
    number: u64,
    stream: Arc<TcpStream>,
    has_request: Arc<AtomicBool>,
}

/// The open connections, the oldest first.
type Open = Arc<Mutex<VecDeque<Connection>>>;

impl HttpServer {
    /// Calls `answer` for each request, in the thread of its connection. It must answer, or return an error, which closes the
    /// connection.
    pub fn start(
        listen: SocketAddr,
        limits: Limits,
        answer: impl Fn(&mut Exchange) -> io::Result<()> + Send + Sync + 'static,
    ) -> Result<Self, BindError> {
        let listener = TcpListener::from(OwnedFd::from(bind_listener(listen)?));
        let (is_stopping, open) = (Arc::new(AtomicBool::new(false)), Open::default());
        let server = Port { limits, open: Arc::clone(&open), answer: Arc::new(answer) };
        let flag = Arc::clone(&is_stopping);
        let thread = std::thread::Builder::new()
            .name("http".to_owned())
            .spawn(move || server.accept_until(&flag, &listener))
            .map_err(|source| BindError::Other { address: listen, source })?;
        Ok(Self { is_stopping, thread: Some(thread), open })
    }

    /// Accepts no more requests, and waits until all are answered, at most until `deadline`.
    pub fn finish(mut self, deadline: Instant) {
        self.stop();
        loop {
            let mut is_idle = true;
            for connection in self.open.lock().iter() {
                if connection.has_request.load(Ordering::SeqCst) {
                    is_idle = false;
                } else {
                    let _ = connection.stream.shutdown(Shutdown::Both);
                }
            }
            if is_idle || Instant::now() >= deadline {
                return;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn stop(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.stop();
    }
}

struct Port<F> {
    limits: Limits,
    open: Open,
    answer: Arc<F>,
}

impl<F: Fn(&mut Exchange) -> io::Result<()> + Send + Sync + 'static> Port<F> {
    fn accept_until(&self, is_stopping: &AtomicBool, listener: &TcpListener) {
        let mut accepted = 0;
        while !is_stopping.load(Ordering::Relaxed) {
            let _ = poll(&mut [PollFd::new(listener, PollFlags::IN)], Some(&STOP_CHECK));
            loop {
                match listener.accept() {
                    Ok((stream, _)) => {
                        accepted += 1;
                        // The client has gone, or the process has too many files or threads.
                        let _ = self.start_connection(stream, accepted);
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    // No file descriptor is free, for example.
                    Err(_) => {
                        std::thread::sleep(RETRY_INTERVAL);
                        break;
                    }
                }
            }
        }
    }

    fn start_connection(&self, stream: TcpStream, number: u64) -> io::Result<()> {
        stream.set_nonblocking(false)?;
        stream.set_nodelay(true)?;
        // Finds clients whose machine has gone, also while they have nothing to send or to take.
        socket2::SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
        let (stream, has_request) = (Arc::new(stream), Arc::new(AtomicBool::new(false)));
        let connection =
            Connection { number, stream: Arc::clone(&stream), has_request: Arc::clone(&has_request) };
        if !self.make_space(connection) {
            return answer::refuse(&stream, "503 Service Unavailable", "too many connections are open");
        }
        let (limits, open, answer) = (self.limits, Arc::clone(&self.open), Arc::clone(&self.answer));
        let serve = move || {
            // The client has gone, or was too slow.
            let _ = serve(&stream, &limits, &has_request, &*answer);
            open.lock().retain(|other| other.number != number);
        };
        let started = std::thread::Builder::new().name("http-request".to_owned()).spawn(serve);
        if started.is_err() {
            self.open.lock().retain(|other| other.number != number);
        }
        started.map(drop)
    }

    /// Idle connections must not keep others from an answer, so the oldest one closes. False: all are in use.
    fn make_space(&self, new: Connection) -> bool {
        let mut open = self.open.lock();
        if open.len() >= self.limits.connections_max {
            let can_close = |connection: &Connection| {
                self.limits.idle_timeout.is_none() || !connection.has_request.load(Ordering::SeqCst)
            };
            let Some(oldest) = open.iter().position(can_close).and_then(|at| open.remove(at)) else {
                return false;
            };
            let _ = oldest.stream.shutdown(Shutdown::Both);
        }
        open.push_back(new);
        true
    }
}

/// Answers the requests of a connection.
fn serve(
    stream: &Arc<TcpStream>,
    limits: &Limits,
    has_request: &AtomicBool,
    answer: &impl Fn(&mut Exchange) -> io::Result<()>,
) -> io::Result<()> {
    let incoming = Arc::new(Incoming::new(Reader::new(Arc::clone(stream))));
    loop {
        // A stream has none.
        stream.set_write_timeout(Some(limits.timeout))?;
        let head = incoming.next_request(limits)?;
        has_request.store(true, Ordering::SeqCst);
        let request = match head {
            Ok(Some(request)) => request,
            Ok(None) => return Ok(()),
            Err(reason) => {
                answer::refuse(stream, "400 Bad Request", reason)?;
                return answer::close(stream, limits);
            }
        };
        let is_last = limits.idle_timeout.is_none() || request.is_last;
        let mut exchange = Exchange::new(request, Arc::clone(stream), Arc::clone(&incoming), is_last);
        answer(&mut exchange)?;
        if !exchange.is_reusable() {
            return answer::close(stream, limits);
        }
        has_request.store(false, Ordering::SeqCst);
    }
}
