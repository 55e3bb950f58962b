//! How the load and the started nodes use threads and cores.
//!
//! Spinning threads that share a core would measure the scheduler. So with `--spin` or `--node-cores`, this file divides the cores between
//! the nodes and the load, and changes the affinity of the calling thread. It also records the options in a result, and reads them back.

use serde_json::{Map, Value, json};
use tercet_core::base::text::shown;
use tercet_node::config::Sources;
use tercet_node::host::cores::{Division, join_cores};
use tercet_node::settings::{IdleStrategy, ThreadSettings, ThreadingMode};

use super::args::BenchOptions;
use super::mix::Mix;
use crate::local::cluster::{NodeCores, read_thread_settings};
use crate::terminal::exit::Failure;

pub const NODES_DEFAULT: u16 = 3;

#[derive(Default)]
pub struct Setup {
    pub spin: bool,
    pub shared_memory: bool,
    call: bool,
    window: Option<u16>,
    mix: Mix,
    /// `None` with `--servers`.
    pub cluster: Option<OwnCluster>,
}

/// The nodes that `bench` starts.
pub struct OwnCluster {
    /// The environment variables and flags from which the nodes get their settings.
    pub sources: Sources,
    /// The cores of each node. The lists are empty without `--spin` and `--node-cores`.
    pub nodes: Vec<NodeCores>,
    /// The settings of the first node, with the mode that `auto` chooses.
    threads: ThreadSettings,
}

impl Setup {
    /// Chooses the threads and cores. This can move the calling thread off the nodes' cores, so call it before other threads start.
    pub fn choose(options: &BenchOptions) -> Result<Self, Failure> {
        let cluster = options.servers.is_none().then(|| OwnCluster::choose(options)).transpose()?;
        Ok(Self {
            spin: options.spin,
            shared_memory: options.shared_memory,
            call: options.call,
            window: options.window,
            mix: options.mix,
            cluster,
        })
    }

    /// Adds the options to a result.
    pub fn record(&self, result: &mut Map<String, Value>) {
        let nodes = self.cluster.iter().flat_map(|cluster| &cluster.nodes);
        let mut cores: Vec<usize> = nodes.flat_map(|node| node.all.iter().copied()).collect();
        cores.dedup();
        let threads = self.cluster.as_ref().map(|OwnCluster { threads, .. }| {
            let idle = match threads.idle {
                IdleStrategy::Park => "park",
                IdleStrategy::Backoff => "backoff",
                IdleStrategy::Spin => "spin",
            };
            let mode = if threads.mode == ThreadingMode::Dedicated { "dedicated" } else { "shared" };
            json!({ "mode": mode, "idle": idle, "pinned_cores": threads.cores })
        });
        result.insert("spin".to_owned(), self.spin.into());
        result.insert("shared_memory".to_owned(), self.shared_memory.into());
        result.insert("call".to_owned(), self.call.into());
        result.insert("window".to_owned(), self.window.into());
        result.insert("features".to_owned(), self.mix.to_json());
        result.insert("node_cores".to_owned(), Some(cores).filter(|cores| !cores.is_empty()).into());
        result.insert("node_threads".to_owned(), threads.into());
    }
}

impl OwnCluster {
    fn choose(options: &BenchOptions) -> Result<Self, Failure> {
        let durability = options.durability.as_ref();
        let mut sources =
            Sources::from_environment(None)?.with_flag("--durability", "log.durability", durability);
        if options.spin {
            // The user's own variable comes later in the list, so it wins.
            sources.environment.insert(0, ("TERCET_THREADS_IDLE".to_owned(), "spin".to_owned()));
        }
        if options.shared_memory {
            sources.environment.insert(0, ("TERCET_LISTEN_SHARED_MEMORY".to_owned(), "256KiB".to_owned()));
        }

        let mut threads = read_thread_settings(&sources)?;
        let count = usize::from(options.nodes.unwrap_or(NODES_DEFAULT));
        let peers = count - 1;
        let mut nodes = vec![NodeCores::default(); count];
        if options.spin || options.node_cores.is_some() {
            // `count_spinning` needs the length of this list for a node with the fewest cores. The core numbers are placeholders.
            threads.cores = (0..count_pinned(&threads, peers, 0)).collect();
            // `claim` also moves this thread to the cores of the load. Threads that start later inherit them.
            let division = Division::claim(options.node_cores.as_ref(), count, threads.count_spinning(peers))
                .map_err(|error| Failure::usage(error.to_string()))?;
            // All nodes pin the same number of threads, even if some nodes have one more core.
            let cores = division.nodes.iter().map(Vec::len).min().unwrap_or_default();
            let pinned = count_pinned(&threads, peers, cores);
            for (node, all) in nodes.iter_mut().zip(division.nodes) {
                *node = NodeCores { pinned: all.iter().copied().take(pinned).collect(), all };
            }
            threads.cores.clone_from(&nodes[0].pinned);
        }
        threads.mode = threads.resolved_mode(peers);
        if options.call && threads.mode == ThreadingMode::Shared {
            sources.environment.insert(0, ("TERCET_THREADS_SERVICE".to_owned(), "node".to_owned()));
        }
        Ok(Self { sources, nodes, threads })
    }
}

/// The number of threads to pin, which is the length of `threads.cores`, for a node that has this many cores.
const fn count_pinned(threads: &ThreadSettings, peers: usize, cores: usize) -> usize {
    match (threads.idle, threads.mode) {
        // Parked threads sleep, so they need no cores of their own.
        (IdleStrategy::Park, _) => 0,
        // Dispatcher, batcher, log writer and delivery, plus a sender and a receiver for each peer. Conductor and reader always sleep.
        (_, ThreadingMode::Dedicated) => 4 + 2 * peers,
        // The shared thread always gets a core. The log writer gets a second core only if a third remains for the sleeping threads.
        _ if cores > 2 => 2,
        _ => 1,
    }
}

/// The options that a result has recorded. Results of releases before 0.4.0 get the defaults.
pub fn read_options(result: &Value) -> Value {
    json!({
        "spin": result["spin"].as_bool().unwrap_or(false),
        "shared_memory": result["shared_memory"].as_bool().unwrap_or(false),
        "call": result["call"].as_bool().unwrap_or(false),
        "window": result["window"],
        "features": result["features"],
        "nodes": result["environment"]["nodes"],
        "durability": result["durability"],
        "node_cores": result["node_cores"],
        "node_threads": result["node_threads"],
    })
}

/// The options of a result as flags, for example `--spin --nodes 1 --durability memory (threads: shared, spin)`.
pub fn describe_options(result: &Value) -> String {
    let options = read_options(result);
    let name = |value: &Value| value.as_str().map(shown);
    let cores = serde_json::from_value::<Vec<usize>>(options["node_cores"].clone()).ok();
    let threads = name(&options["node_threads"]["mode"]).zip(name(&options["node_threads"]["idle"]));
    let words = [
        (options["spin"] == true).then(|| "--spin".to_owned()),
        (options["shared_memory"] == true).then(|| "--shared-memory".to_owned()),
        (options["call"] == true).then(|| "--call".to_owned()),
        options["window"].as_u64().map(|events| format!("--window {events}")),
        options["nodes"].as_u64().map(|nodes| format!("--nodes {nodes}")),
        name(&options["durability"]).map(|durability| format!("--durability {durability}")),
        cores.map(|cores| format!("--node-cores {}", join_cores(&cores))),
        Some(Mix::describe(&options["features"]).join(" ")).filter(|flags| !flags.is_empty()),
        threads.map(|(mode, idle)| format!("(threads: {mode}, {idle})")),
    ];
    words.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::{IdleStrategy, ThreadSettings, ThreadingMode, count_pinned};

    #[test]
    fn exactly_the_spinning_threads_are_pinned() {
        for mode in [ThreadingMode::Auto, ThreadingMode::Shared, ThreadingMode::Dedicated] {
            for idle in [IdleStrategy::Park, IdleStrategy::Backoff, IdleStrategy::Spin] {
                for (peers, cores) in [(0, 1), (0, 2), (0, 3), (2, 1), (2, 20)] {
                    let mut threads = ThreadSettings { mode, idle, cores: Vec::new(), service: None };
                    threads.cores = (0..count_pinned(&threads, peers, cores)).collect();
                    assert_eq!(threads.count_spinning(peers), threads.cores.len(), "{threads:?}");
                }
            }
        }
    }
}
