# SPDX-License-Identifier: Apache-2.0
"""Commands and queries, on the package's loop: finds the leader, repeats requests, and keeps the session.
Every request here is safe to repeat, because a command has a session and a number, or an idempotency key. An attempt was surely not
applied only if it has the trailer `lockstep-outcome: not-appended`, or was refused as invalid, or its session had ended."""
import asyncio
import atexit
import contextlib
import dataclasses
import time
import weakref
from collections.abc import AsyncIterator

import grpc.aio
from grpc import StatusCode

from . import _loop, _wire
from ._connections import Connection, Connections, Unreachable
from ._errors import (Denied, HandshakeFailed, Invalid, LockstepError, NotApplied, OutcomeUnknown, Refused, ReplyGone, Skipped,
                      Unavailable)
from ._search import Search
from ._tls import Identity
from ._wire import Result

SERVICE = "/lockstep.v1.Lockstep/"
COMMAND_BYTES_MAX = (4 << 20) - 64
ATTEMPT_SECONDS, ATTEMPT_SECONDS_MAX = 2.0, 16.0  # a silent node may hang; each further attempt may take twice as long
PAUSE_SECONDS, PAUSE_SECONDS_MAX = 0.005, 0.16  # between attempts
FORWARD_SECONDS = 30.0  # how long followers forward requests after the leader could not be dialled
KEY_SECONDS = 30.0  # half of the minute for which even a full cluster keeps an idempotency key
PENDING, NO_REPLY, MOVED, FENCED = 1009, 1010, 1015, 1016  # LOCKSTEP_PENDING and so on


class Stale(Invalid):
    """NOT_FOUND: the session has ended, or an index belongs to another cluster."""


class Elsewhere(Exception):
    """Another shard must get the request. Without a redirect, this shard is fenced or cannot be reached: it may have been removed,
    or restored at other addresses, and the other shards know that."""

    def __init__(self, redirect: bytes = b"") -> None:
        self.redirect = redirect


FINAL: dict[StatusCode, type[NotApplied]] = {
    StatusCode.INVALID_ARGUMENT: Invalid,
    StatusCode.OUT_OF_RANGE: Invalid,
    StatusCode.UNIMPLEMENTED: Invalid,
    StatusCode.NOT_FOUND: Stale,
    StatusCode.PERMISSION_DENIED: Denied,  # K2
    StatusCode.UNAUTHENTICATED: HandshakeFailed,  # we have sent plain text
}


def trailers_of(error: grpc.aio.AioRpcError) -> dict[str, str]:
    return {name: value for name, value in error.trailing_metadata() or ()}


class Route:
    """The node that is asked next. Concurrent requests may share a route."""

    def __init__(self, endpoints: list[str], current: str) -> None:
        self.endpoints, self.current = endpoints, current
        self._turn = 0
        self._named = ""  # the leader that a node has named last
        self._forward_until = 0.0

    def may_forward(self) -> bool:
        return time.monotonic() < self._forward_until

    def follow(self, leader: str) -> None:
        self.current = self._named = leader
        self._forward_until = 0.0

    def leave(self, endpoint: str, leader: str = "", is_unreachable: bool = False) -> None:
        """Go to the leader that the endpoint has named, or else to the next endpoint."""
        if endpoint != self.current:
            return  # another request has moved on already
        if not is_unreachable:
            self._forward_until = 0.0
        elif endpoint == self._named:  # for example behind a forwarded port
            self._forward_until = time.monotonic() + FORWARD_SECONDS
        if leader and leader != endpoint:
            self.current = self._named = leader
        else:
            self._turn = self.endpoints.index(endpoint) + 1 if endpoint in self.endpoints else self._turn + 1
            self.current = self.endpoints[self._turn % len(self.endpoints)]


class Attempts:
    """The attempts to send one request so far, at all shards."""

    def __init__(self, route: Route, may_leave: bool = False, key: str | None = None) -> None:
        self.route = route
        self.may_leave = may_leave  # for another shard, if no node can be reached
        self.key = key  # a command's idempotency key
        self.pending: Result | None = None  # the answer of a command that was applied, and whose reply is deferred
        self.unreachable: set[str] = set()  # since the last connection
        self.was_unsure = False  # before the last attempt
        self.is_unsure = False  # the request is a command, and an attempt may have been appended
        self.sent = 0.0  # when the first such attempt began; if there is none, the last attempt
        self.why = "no node has answered in time"
        self.seconds = ATTEMPT_SECONDS
        self.lost = 0  # how many nodes were lost while they had the request
        self.tls_causes: dict[str, str | None] = {}  # of the endpoints that could not be dialled since the last connection
        self._pause = PAUSE_SECONDS

    def note_command(self) -> None:
        """C2: raises OutcomeUnknown if this attempt could apply the command a second time."""
        if not self.is_unsure:
            self.is_unsure, self.sent = True, time.monotonic()
        elif self.key and time.monotonic() >= self.sent + KEY_SECONDS:
            raise OutcomeUnknown("no answer within 30 s; the command is not sent again, because the cluster may forget its key")

    def note_unreachable(self, endpoint: str, error: Unreachable) -> None:
        """K1: raises HandshakeFailed once all endpoints have failed, if TLS is a cause."""
        if not error.is_slow:
            self.tls_causes[endpoint] = error.tls_cause
        cause = next((f"{where}: TLS: {why}" for where, why in self.tls_causes.items() if why), None)
        self.why = cause or f"{endpoint}: cannot be reached"
        if cause and self.tls_causes.keys() >= set(self.route.endpoints) and not self.is_unsure:
            raise HandshakeFailed(cause) from None
        self.route.leave(endpoint, is_unreachable=True)
        self.unreachable.add(endpoint)
        if self.may_leave and self.unreachable >= set(self.route.endpoints) and (self.key or not self.is_unsure):
            self.unreachable.clear()
            raise Elsewhere from None

    def accept(self, code: int, result: Result) -> Result:
        """C9: in a session, a shard's refusal holds for all copies of the command. But a key may have moved with its entity."""
        if code in (MOVED, FENCED) and result.reply.startswith(b"shard "):
            self.is_unsure = bool(self.pending or self.key and self.was_unsure)
            if code == FENCED:
                self.why = result.reply.decode(errors="replace")
            raise Elsewhere(result.reply if code == MOVED else b"")
        if code != 0:
            raise Refused(code, result.reply.decode(errors="replace"))
        return result

    async def pause(self) -> None:
        await asyncio.sleep(self._pause)
        self._pause = min(self._pause * 2, PAUSE_SECONDS_MAX)


class Session:
    def __init__(self, response: bytes) -> None:
        self.id, self.expiry, self.window = _wire.open_session_response(response)
        self.seq = 0
        self.running: dict[int, asyncio.Event] = {}  # by seq; set when the command has ended
        self.used = time.monotonic()


class Cluster:
    def __init__(self, endpoints: list[str], identity: Identity, is_shard: bool = False) -> None:
        self._is_shard = is_shard  # according to a map
        self.connections = Connections(identity)
        self.is_closed = False
        self._route = Route(endpoints, endpoints[0])  # leads to the leader
        self._search = Search(self.connections, endpoints, self._route.follow)
        self._session: Session | None = None
        self._numbering = asyncio.Lock()  # commands get their numbers in the order of their calls
        self._deadlines: set[asyncio.Timeout] = set()
        _clusters.add(self)

    def set_endpoints(self, endpoints: list[str]) -> None:
        self._route.endpoints[:] = endpoints  # the search and all routes share the list
        if self._route.current not in endpoints:
            self._route.current = endpoints[0]

    def own_route(self) -> Route:
        """A route for a request that any node serves."""
        return Route(self._route.endpoints, self._route.current)

    @contextlib.asynccontextmanager
    async def deadline(self, attempts: Attempts, seconds: float | None) -> AsyncIterator[None]:
        """End the block after so many seconds, or when the client closes. The exception says what became of the request."""
        if self.is_closed:
            raise Invalid("the client is closed")
        try:
            async with asyncio.timeout(seconds) as deadline:
                self._deadlines.add(deadline)
                try:
                    yield
                finally:
                    self._deadlines.remove(deadline)
        except TimeoutError:
            why, failure = ("the client is closed", Invalid) if self.is_closed else (attempts.why, Unavailable)
            raise (OutcomeUnknown(why) if attempts.is_unsure else failure(why)) from None
        except NotApplied as error:
            if attempts.is_unsure and not isinstance(error, Skipped):
                raise OutcomeUnknown(str(error)) from None
            raise

    async def propose(self, command: bytes, attempts: Attempts) -> Result:
        """The caller has the deadline, as for query() and last_shard()."""
        if len(command) > COMMAND_BYTES_MAX:
            raise Invalid(f"the command is over the limit of {COMMAND_BYTES_MAX} bytes; send a smaller one")
        attempts.route = self._route
        if attempts.pending:
            return await self._await_reply(attempts.pending, None, attempts)
        if attempts.key is None:
            response = await self._propose_in_session(command, attempts)
        else:
            response = await self._send("Propose", _wire.propose_request(command), attempts, ("idempotency-key", attempts.key))
        code, result = _wire.propose_response(response)
        if code != PENDING or not result.reply.startswith(b".reply "):
            return attempts.accept(code, result)
        attempts.pending = result
        return await self._await_reply(result, result, attempts)

    async def query(self, request: bytes, attempts: Attempts) -> Result:
        attempts.route = self._route
        return attempts.accept(*_wire.query_response(await self._send("Query", request, attempts)))

    async def last_shard(self, attempts: Attempts) -> int:
        """The highest number of a shard, or 0 if this cluster is no shard. The machine is not asked, so it may be of any kind."""
        attempts.route = self.own_route()
        return _wire.locate_response(await self._send("Locate", b"", attempts))[3]

    @_loop.on_loop
    async def close(self) -> None:
        for deadline in self._deadlines:
            if not deadline.expired():
                deadline.reschedule(0)
        session, self._session, self.is_closed = self._session, None, True
        if session:
            with contextlib.suppress(LockstepError, TimeoutError):  # the session will expire
                async with asyncio.timeout(1.0):
                    await self._send("CloseSession", _wire.session_request(session.id), Attempts(self._route))
        self.connections.retire_all()

    async def _await_reply(self, pending: Result, after: Result | None, command: Attempts) -> Result:
        """A deferred reply is state, so any node can wait for it. The command no longer takes a place in the session's window."""
        command.why = "the command was applied, but its reply has not come in time"
        request = _wire.query_request(pending.reply, "follower", after=after)
        attempts = Attempts(self.own_route(), command.may_leave)
        while True:
            try:
                code, result = _wire.query_response(await self._send("Query", request, attempts, is_wait=True))
            except Stale:
                raise OutcomeUnknown("the cluster was restored or recovered while the reply was pending") from None
            if code == NO_REPLY:
                raise OutcomeUnknown(result.reply.decode(errors="replace"))
            if code != PENDING:
                index = result.index if result.cluster_id == pending.cluster_id else pending.index
                return command.accept(code, dataclasses.replace(pending, reply=result.reply, index=index))
            await attempts.pause()

    async def _propose_in_session(self, command: bytes, attempts: Attempts) -> bytes:
        while True:
            async with self._numbering:
                session = self._session or await self._open_session(attempts)
                if oldest := session.running.get(session.seq + 1 - session.window):  # C5
                    await oldest.wait()
                seq = session.seq = session.seq + 1
                session.running[seq] = asyncio.Event()
            try:
                response = await self._send("Propose", _wire.propose_request(command, session.id, seq), attempts)
                session.used = time.monotonic()
                return response
            except Stale:
                self._forget(session)
                if attempts.is_unsure:
                    raise
            finally:
                session.running.pop(seq).set()

    async def _open_session(self, attempts: Attempts) -> Session:
        """A repetition may open two sessions, which is harmless: the unused session expires."""
        self._session = Session(await self._send("OpenSession", b"", attempts))
        _loop.spawn(self._keep_alive(self._session))
        return self._session

    def _forget(self, session: Session) -> None:
        if self._session is session:
            self._session = None

    async def _keep_alive(self, session: Session) -> None:
        while self._session is session:
            if (rest := session.used + session.expiry / 3 - time.monotonic()) > 0:
                await asyncio.sleep(rest)
                continue
            attempts = Attempts(self._route)
            try:
                async with self.deadline(attempts, None):
                    await self._send("KeepAlive", _wire.session_request(session.id), attempts)
            except Stale:
                self._forget(session)
            except LockstepError:
                pass  # the next command meets the same error, and reports it
            session.used = time.monotonic()

    async def _send(self, method: str, request: bytes, attempts: Attempts, *metadata: tuple[str, str], is_wait: bool = False) -> bytes:
        """Repeat the request until a node answers it, or refuses it for good. The caller has the deadline."""
        route = attempts.route
        if self._is_shard:
            request += _wire.routed(method)
        while True:
            endpoint, attempts.was_unsure = route.current, attempts.is_unsure
            watched = contextlib.nullcontext() if is_wait else self._search.attempt(endpoint)
            try:
                async with watched, self.connections.to(endpoint) as connection:
                    attempts.tls_causes.clear()
                    attempts.unreachable.clear()
                    if method == "Propose":
                        attempts.note_command()
                    headers = (*metadata, ("lockstep-wait", "yes" if is_wait else "no"),
                               ("lockstep-forward", "yes" if route.may_forward() else "no"))
                    response: bytes = await connection.channel.unary_unary(SERVICE + method)(request, timeout=attempts.seconds, metadata=headers)
                    return response
            except TimeoutError:
                continue  # at the new leader
            except Unreachable as error:
                attempts.note_unreachable(endpoint, error)
            except grpc.aio.AioRpcError as error:
                trailers = trailers_of(error)
                if trailers.get("lockstep-outcome") == "not-appended" or FINAL.get(error.code()) in (Invalid, Stale):
                    attempts.is_unsure = attempts.was_unsure
                await _recover(error, trailers, endpoint, connection, attempts)
                if method == "Query" and not is_wait and attempts.lost == 2:
                    raise Unavailable("two nodes were lost while they had this query: it may be what ends them") from None
            await attempts.pause()


async def _recover(error: grpc.aio.AioRpcError, trailers: dict[str, str], endpoint: str, connection: Connection, attempts: Attempts) -> None:
    """Prepare the attempt after a failed one, or raise the error that every further attempt would get."""
    status, outcome = error.code(), trailers.get("lockstep-outcome")
    attempts.why = f"{endpoint}: {error.details()}"
    if outcome == "skipped":
        raise Skipped(attempts.why) from None
    if status == StatusCode.ALREADY_EXISTS:
        raise ReplyGone(attempts.why) from None
    if "lockstep-retry-after-ms" in trailers:
        return await asyncio.sleep(int(trailers["lockstep-retry-after-ms"]) / 1000)
    is_too_large = status == StatusCode.RESOURCE_EXHAUSTED
    if status in FINAL or is_too_large or trailers.get("lockstep-cause") == "machine":
        raise FINAL.get(status, Invalid)(attempts.why) from None
    if status == StatusCode.DEADLINE_EXCEEDED:
        attempts.seconds = min(attempts.seconds * 2, ATTEMPT_SECONDS_MAX)
    elif outcome is None:
        attempts.lost += 1
        connection.retire()
    attempts.route.leave(endpoint, trailers.get("lockstep-leader", ""))


_clusters: weakref.WeakSet[Cluster] = weakref.WeakSet()


@atexit.register
def _close_all() -> None:
    """A short program need not close its clients: their sessions end with it."""
    if _loop.is_running():
        for cluster in list(_clusters):
            _loop.wait(cluster.close())
