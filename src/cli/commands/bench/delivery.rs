//! End-to-end latency: the time until a subscriber has the event.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::generator::{Plan, TOPIC};
use super::target::{NO_PROGRESS_TIMEOUT, Node, Target};
use super::timeline::Timeline;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::interrupt::Interrupt;
use crate::{Cluster, Error, StartAt, Subscriber};

/// The longest wait for an event. Then the subscriber checks whether it has all.
const WAIT: Duration = Duration::from_millis(20);

pub struct Delivery {
    pub node_id: u16,
    pub latency: Timeline,
}

pub struct Reader {
    node_id: u16,
    subscriber: Subscriber,
}

impl Reader {
    /// Subscribes at a follower, or at the leader if it is alone.
    pub fn open(
        target: &Target,
        nodes: &[Node],
        leader: Option<u16>,
        interrupt: &Interrupt,
    ) -> Result<Self, Failure> {
        let node = nodes.iter().find(|node| Some(node.id) != leader).or(nodes.first());
        let cluster = match node {
            Some(node) => Cluster::at(&[node.server])?.with_timeout(NO_PROGRESS_TIMEOUT),
            None => target.cluster.clone(),
        };
        let subscriber = cluster.subscribe(StartAt::Latest, TOPIC)?;
        interrupt.add_waker(subscriber.waker());
        Ok(Self { node_id: node.map_or(0, |node| node.id), subscriber })
    }

    /// Reads until `last_offset`, which is set when all events are acknowledged.
    pub fn run(
        mut self,
        plan: Plan,
        last_offset: &AtomicU64,
        interrupt: &Interrupt,
    ) -> Result<Delivery, Error> {
        let mut latency = Timeline::new(plan.duration);
        while self.subscriber.position().offset <= last_offset.load(Ordering::Relaxed)
            && plan.start.elapsed() < plan.end() + plan.drain
            && !interrupt.is_set()
        {
            if let Some(event) = self.subscriber.next(WAIT)? {
                let intended_ns = event.timestamp_unix_ns.saturating_sub(plan.start_unix_ns);
                plan.record(&mut latency, Duration::from_nanos(intended_ns), plan.start.elapsed());
            }
        }
        Ok(Delivery { node_id: self.node_id, latency })
    }
}
