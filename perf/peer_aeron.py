"""Starts Aeron Cluster with the programs in perf/aeron, warms it up, and measures it."""

import contextlib
import json
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Sequence
from typing import Literal

from common import ROOT
from rounds import EVENT_BYTES, WARMUP_SECONDS, Case, Comparison, Process, Run, find_ports

# Aeron is warm when its JIT compilers use less than this share of its CPU time.
COMPILER_SHARE_MAX = 0.02
PORTS_PER_MEMBER = 5  # As in Node.java.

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


def compile_java(comparison: Comparison) -> None:
    sources = sorted((ROOT / "perf/aeron").glob("*.java"))
    command = ["javac", "-proc:none", "-cp", comparison.args.aeron, "-d", comparison.directory / "classes", *sources]
    with comparison.start("javac", command, comparison.cores) as javac:
        javac.read_all()
        if javac.popen.returncode:
            error = javac.first_error().rpartition("error: ")[2]
            sys.exit(
                f"cannot compile perf/aeron with the class path '{comparison.args.aeron}': {error}. "
                "It needs Agrona, and Aeron 1.54 with driver, archive and cluster"
            )


class Aeron:
    """An Aeron cluster and its load. They warm up once, and are suspended between their turns."""

    def __init__(
        self,
        comparison: Comparison,
        stack: contextlib.ExitStack,
        node_cores: Sequence[int],
        sync_level: int,
        transport: Literal["udp", "ipc"] = "udp",
    ) -> None:
        """`node_cores` has the core of each node, the leader's first."""
        self.comparison, self.node_cores = comparison, node_cores
        members = len(node_cores)
        data = stack.enter_context(tempfile.TemporaryDirectory(dir=comparison.directory))
        buffers = stack.enter_context(tempfile.TemporaryDirectory(prefix="tercet-perf-", dir="/dev/shm"))
        port = find_ports(members * PORTS_PER_MEMBER + 1, socket.SOCK_DGRAM)
        load_port = port + members * PORTS_PER_MEMBER
        java = ["java", *JVM_OPTIONS, *(f"-D{name}={value}" for name, value in AERON_SETTINGS.items())]
        java += ["-cp", f"{comparison.directory / 'classes'}:{comparison.args.aeron}"]

        def start(name: str, *arguments: object) -> Process:
            return stack.enter_context(comparison.start(name, [*java, *arguments], comparison.cores))

        def start_node(i: int) -> Process:
            idle = "yield" if node_cores[i] == comparison.load_core else "spin"
            places = f"{data}/{i}", f"{buffers}/{i}"
            return start(f"Aeron's node {i}", "Node", i, members, port, *places, sync_level, transport, idle)

        self.nodes = [start_node(i) for i in range(members)]
        for node in self.nodes:
            node.read_line("started")
        load_driver = f"{buffers}/0" if transport == "ipc" else f"{buffers}/load"
        self.load = start("Aeron's load", "Load", members, port, load_port, load_driver, EVENT_BYTES, transport)
        self.processes = [*self.nodes, self.load]
        comparison.aeron_version = self.load.read_line("ready").split()[1]
        for node in self.nodes:
            node.read_line("ready")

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
        """Repeats the cases until the JIT compilers have almost nothing left to do, twice in a row. Then pins all threads."""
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
        for node, core in zip(self.nodes, self.node_cores, strict=True):
            node.pin(core)
        self.load.pin(self.comparison.load_core)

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
