# SPDX-License-Identifier: Apache-2.0
"""`flood.py ENDPOINTS` overloads the account "slow" through the Python library, until its input ends.

It then repeats every call that may have been applied, and prints how many were. Each of those must have its first reply
again, and a balance of its own."""

import asyncio
import collections
import itertools
import sys

import lockstep
from bank_pb2 import AccountBalance, DepositRequest

CALLERS = 200  # their calls take 4 s together
DEADLINE_SECONDS = 2
REQUEST = DepositRequest(name="slow", cents=1)

client = lockstep.AsyncClient(sys.argv[1])
keys = (f"flood-{number}" for number in itertools.count())
balances = {}  # by key; None after an unknown outcome
outcomes = collections.Counter()


async def deposit(key, seconds):
    result = await client.call("bank.v1.Bank/Deposit", REQUEST, idempotency_key=key, timeout=seconds)
    return AccountBalance.FromString(result.reply).cents


async def keep_calling(stop):
    while not stop.done():
        key = next(keys)
        try:
            balances[key] = await deposit(key, DEADLINE_SECONDS)
            outcomes["applied"] += 1
        except lockstep.OutcomeUnknown:
            balances[key] = None
            outcomes["unknown"] += 1
        except lockstep.Unavailable:
            outcomes["not applied"] += 1


async def keep_repeating(calls):
    for key, first in calls:
        balances[key] = await deposit(key, 60)
        assert first in (None, balances[key]), f"{key} had {first} cents, and now has {balances[key]}"


async def main():
    stop = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    await asyncio.gather(*(keep_calling(stop) for _ in range(CALLERS)))
    print(f"the flood: {dict(outcomes)}", file=sys.stderr)

    calls = iter(list(balances.items()))
    await asyncio.gather(*(keep_repeating(calls) for _ in range(CALLERS)))

    assert sorted(balances.values()) == list(range(1, len(balances) + 1)), "a call was lost or applied twice"
    print(len(balances))


asyncio.run(main())
