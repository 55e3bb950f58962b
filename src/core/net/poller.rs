//! Waits for the streams of one thread or client, whether they use sockets or shared memory.
//!
//! The kernel's poll doesn't see bytes in shared memory, so the poller looks at these channels itself. Before it sleeps, it asks
//! the other processes for a *bell*: one byte on a socket at the next change. Then it looks once more, because a change before that
//! request rings no bell.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use mio::{Events, Poll, Registry};
use rustix::event::{PollFd, PollFlags, Timespec};

use super::mio_net::{AgentReadiness, AgentToken, MioNet};
use super::shared_memory::ChannelSet;
use crate::base::clock::NS_PER_MS;
use crate::base::net::Readiness;

/// Sockets without an event for this long are quiet. The heartbeats of peers come more often.
const QUIET_AFTER_NS: u64 = 200 * NS_PER_MS;
/// While a thread has channels, it polls quiet sockets only this often. Bytes in shared memory would wait for each poll.
const QUIET_POLL_EVERY_NS: u64 = 20_000;

/// Its functions pass each event to `report`, with the slot of the event's agent.
pub struct Poller {
    poll: Poll,
    events: Events,
    channels: Arc<ChannelSet>,
    /// The last `look` has reported only shared memory, so the next `look` must poll the sockets.
    has_skipped_sockets: bool,
    /// When `look_in_loop` has last polled the sockets, and when it has last found an event there.
    polled_ns: u64,
    socket_event_ns: u64,
}

impl Poller {
    /// One call reports at most `events_max` sockets.
    pub fn new(events_max: usize) -> io::Result<Self> {
        let events = Events::with_capacity(events_max);
        Ok(Self {
            poll: Poll::new()?,
            events,
            channels: Arc::default(),
            has_skipped_sockets: false,
            polled_ns: 0,
            socket_event_ns: 0,
        })
    }

    /// For wakers and timers.
    pub fn registry(&self) -> &Registry {
        self.poll.registry()
    }

    /// Network access for the agent in this slot.
    pub fn create_network(&self, agent_slot: u32) -> io::Result<MioNet> {
        Ok(MioNet::new(self.registry().try_clone()?, agent_slot).with_channels(Arc::clone(&self.channels)))
    }

    /// Reports the current events without waiting, for a thread that spins.
    pub fn look(&mut self, report: &mut impl FnMut(u32, Readiness)) -> io::Result<()> {
        // Bytes in shared memory shouldn't wait for a system call. But the sockets get at least every second look.
        self.has_skipped_sockets = !self.has_skipped_sockets && self.look_at_channels(report);
        if self.has_skipped_sockets { Ok(()) } else { self.poll(Duration::ZERO, report) }
    }

    /// Like [`Self::look`], for a thread that looks again at once. It rarely makes a system call while only shared memory is in use.
    pub fn look_in_loop(&mut self, now_ns: u64, report: &mut impl FnMut(u32, Readiness)) -> io::Result<()> {
        let is_quiet = now_ns.saturating_sub(self.socket_event_ns) >= QUIET_AFTER_NS;
        if is_quiet
            && now_ns.saturating_sub(self.polled_ns) < QUIET_POLL_EVERY_NS
            && !self.channels.is_empty()
        {
            self.look_at_channels(report);
            return Ok(());
        }
        self.look(report)?;
        if !self.has_skipped_sockets {
            self.polled_ns = now_ns;
            self.socket_event_ns = if self.events.is_empty() { self.socket_event_ns } else { now_ns };
        }
        Ok(())
    }

    /// Sleeps until there is an event, for at most `timeout`.
    pub fn wait(&mut self, timeout: Duration, report: &mut impl FnMut(u32, Readiness)) -> io::Result<()> {
        let has_changes = self.request_bells(report);
        self.poll(if has_changes { Duration::ZERO } else { timeout }, report)
    }

    /// Like [`Self::wait`], but the timeout is not rounded up to milliseconds. That costs a second system call.
    pub fn wait_exactly(
        &mut self,
        timeout: Duration,
        report: &mut impl FnMut(u32, Readiness),
    ) -> io::Result<()> {
        if !self.request_bells(report) {
            let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
            rustix::event::poll(&mut [PollFd::new(self.poll.registry(), PollFlags::IN)], Some(&timeout))?;
        }
        self.poll(Duration::ZERO, report)
    }

    /// The next change in shared memory makes the descriptor readable. True: earlier changes were reported.
    pub fn request_bells(&self, report: &mut impl FnMut(u32, Readiness)) -> bool {
        if self.channels.is_empty() {
            return false;
        }
        self.channels.request_bells();
        self.look_at_channels(report)
    }

    /// The caller stays awake, so other processes needn't wake it.
    pub fn cancel_bells(&self) {
        if !self.channels.is_empty() {
            self.channels.cancel_bells();
        }
    }

    fn poll(&mut self, timeout: Duration, report: &mut impl FnMut(u32, Readiness)) -> io::Result<()> {
        self.poll.poll(&mut self.events, Some(timeout))?;
        for event in &self.events {
            let AgentReadiness { agent_slot, mut readiness } = MioNet::readiness(event);
            if readiness.closed && self.channels.note_closed(event.token()) {
                // A writer that waits for space must get its error.
                readiness.writable = true;
            }
            report(agent_slot, readiness);
        }
        self.look_at_channels(report);
        Ok(())
    }

    fn look_at_channels(&self, report: &mut impl FnMut(u32, Readiness)) -> bool {
        if self.channels.is_empty() {
            return false;
        }
        self.channels.take_changes(|token, changes| {
            let AgentToken { agent_slot, token } = MioNet::split_token(token);
            let readable = changes.has_new_bytes;
            let writable = changes.has_new_space;
            report(agent_slot, Readiness { token, readable, writable, closed: false });
        })
    }
}

impl AsRawFd for Poller {
    fn as_raw_fd(&self) -> RawFd {
        self.poll.as_raw_fd()
    }
}
