"""Starts a local cluster under load. All scripts of this directory use it."""

import argparse
import contextlib
import json
import os
import random
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True
ROOT = Path(__file__).resolve().parent.parent
RESULTS = ROOT / "perf/results"
TERCET = ROOT / "target/release/tercet"
# A JSON object of a command.
Result = dict[str, Any]


def options(description: str, rate: str = "65000", seconds: int = 10) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--rate", default=rate, help="events per second, or max")
    parser.add_argument("--size", default=512, type=int, help="bytes of each event")
    parser.add_argument("--seconds", default=seconds, type=int, help="duration of the measurement")
    return parser


def require(**packages: str) -> None:
    """Exits if a command is missing. `packages` maps each command to the command that installs it."""
    packages = {name.replace("_", "-"): how for name, how in packages.items()}
    missing = [f"{name} is missing. Install it: {how}" for name, how in packages.items() if not shutil.which(name)]
    if missing:
        sys.exit("\n".join(missing))


def run(*command: object, **kwargs: Any) -> subprocess.CompletedProcess[str]:
    done = subprocess.run([str(word) for word in command], check=False, text=True, **kwargs)
    if done.returncode:
        sys.exit(f"{command[0]} failed with exit code {done.returncode}. {done.stderr or ''}")
    return done


def measure(*command: object) -> Result:
    """Returns the result of a benchmark, which can be invalid."""
    done = subprocess.run([str(word) for word in command], check=False, capture_output=True, text=True)
    if not done.stdout:
        sys.exit(done.stderr)
    return dict(json.loads(done.stdout))


class Cluster:
    """`pids` maps the name of each node to its process, the leader first. `data` is the directory of the cluster."""

    def __init__(self, servers: str, data: str, dev: int) -> None:
        children = Path(f"/proc/{dev}/task/{dev}/children").read_text().split()
        self.servers, self.data = servers, Path(data)
        nodes = zip(self.status(), children)
        roles = {f"node {node['node_id']} ({node['role']})": int(pid) for node, pid in nodes}
        self.pids = dict(sorted(roles.items(), key=lambda node: "leader" not in node[0]))
        self.leader = next(iter(self.pids.values()))

    def status(self) -> list[Result]:
        status = run(TERCET, "status", "--servers", self.servers, "--json", stdout=subprocess.PIPE)
        return list(json.loads(status.stdout)["nodes"])

    def threads(self) -> dict[str, str]:
        """Maps each thread id to the name of its node."""
        return {task.name: node for node, pid in self.pids.items() for task in Path(f"/proc/{pid}/task").iterdir()}

    def events(self) -> int:
        """Number of committed events."""
        return max(int(node["last_offset"]) for node in self.status())

    def entries(self) -> int:
        """Number of committed entries."""
        return max(int(node["commit_index"]) for node in self.status())


@contextlib.contextmanager
def stopping(*command: object, **kwargs: Any) -> Iterator[subprocess.Popen[str]]:
    """Runs a command in the background, and stops it at the end."""
    process = subprocess.Popen([str(word) for word in command], text=True, **kwargs)
    try:
        yield process
    finally:
        process.terminate()
        process.wait()


@contextlib.contextmanager
def local_cluster(settings: dict[str, str] | None = None, program: Path = TERCET, nodes: int = 3) -> Iterator[Cluster]:
    """Nodes on this machine, with their data in a temporary directory. `settings` are variables `TERCET_...`."""
    variables = {"LOG": "error"} | (settings or {})
    environment = os.environ | {f"TERCET_{name}": text for name, text in variables.items()}
    if not program.exists():
        sys.exit(f"{program} is missing. Build it: cargo build --release")
    port = random.randrange(20000, 30000)
    with stopping(
        program, "dev", "--nodes", nodes, "--base-port", port, stdout=subprocess.PIPE, env=environment
    ) as dev:
        assert dev.stdout
        ready = re.fullmatch(r"cluster is ready: (\S+) \(data in (.*)\)\n", dev.stdout.readline())
        if not ready:
            sys.exit("the cluster did not start")
        yield Cluster(ready[1], ready[2], dev.pid)


@contextlib.contextmanager
def cluster_under_load(args: argparse.Namespace) -> Iterator[Cluster]:
    """A local cluster, and `tercet bench` with the options of the script."""
    with local_cluster() as cluster, stopping(
            TERCET, "bench", "--servers", cluster.servers, "--rate", args.rate, "--size", args.size,
            "--duration", "1h", stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as bench:  # fmt: skip
        time.sleep(2)  # The first seconds differ: new files, cold caches.
        if bench.poll() is None:
            yield cluster
        if bench.poll() is not None:
            sys.exit(f"the load ended too early. {bench.communicate()[1]}")


def samples(recording: Path) -> Iterator[tuple[str, float, str, list[str]]]:
    """Yields thread id, time, event and stack (thread name first) of each sample of `perf record`. Deletes the file."""
    script = run("perf", "script", "-i", recording, "--no-inline", "--show-switch-events",
                 "-F", "comm,tid,time,event,ip,sym", capture_output=True).stdout  # fmt: skip
    recording.unlink()
    for sample in filter(None, re.split(r"\n+(?=\S)", script.strip())):
        head, *frames = sample.splitlines()
        thread, tid, seconds, event = head.split(maxsplit=3)
        names = [frame.split(maxsplit=1)[1].replace(";", ",") for frame in frames]
        yield tid, float(seconds[:-1]), event, [thread, *reversed(names)]
