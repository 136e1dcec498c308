# SPDX-License-Identifier: Apache-2.0
"""Reserves ports, so that tests running in parallel never share a port."""

import itertools
import os
import pathlib
import socket

FIRST, COUNT = 20000, 9000  # below the kernel's range of ephemeral ports
_marks = []
_ports = itertools.count(os.getpid() * 37)


def reserve(port):
    """Reserve the port until this process ends; return False if the port is taken. An abstract socket name shows the
    reservation to other tests, even while our node is down."""
    mark = socket.socket(socket.AF_UNIX)
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignore TIME_WAIT, as the server does
        try:
            mark.bind(f"\0lockstep-test-port-{port}")
            probe.bind(("127.0.0.1", port))
        except OSError:
            mark.close()
            return False
    _marks.append(mark)
    return True


def free_port(others=()):
    """Reserve and return a port. Also reserve the ports at the offsets in `others`."""
    for _ in range(COUNT):
        port = FIRST + next(_ports) % COUNT
        if all(reserve(port + other) for other in (0, *others)):
            return port
    raise AssertionError(f"no free port from {FIRST} to {FIRST + COUNT - 1}")


def free_base():
    """For `lockstep local`: five client ports from here on, peer ports 100 above, monitor ports 200 above."""
    offsets = [kind + node for kind in (0, 100, 200) for node in range(5)]
    return free_port(offsets[1:])


def accepted(port):
    """Return the open connections to this port of 127.0.0.1 as {the other end's address: bytes that wait to be
    read}."""
    rows = [line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()]
    return {
        row[2]: int(row[4].partition(":")[2], 16) for row in rows if row[1] == f"0100007F:{port:04X}" and row[3] == "01"
    }
