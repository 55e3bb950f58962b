"""A job that succeeds once a day, on one of several machines.

Let cron run `tercet lock backup -- python3 daily.py` on each machine. The lock alone is not enough: the second machine
would get it after the first, and repeat the backup. So a row records the last day on which the backup succeeded.

Days begin at midnight UTC. If a machine fails between the backup and the put, the next machine repeats the backup.
"""

import subprocess
import time

import tercet

PERIOD = 24 * 3600

runs = tercet.Cluster().table("last-runs")
day = int(time.time()) // PERIOD * PERIOD
last = runs.get("backup")
if last and int(last.value) > day:
    raise SystemExit("the last backup is in the future; check the clocks, then delete its row in last-runs")
if last is None or int(last.value) < day:
    subprocess.run(["./backup"], check=True)
    runs.put("backup", str(day))
