//! The clock, random numbers and polls that the client gets from a simulated machine.

use super::{Local, Machine, PollState};
use crate::sim::net::SimNet;
use crate::sim::program::tap::Tap;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tercet::base::clock::Clock;
use tercet::base::net::{Net, Token};
use tercet::client::system::{Poll, Stream, System, Wakeup};
use tercet::net::CredentialFiles;

impl Clock for Local<Rc<Machine>> {
    fn now_ns(&self) -> u64 {
        self.0.now_ns()
    }

    fn unix_ns(&self) -> u64 {
        self.0.now_ns()
    }
}

impl System for Local<Rc<Machine>> {
    fn random(&self) -> u64 {
        self.0.prng.borrow_mut().next_u64()
    }

    fn has_threads(&self) -> bool {
        false
    }

    fn open_poll(&self, _: Option<CredentialFiles>) -> io::Result<Box<dyn Poll>> {
        let descriptor = self.0.next_descriptor.replace(self.0.next_descriptor.get() + 1);
        self.0.polls.borrow_mut().insert(descriptor, PollState::default());
        Ok(Box::new(SimPoll { machine: Local(Rc::clone(&self.0)), descriptor }))
    }

    fn wait_for_any(&self, descriptors: &[BorrowedFd<'_>], _: Duration, timeout: Duration) -> io::Result<()> {
        let has_news = |polls: &BTreeMap<RawFd, PollState>, it: &BorrowedFd<'_>| {
            !polls[&it.as_raw_fd()].wakeups.is_empty()
        };
        self.0.wait_until(timeout, |polls| descriptors.iter().any(|it| has_news(polls, it)))
    }
}

struct SimPoll {
    machine: Local<Rc<Machine>>,
    descriptor: RawFd,
}

impl Poll for SimPoll {
    fn connect(&mut self, address: SocketAddr, token: Token) -> io::Result<Stream> {
        let machine = &self.machine.0;
        machine.check()?;
        let mut net = SimNet::new(Rc::clone(&machine.world), machine.owner(self.descriptor));
        let mut stream = net.connect(address, None)?;
        net.register(&mut stream, token)?;
        Ok(Box::new(Local(Tap::new(stream, token, Rc::clone(machine), net.expected_cluster().1))))
    }

    /// As with `epoll`, the events that nobody has taken go too.
    fn close(&mut self, mut stream: Stream) {
        let machine = &self.machine.0;
        let token = Token(stream.descriptor() as u32);
        stream.shutdown();
        machine.collect_wakeups();
        machine.polls.borrow_mut().entry(self.descriptor).and_modify(|poll| {
            poll.wakeups.retain(|wakeup| !matches!(wakeup, Wakeup::Socket(event) if event.token == token));
        });
    }

    fn wait(&mut self, timeout: Duration, wakeups: &mut Vec<Wakeup>) -> io::Result<()> {
        self.machine.0.wait_until(timeout, |polls| {
            polls.entry(self.descriptor).and_modify(|poll| wakeups.append(&mut poll.wakeups));
            !wakeups.is_empty()
        })
    }

    fn set_timer(&mut self, _: Duration) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn descriptor(&self) -> RawFd {
        self.descriptor
    }

    fn add(&self, other: RawFd) -> io::Result<()> {
        self.machine
            .0
            .polls
            .borrow_mut()
            .entry(other)
            .and_modify(|poll| poll.watcher = Some(self.descriptor));
        Ok(())
    }

    fn waker(&self) -> Option<Arc<mio::Waker>> {
        None
    }
}

impl Drop for SimPoll {
    fn drop(&mut self) {
        let machine = &self.machine.0;
        machine.polls.borrow_mut().remove(&self.descriptor);
        machine.world.borrow_mut().take_ready(machine.owner(self.descriptor));
    }
}
