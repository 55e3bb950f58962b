//! The results of a service, as a test gets them.

use tercet_core::entry::EventView;

/// An event that a service has published in a [`ServiceTest`](crate::service::ServiceTest).
///
/// A row has its table as the topic. A timer and its cancel have the topic `tercet.later.TOPIC`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ServiceOutput {
    /// Its position among all events of the test, from 1. After a replay, the offsets continue from the end of the range.
    pub offset: u64,
    /// Its topic.
    pub topic: String,
    /// Its body.
    pub body: Vec<u8>,
    /// Names and values, in the service's order.
    pub attributes: Vec<(String, Vec<u8>)>,
    /// Its priority.
    pub priority: u8,
    /// Nanoseconds since 1970.
    pub timestamp_unix_ns: u64,
}

impl ServiceOutput {
    pub(super) fn copy(offset: u64, event: &EventView<'_>) -> Self {
        Self {
            offset,
            topic: event.topic.to_owned(),
            body: event.body.to_vec(),
            attributes: event
                .attributes
                .iter()
                .map(|(name, value)| (name.to_owned(), value.to_vec()))
                .collect(),
            priority: event.priority,
            timestamp_unix_ns: event.timestamp_unix_ns,
        }
    }
}

/// The result of [`ServiceTest::call`](crate::service::ServiceTest::call).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ServiceReply {
    /// The bytes that the service has passed to [`Outputs::reply`](tercet_client::Outputs::reply).
    pub body: Vec<u8>,
    /// The offset of the request.
    pub offset: u64,
    /// The request has the id of an earlier one, whose reply and offset these are.
    pub is_duplicate: bool,
    /// The events that the service has published for the request. A duplicate has none.
    pub outputs: Vec<ServiceOutput>,
}
