//! Shows and changes how long the ids of events last.

use tercet_core::base::limits::TOPIC_BYTES_MAX;
use tercet_core::protocol::client::{ClientMessage, IdsChange};

use super::members::judge_rule_change;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::requests::single::Requester;

impl Cluster {
    /// Returns when the change is committed. [`Error::BadName`]: the leader has refused it.
    #[doc(hidden)]
    pub fn change_ids(&self, change: IdsChange<'_>) -> Result<(), Error> {
        if let IdsChange::SetRule { pattern, .. } | IdsChange::RemoveRule { pattern } = change
            && !(1..=TOPIC_BYTES_MAX).contains(&pattern.len())
        {
            return Err(Error::BadName(format!("bad pattern: use 1 to {TOPIC_BYTES_MAX} bytes")));
        }
        Requester::new(self)?
            .ask(|request_id, _| ClientMessage::ChangeIds { request_id, change }, judge_rule_change)
    }

    #[doc(hidden)]
    pub fn list_ids(&self) -> Result<tercet_core::protocol::client::IdsReply<'static>, Error> {
        Requester::new(self)?.ask(
            |request_id, _| ClientMessage::ListIds { request_id },
            |answer| match answer {
                tercet_core::protocol::client::ServerMessage::Ids(ids) => {
                    Some(super::Verdict::Done((**ids).to_owned()))
                }
                _ => None,
            },
        )
    }
}
