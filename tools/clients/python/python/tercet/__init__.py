"""A client of the Tercet event log. The calls that wait let other threads run, and Ctrl-C ends them."""

# A worker may be unable to read `_workers` later, for example after it has changed its user.
from . import _async_calls, _failed_calls, _loops, _workers  # noqa: F401
from ._errors import (
    BadInput,
    Conflict,
    DataLoss,
    Error,
    IdReused,
    LimitReached,
    NotAcknowledged,
    NotFound,
    PublisherEnded,
    Refused,
    Reject,
    Rejected,
    ReplyForgotten,
    SequenceReused,
    SystemFailure,
    Unavailable,
)
from ._tercet import (
    Ack,
    Caller,
    Change,
    Cluster,
    Committed,
    Consumer,
    ConsumerStatus,
    Event,
    Lock,
    NodeStatus,
    Outputs,
    Publisher,
    Reply,
    Row,
    Subscriber,
    Table,
    TableStatus,
    Timer,
    Transaction,
    Watcher,
)

# The build adds each function with `self: Class, /` to that class in the stub.
# mypy: disable-error-code="method-assign"
Consumer.run = _loops.run
Consumer.run_batch = _loops.run_batch
Publisher.send_many = _loops.send_many
Publisher.publish_async = _async_calls.publish_async
Caller.call_async = _async_calls.call_async
Table.get_async = _async_calls.get_async
Table.put_async = _async_calls.put_async
Table.delete_async = _async_calls.delete_async
Cluster.commit_async = _async_calls.commit_async
_failed_calls.wrap_methods(Outputs, "send", "send_later", "cancel", "put", "delete", "get", "_is_cached")
_failed_calls.wrap_methods(Transaction, "send", "send_later", "cancel", "put", "delete", "require")

__all__ = [
    "Ack",
    "BadInput",
    "Caller",
    "Change",
    "Cluster",
    "Committed",
    "Conflict",
    "Consumer",
    "ConsumerStatus",
    "DataLoss",
    "Error",
    "Event",
    "IdReused",
    "LimitReached",
    "Lock",
    "NodeStatus",
    "NotAcknowledged",
    "NotFound",
    "Outputs",
    "Publisher",
    "PublisherEnded",
    "Refused",
    "Reject",
    "Rejected",
    "Reply",
    "ReplyForgotten",
    "Row",
    "SequenceReused",
    "Subscriber",
    "SystemFailure",
    "Table",
    "TableStatus",
    "Timer",
    "Transaction",
    "Unavailable",
    "Watcher",
]
