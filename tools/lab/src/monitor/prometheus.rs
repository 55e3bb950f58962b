//! A Prometheus that scrapes the cluster and evaluates the alert rules of this repository, sixty times as fast.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use tercet::host::ports::free_addresses;

use crate::harness::cluster::{Cluster, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;

const DASHBOARD: &str = include_str!("../../../monitoring/grafana-dashboard.json");
pub const RULES: &str = include_str!("../../../monitoring/tercet-alerts.yaml");
/// Rates need some samples, which come once a second.
const SECONDS_MIN: u64 = 5;

pub struct Prometheus {
    child: Child,
    address: SocketAddr,
    targets: usize,
    _dir: TempDir,
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Prometheus {
    pub fn start(cluster: &Cluster) -> LabResult<Self> {
        let dir = tempfile::Builder::new().prefix("tercet-prometheus-").tempdir()?;
        let address = free_addresses(1)?[0];
        let targets: Vec<String> =
            cluster.nodes.iter().filter_map(|node| node.http).map(|http| format!("\"{http}\"")).collect();
        let config = format!(
            "global: {{ scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s }}\n\
             rule_files: [rules.yaml]\n\
             scrape_configs:\n  - job_name: tercet\n    static_configs:\n      - targets: [{}]\n",
            targets.join(", ")
        );
        fs::write(dir.path().join("prometheus.yaml"), config)?;
        fs::write(dir.path().join("rules.yaml"), shorten(RULES))?;
        let child = Command::new("prometheus")
            .current_dir(dir.path())
            .args(["--config.file=prometheus.yaml", "--storage.tsdb.path=data", "--log.level=error"])
            .arg(format!("--web.listen-address={address}"))
            .stdin(Stdio::null())
            .spawn()
            .map_err(|error| LabError::Environment(format!("cannot start `prometheus`: {error}")))?;
        Ok(Self { child, address, targets: targets.len(), _dir: dir })
    }

    /// Waits until every node is scraped. Before, Prometheus misses them for some seconds, which fires a shortened alert.
    pub fn wait_for_targets(&self, interrupt: &Interrupt) -> LabResult<()> {
        let started = Instant::now();
        loop {
            interrupt.check()?;
            let up = self.query("/api/v1/query?query=up==1").unwrap_or_default();
            let is_complete = up["data"]["result"].as_array().map_or(0, Vec::len) == self.targets;
            if is_complete && self.firing()?.is_empty() {
                return Ok(());
            }
            if started.elapsed() > TIMEOUT {
                return Err(LabError::Failed(format!("Prometheus does not scrape all nodes: {up}")));
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Checks that each query of the dashboard has a result.
    pub fn check_dashboard(&self) -> LabResult<()> {
        let dashboard: Value = serde_json::from_str(DASHBOARD).map_err(std::io::Error::from)?;
        let panels = dashboard["panels"].as_array().into_iter().flatten();
        for target in panels.flat_map(|panel| panel["targets"].as_array().into_iter().flatten()) {
            let query = target["expr"].as_str().unwrap_or_default().replace("$__rate_interval", "10s");
            let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
            let answer = self.query(&format!("/api/v1/query?query={encoded}"))?;
            if answer["data"]["result"].as_array().is_none_or(Vec::is_empty) {
                return Err(LabError::Violation(format!(
                    "the dashboard's query `{query}` has no result: {answer}"
                )));
            }
        }
        Ok(())
    }

    /// The names of the alerts that fire now.
    pub fn firing(&self) -> LabResult<Vec<String>> {
        self.names("/api/v1/query?query=ALERTS%7Balertstate=%22firing%22%7D")
    }

    /// The names of all alerts that have fired since then.
    pub fn fired_since(&self, start: Instant) -> LabResult<Vec<String>> {
        let seconds = start.elapsed().as_secs();
        self.names(&format!(
            "/api/v1/query?query=max_over_time(ALERTS%7Balertstate=%22firing%22%7D%5B{seconds}s%5D)"
        ))
    }

    fn names(&self, query: &str) -> LabResult<Vec<String>> {
        let answer = self.query(query)?;
        let alerts = answer["data"]["result"].as_array().cloned().unwrap_or_default();
        let names = alerts.iter().filter_map(|alert| alert["metric"]["alertname"].as_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn query(&self, path: &str) -> LabResult<Value> {
        let mut stream = TcpStream::connect(self.address)?;
        // HTTP 1.0 has no chunks.
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        serde_json::from_str(body).map_err(|error| LabError::Failed(format!("Prometheus: {error}: {answer}")))
    }
}

/// The rules with seconds instead of minutes.
pub fn shorten(rules: &str) -> String {
    let mut out = String::new();
    // Of a consumer.
    let rules = rules.replace("> 900", "> 15");
    for line in rules.lines() {
        let (start, duration, end) = if let Some(duration) = line.trim().strip_prefix("for: ") {
            ("        for: ".to_owned(), duration, String::new())
        } else if let Some((start, (duration, end))) =
            line.split_once('[').and_then(|(start, rest)| Some((start, rest.split_once(']')?)))
            && (line.contains("expr: ") || line.contains("_over_time("))
        {
            (format!("{start}["), duration, format!("]{end}"))
        } else {
            out.push_str(line);
            out.push('\n');
            continue;
        };
        let (number, unit) = duration.split_at(duration.len() - 1);
        let seconds = number.parse().unwrap_or(0) * if unit == "h" { 60 } else { u64::from(unit == "m") };
        out.push_str(&format!("{start}{}s{end}\n", seconds.max(SECONDS_MIN)));
    }
    out
}
