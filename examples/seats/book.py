# SPDX-License-Identifier: Apache-2.0
import json
import os
import random
import sys
import time

import grpc
from lockstep_pb2 import ProposeRequest
from lockstep_pb2_grpc import LockstepStub

# Connect to all nodes, use the healthy ones, and ping them to detect a dead host.
SERVICE_CONFIG = {
    "loadBalancingConfig": [{"round_robin": {}}],
    "healthCheckConfig": {"serviceName": "lockstep.v1.Lockstep"},
    "methodConfig": [{"name": [{}], "waitForReady": True}],
}
OPTIONS = {
    "grpc.service_config": json.dumps(SERVICE_CONFIG),
    "grpc.keepalive_time_ms": 2000,
    "grpc.keepalive_timeout_ms": 2000,
    "grpc.http2.ping_timeout_ms": 2000,
    "grpc.http2.max_pings_without_data": 0,
    "grpc.http2.bdp_probe": 0,
    "grpc.http2.lookahead_bytes": 4194304,
    "grpc.max_reconnect_backoff_ms": 2000,
}
RETRYABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.ABORTED)

seat, key = sys.argv[1:]
request = ProposeRequest(command=seat.encode())
target = "ipv4:" + os.environ["LOCKSTEP_ENDPOINTS"]
stub = LockstepStub(grpc.insecure_channel(target, list(OPTIONS.items())))

deadline = time.time() + 30
while time.time() < deadline:
    try:
        response = stub.Propose(request, metadata=[("idempotency-key", key)], timeout=10)
        break
    except grpc.RpcError as error:
        retry_after_ms = dict(error.trailing_metadata() or ()).get("lockstep-retry-after-ms")
        if error.code() not in RETRYABLE and not retry_after_ms:
            # An earlier attempt may have been applied, whatever this error says.
            sys.exit(f"{error.details()}; try again only with the same key")
        time.sleep(int(retry_after_ms or 100) / 1000 * random.uniform(1, 1.5))
else:
    sys.exit("no answer; try again with the same key")

print(f"code {response.code}: {response.reply.decode()}")
