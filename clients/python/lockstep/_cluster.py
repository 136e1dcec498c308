# SPDX-License-Identifier: Apache-2.0
"""Sends the requests of one client in one process, on the package's loop. Any node takes any request,
so the client stays at one endpoint, and goes to the next after a failure. Every request here is safe to repeat: a command has a session and
a number, or an idempotency key, or is about a job. An attempt was surely not applied only if the node says so."""

import asyncio
import atexit
import base64
import contextlib
import itertools
import math
import time
from collections.abc import AsyncIterator

from . import _loop
from ._errors import (
    Denied,
    HandshakeFailed,
    Invalid,
    LockstepError,
    NotApplied,
    OutcomeUnknown,
    Refused,
    ReplyGone,
    Skipped,
    Unavailable,
)
from ._grpc import Connection, Failure, Status
from ._tls import Identity
from ._wire import Fixed64, Message, encode

REQUEST_BYTES_MAX = 4 << 20
ATTEMPT_SECONDS, ATTEMPT_SECONDS_MAX = 2.0, 16.0  # a silent node may hang; each further attempt may take twice as long
# C11: an attempt at these methods lasts while the node answers pings. The others wait by design, for jobs, replies or moving entities.
# A second copy of them runs no handler twice, but the jobs of an abandoned Take return only when their leases end.
PINGED = ("Lockstep/", "Entities/Read", "Entities/Show", "Entities/List")
PINGED_SECONDS_MAX = 600.0  # the longest deadline that a node grants
ANSWER_SECONDS = 0.5  # after an attempt's deadline, for the node to say what has become of the request
PAUSE_SECONDS, PAUSE_SECONDS_MAX = 0.005, 0.16  # between attempts
DIAL_WAIT_SECONDS = 1.0  # then the caller tries another node, while the dial goes on
KEY_SECONDS = 30.0  # half of the minute for which an idempotency key is kept at least
NO_REPLY, MOVED, FENCED = 1010, 1015, 1016  # LOCKSTEP_NO_REPLY and so on


class Stale(Invalid):
    """NOT_FOUND: the session has ended, or an index belongs to another cluster."""


FINAL: dict[int, type[NotApplied]] = {  # K2; RESOURCE_EXHAUSTED: too large; UNAUTHENTICATED: we have sent plain text
    Status.INVALID_ARGUMENT: Invalid,
    Status.OUT_OF_RANGE: Invalid,
    Status.UNIMPLEMENTED: Invalid,
    Status.RESOURCE_EXHAUSTED: Invalid,
    Status.NOT_FOUND: Stale,
    Status.PERMISSION_DENIED: Denied,
    Status.UNAUTHENTICATED: HandshakeFailed,
}


class Attempts:
    """The attempts to send one request so far. `key` is a command's idempotency key, and `seconds` the time for the next attempt."""

    def __init__(self, timeout: float = math.inf, key: str | None = None, seconds: float = ATTEMPT_SECONDS) -> None:
        self.ends, self.key, self.seconds = time.monotonic() + timeout, key, seconds
        self.is_unsure = False  # the request is a command, and an attempt may have been appended
        self.sent = 0.0  # when the first such attempt began; if there is none, the last attempt
        self.is_pending = False  # the command was applied, and its reply is deferred
        self.why = "no node has answered in time"
        self.tls_causes: dict[
            str, str | None
        ] = {}  # of the endpoints that could not be dialled since the last connection
        self._pause = PAUSE_SECONDS

    def note_command(self) -> None:
        """C2: raises OutcomeUnknown if this attempt could apply the command a second time."""
        if not self.is_unsure:
            self.is_unsure, self.sent = True, time.monotonic()
        elif self.key and time.monotonic() >= self.sent + KEY_SECONDS:
            raise OutcomeUnknown(
                "no answer within 30 s; the command is not sent again, because the cluster may forget its key"
            )

    async def pause(self) -> None:
        """No attempt begins just before the end, because it could only make the outcome unknown."""
        await asyncio.sleep(
            self._pause
            if time.monotonic() + 2 * self._pause + PAUSE_SECONDS_MAX < self.ends or not self.sent
            else math.inf
        )
        self._pause = min(self._pause * 2, PAUSE_SECONDS_MAX)


class Session:
    def __init__(self, response: Message) -> None:
        self.id, self.expiry, self.window, self.seq = (
            Fixed64(response.number(1)),
            response.number(2) / 1000,
            response.number(3),
            0,
        )
        self.running: dict[int, asyncio.Event] = {}  # by seq; set when the command has ended


class Cluster:
    def __init__(self, endpoints: list[str], identity: Identity) -> None:
        self.endpoints, self.current, self.is_closed = endpoints, endpoints[0], False
        self.loop, self._identity = _loop.get(), identity
        self._connections: dict[str, list[Connection]] = {endpoint: [] for endpoint in endpoints}
        self._dials = {endpoint: itertools.count() for endpoint in endpoints}
        self._session: Session | None = None
        self._numbering = asyncio.Lock()  # commands get their numbers in the order of their calls
        self._deadlines: set[asyncio.Timeout] = set()

    @contextlib.asynccontextmanager
    async def deadline(self, attempts: Attempts) -> AsyncIterator[None]:
        """End the block at the timeout, or when the client closes. The exception says what became of the request."""
        if self.is_closed:
            raise Invalid("the client is closed")
        try:
            async with asyncio.timeout_at(attempts.ends) as deadline:
                self._deadlines.add(deadline)
                try:
                    yield
                finally:
                    self._deadlines.remove(deadline)
        except TimeoutError:
            why, failure = ("the client is closed", Invalid) if self.is_closed else (attempts.why, Unavailable)
            why = f"the command was applied, but its reply has not come: {why}" if attempts.is_pending else why
            raise (OutcomeUnknown(why) if attempts.is_unsure else failure(why)) from None
        except NotApplied as error:
            if attempts.is_unsure and not isinstance(error, Skipped):
                raise OutcomeUnknown(str(error)) from None
            raise

    @_loop.on_loop
    async def call(self, method: str, request: bytes, attempts: Attempts, *metadata: tuple[str, str]) -> Message:
        async with self.deadline(attempts):
            return await self._send(method, request, attempts, *metadata)

    @_loop.on_loop
    async def close(self) -> None:
        for deadline in self._deadlines:
            if not deadline.expired():
                deadline.reschedule(0)
        session, self._session, self.is_closed = self._session, None, True
        atexit.unregister(self._close_at_exit)
        if session:
            with contextlib.suppress(LockstepError, TimeoutError):  # the session will expire
                await asyncio.wait_for(self._send("Lockstep/CloseSession", encode(session.id), Attempts()), 1.0)
        self._retire_all()

    def _close_at_exit(self) -> None:
        """A short program need not close its clients: their sessions end with it."""
        if _loop.is_ours(self.loop) and not self.is_closed:
            _loop.wait(self.close())

    @_loop.on_loop
    async def propose_in_session(self, command: str | bytes, attempts: Attempts) -> Message:
        async with self.deadline(attempts):
            while True:
                async with self._numbering:
                    if not (session := self._session):  # a repetition may open two sessions; the unused session expires
                        session = self._session = Session(await self._send("Lockstep/OpenSession", b"", attempts))
                        _loop.spawn(self._keep_alive(session))
                        atexit.register(self._close_at_exit)
                    if oldest := session.running.get(session.seq + 1 - session.window):  # C5
                        await oldest.wait()
                    seq = session.seq = session.seq + 1
                    session.running[seq] = asyncio.Event()
                try:
                    return await self._send("Lockstep/Propose", encode(command, session.id, Fixed64(seq)), attempts)
                except Stale:
                    self._session = None if self._session is session else self._session
                    if attempts.is_unsure:
                        raise
                finally:
                    session.running.pop(seq).set()

    async def _keep_alive(self, session: Session) -> None:
        while await asyncio.sleep(session.expiry / 3, True) and self._session is session:
            with contextlib.suppress(LockstepError):  # the next command meets the same error
                await self.call("Lockstep/KeepAlive", encode(session.id), Attempts())

    def _retire_all(self) -> None:
        for connection in itertools.chain(*self._connections.values()):
            connection.retire()

    async def connect(self, endpoint: str, attempts: Attempts) -> Connection | None:
        """Return a connection that takes a call now. K1: raises HandshakeFailed once all endpoints have failed, if TLS is a cause."""
        if self._identity.renew(age=1.0):  # K3: new calls use the present certificate files
            self._retire_all()
        while True:
            connections = self._connections[endpoint] = [
                connection for connection in self._connections[endpoint] if not connection.is_retired
            ]
            if not (connection := next(filter(Connection.has_space, connections), None)):
                connections.append(connection := Connection(self._identity, endpoint, next(self._dials[endpoint])))
            if connection.is_ready:
                attempts.tls_causes.clear()
                return connection
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(DIAL_WAIT_SECONDS):
                    await connection.is_dialled.wait()
            if not connection.is_ready:
                break
        if connection.is_dialled.is_set():
            connection.retire()
            if self._identity.renew(age=0):
                self._retire_all()
            elif not connection.is_slow:
                attempts.tls_causes[endpoint] = connection.tls_cause
        cause = next((f"{where}: TLS: {why}" for where, why in attempts.tls_causes.items() if why), None)
        attempts.why = cause or f"{endpoint}: cannot be reached"
        if cause and len(attempts.tls_causes) == len(self.endpoints) and not attempts.is_unsure:
            raise HandshakeFailed(cause)
        return None

    def leave(self, endpoint: str, connection: Connection | None) -> str:
        """Return the next endpoint. The same endpoint is dialled anew later, because its name or its load balancer may lead to another node."""
        if connection and time.monotonic() > connection.dialled_at + ATTEMPT_SECONDS:
            connection.retire()
        following = self.endpoints[(self.endpoints.index(endpoint) + 1) % len(self.endpoints)]
        if self.current == endpoint:  # otherwise another request has moved on already
            self.current = following
        return following

    async def _send(self, method: str, request: bytes, attempts: Attempts, *metadata: tuple[str, str]) -> Message:
        """Repeat the request until a node answers it, or refuses it for good. The caller has the deadline."""
        if len(request) > REQUEST_BYTES_MAX:
            raise Invalid(f"the request is over the limit of {REQUEST_BYTES_MAX} bytes; send a smaller one")
        lost = 0
        while True:
            endpoint, was_unsure = self.current, attempts.is_unsure
            if connection := await self.connect(endpoint, attempts):
                if method in ("Lockstep/Propose", "Entities/Ask"):
                    attempts.note_command()
                pings = method.startswith(PINGED)
                seconds = max(
                    0.001, min(PINGED_SECONDS_MAX if pings else attempts.seconds, attempts.ends - time.monotonic())
                )
                headers = [("grpc-timeout", f"{math.ceil(seconds * 1000)}m"), *metadata]
                if pings:
                    headers.append(("lockstep-retry", "no"))  # another node may have a leader
                call = connection.begin(method, request, headers)
                try:
                    return Message(await call.read(attempts.seconds if pings else seconds + ANSWER_SECONDS, pings))
                except Failure as error:
                    failure = error
                finally:
                    connection.end(call)
                attempts.why = f"{endpoint}: {failure}"
                if failure.outcome == "pending" and not attempts.is_pending:
                    attempts.is_pending, error_bytes = (
                        True,
                        base64.b64decode(failure.trailers["lockstep-error-bin"] + "=="),
                    )
                    method, request, metadata = "Entities/AwaitReply", Message(error_bytes).data(3), ()
                    continue
                if failure.outcome in ("not-appended", "refused") or failure.status in (
                    Status.NOT_FOUND,
                    Status.UNIMPLEMENTED,
                ):
                    attempts.is_unsure = was_unsure
                if await judge(failure, attempts):
                    continue
                lost += (
                    method == "Lockstep/Query"
                    and failure.status in (Status.UNAVAILABLE, Status.ABORTED)
                    and not failure.outcome
                )
                if lost == 2:
                    raise Unavailable("two nodes were lost while they had this query: it may be what ends them")
            self.leave(endpoint, connection)
            await attempts.pause()


async def judge(failure: Failure, attempts: Attempts) -> bool:
    """Raise the error that every further attempt would get. Returns whether the same node is asked again, after the pause that it wants."""
    code = int(failure.trailers.get("lockstep-code", 0))
    if failure.status == Status.DEADLINE_EXCEEDED:
        attempts.seconds = min(attempts.seconds * 2, ATTEMPT_SECONDS_MAX)
    if failure.outcome == "pending" or code in (MOVED, FENCED):
        return failure.status == Status.DEADLINE_EXCEEDED and await asyncio.sleep(PAUSE_SECONDS, True)
    if code:
        raise OutcomeUnknown(str(failure)) if code == NO_REPLY else Refused(code, str(failure))
    if failure.outcome == "skipped":
        raise Skipped(attempts.why)
    if failure.status == Status.ALREADY_EXISTS:
        raise ReplyGone(attempts.why)
    if "lockstep-retry-after-ms" in failure.trailers:
        return await asyncio.sleep(int(failure.trailers["lockstep-retry-after-ms"]) / 1000, True)
    if failure.status in FINAL or failure.trailers.get("lockstep-cause") == "machine":
        raise FINAL.get(failure.status, Invalid)(attempts.why)
    return False
