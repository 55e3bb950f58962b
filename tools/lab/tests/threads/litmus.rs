//! Tests of the checker itself, on small programs with known results.

use std::sync::Arc;

use crate::checker::{Model, explore};
use crate::sync_model::{AtomicBool, AtomicU64, Ordering, fence};

/// Runs `first` in two threads, with the two flags exchanged in the second.
fn both<T: 'static>(first: fn(&AtomicBool, &AtomicBool) -> T) -> (T, T) {
    let flags = Arc::new((AtomicBool::new(false), AtomicBool::new(false)));
    let theirs = Arc::clone(&flags);
    let other = loom::thread::spawn(move || first(&theirs.1, &theirs.0));
    let mine = first(&flags.0, &flags.1);
    (mine, other.join().unwrap())
}

fn fails(run: fn()) -> bool {
    explore(Model { name: "litmus", preemptions: None, run }, None).failure.is_some()
}

/// Each thread stores its own flag, then loads the other's, as in sleeping and waking.
#[test]
fn checker_shows_store_buffering() {
    fn fenced(mine: &AtomicBool, theirs: &AtomicBool) -> bool {
        mine.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        theirs.load(Ordering::Relaxed)
    }
    fn half(mine: &AtomicBool, theirs: &AtomicBool) -> bool {
        mine.store(true, Ordering::Release);
        fence(Ordering::AcqRel);
        theirs.load(Ordering::Acquire)
    }
    fn bare(mine: &AtomicBool, theirs: &AtomicBool) -> bool {
        mine.store(true, Ordering::Release);
        theirs.load(Ordering::Acquire)
    }
    fn one_sees(outcome: (bool, bool)) {
        assert!(outcome.0 || outcome.1, "neither saw the other");
    }
    assert!(!fails(|| one_sees(both(fenced))));
    assert!(fails(|| one_sees(both(half))));
    assert!(fails(|| one_sees(both(bare))));
}

/// Each thread loads first, then stores. The language allows both to see the other's later store, but the checker
/// never shows this.
///
/// So no protocol here may depend on it: a load that decides about a later store must acquire or follow a fence. If
/// this test fails one day, the checker has become better.
#[test]
fn checker_does_not_show_load_buffering() {
    fn look_first(mine: &AtomicBool, theirs: &AtomicBool) -> bool {
        let seen = theirs.load(Ordering::Relaxed);
        mine.store(true, Ordering::Relaxed);
        seen
    }
    assert!(!fails(|| assert_ne!(both(look_first), (true, true))));
}

/// The checker treats sequentially consistent accesses (unlike fences) as weaker than the language does. So it may
/// report impossible results, but it hides no possible ones.
#[test]
fn checker_weakens_sequentially_consistent_accesses() {
    fn accesses(mine: &AtomicBool, theirs: &AtomicBool) -> bool {
        mine.store(true, Ordering::SeqCst);
        theirs.load(Ordering::SeqCst)
    }
    assert!(fails(|| {
        let (mine, theirs) = both(accesses);
        assert!(mine || theirs);
    }));
}

/// An exchange directly follows the value that it read, so the other thread's next store is newer. The checker does
/// not know this and shows the exchange's value to a thread that has already seen the newer store: a false alarm.
///
/// For this reason, `agent/rings/wake.rs` takes its flag with `compare_exchange`, which writes nothing if the flag is not
/// set.
#[test]
fn checker_misorders_store_after_exchange() {
    assert!(fails(|| {
        let cells = Arc::new((AtomicU64::new(0), AtomicBool::new(false)));
        let theirs = Arc::clone(&cells);
        let other = loom::thread::spawn(move || {
            theirs.0.store(1, Ordering::Relaxed);
            theirs.0.store(2, Ordering::Relaxed);
            theirs.1.store(true, Ordering::Release);
        });
        let before = cells.0.swap(9, Ordering::Relaxed);
        if before == 1 && cells.1.load(Ordering::Acquire) {
            assert_eq!(cells.0.load(Ordering::Relaxed), 2);
        }
        other.join().unwrap();
    }));
}
