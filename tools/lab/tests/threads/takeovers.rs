//! The threads `node` and `log-writer` share their agents: `runtime/takeover.rs`. The loops are those of `runtime/shared.rs`.

use std::sync::Arc;

use loom::thread;

use crate::checker::{Model, check};
use crate::control::Control;
use crate::metrics::Counter;
use crate::ring::{RingReceiver, RingSender, ring};
use crate::takeover::Takeover;
use crate::wake::WakeHandle;
use crate::wakes::EventFd;

/// An entry whose write by `node` ends only after `log-writer` has run the agents.
const HANGS: u32 = 0;
const QUICK: u32 = 1;
/// A command that `node` must leave to `log-writer`.
const VOTE: u32 = 2;

struct Agents {
    commands: RingSender<u32>,
    sent: usize,
}

impl Agents {
    fn send(&mut self, command: u32) {
        self.commands.push(command).expect("the ring has space");
        self.sent += 1;
    }
}

struct Writer {
    commands: RingReceiver<u32>,
    reports: RingSender<u32>,
}

impl Writer {
    fn write(&mut self) -> bool {
        self.commands.pop().is_some_and(|command| self.reports.push(command).is_ok())
    }
}

struct Poll {
    event: Arc<EventFd>,
    wake: WakeHandle,
}

impl Poll {
    fn new() -> Self {
        let event = EventFd::new();
        let signalled = Arc::clone(&event);
        Self { event, wake: WakeHandle::new(move || signalled.signal()) }
    }

    /// Has no timeout, so a lost wake-up is a deadlock.
    fn sleep_until(&self, mut is_over: impl FnMut() -> bool) {
        loop {
            self.wake.announce_sleep();
            if is_over() {
                return self.wake.announce_awake();
            }
            self.event.wait();
        }
    }
}

struct Node {
    takeover: Takeover<Agents, Writer>,
    agents_poll: Poll,
    writer_poll: Poll,
    disk: Arc<EventFd>,
    control: Control,
}

impl Node {
    fn run_log_writer(&self, mut now_ns: u64) {
        self.writer_poll.sleep_until(|| {
            while let Some(look_ns) =
                self.takeover.watch(now_ns, |writer| while writer.write() {}, |agents| self.stand_in(agents))
            {
                now_ns = look_ns;
                thread::yield_now();
            }
            self.control.is_stopped()
        });
    }

    fn stand_in(&self, agents: &mut Agents) {
        agents.send(VOTE);
        self.disk.signal();
        self.agents_poll.sleep_until(|| self.takeover.is_node_back());
    }

    /// Returns whether commands are left.
    fn write(&self, writer: &mut Writer) -> bool {
        if writer.commands.peek() == Some(&HANGS) {
            self.disk.wait();
        }
        assert!(writer.write());
        !writer.commands.is_empty()
    }
}

/// `node` sends the commands of each turn while the timer of `log-writer` ends. Each one must get its report.
fn run(script: &[&[u32]]) {
    let [agents_poll, writer_poll] = [Poll::new(), Poll::new()];
    let (to_writer, commands) = ring(8, WakeHandle::none(), Counter::default());
    let (to_agents, mut reports) = ring(8, agents_poll.wake.clone(), Counter::default());
    let takeover = Takeover::new(
        (Agents { commands: to_writer, sent: 0 }, agents_poll.wake.clone()),
        (Writer { commands, reports: to_agents }, writer_poll.wake.clone()),
        false,
    );
    takeover.write_or_wake(0, |_| true, |_| panic!("nobody watches this write"));
    let look_ns = takeover.watch(0, |_| (), |_| panic!("nothing hangs")).expect("it watches now");
    let node =
        Arc::new(Node { takeover, agents_poll, writer_poll, disk: EventFd::new(), control: Control::new() });
    let other = Arc::clone(&node);
    let log_writer = thread::spawn(move || other.run_log_writer(look_ns));
    for turn in script {
        node.takeover.with_agents(|agents| turn.iter().for_each(|command| agents.send(*command)));
        let can_write = |writer: &Writer| writer.commands.peek().is_some_and(|command| *command != VOTE);
        node.takeover.write_or_wake(0, can_write, |writer| node.write(writer));
    }
    node.takeover.with_agents(|agents| {
        for _ in 0..agents.sent {
            node.agents_poll.sleep_until(|| reports.pop().is_some());
        }
        node.control.stop();
    });
    node.takeover.wake_writer();
    log_writer.join().unwrap();
}

pub const HANGING: Model = Model { name: "a write hangs", preemptions: Some(3), run: || run(&[&[HANGS]]) };

#[test]
fn hanging_write_does_not_stop_the_agents() {
    check(HANGING);
}

#[test]
fn one_of_the_threads_takes_each_command() {
    check(Model { name: "two entries", preemptions: Some(2), run: || run(&[&[QUICK], &[QUICK]]) });
    check(Model { name: "a vote and an entry", preemptions: Some(2), run: || run(&[&[VOTE], &[HANGS]]) });
    check(Model { name: "a vote after an entry", preemptions: Some(2), run: || run(&[&[QUICK, VOTE]]) });
}
