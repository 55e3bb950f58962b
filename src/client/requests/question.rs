//! The loop that asks nodes until an answer settles the question, or the time is over.
//!
//! Administrative requests, status requests and service queries share this loop. It blocks, and drives the connections: it connects, writes
//! and reads. Each [`Question`] decides what is sent, and so whether the cluster changes.

use std::time::Duration;

use crate::error::Error;
use crate::links::{Handler, Links};

/// A request, with its rule for choosing the node. As a [`Handler`], it takes the answers.
pub(crate) trait Question: Handler + Sized {
    type Answer;
    /// The longest time between two calls of [`send`](Self::send).
    const PAUSE: Duration;

    /// Sends the request, if that is due and a suitable node is connected.
    fn send(&mut self, _: &mut Links) {}

    fn take_answer(&mut self, links: &Links) -> Option<Self::Answer>;

    /// `None`: no time is left. Nothing is sent after that.
    fn ask(
        &mut self,
        links: &mut Links,
        time_left: impl Fn() -> Duration,
    ) -> Result<Option<Self::Answer>, Error> {
        // Nodes may have restarted since the last call, so closed connections are noticed before one is chosen.
        if links.was_left_alone() && !time_left().is_zero() {
            links.run_once(self, Duration::ZERO)?;
        }
        loop {
            let left = time_left();
            if !left.is_zero() {
                self.send(links);
            }
            match self.take_answer(links) {
                None if !left.is_zero() => links.run_once(self, left.min(Self::PAUSE))?,
                answer => return Ok(answer),
            }
        }
    }
}
