//! The replies that callers may ask for again.
//!
//! A caller that loses its connection repeats its calls, perhaps at a new leader. The service must not apply them twice, so every node
//! stores the replies. They are a part of the replicated state: only entries of the log change them, and snapshots contain them.
//!
//! Each call names the first reply that its caller lacks, which frees the earlier ones. The reply to a call with an id stays, because any
//! producer can repeat that call later. Any reply goes after an hour.
//!
//! If all replies need too much memory, those go that nobody is likely to wait for, and then those of the caller with the most bytes.
//! For calls with ids, their topic takes the place of the caller.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::io::{self, Read};

use tercet_core::base::bytes::{ByteReader, ByteWriter};
use tercet_core::base::checksum::{crc32, fold64};
use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{Offset, ProducerId, Sequence};
use tercet_core::base::layout::{Layout, layout};
use tercet_core::base::limits::STORED_REPLIES_BYTES_MAX as BYTES_MAX;
use tercet_core::entry::{Erasure, EventView, ID_ATTRIBUTE, KEY_ATTRIBUTE, REPLY_ATTRIBUTE};
use tercet_core::protocol::child::Rules;
use tercet_core::protocol::client::{AckKind, ReplyKind, ReplyView};
use tercet_core::protocol::erased::list_selectors;
use twox_hash::XxHash3_64;

/// Choosing the replies to drop takes time, so this much is freed at once.
const FREED_BYTES: usize = BYTES_MAX / 16;
const KEEP_NS: u64 = 3600 * NS_PER_S;
/// A caller has got a reply of this age, or has given up.
const AWAITED_NS: u64 = 60 * NS_PER_S;
/// Stands for the producer of all calls with ids.
const ANY_PRODUCER: ProducerId = ProducerId(0);

/// For the tables of `docs/internals/PROTOCOL.md`.
pub const LAYOUTS: &[Layout] = &[RepliesHeader::LAYOUT, StoredReply::LAYOUT];

layout! {
    struct RepliesHeader {
        /// The checksum of all replies that the service has given.
        sum: u64;
        /// The bytes of the stored replies, which follow.
        bytes: u32, to BYTES_MAX;
        /// 1: the service has passed a `tick`, so a rejected call has no dead letter.
        has_final_rejections: bool, reserved 3;
    }
}

layout! {
    #[derive(Clone, Copy)]
    struct StoredReply {
        /// 0: the call has an id.
        producer: ProducerId;
        sequence: Sequence;
        offset: Offset, from 1;
        /// That of the call.
        log_time_ns: u64;
        /// The topic and the key of the call follow, for erasures. The body of the reply comes last.
        topic_bytes: u8;
        has_key: bool;
        key_bytes: u16;
        /// 1: the body is the text of an error.
        is_rejected: bool;
        body_bytes: u32;
    }
}

impl StoredReply {
    const fn data_bytes(&self) -> usize {
        self.topic_bytes as usize + self.key_bytes as usize + self.body_bytes as usize
    }

    const fn total_bytes(&self) -> usize {
        Self::BYTES + self.data_bytes()
    }
}

/// An event whose publisher waits for a reply.
pub(super) struct Call<'a> {
    /// The caller has the replies before this sequence.
    first_missing: Sequence,
    has_id: bool,
    topic: &'a str,
    key: Option<&'a [u8]>,
    sequence: Sequence,
    log_time_ns: u64,
}

impl<'a> Call<'a> {
    #[inline]
    pub(super) fn of(event: &EventView<'a>, log_time_ns: u64) -> Option<Self> {
        let mut first_missing = None;
        let mut has_id = false;
        let mut key = None;
        for (name, value) in event.attributes {
            match name {
                REPLY_ATTRIBUTE => first_missing = str::from_utf8(value).ok()?.parse().ok().map(Sequence),
                ID_ATTRIBUTE => has_id = true,
                KEY_ATTRIBUTE => key = key.or(Some(value)),
                _ => {}
            }
        }
        Some(Self {
            first_missing: first_missing?,
            has_id,
            topic: event.topic,
            key,
            sequence: event.sequence,
            log_time_ns,
        })
    }
}

struct Slot {
    head: StoredReply,
    /// Where its data begins, counted from the first byte that the queue has ever had.
    position: usize,
    topic_crc: u32,
    /// Its data is zeroed. The slot stays until those before it have gone, so that an erasure moves no other reply.
    is_erased: bool,
}

/// Whose replies a queue has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    /// The calls with ids in the topics with this checksum.
    Topic(u32),
    Caller(ProducerId),
}

/// Replies in the order of the log. One buffer has the data of all, so that a call needs no allocation.
#[derive(Default)]
struct Queue {
    slots: VecDeque<Slot>,
    data: Vec<u8>,
    /// The position of the first byte of `data`.
    start: usize,
    /// Without the erased replies.
    bytes: usize,
}

impl Queue {
    fn push(&mut self, head: StoredReply, topic_crc: u32, parts: [&[u8]; 3]) {
        self.slots.push_back(Slot {
            head,
            position: self.start + self.data.len(),
            topic_crc,
            is_erased: false,
        });
        self.bytes += head.total_bytes();
        parts.into_iter().for_each(|part| self.data.put(part));
    }

    fn data_of(&self, slot: &Slot) -> &[u8] {
        &self.data[slot.position - self.start..][..slot.head.data_bytes()]
    }

    /// Returns the bytes that it has freed.
    fn erase(&mut self, topic_crcs: &BTreeSet<u32>, is_erased: impl Fn(&Slot, &[u8]) -> bool) -> usize {
        let mut freed = 0;
        for slot in
            self.slots.iter_mut().filter(|slot| !slot.is_erased && topic_crcs.contains(&slot.topic_crc))
        {
            let data = &mut self.data[slot.position - self.start..][..slot.head.data_bytes()];
            if is_erased(slot, data) {
                data.fill(0);
                slot.is_erased = true;
                freed += slot.head.total_bytes();
            }
        }
        self.bytes -= freed;
        freed
    }

    /// Returns the bytes that it has freed.
    fn drop_while(&mut self, mut is_dropped: impl FnMut(&StoredReply) -> bool) -> usize {
        let mut freed = 0;
        while let Some(slot) = self.slots.pop_front_if(|slot| slot.is_erased || is_dropped(&slot.head)) {
            freed += if slot.is_erased { 0 } else { slot.head.total_bytes() };
        }
        self.bytes -= freed;
        let unused = self.slots.front().map_or(self.data.len(), |slot| slot.position - self.start);
        if 2 * unused > self.data.len() {
            self.data.drain(..unused);
            self.start += unused;
            // A caller that has become quiet must not keep the memory of its busiest time.
            if self.data.capacity() > 8 * self.data.len().max(4096) {
                self.data.shrink_to_fit();
                self.slots.shrink_to_fit();
            }
        }
        freed
    }

    /// `place` must grow from reply to reply.
    fn find(&self, wanted: u64, place: impl Fn(&StoredReply) -> u64) -> Option<ReplyView<'_>> {
        let newest = self.slots.back().filter(|slot| place(&slot.head) == wanted);
        let search =
            || self.slots.get(self.slots.binary_search_by_key(&wanted, |slot| place(&slot.head)).ok()?);
        let slot = newest.or_else(search).filter(|slot| !slot.is_erased)?;
        let data = self.data_of(slot);
        let kind = if slot.head.is_rejected { ReplyKind::Rejected } else { ReplyKind::Replied };
        Some(ReplyView { kind, body: &data[data.len() - slot.head.body_bytes as usize..] })
    }
}

#[derive(Default)]
pub struct StoredReplies {
    queues: BTreeMap<Owner, Queue>,
    /// The queue of the last reply, which is the one that callers usually wait for.
    newest: Option<Owner>,
    bytes: usize,
    sum: u64,
}

impl StoredReplies {
    /// The checksum of all replies so far, also of those that are freed.
    pub const fn sum(&self) -> u64 {
        self.sum
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(&mut self, caller: ProducerId, offset: Offset, call: &Call<'_>, reply: ReplyView<'_>) {
        let is_rejected = reply.kind == ReplyKind::Rejected;
        self.sum = fold64(self.sum, XxHash3_64::oneshot(reply.body) ^ u64::from(is_rejected));
        let key = call.key.unwrap_or_default();
        let head = StoredReply {
            producer: if call.has_id { ANY_PRODUCER } else { caller },
            sequence: call.sequence,
            offset,
            log_time_ns: call.log_time_ns,
            topic_bytes: call.topic.len() as u8,
            has_key: call.key.is_some(),
            key_bytes: key.len() as u16,
            is_rejected,
            body_bytes: reply.body.len() as u32,
        };
        if let Some(own) = self.queues.get_mut(&Owner::Caller(caller)) {
            self.bytes -= own.drop_while(|stored| stored.sequence < call.first_missing);
        }
        // The new reply is not sent yet, so it must not be among the dropped ones.
        if self.bytes + head.total_bytes() > BYTES_MAX {
            self.make_space(head.total_bytes(), call.log_time_ns);
        }
        self.insert(head, [call.topic.as_bytes(), key, reply.body]);
    }

    fn insert(&mut self, head: StoredReply, parts: [&[u8]; 3]) {
        let topic_crc = crc32(&parts[0][..head.topic_bytes.into()]);
        let owner = if head.producer == ANY_PRODUCER {
            Owner::Topic(topic_crc)
        } else {
            Owner::Caller(head.producer)
        };
        self.newest = Some(owner);
        self.queues.entry(owner).or_default().push(head, topic_crc, parts);
        self.bytes += head.total_bytes();
    }

    fn make_space(&mut self, new_bytes: usize, log_time_ns: u64) {
        let is_unawaited = |stored: &StoredReply| {
            stored.producer != ANY_PRODUCER && log_time_ns.saturating_sub(stored.log_time_ns) > AWAITED_NS
        };
        self.drop_first_if(is_unawaited);
        // Replies with ids can be many without a fault of any caller, and are the least likely to be asked for again.
        let mut id_bytes: usize =
            self.queues.range(..=Owner::Topic(u32::MAX)).map(|(_, queue)| queue.bytes).sum();
        let has_ids = |owner: Owner| matches!(owner, Owner::Topic(_));
        let mut largest = [BinaryHeap::new(), BinaryHeap::new()];
        self.queues
            .iter()
            .for_each(|(id, queue)| largest[usize::from(has_ids(*id))].push((queue.bytes, *id)));
        while self.bytes + new_bytes > BYTES_MAX - FREED_BYTES {
            let takes_ids = id_bytes > BYTES_MAX / 4 || largest[1].peek() > largest[0].peek();
            let largest = &mut largest[usize::from(takes_ids)];
            let (.., id) = largest.pop().expect("the bytes belong to replies");
            let queue = self.queues.get_mut(&id).expect("the heap has only stored producers");
            let mut is_first = true;
            let freed = queue.drop_while(|_| std::mem::take(&mut is_first));
            self.bytes -= freed;
            id_bytes -= if takes_ids { freed } else { 0 };
            largest.push((queue.bytes, id));
        }
    }

    /// Call this at each comparison, so that no snapshot has older replies.
    pub(super) fn expire(&mut self, log_time_ns: u64) {
        self.drop_first_if(|stored| log_time_ns.saturating_sub(stored.log_time_ns) > KEEP_NS);
    }

    fn drop_first_if(&mut self, is_dropped: impl Fn(&StoredReply) -> bool) {
        self.bytes -= self.queues.values_mut().map(|queue| queue.drop_while(&is_dropped)).sum::<usize>();
        self.queues.retain(|_, queue| !queue.slots.is_empty());
    }

    /// The reply to a call that was acknowledged in this way. `offset` is zero if the acknowledgement has none.
    pub(super) fn find(
        &self,
        caller: ProducerId,
        sequence: Sequence,
        offset: Offset,
        kind: AckKind,
    ) -> ReplyView<'_> {
        let own = self.queues.get(&Owner::Caller(caller)).filter(|_| kind != AckKind::DuplicateId);
        let by_id = || {
            let newest = self
                .newest
                .filter(|owner| matches!(owner, Owner::Topic(_)))
                .and_then(|owner| self.queues.get(&owner));
            let of_topics = self.queues.range(..=Owner::Topic(u32::MAX)).map(|(_, queue)| queue);
            newest
                .into_iter()
                .chain(of_topics)
                .find_map(|queue| queue.find(offset.0, |stored| stored.offset.0))
        };
        let found = own.and_then(|own| own.find(sequence.0, |stored| stored.sequence.0));
        found.or_else(by_id).unwrap_or(ReplyView::FORGOTTEN)
    }

    /// A deleted producer can't repeat its calls.
    pub(super) fn drop_producer(&mut self, id: ProducerId) {
        self.bytes -=
            self.queues.remove(&Owner::Caller(id)).map_or(0, |mut queue| queue.drop_while(|_| true));
    }

    pub(super) fn erase<'e>(&mut self, erasures: impl Iterator<Item = &'e Erasure>) {
        let ends: BTreeMap<_, _> = erasures.map(|it| ((it.topic_crc, it.selector), it.before)).collect();
        if ends.is_empty() {
            return;
        }
        let topic_crcs: BTreeSet<_> = ends.keys().map(|(topic_crc, _)| *topic_crc).collect();
        let is_erased = |Slot { head, topic_crc, .. }: &Slot, data: &[u8]| {
            let (topic, rest) = data.split_at(head.topic_bytes.into());
            let key = head.has_key.then(|| &rest[..head.key_bytes.into()]);
            let covers = |selector| ends.get(&(*topic_crc, selector)).is_some_and(|end| head.offset < *end);
            list_selectors(&String::from_utf8_lossy(topic), head.offset, key).into_iter().any(covers)
        };
        for (owner, queue) in &mut self.queues {
            if !matches!(owner, Owner::Topic(crc) if !topic_crcs.contains(crc)) {
                self.bytes -= queue.erase(&topic_crcs, is_erased);
            }
        }
    }

    /// The beginning of a snapshot. The program's bytes follow.
    pub fn encode(&self, rules: Rules) -> Vec<u8> {
        let mut out = Vec::with_capacity(RepliesHeader::BYTES + self.bytes);
        let has_final_rejections = rules >= Rules::WithFinalRejections;
        out.put(&RepliesHeader { sum: self.sum, bytes: self.bytes as u32, has_final_rejections }.encode());
        let all = self.queues.values().flat_map(|queue| queue.slots.iter().map(move |slot| (slot, queue)));
        let mut slots = Vec::from_iter(all.filter(|(slot, _)| !slot.is_erased));
        slots.sort_by_key(|(slot, _)| (slot.head.producer, slot.head.offset));
        for (slot, queue) in slots {
            out.put(&slot.head.encode());
            out.put(queue.data_of(slot));
        }
        assert_eq!(out.len(), RepliesHeader::BYTES + self.bytes, "each reply is counted once");
        out
    }

    /// Reads the beginning of a snapshot.
    pub fn read(state: &mut dyn Read) -> io::Result<(Self, Rules)> {
        let invalid = || io::Error::other("its stored replies are invalid");
        let mut header = [0; RepliesHeader::BYTES];
        state.read_exact(&mut header)?;
        let RepliesHeader { sum, bytes, has_final_rejections } =
            RepliesHeader::parse(&mut ByteReader::new(&header)).map_err(|_| invalid())?;
        let mut all = vec![0; bytes as usize];
        state.read_exact(&mut all)?;
        let mut reader = ByteReader::new(&all);
        let mut replies = Self { sum, ..Self::default() };
        while reader.left() > 0 {
            let head = StoredReply::parse(&mut reader).map_err(|_| invalid())?;
            replies.insert(head, [reader.take(head.data_bytes()).map_err(|_| invalid())?, &[], &[]]);
        }
        Ok((replies, if has_final_rejections { Rules::WithFinalRejections } else { Rules::WithCalls }))
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::LogIndex;
    use tercet_core::protocol::erased::Erased;

    use super::{
        AckKind, Call, Erasure, Offset, ProducerId, ReplyKind, ReplyView, Rules, Sequence, StoredReplies,
    };

    /// In these tests, a call's sequence is also its offset.
    fn call(sequence: u64, first_missing: u64) -> Call<'static> {
        let first_missing = Sequence(first_missing);
        Call {
            first_missing,
            has_id: false,
            topic: "orders",
            key: None,
            sequence: Sequence(sequence),
            log_time_ns: 0,
        }
    }

    fn add(replies: &mut StoredReplies, caller: u64, call: &Call<'_>, body: &[u8]) {
        replies.add(
            ProducerId(caller),
            Offset(call.sequence.0),
            call,
            ReplyView { kind: ReplyKind::Replied, body },
        );
    }

    fn list(replies: &StoredReplies, caller: u64) -> Vec<u64> {
        let find =
            |number| replies.find(ProducerId(caller), Sequence(number), Offset(number), AckKind::Duplicate);
        (1..=40).filter(|number| find(*number) != ReplyView::FORGOTTEN).collect()
    }

    #[test]
    fn received_replies_go_unless_they_have_ids() {
        let replies = &mut StoredReplies::default();
        add(replies, 1, &call(1, 1), b"a");
        add(replies, 1, &Call { has_id: true, ..call(2, 1) }, b"b");
        add(replies, 1, &call(3, 1), b"c");
        add(replies, 1, &call(4, 3), b"d");
        assert_eq!(list(replies, 1), [2, 3, 4]);
        replies.drop_producer(ProducerId(1));
        assert_eq!(replies.find(ProducerId(9), Sequence(1), Offset(2), AckKind::DuplicateId).body, b"b");
        assert_eq!(list(replies, 1), [2]);
    }

    #[test]
    fn largest_caller_loses_its_oldest_replies() {
        let replies = &mut StoredReplies::default();
        add(replies, 2, &call(1, 1), b"small");
        (2..=21).for_each(|number| add(replies, 1, &call(number, 1), &vec![0; 1 << 20]));
        assert_eq!(list(replies, 1), Vec::from_iter(8..=21));
        assert_eq!(list(replies, 2), [1]);
    }

    #[test]
    fn busy_topic_displaces_no_reply_of_another() {
        let replies = &mut StoredReplies::default();
        add(replies, 1, &Call { has_id: true, topic: "payments", ..call(1, 1) }, b"small");
        (2..=21)
            .for_each(|number| add(replies, 1, &Call { has_id: true, ..call(number, 1) }, &vec![0; 1 << 20]));
        assert_eq!(list(replies, 1), Vec::from_iter([1].into_iter().chain(8..=21)));
    }

    #[test]
    fn newest_reply_is_never_dropped() {
        let replies = &mut StoredReplies::default();
        for caller in 1..=40 {
            add(replies, caller, &call(1, 1), &vec![0; 1_000_000]);
            assert_eq!(list(replies, caller), [1], "caller {caller}");
        }
    }

    #[test]
    fn replies_go_after_an_hour() {
        let replies = &mut StoredReplies::default();
        add(replies, 1, &Call { has_id: true, ..call(1, 1) }, b"a");
        add(replies, 1, &Call { log_time_ns: 1, ..call(2, 1) }, b"b");
        replies.expire(super::KEEP_NS + 1);
        assert_eq!(list(replies, 1), [2]);
    }

    #[test]
    fn erasure_drops_only_its_replies_also_from_snapshots() {
        let replies = &mut StoredReplies::default();
        add(replies, 1, &Call { key: Some(b"ada"), ..call(1, 1) }, b"secret");
        add(replies, 1, &Call { key: Some(b"ben"), ..call(2, 1) }, b"b");
        add(replies, 1, &Call { key: Some(b"ada"), topic: "other", ..call(3, 1) }, b"c");
        add(replies, 1, &Call { key: Some(b"cyd"), ..call(4, 1) }, b"secret");
        let erasures = [b"ada", b"cyd"].map(|key| {
            let hash = Erased::Key(key).hash("orders");
            Erasure {
                topic_crc: hash.topic_crc,
                selector: hash.selector,
                before: Offset(5),
                since: LogIndex(9),
            }
        });
        replies.erase(erasures.iter());
        let snapshot = replies.encode(Rules::WithFinalRejections);
        assert!(!snapshot.windows(6).any(|bytes| bytes == b"secret"));
        let (loaded, rules) = StoredReplies::read(&mut &snapshot[..]).unwrap();
        assert_eq!((list(replies, 1), rules), (vec![2, 3], Rules::WithFinalRejections));
        assert_eq!((list(&loaded, 1), loaded.sum()), (vec![2, 3], replies.sum()));
    }
}
