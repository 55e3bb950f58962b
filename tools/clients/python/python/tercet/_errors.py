"""The exceptions of the package. `ErrorKind` in Rust has the same kinds."""


class Error(Exception):
    """A call has failed. The text says what happened, and what to do."""

    __module__ = "tercet"
    is_temporary: bool = False
    """Whether no node, leader or progress was found in time. The client remains usable, so repeat the call."""


class Unavailable(Error):
    """No node, leader or progress in time. Call again."""

    __module__ = "tercet"


class NotAcknowledged(Error):
    """The publisher has taken the event, but it isn't acknowledged. Don't publish it again, but call `flush`.

    After a write of a `Table`, the row may be stored or not, so read it again. After `Cluster.commit`, repeat the
    transaction only if it has an id.
    """

    __module__ = "tercet"


class BadInput(Error, ValueError):
    """A name, an address, a position or an event is not allowed. Correct it."""

    __module__ = "tercet"


class Refused(Error):
    """The servers don't serve this client: another cluster, an older version, or no Tercet nodes."""

    __module__ = "tercet"


class PublisherEnded(Error):
    """This publisher or consumer has ended. Open it again to see what is written.

    If another copy of the program has opened the name, don't do that while it runs: the two would end each other.
    """

    __module__ = "tercet"


class LimitReached(Error):
    """The cluster has too many producers or members, or no space for more rows or ids."""

    __module__ = "tercet"


class NotFound(Error):
    """There is no such consumer or service, or the events are deleted."""

    __module__ = "tercet"


class DataLoss(Error):
    """Events are damaged, lost or out of order. Check the nodes."""

    __module__ = "tercet"


class Conflict(Error):
    """A condition of a write or a transaction doesn't hold, or the cluster can't make this change now."""

    __module__ = "tercet"


class IdReused(Error):
    """The id belongs to another event or transaction. Nothing was stored, and the publisher remains usable."""

    __module__ = "tercet"
    sequence: int
    offset: int | None


class SequenceReused(Error):
    """The sequences belong to other events, or can't be compared with them. Nothing was stored."""

    __module__ = "tercet"


class Rejected(Error):
    """The service has failed to apply this call. The text has its error. The caller remains usable."""

    __module__ = "tercet"
    sequence: int
    offset: int | None


class ReplyForgotten(Error):
    """The call was applied once, but its reply is no longer stored. The caller remains usable."""

    __module__ = "tercet"
    sequence: int
    offset: int | None


class SystemFailure(Error):
    """The operating system refused a resource, or the client belongs to the parent process."""

    __module__ = "tercet"


class Reject(Exception):
    """For a consumer's handler: no later attempt can succeed, so the event becomes a dead letter at once."""

    __module__ = "tercet"
