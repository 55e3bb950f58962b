"""Each worker of a `multiprocessing` pool opens its own publisher."""

import multiprocessing

import tercet


def simulate(cluster: tercet.Cluster, seed: int) -> None:
    with cluster.publisher(f"simulation-{seed}") as publisher:
        publisher.send_many("results", (f"{seed}: {step * seed}" for step in range(1000)))


if __name__ == "__main__":
    cluster = tercet.Cluster()
    with multiprocessing.Pool() as pool:
        pool.starmap(simulate, [(cluster, seed) for seed in range(1, 9)])
