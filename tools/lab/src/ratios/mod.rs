//! `tercet-lab ratios` measures what a service, ids, tables, transactions and timers cost.
//!
//! The variants alternate, each on a new cluster of three nodes.

mod rows;
mod timers;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use tercet::entry::{Durability, ID_ATTRIBUTE};
use tercet::metrics::names;
use tercet::{Event, Publisher, Service, StartAt};

use crate::harness::arguments;
use crate::harness::cluster::{Cluster, Plan, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;
use crate::services::WITH_PROBE;
use crate::services::ledger::read_numbers;
use crate::services::probe::{GROW, PING, PONG, PROBE, Probe, TIMED, age_ns};

const BODY: [u8; 128] = [b'x'; 128];
const RATE_TIME: Duration = Duration::from_millis(1500);
/// Between two events whose latency is measured.
const PAUSE: Duration = Duration::from_millis(1);
const TABLE_RATE: u32 = 10_000;
const SAMPLES: usize = 500;

/// Measures rates and latencies with and without a service, ids, tables or timers
#[derive(clap::Args, Debug)]
pub struct Args {
    /// What to measure
    what: Subject,
    /// Runs of each variant. The medians are printed
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// When an event is acknowledged: after it is on disk, or in memory
    #[arg(long, default_value = "disk", value_parser = arguments::durability())]
    durability: Durability,
    /// For `rates`: the program `tercet` of an earlier build, as one more variant
    #[arg(long, value_name = "FILE")]
    previous: Option<PathBuf>,
    /// For `rates`: bytes of each body
    #[arg(long, default_value_t = 512)]
    size: u16,
    /// For `state`: its size in MiB
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u16).range(1..))]
    state_mib: u16,
    /// For `table`: the limit of ids
    #[arg(long, default_value_t = 1_000_000)]
    ids_max: u32,
    /// For `table`: how long the load runs
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Subject {
    /// The maximum rate of one publisher
    Rates,
    /// How late events reach a service, and how long a duplicate takes
    Latencies,
    /// Saving and loading a large state
    State,
    /// Pauses with a full table of ids, at 10,000 events/s, with retention. Halfway, a node joins
    Table,
    /// Rates and latencies of rows, to those of plain events
    Rows,
    /// Memory, watching, saving and starting with 100,000 and a million rows
    ManyRows,
    /// The p50 of a transaction with two conditions and three events, and of a conditional put
    Transactions,
    /// How late timers fire, and how long 500,000 for one moment take
    Timers,
    /// Timers and locks through elections, and through 20 kills of the leader
    TimerFailovers,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Variant {
    Plain,
    Previous,
    EmptyService,
    FullTable,
    NewIds,
    SomeDuplicates,
}

/// Runs the tool.
///
/// # Errors
/// A cluster has failed.
pub fn run(args: &Args) -> LabResult<ExitCode> {
    let interrupt = Interrupt::install()?;
    match args.what {
        Subject::Rates => measure_rates(args, &interrupt)?,
        Subject::Latencies => measure_latencies(args, &start(args, Variant::EmptyService, &interrupt)?)?,
        Subject::Table => measure_table(args, &interrupt)?,
        Subject::Rows => rows::measure_rows(args, &interrupt)?,
        Subject::Transactions => rows::measure_transactions(args, &interrupt)?,
        Subject::ManyRows => rows::measure_many(args, &interrupt)?,
        Subject::Timers => timers::measure_timers(args, &interrupt)?,
        Subject::TimerFailovers => timers::check_failovers(args, &interrupt)?,
        Subject::State => measure_state(args, &mut start(args, Variant::EmptyService, &interrupt)?)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn start(args: &Args, variant: Variant, interrupt: &Interrupt) -> LabResult<Cluster> {
    let mut plan = Plan { durability: args.durability, ..Plan::new(std::env::current_exe()?) };
    match (variant, &args.previous) {
        (Variant::EmptyService, _) => plan.program[1] = WITH_PROBE.into(),
        (Variant::Previous, Some(previous)) => plan.program = vec![previous.into()],
        _ => {}
    }
    Cluster::start(&plan, interrupt)
}

fn median(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or(0)
}

fn print_row(name: &str, value: u64, unit: &str, base: u64) {
    println!("{name:<28} {value:>9} {unit:<8} {:>5.2}", value as f64 / base as f64);
}

fn measure_rates(args: &Args, interrupt: &Interrupt) -> LabResult<()> {
    use Variant::{EmptyService, FullTable, NewIds, Plain, Previous, SomeDuplicates};
    let variants = args.previous.iter().map(|_| Previous).chain([
        Plain,
        EmptyService,
        FullTable,
        NewIds,
        SomeDuplicates,
    ]);
    let mut rates: Vec<(Variant, Vec<u64>)> = variants.map(|variant| (variant, Vec::new())).collect();
    let body = vec![b'x'; args.size.into()];
    for _ in 0..args.runs {
        for (variant, rates) in &mut rates {
            let cluster = start(args, *variant, interrupt)?;
            let mut publisher = cluster.client()?.publisher("load")?;
            let warm_up = if *variant == FullTable { NewIds } else { *variant };
            send_events(&mut publisher, warm_up, &body, |sent| sent < 200_000)?;
            let begun = Instant::now();
            let sent = send_events(&mut publisher, *variant, &body, |sent| {
                sent % 1024 > 0 || begun.elapsed() < RATE_TIME
            })?;
            if *variant == EmptyService {
                // The services have not finished before they have applied the events.
                for server in cluster.servers() {
                    cluster.client_at(&[server])?.service(PROBE)?.query("", None)?;
                }
            }
            rates.push((sent as f64 / begun.elapsed().as_secs_f64()) as u64);
        }
    }
    let base =
        rates.iter().find(|(variant, _)| *variant == Plain).map_or(1, |(_, rates)| median(rates.clone()));
    rates
        .into_iter()
        .for_each(|(variant, rates)| print_row(&format!("{variant:?}"), median(rates), "events/s", base));
    Ok(())
}

/// Returns the number of events, when all are acknowledged.
fn send_events(
    publisher: &mut Publisher,
    variant: Variant,
    body: &[u8],
    is_due: impl Fn(u64) -> bool,
) -> LabResult<u64> {
    let mut sent = 0;
    while is_due(sent) {
        let is_duplicate = variant == Variant::SomeDuplicates && sent % 100 == 99;
        let id = u128::from(publisher.next_sequence() - 50 * u64::from(is_duplicate)).to_le_bytes();
        let has_id = matches!(variant, Variant::NewIds | Variant::SomeDuplicates);
        publisher.send(
            Event::new("load", body).with_attributes(has_id.then_some((ID_ATTRIBUTE, &id[..])).as_slice()),
        )?;
        sent += 1;
    }
    publisher.flush()?;
    Ok(sent)
}

fn measure_table(args: &Args, interrupt: &Interrupt) -> LabResult<()> {
    let durability = args.durability;
    let retention_bytes = Some(256 << 20);
    let plan = Plan { nodes: 4, durability, retention_bytes, ..Plan::new(std::env::current_exe()?) };
    let mut cluster = Cluster::start(&plan, interrupt)?;
    let client = cluster.client()?;
    client.remove_member(4)?;
    cluster.kill(4)?;
    client.set_ids_max(args.ids_max)?;
    let mut publisher = client.publisher("load")?;
    send_events(&mut publisher, Variant::NewIds, &BODY, |sent| sent < u64::from(args.ids_max) * 3 / 2)?;
    let term = |cluster: &Cluster| cluster.statuses(&[1]).map(|statuses| statuses[0].term);
    let first_term = term(&cluster)?;
    let count = args.seconds * TABLE_RATE;
    let body = vec![b'x'; args.size.into()];
    let mut times_us = std::thread::scope(|scope| {
        let load = scope.spawn(|| time_events_with_ids(&mut publisher, count, &body));
        std::thread::sleep(Duration::from_secs(args.seconds.into()) / 2);
        let node = cluster.node(4);
        std::fs::remove_dir_all(&node.data_dir)?;
        node.run(&["format", "--join", "--config", &node.config.to_string_lossy()])?;
        let client_address = node.direct.to_string();
        let peer = node.peer.to_string();
        cluster.restart(4)?;
        client.add_member(4, &client_address, &peer, |_| ())?;
        load.join().map_err(|_| LabError::Failed("the load has panicked".to_owned()))?
    })?;
    times_us.sort_unstable();
    let [p50, p99, longest] = [50, 99, 100].map(|percent| times_us[(times_us.len() - 1) * percent / 100]);
    println!("p50 {p50} us, p99 {p99} us, longest {longest} us; {} elections", term(&cluster)? - first_term);
    Ok(())
}

/// Returns the microseconds from the scheduled time of each event to its acknowledgement.
fn time_events_with_ids(publisher: &mut Publisher, count: u32, body: &[u8]) -> LabResult<Vec<u64>> {
    // Those of earlier events.
    publisher.poll(Duration::ZERO)?.for_each(drop);
    let begun = Instant::now();
    let mut sent = 0;
    let mut times_us = Vec::new();
    let late = |event: u32| begun.elapsed().checked_sub(Duration::from_secs(event.into()) / TABLE_RATE);
    while times_us.len() < count as usize {
        while sent < count && late(sent).is_some() {
            let id = u128::from(publisher.next_sequence()).to_le_bytes();
            publisher.send(Event::new("load", body).with_attributes(&[(ID_ATTRIBUTE, &id)]))?;
            sent += 1;
        }
        for _ in publisher.poll(PAUSE)? {
            times_us.push(late(times_us.len() as u32).unwrap_or_default().as_micros() as u64);
        }
    }
    Ok(times_us)
}

fn measure_latencies(args: &Args, cluster: &Cluster) -> LabResult<()> {
    let (leader, _) = cluster.leader(TIMEOUT)?;
    let mut publisher = cluster.client()?.publisher("load")?;
    for (place, id) in [("leader", leader), ("follower", cluster.others(leader)[0])] {
        let client = cluster.client_at(&[cluster.node(id).client])?;
        let mut service = client.service(PROBE)?;
        let mut ages_us = [Vec::new(), Vec::new()];
        for _ in 0..args.runs {
            // Only one of the two is measured at a time, so that they don't wait for each other's core.
            let subscriber = client.subscribe(StartAt::Latest, TIMED)?;
            ages_us[0].push(time_events(&mut publisher, TIMED, subscriber, |sent| Ok(sent < SAMPLES))?[1]);
            service.query("", None)?;
            for _ in 0..SAMPLES {
                publisher.publish(Event::new(TIMED, &BODY))?;
                std::thread::sleep(PAUSE);
            }
            ages_us[1].push(read_numbers::<1>(&service.query("", None)?).unwrap_or_default()[0] / 1000);
        }
        let [subscriber, apply] = ages_us.map(median);
        print_row(&format!("subscriber at the {place}"), subscriber, "us", subscriber);
        print_row(&format!("apply at the {place}"), apply, "us", subscriber);
    }
    let mut times_us = [Vec::new(), Vec::new()];
    for sample in 0..2 * SAMPLES * usize::from(args.runs) {
        let id = (sample / 2).to_le_bytes();
        let begun = Instant::now();
        let ack = publisher.publish(Event::new("load", &BODY).with_attributes(&[(ID_ATTRIBUTE, &id)]))?;
        times_us[usize::from(ack.is_duplicate)].push(begun.elapsed().as_micros() as u64);
    }
    let [new, duplicate] = times_us.map(median);
    print_row("new id", new, "us", new);
    print_row("duplicate id", duplicate, "us", new);
    Ok(())
}

/// Publishes one event at a time. Returns the median times until the acknowledgement, and until the subscriber gets an event.
fn time_events(
    publisher: &mut Publisher,
    topic: &str,
    mut subscriber: tercet::Subscriber,
    is_due: impl Fn(usize) -> LabResult<bool>,
) -> LabResult<[u64; 2]> {
    let reader = std::thread::spawn(move || {
        let mut ages_us = Vec::new();
        while let Some(event) = subscriber.next(Duration::from_secs(1))? {
            ages_us.push(age_ns(&event) / 1000);
        }
        Ok::<_, tercet::Error>(ages_us)
    });
    let mut times_us = Vec::new();
    while is_due(times_us.len())? {
        let begun = Instant::now();
        publisher.publish(Event::new(topic, &BODY))?;
        times_us.push(begun.elapsed().as_micros() as u64);
        std::thread::sleep(PAUSE);
    }
    let ages_us = reader.join().map_err(|_| LabError::Failed("the subscriber has panicked".to_owned()))??;
    Ok([times_us, ages_us].map(median))
}

fn measure_state(args: &Args, cluster: &mut Cluster) -> LabResult<()> {
    let client = cluster.client()?;
    let (leader, _) = cluster.leader(TIMEOUT)?;
    let mut publisher = client.publisher("load")?;
    let grown = publisher.publish(Event::new(GROW, &args.state_mib.to_string()))?;
    for server in cluster.servers() {
        cluster.client_at(&[server])?.service(PROBE)?.query("", grown.offset)?;
    }
    let pongs = || client.subscribe(StartAt::Latest, PONG);
    let usual =
        time_events(&mut publisher, PING, pongs()?, |sent| Ok(sent < SAMPLES * usize::from(args.runs)))?;
    // This amount makes a snapshot due.
    (0..65).try_for_each(|_| publisher.publish(Event::new("load", &vec![0; 1 << 20])).map(drop))?;
    let is_saved = |(name, value): &(String, u64)| name == names::SERVICE_SAVED_BYTES && *value > 0;
    let is_saving = |sent| {
        Ok(sent % 256 > 0 || !cluster.statuses(&[leader])?.iter().any(|it| it.counters.iter().any(is_saved)))
    };
    let begun = Instant::now();
    let saving = time_events(&mut publisher, PING, pongs()?, |sent| is_saving(sent + 1))?;
    println!("saved {} MiB in {:.1?}", args.state_mib, begun.elapsed());
    for (at, name) in ["publisher", "outputs"].into_iter().enumerate() {
        print_row(name, usual[at], "us", usual[at]);
        print_row(&format!("{name} during the save"), saving[at], "us", usual[at]);
    }
    let path = cluster.dir().join("state");
    let follower = cluster.others(leader)[0];
    let mut file = BufWriter::new(File::create(&path)?);
    (0..args.state_mib).try_for_each(|_| file.write_all(&vec![7; 1 << 20]))?;
    file.into_inner().map_err(std::io::Error::from)?.sync_all()?;
    let mut times_ms = [Vec::new(), Vec::new()];
    for _ in 0..args.runs {
        cluster.terminate(follower)?;
        let mut probe = Probe::default();
        let begun = Instant::now();
        probe.load(&mut File::open(&path)?).map_err(|error| LabError::Failed(error.to_string()))?;
        times_ms[0].push(begun.elapsed().as_millis() as u64);
        drop(probe);
        let begun = Instant::now();
        cluster.restart(follower)?;
        times_ms[1].push(begun.elapsed().as_millis() as u64);
    }
    let [file, node] = times_ms.map(median);
    print_row("load from a file", file, "ms", file);
    print_row("start until ready", node, "ms", file);
    Ok(())
}
