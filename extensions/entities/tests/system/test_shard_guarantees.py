# SPDX-License-Identifier: Apache-2.0
"""The promise of docs/guarantees.md for messages between entities, with shards whose state is in SSTables."""

from harness import settings
from harness.case import Case, main
from harness.shards import Shards
from harness.waiting import until
from test_guarantees import ON_DISK, WAIT_SECONDS
from test_machine import build


class Entities(Case):
    PAYMENTS = settings.by_length(200, 200, 5000)

    def pay(self, shard):
        """Account 1 pays account 2, a cent more each time. The latter keeps a hash that depends on their order."""
        amounts = range(self.cents + 1, self.cents + 1 + self.PAYMENTS)
        lines = "".join(f'account/1 pay {{"to":2,"cents":{cents}}}\n' for cents in amounts)
        self.shards.lockstep("propose", "-", stdin=lines.encode(), shard=shard)
        self.cents = amounts[-1]

    def restart(self, shard):
        self.shards[shard]["n1"].kill()
        self.shards[shard].start().ready()

    def test_messages_arrive_once_and_in_order_while_shards_are_killed_and_buckets_move(self):
        plugin = build(settings.SOURCE / "extensions/entities/tests/system/accounts.c", f"{self.directory}/accounts.so")
        self.shards = Shards(self, nodes=1, machine=plugin, sections={"storage": ON_DISK})
        self.cents = 0
        self.shards.add()
        self.shards.move("account/2", 2)

        # The messages wait in an outbox that is on disk, and then the receiver crashes while they are delivered.
        self.shards[2]["n1"].kill()
        self.pay(shard=1)
        sender = self.shards[1]["n1"]
        until(lambda: sender.metric("sstables") > 0, settings.timeout(WAIT_SECONDS), sender.tail)
        self.restart(1)
        self.shards[2].start().ready()
        self.pay(shard=1)
        self.restart(2)

        # The sender moves with a full outbox. Its next messages are local, but must not overtake those.
        _, epoch = self.shards.owner("account/1")
        with self.shards.relay_paused(2):
            with self.shards.relay_paused(1):
                self.pay(shard=1)
                self.shards.give("account/1", epoch, 2)
            self.pay(shard=2)

        expected = {"cents": 0, "history": 0}
        for cents in range(1, self.cents + 1):
            expected["cents"] += cents
            expected["history"] = (expected["history"] * 31 + cents) % 2**32

        def is_delivered():
            return not any(row["outbox"] for row in self.shards.objects("shard", "list"))

        until(is_delivered, settings.timeout(WAIT_SECONDS), "empty outboxes", pause=0.1)
        self.assertEqual(self.shards.objects("show", "account/2")[0]["fields"], expected)


if __name__ == "__main__":
    main()
