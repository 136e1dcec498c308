# SPDX-License-Identifier: Apache-2.0
"""The package's own event loop, which runs on one thread per process.

All connections, sessions and watches live on this loop, so they need no locks, and any thread or other loop may use a
client. The thread starts at the first call. A forked process starts its own. Under gevent, the thread is a greenlet.
"""

import asyncio
import collections
import contextlib
import functools
import os
import selectors
import threading
import weakref
from collections.abc import Callable, Coroutine
from concurrent import futures
from typing import Any, Generic, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

# A signal that reaches another thread, or arrives just before a wait, is handled only when the wait ends.
SIGNAL_SECONDS = 0.25

# By process id. A child keeps its parent's loop, so that garbage collection does not close the parent's connections.
_loops: dict[int, asyncio.AbstractEventLoop] = {}
_tasks: set[asyncio.Task[Any]] = set()
_foreign: asyncio.AbstractEventLoop | None = None  # the running loop of other greenlets


def _giving_way(blocking: Callable[..., T], *arguments: object) -> T:
    """Hide this loop while its thread blocks in the function.

    Under gevent, all greenlets share asyncio's notion of the running loop, and Django rejects synchronous calls if it
    sees one.
    """
    global _foreign
    loop = asyncio.get_running_loop()
    asyncio._set_running_loop(_foreign)
    try:
        return blocking(*arguments)
    finally:
        # Unlike a thread, a greenlet survives a fork. Block it forever, because its connections are the parent's.
        if not is_ours(loop):
            threading.Event().wait()

        _foreign = asyncio._get_running_loop()
        asyncio._set_running_loop(loop)


def _run(loop: asyncio.AbstractEventLoop) -> None:
    global _foreign
    _foreign = asyncio._get_running_loop()
    asyncio._set_running_loop(None)
    loop.run_forever()


def is_ours(loop: asyncio.AbstractEventLoop) -> bool:
    return _loops.get(os.getpid()) is loop


def get() -> asyncio.AbstractEventLoop:
    """Return this process's loop, and start it if necessary."""
    pid = os.getpid()
    if pid not in _loops:
        selector: Any = selectors.DefaultSelector()
        selector.select = functools.partial(_giving_way, selector.select)
        loop = asyncio.SelectorEventLoop(selector)

        # Threads may race here. setdefault() picks one winner without a lock, which a fork could copy while held.
        if _loops.setdefault(pid, loop) is loop:
            threading.Thread(target=_run, args=[loop], name="lockstep", daemon=True).start()
    return _loops[pid]


class _Mailbox:
    """Like call_soon_threadsafe(), but callbacks that wait together share one wake-up.

    A wake-up is a system call, which hands the GIL to the other thread. With one for each request, the threads would
    take turns, and concurrent commands would rarely meet in a batch.
    """

    def __init__(self) -> None:
        self._callbacks: collections.deque[Callable[[], object]] = collections.deque()
        self._is_due = False

    def post(self, loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
        self._callbacks.append(callback)
        if self._is_due:
            return

        try:
            self._is_due = True
            loop.call_soon_threadsafe(self._deliver)
        except BaseException:
            # A signal handler has raised an exception, but other threads rely on this wake-up.
            loop.call_soon_threadsafe(self._deliver)
            raise

    def _deliver(self) -> None:
        self._is_due = False
        while self._callbacks:
            self._callbacks.popleft()()


_mailboxes: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Mailbox] = weakref.WeakKeyDictionary()


def _post(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Run the callback on the loop, after those that were posted earlier. Any thread may call this."""
    mailbox = _mailboxes.get(loop) or _mailboxes.setdefault(loop, _Mailbox())
    mailbox.post(loop, callback)


class _RemoteTask(Generic[T]):
    """A task on the package's loop that another thread waits for. start(), cancel() and on_done() run on the loop."""

    def __init__(self, coroutine: Coroutine[Any, Any, T], on_done: Callable[[], object]) -> None:
        self._coroutine = coroutine
        self._on_done = on_done
        self._task: asyncio.Task[None] | None = None
        self._error: BaseException | None = None
        self._result: T

    def start(self) -> None:
        self._task = asyncio.create_task(self._run())

    def cancel(self) -> None:
        # A task that is cancelled before its first step never awaits the coroutine.
        if self._task and self._task.cancel():
            self._task.add_done_callback(lambda _: self._coroutine.close())

    def result(self) -> T:
        if self._error is not None:
            raise self._error
        return self._result

    async def _run(self) -> None:
        """A done callback would do the same, but costs another step of the loop."""
        try:
            self._result = await self._coroutine
        except BaseException as error:
            self._error = error
        self._on_done()


def wait(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run the coroutine on the package's loop, and block until it has ended."""
    loop = get()
    handles_signals = threading.current_thread() is threading.main_thread()
    seconds = SIGNAL_SECONDS if handles_signals else -1  # -1 means no timeout

    # A bare lock is much cheaper than a future or an event.
    running = threading.Lock()
    running.acquire()
    task = _RemoteTask(coroutine, running.release)

    try:
        _post(loop, task.start)
        while not running.acquire(timeout=seconds):
            pass
    except BaseException:  # such as KeyboardInterrupt
        _post(loop, task.cancel)
        raise
    return task.result()


async def _await_from_other_loop(coroutine: Coroutine[Any, Any, T], loop: asyncio.AbstractEventLoop) -> T:
    caller = asyncio.get_running_loop()
    done = caller.create_future()

    def wake() -> None:
        if not done.cancelled():
            done.set_result(None)

    def notify() -> None:
        if not done.cancelled():
            with contextlib.suppress(RuntimeError):  # the caller's loop is closed
                _post(caller, wake)

    task = _RemoteTask(coroutine, notify)
    try:
        _post(loop, task.start)
        await done
    except BaseException:
        _post(loop, task.cancel)
        raise
    return task.result()


def on_loop(function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """The decorated function runs on the package's loop, whichever loop awaits it."""

    @functools.wraps(function)
    async def hop(*arguments: P.args, **options: P.kwargs) -> T:
        loop = get()
        if asyncio.get_running_loop() is loop:
            return await function(*arguments, **options)
        return await _await_from_other_loop(function(*arguments, **options), loop)

    return hop


def spawn(coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Start a task, and keep it alive until it ends. asyncio itself holds only a weak reference."""
    task = asyncio.create_task(coroutine)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


async def in_thread(function: Callable[..., T], *arguments: object) -> T:
    """Like asyncio.to_thread(), but on a new daemon thread: there is no pool to exhaust, and exit is not delayed."""
    future: futures.Future[T] = futures.Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function(*arguments))
        except (StopIteration, SystemExit, KeyboardInterrupt) as error:
            # asyncio would treat these as its own control flow.
            future.set_exception(RuntimeError(repr(error)))
        except BaseException as error:
            future.set_exception(error)

    # start() blocks, which lets other greenlets run.
    _giving_way(threading.Thread(target=run, daemon=True).start)
    return await asyncio.wrap_future(future)
