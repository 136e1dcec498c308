# SPDX-License-Identifier: Apache-2.0
"""The driver of clients/python: driver.py blocking|asyncio.

README.md has the protocol. Each request gets a thread. The main thread runs asyncio's loop, or else the blocking
workers, because only it gets signals.
"""

import asyncio
import dataclasses
import inspect
import itertools
import json
import queue
import sys
import threading
from concurrent import futures

import lockstep
from lockstep import _grpc, _loop

IS_ASYNC = sys.argv[1] == "asyncio"
loop, for_main_thread = asyncio.new_event_loop(), queue.SimpleQueue()
opened, printing = {}, threading.Lock()
output = open(
    1, "w", encoding="ascii"
)  # with PYTHONUNBUFFERED, sys.stdout drops the rest of a write that was interrupted


grpc_calls = 0


def counting(begin):
    def count_and_begin(*arguments):
        global grpc_calls
        grpc_calls += 1
        return begin(*arguments)

    return count_and_begin


_grpc.Connection.begin = counting(_grpc.Connection.begin)


def settled(value):
    return asyncio.run_coroutine_threadsafe(value, loop).result() if inspect.iscoroutine(value) else value


class Work:
    def __init__(self, client, **options):
        self.begun, self.jobs, self.ends = queue.SimpleQueue(), {}, {}
        self.worker = (
            lockstep.AsyncWorker(client, handler=self.handle_async, **options)
            if IS_ASYNC
            else lockstep.Worker(client, handler=lambda job: self.begin(job).result(), **options)
        )

    def begin(self, job):
        end = self.ends[job.id] = futures.Future()
        self.jobs[job.id] = job
        self.begun.put({name: value for name, value in vars(job).items() if name != "lost"})
        return end

    async def handle_async(self, job):
        return await asyncio.wrap_future(self.begin(job))

    def run(self):
        if IS_ASYNC:
            return self.worker.run()
        for_main_thread.put((self.worker, ended := futures.Future()))
        return ended.result()

    def finish(self, job, answer=None, crash=None):
        self.ends[job].set_exception(RuntimeError(crash)) if crash else self.ends[job].set_result(answer)


def op_open(name, endpoints, **options):
    opened[name] = (lockstep.AsyncClient if IS_ASYNC else lockstep.Client)(endpoints, **options)


def outcome_of(found):
    if isinstance(found, Exception):
        return type(found).__name__
    return found.answer if isinstance(found, lockstep.Reply) else found.reply


def op_propose_many(client, **options):
    try:
        outcomes = settled(client.propose_many(**options))
    except lockstep.BulkError as error:
        outcomes = error.outcomes
    return [outcome_of(outcome) for outcome in outcomes]


def together(client, method, calls):
    """Only on the package's own loop is it certain that the calls begin in the same iteration."""

    async def call_all():
        function = getattr(client if IS_ASYNC else client._async, method)
        return await asyncio.gather(*(function(**call) for call in calls), return_exceptions=True)

    return [outcome_of(outcome) for outcome in _loop.wait(call_all())]


def op_ask_together(client, address, messages):
    return together(client, "ask", [{"address": address, "message": message} for message in messages])


def op_call(client, request, **options):
    result = settled(client.call(request=bytes.fromhex(request), **options))
    return {"reply": result.reply.hex(), "position": result.position}


def op_call_together(client, method, requests):
    return together(client, "call", [{"method": method, "request": bytes.fromhex(request)} for request in requests])


def op_query(client, after=None, **options):
    return client.query(after=after and lockstep.Result(b"", position=0, **after), **options)


def op_list(client, type, limit=None, **options):
    async def collect():
        return [entity async for entity in listing][:limit]

    listing = client.list(type, from_=options.pop("from", None), **options)
    return collect() if IS_ASYNC else list(itertools.islice(listing, limit))


def op_watch(client, name, target, resume=None):
    opened[name] = settled(client.watch(target, start=resume and opened[resume].bookmark))


def op_watch_events(client, name, position=None, **options):
    opened[name] = settled(client.watch_events(start=position and lockstep.Bookmark(0, position), **options))


OPS = {
    "open": op_open,
    "grpc_calls": lambda: grpc_calls,
    "call": op_call,
    "query": op_query,
    "list": op_list,
    "watch": op_watch,
    "watch_events": op_watch_events,
    "close": lambda client: client.close(),
    "propose": lambda client, **options: client.propose(**options),
    "propose_many": op_propose_many,
    "propose_together": lambda client, calls: together(client, "propose", calls),
    "query_together": lambda client, calls: together(client, "query", calls),
    "call_together": op_call_together,
    "ask_together": op_ask_together,
    "ask": lambda client, **options: client.ask(**options),
    "read": lambda client, **options: client.read(**options),
    "show": lambda client, **options: client.show(**options),
    "next": lambda watch: watch.next() if IS_ASYNC else next(watch, None),
    "unwatch": lambda watch: watch.close(),
    "work": lambda name, **_: opened[name].run(),
    "next_job": lambda worker: worker.begun.get(),
    "finish": lambda worker, **options: worker.finish(**options),
    "finish_together": lambda worker, answers: [worker.finish(*pair) for pair in answers.items()] and None,
    "lost": lambda worker, job: settled(worker.jobs[job].lost.wait()) and None,
    "stop": lambda worker, **options: worker.worker.stop(**options),
}


def serve(id, op, **arguments):
    try:
        response = {"result": settled(OPS[op](**arguments))}
    except Exception as error:
        response = {"error": type(error).__name__, "text": str(error), **vars(error)}
        if isinstance(error, lockstep.OutcomeUnknown):
            response |= {"idempotency_key": error.idempotency_key, "retryable": error.retryable}
    line = json.dumps(
        {"id": id, **response},
        default=lambda value: value.decode() if isinstance(value, bytes) else dataclasses.asdict(value),
    )
    with printing:
        print(line, file=output, flush=True)


def read_requests():
    for request in map(json.loads, sys.stdin):
        request |= {kind: opened[request[kind]] for kind in ("client", "watch", "worker") if kind in request}
        if request["op"] == "work":
            opened[request["name"]] = Work(
                **{name: request[name] for name in ("client", "queue", "concurrency", "lease")}
            )
        threading.Thread(target=serve, kwargs=request, daemon=True).start()
    loop.call_soon_threadsafe(loop.stop)
    for_main_thread.put(None)


threading.Thread(target=read_requests, daemon=True).start()
if IS_ASYNC:
    loop.run_forever()
for worker, ended in iter(for_main_thread.get, None):
    try:
        ended.set_result(worker.run())
    except lockstep.LockstepError as error:
        ended.set_exception(error)
