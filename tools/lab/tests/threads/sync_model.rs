//! `base::sync` over loom. Each operation knows its line in the checked file. So a test can inject a bug into this
//! one step ([`Mutation`]) without a copy of the file.

use std::cell::{Cell, RefCell};
use std::ops::{Deref, DerefMut};
use std::panic::Location;
use std::sync::Arc as StdArc;
pub use std::sync::atomic::Ordering;

use loom::sync::atomic as checked;

/// A line of a source file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Line {
    /// The end of the file's path.
    pub file: &'static str,
    pub number: u32,
}

/// A bug in one step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutation {
    /// Uses the next weaker order: AcqRel for SeqCst, Relaxed for all others.
    Weakened,
    /// Skips the step.
    Removed,
    /// Delays a store until after the thread's next step.
    Delayed,
    /// Splits a read-modify-write into a load and a store.
    Split,
}

/// A delayed store and its thread.
type DelayedStore = (loom::thread::ThreadId, Box<dyn FnOnce()>);

thread_local! {
    // Loom runs all threads of a model on one thread of the system.
    static MUTATION: Cell<Option<(Mutation, Line)>> = const { Cell::new(None) };
    static DELAYED: RefCell<Vec<DelayedStore>> = const { RefCell::new(Vec::new()) };
    static HIT: Cell<bool> = const { Cell::new(false) };
    static COUNT_HOLDERS: Cell<bool> = const { Cell::new(false) };
}

/// Injects a bug into the models that the calling thread runs from now on.
pub fn inject(bug: Option<(Mutation, Line)>) {
    MUTATION.set(bug);
    HIT.set(false);
}

pub fn was_hit() -> bool {
    HIT.get()
}

/// Resets the state before each execution.
pub fn begin() {
    DELAYED.take();
    COUNT_HOLDERS.set(false);
}

/// From now on, this execution also models the reference count of [`Arc`].
pub fn count_holders() {
    COUNT_HOLDERS.set(true);
}

fn mutation_at(at: &Location<'_>) -> Option<Mutation> {
    let (mutation, line) = MUTATION.get()?;
    let here = at.line() == line.number && at.file().ends_with(line.file);
    HIT.set(HIT.get() || here);
    here.then_some(mutation)
}

fn order_with(mutation: Option<Mutation>, order: Ordering) -> Ordering {
    match (mutation, order) {
        (Some(Mutation::Weakened), Ordering::SeqCst) => Ordering::AcqRel,
        (Some(Mutation::Weakened), _) => Ordering::Relaxed,
        _ => order,
    }
}

/// Executes this thread's delayed store.
fn run_delayed_store() {
    let me = loom::thread::current().id();
    let mine = DELAYED.with_borrow_mut(|delayed| {
        let at = delayed.iter().position(|(thread, _)| *thread == me)?;
        Some(delayed.remove(at).1)
    });
    if let Some(step) = mine {
        step();
    }
}

#[track_caller]
pub fn fence(order: Ordering) {
    let mutation = mutation_at(Location::caller());
    if mutation != Some(Mutation::Removed) {
        checked::fence(order_with(mutation, order));
    }
    run_delayed_store();
}

pub fn current_thread() -> usize {
    let hasher = std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::default();
    std::hash::BuildHasher::hash_one(&hasher, loom::thread::current().id()) as usize | 1
}

macro_rules! atomic {
    ($name:ident, $value:ty) => {
        #[derive(Debug, Default)]
        pub struct $name(StdArc<checked::$name>);

        #[allow(dead_code)]
        impl $name {
            pub fn new(value: $value) -> Self {
                Self(StdArc::new(checked::$name::new(value)))
            }

            #[track_caller]
            pub fn load(&self, order: Ordering) -> $value {
                let mutation = mutation_at(Location::caller());
                let value = self.0.load(order_with(mutation, order));
                run_delayed_store();
                value
            }

            #[track_caller]
            pub fn store(&self, value: $value, order: Ordering) {
                let mutation = mutation_at(Location::caller());
                match mutation {
                    Some(Mutation::Removed) => run_delayed_store(),
                    Some(Mutation::Delayed) => {
                        let me = loom::thread::current().id();
                        let cell = StdArc::clone(&self.0);
                        let step = move || cell.store(value, order);
                        DELAYED.with_borrow_mut(|delayed| delayed.push((me, Box::new(step))));
                    }
                    _ => {
                        self.0.store(value, order_with(mutation, order));
                        run_delayed_store();
                    }
                }
            }

            #[track_caller]
            pub fn try_update(
                &self,
                set: Ordering,
                fetch: Ordering,
                mut change: impl FnMut($value) -> Option<$value>,
            ) -> Result<$value, $value> {
                let mutation = mutation_at(Location::caller());
                let outcome = if mutation == Some(Mutation::Split) {
                    let before = self.0.load(fetch);
                    change(before).map(|after| self.0.store(after, set)).map(|()| before).ok_or(before)
                } else {
                    self.0.try_update(order_with(mutation, set), order_with(mutation, fetch), change)
                };
                run_delayed_store();
                outcome
            }

            #[track_caller]
            pub fn swap(&self, value: $value, order: Ordering) -> $value {
                self.change(Location::caller(), order, |_| value, |cell, order| cell.swap(value, order))
            }

            #[track_caller]
            pub fn compare_exchange(
                &self,
                current: $value,
                new: $value,
                success: Ordering,
                failure: Ordering,
            ) -> Result<$value, $value> {
                let mutation = mutation_at(Location::caller());
                let outcome = if mutation == Some(Mutation::Split) {
                    let before = self.0.load(Ordering::Acquire);
                    if before == current {
                        self.0.store(new, Ordering::Release);
                    }
                    if before == current { Ok(before) } else { Err(before) }
                } else {
                    self.0.compare_exchange(current, new, order_with(mutation, success), failure)
                };
                run_delayed_store();
                outcome
            }

            /// A read-modify-write that always writes.
            fn change(
                &self,
                at: &Location<'_>,
                order: Ordering,
                after: impl FnOnce($value) -> $value,
                atomically: impl FnOnce(&checked::$name, Ordering) -> $value,
            ) -> $value {
                let mutation = mutation_at(at);
                let before = if mutation == Some(Mutation::Split) {
                    let before = self.0.load(Ordering::Acquire);
                    self.0.store(after(before), Ordering::Release);
                    before
                } else {
                    atomically(&self.0, order_with(mutation, order))
                };
                run_delayed_store();
                before
            }
        }
    };
}

macro_rules! counting {
    ($name:ident, $value:ty) => {
        #[allow(dead_code)]
        impl $name {
            #[track_caller]
            pub fn fetch_add(&self, value: $value, order: Ordering) -> $value {
                let after = |before: $value| before.wrapping_add(value);
                self.change(Location::caller(), order, after, |cell, order| cell.fetch_add(value, order))
            }

            #[track_caller]
            pub fn fetch_sub(&self, value: $value, order: Ordering) -> $value {
                let after = |before: $value| before.wrapping_sub(value);
                self.change(Location::caller(), order, after, |cell, order| cell.fetch_sub(value, order))
            }
        }
    };
}

atomic!(AtomicBool, bool);
atomic!(AtomicU64, u64);
atomic!(AtomicUsize, usize);
counting!(AtomicU64, u64);
counting!(AtomicUsize, usize);

/// `std::sync::Arc` with the orders that std uses for its count: clone and `strong_count` are relaxed, drop releases
/// and `get_mut` acquires. The count is modelled only after [`count_holders`].
#[derive(Debug)]
pub struct Arc<T> {
    value: StdArc<T>,
    holders: Option<StdArc<checked::AtomicUsize>>,
}

impl<T> Arc<T> {
    pub fn new(value: T) -> Self {
        let counted = COUNT_HOLDERS.get().then(|| StdArc::new(checked::AtomicUsize::new(1)));
        Self { value: StdArc::new(value), holders: counted }
    }

    pub fn get_mut(this: &mut Self) -> Option<&mut T> {
        if this.holders.as_ref().is_some_and(|holders| holders.load(Ordering::Acquire) != 1) {
            return None;
        }
        StdArc::get_mut(&mut this.value)
    }

    pub fn strong_count(this: &Self) -> usize {
        let counted = this.holders.as_ref().map(|holders| holders.load(Ordering::Relaxed));
        counted.unwrap_or_else(|| StdArc::strong_count(&this.value))
    }
}

impl<T> Clone for Arc<T> {
    fn clone(&self) -> Self {
        if let Some(holders) = &self.holders {
            holders.fetch_add(1, Ordering::Relaxed);
        }
        Self { value: StdArc::clone(&self.value), holders: self.holders.clone() }
    }
}

impl<T> Drop for Arc<T> {
    fn drop(&mut self) {
        if let Some(holders) = self.holders.as_ref().filter(|_| !std::thread::panicking()) {
            holders.fetch_sub(1, Ordering::Release);
        }
    }
}

impl<T> Deref for Arc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T: Default> Default for Arc<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

/// Loom's own `try_lock` can block its thread, which would look like a deadlock.
pub struct Mutex<T> {
    is_locked: loom::sync::Mutex<bool>,
    unlocked: loom::sync::Condvar,
    value: std::sync::Mutex<T>,
}

pub struct MutexGuard<'a, T> {
    // The first field, so it is dropped before another thread can lock.
    value: std::sync::MutexGuard<'a, T>,
    _unlock: Unlock<'a, T>,
}

struct Unlock<'a, T>(&'a Mutex<T>);

impl<T> Mutex<T> {
    pub fn new(value: T) -> Self {
        Self { is_locked: Default::default(), unlocked: Default::default(), value: value.into() }
    }

    pub fn lock(&self) -> Result<MutexGuard<'_, T>, ()> {
        self.acquire(true)
    }

    pub fn try_lock(&self) -> Result<MutexGuard<'_, T>, ()> {
        self.acquire(false)
    }

    fn acquire(&self, waits: bool) -> Result<MutexGuard<'_, T>, ()> {
        let mut is_locked = self.is_locked.lock().unwrap();
        while waits && *is_locked {
            is_locked = self.unlocked.wait(is_locked).unwrap();
        }
        if std::mem::replace(&mut *is_locked, true) {
            return Err(());
        }
        Ok(MutexGuard { value: self.value.lock().unwrap(), _unlock: Unlock(self) })
    }
}

impl<T> Drop for Unlock<'_, T> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            *self.0.is_locked.lock().unwrap() = false;
            self.0.unlocked.notify_one();
        }
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}
