//! Collects the checks, latencies and numbers of `tercet demo`, and formats them as text or JSON.

use std::fmt::Write;
use std::time::Duration;

use serde_json::{Map, Value, json};
use tercet_core::base::units::show_ns;
use tercet_core::metrics::LatencySummary;

use crate::terminal::output;

pub struct Check {
    /// The key in the JSON output.
    pub name: &'static str,
    /// The line in the text output.
    pub text: String,
    pub has_passed: bool,
}

struct LatencyRow {
    label: &'static str,
    latency: LatencySummary,
}

#[derive(Default)]
pub struct Report {
    checks: Vec<Check>,
    latencies: Vec<LatencyRow>,
    /// Further fields of the JSON output.
    json_fields: Map<String, Value>,
}

impl Report {
    pub fn add_check(&mut self, name: &'static str, has_passed: bool, text: String) {
        self.checks.push(Check { name, text, has_passed });
    }

    /// Adds a field to the JSON output.
    pub fn add_json_field(&mut self, name: &str, value: impl Into<Value>) {
        self.json_fields.insert(name.to_owned(), value.into());
    }

    pub fn add_latency(&mut self, label: &'static str, summary: LatencySummary) {
        self.latencies.push(LatencyRow { label, latency: summary });
    }

    pub fn failed_checks(&self) -> Vec<&'static str> {
        self.checks.iter().filter(|check| !check.has_passed).map(|check| check.name).collect()
    }

    pub fn to_json(&self) -> Value {
        let us = |ns: u64| ns as f64 / 1e3;
        let checks: Map<String, Value> =
            self.checks.iter().map(|check| (check.name.to_owned(), json!(check.has_passed))).collect();
        let latencies: Map<String, Value> = self
            .latencies
            .iter()
            .map(|LatencyRow { label, latency }| {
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

        let mut object = self.json_fields.clone();
        object.insert("ok".to_owned(), json!(self.failed_checks().is_empty()));
        object.insert("proofs".to_owned(), Value::Object(checks));
        object.insert("latency".to_owned(), Value::Object(latencies));
        Value::Object(object)
    }

    pub fn to_text(&self, elapsed: Duration) -> String {
        let mut out = String::new();
        for check in &self.checks {
            let mark = if check.has_passed { '✓' } else { '✗' };
            // Writing to a String cannot fail.
            let _ = writeln!(out, "{mark} {}", check.text);
        }

        let mut rows = vec![
            ["latency", "events", "p50", "p90", "p99", "p99.9", "p99.99", "max"].map(str::to_owned).to_vec(),
        ];
        for LatencyRow { label, latency } in &self.latencies {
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
            if self.failed_checks().is_empty() { "all checks passed" } else { "SOME CHECKS FAILED" };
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
        report.add_check("one", true, "first".to_owned());
        assert!(report.to_text(Duration::ZERO).contains("✓ first"));
        assert_eq!(report.to_json()["ok"], true);
        report.add_check("two", false, "second".to_owned());
        report.add_json_field("outage_ms", 12.5);
        assert_eq!(report.failed_checks(), ["two"]);
        let json = report.to_json();
        assert_eq!((&json["ok"], &json["proofs"]["one"]), (&false.into(), &true.into()));
        assert_eq!(json["outage_ms"], 12.5);
        assert!(report.to_text(Duration::ZERO).contains("✗ second"));
    }
}
