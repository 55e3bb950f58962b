//! End-to-end latency: the time until a subscriber has the event.
//!
//! The timestamp of each event is its scheduled send time. So the subscriber needs no list of the events that were sent.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tercet_client::{Error, StartAt, Subscriber};

use super::args::BenchOptions;
use super::generator::Plan;
use super::target::{Node, Target, check_transport};
use super::timeline::Timeline;
use crate::terminal::exit::Failure;
use crate::terminal::interrupt::Interrupt;

/// The longest wait for an event. Then the subscriber checks whether it has all events.
const WAIT: Duration = Duration::from_millis(20);
/// A spinning load sends again after it has read this many events.
const POLL_EVENTS_MAX: usize = 1024;

pub struct Delivery {
    /// The node from which the subscriber reads. Zero if no node answered the request for its status.
    pub node_id: u16,
    pub latency: Timeline,
}

pub struct Reader {
    subscriber: Subscriber,
    delivery: Delivery,
    wants_shared_memory: bool,
}

impl Reader {
    /// Subscribes at a follower, or at the leader if it is alone.
    pub fn open(
        target: &Target,
        nodes: &[Node],
        leader: Option<u16>,
        options: &BenchOptions,
        interrupt: &Interrupt,
    ) -> Result<Self, Failure> {
        let node = nodes.iter().find(|node| Some(node.id) != leader).or(nodes.first());
        let cluster = match node {
            Some(node) => target.cluster_at(node)?,
            None => target.cluster.clone(),
        };
        let subscriber = cluster.subscribe_to(StartAt::Latest, &options.mix.list_undelayed_topics())?;
        check_transport(options.shared_memory, "the subscriber", subscriber.uses_shared_memory())?;
        interrupt.add_waker(subscriber.waker());
        let delivery =
            Delivery { node_id: node.map_or(0, |node| node.id), latency: Timeline::new(options.duration) };
        Ok(Self { subscriber, delivery, wants_shared_memory: options.shared_memory })
    }

    /// Reads up to `last_offset`. That value is `u64::MAX` until the load has ended, and then the highest acknowledged offset.
    pub fn run(
        mut self,
        plan: Plan,
        spin: bool,
        last_offset: &AtomicU64,
        interrupt: &Interrupt,
    ) -> Result<Delivery, Failure> {
        while self.subscriber.position().offset <= last_offset.load(Ordering::Relaxed)
            && plan.start.elapsed() < plan.end() + plan.drain
            && !interrupt.is_set()
        {
            self.read(&plan, if spin { Duration::ZERO } else { WAIT })?;
        }
        check_transport(self.wants_shared_memory, "the subscriber", self.subscriber.uses_shared_memory())?;
        Ok(self.delivery)
    }

    /// Reads the events that have arrived, without waiting.
    pub fn poll(&mut self, plan: &Plan) -> Result<(), Error> {
        for _ in 0..POLL_EVENTS_MAX {
            if !self.read(plan, Duration::ZERO)? {
                break;
            }
        }
        Ok(())
    }

    /// Reads one event, and records its latency. Returns false if no event arrived in time.
    fn read(&mut self, plan: &Plan, wait: Duration) -> Result<bool, Error> {
        let Some(event) = self.subscriber.next(wait)? else { return Ok(false) };
        let intended_ns = event.timestamp_unix_ns.saturating_sub(plan.start_unix_ns);
        plan.record(&mut self.delivery.latency, Duration::from_nanos(intended_ns), plan.start.elapsed());
        Ok(true)
    }
}
