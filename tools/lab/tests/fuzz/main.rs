//! Fuzz tests of all decoders. A decoder must not panic and must not exceed its memory limit. If it accepts some bytes,
//! the encoder must write the same bytes.
//!
//! Each target is a test. `cargo test --test fuzz` runs it with its corpus (`tests/fuzz/corpus/<target>/`) and a fixed number of
//! mutations, which are the same in every run. To fuzz for longer:
//!
//! - `FUZZ_SECONDS=600 cargo test --profile checked --test fuzz -- --nocapture peer_message`: random mutations for 600 s.
//!   `FUZZ_SEED` sets the seed (default 1).
//! - `tests/fuzz/guided.sh peer_message 600`: libFuzzer with coverage.
//! - `FUZZ_INPUT=FILE cargo test --test fuzz peer_message`: repeats one input. A failing test prints this command.
//! - `FUZZ_WRITE_CORPUS=1 cargo test --test fuzz seeds`: writes the seeds after a change of a layout.
//!
//! A random mutation almost always fails at a checksum. So targets also run with corrected lengths, checksums and links
//! between entries (`checksums.rs`).

#![allow(clippy::unwrap_used)]
#![cfg_attr(fuzzing, allow(dead_code))]

mod alloc;
mod archive;
mod bounded;
mod checksums;
mod directory;
#[path = "../lab/docs.rs"]
mod docs;
#[path = "../lab/log/fixture.rs"]
#[allow(dead_code)]
mod fixture;
mod kafka;
mod positions;
mod seeds;
mod settings;
mod stored;
mod table_memory;
mod tables;
mod wire;

use bounded::Target;

#[global_allocator]
static ALLOCATOR: alloc::Counting = alloc::Counting;

/// Defines a test for each target. Under libFuzzer, the engine supplies the input.
macro_rules! targets {
    ($($name:ident: $run:path, $iterations:literal, $bytes_max:literal;)*) => {
        const TARGETS: &[Target] = &[$(Target {
            name: stringify!($name),
            run: $run,
            iterations: $iterations,
            bytes_max: $bytes_max,
        }),*];

        $(#[test]
        fn $name() {
            #[cfg(fuzzing)]
            bolero::check!().with_max_len($bytes_max).for_each(|bytes: &[u8]| $run(bytes));
            #[cfg(not(fuzzing))]
            bounded::run(TARGETS.iter().find(|target| target.name == stringify!($name)).unwrap());
        })*
    };
}

// Name, function, mutations in a normal run, longest input in bytes.
targets! {
    frames: wire::frames, 80_000, 8192;
    connection: wire::connection, 20_000, 8192;
    peer_message: wire::peer_message, 30_000, 8192;
    client_message: wire::client_message, 60_000, 8192;
    server_message: wire::server_message, 40_000, 16384;
    ring_positions: positions::run, 40_000, 512;
    entry: stored::entry, 30_000, 8192;
    entry_body: stored::entry_body, 60_000, 8192;
    event: stored::event, 80_000, 4096;
    segment_head: stored::segment_head, 80_000, 256;
    hard_state: stored::hard_state, 40_000, 600;
    identity: stored::identity, 8_000, 128;
    checkpoint: stored::checkpoint, 20_000, 8192;
    checkpoint_file: stored::checkpoint_file, 20_000, 8192;
    segment: directory::segment, 2_000, 8192;
    directory: directory::directory, 1_200, 256;
    archive_file: archive::file, 4_000, 4096;
    archive_piece: archive::piece, 4_000, 4096;
    tables_snapshot: tables::snapshot, 20_000, 2048;
    settings: settings::settings, 4_000, 4096;
    kafka_request: kafka::request, 100_000, 4096;
    kafka_batch: kafka::batch, 30_000, 4096;
}

#[test]
fn seeds_match_the_code() {
    seeds::check(TARGETS);
}
