# SPDX-License-Identifier: Apache-2.0
"""A worker for the queue `payments`: python3 worker.py [HOST:PORT,...]. Keep work(), and replace pay()."""
import collections
import contextlib
import json
import os
import random
import sys
import time

from lockstep_client import Client, Denied, Error, HandshakeFailed, OutcomeUnknown, Refused, ReplyGone, Skipped

Job = collections.namedtuple("Job", "queue id attempt entity message fields")
TROUBLES = (Error, OutcomeUnknown, Refused, ReplyGone)
ABSENT, ANSWER_BYTES_MAX = 1004, 90000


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
    return Job(queue, job_id, int(attempt), entity, message, json.loads(fields))


def tell(client, command):
    """Send a command until the cluster has answered. Returns the reply, or None if the cluster cannot take the command."""
    while len(command) <= ANSWER_BYTES_MAX:
        try:
            return client.propose(command.encode(errors="replace")).reply.decode(errors="replace")
        except (Denied, HandshakeFailed):
            raise
        except ReplyGone:
            return ""
        except Refused as error:
            return str(error) if error.code == ABSENT else None
        except (Error, OutcomeUnknown) as error:  # repeating is safe, because only the first answer to a job counts
            if isinstance(error, Skipped) or "over the limit" in str(error):
                break
            print(error, file=sys.stderr)
            time.sleep(0.2)
    return None


def attempt_job(client, job, handler):
    """Do a job and report the result. Finished work is never reported as failed, because it would be done again."""
    try:
        answer = handler(job)
    except Exception as error:
        command = f".fail {job.queue}/{job.id} " + json.dumps({"attempt": job.attempt, "why": ascii(error)[:199]})
        return command, tell(client, command)
    with contextlib.suppress(TypeError, ValueError, LookupError):
        command = f".done {job.queue}/{job.id} {answer[0]} {json.dumps(answer[1])}" if answer else f".done {job.queue}/{job.id}"
        if (reply := tell(client, command)) is not None:
            return command, reply
    command = f".done {job.queue}/{job.id} (not taken) {ascii(answer)[:900]}"  # no machine can read this, so it is kept as a dead letter
    return command, tell(client, command)


def work(client, queue, handler, lease_ms=30000):
    """Do jobs for ever. A job that takes longer than lease_ms is offered to another worker, too."""
    while True:
        try:
            if json.loads(client.query(f".queue {queue}".encode()).reply)["waiting"]:  # a query adds nothing to the log
                while job := take(client, queue, lease_ms):
                    print(job.entity, *attempt_job(client, job, handler), flush=True)
        except (Denied, HandshakeFailed) as error:  # only an operator can help
            sys.exit(str(error))
        except TROUBLES as error:  # a job without an answer is offered again when its lease ends
            print(error, file=sys.stderr)
        time.sleep(0.2)


if __name__ == "__main__":
    endpoints = sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403"
    with contextlib.suppress(KeyboardInterrupt):
        work(Client(endpoints.split(",")), "payments", pay)
