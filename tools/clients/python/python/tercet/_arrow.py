"""Events as a table. Only `Subscriber.to_arrow` imports this module, because pyarrow is large."""

from typing import TypeAlias

import pyarrow as pa  # type: ignore[import-untyped]

from . import Subscriber

# The stub imports this name, because it can't ignore that pyarrow has no types.
ArrowTable: TypeAlias = pa.Table

_TIME = pa.timestamp("ns", "UTC")
_NUMBERS = {
    "offset": pa.uint64(),
    "sequence": pa.uint64(),
    "priority": pa.uint8(),
    "timestamp": _TIME,
    "written": _TIME,
}
_VALUES = {"topic": pa.string(), "producer": pa.string(), "body": pa.binary()}
_ATTRIBUTES = pa.map_(pa.string(), pa.binary())
_ORDER = ["offset", "topic", "body", "producer", "sequence", "priority", "timestamp", "written", "attributes"]
_SCHEMA = pa.schema([(name, {**_NUMBERS, **_VALUES, "attributes": _ATTRIBUTES}[name]) for name in _ORDER])


def read(subscriber: Subscriber) -> ArrowTable:
    """All events until the end."""
    batches, has_more = [], True
    while has_more:
        has_more, (count, attributes_count, buffers) = subscriber._read_columns()
        rest = map(pa.py_buffer, buffers)
        columns = {name: pa.Array.from_buffers(kind, count, [None, next(rest)]) for name, kind in _NUMBERS.items()}
        for name, kind in _VALUES.items():
            columns[name] = pa.Array.from_buffers(kind, count, [None, next(rest), next(rest)])
        ends = next(rest)
        pairs = [
            pa.Array.from_buffers(kind, attributes_count, [None, next(rest), next(rest)])
            for kind in (pa.string(), pa.binary())
        ]
        entries = pa.StructArray.from_arrays(pairs, fields=[_ATTRIBUTES.key_field, _ATTRIBUTES.item_field])
        columns["attributes"] = pa.Array.from_buffers(_ATTRIBUTES, count, [None, ends], children=[entries])
        batches.append(pa.record_batch([columns[name] for name in _ORDER], schema=_SCHEMA))
    return pa.Table.from_batches(batches, _SCHEMA)
