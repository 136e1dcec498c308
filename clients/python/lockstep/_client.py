# SPDX-License-Identifier: Apache-2.0
"""The public clients. AsyncClient implements the calls, and the blocking Client runs them on the package's loop."""

import builtins
import dataclasses
import functools
import json
import os
import re
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar

from . import _keys, _loop, _service
from . import _pb as pb
from ._cluster import FENCED, MOVED, Attempts, Cluster
from ._errors import BulkError, Invalid, LockstepError, OutcomeUnknown, Refused
from ._session import Proposer
from ._tls import Identity, Path
from ._watch import AsyncWatch, Stream, Watch
from ._wire import (
    CONSISTENCIES,
    Bookmark,
    Consistency,
    Entity,
    Event,
    Fields,
    Page,
    Reply,
    Result,
    bytes_of,
    checked_name,
    entity_of,
    event_of,
    json_of,
    reply_of,
)

P = ParamSpec("P")
T = TypeVar("T")
LOCAL_ENDPOINTS = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403"
QUERY_KINDS = {"Entities/Read": pb.Kind.KIND_READ, "Entities/Show": pb.Kind.KIND_SHOW}
NO_METHOD = 1017  # LOCKSTEP_NO_METHOD
NO_METHOD_PREFIX = pb.encode(pb.Error, code=NO_METHOD)


class ProtobufMessage(Protocol):
    def SerializeToString(self) -> bytes: ...


def _accepted(response: pb.Message, is_typed: bool = False) -> bytes:
    """Return the reply in a ProposeResponse or a QueryResponse, or raise Refused."""
    reply: bytes = response.reply
    if response.code == 0:
        return reply

    # The reason for rejecting a plain request is text, except that the entity runtime always sends an Error message.
    if is_typed or reply.startswith(NO_METHOD_PREFIX):
        raise Refused(response.code, pb.Error.FromString(reply).message)
    raise Refused(response.code, reply.decode(errors="replace"))


def _result_of(response: pb.Message) -> Result:
    return Result(_accepted(response), response.index, response.position, response.cluster_id)


def _outcome_of(answer: pb.Message | LockstepError) -> Result | LockstepError:
    """Like _result_of(), but returns exceptions instead of raising them."""
    try:
        return answer if isinstance(answer, LockstepError) else _result_of(answer)
    except Refused as refused:
        return refused


def _index_bound(value: object) -> str | None:
    return value if value is None or isinstance(value, str) else json.dumps(value)


def _commands_of(commands: Iterable[str | bytes]) -> list[bytes]:
    if isinstance(commands, str | bytes):
        raise Invalid("propose_many() takes a list of commands")
    return [bytes_of(command) for command in commands]


def _checked_key(key: str) -> str:
    if key == "":
        raise Invalid(
            "the idempotency key is empty; if it is that of an OutcomeUnknown, that command had no key and may have "
            "been applied"
        )
    if not re.fullmatch(r"(?! )[ -~]{1,128}(?<! )", key):
        raise Invalid("an idempotency key has 1 to 128 printable ASCII characters, and no space at its ends")
    return key


def _precondition_of(cluster_id: str | int | None) -> list[tuple[str, str]]:
    """Return the metadata with which the nodes of any other cluster reject a call."""
    source = "cluster_id"
    if cluster_id is None:
        source = "LOCKSTEP_CLUSTER_ID"
        cluster_id = os.environ.get(source, "")
    if cluster_id == "":
        return []

    text = f"{cluster_id:016x}" if type(cluster_id) is int else cluster_id
    if not isinstance(text, str) or not re.fullmatch(r"(?!0{16})[0-9a-fA-F]{16}", text):
        raise ValueError(
            f"{source} {cluster_id!r} is not a cluster id; give the 16 hexadecimal digits from 'lockstep status --wide'"
        )
    return [("lockstep-cluster-id", text)]


class AsyncListing:
    """The entities that list() has selected. Iterate over them, or fetch pages. Each page is a separate query."""

    def __init__(self, client: "AsyncClient", selection: dict[str, object]) -> None:
        self._client = client
        self._selection = selection  # fields of ListRequest

    async def page(self, cursor: str | None = None) -> Page:
        """Return the first page, or the page at an earlier page's `next`. Only the last page can be empty."""
        while True:
            request = pb.encode(pb.ListRequest, **self._selection, page=cursor)
            response = await self._client._call("Entities/List", request)

            # A node may return an empty page before the end of the list.
            cursor = response.next or None
            if response.entities or not cursor:
                return Page([entity_of(entity) for entity in response.entities], cursor)

    async def __aiter__(self) -> AsyncIterator[Entity]:
        cursor = None
        while True:
            page = await self.page(cursor)
            for entity in page.entities:
                yield entity

            if not page.next:
                return
            cursor = page.next


class AsyncClient:
    """A client of a cluster and all its shards. Any number of tasks, event loops and threads may share it."""

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: float = 10.0,
        ca: Path = None,
        certificate: Path = None,
        key: Path = None,
        node_uris: str | None = None,
        cluster_id: str | int | None = None,
    ) -> None:
        """Create a client, which connects at its first call. Raises ValueError for an unusable argument or file.

        endpoints             "HOST:PORT,..." or a list; None = $LOCKSTEP_ENDPOINTS, or the nodes of `lockstep local`
        timeout               the default timeout of a call in seconds, including retries
        ca, certificate, key  files for TLS; None = $LOCKSTEP_CA, $LOCKSTEP_CERTIFICATE, $LOCKSTEP_KEY
        node_uris             "URI,..." for nodes whose certificates name no host; None = $LOCKSTEP_NODE_URIS
        cluster_id            use only this cluster: 16 hexadecimal digits, or a result's cluster_id; "" = any cluster;
                              None = $LOCKSTEP_CLUSTER_ID
        """
        if endpoints is None:
            endpoints = os.environ.get("LOCKSTEP_ENDPOINTS") or LOCAL_ENDPOINTS
        if isinstance(endpoints, str):
            endpoints = re.split(r"\s*,\s*|\s+", endpoints.lstrip("\ufeff").strip())

        # A host is printable ASCII without a slash, which rules out URLs.
        listed = [endpoint.strip() for endpoint in endpoints]
        if not listed or not all(re.fullmatch(r"[!-.0-~]+:[0-9]{1,5}", endpoint) for endpoint in listed):
            raise ValueError(f"the endpoints must have the form HOST:PORT, but are {listed}")

        self.timeout = timeout
        self._endpoints = list(dict.fromkeys(listed))
        self._identity = Identity(ca, certificate, key, node_uris)
        self._metadata = _precondition_of(cluster_id)
        self._proposers: dict[int, Proposer] = {}  # by process id

    @property
    def _proposer(self) -> Proposer:
        """A forked process must share neither the connections nor the session of its parent."""
        pid = os.getpid()
        if pid not in self._proposers:
            # Threads may race here. setdefault() picks one winner without a lock, which a fork could copy while held.
            self._proposers.setdefault(pid, Proposer(Cluster(self._endpoints, self._identity, self._metadata)))
        return self._proposers[pid]

    @property
    def _cluster(self) -> Cluster:
        return self._proposer.cluster

    def _attempts(self, timeout: float | None, key: str | None = None) -> Attempts:
        return Attempts(self.timeout if timeout is None else timeout, None if key is None else _checked_key(key))

    async def _call(self, method: str, request: bytes) -> pb.Message:
        return await self._cluster.call(method, request, Attempts(self.timeout))

    async def _query(
        self,
        query: str | bytes,
        kind: int,
        consistency: Consistency,
        max_staleness: float,
        after: Result | None,
        timeout: float | None,
    ) -> pb.Message:
        if consistency not in CONSISTENCIES or not 0 <= max_staleness * 1000 < 1 << 32:
            raise Invalid(f"the consistency must be one of {', '.join(CONSISTENCIES)}, and the staleness 0 to 49 days")

        # An index is valid in one cluster only, so the cluster id accompanies it (C6).
        request = pb.encode(
            pb.QueryRequest,
            query=bytes_of(query),
            kind=kind,
            consistency=CONSISTENCIES[consistency],
            max_staleness_ms=int(max_staleness * 1000),
            min_index=after.index if after else 0,
            cluster_id=after.cluster_id if after else 0,
        )
        attempts = self._attempts(timeout)
        attempts.prefers_leader = consistency == "linearizable"
        return await self._cluster.call("Lockstep/Query", request, attempts)

    async def _read(
        self, method: str, request: bytes, consistency: Consistency, max_staleness: float, timeout: float | None
    ) -> pb.Message:
        """Call Read or Show at the given consistency level."""
        attempts = self._attempts(timeout)
        attempts.prefers_leader = consistency == "linearizable"

        # Only the Query RPC offers the weaker levels, but it is not forwarded to other shards. If the entity is
        # elsewhere, fall back to a linearizable read, which satisfies every level.
        if consistency not in ("linearizable", "follower"):
            response = await self._query(request, QUERY_KINDS[method], consistency, max_staleness, None, timeout)
            if response.code not in (MOVED, FENCED):
                return pb.decode_response(method, _accepted(response, is_typed=True))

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
        """Send a message to an entity, which handles it once. Waits for the reply, even if the entity defers it."""
        request = pb.encode(pb.AskRequest, address=address, message=checked_name(message), fields=json_of(fields))
        attempts = self._attempts(timeout, idempotency_key)
        with _keys.given_by_caller(idempotency_key):
            return reply_of(await self._proposer.ask(request, attempts))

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
        request = pb.encode(pb.AskRequest, address=address, message=checked_name(query), fields=json_of(fields))
        response = await self._read("Entities/Read", request, consistency, max_staleness, timeout)
        return reply_of(response)

    async def show(
        self,
        address: str,
        *,
        consistency: Consistency = "linearizable",
        max_staleness: float = 0,
        timeout: float | None = None,
    ) -> Entity | None:
        """Return the entity, or None if there is none at this address."""
        request = pb.encode(pb.ShowRequest, address=address, allow_absent=True)
        response = await self._read("Entities/Show", request, consistency, max_staleness, timeout)
        return entity_of(response.entity) if response.HasField("entity") else None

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
        selection: dict[str, object] = {
            "type": checked_name(type_name),
            "prefix": key,
            "phase": phase,
            "stopped": stopped,
            "by": by,
            "equal": _index_bound(equal),
            "from": _index_bound(from_),
            "to": _index_bound(to),
            "reverse": reverse,
            "count": page_size,
        }
        return AsyncListing(self, selection)

    async def watch(self, target: str, *, prefix: bool = False, start: Bookmark | None = None) -> AsyncWatch[Entity]:
        """Watch an entity or a type.

        target  "TYPE/KEY" yields the entity's current state, if it exists, and then each change.
                "TYPE" yields the changes of all entities of that type
        prefix  watch all entities with an address that begins with `target`
        start   resume at the bookmark of an earlier watch, without the current state
        """
        if start and start.position:
            raise Invalid("the bookmark belongs to watch_events()")

        # The server has no prefix filter, so watch the whole type, and filter here.
        address = target.partition("/")[0] if prefix else target

        # A resumed watch must assume that its reader has seen the entity.
        last = None
        if start and start.text:
            last = Entity(address=target, phase="", record={}, timer_ns=None, stopped=False, ended=False)

        def request_of(place: Bookmark) -> bytes:
            return pb.encode(pb.WatchEntitiesRequest, address=address, bookmark=place.text)

        def items_of(response: pb.Message, before: Bookmark) -> tuple[list[tuple[Bookmark, Entity]], Bookmark]:
            nonlocal last
            after = Bookmark(text=response.bookmark)

            if response.absent and last and not last.ended:
                # The entity has moved, and ended at its new shard before the watch arrived there.
                last = dataclasses.replace(last, ended=True)
            elif response.HasField("entity") and response.entity.address.startswith(target):
                last = entity_of(response.entity)
            else:
                return [], after
            return [(before, last)], after

        stream = Stream(self._cluster, "Entities/Watch", start or Bookmark(), request_of, items_of)
        return await stream.open(self.timeout)

    async def propose(
        self, command: str | bytes, *, idempotency_key: str | None = None, timeout: float | None = None
    ) -> Result:
        """Apply a command once, even if nodes fail in the meantime. Concurrent commands are batched automatically.

        Further calls with the same idempotency key, from any process, get the first reply.
        """
        attempts = self._attempts(timeout, idempotency_key)
        if idempotency_key is None:
            return _result_of(await self._proposer.propose(bytes_of(command), attempts))

        request = pb.encode(pb.ProposeRequest, command=bytes_of(command))
        with _keys.given_by_caller(idempotency_key):
            return _result_of(await self._cluster.call("Lockstep/Propose", request, attempts))

    async def call(
        self,
        method: str,
        request: ProtobufMessage | bytes,
        *,
        idempotency_key: str | None = None,
        timeout: float | None = None,
    ) -> Result:
        """Call a unary method of the state machine's own service. A command is applied once, even if nodes fail.

        method   such as "bank.v1.Bank/Deposit"
        request  a protobuf message, or its encoding. The result's `reply` is the encoded response
        """
        if hasattr(request, "SerializeToString"):
            encoded = request.SerializeToString()
        elif isinstance(request, bytes | bytearray | memoryview):
            encoded = bytes(request)
        else:
            raise Invalid("the request must be a protobuf message, or its encoding")

        attempts = self._attempts(timeout, idempotency_key)
        if idempotency_key is None:
            attempts.generate_key()

        try:
            with _keys.given_by_caller(idempotency_key):
                return _result_of(await self._cluster.call(_service.path_of(method), encoded, attempts))
        except OutcomeUnknown as unknown:
            unknown.idempotency_key = attempts.key or ""
            raise

    async def propose_many(
        self, commands: Iterable[str | bytes], *, timeout: float | None = None
    ) -> builtins.list[Result]:
        """Apply many commands, each once and in order, and return their results. This is not a transaction.

        The timeout applies to each batch and each retried command, instead of the whole call.

        Raises BulkError if any command fails. The call continues after Refused, but sends no further batch after any
        other exception.
        """
        return await self._propose_all(_commands_of(commands), timeout)

    async def _propose_all(self, commands: builtins.list[bytes], timeout: float | None) -> builtins.list[Result]:
        seconds = self.timeout if timeout is None else timeout
        outcomes: list[Result | LockstepError] = []
        while len(outcomes) < len(commands):
            answers = await self._proposer.propose_some(commands, len(outcomes), seconds)
            outcomes += map(_outcome_of, answers)
            if any(isinstance(answer, LockstepError) for answer in answers):
                break

        results = [outcome for outcome in outcomes if isinstance(outcome, Result)]
        if len(results) < len(commands):
            raise BulkError(outcomes)
        return results

    async def query(
        self,
        query: str | bytes,
        *,
        consistency: Consistency = "linearizable",
        max_staleness: float = 0,
        after: Result | None = None,
        timeout: float | None = None,
    ) -> Result:
        """Query the state machine.

        max_staleness  for "bounded-stale", in seconds
        after          an earlier result; the query sees a state that is at least as new, even at a node that lags"""
        response = await self._query(query, pb.Kind.KIND_PLAIN, consistency, max_staleness, after, timeout)
        return Result(_accepted(response), index=response.index, position=0, cluster_id=response.cluster_id)

    async def watch_events(
        self, prefix: str | bytes = b"", *, exact: bool = False, start: Bookmark | None = None, commands: bool = False
    ) -> AsyncWatch[Event]:
        """Follow the events whose names begin with the prefix, from now on or from `start`.

        exact     the prefix is a whole name
        commands  follow the commands that begin with the prefix instead; needs the permission `tail`"""

        def request_of(place: Bookmark) -> bytes:
            bookmark = {"cluster_id": place.cluster_id, "position": place.position, "number": place.number}
            return pb.encode(pb.WatchRequest, prefix=bytes_of(prefix), start=bookmark, commands=commands, exact=exact)

        def items_of(response: pb.Message, _: Bookmark) -> tuple[list[tuple[Bookmark, Event]], Bookmark]:
            if response.shards and not commands:
                raise Invalid(
                    "the application has shards, and watch_events() would miss the events of all but one; use watch()"
                )

            after = Bookmark(response.next.cluster_id, response.next.position, response.next.number)
            items = [
                (Bookmark(after.cluster_id, event.position, event.number), event_of(event)) for event in response.events
            ]
            return items, after

        if start and start.text:
            raise Invalid("the bookmark belongs to watch()")

        stream = Stream(self._cluster, "Lockstep/Watch", start or Bookmark(), request_of, items_of)
        return await stream.open(self.timeout)

    async def close(self) -> None:
        """End the session, the watches, and the calls in flight."""
        await self._proposer.close()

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
        page = self.page()
        yield from page.entities
        while page.next:
            page = self.page(page.next)
            yield from page.entities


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
    """Turn a method of AsyncClient into one of Client with the same signature. `finish` converts the result."""
    return functools.wraps(method)(
        lambda client, /, *arguments, **options: finish(method(client._async, *arguments, **options))
    )


class Client:
    """The blocking version of AsyncClient, with the same arguments. Any number of threads may share it."""

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: float = 10.0,
        ca: Path = None,
        certificate: Path = None,
        key: Path = None,
        node_uris: str | None = None,
        cluster_id: str | int | None = None,
    ) -> None:
        self._async = AsyncClient(
            endpoints,
            timeout=timeout,
            ca=ca,
            certificate=certificate,
            key=key,
            node_uris=node_uris,
            cluster_id=cluster_id,
        )

    ask = _blocking(AsyncClient.ask)
    read = _blocking(AsyncClient.read)
    show = _blocking(AsyncClient.show)
    list = _adapted(AsyncClient.list, Listing)
    watch = _watching(AsyncClient.watch)
    propose = _blocking(AsyncClient.propose)
    call = _blocking(AsyncClient.call)
    query = _blocking(AsyncClient.query)
    watch_events = _watching(AsyncClient.watch_events)
    close = _blocking(AsyncClient.close)

    def propose_many(self, commands: Iterable[str | bytes], *, timeout: float | None = None) -> builtins.list[Result]:
        """See AsyncClient.propose_many()."""
        # A generator may block or use this client, so it must run on the caller's thread.
        return _loop.wait(self._async._propose_all(_commands_of(commands), timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
