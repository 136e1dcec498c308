# SPDX-License-Identifier: Apache-2.0
"""What the calls take and return, and its protobuf. The messages are few and flat, and their field numbers are final, so they are encoded
by hand: generated code would tie every program to protoc and to one release of protobuf."""

import dataclasses
import json
import re
from collections.abc import Mapping
from typing import Any, Literal

from ._errors import Invalid

Fields = Mapping[str, Any]
Consistency = Literal["linearizable", "local", "follower", "bounded-stale"]  # in the order of lockstep.proto
EFFECTS = {1: "applied", 2: "repeated", 3: "skipped", 4: "dropped"}
VARINT, FIXED64, BYTES, FIXED32 = 0, 1, 2, 5  # protobuf's wire types


class Fixed64(int):
    """A number for a field of the type fixed64."""


def checked_name(name: str) -> str:
    if not re.fullmatch(r"\w+", name, re.ASCII):
        raise Invalid(f"{name!r} is not the name of a type, a message or a queue, which has only a-z A-Z 0-9 _")
    return name


def json_of(fields: Fields | None) -> bytes:
    try:
        text = json.dumps({**(fields or {})}, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    except (TypeError, ValueError) as error:
        raise Invalid(f"the fields are not a JSON object: {error}") from None
    return text.encode(errors="backslashreplace")  # a record's byte that is not UTF-8 was read as \udc80 to \udcff


def varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + varint(value >> 7)


def encode(*values: str | bytes | int | None) -> bytes:
    """The message with these values in the fields 1, 2 and so on. None and 0 are left out."""
    message = b""
    for field, value in enumerate(values, 1):
        if isinstance(value, str) and not value.isascii() and re.search("[\ud800-\udfff]", value):
            raise Invalid("a text is not valid Unicode: it has a surrogate")
        value = value.encode() if isinstance(value, str) else value
        if isinstance(value, Fixed64):
            message += bytes([field << 3 | FIXED64]) + value.to_bytes(8, "little") if value else b""
        elif isinstance(value, int):
            message += bytes([field << 3 | VARINT]) + varint(value) if value else b""
        elif value is not None:
            message += bytes([field << 3 | BYTES]) + varint(len(value)) + value
    return message


def _read_varint(message: bytes, at: int) -> tuple[int, int]:
    high, end = _read_varint(message, at + 1) if message[at] > 0x7F else (0, at + 1)
    return high << 7 | message[at] & 0x7F, end


class Message:
    """A decoded message. A field that is absent is 0 or empty."""

    def __init__(self, message: bytes) -> None:
        self._numbers: dict[int, int] = {}
        self._bytes: dict[int, list[bytes]] = {}
        at = 0
        while at < len(message):
            tag, at = _read_varint(message, at)
            field, wire_type = divmod(tag, 8)
            if wire_type == BYTES:
                size, at = _read_varint(message, at)
                self._bytes.setdefault(field, []).append(message[at : (at := at + size)])
            elif wire_type == VARINT:
                self._numbers[field], at = _read_varint(message, at)
            else:
                self._numbers[field] = int.from_bytes(
                    message[at : (at := at + (4 if wire_type == FIXED32 else 8))], "little"
                )

    def number(self, field: int) -> int:
        return self._numbers.get(field, 0)

    def signed(self, field: int) -> int:
        return (self.number(field) ^ 1 << 63) - (1 << 63)

    def data(self, field: int) -> bytes:
        return b"".join(self._bytes.get(field, ()))

    def text(self, field: int) -> str:
        return self.data(field).decode(errors="replace")

    def messages(self, field: int) -> list["Message"]:
        return [Message(message) for message in self._bytes.get(field, ())]


@dataclasses.dataclass(frozen=True)
class Reply:
    """The entity's phase after the message, and the fields of the handler's answer."""

    phase: str
    answer: dict[str, Any]


@dataclasses.dataclass(frozen=True)
class Entity:
    """timer_ns is the time of the entity's timer since 1970, or None. Only a watch shows an entity that has ended.
    In a watch of a type on shards, the higher `epoch` tells the later of two changes of an entity that has moved."""

    address: str
    phase: str
    record: dict[str, Any]
    timer_ns: int | None
    stopped: bool
    ended: bool
    epoch: int = dataclasses.field(default=0, repr=False, compare=False)

    @property
    def type(self) -> str:
        return self.address.partition("/")[0]

    @property
    def key(self) -> str:
        return self.address.partition("/")[2]


@dataclasses.dataclass(frozen=True)
class Page:
    """`next` is the cursor of the following page, which is safe in a URL; None after the last page."""

    entities: list[Entity]
    next: str | None


@dataclasses.dataclass(frozen=True)
class Result:
    """The machine's reply to a command or a query. A query has the position 0."""

    reply: bytes
    index: int
    position: int
    cluster_id: int


@dataclasses.dataclass(frozen=True, order=True)
class Bookmark:
    """A place among the events: before the event with this number of the command at this position.
    A watch of entities has only `text`, which is the node's own bookmark."""

    cluster_id: int = 0
    position: int = 0
    number: int = 0
    text: str = ""


@dataclasses.dataclass(frozen=True)
class Command:
    """What became of a command in the log: its effect is "applied", "repeated", "skipped" or "dropped". `kind` is a Kind of lockstep.proto."""

    time_ns: int
    client: str
    effect: str
    code: int
    reply: bytes
    kind: int


@dataclasses.dataclass(frozen=True)
class Event:
    """In a watch of commands, `data` is the command, and `command` is set."""

    name: bytes
    data: bytes
    position: int
    number: int
    command: Command | None


def reply_of(response: Message) -> Reply:
    return Reply(response.text(1), json.loads(response.text(2) or "{}"))


def entity_of(entity: Message) -> Entity:
    return Entity(
        entity.text(1),
        entity.text(2),
        json.loads(entity.text(6) or "{}"),
        entity.number(5) or None,
        bool(entity.number(3)),
        bool(entity.number(4)),
        entity.number(7),
    )


def event_of(event: Message) -> Event:
    commands = (
        Command(
            command.number(3),
            command.text(12),
            EFFECTS.get(command.number(8), ""),
            command.signed(9),
            command.data(10),
            command.number(7),
        )
        for command in event.messages(5)
    )
    return Event(event.data(3), event.data(4), event.number(1), event.number(2), next(commands, None))
