//! `report.html`: the result for people, in one file without scripts.
//!
//! This file only builds the text; `mod.rs` writes it. A *ladder* is a run at the maximum rate, followed by runs at 10 % to 90 % of that
//! rate. The *headline* is the run that the page shows in detail. The names `first`, `second` and `third` are colours in `report.css`.

use std::time::Duration;

use tercet_core::metrics::{LatencyRecorder, LatencySummary};
use tercet_ops::forms::show;

use super::chart::{Axis, Chart, Label, Line, Point, nines};
use super::report::{Report, latencies};
use super::run::Run;
use super::setup::describe_options;
use super::target::describe_nodes;
use super::timeline::Timeline;

const STYLE: &str = include_str!("report.css");
/// The number of points of a curve from 90 % to 99 %, from 99 % to 99.9 %, and so on.
const POINTS_PER_NINE: u32 = 40;

pub fn page(report: &Report) -> String {
    let run = report.headline();
    let validity = if run.check_validity().is_ok() { "valid" } else { "invalid" };
    let mut body = vec![
        format!("<h1>Tercet benchmark</h1><p class=\"date\">{}</p>", show::date(report.started_unix_s)),
        format!("<p class=\"result {validity}\">{}</p>", escape(&report.explain())),
        figures(run),
    ];
    if report.is_ladder() {
        body.push(load_chart(&report.runs));
    }
    body.push(quantile_chart(report));
    body.push(timeline_chart(run));
    if report.is_ladder() {
        body.push(format!("<h2>Steps</h2>{}", table(&report.steps())));
    } else {
        body.push(format!("<h2>Latencies</h2>{}", table(&latencies(run))));
    }
    body.extend(run.stages.as_ref().map(|stages| stages.to_html(table)));
    body.push(limits(report));
    body.push(environment(report));
    body.push(
        "<footer>Latency counts from the scheduled send time of an event, so it includes all delays of the sender. \
         p99 is the time within which 99 % of the events were acknowledged.</footer>"
            .to_owned(),
    );
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>Tercet benchmark</title>\n\
         <meta name=\"viewport\" content=\"width=device-width\"><style>\n{STYLE}</style></head>\n<body><main>\n{}\n\
         </main></body></html>\n",
        body.join("\n")
    )
}

/// Escapes text, and keeps numbers and their units on the same line.
fn escape(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;");
    text.replace(" ms", "&nbsp;ms").replace(" µs", "&nbsp;µs").replace(" %", "&nbsp;%")
}

/// The most important numbers.
fn figures(run: &Run) -> String {
    let latency = run.latency.total.summary();
    let time = |ns: u64| show::time(ns as f64);
    let mut figures = vec![
        ("events per second", show::count(run.achieved())),
        ("median latency", time(latency.p50_ns)),
        ("99 % of events within", time(latency.p99_ns)),
        ("slowest event", time(latency.max_ns)),
    ];
    if let Some(delivery) = &run.end_to_end {
        figures.insert(2, ("median to a subscriber", time(delivery.latency.total.quantile_ns(0.5))));
    }
    if let Some(kill) = &run.kill {
        figures.push(("outage after leader kill", show::time(kill.outage.as_nanos() as f64)));
    }
    let figure = |(name, value): &(&str, String)| format!("<div><b>{value}</b>{name}</div>");
    // Six figures are shown in two rows, and fewer in one row.
    let columns = if figures.len() == 6 { 3 } else { figures.len() };
    let cells: String = figures.iter().map(figure).collect();
    format!("<section class=\"figures\" style=\"--columns:{columns}\">{cells}</section>")
}

/// Latency at each step of the ladder.
fn load_chart(runs: &[Run]) -> String {
    // The first run has measured the maximum rate. It is no point of the lines, and only sets the end of the axis.
    let steps: Vec<_> = runs.iter().skip(1).map(|run| (run.offered(), run.latency.total.summary())).collect();
    let line = |name: &str, class, of: fn(&LatencySummary) -> u64| {
        Line::new(
            name,
            class,
            steps.iter().map(|(rate, latency)| Point { x: *rate, y: to_y_value(of(latency)) }).collect(),
        )
    };
    let lines = vec![
        line("p50", "first", |latency| latency.p50_ns),
        line("p99", "second", |latency| latency.p99_ns),
        line("p99.9", "third", |latency| latency.p999_ns),
    ];
    chart("Latency at each load", Axis::linear("events per second", runs[0].achieved()), lines, Vec::new())
}

/// The latency within which each share of the events was acknowledged.
fn quantile_chart(report: &Report) -> String {
    let mut lines = Vec::new();
    if report.is_ladder() {
        for (run, step) in report.runs.iter().skip(1).zip(1_u8..) {
            // Higher rates get stronger lines, up to the opacity 1 at the ninth step.
            let opacity = 0.19 + 0.09 * f64::from(step);
            lines.push(Line { opacity, ..Line::new(&run.label, "first", quantiles(&run.latency.total)) });
        }
        lines.push(Line::new("max", "third", quantiles(&report.runs[0].latency.total)));
    } else {
        let run = report.headline();
        lines.push(Line::new(format!("to the {}", run.awaited), "first", quantiles(&run.latency.total)));
        let delivered = run.end_to_end.as_ref().map(|delivery| quantiles(&delivery.latency.total));
        lines.extend(delivered.map(|points| Line::new("to a subscriber", "second dashed", points)));
    }
    chart("Latency percentiles", Axis::quantiles(), lines, Vec::new())
}

/// The points of a percentile curve. It ends where the events are too few, for example at 99.9 % for 1,000 events.
fn quantiles(latency: &LatencyRecorder) -> Vec<Point> {
    // The axis counts nines, and ends at five: 99.999 %.
    let end = nines(1.0 - 1.0 / latency.count().max(1) as f64).min(5.0);
    let places = (0..=5 * POINTS_PER_NINE).map(|point| f64::from(point) / f64::from(POINTS_PER_NINE));
    let points = places.filter(|place| *place <= end);
    points
        .map(|place| Point { x: place, y: to_y_value(latency.quantile_ns(1.0 - 10_f64.powf(-place))) })
        .collect()
}

fn timeline_chart(run: &Run) -> String {
    let latency: &Timeline = &run.latency;
    let slots: Vec<LatencySummary> = latency.by_slot().map(|slot| slot.summary()).collect();
    let line = |name: &str, class, of: fn(&LatencySummary) -> u64| {
        let middle = |place: usize| (place as f64 + 0.5) * latency.slot.as_secs_f64();
        let points =
            slots.iter().enumerate().map(|(place, slot)| Point { x: middle(place), y: to_y_value(of(slot)) });
        Line::new(name, class, points.collect())
    };
    let lines = vec![
        line("max", "third", |latency| latency.max_ns),
        line("p99", "second", |latency| latency.p99_ns),
        line("p50", "first", |latency| latency.p50_ns),
    ];

    let marks = run.kill.iter().flat_map(|kill| {
        let node = kill.node_id;
        let killed = Label { value: kill.at.as_secs_f64(), text: format!("leader (node {node}) killed") };
        let restarted = Label { value: kill.restarted.as_secs_f64(), text: format!("node {node} restarted") };
        [killed, restarted]
    });
    let marks = marks.collect();

    let slot = if latency.slot < Duration::from_secs(1) { "100 ms" } else { "second" };
    let title = match run.label.as_str() {
        "" => format!("Latency in each {slot}"),
        step => format!("Latency in each {slot}, at {step} of the maximum"),
    };
    chart(&title, Axis::linear("seconds", run.duration.as_secs_f64()), lines, marks)
}

/// A latency of zero means that there were no events. The line of a chart is interrupted there.
fn to_y_value(latency_ns: u64) -> f64 {
    if latency_ns == 0 { f64::NAN } else { latency_ns as f64 }
}

fn chart(title: &str, x: Axis, lines: Vec<Line>, marks: Vec<Label>) -> String {
    let y = Axis::latency(lines.iter().flat_map(|line| &line.points).map(|point| point.y));
    Chart { title: title.to_owned(), x, y, lines, marks }.to_html()
}

/// A table whose first row is the header.
fn table(rows: &[Vec<String>]) -> String {
    let mut out = String::from("<div class=\"scroll\"><table>");
    for (place, row) in rows.iter().enumerate() {
        let tag = if place == 0 { "th" } else { "td" };
        let cells = row.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape(cell)));
        out.push_str(&format!("<tr>{}</tr>", cells.collect::<String>()));
    }
    out + "</table></div>"
}

/// The machine's limits, and the result in relation to them.
fn limits(report: &Report) -> String {
    let Some(limits) = &report.limits else { return String::new() };
    let run = report.headline();
    let time = |ns: u64| show::time(ns as f64);
    let row = |name: &str, latency: &LatencySummary| {
        vec![name.to_owned(), time(latency.p50_ns), time(latency.p99_ns)]
    };
    let rows = [
        ["", "p50", "p99"].map(str::to_owned).to_vec(),
        row("TCP round trip on this machine", &limits.round_trip),
        row("Flush of 32 KiB to the disk", &limits.flush),
    ];

    let flush = if report.durability == "disk" { "one flush and " } else { "" };
    let parts = format!("{flush}{}", if report.nodes == 1 { "one round trip" } else { "two round trips" });
    let mut text = Vec::new();
    if let Some((ratio, necessary_ns)) = report.latency_ratio(run).zip(report.necessary_ns()) {
        let ratio_text = show::number(ratio);
        let necessary = time(necessary_ns);
        text.push(format!("An event needs at least {parts}. Before the load, these took {necessary}."));
        text.push(format!("The median latency is {ratio_text} times that."));
        if report.setup.spin {
            text.push("These round trips include wake-ups, which spinning threads avoid.".to_owned());
        } else if ratio < 1.0 {
            text.push("So this machine was busier before the load than during it.".to_owned());
        }
    }
    if let Some(disk_pct) = report.disk_pct(run) {
        let pct = show::number(disk_pct);
        let disk = show::number(limits.disk_bytes_per_s / 1e6);
        text.push(format!("The events take {pct} % of the disk's bandwidth, which is {disk} MB/s."));
    }
    format!("<h2>Limits of this machine</h2><p>{}</p>{}", text.join(" "), table(&rows))
}

fn environment(report: &Report) -> String {
    let run = report.headline();
    let machine = &report.environment;
    let load = match run.rate {
        Some(rate) => format!("{} events/s, open loop", show::count(rate)),
        None => "as many events as possible, closed window".to_owned(),
    };
    let size = run.size;
    let seconds = run.duration.as_secs_f64();
    let connections = run.connections;
    let place = if report.durability == "disk" { "on disk" } else { "in memory" };
    let local =
        report.local_nodes.map(|local| format!(", of which {local} on this machine")).unwrap_or_default();
    let mut rows = vec![
        ("Load".to_owned(), format!("{load}, {size} bytes each, {seconds} s, connections: {connections}")),
        ("Cluster".to_owned(), format!("{}{local}", describe_nodes(report.nodes))),
        ("Options".to_owned(), describe_options(&report.to_json())),
        ("Acknowledged when".to_owned(), format!("a majority has the event {place}")),
        ("Version".to_owned(), format!("Tercet {}", report.version)),
        ("Processor".to_owned(), format!("{}, {} cores", machine.cpu, machine.cores)),
        ("System".to_owned(), machine.kernel.clone()),
    ];

    let interval = run.send_interval.map(|interval| show::time(interval.as_nanos() as f64));
    rows.extend(interval.map(|interval| ("Time between two sends".to_owned(), interval)));
    rows.extend(report.file_system.clone().map(|kind| ("File system".to_owned(), kind)));
    if let Some(stolen) = run.costs.stolen_pct {
        let name = "Used by other virtual machines".to_owned();
        rows.push((name, format!("{stolen:.1} % of the processor time (steal)")));
    }
    rows.extend(run.describe_pauses().map(|pauses| ("Pauses".to_owned(), pauses)));
    for node in &run.costs.nodes {
        let cores = node.usage.cpu_s / seconds;
        let memory = node.describe_memory();
        rows.push((format!("Node {}", node.node_id), format!("{cores:.2} cores, {memory}")));
    }
    let cores = run.costs.own_cpu_s / seconds;
    rows.push(("Load generator".to_owned(), format!("{cores:.2} cores{}", run.describe_lateness())));

    let rows = rows.iter().map(|(name, value)| format!("<dt>{name}</dt><dd>{}</dd>", escape(value)));
    format!("<h2>Test setup</h2><dl>{}</dl>", rows.collect::<String>())
}
