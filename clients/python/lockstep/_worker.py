# SPDX-License-Identifier: Apache-2.0
"""Workers: they take the jobs of a queue, run a handler for each, and send the handler's answer. A worker outlives every outage.
It keeps an answer until the cluster has taken it, which is safe because only the first answer counts (Y17). A job whose handler has
succeeded is never reported as failed, because it would run again: an answer that the cluster cannot take becomes a dead letter."""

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
from ._client import AsyncClient, Client
from ._cluster import Attempts
from ._errors import Invalid, LockstepError, Refused, Skipped, Unavailable
from ._wire import Fields, Message, checked_name, encode, json_of

Answer = (
    tuple[str, Fields] | bytes | str | None
)  # a message for the job's entity, with its fields; or bytes for a managed machine
ABSENT = 1004  # LOCKSTEP_ABSENT
TAKE_SECONDS = 4.0  # that a node may wait for a job
LAST_TAKE_SECONDS = 0.3  # after stop(), for jobs that are on their way; they would wait for the end of their leases
RETRY_SECONDS, GRACE_SECONDS = 0.2, 25.0
WHY_BYTES, DEAD_LETTER_BYTES = 255, 512  # the second fits into the lowest limits.command
log = logging.getLogger("lockstep")
E = TypeVar("E", threading.Event, asyncio.Event)


@dataclass
class _Job(Generic[E]):
    """`id` is the same in every attempt. `lost` is set when the worker no longer has the job.
    `address` is the entity that asks, with `message` and `fields`. The job of a managed machine has `data` instead."""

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
    return text.replace("\0", "?").encode(errors="replace")[:bytes_max].decode(errors="ignore")


class _Worker(Generic[E]):
    """All but stop() runs on one event loop."""

    _signalled: ClassVar[set["_Worker[Any]"]] = (
        set()
    )  # a signal has one handler, but the main thread may run several workers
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
        self._client, self._queue, self._concurrency, self._lease_ms = (
            client,
            checked_name(queue),
            concurrency,
            int(lease * 1000),
        )
        self._event: type[E] = event
        self._handle: Callable[[_Job[E]], Awaitable[Answer]] = handle
        self._jobs: dict[str, _Job[E]] = {}  # by id, until their answers are taken or their handlers have failed
        self._taking: asyncio.Task[None] | None = None
        self._is_stopping = self._is_cut_off = False
        self._is_woken, self._is_overdue = asyncio.Event(), asyncio.Event()
        self._failure: LockstepError | None = None

    def stop(self, grace: float = GRACE_SECONDS) -> None:
        """Take no more jobs, and let run() return when the running jobs are reported. Jobs that still run after `grace` seconds
        are given back to the queue. Returns at once; any thread and any signal handler may call this."""
        self._is_stopping = True
        if taking := self._taking:
            for seconds, action in (
                (0, self._is_woken.set),
                (LAST_TAKE_SECONDS, taking.cancel),
                (grace, self._is_overdue.set),
            ):
                taking.get_loop().call_soon_threadsafe(functools.partial(taking.get_loop().call_later, seconds, action))

    @contextlib.contextmanager
    def _stopped_by_signals(self, is_wanted: bool) -> Iterator[None]:
        def stop_all(*_: object) -> None:
            for worker in self._signalled:
                worker.stop(0 if worker._is_stopping else GRACE_SECONDS)

        if is_wanted := is_wanted and threading.current_thread() is threading.main_thread():
            self._signalled.add(self)
            for number in (signal.SIGINT, signal.SIGTERM):
                self._earlier_handlers.setdefault(number, signal.signal(number, stop_all) or signal.SIG_DFL)
        try:
            yield
        finally:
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
        """Report the beginning and the end of an outage. Stop after an error that only a person can mend, such as a missing permission."""
        if error and not isinstance(error, Unavailable):
            self._failure = self._failure or error
            return self.stop()
        if bool(error) != self._is_cut_off:
            log.warning(
                "the worker of %s %s", self._queue, f"is still trying: {error}" if error else "has an answer again"
            )
        self._is_cut_off = bool(error)

    async def _take(self, tasks: asyncio.TaskGroup) -> None:
        """Take jobs for the free places. Jobs in a lost reply return when their leases end."""
        while not self._is_stopping:
            if not (count := min(self._concurrency - len(self._jobs), 1024)):
                self._is_woken.clear()
                await self._is_woken.wait()
                continue
            attempts = Attempts(self._client.timeout + TAKE_SECONDS, seconds=TAKE_SECONDS)
            try:
                response = await self._client._cluster.call(
                    "Jobs/Take", encode(self._queue, count, self._lease_ms), attempts
                )
            except LockstepError as error:
                self._note(error)
                continue
            self._note(None)
            for taken in response.messages(1):
                job = _Job(
                    taken.text(1),
                    taken.number(2),
                    taken.text(3),
                    taken.text(4),
                    json.loads(taken.text(5) or "{}"),
                    self._event(),
                    taken.data(6),
                )
                if (
                    self._jobs.setdefault(job.id, job) is job
                ):  # a job whose lease has ended may come again while its handler runs
                    tasks.create_task(self._do(job))
                self._jobs[job.id].attempt = job.attempt

    async def _do(self, job: _Job[E]) -> None:
        handling = asyncio.create_task(self._get_answer(job))
        overdue, keeping = asyncio.create_task(self._is_overdue.wait()), asyncio.create_task(self._keep(job))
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

    async def _keep(self, job: _Job[E]) -> None:
        """A handler that has lost its lease may go on, because its answer can still be the first."""
        lost_attempt = 0
        with contextlib.suppress(LockstepError):  # the report meets the same error
            while True:
                await asyncio.sleep(self._lease_ms / 3000)
                try:
                    if (attempt := job.attempt) != lost_attempt:
                        await self._tell("Renew", job, attempt, self._lease_ms)
                except Refused:
                    if (lost_attempt := attempt) == job.attempt:  # otherwise the job has come to this worker again
                        job.lost.set()

    async def _fail(self, job: _Job[E], why: str) -> None:
        self._release(job)  # if the job comes again before the cluster has answered, its handler must run again
        with contextlib.suppress(Refused):  # the job is no longer this worker's
            await self._tell("Fail", job, job.attempt, _shortened(why, WHY_BYTES))

    async def _answer(self, job: _Job[E], answer: Answer) -> None:
        """A dead letter keeps the whole answer if it can, so that an operator can send the answer again."""
        forms: list[tuple[str | bytes, ...]] = [("", _shortened(repr(answer), DEAD_LETTER_BYTES).encode(), "not taken")]
        with contextlib.suppress(TypeError, ValueError):
            if isinstance(answer, tuple | list):
                forms[:0] = [(checked_name(answer[0]), json_of(answer[1]), why) for why in ("", "not taken")]
            else:
                data = answer.encode() if isinstance(answer, str) else answer or b""
                forms[:0] = [("", "", why, data) for why in ("", "not taken")]
        for form in forms:
            try:
                if why := (await self._tell("Finish", job, *form)).text(1):
                    log.error(
                        "the answer to job %s of %s is a dead letter: %s", job.id, job.address or self._queue, why
                    )
                return
            except (Refused, Invalid, Skipped) as error:
                if isinstance(error, Refused) and error.code == ABSENT:
                    return  # another answer was the first
                log.error(
                    "the cluster does not take the answer to job %s of %s: %s",
                    job.id,
                    job.address or self._queue,
                    error,
                )

    async def _tell(self, method: str, job: _Job[E], *values: str | bytes | int) -> Message:
        """Repeat a call about a job until the cluster has answered, or the time to stop is over."""
        while True:
            try:
                return await self._client._call(f"Jobs/{method}", encode(self._queue, job.id, *values))
            except Unavailable as error:
                if self._is_overdue.is_set():
                    raise
                self._note(error)
            await asyncio.sleep(RETRY_SECONDS)


class Worker(_Worker[threading.Event]):
    """Runs handler(job) on a thread for each job of the queue, at most `concurrency` at a time. The handler returns
    (message, fields) for the job's entity, bytes or a str for a managed machine, or None.
    After an exception or another result, the job is offered again later.
    lease: how many seconds a job stays with this worker if the worker dies. The worker renews it while the handler runs."""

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
        """Work until stop(). Raises an error that would come again, such as Denied.
        signals: on the main thread, SIGTERM and SIGINT call stop(); a second signal gives the jobs back at once."""
        with self._stopped_by_signals(signals):
            _loop.wait(self._run())


class AsyncWorker(_Worker[asyncio.Event]):
    """A Worker whose handlers are tasks of the loop that awaits run(). A handler whose job is given back is also cancelled."""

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
