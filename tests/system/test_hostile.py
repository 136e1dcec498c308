# SPDX-License-Identifier: Apache-2.0
"""Hostile clients and peers. The tests assert that all commands of other clients succeed during an attack, and that
every node's memory stays bounded. Each single limit has a unit test in tests/unit/proto, server or transport."""

import hashlib
import os
import socket
import struct
import time
import urllib.request

import grpc

from harness import http2, peer, settings
from harness.api import APPLIED, Client, pb
from harness.case import Case, SharedCase, main, say
from harness.cluster import Office, until
from harness.http2 import Connection

MEMORY_BYTES = 96 << 20  # how much one test's attacks may add to a node's memory
# Offsets and file sizes that a forged chunk of four bytes claims.
CHUNKS = (
    (0, 4),
    (0, 0),
    (0, 3),
    (5, 4),
    (0, (1 << 64) - 1),
    ((1 << 64) - 2, 4),
    (1 << 63, 1 << 63),
    (0, 1 << 30),
    (4, 8),
)
PROPOSE, STREAM = b"/lockstep.v1.Lockstep/Propose", b"/lockstep.v1.Lockstep/ProposeStream"
WIDE_OPEN = http2.setting(4, 0x7FFFFFFF)  # the flow control window of each stream
SMALL_WINDOW = (("grpc.http2.bdp_probe", 0),)  # or grpcio would buffer megabytes of unread answers


def commands(count):
    return pb.ProposeStreamRequest(commands=[pb.ProposeRequest(command=b"put hostile " + b"x" * 100)] * count)


class Hostile(SharedCase):
    def setUp(self):
        super().setUp()
        self.others = self.load(
            self.nodes, unary=1, streams=1, messages=2, per_message=4, readers=1, deadline=settings.timeout(30)
        ).__enter__()
        self.addCleanup(self.others.stop)
        self.others.wait_found()  # commands may fail only until the leader is found
        self.memory = {n.name: n.resident_bytes() for n in self.nodes.nodes}
        self.office = Office(self.leader)
        self.began = len(self.others.commands)

    def assert_nobody_noticed(self):
        self.others.wait_acknowledged(100)
        self.others.stop()
        self.nodes.check_alive()
        self.office.check_kept()
        self.assertEqual(
            [(c.outcome, c.why) for c in self.others.commands[self.began :] if c.outcome != APPLIED][:5], []
        )
        grown = {n.name: n.resident_bytes() - self.memory[n.name] for n in self.nodes.nodes}
        say("memory grew by " + ", ".join(f"{name} {count >> 10} KiB" for name, count in grown.items()))
        if not settings.SLOW:
            self.assertLess(max(grown.values()), MEMORY_BYTES)

    def connect(self, node=None, port=None):
        node = node or self.leader
        connection = Connection(node.host, port or node.client_port)
        self.addCleanup(connection.close)
        return connection

    def assert_closed(self, connection, what):
        self.assertTrue(connection.read_until_close(settings.timeout(30))[1], f"not closed: {what}")

    def wait_counted(self, counter):
        until(lambda: any(n.metric(counter) for n in self.nodes.nodes), settings.timeout(30), counter)

    # ---- the client port ----

    def test_clients_that_vanish_with_commands_in_flight(self):
        message = http2.frame(http2.DATA, 0, 1, http2.message(commands(32).SerializeToString()))
        for _ in range(settings.by_length(10, 20, 200)):
            with self.connect() as connection:
                connection.socket.setsockopt(
                    socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
                )  # close() resets
                connection.greet()
                connection.send(http2.call(1, STREAM, None) + 8 * message)
                self.assertTrue(connection.is_read())
                connection.send(8 * message + message[: self.random.randrange(len(message))])

            # A full node rejects anybody's commands, so let it keep up even on a slow disk. Capacity that these
            # clients leak would still add up.
            self.others.wait_acknowledged(1)

        until(
            lambda: self.leader.metric("client_connections") < 10, settings.timeout(20), "their connections are closed"
        )
        self.assert_nobody_noticed()

    def test_garbage(self):
        """Sends random bytes, alone and after a valid prefix."""
        beginnings = [
            b"",
            http2.PREFACE,
            http2.PREFACE + http2.frame(http2.SETTINGS, 0, 0),
            b"GET /livez HTTP/1.1\r\n",
            b"POST / HTTP/1.1\r\nContent-Length: 99999999999999999999\r\n\r\n",
            http2.PREFACE + http2.frame(http2.SETTINGS, 0, 0) + b"\0\xff\xff",
        ]
        for number in range(settings.by_length(30, 60, 2000)):
            connection = self.connect(self.random.choice(self.nodes.nodes))
            connection.send(
                beginnings[number % len(beginnings)] + self.random.randbytes(self.random.randrange(1, 5000))
            )
            if number % 3 == 0:
                connection.read_until_close(0.05)
            connection.close()
        self.wait_counted("client_protocol_errors_total")
        self.assert_nobody_noticed()

    def test_a_frame_that_is_longer_than_allowed(self):
        for length in (16385, 1 << 20, 0xFFFFFF):
            connection = self.connect()
            connection.greet()
            connection.send(http2.call(1, PROPOSE, None) + http2.frame(http2.DATA, 0, 1, b"x" * 100, length=length))
            self.assert_closed(connection, f"a frame of {length} bytes")
        self.assert_nobody_noticed()

    def test_nesting_and_millions_of_empty_fields(self):
        def nested(levels):
            data = b""
            for _ in range(levels):
                data = b"\x0a" + varint(len(data)) + data
            return data

        def varint(value):
            out = b""
            while value > 0x7F:
                out += bytes([value & 0x7F | 0x80])
                value >>= 7
            return out + bytes([value])

        payloads = {
            "10,000 levels": nested(10000),
            "10,000 groups": b"\x0b" * 10000 + b"\x0c" * 10000,
            "1 MiB of empty fields 1": b"\x0a\x00" * (1 << 19),
            "1 MiB of unknown empty fields": b"\xfa\x01\x00" * 350000,
            "1 MiB of unknown numbers": b"\xf8\x01\x00" * 350000,
            "a length over 2^63": b"\x0a" + b"\xff" * 9 + b"\x01",
        }
        methods = [
            "lockstep.v1.Lockstep/Propose",
            "lockstep.v1.Lockstep/Query",
            "lockstep.v1.Lockstep/Locate",
            "lockstep.v1.Admin/TransferLeader",
            "grpc.health.v1.Health/Check",
        ]
        streams = [
            "lockstep.v1.Lockstep/ProposeStream",
            "lockstep.v1.Lockstep/Batch",
            "grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        ]
        with Client(self.follower.client_endpoint) as follower, Client(self.leader.client_endpoint) as leader:
            for name, payload in payloads.items():
                seen = []
                for client in (leader, follower):
                    for method in methods:
                        try:
                            client.channel.unary_unary("/" + method)(payload, timeout=settings.timeout(30))
                            seen.append("OK")
                        except grpc.RpcError as error:
                            seen.append(error.code().name)
                            self.assertNotEqual(error.code(), grpc.StatusCode.DEADLINE_EXCEEDED, f"{method}: {name}")
                for method in streams:
                    try:
                        answers = list(
                            leader.channel.stream_stream("/" + method)(iter([payload]), timeout=settings.timeout(20))
                        )
                        seen.append(f"{len(answers)} answers")
                    except grpc.RpcError as error:
                        seen.append(error.code().name)
                say(f"{name}: {seen}")
        self.assert_nobody_noticed()

    def test_a_client_that_never_reads(self):
        """The client keeps sending requests, with the flow control windows wide open."""
        calls = b"".join(
            http2.call(stream, b"/lockstep.v1.Lockstep/Locate", http2.message(b"")) for stream in range(1, 40001, 2)
        )
        for requests in (
            http2.PREFACE + http2.frame(http2.SETTINGS, 0, 0, WIDE_OPEN) + http2.window(0) + calls,
            b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n" * 20000,
        ):
            connection = self.connect()
            connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            connection.socket.settimeout(1)
            connection.send(requests)
        self.assert_nobody_noticed()

    def test_a_stream_that_is_never_read(self):
        """Flow control must stop the endless stream of commands before memory grows."""
        sent = 0

        def messages():
            nonlocal sent
            message = commands(100)
            while True:
                sent += message.ByteSize()
                yield message

        with Client(self.leader.client_endpoint, SMALL_WINDOW) as client:
            call = client.lockstep.ProposeStream(messages())
            seen = 0
            while sent > seen:  # until nothing is sent for a second
                seen = sent
                time.sleep(1)
            say(f"{sent} bytes until flow control stopped it")
            self.assertLess(sent, 64 << 20)
            self.others.wait_acknowledged(100)
            call.cancel()
        self.assert_nobody_noticed()

    def test_a_client_that_heeds_no_window(self):
        with self.connect() as connection:
            connection.socket.settimeout(1)
            connection.greet()
            connection.send(http2.call(1, STREAM, None))
            message = http2.frame(http2.DATA, 0, 1, http2.message(commands(100).SerializeToString()))
            left = settings.by_length(8, 16, 64) << 20
            while left > 0 and connection.send(message):
                left -= len(message)
            self.assert_nobody_noticed()

    def test_floods_of_resets_pings_settings_and_continuations(self):
        def flood(make, count=30000):
            connection = self.connect()
            connection.socket.settimeout(1)
            connection.greet()
            for number in range(count):
                if not connection.send(make(number)):
                    return number
            return count

        head = http2.request(PROPOSE)
        floods = {
            "resets": lambda n: (
                http2.frame(http2.HEADERS, http2.END_HEADERS, 2 * n + 1, head)
                + http2.frame(http2.RST_STREAM, 0, 2 * n + 1, struct.pack(">I", 8))
            ),
            "pings": lambda n: http2.frame(http2.PING, 0, 0, b"12345678"),
            "settings": lambda n: http2.frame(http2.SETTINGS, 0, 0, http2.setting(4, 65535 + n)),
            "continuations": lambda n: http2.frame(
                http2.HEADERS if n == 0 else http2.CONTINUATION, 0, 1, http2.field(b"a%d" % n, b"b" * 100)
            ),
            "streams": lambda n: http2.frame(http2.HEADERS, http2.END_HEADERS, 2 * n + 1, head),
        }
        for name, make in floods.items():
            say(f"{name}: {flood(make)} sent until the connection was closed or the flood was over")
        self.assert_nobody_noticed()

    def test_small_requests_that_ask_for_much_work(self):
        """These requests must not cause refusals for other clients."""

        def ask(count, make):
            with self.connect() as connection:
                connection.greet(WIDE_OPEN)
                connection.send(http2.window(0) + b"".join(make(2 * number + 1) for number in range(count)))
                connection.is_read()

        never = pb.QueryRequest(query=b"get x", consistency=pb.CONSISTENCY_LOCAL, min_index=1 << 60).SerializeToString()
        for _ in range(17):  # the node takes 16,384 queries at a time
            ask(
                1000,
                lambda stream: http2.call(
                    stream, b"/lockstep.v1.Lockstep/Query", http2.message(never), (b"grpc-timeout", b"600S")
                ),
            )
        self.leader.client.query(b"get x", consistency=pb.CONSISTENCY_LOCAL)

        long_header = b"\x40\5x-big\x7f\xbd\x1d" + b"v" * 3900  # enters the HPACK table; one byte then repeats it
        again = (http2.request(b"/x") + long_header + b"\xbe" * 11000)[:16384]
        ask(40, lambda stream: http2.frame(http2.HEADERS, http2.END_HEADERS | http2.END_STREAM, stream, again))

        list_services = http2.message(b"\x3a\1*") * 1000
        ask(
            40,
            lambda stream: http2.call(
                stream, b"/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", list_services
            ),
        )
        self.assert_nobody_noticed()

    # ---- the peer port ----

    def test_garbage_at_the_peer_port(self):
        handshake = b"".join(struct.pack("<I", n) for n in (0, 1, 2, 3))
        for number in range(settings.by_length(30, 60, 2000)):
            node = self.random.choice(self.nodes.nodes)
            connection = self.connect(node, node.peer_port)
            connection.send((handshake if number % 2 else b"") + self.random.randbytes(self.random.randrange(1, 5000)))
            if number % 10 == 0:
                self.assert_closed(connection, "garbage at the peer port")
            connection.close()
        self.wait_counted("frames_refused_total")
        self.assert_nobody_noticed()


class SmallMemory(Case):
    def test_clients_that_do_not_read_stay_within_the_memory_limit(self):
        node = self.cluster(nodes=1, sections={"testing": {"memory": "256MiB"}}).start().leader()

        def post(path, body):
            with urllib.request.urlopen(
                f"http://{node.client_endpoint}/v1/{path}", body, settings.timeout(30)
            ) as response:
                return response.read()

        post("propose", b"put large " + b"x" * 10**6)
        for _ in range(150):
            stalled = self.enterContext(socket.create_connection((node.host, node.client_port), settings.timeout(30)))
            stalled.sendall(b"POST /v1/query HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nget large")
            post("propose", b"put small x")

        def unsent_bytes():
            with open("/proc/net/tcp") as table:
                rows = [line.split() for line in table]
            return sum(int(row[4].split(":")[0], 16) for row in rows if row[1].endswith(f":{node.client_port:04X}"))

        until(lambda: node.metrics()["client_deaf_closed_total"] > 0, 20, node.tail)  # after 30 s any node closes them
        self.assertLess(unsent_bytes(), 32 << 20)


class ForgedPeers(SharedCase):
    """The attacker speaks the peer protocol, with the right version and configuration file."""

    def setUp(self):
        super().setUp()
        self.member_id = self.follower.status_now().member_id
        # R12: a leader keeps its term against a forged term only if it has lately heard the member in question.
        until(
            lambda: self.leader.view(self.follower.name).applied > 0,
            settings.timeout(20),
            "the follower has answered the leader",
        )
        self.follower.kill()
        self.known = peer.overhear(self.follower.host, self.follower.peer_port, settings.timeout(20))
        self.nodes.check_alive()
        self.office = Office(self.leader)
        self.addCleanup(self.come_back)

    def come_back(self):
        if not self.follower.running():
            self.follower.start()

    def greet(self, **claims):
        connection, *answer = peer.greet(self.leader, dict(self.known, **claims), settings.timeout(30))
        self.addCleanup(connection.close)
        return connection, *answer

    def test_a_stranger_is_told_why_it_is_refused_and_nothing_else(self):
        cluster_id, name = self.known["cluster_id"], self.follower.name
        for claims in (
            dict(cluster_id=0, member_id=77),
            dict(cluster_id=0, member_id=77, name="n9"),
            dict(cluster_id=cluster_id ^ 1),
            dict(cluster="other"),
            dict(machine="other"),
            dict(format_level=10200),
            dict(name='x"} 1'),
            dict(format_level_max=9),
        ):
            _, accepted, reason, handshake = self.greet(**{"member_id": self.member_id, "name": name, **claims})
            say(f"{claims}: {reason}")
            self.assertFalse(accepted)
            self.assertNotEqual(reason, "")
            self.assertEqual(
                {field for field, value in handshake.items() if value},
                {"format_level", "format_level_min", "format_level_max"},
            )
            for secret in (
                f"{cluster_id:016x}",
                f"{self.member_id:016x}",
                self.leader.name,
                str(self.leader.peer_port),
            ):
                self.assertNotIn(secret, reason)
        self.office.check_kept()

    def test_a_member_that_names_the_highest_term_ends_no_elections(self):
        """The attacker knows all ids, and poses as a stopped member with the highest possible start counter."""
        to = self.leader.status_now().member_id
        connection, accepted, reason, _ = self.greet(
            member_id=self.member_id, name=self.follower.name, boot=(1 << 64) - 1
        )
        self.assertTrue(accepted, reason)
        for kind in peer.NUMBERS:
            numbers = (
                (peer.HIGHEST_TERM, 1, 1)
                if kind == peer.REQUEST_VOTE
                else (peer.HIGHEST_TERM,)
                if kind == peer.PRE_VOTE
                else (1, 1)
            )
            term = peer.HIGHEST_TERM - (kind == peer.PRE_VOTE)
            connection.sendall(peer.message(kind, self.member_id, to, term, numbers))

        def notes():
            return [self.leader.view(self.follower.name).note]

        until(lambda: "is too far above" in notes()[0], settings.timeout(20), lambda: f"the leader says so: {notes()}")
        self.office.check_kept()
        # The true member is still admitted, elections still work, and no restart brings the forged term back.
        self.follower.start()
        self.nodes.wait_equal()
        self.nodes.hand_over(self.follower)
        self.leader.terminate()
        self.leader.start()
        self.nodes.wait_equal()
        for node in self.nodes.nodes:
            self.assertLess(node.status_now().term, self.office.term + 100)

    def test_a_file_that_nobody_has_asked_for_gets_no_memory(self):
        def data_bytes():
            with open(f"/proc/{self.leader.pid}/statm", encoding="ascii") as statm:
                return int(statm.read().split()[5]) * os.sysconf("SC_PAGESIZE")

        connection, accepted, reason, _ = self.greet(
            member_id=self.member_id, name=self.follower.name, boot=(1 << 64) - 1
        )
        self.assertTrue(accepted, reason)
        before, refused = data_bytes(), self.leader.metric("frames_refused_total")
        request = peer.FETCH_REQUEST.pack(peer.FETCH_FILE | peer.FETCH_HAS_RANGE, 0, 0, 0, 0, bytes(32))
        chunk = peer.frame(
            peer.FETCH_REPLY, body=request + peer.FETCH_CHUNK.pack(0, 1 << 30) + peer.FETCH_RANGE + b"code"
        )
        connection.sendall(chunk + peer.frame(peer.FETCH_REPLY))
        until(
            lambda: self.leader.metric("frames_refused_total") > refused,
            settings.timeout(20),
            "the empty message after the chunk is counted",
        )
        self.assertLess(data_bytes() - before, 1 << 29)

    def test_garbage_about_machines_changes_nothing(self):
        connection, accepted, reason, _ = self.greet(
            member_id=self.member_id, name=self.follower.name, boot=(1 << 64) - 1
        )
        self.assertTrue(accepted, reason)
        files = {file: file.read_bytes() for file in (self.leader.data / "plugins").iterdir()}
        [active] = [bytes.fromhex(file.stem) for file in files if file.suffix == ".so"]
        refused = self.leader.metric("frames_refused_total")
        for size in (peer.HEALTH_BYTES, peer.HEALTH_BYTES + 3, 4000):
            for fill in (bytes, lambda count: b"\xff" * count, self.random.randbytes):
                body = fill(peer.REPORT_BYTES) + peer.HEALTH_HEAD + fill(size - len(peer.HEALTH_HEAD))
                connection.sendall(peer.frame(peer.REPORT, body=body))
                self.leader.write(b"put k v")
        for sha256 in (active, bytes(32), hashlib.sha256(b"code").digest()):
            for offset, total in CHUNKS:
                for kind in range(peer.FETCH_KINDS + 1):  # the last kind is unknown
                    request = peer.FETCH_REQUEST.pack(kind | peer.FETCH_HAS_RANGE, 0, total, total, offset, sha256)
                    reply = request + peer.FETCH_CHUNK.pack(offset, total) + peer.FETCH_RANGE + b"code"
                    connection.sendall(peer.frame(peer.FETCH, body=request + peer.FETCH_RANGE))
                    connection.sendall(peer.frame(peer.FETCH_REPLY, body=reply))
                    # No entry has 1 GiB, and the reply describes a snapshot of no bytes.
                    entry_bytes = total if total < 1 << 30 else 0
                    sizes = {peer.FETCH_ENTRY: entry_bytes, peer.FETCH_FILE: total, peer.FETCH_PAIRS: total}
                    refused += offset + len(b"code") > sizes.get(kind, 0)
                    refused += kind == peer.FETCH_KINDS  # the request, too
                self.leader.write(b"put k v")
        for kind, size in (
            (peer.REPORT, peer.REPORT_BYTES + peer.HEALTH_BYTES),
            (peer.FETCH, peer.FETCH_REQUEST.size + len(peer.FETCH_RANGE)),
            (peer.FETCH_REPLY, peer.FETCH_REQUEST.size + peer.FETCH_CHUNK.size + len(peer.FETCH_RANGE)),
        ):
            connection.sendall(peer.frame(kind, body=bytes(size - 1)))
        until(
            lambda: self.leader.metric("frames_refused_total") == refused + 3,
            settings.timeout(20),
            "only short messages and chunks beyond their end are refused; "
            "are the sizes in harness/peer.py those of this build?",
        )
        self.assertEqual({file: file.read_bytes() for file in (self.leader.data / "plugins").iterdir()}, files)
        self.follower.start()
        self.nodes.wait_equal()
        self.nodes.wait_hashes()
        self.office.check_kept()


if __name__ == "__main__":
    main()
