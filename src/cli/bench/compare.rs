//! `tercet bench compare`: the differences between two results.
//!
//! Two measurements never give the same numbers, so a plain difference can't show whether anything has changed. The command compares
//! each difference with the spread of that figure from second to second, and calls a smaller difference noise. It only reads files.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

use serde_json::{Value, json};
use tercet_core::base::files::read_at_most;
use tercet_core::base::text::shown;
use tercet_ops::forms::show;

use super::args::CompareOptions;
use super::run::QUANTILES;
use super::setup::{describe_options, read_options};
use crate::terminal::exit::{Failure, Outcome};
use crate::terminal::output;

/// A result grows by under 400 bytes for each second, so this is enough for two days.
const RESULT_BYTES_MAX: u64 = 64 << 20;
/// A measurement with fewer seconds has too few values for a standard deviation.
const SECONDS_MIN: usize = 3;
/// A difference up to this share of the first value is always noise. At a fixed rate, the events per second have almost no spread.
const DIFFERENCE_MIN: f64 = 0.01;

pub fn run(options: &CompareOptions) -> Outcome {
    let before = read(&options.before)?;
    let after = read(&options.after)?;
    let differences = compare(&before, &after);
    if differences.is_empty() {
        return Err(Failure::usage("the results have no step in common"));
    }
    for warning in warnings(&before, &after) {
        output::print_stderr(format_args!("warning: {warning}"));
    }

    if options.json {
        let rows: Vec<Value> = differences.iter().map(Difference::to_json).collect();
        let options = json!({ "before": read_options(&before), "after": read_options(&after) });
        output::print_json(&json!({ "differences": rows, "options": options }))?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut rows = vec![["STEP", "FIGURE", "BEFORE", "AFTER", "DIFFERENCE", ""].map(str::to_owned).to_vec()];
    rows.extend(differences.iter().map(Difference::to_row));
    let before = describe_options(&before);
    let after = describe_options(&after);
    output::print_stdout(format_args!("{}\nbefore: {before}\nafter:  {after}\n", output::table(&rows)))?;
    Ok(ExitCode::SUCCESS)
}

/// Why the differences may say nothing about the cluster.
fn warnings(before: &Value, after: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    // Only a single measurement has its rate compared. `--rate ladder` derives its rates from the measured maximum, so they may differ.
    let rate = before["steps"].is_null().then_some("rate");
    let settings = ["size", "connections", "send_interval_us", "duration_s", "durability", "environment"];
    for setting in rate.into_iter().chain(settings) {
        describe_changes(setting, &before[setting], &after[setting], &mut warnings);
    }

    let old = read_options(before);
    let new = read_options(after);
    // Results with --servers and those of older releases don't know the threads of the nodes.
    let threads = [&old, &new].iter().all(|it| it["node_threads"].is_object()).then_some("node_threads");
    for option in ["spin", "call", "window", "node_cores"].into_iter().chain(threads) {
        describe_changes(option, &old[option], &new[option], &mut warnings);
    }

    if before["leader_kill"].is_null() != after["leader_kill"].is_null() {
        warnings.push("the leader was killed in only one of the measurements".to_owned());
    }
    for (name, result) in [("first", before), ("second", after)] {
        for step in steps(result) {
            let Some(problem) = step["problem"].as_str() else { continue };
            let at = step["step"].as_str().map(|step| format!(" at step {step}")).unwrap_or_default();
            warnings.push(format!("the {name} result is not valid{at}: {problem}"));
        }
    }
    warnings
}

/// One warning for each value that differs. For an object, the warnings name the fields that differ.
fn describe_changes(name: &str, old: &Value, new: &Value, warnings: &mut Vec<String>) {
    let text = |value: &Value| match value {
        Value::Null => "not set".to_owned(),
        Value::Number(number) => number.as_f64().unwrap_or_default().to_string(),
        Value::String(text) => format!("'{}'", shown(text)),
        other => other.to_string(),
    };
    if old.is_object() || new.is_object() {
        let fields: BTreeSet<&String> =
            [old, new].iter().flat_map(|it| it.as_object()).flatten().map(|(field, _)| field).collect();
        for field in fields {
            describe_changes(&shown(field), &old[field], &new[field], warnings);
        }
    } else if text(old) != text(new) {
        warnings.push(format!("the results differ in {name}: {} and {}", text(old), text(new)));
    }
}

fn read(path: &Path) -> Result<Value, Failure> {
    let file = if path.is_dir() { path.join("result.json") } else { path.to_owned() };
    let cannot =
        |error: &dyn std::fmt::Display| Failure::usage(format!("cannot read {}: {error}", file.display()));
    let result = serde_json::from_slice::<Value>(
        &read_at_most(&file, RESULT_BYTES_MAX).map_err(|error| cannot(&error))?,
    )
    .ok();
    let result = result.filter(|result| result["achieved_per_s"].is_number());
    result
        .ok_or_else(|| cannot(&"not a result of `tercet bench`; name the file result.json, or its directory"))
}

/// A number that the command compares.
struct Figure {
    name: &'static str,
    /// The JSON field with the value for the whole measurement.
    field: &'static str,
    /// The JSON field with the value for one second.
    field_of_second: &'static str,
    is_latency: bool,
}

/// One figure in both results.
struct Difference {
    /// The step of `--rate ladder`, for example `10%`. Empty for a single measurement.
    step: String,
    /// The figure describes the subscriber of `--end-to-end`.
    is_end_to_end: bool,
    figure: &'static str,
    /// The values are microseconds, and lower is better. Otherwise they are events per second, and higher is better.
    is_latency: bool,
    before: f64,
    after: f64,
    /// The standard deviation of the figure from second to second, in the less steady result. It is at least [`DIFFERENCE_MIN`] of
    /// `before`. `None`: a measurement is too short.
    spread: Option<f64>,
}

/// The steps of a ladder, or the only measurement.
fn steps(result: &Value) -> Vec<&Value> {
    result["steps"].as_array().map_or_else(|| vec![result], |steps| steps.iter().collect())
}

fn compare(before: &Value, after: &Value) -> Vec<Difference> {
    let mut differences = Vec::new();
    let after = steps(after);
    for old in steps(before) {
        // A single measurement has no `step`, so two single measurements match each other.
        let Some(new) = after.iter().find(|new| new["step"] == old["step"]) else { continue };
        let step = old["step"].as_str().unwrap_or_default();
        differences.extend(compare_figures(step, false, old, new));
        differences.extend(compare_figures(step, true, &old["end_to_end"], &new["end_to_end"]));
    }
    differences
}

/// The figures that both objects have.
fn compare_figures(step: &str, is_end_to_end: bool, old: &Value, new: &Value) -> Vec<Difference> {
    let rate =
        Figure { name: "events/s", field: "achieved_per_s", field_of_second: "events", is_latency: false };
    let quantiles = QUANTILES.iter().map(|quantile| Figure {
        name: quantile.name,
        field: quantile.field,
        field_of_second: quantile.field,
        is_latency: true,
    });
    let compare_one = |Figure { name, field, field_of_second, is_latency }| {
        let before = old[field].as_f64()?;
        let after = new[field].as_f64()?;
        let spreads = spread(old, field_of_second).zip(spread(new, field_of_second));
        Some(Difference {
            step: step.to_owned(),
            is_end_to_end,
            figure: name,
            is_latency,
            before,
            after,
            spread: spreads.map(|(old, new)| old.max(new).max(before * DIFFERENCE_MIN)),
        })
    };
    std::iter::once(rate).chain(quantiles).filter_map(compare_one).collect()
}

/// The standard deviation of a field over the seconds of a measurement.
fn spread(result: &Value, field: &str) -> Option<f64> {
    let values: Vec<f64> =
        result["seconds"].as_array()?.iter().filter_map(|second| second[field].as_f64()).collect();
    if values.len() < SECONDS_MIN {
        return None;
    }
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    Some((values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0)).sqrt())
}

impl Difference {
    fn name(&self) -> String {
        format!("{}{}", if self.is_end_to_end { "end-to-end " } else { "" }, self.figure)
    }

    fn pct(&self) -> f64 {
        (self.after - self.before) * 100.0 / self.before
    }

    fn is_noise(&self) -> Option<bool> {
        self.spread.map(|spread| (self.after - self.before).abs() <= spread)
    }

    fn verdict(&self) -> &'static str {
        match self.is_noise() {
            None => "too short to judge",
            Some(true) => "within the noise",
            Some(false) if (self.after < self.before) == self.is_latency => "better",
            Some(false) => "worse",
        }
    }

    fn to_row(&self) -> Vec<String> {
        let show = |value: f64| if self.is_latency { show::time(value * 1e3) } else { show::count(value) };
        let difference =
            if self.pct().is_finite() { format!("{:+.1} %", self.pct()) } else { "-".to_owned() };
        let values = [show(self.before), show(self.after), difference, self.verdict().to_owned()];
        [self.step.clone(), self.name()].into_iter().chain(values).collect()
    }

    fn to_json(&self) -> Value {
        json!({
            "step": self.step,
            "figure": self.name(),
            "before": self.before,
            "after": self.after,
            "difference_pct": self.pct(),
            "is_noise": self.is_noise(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{compare, json, warnings};

    fn result(step: &str, achieved: f64, p50_us: f64, p50_of_seconds: &[f64]) -> serde_json::Value {
        let seconds: Vec<_> =
            p50_of_seconds.iter().map(|p50_us| json!({ "events": achieved, "p50_us": p50_us })).collect();
        json!({ "step": step, "achieved_per_s": achieved, "p50_us": p50_us, "seconds": seconds })
    }

    #[test]
    fn latency_of_the_subscriber_is_compared() {
        let with_subscriber = |p50_us: f64| {
            let mut whole = result("", 1_000.0, 100.0, &[100.0; 3]);
            whole["end_to_end"] =
                json!({ "p50_us": p50_us, "seconds": vec![json!({ "p50_us": p50_us }); 3] });
            whole
        };
        let row = compare(&with_subscriber(100.0), &with_subscriber(10_000.0)).pop().unwrap();
        assert_eq!((&*row.name(), row.pct(), row.verdict()), ("end-to-end p50", 9_900.0, "worse"));
    }

    #[test]
    fn differences_are_compared_with_the_spread() {
        let verdicts = |before, after| {
            let rows = compare(&before, &after);
            rows.iter().map(|row| (row.figure, row.pct().round(), row.verdict())).collect::<Vec<_>>()
        };
        let steady = || result("", 1_000.0, 100.0, &[99.0, 100.0, 101.0]);
        let slower = || result("", 900.0, 110.0, &[109.0, 110.0, 111.0]);
        assert_eq!(verdicts(steady(), slower()), [("events/s", -10.0, "worse"), ("p50", 10.0, "worse")]);
        assert_eq!(verdicts(slower(), steady()), [("events/s", 11.0, "better"), ("p50", -9.0, "better")]);
        let same_rate = result("", 999.0, 100.0, &[99.0, 100.0, 101.0]);
        assert_eq!(verdicts(steady(), same_rate)[0], ("events/s", 0.0, "within the noise"));
        let unsteady = result("", 1_000.0, 110.0, &[80.0, 110.0, 140.0]);
        assert_eq!(verdicts(steady(), unsteady)[1], ("p50", 10.0, "within the noise"));
        let short = result("", 1_000.0, 110.0, &[110.0, 110.0]);
        assert_eq!(verdicts(steady(), short)[1], ("p50", 10.0, "too short to judge"));
        assert_eq!(compare(&result("", 0.0, 0.0, &[]), &steady())[0].to_row()[4], "-");
    }

    #[test]
    fn different_loads_and_invalid_results_are_reported() {
        let fixed = json!({ "rate": 5_000.0, "size": 512 });
        assert!(warnings(&fixed, &fixed).is_empty());
        let paced = json!({ "rate": 5_000.0, "size": 512, "send_interval_us": 200.0 });
        assert_eq!(warnings(&fixed, &paced), ["the results differ in send_interval_us: not set and 200"]);
        let on = |kernel| json!({ "environment": { "cpus": 2, "kernel": kernel } });
        assert_eq!(warnings(&on("6.1"), &on("6.8")), ["the results differ in kernel: '6.1' and '6.8'"]);
        let killed = json!({ "size": 512, "leader_kill": {}, "problem": "the rate was missed" });
        let found = warnings(&fixed, &killed);
        assert_eq!(
            found,
            [
                "the results differ in rate: 5000 and not set",
                "the leader was killed in only one of the measurements",
                "the second result is not valid: the rate was missed",
            ]
        );
        let ladder = |rate| json!({ "rate": rate, "steps": [{ "step": "90%", "problem": "too busy" }] });
        let found = warnings(&ladder(1.0), &ladder(2.0));
        assert_eq!(found[0], "the first result is not valid at step 90%: too busy");
        assert_eq!(found.len(), 2);
    }

    #[test]
    fn old_results_have_the_default_options() {
        let new = |spin, idle| json!({ "spin": spin, "window": null, "node_threads": { "idle": idle } });
        assert!(warnings(&json!({}), &new(false, "park")).is_empty());
        assert_eq!(warnings(&json!({}), &new(true, "spin")), ["the results differ in spin: false and true"]);
        let found = warnings(&new(true, "park"), &new(true, "spin"));
        assert_eq!(found, ["the results differ in idle: 'park' and 'spin'"]);
    }

    #[test]
    fn ladders_are_compared_step_by_step() {
        let ladder = |steps: &[&str], p50_us: f64| {
            let steps: Vec<_> = steps.iter().map(|step| result(step, 10.0, p50_us, &[])).collect();
            json!({ "steps": steps, "achieved_per_s": 1.0 })
        };
        let rows = compare(&ladder(&["max", "10%", "20%"], 5.0), &ladder(&["10%", "20%", "30%"], 6.0));
        let found: Vec<_> = rows.iter().map(|row| (row.step.as_str(), row.figure, row.after)).collect();
        assert_eq!(
            found,
            [("10%", "events/s", 10.0), ("10%", "p50", 6.0), ("20%", "events/s", 10.0), ("20%", "p50", 6.0)]
        );
    }
}
