# SPDX-License-Identifier: Apache-2.0
"""The package's own event loop, on one thread for the whole process. All connections, sessions and watches live on this loop, so
they need no locks, and any thread or other loop may use a client. grpc.aio also needs that: it reports errors if two loops use it,
and can hang once its loop has ended. The thread starts at the first call, so a program may fork before that."""
import asyncio
import functools
import os
import threading
from collections.abc import Callable, Coroutine
from concurrent import futures
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")
SIGNAL_SECONDS = 0.25  # A signal that reaches another thread, or comes just before a wait, is handled only when the wait ends.

_lock = threading.Lock()
_loop: asyncio.AbstractEventLoop | None = None
_pid = 0  # of the process that has the loop's thread
_tasks: set[asyncio.Task[Any]] = set()


def is_running() -> bool:
    return _pid == os.getpid()


def get() -> asyncio.AbstractEventLoop:
    global _loop, _pid
    with _lock:
        if _loop is None:
            _loop, _pid = asyncio.SelectorEventLoop(), os.getpid()
            threading.Thread(target=_loop.run_forever, name="lockstep", daemon=True).start()
    if not is_running():
        raise RuntimeError("lockstep was used before this process was forked, which gRPC does not survive; fork first, or use spawn")
    return _loop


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
    task = asyncio.create_task(coroutine)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


async def in_thread(function: Callable[[], T]) -> T:
    """Like asyncio.to_thread(), but without a limit of threads, and the process does not wait for the thread when it exits."""
    future: futures.Future[T] = futures.Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function())
        except (StopIteration, SystemExit, KeyboardInterrupt) as error:  # asyncio would take these for its own
            future.set_exception(RuntimeError(repr(error)))
        except BaseException as error:
            future.set_exception(error)
    threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(future)
