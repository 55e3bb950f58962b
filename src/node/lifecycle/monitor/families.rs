//! The metrics of `/metrics`. `docs/REFERENCE.md` lists them.
//!
//! The agents' counters have internal names and units, and exist only while the threads run. So [`FAMILIES`] gives each metric its public
//! name, and computes its value from the fields of `NodeMetrics`. A request copies the counters and encodes them; a missing counter counts as 0.

use std::collections::BTreeMap;
use std::fmt;
use std::time::UNIX_EPOCH;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;
use prometheus_client::registry::{Registry, Unit};
use tercet_core::base::status::{NodeMetrics, PeerMetrics};
use tercet_core::metrics::{BucketCount, ConsumerGauges, CounterKey, Counters, histogram_names};
use tercet_core::protocol::client::STAGES;

use self::Source::{
    Consumers, Flag, Fraction, Histogram, IsReady, Number, PeerHistograms, Peers, Reasons, RingStalls,
    StageHistograms, Standbys, StartTime, Version,
};
use super::Monitor;

/// The first upper bound of a histogram's buckets. Each further one is twice as high.
const BUCKET_NS_MIN: u64 = 50_000;
const BUCKETS: usize = 18;

/// A metric with its labels.
#[derive(Debug)]
pub struct Family {
    /// It ends in the unit, if there is one.
    name: &'static str,
    /// What it means.
    pub help: &'static str,
    kind: MetricType,
    source: Source,
}

/// Where the values of a metric come from.
#[derive(Debug)]
enum Source {
    /// The version of this build.
    Version,
    StartTime,
    IsReady,
    Flag(fn(&NodeMetrics) -> bool),
    Number(fn(&NodeMetrics) -> u64),
    Fraction(fn(&NodeMetrics) -> f64),
    Reasons(&'static [Reason]),
    /// How often each ring was full, summed over all peers.
    RingStalls,
    Peers(fn(&PeerMetrics) -> f64),
    /// A value of each standby node whose progress is known.
    Standbys(fn(&PeerMetrics) -> f64),
    /// A value of each consumer that is behind or fails.
    Consumers(fn(&ConsumerGauges) -> Option<f64>),
    Histogram(&'static str),
    StageHistograms,
    PeerHistograms(&'static str),
}

/// One value of the label `reason`.
#[derive(Debug)]
struct Reason {
    name: &'static str,
    count: fn(&NodeMetrics) -> u64,
}

const fn gauge(name: &'static str, source: Source, help: &'static str) -> Family {
    Family { name, help, kind: MetricType::Gauge, source }
}

const fn counter(name: &'static str, source: Source, help: &'static str) -> Family {
    Family { name, help, kind: MetricType::Counter, source }
}

const fn histogram(name: &'static str, source: Source, help: &'static str) -> Family {
    Family { name, help, kind: MetricType::Histogram, source }
}

/// All metrics. Each is present on every node from the start.
#[rustfmt::skip]
pub static FAMILIES: &[Family] = &[
    Family { name: "build", help: "Version of the node", kind: MetricType::Info, source: Version },
    gauge("start_time_seconds", StartTime, "When the node was started, as Unix time"),
    gauge("certificate_end_time_seconds", Number(|node| node.certificate_end),
        "When the node's certificate expires, as Unix time; 0 without one"),
    gauge("certificate_renewal_time_seconds", Number(|node| node.certificate_renewal),
        "Until when the node's certificate should be renewed, as Unix time; 0 without one"),
    gauge("refuses_clients", Flag(|node| node.client_refusal > 0),
        "1 if the node refuses all new clients with certificates, because of its own certificate or its clients file"),
    gauge("ready", IsReady, "1 if /readyz answers 200"),
    gauge("has_leader", Flag(|node| node.leader_id > 0), "1 if the node knows a leader"),
    gauge("is_leader", Flag(|node| node.is_leader), "1 if the node leads the cluster"),
    gauge("term", Number(|node| node.term.unwrap_or(0)), "Raft term"),
    gauge("commit_index", Number(|node| node.commit_index),
        "Last log entry that the node knows to be committed"),
    gauge("missing_entries", Number(|node| node.missing_entries),
        "Committed log entries that the node lacks"),
    counter("leader_changes", Number(|node| node.leader_changes),
        "Leaders that the node has followed or been"),
    counter("committed_events", Number(|node| node.events_committed),
        "Events that were committed while the node ran"),
    counter("committed_bytes", Number(|node| node.bytes_committed),
        "Size of the log entries that were committed while the node ran"),
    counter("duplicate_events", Number(|node| node.duplicates + node.duplicate_ids),
        "Events that the leader already had"),
    counter("refused_events", Reasons(REFUSED_EVENTS), "Events that the leader refused"),
    counter("refused_connections", Reasons(REFUSED_CONNECTIONS),
        "Connections of clients and nodes that were refused or closed"),
    counter("disk_stalls", Number(|node| node.disk_stalls),
        "Times that the disk finished no write for election.disk_stall_limit"),
    counter("ring_stalls", RingStalls, "Times that a queue between two threads was full"),
    gauge("log_bytes", Number(|node| node.log_bytes), "Size of the log on disk"),
    gauge("disk_free_bytes", Number(|node| node.disk_free_bytes),
        "Free space on the disk of the data directory"),
    gauge("disk_size_bytes", Number(|node| node.disk_size_bytes), "Size of the disk of the data directory"),
    counter("repaired_entries", Number(|node| node.repaired_before_start),
        "Damaged log entries that were replaced with copies from other nodes"),
    histogram("publish_duration_seconds", Histogram(histogram_names::ALL_STAGES),
        "Time from reading an event to its acknowledgement, at the leader"),
    histogram("publish_stage_duration_seconds", StageHistograms, "The same for each stage"),
    histogram("disk_flush_duration_seconds", Histogram(histogram_names::DISK_FLUSH),
        "Time to flush the log to the disk"),
    histogram("peer_round_trip_seconds", PeerHistograms(histogram_names::PEER_ROUND_TRIP),
        "Time from a heartbeat to its reply, at the leader"),
    gauge("peer_connected", Peers(|peer| peer.is_connected.into()),
        "1 if the node is connected to the peer, and the peer answers"),
    gauge("peer_lag_entries", Peers(|peer| peer.lag_entries as f64),
        "Log entries that the peer has not stored yet, at the leader. 0 while the peer is not connected"),
    gauge("peer_clock_offset_seconds", Peers(|peer| peer.clock_offset_us.unwrap_or(0) as f64 / 1e6),
        "By how much the clock of the peer is ahead of this node's"),
    gauge("is_standby", Flag(|node| node.is_standby), "1 if the node is a standby node"),
    gauge("peer_is_standby", Peers(|peer| peer.is_standby.into()), "1 if the peer is a standby node"),
    gauge("standby_behind_events", Standbys(|peer| peer.events_behind as f64),
        "Committed events that the standby node has not stored, at the leader. Missing until it has reported to this node"),
    gauge("standby_behind_seconds", Standbys(|peer| peer.behind_us as f64 / 1e6),
        "Time since the first of these events was written"),
    gauge("standby_restorable", Standbys(|peer| peer.can_be_restored.into()),
        "1 if a new cluster can be restored from the standby node, by its last report"),
    gauge("clients", Number(|node| node.clients), "Open client connections"),
    gauge("clients_shared_memory", Number(|node| node.clients_shared_memory),
        "Open client connections that use shared memory"),
    gauge("clients_previous_protocol", Number(|node| node.clients_previous_protocol),
        "Open client connections that use the protocol of the previous release; the next release refuses them"),
    gauge("clients_max", Number(|node| node.clients_max), "Limit of client connections"),
    gauge("producers", Number(|node| node.producers), "Producers that the cluster remembers"),
    gauge("ids_remembered_seconds", Fraction(|node| node.ids_remembered_ms as f64 / 1e3),
        "The age of the newest id that the node has forgotten, except those of rules with a time; 0 if it has forgotten none since its start"),
    gauge("ids_used_ratio", Fraction(|node| node.ids_used_percent as f64 / 100.0),
        "Used part of the fullest space for ids: a rule's reserve, or that of all other topics; at 1, new ids are refused"),
    counter("ids_reused", Number(|node| node.reused_ids),
        "Events and transactions that were refused while the node led, because their ids belong to other events"),
    counter("dead_letters", Number(|node| node.dead_letters),
        "Events that consumers have given up while the node led"),
    gauge("consumer_behind_seconds", Consumers(|consumer| Some(consumer.behind_ms as f64 / 1e3)),
        "Time since the first unread event of a consumer was written, at the leader. Only consumers that are at least 10 s \
         behind, or repeat an event: at most 100"),
    gauge("consumer_waiting_seconds", Consumers(|consumer| consumer.waiting_ms.map(|ms| ms as f64 / 1e3)),
        "Time since the oldest event of their own topics was written that the same consumers have not handled. 0: none waits. \
         Missing if that is not known"),
    gauge("consumer_attempts", Consumers(|consumer| Some(consumer.attempts.into())),
        "How often the same consumers have failed at this event"),
    gauge("consumer_deleted_events", Consumers(|consumer| Some(consumer.deleted_unread as f64)),
        "Events of all topics that were deleted before the same consumers had passed them"),
    gauge("service_condition", Number(|node| node.service_condition),
        "0: no service; 1: waits for its name; 2: loads its state; 3: runs; 4: waits for its outputs; 5: is behind; 6: lacks its \
         state; 7: has stopped; 8: its name is refused; 9: was outvoted, and waits for a snapshot"),
    gauge("service_agreement", Number(|node| node.service_agreement),
        "The last comparison of the states. 0: none; 1: a majority agrees; 3: no majority has the same state"),
    gauge("service_outvoted", Flag(|node| node.service_was_outvoted),
        "1 if a majority has had another state than this node's service in the last ten minutes"),
    gauge("service_cannot_save", Flag(|node| node.service_cannot_save), "1 if this node's last snapshot of the service has failed"),
    gauge("service_saving_seconds", Fraction(|node| node.service_saving_ms as f64 / 1e3),
        "For how long this node has been taking a snapshot of the service"),
    counter("service_restarts", Number(|node| node.service_restarts),
        "How often the service has begun again, for example after the end of its process"),
    gauge("service_slowest_entry_seconds", Fraction(|node| node.service_slowest_ms as f64 / 1e3),
        "The longest time that the service has needed for one entry in the last minute"),
    histogram("service_wait_duration_seconds", Histogram(histogram_names::SERVICE_WAIT),
        "Time from the commit of an entry until the service begins it"),
    histogram("service_apply_duration_seconds", Histogram(histogram_names::SERVICE_APPLY),
        "Time that the service needs for the events of one entry"),
    histogram("service_query_duration_seconds", Histogram(histogram_names::SERVICE_QUERY),
        "Time that events wait for the service's queries"),
    histogram("service_pause_duration_seconds", Histogram(histogram_names::SERVICE_PAUSE),
        "Time that events wait for the service's hash and save"),
    gauge("service_offset", Number(|node| node.service_offset),
        "The last event that the service has applied"),
    gauge("service_saved_offset", Number(|node| node.service_saved_offset),
        "The last event in the service's saved state. The log keeps all later ones"),
    gauge("service_saved_bytes", Number(|node| node.service_saved_bytes),
        "Size of the service's saved state"),
    gauge("tables_condition", Number(|node| node.tables_condition),
        "As tercet_service_condition. 0: there was no row yet"),
    gauge("tables_bytes", Number(|node| node.tables_bytes), "Keys, values and overhead of all rows"),
    gauge("tables_limit_bytes", Number(|node| node.tables_bytes_max), "The setting tables.bytes_max"),
    gauge("archive_rules", Number(|node| node.archive_rules), "Rules of `tercet topic keep`"),
    gauge("archive_first_offset", Number(|node| node.archive_first_offset),
        "The first offset that any rule keeps; 0 without rules"),
    gauge("archive_bytes", Number(|node| node.archive_bytes), "Size of the archive's files"),
    gauge("archive_missing_offsets", Number(|node| node.archive_missing),
        "Offsets before the log's start that this node's archive lacks"),
    gauge("timers", Number(|node| node.timers), "Delayed events that wait, and rows that will expire"),
    gauge("timers_late_seconds", Fraction(|node| node.timers_late_ms as f64 / 1e3),
        "On the leader: for how long the next timer has been due"),
];

const REFUSED_EVENTS: &[Reason] = &[
    Reason { name: "sequence_gap", count: |node| node.refused_gap },
    Reason { name: "old_epoch", count: |node| node.refused_epoch },
    Reason { name: "unknown_producer", count: |node| node.refused_producer },
    Reason { name: "invalid", count: |node| node.refused_event },
    Reason { name: "tables", count: |node| node.refused_rows },
];

const REFUSED_CONNECTIONS: &[Reason] = &[
    Reason { name: "too_many", count: |node| node.too_many },
    Reason { name: "malformed", count: |node| node.malformed },
    Reason { name: "handshake_timeout", count: |node| node.timed_out },
    Reason { name: "slow_reader", count: |node| node.clients_too_slow },
];

impl Family {
    /// The name as in queries.
    #[must_use]
    pub fn full_name(&self) -> String {
        let suffix = match self.kind {
            MetricType::Counter => "_total",
            MetricType::Info => "_info",
            _ => "",
        };
        format!("tercet_{}{suffix}", self.name)
    }

    /// The name without its unit, and the unit. The encoder joins them again, and adds a line that declares the unit.
    fn split_unit(&self) -> (&'static str, Option<Unit>) {
        match self.name.rsplit_once('_') {
            Some((name, "bytes")) => (name, Some(Unit::Bytes)),
            Some((name, "seconds")) => (name, Some(Unit::Seconds)),
            _ => (self.name, None),
        }
    }

    /// Counter, gauge or histogram.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.kind.as_str()
    }

    /// The name of its label, if it has one.
    #[must_use]
    pub const fn label(&self) -> Option<&'static str> {
        match self.source {
            Version => Some("version"),
            Reasons(_) => Some("reason"),
            StageHistograms => Some("stage"),
            RingStalls => Some("ring"),
            Peers(_) | Standbys(_) | PeerHistograms(_) => Some("peer"),
            Consumers(_) => Some("consumer"),
            _ => None,
        }
    }
}

/// All metrics in the text format of OpenMetrics.
#[must_use]
pub fn render(monitor: &Monitor) -> String {
    let counters = monitor.counters();
    let started = monitor.started.duration_since(UNIX_EPOCH).unwrap_or_default();
    // A removed node keeps its counters until the next start.
    let mut peers = counters.peer_metrics();
    peers.retain(|_, peer| peer.is_member);
    let reading = Reading {
        node: counters.metrics(),
        peers,
        ring_stalls: sum_ring_stalls(&counters),
        histograms: counters.histograms(),
        consumers: counters.consumers(),
        started_s: started.as_secs_f64(),
        is_ready: monitor.check_ready().is_ok(),
    };
    let mut registry = Registry::with_prefix("tercet");
    registry.register_collector(Box::new(reading));
    let mut text = String::new();
    // Writing to a String cannot fail.
    let _ = encode(&mut text, &registry);
    text
}

/// All metrics in the text format 0.0.4 of Prometheus. It has no information metrics, and names a counter with its suffix.
pub(super) fn render_text(monitor: &Monitor) -> String {
    let names: Vec<String> = FAMILIES.iter().map(Family::full_name).collect();
    let mut text = String::new();
    for line in render(monitor).lines() {
        let parts: Vec<&str> = line.splitn(4, ' ').collect();
        text.push_str(&match parts[..] {
            ["#", "UNIT", ..] | ["#", "EOF"] => continue,
            ["#", keyword, family, rest] => {
                let has_suffix =
                    |name: &&String| matches!(name.strip_prefix(family), Some("_total" | "_info"));
                let name = names.iter().find(has_suffix).map_or(family, String::as_str);
                format!("# {keyword} {name} {}", if rest == "info" { "gauge" } else { rest })
            }
            _ => line.to_owned(),
        });
        text.push('\n');
    }
    text
}

/// The name of each ring and its stalls, with those of all peers.
fn sum_ring_stalls(counters: &Counters) -> Vec<(&'static str, u64)> {
    let mut rings: Vec<(&'static str, u64)> = Vec::new();
    for (CounterKey { name, .. }, stalls) in counters.values() {
        let Some(ring) = name.strip_prefix("ring_stalls_") else { continue };
        match rings.iter_mut().find(|(known, _)| *known == ring) {
            Some((_, sum)) => *sum += stalls,
            None => rings.push((ring, stalls)),
        }
    }
    rings
}

type Times = Vec<BucketCount>;

/// All values at the time of a request.
#[derive(Debug)]
struct Reading {
    node: NodeMetrics,
    /// The peers that are members now.
    peers: BTreeMap<u16, PeerMetrics>,
    ring_stalls: Vec<(&'static str, u64)>,
    histograms: Vec<(CounterKey, Times)>,
    consumers: Vec<ConsumerGauges>,
    started_s: f64,
    is_ready: bool,
}

impl Reading {
    fn times(&self, name: &str, instance: Option<u16>) -> &[BucketCount] {
        let found = self.histograms.iter().find(|(key, _)| key.name == name && key.instance == instance);
        found.map_or(&[], |(_, times)| times)
    }

    fn encode_family(&self, family: &Family, mut out: MetricEncoder<'_>) -> fmt::Result {
        let is_counter = matches!(family.kind, MetricType::Counter);
        let one = |out: &mut MetricEncoder<'_>, value: f64| {
            if is_counter {
                out.encode_counter(&value, None::<&Exemplar<NoLabelSet, f64>>)
            } else {
                out.encode_gauge(&value)
            }
        };
        let label = family.label().unwrap_or_default();
        match family.source {
            Version => out.encode_info(&[(label, env!("CARGO_PKG_VERSION"))]),
            StartTime => one(&mut out, self.started_s),
            IsReady => one(&mut out, self.is_ready.into()),
            Flag(read) => one(&mut out, read(&self.node).into()),
            Number(read) => one(&mut out, read(&self.node) as f64),
            Fraction(read) => one(&mut out, read(&self.node)),
            Reasons(reasons) => reasons.iter().try_for_each(|Reason { name, count }| {
                one(&mut out.encode_family(&[(label, *name)])?, count(&self.node) as f64)
            }),
            RingStalls => self.ring_stalls.iter().try_for_each(|(ring, stalls)| {
                one(&mut out.encode_family(&[(label, *ring)])?, *stalls as f64)
            }),
            Peers(read) => self
                .peers
                .iter()
                .try_for_each(|(id, peer)| one(&mut out.encode_family(&[(label, *id)])?, read(peer))),
            Standbys(read) => {
                let mut known = self.peers.iter().filter(|(_, peer)| peer.is_standby_known);
                known.try_for_each(|(id, peer)| one(&mut out.encode_family(&[(label, *id)])?, read(peer)))
            }
            Consumers(read) => self.consumers.iter().try_for_each(|consumer| {
                let Some(value) = read(consumer) else { return Ok(()) };
                one(&mut out.encode_family(&[(label, consumer.name.as_str())])?, value)
            }),
            Histogram(name) => encode_times(&mut out, self.times(name, None)),
            StageHistograms => {
                STAGES.into_iter().zip(histogram_names::STAGES).try_for_each(|(stage, name)| {
                    encode_times(&mut out.encode_family(&[(label, stage)])?, self.times(name, None))
                })
            }
            PeerHistograms(name) => self.peers.keys().try_for_each(|id| {
                encode_times(&mut out.encode_family(&[(label, *id)])?, self.times(name, Some(*id)))
            }),
        }
    }
}

impl Collector for Reading {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        FAMILIES.iter().try_for_each(|family| {
            let (name, unit) = family.split_unit();
            let out = encoder.encode_descriptor(name, family.help, unit.as_ref(), family.kind)?;
            self.encode_family(family, out)
        })
    }
}

fn encode_times(out: &mut MetricEncoder<'_>, times: &[BucketCount]) -> fmt::Result {
    let bound_ns = |bucket: usize| BUCKET_NS_MIN << bucket;
    let mut buckets: Vec<(f64, u64)> =
        (0..BUCKETS).map(|bucket| (bound_ns(bucket) as f64 / 1e9, 0)).collect();
    buckets.push((f64::INFINITY, 0));
    for BucketCount { ns, count } in times {
        let bucket = (0..BUCKETS).find(|bucket| *ns <= bound_ns(*bucket)).unwrap_or(BUCKETS);
        let (_, bucket_count) = &mut buckets[bucket];
        *bucket_count += count;
    }
    let sum_s =
        times.iter().fold(0.0, |sum, BucketCount { ns, count }| sum + *ns as f64 * *count as f64 / 1e9);
    let count = times.iter().map(|bucket| bucket.count).sum();
    out.encode_histogram::<NoLabelSet>(sum_s, count, &buckets, None)
}

#[cfg(test)]
mod tests {
    use tercet_core::metrics::{ConsumerGauges, Counters};

    use super::super::{Monitor, Phase};
    use super::{FAMILIES, render, render_text};

    #[test]
    fn every_family_is_present_from_the_start() {
        let text = render(&Monitor::new());
        for family in FAMILIES {
            let name = family.full_name();
            let name = name.trim_end_matches("_total").trim_end_matches("_info");
            assert!(
                text.contains(&format!("# TYPE {name} {}\n", family.kind())),
                "{name} is not in:\n{text}"
            );
        }
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn text_format_has_only_its_own_types() {
        let text = render_text(&Monitor::new());
        for family in FAMILIES {
            let name = family.full_name();
            let kind = family.kind().replace("info", "gauge");
            // A sample must have the name of its type.
            assert!(text.contains(&format!("\n# TYPE {name} {kind}\n")), "{name} is not in:\n{text}");
            assert!(text.contains(&format!("# HELP {name} {}", family.help)), "{name} is not in:\n{text}");
        }
        let comments = text.lines().filter(|line| line.starts_with('#'));
        assert!(
            comments.clone().all(|line| line.starts_with("# HELP ") || line.starts_with("# TYPE ")),
            "{text}"
        );
        assert!(text.contains(concat!(
            "\ntercet_build_info{version=\"",
            env!("CARGO_PKG_VERSION"),
            "\"} 1\n"
        )));
    }

    #[test]
    fn values_are_in_base_units() {
        let monitor = Monitor::new();
        let counters = Counters::new();
        monitor.set(Phase::Running, counters.clone());
        for (peer, is_member) in [(2, 1), (3, 0)] {
            counters.register_instance("peer_is_member", peer).set(is_member);
            counters.register_instance("peer_clock_offset_us", peer).set(-1_500_000_i64 as u64);
            counters.register_instance("ring_stalls_replies", peer).set(4);
        }
        let flush = counters.register_histogram("disk_flush");
        [60_000, 90_000, u64::MAX].iter().for_each(|ns| flush.record_ns(*ns));
        let text = render(&monitor);
        for line in [
            "tercet_peer_clock_offset_seconds{peer=\"2\"} -1.5\n",
            "# UNIT tercet_peer_clock_offset_seconds seconds\n",
            "# UNIT tercet_committed_bytes bytes\n",
            "tercet_ring_stalls_total{ring=\"replies\"} 8.0\n",
            "tercet_disk_flush_duration_seconds_bucket{le=\"0.00005\"} 0\n",
            "tercet_disk_flush_duration_seconds_bucket{le=\"0.0001\"} 2\n",
            "tercet_disk_flush_duration_seconds_bucket{le=\"6.5536\"} 2\n",
            "tercet_disk_flush_duration_seconds_bucket{le=\"+Inf\"} 3\n",
            "tercet_disk_flush_duration_seconds_count 3\n",
        ] {
            assert!(text.contains(line), "{line} is not in:\n{text}");
        }
        assert!(!text.contains("peer=\"3\""), "a removed node is not shown");
    }

    #[test]
    fn names_of_consumers_are_escaped() {
        let monitor = Monitor::new();
        let counters = Counters::new();
        monitor.set(Phase::Running, counters.clone());
        let name = r#"a"b\c"#.to_owned();
        counters.set_consumers(vec![ConsumerGauges {
            name,
            behind_ms: 1_500,
            waiting_ms: Some(500),
            attempts: 4,
            deleted_unread: 0,
        }]);
        let text = render(&monitor);
        for line in [
            r#"tercet_consumer_behind_seconds{consumer="a\"b\\c"} 1.5"#,
            r#"tercet_consumer_waiting_seconds{consumer="a\"b\\c"} 0.5"#,
            r#"tercet_consumer_attempts{consumer="a\"b\\c"} 4.0"#,
            r#"tercet_consumer_deleted_events{consumer="a\"b\\c"} 0.0"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in:\n{text}");
        }
    }
}
