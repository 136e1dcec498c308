# SPDX-License-Identifier: Apache-2.0
"""The commands of one client in one process. Everything here runs on the package's loop.

A session numbers the commands. The cluster applies each number once and repeats its first answer, so a command with an
unknown outcome can be retried. lockstep.proto has the rules for clients.
"""

import asyncio
import atexit
import contextlib

from . import _loop
from . import _pb as pb
from ._batch import CommandQueue, Unanswered, send_batch
from ._batch_queue import BATCH_REQUESTS_MAX, batch_length
from ._cluster import FENCED, MOVED, PENDING, Attempts, Cluster, Stale
from ._errors import LockstepError, OutcomeUnknown, Refused

PLAIN = pb.Kind.KIND_PLAIN
ASK = pb.Kind.KIND_ASK

# Requests in the background need a timeout, too. Behind a gRPC proxy, other nodes answer the pings for a frozen one.
BACKGROUND_OPEN_SECONDS = 10.0


class Session:
    def __init__(self, response: pb.Message) -> None:
        self.id: int = response.session
        self.expiry: float = response.expiry_ms / 1000
        self.running: set[int] = set()  # the seqs of the commands that have not ended

        self._window: int = response.window
        self._next = 1
        self._oldest = 1  # all commands before this seq have ended
        self._blocked: dict[int, asyncio.Event] = {}  # by seq

    def free_seqs(self) -> int:
        return max(0, self._oldest + self._window - self._next)

    def reserve(self, command: bytes, kind: int) -> pb.Message:
        """Number a command, and return its ProposeRequest. The caller must release() it."""
        seq = self._next
        self._next += 1
        self.running.add(seq)
        return pb.ProposeRequest(command=command, kind=kind, session=self.id, seq=seq)

    async def wait_for_window(self, seq: int) -> None:
        """The cluster remembers only the last `window` commands, so an older one must not be in flight (C5)."""
        if seq >= self._oldest + self._window:
            self._blocked[seq] = asyncio.Event()
            await self._blocked[seq].wait()

    def release(self, seq: int) -> None:
        """Advance the window, and wake the commands that enter it."""
        self.running.remove(seq)
        self._blocked.pop(seq, None)

        while self._oldest < self._next and self._oldest not in self.running:
            if entering := self._blocked.get(self._oldest + self._window):
                entering.set()
            self._oldest += 1


class Proposer:
    """Sends commands, and replaces the session when it has ended."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._queue = CommandQueue(cluster)
        self._session: Session | None = None
        self._opening: asyncio.Event | None = None  # set when the attempt to open a session has ended
        self._asking = 0  # the calls of ask() in flight

    # --- the session ---

    async def _open_session(self, attempts: Attempts) -> Session:
        # Other requests wait, but do not share the failure: if this request gives up, the next one tries.
        while self._opening:
            await self._opening.wait()
        if self._session:
            return self._session

        self._opening = asyncio.Event()
        try:
            # A retry may open two sessions. The unused one expires.
            self._session = Session(await self.cluster.send("Lockstep/OpenSession", b"", attempts))
        finally:
            self._opening.set()
            self._opening = None

        _loop.spawn(self._keep_alive(self._session))
        atexit.register(self._close_at_exit)
        return self._session

    async def _open_in_background(self) -> None:
        if self._opening:
            return

        attempts = Attempts(BACKGROUND_OPEN_SECONDS)
        with contextlib.suppress(LockstepError):
            async with self.cluster.deadline(attempts):
                await self._open_session(attempts)

    async def _keep_alive(self, session: Session) -> None:
        request = pb.encode(pb.KeepAliveRequest, session=session.id)
        while True:
            await asyncio.sleep(session.expiry / 3)
            if self._session is not session:
                return

            with contextlib.suppress(LockstepError):  # the next command reports the same error
                await self.cluster.call("Lockstep/KeepAlive", request, Attempts(session.expiry / 6))

    @_loop.on_loop
    async def close(self) -> None:
        self.cluster.interrupt()
        session = self._session
        self._session = None
        atexit.unregister(self._close_at_exit)

        if session:
            request = pb.encode(pb.CloseSessionRequest, session=session.id)
            with contextlib.suppress(LockstepError, TimeoutError):  # the session will expire
                await asyncio.wait_for(self.cluster.send("Lockstep/CloseSession", request, Attempts()), 1.0)
        self.cluster.retire_all()

    def _close_at_exit(self) -> None:
        """A short program need not close its clients: their sessions end with it."""
        if _loop.is_ours(self.cluster.loop) and not self.cluster.is_closed:
            _loop.wait(self.close())

    # --- single commands ---

    @_loop.on_loop
    async def propose(self, command: bytes, attempts: Attempts) -> pb.Message:
        async with self.cluster.deadline(attempts):
            while True:
                session = self._session or await self._open_session(attempts)
                if response := await self._propose_in(session, command, PLAIN, attempts):
                    return response

    async def _propose_in(self, session: Session, command: bytes, kind: int, attempts: Attempts) -> pb.Message | None:
        """Return the response, or None if the session has ended and the command was certainly not applied."""
        proposal = session.reserve(command, kind)
        try:
            await session.wait_for_window(proposal.seq)

            # A lone command does not wait for others.
            if len(session.running) > 1:
                fate = await self._queue.propose(command, proposal, attempts)
                if isinstance(fate, pb.ProposeResponse):
                    return fate

                attempts.is_unsure = fate is Unanswered.UNKNOWN
                if isinstance(fate, LockstepError):
                    raise fate

            return await self.cluster.send("Lockstep/Propose", proposal.SerializeToString(), attempts)
        except Stale:
            if self._session is session:
                self._session = None

            # A new session would not recognise a copy that the old session has applied.
            if attempts.is_unsure:
                raise
            return None
        finally:
            session.release(proposal.seq)

    # --- many commands ---

    @_loop.on_loop
    async def propose_some(self, commands: list[bytes], start: int, timeout: float) -> list[pb.Message | LockstepError]:
        """Apply some of the commands from `start` on, in order (C14).

        Returns the response or the error of at least one command. The others were certainly not applied.
        """
        if outcomes := await self._propose_batch(commands, start, timeout):
            return outcomes

        # A single command makes progress where a batch cannot: it opens a session, is forwarded, or waits for capacity.
        try:
            return [await self.propose(commands[start], Attempts(timeout))]
        except LockstepError as error:
            return [error]

    async def _propose_batch(
        self, commands: list[bytes], start: int, timeout: float
    ) -> list[pb.Message | LockstepError]:
        session = self._session
        leader = self.cluster.leader_connection()
        if not session or not leader:
            return []

        candidates = commands[start : start + min(session.free_seqs(), BATCH_REQUESTS_MAX)]
        length = batch_length(candidates)
        if length < 2:
            return []

        proposals = [session.reserve(command, PLAIN) for command in candidates[:length]]
        try:
            fates = await send_batch(self.cluster, leader, proposals, timeout)

            # The caller sends the rejected commands at the end of the batch again, with new seqs.
            while fates and fates[-1] is Unanswered.NOT_APPLIED:
                fates.pop()

            outcomes: list[pb.Message | LockstepError] = []
            unknown: LockstepError | None = None
            for proposal, fate in zip(proposals, fates, strict=False):
                if not isinstance(fate, Unanswered):
                    outcomes.append(fate)
                    continue

                # After an unknown outcome, a retry of a later command could overtake that command.
                outcome = unknown or await self._settle(proposal, timeout)
                if isinstance(outcome, OutcomeUnknown):
                    unknown = outcome
                outcomes.append(outcome)
            return outcomes
        finally:
            for proposal in proposals:
                session.release(proposal.seq)

    async def _settle(self, proposal: pb.Message, timeout: float) -> pb.Message | LockstepError:
        """Retry a command that may have been applied, and return its response or its error."""
        if self.cluster.is_closed:
            return OutcomeUnknown("the client is closed")

        attempts = Attempts(timeout)
        attempts.note_command()
        try:
            return await self.cluster.call("Lockstep/Propose", proposal.SerializeToString(), attempts)
        except LockstepError as error:
            return error

    # --- messages to entities ---

    @_loop.on_loop
    async def ask(self, request: bytes, attempts: Attempts) -> pb.Message:
        """Send an AskRequest, and return the AskResponse."""
        self._asking += 1
        try:
            async with self.cluster.deadline(attempts):
                may_be_batched = self._asking > 1 and not attempts.key
                response = await self._ask_in_session(request, attempts) if may_be_batched else None
                return response or await self._ask_with_key(request, attempts)
        finally:
            self._asking -= 1

    async def _ask_with_key(self, request: bytes, attempts: Attempts) -> pb.Message:
        # A deferred reply is awaited in a separate call, which stays safe to retry after the key has expired.
        metadata = [("lockstep-wait", "no")]

        # A generated key only has to cover this call's retries, so the cluster may forget it early.
        if not attempts.key:
            attempts.generate_key()
            metadata.append(("lockstep-key-minutes", "1"))

        return await self.cluster.send("Entities/Ask", request, attempts, *metadata)

    async def _ask_in_session(self, request: bytes, attempts: Attempts) -> pb.Message | None:
        """Send a message as a command of the session, which is cheaper than an idempotency key.

        Returns None if the message was not handled, and needs a key after all.
        """
        # A session belongs to one shard, whereas a key moves with its entity (C9).
        cluster = self.cluster
        if not cluster.leader_connection() or cluster.leader.has_shards:
            return None

        # Messages work without a session, so none of them waits for it.
        if not self._session:
            _loop.spawn(self._open_in_background())
            return None

        response = await self._propose_in(self._session, request, ASK, attempts)
        if not response:
            return None
        if response.code == 0:
            return pb.decode_response("Entities/Ask", response.reply)

        # The cluster has become a shard since the leader was found.
        if response.code in (MOVED, FENCED):
            cluster.leader.has_shards = True
            attempts.is_unsure = False
            return None

        error = pb.Error.FromString(response.reply)
        if response.code != PENDING:
            raise Refused(response.code, error.message)

        attempts.is_pending = True
        return await cluster.send("Entities/AwaitReply", error.pending.SerializeToString(), attempts)
