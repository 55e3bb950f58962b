//! The calls of operators, such as those for members, consumers and topics. `requests/single.rs` repeats each until it is answered.

pub(super) mod archive;
pub(super) mod backup;
mod bindings;
pub(super) mod consumers;
mod ids;
pub(super) mod latency;
pub(super) mod members;
mod states;
pub(super) mod status;
pub(super) mod topics;
pub(super) mod transfer;
pub(super) mod write_times;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::protocol::client::{ClientMessage, CommitAnswer, ServerMessage};

use super::cluster::Cluster;
use super::error::Error;
use super::requests::single::{Requester, Verdict};

/// The end of the committed log.
pub(super) struct Committed {
    pub index: LogIndex,
    pub last_offset: Offset,
}

impl Requester {
    /// The last committed index and offset. The leader confirms with a majority that it still leads.
    pub(super) fn committed(&mut self) -> Result<Committed, Error> {
        self.ask(
            |request_id, _| ClientMessage::CommitQuery { request_id, leader_required: true },
            |answer| match answer {
                ServerMessage::CommitReply { answer, .. } => Some(match answer {
                    CommitAnswer::Committed { commit_index, last_offset, from_leader: true } => {
                        Verdict::Done(Committed { index: *commit_index, last_offset: *last_offset })
                    }
                    _ => Verdict::Retry(None),
                }),
                _ => None,
            },
        )
    }
}

impl Cluster {
    /// The offset of the last committed event; `None` if there is none. The leader confirms it with a majority, so every
    /// event that was acknowledged before this call is included.
    ///
    /// # Errors
    /// There is no leader in time.
    pub fn last_offset(&self) -> Result<Option<u64>, Error> {
        let last_offset = Requester::new(self)?.committed()?.last_offset;
        Ok((last_offset != Offset::ZERO).then_some(last_offset.0))
    }
}
