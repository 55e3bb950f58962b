//! The types of those settings that are no plain numbers or texts, such as the durability and the threading mode.

use std::fmt;

use tercet_core::base::address::Address;
use tercet_core::base::ids::NodeId;

/// A secret that is part of the cluster id. Never logged.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Token(pub String);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "none" } else { "(hidden)" })
    }
}

/// A node of the cluster and its addresses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeAddresses {
    pub id: NodeId,
    /// The address for clients.
    pub client: Address,
    /// The address for other nodes.
    pub peer: Address,
}

/// A service that runs in its own process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceCommand {
    pub name: String,
    /// The program and its arguments.
    pub command: Vec<String>,
}

/// The format of log messages on stderr.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    /// Lines for people to read.
    Text,
    /// One JSON object a line.
    Json,
}

/// How agents are assigned to threads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ThreadingMode {
    /// `Dedicated` if `threads.cores` lists a core for each agent, otherwise `Shared`.
    Auto,
    /// One thread for all agents except log writer and reader. It also writes entries itself where that is faster (decision 0024).
    Shared,
    /// One thread for each agent.
    Dedicated,
}

/// What a thread does when its agents have no work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IdleStrategy {
    /// Sleep immediately. Uses the least CPU, but each wake-up takes 20-40 us.
    Park,
    /// Spin, then yield, then sleep.
    Backoff,
    /// Never sleep. Has the lowest latency, but keeps a core busy.
    Spin,
}

/// Where a program's service runs, if not on a thread that sleeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServicePlace {
    /// Its thread is pinned to this core, and idles like the node's threads.
    Core(usize),
    /// The thread `node` runs it between its turns.
    Node,
}
