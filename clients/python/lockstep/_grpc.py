# SPDX-License-Identifier: Apache-2.0
"""gRPC calls on one HTTP/2 connection. Everything here runs on the package's event loop.

The h2 library implements HTTP/2 without I/O or threads, so unlike grpcio it works after a fork and under gevent.

A Connection is dialled once, and never reconnects. It accepts calls only after the node's settings have arrived, so a
failed handshake never makes an outcome unknown.
"""

import asyncio
import contextlib
import enum
import socket
import ssl
import struct
import time
import urllib.parse
from collections.abc import Iterable, Mapping
from typing import Any

from h2 import events
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError, StreamClosedError

from . import _loop
from ._http2 import Http2
from ._tls import Identity

CALLS_MAX = 1000  # further calls get another connection, so watches never hold up commands
STREAM_ID_MAX = 1 << 30  # a connection is replaced well before its 31-bit stream ids run out
CONNECT_SECONDS = 3.0  # for one address of the host
DIAL_SECONDS = 10.0  # for all addresses, including the handshake
SILENCE_STEPS = 10  # see Call._note_silence()
STEPS_BEFORE_PING = 2
PING_SECONDS = 2.0
PING_PAUSE_SECONDS = 0.3

MESSAGE_PREFIX = struct.Struct(">BI")  # gRPC's compression flag and message length
UNSENT = {"lockstep-outcome": "not-appended"}  # the trailers of a call that the node has certainly not processed
FINAL_HTTP_STATUSES = ("401", "403", "413")  # a proxy would answer a retry in the same way


class Status(enum.IntEnum):
    """The gRPC status codes that the client acts on."""

    OK = 0
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class Failure(Exception):
    """A call has ended without a further message."""

    def __init__(self, status: int, why: str, trailers: Mapping[str, str] | None = None) -> None:
        super().__init__(why)
        self.status = status
        self.trailers = trailers or {}
        self.outcome = self.trailers.get("lockstep-outcome")


def _failure_of(headers: Mapping[str, str]) -> Failure:
    """Interpret a complete response. One that comes from a proxy may have only an HTTP status."""
    http_status = headers.get(":status")
    default_status = Status.INVALID_ARGUMENT if http_status in FINAL_HTTP_STATUSES else Status.UNAVAILABLE
    status = int(headers.get("grpc-status", default_status))
    why = headers.get("grpc-message", f"the call has ended with the HTTP status {http_status}")
    return Failure(status, urllib.parse.unquote(why), headers)


def full_path(method: str) -> str:
    return method if method.startswith("/") else f"/lockstep.v1.{method}"


class Call:
    """A call with one request, and any number of responses."""

    def __init__(self, connection: "Connection", request: bytes) -> None:
        self._connection = connection
        self.stream_id = 0  # until the stream is opened
        self.unsent = memoryview(MESSAGE_PREFIX.pack(0, len(request)) + request)
        self.received = bytearray()
        self.unacknowledged_bytes = 0
        self.headers: dict[str, str] = {}  # including the trailers
        self.end: Failure | None = None
        self.changed = asyncio.Event()
        self._timer: asyncio.TimerHandle  # runs during read()

    def finish(self, end: Failure) -> None:
        self.end = self.end or end
        self.changed.set()

    async def read(self, seconds: float, pings: bool = False) -> bytes:
        """Return the next message. Raises Failure at the end of the call, or if no message arrives in time.

        With `pings`, the timeout restarts whenever the node confirms that it is serving.
        """
        self._note_silence(seconds / SILENCE_STEPS, SILENCE_STEPS, time.monotonic(), pings)
        try:
            while (message := self._take_message()) is None:
                if self.end:
                    raise self.end

                # The window opens only when the reader wants more, so a slow reader holds the node back.
                self._connection.acknowledge(self)
                self.changed.clear()
                await self.changed.wait()
            return message
        finally:
            self._timer.cancel()

    def _take_message(self) -> bytes | None:
        if len(self.received) < MESSAGE_PREFIX.size:
            return None

        _, length = MESSAGE_PREFIX.unpack_from(self.received)
        end = MESSAGE_PREFIX.size + length
        if len(self.received) < end:
            return None

        message = bytes(self.received[MESSAGE_PREFIX.size : end])
        del self.received[:end]
        return message

    def _note_silence(self, step_seconds: float, steps_left: int, since: float, pings: bool) -> None:
        """Count down the timeout in steps, so that a stall of this process costs only one step.

        With a single timer, a loop that is busy with many calls would time out and retry them all, and stay busy.
        """
        connection = self._connection
        if pings and connection.serving_at > since:
            steps_left = SILENCE_STEPS
            since = time.monotonic()
        elif pings and 0 < steps_left <= SILENCE_STEPS - STEPS_BEFORE_PING:
            connection.ping()

        if steps_left:
            self._timer = connection.loop.call_later(
                step_seconds, self._note_silence, step_seconds, steps_left - 1, since, pings
            )
            return

        # If nothing at all has arrived, a router may have dropped the connection. TCP needs 15 minutes to notice.
        if connection.heard_at <= since:
            connection.retire()
        self.finish(Failure(Status.DEADLINE_EXCEEDED, "does not answer"))


class Connection(asyncio.Protocol):
    def __init__(self, identity: Identity, endpoint: str, turn: int, metadata: Iterable[tuple[str, str]] = ()) -> None:
        """Start to dial. `turn` selects which of the host's addresses is tried first. Every call gets `metadata`."""
        self.endpoint = endpoint
        self.loop = asyncio.get_running_loop()
        self.is_dialled = asyncio.Event()  # also set after a failure
        self.is_ready = False
        self.is_retired = False
        self.is_slow = False  # the dial has timed out
        self.tls_cause: str | None = None
        self.dialled_at = self.heard_at = time.monotonic()
        self.serving_at = 0.0  # when a ping last succeeded
        self.batches_from = 0.0  # until then, each call is sent alone

        self._http2 = Http2()
        self._streams_max = CALLS_MAX  # a copy of the peer's setting, because h2's lookup is slow
        self._calls: dict[int, Call] = {}  # by stream id
        self._transport: asyncio.Transport | None = None
        self._handshake: asyncio.Future[Exception | None] = self.loop.create_future()
        self._has_received = False
        self._is_pinging = False
        self._is_flush_scheduled = False
        self._common_headers = [
            (":method", "POST"),
            (":scheme", "https" if identity.ca else "http"),
            (":authority", endpoint),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            *metadata,
        ]

        host, _, port = endpoint.rpartition(":")
        self._dialling = _loop.spawn(self._dial(identity, host.strip("[]"), int(port), turn))

    # --- opening and closing ---

    async def _dial(self, identity: Identity, host: str, port: int, turn: int) -> None:
        try:
            async with asyncio.timeout(DIAL_SECONDS):
                plain = await self._connect_to_host(host, port, turn)
                transport, _ = await self.loop.create_connection(
                    lambda: self, sock=plain, ssl=identity.context, server_hostname=host if identity.ca else None
                )
                if error := await self._handshake:
                    raise error

                identity.check_uris(transport.get_extra_info("peercert"))
                self.is_ready = True
        except ssl.SSLError as error:
            self.tls_cause = await _loop.in_thread(identity.explain, error, host, port)
        except (OSError, UnicodeError, RuntimeError) as error:
            # UnicodeError: the host name cannot be encoded. RuntimeError: the resolver's thread cannot start.
            self.is_slow = isinstance(error, TimeoutError)
        finally:
            self.is_dialled.set()
            if not self.is_ready:
                self._abort()

    async def _connect_to_host(self, host: str, port: int, turn: int) -> socket.socket:
        """Try each address of the host. If all fail, raise the error of the last one."""
        addresses = await _loop.in_thread(lambda: socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
        first = turn % len(addresses)
        *others, last = addresses[first:] + addresses[:first]

        for address in others:
            with contextlib.suppress(OSError):
                return await self._connect_to_address(address)
        return await self._connect_to_address(last)

    async def _connect_to_address(self, address_info: tuple[Any, ...]) -> socket.socket:
        family, _, _, _, address = address_info

        # asyncio sets TCP_NODELAY only if the protocol is given explicitly.
        plain = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        try:
            plain.setblocking(False)
            await asyncio.wait_for(self.loop.sock_connect(plain, address), CONNECT_SECONDS)
        except BaseException:
            plain.close()
            raise
        return plain

    def retire(self) -> None:
        """Accept no more calls, and close the connection after the last one."""
        self.is_retired = True
        if not self._calls:
            self._dialling.cancel()
            self._abort()

    def _abort(self) -> None:
        if self._transport:
            self._transport.abort()
            self._transport = None

    # --- calls ---

    def has_space(self) -> bool:
        # If the peer allows no streams, let begin() fail, so that the caller pauses instead of dialling without end.
        return len(self._calls) < min(CALLS_MAX, self._streams_max or 1)

    def begin(self, method: str, request: bytes, metadata: Iterable[tuple[str, str]]) -> Call:
        """Start a call, which the caller must end(). Failures are reported by Call.read()."""
        call = Call(self, request)
        if not self._transport or len(self._calls) >= self._streams_max:
            call.finish(Failure(Status.UNAVAILABLE, "the connection accepts no calls", UNSENT))
            return call

        call.stream_id = self._http2.get_next_available_stream_id()
        self._calls[call.stream_id] = call
        if call.stream_id > STREAM_ID_MAX:
            self.is_retired = True

        headers = [(":path", full_path(method)), *self._common_headers, *metadata]
        self._http2.send_headers(call.stream_id, headers)
        self._send_request(call)

        # A lone call does not wait for others to share its system call.
        if len(self._calls) == 1:
            self._flush()
        else:
            self._flush_soon()
        return call

    def end(self, call: Call) -> None:
        """Release a call, and cancel it if its stream is still open."""
        was_registered = self._calls.pop(call.stream_id, None) is not None
        is_complete = not call.unsent and "grpc-status" in call.headers
        if was_registered and not is_complete and self._transport:
            with contextlib.suppress(StreamClosedError):
                self._http2.reset_stream(call.stream_id, ErrorCodes.CANCEL)
            self._flush_soon()

        # Unread data also counts against the connection's window.
        self.acknowledge(call)
        if self.is_retired:
            self.retire()

    def acknowledge(self, call: Call) -> None:
        """Return the bytes that the call has received to the flow control windows."""
        if call.unacknowledged_bytes and self._transport:
            self._http2.acknowledge_received_data(call.unacknowledged_bytes, call.stream_id)
            call.unacknowledged_bytes = 0
            self._flush_soon()

    def ping(self) -> None:
        """Ask the node whether it is serving. All calls of the connection share one ping."""
        if not self._is_pinging:
            self._is_pinging = True
            _loop.spawn(self._ping())

    async def _ping(self) -> None:
        call = self.begin("Lockstep/Ping", b"", ())
        with contextlib.suppress(Failure):
            await call.read(PING_SECONDS)
            self.serving_at = time.monotonic()
        self.end(call)

        await asyncio.sleep(PING_PAUSE_SECONDS)
        self._is_pinging = False

    def _send_request(self, call: Call) -> None:
        """Queue as much of the request as flow control allows."""
        while call.unsent and not call.end:
            size = min(self._http2.local_flow_control_window(call.stream_id), self._http2.max_outbound_frame_size)
            if size <= 0:
                return

            chunk = bytes(call.unsent[:size])
            call.unsent = call.unsent[size:]
            self._http2.send_data(call.stream_id, chunk, end_stream=not call.unsent)

    def _flush_soon(self) -> None:
        """The frames of one loop iteration share a system call."""
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        output = self._http2.data_to_send()
        if output and self._transport and not self._transport.is_closing():
            self._transport.write(output)

    # --- callbacks of asyncio ---

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self._transport = transport
        self._flush_soon()

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None

        # A failed dial is not retired here, because Cluster.connect() still has to read its cause.
        if self.is_ready:
            self.is_retired = True

        # In TLS 1.3, the rejection of our certificate arrives only after the TLS handshake.
        if not self._handshake.done():
            self._handshake.set_result(error or ConnectionResetError())

        for call in self._calls.values():
            call.finish(Failure(Status.UNAVAILABLE, "the connection was lost"))

    def data_received(self, data: bytes) -> None:
        self.heard_at = time.monotonic()

        # A server starts with a short frame, so its first byte is 0. h2 would take the text of another protocol for
        # the length of a huge frame, and wait for the rest.
        if not self._has_received and data[0] != 0:
            self._abort()
            return
        self._has_received = True

        try:
            received = self._http2.receive_data(data)
        except ProtocolError:
            self._abort()
            return

        has_new_window = False
        for event in received:
            self._handle_event(event)
            if isinstance(event, (events.WindowUpdated, events.RemoteSettingsChanged)):
                has_new_window = True

        # Send only after all events: a later event may report that h2 has closed one of the streams.
        if has_new_window:
            for call in self._calls.values():
                self._send_request(call)
        self._flush()

    def _handle_event(self, event: Any) -> None:
        call = self._calls.get(getattr(event, "stream_id", 0))
        match event:
            case events.ResponseReceived() | events.TrailersReceived() if call:
                call.headers.update(event.headers)

            case events.DataReceived() if call:
                call.received += event.data
                call.unacknowledged_bytes += event.flow_controlled_length
                call.changed.set()

            case events.StreamEnded() if call:
                call.finish(_failure_of(call.headers))

            case events.StreamReset() if call:
                del self._calls[call.stream_id]
                trailers = UNSENT if event.error_code == ErrorCodes.REFUSED_STREAM else None
                call.finish(Failure(Status.UNAVAILABLE, "the call was reset", trailers))

            case events.RemoteSettingsChanged():
                self._streams_max = self._http2.remote_settings.max_concurrent_streams
                if not self._handshake.done():
                    self._handshake.set_result(None)

            case events.ConnectionTerminated():
                # GOAWAY: the node still answers the streams up to last_stream_id, and ignores the later ones.
                for stream_id, ignored in self._calls.items():
                    if stream_id > event.last_stream_id:
                        ignored.finish(Failure(Status.UNAVAILABLE, "the node is closing the connection", UNSENT))
                self.retire()
