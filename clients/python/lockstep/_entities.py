# SPDX-License-Identifier: Apache-2.0
"""Writes and reads the texts of entities (docs/builtin-commands.md). No argument can change the meaning of the text around it."""
import json
import re
import urllib.parse
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from ._errors import Invalid
from ._wire import Event, utf8

Fields = Mapping[str, Any]
ABSENT = 1004  # LOCKSTEP_ABSENT


@dataclass(frozen=True)
class Reply:
    """The entity's phase after the message, and the fields of the handler's answer."""
    phase: str
    answer: dict[str, Any]


@dataclass(frozen=True)
class Entity:
    """timer_ns is the time of the entity's timer since 1970, or None. Only a watch shows an entity that has ended.
    In a watch of shards, the higher `epoch` tells the later of two events of an entity that has moved."""
    address: str
    phase: str
    record: dict[str, Any]
    timer_ns: int | None
    stopped: bool
    ended: bool
    epoch: int = field(default=0, repr=False, compare=False)

    @property
    def type(self) -> str:
        return self.address.partition("/")[0]

    @property
    def key(self) -> str:
        return self.address.partition("/")[2]


@dataclass(frozen=True)
class Page:
    """`next` is the cursor of the following page, which is safe in a URL; None after the last page."""
    entities: list[Entity]
    next: str | None


def write_name(name: str) -> str:
    """For a type, a message or a queue."""
    if not re.fullmatch(r"\w+", name, re.ASCII):
        raise Invalid(f"{name!r} is not the name of a type, a message or a queue, which has only a-z A-Z 0-9 _")
    return name


def write_prefix(prefix: str) -> str:
    """For TYPE, or TYPE/ and the beginning of a key."""
    type_name, slash, key = prefix.partition("/")
    return write_name(type_name) + slash + re.sub(r"[\0- \x7f%{]", lambda found: f"%{ord(found[0]):02X}", key)


def write_address(address: str) -> str:
    if not address.partition("/")[2]:
        raise Invalid(f"{address!r} is not an address, which has the form TYPE/KEY")
    return write_prefix(address)


def write_fields(fields: Fields | None) -> str:
    try:
        text = json.dumps({**(fields or {})}, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    except (TypeError, ValueError) as error:
        raise Invalid(f"the fields are not a JSON object: {error}") from None
    return text.encode(errors="backslashreplace").decode()  # a record's byte that is not UTF-8 was read as \udc80 to \udcff


def write_message(address: str, message: str, fields: Fields | None) -> bytes:
    return utf8(f"{write_address(address)} {write_name(message)} {write_fields(fields)}")


def read_lines(reply: bytes) -> list[str]:
    """str.splitlines() would also split at characters that a key or a field may have."""
    return [line for line in reply.decode(errors="replace").split("\n") if line]


def read_reply(reply: bytes) -> Reply:
    phase, _, answer = reply.decode(errors="replace").partition(" ")
    return Reply(phase, json.loads(answer or "{}"))


def _read_state(address: str, state: str) -> Entity:
    head, brace, record = state.partition("{")
    phase, condition, due_ns, *epoch = head.split()
    return Entity(address, phase, json.loads(brace + record), int(due_ns) or None, condition == "stopped", condition == "ended",
                  int(epoch[0]) if epoch else 0)


def read_entity(line: str) -> Entity:
    address, state = line.split(" ", 1)
    return _read_state(urllib.parse.unquote(address), state)


def read_event(event: Event) -> Entity:
    return _read_state(event.name.decode(), event.data.decode(errors="replace"))


def read_epoch(event: Event) -> int:
    return int(found[1]) if (found := re.match(rb"\S+ \S+ \d+ (\d+)", event.data)) else 0


def read_entities(reply: bytes) -> tuple[list[Entity], dict[str, Any]]:
    """For `.show` and `.list`, whose last line is an object."""
    *lines, last = read_lines(reply)
    return [read_entity(line) for line in lines], json.loads(last)
