"""Compares one node of Tercet and of Aeron Cluster, without a flush. The node and the client have one core each."""

import contextlib
from collections.abc import Callable
from functools import partial

from peer_aeron import Aeron
from rounds import AERON, PARK, SPIN, Case, Comparison, Run, format_table
from summary import REPLY

ECHO, AERON_IPC, SHARED_MEMORY = "a bare TCP echo", "Aeron Cluster over IPC", "Tercet, shared memory"
SPIN_REPLY, SHARED_MEMORY_REPLY = SPIN + REPLY, SHARED_MEMORY + REPLY
# The ratios below a table: the two systems, and the name of the second in that row.
# Shared memory has no ratio to Aeron over UDP, which would compare the transports instead of the systems.
SOCKET_RATIOS = [(SPIN_REPLY, AERON, "Aeron"), (SPIN, ECHO, "a TCP echo")]
SHARED_MEMORY_RATIOS = [
    (SHARED_MEMORY_REPLY, AERON_IPC, "Aeron over IPC"),
    (SHARED_MEMORY, SPIN, "Tercet over TCP"),
    (SHARED_MEMORY, ECHO, "a TCP echo"),
]
CASES = [
    Case("one in flight", 0),
    Case("10,000/s", 10_000),
    Case("100,000/s", 100_000),
    Case("to a subscriber, 10,000/s", 10_000, has_subscriber=True),
]


def measure_one_node(comparison: Comparison) -> None:
    options = ["--spin", "--nodes", "1", "--durability", "memory", "--node-cores", str(comparison.node_core)]
    bench = [comparison.args.programs / "tercet", "bench", "--json", *options]
    yardstick = [comparison.args.programs / "tercet-lab", "yardstick", *options]
    with contextlib.ExitStack() as stack:
        aeron = Aeron(comparison, stack, [comparison.node_core], sync_level=0)
        aeron.warm_up(CASES)
        aeron_ipc = Aeron(comparison, stack, [comparison.node_core], sync_level=0, transport="ipc")
        aeron_ipc.warm_up(CASES)
        systems: dict[str, Callable[[Case], Run]] = {
            ECHO: partial(comparison.measure, yardstick, cores=comparison.cores),
            AERON: aeron.measure,
            SPIN: partial(comparison.measure, bench, cores=comparison.cores, TERCET_THREADS_IDLE="spin"),
            SPIN_REPLY: partial(
                comparison.measure, [*bench, "--call"], cores=comparison.cores, TERCET_THREADS_IDLE="spin"
            ),
            PARK: partial(comparison.measure, bench, cores=comparison.cores, TERCET_THREADS_IDLE="park"),
            AERON_IPC: aeron_ipc.measure,
            SHARED_MEMORY: partial(
                comparison.measure, [*bench, "--shared-memory"], cores=comparison.cores, TERCET_THREADS_IDLE="spin"
            ),
            SHARED_MEMORY_REPLY: partial(
                comparison.measure,
                [*bench, "--shared-memory", "--call"],
                cores=comparison.cores,
                TERCET_THREADS_IDLE="spin",
            ),
        }
        runs = comparison.alternate(
            "one node",
            {(name, case.title): partial(run, case) for name, run in systems.items() for case in CASES},
        )
    columns = [case.title for case in CASES]
    tables = list(format_table("one node", columns, runs, [ECHO, AERON, SPIN_REPLY, SPIN, PARK], SOCKET_RATIOS))
    rows = [AERON_IPC, SHARED_MEMORY_REPLY, SHARED_MEMORY]
    tables += format_table("one node, shared memory", columns, runs, rows, SHARED_MEMORY_RATIOS)
    comparison.report("aeron-one-node", tables)
