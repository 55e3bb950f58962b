//! The certificate of a node and the clients file. Both are read again while the node runs.
//!
//! So a new certificate or permission needs no restart. The supervisor reads the files, and passes valid changes to the agents through
//! [`Access`]. A changed file may be half written or wrong; then the old content stays in force. This module also sets the gauges for
//! security, and writes no file.
//!
//! If new clients can't connect, or the certificate expires soon, this module notes that in [`Control`]. The batcher then tries to leave
//! leadership to another node. `tercet doctor` checks the same files with [`check_security`].

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use tercet_core::base::checksum::hash64;
use tercet_core::base::document::Document;
use tercet_core::base::files::read_regular_file;
use tercet_core::base::ids::NodeId;
use tercet_core::base::shell::shell_word;
use tercet_core::base::status::{StatusText, TextKind};
use tercet_core::base::tls::{ANY_NODE, ClientRefusal, node_name};
use tercet_core::metrics::Counters;
use tercet_core::net::{CredentialFiles, Credentials, SharedCredentials};

use crate::agent::connections::access::Access;
use crate::agent::counters::SecurityCounters;
use crate::agent::rings::control::Control;
use crate::config::parse_clients;
use crate::settings::{SecuritySettings, Settings};
use crate::stream::Clients;

/// A changed file takes effect within a second.
const READ_INTERVAL: Duration = Duration::from_millis(500);

/// What the status shows of the security.
struct Gauges {
    registry: Counters,
    control: Control,
    counters: SecurityCounters,
}

/// Reads the files of `[security]` like a start of the node. Returns the warnings that it would log.
///
/// # Errors
/// The node would not start.
pub fn check_security(settings: &Settings) -> Result<Vec<String>, String> {
    Security::read(settings).map(|security| security.list_risks())
}

/// The node's certificate, key and authorities, and the files that they come from.
struct Tls {
    files: CredentialFiles,
    credentials: SharedCredentials,
}

/// The files in force.
pub(super) struct Security {
    node_id: NodeId,
    settings: SecuritySettings,
    tls: Option<Tls>,
    /// The last valid content of the clients file, to notice changes.
    clients: Clients,
    /// Shared with the agents, which check connections against it.
    pub(super) access: Access,
    is_reachable_from_other_machines: bool,
    has_peers: bool,
    /// The warnings about the files in force that are already logged, so that they are not repeated.
    risks: Vec<String>,
    /// Why the newest files can't be used.
    problem: Option<String>,
    read_at: Instant,
    /// `None` until the node's threads have started.
    gauges: Option<Gauges>,
}

impl Security {
    /// Reads the files, and logs what is unsafe.
    pub(super) fn start(settings: &Settings) -> Result<Self, String> {
        let mut security = Self::read(settings)?;
        if let Some(Tls { credentials, .. }) = &security.tls {
            tracing::info!("certificate of this node: {}", credentials.get().certificate().fingerprint);
        }
        security.log_new_risks();
        Ok(security)
    }

    fn read(settings: &Settings) -> Result<Self, String> {
        let mut security = Self {
            node_id: settings.node_id,
            settings: settings.security.clone(),
            tls: None,
            clients: Clients::new(),
            access: Access::default(),
            is_reachable_from_other_machines: settings.is_reachable_from_other_machines(),
            has_peers: settings.nodes.len() > 1,
            risks: Vec::new(),
            problem: None,
            read_at: Instant::now(),
            gauges: None,
        };
        let Some(files) = settings.security.credential_files() else {
            if security.is_open() && !settings.security.allow_plaintext {
                return Err(format!(
                    "other machines could read and change everything on this node. Create certificates with `tercet certs`, or on a \
                     private network set security.allow_plaintext = true; see {}",
                    Document("playbooks/start-a-cluster.md")
                ));
            }
            return Ok(security);
        };
        let credentials = Credentials::read(&files).map_err(|error| error.to_string())?;
        security.check_owner(&credentials)?;
        let credentials = SharedCredentials::new(credentials);
        security.clients = security.read_clients()?;
        security.access = Access::with_certificates(
            credentials.clone(),
            security.clients.clone(),
            settings.security.allow_plaintext,
        );
        security.tls = Some(Tls { files, credentials });
        Ok(security)
    }

    /// Others can reach this node, and it has no certificate.
    const fn is_open(&self) -> bool {
        self.is_reachable_from_other_machines && self.tls.is_none()
    }

    /// What is wrong with the files, although the node can use them.
    fn list_risks(&self) -> Vec<String> {
        let Some(Tls { files, credentials }) = &self.tls else { return Vec::new() };
        let credentials = credentials.get();
        let mut risks = Vec::new();
        if let Err(problem) = self.check_validity(&credentials) {
            risks.push(format!(
                "{problem}; other nodes and clients refuse it. Install a new one; no restart is needed"
            ));
        } else if let Some(reason) = credentials.explain_certificate_refusal() {
            risks.push(format!("nodes and clients may refuse the certificate of this node: {reason}"));
        }
        if self.check_client_refusal() == Some(ClientRefusal::NoClients) {
            risks.push("this node refuses all clients, because security.clients names nobody".to_owned());
        }

        let key = &files.key;
        let mode = std::fs::metadata(key).map_or(0, |metadata| metadata.permissions().mode());
        // This bit allows all other users to read the file.
        if mode & 0o004 != 0 {
            let key = shell_word(key.display());
            risks.push(format!("everybody on this machine can read the key in {key}; run chmod 600 {key}"));
        }
        let ca_key = key.with_file_name("ca-key.pem");
        // A cluster on a single machine has no other place for it.
        if self.is_reachable_from_other_machines && ca_key.exists() {
            risks.push(format!(
                "{} is on a node; keep it elsewhere, because it can create a certificate for anybody",
                ca_key.display()
            ));
        }
        risks.extend(credentials.list_risks());
        risks.extend(crate::config::explain_foreign_wildcards(&self.clients));
        risks
    }

    fn log_new_risks(&mut self) {
        let risks = self.list_risks();
        for risk in risks.iter().filter(|risk| !self.risks.contains(risk)) {
            tracing::warn!("{risk}");
        }
        self.risks = risks;
    }

    /// Other nodes and clients refuse a certificate with other names or usages.
    fn check_owner(&self, credentials: &Credentials) -> Result<(), String> {
        let own = credentials.certificate();
        let file = self.settings.tls_cert.as_deref().unwrap_or(Path::new("")).display();
        if !own.is_of(self.node_id) || !own.is_of_a_node() {
            let name = node_name(self.node_id);
            return Err(format!(
                "{file} has no certificate for {name} and {ANY_NODE}; check security.tls_cert"
            ));
        }
        match credentials.missing_usage() {
            // Only a node with peers acts both as a server and as a client.
            Some(usage) if self.has_peers => Err(format!(
                "the certificate in {file} does not allow {usage}; create one whose extended key usage is serverAuth, \
                 clientAuth"
            )),
            _ => Ok(()),
        }
    }

    fn check_validity(&self, credentials: &Credentials) -> Result<(), String> {
        if credentials.is_valid() {
            return Ok(());
        }
        let file = self.settings.tls_cert.as_deref().unwrap_or(Path::new("")).display();
        if SystemTime::now() > credentials.validity().end {
            return Err(format!("by the clock of this machine, the certificate in {file} has expired"));
        }
        let reason =
            credentials.explain_certificate_refusal().unwrap_or_else(|| "its CA is missing".to_owned());
        Err(format!("the certificate in {file} is not valid: {reason}"))
    }

    /// Why no new client can connect, as far as this is certain.
    fn check_client_refusal(&self) -> Option<ClientRefusal> {
        let Tls { credentials, .. } = self.tls.as_ref()?;
        if self.access.allows_plaintext() {
            return None;
        }
        let credentials = credentials.get();
        if !credentials.validity().is_now() || !credentials.is_valid() {
            return Some(ClientRefusal::Certificate);
        }
        let locks_out = self.settings.clients.is_some() && self.access.locks_out_clients();
        locks_out.then_some(ClientRefusal::NoClients)
    }

    /// Registers and sets the gauges. Call this after each start of the node's threads, because they get new counters.
    pub(super) fn show_in(&mut self, counters: &Counters, control: &Control) {
        self.gauges = Some(Gauges {
            registry: counters.clone(),
            control: control.clone(),
            counters: SecurityCounters::new(counters),
        });
        self.update_gauges();
    }

    fn update_gauges(&self) {
        let Some(Gauges { registry, control, counters }) = &self.gauges else { return };
        counters.is_open_to_all.set(u64::from(self.is_open()));
        counters.allows_plaintext.set(u64::from(self.tls.is_some() && self.access.allows_plaintext()));
        let validity = self.tls.as_ref().map(|tls| tls.credentials.get().validity());
        let seconds = |time: Option<SystemTime>| {
            time.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok())
                .map_or(0, |time| time.as_secs())
        };
        counters.certificate_end.set(seconds(validity.map(|validity| validity.end)));
        counters.certificate_renewal.set(seconds(validity.map(|validity| validity.renewal())));

        let refusal = self.check_client_refusal();
        counters.client_refusal.set(refusal.map_or(0, |refusal| refusal as u64));
        let ends_soon = validity.is_some_and(|validity| validity.ends_soon());
        control.set_client_refusal(refusal.or(ends_soon.then_some(ClientRefusal::ExpiresSoon)));

        // The checksums show whether nodes have different files. The lowest bit is always set, because zero stands for a node without
        // certificates.
        let checksum = |text: String| hash64(0, text.as_bytes()) | 1;
        let authorities = self.tls.as_ref().map(|tls| tls.credentials.get().root_authorities());
        counters.authorities_checksum.set(authorities.map_or(0, |all| checksum(format!("{all:?}"))));
        let clients = self.tls.as_ref().map(|_| checksum(format!("{:?}", self.clients)));
        counters.clients_checksum.set(clients.unwrap_or(0));

        let mut texts = self.access.list_plaintext_users();
        texts.extend(
            self.problem.as_ref().and_then(|problem| StatusText::new(TextKind::SecurityProblem, problem)),
        );
        registry.set_texts(texts);
    }

    /// Reads the files again if it is time. Invalid ones change nothing. True: agents must close connections.
    pub(super) fn read_again(&mut self) -> bool {
        if self.tls.is_none() || self.read_at.elapsed() < READ_INTERVAL {
            return false;
        }
        self.read_at = Instant::now();
        let changes = self.access.changes();
        let problems = [self.read_credentials_again(), self.read_clients_again()];
        let problem = problems.into_iter().find_map(Result::err);
        if let Some(problem) = problem.as_ref().filter(|problem| self.problem.as_ref() != Some(problem)) {
            tracing::error!("{problem}; the old content stays in force");
        }
        if self.problem.is_some() && problem.is_none() {
            tracing::info!("all files of [security] are valid again");
        }
        self.problem = problem;
        self.log_new_risks();
        self.update_gauges();
        self.access.changes() != changes
    }

    fn read_credentials_again(&self) -> Result<(), String> {
        let Some(Tls { files, credentials: shared }) = &self.tls else { return Ok(()) };
        let changed = shared.get().read_again(files).map_err(|error| error.to_string())?;
        if let Some(new) = changed {
            self.check_owner(&new)?;
            self.check_validity(&new)?;
            tracing::info!("new certificate of this node: {}", new.certificate().fingerprint);
            self.access.set_credentials(new);
        }
        Ok(())
    }

    fn read_clients_again(&mut self) -> Result<(), String> {
        let clients = self.read_clients()?;
        if clients != self.clients {
            tracing::info!("security.clients has changed");
            self.clients.clone_from(&clients);
            self.access.set_clients(clients);
        }
        Ok(())
    }

    fn read_clients(&self) -> Result<Clients, String> {
        let Some(file) = &self.settings.clients else { return Ok(Clients::new()) };
        let problem = |problem: String| format!("cannot use {}: {problem}", file.display());
        let bytes = read_regular_file(file).map_err(|error| problem(error.to_string()))?;
        let text = String::from_utf8(bytes).map_err(|_| problem("it is not UTF-8".to_owned()))?;
        parse_clients(&text).map_err(problem)
    }
}
