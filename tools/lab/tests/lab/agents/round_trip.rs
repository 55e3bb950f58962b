//! One event from a client to its acknowledgement, through the dispatcher, the batcher and the log writer of a single `memory` node. The
//! agents run in the order of a spinning thread `node`.

#[path = "../../../../../tests/instructions/mod.rs"]
mod instructions;
#[path = "../../../../../tests/needs/mod.rs"]
mod needs;

use std::path::PathBuf;

use tercet::agent::Agent;
use tercet::agent::batcher::{Batcher, BatcherLimits};
use tercet::agent::boot::{boot, boot_with};
use tercet::agent::dispatcher::{Dispatcher, DispatcherLimits};
use tercet::agent::log_writer::LogWriter;
use tercet::agent::rings::commands::NewClient;
use tercet::agent::rings::control::{CommitTail, Control};
use tercet::agent::rings::ring::WakeHandle;
use tercet::agent::rings::{DeliveryRings, ReaderRings, make_rings};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{ClusterId, Epoch, GroupId, Offset, ProducerId};
use tercet::base::net::Readiness;
use tercet::entry::{Configuration, Durability, encode_configuration};
use tercet::log::{CatalogChange, LogStore, verify};
use tercet::metrics::Counters;
use tercet::protocol::client::{ClientMessage, Publish, Purpose, ServerMessage};
use tercet::protocol::frame::{Protocol, split_frame};
use tercet_lab::sim::disk::{SimDisk, SimFile};

use self::instructions::{compare_with, compiler, count};
use super::bench::{
    TestClock, configuration, context_after, data_dir, event, formatted_with, options, settings,
};
use super::dispatcher::server_info;
use super::pipe::{PipeEnd, PipeNet, PipeStream, pipe};

const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/agents/round_trip.txt");
const INLINE_BYTES_MAX: usize = 1 << 20;
const ROUND_TRIPS: u64 = 100;

struct Node {
    disk: SimDisk,
    dispatcher: Dispatcher<PipeNet>,
    batcher: Batcher,
    writer: LogWriter<SimDisk, TestClock>,
    delivery: DeliveryRings<PipeStream>,
    reader: ReaderRings<SimFile>,
    commit_tail: CommitTail,
    client: PipeEnd,
    producer_id: ProducerId,
    sent: u64,
    now_ns: u64,
}

impl Node {
    fn start() -> Self {
        let first = Configuration { durability: Durability::Memory, ..configuration(1) };
        let disk = formatted_with(1, &encode_configuration(&context_after(None, 0), &first).unwrap());
        let mut booted = boot(disk.clone(), data_dir(), options()).unwrap();
        booted.store.want_mapped_tail();
        let counters = Counters::new();
        let control = Control::new();
        let clock = TestClock::default();
        let mut rings = make_rings::<PipeStream, SimFile>(&[], |_| WakeHandle::none(), &counters);
        let (stream, client) = pipe(usize::MAX);
        assert!(rings.conductor.gauge.try_enter(1));
        let purpose = Purpose::Publisher;
        let protocol = Protocol::Current;
        let new = NewClient { stream, purpose, protocol, cluster_id: ClusterId(0xc1), leftover: Vec::new() };
        assert!(rings.conductor.to_dispatcher.push(new).is_ok());

        let settings = settings(booted.identity, BatcherLimits::default());
        let limits = DispatcherLimits::default();
        let mut node = Self {
            disk,
            commit_tail: rings.batcher.commit_tail.clone(),
            batcher: Batcher::new(
                settings,
                booted.start,
                Box::new(clock.clone()),
                rings.batcher,
                control.clone(),
                &counters,
            ),
            writer: LogWriter::new(
                booted.store,
                Durability::Memory,
                clock,
                rings.log_writer,
                control,
                &counters,
            ),
            dispatcher: Dispatcher::new(PipeNet, server_info(), limits, rings.dispatcher, counters),
            delivery: rings.delivery,
            reader: rings.reader,
            client,
            producer_id: ProducerId(0),
            sent: 0,
            now_ns: NS_PER_MS,
        };
        node.settle();
        let readiness =
            node.send(&ClientMessage::OpenProducer { request_id: 1, name: "p", is_anonymous: false });
        node.dispatcher.do_work(node.now_ns, &[readiness]);
        node.settle();
        let opened = node.receive(|message| match message {
            ServerMessage::ProducerOpened(opened) => Some(opened.producer_id),
            _ => None,
        });
        node.producer_id = opened.expect("the node leads");
        node
    }

    /// Runs all agents for a second.
    fn settle(&mut self) {
        for _ in 0..200 {
            self.now_ns += 5 * NS_PER_MS;
            self.dispatcher.do_work(self.now_ns, &[]);
            self.batcher.do_work(self.now_ns, &[]);
            self.writer.do_work(self.now_ns, &[]);
            while let Some(change) = self.reader.from_writer.pop() {
                if let CatalogChange::Sync(task) = change {
                    task.run();
                }
            }
        }
    }

    fn send(&self, message: &ClientMessage<'_>) -> Readiness {
        let mut frame = Vec::new();
        message.encode(GroupId(0), &mut frame);
        self.client.send(&frame)
    }

    fn receive<T>(&self, find: impl Fn(ServerMessage<'_>) -> Option<T>) -> Option<T> {
        let received = self.client.take();
        let mut rest = &received[..];
        let frames = std::iter::from_fn(|| {
            let (frame, bytes) = split_frame(rest).unwrap()?;
            rest = &rest[bytes..];
            Some(frame)
        });
        frames.map(|frame| ServerMessage::decode(frame).unwrap()).find_map(find)
    }

    /// Publishes an event, and returns the offset in its acknowledgement.
    fn publish(&mut self) -> Option<Offset> {
        self.sent += 1;
        let bytes = &event(self.sent, &[b'x'; 512]);
        let publish = Publish { producer_id: self.producer_id, epoch: Epoch(1), event_count: 1, bytes };
        let readiness = self.send(&ClientMessage::Publish(publish));
        self.counted_until_acknowledgement(readiness);
        self.receive(|message| match message {
            ServerMessage::PublishAck(ack) => ack.runs.iter().next().map(|run| run.first_offset),
            _ => None,
        })
    }

    #[inline(never)]
    fn counted_until_acknowledgement(&mut self, readiness: Readiness) {
        self.now_ns += 1_000;
        self.dispatcher.do_work(self.now_ns, &[readiness]);
        self.batcher.do_work(self.now_ns, &[]);
        assert!(self.writer.can_write_inline(INLINE_BYTES_MAX, self.now_ns));
        self.writer.write_inline(INLINE_BYTES_MAX, self.now_ns);
        self.dispatcher.do_work(self.now_ns, &[]);
        self.batcher.do_work(self.now_ns, &[]);
        self.dispatcher.do_work(self.now_ns, &[]);
    }

    #[inline(never)]
    fn counted_after_acknowledgement(&mut self) {
        self.batcher.do_work(self.now_ns, &[]);
        self.dispatcher.do_work(self.now_ns, &[]);
        while self.delivery.from_batcher.pop().is_some() {}
    }

    fn kill(self) -> SimDisk {
        self.disk.kill();
        self.disk
    }
}

fn find_tail(disk: &SimDisk) -> Option<PathBuf> {
    disk.files().into_iter().find(|path| path.ends_with("tail"))
}

fn count_events(disk: &SimDisk) -> u64 {
    verify(disk, data_dir(), &options(), &mut |_, _| ()).unwrap().next_offset.0 - 1
}

#[test]
fn acknowledgement_precedes_write_and_apply() {
    let mut node = Node::start();
    assert_eq!(node.publish(), Some(Offset(1)));
    assert!(node.writer.store().has_staged());
    assert_eq!(node.batcher.applied_next_offset(), Offset(1));
    assert_eq!(node.commit_tail.last_offset(), 1, "a subscriber that asks now must get this end");
    node.counted_after_acknowledgement();
    assert_eq!(node.batcher.applied_next_offset(), Offset(2));
    assert_eq!(node.commit_tail.readable_offset(), 0);
    node.settle();
    assert_eq!(node.commit_tail.readable_offset(), 1);
}

#[test]
fn every_event_is_acknowledged_in_short_turns() {
    let mut node = Node::start();
    for offset in 1..=ROUND_TRIPS {
        assert_eq!(node.publish(), Some(Offset(offset)));
        node.counted_after_acknowledgement();
    }
}

#[test]
fn killed_node_keeps_events_of_its_tail() {
    // The larger numbers fill the tail several times.
    for events in [1, 2, 23, 24, 25, 60] {
        let mut node = Node::start();
        for _ in 0..events {
            assert!(node.publish().is_some());
            node.counted_after_acknowledgement();
        }
        let disk = node.kill();
        assert_eq!(count_events(&disk), events, "commands that only read include the tail");
        let (store, recovered) = LogStore::open(disk.clone(), data_dir(), options(), &mut |_, _| ()).unwrap();
        assert_eq!((recovered.next_offset, recovered.has_cache), (Offset(events + 1), Some(true)));
        drop(store);
        assert_eq!((find_tail(&disk), count_events(&disk)), (None, events));
    }
}

#[test]
fn lost_tail_counts_as_lost_cache() {
    for is_unreadable in [false, true] {
        let mut node = Node::start();
        assert!(node.publish().is_some());
        let disk = node.kill();
        let tail = find_tail(&disk).unwrap();
        if is_unreadable {
            disk.fail_reads(&tail, 0..1)
        } else {
            disk.flip_bit(&tail, 200, 0)
        }
        let (_, recovered) = LogStore::open(disk, data_dir(), options(), &mut |_, _| ()).unwrap();
        assert_eq!((recovered.next_offset, recovered.has_cache), (Offset(1), Some(false)));
    }
}

#[test]
fn joining_node_ignores_durability_before_a_restore() {
    let old =
        Configuration { cluster_id: ClusterId(7 << 64), durability: Durability::Memory, ..configuration(1) };
    let disk = formatted_with(1, &encode_configuration(&context_after(None, 0), &old).unwrap());
    let booted = boot_with(disk, data_dir(), options(), false, Some(&configuration(1))).unwrap();
    assert_eq!(booted.start.durability, Durability::Disk);
}

#[test]
fn round_trip_needs_no_more_instructions() {
    // The counts are those of a build for tests, with its assertions.
    let build =
        format!("{}, opt-level {}", compiler(), option_env!("CARGO_PROFILE_DEV_OPT_LEVEL").unwrap_or("0"));
    compare_with(BASELINE, &build, || {
        let program = std::env::current_exe().unwrap();
        let test = "agents::round_trip::every_event_is_acknowledged_in_short_turns";
        let count_one = |part| count(&program, &["--exact", test], &format!("counted_{part}")) / ROUND_TRIPS;
        ["until_acknowledgement", "after_acknowledgement"]
            .map(|part| (part.to_owned(), count_one(part)))
            .into()
    });
}
