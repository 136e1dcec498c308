# SPDX-License-Identifier: Apache-2.0
"""gRPC on one connection, on the package's loop: the client's side of HTTP/2's frames (RFC 9113), with the library hpack for headers. grpcio
would not survive a fork or gevent, and the library h2 doubles the cost of a call. A connection is dialled once, and resolves its name for
that. It takes calls only after the node has greeted it, so a failure before that never makes an outcome unknown (K1)."""

import asyncio
import contextlib
import enum
import socket
import ssl
import struct
import time
import urllib.parse
from collections.abc import Iterable, Mapping

import hpack

from . import _loop
from ._tls import Identity
from ._wire import varint

CALLS_MAX = 1000  # further calls get another connection, so watches never hold up commands
CONNECT_SECONDS, DIAL_SECONDS = 3.0, 10.0  # for one address of the name; for all of them, with the handshake
STREAM_WINDOW_BYTES, CONNECTION_WINDOW_BYTES, FIRST_WINDOW_BYTES = 1 << 18, 1 << 30, 65535
FRAME_HEAD_BYTES, FRAME_BYTES_MAX, MESSAGE_HEAD_BYTES, SILENCE_STEPS = 9, 1 << 14, 5, 10
STEPS_BEFORE_PING = 2
PING_SECONDS, PING_PAUSE_SECONDS = 2.0, 0.3  # for a ping's answer; between two pings
DATA, HEADERS, _, RST_STREAM, SETTINGS, _, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
END_STREAM, ACK, END_HEADERS, PADDED, PRIORITY, NO_TABLE = (
    1,
    1,
    4,
    8,
    32,
    b"\x20",
)  # flags; and HPACK's table size 0, which every node accepts
ENABLE_PUSH, MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE, REFUSED_STREAM, CANCEL = (
    2,
    3,
    4,
    7,
    8,
)  # settings, and error codes
UNSENT, FINAL_HTTP = (
    {"lockstep-outcome": "not-appended"},
    ("401", "403", "413"),
)  # a proxy would give these statuses again
Status = enum.IntEnum(
    "Status",
    "OK CANCELLED UNKNOWN INVALID_ARGUMENT DEADLINE_EXCEEDED NOT_FOUND ALREADY_EXISTS PERMISSION_DENIED RESOURCE_EXHAUSTED "
    "FAILED_PRECONDITION ABORTED OUT_OF_RANGE UNIMPLEMENTED INTERNAL UNAVAILABLE DATA_LOSS UNAUTHENTICATED",
    start=0,
)


def _literals(headers: Iterable[tuple[str, str]]) -> bytes:
    """Headers that are neither compressed nor indexed (RFC 7541, 6.2.2)."""
    return b"".join(
        b"\0%c%b%b%b"
        % (
            len(name),
            name.encode(),
            b"\x7f" + varint(len(value) - 127) if len(value) >= 127 else varint(len(value)),
            value.encode(),
        )
        for name, value in headers
    )


class Failure(Exception):
    """The end of a call without a further message. Its text is for people."""

    def __init__(self, status: int, why: str, trailers: Mapping[str, str] = {}) -> None:
        super().__init__(why)
        self.status, self.trailers, self.outcome = status, trailers, trailers.get("lockstep-outcome")


class Call:
    """A call with one request, and any number of responses."""

    def __init__(self, owner: "Connection", stream_id: int, request: bytes) -> None:
        self._connection, self.id, self.window_bytes = (
            owner,
            stream_id,
            0,
        )  # the window is relative to the node's setting
        self.unsent = memoryview(b"\0" + len(request).to_bytes(4) + request)
        self.received, self.unacknowledged_bytes, self.has_news = bytearray(), 0, asyncio.Event()
        self.headers: dict[str, str] = {}
        self.end: Failure | None = None

    def finish(self, end: Failure) -> None:
        self.end = self.end or end
        self.has_news.set()

    def _note_silence(self, seconds: float, steps: int, since: float, pings: bool) -> None:
        """A stall of this loop counts as one step only. Otherwise a loop that is busy with many calls would repeat them all, and stay busy."""
        if pings and self._connection.serving_at > since:
            steps = SILENCE_STEPS
            since = time.monotonic()
        elif pings and 0 < steps <= SILENCE_STEPS - STEPS_BEFORE_PING:
            self._connection.ping()

        if steps:
            self._timer = self._connection.loop.call_later(
                seconds, self._note_silence, seconds, steps - 1, since, pings
            )
            return
        if (
            self._connection.heard_at <= since
        ):  # TCP would keep a connection that a router has lost for a quarter of an hour
            self._connection.retire()
        self.finish(Failure(Status.DEADLINE_EXCEEDED, "does not answer"))

    async def read(self, seconds: float, pings: bool = False) -> bytes:
        """Return the next message. Raises Failure at the call's end, or if no message comes in time.
        With `pings`, that time starts again whenever the node confirms that it is serving (C11)."""
        self._note_silence(seconds / SILENCE_STEPS, SILENCE_STEPS, time.monotonic(), pings)
        try:
            while len(self.received) < (
                size := MESSAGE_HEAD_BYTES + int.from_bytes(self.received[1:MESSAGE_HEAD_BYTES])
            ):
                if self.end:
                    raise self.end
                if self.unacknowledged_bytes >= STREAM_WINDOW_BYTES // 2:  # so a reader that pauses holds the node back
                    self._connection.send(WINDOW_UPDATE, 0, self.id, self.unacknowledged_bytes.to_bytes(4))
                    self.unacknowledged_bytes = 0
                self.has_news.clear()
                await self.has_news.wait()
        finally:
            self._timer.cancel()
        message = bytes(self.received[MESSAGE_HEAD_BYTES:size])
        del self.received[:size]
        return message


class Connection(asyncio.Protocol):
    def __init__(self, identity: Identity, endpoint: str, turn: int) -> None:
        """turn: which of the name's addresses is tried first"""
        self.loop, self.is_dialled = (
            asyncio.get_running_loop(),
            asyncio.Event(),
        )  # the event is set after a failure, too
        self.is_ready = self.is_retired = self.is_slow = False
        self.tls_cause: str | None = None
        self.dialled_at = self.heard_at = time.monotonic()
        self.serving_at = 0.0  # when a ping last succeeded
        self._is_pinging = False
        self._head = _literals(
            [
                (":method", "POST"),
                (":scheme", "https" if identity.ca else "http"),
                (":authority", endpoint),
                ("content-type", "application/grpc"),
                ("te", "trailers"),
            ]
        )
        self._decoder, self._settings = (
            hpack.Decoder(),
            {MAX_CONCURRENT_STREAMS: CALLS_MAX, INITIAL_WINDOW_SIZE: FIRST_WINDOW_BYTES},
        )  # the node's
        self._last_id, self._window_bytes, self._unacknowledged_bytes = -1, FIRST_WINDOW_BYTES, 0
        self._calls: dict[int, Call] = {}
        self._input, self._output, self._header_block, self._header_flags = bytearray(), bytearray(), b"", 0
        self._transport: asyncio.Transport | None = None
        self._greeted: asyncio.Future[Exception | None] = self.loop.create_future()
        host, _, port = endpoint.rpartition(":")
        self._dialling = _loop.spawn(self._dial(identity, host.strip("[]"), int(port), turn))

    async def _dial(self, identity: Identity, host: str, port: int, turn: int) -> None:
        try:
            async with asyncio.timeout(DIAL_SECONDS):
                addresses = await _loop.in_thread(lambda: socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
                for left in reversed(range(len(addresses))):
                    family, _, _, _, address = addresses[(turn - 1 - left) % len(addresses)]
                    with contextlib.ExitStack() as failed, contextlib.suppress(*[OSError] if left else []):
                        (
                            plain := failed.enter_context(socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP))
                        ).setblocking(False)
                        await asyncio.wait_for(self.loop.sock_connect(plain, address), CONNECT_SECONDS)
                        failed.pop_all()
                        break
                transport, _ = await self.loop.create_connection(
                    lambda: self, sock=plain, ssl=identity.context, server_hostname=host if identity.ca else None
                )
                if error := await self._greeted:
                    raise error
                identity.check_uris(transport.get_extra_info("peercert"))
                self.is_ready = True
        except ssl.SSLError as error:
            self.tls_cause = await _loop.in_thread(identity.explain, error, host, port)
        except (
            OSError,
            UnicodeError,
            RuntimeError,
        ) as error:  # also a name that cannot be encoded, and a thread that cannot start
            self.is_slow = isinstance(error, TimeoutError)
        finally:
            self.is_dialled.set()
            if not self.is_ready:
                self._abort()

    def has_space(self) -> bool:
        return len(self._calls) < min(
            CALLS_MAX, self._settings[MAX_CONCURRENT_STREAMS] or 1
        )  # at 0 the call is refused, and pauses

    def ping(self) -> None:
        """Ask the node whether it is serving. All calls of the connection share one ping."""
        if not self._is_pinging:
            self._is_pinging = True
            _loop.spawn(self._ping())

    async def _ping(self) -> None:
        if len(self._calls) < self._settings[MAX_CONCURRENT_STREAMS]:
            call = self.begin("Lockstep/Ping", b"", ())
            with contextlib.suppress(Failure):
                await call.read(PING_SECONDS)
                self.serving_at = time.monotonic()
            self.end(call)

        await asyncio.sleep(PING_PAUSE_SECONDS)
        self._is_pinging = False

    def retire(self) -> None:
        """Take no more calls, and close after the last."""
        self.is_retired = True
        if not self._calls:
            self._dialling.cancel()
            self._abort()

    def _abort(self) -> None:
        if self._transport:
            self._transport.abort()

    def begin(self, method: str, request: bytes, metadata: Iterable[tuple[str, str]]) -> Call:
        """The caller must end() the call."""
        self._last_id += 2
        self.is_retired |= self._last_id > 1 << 30
        call = self._calls[self._last_id] = Call(self, self._last_id, request)
        self.send(
            HEADERS,
            END_HEADERS,
            call.id,
            NO_TABLE + _literals([(":path", f"/lockstep.v1.{method}")]) + self._head + _literals(metadata),
        )
        self._send_request(call)
        return call

    def end(self, call: Call) -> None:
        if self._calls.pop(call.id, None) and (
            call.unsent or "grpc-status" not in call.headers
        ):  # a call that was reset is gone already
            self.send(RST_STREAM, 0, call.id, CANCEL.to_bytes(4))
        if self.is_retired:
            self.retire()

    def _send_request(self, call: Call) -> None:
        while (
            call.unsent
            and not call.end
            and (
                size := min(
                    len(call.unsent),
                    FRAME_BYTES_MAX,
                    self._window_bytes,
                    self._settings[INITIAL_WINDOW_SIZE] + call.window_bytes,
                )
            )
            > 0
        ):
            chunk, call.unsent = call.unsent[:size], call.unsent[size:]
            self._window_bytes, call.window_bytes = self._window_bytes - size, call.window_bytes - size
            self.send(DATA, 0 if call.unsent else END_STREAM, call.id, bytes(chunk))

    def send(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        """The frames of one loop iteration share a write."""
        if not self._output:
            self.loop.call_soon(self._flush)
        self._output += struct.pack(">IBI", len(payload) << 8 | kind, flags, stream_id) + payload

    def _flush(self) -> None:
        output, self._output = self._output, bytearray()
        if self._transport and not self._transport.is_closing():
            self._transport.write(output)

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self._transport = transport
        self.send(SETTINGS, 0, 0, struct.pack(">HIHI", ENABLE_PUSH, 0, INITIAL_WINDOW_SIZE, STREAM_WINDOW_BYTES))
        self.send(WINDOW_UPDATE, 0, 0, CONNECTION_WINDOW_BYTES.to_bytes(4))
        self._output[:0] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

    def connection_lost(self, error: Exception | None) -> None:
        self._transport, self.is_retired = None, self.is_retired or self.is_ready
        if not self._greeted.done():  # in TLS 1.3, a refusal of our certificate arrives after the handshake
            self._greeted.set_result(error or ConnectionResetError())
        for call in self._calls.values():
            call.finish(Failure(Status.UNAVAILABLE, "the connection was lost"))

    def data_received(self, data: bytes) -> None:
        """After an exception, such as hpack's, asyncio reports it and closes the connection."""
        self.heard_at = time.monotonic()
        self._input += data
        while len(self._input) >= (end := FRAME_HEAD_BYTES + int.from_bytes(self._input[:3])):
            (kind, flags, stream_id), payload = (
                struct.unpack_from(">BBI", self._input, 3),
                bytes(self._input[FRAME_HEAD_BYTES:end]),
            )
            del self._input[:end]
            (self._take_response if kind in (DATA, HEADERS, CONTINUATION) else self._take_control)(
                kind, flags, self._calls.get(stream_id), stream_id, payload
            )
        if len(self._input) > 3 and end > FRAME_HEAD_BYTES + FRAME_BYTES_MAX:  # the other end does not speak HTTP/2
            self._abort()

    def _take_response(self, kind: int, flags: int, call: Call | None, _: int, payload: bytes) -> None:
        content = payload[1 : len(payload) - payload[0]] if flags & PADDED else payload
        if kind == DATA:
            self._unacknowledged_bytes += len(payload)
            if self._unacknowledged_bytes > CONNECTION_WINDOW_BYTES // 2:
                self.send(WINDOW_UPDATE, 0, 0, self._unacknowledged_bytes.to_bytes(4))
                self._unacknowledged_bytes = 0
            if call:
                call.received += content
                call.unacknowledged_bytes += len(payload)
                call.has_news.set()
        else:  # the headers of an ended call change the decoder's table, too
            self._header_block, self._header_flags = (
                self._header_block + content[5 if flags & PRIORITY else 0 :],
                self._header_flags | flags,
            )
            if not flags & END_HEADERS:
                return
            (call.headers if call else {}).update(self._decoder.decode(self._header_block))
            flags, self._header_block, self._header_flags = self._header_flags, b"", 0
        if call and flags & END_STREAM:
            why = urllib.parse.unquote(
                call.headers.get(
                    "grpc-message", f"the call has ended with the HTTP status {call.headers.get(':status')}"
                )
            )
            call.finish(
                Failure(
                    int(
                        call.headers.get(
                            "grpc-status",
                            Status.INVALID_ARGUMENT
                            if call.headers.get(":status") in FINAL_HTTP
                            else Status.UNAVAILABLE,
                        )
                    ),
                    why,
                    call.headers,
                )
            )

    def _take_control(self, kind: int, flags: int, call: Call | None, stream_id: int, payload: bytes) -> None:
        number = int.from_bytes(payload[:4])
        if kind in (SETTINGS, PING) and not flags & ACK:
            self._settings |= {
                name: value for name, value in struct.iter_unpack(">HI", payload if kind == SETTINGS else b"")
            }
            self.send(kind, ACK, 0, payload if kind == PING else b"")
            if not self._greeted.done():
                self._greeted.set_result(None)
        elif kind == WINDOW_UPDATE and call:
            call.window_bytes += number
        elif kind == WINDOW_UPDATE and stream_id == 0:
            self._window_bytes += number
        elif kind == RST_STREAM and call:
            self._calls.pop(stream_id).finish(
                Failure(Status.UNAVAILABLE, "the call was reset", UNSENT if number == REFUSED_STREAM else {})
            )
        elif kind == GOAWAY:
            for refused in (call for call in self._calls.values() if call.id > number):
                refused.finish(Failure(Status.UNAVAILABLE, "the node is closing the connection", UNSENT))
            self.retire()
        for sending in self._calls.values() if kind in (SETTINGS, WINDOW_UPDATE) else ():
            self._send_request(sending)
