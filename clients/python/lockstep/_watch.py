# SPDX-License-Identifier: Apache-2.0
"""A watch. A task on the package's loop reads ahead, and goes on from its bookmark at the next endpoint after a failure. The watch's
reader takes items from the left of the queue, on its own thread."""

import asyncio
import collections
import time
import weakref
from collections.abc import Callable
from typing import Generic, Self, TypeVar

from . import _loop
from ._cluster import Attempts, Cluster, judge
from ._errors import Gap, Invalid, Unavailable
from ._grpc import Failure, Status
from ._wire import Bookmark, Message

T = TypeVar("T")
SILENCE_SECONDS = 3.0  # a node sends a bookmark every second
READ_AHEAD = 256  # items; beyond that, flow control holds the node back


class Stream(Generic[T]):
    def __init__(
        self,
        cluster: Cluster,
        method: str,
        start: Bookmark,
        request_of: Callable[[Bookmark], bytes],
        items_of: Callable[[Message, Bookmark], tuple[list[tuple[Bookmark, T]], Bookmark]],
    ) -> None:
        """items_of(response, the place before it) returns the items, each with the place before it, and the place after the response."""
        self.items: collections.deque[tuple[Bookmark, T]] = collections.deque()
        self.next = start  # the place after the last of `items`; changes after `items` does
        self.cluster, self.is_closed, self._has_begun = cluster, False, False
        self._method, self._request_of, self._items_of = method, request_of, items_of
        self._has_news, self._is_wanted, self._attempts = asyncio.Event(), asyncio.Event(), Attempts()
        self._failure: Exception | None = None

    @_loop.on_loop
    async def open(self, seconds: float) -> "AsyncWatch[T]":
        """Return when a node serves the watch, so that no later command is missed."""
        self._reading, watch = _loop.spawn(self._read()), AsyncWatch(self)
        try:
            async with self.cluster.deadline(Attempts(seconds)):
                await self._has_news.wait()
            if self._failure and not self._has_begun:
                raise self._failure
        except BaseException as error:
            watch.close()
            raise Unavailable(self._attempts.why) if isinstance(error, Unavailable) else error from None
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
        cluster, attempts, endpoint = self.cluster, self._attempts, self.cluster.current
        refusals: list[tuple[str, int, float]] = []  # of the bookmark: the node, its oldest position, and the time
        try:
            async with cluster.deadline(attempts):
                while True:
                    if connection := await cluster.connect(endpoint, attempts):
                        call = connection.begin(self._method, self._request_of(self.next), ())
                        try:
                            while True:
                                await self._add(Message(await call.read(SILENCE_SECONDS)))
                                refusals.clear()
                        except Failure as error:
                            failure, attempts.why = error, f"{endpoint}: {error}"
                        finally:
                            connection.end(call)
                        if (
                            failure.status == Status.OUT_OF_RANGE
                        ):  # W1: another node may keep more events, so wait a while for that node
                            refusals.append(
                                (endpoint, int(failure.trailers.get("lockstep-position", 0)), time.monotonic())
                            )
                            (nodes, positions, times), count = zip(*refusals), len(cluster.endpoints)
                            if len(set(nodes)) == count or (
                                len(nodes) > count and times[-1] - times[0] >= SILENCE_SECONDS
                            ):
                                raise Gap(min(positions), str(failure))
                        elif failure.status == Status.NOT_FOUND and failure.outcome != "refused":
                            raise Gap(0, str(failure))
                        else:
                            await judge(failure, attempts)
                    endpoint = cluster.leave(endpoint, connection)
                    await attempts.pause()
        except Exception as error:
            self._failure = error
        finally:
            self._has_news.set()

    async def _add(self, response: Message) -> None:
        items, after = self._items_of(response, self.next)
        self.items.extend(items)
        self.next, self._has_begun = after, True
        self._has_news.set()
        while len(self.items) >= READ_AHEAD:
            self._is_wanted.clear()
            await self._is_wanted.wait()


class _Reader(Generic[T]):
    def __init__(self, stream: Stream[T]) -> None:
        self._stream, self._finalizer = stream, weakref.finalize(self, stream.close)

    @property
    def bookmark(self) -> Bookmark:
        """The place after the last item that was taken. Another watch can `start` there."""
        place = self._stream.next
        return self._stream.items[0][0] if self._stream.items else place

    def _take(self) -> T | None:
        return self._stream.items.popleft()[1] if self._stream.items and not self._stream.is_closed else None

    def close(self) -> None:
        """End the iteration. Any thread may call this."""
        self._finalizer()


class AsyncWatch(_Reader[T]):
    """Events or entities, in order and each once, for one reader. The watch waits through outages, and goes on at another node
    if its node fails. It raises Gap if events are lost. A cancelled wait loses nothing."""

    async def next(self, timeout: float | None = None) -> T | None:
        """Return the next item; None if the watch or its client is closed. After TimeoutError the watch goes on."""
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
        self._stream, self._finalizer, self._watch = watch._stream, watch._finalizer, watch

    def next(self, timeout: float | None = None) -> T | None:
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
