"""Sends each offered version of each request, as the definitions in kafka-python 3 describe it: versions.py GATEWAY."""

import io
import json
import re
import socket
import sys
from pathlib import Path

import kafka
from kafka.record.default_records import DefaultRecordBatchBuilder

SIZES = {"bool": 1, "int8": 1, "int16": 2, "int32": 4, "int64": 8}
# The gateway lacks the options for these.
REFUSALS = {
    "SaslHandshake": 33,
    "SaslAuthenticate": 34,
    "DeleteTopics": 73,
    # These name an unknown setting, or the present count.
    "CreateTopics": 40,
    "AlterConfigs": 40,
    "CreatePartitions": 37,
}
host, port = sys.argv[1].rsplit(":", 1)
files = Path(kafka.__file__).parent.glob("protocol/schemas/resources/*.json")
schemas = [json.loads(re.sub(r"^\s*//.*$", "", file.read_text(), flags=re.MULTILINE)) for file in files]
names = {schema["apiKey"]: schema["name"].removesuffix("Request") for schema in schemas if schema["type"] == "request"}
schemas = {schema["name"]: schema for schema in schemas}


def present(fields, version):
    for field in fields:
        first, _, last = field["versions"].replace("+", "-999").partition("-")
        if first != "none" and int(first) <= version <= int(last or first):
            yield field


def encode(kind, field, version, values):
    """Each array has one item. Fields that aren't in `values` have bytes that would show a shift."""
    value = values.get(field["name"])
    if kind.startswith("[]"):
        return (1).to_bytes(4) + encode(kind[2:], field, version, values)
    if kind in SIZES:
        return (1 if value is None else value).to_bytes(SIZES[kind], signed=True)
    if kind == "string":
        return len(value or "").to_bytes(2) + (value or "").encode()
    if kind in ("bytes", "records"):
        return len(value).to_bytes(4) + value
    return b"".join(encode(inner["type"], inner, version, values) for inner in present(field["fields"], version))


def decode(kind, field, version, source, found):
    """Adds the values to a list for each name."""

    def take(count):
        taken = source.read(count)
        assert len(taken) == count
        return taken

    def number(size):
        return int.from_bytes(take(size), signed=True)

    if kind.startswith("[]"):
        for _ in range(number(4)):
            decode(kind[2:], field, version, source, found)
    elif kind in SIZES:
        found.setdefault(field["name"], []).append(number(SIZES[kind]))
    elif kind in ("string", "bytes", "records"):
        value = take(max(0, number(2 if kind == "string" else 4)))
        found.setdefault(field["name"], []).append(value.decode() if kind == "string" else value)
    else:
        for inner in present(field["fields"], version):
            decode(inner["type"], inner, version, source, found)


def ask(name, version, values):
    request = schemas[f"{name}Request"]
    header = request["apiKey"].to_bytes(2) + version.to_bytes(2) + bytes(6)
    frame = header + encode(name, request, version, values)
    with socket.create_connection((host, int(port)), 50) as connection, connection.makefile("rb") as responses:
        connection.sendall(len(frame).to_bytes(4) + frame)
        source, found = io.BytesIO(responses.read(int.from_bytes(responses.read(4)))[4:]), {}
    decode(name, schemas[f"{name}Response"], version, source, found)
    assert source.read() == b"", (name, version)
    return found


def check(name, version, batch):
    group = f"{name}.{version}"
    values = dict.fromkeys(["GroupId", "Groups", "GroupsNames", "Key"], group) | {
        **dict.fromkeys(["Name", "Topic", "TopicNames", "ResourceName"], "new" if name == "CreateTopics" else "t"),
        **dict.fromkeys(["Index", "Partition", "PartitionIndex", "PartitionIndexes", "KeyType"], 0),
        **dict.fromkeys(["Metadata", "Assignment", "AuthBytes"], b"bytes"),
        **dict.fromkeys(["SessionTimeoutMs", "MaxWaitMs"], 50_000),
        **dict.fromkeys(["AllowAutoTopicCreation", "ValidateOnly"], name == "CreateTopics"),
        "Records": batch,
        "Timestamp": -2,
        "CommittedOffset": 2,
        "ProtocolType": "consumer",
        "ResourceType": 2,
        "ConfigurationKeys": "cleanup.policy",
    }
    if name != "JoinGroup":
        values["MemberId"] = ask("JoinGroup", 0, values | {"Name": "range"})["MemberId"][0]
        ask("SyncGroup", 0, values)
        ask("OffsetCommit", 2, values)
    elif version >= 4:
        values["MemberId"] = ask(name, version, values)["MemberId"][0]
    if name == "DeleteGroups":
        ask("LeaveGroup", 0, values)
    found = ask(name, version, values)
    assert set(found["ErrorCode"]) == {REFUSALS.get(name, 0)}, (group, found)
    field, expected = {
        "Produce": ("BaseOffset", version + 1),
        "Fetch": ("HighWatermark", 10),
        "ListOffsets": ("Offset", 1),
        "Metadata": ("Port", int(port)),
        "FindCoordinator": ("Port", int(port)),
        "OffsetFetch": ("CommittedOffset", 2),
        "JoinGroup": ("Metadata", b"bytes"),
        "SyncGroup": ("Assignment", b"bytes"),
        "DescribeGroups": ("MemberAssignment", b"bytes"),
        "ListGroups": ("GroupId", group),
        "DescribeConfigs": ("Value", "delete"),
    }.get(name, ("ErrorCode", found["ErrorCode"][0]))
    assert expected in found[field], (group, found)


builder = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, 1000)
builder.append(0, 1, None, b"value", [])
offered, count = ask("ApiVersions", 0, {}), 0
for key, oldest, newest in zip(offered["ApiKey"], offered["MinVersion"], offered["MaxVersion"], strict=True):
    # All real clients use ApiVersions 3, which has tagged fields.
    for version in range(oldest, newest + (names[key] != "ApiVersions")):
        check(names[key], version, bytes(builder.build()))
        count += 1
print(count)
