# SPDX-License-Identifier: Apache-2.0
"""Hand-made peer messages, just enough to break the protocol (proto/peer/header.h, transport/peer_message.h)."""

import contextlib
import socket
import struct

HANDSHAKE, HANDSHAKE_REPLY, RAFT, FETCH, FETCH_REPLY, REPORT = 1, 2, 3, 7, 8, 9  # enum transport_message_type
(
    PRE_VOTE,
    PRE_VOTE_RESPONSE,
    REQUEST_VOTE,
    REQUEST_VOTE_RESPONSE,
    APPEND_ENTRIES,
    HEARTBEAT,
    APPEND_ENTRIES_RESPONSE,
    TIMEOUT_NOW,
    INSTALL_SNAPSHOT,
) = range(1, 10)  # enum raft_message_type
NUMBERS = {
    PRE_VOTE: 3,
    PRE_VOTE_RESPONSE: 1,
    REQUEST_VOTE: 3,
    REQUEST_VOTE_RESPONSE: 1,
    APPEND_ENTRIES: 5,
    HEARTBEAT: 4,
    APPEND_ENTRIES_RESPONSE: 6,
    TIMEOUT_NOW: 0,
    INSTALL_SNAPSHOT: 4,
}
HIGHEST_TERM = (1 << 62) - 1

FIELDS = (
    "format_level format_level_min format_level_max level cluster_id member_id boot "
    "configuration_index promise_ns ring_bytes cluster name "
    "machine machine_version address client commit"
).split()
HANDSHAKE_FORM = struct.Struct("<IIIIQQQQQQ64s64s64s64s272s272s16x16s")
LINEAGE_LEVEL, UNKNOWN_LINEAGE = 800, bytes(40)  # follows a dialler's handshake from that level on
HEADER_BYTES, REASON_BYTES = 32, 256
REASON_AT = (
    HANDSHAKE_FORM.size + 40
)  # in a reply, after a handshake and {accepted, code, known start, index and term, the member that knows them}
REPLY_BYTES = HEADER_BYTES + REASON_AT + REASON_BYTES
HEADER_VERSION = 200
LOCAL_VERSION = 200  # of the packets between processes of one host (proto/peer/local_packet.h)
REPORT_BYTES, HEALTH_BYTES = 896, 528  # struct report, and the struct member_health that follows it
HEALTH_HEAD = struct.pack("<II", HEALTH_BYTES, 0)  # no problems follow
FETCH_REQUEST = struct.Struct(
    "<IIQQQ32s"
)  # kind, crc, index, needed, offset, SHA-256 (server/node/replication/replication.h)
FETCH_CHUNK = struct.Struct("<QQ48x")  # follows the request in a reply: offset, size of the file, a snapshot
FETCH_RANGE = struct.pack("<QII", 0, 1000, 0)  # ends the head of a request and of a reply: time, bytes, time held
FETCH_HAS_RANGE = 0x100  # a flag in every kind
FETCH_ENTRY, FETCH_FILE, FETCH_PAIRS, FETCH_KINDS = 0, 2, 3, 4  # enum fetch_kind


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def frame(kind, fields=b"", body=b""):
    rest = struct.pack(
        "<HHIIIII", HEADER_VERSION, kind, 0, HEADER_BYTES + len(fields) + len(body), len(fields), crc32c(body), 0
    )
    return struct.pack("<II", 0x4650534C, crc32c(rest + fields)) + rest + fields + body


def message(kind, sender, to, term, numbers=()):
    numbers = (tuple(numbers) + (0,) * 8)[: NUMBERS[kind]]
    return frame(RAFT, struct.pack("<BB6xQQQ", kind, 0, sender, to, term) + struct.pack(f"<{len(numbers)}Q", *numbers))


def handshake_write(handshake):
    level = handshake["format_level"] or handshake["format_level_min"]
    fields = HANDSHAKE_FORM.pack(
        *[handshake[field].encode() if isinstance(handshake[field], str) else handshake[field] for field in FIELDS]
    )
    return fields + UNKNOWN_LINEAGE if level >= LINEAGE_LEVEL else fields


def handshake_read(data):
    values = HANDSHAKE_FORM.unpack(data)
    return {f: v.rstrip(b"\0").decode() if isinstance(v, bytes) else v for f, v in zip(FIELDS, values)}


def receive(connection, count):
    data = b""
    while len(data) < count:
        more = connection.recv(count - len(data))
        if not more:
            raise ConnectionError(f"closed after {len(data)} of {count} bytes")
        data += more
    return data


def greet(node, handshake, seconds, identity=None):
    """Return (connection, accepted, reason for a refusal, the node's handshake)."""
    context, greeting = identity and identity.ssl(["lockstep-peer/1"]), frame(HANDSHAKE, handshake_write(handshake))
    connection = socket.create_connection((node.host, node.peer_port), seconds)  # the node waits only 2 s from here on
    try:
        if context:
            connection = context.wrap_socket(connection, server_hostname=node.host)
        connection.sendall(greeting)
        reply = receive(connection, REPLY_BYTES)[HEADER_BYTES:]
    except OSError:
        connection.close()
        raise
    accepted = struct.unpack_from("<I", reply, HANDSHAKE_FORM.size)[0] == 1
    reason = reply[REASON_AT:].rstrip(b"\0").decode()
    return connection, accepted, reason, handshake_read(reply[: HANDSHAKE_FORM.size])


def overhear(host, port, seconds):
    """Listen at a stopped node's address, and return the handshake of the first member that dials."""
    with socket.create_server((host, port)) as listener:
        listener.settimeout(seconds)
        while True:  # a member that stalls gives its dial up, and dials again
            with listener.accept()[0] as connection, contextlib.suppress(ConnectionError):
                connection.settimeout(seconds)
                return handshake_read(receive(connection, HEADER_BYTES + HANDSHAKE_FORM.size)[HEADER_BYTES:])
