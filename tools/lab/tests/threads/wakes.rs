//! Sleeping and waking: `agent/rings/wake.rs`, `agent/rings/ring.rs` and the stop flag of `agent/rings/control.rs`.

use std::sync::Arc;

use loom::sync::{Condvar, Mutex};
use loom::thread;

use crate::checker::{Model, check};
use crate::control::{CommitTail, Control, Fatal};
use crate::metrics::Counter;
use crate::ring::{RingReceiver, RingSender, ring};
use crate::wake::{Sleeper, WakeHandle, sleep};

/// An item that makes the consumer wait for the disk.
const ACK: u32 = 9;

/// Models the eventfd in a thread's poll. A signal before the wait ends the wait, and several count as one. The woken
/// thread sees everything that the waker did before.
pub struct EventFd(Mutex<bool>, Condvar);

impl EventFd {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(false), Condvar::new()))
    }

    pub fn signal(&self) {
        *self.0.lock().unwrap() = true;
        self.1.notify_one();
    }

    pub fn clear(&self) {
        *self.0.lock().unwrap() = false;
    }

    pub fn wait(&self) {
        let mut is_signalled = self.0.lock().unwrap();
        while !*is_signalled {
            is_signalled = self.1.wait(is_signalled).unwrap();
        }
        *is_signalled = false;
    }
}

/// A thread like that of `runtime/runner.rs`, but without timeouts: it sleeps for ever if nobody wakes it.
pub struct Consumer {
    wake: WakeHandle,
    event: Arc<EventFd>,
    rings: Vec<RingReceiver<u32>>,
    control: Option<Control>,
    /// Where it says that it waits for the disk, once it has taken an [`ACK`].
    tail: Option<CommitTail>,
    taken: Vec<u32>,
    /// It ends after this many items.
    wanted: usize,
}

impl Consumer {
    fn new() -> Self {
        let event = EventFd::new();
        let signalled = Arc::clone(&event);
        let wake = WakeHandle::new(move || signalled.signal());
        Self { wake, event, rings: Vec::new(), control: None, tail: None, taken: Vec::new(), wanted: 0 }
    }

    fn ring(&mut self, capacity: usize) -> RingSender<u32> {
        let (sender, receiver) = ring(capacity, self.wake.clone(), Counter::default());
        self.rings.push(receiver);
        sender
    }

    fn turn(&mut self) -> usize {
        let before = self.taken.len();
        for ring in &mut self.rings {
            while let Some(item) = ring.pop() {
                self.taken.push(item);
            }
        }
        if let Some(tail) = self.tail.as_ref().filter(|_| self.taken.contains(&ACK)) {
            tail.await_disk(true);
        }
        self.taken.len() - before
    }

    fn is_over(&self) -> bool {
        self.taken.len() >= self.wanted || self.is_stopped()
    }

    fn is_stopped(&self) -> bool {
        self.control.as_ref().is_some_and(Control::is_stopped)
    }

    /// The runner's loop, until it has taken `items` or the node stops.
    fn work_until(&mut self, items: usize) {
        self.wanted = items;
        while !self.is_over() {
            if self.turn() == 0 {
                sleep(self);
            }
        }
    }
}

impl Sleeper for Consumer {
    type Waited = ();

    fn wake(&self) -> &WakeHandle {
        &self.wake
    }

    fn look(&mut self) -> bool {
        (self.turn() > 0 && self.turn() > 0) || self.is_over()
    }

    fn wait(&mut self) {
        self.event.wait();
    }
}

fn push(sender: &mut RingSender<u32>, items: std::ops::Range<u32>) {
    for item in items {
        sender.push(item).expect("the ring has space");
    }
}

fn one_item() {
    let mut consumer = Consumer::new();
    let mut sender = consumer.ring(1);
    let producer = thread::spawn(move || push(&mut sender, 0..1));
    consumer.work_until(1);
    producer.join().unwrap();
    assert_eq!(consumer.taken, [0]);
}

fn two_items() {
    let mut consumer = Consumer::new();
    let mut sender = consumer.ring(2);
    let producer = thread::spawn(move || push(&mut sender, 0..2));
    consumer.work_until(2);
    producer.join().unwrap();
    assert_eq!(consumer.taken, [0, 1]);
}

fn two_producers() {
    let mut consumer = Consumer::new();
    let producers = [0, 1].map(|item| {
        let mut sender = consumer.ring(1);
        thread::spawn(move || push(&mut sender, item..item + 1))
    });
    consumer.work_until(2);
    for producer in producers {
        producer.join().unwrap();
    }
    consumer.taken.sort_unstable();
    assert_eq!(consumer.taken, [0, 1]);
}

/// Another cause ends the wait: a socket's event or a late wake-up for the previous sleep.
fn spurious() {
    let mut consumer = Consumer::new();
    let event = Arc::clone(&consumer.event);
    let mut sender = consumer.ring(1);
    let producer = thread::spawn(move || push(&mut sender, 0..1));
    let other = thread::spawn(move || event.signal());
    consumer.work_until(1);
    producer.join().unwrap();
    other.join().unwrap();
    assert_eq!(consumer.taken, [0]);
}

/// A question and its answer between two threads that both sleep.
fn question_and_answer() {
    let [mut asker, mut answerer] = [(); 2].map(|()| Consumer::new());
    let mut questions = answerer.ring(1);
    let mut answers = asker.ring(1);
    let other = thread::spawn(move || {
        answerer.work_until(1);
        push(&mut answers, 7..8);
        assert_eq!(answerer.taken, [3]);
    });
    push(&mut questions, 3..4);
    asker.work_until(1);
    other.join().unwrap();
    assert_eq!(asker.taken, [7]);
}

/// `NodeThreads::stop` sets a flag and sends no item.
fn stop() {
    let mut consumer = Consumer::new();
    let control = Control::new();
    consumer.control = Some(control.clone());
    let wake = consumer.wake.clone();
    let stopper = thread::spawn(move || {
        control.stop();
        wake.notify();
    });
    consumer.work_until(1);
    stopper.join().unwrap();
    assert!(consumer.is_stopped());
}

/// One thread reports a failure while another sends an item. The consumer must notice both.
fn failure_beside_an_item() {
    let mut consumer = Consumer::new();
    let control = Control::new();
    consumer.control = Some(control.clone());
    let mut sender = consumer.ring(1);
    let wake = consumer.wake.clone();
    let producer = thread::spawn(move || push(&mut sender, 0..1));
    let failing = thread::spawn(move || {
        control.fail(Fatal::Disk("disk error".to_owned()));
        wake.notify();
    });
    consumer.work_until(usize::MAX);
    producer.join().unwrap();
    failing.join().unwrap();
    assert!(consumer.control.is_some_and(|control| control.fatal().is_some()));
}

/// A report of the disk wakes the batcher only if a follower has acknowledged before.
fn report_that_can_wait() {
    let mut consumer = Consumer::new();
    let tail = CommitTail::default();
    tail.await_disk(false);
    consumer.tail = Some(tail.clone());
    let mut acks = consumer.ring(1);
    let mut reports = consumer.ring(1);
    let follower = thread::spawn(move || push(&mut acks, ACK..ACK + 1));
    let log_writer = thread::spawn(move || {
        reports.push_and_wake_if(0, || tail.is_disk_awaited()).expect("the ring has space");
    });
    consumer.work_until(2);
    follower.join().unwrap();
    log_writer.join().unwrap();
}

/// The thread reads a ring only if the handle of its agent was notified, like a turn of `runtime/runner.rs`.
fn only_notified_agents_run() {
    let Consumer { wake: of_thread, event, .. } = Consumer::new();
    let of_agent = of_thread.for_one_consumer();
    let (mut sender, mut receiver) = ring(2, of_agent.clone(), Counter::default());
    let producer = thread::spawn(move || push(&mut sender, 0..2));
    let mut taken = Vec::new();
    while taken.len() < 2 {
        of_thread.announce_sleep();
        if of_agent.take_notification() {
            taken.extend(std::iter::from_fn(|| receiver.pop()));
        } else {
            event.wait();
        }
        of_thread.announce_awake();
    }
    producer.join().unwrap();
    assert_eq!(taken, [0, 1]);
}

/// An agent gets an item from its own thread, without a fence, and one from another thread.
fn own_and_other_thread_notify() {
    let Consumer { wake: of_thread, event, .. } = Consumer::new();
    let of_agent = of_thread.for_one_consumer();
    of_agent.claim();
    let [(mut own, first), (mut other, second)] =
        [(); 2].map(|()| ring(1, of_agent.clone(), Counter::default()));
    let mut receivers = [first, second];
    let producer = thread::spawn(move || push(&mut other, 1..2));
    assert!(of_agent.take_notification(), "a new consumer must look at its rings");
    let mut taken = Vec::from_iter(receivers[1].pop());
    push(&mut own, 0..1);
    while taken.len() < 2 {
        of_thread.announce_sleep();
        if of_agent.take_notification() {
            taken.extend(receivers.iter_mut().filter_map(RingReceiver::pop));
        } else {
            event.wait();
        }
        of_thread.announce_awake();
    }
    producer.join().unwrap();
    taken.sort_unstable();
    assert_eq!(taken, [0, 1]);
}

#[test]
fn local_notification_hides_no_other() {
    check(Model {
        name: "own and other thread notify",
        preemptions: Some(3),
        run: own_and_other_thread_notify,
    });
}

#[test]
fn skipped_agent_misses_no_item() {
    check(Model { name: "only notified agents run", preemptions: Some(3), run: only_notified_agents_run });
}

/// A ring with one slot, which is filled twice.
fn ring_goes_round() {
    let mut consumer = Consumer::new();
    let mut sender = consumer.ring(1);
    let producer = thread::spawn(move || {
        push(&mut sender, 0..1);
        // The ring may be full. An agent would keep the item for its next turn.
        let _ = sender.push(1);
    });
    consumer.work_until(1);
    producer.join().unwrap();
    consumer.turn();
    assert_eq!(consumer.taken[0], 0);
}

/// Injected bug: the consumer looks at its rings before it announces its sleep.
fn looks_first() {
    let mut consumer = Consumer::new();
    let mut sender = consumer.ring(1);
    let producer = thread::spawn(move || push(&mut sender, 0..1));
    while consumer.turn() == 0 {
        consumer.wake.announce_sleep();
        consumer.event.wait();
        consumer.wake.announce_awake();
    }
    producer.join().unwrap();
}

/// Injected bug: the producer wakes the consumer before it publishes the item.
fn notifies_first() {
    let mut consumer = Consumer::new();
    let (mut sender, receiver) = ring(1, WakeHandle::none(), Counter::default());
    consumer.rings.push(receiver);
    let wake = consumer.wake.clone();
    let producer = thread::spawn(move || {
        wake.notify();
        push(&mut sender, 0..1);
    });
    consumer.work_until(1);
    producer.join().unwrap();
}

const fn model(name: &'static str, preemptions: Option<usize>, run: fn()) -> Model {
    Model { name, preemptions, run }
}

pub const ONE_ITEM: Model = model("one producer, one item", None, one_item);
pub const TWO_ITEMS: Model = model("one producer, two items", Some(4), two_items);
pub const TWO_PRODUCERS: Model = model("two producers", Some(3), two_producers);
pub const SPURIOUS: Model = model("a spurious wake-up", Some(3), spurious);
pub const QUESTION_AND_ANSWER: Model = model("a question and its answer", None, question_and_answer);
pub const STOP: Model = model("a stop", None, stop);
pub const FAILURE: Model = model("a failure beside an item", Some(3), failure_beside_an_item);
pub const REPORT: Model = model("a report that can wait", Some(3), report_that_can_wait);

pub const RING_GOES_ROUND: Model = model("a ring goes round", None, ring_goes_round);
pub const LOOKS_FIRST: Model = model("injected bug: looks before it announces its sleep", None, looks_first);
pub const NOTIFIES_FIRST: Model = model("injected bug: wakes before it publishes", None, notifies_first);

pub const ALL: &[Model] = &[ONE_ITEM, STOP, TWO_ITEMS, QUESTION_AND_ANSWER, TWO_PRODUCERS, SPURIOUS, FAILURE];

#[test]
fn one_producer_one_item() {
    check(ONE_ITEM);
}

#[test]
fn slot_is_reused_after_its_reader() {
    check(RING_GOES_ROUND);
}

#[test]
fn one_producer_two_items() {
    check(TWO_ITEMS);
}

#[test]
fn two_producers_share_a_wake_handle() {
    check(TWO_PRODUCERS);
}

#[test]
fn spurious_wake_up_loses_no_item() {
    check(SPURIOUS);
}

#[test]
fn question_and_answer_wake_both_threads() {
    check(QUESTION_AND_ANSWER);
}

#[test]
fn report_that_can_wait_is_not_lost() {
    check(REPORT);
}

#[test]
fn stop_wakes_a_sleeping_thread() {
    check(STOP);
}

#[test]
fn failure_wakes_a_sleeping_thread() {
    check(FAILURE);
}
