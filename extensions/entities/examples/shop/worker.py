# SPDX-License-Identifier: Apache-2.0
"""A worker for the queue `payments`: python3 worker.py [HOST:PORT,...]"""

import contextlib
import os
import random
import sys

import lockstep


def pay(job: lockstep.Job) -> lockstep.Answer:
    """Process one job. If this raises an exception, the job is retried later."""
    # The ledger simulates a payment service. If a job runs twice, the link exists, and the first payment is reused.
    os.makedirs("ledger", exist_ok=True)
    with contextlib.suppress(FileExistsError):
        os.symlink(str(random.randrange(1, 10**9)), f"ledger/{job.id}")

    payment = int(os.readlink(f"ledger/{job.id}"))
    print(job.address, job.message, payment, flush=True)
    return ("charged", {"payment": payment}) if job.message == "charge" else None


if __name__ == "__main__":
    with lockstep.Client(sys.argv[1] if len(sys.argv) > 1 else None) as client:
        lockstep.Worker(client, "payments", pay).run()
