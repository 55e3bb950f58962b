//! Who may use this node: everybody, or with `[security]` only those with a certificate of the cluster.
//!
//! A check in the handshake alone would fail, because the clients file and the CAs can change while connections are open. A check of the
//! shared rules for each message would need a lock. So each connection has a copy of its permissions ([`User`]), and [`Access`] counts the
//! changes, which the supervisor makes (`lifecycle/security.rs`). After a change, the agents close the connections that it concerns.
//!
//! [`Access`] also remembers the connections without TLS for the status, and which uses and refusals it has logged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tercet_core::base::ids::NodeId;
use tercet_core::base::net::NetStream;
use tercet_core::base::status::{StatusText, TextKind};
use tercet_core::base::text::shown;
use tercet_core::base::tls::Certificate;
use tercet_core::entry::{
    DEAD_LETTER_SUFFIX, EventView, ID_ATTRIBUTE, RETRIES_PREFIX, RETRY_SUFFIX, TopicFilter, split_partition,
    strip_later,
};
use tercet_core::net::{Credentials, SharedCredentials};
use tercet_core::protocol::client::{ClientMessage, Opening, Permission, Purpose};
use tercet_core::protocol::frame::kind;

use crate::stream::{ClientPermissions, Clients};

/// The notes of logged uses and refusals are cleared at this size. Clearing them only repeats some log messages.
const SEEN_MAX: usize = 4096;
const REFUSAL_INTERVAL: Duration = Duration::from_secs(60);
/// A refusal for an empty clients file counts as recent for this long. Refused clients retry within this time.
const LOCKOUT_SECONDS: u64 = 300;

/// A client that may not do everything.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LimitedClient {
    name: String,
    permissions: ClientPermissions,
}

impl LimitedClient {
    /// The text of the refusal if the client lacks this permission.
    fn explain_refusal(&self, needed: Permission<'_>) -> Option<String> {
        let may = &self.permissions;
        let is_output = matches!(needed, Permission::PublishOutputs(_));
        let use_name = |kind, name| {
            (self.may_use(name), format!("use the {kind} '{name}', which is not in its `producers`"))
        };
        let (is_allowed, action) = match needed {
            Permission::None => return None,
            Permission::OpenProducer(_) if may.publish.is_empty() => (false, "publish".to_owned()),
            Permission::OpenProducer(name) | Permission::UseProducer(name) => use_name("producer", name),
            Permission::UseConsumer(name) => use_name("consumer", name),
            Permission::Publish(publish) | Permission::PublishOutputs(publish) => {
                // A consumer needs no permission to write failed events to its own dead-letter topic.
                let is_dead_letter = |topic: &str| {
                    let consumer = topic.strip_suffix(DEAD_LETTER_SUFFIX).filter(|_| is_output);
                    consumer.is_some_and(|consumer| self.may_use(consumer))
                };
                // The check can stop at a damaged event, because the dispatcher then refuses the whole frame.
                return publish.events().map_while(Result::ok).find_map(
                    |EventView { topic, attributes, .. }| {
                        if !self.may_publish(topic) && !is_dead_letter(topic) {
                            return Some(self.refuse(&format!("publish to '{}'", strip_later(topic))));
                        }
                        attributes
                            .get(ID_ATTRIBUTE)
                            .filter(|_| !is_output)
                            .and_then(|id| self.explain_foreign_id(id))
                    },
                );
            }
            Permission::Read(filter) => {
                // Delivery reports an invalid filter.
                let topics = TopicFilter::parse_list(filter)?;
                // `?` returns without a refusal if the client may read each part of the filter.
                (false, format!("read '{}'", topics.parts().iter().find(|part| !may.may_read(part))?))
            }
            Permission::ReadTable(table) => (self.may_read(table), format!("read the table '{table}'")),
            // The result of a compare-and-set reveals the row's version, so the client must also be allowed to read the table.
            Permission::PublishIf(publish) => {
                let table = publish.events().next()?.ok()?.topic;
                let missing = self.explain_refusal(Permission::Publish(publish));
                return missing.or_else(|| self.explain_refusal(Permission::ReadTable(table)));
            }
            Permission::PublishTogether(publish, conditions) => {
                let conditions = conditions.to_vec();
                let reads = conditions.iter().map(|condition| Permission::ReadTable(&condition.table));
                return reads
                    .chain([Permission::Publish(publish)])
                    .find_map(|part| self.explain_refusal(part));
            }
            Permission::Call(service, publish) => {
                let parts = [Permission::Read(service), Permission::Publish(publish)];
                return parts.into_iter().find_map(|part| self.explain_refusal(part));
            }
            Permission::Administer => (false, "administer the cluster".to_owned()),
        };
        (!is_allowed).then(|| self.refuse(&action))
    }

    /// Refuses the event id of another client. With that id, this client could suppress or find that client's event.
    fn explain_foreign_id(&self, id: &[u8]) -> Option<String> {
        let owner = id.split(|byte| *byte == b'/').next().and_then(|owner| str::from_utf8(owner).ok());
        // A consumer's name covers its partitions, but these own no ids.
        let is_own = owner.is_some_and(|owner| self.may_use(owner) && split_partition(owner).is_none());
        let shown = || id[..id.len().min(40)].escape_ascii();
        (!is_own).then(|| format!("'{0}' may not use the id '{1}'; begin it with '{0}/'", self.name, shown()))
    }

    fn refuse(&self, action: &str) -> String {
        format!("'{}' may not {action}; change the clients file of the nodes", self.name)
    }

    /// Whether the client may use the producer or consumer with this name.
    pub fn may_use(&self, producer: &str) -> bool {
        self.permissions.may_use(&self.name, producer)
    }

    pub fn may_read(&self, topic: &str) -> bool {
        self.permissions.read.iter().any(|allowed| allowed.matches(strip_later(topic)))
            || self.owns_retries(topic)
    }

    pub fn may_publish(&self, topic: &str) -> bool {
        self.permissions.may_publish(topic) || self.owns_retries(topic)
    }

    /// The producer of a consumer's retries may read and write the table that records them.
    fn owns_retries(&self, table: &str) -> bool {
        table
            .strip_prefix(RETRIES_PREFIX)
            .is_some_and(|consumer| self.may_use(&format!("{consumer}{RETRY_SUFFIX}")))
    }

    /// Whether a rule of the archive concerns a topic that this client may read.
    pub fn may_see(&self, rule: &tercet_core::entry::KeepRule) -> bool {
        let is_within =
            TopicFilter::parse(&rule.pattern).ok().is_none_or(|filter| self.permissions.may_read(&filter));
        is_within || self.permissions.read.iter().any(|allowed| rule.covers(&allowed.to_string()))
    }

    pub fn readable_topics(&self) -> TopicFilter {
        TopicFilter::any_of(self.permissions.read.clone())
    }

    /// Whether its subscriptions get whole entries.
    pub fn may_read_all(&self) -> bool {
        self.permissions.may_read(&TopicFilter::All)
    }

    /// Whether a connection for this purpose has any use.
    ///
    /// # Errors
    /// The client may do nothing on such a connection. The text says why.
    pub fn check_purpose(&self, purpose: Purpose) -> Result<(), String> {
        match purpose {
            Purpose::Subscriber if self.permissions.read.is_empty() => Err(self.refuse("read events")),
            // Consumers without outputs use such connections too.
            Purpose::Publisher if self.permissions.publish.is_empty() && self.permissions.read.is_empty() => {
                Err(self.refuse("publish"))
            }
            Purpose::Publisher | Purpose::Subscriber | Purpose::Control => Ok(()),
        }
    }
}

/// The end of a connection that doesn't use TLS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PlaintextUser {
    /// A client, except for queries of the status.
    Client = 0,
    /// Another node.
    Peer = 1,
}

impl PlaintextUser {
    const fn to_text_kind(self) -> TextKind {
        match self {
            Self::Client => TextKind::PlaintextClient,
            Self::Peer => TextKind::PlaintextPeer,
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CertificateUse {
    fingerprint: String,
    host: String,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RefusalKey {
    host: String,
    text: String,
}

struct LoggedRefusal {
    /// The number of equal refusals since `logged_at`.
    repeated: u64,
    logged_at: Instant,
}

/// A connection without TLS, and the last time at which it was open.
#[derive(Clone)]
struct PlaintextUse {
    address: String,
    unix_seconds: u64,
}

struct Rules {
    credentials: SharedCredentials,
    allows_plaintext: bool,
    clients: Mutex<Clients>,
    /// How often the clients or the CAs have changed.
    changes: AtomicU64,
    /// The connections without TLS. The index is a `PlaintextUser`.
    plaintext: Mutex<[PlaintextUsers; 2]>,
    /// Certificates and the machines that have used them.
    seen: Mutex<BTreeSet<CertificateUse>>,
    /// How often each refusal of a machine was repeated, and when it was logged.
    refusals: Mutex<BTreeMap<RefusalKey, LoggedRefusal>>,
    /// When a client was last refused because the clients file is empty, as Unix time in seconds.
    locked_out_at: AtomicU64,
}

impl Rules {
    /// Checks that the certificate's CA is still accepted. The TLS handshake can be older than a change of the CAs.
    fn check_authority(&self, certificate: &Certificate) -> Result<(), String> {
        let is_known = self.credentials.get().trusts(certificate);
        is_known.ok_or_else(|| "this node no longer accepts the CA of its certificate".to_owned())
    }
}

#[derive(Default)]
struct PlaintextUsers {
    /// The addresses of the open connections without TLS.
    connected: Vec<String>,
    /// The last connection that has closed.
    last: Option<PlaintextUse>,
}

/// A connection without TLS on a node with certificates.
struct PlaintextConnection {
    rules: Arc<Rules>,
    user: PlaintextUser,
    address: String,
    /// The address is in the list of plaintext connections that the status reports.
    is_noted: bool,
}

impl PlaintextConnection {
    fn note(&mut self) {
        if !self.is_noted {
            self.is_noted = true;
            self.rules.plaintext.lock()[self.user as usize].connected.push(self.address.clone());
        }
    }
}

impl Drop for PlaintextConnection {
    fn drop(&mut self) {
        if !self.is_noted {
            return;
        }
        let users = &mut self.rules.plaintext.lock()[self.user as usize];
        if let Some(place) = users.connected.iter().position(|address| *address == self.address) {
            users.connected.swap_remove(place);
        }
        let address = std::mem::take(&mut self.address);
        users.last = Some(PlaintextUse { address, unix_seconds: unix_seconds() });
    }
}

/// An open stream from or to another node.
#[derive(Default)]
pub struct PeerConnection {
    certificate: Option<Certificate>,
    /// Dropping this value removes the stream from the open connections without TLS.
    _plaintext: Option<PlaintextConnection>,
}

/// A connected client.
pub struct User {
    /// `None`: the client may do everything.
    limited: Option<Arc<LimitedClient>>,
    plaintext: Option<PlaintextConnection>,
    /// Its address and certificate.
    label: String,
}

impl User {
    /// The client, if it may not do everything.
    pub const fn limited(&self) -> Option<&Arc<LimitedClient>> {
        self.limited.as_ref()
    }

    /// Checks the permission for a message. A client without TLS appears in the status once it needs any permission.
    pub(in super::super) fn check(&mut self, needed: Permission<'_>) -> Result<(), String> {
        if let Some(limited) = &self.limited {
            return limited.explain_refusal(needed).map_or(Ok(()), Err);
        }
        if needed != Permission::None {
            self.plaintext.iter_mut().for_each(PlaintextConnection::note);
        }
        Ok(())
    }

    /// Where it connects from.
    pub(in super::super) fn address(&self) -> &str {
        self.label.split(' ').next().unwrap_or_default()
    }

    /// Logs who asks for a change of the cluster. The batcher logs the outcome.
    pub(super) fn log_admin_request(&self, message: &ClientMessage<'_>) {
        let act = match message {
            ClientMessage::DeleteProducer { name, .. } => format!("deletion of producer '{}'", shown(name)),
            ClientMessage::DeleteConsumer { name, .. } => format!("deletion of consumer '{}'", shown(name)),
            ClientMessage::OpenConsumer {
                name,
                opening: Opening::Reset { .. } | Opening::Rewind { .. } | Opening::Rebind { .. },
                ..
            } => {
                format!("reset of consumer '{}'", shown(name))
            }
            ClientMessage::TransferLeadership { .. }
            | ClientMessage::ChangeMember { .. }
            | ClientMessage::AddMember { .. } => kind::name(message.kind()).to_owned(),
            _ => return,
        };
        tracing::info!("request for {act} from {}", self.label);
    }
}

/// The IP address in the label of a connection.
fn host_of(label: &str) -> &str {
    let address = label.split(' ').next().unwrap_or_default();
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Decides about connections. Clones share the rules. By default, everybody may do everything.
#[derive(Clone, Default)]
pub struct Access(Option<Arc<Rules>>);

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").field("is_secure", &self.is_secure()).finish_non_exhaustive()
    }
}

impl Access {
    /// Only for those with certificates. `allows_plaintext`: also for everybody without TLS.
    #[must_use]
    pub fn with_certificates(
        credentials: SharedCredentials,
        clients: Clients,
        allows_plaintext: bool,
    ) -> Self {
        Self(Some(Arc::new(Rules {
            credentials,
            allows_plaintext,
            clients: Mutex::new(clients),
            changes: AtomicU64::new(0),
            plaintext: Mutex::default(),
            seen: Mutex::default(),
            refusals: Mutex::default(),
            locked_out_at: AtomicU64::new(0),
        })))
    }

    /// Whether the node uses certificates.
    #[must_use]
    pub const fn is_secure(&self) -> bool {
        self.0.is_some()
    }

    /// This node's certificate.
    #[must_use]
    pub fn credentials(&self) -> Option<SharedCredentials> {
        self.0.as_ref().map(|rules| rules.credentials.clone())
    }

    /// Whether connections without TLS are accepted.
    #[must_use]
    pub fn allows_plaintext(&self) -> bool {
        self.0.as_ref().is_none_or(|rules| rules.allows_plaintext)
    }

    /// Replaces this node's certificate and the accepted CAs. See [`Access::changes`].
    pub fn set_credentials(&self, credentials: Credentials) {
        if let Some(rules) = &self.0 {
            let is_same = rules.credentials.get().has_authorities_of(&credentials);
            rules.credentials.set(credentials);
            rules.changes.fetch_add(u64::from(!is_same), Ordering::Release);
        }
    }

    /// Replaces the clients. See [`Access::changes`].
    pub fn set_clients(&self, clients: Clients) {
        if let Some(rules) = &self.0 {
            *rules.clients.lock() = clients;
            rules.changes.fetch_add(1, Ordering::Release);
        }
    }

    /// Whether there are no clients, and one was refused for it lately. A new cluster has none, which is no problem.
    #[must_use]
    pub fn locks_out_clients(&self) -> bool {
        self.0.as_ref().is_some_and(|rules| {
            let is_recent =
                unix_seconds() < rules.locked_out_at.load(Ordering::Relaxed).saturating_add(LOCKOUT_SECONDS);
            is_recent && rules.clients.lock().is_empty()
        })
    }

    /// How often clients or CAs have changed. Then agents close the connections that are no longer allowed.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.0.as_ref().map_or(0, |rules| rules.changes.load(Ordering::Acquire))
    }

    /// The owner of this certificate on the client port; `None`: it may do everything. Without a certificate, it doesn't use TLS.
    ///
    /// # Errors
    /// The client may not connect. The text says why.
    pub fn check_client(
        &self,
        certificate: Option<&Certificate>,
    ) -> Result<Option<Arc<LimitedClient>>, String> {
        let Some(rules) = &self.0 else { return Ok(None) };
        let Some(certificate) = certificate else {
            let refusal = || "this node accepts only TLS; use --tls-cert or tls_cert".to_owned();
            return rules.allows_plaintext.then_some(None).ok_or_else(refusal);
        };
        rules.check_authority(certificate)?;
        if certificate.is_of_a_node() {
            return Ok(None);
        }
        let Some(name) = certificate.client() else {
            return Err(
                "its certificate has no DNS name of a client, such as billing.client.tercet.internal"
                    .to_owned(),
            );
        };
        let clients = rules.clients.lock();
        if clients.is_empty() {
            rules.locked_out_at.store(unix_seconds(), Ordering::Relaxed);
        }
        let permissions =
            clients.get(name).ok_or_else(|| format!("'{name}' is not in the node's clients file"))?;
        let known = permissions.certificates.as_ref();
        if known.is_some_and(|known| !known.contains(&certificate.fingerprint)) {
            return Err(format!("the node's clients file does not contain this certificate of '{name}'"));
        }
        let limited = || LimitedClient { name: name.to_owned(), permissions: permissions.clone() };
        Ok((!permissions.is_admin).then(|| Arc::new(limited())))
    }

    /// Accepts a client. `None`: its certificate is no longer allowed.
    #[must_use]
    pub fn accept(&self, purpose: Purpose, stream: &impl NetStream) -> Option<User> {
        let limited = self.check_client(stream.certificate()).ok()?;
        let mut plaintext = self.plaintext_connection(PlaintextUser::Client, stream);
        if let Some(plaintext) = plaintext.as_mut().filter(|_| purpose != Purpose::Control) {
            plaintext.note();
        }
        Some(User { limited, plaintext, label: stream.peer_label() })
    }

    /// Whether the client's certificate is now refused, or has other permissions than when the client connected.
    #[must_use]
    pub fn has_changed(&self, user: &User, stream: &impl NetStream) -> bool {
        self.check_client(stream.certificate()).as_ref() != Ok(&user.limited)
    }

    /// Checks a node that connects to the peer port.
    ///
    /// # Errors
    /// The certificate is not that node's.
    pub fn check_peer(&self, certificate: Option<&Certificate>, from: NodeId) -> Result<(), String> {
        let Some(rules) = &self.0 else { return Ok(()) };
        match certificate {
            None if rules.allows_plaintext => Ok(()),
            None => Err(format!("this node accepts only TLS; set security.tls_cert on node {from}")),
            Some(certificate) if certificate.is_of(from) => rules.check_authority(certificate),
            Some(certificate) => Err(format!(
                "node {from} uses the certificate of {}; check its security.tls_cert",
                certificate.names.first().map_or("nobody", String::as_str)
            )),
        }
    }

    /// Logs the first use of a certificate on a machine, which helps after a theft.
    pub fn log_use(&self, stream: &impl NetStream) {
        let Some(rules) = &self.0 else { return };
        let Some(certificate) = stream.certificate() else { return };
        let label = stream.peer_label();
        let mut seen = rules.seen.lock();
        if seen.len() >= SEEN_MAX {
            seen.clear();
        }
        let fingerprint = certificate.fingerprint.clone();
        let is_first_use = seen.insert(CertificateUse { fingerprint, host: host_of(&label).to_owned() });
        if is_first_use {
            tracing::info!("first connection from {label}");
        }
    }

    /// Logs a refusal. Equal refusals of one machine are logged once a minute, with their number.
    pub(in super::super) fn log_refusal(&self, user: &User, text: &str) {
        let Some(rules) = &self.0 else { return };
        let key = RefusalKey { host: host_of(&user.label).to_owned(), text: text.to_owned() };
        let mut refusals = rules.refusals.lock();
        match refusals.get_mut(&key) {
            Some(LoggedRefusal { repeated, logged_at }) if logged_at.elapsed() < REFUSAL_INTERVAL => {
                *repeated += 1
            }
            Some(LoggedRefusal { repeated, logged_at }) => {
                tracing::warn!(
                    "refused {} requests, the last one from {}: {text}",
                    *repeated + 1,
                    user.label
                );
                *repeated = 0;
                *logged_at = Instant::now();
            }
            None => {
                tracing::warn!("refused a request from {}: {text}", user.label);
                if refusals.len() >= SEEN_MAX {
                    refusals.clear();
                }
                refusals.insert(key, LoggedRefusal { repeated: 0, logged_at: Instant::now() });
            }
        }
    }

    /// Keep the result while the stream is open. Without TLS, the stream counts for the status.
    #[must_use]
    pub fn note_peer(&self, stream: &impl NetStream) -> PeerConnection {
        let mut plaintext = self.plaintext_connection(PlaintextUser::Peer, stream);
        plaintext.iter_mut().for_each(PlaintextConnection::note);
        PeerConnection { certificate: stream.certificate().cloned(), _plaintext: plaintext }
    }

    /// Whether a stream from or to this node is still allowed after a change.
    #[must_use]
    pub fn allows_peer(&self, connection: &PeerConnection, peer: NodeId) -> bool {
        self.check_peer(connection.certificate.as_ref(), peer).is_ok()
    }

    fn plaintext_connection(
        &self,
        user: PlaintextUser,
        stream: &impl NetStream,
    ) -> Option<PlaintextConnection> {
        let rules = self.0.as_ref().filter(|_| stream.certificate().is_none())?;
        let address = stream.peer_label();
        Some(PlaintextConnection { rules: Arc::clone(rules), user, address, is_noted: false })
    }

    /// The last client and the last node without TLS, for the status.
    #[must_use]
    pub fn list_plaintext_users(&self) -> Vec<StatusText> {
        let Some(rules) = &self.0 else { return Vec::new() };
        let users = rules.plaintext.lock();
        let last = |user: PlaintextUser| {
            let PlaintextUsers { connected, last } = &users[user as usize];
            let connected = connected
                .last()
                .map(|address| PlaintextUse { address: address.clone(), unix_seconds: unix_seconds() });
            let PlaintextUse { address, unix_seconds } = connected.or_else(|| last.clone())?;
            Some(StatusText { kind: user.to_text_kind(), unix_seconds, text: address.to_string() })
        };
        [PlaintextUser::Client, PlaintextUser::Peer].into_iter().filter_map(last).collect()
    }
}
