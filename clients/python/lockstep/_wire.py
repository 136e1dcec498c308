# SPDX-License-Identifier: Apache-2.0
"""The values that the client's methods accept and return, and their conversion from protobuf messages."""

import dataclasses
import json
import re
from collections.abc import Mapping
from typing import Any, Literal

from . import _pb as pb
from ._errors import Invalid

Fields = Mapping[str, Any]
Consistency = Literal["linearizable", "local", "follower", "bounded-stale"]

CONSISTENCIES = {
    "linearizable": pb.Consistency.CONSISTENCY_LINEARIZABLE,
    "local": pb.Consistency.CONSISTENCY_LOCAL,
    "follower": pb.Consistency.CONSISTENCY_FOLLOWER,
    "bounded-stale": pb.Consistency.CONSISTENCY_BOUNDED_STALE,
}
EFFECTS = {
    pb.Effect.EFFECT_APPLIED: "applied",
    pb.Effect.EFFECT_REPEATED: "repeated",
    pb.Effect.EFFECT_SKIPPED: "skipped",
    pb.Effect.EFFECT_DROPPED: "dropped",
}


def checked_name(name: str) -> str:
    if not re.fullmatch(r"\w+", name, re.ASCII):
        raise Invalid(f"{name!r} is not a valid name for a type, message or queue; use only a-z A-Z 0-9 _")
    return name


def json_of(fields: Fields | None) -> str:
    try:
        text = json.dumps({**(fields or {})}, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    except (TypeError, ValueError) as error:
        raise Invalid(f"the fields are not a JSON object: {error}") from None

    # A record's bytes that are not UTF-8 were read as the surrogates \udc80 to \udcff. Send them back as JSON escapes.
    return text.encode(errors="backslashreplace").decode()


def bytes_of(value: str | bytes) -> bytes:
    if not isinstance(value, str):
        return bytes(memoryview(value))  # accepts any buffer, whereas bytes() alone would also accept a number

    try:
        return value.encode()
    except UnicodeEncodeError:
        raise Invalid("the string is not valid Unicode: it contains a surrogate") from None


@dataclasses.dataclass(frozen=True)
class Reply:
    """The entity's phase after the message, and the fields of the handler's answer."""

    phase: str
    answer: dict[str, Any]


@dataclasses.dataclass(frozen=True)
class Entity:
    """An entity's state. `timer_ns` is when its timer fires, in nanoseconds since 1970, or None.

    Only a watch shows an entity that has `ended`. If an entity has moved between shards, the change with the higher
    `epoch` is the later one.
    """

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
    """The state machine's reply to a command or a query. A query has the position 0, and call() the index 0."""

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
    """A command in the log.

    `effect` is "applied", "repeated", "skipped" or "dropped". `kind` is a value of Kind in lockstep.proto.
    """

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


def reply_of(response: pb.Message) -> Reply:
    return Reply(phase=response.phase, answer=json.loads(response.answer or "{}"))


def entity_of(entity: pb.Message) -> Entity:
    return Entity(
        address=entity.address,
        phase=entity.phase,
        record=json.loads(entity.record or "{}"),
        timer_ns=entity.timer_ns or None,
        stopped=entity.stopped,
        ended=entity.ended,
        epoch=entity.epoch,
    )


def command_of(command: pb.Message) -> Command:
    return Command(
        time_ns=command.time_ns,
        client=command.client,
        effect=EFFECTS.get(command.effect, ""),
        code=command.code,
        reply=command.reply,
        kind=command.kind,
    )


def event_of(event: pb.Message) -> Event:
    command = command_of(event.command) if event.HasField("command") else None
    return Event(name=event.name, data=event.data, position=event.position, number=event.number, command=command)
