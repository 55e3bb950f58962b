//! Programs that fork, and programs that end calls themselves.

use std::assert_matches;
use std::ffi::c_int;
use std::time::{Duration, Instant};

use super::fake::{FakeCluster, dead_address};
use super::publisher::{TIMEOUT, assert_log, publish_range};
use crate::{Cluster, Error, Event, Publisher, SharedPublisher, StartAt, Subscriber, wait};

// SAFETY: the signatures are those of POSIX.
unsafe extern "C" {
    fn fork() -> c_int;
    fn waitpid(child: c_int, status: *mut c_int, options: c_int) -> c_int;
    fn _exit(status: c_int) -> !;
}

/// Runs this in a forked child, and returns its exit code.
fn in_child(work: impl FnOnce() -> u8) -> c_int {
    // SAFETY: the child has one thread, takes no lock of the parent's other threads except the allocator's, which the C library
    // keeps usable, and ends without running any code of the parent.
    unsafe {
        let child = fork();
        if child == 0 {
            _exit(work().into());
        }
        let mut status = 0;
        assert_eq!(waitpid(child, &raw mut status, 0), child);
        status >> 8
    }
}

/// Number of open sockets, and of other descriptors without a file, such as polls.
fn descriptors() -> (usize, usize) {
    let count = |kind| {
        let found = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        let targets = found.filter_map(|entry| std::fs::read_link(entry.path()).ok());
        targets.filter(|target| target.to_string_lossy().starts_with(kind)).count()
    };
    (count("socket"), count("anon_inode"))
}

/// What went wrong in the child: 1: calls work, 2: it can wake the parent, 4: a new client fails, 8: connections are open.
fn use_in_child(cluster: &Cluster, clients: (Publisher, Subscriber, SharedPublisher)) -> u8 {
    let (mut publisher, mut subscriber, shared) = clients;
    let event = Event::new("t", "");
    let errors = [
        publisher.publish(event).err(),
        publisher.send(event).err(),
        publisher.flush().err(),
        publisher.poll(TIMEOUT).map(Iterator::count).err(),
        shared.publish(event).err(),
        shared.flush().err(),
        subscriber.next(TIMEOUT).err(),
        wait(&mut [&mut publisher, &mut subscriber], TIMEOUT).and_then(|()| publisher.flush()).err(),
    ];
    let calls_work = errors.iter().any(|error| *error != Some(Error::Forked));
    let wakes = publisher.waker().wake().is_ok() || publisher.in_flight() > 0;
    let is_lost = cluster.last_offset().is_err();
    let before = descriptors();
    drop((publisher, subscriber, shared));
    let after = descriptors();
    let is_open = before.0 - after.0 != 3 || before.1 - after.1 < 3 * 3;
    u8::from(calls_work) + 2 * u8::from(wakes) + 4 * u8::from(is_lost) + 8 * u8::from(is_open)
}

#[test]
fn child_leaves_the_connections_to_its_parent() {
    let [one, other] = [(); 2].map(|()| FakeCluster::start(1));
    super::subscriber::fill(&one, 2, 1);
    let mut sent = 0;
    let mut open = 0;
    // The publishers' threads wait for the network, look now and then, or sleep.
    for pause in [0, 1, 5].repeat(8) {
        let mut clients = (
            one.client().anonymous_publisher().unwrap(),
            one.client().subscribe(StartAt::Earliest, "").unwrap(),
            other.client().anonymous_publisher().unwrap().into_shared(),
        );
        publish_range(&mut clients.0, sent + 1, sent + 3);
        clients.2.send(Event::new("t", &(sent + 1).to_le_bytes())).unwrap();
        clients.1.next(TIMEOUT).unwrap().unwrap();
        std::thread::sleep(Duration::from_millis(pause));
        // SAFETY: the child has a copy of the clients, and never uses the original.
        let code = in_child(|| use_in_child(&one.client(), unsafe { std::ptr::read(&raw const clients) }));
        assert_eq!(code & 7, 0, "1: calls work, 2: it can wake the parent, 4: a new client fails");
        open += code / 8;
        publish_range(&mut clients.0, sent + 4, sent + 4);
        clients.0.close().unwrap();
        assert_eq!(clients.1.next(TIMEOUT).unwrap().unwrap().offset, 2);
        clients.2.flush().unwrap();
        for n in sent + 2..=sent + 4 {
            clients.2.publish(Event::new("t", &n.to_le_bytes())).unwrap();
        }
        sent += 4;
    }
    assert_log(&one, sent);
    assert_log(&other, sent);
    // Only if a thread is at work during the fork, the child leaves the connections open.
    assert!(open < 24, "the child always left connections open");
}

/// The standard library's random state is copied by a fork.
#[test]
fn anonymous_publishers_of_forked_processes_have_different_names() {
    let cluster = FakeCluster::start(1);
    drop(cluster.client().anonymous_publisher().unwrap());
    // One byte of each name.
    let names = [(); 5].map(|()| {
        in_child(|| {
            let publisher = cluster.client().anonymous_publisher().unwrap();
            format!("{publisher:?}").bytes().fold(1, |sum: u8, byte| sum.wrapping_mul(31).wrapping_add(byte))
        })
    });
    assert!(names.iter().any(|name| *name != names[0]), "{names:?}");
}

/// A program that is stopped soon. Its check runs only on this thread.
fn stopping(client: Cluster) -> Cluster {
    let thread = std::thread::current().id();
    let started = Instant::now();
    client.with_timeout(Duration::MAX).with_check(move || {
        assert_eq!(std::thread::current().id(), thread);
        started.elapsed() < Duration::from_millis(150)
    })
}

#[test]
fn program_can_end_every_call() {
    let nobody = Cluster::at(&[dead_address()]).unwrap();
    assert_eq!(stopping(nobody.clone()).publisher("p").err(), Some(Error::Interrupted));
    assert_eq!(stopping(nobody.clone()).subscribe(StartAt::Latest, "").err(), Some(Error::Interrupted));
    assert_eq!(stopping(nobody).members().err(), Some(Error::Interrupted));

    let cluster = FakeCluster::start(1);
    let mut subscriber = stopping(cluster.client()).subscribe(StartAt::Latest, "").unwrap();
    assert_eq!(subscriber.next(Duration::MAX).err(), Some(Error::Interrupted));

    cluster.state().ack_limit = 0;
    let is_taken = |error: Option<Error>| {
        let reason = Box::new(Error::Interrupted);
        assert_matches!(&error, Some(Error::NotAcknowledged { reason: found, .. }) if *found == reason);
    };
    let event = Event::new("t", "");
    let mut publisher = stopping(cluster.client()).publisher("p").unwrap().with_window(2);
    is_taken(publisher.publish(event).err());
    publisher.send(event).unwrap();
    assert_eq!(publisher.send(event), Err(Error::Interrupted), "the window is full");
    assert_eq!(publisher.flush(), Err(Error::Interrupted));
    assert_eq!(publisher.poll(Duration::MAX).map(Iterator::count), Err(Error::Interrupted));
    let reason = Box::new(Error::Interrupted);
    assert_eq!(publisher.close(), Err(Error::NotFlushed { waiting: 2, reason }));
    let shared = stopping(cluster.client()).publisher("p").unwrap().into_shared();
    is_taken(shared.publish(event).err());
    assert_eq!(shared.flush(), Err(Error::Interrupted));
}
