//! All gateways: which of them answer, and which one serves a topic or a group.
//!
//! Kafka clients expect a leader for each topic and a coordinator for each group. Gateways hold no election. Each hashes the name
//! with the id of every gateway that answers, and takes the highest hash (rendezvous hashing). A hash modulo the number of gateways
//! would move most groups at each failure. Only the results of the checks change after the start.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tercet_core::base::address::Address;
use tercet_core::base::checksum::{crc32, hash64};

use super::{BadOptions, Options};
use crate::kafka::wire::response::Broker;
use crate::kafka::wire::{Code, Refusal};

pub struct Brokers {
    /// All gateways, sorted by address. `addresses` and `is_up` have the same order.
    pub all: Vec<Broker>,
    pub addresses: Vec<String>,
    /// The results of the checks in `server/checks.rs`. A gateway counts as up until a check fails.
    is_up: Vec<AtomicBool>,
    /// `None`: that gateway has not answered yet.
    has_partitions: Mutex<Vec<Option<bool>>>,
    /// The place of this gateway in these lists.
    own: usize,
}

impl Brokers {
    pub fn new(options: &Options) -> Result<Self, BadOptions> {
        let own = options.advertise.clone().unwrap_or_else(|| options.listen.clone());
        if !own.can_be_reached() {
            return Err(BadOptions(match own.port() {
                0 => format!("clients can't connect to {own}; choose a port"),
                _ if options.advertise.is_some() => {
                    format!("clients can't connect to {own}; name this machine in --advertise")
                }
                port => format!("clients can't connect to {own}; add --advertise HOST:{port}"),
            }));
        }
        if let Some(other) = options.gateways.iter().find(|other| !other.can_be_reached()) {
            return Err(BadOptions(format!("clients can't connect to {other}; correct it in --gateways")));
        }
        if !options.gateways.is_empty() && !options.gateways.contains(&own) {
            return Err(BadOptions(format!(
                "--gateways lacks this gateway's address {own}; add it, or name the right one with --advertise"
            )));
        }
        Ok(Self::of(&own, &options.gateways))
    }

    fn of(own: &Address, gateways: &[Address]) -> Self {
        let mut addresses: Vec<&Address> = gateways.iter().chain([own]).collect();
        addresses.sort_unstable();
        addresses.dedup();
        let broker = |address: &&Address| Broker {
            // Kafka's broker ids must not be negative, so the mask clears the sign bit.
            id: (crc32(address.to_string().as_bytes()) & i32::MAX.cast_unsigned()).cast_signed(),
            host: match address {
                Address::Ip(address) => address.ip().to_string(),
                Address::Name { host, .. } => host.clone(),
            },
            port: address.port(),
        };
        Self {
            all: addresses.iter().map(broker).collect(),
            is_up: addresses.iter().map(|_| AtomicBool::new(true)).collect(),
            has_partitions: Mutex::new(vec![None; addresses.len()]),
            own: addresses.partition_point(|address| *address < own),
            addresses: addresses.iter().map(ToString::to_string).collect(),
        }
    }

    /// The gateways that answer, including this one.
    pub fn up(&self) -> impl Iterator<Item = &Broker> {
        self.all
            .iter()
            .zip(&self.is_up)
            .filter_map(|(broker, is_up)| is_up.load(Ordering::Relaxed).then_some(broker))
    }

    /// The gateway for a topic or group. When a gateway fails or returns, only the topics and groups of that gateway move.
    pub fn choose(&self, name: &str) -> &Broker {
        let best = self.up().max_by_key(|broker| hash64(broker.id.unsigned_abs().into(), name.as_bytes()));
        best.unwrap_or(&self.all[self.own])
    }

    pub fn is_own(&self, name: &str) -> bool {
        self.choose(name).id == self.all[self.own].id
    }

    /// The places of the other gateways.
    pub fn others(&self) -> impl Iterator<Item = usize> {
        (0..self.all.len()).filter(|place| *place != self.own)
    }

    pub fn note_partitions(&self, place: usize, has_partitions: bool) {
        self.has_partitions.lock()[place] = Some(has_partitions);
    }

    /// Fails unless each gateway knows partitions. An older one would serve all records of a topic as partition 0.
    pub fn check_partitions(&self) -> Result<(), Refusal> {
        let all = self.has_partitions.lock();
        let Some(place) = self.others().find(|place| all[*place] != Some(true)) else { return Ok(()) };
        let address = &self.addresses[place];
        Err(match all[place] {
            Some(_) => Code::PolicyViolation.because(format!("gateway {address} has no partitions; upgrade it")),
            None => Code::RequestTimedOut.because(format!(
                "gateway {address} has not answered, and may have no partitions; start it, or remove it from --gateways"
            )),
        })
    }

    /// Returns whether that gateway was up before.
    pub fn set_up(&self, place: usize, is_up: bool) -> bool {
        self.is_up[place].swap(is_up, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::{Address, Brokers};

    fn three() -> [Brokers; 3] {
        let mut list: [Address; 3] = ["b:9092", "10.0.0.1:9092", "a:9093"].map(|text| text.parse().unwrap());
        [0; 3].map(|_| {
            list.rotate_left(1);
            Brokers::of(&list[0], &list)
        })
    }

    #[test]
    fn gateways_agree_and_share_the_names() {
        let all = three();
        let mut counts = [0; 3];
        for name in (0..3000).map(|number| format!("orders.{number}")) {
            let owners: Vec<_> = (0..3).filter(|place| all[*place].is_own(&name)).collect();
            assert_eq!(owners.len(), 1, "{name}");
            counts[owners[0]] += 1;
        }
        assert!(counts.iter().all(|count| (850..1150).contains(count)), "{counts:?}");
    }

    #[test]
    fn only_names_of_a_dead_gateway_move() {
        let [before, ..] = three();
        let [after, ..] = three();
        let dead = after.others().next().unwrap();
        after.set_up(dead, false);
        assert_eq!(after.up().count(), 2);
        for name in (0..1000).map(|number| number.to_string()) {
            let has_moved = before.choose(&name) != after.choose(&name);
            assert_eq!(has_moved, before.choose(&name) == &before.all[dead], "{name}");
        }
    }
}
