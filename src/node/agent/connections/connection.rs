//! One non-blocking connection with its buffers. Readiness is edge-triggered, so it is remembered until a read or
//! write has found the socket empty or full.
//!
//! A socket can deliver or accept a part of a frame, and agents must not wait for the rest. So the buffers keep such parts between turns.
//! The conductor uses a [`Connection`] for handshakes, and the agents that serve clients have one for each client. Peer senders and ack
//! receivers use [`PeerStream`], which also registers a peer's socket with the poll, and closes it.

use std::io;

use tercet_core::base::ids::{GroupId, Incarnation, StartId};
use tercet_core::base::limits::FRAME_BYTES_MAX;
use tercet_core::base::net::{Net, NetStream, Readiness, Token};
use tercet_core::entry::Entry;
use tercet_core::net::{InBuffer, OutQueue, ReadUntil};
use tercet_core::protocol::frame::{Checksum, Frame, FrameError, FrameHeader, split_frame_with};

use crate::agent::rings::commands::{Direction, NewPeer};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadResult {
    pub bytes: usize,
    /// The other end has closed its side, or the connection broke.
    pub closed: bool,
}

/// The size of the buffer for received bytes.
#[derive(Clone, Copy, Debug)]
pub struct InboxSize {
    pub usual_bytes: usize,
    /// For a large frame, the buffer grows up to this size.
    pub limit_bytes: usize,
}

pub struct Connection<S> {
    pub stream: S,
    /// Received bytes that are not yet consumed.
    pub inbox: InBuffer,
    /// Bytes to send: small frames, and entries by reference.
    pub outbox: OutQueue<Entry>,
    /// The socket may hold unread bytes.
    pub readable: bool,
    /// The socket has taken everything so far.
    pub writable: bool,
    /// Whether a short read shows that the socket is empty, or only `WouldBlock` does.
    read_until: ReadUntil,
    /// The end of the stream, or an error, was read. Never reset.
    ended: bool,
}

impl<S: NetStream> Connection<S> {
    /// `leftover` are bytes that were already read from the socket.
    pub fn new(stream: S, size: InboxSize, leftover: &[u8]) -> Self {
        let mut inbox = InBuffer::new(size.usual_bytes, size.limit_bytes);
        let _ = inbox.reserve(leftover.len());
        let mut source = leftover;
        let _ = inbox.read_from(&mut source, leftover.len(), ReadUntil::WouldBlock);
        Self {
            stream,
            inbox,
            outbox: OutQueue::new(),
            readable: true,
            writable: true,
            read_until: ReadUntil::WouldBlock,
            ended: false,
        }
    }

    /// Saves the last system call of each read until an event reports that the other end has closed.
    pub const fn with_short_reads(mut self) -> Self {
        self.read_until = ReadUntil::ShortRead;
        self
    }

    /// Stores a readiness event.
    pub fn note(&mut self, readiness: &Readiness) {
        self.readable |= readiness.readable;
        self.writable |= readiness.writable;
        // No further event will come, so a short read must not stop before the end of the stream.
        if readiness.closed {
            self.read_until = ReadUntil::WouldBlock;
        }
    }

    /// False: [`Self::read`] would neither read nor report anything.
    pub const fn needs_read(&self) -> bool {
        self.readable || self.ended
    }

    /// Reads about `budget` bytes at most. After the end of the stream or an error, every further call returns
    /// `closed`.
    pub fn read(&mut self, budget: usize) -> io::Result<ReadResult> {
        if !self.readable || self.ended {
            return Ok(ReadResult { bytes: 0, closed: self.ended });
        }
        let outcome = self.inbox.read_from(&mut self.stream, budget, self.read_until);
        self.ended = outcome.as_ref().map_or(true, |outcome| outcome.closed);
        let outcome = outcome?;
        if outcome.drained {
            self.readable = false;
        }
        Ok(ReadResult { bytes: outcome.bytes, closed: outcome.closed })
    }

    /// Writes as much as the socket takes.
    pub fn write(&mut self) -> io::Result<usize> {
        if !self.writable || self.outbox.is_empty() {
            return Ok(0);
        }
        let outcome = self.outbox.flush(&mut self.stream)?;
        if outcome.blocked {
            self.writable = false;
        }
        Ok(outcome.bytes)
    }

    /// Length of the frame at the front of the inbox, if the frame is complete. Otherwise grows the inbox for it,
    /// after checking the length against `limit_bytes` (rule 15).
    pub fn complete_frame_bytes(&mut self, limit_bytes: usize) -> Result<Option<usize>, FrameError> {
        let unread = self.inbox.unread();
        let Some(header) = FrameHeader::decode_within(unread, limit_bytes)? else { return Ok(None) };
        let length = header.length_bytes as usize;
        if unread.len() >= length {
            return Ok(Some(length));
        }
        // This fails only for a frame above the inbox' own limit, and the caller's limit is not larger.
        let _ = self.inbox.reserve(length);
        Ok(None)
    }

    /// The frame at the front of the inbox and the number of bytes to consume after handling it. `None` if it is not
    /// complete. For use after the handshake.
    pub fn next_frame(&mut self, group: GroupId) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
        if self.complete_frame_bytes(FRAME_BYTES_MAX)?.is_none() {
            return Ok(None);
        }
        let checksum = Checksum::of_connection(self.stream.uses_shared_memory());
        let split = split_frame_with(self.inbox.unread(), FRAME_BYTES_MAX, checksum)?;
        if let Some((frame, _)) = &split {
            frame.check_group(group)?;
        }
        Ok(split)
    }
}

/// A stream of a peer's agent. A new stream from the conductor replaces the old one.
pub(in super::super) struct PeerStream<S> {
    token: Token,
    inbox_size: InboxSize,
    pub connection: Option<Connection<S>>,
    /// The peer's incarnation, from the handshake of the last stream. Zero before the first.
    pub incarnation: Incarnation,
    /// The peer's start, from the same handshake.
    pub start: StartId,
}

impl<S: NetStream> PeerStream<S> {
    pub const fn new(direction: Direction, inbox_size: InboxSize) -> Self {
        let start = StartId { count: 0, nonce: 0 };
        Self {
            token: Token(direction as u32),
            inbox_size,
            connection: None,
            incarnation: Incarnation(0),
            start,
        }
    }

    /// Replaces the old stream. False if the new one could not be registered; it is then closed.
    pub fn replace(&mut self, new: NewPeer<S>, net: &mut impl Net<Stream = S>) -> bool {
        self.close(net);
        self.incarnation = new.identity.incarnation;
        self.start = new.identity.start;
        let mut stream = new.stream;
        if net.register(&mut stream, self.token).is_err() {
            stream.shutdown();
            return false;
        }
        self.connection = Some(Connection::new(stream, self.inbox_size, &new.leftover).with_short_reads());
        true
    }

    /// Stores this stream's events. Returns whether one of them reports its end.
    pub fn note(&mut self, readiness: &[Readiness]) -> bool {
        let Some(connection) = &mut self.connection else { return false };
        let mut has_ended = false;
        for event in readiness.iter().filter(|event| event.token == self.token) {
            connection.note(event);
            has_ended |= event.closed;
        }
        has_ended
    }

    pub fn close(&mut self, net: &mut impl Net<Stream = S>) {
        if let Some(mut old) = self.connection.take() {
            let _ = net.deregister(&mut old.stream);
            old.stream.shutdown();
        }
    }
}
