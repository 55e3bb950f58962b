//! Finds the IP addresses of host names without blocking the caller.
//!
//! A lookup can take many seconds, so it runs on a thread of its own. Meanwhile the caller uses the last result. A name can move to
//! another machine, so a failed connection attempt causes a new lookup.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::base::address::Address;
use crate::base::clock::NS_PER_MS;
use crate::base::threads::spawn_without_signals;

/// How often to check whether a host name still has the address that doesn't answer.
pub const ADDRESS_CHECK_NS: u64 = 200 * NS_PER_MS;
/// A lookup may take this long before addresses of an earlier run of this program are used.
const LOOKUP_FIRST: Duration = Duration::from_millis(200);

/// Finds the addresses of `host:port`. Tests replace it.
pub type LookUp = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// Asks the system, which can take many seconds.
pub fn look_up(name: &str) -> io::Result<Vec<SocketAddr>> {
    let mut found: Vec<SocketAddr> = name.to_socket_addrs()?.collect();
    // Many nodes listen only on IPv4, and `localhost` often means `::1` first.
    found.sort_by_key(SocketAddr::is_ipv6);
    if found.is_empty() { Err(io::ErrorKind::NotFound.into()) } else { Ok(found) }
}

#[derive(Debug)]
struct RunningLookup {
    started: Instant,
    thread: JoinHandle<io::Result<Vec<SocketAddr>>>,
}

/// An address, and what its host name means now. Each lookup has its own thread.
#[derive(Debug)]
pub struct Resolver {
    address: Address,
    /// The result of the last successful lookup.
    known: Vec<SocketAddr>,
    /// `known` is from an earlier process, and no lookup has succeeded since.
    is_old: bool,
    /// How many connection attempts have failed. After each one, the next address gets its turn.
    failures: usize,
    /// The next attempt starts a lookup.
    is_outdated: bool,
    lookup: Option<RunningLookup>,
    look_up: LookUp,
}

impl Resolver {
    /// Starts no lookup yet. `known`: the result of an earlier one, if there was one.
    pub fn new(address: Address, known: Vec<SocketAddr>, look_up: LookUp) -> Self {
        let known = match &address {
            Address::Ip(address) => vec![*address],
            Address::Name { .. } => known,
        };
        let is_outdated = known.is_empty();
        Self { address, known, is_old: false, failures: 0, is_outdated, lookup: None, look_up }
    }

    /// The known addresses are from an earlier process. They are used only if a lookup doesn't succeed soon.
    pub fn with_lookup_first(self) -> Self {
        let is_old = matches!(self.address, Address::Name { .. }) && !self.known.is_empty();
        Self { is_old, is_outdated: self.is_outdated || is_old, ..self }
    }

    pub const fn address(&self) -> &Address {
        &self.address
    }

    /// The result of the last successful lookup.
    pub fn known(&self) -> &[SocketAddr] {
        &self.known
    }

    /// Whether the known addresses are from an earlier process.
    pub const fn is_old(&self) -> bool {
        self.is_old
    }

    /// The IP address for the next connection attempt. `None`: a lookup is running, so ask again soon. Once an address is
    /// known, no attempt waits for a lookup, except for a short time after [`Resolver::with_lookup_first`].
    pub fn next_address(&mut self) -> Option<io::Result<SocketAddr>> {
        // A failed lookup is ignored while an earlier result exists, so that connections work during an outage of DNS.
        if let Err(error) = self.refresh()
            && self.known.is_empty()
        {
            self.is_outdated = true;
            return Some(Err(error));
        }
        if self.is_old && self.lookup.as_ref().is_some_and(|lookup| lookup.started.elapsed() < LOOKUP_FIRST) {
            return None;
        }
        let place = self.failures.checked_rem(self.known.len())?;
        Some(Ok(self.known[place]))
    }

    /// Whether the name no longer means this address. Call it now and then while an attempt hangs: it repeats the lookup.
    pub fn has_left(&mut self, address: SocketAddr) -> bool {
        self.is_outdated = matches!(self.address, Address::Name { .. });
        self.refresh().is_ok() && !self.known.contains(&address)
    }

    /// After this many failed attempts, another address may still work. The first lookup runs during the second attempt.
    pub const fn spare_attempts(&self) -> usize {
        if matches!(self.address, Address::Name { .. }) { 1 + self.known.len() } else { 0 }
    }

    /// The last address did not work. A name may have another one, or mean another one now.
    pub const fn note_failure(&mut self) {
        self.failures = self.failures.wrapping_add(1);
        self.is_outdated = matches!(self.address, Address::Name { .. });
    }

    /// Starts a lookup if the addresses are outdated, and stores the result of a finished lookup in `known`. It never waits.
    fn refresh(&mut self) -> io::Result<()> {
        if self.lookup.is_none() && self.is_outdated {
            let look_up = self.look_up;
            let name = self.address.to_string();
            let started = Instant::now();
            let thread = spawn_without_signals("lookup", move || look_up(&name))?;
            self.lookup = Some(RunningLookup { started, thread });
            self.is_outdated = false;
        }
        if let Some(RunningLookup { thread, .. }) = self.lookup.take_if(|lookup| lookup.thread.is_finished())
        {
            self.known = thread.join().unwrap_or_else(|_| Err(io::Error::other("the lookup failed")))?;
            self.is_old = false;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use super::{Resolver, look_up};

    /// Waits for a lookup.
    fn next(resolver: &mut Resolver) -> std::io::Result<SocketAddr> {
        loop {
            match resolver.next_address() {
                Some(result) => return result,
                None => std::thread::sleep(Duration::from_millis(1)),
            }
        }
    }

    #[test]
    fn name_is_looked_up_again_after_a_failure() {
        let mut resolver = Resolver::new("localhost:9001".parse().unwrap(), Vec::new(), look_up);
        assert!(next(&mut resolver).unwrap().ip().is_loopback());
        assert!(resolver.lookup.is_none() && !resolver.is_outdated);
        resolver.known = vec!["10.0.0.1:1".parse().unwrap(), "10.0.0.2:1".parse().unwrap()];
        let first = next(&mut resolver).unwrap();
        let again = next(&mut resolver).unwrap();
        assert_eq!(first, again, "it may work");
        resolver.note_failure();
        let other = resolver.next_address().expect("old addresses are used meanwhile").unwrap();
        assert_ne!(other, first, "they take turns");
        while resolver.lookup.is_some() {
            assert!(resolver.next_address().is_some());
        }
        assert!(next(&mut resolver).unwrap().ip().is_loopback());
    }

    #[test]
    fn hanging_attempt_learns_of_a_new_address() {
        let old: SocketAddr = "10.0.0.1:1".parse().unwrap();
        let look_up = |_: &str| Ok(vec!["10.0.0.2:1".parse().unwrap()]);
        let mut resolver = Resolver::new("node-2:1".parse().unwrap(), vec![old], look_up);
        assert_eq!(next(&mut resolver).unwrap(), old);
        while !resolver.has_left(old) {
            std::thread::yield_now();
        }
        let new = next(&mut resolver).unwrap();
        assert!(new != old && !resolver.has_left(new));
    }

    #[test]
    fn missing_name_is_tried_again() {
        // Longer than a label can be, so nobody is asked.
        let mut resolver =
            Resolver::new(format!("{}:9001", "x".repeat(64)).parse().unwrap(), Vec::new(), look_up);
        assert!(next(&mut resolver).is_err());
        assert!(next(&mut resolver).is_err());
        resolver.known = vec!["10.0.0.1:1".parse().unwrap()];
        assert_eq!(next(&mut resolver).unwrap().port(), 1, "an old address may still be right");
    }

    #[test]
    fn ip_address_needs_no_lookup() {
        let mut resolver = Resolver::new("10.0.0.1:9001".parse().unwrap(), Vec::new(), look_up);
        resolver.note_failure();
        assert_eq!(resolver.next_address().unwrap().unwrap(), "10.0.0.1:9001".parse().unwrap());
        assert!(resolver.lookup.is_none());
    }

    #[test]
    fn addresses_of_an_earlier_process_count_only_without_dns() {
        let old: SocketAddr = "10.0.0.1:1".parse().unwrap();
        let resolver =
            |look_up| Resolver::new("node-2:1".parse().unwrap(), vec![old], look_up).with_lookup_first();
        let mut answered = resolver(|_| Ok(vec!["10.0.0.2:1".parse().unwrap()]));
        assert_eq!(next(&mut answered).unwrap(), "10.0.0.2:1".parse().unwrap());
        assert!(!answered.is_old());
        let mut refused = resolver(|_| Err(std::io::ErrorKind::NotFound.into()));
        assert_eq!(next(&mut refused).unwrap(), old);
        let mut silent = resolver(|_| {
            std::thread::sleep(Duration::from_secs(3600));
            Ok(Vec::new())
        });
        assert_eq!(next(&mut silent).unwrap(), old);
        assert!(silent.lookup.is_some() && silent.is_old(), "a late answer is used later");
    }
}
