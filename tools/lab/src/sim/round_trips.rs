//! Scenarios that measure latency: the leader seals small batches early or late where that is faster, and only there.

use std::collections::VecDeque;

use super::cluster::Cluster;
use super::coverage::rare;
use super::plan::Plan;
use super::profile::Profile;
use super::report::Violation;
use tercet::base::clock::NS_PER_MS;
use tercet::entry::Durability;

/// The delay between two nodes, in each direction.
const LINK_NS: u64 = 200_000;
/// The longest pause between two events. Pauses are random, so these are 20,000 events/s.
const BUSY_PAUSE_NS: u64 = 100_000;
const LONE_PAUSE_NS: u64 = 20 * NS_PER_MS;

pub(super) const ROUND_TRIPS: &[Profile] = &[
    Profile {
        name: "long-round-trip",
        about: "with 200 µs between nodes, 20,000 events/s are about as fast as a lone event",
        adjust: publish_single_events,
        script: Some(compare_with_lone_event),
        reaches: &["sealed_early"],
        ..Profile::PLAIN
    },
    Profile {
        name: "queues",
        about: "commits wait for slow disks, and then in queues, where more entries would not help",
        adjust: publish_single_events,
        script: Some(count_entries_behind_queues),
        reaches: &[rare::COMMITS_QUEUED],
        ..Profile::PLAIN
    },
    Profile {
        name: "waiting-clients",
        about: "two clients send their next event when the last one is acknowledged",
        adjust: wait_for_each_event,
        script: Some(compare_with_flush),
        reaches: &[rare::CLIENTS_GATHERED],
        ..Profile::PLAIN
    },
];

fn publish_single_events(plan: &mut Plan) {
    plan.calm();
    plan.shape.segment_bytes = 8 << 20;
    plan.publishers.truncate(1);
    plan.publishers[0].window = 1_000;
    plan.publishers[0].frame_events = 1;
}

fn wait_for_each_event(plan: &mut Plan) {
    plan.calm();
    plan.shape.segment_bytes = 8 << 20;
    plan.shape.durability = Durability::Disk;
    for publisher in &mut plan.publishers {
        publisher.window = 1;
        publisher.frame_events = 1;
        publisher.pause_ns = 0;
    }
}

impl Cluster {
    /// Makes everything quick except the links between nodes. Returns the place of the leader.
    fn begin_round_trips(&mut self) -> Result<usize, Violation> {
        self.world.borrow_mut().faults.delay_ns = (2_000, 5_000);
        self.world.borrow_mut().peer_delay_ns = LINK_NS;
        self.nodes.iter_mut().for_each(|node| node.disk_delay_ns = (2_000, 10_000));
        self.reach_leader()
    }

    /// Publishes this many events. Returns the median time until an acknowledgement.
    fn measure_latency(&mut self, events: usize, pause_ns: u64) -> Result<u64, Violation> {
        self.publishers[0].set_pause(pause_ns);
        let mut in_flight = VecDeque::new();
        let mut times = Vec::new();
        let mut seen = self.publishers[0].in_flight();
        while times.len() < events {
            self.reach("an event or its acknowledgement", |cluster| {
                cluster.publishers[0].in_flight() != seen
            })?;
            let now = self.publishers[0].in_flight();
            let now_ns = self.now_ns();
            in_flight.extend((seen.end..now.end).map(|sequence| (sequence, now_ns)));
            while let Some((_, sent_ns)) = in_flight.pop_front_if(|(sequence, _)| *sequence < now.start) {
                times.push(now_ns - sent_ns);
            }
            seen = now;
        }
        times.sort_unstable();
        Ok(times[times.len() / 2])
    }

    fn count_early_seals(&self, leader: usize) -> u64 {
        let counters = self.nodes[leader].running.as_ref().map(|running| &running.counters);
        counters.and_then(|counters| counters.value("batcher_batches_sealed_early")).unwrap_or(0)
    }
}

fn compare_with_lone_event(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.begin_round_trips()?;
    let lone_ns = cluster.measure_latency(30, LONE_PAUSE_NS)?;
    let busy_ns = cluster.measure_latency(1_000, BUSY_PAUSE_NS)?;
    let what = format!("the p50 is {busy_ns} ns at 20,000 events/s, and {lone_ns} ns for a lone event");
    if cluster.narrate {
        eprintln!("{what}");
    }
    if 100 * busy_ns > 115 * lone_ns {
        return Err(Violation::new("events don't wait for the round trip before them", what));
    }
    Ok(())
}

fn compare_with_flush(cluster: &mut Cluster) -> Result<(), Violation> {
    const FLUSH_NS: u64 = 2 * NS_PER_MS;
    cluster.begin_round_trips()?;
    cluster.world.borrow_mut().peer_delay_ns = 0;
    cluster.nodes.iter_mut().for_each(|node| node.flush_ns = FLUSH_NS);
    let median_ns = cluster.measure_latency(200, 0)?;
    if 2 * median_ns > 3 * FLUSH_NS {
        let what = format!("the p50 is {median_ns} ns, and a flush takes {FLUSH_NS} ns");
        return Err(Violation::new("a waiting client waits for one commit", what));
    }
    cluster.coverage.count(rare::CLIENTS_GATHERED);
    Ok(())
}

fn count_entries_behind_queues(cluster: &mut Cluster) -> Result<(), Violation> {
    let leader = cluster.begin_round_trips()?;
    // The queue comes after the leader has measured the shortest round trip.
    for (cause, flush_ns, queue_ns) in [("disks", 4 * LINK_NS, 0), ("queues", 0, LINK_NS)] {
        cluster.nodes.iter_mut().for_each(|node| node.flush_ns = flush_ns);
        cluster.world.borrow_mut().peer_delay_ns = LINK_NS + queue_ns;
        cluster.measure_latency(200, BUSY_PAUSE_NS)?;
        let before = cluster.count_early_seals(leader);
        cluster.measure_latency(300, BUSY_PAUSE_NS)?;
        let early = cluster.count_early_seals(leader) - before;
        if early > 0 {
            let what = format!("{early} batches were sealed early while commits waited for {cause}");
            return Err(Violation::new("only the network makes entries smaller", what));
        }
    }
    cluster.coverage.count(rare::COMMITS_QUEUED);
    Ok(())
}
