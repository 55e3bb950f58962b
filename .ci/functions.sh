# Settings and functions of .ci/check, .ci/run and .ci/deep. They run in the root of the repository.

# Everything is compiled once, so data for later compilations would only cost time.
export CARGO_INCREMENTAL=0
# Without optimization, the long tests would reach the product's timeouts. The libraries need it too: at this level, our crates reuse
# their instances of generic functions, such as those of `Vec`.
export CARGO_PROFILE_DEV_OPT_LEVEL=1
export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/compile
# Most tests wait for real clusters, so more of them than processors can run at a time.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-4}
# Only root has these directories by default.
export PATH=$PATH:/usr/sbin:/sbin

logs=$(mktemp -d)
lanes=()
echo 'elapsed     CPU  step' >"$logs/times"

# With these variables, tests would rewrite the files that they compare with, or try only one input.
forbid_rewrites() {
  unset "${!TERCET_WRITE_@}" FUZZ_WRITE_CORPUS FUZZ_INPUT
}

# Prints the time of each step, and the tests that were skipped. tests/needs has the reasons that allow that.
summarize() {
  local code=$? log
  for log in "$logs"/*.log; do
    [ ! -e "$log" ] || { echo "--- $(basename "$log" .log): interrupted" && cat "$log"; }
  done
  printf '\n'
  grep --no-filename --only-matching 'skipped [^ ]* (.*' "$logs"/*.done 2>/dev/null || true
  cat "$logs/times"
  printf '%5d s          in all: %s\n' "$SECONDS" "$([ "$code" = 0 ] && echo passed || echo FAILED)"
  rm -r "$logs"
}
trap summarize EXIT
trap 'exit 1' HUP INT TERM

# step NAME COMMAND...: prints the output only at the end, because other steps may run at the same time.
step() {
  local name=$1 result='' TIMEFORMAT='%0R %0U %0S' elapsed user system
  shift
  echo "--- $name: started"
  (time "$@" >"$logs/$name.log" 2>&1) 2>"$logs/$name.time" || result=': FAILED'
  read -r elapsed user system < <(tail -n 1 "$logs/$name.time") || true
  printf '%5d s %5d s  %s%s\n' "$elapsed" $((user + system)) "$name" "$result" >>"$logs/times"
  { echo "--- $name$result" && cat "$logs/$name.log"; } | flock "$logs" cat
  mv "$logs/$name.log" "$logs/$name.done"
  [ -z "$result" ]
}

# beside COMMAND...: runs it in the background, until `join`.
beside() {
  # Without a terminal, Bash would start it with SIGINT ignored.
  (trap - INT QUIT && "$@") &
  lanes+=($!)
}

join() {
  local lane code=0
  for lane in "${lanes[@]}"; do wait "$lane" || code=1; done
  lanes=()
  return "$code"
}

# run_tests PROGRAM [ARGUMENT...]: fails also if a filter matches no test.
run_tests() {
  local printed=$logs/$BASHPID.out
  cargo test --locked --test "$1" -- "${@:2}" 2>&1 | tee "$printed" &&
    grep --quiet '^test result: ok\. [1-9]' "$printed"
}

# list_long_tests PROGRAM: the names of its tests that .ci/run leaves to `.ci/deep long`.
list_long_tests() {
  awk -v program="$1" '$1 == program { print $2 }' .ci/long-tests
}

# run_short_tests PROGRAM [ARGUMENT...]: without those of .ci/long-tests, and the modules that need .ci/deep.
run_short_tests() {
  local long
  mapfile -t long < <(list_long_tests "$1")
  run_tests "$@" --skip ::deep:: --skip syscalls:: "${long[@]/#/--skip=}"
}

# install_missing PROGRAM:PACKAGE...: installs the Debian package of each program that is missing.
install_missing() {
  local pair packages=()
  for pair in "$@"; do
    command -v "${pair%:*}" >/dev/null || packages+=("${pair#*:}")
  done
  [ ${#packages[@]} = 0 ] || install_packages "${packages[@]}" || return
  for pair in "$@"; do
    command -v "${pair%:*}" >/dev/null || { echo "the tests need the program ${pair%:*}; add it to PATH" && return 1; }
  done
}

install_packages() {
  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends "$@" >/dev/null && return
  echo "the tests need these packages, which can't be installed: $*; install them, or run this as root"
  return 1
}

install_programs() {
  install_missing c++:g++ chromedriver:chromium-driver cmake:cmake faketime:faketime mkfs.ext4:e2fsprogs \
    ip:iproute2 jq:jq kcat:kcat nginx:nginx-light openssl:openssl perf:linux-perf pkg-config:pkg-config prometheus:prometheus promtool:prometheus \
    python3:python3 strace:strace valgrind:valgrind || return
  python3 -c 'import ensurepip' || install_packages python3-venv
}
