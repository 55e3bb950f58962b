"""A consumer under gevent. Install `gunicorn[gevent]`, and run `gunicorn --worker-class gevent shop:app`.

A real program also handles `tercet.Unavailable`.
"""

from collections.abc import Callable
from typing import Any
from wsgiref.types import StartResponse, WSGIEnvironment

import gevent
import tercet

latest = {"order": b"none"}


def call(function: Callable[..., Any], *arguments: object) -> Any:
    return gevent.get_hub().threadpool.apply(function, arguments)


def consume() -> None:
    orders = call(tercet.Cluster().shared_consumer, "shop", "orders.*")
    while True:
        # Wait for at most 1 s, so that this call doesn't block gunicorn's shutdown.
        if attempt := call(orders.begin, 1.0):
            order, outputs = attempt
            latest["order"] = order.body
            call(orders.commit, outputs)


def app(request: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [latest["order"]]


gevent.spawn(consume)
