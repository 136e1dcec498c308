# SPDX-License-Identifier: Apache-2.0
"""A gRPC channel that keeps working when a lockstep node fails. It suits any service."""

import json
import os
import random
import re
import time
import uuid

import grpc

# Connect to all nodes, and use only those that report that they can serve.
SERVICE_CONFIG = {
    "loadBalancingConfig": [{"round_robin": {}}],
    "healthCheckConfig": {"serviceName": "lockstep.v1.Lockstep"},
    "methodConfig": [{"name": [{}], "waitForReady": True}],
}
OPTIONS = {
    "grpc.service_config": json.dumps(SERVICE_CONFIG),
    # A host that loses power closes no connection. Only pings reveal that it is gone.
    "grpc.keepalive_time_ms": 2000,
    "grpc.keepalive_timeout_ms": 2000,
    "grpc.http2.ping_timeout_ms": 2000,
    "grpc.http2.max_pings_without_data": 0,
    # gRPC also pings to size its window. On a slow link, those pings would time out behind a
    # large response. Use a fixed window instead.
    "grpc.http2.bdp_probe": 0,
    "grpc.http2.lookahead_bytes": 4194304,
    # By default, gRPC waits up to two minutes before it dials a node again.
    "grpc.max_reconnect_backoff_ms": 2000,
}

# Between calls, some releases of gRPC read their sockets only every 5 s, and would miss the
# answers to their pings. This takes effect only before the process creates its first channel.
os.environ.setdefault("GRPC_CLIENT_CHANNEL_BACKUP_POLL_INTERVAL_MS", "500")

# A cluster remembers your own idempotency key for at least a minute, so stop well before that.
RETRY_SECONDS = 30
ATTEMPT_SECONDS = 10
PAUSE_SECONDS = 0.1
BACKOFF_SECONDS_MAX = 1

DATED_KEY = re.compile(r"lockstep-[0-9]{13}-")
KEEP_THE_KEY = " (only this call was not applied; keep the idempotency key for a retry)"

clock_offset = 0.0  # the cluster's time minus this host's, in seconds


class CallError(grpc.RpcError):
    """A call has no response. The subclass says what became of the command."""

    def __init__(self, key, code, details, trailers):
        super().__init__(key, code, details, trailers)
        self.key, self._code, self._details, self._trailers = self.args

    def __str__(self):
        return f"{self._code.name}: {self._details}"

    def code(self):
        return self._code

    def details(self):
        return self._details

    def trailing_metadata(self):
        return self._trailers


class Refused(CallError):
    """Your handler has rejected the call. The status is the handler's."""


class NotApplied(CallError):
    """This call was not applied, and never will be. An earlier call with your own key may have been."""


class OutcomeUnknown(CallError):
    """The command may have been applied. Retry it only with the same `key`, while the status is transient."""


class ReplyGone(CallError):
    """The command was applied, but the cluster no longer has the response."""


class RequireCluster(
    grpc.UnaryUnaryClientInterceptor,
    grpc.UnaryStreamClientInterceptor,
    grpc.StreamUnaryClientInterceptor,
    grpc.StreamStreamClientInterceptor,
):
    """Names the cluster in every call, so that the nodes of any other cluster reject it."""

    def __init__(self, cluster_id):
        if not re.fullmatch(r"[0-9a-fA-F]{16}", cluster_id):
            raise ValueError("LOCKSTEP_CLUSTER_ID must have 16 hexadecimal digits")
        self._entry = ("lockstep-cluster-id", cluster_id)

    def _intercept(self, proceed, details, request):
        return proceed(details._replace(metadata=[*(details.metadata or ()), self._entry]), request)

    intercept_unary_unary = intercept_unary_stream = _intercept
    intercept_stream_unary = intercept_stream_stream = _intercept


def connect(endpoints, credentials=None, authority=None):
    """Return a channel for your stubs. If LOCKSTEP_CLUSTER_ID is set, only that cluster serves it.

    endpoints: "NAME:PORT" for a name with the addresses of all nodes, or "IPV4:PORT,IPV4:PORT,...".
    credentials, authority: for TLS; the authority is a name in every node's certificate.
    """
    endpoints = ",".join(re.findall(r"[^,\s\ufeff]+", endpoints))
    if "," not in endpoints:
        target = f"dns:///{endpoints}"
    elif re.fullmatch(r"[0-9.:,]+", endpoints):
        target = f"ipv4:{endpoints}"
    else:
        raise ValueError("list IPv4 addresses, or give one name that resolves to all nodes")

    options = list(OPTIONS.items())
    if authority:
        options.append(("grpc.default_authority", authority))

    cluster_id = os.environ.get("LOCKSTEP_CLUSTER_ID")
    interceptor = RequireCluster(cluster_id) if cluster_id else None

    if credentials:
        channel = grpc.secure_channel(target, credentials, options)
    else:
        channel = grpc.insecure_channel(target, options)
    return grpc.intercept_channel(channel, interceptor) if interceptor else channel


def generate_key():
    """The date in a key lets the cluster reject a copy that is too old to be recognized."""
    return f"lockstep-{int((time.time() + clock_offset) * 1000):013}-{uuid.uuid4().hex}"


def learn_time(trailers):
    """A node sends its time if the date of a key is wrong."""
    global clock_offset
    if "lockstep-time" in trailers:
        clock_offset = int(trailers["lockstep-time"]) / 1000 - time.time()


def is_transient(code, trailers):
    """Return whether another attempt may succeed."""
    if code == grpc.StatusCode.ABORTED:  # with a code, it is the final answer of an entity
        return "lockstep-code" not in trailers
    if code in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
        return True
    return "lockstep-retry-after-ms" in trailers


def attempt(method, request, metadata):
    if not hasattr(method, "with_call"):
        return method(request, metadata=metadata, timeout=ATTEMPT_SECONDS)

    response, reply = method.with_call(request, metadata=metadata, timeout=ATTEMPT_SECONDS)
    learn_time(dict(reply.trailing_metadata() or ()))
    return response


def call(method, request, key=None, metadata=()):
    """Call a unary method of a stub, and retry until a node answers. Raises a CallError.

    All attempts have the same idempotency key, so the cluster applies a command only once.
    """
    is_generated = not key
    key = key or generate_key()
    backoff = 0

    # A dated key from the caller continues an earlier call, which may have been applied.
    is_resumed = not is_generated and bool(DATED_KEY.match(key))
    may_be_applied = is_resumed

    # Unlike the monotonic clock, the wall clock keeps running while this host is suspended.
    began = time.time()
    while True:
        try:
            return attempt(method, request, [("idempotency-key", key), *metadata])
        except grpc.RpcError as failure:
            error = failure

        code = error.code()
        trailers = dict(error.trailing_metadata() or ())
        outcome = trailers.get("lockstep-outcome")
        retry_after = trailers.get("lockstep-retry-after-ms")
        may_retry = is_transient(code, trailers)
        learn_time(trailers)

        # A fenced shard of entities rejects an attempt without looking at its key.
        if outcome == "refused" and may_retry and "lockstep-error-bin" in trailers:
            outcome = "not-appended"

        # These answers hold for every attempt, because the cluster stores them with the key.
        report = (key, code, error.details(), error.trailing_metadata())
        if outcome == "refused":
            raise Refused(*report) from error
        if outcome == "skipped":
            raise NotApplied(*report) from error
        if code == grpc.StatusCode.ALREADY_EXISTS and not outcome:
            raise ReplyGone(*report) from error

        # The key is too old because this host's clock is slow. If the cluster still has all keys
        # that it has applied since this call began, no copy was applied, and a new key is safe.
        window = int(trailers.get("lockstep-key-window-ms", 0)) / 1000
        if is_generated and not may_be_applied and 0 <= time.time() - began < window / 2:
            key = generate_key()
            outcome = "not-appended"
            may_retry = True

        # A rejection describes one attempt, and says nothing about earlier ones.
        if outcome != "not-appended":
            may_be_applied = True

        # Under overload, wait longer each time, and spread the retries of different calls.
        pause = PAUSE_SECONDS
        if retry_after:
            backoff = max(int(retry_after) / 1000, min(2 * backoff, BACKOFF_SECONDS_MAX))
            pause = backoff * random.uniform(1, 1.5)

        if not may_retry or time.time() + pause > began + RETRY_SECONDS:
            break
        time.sleep(pause)
        if time.time() > began + RETRY_SECONDS:
            break

    if not may_be_applied:
        details = error.details() if is_generated else f"{error.details()}{KEEP_THE_KEY}"
        raise NotApplied(key, code, details, error.trailing_metadata()) from error

    # The status and the trailers of a rejection would suggest that nothing was applied. A resumed
    # call keeps a permanent status, so that its caller knows when to stop.
    details = f"{error.details()} (the outcome is unknown; the idempotency key is {key})"
    if outcome == "not-appended" or retry_after:
        code = code if is_resumed and not may_retry else grpc.StatusCode.UNAVAILABLE
        raise OutcomeUnknown(key, code, details, ()) from error
    raise OutcomeUnknown(key, code, details, error.trailing_metadata()) from error
