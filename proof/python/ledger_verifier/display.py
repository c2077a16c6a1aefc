"""Text forms of queries, keys, operations and times ("Showing a result" in the specification)."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Optional

from . import transactions
from .saved_proof import Proved, ProvedKeys, ProvedList
from .transactions import Operation

# The last second of the year 9999, where RFC 3339 ends.
RFC3339_SECONDS_MAX = 253_402_300_799
# For each tag of state keys: the plural name of its kind, and its fields in key order.
LAYOUTS = {
    1: ("entities", ("key",)),
    2: ("relationships", ("resource", "relation", "subject")),
    3: ("relationships", ("subject", "resource", "relation")),
}
VERBS = {
    transactions.SET: "set",
    transactions.DELETE: "delete",
    transactions.EXPIRE: "expire",
    transactions.CREATE_RELATIONSHIP: "create",
    transactions.DELETE_RELATIONSHIP: "delete",
}
OUTCOMES = {
    transactions.CREATED: "created",
    transactions.UPDATED: "updated",
    transactions.DELETED: "deleted",
    transactions.NOT_FOUND: "not found",
    transactions.ALREADY_EXISTS: "already exists",
    transactions.EXPIRED: "expired",
}


def rfc3339(unix_seconds: int) -> str:
    """A time in UTC, such as 2026-03-01T12:00:00Z."""
    if unix_seconds > RFC3339_SECONDS_MAX:
        return f"Unix time {unix_seconds}"
    return (datetime(1970, 1, 1) + timedelta(seconds=unix_seconds)).isoformat() + "Z"


def quoted(data: bytes) -> str:
    """A string in double quotes, with everything but printable ASCII escaped."""
    return f'"{_escaped(data)}"'


def query_text(proved: Proved) -> str:
    """The query that a proof answers."""
    if isinstance(proved, ProvedList):
        return list_text(proved.prefix)
    if not isinstance(proved, ProvedKeys):
        return f"transaction {proved.index} of block {proved.block.header.height}"
    if not proved.answers:
        return "block header only"
    return "lookup of " + ", ".join(key_text(key) for key, _ in proved.answers)


def list_text(prefix: bytes) -> str:
    """The list of all state keys with a prefix."""
    kind, fields = LAYOUTS.get(prefix[0], ("", ()))
    *whole, start = prefix[1:].split(b"\x00")
    if len(whole) >= len(fields):
        return f"state keys starting with {quoted(prefix)}"
    conditions = [f"{field} {quoted(part)}" for field, part in zip(fields, whole)]
    field = fields[len(whole)]
    if field == "resource" and start.endswith(b":") and start.count(b":") == 1:
        conditions.append(f"resource type {quoted(start[:-1])}")
    elif start:
        conditions.append(f"{field} starting with {quoted(start)}")
    return f"{kind} with {' and '.join(conditions)}" if conditions else kind


def key_text(key: bytes) -> str:
    """A state key with its kind."""
    _, fields = LAYOUTS.get(key[0], ("", ()))
    parts = key[1:].split(b"\x00")
    is_utf8 = key.decode("utf-8", errors="ignore").encode() == key
    if is_utf8 and fields == ("key",):
        return f"entity {quoted(key[1:])}"
    if is_utf8 and len(fields) == len(parts):
        return _relationship(**dict(zip(fields, parts)))
    return f"state key {quoted(key)}"


def operation_text(operation: Operation) -> str:
    """An operation and its outcome. Values are shown by length."""
    if operation.type == transactions.RECOVERY:
        return "recovery"
    names = [field.encode() for field in operation.fields if isinstance(field, str)]
    target = f"entity {quoted(names[0])}" if len(names) == 1 else _relationship(*names)
    values = [field for field in operation.fields if isinstance(field, bytes)]
    size = f" ({len(values[0])} bytes)" if values else ""
    return f"{VERBS[operation.type]} {target}{size}: {OUTCOMES[operation.outcome]}"


def _relationship(resource: bytes, relation: bytes, subject: bytes) -> str:
    text = f"{_escaped(resource, '#')}#{_escaped(relation, '@')}@{_escaped(subject)}"
    return f'relationship "{text}"'


def _escaped(data: bytes, separator: Optional[str] = None) -> str:
    pieces = []
    for character in data.decode("utf-8", errors="surrogateescape"):
        code = ord(character)
        if character in '"\\':
            pieces.append("\\" + character)
        elif " " <= character <= "~" and character != separator:
            pieces.append(character)
        elif 0xDC80 <= code <= 0xDCFF:
            pieces.append(f"\\x{code - 0xDC00:02x}")
        else:
            pieces.append(f"\\u{{{code:x}}}")
    return "".join(pieces)
