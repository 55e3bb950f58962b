"""A consumer that matches limit orders by price, and then by time. `docs/RECIPES.md` explains it."""

import json
import re
from typing import Any

import tercet

# Everything that the matcher writes has this name, so a matcher with another name can't disturb it.
NAME = "matcher"
TABLE = f"{NAME}.books"
RESULTS = f"{NAME}.results"
DUE = f"{NAME}.due"
# A new matcher begins at this offset, and fails if retention has deleted orders. "earliest" would skip such orders.
FIRST_OFFSET = 1

OUTPUTS_MAX = 64
# The rest of 1 MiB is for topics, keys, attributes and the timer.
BYTES_MAX = 1_000_000
# A full row must leave space for the fills of an order that trades with it.
ROW_BYTES_MAX = 250_000

ORDER = rb"(buy|sell) ([1-9]\d{0,8}) at ([1-9]\d{0,8}) for ([1-9]\d{0,6})"
PLACE = rb"(buy|sell) (\d{1,9}) (\d{1,19})"

Json = dict[str, Any]


class Book:
    """The book of one symbol. Changes stay in memory until `write`."""

    def __init__(self, event: tercet.Event, outputs: tercet.Outputs) -> None:
        self.symbol = event.key.decode()
        self.outputs = outputs
        self.head: Json = json.loads(outputs.get(TABLE, self.symbol) or '{"offset": 0, "buy": [], "sell": []}')
        if event.offset <= self.head["offset"]:
            raise tercet.Reject("the book is newer than this event, which was handled or skipped before")
        self.head["offset"] = event.offset
        self.first_head = self.head.copy()
        self.changed: dict[str, str] = {}

    def discard_changes(self) -> None:
        self.head = self.first_head.copy()
        self.changed = {}

    def read_level(self, side: str, price: int) -> list[Json]:
        key = f"{self.symbol}|{side}|{price}"
        return list(json.loads(self.changed.get(key) or self.outputs.get(TABLE, key) or "[]"))

    def set_level(self, side: str, price: int, orders: list[Json]) -> None:
        self.changed[f"{self.symbol}|{side}|{price}"] = json.dumps(orders)
        prices = set(self.head[side])
        # The best price comes first.
        self.head[side] = sorted(prices | {price} if orders else prices - {price}, reverse=side == "buy")

    def rows(self) -> dict[str, str]:
        return {self.symbol: json.dumps(self.head), **self.changed}

    def write(self) -> None:
        for key, value in self.rows().items():
            if value == "[]":
                self.outputs.delete(TABLE, key)
            else:
                self.outputs.put(TABLE, key, value)


def match(book: Book, side: str, quantity: int, limit: int, now_ns: int) -> Json:
    other = "sell" if side == "buy" else "buy"
    fills = []
    for price in book.head[other]:
        crosses = price <= limit if side == "buy" else price >= limit
        # With this many changed levels, the order will be refused anyway.
        if quantity == 0 or not crosses or len(book.changed) == OUTPUTS_MAX:
            break
        makers = book.read_level(other, price)
        # Expired orders are left to their timers, so they cost this order no outputs.
        valid = [maker for maker in makers if maker["until_ns"] > now_ns]
        if not valid:
            continue
        for maker in valid:
            if traded := min(quantity, maker["open"]):
                fills.append({"maker": maker["order"], "price": price, "quantity": traded})
                maker["open"] -= traded
                quantity -= traded
        book.set_level(other, price, [maker for maker in makers if maker["open"]])
    return {"fills": fills, "open": quantity}


def find_exceeded_limit(book: Book, result: Json) -> str | None:
    sizes = [len(value) for value in book.rows().values()]
    timers = 1 if result["open"] else 0
    if len(sizes) + timers + 1 > OUTPUTS_MAX:
        return "too many price levels; split the order"
    if max(sizes) > ROW_BYTES_MAX:
        return "the book is full at this price; try again later"
    if sum(sizes) + len(json.dumps(result)) > BYTES_MAX:
        return "too many fills; split the order"
    return None


def place(book: Book, event: tercet.Event, outputs: tercet.Outputs) -> Json:
    if not (fields := re.fullmatch(ORDER, event.body)):
        raise tercet.Reject("expected: buy|sell QUANTITY at PRICE for SECONDS")
    side = fields[1].decode()
    quantity = int(fields[2])
    price = int(fields[3])
    seconds = int(fields[4])

    result = {"order": event.offset, **match(book, side, quantity, price, event.written_ns)}
    if result["open"]:
        rest = {"order": event.offset, "open": result["open"], "until_ns": event.written_ns + seconds * 10**9}
        book.set_level(side, price, [*book.read_level(side, price), rest])
    if reason := find_exceeded_limit(book, result):
        book.discard_changes()
        return {"order": event.offset, "refused": reason}

    if result["open"]:
        outputs.send_later(DUE, f"{side} {price} {event.offset}", after=seconds, key=event.key)
    return result


def remove(book: Book, event: tercet.Event) -> Json | None:
    """Handles a cancel or a timer. It only shrinks two rows, so it exceeds no limit."""
    if not (fields := re.fullmatch(PLACE, event.body)):
        raise tercet.Reject("expected: buy|sell PRICE ORDER")
    side = fields[1].decode()
    price = int(fields[2])
    number = int(fields[3])
    is_timer = event.topic == DUE

    orders = book.read_level(side, price)
    found = next((order for order in orders if order["order"] == number), None)
    if not is_timer and (found is None or found["until_ns"] <= event.written_ns):
        return {"not_cancelled": number, "reason": f"no such open {side} order at {price}"}
    if found is None:
        return None
    book.set_level(side, price, [order for order in orders if order is not found])
    return {"expired": [number]} if is_timer else {"cancelled": number}


def handle(event: tercet.Event, outputs: tercet.Outputs) -> None:
    if not re.fullmatch(rb"[A-Z0-9.]{1,16}", event.key):
        raise tercet.Reject("expected a symbol as the key, such as ACME")
    if "tercet.dead_letter" in dict(event.attributes):
        raise tercet.Reject("a retried event could act twice; look for the result of the original")
    book = Book(event, outputs)
    result = place(book, event, outputs) if event.topic == "book.order" else remove(book, event)
    # An unchanged book stores the offset too, so that no event gets a second result.
    book.write()
    if result:
        outputs.send(RESULTS, json.dumps(result), key=event.key, attributes={"request": b"%d" % event.offset})


def main() -> None:
    cluster = tercet.Cluster(retry_forever=True)
    topics = ["book.order", "book.cancel", DUE]
    # Without a limit of attempts, crashes never make the matcher skip an order or a cancel.
    cluster.shared_consumer(NAME, topics, start=FIRST_OFFSET, state=TABLE, attempts=0).run(handle)


if __name__ == "__main__":
    main()
