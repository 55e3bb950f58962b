//! `tercet-lab model` checks the real consensus core. It tries every order of deliveries, losses, duplicates,
//! flushes, elections and crashes within given bounds. `cargo test --test lab model` checks the short rows.
//!
//! ```text
//! cargo run --profile checked --bin tercet-lab -- model                every row
//! cargo run --profile checked --bin tercet-lab -- model --only 3-4-3   rows with this text in their names
//! ```

use std::process::ExitCode;
use std::time::Instant;

use stateright::{Checker, Model};

use super::cluster::Step;
use super::rows::{ROWS, Row};

/// Checks the consensus core exhaustively within bounds.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Check only the rows with this text in their names.
    #[arg(long)]
    only: Option<String>,
    /// Check only the row with this name.
    #[arg(long)]
    name: Option<String>,
    /// Check only the rows that a test checks too.
    #[arg(long)]
    short: bool,
    /// Number of threads.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Stop a row after this many states, counted with repetitions. The row then proves nothing.
    #[arg(long, default_value_t = 400_000_000)]
    states_max: usize,
}

/// Checks one row. Returns false if a property fails, or the number of states is not the expected one.
fn check(&Row { name, states: expected, bounds, .. }: &Row, options: &Args) -> bool {
    let begun = Instant::now();
    let checker =
        bounds.checker().threads(options.threads).target_state_count(options.states_max).spawn_dfs().join();
    let states = checker.unique_state_count();
    let steps = checker.max_depth();
    let seconds = begun.elapsed().as_secs_f64();
    let found = checker.discoveries();
    let mut holds = true;
    for property in bounds.properties() {
        let is_found = found.get(property.name);
        let is_always = matches!(property.expectation, stateright::Expectation::Always);
        if is_always == is_found.is_none() {
            continue;
        }
        holds = false;
        println!("{name}: {}: {}", property.name, if is_always { "VIOLATED" } else { "never reached" });
        if let Some(path) = is_found {
            println!("{:?}", path.last_state().history);
            path.clone().into_actions().iter().for_each(|step: &Step| println!("    {step:?}"));
        }
    }
    let is_whole = checker.state_count() < options.states_max;
    let verdict = match (holds, is_whole) {
        (true, true) if states != expected => {
            "holds, but tools/lab/src/model/rows.rs has another number of states"
        }
        (true, true) => "holds",
        (true, false) => "INCOMPLETE: limit of states reached (--states-max)",
        (false, _) => "VIOLATED",
    };
    println!("{name:44} {states:>10} states {steps:>4} steps {seconds:>8.1} s  {verdict}");
    holds && is_whole && states == expected
}

pub fn run(options: &Args) -> ExitCode {
    let is_selected = |name: &str| match (&options.name, &options.only) {
        (Some(whole), _) => name == whole,
        (None, Some(only)) => name.contains(only.as_str()),
        (None, None) => true,
    };
    let rows: Vec<_> =
        ROWS.iter().filter(|row| is_selected(row.name) && (row.is_short || !options.short)).collect();
    if rows.is_empty() {
        eprintln!("no row matches --name or --only; tools/lab/src/model/rows.rs lists the names");
        return ExitCode::from(2);
    }
    let failed = rows.iter().filter(|row| !check(row, options)).count();
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::from(4) }
}
