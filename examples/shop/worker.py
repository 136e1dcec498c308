# SPDX-License-Identifier: Apache-2.0
"""A worker for the queue `payments`: python3 worker.py [HOST:PORT,...]. Keep work(), and replace pay()."""
import collections
import contextlib
import json
import os
import random
import sys
import time

from lockstep_client import Client, Denied, Error, HandshakeFailed, OutcomeUnknown, Refused, ReplyGone

Job = collections.namedtuple("Job", "id attempt entity message fields")
TROUBLES = (Error, OutcomeUnknown, Refused, ReplyGone)


def pay(job):
    """Do a job. Returns the answer as (message, fields), or None. After an exception the job is tried again later."""
    os.makedirs("ledger", exist_ok=True)
    with contextlib.suppress(FileExistsError):  # this stands for a payment service; see README.md
        os.symlink(str(random.randrange(1, 10**9)), f"ledger/{job.id}")
    payment = os.readlink(f"ledger/{job.id}")
    return ("charged", {"payment": payment}) if job.message == "charge" else None


def take(client, queue, lease_ms):
    """Return the next job, or None."""
    line = client.propose(f'.take {queue} {{"lease_ms":{lease_ms}}}'.encode()).reply.decode()
    if not line:
        return None
    job_id, attempt, entity, message, fields = line.split(" ", 4)
    return Job(job_id, int(attempt), entity, message, json.loads(fields))


def attempt_job(job, handler):
    """Return the command that reports the result."""
    try:
        answer = handler(job)
        return f".done {job.id} {answer[0]} {json.dumps(answer[1])}" if answer else f".done {job.id}"
    except Exception as error:
        return f".fail {job.id} " + json.dumps({"attempt": job.attempt, "why": ascii(error)[:199]})


def work(client, queue, handler, lease_ms=30000):
    """Do jobs for ever. A job that takes longer than lease_ms is offered to another worker, too."""
    while True:
        try:
            if json.loads(client.query(f".queue {queue}".encode()).reply)["waiting"]:  # a query adds nothing to the log
                while job := take(client, queue, lease_ms):
                    command = attempt_job(job, handler)
                    print(job.entity, command, client.propose(command.encode()).reply.decode(), flush=True)
        except (Denied, HandshakeFailed) as error:  # only an operator can help
            sys.exit(str(error))
        except TROUBLES as error:  # a job without an answer is offered again when its lease ends
            print(error, file=sys.stderr)
        time.sleep(0.2)


if __name__ == "__main__":
    endpoints = sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403"
    with contextlib.suppress(KeyboardInterrupt):
        work(Client(endpoints.split(",")), "payments", pay)
