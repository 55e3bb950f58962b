//! `tercet demo`: shows the main features in one command and checks the results.
//!
//! It starts three nodes, publishes the bundled earthquake data, reads it back from each node, and publishes it again.
//! Then it kills and restarts the leader under load. At the end it compares the nodes' logs with each other and with the
//! acknowledgements.
//!
//! The nodes use free local ports and a temporary directory. Without `--keep`, the directory is deleted at the end.

mod checks;
mod load;
mod report;
mod steps;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;

use self::report::Report;
use self::steps::Demo;
use crate::args::parse_duration;
use crate::terminal::exit::{CORRUPT, Failure, Outcome};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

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

/// Time to stop the nodes and clean up after a signal.
const GRACE: Duration = Duration::from_secs(8);

pub fn run(options: &DemoOptions) -> Outcome {
    let begun = Instant::now();
    let interrupt = Interrupt::install(GRACE)?;
    let dir = tempfile::Builder::new().prefix("tercet-demo-").disable_cleanup(options.keep).tempdir()?;
    if options.keep {
        output::print_stderr(format_args!("data directories are kept in {}", dir.path().display()));
    }
    let mut report = Report::default();
    Demo::start(dir.path(), options.load, &interrupt, &mut report).and_then(Demo::run)?;

    let elapsed = begun.elapsed();
    report.add_json_field("elapsed_s", elapsed.as_secs_f64());
    if options.keep {
        report.add_json_field("kept", dir.path().display().to_string());
    }
    if options.json {
        output::print_json(&report.to_json())?;
    } else {
        output::print_stdout(report.to_text(elapsed))?;
    }
    let broken = report.failed_checks();
    if broken.is_empty() {
        Ok(ExitCode::SUCCESS)
    } else {
        Err(Failure::new(CORRUPT, format!("these checks failed: {}", broken.join(", "))))
    }
}
