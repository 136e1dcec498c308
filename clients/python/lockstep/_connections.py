# SPDX-License-Identifier: Apache-2.0
"""The connections of a client, on the package's loop. A caller gets only a connection that the node has greeted, so a failure
before that never makes an outcome unknown (K1). A connection is dialled once: when it has failed, a new one takes its place, and
gRPC's own back-off never delays a call."""
import asyncio
import contextlib
from collections.abc import AsyncIterator

import grpc.aio

from ._loop import in_thread, spawn
from ._tls import Identity

CALLS_MAX = 1000  # A node takes 1,024 calls on a connection. Further calls get another, so watches never hold up commands.
DIAL_SECONDS = 10.0
DIAL_WAIT_SECONDS = 1.0  # then the caller tries another node, while the dial goes on
OPTIONS: list[tuple[str, int | str]] = [
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),  # else all channels to a node would share one connection
    ("grpc.keepalive_time_ms", 5000),  # TCP would keep a connection that a router has lost for a quarter of an hour
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.ping_timeout_ms", 5000),  # the same, for newer releases of grpcio
    ("grpc.http2.max_pings_without_data", 0),
]


class Unreachable(Exception):
    """Nothing was sent. tls_cause is None unless TLS is the problem. is_slow: the dial goes on, and may still succeed."""

    def __init__(self, tls_cause: str | None = None, *, is_slow: bool = False) -> None:
        self.tls_cause, self.is_slow = tls_cause, is_slow


class Connection:
    def __init__(self, identity: Identity, endpoint: str) -> None:
        self.channel: grpc.aio.Channel = None
        self.calls = 0
        self.is_retired = False  # takes no more calls, and closes after its last
        self.is_dialled = asyncio.Event()
        self.failure: Unreachable | None = None
        self._dialling = spawn(self._dial(identity, endpoint))

    async def _dial(self, identity: Identity, endpoint: str) -> None:
        try:
            if not await self._connect(identity, endpoint):
                has_dialled = self.channel is not None
                cause = await in_thread(lambda: identity.diagnose(endpoint, DIAL_SECONDS, has_dialled)) if identity.ca else None
                self.failure = Unreachable(cause)
        finally:
            self.is_dialled.set()

    async def _connect(self, identity: Identity, endpoint: str) -> bool:
        uri = None
        if identity.node_uris and not (uri := await in_thread(lambda: identity.find_node_uri(endpoint, DIAL_SECONDS))):
            return False
        self.channel = identity.channel(endpoint, OPTIONS, uri)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DIAL_SECONDS):
                while (state := self.channel.get_state(try_to_connect=True)) != grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                    if state == grpc.ChannelConnectivity.READY:
                        return True
                    await self.channel.wait_for_state_change(state)
        return False

    def is_usable(self) -> bool:
        """A failed dial counts as usable until a caller has seen the cause."""
        if self.is_retired:
            return False
        return bool(not self.is_dialled.is_set() or self.failure or self.channel.get_state() == grpc.ChannelConnectivity.READY)

    def retire(self) -> None:
        self.is_retired = True
        if self.calls == 0:
            self._dialling.cancel()
            if channel := self.channel:
                self.channel = None
                spawn(channel.close())


class Connections:
    def __init__(self, identity: Identity) -> None:
        self._identity = identity
        self._open: dict[str, list[Connection]] = {}

    @contextlib.asynccontextmanager
    async def to(self, endpoint: str) -> AsyncIterator[Connection]:
        """Hold a place for one call on a ready connection. Raises Unreachable."""
        self._renew(age=1.0)
        connection = self._choose(endpoint)
        connection.calls += 1
        try:
            if not connection.is_dialled.is_set():
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(DIAL_WAIT_SECONDS):
                        await connection.is_dialled.wait()
            if connection.failure:
                connection.retire()
                raise Unreachable(None if self._renew(age=0) else connection.failure.tls_cause)
            if not connection.is_dialled.is_set():
                raise Unreachable(is_slow=True)
            yield connection
        finally:
            connection.calls -= 1
            if connection.is_retired:
                connection.retire()

    def _choose(self, endpoint: str) -> Connection:
        connections = self._open.setdefault(endpoint, [])
        for connection in connections[:]:
            if not connection.is_usable():
                connection.retire()
                connections.remove(connection)
            elif connection.calls < CALLS_MAX:
                return connection
        connections.append(Connection(self._identity, endpoint))
        return connections[-1]

    def _renew(self, age: float) -> bool:
        """K3: new calls use the present certificate files."""
        if is_renewed := self._identity.renew(age):
            self.retire_all()
        return is_renewed

    def retire_all(self) -> None:
        while self._open:
            for connection in self._open.popitem()[1]:
                connection.retire()
