# SPDX-License-Identifier: Apache-2.0
"""The blocking client. Each method runs the method of the same name in _client.py, and has its arguments and its documentation."""
import functools
from collections.abc import Callable, Coroutine, Iterable, Iterator
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar

from . import _loop
from ._client import AsyncClient, AsyncListing, AsyncWatch
from ._entities import Entity, Page
from ._tls import Path
from ._wire import Bookmark

P = ParamSpec("P")
T = TypeVar("T")


class Watch(Generic[T]):
    """Events or entities, in order and each once, for one reader. See AsyncWatch."""

    def __init__(self, watch: AsyncWatch[T]) -> None:
        self._watch = watch

    @property
    def bookmark(self) -> Bookmark:
        """The place after the last item that was taken. Another watch can `start` there."""
        return self._watch.bookmark

    def next(self, timeout: float | None = None) -> T | None:
        """Return the next item; None if the watch or its client is closed. After TimeoutError the watch goes on."""
        return self._watch._take() or _loop.wait(self._watch.next(timeout))

    def close(self) -> None:
        """End the iteration. Any thread may call this."""
        self._watch.close()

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


class Listing:
    """The entities that list() has selected. Iterate over all of them, or get them by pages. Each page is a query of its own."""

    def __init__(self, listing: AsyncListing) -> None:
        self._listing = listing

    def page(self, cursor: str | None = None) -> Page:
        """Return the first page, or the page that `next` of an earlier page names. Only the last page can be empty."""
        return _loop.wait(self._listing.page(cursor))

    def __iter__(self) -> Iterator[Entity]:
        page = self.page()
        yield from page.entities
        while page.next:
            page = self.page(page.next)
            yield from page.entities


def _blocking(method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate["Client", P], T]:
    @functools.wraps(method)
    def call(client: "Client", /, *arguments: P.args, **options: P.kwargs) -> T:
        return _loop.wait(method(client._async, *arguments, **options))
    return call


def _watching(method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, AsyncWatch[T]]]) -> Callable[Concatenate["Client", P], Watch[T]]:
    @functools.wraps(method)
    def call(client: "Client", /, *arguments: P.args, **options: P.kwargs) -> Watch[T]:
        return Watch(_loop.wait(method(client._async, *arguments, **options)))
    return call


def _listing(method: Callable[Concatenate[AsyncClient, P], AsyncListing]) -> Callable[Concatenate["Client", P], Listing]:
    @functools.wraps(method)
    def call(client: "Client", /, *arguments: P.args, **options: P.kwargs) -> Listing:
        return Listing(method(client._async, *arguments, **options))
    return call


class Client:
    """A client of one cluster, and of all its shards. All threads of a program may share it, with any number of calls in flight."""

    def __init__(self, endpoints: str | Iterable[str] | None = None, *, timeout: float = 10.0, ca: Path = None, certificate: Path = None,
                 key: Path = None, node_uris: str | None = None) -> None:
        """The arguments are those of AsyncClient."""
        self._async = AsyncClient(endpoints, timeout=timeout, ca=ca, certificate=certificate, key=key, node_uris=node_uris)

    ask = _blocking(AsyncClient.ask)
    read = _blocking(AsyncClient.read)
    show = _blocking(AsyncClient.show)
    list = _listing(AsyncClient.list)
    watch = _watching(AsyncClient.watch)
    propose = _blocking(AsyncClient.propose)
    query = _blocking(AsyncClient.query)
    watch_events = _watching(AsyncClient.watch_events)
    close = _blocking(AsyncClient.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
