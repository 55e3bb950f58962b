//! `tercet-lab bugs` checks that the simulator finds injected bugs. The bugs are in `tools/lab/bugs.patch`, not in the
//! sources. The command builds a patched copy of the sources, and the copy's own `tercet-lab bugs` runs the search.

mod copy;
mod search;

use std::process::{Command, ExitCode};

use self::copy::SourceCopy;
use crate::harness::error::{LabError, LabResult};

/// The environment variable that activates an injected bug in a process.
pub const BUG_VARIABLE: &str = "LAB_BUG";

/// The name of each injected bug, its number in `docs/PITFALLS.md`, and the profile that finds it.
pub static BUGS: &[(&str, u8, &str)] = &[];

/// Checks that the simulator finds injected bugs.
///
/// Bugs that other systems shipped are in `tools/lab/bugs.patch`. This command applies them to a copy of the sources,
/// in `bugs` in the target directory, and simulates each one with the profile that it names.
///
/// To change the bugs, edit the copy, then run `tercet-lab bugs --save`.
/// If the patch no longer applies, the command says which changes to make in the copy.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Only check that the patch applies and compiles
    #[arg(long, conflicts_with_all = ["only", "seed", "finds"])]
    check: bool,
    /// Simulate only these bugs
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    only: Vec<String>,
    /// The first seed
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(..=u64::MAX / 8))]
    seed: u64,
    /// Find each bug this often, to see the rate of its profile. Aim at 1 in 20 runs or more
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1000))]
    finds: u64,
    /// Write the patch again, from the edited copy
    #[arg(long, conflicts_with_all = ["check", "only", "seed", "finds"])]
    save: bool,
}

/// Returns the injected bug with this name.
///
/// # Errors
/// No bug has this name, or this build has no injected bugs.
pub fn find_bug(name: &str) -> Result<&'static str, String> {
    if BUGS.is_empty() {
        return Err(
            "this build has no injected bugs; `tercet-lab bugs` builds a program that has them".to_owned()
        );
    }
    let bug = BUGS.iter().find(|bug| bug.0 == name);
    bug.map(|bug| bug.0)
        .ok_or_else(|| format!("unknown bug '{name}'; `bugs!` in tools/lab/bugs.patch lists them"))
}

/// Runs the tool.
///
/// # Errors
/// The patch does not apply, the copy does not compile, or a simulation could not run.
pub fn run(args: &Args) -> LabResult<ExitCode> {
    if !BUGS.is_empty() {
        if args.check || args.save {
            return Err(LabError::Environment(
                "this program has the bugs already; use the normal build".to_owned(),
            ));
        }
        return search::run(args);
    }
    let copy = SourceCopy::locate()?;
    if args.save {
        copy.save_patch()?;
        return Ok(ExitCode::SUCCESS);
    }
    copy.update()?;
    if args.check {
        copy.check()?;
        return Ok(ExitCode::SUCCESS);
    }
    let lab = copy.build()?;
    println!("program with all injected bugs: {}", lab.display());
    let status = Command::new(lab).args(std::env::args_os().skip(1)).status()?;
    Ok(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)))
}
