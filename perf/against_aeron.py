"""Compares the latency of Tercet, Aeron Cluster and bare TCP, in alternating runs. Prints Markdown tables.

Aeron's client waits for the reply of a service. So each ratio to Aeron uses a row of Tercet that waits for a reply too.
Tercet's other rows wait for the acknowledgement.

The programs for Aeron's side are in perf/aeron. They need JDK 17 or newer, and your own copy of Aeron 1.54.
"""

import argparse
import os
import signal
import sys
import tempfile
from pathlib import Path

from common import TERCET, require
from one_node import measure_one_node
from peer_aeron import compile_java
from replicated import LAYOUTS, measure_layouts
from rounds import STOP_SIGNALS, Comparison


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    add = parser.add_argument
    add("--aeron", required=True, metavar="CLASSPATH", help="Agrona, and Aeron with driver, archive and cluster")
    add("--runs", default=9, type=int, help="number of runs (default: %(default)s)")
    add("--seconds", default=1.5, type=float, help="duration of each run (default: %(default)s)")
    add("--nodes", type=int, choices=(1, 3), help="measure only the part with this many nodes (default: both)")
    add("--layouts", nargs="+", choices=LAYOUTS, default=list(LAYOUTS), help="of several nodes (default: all)")
    add("--previous", nargs="+", default=[], type=Path, metavar="FILE", help="other builds, for several nodes")
    add("--jit-seconds", default=60, type=int, help="longest warm-up of an Aeron cluster (default: %(default)s)")
    add("--programs", default=TERCET.parent, type=Path, metavar="DIR", help="has `tercet` and `tercet-lab`")
    add("--write", action="store_true", help="also write the figures to the pages")
    args = parser.parse_args()
    if min(args.runs, args.jit_seconds) < 1 or not 0.1 <= args.seconds <= 30:
        parser.exit(2, "--runs and --jit-seconds must be at least 1, and --seconds from 0.1 to 30\n")
    args.programs = args.programs.absolute()
    if args.write and args.programs != TERCET.parent:
        parser.exit(2, "--write names the commit of this repository, so it needs this build. Leave out --programs\n")
    if args.write and (args.previous or len(args.layouts) < len(LAYOUTS)):
        parser.exit(2, "--write needs all layouts, and only this build. Leave out --layouts and --previous\n")
    return args


def check_requirements(args: argparse.Namespace) -> None:
    if len(os.sched_getaffinity(0)) < 2:
        sys.exit("only one core is available, but a spinning node and its client need two")
    if args.nodes != 1:
        require(cc="apt-get install gcc")
        if any(LAYOUTS[name].delay_us for name in args.layouts):
            require(ip="apt-get install iproute2")
            if os.geteuid():
                sys.exit("delayed links need a network namespace. Run this as root, or choose other --layouts")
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
        compile_java(comparison)
        if args.nodes != 3:
            measure_one_node(comparison)
        if args.nodes != 1:
            measure_layouts(comparison)
