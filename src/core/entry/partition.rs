//! The partitions of a shared consumer: their names, and which one an event belongs to.
//!
//! Workers share a consumer by taking different partitions. The partition follows from the key, so events with one key stay
//! together. Events without a key are spread by their offsets.

use crate::base::ids::Offset;

/// Number of partitions of a shared consumer. A set of partitions is a `u64`, with bit n for partition n.
pub const PARTITIONS: usize = 64;
/// In a retry of a dead letter: the offset of the original event, in decimal digits. The retries of release 0.5 lack it.
pub const RETRY_ATTRIBUTE: &str = "tercet.retry";
/// Events with the same value of this attribute belong to the same partition.
pub const KEY_ATTRIBUTE: &str = "key";

/// The partition of an event. A retry belongs to the partition of its original.
///
/// Without a key, the hash of the offset decides. That spread is even over time, but 64 events in a row use only 16 to 32 partitions.
pub fn partition_of<'a>(offset: Offset, attributes: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> usize {
    let mut original = offset.0;
    for (name, value) in attributes {
        match name {
            KEY_ATTRIBUTE => return crc32fast::hash(value) as usize % PARTITIONS,
            RETRY_ATTRIBUTE => {
                original = str::from_utf8(value).ok().and_then(|it| it.parse().ok()).unwrap_or(original)
            }
            _ => {}
        }
    }
    crc32fast::hash(&original.to_le_bytes()) as usize % PARTITIONS
}

/// The name under which the cluster stores a partition. No other consumer has a `*` in its name.
pub fn partition_name(consumer: &str, partition: usize) -> String {
    format!("{consumer}*{partition}")
}

/// The parts of a [`partition_name`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartitionName<'a> {
    pub consumer: &'a str,
    pub partition: usize,
}

/// The consumer and the number, if this is the name of a partition.
pub fn split_partition(name: &str) -> Option<PartitionName<'_>> {
    let (consumer, number) = name.rsplit_once('*')?;
    // `parse` also accepts `+1` and `01`, but a partition has only one name.
    let is_plain = number == "0" || number.starts_with(|first| matches!(first, '1'..='9'));
    let partition = number.parse().ok().filter(|partition| is_plain && *partition < PARTITIONS)?;
    Some(PartitionName { consumer, partition })
}

/// The name that users know: for a partition, that of its consumer.
pub fn consumer_of(name: &str) -> &str {
    split_partition(name).map_or(name, |parts| parts.consumer)
}

/// The numbers in a set of partitions, the lowest first.
pub fn partitions_in(set: u64) -> impl Iterator<Item = usize> + Clone {
    // Each step clears the lowest bit that is set.
    let sets = std::iter::successors(Some(set), |rest| Some(rest & rest.wrapping_sub(1)));
    sets.take_while(|rest| *rest != 0).map(|rest| rest.trailing_zeros() as usize)
}

#[cfg(test)]
mod tests {
    use super::{
        PARTITIONS, PartitionName, consumer_of, partition_name, partition_of, partitions_in, split_partition,
    };
    use crate::base::ids::{Offset, Sequence};
    use crate::entry::{EventParts, encode_event, next_checked};

    fn partition(offset: u64, attributes: &[(&str, &[u8])]) -> usize {
        let sequence = Sequence(1);
        let mut bytes = Vec::new();
        let parts =
            EventParts { sequence, timestamp_unix_ns: 0, priority: 0, topic: "t", attributes, body: b"" };
        encode_event(&mut bytes, &parts).unwrap();
        partition_of(Offset(offset), next_checked(&bytes).unwrap().0.attributes)
    }

    /// Stored positions depend on these values. They are those of Python's `zlib.crc32`.
    #[test]
    fn key_or_offset_decides() {
        assert_eq!(partition(1, &[("key", b"alice")]), 7);
        assert_eq!(partition(2, &[("keys", b"bob"), ("key", b"alice"), ("key", b"bob")]), 7);
        assert_eq!([partition(1, &[]), partition(2, &[("Key", b"alice")])], [55, 20]);
        for step in [1, 2, 3, 64, 1000] {
            let mut counts = [0; PARTITIONS];
            (1..=6400).for_each(|number| counts[partition(number * step, &[])] += 1);
            assert!(counts.iter().all(|count| (60..140).contains(count)), "{step}: {counts:?}");
        }
    }

    #[test]
    fn each_partition_has_one_name() {
        for partition in 0..PARTITIONS {
            assert_eq!(
                split_partition(&partition_name("a/b", partition)),
                Some(PartitionName { consumer: "a/b", partition })
            );
        }
        for name in ["a", "a*", "a*64", "a*07", "a*+7", "a*7x"] {
            assert_eq!((split_partition(name), consumer_of(name)), (None, name));
        }
        assert!(partitions_in(1 << 63 | 5).eq([0, 2, 63]) && partitions_in(0).next().is_none());
    }
}
