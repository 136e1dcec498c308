# SPDX-License-Identifier: Apache-2.0
"""Entities across versions of lockstep, of their runtime and of their own code."""

import shutil

from harness import settings
from harness.case import main
from harness.cluster import until
from harness.shards import Shards
from test_builds import Upgrade
from test_machine import MachineCase, build, metric, metric_lines
from test_runtimes import RuntimeCase


RUNNERS = settings.SOURCE / "extensions/entities/tests/system/runners.c"
SHARD_NODES = settings.by_length(1, 1, 3)  # test_runtimes.py always has three replicas


def entities_of(node, kind):
    return sum(
        int(line.split()[1]) for line in metric_lines(node) if line.startswith(f'lockstep_app_entities{{type="{kind}",')
    )


class TwoShards(Upgrade):
    def test_no_shard_is_finalized_while_one_runs_the_old_release(self):
        source = shutil.copy(self.old.shop / "order.c", self.folder / "order.c")
        shards = Shards(self, nodes=1, machine=self.old.machine(source))
        shards.add()
        nodes = [cluster.nodes[0] for cluster in self.clusters]

        def restart_with_new_binary(node):
            self.assertEqual(node.terminate(), 0, node.tail())
            node.program = self.new.path
            node.start()
            node.cluster.ready()

        def have_level(program):
            return all(node.metric("format_level") == program.facts["format_level"] for node in nodes)

        restart_with_new_binary(nodes[0])
        self.check_not_finalized()
        self.assertTrue(have_level(self.old))
        shards.move("order/1", 2)

        restart_with_new_binary(nodes[1])
        self.ask("cluster", "finalize-upgrade")
        until(lambda: have_level(self.new), settings.timeout(30), "both shards have the new level")
        shards.move("order/1", 1)


class Runtimes(RuntimeCase):
    def test_entities_in_the_sandbox_on_two_shards(self):
        self.assertIn("in the sandbox", self.machine(f"build {RUNNERS}"))
        shards = Shards(self, nodes=SHARD_NODES, machine=str(self.folder / "runners.so"))
        shards.add()
        shards.move("runner/2", 2)

        def send(_):
            shards.lockstep("ask", "runner/1", "pass", "to=2")
            return shards.run("ask", "runner/2", "juggle")[2]

        count = self.there_and_back([shards[1], shards[2]], self.folder / "runners.so", "; it takes", send)
        self.wait(lambda: f'{{"batons":{count}}}' in shards.lockstep("query", "runner/2"))


class Metrics(MachineCase):
    def test_entities_are_counted_through_an_upgrade_and_a_tick(self):
        first, second = (
            build(
                settings.SOURCE / "extensions/entities/tests/model/sim/accounts.c",
                f"{self.directory}/{n}.so",
                f"-DVERSION={n}",
                "-I",
                settings.SOURCE,
            )
            for n in (1, 2)
        )
        self.nodes = self.cluster(machine=str(first)).start()
        follower = self.nodes.followers(self.nodes.settled())[0]
        self.lockstep("propose", 'account/1 pay {"type":"account","to":2,"cents":13}')  # the deposit is a fault
        self.lockstep("propose", "account/1 print")
        self.wait(lambda: metric(follower, "jobs") == metric(follower, 'app_faults_total{type="account"}') == 1)
        self.assertIn("# TYPE lockstep_app_faults_total counter", metric_lines(follower))

        self.lockstep("machine", "upgrade", second)
        self.wait(lambda: follower.status_now().machine_version == "2" and entities_of(follower, "account") == 1)
        self.lockstep("propose", "account/1 save")  # the timer pays into a new vault
        self.wait(lambda: entities_of(follower, "vault") == 1)


if __name__ == "__main__":
    main()
