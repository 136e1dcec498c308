# SPDX-License-Identifier: Apache-2.0
"""Several clusters that are the shards of one application."""

import contextlib
import json
import os
import pathlib
import signal
import uuid

from harness import process, settings
from harness.api import CALL_SECONDS, again, entities_pb2, shards_pb2
from harness.waiting import until


def bucket_of(address):
    """As base/bucket.h."""
    hashed = 2166136261
    for byte in address.split("/")[1].encode():
        hashed = (hashed ^ byte) * 16777619 % 2**32
    return (hashed >> 10 ^ hashed) % 1024


def relays_of(node):
    """The pids of the node's relays: one while the node leads a shard."""
    found = []
    try:
        for pid in " ".join(
            file.read_text() for file in pathlib.Path(f"/proc/{node.pid}/task").glob("*/children")
        ).split():
            if pathlib.Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[1:3] == [b"shard", b"relay"]:
                found.append(int(pid))
    except OSError:  # a process has just ended
        pass
    return found


class Shards:
    """shards[N] is the cluster of shard N.

    At first there is only cluster 1, which is no shard yet. The processes end with the case. options: as for a Cluster.
    """

    def __init__(self, case, **options):
        self.case, self.options, self.clusters, self.last = case, options, {}, 1
        self.clusters[1] = self.start_cluster("s1")

    def __getitem__(self, number):
        return self.clusters[number]

    def start_cluster(self, name, **options):
        cluster = self.case.cluster(
            directory=pathlib.Path(self.case.directory, name), name=name, **{**self.options, **options}
        )
        cluster.machine_may_fail = False
        cluster.start().settled()
        return cluster

    def run(self, *words, shard=1, stdin=b""):
        """`lockstep WORDS` at a shard: exit code, standard output, standard error."""
        cluster, seconds = self[shard], settings.timeout(60)
        flags = [*(cluster.identity.flags() if cluster.identity else []), "--to", ",".join(cluster.endpoints())]
        flags += [] if "--timeout" in words else ["--timeout", f"{seconds}s"]
        return process.run_through_stalls([settings.PROGRAM, *words, *flags], 5 * seconds, stdin=stdin)

    def lockstep(self, *words, **options):
        code, out, errors = self.run(*words, **options)
        assert code == 0, f"{words}: exit {code}: {out}{errors}"
        return out

    def objects(self, *words, **options):
        return [json.loads(line) for line in self.lockstep(*words, "-o", "json", **options).splitlines()]

    def add(self, cluster=None):
        """Make a new cluster the next shard, without buckets. Returns its number."""
        cluster = cluster or self.start_cluster(f"s{self.last + 1}")
        number = self.objects("shard", "add", cluster.endpoints()[0])[0]["shard"]
        self.clusters[number], self.last = cluster, number
        return number

    def owner(self, address):
        """The number of the shard that has the entity's bucket, and the bucket's epoch."""
        buckets = self.objects("shard", "list", "--buckets")
        return next((row["shard"], row["epoch"]) for row in buckets if row["bucket"] == bucket_of(address))

    def give(self, address, epoch, to, shard=1):
        """Begin to move this entity's bucket, which `shard` has in this epoch."""
        request = shards_pb2.GiveRequest(
            moves=[shards_pb2.BucketOwner(bucket=bucket_of(address), epoch=epoch, shard=to)]
        )
        key = [("idempotency-key", uuid.uuid4().hex)]
        again(lambda: self[shard].leader().client.shards.Give(request, timeout=CALL_SECONDS, metadata=key))

    @contextlib.contextmanager
    def relay_paused(self, shard):
        """Keep the shard's messages in its outbox, and its leaving buckets from arriving."""
        relay = until(lambda: relays_of(self[shard].leader()), settings.timeout(60), "a relay")[0]
        os.kill(relay, signal.SIGSTOP)
        try:
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.kill(relay, signal.SIGCONT)

    def hold(self, shard):
        again(lambda: self[shard].leader().client.shards.Hold(entities_pb2.Empty(), timeout=CALL_SECONDS))

    def move(self, address, to):
        """Move only this entity's bucket, and wait until the move has ended."""
        giver, epoch = self.owner(address)
        if giver != to:
            self.give(address, epoch, to, shard=giver)
            self.lockstep("query", f'.show {address} {{"allow_absent":true}}', shard=to)
