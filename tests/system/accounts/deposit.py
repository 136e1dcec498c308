# SPDX-License-Identifier: Apache-2.0
"""`deposit.py ENDPOINTS` has the input and output of the clients in examples/service, with the Python library."""

import sys

import lockstep
from bank_pb2 import AccountBalance, DepositRequest

client = lockstep.Client(sys.argv[1], timeout=30)

for line in sys.stdin:
    name, _, key = line.strip().partition(" ")
    try:
        result = client.call("bank.v1.Bank/Deposit", DepositRequest(name=name, cents=5), idempotency_key=key or None)
        print(name, "has", AccountBalance.FromString(result.reply).cents, "cents", flush=True)
    except lockstep.LockstepError as error:
        print(f"{type(error).__name__}: {error}", flush=True)
