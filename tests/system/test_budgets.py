# SPDX-License-Identifier: Apache-2.0
"""The budget and the CPU limit of a call, with runaway.c. No call can reach runner.call_timeout here."""

from harness import process, settings
from harness.case import main
from test_machine import MachineCase, build, metric

BAD_SIZE = 1006


class BudgetCase(MachineCase):
    def build(self, name, *flags):
        return build(settings.SOURCE / "tests/system/runaway.c", self.nodes.directory / name, "-g", *flags)

    def start(self, nodes, *flags):
        self.nodes = self.cluster(nodes=nodes, machine="./runaway.so", sections={"runner": {"call_timeout": "1h"}})
        self.build(self.nodes.machine, *flags)
        leader = self.nodes.start_steady() if nodes > 1 else self.nodes.start().settled()
        self.lockstep("propose", "fill 60000")
        return leader


class Budget(BudgetCase):
    def test_all_replicas_reject_a_call_beyond_its_budget_and_status_has_warned(self):  # MS18
        leader = self.start(3)
        self.wait(lambda: all(node.has_problem("budget_near") for node in self.nodes.nodes))

        for command in (b"walk", b"purge"):
            result = leader.write(command)
            self.assertEqual(result.code, BAD_SIZE)
            self.assertIn(b"budget of 100000 accesses", result.reply)

        self.lockstep("propose", "later purge")
        self.wait(lambda: "budget of 100000 accesses" in self.lockstep("dead-letters"))

        self.assertEqual(leader.write(b"allow purge").code, 0)
        self.nodes.wait_hashes()
        self.assertEqual([metric(node, "machine_faults_total") for node in self.nodes.nodes], [0, 0, 0])

    def test_the_first_upgrade_to_a_budget_names_the_long_methods(self):
        node = self.start(1, "-DRUNAWAY_BUDGET=UINT64_MAX")
        self.lockstep("propose", "later burn 10")
        self.wait(lambda: "on_timer" in self.lockstep("machine", "calls"))

        shown = self.lockstep("machine", "upgrade", self.build("limited.so"))
        self.assertRegex(shown, r"(?s)limits what a call may cost.*lockstep_allow\(\):.*on_timer\s+\(")
        self.assertEqual(node.write(b"purge").code, BAD_SIZE)


class CpuLimit(BudgetCase):
    def test_an_endless_command_is_tried_once_and_an_endless_query_fails_alone(self):
        node = self.start(1)

        result = self.json("propose", "spin", "--timeout", "100s", code=5)
        self.assertEqual(result["outcome"], "skipped")
        self.assertIn("reached its CPU limit of 2 s", result["text"])
        self.assertEqual(metric(node, "machine_faults_total"), 1)
        for command in "spin", "burn 60000":  # the first is quarantined, and the second fails its rehearsal
            shown = " ".join(self.lockstep("propose", command, "--timeout", "100s", code=5).split())
            self.assertRegex(shown, r"in a rehearsal or .* in the last minute.*CPU limit of 2 s, which lockstep_allow")
        self.wait(lambda: "plain machine in a rehearsal" in " ".join(self.lockstep("machine", "calls").split()))
        self.assertEqual(metric(node, "machine_faults_total"), 1)
        self.wait(lambda: "runaway.c:" in self.lockstep("machine", "skip", "--list"))

        self.assertIn("reached its CPU limit of 2 s", self.lockstep("query", "spin", "--timeout", "100s", code=1))
        self.assertIn("lockstep_allow()", self.lockstep("query", "spin", "--timeout", "100s", code=1))
        self.assertEqual(node.write(b"nothing").code, 0)

    def test_long_calls_that_wait_or_ask_or_read_are_answered(self):
        node = self.start(1)

        self.lockstep("propose", "sleep 2500", "--timeout", "100s")
        self.lockstep("propose", "allow burn 2500", "--timeout", "100s")

        # The first client gives up, and its report must not end the process.
        process.run([settings.PROGRAM, "query", "report 2700", "--timeout", "300ms", "--to", node.client_endpoint])
        self.lockstep("query", "report 2100", "--timeout", "100s")
        self.assertEqual(metric(node, "machine_faults_total"), 0)


if __name__ == "__main__":
    main()
