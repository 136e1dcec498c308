# SPDX-License-Identifier: Apache-2.0
"""A client that takes all it can get, until it is ended: greedy.py HOST PORT TLS_FOLDER NAME CONNECTIONS.
The program prints how many connections it has kept. Then each connection opens sessions, streams and queries that wait for
ever, and floods one stream with commands."""
import contextlib
import pathlib
import select
import sys

from harness import http2, settings
from harness.api import pb
from harness.tls import Identity

NEVER = pb.QueryRequest(query=b"get x", consistency=pb.CONSISTENCY_LOCAL, min_index=1 << 60)
COMMANDS = pb.ProposeStreamRequest(commands=[pb.ProposeRequest(command=b"put greedy x")] * 500)
CALLS = [(b"ProposeStream", None), (b"Query", NEVER.SerializeToString()), (b"OpenSession", b"")] * 100
PING = b"all read"


def call(stream, method, request):
    head = http2.request(b"/lockstep.v1.Lockstep/" + method, (b"grpc-timeout", b"600S"))
    body = b"" if request is None else http2.frame(http2.DATA, http2.END_STREAM, stream, http2.message(request))
    return http2.frame(http2.HEADERS, http2.END_HEADERS, stream, head) + body


def connect(host, port, context):
    """Return a socket with a stream of commands, number 1. None = the node has refused the connection."""
    connection = http2.Connection(host, port, settings.patience(30))
    with contextlib.suppress(OSError):
        connection.socket = context.wrap_socket(connection.socket, server_hostname=host)
        connection.greet(http2.setting(4, 0x7fffffff))
        connection.send(http2.window(0) + call(1, b"ProposeStream", None) + http2.frame(http2.PING, 0, 0, PING))
        if not connection.read_until_close(settings.patience(30), lambda data: PING in data)[1]:
            return connection.socket
    return None


def flood(sockets):
    """Make all calls, and then send another message for each large piece of answers."""
    message = http2.frame(http2.DATA, 0, 1, http2.message(COMMANDS.SerializeToString()))
    calls = b"".join(call(2 * number + 3, *what) for number, what in enumerate(CALLS))
    for socket in sockets:
        socket.sendall(calls + 4 * message)
    while True:
        for socket in select.select(sockets, [], [])[0]:
            with contextlib.suppress(OSError):
                if len(socket.recv(1 << 16)) > 10000:
                    socket.sendall(message)


def main(host, port, folder, name, count):
    context = Identity(pathlib.Path(folder), name).ssl(["h2"])
    sockets = [socket for _ in range(int(count)) if (socket := connect(host, int(port), context))]
    print(len(sockets), flush=True)
    flood(sockets)


if __name__ == "__main__":
    main(*sys.argv[1:])
