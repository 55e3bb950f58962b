"""A consumer that stores batches of events in SQLite."""

import signal
import sqlite3

import tercet

database = sqlite3.connect("events.db")
database.execute("CREATE TABLE IF NOT EXISTS events (id INTEGER PRIMARY KEY, body BLOB)")


def insert(batch: list[tuple[tercet.Event, tercet.Outputs]]) -> None:
    with database:  # one transaction; after a crash, some events come again
        database.executemany("INSERT OR IGNORE INTO events VALUES (?, ?)", [(e.offset, e.body) for e, _ in batch])
    for event, outputs in batch:
        outputs.send("stored", event.body)


events = tercet.Cluster().consumer("database", ["alarms", "orders.*"])
signal.signal(signal.SIGTERM, lambda *_: events.stop())
events.run_batch(insert, size=100, wait=0.05)
