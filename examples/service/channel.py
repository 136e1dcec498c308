# SPDX-License-Identifier: Apache-2.0
"""A gRPC channel that keeps working when a lockstep node fails. It suits any service."""

import json
import os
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
    # By default, gRPC waits up to two minutes before it dials a node again.
    "grpc.max_reconnect_backoff_ms": 2000,
}

# Between calls, some releases of gRPC read their sockets only every 5 s, and would miss the
# answers to their pings. This takes effect only before the process creates its first channel.
os.environ.setdefault("GRPC_CLIENT_CHANNEL_BACKUP_POLL_INTERVAL_MS", "500")

# Even a very busy cluster remembers an idempotency key for a minute, so stop well before that.
RETRY_SECONDS = 30
ATTEMPT_SECONDS = 10
PAUSE_SECONDS = 0.1


def connect(endpoints, credentials=None, authority=None):
    """Return a channel for your stubs.

    endpoints: "NAME:PORT" for a name with the addresses of all nodes, or "IPV4:PORT,IPV4:PORT,...".
    credentials, authority: for TLS; the authority is a name in every node's certificate.
    """
    if "," not in endpoints:
        target = f"dns:///{endpoints}"
    elif re.fullmatch(r"[0-9.:,]+", endpoints):
        target = f"ipv4:{endpoints}"
    else:
        raise ValueError("list IPv4 addresses, or give one name that resolves to all nodes")

    options = list(OPTIONS.items())
    if authority:
        options.append(("grpc.default_authority", authority))

    if credentials:
        return grpc.secure_channel(target, credentials, options)
    return grpc.insecure_channel(target, options)


def is_transient(error):
    # An error that the state machine has returned is final, whatever its status.
    if ("lockstep-outcome", "refused") in (error.trailing_metadata() or ()):
        return False
    return error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


def call(method, request, key=None, metadata=()):
    """Call a unary method of a stub, and retry until a node answers.

    All attempts have the same idempotency key, so the cluster applies a command only once.
    """
    metadata = [("idempotency-key", key or str(uuid.uuid4())), *metadata]

    # Unlike the monotonic clock, the wall clock keeps running while this host is suspended.
    deadline = time.time() + RETRY_SECONDS
    while True:
        try:
            return method(request, metadata=metadata, timeout=ATTEMPT_SECONDS)
        except grpc.RpcError as error:
            if not is_transient(error) or time.time() > deadline:
                raise
        time.sleep(PAUSE_SECONDS)
