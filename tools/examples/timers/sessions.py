"""Sessions that end after 30 minutes without a request.

Each request puts the row again, which restarts its expiry. The condition `if_row` keeps a slow request from reviving a
session that has just ended.
"""

import contextlib

import tercet

IDLE = 1800
sessions = tercet.Cluster().table("sessions")


def find_user(token: str) -> bytes | None:
    row = sessions.get(token)
    if row:
        with contextlib.suppress(tercet.Conflict):  # another request was faster
            sessions.put(token, row.value, if_row=row, expire=IDLE)
    return row.value if row else None


changes = sessions.watch()
sessions.put("c0ffee", "alice", expire=IDLE)
print(find_user("c0ffee"))
print(next(change.key for change in changes if change.is_expiry), "has timed out")
