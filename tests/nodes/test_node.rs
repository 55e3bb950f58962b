//! Calls for tests, which panic at a failure.

use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::process::Signal;
use tercet_node::config::Settings;

use crate::Node;

/// Every wait ends as soon as its condition holds. The limit is long, so that a busy machine fails no test.
pub const LIMIT: Duration = Duration::from_secs(60);

#[track_caller]
pub fn wait_for<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + LIMIT;
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(Instant::now() < deadline, "not within {LIMIT:?}: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A node whose program is a constant of the test.
pub type TestNode = Node<&'static [&'static str]>;

impl TestNode {
    pub fn config(&self) -> &str {
        self.config.to_str().expect("UTF-8")
    }

    /// For clients and for peers.
    pub fn addresses(&self) -> [String; 2] {
        let settings = self.settings().expect("valid settings");
        [settings.own().client.to_string(), settings.own().peer.to_string()]
    }

    /// Changes the settings. They apply from the next start.
    pub fn configure(&self, change: impl FnOnce(&mut Settings)) {
        self.change_settings(change).expect("valid settings");
    }

    /// From the next start on, a shell runs these commands of `ulimit` first.
    pub fn set_limits(&mut self, commands: &str) {
        self.set_prefix(&["sh", "-c", &format!("{commands} && exec \"$@\""), "sh"]);
    }

    /// Starts the node and waits until it is ready.
    pub fn start(&mut self) {
        self.launch();
        self.wait_ready();
    }

    pub fn launch(&mut self) {
        self.launch_with(&[]);
    }

    pub fn launch_with(&mut self, flags: &[&str]) {
        self.try_launch(flags).expect("the binary starts");
    }

    /// Starts it with a wall clock that is wrong by this much, such as `+400d`. Needs the library of `faketime`.
    pub fn start_with_wrong_clock(&mut self, error: &str) {
        // The program `faketime` would stay the node's parent. It also fails if a killed process with its pid has left a semaphore.
        self.variables = vec![
            ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1".into()),
            ("FAKETIME", error.into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        ];
        self.start();
        self.variables.clear();
        // The library deletes these files only at a normal exit. The node has opened them, so they can be deleted here.
        for prefix in ["faketime_shm", "sem.faketime_sem"] {
            let _ = fs::remove_file(format!("/dev/shm/{prefix}_{}", self.pid()));
        }
    }

    /// Waits until the log contains `text`, and returns all of it. A line can arrive later than the answer to its request.
    pub fn wait_log(&self, text: &str) -> String {
        let what = format!("node {} logs '{text}'", self.id);
        wait_for(&what, || Some(self.stderr()).filter(|log| log.contains(text)))
    }

    pub fn wait_ready(&mut self) {
        self.try_wait_ready(|| io::Result::Ok(())).expect("a ready node");
        // Tests read the lines of the start, which can arrive after the notification.
        self.wait_log("node is ready");
    }

    /// Waits until the node ends by itself, and returns its exit code.
    pub fn wait_end(&mut self) -> Option<i32> {
        self.try_wait_end().expect("the end of the node")
    }

    pub fn pid(&self) -> u32 {
        self.process.pid().expect("a running node")
    }

    /// Sends a signal. After SIGSTOP, waits until every thread is stopped.
    pub fn signal(&self, signal: Signal) {
        assert!(self.is_running(), "node {} has no process", self.id);
        if signal == Signal::STOP {
            self.freeze();
            assert!(self.process.is_frozen(), "a thread of node {} does not stop", self.id);
        } else {
            self.process.signal(signal);
        }
    }

    pub fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.wait_end()
    }
}
