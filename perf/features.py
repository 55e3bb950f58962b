"""The cases of the tables of features in `perf/targets`, and the cluster for each."""

import contextlib
import random
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from common import TERCET, measure, run, stopping
from page_cache import locking

NODES = 1, 2, 3
# After this many segments, a log of 128 MiB reuses its files.
SEGMENTS_UNTIL_REUSE = 12
# A virtual disk can stall for a while after the last cluster was deleted.
WARMUP = "6s"


@dataclass(frozen=True)
class Case:
    """`flags` are those of `tercet bench`."""

    flags: str = ""
    has_tls: bool = False


# The percentage for 1,000 timers a second at 65,000 events/s.
TIMERS = "--timers 1.54"
PLAIN = {"plain events": Case()}
SINGLE_FEATURES = PLAIN | {
    "each event has an id": Case("--ids 100"),
    "10 % are kept": Case("--kept 10"),
    "all are kept": Case("--kept 100"),
    "10 % are rows": Case("--rows 10"),
    "all are rows": Case("--rows 100"),
    "1,000 timers a second": Case(TIMERS),
    "a consumer": Case("--consumer"),
    "TLS": Case(has_tls=True),
}
ALL_FEATURES = PLAIN | {"all features": Case(f"--kept 10 --rows 10 --ids 10 {TIMERS} --consumer", has_tls=True)}


def write_settings(directory: Path, node: int, port: int, has_tls: bool) -> Path:
    lines = ['cluster = "features"', f"node_id = {node}", f'data_dir = "{directory}/node-{node}"']
    lines += ["[log]", 'retention_bytes = "128MiB"']
    if has_tls:
        lines += ["[security]", f'tls_cert = "{directory}/certs/node-{node}.pem"']
    for other in NODES:
        lines += ["[[nodes]]", f"id = {other}", f'client = "127.0.0.1:{port + other}"']
        lines += [f'peer = "127.0.0.1:{port + 100 + other}"']
    path = directory / f"node-{node}.toml"
    path.write_text("\n".join(lines) + "\n")
    return path


def list_log_files(directory: Path) -> list[Path]:
    return [path for name in ("seg-*", "free-*", "spare") for path in directory.glob(f"node-*/group-0/{name}")]


def fill(directory: Path, bench: list[object], case: Case) -> None:
    """Writes until the tables of rows and ids are full, and the cluster reuses its files."""
    load = *bench, "--rate", "max", "--warmup", "0s", "--duration", "2s"
    # These come first, because a log needs more files beside large snapshots and checkpoints.
    flags = [word for flag in ("--ids", "--rows") if flag in case.flags for word in (flag, "100")]
    if flags:
        measure(*load, *flags)
    segments = SEGMENTS_UNTIL_REUSE * (2 if flags else 1)
    for _ in range(100):
        if max(int(path.stem[4:], 16) for path in directory.glob("node-*/group-0/seg-*.log")) > segments:
            return
        measure(*load, "--size", "16KiB")
    raise SystemExit("the disk is too slow: no file was reused")


@contextlib.contextmanager
def prepare_case(case: Case, program: Path = TERCET, locks_cache: bool = False) -> Iterator[list[object]]:
    """Starts three nodes of this program, and fills them. Yields the command that measures the case."""
    port = random.randrange(20000, 30000)
    with tempfile.TemporaryDirectory(prefix="tercet-features-") as name, contextlib.ExitStack() as nodes:
        directory = Path(name)
        client: list[object] = ["--servers", ",".join(f"127.0.0.1:{port + node}" for node in NODES)]
        if case.has_tls:
            without_tls = write_settings(directory, 1, port, has_tls=False)
            run(program, "certs", "--output", directory / "certs", "--config", without_tls, capture_output=True)
            client += ["--tls-cert", directory / "certs/node-1.pem"]
        for node in NODES:
            settings = write_settings(directory, node, port, case.has_tls)
            run(program, "format", "--config", settings, capture_output=True)
            quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
            nodes.enter_context(stopping(program, "node", "--config", settings, **quiet))
        run(TERCET, "publish", *client, "--topic", "bench", input="first\n", capture_output=True)
        if "--kept" in case.flags:
            run(TERCET, "topic", "keep", "bench.kept", "--forever", *client, capture_output=True)
        bench = [TERCET, "bench", "--json", *client]
        fill(directory, bench, case)
        if locks_cache:
            nodes.enter_context(locking(list_log_files(directory)))
        yield [*bench, "--warmup", WARMUP, "--random-bodies", *case.flags.split()]
