//! The program's side of a service: its trait, the code that turns its results into outputs, and the loop of its process.
//!
//! A node runs the same code for a service inside it. So both kinds have the same outputs and replies, and nodes can switch one by one.

mod applier;
mod host;

pub use self::applier::{AppliedOutputs, Applier};
pub use self::host::{Host, Outcome, Task, serve, serve_version};

use std::error::Error;
use std::io::{self, Read, Write};

use crate::consumer::Outputs;
use crate::subscriber::StoredEvent;

/// Writes a copy of a [`Service`]'s state.
pub type WriteState = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// A state machine that runs in every node, over the same events. So every node has the same state, and answers
/// [queries](crate::Cluster::service). Its outputs are written exactly once. `ServiceTest` tests it without a cluster.
///
/// [`serve`] runs it in its own process, which the node starts. `NodeBuilder::service` runs it inside a node of your program.
///
/// One thread creates the service and makes all calls, except that of the closure from [`save`](Self::save).
///
/// ```no_run
/// use std::error::Error;
/// use std::io::{self, Read, Write};
/// use tercet::{Event, Outputs, Service, StoredEvent};
///
/// #[derive(Default)]
/// struct Visits(u64);
///
/// impl Service for Visits {
///     fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
///         if event.topic == "visits" {
///             self.0 += 1;
///             outputs.send(Event::new("tickets", &self.0.to_string()))?;
///         }
///         Ok(())
///     }
///
///     fn query(&self, _request: &[u8]) -> Vec<u8> {
///         self.0.to_string().into_bytes()
///     }
///
///     fn save(&self) -> Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send> {
///         let count = self.0;
///         Box::new(move |out| write!(out, "{count}"))
///     }
///
///     fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
///         self.0 = io::read_to_string(state)?.parse()?;
///         Ok(())
///     }
/// }
///
/// tercet::serve(Visits::default())?;
/// # Ok::<(), tercet::Error>(())
/// ```
pub trait Service {
    /// Handles the next event. It gets the events of all topics, except the service's own outputs and internal events, such as timers.
    ///
    /// It must do the same on every node: no clock, no random numbers, no files, no iteration over a `HashMap`. For the time, use
    /// [`StoredEvent::written_unix_ns`]. After a panic, the service stops at this event, and the node continues.
    ///
    /// # Errors
    /// The event's outputs are dropped, and the next event follows. A caller gets the error in place of the [reply](Outputs::reply), and
    /// any other event becomes a dead letter. Changes of the state stay, so check the event first. The text of the error must be the same
    /// on every node.
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>>;

    /// Answers a client. Events wait meanwhile. The request and the answer have at most 1 MiB each.
    fn query(&self, request: &[u8]) -> Vec<u8>;

    /// A checksum of the state: equal states must give equal values, on every node and in every build. Events wait meanwhile.
    ///
    /// The nodes compare their states by it, and otherwise by the bytes of [`save`](Self::save). A state in a `HashMap` needs it, because
    /// its bytes differ on each node.
    fn hash(&self) -> Option<u64> {
        None
    }

    /// Copies the state. Events wait meanwhile. The closure writes the copy, on another thread.
    fn save(&self) -> WriteState;

    /// Reads what the closure of [`save`](Self::save) has written, perhaps on another node. It is called on a new service.
    ///
    /// # Errors
    /// The service stops on this node.
    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>>;
}
