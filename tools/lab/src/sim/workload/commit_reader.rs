//! A client of one node that asks for the commit position, linearizably. It also asks followers, because one of them
//! may be a deposed leader that doesn't know it yet.

use super::Fact;
use super::link::Link;
use crate::sim::net::SimNet;
use crate::sim::node::client_address;
use crate::sim::report::Violation;
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::NodeId;
use tercet::base::prng::Prng;
use tercet::protocol::client::{ClientHelloReply, ClientMessage, CommitAnswer, Purpose, ServerMessage};

/// Requests per connection. After that the client reconnects, because the stream may be dead.
const REQUESTS_MAX: u64 = 40;

enum Step {
    Continue,
    Request,
    Leave,
}

pub struct CommitReader {
    node: NodeId,
    net: SimNet,
    prng: Prng,
    link: Option<Link>,
    /// Longest pause between two requests; zero: no requests at all.
    pause_ns: u64,
    /// The node has accepted the hello.
    is_accepted: bool,
    request_count: u64,
    requests_on_link: u64,
    deadline_ns: u64,
}

impl CommitReader {
    /// A client that asks `node` at least once per `pause_ns`, or never if that is zero.
    #[must_use]
    pub fn new(node: NodeId, net: SimNet, prng: Prng, pause_ns: u64) -> Self {
        Self {
            node,
            net,
            prng,
            link: None,
            pause_ns,
            is_accepted: false,
            request_count: 0,
            requests_on_link: 0,
            deadline_ns: if pause_ns == 0 { u64::MAX } else { 300 * NS_PER_MS },
        }
    }

    #[must_use]
    pub const fn next_due_ns(&self) -> u64 {
        self.deadline_ns
    }

    /// Reads replies and sends a request if one is due.
    ///
    /// # Errors
    /// The node sent an invalid message.
    pub fn turn(&mut self, now_ns: u64, facts: &mut Vec<Fact>) -> Result<(), Violation> {
        let is_due = now_ns >= self.deadline_ns;
        if is_due {
            self.deadline_ns = now_ns + self.prng.between(NS_PER_MS, self.pause_ns.max(2 * NS_PER_MS));
        }
        if self.link.is_none() {
            if is_due {
                self.is_accepted = false;
                self.requests_on_link = 0;
                self.link = Link::dial(&mut self.net, client_address(self.node), Purpose::Control);
            }
            return Ok(());
        }
        let mut leave = !self.link.as_mut().is_some_and(Link::pump);
        let mut must_request = is_due;
        while let Some(mut link) = self.link.take() {
            let step = link.next(|message| Self::take(&message, facts));
            self.link = Some(link);
            match step.map_err(|what| Violation::new("nodes send valid messages", what))? {
                Some(Step::Continue) => {}
                Some(Step::Request) => {
                    self.is_accepted = true;
                    must_request = true;
                }
                Some(Step::Leave) => leave = true,
                None => break,
            }
        }
        // Counted before the hello is accepted too, so that a node that never accepts it is given up.
        self.requests_on_link += u64::from(is_due);
        if leave || self.requests_on_link > REQUESTS_MAX {
            self.link = None;
        } else if must_request && self.is_accepted {
            self.send_request(facts);
        }
        Ok(())
    }

    fn send_request(&mut self, facts: &mut Vec<Fact>) {
        let Some(link) = &mut self.link else { return };
        self.request_count += 1;
        let request_id = (u64::from(self.node.0) << 40) | self.request_count;
        facts.push(Fact::ReadRequested { request_id });
        link.send(&ClientMessage::CommitQuery { request_id, leader_required: true });
        link.pump();
    }

    fn take(message: &ServerMessage<'_>, facts: &mut Vec<Fact>) -> Step {
        match message {
            ServerMessage::HelloReply(ClientHelloReply::Accept(_)) => Step::Request,
            ServerMessage::HelloReply(ClientHelloReply::Refuse { .. }) | ServerMessage::Goodbye { .. } => {
                Step::Leave
            }
            ServerMessage::CommitReply {
                request_id,
                answer: CommitAnswer::Committed { last_offset, from_leader: true, .. },
            } => {
                facts.push(Fact::ReadAnswered { request_id: *request_id, last_offset: *last_offset });
                Step::Continue
            }
            _ => Step::Continue,
        }
    }
}
