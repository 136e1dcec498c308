# SPDX-License-Identifier: Apache-2.0
"""The package's own event loop, on one thread for the whole process. All connections, sessions and watches live on this loop, so
they need no locks, and any thread or other loop may use a client. The thread starts at the first call. A forked process starts its
own loop. Under gevent, the thread is a greenlet."""

import asyncio
import contextlib
import functools
import os
import selectors
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent import futures
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")
SIGNAL_SECONDS = (
    0.25  # A signal that reaches another thread, or comes just before a wait, is handled only when the wait ends.
)

_loops: dict[
    int, asyncio.AbstractEventLoop
] = {}  # by process id; the parent's loop is kept, so that nothing closes its connections
_tasks: set[asyncio.Task[Any]] = set()
_foreign: asyncio.AbstractEventLoop | None = None  # the running loop of other greenlets


@contextlib.contextmanager
def _giving_way() -> Iterator[None]:
    """For the loop's thread, while it blocks. Greenlets share asyncio's running loop, and Django refuses to work if it sees one."""
    global _foreign
    loop = asyncio.get_running_loop()
    asyncio._set_running_loop(_foreign)
    try:
        yield
    finally:
        if not is_ours(loop):  # a greenlet outlives a fork, but must leave the parent's connections alone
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
    """Takes no lock, because a fork could copy it while it is held."""
    if (pid := os.getpid()) not in _loops:
        selector: Any = selectors.DefaultSelector()
        selector.select = _giving_way()(selector.select)
        if _loops.setdefault(pid, loop := asyncio.SelectorEventLoop(selector)) is loop:
            threading.Thread(target=_run, args=[loop], name="lockstep", daemon=True).start()
    return _loops[pid]


def wait(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run the coroutine on the package's loop, and block until it has ended."""
    future = asyncio.run_coroutine_threadsafe(coroutine, get())
    try:
        while threading.current_thread() is threading.main_thread() and not future.done():
            futures.wait([future], SIGNAL_SECONDS)
        return future.result()
    finally:
        future.cancel()  # after a KeyboardInterrupt


def on_loop(function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """The decorated function runs on the package's loop, whichever loop awaits it."""

    @functools.wraps(function)
    async def hop(*arguments: P.args, **options: P.kwargs) -> T:
        if asyncio.get_running_loop() is (loop := get()):
            return await function(*arguments, **options)
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(function(*arguments, **options), loop))

    return hop


def spawn(coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Start a task that nobody needs to hold. asyncio itself keeps only a weak reference."""
    _tasks.add(task := asyncio.create_task(coroutine))
    task.add_done_callback(_tasks.discard)
    return task


async def in_thread(function: Callable[..., T], *arguments: object) -> T:
    """Like asyncio.to_thread(), but without a limit of threads, and the process does not wait for the thread when it exits."""
    future: futures.Future[T] = futures.Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function(*arguments))
        except BaseException as error:  # asyncio would take these three for its own
            future.set_exception(
                RuntimeError(repr(error))
                if isinstance(error, (StopIteration, SystemExit, KeyboardInterrupt))
                else error
            )

    with _giving_way():
        threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(future)
