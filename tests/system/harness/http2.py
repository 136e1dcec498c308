# SPDX-License-Identifier: Apache-2.0
"""Hand-made HTTP/2 frames over a plain socket, just enough to break the protocol."""

import ctypes
import socket
import struct
import time

from harness import settings

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = 0, 1, 3, 4, 6, 7, 8, 9
END_STREAM, ACK, END_HEADERS = 1, 1, 4


def frame(kind, flags, stream, payload=b"", length=None):
    """length: a false payload length to put in the header."""
    length = len(payload) if length is None else length
    return struct.pack(">I", length)[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + payload


def field(name, value):
    """HPACK, literal without indexing, no Huffman code; name and value are shorter than 127 bytes."""
    return b"\0" + bytes([len(name)]) + name + bytes([len(value)]) + value


def request(path, *more):
    fields = [
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", path),
        (b":authority", b"x"),
        (b"content-type", b"application/grpc"),
        (b"te", b"trailers"),
        *more,
    ]
    return b"".join(field(n, v) for n, v in fields)


def window(stream, bytes_more=0x7FFF0000):
    return frame(WINDOW_UPDATE, 0, stream, struct.pack(">I", bytes_more))


def setting(number, value):
    return struct.pack(">HI", number, value)


def message(data, length=None, flag=0):
    """gRPC's frame around one message."""
    return struct.pack(">BI", flag, len(data) if length is None else length) + data


def call(stream, path, data, *fields):
    """The frames of a gRPC call. data: its messages, or None to send only the headers."""
    head = frame(HEADERS, END_HEADERS, stream, request(path, *fields))
    return head if data is None else head + frame(DATA, END_STREAM, stream, data)


# Python 3.13 leaves the error of a broken socket in OpenSSL's queue, and would raise it again for the next socket that
# waits.
forget_tls_errors = ctypes.CDLL("libcrypto.so.3").ERR_clear_error


class Connection:
    def __init__(self, host, port, seconds=settings.timeout(30)):
        self.socket = socket.create_connection((host, port), seconds)
        self.socket.settimeout(seconds)

    def greet(self, own_settings=b""):
        self.send(PREFACE + frame(SETTINGS, 0, 0, own_settings))

    def send(self, data):
        """Return False if the server has closed the connection or the send timed out."""
        forget_tls_errors()
        try:
            self.socket.sendall(data)
            return True
        except (ConnectionError, socket.timeout):
            return False

    def read_until_close(self, seconds, enough=lambda data: False):
        """Read until the server closes, enough(data) is true, or the time is over. Return (data, closed)."""
        forget_tls_errors()
        end, data = time.monotonic() + seconds, b""
        while not enough(data) and (left := end - time.monotonic()) > 0:
            self.socket.settimeout(left)
            try:
                more = self.socket.recv(65536)
            except socket.timeout:
                break
            except ConnectionError:
                return data, True
            if not more:
                return data, True
            data += more
        return data, False

    def is_read(self):
        """Wait until the server has read all that was sent so far. Return False if it closes the connection instead."""
        mark = b"all read"
        self.send(frame(PING, 0, 0, mark))
        data, closed = self.read_until_close(settings.timeout(30), lambda data: mark in data)
        assert closed or mark in data, "the server does not answer a ping"
        return not closed

    def close(self):
        self.socket.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()
