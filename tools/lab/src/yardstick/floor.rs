//! The floor: the lowest latency that TCP allows on this machine.
//!
//! One node polls one socket, stores nothing, and reports how many bytes it has received. The client polls too.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use tercet::base::pace::Pace;
use tercet::base::prng::Prng;
use tercet::metrics::LatencyRecorder;

use super::client::{CHUNK_BYTES, DRAIN, Load, Measured, Reports, WINDOW, unless_blocked};
use super::node::connect;

/// The client remembers the start times of this many events. The subscriber can be behind the window.
const STARTS: u64 = 2 * WINDOW;

/// Serves one client until its connection closes. A subscriber connects second, and gets all bytes.
///
/// # Errors
/// A connection failed before the load.
pub fn serve(has_subscriber: bool) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    println!("{}", listener.local_addr()?);
    let accept = || listener.accept().and_then(|(stream, _)| stream.set_nodelay(true).map(|()| stream));
    let client = accept()?;
    let subscriber = has_subscriber.then(accept).transpose()?;
    client.set_nonblocking(true)?;
    // The client closes its connections at the end of the measurement, so an error is the normal end.
    let _ = answer(client, subscriber);
    Ok(())
}

fn answer(mut client: TcpStream, mut subscriber: Option<TcpStream>) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut received = 0_u64;
    loop {
        let length = read_available(&mut client, &mut chunk)?;
        if length == 0 {
            continue;
        }
        if let Some(subscriber) = &mut subscriber {
            subscriber.write_all(&chunk[..length])?;
        }
        received += length as u64;
        let mut report = &received.to_le_bytes()[..];
        while !report.is_empty() {
            report = &report[unless_blocked(client.write(report))?..];
        }
    }
}

/// Returns 0 if nothing has arrived. A closed connection is an error.
fn read_available(stream: &mut TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    match stream.read(buffer) {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        read => unless_blocked(read),
    }
}

/// The events that have been acknowledged, or those that the subscriber has.
struct Arrivals {
    count: u64,
    latency: LatencyRecorder,
}

impl Arrivals {
    fn new() -> Self {
        Self { count: 0, latency: LatencyRecorder::new() }
    }

    /// Records the events before `count` that are new. `starts` has their start times.
    fn advance(&mut self, count: u64, now: Duration, starts: &[Duration], load: &Load) {
        let starts = (self.count..count).map(|event| starts[(event % STARTS) as usize]);
        for start in starts.filter(|start| *start >= load.warmup) {
            self.latency.record_ns(now.saturating_sub(start).as_nanos() as u64);
        }
        self.count = count;
    }
}

/// Sends each event at its time, and never sleeps. Without a rate, latency counts from the send. Calls `mark` at the start
/// and at the end of the measurement.
///
/// # Errors
/// The node did not answer all events.
pub fn measure(
    load: &Load,
    node: SocketAddr,
    has_subscriber: bool,
    mut mark: impl FnMut(),
) -> io::Result<Measured> {
    let open = || connect(&node).and_then(|stream| stream.set_nonblocking(true).map(|()| stream));
    let mut stream = open()?;
    let mut subscriber = has_subscriber.then(open).transpose()?;
    let mut bytes = vec![0; CHUNK_BYTES];
    let mut inbox = vec![0; CHUNK_BYTES];
    Prng::new(1).fill(&mut bytes);
    let pace = load.rate.map(Pace::new);
    let end = load.warmup + load.duration;
    let mut starts = vec![Duration::ZERO; STARTS as usize];
    let mut reports = Reports::default();
    let mut acks = Arrivals::new();
    let mut deliveries = Arrivals::new();
    let mut started = 0;
    let mut sent_bytes = 0;
    let mut delivered_bytes = 0;
    let mut acknowledged = 0;
    let mut marks = [load.warmup, end].into_iter().peekable();
    let start = Instant::now();
    loop {
        let now = start.elapsed();
        if marks.next_if(|at| now >= *at).is_some() {
            mark();
            continue;
        }
        let due = match pace {
            Some(pace) => pace.due_before(now.min(end).as_nanos() as u64),
            None if now < end => u64::MAX,
            None => started,
        };
        let finished = if has_subscriber { acks.count.min(deliveries.count) } else { acks.count };
        if now >= end && finished >= due {
            let end_to_end = has_subscriber.then_some(deliveries.latency);
            return Ok(Measured { acknowledged, latency: acks.latency, end_to_end });
        }
        if now >= end + DRAIN {
            return Err(io::Error::other(format!(
                "the node answered only {finished} of {due} events in time"
            )));
        }
        while started < due.min(acks.count + load.window).min(finished + STARTS) {
            starts[(started % STARTS) as usize] =
                pace.map_or(now, |pace| Duration::from_nanos(pace.due_ns(started)));
            started += 1;
        }
        if started * load.size > sent_bytes {
            let length = (started * load.size - sent_bytes).min(bytes.len() as u64) as usize;
            sent_bytes += unless_blocked(stream.write(&bytes[..length]))? as u64;
        }
        let count = reports.read(&mut stream)? / load.size;
        let now = start.elapsed();
        if (load.warmup..end).contains(&now) {
            acknowledged += count - acks.count;
        }
        acks.advance(count, now, &starts, load);
        if let Some(subscriber) = &mut subscriber {
            delivered_bytes += read_available(subscriber, &mut inbox)? as u64;
            deliveries.advance(delivered_bytes / load.size, start.elapsed(), &starts, load);
        }
    }
}
