"""Orders that expire: each order gets exactly one result, `filled` or `expired`.

For a new order, the handler stores the deadline in the table `open-orders`, and sets a timer. The fill or the timer's
event closes the order, and deletes the row. A later event for that order finds no row, and is ignored.

The handler uses the time at which the leader wrote each event, so the nodes need synchronized clocks. A fill that was
written after the deadline gives `expired`, even if the timer has not fired yet.

Publish orders and fills with the order's number as their `key`. If your shop can send an order twice, give the order
an id. Up to 64 copies of this program can share the work.
"""

import tercet

LIFETIME = 30


def handle(event: tercet.Event, outputs: tercet.Outputs) -> None:
    order = event.key
    written = event.written_ns / 1e9
    if deadline := outputs.get("open-orders", order):
        is_due = event.topic == "orders.due" and event.body == deadline
        has_expired = is_due or written >= float(deadline)
        if not has_expired and event.topic != "orders.fill":
            return
        outputs.delete("open-orders", order)
        outputs.cancel("orders.due", order)
        outputs.send("expired" if has_expired else "filled", order)
    if event.topic == "orders.new":
        end = str(written + LIFETIME)
        outputs.put("open-orders", order, end)
        outputs.send_later("orders.due", end, after=LIFETIME, name=order, key=order)


cluster = tercet.Cluster(retry_forever=True)
# If an operator has reset this consumer, it may have missed the event of a timer.
# So at startup, publish one event for each open order. The handler closes the order if it is overdue.
with cluster.publisher() as publisher:
    for row in cluster.table("open-orders").list():
        publisher.send("orders.due", "", key=row.key)
cluster.shared_consumer("expiry", ["orders.new", "orders.fill", "orders.due"], state="open-orders").run(handle)
