//! A program's state machine in a node. It connects the node with the types of the client library.
//!
//! The agents may not import the client library, so they run a state machine over bytes. This file has that machine for a [`Service`]
//! in the node's process. `test` runs a service in the tests of a user.

mod test;

pub use self::test::{
    Difference, ReplayError, ReplaySource, Replayed, ServiceOutput, ServiceReply, ServiceTest,
    replay_from_each_snapshot, replay_machine,
};

use std::io::Read;
use std::sync::Arc;

use tercet_client::{Applier, Service, check_service_name};
use tercet_core::base::ids::Sequence;
use tercet_core::base::service::ServiceKind;
use tercet_core::protocol::child::Input;
use tercet_core::protocol::client::ReplyView;

use crate::agent::service::{Machine, ServicePlan, StateMachine, WriteState};
use crate::lifecycle::NodeBuilder;

impl NodeBuilder {
    /// Runs a [`Service`] in this node. Use the same name and the same program on all nodes. The name has 1 to 243 bytes without
    /// spaces, control characters and `*`, and no publisher or consumer may have it.
    ///
    /// `create` returns the service before its first event. The node calls it again when the service must begin with a saved state,
    /// for example after a repair of the log. The earlier service is dropped before.
    #[must_use]
    pub fn service<S: Service + 'static>(
        self,
        name: &str,
        create: impl Fn() -> S + Send + Sync + 'static,
    ) -> Self {
        let checked = check_service_name(name).map_err(|error| error.to_string());
        self.with_service(checked.map(|()| plan_service(name, create)))
    }
}

/// The service as the node runs it.
pub fn plan_service<S: Service + 'static>(
    name: &str,
    create: impl Fn() -> S + Send + Sync + 'static,
) -> ServicePlan {
    let own = Arc::<str>::from(name);
    let create = move |_| Ok(Machine::Program(Box::new(Adapter::new(Arc::clone(&own), create()))));
    ServicePlan {
        kind: ServiceKind::Program,
        name: name.to_owned(),
        version: String::new(),
        create: Arc::new(create),
    }
}

struct Adapter<S> {
    applier: Applier,
    service: S,
}

impl<S: Service> Adapter<S> {
    const fn new(name: Arc<str>, service: S) -> Self {
        Self { applier: Applier::new(name), service }
    }
}

impl<S: Service> StateMachine for Adapter<S> {
    fn apply(&mut self, input: &Input<'_>, next_output: Sequence) -> Result<Vec<u8>, String> {
        Ok(self.applier.apply(&mut self.service, input, next_output).bytes)
    }

    fn reply(&self) -> ReplyView<'_> {
        self.applier.reply()
    }

    fn hash(&mut self) -> Result<Option<u64>, String> {
        Ok(self.service.hash())
    }

    fn query(&mut self, request: &[u8]) -> Result<Vec<u8>, String> {
        Ok(self.service.query(request))
    }

    fn save(&mut self) -> Result<WriteState, String> {
        Ok(self.service.save())
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), String> {
        self.service.load(state).map_err(|error| error.to_string())
    }
}
