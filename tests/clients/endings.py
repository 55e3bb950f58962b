"""Programs that end, or fork, while their clients work. `python_programs.rs` starts the node."""

import contextlib
import os
import signal
import subprocess
import sys
import time
import unittest
from pathlib import Path

import tercet

CLUSTER = tercet.Cluster()

# The interpreter ends while daemon threads are in the package.
DAEMONS = """
import logging, threading, time, tercet
cluster = tercet.Cluster()
class Slow(logging.Handler):
    def emit(self, record):
        time.sleep(0.01)
logging.getLogger("tercet").addHandler(Slow())
class Handler:
    @property
    def __signature__(self):
        time.sleep(0.01)
        raise TypeError
def warn():
    while True:
        cluster.subscribe("orders.>").close()
def start(consumer):
    while True:
        try:
            consumer.run(Handler())
        except TypeError:
            pass
def attributes():
    time.sleep(0.01)
    yield "a", "b"
def publish(publisher):
    while True:
        publisher.send("daemon", "x", attributes=attributes())
threading.Thread(target=publish, args=[cluster.publisher()], daemon=True).start()
threading.Thread(target=warn, daemon=True).start()
threading.Thread(target=start, args=[cluster.consumer("daemon", "none")], daemon=True).start()
time.sleep(0.1)
"""

# Only a type checker knows the handler's types.
HIDDEN_TYPES = """
import tercet as package
cluster = package.Cluster()
consumer = cluster.consumer("typed", "typed")
def handle(event: tercet.Event, outputs: tercet.Outputs) -> None:
    consumer.stop()
cluster.publisher().publish("typed", "x")
consumer.run(handle)
"""

SCRIPT = """
import sys, tercet
publisher = tercet.Cluster().publisher()
print(flush=True)
sys.stdin.readline()
publisher.send("script", "last")
"""


def count_connections() -> int:
    """The node's established connections."""
    port = int(os.environ["TERCET_SERVERS"].rpartition(":")[2])
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    return sum(row[1].endswith(f":{port:04X}") and row[3] == "01" for row in rows)


class Endings(unittest.TestCase):
    def run_program(self, text: str) -> None:
        program = subprocess.run([sys.executable, "-c", text], capture_output=True, text=True, check=False)
        self.assertEqual(program.returncode, 0, program.stderr)

    def test_daemon_threads_cause_no_crash(self) -> None:
        for _ in range(5):
            self.run_program(DAEMONS)

    def test_handler_needs_no_types(self) -> None:
        future = "" if sys.version_info >= (3, 14) else "from __future__ import annotations"
        self.run_program(future + HIDDEN_TYPES)

    def test_script_waits_for_its_last_event(self) -> None:
        node = int(os.environ["NODE_PID"])
        with subprocess.Popen([sys.executable, "-c", SCRIPT], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as script:
            assert script.stdout
            script.stdout.readline()
            os.kill(node, signal.SIGSTOP)
            # Its threads stop one after the other.
            while not all(") T " in stat.read_text() for stat in Path(f"/proc/{node}/task").glob("*/stat")):
                time.sleep(0.001)
            try:
                self.assertRaises(subprocess.TimeoutExpired, script.communicate, b"\n", timeout=2)
            finally:
                os.kill(node, signal.SIGCONT)
        self.assertEqual(script.returncode, 0)
        self.assertEqual([event.body for event in CLUSTER.subscribe("script", until_end=True)], [b"last"])

    def test_close_frees_connections_despite_a_fork(self) -> None:
        publishers = [CLUSTER.publisher() for _ in range(10)]
        opened = count_connections()
        child = os.fork()
        if child == 0:
            signal.pause()
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(os.waitpid, child, 0)
            cleanup.callback(os.kill, child, signal.SIGKILL)
            for publisher in publishers:
                publisher.close()
            deadline = time.monotonic() + 30
            while count_connections() > opened - len(publishers):
                self.assertLess(time.monotonic(), deadline, "the connections stay open")
                time.sleep(0.01)


if __name__ == "__main__":
    unittest.main()
