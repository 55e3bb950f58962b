//! Pauses and silence limits, tested by their deadlines without waiting.

use std::assert_matches;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use tercet_core::base::ids::{ClusterId, NodeId, Term};
use tercet_core::base::net::{Readiness, Token};
use tercet_core::protocol::client::{Leader, Purpose, ServerMessage};

use super::link::{Stage, Watch};
use super::{Flow, Handler, LinkRef, Links, PAUSE_FIRST_NS, PAUSE_MAX_NS};
use crate::system::Wakeup;
use crate::{Cluster, Error};

struct Ignore;

impl Handler for Ignore {
    fn on_message(&mut self, _: &mut Links, _: LinkRef, _: &ServerMessage<'_>) -> Result<Flow, Error> {
        Ok(Flow::Next)
    }
}

/// Links to addresses that refuse connections.
fn unreachable_links(count: usize) -> Links {
    let held: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap()).collect();
    let servers: Vec<SocketAddr> = held.iter().map(|listener| listener.local_addr().unwrap()).collect();
    drop(held);
    Links::new(&Cluster::at(&servers).unwrap(), Purpose::Publisher, 1024, true).unwrap()
}

/// The pause after another failure at this address.
fn pause_after_failure(links: &mut Links, slot: usize) -> u64 {
    let before_ns = links.now_ns();
    links.fail(slot, "test".to_owned());
    let Stage::Waiting { due_ns } = links.links[slot].stage else { panic!("it waits") };
    due_ns - before_ns
}

#[test]
fn pauses_grow_with_failures() {
    let mut links = unreachable_links(2);
    links.links[0].node = Some(NodeId(1));
    links.links[1].node = Some(NodeId(2));
    // A busy machine can delay the second reading of the clock.
    let slack_ns = PAUSE_FIRST_NS;
    let grow = |links: &mut Links, slot| {
        assert!(pause_after_failure(links, slot) <= PAUSE_FIRST_NS + slack_ns);
        let pauses: Vec<u64> = (0..12).map(|_| pause_after_failure(links, slot)).collect();
        assert!(pauses[6..].iter().all(|pause| *pause >= PAUSE_MAX_NS / 2), "{pauses:?}");
        assert!(pauses[6..].iter().any(|pause| *pause != pauses[6]), "a part is random");
    };
    grow(&mut links, 0);
    grow(&mut links, 1);
    links.connect_soon(NodeId(1));
    assert_eq!(links.links[0].stage, Stage::Waiting { due_ns: 0 }, "now");
    assert_matches!(links.links[1].stage, Stage::Waiting { due_ns } if due_ns > 0, "not this one");
    grow(&mut links, 0);
}

#[test]
fn silent_connection_is_read_once_more() {
    let mut links = unreachable_links(1);
    let set_silent = |links: &mut Links| {
        let link = &mut links.links[0];
        link.stage = Stage::Ready { since_ns: 0 };
        link.watch = Some(Watch { since_ns: 0, limit_ns: 2 });
        link.received_ns = 0;
        link.pinged_ns = Some(1);
    };
    set_silent(&mut links);
    links.check_deadlines();
    assert!(links.links[0].is_ready(), "this process may have been late");
    assert_eq!(links.until_deadline(links.now_ns()), Duration::ZERO, "it is read at once");
    // After new data the connection continues.
    let now_ns = links.now_ns();
    links.links[0].note_received(now_ns);
    set_silent(&mut links);
    links.check_deadlines();
    assert!(links.links[0].is_ready());
    links.check_deadlines();
    assert!(!links.links[0].is_ready());
    assert_eq!(links.links[0].last_failure, "the node is silent");
}

#[test]
fn reported_member_can_be_urgent() {
    let mut links = unreachable_links(2);
    let address = links.links[1].address;
    links.links[0].stage = Stage::Ready { since_ns: 0 };
    let reporter = LinkRef { slot: 0, generation: 0 };
    links.add_member(reporter, NodeId(2), &address.to_string());
    assert_eq!((links.links.len(), links.links[1].node), (2, Some(NodeId(2))));
    assert_eq!(links.of_node(NodeId(2)), None, "it isn't connected yet");
    links.links[0].stage = Stage::Waiting { due_ns: u64::MAX };
    links.run_once(&mut Ignore, Duration::ZERO).unwrap();
    links.links[1].stage = Stage::Waiting { due_ns: u64::MAX };
    links.connect_soon(NodeId(2));
    assert_eq!(links.links[1].stage, Stage::Waiting { due_ns: 0 });
}

#[test]
fn members_come_and_go() {
    let mut links = unreachable_links(1);
    links.links[0].stage = Stage::Ready { since_ns: 0 };
    let reporter = LinkRef { slot: 0, generation: 0 };
    for node in 2..=100 {
        links.add_member(reporter, NodeId(node), &format!("127.0.0.1:{node}"));
        let newest = links.links.iter().position(|link| link.node == Some(NodeId(node))).unwrap();
        assert!(links.links.len() <= 14 && links.links[0].is_ready(), "the listed server remains");
        // All others were removed.
        for slot in (1..links.links.len()).filter(|slot| *slot != newest) {
            links.links[slot].failures += 1;
        }
    }
}

#[test]
fn slow_lookup_of_reported_name_delays_nothing() {
    let mut links = unreachable_links(1);
    links.policy.look_up = |_| {
        std::thread::sleep(Duration::from_secs(3600));
        Ok(Vec::new())
    };
    links.cluster_id = Some(ClusterId(1));
    links.links[0].node = Some(NodeId(1));
    links.addresses.note_report(NodeId(1), "slow:1".parse().unwrap());
    for _ in 0..3 {
        links.try_next_address(0, u64::MAX);
        assert!(!links.links[0].uses_first_address(), "the reported one has its turn");
        links.links[0].stage = Stage::Waiting { due_ns: 0 };
        links.connect_due(0);
        assert!(links.links[0].uses_first_address(), "it isn't known yet");
    }
}

#[test]
fn late_caller_completes_the_connection() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let cluster = Cluster::at(&[listener.local_addr().unwrap()]).unwrap();
    let mut links = Links::new(&cluster, Purpose::Publisher, 1024, true).unwrap();
    links.connect(0).unwrap();
    links.links[0].stage = Stage::Connecting { deadline_ns: 0 };
    links.run_once(&mut Ignore, Duration::ZERO).unwrap();
    assert_matches!(links.links[0].stage, Stage::Handshaking { .. }, "{:?}", links.links[0].stage);
}

#[test]
fn lost_node_waits_only_beside_other_nodes() {
    let mut links = unreachable_links(2);
    links.links.iter_mut().for_each(|link| link.stage = Stage::Ready { since_ns: 0 });
    links.lose(0, "test".to_owned());
    links.lose(1, "test".to_owned());
    assert_eq!([links.links[0].failures, links.links[1].failures], [super::FAILURES_OF_LOST_NODE + 1, 1]);
}

#[test]
fn restarted_leader_is_dialled_at_once() {
    let mut links = unreachable_links(2);
    links.links[0].stage = Stage::Ready { since_ns: 0 };
    links.links[1].node = Some(NodeId(2));
    for (term, is_dialled) in [(1, true), (1, false), (2, true)] {
        links.links[1].stage = Stage::Waiting { due_ns: u64::MAX };
        let leader = Leader { term: Term(term), leader_id: Some(NodeId(2)), address: "".into() };
        links.note_leader(LinkRef { slot: 0, generation: 0 }, &leader);
        assert_eq!(links.links[1].stage == Stage::Waiting { due_ns: 0 }, is_dialled, "term {term}");
    }
}

#[test]
fn new_space_for_unsent_bytes_prevents_a_sleep() {
    let mut links = unreachable_links(1);
    links.policy.wants_shared_memory = true;
    links.links[0].stage = Stage::Handshaking { deadline_ns: u64::MAX };
    links.links[0].out.push_bytes(b"the rest of an event");
    assert!(!links.prepare_wait().is_zero());
    let new_space = Readiness { token: Token(0), readable: false, writable: true, closed: false };
    links.wakeups.push(Wakeup::Socket(new_space));
    assert!(links.prepare_wait().is_zero());
}
