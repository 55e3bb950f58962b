//! The HTTP port: `/livez`, `/readyz` and `/metrics`.
//!
//! It serves health checks and Prometheus, and changes nothing. Only `/readyz` sends a request to the cluster.

use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tercet_client::Error;
use tercet_core::http::{HttpServer, Limits};
use tercet_core::net::BindError;

use super::Server;
use crate::kafka::gateway::Gateway;
use crate::kafka::gateway::coordinator::GroupCounts;

const LIMITS: Limits = Limits {
    connections_max: 32,
    head_bytes_max: 8 << 10,
    timeout: Duration::from_secs(2),
    idle_timeout: None,
};
const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const TEXT_TYPE: &str = "text/plain; charset=utf-8";

pub fn start(listen: SocketAddr, server: &Arc<Server>) -> Result<HttpServer, BindError> {
    let server = Arc::clone(server);
    HttpServer::start(listen, LIMITS, move |exchange| {
        if !matches!(exchange.request.method.as_str(), "GET" | "HEAD") {
            exchange.add_header("Allow", "GET, HEAD");
            return exchange.answer("405 Method Not Allowed", TEXT_TYPE, b"use GET\n");
        }
        let is_asked = exchange.request.path == "/readyz";
        if let Some(Err(reason)) = is_asked.then(|| check_ready(&server.gateway)) {
            return exchange.answer("503 Service Unavailable", TEXT_TYPE, format!("{reason}\n").as_bytes());
        }
        match exchange.request.path.as_str() {
            "/metrics" => exchange.answer("200 OK", METRICS_TYPE, render(&server).as_bytes()),
            "/livez" | "/readyz" => exchange.answer("200 OK", TEXT_TYPE, b"ok\n"),
            _ => exchange.answer("404 Not Found", TEXT_TYPE, b"try /livez, /readyz or /metrics\n"),
        }
    })
}

/// The gateway is ready if it is not stopping, and the cluster's leader answers.
fn check_ready(gateway: &Gateway) -> Result<(), String> {
    if gateway.is_stopping.load(Ordering::SeqCst) {
        return Err("the gateway is stopping".to_owned());
    }
    let mut result = Err("there is no login; add one to the file of --logins".to_owned());
    for account in gateway.accounts() {
        match account.cluster.last_offset() {
            // The nodes may know the certificate of another login.
            Err(error @ Error::Refused { .. }) => result = Err(error.to_string()),
            asked => return asked.map(drop).map_err(|error| error.to_string()),
        }
    }
    result
}

struct Metric {
    name: &'static str,
    kind: &'static str,
    value: u64,
    help: &'static str,
}

impl Metric {
    fn counter(name: &'static str, value: &AtomicU64, help: &'static str) -> Self {
        Self { name, kind: "counter", value: value.load(Ordering::Relaxed), help }
    }

    const fn gauge(name: &'static str, value: usize, help: &'static str) -> Self {
        Self { name, kind: "gauge", value: value as u64, help }
    }
}

/// All metrics, in the text format of Prometheus.
fn render(Server { gateway, connections, .. }: &Server) -> String {
    let counts = &gateway.counts;
    let GroupCounts { groups, members } = gateway.coordinator.count();
    let brokers = &gateway.brokers;
    let counters = [
        Metric::counter("requests_total", &counts.requests, "Requests of clients and of other gateways"),
        Metric::counter(
            "published_records_total",
            &counts.published_records,
            "Records that were sent to the cluster",
        ),
        Metric::counter(
            "fetched_records_total",
            &counts.fetched_records,
            "Records that were sent to readers",
        ),
        Metric::counter("refused_batches_total", &counts.refused_batches, "Batches that have got an error"),
        Metric::counter(
            "unverified_batches_total",
            &counts.unverified_batches,
            "Idempotent batches that may be lost or doubled",
        ),
        Metric::counter(
            "pauses_total",
            &counts.pauses,
            "Pauses of the process that have closed all connections",
        ),
    ];
    let gauges = [
        Metric::gauge("connections", connections.load(Ordering::Relaxed), "Open connections"),
        Metric::gauge("publishers", gateway.producers.pool.open_count(), "Open publishers"),
        Metric::gauge("subscribers", gateway.subscribers.open_count(), "Open subscribers"),
        Metric::gauge("groups", groups, "Groups with members at this gateway"),
        Metric::gauge("members", members, "Members of these groups"),
        Metric::gauge(
            "gateways_down",
            brokers.addresses.len() - brokers.up().count(),
            "Other gateways that don't answer",
        ),
    ];
    let mut text = String::new();
    for Metric { name, kind, value, help } in counters.into_iter().chain(gauges) {
        let name = format!("tercet_kafka_{name}");
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}");
    }
    text
}
