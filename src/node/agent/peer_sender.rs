//! The peer sender: writes this node's messages to one peer, on the stream that this node dialled.
//!
//! It takes no commands while more than [`OUTBOX_LIMIT`] bytes wait for its socket. The ring then fills and the
//! batcher's window for this peer closes. So an unreachable peer delays nobody else (rule 4, PITFALLS 49).
//!
//! If the peer takes no bytes for [`WRITE_TIMEOUT`], the stream breaks and the conductor dials again. Otherwise the
//! system's growing retransmission intervals would decide when a returning peer is reached.
//!
//! The sender changes only its own stream. Without a stream it drops commands. It notifies the batcher of each new stream, so that Raft
//! can send again.

use std::time::Duration;

use tercet_core::base::ids::GroupId;
use tercet_core::base::net::{Net, NetStream, Readiness};
use tercet_core::metrics::Counters;

use super::Agent;
use super::connections::connection::{Connection, InboxSize, PeerStream};
use super::counters::PeerSenderCounters;
use super::rings::SenderRings;
use super::rings::commands::{LinkClosed, LinkState, SenderCommand};
use crate::protocol::peer::{
    AppendHeader, encode_append_header, encode_checkpoint_header, encode_message, encode_repair_header,
};

/// Bytes that may wait for the socket. Above that, commands stay in the ring.
const OUTBOX_LIMIT: usize = 1 << 20;
const COMMANDS_LIMIT: usize = 256;
/// How long the peer may take no bytes. A live peer that stops reading for this long (slow disk, full buffers) is
/// dialled again too, which costs one probe.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// The peer sends nothing on this stream.
const INBOX_SIZE: InboxSize = InboxSize { usual_bytes: 1024, limit_bytes: 4096 };

pub struct PeerSender<N: Net> {
    stream: PeerStream<N>,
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
        let mut work = self.take_streams();
        self.stream.note(readiness);
        work += self.watch_for_close();
        work += self.take_commands();
        work += self.write();
        work + self.report()
    }

    fn is_stalled(&self) -> bool {
        self.unreported.is_some() || self.stream.is_lost
    }
}

impl<N: Net> PeerSender<N> {
    /// Starts without a stream. The conductor dials and sends one.
    pub fn new(net: N, group: GroupId, rings: SenderRings<N::Stream>, counters: &Counters) -> Self {
        Self {
            counters: PeerSenderCounters::new(counters, rings.peer.0),
            stream: PeerStream::new(net, INBOX_SIZE),
            group,
            rings,
            unreported: None,
        }
    }

    fn take_streams(&mut self) -> usize {
        let mut work = 0;
        while let Some(new) = self.rings.from_conductor.pop() {
            work += 1;
            // With `None`, the conductor closes the stream.
            let Some(mut new) = new else {
                self.lose_stream();
                continue;
            };
            new.stream.set_send_timeout(WRITE_TIMEOUT);
            let identity = new.identity;
            let connected = self.stream.replace(new).then_some(identity);
            self.unreported = Some(LinkState { connected });
        }
        work
    }

    fn lose_stream(&mut self) {
        self.stream.lose();
        self.unreported = Some(LinkState { connected: None });
    }

    /// The peer never sends anything on this stream. So bytes, like the end of the stream, mean that it is closed.
    fn watch_for_close(&mut self) -> usize {
        let Some(connection) = &mut self.stream.connection else { return 0 };
        if !connection.readable {
            return 0;
        }
        match connection.read(1024) {
            Ok(result) if !result.closed && result.bytes == 0 => 0,
            _ => {
                self.lose_stream();
                1
            }
        }
    }

    fn take_commands(&mut self) -> usize {
        let mut work = 0;
        while work < COMMANDS_LIMIT {
            if let Some(connection) = &self.stream.connection
                && connection.outbox.len_bytes() >= OUTBOX_LIMIT
            {
                break;
            }
            let Some(command) = self.rings.from_batcher.pop() else { break };
            work += 1;
            match &mut self.stream.connection {
                Some(_) if matches!(command, SenderCommand::Disconnect) => self.lose_stream(),
                Some(connection) => {
                    self.counters.frames_sent.increment();
                    queue(connection, self.group, command);
                }
                None => self.counters.frames_dropped.increment(),
            }
        }
        work
    }

    fn write(&mut self) -> usize {
        let Some(connection) = &mut self.stream.connection else { return 0 };
        match connection.write() {
            Ok(bytes) => {
                self.counters.bytes_sent.add(bytes as u64);
                usize::from(bytes > 0)
            }
            Err(_) => {
                self.lose_stream();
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
        if self.stream.is_lost && self.rings.to_conductor.push(LinkClosed::Outbound(self.rings.peer)).is_ok()
        {
            self.stream.is_lost = false;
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
