#!/bin/sh
# Runs a target of tests/fuzz/main.rs under libFuzzer: tests/fuzz/guided.sh TARGET [SECONDS]
#
# Needs stable Rust and a C++ compiler. Starts from the corpus of the repository and the inputs of earlier runs
# (target/fuzz/corpus/TARGET). Failing inputs are written to target/fuzz/findings/TARGET. To repeat one:
# FUZZ_INPUT=FILE cargo test --test fuzz TARGET
set -eu
target=${1:?name a target of tests/fuzz/main.rs, for example peer_message}
seconds=${2:-60}
cd "$(dirname "$0")/../.."
found=target/fuzz/corpus/$target
findings=target/fuzz/findings/$target
mkdir -p "$found" "$findings"

cover="-Cpasses=sancov-module"
for option in level=4 inline-8bit-counters pc-table trace-compares stack-depth; do
    cover="$cover -Cllvm-args=-sanitizer-coverage-$option"
done
# Cargo also builds the package's commands, which lack the engine's hooks. They are never run.
cover="$cover -Clink-arg=-Wl,--unresolved-symbols=ignore-all"
RUSTFLAGS="--cfg fuzzing --cfg fuzzing_libfuzzer -Ccodegen-units=1 $cover"
export RUSTFLAGS
# With an explicit --target, cargo builds build scripts without these flags.
host=$(rustc -vV | sed -n 's/^host: //p')
binary=$(cargo test --profile checked --target "$host" --target-dir target/fuzz/build --test fuzz --no-run \
    --message-format json | sed -n 's/.*"name":"fuzz".*"executable":"\([^"]*\)".*/\1/p' | tail -n 1)

BOLERO_TEST_NAME=$target
BOLERO_LIBTEST_HARNESS=1
BOLERO_FUZZER=libfuzzer
BOLERO_LIBFUZZER_ARGS="$found tests/fuzz/corpus/$target -artifact_prefix=$findings/ -timeout=10 -print_final_stats=1"
BOLERO_LIBFUZZER_ARGS="$BOLERO_LIBFUZZER_ARGS -max_total_time=$seconds"
export BOLERO_TEST_NAME BOLERO_LIBTEST_HARNESS BOLERO_FUZZER BOLERO_LIBFUZZER_ARGS
exec "$binary" "$target" --exact --nocapture --quiet --test-threads 1
