"""A shared consumer that keeps its state in a table."""

import tercet


def check(order: tercet.Event, outputs: tercet.Outputs) -> None:
    position = int(outputs.get("positions", order.key) or 0) + int(order.body)
    if abs(position) <= 1000:
        outputs.put("positions", order.key, str(position))  # written together with the fill
        outputs.send("fills", order.body)


tercet.Cluster().shared_consumer("risk", "orders", state="positions").run(check)
