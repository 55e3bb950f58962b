//! The consensus core: Raft without any I/O. It reads no file, socket, clock or random number, and its state is
//! `Clone + Eq + Hash`. So the simulator and the model checker run exactly this code.
//!
//! ```text
//!            step(from, message)  timer_fired(kind)  propose()
//!                        │               │              │
//!                        ▼               ▼              ▼
//!   ┌─────────────────────────────── Raft ───────────────────────────────┐
//!   │ election  follower  leader  progress  read_index  unconfirmed_tail │
//!   └──┬──────────────┬────────────────┬──────────────┬─────────────┬────┘
//!      │ hard_state   │ log_ops        │ messages     │ next_send   │ timers, role, commit, reads
//!      ▼              ▼                ▼              ▼             ▼
//!    disk          log writer       network        entries       the agent around the core
//!      │              │                            to a peer
//!      ▼              ▼                               │
//!   hard_state_    log_stable(generation, index)    sent(peer, last, bytes)
//!   flushed(v)
//! ```
//!
//! # Order of calls
//!
//! 1. [`Raft::new`] with the recovered state, then [`Raft::start`].
//! 2. Any of [`Raft::step`], [`Raft::timer_fired`], [`Raft::log_stable`], [`Raft::hard_state_flushed`],
//!    [`Raft::connection_changed`], [`Raft::read_index`]. After an `Append` with entries, call `ready` before the next `step`,
//!    because `AppendReceived` refers to the last `Append`.
//! 3. [`Raft::ready`]. Apply its `log_ops` to the log in memory, in order and at once. Pass `hard_state` to the
//!    disk, `messages` to the network and `timers` to the timer layer. None of these has to wait for another.
//! 4. [`Raft::propose`] for new entries, after the `log_ops` of step 3. Then [`Raft::membership_appended`] for each
//!    configuration entry that was appended.
//! 5. For each connected peer: [`Raft::next_send`], send, [`Raft::sent`], until `next_send` returns `None`.
//!
//! # Messages that wait for the disk
//!
//! While the newest term, vote or unconfirmed tail is not durable, the core holds back all messages. Some of them
//! don't depend on it, but one rule is easier to prove, and the wait is short and rare. A new term drops the messages
//! that are still held. A candidate's vote for itself counts only once it is durable, so a leader's term and vote are
//! always durable. Entries are not held back: an acknowledgement covers only what [`Raft::log_stable`] has reported.
//!
//! # Safety
//!
//! The term and the commit index never fall. A committed entry is never truncated. A node votes at most once in a
//! term. Entries of an older term are never committed by counting replicas. Learners neither vote nor campaign. If a
//! message proves that another node has broken such a property, this node panics and names the property.
//!
//! 'Rule n' in a comment is in `docs/CODE_STRUCTURE.md`, and 'PITFALLS n' in `docs/PITFALLS.md`. 'Raft paper' is Ongaro and
//! Ousterhout, 'In Search of an Understandable Consensus Algorithm'. 'Raft thesis' is Ongaro, 'Consensus: Bridging Theory and
//! Practice'.

mod change;
mod election;
mod follower;
mod hard_state;
mod leader;
mod membership;
mod message;
mod node;
mod outbox;
mod pre_vote;
mod progress;
mod promise;
mod quorum;
mod read_index;
mod ready;
mod state;
mod term_runs;
mod timer;
mod transfer;
mod unconfirmed_tail;

#[cfg(test)]
mod tests;

pub use change::{ChangeError, PROMOTION_LAG_MAX};
pub use hard_state::{HardState, HardStateWrite, is_unknown_tail, unknown_tail};
pub use membership::{InForce, Membership, MembershipError, MembershipLog};
pub use message::{AppendOutcome, Message};
pub use node::{Raft, RaftConfig, Restored};
pub use progress::{Progress, ProgressState};
pub use ready::{
    FinishedRead, LogOp, NotLeader, READS_PENDING_MAX, ReadAborted, Ready, Role, RoleChange, SendPlan,
};
pub use term_runs::TermRuns;
pub use timer::{TimerKind, TimerRequest};
pub use transfer::TransferError;
