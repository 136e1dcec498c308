# SPDX-License-Identifier: Apache-2.0
"""The client for asyncio, and the blocking client, whose methods run the methods of the same names."""

import dataclasses
import functools
import json
import os
import re
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, get_args

from . import _loop
from ._cluster import FENCED, MOVED, Attempts, Cluster
from ._errors import Invalid, Refused
from ._tls import Identity, Path
from ._watch import AsyncWatch, Stream, Watch
from ._wire import (
    Bookmark,
    Consistency,
    Entity,
    Event,
    Fields,
    Fixed64,
    Message,
    Page,
    Reply,
    Result,
    checked_name,
    encode,
    entity_of,
    event_of,
    json_of,
    reply_of,
)

P = ParamSpec("P")
T = TypeVar("T")
LOCAL_ENDPOINTS = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403"
CONSISTENCIES = get_args(Consistency)
KINDS = {"Entities/Read": 18, "Entities/Show": 19}
NO_METHOD = 1017  # LOCKSTEP_NO_METHOD


def _accepted(response: Message, is_typed: bool = False) -> bytes:
    """The reply of Propose or Query. A machine of entities refuses with an Error, also if the request was plain."""
    if code := response.signed(2):
        has_error = is_typed or response.data(1).startswith(encode(NO_METHOD))
        raise Refused(code, Message(response.data(1)).text(2) if has_error else response.text(1))
    return response.data(1)


def _checked_key(key: str) -> str:
    if not re.fullmatch(r"(?! )[ -~]{1,128}(?<! )", key):
        raise Invalid("an idempotency key has 1 to 128 printable ASCII characters, and no space at its ends")
    return key


class AsyncListing:
    """The entities that list() has selected. Iterate over all of them, or get them by pages. Each page is a query of its own."""

    def __init__(self, client: "AsyncClient", selection: tuple[Any, ...]) -> None:
        self._client, self._selection = client, selection

    async def page(self, cursor: str | None = None) -> Page:
        """Return the first page, or the page that `next` of an earlier page names. Only the last page can be empty."""
        while True:
            response = await self._client._call("Entities/List", encode(*self._selection, cursor))
            entities, cursor = [entity_of(entity) for entity in response.messages(1)], response.text(2) or None
            if entities or not cursor:
                return Page(entities, cursor)

    async def __aiter__(self) -> AsyncIterator[Entity]:
        page: Page | None = None
        while page is None or page.next:
            for entity in (page := await self.page(page.next if page else None)).entities:
                yield entity


class AsyncClient:
    """A client of one cluster, and of all its shards. All tasks, loops and threads of a program may share it, with any number of calls in flight."""

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: float = 10.0,
        ca: Path = None,
        certificate: Path = None,
        key: Path = None,
        node_uris: str | None = None,
    ) -> None:
        """Nothing is dialled before the first call. Raises ValueError for unusable endpoints or files.
        endpoints             "HOST:PORT,..." or a list; None = $LOCKSTEP_ENDPOINTS, or else the nodes of `lockstep local`
        timeout               the default for a call, in seconds, with all its attempts
        ca, certificate, key  files for TLS; None = $LOCKSTEP_CA, $LOCKSTEP_CERTIFICATE, $LOCKSTEP_KEY
        node_uris             "URI,..." for nodes whose certificates name no host; None = $LOCKSTEP_NODE_URIS"""
        endpoints = (os.environ.get("LOCKSTEP_ENDPOINTS") or LOCAL_ENDPOINTS) if endpoints is None else endpoints
        listed = [endpoint.strip() for endpoint in (endpoints.split(",") if isinstance(endpoints, str) else endpoints)]
        if not listed or not all(re.fullmatch(r"[!-.0-~]+:[0-9]{1,5}", endpoint) for endpoint in listed):
            raise ValueError(f"the endpoints must have the form HOST:PORT, but are {listed}")
        self.timeout, self._endpoints, self._identity = (
            timeout,
            list(dict.fromkeys(listed)),
            Identity(ca, certificate, key, node_uris),
        )
        self._clusters: dict[int, Cluster] = {}

    @property
    def _cluster(self) -> Cluster:
        """A forked process must share neither the connections nor the session of its parent."""
        return self._clusters.get(pid := os.getpid()) or self._clusters.setdefault(
            pid, Cluster(self._endpoints, self._identity)
        )

    def _attempts(self, timeout: float | None, key: str | None = None) -> Attempts:
        return Attempts(self.timeout if timeout is None else timeout, key)

    async def _call(self, method: str, request: bytes, timeout: float | None = None) -> Message:
        return await self._cluster.call(method, request, self._attempts(timeout))

    async def _query(
        self,
        query: str | bytes,
        kind: int,
        consistency: Consistency,
        max_staleness: float,
        after: Result | None,
        timeout: float | None,
    ) -> Message:
        if consistency not in CONSISTENCIES or not 0 <= max_staleness * 1000 < 1 << 32:
            raise Invalid(f"the consistency must be one of {', '.join(CONSISTENCIES)}, and the staleness 0 to 49 days")
        index, cluster_id = (
            (after.index, after.cluster_id) if after else (0, 0)
        )  # C6: an index is valid in one cluster only
        request = encode(
            query,
            kind,
            CONSISTENCIES.index(consistency),
            Fixed64(index),
            int(max_staleness * 1000),
            Fixed64(cluster_id),
        )
        return await self._call("Lockstep/Query", request, timeout)

    async def _read(
        self, method: str, request: bytes, consistency: Consistency, max_staleness: float, timeout: float | None
    ) -> Message:
        """Only Query has the weaker levels of consistency. It does not leave its shard, and a linearizable read satisfies every level."""
        attempts = self._attempts(timeout)
        if consistency not in ("linearizable", "follower"):
            response = await self._query(request, KINDS[method], consistency, max_staleness, None, timeout)
            if response.signed(2) not in (MOVED, FENCED):
                return Message(_accepted(response, is_typed=True))
        return await self._cluster.call(method, request, attempts)

    async def ask(
        self,
        address: str,
        message: str,
        fields: Fields | None = None,
        *,
        idempotency_key: str | None = None,
        timeout: float | None = None,
    ) -> Reply:
        """Send a message to an entity, which handles it once. Waits for the reply, also if the entity defers it."""
        key, minutes = (
            (os.urandom(12).hex(), [("lockstep-key-minutes", "1")])
            if idempotency_key is None
            else (_checked_key(idempotency_key), [])
        )
        metadata = (
            ("idempotency-key", key),
            *minutes,
            ("lockstep-wait", "no"),
        )  # the wait is a call of its own, which may outlast the key
        request = encode(address, checked_name(message), json_of(fields))
        return reply_of(await self._cluster.call("Entities/Ask", request, self._attempts(timeout, key), *metadata))

    async def read(
        self,
        address: str,
        query: str,
        fields: Fields | None = None,
        *,
        consistency: Consistency = "linearizable",
        max_staleness: float = 0,
        timeout: float | None = None,
    ) -> Reply:
        """Run a query rule of an entity (LOCKSTEP_ON_QUERY)."""
        return reply_of(
            await self._read(
                "Entities/Read",
                encode(address, checked_name(query), json_of(fields)),
                consistency,
                max_staleness,
                timeout,
            )
        )

    async def show(
        self,
        address: str,
        *,
        consistency: Consistency = "linearizable",
        max_staleness: float = 0,
        timeout: float | None = None,
    ) -> Entity | None:
        """Return the entity, or None if there is none at this address."""
        response = await self._read("Entities/Show", encode(address, True), consistency, max_staleness, timeout)
        return next(map(entity_of, response.messages(1)), None)

    def list(
        self,
        prefix: str,
        *,
        by: str | None = None,
        equal: object = None,
        from_: object = None,
        to: object = None,
        reverse: bool = False,
        phase: str | None = None,
        stopped: bool = False,
        page_size: int | None = None,
    ) -> AsyncListing:
        """Select the entities of "TYPE", or those whose addresses begin with "TYPE/PREFIX".
        by       "key" or a field, for which the type has an index. The entities come in that order
        equal    only the entities with this value; or from_ <= value < to
        stopped  only the entities that are stopped after a fault"""
        type_name, _, key = prefix.partition("/")
        bounds = (
            value if value is None or isinstance(value, str) else json.dumps(value) for value in (equal, from_, to)
        )
        return AsyncListing(self, (checked_name(type_name), key, phase, stopped, by, *bounds, reverse, page_size))

    async def watch(self, target: str, *, prefix: bool = False, start: Bookmark | None = None) -> AsyncWatch[Entity]:
        """Follow one entity, "TYPE/KEY": first its present state, if it exists, and then each change.
        Or follow the changes of all entities of "TYPE"; with prefix=True, of those whose addresses begin with `target`.
        start  the bookmark of an earlier watch; the present state is then left out"""
        last = Entity(target, "", {}, None, False, False) if start and start.text else None

        def items_of(response: Message, before: Bookmark) -> tuple[list[tuple[Bookmark, Entity]], Bookmark]:
            nonlocal last
            entities = [entity for entity in map(entity_of, response.messages(1)) if entity.address.startswith(target)]
            if response.number(2) and last and not last.ended:  # the entity has moved, and has ended at its new shard
                entities = [dataclasses.replace(last, ended=True)]
            last = entities[0] if entities else last
            return [(before, entity) for entity in entities], Bookmark(text=response.text(3))

        if start and start.position:
            raise Invalid("the bookmark is one of watch_events()")
        address = target.partition("/")[0] if prefix else target
        return await Stream(
            self._cluster, "Entities/Watch", start or Bookmark(), lambda place: encode(address, place.text), items_of
        ).open(self.timeout)

    async def propose(
        self, command: str | bytes, *, idempotency_key: str | None = None, timeout: float | None = None
    ) -> Result:
        """Have the command applied once, whichever nodes fail meanwhile. With an idempotency key, that also holds for all other
        calls with the same key, from any process: they get the first reply."""
        attempts = self._attempts(timeout, idempotency_key)
        response = await (
            self._cluster.propose_in_session(command, attempts)
            if idempotency_key is None
            else self._cluster.call(
                "Lockstep/Propose", encode(command), attempts, ("idempotency-key", _checked_key(idempotency_key))
            )
        )
        return Result(_accepted(response), response.number(3), response.number(4), response.number(6))

    async def query(
        self,
        query: str | bytes,
        *,
        consistency: Consistency = "linearizable",
        max_staleness: float = 0,
        after: Result | None = None,
        timeout: float | None = None,
    ) -> Result:
        """Read the machine's state.
        max_staleness  for "bounded-stale", in seconds
        after          an earlier result; the query sees a state that is at least as new, even at a node that lags"""
        response = await self._query(query, 0, consistency, max_staleness, after, timeout)
        return Result(_accepted(response), response.number(3), 0, response.number(4))

    async def watch_events(
        self, prefix: str | bytes = b"", *, exact: bool = False, start: Bookmark | None = None, commands: bool = False
    ) -> AsyncWatch[Event]:
        """Follow the events whose names begin with the prefix, from now on or from `start`.
        exact     the prefix is a whole name
        commands  follow the commands that begin with the prefix instead; needs the permission `tail`"""

        def request_of(place: Bookmark) -> bytes:
            return encode(
                prefix, encode(Fixed64(place.cluster_id), Fixed64(place.position), place.number), commands, exact
            )

        def items_of(response: Message, _: Bookmark) -> tuple[list[tuple[Bookmark, Event]], Bookmark]:
            if response.number(3) and not commands:
                raise Invalid(
                    "the application has shards, and watch_events() would miss the events of all but one; use watch()"
                )
            after = Message(response.data(2))
            items = [
                (Bookmark(after.number(1), event.position, event.number), event)
                for event in map(event_of, response.messages(1))
            ]
            return items, Bookmark(after.number(1), after.number(2), after.number(3))

        if start and start.text:
            raise Invalid("the bookmark is one of watch()")
        return await Stream(self._cluster, "Lockstep/Watch", start or Bookmark(), request_of, items_of).open(
            self.timeout
        )

    async def close(self) -> None:
        """End the session, the watches, and the calls in flight."""
        await self._cluster.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Listing:
    """An AsyncListing that blocks."""

    def __init__(self, listing: AsyncListing) -> None:
        self._listing = listing

    def page(self, cursor: str | None = None) -> Page:
        return _loop.wait(self._listing.page(cursor))

    def __iter__(self) -> Iterator[Entity]:
        yield from (page := self.page()).entities
        while page.next:
            yield from (page := self.page(page.next)).entities


def _blocking(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate["Client", P], T]:
    return _adapted(method, _loop.wait)


def _watching(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, AsyncWatch[T]]],
) -> Callable[Concatenate["Client", P], Watch[T]]:
    return _adapted(method, lambda opening: Watch(_loop.wait(opening)))


def _adapted(
    method: Callable[Concatenate[AsyncClient, P], Any], finish: Callable[[Any], T]
) -> Callable[Concatenate["Client", P], T]:
    return functools.wraps(method)(
        lambda client, /, *arguments, **options: finish(method(client._async, *arguments, **options))
    )


class Client:
    """An AsyncClient that blocks, with the same arguments. All threads of a program may share it, with any number of calls in flight."""

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: float = 10.0,
        ca: Path = None,
        certificate: Path = None,
        key: Path = None,
        node_uris: str | None = None,
    ) -> None:
        self._async = AsyncClient(
            endpoints, timeout=timeout, ca=ca, certificate=certificate, key=key, node_uris=node_uris
        )

    ask = _blocking(AsyncClient.ask)
    read = _blocking(AsyncClient.read)
    show = _blocking(AsyncClient.show)
    list = _adapted(AsyncClient.list, Listing)
    watch = _watching(AsyncClient.watch)
    propose = _blocking(AsyncClient.propose)
    query = _blocking(AsyncClient.query)
    watch_events = _watching(AsyncClient.watch_events)
    close = _blocking(AsyncClient.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
