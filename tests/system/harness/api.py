# SPDX-License-Identifier: Apache-2.0
"""grpcio as a client of lockstep: the stubs, channels without retries, and the outcome of a command."""

import socket
import time
from unittest import mock

import grpc
import grpc.aio

from harness import settings  # it puts the stubs on the path
from lockstep.v1 import admin_pb2, admin_pb2_grpc
from lockstep.v1 import entities_pb2, entities_pb2_grpc, jobs_pb2_grpc, shards_pb2_grpc
from lockstep.v1 import jobs_pb2, shards_pb2  # noqa: F401 (tests import them from here)
from lockstep.v1 import lockstep_pb2 as pb
from lockstep.v1 import lockstep_pb2_grpc as rpc

APPLIED, NOT_APPENDED, UNKNOWN = "applied", "not-appended", "unknown"

# gRPC's retries are off because they would hide the outcomes that we count. A restarted node is redialled at once.
# min_reconnect_backoff_ms stays at the default of 20 s: despite the name, that option is the deadline of a dial.
OPTIONS = (
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 200),
    ("grpc.max_receive_message_length", 16 << 20),
    ("grpc.max_send_message_length", 16 << 20),
    ("grpc.use_local_subchannel_pool", 1),  # else two channels to one address share its connection
)
NO_FORWARD = (("lockstep-forward", "no"),)
NO_RETRY = (("lockstep-retry", "no"),)  # a test sees each refusal immediately, and retries with again()
CALL_SECONDS = settings.timeout(10)  # the deadline of a call that must be answered; detects only a hang


def channel(library, endpoint, options, identity):
    """library: grpc or grpc.aio. identity: a harness.tls.Identity; None = plain text."""
    if identity is None:
        return library.insecure_channel(endpoint, options=options)
    return library.secure_channel(endpoint, identity.grpc(), options=options)


def aio_channels(endpoints, identity=None):
    """Return channels that cannot hang on closing. gRPC's poller sends asyncio's loop a byte per event, and blocks when
    about 280 are unread. If the loop has ended, the poller and the release of the last channel block for ever
    (grpc/grpc#40989). So the sockets are made non-blocking; an unread byte wakes the loop anyway."""
    made = socket.socketpair

    def pair(*arguments):
        ends = made(*arguments)
        for end in ends:
            end.setblocking(False)
        return ends

    with mock.patch("socket.socketpair", pair):
        return [channel(grpc.aio, endpoint, OPTIONS, identity) for endpoint in endpoints]


def trailers_of(metadata):
    return {key: value for key, value in (metadata or ())}  # dict() would take grpc.aio's metadata for a mapping


def trailers(error):
    """Trailing metadata of a failed or finished call as a dict."""
    return trailers_of(error.trailing_metadata())


def fate(error):
    """Return the outcome of a failed call. Only the trailer proves that the command was not appended."""
    return NOT_APPENDED if trailers(error).get("lockstep-outcome") == "not-appended" else UNKNOWN


def refusal(error):
    """The Error of a call that the machine has refused, with its message."""
    assert "lockstep-error-bin" in trailers(error), error
    found = entities_pb2.Error.FromString(trailers(error)["lockstep-error-bin"])
    found.message = error.details()
    return found


OUTCOMES = {pb.OUTCOME_APPLIED: APPLIED, pb.OUTCOME_NOT_APPENDED: NOT_APPENDED, pb.OUTCOME_UNKNOWN: UNKNOWN}


PASSING = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.ABORTED, grpc.StatusCode.RESOURCE_EXHAUSTED)


def is_passing(error):
    """A follower that has lost its link to the leader cannot forward, and names that leader until the next election."""
    return error.code() in PASSING or "lockstep-leader" in trailers(error)


def again(call, seconds=30, may_repeat=is_passing):
    """Retry the call across leader changes and full rings, within a time limit. The request may take effect twice."""
    end = time.monotonic() + settings.timeout(seconds)
    while True:
        try:
            return call()
        except grpc.RpcError as error:
            if not may_repeat(error) or time.monotonic() > end:
                raise
        time.sleep(0.05)


class Client:
    """A blocking client of one endpoint."""

    def __init__(self, endpoint, options=(), identity=None):
        self.endpoint = endpoint
        self.channel = channel(grpc, endpoint, (*OPTIONS, *options), identity)
        self.lockstep = rpc.LockstepStub(self.channel)
        self.admin = admin_pb2_grpc.AdminStub(self.channel)
        self.entities = entities_pb2_grpc.EntitiesStub(self.channel)
        self.state = entities_pb2_grpc.StateStub(self.channel)
        self.jobs = jobs_pb2_grpc.JobsStub(self.channel)
        self.shards = shards_pb2_grpc.ShardsStub(self.channel)

    def close(self):
        self.channel.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def status(self, timeout=CALL_SECONDS):
        """Uses wait_for_ready, because blocking grpcio drives a connection only while a call is waiting."""
        return self.lockstep.Locate(pb.LocateRequest(), timeout=timeout, wait_for_ready=True)

    def propose(self, command, timeout=CALL_SECONDS, forward=True, **fields):
        return self.lockstep.Propose(
            pb.ProposeRequest(command=command, **fields), timeout=timeout, metadata=NO_RETRY if forward else NO_FORWARD
        )

    def query(self, query, timeout=CALL_SECONDS, forward=True, **fields):
        return self.lockstep.Query(
            pb.QueryRequest(query=query, **fields), timeout=timeout, metadata=NO_RETRY if forward else NO_FORWARD
        )

    def ask(self, address, message, fields="", timeout=CALL_SECONDS, metadata=()):
        return self.entities.Ask(
            entities_pb2.AskRequest(address=address, message=message, fields=fields), timeout=timeout, metadata=metadata
        )

    def transfer(self, target="", timeout=CALL_SECONDS):
        """Retries on UNAVAILABLE: the leader is not established yet, or has not heard from the target lately."""
        return again(
            lambda: self.admin.TransferLeader(admin_pb2.TransferLeaderRequest(target=target), timeout=timeout),
            may_repeat=lambda error: error.code() == grpc.StatusCode.UNAVAILABLE,
        )
