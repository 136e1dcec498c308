# SPDX-License-Identifier: Apache-2.0
"""client.py ENDPOINTS [-] - deposits 5 cents exactly once for ann, or for each name on standard input."""

import sys

import bank_pb2
import bank_pb2_grpc
import channel


def connect(endpoints):
    return bank_pb2_grpc.BankStub(channel.connect(endpoints))


def deposit(bank, name, cents):
    request = bank_pb2.DepositRequest(name=name, cents=cents)
    return channel.call(bank.Deposit, request).cents


if __name__ == "__main__":
    stub = connect(sys.argv[1])
    names = map(str.strip, sys.stdin) if sys.argv[2:] == ["-"] else ["ann"]

    for name in names:
        print(name, "has", deposit(stub, name, 5), "cents", flush=True)
