"""A consumer that waits through an outage of any length."""

import signal

import tercet


def check_limit(order: tercet.Event, outputs: tercet.Outputs) -> None:
    try:
        amount = float(order.body)
    except ValueError as error:
        raise tercet.Reject("the order is not a number") from error
    if amount > 1_000_000:
        outputs.send("alarms", order.body)


orders = tercet.Cluster(retry_forever=True).consumer("limits", "orders.*")
signal.signal(signal.SIGTERM, lambda *_: orders.stop())
orders.run(check_limit)
