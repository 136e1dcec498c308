# SPDX-License-Identifier: Apache-2.0
"""Workers: they take the jobs of a queue, run a handler for each, and send the handler's answer.
A worker outlives every outage. It keeps an answer until the cluster has taken it, which is safe because only the first answer
counts (Y17). A job whose handler has succeeded is never reported as failed, because it would run again: an answer that the cluster
cannot take becomes a dead letter. An idle worker only reads, so the log does not grow."""
import abc
import asyncio
import contextlib
import inspect
import json
import logging
import signal
import threading
import time
import urllib.parse
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, ClassVar, Generic, TypeVar

from . import _entities, _loop
from ._blocking import Client
from ._client import AsyncClient
from ._entities import ABSENT, Fields
from ._errors import Invalid, LockstepError, OutcomeUnknown, Refused, ReplyGone, Skipped, Unavailable

Answer = tuple[str, Fields] | None  # a message for the job's entity, with its fields
SHARD_SECONDS = 2.0  # for the answer of one of several shards; longer than an election
LOOK_SECONDS = 1.0  # the queue's event only brings the next look forward, so a missed event loses no job
RETRY_SECONDS = 0.2
GRACE_SECONDS = 25.0
WHY_BYTES_MAX = 199
DEAD_LETTER_BYTES = 640  # fits into the lowest limits.command

log = logging.getLogger("lockstep")


@dataclass
class _Job:
    id: str
    attempt: int
    address: str
    message: str
    fields: dict[str, Any]


@dataclass
class Job(_Job):
    """`id` is the same in every attempt. `address` is the entity that asks. `lost` is set when the worker no longer has the job."""
    lost: threading.Event = field(default_factory=threading.Event, repr=False)


@dataclass
class AsyncJob(_Job):
    """`id` is the same in every attempt. `address` is the entity that asks. `lost` is set when the worker no longer has the job."""
    lost: asyncio.Event = field(default_factory=asyncio.Event, repr=False)


J = TypeVar("J", Job, AsyncJob)


def _shortened(text: str, bytes_max: int) -> str:
    return text.replace("\0", "?").encode(errors="replace")[:bytes_max].decode(errors="ignore")


class _Worker(abc.ABC, Generic[J]):
    """All but stop() runs on one event loop."""
    _signalled: ClassVar[set["_Worker[Any]"]] = set()  # a signal has one handler, but the main thread may run several workers
    _earlier_handlers: ClassVar[dict[int, Any]] = {}

    def __init__(self, client: AsyncClient, queue: str, job_class: type[J], concurrency: int, lease: float) -> None:
        if concurrency < 1 or not 1 <= lease <= 86400:
            raise ValueError("a worker needs a concurrency of 1 or more, and a lease of 1 second to 24 hours")
        self._client, self._queue = client, _entities.write_name(queue)
        self._concurrency, self._lease_ms = concurrency, int(lease * 1000)
        self._job_class: type[J] = job_class
        self._jobs: dict[str, J] = {}  # by id, until their answers are taken or their handlers have failed
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_stopping = False
        self._is_woken, self._is_overdue = asyncio.Event(), asyncio.Event()
        self._is_cut_off = False
        self._turn = 0
        self._avoided_until: dict[int, float] = {}  # a shard that does not answer must not hold up the jobs of others
        self._failure: LockstepError | None = None

    def stop(self, grace: float = GRACE_SECONDS) -> None:
        """Take no more jobs, and let run() return when the running jobs are reported. Jobs that still run after `grace` seconds
        are given back to the queue. Returns at once; any thread and any signal handler may call this."""
        self._is_stopping = True
        if loop := self._loop:
            loop.call_soon_threadsafe(self._is_woken.set)
            loop.call_soon_threadsafe(loop.call_later, grace, self._is_overdue.set)

    @abc.abstractmethod
    async def _handle(self, job: J) -> Answer:
        """Run the user's handler."""

    @contextlib.contextmanager
    def _stopped_by_signals(self, is_wanted: bool) -> Iterator[None]:
        def stop_all(*_: object) -> None:
            for worker in self._signalled:
                worker.stop(0 if worker._is_stopping else GRACE_SECONDS)
        if not is_wanted or threading.current_thread() is not threading.main_thread():
            yield
            return
        self._signalled.add(self)
        for number in (signal.SIGINT, signal.SIGTERM):
            self._earlier_handlers.setdefault(number, signal.signal(number, stop_all) or signal.SIG_DFL)
        try:
            yield
        finally:
            self._signalled.remove(self)
            while self._earlier_handlers and not self._signalled:
                signal.signal(*self._earlier_handlers.popitem())

    async def _run(self) -> None:
        self._loop = asyncio.get_running_loop()
        watching = asyncio.create_task(self._watch_queue())
        try:
            async with asyncio.TaskGroup() as tasks:
                while not self._is_stopping:
                    self._is_woken.clear()
                    async for job in self._take():
                        tasks.create_task(self._do(job))
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(LOOK_SECONDS):
                            await self._is_woken.wait()
        finally:
            watching.cancel()
            self._loop = None
        if self._failure:
            raise self._failure

    def _give_up(self, error: LockstepError) -> None:
        """After an error that only a person can mend, such as a missing permission."""
        self._failure = self._failure or error
        self.stop()

    def _note_outage(self, error: LockstepError | None) -> None:
        if error and not self._is_cut_off:
            log.warning("the worker of %s is still trying: %s", self._queue, error)
        elif not error and self._is_cut_off:
            log.warning("the worker of %s has an answer again", self._queue)
        self._is_cut_off = error is not None

    # --- taking jobs ---

    async def _watch_queue(self) -> None:
        while True:
            with contextlib.suppress(LockstepError):  # a look meets the same error, and reports it
                async with await self._client.watch_events(f".queue/{self._queue}", exact=True) as watch:
                    self._is_woken.set()
                    async for _ in watch:
                        self._is_woken.set()
            await asyncio.sleep(LOOK_SECONDS)

    async def _take(self) -> AsyncIterator[J]:
        """Take jobs for the free places. Each look begins at another shard. The watch of the queue keeps the list of shards."""
        numbers = self._client._shards.numbers()
        self._avoided_until = {shard: until for shard, until in self._avoided_until.items() if shard in numbers}
        self._turn = (self._turn + 1) % len(numbers)
        for shard in numbers[self._turn:] + numbers[:self._turn]:
            if len(numbers) == 1 or time.monotonic() >= self._avoided_until.get(shard, 0):
                for job in await self._take_from(shard):
                    yield job

    async def _take_from(self, shard: int) -> list[J]:
        """Jobs in a lost reply return when their leases end."""
        shards, seconds = self._client._shards, self._client.timeout
        try:
            if len(self._jobs) == self._concurrency:
                return []
            queue = await shards.query(f".queue {self._queue}".encode(), "linearizable", 0, None, min(seconds, SHARD_SECONDS) if shard else seconds, shard)
            waiting = json.loads(queue.reply)["waiting"]
            if self._avoided_until.keys() <= {shard}:
                self._note_outage(None)
            self._avoided_until.pop(shard, None)
            if waiting == 0 or self._is_stopping:
                return []
            wanted = {"count": min(self._concurrency - len(self._jobs), 1024), "lease_ms": self._lease_ms}
            lines = _entities.read_lines((await shards.propose(f".take {self._queue} {json.dumps(wanted)}".encode(), None, seconds, shard)).reply)
        except (Unavailable, OutcomeUnknown, ReplyGone) as error:
            self._avoided_until[shard] = time.monotonic() + 2 * SHARD_SECONDS
            self._note_outage(error)
            return []
        except LockstepError as error:
            self._give_up(error)
            return []
        if lines:
            self._is_woken.set()  # no event comes for a queue that still has waiting jobs
        return [job for line in lines if (job := self._admit(line))]

    def _admit(self, line: str) -> J | None:
        """A job whose lease has ended may come to the worker that still has it. Its handler must not run a second time."""
        job_id, attempt, address, message, fields = line.split(" ", 4)
        if job_id in self._jobs:
            self._jobs[job_id].attempt = int(attempt)
            return None
        self._jobs[job_id] = self._job_class(job_id, int(attempt), urllib.parse.unquote(address), message, json.loads(fields))
        return self._jobs[job_id]

    # --- doing a job ---

    async def _do(self, job: J) -> None:
        handling = asyncio.create_task(self._get_answer(job))
        overdue, keeping = asyncio.create_task(self._is_overdue.wait()), asyncio.create_task(self._keep(job))
        try:
            await asyncio.wait([handling, overdue], return_when=asyncio.FIRST_COMPLETED)
            keeping.cancel()
            await self._report(job, handling)
        except (Unavailable, OutcomeUnknown) as error:
            log.error("job %s of %s is not reported, and will run again: %s", job.id, job.address, error)
        except LockstepError as error:
            self._give_up(error)
        finally:
            for task in (handling, overdue, keeping):
                task.cancel()
            self._release(job)

    def _release(self, job: J) -> None:
        if self._jobs.get(job.id) is job:
            del self._jobs[job.id]
            self._is_woken.set()

    async def _get_answer(self, job: J) -> Answer:
        match answer := await self._handle(job):
            case None | (str(), _):
                return answer
        raise TypeError(f"a handler returns (message, fields) or None, and not {answer!r}")

    async def _keep(self, job: J) -> None:
        """A handler that has lost its lease may go on, because its answer can still be the first."""
        lost_attempt = 0
        while True:
            await asyncio.sleep(self._lease_ms / 3000)
            if (attempt := job.attempt) == lost_attempt:
                continue
            try:
                await self._tell(f".keep {self._queue}/{job.id} " + json.dumps({"attempt": attempt, "lease_ms": self._lease_ms}))
            except Refused:
                lost_attempt = attempt
                if job.attempt == attempt:  # else the job has come to this worker again
                    job.lost.set()
            except LockstepError:
                return  # the report meets the same error

    async def _report(self, job: J, handling: "asyncio.Task[Answer]") -> None:
        if not handling.done() or handling.cancelled():
            job.lost.set()
            handling.cancel()
            await self._fail(job, "the worker was stopped")
        elif error := handling.exception():
            log.error("job %s of %s has failed", job.id, job.address, exc_info=error)
            await self._fail(job, f"{type(error).__name__}: {error}")
        elif handling.result() is None and job.lost.is_set():
            await self._fail(job, "the handler gave up after it had lost the lease")
        else:
            await self._answer(job, handling.result())

    async def _fail(self, job: J, why: str) -> None:
        self._release(job)  # if the job comes again before the cluster has answered, its handler must run again
        fields = _entities.write_fields({"attempt": job.attempt, "why": _shortened(why, WHY_BYTES_MAX)})
        with contextlib.suppress(Refused):  # the job is no longer this worker's
            await self._tell(f".fail {self._queue}/{job.id} {fields}")

    async def _answer(self, job: J, answer: Answer) -> None:
        """A text after a remark in brackets becomes a dead letter. If that text is a message, an operator can send it again."""
        texts = [f"(not taken) {_shortened(repr(answer), DEAD_LETTER_BYTES)}"]
        with contextlib.suppress(TypeError, ValueError):
            message, fields = answer or ("", None)
            text = "" if answer is None else f"{_entities.write_name(message)} {_entities.write_fields(fields)}"
            texts[:0] = [text, f"(not taken) {text}"]
        for text in texts:
            try:
                if why := await self._tell(f".done {self._queue}/{job.id} {text}"):
                    log.error("the answer to job %s of %s is a dead letter: %s", job.id, job.address, why)
                return
            except (Refused, Invalid, Skipped) as error:
                if isinstance(error, Refused) and error.code == ABSENT:
                    return  # another answer was the first
                log.error("the cluster does not take the answer to job %s of %s: %s", job.id, job.address, error)

    async def _tell(self, command: str) -> str:
        """Repeat a command about a job until the cluster has answered, or the time to stop is over."""
        while True:
            try:
                return (await self._client.propose(command)).reply.decode(errors="replace")
            except ReplyGone:
                return ""
            except (Unavailable, OutcomeUnknown) as error:
                if self._is_overdue.is_set():
                    raise
                self._note_outage(error)
            await asyncio.sleep(RETRY_SECONDS)


class Worker(_Worker[Job]):
    """Runs handler(job) on a thread for each job of the queue, at most `concurrency` at a time. The handler returns
    (message, fields) for the job's entity, or None. After an exception or another result, the job is offered again later.
    lease: how many seconds a job stays with this worker if the worker dies. The worker renews it while the handler runs."""

    def __init__(self, client: Client, queue: str, handler: Callable[[Job], Answer], *, concurrency: int = 16, lease: float = 30.0) -> None:
        if inspect.iscoroutinefunction(handler):
            raise TypeError("an `async def` handler needs an AsyncWorker")
        super().__init__(client._async, queue, Job, concurrency, lease)
        self._handler = handler

    def run(self, *, signals: bool = True) -> None:
        """Work until stop(). Raises an error that would come again, such as Denied.
        signals: on the main thread, SIGTERM and SIGINT call stop(); a second signal gives the jobs back at once."""
        with self._stopped_by_signals(signals):
            _loop.wait(self._run())

    async def _handle(self, job: Job) -> Answer:
        return await _loop.in_thread(lambda: self._handler(job))


class AsyncWorker(_Worker[AsyncJob]):
    """A Worker whose handlers are tasks of the loop that awaits run(). A handler whose job is given back is also cancelled."""

    def __init__(self, client: AsyncClient, queue: str, handler: Callable[[AsyncJob], Awaitable[Answer]], *, concurrency: int = 16,
                 lease: float = 30.0) -> None:
        super().__init__(client, queue, AsyncJob, concurrency, lease)
        self._handler = handler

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

    async def _handle(self, job: AsyncJob) -> Answer:
        return await self._handler(job)
