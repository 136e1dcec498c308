# SPDX-License-Identifier: Apache-2.0
"""Wall clocks that are a day ahead under real nodes: wrong_clock.so is preloaded and controlled through files.
tests/unit/server/node/requests/test_clocks.c has the other cases."""

from harness import process, settings
from harness.case import main
from test_clients import COUNTERS
from test_machine import MachineCase, build


class Clocks(MachineCase):
    def command(self, *words, to=None):
        return super().command(*words, "--timeout", f"{settings.timeout(30)}s", to=to)

    def start_with_clocks(self):
        self.nodes = self.cluster(machine=build(COUNTERS, f"{self.directory}/counters.so"))
        for node in self.nodes.nodes:
            node.environment.update(LD_PRELOAD=str(settings.WRONG_CLOCK), WRONG_CLOCK=f"{node.data}.ahead")
        self.nodes.start()
        self.wait_level()

    def times_fired(self, timer):
        return int(self.lockstep("query", f"count {timer}"))

    def test_one_wrong_clock_sets_off_no_timer_and_log_time_can_return_from_three(self):  # M11, M12
        self.start_with_clocks()
        self.lockstep("propose", "alarm 3600000 hour")
        wrong = next(node for node in self.nodes.nodes if node is not self.nodes.leader())
        wrong.data.with_suffix(".ahead").touch()
        self.wait_warning(wrong, "24 h ahead of the majority's clocks")
        self.wait(lambda: self.nodes.leader() is wrong or self.transfer_to(wrong))
        self.lockstep("propose", "add other")
        self.assertEqual(self.times_fired("hour"), 0)
        self.assertFalse(self.json("time", "rewind", "--confirm", self.nodes.name)["rewound"])

        for node in self.nodes.nodes:
            node.data.with_suffix(".ahead").touch()
        self.wait(lambda: self.times_fired("hour") == 1)
        for node in self.nodes.nodes:
            node.data.with_suffix(".ahead").unlink()
        self.wait(lambda: self.nodes.leader().has_problem("log_time_ahead"))
        self.lockstep("propose", "alarm 2000 soon")
        self.lockstep("time", "rewind", code=5)
        self.assertIn("another name", self.lockstep("time", "rewind", "--confirm", "other", code=5))
        self.lockstep("time", "rewind", "--confirm", self.nodes.name)
        self.wait(lambda: self.times_fired("soon") == 1)
        self.assertNotIn("log_time_ahead", [problem["code"] for problem in self.json("status")["problems"]])

        for node in self.nodes.nodes:
            node.kill()
        self.nodes.start()
        self.wait_level()
        self.assertEqual(self.times_fired("soon"), 1)

    def transfer_to(self, node):
        process.run(self.command("leader", "transfer", node.name))


if __name__ == "__main__":
    main()
