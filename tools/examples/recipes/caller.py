"""The caller of the recipe for request and reply in `docs/RECIPES.md`."""

import logging
import queue
import re
import threading
import time

import tercet

REQUESTS = "requests"
REPLIES = "replies"
DONE = "desk.done"
# The row "expiry" of this table has the highest expiry of all deleted ids.
FORGOTTEN = "desk.forgotten"

Inbox = queue.SimpleQueue[bytes | Exception]


class Failed(Exception):
    """The worker has refused the request."""


class IdReused(Exception):
    """The id belongs to a request with another body."""


class Forgotten(Exception):
    """The id has expired, or its reply was deleted. The request may have been executed."""


def check_request(id: bytes, body: bytes) -> int:
    """Returns the expiry."""
    fields = re.fullmatch(rb"[A-Za-z0-9_./-]{1,200}@([0-9]{1,10})", id)
    if not fields or int(fields[1]) >= 2**32:
        raise ValueError("bad id: use NAME@UNIX_SECONDS, with 1 to 200 of A-Z a-z 0-9 _ . / - as the name")
    if len(body) > 65_536:
        raise ValueError("the request has over 64 KiB; send less")
    return int(fields[1])


def parse_mark(row: tercet.Row | None) -> int:
    """Ids that expire up to the mark may have been deleted. If the row is not a number, that holds for all ids."""
    if row is None:
        return 0
    return int(row.value) if row.value.isdigit() else 2**32


def parse_reply(row: bytes, body: bytes) -> bytes:
    if not row:
        raise Forgotten("the reply was deleted or too large; look for the result in your own records")
    request = b"%d:%b" % (len(body), body)
    if not row.startswith(request):
        raise IdReused("another request has this id; use a new id")
    outcome = row.removeprefix(request)
    if outcome.startswith(b"-"):
        raise Failed(outcome[1:].decode())
    return outcome[1:]


class Caller:
    def __init__(self, timeout: float) -> None:
        self.timeout = timeout
        cluster = tercet.Cluster(timeout=timeout)
        self.publisher = cluster.publisher()
        self.done = cluster.table(DONE)
        self.forgotten = cluster.table(FORGOTTEN)
        self.stored_replies = cluster.table(REPLIES)
        self.replies = cluster.subscribe(REPLIES, start="latest")
        self.waiting: dict[Inbox, bytes] = {}
        self.failure: Exception | None = None
        self.reader = threading.Thread(target=self.read_replies, daemon=True)
        self.reader.start()

    def request(self, id: str, body: bytes) -> bytes:
        """Returns the reply. A repetition with the same id returns the same reply."""
        inbox = Inbox()
        # The call listens before it reads the tables, so it can't miss the reply.
        self.waiting[inbox] = id.encode()
        try:
            return parse_reply(self.fetch_reply(id.encode(), body, inbox), body)
        except queue.Empty:
            raise TimeoutError("no reply yet; repeat with the same id") from None
        except tercet.Error as error:
            if error.is_temporary:
                raise TimeoutError("the cluster doesn't answer; repeat with the same id") from error
            raise
        finally:
            del self.waiting[inbox]

    def fetch_reply(self, id: bytes, body: bytes, inbox: Inbox) -> bytes:
        """Returns no bytes for a deleted row."""
        deadline = time.monotonic() + self.timeout
        expiry = check_request(id, body)
        if self.failure:
            raise self.failure
        if self.done.get(id) is not None:
            row = self.stored_replies.get(id)
            return b"" if row is None else row.value
        if expiry <= time.time() or expiry <= parse_mark(self.forgotten.get("expiry")):
            raise Forgotten("the id has expired; look for the result in your own records")
        self.publisher.publish(REQUESTS, body, key=id)
        reply = inbox.get(timeout=max(0, deadline - time.monotonic()))
        if isinstance(reply, Exception):
            raise reply
        return reply

    def read_replies(self) -> None:
        while self.failure is None:
            try:
                for event in self.replies:
                    for inbox, id in self.waiting.copy().items():
                        if id == event.key:
                            inbox.put(event.body)
                self.failure = RuntimeError("the caller is closed")
            except tercet.Unavailable as error:
                logging.getLogger(__name__).warning("cannot read replies: %s", error)
            except tercet.Error as error:
                self.failure = error
        for inbox in self.waiting.copy():
            inbox.put(self.failure)

    def close(self) -> None:
        self.replies.stop()
        self.reader.join()
        self.publisher.close()
