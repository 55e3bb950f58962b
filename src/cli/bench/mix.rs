//! Which features the events of the load use: ids, rows, kept topics and timers.
//!
//! [`Mix`] has the share of each feature, from the command line. [`EventSource`] chooses the features of each event at random.
//!
//! So a benchmark can show the cost of each feature. [`EventSource::try_send`] publishes the event, and so can put a row or set a timer.

use std::io::Write;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tercet_client::{Due, Error, Event, Timing};
use tercet_core::base::prng::Prng;

use super::sender::Sender;
use crate::terminal::exit::Failure;

pub const TOPIC: &str = "bench";
pub const KEPT_TOPIC: &str = "bench.kept";
const TABLE: &str = "bench.rows";
const TIMERS_TOPIC: &str = "bench.timers";

/// Whether only the benchmark writes this topic.
pub fn is_own_topic(topic: &str) -> bool {
    [TOPIC, KEPT_TOPIC, TABLE, TIMERS_TOPIC].contains(&tercet_core::entry::strip_later(topic))
}

/// The number of different keys of the rows.
const KEYS: u64 = 100_000;
const TIMER_DELAY: Duration = Duration::from_millis(500);
const PARTS_PER_PERCENT: f64 = 10_000.0;
/// Shares are counted in parts per million, so that a random integer can choose the features of an event.
const PARTS: u64 = 1_000_000;

#[derive(Args, Clone, Copy, Default, PartialEq, Debug)]
#[command(next_help_heading = "Features")]
pub struct Mix {
    /// Give each event other random bytes. By default all have the same ones, which the archive compresses to almost nothing
    #[arg(long)]
    pub random_bodies: bool,
    /// Percentage of the events that have an id. During the run, a rule keeps these ids for a second
    #[arg(long, value_name = "PERCENT", default_value = "0", value_parser = parse_percent)]
    pub ids: f64,
    /// Percentage of the events that are rows, with 100,000 keys. They stay in the table `bench.rows`
    #[arg(long, value_name = "PERCENT", default_value = "0", value_parser = parse_percent)]
    pub rows: f64,
    /// Percentage of the events with the topic `bench.kept`. With --servers, a rule must keep that topic
    #[arg(long, value_name = "PERCENT", default_value = "0", value_parser = parse_percent)]
    pub kept: f64,
    /// Percentage of the events that are timers for the topic `bench.timers`. Each fires after 0.5 s
    #[arg(long, value_name = "PERCENT", default_value = "0", value_parser = parse_percent)]
    pub timers: f64,
    /// Also read the events with a consumer, which is deleted afterwards
    #[arg(long)]
    pub consumer: bool,
}

fn parse_percent(text: &str) -> Result<f64, String> {
    let percent = text.strip_suffix('%').unwrap_or(text).parse().ok();
    percent
        .filter(|percent| (0.0..=100.0).contains(percent))
        .ok_or_else(|| "use a number from 0 to 100".to_owned())
}

fn count_parts(percent: f64) -> u64 {
    (percent * PARTS_PER_PERCENT).round() as u64
}

impl Mix {
    pub fn check(&self) -> Result<(), Failure> {
        if [self.rows, self.kept, self.timers].map(count_parts).iter().sum::<u64>() > PARTS {
            return Err(Failure::usage(
                "--rows, --kept and --timers are over 100 percent together; lower one",
            ));
        }
        Ok(())
    }

    /// The topics for the subscriber that measures delivery. Timers are left out, because they arrive late on purpose. `bench` is always
    /// listed. The other topics are listed only if they are used, so that unused ones need no permission.
    pub fn list_undelayed_topics(&self) -> Vec<&'static str> {
        let topics = [(TOPIC, true), (KEPT_TOPIC, self.kept > 0.0), (TABLE, self.rows > 0.0)];
        topics.into_iter().filter(|(_, is_used)| *is_used).map(|(topic, _)| topic).collect()
    }

    /// All topics of the load, including that of the timers.
    pub fn list_topics(&self) -> Vec<&'static str> {
        let mut topics = self.list_undelayed_topics();
        topics.extend((self.timers > 0.0).then_some(TIMERS_TOPIC));
        topics
    }

    /// Null for plain events, as in the results of release 0.4.
    pub fn to_json(self) -> Value {
        if self == Self::default() {
            return Value::Null;
        }
        json!({
            "random_bodies": self.random_bodies,
            "ids_pct": self.ids,
            "rows_pct": self.rows,
            "kept_pct": self.kept,
            "timers_pct": self.timers,
            "consumer": self.consumer,
        })
    }

    /// The flags for the result of [`to_json`](Self::to_json).
    pub fn describe(mix: &Value) -> Vec<String> {
        let flags = [("--random-bodies", "random_bodies"), ("--consumer", "consumer")];
        let flags =
            flags.into_iter().filter(|(_, field)| mix[field] == true).map(|(flag, _)| flag.to_owned());
        let shares = ["ids", "rows", "kept", "timers"].into_iter().filter_map(|name| {
            let percent = mix[format!("{name}_pct")].as_f64().filter(|percent| *percent > 0.0)?;
            Some(format!("--{name} {percent}"))
        });
        flags.chain(shares).collect()
    }
}

/// Makes the events of one connection.
pub struct EventSource {
    has_random_bodies: bool,
    /// The shares, in parts of [`PARTS`].
    id_parts: u64,
    row_parts: u64,
    kept_parts: u64,
    timer_parts: u64,
    prng: Prng,
    body: Vec<u8>,
    /// A buffer for the key of a row, so that each row needs no new memory for its key.
    key: Vec<u8>,
}

impl EventSource {
    /// Ids are random numbers, so `seed` must differ from that of each earlier connection.
    pub fn new(mix: Mix, size: u64, seed: u64) -> Self {
        let mut body = vec![0; size as usize];
        // Random bytes keep a single event from being compressed. The fixed seed gives all runs the same body.
        Prng::new(1).fill(&mut body);
        Self {
            has_random_bodies: mix.random_bodies,
            id_parts: count_parts(mix.ids),
            row_parts: count_parts(mix.rows),
            kept_parts: count_parts(mix.kept),
            timer_parts: count_parts(mix.timers),
            prng: Prng::new(seed),
            body,
            key: Vec::new(),
        }
    }

    /// Sends the next event. Returns its sequence, or `None` if the window is full.
    pub fn try_send(&mut self, sender: &mut Sender, timestamp_unix_ns: u64) -> Result<Option<u64>, Error> {
        if self.has_random_bodies {
            self.prng.fill(&mut self.body);
        }
        let has_id = self.id_parts > 0 && self.prng.below(PARTS) < self.id_parts;
        // An id has 96 random bits, so duplicates practically don't occur.
        let id = has_id.then(|| format!("{:016x}{:08x}", self.prng.next_u64(), self.prng.next_u64() >> 32));
        let mut send = |event: Event<'_>, timing: Timing<'_>| {
            let event = event.with_timestamp_unix_ns(timestamp_unix_ns);
            let Some(id) = &id else { return sender.try_send(event, timing) };
            let attributes = [event.attributes, &[("tercet.id", id.as_bytes())]].concat();
            sender.try_send(event.with_attributes(&attributes), timing)
        };
        // One random number chooses among row, kept event, timer and plain event, because these exclude each other.
        let part = self.prng.below(PARTS);
        if part < self.row_parts {
            self.key.clear();
            write!(self.key, "{}", self.prng.below(KEYS)).expect("a vector takes all bytes");
            Event::with_row(TABLE, &self.key, Some(&self.body), |row| send(row, Timing::Now))
        } else if part < self.row_parts + self.kept_parts {
            send(Event::new(KEPT_TOPIC, &self.body), Timing::Now)
        } else if part < self.row_parts + self.kept_parts + self.timer_parts {
            send(Event::new(TIMERS_TOPIC, &self.body), Timing::Later(&Due::after(TIMER_DELAY)))
        } else {
            send(Event::new(TOPIC, &self.body), Timing::Now)
        }
    }
}
