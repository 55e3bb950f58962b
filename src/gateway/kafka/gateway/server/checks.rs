//! Checks whether the other gateways answer, and notes that in `Brokers`, which divides topics and groups among them.
//!
//! A check sends ApiVersions. A connection alone would show nothing, because the kernel accepts it also for a stopped process.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use crate::kafka::gateway::brokers::Brokers;
use crate::kafka::gateway::pauses::CLIENT_TIMEOUT_MIN;
use crate::kafka::wire::{Api, Header, Reader};

/// The client id of the checks. They need no TLS, because the certificate of another gateway can have any CA.
pub const CHECK_CLIENT_ID: &str = "tercet-gateway";
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Longer than the shortest pause that `pauses.rs` detects. So a suspended gateway that has counted as down closes its old connections.
const CHECK_TIMEOUT: Duration = CLIENT_TIMEOUT_MIN.saturating_add(Duration::from_millis(500));
const RESPONSE_BYTES_MAX: usize = 4096;

/// Checks another gateway for ever.
pub fn watch(brokers: &Brokers, place: usize) {
    let address = &brokers.addresses[place];
    let check = |mut stream| -> io::Result<TcpStream> {
        brokers.note_partitions(place, list_requests(&mut stream)?.contains(&(Api::CreatePartitions as i16)));
        Ok(stream)
    };
    let mut open = None;
    loop {
        let checked = match open.take().map(check) {
            // `WouldBlock` is the timeout of the read: the gateway is silent.
            Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
            // A healthy gateway also closes connections that don't log in, so only a new connection shows whether it is down.
            None | Some(Err(_)) => connect(address).and_then(check),
            Some(Ok(stream)) => Ok(stream),
        };
        let was_up = brokers.set_up(place, checked.is_ok());
        match (was_up, &checked) {
            (false, Ok(_)) => tracing::info!("gateway {address} is up, and takes its topics and groups"),
            (true, Err(error)) => {
                let is_silent = error.kind() == io::ErrorKind::WouldBlock;
                let reason = if is_silent { "no answer".to_owned() } else { error.to_string() };
                tracing::warn!("gateway {address} is down ({reason}); the others take its topics and groups");
            }
            _ => {}
        }
        open = checked.ok();
        std::thread::sleep(CHECK_INTERVAL);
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

/// The keys of the requests that the other gateway offers.
fn list_requests(stream: &mut TcpStream) -> io::Result<Vec<i16>> {
    let header =
        Header { key: Api::ApiVersions as i16, version: 0, correlation_id: 0, client_id: CHECK_CLIENT_ID };
    stream.write_all(&header.begin_request().finish().concat())?;
    let mut length = [0; 4];
    let mut response = [0; RESPONSE_BYTES_MAX];
    stream.read_exact(&mut length)?;
    let other_program = || io::Error::other("another program has this port");
    let response = response.get_mut(..u32::from_be_bytes(length) as usize).ok_or_else(other_program)?;
    stream.read_exact(response)?;
    let mut r = Reader::new(response);
    // The correlation id and the error code come first. Each key is followed by its lowest and highest version.
    let keys = r.take(6).and_then(|_| r.array(|r| r.i16().and_then(|key| r.take(4).map(|_| key))));
    keys.map_err(|_| other_program())
}
