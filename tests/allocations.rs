//! Nodes and clients allocate memory for each batch, but not for each event (rule 15).
//!
//! The test has its own binary, because it counts the allocations of the whole process.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tercet::host::echo::Echo;
use tercet::{Cluster, Event, Node, NodeBuilder, Publisher, Settings, StartAt, Subscriber};

const LIMIT: Duration = Duration::from_secs(60);
/// Events that are sent together. They fill several batches.
const ROUND: u64 = 1_024;

struct Counting;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static OF_THREAD: Cell<u64> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call goes to the system allocator unchanged; counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    // SAFETY: the caller upholds the contract of `GlobalAlloc`.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        OF_THREAD.set(OF_THREAD.get() + 1);
        // SAFETY: same contract as the caller's.
        unsafe { System.alloc(layout) }
    }

    // SAFETY: the caller upholds the contract of `GlobalAlloc`.
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: same contract as the caller's.
        unsafe { System.dealloc(pointer, layout) }
    }
}

fn start_nodes(dir: &std::path::Path, extend: fn(NodeBuilder) -> NodeBuilder) -> (Vec<Node>, Cluster) {
    let addresses = tercet::host::ports::free_addresses(6).expect("free ports");
    let pairs: Vec<_> = addresses.chunks(2).zip(1..).collect();
    let list: String = pairs
        .iter()
        .map(|(pair, id)| format!("[[nodes]]\nid = {id}\nclient = '{}'\npeer = '{}'\n", pair[0], pair[1]))
        .collect();
    let start = |id: &u16| {
        let text = format!("cluster = 'test'\nnode_id = {id}\ndata_dir = '{}/{id}'\n{list}", dir.display());
        extend(Node::builder(Settings::from_toml(&text).expect("valid settings"))).format_if_new().start()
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

/// As separate tests, the two checks would count each other's allocations.
#[test]
fn events_cause_no_allocations() {
    check_events();
    check_calls();
}

fn check_calls() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_nodes, cluster) = start_nodes(dir.path(), |node| node.service(Echo::NAME, Echo::default));
    let publisher = cluster.with_timeout(LIMIT).publisher("p").expect("a leader");
    let mut caller = publisher.into_caller(Echo::NAME).expect("a new node");
    let event = Event::new("topic", "body").with_attributes(&[("key", b"k")]);
    let mut call = |count| (0..count).for_each(|_| drop(caller.call(event).expect("a reply")));
    call(20);
    let before = OF_THREAD.get();
    call(200);
    let count = OF_THREAD.get() - before;
    assert!(
        (200..300).contains(&count),
        "{count} allocations for 200 calls; only the body of a reply needs one"
    );
}

fn check_events() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_nodes, cluster) = start_nodes(dir.path(), |node| node);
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
