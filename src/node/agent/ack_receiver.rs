//! The ack receiver: reads one peer's messages, verifies them and forwards them to the batcher. An invalid frame closes the connection
//! and has no other effect. The peer writes to the stream that it has dialled, or to the *return path* of this node's stream.
//!
//! Despite its name, it reads every kind of message, so on a follower also the leader's entries. It changes only its own streams. If
//! the batcher's ring is full, it holds one message and stops reading, so that TCP slows the peer down.

use tercet_core::base::ids::GroupId;
use tercet_core::base::limits::FRAME_BYTES_MAX;
use tercet_core::base::net::{Net, Readiness};
use tercet_core::metrics::Counters;
use tercet_core::protocol::frame::RefuseCode;

use super::Agent;
use super::connections::connection::{InboxSize, PeerStream};
use super::counters::AckReceiverCounters;
use super::rings::ReceiverRings;
use super::rings::commands::{Direction, LinkClosed, PeerMessage, PeerMessageBody};
use crate::protocol::peer::{PeerFrame, PeerHelloReply, decode_peer_frame};

/// The bytes that one turn reads. With `FRAMES_LIMIT`, this keeps a fast peer from delaying the thread's other agents.
const READ_BUDGET: usize = 1 << 20;
const INBOX_SIZE: InboxSize = InboxSize { usual_bytes: 512 << 10, limit_bytes: FRAME_BYTES_MAX };
const FRAMES_LIMIT: usize = 64;

pub struct AckReceiver<N: Net> {
    group: GroupId,
    net: N,
    /// The index is the [`Direction`].
    streams: [PeerStream<N::Stream>; 2],
    /// The number of streams that the peer has dialled so far.
    stream_count: u64,
    /// The last of them has closed, and the conductor does not know it yet. The end of a return path is reported by the sender.
    is_lost: bool,
    rings: ReceiverRings<N::Stream>,
    /// A verified message that did not fit in the batcher's ring.
    held: Option<PeerMessage>,
    counters: AckReceiverCounters,
}

impl<N: Net> Agent for AckReceiver<N> {
    fn name(&self) -> &'static str {
        "ack-receiver"
    }

    fn do_work(&mut self, _now_ns: u64, readiness: &[Readiness]) -> usize {
        let mut work = self.take_streams();
        for direction in [Direction::Forward, Direction::Return] {
            self.streams[direction as usize].note(readiness);
            work += self.receive(direction);
        }
        let closed = LinkClosed::Inbound { stream_count: self.stream_count };
        if self.is_lost && self.rings.to_conductor.push(closed).is_ok() {
            self.is_lost = false;
            work += 1;
        }
        work
    }

    fn is_stalled(&self) -> bool {
        self.held.is_some() || self.is_lost
    }
}

impl<N: Net> AckReceiver<N> {
    /// Starts without a stream. The conductor sends one when the peer has dialled.
    pub fn new(net: N, group: GroupId, rings: ReceiverRings<N::Stream>, counters: &Counters) -> Self {
        Self {
            group,
            counters: AckReceiverCounters::new(counters, rings.peer.0),
            net,
            streams: [Direction::Forward, Direction::Return].map(|it| PeerStream::new(it, INBOX_SIZE)),
            stream_count: 0,
            is_lost: false,
            rings,
            held: None,
        }
    }

    fn take_streams(&mut self) -> usize {
        let mut work = 0;
        while let Some(new) = self.rings.from_conductor.pop() {
            work += 1;
            // With `None`, the conductor closes the streams, because the peer or its CA was removed.
            let Some(new) = new else {
                self.close(Direction::Forward);
                self.close(Direction::Return);
                continue;
            };
            let direction = new.direction;
            let is_open = self.streams[direction as usize].replace(new, &mut self.net);
            if direction == Direction::Forward {
                self.stream_count += 1;
                self.is_lost = !is_open;
            }
        }
        work
    }

    fn close(&mut self, direction: Direction) {
        self.streams[direction as usize].close(&mut self.net);
        self.is_lost |= direction == Direction::Forward;
    }

    fn receive(&mut self, direction: Direction) -> usize {
        // The held message goes first, to keep the order within a stream.
        if let Some(message) = self.held.take()
            && let Err(back) = self.rings.to_batcher.push(message)
        {
            self.held = Some(back);
            return 0;
        }

        let Some(connection) = &mut self.streams[direction as usize].connection else { return 0 };
        if !connection.needs_read() && connection.inbox.is_empty() {
            return 0;
        }
        let (bytes, has_ended) = match connection.read(READ_BUDGET) {
            Ok(result) => (result.bytes, result.closed),
            Err(_) => (0, true),
        };
        self.counters.bytes_received.add(bytes as u64);

        let (frames, must_close) = match self.forward_frames(direction) {
            // Reports the end only after all received frames were forwarded, which may take several turns.
            Ok(frames) => (frames, has_ended && self.held.is_none() && frames < FRAMES_LIMIT),
            Err(reason) => {
                self.counters.frames_refused.increment();
                tracing::warn!(
                    "closed the connection from node {}: {reason}; the node will reconnect",
                    self.rings.peer
                );
                (0, true)
            }
        };
        if must_close {
            self.close(direction);
            return 1;
        }
        usize::from(bytes > 0) + frames
    }

    /// Forwards complete frames until none is left, the limit is reached or the ring is full.
    fn forward_frames(&mut self, direction: Direction) -> Result<usize, String> {
        let stream = &mut self.streams[direction as usize];
        let Some(connection) = &mut stream.connection else { return Ok(0) };
        let mut frames = 0;
        while frames < FRAMES_LIMIT && self.held.is_none() {
            let next = connection.next_frame(self.group).map_err(|error| error.to_string())?;
            let Some((frame, consumed)) = next else { break };
            let body = match decode_peer_frame(frame).map_err(|error| error.to_string())? {
                PeerFrame::Raft { message, prev_chain, entries, .. } => {
                    PeerMessageBody::Raft { message, prev_chain, entries }
                }
                PeerFrame::Repair { message, entries, .. } => PeerMessageBody::Repair { message, entries },
                PeerFrame::Report { report, .. } => PeerMessageBody::Report(report, stream.start),
                PeerFrame::Checkpoint { chunk, bytes, .. } => {
                    PeerMessageBody::Checkpoint { chunk, bytes: bytes.to_vec() }
                }
                // The peer checks this node's start after this node has accepted its dial. So this refusal can follow the handshake.
                PeerFrame::HelloReply(PeerHelloReply::Refuse { code: RefuseCode::RolledBack, .. }) => {
                    PeerMessageBody::RolledBack
                }
                PeerFrame::Hello(_) | PeerFrame::HelloReply(_) | PeerFrame::Addresses(_) => {
                    return Err("a handshake frame after the handshake".to_owned());
                }
            };
            self.counters.frames_received.increment();
            let message = PeerMessage { incarnation: stream.incarnation, body };
            if let Err(back) = self.rings.to_batcher.push(message) {
                self.held = Some(back);
            }
            connection.inbox.consume(consumed);
            frames += 1;
        }
        Ok(frames)
    }
}
