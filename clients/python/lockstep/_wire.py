# SPDX-License-Identifier: Apache-2.0
"""The messages of lockstep.proto that a client needs. They are few and flat, and their field numbers are final, so they are
encoded by hand: generated code would tie every program to protoc and to one release of protobuf."""
from dataclasses import dataclass
from typing import Literal

from ._errors import Invalid

Consistency = Literal["linearizable", "follower", "bounded-stale", "local"]
CONSISTENCIES = {"linearizable": 0, "local": 1, "follower": 2, "bounded-stale": 3}
EFFECTS = {1: "applied", 2: "repeated", 3: "skipped", 4: "dropped"}
VARINT, FIXED64, BYTES, FIXED32 = 0, 1, 2, 5  # protobuf's wire types


@dataclass(frozen=True)
class Result:
    """The machine's reply to a command or a query. A query has the position 0."""
    reply: bytes
    index: int
    position: int
    cluster_id: int


@dataclass(frozen=True, order=True)
class Bookmark:
    """A place among the events: before the event with this number of the command at this position.
    With shards, `others` has the place in each further shard, and `epoch` is that of a single watched entity."""
    cluster_id: int
    position: int
    number: int = 0
    others: "tuple[Bookmark, ...]" = ()
    epoch: int = 0


@dataclass(frozen=True)
class Command:
    """What became of a command in the log: its effect is "applied", "repeated", "skipped" or "dropped"."""
    time_ns: int
    client: str
    effect: str
    code: int
    reply: bytes


@dataclass(frozen=True)
class Event:
    """In a watch of commands, `data` is the command, and `command` is set."""
    name: bytes
    data: bytes
    position: int
    number: int
    command: Command | None


def utf8(text: str | bytes) -> bytes:
    try:
        return text.encode() if isinstance(text, str) else text
    except UnicodeEncodeError as error:
        raise Invalid(f"a text is not valid Unicode: {error}") from None


def _varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 0x7f:
        encoded.append(value & 0x7f | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def _number(field: int, value: int) -> bytes:
    return _varint(field << 3 | VARINT) + _varint(value)


def _fixed64(field: int, value: int) -> bytes:
    return _varint(field << 3 | FIXED64) + value.to_bytes(8, "little")


def _bytes(field: int, value: bytes) -> bytes:
    return _varint(field << 3 | BYTES) + _varint(len(value)) + value


class _Fields:
    """A decoded message. A field that is absent is 0 or empty."""

    def __init__(self, message: bytes) -> None:
        self._message, self._at = message, 0
        self._numbers: dict[int, int] = {}
        self._bytes: dict[int, list[bytes]] = {}
        while self._at < len(message):
            field, wire_type = divmod(self._take_varint(), 8)
            if wire_type == BYTES:
                self._bytes.setdefault(field, []).append(self._take(self._take_varint()))
            elif wire_type == VARINT:
                self._numbers[field] = self._take_varint()
            else:
                self._numbers[field] = int.from_bytes(self._take(4 if wire_type == FIXED32 else 8), "little")

    def _take(self, count: int) -> bytes:
        self._at += count
        return self._message[self._at - count:self._at]

    def _take_varint(self) -> int:
        value = shift = 0
        while (byte := self._take(1)[0]) > 0x7f:
            value |= (byte & 0x7f) << shift
            shift += 7
        return value | byte << shift

    def number(self, field: int) -> int:
        return self._numbers.get(field, 0)

    def signed(self, field: int) -> int:
        return (self.number(field) ^ 1 << 63) - (1 << 63)

    def repeated(self, field: int) -> list[bytes]:
        return self._bytes.get(field, [])

    def one(self, field: int) -> bytes:
        return b"".join(self.repeated(field))


def propose_request(command: bytes, session: int = 0, seq: int = 0) -> bytes:
    return _bytes(1, command) + _fixed64(2, session) + _fixed64(3, seq)


def routed(method: str) -> bytes:
    """C9: the end of a request that a shard map has led to its cluster. A cluster that is no shard refuses such a request."""
    return _fixed64(4 if method == "Propose" else 2, 2**64 - 4) if method in ("Propose", "Query") else b""


def propose_response(message: bytes) -> tuple[int, Result]:
    fields = _Fields(message)
    return fields.signed(2), Result(fields.one(1), fields.number(3), fields.number(4), fields.number(6))


def query_request(query: bytes, consistency: Consistency, max_staleness: float = 0, after: Result | None = None) -> bytes:
    if consistency not in CONSISTENCIES or not 0 <= max_staleness * 1000 < 1 << 32:
        raise Invalid(f"the consistency must be one of {', '.join(CONSISTENCIES)}, and the staleness 0 to 49 days")
    floor = _fixed64(4, after.index) + _fixed64(6, after.cluster_id) if after else b""  # C6: an index is valid in one cluster only
    return _bytes(1, query) + _number(3, CONSISTENCIES[consistency]) + _number(5, int(max_staleness * 1000)) + floor


def query_response(message: bytes) -> tuple[int, Result]:
    fields = _Fields(message)
    return fields.signed(2), Result(fields.one(1), fields.number(3), 0, fields.number(4))


def session_request(session: int) -> bytes:
    """For KeepAlive and CloseSession."""
    return _fixed64(1, session)


def open_session_response(message: bytes) -> tuple[int, float, int]:
    """Return the session, its expiry in seconds, and its window."""
    fields = _Fields(message)
    return fields.number(1), fields.number(2) / 1000, fields.number(3)


def locate_response(message: bytes) -> tuple[int, str, str, int]:
    """Return the node's member id, its role, the leader's address, and the highest number of a shard."""
    fields = _Fields(message)
    return fields.number(4), fields.one(5).decode(), fields.one(8).decode(), fields.number(39)


def watch_request(start: Bookmark, prefix: bytes, commands: bool, exact: bool) -> bytes:
    bookmark = _fixed64(1, start.cluster_id) + _fixed64(2, start.position) + _number(3, start.number)
    return _bytes(1, prefix) + _bytes(2, bookmark) + _number(3, commands) + _number(4, exact)


def _command(fields: _Fields) -> Command:
    return Command(fields.number(3), fields.one(12).decode(), EFFECTS.get(fields.number(8), ""), fields.signed(9), fields.one(10))


def _event(fields: _Fields) -> Event:
    command = _command(_Fields(fields.one(5))) if fields.repeated(5) else None
    return Event(fields.one(3), fields.one(4), fields.number(1), fields.number(2), command)


def watch_response(message: bytes) -> tuple[list[Event], Bookmark, int]:
    """Return the events, the place after them, and the highest number of a shard."""
    fields = _Fields(message)
    after = _Fields(fields.one(2))
    return [_event(_Fields(event)) for event in fields.repeated(1)], Bookmark(after.number(1), after.number(2), after.number(3)), fields.number(3)
