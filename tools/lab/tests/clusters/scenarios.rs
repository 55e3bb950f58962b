//! Failures on real clusters: killed and frozen leaders, full, partial and one-way partitions, and the loss of two
//! nodes. A proxy between the nodes interrupts connections.
//!
//! Every wait ends as soon as its condition holds, so no test depends on the speed of the machine. To check that
//! something does *not* happen, a test watches for a fixed time.

#![allow(clippy::unwrap_used)]

use std::any::type_name_of_val;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use tercet::host::comparison::{Comparison, Faults, make_body};
use tercet::{Durability, Event, NodeRole, NodeStatus, Publisher};
use tercet_lab::harness::check;
use tercet_lab::harness::cluster::{Cluster, Plan, TIMEOUT};
use tercet_lab::harness::interrupt::Interrupt;
use tercet_lab::harness::load::{AckRun, History, Load, LoadPlan};
use tercet_lab::harness::namespaces::{self, Entered, Namespaces};
use tercet_lab::harness::proxy::Traffic;

use crate::cluster::threading_mode;
use crate::needs::{Skip, require, skip};

const SIZE: usize = 200;
const RATE: f64 = 500.0;
/// How long a cluster without a quorum must acknowledge nothing. An election takes much less time.
const WATCH: Duration = Duration::from_millis(1_500);
/// How often a test looks for a stable leader before it fails.
const ATTEMPTS: u64 = 4;

fn plan(proxied: bool) -> Plan {
    let mut plan = Plan::new(env!("CARGO_BIN_EXE_tercet-lab").into());
    plan.threads = threading_mode();
    plan.segment_bytes = Some(8 << 20);
    plan.proxied = proxied;
    plan
}

fn start(proxied: bool) -> Cluster {
    Cluster::start(&plan(proxied), &Interrupt::default()).unwrap()
}

/// Starts a cluster with long timeouts, so that a busy machine causes no election.
fn start_with_interval(proxied: bool, heartbeat_interval: Duration) -> Cluster {
    let plan = Plan { heartbeat_interval: Some(heartbeat_interval), ..plan(proxied) };
    Cluster::start(&plan, &Interrupt::default()).unwrap()
}

fn start_load(servers: Vec<SocketAddr>) -> Load {
    let producer = "load".to_owned();
    let topic = "load".to_owned();
    let cluster = tercet::Cluster::at(&servers).unwrap();
    Load::start(LoadPlan { cluster, producer, topic, rate: RATE, size: SIZE }).unwrap()
}

fn wait_for_more(cluster: &Cluster, load: &Load, events: u64) {
    let target = load.sent() + events;
    let reached = |_: &Cluster| {
        load.check()?;
        Ok((load.acked() >= target).then_some(()))
    };
    cluster.until("new acknowledgements", TIMEOUT, reached).unwrap();
}

/// A publisher that sends and polls only when a test calls it, and its acknowledgements.
struct ManualPublisher {
    publisher: Publisher,
    topic: &'static str,
    history: History,
    duplicates: u64,
}

impl ManualPublisher {
    fn open(servers: Vec<SocketAddr>, topic: &'static str) -> Self {
        let publisher = tercet::Cluster::at(&servers).unwrap().publisher(topic).unwrap();
        Self { publisher, topic, history: History::default(), duplicates: 0 }
    }

    fn send(&mut self, events: u64) {
        let mut body = Vec::new();
        for _ in 0..events {
            make_body(self.publisher.next_sequence(), SIZE, &mut body);
            self.publisher.send(Event::new(self.topic, &body)).unwrap();
        }
    }

    /// Polls for that time. Returns the number of acknowledged events.
    fn watch(&mut self, length: Duration) -> usize {
        let end = Instant::now() + length;
        let before = self.publisher.in_flight();
        while Instant::now() < end {
            self.poll(Duration::from_millis(20));
        }
        before - self.publisher.in_flight()
    }

    fn poll(&mut self, wait: Duration) {
        for ack in self.publisher.poll(wait).unwrap() {
            self.duplicates += u64::from(ack.is_duplicate);
            let first_sequence = ack.sequence;
            let first_offset = ack.offset.unwrap_or(0);
            self.history.runs.push(AckRun { first_sequence, count: 1, first_offset, at_ns: 0 });
        }
    }

    fn drain(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        while self.publisher.in_flight() > 0 {
            assert!(Instant::now() < deadline, "{:?}", self.publisher);
            self.poll(Duration::from_millis(20));
        }
    }

    fn sent(&self) -> u64 {
        self.publisher.next_sequence() - 1
    }
}

/// Waits until all nodes have the same term and log, and returns their statuses.
fn wait_in_sync(cluster: &Cluster) -> Vec<NodeStatus> {
    // A node that has just voted may have a higher term.
    let in_one_term = |cluster: &Cluster| {
        let rows = cluster.settled(TIMEOUT)?;
        Ok(rows.iter().all(|row| row.term == rows[0].term).then_some(rows))
    };
    let rows = cluster.until("all nodes in one term", TIMEOUT, in_one_term).unwrap();
    for row in &rows {
        let state =
            |row: &NodeStatus| (row.log_checksum, row.producers_checksum, row.producers, row.last_offset);
        assert_eq!(state(row), state(&rows[0]), "node {}", row.node_id);
    }
    rows
}

/// Checks that each event was acknowledged once, and that every node has it once, at its offset and in order.
fn assert_exactly_once(cluster: &Cluster, topic: &str, history: &History, events: u64) {
    let (offsets, wrong) = history.offsets(events);
    assert_eq!(wrong, 0, "events of '{topic}' that are not acknowledged exactly once");
    let end = wait_in_sync(cluster)[0].last_offset.unwrap_or(0);
    for node in &cluster.nodes {
        assert_eq!(read_and_compare(node.direct, topic, end, &offsets), (events, Faults::default()));
    }
}

fn read_and_compare(server: SocketAddr, topic: &str, end: u64, offsets: &[Option<u64>]) -> (u64, Faults) {
    let mut comparison = Comparison::new(offsets, SIZE);
    let mut events = 0;
    check::read(server, topic, end, &Interrupt::default(), |event| {
        comparison.check_event(event.offset, event.sequence, event.body);
        events += 1;
    })
    .unwrap();
    (events, comparison.finish())
}

fn stop_and_verify(mut cluster: Cluster) {
    for id in cluster.ids() {
        assert_eq!(cluster.terminate(id).unwrap(), Some(0), "node {id}");
        let (code, output) = cluster.node(id).verify().unwrap();
        assert_eq!(code, Some(0), "node {id}: {output}");
    }
}

fn finish(cluster: Cluster, load: Load) {
    let (history, sent) = load.finish(TIMEOUT).unwrap();
    assert_eq!(history.duplicates_unexplained, 0);
    assert_exactly_once(&cluster, "load", &history, sent);
    stop_and_verify(cluster);
}

#[test]
fn steady_state_has_no_duplicates() {
    let cluster = start_with_interval(false, Duration::from_millis(400));
    let (_, term) = cluster.leader(TIMEOUT).unwrap();
    let mut client = ManualPublisher::open(cluster.servers(), "steady");
    client.send(5_000);
    client.drain();
    assert_eq!((client.sent(), client.duplicates), (5_000, 0));
    let (offsets, _) = client.history.offsets(5_000);
    let dense: Vec<Option<u64>> = (1..=5_000).map(Some).collect();
    assert!(offsets == dense, "the events have the offsets 1 to 5000");
    assert_exactly_once(&cluster, "steady", &client.history, 5_000);
    let rows = wait_in_sync(&cluster);
    assert_eq!((rows[0].last_offset, rows[0].producers), (Some(5_000), 1));
    assert_eq!(rows[0].term, term, "there was no election");
    stop_and_verify(cluster);
}

#[test]
fn killed_leader_is_replaced_and_rejoins() {
    kill_and_restart_leader(start(false));
}

#[test]
fn killed_leader_of_a_memory_cluster_rejoins() {
    let plan = Plan { durability: Durability::Memory, ..plan(false) };
    kill_and_restart_leader(Cluster::start(&plan, &Interrupt::default()).unwrap());
}

fn kill_and_restart_leader(mut cluster: Cluster) {
    let load = start_load(cluster.servers());
    wait_for_more(&cluster, &load, 100);
    let (old, old_term) = cluster.leader(TIMEOUT).unwrap();
    cluster.kill(old).unwrap();
    wait_for_more(&cluster, &load, 300);
    let others = cluster.others(old);
    let (new, new_term) = cluster.leader_among(&others, TIMEOUT).unwrap();
    assert!(new != old && new_term > old_term, "{new} in {new_term} after {old} in {old_term}");
    cluster.restart(old).unwrap();
    cluster.wait_caught_up(TIMEOUT).unwrap();
    wait_for_more(&cluster, &load, 100);
    finish(cluster, load);
}

#[test]
fn frozen_leader_is_replaced_and_rejoins() {
    let cluster = start(false);
    let load = start_load(cluster.servers());
    wait_for_more(&cluster, &load, 100);
    let (old, old_term) = cluster.leader(TIMEOUT).unwrap();
    cluster.node(old).freeze();
    wait_for_more(&cluster, &load, 300);
    let (new, new_term) = cluster.leader_among(&cluster.others(old), TIMEOUT).unwrap();
    assert!(new != old && new_term > old_term);
    cluster.node(old).resume();
    cluster.wait_caught_up(TIMEOUT).unwrap();
    wait_for_more(&cluster, &load, 100);
    finish(cluster, load);
}

#[test]
fn slow_disks_and_links_still_elect_a_leader() {
    let plan = Plan { has_faulty_disks: true, ..plan(true) };
    let mut cluster = Cluster::start(&plan, &Interrupt::default()).unwrap();
    let delay_syncs = |cluster: &Cluster, ms| {
        let delay = Duration::from_millis(ms);
        cluster.nodes.iter().try_for_each(|node| cluster.delay_syncs(node.id, delay)).unwrap();
    };
    delay_syncs(&cluster, 300);
    cluster.network().unwrap().delay_all(Duration::from_millis(60)).unwrap();
    let load = start_load(cluster.servers());
    wait_for_more(&cluster, &load, 100);
    let (old, _) = cluster.leader(TIMEOUT).unwrap();
    cluster.kill(old).unwrap();
    wait_for_more(&cluster, &load, 300);
    cluster.restart(old).unwrap();
    cluster.wait_caught_up(TIMEOUT).unwrap();
    cluster.client().unwrap().with_timeout(TIMEOUT).transfer_leadership(old).unwrap();
    wait_for_more(&cluster, &load, 300);
    delay_syncs(&cluster, 0);
    cluster.network().unwrap().heal().unwrap();
    finish(cluster, load);
}

#[test]
fn isolated_leader_acknowledges_nothing() {
    // One client reaches only this leader, so long timeouts prevent an election before the cut.
    let cluster = start_with_interval(true, Duration::from_millis(200));
    let (old, old_term) = cluster.leader(TIMEOUT).unwrap();
    let others = cluster.others(old);
    let load = start_load(cluster.nodes.iter().map(|node| node.direct).collect());
    let network = cluster.network().unwrap();
    // The client `stranded` reaches only the leader. It knows the other nodes by their proxies, which refuse it.
    for other in &others {
        network.refuse_clients(*other).unwrap();
    }
    let mut stranded = ManualPublisher::open(vec![cluster.node(old).direct], "stranded");
    stranded.send(50);
    stranded.drain();
    wait_for_more(&cluster, &load, 100);

    network.isolate(old, false).unwrap();
    stranded.send(50);
    assert_eq!(stranded.watch(2 * WATCH), 0, "a leader without a quorum acknowledges nothing");
    let (new, new_term) = cluster.leader_among(&others, TIMEOUT).unwrap();
    assert!(new != old && new_term > old_term);
    wait_for_more(&cluster, &load, 300);
    assert_eq!(stranded.watch(WATCH), 0, "the old leader still acknowledges nothing");
    let stepped_down = |cluster: &Cluster| {
        let rows = cluster.statuses(&[old])?;
        Ok(rows.into_iter().next().filter(|row| row.role != NodeRole::Leader))
    };
    let alone = cluster.until("the old leader steps down", TIMEOUT, stepped_down).unwrap();
    assert!(alone.last_index > alone.commit_index, "the old leader has uncommitted entries");

    network.heal().unwrap();
    for other in &others {
        network.listen_node(*other).unwrap();
    }
    stranded.drain();
    cluster.wait_caught_up(TIMEOUT).unwrap();
    let (history, sent) = load.finish(TIMEOUT).unwrap();
    assert_exactly_once(&cluster, "load", &history, sent);
    assert_exactly_once(&cluster, "stranded", &stranded.history, 100);
    stop_and_verify(cluster);
}

/// Checks that one leader keeps its term while 1000 events are acknowledged. On a slow machine, an election may disturb
/// an attempt, so there are several. If nodes depose each other again and again, every attempt fails.
fn assert_one_stable_leader(cluster: &Cluster, load: &Load, among: &[u16]) -> u16 {
    // The cut may cause an election. Wait for its end.
    wait_for_more(cluster, load, 200);
    let is_stable = || {
        let settled = cluster.leader_among(among, TIMEOUT).unwrap();
        wait_for_more(cluster, load, 1_000);
        (cluster.leader_among(among, TIMEOUT).unwrap() == settled).then_some(settled.0)
    };
    let found = (0..ATTEMPTS).find_map(|_| is_stable());
    found.expect("a stable leader")
}

#[test]
fn pitfall_10_partial_partition_has_stable_leader() {
    let cluster = start(true);
    let load = start_load(cluster.servers());
    wait_for_more(&cluster, &load, 100);
    let (leader, term) = cluster.leader(TIMEOUT).unwrap();
    let others = cluster.others(leader);
    let cut_off = others[0];
    let between = others[1];
    let network = cluster.network().unwrap();
    network.set_pair(leader, cut_off, Traffic::Cut).unwrap();
    let stable = assert_one_stable_leader(&cluster, &load, &[leader, between]);
    let (_, after) = cluster.leader_among(&[stable], TIMEOUT).unwrap();
    assert!(after <= term + 2 + ATTEMPTS, "too many elections: term {term} became {after}");
    network.heal().unwrap();
    let (_, healed) = cluster.wait_caught_up(TIMEOUT).unwrap();
    assert!(healed <= after + 2, "too many elections: term {after} became {healed}");
    finish(cluster, load);
}

#[test]
fn leader_that_cannot_send_is_replaced() {
    one_way_cut(|cluster, leader, other| {
        cluster.network().unwrap().set_way(leader, other, Traffic::Cut).unwrap();
    });
}

#[test]
fn leader_that_cannot_receive_steps_down() {
    one_way_cut(|cluster, leader, other| {
        cluster.network().unwrap().set_way(other, leader, Traffic::Cut).unwrap();
    });
}

fn one_way_cut(cut: impl Fn(&Cluster, u16, u16)) {
    let cluster = start(true);
    let load = start_load(cluster.servers());
    wait_for_more(&cluster, &load, 100);
    let (old, old_term) = cluster.leader(TIMEOUT).unwrap();
    let others = cluster.others(old);
    for other in &others {
        cut(&cluster, old, *other);
    }
    let new = assert_one_stable_leader(&cluster, &load, &others);
    assert_ne!(new, old);
    cluster.network().unwrap().heal().unwrap();
    let (_, term) = cluster.wait_caught_up(TIMEOUT).unwrap();
    assert!(term > old_term);
    finish(cluster, load);
}

/// Checks that every node has logged the change from `old` once, with one of these reasons.
fn assert_change_logged(cluster: &Cluster, old: u16, reasons: &[&str]) {
    for node in &cluster.nodes {
        let count = |_: &Cluster| {
            let text = node.read_log();
            let line = format!("leader changed from node {old} to ");
            let changes: Vec<&str> = text.lines().filter(|text| text.contains(&line)).collect();
            if let Some(change) = changes.first() {
                assert!(reasons.iter().any(|reason| change.ends_with(reason)), "{change}");
            }
            Ok((changes.len() == 1).then_some(()))
        };
        cluster.until("one line about the change of leader", TIMEOUT, count).unwrap();
    }
}

#[test]
fn leader_changes_are_logged_with_reason() {
    let mut cluster = start_with_interval(false, Duration::from_millis(300));
    let (first, _) = cluster.leader(TIMEOUT).unwrap();
    let second = cluster.others(first)[0];
    let third = cluster.others(first)[1];
    cluster.client().unwrap().transfer_leadership(second).unwrap();
    assert_change_logged(&cluster, first, &["leadership transfer"]);

    cluster.node(second).freeze();
    let (next, _) = cluster.leader_among(&[first, third], TIMEOUT).unwrap();
    cluster.node(second).resume();
    cluster.wait_caught_up(TIMEOUT).unwrap();
    for follower in [first, third] {
        assert!(cluster.node(follower).count_in_log(": no heartbeat for ") == 1);
    }
    // What the old leader notices first depends on where it was stopped, and on when it hears from the others.
    let reasons = ["did not run for ", "missed the heartbeats", "lost quorum", "no disk write finished"];
    let log = cluster.node(second).read_log();
    let changed = format!("leader changed from node {second} to ");
    let changes: Vec<&str> = log.lines().filter(|line| line.contains(&changed)).collect();
    assert!(changes.len() == 1 && reasons.iter().any(|reason| changes[0].contains(reason)), "{changes:?}");

    let address = cluster.node(next).peer;
    cluster.kill(next).unwrap();
    let others = cluster.others(next);
    cluster.leader_among(&others, TIMEOUT).unwrap();
    let refused = format!("cannot connect to node {next} at {address}: Connection refused");
    let is_down = format!("node {next} is down");
    // The nodes try to connect again and again, but log it once.
    std::thread::sleep(WATCH);
    for other in others {
        let node = cluster.node(other);
        assert_eq!((node.count_in_log(&refused), node.count_in_log(&format!("): {is_down}"))), (1, 1));
        assert_eq!(node.count_in_log(&format!("{is_down}: connection closed, reconnect refused")), 1);
    }
}

#[test]
fn repeated_pauses_raise_the_detection_time() {
    let mut cluster = start_with_interval(false, Duration::from_millis(50));
    let values = |cluster: &Cluster, counter: &str| -> Vec<u64> {
        let rows = cluster.statuses(&cluster.ids()).unwrap();
        let counters = rows.iter().flat_map(|row| &row.counters);
        counters.filter(|(name, _)| name == counter).map(|(_, value)| *value).collect()
    };
    let raised = |cluster: &Cluster| values(cluster, "batcher_raised_detection_ms");
    for pauses in 1..=2 {
        let (leader, _) = cluster.leader(TIMEOUT).unwrap();
        cluster.node(leader).freeze();
        cluster.leader_among(&cluster.others(leader), TIMEOUT).unwrap();
        cluster.node(leader).resume();
        cluster.wait_caught_up(TIMEOUT).unwrap();
        // The new leader must hear from the old one before it is frozen itself.
        let has_counted = |cluster: &Cluster| {
            Ok(values(cluster, "batcher_false_elections").iter().all(|count| *count >= pauses).then_some(()))
        };
        cluster.until("a false election on every node", TIMEOUT, has_counted).unwrap();
    }
    let all = |cluster: &Cluster| Ok((raised(cluster) == [400; 3]).then_some(()));
    cluster.until("a raised detection time on every node", TIMEOUT, all).unwrap();
    let restarted = cluster.ids()[0];
    cluster.terminate(restarted).unwrap();
    cluster.restart(restarted).unwrap();
    cluster.wait_caught_up(TIMEOUT).unwrap();
    assert_eq!(raised(&cluster)[1..], [400; 2], "the other nodes keep the longer time");
    assert_eq!(raised(&cluster)[0], 0);
}

/// Runs the test that contains the function `inner` again inside of namespaces, unless this process is already inside. True:
/// go on.
fn is_inside_namespaces(inner: &impl Fn()) -> bool {
    require(&["ip", "mount", "nsenter", "unshare"]);
    // The name of the test, as the test runner prints it.
    let (_, path) = type_name_of_val(inner).split_once("::").unwrap();
    let own = path.trim_end_matches("::inner").to_owned();
    match namespaces::enter(&["--exact".to_owned(), own, "--nocapture".to_owned()]).unwrap() {
        Entered::Inside => return true,
        Entered::Ended(status) => assert!(status.success(), "{status}"),
        Entered::Refused(reason) => skip(Skip::NotPermitted, format!("network namespaces: {reason}")),
    }
    false
}

/// When the machine of a client vanishes, the probes end the connection. That takes 90 s, so this only checks that the node
/// has set the system's timer for them.
#[test]
fn idle_clients_are_probed() {
    const ESTABLISHED: &str = "01";
    const KEEP_ALIVE_TIMER: &str = "02:";
    let cluster = Cluster::start(&Plan { nodes: 1, ..plan(false) }, &Interrupt::default()).unwrap();
    let server = cluster.servers()[0];
    let _idle = tercet::Cluster::at(&[server]).unwrap().publisher("idle").unwrap();
    let port = format!(":{:04X}", server.port());
    let is_probed = |connection: &str| {
        let fields: Vec<&str> = connection.split_whitespace().collect();
        matches!(fields[..], [_, local, _, ESTABLISHED, _, timer, ..] if local.ends_with(&port) && timer.starts_with(KEEP_ALIVE_TIMER))
    };
    let find = |_: &Cluster| {
        let connections = std::fs::read_to_string("/proc/net/tcp")?;
        Ok(connections.lines().any(is_probed).then_some(()))
    };
    cluster.until("a probed connection", TIMEOUT, find).unwrap();
}

#[test]
fn unplugged_leader_is_replaced() {
    fn inner() {}
    if !is_inside_namespaces(&inner) {
        return;
    }
    let hosts = Namespaces::create(3).unwrap();
    // With longer timeouts, a busy machine causes no election.
    let plan = Plan { heartbeat_interval: Some(Duration::from_millis(150)), ..plan(false) };
    let cluster = Cluster::start_on(&plan, &hosts, &Interrupt::default()).unwrap();
    let load = start_load(cluster.servers());
    wait_for_more(&cluster, &load, 100);
    let (old, old_term) = cluster.leader(TIMEOUT).unwrap();
    hosts.set_link(old, false).unwrap();
    wait_for_more(&cluster, &load, 300);
    let (new, new_term) = cluster.leader_among(&cluster.others(old), TIMEOUT).unwrap();
    assert!(new != old && new_term > old_term, "{new} in {new_term} after {old} in {old_term}");
    hosts.set_link(old, true).unwrap();
    let (leader, before) = cluster.wait_caught_up(TIMEOUT).unwrap();

    let follower = cluster.others(leader)[0];
    hosts.set_link(follower, false).unwrap();
    // Many election timeouts pass for the follower without a link.
    wait_for_more(&cluster, &load, 2_000);
    hosts.set_link(follower, true).unwrap();
    let (_, after) = cluster.wait_caught_up(TIMEOUT).unwrap();
    assert!(after <= before + 1, "the follower started elections: term {before} became {after}");
    finish(cluster, load);
}

#[test]
fn last_node_only_serves_reads() {
    let mut cluster = start(false);
    let mut client = ManualPublisher::open(cluster.servers(), "cascade");
    client.send(500);
    client.drain();
    let before = wait_in_sync(&cluster);
    let (leader, _) = cluster.leader(TIMEOUT).unwrap();
    let others = cluster.others(leader);
    let second = others[0];
    let survivor = others[1];
    let dead = cluster.others(survivor);
    cluster.kill(leader).unwrap();
    cluster.kill(second).unwrap();

    client.send(50);
    assert_eq!(client.watch(WATCH), 0, "one of three nodes commits nothing");
    let status = |cluster: &Cluster| Ok(cluster.statuses(&[survivor])?.pop());
    let alone = cluster.until("the survivor's status", TIMEOUT, status).unwrap();
    // Don't compare the commit index: an election before the kills may have added a no-op.
    assert_eq!(alone.last_offset, before[0].last_offset);
    assert_ne!(alone.role, NodeRole::Leader);
    let line = format!("no leader: 1 of 3 voters reachable ({}, {}: connection refused)", dead[0], dead[1]);
    let is_logged = |cluster: &Cluster| Ok((cluster.node(survivor).count_in_log(&line) == 1).then_some(()));
    cluster.until(&line, TIMEOUT, is_logged).unwrap();
    let (offsets, _) = client.history.offsets(500);
    let server = cluster.node(survivor).direct;
    let read = read_and_compare(server, "cascade", alone.last_offset.unwrap(), &offsets);
    assert_eq!(read, (500, Faults::default()), "the survivor still serves committed events");

    cluster.restart(leader).unwrap();
    cluster.restart(second).unwrap();
    client.drain();
    assert_exactly_once(&cluster, "cascade", &client.history, 550);
    stop_and_verify(cluster);
}

#[test]
fn slowest_events_name_the_slow_disk() {
    let heartbeat_interval = Some(Duration::from_millis(150));
    let plan = Plan { has_faulty_disks: true, heartbeat_interval, ..plan(false) };
    let mut cluster = Cluster::start(&plan, &Interrupt::default()).unwrap();
    let mut client = ManualPublisher::open(cluster.servers(), "slow");
    let (leader, _) = cluster.leader(TIMEOUT).unwrap();
    let others = cluster.others(leader);
    let slow = others[0];
    let down = others[1];
    // With one node down, every event needs the slow disk.
    cluster.kill(down).unwrap();
    cluster.delay_syncs(slow, Duration::from_millis(80)).unwrap();
    for _ in 0..3 {
        client.send(1);
        client.drain();
    }

    let server = cluster.node(slow).client.to_string();
    let status = ["tercet", "status", "--slowest", "--json", "--servers", &server];
    let output = Command::new(env!("CARGO_BIN_EXE_tercet-lab")).args(status).output().unwrap();
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    let slowest = &status["slowest"][0];
    assert_eq!(slowest["waited_for"], format!("flush on node {slow}"), "{status:#}");
    assert!(slowest["stages"]["flush_us"].as_f64().unwrap() >= 80_000.0, "{slowest}");
}
