//! Clients of the gateways for Kafka: a producer and a group for a busy partition, and for a quiet one.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use super::gateway::Connection;
use super::machine::Machine;
use crate::sim::invariants::{BUSY_PARTITION, KafkaPartition, Seen};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::Offset;
use tercet::kafka::gateway::Session;
use tercet::kafka::wire::{
    BatchWriter, Caller, Code, Fetch, FetchFrom, Join, Malformed, NewTopic, Partition, Produce,
    ProducerStamp, Reader, Record,
};

const SEQUENCES: u32 = 1 << 31;
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;

pub(super) const fn partition<T>((topic, index): KafkaPartition, value: T) -> Partition<&'static str, T> {
    Partition { topic, index, value }
}

fn note(machine: &Machine, of: KafkaPartition, seen: Seen) {
    machine.record.borrow().history.borrow_mut().kafka.seen.push((of, seen));
}

/// The partitions of this run. It creates their topic if that needs more than one.
fn prepare_partitions(machine: &Machine, connection: &mut Connection<'_>) -> [KafkaPartition; 2] {
    let all @ [_, (name, last)] = machine.record.borrow().history.borrow().kafka.partitions();
    let create = move |session: &mut Session<'_>| {
        session.create(NewTopic { name, partitions: last + 1, replicas: 1, configs: Vec::new() })
    };
    while last > 0
        && machine.check().is_ok()
        && !matches!(connection.ask(create), Some(Ok(()) | Err(Code::TopicAlreadyExists)))
    {}
    all
}

pub(super) fn fail(machine: &Machine, invariant: &'static str, what: String) {
    machine.record.borrow_mut().fail(invariant, what);
}

pub(super) fn is_stopping(machine: &Machine) -> bool {
    machine.record.borrow().is_stopping
}

/// Each value begins with its number.
pub(super) fn encode_batch(machine: &Machine, stamp: ProducerStamp, numbers: Range<u64>) -> Vec<u8> {
    let mut writer = BatchWriter::default();
    for number in numbers {
        let value = [&number.to_le_bytes()[..], &vec![0; machine.between(0, 300) as usize]].concat();
        writer.push(number, &Record { value: Some(&value), timestamp_unix_ns: Some(0), ..Record::default() });
    }
    let mut bytes = writer.finish();
    let stamp =
        [&stamp.id.to_be_bytes()[..], &stamp.epoch.to_be_bytes(), &stamp.sequence.to_be_bytes()].concat();
    bytes[43..57].copy_from_slice(&stamp);
    let checksum = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&checksum.to_be_bytes());
    bytes
}

pub(super) fn to_request(to: KafkaPartition, batch: &[u8]) -> Produce<'_> {
    let batches = vec![partition(to, batch)];
    Produce { is_transactional: false, wants_response: true, repeats_timestamps: true, batches }
}

#[derive(Default)]
struct Producer {
    /// Negative: it is not idempotent.
    id: i64,
    epoch: i16,
    sequence: u32,
    /// The first sequence of this epoch, once a batch is acknowledged.
    first_stored: Option<u32>,
    /// It has forgotten its topic, and uses its sequences again for other records.
    has_purged: bool,
    /// A gateway has warned that it can't compare a batch of this epoch.
    has_warned: Rc<Cell<bool>>,
    /// The value of the next record.
    number: u64,
    /// The batches without a response: their sequences, values and bytes.
    open: VecDeque<(u32, Range<u64>, Vec<u8>)>,
}

impl Producer {
    fn add_batch(&mut self, machine: &Machine) {
        let count = machine.between(1, 12);
        let numbers = self.number..self.number + count;
        let stamp = ProducerStamp { id: self.id, epoch: self.epoch, sequence: self.sequence };
        self.open.push_back((self.sequence, numbers.clone(), encode_batch(machine, stamp, numbers)));
        self.sequence = (self.sequence + count as u32) % SEQUENCES;
        self.number += count;
    }

    /// The open batches are given up. They can still be stored, but only before those of the new epoch.
    fn begin_epoch(&mut self) {
        *self = Self { id: self.id, epoch: self.epoch + 1, number: self.number, ..Self::default() };
    }

    fn add_batches(&mut self, machine: &Machine) {
        match (machine.between(0, 24), self.first_stored) {
            _ if self.id < 0 => return self.add_batch(machine),
            (0, _) => {
                // As if the cluster had forgotten it.
                let sequence = [0, 500, SEQUENCES - 20][machine.between(0, 2) as usize];
                *self = Self { id: self.id + 1, sequence, number: self.number, ..Self::default() };
            }
            (1, _) => self.begin_epoch(),
            (2 | 3, Some(first)) => {
                // Clients purge a topic when retention has deleted its records.
                if machine.chance(300_000) {
                    machine.sleep(machine.between(1, 4000) * NS_PER_MS);
                }
                self.sequence = first;
                self.has_purged = true;
                return self.add_batch(machine);
            }
            _ => {}
        }
        (0..machine.between(1, 5)).for_each(|_| self.add_batch(machine));
    }

    fn send(&mut self, machine: &Machine, connection: &mut Connection<'_>, to: KafkaPartition) {
        let batches: Vec<_> = self.open.iter().map(|(.., bytes)| bytes.clone()).collect();
        let has_warned = Rc::clone(&self.has_warned);
        let responses = connection.ask_or_close(move |session| {
            let before = session.unverified_batches();
            let responses = session.produce(&batches.iter().map(|it| to_request(to, it)).collect::<Vec<_>>());
            has_warned.set(has_warned.get() || session.unverified_batches() > before);
            let is_complete = responses.len() == batches.len();
            (responses, is_complete)
        });
        for response in responses.unwrap_or_default() {
            let (sequence, numbers, _) = self.open.pop_front().expect("each response has a batch");
            let may_be_refused = self.has_purged || self.has_warned.get();
            match response {
                Ok(offset) => note(machine, to, Seen::Acknowledged(numbers, offset)),
                Err(refusal) if may_be_refused && refusal.code == Code::OutOfOrderSequenceNumber => {
                    note(machine, to, Seen::Refused);
                    return self.begin_epoch();
                }
                Err(refusal) => {
                    fail(machine, "a valid batch is not refused", format!("{numbers:?}: {refusal}"))
                }
            }
            self.first_stored.get_or_insert(sequence);
        }
        let gives_up = self.id >= 0 && !self.open.is_empty() && machine.chance(300_000);
        if gives_up || (self.open.is_empty() && self.has_purged) {
            self.begin_epoch();
        }
    }
}

pub fn produce(machine: &Machine, place: usize) {
    let mut connection = Connection::new(machine);
    let to = prepare_partitions(machine, &mut connection)[place];
    let is_idempotent = to == BUSY_PARTITION;
    // After a restore, it starts again.
    let first = machine.record.borrow().starts << 32;
    let id = if is_idempotent { first.cast_signed() } else { -1 };
    let mut producer = Producer { id, number: first, ..Producer::default() };
    while machine.check().is_ok() && !(is_stopping(machine) && producer.open.is_empty()) {
        if producer.open.is_empty() {
            producer.add_batches(machine);
        }
        producer.send(machine, &mut connection, to);
        let is_quiet = producer.open.is_empty() && (!is_idempotent || machine.chance(20_000));
        machine.sleep(machine.between(1, if is_quiet { 4000 } else { 100 }) * NS_PER_MS);
    }
}

/// The only reader of its group. It never goes back.
struct Group<'a> {
    machine: &'a Machine,
    connection: Connection<'a>,
    name: &'static str,
    own: KafkaPartition,
    offset: u64,
    /// Another partition of the same topic, which it reads too, and its offset there.
    beside: Option<(KafkaPartition, u64)>,
    /// The last commit that was acknowledged.
    committed: u64,
    is_member: bool,
    /// Its generation and id.
    member: Option<(i32, String)>,
}

/// The offsets of the records, and the offset after the last batch.
pub(super) fn read_batches(bytes: &[u8]) -> Result<(Vec<u64>, Option<u64>), Malformed> {
    let mut batches = Reader::new(bytes);
    let mut offsets = Vec::new();
    let mut next = None;
    while !batches.rest().is_empty() {
        let base = batches.i64()?;
        let mut r = Reader::new(batches.bytes()?);
        let _ = r.take(9)?;
        let attributes = r.i16()?;
        let last_delta = r.i32()?;
        let _ = r.take(34)?;
        // Only control batches have attributes.
        while attributes == 0 && !r.rest().is_empty() {
            let mut record = Reader::new(r.varint_bytes()?.unwrap_or_default());
            offsets.push((base + (record.i8()?, record.varint()?, record.varint()?).2) as u64);
        }
        next = Some((base + i64::from(last_delta) + 1) as u64);
    }
    Ok((offsets, next))
}

impl Group<'_> {
    fn list_offset(&mut self, time: i64) -> Option<u64> {
        let asked = partition(self.own, time);
        self.connection.ask(|session| session.list_offset(asked))?.ok()?.offset
    }

    fn fetch(&mut self, takes_empty_batches: bool) -> Option<()> {
        let machine = self.machine;
        let from = self.offset;
        let bytes_max = machine.between(100, 20_000) as i32;
        let ask = |(of, offset)| partition(of, FetchFrom { offset: u64::cast_signed(offset), bytes_max });
        let partitions = [(self.own, from)].into_iter().chain(self.beside).map(ask).collect();
        let bytes_min = machine.between(0, 1) as i32;
        let request = Fetch { wait_ms: 20, bytes_min, bytes_max, takes_empty_batches, partitions };
        let mut answers = self.connection.ask(move |session| session.fetch(&request))?;
        if let Some((of, offset)) = &mut self.beside {
            match answers.remove(1) {
                Ok(fetched) => {
                    let (offsets, next) = read_batches(&fetched.batches).expect("valid batches");
                    let next = next.unwrap_or(*offset);
                    note(machine, *of, Seen::Fetched(std::mem::replace(offset, next)..next, offsets));
                }
                Err(_) => *offset = from,
            }
        }
        let fetched = match answers.remove(0) {
            Err(Code::OffsetOutOfRange) => {
                self.offset = self.list_offset(EARLIEST).filter(|earliest| *earliest > from)?;
                note(machine, self.own, Seen::Lost(from..self.offset));
                return None;
            }
            fetched => fetched.ok()?,
        };
        let (offsets, next) = read_batches(&fetched.batches).expect("gateways send valid batches");
        self.offset = next.unwrap_or(from);
        if (offsets.len() > 1 && fetched.batches.len() > bytes_max as usize)
            || fetched.high_watermark < self.offset
        {
            let what = format!(
                "{} bytes from {from}, high watermark {}",
                fetched.batches.len(),
                fetched.high_watermark
            );
            fail(machine, "a fetch keeps its limits", what);
        }
        note(machine, self.own, Seen::Fetched(from..self.offset, offsets));
        Some(())
    }

    /// The last commit may wait at a frozen gateway. It must not undo the next one.
    fn overtake_commit(&mut self) -> Option<()> {
        self.fetch(true).and_then(|()| self.commit())?;
        self.machine.sleep(1500 * NS_PER_MS);
        self.compare_numbers()
    }

    /// `None`: a request has failed.
    fn commit(&mut self) -> Option<()> {
        let Self { name: group, own, .. } = *self;
        let offset = self.offset;
        let caller = Caller { group, generation: -1, member_id: "", instance_id: None };
        if self.is_member && self.member.is_none() {
            let protocols = vec![("range", &[][..])];
            let protocol_type = "consumer";
            let join = Join {
                caller,
                session_timeout_ms: 1000,
                rebalance_timeout_ms: 0,
                protocol_type,
                protocols,
                asks_for_id: false,
            };
            let joined = self.connection.ask(move |session| session.join(&join))?.ok()?;
            self.member = Some((joined.generation, joined.member_id));
            return self.compare_numbers();
        }
        let (generation, member_id) = self.member.clone().unwrap_or((-1, String::new()));
        let stored = self.connection.ask(move |session| {
            session.commit(
                &Caller { generation, member_id: &member_id, ..caller },
                partition(own, offset as i64),
            )
        });
        match stored {
            Some(Ok(())) => self.committed = offset,
            _ => self.member = None,
        }
        stored.map(drop)
    }

    fn compare_numbers(&mut self) -> Option<()> {
        let Self { name: group, own, .. } = *self;
        let earliest = self.list_offset(EARLIEST)?;
        let found = self.connection.ask(move |session| session.committed(group, partition(own, ())))?.ok()?;
        let latest = self.list_offset(LATEST)?;
        let committed = found.unwrap_or(0);
        if earliest > latest || committed > latest {
            fail(self.machine, "a topic's numbers agree", format!("{earliest}, {committed} and {latest}"));
        }
        note(self.machine, own, Seen::Unread(self.offset..committed));
        note(self.machine, own, Seen::Repeated(committed..self.committed));
        note(self.machine, own, Seen::Repeated(latest..self.offset));
        // Retention can have deleted records between the requests.
        let later_earliest = self.list_offset(EARLIEST)?;
        if found.is_some_and(|committed| committed < earliest) {
            note(self.machine, own, Seen::Lost(committed..later_earliest));
        }
        if latest > later_earliest {
            note(self.machine, own, Seen::End(latest));
        }
        Some(())
    }
}

pub fn read(machine: &Machine, place: usize) {
    let mut connection = Connection::new(machine);
    let all = prepare_partitions(machine, &mut connection);
    let own = all[place];
    let is_member = machine.chance(500_000);
    let offset = machine.record.borrow().last_read.next().0;
    let beside = Some((all[1 - place], offset)).filter(|((topic, _), _)| *topic == own.0);
    let name = ["busy", "quiet"][place];
    let mut group =
        Group { machine, connection, name, own, offset, beside, committed: 0, is_member, member: None };
    while machine.check().is_ok() && !is_stopping(machine) {
        match machine.between(0, 39) {
            0 => {
                machine.sleep(machine.between(1, 4000) * NS_PER_MS);
                group.compare_numbers()
            }
            1..5 => group.compare_numbers(),
            5..20 => group.commit().or_else(|| group.overtake_commit()),
            _ => group.fetch(machine.chance(700_000)),
        };
        machine.sleep(machine.between(1, 40) * NS_PER_MS);
    }
    // The run ends only if the reader reaches the latest offset.
    let mut latest = None;
    while machine.check().is_ok() && latest.is_none_or(|latest| group.offset < latest) {
        latest = latest.or_else(|| group.list_offset(LATEST));
        group.fetch(true);
    }
    machine.record.borrow_mut().last_read = Offset(group.offset).prev();
}
