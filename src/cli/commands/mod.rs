//! Lists the commands of `tercet`, and calls the chosen command. Each command defines its arguments in its own module, and imports no
//! other command.
//!
//! Only `tercet node` gets `disk` and `extend`. With them, the lab injects disk faults, and a program gives the node a service.

mod backup;
mod certs;
mod config;
mod consumer;
mod demo;
mod dev;
mod doctor;
mod format;
mod ids;
mod kafka;
mod lock;
mod log;
mod manual;
mod member;
mod node;
mod producer;
mod publish;
mod query;
mod service;
mod status;
mod subscribe;
mod table;
mod timer;
mod top;
mod topic;
mod transaction;
mod transfer;
mod web;

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use tercet_node::log::Disk;

use self::backup::{BackupOptions, RestoreOptions};
use self::certs::CertsOptions;
use self::config::ConfigCommand;
use self::consumer::ConsumerCommand;
use self::demo::DemoOptions;
use self::dev::DevOptions;
use self::doctor::DoctorOptions;
use self::format::FormatOptions;
use self::ids::IdsOptions;
use self::kafka::KafkaOptions;
use self::lock::LockOptions;
use self::lock::guard::GuardOptions;
use self::log::LogCommand;
use self::member::MemberCommand;
use self::node::RunOptions;
use self::producer::ProducerCommand;
use self::publish::PublishOptions;
use self::query::{CallOptions, QueryOptions};
use self::service::ServiceCommand;
use self::status::StatusOptions;
use self::subscribe::SubscribeOptions;
use self::table::TableCommand;
use self::timer::TimerCommand;
use self::top::TopOptions;
use self::topic::TopicCommand;
use self::transaction::TransactionOptions;
use self::transfer::TransferOptions;
use self::web::WebOptions;
use super::ExtendNode;
use super::bench::args::BenchOptions;
use super::terminal::exit::Outcome;
use super::terminal::output::stop_blocking_on_stderr;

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
    /// Read and write tables: a key-value store
    Table {
        #[command(subcommand)]
        command: TableCommand,
    },
    /// Store several events, rows and timers together or not at all (exit code 1 if a condition fails)
    Transaction(TransactionOptions),
    /// Show the delayed events, or cancel one
    Timer {
        #[command(subcommand)]
        command: TimerCommand,
    },
    /// Run a command while holding a lock that ends with its holder
    Lock(LockOptions),
    /// Run the command of `tercet lock`, and end it if the lock is not renewed
    #[command(hide = true)]
    LockGuard(GuardOptions),
    /// Publish a request for the service that runs in the nodes, and print its reply
    Call(CallOptions),
    /// Ask the service that runs in the nodes, and print its answer
    Query(QueryOptions),
    /// Show the state of each node (exit code 3 if the cluster cannot store events)
    Status(StatusOptions),
    /// Show the nodes, the load and the latency of the cluster, live
    Top(TopOptions),
    /// Serve a page for browsers, and HTTP for programs
    Web(WebOptions),
    /// Let Kafka clients publish and read
    Kafka(KafkaOptions),
    /// Transfer leadership to another node
    Transfer(TransferOptions),
    /// Manage the service that the nodes run, or replay it
    Service {
        #[command(subcommand)]
        command: ServiceCommand,
    },
    /// Show or change the members of the cluster
    Member {
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Show the topics, keep them for longer, or erase events
    Topic {
        #[command(subcommand)]
        command: TopicCommand,
    },
    /// Show the producers, or delete one
    Producer {
        #[command(subcommand)]
        command: ProducerCommand,
    },
    /// Show or change how long the cluster remembers the ids of events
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

pub fn run_command<D: Disk + Clone + 'static>(disk: &D, extend: ExtendNode, command: Command) -> Outcome {
    // A blocked stderr must not keep a failed server alive, or a lock.
    let is_server =
        matches!(command, Command::Dev(_) | Command::Node(_) | Command::Web(_) | Command::Kafka(_));
    let is_lock = matches!(command, Command::Lock(_) | Command::LockGuard(_));
    if is_server || is_lock {
        stop_blocking_on_stderr();
    }

    match command {
        Command::Demo(options) => demo::run(&options),
        Command::Dev(options) => dev::run(&options),
        Command::Format(options) => format::run(&options),
        Command::Node(options) => node::run(disk, extend, &options),
        Command::Publish(options) => publish::run(&options),
        Command::Subscribe(options) => subscribe::run(&options),
        Command::Table { command } => table::run(&command),
        Command::Transaction(options) => transaction::run(&options),
        Command::Timer { command } => timer::run(&command),
        Command::Lock(options) => lock::run(&options),
        Command::LockGuard(options) => lock::guard::run(&options),
        Command::Call(options) => query::call(&options),
        Command::Query(options) => query::run(&options),
        Command::Ids(options) => ids::run(&options),
        Command::Status(options) => status::run(&options),
        Command::Top(options) => top::run(&options),
        Command::Web(options) => web::run(&options),
        Command::Kafka(options) => kafka::run(&options),
        Command::Transfer(options) => transfer::run(&options),
        Command::Service { command } => service::run(&command),
        Command::Member { command } => member::run(&command),
        Command::Topic { command } => topic::run(&command),
        Command::Producer { command } => producer::run(&command),
        Command::Consumer { command } => consumer::run(&command),
        Command::Backup(options) => backup::run_backup(&options),
        Command::Restore(options) => backup::run_restore(&options),
        Command::Certs(options) => certs::run(&options),
        Command::Bench(options) => super::bench::run(&options),
        Command::Completions { shell } => manual::print_completions(shell),
        Command::Man { dir } => manual::write_pages(&dir),
        Command::Doctor(options) => doctor::run(&options),
        Command::Config { command: ConfigCommand::Check(options) } => config::check(&options),
        Command::Config { command: ConfigCommand::Show(options) } => config::show(&options),
        Command::Config { command: ConfigCommand::Example } => config::print_example(),
        Command::Log { command: LogCommand::Verify(options) } => log::verify(&options),
        Command::Log { command: LogCommand::Dump(options) } => log::dump(&options),
        Command::Log { command: LogCommand::Export(options) } => log::export(&options),
        Command::Log { command: LogCommand::ImportArchive(options) } => log::import_archive(&options),
    }
}
