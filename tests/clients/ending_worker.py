"""A worker of `multiprocessing` that ends with an open client. The argument is the name of its function."""

import multiprocessing
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import tercet

KEPT: list[object] = []


def wait_until_node_is_frozen() -> None:
    print(flush=True)
    os.read(0, 1)


def publisher() -> None:
    client = tercet.Cluster(timeout=3).publisher()
    KEPT.append(client)
    wait_until_node_is_frozen()
    client.send("workers", "1")


def without_imports() -> None:
    tercet.Cluster()
    # As after a change to a user who can't read the package.
    sys.meta_path.clear()
    publisher()


def thread() -> None:
    def publish_late() -> None:
        threading.main_thread().join()
        publisher()

    threading.Thread(target=publish_late, daemon=False).start()


def executor() -> None:
    ThreadPoolExecutor().submit(publisher)


def consumer() -> None:
    client = tercet.Cluster().consumer("workers", "workers")
    KEPT.append(client)
    attempt = client.begin()
    assert attempt
    _, outputs = attempt
    wait_until_node_is_frozen()
    outputs.send("worked", "1")
    client.commit(outputs)


worker = multiprocessing.get_context("fork").Process(target=globals()[sys.argv[1]])
# A pool replaces its workers from a daemon thread.
starter = threading.Thread(target=worker.start, daemon=True)
starter.start()
starter.join()
