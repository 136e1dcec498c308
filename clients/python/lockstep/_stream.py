# SPDX-License-Identifier: Apache-2.0
"""The events of a watch, in order and each once. A task on the package's loop reads ahead into `events`, and goes on at another
node after a failure. The watch's reader takes events from the left of `events`, on its own thread."""
import asyncio
import collections
import time

import grpc.aio
from grpc import StatusCode

from . import _loop, _wire
from ._cluster import FINAL, SERVICE, Attempts, Cluster, trailers_of
from ._connections import Connection, Unreachable
from ._errors import Gap, Unavailable
from ._wire import Bookmark, Event

SILENCE_SECONDS = 3.0  # a node sends a bookmark every second
READ_AHEAD = 256  # events; beyond that, gRPC's flow control holds the node back


class Stream:
    def __init__(self, cluster: Cluster, prefix: bytes, start: Bookmark | None, commands: bool, exact: bool) -> None:
        self.events: collections.deque[Event] = collections.deque()
        self.next = start or Bookmark(0, 0)  # the place after the last of `events`; changes after `events` does
        self._cluster = cluster
        self._selection = prefix, commands, exact
        self._attempts = Attempts(cluster.own_route())
        self._refusals: list[tuple[str, int, float]] = []  # of the position: the node, its oldest position, and the time
        self._has_news, self._is_wanted = asyncio.Event(), asyncio.Event()
        self._is_closed = False
        self._failure: Exception | None = None

    @_loop.on_loop
    async def open(self, seconds: float) -> None:
        """Return when a node serves the watch, so that no later command is missed."""
        self._reading = _loop.spawn(self._read())
        try:
            async with self._cluster.deadline(Attempts(self._attempts.route), seconds):
                await self._has_news.wait()
        except BaseException as error:
            self.close()
            raise Unavailable(self._attempts.why) if isinstance(error, Unavailable) else error from None
        if self._failure and not self.events:
            raise self._failure

    @_loop.on_loop
    async def wait(self, seconds: float | None) -> bool:
        """Wait until `events` has an event. Returns False if the watch or its client was closed."""
        async with asyncio.timeout(seconds):
            while not (self.events or self._is_closed):
                if self._failure:
                    raise self._failure
                self._has_news.clear()
                self._is_wanted.set()
                await self._has_news.wait()
        return not self._is_closed

    def close(self) -> None:
        """Any thread may call this, and so may the garbage collector."""
        self._is_closed = True
        self._reading.get_loop().call_soon_threadsafe(self._reading.cancel)

    async def _read(self) -> None:
        try:
            async with self._cluster.deadline(self._attempts, None):
                while True:
                    await self._read_from(self._attempts.route.current)
                    await self._attempts.pause()
        except Exception as error:
            self._failure, self._is_closed = error, self._is_closed or self._cluster.is_closed
        finally:
            self._has_news.set()

    async def _read_from(self, endpoint: str) -> None:
        """Return when this node has failed."""
        try:
            async with self._cluster.connections.to(endpoint) as connection:
                self._attempts.tls_causes.clear()
                await self._receive(connection)
        except Unreachable as error:
            self._attempts.note_unreachable(endpoint, error)
        except TimeoutError:
            self._attempts.why = f"{endpoint}: does not answer"
        except grpc.aio.AioRpcError as error:
            self._attempts.why = f"{endpoint}: {error.details()}"
            if error.code() == StatusCode.OUT_OF_RANGE:
                self._note_refusal(endpoint, int(trailers_of(error)["lockstep-position"]))
            elif error.code() == StatusCode.NOT_FOUND:
                raise Gap(0) from None
            elif error.code() in FINAL:
                raise FINAL[error.code()](self._attempts.why) from None
        self._attempts.route.leave(endpoint)

    async def _receive(self, connection: Connection) -> None:
        call = connection.channel.unary_stream(SERVICE + "Watch")(_wire.watch_request(self.next, *self._selection))
        try:
            while True:
                async with asyncio.timeout(SILENCE_SECONDS):
                    if (response := await call.read()) is grpc.aio.EOF:
                        return
                events, after = _wire.watch_response(response)
                self.events.extend(events)
                self.next = after
                self._refusals.clear()
                self._has_news.set()
                while len(self.events) >= READ_AHEAD:
                    self._is_wanted.clear()
                    await self._is_wanted.wait()
        finally:
            call.cancel()

    def _note_refusal(self, endpoint: str, oldest: int) -> None:
        """W1: another node may keep more events. So the gap is certain only when all have refused, or the rest stay silent."""
        self._refusals.append((endpoint, oldest, time.monotonic()))
        nodes, positions, times = zip(*self._refusals)
        endpoints = self._attempts.route.endpoints
        if set(nodes) >= set(endpoints) or (len(nodes) > len(endpoints) and times[-1] - times[0] >= SILENCE_SECONDS):
            raise Gap(min(positions)) from None
