//! The results as text and as JSON.

use std::fmt::Write as _;
use std::path::PathBuf;

use serde_json::{Value, json};
use tercet::host::comparison::Faults;

use super::{Args, Kind};

/// Upper bounds of the histogram's rows, in milliseconds. Greater values have their own row.
const BOUNDS_MS: [u64; 20] =
    [5, 10, 15, 20, 30, 40, 60, 80, 100, 150, 200, 220, 250, 300, 400, 600, 1_000, 2_000, 5_000, 10_000];
const BAR_CHARS: usize = 50;

pub struct Round {
    /// The node with the fault.
    pub node: u16,
    /// The greatest latency around the failure, from the due time of an event to its acknowledgement.
    pub outage_ns: u64,
    /// The greatest latency while the node returned and caught up.
    pub return_ns: u64,
    /// Time from the node's return until it had caught up.
    pub caught_up_ns: u64,
    /// Number of terms until the load had recovered; at least 1 if the leader was replaced.
    pub elections: u64,
    /// Number of new terms after the node's return; this should be 0.
    pub elections_on_return: u64,
}

pub struct Report {
    kind: Kind,
    parameters: Value,
    seed: u64,
    pub rounds: Vec<Round>,
    pub clusters: u64,
    /// Elections without a cause.
    pub elections_uncaused: u64,
    /// Elections because the others had committed without the leader's disk for `disk_stall_limit`.
    pub elections_by_disk: u64,
    /// Durations of the separate synced writes (`--probe`).
    pub probe_ns: Vec<u64>,
    pub events: u64,
    /// Events that don't have exactly one acknowledgement.
    pub acknowledgements_wrong: u64,
    /// Events acknowledged as duplicates but sent only once.
    pub duplicates_unexplained: u64,
    pub faults: Faults,
    /// Nodes whose checksums differ from the first node's.
    pub logs_differ: u64,
    /// Nodes with another exit code than 0 after SIGTERM.
    pub unclean_stops: u64,
    /// Exit codes of `tercet log verify`, by node.
    pub verify_exit_codes: Vec<i32>,
    /// Directories of the clusters with errors.
    pub kept: Vec<PathBuf>,
}

fn ms(ns: u64) -> f64 {
    // Rounded to microseconds.
    (ns / 1_000) as f64 / 1e3
}

/// The quantile of sorted values, by nearest rank.
pub fn quantile(values: &[u64], quantile: f64) -> u64 {
    let rank = (values.len() as f64 * quantile).ceil() as usize;
    values.get(rank.clamp(1, values.len().max(1)) - 1).copied().unwrap_or(0)
}

fn sorted(rounds: &[Round], of: impl Fn(&Round) -> u64) -> Vec<u64> {
    let mut values: Vec<u64> = rounds.iter().map(of).collect();
    values.sort_unstable();
    values
}

fn quantiles(values: &[u64]) -> Value {
    json!({
        "min": ms(quantile(values, 0.0)),
        "p50": ms(quantile(values, 0.50)),
        "p90": ms(quantile(values, 0.90)),
        "p95": ms(quantile(values, 0.95)),
        "p99": ms(quantile(values, 0.99)),
        "max": ms(quantile(values, 1.0)),
    })
}

fn quantiles_line(name: &str, values: &[u64]) -> String {
    let at = |part| ms(quantile(values, part));
    format!(
        "{name:<28}p50 {:>9.3}  p90 {:>9.3}  p95 {:>9.3}  p99 {:>9.3}  max {:>9.3} ms\n",
        at(0.5),
        at(0.9),
        at(0.95),
        at(0.99),
        at(1.0)
    )
}

/// Rows of a histogram: upper bound in milliseconds (`None` for the last row) and count. Empty rows at both ends are
/// left out.
pub fn histogram(values: &[u64]) -> Vec<(Option<u64>, usize)> {
    let row_of = |value: u64| BOUNDS_MS.iter().position(|bound| value <= bound * 1_000_000);
    let mut rows: Vec<(Option<u64>, usize)> = BOUNDS_MS.iter().map(|bound| (Some(*bound), 0)).collect();
    rows.push((None, 0));
    for value in values {
        rows[row_of(*value).unwrap_or(BOUNDS_MS.len())].1 += 1;
    }
    let first = rows.iter().position(|(_, count)| *count > 0).unwrap_or(0);
    let end = rows.iter().rposition(|(_, count)| *count > 0).map_or(first, |last| last + 1);
    rows[first..end].to_vec()
}

impl Round {
    /// One line for the progress on stderr.
    pub(super) fn to_line(&self, kind: Kind) -> String {
        format!(
            "{} of node {}: outage {:.3} ms, {} election(s); caught up {:.0} ms after its return, greatest latency {:.3} ms",
            kind.as_str(),
            self.node,
            ms(self.outage_ns),
            self.elections,
            ms(self.caught_up_ns),
            ms(self.return_ns)
        )
    }
}

impl Report {
    pub fn new(args: &Args, seed: u64) -> Self {
        let parameters = json!({
            "kind": args.kind.as_str(),
            "rounds": args.duration.is_none().then_some(args.rounds),
            "duration_s": args.duration.map(|duration| duration.as_secs_f64()),
            "hogs": args.hogs,
            "rate_per_s": args.rate,
            "nodes": args.nodes,
            "size": args.size,
            "durability": args.durability.as_str(),
            "threads": format!("{:?}", args.threads).to_lowercase(),
            "seed": seed,
        });
        Self {
            kind: args.kind,
            parameters,
            seed,
            rounds: Vec::new(),
            clusters: 0,
            elections_uncaused: 0,
            elections_by_disk: 0,
            probe_ns: Vec::new(),
            events: 0,
            acknowledgements_wrong: 0,
            duplicates_unexplained: 0,
            faults: Faults::default(),
            logs_differ: 0,
            unclean_stops: 0,
            verify_exit_codes: Vec::new(),
            kept: Vec::new(),
        }
    }

    fn sum(&self, of: impl Fn(&Round) -> u64) -> u64 {
        self.rounds.iter().map(of).sum()
    }

    /// Names and counts of all violations.
    pub fn violations(&self) -> Vec<String> {
        let damaged = self.verify_exit_codes.iter().filter(|code| **code != 0).count() as u64;
        let named = [
            ("lost", self.faults.lost),
            ("doubled", self.faults.doubled),
            ("misplaced", self.faults.misplaced),
            ("damaged", self.faults.damaged),
            ("not acknowledged exactly once", self.acknowledgements_wrong),
            ("acknowledged as duplicates but sent once", self.duplicates_unexplained),
            ("different logs", self.logs_differ),
            ("failed runs of log verify", damaged),
        ];
        let broken = named.iter().filter(|(_, count)| *count > 0);
        broken.map(|(name, count)| format!("{count} {name}")).collect()
    }

    pub fn to_json(&self) -> Value {
        let outages = sorted(&self.rounds, |round| round.outage_ns);
        let rows = histogram(&outages);
        let mut object = json!({
            "rounds_done": self.rounds.len(),
            "clusters": self.clusters,
            "outage_ms": quantiles(&outages),
            "return_ms": quantiles(&sorted(&self.rounds, |round| round.return_ns)),
            "caught_up_ms": quantiles(&sorted(&self.rounds, |round| round.caught_up_ns)),
            "outages_ms": self.rounds.iter().map(|round| ms(round.outage_ns)).collect::<Vec<_>>(),
            "histogram": rows
                .iter()
                .map(|(bound, count)| json!({"up_to_ms": bound, "count": count}))
                .collect::<Vec<_>>(),
            "elections": if self.kind.can_cause_elections() { self.sum(|round| round.elections) } else { 0 },
            "elections_on_return": self.sum(|round| round.elections_on_return),
            "elections_uncaused": self.elections_uncaused,
            "elections_by_disk": self.elections_by_disk,
            "probe_ms": (!self.probe_ns.is_empty()).then(|| quantiles(&self.probe())),
            "events": self.events,
            "lost": self.faults.lost,
            "doubled": self.faults.doubled,
            "misplaced": self.faults.misplaced,
            "damaged": self.faults.damaged,
            "acknowledgements_wrong": self.acknowledgements_wrong,
            "duplicates_unexplained": self.duplicates_unexplained,
            "logs_differ": self.logs_differ,
            "unclean_stops": self.unclean_stops,
            "verify_exit_codes": self.verify_exit_codes,
            "violations": self.violations(),
        });
        if let (Some(object), Some(parameters)) = (object.as_object_mut(), self.parameters.as_object()) {
            object.extend(parameters.clone());
        }
        object
    }

    fn probe(&self) -> Vec<u64> {
        let mut values = self.probe_ns.clone();
        values.sort_unstable();
        values
    }

    fn caused(&self) -> String {
        let elections = self.sum(|round| round.elections);
        let rounds = self.rounds.len();
        let on_return = self.sum(|round| round.elections_on_return);
        format!("{elections} for {rounds} failures, {on_return} after the node came back, ")
    }

    pub fn to_text(&self) -> String {
        let outages = sorted(&self.rounds, |round| round.outage_ns);
        let of = |name: &str| self.parameters[name].to_string().replace('"', "");
        let mut text = format!(
            "{} x {} of {}, {} nodes, {} events/s of {} bytes, durability {}, {} busy threads, seed {}\n\n",
            self.rounds.len(),
            self.kind.as_str(),
            if self.kind.replaces_leader() { "the leader" } else { "any node" },
            of("nodes"),
            of("rate_per_s"),
            of("size"),
            of("durability"),
            of("hogs"),
            self.seed
        );
        text += &quantiles_line("outage", &outages);
        text += &quantiles_line("greatest latency on return", &sorted(&self.rounds, |round| round.return_ns));
        text +=
            &quantiles_line("catching up after return", &sorted(&self.rounds, |round| round.caught_up_ns));
        if !self.probe_ns.is_empty() {
            text += &quantiles_line("separate synced write", &self.probe());
        }
        text.push('\n');
        let rows = histogram(&outages);
        let most = rows.iter().map(|(_, count)| *count).max().unwrap_or(1).max(1);
        for (bound, count) in &rows {
            let label = bound.map_or_else(|| "above".to_owned(), |bound| format!("<= {bound} ms"));
            // At least one character if the count is not zero.
            let bar = "#".repeat((count * BAR_CHARS).div_ceil(most));
            let _ = writeln!(text, "{label:>12} {count:>5} {bar}");
        }
        let _ = writeln!(
            text,
            "\nelections: {}{} because the leader's disk stalled, {} without a cause",
            if self.kind.can_cause_elections() { self.caused() } else { String::new() },
            self.elections_by_disk,
            self.elections_uncaused
        );
        if self.verify_exit_codes.is_empty() {
            text += "the run ended early, so no events were checked\n";
            return text;
        }
        let _ = writeln!(
            text,
            "{} events on {} cluster(s); {} lost, {} doubled, {} misplaced, {} damaged; {} not \
             acknowledged exactly once; log verify: {:?}",
            self.events,
            self.clusters,
            self.faults.lost,
            self.faults.doubled,
            self.faults.misplaced,
            self.faults.damaged,
            self.acknowledgements_wrong + self.duplicates_unexplained,
            self.verify_exit_codes
        );
        text
    }
}
