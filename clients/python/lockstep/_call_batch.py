# SPDX-License-Identifier: Apache-2.0
"""Lets concurrent unary calls share one call of Lockstep/Batch, because HTTP/2 costs far more than a small request.

A batch only carries attempts. The node serves each as if it had come alone, and the caller sees the same response or
Failure, so batches need no rules of their own for retries. Everything here runs on the package's loop.
"""

import asyncio
import time
from typing import TypeAlias

from . import _pb as pb
from ._batch_queue import BATCH_BYTES_MAX, BatchQueue
from ._grpc import UNSENT, Call, Connection, Failure, Status, full_path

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

    def __init__(self, connection: Connection, method: str, payload: bytes, timeout_ms: int, key: str | None) -> None:
        self.method = method
        self.payload = payload
        self.timeout_ms = timeout_ms
        self.key = key

        self.result: asyncio.Future[pb.Message | Failure] = connection.loop.create_future()
        self.batch: _Batch | None = None  # None while the call is queued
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
        if self.batch:
            self.batch.release()
            self.batch = None


class _Batch:
    """One call of Lockstep/Batch."""

    def __init__(self, connection: Connection, calls: list[BatchedCall]) -> None:
        self._connection = connection
        self._calls = calls
        self._open_calls = len(calls)
        self._task = asyncio.current_task()

    def release(self) -> None:
        """A call has ended. The node can cancel only the whole batch, so that happens with the last of its calls."""
        self._open_calls -= 1
        if self._open_calls == 0 and self._task:
            self._task.cancel()

    async def send(self, metadata: Metadata) -> None:
        connection = self._connection
        if len(self._calls) < 2 or connection.is_retired:
            self._fail_remaining(_unsent())
            return

        request = pb.BatchRequest()
        for item in self._calls:
            item.batch = self
            request.calls.add(
                method=full_path(item.method),
                request=item.payload,
                timeout_ms=item.timeout_ms,
                idempotency_key=item.key,
            )

        call = connection.begin("Lockstep/Batch", request.SerializeToString(), metadata)
        try:
            await self._read_results(call)
        except Failure as failure:
            self._fail(failure)
        except (pb.DecodeError, IndexError):
            self._fail(Failure(Status.UNAVAILABLE, "the response is malformed"))
        finally:
            connection.end(call)

    async def _read_results(self, call: Call) -> None:
        results_left = len(self._calls)
        response_bytes = 0
        while results_left > 0:
            response = await call.read(SILENCE_SECONDS, pings=True)
            response_bytes += len(response)
            if response_bytes > RESPONSE_BYTES_MAX:
                self._connection.batches_from = time.monotonic() + LARGE_PAUSE_SECONDS

            for result in pb.decode_response("Lockstep/Batch", response).results:
                results_left -= 1
                future = self._calls[result.number].result
                if not future.done():
                    future.set_result(result)

        # This has an effect only if a number has come twice.
        self._fail_remaining(Failure(Status.UNAVAILABLE, "the response is malformed"))

    def _fail(self, failure: Failure) -> None:
        """An older node, a proxy or a quota may reject only batches, so their status is not that of the calls."""
        self._connection.batches_from = time.monotonic() + FAILED_PAUSE_SECONDS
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


class _CallQueue(BatchQueue[BatchedCall]):
    """The calls that have the same connection and metadata."""

    def __init__(self, connection: Connection, metadata: Metadata) -> None:
        super().__init__()
        self.connection = connection
        self.was_shared = False  # the last batch had several calls
        self._metadata = metadata

    async def _send(self, batch: list[BatchedCall]) -> None:
        self.was_shared = len(batch) > 1
        await _Batch(self.connection, batch).send(self._metadata)


class CallBatcher:
    def __init__(self) -> None:
        self.running = 0  # the attempts that may be batched, whether they are or not
        self._queues: dict[Metadata, _CallQueue] = {}

    def begin(
        self, connection: Connection, method: str, request: bytes, metadata: Metadata, timeout_ms: int, key: str | None
    ) -> BatchedCall | None:
        """Add a call to a batch. The caller must end() it. Returns None if the call should be sent alone."""
        if len(request) > BATCH_BYTES_MAX // 2 or time.monotonic() < connection.batches_from:
            return None

        # A lone call does not wait for the end of the loop iteration, unless its predecessor had company.
        queue = self._queues.get(metadata)
        if self.running == 0 and not (queue and queue.was_shared):
            return None

        if not queue or queue.connection is not connection:
            queue = self._queues[metadata] = _CallQueue(connection, metadata)

        call = BatchedCall(connection, method, request, timeout_ms, key)
        queue.add(call)
        return call
