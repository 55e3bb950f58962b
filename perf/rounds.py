"""Runs the systems of `perf/peers --aeron` in alternating rounds, and formats their tables."""

import argparse
import contextlib
import json
import os
import random
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from common import TERCET, Result
from pages import FALLS_BEHIND, RATE_SHARE_MIN, describe_origin, describe_runs, head, row, spread
from summary import record_series

EVENT_BYTES = 512
WARMUP_SECONDS = 0.2
# A program that needs this much longer than planned hangs.
TIMEOUT_SECONDS = 90
STOP_SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP
# A p50 below this value is printed with one decimal.
DECIMAL_BELOW_US = 20
AERON, SPIN, PARK = "Aeron Cluster", "Tercet, `spin`", "Tercet, `park`"


@dataclass(frozen=True)
class Case:
    """A load. Rate 0 keeps one event in flight. With a subscriber, latency ends when the subscriber has the event."""

    title: str
    rate: int
    has_subscriber: bool = False


@dataclass(frozen=True)
class Run:
    p50_us: float
    p99_us: float
    is_behind: bool

    @staticmethod
    def parse(result: Result, latency: Result, case: Case) -> "Run":
        is_behind = result["achieved_per_s"] < RATE_SHARE_MIN * case.rate or not latency["p50_us"]
        return Run(latency["p50_us"], latency["p99_us"], is_behind)


# The runs of each row and column of a table, in the order of the rounds.
Runs = dict[tuple[str, str], list[Run]]


class Process:
    """A program that runs in its own process group, so that `stop` also ends its children."""

    def __init__(self, name: str, command: Sequence[object], cores: set[int], environment: dict[str, str]) -> None:
        self.name = name
        # A pipe that nobody reads would block the program. `stop` closes this file.
        self.errors = tempfile.TemporaryFile("w+", errors="replace")  # noqa: SIM115
        with using(cores):
            self.popen = subprocess.Popen(
                [str(word) for word in command],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=self.errors,
                bufsize=0,
                env=environment,
                process_group=0,
            )

    def send_signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.popen.pid, number)

    def stop(self) -> None:
        # Ctrl-C must not leave the program half stopped.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        # `tercet bench` needs a moment to stop its nodes and to delete their files.
        self.popen.terminate()
        self.send_signal(signal.SIGCONT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.popen.wait(5)
        self.send_signal(signal.SIGKILL)
        self.popen.wait()
        self.errors.close()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def first_error(self) -> str:
        self.errors.seek(0)
        lines = [line.strip() for line in self.errors if line.strip()]
        errors = [line for line in lines if "error" in line.lower() or "Exception" in line]
        return next(iter(errors + lines), "it printed no error")

    def write_line(self, line: str) -> None:
        assert self.popen.stdin
        # If the program has ended, the next read reports that.
        with contextlib.suppress(BrokenPipeError):
            self.popen.stdin.write(f"{line}\n".encode())

    def read_line(self, prefix: str, seconds: float = 0) -> str:
        """Returns the next line with this prefix. A JVM also prints its warnings to the standard output."""
        assert self.popen.stdout
        while select.select([self.popen.stdout], [], [], seconds + TIMEOUT_SECONDS)[0]:
            line: str = self.popen.stdout.readline().decode(errors="replace")
            if not line:
                sys.exit(f"{self.name} ended too early: {self.first_error()}")
            if line.startswith(prefix):
                return line.strip()
        sys.exit(f"{self.name} did not answer in time: {self.first_error()}")

    def read_all(self, seconds: float = 0) -> bytes:
        try:
            return self.popen.communicate(timeout=seconds + TIMEOUT_SECONDS)[0]
        except subprocess.TimeoutExpired:
            sys.exit(f"{self.name} did not end in time: {self.first_error()}")

    def threads(self) -> list[Path]:
        return list(Path(f"/proc/{self.popen.pid}/task").iterdir())

    def pin(self, core: int) -> None:
        for thread in self.threads():
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), {core})


@contextlib.contextmanager
def using(cores: set[int]) -> Iterator[None]:
    """Programs that start in this block run only on these cores."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


def find_ports(count: int, kind: socket.SocketKind) -> int:
    """Returns the first of `count` free ports. They are below the ports that the kernel assigns by itself."""
    for first in random.sample(range(20000, 30000), 100):
        with contextlib.suppress(OSError):
            for port in range(first, first + count):
                with socket.socket(type=kind) as probe:
                    probe.bind(("127.0.0.1", port))
            return first
    sys.exit(f"found no {count} free ports on 127.0.0.1")


class Comparison:
    """Starts the programs, and collects what the notes below the tables say."""

    def __init__(self, args: argparse.Namespace, directory: Path) -> None:
        self.args, self.directory = args, directory
        self.cores = sorted(os.sched_getaffinity(0))[:2]
        self.node_core, self.load_core = self.cores[0], self.cores[-1]
        # Settings of the caller would change the nodes, and the tables would not say so.
        self.environment = {name: text for name, text in os.environ.items() if not name.startswith("TERCET_")}
        self.environment |= {"TMPDIR": str(directory), "TERCET_LOG": "error", "TERCET_THREADS_MODE": "shared"}
        self.machine: Result = {}
        self.aeron_version = ""
        self.not_valid = 0
        self.not_warm = 0

    @contextlib.contextmanager
    def start(self, name: str, command: Sequence[object], cores: Sequence[int], **variables: str) -> Iterator[Process]:
        process = Process(name, command, set(cores), self.environment | variables)
        try:
            yield process
        finally:
            process.stop()

    def measure(self, program: Sequence[object], case: Case, cores: Sequence[int], **variables: str) -> Run:
        """Runs `tercet bench` or the yardstick."""
        command: list[object] = [*program, "--size", EVENT_BYTES]
        command += ["--rate", case.rate] if case.rate else ["--rate", "max", "--window", 1]
        command += ["--warmup", f"{WARMUP_SECONDS * 1000:.0f}ms", "--duration", f"{self.args.seconds * 1000:.0f}ms"]
        command += ["--end-to-end"] if case.has_subscriber else []
        with self.start(f"`{program[0]} {program[1]}`", command, cores, **variables) as process:
            output = process.read_all(self.args.seconds)
            if not output:
                sys.exit(f"{process.name} failed: {process.first_error()}")
        result = json.loads(output)
        self.machine = self.machine or result.get("environment", {})
        run = Run.parse(result, result["end_to_end"] if case.has_subscriber else result, case)
        if result.get("problem"):
            self.not_valid += not run.is_behind
            print(f"  not valid: {result['problem']}", file=sys.stderr)
        return run

    def alternate(self, title: str, turns: dict[tuple[str, str], Callable[[], Run]]) -> Runs:
        """Measures each system and column once in a round. The host's speed changes, so a column stays together."""
        runs: Runs = defaultdict(list)
        columns = list({column for _, column in turns})
        for number in range(1, self.args.runs + 1):
            random.shuffle(columns)
            order = sorted(turns, key=lambda key: (columns.index(key[1]), random.random()))
            for system, column in order:
                # The kernel would otherwise write the previous system's log during this turn.
                os.sync()
                run = turns[system, column]()
                runs[system, column].append(run)
                figures = f"{run.p50_us:,.1f} / {run.p99_us:,.0f} µs{', falls behind' if run.is_behind else ''}"
                print(f"{title}, run {number} of {self.args.runs}: {column}: {system}: {figures}", file=sys.stderr)
        return runs

    def report(self, series: str, tables: Sequence[str]) -> None:
        """Prints a series with its notes. The next series counts its own warnings."""
        notes = f"{describe_runs(self.args.runs, self.args.seconds, self.not_valid)} Aeron {self.aeron_version}."
        if self.args.programs != TERCET.parent:
            notes += f" The programs are from {self.args.programs}."
        if self.not_warm:
            notes += " **Aeron's JIT compilers were still busy after the warm-up.** Raise `--jit-seconds`."
        lines = [*tables, notes, "", describe_origin(self.machine)]
        print(*lines, "", sep="\n", flush=True)
        if self.args.write:
            if self.not_warm:
                sys.exit("this series is not written, because Aeron had not warmed up. Raise --jit-seconds")
            record_series(series, lines)
        self.not_valid = 0
        self.not_warm = 0


def falls_behind(runs: Sequence[Run]) -> bool:
    """True if the median run does. Fewer such runs stay in the figures, where they raise the greatest value."""
    return 2 * sum(run.is_behind for run in runs) >= len(runs)


def format_latency(runs: Sequence[Run]) -> str:
    if not runs:
        return "-"
    if falls_behind(runs):
        return FALLS_BEHIND
    p50 = [run.p50_us for run in runs]
    p50_digits = 1 if median(p50) < DECIMAL_BELOW_US else 0
    text = f"{spread(p50, p50_digits)} / {spread([run.p99_us for run in runs], 0)}"
    behind = sum(run.is_behind for run in runs)
    return f"{text}; falls behind in {behind} of {len(runs)} runs" if behind else text


def format_ratio(own: Sequence[Run], other: Sequence[Run]) -> str:
    if not own or not other or falls_behind(own) or falls_behind(other):
        return "-"
    rounds = [(a, b) for a, b in zip(own, other, strict=True) if b.p50_us]
    p50, p99 = [a.p50_us / b.p50_us for a, b in rounds], [a.p99_us / b.p99_us for a, b in rounds]
    return f"{spread(p50, 2)} / {spread(p99, 2)}"


def format_table(
    title: str, columns: Sequence[str], runs: Runs, systems: Sequence[str], ratios: Sequence[tuple[str, str, str]]
) -> Iterator[str]:
    """Yields a row for each system, and then for each ratio. A system need not be measured in each column."""
    yield head(f"{title}: p50 / p99 in µs", *columns)
    for system in systems:
        yield row(system, *(format_latency(runs[system, column]) for column in columns))
    for own, other, name in ratios:
        yield row(f"{own} ÷ {name}", *(format_ratio(runs[own, column], runs[other, column]) for column in columns))
    yield ""
