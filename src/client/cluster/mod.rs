//! [`Cluster`]: the list of servers, and the settings that each client starts with. This file looks up host names on short-lived threads
//! and reads certificate files, but connects to no node.
//!
//! Methods such as `publisher` and `subscribe` are defined beside the clients that they open. Clones of a `Cluster` share the addresses
//! that the nodes have reported, and the connections of open tables.

pub(super) mod addresses;
pub(super) mod check;
pub(super) mod notice;

use std::any::Any;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant, SystemTime};

use tercet_core::base::address::{Address, AddressError};
use tercet_core::base::ids::ClusterId;
use tercet_core::base::limits::NODES_MAX;
use tercet_core::base::text::shown;
use tercet_core::base::threads::spawn_without_signals;
use tercet_core::base::units::age_text;
use tercet_core::net::{CredentialFiles, Credentials, LookUp, look_up};

use super::error::Error;
use super::system::{Os, Stopwatch, System};
use crate::cluster::addresses::KnownAddresses;
use crate::cluster::check::Check;
use crate::error::warn::warn;

/// Once one server has an address, the lookups of the others have this much more time.
const OTHER_LOOKUPS_LIMIT: Duration = Duration::from_millis(100);

/// A server of the list.
#[derive(Clone, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub struct Server {
    pub(crate) address: Address,
    /// The result of the first lookup. Empty: the name had no address yet.
    pub(crate) known: Vec<SocketAddr>,
}

impl From<SocketAddr> for Server {
    fn from(address: SocketAddr) -> Self {
        Self { address: address.into(), known: vec![address] }
    }
}

/// A cluster: where its nodes are, and how long to wait for them.
///
/// List all nodes. Subscribers and [`status`](Self::status) use only the listed ones, so with one server you read from exactly
/// that node, also after it has [moved](#nodes-that-move). Everything else finds the leader through any node that answers. Creating a `Cluster` connects to nothing.
///
/// ```no_run
/// use std::time::Duration;
/// use tercet::{Cluster, Event, StartAt};
///
/// fn main() -> Result<(), tercet::Error> {
///     let cluster = Cluster::new("10.0.0.1:9001,10.0.0.2:9001")?;
///     // Open it once, and keep it.
///     let mut publisher = cluster.publisher("billing")?;
///     let ack = publisher.publish(Event::new("invoices.paid", "42"))?;
///     println!("sequence {} is at offset {:?}", ack.sequence, ack.offset);
///
///     let mut subscriber = cluster.subscribe(StartAt::Earliest, "invoices.*")?;
///     while let Some(event) = subscriber.next(Duration::from_secs(1))? {
///         println!("{}: {} bytes", event.offset, event.body.len());
///     }
///     Ok(())
/// }
/// ```
///
/// # Nodes that move
///
/// Nodes can get other addresses while your program runs. If a node can't be reached at its listed address, the clients also try the
/// one that the other nodes report now. This includes later clients of the same `Cluster` and its clones. So if the nodes move one
/// after the other, the program continues. After a move of all nodes at once, it needs a new list, and so does each program that is
/// started later.
#[derive(Clone, Debug)]
pub struct Cluster {
    #[doc(hidden)]
    pub servers: Vec<Server>,
    /// A name is looked up again when it has no address, or no connection is possible.
    pub(crate) look_up: LookUp,
    pub(crate) client_name: String,
    #[doc(hidden)]
    pub credentials: Option<CredentialFiles>,
    /// The client to which the certificate belongs. A node's certificate has none.
    #[doc(hidden)]
    pub certificate_name: Option<String>,
    #[doc(hidden)]
    pub timeout: Duration,
    /// Publishers and consumers only warn at the timeout.
    pub(super) retries_forever: bool,
    /// A refusal by half of the servers is final if the others seem to be down. Otherwise all servers must refuse.
    #[doc(hidden)]
    pub accepts_majority_refusal: bool,
    /// How long a wait for the network spins before it sleeps.
    pub(crate) spin: Duration,
    /// Limit for connecting to a node, and again for its handshake.
    pub(crate) connect_timeout: Duration,
    /// After this silence a publisher leaves the leader, unless another node is connected that would report a new one. It pings
    /// after half of it, and any answer counts. The limit doubles up to three times while leaving doesn't help.
    pub(crate) leader_silence_limit: Duration,
    /// The expected cluster. `None`: the one that answers first.
    pub(crate) cluster_id: Option<ClusterId>,
    /// The id that the list of servers begins with. Unlike `cluster_id`, it applies to control connections too.
    #[doc(hidden)]
    pub required_id: Option<ClusterId>,
    /// The program's function that can interrupt a waiting call.
    pub(crate) check: Option<Check>,
    /// Where the nodes are now. All clients of this cluster use it.
    pub(super) addresses: KnownAddresses,
    pub(super) system: Arc<dyn System>,
    /// The connections of its open tables. Clones share them until a setting changes.
    pub(super) table_pool: Arc<Mutex<Option<Box<dyn Any + Send + Sync>>>>,
}

impl Cluster {
    /// The cluster of these nodes: a comma-separated list of `host:port`. Looks all host names up at the same time, until one
    /// has an address, which can take seconds. The others are used as soon as they have one. If a name has several
    /// addresses, all are tried.
    ///
    /// The list can begin with the [cluster's id](crate::NodeStatus::cluster_id), as in `ID@host:port,host:port`. All clients then
    /// refuse another cluster with [`WrongCluster`](Error::WrongCluster). Use this if your program saves offsets or row versions:
    /// a restored cluster has a new id, and lacks the events after its backup.
    ///
    /// # Errors
    /// The id is invalid, a port is missing or wrong, no name has an address, or the list has more than seven servers.
    pub fn new(servers: &str) -> Result<Self, Error> {
        Self::with_look_up(servers, look_up)
    }

    pub(super) fn with_look_up(mut servers: &str, look_up: LookUp) -> Result<Self, Error> {
        let mut cluster = Self { look_up, ..Self::of(Vec::new()) };
        // A URL with a user name has an `@` too, and gets its own advice below.
        if let Some((id, addresses)) = servers.split_once('@').filter(|(id, _)| !id.contains("://")) {
            cluster.required_id = Some(parse_cluster_id(id).map_err(|text| Error::BadServers { text })?);
            servers = addresses;
        }
        for text in servers.split(',').map(str::trim).filter(|text| !text.is_empty()) {
            let address: Address = text.parse().map_err(|error: AddressError| {
                // Other programs separate servers with semicolons or spaces, so that mistake gets its own advice.
                let is_list = text.contains([';', ' '])
                    && !matches!(error, AddressError::Scheme | AddressError::NoPort);
                let problem =
                    if is_list { "separate servers with commas".to_owned() } else { error.to_string() };
                Error::BadServers { text: format!("'{}': {problem}", shown(text)) }
            })?;
            let known = if let Address::Ip(ip) = address { vec![ip] } else { Vec::new() };
            cluster.servers.push(Server { address, known });
        }
        cluster.check_servers()?;
        cluster.look_up_names()?;
        // Several names can mean the same node.
        cluster.check_servers()?;
        Ok(cluster)
    }

    /// The cluster of the nodes at these addresses.
    ///
    /// # Errors
    /// There is none, or more than seven.
    pub fn at(servers: &[SocketAddr]) -> Result<Self, Error> {
        let mut cluster = Self::of(servers.iter().map(|server| Server::from(*server)).collect());
        cluster.check_servers()?;
        Ok(cluster)
    }

    fn of(servers: Vec<Server>) -> Self {
        Self {
            servers,
            look_up,
            client_name: "tercet-client".to_owned(),
            credentials: None,
            certificate_name: None,
            timeout: Duration::from_secs(30),
            retries_forever: false,
            accepts_majority_refusal: false,
            spin: Duration::ZERO,
            connect_timeout: Duration::from_secs(2),
            leader_silence_limit: Duration::from_millis(100),
            cluster_id: None,
            required_id: None,
            check: None,
            addresses: KnownAddresses::default(),
            system: Arc::new(Os(Instant::now())),
            table_pool: Arc::default(),
        }
    }

    /// Stops sharing the tables' connections with clones. Call this after a setting changes, because open connections keep the old value.
    fn leave_pool(self) -> Self {
        Self { table_pool: Arc::default(), ..self }
    }

    /// Its clients use this system in place of the operating system.
    #[cfg(feature = "internals")]
    #[doc(hidden)]
    #[must_use]
    pub fn with_system(self, system: Arc<dyn System>) -> Self {
        Self { system, ..self }.leave_pool()
    }

    #[doc(hidden)]
    pub fn start_stopwatch(&self) -> Stopwatch {
        Stopwatch::start(&self.system)
    }

    /// Removes repeated servers, and checks the number of the others.
    fn check_servers(&mut self) -> Result<(), Error> {
        let mut unique: Vec<Server> = Vec::new();
        for server in self.servers.drain(..) {
            let is_same = |other: &Server| {
                other.address == server.address
                    || (other.known.first() == server.known.first() && !server.known.is_empty())
            };
            if !unique.iter().any(is_same) {
                unique.push(server);
            }
        }
        self.servers = unique;
        match self.servers.len() {
            0 => Err(Error::BadServers { text: "it is empty".to_owned() }),
            1..=NODES_MAX => Ok(()),
            count => Err(Error::BadServers { text: format!("it has {count} servers") }),
        }
    }

    /// Looks all names up at the same time, until one server has an address.
    fn look_up_names(&mut self) -> Result<(), Error> {
        let (sender, found) = mpsc::channel();
        for (place, server) in self.servers.iter().enumerate().filter(|(_, server)| server.known.is_empty()) {
            let sender = sender.clone();
            let look_up = self.look_up;
            let name = server.address.to_string();
            // If the caller doesn't wait any more, nobody needs the result.
            spawn_without_signals("lookup", move || drop(sender.send((place, look_up(&name)))))
                .map_err(Error::system("start a thread"))?;
        }
        drop(sender);

        let mut failures = Vec::new();
        loop {
            let has_address = self.servers.iter().any(|server| !server.known.is_empty());
            // An error means that all lookups have ended, or that the time is over.
            let next =
                if has_address { found.recv_timeout(OTHER_LOOKUPS_LIMIT).ok() } else { found.recv().ok() };
            match next {
                Some((place, Ok(addresses))) => self.servers[place].known = addresses,
                Some((place, Err(error))) => {
                    failures.push(format!("'{}': {error}", self.servers[place].address));
                }
                None if has_address => break,
                None => return Err(Error::BadServers { text: failures.join(", ") }),
            }
        }
        if !failures.is_empty() {
            warn(format_args!(
                "servers whose names have no address are tried again later: {}",
                failures.join(", ")
            ));
        }
        Ok(())
    }

    /// How long a call waits without any progress before it returns an error: 30 seconds by default.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self.leave_pool()
    }

    /// True: publishers and consumers wait through an outage of any length, also while they are opened. In place of each
    /// [temporary](Error::is_temporary) error, they log a warning and continue to wait. Calls with a timeout of their own still
    /// return after it. Subscribers, tables and other calls fail as usual.
    ///
    /// A [`Waker`](crate::Waker) still ends `run`, and after it a consumer's `flush` fails at the timeout. To end the calls of a
    /// publisher, use a [check](Self::with_check). [`Outputs::get`](crate::Outputs::get) can fail too, but that attempt doesn't count.
    #[must_use]
    pub fn with_retry_forever(mut self, retries_forever: bool) -> Self {
        self.retries_forever = retries_forever;
        self
    }

    /// Calls that wait for the network spin for this long before they sleep: not at all by default. That saves the time in which the
    /// system wakes the thread, but needs a free core. [`wait`](crate::wait) spins too, and the library's own threads never do.
    ///
    /// A long call spins again after each message or timer of the client, which can be ten times a second. Timeouts, wakers and the
    /// [check](Self::with_check) end a call as usual. A signal alone doesn't end a call while it spins.
    ///
    /// With any time above zero, clients use shared memory for a node on their machine that has the setting `listen.shared_memory`.
    #[must_use]
    pub fn with_spin(mut self, spin: Duration) -> Self {
        self.spin = spin;
        self.leave_pool()
    }

    /// Calls that wait run this function on the caller's thread, at least every 100 ms. If it returns false, the call ends with
    /// [`Interrupted`](Error::Interrupted), for example after Ctrl-C:
    ///
    /// ```no_run
    /// use std::sync::atomic::{AtomicBool, Ordering};
    ///
    /// // Set by the program's signal handler.
    /// static STOPS: AtomicBool = AtomicBool::new(false);
    ///
    /// let cluster = tercet::Cluster::new("127.0.0.1:9001")?.with_check(|| !STOPS.load(Ordering::Relaxed));
    /// # Ok::<(), tercet::Error>(())
    /// ```
    #[must_use]
    pub fn with_check(mut self, check: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        self.check = Some(Check::new(check));
        self.leave_pool()
    }

    pub(super) fn without_check(self) -> Self {
        Self { check: None, ..self }.leave_pool()
    }

    /// The name of this client in the logs of the nodes.
    #[must_use]
    pub fn with_client_name(mut self, name: &str) -> Self {
        name.clone_into(&mut self.client_name);
        self.leave_pool()
    }

    /// Uses TLS with this file, which contains a certificate, its key and the cluster's CA. `tercet certs` creates it. The
    /// client reads it again for each new connection, so it can't be a pipe. Logs a warning if less than a quarter of the
    /// certificate's validity is left, and less than 30 days.
    ///
    /// # Errors
    /// The file can't be used, or this program was built without the feature `tls`.
    pub fn with_tls_cert(self, path: impl AsRef<Path>) -> Result<Self, Error> {
        self.with_credentials(path.as_ref().to_owned().into())
    }

    /// Uses TLS with a certificate, its key and the cluster's CA in separate files, as cert-manager writes them. Otherwise like
    /// [`with_tls_cert`](Self::with_tls_cert).
    ///
    /// # Errors
    /// Like [`with_tls_cert`](Self::with_tls_cert).
    pub fn with_tls_files(
        self,
        cert: impl AsRef<Path>,
        key: impl AsRef<Path>,
        ca: impl AsRef<Path>,
    ) -> Result<Self, Error> {
        let cert = cert.as_ref().to_owned();
        let key = key.as_ref().to_owned();
        let ca = ca.as_ref().to_owned();
        self.with_credentials(CredentialFiles { cert, key, ca })
    }

    fn with_credentials(mut self, files: CredentialFiles) -> Result<Self, Error> {
        let credentials =
            Credentials::read(&files).map_err(|error| Error::BadCertificate { text: error.to_string() })?;
        let validity = credentials.validity();
        let now = SystemTime::now();
        // An expired certificate needs no warning, because the nodes refuse it.
        if validity.is_now() && validity.renewal() <= now {
            warn(format_args!(
                "the certificate in {} expires in {}; renew it",
                files.cert.display(),
                age_text(validity.end.duration_since(now).unwrap_or_default())
            ));
        }
        credentials.list_risks().iter().for_each(warn);
        self.certificate_name = credentials.client().map(str::to_owned);
        self.credentials = Some(files);
        Ok(self.leave_pool())
    }

    /// Uses the certificate of a node, if it has one.
    #[doc(hidden)]
    pub fn with_certificate_of(self, node: Option<CredentialFiles>) -> Result<Self, Error> {
        match node {
            Some(files) => self.with_credentials(files),
            None => Ok(self),
        }
    }

    /// For one question: a connection attempt doesn't take longer than the whole call.
    pub(super) fn for_control(&self) -> Self {
        Self { connect_timeout: self.connect_timeout.min(self.timeout), ..self.clone() }
    }
}

/// Parses an id as `tercet status --json` prints it. An empty text is an error, so that a script's unset variable can't turn a check off.
#[doc(hidden)]
pub fn parse_cluster_id(text: &str) -> Result<ClusterId, String> {
    const DIGITS: usize = 32;
    let text = text.trim();
    let is_complete = text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match u128::from_str_radix(text, 16) {
        Ok(id) if is_complete => Ok(ClusterId(id)),
        _ => Err(format!(
            "'{}' is not a cluster id; use the {DIGITS} digits of `cluster_id` in `tercet status --json`",
            shown(text)
        )),
    }
}

/// The reason to refuse the cluster `found`.
pub(super) fn explain_other_id(found: ClusterId, required: ClusterId) -> String {
    format!(
        "its id is {found}, not {required}. If the cluster was restored, discard your saved offsets and row versions before you use \
         the new id"
    )
}
