//! The peer sender: writes this node's messages to one peer. It begins on the stream that this node dialled, and moves to the *return
//! path* of the peer's stream if the conductor offers that. The link to the peer is lost when either of them ends.
//!
//! It takes no commands while more than [`OUTBOX_LIMIT`] bytes wait for its socket. The ring then fills and the
//! batcher's window for this peer closes. So an unreachable peer delays nobody else (rule 4, PITFALLS 49).
//!
//! If the peer takes no bytes for [`WRITE_TIMEOUT`], the stream breaks and the conductor dials again. Otherwise the
//! system's growing retransmission intervals would decide when a returning peer is reached.
//!
//! The sender changes only its own streams. Without a stream it drops commands. It notifies the batcher of each new stream, so that Raft
//! can send again.

use std::time::Duration;

use tercet_core::base::ids::GroupId;
use tercet_core::base::net::{Net, NetStream, Readiness};
use tercet_core::metrics::Counters;
use tercet_core::net::OutQueue;

use super::Agent;
use super::connections::connection::{Connection, InboxSize, PeerStream};
use super::counters::PeerSenderCounters;
use super::rings::SenderRings;
use super::rings::commands::{Direction, LinkClosed, LinkState, NewPeer, SenderCommand};
use crate::protocol::peer::{
    AppendHeader, encode_append_header, encode_checkpoint_header, encode_message, encode_repair_header,
};

/// Bytes that may wait for the socket. Above that, commands stay in the ring.
const OUTBOX_LIMIT: usize = 1 << 20;
const COMMANDS_LIMIT: usize = 256;
/// How long the peer may take no bytes. A live peer that stops reading for this long (slow disk, full buffers) is
/// dialled again too, which costs one probe.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// The sender never reads.
const INBOX_SIZE: InboxSize = InboxSize { usual_bytes: 1024, limit_bytes: 4096 };

pub struct PeerSender<N: Net> {
    net: N,
    dialled: PeerStream<N::Stream>,
    /// It is open only while `dialled` is.
    return_path: PeerStream<N::Stream>,
    /// The link is lost, and the conductor does not know it yet.
    is_lost: bool,
    group: GroupId,
    rings: SenderRings<N::Stream>,
    /// The newest stream, or its loss, if the batcher does not know that yet. An older loss need not be reported: the batcher
    /// counts on no message of an earlier stream.
    unreported: Option<LinkState>,
    counters: PeerSenderCounters,
}

impl<N: Net> Agent for PeerSender<N> {
    fn name(&self) -> &'static str {
        "peer-sender"
    }

    fn do_work(&mut self, _now_ns: u64, readiness: &[Readiness]) -> usize {
        // These events are of the present streams, so they come before new streams.
        let has_ended = self.dialled.note(readiness) | self.return_path.note(readiness);
        if has_ended {
            self.lose_link();
        }
        let mut work = usize::from(has_ended) + self.take_streams();
        work += self.take_commands();
        work += self.write();
        work + self.report()
    }

    fn is_stalled(&self) -> bool {
        self.unreported.is_some() || self.is_lost
    }
}

impl<N: Net> PeerSender<N> {
    /// Starts without a stream. The conductor dials and sends one.
    pub fn new(net: N, group: GroupId, rings: SenderRings<N::Stream>, counters: &Counters) -> Self {
        Self {
            counters: PeerSenderCounters::new(counters, rings.peer.0),
            net,
            dialled: PeerStream::new(Direction::Forward, INBOX_SIZE),
            return_path: PeerStream::new(Direction::Return, INBOX_SIZE),
            is_lost: false,
            group,
            rings,
            unreported: None,
        }
    }

    fn take_streams(&mut self) -> usize {
        let mut work = 0;
        while let Some(new) = self.rings.from_conductor.pop() {
            work += 1;
            match new {
                Some(new) => self.take_stream(new),
                // The conductor closes the link, because the peer's CA was removed.
                None => self.lose_link(),
            }
        }
        work
    }

    fn take_stream(&mut self, mut new: NewPeer<N::Stream>) {
        self.return_path.close(&mut self.net);
        let stream = match (new.direction, &mut self.dialled.connection) {
            (Direction::Forward, _) => &mut self.dialled,
            (Direction::Return, Some(dialled)) => {
                // No write will show that this stream is broken.
                dialled.stream.keep_alive_strictly();
                dialled.outbox = OutQueue::new();
                &mut self.return_path
            }
            // The link was lost since the conductor's offer. The peer dials again, which brings a new offer.
            (Direction::Return, None) => return new.stream.shutdown(),
        };
        new.stream.set_send_timeout(WRITE_TIMEOUT);
        self.unreported = Some(LinkState { connected: Some(new.identity) });
        if !stream.replace(new, &mut self.net) {
            self.lose_link();
        }
    }

    fn lose_link(&mut self) {
        self.return_path.close(&mut self.net);
        self.dialled.close(&mut self.net);
        self.is_lost = true;
        self.unreported = Some(LinkState { connected: None });
    }

    /// The connection that gets the messages.
    fn connection(&mut self) -> Option<&mut Connection<N::Stream>> {
        self.return_path.connection.as_mut().or(self.dialled.connection.as_mut())
    }

    fn take_commands(&mut self) -> usize {
        let group = self.group;
        let mut work = 0;
        while work < COMMANDS_LIMIT
            && self.connection().is_none_or(|connection| connection.outbox.len_bytes() < OUTBOX_LIMIT)
            && let Some(command) = self.rings.from_batcher.pop()
        {
            work += 1;
            match self.connection() {
                Some(_) if matches!(command, SenderCommand::Disconnect) => self.lose_link(),
                Some(connection) => {
                    queue(connection, group, command);
                    self.counters.frames_sent.increment();
                }
                None => self.counters.frames_dropped.increment(),
            }
        }
        work
    }

    fn write(&mut self) -> usize {
        match self.connection().map_or(Ok(0), Connection::write) {
            Ok(bytes) => {
                self.counters.bytes_sent.add(bytes as u64);
                usize::from(bytes > 0)
            }
            Err(_) => {
                self.lose_link();
                1
            }
        }
    }

    /// Notifies the batcher of the stream's state, and the conductor of a lost stream. If a ring is full, a later turn retries.
    fn report(&mut self) -> usize {
        let mut work = 0;
        if let Some(state) = self.unreported.take() {
            match self.rings.to_batcher.push(state) {
                Ok(()) => work += 1,
                Err(state) => self.unreported = Some(state),
            }
        }
        if self.is_lost && self.rings.to_conductor.push(LinkClosed::Outbound(self.rings.peer)).is_ok() {
            self.is_lost = false;
            work += 1;
        }
        work
    }
}

fn queue<S: NetStream>(connection: &mut Connection<S>, group: GroupId, command: SenderCommand) {
    match command {
        // `take_commands` has handled this one.
        SenderCommand::Disconnect => {}
        SenderCommand::Message(message) => {
            connection.outbox.push_with(|out| encode_message(group, &message, out));
        }
        SenderCommand::Report(report) => connection.outbox.push_with(|out| report.encode(group, out)),
        SenderCommand::Checkpoint { chunk, image, end } => {
            let bytes = &image[chunk.position as usize..end];
            connection.outbox.push_with(|out| {
                encode_checkpoint_header(group, &chunk, bytes.len(), out);
                out.extend_from_slice(bytes);
            });
        }
        SenderCommand::Repair { message, entries } => {
            let bytes = entries.iter().map(tercet_core::entry::Entry::len_bytes).sum();
            let count = entries.len();
            connection.outbox.push_with(|out| encode_repair_header(group, &message, count, bytes, out));
            for entry in entries {
                connection.outbox.push_shared(entry);
            }
        }
        SenderCommand::Append { term, prev, prev_chain, commit, wants_reply, entries } => {
            let bytes = entries.iter().map(tercet_core::entry::Entry::len_bytes).sum();
            let count = entries.len();
            connection.outbox.push_with(|out| {
                let header = AppendHeader { term, prev, prev_chain, commit, wants_reply };
                encode_append_header(group, header, count, bytes, out);
            });
            for entry in entries {
                connection.outbox.push_shared(entry);
            }
        }
    }
}
