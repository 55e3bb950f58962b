//! A Kafka client that creates, fills and deletes one topic again and again. Nobody else uses it, so it knows each right answer.

use std::assert_matches;
use std::rc::Rc;

use super::gateway::Connection;
use super::kafka::{EARLIEST, LATEST, encode_batch, fail, is_stopping, partition, read_batches, to_request};
use super::machine::Machine;
use crate::sim::invariants::DELETED_TOPIC;
use tercet::base::clock::NS_PER_MS;
use tercet::entry::FOREVER_NS;
use tercet::kafka::gateway::Session;
use tercet::kafka::wire::{Code, Fetch, FetchFrom, NewTopic, ProducerStamp};
use tercet::protocol::archive::ArchiveChange;
use tercet::protocol::erased::Erased;
use tercet::{Cluster, Error};

/// It has an operator's rule, and no client creates it. So only the archive shows that it exists.
const ARCHIVED: &str = "kafka.archived";
const RECORDS: u64 = 3;

struct Admin<'a> {
    machine: &'a Machine,
    cluster: &'a Cluster,
    connection: Connection<'a>,
}

pub fn run(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let mut admin = Admin { machine, cluster, connection: Connection::new(machine) };
    cluster.change_archive(ArchiveChange::Keep {
        pattern: ARCHIVED,
        age_ns: FOREVER_NS,
        may_delete: false,
    })?;
    admin.fill(ARCHIVED);
    while admin.create_fill_and_delete().is_some() {
        machine.record.borrow_mut().checks += 1;
    }
    Ok(())
}

/// `None`: clients retry.
fn unless_retried<T>(result: Result<T, Code>) -> Option<Result<T, Code>> {
    let is_retried =
        matches!(result, Err(Code::LeaderNotAvailable | Code::NotLeader | Code::RequestTimedOut));
    (!is_retried).then_some(result)
}

/// Each function returns `None` when the run ends.
impl Admin<'_> {
    /// Repeats a request until it has an answer.
    fn ask<T: 'static>(&mut self, call: impl Fn(&mut Session<'_>) -> Option<T> + 'static) -> Option<T> {
        let call = Rc::new(call);
        while self.machine.check().is_ok() && !is_stopping(self.machine) {
            let sent = Rc::clone(&call);
            let answer = self.connection.ask_or_close(move |session| {
                let answer = sent(session);
                let stays_open = answer.is_some();
                (answer, stays_open)
            });
            // As in Kafka, a request without a response can still take effect.
            while Rc::strong_count(&call) > 1 && self.machine.check().is_ok() {
                self.machine.sleep(10 * NS_PER_MS);
            }
            if let Some(Some(answer)) = answer {
                return Some(answer);
            }
        }
        None
    }

    fn create_fill_and_delete(&mut self) -> Option<()> {
        self.check_existence(DELETED_TOPIC, false)?;
        let new = || NewTopic {
            name: DELETED_TOPIC,
            partitions: 1,
            replicas: 1,
            configs: vec![("cleanup.policy", "compact")],
        };
        let created = self.ask(move |session| unless_retried(session.create(new())))?;
        assert_matches!(created, Ok(()) | Err(Code::TopicAlreadyExists));
        self.check_existence(DELETED_TOPIC, true)?;
        self.check_records(0)?;
        self.fill(DELETED_TOPIC)?;
        self.check_existence(ARCHIVED, true)?;
        let filled_until = self.check_records(RECORDS)?;
        let deleted = self.ask(|session| unless_retried(session.delete(DELETED_TOPIC)))?;
        assert_matches!(deleted, Ok(()) | Err(Code::UnknownTopicOrPartition));
        self.check_erasure(filled_until);
        Some(())
    }

    fn check_erasure(&self, filled_until: Option<u64>) {
        let Some(last) = filled_until else { return };
        let Ok(state) = self.cluster.archive_state() else { return };
        let selector = Erased::All.hash(DELETED_TOPIC).selector;
        // The rules drop an erasure when no node has its events.
        let is_erased = last < state.log_start.0
            || state.rules.erasures.iter().any(|it| it.selector == selector && last < it.before.0);
        if !is_erased {
            fail(self.machine, "a deleted topic is erased", format!("the record at offset {last} is not"));
        }
    }

    /// The same producer always begins at sequence 0.
    fn fill(&mut self, topic: &'static str) -> Option<()> {
        let first = self.machine.now_ns();
        let batch = encode_batch(
            self.machine,
            ProducerStamp { id: 1, epoch: 0, sequence: 0 },
            first..first + RECORDS,
        );
        if let Err(refusal) =
            self.ask(move |session| session.produce(&[to_request((topic, 0), &batch)]).pop())?
        {
            fail(self.machine, "a valid batch is not refused", format!("{topic}: {refusal}"));
        }
        Some(())
    }

    fn check_existence(&mut self, topic: &'static str, exists: bool) -> Option<()> {
        self.machine.sleep(self.machine.between(1, 500) * NS_PER_MS);
        let is_known = self.ask(|session| unless_retried(session.look_up(topic)))?.is_ok();
        let is_listed = self.ask(|session| session.list_topics())?.iter().any(|name| name == topic);
        if is_known != exists || is_listed != exists {
            let what = format!("{topic}: exists {exists}, is known {is_known}, is listed {is_listed}");
            fail(self.machine, "gateways don't guess which topics exist", what);
        }
        Some(())
    }

    /// Returns the offset of the last record.
    fn check_records(&mut self, expected: u64) -> Option<Option<u64>> {
        let mut find = |time: i64| {
            self.ask(move |session| session.list_offset(partition((DELETED_TOPIC, 0), time)).ok()?.offset)
        };
        let mut offset = find(EARLIEST)?;
        let end = find(LATEST)?;
        let mut count = 0;
        let mut last = None;
        while offset < end {
            let bytes_max = 1 << 20;
            let partitions =
                vec![partition((DELETED_TOPIC, 0), FetchFrom { offset: offset as i64, bytes_max })];
            let request =
                Fetch { wait_ms: 20, bytes_min: 1, bytes_max, takes_empty_batches: true, partitions };
            let fetched = self.ask(move |session| unless_retried(session.fetch(&request).remove(0)))?;
            let (offsets, next) =
                read_batches(&fetched.expect("the topic is kept").batches).expect("valid batches");
            count += offsets.len() as u64;
            last = offsets.last().copied().or(last);
            if next.is_none() && count >= expected {
                break;
            }
            offset = next.unwrap_or(offset);
        }
        if count != expected {
            fail(
                self.machine,
                "a new topic has only its own records",
                format!("{count} records for {expected}"),
            );
        }
        Some(last)
    }
}
