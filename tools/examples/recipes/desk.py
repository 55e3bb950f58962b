"""The worker of the recipe for request and reply in `docs/RECIPES.md`."""

import contextlib
import logging
import re
import time
from datetime import UTC, datetime

import tercet
from caller import DONE, FORGOTTEN, REPLIES, REQUESTS, check_request, parse_mark

FORGET = "desk.forget"
# A caller can fetch its reply for this many seconds after the expiry.
GRACE = 300
REPLY_BYTES_MAX = 1_000_000


def execute(id: bytes, body: bytes) -> bytes:
    """Your work. `Reject` refuses the request for good. After another exception, the worker retries later."""
    if not re.fullmatch(rb"[0-9]{1,9}", body):
        raise tercet.Reject("expected a quantity")
    return b"accepted %d at %d" % (int(body), time.time_ns())


class Desk:
    def __init__(self, forgotten: tercet.Table) -> None:
        self.forgotten = forgotten
        # Covers all ids that were deleted in this worker's partitions. None: it must be read.
        self.mark: int | None = None

    def handle(self, event: tercet.Event, outputs: tercet.Outputs) -> None:
        if outputs.is_takeover:
            self.mark = None
        id = event.key
        try:
            expiry = check_request(id, event.body)
        except ValueError as error:
            raise tercet.Reject(str(error)) from None
        if event.topic == FORGET:
            self.forget(event, expiry, outputs)
            return
        if outputs.get(DONE, id) is not None:
            return
        if self.mark is None:
            self.mark = parse_mark(self.forgotten.get("expiry"))
        # The reads can wait through an outage, so the clock is read after them.
        if expiry <= self.mark or seconds_left(event, expiry) <= 0:
            raise tercet.Reject("the id has expired; look for the result in your own records")

        # Rows of a state can't expire, so a timer deletes the id. This call can fail, so it comes before the work.
        end = datetime.fromtimestamp(expiry + GRACE, UTC)
        outputs.send_later(FORGET, "", at=end, name=id, key=id)
        try:
            outcome = b"+" + execute(id, event.body)
        except tercet.Reject as refusal:
            outcome = b"-" + str(refusal).encode()
        except Exception:
            logging.getLogger(__name__).exception("request %r has failed, and will be retried", id)
            retry_later(event, expiry, outputs)
            return
        # The copy of the request lets a caller notice a reused id.
        reply = b"%d:%b%b" % (len(event.body), event.body, outcome)
        if len(reply) > REPLY_BYTES_MAX:
            logging.getLogger(__name__).error("the reply to %r is too large, so its caller gets Forgotten", id)
            reply = b""
        outputs.put(REPLIES, id, reply, expire=end)
        outputs.put(DONE, id, "")

    def forget(self, event: tercet.Event, expiry: int, outputs: tercet.Outputs) -> None:
        if seconds_left(event, expiry) > 0:
            outputs.send_later(FORGET, "", after=GRACE, name=event.key, key=event.key)
            return
        # The mark rises before the id is deleted, so no clock can make the request look new.
        while self.mark is None or self.mark < expiry:
            row = self.forgotten.get("expiry")
            self.mark = parse_mark(row)
            if self.mark < expiry:
                with contextlib.suppress(tercet.Conflict):
                    self.forgotten.put("expiry", str(expiry), if_row=row)
        outputs.delete(DONE, event.key)


def seconds_left(event: tercet.Event, expiry: int) -> int:
    # The event's time alone is not enough, because an event can wait for long.
    return expiry - max(time.time_ns(), event.written_ns) // 10**9


def retry_later(event: tercet.Event, expiry: int, outputs: tercet.Outputs) -> None:
    """A retry of the consumer would hold up later requests. With the name, repetitions add no timers."""
    last_pause = dict(event.attributes).get("pause", b"")
    doubled = 2 * int(last_pause) if re.fullmatch(rb"[0-9]{1,9}", last_pause) else 0
    pause = max(1, min(doubled, seconds_left(event, expiry)))
    attributes = {"pause": b"%d" % pause}
    outputs.send_later(REQUESTS, event.body, after=pause, name=event.key, key=event.key, attributes=attributes)


def main() -> None:
    cluster = tercet.Cluster(retry_forever=True)
    requests = cluster.shared_consumer("desk", [REQUESTS, FORGET], state=DONE)
    requests.run(Desk(cluster.table(FORGOTTEN)).handle)


if __name__ == "__main__":
    main()
