//! The metrics of `/metrics`. `docs/REFERENCE.md` lists them.
//!
//! The agents' counters have internal names and units, and exist only while the threads run. So [`FAMILIES`] gives each metric its public
//! name, its unit and its source. A request copies the counters and encodes them; a missing counter counts as 0.

use std::fmt;
use std::time::UNIX_EPOCH;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;
use prometheus_client::registry::{Registry, Unit};

use super::Monitor;
use crate::metrics::{BucketCount, ConsumerGauges, CounterKey, names};

/// The first upper bound of a histogram's buckets. Each further one is twice as high.
const BUCKET_NS_MIN: u64 = 50_000;
const BUCKETS: usize = 18;

/// A metric with its labels.
#[derive(Debug)]
pub struct Family {
    name: &'static str,
    /// What it means.
    pub help: &'static str,
    unit: Option<BaseUnit>,
    kind: MetricType,
    source: Source,
}

#[derive(Clone, Copy, Debug)]
enum BaseUnit {
    Bytes,
    Seconds,
}

impl BaseUnit {
    const fn get(self) -> Unit {
        match self {
            Self::Bytes => Unit::Bytes,
            Self::Seconds => Unit::Seconds,
        }
    }
}

/// The counters or histograms from which a metric is read.
#[derive(Debug)]
enum Source {
    /// The version of this build.
    Version,
    StartTime,
    IsReady,
    /// 1 if the counter is not 0.
    IsSet(&'static str),
    /// A counter, and how many of it make one unit.
    Counter(&'static str, f64),
    Sum(&'static [&'static str]),
    /// The values of a label, each with its counter.
    Counters(&'static str, &'static [Series]),
    /// How often each ring was full, summed over all peers.
    RingStalls,
    /// A signed counter of each peer.
    Peers(&'static str, f64),
    /// A counter of each standby node whose progress is known.
    Standbys(&'static str, f64),
    /// A value of each consumer that is behind or fails.
    Consumers(fn(&ConsumerGauges) -> Option<f64>),
    Histogram(&'static str),
    /// The values of a label, each with its histogram.
    Histograms(&'static str, &'static [Series]),
    PeerHistograms(&'static str),
}

/// One value of a metric's label.
#[derive(Debug)]
struct Series {
    value: &'static str,
    /// The name of the counter or histogram for this value.
    name: &'static str,
}

const fn gauge(name: &'static str, help: &'static str, source: Source) -> Family {
    Family { name, help, unit: None, kind: MetricType::Gauge, source }
}

const fn counter(name: &'static str, help: &'static str, source: Source) -> Family {
    Family { name, help, unit: None, kind: MetricType::Counter, source }
}

const fn histogram(name: &'static str, help: &'static str, source: Source) -> Family {
    Family { name, help, unit: Some(BaseUnit::Seconds), kind: MetricType::Histogram, source }
}

const fn in_unit(unit: BaseUnit, family: Family) -> Family {
    Family { unit: Some(unit), ..family }
}

/// All metrics. Each is present on every node from the start.
pub static FAMILIES: &[Family] = &[
    Family {
        name: "build",
        help: "Version of the node",
        unit: None,
        kind: MetricType::Info,
        source: Source::Version,
    },
    in_unit(
        BaseUnit::Seconds,
        gauge("start_time", "When the node was started, as Unix time", Source::StartTime),
    ),
    in_unit(
        BaseUnit::Seconds,
        gauge(
            "certificate_end_time",
            "When the node's certificate expires, as Unix time; 0 without one",
            Source::Counter(names::CERTIFICATE_END, 1.0),
        ),
    ),
    in_unit(
        BaseUnit::Seconds,
        gauge(
            "certificate_renewal_time",
            "Until when the node's certificate should be renewed, as Unix time; 0 without one",
            Source::Counter(names::CERTIFICATE_RENEWAL, 1.0),
        ),
    ),
    gauge(
        "refuses_clients",
        "1 if the node refuses all new clients with certificates, because of its own certificate or its clients file",
        Source::IsSet(names::CLIENT_REFUSAL),
    ),
    gauge("ready", "1 if /readyz answers 200", Source::IsReady),
    gauge("has_leader", "1 if the node knows a leader", Source::IsSet("leader_id")),
    gauge("is_leader", "1 if the node leads the cluster", Source::Counter("is_leader", 1.0)),
    gauge("term", "Raft term", Source::Counter("term", 1.0)),
    gauge(
        "commit_index",
        "Last log entry that the node knows to be committed",
        Source::Counter("commit_index", 1.0),
    ),
    gauge(
        "missing_entries",
        "Committed log entries that the node lacks",
        Source::Counter("missing_entries", 1.0),
    ),
    counter(
        "leader_changes",
        "Leaders that the node has followed or been",
        Source::Counter("batcher_leader_changes", 1.0),
    ),
    counter(
        "committed_events",
        "Events that were committed while the node ran",
        Source::Counter("batcher_events_committed", 1.0),
    ),
    in_unit(
        BaseUnit::Bytes,
        counter(
            "committed",
            "Size of the log entries that were committed while the node ran",
            Source::Counter("batcher_bytes_committed", 1.0),
        ),
    ),
    counter(
        "duplicate_events",
        "Events that the leader already had",
        Source::Sum(&["batcher_duplicates", "batcher_duplicate_ids"]),
    ),
    counter(
        "refused_events",
        "Events that the leader refused",
        Source::Counters(
            "reason",
            &[
                Series { value: "sequence_gap", name: "batcher_refused_gap" },
                Series { value: "old_epoch", name: "batcher_refused_epoch" },
                Series { value: "unknown_producer", name: "batcher_refused_producer" },
                Series { value: "invalid", name: "batcher_refused_event" },
                Series { value: "tables", name: names::REFUSED_ROWS },
            ],
        ),
    ),
    counter(
        "refused_connections",
        "Connections of clients and nodes that were refused or closed",
        Source::Counters(
            "reason",
            &[
                Series { value: "too_many", name: "conductor_too_many" },
                Series { value: "malformed", name: "conductor_malformed" },
                Series { value: "handshake_timeout", name: "conductor_timed_out" },
                Series { value: "slow_reader", name: "dispatcher_clients_too_slow" },
            ],
        ),
    ),
    counter(
        "disk_stalls",
        "Times that the disk finished no write for election.disk_stall_limit",
        Source::Counter("batcher_disk_stalls", 1.0),
    ),
    counter("ring_stalls", "Times that a queue between two threads was full", Source::RingStalls),
    in_unit(
        BaseUnit::Bytes,
        gauge("log", "Size of the log on disk", Source::Counter("log_writer_log_bytes", 1.0)),
    ),
    in_unit(
        BaseUnit::Bytes,
        gauge(
            "disk_free",
            "Free space on the disk of the data directory",
            Source::Counter("disk_free_bytes", 1.0),
        ),
    ),
    in_unit(
        BaseUnit::Bytes,
        gauge("disk_size", "Size of the disk of the data directory", Source::Counter("disk_size_bytes", 1.0)),
    ),
    counter(
        "repaired_entries",
        "Damaged log entries that were replaced with copies from other nodes",
        Source::Counter("repaired_entries", 1.0),
    ),
    histogram(
        "publish_duration",
        "Time from reading an event to its acknowledgement, at the leader",
        Source::Histogram("stage_total"),
    ),
    histogram(
        "publish_stage_duration",
        "The same for each stage",
        Source::Histograms(
            "stage",
            &[
                Series { value: "receive", name: "stage_receive" },
                Series { value: "batch", name: "stage_batch" },
                Series { value: "network", name: "stage_network" },
                Series { value: "flush", name: "stage_flush" },
                Series { value: "acknowledge", name: "stage_acknowledge" },
            ],
        ),
    ),
    histogram("disk_flush_duration", "Time to flush the log to the disk", Source::Histogram("disk_flush")),
    histogram(
        "peer_round_trip",
        "Time from a heartbeat to its reply, at the leader",
        Source::PeerHistograms("peer_round_trip"),
    ),
    gauge(
        "peer_connected",
        "1 if the node is connected to the peer, and the peer answers",
        Source::Peers("peer_is_connected", 1.0),
    ),
    gauge(
        "peer_lag_entries",
        "Log entries that the peer has not stored yet, at the leader. 0 while the peer is not connected",
        Source::Peers("peer_lag_entries", 1.0),
    ),
    in_unit(
        BaseUnit::Seconds,
        gauge(
            "peer_clock_offset",
            "By how much the clock of the peer is ahead of this node's",
            Source::Peers("peer_clock_offset_us", 1e6),
        ),
    ),
    gauge("is_standby", "1 if the node is a standby node", Source::Counter(names::IS_STANDBY, 1.0)),
    gauge("peer_is_standby", "1 if the peer is a standby node", Source::Peers(names::PEER_IS_STANDBY, 1.0)),
    gauge(
        "standby_behind_events",
        "Committed events that the standby node has not stored, at the leader. Missing until it has reported to this node",
        Source::Standbys(names::STANDBY_EVENTS_BEHIND, 1.0),
    ),
    in_unit(
        BaseUnit::Seconds,
        gauge(
            "standby_behind",
            "Time since the first of these events was written",
            Source::Standbys(names::STANDBY_BEHIND_US, 1e6),
        ),
    ),
    gauge(
        "standby_restorable",
        "1 if a new cluster can be restored from the standby node, by its last report",
        Source::Standbys(names::STANDBY_CAN_BE_RESTORED, 1.0),
    ),
    gauge("clients", "Open client connections", Source::Counter("clients", 1.0)),
    gauge(
        "clients_shared_memory",
        "Open client connections that use shared memory",
        Source::Counter("clients_shared_memory", 1.0),
    ),
    gauge(
        "clients_previous_protocol",
        "Open client connections that use the protocol of the previous release; the next release refuses them",
        Source::Counter("clients_previous_protocol", 1.0),
    ),
    gauge("clients_max", "Limit of client connections", Source::Counter("clients_max", 1.0)),
    gauge("producers", "Producers that the cluster remembers", Source::Counter("producers", 1.0)),
    in_unit(
        BaseUnit::Seconds,
        gauge(
            "ids_remembered",
            "How long ids last in the busiest topic without a rule: the age of the newest one that the node has forgotten; 0 if it has forgotten none since its start",
            Source::Counter(names::IDS_REMEMBERED_MS, 1e3),
        ),
    ),
    gauge(
        "ids_used_ratio",
        "Used part of the fullest space for ids: a rule's reserve, or that of all other topics; at 1, new ids are refused",
        Source::Counter(names::IDS_USED_PERCENT, 100.0),
    ),
    counter(
        "ids_reused",
        "Events and transactions that were refused while the node led, because their ids belong to other events",
        Source::Counter(names::REUSED_IDS, 1.0),
    ),
    counter(
        "dead_letters",
        "Events that consumers have given up while the node led",
        Source::Counter(names::DEAD_LETTERS, 1.0),
    ),
    in_unit(
        BaseUnit::Seconds,
        gauge(
            "consumer_behind",
            "Time since the first unread event of a consumer was written, at the leader. Only consumers that are at least 10 s \
             behind, or repeat an event: at most 100",
            Source::Consumers(|consumer| Some(consumer.behind_ms as f64 / 1e3)),
        ),
    ),
    in_unit(
        BaseUnit::Seconds,
        gauge(
            "consumer_waiting",
            "Time since the oldest event of their own topics was written that the same consumers have not handled. 0: none waits. \
             Missing if that is not known",
            Source::Consumers(|consumer| consumer.waiting_ms.map(|ms| ms as f64 / 1e3)),
        ),
    ),
    gauge(
        "consumer_attempts",
        "How often the same consumers have failed at this event",
        Source::Consumers(|consumer| Some(consumer.attempts.into())),
    ),
    gauge(
        "consumer_deleted_events",
        "Events of all topics that were deleted before the same consumers had passed them",
        Source::Consumers(|consumer| Some(consumer.deleted_unread as f64)),
    ),
    gauge(
        "service_condition",
        "0: no service; 1: waits for its name; 2: loads its state; 3: runs; 4: waits for its outputs; 5: is behind; 6: lacks its \
         state; 7: has stopped; 8: its name is refused; 9: was outvoted, and waits for a snapshot",
        Source::Counter(names::SERVICE_CONDITION, 1.0),
    ),
    gauge(
        "service_agreement",
        "The last comparison of the states. 0: none; 1: a majority agrees; 2: the bytes differ, and there is no hash; 3: the hashes differ",
        Source::Counter(names::SERVICE_AGREEMENT, 1.0),
    ),
    gauge(
        "service_outvoted",
        "1 if a majority has had another state than this node's service in the last ten minutes",
        Source::Counter(names::SERVICE_WAS_OUTVOTED, 1.0),
    ),
    gauge(
        "service_offset",
        "The last event that the service has applied",
        Source::Counter(names::SERVICE_OFFSET, 1.0),
    ),
    gauge(
        "service_saved_offset",
        "The last event in the service's saved state. The log keeps all later ones",
        Source::Counter(names::SERVICE_SAVED_OFFSET, 1.0),
    ),
    in_unit(
        BaseUnit::Bytes,
        gauge(
            "service_saved",
            "Size of the service's saved state",
            Source::Counter(names::SERVICE_SAVED_BYTES, 1.0),
        ),
    ),
    gauge(
        "tables_condition",
        "As tercet_service_condition. 0: there was no row yet",
        Source::Counter(names::TABLES_CONDITION, 1.0),
    ),
    in_unit(
        BaseUnit::Bytes,
        gauge("tables", "Keys, values and overhead of all rows", Source::Counter(names::TABLES_BYTES, 1.0)),
    ),
    in_unit(
        BaseUnit::Bytes,
        gauge("tables_limit", "The setting tables.bytes_max", Source::Counter(names::TABLES_BYTES_MAX, 1.0)),
    ),
    gauge("archive_rules", "Rules of `tercet topic keep`", Source::Counter(names::ARCHIVE_RULES, 1.0)),
    gauge(
        "archive_first_offset",
        "The first offset that any rule keeps; 0 without rules",
        Source::Counter(names::ARCHIVE_FIRST_OFFSET, 1.0),
    ),
    in_unit(
        BaseUnit::Bytes,
        gauge("archive", "Size of the archive's files", Source::Counter(names::ARCHIVE_BYTES, 1.0)),
    ),
    gauge(
        "archive_missing_offsets",
        "Offsets before the log's start that this node's archive lacks",
        Source::Counter(names::ARCHIVE_MISSING, 1.0),
    ),
    gauge(
        "timers",
        "Delayed events that wait, and rows that will expire",
        Source::Counter(names::TIMERS, 1.0),
    ),
    in_unit(
        BaseUnit::Seconds,
        gauge(
            "timers_late",
            "On the leader: for how long the next timer has been due",
            Source::Counter(names::TIMERS_LATE_MS, 1e3),
        ),
    ),
];

impl Family {
    /// The name as in queries.
    #[must_use]
    pub fn full_name(&self) -> String {
        let unit = self.unit.map_or(String::new(), |unit| format!("_{}", unit.get().as_str()));
        let suffix = match self.kind {
            MetricType::Counter => "_total",
            MetricType::Info => "_info",
            _ => "",
        };
        format!("tercet_{}{unit}{suffix}", self.name)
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
            Source::Version => Some("version"),
            Source::Counters(label, _) | Source::Histograms(label, _) => Some(label),
            Source::RingStalls => Some("ring"),
            Source::Peers(..) | Source::Standbys(..) | Source::PeerHistograms(_) => Some("peer"),
            Source::Consumers(_) => Some("consumer"),
            _ => None,
        }
    }
}

/// All metrics in the text format of OpenMetrics.
#[must_use]
pub fn render(monitor: &Monitor) -> String {
    let counters = monitor.counters();
    let started = monitor.started.duration_since(UNIX_EPOCH).unwrap_or_default();
    let reading = Reading {
        counters: counters.values(),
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

type Times = Vec<BucketCount>;

/// All values at the time of a request.
#[derive(Debug)]
struct Reading {
    counters: Vec<(CounterKey, u64)>,
    histograms: Vec<(CounterKey, Times)>,
    consumers: Vec<ConsumerGauges>,
    started_s: f64,
    is_ready: bool,
}

impl Reading {
    /// 0 while the node has not started its threads.
    fn value(&self, name: &str, instance: Option<u16>) -> u64 {
        let found = self.counters.iter().find(|(key, _)| key.name == name && key.instance == instance);
        found.map_or(0, |(_, value)| *value)
    }

    fn times(&self, name: &str, instance: Option<u16>) -> &[BucketCount] {
        let found = self.histograms.iter().find(|(key, _)| key.name == name && key.instance == instance);
        found.map_or(&[], |(_, times)| times)
    }

    /// The ids of the peers that are members now. A removed node keeps its counters until the next start, so it is filtered out.
    fn peers(&self) -> impl Iterator<Item = u16> {
        let is_member = |(key, value): &&(CounterKey, u64)| key.name == "peer_is_member" && *value > 0;
        self.counters.iter().filter(is_member).filter_map(|(key, _)| key.instance)
    }

    /// The name of each ring and its stalls, with those of all peers.
    fn ring_stalls(&self) -> Vec<(&'static str, u64)> {
        let mut rings: Vec<(&'static str, u64)> = Vec::new();
        for (CounterKey { name, .. }, stalls) in &self.counters {
            let Some(ring) = name.strip_prefix("ring_stalls_") else { continue };
            match rings.iter_mut().find(|(known, _)| *known == ring) {
                Some((_, sum)) => *sum += stalls,
                None => rings.push((ring, *stalls)),
            }
        }
        rings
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
        match family.source {
            Source::Version => out.encode_info(&[("version", env!("CARGO_PKG_VERSION"))]),
            Source::StartTime => one(&mut out, self.started_s),
            Source::IsReady => one(&mut out, f64::from(self.is_ready)),
            Source::IsSet(name) => one(&mut out, f64::from(self.value(name, None) > 0)),
            Source::Counter(name, per_unit) => one(&mut out, self.value(name, None) as f64 / per_unit),
            Source::Sum(names) => one(&mut out, names.iter().map(|name| self.value(name, None) as f64).sum()),
            Source::Counters(label, values) => values.iter().try_for_each(|Series { value, name }| {
                one(&mut out.encode_family(&[(label, *value)])?, self.value(name, None) as f64)
            }),
            Source::RingStalls => self.ring_stalls().into_iter().try_for_each(|(ring, stalls)| {
                one(&mut out.encode_family(&[("ring", ring)])?, stalls as f64)
            }),
            Source::Peers(name, per_unit) | Source::Standbys(name, per_unit) => {
                let is_for_all = matches!(family.source, Source::Peers(..));
                let has_value =
                    |peer: &u16| is_for_all || self.value(names::STANDBY_IS_KNOWN, Some(*peer)) > 0;
                self.peers().filter(has_value).try_for_each(|peer| {
                    // A counter stores a negative value, such as a clock offset, in two's complement.
                    let value = self.value(name, Some(peer)) as i64 as f64 / per_unit;
                    let label = [("peer", peer.to_string())];
                    one(&mut out.encode_family(&label)?, value)
                })
            }
            Source::Consumers(value) => self.consumers.iter().try_for_each(|consumer| {
                let Some(value) = value(consumer) else { return Ok(()) };
                one(&mut out.encode_family(&[("consumer", consumer.name.as_str())])?, value)
            }),
            Source::Histogram(name) => encode_times(&mut out, self.times(name, None)),
            Source::Histograms(label, values) => values.iter().try_for_each(|Series { value, name }| {
                encode_times(&mut out.encode_family(&[(label, *value)])?, self.times(name, None))
            }),
            Source::PeerHistograms(name) => self.peers().try_for_each(|peer| {
                let label = [("peer", peer.to_string())];
                let mut out = out.encode_family(&label)?;
                encode_times(&mut out, self.times(name, Some(peer)))
            }),
        }
    }
}

impl Collector for Reading {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        FAMILIES.iter().try_for_each(|family| {
            let Family { name, help, kind, .. } = family;
            let unit = family.unit.map(BaseUnit::get);
            self.encode_family(family, encoder.encode_descriptor(name, help, unit.as_ref(), *kind)?)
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
    use super::super::{Monitor, Phase};
    use super::{FAMILIES, render, render_text};
    use crate::metrics::{ConsumerGauges, Counters};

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
