//! One connection: its login, and its requests in order.
//!
//! The connection's thread decodes each request, passes it to the module that answers it, and sends the response. Kafka clients
//! expect the responses in the order of their requests. Only Produce requests overlap; any other request first waits until all
//! batches are answered.
//!
//! This file changes the connection's own state. The modules that it calls publish events, and change groups and topics.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tercet_client::{Client, Error, Readable};
use tercet_core::base::text::shown;

use super::checks::CHECK_CLIENT_ID;
use super::inbox::{Inbox, InboxError, Received, SMALL_BYTES};
use super::socket::{ListenCert, Socket};
use crate::budget::Share;
use crate::kafka::gateway::account::Account;
use crate::kafka::gateway::fetch::Fetching;
use crate::kafka::gateway::list_offsets::list_offsets;
use crate::kafka::gateway::offsets::Groups;
use crate::kafka::gateway::produce::{PublishError, Publishing};
use crate::kafka::gateway::warnings::warn;
use crate::kafka::gateway::{Access, Gateway, count, topics};
use crate::kafka::wire::{
    Code, Header, REQUEST_BYTES_MAX, Reader, Refusal, Request, RequestError, Writer, response,
};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// As in Kafka. Most clients close an idle connection earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How often an idle connection checks its timeouts and its login.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MEMORY_PAUSE: Duration = Duration::from_millis(5);
/// Slows down the guessing of passwords.
const REFUSAL_PAUSE: Duration = Duration::from_millis(250);
const PLAIN: &str = "PLAIN";

/// Why a connection closes. The text continues the name of the client.
#[derive(Debug, thiserror::Error)]
enum End {
    /// Not worth a line in the log.
    #[error("has ended")]
    Normal,
    #[error("sent {0}")]
    Inbox(InboxError),
    #[error("sent {0}")]
    Request(#[from] RequestError),
    #[error("uses no TLS, but this gateway has --listen-cert; set its security.protocol to SSL or SASL_SSL")]
    NoTls,
    #[error("has not logged in; set its sasl.mechanism to PLAIN, and give it a name and a password")]
    NoLogin,
    #[error("has tried to log in, but this gateway has no --logins; turn off SASL in the client")]
    UnwantedLogin,
    #[error("sent a wrong password for '{}', or that login doesn't exist; check the file of --logins", shown(.0))]
    WrongPassword(String),
    #[error("must send its batches again, so its connection is closed: {0}")]
    Publish(#[from] PublishError),
    #[error("must ask again for the list of topics, so its connection is closed: {0}")]
    List(Error),
}

impl From<Error> for End {
    fn from(error: Error) -> Self {
        Self::Publish(error.into())
    }
}

impl From<io::Error> for End {
    /// The client has gone, or takes nothing.
    fn from(_: io::Error) -> Self {
        Self::Normal
    }
}

enum Login {
    Missing,
    /// SaslAuthenticate comes next. After SaslHandshake 0, its token comes without a header.
    Begun {
        is_raw: bool,
    },
    Done(Arc<Account>),
}

struct Connection<'a> {
    gateway: &'a Gateway,
    socket: Socket,
    /// The gateway has `--listen-cert`. Then only the checks of other gateways (`checks.rs`) may come without TLS.
    needs_tls: bool,
    host: IpAddr,
    /// When the connection was accepted. If the process pauses after this time, the connection must close (`pauses.rs`).
    accepted: Duration,
    /// The client's name in log messages.
    client: String,
    login: Login,
    publishing: Publishing<'a>,
    fetching: Fetching<'a>,
}

/// Answers requests until the connection ends. `number` is unique in this gateway, and `accepted` is when the connection began.
pub fn serve(
    gateway: &Gateway,
    stream: TcpStream,
    cert: Option<ListenCert>,
    host: IpAddr,
    number: u64,
    accepted: Duration,
) {
    let needs_tls = cert.is_some();
    let Ok(socket) = Socket::new(stream, cert) else { return };
    let login = match &gateway.access {
        Access::Anonymous(account) => Login::Done(Arc::clone(account)),
        Access::Logins(_) => Login::Missing,
    };
    let publishing = Publishing::new(gateway, number, accepted);
    let fetching = Fetching::new(gateway, number);
    let client = format!("a client at {host}");
    let mut connection =
        Connection { gateway, socket, needs_tls, host, accepted, client, login, publishing, fetching };

    let Err(mut end) = connection.run();
    // A client with `acks=0` can close its connection right after sending, and its batches must still be stored.
    if !matches!(end, End::Publish(_))
        && let Err(error) = connection.publishing.finish_all()
    {
        end = error.into();
    }
    // The client may have gone.
    let _ = connection.respond();
    if let (End::Publish(PublishError::Cluster(Error::Refused { .. })), Login::Done(account)) =
        (&end, &connection.login)
    {
        // The permissions have changed, so clear the cache of writable topics. `produce.rs` then sends the next batch of each topic
        // alone, and can report which topic is refused.
        account.writable.forget();
    }
    // `Gateway` logs a pause of the process once, for all connections.
    if !matches!(end, End::Normal | End::Publish(PublishError::Paused)) {
        warn(format_args!("{} {end}", connection.client));
    }
}

impl Connection<'_> {
    fn run(&mut self) -> Result<!, End> {
        let opened = Instant::now();
        let mut inbox = Inbox::default();
        let mut last_request = opened;
        loop {
            self.publishing.poll()?;
            self.respond()?;
            let is_over = match &self.login {
                Login::Done(account) => {
                    account.is_revoked.load(Ordering::Relaxed) || last_request.elapsed() >= IDLE_TIMEOUT
                }
                _ => opened.elapsed() >= LOGIN_TIMEOUT,
            };
            if is_over || self.gateway.is_stopping.load(Ordering::SeqCst) {
                return Err(End::Normal);
            }
            // Backpressure: no more requests are read until the oldest Produce request is answered.
            if self.publishing.is_full() {
                self.publishing.wait(None, CHECK_INTERVAL)?;
                continue;
            }
            // A client without a login gets no share of the memory for large requests.
            let limit = if matches!(self.login, Login::Done(_)) { REQUEST_BYTES_MAX } else { SMALL_BYTES };
            match inbox.receive(&mut self.socket, limit, &self.gateway.requests) {
                Ok(Received::Request(bytes, share)) => {
                    self.handle(&bytes, share)?;
                    last_request = Instant::now();
                }
                Ok(Received::Nothing) => {
                    self.publishing
                        .wait(Some(&mut Readable::new(&self.socket) as &mut dyn Client), CHECK_INTERVAL)?;
                }
                Ok(Received::NoMemory) => self.publishing.wait(None, MEMORY_PAUSE)?,
                Err(InboxError::Closed) => return Err(End::Normal),
                Err(error) => return Err(End::Inbox(error)),
            }
        }
    }

    fn respond(&mut self) -> io::Result<()> {
        self.publishing.respond(|mut w, batches| {
            response::produce(&mut w, batches);
            send(&mut self.socket, w)
        })
    }

    fn finish_batches(&mut self) -> Result<(), End> {
        self.publishing.finish_all()?;
        Ok(self.respond()?)
    }

    fn handle(&mut self, bytes: &[u8], share: Option<Share>) -> Result<(), End> {
        if let Login::Begun { is_raw: true } = self.login {
            self.log_in(bytes)?;
            // A token without a header gets an empty response without a header.
            return Ok(send(&mut self.socket, Writer::new(0))?);
        }

        count(&self.gateway.counts.requests, 1);
        let mut reader = Reader::new(bytes);
        let header = Header::decode(&mut reader).map_err(RequestError::from)?;
        // The first request replaces the placeholder from `serve` with the client's id.
        if self.client.starts_with("a client") {
            self.client = format!("client '{}' at {}", shown(header.client_id), self.host);
        }
        let request = Request::decode(&header, &mut reader)?;
        let mut w = header.begin_response();

        let is_check = request == Request::ApiVersions && header.client_id == CHECK_CLIENT_ID;
        if self.needs_tls && !self.socket.uses_tls() && !is_check {
            return Err(End::NoTls);
        }
        if let (Request::Produce(produce), Login::Done(account)) = (&request, &self.login) {
            return Ok(self.publishing.start(account, &self.client, produce, w, share)?);
        }

        self.finish_batches()?;
        // A failed login closes the connection, but only after the client has got its response.
        let mut result = Ok(());
        // The memory of a response counts until the client has taken it.
        let mut _share = None;
        match (request, &self.login) {
            (Request::ApiVersions, _) => response::api_versions(&mut w),
            (Request::SaslHandshake { mechanism }, _) => {
                result = self.begin_login(mechanism, header.version, &mut w)
            }
            (Request::SaslAuthenticate { token }, Login::Begun { .. }) => {
                result = self.log_in(token);
                let refusal = |_| Code::SaslAuthenticationFailed.because("wrong name or password");
                response::sasl_authenticate(&mut w, &result.as_ref().copied().map_err(refusal));
            }
            (Request::Fetch(fetch), Login::Done(account)) => {
                let (mut partitions, share) = self.fetching.answer(account, &fetch);
                response::fetch(&mut w, &mut partitions);
                _share = Some(share);
            }
            (Request::Metadata { topics, creates_topics }, Login::Done(account)) => {
                let metadata = topics::metadata(self.gateway, account, topics.as_deref(), creates_topics);
                response::metadata(&mut w, &metadata.map_err(End::List)?);
            }
            (request, Login::Done(account)) => self.answer(account, request, header.client_id, &mut w),
            _ => return Err(End::NoLogin),
        }
        send(&mut self.socket, w)?;
        result
    }

    fn begin_login(&mut self, mechanism: &str, version: i16, w: &mut Writer) -> Result<(), End> {
        match (&self.gateway.access, &self.login) {
            (Access::Anonymous(_), _) => {
                response::sasl_handshake(w, Some(Code::UnsupportedSaslMechanism), &[]);
                Err(End::UnwantedLogin)
            }
            (_, Login::Missing) if mechanism == PLAIN => {
                self.login = Login::Begun { is_raw: version == 0 };
                response::sasl_handshake(w, None, &[PLAIN]);
                Ok(())
            }
            (_, Login::Missing) => {
                response::sasl_handshake(w, Some(Code::UnsupportedSaslMechanism), &[PLAIN]);
                Err(End::NoLogin)
            }
            _ => {
                response::sasl_handshake(w, Some(Code::IllegalSaslState), &[PLAIN]);
                Err(End::Normal)
            }
        }
    }

    fn log_in(&mut self, token: &[u8]) -> Result<(), End> {
        let Access::Logins(logins) = &self.gateway.access else { return Err(End::UnwantedLogin) };
        let account = logins.check(token).inspect_err(|_| std::thread::sleep(REFUSAL_PAUSE));
        self.login = Login::Done(account.map_err(End::WrongPassword)?);
        Ok(())
    }

    /// Answers a request that doesn't depend on earlier ones of this connection.
    fn answer(&self, account: &Arc<Account>, request: Request<'_>, client_id: &str, w: &mut Writer) {
        let gateway = self.gateway;
        let change = |timeout_ms, only_validates| topics::Change {
            gateway,
            account,
            accepted: self.accepted,
            timeout_ms,
            only_validates,
        };
        match request {
            Request::CreateTopics { topics, timeout_ms, only_validates } => {
                response::create_topics(w, &change(timeout_ms, only_validates).create_topics(&topics));
            }
            Request::CreatePartitions { counts, timeout_ms, only_validates } => {
                response::create_topics(w, &change(timeout_ms, only_validates).create_partitions(&counts));
            }
            Request::DeleteTopics { topics, timeout_ms } => {
                response::delete_topics(w, &change(timeout_ms, false).delete_topics(&topics));
            }
            Request::DescribeConfigs(queries) => {
                response::describe_configs(w, &topics::describe_configs(gateway, account, &queries));
            }
            Request::AlterConfigs { resources, only_validates } => {
                response::alter_configs(
                    w,
                    &topics::alter_configs(gateway, account, &resources, only_validates),
                );
            }
            Request::ListOffsets(partitions) => {
                response::list_offsets(w, &mut list_offsets(account, &partitions))
            }
            Request::InitProducerId { is_transactional: true } => {
                response::init_producer_id(w, Err(self.refuse_transactions().code));
            }
            Request::InitProducerId { .. } => {
                // A random id needs no coordination between gateways. The shift keeps it from being negative.
                response::init_producer_id(w, Ok((gateway.cluster.random() >> 1).cast_signed()))
            }
            Request::FindCoordinator { is_transactional: true, .. } => {
                response::find_coordinator(w, &Err(self.refuse_transactions()));
            }
            Request::FindCoordinator { group, .. } => {
                response::find_coordinator(w, &Ok(gateway.brokers.choose(group)))
            }
            request => self.answer_for_group(account, request, client_id, w),
        }
    }

    fn answer_for_group(
        &self,
        account: &Arc<Account>,
        request: Request<'_>,
        client_id: &str,
        w: &mut Writer,
    ) {
        let groups = Groups { gateway: self.gateway, account };
        let coordinator = &self.gateway.coordinator;
        match request {
            Request::JoinGroup(join) => {
                let name = groups.resolve(join.caller.group);
                response::join_group(
                    w,
                    name.and_then(|name| coordinator.join(account, &name, &join, client_id, self.host)),
                );
            }
            Request::SyncGroup(caller, assignments) => {
                let name = groups.resolve(caller.group);
                response::sync_group(w, name.and_then(|name| coordinator.sync(&name, &caller, &assignments)));
            }
            Request::Heartbeat(caller) => {
                let name = groups.resolve(caller.group);
                response::heartbeat(w, name.and_then(|name| coordinator.heartbeat(&name, &caller)));
            }
            Request::LeaveGroup(members) => {
                let left = members
                    .into_iter()
                    .map(|it| (it, groups.resolve(it.group).and_then(|name| coordinator.leave(&name, &it))));
                response::leave_group(w, &left.collect::<Vec<_>>());
            }
            Request::OffsetCommit(caller, offsets) => {
                response::offset_commit(w, &mut groups.commit(&caller, &offsets))
            }
            Request::OffsetFetch { group, partitions } => {
                let mut offsets = groups.fetch(group, partitions.as_deref());
                response::offset_fetch(w, &mut offsets);
            }
            Request::ListGroups => response::list_groups(w, groups.list()),
            Request::DescribeGroups(ids) => {
                // A description can be large, so a request can't have it several times.
                let ids: BTreeSet<&str> = ids.into_iter().collect();
                response::describe_groups(w, ids.into_iter().map(|id| (id, groups.describe(id))).collect());
            }
            Request::DeleteGroups(ids) => {
                response::delete_groups(
                    w,
                    &ids.iter().map(|id| (*id, groups.delete(id))).collect::<Vec<_>>(),
                );
            }
            // The callers have answered all others, except a second login.
            _ => {
                response::sasl_authenticate(
                    w,
                    &Err(Code::IllegalSaslState.because("no login is expected now")),
                );
            }
        }
    }

    fn refuse_transactions(&self) -> Refusal {
        let refusal = Refusal::of_transactions();
        warn(format_args!("{} is refused: {refusal}", self.client));
        refusal
    }
}

fn send(socket: &mut Socket, response: Writer) -> io::Result<()> {
    response.finish().into_iter().try_for_each(|part| socket.write_all(&part))
}
