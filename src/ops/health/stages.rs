//! Where the time of the events went during a measurement, as the leader has measured it.
//!
//! The leader has a histogram for each stage, which counts from the start of its process. So [`Stages::between`] subtracts an earlier
//! reading from a later one. The rest of this file formats the result as JSON, as a table, and as HTML.

use std::fmt::Write;
use std::time::Duration;

use serde_json::{Map, Value, json};
use tercet_client::{Latency, STAGES, SlowEvent};
use tercet_core::metrics::{LatencyRecorder, LatencySummary, histogram_names};

use super::slowest::{self, LongestStage, longest_stage};
use crate::forms::show;

/// The CSS class of each stage, in the order of `STAGES`. The classes are colours in `bench/report.css`.
const CLASSES: [&str; STAGES.len()] = ["third", "fourth", "second", "first", "fifth"];

/// The name that users see for each stage, in the order of `STAGES`.
const NAMES: [&str; STAGES.len()] = [
    "queue of the leader",
    "batching",
    "network to a follower and back",
    "flush to the disk",
    "acknowledgement",
];

pub struct Stages {
    stages: [Stage; STAGES.len()],
    /// The time through all stages. It has its own histogram, because quantiles can't be added.
    total: Stage,
    /// The slowest events of the measured period, in the order of the leader's answer.
    pub slowest: Vec<SlowEvent>,
}

struct Stage {
    mean_ns: f64,
    latency: LatencySummary,
}

impl Stages {
    /// The histograms of `after` minus those of `before`. Of the slowest events, only those of the last `period` remain.
    pub fn between(before: Option<&Latency>, after: Latency, period: Duration) -> Self {
        // The histograms of different nodes can't be subtracted. After a change of the leader, all values of the new leader count.
        let before = before.filter(|before| before.leader_id == after.leader_id);
        let stage = |name: &str| {
            let old = before.and_then(|before| before.histograms.get(name));
            let mut recorder = LatencyRecorder::new();
            let mut sum_ns = 0.0;
            for (ns, count) in after.histograms.get(name).into_iter().flatten() {
                let count = count.saturating_sub(old.and_then(|old| old.get(ns)).copied().unwrap_or(0));
                if count > 0 {
                    recorder.record_ns_times(*ns, count);
                    sum_ns += *ns as f64 * count as f64;
                }
            }
            Stage { mean_ns: sum_ns / recorder.count().max(1) as f64, latency: recorder.summary() }
        };
        let stages = histogram_names::STAGES.map(stage);
        let total = stage(histogram_names::ALL_STAGES);
        let slowest = after.slowest.into_iter().filter(|event| event.age < period).collect();
        Self { stages, total, slowest }
    }

    fn rows(&self) -> impl Iterator<Item = (&'static str, &Stage)> {
        STAGES.into_iter().zip(&self.stages).chain([("total", &self.total)])
    }

    /// An object for each stage, and one for their sum.
    pub fn to_json(&self) -> Map<String, Value> {
        let us = |ns: u64| ns as f64 / 1e3;
        let stages = self.rows().map(|(name, stage)| {
            let latency = &stage.latency;
            let json = json!({
                "mean_us": stage.mean_ns / 1e3,
                "p50_us": us(latency.p50_ns),
                "p99_us": us(latency.p99_ns),
                "max_us": us(latency.max_ns),
            });
            (name.to_owned(), json)
        });
        stages.collect()
    }

    /// The whole time of events at the leader.
    pub const fn total(&self) -> &LatencySummary {
        &self.total.latency
    }

    pub fn to_table(&self) -> Vec<Vec<String>> {
        let head = ["AT THE LEADER", "average", "p50", "p99", "max"].map(str::to_owned).to_vec();
        let names = NAMES.into_iter().chain(["total"]);
        let rows = names.zip(self.rows()).map(|(name, (_, stage))| {
            let latency = &stage.latency;
            let mut row = vec![name.to_owned(), show::time(stage.mean_ns)];
            row.extend([latency.p50_ns, latency.p99_ns, latency.max_ns].map(|ns| show::time(ns as f64)));
            row
        });
        std::iter::once(head).chain(rows).collect()
    }

    /// The section about the stages in the `report.html` of `tercet bench`. `table` turns rows into HTML. Empty if no event was measured.
    pub fn to_html(&self, table: impl Fn(&[Vec<String>]) -> String) -> String {
        if self.total.latency.count == 0 {
            return String::new();
        }
        let mut out =
            String::from("<figure><figcaption>Where the time went</figcaption><ul class=\"legend\">");
        // Writing to a String cannot fail.
        let _ = self.write_bars(&mut out);
        let note = "<p class=\"date\">Measured at the leader, for the first event of each batch. Batching is the wait \
                    for more events, and for earlier entries to be committed.</p>";
        out + "</figure>" + &table(&self.to_table()) + note
    }

    fn write_bars(&self, out: &mut String) -> std::fmt::Result {
        for (name, class) in NAMES.iter().zip(CLASSES) {
            write!(out, "<li><i class=\"{class}\"></i>{name}</li>")?;
        }
        out.write_str("</ul>")?;
        let average = self.stages.each_ref().map(|stage| stage.mean_ns);
        out.write_str("<div class=\"bars\">")?;
        write_bar(out, "average", average, average.iter().sum(), &show::time(average.iter().sum()))?;
        out.write_str("</div>")?;
        let Some(longest) = self.slowest.first() else {
            return out.write_str(
                "<p>The slowest events are unknown. The leader remembers only the slowest of the last one to two minutes, \
                 and those came before this measurement.</p>",
            );
        };
        out.write_str("<p>The slowest events:</p><div class=\"bars\">")?;
        for event in &self.slowest {
            let LongestStage { name: stage, time } = longest_stage(event);
            let total = slowest::time(event.total());
            let time = slowest::time(time);
            write_bar(
                out,
                &format!("event {}", show::count(event.offset as f64)),
                event.stages.map(|time| time.as_nanos() as f64),
                longest.total().as_nanos() as f64,
                &format!("{total}, mostly {stage} ({time})"),
            )?;
        }
        out.write_str("</div>")
    }
}

/// One stacked bar. A bar of `full_ns` has the full width.
fn write_bar(
    out: &mut String,
    name: &str,
    stages_ns: [f64; STAGES.len()],
    full_ns: f64,
    text: &str,
) -> std::fmt::Result {
    write!(out, "<span>{name}</span><div>")?;
    for (ns, class) in stages_ns.iter().zip(CLASSES) {
        write!(out, "<i class=\"{class}\" style=\"width:{:.2}%\"></i>", ns * 100.0 / full_ns.max(1.0))?;
    }
    write!(out, "</div><span>{text}</span>")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::{Latency, STAGES, SlowEvent, Stages};

    fn latency(leader_id: u16, flushes: &[(u64, u64)]) -> Latency {
        let histograms = [("stage_flush".to_owned(), BTreeMap::from_iter(flushes.iter().copied()))];
        let event = |offset, age_s| SlowEvent {
            offset,
            node_id: 2,
            age: Duration::from_secs(age_s),
            stages: [Duration::from_millis(1); STAGES.len()],
        };
        Latency { leader_id, slowest: vec![event(1, 9), event(2, 3)], histograms: histograms.into() }
    }

    #[test]
    fn only_the_measurement_counts() {
        let before = latency(1, &[(50, 3), (900, 1)]);
        let after = latency(1, &[(50, 4), (60, 1), (900, 1)]);
        let flush = |stages: &Stages| {
            let stage = &stages.stages[3];
            (stage.latency.count, stage.latency.max_ns, stage.mean_ns)
        };
        let stages = Stages::between(Some(&before), after.clone(), Duration::from_secs(5));
        assert_eq!(flush(&stages), (2, 60, 55.0));
        assert_eq!(stages.slowest.iter().map(|event| event.offset).collect::<Vec<_>>(), [2]);
        let late = Stages::between(Some(&before), after.clone(), Duration::from_secs(2));
        let mut bars = String::new();
        late.write_bars(&mut bars).unwrap();
        assert!(bars.contains("The slowest events are unknown"), "all came before the measurement: {bars}");
        let other = Stages::between(Some(&latency(3, &[(50, 3)])), after, Duration::from_secs(5));
        assert_eq!(flush(&other).0, 6, "another leader");
    }
}
