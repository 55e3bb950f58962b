//! A lock: a row that expires unless its holder renews it.
//!
//! Two programs must never both believe that they hold it, even if one can't reach the cluster. So the holder counts the expiry on its
//! own clock, from before its request. The cluster counts from a later moment, and the holder always gives up first.
//!
//! [`Holder`] puts, renews and deletes the row in the cluster, always with compare-and-set. It shares the end time with the program's
//! [`Lock`] through a [`Lease`].

use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tercet_core::base::ids::Offset;
use tercet_core::base::text::shown;
use tercet_core::base::threads::spawn_without_signals;
use tercet_core::entry::KEY_ATTRIBUTE;

use super::{Table, check_key};
use crate::cluster::check::CHECK_INTERVAL;
use crate::error::Error;
use crate::error::warn::warn;
use crate::subscriber::StartAt;
use crate::system::process::Process;
use crate::system::{Stopwatch, System, ns};

const EXPIRY_MIN: Duration = Duration::from_millis(100);
/// An election can delay one put. This many slow ones show that the expiry is too short.
const SLOW_PUTS_MAX: u32 = 4;
/// The pause after an error.
const RETRY: Duration = Duration::from_millis(20);
/// At the end of a wait, the leader must answer within this time.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Dropping a lock waits this long for the delete. The row expires anyway.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);

/// A lock that this program holds. A thread renews it, and dropping it releases it. See [`Table::lock`].
///
/// ```no_run
/// use std::time::Duration;
///
/// let mut locks = tercet::Cluster::new("127.0.0.1:9001")?.table("locks")?;
/// if let Some(lock) = locks.lock("report", Duration::from_secs(10), Duration::MAX)? {
///     for page in (1..=100).take_while(|_| lock.is_held()) {
///         println!("writing page {page} with token {}", lock.token());
///     }
///     lock.release()?;
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
pub struct Lock {
    token: u64,
    lease: Arc<Lease>,
    process: Process,
    /// Set only on a system without threads. Otherwise the renewing thread owns the holder.
    holder: Mutex<Option<Holder>>,
}

/// What the program and the thread know of the lock.
struct Lease {
    name: String,
    system: Arc<dyn System>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The lock is held before this [boot time](System::boot_ns). Once that has passed, it never rises.
    until_ns: u64,
    is_released: bool,
    /// The thread has deleted the row, or given that up.
    has_ended: bool,
    /// The cluster has answered that delete.
    is_confirmed: bool,
    /// At the release, somebody else had deleted or replaced the row.
    was_removed: bool,
}

/// Writes the lock's row.
struct Holder {
    table: Table,
    key: Vec<u8>,
    /// No other holder has this value.
    value: String,
    expiry: Duration,
    /// The offset of its row, as far as it knows.
    version: Option<u64>,
    /// The boot time before the last stored put was requested. The row's time counts from a later moment.
    started_ns: u64,
    /// The puts that were stored too late to begin the work.
    slow_puts: u32,
    /// A write has failed since the last stored one, and may be stored too.
    has_unknown_write: bool,
}

/// The result of a conditional write.
enum Written {
    Stored,
    /// Another holder has the row, after the event at this offset.
    Taken(Offset),
    Free,
}

/// How the wait for a lock has ended.
enum Acquired {
    Held,
    TimedOut,
    /// No renewal would arrive in time.
    TooSlow,
}

impl Holder {
    fn boot_ns(&self) -> u64 {
        self.table.cluster().system.boot_ns()
    }

    /// The last tenth covers clocks that differ in speed, and lets the program stop.
    fn until_ns(&self) -> u64 {
        let held_ns = ns(self.expiry) / 10 * 9;
        assert!(held_ns < ns(self.expiry), "the holder gives up before the cluster deletes its row");
        self.started_ns + held_ns
    }

    /// Puts or deletes the row with compare-and-set, so it never changes the row of another holder.
    fn write(&mut self, is_put: bool) -> Result<Written, Error> {
        loop {
            assert!(is_put || self.version.is_some(), "a holder deletes only a row that it has written");
            let started_ns = self.boot_ns();
            let written = match is_put {
                true => self.table.put_expiring_if(&self.key, &self.value, self.expiry, self.version),
                false => self.table.delete_if(&self.key, self.version.unwrap_or(0)),
            };
            match written {
                Err(Error::Conflict { .. }) => {}
                Err(error) => {
                    self.has_unknown_write = true;
                    return Err(error);
                }
                Ok(version) => {
                    self.version = Some(version);
                    self.started_ns = started_ns;
                    self.has_unknown_write = false;
                    return Ok(Written::Stored);
                }
            }

            // The conflict can come from this holder's own write, whose answer was lost. The row's value shows that.
            let (row, offset) =
                self.table.pool.read(|reader| reader.get(&self.table.name, &self.key, None))?;
            // Without such a write, a row with this value is a copy, and another program may have had the lock meanwhile.
            let own = row.as_ref().filter(|row| self.has_unknown_write && row.value == self.value.as_bytes());
            self.version = own.map(|row| row.offset);
            if self.version.is_none() {
                return Ok(row.map_or(Written::Free, |_| Written::Taken(offset)));
            }
        }
    }

    /// It waits until `left` returns zero. `has_answer` becomes true when the cluster has answered.
    fn acquire(&mut self, left: impl Fn() -> Duration, has_answer: &mut bool) -> Result<Acquired, Error> {
        while self.slow_puts < SLOW_PUTS_MAX {
            let written = self.write(true)?;
            *has_answer = true;
            // After a slow put, too little time is left for a renewal. So the put is repeated before the program gets the lock.
            let is_quick = self.boot_ns() < self.started_ns + ns(self.expiry) / 2;
            match written {
                Written::Stored if is_quick => return Ok(Acquired::Held),
                Written::Stored => self.slow_puts += 1,
                Written::Taken(offset) if !self.wait_for_delete(offset, &left)? => {
                    return Ok(Acquired::TimedOut);
                }
                Written::Taken(_) | Written::Free => {}
            }
        }
        // The row expires sooner than a delete would arrive.
        Ok(Acquired::TooSlow)
    }

    /// Follows the log after this offset. False: the time is over.
    fn wait_for_delete(&self, offset: Offset, left: impl Fn() -> Duration) -> Result<bool, Error> {
        if left().is_zero() {
            return Ok(false);
        }
        let cluster = self.table.cluster();
        let from = StartAt::Offset(offset.next().0);
        let mut log = match cluster.subscribe_to_changes(from, &self.table.name, &self.key) {
            Err(Error::Trimmed { .. }) => return Ok(true),
            log => log?,
        };
        while !left().is_zero() {
            cluster.check.iter().try_for_each(|check| check.run())?;
            let until_check = cluster.check.as_ref().map_or(Duration::MAX, |_| CHECK_INTERVAL);
            let event = match log.next(left().min(until_check)) {
                // The delete may be among the missing events, so the caller tries the put again.
                Err(Error::Trimmed { .. } | Error::EventsLost { .. }) => return Ok(true),
                event => event?.filter(|event| event.attributes.get(KEY_ATTRIBUTE) == Some(&self.key)),
            };
            let change = event.and_then(|event| event.change());
            if matches!(change, Some(super::Change::Delete { .. })) {
                return Ok(true);
            }
        }
        // Without a leader, the log is quiet too, although the holder has lost its lock.
        cluster.clone().with_timeout(cluster.timeout.min(LEADER_TIMEOUT)).last_offset()?;
        Ok(false)
    }

    /// Renews the lock if that is due. Returns the time until the next renewal, or `None` if the lock is lost or released.
    fn renew(&mut self, lease: &Lease) -> Option<Duration> {
        // A renewal after a third of the expiry leaves over half of the expiry for retries.
        let due_ns = self.started_ns + ns(self.expiry) / 3;
        if let Some(wait_ns @ 1..) = due_ns.checked_sub(self.boot_ns()) {
            return lease.is_held().then_some(Duration::from_nanos(wait_ns));
        }
        let reason = match lease.is_held().then(|| self.write(true)) {
            Some(Ok(Written::Stored)) if lease.extend(self.until_ns()) => return Some(Duration::ZERO),
            Some(Err(error)) if is_retryable(&error) && lease.is_held() => return Some(RETRY),
            Some(Err(error)) => error.to_string(),
            Some(Ok(Written::Taken(_) | Written::Free)) => "its row was deleted or replaced".to_owned(),
            _ => "it was not renewed in time".to_owned(),
        };
        let is_released = lease.change(|state| {
            state.until_ns = 0;
            state.is_released
        });
        if !is_released {
            warn(format_args!("warning: {} is lost: {reason}", lease.name));
        }
        None
    }

    /// After a loss, the row stays until the program has stopped its work, or until it expires.
    fn run(mut self, lease: &Lease) {
        while let Some(pause) = self.renew(lease) {
            lease.wait(pause, |state| state.is_released);
        }
        lease.wait(Duration::MAX, |state| state.is_released);
        self.end(lease);
    }

    fn end(mut self, lease: &Lease) {
        assert!(lease.lock().is_released, "the row is deleted only after the program has released the lock");
        // The row expires if the delete fails. That can also happen while the delete is on its way.
        let deleted = self.version.is_some().then(|| self.write(false));
        let was_removed = matches!(deleted, Some(Ok(Written::Taken(_) | Written::Free)))
            && self.boot_ns() < self.until_ns();
        drop(self);
        lease.change(|state| {
            state.has_ended = true;
            state.is_confirmed = matches!(deleted, Some(Ok(_)));
            state.was_removed = was_removed;
        });
    }
}

/// Whether a later attempt can succeed.
fn is_retryable(error: &Error) -> bool {
    error.is_temporary() || matches!(error, Error::UnknownResult { reason } if reason.is_temporary())
}

impl Lease {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.lock());
        self.changed.notify_all();
        result
    }

    fn remaining(&self, state: &State) -> Duration {
        Duration::from_nanos(if state.is_released {
            0
        } else {
            state.until_ns.saturating_sub(self.system.boot_ns())
        })
    }

    fn is_held(&self) -> bool {
        !self.remaining(&self.lock()).is_zero()
    }

    /// Moves the end of the lock. False: the lock has already ended, and stays lost, because the program may have seen the loss.
    fn extend(&self, until_ns: u64) -> bool {
        self.change(|state| {
            let is_held = !self.remaining(state).is_zero();
            assert!(until_ns >= state.until_ns, "a renewal never shortens the time that the program knows");
            state.until_ns = if is_held { until_ns } else { 0 };
            is_held
        })
    }

    /// Returns whether the state has occurred. It looks at least once a second, because a wait doesn't count while the machine is
    /// suspended.
    fn wait(&self, timeout: Duration, is_reached: impl Fn(&State) -> bool) -> bool {
        let started_ns = self.system.boot_ns();
        let mut state = self.lock();
        while !is_reached(&state) {
            let left = timeout.saturating_sub(Duration::from_nanos(self.system.boot_ns() - started_ns));
            if left.is_zero() || !self.system.has_threads() {
                return false;
            }
            let held = Some(self.remaining(&state)).filter(|left| !left.is_zero()).unwrap_or(Duration::MAX);
            let limit = left.min(held).min(Duration::from_secs(1));
            state = self.changed.wait_timeout(state, limit).unwrap_or_else(PoisonError::into_inner).0;
        }
        true
    }
}

impl Table {
    /// Takes the lock with this key. If another program has it, this waits until it is free, for at most `wait`. `None`: it wasn't.
    ///
    /// The lock is a row that expires after `expiry`, which is at least 100 ms. A thread renews it after a third of that time. So it
    /// ends with its program, and survives an outage of about half of `expiry`. Waiting programs get it in no particular order.
    ///
    /// # Errors
    /// Those of [`put_expiring`](Self::put_expiring) and [`get`](Self::get). Once the cluster has answered, an outage doesn't end the
    /// wait early, but is an error at its end. [`NotReady`](Error::NotReady): four writes have each needed over half of `expiry`.
    pub fn lock(
        &mut self,
        key: impl AsRef<[u8]>,
        expiry: Duration,
        wait: Duration,
    ) -> Result<Option<Lock>, Error> {
        let key = key.as_ref().to_vec();
        let cluster = self.cluster().clone();
        check_key(&key)?;
        if expiry < EXPIRY_MIN {
            return Err(Error::BadName(format!(
                "bad expiry {expiry:?} for a lock: use at least {EXPIRY_MIN:?}"
            )));
        }

        let name = format!("the lock '{}' of the table '{}'", shown(&key), self.name);
        let value = format!("{} {:016x}", cluster.system.describe_process(), cluster.system.random());
        let table = Self::new(Arc::clone(&self.pool), self.name.clone());
        let mut holder = Holder {
            table,
            key,
            value,
            expiry,
            version: None,
            started_ns: 0,
            slow_puts: 0,
            has_unknown_write: false,
        };

        let started = Stopwatch::start(&cluster.system);
        // Before the first answer, an outage ends the call, unless the cluster retries forever.
        let mut has_answer = cluster.retries_forever;
        let mut has_warned = false;
        let left = || wait.saturating_sub(started.elapsed());
        loop {
            match holder.acquire(left, &mut has_answer) {
                Ok(Acquired::Held) => return Lock::start(holder, name).map(Some),
                Ok(Acquired::TimedOut) => return Ok(None),
                Ok(Acquired::TooSlow) => {
                    let text = format!(
                        "a write needs over half of the expiry of {name}; use a longer expiry than {expiry:?}"
                    );
                    return Err(Error::NotReady { text });
                }
                Err(error) if !is_retryable(&error) || !has_answer || left().is_zero() => return Err(error),
                Err(error) if !has_warned => {
                    has_warned = true;
                    warn(format_args!("warning: {error}; still waiting for {name}"));
                }
                Err(_) => {}
            }
        }
    }
}

impl Lock {
    fn start(mut holder: Holder, name: String) -> Result<Self, Error> {
        // The function of `with_check` must run only on the program's threads, so the renewals use connections without it.
        if holder.table.cluster().check.is_some() {
            holder.table = holder.table.cluster().clone().without_check().table(&holder.table.name)?;
        }
        let system = Arc::clone(&holder.table.cluster().system);
        let token = holder.version.expect("it has put the row");
        let state = Mutex::new(State { until_ns: holder.until_ns(), ..State::default() });
        let lease = Arc::new(Lease { name, system, state, changed: Condvar::new() });
        let mut holder = Some(holder);
        if let Some(holder) = holder.take_if(|_| lease.system.has_threads()) {
            let lease = Arc::clone(&lease);
            spawn_without_signals("lock", move || holder.run(&lease))
                .map_err(Error::system("start a thread"))?;
        }
        Ok(Self { token, lease, process: Process::current(), holder: Mutex::new(holder) })
    }

    /// The fencing token: each later holder has a higher one. A frozen program can continue after its lock has expired. So pass the
    /// token to whatever the lock protects, and refuse lower ones there.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.token
    }

    /// For how long it is held without a further renewal. That ends a tenth of the expiry before the cluster can delete it. Zero: it is
    /// lost or released, and stays so.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        if self.process.is_current() { self.lease.remaining(&self.lease.lock()) } else { Duration::ZERO }
    }

    /// Whether this program still has the lock. It doesn't ask the cluster, so call it before each step of the work.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Waits until the lock is lost or released. False: it is still held after `timeout`. Any thread can call this.
    #[must_use]
    pub fn wait_until_lost(&self, timeout: Duration) -> bool {
        !self.process.is_current() || self.lease.wait(timeout, |state| self.lease.remaining(state).is_zero())
    }

    /// Waits until the boot time at which the lock ends differs from `known_ns`, and returns it. `None`: it is lost or released.
    #[doc(hidden)]
    pub fn wait_for_renewal(&self, known_ns: Option<u64>) -> Option<u64> {
        let find = |state: &State| (!self.lease.remaining(state).is_zero()).then_some(state.until_ns);
        self.lease.wait(Duration::MAX, |state| find(state).is_none_or(|until_ns| Some(until_ns) != known_ns));
        find(&self.lease.lock())
    }

    /// Lets the next program have the lock. It waits for at most a second; without an answer, it warns, and the lock expires.
    ///
    /// # Errors
    /// [`LockLost`](Error::LockLost): it was lost before this call, so another program may have worked at the same time.
    pub fn release(&self) -> Result<(), Error> {
        self.process.check()?;
        let was_held = self.lease.is_held();
        let was_lost = self.lease.change(|state| {
            let was_lost = !state.is_released && self.lease.remaining(state).is_zero();
            state.is_released = true;
            was_lost
        });
        let holder = self.holder.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(holder) = holder {
            holder.end(&self.lease);
        }
        self.lease.wait(DROP_TIMEOUT, |state| state.has_ended);
        if was_held && !self.lease.lock().is_confirmed {
            warn(format_args!(
                "warning: the release of {} is not confirmed, so it can stay taken until it expires; a delete of its row since the \
                 last renewal would not be noticed",
                self.lease.name
            ));
        }
        let was_lost = was_lost || std::mem::take(&mut self.lease.lock().was_removed);
        if was_lost { Err(Error::LockLost { text: self.lease.name.clone() }) } else { Ok(()) }
    }

    /// The simulator has no threads. Returns the time until the next call, or `None` if the lock is lost.
    #[cfg(feature = "internals")]
    #[doc(hidden)]
    pub fn turn_as_thread(&mut self) -> Option<Duration> {
        self.holder.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut()?.renew(&self.lease)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // A loss was logged already.
        let _ = self.release();
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lock({}, token {})", self.lease.name, self.token)
    }
}
