# SPDX-License-Identifier: Apache-2.0
"""Rows of `./dev bench features`: moving from etcd, and back. The CPU time of an import includes etcd's."""

import contextlib
import hashlib

from workbench import Row, Scenario, Workbench

from harness import etcd

TRANSACTION_KEYS = 128  # etcd's default limit
ETCD_FLAGS = ["--heartbeat-interval=50", "--election-timeout=500", "--unsafe-no-fsync"]


def key_of(number: int) -> bytes:
    """Like the keys of Kubernetes, these form dense clusters with long common prefixes."""
    kind = ("pods", "secrets", "events", "leases")[number % 4]
    suffix = hashlib.sha256(b"%d" % number).hexdigest()[:10]
    return f"/registry/{kind}/team-{number % 37}/service-{number % 11}-{suffix}".encode()


def put_keys(endpoint: str, count: int) -> None:
    with contextlib.closing(etcd.Client(endpoint)) as client:
        for first in range(0, count, TRANSACTION_KEYS):
            numbers = range(first, min(first + TRANSACTION_KEYS, count))
            puts = [{"request_put": {"key": key_of(number), "value": b"%0100d" % number}} for number in numbers]
            client.call("KV/Txn", success=puts)


def prepare_import(bench: Workbench) -> None:
    source = bench.enter_context(contextlib.closing(etcd.Etcd(bench.directory / "etcd", flags=ETCD_FLAGS)))
    put_keys(source.endpoint, bench.count)
    bench.environment["ETCD"] = source.endpoint
    bench.start("etcd-api")


def prepare_export(bench: Workbench) -> None:
    bench.start("etcd-api")
    put_keys(bench.node.client_endpoint, bench.count)


SCENARIOS = [
    Scenario(
        100_000, prepare_import, [Row("`import etcd`", "key", "lockstep import etcd --from $ETCD", prints_items=False)]
    ),
    Scenario(
        100_000, prepare_export, [Row("`export etcd`", "key", "lockstep export etcd --to file", prints_items=False)]
    ),
]
