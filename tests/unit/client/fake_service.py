# SPDX-License-Identifier: Apache-2.0
"""The method test.v1.Fake/Call of fake_cluster.py, and the RPC Batch that carries it.

The first word of a request selects the outcome. A request is applied once for its idempotency key.
    echo X           the reply is X
    how, key, timeout    the reply is "alone" or "batched"; the key; the batched call's timeout
    large N          the reply has N bytes
    slow             like `how`, after the order `reply slow`
    reject N         refused by the handler with code N
    denied, revoked  PERMISSION_DENIED, with and without the trailer not-appended
    full X           the first copy is rejected by a busy node
    busy X, lost X   every copy is rejected by a busy node, or ends as UNAVAILABLE, with the message X
    unbuffered       RESOURCE_EXHAUSTED in a batch, as for a response that the node cannot buffer
    streaming X      like X, except that a batch cannot carry it
    malformed        INVALID_ARGUMENT with the trailer not-appended
    lost1, hang1     applied; the first copy is answered UNAVAILABLE, or never
    stall            STALL_REJECTIONS copies are rejected by a busy node, and the next one is never answered
    hang             never answered
The order `batches MODE` selects what happens to a batch:
    served                       its calls are answered in reverse order, and those that wait come last
    unimplemented, over-quota    it is rejected
    cut, unimplemented-late, malformed, misnumbered      its calls are applied, and their results are lost
"""

import time
from collections.abc import Iterator
from typing import Any

import grpc
from grpc import StatusCode

CALLS_MAX = 256
STALL_REJECTIONS = 6
FRAME_BYTES = 16 << 10


class Service:
    def __init__(self, cluster: Any, pb: Any) -> None:
        self.cluster = cluster
        self.pb = pb
        self.mode = "served"
        self.answers: dict[str, tuple[bytes, int]] = {}  # by idempotency key

    def handlers(self) -> tuple[grpc.GenericRpcHandler, ...]:
        """Batch gets and returns bytes, so that it can send malformed ones."""
        call = {"Call": grpc.unary_unary_rpc_method_handler(self.serve_alone)}
        batch = {"Batch": grpc.unary_stream_rpc_method_handler(self.serve_batch)}
        return (
            grpc.method_handlers_generic_handler("test.v1.Fake", call),
            grpc.method_handlers_generic_handler("lockstep.v1.Lockstep", batch),
        )

    def result(self, status: StatusCode, response: bytes = b"", message: str = "", **trailers: object) -> Any:
        pairs = [
            {"name": f"lockstep-{name.replace('_', '-')}", "value": str(value)} for name, value in trailers.items()
        ]
        return self.pb.BatchResult(status=status.value[0], response=response, message=message.encode(), trailers=pairs)

    def apply(self, call: Any, reply: bytes) -> Any:
        with self.cluster.lock:
            repeated = {"repeated": "yes"} if call.idempotency_key in self.answers else {}
            if not repeated:
                self.cluster.applied[call.request] = self.cluster.applied.get(call.request, 0) + 1
                self.answers[call.idempotency_key] = (reply, self.cluster.respond(reply, 0).position)
            reply, position = self.answers[call.idempotency_key]

        cluster_id = f"{self.cluster.cluster_id:016x}"
        return self.result(
            StatusCode.OK, reply, position=position, durability="fsync", cluster_id=cluster_id, **repeated
        )

    def answer(self, call: Any, how: bytes) -> Any:
        """Return the call's result, or None if it waits."""
        word, _, rest = call.request.partition(b" ")
        earlier_copies = self.cluster.see(call.request)
        is_first = earlier_copies == 0

        match word:
            case b"hang" | b"slow":
                return None
            case b"reject":
                return self.result(StatusCode.NOT_FOUND, message="100% ä", outcome="refused", code=int(rest))
            case b"denied":
                return self.result(StatusCode.PERMISSION_DENIED, outcome="not-appended")
            case b"revoked":
                return self.result(StatusCode.PERMISSION_DENIED)
            case b"full" if is_first:
                return self.result(StatusCode.RESOURCE_EXHAUSTED, outcome="not-appended", retry_after_ms=5)
            case b"stall" if earlier_copies < STALL_REJECTIONS:
                return self.result(StatusCode.RESOURCE_EXHAUSTED, outcome="not-appended", retry_after_ms=5)
            case b"stall" if earlier_copies == STALL_REJECTIONS:
                return None
            case b"busy":
                return self.result(
                    StatusCode.RESOURCE_EXHAUSTED, message=rest.decode(), outcome="not-appended", retry_after_ms=1000
                )
            case b"lost":
                return self.result(StatusCode.UNAVAILABLE, message=rest.decode(), retry_after_ms=1000)
            case b"unbuffered" if how == b"batched":
                return self.result(StatusCode.RESOURCE_EXHAUSTED)
            case b"streaming" if how == b"alone":
                return self.answer(self.pb.BatchCall(request=rest, idempotency_key=call.idempotency_key), how)
            case b"streaming" | b"malformed":
                return self.result(StatusCode.INVALID_ARGUMENT, message=how.decode(), outcome="not-appended")
            case b"lost1" | b"hang1" if is_first:
                self.apply(call, b"once")
                return self.result(StatusCode.UNAVAILABLE) if word == b"lost1" else None
            case b"large":
                return self.apply(call, bytes(int(rest)))

        replies = {b"echo": rest, b"key": call.idempotency_key.encode(), b"timeout": b"%d" % call.timeout_ms}
        return self.apply(call, replies.get(word, how))

    def serve_alone(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        self.cluster.see(b"alone")
        self.cluster.see(b"alone " + request)
        key = dict(context.invocation_metadata())["idempotency-key"]
        result = self.answer(self.pb.BatchCall(request=request, idempotency_key=key), b"alone")
        while result is None and context.is_active():
            time.sleep(0.02)
        if result is None:
            return b""

        context.set_trailing_metadata([(trailer.name, trailer.value) for trailer in result.trailers])
        if result.status != 0:
            context.abort(next(code for code in StatusCode if code.value[0] == result.status), result.message.decode())
        return bytes(result.response)

    def encode(self, number: int, result: Any) -> bytes:
        result.number = number
        return bytes(self.pb.BatchResponse(results=[result]).SerializeToString())

    def serve_batch(self, request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        calls = self.pb.BatchRequest.FromString(request).calls
        assert dict(context.invocation_metadata())["lockstep-retry"] == "no"
        assert {call.method for call in calls} == {"/test.v1.Fake/Call"}

        self.cluster.see(b"Batch")
        if len(calls) > CALLS_MAX or 5 + len(request) > FRAME_BYTES:
            self.cluster.see(b"oversized Batch")
        if self.mode == "unimplemented":
            context.abort(StatusCode.UNIMPLEMENTED, "no route")
        if self.mode == "over-quota":
            context.set_trailing_metadata([("lockstep-outcome", "not-appended"), ("lockstep-retry-after-ms", "1000")])
            context.abort(StatusCode.RESOURCE_EXHAUSTED, "too many streams")

        results = [self.answer(call, b"batched") for call in calls]
        if self.mode == "served":
            yield from self.send_results(calls, results, context)
        elif self.mode == "cut":
            context.abort(StatusCode.PERMISSION_DENIED, "not any more")
        else:
            yield b"\xff" if self.mode == "malformed" else self.encode(len(calls), results[0])
            if self.mode == "unimplemented-late":
                context.abort(StatusCode.UNIMPLEMENTED, "no route")

    def send_results(self, calls: Any, results: list[Any], context: grpc.ServicerContext) -> Iterator[bytes]:
        waiting = {number: calls[number] for number, result in enumerate(results) if result is None}
        if waiting:
            context.add_callback(lambda: waiting and self.cluster.see(b"cancelled Batch"))

        for number in reversed(range(len(calls))):
            if number not in waiting:
                yield self.encode(number, results[number])

        while waiting and context.is_active():
            for number in [number for number, call in waiting.items() if call.request in self.cluster.replied]:
                yield self.encode(number, self.apply(waiting.pop(number), b"batched"))
            time.sleep(0.02)
