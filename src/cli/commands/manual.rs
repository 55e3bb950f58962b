//! Prints shell completions, and writes manual pages into a directory, for packages. Both are generated from the definitions of the
//! arguments, so they agree with `--help`.

use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::Shell;

use super::Arguments;
use crate::terminal::exit::Outcome;
use crate::terminal::output;

pub fn print_completions(shell: Shell) -> Outcome {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "tercet", &mut script);
    output::print_stdout(String::from_utf8_lossy(&script))?;
    Ok(ExitCode::SUCCESS)
}

pub fn write_pages(dir: &Path) -> Outcome {
    clap_mangen::generate_to(Arguments::command(), dir)?;
    Ok(ExitCode::SUCCESS)
}
