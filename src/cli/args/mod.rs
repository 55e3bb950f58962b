//! The arguments of every command.

mod bench;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

pub use self::bench::{BenchCommand, BenchOptions, CompareOptions, Rate};
use crate::base::limits::NODE_ID_MAX;
use crate::base::units::{parse_duration_ns, parse_size_bytes};
use crate::cli::ids::IdsOptions;
use crate::cli::place::parse_end_time;
use crate::cli::query::QueryOptions;
use crate::cli::web::parse_origin;
use clap::{Args, Parser, Subcommand, ValueEnum};

/// A replicated, durable event log: stores events in the same order on several nodes.
#[derive(Parser)]
#[command(name = "tercet", version, about, max_term_width = 110)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand)]
pub enum Command {
    /// Try Tercet in under a minute: start three nodes, publish events, kill the leader, check the result
    Demo(DemoOptions),
    /// Run a local test cluster until Ctrl-C
    Dev(DevOptions),
    /// Prepare the data directory of a new node
    Format(FormatOptions),
    /// Run one node
    Node(RunOptions),
    /// Publish events, one for each input line
    Publish(PublishOptions),
    /// Print committed events in order
    Subscribe(SubscribeOptions),
    /// Ask the service that runs in the nodes, and print its answer
    Query(QueryOptions),
    /// Show the state of each node (exit code 3 if the cluster cannot store events)
    Status(StatusOptions),
    /// Show the nodes, the load and the latency of the cluster, live
    Top(TopOptions),
    /// Serve a page for browsers, and HTTP for programs
    Web(WebOptions),
    /// Transfer leadership to another node
    Transfer(TransferOptions),
    /// Show or change the members of the cluster
    Member {
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Show the topics
    Topic {
        #[command(subcommand)]
        command: TopicCommand,
    },
    /// Show the producers, or delete one
    Producer {
        #[command(subcommand)]
        command: ProducerCommand,
    },
    /// Show how many ids of events the cluster remembers, or change the limit
    Ids(IdsOptions),
    /// Show the consumers and how far they are behind, or change one
    Consumer {
        #[command(subcommand)]
        command: ConsumerCommand,
    },
    /// Copy the log of a running cluster
    Backup(BackupOptions),
    /// Prepare the data directory of a node of a new cluster that begins with a backup
    Restore(RestoreOptions),
    /// Create certificates for the nodes and clients of a cluster
    Certs(CertsOptions),
    /// Measure throughput and latency
    Bench(BenchOptions),
    /// Measure this machine: the latency to expect, what limits it, and what to change
    Doctor(DoctorOptions),
    /// Check or print the settings of a node
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Check or print the log files of a stopped node
    Log {
        #[command(subcommand)]
        command: LogCommand,
    },
    /// Print a completion script for your shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write the manual pages to a directory
    #[command(hide = true)]
    Man {
        /// The directory
        dir: PathBuf,
    },
}

#[derive(Args)]
#[command(
    after_help = "It changes nothing, but writes to the disk for about 2 seconds. That slows a node that runs there."
)]
pub struct DoctorOptions {
    /// Configuration file of the node. Without it, only the disk and this machine are measured
    #[arg(long, env = "TERCET_CONFIG")]
    pub config: Option<PathBuf>,
    /// Node id; overrides node_id in the configuration file
    #[arg(long)]
    pub node_id: Option<u16>,
    /// Directory on the disk to measure. Default: data_dir in the configuration file, or the current directory
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Subcommand)]
pub enum ConfigCommand {
    /// Check the settings of a node, or of all nodes if there is no node id, and the files of `[security]`
    Check(ConfigOptions),
    /// Print all settings of a node, with the defaults
    Show(ShowOptions),
    /// Print a configuration file with all settings and what they mean
    Example,
}

#[derive(Args)]
pub struct ConfigOptions {
    #[command(flatten)]
    pub node: NodeOptions,
}

#[derive(Args)]
pub struct ShowOptions {
    #[command(flatten)]
    pub node: NodeOptions,
    /// Also print where each value comes from
    #[arg(long)]
    pub origin: bool,
}

#[derive(Subcommand)]
pub enum LogCommand {
    /// Check all log files for damage
    Verify(LogOptions),
    /// Check all log files and print every entry
    Dump(LogOptions),
    /// Check all log files and print the committed events, like `subscribe --json`
    Export(ExportOptions),
}

#[derive(Args)]
pub struct DemoOptions {
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
    /// Keep the data directories and print where they are
    #[arg(long)]
    pub keep: bool,
    /// Duration of the load
    #[arg(long, default_value = "8s", value_parser = parse_duration, hide = true)]
    pub load: Duration,
}

#[derive(Args)]
pub struct DevOptions {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=7))]
    pub nodes: u16,
    /// Directory for the nodes' data. It is kept after exit. Default: a temporary directory, which is deleted after Ctrl-C
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Client port of node 1; the other nodes use the next ports. Peer ports are 100 higher
    #[arg(long, default_value_t = 9001, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub base_port: u16,
    /// When an event counts as stored: flushed to disk, or in memory. Default: disk
    #[arg(long, value_parser = ["disk", "memory"])]
    pub durability: Option<String>,
    /// Threading mode. Default: auto
    #[arg(long, value_parser = ["auto", "shared", "dedicated"])]
    pub threads: Option<String>,
    /// Accept only programs with a certificate. The directory `certs` in the data directory gets them
    #[arg(long)]
    pub tls: bool,
}

#[derive(Args)]
pub struct NodeOptions {
    /// Configuration file (TOML)
    #[arg(long, env = "TERCET_CONFIG")]
    pub config: PathBuf,
    /// Node id; overrides node_id in the configuration file
    #[arg(long)]
    pub node_id: Option<u16>,
    /// Data directory; overrides data_dir in the configuration file
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
}

#[derive(Args, Default)]
pub struct TlsOptions {
    /// This client's certificate, for clusters with certificates. `tercet certs` creates it
    #[arg(long, env = "TERCET_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// The certificate's key, if it is in another file
    #[arg(long, env = "TERCET_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// The CA of the cluster, if it is in another file
    #[arg(long, env = "TERCET_TLS_CA", value_name = "FILE", requires = "tls_cert")]
    pub tls_ca: Option<PathBuf>,
}

#[derive(Args)]
pub struct BackupOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// New or empty directory for the copy
    #[arg(long)]
    pub output: PathBuf,
    /// Give up if no node answers for this long
    #[arg(long, default_value = "30s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub struct RestoreOptions {
    /// Directory of the backup. If a majority of the nodes is lost: the data directory of a stopped node
    #[arg(long)]
    pub input: PathBuf,
    #[command(flatten)]
    pub node: NodeOptions,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
#[command(
    after_help = "The first run creates the CA: ca.pem and ca-key.pem. Each other file contains a certificate, its key and the \
CA.\nExisting files are kept, so run it again after you have added a node."
)]
pub struct CertsOptions {
    /// Directory of the CA and of all certificates that it issues
    #[arg(long)]
    pub output: PathBuf,
    /// Configuration file of the cluster. Each of its nodes gets a certificate
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Name of a client that gets a certificate
    #[arg(long, value_parser = parse_client)]
    pub client: Option<String>,
    /// Time until new certificates expire, in days
    #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..))]
    pub days: u32,
    /// Also replace existing certificates, but never the CA
    #[arg(long)]
    pub renew: bool,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub struct FormatOptions {
    #[command(flatten)]
    pub node: NodeOptions,
    /// The node joins an existing cluster, of which another node in [[nodes]] must run
    #[arg(long)]
    pub join: bool,
}

#[derive(Args)]
#[command(
    after_help = "SIGINT, SIGTERM and a closed terminal stop the node cleanly. A second SIGINT or SIGTERM stops it \
immediately. Without a terminal or under nohup, SIGHUP is ignored. A script's background jobs ignore SIGINT."
)]
pub struct RunOptions {
    #[command(flatten)]
    pub node: NodeOptions,
    /// DANGER: may permanently lose acknowledged events. Use only if the node's error message tells you to
    #[arg(long)]
    pub accept_loss: bool,
    /// Exit when the parent process exits
    #[arg(long, hide = true)]
    pub die_with_parent: bool,
}

/// The sequence number of the first line that `publish` sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FirstSequence {
    Number(u64),
    /// The one after the last stored event of the producer.
    Next,
}

/// What the lines of the input are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum InputFormat {
    Lines,
    Json,
}

#[derive(Args)]
#[command(
    after_help = "Each line is an event, without its newline and without a byte order mark. The CR of a Windows line end stays.\n\
With --input-format json, each line is an object as `subscribe --json` prints it. It has `topic`, either `body` or `body_base64`, \
and optionally `attributes`, `timestamp_unix_ns` and `priority`. To copy events:\n\n  \
  tercet subscribe --json --until-end | tercet publish --input-format json --servers …\n\n\
The cluster stores each sequence number of a producer only once, over all topics and runs:\n\
- If you repeat a command with the same --producer, no event is stored twice.\n\
- If the file has grown, the same command adds the new lines. While a program writes to it, also use --complete-lines.\n\
- Other new lines need --first-sequence next. If you repeat such a command, for example after a crash, its lines can be stored \
twice."
)]
pub struct PublishOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Topic of the events. With --input-format json, it replaces the topics in the input
    #[arg(long, required_unless_present_any = ["input_format", "json"])]
    pub topic: Option<String>,
    /// Input file, or - for standard input
    #[arg(long, default_value = "-")]
    pub input: PathBuf,
    /// Format of the input: each line is the body of an event, or an event as `subscribe --json` prints it. Default: lines
    #[arg(long, value_name = "FORMAT")]
    pub input_format: Option<InputFormat>,
    /// Take the attribute `key` from this field of each body, which is a JSON object. It can be a path, such as customer.id. Empty
    /// lines are skipped. Shared consumers keep the order of each key
    #[arg(long, value_name = "FIELD")]
    pub key: Option<String>,
    /// Take the id from this field, as for --key. An event is not stored if a recent one has the same topic and id
    #[arg(long, value_name = "FIELD")]
    pub id: Option<String>,
    /// If a known id comes with another body, keep the first event, count the line, and continue. Otherwise that is an error
    #[arg(long)]
    pub keep_first: bool,
    /// Leave out a last line without a newline, because it may still be written. Repeat the command to publish it later
    #[arg(long)]
    pub complete_lines: bool,
    /// Keep all bytes of each line, in any encoding
    #[arg(long)]
    pub raw: bool,
    /// Name of the producer. With a name you can safely repeat the command: no event is stored twice. Default: a random name
    #[arg(long)]
    pub producer: Option<String>,
    /// Sequence number of the first line; next to add new lines to a known producer
    #[arg(long, value_name = "N|next", default_value = "1", value_parser = parse_first_sequence)]
    pub first_sequence: FirstSequence,
    /// Maximum number of events that are sent but not yet acknowledged. Default: 16384
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub window: Option<u32>,
    /// Events per second, on average. Default: as fast as possible
    #[arg(long, value_parser = parse_rate)]
    pub rate: Option<f64>,
    /// Give up if no event is acknowledged for this long (exit code 3)
    #[arg(long, default_value = "30s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Write a line `sequence offset` to this file for each acknowledged event. Offset 0: the cluster had the event, but has
    /// forgotten its offset
    #[arg(long)]
    pub ack_log: Option<PathBuf>,
    /// Print the result as one JSON object. Without --topic and --input-format, the input is JSON too
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
#[command(
    after_help = "With --json, an event that is not UTF-8 has `body_base64` instead of `body`. `attributes` are pairs of a name and a \
value; a value is {\"text\": …} or {\"base64\": …}.\n\n\
With --consumer, an event is done when the reader has taken it from the pipe, or when it is written to a file.\n\
The position is stored once a second, after 500 events, and at the end:\n\
- If the reader ends early, as `head` does, the events since the stored position come again.\n\
- A reader can take more events than it uses, and they may count as done. So a script that fails at an event can lose it. Use \
--confirm, or --count to get only some events.\n\
- After a full disk, events since the stored position come again. Before you continue in the same file, remove \
its incomplete last line.\n\
- The position also passes events of other topics. So another --topic does not bring back older events. For that, use \
`tercet consumer reset`.\n\n\
With --confirm, an event is done when your program has written a line to stdin. Any line confirms, so write one after each event, and \
nothing else. If the program ends, the event comes again. Events with several lines need --json. In bash:\n\n  \
coproc tercet subscribe --consumer mailer --confirm\n  \
while IFS= read -r order <&3; do\n      \
send_mail \"$order\" || exit\n      \
echo >&4\n  \
done 3<&\"${COPROC[0]}\" 4>&\"${COPROC[1]}\"\n  \
wait $!"
)]
pub struct SubscribeOptions {
    /// Client addresses, comma-separated. With one address, only that node is read
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Where to start: earliest, latest (only new events), an offset, a program's position, or a time such as 2026-12-17T06:00:00Z,
    /// -10m or @1797487200.
    /// If the time is in the future, the command waits for it [default: earliest]
    #[arg(long, allow_hyphen_values = true)]
    pub from: Option<String>,
    /// Fail if retention has deleted events from the time in --from on. Otherwise that is only a warning
    #[arg(long, requires = "from")]
    pub strict: bool,
    /// Continue where the consumer with this name stopped, on whatever machine. The cluster stores its position. A new consumer
    /// starts at --from. While another program uses the name, this one waits
    #[arg(long, value_name = "NAME")]
    pub consumer: Option<String>,
    /// Divide the events with all programs that share this consumer. Events with the same attribute `key` keep their order.
    /// Not with --until-end or another end: a worker can always get more partitions
    #[arg(long, requires = "consumer", conflicts_with_all = ["until_end", "until_time", "until_offset"])]
    pub share: bool,
    /// After each event, wait for a line on stdin. Only then is the event done, and the next one printed
    #[arg(long, requires = "consumer")]
    pub confirm: bool,
    /// Topic, or a prefix that ends in *. Repeat it for up to 32
    #[arg(long, default_value = "*")]
    pub topic: Vec<String>,
    /// Stop after this many events
    #[arg(long)]
    pub count: Option<u64>,
    /// Print the events that exist now, then stop
    #[arg(long)]
    pub until_end: bool,
    /// Stop before the first event that was written at this time or later
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_end_time, conflicts_with = "until_end")]
    pub until_time: Option<SystemTime>,
    /// Stop before the event with this offset. If it is in the future, wait for the events before it
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(u64).range(1..))]
    pub until_offset: Option<u64>,
    /// Print one JSON object per line
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub struct StatusOptions {
    /// Client addresses of the nodes to show, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Also show the slowest events of the last one to two minutes, and what they waited for
    #[arg(long)]
    pub slowest: bool,
    /// Exit with code 1 unless the service works on all these nodes. For upgrades, not for readiness probes
    #[arg(long)]
    pub check_service: bool,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub struct TopOptions {
    /// Client addresses of the nodes to show, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Time between two updates
    #[arg(long, default_value = "1s", value_parser = parse_timeout)]
    pub interval: Duration,
    /// Print one frame as text
    #[arg(long)]
    pub once: bool,
}

#[derive(Args)]
#[command(
    after_help = "All users have the permissions of --tls-cert. For users with other permissions, start another `tercet web`.\n\
It serves no TLS. For other machines, put a proxy with TLS in front of it, and name the proxy's address with --allow-origin."
)]
pub struct WebOptions {
    /// Client addresses of the nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Address for browsers and programs. If other machines can reach it, it needs --token-file
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8080")]
    pub listen: SocketAddr,
    /// Also accept events
    #[arg(long)]
    pub allow_publish: bool,
    /// Accept requests of the pages at this address, such as https://log.example.com. Can be repeated
    #[arg(long, value_name = "URL", value_parser = parse_origin)]
    pub allow_origin: Vec<String>,
    /// File with a token that each client must send, as `Authorization: Bearer TOKEN`. Browsers ask for it as a password
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

#[derive(Args)]
pub struct TransferOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Id of the new leader
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub to: u16,
    /// Give up after this long
    #[arg(long, default_value = "5s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Subcommand)]
pub enum MemberCommand {
    /// Show all members and their replication state
    List(MemberListOptions),
    /// Add a node. It gets a vote once it has caught up. Prepare it with `tercet format --join`
    Add(MemberAddOptions),
    /// Remove a node. If it leads, another one takes over first
    Remove(MemberPromoteOptions),
    /// Promote a learner (non-voting node) to voter once it has caught up
    Promote(MemberPromoteOptions),
    /// Accept a node whose data directory was lost and formatted again. It gets a vote once it has caught up
    Replace(MemberReplaceOptions),
}

#[derive(Args)]
pub struct MemberListOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Give up after this long
    #[arg(long, default_value = "5s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub struct MemberPromoteOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Id of the node
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODE_ID_MAX)))]
    pub node: u16,
    /// Give up after this long without progress
    #[arg(long, default_value = "30s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub struct MemberAddOptions {
    #[command(flatten)]
    pub promote: MemberPromoteOptions,
    /// Address for clients, as host:port
    #[arg(long)]
    pub client: String,
    /// Address for the other nodes, as host:port
    #[arg(long)]
    pub peer: String,
}

#[derive(Args)]
pub struct MemberReplaceOptions {
    #[command(flatten)]
    pub promote: MemberPromoteOptions,
    /// Id of the new data directory, as `tercet format` printed it. Default: that of the running node
    #[arg(long, value_parser = parse_incarnation)]
    pub incarnation: Option<u128>,
}

#[derive(Subcommand)]
pub enum TopicCommand {
    /// Show the topics, ordered by name
    #[command(
        after_help = "Deleted events don't count. IDLE is the time since the last event. The cluster must have a leader.\n\
The leader counts the events, or the node in --servers if there is only one."
    )]
    List(TopicListOptions),
}

#[derive(Args)]
pub struct TopicListOptions {
    /// A topic, or a prefix that ends in *. Put it in quotes, such as 'orders.*'
    #[arg(default_value = "*")]
    pub filter: String,
    /// The same, as for other commands
    #[arg(long, conflicts_with = "filter", hide = true)]
    pub topic: Option<String>,
    #[command(flatten)]
    pub cluster: MemberListOptions,
}

#[derive(Subcommand)]
pub enum ProducerCommand {
    /// Show all producers with their next sequence numbers
    List(MemberListOptions),
    /// Delete a producer. If you publish its events again, they are stored a second time
    Delete(ProducerDeleteOptions),
}

#[derive(Args)]
pub struct ProducerDeleteOptions {
    /// Name of the producer
    pub name: String,
    #[command(flatten)]
    pub cluster: MemberListOptions,
}

const CONSUMER_COLUMNS: &str = "POSITION       first event that is not done\n\
EVENTS BEHIND  events from there to the end of the log, of all topics\n\
TIME BEHIND    time since the first of them was written; `deleted` if some of them were deleted, of any topic\n\
IDLE           time since the position was stored, or the consumer was opened\n\
ATTEMPTS       how often the consumer's next event was started and not finished\n\
WAITING        age of the oldest event of its own topics that it has not handled; `unknown` for programs of release 0.3.0, or over 800 bytes of filters\n\n\
A program that runs also passes events of other topics. One that is stopped does not, so it can be behind while nothing waits.\n\
A shared consumer shows its worst partition. `show` and `reset` also take one partition, such as 'mailer*7'.";

#[derive(Subcommand)]
pub enum ConsumerCommand {
    /// Show all consumers and how far they are behind
    #[command(after_help = CONSUMER_COLUMNS)]
    List(MemberListOptions),
    /// Show one consumer, and the programs that use it
    #[command(after_help = CONSUMER_COLUMNS)]
    Show(ConsumerOptions),
    /// Let a consumer continue somewhere else. A program that uses it gets an error, and must open it again
    Reset(ConsumerResetOptions),
    /// Delete a consumer. If a program opens it again, it is a new one
    Delete(ConsumerOptions),
    /// Publish the dead letters of a consumer again, to the topics where their events were
    #[command(
        after_help = "All consumers and subscribers of these topics receive the events again, not only this consumer.\n\
After an interruption, repeat the command: it publishes each event only once, even if that has several dead letters. An event that fails again becomes a new dead \
letter, and the next run publishes that one too. To leave some out, select the others with --offset."
    )]
    Retry(ConsumerRetryOptions),
}

#[derive(Args)]
pub struct ConsumerOptions {
    /// Name of the consumer
    pub name: String,
    #[command(flatten)]
    pub cluster: MemberListOptions,
}

#[derive(Args)]
pub struct ConsumerResetOptions {
    #[command(flatten)]
    pub consumer: ConsumerOptions,
    /// Where to continue: earliest, latest (only new events), an offset, a program's position, or a time
    #[arg(long, allow_hyphen_values = true)]
    pub to: String,
}

#[derive(Args)]
pub struct ConsumerRetryOptions {
    #[command(flatten)]
    pub consumer: ConsumerOptions,
    /// Only the dead letter at this offset
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub offset: Option<u64>,
}

fn parse_incarnation(text: &str) -> Result<u128, String> {
    match u128::from_str_radix(text, 16) {
        Ok(number) if number != 0 && text.len() == 32 => Ok(number),
        _ => Err("use the 32 hexadecimal digits that `tercet format` printed".to_owned()),
    }
}

#[derive(Args)]
pub struct LogOptions {
    /// Data directory of a stopped node
    #[arg(long)]
    pub data_dir: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub struct ExportOptions {
    /// Data directory of a stopped node
    #[arg(long)]
    pub data_dir: PathBuf,
    /// First offset [default: the first event in the files]
    #[arg(long, value_name = "OFFSET")]
    pub from: Option<u64>,
    /// Last offset [default: the last committed event]
    #[arg(long, value_name = "OFFSET")]
    pub to: Option<u64>,
}

/// Checks a client's name, which is a part of a DNS name and of a file name.
fn parse_client(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !(1..=63).contains(&name.len())
        || !name.chars().all(is_allowed)
        || name.starts_with('-')
        || name.ends_with('-')
    {
        return Err("use 1 to 63 of the characters a-z, 0-9 and -, without - at the ends".to_owned());
    }
    if name == "ca" || name == "ca-key" || name.starts_with("node-") {
        return Err(format!("{name}.pem is a file of the CA or of a node; choose another name"));
    }
    Ok(name.to_owned())
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_duration_ns(text).map(Duration::from_nanos).map_err(|error| error.to_string())
}

pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_duration(text)?;
    if timeout < Duration::from_millis(1) { Err("use at least 1ms".to_owned()) } else { Ok(timeout) }
}

fn parse_size(text: &str) -> Result<u64, String> {
    parse_size_bytes(text).map_err(|error| error.to_string())
}

fn parse_first_sequence(text: &str) -> Result<FirstSequence, String> {
    match text.parse() {
        Ok(0) => Err("0 is out of range; choose 1 or more".to_owned()),
        Ok(number) => Ok(FirstSequence::Number(number)),
        _ if text == "next" => Ok(FirstSequence::Next),
        _ => Err("use a number from 1, or next".to_owned()),
    }
}

fn parse_rate(text: &str) -> Result<f64, String> {
    match text.replace('_', "").parse::<f64>() {
        Ok(rate) if rate > 0.0 && rate.is_finite() => Ok(rate),
        _ => Err(format!("'{text}' is not a valid rate; use a number of events per second above 0")),
    }
}
