//! The cluster's producers for those of Kafka: their names and sequences, and when they are deleted.

use std::collections::HashMap;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::account::Account;
use super::log::warn;
use super::pool::Pool;
use crate::base::checksum::hash64;
use crate::base::limits::PRODUCER_NAME_BYTES_MAX;
use crate::kafka::ProducerStamp;
use crate::{Error, Publisher};

/// After this many, Kafka's sequences begin at 0 again.
const SEQUENCES: u64 = 1 << 31;
const FREE_MEMORY_AFTER: Duration = Duration::from_secs(1);
const CLOSE_AFTER: Duration = Duration::from_secs(60);
/// Clients never close their producers. Beyond so many, idle ones are deleted.
const KEPT_MAX: usize = 10_000;
const DELETE_AFTER: Duration = Duration::from_secs(15 * 60);
/// Groups wait for the same thread.
const DELETING_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum ProducerKey {
    /// For the batches of a connection that are not idempotent.
    Connection(u64),
    /// The id of the account, and the name.
    Named(u64, String),
}

pub struct Producer {
    pub publisher: Publisher,
    /// The sequence after all events that are stored or in flight.
    pub next_sequence: u64,
    /// The cluster had no events of it, but its client had sent some.
    pub is_forgotten: bool,
}

impl Producer {
    pub fn open(account: &Account, key: &ProducerKey) -> Result<Self, Error> {
        let cluster = account.cluster_for_publishers();
        let publisher = match key {
            ProducerKey::Connection(_) => cluster.anonymous_publisher()?,
            ProducerKey::Named(_, name) => cluster.expiring_publisher(name)?,
        };
        // From now on it needs no thread.
        publisher.as_fd();
        Ok(Self { next_sequence: publisher.next_sequence(), publisher, is_forgotten: false })
    }
}

pub fn producer_name(prefix: &str, stamp: ProducerStamp, topic: &str) -> String {
    let mut name = format!("{prefix}{}.{}/{topic}", stamp.id, stamp.epoch);
    if name.len() > PRODUCER_NAME_BYTES_MAX {
        let hash = format!("#{:016x}", hash64(0, name.as_bytes()));
        name.truncate(name.floor_char_boundary(PRODUCER_NAME_BYTES_MAX - hash.len()));
        name += &hash;
    }
    name
}

/// Our sequence for one of Kafka. Ours begin at 1 and never wrap, so this takes the one that is nearest to `next`.
pub fn find_sequence(sequence: u32, next: u64) -> u64 {
    let ahead = (u64::from(sequence) + 1).wrapping_sub(next) % SEQUENCES;
    let is_earlier = ahead > SEQUENCES / 2 && next + ahead > SEQUENCES;
    if is_earlier { next + ahead - SEQUENCES } else { next + ahead }
}

struct Use {
    account: Arc<Account>,
    next_sequence: u64,
    time: Instant,
}

pub struct Producers {
    pub pool: Pool<ProducerKey, Producer>,
    /// The last use of each named one.
    uses: Mutex<HashMap<String, Use>>,
}

impl Producers {
    pub fn new(open_max: usize) -> Self {
        Self { pool: Pool::new(open_max), uses: Mutex::default() }
    }

    pub fn note_use(&self, account: &Arc<Account>, name: &str, next_sequence: u64) {
        let used = Use { account: Arc::clone(account), next_sequence, time: Instant::now() };
        self.uses.lock().insert(name.to_owned(), used);
    }

    pub fn tidy(&self) {
        self.pool.close_idle(|_, since| since.elapsed() >= CLOSE_AFTER);
        self.pool.for_each_idle(|producer, since| {
            if since.elapsed() >= FREE_MEMORY_AFTER {
                producer.publisher.free_memory();
            }
        });
    }

    pub fn delete_idle(&self) {
        let started = Instant::now();
        while started.elapsed() < DELETING_MAX
            && let Some((name, used)) = self.take_surplus(started)
        {
            let cluster = &used.account.cluster;
            // If it has more events, its client has moved to another gateway.
            let deleted = cluster.expiring_publisher(&name).and_then(|publisher| {
                match publisher.next_sequence() <= used.next_sequence {
                    true => cluster.delete_producer(&name).map(drop),
                    false => Ok(()),
                }
            });
            if let Err(error) = deleted {
                return warn(format_args!("cannot delete an idle producer, so it expires later: {error}"));
            }
        }
    }

    fn take_surplus(&self, now: Instant) -> Option<(String, Use)> {
        let mut uses = self.uses.lock();
        if uses.len() <= KEPT_MAX {
            return None;
        }
        uses.extract_if(|_, used| now.saturating_duration_since(used.time) >= DELETE_AFTER).next()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Account, Arc, DELETE_AFTER, Instant, KEPT_MAX, ProducerStamp, Producers, SEQUENCES, find_sequence,
        producer_name,
    };
    use crate::Cluster;
    use crate::base::prng::Prng;
    use crate::entry::validate_name;

    #[test]
    fn sequences_pass_the_wrap() {
        let mut prng = Prng::new(1);
        for _ in 0..10_000 {
            let next = (prng.below(4) * SEQUENCES + prng.below(2000)).saturating_sub(1000).max(1);
            let ours = (next + prng.below(4000)).saturating_sub(2000).max(1);
            assert_eq!(find_sequence(((ours - 1) % SEQUENCES) as u32, next), ours, "near {next}");
        }
        assert_eq!(find_sequence(0, SEQUENCES + 1), SEQUENCES + 1);
        assert_eq!(find_sequence(i32::MAX as u32, 5), SEQUENCES, "nothing comes before the first event");
    }

    #[test]
    fn long_topics_get_different_names() {
        let stamp = ProducerStamp { id: i64::MAX, epoch: 3, sequence: 0 };
        assert_eq!(producer_name("kafka/", stamp, "a"), "kafka/9223372036854775807.3/a");
        let [one, other] = ["a", "b"].map(|end| producer_name("kafka/", stamp, &("x".repeat(248) + end)));
        assert!(one != other && validate_name(&one).is_ok(), "{one}");
    }

    #[test]
    fn only_idle_producers_beyond_the_limit_go() {
        let (producers, account) =
            (Producers::new(1), Arc::new(Account::new(Cluster::new("127.0.0.1:1").unwrap(), Arc::default())));
        (0..KEPT_MAX + 2).for_each(|number| producers.note_use(&account, &number.to_string(), 1));
        assert!(producers.take_surplus(Instant::now()).is_none());
        let later = Instant::now() + DELETE_AFTER;
        assert_eq!(std::iter::from_fn(|| producers.take_surplus(later)).count(), 2);
    }
}
