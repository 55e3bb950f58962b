//! The channels of one poll. The kernel doesn't see their bytes, so the poll looks at each channel itself.
//!
//! A *channel* is a stream in shared memory. Before the poll sleeps, it sets a flag in each channel. The other process then wakes it
//! with one byte (a *bell*) on the channel's socket (the *doorbell*). A `Registration` adds and removes the sockets and channel of a
//! stream.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};

use super::channel::Channel;
use super::positions::Changes;

struct Watched {
    token: Token,
    channel: Arc<Channel>,
    /// A new channel is reported once in any case, because another poll may have taken its changes.
    is_new: bool,
}

/// The streams and their poll are on one thread, so nobody ever waits for the lock.
#[derive(Default)]
pub(in super::super) struct ChannelSet {
    watched: Mutex<Vec<Watched>>,
    /// Lets a poll without channels skip the lock.
    has_channels: AtomicBool,
}

impl ChannelSet {
    pub fn is_empty(&self) -> bool {
        !self.has_channels.load(Ordering::Relaxed)
    }

    /// Returns whether any channel had a change.
    pub fn take_changes(&self, mut report: impl FnMut(Token, Changes)) -> bool {
        let mut has_any = false;
        for watched in self.lock().iter_mut() {
            let mut changes = watched.channel.take_changes();
            if std::mem::take(&mut watched.is_new) {
                changes = Changes { has_new_bytes: true, has_new_space: true };
            }
            if changes.has_new_bytes || changes.has_new_space {
                has_any = true;
                report(watched.token, changes);
            }
        }
        has_any
    }

    pub fn request_bells(&self) {
        self.lock().iter().for_each(|watched| watched.channel.request_bell());
    }

    pub fn cancel_bells(&self) {
        self.lock().iter().for_each(|watched| watched.channel.cancel_bell());
    }

    /// The socket with this token has closed. False: it belongs to no channel.
    pub fn note_closed(&self, token: Token) -> bool {
        let all = self.lock();
        let Some(watched) = all.iter().find(|watched| watched.token == token) else { return false };
        watched.channel.note_closed();
        true
    }

    fn change(&self, change: impl FnOnce(&mut Vec<Watched>)) {
        let mut watched = self.lock();
        change(&mut watched);
        self.has_channels.store(!watched.is_empty(), Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Watched>> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The place of a stream in a poll. All sockets that the stream opens later get the same token.
pub(in super::super) struct Registration {
    registry: Arc<Registry>,
    channels: Arc<ChannelSet>,
    token: Token,
    channel: Option<Arc<Channel>>,
}

impl Registration {
    pub const fn new(registry: Arc<Registry>, channels: Arc<ChannelSet>, token: Token) -> Self {
        Self { registry, channels, token, channel: None }
    }

    pub fn add_socket(&self, socket: &impl AsRawFd, interest: Interest) -> io::Result<()> {
        self.registry.register(&mut SourceFd(&socket.as_raw_fd()), self.token, interest)
    }

    /// Closing the socket is not enough if a forked child has it too.
    pub fn remove_socket(&self, socket: &impl AsRawFd) -> io::Result<()> {
        self.registry.deregister(&mut SourceFd(&socket.as_raw_fd()))
    }

    /// Makes the poll report the socket's current state again.
    pub fn renew_socket(&self, socket: &impl AsRawFd, interest: Interest) -> io::Result<()> {
        self.registry.reregister(&mut SourceFd(&socket.as_raw_fd()), self.token, interest)
    }

    /// The poll looks at this channel until the registration is dropped. Its doorbell must be added as a socket.
    pub fn add_channel(&mut self, channel: &Arc<Channel>) {
        let new = Watched { token: self.token, channel: Arc::clone(channel), is_new: true };
        self.channels.change(|watched| watched.push(new));
        self.channel = Some(Arc::clone(channel));
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Some(own) = &self.channel {
            self.channels.change(|all| all.retain(|watched| !Arc::ptr_eq(&watched.channel, own)));
        }
    }
}
