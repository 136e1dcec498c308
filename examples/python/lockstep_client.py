# SPDX-License-Identifier: Apache-2.0
"""A small client of a lockstep cluster on grpcio: propose, query and watch, redirects followed, every command applied once.

Install the package python3-lockstep, or copy the three files lockstep_*.py into your project. You need python3-grpcio
and python3-protobuf (Debian).

The client opens a session and numbers the commands. A command with an unknown outcome is resent with the same number to
the current leader; the cluster applies the command once and repeats the first answer. So OutcomeUnknown is left for
commands that have no answer at the timeout. Only the trailer `lockstep-outcome: not-appended` proves that an attempt is
in no log. Use a client from one thread at a time. A background thread keeps the session alive."""
import queue
import threading
import time
import weakref

import grpc

import lockstep_stubs
from lockstep_tls import Identity

pb, rpc = lockstep_stubs.load()

OPTIONS = [("grpc.enable_retries", 0)]  # this client does its own retries
NO_FORWARD = [("lockstep-forward", "no")]  # a follower names the leader instead
ATTEMPT = 2.0  # seconds to wait for an answer before trying another node
SILENCE = 3.0  # seconds after which a watch leaves a node that sends nothing
WATCHES_MAX = 1000  # a connection carries 1,024 calls, and commands need some of them
FINAL = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.OUT_OF_RANGE,
         grpc.StatusCode.ALREADY_EXISTS, grpc.StatusCode.NOT_FOUND)  # a retry would be refused too


class Error(Exception):
    """The command was surely not applied, or the query was not answered."""


class Skipped(Error):
    """The command breaks the machine, so no replica applies it. Do not send it again."""


class HandshakeFailed(Error):
    """No endpoint can be used, and TLS is a cause."""


class Denied(Error):
    """The name in the client's certificate lacks a permission."""


class OutcomeUnknown(Exception):
    """The command may have been applied, or be applied later: there was no answer in time, or its session has ended."""


class ReplyGone(Exception):
    """The command was applied once, but the cluster no longer keeps the reply."""


class Refused(Exception):
    """The machine refused the request with its own code."""

    def __init__(self, code, reply):
        super().__init__(f"refused with code {code}: {reply.decode(errors='replace')}")
        self.code, self.reply = code, reply


class Gone(Error):
    """No node keeps the next event of a watch. Read the state anew, and begin another watch."""

    def __init__(self, oldest):
        super().__init__(f"the events are no longer kept; the oldest position is {oldest}")
        self.oldest = oldest


SHUT_OUT = {grpc.StatusCode.PERMISSION_DENIED: Denied,
            grpc.StatusCode.UNAUTHENTICATED: HandshakeFailed}  # we sent plain text


class Watch:
    """An iterator of Events, in order and each once. `bookmark` is the place after the last event that was taken."""

    def __init__(self, client, request):
        self._client, self._request = client, request
        self._call, self._attempts, self._closed = None, 0, False
        self.bookmark = request.start
        self._events = self._unpack(self._response(time.monotonic() + client.timeout))

    def __iter__(self):
        return self

    def __next__(self):
        return next(self._events)

    def close(self):
        """End the iteration. Any thread may call this."""
        self._closed = True
        self._client.watches.discard(self)
        if call := self._call:
            call.cancel()

    def _unpack(self, response):
        try:
            while response:
                for event in response.events:
                    self.bookmark = pb.Bookmark(cluster_id=response.next.cluster_id, position=event.position,
                                                number=event.number + 1)
                    yield event
                self.bookmark = response.next
                response = self._response(float("inf"))
        finally:
            self.close()

    def _receive(self, attempts):
        """Return the next response of the running call, or of a new call to the next node. None: that node has failed."""
        if self._call is None:
            endpoints = self._client.endpoints
            channel = self._client._connected(endpoints[self._attempts % len(endpoints)], 1.0, attempts)
            self._attempts += 1
            if channel is None:
                return None
            self._request.start.CopyFrom(self.bookmark)
            self._call = rpc.LockstepStub(channel).Watch(self._request)
        timer = threading.Timer(SILENCE, self._call.cancel)
        timer.start()
        try:
            return next(self._call, None)
        finally:
            timer.cancel()

    def _response(self, end):
        """Return the next response from any node; None if the watch or its client was closed."""
        attempts, refusals = Attempts(), []  # of the position: the node, its oldest position, and the time
        while not (self._closed or self._client.closed.is_set()):
            try:
                if response := self._receive(attempts):
                    if not response.events:
                        self.bookmark = response.next
                    return response
            except grpc.RpcError as error:
                attempts.why = error.details()
                if error.code() == grpc.StatusCode.OUT_OF_RANGE:  # another node may keep more, so wait a while for it
                    count, oldest = len(self._client.endpoints), int(dict(error.trailing_metadata())["lockstep-position"])
                    refusals.append((self._attempts % count, oldest, time.monotonic()))
                    nodes, positions, times = zip(*refusals)
                    if len(set(nodes)) == count or (len(nodes) > count and times[-1] - times[0] >= SILENCE):
                        raise Gone(min(positions)) from error
                elif error.code() in SHUT_OUT:
                    raise SHUT_OUT[error.code()](attempts.why) from error
                elif error.code() in FINAL:
                    raise Error(attempts.why) from error
            self._call = None
            if time.monotonic() >= end:
                raise Error(attempts.why)
            time.sleep(0.05)
        return None


class Attempts:
    """The result of the attempts to send one request so far."""

    def __init__(self):
        self.unsure = False  # an attempt may have been appended
        self.lost = 0  # how many nodes were lost while they had the request
        self.failed = {}  # endpoints that failed since the last connection: the problem with TLS, or None
        self.why = "no endpoint answers"


class Client:
    def __init__(self, endpoints, timeout=10.0, ca=None, certificate=None, key=None, node_uris=None):
        """endpoints: ["HOST:PORT", ...]; timeout: seconds for one call, everything included. ca, certificate, key: paths
        for TLS; None = $LOCKSTEP_CA, $LOCKSTEP_CERTIFICATE, $LOCKSTEP_KEY. Raises ValueError for unusable files.
        node_uris: "URI,..." for nodes whose certificates name no host; None = $LOCKSTEP_NODE_URIS."""
        self.identity = Identity(ca, certificate, key, node_uris)
        self.endpoints = list(endpoints)
        self.timeout = timeout
        self.current = self.endpoints[0]
        self.channels = {}
        self.retired = {}  # the channels with the previous certificate, which may still carry calls
        self.watches = weakref.WeakSet()
        self.session = None  # an OpenSessionResponse
        self.named = None  # the leader that a node named most recently
        self.forwards = False  # true if the leader is unreachable, so another node must forward requests
        self.seq = 0
        self.used = 0.0  # when the cluster last heard of the session
        self.closed = threading.Event()

    def propose(self, command):
        """Apply a command (bytes) once. Returns a ProposeResponse. Raises Refused, Error (also Skipped),
        OutcomeUnknown, ReplyGone."""
        end = time.monotonic() + self.timeout
        while True:
            if self.session is None:
                self._open(end)
            self.seq += 1
            # Only one command runs at a time, so the session's window is never full.
            request = pb.ProposeRequest(command=command, session=self.session.session, seq=self.seq)
            attempts = Attempts()
            try:
                response = self._run("Propose", request, end, attempts)
                self.used = time.monotonic()
                return self._answer(response)
            except grpc.RpcError as error:
                if error.code() == grpc.StatusCode.ALREADY_EXISTS:
                    raise ReplyGone(attempts.why) from error
                if error.code() == grpc.StatusCode.NOT_FOUND:
                    self.session = None
                    if not attempts.unsure:
                        continue  # the command was surely not applied: retry in a new session
                raise (OutcomeUnknown if attempts.unsure else Error)(attempts.why) from error

    def query(self, text, consistency=pb.CONSISTENCY_LINEARIZABLE, max_staleness_ms=0, after=None):
        """Read the machine's state. Returns a QueryResponse. Any node answers CONSISTENCY_FOLLOWER, _BOUNDED_STALE and
        _LOCAL. after: an earlier response; the read sees a state at least as new, even on a node that lags. Raises
        Refused or Error; Error also after a recover or restore since `after`, which may have lost writes."""
        attempts = Attempts()
        try:
            request = pb.QueryRequest(query=text, consistency=consistency, max_staleness_ms=max_staleness_ms)
            if after is not None:  # an index is valid in one cluster only
                request.min_index, request.cluster_id = after.index, after.cluster_id
            return self._answer(self._run("Query", request, time.monotonic() + self.timeout, attempts))
        except (grpc.RpcError, OutcomeUnknown) as error:  # a query never changes the state
            raise Error(attempts.why) from error

    def watch(self, prefix=b"", start=None, commands=False, exact=False):
        """Return a Watch of the events whose names begin with `prefix`, once a node serves it. start: a Bookmark; None =
        from now on. exact: `prefix` is a whole name. The watch goes on at the other endpoints if a node fails. It raises
        Gone or Error."""
        if len(self.watches) >= WATCHES_MAX:
            raise Error(f"this client has {WATCHES_MAX} watches; close one, or open another client")
        watch = Watch(self, pb.WatchRequest(prefix=prefix, start=start, commands=commands, exact=exact))
        self.watches.add(watch)
        return watch

    def close(self):
        self.closed.set()
        if self.session is not None:
            try:
                self._run("CloseSession", pb.CloseSessionRequest(session=self.session.session), time.monotonic() + 1.0,
                          Attempts())
            except (grpc.RpcError, Error, OutcomeUnknown):
                pass  # the session will expire
        time.sleep(0.25)  # grpcio's channel watcher complains if the channel is closed within 0.2 s
        for channel in [*self.channels.values(), *self.retired.values()]:
            channel.close()

    @staticmethod
    def _answer(response):
        if response.code != 0:
            raise Refused(response.code, response.reply)
        return response

    def _open(self, end):
        """Open a session. A retry may open two, which is harmless: the unused session expires."""
        attempts = Attempts()
        try:
            self.session = self._run("OpenSession", pb.OpenSessionRequest(), end, attempts)
        except (grpc.RpcError, OutcomeUnknown) as error:
            raise Error(attempts.why) from error
        self.seq = 0
        self.used = time.monotonic()
        threading.Thread(target=self._keep, args=[self.session], daemon=True).start()

    def _keep(self, session):
        third = session.expiry_ms / 3000
        while not self.closed.wait(third / 4):
            if self.session is not session:
                return
            if time.monotonic() < self.used + third:
                continue
            try:
                self._run("KeepAlive", pb.KeepAliveRequest(session=session.session), time.monotonic() + third, Attempts())
                self.used = time.monotonic()
            except (grpc.RpcError, Error, OutcomeUnknown):
                pass  # the next propose notices the failure

    def _renewed(self, age):
        if renewed := self.identity.renew(age):
            self.retired, self.channels = self.channels, {}
        return renewed

    def _dial(self, endpoint, seconds):
        """Return a ready channel, or None. A channel that has failed keeps dialling for the next attempt."""
        states, end = queue.SimpleQueue(), time.monotonic() + seconds
        if not (channel := self.channels.get(endpoint) or self.identity.channel(endpoint, OPTIONS, max(seconds, 0.001))):
            return None
        channel = self.channels.setdefault(endpoint, channel)
        channel.subscribe(states.put, try_to_connect=True)
        try:
            while (state := states.get(timeout=max(0, end - time.monotonic()))) != grpc.ChannelConnectivity.READY:
                if state == grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                    if self.identity.node_uris:  # the next node at this endpoint may have another of the URIs
                        self.channels.pop(endpoint, None)
                    return None
            return channel
        except queue.Empty:
            return None
        finally:
            channel.unsubscribe(states.put)

    def _connected(self, endpoint, seconds, attempts):
        """Return a ready channel or None, or raise HandshakeFailed. After a failure here, the request was surely not sent."""
        end = time.monotonic() + seconds
        self._renewed(age=1.0)
        channel = self._dial(endpoint, seconds)
        if channel or self._renewed(age=0):
            attempts.failed.clear()
            return channel
        left = end - time.monotonic()
        attempts.failed[endpoint] = self.identity.diagnose(endpoint, left) if left > 0 else None
        cause = next((f"{where}: TLS: {why}" for where, why in attempts.failed.items() if why), None)
        attempts.why = cause or f"{endpoint}: cannot be reached"
        if cause and attempts.failed.keys() >= set(self.endpoints) and not attempts.unsure:
            raise HandshakeFailed(attempts.why)
        return None

    def _pass(self, leader):
        """Switch to the named leader, or else to the next node."""
        if leader:
            self.current = self.named = leader
        elif self.current in self.endpoints:
            self.current = self.endpoints[(self.endpoints.index(self.current) + 1) % len(self.endpoints)]
        else:
            self.current = self.endpoints[0]

    def _run(self, method, request, end, attempts):
        """Send the request until it is answered. Every request must be safe to repeat, so commands are numbered."""
        pause = 0.01
        while (left := end - time.monotonic()) > 0:
            endpoint = self.current
            channel = self._connected(endpoint, min(1.0, left), attempts)
            if channel is None:
                self.forwards = self.forwards or endpoint == self.named
                self._pass(None)
                time.sleep(0.05)
                continue
            try:
                return getattr(rpc.LockstepStub(channel), method)(request, timeout=min(ATTEMPT, left),
                                                                  metadata=[] if self.forwards else NO_FORWARD)
            except grpc.RpcError as error:
                trailers = dict(error.trailing_metadata() or ())
                attempts.why = f"{endpoint}: {error.details()}"
                if trailers.get("lockstep-outcome") == "skipped":
                    raise Skipped(attempts.why) from error
                if error.code() in FINAL or trailers.get("lockstep-cause") == "machine":
                    raise
                if trailers.get("lockstep-outcome") != "not-appended":
                    attempts.unsure = True
                    attempts.lost += error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.ABORTED)
                if error.code() in SHUT_OUT:
                    raise (OutcomeUnknown if attempts.unsure else SHUT_OUT[error.code()])(attempts.why) from error
                if method == "Query" and attempts.lost == 2:
                    attempts.why = "two nodes were lost while they had this query: it may be what ends them"
                    raise
                leader = trailers.get("lockstep-leader")
                if error.code() == grpc.StatusCode.RESOURCE_EXHAUSTED:
                    if "lockstep-retry-after-ms" not in trailers:
                        raise  # the request is too large
                    time.sleep(int(trailers["lockstep-retry-after-ms"]) / 1000)
                else:
                    self.forwards = False  # the leader may have changed
                    self._pass(leader if leader != endpoint else None)
            time.sleep(pause)
            pause = min(pause * 2, 0.16)
        raise (OutcomeUnknown if attempts.unsure else Error)(attempts.why)
