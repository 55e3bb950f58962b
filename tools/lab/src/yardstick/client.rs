//! The load generator. An event is a number of bytes, and its latency counts from the time at which it was due.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tercet::base::pace::{Pace, SendTimes};
use tercet::base::prng::Prng;
use tercet::metrics::LatencyRecorder;

/// As in `tercet bench`: the most events in flight.
pub const WINDOW: u64 = 16_384;
/// The most bytes in one write.
pub const CHUNK_BYTES: usize = 128 << 10;
const WAIT: Duration = Duration::from_millis(100);
/// The longest wait for the last reports.
pub const DRAIN: Duration = Duration::from_secs(10);

pub struct Load {
    /// Events per second. `None`: as many as the window allows.
    pub rate: Option<f64>,
    /// `None`: natural batches.
    pub send_interval: Option<Duration>,
    /// The most events in flight.
    pub window: u64,
    pub size: u64,
    pub warmup: Duration,
    pub duration: Duration,
}

pub struct Measured {
    /// Events acknowledged during the measurement.
    pub acknowledged: u64,
    /// Three nodes measure it only with a rate.
    pub latency: LatencyRecorder,
    /// The latency to a subscriber.
    pub end_to_end: Option<LatencyRecorder>,
}

/// Sends events and reads reports. Calls `mark` at the start and at the end of the measurement.
///
/// # Errors
/// The leader closed the connection.
pub fn run(load: &Load, leader: SocketAddr, mut mark: impl FnMut()) -> io::Result<Measured> {
    let mut stream = TcpStream::connect(leader)?;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    let mut bytes = vec![0; CHUNK_BYTES];
    // Random bytes do not compress.
    Prng::new(1).fill(&mut bytes);
    let pace = load.rate.map(Pace::new);
    let end = load.warmup + load.duration;
    let mut measured = Measured { acknowledged: 0, latency: LatencyRecorder::new(), end_to_end: None };
    let mut reports = Reports::default();
    let start = Instant::now();
    let mut sent_bytes = 0;
    let mut acknowledged = 0;
    let mut send_times = SendTimes::new(load.send_interval);
    let mut due = 0;
    let mut marks = [load.warmup, end].into_iter().peekable();
    loop {
        let elapsed = start.elapsed();
        if marks.next_if(|at| elapsed >= *at).is_some() {
            mark();
        }
        let now_due = pace.map_or(u64::MAX, |pace| pace.due_before(elapsed.min(end).as_nanos() as u64));
        if now_due > due && elapsed >= send_times.next().min(end) {
            due = now_due;
            send_times.note_send(elapsed);
        }
        // The last events count too, so wait for their acknowledgements.
        if elapsed >= end && (pace.is_none() || acknowledged >= due || elapsed >= end + DRAIN) {
            return Ok(measured);
        }
        let due_bytes = due.min(acknowledged + load.window) * load.size;
        if due_bytes > sent_bytes {
            let length = (due_bytes - sent_bytes).min(bytes.len() as u64) as usize;
            sent_bytes += unless_blocked(stream.write(&bytes[..length]))? as u64;
        }
        let next = pace.map_or(WAIT, |pace| {
            let at = Duration::from_nanos(pace.due_ns(due)).max(send_times.next());
            if elapsed < end { at.saturating_sub(start.elapsed()) } else { WAIT }
        });
        wait(&stream, due_bytes > sent_bytes, next.min(WAIT))?;
        let first = acknowledged;
        acknowledged = reports.read(&mut stream)? / load.size;
        let now = start.elapsed();
        if acknowledged > first {
            send_times.note_ack(now);
        }
        if (load.warmup..end).contains(&now) {
            measured.acknowledged += acknowledged - first;
        }
        for due_ns in pace.iter().flat_map(|pace| (first..acknowledged).map(move |event| pace.due_ns(event)))
        {
            let due = Duration::from_nanos(due_ns);
            if due >= load.warmup {
                measured.latency.record_ns(now.saturating_sub(due).as_nanos() as u64);
            }
        }
    }
}

/// Waits for a report, for the time of the next event, or until the stream accepts more.
fn wait(stream: &TcpStream, has_more: bool, time: Duration) -> io::Result<()> {
    let events = if has_more { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
    let time = Timespec { tv_sec: 0, tv_nsec: i64::from(time.subsec_nanos()) };
    poll(&mut [PollFd::new(stream, events)], Some(&time))?;
    Ok(())
}

pub fn unless_blocked(moved: io::Result<usize>) -> io::Result<usize> {
    match moved {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        moved => moved,
    }
}

/// The reports of the leader: each is the number of stored bytes, in 8 bytes.
#[derive(Default)]
pub struct Reports {
    last: u64,
    unread: Vec<u8>,
}

impl Reports {
    /// Reads what has arrived, and returns the last report.
    pub fn read(&mut self, stream: &mut TcpStream) -> io::Result<u64> {
        let mut buffer = [0; 4096];
        let length = unless_blocked(stream.read(&mut buffer))?;
        self.unread.extend_from_slice(&buffer[..length]);
        let (reports, _) = self.unread.as_chunks();
        self.last = reports.last().map_or(self.last, |report| u64::from_le_bytes(*report));
        self.unread.drain(..reports.len() * 8);
        Ok(self.last)
    }
}
