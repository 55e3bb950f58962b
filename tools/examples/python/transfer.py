"""Publishes an event with an id, and queries the service `ledger`. A second run stores nothing."""

import tercet

cluster = tercet.Cluster()
with cluster.publisher("bank") as publisher:
    ack = publisher.publish("transfers", "alice bob 20", id="bank/alice/8e03")
if ack.is_duplicate:
    print("already stored")
print(cluster.query("ledger", "bob", ack.offset))  # includes this transfer
print(cluster.query("ledger", "alice"))  # includes all acknowledged events
