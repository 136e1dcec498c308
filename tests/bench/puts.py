# SPDX-License-Identifier: Apache-2.0
"""puts.py ENDPOINTS threads|asyncio|bulk IN_FLIGHT SECONDS - sends the writes of load.c through the Python client.

Prints JSON with the throughput, the median latency in milliseconds, and this process's CPU time per write in µs.
"""

import asyncio
import json
import statistics
import sys
import time
from concurrent import futures

import lockstep

KEYS = 10_000
VALUE = "v" * 64
WARM_UP_SECONDS = 0.2


def put(number):
    return f"put small/{number % KEYS:08} {VALUE}"


def timed_commands(end, latencies):
    """Yield commands until `end`, and record how long the caller takes for each."""
    while (sent := time.monotonic()) < end:
        yield put(len(latencies))
        latencies.append(time.monotonic() - sent)


def with_threads(client, in_flight, end, latencies):
    def write(_):
        for command in timed_commands(end, latencies):
            client.propose(command)

    with futures.ThreadPoolExecutor(in_flight) as pool:
        list(pool.map(write, range(in_flight)))


def with_asyncio(client, in_flight, end, latencies):
    async def write():
        for command in timed_commands(end, latencies):
            await client.propose(command)

    async def write_all():
        await asyncio.gather(*(write() for _ in range(in_flight)))

    asyncio.run(write_all())


def in_bulk(client, count, end, latencies):
    while (sent := time.monotonic()) < end:
        client.propose_many(map(put, range(count)))
        latencies += [time.monotonic() - sent] * count


def main():
    endpoints, style, in_flight, seconds = sys.argv[1:]
    client = (lockstep.AsyncClient if style == "asyncio" else lockstep.Client)(endpoints)
    load = {"threads": with_threads, "asyncio": with_asyncio, "bulk": in_bulk}[style]
    load(client, int(in_flight), time.monotonic() + WARM_UP_SECONDS, [])

    latencies = []
    began = time.monotonic()
    cpu_before = time.process_time()
    load(client, int(in_flight), began + float(seconds), latencies)

    figures = {
        "rate": len(latencies) / (time.monotonic() - began),
        "cpu": 1e6 * (time.process_time() - cpu_before) / len(latencies),
        "p50": 1000 * statistics.median(latencies),
    }
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
