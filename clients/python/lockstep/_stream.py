# SPDX-License-Identifier: Apache-2.0
"""The events of a watch, in order and each once. For each shard, a task on the package's loop reads ahead into `events`, and goes
on at another node after a failure. The watch's reader takes events from the left of `events`, on its own thread."""
import asyncio
import collections
import contextlib
import time
from collections.abc import AsyncIterator

import grpc.aio
from grpc import StatusCode

from . import _loop, _wire
from ._cluster import FINAL, SERVICE, Attempts, Cluster, trailers_of
from ._connections import Connection, Unreachable
from ._errors import Gap, Unavailable
from ._shards import MAP_PAUSE_SECONDS, Shards
from ._wire import Bookmark, Event

SILENCE_SECONDS = 3.0  # a node sends a bookmark every second
SILENCE_STEPS = 10
READ_AHEAD = 256  # events; beyond that, gRPC's flow control holds the node back


@contextlib.asynccontextmanager
async def _limit_silence() -> AsyncIterator[None]:
    """Raise TimeoutError after SILENCE_SECONDS. They are counted in steps, so a stall of this loop counts as one step only.
    Otherwise a loop that is busy with many watches would open them all again, and stay busy."""
    loop = asyncio.get_running_loop()
    timer: asyncio.Handle

    def step(left: int) -> None:
        nonlocal timer
        if left:
            timer = loop.call_later(SILENCE_SECONDS / SILENCE_STEPS, step, left - 1)
        else:
            timeout.reschedule(0)
    async with asyncio.timeout(None) as timeout:
        timer = loop.call_soon(step, SILENCE_STEPS)
        try:
            yield
        finally:
            timer.cancel()


class Streams:
    """A watch: a stream from the application's cluster, or one from each shard."""

    def __init__(self, shards: Shards, prefix: bytes, start: Bookmark | None, commands: bool, exact: bool) -> None:
        self.streams: list[Stream] = []  # only grows
        self.selection = prefix, commands, exact
        self.has_news = asyncio.Event()
        self.failure: Exception | None = None
        self.shards = shards
        self._starts = [start, *start.others] if start else [Bookmark(0, 0)]
        self._may_spread = not commands
        self._last_shard = 0  # the highest number that a node has named
        self._spreading: asyncio.Task[None] | None = None
        self._is_open = self._is_closed = False

    @_loop.on_loop
    async def open(self, seconds: float) -> None:
        """Return when a node of each shard serves the watch, so that no later command is missed."""
        self._event_loop = asyncio.get_running_loop()
        home, start = self.shards.home, self._starts[0]
        attempts = Attempts(home.own_route())
        try:
            async with home.deadline(attempts, seconds):
                if self._may_spread and await self._begins_at_all_shards(start, attempts):
                    self.notice_shards(1)
                else:
                    self.streams.append(Stream(self, home, start))
                while not self.failure and (self._spreading or not all(stream.has_begun for stream in self.streams)):
                    self.has_news.clear()
                    await self.has_news.wait()
        except BaseException as error:
            self.close()
            why = next((stream.attempts for stream in self.streams if not stream.has_begun), attempts).why
            raise Unavailable(why) if isinstance(error, Unavailable) else error from None
        self._is_open = True
        if self.failure and not any(stream.events for stream in self.streams):
            self.close()
            raise self.failure

    async def _begins_at_all_shards(self, start: Bookmark, attempts: Attempts) -> bool:
        """Otherwise the watch begins at the application's cluster, and spreads if a response says that there are shards."""
        if start.cluster_id:
            return bool(start.others) or await self.shards.exist(attempts)
        return not start.position and bool(self.shards.mapped)  # a position alone is one of the application's cluster

    @_loop.on_loop
    async def wait(self, seconds: float | None) -> bool:
        """Wait until a stream has an event. Returns False if the watch or its client was closed."""
        async with asyncio.timeout(seconds):
            while not (any(stream.events for stream in self.streams) or self._is_closed):
                if self.failure and self.shards.home.is_closed:
                    return False
                if self.failure:
                    raise self.failure
                self.has_news.clear()
                for stream in self.streams:
                    stream.is_wanted.set()
                await self.has_news.wait()
        return not self._is_closed

    def close(self) -> None:
        """Any thread may call this, and so may the garbage collector."""
        self._is_closed = True
        self._event_loop.call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        for task in [self._spreading, *(stream.reading for stream in self.streams)]:
            if task:
                task.cancel()
        self.has_news.set()

    def notice_shards(self, last: int) -> None:
        if last > self._last_shard and self._may_spread and not self._is_closed:
            self._last_shard = last
            self._spreading = self._spreading or _loop.spawn(self._spread())

    async def _spread(self) -> None:
        """Give each shard a stream. Without a bookmark, a shard that is new to the watch gives all its events."""
        shards, starts = self.shards, {start.cluster_id: start for start in self._starts if start.cluster_id}
        try:
            if not all(map(shards.find, starts)):
                await shards.read_map()  # the bookmark may be newer than this client's map
            while self._last_shard not in shards.mapped:
                await shards.read_map()
                await asyncio.sleep(0 if self._last_shard in shards.mapped else MAP_PAUSE_SECONDS)
            if not all(map(shards.find, starts)):
                raise Gap(0)
            followed = {stream.next.cluster_id for stream in self.streams}
            position = 1 if self._is_open or self._starts[0].position else 0
            for shard in shards.mapped.values():
                if shard.cluster_id not in followed and (shard.cluster_id in starts or not shard.is_removed):
                    self.streams.append(Stream(self, shard.cluster, starts.get(shard.cluster_id, Bookmark(shard.cluster_id, position))))
        except Exception as error:
            self.failure = self.failure or error
        finally:
            self._spreading = None
            self.has_news.set()


class Stream:
    def __init__(self, streams: Streams, cluster: Cluster, start: Bookmark) -> None:
        self.events: collections.deque[Event] = collections.deque()
        self.next = Bookmark(start.cluster_id, start.position, start.number)  # the place after the last of `events`; changes after `events` does
        self.has_begun = False
        self.attempts = Attempts(cluster.own_route())
        self.is_wanted = asyncio.Event()
        self._streams, self._cluster = streams, cluster
        self._refusals: list[tuple[str, int, float]] = []  # of the position: the node, its oldest position, and the time
        self.reading = _loop.spawn(self._read())

    @property
    def bookmark(self) -> Bookmark:
        """The place before the first of `events`."""
        place = self.next
        return Bookmark(self.next.cluster_id, self.events[0].position, self.events[0].number) if self.events else place

    async def _read(self) -> None:
        try:
            async with self._cluster.deadline(self.attempts, None):
                while not self._is_gone():
                    await self._read_from(self.attempts.route.current)
                    await self.attempts.pause()
            self.has_begun = True
        except Exception as error:
            self._streams.failure = self._streams.failure or error
        finally:
            self._streams.has_news.set()

    def _is_gone(self) -> bool:
        """Whether the shard is removed, and its nodes are stopped."""
        if not self.attempts.unreachable >= set(self.attempts.route.endpoints) or not (shard := self._streams.shards.find(self.next.cluster_id)):
            return False
        self._streams.shards.want_map()
        return shard.is_removed

    async def _read_from(self, endpoint: str) -> None:
        """Return when this node has failed."""
        try:
            async with self._cluster.connections.to(endpoint) as connection:
                self.attempts.tls_causes.clear()
                self.attempts.unreachable.clear()
                await self._receive(connection)
        except Unreachable as error:
            self.attempts.note_unreachable(endpoint, error)
        except TimeoutError:
            self.attempts.why = f"{endpoint}: does not answer"
        except grpc.aio.AioRpcError as error:
            self.attempts.why = f"{endpoint}: {error.details()}"
            if error.code() == StatusCode.OUT_OF_RANGE:
                self._note_refusal(endpoint, int(trailers_of(error)["lockstep-position"]))
            elif error.code() == StatusCode.NOT_FOUND:
                raise Gap(0) from None
            elif error.code() in FINAL:
                raise FINAL[error.code()](self.attempts.why) from None
        self.attempts.route.leave(endpoint)

    async def _receive(self, connection: Connection) -> None:
        call = connection.channel.unary_stream(SERVICE + "Watch")(_wire.watch_request(self.next, *self._streams.selection))
        try:
            while True:
                async with _limit_silence():
                    if (response := await call.read()) is grpc.aio.EOF:
                        return
                events, after, last_shard = _wire.watch_response(response)
                self.events.extend(events)
                self.next, self.has_begun = after, True
                self._streams.notice_shards(last_shard)
                self._refusals.clear()
                self._streams.has_news.set()
                while len(self.events) >= READ_AHEAD:
                    self.is_wanted.clear()
                    await self.is_wanted.wait()
        finally:
            call.cancel()

    def _note_refusal(self, endpoint: str, oldest: int) -> None:
        """W1: another node may keep more events. So the gap is certain only when all have refused, or the rest stay silent."""
        self._refusals.append((endpoint, oldest, time.monotonic()))
        nodes, positions, times = zip(*self._refusals)
        endpoints = self.attempts.route.endpoints
        if set(nodes) >= set(endpoints) or (len(nodes) > len(endpoints) and times[-1] - times[0] >= SILENCE_SECONDS):
            raise Gap(min(positions)) from None
