//! The command `tercet-lab`.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tercet_lab::harness::error::LabResult;
use tercet_lab::harness::faulty_disk::FaultyDisk;
use tercet_lab::{bugs, chaos, failover, model, monitor, operations, powercut, services, sim, yardstick};

/// Tests Tercet by simulation, by model checking, and with faults in real clusters.
///
/// Exit codes: 0 no error found, 4 an error found, 2 this machine cannot run the test, 1 other failures.
#[derive(Parser)]
#[command(name = "tercet-lab", version)]
struct Arguments {
    #[command(subcommand)]
    tool: Tool,
}

#[derive(Subcommand)]
enum Tool {
    /// Simulate clusters under faults, one per seed, and check every invariant
    Sim(sim::command::Args),
    /// Inject faults into a real cluster and check what its clients saw
    Chaos(chaos::Args),
    ChaosConsumer(chaos::consumers::ConsumerArgs),
    /// Measure how long clients wait when the leader fails
    Failover(failover::Args),
    /// Cut the power of real nodes under load and check that no acknowledged event is lost (needs root)
    Powercut(powercut::Args),
    /// Check the consensus core exhaustively within bounds
    Model(model::command::Args),
    Monitor(monitor::Args),
    Operations(operations::Args),
    Bugs(bugs::Args),
    Yardstick(yardstick::Args),
}

fn run(tool: &Tool) -> LabResult<ExitCode> {
    match tool {
        Tool::Sim(args) => Ok(sim::command::run_seeds(args)),
        Tool::Chaos(args) => chaos::run(args),
        Tool::ChaosConsumer(args) => chaos::consumers::run(args),
        Tool::Failover(args) => failover::run(args),
        Tool::Powercut(args) => powercut::run(args),
        Tool::Model(args) => Ok(model::command::run(args)),
        Tool::Monitor(args) => monitor::run(args),
        Tool::Operations(args) => operations::run(args),
        Tool::Bugs(args) => bugs::run(args),
        Tool::Yardstick(args) => yardstick::run(args),
    }
}

fn main() -> ExitCode {
    // The tools start their nodes as `tercet-lab tercet ...`: the command `tercet` on a disk that can inject faults.
    if let Some(extend) = std::env::args_os().nth(1).and_then(|first| services::find_program(first.to_str()?))
    {
        return tercet::cli::run_on(&FaultyDisk::from_environment(), extend, std::env::args_os().skip(1));
    }
    run(&Arguments::parse().tool).unwrap_or_else(|error| {
        eprintln!("tercet-lab: {error}");
        ExitCode::from(error.exit_code())
    })
}
