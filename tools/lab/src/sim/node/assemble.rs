//! Assembles a simulated node as `node/` and `runtime/` do, but over the simulated network and disk.

use std::cell::Cell;
use std::rc::Rc;

use super::clock::SimClock;
use super::running::{CONDUCTOR, Core, DELIVERY, DISPATCHER, RECEIVERS, Running, SENDERS, Serving};
use super::service::{SimService, Started};
use super::shape::{GROUP, client_address, peer_address};
use super::site::Site;
use crate::sim::disk::{SimDisk, SimFile};
use crate::sim::net::{SimNet, SimStream};
use tercet::agent::ack_receiver::AckReceiver;
use tercet::agent::batcher::{Batcher, BatcherSettings, Pins};
use tercet::agent::boot::Booted;
use tercet::agent::conductor::{Conductor, ConductorSettings, Ports};
use tercet::agent::connections::access::Access;
use tercet::agent::connections::greeter::ServerInfo;
use tercet::agent::delivery::Delivery;
use tercet::agent::dispatcher::Dispatcher;
use tercet::agent::log_writer::LogWriter;
use tercet::agent::peer_sender::PeerSender;
use tercet::agent::reader::Reader;
use tercet::agent::repair::{KnownMembers, RepairAgent, RepairSettings, members_during_repair};
use tercet::agent::rings::control::Control;
use tercet::agent::rings::ring::{WakeHandle, ring};
use tercet::agent::rings::{BatcherRings, LogWriterRings, NodeRings, ReaderRings, make_rings};
use tercet::archive::Archive;
use tercet::base::ids::{LogIndex, NodeId, StartId};
use tercet::entry::Configuration;
use tercet::log::{KnownAddresses, LogRepair};
use tercet::metrics::{Counter, Counters};

/// Capacity of the rings that delay the log writer's reports and the reader's replies.
const REPORTS: usize = 256;
/// Capacity of the ring between the batcher and the log writer.
const COMMANDS: usize = 4096;

impl Site<'_> {
    fn peers(&self) -> Vec<NodeId> {
        self.shape.ids().filter(|peer| *peer != self.id).collect()
    }

    fn net(&self, slot: u32) -> SimNet {
        SimNet::new(Rc::clone(self.world), (self.host(), slot))
    }

    fn conductor_settings(
        &self,
        start: StartId,
        (index, known): (LogIndex, &Configuration),
    ) -> ConductorSettings {
        ConductorSettings {
            cluster_id: self.shape.cluster_id,
            node_id: self.id,
            incarnation: self.incarnation,
            start,
            group: GROUP,
            cluster_version_max: self.cluster_version_max,
            listed: self.addresses(),
            durability: self.shape.durability,
            configuration: known.clone(),
            configuration_index: index,
            committed: Vec::new(),
            known_addresses: KnownAddresses::default(),
            connections_limit: 64,
            client_descriptors: usize::MAX,
            handshakes_limit: 64,
            handshake_timeout_ns: ConductorSettings::HANDSHAKE_TIMEOUT_NS,
            access: Access::default(),
            seed: self.seed ^ 1,
        }
    }

    fn batcher_settings(&self) -> BatcherSettings {
        BatcherSettings {
            cluster_id: self.shape.cluster_id,
            node_id: self.id,
            incarnation: self.incarnation,
            batch: self.shape.batch,
            election: self.shape.election,
            retention: self.retention,
            producers_names_max: self.shape.names_max,
            cluster_version_max: self.cluster_version_max,
            listed: self.addresses(),
            seed: self.seed,
            limits: self.shape.batcher,
            version: "simulated",
        }
    }

    /// Assembles the agents. `make` builds the core from the rings of the batcher, the log writer and the reader.
    fn assemble(
        &self,
        conductor: ConductorSettings,
        pins: Pins,
        make: impl FnOnce(
            BatcherRings,
            LogWriterRings<SimFile>,
            ReaderRings<SimFile>,
            &Control,
            &Counters,
        ) -> Core,
    ) -> Running {
        let peers = self.peers();
        let counters = Counters::new();
        let control = Control::new();
        let rings: NodeRings<SimStream, SimFile> = make_rings(&peers, |_| WakeHandle::none(), &counters);
        let core = make(rings.batcher, rings.log_writer, rings.reader, &control, &counters);
        let server_info = ServerInfo {
            node_id: self.id,
            group: GROUP,
            durability: conductor.durability,
            access: conductor.access.clone(),
        };
        let listeners = self.net(CONDUCTOR);
        let host = NodeId(self.host());
        let ports = Ports {
            peer: listeners.listen(peer_address(host), true),
            client: listeners.listen(client_address(host), false),
        };
        let conductor =
            Conductor::new(listeners, conductor, ports, pins, rings.conductor, control.clone(), &counters);
        let receivers = rings.receivers.into_iter().enumerate();
        let senders = rings.senders.into_iter().enumerate();
        Running {
            receivers: receivers
                .map(|(at, ends)| AckReceiver::new(self.net(RECEIVERS + at as u32), GROUP, ends, &counters))
                .collect(),
            dispatcher: Dispatcher::new(
                self.net(DISPATCHER),
                server_info.clone(),
                self.shape.dispatcher,
                rings.dispatcher,
                counters.clone(),
            ),
            core,
            senders: senders
                .map(|(at, ends)| PeerSender::new(self.net(SENDERS + at as u32), GROUP, ends, &counters))
                .collect(),
            delivery: Delivery::new(
                self.net(DELIVERY),
                server_info,
                self.shape.delivery,
                rings.delivery,
                &counters,
            ),
            conductor: conductor.expect("a simulated listener failed to register"),
            counters,
            control,
            due: Cell::default(),
        }
    }

    pub(super) fn assemble_serving(&self, booted: Booted<SimDisk>) -> Running {
        let known = &booted.start.configurations;
        let mut conductor =
            self.conductor_settings(booted.start.hard_state.start, (known.index(), known.newest()));
        conductor.seed = booted.nonce;
        let durability = conductor.durability;
        let pins = booted.start.hard_state.pins.clone();
        let mut replies = None;
        let running = self.assemble(conductor, pins, |batcher, mut writer, mut reader, control, counters| {
            let (to_relay, reports_in) = ring(REPORTS, WakeHandle::none(), Counter::detached());
            let reports_out = std::mem::replace(&mut writer.to_batcher, to_relay);
            let (to_writer, commands_out) = ring(COMMANDS, WakeHandle::none(), Counter::detached());
            let commands_in = std::mem::replace(&mut writer.from_batcher, commands_out);
            let (to_answers, answers_in) = ring(REPORTS, WakeHandle::none(), Counter::detached());
            let answers_out = std::mem::replace(&mut reader.to_delivery, to_answers);
            let clock = SimClock::new(Rc::clone(self.world), self.id.0, self.clock.clone());
            let (disk, dir) = booted.store.place();
            let lists = booted.store.topic_lists(self.shape.lists);
            let archive = Archive::new(disk, &dir, self.shape.archive);
            let Started { services, of_batcher, of_reader, of_dispatcher } =
                SimService::start_all(self, &batcher.commit_tail, control);
            replies = of_dispatcher;
            let mut store = booted.store;
            // Like nodes with shared threads.
            if !self.seed.is_multiple_of(4) {
                store.want_mapped_tail();
            }
            Core::Serving(Box::new(Serving {
                services,
                writer: LogWriter::new(store, durability, clock.clone(), writer, control.clone(), counters),
                batcher: Batcher::new(
                    self.batcher_settings(),
                    booted.start,
                    Box::new(clock.clone()),
                    batcher,
                    control.clone(),
                    counters,
                )
                .with_services(of_batcher),
                reader: Reader::new(
                    lists,
                    archive,
                    |task| drop(task.run().clone()),
                    clock,
                    reader,
                    control.clone(),
                    counters,
                )
                .with_services(of_reader),
                reports: (reports_in, reports_out),
                commands: (commands_in, to_writer),
                answers: (answers_in, answers_out),
            }))
        });
        Running { dispatcher: running.dispatcher.with_service(replies), ..running }
    }

    pub(super) fn assemble_repair(&self, repair: LogRepair<SimDisk>) -> Running {
        // The log's own configuration may be damaged.
        let pins = repair.hard_state().pins.clone();
        let KnownMembers { configuration: known, quorum } =
            members_during_repair(self.shape.first_configuration(), &pins);
        let conductor = self.conductor_settings(repair.hard_state().start, (LogIndex(1), &known));
        let settings = RepairSettings {
            node_id: self.id,
            quorum,
            pins: pins.clone(),
            term: repair.hard_state().term,
            durability: known.durability,
            version: "simulated",
        };
        self.assemble(conductor, pins, |batcher, _, _, control, counters| {
            Core::Repairing(Box::new(RepairAgent::new(settings, repair, batcher, control.clone(), counters)))
        })
    }
}
