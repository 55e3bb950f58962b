//! Counters that several threads share: `agent/rings/gauge.rs`, `log/disk_progress.rs`.

use loom::thread;

use crate::checker::{Model, check};
use crate::disk_progress::DiskProgress;
use crate::gauge::ConnectionGauge;

/// Two threads try to take the last of two places, while the holder of the first place leaves.
fn gauge() {
    let gauge = ConnectionGauge::default();
    assert!(gauge.try_enter(2));
    let leaver = gauge.clone();
    let enterer = gauge.clone();
    let leaving = thread::spawn(move || leaver.leave());
    let entering = thread::spawn(move || enterer.try_enter(2));
    let mine = gauge.try_enter(2);
    assert!(gauge.open() <= 2, "the count exceeds the limit");
    leaving.join().unwrap();
    let theirs = entering.join().unwrap();
    assert!(mine || theirs, "one place was always free");
    assert_eq!(
        gauge.open(),
        usize::from(mine) + usize::from(theirs),
        "the count differs from the open connections"
    );
}

fn gauge_limit() {
    let gauge = ConnectionGauge::default();
    let other = gauge.clone();
    let entering = thread::spawn(move || other.try_enter(1));
    let mine = gauge.try_enter(1);
    assert!(mine != entering.join().unwrap(), "exactly one thread gets the place");
    assert_eq!(gauge.open(), 1);
}

fn disk_progress() {
    let disk_progress = DiskProgress::default();
    let beating = disk_progress.clone();
    let disk = thread::spawn(move || (0..2).for_each(|_| beating.record_step()));
    let first = disk_progress.finished_steps();
    assert!(disk_progress.finished_steps() >= first, "the count never decreases");
    disk.join().unwrap();
    assert_eq!(disk_progress.finished_steps(), 2);
}

pub const GAUGE: Model = Model { name: "gauge", preemptions: None, run: gauge };
pub const LIMIT: Model = Model { name: "gauge at its limit", preemptions: None, run: gauge_limit };
pub const PROGRESS: Model = Model { name: "disk_progress", preemptions: None, run: disk_progress };

pub const ALL: &[Model] = &[LIMIT, GAUGE, PROGRESS];

#[test]
fn connection_count_is_exact() {
    check(GAUGE);
    check(LIMIT);
}

#[test]
fn no_beat_is_lost() {
    check(PROGRESS);
}
