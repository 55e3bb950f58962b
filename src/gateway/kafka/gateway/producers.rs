//! The cluster's producers for those of Kafka: their names and sequences, and when they are deleted.
//!
//! A producer has a name for each epoch and partition: `kafka/ID.EPOCH/TOPIC`, with `:n` for a partition above 0. The cluster's sequences
//! begin at 1. So if the first batch has another sequence than 0, the name has it too: `kafka/ID.EPOCH+BASE/TOPIC`.
//!
//! One name for each producer would not do, because Kafka counts sequences for each partition and epoch. With these names, the
//! cluster deduplicates also after a client has moved to another gateway. Opening a name fences its earlier publisher.
//!
//! Kafka clients never close their producers. So the gateway deletes idle names when `producers.max` is nearly full.
//!
//! Opening and deleting a name write to the cluster. The pool of open producers exists only in this gateway.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_client::{Cluster, Error, Event, Producer as ProducerRow, Publisher};
use tercet_core::base::checksum::hash64;
use tercet_core::base::limits::PRODUCER_NAME_BYTES_MAX;
use tercet_ops::pool::Pool;

use super::account::Account;
use super::facts::SETTINGS_AGE_MAX;
use super::recent_batches::{ClosedProducers, Recent};
use super::warnings::warn;
use super::{Gateway, count};
use crate::kafka::wire::{Code, PARTITIONS_MAX, PartitionId, ProducerStamp, Record, Refusal};

/// After this many, Kafka's sequences begin at 0 again.
const SEQUENCES: u64 = 1 << 31;
const FREE_MEMORY_AFTER: Duration = Duration::from_secs(1);
/// A batch waits this long for an earlier one that another gateway may be storing.
const EARLIER_WAIT_MAX: Duration = Duration::from_millis(500);
const EARLIER_CHECK_INTERVAL: Duration = Duration::from_millis(20);
const CLOSE_AFTER: Duration = Duration::from_secs(60);
/// A client can repeat a batch for about a minute.
const USUAL_DELETION: Threshold = Threshold { percent: 80, idle_min: Duration::from_secs(60) };
/// The cluster will soon refuse new producers.
const URGENT_DELETION: Threshold = Threshold { percent: 90, idle_min: Duration::from_secs(1) };
/// Each round deletes down to this many percentage points below the threshold, so that the next round is not due at once.
const DELETED_EXTRA: u64 = 10;
const DELETING_MAX: Duration = Duration::from_secs(5);

/// From `percent` of `producers.max` on, the gateway deletes the producers that are idle for `idle_min`.
struct Threshold {
    percent: u64,
    idle_min: Duration,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ProducerKey {
    /// For the batches of a connection that are not idempotent.
    Connection(u64),
    Idempotent {
        account: u64,
        id: i64,
        epoch: i16,
        partition: PartitionId,
    },
}

pub struct Producer {
    pub publisher: Publisher,
    /// Empty: the producer is anonymous.
    pub name: String,
    /// The sequence of Kafka that is the cluster's sequence 1.
    base: u32,
    /// The sequence after all events that are stored or in flight.
    pub next_sequence: u64,
    /// The checksums of the last batches, with which `repeats.rs` recognizes a repeated batch.
    pub recent: Recent,
}

/// What distinguishes the names of one producer for one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Start {
    epoch: i16,
    base: u32,
}

struct ParsedStart<'a> {
    start: Start,
    /// The part `EPOCH` or `EPOCH+BASE` of the name.
    text: &'a str,
}

/// A name that the cluster knows.
#[derive(Clone, Copy, Debug)]
struct Known {
    /// The cluster's producer id for this name, not Kafka's producer id.
    id: u64,
    start: Start,
    has_events: bool,
}

/// The names of one producer for one partition.
struct Names<'a> {
    account: &'a Account,
    /// The beginning of all these names.
    prefix: String,
    partition: &'a PartitionId,
}

impl Producer {
    fn new(publisher: Publisher, name: String, base: u32) -> Self {
        // The connection's thread polls the publisher, so the publisher needs no thread of its own.
        publisher.end_thread();
        Self { next_sequence: publisher.next_sequence(), publisher, name, base, recent: Recent::default() }
    }

    pub fn open_anonymous(account: &Account) -> Result<Self, Error> {
        Ok(Self::new(account.cluster_for_publishers().anonymous_publisher()?, String::new(), 0))
    }

    /// Opens the name for this batch. From then on, no gateway can store a batch of an earlier epoch.
    pub fn open(
        gateway: &Gateway,
        account: &Account,
        stamp: ProducerStamp,
        partition: &PartitionId,
    ) -> Result<Result<Self, Refusal>, Error> {
        let names = Names { account, prefix: format!("{}{}.", account.prefix, stamp.id), partition };
        let opened = names.open_chosen(stamp, &gateway.producers)?;
        Ok(opened.inspect(|producer| {
            if producer.next_sequence > 1 {
                return;
            }
            // A name without events counts as new. This changes only the cached number that `delete_idle` looks at.
            account.facts.add_producers(1);
            if producer.base > 0 {
                count(&gateway.counts.unverified_batches, 1);
                warn(format_args!(
                    "the cluster has forgotten producer '{}', for example with its deleted topic; it continues as '{}', but batches \
                     that it has sent before can be stored twice",
                    names.name(Start { epoch: stamp.epoch, base: 0 }),
                    producer.name
                ));
            }
        }))
    }

    /// Converts a sequence of Kafka to the cluster's sequence.
    pub fn sequence_of(&self, sequence: u32) -> u64 {
        unwrap_sequence(sequence.wrapping_sub(self.base), self.next_sequence)
    }
}

impl Names<'_> {
    fn name(&self, Start { epoch, base }: Start) -> String {
        let base = if base == 0 { String::new() } else { format!("+{base}") };
        shorten(format!("{}{epoch}{base}/{}", self.prefix, self.partition.name()))
    }

    /// The start in a name of this producer for any partition, and its text.
    fn parse<'n>(&self, name: &'n str) -> Option<ParsedStart<'n>> {
        let (text, _) = name.strip_prefix(&self.prefix)?.split_once('/')?;
        let (epoch, base) = text.split_once('+').unwrap_or((text, "0"));
        let start = Start { epoch: epoch.parse().ok()?, base: base.parse().ok()? };
        Some(ParsedStart { start, text })
    }

    fn open(&self, start: Start) -> Result<Producer, Error> {
        let name = self.name(start);
        Ok(Producer::new(self.account.cluster_for_publishers().expiring_publisher(&name)?, name, start.base))
    }

    /// Opens the name that `choose` selects, and then lists the names again, until the choice stays the same. So of two gateways that
    /// race, at least one sees the other's name.
    fn open_chosen(
        &self,
        stamp: ProducerStamp,
        producers: &Producers,
    ) -> Result<Result<Producer, Refusal>, Error> {
        let cluster = &self.account.cluster;
        let mut opened = None::<(Start, Producer)>;
        let deadline = cluster.now() + EARLIER_WAIT_MAX;
        loop {
            let known = self.list(opened.is_some())?;
            // A name with a lower base and no events suggests that another gateway is about to store an earlier batch.
            let is_earlier = |it: &Known| it.start.epoch == stamp.epoch && it.start.base < stamp.sequence;
            let expects_earlier_batch = known.iter().any(is_earlier) && !known.iter().any(|it| it.has_events);
            if expects_earlier_batch && cluster.now() < deadline {
                cluster.wait(&mut [], EARLIER_CHECK_INTERVAL)?;
                continue;
            }

            let start = match choose(stamp, &known) {
                Ok(start) => start,
                Err(refusal) => return Ok(Err(refusal)),
            };
            let Some((_, mut producer)) = opened.filter(|(own, _)| *own == start) else {
                opened = Some((start, self.open(start)?));
                continue;
            };

            if producer.next_sequence == 1 {
                // Opening a name fences its publisher. The last epoch with events has already fenced all earlier epochs.
                let fenced = known.iter().filter(|it| it.has_events).map(|it| it.start.epoch).max();
                for other in known.iter().filter(|it| it.start != start && Some(it.start.epoch) >= fenced) {
                    self.open(other.start)?;
                }
            }
            if let Some(own) = known.iter().find(|it| it.start == start) {
                producer.recent = Recent::reopen(&producers.closed, own.id, producer.next_sequence);
            }
            return Ok(Ok(producer));
        }
    }

    /// With `is_confirmed`, the list includes each name that was opened before this call.
    fn list(&self, mut is_confirmed: bool) -> Result<Vec<Known>, Error> {
        let mut known = Vec::new();
        let mut after = self.prefix.clone();
        while after.starts_with(&self.prefix) {
            // Confirming the leader once, before the first page, is enough.
            let is_first = std::mem::take(&mut is_confirmed);
            let page =
                self.account.with_store(&self.prefix, |store| store.list_producers(&after, is_first))?;
            known.extend(page.iter().filter_map(|row| {
                let start = self.parse(&row.name).filter(|parsed| self.name(parsed.start) == row.name)?.start;
                Some(Known { id: row.id, start, has_events: row.next_sequence > 1 })
            }));
            let Some(last) = page.last() else { break };
            after = self.skip_other_partitions(&last.name);
        }
        Ok(known)
    }

    /// The name after which the list continues. A producer can have thousands of partitions, and only this partition matters.
    fn skip_other_partitions(&self, last: &str) -> String {
        let Some(ParsedStart { start, text }) = self.parse(last) else { return last.to_owned() };
        let own = self.name(start);
        if own.as_str() > last {
            // A page begins after the given name, so a text just before the wanted name is needed.
            let before_own = &own[..own.len() - 1];
            last.max(before_own).to_owned()
        } else {
            // '0' follows '/', so this text sorts after all names with this start.
            format!("{}{text}0", self.prefix)
        }
    }
}

/// Converts a Kafka record to an event. The event borrows temporary attributes, so it is passed to `send` and not returned.
pub fn with_event<T>(topic: &str, record: &Record<'_>, send: impl FnOnce(Event<'_>) -> T) -> T {
    let mut event = Event::new(topic, record.value.unwrap_or_default());
    event.timestamp_unix_ns = record.timestamp_unix_ns;
    if !record.has_attributes() {
        return send(event);
    }
    let owned: Vec<_> = record.attributes().collect();
    let attributes: Vec<_> = owned.iter().map(|(name, value)| (&**name, *value)).collect();
    send(event.with_attributes(&attributes))
}

/// Chooses the epoch and base of the name under which a batch is stored. These are Kafka's rules for a partition's state of a producer.
fn choose(ProducerStamp { epoch, sequence, .. }: ProducerStamp, known: &[Known]) -> Result<Start, Refusal> {
    if known.iter().any(|it| it.start.epoch > epoch) {
        return Err(Code::InvalidProducerEpoch
            .because("the producer has a later epoch by now; send the records with that"));
    }
    let own = known.iter().filter(|it| it.start.epoch == epoch);
    let base = match own.filter(|it| it.has_events).map(|it| it.start.base).max() {
        Some(base) => base,
        None if known.iter().any(|it| it.has_events) && sequence > 0 => {
            return Err(Code::OutOfOrderSequenceNumber
                .because("a new epoch starts at sequence 0; send that batch first"));
        }
        // This is the epoch's first batch, or the cluster has forgotten the producer.
        None => sequence,
    };
    Ok(Start { epoch, base })
}

/// Whether this is a name for a partition of the topic, in the account with this prefix.
pub fn is_of_topic(prefix: &str, name: &str, topic: &str) -> bool {
    let Some((stamp, end)) = name.strip_prefix(prefix).and_then(|rest| rest.split_once('/')) else {
        return false;
    };
    let is_shortened_for = |index| {
        let partition = PartitionId { topic: topic.to_owned(), index };
        shorten(format!("{prefix}{stamp}/{}", partition.name())) == name
    };
    match PartitionId::of_name(end) {
        Some(partition) => partition.topic == topic,
        None => (0..PARTITIONS_MAX).any(is_shortened_for),
    }
}

/// Replaces the end of a name that is too long by a hash of the whole name.
fn shorten(mut name: String) -> String {
    if name.len() > PRODUCER_NAME_BYTES_MAX {
        let hash = format!("#{:016x}", hash64(0, name.as_bytes()));
        name.truncate(name.floor_char_boundary(PRODUCER_NAME_BYTES_MAX - hash.len()));
        name += &hash;
    }
    name
}

/// Kafka's sequences wrap, but the cluster's begin at 1 and never do. Of all that match, this takes the sequence nearest to `next`.
fn unwrap_sequence(sequence: u32, next: u64) -> u64 {
    let ahead = (u64::from(sequence) + 1).wrapping_sub(next) % SEQUENCES;
    let is_earlier = ahead > SEQUENCES / 2 && next + ahead > SEQUENCES;
    if is_earlier { next + ahead - SEQUENCES } else { next + ahead }
}

pub struct Producers {
    pub pool: Pool<ProducerKey, Producer>,
    /// The checksums of the last batches of closed producers, for the case that they are opened again.
    closed: Arc<Mutex<ClosedProducers>>,
    /// There is no search for idle names before this time.
    next_search: Mutex<Duration>,
}

impl Producers {
    pub fn new(cluster: &Cluster, open_max: usize) -> Self {
        Self { pool: Pool::new(cluster, open_max), closed: Arc::default(), next_search: Mutex::default() }
    }

    pub fn release_idle(&self) {
        self.pool.close_idle(|_, idle| idle >= CLOSE_AFTER);
        self.pool.for_each_idle(|producer, idle| {
            if idle >= FREE_MEMORY_AFTER {
                producer.publisher.free_memory();
            }
        });
    }

    /// Deletes idle producers of all gateways if `producers.max` is nearly full. Call this several times a second.
    pub fn delete_idle_if_nearly_full(&self, gateway: &Gateway) {
        let started = gateway.cluster.now();
        let mut next_search = self.next_search.lock();
        if started < *next_search {
            return;
        }
        let mut deleted = 0;
        for account in gateway.accounts() {
            if let Err(error) = delete_idle(&account, &mut deleted) {
                warn(format_args!("cannot delete idle producers, so they expire later: {error}"));
            }
        }
        // Searches that delete nothing take a tenth of the time at most.
        let pause_factor = if deleted == 0 { 10 } else { 0 };
        *next_search = started + (gateway.cluster.now() - started) * pause_factor;
    }
}

/// The producers that gateways have opened for this account.
fn list_own(account: &Account) -> Result<Vec<ProducerRow>, Error> {
    let mut all = Vec::new();
    let mut after = account.prefix.clone();
    while after.starts_with(&account.prefix) {
        let page = account.with_store("", |store| store.list_producers(&after, false))?;
        after = page.last().map(|last| last.name.clone()).unwrap_or_default();
        // Gateways open their names with the flag `is_anonymous`, so that the names expire. Other names belong to other programs.
        all.extend(page.into_iter().filter(|it| it.is_anonymous && it.name.starts_with(&account.prefix)));
    }
    Ok(all)
}

fn delete_idle(account: &Account, deleted: &mut usize) -> Result<(), Error> {
    // Other programs add names too, so the cached number can be too low. From half of the limit on, a more recent status is used.
    let is_half_full =
        account.facts.get(SETTINGS_AGE_MAX).is_some_and(|it| it.producers * 2 >= it.producers_max);
    if !is_half_full {
        return Ok(());
    }
    let Some(facts) = account.facts.get(URGENT_DELETION.idle_min) else {
        return Ok(());
    };
    let is_reached = |threshold: &Threshold| facts.producers * 100 >= facts.producers_max * threshold.percent;
    let reached = [URGENT_DELETION, USUAL_DELETION].into_iter().find(is_reached);
    let Some(Threshold { percent, idle_min }) = reached.filter(|_| facts.producers_max > 0) else {
        return Ok(());
    };

    let mut idle = list_own(account)?;
    let is_urgent = percent == URGENT_DELETION.percent;
    if is_urgent && !idle.is_empty() && idle.iter().all(|it| it.idle < idle_min) {
        // Idle times come from the log, whose time stands still while nothing is written, for example because new producers are refused.
        // So wait here, and take the producers whose sequence has not moved.
        account.cluster.wait(&mut [], idle_min)?;
        let later: BTreeSet<_> = list_own(account)?.into_iter().map(|it| (it.id, it.next_sequence)).collect();
        idle.retain(|it| later.contains(&(it.id, it.next_sequence)));
    } else {
        idle.retain(|it| it.idle >= idle_min);
    }

    idle.sort_by_key(|it| std::cmp::Reverse(it.idle));
    let surplus = facts.producers - facts.producers_max * (percent - DELETED_EXTRA) / 100;
    let deadline = account.cluster.now() + DELETING_MAX;
    for producer in idle.iter().take(surplus as usize).take_while(|_| account.cluster.now() < deadline) {
        assert!(producer.name.starts_with(&account.prefix), "a gateway deletes only producers of gateways");
        match account.cluster.delete_producer(&producer.name) {
            // An unknown producer is gone too, for example because another gateway was faster.
            Ok(_) | Err(Error::UnknownProducer { .. }) => account.facts.add_producers(-1),
            Err(error) => return Err(error),
        }
        *deleted += 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tercet_core::base::prng::Prng;
    use tercet_core::entry::validate_name;

    use super::{
        Code, Known, ProducerStamp, SEQUENCES, Start, choose, is_of_topic, shorten, unwrap_sequence,
    };

    #[test]
    fn sequences_pass_the_wrap() {
        let mut prng = Prng::new(1);
        for _ in 0..10_000 {
            let next = (prng.below(4) * SEQUENCES + prng.below(2000)).saturating_sub(1000).max(1);
            let ours = (next + prng.below(4000)).saturating_sub(2000).max(1);
            assert_eq!(unwrap_sequence(((ours - 1) % SEQUENCES) as u32, next), ours, "near {next}");
        }
        assert_eq!(unwrap_sequence(0, SEQUENCES + 1), SEQUENCES + 1);
        assert_eq!(unwrap_sequence(i32::MAX as u32, 5), SEQUENCES, "nothing comes before the first event");
    }

    #[test]
    fn long_topics_get_different_names() {
        let [one, other] = ["a", "b"].map(|end| shorten(format!("kafka/7.3/{}{end}", "x".repeat(248))));
        assert!(one != other && validate_name(&one).is_ok(), "{one}");
    }

    #[test]
    fn names_of_all_partitions_belong_to_their_topic() {
        for topic in ["t".to_owned(), "t".repeat(249)] {
            let name = shorten(format!("kafka/7.3/{topic}:12"));
            assert!(is_of_topic("kafka/", &name, &topic) && !is_of_topic("kafka/", &name, &topic[1..]));
        }
    }

    #[test]
    fn only_an_unknown_producer_starts_at_any_sequence() {
        let name = |epoch, base, has_events| Known { id: 1, start: Start { epoch, base }, has_events };
        for (known, sequence, expected) in [
            (vec![], 50, Ok(50)),
            (vec![name(1, 20, true)], 50, Ok(20)),
            (vec![name(0, 0, true)], 0, Ok(0)),
            (vec![name(0, 0, true)], 50, Err(Code::OutOfOrderSequenceNumber)),
            (vec![name(1, 0, true), name(2, 0, false)], 50, Err(Code::InvalidProducerEpoch)),
            // Release 0.3 has opened such a name for a forgotten producer.
            (vec![name(1, 0, false)], 50, Ok(50)),
        ] {
            let chosen = choose(ProducerStamp { id: 7, epoch: 1, sequence }, &known);
            assert_eq!(chosen.map(|start| start.base).map_err(|it| it.code), expected, "{known:?}");
        }
    }
}
