//! Reads of the leader's applied state that wait for its promises (decision 0036).
//!
//! These reads have no barrier, because a replaced leader may answer them. But they must see each event that the present leader's term has
//! answered, and a follower can answer before the leader has committed.

use std::collections::VecDeque;
use std::sync::Arc;

use tercet_core::base::ids::LogIndex;
use tercet_core::protocol::client::{ClientMessage, RequestErrorCode};
use tercet_core::protocol::frame::{FrameHeader, Protocol};

use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::ReplyTo;

use super::context::Context;

const HELD_MAX: usize = 1024;

pub enum HeldRead {
    Message {
        reply_to: ReplyTo,
        limited: Option<Arc<LimitedClient>>,
        protocol: Protocol,
        header: FrameHeader,
        payload: Vec<u8>,
    },
    /// The search that decides whether a consumer can change its topics.
    TopicSearch,
}

pub const fn reads_applied_state(message: &ClientMessage<'_>) -> bool {
    matches!(
        message,
        ClientMessage::ListProducers { .. }
            | ClientMessage::DescribeConsumers { .. }
            | ClientMessage::FindWaiting { .. }
            | ClientMessage::GetBinding { .. }
            | ClientMessage::ListIds { .. }
    )
}

/// Each read has the highest promise at its arrival.
#[derive(Default)]
pub struct HeldReads(VecDeque<(LogIndex, HeldRead)>);

impl HeldReads {
    pub fn is_needed(cx: &Context) -> bool {
        cx.raft.is_leader() && cx.raft.promised_index() > cx.log.applied().index
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, read: HeldRead, cx: &mut Context) {
        match read {
            _ if self.0.len() < HELD_MAX => self.0.push_back((cx.raft.promised_index(), read)),
            HeldRead::Message { reply_to, .. } => {
                cx.refuse(reply_to, RequestErrorCode::NotReady, "too many requests wait for a commit");
            }
            // The client repeats its opening.
            HeldRead::TopicSearch => {}
        }
    }

    pub fn take_due(&mut self, cx: &Context) -> Option<HeldRead> {
        let is_due =
            |(index, _): &mut (LogIndex, _)| *index <= cx.log.applied().index || !cx.raft.is_leader();
        self.0.pop_front_if(is_due).map(|(_, read)| read)
    }
}
