//! The agents. Each agent is a value with a duty cycle. `runtime/` runs the agents on threads.
//!
//! ```text
//!            ┌─────────── conductor: listens, dials, shakes hands, hands sockets over ───────────┐
//!            ▼                                    │                                             ▼
//! client ─▶ dispatcher ═ring═▶ replication batcher ═ring═▶ peer sender ─TCP─▶ (peer's) ack receiver ═ring═▶ its batcher
//!            ▲                  ║   ▲   ║   ▲
//!            ╚════ acks ════════╝   ║   ║   ╚═ring═ ack receiver ◀─TCP─ (peer's) sender
//!                                   ║   ╚═ring═▶ delivery ─TCP─▶ subscribers
//!         log writer ◀═══ entries ══╝        reader ═ring═▶ (catch-up, cold subscribers)
//! ```
//!
//! Rules 1, 3 and 4 of `docs/CODE_STRUCTURE.md`:
//! - An agent alone owns its state. Agents exchange messages only over the rings made in [`rings`].
//! - `do_work` never sleeps or spins. Only the log writer, the reader and the repair agent may wait for a disk.
//! - Every drain is bounded. A full ring pushes back, and the stall is counted.

pub mod ack_receiver;
pub mod batcher;
pub mod boot;
pub mod conductor;
pub mod connections;
pub(crate) mod counters;
pub mod delivery;
pub mod dispatcher;
pub mod log_writer;
mod pace;
pub mod peer_sender;
pub mod reader;
pub mod repair;
pub mod rings;
pub mod service;

use tercet_core::base::net::Readiness;

/// A duty cycle that a runner invokes.
pub trait Agent {
    /// Short role name for threads, metrics and messages.
    fn name(&self) -> &'static str;

    /// Does one bounded turn and returns the amount of work done. `readiness` holds this agent's socket events since
    /// the last turn (edge-triggered).
    ///
    /// Zero means that the thread may sleep until [`Agent::next_deadline_ns`], a socket event or a ring's wake-up.
    fn do_work(&mut self, now_ns: u64, readiness: &[Readiness]) -> usize;

    /// When this agent needs a turn even if nothing arrives.
    fn next_deadline_ns(&self) -> Option<u64> {
        None
    }

    /// True while an item waits for space in another agent's ring. Nobody wakes this thread when space appears, so
    /// the runner shortens its sleep.
    fn is_stalled(&self) -> bool {
        false
    }

    /// Whether this agent can wait for input after a turn with work. Otherwise it gets further turns, until one has no work. A resting agent
    /// still gets a turn within a millisecond, and before its thread sleeps.
    fn can_rest(&self) -> bool {
        false
    }

    /// Whether this agent's last turn has left urgent work for its thread, which the later agents of the pass should not delay.
    fn has_urgent_output(&self) -> bool {
        false
    }

    /// Called once before the thread ends, to flush what must be flushed.
    fn on_close(&mut self) {}
}
