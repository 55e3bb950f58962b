//! Tells systemd when the node is ready, that it still works, and when it stops (`man 3 sd_notify`).
//!
//! With these messages, systemd can delay dependent services until the start is complete, and end a node that hangs. The supervisor
//! sends them, except the signs of life. It can spend minutes in a recovery, or wait for a disk, and systemd must not end the node for
//! that. So the thread `watchdog` sends those.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use super::monitor::Monitor;

/// The environment variable with the socket's path, or with `@` and its abstract name.
pub const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
/// The environment variable with the longest time between two signs of life.
pub const WATCHDOG_USEC: &str = "WATCHDOG_USEC";
/// A repair counts as a completed start, because it waits for other nodes, and could exceed the service manager's timeout.
pub const REPAIRING: &str = "READY=1\nSTATUS=repairing damaged log entries";
const RUNNING: &str = "READY=1\nSTATUS=running";

/// An unbound socket, and the address to which it sends.
struct NotifySocket {
    socket: UnixDatagram,
    address: SocketAddr,
}

impl NotifySocket {
    fn open(path: &str) -> io::Result<Self> {
        let address = match path.strip_prefix('@') {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(path)?,
        };
        let socket = UnixDatagram::unbound()?;
        // A service manager that reads nothing must not block the node.
        socket.set_nonblocking(true)?;
        Ok(Self { socket, address })
    }

    fn send(&self, message: &str) {
        // If the message is lost, the service manager's own timeout applies.
        let _ = self.socket.send_to_addr(message.as_bytes(), &self.address);
    }
}

/// The service manager that has started this process. The default is none, and its calls do nothing.
///
/// Dropping it reports that the node stops.
#[derive(Default)]
pub(super) struct ServiceManager {
    socket: Option<Arc<NotifySocket>>,
    last_state: Option<&'static str>,
    /// The thread `watchdog` ends when this channel closes.
    _watchdog: Option<mpsc::Sender<()>>,
}

impl ServiceManager {
    pub fn from_environment(monitor: &Monitor) -> Self {
        let variable = |name: &str| std::env::var(name).ok();
        let Some(path) = variable(NOTIFY_SOCKET) else { return Self::default() };
        let timeout_us = variable(WATCHDOG_USEC).and_then(|text| text.parse().ok()).filter(|us| *us > 0);
        Self::open(&path, timeout_us.map(Duration::from_micros), monitor).unwrap_or_else(|error| {
            tracing::warn!("cannot notify systemd at {NOTIFY_SOCKET}={path}: {error}");
            Self::default()
        })
    }

    fn open(path: &str, watchdog_timeout: Option<Duration>, monitor: &Monitor) -> io::Result<Self> {
        let socket = Arc::new(NotifySocket::open(path)?);
        let watchdog =
            watchdog_timeout.map(|timeout| start_watchdog(Arc::clone(&socket), timeout, monitor.clone()));
        Ok(Self { socket: Some(socket), last_state: None, _watchdog: watchdog.transpose()? })
    }

    pub fn report_running(&mut self) {
        self.report(RUNNING);
    }

    pub fn report_repairing(&mut self) {
        self.report(REPAIRING);
    }

    fn report(&mut self, state: &'static str) {
        if let Some(socket) = &self.socket
            && self.last_state != Some(state)
        {
            socket.send(state);
            self.last_state = Some(state);
        }
    }
}

impl Drop for ServiceManager {
    fn drop(&mut self) {
        self.report("STOPPING=1");
    }
}

/// Sends signs of life while the node's threads work, until the returned channel closes.
fn start_watchdog(
    socket: Arc<NotifySocket>,
    timeout: Duration,
    monitor: Monitor,
) -> io::Result<mpsc::Sender<()>> {
    let (sender, receiver) = mpsc::channel();
    // Two signs fit before the timeout, so one lost message does no harm.
    let interval = timeout / 3;
    std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
        while receiver.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            if monitor.is_alive() {
                socket.send("WATCHDOG=1");
            }
        }
    })?;
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use super::{Duration, Monitor, REPAIRING, RUNNING, ServiceManager, UnixDatagram};

    fn open(watchdog_timeout: Option<Duration>, monitor: &Monitor) -> (ServiceManager, impl Fn() -> String) {
        let dir = tempfile::tempdir().unwrap();
        let socket = UnixDatagram::bind(dir.path().join("notify")).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let path = dir.path().join("notify");
        let manager = ServiceManager::open(path.to_str().unwrap(), watchdog_timeout, monitor).unwrap();
        let receive = move || {
            let _kept = &dir;
            let mut bytes = [0; 64];
            let count = socket.recv(&mut bytes).unwrap();
            String::from_utf8(bytes[..count].to_vec()).unwrap()
        };
        (manager, receive)
    }

    #[test]
    fn each_change_is_reported_once() {
        let monitor = Monitor::new();
        let (mut manager, receive) = open(None, &monitor);
        manager.report_repairing();
        manager.report_repairing();
        manager.report_running();
        manager.report_running();
        drop(manager);
        assert_eq!([receive(), receive(), receive()], [REPAIRING, RUNNING, "STOPPING=1"]);
    }

    #[test]
    fn signs_of_life_need_no_supervisor() {
        let monitor = Monitor::new();
        let (_manager, receive) = open(Some(Duration::from_millis(3)), &monitor);
        assert_eq!([receive(), receive()], ["WATCHDOG=1"; 2]);
    }

    #[test]
    fn stuck_node_sends_no_sign_of_life() {
        let monitor = Monitor::new();
        monitor.set_stuck(true);
        let (manager, receive) = open(Some(Duration::from_millis(3)), &monitor);
        std::thread::sleep(Duration::from_millis(50));
        drop(manager);
        assert_eq!(receive(), "STOPPING=1");
    }
}
