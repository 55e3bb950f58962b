//! The real [`System`]: this machine's clocks, and a poll for sockets, shared memory, a timer and a waker.
//!
//! A poll can't see changes in shared memory. So before it sleeps, the client asks the node for a *bell*: one byte on a socket at the next
//! change. A *slot* is the part of a poll token that names the kind of source. This file reads certificates, and writes no file.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use mio::Interest;
use mio::unix::SourceFd;
use tercet_core::base::clock::Clock;
use tercet_core::base::net::{Net, Readiness, Token};
use tercet_core::base::tls::ANY_NODE;
use tercet_core::net::{CredentialFiles, Credentials, MioNet, Poller, SharedCredentials};

use super::poll_timeout::{TIMER_BELOW, Timer};
use super::{Poll, Stream, System, Wakeup, ns, spin_until, unix_ns};

const SOCKET_SLOT: u32 = 0;
const WAKER_SLOT: u32 = 1;
const TIMER_SLOT: u32 = 2;
const OTHER_SLOT: u32 = 3;

/// Its time counts from this instant.
#[derive(Debug)]
pub(crate) struct Os(pub Instant);

/// All processes of a machine have the same boot time.
#[doc(hidden)]
pub fn boot_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    ns(now.try_into().unwrap_or_default())
}

impl Clock for Os {
    fn now_ns(&self) -> u64 {
        ns(self.0.elapsed())
    }

    fn unix_ns(&self) -> u64 {
        unix_ns(SystemTime::now())
    }
}

impl System for Os {
    /// `RandomState` has a seed from the system. A forked child has the same seed, so the process id is hashed too.
    fn random(&self) -> u64 {
        RandomState::new().hash_one((std::process::id(), Instant::now()))
    }

    fn boot_ns(&self) -> u64 {
        boot_ns()
    }

    fn describe_process(&self) -> String {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        format!("{} {}", host.trim(), std::process::id())
    }

    fn has_threads(&self) -> bool {
        true
    }

    fn open_poll(&self, certificate: Option<CredentialFiles>) -> io::Result<Box<dyn Poll>> {
        let poll = Poller::new(64)?;
        let waker = Arc::new(mio::Waker::new(poll.registry(), MioNet::poll_token(WAKER_SLOT, Token(0)))?);
        let net = poll.create_network(SOCKET_SLOT)?;
        let spin = Duration::ZERO;
        Ok(Box::new(OsPoll { poll, waker, timer: None, spin, net, certificate, credentials: None }))
    }
}

/// Between calls, a thread or an event loop can wait for the descriptor. So each connection in shared memory then has a request for
/// a bell, or the bell has made the descriptor readable.
struct OsPoll {
    poll: Poller,
    waker: Arc<mio::Waker>,
    /// Created for the first short wait.
    timer: Option<Timer>,
    spin: Duration,
    net: MioNet,
    certificate: Option<CredentialFiles>,
    /// The credentials of the latest connection attempt.
    credentials: Option<Credentials>,
}

impl OsPoll {
    /// The certificate may have been renewed. It is parsed only if it has changed, or the clients of a dead node would be busy
    /// with that.
    fn read_certificate(&mut self) -> io::Result<()> {
        let Some(files) = &self.certificate else { return Ok(()) };
        let newer = match &self.credentials {
            Some(known) => known.read_again(files),
            None => Credentials::read(files).map(Some),
        };
        if let Some(newer) = newer.map_err(io::Error::other)? {
            self.net.set_credentials(Some(SharedCredentials::new(newer.clone())));
            self.credentials = Some(newer);
        }
        Ok(())
    }

    fn spin_and_sleep(&mut self, timeout: Duration, wakeups: &mut Vec<Wakeup>) -> io::Result<()> {
        if !timeout.is_zero() {
            // A spinning client looks at shared memory itself, and needs no bell.
            self.poll.cancel_bells();
        }
        let mut looked = Ok(());
        let left = spin_until(self.spin, timeout, || {
            let mut has_event = false;
            looked = self.poll.look(&mut |slot, readiness| {
                has_event = true;
                wakeups.extend(to_wakeup(slot, readiness));
            });
            has_event || looked.is_err()
        });
        let Some(left) = left else { return looked };
        // The poll rounds its timeout up to milliseconds, so a short wait uses the timer.
        if !left.is_zero() && left < TIMER_BELOW {
            self.set_timer(left)?;
        }
        self.poll.wait(left, &mut |slot, readiness| wakeups.extend(to_wakeup(slot, readiness)))
    }
}

const fn to_wakeup(slot: u32, readiness: Readiness) -> Option<Wakeup> {
    match slot {
        WAKER_SLOT => Some(Wakeup::Waker),
        TIMER_SLOT => None,
        OTHER_SLOT => Some(Wakeup::OtherPoll),
        _ => Some(Wakeup::Socket(readiness)),
    }
}

impl Poll for OsPoll {
    fn connect(&mut self, address: SocketAddr, token: Token) -> io::Result<Stream> {
        self.read_certificate()?;
        let mut stream = self.net.connect(address, self.certificate.as_ref().map(|_| ANY_NODE))?;
        self.net.register(&mut stream, token)?;
        Ok(Box::new(stream))
    }

    fn close(&mut self, mut stream: Stream) {
        // The descriptor is closed even if this fails.
        let _ = self.poll.registry().deregister(&mut SourceFd(&(stream.descriptor() as RawFd)));
        stream.shutdown();
    }

    fn wait(&mut self, timeout: Duration, wakeups: &mut Vec<Wakeup>) -> io::Result<()> {
        let waited = self.spin_and_sleep(timeout, wakeups);
        self.prepare_wait(wakeups);
        match waited {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => wakeups.push(Wakeup::Signal),
            waited => waited?,
        }
        Ok(())
    }

    fn prepare_wait(&mut self, wakeups: &mut Vec<Wakeup>) {
        self.poll.request_bells(&mut |slot, readiness| wakeups.extend(to_wakeup(slot, readiness)));
    }

    fn set_spin(&mut self, spin: Duration) {
        self.spin = spin;
    }

    fn set_timer(&mut self, after: Duration) -> io::Result<()> {
        if self.timer.is_none() {
            let token = MioNet::poll_token(TIMER_SLOT, Token(0));
            self.timer = Some(Timer::new(self.poll.registry(), token)?);
        }
        self.timer.as_ref().map_or(Ok(()), |timer| timer.set(after))
    }

    fn descriptor(&self) -> RawFd {
        self.poll.as_raw_fd()
    }

    fn add(&self, other: RawFd) -> io::Result<()> {
        let token = MioNet::poll_token(OTHER_SLOT, Token(0));
        self.poll.registry().register(&mut SourceFd(&other), token, Interest::READABLE)
    }

    fn waker(&self) -> Option<Arc<mio::Waker>> {
        Some(Arc::clone(&self.waker))
    }
}
