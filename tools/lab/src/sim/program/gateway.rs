//! A gateway for Kafka, and the connections of its clients. They pass decoded requests, which it answers one at a time.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use super::Upset;
use super::machine::Machine;
use crate::sim::invariants::KafkaHistory;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::kafka::gateway::{Gateway, Options, Session};
use tercet::protocol::archive::ArchiveQuestion;
use tercet::protocol::client::ClientMessage;
use tercet::{Cluster, Error};

/// How often gateways and clients look into their sockets.
const POLL_NS: u64 = 4 * NS_PER_MS;
/// A request can wait for 2 s without a noticed pause, and then be handled for 2 s.
const CLIENT_TIMEOUT_NS: u64 = 4_200 * NS_PER_MS;
/// Longer than the timeout of a gateway.
const OUTAGE_NS: u64 = 4 * NS_PER_S;

/// Returns false if the connection must close.
type Call = Box<dyn FnOnce(&mut Session<'_>) -> bool>;

#[derive(Default)]
struct Socket {
    number: u64,
    gateway: usize,
    is_answered: Cell<bool>,
    is_closed: Cell<bool>,
}

/// For a while, a gateway can't read the tables, or can't count the archive. All else works.
#[derive(Clone, Copy)]
pub struct Outage {
    is_of_tables: bool,
    from_ns: u64,
}

impl Outage {
    pub fn hits(self, message: &ClientMessage<'_>, now_ns: u64) -> bool {
        let is_affected = match message {
            ClientMessage::ReadTable { .. } => self.is_of_tables,
            ClientMessage::AskArchive { question: ArchiveQuestion::Topics { .. }, .. } => !self.is_of_tables,
            _ => false,
        };
        is_affected && (self.from_ns..self.from_ns + OUTAGE_NS).contains(&now_ns)
    }
}

/// The network between the gateways and their clients.
#[derive(Default)]
pub struct Sockets {
    /// For each gateway, with the times at which they were sent.
    requests: [VecDeque<(u64, Rc<Socket>, Call)>; 2],
    last_number: u64,
    /// The clients that have not finished.
    pub clients: u32,
}

pub struct Connection<'a> {
    machine: &'a Machine,
    socket: Option<Rc<Socket>>,
    /// The gateway that has not answered.
    avoided: Option<usize>,
}

impl<'a> Connection<'a> {
    pub fn new(machine: &'a Machine) -> Self {
        machine.record.borrow().sockets.borrow_mut().clients += 1;
        Self { machine, socket: None, avoided: None }
    }

    /// `None`: there is no response. The gateway can still get the request.
    pub fn ask<T: 'static>(&mut self, call: impl FnOnce(&mut Session<'_>) -> T + 'static) -> Option<T> {
        self.ask_or_close(|session| (call(session), true))
    }

    /// The same. `call` also returns whether the connection stays open.
    pub fn ask_or_close<T: 'static>(
        &mut self,
        call: impl FnOnce(&mut Session<'_>) -> (T, bool) + 'static,
    ) -> Option<T> {
        let machine = self.machine;
        let response = Rc::new(Cell::new(None));
        let sockets = Rc::clone(&machine.record.borrow().sockets);
        let written = Rc::clone(&response);
        // Clients also move without a failure, when the gateways disagree.
        let kept = self.socket.take().filter(|socket| !socket.is_closed.get() && !machine.chance(20_000));
        let socket = kept.unwrap_or_else(|| self.connect(&sockets));
        let call: Call = Box::new(move |session| {
            let (result, stays_open) = call(session);
            written.set(Some(result));
            stays_open
        });
        let sent_ns = machine.now_ns();
        sockets.borrow_mut().requests[socket.gateway].push_back((sent_ns, Rc::clone(&socket), call));
        while !socket.is_answered.take() {
            if socket.is_closed.get()
                || machine.now_ns() >= sent_ns + CLIENT_TIMEOUT_NS
                || machine.check().is_err()
            {
                self.avoided = Some(socket.gateway);
                return None;
            }
            machine.sleep(POLL_NS);
        }
        self.socket = Some(socket);
        response.take()
    }

    fn connect(&mut self, sockets: &RefCell<Sockets>) -> Rc<Socket> {
        let gateway =
            self.avoided.take().map_or_else(|| self.machine.between(0, 1) as usize, |other| 1 - other);
        sockets.borrow_mut().last_number += 1;
        Rc::new(Socket { number: sockets.borrow().last_number, gateway, ..Socket::default() })
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.machine.record.borrow().sockets.borrow_mut().clients -= 1;
    }
}

/// The two gateways don't know each other, so both serve all groups.
pub fn run(machine: &Machine, cluster: &Cluster, place: usize) -> Result<(), Error> {
    let KafkaHistory { has_admin, has_partitions, .. } = machine.record.borrow().history.borrow().kafka;
    let options = Options {
        allows_keep: has_admin,
        allows_delete: has_admin,
        has_strict_topics: has_admin || has_partitions,
        listen: "gateway:9092".parse().expect("an address"),
        advertise: None,
        gateways: Vec::new(),
        allows_publish: true,
        logins: None,
        open_max: machine.between(2, 8) as usize,
    };
    let gateway = Gateway::new(cluster.clone(), &options, || ()).expect("the options are valid");
    let sockets = Rc::clone(&machine.record.borrow().sockets);
    let mut sessions = BTreeMap::<u64, (Rc<Socket>, Session<'_>)>::new();
    let mut tidied_ns = machine.now_ns();
    let mut turn_ns = machine.now_ns();
    while machine.check().is_ok() && !machine.record.borrow().may_stop() {
        plan_upset(machine);
        // A real gateway has a thread that notes this, also while a request waits for the cluster.
        let last_ns = std::mem::replace(&mut turn_ns, machine.now_ns());
        if !std::mem::take(&mut machine.record.borrow_mut().has_frozen) {
            (last_ns..turn_ns)
                .step_by(NS_PER_S as usize)
                .for_each(|ns| gateway.note_running(Duration::from_nanos(ns)));
        }
        let request = sockets.borrow_mut().requests[place].pop_front();
        // With a thread for each connection, only a pause would keep this request waiting.
        gateway.note_running(Duration::from_nanos(request.as_ref().map_or(machine.now_ns(), |it| it.0)));
        if let Some((_, socket, call)) = request {
            let accept = || Session::new(&gateway, socket.number, Duration::from_nanos(machine.now_ns()));
            let (_, session) =
                sessions.entry(socket.number).or_insert_with(|| (Rc::clone(&socket), accept()));
            let is_read = !socket.is_closed.get() && session.poll();
            socket.is_closed.set(!(is_read && call(session)));
            socket.is_answered.set(is_read && machine.check().is_ok());
        } else if machine.now_ns() >= tidied_ns + NS_PER_S {
            gateway.maintain();
            gateway.scan_topics();
            gateway.advance_groups();
            gateway.tidy_deletions();
            tidied_ns = machine.now_ns();
        } else {
            machine.sleep(POLL_NS);
        }
        sessions.retain(|_, (socket, _)| !socket.is_closed.get() && Rc::strong_count(socket) > 1);
    }
    let waiting = std::mem::take(&mut sockets.borrow_mut().requests[place]);
    sessions
        .values()
        .map(|it| &it.0)
        .chain(waiting.iter().map(|it| &it.1))
        .for_each(|it| it.is_closed.set(true));
    gateway.problem().map_or(Ok(()), |text| Err(Error::BadName(text)))
}

/// It hits the gateway wherever it waits then.
fn plan_upset(machine: &Machine) {
    let mut record = machine.record.borrow_mut();
    if record.upset.is_none() {
        let upset = match machine.between(0, 3) {
            0 => Upset::Freeze { ms: machine.between(1, 2500) },
            1 => Upset::Freeze { ms: machine.between(4300, 5500) },
            _ => Upset::Crash,
        };
        if record.history.borrow().kafka.has_admin && machine.chance(500_000) {
            let from_ns = machine.now_ns() + machine.between(0, 1) * machine.between(0, 2000) * NS_PER_MS;
            record.outage = Some(Outage { is_of_tables: machine.chance(500_000), from_ns });
        }
        record.upset = Some((machine.now_ns() + machine.between(1, 8000) * NS_PER_MS, upset));
    }
}
