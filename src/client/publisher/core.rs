//! The publisher's state machine.
//!
//! 1. After a change of leader or a lost connection, all unacknowledged events are sent again, in order. The cluster recognizes
//!    duplicates by their sequences.
//! 2. The producer is opened only once: its id and epoch are part of the replicated state. The only exception is a name that
//!    the cluster has forgotten before its first event.

use std::collections::VecDeque;

use super::event::AckRange;
use super::outbox::{FRAME_BYTES, FRAME_EVENTS, Frame, Outbox};
use super::pending::Pending;
use crate::base::clock::NS_PER_MS;
use crate::base::ids::{Epoch, ProducerId, Sequence};
use crate::client::cluster::Cluster;
use crate::client::error::Error;
use crate::client::leader_link::LeaderLink;
use crate::client::links::{LinkRef, Links, PUBLISHES_MAX};
use crate::client::notice::{Notice, warn};
use crate::protocol::client::{ClientMessage, Publish};
use crate::protocol::frame::FEATURE_PRODUCER_NAMES;

/// A write takes no more frames after so many bytes. Those that the socket doesn't accept are copied.
const WRITE_BYTES: usize = 256 << 10;
/// Longer pauses between acknowledgements are logged.
const LONG_PAUSE_NS: u64 = 20 * NS_PER_MS;

/// The cluster's number for this producer, and how often it was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Identity {
    pub(super) producer_id: ProducerId,
    pub(super) epoch: Epoch,
}

fn knows_names(links: &Links, link: LinkRef) -> bool {
    links.credit_of(link).features & FEATURE_PRODUCER_NAMES != 0
}

/// The publisher without its connections.
pub(super) struct Core {
    pub(super) name: String,
    /// The producer is deleted at the end.
    pub(super) is_anonymous: bool,
    pub(super) identity: Option<Identity>,
    /// No event of this publisher can be in the log. So if the cluster has forgotten the producer, it can be opened again.
    pub(super) may_reopen: bool,
    /// Lower sequences were written before the current events, so their acknowledgements are duplicates.
    pub(super) first_new_sequence: Sequence,
    pub(super) outbox: Outbox,
    /// The frames of the current write.
    frames: Vec<Frame>,
    pending: Pending,
    pub(super) leader_link: LeaderLink,
    /// The request that opens the producer, until it is answered.
    pub(super) open_request: Option<(u64, LinkRef)>,
    /// Acknowledgements for the caller, in order of sequence.
    pub(super) acks: VecDeque<AckRange>,
    /// The error that ended this publisher.
    pub(super) fatal: Option<Error>,
    /// First sequence that this publisher has sent.
    pub(super) first_sequence: Sequence,
    /// Sequence gaps in a row below the acknowledged events.
    pub(super) gaps: u32,
    /// The largest encoded event that all nodes accept.
    pub(super) event_bytes_max: usize,
    pub(super) progress_ns: u64,
    /// Says once that events wait.
    pub(super) notice: Notice,
}

impl Core {
    pub(super) fn new(cluster: &Cluster, name: &str, is_anonymous: bool) -> Self {
        Self {
            name: name.to_owned(),
            is_anonymous,
            identity: None,
            may_reopen: true,
            first_new_sequence: Sequence::ZERO,
            outbox: Outbox::new(Sequence(1)),
            frames: Vec::new(),
            pending: Pending::new(name),
            leader_link: LeaderLink::new(cluster),
            open_request: None,
            acks: VecDeque::new(),
            fatal: None,
            first_sequence: Sequence(1),
            gaps: 0,
            event_bytes_max: usize::MAX,
            progress_ns: 0,
            notice: Notice::new(cluster.timeout),
        }
    }

    /// Reacts to lost connections and new leaders, and sends events.
    pub(super) fn step(&mut self, links: &mut Links) {
        if self.fatal.is_some() {
            return;
        }
        if self.leader_link.follow(links, self.expects_answer()) {
            self.may_reopen &= self.outbox.awaiting_ack() == 0;
            self.open_request = None;
            self.outbox.rewind();
        }
        if let Some(link) = self.leader_link.leading(links) {
            if self.identity.is_some() {
                self.send(links, link);
            } else {
                self.open_producer(links, link);
            }
        }
        self.leader_link.watch(links, self.expects_answer());
    }

    fn expects_answer(&self) -> bool {
        self.outbox.awaiting_ack() > 0 || self.open_request.is_some()
    }

    fn open_producer(&mut self, links: &mut Links, link: LinkRef) {
        if self.open_request.is_none() {
            let request_id = links.next_request_id();
            let is_anonymous = self.is_anonymous && knows_names(links, link);
            links.send(link, &ClientMessage::OpenProducer { request_id, name: &self.name, is_anonymous });
            links.flush(link);
            self.open_request = Some((request_id, link));
        }
    }

    /// Deletes an anonymous producer. If this message is lost, the cluster deletes it when it needs the space.
    pub(super) fn release(&mut self, links: &mut Links) {
        let Some(link) = self.leader_link.open(links) else { return };
        if self.is_anonymous && self.identity.is_some() && knows_names(links, link) {
            let request_id = links.next_request_id();
            links.send(link, &ClientMessage::DeleteProducer { request_id, name: &self.name });
            links.flush(link);
        }
    }

    /// Sends as much as the credit and the socket allow.
    fn send(&mut self, links: &mut Links, link: LinkRef) {
        let Some(Identity { producer_id, epoch }) = self.identity else { return };
        let credit = links.credit_of(link);
        links.flush(link);
        while links.is_live(link) && links.unsent_bytes(link) == 0 {
            self.frames.clear();
            let mut bytes = 0;
            while self.frames.len() < PUBLISHES_MAX
                && bytes < WRITE_BYTES
                && let Some(frame) = self.outbox.take_frame(&credit)
            {
                bytes += frame.bytes;
                self.frames.push(frame);
            }
            if self.frames.is_empty() {
                return;
            }
            let publish = |frame: &Frame| Publish {
                producer_id,
                epoch,
                event_count: frame.count as u16,
                bytes: self.outbox.events_of(frame),
            };
            links.publish(link, self.frames.iter().map(publish));
        }
    }

    /// Sends a single event or a full frame at once. Other events wait for the next turn. True: a full frame was sent.
    pub(super) fn send_if_worthwhile(&mut self, links: &mut Links) -> bool {
        let (events, bytes) = self.outbox.unsent();
        let is_full = events >= FRAME_EVENTS || bytes >= FRAME_BYTES;
        if is_full || self.outbox.awaiting_ack() == 0 {
            self.step(links);
        }
        is_full && self.outbox.unsent().0 < events
    }

    pub(super) fn note_progress(&mut self, links: &mut Links, link: LinkRef) {
        self.leader_link.note_progress(links, link);
        let now_ns = links.active_ns();
        if now_ns.saturating_sub(self.progress_ns) > LONG_PAUSE_NS {
            let pause_ms = (now_ns - self.progress_ns) / NS_PER_MS;
            tracing::debug!(
                "first acknowledgement for {pause_ms} ms; {} events in flight",
                self.outbox.len()
            );
        }
        self.progress_ns = now_ns;
        if self.notice.restart() {
            warn(format_args!("publisher '{}' continues: events are acknowledged again", self.name));
        }
        self.gaps = 0;
    }

    /// Logs once why events wait.
    pub(super) fn give_notice(&mut self, links: &Links) {
        if self.fatal.is_none()
            && !self.outbox.is_empty()
            && let Some(waited) = self.notice.take_due()
        {
            let reason = self.leader_link.explain_timeout(links, self.outbox.len(), waited);
            warn(format_args!("publisher '{}' waits, and retries: {reason}", self.name));
        }
    }

    /// Call this after each change of the outbox.
    pub(super) fn note_pending(&self) {
        self.pending.set(self.outbox.len(), self.outbox.first());
    }

    /// The program ends with these events on purpose.
    pub(super) fn forget_pending(&self) {
        self.pending.set(0, self.outbox.first());
    }

    /// What to say if the publisher is dropped now. `None`: every event is acknowledged.
    pub(super) fn describe_loss(&self) -> Option<String> {
        let advice = match &self.fatal {
            Some(error) => format!("reason: {error}"),
            None => "call `close` or `flush` before".to_owned(),
        };
        self.pending.describe().map(|text| format!("{text}; {advice}"))
    }

    /// Ends this publisher.
    pub(super) fn end(&mut self, error: Error) -> Error {
        self.fatal = Some(error.clone());
        error
    }
}
