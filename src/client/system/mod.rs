//! What a client needs from the operating system: time, random numbers and connections. The simulator implements these traits
//! too, so it can run the real client (decision 0025).

mod os;
mod poll_timeout;
pub(super) mod process;
mod spin;

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, RawFd};
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub(super) use self::os::Os;
pub use self::os::boot_ns;
pub(super) use self::spin::{spin_until, wait_for_any};
use tercet_core::base::clock::Clock;
use tercet_core::base::net::{NetStream, Readiness, Token};
use tercet_core::net::CredentialFiles;

pub type Stream = Box<dyn NetStream + Send + Sync>;

pub trait System: Clock + Debug + Send + Sync + RefUnwindSafe {
    fn random(&self) -> u64;

    /// Like [`Clock::now_ns`], but it also counts while the machine is suspended.
    fn boot_ns(&self) -> u64 {
        self.now_ns()
    }

    /// The machine and the process, for people.
    fn describe_process(&self) -> String {
        String::new()
    }

    /// False: clients start no threads, and the program does their work.
    fn has_threads(&self) -> bool;

    /// With a certificate, the connections of this poll use TLS.
    fn open_poll(&self, certificate: Option<CredentialFiles>) -> io::Result<Box<dyn Poll>>;

    /// Waits until one of these descriptors is readable, for at most `timeout`. It first spins for the time `spin`.
    fn wait_for_any(
        &self,
        descriptors: &[BorrowedFd<'_>],
        spin: Duration,
        timeout: Duration,
    ) -> io::Result<()> {
        wait_for_any(descriptors, spin, timeout)
    }
}

/// What has ended a wait.
#[derive(Clone, Copy, Debug)]
pub enum Wakeup {
    Socket(Readiness),
    Waker,
    /// The poll of [`Poll::add`] has something.
    OtherPoll,
    Signal,
}

/// Opens the connections of one client, and waits for them. Readiness is edge-triggered.
pub trait Poll: Send + Sync {
    /// Starts a connection attempt.
    fn connect(&mut self, address: SocketAddr, token: Token) -> io::Result<Stream>;

    /// No later wait reports this stream.
    fn close(&mut self, stream: Stream);

    /// Waits for at most `timeout`, and adds what has happened to `wakeups`.
    fn wait(&mut self, timeout: Duration, wakeups: &mut Vec<Wakeup>) -> io::Result<()>;

    /// Adds the changes in shared memory to `wakeups`. The next change wakes those who wait for the descriptor.
    fn prepare_wait(&mut self, _: &mut Vec<Wakeup>) {}

    /// From now on, each wait spins for this long before it sleeps. A simulated system doesn't need that.
    fn set_spin(&mut self, _: Duration) {}

    /// Makes the descriptor readable after this time, which isn't zero.
    fn set_timer(&mut self, after: Duration) -> io::Result<()>;

    /// It stays open for as long as this poll exists.
    fn descriptor(&self) -> RawFd;

    /// From now on, a wait also ends when the poll with this descriptor has something new.
    fn add(&self, other: RawFd) -> io::Result<()>;

    /// `None` on a system without threads.
    fn waker(&self) -> Option<Arc<mio::Waker>>;
}

/// Measures the time since its start.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Stopwatch {
    system: Arc<dyn System>,
    started_ns: u64,
}

impl Stopwatch {
    pub fn start(system: &Arc<dyn System>) -> Self {
        Self { system: Arc::clone(system), started_ns: system.now_ns() }
    }

    pub fn elapsed_ns(&self) -> u64 {
        self.system.now_ns().saturating_sub(self.started_ns)
    }

    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.elapsed_ns())
    }
}

/// Nanoseconds of a duration, at most `u64::MAX`.
pub(super) fn ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

pub(super) fn unix_ns(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, ns)
}
