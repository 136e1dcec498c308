# SPDX-License-Identifier: Apache-2.0
"""client.py ENDPOINTS - deposits 5 cents exactly once, with nothing but the stubs that protoc generates."""

import pathlib
import sys
import uuid

import grpc

import bank_pb2
import bank_pb2_grpc


def connect(endpoints):
    """gRPC connects to any reachable node, and retries calls that fail with UNAVAILABLE."""
    retries = pathlib.Path(__file__).with_name("retries.json").read_text()
    channel = grpc.insecure_channel(f"ipv4:{endpoints}", [("grpc.service_config", retries)])

    return bank_pb2_grpc.BankStub(channel)


def deposit(bank, name, cents):
    """All attempts have the same key, so the cluster applies only one of them."""
    key = ("idempotency-key", str(uuid.uuid4()))
    return bank.Deposit(bank_pb2.DepositRequest(name=name, cents=cents), metadata=[key]).cents


if __name__ == "__main__":
    stub = connect(sys.argv[1])
    balance = deposit(stub, "ann", 5)
    print("ann has", balance, "cents")
