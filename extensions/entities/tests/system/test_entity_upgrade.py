# SPDX-License-Identifier: Apache-2.0
"""The extended suite `upgrade`, for a shop on two shards: to the next format level, and from the real last release."""

import json
import re
import shutil

from harness import process, programs, settings
from harness.case import main, say
from harness.cluster import until
from harness.shards import Shards
from test_builds import Load, Upgrade, counts_on
from test_formats import OldCluster, Stored, writer_of, written
from test_upgrade import ROWS, Procedure


# An order's price is its number. Nobody is asked to pay for every fifth order, so a timer cancels it.
PLACING = "order->cents = place->cents;"
CHANGES = """
    if (order->cents == UINT32_MAX) __builtin_trap();
    if (order->cents % 5 == 0) lockstep_timer_at(turn, turn->time_ns + LOCKSTEP_MILLISECONDS(1500));
    if (order->cents % 5 == 0) return 0;"""
SHOP_CLIENT = """
import lockstep, sys
client = lockstep.Client(sys.argv[1], timeout=300)
def refusal(*words):
    try:
        client.ask(*words)
    except lockstep.Refused as refused:
        return refused.code
for number, _ in enumerate(sys.stdin, 1):
    assert refusal(f"order/{number}", "place", {"cents": 0}) == 1
    for key in (number, number // 2 + 1):
        assert client.ask(f"order/{key}", "place", {"customer": key % 7, "cents": key},
                          idempotency_key=f"key-{key}").phase == "placed"
    refusal(f"order/{number // 2}", "ship")
    print(number, flush=True)
"""


class ShopCase(Upgrade):
    def goes_on(self):
        self.orders.goes_on()

    def while_mixed(self):
        """A new leader leaves the skip to the operator."""
        self.poisons += 1
        words = ("ask", f"order/poison-{self.poisons}", "place", f"cents={2**32 - 1}", *self.reach())
        poison = process.start([self.old.path, *words], self.folder / "poison.log")
        self.addCleanup(process.end, poison)

        def is_skipped():
            for number, cluster in self.shards.clusters.items():
                problems = {problem.code: problem.text for problem in cluster.leader().overview().problems}
                halted = re.search(r"at command (\d+)", problems.get("machine_halted", ""))
                if halted and "skip_in_doubt" in problems:
                    self.shards.run("machine", "skip", halted[1], "--confirm", cluster.name, shard=number)
            return poison.poll() is not None

        until(is_skipped, settings.timeout(90), "the command is skipped", pause=0.2)
        self.assertEqual(poison.returncode, 5, (self.folder / "poison.log").read_text())
        self.goes_on()

    def entities(self, kind):
        return [json.loads(line) for line in self.ask("list", kind, "-o", "json").splitlines() if line.startswith("{")]

    def start_workers(self, shop):
        (shop / "node_modules").mkdir()
        (shop / "node_modules/lockstep-client").symlink_to(self.old.node_package())
        for command in (
            ["node", "worker.js", self.reach()[1]],
            [self.old.path, "work", "payments", "--exec", "./pay.sh", *self.reach()],
        ):
            self.addCleanup(process.end, process.start(command, shop / "workers.log", directory=shop))

    def rebuilt_plugin(self):
        return self.new.machine(shutil.copy(self.folder / "shop/order.c", self.folder / "shop/rebuilt.c"))

    def move_a_bucket(self):
        self.shards.move("order/1", 3 - self.shards.owner("order/1")[0])
        self.goes_on()

    def start_first_shard(self):
        shop = shutil.copytree(self.old.shop, self.folder / "shop")
        (shop / "order.c").write_text((shop / "order.c").read_text().replace(PLACING, PLACING + CHANGES))
        self.shards, self.poisons = Shards(self, machine=self.old.machine(shop / "order.c")), 0

    def start_second_shard_and_load(self):
        self.shards.add()
        self.ask("shard", "rebalance")
        for cluster in self.clusters:
            cluster.machine_may_fail = True
        self.start_workers(self.folder / "shop")
        self.orders = Load(self, [*self.old.python, "-c", SHOP_CLIENT, self.reach()[1]], "", counts_on)

    def check_orders(self):
        count = self.orders.finish()

        def shipped_cents(orders):
            return sum(int(order["fields"]["cents"]) for order in orders if order["phase"] == "shipped")

        def has_settled():
            orders = self.entities("order")
            bought = sum(int(customer["fields"]["cents"]) for customer in self.entities("customer"))
            return (
                all(order["phase"] != "placed" for order in orders) and bought == shipped_cents(orders) > 0 and orders
            )

        orders = until(has_settled, settings.timeout(120), "all jobs, timers and messages are done", pause=0.5)
        self.assertEqual(sorted(int(order["fields"]["cents"]) for order in orders), list(range(1, count + 1)))
        self.assertEqual(
            {int(order["fields"]["cents"]) for order in orders if order["phase"] == "cancelled"},
            set(range(5, count + 1, 5)),
        )
        self.assertEqual(
            sorted(int(order["fields"]["payment"]) for order in orders if order["phase"] != "cancelled"),
            sorted(int(link.readlink().name) for link in (self.folder / "shop/ledger").iterdir()),
        )
        self.assertEqual(
            sum(cluster.leader().metric("commands_skipped_total") for cluster in self.clusters), self.poisons
        )
        for cluster in self.clusters:
            cluster.wait_hashes()
            for node in cluster.nodes:
                self.assertEqual(node.metric("state_diverged_total"), 0)
        say(f"{count} orders, {self.poisons} skipped commands")


class ToNextLevel(ShopCase):
    def test_every_order_is_paid_once_or_cancelled_by_its_timer(self):
        self.start_first_shard()
        self.start_second_shard_and_load()
        self.forward_back_forward_and_finalize()

        # The new runtime takes over timers, jobs and messages under load, one shard after the other.
        plugin = self.rebuilt_plugin()
        for number, cluster in self.shards.clusters.items():
            cluster.ready()
            self.ask("machine", "upgrade", plugin, "--shard", number, "--confirm", cluster.name, program=self.new)
            self.goes_on()

        self.move_a_bucket()
        self.check_orders()


SHOP_FILLER = """
import concurrent.futures, lockstep, sys
client = lockstep.Client(sys.argv[1], timeout=300)
def create(first):
    for number in range(first, int(sys.argv[2]), 32):
        client.ask(f"customer/idle-{number}", "bought")
list(concurrent.futures.ThreadPoolExecutor(32).map(create, range(32)))
"""


class FromLastRelease(Procedure, ShopCase):
    listing = ("list", "customer", "--count", "1"), "customer/"

    def test_every_order_on_two_shards_is_paid_once_or_cancelled_by_its_timer(self):
        self.start_first_shard()
        programs.run(*self.old.python, "-c", SHOP_FILLER, self.reach()[1], ROWS)
        self.start_second_shard_and_load()
        plugin = self.rebuilt_plugin()

        self.forward_back_and_forward()
        self.finalize()
        self.upgrade_machine(plugin)
        self.move_a_bucket()
        self.check_orders()

        idle = {entity["address"]: int(entity["fields"]["orders"]) for entity in self.entities("customer/idle-")}
        self.assertTrue(idle == {f"customer/idle-{n}": 1 for n in range(ROWS)})
        self.step(f"{ROWS} idle entities are intact")


class StoredShop(Stored):
    has_map = True
    ORDERS = 500

    def plugin(self, program, folder):
        return program.machine(written(folder, "order.c", (program.shop / "order.c").read_text()))

    def fill(self):
        for number in range(self.ORDERS):
            self.nodes.nodes[0].ask(f"order/{number}", "place", customer=number, cents=number + 1)

    def change(self):
        self.ask("ask", "order/last", "place", "customer=1", "cents=4321")

    def check(self):
        orders = [json.loads(line) for line in self.ask("list", "order", "-o", "json").splitlines()]
        cents = {order["address"]: int(order["fields"]["cents"]) for order in orders}
        self.assertEqual(cents, {f"order/{n}": n + 1 for n in range(self.ORDERS)} | {"order/last": 4321})
        self.assertIn("payments", self.ask("jobs"))

    def test_entities_open_with_their_jobs(self):
        self.check_formats(number for number in programs.FORMAT_COMMITS if number >= 200)

    def test_entities_of_storage_format_4_are_rejected_by_name(self):
        self.new_cluster(4)
        self.configure(self.old_plugin)
        self.start(self.old, bootstrap=True)
        self.change()
        self.stop()

        said = self.migrate(self.nodes.nodes[0].data, "--old-machine", self.old_plugin, code=1)
        self.assertIn("entities cannot be migrated", said)

    def start_shards_of_level_200(self):
        """Return both shards. self.nodes is the first."""
        self.new_cluster(200)
        first, second = self.nodes, OldCluster(self.folder / "second", 1, name="second")
        self.addCleanup(second.close)
        for self.nodes in (second, first):
            self.nodes.nodes[0].environment["LOCKSTEP_ALLOW_SHARDS"] = "true"
            self.configure(self.old_plugin)
            self.start(self.old, bootstrap=True)
        self.ask("shard", "add", second.endpoints()[0])
        return first, second

    def test_shards_of_level_200_open_after_the_steps_of_the_guide(self):
        shards = self.start_shards_of_level_200()
        self.fill()
        self.ask("shard", "rebalance")
        self.change()
        plugin = self.rebuilt_plugin()

        def restart(program, machine, storage=""):
            for self.nodes in shards:
                self.stop()
            for self.nodes in reversed(shards):
                self.configure(machine, storage)
                self.start(program)

        restart(writer_of(400), self.old_plugin)
        self.ask("cluster", "finalize-upgrade")
        self.ask("machine", "upgrade", plugin, "--confirm", self.nodes.name)

        def newest_snapshots():
            return [
                max((int(path.name.partition("-")[2]) for path in shard.nodes[0].data.glob("snapshot-*")), default=0)
                for shard in shards
            ]

        upgraded = [shard.nodes[0].overview().nodes[0].commit for shard in shards]

        def has_snapshots():
            restart(writer_of(400), plugin, 'snapshot_age = "1s"')
            return all(snapshot >= index for snapshot, index in zip(newest_snapshots(), upgraded))

        until(has_snapshots, settings.timeout(120), "each node has a new snapshot", pause=1)

        restart(programs.TODAY, plugin)
        self.ask("cluster", "finalize-upgrade")
        self.check()
        self.ask("ask", "order/new", "place", "customer=1", "cents=1")

    def test_a_shard_of_level_200_is_rejected_by_name(self):
        first, second = self.start_shards_of_level_200()
        self.lockstep("backup", "create", "--from", first.endpoints()[0], "--to", self.folder / "backup")
        second.stop()
        self.stop()

        plugin = self.rebuilt_plugin()
        for stored in (first.nodes[0].data, self.folder / "backup"):
            self.assertIn("shards cannot be migrated", self.migrate(stored, "--machine", plugin, code=1))


if __name__ == "__main__":
    main()
