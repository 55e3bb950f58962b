//! The requests of an operator for the service: to compare its states, to store a snapshot, and orders.
//!
//! The request names what the state must include, and is repeated until the leader has such a result. So an election loses nothing.

use tercet_core::base::ids::{LogIndex, NodeId};
use tercet_core::protocol::client::{
    ClientMessage, CompareOutcome, CompareRequest, ServerMessage, ServiceOrder,
};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::requests::single::{Requester, Verdict};
use crate::service::check_service_name;

#[doc(hidden)]
pub struct ComparedStates {
    /// The last event that the states include.
    pub offset: u64,
    /// The nodes that had the majority's state.
    pub agreed: Vec<u16>,
}

impl Cluster {
    /// Waits for a comparison with all that is committed now.
    #[doc(hidden)]
    pub fn compare_states(&self) -> Result<ComparedStates, Error> {
        let mut requester = Requester::new(self)?;
        let offset = requester.committed()?.last_offset;
        requester.compare_states(CompareRequest { offset, stored_index: LogIndex::ZERO, trusted: None })
    }

    /// Waits for a valid snapshot with all that is committed now.
    #[doc(hidden)]
    pub fn take_snapshot(&self, trusted: Option<u16>) -> Result<ComparedStates, Error> {
        // Only a leader writes outputs, and a snapshot must follow its outputs.
        trusted.map(|node| self.transfer_leadership(node)).transpose()?;
        let mut requester = Requester::new(self)?;
        let committed = requester.committed()?;
        requester.compare_states(CompareRequest {
            offset: committed.last_offset,
            stored_index: committed.index,
            trusted: trusted.map(NodeId),
        })
    }

    /// Waits until the order is carried out. Returns the offset of the service's first event.
    #[doc(hidden)]
    pub fn order_service(&self, name: &str, order: ServiceOrder) -> Result<u64, Error> {
        check_service_name(name)?;
        if let ServiceOrder::Restart { node } = order
            && !self.members()?.members.iter().any(|member| member.node_id == node.0)
        {
            return Err(Error::BadName(format!("node {node} is no member of the cluster")));
        }
        let mut requester = Requester::new(self)?;
        Ok(requester
            .ask_service(|request_id| ClientMessage::OrderService { request_id, name, order })?
            .offset)
    }
}

impl Requester {
    fn compare_states(&mut self, request: CompareRequest) -> Result<ComparedStates, Error> {
        self.ask_service(|request_id| ClientMessage::CompareStates { request_id, request })
    }

    fn ask_service<'a>(
        &mut self,
        request: impl Fn(u64) -> ClientMessage<'a>,
    ) -> Result<ComparedStates, Error> {
        self.ask(
            |request_id, _| request(request_id),
            |answer| {
                let ServerMessage::StatesCompared { outcome, .. } = answer else { return None };
                Some(match outcome {
                    CompareOutcome::Done { offset, agreed } => Verdict::Done(ComparedStates {
                        offset: offset.0,
                        agreed: agreed.iter().map(|node| node.0).collect(),
                    }),
                    CompareOutcome::Waiting { text } => Verdict::Retry(Some(Error::NotReady {
                        text: format!("no result in time: {text}; see `tercet status`"),
                    })),
                    CompareOutcome::Failed { text } => {
                        Verdict::Failed(Error::QueryFailed { text: (*text).to_owned() })
                    }
                })
            },
        )
    }
}
