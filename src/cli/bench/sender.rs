//! One connection of the load: a publisher, or with `--call` a caller.

use std::time::Duration;

use tercet_client::{Ack, Caller, Error, Event, Publisher, Reply, Timing};

pub enum Sender {
    Publisher(Publisher),
    Caller(Caller),
}

impl Sender {
    /// A call can't be delayed, so a caller ignores `timing`.
    pub fn try_send(&mut self, event: Event<'_>, timing: Timing<'_>) -> Result<Option<u64>, Error> {
        match self {
            Self::Publisher(publisher) => publisher.try_send_timed(event, timing),
            Self::Caller(caller) => caller.try_send(event),
        }
    }

    /// Passes each acknowledgement to `take`. A reply counts as one.
    pub fn poll(&mut self, wait: Duration, mut take: impl FnMut(Ack)) -> Result<(), Error> {
        match self {
            Self::Publisher(publisher) => publisher.poll(wait)?.for_each(take),
            Self::Caller(caller) => {
                for reply in caller.poll(wait)? {
                    let Reply { sequence, offset, is_duplicate, .. } = reply?;
                    take(Ack { sequence, offset, is_duplicate });
                }
            }
        }
        Ok(())
    }

    pub fn in_flight(&self) -> usize {
        match self {
            Self::Publisher(publisher) => publisher.in_flight(),
            Self::Caller(caller) => caller.in_flight(),
        }
    }

    pub fn uses_shared_memory(&self) -> bool {
        match self {
            Self::Publisher(publisher) => publisher.uses_shared_memory(),
            Self::Caller(caller) => caller.uses_shared_memory(),
        }
    }

    /// Closes the connection without waiting.
    pub fn abandon(self) {
        match self {
            Self::Publisher(publisher) => publisher.abandon(),
            Self::Caller(caller) => caller.abandon(),
        }
    }
}
