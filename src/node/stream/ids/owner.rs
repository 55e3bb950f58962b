//! Whose rows a chain has.

use std::sync::Arc;

use tercet_core::base::ids::ProducerId;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) enum Owner {
    /// Rows from before cluster version 10.
    Producer(ProducerId),
    Topic(Arc<str>),
    /// The rows of transactions whose keys have no topic. In the topic's own chain, they would halve the number of its ids.
    Transactions(Arc<str>),
}

impl Owner {
    pub(super) fn topic(&self) -> Option<&str> {
        match self {
            Self::Producer(_) => None,
            Self::Topic(topic) | Self::Transactions(topic) => Some(topic),
        }
    }

    /// A long name needs as much memory as some rows.
    pub(super) fn size(&self) -> usize {
        self.topic().map_or(0, |topic| topic.len() / 64)
    }
}
