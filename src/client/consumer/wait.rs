//! Lets `wait`, `arm` and event loops wait for a consumer. The descriptor of its first subscription covers all its connections.
//!
//! `prepare_wait` sends the waiting requests, and stores positions that are due. Unless `keeps_thread` is set, the program's calls then
//! replace the consumer's thread. So if the event loop hangs, the heartbeats stop, and another program can take over.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use super::Consumer;
use crate::error::Error;
use crate::wait::{Client, sealed::Wait};

impl Client for Consumer {}

impl Wait for Consumer {
    fn prepare_wait(&mut self) -> Duration {
        if !self.keeps_thread {
            self.driver.leave_to_event_loop();
        }
        let limit = self.driver.lock().and_then(|mut driver| driver.arm(&mut self.readers));
        // The next call returns the error.
        limit.unwrap_or(Duration::ZERO)
    }

    fn finish_wait(&mut self) {
        if let Ok(mut driver) = self.driver.lock() {
            driver.finish_wait();
            self.readers.finish_wait();
        }
    }

    fn spin(&self) -> Duration {
        self.readers.front().spin()
    }

    fn set_timer(&mut self, after: Duration) -> Result<(), Error> {
        self.readers.front_mut().set_timer(after)
    }
}

impl AsFd for Consumer {
    /// Readable when the network has something for this client. Prefer [`wait`](crate::wait), which also knows its timers.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.readers.front().as_fd()
    }
}

impl AsRawFd for Consumer {
    /// The same as [`as_fd`](AsFd::as_fd).
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}
