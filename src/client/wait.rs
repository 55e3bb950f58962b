//! Waiting for several clients on one thread.
//!
//! Waiting only for their descriptors is not enough: a client can have buffered messages, unsent requests, or a deadline. So each
//! client first sends what it has, and says how long the wait may take.
//!
//! From the first wait on, the program's calls replace the thread of a publisher, and usually that of a consumer.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::error::Error;
use super::system::wait_for_any;

/// After this time the timer of [`arm`] expires in any case.
const TIMER_MAX: Duration = Duration::from_secs(3600);

/// A [`Publisher`](crate::Publisher), a [`Caller`](crate::Caller), a [`Subscriber`](crate::Subscriber), a [`Consumer`](crate::Consumer), or another
/// [descriptor](Readable), for [`wait`] and [`arm`].
pub trait Client: AsFd + sealed::Wait {}

/// Another descriptor, so that [`wait`] also returns when it is readable.
///
/// ```no_run
/// # use std::time::Duration;
/// use tercet::Readable;
///
/// # let mut orders = tercet::Cluster::new("127.0.0.1:9001")?.subscribe(tercet::StartAt::Latest, "orders")?;
/// let mut commands = Readable::new(std::io::stdin());
/// loop {
///     tercet::wait(&mut [&mut orders, &mut commands], Duration::from_secs(1))?;
///     while let Some(order) = orders.next(Duration::ZERO)? {
///         println!("order {}", order.offset);
///     }
///     if commands.is_ready() {
///         std::io::stdin().read_line(&mut String::new()).expect("a line");
///     }
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Readable<T>(T);

impl<T: AsFd> Readable<T> {
    /// Waits for this descriptor, for example of a socket.
    pub const fn new(descriptor: T) -> Self {
        Self(descriptor)
    }

    /// Whether a read would not block now.
    pub fn is_ready(&self) -> bool {
        let now = Timespec { tv_sec: 0, tv_nsec: 0 };
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&now)).is_ok_and(|ready| ready > 0)
    }
}

impl<T: AsFd> Client for Readable<T> {}

impl<T: AsFd> AsFd for Readable<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl<T: AsFd> sealed::Wait for Readable<T> {
    fn prepare_wait(&mut self) -> Duration {
        if self.is_ready() { Duration::ZERO } else { Duration::MAX }
    }

    fn finish_wait(&mut self) {}

    fn spin(&self) -> Duration {
        Duration::ZERO
    }

    fn set_timer(&mut self, _after: Duration) -> Result<(), Error> {
        Ok(())
    }
}

pub(super) mod sealed {
    use std::time::Duration;

    use crate::error::Error;

    pub trait Wait {
        /// Sends what waits, and returns how long to wait for the network at most.
        fn prepare_wait(&mut self) -> Duration;

        fn finish_wait(&mut self);

        /// How long a wait for this client spins before it sleeps.
        fn spin(&self) -> Duration;

        /// Makes the descriptor readable after this time.
        fn set_timer(&mut self, after: Duration) -> Result<(), Error>;
    }
}

/// Prepares a client for an event loop of your own. Sends what is buffered, and sets the client's timer. True: the client has
/// something to do now, so call [`Publisher::poll`](crate::Publisher::poll), [`Subscriber::next`](crate::Subscriber::next) or [`Consumer::begin`](crate::Consumer::begin) before you wait.
/// False: first wait until the client's descriptor is readable. Use a timeout of zero for these calls, and call `arm` again after them.
///
/// `tools/examples/programs` shows it with tokio. From now on a publisher sends and receives only during calls.
///
/// # Errors
/// The system refuses a timer.
pub fn arm(client: &mut dyn Client) -> Result<bool, Error> {
    let limit = client.prepare_wait();
    if limit.is_zero() {
        client.finish_wait();
        return Ok(true);
    }
    client.set_timer(limit.min(TIMER_MAX))?;
    Ok(false)
}

/// Waits until one of the clients has something to do, for at most `timeout`. Then call [`Publisher::poll`](crate::Publisher::poll),
/// [`Subscriber::next`](crate::Subscriber::next) or [`Consumer::begin`](crate::Consumer::begin) of each with a timeout of zero; a client that is left out can make the next `wait`
/// return at once. From now on a publisher sends and receives only during calls. It first spins for the longest
/// [spin time](crate::Cluster::with_spin) of the clients.
///
/// ```no_run
/// use std::time::Duration;
/// use tercet::{Cluster, Event, StartAt};
///
/// // Answers every order, on one thread.
/// let cluster = Cluster::new("127.0.0.1:9001")?;
/// let mut orders = cluster.subscribe(StartAt::Latest, "orders")?;
/// let mut answers = cluster.publisher("answers")?;
/// loop {
///     tercet::wait(&mut [&mut orders, &mut answers], Duration::from_secs(1))?;
///     while let Some(order) = orders.next(Duration::ZERO)? {
///         answers.send(Event::new("answers", order.body))?;
///     }
///     for ack in answers.poll(Duration::ZERO)? {
///         println!("answer {} is durable", ack.sequence);
///     }
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
///
/// # Errors
/// The system can't wait.
pub fn wait(clients: &mut [&mut dyn Client], timeout: Duration) -> Result<(), Error> {
    wait_with(clients, timeout, wait_for_any)
}

fn wait_with(
    clients: &mut [&mut dyn Client],
    timeout: Duration,
    wait_for_any: impl FnOnce(&[BorrowedFd<'_>], Duration, Duration) -> std::io::Result<()>,
) -> Result<(), Error> {
    let limits = clients.iter_mut().map(|client| client.prepare_wait());
    let timeout = limits.fold(timeout, Duration::min);
    let descriptors: Vec<_> = clients.iter().map(|client| client.as_fd()).collect();
    let spin = clients.iter().map(|client| client.spin()).max().unwrap_or_default();
    let polled = wait_for_any(&descriptors, spin, timeout);
    for client in clients {
        client.finish_wait();
    }
    polled.map_err(Error::system("wait for the network"))
}

/// A gateway takes these from its cluster, so that the simulator can run it.
impl super::cluster::Cluster {
    /// Like [`wait`], but through the cluster's `System`.
    #[doc(hidden)]
    pub fn wait(&self, clients: &mut [&mut dyn Client], timeout: Duration) -> Result<(), Error> {
        wait_with(clients, timeout, |descriptors, spin, limit| {
            self.system.wait_for_any(descriptors, spin, limit)
        })
    }

    /// The time on a monotonic clock, which all clones of this `Cluster` share.
    #[doc(hidden)]
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.system.now_ns())
    }

    #[doc(hidden)]
    pub fn random(&self) -> u64 {
        self.system.random()
    }

    #[doc(hidden)]
    pub fn has_threads(&self) -> bool {
        self.system.has_threads()
    }
}
