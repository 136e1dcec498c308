# SPDX-License-Identifier: Apache-2.0
"""Wall clocks that are a day ahead under real nodes: wrong_clock.so is preloaded and controlled through files.
tests/unit/server/node/requests/test_clocks.c has the other cases."""

from harness import process, settings
from harness.case import main
from test_entities import EntityCase, pumps


class Clocks(EntityCase):
    def start_with_clocks(self):
        self.nodes = self.cluster(machine=str(pumps(self.directory, 1)))
        for node in self.nodes.nodes:
            node.environment.update(LD_PRELOAD=str(settings.WRONG_CLOCK), WRONG_CLOCK=f"{node.data}.ahead")
        self.nodes.start()
        self.wait_level()

    def phase(self, address):
        return self.json("show", address)["phase"]

    def test_one_wrong_clock_sets_off_no_timer_and_log_time_can_return_from_three(self):  # M11, M12
        self.start_with_clocks()
        self.lockstep("ask", "pump/1", "run", "ms=3600000")
        wrong = next(node for node in self.nodes.nodes if node is not self.nodes.leader())
        wrong.data.with_suffix(".ahead").touch()
        self.wait_warning(wrong, "24 h ahead of the majority's clocks")
        self.wait(lambda: self.nodes.leader() is wrong or self.transfer_to(wrong))
        self.lockstep("ask", "pump/2", "set", "level=1")
        self.assertEqual(self.phase("pump/1"), "running")
        self.assertFalse(self.json("time", "rewind", "--confirm", self.nodes.name)["rewound"])

        for node in self.nodes.nodes:
            node.data.with_suffix(".ahead").touch()
        self.wait(lambda: self.phase("pump/1") == "done")
        for node in self.nodes.nodes:
            node.data.with_suffix(".ahead").unlink()
        self.wait(lambda: self.nodes.leader().has_problem("log_time_ahead"))
        self.lockstep("ask", "pump/3", "run", "ms=2000")
        self.lockstep("time", "rewind", code=5)
        self.assertIn("another name", self.lockstep("time", "rewind", "--confirm", "other", code=5))
        self.lockstep("time", "rewind", "--confirm", self.nodes.name)
        self.wait(lambda: self.phase("pump/3") == "done")
        self.assertNotIn("log_time_ahead", [problem["code"] for problem in self.json("status")["problems"]])

        for node in self.nodes.nodes:
            node.kill()
        self.nodes.start()
        self.wait_level()
        self.assertEqual(self.phase("pump/3"), "done")

    def transfer_to(self, node):
        process.run(self.command("leader", "transfer", node.name))


if __name__ == "__main__":
    main()
