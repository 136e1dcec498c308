# SPDX-License-Identifier: Apache-2.0
"""Collects the requests of one loop iteration into batches. Everything here runs on the package's loop.

The subclasses differ in the RPC that carries a batch. _batch.py sends a session's commands in ProposeStream, which
keeps their order and costs less for each. _call_batch.py sends other unary calls in Batch.
"""

import abc
import asyncio
from collections.abc import Iterable
from typing import Any, Generic, Protocol, TypeVar

from . import _loop

BATCH_REQUESTS_MAX = 256  # the most calls that a node accepts in a Batch
BATCH_BYTES_MAX = 256 << 10  # well below the request limits of common proxies


class Queued(Protocol):
    @property
    def payload(self) -> bytes: ...

    @property
    def result(self) -> asyncio.Future[Any]:
        """The request awaits this future, so it is cancelled when the request ends early."""


Q = TypeVar("Q", bound=Queued)


def batch_length(payloads: Iterable[bytes]) -> int:
    """Return how many of the first payloads fit into a batch. A single payload always fits."""
    size = 0
    count = 0
    for payload in payloads:
        size += len(payload)
        if count == BATCH_REQUESTS_MAX or (count > 0 and size > BATCH_BYTES_MAX):
            break
        count += 1
    return count


class BatchQueue(abc.ABC, Generic[Q]):
    def __init__(self) -> None:
        self._queue: list[Q] = []

    def add(self, queued: Q) -> None:
        if not self._queue:
            _loop.spawn(self._flush())
        self._queue.append(queued)

    async def _flush(self) -> None:
        # A request that has ended may have been reported as not applied, so it must never be sent.
        queue = [queued for queued in self._queue if not queued.result.cancelled()]

        length = batch_length(queued.payload for queued in queue)
        self._queue = queue[length:]
        if self._queue:
            _loop.spawn(self._flush())

        del queue[length:]
        await self._send(queue)

    @abc.abstractmethod
    async def _send(self, batch: list[Q]) -> None:
        """Send the batch, which may be empty, and set each result. Each batch has a task of its own."""
