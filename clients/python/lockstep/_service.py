# SPDX-License-Identifier: Apache-2.0
"""Reads the answers of a state machine's own gRPC service.

A method of such a service is named by its whole path, such as "/bank.v1.Bank/Deposit". Its handler may return any
status, so only the trailers say whether an error is the node's.
"""

import re

from . import _keys
from . import _pb as pb
from ._call_batch import BatchedCall
from ._errors import Invalid, Refused
from ._grpc import Call, Failure, Status

TRANSIENT = (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.ABORTED)
NOT_UNARY = "the method has a stream of responses; use a generated stub"


def path_of(method: str) -> str:
    if not re.fullmatch(r"/?(?!lockstep\.v1\.)[\w.]+/\w+", method, re.ASCII):
        raise Invalid(f"{method!r} is not a method of your own service, such as 'bank.v1.Bank/Deposit'")
    return "/" + method.removeprefix("/")


def is_path(method: str) -> bool:
    return method.startswith("/")


async def read_response(call: Call | BatchedCall, silence_seconds: float) -> pb.Message:
    """Return the response as a ProposeResponse. Raises Refused for the handler's error, and Failure for the node's."""
    replies: list[bytes] = []
    try:
        while len(replies) < 2:
            replies.append(await call.read(silence_seconds, pings=True))
        raise Invalid(NOT_UNARY)
    except Failure as failure:
        end = failure

    _keys.learn_time(end.trailers)
    if end.outcome == "refused":
        raise Refused(int(end.trailers.get("lockstep-code", end.status)), str(end), end.status)
    if end.status != Status.OK:
        raise end
    if not replies:
        raise Invalid(NOT_UNARY)

    position = int(end.trailers.get("lockstep-position", "0"))
    cluster_id = int(end.trailers.get("lockstep-cluster-id", "0"), 16)
    return pb.ProposeResponse(reply=replies[0], position=position, cluster_id=cluster_id)


def had_no_effect(failure: Failure) -> bool:
    # The cause "machine" without an outcome means that a query has failed.
    return failure.outcome == "not-appended" or failure.trailers.get("lockstep-cause") == "machine"
