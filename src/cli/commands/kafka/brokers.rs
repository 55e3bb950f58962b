//! All gateways: which of them answer, and which one serves a topic or a group.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::KafkaOptions;
use crate::base::address::Address;
use crate::base::checksum::{crc32, hash64};
use crate::cli::terminal::exit::Failure;
use crate::kafka::response::Broker;
use crate::kafka::{Api, Header};

/// The client id of the checks. They need no TLS, because the certificate of another gateway can have any CA.
pub const CHECK_CLIENT_ID: &str = "tercet-gateway";
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_BYTES_MAX: usize = 4096;

pub struct Brokers {
    /// Also those that are down. Otherwise some clients would forget them.
    pub all: Vec<Broker>,
    addresses: Vec<String>,
    is_up: Vec<AtomicBool>,
    own: usize,
}

impl Brokers {
    pub fn new(options: &KafkaOptions) -> Result<Self, Failure> {
        let own = options.advertise.clone().unwrap_or(options.listen.into());
        if !own.can_be_reached() {
            return Err(Failure::usage(match own.port() {
                0 => format!("clients can't connect to {own}; choose a port"),
                _ if options.advertise.is_some() => {
                    format!("clients can't connect to {own}; name this machine in --advertise")
                }
                port => format!("clients can't connect to {own}; add --advertise HOST:{port}"),
            }));
        }
        if let Some(other) = options.gateways.iter().find(|other| !other.can_be_reached()) {
            return Err(Failure::usage(format!(
                "clients can't connect to {other}; correct it in --gateways"
            )));
        }
        if !options.gateways.is_empty() && !options.gateways.contains(&own) {
            return Err(Failure::usage(format!(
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
            own: addresses.partition_point(|address| *address < own),
            addresses: addresses.iter().map(ToString::to_string).collect(),
        }
    }

    /// Each gateway decides alone. When one fails or returns, only its own names move.
    pub fn choose(&self, name: &str) -> &Broker {
        let up = self.all.iter().zip(&self.is_up).filter(|(_, is_up)| is_up.load(Ordering::Relaxed));
        let best = up.max_by_key(|(broker, _)| hash64(broker.id.unsigned_abs().into(), name.as_bytes()));
        best.map_or(&self.all[self.own], |(broker, _)| broker)
    }

    pub fn is_own(&self, name: &str) -> bool {
        self.choose(name).id == self.all[self.own].id
    }

    /// The places of the other gateways.
    pub fn others(&self) -> impl Iterator<Item = usize> {
        (0..self.all.len()).filter(|place| *place != self.own)
    }

    /// Checks another gateway for ever.
    pub fn watch(&self, place: usize) {
        let (address, mut open) = (&self.addresses[place], None);
        loop {
            let checked = match open.take().map(check) {
                Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
                // A gateway closes connections without a login.
                None | Some(Err(_)) => connect(address).and_then(check),
                Some(Ok(stream)) => Ok(stream),
            };
            match (self.is_up[place].swap(checked.is_ok(), Ordering::Relaxed), &checked) {
                (false, Ok(_)) => tracing::info!("gateway {address} is up, and takes its topics and groups"),
                (true, Err(error)) => {
                    let is_silent = error.kind() == io::ErrorKind::WouldBlock;
                    let reason = if is_silent { "no answer".to_owned() } else { error.to_string() };
                    tracing::warn!(
                        "gateway {address} is down ({reason}); the others take its topics and groups"
                    );
                }
                _ => {}
            }
            open = checked.ok();
            std::thread::sleep(CHECK_INTERVAL);
        }
    }
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let mut connected = Err(io::ErrorKind::AddrNotAvailable.into());
    for address in address.to_socket_addrs()? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&address, CHECK_TIMEOUT));
    }
    let stream = connected?;
    stream.set_read_timeout(Some(CHECK_TIMEOUT))?;
    Ok(stream)
}

fn check(mut stream: TcpStream) -> io::Result<TcpStream> {
    let header =
        Header { key: Api::ApiVersions as i16, version: 0, correlation_id: 0, client_id: CHECK_CLIENT_ID };
    stream.write_all(&header.begin_request().finish().concat())?;
    let (mut length, mut response) = ([0; 4], [0; RESPONSE_BYTES_MAX]);
    stream.read_exact(&mut length)?;
    let response = response.get_mut(..u32::from_be_bytes(length) as usize);
    stream.read_exact(response.ok_or_else(|| io::Error::other("another program has this port"))?)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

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
        let (all, mut counts) = (three(), [0; 3]);
        for name in (0..3000).map(|number| format!("orders.{number}")) {
            let owners: Vec<_> = (0..3).filter(|place| all[*place].is_own(&name)).collect();
            assert_eq!(owners.len(), 1, "{name}");
            counts[owners[0]] += 1;
        }
        assert!(counts.iter().all(|count| (850..1150).contains(count)), "{counts:?}");
    }

    #[test]
    fn only_names_of_a_dead_gateway_move() {
        let ([before, ..], [after, ..]) = (three(), three());
        let dead = after.others().next().unwrap();
        after.is_up[dead].store(false, Ordering::Relaxed);
        for name in (0..1000).map(|number| number.to_string()) {
            let has_moved = before.choose(&name) != after.choose(&name);
            assert_eq!(has_moved, before.choose(&name) == &before.all[dead], "{name}");
        }
    }
}
