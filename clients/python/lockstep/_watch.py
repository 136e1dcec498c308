# SPDX-License-Identifier: Apache-2.0
"""Watches.

A task on the package's loop reads ahead into a queue. After a failure, it resumes from its bookmark at the next
endpoint. The application takes items from the other end of the queue, on its own thread.
"""

import asyncio
import collections
import time
import weakref
from collections.abc import Callable
from typing import Generic, NamedTuple, Self, TypeVar

from . import _loop
from . import _pb as pb
from ._cluster import Attempts, Cluster, judge
from ._errors import Gap, Invalid, Unavailable
from ._grpc import Connection, Failure, Status
from ._wire import Bookmark

T = TypeVar("T")
SILENCE_SECONDS = 3.0  # a node sends a bookmark every second
READ_AHEAD = 256  # items; beyond that, flow control holds the node back


class _Miss(NamedTuple):
    """A node's report that it no longer has the events at the bookmark."""

    endpoint: str
    oldest_position: int
    at: float


class Stream(Generic[T]):
    def __init__(
        self,
        cluster: Cluster,
        method: str,
        start: Bookmark,
        request_of: Callable[[Bookmark], bytes],
        items_of: Callable[[pb.Message, Bookmark], tuple[list[tuple[Bookmark, T]], Bookmark]],
    ) -> None:
        """`request_of` encodes the request that starts at a bookmark.

        `items_of` gets a response and the bookmark before it. It returns the items, each with the bookmark before that
        item, and the bookmark after the response.
        """
        self.items: collections.deque[tuple[Bookmark, T]] = collections.deque()
        self.next = start  # the place after the last of `items`; changes after `items` does
        self.cluster = cluster
        self.is_closed = False

        self._method = method
        self._request_of = request_of
        self._items_of = items_of
        self._has_begun = False
        self._has_news = asyncio.Event()  # wakes the application
        self._is_wanted = asyncio.Event()  # wakes the reading task
        self._attempts = Attempts()
        self._misses: list[_Miss] = []  # since the last response
        self._failure: Exception | None = None

    @_loop.on_loop
    async def open(self, seconds: float) -> "AsyncWatch[T]":
        """Return when a node serves the watch, so that no later command is missed."""
        self._reading = _loop.spawn(self._read())
        watch = AsyncWatch(self)

        try:
            async with self.cluster.deadline(Attempts(seconds)):
                await self._has_news.wait()
            if self._failure and not self._has_begun:
                raise self._failure
        except BaseException as error:
            watch.close()
            if isinstance(error, Unavailable):
                raise Unavailable(self.cluster.causes(self._attempts)) from None  # the reading task has the cause
            raise
        return watch

    @_loop.on_loop
    async def wait(self, seconds: float | None) -> None:
        """Wait until there is an item, or the watch or its client is closed."""
        if not _loop.is_ours(self.cluster.loop):
            raise Invalid("the watch belongs to the process before the fork; begin another at its bookmark")

        async with asyncio.timeout(seconds):
            while not (self.items or self.is_closed or self.cluster.is_closed):
                if self._failure:
                    raise self._failure
                self._has_news.clear()
                self._is_wanted.set()
                await self._has_news.wait()

    def close(self) -> None:
        """Any thread may call this, and so may the garbage collector."""
        self.is_closed = True
        if _loop.is_ours(self.cluster.loop):
            self.cluster.loop.call_soon_threadsafe(self._reading.cancel)

    async def _read(self) -> None:
        cluster = self.cluster
        attempts = self._attempts
        endpoint = cluster.current

        try:
            async with cluster.deadline(attempts):
                while True:
                    if connection := await cluster.connect(endpoint, attempts):
                        failure = await self._follow(connection)
                        cluster.note_failure(endpoint, failure, attempts)

                        if failure.status == Status.OUT_OF_RANGE:
                            self._note_miss(endpoint, failure)
                        elif failure.status == Status.NOT_FOUND and failure.outcome != "refused":
                            raise Gap(0, str(failure))  # the bookmark belongs to another cluster
                        else:
                            await judge(failure, attempts)

                    endpoint = cluster.leave(endpoint, connection)
                    await attempts.pause()
        except Exception as error:
            self._failure = error
        finally:
            self._has_news.set()

    async def _follow(self, connection: Connection) -> Failure:
        """Queue the items of one call until it fails."""
        call = connection.begin(self._method, self._request_of(self.next), ())
        try:
            while True:
                encoded = await call.read(SILENCE_SECONDS)
                self.cluster.note_answer(connection)
                await self._add(pb.decode_response(self._method, encoded))
                self._misses.clear()
        except Failure as failure:
            return failure
        finally:
            connection.end(call)

    def _note_miss(self, endpoint: str, failure: Failure) -> None:
        """Another node may have older events, so raise Gap only when all nodes have had time to answer (W1)."""
        misses = self._misses
        misses.append(_Miss(endpoint, int(failure.trailers.get("lockstep-position", 0)), time.monotonic()))

        endpoint_count = len(self.cluster.endpoints)
        all_have_answered = {miss.endpoint for miss in misses}.issuperset(self.cluster.endpoints)
        has_waited_enough = len(misses) > endpoint_count and misses[-1].at - misses[0].at >= SILENCE_SECONDS
        if all_have_answered or has_waited_enough:
            raise Gap(min(miss.oldest_position for miss in misses), str(failure))

    async def _add(self, response: pb.Message) -> None:
        items, after = self._items_of(response, self.next)
        self.items.extend(items)
        self.next = after
        self._has_begun = True
        self._has_news.set()

        while len(self.items) >= READ_AHEAD:
            self._is_wanted.clear()
            await self._is_wanted.wait()


class _Reader(Generic[T]):
    def __init__(self, stream: Stream[T]) -> None:
        self._stream = stream
        self._finalizer = weakref.finalize(self, stream.close)

    @property
    def bookmark(self) -> Bookmark:
        """The place after the last item that was taken. Another watch can `start` there."""
        # Read `next` first. The loop's thread adds items before it advances `next`, so this order never skips an item.
        place = self._stream.next
        return self._stream.items[0][0] if self._stream.items else place

    def _take(self) -> T | None:
        if self._stream.is_closed or not self._stream.items:
            return None
        _, item = self._stream.items.popleft()
        return item

    def close(self) -> None:
        """End the iteration. Any thread may call this."""
        self._finalizer()


class AsyncWatch(_Reader[T]):
    """Yields events or entities to one reader, in order and exactly once.

    The watch waits through outages, and resumes at another node if its node fails. It raises Gap if events are no
    longer available. Cancelling a wait loses nothing.
    """

    async def next(self, timeout: float | None = None) -> T | None:
        """Return the next item; None if the watch or its client is closed. After TimeoutError the watch continues."""
        if not self._stream.items:
            await self._stream.wait(timeout)
        return self._take()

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


class Watch(_Reader[T]):
    """An AsyncWatch that blocks."""

    def __init__(self, watch: AsyncWatch[T]) -> None:
        self._watch = watch
        self._stream = watch._stream
        self._finalizer = watch._finalizer

    def next(self, timeout: float | None = None) -> T | None:
        # A queued item needs no round trip to the loop's thread.
        return self._take() or _loop.wait(self._watch.next(timeout))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if (item := self.next()) is None:
            raise StopIteration
        return item

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
