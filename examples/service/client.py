# SPDX-License-Identifier: Apache-2.0
"""client.py ENDPOINTS [-] - deposits 5 cents exactly once for ann, or for each line NAME [KEY] of standard input."""

import sys

import bank_pb2
import bank_pb2_grpc
import channel


def connect(endpoints):
    return bank_pb2_grpc.BankStub(channel.connect(endpoints))


def deposit(bank, name, cents, key=None):
    request = bank_pb2.DepositRequest(name=name, cents=cents)
    return channel.call(bank.Deposit, request, key).cents


if __name__ == "__main__":
    stub = connect(sys.argv[1])
    lines = sys.stdin if sys.argv[2:] == ["-"] else ["ann"]
    exit_code = 0

    for line in lines:
        name, _, key = line.strip().partition(" ")
        try:
            print(name, "has", deposit(stub, name, 5, key), "cents", flush=True)
        except channel.CallError as error:
            outcome = type(error).__name__
            status = error.code().value[0]
            print(f"{outcome}, status {status}, key {error.key}: {error.details()}", flush=True)
            exit_code = 1
    sys.exit(exit_code)
