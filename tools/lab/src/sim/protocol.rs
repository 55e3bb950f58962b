//! The protocol of a connection, for the parts of the simulator that speak or read it themselves.

use tercet::protocol::client::ClientHelloAccept;
use tercet::protocol::frame::{Protocol, ProtocolOffer, negotiate};

pub fn protocol_of(accept: &ClientHelloAccept<'_>) -> Protocol {
    let chosen = ProtocolOffer::chosen(accept.protocol, accept.flags);
    negotiate(ProtocolOffer::OURS, chosen).expect("a node chooses from the offer")
}
