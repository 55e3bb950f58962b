"""Several threads share one publisher."""

from concurrent.futures import ThreadPoolExecutor

import tercet

publisher = tercet.Cluster().publisher("web")


def accept(request: int) -> int | None:
    return publisher.publish("requests", str(request)).offset


with publisher, ThreadPoolExecutor() as threads:
    for offset in threads.map(accept, range(100)):
        print(offset)
