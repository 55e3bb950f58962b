//! The system calls of a program that polls.

use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, RawFd};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tercet_core::base::clock::Clock;
use tercet_core::base::net::{NetStream, Token};
use tercet_core::net::CredentialFiles;

use super::fake::FakeCluster;
use super::subscriber::fill;
use super::wait_for_end;
use crate::links::DIRECT_READS_NS;
use crate::system::{Os, Poll, Stream, System, Wakeup};
use crate::{Cluster, Event, Publisher, Readable, StartAt, arm};

#[derive(Clone, Copy, Default, Debug)]
struct Counts {
    now_ns: u64,
    polls: usize,
    writes: usize,
    empty_reads: usize,
    ends: usize,
}

/// A part of the operating system whose calls are counted. Only the test moves its clock.
#[derive(Debug)]
struct Counted<T>(T, Arc<Mutex<Counts>>);

impl<T> Counted<T> {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.1.lock().unwrap()
    }

    fn take_counts(&self) -> Counts {
        let mut counts = self.counts();
        let now_ns = counts.now_ns;
        std::mem::replace(&mut counts, Counts { now_ns, ..Counts::default() })
    }
}

impl Clock for Counted<Os> {
    fn now_ns(&self) -> u64 {
        self.counts().now_ns
    }

    fn unix_ns(&self) -> u64 {
        self.0.unix_ns()
    }
}

impl System for Counted<Os> {
    fn random(&self) -> u64 {
        self.0.random()
    }

    fn has_threads(&self) -> bool {
        false
    }

    fn open_poll(&self, certificate: Option<CredentialFiles>) -> io::Result<Box<dyn Poll>> {
        Ok(Box::new(Counted(self.0.open_poll(certificate)?, Arc::clone(&self.1))))
    }
}

impl Poll for Counted<Box<dyn Poll>> {
    fn connect(&mut self, address: SocketAddr, token: Token) -> io::Result<Stream> {
        Ok(Box::new(Counted(self.0.connect(address, token)?, Arc::clone(&self.1))))
    }

    fn close(&mut self, _: Stream) {}

    fn wait(&mut self, timeout: Duration, wakeups: &mut Vec<Wakeup>) -> io::Result<()> {
        self.counts().polls += 1;
        self.0.wait(timeout, wakeups)
    }

    fn set_timer(&mut self, after: Duration) -> io::Result<()> {
        self.0.set_timer(after)
    }

    fn descriptor(&self) -> RawFd {
        self.0.descriptor()
    }

    fn add(&self, other: RawFd) -> io::Result<()> {
        self.0.add(other)
    }

    fn waker(&self) -> Option<Arc<mio::Waker>> {
        self.0.waker()
    }
}

impl Read for Counted<Stream> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(out);
        self.counts().empty_reads += usize::from(read.is_err());
        self.counts().ends += usize::from(matches!(read, Ok(0)));
        read
    }
}

impl Write for Counted<Stream> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.counts().writes += 1;
        self.0.write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl NetStream for Counted<Stream> {
    fn poll_connected(&mut self) -> io::Result<bool> {
        self.0.poll_connected()
    }

    fn peer_label(&self) -> String {
        self.0.peer_label()
    }

    fn shutdown(&mut self) {
        self.0.shutdown();
    }
}

fn start_counted() -> (FakeCluster, Cluster, Arc<Counted<Os>>) {
    let nodes = FakeCluster::start(1);
    let system = Arc::new(Counted(Os(Instant::now()), Arc::default()));
    let client = Cluster { system: Arc::clone(&system) as Arc<dyn System>, ..nodes.client() };
    (nodes, client, system)
}

fn count_acks(publisher: &mut Publisher) -> usize {
    publisher.poll(Duration::ZERO).unwrap().count()
}

#[test]
fn polling_publisher_reads_directly() {
    wait_for_end(|| {
        let (_nodes, client, system) = start_counted();
        let mut publisher = client.publisher("p").unwrap();
        count_acks(&mut publisher);
        system.take_counts();
        for _ in 0..10 {
            // The second event leaves with the next poll.
            publisher.send(Event::new("t", "1")).unwrap();
            publisher.send(Event::new("t", "2")).unwrap();
            while publisher.in_flight() > 0 {
                count_acks(&mut publisher);
            }
        }
        let counts = system.take_counts();
        assert_eq!((counts.polls, counts.writes), (0, 20));

        system.counts().now_ns += DIRECT_READS_NS;
        count_acks(&mut publisher);
        count_acks(&mut publisher);
        assert_eq!(system.take_counts().polls, 1, "other connections get their turn");
    });
}

#[test]
fn polling_subscriber_reads_directly() {
    wait_for_end(|| {
        let (nodes, client, system) = start_counted();
        let mut subscriber = client.subscribe(StartAt::Earliest, "").unwrap();
        assert_eq!(subscriber.next(Duration::ZERO), Ok(None));
        system.take_counts();
        fill(&nodes, 1, 1);
        nodes.deliver(0);
        while subscriber.next(Duration::ZERO).unwrap().is_none() {}
        assert_eq!(system.take_counts().polls, 0);
    });
}

#[test]
fn event_loop_gets_a_whole_turn() {
    wait_for_end(|| {
        let (_nodes, client, _) = start_counted();
        let mut publisher = client.publisher("p").unwrap();
        count_acks(&mut publisher);
        publisher.waker().wake().unwrap();
        arm(&mut publisher).unwrap();
        count_acks(&mut publisher);
        assert!(!Readable::new(publisher.as_fd()).is_ready());
    });
}

#[test]
fn waiting_call_makes_no_empty_read() {
    wait_for_end(|| {
        let (_nodes, client, system) = start_counted();
        let mut publisher = client.publisher("p").unwrap();
        system.take_counts();
        for _ in 0..10 {
            publisher.publish(Event::new("t", "")).unwrap();
        }
        assert_eq!(system.take_counts().empty_reads, 0);
    });
}

#[test]
fn end_behind_an_answer_is_noticed() {
    wait_for_end(|| {
        let (nodes, client, system) = start_counted();
        let mut publisher = client.publisher("p").unwrap();
        publisher.send(Event::new("t", "")).unwrap();
        nodes.wait("the event", |state| state.log.len() == 1);
        nodes.cut(1);
        while system.counts().ends == 0 {
            arm(&mut publisher).unwrap();
            count_acks(&mut publisher);
        }
    });
}

#[test]
fn no_delay_writes_each_event() {
    for (no_delay, writes) in [(false, 1), (true, 10)] {
        let (_nodes, client, system) = start_counted();
        let mut publisher = client.publisher("p").unwrap();
        publisher.set_no_delay(no_delay);
        system.take_counts();
        for _ in 0..10 {
            publisher.send(Event::new("t", "")).unwrap();
        }
        assert_eq!(system.take_counts().writes, writes);
    }
}
