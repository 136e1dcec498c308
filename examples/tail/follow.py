#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Prints the commands that a node on this host commits. The C library reads them from the node's shared memory.

usage: follow.py HOST:PORT [CLUSTER_ID POSITION]
"""

import ctypes
import sys
from ctypes import byref, c_char_p, c_size_t, c_uint32, c_uint64, c_void_p

WAIT_MS = 5000

# These constants and the two structs must match lockstep/client.h and lockstep/errors.h.
EUNAVAILABLE = -3
COMMAND_MACHINE = 0


class Options(ctypes.Structure):
    _fields_ = [
        ("size", c_uint32),
        ("deadline_ms", c_uint32),
        ("endpoint", c_char_p),
        ("from_position", c_uint64),
        ("cluster_id", c_uint64),
        ("ca", c_char_p),
        ("certificate", c_char_p),
        ("key", c_char_p),
        ("crl", c_char_p),
        ("node_uris", c_char_p),
    ]


class Record(ctypes.Structure):
    _fields_ = [
        ("index", c_uint64),
        ("position", c_uint64),
        ("term", c_uint64),
        ("time_ns", c_uint64),
        ("session", c_uint64),
        ("seq", c_uint64),
        ("kind", c_uint32),
        ("payload_bytes", c_uint32),
        ("payload", c_void_p),
        ("client", c_char_p),
    ]


def follow(endpoint, cluster_id=0, position=1):
    """Yield the position and the bytes of each state machine command, in order, even across node restarts."""
    library = ctypes.CDLL("liblockstep-client.so.1")
    library.lockstep_tail_text.restype = c_char_p

    options = Options(
        size=ctypes.sizeof(Options), endpoint=endpoint.encode(), from_position=position, cluster_id=cluster_id
    )
    tail = c_void_p()
    why = ctypes.create_string_buffer(512)
    if library.lockstep_tail_open(byref(options), byref(tail), why, c_size_t(len(why))) != 0:
        raise OSError(why.value.decode())

    try:
        record = Record()
        while True:
            error = library.lockstep_tail_next(tail, byref(record), WAIT_MS)
            if error == EUNAVAILABLE:
                # Nothing arrived in time. The library explains why if there is a problem, and keeps trying.
                problem = library.lockstep_tail_text(tail)
                if problem:
                    print(problem.decode(), file=sys.stderr)
            elif error != 0:
                raise OSError(library.lockstep_tail_text(tail).decode())
            elif record.kind == COMMAND_MACHINE:
                yield record.position, ctypes.string_at(record.payload, record.payload_bytes)
    finally:
        library.lockstep_tail_close(tail)


def main():
    if len(sys.argv) not in (2, 4) or any(word.startswith("-") for word in sys.argv[1:]):
        sys.exit(__doc__)

    try:
        start = (int(sys.argv[2], 16), int(sys.argv[3])) if len(sys.argv) == 4 else ()
        for position, command in follow(sys.argv[1], *start):
            print(position, command.decode(errors="backslashreplace"), flush=True)
    except (KeyboardInterrupt, BrokenPipeError):
        pass
    except (OSError, ValueError) as error:
        sys.exit(f"follow.py: {error}")


if __name__ == "__main__":
    main()
