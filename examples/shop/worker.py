# SPDX-License-Identifier: Apache-2.0
"""A worker for the queue `payments`: python3 worker.py [HOST:PORT,...]"""

import contextlib
import os
import random
import sys

import lockstep


def pay(job: lockstep.Job) -> lockstep.Answer:
    """After an exception the job is tried again later."""
    os.makedirs("ledger", exist_ok=True)
    with contextlib.suppress(FileExistsError):  # this stands for a payment service; see README.md
        os.symlink(str(random.randrange(1, 10**9)), f"ledger/{job.id}")
    payment = int(os.readlink(f"ledger/{job.id}"))
    print(job.address, job.message, payment, flush=True)
    return ("charged", {"payment": payment}) if job.message == "charge" else None


if __name__ == "__main__":
    with lockstep.Client(sys.argv[1] if len(sys.argv) > 1 else None) as client:
        lockstep.Worker(client, "payments", pay).run()
