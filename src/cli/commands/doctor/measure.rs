//! Measures the round trips to other nodes, and how long the system pauses a busy thread.
//!
//! Both times add to the latency of an event. The first measurement opens and closes TCP connections to a node's peer address, and
//! sends no data. The second keeps one core busy.

use std::io::ErrorKind;
use std::net::ToSocketAddrs;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use tercet_core::base::address::Address;
use tercet_core::metrics::{LatencyRecorder, LatencySummary};
use tercet_ops::forms::show;

use super::check::Check;

const CONNECTIONS: usize = 50;
const TIMEOUT: Duration = Duration::from_secs(1);
/// Round trips within a data centre are shorter.
const ROUND_TRIP_NS_MAX: u64 = 2_000_000;

/// The time of round trips to another node.
pub struct RoundTrips {
    pub peer: u16,
    pub latency: Result<LatencySummary, String>,
    /// At least one connection was refused. A refusal still counts as a round trip.
    pub is_refused: bool,
}

impl RoundTrips {
    /// Opening a connection takes one round trip. So does a refusal, so the node need not run.
    pub fn measure(peer: u16, address: &Address) -> Self {
        let mut is_refused = false;
        let latency = match address.to_string().to_socket_addrs().map(Vec::from_iter).as_deref() {
            Err(error) => Err(error.to_string()),
            Ok([]) => Err("the host name has no address".to_owned()),
            Ok([only]) => connect(*only, &mut is_refused),
            Ok(found) => {
                let is_open = |address: &&SocketAddr| TcpStream::connect_timeout(address, TIMEOUT).is_ok();
                connect(*found.iter().find(is_open).unwrap_or(&found[0]), &mut is_refused)
            }
        };
        Self { peer, latency, is_refused }
    }

    pub fn check(&self) -> Check {
        let name = "round trip";
        match &self.latency {
            Err(reason) => {
                let value = format!("node {}: {reason}", self.peer);
                Check::new(name, value, Some("check the address, the network and the firewalls"))
            }
            Ok(latency) => {
                let [p50, p99] = [latency.p50_ns, latency.p99_ns].map(|ns| show::time(ns as f64));
                let advice = if self.is_refused {
                    Some("connection refused: start the node, or check its peer address")
                } else if latency.p50_ns > ROUND_TRIP_NS_MAX {
                    Some("each event waits for this way: put the nodes closer together")
                } else {
                    None
                };
                Check::new(name, format!("node {}: p50 {p50}, p99 {p99}", self.peer), advice)
            }
        }
    }
}

fn connect(address: SocketAddr, is_refused: &mut bool) -> Result<LatencySummary, String> {
    let mut recorder = LatencyRecorder::new();
    for _ in 0..CONNECTIONS {
        let started = Instant::now();
        match TcpStream::connect_timeout(&address, TIMEOUT) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => *is_refused = true,
            Err(error) => return Err(error.to_string()),
        }
        recorder.record_ns(started.elapsed().as_nanos() as u64);
    }
    Ok(recorder.summary())
}

/// The times in which a thread did not run, although it never waited.
pub struct Gaps {
    pub longest_ns: u64,
    pub lost_pct: f64,
}

/// Reads the clock in a busy loop. Two reads take about 50 ns, so a difference above `GAP` shows that the thread did not run.
pub fn scheduler_gaps(duration: Duration) -> Gaps {
    const GAP: Duration = Duration::from_micros(10);
    let started = Instant::now();
    let mut last = Instant::now();
    let mut longest = Duration::ZERO;
    let mut lost = Duration::ZERO;
    while started.elapsed() < duration {
        let now = Instant::now();
        let gap = now - last;
        if gap > GAP {
            longest = longest.max(gap);
            lost += gap;
        }
        last = now;
    }
    Gaps {
        longest_ns: longest.as_nanos() as u64,
        lost_pct: 100.0 * lost.as_secs_f64() / duration.as_secs_f64(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::RoundTrips;

    #[test]
    fn refused_connections_count_as_round_trips() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().into();
        assert_eq!(RoundTrips::measure(2, &address).check().advice, None);
        drop(listener);
        let refused = RoundTrips::measure(2, &address);
        assert!(refused.check().advice.unwrap().starts_with("connection refused"));
        assert!(refused.latency.unwrap().count > 0);
        let unknown = RoundTrips::measure(2, &"no-such-host.invalid:1".parse().unwrap());
        assert!(unknown.check().advice.is_some());
    }
}
