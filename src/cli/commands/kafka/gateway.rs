//! What all connections share.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::KafkaOptions;
use super::account::{Account, TIMEOUT};
use super::brokers::Brokers;
use super::budget::Budget;
use super::coordinator::Coordinator;
use super::history::History;
use super::log::warn;
use super::logins::Logins;
use super::pool::Pool;
use super::producers::Producers;
use crate::Subscriber;
use crate::cli::args::connect;
use crate::cli::terminal::exit::Failure;
use crate::kafka::ListenCert;

const REQUESTS_BYTES: usize = 64 << 20;
const RESPONSES_BYTES: usize = 32 << 20;
/// A subscriber closes if its client fetches nothing for so long.
const SUBSCRIBER_IDLE_MAX: Duration = Duration::from_secs(30);
/// Batches that are not committed so long after a signal are given up.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);
const STOP_CHECK: Duration = Duration::from_millis(5);

pub enum Access {
    /// All clients have this account.
    Anonymous(Arc<Account>),
    Logins(Box<Logins>),
}

pub struct Gateway {
    pub access: Access,
    pub allows_publish: bool,
    pub brokers: Brokers,
    pub coordinator: Coordinator,
    pub producers: Producers,
    /// By connection and topic.
    pub subscribers: Pool<(u64, String), Subscriber>,
    /// For large requests, until they are answered.
    pub requests: Budget,
    /// For the records of Fetch, until the client has taken them.
    pub responses: Budget,
    /// One connection at a time may hold a batch that has expanded to many megabytes.
    pub large_batch: Mutex<()>,
    /// Produce requests that have no response yet.
    pub unanswered: AtomicUsize,
    pub is_stopping: AtomicBool,
    listen_cert: Option<(PathBuf, Mutex<ListenCert>)>,
}

impl Gateway {
    /// `open_max` limits the publishers, and the subscribers.
    pub fn new(options: &KafkaOptions, open_max: usize, history: Arc<History>) -> Result<Self, Failure> {
        let brokers = Brokers::new(options)?;
        let cluster = connect::cluster(&options.servers, &options.tls, "tercet kafka", TIMEOUT)?;
        let read_cert = |file: &PathBuf| ListenCert::read(file).map(|cert| (file.clone(), Mutex::new(cert)));
        Ok(Self {
            access: match &options.logins {
                Some(file) => Access::Logins(Box::new(Logins::read(file, cluster, history)?)),
                None => Access::Anonymous(Arc::new(Account::new(cluster, history))),
            },
            allows_publish: options.allow_publish,
            brokers,
            coordinator: Coordinator::default(),
            producers: Producers::new(open_max),
            subscribers: Pool::new(open_max),
            requests: Budget::new(REQUESTS_BYTES),
            responses: Budget::new(RESPONSES_BYTES),
            large_batch: Mutex::default(),
            unanswered: AtomicUsize::new(0),
            is_stopping: AtomicBool::new(false),
            listen_cert: options.listen_cert.as_ref().map(read_cert).transpose().map_err(Failure::usage)?,
        })
    }

    pub fn listen_cert(&self) -> Option<ListenCert> {
        self.listen_cert.as_ref().map(|(_, cert)| cert.lock().clone())
    }

    /// Reads the files again, and removes what nobody uses. It doesn't wait for the cluster.
    pub fn tidy(&self) {
        if let Access::Logins(logins) = &self.access {
            logins.read_again();
        }
        if let Some((file, cert)) = &self.listen_cert {
            match ListenCert::read(file) {
                Ok(read) => *cert.lock() = read,
                Err(error) => warn(format_args!("{error}; the earlier certificate stays in use until then")),
            }
        }
        self.coordinator.tidy(&self.brokers);
        self.producers.tidy();
        self.subscribers.close_idle(|_, since| since.elapsed() >= SUBSCRIBER_IDLE_MAX);
    }

    /// Takes no more requests, and waits until the batches are answered.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        let started = Instant::now();
        while self.unanswered.load(Ordering::SeqCst) > 0 && started.elapsed() < STOP_TIMEOUT {
            std::thread::sleep(STOP_CHECK);
        }
        self.producers.pool.close_idle(|_, _| true);
    }
}
