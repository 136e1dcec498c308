# SPDX-License-Identifier: Apache-2.0
"""Finds the leader, so that requests avoid the hop through a follower.

The search runs in the background on the package's loop, and only while the client is in use. Until it succeeds, the
application's endpoints serve all requests.

The result is a connection instead of an address. Behind a load balancer or a forwarded port, the next dial of the same
address may reach another node, or even another cluster.
"""

import asyncio
import contextlib
import math
import time
from typing import TYPE_CHECKING

from . import _loop
from . import _pb as pb
from ._grpc import Connection, Failure

if TYPE_CHECKING:
    from ._cluster import Cluster

PAUSE_SECONDS = 0.025  # between searches; doubles until the leader is stable
PAUSE_SECONDS_MAX = 30.0
CHECK_SECONDS = 1.0  # between checks that the node still leads
LOCATE_SECONDS = 1.0  # for a dial, and again for the answer


async def locate(connection: Connection) -> pb.Message | None:
    """Ask the node on this connection about the leader. Returns None after any failure."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(LOCATE_SECONDS):
            await connection.is_dialled.wait()
    if not connection.is_ready:
        return None

    call = connection.begin("Lockstep/Locate", b"", ())
    try:
        return pb.decode_response("Lockstep/Locate", await call.read(LOCATE_SECONDS))
    except (Failure, pb.DecodeError):
        return None
    finally:
        connection.end(call)


class Leader:
    def __init__(self, cluster: "Cluster") -> None:
        self.has_shards = False

        self._cluster = cluster
        self._connection: Connection | None = None
        self._searching: asyncio.Task[None] | None = None
        self._searched_at = -math.inf
        self._found_at = 0.0
        self._pause = PAUSE_SECONDS

    def connection(self) -> Connection | None:
        """Return the connection to the leader, if there is one that accepts a call now."""
        connection = self._connection
        if connection and (connection.is_retired or not connection.has_space()):
            self.forget(connection)
        return self._connection

    def forget(self, connection: Connection) -> None:
        """Stop using this connection, if it is the leader's."""
        if connection is not self._connection:
            return
        self._connection = None
        connection.retire()

        # A proxy that balances single calls seems to change the leader all the time, so the pause must keep growing.
        if time.monotonic() > self._found_at + CHECK_SECONDS:
            self._pause = PAUSE_SECONDS

    def retire(self) -> None:
        if self._connection:
            self._connection.retire()
        if self._searching:
            self._searching.cancel()

    def refresh(self, connection: Connection) -> None:
        """If it is time, start a search at this working connection, or check that the known leader still leads."""
        pause = CHECK_SECONDS if self._connection else self._pause
        if self._searching or time.monotonic() < self._searched_at + pause:
            return

        self._pause = min(self._pause * 2, PAUSE_SECONDS_MAX)
        self._searching = _loop.spawn(self._search(self._connection or connection))
        self._searching.add_done_callback(self._note_search_end)

    def suspect(self, connection: Connection) -> None:
        """A call has reached its deadline. If all deadlines are short, only a check can detect a frozen leader."""
        if connection is self._connection and not self._cluster.is_closed:
            self.refresh(connection)

    def _note_search_end(self, _: object) -> None:
        self._searching = None
        self._searched_at = time.monotonic()

    async def _search(self, origin: Connection) -> None:
        here = await locate(origin)
        if not here:
            if origin is self._connection:
                self._cluster.leave(origin.endpoint, origin)
            return

        self._cluster.members.learn(here)
        if here.role == "leader":
            self._adopt(origin, here)
            return

        self.forget(origin)
        if not here.leader_client:
            return

        # If the advertised address is of no use, one of the application's endpoints may lead to the same node.
        for endpoint in dict.fromkeys([here.leader_client, *self._cluster.endpoints]):
            candidate = self._cluster.dial(endpoint)
            try:
                there = await locate(candidate)
                if there and there.role == "leader" and there.cluster_id == here.cluster_id and there.term >= here.term:
                    # The old connection would be idle until the next failover, and a router might drop it meanwhile.
                    origin.retire()
                    self._adopt(candidate, there)
                    return
            finally:
                if candidate is not self._connection:
                    candidate.retire()

    def _adopt(self, connection: Connection, located: pb.Message) -> None:
        if connection is not self._connection:
            self._found_at = time.monotonic()
        self._connection = connection
        self.has_shards = located.shards > 0
