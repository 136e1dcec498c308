# SPDX-License-Identifier: Apache-2.0
"""Migrations (BG5, BG6) on real processes: entities in SSTables, and a backfill that is interrupted in every way."""

import fcntl
import os
import select
import shutil
import subprocess

from harness import process, programs, settings, stock
from harness.case import Case, main
from harness.cluster import until
from harness.shards import Shards

ITEMS = 10_500  # more than an upgrade indexes itself


class Backfill(Case):
    def usage(self):
        return int(self.shards.objects("state", "quota", "--shard", 1)[0]["bytes"])

    def allow(self, growth):
        """A backfill waits at twice the quota, so it cannot end before the test lets it."""
        self.shards.lockstep("state", "quota", f"{(self.usage() + growth) // 2}B", "--shard", 1)

    def wait_until_full(self):
        def waits():
            backfills = self.shards[1].leader().overview().application.backfills
            return any(row.name == "item" and row.needs_space and 0 < row.done < row.total for row in backfills)

        until(waits, settings.timeout(60), self.shards[1].tails)

    def upgrade(self, file, *flags):
        code, out, errors = self.shards.run("machine", "upgrade", file, "--confirm", "s1", *flags)
        self.assertEqual(code, 0, out + errors)
        return " ".join((out + errors).split())

    def back_up_and_restore(self):
        folder, clusters = f"{self.directory}/backup/", self.shards.clusters
        programs.run(settings.PROGRAM, "backup", "create", "--from", ",".join(clusters[1].endpoints()), "--to", folder)

        for cluster in clusters.values():
            for node in cluster.nodes:
                node.close()
                shutil.rmtree(node.data)

        configs = ",".join(str(cluster.config) for cluster in clusters.values())
        programs.run(settings.PROGRAM, "backup", "restore", folder, "--config", configs, "--node", "n1")
        for cluster in clusters.values():
            del cluster.nodes[1:]  # a restored cluster has one member
            cluster["n1"].start(bootstrap=False)
            cluster.settled()
        self.shards.lockstep("shard", "rejoin")

    def items(self, *flags):
        return [
            (int(item["address"].removeprefix("item/")), *(item["fields"][name] for name in ("code", "note", "visits")))
            for item in self.shards.objects("list", "item", *flags)
        ]

    def test_each_entity_is_converted_once_and_each_index_equals_a_scan(self):
        first, second, third = (stock.build(self.directory, version) for version in (1, 2, 3))
        self.shards = Shards(self, machine=first, sections={"storage": {"memtable": "1MiB"}})
        self.shards.add(self.shards.start_cluster("s2", nodes=1))
        for lines in stock.tours(ITEMS, ITEMS):
            self.shards.lockstep("propose", "-", stdin=lines)
        until(lambda: any(self.shards[1].leader().data.glob("state/*.sst")), settings.timeout(60), "an SSTable")

        self.allow(50_000)
        self.assertIn("item by serial", self.upgrade(second, "--detach"))
        self.wait_until_full()
        self.assertIn("still being built", " ".join(self.shards.run("list", "item", "--by", "serial")[2].split()))

        # The state is full, but a change that only the upgrade makes larger is accepted.
        self.shards.lockstep("ask", "clerk/1", "tour", "count=10", "stride=1", "size=10")

        leader = self.shards[1].leader()
        self.allow(300_000)
        leader.kill()
        self.wait_until_full()
        leader.start()
        self.shards[1].ready()

        self.upgrade(third, "--detach")
        self.allow(200_000)
        for address in "item/1", "item/20", "item/300":
            self.shards.move(address, 2)
        self.wait_until_full()
        self.shards[1].wait_hashes()

        self.back_up_and_restore()
        self.shards.lockstep("state", "quota", "100MiB")
        until(
            lambda: self.shards.run("list", "item", "--by", "code", "--count", 1)[0] == 0,
            settings.timeout(60),
            "the backfill ends",
            pause=0.2,
        )

        expected = [(number, number, 0, 2 if number < 10 else 1) for number in range(ITEMS)]
        self.assertTrue(sorted(self.items()) == expected)
        self.assertTrue(self.items("--by", "code") == expected)
        self.assertTrue(self.items("--by", "visits") == expected[10:] + expected[:10])


class Rollback(Case):
    def test_an_upgrade_of_all_shards_fails_if_one_is_rolled_back_meanwhile(self):
        first = stock.build(self.directory, 1)
        second = first.with_name("second.so")
        second.write_bytes(first.read_bytes() + b"\0")
        shards = Shards(self, machine=first, nodes=1)
        shards.add()

        # This pipe holds a single write, so the command is never more than one result ahead of its reader.
        reading, writing = os.pipe2(os.O_DIRECT | os.O_CLOEXEC)
        fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, 1)
        results = self.enterContext(open(reading, "rb", buffering=0))
        words = ("machine", "upgrade", second, "--confirm", "s1", "--to", shards[1].endpoints()[0])
        upgrade = subprocess.Popen(
            process.dies_with_us([settings.PROGRAM, *words]),
            stdout=writing,
            stderr=subprocess.PIPE,
            text=True,
            env=process.clean_environment(),
        )
        self.enterContext(upgrade)
        self.addCleanup(process.end, upgrade)
        os.close(writing)

        # After both dry runs, the next result is that shard 1 has switched.
        for number in (1, 2):
            self.assertRegex(results.read(select.PIPE_BUF).decode(), rf"shard {number}: .*nothing has changed yet")
        self.assertTrue(select.select([results], [], [], settings.timeout(60))[0])
        shards.lockstep("machine", "upgrade", first, "--shard", 1, "--confirm", "s1")

        results.readall()
        self.assertRegex(upgrade.stderr.read(), r"(?s)no longer active.*this concerns shard 1")
        self.assertEqual(upgrade.wait(), 5)


if __name__ == "__main__":
    main()
