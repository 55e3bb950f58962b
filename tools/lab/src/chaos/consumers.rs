//! Consumers that are killed and restarted again and again. Their results must be those of one that runs without a break.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::process::Signal;
use tercet::base::ids::Offset;
use tercet::base::prng::Prng;
use tercet::entry::{AttributesView, PARTITIONS, partition_of, split_partition};
use tercet::{Cluster as Client, Event, StartAt, StoredEvent};

use super::TOPIC;
use super::workers::{SHARED, Supervisor, WorkerFault, end};
use crate::harness::cluster::Cluster;
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;

const CONSUMERS: u64 = 2;
const PREFIX: &str = "consumer-";

/// Processes events until it is killed. `tercet-lab chaos` starts it.
#[derive(clap::Args, Debug)]
#[command(hide = true)]
pub struct ConsumerArgs {
    servers: String,
    name: String,
    #[arg(long)]
    tls_cert: Option<PathBuf>,
    #[arg(long)]
    share: bool,
    #[arg(long, default_value_t = 0)]
    takeover_ms: u64,
}

/// Runs one consumer.
///
/// # Errors
/// Those of the consumer.
pub fn run(args: &ConsumerArgs) -> LabResult<ExitCode> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).map_err(std::io::Error::from)?;
    let cluster = Client::new(&args.servers)?;
    let cluster = match &args.tls_cert {
        Some(file) => cluster.with_tls_cert(file)?,
        None => cluster,
    };
    let open = if args.share { Client::shared_consumer } else { Client::consumer };
    let ended = open(&cluster, &args.name, StartAt::Earliest, TOPIC).and_then(|consumer| {
        consumer.with_attempts(0).run(|event, outputs| {
            if outputs.is_takeover() {
                std::thread::sleep(Duration::from_millis(args.takeover_ms));
            }
            for result in results(&event) {
                outputs.send(Event::new("results", &result))?;
            }
            Ok(())
        })
    });
    match ended {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => {
            eprintln!("{error}");
            Ok(ExitCode::from(error.exit_code()))
        }
    }
}

/// None to two results.
fn results(event: &StoredEvent<'_>) -> impl Iterator<Item = String> {
    let producer = event.producer.to_owned();
    let sequence = event.sequence;
    (0..sequence % 3).map(move |part| format!("{producer} {sequence} {part}"))
}

/// The running consumers.
pub struct Consumers {
    client: Client,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<LabResult<Vec<WorkerFault>>>>,
    /// Number of names.
    count: usize,
}

impl Consumers {
    /// # Errors
    /// A thread can't be started.
    pub fn start(
        lab: &Path,
        cluster: &Cluster,
        (workers, takeover): (usize, Option<Duration>),
        seed: u64,
    ) -> LabResult<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let servers = cluster.servers().iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        let mut arguments = vec!["chaos-consumer".into(), servers.into()];
        if let Some(file) = &cluster.certificate {
            arguments.extend(["--tls-cert".into(), file.into()]);
        }
        // The last name has two programs, so one stands by.
        let threads = (0..=CONSUMERS).map(|number| {
            let name = format!("{PREFIX}{}", number.min(CONSUMERS - 1));
            let arguments = [&arguments[..], &[name.into()]].concat();
            let work = Work { lab: lab.to_owned(), arguments, stop: Arc::clone(&stop) };
            let prng = Prng::new(seed.wrapping_add(number));
            std::thread::Builder::new().name("consumer".to_owned()).spawn(move || work.run(prng))
        });
        let mut threads = threads.collect::<std::io::Result<Vec<_>>>()?;
        if workers > 0 {
            arguments.extend([SHARED.into(), "--share".into()]);
            arguments.extend(takeover.map(|time| format!("--takeover-ms={}", time.as_millis()).into()));
            let watcher = takeover.map(|_| cluster.client()).transpose()?;
            let supervisor = Supervisor::new(lab.to_owned(), arguments, watcher);
            let stop = Arc::clone(&stop);
            let thread = std::thread::Builder::new().name("workers".to_owned());
            threads.push(thread.spawn(move || supervisor.run(workers, Prng::new(!seed), &stop))?);
        }
        Ok(Self { client: cluster.client()?, stop, threads, count: CONSUMERS as usize + workers.min(1) })
    }

    #[must_use]
    pub const fn has_workers(&self) -> bool {
        self.count > CONSUMERS as usize
    }

    /// Waits until they have processed everything up to `end`, and stops them. Returns the faults of the workers.
    ///
    /// # Errors
    /// This takes longer than `limit`, or a consumer has found an error that no fault can cause.
    pub fn finish(self, end: u64, limit: Duration, interrupt: &Interrupt) -> LabResult<Vec<WorkerFault>> {
        let started = Instant::now();
        let is_behind = || -> LabResult<bool> {
            let consumers = self.client.consumers()?;
            let done = consumers.iter().filter(|consumer| consumer.position > Some(end)).count();
            Ok(done < self.count)
        };
        while !self.threads.iter().any(JoinHandle::is_finished) && is_behind()? {
            interrupt.check()?;
            if started.elapsed() > limit {
                return Err(LabError::Failed(format!("the consumers have not reached offset {end} in time")));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        self.stop.store(true, Ordering::Release);
        let mut faults = Vec::new();
        for thread in self.threads {
            let joined = thread.join();
            faults.extend(
                joined.map_err(|_| LabError::Failed("the thread of a consumer panicked".to_owned()))??,
            );
        }
        Ok(faults)
    }
}

struct Work {
    lab: PathBuf,
    arguments: Vec<OsString>,
    stop: Arc<AtomicBool>,
}

impl Work {
    /// Starts a process, kills it after a while, and starts the next one.
    fn run(self, mut prng: Prng) -> LabResult<Vec<WorkerFault>> {
        while !self.stop.load(Ordering::Acquire) {
            let mut command = Command::new(&self.lab);
            command.args(&self.arguments).stderr(Stdio::piped());
            let mut child = command.spawn()?;
            let life = Duration::from_millis(prng.between(200, 5_000));
            let started = Instant::now();
            while started.elapsed() < life
                && child.try_wait()?.is_none()
                && !self.stop.load(Ordering::Acquire)
            {
                std::thread::sleep(Duration::from_millis(10));
            }
            end(child)?;
        }
        Ok(Vec::new())
    }
}

/// Compares the results in the log with the expected ones.
pub struct Results {
    /// For each consumer, then for each partition of the workers: the missing results, and when their events were written.
    expected: Vec<VecDeque<(String, SystemTime)>>,
    difference: Option<String>,
    /// For each fault of a worker, the longest time until a partition had a result for a later event.
    pub takeovers: Vec<(WorkerFault, Duration)>,
    /// For each partition, the number of faults for which this is known.
    measured: [usize; PARTITIONS],
}

impl Results {
    pub fn new(has_workers: bool, faults: &[WorkerFault]) -> Self {
        Self {
            expected: vec![VecDeque::new(); CONSUMERS as usize + if has_workers { PARTITIONS } else { 0 }],
            difference: None,
            takeovers: faults.iter().map(|fault| (*fault, Duration::ZERO)).collect(),
            measured: [0; PARTITIONS],
        }
    }

    /// Takes the next event of the log. True: it is an event of a consumer.
    pub fn see(&mut self, event: &StoredEvent<'_>) -> bool {
        let written = UNIX_EPOCH + Duration::from_nanos(event.written_unix_ns);
        let partition = split_partition(event.producer).map(|parts| parts.partition);
        let number = event.producer.strip_prefix(PREFIX).and_then(|number| number.parse().ok());
        let Some(place) = number.or(partition.map(|partition| CONSUMERS as usize + partition)) else {
            let own = CONSUMERS as usize + partition_of(Offset(event.offset), AttributesView::default());
            for place in (0..CONSUMERS as usize).chain([own]) {
                let results = results(event).map(|result| (result, written));
                if let Some(expected) = self.expected.get_mut(place) {
                    expected.extend(results);
                }
            }
            return false;
        };
        match self.expected.get_mut(place).and_then(VecDeque::pop_front) {
            Some((expected, input_written)) if expected.as_bytes() == event.body => {
                partition.into_iter().for_each(|partition| self.measure(partition, input_written, written));
            }
            expected => {
                let found = String::from_utf8_lossy(event.body);
                let expected = expected.map(|(text, _)| text);
                let difference =
                    format!("{} has published '{found}' instead of {expected:?}", event.producer);
                self.difference.get_or_insert(difference);
            }
        }
        true
    }

    fn measure(&mut self, partition: usize, input_written: SystemTime, written: SystemTime) {
        // The worker may still handle events for a moment after the signal was sent.
        let is_before =
            |(fault, _): &&mut (WorkerFault, _)| fault.at + Duration::from_millis(50) < input_written;
        for (fault, took) in self.takeovers[self.measured[partition]..].iter_mut().take_while(is_before) {
            *took = written.duration_since(fault.at).unwrap_or_default().max(*took);
            self.measured[partition] += 1;
        }
    }

    /// The first difference.
    pub fn finish(&mut self) -> Option<String> {
        self.takeovers.truncate(self.measured.into_iter().min().unwrap_or(0));
        let missing = || self.expected.iter().find_map(|expected| expected.front());
        let missing = || missing().map(|(missing, _)| format!("a consumer has not published '{missing}'"));
        self.difference.clone().or_else(missing)
    }
}
