//! The file `addresses`: the last known IP addresses of the other nodes' host names. So a node also finds the others if it
//! starts while DNS is down.
//!
//! The conductor reports changes, and the supervisor of the node writes them. The file may be missing or damaged.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::IoSlice;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tercet_core::base::address::Address;
use tercet_core::base::checksum::crc32;

use super::disk::{Disk, DiskError, DiskErrorKind, DiskFile};
use super::layout::ADDRESSES_NAME;

/// Many more than the names of seven nodes need.
const BYTES_MAX: u64 = 64 << 10;

/// Host names and their IP addresses.
pub type Hosts = BTreeMap<String, Vec<IpAddr>>;

/// The known addresses, shared by the conductor and the supervisor.
#[derive(Clone, Debug, Default)]
pub struct KnownAddresses(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    hosts: Hosts,
    is_changed: bool,
}

impl KnownAddresses {
    /// Reads the file. Without a usable file, no address is known.
    pub fn read<D: Disk>(disk: &D, data_dir: &Path) -> Self {
        let path = data_dir.join(ADDRESSES_NAME);
        let hosts = match disk.read_file(&path, BYTES_MAX) {
            Ok(bytes) => decode(&bytes).unwrap_or_else(|| {
                tracing::warn!(
                    "{} is damaged; ignored, because it is only needed without DNS",
                    path.display()
                );
                Hosts::new()
            }),
            Err(error) if error.kind() == DiskErrorKind::NotFound => Hosts::new(),
            Err(error) => {
                tracing::warn!("{error}; ignored, because it is only needed without DNS");
                Hosts::new()
            }
        };
        Self(Arc::new(Mutex::new(State { hosts, is_changed: false })))
    }

    /// The last known addresses. Empty for an IP address.
    pub fn of(&self, address: &Address) -> Vec<SocketAddr> {
        let Address::Name { host, port } = address else { return Vec::new() };
        let state = self.0.lock();
        let ips = state.hosts.get(host).into_iter().flatten();
        ips.map(|ip| SocketAddr::new(*ip, *port)).collect()
    }

    pub fn set(&self, hosts: Hosts) {
        let mut state = self.0.lock();
        if state.hosts != hosts {
            *state = State { hosts, is_changed: true };
        }
    }

    /// Writes the file if the addresses have changed since the last call.
    ///
    /// # Errors
    /// The write fails. It is retried only when the addresses change again.
    pub fn write_changes<D: Disk>(&self, disk: &D, data_dir: &Path) -> Result<(), DiskError> {
        let mut state = self.0.lock();
        if !std::mem::take(&mut state.is_changed) {
            return Ok(());
        }
        let bytes = encode(&state.hosts);
        // The conductor doesn't wait for the disk.
        drop(state);
        let path = data_dir.join(ADDRESSES_NAME);
        let temporary = path.with_extension("tmp");
        let file = disk.recreate(&temporary, bytes.len() as u64)?;
        file.write_at(&[IoSlice::new(&bytes)], 0)?;
        file.sync_data()?;
        disk.rename(&temporary, &path)?;
        disk.sync_dir(data_dir)
    }
}

fn encode(hosts: &Hosts) -> Vec<u8> {
    let mut lines = String::new();
    for (host, ips) in hosts {
        lines.push_str(host);
        for ip in ips {
            let _ = write!(lines, " {ip}");
        }
        lines.push('\n');
    }
    format!("{:08x}\n{lines}", crc32(lines.as_bytes())).into_bytes()
}

fn decode(bytes: &[u8]) -> Option<Hosts> {
    let (crc, lines) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
    if crc != format!("{:08x}", crc32(lines.as_bytes())) {
        return None;
    }
    let host = |line: &str| {
        let (host, ips) = line.split_once(' ')?;
        let ips: Result<Vec<IpAddr>, _> = ips.split(' ').map(str::parse).collect();
        Some((host.to_owned(), ips.ok()?))
    };
    lines.lines().map(host).collect()
}

#[cfg(test)]
mod tests {
    use super::{Hosts, KnownAddresses, decode, encode};
    use crate::log::RealDisk;

    fn hosts() -> Hosts {
        let ips = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
        [("node-2".to_owned(), ips(&["10.0.0.2", "fd00::2"])), ("node-3".to_owned(), ips(&["10.0.0.3"]))]
            .into()
    }

    #[test]
    fn damaged_files_are_ignored() {
        let bytes = encode(&hosts());
        assert_eq!(decode(&bytes), Some(hosts()));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), None, "byte {at}");
            assert_eq!(decode(&bytes[..at]), None, "{at} bytes");
        }
    }

    #[test]
    fn changes_are_written_and_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let known = KnownAddresses::read(&RealDisk, dir.path());
        let node_2 = "node-2:9101".parse().unwrap();
        let ip = "10.0.0.9:9101".parse().unwrap();
        assert_eq!(known.of(&node_2), []);
        known.write_changes(&RealDisk, dir.path()).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "nothing has changed");
        known.set(hosts());
        known.write_changes(&RealDisk, dir.path()).unwrap();
        let again = KnownAddresses::read(&RealDisk, dir.path());
        let expected = ["10.0.0.2:9101", "[fd00::2]:9101"].map(|text| text.parse().unwrap());
        assert_eq!(again.of(&node_2), expected);
        assert_eq!(again.of(&ip), []);
        std::fs::write(dir.path().join("addresses"), b"00000000\nnode-2 10.0.0.9\n").unwrap();
        assert_eq!(KnownAddresses::read(&RealDisk, dir.path()).of(&node_2), []);
    }
}
