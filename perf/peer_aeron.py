"""Compares the latency of Tercet, Aeron Cluster and a bare TCP echo, in alternating runs. Prints Markdown tables.

Aeron's client waits for the reply of a service. So each ratio to Aeron uses a row of Tercet that waits for a reply too.
Tercet's other rows wait for the acknowledgement.

The programs for Aeron's side are in perf/aeron. They need JDK 17 or newer, and your own copy of Aeron 1.54.
"""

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
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Literal

from common import ROOT, TERCET, Result, require
from pages import FALLS_BEHIND, RATE_SHARE_MIN, describe_origin, describe_runs, head, row, spread
from summary import REPLY, record_series

EVENT_BYTES = 512
WARMUP_SECONDS = 0.5
# A program that needs this much longer than planned hangs.
TIMEOUT_SECONDS = 90
# Aeron is warm when its JIT compilers use less than this share of its CPU time.
COMPILER_SHARE_MAX = 0.02
STOP_SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP
PORTS_PER_MEMBER = 5  # As in Node.java.
ECHO, AERON, SPIN, PARK = "a bare TCP echo", "Aeron Cluster", "Tercet, `spin`", "Tercet, `park`"
AERON_IPC, SHARED_MEMORY = "Aeron Cluster over IPC", "Tercet, shared memory"
SPIN_REPLY, PARK_REPLY, SHARED_MEMORY_REPLY = (f"{system}{REPLY}" for system in (SPIN, PARK, SHARED_MEMORY))
# The ratios below a table: the two systems, and the name of the second in that row.
# Shared memory has no ratio to Aeron over UDP, which would compare the transports instead of the systems.
SOCKET_RATIOS = [(SPIN_REPLY, AERON, "Aeron"), (SPIN, ECHO, "a TCP echo")]
SHARED_MEMORY_RATIOS = [
    (SHARED_MEMORY_REPLY, AERON_IPC, "Aeron over IPC"),
    (SHARED_MEMORY, SPIN, "Tercet over TCP"),
    (SHARED_MEMORY, ECHO, "a TCP echo"),
]
# A p50 below this value is printed with one decimal.
DECIMAL_BELOW_US = 20
# The title, Tercet's durability, and Aeron's file sync level.
FLUSHES = [("without a flush", "memory", 0), ("with a flush", "disk", 1)]

JVM_OPTIONS = [
    "-Xms256m",
    "-XX:+UseSerialGC",
    # These options remove periodic pauses of the JVM.
    "-XX:-UsePerfData",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:GuaranteedSafepointInterval=0",
    # The CPU time of a compiler thread can be read only while the thread exists.
    "-XX:-UseDynamicNumberOfCompilerThreads",
    "--add-opens=java.base/jdk.internal.misc=ALL-UNNAMED",
    "--add-opens=java.base/java.util.zip=ALL-UNNAMED",
]
AERON_SETTINGS = {
    # These settings make Aeron faster: no bounds checks, large datagrams, and no page faults in its buffers.
    "agrona.disable.bounds.checks": "true",
    "aeron.mtu.length": "8k",
    "aeron.ipc.mtu.length": "8k",
    "aeron.term.buffer.length": "16m",
    "aeron.ipc.term.buffer.length": "1m",
    "aeron.term.buffer.sparse.file": "false",
    "aeron.pre.touch.mapped.memory": "true",
    "aeron.socket.so_sndbuf": "2m",
    "aeron.socket.so_rcvbuf": "4m",
    "aeron.rcv.initial.window.length": "2m",
    "aeron.cluster.election.status.interval": "20ms",
    # Aeron is suspended between its turns, and must not take that for a failure. It requires some of these timeouts
    # to be longer than others.
    "aeron.driver.timeout": "3600000",
    "aeron.client.liveness.timeout": "3600s",
    "aeron.publication.unblock.timeout": "7200s",
    "aeron.publication.connection.timeout": "3600s",
    "aeron.image.liveness.timeout": "3600s",
    "aeron.flow.control.receiver.timeout": "3600s",
    "aeron.archive.connect.timeout": "3600s",
    "aeron.cluster.session.timeout": "3600s",
    "aeron.cluster.leader.heartbeat.timeout": "3600s",
    "aeron.cluster.startup.canvass.timeout": "7200s",
}


@dataclass(frozen=True)
class Case:
    """A load. Rate 0 keeps one event in flight. With a subscriber, latency ends when the subscriber has the event."""

    title: str
    rate: int
    has_subscriber: bool = False


ONE_NODE_CASES = [
    Case("one in flight", 0),
    Case("10,000/s", 10_000),
    Case("100,000/s", 100_000),
    Case("to a subscriber, 10,000/s", 10_000, has_subscriber=True),
]
THREE_NODE_CASE = Case("1,000/s", 1000)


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


def find_udp_ports(count: int) -> int:
    """Returns the first of `count` free ports. They are below the ports that the kernel assigns by itself."""
    for first in random.sample(range(20000, 30000), 100):
        with contextlib.suppress(OSError):
            for port in range(first, first + count):
                with socket.socket(type=socket.SOCK_DGRAM) as probe:
                    probe.bind(("127.0.0.1", port))
            return first
    sys.exit(f"found no {count} free UDP ports on 127.0.0.1")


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

    def compile_java(self) -> None:
        sources = sorted((ROOT / "perf/aeron").glob("*.java"))
        command = ["javac", "-proc:none", "-cp", self.args.aeron, "-d", self.directory / "classes", *sources]
        with self.start("javac", command, self.cores) as javac:
            javac.read_all()
            if javac.popen.returncode:
                error = javac.first_error().rpartition("error: ")[2]
                sys.exit(
                    f"cannot compile perf/aeron with the class path '{self.args.aeron}': {error}. "
                    "It needs Agrona, and Aeron 1.52 with driver, archive and cluster"
                )

    def measure(self, program: Sequence[str], case: Case, cores: Sequence[int], **variables: str) -> Run:
        """Runs `tercet bench` or the yardstick, which start their own nodes."""
        command: list[object] = [self.args.programs / program[0], *program[1:], "--size", EVENT_BYTES]
        command += ["--rate", case.rate] if case.rate else ["--rate", "max", "--window", 1]
        command += ["--warmup", f"{WARMUP_SECONDS * 1000:.0f}ms", "--duration", f"{self.args.seconds * 1000:.0f}ms"]
        command += ["--end-to-end"] if case.has_subscriber else []
        with self.start(f"`{program[0]} {program[1]}`", command, cores, **variables) as process:
            output = process.read_all(self.args.seconds)
            if not output:
                sys.exit(f"{process.name} failed: {process.first_error()}")
        result = json.loads(output)
        if program[0] == "tercet":
            self.machine = result["environment"]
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

    def measure_one_node(self) -> Runs:
        options = ["--spin", "--nodes", "1", "--durability", "memory", "--node-cores", str(self.node_core)]
        bench, yardstick = ["tercet", "bench", "--json", *options], ["tercet-lab", "yardstick", *options]
        with contextlib.ExitStack() as stack:
            aeron = Aeron(self, stack, members=1, sync_level=0)
            aeron.warm_up(ONE_NODE_CASES)
            aeron.pin(self.node_core, self.load_core)
            aeron_ipc = Aeron(self, stack, members=1, sync_level=0, transport="ipc")
            aeron_ipc.warm_up(ONE_NODE_CASES)
            aeron_ipc.pin(self.node_core, self.load_core)
            systems: dict[str, Callable[[Case], Run]] = {
                ECHO: partial(self.measure, yardstick, cores=self.cores),
                AERON: aeron.measure,
                SPIN: partial(self.measure, bench, cores=self.cores, TERCET_THREADS_IDLE="spin"),
                SPIN_REPLY: partial(self.measure, [*bench, "--call"], cores=self.cores, TERCET_THREADS_IDLE="spin"),
                PARK: partial(self.measure, bench, cores=self.cores, TERCET_THREADS_IDLE="park"),
                AERON_IPC: aeron_ipc.measure,
                SHARED_MEMORY: partial(
                    self.measure, [*bench, "--shared-memory"], cores=self.cores, TERCET_THREADS_IDLE="spin"
                ),
                SHARED_MEMORY_REPLY: partial(
                    self.measure, [*bench, "--shared-memory", "--call"], cores=self.cores, TERCET_THREADS_IDLE="spin"
                ),
            }
            return self.alternate(
                "one node",
                {(name, case.title): partial(run, case) for name, run in systems.items() for case in ONE_NODE_CASES},
            )

    def measure_three_nodes(self) -> Runs:
        turns: dict[tuple[str, str], Callable[[], Run]] = {}
        with contextlib.ExitStack() as stack:
            for title, durability, sync_level in FLUSHES:
                aeron = Aeron(self, stack, members=3, sync_level=sync_level)
                # At the measured rate alone, the compilers would need minutes.
                aeron.warm_up([Case("warm-up", 20_000), THREE_NODE_CASE])
                aeron.pin(self.load_core, self.load_core)
                bench = ["tercet", "bench", "--json", "--nodes", "3", "--durability", durability]
                turns[AERON, title] = partial(aeron.measure, THREE_NODE_CASE)
                for system, command in (PARK, bench), (PARK_REPLY, [*bench, "--call"]):
                    turns[system, title] = partial(
                        self.measure, command, THREE_NODE_CASE, [self.load_core], TERCET_THREADS_IDLE="park"
                    )
            return self.alternate("three nodes", turns)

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


class Aeron:
    """An Aeron cluster and its load. They warm up once, and are suspended between their turns."""

    def __init__(
        self,
        comparison: Comparison,
        stack: contextlib.ExitStack,
        members: int,
        sync_level: int,
        transport: Literal["udp", "ipc"] = "udp",
    ) -> None:
        self.comparison = comparison
        data = stack.enter_context(tempfile.TemporaryDirectory(dir=comparison.directory))
        buffers = stack.enter_context(tempfile.TemporaryDirectory(prefix="tercet-perf-", dir="/dev/shm"))
        port = find_udp_ports(members * PORTS_PER_MEMBER + 1)
        load_port = port + members * PORTS_PER_MEMBER
        java = ["java", *JVM_OPTIONS, *(f"-D{name}={value}" for name, value in AERON_SETTINGS.items())]
        java += ["-cp", f"{comparison.directory / 'classes'}:{comparison.args.aeron}"]

        def start(name: str, *arguments: object) -> Process:
            return stack.enter_context(comparison.start(name, [*java, *arguments], comparison.cores))

        self.nodes = [
            start(f"Aeron's node {i}", "Node", i, members, port, f"{data}/{i}", f"{buffers}/{i}", sync_level, transport)
            for i in range(members)
        ]
        for node in self.nodes:
            node.read_line("started")
        load_driver = f"{buffers}/0" if transport == "ipc" else f"{buffers}/load"
        self.load = start("Aeron's load", "Load", members, port, load_port, load_driver, EVENT_BYTES, transport)
        self.processes = [*self.nodes, self.load]
        comparison.aeron_version = self.load.read_line("ready").split()[1]
        for node in self.nodes:
            node.read_line("ready")

    def pin(self, node_core: int, load_core: int) -> None:
        for node in self.nodes:
            node.pin(node_core)
        self.load.pin(load_core)

    def read_cpu_ns(self) -> tuple[int, int]:
        """Returns the CPU time of the JIT compilers, and of all threads."""
        compilers = total = 0
        for thread in (thread for process in self.processes for thread in process.threads()):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                used = int((thread / "schedstat").read_text().split()[0])
                total += used
                compilers += used if "Compiler" in (thread / "comm").read_text() else 0
        return compilers, total

    def warm_up(self, cases: Sequence[Case]) -> None:
        """Repeats the cases until the JIT compilers have almost nothing left to do, twice in a row."""
        begin, quiet_passes = time.monotonic(), 0
        while quiet_passes < 2 and time.monotonic() - begin < self.comparison.args.jit_seconds:
            compilers_before, total_before = self.read_cpu_ns()
            for case in cases:
                self.run(case, 0.1, 2 / len(cases) - 0.1)
            compilers, total = self.read_cpu_ns()
            share = (compilers - compilers_before) / max(1, total - total_before)
            quiet_passes = quiet_passes + 1 if share < COMPILER_SHARE_MAX else 0
            elapsed = time.monotonic() - begin
            print(f"Aeron warms up: after {elapsed:.0f} s, its compilers use {100 * share:.1f} %", file=sys.stderr)
        self.comparison.not_warm += quiet_passes == 0

    def run(self, case: Case, warmup_seconds: float, seconds: float) -> Run:
        for process in self.processes:
            process.send_signal(signal.SIGCONT)
        self.load.write_line(f"{case.rate} {case.has_subscriber} {warmup_seconds} {seconds}")
        result = json.loads(self.load.read_line("{", seconds))
        for process in self.processes:
            process.send_signal(signal.SIGSTOP)
        return Run.parse(result, result, case)

    def measure(self, case: Case) -> Run:
        return self.run(case, WARMUP_SECONDS, self.comparison.args.seconds)


def falls_behind(runs: Sequence[Run]) -> bool:
    """True if the median run does. Fewer such runs stay in the figures, where they raise the greatest value."""
    return 2 * sum(run.is_behind for run in runs) >= len(runs)


def format_latency(runs: Sequence[Run]) -> str:
    if falls_behind(runs):
        return FALLS_BEHIND
    p50 = [run.p50_us for run in runs]
    p50_digits = 1 if median(p50) < DECIMAL_BELOW_US else 0
    text = f"{spread(p50, p50_digits)} / {spread([run.p99_us for run in runs], 0)}"
    behind = sum(run.is_behind for run in runs)
    return f"{text}; falls behind in {behind} of {len(runs)} runs" if behind else text


def format_ratio(own: Sequence[Run], other: Sequence[Run]) -> str:
    if falls_behind(own) or falls_behind(other):
        return "-"
    rounds = [(a, b) for a, b in zip(own, other, strict=True) if b.p50_us]
    p50, p99 = [a.p50_us / b.p50_us for a, b in rounds], [a.p99_us / b.p99_us for a, b in rounds]
    return f"{spread(p50, 2)} / {spread(p99, 2)}"


def format_table(
    title: str, columns: Sequence[str], runs: Runs, systems: Sequence[str], ratios: Sequence[tuple[str, str, str]]
) -> Iterator[str]:
    """Yields a row for each system, and then for each ratio."""
    yield head(f"{title}: p50 / p99 in µs", *columns)
    for system in systems:
        yield row(system, *(format_latency(runs[system, column]) for column in columns))
    for own, other, name in ratios:
        yield row(f"{own} ÷ {name}", *(format_ratio(runs[own, column], runs[other, column]) for column in columns))
    yield ""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    add = parser.add_argument
    add("--aeron", required=True, metavar="CLASSPATH", help="Agrona, and Aeron with driver, archive and cluster")
    add("--runs", default=9, type=int, help="number of runs (default: %(default)s)")
    add("--seconds", default=1.5, type=float, help="duration of each run (default: %(default)s)")
    add("--nodes", type=int, choices=(1, 3), help="measure only the part with this many nodes (default: both)")
    add("--jit-seconds", default=60, type=int, help="longest warm-up of an Aeron cluster (default: %(default)s)")
    add("--programs", default=TERCET.parent, type=Path, metavar="DIR", help="has `tercet` and `tercet-lab`")
    add("--write", action="store_true", help="also write the figures to the pages")
    args = parser.parse_args()
    if min(args.runs, args.jit_seconds) < 1 or not 0.1 <= args.seconds <= 30:
        parser.exit(2, "--runs and --jit-seconds must be at least 1, and --seconds from 0.1 to 30\n")
    args.programs = args.programs.absolute()
    if args.write and args.programs != TERCET.parent:
        parser.exit(2, "--write names the commit of this repository, so it needs this build. Leave out --programs\n")
    return args


def check_requirements(args: argparse.Namespace) -> None:
    if args.nodes != 3 and len(os.sched_getaffinity(0)) < 2:
        sys.exit("only one core is available, but a spinning node and its client need two. Use --nodes 3")
    for command in "java", "javac":
        require(**{command: "apt-get install default-jdk-headless"})
    for name in ["tercet"] if args.nodes == 3 else ["tercet", "tercet-lab"]:
        if not os.access(args.programs / name, os.X_OK):
            sys.exit(f"{args.programs / name} is missing. Build it: cargo build --release")


def exit_on_signal(number: int, _frame: object) -> None:
    """The exception of `sys.exit` stops all programs and deletes their files. A second signal must not disturb that."""
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    sys.exit(128 + number)


def compare_with_aeron() -> None:
    args = parse_arguments()
    check_requirements(args)
    for number in STOP_SIGNALS:
        signal.signal(number, exit_on_signal)
    with tempfile.TemporaryDirectory(prefix="tercet-perf-") as directory:
        comparison = Comparison(args, Path(directory))
        comparison.compile_java()
        if args.nodes != 3:
            columns = [case.title for case in ONE_NODE_CASES]
            runs = comparison.measure_one_node()
            systems = [ECHO, AERON, SPIN_REPLY, SPIN, PARK]
            tables = list(format_table("one node", columns, runs, systems, SOCKET_RATIOS))
            title = "one node, shared memory"
            systems = [AERON_IPC, SHARED_MEMORY_REPLY, SHARED_MEMORY]
            tables += format_table(title, columns, runs, systems, SHARED_MEMORY_RATIOS)
            comparison.report("aeron-one-node", tables)
        if args.nodes != 1:
            columns = [title for title, *_ in FLUSHES]
            title = f"three nodes on one core, {THREE_NODE_CASE.title}"
            runs = comparison.measure_three_nodes()
            systems = [AERON, PARK_REPLY, PARK]
            tables = list(format_table(title, columns, runs, systems, [(PARK_REPLY, AERON, "Aeron")]))
            comparison.report("aeron-three-nodes", tables)
