//! The permissions that messages need. `agent/connections/access.rs` checks them.

use super::conditions::Conditions;
use super::publish::Publish;

/// The permission that a client needs to send a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission<'a> {
    /// Nothing.
    None,
    /// To publish at all, and to use the producer with this name.
    OpenProducer(&'a str),
    /// To publish to the topics of these events. The batcher knows the name of their producer, and checks it.
    Publish(Publish<'a>),
    /// To publish to the topics of a consumer's outputs. Dead letters of the client's own consumers are always allowed.
    PublishOutputs(Publish<'a>),
    /// To use the producer with this name.
    UseProducer(&'a str),
    /// To use the consumer with this name.
    UseConsumer(&'a str),
    /// To read the topics of this filter. Empty: all topics.
    Read(&'a str),
    /// To read this table.
    ReadTable(&'a str),
    /// To publish this row, and to read its table.
    PublishIf(Publish<'a>),
    /// To publish these events, and to read the tables of the conditions.
    PublishTogether(Publish<'a>, Conditions<'a>),
    /// To read the service with this name, and to publish these events.
    Call(&'a str, Publish<'a>),
    /// Everything.
    Administer,
}
