# SPDX-License-Identifier: Apache-2.0
"""The machine etcd-api beside a real etcd: both get the same random calls, by gRPC and by JSON, and must give the same
answers, errors and events. The function `comparable` and the comments that begin with "Differs:" hold the exceptions.
extensions/etcd/docs/etcd.md names them, and also the differences that these calls avoid."""

import base64
import collections
import http.client
import json
import pprint

import grpc
from google.protobuf.json_format import MessageToDict

from harness import api, etcd, settings
from harness.case import Case, main, say
from harness.etcd_requests import LONG_TTL, Requests
from harness.waiting import until

PATHS = {
    "KV/Range": ["kv/range"],
    "KV/Put": ["kv/put"],
    "KV/DeleteRange": ["kv/deleterange"],
    "KV/Txn": ["kv/txn"],
    "KV/Compact": ["kv/compaction"],
    "Lease/LeaseGrant": ["lease/grant"],
    "Lease/LeaseKeepAlive": ["lease/keepalive"],
    "Lease/LeaseRevoke": ["lease/revoke", "kv/lease/revoke"],
    "Lease/LeaseLeases": ["lease/leases", "kv/lease/leases"],
    "Lease/LeaseTimeToLive": ["lease/timetolive", "kv/lease/timetolive"],
    "Maintenance/Alarm": ["maintenance/alarm"],
}
SORTED_BY = {1: "version", 2: "create_revision", 3: "mod_revision", 4: "value"}
STABLE_SORT_MAX = 12  # Go's sort keeps the order of ties only up to this length
EMPTY_RANGE = {"key": b"b", "range_end": b"a"}


def as_json(message):
    return MessageToDict(message, preserving_proto_field_name=True)


def comparable(request, answer):
    """Remove from an answer what depends on the server's identity, on the time, or on chance. Returns the answer."""
    if "message" in answer:  # Differs: etcd 3.5 as Debian builds it leaves out "error"
        assert answer.pop("error", answer["message"]) == answer["message"], answer
    for name in ("cluster_id", "member_id", "raft_term"):
        answer.get("header", {}).pop(name, None)
    if "grantedTTL" in answer:
        answer["TTL"] = 0 <= int(answer["grantedTTL"]) - int(answer.get("TTL", 0)) < LONG_TTL // 10
    for name in ("keys", "leases"):
        answer.get(name, []).sort(key=str)
    if request.get("sort_target") in SORTED_BY and int(answer.get("count", 0)) > STABLE_SORT_MAX and "kvs" in answer:
        answer["kvs"] = [kv.get(SORTED_BY[request["sort_target"]]) for kv in answer["kvs"]]
    for operation, response in zip(
        request.get("success" if answer.get("succeeded") else "failure", []), answer.get("responses", [])
    ):
        for inner_request, inner_answer in zip(operation.values(), response.values()):
            comparable(inner_request, inner_answer)
    if "result" in answer:
        comparable(request, answer["result"])
    return answer


def items(response):
    """Return the events of a watch's response, or else the response. Servers are free to group revisions."""
    events = response.get("events", [])
    if not events:
        return [comparable({}, response)]
    assert set(response) <= {"header", "watch_id", "events", "fragment"}, response
    assert int(response["header"]["revision"]) >= int(events[-1]["kv"]["mod_revision"]), response
    return events


class Server:
    """The connections to one of the two servers. Answers have the form of JSON, also those of gRPC."""

    def __init__(self, endpoint, json_endpoint):
        self.client, self.json_endpoint = etcd.Client(endpoint), json_endpoint
        self.stream, self.fragments = None, 0
        self.received = collections.defaultdict(list)  # by watch id: the items that have not been compared yet

    def call(self, method, request):
        try:
            if method != "Lease/LeaseKeepAlive":
                return as_json(self.client.call(method, **request))
            stream = self.client.stream(method)
            try:
                stream.send(**request)
                return as_json(stream.receive())
            finally:
                stream.close()
        except grpc.RpcError as error:
            return {"code": error.code().name, "message": error.details()}

    def http(self, path, body=None):
        connection = http.client.HTTPConnection(self.json_endpoint, timeout=api.CALL_SECONDS)
        connection.request("GET" if body is None else "POST", path, body, {"Connection": "close"})
        return connection.getresponse()

    def post(self, path, body):
        with self.http(path, body) as response:
            return {**json.load(response), "HTTP": (response.status, response.getheader("Content-Type"))}

    def open_stream(self):
        if self.stream:
            self.stream.close()
        self.stream = self.client.stream("Watch/Watch")
        self.received.clear()

    def receive(self, timeout=api.CALL_SECONDS):
        """Read and return one response of the watch stream, or None. Events and compactions are added to `received`."""
        response = self.stream.receive(timeout)
        if response and (response.events or response.compact_revision):
            self.received[response.watch_id] += items(as_json(response))
            self.fragments += response.fragment
        return response

    def exchange(self, request):
        """Send a request on the watch stream, and return the responses to it. A cancellation may get no response, so
        a creation that fails follows it."""
        self.stream.send(**request)
        if "create_request" not in request:
            self.stream.send(create_request=EMPTY_RANGE)
        responses = []
        while not (responses and responses[-1].get("created")):
            response = self.receive()
            assert response, f"no response to {request}"
            if response.created or (response.canceled and not response.compact_revision):
                responses.append(comparable({}, as_json(response)))
        return responses

    def progress(self, revision):
        """Return the response to a progress request. A server may drop the request while a watch catches up."""

        def answered():
            self.stream.send(progress_request={})
            while response := self.receive(0.1):
                if response.watch_id == -1 and response.header.revision >= revision:
                    return comparable({}, as_json(response))
            return None

        return until(answered, api.CALL_SECONDS, f"progress up to revision {revision}", pause=0)

    def close(self):
        if self.stream:
            self.stream.close()
        self.client.close()


class Comparison(Case):
    version = None

    def setUp(self):
        super().setUp()
        self.real = etcd.Etcd(f"{self.directory}/etcd", self.version, flags=["--unsafe-no-fsync"])
        self.addCleanup(self.close_etcd)
        self.theirs, self.ours = self.servers = (
            Server(self.real.endpoint, self.real.endpoint),
            Server(*self.start_ours()),
        )
        for server in self.servers:
            self.addCleanup(server.close)
        self.old = self.theirs.client.call("Maintenance/Status").version.startswith("3.4.")
        self.requests = Requests(self.random)
        self.counts = collections.Counter()
        self.watches = {}  # the start revision, by the id of each open watch
        self.json_watches = []
        self.doubled = set()  # the revisions that change a key twice

    def close_etcd(self):
        if self.real.popens[0].poll() is not None:
            say("etcd has ended by itself:\n" + self.real.output.read_text()[-6000:])
        self.real.close()

    def start_ours(self):
        """Return the endpoints for gRPC and for JSON: a follower and the leader."""
        cluster = self.cluster(machine="etcd-api")
        cluster.start_steady()
        leader = cluster.ready()
        return cluster.followers(leader)[0].client_endpoint, leader.client_endpoint

    def same(self, what, theirs, ours):
        if theirs != ours:
            self.fail(
                f"after {self.counts['calls']} calls, at revision {self.requests.revision}, compacted to "
                f"{self.requests.compacted}:\n{pprint.pformat(what)[:9000]}\n"
                f"etcd:\n{pprint.pformat(theirs)[:9000]}\netcd-api:\n{pprint.pformat(ours)[:9000]}"
            )

    # ---- calls with one answer ----

    def spell(self, method, request):
        """Return the request in one of the forms of JSON: bare numbers, or quoted numbers with either kind of names."""
        if self.requests.chance(0.6):
            request = MessageToDict(
                etcd.types(method)[0](**request), preserving_proto_field_name=self.requests.chance(0.5)
            )
        return json.dumps(
            request, default=lambda data: base64.b64encode(data).decode(), indent=self.requests.one(None, 1)
        )

    def call(self, method, request, json_share=0.25):
        """Make the call at both servers, and return the answer."""
        by_json = self.requests.chance(json_share)
        if by_json:
            path, body = "/v3/" + self.random.choice(PATHS[method]), self.spell(method, request)
        theirs, ours = (
            comparable(request, server.post(path, body) if by_json else server.call(method, request))
            for server in self.servers
        )
        if self.old:  # Differs: etcd 3.4 has no header in Alarm, and another HTTP status for FAILED_PRECONDITION
            if method == "Maintenance/Alarm":
                del ours["header"]
            if theirs.get("code") == 9:
                theirs["HTTP"] = (400, theirs["HTTP"][1])
        self.same((path, body) if by_json else (method, request), theirs, ours)
        self.counts.update(["calls", method, theirs.get("message", "OK")] + ["by JSON"] * by_json)
        self.requests.revision = max(self.requests.revision, int(theirs.get("header", {}).get("revision", 0)))
        return theirs

    def compact(self):
        self.compare_events()  # Differs: etcd cancels a watch that lags behind a compaction
        request = self.requests.compact()
        if request["revision"] in self.doubled:  # Differs: etcd 3.5 would lose a key, and crash when the key is read
            return
        if "code" not in self.call("KV/Compact", request):
            self.requests.compacted = request["revision"]

    def grant_briefly(self):
        """A lease whose id the server chooses, and whose TTL may be too short."""
        request = {"TTL": self.requests.one(-1, 0, 1, 2, 3, 60)}
        answers = [comparable(request, server.call("Lease/LeaseGrant", request)) for server in self.servers]
        for server, answer in zip(self.servers, answers):
            lease = int(answer.pop("ID"))
            self.assertGreater(lease, 0)
            server.call("Lease/LeaseRevoke", {"ID": lease})
        self.same(request, *answers)
        self.counts["calls"] += 1

    # ---- watches ----

    def exchange(self, request):
        theirs, ours = (server.exchange(request) for server in self.servers)
        self.same(request, theirs, ours)
        self.counts.update(["calls", "Watch/Watch"])
        return theirs[0]

    def open_streams(self):
        """Watch 0 is never cancelled, because a stream without watches gets no progress response."""
        for server in self.servers:
            server.open_stream()
        self.watches.clear()
        self.create_watch({"key": b"\0", "range_end": b"\0", "prev_kv": True})

    def create_watch(self, request):
        start = request.get("start_revision", 0)
        if start < 0 and self.requests.compacted <= 0:  # Differs: in etcd, such a watch can stay silent
            start = request["start_revision"] = 1
        if self.old and start and start == self.requests.compacted:  # Differs: etcd 3.4 loses that revision's deletions
            start = request["start_revision"] = start + 1
        response = self.exchange({"create_request": request})
        if response.get("canceled"):
            return
        watch = int(response.get("watch_id", 0))
        self.watches[watch] = start
        if self.requests.chance(0.25) and not request.get("progress_notify"):
            self.compare_by_json(watch, request)
        if start and start < self.requests.compacted:
            for server in self.servers:
                while not server.received[watch]:
                    self.assertTrue(server.receive(), f"{request} is not cancelled")
            self.theirs.exchange({"cancel_request": {"watch_id": watch}})  # Differs: etcd keeps the watch until then
            del self.watches[watch]
            self.compare_events()

    def compare_by_json(self, watch, request):
        """Open the same watch by JSON too. Its events are read when those of the watch by gRPC are known."""
        body = self.spell("Watch/Watch", {"create_request": request})
        responses = [server.http("/v3/watch", body) for server in self.servers]
        self.same(body, *(items(json.loads(response.readline())["result"]) for response in responses))
        self.json_watches.append((watch, body, responses))
        self.counts.update(["calls", "Watch/Watch", "by JSON"])

    def cancel_watch(self, watch):
        self.compare_events()
        self.exchange({"cancel_request": {"watch_id": watch}})
        self.watches.pop(watch, None)

    def etcd_has_caught_up(self):
        with self.theirs.http("/metrics") as response:
            return b"\netcd_debugging_mvcc_slow_watcher_total 0\n" in response.read()

    def compare_events(self):
        """Wait for all events up to the current revision, and compare them."""
        while self.requests.revision < max(self.watches.values()):  # a watch of the future holds progress back
            self.call("KV/Put", {"key": b"a"})
        ours = self.ours.progress(self.requests.revision)
        if any(self.watches.values()):
            until(self.etcd_has_caught_up, api.CALL_SECONDS, "etcd's watches catch up")
            self.watches = dict.fromkeys(self.watches, 0)
        self.same("progress", self.theirs.progress(self.requests.revision), ours)
        # Differs: the progress response of etcd 3.4 can overtake events.
        while (
            any(len(self.theirs.received[w]) < len(got) for w, got in self.ours.received.items())
            and self.theirs.receive()
        ):
            pass
        for watch, body, responses in self.json_watches:
            got = [], []
            for response, found in zip(responses, got):
                with response:
                    while len(found) < len(self.theirs.received[watch]):
                        found += items(json.loads(response.readline())["result"])
            self.same(body, *got)
        self.json_watches.clear()
        changes = collections.Counter(
            (event["kv"]["mod_revision"], event["kv"]["key"]) for event in self.theirs.received[0]
        )
        self.doubled |= {int(revision) for (revision, _), count in changes.items() if count > 1}
        for watch in {*self.theirs.received, *self.ours.received}:
            self.counts["events"] += len(self.theirs.received[watch])
            self.same(f"watch {watch}", *(server.received.pop(watch, []) for server in self.servers))
        self.counts.update(["calls", "Watch/Watch"])

    # ---- the tests ----

    def compare_large_messages(self):
        """Values near the limit of a request, and one revision that needs fragments."""
        self.create_watch(
            {"key": b"large", "range_end": b"largf", "prev_kv": True, "fragment": True, "progress_notify": True}
        )
        for number, kib in enumerate([1000, 1000, 1530, 1540]):
            self.call("KV/Put", {"key": b"large%d" % number, "value": self.random.randbytes(kib << 10)}, json_share=0)
        self.call("KV/Range", {"key": b"large", "range_end": b"largf"}, json_share=0)
        self.call("KV/DeleteRange", {"key": b"large", "range_end": b"largf"})
        self.compare_events()
        self.same("whether a revision came in fragments", *(server.fragments > 0 for server in self.servers))

    def compare_odd_json(self):
        """Differs: the text of an error in the JSON itself."""
        fields = [
            '"range_end": 1',
            '"range_end": "!"',
            '"range_end": null',
            '"limit": "x"',
            '"limit": 1.5',
            '"limit": null',
            '"limit": 9223372036854775808',
            '"keys_only": 1',
        ]
        for body in ["", "{", "[]", "null", "nonsense", *(f'{{"key": "YQ==", {field}}}' for field in fields)]:
            answers = [comparable({}, server.post("/v3/kv/range", body)) for server in self.servers]
            self.same(body, *({**answer, "message": None} for answer in answers))

    def compare_expiry(self):
        """A lease deletes its keys in one revision.

        If the host stalls, the lease expires early and is granted again.
        """
        txn = {"success": [{"request_put": {"key": key, "lease": 77}} for key in (b"brief2", b"brief3", b"brief1")]}
        for server in self.servers:
            until(
                lambda s=server: (
                    s.call("Lease/LeaseGrant", {"ID": 77, "TTL": 1}) and "code" not in s.call("KV/Txn", txn)
                ),
                api.CALL_SECONDS,
                "keys with a lease",
            )
        for server in self.servers:
            until(
                lambda s=server: "grantedTTL" not in s.call("Lease/LeaseTimeToLive", {"ID": 77}),
                api.CALL_SECONDS,
                "an expiry",
            )
        self.call("KV/Range", {"key": b"brief", "range_end": b"brieg"})
        self.compare_events()

    def compare(self, calls):
        make = self.requests
        steps = [
            (300, lambda: self.call("KV/Range", make.range())),
            (220, lambda: self.call("KV/Put", make.put())),
            (50, lambda: self.call("KV/DeleteRange", make.delete())),
            (280, lambda: self.call("KV/Txn", make.txn())),
            (8, self.compact),
            (30, lambda: self.call("Lease/LeaseGrant", make.grant())),
            (3, self.grant_briefly),
            (10, lambda: self.call("Lease/LeaseRevoke", {"ID": make.lease()})),
            (10, lambda: self.call("Lease/LeaseKeepAlive", {"ID": make.lease()})),
            (25, lambda: self.call("Lease/LeaseTimeToLive", {"ID": make.lease(), **make.some(0.7, keys=True)})),
            (5, lambda: self.call("Lease/LeaseLeases", {})),
            (1, lambda: self.call("Maintenance/Alarm", {})),
            (30, lambda: self.create_watch(make.watch())),
            (8, lambda: self.cancel_watch(self.random.choice([*self.watches, 99]) or -1)),
            (1, lambda: self.exchange({})),
            (3, lambda: (self.compare_events(), self.open_streams())),
        ]
        weights, actions = zip(*steps)
        self.open_streams()
        while self.counts["calls"] < calls:
            self.random.choices(actions, weights)[0]()
        self.compare_events()
        self.open_streams()
        self.compare_odd_json()
        self.compare_expiry()
        self.compare_large_messages()
        say(
            f"no difference up to revision {make.revision}:\n"
            + "\n".join(f"{n:9} {name}" for name, n in self.counts.most_common())
        )


class Short(Comparison):
    def test_random_calls_get_the_same_answers(self):
        self.compare(settings.by_length(300, 500, 10_000))


class Etcd34(Comparison):
    version = "3.4"

    def test_random_calls_get_the_same_answers(self):
        self.compare(100_000)


class Etcd35(Etcd34):
    version = "3.5"


if __name__ == "__main__":
    main()
