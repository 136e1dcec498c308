# SPDX-License-Identifier: Apache-2.0
"""C8: while an attempt waits long, the other nodes are asked for the leader. The attempt is given up only when another member says
that it leads, so a frozen leader is left soon after the election, and a slow leader is not left."""
import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator, Callable

import grpc.aio

from . import _loop, _wire
from ._connections import Connections, Unreachable

SEARCH_SECONDS = 0.2  # by default, no election ends sooner after a leader has frozen
LOCATE_SECONDS = 2.0


class Search:
    def __init__(self, connections: Connections, endpoints: list[str], found: Callable[[str], None]) -> None:
        self._connections, self._endpoints, self._found = connections, endpoints, found
        self._overdue: dict[asyncio.Timeout, tuple[str, float]] = {}  # the attempts with their endpoints and starts, oldest first
        self._members: dict[str, int] = {}  # a member may have several addresses
        self._asked: set[str] = set()
        self._is_running = False

    @contextlib.asynccontextmanager
    async def attempt(self, endpoint: str) -> AsyncIterator[None]:
        """End the block with TimeoutError when another node than this endpoint is found to lead."""
        async with asyncio.timeout(None) as attempt:
            timer = asyncio.get_running_loop().call_later(SEARCH_SECONDS, self._note_overdue, attempt, endpoint, time.monotonic())
            try:
                yield
            finally:
                timer.cancel()
                self._overdue.pop(attempt, None)

    def _note_overdue(self, attempt: asyncio.Timeout, endpoint: str, began: float) -> None:
        self._overdue[attempt] = endpoint, began
        if not self._is_running:
            self._is_running = True
            _loop.spawn(self._run())

    async def _run(self) -> None:
        turns = itertools.count()
        while self._overdue:
            silent, began = next(iter(self._overdue.values()))
            if others := [endpoint for endpoint in self._endpoints if endpoint != silent]:
                _loop.spawn(self._ask(others[next(turns) % len(others)], silent, may_follow=True))
            await asyncio.sleep((time.monotonic() - began) / 8)
        self._is_running = False

    async def _ask(self, endpoint: str, silent: str, may_follow: bool = False) -> None:
        if endpoint in self._asked or not self._overdue:
            return
        self._asked.add(endpoint)
        try:
            async with self._connections.to(endpoint) as connection:
                response = await connection.channel.unary_unary("/lockstep.v1.Lockstep/Locate")(b"", timeout=LOCATE_SECONDS)
        except (Unreachable, grpc.aio.AioRpcError):
            return
        finally:
            self._asked.remove(endpoint)
        self._members[endpoint], role, named, _ = _wire.locate_response(response)
        if role == "leader":
            self._leave_for(endpoint)
        elif may_follow and named not in ("", silent):
            await self._ask(named, silent)

    def _leave_for(self, leader: str) -> None:
        for attempt, (endpoint, _) in list(self._overdue.items()):
            if self._members.get(endpoint) != self._members[leader]:
                self._found(leader)
                del self._overdue[attempt]
                attempt.reschedule(0)
