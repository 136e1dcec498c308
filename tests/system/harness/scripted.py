# SPDX-License-Identifier: Apache-2.0
"""A gRPC server that answers the attempts at Bank.Deposit from a script, and records them.

It speaks HTTP/2 itself, so that it can drop a connection, and sees the client's resets.
"""

import contextlib
import dataclasses
import socket
import threading
import time

import h2.config
import h2.connection
import h2.events
from grpc import StatusCode

from harness.bank import DEPOSIT, field

PING = "/lockstep.v1.Lockstep/Ping"
ASK = "/lockstep.v1.Entities/Ask"
QUERY = "/lockstep.v1.Lockstep/Query"
REFLECTION = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
BALANCE = b"\x10\x05"  # an AccountBalance of 5 cents
SERVING = b"\x08\x01"  # a HealthCheckResponse
PREFACE_BYTES = 24
FRAME_HEAD_BYTES = 9
RST_STREAM = 3


@dataclasses.dataclass(frozen=True)
class Answer:
    status: StatusCode | None  # None drops the connection
    trailers: dict  # without the prefix "lockstep-"

    def plus(self, **trailers):
        return Answer(self.status, self.trailers | trailers)


def answer(status, **trailers):
    return Answer(status and StatusCode[status], trailers)


# What a proxy sends while it reaches no node. This is HTML, and not gRPC.
ERROR_PAGE = answer("UNAVAILABLE")


@dataclasses.dataclass(frozen=True)
class Attempt:
    key: str
    arrived: float  # by the monotonic clock
    arrived_wall: float


def framed(message):
    return b"\0" + len(message).to_bytes(4) + message


class ScriptedServer:
    def __init__(self, descriptor):
        """`descriptor` is the FileDescriptorProto of bank.proto."""
        # One response serves both of reflection's questions: it has the file, and the list of services.
        services = field(1, field(1, b"bank.v1.Bank"))
        self.other_methods = {REFLECTION: field(4, field(1, descriptor)) + field(6, services), PING: b"", QUERY: b""}
        self.script, self.attempts = [], []
        self.resets = 0
        self.query_error_pages = 0  # this many queries get ERROR_PAGE
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        with self.listener:
            self.listener.shutdown(socket.SHUT_RDWR)

    def play(self, script):
        self.script, self.attempts = list(script), []

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self.listener.accept()[0]], daemon=True).start()

    def _serve(self, peer):
        http2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False, header_encoding="utf-8"))
        http2.initiate_connection()
        requests = {}

        with contextlib.suppress(OSError), peer, peer.makefile("rb") as frames:
            peer.sendall(http2.data_to_send())
            http2.receive_data(frames.read(PREFACE_BYTES))

            while len(head := frames.read(FRAME_HEAD_BYTES)) == FRAME_HEAD_BYTES:
                # h2 has no event for the reset of a stream that is already closed.
                self.resets += head[3] == RST_STREAM

                for event in http2.receive_data(head + frames.read(int.from_bytes(head[:3]))):
                    if isinstance(event, h2.events.RequestReceived):
                        requests[event.stream_id] = dict(event.headers)
                    elif isinstance(event, h2.events.StreamEnded):
                        self._respond(http2, event.stream_id, requests.pop(event.stream_id))
                peer.sendall(http2.data_to_send())

    def _respond(self, http2, stream, request):
        headers = [(":status", "200"), ("content-type", "application/grpc")]
        if request[":path"] == "/grpc.health.v1.Health/Watch":
            http2.send_headers(stream, headers)
            http2.send_data(stream, framed(SERVING))
            return

        response = self.other_methods.get(request[":path"])
        if request[":path"] in (DEPOSIT, ASK):
            self.attempts.append(Attempt(request.get("idempotency-key"), time.monotonic(), time.time()))
            scripted = self.script.pop(0) if self.script else answer("DATA_LOSS")
            response = BALANCE
        elif request[":path"] == QUERY and self.query_error_pages:
            self.query_error_pages -= 1
            scripted = ERROR_PAGE
        else:
            scripted = answer("UNIMPLEMENTED" if response is None else "OK")

        if scripted.status is None:
            raise ConnectionAbortedError
        if scripted is ERROR_PAGE:
            http2.send_headers(stream, [(":status", "503"), ("content-type", "text/html")])
            http2.send_data(stream, b"<html><body>No server is available.</body></html>", end_stream=True)
            return

        trailers = [("grpc-status", str(scripted.status.value[0]))]
        for name, value in scripted.trailers.items():
            # A script gives the cluster's time in seconds from now.
            text = str(int((time.time() + value) * 1000) if name == "time" else value)
            trailers.append((f"lockstep-{name.replace('_', '-')}", text))

        if scripted.status == StatusCode.OK:
            http2.send_headers(stream, headers)
            http2.send_data(stream, framed(response))
            http2.send_headers(stream, trailers, end_stream=True)
        else:
            http2.send_headers(stream, [*headers, *trailers, ("grpc-message", "scripted")], end_stream=True)
