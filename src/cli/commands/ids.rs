//! `tercet ids` shows how many ids of events the cluster remembers for deduplication. With `--max`, it first changes that limit for the
//! whole cluster.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::base::limits::IDS_MAX;
use crate::base::units::age_text;
use crate::cli::args::connect::{self, ClusterOptions};
use crate::cli::health::{ANSWER_TIMEOUT, counter, no_answer};
use crate::cli::terminal::exit::Outcome;
use crate::cli::terminal::interrupt::Interrupt;
use crate::cli::terminal::output;
use crate::metrics::names;

#[derive(Args)]
#[command(
    after_help = "The cluster remembers at least the last --max ids, and up to half as many again. That needs about 100 bytes of memory \
on each node, for each id of --max, and up to 250 during checkpoints.\nA higher limit brings back no forgotten id. With a lower one, each further entry forgets up to 1024 old ids."
)]
pub struct IdsOptions {
    /// The new limit, up to 1000000
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(IDS_MAX)))]
    max: Option<u32>,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub fn run(IdsOptions { max, cluster: options }: &IdsOptions) -> Outcome {
    // A signal ends the command at once, because it has nothing to clean up.
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet ids", options.timeout)?;
    if let Some(max) = max {
        cluster.set_ids_max(*max)?;
    }

    let cluster = cluster.with_timeout(options.timeout.min(ANSWER_TIMEOUT));
    let rows = cluster.status_by_name()?;
    let answers = || rows.iter().filter_map(|(_, row)| row.as_ref().ok());
    let newest = answers().max_by_key(|status| status.commit_index).ok_or_else(|| no_answer(&rows))?;
    // The leader's numbers are preferred, because a node in `--servers` may have been removed, or run on a copied data directory.
    // `last_offset` succeeds only if a quorum confirms that leader.
    let leader = cluster.last_offset().and_then(|_| cluster.leader_status());
    let newest = leader.as_ref().unwrap_or_else(|error| {
        output::print_stderr(format_args!(
            "warning: these numbers of node {} may be outdated: {error}",
            newest.node_id
        ));
        newest
    });

    let max = max.map_or_else(|| counter(newest, names::IDS_MAX), u64::from);
    let times = answers().map(|status| counter(status, names::IDS_REMEMBERED_MS));
    let ids = counter(newest, names::IDS);
    // A node reports zero if it has forgotten no id since its start. So the shortest time of any node counts.
    let remembered_ms = times.filter(|ms| *ms > 0).min();

    if options.json {
        output::print_json(&json!({ "ids": ids, "ids_max": max, "remembered_ms": remembered_ms }))?;
    } else {
        let time = remembered_ms.map_or_else(String::new, |ms| {
            format!("; the newest forgotten one is {} old", age_text(Duration::from_millis(ms)))
        });
        output::print_stdout(format_args!("ids in the table: {ids}; the last {max} are remembered{time}\n"))?;
    }
    Ok(ExitCode::SUCCESS)
}
