# SPDX-License-Identifier: Apache-2.0
"""Real nodes with the fault filter on their links (lockstep-faults)."""
import time

from harness import settings
from harness.case import Case, main, say


def set_rules(nodes, rules):
    for node in nodes:
        new = node.data.with_suffix(".new")
        new.write_text(rules + "\n")
        new.rename(node.data.with_suffix(".faults"))


class Faults(Case):
    def start(self, rules):
        """Every node reads fault rules from a separate file, which may change at run time."""
        cluster = self.cluster(nodes=3)
        for node in cluster.nodes:
            node.program = settings.PROGRAM_WITH_FAULTS
            node.environment.update(settings.faults(f"@{node.data.with_suffix('.faults')}"))
        set_rules(cluster.nodes, rules)
        cluster.start().leader()
        return cluster

    def test_no_command_commits_faster_than_the_delay_of_two_links(self):
        leader = self.start("dir=out, delay=50ms").leader()
        for _ in range(3):
            began = time.monotonic()
            leader.write(b"put k v")
            self.assertGreater(time.monotonic() - began, 0.095)

    def test_loss_repetition_and_partitions_lose_and_repeat_no_command(self):
        cluster = self.start("")
        with self.load(cluster) as load:
            for rules in ("loss=1%, duplicate=2%", "delay=5ms, loss=5%", "duplicate=20%", "loss=20%, delay=1ms"):
                set_rules(cluster.nodes, rules)
                time.sleep(settings.by_length(0.2, 0.5, 10))
                say(f"{rules}: {load.acknowledged} acknowledged so far, last trouble: {load.last_trouble}")
            set_rules(cluster.nodes, "")
            for _ in range(settings.by_length(3, 8, 200)):  # partition or heal a link, in one or both directions
                node, other = self.random.sample(cluster.nodes, 2)
                way = self.random.choice(["", "dir=in, ", "dir=out, "])
                set_rules([node], f"peer={other.name}, {way}partition" if self.random.random() < 0.7 else "")
                time.sleep(self.random.uniform(0.05, 0.6))
            set_rules(cluster.nodes, "")
            load.wait_writable(time.monotonic())
            load.wait_acknowledged(300)
        self.judge(cluster, load)


if __name__ == "__main__":
    main()
