# SPDX-License-Identifier: Apache-2.0
"""Sends several commands of a session to the leader in one call, because a call costs far more than a command.

A batch is a single attempt (C13). A command that it leaves unanswered is retried alone with the same seq, so batches
need no rules of their own for failover, back-pressure, permissions or size limits. Everything here runs on the
package's loop.
"""

import asyncio
import enum
import time
from typing import NamedTuple, TypeAlias

from . import _pb as pb
from ._batch_queue import BatchQueue
from ._cluster import Attempts, Cluster, attempt, had_no_effect
from ._errors import Invalid, LockstepError, Skipped
from ._grpc import Connection, Failure, Status

METADATA = (
    # A full node would otherwise hold the commands back, and their outcomes would be unknown at the deadline.
    ("lockstep-wait", "no"),
    # The node would otherwise omit the replies beyond 4 MiB, and might evict them before a retry fetches them.
    ("lockstep-split", "yes"),
)

APPLIED = pb.Outcome.OUTCOME_APPLIED  # the lookup is too slow to repeat for each command


class Unanswered(enum.Enum):
    NOT_APPLIED = enum.auto()
    UNKNOWN = enum.auto()


# What a batch did with a command: its ProposeResponse, its final error, or neither.
Fate: TypeAlias = pb.Message | LockstepError | Unanswered


def _fate_of(result: pb.Message, endpoint: str) -> Fate:
    # An applied command has a status if its reply did not fit into the response. The retry fetches that reply.
    if result.outcome == APPLIED and result.status == 0:
        return result.response
    if result.outcome == pb.Outcome.OUTCOME_SKIPPED:
        return Skipped(f"{endpoint}: {result.error}")
    if result.quarantined:
        return Invalid(f"{endpoint}: {result.error}")

    if result.outcome == pb.Outcome.OUTCOME_NOT_APPENDED or result.status == Status.NOT_FOUND:
        return Unanswered.NOT_APPLIED
    return Unanswered.UNKNOWN


async def send_batch(cluster: Cluster, leader: Connection, proposals: list[pb.Message], timeout: float) -> list[Fate]:
    """Make the first attempt for these ProposeRequests, and return the fate of each."""
    fates: list[Fate] = []

    def collect(response: pb.Message) -> bool:
        fates.extend(_fate_of(result, leader.endpoint) for result in response.results)
        return len(fates) < len(proposals)

    request = pb.encode(pb.ProposeStreamRequest, commands=proposals)
    attempts = Attempts(timeout)
    try:
        async with cluster.deadline(attempts):
            await attempt(leader, "Lockstep/ProposeStream", request, attempts, *METADATA, collect=collect)
        cluster.members.note_answer(leader)
        return fates[: len(proposals)]
    except Failure as failure:
        # Even if a quota or a proxy only rejects streams, forget the leader, so that batches back off with the search.
        cluster.leader.forget(leader)
        if failure.status == Status.DEADLINE_EXCEEDED:
            cluster.leave(leader.endpoint, leader)
        if not fates and had_no_effect(failure):
            return [Unanswered.NOT_APPLIED] * len(proposals)
    except (LockstepError, pb.DecodeError):
        # The batch was interrupted, or its response is malformed. Each command reports its own error.
        cluster.leader.suspect(leader)

    return fates + [Unanswered.UNKNOWN] * (len(proposals) - len(fates))


class _Queued(NamedTuple):
    payload: bytes
    proposal: pb.Message
    attempts: Attempts
    result: asyncio.Future[Fate]


class CommandQueue(BatchQueue[_Queued]):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self._cluster = cluster

    def propose(self, command: bytes, proposal: pb.Message, attempts: Attempts) -> asyncio.Future[Fate]:
        fate = self._cluster.loop.create_future()
        self.add(_Queued(command, proposal, attempts, fate))
        return fate

    async def _send(self, batch: list[_Queued]) -> None:
        for queued, fate in zip(batch, await self._attempt(batch), strict=True):
            if not queued.result.cancelled():
                queued.result.set_result(fate)

    async def _attempt(self, batch: list[_Queued]) -> list[Fate]:
        # The caller of propose() sends a command alone if no batch has applied it.
        leader = self._cluster.leader_connection()
        if not leader or len(batch) < 2:
            return [Unanswered.NOT_APPLIED] * len(batch)

        # Each request keeps its own deadline, and the batch lasts until the last of them.
        timeout = max(queued.attempts.ends for queued in batch) - time.monotonic()
        for queued in batch:
            queued.attempts.note_command()
        return await send_batch(self._cluster, leader, [queued.proposal for queued in batch], timeout)
