//! The ports and threads of a gateway. Each connection has a thread, which answers its requests in order.
//!
//! With its own thread, a request can wait for the cluster without blocking other connections. Further threads run the periodic tasks
//! of `Gateway`:
//!
//! * `kafka-tidy` reads the certificate and the logins again, and closes unused groups, producers and subscribers.
//! * `kafka-names` deletes idle producers in the cluster if its table is nearly full.
//! * `kafka-advance` stores the positions of groups at quiet topics, and retries the rows of created topics.
//! * `kafka-check` notes whether another gateway is up.

mod checks;
mod connection;
mod http;
mod inbox;
mod socket;

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tercet_core::http::HttpServer;

use self::socket::ListenCert;
use super::warnings::warn;
use super::{BadOptions, Gateway};

/// Limits of a process often count the whole stack of each thread.
const STACK_BYTES: usize = 512 << 10;
/// After a failure to accept a connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How often the gateway notes that it runs, and checks the number of producers.
const TICK_INTERVAL: Duration = Duration::from_millis(200);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the positions of groups at quiet topics move on.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(10);

pub struct Ports {
    pub listen: SocketAddr,
    pub listen_cert: Option<PathBuf>,
    pub http_listen: Option<SocketAddr>,
    pub connections_max: usize,
}

/// The certificate of `--listen-cert`. The server reads the file again and again, so a renewal needs no restart.
struct CertFile {
    file: PathBuf,
    current: Mutex<ListenCert>,
}

struct Server {
    gateway: Arc<Gateway>,
    cert: Option<CertFile>,
    connections: AtomicUsize,
}

/// Starts threads that run until the process ends. The HTTP port closes when the result is dropped. `release_memory` is called now
/// and then.
pub fn serve(
    gateway: &Arc<Gateway>,
    ports: &Ports,
    release_memory: fn(),
) -> Result<Option<HttpServer>, BadOptions> {
    let read_cert = |file: &PathBuf| {
        ListenCert::read(file).map(|cert| CertFile { file: file.clone(), current: Mutex::new(cert) })
    };
    let cert = ports.listen_cert.as_ref().map(read_cert).transpose().map_err(to_bad_options)?;
    let server = Arc::new(Server { gateway: Arc::clone(gateway), cert, connections: AtomicUsize::new(0) });
    let listener = socket::listen(ports.listen).map_err(to_bad_options)?;
    let http =
        ports.http_listen.map(|listen| http::start(listen, &server)).transpose().map_err(to_bad_options)?;
    let start_threads = || {
        server.repeat("kafka-tick", TICK_INTERVAL, |it| it.gateway.note_running(it.gateway.cluster.now()))?;
        server.repeat("kafka-tidy", MAINTENANCE_INTERVAL, Server::maintain)?;
        if gateway.allows_publish {
            server.repeat("kafka-names", TICK_INTERVAL, |it| {
                it.gateway.producers.delete_idle_if_nearly_full(&it.gateway)
            })?;
        }
        server.repeat("kafka-scan", MAINTENANCE_INTERVAL, |it| it.gateway.scan_topics())?;
        server.repeat("kafka-advance", ADVANCE_INTERVAL, move |it| {
            it.gateway.advance_groups();
            it.gateway.keep_earlier_topics();
            release_memory();
        })?;
        server.repeat("kafka-erase", ADVANCE_INTERVAL, |it| it.gateway.tidy_deletions())?;
        for other in gateway.brokers.others() {
            server.spawn("kafka-check", move |it| checks::watch(&it.gateway.brokers, other))?;
        }
        let connections_max = ports.connections_max;
        server.spawn("kafka", move |it| it.accept_all(&listener, connections_max))
    };
    start_threads().map_err(|error| {
        BadOptions(format!("cannot start a thread: {error}; check the limits of this process"))
    })?;
    Ok(http)
}

fn to_bad_options(error: impl std::error::Error) -> BadOptions {
    BadOptions(error.to_string())
}

impl Server {
    fn spawn(
        self: &Arc<Self>,
        name: &str,
        work: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> std::io::Result<()> {
        let server = Arc::clone(self);
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.stack_size(STACK_BYTES).spawn(move || work(&server)).map(drop)
    }

    fn repeat(
        self: &Arc<Self>,
        name: &str,
        interval: Duration,
        work: impl Fn(&Self) + Send + 'static,
    ) -> std::io::Result<()> {
        self.spawn(name, move |server| {
            loop {
                std::thread::sleep(interval);
                work(server);
            }
        })
    }

    fn maintain(&self) {
        if let Some(CertFile { file, current }) = &self.cert {
            match ListenCert::read(file) {
                Ok(read) => *current.lock() = read,
                Err(error) => warn(format_args!("{error}; the earlier certificate stays in use until then")),
            }
        }
        self.gateway.maintain();
    }

    fn accept_all(self: &Arc<Self>, listener: &TcpListener, connections_max: usize) {
        for number in 0..=u64::MAX {
            let started = listener.accept().and_then(|(stream, client)| {
                if self.connections.load(Ordering::Relaxed) >= connections_max {
                    warn(format_args!(
                        "{connections_max} connections are open, so new ones are closed; start more gateways"
                    ));
                    return Ok(());
                }
                self.connections.fetch_add(1, Ordering::Relaxed);
                let accepted = self.gateway.cluster.now();
                let spawned = self.spawn("kafka-client", move |server| {
                    let cert = server.cert.as_ref().map(|cert| cert.current.lock().clone());
                    let host = client.ip().to_canonical();
                    connection::serve(&server.gateway, stream, cert, host, number, accepted);
                    server.connections.fetch_sub(1, Ordering::Relaxed);
                });
                spawned.inspect_err(|_| {
                    self.connections.fetch_sub(1, Ordering::Relaxed);
                })
            });
            if let Err(error) = started {
                warn(format_args!("cannot accept a connection: {error}; check the limits of this process"));
                std::thread::sleep(RETRY_INTERVAL);
            }
        }
    }
}
