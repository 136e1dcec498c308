# SPDX-License-Identifier: Apache-2.0
"""The package's own event loop, which runs on one thread per process.

All connections, sessions and watches live on this loop, so they need no locks, and any thread or other loop may use a
client. The thread starts at the first call. A forked process starts its own. Under gevent, the thread is a greenlet.
"""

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

# A signal that reaches another thread, or arrives just before a wait, is handled only when the wait ends.
SIGNAL_SECONDS = 0.25

# By process id. A child keeps its parent's loop, so that garbage collection does not close the parent's connections.
_loops: dict[int, asyncio.AbstractEventLoop] = {}
_tasks: set[asyncio.Task[Any]] = set()
_foreign: asyncio.AbstractEventLoop | None = None  # the running loop of other greenlets


@contextlib.contextmanager
def _giving_way() -> Iterator[None]:
    """Hide this loop while its thread blocks.

    Under gevent, all greenlets share asyncio's notion of the running loop, and Django rejects synchronous calls if it
    sees one.
    """
    global _foreign
    loop = asyncio.get_running_loop()
    asyncio._set_running_loop(_foreign)
    try:
        yield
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
        selector.select = _giving_way()(selector.select)
        loop = asyncio.SelectorEventLoop(selector)

        # Threads may race here. setdefault() picks one winner without a lock, which a fork could copy while held.
        if _loops.setdefault(pid, loop) is loop:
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
        loop = get()
        if asyncio.get_running_loop() is loop:
            return await function(*arguments, **options)
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(function(*arguments, **options), loop))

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
    with _giving_way():
        threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(future)
