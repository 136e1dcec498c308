# SPDX-License-Identifier: Apache-2.0
"""The rows of `./dev bench etcd --troubles`, which provoke the troubles of etcd's operators.

Each function takes Servers, and returns figures.
"""

import concurrent.futures
import os
import time

import grpc

from servers import etcd, until

SECONDS = 120  # for any call
LISTS, PAGE_KEYS = 4, 10_000  # the page of a Kubernetes API server that starts
QUOTA_VALUES = 256  # so many values fill the quota


def prefix(name):
    return {"key": name + b"/", "range_end": name + b"0"}


def defragment(servers):
    for client in servers.clients:
        client.call("Maintenance/Defragment", SECONDS)


def compact(servers):
    servers.compact(physical=True)


def disarm(servers):
    for alarm in servers.clients[0].call("Maintenance/Alarm", SECONDS).alarms:
        servers.clients[0].call(
            "Maintenance/Alarm", SECONDS, action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm
        )


def measure_deletion(servers, rest_seconds):
    def counted_mib():
        return servers.clients[0].call("Maintenance/Status", SECONDS).dbSize / 2**20

    servers.clients[0].call("KV/DeleteRange", SECONDS, **prefix(b"deleted"))
    servers.clients[0].call("KV/Put", SECONDS, key=b"k")  # a compaction keeps the changes of its own revision
    compact(servers)
    time.sleep(rest_seconds)
    figures = {
        "MiB that count towards the quota": counted_mib(),
        "MiB on a member's disk": servers.disk_mib_per_member(),
    }
    with etcd.Probe(servers.members) as probe:
        defragment(servers)
    return {
        **figures,
        "slowest call during Defragment, ms": max(probe.most["read"], probe.most["write"]) * 1e3,
        "MiB that count after Defragment": counted_mib(),
    }


def count_refused(servers, keys, quota):
    """Put a value at each key."""
    refused = 0
    for key in keys:
        try:
            servers.clients[0].call("KV/Put", SECONDS, key=key, value=os.urandom(quota // QUOTA_VALUES))
        except grpc.RpcError as error:
            assert "database space exceeded" in error.details(), error
            refused += 1
    return refused


def measure_overwrites(servers, quota):
    count = 4 * QUOTA_VALUES
    return {
        f"Puts refused, of {count:,}": str(
            count_refused(servers, [b"%d" % (number % 10) for number in range(count)], quota)
        )
    }


def measure_full(servers, quota):
    """Try the remedies of etcd's manual, the fewest first."""
    keys = [b"%s/%d" % (name, number) for number in range(QUOTA_VALUES) for name in (b"kept", b"deleted")]
    assert count_refused(servers, keys, quota) > 0
    servers.clients[0].call("KV/DeleteRange", SECONDS, **prefix(b"deleted"))
    for needed, remedies in (
        ("nothing", ()),
        ("disarm", (disarm,)),
        ("compact, disarm", (compact, disarm)),
        ("compact, defragment, disarm", (defragment, disarm)),
    ):
        for remedy in remedies:
            remedy(servers)
        if count_refused(servers, keys[1 : QUOTA_VALUES // 4 : 2], quota) == 0:
            return {"needed until Puts succeed": needed}
    raise AssertionError("no remedy has helped")


def measure_lists(servers, keys, limit):
    def read_all(_):
        span, revision, count = prefix(b"large"), 0, 0
        while True:
            page = servers.clients[0].call("KV/Range", SECONDS, limit=limit, revision=revision, **span)
            revision, count = revision or page.header.revision, count + len(page.kvs)
            if not page.more:
                return count
            span["key"] = page.kvs[-1].key + b"\0"

    probe = etcd.Probe({endpoint: servers.members[endpoint] for endpoint in list(servers.members)[:1]})
    before = probe.memory()["memory"]
    with probe, concurrent.futures.ThreadPoolExecutor(LISTS) as pool:
        assert list(pool.map(read_all, range(LISTS))) == [keys] * LISTS
    return {
        "the member's MiB before": before / 2**20,
        "MiB more, at most": max(probe.most["memory"] - before, 0) / 2**20,
    }


def measure_corruption(servers, is_compared, seconds):
    """Change a value in a follower's store. is_compared: a transaction then depends on the value, and so has another
    outcome there."""
    right, wrong = (os.urandom(16).hex().encode() for _ in range(2))
    endpoint, follower = next(pair for pair in zip(servers.members, servers.clients) if pair[0] != servers.leader)
    leader = servers.clients[list(servers.members).index(servers.leader)]

    def is_wrong():
        try:
            return follower.call("KV/Range", 1, key=b"k").kvs[0].value == wrong
        except grpc.RpcError:
            return False

    def corrupt():
        leader.call("KV/Put", SECONDS, key=b"other")  # until a later write, etcd may answer from a copy
        servers.corrupt(endpoint, right, wrong)
        return is_wrong()

    leader.call("KV/Put", SECONDS, key=b"k", value=right)
    try:
        until(corrupt, SECONDS, "the follower serves the wrong value")
    except PermissionError:
        return {"seconds of wrong answers": "needs root"}
    if is_compared:
        leader.call(
            "KV/Txn",
            SECONDS,
            compare=[{"key": b"k", "target": "VALUE", "value": right}],
            success=[{"request_put": {"key": b"k", "value": b"next"}}],
        )
    began = last_wrong = time.monotonic()
    while time.monotonic() < began + seconds:
        last_wrong = time.monotonic() if is_wrong() else last_wrong
        time.sleep(0.05)
    return {"seconds of wrong answers": f"all {seconds:g}" if is_wrong() else last_wrong - began}


def rows(keys, value_bytes, rest_seconds):
    """Yields (name, keys to put first as {prefix: bytes of a value}, the quota or None, function of Servers)."""
    megabytes, quota = keys * value_bytes / 1e6, max(keys * value_bytes, 4 * 10**6)
    yield (
        f"half of {4 * megabytes:g} MB is deleted and compacted",
        dict.fromkeys(("kept", "deleted"), 2 * value_bytes),
        None,
        lambda servers: measure_deletion(servers, rest_seconds),
    )
    yield (
        f"ten keys are overwritten with four times the quota of {quota / 1e6:g} MB",
        {},
        quota,
        lambda servers: measure_overwrites(servers, quota),
    )
    yield "the quota is full, and half of the keys are deleted", {}, quota, lambda servers: measure_full(servers, quota)
    for how, limit in ((f"in pages of {PAGE_KEYS:,} keys", PAGE_KEYS), ("without a limit", 0)):
        yield (
            f"{LISTS} lists of {megabytes:g} MB at once, {how}",
            {"large": value_bytes},
            None,
            lambda servers: measure_lists(servers, keys, limit),
        )
    for how, is_compared in (("a transaction compares the value", True), ("no write concerns the value", False)):
        yield (
            f"a follower's value is corrupt, and {how}",
            {"small": 256},
            None,  # etcd would answer from a copy of a tiny store
            lambda servers: measure_corruption(servers, is_compared, rest_seconds),
        )
