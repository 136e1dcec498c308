#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A fake cluster in one process, for the tests of the C client. The nodes misbehave on request. They serve lockstep.v1
with grpcio, which shares no code with our implementation.

    fake_cluster.py PROTO_DIR NODES         prints the ports on one line; exits when standard input ends

The test writes one order per line to standard input and reads one line of answer from standard output. Orders do not
use gRPC, because a late copy of a repeated query could undo a later order. The orders:
    leader N · stop N · start N · drain N (stops the node after the running calls have ended)
    hint HOST:PORT (followers name this address as the leader) · hint new (they name a new dead address each time)
    sessions N (the limit; -1: OpenSession is unimplemented) · refusals N (OpenSession hangs after N refusals)
    expiry MS (of sessions) · cluster ID (the id in the status; 0: not bootstrapped yet) · hints: counts the new
    addresses again (the cluster begins another incarnation with a new id and no sessions, and positions start again)
    mortal: the port of an extra node that closes each connection at the first call (seen mortal: counts these calls)
    serving yes, serving no: whether pings succeed; at first they fail
    reply X: gives a deferred reply
    map serving N, map fenced N (the cluster is the only shard, and its map names only node N) · map none
    seen X, applied X: how often command X arrived, was applied · totals (of sessions)
    forget (these counts, the deferred replies, and the keys of fake_service.py) · batches MODE (see that file)

The first word of a command selects the outcome:
    echo X           applied, the reply is X
    reject N         applied, refused by the machine with code N
    full N           RESOURCE_EXHAUSTED, surely not appended, N times; then applied
    later MS         RESOURCE_EXHAUSTED, surely not appended, try again in MS; the second copy is never answered
    unavailable N    UNAVAILABLE, surely not appended, N times; then applied
    unsaid           UNAVAILABLE without the trailer: the outcome is unknown
    lost             appended, ABORTED: the outcome is unknown
    hang             appended, never answered
    invalid          INVALID_ARGUMENT, surely not appended
    skipped          the first copy is answered ABORTED; the second is skipped at position 5,000,000,000
    quarantined      INVALID_ARGUMENT because of the machine, surely not appended
and in a session or with an idempotency key, where a command is applied once,
    lost1 X          applied; the first copy is answered ABORTED
    gone1 X          the first copy is not appended, and answered ABORTED
    hang1 X          applied; the first copy is never answered
    expire X         the session has ended before the command arrives
    expire1 X        applied; the first copy is answered ABORTED, and then the session ends
and in a stream also
    end              the call ends as on a node that lost its leadership
    end1 X           applied; the first copy ends the call like `end`
    short            no result at all
The query "reset X" fails once, and "lost X" always fails with ABORTED. "fault" breaks the machine.
Other queries return their consistency, "linearizable" or "local".
Ask for the address t/X is applied as "defer X", with a pending reply. AwaitReply, seen as "reply X", gives that reply
after the order `reply X`. Before, it waits; "restless" ends with the deadline of an attempt, and "shaky" fails in turn
in four ways. Read, seen as "read at N", tells its node and the cluster id that the call has named. A query that names
another cluster is refused. A watch is refused with OUT_OF_RANGE, except by the leader, which is unavailable for the
first N calls with the prefix N, and then sends one event.
The first health check of "halves" sends a 4 KiB answer and then fails.
"""

import importlib
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
from concurrent import futures

import grpc

sys.dont_write_bytecode = True
from fake_service import Service  # noqa: E402 (the line above must come first)

stubs = tempfile.TemporaryDirectory()
subprocess.run(
    [
        "protoc",
        "-I",
        sys.argv[1],
        f"--python_out={stubs.name}",
        f"--grpc_out={stubs.name}",
        "--plugin=protoc-gen-grpc=/usr/bin/grpc_python_plugin",
        *(f"lockstep/v1/{name}.proto" for name in ("lockstep", "admin", "entities", "shards")),
    ],
    check=True,
)
sys.path.insert(0, stubs.name)
pb = importlib.import_module("lockstep.v1.lockstep_pb2")
entities = importlib.import_module("lockstep.v1.entities_pb2")
shards = importlib.import_module("lockstep.v1.shards_pb2")
rpc = importlib.import_module("lockstep.v1.lockstep_pb2_grpc")
admin_pb2 = importlib.import_module("lockstep.v1.admin_pb2")
admin_pb2_grpc = importlib.import_module("lockstep.v1.admin_pb2_grpc")

NOT_APPENDED = ("lockstep-outcome", "not-appended")
BY_MACHINE = ("lockstep-cause", "machine")
WINDOW = 8
PENDING = 1009
FENCED = 1016


def pending(address):
    error = entities.Error(
        code=PENDING, message="no reply yet", pending=entities.PendingReply(address=address, number=7)
    )
    return error.SerializeToString()


class Cluster:
    def __init__(self, count):
        self.lock = threading.RLock()
        self.leader = 0
        self.cluster_id = 1 << 63
        self.hint = None
        self.hints = 0
        self.is_serving = False
        self.position = 0
        self.seen = {}
        self.applied = {}
        self.replied = set()
        self.map = shards.ShardMap()
        self.maps = 0
        self.keys = {}  # idempotency key -> response
        self.sessions = {}  # id -> {seq: response}
        self.sessions_max = 1000
        self.is_revoked = False
        self.refusals = 1000000
        self.expiry_ms = 60000
        self.sessions_opened = self.sessions_kept = self.sessions_closed = 0
        self.service = Service(self, pb)
        self.nodes = [Node(self, i) for i in range(count)]

    def hinted(self):
        if self.hint != "new":
            return self.hint or self.nodes[self.leader].address
        with self.lock:
            self.hints += 1
            return f"127.0.1.{self.hints % 250 + 1}:1"

    def see(self, command):
        """Returns how often the command arrived before."""
        with self.lock:
            before = self.seen.get(command, 0)
            self.seen[command] = before + 1
            return before

    def append(self, reply, code=0, request=None):
        with self.lock:
            answers = self.sessions.get(request.session) if request and request.session else None
            if answers is not None and request.seq in answers:
                return answers[request.seq]
            if request:
                self.applied[request.command] = self.applied.get(request.command, 0) + 1
            response = self.respond(reply, code)
            if answers is not None:
                answers[request.seq] = response
            return response

    def respond(self, reply, code):
        self.position += 1
        return pb.ProposeResponse(
            reply=reply,
            code=code,
            index=self.position + 100,
            position=self.position,
            durability=pb.DURABILITY_FSYNC,
            cluster_id=self.cluster_id,
        )

    def set_map(self, mode, node=0):
        self.maps += 1
        shard = shards.ShardRecord(
            number=1,
            status=shards.SHARD_STATUS_ACTIVE,
            version=self.maps,
            cluster_id=self.cluster_id,
            endpoints=self.nodes[int(node)].address,
        )
        fields = dict(
            self=1,
            application=1,
            shards=[shard],
            ranges=[shards.OwnedRange(count=1024, shard=1)],
            mode=shards.SHARD_MODE_FENCED if mode == "fenced" else shards.SHARD_MODE_SERVING,
        )
        self.map = shards.ShardMap(**({} if mode == "none" else fields))

    def begin_again(self):
        with self.lock:
            self.cluster_id ^= 0xFFFFFFF
            self.position = 0
            self.sessions.clear()


class Node(rpc.LockstepServicer, admin_pb2_grpc.AdminServicer):
    def __init__(self, cluster, number):
        self.cluster = cluster
        self.number = number
        # Bound and never listening: nobody else gets the port while the node is stopped.
        self.holds_port = socket.socket()
        self.holds_port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        self.holds_port.bind(("127.0.0.1", 0))
        self.port = self.holds_port.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        self.start()

    def start(self):
        # grpcio's probes of the bandwidth are pings by the real clock, which would end a node's silence at any moment.
        self.server = grpc.server(
            futures.ThreadPoolExecutor(32), options=[("grpc.so_reuseport", 1), ("grpc.http2.bdp_probe", 0)]
        )
        self.server.add_generic_rpc_handlers(self.cluster.service.handlers())  # first, for its Batch
        rpc.add_LockstepServicer_to_server(self, self.server)
        admin_pb2_grpc.add_AdminServicer_to_server(self, self.server)
        check = grpc.unary_stream_rpc_method_handler(self.health)  # a stream can answer and then fail
        self.server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("grpc.health.v1.Health", {"Check": check}),)
        )
        if self.server.add_insecure_port(self.address) != self.port:
            raise RuntimeError(f"port {self.port} is busy")
        self.server.start()

    def refuse(self, context, status, text, *pairs):
        context.set_trailing_metadata(pairs)
        context.abort(status, text)

    def hang(self, context):
        while context.is_active():
            time.sleep(0.02)

    def leads(self):
        return self.cluster.leader == self.number

    def lead_or_refuse(self, context):
        """Returns True if this node leads, or False if this node forwards the call."""
        if self.leads():
            return True
        metadata = dict(context.invocation_metadata())
        if metadata.get("lockstep-forward") == "no":
            self.refuse(
                context,
                grpc.StatusCode.FAILED_PRECONDITION,
                "not the leader",
                ("lockstep-leader", self.cluster.hinted()),
                NOT_APPENDED,
            )
        return False

    def Propose(self, request, context):
        if request.kind == pb.KIND_ASK:
            address = entities.AskRequest.FromString(request.command).address
            request.command = b"defer " + address.removeprefix("t/").encode()
        word, _, rest = request.command.partition(b" ")
        led = self.lead_or_refuse(context)
        with self.cluster.lock:  # a second copy sees all effects of the first copy
            before = self.cluster.see(request.command)
            hangs = self.in_session(request, word, before, context)
        if word == b"full" and before < int(rest):
            self.refuse(
                context,
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                "too much waits",
                ("lockstep-retry-after-ms", "5"),
                NOT_APPENDED,
            )
        if word == b"later" and before == 0:
            self.refuse(
                context,
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                "too much waits",
                ("lockstep-retry-after-ms", rest.decode()),
                NOT_APPENDED,
            )
        if word == b"unavailable" and before < int(rest):
            self.refuse(context, grpc.StatusCode.UNAVAILABLE, "no leader is known", NOT_APPENDED)
        if word == b"unsaid":
            self.refuse(context, grpc.StatusCode.UNAVAILABLE, "something happened")
        if word == b"skipped" and before > 0:
            self.refuse(
                context,
                grpc.StatusCode.ABORTED,
                "a crash",
                ("lockstep-outcome", "skipped"),
                ("lockstep-position", "5000000000"),
            )
        if word == b"quarantined":
            self.refuse(context, grpc.StatusCode.INVALID_ARGUMENT, "the same bytes", NOT_APPENDED, BY_MACHINE)
        if word in (b"lost", b"skipped"):
            self.refuse(context, grpc.StatusCode.ABORTED, "leadership was lost")
        if word == b"invalid":
            self.refuse(context, grpc.StatusCode.INVALID_ARGUMENT, "no such thing: 100% ä", NOT_APPENDED)
        if hangs or word in (b"hang", b"later"):
            self.hang(context)
        metadata = dict(context.invocation_metadata())
        if request.kind == pb.KIND_ASK:
            return self.cluster.append(pending(address), PENDING, request)
        if (key := metadata.get("idempotency-key")) and not request.session:
            if key not in self.cluster.keys:
                self.cluster.keys[key] = self.cluster.append(b"once", 0, request)
            if word == b"lost1" and before == 0:
                self.refuse(context, grpc.StatusCode.ABORTED, "leadership was lost")
            return self.cluster.keys[key]
        if word == b"reject":
            return self.cluster.append(b"refused", int(rest), request)
        return self.cluster.append(rest if led else b"forwarded " + rest, 0, request)

    def in_session(self, request, word, before, context):
        """Checks a command's session and injects the session faults. Returns whether the call must hang."""
        cluster = self.cluster
        if not request.session:
            return False
        if word == b"expire":
            cluster.sessions.pop(request.session, None) if before == 0 else None
        if request.session not in cluster.sessions:
            self.refuse(context, grpc.StatusCode.NOT_FOUND, "the session has ended")
        if word in (b"lost1", b"hang1", b"expire1") and before == 0:
            cluster.append(b"once", 0, request)
            if word == b"expire1":
                cluster.sessions.pop(request.session)
        if word in (b"lost1", b"gone1", b"expire1") and before == 0:
            self.refuse(context, grpc.StatusCode.ABORTED, "leadership was lost")
        return word == b"hang1" and before == 0

    def OpenSession(self, request, context):
        self.lead_or_refuse(context)
        cluster = self.cluster
        if cluster.sessions_max < 0:
            self.refuse(context, grpc.StatusCode.UNIMPLEMENTED, "no such call")
        if len(cluster.sessions) >= cluster.sessions_max:
            cluster.refusals -= 1
            if cluster.refusals < 0:
                cluster.see(b"unanswered OpenSession")
                self.hang(context)
            self.refuse(
                context,
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                "too many sessions",
                ("lockstep-retry-after-ms", "5"),
                NOT_APPENDED,
            )
        with cluster.lock:
            cluster.position += 1
            cluster.sessions_opened += 1
            session = cluster.cluster_id ^ cluster.position
            cluster.sessions[session] = {}
            return pb.OpenSessionResponse(session=session, expiry_ms=cluster.expiry_ms, window=WINDOW)

    def KeepAlive(self, request, context):
        self.lead_or_refuse(context)
        if request.session not in self.cluster.sessions:
            self.refuse(context, grpc.StatusCode.NOT_FOUND, "the session has ended")
        self.cluster.sessions_kept += 1
        return pb.KeepAliveResponse()

    def CloseSession(self, request, context):
        if self.cluster.sessions.pop(request.session, None) is None:
            self.refuse(context, grpc.StatusCode.NOT_FOUND, "the session has ended")
        self.cluster.sessions_closed += 1
        return pb.CloseSessionResponse()

    def ProposeStream(self, requests, context):
        if not self.leads():
            self.refuse(
                context,
                grpc.StatusCode.FAILED_PRECONDITION,
                "not the leader",
                ("lockstep-leader", self.cluster.hinted()),
                NOT_APPENDED,
            )
        for message in requests:
            results = []
            for request in message.commands:
                word, _, rest = request.command.partition(b" ")
                before = self.cluster.see(request.command)
                if word == b"expire":
                    self.cluster.sessions.pop(request.session, None)
                if request.session and request.session not in self.cluster.sessions:
                    results.append(
                        pb.ProposeResult(
                            outcome=pb.OUTCOME_UNKNOWN,
                            error="the session has ended",
                            status=grpc.StatusCode.NOT_FOUND.value[0],
                        )
                    )
                    continue
                if word in (b"lost1", b"hang1", b"end1") and before == 0:
                    self.cluster.append(b"once", 0, request)
                if word in (b"lost1", b"gone1") and before == 0:
                    results.append(
                        pb.ProposeResult(
                            outcome=pb.OUTCOME_UNKNOWN,
                            error="leadership was lost",
                            status=grpc.StatusCode.ABORTED.value[0],
                        )
                    )
                    continue
                if word == b"hang1" and before == 0:
                    self.hang(context)
                if word == b"revoke":
                    self.cluster.append(b"once", 0, request)
                    self.cluster.is_revoked = True
                    self.refuse(context, grpc.StatusCode.UNAVAILABLE, "the node is stopping")
                if word == b"end" or (word == b"end1" and before == 0):
                    self.refuse(
                        context,
                        grpc.StatusCode.FAILED_PRECONDITION,
                        "not the leader any more",
                        ("lockstep-leader", self.cluster.hinted()),
                    )
                if word == b"hang":
                    self.hang(context)
                if word == b"unavailable":
                    results.append(pb.ProposeResult(outcome=pb.OUTCOME_NOT_APPENDED, error="draining"))
                elif word == b"quarantined":
                    results.append(pb.ProposeResult(outcome=pb.OUTCOME_NOT_APPENDED, quarantined=True))
                elif word == b"denied" or (word == b"full" and before < int(rest)):
                    status = grpc.StatusCode.RESOURCE_EXHAUSTED if rest.isdigit() else grpc.StatusCode.PERMISSION_DENIED
                    results.append(
                        pb.ProposeResult(outcome=pb.OUTCOME_NOT_APPENDED, error="no", status=status.value[0])
                    )
                elif word == b"lost":
                    results.append(pb.ProposeResult(outcome=pb.OUTCOME_UNKNOWN, error="leadership was lost"))
                elif word != b"short":
                    results.append(
                        pb.ProposeResult(outcome=pb.OUTCOME_APPLIED, response=self.cluster.append(rest, 0, request))
                    )
            yield pb.ProposeStreamResponse(results=results)

    def Query(self, request, context):
        named = dict(context.invocation_metadata()).get("lockstep-cluster-id")
        if named and named != f"{self.cluster.cluster_id:016x}":
            self.refuse(
                context, grpc.StatusCode.UNAVAILABLE, "another cluster", NOT_APPENDED, ("lockstep-cause", "cluster")
            )
        if request.kind == pb.KIND_GET_MAP:
            return pb.QueryResponse(reply=self.cluster.map.SerializeToString())
        if request.kind == pb.KIND_READ:
            self.cluster.see(b"read at %d" % self.number)
            if self.cluster.map.mode == shards.SHARD_MODE_FENCED:
                return pb.QueryResponse(
                    code=FENCED, reply=entities.Error(code=FENCED, message="fenced").SerializeToString()
                )
            return pb.QueryResponse(reply=f"at node {self.number} of {named}".encode())
        if request.query.startswith(b"reset ") and self.cluster.see(request.query) == 0:
            context.abort(grpc.StatusCode.UNAVAILABLE, "try again")
        if request.query.startswith(b"lost "):
            self.cluster.see(request.query)
            context.abort(grpc.StatusCode.ABORTED, "the leader was lost while it had this query")
        if request.query == b"fault":
            self.cluster.see(request.query)
            self.refuse(context, grpc.StatusCode.INTERNAL, "a crash", BY_MACHINE)
        if request.min_index and request.cluster_id not in (0, self.cluster.cluster_id):
            self.refuse(context, grpc.StatusCode.NOT_FOUND, "min_index is of another cluster")
        if request.kind == pb.KIND_AWAIT_REPLY:
            return self.deferred_reply(request, context)
        if request.consistency == pb.CONSISTENCY_LINEARIZABLE:
            self.lead_or_refuse(context)
            return pb.QueryResponse(reply=b"linearizable", index=7, cluster_id=self.cluster.cluster_id)
        return pb.QueryResponse(reply=b"local", index=7, cluster_id=self.cluster.cluster_id)

    def deferred_reply(self, request, context):
        asked = entities.PendingReply.FromString(request.query)
        assert asked.number == 7
        name = asked.address.removeprefix("t/").encode()
        before = self.cluster.see(b"reply " + name)
        waits = dict(context.invocation_metadata()).get("lockstep-wait") != "no"
        if name == b"shaky" and before < 4:
            codes = grpc.StatusCode
            self.refuse(
                context, (codes.ABORTED, codes.ABORTED, codes.UNAVAILABLE, codes.DEADLINE_EXCEEDED)[before], "no"
            )
        if name == b"restless" and before < 3:
            self.refuse(context, grpc.StatusCode.DEADLINE_EXCEEDED, "no reply yet", ("lockstep-outcome", "pending"))
        while waits and name not in self.cluster.replied and context.is_active():
            time.sleep(0.005)
        code, reply = (
            (0, b"at node %d" % self.number) if name in self.cluster.replied else (PENDING, pending(asked.address))
        )
        return pb.QueryResponse(code=code, reply=reply, index=1 << 20, cluster_id=self.cluster.cluster_id)

    def Watch(self, request, context):
        if not self.leads():
            self.refuse(context, grpc.StatusCode.OUT_OF_RANGE, "gone", ("lockstep-position", "9"))
        if self.cluster.see(b"watch " + request.prefix) < int(request.prefix):
            self.refuse(context, grpc.StatusCode.UNAVAILABLE, "starting")
        yield pb.WatchResponse(events=[pb.Event(position=1)], next=pb.Bookmark(position=2))
        self.hang(context)

    def Ping(self, request, context):
        if not self.cluster.is_serving:
            context.abort(grpc.StatusCode.UNAVAILABLE, "cannot serve")
        return pb.PingResponse()

    def Locate(self, request, context):
        cluster = self.cluster
        cluster.see(b"Locate")
        if cluster.is_revoked:
            self.refuse(context, grpc.StatusCode.PERMISSION_DENIED, "no permission", NOT_APPENDED)
        members = [
            pb.Member(name=f"n{node.number}", id=node.number + 1, client=node.address, voter=True)
            for node in cluster.nodes
            if not cluster.map.shards or node.address == cluster.map.shards[0].endpoints  # as a shard publishes them
        ]
        return pb.LocateResponse(
            cluster="fake",
            cluster_id=cluster.cluster_id,
            name=f"n{self.number}",
            member_id=self.number + 1,
            role="leader" if self.leads() else "follower",
            term=3,
            leader=f"n{cluster.leader}",
            leader_client=cluster.hinted(),
            last_index=12,
            commit_index=11,
            applied_index=10,
            applied_position=9,
            machine="kv",
            machine_version="1.0",
            durability=pb.DURABILITY_FSYNC,
            members=members,
        )

    def TransferLeader(self, request, context):
        if not self.leads():
            self.refuse(
                context,
                grpc.StatusCode.FAILED_PRECONDITION,
                "not the leader",
                ("lockstep-leader", self.cluster.hinted()),
                NOT_APPENDED,
            )
        names = [f"n{n.number}" for n in self.cluster.nodes]
        if request.target not in names:
            self.refuse(context, grpc.StatusCode.NOT_FOUND, f"no member is called '{request.target}'", NOT_APPENDED)
        self.cluster.leader = names.index(request.target)
        return admin_pb2.TransferLeaderResponse(leader=request.target, term=4)

    def health(self, request, context):
        if request.startswith(b"\x0a\x06halves"):
            yield b"\x08\x01" + b"\x12\x80\x20" + bytes(4096)  # with an unknown field of 4 KiB
            if self.cluster.see(request) == 0:
                context.abort(grpc.StatusCode.UNAVAILABLE, "that was all")
        else:
            context.abort(grpc.StatusCode.NOT_FOUND, "no such service")


def mortal():
    listener = socket.create_server(("127.0.0.1", 0))

    def serve():
        while True:
            connection = listener.accept()[0]
            connection.sendall(b"\0\0\0\4\0\0\0\0\0")  # an empty SETTINGS frame
            with connection, connection.makefile("rb") as stream:
                stream.read(24)
                while head := stream.read(9):
                    stream.read(int.from_bytes(head[:3], "big"))
                    if head[3] == 1:  # HEADERS
                        cluster.see(b"mortal")
                        break

    threading.Thread(target=serve, daemon=True).start()
    return listener.getsockname()[1]


def obey(order):
    word, _, rest = order.rstrip("\n").partition(" ")
    if word == "leader":
        cluster.leader = int(rest)
    elif word == "serving":
        cluster.is_serving = rest == "yes"
    elif word == "grant":
        cluster.is_revoked = False
    elif word == "hint":
        cluster.hint = rest or None
    elif word == "stop":
        cluster.nodes[int(rest)].server.stop(0).wait()
    elif word == "drain":
        cluster.nodes[int(rest)].server.stop(3600)
    elif word == "start":
        cluster.nodes[int(rest)].start()
    elif word == "sessions":
        cluster.sessions_max = int(rest)
    elif word == "refusals":
        cluster.refusals = int(rest)
    elif word == "expiry":
        cluster.expiry_ms = int(rest)
    elif word == "cluster":
        cluster.cluster_id = int(rest)
    elif word == "again":
        cluster.begin_again()
    elif word == "reply":
        cluster.replied.add(rest.encode())
    elif word == "map":
        cluster.set_map(*rest.split())
    elif word == "forget":
        for known in (cluster.seen, cluster.applied, cluster.replied, cluster.service.answers):
            known.clear()
    elif word == "batches":
        cluster.service.mode = rest
    elif word == "mortal":
        return mortal()
    elif word == "hints":
        return cluster.hints
    elif word == "seen":
        return cluster.seen.get(rest.encode(), 0)
    elif word == "applied":
        return cluster.applied.get(rest.encode(), 0)
    elif word == "totals":
        return f"{cluster.sessions_opened} opened {cluster.sessions_kept} kept {cluster.sessions_closed} closed"
    else:
        return f"no such order: {order}"
    return "done"


cluster = Cluster(int(sys.argv[2]))
print(" ".join(str(node.port) for node in cluster.nodes), flush=True)
for line in sys.stdin:
    print(obey(line), flush=True)
stubs.cleanup()
os._exit(0)  # without waiting for the calls that hang
