//! Nodes and clients allocate memory for each batch, but not for each event (rule 15).
//!
//! The test has its own binary, because it counts the allocations of the whole process.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tercet::{Cluster, Event, Node, Publisher, Settings, StartAt, Subscriber};

const LIMIT: Duration = Duration::from_secs(60);
/// Events that are sent together. They fill several batches.
const ROUND: u64 = 1_024;

struct Counting;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call goes to the system allocator unchanged; counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    // SAFETY: the caller upholds the contract of `GlobalAlloc`.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: same contract as the caller's.
        unsafe { System.alloc(layout) }
    }

    // SAFETY: the caller upholds the contract of `GlobalAlloc`.
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: same contract as the caller's.
        unsafe { System.dealloc(pointer, layout) }
    }
}

fn start_nodes(dir: &std::path::Path) -> (Vec<Node>, Cluster) {
    let addresses = tercet::cli::local::ports::free_addresses(6).expect("free ports");
    let pairs: Vec<_> = addresses.chunks(2).zip(1..).collect();
    let list: String = pairs
        .iter()
        .map(|(pair, id)| format!("[[nodes]]\nid = {id}\nclient = '{}'\npeer = '{}'\n", pair[0], pair[1]))
        .collect();
    let start = |id: &u16| {
        let text = format!("cluster = 'test'\nnode_id = {id}\ndata_dir = '{}/{id}'\n{list}", dir.display());
        Node::builder(Settings::from_toml(&text).expect("valid settings")).format_if_new().start()
    };
    let nodes = pairs.iter().map(|(_, id)| start(id).expect("a node")).collect();
    let clients: Vec<_> = pairs.iter().map(|(pair, _)| pair[0]).collect();
    (nodes, Cluster::at(&clients).expect("a client"))
}

/// Publishes events, waits until they are acknowledged, and reads them.
fn run(rounds: u64, publisher: &mut Publisher, subscriber: &mut Subscriber) {
    for _ in 0..rounds {
        for _ in 0..ROUND {
            publisher.send(Event::new("topic", &[b'x'; 100])).expect("a leader");
        }
        publisher.flush().expect("acknowledgements");
        for _ in 0..ROUND {
            subscriber.next(LIMIT).expect("a node").expect("an event");
        }
    }
}

#[test]
fn events_cause_no_allocations() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_nodes, cluster) = start_nodes(dir.path());
    let cluster = cluster.with_timeout(LIMIT);
    let mut publisher = cluster.publisher("p").expect("a leader");
    let mut subscriber = cluster.subscribe(StartAt::Earliest, "topic").expect("a node");
    // Buffers and tables grow at first.
    run(20, &mut publisher, &mut subscriber);
    let rounds = 50;
    let before = ALLOCATIONS.load(Ordering::Relaxed);
    run(rounds, &mut publisher, &mut subscriber);
    let per_event = (ALLOCATIONS.load(Ordering::Relaxed) - before) as f64 / (rounds * ROUND) as f64;
    println!("{per_event:.3} allocations per event, in three nodes and two clients");
    assert!(per_event < 0.5, "{per_event:.3} allocations per event; `perf/allocations` shows where");
}
