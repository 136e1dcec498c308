# SPDX-License-Identifier: Apache-2.0
"""The client for asyncio. It has the logic of the blocking client, too."""
import dataclasses
import os
import re
import weakref
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Generic, Self, TypeVar

from . import _entities
from ._entities import Entity, Fields, Page, Reply
from ._errors import Invalid
from ._shards import Shards
from ._stream import Streams
from ._tls import Identity, Path
from ._wire import Bookmark, Consistency, Event, Result, utf8

T = TypeVar("T")
LOCAL_ENDPOINTS = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403"


class AsyncWatch(Generic[T]):
    """Events or entities, in order and each once, for one reader. The watch waits through outages, and goes on at another node
    if its node fails. It raises Gap if events are lost. A cancelled wait loses nothing.
    With shards, each shard's items are in order. A watch of one entity leaves out a change that a later change has overtaken."""

    def __init__(self, streams: Streams, convert: Callable[[Event], T], epoch: int | None = None) -> None:
        self._streams, self._convert = streams, convert
        self._present: list[T] = []  # comes before the events
        self._floor = Bookmark(0, 0)  # earlier events of this cluster are older than _present
        self._epoch = epoch  # of the last item, in a watch of one entity
        self._turn = 0
        self._finalizer = weakref.finalize(self, streams.close)

    @property
    def bookmark(self) -> Bookmark:
        """The place after the last item that was taken. Another watch can `start` there."""
        places = [stream.bookmark for stream in list(self._streams.streams)]
        first, *others = (max(place, self._floor) if place.cluster_id == self._floor.cluster_id else place for place in places)
        return dataclasses.replace(first, others=tuple(others), epoch=self._epoch or 0)

    async def next(self, timeout: float | None = None) -> T | None:
        """Return the next item; None if the watch or its client is closed. After TimeoutError the watch goes on."""
        while (item := self._take()) is None and await self._streams.wait(timeout):
            pass
        return item

    def _take(self) -> T | None:
        if self._present:
            return self._present.pop()
        while self._finalizer.alive and (ready := [stream for stream in list(self._streams.streams) if stream.events]):
            self._turn += 1
            stream = ready[self._turn % len(ready)]
            if self._epoch is not None:  # SH12: after a move, the entity's old shard may be slower than its new shard
                stream = min(ready, key=lambda stream: _entities.read_epoch(stream.events[0]))
            event = stream.events.popleft()
            if stream.next.cluster_id == self._floor.cluster_id and event.position < self._floor.position:
                continue
            if self._epoch is not None:
                if (epoch := _entities.read_epoch(event)) < self._epoch:
                    continue
                self._epoch = epoch
            return self._convert(event)
        return None

    def close(self) -> None:
        """End the iteration. Any thread may call this."""
        self._finalizer()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if (item := await self.next()) is None:
            raise StopAsyncIteration
        return item

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class AsyncListing:
    """The entities that list() has selected. Iterate over all of them, or get them by pages. Each page is a query of its own."""

    def __init__(self, client: "AsyncClient", prefix: str, arguments: dict[str, Any]) -> None:
        self._client, self._prefix, self._arguments = client, prefix, arguments

    async def page(self, cursor: str | None = None) -> Page:
        """Return the first page, or the page that `next` of an earlier page names. Only the last page can be empty."""
        while True:
            arguments = _entities.write_fields({**self._arguments, "page": cursor} if cursor else self._arguments)
            entities, end = _entities.read_entities((await self._client.query(f".list {self._prefix} {arguments}")).reply)
            cursor = end["next"] or None
            if entities or not cursor:
                return Page(entities, cursor)

    async def __aiter__(self) -> AsyncIterator[Entity]:
        cursor = None
        while True:
            page = await self.page(cursor)
            for entity in page.entities:
                yield entity
            if not (cursor := page.next):
                return


class AsyncClient:
    """A client of one cluster, and of all its shards. All tasks, loops and threads of a program may share it, with any number of calls in flight."""

    def __init__(self, endpoints: str | Iterable[str] | None = None, *, timeout: float = 10.0, ca: Path = None, certificate: Path = None,
                 key: Path = None, node_uris: str | None = None) -> None:
        """Nothing is dialled before the first call. Raises ValueError for unusable endpoints or files.
        endpoints             "HOST:PORT,..." or a list; None = $LOCKSTEP_ENDPOINTS, or else the nodes of `lockstep local`
        timeout               the default for a call, in seconds, with all its attempts
        ca, certificate, key  files for TLS; None = $LOCKSTEP_CA, $LOCKSTEP_CERTIFICATE, $LOCKSTEP_KEY
        node_uris             "URI,..." for nodes whose certificates name no host; None = $LOCKSTEP_NODE_URIS"""
        if endpoints is None:
            endpoints = os.environ.get("LOCKSTEP_ENDPOINTS") or LOCAL_ENDPOINTS
        listed = [endpoint.strip() for endpoint in (endpoints.split(",") if isinstance(endpoints, str) else endpoints)]
        if not listed or not all(re.fullmatch(r"[^/\s]+:\d{1,5}", endpoint) for endpoint in listed):
            raise ValueError(f"the endpoints must have the form HOST:PORT, but are {listed}")
        self.timeout = timeout
        self._shards = Shards(list(dict.fromkeys(listed)), lambda: Identity(ca, certificate, key, node_uris))

    # --- entities ---

    async def ask(self, address: str, message: str, fields: Fields | None = None, *, idempotency_key: str | None = None,
                  timeout: float | None = None) -> Reply:
        """Send a message to an entity, which handles it once. Waits for the reply, also if the entity defers it."""
        result = await self.propose(_entities.write_message(address, message, fields), idempotency_key=idempotency_key, timeout=timeout)
        return _entities.read_reply(result.reply)

    async def read(self, address: str, query: str, fields: Fields | None = None, *, consistency: Consistency = "linearizable",
                   max_staleness: float = 0, timeout: float | None = None) -> Reply:
        """Run a query rule of an entity (LOCKSTEP_ON_QUERY)."""
        text = _entities.write_message(address, query, fields)
        return _entities.read_reply((await self.query(text, consistency=consistency, max_staleness=max_staleness, timeout=timeout)).reply)

    async def show(self, address: str, *, consistency: Consistency = "linearizable", max_staleness: float = 0,
                   timeout: float | None = None) -> Entity | None:
        """Return the entity, or None if there is none at this address."""
        text = f".show {_entities.write_address(address)}"
        entities, _ = _entities.read_entities((await self.query(text, consistency=consistency, max_staleness=max_staleness, timeout=timeout)).reply)
        return entities[0] if entities else None

    def list(self, prefix: str, *, by: str | None = None, equal: object = None, from_: object = None, to: object = None,
             reverse: bool = False, phase: str | None = None, stopped: bool = False, page_size: int | None = None) -> AsyncListing:
        """Select the entities of "TYPE", or those whose addresses begin with "TYPE/PREFIX".
        by       "key" or a field, for which the type has an index. The entities come in that order
        equal    only the entities with this value; or from_ <= value < to
        stopped  only the entities that are stopped after a fault"""
        arguments = {"by": by, "equal": equal, "from": from_, "to": to, "reverse": reverse or None, "phase": phase,
                     "stopped": stopped or None, "count": page_size}
        return AsyncListing(self, _entities.write_prefix(prefix), {name: value for name, value in arguments.items() if value is not None})

    async def watch(self, target: str, *, prefix: bool = False, start: Bookmark | None = None) -> AsyncWatch[Entity]:
        """Follow one entity, "TYPE/KEY": first its present state, if it exists, and then each change.
        Or follow the changes of all entities of "TYPE"; with prefix=True, of those whose addresses begin with `target`.
        start  the bookmark of an earlier watch; the present state is then left out"""
        is_one = "/" in target and not prefix
        written = _entities.write_address(target) if is_one else _entities.write_prefix(target)
        type_name = target.partition("/")[0]
        if not is_one and not (await self.query(f".types {type_name}")).reply:
            raise Invalid(f"there is no type {type_name}")
        streams = Streams(self._shards, utf8(target if "/" in target else f"{target}/"), start, commands=False, exact=is_one)
        await streams.open(self.timeout)
        watch = AsyncWatch(streams, _entities.read_event, (start.epoch if start else 0) if is_one else None)
        if is_one and start is None:
            shown = await self.query(f".show {written}")
            watch._present, end = _entities.read_entities(shown.reply)
            watch._floor = Bookmark(shown.cluster_id, end["position"] + 1)
            watch._epoch = end.get("epoch", 0)
        return watch

    # --- any machine ---

    async def propose(self, command: str | bytes, *, idempotency_key: str | None = None, timeout: float | None = None) -> Result:
        """Have the command applied once, whichever nodes fail meanwhile. With an idempotency key, that also holds for all other
        calls with the same key, from any process: they get the first reply."""
        if idempotency_key is not None and not re.fullmatch(r"(?! )[ -~]{1,128}(?<! )", idempotency_key):
            raise Invalid("an idempotency key has 1 to 128 printable ASCII characters, and no space at its ends")
        return await self._shards.propose(utf8(command), idempotency_key, self.timeout if timeout is None else timeout)

    async def query(self, query: str | bytes, *, consistency: Consistency = "linearizable", max_staleness: float = 0,
                    after: Result | None = None, timeout: float | None = None) -> Result:
        """Read the machine's state.
        max_staleness  for "bounded-stale", in seconds
        after          an earlier result; the query sees a state that is at least as new, even at a node that lags"""
        return await self._shards.query(utf8(query), consistency, max_staleness, after, self.timeout if timeout is None else timeout)

    async def watch_events(self, prefix: str | bytes = b"", *, exact: bool = False, start: Bookmark | None = None,
                           commands: bool = False) -> AsyncWatch[Event]:
        """Follow the events whose names begin with the prefix, from now on or from `start`.
        exact     the prefix is a whole name
        commands  follow the commands that begin with the prefix instead; needs the permission `tail`"""
        streams = Streams(self._shards, utf8(prefix), start, commands, exact)
        await streams.open(self.timeout)
        return AsyncWatch(streams, lambda event: event)

    async def close(self) -> None:
        """End the session, the watches, and the calls in flight."""
        await self._shards.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
