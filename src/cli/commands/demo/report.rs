//! The report of the demo.

use std::fmt::Write;
use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::base::units::show_ns;
use crate::cli::terminal::output;
use crate::metrics::LatencySummary;

pub struct Proof {
    /// The key in the JSON output.
    pub name: &'static str,
    /// The line in the text output.
    pub text: String,
    pub holds: bool,
}

#[derive(Default)]
pub struct Report {
    proofs: Vec<Proof>,
    latencies: Vec<(&'static str, LatencySummary)>,
    /// Further fields of the JSON output.
    numbers: Map<String, Value>,
}

impl Report {
    pub fn add_proof(&mut self, name: &'static str, holds: bool, text: String) {
        self.proofs.push(Proof { name, text, holds });
    }

    /// Adds a field to the JSON output.
    pub fn add_number(&mut self, name: &str, value: impl Into<Value>) {
        self.numbers.insert(name.to_owned(), value.into());
    }

    pub fn add_latency(&mut self, label: &'static str, summary: LatencySummary) {
        self.latencies.push((label, summary));
    }

    pub fn failed_proofs(&self) -> Vec<&'static str> {
        self.proofs.iter().filter(|proof| !proof.holds).map(|proof| proof.name).collect()
    }

    pub fn to_json(&self) -> Value {
        let us = |ns: u64| ns as f64 / 1e3;
        let proofs: Map<String, Value> =
            self.proofs.iter().map(|proof| (proof.name.to_owned(), json!(proof.holds))).collect();
        let latencies: Map<String, Value> = self
            .latencies
            .iter()
            .map(|(label, latency)| {
                let row = json!({
                    "events": latency.count,
                    "p50_us": us(latency.p50_ns),
                    "p90_us": us(latency.p90_ns),
                    "p99_us": us(latency.p99_ns),
                    "p999_us": us(latency.p999_ns),
                    "p9999_us": us(latency.p9999_ns),
                    "max_us": us(latency.max_ns),
                });
                (label.replace(' ', "_"), row)
            })
            .collect();
        let mut object = self.numbers.clone();
        object.insert("ok".to_owned(), json!(self.failed_proofs().is_empty()));
        object.insert("proofs".to_owned(), Value::Object(proofs));
        object.insert("latency".to_owned(), Value::Object(latencies));
        Value::Object(object)
    }

    pub fn to_text(&self, elapsed: Duration) -> String {
        let mut out = String::new();
        for proof in &self.proofs {
            let mark = if proof.holds { '✓' } else { '✗' };
            // Writing to a String cannot fail.
            let _ = writeln!(out, "{mark} {}", proof.text);
        }
        let mut rows = vec![
            ["latency", "events", "p50", "p90", "p99", "p99.9", "p99.99", "max"].map(str::to_owned).to_vec(),
        ];
        for (label, latency) in &self.latencies {
            let shown = [
                latency.p50_ns,
                latency.p90_ns,
                latency.p99_ns,
                latency.p999_ns,
                latency.p9999_ns,
                latency.max_ns,
            ];
            let mut row = vec![(*label).to_owned(), latency.count.to_string()];
            row.extend(shown.map(show_ns));
            rows.push(row);
        }
        let _ = writeln!(out, "\n{}", output::table(&rows).trim_end());
        let _ = writeln!(out, "(latency from the scheduled send time to the acknowledgement)\n");
        let verdict =
            if self.failed_proofs().is_empty() { "all checks passed" } else { "SOME CHECKS FAILED" };
        let _ = writeln!(out, "{verdict}, {:.1} s", elapsed.as_secs_f64());
        out
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Report};

    #[test]
    fn one_failed_check_fails_the_report() {
        let mut report = Report::default();
        report.add_proof("one", true, "first".to_owned());
        assert!(report.to_text(Duration::ZERO).contains("✓ first"));
        assert_eq!(report.to_json()["ok"], true);
        report.add_proof("two", false, "second".to_owned());
        report.add_number("outage_ms", 12.5);
        assert_eq!(report.failed_proofs(), ["two"]);
        let json = report.to_json();
        assert_eq!((&json["ok"], &json["proofs"]["one"]), (&false.into(), &true.into()));
        assert_eq!(json["outage_ms"], 12.5);
        assert!(report.to_text(Duration::ZERO).contains("✗ second"));
    }
}
