# SPDX-License-Identifier: Apache-2.0
"""Workers take jobs from a queue, run a handler for each, and send the handler's answer.

A worker survives outages. It resends an answer until the cluster accepts it, which is safe because only the first
answer counts (BG2). Once a handler has succeeded, its job is never reported as failed, because it would run again. An
answer that the cluster rejects becomes a dead letter instead.
"""

import asyncio
import contextlib
import functools
import inspect
import json
import logging
import signal
import threading
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, ClassVar, Generic, TypeVar

from . import _loop
from . import _pb as pb
from ._client import AsyncClient, Client
from ._cluster import Attempts
from ._errors import Invalid, LockstepError, Refused, Skipped, Unavailable
from ._wire import Fields, bytes_of, checked_name, json_of

# A message for the job's entity with its fields, or data for a managed state machine.
Answer = tuple[str, Fields] | bytes | str | None

ABSENT = 1004  # LOCKSTEP_ABSENT
TAKE_MAX = 1024  # jobs per call
TAKE_SECONDS = 4.0  # how long a node may wait for a job
LAST_TAKE_SECONDS = 0.3  # after stop(), for jobs in transit, which would otherwise wait for their leases to expire
RETRY_SECONDS = 0.2
GRACE_SECONDS = 25.0
WHY_BYTES = 255
DEAD_LETTER_BYTES = 512  # fits into the lowest limits.command
JOB_REQUESTS = {"Renew": pb.RenewRequest, "Fail": pb.FailRequest, "Finish": pb.FinishRequest}

log = logging.getLogger("lockstep")
E = TypeVar("E", threading.Event, asyncio.Event)


@dataclass
class _Job(Generic[E]):
    """A job. `id` is the same in every attempt, and `lost` is set when the worker loses the lease.

    An entity's job has `address`, `message` and `fields`. A managed state machine's job has `data` instead.
    """

    id: str
    attempt: int
    address: str
    message: str
    fields: dict[str, Any]
    lost: E = field(repr=False)
    data: bytes = b""


Job = _Job[threading.Event]
AsyncJob = _Job[asyncio.Event]


def _shortened(text: str, bytes_max: int) -> str:
    """Return valid UTF-8 without zero bytes, truncated at a character boundary."""
    return text.replace("\0", "?").encode(errors="replace")[:bytes_max].decode(errors="ignore")


def _finish_requests(answer: Answer) -> Iterator[dict[str, object]]:
    """Yield the fields of the FinishRequests to try, from the best outcome to the last resort."""
    fields: dict[str, object]
    try:
        if isinstance(answer, tuple | list):
            fields = {"message": checked_name(answer[0]), "fields": json_of(answer[1])}
        else:
            fields = {"data": bytes_of(answer or b"")}
    except (TypeError, ValueError):
        pass
    else:
        yield fields
        yield {**fields, "dead_letter": "not taken"}  # keeps the whole answer, so that an operator can resend it

    # The answer cannot be encoded, or is too large. Keep its beginning.
    yield {"fields": _shortened(repr(answer), DEAD_LETTER_BYTES), "dead_letter": "not taken"}


class _Worker(Generic[E]):
    """The common part of both workers. Everything except stop() runs on one event loop."""

    # A signal has one handler, but the main thread may run several workers.
    _signalled: ClassVar[set["_Worker[Any]"]] = set()
    _earlier_handlers: ClassVar[dict[int, Any]] = {}

    def __init__(
        self,
        client: AsyncClient,
        queue: str,
        event: type[E],
        handle: Callable[[_Job[E]], Awaitable[Answer]],
        concurrency: int,
        lease: float,
    ) -> None:
        if concurrency < 1 or not 1 <= lease <= 86400:
            raise ValueError("a worker needs a concurrency of 1 or more, and a lease of 1 second to 24 hours")

        self._client = client
        self._queue = checked_name(queue)
        self._concurrency = concurrency
        self._lease_ms = int(lease * 1000)
        self._event: type[E] = event
        self._handle: Callable[[_Job[E]], Awaitable[Answer]] = handle

        self._jobs: dict[str, _Job[E]] = {}  # by id, until their answers are taken or their handlers have failed
        self._taking: asyncio.Task[None] | None = None
        self._is_stopping = False
        self._is_cut_off = False  # an outage has been logged
        self._is_woken = asyncio.Event()  # a slot has become free, or the worker is stopping
        self._is_overdue = asyncio.Event()  # the grace period is over
        self._failure: LockstepError | None = None

    def stop(self, grace: float = GRACE_SECONDS) -> None:
        """Take no more jobs, and let run() return once the running jobs have been reported.

        Jobs that are still running after `grace` seconds go back to the queue. This method returns immediately, and
        any thread or signal handler may call it.
        """
        self._is_stopping = True
        taking = self._taking
        if not taking:
            return

        loop = taking.get_loop()
        loop.call_soon_threadsafe(self._is_woken.set)
        loop.call_soon_threadsafe(functools.partial(loop.call_later, LAST_TAKE_SECONDS, taking.cancel))
        loop.call_soon_threadsafe(functools.partial(loop.call_later, grace, self._is_overdue.set))

    @contextlib.contextmanager
    def _stopped_by_signals(self, is_wanted: bool) -> Iterator[None]:
        def stop_all(*_: object) -> None:
            for worker in self._signalled:
                worker.stop(0 if worker._is_stopping else GRACE_SECONDS)

        # Only the main thread may install signal handlers.
        is_wanted = is_wanted and threading.current_thread() is threading.main_thread()
        if is_wanted:
            self._signalled.add(self)
            for number in (signal.SIGINT, signal.SIGTERM):
                self._earlier_handlers.setdefault(number, signal.signal(number, stop_all) or signal.SIG_DFL)

        try:
            yield
        finally:
            # The last worker restores the application's handlers.
            self._signalled.discard(self)
            while is_wanted and self._earlier_handlers and not self._signalled:
                signal.signal(*self._earlier_handlers.popitem())

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            self._taking = tasks.create_task(self._take(tasks))
        self._taking = None
        if self._failure:
            raise self._failure

    def _note(self, error: LockstepError | None) -> None:
        """Log the start and end of an outage. Stop after a permanent error, such as a missing permission."""
        if error and not isinstance(error, Unavailable):
            self._failure = self._failure or error
            self.stop()
            return

        if bool(error) != self._is_cut_off:
            log.warning(
                "the worker of %s %s", self._queue, f"is still trying: {error}" if error else "has an answer again"
            )
        self._is_cut_off = bool(error)

    async def _take(self, tasks: asyncio.TaskGroup) -> None:
        """Take jobs for the free slots. Jobs in a lost reply return when their leases end."""
        while not self._is_stopping:
            count = min(self._concurrency - len(self._jobs), TAKE_MAX)
            if count == 0:
                self._is_woken.clear()
                await self._is_woken.wait()
                continue

            attempts = Attempts(self._client.timeout + TAKE_SECONDS, seconds=TAKE_SECONDS)
            try:
                request = pb.encode(pb.TakeRequest, queue=self._queue, count=count, lease_ms=self._lease_ms)
                response = await self._client._cluster.call("Jobs/Take", request, attempts)
            except LockstepError as error:
                self._note(error)
                continue

            self._note(None)
            for taken in response.jobs:
                # After its lease has expired, a job may return while its handler is still running here.
                if taken.id in self._jobs:
                    self._jobs[taken.id].attempt = taken.attempt
                    continue

                job = _Job(
                    id=taken.id,
                    attempt=taken.attempt,
                    address=taken.origin,
                    message=taken.message,
                    fields=json.loads(taken.fields or "{}"),
                    lost=self._event(),
                    data=taken.data,
                )
                self._jobs[job.id] = job
                tasks.create_task(self._do(job))

    async def _do(self, job: _Job[E]) -> None:
        """Run the handler while renewing the lease, and report the result."""
        handling = asyncio.create_task(self._get_answer(job))
        overdue = asyncio.create_task(self._is_overdue.wait())
        keeping = asyncio.create_task(self._keep_lease(job))

        try:
            await asyncio.wait([handling, overdue], return_when=asyncio.FIRST_COMPLETED)
            keeping.cancel()

            if not handling.done() or handling.cancelled():
                job.lost.set()
                handling.cancel()
                await self._fail(job, "the worker was stopped")
            elif crash := handling.exception():
                log.error("job %s of %s has failed", job.id, job.address or self._queue, exc_info=crash)
                await self._fail(job, f"{type(crash).__name__}: {crash}")
            elif handling.result() is None and job.lost.is_set():
                await self._fail(job, "the handler gave up after it had lost the lease")
            else:
                await self._answer(job, handling.result())
        except LockstepError as error:
            log.error("job %s of %s is not reported, and will run again: %s", job.id, job.address or self._queue, error)
            self._note(error)
        finally:
            for task in (handling, overdue, keeping):
                task.cancel()
            self._release(job)

    def _release(self, job: _Job[E]) -> None:
        if self._jobs.get(job.id) is job:
            del self._jobs[job.id]
            self._is_woken.set()

    async def _get_answer(self, job: _Job[E]) -> Answer:
        match answer := await self._handle(job):
            case None:
                return answer
            case (str(), _) if job.address:
                return answer
            case bytes() | str() if not job.address:
                return answer
        raise TypeError(
            f"a handler returns {'(message, fields)' if job.address else 'bytes, a str'} or None, and not {answer!r}"
        )

    async def _keep_lease(self, job: _Job[E]) -> None:
        """Losing the lease does not cancel the handler, because its answer can still be the first."""
        lost_attempt = 0
        with contextlib.suppress(LockstepError):  # the report meets the same error
            while True:
                await asyncio.sleep(self._lease_ms / 1000 / 3)
                attempt = job.attempt
                if attempt == lost_attempt:
                    continue

                try:
                    await self._tell("Renew", job, attempt=attempt, lease_ms=self._lease_ms)
                except Refused:
                    lost_attempt = attempt
                    if attempt == job.attempt:  # otherwise this worker has taken the job again in the meantime
                        job.lost.set()

    async def _fail(self, job: _Job[E], why: str) -> None:
        self._release(job)  # if the job comes again before the cluster has answered, its handler must run again
        with contextlib.suppress(Refused):  # the job is no longer this worker's
            await self._tell("Fail", job, attempt=job.attempt, why=_shortened(why, WHY_BYTES))

    async def _answer(self, job: _Job[E], answer: Answer) -> None:
        for fields in _finish_requests(answer):
            try:
                response = await self._tell("Finish", job, **fields)
                if why := response.dead_letter:
                    log.error(
                        "the answer to job %s of %s is a dead letter: %s", job.id, job.address or self._queue, why
                    )
                return
            except (Refused, Invalid, Skipped) as error:
                if isinstance(error, Refused) and error.code == ABSENT:
                    return  # another answer was the first
                log.error(
                    "the cluster rejected the answer to job %s of %s: %s",
                    job.id,
                    job.address or self._queue,
                    error,
                )

    async def _tell(self, method: str, job: _Job[E], **fields: object) -> pb.Message:
        """Retry a call about a job until the cluster answers, or the grace period is over."""
        request = pb.encode(JOB_REQUESTS[method], queue=self._queue, id=job.id, **fields)
        while True:
            try:
                return await self._client._call(f"Jobs/{method}", request)
            except Unavailable as error:
                if self._is_overdue.is_set():
                    raise
                self._note(error)
            await asyncio.sleep(RETRY_SECONDS)


class Worker(_Worker[threading.Event]):
    """Runs handler(job) on a thread for each job of the queue, at most `concurrency` at a time.

    The handler returns (message, fields) for the job's entity, bytes or a str for a managed state machine, or None.
    After an exception or any other result, the job is retried later.

    `lease` is the number of seconds until a dead worker's job is offered again. It is renewed while the handler runs.
    """

    def __init__(
        self,
        client: Client,
        queue: str,
        handler: Callable[[Job], Answer],
        *,
        concurrency: int = 16,
        lease: float = 30.0,
    ) -> None:
        if inspect.iscoroutinefunction(handler):
            raise TypeError("an `async def` handler needs an AsyncWorker")
        super().__init__(
            client._async, queue, threading.Event, lambda job: _loop.in_thread(handler, job), concurrency, lease
        )

    def run(self, *, signals: bool = True) -> None:
        """Work until stop(). Raises permanent errors, such as Denied.

        With `signals` on the main thread, SIGTERM and SIGINT call stop(). A second signal skips the grace period.
        """
        with self._stopped_by_signals(signals):
            _loop.wait(self._run())


class AsyncWorker(_Worker[asyncio.Event]):
    """A Worker that runs handlers as tasks on the loop that awaits run(). Giving a job back cancels its handler."""

    def __init__(
        self,
        client: AsyncClient,
        queue: str,
        handler: Callable[[AsyncJob], Awaitable[Answer]],
        *,
        concurrency: int = 16,
        lease: float = 30.0,
    ) -> None:
        super().__init__(client, queue, asyncio.Event, handler, concurrency, lease)

    async def run(self, *, signals: bool = True) -> None:
        """As Worker.run(). If this call is cancelled, the running jobs are given back first."""
        running = asyncio.create_task(self._run())
        with self._stopped_by_signals(signals):
            try:
                await asyncio.shield(running)
            except asyncio.CancelledError:
                self.stop(0)
                await running
                raise
