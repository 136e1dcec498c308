# SPDX-License-Identifier: Apache-2.0
import os
import sys
import time

import grpc
from lockstep_pb2 import ProposeRequest
from lockstep_pb2_grpc import LockstepStub

RETRYABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)

seat, key = sys.argv[1:]
request = ProposeRequest(command=seat.encode())
stub = LockstepStub(grpc.insecure_channel("ipv4:" + os.environ["LOCKSTEP_ENDPOINTS"]))

for _attempt in range(20):
    try:
        response = stub.Propose(request, metadata=[("idempotency-key", key)], timeout=2)
        break
    except grpc.RpcError as error:
        if error.code() not in RETRYABLE:
            raise
        time.sleep(0.5)
else:
    sys.exit("no answer; try again with the same key")

print(f"code {response.code}: {response.reply.decode()}")
