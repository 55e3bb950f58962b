"""Prints the role of each node, and how far each consumer is behind."""

import tercet

cluster = tercet.Cluster()
for server, node in cluster.status().items():
    print(server, node if isinstance(node, tercet.Error) else node.role)
for consumer in cluster.consumers():
    print(
        f"{consumer.name} is {consumer.events_behind} events behind; its oldest event has waited for {consumer.time_waiting}"
    )
