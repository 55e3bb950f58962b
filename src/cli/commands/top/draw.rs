//! Draws one frame of `tercet top` from the collected samples: the summary, the rates, the nodes, their problems, and the latency. This
//! file sends no requests and changes only the frame, so that a test can draw any state without a cluster.

use std::time::SystemTime;

use ratatui::Frame;
use ratatui::layout::{Constraint, Flex, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Text};
use ratatui::widgets::Sparkline;
use tercet_client::NodeStatus;
use tercet_ops::forms::show;
use tercet_ops::health::consumers::ConsumerSummary;
use tercet_ops::health::sample::{History, RatePoint, Sample};
use tercet_ops::health::service::describe_services;
use tercet_ops::health::stages::Stages;
use tercet_ops::health::standbys::{describe_standbys, role_of};
use tercet_ops::health::{Row, slowest};

use crate::terminal::output;

const HEADER: Style = Style::new().add_modifier(Modifier::DIM);
const PROBLEM: Style = Style::new().fg(Color::Red);
const LEADER: Style = Style::new().fg(Color::Green);

pub fn draw(frame: &mut Frame<'_>, history: &History) {
    let Some(sample) = &history.last else {
        return frame.render_widget("asking the nodes …", frame.area());
    };
    let below_nodes = list_notes(history, sample, frame.area().width.into());
    let stages = stages(history);
    let slowest = slowest_events(history);
    let details = stages.height().max(slowest.height()) as u16;
    let rows = sample.rows.len() as u16 + 1;

    let [summary, _, bars, _, nodes, notes, _, below] = Layout::vertical([
        Constraint::Length(2),
        Constraint::Length(1),
        Constraint::Length(3),
        Constraint::Length(1),
        Constraint::Length(rows),
        Constraint::Length(below_nodes.height() as u16),
        Constraint::Length(1),
        Constraint::Length(details),
    ])
    .flex(Flex::Start)
    .areas(frame.area());

    frame.render_widget(summarize(history, sample), summary);
    draw_bars(frame, bars, history);
    frame.render_widget(list_nodes(history, sample), nodes);
    let left = if stages.width() > 0 { stages.width() as u16 + 3 } else { 0 };
    let [left, right] = Layout::horizontal([Constraint::Length(left), Constraint::Min(0)]).areas(below);
    frame.render_widget(stages, left);
    frame.render_widget(slowest, right);
    frame.render_widget(below_nodes, notes);
}

/// All problems and a summary of the consumers, after an empty line. They are below the nodes, because a column would be cut at
/// the end of the line.
fn list_notes(history: &History, sample: &Sample, width: usize) -> Text<'static> {
    let problems = history.problems.iter().map(|problem| (problem.to_string(), PROBLEM));
    let consumers = ConsumerSummary::new(&sample.rows).to_lines();
    let facts =
        describe_standbys(&sample.rows).into_iter().chain(describe_services(&sample.rows)).chain(consumers);
    let notes = problems.chain(facts.map(|line| (line, Style::new())));
    let to_lines = |(text, style): (String, Style)| {
        wrap(&text, width).into_iter().map(move |line| Line::styled(line, style))
    };
    let lines: Vec<Line<'_>> = notes.flat_map(to_lines).collect();
    Text::from(if lines.is_empty() { lines } else { [vec![Line::default()], lines].concat() })
}

/// Splits a text between its words.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

fn summarize(history: &History, sample: &Sample) -> Text<'static> {
    let leader = sample.leader().map_or_else(
        || "no leader".to_owned(),
        |leader| format!("node {} leads in term {}", leader.node_id, leader.term),
    );
    let unix_s = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let answers = sample.rows.iter().filter(|(_, row)| row.is_ok()).count();
    let nodes = format!("{answers} of {} nodes answer, {leader}", sample.rows.len());
    let change = &history.change;
    let latency = measured_stages(history).map_or_else(String::new, |stages| {
        let latency = stages.total();
        let [p50, p99, max] =
            [latency.p50_ns, latency.p99_ns, latency.max_ns].map(|ns| show::time(ns as f64));
        format!("   latency at the leader: p50 {p50}, p99 {p99}, max {max}")
    });
    let rate = show::count(change.events_per_s);
    let mebibytes = show::number(change.bytes_per_s / f64::from(1 << 20));
    Text::from(vec![
        Line::raw(format!("{nodes}   {}", show::date(unix_s))),
        Line::styled(format!("{rate} events/s, {mebibytes} MiB/s{latency}"), Modifier::BOLD),
    ])
}

/// The rates of the last minutes.
fn draw_bars(frame: &mut Frame<'_>, area: Rect, history: &History) {
    let columns = [Constraint::Fill(1), Constraint::Length(2), Constraint::Fill(1)];
    let [left, _, right] = Layout::horizontal(columns).areas(area);
    let rates = |of: fn(&RatePoint) -> u64| history.rates.iter().map(of).collect::<Vec<u64>>();
    let events = rates(|rate| rate.events_per_s);
    let times = rates(|rate| rate.p99_us);
    let highest = |rates: &[u64]| rates.iter().copied().max().unwrap_or(0) as f64;
    let titles = [
        format!("events/s, up to {}", show::count(highest(&events))),
        format!("p99, up to {}", time_or_dash(highest(&times) * 1e3)),
    ];
    for ((area, data), title) in [(left, events), (right, times)].into_iter().zip(titles) {
        let [head, bars] = Layout::vertical([Constraint::Length(1), Constraint::Min(0)]).areas(area);
        frame.render_widget(Line::styled(title, HEADER), head);
        let hidden = data.len().saturating_sub(usize::from(bars.width));
        frame.render_widget(Sparkline::default().data(&data[hidden..]), bars);
    }
}

fn list_nodes(history: &History, sample: &Sample) -> Text<'static> {
    let header =
        ["NODE", "SERVER", "ROLE", "COMMITTED", "BEHIND", "FLUSH", "LOG", "DISK FREE", "CLIENTS", "UPTIME"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    rows.extend(sample.rows.iter().map(|row| describe_node(sample, row)));
    let is_leader = |(_, row): &Row| {
        let leader = sample.leader().map(|leader| leader.node_id);
        row.as_ref().is_ok_and(|status| Some(status.node_id) == leader)
    };
    let style = |row: &Row| {
        let has_problem = history.problems.iter().any(|problem| problem.server == row.0);
        if has_problem {
            PROBLEM
        } else if is_leader(row) {
            LEADER
        } else {
            Style::new()
        }
    };
    let styles = std::iter::once(HEADER).chain(sample.rows.iter().map(style));
    let lines: Vec<String> = output::table(&rows).lines().map(str::to_owned).collect();
    Text::from(
        lines.into_iter().zip(styles).map(|(line, style)| Line::styled(line, style)).collect::<Vec<_>>(),
    )
}

fn describe_node(sample: &Sample, (server, row): &Row) -> Vec<String> {
    let Ok(status) = row else {
        return vec!["?".to_owned(), server.clone(), "no answer".to_owned()];
    };
    let bytes = |bytes: u64| {
        let gibibytes = bytes as f64 / f64::from(1 << 30);
        format!("{} GiB", show::number(gibibytes))
    };
    // Only the leader knows how far the others are.
    let lag = |leader: &NodeStatus| leader.metrics_of_peer(status.node_id).lag_entries;
    vec![
        status.node_id.to_string(),
        server.clone(),
        role_of(status).to_owned(),
        show::count(status.commit_index as f64),
        show::count(sample.leader().map_or(0, lag) as f64),
        time_or_dash(status.metrics.flush_mean_us as f64 * 1e3),
        bytes(status.metrics.log_bytes),
        bytes(status.metrics.disk_free_bytes),
        status.metrics.clients.to_string(),
        format!("{} s", show::count(status.uptime.as_secs_f64())),
    ]
}

fn to_text(rows: &[Vec<String>]) -> Text<'static> {
    let mut text = Text::from(output::table(rows));
    if let Some(header) = text.lines.first_mut() {
        *header = std::mem::take(header).style(HEADER);
    }
    text
}

/// The times at the leader, if there were events.
fn measured_stages(history: &History) -> Option<&Stages> {
    history.change.stages.as_ref().filter(|stages| stages.total().count > 0)
}

fn time_or_dash(ns: f64) -> String {
    if ns > 0.0 { show::time(ns) } else { "-".to_owned() }
}

fn stages(history: &History) -> Text<'static> {
    let Some(stages) = measured_stages(history) else { return Text::default() };
    let mut table = stages.to_table();
    // The shortest time that is recorded is 1 ns. So 1 ns also stands for a stage that took no time, and becomes a dash.
    let nothing = [show::time(0.0), show::time(1.0)];
    table.iter_mut().flatten().filter(|cell| nothing.contains(cell)).for_each(|cell| "-".clone_into(cell));
    to_text(&table)
}

fn slowest_events(history: &History) -> Text<'static> {
    let Some(stages) = history.change.stages.as_ref().filter(|stages| !stages.slowest.is_empty()) else {
        return Text::default();
    };
    let header = ["SLOWEST EVENTS", "AGE", "TIME", "WAITED MOSTLY FOR"].map(str::to_owned).to_vec();
    let row = |event: &tercet_client::SlowEvent| {
        let slowest::LongestStage { name: stage, time } = slowest::longest_stage(event);
        vec![
            event.offset.to_string(),
            format!("{} s", event.age.as_secs()),
            slowest::time(event.total()),
            format!("{stage} ({})", slowest::time(time)),
        ]
    };
    to_text(&std::iter::once(header).chain(stages.slowest.iter().take(6).map(row)).collect::<Vec<_>>())
}
