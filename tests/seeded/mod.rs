//! The settings of property tests, for the unit tests of each crate.

use proptest::test_runner::{Config, RngSeed};

/// Every run has the same cases, unless `PROPTEST_RNG_SEED` is set.
pub fn seeded() -> Config {
    let config = Config { failure_persistence: None, ..Config::default() };
    let rng_seed = if config.rng_seed == RngSeed::Random { RngSeed::Fixed(1) } else { config.rng_seed };
    Config { rng_seed, ..config }
}

/// How many of its seeds a long test tries: a tenth, or with `TEST_ALL_SEEDS` all. `.ci/deep long` sets that variable.
#[allow(dead_code, reason = "only some crates have such tests")]
pub fn count_seeds(all: u64) -> u64 {
    if std::env::var_os("TEST_ALL_SEEDS").is_some() { all } else { all / 10 }
}
