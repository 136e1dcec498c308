# SPDX-License-Identifier: Apache-2.0
"""A TCP proxy between a browser and a web service, which breaks connections when it is told to."""

import contextlib
import itertools
import socket
import threading
import urllib.parse


class BrowserNetwork:
    """`url` leads to the service through the proxy."""

    def __init__(self, url: str) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}/"
        self.service = ("127.0.0.1", urllib.parse.urlsplit(url).port)
        self.connections: list[tuple[socket.socket, socket.socket]] = []
        self.blocked: tuple[bytes, ...] = ()
        self.streams: set[socket.socket] = set()  # the browser's ends
        self.silenced: set[socket.socket] = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                ends = (self.listener.accept()[0], socket.create_connection(self.service))
                self.connections.append(ends)
                for source, target in (ends, ends[::-1]):
                    threading.Thread(target=self._pass_on, args=(source, target), daemon=True).start()

    def _pass_on(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while (data := source.recv(65536)) and not data.startswith(self.blocked):
                if data.startswith(b"GET /events"):
                    self.streams.add(source)
                if target not in self.silenced:
                    target.sendall(data)
        self._hang_up(source, target)

    def _hang_up(self, *ends: socket.socket) -> None:
        for end in ends:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def drop(self, *blocked: bytes) -> None:
        """Drop all connections. Until restore(), also drop those that carry something with one of these beginnings."""
        self.blocked = blocked
        for ends in list(self.connections):
            self._hang_up(*ends)

    def restore(self) -> None:
        self.blocked = ()

    def silence_streams(self) -> None:
        """The current event streams stay open, but deliver nothing more."""
        self.silenced |= self.streams

    def close(self) -> None:
        for end in (self.listener, *itertools.chain(*self.connections)):
            with end:
                self._hang_up(end)
