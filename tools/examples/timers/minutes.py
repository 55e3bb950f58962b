"""A job for every minute: each run sets the timer for the next run.

After an outage, the program writes one report, and skips the missed minutes. A row holds the minute of the last
report, so a copy that takes over doesn't repeat that report. If the row is more than a minute ahead, the program
assumes that a clock was wrong, and overwrites the row.

The outer loop publishes the first event. It publishes another if none comes for two minutes, for example after
`tercet consumer reset`. Extra events do no harm, because a new timer replaces the waiting timer with the same name.
"""

import time

import tercet

PERIOD = 60


def report(outputs: tercet.Outputs) -> None:
    now = time.time()
    minute = int(now) // PERIOD * PERIOD
    last = int(outputs.get("last-report", "minute") or 0)
    # Write no report if this minute has one, or if a copy with a faster clock has already reported the next minute.
    if last not in (minute, minute + PERIOD):
        outputs.put("last-report", "minute", str(minute))
        outputs.send("reports", str(minute))
    outputs.send_later("minutes", "", after=minute + PERIOD - now, name="report")


cluster = tercet.Cluster(retry_forever=True)
consumer = cluster.consumer("reporter", "minutes", state="last-report")
with cluster.publisher() as publisher:
    while True:
        publisher.publish("minutes", "")
        while attempt := consumer.begin(timeout=2 * PERIOD):
            _, outputs = attempt
            report(outputs)
            consumer.commit(outputs)
