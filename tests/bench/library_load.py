# SPDX-License-Identifier: Apache-2.0
"""library_load.py query|call|work COUNT CONCURRENCY - the Python library's load for features_clients.py."""

import asyncio
import sys
from collections.abc import Awaitable, Callable

import lockstep

ROW = b"\x0a\x03key\x12\x40" + b"x" * 64  # a catalog.v1.Row


async def repeat(request: Callable[[], Awaitable[object]], count: int, concurrency: int) -> None:
    numbers = iter(range(count))

    async def take_turns() -> None:
        for _ in numbers:
            await request()

    await asyncio.gather(*(take_turns() for _ in range(concurrency)))


async def work(client: lockstep.AsyncClient, count: int, concurrency: int) -> None:
    async def handle(_: object) -> str:
        nonlocal count
        count -= 1
        if count == 0:
            worker.stop()
        return "done"

    worker = lockstep.AsyncWorker(client, "mail", handle, concurrency=concurrency)
    await worker.run()


async def main(mode: str, count: int, concurrency: int) -> None:
    async with lockstep.AsyncClient() as client:
        if mode == "query":
            await repeat(lambda: client.query("get key"), count, concurrency)
        elif mode == "call":
            await repeat(lambda: client.call("catalog.v1.Catalog/Put", ROW), count, concurrency)
        else:
            await work(client, count, concurrency)


asyncio.run(main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
