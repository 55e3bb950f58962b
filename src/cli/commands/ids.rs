//! `tercet ids` shows how long the ids of events last. With options, it first changes that for the whole cluster.

use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgGroup, Args};
use serde_json::{Value, json};
use tercet_client::{IdsChange, IdsReply};
use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::limits::IDS_TOTAL_MAX;
use tercet_core::base::text::shown;
use tercet_core::base::units::{age_text, days_text};
use tercet_ops::health::ANSWER_TIMEOUT;

use crate::args::connect::{self, ClusterOptions};
use crate::args::parse_duration;
use crate::terminal::exit::{Failure, Outcome};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

#[derive(Args)]
#[command(
    group = ArgGroup::new("rule").multiple(true),
    after_help = "By default, an id lasts at least an hour, and the cluster has space for about 1,000 ids a second. A rule gives some topics another time, and their own space:\n\n  \
  tercet ids --topic transfers --for 7d\n\n\
If the cluster has no space to keep a promise, it refuses new ids. An id needs about 100 bytes of memory on each node, and up to 250 \
during checkpoints. A change also applies to the ids that the cluster has, but brings back no forgotten id."
)]
pub struct IdsOptions {
    /// Set the rule for this topic, or for a prefix that ends in *. The narrowest rule applies
    #[arg(long, value_name = "PATTERN", requires = "rule", conflicts_with = "total")]
    topic: Option<String>,
    /// How long an id lasts. Without --topic: in the topics without a rule
    #[arg(long = "for", value_name = "DURATION", group = "rule", value_parser = parse_age)]
    age_ns: Option<u64>,
    /// The number of ids that the rule of --topic reserves (default: 1000000)
    #[arg(long, group = "rule", requires = "topic", value_parser = clap::value_parser!(u32).range(1..=i64::from(IDS_TOTAL_MAX)))]
    max: Option<u32>,
    /// Remove the rule of --topic
    #[arg(long, group = "rule", requires = "topic", conflicts_with_all = ["age_ns", "max"])]
    remove: bool,
    /// The most ids of all topics, including the reserves of the rules, up to 10000000 (default: 4000000)
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(IDS_TOTAL_MAX)))]
    total: Option<u32>,
    #[command(flatten)]
    cluster: ClusterOptions,
}

fn parse_age(text: &str) -> Result<u64, String> {
    let age_ns = u64::try_from(parse_duration(text)?.as_nanos()).ok();
    age_ns.filter(|age_ns| *age_ns >= NS_PER_S).ok_or_else(|| "use 1s to 100 years".to_owned())
}

impl IdsOptions {
    fn to_change(&self) -> Option<IdsChange<'_>> {
        let age_ns = self.age_ns.unwrap_or(0);
        let max = self.max.unwrap_or(0);
        let total = self.total.unwrap_or(0);
        match self.topic.as_deref() {
            Some(pattern) if self.remove => Some(IdsChange::RemoveRule { pattern }),
            Some(pattern) => Some(IdsChange::SetRule { pattern, age_ns, reserve: max }),
            None if (age_ns, total) == (0, 0) => None,
            None => Some(IdsChange::Defaults { age_ns, ids_max: 0, total }),
        }
    }
}

pub fn run(ids_options: &IdsOptions) -> Outcome {
    let options = &ids_options.cluster;
    // A signal ends the command at once, because it has nothing to clean up.
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet ids", options.timeout)?;
    if let Some(pattern) = ids_options.topic.as_ref().filter(|_| ids_options.remove)
        && !cluster.list_ids()?.rules.iter().any(|rule| rule.pattern == **pattern)
    {
        return Err(Failure::usage(format!("'{}' has no rule; `tercet ids` shows all", shown(pattern))));
    }
    ids_options.to_change().map_or(Ok(()), |change| cluster.change_ids(change))?;

    // `last_offset` succeeds only if a quorum confirms the leader.
    cluster.last_offset()?;
    let listed = cluster.list_ids()?;
    let leader = cluster.leader_status()?;
    let ids = leader.metrics.ids;
    let ids_max = leader.metrics.ids_max;
    let rows = cluster.with_timeout(options.timeout.min(ANSWER_TIMEOUT)).status_by_name()?;
    let times = rows.iter().filter_map(|(_, row)| Some(row.as_ref().ok()?.metrics.ids_remembered_ms));
    // A node reports zero if it has forgotten no id since its start. So the shortest time of any node counts.
    let remembered_ms = times.filter(|ms| *ms > 0).min();

    let report = Report { ids, ids_max, remembered_ms, listed };
    if options.json {
        output::print_json(&report.to_json())?;
    } else {
        output::print_stdout(report.to_text())?;
    }
    Ok(ExitCode::SUCCESS)
}

struct Report {
    ids: u64,
    ids_max: u64,
    /// The age of the newest id that was forgotten, except those of rules with a time.
    remembered_ms: Option<u64>,
    listed: IdsReply<'static>,
}

impl Report {
    fn to_json(&self) -> Value {
        let IdsReply { age_ns, total, rules, topics, .. } = &self.listed;
        let rules = rules.iter().map(|rule| {
            json!({ "pattern": rule.pattern, "for_ms": rule.age_ns / NS_PER_MS, "ids": rule.count, "ids_max": rule.reserve })
        });
        let topics = topics.iter().map(
            |row| json!({ "topic": row.topic, "ids": row.count, "oldest_ms": row.oldest_age_ns / NS_PER_MS }),
        );
        json!({
            "ids": self.ids,
            "ids_max": self.ids_max,
            "remembered_ms": self.remembered_ms,
            "for_ms": age_ns / NS_PER_MS,
            "total": total,
            "rules": Value::from_iter(rules),
            "topics": Value::from_iter(topics),
        })
    }

    fn to_text(&self) -> String {
        let Self { ids, ids_max, .. } = *self;
        let forgotten = self.remembered_ms.map_or_else(String::new, |ms| {
            format!("; the newest forgotten one is {} old", age_text(Duration::from_millis(ms)))
        });
        let IdsReply { age_ns, total, rules, topics, .. } = &self.listed;
        let mut rows = vec![["TOPIC", "IDS", "MAX", "AN ID LASTS"].map(str::to_owned).to_vec()];
        for rule in rules {
            let time = match rule.age_ns {
                0 => format!("until {} newer ones (rule from the upgrade)", rule.reserve),
                age_ns => format!("{} (rule)", days_text(age_ns)),
            };
            rows.push(vec![rule.pattern.to_string(), rule.count.to_string(), rule.reserve.to_string(), time]);
        }
        for row in topics {
            let max = ids_max.to_string();
            rows.push(vec![row.topic.to_string(), row.count.to_string(), max, days_text(*age_ns)]);
        }
        let table = if rows.len() > 1 { output::table(&rows) } else { String::new() };
        format!(
            "{table}ids in the table: {ids} of {total}{forgotten}\nwithout a rule, an id lasts at least {}\n",
            days_text(*age_ns)
        )
    }
}
