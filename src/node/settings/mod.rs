//! The table of all settings of a node except `nodes`. Everything else follows from it: the structs below, how the module `config` reads,
//! checks and writes settings, the environment variables, and `example.toml`.
//!
//! A row is `"key" field: type = default, format, "help";`. The format says how the value is written, and which values are
//! valid. Checks of several settings together are in `src/node/config/validate.rs`. A setting that most nodes don't need has
//! `example "value"` before its help. Files contain it only if its value is not the default.

mod define;
mod format;
mod types;

use std::net::SocketAddr;
use std::path::PathBuf;

pub use self::define::{Row, Section, rows};
use self::define::{row, settings};
use self::format::{
    CoreOrNode, Cores, Duration, FilePath, ListenAddress, Name, OneOf, Optional, Secret, TrueOrFalse,
};
pub use self::format::{Format, Integer, RawValue, Size, check_port, parse_core_range};
pub use self::types::{
    IdleStrategy, LogFormat, NodeAddresses, ServiceCommand, ServicePlace, ThreadingMode, Token,
};
use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::NodeId;
use tercet_core::base::limits::{
    CLUSTER_VERSION_FIRST, CLUSTER_VERSION_MAX, ENTRY_BYTES_MAX, NODE_ID_MAX, SEGMENT_BYTES_MAX,
    SEGMENT_BYTES_MIN, SHARED_RING_BYTES, WRITES_MAX,
};
use tercet_core::entry::{BatchLimits, Durability};
use tercet_core::net::CredentialFiles;

const HOUR_NS: u64 = 3_600 * NS_PER_S;
const YEAR_NS: u64 = 366 * 24 * HOUR_NS;

/// A configuration file with all settings.
pub const EXAMPLE: &str = include_str!("example.toml");

settings! {
    /// The settings of a node. Read them with [`Settings::from_file`] or [`Settings::from_toml`].
    ///
    /// Only the lines before `[batch]` are required; the values below them are the defaults.
    ///
    /// ```
    /// let settings = tercet::Settings::from_toml(r#"
    #[doc = include_str!("example.toml")]
    /// "#)?;
    /// # Ok::<(), tercet::NodeError>(())
    /// ```
    Settings {
        // `cluster`, `node_id` and `data_dir` have no defaults: their values here are for the example file.
        "cluster" cluster: String = "demo".to_owned(), Name(1), "the cluster's name";
        "token" token: Token = Token::default(), Secret, example "secret",
            "counts only for format and restore: nodes with another name or token are refused";
        "node_id" node_id: NodeId = NodeId(1), Integer(1..=NODE_ID_MAX as u64), "this node; or --node-id";
        "data_dir" data_dir: PathBuf = PathBuf::from("data/1"), FilePath, "or --data-dir";
        "cluster_version_max" cluster_version_max: u32 = CLUSTER_VERSION_MAX,
            Integer(CLUSTER_VERSION_FIRST as u64..=CLUSTER_VERSION_MAX as u64), example 10,
            "don't change formats yet, so that you can downgrade; default: the newest version";
        "log_format" log_format: LogFormat = LogFormat::Text,
            OneOf(&[("text", LogFormat::Text), ("json", LogFormat::Json)]), example "json",
            "messages on stderr, with the role and the term of the node; default: \"text\"";
    }

    [listen] ListenSettings, "where this node listens; default: at its own addresses above" {
        "client" client: Option<SocketAddr> = None, Optional(ListenAddress), example "0.0.0.0:9001",
            "(at all addresses of the machine, for host names other than localhost)";
        "peer" peer: Option<SocketAddr> = None, Optional(ListenAddress), example "0.0.0.0:9101", "";
        "shared_memory" shared_memory_bytes: Option<usize> = None, Optional(Size(SHARED_RING_BYTES)), example "256KiB",
            "for each direction of a client that spins on this machine: 4KiB to 4MiB; default: off";
    }

    #[derive(Copy)]
    [batch] BatchSettings, "events are replicated in batches" {
        "events_max" events_max: usize = BatchLimits::default().events_max, Integer(1..=WRITES_MAX as u64),
            "a batch ends at the latest with this many events,";
        "bytes_max" bytes_max: usize = BatchLimits::default().bytes_max, Size(1 << 10..=ENTRY_BYTES_MAX as u64),
            "with this size,";
        "delay_max" delay_max_ns: u64 = BatchLimits::default().delay_max_ns, Duration(0..=NS_PER_S),
            "or after this time";
    }

    [log] LogSettings, "" {
        "durability" durability: Durability = Durability::Disk,
            OneOf(&[("disk", Durability::Disk), ("memory", Durability::Memory)]),
            "acknowledge events that a majority has flushed (\"disk\"), or only written (\"memory\")";
        "segment_bytes" segment_bytes: u64 = 64 << 20, Size(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX),
            "size of a log file: 8MiB to 2GiB";
        // `config` also checks that it isn't less than a segment.
        "retention_bytes" retention_bytes: Option<u64> = None, Optional(Size(0..=u64::MAX)), example "10GiB",
            "delete the oldest entries beyond this size; default: keep all";
        "retention_age" retention_age_ns: Option<u64> = None, Optional(Duration(NS_PER_S..=u64::MAX)),
            example "7d", "delete events that are older; default: keep all";
        "retention_slack_bytes" retention_slack_bytes: Option<u64> = None, Optional(Size(0..=u64::MAX)),
            example "1GiB", "keep this much more for nodes and consumers that are behind; default: 4 segments";
        "retention_slack_age" retention_slack_age_ns: Option<u64> = None, Optional(Duration(NS_PER_S..=u64::MAX)),
            example "1d", "keep events this much longer for them; default: retention_age";
        "trimmed_segments" recycles_segments: bool = true, OneOf(&[("recycle", true), ("unlink", false)]),
            "reuse the files of deleted entries, or \"unlink\" them";
    }

    #[derive(Copy)]
    [election] ElectionSettings, "" {
        "heartbeat_interval" heartbeat_interval_ns: u64 = 50 * NS_PER_MS, Duration(NS_PER_MS..=60 * NS_PER_S),
            "between two heartbeats of the leader";
        "missed_heartbeats" missed_heartbeats: u32 = 3, Integer(1..=1000),
            "after this many silent intervals, the others elect a new leader";
        "disk_stall_limit" disk_stall_limit_ns: u64 = 500 * NS_PER_MS, Duration(NS_PER_MS..=HOUR_NS),
            "a leader whose disk hangs for this long is replaced";
    }

    [producers] ProducerSettings, "" {
        "window" window_ns: u64 = 24 * HOUR_NS, Duration(NS_PER_MS..=100 * YEAR_NS),
            "after this idle time, a producer is inactive: its offsets are forgotten";
        "max" max: u32 = 100_000, Integer(1..=10_000_000), "maximum number of active producers";
        "names_max" names_max: u32 = 100_000, Integer(1..=1_000_000),
            "maximum number of names: all producers, active or not, and consumers";
    }

    [tables] TableSettings, "" {
        "bytes_max" bytes_max: u64 = 256 << 20, Size(1..=u64::MAX),
            example "1GiB", "all keys and values, and 100 bytes for each row; beyond it, the leader refuses puts; default: 256MiB";
    }

    [threads] ThreadSettings, "" {
        "mode" mode: ThreadingMode = ThreadingMode::Auto,
            OneOf(&[
                ("auto", ThreadingMode::Auto),
                ("shared", ThreadingMode::Shared),
                ("dedicated", ThreadingMode::Dedicated),
            ]),
            "\"shared\": one thread for most of the work; \"dedicated\": one for each agent";
        // In the order of the threads. `dedicated`: batcher, log writer, dispatcher, sender and ack receiver of each peer,
        // delivery, conductor, reader. `shared`: shared thread, log writer, reader, and with a certificate the conductor. Threads
        // without a core are not pinned.
        "cores" cores: Vec<usize> = Vec::new(), Cores, "pin the threads to these CPU cores";
        // The threads of the reader and the conductor always park. So does the log writer's, unless it has its own core.
        "idle" idle: IdleStrategy = IdleStrategy::Park,
            OneOf(&[
                ("park", IdleStrategy::Park),
                ("backoff", IdleStrategy::Backoff),
                ("spin", IdleStrategy::Spin),
            ]),
            "idle threads sleep (\"park\") or spin (\"spin\"); with \"backoff\" they spin, then sleep";
        "service" service: Option<ServicePlace> = None, Optional(CoreOrNode), example 3,
            "a core on which the service idles like that, or \"node\": the node's thread runs it; default: its thread sleeps";
    }

    [limits] LimitSettings, "" {
        "connections_max" connections_max: u32 = 1024, Integer(1..=60_000), "client connections";
        "service_state_bytes_max" service_state_bytes_max: u64 = 4 << 30, Size(1..=u64::MAX),
            example "16GiB", "the state of a service in its own process, which the node copies for each snapshot; default: 4GiB";
    }

    [security] SecuritySettings, "accept only programs with a certificate of this cluster; see `tercet certs`" {
        "tls_cert" tls_cert: Option<PathBuf> = None, Optional(FilePath), example "node.pem",
            "this node's certificate, its key and the CA";
        "tls_key" tls_key: Option<PathBuf> = None, Optional(FilePath), example "node-key.pem",
            "the key, if it has its own file";
        "tls_ca" tls_ca: Option<PathBuf> = None, Optional(FilePath), example "ca.pem",
            "the CA, if it has its own file";
        "clients" clients: Option<PathBuf> = None, Optional(FilePath), example "clients.toml",
            "what each client may do; default: only the nodes' own certificates work";
        "allow_plaintext" allow_plaintext: bool = false, TrueOrFalse, example true,
            "let other machines connect without TLS, and do everything";
    }

    [http] HttpSettings, "health checks and metrics: /livez, /readyz, /metrics; default: off" {
        "listen" listen: Option<SocketAddr> = None, Optional(ListenAddress), example "127.0.0.1:9201", "";
    }
}

impl BatchSettings {
    pub const fn limits(&self) -> BatchLimits {
        let Self { events_max, bytes_max, delay_max_ns } = *self;
        BatchLimits { events_max, bytes_max, delay_max_ns }
    }
}

impl SecuritySettings {
    /// `None`: the node has no certificate.
    pub fn credential_files(&self) -> Option<CredentialFiles> {
        Some(CredentialFiles::new(self.tls_cert.clone()?, self.tls_key.clone(), self.tls_ca.clone()))
    }
}
