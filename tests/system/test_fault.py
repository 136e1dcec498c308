# SPDX-License-Identifier: Apache-2.0
"""Real nodes with the fault filter on their links (lockstep-faults)."""

import time

from harness import settings
from harness.case import Case, main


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


if __name__ == "__main__":
    main()
