//! The machine of a program that uses the real client (decision 0025). The program is a coroutine: when the client waits, the
//! simulation continues.

mod system;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::RawFd;
use std::panic::RefUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corosensei::{Coroutine, Yielder};

use super::Record;
use crate::sim::net::{Causes, Host, Owner, SharedWorld};
use tercet::base::ids::{ClusterId, NodeId};
use tercet::base::prng::Prng;
use tercet::client::system::{System, Wakeup};

/// No real descriptor has such a number.
const FIRST_DESCRIPTOR: RawFd = 1 << 30;
/// With more polls in a row that don't wait, the client would use a whole core.
const BUSY_POLLS_MAX: u32 = 200_000;

/// What a program waits for.
#[derive(Clone, Copy)]
struct Wait {
    until_ns: u64,
    is_polling: bool,
}

#[derive(Default)]
struct PollState {
    wakeups: Vec<Wakeup>,
    /// This poll wakes up too.
    watcher: Option<RawFd>,
}

pub struct Machine {
    world: SharedWorld,
    host: Host,
    prng: RefCell<Prng>,
    polls: RefCell<BTreeMap<RawFd, PollState>>,
    next_descriptor: Cell<RawFd>,
    busy_polls: Cell<u32>,
    yielder: Cell<*const Yielder<(), Wait>>,
    /// The program has crashed. The client still runs its code for the end, but each call of the system fails.
    is_down: Cell<bool>,
    /// It never starts again.
    is_killed: Cell<bool>,
    pub record: RefCell<Record>,
}

impl Machine {
    pub fn now_ns(&self) -> u64 {
        self.world.borrow().now_ns()
    }

    pub fn only_server(&self) -> Option<std::net::SocketAddr> {
        self.world.borrow().only_server.filter(|(host, _)| *host == self.host).map(|(_, server)| server)
    }

    pub fn is_slow(&self) -> bool {
        self.world.borrow().client_timeout_ns > tercet::base::clock::NS_PER_S
    }

    /// `None` until a node has sent the id to a client.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.world.borrow().cluster_id
    }

    pub fn id_before_restore(&self) -> Option<ClusterId> {
        self.world.borrow().former_ids.last().copied().flatten()
    }

    pub fn causes(&self) -> Causes {
        self.world.borrow().causes
    }

    pub fn between(&self, low: u64, high: u64) -> u64 {
        self.prng.borrow_mut().between(low, high)
    }

    pub fn chance(&self, per_million: u64) -> bool {
        self.prng.borrow_mut().chance(per_million)
    }

    pub fn system(self: &Rc<Self>) -> Arc<dyn System> {
        Arc::new(Local(Rc::clone(self)))
    }

    pub fn delay_requests(&self, node: NodeId, delay_ns: u64) {
        let until_ns = self.now_ns() + delay_ns;
        self.world.borrow_mut().clog(self.host, node.0, until_ns);
    }

    pub fn crash(&self) {
        self.is_down.set(true);
    }

    /// False: the program was killed.
    pub fn restart(&self) -> bool {
        self.is_down.set(self.is_killed.get());
        !self.is_killed.get()
    }

    pub fn check(&self) -> io::Result<()> {
        let is_down = self.is_down.get() || std::thread::panicking();
        if is_down { Err(io::Error::other("the program has crashed")) } else { Ok(()) }
    }

    /// Returns at once after a crash.
    pub fn sleep(&self, duration_ns: u64) {
        self.suspend(Wait { until_ns: self.now_ns() + duration_ns, is_polling: false });
    }

    fn suspend(&self, wait: Wait) {
        if self.check().is_ok() {
            self.busy_polls.set(0);
            // SAFETY: only the program calls this. Its coroutine has set the pointer, and the yielder exists until that ends.
            unsafe { &*self.yielder.get() }.suspend(wait);
        }
    }

    const fn owner(&self, descriptor: RawFd) -> Owner {
        (self.host, descriptor as u32)
    }

    /// Waits for news of the network, until `has_news` is content or the time is over.
    fn wait_until(
        &self,
        timeout: Duration,
        mut has_news: impl FnMut(&mut BTreeMap<RawFd, PollState>) -> bool,
    ) -> io::Result<()> {
        let until_ns = self.now_ns().saturating_add(timeout.as_nanos().try_into().unwrap_or(u64::MAX));
        let busy_polls = self.busy_polls.replace(self.busy_polls.get() + 1);
        assert!(busy_polls < BUSY_POLLS_MAX, "a client polls again and again, and never waits");
        loop {
            self.check()?;
            self.collect_wakeups();
            if has_news(&mut self.polls.borrow_mut()) || self.now_ns() >= until_ns {
                return Ok(());
            }
            self.suspend(Wait { until_ns, is_polling: true });
        }
    }

    /// Passes the news of the network to all polls.
    fn collect_wakeups(&self) {
        let mut polls = self.polls.borrow_mut();
        let mut watchers = Vec::new();
        for (descriptor, poll) in &mut *polls {
            let events = self.world.borrow_mut().take_ready(self.owner(*descriptor));
            watchers.extend(poll.watcher.filter(|_| !events.is_empty()));
            poll.wakeups.extend(events.into_iter().map(Wakeup::Socket));
        }
        for watcher in watchers {
            polls.entry(watcher).and_modify(|poll| poll.wakeups.push(Wakeup::OtherPoll));
        }
    }
}

/// Gives a value of the simulation the `Send` and `Sync` that the client's traits require.
pub struct Local<T>(pub T);

// SAFETY: a client on this system starts no threads, and its program is a coroutine on the thread of the simulation.
unsafe impl<T> Send for Local<T> {}
// SAFETY: as above.
unsafe impl<T> Sync for Local<T> {}
impl<T> RefUnwindSafe for Local<T> {}

impl<T> std::fmt::Debug for Local<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Simulated")
    }
}

/// A running program. Dropping it kills it.
pub struct Process {
    pub machine: Rc<Machine>,
    coroutine: Coroutine<(), Wait, ()>,
    wait: Wait,
}

impl Process {
    /// `main` must return when [`Machine::restart`] says so.
    pub fn new(
        world: SharedWorld,
        host: Host,
        prng: Prng,
        record: Record,
        main: impl FnOnce(&Rc<Machine>) + 'static,
    ) -> Self {
        let wait = Wait { until_ns: world.borrow().now_ns(), is_polling: false };
        let machine = Rc::new(Machine {
            world,
            host,
            prng: RefCell::new(prng),
            polls: RefCell::default(),
            next_descriptor: Cell::new(FIRST_DESCRIPTOR),
            busy_polls: Cell::new(0),
            yielder: Cell::new(std::ptr::null()),
            is_down: Cell::new(false),
            is_killed: Cell::new(false),
            record: RefCell::new(record),
        });
        let own = Rc::clone(&machine);
        let coroutine = Coroutine::new(move |yielder: &Yielder<(), Wait>, ()| {
            own.yielder.set(yielder);
            main(&own);
        });
        Self { machine, coroutine, wait }
    }

    pub const fn next_due_ns(&self) -> u64 {
        self.wait.until_ns
    }

    /// Runs the program until its next wait, if the current one is over.
    pub fn turn(&mut self, now_ns: u64) {
        let has_news = || self.machine.world.borrow().host_is_ready(self.machine.host);
        if now_ns >= self.wait.until_ns || (self.wait.is_polling && has_news()) {
            self.wait = self.coroutine.resume(()).as_yield().expect("a program ends only when it is killed");
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.machine.is_killed.set(true);
        self.machine.crash();
        if !self.coroutine.done() {
            // Nothing waits any more, so it runs to its end.
            self.coroutine.resume(());
        }
    }
}
