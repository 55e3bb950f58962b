//! Tells systemd when the node is ready, and that it still works (`man 3 sd_notify`).
//!
//! With these messages, systemd can delay dependent services until the start is complete, and end a node that hangs.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

/// An unbound socket, and the address in `NOTIFY_SOCKET` to which it sends.
struct NotifySocket {
    socket: UnixDatagram,
    address: SocketAddr,
}

/// The service manager that has started this process. Without one, all calls do nothing.
pub struct ServiceManager {
    socket: Option<NotifySocket>,
    /// Time between two signs of life.
    watchdog_interval: Option<Duration>,
    last_ping: Instant,
}

impl ServiceManager {
    pub fn from_environment() -> Self {
        let variable = |name: &str| std::env::var(name).ok();
        let timeout_us = variable("WATCHDOG_USEC").and_then(|text| text.parse().ok()).filter(|us| *us > 0);
        Self::new(variable("NOTIFY_SOCKET").as_deref(), timeout_us.map(Duration::from_micros))
    }

    fn new(path: Option<&str>, watchdog_timeout: Option<Duration>) -> Self {
        let open = |path: &str| {
            let address = match path.strip_prefix('@') {
                Some(name) => SocketAddr::from_abstract_name(name)?,
                None => SocketAddr::from_pathname(path)?,
            };
            let socket = UnixDatagram::unbound()?;
            // A service manager that reads nothing must not block the node.
            socket.set_nonblocking(true)?;
            Ok::<_, std::io::Error>(NotifySocket { socket, address })
        };
        Self {
            socket: path.and_then(|path| open(path).ok()),
            // Two pings fit before the timeout, so one lost ping does no harm.
            watchdog_interval: watchdog_timeout.map(|timeout| timeout / 3),
            last_ping: Instant::now(),
        }
    }

    fn send(&self, state: &str) {
        if let Some(NotifySocket { socket, address }) = &self.socket {
            // If the message is lost, the service manager's own timeout applies.
            let _ = socket.send_to_addr(state.as_bytes(), address);
        }
    }

    pub fn ready(&self) {
        self.send("READY=1");
    }

    pub fn stopping(&self) {
        self.send("STOPPING=1");
    }

    /// Sends a sign of life if one is due. Call this often while the node works.
    pub fn ping(&mut self) {
        if self.watchdog_interval.is_some_and(|interval| self.last_ping.elapsed() >= interval) {
            self.last_ping = Instant::now();
            self.send("WATCHDOG=1");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;
    use std::time::Duration;

    use super::ServiceManager;

    #[test]
    fn service_manager_gets_signs_of_life() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let mut manager = ServiceManager::new(path.to_str(), Some(Duration::ZERO));
        manager.ready();
        manager.ping();
        manager.stopping();
        let receive = || {
            let mut bytes = [0; 64];
            let count = socket.recv(&mut bytes).unwrap();
            String::from_utf8(bytes[..count].to_vec()).unwrap()
        };
        assert_eq!([receive(), receive(), receive()], ["READY=1", "WATCHDOG=1", "STOPPING=1"]);
        // Usually there is none.
        ServiceManager::new(None, None).ready();
    }
}
