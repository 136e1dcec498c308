# SPDX-License-Identifier: Apache-2.0
"""Lets concurrent unary calls share one call of Lockstep/Batch, because HTTP/2 costs far more than a small request.

A batch only carries attempts. The node serves each as if it had come alone, and the caller sees the same response or
Failure, so batches need no rules of their own for retries. Everything here runs on the package's loop.
"""

import asyncio
import time
from typing import TypeAlias

from . import _loop
from . import _pb as pb
from ._grpc import UNSENT, Call, Connection, Failure, Status, full_path

CALLS_MAX = 256
REQUEST_BYTES_MAX = 256 << 10  # well below the request limits of common proxies
RESPONSE_BYTES_MAX = 1 << 20  # beyond this, the calls are better off with a flow control window each
SILENCE_SECONDS = 2.0

# How long a connection carries no batch: after large responses, and after a batch has failed.
LARGE_PAUSE_SECONDS = 1.0
FAILED_PAUSE_SECONDS = 30.0

Metadata: TypeAlias = tuple[tuple[str, str], ...]


class Unbatched(Failure):
    """A batch could not carry the call, which must be sent again, alone."""


def _unsent() -> Unbatched:
    return Unbatched(Status.UNAVAILABLE, "no batch has carried the call", UNSENT)


def _end_of(result: pb.Message) -> Failure:
    trailers = {trailer.name: trailer.value for trailer in result.trailers}

    # The node must buffer a batched response, whereas it can send a large one in parts to a call that is alone.
    is_too_large = result.status == Status.RESOURCE_EXHAUSTED and trailers.keys() <= {"lockstep-cluster-id"}

    # A batch cannot carry a streaming method. A malformed request gets the same status, and is then rejected once more.
    is_unsupported = (
        result.status == Status.INVALID_ARGUMENT
        and trailers.get("lockstep-outcome") == "not-appended"
        and "lockstep-cause" not in trailers
    )

    kind = Unbatched if is_too_large or is_unsupported else Failure
    return kind(result.status, result.message.decode(errors="replace"), trailers)


class BatchedCall:
    """A unary call in a batch. It is read like a Call."""

    def __init__(self, batch: "_Batch") -> None:
        self.result: asyncio.Future[pb.Message | Failure] = batch.connection.loop.create_future()
        self._batch = batch
        self._has_read_response = False

    async def read(self, seconds: float, pings: bool = False) -> bytes:
        """Return the response, and then raise Failure. The batch notices a silent node."""
        result = await self.result
        if isinstance(result, Failure):
            raise result
        if result.status != 0 or self._has_read_response:
            raise _end_of(result)

        self._has_read_response = True
        response: bytes = result.response
        return response

    def end(self) -> None:
        """Release the call. The node can cancel only the whole batch, so that happens with the last of its calls."""
        self._batch.open_calls -= 1
        if self._batch.open_calls == 0:
            self._batch.close()


class _Batch:
    """The calls of one loop iteration that have the same connection and metadata."""

    def __init__(self, connection: Connection, metadata: Metadata) -> None:
        self.connection = connection
        self.open_calls = 0

        self._sending = _loop.spawn(self._send(metadata))
        self._calls: list[BatchedCall] = []
        self._call_count = 0
        self._request = pb.BatchRequest()
        self._request_bytes = 0
        self._is_sent = False

    def is_shared(self) -> bool:
        return self._call_count > 1

    def has_space(self, request: bytes) -> bool:
        is_closed = self._is_sent or self.open_calls < self._call_count
        return (
            not is_closed and self._call_count < CALLS_MAX and self._request_bytes + len(request) <= REQUEST_BYTES_MAX
        )

    def add(self, method: str, request: bytes, timeout_ms: int, key: str | None) -> BatchedCall:
        self._request.calls.add(method=full_path(method), request=request, timeout_ms=timeout_ms, idempotency_key=key)
        self._request_bytes += len(request)
        self._calls.append(BatchedCall(self))
        self._call_count += 1
        self.open_calls += 1
        return self._calls[-1]

    def close(self) -> None:
        """Cancel what is left, and drop the responses. The batcher keeps its newest batch."""
        self._sending.cancel()
        self._calls.clear()

    async def _send(self, metadata: Metadata) -> None:
        self._is_sent = True
        connection = self.connection

        # A request that has ended must not be sent any more.
        has_ended_call = self.open_calls < self._call_count
        if self._call_count < 2 or has_ended_call or connection.is_retired:
            self._fail_remaining(_unsent())
            return

        call = connection.begin("Lockstep/Batch", self._request.SerializeToString(), metadata)
        try:
            await self._read_results(call)
        except Failure as failure:
            self._fail(failure)
        except (pb.DecodeError, IndexError):
            self._fail(Failure(Status.UNAVAILABLE, "the response is malformed"))
        finally:
            connection.end(call)

    async def _read_results(self, call: Call) -> None:
        results_left = self._call_count
        response_bytes = 0
        while results_left > 0:
            response = await call.read(SILENCE_SECONDS, pings=True)
            response_bytes += len(response)
            if response_bytes > RESPONSE_BYTES_MAX:
                self.connection.batches_from = time.monotonic() + LARGE_PAUSE_SECONDS

            for result in pb.decode_response("Lockstep/Batch", response).results:
                results_left -= 1
                future = self._calls[result.number].result
                if not future.done():
                    future.set_result(result)

        # This has an effect only if a number has come twice.
        self._fail_remaining(Failure(Status.UNAVAILABLE, "the response is malformed"))

    def _fail(self, failure: Failure) -> None:
        """An older node, a proxy or a quota may reject only batches, so their status is not that of the calls."""
        self.connection.batches_from = time.monotonic() + FAILED_PAUSE_SECONDS
        if failure.outcome == "not-appended" or failure.status == Status.UNIMPLEMENTED:
            self._fail_remaining(_unsent())
        elif failure.status in (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED):
            self._fail_remaining(failure)
        else:
            self._fail_remaining(Unbatched(failure.status, str(failure)))

    def _fail_remaining(self, failure: Failure) -> None:
        for call in self._calls:
            if not call.result.done():
                call.result.set_result(failure)


class CallBatcher:
    def __init__(self) -> None:
        self.running = 0  # the attempts that may be batched, whether they are or not
        self._newest: dict[Metadata, _Batch] = {}

    def begin(
        self, connection: Connection, method: str, request: bytes, metadata: Metadata, timeout_ms: int, key: str | None
    ) -> BatchedCall | None:
        """Add a call to a batch. The caller must end() it. Returns None if the call should be sent alone."""
        if len(request) > REQUEST_BYTES_MAX // 2 or time.monotonic() < connection.batches_from:
            return None

        # A lone call does not wait for the end of the loop iteration, unless its predecessor had company.
        batch = self._newest.get(metadata)
        if self.running == 0 and not (batch and batch.is_shared()):
            return None

        if not batch or batch.connection is not connection or not batch.has_space(request):
            batch = self._newest[metadata] = _Batch(connection, metadata)
        return batch.add(method, request, timeout_ms, key)
