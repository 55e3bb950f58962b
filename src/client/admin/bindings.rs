//! Asks the leader for a consumer's filter and state.

use std::borrow::Cow;

use tercet_core::protocol::client::{ClientMessage, ConsumerBinding, ServerMessage};

use crate::error::Error;
use crate::requests::single::{Requester, Verdict, judge_consumer_error};

impl Requester {
    /// `name` can also be that of a partition.
    pub(crate) fn fetch_binding(&mut self, name: &str) -> Result<ConsumerBinding<'static>, Error> {
        self.ask(
            |request_id, _| ClientMessage::GetBinding { request_id, name },
            |answer| match answer {
                ServerMessage::Binding { binding, .. } => Some(Verdict::Done(ConsumerBinding {
                    filter: Cow::Owned(binding.filter.to_string()),
                    table: Cow::Owned(binding.table.to_string()),
                    takes_retries: binding.takes_retries,
                    replays: binding.replays.clone(),
                })),
                answer => judge_consumer_error(name, answer),
            },
        )
    }

    /// `None`: there is no such consumer.
    pub(crate) fn find_binding(&mut self, name: &str) -> Result<Option<ConsumerBinding<'static>>, Error> {
        match self.fetch_binding(name) {
            Err(Error::UnknownConsumer { .. }) => Ok(None),
            binding => binding.map(Some),
        }
    }
}

impl crate::cluster::Cluster {
    #[doc(hidden)]
    pub fn fetch_binding(&self, name: &str) -> Result<ConsumerBinding<'static>, Error> {
        crate::producer_name::check_consumer_name(tercet_core::entry::consumer_of(name))?;
        Requester::new(self)?.fetch_binding(name)
    }

    #[doc(hidden)]
    pub fn find_binding(&self, name: &str) -> Result<Option<ConsumerBinding<'static>>, Error> {
        crate::producer_name::check_consumer_name(tercet_core::entry::consumer_of(name))?;
        Requester::new(self)?.find_binding(name)
    }
}
