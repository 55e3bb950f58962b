//! `tercet config` checks or prints the settings of a node, without starting the node. It changes nothing.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use tercet_core::base::files::read_regular_file;
use tercet_node::config::{EXAMPLE, Settings};
use tercet_node::lifecycle::check_security;
use tercet_node::settings::SecuritySettings;

use crate::args::node::{self, NodeOptions};
use crate::terminal::exit::{Failure, Outcome};
use crate::terminal::output;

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

/// Checks the settings of one node, or of all nodes in the file.
pub fn check(options: &ConfigOptions) -> Outcome {
    let checked = Settings::load_all(&node::sources(&options.node)?)?;
    let Some(settings) = checked.first() else { return Ok(ExitCode::SUCCESS) };
    check_files(&checked)?;
    if let Some(mistake) = node::explain_bad_dir_name(&settings.data_dir) {
        output::print_stderr(format!("warning: {mistake}"));
    }
    let file = options.node.config.display();
    let nodes = settings.nodes.len();
    let plural = if nodes == 1 { "" } else { "s" };
    output::print_stdout(format_args!(
        "{file} is valid: cluster '{}' with {nodes} node{plural}\n",
        settings.cluster
    ))?;
    if nodes.is_multiple_of(2) {
        output::print_stderr(format!(
            "warning: {nodes} nodes tolerate no more failures than {}; an odd number is better",
            nodes - 1
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Checks the files of `[security]`. Without a node id, the certificate can belong to any of the nodes.
fn check_files(nodes: &[Settings]) -> Result<(), Failure> {
    let mut results: Vec<_> = nodes.iter().map(check_security).collect();
    // If the files fit no node, the first node's problem is reported.
    let usable = results.iter().position(Result::is_ok).unwrap_or(0);
    let problem = match results.swap_remove(usable) {
        Ok(warnings) => {
            warnings.iter().for_each(|warning| output::print_stderr(format!("warning: {warning}")));
            return Ok(());
        }
        Err(problem) => problem,
    };
    let SecuritySettings { tls_cert, tls_key, tls_ca, clients, .. } = &nodes[usable].security;
    let mut files = [tls_cert, tls_key, tls_ca, clients].into_iter().flatten();
    let is_elsewhere = files.any(|file| {
        let error = read_regular_file(file).err().map(|error| error.kind());
        matches!(error, Some(ErrorKind::NotFound | ErrorKind::PermissionDenied))
    });
    let advice =
        if is_elsewhere { "; run this check on the node's machine, as the user of the node" } else { "" };
    Err(Failure::usage(format!("{problem}{advice}")))
}

/// Prints all settings, with the defaults.
pub fn show(options: &ShowOptions) -> Outcome {
    let (mut settings, origins) = Settings::load_with_origins(&node::sources(&options.node)?)?;
    if !settings.token.0.is_empty() {
        "(hidden)".clone_into(&mut settings.token.0);
    }
    let text = settings.render();
    output::print_stdout(if options.origin { add_origins(&text, &origins) } else { text })?;
    Ok(ExitCode::SUCCESS)
}

pub fn print_example() -> Outcome {
    output::print_stdout(EXAMPLE)?;
    Ok(ExitCode::SUCCESS)
}

/// Adds to each setting where its value comes from.
fn add_origins(text: &str, origins: &BTreeMap<String, String>) -> String {
    let mut table = String::new();
    let mut nodes = 0;
    let mut out = String::new();
    let width = text.lines().map(|line| line.chars().count()).max().unwrap_or(0);
    for line in text.lines() {
        if let Some(name) = line.strip_prefix("[[") {
            table = format!("{}[{nodes}].", name.trim_end_matches("]]"));
            nodes += 1;
        } else if let Some(name) = line.strip_prefix('[') {
            table = format!("{}.", name.trim_end_matches(']'));
        } else if let Some((key, _)) = line.split_once(" = ") {
            let origin = origins.get(&format!("{table}{key}")).map_or("default", String::as_str);
            out.push_str(&format!("{line:<width$}  # {origin}\n"));
            continue;
        }
        out.push_str(&format!("{line}\n"));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::add_origins;

    #[test]
    fn each_setting_has_its_origin() {
        let text = "node_id = 2\n\n[[nodes]]\nid = 2\n\n[log]\ndurability = \"disk\"\n";
        let origins = [("node_id", "--node-id"), ("nodes[0].id", "a.toml:4")];
        let origins = origins.map(|(key, origin)| (key.to_owned(), origin.to_owned())).into();
        let expected = "node_id = 2          # --node-id\n\n[[nodes]]\nid = 2               # a.toml:4\n\n[log]\n\
                        durability = \"disk\"  # default\n";
        assert_eq!(add_origins(text, &origins), expected);
    }
}
