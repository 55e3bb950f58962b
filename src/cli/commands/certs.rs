//! `tercet certs` creates a CA, and certificates for nodes and clients. `cli::local::certs` writes the files; this file chooses the
//! holders and prints the result.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use serde_json::json;
use tercet_node::config::{Settings, Sources};

use crate::local::certs::{DAY, Holder, create};
use crate::terminal::exit::Outcome;
use crate::terminal::output;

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

pub fn run(options: &CertsOptions) -> Outcome {
    let mut holders = Vec::new();
    if let Some(config) = &options.config {
        let nodes = Settings::load_nodes(&Sources::from_environment(Some(config.clone()))?)?;
        holders.extend(nodes.iter().map(|node| Holder::Node(node.id)));
    }
    holders.extend(options.client.clone().map(Holder::Client));
    let files = create(&options.output, &holders, DAY * options.days, options.renew)?;
    let rows = files.iter().map(|file| {
        let path = file.path.display().to_string();
        [path, file.result.to_owned(), file.certificate.last_day(), file.certificate.fingerprint()]
    });
    if options.json {
        let rows = rows.map(|[file, result, valid_until, fingerprint]| {
            json!({ "file": file, "result": result, "valid_until": valid_until, "fingerprint": fingerprint })
        });
        output::print_json(&json!({ "certificates": rows.collect::<Vec<_>>() }))?;
    } else {
        let header = ["FILE", "RESULT", "VALID UNTIL", "FINGERPRINT"].map(str::to_owned);
        let rows: Vec<Vec<String>> = [header].into_iter().chain(rows).map(Vec::from).collect();
        output::print_stdout(output::table(&rows))?;
    }
    if holders.is_empty() {
        output::print_stderr(
            "add --config FILE for the nodes' certificates, or --client NAME for one of a client",
        );
    }
    Ok(ExitCode::SUCCESS)
}
