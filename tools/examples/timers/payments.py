"""Retries that don't delay other events.

While a consumer retries an event, later events wait. To let them pass, this handler publishes a failed payment again
with a delay. After the last delay, the payment becomes a dead letter.
"""

import subprocess

import tercet

DELAYS = [1, 10, 60]


def pay(payment: tercet.Event, outputs: tercet.Outputs) -> None:
    retries = int(dict(payment.attributes).get("retries", 0))
    # The outputs get the payment's key, so that `tercet topic erase --key` can delete them too.
    attributes = {"key": payment.key} if payment.key else {}
    if subprocess.run(["./charge"], input=payment.body, check=False).returncode == 0:
        outputs.send("paid", payment.body, attributes=attributes)
    elif retries < len(DELAYS):
        attributes["retries"] = b"%d" % (retries + 1)
        outputs.send_later("payments", payment.body, after=DELAYS[retries], attributes=attributes)
    else:
        raise tercet.Reject("the bank has refused it four times")


tercet.Cluster(retry_forever=True).consumer("payer", "payments").run(pay)
