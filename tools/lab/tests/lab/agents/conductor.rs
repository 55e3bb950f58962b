//! The conductor. The test plays clients that connect.

use std::collections::BTreeMap;

use tercet::agent::Agent;
use tercet::agent::batcher::Pins;
use tercet::agent::conductor::{Conductor, ConductorSettings, Ports};
use tercet::agent::connections::access::Access;
use tercet::agent::rings::control::Control;
use tercet::agent::rings::make_rings;
use tercet::agent::rings::ring::WakeHandle;
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{ClusterId, GroupId, Incarnation, LogIndex, StartId};
use tercet::log::KnownAddresses;
use tercet::metrics::Counters;
use tercet_lab::sim::disk::SimFile;

use super::bench::{configuration, n};
use super::pipe::{Backlog, PipeEnd, PipeNet, PipeStream, pipe};

/// Connections without a complete hello.
const LIMIT: usize = 4;

/// Also returns the connections that wait at the client port.
fn conductor() -> (Conductor<PipeNet>, Backlog) {
    let counters = Counters::new();
    let rings = make_rings::<PipeStream, SimFile>(&[], |_| WakeHandle::none(), &counters);
    let settings = ConductorSettings {
        cluster_id: ClusterId(0xc1),
        node_id: n(1),
        incarnation: Incarnation(1),
        start: StartId { count: 1, nonce: 1 },
        group: GroupId(0),
        cluster_version_max: tercet::entry::CLUSTER_VERSION_MAX,
        listed: BTreeMap::new(),
        durability: tercet::Durability::Disk,
        configuration: configuration(1),
        configuration_index: LogIndex::ZERO,
        committed: Vec::new(),
        known_addresses: KnownAddresses::default(),
        connections_limit: 64,
        client_descriptors: usize::MAX,
        handshakes_limit: LIMIT,
        handshake_timeout_ns: ConductorSettings::HANDSHAKE_TIMEOUT_NS,
        access: Access::default(),
        seed: 1,
    };
    let backlog = Backlog::default();
    let ports = Ports { peer: Backlog::default(), client: backlog.clone() };
    let control = Control::new();
    let conductor =
        Conductor::new(PipeNet, settings, ports, Pins::new(), rings.conductor, control, &counters);
    (conductor.unwrap(), backlog)
}

fn connect(backlog: &Backlog, count: usize) -> Vec<PipeEnd> {
    let pipes = (0..count).map(|_| pipe(1 << 20));
    let (streams, ends): (Vec<_>, Vec<_>) = pipes.unzip();
    backlog.borrow_mut().extend(streams);
    ends
}

#[test]
fn handshakes_in_progress_are_kept_while_others_wait() {
    let (mut conductor, backlog) = conductor();
    let clients = connect(&backlog, LIMIT + 2);
    conductor.do_work(0, &[]);
    // The first bytes of a hello.
    let events: Vec<_> = clients[..LIMIT].iter().map(|client| client.send(&[40, 0, 0])).collect();
    conductor.do_work(1, &events);
    conductor.do_work(1_000 * NS_PER_MS, &[]);
    assert!(clients.iter().all(|client| !client.is_shut_down()));
    assert_eq!(backlog.borrow().len(), 2, "these wait in the system's queue");
    conductor.do_work(1_000 * NS_PER_MS, &[clients[1].end()]);
    conductor.do_work(1_000 * NS_PER_MS, &[]);
    assert!(clients[1].is_shut_down() && clients[LIMIT].is_accepted());
    assert_eq!(backlog.borrow().len(), 1, "a connection has ended, and the next one is accepted");
}

#[test]
fn silent_connections_block_no_others() {
    let (mut conductor, backlog) = conductor();
    let silent = connect(&backlog, LIMIT);
    conductor.do_work(0, &[]);
    let client = &connect(&backlog, 1)[0];
    conductor.do_work(NS_PER_MS, &[]);
    assert!(silent.iter().all(|silent| !silent.is_shut_down()), "a busy client can be late");
    let due_ns = conductor.next_deadline_ns().unwrap();
    assert!(due_ns <= 500 * NS_PER_MS, "the conductor looks again after {due_ns} ns");
    conductor.do_work(due_ns, &[]);
    assert!(client.is_accepted() && silent.iter().any(PipeEnd::is_shut_down));
}
