# SPDX-License-Identifier: Apache-2.0
"""Follows the cluster's membership, so that a client outlives the nodes that its application has listed.

The members' addresses are a last resort. Behind a load balancer they are unreachable, and dialling them during every
election would only delay the requests.
"""

import math
import time

from . import _loop
from . import _pb as pb
from ._grpc import Connection
from ._leader import locate

REFRESH_SECONDS = 1.0
RETRY_SECONDS = 30.0  # after a failure, such as a missing permission
OUTAGE_SECONDS = 1.0  # without any answer; then the members are tried too


class Members:
    def __init__(self) -> None:
        self._addresses: list[str] = []
        self._cluster_id = 0
        self._refresh_at = -math.inf
        self._failing_since = math.inf

    def learn(self, located: pb.Message) -> None:
        """Take the members from a LocateResponse."""
        self._refresh_at = time.monotonic() + REFRESH_SECONDS
        if located.cluster_id:
            self._addresses = [member.client for member in located.members if member.client]
            self._cluster_id = located.cluster_id

    def note_answer(self, connection: Connection) -> None:
        """If it is time, ask this working connection for the members. An idle client therefore stays silent."""
        self._failing_since = math.inf
        if time.monotonic() < self._refresh_at or connection.is_retired:
            return

        self._refresh_at = time.monotonic() + REFRESH_SECONDS
        _loop.spawn(self._refresh(connection))

    def note_failure(self) -> list[str]:
        """Return the addresses to try in addition to the listed ones."""
        now = time.monotonic()
        self._failing_since = min(self._failing_since, now)
        return self._addresses if now >= self._failing_since + OUTAGE_SECONDS else []

    def metadata(self) -> list[tuple[str, str]]:
        """For calls to a member's address. Any other cluster at that address rejects them (C15)."""
        return [("lockstep-referrer", f"{self._cluster_id:016x}")]

    async def _refresh(self, connection: Connection) -> None:
        if located := await locate(connection):
            self.learn(located)
        elif not connection.is_retired:
            self._refresh_at = time.monotonic() + RETRY_SECONDS
