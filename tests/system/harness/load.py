# SPDX-License-Identifier: Apache-2.0
"""Load from asynchronous grpcio clients in a separate thread. The outcome of every command is recorded exactly.

There are three kinds of worker: unary (one command in flight), streams (several messages in flight, each with several
commands) and readers (linearizable queries for the register, which one more worker writes). Workers start at different
nodes. After a failure a worker follows lockstep-leader or tries the next node. One more unary worker is pinned to each
node, so the load continues when a paused leader holds all other workers' commands. No command is ever sent twice: after
a failure the worker records the outcome and sends a new command.

A load at full speed takes a whole core. So the workers rest between calls, except at full length and while the test
waits for commands in flight or for a number of acknowledgements.
"""

import asyncio
import collections
import itertools
import random
import threading
import time

import grpc
import grpc.aio

from harness import api, settings
from harness.api import APPLIED, NOT_APPENDED, pb, rpc
from harness.history import REGISTER, Command, Read
from harness.waiting import until

COMMAND_SECONDS = 5.0  # deadline of a unary command; a stream's answer may take twice as long
WAIT_SECONDS = settings.timeout(60)  # detects only a hang
REST_SECONDS = 0.05
HURRY_SECONDS = 0.05  # full speed outlasts a wait by this time, so that the fault that follows meets commands in flight
PAUSE_SECONDS = 0.005  # after a failure, to avoid a busy loop while there is no leader


class Load:
    """with Load(cluster.endpoints(), seed) as load: ...; afterwards the caller owns load.commands and load.reads."""

    def __init__(
        self,
        endpoints,
        seed,
        unary=4,
        streams=2,
        messages=3,
        per_message=16,
        readers=2,
        bytes_min=0,
        bytes_max=512,
        forward=True,
        tag=b"",
        deadline=COMMAND_SECONDS,
        identity=None,
    ):
        self.identity = identity
        self.endpoints = list(endpoints)
        self.seed = seed
        self.shape = (unary, streams, messages, per_message, readers)
        self.bytes = (bytes_min, bytes_max)
        self.tag = tag  # distinguishes the commands of several loads on one cluster
        self.forward = forward
        self.deadline = deadline
        self.commands, self.reads = [], []
        self.in_flight = 0
        self.in_flight_max = 0
        self.acknowledged = 0
        self.last_trouble = ""
        self._workers = unary + streams + len(self.endpoints) + (readers > 0)  # workers that propose
        self._found = set()  # workers that have had an acknowledgement
        self._newest_began = 0.0  # the latest send time of any acknowledged command
        self._hurry_until = 0.0
        self._stopping = False
        self._trouble = None
        self._thread = threading.Thread(target=self._run, name="load", daemon=True)

    # ---- the caller's thread ----

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self.stop()

    def stop(self, seconds=60):
        """Stop sending, and wait a limited time for the commands in flight."""
        self._stopping = True
        seconds = settings.timeout(seconds)
        self._thread.join(seconds)
        if self._thread.is_alive():
            raise AssertionError(f"{self.in_flight} commands got no answer within {seconds} s of the last one sent")
        if self._trouble is not None:
            raise self._trouble

    def wait(self, condition, seconds, what, hurry=False):
        def so():
            if self._trouble is not None:
                raise self._trouble
            if hurry:
                self._hurry_until = time.monotonic() + HURRY_SECONDS
            return condition()

        until(
            so,
            seconds,
            lambda: (
                f"{what}; in flight {self.in_flight}, acknowledged {self.acknowledged}, last trouble: "
                f"{self.last_trouble}"
            ),
            pause=0.005,
        )

    def wait_in_flight(self, count=64, seconds=WAIT_SECONDS):
        """Wait until `count` commands are in flight and acknowledgements are arriving."""
        before = self.acknowledged
        self.wait(
            lambda: self.in_flight >= count and self.acknowledged > before,
            seconds,
            f"{count} commands in flight",
            hurry=True,
        )

    def wait_found(self, seconds=WAIT_SECONDS):
        """Wait until every proposing worker has had an acknowledgement, and so has found the leader."""
        self.wait(lambda: len(self._found) == self._workers, seconds, f"{self._workers} workers find the leader")

    def wait_acknowledged(self, more, seconds=WAIT_SECONDS):
        goal = self.acknowledged + more
        self.wait(lambda: self.acknowledged >= goal, seconds, f"{more} acknowledgements", hurry=True)

    def wait_reads(self, more, seconds=WAIT_SECONDS):
        goal = len(self.reads) + more
        self.wait(lambda: len(self.reads) >= goal, seconds, f"{more} reads")

    def wait_writable(self, since, seconds=WAIT_SECONDS):
        """Wait until a command sent after `since` is acknowledged. Returns the seconds from `since` until then."""
        self.wait(lambda: self._newest_began > since, seconds, "a command sent after the fault is acknowledged")
        return min(c.ended for c in list(self.commands) if c.outcome == APPLIED and c.began > since) - since

    # ---- the load's thread ----

    def _run(self):
        try:
            asyncio.run(self._main())
        except BaseException as trouble:  # wait() and stop() raise this; asyncio's CancelledError is no Exception
            self._trouble = trouble

    async def _main(self):
        unary, streams, messages, per_message, readers = self.shape
        channels = api.aio_channels(self.endpoints, self.identity)
        self._stubs = [rpc.LockstepStub(channel) for channel in channels]
        workers = [self._unary(n) for n in range(unary)]
        workers += [self._staying(500 + at, at) for at in range(len(self.endpoints))]
        workers += [self._stream(1000 + n, messages, per_message) for n in range(streams)]
        if readers > 0:
            workers += [self._writer(2000)] + [self._reader(3000 + n) for n in range(readers)]
        try:
            await asyncio.gather(*workers)
        finally:
            for channel in channels:
                await channel.close()

    async def _rest(self):
        if not settings.FULL and time.monotonic() > self._hurry_until:
            await asyncio.sleep(REST_SECONDS)

    def _command(self, worker, number, rng):
        """Make the worker's next command, with a unique payload."""
        verb = rng.randrange(4)
        if verb == 0:
            payload = b"incr total%s%d %d" % (self.tag, worker, number + 1)
        elif verb == 1:
            payload = b"append log%s%d %d." % (self.tag, worker, number)
        else:
            low, high = self.bytes
            size = rng.randrange(low, high if rng.randrange(8) == 0 else low + 48)
            payload = b"put key%s%d.%d =" % (self.tag, worker, number) + rng.randbytes(size).replace(b"\n", b"_")
        return self._begin(payload, worker)

    def _begin(self, payload, worker):
        command = Command(payload, time.monotonic(), worker)
        self.commands.append(command)
        self.in_flight += 1
        self.in_flight_max = max(self.in_flight_max, self.in_flight)
        return command

    def _applied(self, command, response):
        command.applied(response, time.monotonic())
        self.in_flight -= 1
        self.acknowledged += 1
        self._found.add(command.worker)
        self._newest_began = max(self._newest_began, command.began)

    def _failed(self, command, outcome, why):
        command.failed(outcome, why, time.monotonic())
        self.in_flight -= 1
        self.last_trouble = why

    def _next(self, at, trailers):
        """Choose the node to try after a failure: the named leader, or else the next node."""
        leader = trailers.get("lockstep-leader")
        return self.endpoints.index(leader) if leader in self.endpoints else (at + 1) % len(self.endpoints)

    async def _propose(self, at, command, metadata):
        try:
            response = await self._stubs[at].Propose(
                pb.ProposeRequest(command=command.payload), timeout=self.deadline, metadata=metadata
            )
        except grpc.aio.AioRpcError as error:
            self._failed(command, api.fate(error), f"{self.endpoints[at]}: {error.code().name}: {error.details()}")
            await asyncio.sleep(PAUSE_SECONDS)
            at = self._next(at, api.trailers(error))
        else:
            self._applied(command, response)
        await self._rest()
        return at

    async def _unary(self, worker):
        rng = random.Random(self.seed * 10007 + worker)
        at, number = worker % len(self.endpoints), 0
        metadata = () if self.forward and worker % 2 == 0 else api.NO_FORWARD
        while not self._stopping:
            at = await self._propose(at, self._command(worker, number, rng), metadata)
            number += 1

    async def _staying(self, worker, at):
        rng = random.Random(self.seed * 10007 + worker)
        number = 0
        while not self._stopping:
            await self._propose(at, self._command(worker, number, rng), ())
            number += 1

    async def _writer(self, worker):
        at, number = worker % len(self.endpoints), 0
        while not self._stopping:
            number += 1
            at = await self._propose(at, self._begin(b"put %s %s%d" % (REGISTER, self.tag, number), worker), ())
            await asyncio.sleep(0.001)

    async def _reader(self, worker):
        """Read from each node in turn, followers too, so that a stale node is noticed."""
        at = worker
        while not self._stopping:
            await self._rest()
            at = (at + 1) % len(self.endpoints)
            began = time.monotonic()
            try:
                response = await self._stubs[at].Query(pb.QueryRequest(query=b"get " + REGISTER), timeout=1)
            except grpc.aio.AioRpcError:
                await asyncio.sleep(PAUSE_SECONDS)
                continue
            self.reads.append(Read(began, time.monotonic(), response))
            await asyncio.sleep(0.002)

    async def _stream(self, worker, messages, per_message):
        """Reads and writes side by side: grpc.aio's write waits for a status that only a reader lets through."""
        rng = random.Random(self.seed * 10007 + worker)
        at, numbers = worker % len(self.endpoints), itertools.count()
        while not self._stopping:
            call = self._stubs[at].ProposeStream()
            waiting = collections.deque()  # messages sent and not answered, oldest first
            space = asyncio.Semaphore(messages)

            async def write():
                while True:
                    await space.acquire()
                    if self._stopping:
                        await call.done_writing()
                        return
                    batch = [self._command(worker, next(numbers), rng) for _ in range(per_message)]
                    waiting.append(batch)
                    await call.write(
                        pb.ProposeStreamRequest(commands=[pb.ProposeRequest(command=c.payload) for c in batch])
                    )
                    await self._rest()

            writer = asyncio.create_task(write())
            error = None
            try:
                while (answer := await asyncio.wait_for(call.read(), self.deadline * 2)) is not grpc.aio.EOF:
                    self._answered(waiting.popleft(), answer)
                    space.release()
            except (grpc.aio.AioRpcError, asyncio.TimeoutError) as e:
                error = e
            writer.cancel()
            await asyncio.gather(writer, return_exceptions=True)  # the reader has already seen any error
            at = await self._stream_ended(call, at, waiting, error)

    def _answered(self, batch, answer):
        if len(answer.results) != len(batch):
            raise AssertionError(f"{len(batch)} commands got {len(answer.results)} results in one answer")
        for command, result in zip(batch, answer.results):
            outcome = api.OUTCOMES.get(result.outcome)
            if outcome == APPLIED:
                self._applied(command, result.response)
            elif outcome is None:
                raise AssertionError(f"a result without outcome: {result}")
            else:
                self._failed(command, outcome, f"stream: {result.error}")

    async def _stream_ended(self, call, at, waiting, error):
        """Mark unanswered commands as unknown, unless the trailer says that none of them was appended."""
        try:
            if isinstance(error, asyncio.TimeoutError):
                call.cancel()
            code, details = await asyncio.wait_for(call.code(), COMMAND_SECONDS), await call.details()
            found = api.trailers_of(await call.trailing_metadata())
        except (grpc.aio.AioRpcError, asyncio.TimeoutError) as e:
            code, details, found = "no status", str(e), {}
        outcome = NOT_APPENDED if found.get("lockstep-outcome") == "not-appended" else api.UNKNOWN
        for batch in waiting:
            for command in batch:
                self._failed(command, outcome, f"{self.endpoints[at]}: stream: {code}: {details}: {error!r}")
        if code == grpc.StatusCode.OK and not waiting:
            return at
        await asyncio.sleep(PAUSE_SECONDS)
        await self._rest()
        return self._next(at, found)
