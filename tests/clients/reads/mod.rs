//! Each way to read returns what one model predicts.
//!
//! Tests of single cases miss faults that need several changes, such as a mixed filter after a loss and a stopped rule. So a seed makes
//! a random [`history`] on a real node. Then a [`trial`] reads it through all [`doors`], and compares each outcome with the [`model`].

mod choices;
pub mod doors;
mod history;
mod model;
mod trial;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use self::choices::{Choices, FILTER_PARTS};
use self::doors::{Door, Doors, Libraries};
use self::history::History;
use self::trial::{Counts, Trial};

const SUBSCRIBERS_PER_DOOR: usize = 6;
/// A merge needs 16 segments, and so about 20 s. Only the multiples of this number wait for one.
const SEEDS_PER_MERGE: u64 = 8;

fn try_seed(seed: u64, libraries: &mut Libraries, counts: &mut Counts) {
    let mut choices = Choices::new(seed);
    let mut history = History::start(choices.fork());
    libraries.connect(&history.cluster);
    history.make(seed.is_multiple_of(SEEDS_PER_MERGE), libraries.rust_driver());

    let doors = Doors::open(libraries, &history.cluster);
    let client = history.client.clone();
    let mut trial =
        Trial { doors, client, model: history.model.clone(), choices, counts, disagreements: Vec::new() };
    for door in Door::ALL.repeat(SUBSCRIBERS_PER_DOOR) {
        trial.try_subscriber(door);
    }
    Door::ALL.into_iter().for_each(|door| trial.try_lost_start(door));
    // A consumer has no end. Its last event shows that it has got all earlier ones.
    history.publish(&Vec::from_iter(FILTER_PARTS.iter().copied().filter(|part| !part.contains('*'))));
    trial.model = history.model.clone();
    for door in Door::OF_CONSUMERS {
        trial.try_new_consumer(&format!("new-in-{door:?}"), door);
    }
    for consumer in &history.stopped {
        trial.try_stopped_consumer(consumer);
    }
    history.divide_topics();
    (0..SUBSCRIBERS_PER_DOOR).for_each(|_| trial.try_partition());
    assert!(trial.disagreements.is_empty(), "seed {seed}:\n{}", trial.disagreements.join("\n"));
}

/// Takes seeds until none is left, and returns those that have failed.
fn work(seeds: &Mutex<Range<u64>>) -> Vec<u64> {
    let take_seed = || seeds.lock().expect("no panic").next();
    let mut libraries = Libraries::start();
    let mut failed = Vec::new();
    while let Some(seed) = take_seed() {
        let mut counts = Counts::default();
        match catch_unwind(AssertUnwindSafe(|| try_seed(seed, &mut libraries, &mut counts))) {
            Ok(()) => println!("seed {seed} has passed: {counts:?}"),
            Err(_) => {
                println!("seed {seed} has failed");
                failed.push(seed);
                // A driver can be in the middle of a command.
                libraries = Libraries::start();
            }
        }
    }
    failed
}

/// Histories mostly wait for retention, so several run at once.
fn try_seeds(seeds: Range<u64>, threads_max: u64) {
    let thread_count = threads_max.min(seeds.end - seeds.start);
    let seeds = Mutex::new(seeds);
    let failed: Vec<u64> = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..thread_count).map(|_| scope.spawn(|| work(&seeds))));
        threads.into_iter().flat_map(|thread| thread.join().expect("the drivers start")).collect()
    });
    if let Some(seed) = failed.first() {
        panic!(
            "the seeds {failed:?} have failed; to repeat one, run: TEST_READS_SEED={seed} TEST_READS_SEEDS=1 cargo test --test clients \
             reads::deep"
        );
    }
}

#[test]
fn doors_agree_with_the_model() {
    try_seeds(1..5, 4);
}

/// `.ci/deep reads` runs this module, with seeds from the commit.
mod deep {
    const THREADS: u64 = 16;

    fn read_number(variable: &str, default: u64) -> u64 {
        std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
    }

    #[test]
    fn doors_agree_in_many_histories() {
        let first = read_number("TEST_READS_SEED", 1);
        super::try_seeds(first..first + read_number("TEST_READS_SEEDS", THREADS), THREADS);
    }
}
